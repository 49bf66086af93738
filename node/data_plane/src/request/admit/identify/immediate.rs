//! Asks an authentication provider for what it can decide at once, from data in memory.

use super::{
    Attempt, Inquiry, WaitReason,
    credentials::PresentedCredentials,
    recorded,
    refusal::{
        IdentityRefusal, introspection_refusal, password_refusal, signature_refusal, token_refusal,
    },
    signed_body,
};
use crate::request::{
    admit::hooks::{AuthHooks, BodyHooks},
    features::login,
    rejection::CredentialRefusal,
};
use actors::credentials::{
    api_keys::RefusedApiKey,
    identity::{AccessDenial, Identity},
    session::SessionFault,
};
use config::{CertificatePolicy, Route};
use live::{
    auth::{LiveAuthMethod, LiveLogin, LoginAttempt, PasswordFile, PasswordRefusal},
    snapshot::LiveProvider,
};
use std::sync::Arc;

/// Asks one provider, which accepts the caller, refuses it, or has to wait.
pub(super) fn try_provider(
    provider: &LiveProvider,
    inquiry: &Inquiry<'_>,
    hooks: &mut (impl BodyHooks + AuthHooks),
) -> Result<Attempt, IdentityRefusal> {
    let request = &inquiry.request;
    let route = inquiry.route.map(|live| &*live.route);

    // Only the replay of a sampled request has recorded answers.
    if let Some(answer) = hooks.recorded_answer(provider) {
        return recorded::replay(answer, provider, route, hooks);
    }

    // A node that has just joined, or that its cluster refuses, lacks API keys, clients and
    // revocations, so it could refuse a valid credential or accept a revoked one.
    if hooks.lacks_records() && request.needs_records(provider, hooks.wall_time()) {
        return Err(IdentityRefusal::Stale);
    }

    Ok(match &provider.method {
        LiveAuthMethod::ApiKey => Attempt::Accepted(identify_by_key(provider, request, hooks)?),
        LiveAuthMethod::Certificate(policy) => {
            Attempt::Accepted(identify_by_certificate(policy, hooks)?)
        }
        LiveAuthMethod::Login(login) => try_session(provider, login, route, request, hooks)?,
        LiveAuthMethod::External(_) => Attempt::Waits(WaitReason::ExternalService),
        LiveAuthMethod::Token(issuer) => {
            let token = request.token(provider)?;
            match issuer.verify(&token, hooks.wall_time()) {
                Err(refusal) if issuer.may_have_new_keys(&refusal) => {
                    Attempt::Waits(WaitReason::IssuerKeys(refusal))
                }
                verified => Attempt::Accepted(verified.map_err(token_refusal)?),
            }
        }
        LiveAuthMethod::Introspection(introspector) => {
            let token = request.token(provider)?;
            match introspector.known(&token, hooks.wall_time()) {
                None if introspector.has_been_valid(&token) => {
                    Attempt::Waits(WaitReason::KnownToken)
                }
                None => Attempt::Waits(WaitReason::ExternalService),
                Some(answer) => Attempt::Accepted(answer.map_err(introspection_refusal)?),
            }
        }
        LiveAuthMethod::Webhook(verifier) => {
            let now = hooks.wall_time();
            let head = signed_body::read_head(verifier, request.parts, request.checked, now)?;
            match hooks.known_body() {
                None => Attempt::Waits(WaitReason::Body(head)),
                Some(body) => {
                    Attempt::Accepted(verifier.verify(&head, body).map_err(signature_refusal)?)
                }
            }
        }
        LiveAuthMethod::Basic(passwords) => {
            let login = request.login(provider)?;
            match check_login(passwords, &login, hooks) {
                None => Attempt::Waits(WaitReason::PasswordHash(login)),
                Some(checked) => Attempt::Accepted(checked.map_err(password_refusal)?),
            }
        }
    })
}

/// Reads the session of a browser login from its cookie. The response removes a damaged cookie.
#[inline(always)]
fn try_session(
    provider: &LiveProvider,
    login: &LiveLogin,
    route: Option<&Route>,
    request: &PresentedCredentials<'_>,
    hooks: &mut impl AuthHooks,
) -> Result<Attempt, IdentityRefusal> {
    match request.session(provider, login, route, hooks.wall_time()) {
        Ok(session) if session.is_current() => {
            let (identity, access_token) = session.signed_in(login);
            Ok(Attempt::SignedIn(identity, access_token))
        }
        Ok(session) => Ok(Attempt::Waits(WaitReason::Session(Box::new(session)))),
        Err(why) => {
            if let Some(CredentialRefusal::Session(_, SessionFault::Damaged)) = why.credential() {
                hooks.edit_response(login::removal_of_cookie(login, request.checked));
            }
            Err(why)
        }
    }
}

pub(super) fn identify_by_certificate(
    policy: &CertificatePolicy,
    hooks: &impl AuthHooks,
) -> Result<Arc<Identity>, IdentityRefusal> {
    let certificate = hooks
        .client_certificate()
        .ok_or(IdentityRefusal::NoCredential)?;
    certificate
        .identify(policy, hooks.wall_time())
        .map_err(|why| IdentityRefusal::Unproven(CredentialRefusal::Certificate(why)))
}

fn identify_by_key(
    provider: &LiveProvider,
    request: &PresentedCredentials<'_>,
    hooks: &mut impl AuthHooks,
) -> Result<Arc<Identity>, IdentityRefusal> {
    let key = match hooks.authenticate_key(&request.api_key(provider)?) {
        Ok(key) => key,
        Err(RefusedApiKey { key: None, .. })
            if hooks.keys().is_some_and(|keys| keys.are_imports_locked()) =>
        {
            return Err(IdentityRefusal::Stale);
        }
        Err(RefusedApiKey { key, reason }) => {
            if let Some(key) = key {
                let is_refused = true;
                hooks.caller_identified(key.identity(), is_refused);
            }
            return Err(IdentityRefusal::Unproven(CredentialRefusal::Key(reason)));
        }
    };

    if may_miss_revocations(provider, hooks) {
        let is_from_wrong_network = false;
        hooks.key_denied(key.identity(), is_from_wrong_network);
        return Err(IdentityRefusal::Stale);
    }

    if let Err(denial) = request.check_key(&key) {
        let is_from_wrong_network = matches!(denial, AccessDenial::Network);
        hooks.key_denied(key.identity(), is_from_wrong_network);
        return Err(IdentityRefusal::Forbidden(denial));
    }

    Ok(key.identity().clone())
}

/// Whether the node has been cut off from a part of its cluster for longer than the provider's
/// `stale_ok`. A key may have been revoked there meanwhile.
#[inline(always)]
pub(super) fn may_miss_revocations(provider: &LiveProvider, hooks: &impl AuthHooks) -> bool {
    provider
        .provider
        .stale_ok
        .is_some_and(|stale_ok| hooks.region_silence() > stale_ok)
}

/// Checks a password against the cached results of earlier checks. `None` if it has to be hashed
/// first.
fn check_login(
    passwords: &PasswordFile,
    login: &LoginAttempt,
    hooks: &impl AuthHooks,
) -> Option<Result<Arc<Identity>, PasswordRefusal>> {
    // The throttle comes first, so that a throttled caller does not learn whether its password is
    // right.
    if let Err(wait) = hooks.check_login(login) {
        return Some(Err(PasswordRefusal::Throttled(wait)));
    }

    let checked = passwords.check_remembered(login, hooks.wall_time())?;
    hooks.login_checked(login, checked.is_ok());
    Some(checked)
}
