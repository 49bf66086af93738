//! Handles of the metric cells (counters, gauges and histograms) that a configuration revision
//! uses, so that counting a request needs no look-up.
//!
//! A route gets its cells when it handles its first request: most of ten thousand routes are rarely
//! used, and a reload should not create their cells.

use super::{
    ACTOR_MAILBOX_DEPTH, ACTOR_MAILBOX_FILL, ACTOR_RESTARTS, AUTH_DECISIONS, COMPRESSION_BYTES,
    CONFIG_APPLY, CONFIG_INFO, Counter, Gauge, HTTP_CLIENT_ACTIVE_REQUESTS,
    HTTP_CLIENT_OPEN_CONNECTIONS, HTTP_CLIENT_REQUEST_DURATION, HTTP_REQUEST_BYTES,
    HTTP_RESPONSE_BYTES, HTTP_RESPONSES, HTTP_SERVER_REQUEST_DURATION, MetricFamily, Metrics,
    NO_ROUTE, OVERHEAD_TIME, RATELIMIT_DECISIONS, RATELIMIT_OVERFLOWED, RATELIMIT_RETURNED,
    RATELIMIT_UNSHARED, REJECTIONS, RETRIES, SERVICE_RESPONSES, TELEMETRY_DROPPED,
    TELEMETRY_TRANSFERS_FAILED, TLS_CERT_NOT_AFTER, UPSTREAM_EJECTIONS, UPSTREAM_ENDPOINTS,
    UPSTREAM_PROBES,
};
use crate::{histogram::Histogram, outcomes::CounterHandle, request_sample::SampleSlot};
use cluster::lock;
use config::{ErrorCode, unix_seconds};
use http::{Method, StatusCode};
use protocol::content_coding::ContentCoding;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};
use std::{
    collections::HashMap,
    sync::{
        Mutex, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use strum::{EnumCount, VariantArray};

/// The metrics of a route.
#[derive(Clone, Debug)]
pub struct RouteMetrics {
    metrics: Arc<Metrics>,
    route: Arc<str>,
    /// The path as in the route's `match`.
    template: Arc<str>,
    pub sample_slot: SampleSlot,
    cells: OnceLock<Arc<RouteCells>>,
}

#[derive(Debug)]
struct RouteCells {
    /// The duration histograms of each method that the route has served.
    durations: [OnceLock<Box<DurationsByClass>>; 8],
    codes: CounterSlots<u16, 12>,
    outcomes: CounterHandle,
    bytes_in: Counter,
    bytes_out: Counter,
    /// Whether there was a response since [`RouteMetrics::take_changed_totals`].
    has_changed: AtomicBool,
}

/// The cells of each route's revisions that are still in use, by its id and path.
#[derive(Debug, Default)]
pub(super) struct UsedRouteCells(Mutex<HashMap<RouteKey, Vec<Weak<RouteCells>>>>);

type RouteKey = (Arc<str>, Arc<str>);

impl UsedRouteCells {
    fn get(&self, route: &RouteKey) -> Vec<Arc<RouteCells>> {
        let all = lock(&self.0);
        all.get(route)
            .into_iter()
            .flatten()
            .filter_map(Weak::upgrade)
            .collect()
    }

    fn add(&self, route: RouteKey, cells: &Arc<RouteCells>) {
        let mut all = lock(&self.0);
        if all.len() == all.capacity() {
            all.retain(|_, revisions| revisions.iter().any(|cells| cells.strong_count() > 0));
            let room = all.len();
            all.reserve(room);
        }

        let revisions = all.entry(route).or_default();
        revisions.retain(|cells| cells.strong_count() > 0);
        revisions.push(Arc::downgrade(cells));
    }
}

type DurationsByClass = [OnceLock<Arc<Histogram>>; 5];

/// The totals of a route's responses, by status class and by duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RouteTotals {
    /// The number of responses in each status class, from 1xx to 5xx.
    pub classes: [u64; 5],
    /// The number of responses that took no longer than each of the
    /// [`REQUEST_BOUNDS`](crate::histogram::REQUEST_BOUNDS), followed by the total
    /// count.
    pub durations: [u64; 18],
}

/// A request and its response after both have ended.
#[derive(Clone, Copy, Debug)]
pub struct CompletedRequest<'a> {
    pub method: &'a Method,
    pub status: StatusCode,
    /// The time from the first byte of the request to the last byte of the response, or to its head
    /// if it has no declared length.
    pub duration: Duration,
    /// Size of the request body.
    pub bytes_in: u64,
    /// Size of the response body.
    pub bytes_out: u64,
}

