//! Identifies the caller of a route that asks for credentials.
//!
//! One of the route's providers has to accept the caller. If all of them are in shadow mode, every caller may pass. A caller whose
//! credential is refused is told so, rather than that it has sent none.
//!
//! Most callers are identified from memory. A provider that needs an issuer's keys, a slow hash or an external service is asked after all
//! others have refused, in [`PendingIdentity::resolve`].

use super::{
    MatchedRequest, RequestContext, RoutingHooks,
    admit::only_value,
    head_checks,
    rejection::{AuthenticationRejection, CredentialRefusal, Rejection},
    request_target,
};
use crate::{
    auth::{
        ExternalAuth, ExternalAuthRequest, ExternalRefusal, HeaderEdit, LiveAuthMethod, LoginAttempt, PasswordFile, PasswordRefusal,
        RefusedResponse, edit_headers,
    },
    listener::ConnectionContext,
    snapshot::{LiveProvider, LiveRoute},
};
use actors::{
    api_keys::{AccessDenial, KeyRefusal, RefusedApiKey, strip_bearer},
    claims::Claims,
    identity::{Client, Credential, Identity},
    token_verifier::TokenRefusal,
};
use config::{AccessRules, LimitMode};
use http::{HeaderMap, HeaderValue, header, request::Parts};
use std::{
    borrow::Cow,
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// After this many unknown keys on one connection, each further one is answered after `WRONG_KEY_DELAY`, which slows down guessing. Trusted
/// proxies are exempt, because all their callers would wait.
const WRONG_KEYS_MAX: u32 = 10;
const WRONG_KEY_DELAY: Duration = Duration::from_secs(1);

/// How long the response to this rejection is held back.
pub(super) fn wrong_key_delay(rejection: &Rejection, connection: &ConnectionContext) -> Option<Duration> {
    let Rejection::Unidentified(AuthenticationRejection { why: Some(why), .. }) = rejection else { return None };
    let is_guess = matches!(why, CredentialRefusal::Key(KeyRefusal::Unknown) | CredentialRefusal::Password(PasswordRefusal::Wrong));
    (is_guess && !connection.is_trusted() && connection.wrong_keys.fetch_add(1, Relaxed) >= WRONG_KEYS_MAX).then_some(WRONG_KEY_DELAY)
}

/// Why a provider does not accept a caller.
#[derive(Clone)]
enum IdentityRefusal {
    NoCredential,
    Unproven(CredentialRefusal),
    Forbidden(AccessDenial),
    /// There were too many wrong passwords. The next one is looked at after this time.
    Throttled(Duration),
    /// The credential cannot be checked at the moment: this node has had no contact with a region for too long to know which keys are revoked,
    /// or the issuer's keys have not arrived.
    Stale,
    /// The response of an external service.
    External(RefusedResponse),
    ExternalUnavailable,
}

/// What is known of a caller without waiting.
pub(crate) enum Identification {
    /// `Ok(None)` where the route has no provider, or only providers in shadow mode and none accepts the caller.
    Decided(Result<Option<Arc<Identity>>, Rejection>),
    Pending(PendingIdentity),
}

/// Providers that have to wait before they can decide.
pub(crate) struct PendingIdentity {
    waiting: Vec<(Arc<LiveProvider>, WaitReason)>,
    refused: Option<(IdentityRefusal, Arc<LiveProvider>)>,
}

enum WaitReason {
    /// The token was refused for this reason, which new keys may change.
    IssuerKeys(TokenRefusal),
    PasswordHash(LoginAttempt),
    ExternalService,
}

enum Attempt {
    Decided(Result<Arc<Identity>, IdentityRefusal>),
    Waits(WaitReason),
}

pub(crate) fn identify(live: &LiveRoute, parts: &Parts, client_ip: IpAddr, hooks: &mut impl RoutingHooks) -> Identification {
    if live.providers.is_empty() {
        return Identification::Decided(Ok(None));
    }
    identify_by(&live.providers, &live.route.access, parts, client_ip, hooks)
}

/// Identifies a caller by any of these providers. Its identity needs what the rules say.
pub(super) fn identify_by(
    providers: &[Arc<LiveProvider>],
    access: &AccessRules,
    parts: &Parts,
    client_ip: IpAddr,
    hooks: &mut impl RoutingHooks,
) -> Identification {
    let mut refused = None;
    let mut waiting = Vec::new();
    for provider in providers {
        match try_provider(provider, access, parts, client_ip, hooks) {
            Attempt::Decided(Ok(identity)) => {
                hooks.provider_tried(provider, "granted", None);
                return Identification::Decided(Ok(Some(identity)));
            }
            Attempt::Decided(Err(why)) => {
                hooks.provider_tried(provider, why.as_str(), why.credential());
                keep_first(&mut refused, why, provider);
            }
            Attempt::Waits(reason) => {
                hooks.provider_waits(provider, if let WaitReason::IssuerKeys(why) = &reason { Some(why) } else { None });
                waiting.push((provider.clone(), reason));
            }
        }
    }
    if waiting.is_empty() {
        Identification::Decided(outcome(providers, refused))
    } else {
        Identification::Pending(PendingIdentity { waiting, refused })
    }
}

/// The first refusal counts, unless that provider cannot have been meant: the caller had shown it nothing, or a token where it expects a key.
fn keep_first(refused: &mut Option<(IdentityRefusal, Arc<LiveProvider>)>, why: IdentityRefusal, provider: &Arc<LiveProvider>) {
    let is_token = match &why {
        IdentityRefusal::Unproven(CredentialRefusal::Token(refusal)) => !matches!(refusal, TokenRefusal::Malformed(_)),
        _ => false,
    };
    let was_meant = match refused {
        None | Some((IdentityRefusal::NoCredential, _)) => false,
        Some((IdentityRefusal::Unproven(CredentialRefusal::Key(KeyRefusal::Unknown)), _)) => !is_token,
        // This provider may know the name, and the password may be right.
        Some((IdentityRefusal::Unproven(CredentialRefusal::Password(_)), _)) => !matches!(why, IdentityRefusal::Throttled(_)),
        Some(_) => true,
    };
    if !was_meant {
        *refused = Some((why, provider.clone()));
    }
}

fn outcome(
    providers: &[Arc<LiveProvider>],
    refused: Option<(IdentityRefusal, Arc<LiveProvider>)>,
) -> Result<Option<Arc<Identity>>, Rejection> {
    let is_shadow = providers.iter().all(|provider| provider.provider.mode == LimitMode::Shadow);
    match refused {
        Some((why, provider)) if !is_shadow => Err(why.rejection(&provider, providers)),
        _ => Ok(None),
    }
}

fn try_provider(provider: &LiveProvider, access: &AccessRules, parts: &Parts, client_ip: IpAddr, hooks: &mut impl RoutingHooks) -> Attempt {
    let found = match &provider.method {
        LiveAuthMethod::ApiKey => return Attempt::Decided(identify_by_key(provider, access, parts, client_ip, hooks)),
        LiveAuthMethod::External(_) => return Attempt::Waits(WaitReason::ExternalService),
        LiveAuthMethod::Token(issuer) => match bearer_token(provider, &parts.headers) {
            Ok(token) => match issuer.verify(token, hooks.wall_time()) {
                Err(refusal) if issuer.may_have_new_keys(&refusal) => return Attempt::Waits(WaitReason::IssuerKeys(refusal)),
                verified => verified.map_err(token_refusal),
            },
            Err(why) => Err(why),
        },
        LiveAuthMethod::Basic(passwords) => match login_attempt(provider, &parts.headers, client_ip) {
            Ok(login) => match check_login(passwords, &login, hooks) {
                None => return Attempt::Waits(WaitReason::PasswordHash(login)),
                Some(checked) => checked.map_err(password_refusal),
            },
            Err(why) => Err(why),
        },
    };
    Attempt::Decided(found.and_then(|identity| allow(identity, access, hooks)))
}

/// Accepts a proven identity if the route's rules allow it.
fn allow(identity: Arc<Identity>, access: &AccessRules, hooks: &mut impl RoutingHooks) -> Result<Arc<Identity>, IdentityRefusal> {
    hooks.caller_identified(&identity, false);
    identity.check_access(access).map_err(IdentityRefusal::Forbidden)?;
    Ok(identity)
}

fn identify_by_key(
    provider: &LiveProvider,
    access: &AccessRules,
    parts: &Parts,
    client_ip: IpAddr,
    hooks: &mut impl RoutingHooks,
) -> Result<Arc<Identity>, IdentityRefusal> {
    let shown = api_key(provider, parts)?;
    let authenticated = hooks.authenticate_key(&shown);
    if let Ok(key) | Err(RefusedApiKey { key: Some(key), .. }) = &authenticated {
        hooks.caller_identified(key.identity(), authenticated.is_err());
    }
    let key = authenticated.map_err(|refused| IdentityRefusal::Unproven(CredentialRefusal::Key(refused.reason)))?;
    if provider.provider.stale_ok.is_some_and(|stale_ok| hooks.region_silence() > stale_ok) {
        return Err(IdentityRefusal::Stale);
    }
    let identity = key.identity();
    key.check_access(client_ip, &parts.method).and_then(|()| identity.check_access(access)).map_err(IdentityRefusal::Forbidden)?;
    Ok(identity.clone())
}

const UNKNOWN_KEY: IdentityRefusal = IdentityRefusal::Unproven(CredentialRefusal::Key(KeyRefusal::Unknown));

/// The key in the provider's header, or else in its query parameter.
fn api_key<'p>(provider: &LiveProvider, parts: &'p Parts) -> Result<Cow<'p, [u8]>, IdentityRefusal> {
    let name = &provider.provider.header;
    match single_header(provider, &parts.headers) {
        Ok(value) if *name == header::AUTHORIZATION => strip_bearer(value).map(Cow::Borrowed).ok_or(UNKNOWN_KEY),
        Ok(value) => Ok(Cow::Borrowed(value)),
        Err(IdentityRefusal::NoCredential) => {
            let (Some(name), Some(query)) = (&provider.provider.query, parts.uri.query()) else {
                return Err(IdentityRefusal::NoCredential);
            };
            let mut values = request_target::query_values(query, name);
            match (values.next(), values.next()) {
                (None, _) => Err(IdentityRefusal::NoCredential),
                (Some(value), None) => Ok(Cow::Owned(value)),
                (Some(_), Some(_)) => Err(UNKNOWN_KEY),
            }
        }
        Err(why) => Err(why),
    }
}

