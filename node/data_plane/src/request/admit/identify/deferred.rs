//! Asks the authentication providers that have to wait: for the refresh of a session, an issuer's
//! keys, a slow password hash, the request body or an external service.

use super::{
    GRANTED, Inquiry, MatchedRequest, PendingIdentity, WaitReason,
    credentials::{PresentedCredentials, apply_edits},
    refusal::{
        IdentityRefusal, introspection_refusal, password_refusal, session_refusal, token_refusal,
    },
    signed_body,
    tally::TallyState,
};
use crate::request::{
    admit::{
        head::{asked_host, path_and_query},
        hooks::AuthHooks,
    },
    features::{bodies, login},
    rejection::Rejection,
    state::{context::RequestContext, facts::RequestFacts, head::CheckedRequest},
    values::credentials::ServiceHeaders,
};
use actors::credentials::{
    claims::Claims,
    identity::{Client, Credential, Identity},
    token_verifier::TokenRefusal,
};
use config::{GivenAnswers, ProviderName};
use http::{HeaderMap, header, request::Parts};
use live::{
    auth::{
        ExternalAccept, ExternalAuth, ExternalAuthRequest, ExternalRefusal, HeaderEdit,
        Introspector, Issuer, LiveAuthMethod,
    },
    snapshot::LiveProvider,
};
use outbound::upstream::PrivateConnections;
use protocol::{head_checks, incoming_body::IncomingBody};
use std::sync::{Arc, OnceLock};
use telemetry::{metrics::CACHED_DECISIONS, otlp::CallPurpose};

// Whether the trace span of a call to an external service is marked as an error.
const ANSWERED: bool = false;
const FAILED: bool = true;

impl PendingIdentity {
    /// Identifies the caller by asking the remaining providers, one after the other.
    pub(crate) async fn resolve(
        mut self,
        request: &MatchedRequest<'_>,
        parts: &mut Parts,
        body: &mut IncomingBody,
        context: &mut RequestContext,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        let live = request.live_route;
        let inquiry = Inquiry::for_route(live, parts, request.checked);
        let mut edits = Vec::new();

        for (position, reason) in std::mem::take(&mut self.waiting) {
            let provider = &live.providers[position];
            let mut access_token = None;
            let answer = match (reason, &provider.method) {
                (WaitReason::Session(session), LiveAuthMethod::Login(login)) => {
                    let renewal = Box::pin(login::renew(
                        *session,
                        (provider, login),
                        (&live.route, request.checked),
                        context,
                    ));
                    match renewal.await {
                        Ok((identity, token)) => {
                            access_token = token;
                            Ok(identity)
                        }
                        Err(Some(fault)) => Err(session_refusal(provider, fault)),
                        // The session is not at fault, but cannot be renewed at the moment.
                        Err(None) => Err(IdentityRefusal::Stale),
                    }
                }
                (WaitReason::IssuerKeys(refusal), LiveAuthMethod::Token(issuer)) => {
                    verify_with_new_keys(issuer, provider, refusal, &inquiry.request, context).await
                }
                (_, LiveAuthMethod::Introspection(introspector)) => {
                    introspect(introspector, provider, &inquiry.request, context).await
                }
                (WaitReason::PasswordHash(login), LiveAuthMethod::Basic(passwords)) => {
                    let throttle = &context.environment().login_throttle;
                    let checked = passwords.check(&**context.world(), throttle, login).await;
                    checked.map_err(password_refusal)
                }
                (WaitReason::Body(head), LiveAuthMethod::Webhook(verifier)) => {
                    let whole = bodies::read_in_place(body, live, context).await?;
                    signed_body::verify(verifier, head, whole, context).await
                }
                (_, LiveAuthMethod::External(service)) => {
                    let known = self.tally.identity().map(|identity| &**identity);
                    ask_service(
                        service, provider, request, parts, known, &mut edits, context,
                    )
                    .await
                }
                _ => unreachable!("a provider waits for what its own method needs"),
            };

            let answer = (answer, access_token);
            if self.record_deferred(&inquiry, position, answer, &mut edits, context) {
                break;
            }
        }

        if matches!(body, IncomingBody::Whole(_)) {
            // Reading the body has answered `Expect: 100-continue`.
            parts.headers.remove(header::EXPECT);
        }

        self.finish(edits, request, parts)
    }