const METHODS: [&str; 8] = [
    "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "_OTHER",
];
/// The status codes whose series exist from the start, so that the first response is an increase
/// from 0.
const FIRST_CODES: [&str; 5] = ["200", "500", "502", "503", "504"];
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

impl RouteMetrics {
    pub fn new(
        metrics: &Arc<Metrics>,
        route: impl Into<Arc<str>>,
        template: impl Into<Arc<str>>,
    ) -> Self {
        let route = route.into();

        // Only while there is enough space, because there may be ten thousand routes.
        if metrics.has_room() {
            for code in FIRST_CODES.iter() {
                metrics.counter(&HTTP_RESPONSES, &[&route, code]);
            }
        }

        let new = Self {
            metrics: metrics.clone(),
            sample_slot: SampleSlot::for_route(&route),
            route,
            template: template.into(),
            cells: OnceLock::new(),
        };
        for earlier in metrics.route_cells.get(&new.key()) {
            new.continue_from(&earlier);
        }
        new
    }

    pub fn key(&self) -> (Arc<str>, Arc<str>) {
        (self.route.clone(), self.template.clone())
    }

    /// Takes up the series that an earlier revision of the route has used. Otherwise they would be
    /// missing from the totals until their next request, and then look like a burst.
    fn continue_from(&self, earlier: &RouteCells) {
        for (method, by_class) in earlier.durations.iter().enumerate() {
            for (class, histogram) in by_class
                .get()
                .into_iter()
                .flat_map(|all| all.iter())
                .enumerate()
            {
                if histogram.get().is_some() {
                    self.durations(self.cells(), method, class);
                }
            }
        }
    }

    #[inline(always)]
    fn durations<'c>(&self, cells: &'c RouteCells, method: usize, class: usize) -> &'c Histogram {
        cells.durations[method].get_or_init(Box::default)[class].get_or_init(|| {
            let values = [
                &*self.template,
                &*self.route,
                METHODS[method],
                CLASSES[class],
            ];
            self.metrics
                .histogram(&HTTP_SERVER_REQUEST_DURATION, &values)
        })
    }

    /// Returns the totals if the route has responded since the last call.
    pub fn take_changed_totals(&self) -> Option<RouteTotals> {
        let has_changed = &self.cells.get()?.has_changed;
        (has_changed.load(Relaxed) && has_changed.swap(false, Relaxed)).then(|| self.totals())
    }

    /// Returns the route's response totals since the node started.
    pub fn totals(&self) -> RouteTotals {
        let mut totals = RouteTotals::default();
        let Some(cells) = self.cells.get() else {
            return totals;
        };

        for by_class in cells.durations.iter().filter_map(OnceLock::get) {
            for (class, histogram) in by_class.iter().enumerate() {
                let Some(snapshot) = histogram.get().map(|histogram| histogram.snapshot()) else {
                    continue;
                };
                totals.classes[class] += snapshot.count();
                for (total, more) in totals.durations.iter_mut().zip(snapshot.cumulative) {
                    *total += more;
                }
            }
        }

        totals
    }

    pub fn template(&self) -> &str {
        &self.template
    }

    #[inline]
    pub fn record(&self, request: CompletedRequest<'_>) {
        let cells = self.cells();
        let method = method_index(request.method);
        let class = class_index(request.status);
        let code = request.status.as_u16();
        self.durations(cells, method, class)
            .record(request.duration);
        if !cells.has_changed.load(Relaxed) {
            cells.has_changed.store(true, Relaxed);
        }

        cells.codes.add(code, || {
            self.metrics
                .counter(&HTTP_RESPONSES, &[&self.route, request.status.as_str()])
        });

        if request.bytes_in > 0 {
            cells.bytes_in.add(request.bytes_in);
        }
        if request.bytes_out > 0 {
            cells.bytes_out.add(request.bytes_out);
        }
    }

    /// Returns another handle to the same metrics of the route, so that both have the same totals.
    pub fn shared(&self) -> Self {
        self.cells();
        self.clone()
    }

    #[inline]
    pub fn outcomes(&self) -> &CounterHandle {
        &self.cells().outcomes
    }

    #[inline]
    fn cells(&self) -> &RouteCells {
        self.cells.get_or_init(|| {
            let cells = Arc::new(RouteCells {
                durations: Default::default(),
                codes: CounterSlots::default(),
                outcomes: CounterHandle::default(),
                bytes_in: self.metrics.counter(&HTTP_REQUEST_BYTES, &[&self.route]),
                bytes_out: self.metrics.counter(&HTTP_RESPONSE_BYTES, &[&self.route]),
                has_changed: AtomicBool::new(true),
            });
            self.metrics.route_cells.add(self.key(), &cells);
            cells
        })
    }
}

