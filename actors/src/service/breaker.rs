//! Limits that the endpoints of one service share: requests in flight, when an endpoint is taken
//! out of rotation, and how many may be out at the same time.
//!
//! A [`Breaker`] belongs to a service and is kept across reloads; every [`EndpointState`] of the
//! service refers to it. Only requests use it, so it works without any actor. It counts the
//! endpoints that are out of rotation, and the count is updated in the same step as an endpoint's
//! rotation state.
//!
//! An endpoint can be out of rotation in two ways. An ejected endpoint gets requests only if no
//! other endpoint is left. An endpoint whose breaker is open gets none at all; that happens only if
//! `error_ratio` is configured.

use super::{
    balancer::TriedEndpoints,
    endpoint_state::{EndpointState, FailureRun, InFlightRequest, ReachedThreshold},
};
use arc_swap::ArcSwap;
use cluster::backoff::doubled;
use config::{BreakerPolicy, OutlierPolicy, Ratio};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// Without an outlier policy, earlier ejections are forgotten after this time.
const FORGET: Duration = Duration::from_secs(10);

/// The circuit breaker of one service: the limits on requests in flight and on ejections that all
/// its endpoints share.
#[derive(Debug)]
pub struct Breaker {
    rules: ArcSwap<BreakerRules>,
    // Copies of the rules that nearly every request reads.
    endpoint_max: AtomicU32,
    /// The length of the error ratio's window in milliseconds; zero if no error ratio is
    /// configured.
    error_window_millis: AtomicU32,
    counts: BreakerCounters,
}

/// A breaker's counters and their limits. Requests write them, so they have a cache line of their
/// own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct BreakerCounters {
    in_flight: AtomicU32,
    in_flight_max: AtomicU32,
    waiting: AtomicU32,
    waiting_max: AtomicU32,
    out: AtomicU32,
    out_max: AtomicU32,
}

#[derive(Debug)]
struct BreakerRules {
    breaker: BreakerPolicy,
    outlier: Option<OutlierPolicy>,
}

/// Why a request cannot use an endpoint or the service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum BreakerRefusal {
    /// The endpoint is half-open, and enough requests are testing it.
    HalfOpen,
    /// The endpoint has as many requests in flight as it may have.
    EndpointFull,
    /// The endpoint's breaker is open.
    Open,
    /// The service has as many requests in flight as it may have.
    ServiceFull,
    /// Too many requests of the service wait for a connection.
    WaitingFull,
    NoEndpoint,
}

impl fmt::Display for BreakerRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HalfOpen => "the endpoint's circuit breaker is half-open",
            Self::EndpointFull => "the endpoint has reached its limit of concurrent requests",
            Self::Open => "the endpoint's circuit breaker is open",
            Self::ServiceFull => "the service has reached its limit of concurrent requests",
            Self::WaitingFull => "too many requests are waiting for a connection",
            Self::NoEndpoint => "the service has no endpoints",
        })
    }
}

/// Whether taking an endpoint out of rotation is subject to the limit on how many of a service's
/// endpoints may be ejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EjectionBound {
    Share,
    None,
}

/// Counts one request against a circuit breaker's limit on requests in flight or waiting for a
/// connection, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Permit(Option<(Arc<Breaker>, PermitKind)>);

#[derive(Clone, Copy, Debug)]
enum PermitKind {
    InFlight,
    Waiting,
}

/// Finds an endpoint that admits the request: asks `pick` for one, and for another one while
/// endpoints refuse. `tried` are the endpoints that the request was sent to before.
///
/// If every candidate has refused, a half-open endpoint gets the request despite its limit, because
/// there is no better one. A full or open endpoint does not; then the most important refusal is
/// returned.
pub fn pick_and_admit<'a>(
    tried: TriedEndpoints,
    now: Instant,
    mut pick: impl FnMut(TriedEndpoints) -> Option<usize>,
    load: impl Fn(usize) -> &'a Arc<EndpointState>,
) -> Result<(usize, InFlightRequest), BreakerRefusal> {
    let (mut excluded, mut refused_by) = (tried, TriedEndpoints::default());
    let mut refused: Option<BreakerRefusal> = None;
    loop {
        let Some(endpoint) = pick(excluded) else {
            return Err(refused.unwrap_or(BreakerRefusal::NoEndpoint));
        };

        if refused_by.contains(endpoint) {
            return match refused {
                None | Some(BreakerRefusal::HalfOpen) => {
                    Ok((endpoint, load(endpoint).force_admit(now)))
                }
                Some(refused) => Err(refused),
            };
        }

        match load(endpoint).admit(now) {
            Ok(in_flight) => return Ok((endpoint, in_flight)),
            Err(why) => {
                excluded = excluded.with(endpoint);
                refused_by = refused_by.with(endpoint);
                refused = refused.max(Some(why));
            }
        }
    }
}

