//! What is known of one request until its response has ended. It goes into metrics and the access log then.

mod tracing;

use self::tracing::RequestTracing;
use crate::{
    live::{
        auth::{HeaderEdit, LoginAttempt},
        snapshot::{LiveProvider, LiveRoute, LiveService, Snapshot},
    },
    outbound::{added_headers::AddedHeaders, request_body::UploadStatus, upstream::Upstream},
    protocol::{caller_address::Scheme, incoming_body::InterimResponses},
    request::{
        KeyInputs, RoutingHooks,
        connection::ConnectionContext,
        environment::RequestEnvironment,
        rejection::{self, CredentialRefusal, Rejection},
        response_body::ResponseError,
        transform::CheckedRequest,
    },
    telemetry::{
        access_log::{AccessLogLine, AttemptOutcome, AttemptRecord, RequestRecord},
        metrics::{CompletedRequest, RetryResult, Unrouted},
        otlp::GrpcStatus,
        recent_requests::{RequestKind, RequestOutcome},
        request_id::RequestId,
        traces::Trace,
    },
};
use actors::{
    api_keys::{ApiKey, RefusedApiKey},
    identity::Identity,
    limiter::{Decision, LimitCheck},
    service::{EndpointFailure, InFlightRequest, Permit},
};
use cluster::World;
use config::{Route, RoutingRequest, RoutingTable};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header, request::Parts, uri::PathAndQuery};
use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::{Duration, Instant, SystemTime},
};

/// The record of one request. It is reported exactly once, when it is dropped, also if the caller closes its connection.
pub(crate) struct RequestContext {
    pub(crate) connection: Arc<ConnectionContext>,
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) started: Instant,
    /// When the request came, by the wall clock.
    wall_time: SystemTime,
    trace: Trace,
    /// `None` if no traces are sent.
    tracing: Option<RequestTracing>,
    request_id: RequestId,
    method: Method,
    target: Option<PathAndQuery>,
    version: Version,
    /// In normal form: lower case, with the port if one was given.
    authority: Option<HeaderValue>,
    /// The headers that the access log shows.
    logged: HeaderMap,
    pub(crate) client_ip: IpAddr,
    pub(crate) route: Option<Arc<LiveRoute>>,
    is_from_trusted_proxy: bool,
    /// The request's `Origin`, which browsers send for a page, if the route lets pages call.
    pub(crate) page_origin: Option<HeaderValue>,
    /// The caller, also if its credential was refused.
    identity: Option<Arc<Identity>>,
    /// The `index` of the provider that has accepted the caller.
    pub(crate) accepted_by: Option<u32>,
    limit: Option<config::LimitName>,
    /// What was left of the limit with the least, after this request.
    pub(crate) remaining: Option<RemainingLimit>,
    pub(crate) upload: Option<Arc<UploadStatus>>,
    /// Where interim responses go, if the caller accepts any.
    pub(crate) interims: Option<Arc<InterimResponses>>,
    /// What an external service changes in the headers of the response, such as a renewed cookie.
    pub(crate) service_edits: Vec<HeaderEdit>,
    /// Whether the caller has more to send of a body that is not read.
    pub(crate) has_unread_body: bool,
    /// Whether the head could not be read. The access log has separate lines for such requests.
    pub(crate) is_unread_request: bool,
    pub(crate) retries: u32,
    /// Counts the request against the service's `max_requests`, until the response has ended.
    pub(crate) permit: Option<Permit>,
    /// The service of the route, also if no endpoint was available.
    service: Option<Arc<LiveService>>,
    last_attempt: Option<EndpointAttempt>,
    /// The attempts before the last one. Empty, and free, for most requests.
    earlier_attempts: Vec<EndpointAttempt>,
    /// How long the attempts before the last one took, with the delays after them.
    earlier_duration: Duration,
    /// `None` until the head of the response is ready.
    status: Option<StatusCode>,
    /// The time from the request to the head of its response.
    time_to_head: Duration,
    /// Whether the length of the response is not known in advance: a stream may never end.
    pub(crate) has_unknown_length: bool,
    /// What the request counts as if it has no route.
    pub(super) unrouted: Unrouted,
    /// `Some` if the response broke off; with the failure if the endpoint caused it.
    broken_off: Option<Option<EndpointFailure>>,
    error_code: Option<&'static str>,
    /// The error that a client of `/auth` got, by its name in OAuth 2.0.
    pub(crate) oauth_error: Option<&'static str>,
    pub(crate) bytes_out: u64,
}

