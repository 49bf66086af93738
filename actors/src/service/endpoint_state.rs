//! The state of one endpoint of a service, in atomics that requests write and the load balancer
//! reads.
//!
//! Latency is a peak-sensitive moving average, as in Finagle and linkerd. A sample above the
//! average replaces it at once; a lower one pulls it down with a time constant of ten seconds.
//! Without requests it falls the same way, so that a slow endpoint is tried again after a while. A
//! failure counts as a sample of at least twice the average: a single one is forgotten within
//! seconds, and several in a row soon cost more than any slow reply.
//!
//! The rotation state says whether the endpoint gets requests. The request that reaches the
//! threshold of consecutive failures ejects the endpoint at once, without any actor. After a time a
//! few requests test the endpoint, and if all succeed it returns to rotation. The service's actor
//! adds the slower signals: health probes and success rates. An operator's drain command is stored
//! here, too.

mod error_window;
mod failure_run;
mod in_flight;
mod latency_average;
mod refusal_share;
mod rotation;
mod status;

pub(super) use self::failure_run::{FailureRun, ReachedThreshold};
pub use self::in_flight::InFlightRequest;

use self::{
    error_window::ErrorWindow,
    latency_average::LatencyAverage,
    refusal_share::RefusalShare,
    rotation::{OutOfRotation, RotationFlag, RotationPhase, RotationState},
};
use super::{
    breaker::{Breaker, BreakerRefusal, EjectionBound},
    verdict::VerdictReason,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// Cost of an endpoint that has requests in flight but has never replied, so that others are
/// preferred.
const FIRST_REPLY_COST: Duration = Duration::from_secs(1);

/// This long after a failure without any request since, an endpoint gets one request regardless of
/// its cost. Otherwise its high cost would keep away the request that could show that it works
/// again.
const RECHECK: Duration = Duration::from_secs(1);

/// Once the balancer's latency average, which includes penalties for failures, is within this
/// factor of the measured latency, the measured average is no longer kept separately.
const SAME_LATENCY: f32 = 1.02;

/// The unit of `since`, the time of an endpoint's last state change, as a power of two in
/// milliseconds: 64 ms. 32 bits then last for eight years.
const SINCE_SHIFT: u32 = 6;

/// The load and rotation state of one endpoint in one service. Every request writes the first of
/// its cache lines; failures also write the others.
#[derive(Debug)]
pub struct EndpointState {
    hot: HotFields,
    cold: ColdFields,
}

#[derive(Debug)]
#[repr(align(64))]
struct HotFields {
    /// The latency that the balancer uses, as a packed [`LatencyAverage`].
    latency: AtomicU64,
    picks: AtomicU64,
    successes: AtomicU64,
    /// Whether the endpoint is in rotation, as a packed [`RotationState`].
    rotation: AtomicU64,
    /// The endpoint's consecutive failures, as a packed [`FailureRun`].
    run: AtomicU64,
    /// The last [`PackedFailure`](super::verdict::PackedFailure), with its time in the upper half.
    failed: AtomicU64,
    in_flight: AtomicU32,
    /// When the rotation state last changed, in units of 64 ms; zero if it never did.
    since: AtomicU32,
    breaker: Arc<Breaker>,
}

#[derive(Debug)]
#[repr(align(64))]
struct ColdFields {
    epoch: Instant,
    server_errors: AtomicU64,
    gateway_failures: AtomicU64,
    connects: AtomicU64,
    timeouts: AtomicU64,
    resets: AtomicU64,
    /// The counts for the breaker's error ratio, as a packed [`ErrorWindow`].
    window: AtomicU64,
    /// The [`LatencyAverage`] of actual response times, kept while penalties for failures inflate
    /// the balancer's average. Otherwise it is zero.
    measured: AtomicU64,
    refusals: RefusalShare,
    /// The number of successes when the endpoint was last found silent. It counts as silent until
    /// that number changes.
    silent_at: AtomicU64,
}

/// Outcomes of the requests to an endpoint. A request that was tried at several endpoints counts
/// once at each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct RequestCounts {
    /// Requests sent, whatever their outcome.
    pub picks: u64,
    /// Replies with a status below 500.
    pub successes: u64,
    /// Replies with a status of 500 or above, except 502, 503 and 504, or with gRPC's `UNKNOWN`,
    /// `INTERNAL` or `DATA_LOSS`.
    pub server_errors: u64,
    /// Replies with the status 502, 503 or 504, or with gRPC's `UNAVAILABLE`.
    pub gateway_failures: u64,
    /// Requests for which no connection could be made.
    pub connects: u64,
    /// Requests without a reply in time.
    pub timeouts: u64,
    /// Requests whose connection was reset or whose reply was not valid HTTP.
    pub resets: u64,
}

