//! Records a finished request in the metrics, the access log, the list of recent requests and
//! traces.

mod bans;
mod forwarding;
mod log;
mod outcome;
mod spans;
mod symptoms;

pub(crate) use forwarding::IgnoredForwarding;

use super::tracing::RequestTracing;
use crate::request::{
    connection::ConnectionContext,
    environment::RequestEnvironment,
    rejection::Rejection,
    state::{
        attempts::{Attempts, failure::EndpointFault},
        hints,
    },
};
use actors::credentials::{identity::Identity, session::SessionFault};
use bodies::cost::Charge;
use cache::outcome::CacheOutcome;
use config::{ErrorCode, LimitName, ListenerConfig, Route};
use http::{
    HeaderMap, HeaderValue, Method, StatusCode, Version, request::Parts, uri::PathAndQuery,
};
use live::snapshot::{LiveRoute, ReportSettings, Snapshot};
use protocol::caller_address::Scheme;
use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use telemetry::{
    hints::Hint,
    metrics::{CompletedRequest, Unrouted},
    outcomes::{Outcome, RedirectVerdict},
    request_id::RequestId,
    rule_notes::RuleNotes,
    traces::Trace,
    usage_counts::{UsageOutcome, UsedRequest, UsingClient},
};

/// What the steps of a request note about it for metrics, logs and traces.
pub struct RequestReport {
    pub(crate) started: Instant,
    /// When the request came, by the wall clock.
    pub(crate) wall_time: SystemTime,
    pub(crate) trace: Trace,
    /// The request's tracing state. `None` if no traces are sent.
    pub(crate) tracing: Option<RequestTracing>,
    pub(crate) request_id: RequestId,
    pub(crate) method: Method,
    pub(crate) target: Option<PathAndQuery>,
    pub(crate) version: Version,
    /// The requested host in normal form: lower case, with the port if one was given.
    pub(crate) authority: Option<HeaderValue>,
    /// The headers that the access log shows.
    pub(crate) logged: HeaderMap,
    pub client_ip: IpAddr,
    /// The scheme that the caller used, even if a trusted proxy is in between.
    pub(crate) scheme: Scheme,
    pub(crate) ignored_forwarding: IgnoredForwarding,
    pub route: Option<Arc<LiveRoute>>,
    /// The category under which the request is counted in the metrics if it has no route.
    pub(crate) unrouted: Unrouted,
    /// The caller, also if its credential was refused.
    pub(crate) identity: Option<Arc<Identity>>,
    /// Whether the caller's credential was revoked, has expired, or was used from a network that it
    /// does not allow.
    pub(crate) has_refused_credential: bool,
    /// The limit that has refused the request.
    pub(crate) limit: Option<LimitName>,
    /// The state, after this request, of the rate limit that has the least left.
    pub(crate) remaining: Option<RemainingLimit>,
    /// What the request has cost, on a route whose responses report that.
    pub(crate) cost: Option<Charge>,
    /// What the cache did. `None` unless the route has a cache for the request.
    pub(crate) cache: Option<CacheOutcome>,
    /// Why a body or a parameter was refused, or would be outside shadow mode.
    pub(crate) body_problem: Option<Box<str>>,
    /// Details that few requests have, such as a failed condition, a login error or a
    /// troubleshooting hint. Allocated with the first of them.
    pub(crate) rules: Option<Box<RuleNotes>>,
    /// Whether the request head could not be read. The access log has separate lines for such
    /// requests, and only those with a troubleshooting hint are kept among the recent requests.
    pub(crate) is_unread_request: bool,
    /// The status of the response. `None` until its head is ready.
    pub(crate) status: Option<StatusCode>,
    /// The time from the request to the head of its response.
    pub(crate) time_to_head: Duration,
    /// Whether the length of the response is not known in advance: a stream may never end.
    pub(crate) has_unknown_length: bool,
    pub(crate) error_code: Option<ErrorCode>,
    /// The error that a client of `/auth` got, by its name in OAuth 2.0.
    pub(crate) oauth_error: Option<&'static str>,
    /// The bytes of the response body that were sent to the caller.
    pub(crate) bytes_out: u64,
    /// The HTTP status of shoal's own rejection, if any. It is kept separately because a gRPC
    /// response always has the status 200.
    rejected_with: Option<StatusCode>,
    /// The title of shoal's own rejection. Empty if there is none.
    rejection_title: &'static str,
}

