//! The side effects of admitting a real request, as opposed to a simulated one: it is counted
//! against limits, wrong passwords are counted, and the results are recorded in its context.

use super::{
    hooks::{AdmitHooks, AuthHooks, BanHooks, BodyHooks, LimitHooks, RoutingHooks},
    identify::{self, MatchedRequest, PendingIdentity},
    limits::LimitDeciders,
    sampling::{self, RoutedRequest},
    slots::SlotVerdict,
};
use crate::request::{
    features::bodies,
    rejection::{CredentialRefusal, Rejection},
    state::{
        caller_tokens::CallerTokens,
        context::{RequestContext, report::IgnoredForwarding},
        head::{CheckedRequest, KeyInputs},
        limit_result::LimitResult,
    },
};
use actors::{
    credentials::{
        api_keys::{ApiKey, RefusedApiKey},
        certificate::PresentedCertificate,
        identity::Identity,
        session::SessionFault,
    },
    limiter::{Decision, LimitCheck},
};
use api::outcomes::SubjectKind;
use bytes::Bytes;
use config::{AuthRule, Route, RoutingRequest, RoutingTable, Secret};
use http::{HeaderMap, header, request::Parts};
use live::{
    auth::{HeaderEdit, LoginAttempt},
    bans::{BanCaller, FoundBan},
    snapshot::{LiveProvider, LiveRoute},
};
use outbound::upstream_credentials::SubjectToken;
use protocol::incoming_body::IncomingBody;
use std::{borrow::Cow, sync::Arc, time::Duration};
use telemetry::{
    hints::Hint, metrics::BAN_REFUSALS, outcomes::OutcomeCounter, request_id::RequestId,
    request_sample::SampleSlot, rule_notes::RefusingProvider,
};

impl AdmitHooks for RequestContext {}

impl RoutingHooks for RequestContext {
    #[inline]
    fn head_checked(&mut self, checked: &CheckedRequest<'_>) {
        self.report.authority.clone_from(&checked.head.authority);
        self.report.client_ip = checked.origin.client_ip;
        self.report.scheme = checked.origin.scheme;
    }

    fn forwarding_ignored(&mut self, headers: &HeaderMap) {
        self.report.ignored_forwarding = IgnoredForwarding::from_headers(headers);
    }

    fn find_route<'t>(
        &mut self,
        table: &'t RoutingTable,
        request: &RoutingRequest<'_>,
    ) -> Option<&'t Arc<Route>> {
        table.find(request, &mut ())
    }

    #[inline]
    fn route_found(&mut self, live: &Arc<LiveRoute>, headers: &HeaderMap) {
        if live.route.cors.is_some() {
            self.page_origin = headers.get(header::ORIGIN).cloned();
        }
        self.report.route = Some(live.clone());
    }

    fn route_is_transparent(&mut self, headers: &HeaderMap) {
        if let Some(callers_id) = RequestId::given(headers) {
            self.report.request_id = callers_id;
        }

        let bounds = &self.connection.settings.listener.transparent.bounds;
        self.connection.timer.set_write_stall(bounds.write_stall);
    }

    fn something_dropped(&mut self, hint: Hint) {
        self.report.set_hint(Some(hint));
    }

    #[inline(always)]
    fn offer_to_sample<'r>(
        &mut self,
        slot: SampleSlot,
        request: impl FnOnce() -> RoutedRequest<'r>,
    ) {
        let sample = &self.environment().telemetry.request_sample;
        if let Some(weight) = sample.draw(slot, self.report.trace.random_bits()) {
            sampling::keep(self, slot, weight, request());
        }
    }

    #[inline]
    fn check_certificate(&self) -> Result<(), Rejection> {
        match &self.connection.tls {
            Some(session) => self
                .connection
                .check_certificate(session, self.report.wall_time),
            None => Ok(()),
        }
    }
}

