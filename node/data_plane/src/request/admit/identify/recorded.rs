//! Records what authentication providers say about the credentials of a sampled request, and gives
//! the same answers when the request is replayed to assess a configuration change.
//!
//! The sample keeps no secrets, so a replay cannot verify the credentials again.

use super::{
    Attempt, WaitReason,
    credentials::PresentedCredentials,
    immediate::{identify_by_certificate, may_miss_revocations},
    refusal::{IdentityRefusal, introspection_refusal, password_refusal, token_refusal},
    signed_body,
};
use crate::request::{
    admit::hooks::AuthHooks,
    rejection::CredentialRefusal,
    state::{context::RequestContext, facts::RequestFacts as _, head::CheckedRequest},
};
use actors::credentials::client_link;
use config::{AuthProvider, ClaimUse, ClientNames, Route};
use http::request::Parts;
use live::{
    auth::{LiveAuthMethod, PasswordRefusal},
    snapshot::LiveProvider,
};
use std::{sync::Arc, time::SystemTime};
use telemetry::request_sample::ProviderAnswer;

/// Asks every provider that authenticates callers what it can say without waiting. That includes
/// the providers that the route does not use, because a proposed configuration may use them. No
/// answer is counted, and no API key is noted as used.
pub(crate) fn answers_of_all_providers(
    parts: &Parts,
    checked: &CheckedRequest<'_>,
    route: Option<&Route>,
    context: &RequestContext,
) -> Vec<(Arc<AuthProvider>, ProviderAnswer)> {
    let request = PresentedCredentials::new(route, parts, checked);
    let providers = context.snapshot.route_providers().iter();
    providers
        .map(|live| (live.provider.clone(), answer_of(live, &request, context)))
        .collect()
}

fn answer_of(
    live: &LiveProvider,
    request: &PresentedCredentials<'_>,
    context: &RequestContext,
) -> ProviderAnswer {
    match ask(live, request, context) {
        // With this setting, the registered client of the caller's name governs the caller. A
        // replay cannot look up registered clients, so that is done now.
        Ok(ProviderAnswer::Accepted(caller))
            if live.provider.clients == Some(ClientNames::Records) =>
        {
            ProviderAnswer::Accepted(client_link::link(caller, &live.provider, context.keys()))
        }
        Ok(answer) => answer,
        Err(why) => recorded_refusal(why),
    }
}

/// Asks one provider without side effects. `Err` if the request proves no identity. A valid API key
/// that does not allow this request still proves one, and is `Ok(Forbidden)`. `Ok(Unknown)` if the
/// provider would have to wait, or cannot check the credential at the moment.
fn ask(
    provider: &LiveProvider,
    request: &PresentedCredentials<'_>,
    context: &RequestContext,
) -> Result<ProviderAnswer, IdentityRefusal> {
    let wall = context.wall_time();

    // A node that has just joined lacks the cluster's API keys, clients and revocations.
    if context.lacks_records() && request.needs_records(provider, wall) {
        return Ok(ProviderAnswer::Unknown);
    }

    Ok(match &provider.method {
        LiveAuthMethod::ApiKey => ask_about_key(provider, request, wall, context)?,
        LiveAuthMethod::Token(issuer) => match issuer.verify(&request.token(provider)?, wall) {
            Err(refusal) if issuer.may_have_new_keys(&refusal) => ProviderAnswer::Unknown,
            verified => ProviderAnswer::Accepted(verified.map_err(token_refusal)?),
        },
        LiveAuthMethod::Introspection(introspector) => {
            match introspector.known(&request.token(provider)?, wall) {
                None => ProviderAnswer::Unknown,
                Some(answer) => ProviderAnswer::Accepted(answer.map_err(introspection_refusal)?),
            }
        }
        LiveAuthMethod::Basic(passwords) => {
            match passwords.check_remembered(&request.login(provider)?, wall) {
                None => ProviderAnswer::Unknown,
                Some(checked) => ProviderAnswer::Accepted(checked.map_err(password_refusal)?),
            }
        }
        LiveAuthMethod::Certificate(policy) => {
            ProviderAnswer::Accepted(identify_by_certificate(policy, context)?)
        }
        LiveAuthMethod::Login(login) => {
            let session = request.session(provider, login, None, wall)?;
            let (identity, _access_token) = session.signed_in(login);
            ProviderAnswer::Accepted(identity)
        }
        LiveAuthMethod::External(_) => ProviderAnswer::Unknown,
        LiveAuthMethod::Webhook(verifier) => {
            // The headers may be enough for a refusal. To accept the webhook would take its body.
            signed_body::read_head(verifier, request.parts, request.checked, wall)?;
            ProviderAnswer::Unknown
        }
    })
}