impl RequestReport {
    #[inline(always)]
    pub(super) fn new(
        connection: &ConnectionContext,
        snapshot: &Snapshot,
        request: &Parts,
    ) -> Self {
        let world = &*connection.environment.world;
        let started = world.now();
        let wall = world.wall_time();
        let headers = &request.headers;
        let trusted = snapshot.is_trusted(connection.address.ip());

        // The request id and the id of a new trace share their random numbers, because drawing them
        // costs more than most of this function.
        let [high, low, span] = world.random_triple();
        let random = [high, low];
        let request_id = RequestId::from_headers(headers, trusted, wall, random);
        let trace = Trace::from_headers(headers, span, random);
        let logged = snapshot.reporting.log.select_headers(headers);

        Self {
            started,
            wall_time: wall,
            tracing: RequestTracing::begin(snapshot, headers, &logged, &trace, trusted),
            trace,
            request_id,
            method: request.method.clone(),
            target: request.uri.path_and_query().cloned(),
            version: request.version,
            authority: None,
            logged,
            client_ip: connection.address.ip(),
            scheme: if connection.tls.is_some() {
                Scheme::Https
            } else {
                Scheme::Http
            },
            ignored_forwarding: IgnoredForwarding::default(),
            route: None,
            unrouted: Unrouted::Unmatched,
            identity: None,
            has_refused_credential: false,
            limit: None,
            remaining: None,
            cost: None,
            cache: None,
            body_problem: None,
            rules: None,
            is_unread_request: false,
            status: None,
            time_to_head: Duration::ZERO,
            has_unknown_length: false,
            error_code: None,
            oauth_error: None,
            bytes_out: 0,
            rejected_with: None,
            rejection_title: "",
        }
    }

    /// Returns the bytes from the caller, if this is no request but the connection of a tunnel.
    #[inline(always)]
    fn tunnel_bytes_in(&self) -> Option<u64> {
        self.rules.as_ref()?.tunnel_bytes_in
    }

    pub(crate) fn is_refused_by_ban(&self) -> bool {
        self.error_code == Some(ErrorCode::Banned)
    }