impl Breaker {
    pub fn new(breaker: &BreakerPolicy, outlier: Option<&OutlierPolicy>) -> Self {
        let created = Self::with(BreakerRules {
            breaker: breaker.clone(),
            outlier: outlier.cloned(),
        });
        created.reconfigure(breaker, outlier);
        created
    }

    /// A breaker without limits that never takes an endpoint out.
    pub fn unlimited() -> Self {
        let unbounded = BreakerPolicy {
            max_requests: None,
            max_requests_per_endpoint: None,
            max_waiting: u32::MAX,
            errors: None,
            half_open: 1,
        };
        Self::new(&unbounded, None)
    }

    fn with(rules: BreakerRules) -> Self {
        Self {
            rules: ArcSwap::from_pointee(rules),
            endpoint_max: AtomicU32::new(u32::MAX),
            error_window_millis: AtomicU32::new(0),
            counts: BreakerCounters::default(),
        }
    }

    /// Applies new circuit breaker and outlier policies. Endpoints that are out of rotation stay
    /// out for their original time. The maximum number of ejected endpoints changes with the next
    /// [`Breaker::set_endpoints`].
    pub fn reconfigure(&self, breaker: &BreakerPolicy, outlier: Option<&OutlierPolicy>) {
        self.rules.store(Arc::new(BreakerRules {
            breaker: breaker.clone(),
            outlier: outlier.cloned(),
        }));
        self.endpoint_max.store(
            breaker.max_requests_per_endpoint.unwrap_or(u32::MAX),
            Relaxed,
        );

        self.error_window_millis.store(
            breaker
                .errors
                .as_ref()
                .map_or(0, |errors| millis(errors.window)),
            Relaxed,
        );
        self.counts
            .in_flight_max
            .store(breaker.max_requests.unwrap_or(u32::MAX), Relaxed);
        self.counts.waiting_max.store(breaker.max_waiting, Relaxed);
    }

    /// Calculates from the number of endpoints how many may be ejected. Failed requests alone may
    /// eject no more than `max_ejection_percent` of them, must leave `min_healthy`, and must leave
    /// the share `panic`. Below that share the balancer ignores health, so one more ejection would
    /// bring all endpoints back.
    pub fn set_endpoints(&self, endpoints: usize, panic: Ratio) {
        let rules = self.rules.load();
        let out_max = rules.outlier.as_ref().map_or(0, |policy| {
            // Compensates for the rounding of binary fractions, so that a percentage of a whole
            // number is exact.
            const NOISE: f64 = 1e-6;
            let share = (endpoints as f64 * policy.max_ejection_percent.0 + NOISE).floor() as usize;
            let kept = (endpoints as f64 * panic.0 - NOISE).ceil() as usize;
            share.min(endpoints.saturating_sub(kept.max(policy.min_healthy as usize)))
        });
        self.counts
            .out_max
            .store(u32::try_from(out_max).unwrap_or(u32::MAX), Relaxed);
    }

    /// Counts a request of the service until the permit is dropped. Without a limit nothing is
    /// counted.
    pub fn acquire_request(self: &Arc<Self>) -> Result<Permit, BreakerRefusal> {
        self.permit(PermitKind::InFlight)
            .ok_or(BreakerRefusal::ServiceFull)
    }

    /// Counts a request that is about to wait for a connection.
    pub fn acquire_waiting(self: &Arc<Self>) -> Result<Permit, BreakerRefusal> {
        self.permit(PermitKind::Waiting)
            .ok_or(BreakerRefusal::WaitingFull)
    }