fn ask_about_key(
    provider: &LiveProvider,
    request: &PresentedCredentials<'_>,
    wall: SystemTime,
    context: &RequestContext,
) -> Result<ProviderAnswer, IdentityRefusal> {
    let sent_key = request.api_key(provider)?;
    let keys = &context.environment().keys;
    let key = keys
        .peek(&sent_key, wall)
        .map_err(|refused| IdentityRefusal::Unproven(CredentialRefusal::Key(refused.reason)))?;
    if may_miss_revocations(provider, context) {
        return Ok(ProviderAnswer::Unknown);
    }

    Ok(match request.check_key(&key) {
        Ok(()) => ProviderAnswer::Accepted(key.identity().clone()),
        Err(why) => ProviderAnswer::Forbidden(key.identity().clone(), why),
    })
}

/// Converts a refusal to the form that the sample keeps. One that has no such form is `Unknown`.
fn recorded_refusal(why: IdentityRefusal) -> ProviderAnswer {
    match why {
        IdentityRefusal::NoCredential
        | IdentityRefusal::Unproven(CredentialRefusal::Session(..)) => ProviderAnswer::NoCredential,
        IdentityRefusal::Unproven(CredentialRefusal::Key(why)) => ProviderAnswer::KeyRefused(why),
        IdentityRefusal::Unproven(CredentialRefusal::Token(why)) => {
            ProviderAnswer::TokenRefused(why)
        }
        IdentityRefusal::Unproven(CredentialRefusal::Password(_)) => {
            ProviderAnswer::PasswordRefused
        }
        IdentityRefusal::Unproven(CredentialRefusal::ForeignOrigin) => {
            ProviderAnswer::ForeignOrigin
        }
        IdentityRefusal::Unproven(
            CredentialRefusal::Signature(_)
            | CredentialRefusal::Certificate(_)
            | CredentialRefusal::Client(_)
            | CredentialRefusal::Ended,
        )
        | IdentityRefusal::Forbidden(_)
        | IdentityRefusal::Throttled(_)
        | IdentityRefusal::Stale
        | IdentityRefusal::External(_)
        | IdentityRefusal::ExternalUnavailable => ProviderAnswer::Unknown,
    }
}

/// Replays an authentication provider's recorded answer for a sampled request. An unknown answer
/// leaves the provider waiting, so that the hooks learn whether the outcome depends on it.
pub(super) fn replay(
    answer: ProviderAnswer,
    provider: &LiveProvider,
    route: Option<&Route>,
    hooks: &mut impl AuthHooks,
) -> Result<Attempt, IdentityRefusal> {
    use IdentityRefusal::Unproven;

    match answer {
        // A login session holds only the claims that routes read when it was made. If this route
        // reads others, a real request would wait for the session to be refreshed.
        ProviderAnswer::Accepted(identity)
            if !identity.knows_claims(needed_claims(provider, route)) =>
        {
            Ok(Attempt::Waits(WaitReason::ExternalService))
        }
        ProviderAnswer::Accepted(identity) => Ok(Attempt::Accepted(identity)),
        ProviderAnswer::Forbidden(identity, why) => {
            let is_credential_refused = false;
            hooks.caller_identified(&identity, is_credential_refused);
            Err(IdentityRefusal::Forbidden(why))
        }
        ProviderAnswer::NoCredential => Err(IdentityRefusal::NoCredential),
        ProviderAnswer::KeyRefused(why) => Err(Unproven(CredentialRefusal::Key(why))),
        ProviderAnswer::TokenRefused(why) => Err(Unproven(CredentialRefusal::Token(why))),
        ProviderAnswer::PasswordRefused => Err(Unproven(CredentialRefusal::Password(
            PasswordRefusal::Wrong,
        ))),
        ProviderAnswer::ForeignOrigin => Err(Unproven(CredentialRefusal::ForeignOrigin)),
        ProviderAnswer::Unknown => Ok(Attempt::Waits(WaitReason::ExternalService)),
    }
}

/// Lists the claims that a route reads from the session of a login. Empty for other providers.
fn needed_claims<'a>(
    provider: &'a LiveProvider,
    route: Option<&'a Route>,
) -> impl Iterator<Item = ClaimUse<'a>> {
    let claims = match (provider.provider.login(), route) {
        (Some(login), Some(route)) => Some(login.claims_for(route)),
        _ => None,
    };
    claims.into_iter().flatten()
}