impl BodyHooks for RequestContext {
    async fn whole_body(
        &mut self,
        body: &mut IncomingBody,
        live: &LiveRoute,
    ) -> Result<Option<Bytes>, Rejection> {
        bodies::read_in_place(body, live, self).await.map(Some)
    }

    async fn work_on_body<T: Send + 'static>(
        &mut self,
        body: Bytes,
        work: impl FnOnce(&[u8]) -> T + Send + 'static,
    ) -> T {
        bodies::work_on(body, work, self).await
    }
}

impl AuthHooks for RequestContext {
    fn client_certificate(&self) -> Option<&PresentedCertificate> {
        self.connection.tls.as_ref()?.certificate.as_deref()
    }

    #[inline]
    fn token_accepted(
        &mut self,
        provider: &LiveProvider,
        identity: &Arc<Identity>,
        token: impl FnOnce() -> Option<Secret>,
    ) {
        if self.snapshot.exchanges_tokens
            && let Some(token) = token()
        {
            let subject = SubjectToken {
                provider: provider.provider.clone(),
                token,
                identity: identity.clone(),
            };
            let kept =
                CallerTokens::get_or_insert(&mut self.caller_tokens, &self.connection.environment);
            kept.tokens.push(subject);
        }
    }

    fn authenticate_key(&self, shown: &[u8]) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.environment()
            .keys
            .authenticate(shown, self.report.wall_time)
    }

    fn check_login(&self, login: &LoginAttempt) -> Result<(), Duration> {
        self.environment().login_throttle.check(
            &login.counted_name,
            login.from,
            self.report.started,
        )
    }

    fn login_checked(&self, login: &LoginAttempt, is_right: bool) {
        let throttle = &self.environment().login_throttle;
        let name = &login.counted_name;
        if is_right {
            throttle.record_success(name, login.from, self.report.started)
        } else {
            throttle.record_failure(name, login.from, self.report.started)
        }
    }

    fn caller_identified(&mut self, identity: &Arc<Identity>, is_refused: bool) {
        // The access log names the client of a refused key, too, so that operators know which
        // client to tell.
        self.report.identity = Some(identity.clone());
        self.report.has_refused_credential = is_refused;
    }

    fn key_denied(&mut self, identity: &Arc<Identity>, is_from_wrong_network: bool) {
        // A key that is used from a network where it is not allowed counts as a refused credential.
        self.caller_identified(identity, is_from_wrong_network);
    }

    fn edit_response(&mut self, edits: Vec<HeaderEdit>) {
        self.service_edits.extend(edits);
    }

    fn lacks_records(&self) -> bool {
        self.environment().keys.lacks_records()
    }

    fn region_silence(&self) -> Duration {
        self.environment().region_silence()
    }

    fn provider_tried(
        &mut self,
        provider: &LiveProvider,
        result: &'static str,
        why: Option<&CredentialRefusal>,
    ) {
        provider.metrics.count_result(result);
        if let Some(why) = why {
            self.report.note_for_bans(&provider.provider, why);
        }

        // The log says why a login session was not accepted, unless there was none.
        if let Some(CredentialRefusal::Session(_, why)) = why
            && *why != SessionFault::Missing
        {
            let notes = self.report.rules.get_or_insert_default();
            notes.login.get_or_insert_with(|| why.text().into());
        }
    }

    fn credential_refused(&mut self, provider: &LiveProvider, why: Cow<'static, str>) {
        let name = provider.provider.name.clone();
        let counter = self.outcomes_of(provider).clone();
        self.report.rules.get_or_insert_default().refused_by =
            Some(RefusingProvider { name, counter, why });
    }

    fn provider_accepted(&mut self, provider: &LiveProvider, identity: &Arc<Identity>) {
        self.accepted_by = Some(provider.index);

        // Cache keys and the ids of queued messages depend on every identity that was accepted. So
        // does the end of a stream, for which a single one is in the report.
        if let Some(live) = &self.report.route
            && (live.cache.is_some()
                || live.route.enqueue.is_some()
                || live.route.auth_rule == AuthRule::All)
        {
            let earlier = self.accepted_callers.iter().cloned();
            self.accepted_callers = earlier
                .chain([(provider.index, identity.clone())])
                .collect();
        }

        provider.metrics.count_result(identify::GRANTED);
        self.outcomes_of(provider)
            .count_success(|| self.report.path());
    }

    async fn ask_providers(
        &mut self,
        pending: PendingIdentity,
        request: &MatchedRequest<'_>,
        parts: &mut Parts,
        body: &mut IncomingBody,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        pending.resolve(request, parts, body, self).await
    }
}