    /// Identifies the caller as [`Self::resolve`] does, with the answers that a test gives for
    /// external services. `Err` names a provider that would have to be asked.
    pub fn resolve_given(
        mut self,
        request: &MatchedRequest<'_>,
        parts: &mut Parts,
        answers: &GivenAnswers,
        hooks: &mut impl AuthHooks,
    ) -> Result<Result<Option<Arc<Identity>>, Rejection>, ProviderName> {
        let live = request.live_route;
        let inquiry = Inquiry::for_route(live, parts, request.checked);
        let mut edits = Vec::new();

        for (position, _) in std::mem::take(&mut self.waiting) {
            let provider = &live.providers[position];
            let name = &provider.provider.name;
            let (LiveAuthMethod::External(service), Some(given)) =
                (&provider.method, answers.get(name.as_str()))
            else {
                return Err(name.clone());
            };

            let known = self.tally.identity().map(|identity| &**identity);
            let (target, private) = (path_and_query(request.checked), OnceLock::new());
            let asked = question(request, parts, known, (&target, &private), hooks);
            let answer = match service.judge_given(&asked, given) {
                Ok(accepted) => Ok(told_identity(accepted, name.as_str(), &mut edits)),
                Err(ExternalRefusal::Refused(response)) => Err(IdentityRefusal::External(response)),
                Err(ExternalRefusal::Unavailable) => Err(IdentityRefusal::ExternalUnavailable),
            };

            if self.record_deferred(&inquiry, position, (answer, None), &mut edits, hooks) {
                break;
            }
        }

        Ok(self.finish(edits, request, parts))
    }

    /// Records the answer of a provider that has waited, with the access token of its session.
    /// Returns whether that decides.
    fn record_deferred(
        &mut self,
        inquiry: &Inquiry<'_>,
        position: usize,
        (answer, access_token): (Result<Arc<Identity>, IdentityRefusal>, Option<HeaderEdit>),
        edits: &mut Vec<HeaderEdit>,
        hooks: &mut impl AuthHooks,
    ) -> bool {
        let state = self.record_answer(inquiry, position, answer, access_token, hooks);
        if state == TallyState::Open && self.tally.checks_each() {
            // With `any` or `optional`, only a refusal leaves it open. An external service may have
            // accepted the caller before the route's access rules refused it, and its header edits
            // must not reach the endpoint.
            edits.clear();
        }

        state == TallyState::Decided
    }

    /// Writes the headers that the providers pass to the endpoint, and returns the outcome. `edits`
    /// are those of external services.
    fn finish(
        mut self,
        mut edits: Vec<HeaderEdit>,
        request: &MatchedRequest<'_>,
        parts: &mut Parts,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        let live = request.live_route;

        // The cache, a queue and `request.keep` have to know which headers are not the caller's.
        if !edits.is_empty() {
            let names: Vec<_> = edits.iter().map(|edit| edit.name().clone()).collect();
            parts.extensions.insert(ServiceHeaders(names));
        }

        edits.append(&mut self.token_edits);
        apply_edits(parts, request.checked, live, edits);

        self.tally.outcome(&live.providers, &live.route.access)
    }
}

/// Verifies a token again that the issuer's keys at hand have refused with `refusal`.
async fn verify_with_new_keys(
    issuer: &Issuer,
    provider: &LiveProvider,
    refusal: TokenRefusal,
    request: &PresentedCredentials<'_>,
    context: &RequestContext,
) -> Result<Arc<Identity>, IdentityRefusal> {
    let token = request.token(provider)?;
    let now = context.world().now();
    issuer
        .verify_with_new_keys(&token, refusal, now, context.wall_time())
        .await
        .map_err(token_refusal)
}

/// Asks the issuer of a token about it (RFC 7662).
async fn introspect(
    introspector: &Introspector,
    provider: &LiveProvider,
    request: &PresentedCredentials<'_>,
    context: &mut RequestContext,
) -> Result<Arc<Identity>, IdentityRefusal> {
    let token = request.token(provider)?;
    let name = provider.provider.name.as_str();
    context.begin_call(CallPurpose::Authorize, name, &request.parts.headers);

    if !introspector.has_seen(&token) {
        context
            .report
            .rules
            .get_or_insert_default()
            .has_new_credential = true;
    }

    let client_ip = request.checked.origin.client_ip;
    let outbound = &context.environment().pages.outbound;
    let answer = Box::pin(introspector.ask(&token, client_ip, outbound))
        .await
        .map_err(introspection_refusal);

    let result = match &answer {
        Ok(_) => GRANTED,
        Err(why) => why.as_str(),
    };
    let has_failed = matches!(answer, Err(IdentityRefusal::ExternalUnavailable));
    context.end_call(name, result, has_failed);

    answer
}

