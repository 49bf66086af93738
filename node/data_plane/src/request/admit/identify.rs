//! Authenticates the caller on a route that asks for credentials.
//!
//! Most callers are authenticated synchronously, from data in memory. A provider that has to wait
//! for an issuer's keys, a slow password hash, the request body or an external service runs after
//! all others, in [`PendingIdentity::resolve`]. [`immediate`] and [`deferred`] ask the providers,
//! [`tally`] combines their results, and [`credentials`] extracts the credentials from the request.

mod credentials;
mod deferred;
mod immediate;
mod recorded;
mod refusal;
mod signed_body;
mod tally;

pub(crate) use credentials::check_served_method;
pub(crate) use recorded::answers_of_all_providers;

use self::{
    credentials::{PresentedCredentials, apply_edits, query_without_credentials},
    refusal::IdentityRefusal,
    tally::{Tally, TallyState},
};
use super::{
    bans,
    hooks::{AuthHooks, BanHooks, BodyHooks, LimitHooks},
    limits,
};
use crate::request::{
    features::login::PresentedSession,
    rejection::{CredentialRefusal, Rejection},
    state::head::CheckedRequest,
};
use actors::credentials::{
    api_keys::{KeyRefusal, contains_api_key},
    client_link,
    identity::Identity,
    token_verifier::TokenRefusal,
    webhook::SignedHead,
};
use config::{AccessRules, AuthRule};
use http::request::Parts;
use live::{
    auth::{HeaderEdit, LoginAttempt},
    snapshot::{LiveProvider, LiveRoute},
};
use protocol::incoming_body::IncomingBody;
use std::sync::Arc;

/// The result of a provider that accepts a caller, in metrics and explanations.
pub const GRANTED: &str = "granted";

/// The result of an authentication provider that is not asked, because the caller's network is in
/// `auth.except`.
const EXEMPT: &str = "exempt";

/// The result of authenticating a caller as far as is possible without waiting: decided, or
/// pending.
pub(crate) enum Identification {
    /// The caller's identity or its rejection. `Ok(None)` where the route has no provider, or lets
    /// a caller pass that none accepts.
    Decided(Result<Option<Arc<Identity>>, Rejection>),
    Pending(PendingIdentity),
}

impl Identification {
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self, Self::Pending(_))
    }

    /// Whether the providers that are still waiting only have to confirm a credential that has been
    /// valid: a session, or an opaque token.
    pub(crate) fn awaits_only_renewals(&self) -> bool {
        let Self::Pending(pending) = self else {
            return false;
        };
        pending
            .waiting
            .iter()
            .all(|(_, reason)| matches!(reason, WaitReason::Session(_) | WaitReason::KnownToken))
    }

    pub(crate) fn is_refused(&self) -> bool {
        matches!(self, Self::Decided(Err(_)))
    }

    pub(crate) fn identity(&self) -> Option<&Identity> {
        if let Self::Decided(Ok(identity)) = self {
            identity.as_deref()
        } else {
            None
        }
    }

    pub(crate) fn into_result(self) -> Result<Option<Arc<Identity>>, Rejection> {
        match self {
            Self::Decided(identified) => identified,
            Self::Pending(_) => unreachable!("providers that have to wait were asked"),
        }
    }
}

/// A request whose route is known.
#[derive(Clone, Copy)]
pub struct MatchedRequest<'a> {
    pub(crate) checked: &'a CheckedRequest<'a>,
    pub(crate) live_route: &'a LiveRoute,
}

/// An authentication that is not finished, because some providers have to wait before they can
/// decide.
pub struct PendingIdentity {
    /// The authentication providers that cannot decide without waiting, each by its index among the
    /// providers of the route, with the reason.
    waiting: Vec<(usize, WaitReason)>,
    tally: Tally,
    /// Header edits that pass on the tokens and ids which authentication providers have accepted.
    token_edits: Vec<HeaderEdit>,
}

/// Why a provider cannot decide at once, with what it needs to go on later.
enum WaitReason {
    /// The provider waits for its issuer's keys, which may change this refusal of the token.
    IssuerKeys(TokenRefusal),
    PasswordHash(LoginAttempt),
    /// The signature of a webhook covers the body, which has not been read yet.
    Body(SignedHead),
    /// The login session has to be refreshed first, or its cookie has to be encrypted again.
    Session(Box<PresentedSession>),
    /// The issuer has to be asked again about an opaque token that has been valid.
    KnownToken,
    ExternalService,
}

impl WaitReason {
    fn token_refusal(&self) -> Option<&TokenRefusal> {
        match self {
            Self::IssuerKeys(refusal) => Some(refusal),
            _ => None,
        }
    }
}

/// What a provider says at once about a caller that it does not refuse.
enum Attempt {
    Accepted(Arc<Identity>),
    /// The caller has a valid session: its identity, and the access token for the endpoint.
    SignedIn(Arc<Identity>, Option<HeaderEdit>),
    Waits(WaitReason),
}