/// What answers a request that has no route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unrouted {
    /// No route matches, or the request is refused or redirected before one is looked for.
    Unmatched,
    /// A built-in path that the listener serves to callers, such as `/auth`.
    OwnPage,
    /// A health probe, or a scrape of the metrics.
    Monitoring,
}

/// The metrics of requests without a route. They are exported as one group, while `shoal traffic`
/// shows unmatched requests and built-in paths separately, and leaves out health probes and
/// scrapes.
pub struct UnroutedMetrics {
    all: RouteMetrics,
    unmatched: RouteMetrics,
    own_pages: RouteMetrics,
}

impl UnroutedMetrics {
    pub fn new(metrics: &Arc<Metrics>) -> Self {
        // A registry that is never rendered. Methods and statuses bound its series.
        let unpublished = Arc::new(Metrics::new(usize::MAX));
        Self {
            all: RouteMetrics::new(metrics, NO_ROUTE, NO_ROUTE),
            unmatched: RouteMetrics::new(&unpublished, "unmatched", NO_ROUTE),
            own_pages: RouteMetrics::new(&unpublished, "own_pages", NO_ROUTE),
        }
    }

    pub fn record(&self, kind: Unrouted, request: CompletedRequest<'_>) {
        self.all.record(request);
        match kind {
            Unrouted::Unmatched => self.unmatched.record(request),
            Unrouted::OwnPage => self.own_pages.record(request),
            Unrouted::Monitoring => {}
        }
    }

    /// Returns the metrics registry that is never exported. It counts the requests without a route,
    /// except health probes and scrapes.
    pub fn unpublished(&self) -> &Metrics {
        &self.unmatched.metrics
    }

    pub fn unmatched(&self) -> RouteTotals {
        self.unmatched.totals()
    }

    pub fn own_pages(&self) -> RouteTotals {
        self.own_pages.totals()
    }
}

#[inline]
fn method_index(method: &Method) -> usize {
    match *method {
        Method::GET => 0,
        Method::HEAD => 1,
        Method::POST => 2,
        Method::PUT => 3,
        Method::PATCH => 4,
        Method::DELETE => 5,
        Method::OPTIONS => 6,
        _ => 7,
    }
}

/// Returns the index of a status class. A status above 599 counts as `5xx`, because it is not a
/// success.
#[inline]
fn class_index(status: StatusCode) -> usize {
    usize::from(status.as_u16() / 100 - 1).min(4)
}

/// The metrics of a service. Once `max_series` is reached, cells are created only for non-zero
/// values, because a zero would not change any exported series.
#[derive(Debug)]
pub struct ServiceMetrics {
    metrics: Arc<Metrics>,
    service: Arc<str>,
    cells: OnceLock<Box<ServiceCells>>,
}