/// The provider's header, if there is one of it. An endpoint might read another one of several.
fn single_header<'h>(provider: &LiveProvider, headers: &'h HeaderMap) -> Result<&'h [u8], IdentityRefusal> {
    let name = &provider.provider.header;
    let first = headers.get(name).ok_or(IdentityRefusal::NoCredential)?;
    if headers.len() > headers.keys_len() && only_value(headers.get_all(name).iter()).is_none() {
        return Err(match provider.method {
            LiveAuthMethod::Basic(_) => password_refusal(PasswordRefusal::Malformed),
            LiveAuthMethod::Token(_) => token_refusal(TokenRefusal::Malformed("there are several")),
            LiveAuthMethod::ApiKey | LiveAuthMethod::External(_) => UNKNOWN_KEY,
        });
    }
    Ok(first.as_bytes())
}

/// A credential of another scheme in `Authorization` is for another provider.
fn bearer_token<'h>(provider: &LiveProvider, headers: &'h HeaderMap) -> Result<&'h [u8], IdentityRefusal> {
    let value = single_header(provider, headers)?;
    if provider.provider.header == header::AUTHORIZATION {
        return strip_bearer(value).ok_or(IdentityRefusal::NoCredential);
    }
    Ok(strip_bearer(value).unwrap_or(value))
}

