//! Sorts an issuer's errors by whose fault they are, and decides when they are a problem for
//! operators.

use crate::{
    client_proof::{PostError, PresentedProof},
    http_client::{HttpClientError, HttpResponse},
};
use actors::credentials::identity::Credential;
use api::upstreams::UpstreamFailure;
use serde_json::Value;
use std::{collections::HashSet, time::Instant};

/// If this many callers are refused and none is served between them, the cause is probably not
/// theirs, whatever the issuer says.
const REFUSED_CALLERS_MIN: usize = 5;

/// Entra ID's code for an application's own token, which has no user to act for.
const APPLICATION_TOKEN: u64 = 7_000_114;

/// How Keycloak says, with the error codes of a bad token, that shoal's client may not exchange.
const NOT_ENABLED: [&str; 2] = ["exchange is not enabled", "not allowed to exchange"];

/// Why a request has no token for its service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExchangeError {
    /// The caller has shown no valid credential.
    Anonymous,
    /// The caller's token has expired. Its provider has accepted it within `leeway`.
    Expired,
    /// The issuer gives no token for this caller's credential.
    Refused,
    /// The issuer is down, or does not accept shoal's settings.
    Unavailable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IssuerFault {
    Caller,
    /// shoal's settings, or its registration at the issuer.
    Configuration,
    Outage,
}

pub(super) struct ExchangeFailure {
    pub(super) fault: IssuerFault,
    /// For operators. It never quotes the issuer's description, which may repeat the token.
    what: String,
}

/// How the exchanges since the last successful one have ended.
#[derive(Default)]
pub(super) struct ExchangeHealth {
    last: Option<(ExchangeFailure, Instant)>,
    refused_callers: HashSet<Credential>,
}

impl ExchangeFailure {
    pub(super) fn outage(what: String) -> Self {
        Self {
            fault: IssuerFault::Outage,
            what,
        }
    }

    pub(super) fn no_tenant() -> Self {
        Self {
            fault: IssuerFault::Caller,
            what: "cannot build `token_url`: the token's `tid` claim is missing or contains \
                   characters other than letters, digits and `-`"
                .into(),
        }
    }

    pub(super) fn for_response(response: &HttpResponse, proof: &PresentedProof) -> Self {
        let members: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let mut what = proof.describe_failure(response.status, &members);
        let description = members["error_description"].as_str().unwrap_or_default();

        let fault = match response.status.as_u16() {
            408 | 429 | 500.. => IssuerFault::Outage,
            _ if NOT_ENABLED.iter().any(|text| description.contains(text)) => {
                what += "; enable token exchange for `client_id` at the issuer";
                IssuerFault::Configuration
            }
            _ if members["error_codes"][0] == APPLICATION_TOKEN => IssuerFault::Caller,
            400 | 403 if is_about_caller(&members) => IssuerFault::Caller,
            _ => IssuerFault::Configuration,
        };

        Self { fault, what }
    }
}

impl From<PostError<HttpClientError>> for ExchangeFailure {
    fn from(error: PostError<HttpClientError>) -> Self {
        let (fault, what) = match error {
            PostError::NoCredentials(why) => (IssuerFault::Configuration, why),
            PostError::Address(error) => (IssuerFault::Configuration, error.to_string()),
            PostError::Send(error) => (IssuerFault::Outage, error.for_issuer()),
        };
        Self { fault, what }
    }
}

/// RFC 8693 has `invalid_request` for a token that the issuer does not accept, and Entra ID
/// `invalid_grant` or `interaction_required`.
fn is_about_caller(members: &Value) -> bool {
    let code = members["error"].as_str().unwrap_or_default();
    code.ends_with("_required")
        || matches!(
            code,
            "invalid_request"
                | "invalid_grant"
                | "invalid_token"
                | "invalid_scope"
                | "access_denied"
        )
}

impl ExchangeHealth {
    pub(super) fn succeeded(&mut self) {
        self.last = None;
        self.refused_callers.clear();
    }

    /// `caller` is `None` if its token has expired, which explains any refusal.
    pub(super) fn failed(
        &mut self,
        failure: ExchangeFailure,
        caller: Option<&Credential>,
        now: Instant,
    ) {
        if failure.fault == IssuerFault::Caller && self.refused_callers.len() < REFUSED_CALLERS_MIN
        {
            self.refused_callers.extend(caller.cloned());
        }
        self.last = Some((failure, now));
    }

    pub(super) fn has_issuer_failed(&self) -> bool {
        let last = self.last.as_ref();
        last.is_some_and(|(failure, _)| !matches!(failure.fault, IssuerFault::Caller))
    }

    pub(super) fn problem(&self) -> Option<String> {
        let (ExchangeFailure { fault, what }, _) = self.last.as_ref()?;
        match fault {
            IssuerFault::Configuration | IssuerFault::Outage => Some(what.clone()),
            IssuerFault::Caller if self.refused_callers.len() >= REFUSED_CALLERS_MIN => {
                Some(format!(
                    "the issuer rejected consecutive token exchanges for at least \
                     {REFUSED_CALLERS_MIN} distinct callers: {what}"
                ))
            }
            IssuerFault::Caller => None,
        }
    }

    pub(super) fn last_error(&self, now: Instant) -> Option<UpstreamFailure> {
        let (failure, at) = self.last.as_ref()?;
        Some(UpstreamFailure {
            what: failure.what.clone(),
            age_ms: now.saturating_duration_since(*at).as_millis() as u64,
        })
    }
}
