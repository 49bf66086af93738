//! Records each step of a request's admission, such as routing, authentication and limits, for
//! `shoal explain`.

use super::{
    AuthAttempt, ExplainContext, ExplainedRule, NormalizedRequest, OTHERS_MAX, OtherRoute,
    OtherRouteReason, decision::Given,
};
use actors::{
    credentials::{
        api_keys::{ApiKey, ApiKeyRegistry, RefusedApiKey},
        assumed,
        certificate::PresentedCertificate,
        identity::Identity,
        token_verifier::TokenRefusal,
    },
    limiter::{Decision, LimitCheck, LimitVerdict, SlotUsage},
    overload::Verdict,
};
use cache::key::KeyWriter;
use cluster::bans::subject_text;
use config::{
    AssumedCaller, AuthMethod, AuthProvider, Expression, Importance, LimitName, Route,
    RouteAlternative, RouteMismatch, RoutingRequest, RoutingTable, Secret, ServiceName,
};
use data_plane::request::{
    AdmitHooks, AuthHooks, BanHooks, BodyHooks, CheckedRequest, ChoiceHooks, ConditionHooks,
    CredentialRefusal, ExpressionUse, GRANTED, KeyInputs, LimitHooks, LimitResult, MatchedRequest,
    OverloadHooks, PendingIdentity, Rejection, RequestFacts, RoutingHooks, SlotVerdict,
    state::context::AcceptedCaller,
};
use http::{HeaderMap, request::Parts};
use live::{
    auth::LoginAttempt,
    bans::{BanCaller, Bans, FoundBan},
    snapshot::{LiveProvider, LiveRoute, LiveService},
};
use outbound::SubjectToken;
use protocol::{field_values::seconds_rounded_up, incoming_body::IncomingBody};
use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use telemetry::{request_id::RequestId, request_sample::ProviderAnswer};

const NEEDS_BODY: &str =
    "cannot verify the signature without the request body; pass it with `--body`";

/// The hooks that `shoal explain` passes to request admission. They record each step and change
/// nothing.
pub(super) struct ExplainHooks<'a> {
    pub(super) context: &'a ExplainContext<'a>,
    pub(super) now: Instant,
    pub(super) certificate: Option<PresentedCertificate>,
    pub(super) body: Option<&'a [u8]>,
    pub(super) caller: Option<&'a AssumedCaller>,
    /// `None` unless the request is that of a test.
    pub(super) given: Option<Given<'a>>,
    /// The request id of the request that `shoal explain` describes: all zeros, because it is not a
    /// real request.
    pub(super) request_id: RequestId,
    pub(super) trace: DecisionTrace,
}

/// The steps of a request's admission, such as routing and authentication, as recorded for
/// `shoal explain`.
#[derive(Default)]
pub(super) struct DecisionTrace {
    pub(super) understood: Option<NormalizedRequest>,
    pub(super) others: Vec<OtherRoute>,
    pub(super) left_out: usize,
    pub(super) route: Option<Arc<LiveRoute>>,
    /// The routes that have led to `route`, its version or its operation.
    pub(super) outer_routes: Vec<Arc<LiveRoute>>,
    /// Whether a route was passed over because it is for other listeners. Only a test notes that.
    pub(super) has_route_at_other_listener: bool,
    identity: Option<Arc<Identity>>,
    /// The indexes of the providers for which the assumed caller has a credential.
    assumed_by: Vec<u32>,
    /// Whether the request has a credential that only the keys of a running node can verify.
    has_unverified_credential: bool,
    /// The external provider or the lookup for which a test has no answer.
    pub(super) unanswered: Option<String>,
    pub(super) accepted: Vec<AcceptedCaller>,
    pub(super) tokens: Vec<SubjectToken>,
    pub(super) importance: Option<Importance>,
    /// The service that has no room for the request.
    pub(super) overloaded: Option<ServiceName>,
    pub(super) proofs: Vec<AuthAttempt>,
    pub(super) rules: Vec<ExplainedRule>,
    pub(super) exempt: Vec<LimitName>,
    pub(super) verdicts: Vec<(LimitName, LimitVerdict)>,
    pub(super) slots: Vec<(LimitName, SlotUsage)>,
}

impl DecisionTrace {
    pub(super) fn has_only_unverified_credentials(&self) -> bool {
        self.has_unverified_credential && self.accepted.is_empty()
    }

    pub(super) fn path(&self) -> &str {
        self.understood
            .as_ref()
            .map_or("", |understood| &understood.path)
    }

