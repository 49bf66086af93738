//! The state of one request, from the arrival of its head to the end of its response. `report`
//! holds the data for logs and metrics, `tracing` that for traces, and `Attempts` tracks the
//! upstream attempts.

pub(crate) mod report;
mod tracing;

pub(crate) use report::{RemainingLimit, RequestReport};

use self::report::EndedRequest;
use super::{
    attempts::Attempts,
    caller_tokens::CallerTokens,
    head::CheckedRequest,
    hints,
    pending_cost::PendingCost,
    pending_purge::{self, PendingPurge},
    response_body::ResponseError,
    sampled::Sampled,
};
use crate::request::{connection::ConnectionContext, environment::RequestEnvironment, rejection};
use actors::credentials::identity::Identity;
use cluster::World;
use config::ErrorCode;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header, request::Parts};
use live::{auth::HeaderEdit, current_snapshot::RequestSnapshot, snapshot::LiveRoute};
use outbound::{added_headers::AddedHeaders, request_body::UploadFailure};
use protocol::{caller_address::Scheme, incoming_body::InterimResponses};
use std::time::Duration;
use std::{
    sync::Arc,
    time::{Instant, SystemTime},
};
use telemetry::{request_id::RequestId, traces::Trace};

/// The most characters that are kept of the reason why a login has failed.
const LOGIN_NOTE_MAX: usize = 500;

/// A caller that closes its sending side within this time after its request has not given up.
const CLOSED_AT_ONCE: Duration = Duration::from_millis(80);

/// The state of one request. The request is reported exactly once, when this is dropped, even if
/// the caller closes its connection.
pub struct RequestContext {
    pub(crate) connection: Arc<ConnectionContext>,
    /// The configuration snapshot that serves the whole request, so that a reload never changes the
    /// rules half-way.
    pub(crate) snapshot: RequestSnapshot,
    pub report: RequestReport,
    pub(crate) attempts: Attempts,
    /// The cost still to be charged. `None` unless the request was admitted to a route whose
    /// responses report their cost.
    pub(crate) cost: Option<Box<PendingCost>>,
    /// Set for a write, that is, a request with a method such as `POST` or `DELETE`: the cached
    /// responses that it makes outdated. `None` once they are purged, and if there are none.
    pub(crate) write: Option<Box<PendingPurge>>,
    /// The request's entry in the sample of recent traffic, against which a configuration can be
    /// tried before it is applied. `None` if the request is not sampled.
    pub(crate) sampled: Option<Box<Sampled>>,
    /// Where interim (1xx) responses go, if the caller accepts any.
    pub(crate) interims: Option<Arc<InterimResponses>>,
    /// Whether the caller has sent a gRPC call.
    pub(crate) is_grpc: bool,
    /// The request's `Origin` header, if the route has a CORS policy.
    pub(crate) page_origin: Option<HeaderValue>,
    /// The `index` of the authentication provider that has accepted the caller.
    pub(crate) accepted_by: Option<u32>,
    /// All providers that have accepted the caller, on a route with a cache, a queue or `auth.all`.
    pub(crate) accepted_callers: Box<[AcceptedCaller]>,
    /// The caller's tokens, for a service that needs one of them exchanged for its own.
    pub(crate) caller_tokens: Option<Arc<CallerTokens>>,
    /// Edits to the response headers that an external service or the browser login has asked for,
    /// such as a renewed cookie.
    pub(crate) service_edits: Vec<HeaderEdit>,
    /// Whether the caller has more to send of a body that is not read.
    pub(crate) has_unread_body: bool,
    /// Whether the caller has sent so many wrong API keys or passwords that its response is
    /// delayed, to slow down guessing.
    pub(crate) is_guessing: bool,
    /// Whether this is only the state of a lookup, which its request reports.
    is_of_lookup: bool,
}

impl RequestContext {
    pub fn new(
        connection: &Arc<ConnectionContext>,
        request: &Parts,
        interims: Option<Arc<InterimResponses>>,
    ) -> Box<Self> {
        connection.timer.request_started();
        connection.listener.metrics.active_requests.add(1);
        Self::uncounted(connection, request, interims)
    }

    /// Returns the state for one lookup of this request. Lookups run at the same time, so each has
    /// attempts, deadlines and a cache result of its own.
    pub(crate) fn for_lookup(&self, route: &Arc<LiveRoute>, request: &Parts) -> Box<Self> {
        let mut own = Self::uncounted(&self.connection, request, None);
        own.is_of_lookup = true;
        own.report.request_id = self.request_id().clone();
        own.report.route = Some(route.clone());
        own.report.method = Method::GET;
        own.report.tracing = None;
        own
    }

