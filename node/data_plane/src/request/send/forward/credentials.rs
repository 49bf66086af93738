//! Gives a request the token that its service needs, and notes whether the service accepts it.

use super::ForwardContext;
use crate::request::{
    rejection::Rejection, send::token_exchange, state::caller_tokens::CallerTokens,
};
use cluster::World;
use live::snapshot::LiveService;
use outbound::upstream_credentials::{ServiceCredentials, SubjectToken};

use http::{HeaderMap, StatusCode, header};
use std::{sync::Arc, time::Duration};

/// Attaches the service's token if it is at hand. Returns whether the request can be sent.
pub(super) fn attach_at_once(
    credentials: &ServiceCredentials,
    headers: &mut HeaderMap,
    world: &dyn World,
) -> bool {
    match credentials {
        ServiceCredentials::Fixed { .. } => true,
        ServiceCredentials::Token { tokens, .. } => tokens.attach(headers, world.now()),
        ServiceCredentials::Exchange(_) => headers
            .get(header::AUTHORIZATION)
            .is_some_and(|value| !SubjectToken::is_stand_in(value)),
    }
}

/// Waits for the service's token for at most `within`, and attaches it.
pub(super) async fn wait_and_attach(
    service: &Arc<LiveService>,
    caller: Option<&Arc<CallerTokens>>,
    headers: &mut HeaderMap,
    world: &dyn World,
    within: Duration,
) -> Result<(), Rejection> {
    match &service.credentials {
        None | Some(ServiceCredentials::Fixed { .. }) => Ok(()),
        Some(ServiceCredentials::Token { tokens, .. }) => {
            let is_attached = tokens.wait_and_attach(headers, world, within).await;
            if is_attached {
                Ok(())
            } else {
                Err(Rejection::NoCredentials)
            }
        }
        Some(ServiceCredentials::Exchange(_)) => {
            token_exchange::attach(service, caller, headers, within).await
        }
    }
}

/// Records whether the service has accepted shoal's credentials. A 401 or 402 counts as their
/// refusal only if the request has no credentials of the caller, which it might be meant for.
#[inline(never)]
pub(super) fn note_response(
    service: &LiveService,
    status: StatusCode,
    sent: &HeaderMap,
    context: &ForwardContext<'_>,
) {
    let Some(credentials) = &service.credentials else {
        return;
    };
    let world = &**context.world;
    if let Some(tokens) = credentials.tokens() {
        tokens.response_received(status, sent, world);
    }

    if status == StatusCode::UNAUTHORIZED
        && let Some(caller) = context.caller_tokens
    {
        token_exchange::note_refusal(service, caller, sent);
    }

    let refusals = &service.outcomes.refused_credentials;
    match status.as_u16() {
        ..=399 => refusals.end(),
        status @ (401 | 402) if is_only_credential(credentials, sent) => {
            refusals.add(status, world.now());
        }
        _ => {}
    }
}

/// Whether shoal's credentials are the only ones in the request that the service can have refused.
fn is_only_credential(credentials: &ServiceCredentials, sent: &HeaderMap) -> bool {
    match credentials {
        ServiceCredentials::Fixed { name, value } => {
            // A header such as `X-Api-Key` is taken to be what the service checks, unless the
            // request also has an `Authorization`.
            let is_key =
                name.as_str().ends_with("key") && !sent.contains_key(header::AUTHORIZATION);
            sent.get(name) == Some(value) && (name == header::AUTHORIZATION || is_key)
        }
        ServiceCredentials::Token { .. } => true,
        ServiceCredentials::Exchange(_) => false,
    }
}