    /// Returns the request values from which rate limit keys are built. `None` until the request
    /// head has been checked.
    pub(super) fn keys<'a>(&'a self, parts: &'a Parts, route: &'a Route) -> Option<KeyInputs<'a>> {
        let understood = self.understood.as_ref()?;
        let NormalizedRequest {
            client_ip,
            host,
            path,
            ..
        } = understood;

        Some(KeyInputs {
            client_ip: *client_ip,
            headers: &parts.headers,
            host: host.as_bytes(),
            path,
            route,
            identity: self.identity.as_deref(),
            exempt: &self.exempt,
        })
    }
}

impl AdmitHooks for ExplainHooks<'_> {}

impl RequestFacts for ExplainHooks<'_> {
    fn wall_time(&self) -> SystemTime {
        self.context.world.wall_time()
    }

    fn keys(&self) -> Option<&ApiKeyRegistry> {
        Some(self.context.keys)
    }

    fn request_id(&self) -> &RequestId {
        &self.request_id
    }

    fn random_u64(&mut self) -> u64 {
        match self.given {
            Some(given) => given.chance,
            None => self.context.world.random_u64(),
        }
    }
}

impl RoutingHooks for ExplainHooks<'_> {
    fn head_checked(&mut self, checked: &CheckedRequest<'_>) {
        self.trace.understood = Some(NormalizedRequest {
            client_ip: checked.origin.client_ip,
            scheme: checked.origin.scheme.as_str().to_string(),
            host: checked.head.host().to_string(),
            path: checked.path.text.to_string(),
        });
    }

    fn find_route<'t>(
        &mut self,
        table: &'t RoutingTable,
        request: &RoutingRequest<'_>,
    ) -> Option<&'t Arc<Route>> {
        let mut mismatches = RouteMismatches::default();

        // A test shows no alternatives, and finding them may take a look at every route.
        if self.given.is_some() {
            let found = table.find(request, &mut mismatches);
            let mut reasons = mismatches.0.iter().map(|(_, why)| *why);
            self.trace.has_route_at_other_listener |=
                reasons.any(|why| why == RouteMismatch::Listener);
            return found;
        }

        let (winner, outranked) = table.find_with_alternatives(request, &mut mismatches);
        if winner.is_none() {
            table.report_near_misses(request, &mut mismatches);
        }

        self.trace.left_out = outranked.len().saturating_sub(OTHERS_MAX)
            + mismatches.0.len().saturating_sub(OTHERS_MAX);
        let over = outranked.iter().take(OTHERS_MAX).map(outranked_route);
        let not = mismatches.0.iter().take(OTHERS_MAX).map(|(route, why)| {
            other(
                route,
                OtherRouteReason::Not,
                mismatch_text(route, *why, request),
            )
        });
        self.trace.others = over.chain(not).collect();

        winner
    }

    fn route_found(&mut self, live: &Arc<LiveRoute>, _headers: &HeaderMap) {
        let outer = self.trace.route.replace(live.clone());
        self.trace.outer_routes.extend(outer);
    }
}

impl BodyHooks for ExplainHooks<'_> {
    fn known_body(&self) -> Option<&[u8]> {
        self.body
    }

    async fn whole_body(
        &mut self,
        _: &mut IncomingBody,
        _: &LiveRoute,
    ) -> Result<Option<bytes::Bytes>, Rejection> {
        Ok(Some(bytes::Bytes::copy_from_slice(
            self.body.unwrap_or_default(),
        )))
    }
}