/// The name and password in `Authorization` with the scheme `Basic`.
fn login_attempt(provider: &LiveProvider, headers: &HeaderMap, client_ip: IpAddr) -> Result<LoginAttempt, IdentityRefusal> {
    let value = single_header(provider, headers)?;
    let is_basic = value.first_chunk::<6>().is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "));
    if !is_basic {
        return Err(IdentityRefusal::NoCredential);
    }
    LoginAttempt::parse(value, provider.provider.name.as_str(), client_ip).map_err(password_refusal)
}

/// Decides from memory. `None` if the password has to be hashed first.
fn check_login(
    passwords: &PasswordFile,
    login: &LoginAttempt,
    hooks: &impl RoutingHooks,
) -> Option<Result<Arc<Identity>, PasswordRefusal>> {
    // Before the password is looked at, so that a caller that has to wait learns nothing about it.
    if let Err(wait) = hooks.check_login(login) {
        return Some(Err(PasswordRefusal::Throttled(wait)));
    }
    let checked = passwords.check_remembered(login, hooks.wall_time())?;
    hooks.login_checked(login, checked.is_ok());
    Some(checked)
}

fn token_refusal(refusal: TokenRefusal) -> IdentityRefusal {
    match refusal {
        TokenRefusal::NoKeys => IdentityRefusal::Stale,
        refusal => IdentityRefusal::Unproven(CredentialRefusal::Token(refusal)),
    }
}