#[derive(Debug)]
pub struct ServiceCells {
    pub request_duration: Arc<Histogram>,
    pub active_requests: Gauge,
    retries: [Counter; 3],
    responses: ResponseCounters,
}

/// Responses by status class.
#[derive(Debug)]
pub struct ResponseCounters([Counter; CLASSES.len()]);

impl ResponseCounters {
    fn new(metrics: &Metrics, service: &str) -> Self {
        Self(CLASSES.map(|class| metrics.counter(&SERVICE_RESPONSES, &[service, class])))
    }

    #[inline]
    fn count(&self, status: StatusCode) {
        self.0[class_index(status)].add(1);
    }
}

/// Result of a retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryResult {
    Success,
    Failure,
    /// The retry was not made, because the service's budget was used up.
    OverBudget,
}

impl ServiceMetrics {
    pub fn new(metrics: &Arc<Metrics>, service: impl Into<Arc<str>>) -> Self {
        let new = Self {
            metrics: metrics.clone(),
            service: service.into(),
            cells: OnceLock::new(),
        };

        // Otherwise the empty histograms of a few hundred unused services would leave no series for
        // the routes that get requests.
        if metrics.has_room() {
            new.cells();
            metrics.gauge(&HTTP_CLIENT_OPEN_CONNECTIONS, &[&new.service]);
        }

        new
    }

    #[inline]
    pub fn cells(&self) -> &ServiceCells {
        let Self {
            metrics,
            service,
            cells,
        } = self;

        cells.get_or_init(|| {
            Box::new(ServiceCells {
                request_duration: metrics.histogram(&HTTP_CLIENT_REQUEST_DURATION, &[service]),
                active_requests: metrics.gauge(&HTTP_CLIENT_ACTIVE_REQUESTS, &[service]),
                retries: ["success", "failure", "over_budget"]
                    .map(|result| metrics.counter(&RETRIES, &[service, result])),
                responses: ResponseCounters::new(metrics, service),
            })
        })
    }

    /// Sets a gauge whose only label is the service.
    pub fn set_gauge(&self, family: &'static MetricFamily, value: usize) {
        if self.needs_cell(family, &[&self.service], value as u64) {
            self.metrics
                .gauge(family, &[&self.service])
                .set(value as f64);
        }
    }

    fn needs_cell(&self, family: &'static MetricFamily, values: &[&str], value: u64) -> bool {
        value > 0 || !self.metrics.is_full() || self.metrics.family_series(family).has(values)
    }

    /// Counts a response to a caller.
    #[inline]
    pub fn count_response(&self, status: StatusCode) {
        self.cells().responses.count(status);
    }

    pub fn count_retry(&self, retry: RetryResult) {
        self.cells().retries[retry as usize].add(1);
    }