/// The inputs for authenticating one request: the providers to ask, the access rules, and the
/// request itself.
struct Inquiry<'a> {
    providers: &'a [Arc<LiveProvider>],
    access: &'a AccessRules,
    /// The request's route. `None` if the request goes to no endpoint.
    route: Option<&'a LiveRoute>,
    request: PresentedCredentials<'a>,
}

impl<'a> Inquiry<'a> {
    fn for_route(live: &'a LiveRoute, parts: &'a Parts, checked: &'a CheckedRequest<'a>) -> Self {
        let request = PresentedCredentials::new(Some(&live.route), parts, checked);
        Self {
            providers: &live.providers,
            access: &live.route.access,
            route: Some(live),
            request,
        }
    }
}

/// Identifies the caller as far as possible without waiting. If that decides it, the headers that
/// the authentication providers pass to the endpoint are written into `parts`.
#[inline(always)]
pub(crate) fn from_memory(
    live: &LiveRoute,
    parts: &mut Parts,
    checked: &CheckedRequest<'_>,
    hooks: &mut (impl BodyHooks + AuthHooks),
) -> Identification {
    if live.providers.is_empty() {
        return Identification::Decided(Ok(None));
    }

    // Only a token that a provider has accepted is exchanged, whichever network it comes from.
    if is_exempt(&live.route.access, checked) && !live.route.needs_callers_token() {
        for provider in &live.providers {
            hooks.provider_tried(provider, EXEMPT, None);
        }

        // There are no edits, but the headers that only an external service may set still have to
        // go.
        apply_edits(parts, checked, live, Vec::new());
        return Identification::Decided(Ok(None));
    }

    let mut pending = PendingIdentity::new(live.route.auth_rule);
    pending.ask_from_memory(&Inquiry::for_route(live, parts, checked), hooks);
    if pending.waiting.is_empty() {
        apply_edits(parts, checked, live, pending.token_edits);
        return Identification::Decided(pending.tally.outcome(&live.providers, &live.route.access));
    }

    Identification::Pending(pending)
}

/// Whether the caller's network is in `auth.except`, and so needs no credential.
#[inline(always)]
pub(super) fn is_exempt(access: &AccessRules, checked: &CheckedRequest<'_>) -> bool {
    access
        .exempt
        .iter()
        .any(|network| network.contains(&checked.origin.client_ip))
}

/// Takes credentials out of the query, so that no endpoint gets them.
#[inline]
pub(crate) fn remove_from_query(
    live: &LiveRoute,
    checked: &mut CheckedRequest<'_>,
    hooks: &impl AuthHooks,
) {
    if !checked.query.is_empty()
        && let Some(query) =
            query_without_credentials(&checked.query, live, |value| is_api_key(value, hooks))
    {
        checked.query = query.into();
        checked.is_key_removed = true;
    }
}

/// Whether a value has the form of an API key, or is a key that the node knows, valid or not.
fn is_api_key(value: &[u8], hooks: &impl AuthHooks) -> bool {
    if contains_api_key(value) {
        return true;
    }

    match hooks.authenticate_key(value) {
        Ok(_) => true,
        Err(refused) => !matches!(refused.reason, KeyRefusal::Unknown),
    }
}

/// Finishes authenticating a caller by waiting for an issuer's keys, a slow hash, the body or an
/// external service. A caller that has already exceeded a limit is refused before any such work.
pub(crate) async fn by_waiting(
    caller: &mut Identification,
    live_route: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &mut Parts,
    body: &mut IncomingBody,
    hooks: &mut (impl AuthHooks + BanHooks + LimitHooks),
) -> Result<(), Rejection> {
    let request = MatchedRequest {
        checked,
        live_route,
    };
    limits::peek(request, parts, hooks)?;

    // `Decided(Ok(None))` only holds the place while the pending state is moved out.
    *caller = match std::mem::replace(caller, Identification::Decided(Ok(None))) {
        Identification::Pending(pending) => {
            Identification::Decided(hooks.ask_providers(pending, &request, parts, body).await)
        }
        decided => decided,
    };

    bans::check_client(live_route, checked, caller, hooks)
}

/// Authenticates a caller with any one of these providers, for a path that the listener serves
/// itself rather than through a route.
pub(crate) fn identify_by_any(
    providers: &[Arc<LiveProvider>],
    parts: &Parts,
    checked: &CheckedRequest<'_>,
    hooks: &mut (impl BodyHooks + AuthHooks),
) -> Identification {
    let mut pending = PendingIdentity::new(AuthRule::Any);
    let access = &AccessRules::default();
    let inquiry = Inquiry {
        providers,
        access,
        route: None,
        request: PresentedCredentials::new(None, parts, checked),
    };
    pending.ask_from_memory(&inquiry, hooks);

    if pending.waiting.is_empty() {
        Identification::Decided(pending.tally.outcome(providers, access))
    } else {
        Identification::Pending(pending)
    }
}