impl AuthHooks for ExplainHooks<'_> {
    fn recorded_answer(&mut self, live: &LiveProvider) -> Option<ProviderAnswer> {
        let (caller, provider) = (self.caller?, &live.provider);
        let route = &*self.trace.route.as_ref()?.route;
        let providers = &self.context.snapshot.gateway.providers[..];
        if !assumed::has_credential_for(caller, provider, (route, providers)) {
            return None;
        }

        self.trace.assumed_by.push(live.index);
        Some(
            match assumed::identity(caller, provider, self.context.keys) {
                Ok(identity) => ProviderAnswer::Accepted(Arc::new(identity)),
                Err(why) => ProviderAnswer::KeyRefused(why),
            },
        )
    }

    fn client_certificate(&self) -> Option<&PresentedCertificate> {
        self.certificate.as_ref()
    }

    fn authenticate_key(&self, shown: &[u8]) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.context
            .keys
            .authenticate(shown, self.context.world.wall_time())
    }

    fn check_login(&self, login: &LoginAttempt) -> Result<(), Duration> {
        self.context
            .login_throttle
            .peek(&login.counted_name, login.from, self.now)
    }

    fn caller_identified(&mut self, identity: &Arc<Identity>, is_refused: bool) {
        if !is_refused {
            self.trace.identity = Some(identity.clone());
        }
    }

    fn lacks_records(&self) -> bool {
        self.context.keys.lacks_records()
    }

    fn region_silence(&self) -> Duration {
        self.context.region_silence
    }

    fn provider_waits(&mut self, provider: &LiveProvider, why: Option<&TokenRefusal>) {
        self.trace.proofs.push(AuthAttempt {
            provider: provider.provider.name.to_string(),
            result: "not_asked".to_string(),
            client: None,
            key: None,
            reason: why.map(ToString::to_string).or_else(|| {
                provider
                    .provider
                    .is_webhook()
                    .then(|| NEEDS_BODY.to_string())
            }),
        });
    }

    fn token_accepted(
        &mut self,
        provider: &LiveProvider,
        identity: &Arc<Identity>,
        token: impl FnOnce() -> Option<Secret>,
    ) {
        let is_assumed = self.trace.assumed_by.contains(&provider.index);
        let token = token().or_else(|| is_assumed.then(|| Secret::new("assumed")));
        self.trace.tokens.extend(token.map(|token| SubjectToken {
            provider: provider.provider.clone(),
            token,
            identity: identity.clone(),
        }));
    }

    fn provider_accepted(&mut self, provider: &LiveProvider, identity: &Arc<Identity>) {
        self.trace.accepted.push((provider.index, identity.clone()));
        self.provider_tried(provider, GRANTED, None);
    }

    fn provider_tried(
        &mut self,
        provider: &LiveProvider,
        result: &'static str,
        why: Option<&CredentialRefusal>,
    ) {
        use CredentialRefusal::{Key, Password, Signature, Token};

        self.trace.has_unverified_credential |=
            matches!(why, Some(Key(_) | Token(_) | Password(_) | Signature(_)));
        let identity = self.trace.identity.as_ref();
        self.trace.proofs.push(AuthAttempt {
            provider: provider.provider.name.to_string(),
            result: result.to_string(),
            client: identity.map(|identity| identity.client.name.to_string()),
            key: identity.map(|identity| identity.credential.id().to_string()),
            reason: why.and_then(CredentialRefusal::operator_text),
        });
    }

    /// Never completes if a provider would have to be asked. The explanation stops at this step.
    async fn ask_providers(
        &mut self,
        pending: PendingIdentity,
        request: &MatchedRequest<'_>,
        parts: &mut Parts,
        _: &mut IncomingBody,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        if let Some(given) = self.given {
            let name = match pending.resolve_given(request, parts, given.answers, self) {
                Ok(identified) => return identified,
                Err(name) => name,
            };

            let is_external = |it: &Arc<AuthProvider>| {
                it.name == name && matches!(it.method, AuthMethod::External(_))
            };
            if self
                .context
                .snapshot
                .gateway
                .providers
                .iter()
                .any(is_external)
            {
                self.trace.unanswered = Some(format!("provider `{name}`"));
            }
        }

        std::future::pending().await
    }
}

impl BanHooks for ExplainHooks<'_> {
    fn has_bans(&self) -> bool {
        self.context.bans.is_some_and(Bans::is_used)
    }

    fn find_ban(&mut self, caller: BanCaller<'_>) -> Option<FoundBan> {
        let found =
            self.context
                .bans?
                .find(&self.context.snapshot.reporting.bans, caller, self.now)?;
        self.trace
            .rules
            .retain(|rule| rule.key != "ban" || rule.text != found.name());

        self.trace.rules.push(ExplainedRule {
            key: "ban".into(),
            text: found.name().into(),
            place: found
                .rule
                .as_ref()
                .map(|rule| rule.place.to_string())
                .unwrap_or_default(),
            result: if found.is_shadow() {
                "shadow"
            } else {
                "banned"
            }
            .into(),
            reason: Some(format!(
                "{} (expires in {} s)",
                subject_text(&found.subject),
                seconds_rounded_up(found.left)
            )),
        });

        Some(found)
    }
}

impl ConditionHooks for ExplainHooks<'_> {
    fn expression_evaluated(
        &mut self,
        expression: &Arc<Expression>,
        role: ExpressionUse<'_>,
        result: Result<bool, &str>,
    ) {
        if let (ExpressionUse::When(limit), Ok(false)) = (role, result) {
            self.trace.exempt.push(limit.clone());
        }

        let word = match (role, result) {
            (_, Err(_)) => "failed".to_string(),
            (ExpressionUse::Value(_), Ok(exists)) => {
                if exists { "set" } else { "removed" }.to_string()
            }
            (ExpressionUse::Require | ExpressionUse::When(_), Ok(holds)) => holds.to_string(),
        };

        self.trace.rules.push(ExplainedRule {
            key: role.key().to_string(),
            text: expression.to_string(),
            place: expression.place.to_string(),
            result: word,
            reason: result.err().map(str::to_string),
        });
    }
}