impl BanHooks for RequestContext {
    #[inline(always)]
    fn has_bans(&self) -> bool {
        self.environment().bans.is_used()
    }

    fn find_ban(&mut self, caller: BanCaller<'_>) -> Option<FoundBan> {
        let found = self.environment().bans.find(
            &self.snapshot.reporting.bans,
            caller,
            self.report.started,
        )?;
        let result = if found.is_shadow() {
            "shadow_refused"
        } else {
            "refused"
        };

        // A ban in shadow mode is found again once the operation is known, but counts only once.
        let notes = self.report.rules.get_or_insert_default();
        let found_before = notes.ban.replace(found.name().to_string());
        if found_before.as_deref() != Some(found.name()) {
            let metrics = &self.environment().telemetry.metrics;
            metrics
                .counter(&BAN_REFUSALS, &[found.name(), result])
                .add(1);
        }

        Some(found)
    }
}

impl LimitHooks for RequestContext {
    async fn take_remotely(&mut self, limits: &mut LimitResult<'_>) -> Result<(), Rejection> {
        limits
            .decide_remotely(&LimitDeciders::from_environment(self.environment()))
            .await
    }

    fn take_slot(&mut self, check: &LimitCheck<'_>) -> SlotVerdict {
        let Some(slot) = self.environment().limiter.take_slot(check) else {
            let is_granted = false;
            check.policy.count_decision(check.key, is_granted);
            return SlotVerdict::Full;
        };
        SlotVerdict::Taken(slot)
    }

    fn take_from_limits(&mut self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        if is_any_remote(checks) {
            return None;
        }
        let limiter = &self.environment().limiter;
        Some(limiter.admit(checks, self.report.started))
    }

    fn peek_limits(&self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        if is_any_remote(checks) {
            return None;
        }
        Some(self.environment().limiter.peek(checks, self.report.started))
    }

    fn limit_refused(&mut self, why: &Rejection, keys: &KeyInputs<'_>) {
        let Rejection::Limited(limited) = why else {
            return;
        };

        let Some(route) = &self.report.route else {
            return;
        };
        let Some(live) = route
            .all_limits()
            .find(|live| live.limit.name == limited.policy)
        else {
            return;
        };

        let redact = &self.snapshot.gateway.telemetry.access_log.redact;
        self.environment().telemetry.stats.refused_callers.count(
            &limited.policy,
            || keys.displayed_key(live, redact),
            self.report.started,
        );

        if self.report.ignored_forwarding.names_caller() {
            let limit = live.limit.clone();
            let outcomes = &self.connection.environment.telemetry.outcomes;
            self.report
                .note_limit_key(&limit.key, &outcomes.last_forwarded_caller);
        }
    }
}

impl RequestContext {
    /// Returns the counter of a provider's successes and failures.
    fn outcomes_of<'p>(&self, provider: &'p LiveProvider) -> &'p Arc<OutcomeCounter> {
        provider.metrics.outcomes.get(
            &self.environment().telemetry.outcomes,
            SubjectKind::Provider,
            || provider.provider.name.as_str(),
        )
    }
}

#[inline(always)]
fn is_any_remote(checks: &[LimitCheck<'_>]) -> bool {
    checks
        .iter()
        .any(|check| check.policy.is_decided_remotely())
}