impl PendingIdentity {
    fn new(rule: AuthRule) -> Self {
        Self {
            waiting: Vec::new(),
            tally: Tally::new(rule),
            token_edits: Vec::new(),
        }
    }

    /// Asks all authentication providers that can decide at once, and notes the others as waiting
    /// unless their answers are not needed.
    fn ask_from_memory(&mut self, inquiry: &Inquiry<'_>, hooks: &mut (impl BodyHooks + AuthHooks)) {
        for (position, provider) in inquiry.providers.iter().enumerate() {
            let (answer, access_token) = match immediate::try_provider(provider, inquiry, hooks) {
                Ok(Attempt::Accepted(identity)) => (Ok(identity), None),
                Ok(Attempt::SignedIn(identity, access_token)) => (Ok(identity), access_token),
                Ok(Attempt::Waits(reason)) => {
                    hooks.provider_waits(provider, reason.token_refusal());
                    self.waiting.push((position, reason));
                    continue;
                }
                Err(why) => (Err(why), None),
            };

            let state = self.record_answer(inquiry, position, answer, access_token, hooks);
            if state == TallyState::Decided {
                self.waiting.clear();
                return;
            }
        }
    }

    /// Applies the access rules to the answer of the provider at `position`, reports the result to
    /// `hooks`, and adds it to the tally. `access_token` is the header in which a browser login
    /// passes its token to the endpoint.
    fn record_answer(
        &mut self,
        inquiry: &Inquiry<'_>,
        position: usize,
        answer: Result<Arc<Identity>, IdentityRefusal>,
        access_token: Option<HeaderEdit>,
        hooks: &mut impl AuthHooks,
    ) -> TallyState {
        let provider = &inquiry.providers[position];
        let answer = answer.and_then(|identity| self.authorise(identity, provider, inquiry, hooks));
        match &answer {
            Ok(identity) => {
                hooks.provider_accepted(provider, identity);
                hooks.token_accepted(provider, identity, || {
                    inquiry
                        .request
                        .accepted_token(provider, access_token.as_ref())
                });
                self.pass_on_tokens(access_token, provider, inquiry);
            }
            Err(why) => hooks.provider_tried(provider, why.as_str(), why.credential()),
        }

        let state = self.tally.add(inquiry.providers, position, answer);
        if let Some(refusal) = self.tally.refusal_by(position)
            && let Some(fault) = refusal.fault_of_credential()
        {
            hooks.credential_refused(provider, fault);
        }

        // With the rule `all`, `authorise` has reported only this provider's identity. The merged
        // one replaces it.
        if let Some(joined) = self.tally.identity()
            && !self.tally.checks_each()
        {
            hooks.caller_identified(joined, false);
        }

        state
    }

    /// Accepts an identity that a provider has proven only if the route's rules allow it.
    #[inline(always)]
    fn authorise(
        &self,
        mut identity: Arc<Identity>,
        provider: &LiveProvider,
        inquiry: &Inquiry<'_>,
        hooks: &mut impl AuthHooks,
    ) -> Result<Arc<Identity>, IdentityRefusal> {
        if provider.provider.clients.is_some() {
            identity = link_client(identity, provider, hooks)?;
        }

        hooks.caller_identified(&identity, false);
        if self.tally.checks_each() {
            identity
                .check_access(inquiry.access)
                .map_err(IdentityRefusal::Forbidden)?;
        }

        Ok(identity)
    }

    /// Notes the header edits that give the endpoint what a provider has accepted.
    #[inline(always)]
    fn pass_on_tokens(
        &mut self,
        access_token: Option<HeaderEdit>,
        provider: &LiveProvider,
        inquiry: &Inquiry<'_>,
    ) {
        self.token_edits.extend(access_token);
        if let Some(live) = inquiry.route {
            self.token_edits
                .extend(inquiry.request.moved_token(provider, live));
        }

        let webhook_id = signed_body::standard_id(&provider.provider, inquiry.request.parts);
        self.token_edits.extend(webhook_id);
    }
}

/// Applies the provider's `clients` setting, which says whether a caller is the registered client
/// of the same name. Refuses the caller if that client may not be used, or if this node has not
/// received the cluster's clients yet.
#[inline(never)]
fn link_client(
    identity: Arc<Identity>,
    provider: &LiveProvider,
    hooks: &mut impl AuthHooks,
) -> Result<Arc<Identity>, IdentityRefusal> {
    if hooks.lacks_records() && provider.provider.uses_records() {
        return Err(IdentityRefusal::Stale);
    }

    client_link::admit(identity, &provider.provider, hooks.keys()).map_err(|refused| {
        let is_refused = true;
        hooks.caller_identified(&refused.identity, is_refused);
        IdentityRefusal::Unproven(CredentialRefusal::Client(refused.why))
    })
}