impl RequestCounts {
    pub fn failures(&self) -> u64 {
        self.server_errors + self.gateway_failures + self.connects + self.timeouts + self.resets
    }

    pub fn outcomes(&self) -> u64 {
        self.successes + self.failures()
    }
}

impl EndpointState {
    /// Creates an endpoint's state without breaker limits. `epoch` must not be later than any
    /// instant that is passed in.
    pub fn new(epoch: Instant) -> Self {
        Self::with_breaker(Arc::new(Breaker::unlimited()), epoch)
    }

    /// Creates the state of an endpoint of the service to which `breaker` belongs.
    pub fn with_breaker(breaker: Arc<Breaker>, epoch: Instant) -> Self {
        let zero = || AtomicU64::new(0);
        Self {
            hot: HotFields {
                latency: zero(),
                picks: zero(),
                successes: zero(),
                rotation: zero(),
                run: zero(),
                failed: zero(),
                in_flight: AtomicU32::new(0),
                since: AtomicU32::new(0),
                breaker,
            },
            cold: ColdFields {
                epoch,
                server_errors: zero(),
                gateway_failures: zero(),
                connects: zero(),
                timeouts: zero(),
                resets: zero(),
                window: zero(),
                measured: zero(),
                refusals: RefusalShare::default(),
                silent_at: AtomicU64::new(u64::MAX),
            },
        }
    }

    /// Returns the circuit breaker that the endpoint shares with the other endpoints of its
    /// service.
    pub fn breaker(&self) -> &Arc<Breaker> {
        &self.hot.breaker
    }

    /// Admits a request if the endpoint may take one. The request counts as in flight until the
    /// result is dropped.
    ///
    /// Ejected, unhealthy and draining endpoints admit requests, too: a balancer picks them only if
    /// there is no better one.
    pub fn admit(self: &Arc<Self>, now: Instant) -> Result<InFlightRequest, BreakerRefusal> {
        let round = match self.rotation() {
            state if state.is_free() => 0,
            state => self.reserve_trial(state, self.stamp(now))?,
        };

        let (in_flight, before) = self.enter(round, now);
        if before >= self.hot.breaker.endpoint_max() {
            return Err(BreakerRefusal::EndpointFull);
        }

        self.hot.picks.fetch_add(1, Relaxed);
        Ok(in_flight)
    }

    /// Admits a request whatever the state of the endpoint.
    pub fn force_admit(self: &Arc<Self>, now: Instant) -> InFlightRequest {
        self.hot.picks.fetch_add(1, Relaxed);
        self.enter(0, now).0
    }

    /// Counts a request to the endpoint as in flight. Returns its guard, and how many requests were
    /// in flight before. `round` identifies the half-open trial that the request belongs to, or
    /// is 0.
    fn enter(self: &Arc<Self>, round: u32, now: Instant) -> (InFlightRequest, u32) {
        let before = self.hot.in_flight.fetch_add(1, Relaxed);
        let recheck = self.is_in_doubt(before, now);
        (
            InFlightRequest {
                load: Arc::clone(self),
                started_at: now,
                recheck,
                trial_round: AtomicU32::new(round),
                ended_run: AtomicU64::new(0),
            },
            before,
        )
    }