    fn permit(self: &Arc<Self>, kind: PermitKind) -> Option<Permit> {
        let (count, max) = self.counts.get(kind);
        let max = max.load(Relaxed);
        if max == u32::MAX {
            return Some(Permit(None));
        }

        count
            .try_update(Relaxed, Relaxed, |count| (count < max).then_some(count + 1))
            .ok()?;
        Some(Permit(Some((Arc::clone(self), kind))))
    }

    /// Returns how many endpoints are out of rotation for any reason, not counting draining ones.
    pub fn endpoints_out(&self) -> u32 {
        self.counts.out.load(Relaxed)
    }

    /// Returns how many endpoints may be taken out of rotation because of failed requests.
    pub fn endpoints_out_max(&self) -> u32 {
        self.counts.out_max.load(Relaxed)
    }

    /// Requests in flight; 0 if there is no limit.
    pub fn in_flight(&self) -> u32 {
        self.counts.in_flight.load(Relaxed)
    }

    /// Requests that wait for a connection; 0 if there is no limit.
    pub fn waiting(&self) -> u32 {
        self.counts.waiting.load(Relaxed)
    }

    pub(super) fn reserve_out_place(&self, bound: EjectionBound) -> bool {
        let max = if bound == EjectionBound::Share {
            self.endpoints_out_max()
        } else {
            u32::MAX
        };

        self.counts
            .out
            .try_update(Relaxed, Relaxed, |out| (out < max).then_some(out + 1))
            .is_ok()
    }

    pub(super) fn release_out_place(&self) {
        self.counts.out.fetch_sub(1, Relaxed);
    }

    pub(super) fn endpoint_max(&self) -> u32 {
        self.endpoint_max.load(Relaxed)
    }

    pub(super) fn error_window_millis(&self) -> u32 {
        self.error_window_millis.load(Relaxed)
    }

    pub(super) fn half_open_max(&self) -> u32 {
        self.rules.load().breaker.half_open
    }

    /// Returns the milliseconds that an endpoint has to stay in rotation for each of its earlier
    /// ejections to be forgotten.
    pub(super) fn forget_after_millis(&self) -> u32 {
        millis(
            self.rules
                .load()
                .outlier
                .as_ref()
                .map_or(FORGET, |policy| policy.interval),
        )
    }

    pub(super) fn reached_threshold(&self, run: FailureRun) -> Option<ReachedThreshold> {
        run.reached_threshold(self.rules.load().outlier.as_ref()?)
    }

    pub(super) fn exceeds_error_ratio(&self, failed: u32, total: u32) -> bool {
        let rules = self.rules.load();
        let Some(errors) = &rules.breaker.errors else {
            return false;
        };
        total >= errors.min_requests && f64::from(failed) >= f64::from(total) * errors.ratio.0
    }

    /// How long an endpoint is out of rotation for the `times`th time in a row, in milliseconds.
    /// For an open breaker the time doubles, for an ejection it grows linearly, as in Envoy.
    /// `random_bits` is random bits for the jitter that is added.
    pub(super) fn out_duration_millis(&self, open: bool, times: u32, random_bits: u64) -> u32 {
        let rules = self.rules.load();
        let (length, jitter) = match (&rules.breaker.errors, &rules.outlier) {
            (Some(errors), _) if open => (
                doubled(errors.open, times.saturating_sub(1), errors.open_max),
                Ratio(0.1),
            ),
            (_, Some(policy)) => (
                policy
                    .base_ejection_time
                    .saturating_mul(times)
                    .min(policy.max_ejection_time),
                policy.max_ejection_time_jitter,
            ),
            // A reload has removed the policy that took the endpoint out, so it is tested at once.
            _ => return 0,
        };

        // An `f64` holds 53 bits.
        let fraction = (random_bits >> 11) as f64 / (1u64 << 53) as f64;
        millis(length.mul_f64(1.0 + jitter.0 * fraction))
    }
}

impl BreakerCounters {
    fn get(&self, kind: PermitKind) -> (&AtomicU32, &AtomicU32) {
        match kind {
            PermitKind::InFlight => (&self.in_flight, &self.in_flight_max),
            PermitKind::Waiting => (&self.waiting, &self.waiting_max),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((breaker, kind)) = &self.0 {
            breaker.counts.get(*kind).0.fetch_sub(1, Relaxed);
        }
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
pub(super) mod tests;