/// The state of a limit after a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RemainingLimit {
    /// Among the limits of the route.
    pub(crate) index: usize,
    pub(crate) left: u64,
    pub(crate) burst: u64,
}

/// What is known of one attempt.
struct EndpointAttempt {
    upstream: Arc<Upstream>,
    started: Instant,
    time_to_head: Option<Duration>,
    /// `None` after the endpoint's load has recorded the result, and while an [`InFlightGuard`] or the body of a gRPC call holds it.
    in_flight: Option<InFlightRequest>,
    /// Whether the attempt's result has been recorded.
    is_ended: bool,
    /// `None` until the attempt has failed or its response has begun.
    outcome: Option<AttemptOutcome>,
    /// `None` unless the endpoint has begun to answer a gRPC call. The body sets it when the call ends.
    grpc_status: Option<Arc<OnceLock<GrpcStatus>>>,
    /// The time until the head of the response, or until the attempt failed.
    duration: Duration,
    /// Whether it is an attempt beyond the first.
    is_retry: bool,
}

/// Counts a request as in flight at its service and endpoint until it is dropped.
pub(crate) struct InFlightGuard {
    _permit: Option<Permit>,
    in_flight: Option<InFlightRequest>,
}

impl EndpointAttempt {
    /// The time until the head of the response, or until `now` if there is none yet.
    fn head_duration(&self, now: Instant) -> Duration {
        self.time_to_head.unwrap_or_else(|| now.saturating_duration_since(self.started))
    }

    fn grpc_status(&self) -> Option<GrpcStatus> {
        self.grpc_status.as_ref()?.get().copied()
    }

    /// A gRPC call that has failed is shown with the status of HTTP that it counts as.
    fn to_log(&self, outcome: AttemptOutcome) -> AttemptRecord {
        let outcome = match (outcome, self.grpc_status().and_then(GrpcStatus::failure)) {
            (AttemptOutcome::Answered(_), Some(failure)) => AttemptOutcome::Answered(failure.http_status()),
            _ => outcome,
        };
        AttemptRecord { upstream: self.upstream.target.endpoint_name(), outcome, duration: self.duration }
    }
}

impl RequestContext {
    pub(crate) fn wall_time(&self) -> SystemTime {
        self.wall_time
    }

    pub(crate) fn new(connection: &Arc<ConnectionContext>, snapshot: Arc<Snapshot>, request: &Parts) -> Box<Self> {
        let environment = &connection.environment;
        let world = &*node.world;
        let (started, wall) = (world.now(), world.wall_time());
        let headers = &request.headers;
        let trusted = snapshot.is_trusted(connection.address.ip());
        // The id of a trace that begins here has the same random numbers, which cost more than most else here.
        let chance = [world.random_u64(), world.random_u64()];
        let request_id = RequestId::of(headers, trusted, wall, chance);
        let trace = Trace::of(headers, world.random_u64(), chance);
        let logged = snapshot.log.select_headers(headers);
        connection.listener.metrics.active_requests.add(1);
        Box::new(Self {
            started,
            wall_time: wall,
            tracing: RequestTracing::begin(&snapshot, headers, &logged, &trace, trusted),
            trace,
            request_id,
            method: request.method.clone(),
            target: request.uri.path_and_query().cloned(),
            version: request.version,
            authority: None,
            logged,
            client_ip: connection.address.ip(),
            route: None,
            page_origin: None,
            is_from_trusted_proxy: trusted,
            identity: None,
            accepted_by: None,
            limit: None,
            remaining: None,
            upload: None,
            interims: None,
            service_edits: Vec::new(),
            has_unread_body: false,
            is_unread_request: false,
            retries: 0,
            permit: None,
            service: None,
            last_attempt: None,
            earlier_attempts: Vec::new(),
            earlier_duration: Duration::ZERO,
            status: None,
            time_to_head: Duration::ZERO,
            has_unknown_length: false,
            unrouted: Unrouted::Unmatched,
            broken_off: None,
            error_code: None,
            oauth_error: None,
            bytes_out: 0,
            snapshot,
            connection: connection.clone(),
        })
    }

    fn environment(&self) -> &Arc<RequestEnvironment> {
        &self.connection.node
    }

    pub(crate) fn world(&self) -> &Arc<dyn World> {
        &self.connection.environment.world
    }