    /// Reserves one of the slots for requests that test a half-open endpoint. Returns the round of
    /// the trial, or zero if the endpoint is not half-open.
    #[cold]
    fn reserve_trial(&self, state: RotationState, stamp: u32) -> Result<u32, BreakerRefusal> {
        match state.phase(stamp) {
            RotationPhase::In | RotationPhase::Out(OutOfRotation::Ejected) => Ok(0),
            RotationPhase::Out(OutOfRotation::Open) => Err(BreakerRefusal::Open),
            RotationPhase::HalfOpen(out) => {
                let half_open = self.hot.breaker.half_open_max();
                match self.change(EjectionBound::None, |state| {
                    state.with_trial(stamp, half_open)
                }) {
                    Some(after) => Ok(after.stamp()),
                    None if out == OutOfRotation::Open => Err(BreakerRefusal::Open),
                    None => Err(BreakerRefusal::HalfOpen),
                }
            }
        }
    }

    pub fn in_flight(&self) -> u32 {
        self.hot.in_flight.load(Relaxed)
    }

    /// Requests ever sent to the endpoint, including retries.
    pub fn picks(&self) -> u64 {
        self.hot.picks.load(Relaxed)
    }

    /// The average of the times that requests took, for operators; zero if the endpoint has never
    /// replied.
    pub fn measured_latency(&self, now: Instant) -> Duration {
        Duration::from_nanos(self.measured_average().at(self.stamp(now)) as u64)
    }

    /// The average latency for the balancer, in which failures count as slow replies; zero if the
    /// endpoint has never replied.
    pub fn latency(&self, now: Instant) -> Duration {
        Duration::from_nanos(self.average().at(self.stamp(now)) as u64)
    }

    pub fn request_counts(&self) -> RequestCounts {
        RequestCounts {
            picks: self.picks(),
            successes: self.hot.successes.load(Relaxed),
            server_errors: self.cold.server_errors.load(Relaxed),
            gateway_failures: self.cold.gateway_failures.load(Relaxed),
            connects: self.cold.connects.load(Relaxed),
            timeouts: self.cold.timeouts.load(Relaxed),
            resets: self.cold.resets.load(Relaxed),
        }
    }

    /// Whether the balancer prefers the endpoint: it is in rotation, or half-open with room for
    /// another trial request.
    pub fn is_eligible(&self, now: Instant) -> bool {
        let state = self.rotation();
        state.is_free() || state.is_eligible(self.stamp(now), self.hot.breaker.half_open_max())
    }

    /// Whether the endpoint counts towards the capacity of its failover level. Unlike
    /// [`EndpointState::is_eligible`], this does not depend on how many trial requests a half-open
    /// endpoint has admitted.
    pub fn is_serving(&self, now: Instant) -> bool {
        let state = self.rotation();
        state.is_free() || state.is_serving(self.stamp(now))
    }

    /// Stores whether the endpoint passes its health probes. An endpoint that becomes healthy
    /// starts without its earlier failures.
    pub fn set_healthy(&self, healthy: bool, now: Instant) {
        self.set_flag(RotationFlag::Unhealthy, !healthy, now);
    }

    /// Makes a new endpoint wait for its first passed probe.
    pub fn await_probe(&self) {
        self.change(EjectionBound::None, |state| {
            state.flagged(RotationFlag::Unproven, true)
        });
    }

    /// Ends the wait for the first passed probe. An endpoint's slow start begins again.
    pub(super) fn mark_proven(&self, now: Instant) {
        let changed = self.change(EjectionBound::None, |state| {
            state.flagged(RotationFlag::Unproven, false)
        });
        if changed.is_some() && self.hot.since.load(Relaxed) > 0 {
            self.mark_changed(now);
        }
    }

