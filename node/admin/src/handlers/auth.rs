//! Admin API handlers for authentication providers and the signing keys of token issuers.

use crate::exchange::{reply::AdminResult, request::AdminRequest};
use api::{
    auth::{IssuerReport, ProviderPlace, ProviderReport, UnusedIssuerKey},
    clients::VerifyingKeyReport,
};
use config::{AuthMethod, LimitMode, TokenIssuer};
use live::{auth::Issuer, snapshot::LiveProvider};
use std::time::{Instant, SystemTime};

impl AdminRequest<'_> {
    /// Lists all authentication providers, in the order of the configuration.
    pub(crate) fn auth(self) -> AdminResult<Vec<ProviderReport>> {
        self.query.expect_empty()?;
        let node = self.node;
        let (snapshot, now, wall) = (
            node.snapshot.load(),
            node.world.now(),
            node.world.wall_time(),
        );
        let providers: Vec<_> = snapshot
            .providers
            .iter()
            .map(|live| provider_report(live, now, wall))
            .collect();

        Ok(self.tagged(&providers))
    }
}

fn provider_report(live: &LiveProvider, now: Instant, wall: SystemTime) -> ProviderReport {
    let provider = &live.provider;
    let kind = match &provider.method {
        AuthMethod::ApiKey => "api_key",
        AuthMethod::Token(policy) if matches!(policy.issuer, TokenIssuer::Entra(_)) => "entra",
        AuthMethod::Token(_) if provider.introspection().is_some() => "introspection",
        AuthMethod::Token(_) => "jwt",
        AuthMethod::Basic { .. } => "basic",
        AuthMethod::External(_) => "external",
        AuthMethod::Webhook(_) => "webhook",
        AuthMethod::Certificate(_) => "mtls",
        AuthMethod::Login(_) => "oidc",
    };

    let asked = live.method.introspector().map(|introspector| IssuerReport {
        name: introspector.policy.issuer.to_string(),
        last_error: introspector.last_error(),
        ..IssuerReport::default()
    });

    let place = &provider.place;
    ProviderReport {
        provider: provider.name.to_string(),
        r#type: kind.into(),
        mode: if provider.mode == LimitMode::Shadow {
            "shadow"
        } else {
            "enforce"
        }
        .into(),
        place: ProviderPlace {
            file: place.file.display().to_string(),
            line: place.line,
            column: place.column,
        },
        issuer: live
            .method
            .issuer()
            .map(|issuer| issuer_report(issuer, now, wall))
            .or(asked),
    }
}

fn issuer_report(issuer: &Issuer, now: Instant, wall: SystemTime) -> IssuerReport {
    let status = issuer.status(wall);
    IssuerReport {
        name: issuer.issuer_text(),
        keys_from: status.source,
        keys: status
            .keys
            .into_iter()
            .map(|(id, kind)| VerifyingKeyReport {
                id,
                r#type: kind.into(),
            })
            .collect(),
        unused_keys: status
            .unused_keys
            .into_iter()
            .map(|key| UnusedIssuerKey {
                id: key.id,
                why: key.why.to_string(),
            })
            .collect(),
        fetched_s_ago: status
            .fetched
            .map(|fetched| now.saturating_duration_since(fetched).as_secs()),
        next_fetch_in_s: status
            .next_fetch
            .map(|next| next.saturating_duration_since(now).as_secs()),
        fetched_by: status.fetched_by,
        last_error: status.last_error,
    }
}