    /// Ends the attempts of a lookup, and counts its response for the service.
    #[cold]
    fn end_lookup(&mut self, now: Instant) {
        let status = self.report.status;
        if let Some((service, status)) = self.attempts.service.as_ref().zip(status) {
            service.metrics.count_response(status);
        }

        let has_failed = status.is_none_or(|status| status.is_server_error());
        self.attempts
            .end(now, has_failed, self.attempts.body_failure());
    }

    #[inline(always)]
    fn uncounted(
        connection: &Arc<ConnectionContext>,
        request: &Parts,
        interims: Option<Arc<InterimResponses>>,
    ) -> Box<Self> {
        let snapshot = connection.environment.snapshot.load_for_request();
        let is_grpc = is_grpc(request.version, &request.method, &request.headers);

        // The box is allocated first, and no call after `RequestReport::new` can unwind. That lets
        // the compiler build the fields in place instead of copying them from the stack.
        Box::write(
            Box::new_uninit(),
            Self {
                connection: connection.clone(),
                report: RequestReport::new(connection, &snapshot, request),
                attempts: Attempts::default(),
                cost: None,
                write: None,
                sampled: None,
                interims,
                is_grpc,
                page_origin: None,
                accepted_by: None,
                accepted_callers: Box::default(),
                caller_tokens: None,
                service_edits: Vec::new(),
                has_unread_body: false,
                is_guessing: false,
                is_of_lookup: false,
                snapshot,
            },
        )
    }

    pub(crate) fn environment(&self) -> &RequestEnvironment {
        &self.connection.environment
    }

    pub(crate) fn world(&self) -> &Arc<dyn World> {
        &self.environment().world
    }

    pub(crate) fn started(&self) -> Instant {
        self.report.started
    }

    pub(crate) fn wall_time(&self) -> SystemTime {
        self.report.wall_time
    }

    pub(crate) fn method(&self) -> &Method {
        &self.report.method
    }

    pub(crate) fn is_h1(&self) -> bool {
        self.report.version != Version::HTTP_2
    }

    pub(crate) fn request_id(&self) -> &RequestId {
        &self.report.request_id
    }

    /// Notes for operators why a login has failed, or a session was not refreshed. Part of the text
    /// may come from the issuer or the caller, so it is shortened and cleared of control
    /// characters.
    pub(crate) fn note_login(&mut self, why: String) {
        let printable = why
            .chars()
            .map(|c| if c.is_control() { ' ' } else { c })
            .take(LOGIN_NOTE_MAX)
            .collect();
        self.report.rules.get_or_insert_default().login = Some(printable);
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.report.trace
    }

    /// Returns the request's trace, or `None` if it is not propagated to endpoints.
    pub(crate) fn propagated_trace(&self) -> Option<&Trace> {
        self.report.propagated_trace()
    }

