//! Decides which requests share a decision of an external authorization service, and for how long.

use super::{ExternalAccept, ExternalAuthRequest, ExternalRefusal, http_check};
use actors::credentials::{
    api_keys::strip_bearer,
    token_verifier::introspection::{time_left, unverified_claims},
};
use aws_lc_rs::digest::{Context, Digest, SHA256};
use config::{ExternalAuthPolicy, ExternalAuthProtocol};
use http::header;
use outbound::{answer_cache::Reuse, upstream::signs_in_connection};
use serde_json::json;
use std::time::Duration;

/// Headers that only name a request or its trace.
const IDS: [&str; 5] = [
    "x-request-id",
    "traceparent",
    "tracestate",
    "b3",
    "x-amzn-trace-id",
];

/// Returns a hash of all that the service is told, except ids. `None` if the decision belongs to a
/// connection, as with NTLM.
pub(super) fn key(policy: &ExternalAuthPolicy, asked: &ExternalAuthRequest<'_>) -> Option<Digest> {
    if signs_in_connection(&asked.headers) || asked.private.get().is_some() {
        return None;
    }

    let mut told: Vec<(String, Vec<u8>)> = match policy.protocol {
        ExternalAuthProtocol::Http | ExternalAuthProtocol::EnvoyHttp => {
            http_check::request(policy, "/", asked)
                .headers()
                .iter()
                .map(|(name, value)| (name.to_string(), value.as_bytes().into()))
                .collect()
        }
        ExternalAuthProtocol::Grpc | ExternalAuthProtocol::Opa => {
            let caller = asked.caller.map(|it| {
                json!([
                    it.client.name,
                    it.credential.id(),
                    it.scopes,
                    it.roles,
                    it.claims.members()
                ])
            });

            let rest = json!([
                asked.route,
                asked.client_ip,
                asked.size(),
                asked.protocol(),
                caller
            ])
            .to_string();

            asked
                .header_texts(policy)
                .into_iter()
                .chain([(String::new(), rest)])
                .map(|(name, value)| (name, value.into()))
                .collect()
        }
    };

    told.retain(|(name, _)| !IDS.contains(&name.as_str()) && !name.starts_with("x-b3-"));
    told.sort_by(|one, other| one.0.cmp(&other.0));
    let mut hash = Context::new(&SHA256);
    for part in told
        .iter()
        .flat_map(|(name, value)| [name.as_bytes(), value])
    {
        hash.update(&part.len().to_le_bytes());
        hash.update(part);
    }

    Some(hash.finish())
}

/// Only an acceptance is kept. A refusal may begin a login, and a cookie is for one browser.
pub(super) fn reuse(
    answer: &Result<ExternalAccept, ExternalRefusal>,
    asked: &ExternalAuthRequest<'_>,
    ttl: Duration,
) -> Reuse {
    match answer {
        Err(ExternalRefusal::Unavailable) => Reuse::Failure,
        Ok(accepted)
            if accepted
                .response_edits
                .iter()
                .all(|edit| edit.name() != header::SET_COOKIE) =>
        {
            let claims = asked
                .headers
                .get(header::AUTHORIZATION)
                .and_then(|value| unverified_claims(strip_bearer(value.as_bytes())?));
            let edits = accepted
                .request_edits
                .iter()
                .chain(&accepted.response_edits);

            Reuse::Grant {
                ttl: claims.map_or(ttl, |claims| time_left(&claims, ttl, asked.received)),
                names: asked
                    .caller
                    .iter()
                    .flat_map(|caller| caller.names())
                    .chain(accepted.caller.user.clone())
                    .collect(),
                weight: edits
                    .map(super::HeaderEdit::size)
                    .chain(accepted.caller.groups.iter().map(|group| 32 + group.len()))
                    .sum(),
            }
        }
        Ok(_) | Err(ExternalRefusal::Refused(_)) => Reuse::Private,
    }
}