    /// Sets the number of endpoints for each region and state, such as `healthy`. Others become 0.
    /// Not for the request path, because it looks cells up.
    pub fn set_endpoints(&self, counts: &BTreeMap<(Arc<str>, &'static str), usize>) {
        let existing = self.metrics.gauges(&UPSTREAM_ENDPOINTS, &self.service);
        for (values, gauge) in existing {
            if !counts
                .keys()
                .any(|(region, state)| *values[1] == **region && *values[2] == **state)
            {
                gauge.set(0.0);
            }
        }

        for ((region, state), count) in counts {
            if self.needs_cell(
                &UPSTREAM_ENDPOINTS,
                &[&self.service, region, state],
                *count as u64,
            ) {
                self.metrics
                    .gauge(&UPSTREAM_ENDPOINTS, &[&self.service, region, state])
                    .set(*count as f64);
            }
        }
    }

    /// Sets the total number of ejections for a reason.
    pub fn set_ejections(&self, reason: &'static str, count: u64) {
        if self.needs_cell(&UPSTREAM_EJECTIONS, &[&self.service, reason], count) {
            self.metrics
                .counter(&UPSTREAM_EJECTIONS, &[&self.service, reason])
                .raise_to(count);
        }
    }

    /// Sets the total numbers of probes that have passed and failed.
    pub fn set_probes(&self, passed: u64, failed: u64) {
        self.metrics
            .counter(&UPSTREAM_PROBES, &[&self.service, "passed"])
            .raise_to(passed);
        self.metrics
            .counter(&UPSTREAM_PROBES, &[&self.service, "failed"])
            .raise_to(failed);
    }
}

/// The metrics of a limit.
#[derive(Debug)]
pub struct LimitMetrics {
    pub allow: Counter,
    pub deny: Counter,
    pub shadow_deny: Counter,
    pub overflowed: Counter,
    pub returned: Counter,
    pub unshared: Counter,
}

impl LimitMetrics {
    /// Creates the metrics of a limit. `basis` is the label value that says where the limit is
    /// counted: `local_only`, `cluster` or `redis`.
    pub fn new(metrics: &Arc<Metrics>, limit: &str, basis: &str) -> Self {
        let decisions = |result| metrics.counter(&RATELIMIT_DECISIONS, &[limit, result, basis]);
        Self {
            allow: decisions("allow"),
            deny: decisions("deny"),
            shadow_deny: decisions("shadow_deny"),
            overflowed: metrics.counter(&RATELIMIT_OVERFLOWED, &[limit]),
            returned: metrics.counter(&RATELIMIT_RETURNED, &[limit]),
            unshared: metrics.counter(&RATELIMIT_UNSHARED, &[limit]),
        }
    }
}

/// The authentication results whose series exist from the start for each provider. Those of other
/// results are created when they first occur.
const RESULTS: [&str; 8] = [
    "granted",
    "nothing_shown",
    "unknown",
    "revoked",
    "expired",
    "disabled",
    "forbidden",
    "stale",
];

/// The metrics of an authentication provider.
#[derive(Debug)]
pub struct ProviderMetrics {
    metrics: Arc<Metrics>,
    provider: Arc<str>,
    pub outcomes: CounterHandle,
    results: CounterSlots<&'static str, 8>,
}

impl ProviderMetrics {
    pub fn new(metrics: &Arc<Metrics>, provider: &str) -> Self {
        for result in RESULTS.iter() {
            metrics.counter(&AUTH_DECISIONS, &[provider, result]);
        }

        Self {
            metrics: metrics.clone(),
            provider: provider.into(),
            outcomes: CounterHandle::default(),
            results: CounterSlots::default(),
        }
    }

    #[inline]
    pub fn count_result(&self, result: &'static str) {
        self.results.add(result, || {
            self.metrics
                .counter(&AUTH_DECISIONS, &[&self.provider, result])
        });
    }
}

/// The metrics of a node that do not depend on its configuration.
#[derive(Debug)]
pub struct NodeMetrics {
    metrics: Arc<Metrics>,
    pub overhead: Arc<Histogram>,
    pub config_applied: Counter,
    pub config_partly: Counter,
    pub config_rejected: Counter,
    pub access_log_dropped: Counter,
    /// Counts the spans that were dropped.
    pub traces_dropped: Counter,
    pub trace_transfers_failed: Counter,
    /// Counts the access log lines that were dropped before they reached a collector.
    pub logs_dropped: Counter,
    pub log_transfers_failed: Counter,
    /// Responses to requests that were for no service.
    responses: ResponseCounters,
    rejections: CounterSlots<ErrorCode, 48>,
    /// The byte counters of each coding, in the order of the variants of [`ContentCoding`].
    compression: [CompressionCounters; ContentCoding::COUNT],
}

/// Bytes of response bodies before and after compression with one coding.
#[derive(Clone, Debug)]
pub struct CompressionCounters {
    pub bytes_in: Counter,
    pub bytes_out: Counter,
}

impl NodeMetrics {
    pub fn new(metrics: &Arc<Metrics>) -> Self {
        // Each counter starts at 0, so that the first occurrence of its code shows as an increase.
        for code in ErrorCode::all() {
            metrics.counter(&REJECTIONS, &[code.as_str()]);
        }

        Self {
            metrics: metrics.clone(),
            overhead: metrics.histogram(&OVERHEAD_TIME, &[]),
            config_applied: metrics.counter(&CONFIG_APPLY, &["applied"]),
            config_partly: metrics.counter(&CONFIG_APPLY, &["partly"]),
            config_rejected: metrics.counter(&CONFIG_APPLY, &["rejected"]),
            responses: ResponseCounters::new(metrics, NO_ROUTE),
            access_log_dropped: metrics.counter(&TELEMETRY_DROPPED, &["access_log"]),
            traces_dropped: metrics.counter(&TELEMETRY_DROPPED, &["traces"]),
            trace_transfers_failed: metrics.counter(&TELEMETRY_TRANSFERS_FAILED, &["traces"]),
            logs_dropped: metrics.counter(&TELEMETRY_DROPPED, &["logs"]),
            log_transfers_failed: metrics.counter(&TELEMETRY_TRANSFERS_FAILED, &["logs"]),
            rejections: CounterSlots::default(),
            compression: std::array::from_fn(|at| {
                let coding = ContentCoding::VARIANTS[at];
                let bytes =
                    |direction| metrics.counter(&COMPRESSION_BYTES, &[coding.name(), direction]);
                CompressionCounters {
                    bytes_in: bytes("in"),
                    bytes_out: bytes("out"),
                }
            }),
        }
    }