    /// Returns the headers that shoal adds to the upstream request.
    pub(crate) fn added_headers(&self, checked: &CheckedRequest<'_>) -> AddedHeaders<'_> {
        added_headers(&self.report, &self.connection, checked)
    }

    /// Records the status and the latency once the head of the response is ready for the caller.
    pub fn head_ready(&mut self, status: StatusCode) {
        let now = self.world().now();
        self.report.status = Some(status);
        self.report.time_to_head = now.saturating_duration_since(self.report.started);

        let waited = self.attempts.waited(now);
        let overhead = self.report.time_to_head.saturating_sub(waited);
        let stats = &self.environment().telemetry.stats;
        stats.node.overhead.record(overhead);

        if self.connection.timer.is_half_closed() {
            self.note_half_closed();
        }
    }

    /// Records that the caller has left, if it has closed its sending side after waiting. One that
    /// still wants its response, as `nc` does, closes as soon as it has sent the request. Both get
    /// the response, because this may be wrong.
    #[cold]
    fn note_half_closed(&mut self) {
        let sent = match &self.attempts.upload {
            Some(upload) => upload.completed_at(),
            None => Some(self.report.started),
        };

        let closed = self.connection.timer.half_closed_at();
        if sent.is_some_and(|sent| closed >= sent + CLOSED_AT_ONCE) {
            self.report.error_code.get_or_insert(ErrorCode::CallerGone);
        }
    }

    /// Replaces the values that are kept of the request's head with copies. They are slices of the
    /// connection's read buffer, which a long response would otherwise keep in memory.
    pub(crate) fn release_read_buffer(&mut self) {
        self.page_origin = None;

        let report = &mut self.report;
        if let Some(target) = &mut report.target
            && let Ok(copy) = target.as_str().parse()
        {
            *target = copy;
        }

        let values = report
            .logged
            .values_mut()
            .chain(&mut report.authority)
            .chain(report.request_id.given_mut());
        for value in values {
            *value = HeaderValue::from_bytes(value.as_bytes()).expect("it was a value");
        }
    }

    /// Whether the caller has more to send than is read before the response ends.
    pub(crate) fn has_unread_upload(&self) -> bool {
        self.has_unread_body
            || self
                .attempts
                .upload
                .as_ref()
                .is_some_and(|upload| !upload.is_complete())
    }

    /// Ends the request when its response has ended, and records the error that broke the response
    /// off, if any.
    pub(crate) fn finish(mut self: Box<Self>, error: Option<&ResponseError>) {
        if let Some(mut error) = error {
            // The response breaks when shoal ends its upload, which is not the endpoint's fault.
            let upload = self.attempts.upload.as_ref();
            if upload.is_some_and(|it| it.failure() == Some(UploadFailure::AccessEnded)) {
                error = &ResponseError::AccessEnded;
            }

            self.report.error_code = Some(error.code());
            self.report.set_hint(hints::for_response_error(
                error,
                self.report.route_config(),
                &self.connection.settings.listener,
            ));
            self.attempts.break_off(error);
        }
        // Dropping `self` reports the request.
    }

    /// Records why the response has ended early, when its body is dropped before the end. Either
    /// shoal has closed the connection, or the caller has left. Leaving is the normal way to end a
    /// stream without a length, so it is an error only if the response `lacks_declared_bytes`.
    #[cold]
    pub(crate) fn note_early_end(&mut self, lacks_declared_bytes: bool) {
        if let Some(cut) = self.connection.response_cut() {
            self.report.error_code = Some(cut.code());
            self.report.set_hint(hints::for_cut(
                cut,
                self.report.route_config(),
                &self.connection.settings.listener,
            ));

            self.attempts.break_off_without_blame();
        } else if lacks_declared_bytes && self.report.error_code.is_none() {
            self.report.error_code = Some(ErrorCode::CallerGone);
        }
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        if self.is_of_lookup {
            return self.end_lookup(self.world().now());
        }

        let Self {
            connection,
            snapshot,
            report,
            attempts,
            cost,
            write: purge,
            ..
        } = self;
        let now = connection.environment.world.now();

        // A purge is still pending only if the request has ended before its response.
        if let Some(purge) = purge {
            pending_purge::abandon(purge, attempts, &connection.environment);
        }

        if let Some(cost) = cost {
            let has_caller_left = report.status.is_none();
            report.cost =
                Some(cost.settle(has_caller_left, attempts, &connection.environment, now));
        }

        // The response is over, so an upload that goes on may not pause any more.
        if let Some(upload) = &attempts.upload {
            upload.forbid_pauses();
        }

        let status = match report.status {
            Some(status) => status,
            // No response was begun: the caller closed its connection first, or a step has
            // panicked.
            None => {
                connection.environment.connections.count_if_panicking();
                report.error_code = Some(ErrorCode::CallerGone);
                rejection::caller_gone_status()
            }
        };

        let failure = attempts
            .body_failure()
            .filter(|failure| !connection.excuses(*failure));
        let has_failed = status.is_server_error() || attempts.broken_off.is_some();
        // Does nothing if the attempt has ended already.
        attempts.end(now, has_failed, failure);

        let may_have_hint = report.rules.is_some() || attempts.fault.is_some();
        if may_have_hint {
            report.settle_hint(attempts.fault, status, &connection.environment);
        }

        let ended = EndedRequest {
            connection,
            settings: snapshot.report_settings(),
            attempts,
            now,
            duration: now.saturating_duration_since(report.started),
        };
        report.submit(&ended, status);
        connection.timer.request_ended(now);
    }
}

/// Does what [`RequestContext::added_headers`] does, but borrows only the parts that it reads.
pub(crate) fn added_headers<'a>(
    report: &'a RequestReport,
    connection: &'a ConnectionContext,
    checked: &CheckedRequest<'_>,
) -> AddedHeaders<'a> {
    let scheme = if connection.tls.is_some() {
        Scheme::Https
    } else {
        Scheme::Http
    };

    AddedHeaders {
        host: report.authority.as_ref(),
        caller: (!checked.is_origin_written)
            .then_some((connection.address_text.as_bytes(), scheme)),
        request_id: &report.request_id,
        loop_mark: report
            .route
            .as_ref()
            .map(|live| live.loop_marks.get(&connection.settings.listener.name)),
    }
}

/// Whether a request is a gRPC call. A call that shoal refuses gets a gRPC status in place of an
/// HTTP error.
pub(crate) fn is_grpc(version: Version, method: &Method, headers: &HeaderMap) -> bool {
    version == Version::HTTP_2 && method == Method::POST && has_grpc_content(headers)
}

pub(crate) fn has_grpc_content(headers: &HeaderMap) -> bool {
    // `application/grpc-web` has the same prefix and is another protocol.
    let suffix = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    suffix.is_some_and(|suffix| matches!(suffix.first(), None | Some(b'+' | b';' | b' ')))
}

/// The `index` of an authentication provider that has accepted the caller, and the identity that
/// this provider alone has found.
pub type AcceptedCaller = (u32, Arc<Identity>);
