//! Checks to which hosts the documents of teams send callers' tokens, by exchange or introspection.
//!
//! The node's file and the document `main` say who the issuers are. Any other host could use the
//! tokens of callers that are not the team's, so it needs an allowance.

use super::ConfigDefinitions;
use crate::file::ConfigReader;
use config::{
    AuthProvider, MAIN_DOCUMENT, TokenExchange, TokenIssuer, allowances::NodeIdentity,
    problem::codes, source_text::Span,
};
use http::Uri;
use std::collections::HashSet;

pub(super) fn check(known: &ConfigDefinitions, r: &mut ConfigReader<'_>) {
    let mut trusted = HashSet::new();
    for (at, provider) in known.providers.valid() {
        if !is_of_team(at, r) {
            let urls = issuer_url(provider).into_iter();
            trusted.extend(urls.chain(introspection_url(provider)).map(origin));
        }
    }

    for (at, provider) in known.providers.valid() {
        if let Some(receiver) = introspection_url(provider).map(origin)
            && !trusted.contains(&receiver)
        {
            let what = format!(
                "provider `{}` sends caller tokens to {receiver}",
                provider.name
            );
            require_allowance(&what, at, r);
        }
    }

    for (at, service) in known.services.valid() {
        let Some(exchange) = service.token_exchange() else {
            continue;
        };
        let receiver = origin(&exchange.token_url);
        if trusted.contains(&receiver) {
            continue;
        }

        for (_, provider) in known.providers.valid() {
            if exchange.takes_tokens_of(provider) && !is_at_issuer(exchange, provider) {
                let what = format!(
                    "service `{}` sends tokens from provider `{}` to {receiver}",
                    service.name, provider.name
                );
                require_allowance(&what, at, r);
            }
        }
    }
}

fn is_of_team(at: Span, r: &ConfigReader<'_>) -> bool {
    let document = r.texts.document_of(at.file);
    document.is_some_and(|name| name != MAIN_DOCUMENT)
}

fn require_allowance(what: &str, at: Span, r: &mut ConfigReader<'_>) {
    if is_of_team(at, r)
        && let Some(refusal) = r.identity_refusal(NodeIdentity::Tokens, at)
    {
        r.problems
            .error(
                codes::NOT_ALLOWED,
                at,
                format!("{what} ({})", refusal.message),
            )
            .help(refusal.help);
    }
}

/// Whether the tokens go back to the issuer that has made them.
fn is_at_issuer(exchange: &TokenExchange, provider: &AuthProvider) -> bool {
    let receiver = origin(&exchange.token_url);
    match provider.token_policy().map(|policy| &policy.issuer) {
        Some(TokenIssuer::Exact(issuer)) => origin(issuer) == receiver,
        Some(TokenIssuer::Entra(entra)) => {
            origin(&format!("https://{}", entra.cloud.authority())) == receiver
        }
        Some(TokenIssuer::Any) | None => false,
    }
}

fn issuer_url(provider: &AuthProvider) -> Option<&str> {
    match &provider.token_policy()?.issuer {
        TokenIssuer::Exact(issuer) => Some(issuer),
        TokenIssuer::Any | TokenIssuer::Entra(_) => None,
    }
}

/// Returns the URL that is asked about tokens, or else the issuer, which names that URL.
fn introspection_url(provider: &AuthProvider) -> Option<&str> {
    let policy = provider.introspection()?;
    Some(policy.url.as_ref().unwrap_or(&policy.issuer))
}

/// Returns the scheme, host and port of a URL. Empty for text that is no URL.
fn origin(url: &str) -> String {
    let Ok(url) = url.parse::<Uri>() else {
        return String::new();
    };

    match (url.scheme_str(), url.authority()) {
        (Some(scheme), Some(host)) => format!("{scheme}://{host}").to_ascii_lowercase(),
        _ => String::new(),
    }
}