/// Asks an external authorisation service about the request. `known` is the identity that other
/// providers have established. `edits` receives the header changes that the service wants in the
/// upstream request.
async fn ask_service(
    service: &ExternalAuth,
    provider: &LiveProvider,
    request: &MatchedRequest<'_>,
    parts: &Parts,
    known: Option<&Identity>,
    edits: &mut Vec<HeaderEdit>,
    context: &mut RequestContext,
) -> Result<Arc<Identity>, IdentityRefusal> {
    let name = provider.provider.name.as_str();
    let target = path_and_query(request.checked);
    let trace = context.begin_call(CallPurpose::Authorize, name, &parts.headers);
    let private = &context.connection.private;
    let question = ExternalAuthRequest {
        trace,
        is_h1: context.is_h1(),
        ..question(request, parts, known, (&target, private), context)
    };

    // Operators can have the cluster forget cached answers, so that the service is asked again.
    let forgotten = &context.environment().keys.issued.forgotten;
    let (answer, is_cached) = service.decide(context.world(), &question, forgotten).await;
    let mut accepted = match answer {
        Ok(accepted) => accepted,
        Err(ExternalRefusal::Refused(response)) => {
            context.end_call(name, "refused", ANSWERED);
            return Err(IdentityRefusal::External(response));
        }
        Err(ExternalRefusal::Unavailable) => {
            context.end_call(name, "unavailable", FAILED);
            return Err(IdentityRefusal::ExternalUnavailable);
        }
    };

    if is_cached {
        let metrics = &context.environment().telemetry.metrics;
        metrics.counter(&CACHED_DECISIONS, &[name]).add(1);
        context.end_call(name, "cached", ANSWERED);
    } else {
        context.end_call(name, GRANTED, ANSWERED);
    }

    context.service_edits.append(&mut accepted.response_edits);
    Ok(told_identity(accepted, name, edits))
}

/// Describes a request to an external service, without a trace.
fn question<'a>(
    request: &MatchedRequest<'a>,
    parts: &'a Parts,
    known: Option<&'a Identity>,
    (path_and_query, private): (&'a str, &'a OnceLock<Arc<PrivateConnections>>),
    facts: &'a impl RequestFacts,
) -> ExternalAuthRequest<'a> {
    let checked = request.checked;
    ExternalAuthRequest {
        headers: headers_for_service(parts, checked, known),
        trace: HeaderMap::new(),
        caller: known,
        route: request.live_route.route.id.as_str(),
        method: &parts.method,
        scheme: checked.origin.scheme.as_str(),
        host: asked_host(checked),
        path_and_query,
        client_ip: checked.origin.client_ip,
        request_id: facts.request_id().as_str(),
        is_h1: true,
        private,
        received: facts.wall_time(),
    }
}

/// Returns the caller that the service of `provider` has accepted, and adds its header edits to
/// `edits`.
fn told_identity(
    accepted: ExternalAccept,
    provider: &str,
    edits: &mut Vec<HeaderEdit>,
) -> Arc<Identity> {
    edits.extend(accepted.request_edits);

    let user = accepted.caller.user.unwrap_or_else(|| provider.into());
    let client = Arc::new(Client::external(user.clone()));
    let identity = Identity::new(client, Credential::External(user), Vec::new(), None)
        .with_claims(accepted.caller.groups, Claims::default());
    Arc::new(identity)
}

/// Returns the request headers that an endpoint would receive for the caller `known`.
fn headers_for_service(
    parts: &Parts,
    checked: &CheckedRequest<'_>,
    known: Option<&Identity>,
) -> HeaderMap {
    let mut headers = parts.headers.clone();
    head_checks::strip_request(&mut headers, &checked.head);
    if let Some(identity) = known {
        for (name, value) in identity.header_fields() {
            headers.insert(name, value.clone());
        }
    }

    headers
}