    /// Counts a response to a request that was for no service.
    pub fn count_response(&self, status: StatusCode) {
        self.responses.count(status);
    }

    /// Counts a response that the node produced itself.
    pub fn count_rejection(&self, code: ErrorCode) {
        self.rejections
            .add(code, || self.metrics.counter(&REJECTIONS, &[code.as_str()]));
    }

    pub fn compression(&self, coding: ContentCoding) -> &CompressionCounters {
        &self.compression[coding as usize]
    }

    /// Sets which configuration is served.
    pub fn set_config(&self, version: &str, hash: &str) {
        self.metrics.set_info(&CONFIG_INFO, &[version, hash]);
    }

    /// Sets the number of waiting messages for a class of actors, and the fill level of the fullest
    /// mailbox.
    pub fn set_mailboxes(&self, class: &'static str, depth: u64, fill: f64) {
        self.metrics
            .gauge(&ACTOR_MAILBOX_DEPTH, &[class])
            .set(depth as f64);
        self.metrics.gauge(&ACTOR_MAILBOX_FILL, &[class]).set(fill);
    }

    /// Sets the total number of restarts for a class of actors.
    pub fn set_restarts(&self, class: &'static str, reason: &'static str, count: u64) {
        self.metrics
            .counter(&ACTOR_RESTARTS, &[class, reason])
            .raise_to(count);
    }

    /// Sets the expiry of a certificate. A time before 1970 becomes 1970.
    pub fn set_certificate_expiry(&self, name: &str, not_after: SystemTime) {
        let seconds = unix_seconds(not_after);
        self.metrics
            .gauge(&TLS_CERT_NOT_AFTER, &[name])
            .set(seconds as f64);
    }
}

/// A lock-free cache of up to `N` counters, for a key with few different values. Once it is full,
/// the counters of further keys are looked up on each use, which is slower but gives the same
/// counts.
#[derive(Debug)]
struct CounterSlots<K, const N: usize>([OnceLock<(K, Counter)>; N]);

impl<K, const N: usize> Default for CounterSlots<K, N> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| OnceLock::new()))
    }
}

impl<K: Copy + PartialEq, const N: usize> CounterSlots<K, N> {
    fn add(&self, key: K, find: impl Fn() -> Counter) {
        for slot in &self.0 {
            // Another thread may have taken the empty slot for another key. Then the search goes
            // on.
            let (taken_for, counter) = slot.get_or_init(|| (key, find()));
            if *taken_for == key {
                return counter.add(1);
            }
        }

        find().add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{CONNECTIONS_REFUSED, ConnectionEnd, ConnectionRefusal, ListenerMetrics};

    fn request(method: &Method, status: u16) -> CompletedRequest<'_> {
        let status = StatusCode::from_u16(status).expect("a status");
        CompletedRequest {
            method,
            status,
            duration: Duration::from_millis(3),
            bytes_in: 10,
            bytes_out: 200,
        }
    }