    pub(crate) fn method(&self) -> &Method {
        &self.method
    }

    /// As the caller has sent it.
    fn path(&self) -> &str {
        self.target.as_ref().map_or("", PathAndQuery::path)
    }

    pub(crate) fn is_h1(&self) -> bool {
        self.version != Version::HTTP_2
    }

    pub(crate) fn is_grpc(&self, headers: &HeaderMap) -> bool {
        is_grpc(self.version, &self.method, headers)
    }

    pub(crate) fn request_id(&self) -> &RequestId {
        &self.request_id
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    /// What shoal adds to the request beside the headers that say where it comes from, if `decide` has written those.
    pub(crate) fn added_headers(&self) -> AddedHeaders<'_> {
        let is_written = self.is_from_trusted_proxy || self.snapshot.names_added_header;
        let scheme = if self.connection.tls.is_some() { Scheme::Https } else { Scheme::Http };
        AddedHeaders {
            host: self.authority.as_ref(),
            caller: (!is_written).then_some((self.connection.address_text.as_bytes(), scheme)),
            request_id: &self.request_id,
            loop_mark: self.route.as_ref().and_then(|live| live.loop_marks.of(&self.connection.settings.listener.name)),
        }
    }

    /// The same, unless they are among the request's headers already.
    pub(crate) fn missing_headers(&self) -> Option<AddedHeaders<'_>> {
        (!self.snapshot.names_added_header).then(|| self.added_headers())
    }

    pub(crate) fn set_rejection(&mut self, rejection: &Rejection) {
        self.error_code = Some(rejection.code());
        if let Rejection::Limited(limited) = rejection {
            self.limit = Some(limited.policy.clone());
        }
    }

    /// The head of the response is ready for the caller.
    pub(crate) fn head_ready(&mut self, status: StatusCode) {
        self.status = Some(status);
        let now = self.environment().world.now();
        let waited = self.earlier_duration + self.last_attempt.as_ref().map_or(Duration::ZERO, |attempt| attempt.head_duration(now));
        self.time_to_head = now.saturating_duration_since(self.started);
        self.environment().telemetry.stats.environment.overhead.record(self.time_to_head.saturating_sub(waited));
    }

    /// Whether the caller has more to send than is read before the response ends.
    pub(crate) fn has_unread_upload(&self) -> bool {
        self.has_unread_body || self.upload.as_ref().is_some_and(|upload| !upload.is_complete())
    }

    pub(crate) fn set_service(&mut self, service: &Arc<LiveService>) {
        self.service = Some(service.clone());
    }

    /// An attempt at this endpoint begins.
    pub(crate) fn start_attempt(&mut self, upstream: &Arc<Upstream>, in_flight: InFlightRequest, now: Instant) {
        // An attempt without a response or a failure met a closed connection, which does not count against the endpoint.
        self.end_attempt(now, false, None);
        self.earlier_duration +=
            self.last_attempt.as_ref().map_or(Duration::ZERO, |attempt| now.saturating_duration_since(attempt.started));
        if let Some(upload) = self.upload.as_ref().filter(|_| self.last_attempt.is_some()) {
            upload.forbid_pauses();
        }
        if let Some(service) = &self.service {
            service.metrics.active_requests.add(1);
        }
        let retry = self.retries > 0;
        let attempt = EndpointAttempt {
            upstream: upstream.clone(),
            started: now,
            time_to_head: None,
            in_flight: Some(in_flight),
            is_ended: false,
            outcome: None,
            grpc_status: None,
            duration: Duration::ZERO,
            is_retry: retry,
        };
        self.earlier_attempts.extend(self.last_attempt.replace(attempt));
    }

    /// The endpoint has sent a valid head.
    pub(crate) fn response_received(&mut self, status: StatusCode, now: Instant) {
        // A caller that receives a response may pause its upload.
        if let Some(upload) = &self.upload {
            upload.allow_pauses();
        }
        if let Some(attempt) = &mut self.last_attempt {
            attempt.time_to_head = Some(now.saturating_duration_since(attempt.started));
            attempt.outcome = Some(AttemptOutcome::Answered(status.as_u16()));
            if let Some(in_flight) = &attempt.in_flight {
                in_flight.record_response(status.as_u16(), now);
            }
        }
    }

    /// The endpoint has sent the head of its answer to a gRPC call. Returns the request in flight, for the body to count the outcome.
    pub(crate) fn call_answered(
        &mut self,
        status: StatusCode,
        grpc_status: Arc<OnceLock<GrpcStatus>>,
        now: Instant,
    ) -> Option<InFlightRequest> {
        let attempt = self.last_attempt.as_mut()?;
        attempt.grpc_status = Some(grpc_status);
        let in_flight = attempt.in_flight.take();
        self.response_received(status, now);
        in_flight
    }

    /// The attempt has failed. `failure` is `None` if the endpoint is not to blame, or if its response has been recorded. `outcome` is for
    /// the access log and replaces the response's status there.
    pub(crate) fn attempt_failed(&mut self, failure: Option<EndpointFailure>, outcome: Option<AttemptOutcome>) {
        if let Some(attempt) = &mut self.last_attempt {
            attempt.outcome = outcome.or(attempt.outcome);
        }
        let now = self.environment().world.now();
        self.end_attempt(now, true, failure);
    }

    /// Hands over the request's in-flight counts, to be released before or after the request ends.
    pub(crate) fn take_in_flight(&mut self) -> InFlightGuard {
        InFlightGuard { _permit: self.permit.take(), in_flight: self.last_attempt.as_mut().and_then(|attempt| attempt.in_flight.take()) }
    }

    /// Takes back counts that were not released in the meantime.
    pub(crate) fn restore_in_flight(&mut self, taken: InFlightGuard) {
        if let Some(attempt) = &mut self.last_attempt {
            attempt.in_flight = taken.in_flight;
        }
    }

    /// Takes the request off the endpoint's load.
    fn end_attempt(&mut self, now: Instant, failed: bool, failure: Option<EndpointFailure>) {
        let Some(attempt) = self.last_attempt.as_mut().filter(|attempt| !attempt.is_ended) else { return };
        attempt.is_ended = true;
        attempt.duration = attempt.head_duration(now);
        // A caller that has closed its sending side has probably gone, and nothing waits for the endpoint.
        let failure = failure.filter(|failure| *failure != EndpointFailure::Timeout || !self.connection.timer.is_half_closed());
        match (attempt.in_flight.take(), failure) {
            (Some(in_flight), Some(failure)) => in_flight.record_failure(failure, now),
            (Some(in_flight), None)
                if attempt.time_to_head.is_none() && self.upload.as_ref().is_none_or(|upload| !upload.holds_up_endpoint()) =>
            {
                in_flight.record_abandoned(now);
            }
            _ => {}
        }
        let Some(service) = &self.service else { return };
        service.metrics.active_requests.sub(1);
        service.metrics.request_duration.record(attempt.duration);
        if attempt.is_retry {
            service.metrics.count_retry(if failed { RetryResult::Failure } else { RetryResult::Success });
        }
    }

    pub(crate) fn finish(mut self: Box<Self>, error: Option<&ResponseError>) {
        if let Some(error) = error {
            self.error_code = Some(rejection::response_error_code(error));
            let is_upload_failed = self.upload.as_ref().is_some_and(|upload| upload.failure().is_some());
            let is_caller_waited_for = self.upload.as_ref().is_some_and(|upload| upload.is_waiting_for_caller());
            self.broken_off = Some(match error {
                ResponseError::Broken(_) if !is_upload_failed => Some(EndpointFailure::Reset),
                ResponseError::Idle if !is_caller_waited_for => Some(EndpointFailure::Timeout),
                // The endpoint is not known to be the cause.
                ResponseError::Broken(_) | ResponseError::Idle | ResponseError::Deadline | ResponseError::CallerStalled => None,
            });
        }
        // Dropping `self` reports the request.
    }

    /// All attempts, if there were several or the only one failed; otherwise none.
    fn attempts(&self, status: StatusCode) -> Vec<AttemptRecord> {
        let Some(last) = &self.last_attempt else { return Vec::new() };
        let outcome = match last.outcome {
            Some(AttemptOutcome::Answered(status)) if self.broken_off.flatten().is_some() => AttemptOutcome::BrokenOff(status),
            outcome => outcome.unwrap_or(AttemptOutcome::Cancelled),
        };
        let has_failed = status.is_server_error() || last.grpc_status().and_then(GrpcStatus::failure).is_some();
        if self.earlier_attempts.is_empty() && !has_failed && matches!(outcome, AttemptOutcome::Answered(_)) {
            return Vec::new();
        }
        // An attempt without an outcome when the next began met a connection that the endpoint was closing.
        let before = self.earlier_attempts.iter().map(|attempt| attempt.to_log(attempt.outcome.unwrap_or(AttemptOutcome::Closed)));
        before.chain([last.to_log(outcome)]).collect()
    }

    /// Writes the request into the access log, and remembers it for operators, each if it is wanted there.
    fn log(&self, status: StatusCode, duration: Duration, bytes_in: u64) {
        if self.is_unread_request {
            return;
        }
        let environment = self.environment();
        let (policy, chance) = (&self.snapshot.log, self.trace.chance());
        let settings = &self.snapshot.gateway.telemetry.requests;
        let outcome = RequestOutcome {
            status: status.as_u16(),
            has_error: self.error_code.is_some(),
            is_broken_off: self.broken_off.is_some(),
            is_retried: self.retries > 0,
            waited: if self.status.is_some() { self.time_to_head } else { duration },
        };
        let kind = RequestKind::of(&outcome, settings, chance);
        let is_logged = policy.wants(status, self.error_code.is_some(), chance);
        if !is_logged && kind.is_none() {
            return;
        }
        let (attempt, attempts) = (self.last_attempt.as_ref(), self.attempts(status));
        let line = AccessLogLine {
            wall: environment.world.wall_time(),
            request_id: self.request_id.as_str(),
            trace: Some(&self.trace),
            method: self.method.as_str(),
            host: self.authority.as_ref().and_then(|authority| authority.to_str().ok()),
            path: self.path(),
            route: self.route.as_ref().map(|live| live.route.id.as_str()),
            status,
            error_code: self.error_code.or(self.oauth_error),
            bytes_in,
            bytes_out: self.bytes_out,
            duration,
            upstream_duration: attempt.and_then(|attempt| attempt.time_to_head),
            service: self.service.as_ref().map(|live| live.service.name.as_str()),
            upstream: attempt.and_then(|attempt| attempt.upstream.target.authority.to_str().ok()),
            retries: self.retries,
            attempts: &attempts,
            limit: self.limit.as_ref().map(config::LimitName::as_str),
            client: self.identity.as_ref().map(|identity| &*identity.client.name),
            key: self.identity.as_ref().map(|identity| identity.credential.id()),
            peer_ip: self.connection.peer.ip(),
            client_ip: self.client_ip,
            tls: self.connection.tls.as_ref().map(|tls| tls.version),
            proto: match self.version {
                Version::HTTP_2 => "HTTP/2",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            headers: &self.logged,
            claims: self.identity.as_ref().map(|identity| &identity.claims),
        };
        if is_logged {
            environment.telemetry.access_log.write(policy, &line);
        }
        if let Some(kind) = kind {
            let route = self.route.as_ref().map(|live| &live.route.place);
            let record = RequestRecord { kind: kind.name(), waited: outcome.waited, route, remaining: self.remaining_limit() };
            environment.telemetry.recent_requests.add(kind, &policy.encode_record(&line, &record), settings);
        }
    }

    /// The name of the limit, the requests that are left of it, and its burst.
    fn remaining_limit(&self) -> Option<(&str, u64, u64)> {
        let RemainingLimit { index, left, burst } = self.remaining?;
        let live = self.route.as_ref()?.limits.get(index)?;
        Some((live.limit.name.as_str(), left, burst))
    }
}