fn password_refusal(refusal: PasswordRefusal) -> IdentityRefusal {
    match refusal {
        PasswordRefusal::Busy => IdentityRefusal::Stale,
        PasswordRefusal::Throttled(wait) => IdentityRefusal::Throttled(wait),
        refusal => IdentityRefusal::Unproven(CredentialRefusal::Password(refusal)),
    }
}

impl PendingIdentity {
    /// Asks the remaining providers, one after the other.
    pub(super) async fn resolve(
        mut self,
        request: &MatchedRequest<'_>,
        parts: &mut Parts,
        context: &mut RequestContext,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        let live = request.live_route;
        let mut edits = Vec::new();
        let identified = self.ask_remaining(request, parts, &mut edits, context).await;
        head_checks::remove_service_headers(&mut parts.headers, &request.checked.head, &live.service_headers);
        edit_headers(&mut parts.headers, edits);
        match identified {
            Some(identity) => Ok(Some(identity)),
            None => outcome(&live.providers, self.refused),
        }
    }

    async fn ask_remaining(
        &mut self,
        request: &MatchedRequest<'_>,
        parts: &Parts,
        edits: &mut Vec<HeaderEdit>,
        context: &mut RequestContext,
    ) -> Option<Arc<Identity>> {
        let live = request.live_route;
        for (provider, reason) in std::mem::take(&mut self.waiting) {
            let found = match (reason, &provider.method) {
                (WaitReason::IssuerKeys(refusal), LiveAuthMethod::Token(issuer)) => {
                    let Ok(token) = bearer_token(&provider, &parts.headers) else { continue };
                    let now = context.world().now();
                    issuer.verify_with_new_keys(token, refusal, now, context.wall_time()).await.map_err(token_refusal)
                }
                (WaitReason::PasswordHash(login), LiveAuthMethod::Basic(passwords)) => {
                    passwords.check(&**context.world(), &context.connection.node.login_throttle, login).await.map_err(password_refusal)
                }
                (_, LiveAuthMethod::External(service)) => ask_service(service, &provider, request, parts, edits, context).await,
                _ => continue,
            };
            match found.and_then(|identity| allow(identity, &live.route.access, context)) {
                Ok(identity) => {
                    context.provider_tried(&provider, "granted", None);
                    return Some(identity);
                }
                Err(why) => {
                    // A service may have accepted a caller that the route's rules refuse.
                    edits.clear();
                    context.provider_tried(&provider, why.as_str(), why.credential());
                    keep_first(&mut self.refused, why, &provider);
                }
            }
        }
        None
    }
}