    /// Returns what logs and spans show as the error code: shoal's own, or else the OAuth error of
    /// the token service.
    fn error_text(&self) -> Option<&'static str> {
        self.error_code.map(ErrorCode::as_str).or(self.oauth_error)
    }

    /// Returns the request's path as the caller sent it.
    pub(crate) fn path(&self) -> &str {
        self.target.as_ref().map_or("", PathAndQuery::path)
    }

    /// Records that shoal answers the request with this rejection.
    pub(crate) fn set_rejection(&mut self, rejection: &Rejection, listener: &ListenerConfig) {
        self.set_hint(hints::from_rejection(
            rejection,
            self.route_config(),
            listener,
        ));
        self.error_code = Some(rejection.code());
        self.rejected_with = Some(rejection.status());
        self.rejection_title = rejection.title();

        // An authentication provider may have refused the caller without causing the rejection:
        // another provider has accepted the caller, or the first is in shadow mode and only
        // observes. The report then does not name it.
        let is_from_provider = matches!(
            rejection,
            Rejection::Unidentified(_)
                | Rejection::LoginThrottled(_)
                | Rejection::Stale
                | Rejection::External(_)
                | Rejection::ExternalUnavailable
        );
        if !is_from_provider && let Some(rules) = &mut self.rules {
            rules.refused_by = None;
        }

        let has_old_session_cookie = rejection
            .ended_session()
            .is_some_and(|(_, why)| why != SessionFault::Missing);
        if has_old_session_cookie {
            self.rules.get_or_insert_default().is_refused_for_old_cookie = true;
        }

        if let Rejection::Limited(limited) = rejection {
            self.limit = Some(limited.policy.clone());
        }
    }

    pub(crate) fn route_config(&self) -> Option<&Route> {
        self.route.as_ref().map(|live| &*live.route)
    }

    /// Sets the troubleshooting hint, if one is given. A later hint is nearer to the cause, and
    /// replaces an earlier one.
    pub(crate) fn set_hint(&mut self, hint: Option<Hint>) {
        if hint.is_some() {
            self.rules.get_or_insert_default().hint = hint;
        }
    }

    /// Logs the request's troubleshooting hint if it is new. The hint is kept for the request's log
    /// entry only if the request has failed.
    #[inline(never)]
    pub(super) fn settle_hint(
        &mut self,
        fault: Option<EndpointFault>,
        status: StatusCode,
        environment: &RequestEnvironment,
    ) {
        let has_failed = self.error_code.is_some() || status.as_u16() >= 400;
        if has_failed {
            self.set_hint(fault.map(hints::for_endpoint_fault));
        }

        let Some(rules) = &mut self.rules else { return };
        if let Some(hint) = &rules.hint {
            let route = self.route.as_ref().map(|live| live.route.id.as_str());
            let logged = &environment.telemetry.stats.hints;
            logged.write_once(
                environment.world.log(),
                hint,
                route,
                self.request_id.as_str(),
            );
        }

        if !has_failed && rules.redirect != RedirectVerdict::Loop {
            rules.hint = None;
        }
    }

    /// Records a finished request in the metrics, logs and traces. `status` is that of its
    /// response, or a substitute if there was none.
    pub(super) fn submit(&self, ended: &EndedRequest<'_>, status: StatusCode) {
        let attempts = ended.attempts;
        let bytes_in = match self.tunnel_bytes_in() {
            Some(bytes) => bytes,
            None => attempts.upload.as_ref().map_or(0, |upload| upload.bytes()),
        };
        // A stream lasts as long as its caller likes, so only the wait for its head is a latency.
        let latency = if self.has_unknown_length {
            self.time_to_head
        } else {
            ended.duration
        };

        self.record_metrics(ended, status, bytes_in, latency);
        self.count_version_call(ended);
        if !ended.settings.bans.rules.is_empty() {
            self.count_for_bans(ended, self.rejected_with.unwrap_or(status));
        }

        let outcome = self.outcome(attempts, status);
        self.count_outcome(ended, status, outcome);
        self.count_usage(ended, status, outcome, bytes_in, latency);
        self.log(ended, status, outcome, bytes_in);
        if self.tracing.is_some() {
            self.export_spans(ended, status, outcome, bytes_in);
        }
    }

    #[inline(always)]
    fn record_metrics(
        &self,
        ended: &EndedRequest<'_>,
        status: StatusCode,
        bytes_in: u64,
        latency: Duration,
    ) {
        let environment = &ended.connection.environment;
        let completed = CompletedRequest {
            method: &self.method,
            status,
            duration: latency,
            bytes_in,
            bytes_out: self.bytes_out,
        };
        match &self.route {
            Some(live) => live.metrics.record(completed),
            None => environment
                .telemetry
                .stats
                .unrouted
                .record(self.unrouted, completed),
        }

        match &ended.attempts.service {
            Some(service) => service.metrics.count_response(status),
            None => environment.telemetry.stats.node.count_response(status),
        }
        if let Some(code) = self.error_code {
            environment.telemetry.stats.node.count_rejection(code);
        }

        ended.connection.listener.metrics.active_requests.sub(1);
    }

    /// Records who has called the route's API version, if the route belongs to one.
    #[inline(always)]
    fn count_version_call(&self, ended: &EndedRequest<'_>) {
        let Some(version) = self.route.as_ref().and_then(|live| live.version.as_deref()) else {
            return;
        };

        let caller = match &self.identity {
            Some(identity) => identity.client.name.clone(),
            None if ended.settings.keeps_addresses => self.client_ip.to_string().into(),
            None => "(anonymous)".into(),
        };
        let calls = &ended.connection.environment.telemetry.version_calls;
        calls.record(version, caller, self.wall_time);
    }

    /// Adds the request to the usage statistics of its client and route. Health probes and scrapes
    /// of metrics are left out.
    #[inline(always)]
    fn count_usage(
        &self,
        ended: &EndedRequest<'_>,
        status: StatusCode,
        outcome: Outcome,
        bytes_in: u64,
        latency: Duration,
    ) {
        let route = self.route.as_ref().map(|live| &live.route);
        if route.is_none() && matches!(self.unrouted, Unrouted::Monitoring) {
            return;
        }

        let outcome = match self.rejected_with {
            Some(own) if own.is_client_error() => UsageOutcome::Refused,
            // Callers are billed by their usage, so any 5xx of shoal's own counts as failed, even a
            // maintenance page, where nothing is broken.
            Some(own) if own.is_server_error() => UsageOutcome::Failed,
            _ if outcome == Outcome::Failed || status.is_server_error() => UsageOutcome::Failed,
            _ => UsageOutcome::Served,
        };

        let cost = match route {
            Some(route) if outcome != UsageOutcome::Refused => {
                self.cost.map_or(route.cost, |charge| charge.cost)
            }
            _ => 0,
        };

        // A tunnel has reported its bytes while it was open.
        let (bytes_in, bytes_out) = match self.tunnel_bytes_in() {
            Some(_) => (0, 0),
            None => (bytes_in, self.bytes_out),
        };

        let client = self.identity.as_deref().map(UsingClient::from_identity);
        let used = UsedRequest {
            outcome,
            bytes_in,
            bytes_out,
            cost,
            latency,
        };
        ended.connection.environment.telemetry.usage.record(
            client,
            route.map(|route| &route.id),
            &used,
        );
    }

    /// How long the caller has waited for the head of the response, or in vain for one.
    #[inline(always)]
    fn waited(&self, ended: &EndedRequest<'_>) -> Duration {
        if self.status.is_some() {
            self.time_to_head
        } else {
            ended.duration
        }
    }

    #[inline(always)]
    fn route_id(&self) -> Option<&str> {
        self.route.as_ref().map(|live| live.route.id.as_str())
    }

    /// Returns the requested host with its port, if the request has one that is text.
    #[inline(always)]
    fn authority_text(&self) -> Option<&str> {
        self.authority.as_ref()?.to_str().ok()
    }

    #[inline(always)]
    fn client_name(&self) -> Option<&str> {
        self.identity
            .as_ref()
            .map(|identity| &*identity.client.name)
    }
}

/// What the caller has left of a rate limit after a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RemainingLimit {
    /// The limit's index among the limits of the route.
    pub(crate) index: usize,
    pub(crate) left: u64,
    pub(crate) burst: u64,
}

/// What logs, metrics and traces need of a finished request in addition to its `RequestReport`,
/// such as its attempts and duration.
#[derive(Clone, Copy)]
pub(super) struct EndedRequest<'a> {
    pub(super) connection: &'a ConnectionContext,
    pub(super) settings: &'a ReportSettings,
    pub(super) attempts: &'a Attempts,
    pub(super) now: Instant,
    pub(super) duration: Duration,
}