    /// Publishes an operator's command to send no more requests to the endpoint.
    pub fn set_draining(&self, draining: bool, now: Instant) {
        self.set_flag(RotationFlag::Draining, draining, now);
    }

    /// Stores whether the configuration drains the endpoint. Balancers know that from the
    /// configuration; here it only keeps the endpoint from being counted among those that are out.
    pub(super) fn set_withdrawn(&self, withdrawn: bool) {
        self.change(EjectionBound::None, |state| {
            state.flagged(RotationFlag::Withdrawn, withdrawn)
        });
    }

    /// Marks the endpoint as newly added to its service, so that its share can grow slowly.
    pub fn mark_new(&self, now: Instant) {
        self.change(EjectionBound::None, |state| {
            state.flagged(RotationFlag::Retired, false)
        });
        self.hot.since.store(self.since_units(now), Relaxed);
    }

    /// Marks the endpoint as removed from its service. It no longer counts against the maximum of
    /// endpoints out of rotation, and its requests in flight continue.
    pub fn retire(&self) {
        self.change(EjectionBound::None, |state| {
            state.flagged(RotationFlag::Retired, true)
        });
    }

    /// Ejects the endpoint unless too many are out already. Returns whether it did. `random_bits`
    /// selects the jitter.
    pub fn eject(&self, reason: VerdictReason, random_bits: u64, now: Instant) -> bool {
        self.take_out(
            OutOfRotation::Ejected,
            reason,
            EjectionBound::Share,
            random_bits,
            now,
        )
    }

    /// Records that the endpoint has stopped responding on an open connection. That ejects it like
    /// a run of timeouts, because callers may give up before any timeout.
    pub fn record_silence(&self, now: Instant) {
        self.cold
            .silent_at
            .store(self.hot.successes.load(Relaxed), Relaxed);
        if let Some(reached) = self.hot.breaker.reached_threshold(FailureRun(u64::MAX)) {
            self.eject(reached.why, self.random_bits(now), now);
        }
    }

    fn is_silent(&self) -> bool {
        self.cold.silent_at.load(Relaxed) == self.hot.successes.load(Relaxed)
    }

    /// Ends an ejection early, so that requests may test the endpoint. Returns whether it was
    /// ejected.
    pub fn end_ejection(&self, now: Instant) -> bool {
        let stamp = self.stamp(now);
        self.change(EjectionBound::None, |state| state.half_opened(stamp))
            .inspect(|_| self.mark_changed(now))
            .is_some()
    }

    /// Puts the endpoint back into rotation without a test, after an ejection or an open breaker.
    /// Returns whether it was out.
    pub fn restore(&self, now: Instant) -> bool {
        let stamp = self.stamp(now);
        let restored = self
            .change(EjectionBound::None, |state| state.restored(stamp))
            .is_some();
        if restored {
            self.forget_failures(0.0, now);
        }
        restored
    }

    /// The cost of sending one more request here: the latency, multiplied by the number of requests
    /// in flight per `share` of the traffic, plus one. An endpoint that has never replied costs
    /// nothing until it has one request in flight, and much from then on. One that is waiting to be
    /// tested costs nothing.
    pub(super) fn cost(&self, share: f64, now: Instant) -> f64 {
        let (in_flight, average) = (self.in_flight(), self.average());
        if !self.rotation().is_free() && self.is_half_open(now) || self.is_in_doubt(in_flight, now)
        {
            return 0.0;
        }

        let nanos = match average.nanos {
            0.0 if in_flight == 0 => 0.0,
            0.0 => FIRST_REPLY_COST.as_nanos() as f64,
            _ => f64::from(average.at(self.stamp(now))),
        };

        nanos * (f64::from(in_flight) / share + 1.0)
    }

    /// Whether this endpoint answers so many more requests with 4xx than `other` that its lower
    /// balancing cost is misleading.
    pub(super) fn refuses_more_than(&self, other: &Self) -> bool {
        self.cold.refusals.exceeds(&other.cold.refusals) && !other.is_failing()
    }