/// Asks an external service. `edits` receives what it tells the endpoint.
async fn ask_service(
    service: &ExternalAuth,
    provider: &LiveProvider,
    request: &MatchedRequest<'_>,
    parts: &Parts,
    edits: &mut Vec<HeaderEdit>,
    context: &mut RequestContext,
) -> Result<Arc<Identity>, IdentityRefusal> {
    let checked = &request.checked;
    let host = checked.origin.host.as_ref().or(checked.head.authority.as_ref()).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let mut path_and_query = checked.path.text.to_string();
    if !checked.query.is_empty() {
        path_and_query.push('?');
        path_and_query.push_str(&checked.query);
    }
    let mut headers = parts.headers.clone();
    head_checks::strip_request(&mut headers, &checked.head);
    let asked = ExternalAuthRequest {
        method: &parts.method,
        headers,
        scheme: checked.origin.scheme.as_str(),
        host,
        path_and_query: &path_and_query,
        client_ip: checked.origin.client_ip,
        request_id: context.request_id().as_str(),
        is_h1: context.is_h1(),
        received: context.wall_time(),
    };
    match service.ask(&**context.world(), &asked).await {
        Ok(accepted) => {
            *edits = accepted.request_edits;
            context.service_edits = accepted.response_edits;
            let user = accepted.caller.user.unwrap_or_else(|| provider.provider.name.as_str().into());
            let identity = Identity::new(Arc::new(Client::external(user.clone())), Credential::External(user), Vec::new(), None);
            Ok(Arc::new(identity.with_claims(accepted.caller.groups, Claims::default())))
        }
        Err(ExternalRefusal::Refused(response)) => Err(IdentityRefusal::External(response)),
        Err(ExternalRefusal::Unavailable) => Err(IdentityRefusal::ExternalUnavailable),
    }
}

impl IdentityRefusal {
    fn credential(&self) -> Option<&CredentialRefusal> {
        if let Self::Unproven(why) = self { Some(why) } else { None }
    }

    fn as_str(&self) -> &'static str {
        match self {
            Self::NoCredential => "nothing_shown",
            Self::Unproven(why) => why.as_str(),
            Self::Forbidden(_) => "forbidden",
            Self::Throttled(_) => "throttled",
            Self::Stale => "stale",
            Self::External(_) => "refused",
            Self::ExternalUnavailable => "unavailable",
        }
    }

    /// `providers` are those of the route: a caller without a valid credential learns what each of them expects.
    fn rejection(self, provider: &LiveProvider, providers: &[Arc<LiveProvider>]) -> Rejection {
        match self {
            Self::NoCredential => Rejection::Unidentified(AuthenticationRejection { why: None, challenges: challenges(providers) }),
            Self::Unproven(why) => {
                let mut challenges = challenges(providers);
                if let CredentialRefusal::Token(refusal) = &why {
                    // Bearer tokens have a way to say what is wrong (RFC 6750, section 3).
                    let text = format!("Bearer realm=\"shoal\", error=\"invalid_token\", error_description=\"{}\"", refusal.caller_text());
                    let own = challenges.iter().position(|challenge| *challenge == provider.challenge);
                    if let (Some(own), Ok(challenge)) = (own, HeaderValue::try_from(text)) {
                        challenges[own] = challenge;
                    }
                }
                Rejection::Unidentified(AuthenticationRejection { why: Some(why), challenges })
            }
            Self::Forbidden(why) => Rejection::Forbidden(why),
            Self::Throttled(wait) => Rejection::LoginThrottled(wait),
            Self::Stale => Rejection::Stale,
            Self::External(response) => Rejection::External(response),
            Self::ExternalUnavailable => Rejection::ExternalUnavailable,
        }
    }
}

/// Each scheme once.
fn challenges(providers: &[Arc<LiveProvider>]) -> Vec<HeaderValue> {
    let mut challenges: Vec<HeaderValue> = Vec::with_capacity(providers.len());
    for provider in providers.iter().filter(|provider| !matches!(provider.method, LiveAuthMethod::External(_))) {
        if !challenges.contains(&provider.challenge) {
            challenges.push(provider.challenge.clone());
        }
    }
    challenges
}