    #[test]
    fn a_request_is_counted_by_class_and_by_code() {
        let metrics = Arc::new(Metrics::new(1_000));
        let route = RouteMetrics::new(&metrics, "stock", "/v1/stock/{sku}");
        route.record(request(&Method::GET, 200));
        route.record(request(&Method::GET, 204));
        route.record(request(&Method::from_bytes(b"BREW").expect("a token"), 418));
        route.record(request(&Method::PUT, 799));

        let count = |method, class| {
            metrics
                .histogram(
                    &HTTP_SERVER_REQUEST_DURATION,
                    &["/v1/stock/{sku}", "stock", method, class],
                )
                .snapshot()
                .count()
        };

        assert_eq!(
            (
                count("GET", "2xx"),
                count("_OTHER", "4xx"),
                count("PUT", "5xx")
            ),
            (2, 1, 1)
        );

        let code = |code| metrics.counter(&HTTP_RESPONSES, &["stock", code]).get();
        assert_eq!(
            (code("200"), code("204"), code("418"), code("799")),
            (1, 1, 1, 1)
        );
        assert_eq!(metrics.counter(&HTTP_REQUEST_BYTES, &["stock"]).get(), 40);
        assert_eq!(metrics.counter(&HTTP_RESPONSE_BYTES, &["stock"]).get(), 800);
    }

    #[test]
    fn more_codes_than_slots_are_counted_the_same() {
        let metrics = Arc::new(Metrics::new(10_000));
        let route = RouteMetrics::new(&metrics, "stock", "/");
        for _ in 0..2 {
            for code in 200..260 {
                route.record(request(&Method::GET, code));
            }
        }

        for code in 200..260 {
            assert_eq!(
                metrics
                    .counter(&HTTP_RESPONSES, &["stock", &code.to_string()])
                    .get(),
                2,
                "{code}"
            );
        }
    }

    #[test]
    fn handles_of_the_next_revision_continue_the_counts() {
        let metrics = Arc::new(Metrics::new(1_000));
        for _ in 0..3 {
            RouteMetrics::new(&metrics, "stock", "/").record(request(&Method::GET, 200));
            ServiceMetrics::new(&metrics, "inventory").count_retry(RetryResult::OverBudget);
            ListenerMetrics::new(&metrics, "main").count_refusal(ConnectionRefusal::Resources);
            LimitMetrics::new(&metrics, "partner", "local_only")
                .shadow_deny
                .add(1);
            NodeMetrics::new(&metrics).count_rejection(ErrorCode::LimitExceeded);
        }

        for (family, values) in [
            (&HTTP_RESPONSES, &["stock", "200"][..]),
            (&RETRIES, &["inventory", "over_budget"]),
            (&CONNECTIONS_REFUSED, &["main", "resources"]),
            (
                &RATELIMIT_DECISIONS,
                &["partner", "shadow_deny", "local_only"],
            ),
            (&REJECTIONS, &["E4290"]),
        ] {
            assert_eq!(metrics.counter(family, values).get(), 3, "{}", family.name);
        }
    }

    #[test]
    fn each_reason_has_the_index_of_its_counter() {
        for (index, reason) in ConnectionRefusal::VARIANTS.iter().copied().enumerate() {
            assert_eq!(reason as usize, index, "{}", reason.as_str());
        }
        for (index, reason) in ConnectionEnd::VARIANTS.iter().copied().enumerate() {
            assert_eq!(reason as usize, index, "{}", reason.as_str());
        }
    }

    #[test]
    fn only_the_current_configuration_is_shown() {
        let metrics = Arc::new(Metrics::new(1_000));
        let node = NodeMetrics::new(&metrics);
        node.set_config("1", "a1f3c9");
        node.set_config("2", "b2e4d8");

        let page = metrics.render();
        assert!(
            page.contains("shoal_config_info{version=\"2\",hash=\"b2e4d8\"} 1\n")
                && !page.contains("a1f3c9"),
            "{page}"
        );
    }
}