impl RoutingHooks for RequestContext {
    fn head_checked(&mut self, checked: &CheckedRequest<'_>) {
        self.authority.clone_from(&checked.head.authority);
        self.client_ip = checked.origin.client_ip;
        if let Some(tracing) = &mut self.tracing {
            tracing.scheme = checked.origin.scheme;
        }
    }

    fn find_route<'t>(&mut self, table: &'t RoutingTable, request: &RoutingRequest<'_>) -> Option<&'t Arc<Route>> {
        table.find(request, &mut ())
    }

    fn route_found(&mut self, live: &Arc<LiveRoute>) {
        self.route = Some(live.clone());
    }

    fn wall_time(&self) -> SystemTime {
        self.wall_time
    }

    fn authenticate_key(&self, shown: &[u8]) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.environment().keys.authenticate(shown, self.wall_time)
    }

    fn check_login(&self, login: &LoginAttempt) -> Result<(), Duration> {
        self.environment().login_throttle.check(&login.counted_name, login.from, self.started)
    }

    fn login_checked(&self, login: &LoginAttempt, is_right: bool) {
        let (throttle, name) = (&self.environment().login_throttle, &login.counted_name);
        if is_right {
            throttle.record_success(name, login.from, self.started)
        } else {
            throttle.record_failure(name, login.from, self.started)
        }
    }

    fn caller_identified(&mut self, identity: &Arc<Identity>, _is_refused: bool) {
        // The access log names the client of a refused key, too, so that operators know which client to tell.
        self.identity = Some(identity.clone());
    }

    fn region_silence(&self) -> Duration {
        self.environment().region_silence()
    }

    fn provider_tried(&mut self, provider: &LiveProvider, result: &'static str, _why: Option<&CredentialRefusal>) {
        provider.metrics.count_result(result);
    }

    fn provider_accepted(&mut self, provider: &LiveProvider) {
        self.accepted_by = Some(provider.index);
        provider.metrics.count_result(super::identify::GRANTED);
    }

    fn take_from_limits(&mut self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        let is_remote = checks.iter().any(|check| check.policy.is_decided_remotely());
        (!is_remote).then(|| self.environment().limiter.admit(checks, self.started))
    }

    fn peek_limits(&self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        let is_remote = checks.iter().any(|check| check.policy.is_decided_remotely());
        (!is_remote).then(|| self.environment().limiter.peek(checks, self.started))
    }

    fn limit_refused(&mut self, why: &Rejection, keys: &KeyInputs<'_>) {
        let Rejection::Limited(limited) = why else { return };
        let Some(live) = self.route.as_ref().and_then(|route| route.limits.iter().find(|live| live.limit.name == limited.policy)) else {
            return;
        };
        let redact = &self.snapshot.gateway.telemetry.access_log.redact;
        self.environment().telemetry.stats.refused_callers.count(&limited.policy, || keys.displayed_key(live, redact), self.started);
    }

    fn request_id(&self) -> &RequestId {
        &self.request_id
    }

    fn random_u64(&mut self) -> u64 {
        self.environment().world.random_u64()
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        let now = self.world().now();
        // The response is over, so an upload that goes on may not pause any more.
        if let Some(upload) = &self.upload {
            upload.forbid_pauses();
        }
        // Without a status no response was begun: the caller closed its connection first.
        let status = self.status.unwrap_or_else(|| {
            self.error_code = Some(rejection::CALLER_GONE);
            rejection::caller_gone_status()
        });
        // Does nothing if the attempt has ended already.
        self.end_attempt(now, status.is_server_error() || self.broken_off.is_some(), self.broken_off.flatten());
        let environment = self.environment();
        let duration = now.saturating_duration_since(self.started);
        let bytes_in = self.upload.as_ref().map_or(0, |upload| upload.bytes());
        let latency = if self.has_unknown_length { self.time_to_head } else { duration };
        let completed = CompletedRequest { method: &self.method, status, duration: latency, bytes_in, bytes_out: self.bytes_out };
        match &self.route {
            Some(live) => live.metrics.record(completed),
            None => environment.telemetry.stats.unrouted.record(self.unrouted, completed),
        }
        match &self.service {
            Some(service) => service.metrics.count_response(status),
            None => environment.telemetry.stats.environment.count_response(status),
        }
        if let Some(code) = self.error_code {
            environment.telemetry.stats.environment.count_rejection(code);
        }
        self.connection.listener.metrics.active_requests.sub(1);
        if let Some(version) = self.route.as_ref().and_then(|live| live.version.as_ref()) {
            let caller = self.identity.as_ref().map_or_else(|| self.client_ip.to_string().into(), |identity| identity.client.name.clone());
            environment.telemetry.version_calls.record(version, caller, self.wall_time);
        }
        self.log(status, duration, bytes_in);
        self.export_spans(now, duration);
        self.connection.timer.request_ended(now);
    }
}

/// Whether a request is a gRPC call, which is refused by gRPC's status codes.
pub(crate) fn is_grpc(version: Version, method: &Method, headers: &HeaderMap) -> bool {
    version == Version::HTTP_2 && method == Method::POST && has_grpc_content(headers)
}

pub(crate) fn has_grpc_content(headers: &HeaderMap) -> bool {
    // `application/grpc-web` has the same prefix and is another protocol.
    let kind = headers.get(header::CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    kind.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';' | b' ')))
}