    /// Whether the endpoint is half-open and has room for another trial request.
    fn is_half_open(&self, now: Instant) -> bool {
        let (state, stamp) = (self.rotation(), self.stamp(now));
        matches!(state.phase(stamp), RotationPhase::HalfOpen(_))
            && state.is_eligible(stamp, self.hot.breaker.half_open_max())
    }

    /// Whether the endpoint's last request failed at least `RECHECK` ago and none is in flight, so
    /// that the next request tests it again.
    fn is_in_doubt(&self, in_flight: u32, now: Instant) -> bool {
        if self.hot.run.load(Relaxed) == 0 || in_flight > 0 {
            return false;
        }
        let last = (self.hot.failed.load(Relaxed) >> 32) as u32;
        u128::from(self.stamp(now).wrapping_sub(last)) >= RECHECK.as_millis()
    }

    /// Marks the endpoint as healthy or unhealthy. The change is dated to the instant from which
    /// the endpoint's timestamps count.
    #[cfg(test)]
    pub(super) fn set_eligible(&self, eligible: bool) {
        self.set_healthy(eligible, self.cold.epoch);
    }

    fn set_flag(&self, set_flag: RotationFlag, is_set: bool, now: Instant) {
        if self
            .change(EjectionBound::None, |state| state.flagged(set_flag, is_set))
            .is_some()
        {
            if is_set {
                self.mark_changed(now)
            } else {
                self.forget_failures(0.0, now)
            }
        }
    }

    fn take_out(
        &self,
        out: OutOfRotation,
        reason: VerdictReason,
        bound: EjectionBound,
        random_bits: u64,
        now: Instant,
    ) -> bool {
        let (stamp, breaker) = (self.stamp(now), &self.hot.breaker);
        let length =
            |times| breaker.out_duration_millis(out == OutOfRotation::Open, times, random_bits);
        let taken = self
            .change(bound, |state| {
                state.taken_out(out, reason, stamp, breaker.forget_after_millis(), length)
            })
            .is_some();

        if taken {
            self.hot.run.store(0, Relaxed);
            self.cold.window.store(0, Relaxed);
            self.mark_changed(now);
        }

        taken
    }

    /// Atomically replaces the endpoint's rotation state by the result of `next`, and updates the
    /// service's count of endpoints out of rotation. Returns `None` if nothing changes, or if that
    /// count is at the maximum that `bound` applies.
    fn change(
        &self,
        bound: EjectionBound,
        next: impl Fn(RotationState) -> Option<RotationState>,
    ) -> Option<RotationState> {
        let breaker = &self.hot.breaker;
        let mut before = self.rotation();
        loop {
            let after = next(before)?;
            let takes_place = after.is_counted() && !before.is_counted();
            if takes_place && !breaker.reserve_out_place(bound) {
                return None;
            }

            match self
                .hot
                .rotation
                .compare_exchange_weak(before.0, after.0, Relaxed, Relaxed)
            {
                Ok(_) => {
                    if before.is_counted() && !after.is_counted() {
                        breaker.release_out_place();
                    }
                    return Some(after);
                }
                Err(current) => {
                    if takes_place {
                        breaker.release_out_place();
                    }
                    before = RotationState(current);
                }
            }
        }
    }

    /// Resets the endpoint's consecutive failure counts, and restarts its latency average at
    /// `nanos` nanoseconds.
    fn forget_failures(&self, nanos: f32, now: Instant) {
        self.hot.run.store(0, Relaxed);
        self.restart_latency(nanos, now);
        self.mark_changed(now);
    }

    fn restart_latency(&self, nanos: f32, now: Instant) {
        self.hot
            .latency
            .store(LatencyAverage::new(nanos, self.stamp(now)).pack(), Relaxed);
        self.cold.measured.store(0, Relaxed);
    }