impl ChoiceHooks for ExplainHooks<'_> {
    fn time_for_health(&self) -> Option<Instant> {
        // Without a running node, no name has been resolved.
        self.context.cache.and(Some(self.now))
    }

    fn cookie_secret(&self) -> Option<KeyWriter> {
        Some(self.context.cache?.secret.load().cookie_writer())
    }
}

impl OverloadHooks for ExplainHooks<'_> {
    fn ask_service_load(
        &mut self,
        service: &LiveService,
        importance: Importance,
        caller: u64,
    ) -> Verdict {
        self.trace.importance = Some(importance);
        let verdict = service
            .load
            .peek(importance, caller, || self.context.world.random_u64());
        self.trace.overloaded = (verdict != Verdict::Pass).then(|| service.service.name.clone());
        verdict
    }
}

impl LimitHooks for ExplainHooks<'_> {
    fn peek_limits(&self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        Some(self.context.limiter.peek(checks, self.now))
    }

    async fn take_remotely(&mut self, _: &mut LimitResult<'_>) -> Result<(), Rejection> {
        unreachable!("this node's counts decide every limit of an explanation")
    }

    fn take_slot(&mut self, check: &LimitCheck<'_>) -> SlotVerdict {
        let usage = self.context.limiter.slot_usage(check.policy, check.key);
        self.trace.slots.push((check.policy.name().clone(), usage));
        if usage.free() > 0 {
            SlotVerdict::Free
        } else {
            SlotVerdict::Full
        }
    }

    fn take_from_limits(&mut self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        let decision = self.context.limiter.peek(checks, self.now);
        let names = checks.iter().map(|check| check.policy.name().clone());
        self.trace.verdicts = names.zip(decision.verdicts().copied()).collect();
        Some(decision)
    }
}

#[derive(Default)]
struct RouteMismatches(Vec<(Arc<Route>, RouteMismatch)>);

impl config::MismatchObserver for RouteMismatches {
    fn on_mismatch(&mut self, route: &Arc<Route>, why: RouteMismatch) {
        self.0.push((route.clone(), why));
    }
}

fn outranked_route(candidate: &RouteAlternative) -> OtherRoute {
    other(
        &candidate.route,
        OtherRouteReason::Over,
        candidate.reason.to_string(),
    )
}

fn other(route: &Route, how: OtherRouteReason, reason: String) -> OtherRoute {
    OtherRoute {
        id: route.id.to_string(),
        place: route.place.to_string(),
        matcher: route.matcher.match_text.to_string(),
        how,
        reason,
    }
}

fn mismatch_text(route: &Route, why: RouteMismatch, request: &RoutingRequest<'_>) -> String {
    let matcher = &route.matcher;
    match why {
        RouteMismatch::Host if request.host.is_empty() => "the request has no host".into(),
        RouteMismatch::Host => format!("host `{}` does not match", request.host),
        RouteMismatch::TrailingSlash if request.path.ends_with('/') => {
            "route path has no trailing slash".to_string()
        }
        RouteMismatch::TrailingSlash => "route path requires a trailing slash".to_string(),
        RouteMismatch::Listener if request.explicit_listener_only => {
            format!(
                "listener `{}` redirects to HTTPS and only serves routes that name it explicitly",
                request.listener
            )
        }
        RouteMismatch::Listener => {
            format!("route is not served on listener `{}`", request.listener)
        }
        RouteMismatch::Https => {
            "route only redirects to HTTPS, and the request already uses HTTPS".to_string()
        }
        RouteMismatch::Method => format!("method {} does not match", request.method),
        RouteMismatch::Header(index) => {
            format!("header `{}` does not match", matcher.headers[index].0)
        }
        RouteMismatch::Query(index) => format!(
            "query parameter `{}` does not match",
            matcher.query[index].0
        ),
        RouteMismatch::Case => "path differs only in case (matching is case-sensitive)".to_string(),
        RouteMismatch::CaseOfOther => {
            "skipped because a more specific route matches the path except for letter case"
                .to_string()
        }
        RouteMismatch::PathRegex => "`path_regex` does not match".to_string(),
    }
}