    /// Adds a request's real latency to the measured average, which is kept separately while
    /// penalties for failures inflate the balancer's average. Of concurrent samples one may be
    /// lost.
    #[cold]
    fn observe_measured(&self, nanos: f32, now: Instant) -> LatencyAverage {
        let measured = self
            .measured_average()
            .observe(nanos.max(1.0), self.stamp(now));
        self.cold.measured.store(measured.pack(), Relaxed);
        measured
    }

    /// Adds the latency of a request that did not fail to the endpoint's moving averages.
    fn observe_latency(&self, nanos: f32, now: Instant) {
        self.observe(|_| nanos, now);
        if self.cold.measured.load(Relaxed) != 0
            && self.average().nanos <= self.observe_measured(nanos, now).nanos * SAME_LATENCY
        {
            self.cold.measured.store(0, Relaxed);
        }
    }

    fn measured_average(&self) -> LatencyAverage {
        match self.cold.measured.load(Relaxed) {
            0 => self.average(),
            word => LatencyAverage::unpack(word),
        }
    }

    fn mark_changed(&self, now: Instant) {
        self.hot.since.store(self.since_units(now), Relaxed);
    }

    fn observe(&self, sample: impl Fn(LatencyAverage) -> f32, now: Instant) {
        let stamp = self.stamp(now);
        let update = |word| {
            let average = LatencyAverage::unpack(word);
            let next = average.observe(sample(average), stamp);
            (next != average).then_some(next.pack())
        };

        // Fails only if there is nothing to change.
        let _ = self.hot.latency.try_update(Relaxed, Relaxed, update);
    }

    /// Counts an outcome for the breaker's error ratio, and opens the breaker if a failure makes
    /// the ratio too high.
    fn count_for_error_ratio(&self, failed: bool, now: Instant) {
        let length = self.hot.breaker.error_window_millis();
        if length == 0 {
            return;
        }

        let stamp = self.stamp(now);
        let update = |word| Some(ErrorWindow(word).with_outcome(failed, stamp, length).0);

        // Cannot fail: the closure always returns a value. The result is the previous window.
        let before = self
            .cold
            .window
            .try_update(Relaxed, Relaxed, update)
            .unwrap_or_default();
        let window = ErrorWindow(before).with_outcome(failed, stamp, length);
        if failed
            && self
                .hot
                .breaker
                .exceeds_error_ratio(window.failed(), window.total())
        {
            self.take_out(
                OutOfRotation::Open,
                VerdictReason::ErrorRatio,
                EjectionBound::None,
                self.random_bits(now),
                now,
            );
        }
    }

    /// Removes a success from the circuit breaker's error ratio, so that a request which fails
    /// after its response head counts once.
    fn revoke_for_error_ratio(&self) {
        // Fails only if the window has no success.
        let _ = self.cold.window.try_update(Relaxed, Relaxed, |word| {
            Some(ErrorWindow(word).without_success()?.0)
        });
    }

    /// Pseudo-random bits for the jitter. Nodes start at different instants, so their values are
    /// unrelated.
    fn random_bits(&self, now: Instant) -> u64 {
        const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
        (now.saturating_duration_since(self.cold.epoch).as_nanos() as u64).wrapping_mul(GOLDEN)
    }

    fn average(&self) -> LatencyAverage {
        LatencyAverage::unpack(self.hot.latency.load(Relaxed))
    }

    fn rotation(&self) -> RotationState {
        RotationState(self.hot.rotation.load(Relaxed))
    }

    fn stamp(&self, now: Instant) -> u32 {
        now.saturating_duration_since(self.cold.epoch).as_millis() as u32
    }

    fn since_units(&self, now: Instant) -> u32 {
        let millis = now.saturating_duration_since(self.cold.epoch).as_millis();

        // Zero means never.
        u32::try_from(millis >> SINCE_SHIFT)
            .unwrap_or(u32::MAX)
            .max(1)
    }
}

impl Drop for EndpointState {
    fn drop(&mut self) {
        if self.rotation().is_counted() {
            self.hot.breaker.release_out_place();
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
