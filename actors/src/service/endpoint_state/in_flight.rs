//! Tracks a request in flight to an endpoint, and updates the endpoint's state with the outcome.

use super::{EjectionBound, EndpointState, FailureRun, OutOfRotation, RotationPhase};
use crate::service::verdict::{EndpointFailure, GrpcFailure, PackedFailure};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The least latency that a failed request counts as for load balancing.
const FAILURE_MIN: Duration = Duration::from_millis(10);
/// The cap up to which each failed request doubles an endpoint's average latency. A request that
/// took longer counts with its real time.
const FAILURE_MAX: Duration = Duration::from_secs(10);

/// A request in flight to an endpoint. It ends when it is dropped. A request that is dropped
/// without an outcome, because its caller has gone, counts neither for the endpoint nor against it.
#[derive(Debug)]
pub struct InFlightRequest {
    pub(super) load: Arc<EndpointState>,
    pub(super) started_at: Instant,
    /// Whether the request was sent to find out if an endpoint whose last request failed still
    /// fails.
    pub(super) recheck: bool,
    /// The round of the half-open test that the request belongs to; zero if there is none, or if
    /// its outcome has been counted.
    pub(super) trial_round: AtomicU32,
    /// The endpoint's packed consecutive failure counts that this request's success has reset, plus
    /// one; zero if it has not succeeded.
    pub(super) ended_run: AtomicU64,
}

impl EndpointFailure {
    /// Whether a status is a failure of the server. Any caller can provoke 501 and 505, by an
    /// unknown method or version.
    #[inline]
    pub fn is_status(status: u16) -> bool {
        status >= 500 && status != 501 && status != 505
    }
}

impl InFlightRequest {
    /// Counts the reply when its head arrives. The request stays in flight until the body ends.
    pub fn record_response(&self, status: u16, now: Instant) {
        if EndpointFailure::is_status(status) {
            return self.record_failure(EndpointFailure::Status(status), now);
        }

        let load = &*self.load;
        load.hot.successes.fetch_add(1, Relaxed);
        load.cold.refusals.count(status >= 400);

        // At least one nanosecond, because zero means that the latency is unknown.
        // By way of 64 bits, because a conversion of 128 is a call of a function.
        let latency =
            (now.saturating_duration_since(self.started_at).as_nanos() as u64 as f32).max(1.0);
        if self.is_trial() {
            self.record_trial_success(latency, now);
        } else {
            load.observe_latency(latency, now);
        }

        // Load first, so that nothing is written while there are no failures.
        let run = load.hot.run.load(Relaxed);
        if run != 0 {
            load.hot.run.store(0, Relaxed);
        }

        self.ended_run.store(run.saturating_add(1), Relaxed);
        load.count_for_error_ratio(false, now);
    }

    /// Counts a failure: no connection, no reply in time, a reset, or a status that blames the
    /// endpoint. Revokes an earlier success of the same request, if the reply breaks off after its
    /// head or ends with such a status.
    #[cold]
    pub fn record_failure(&self, failure: EndpointFailure, now: Instant) {
        let load = &*self.load;
        let stamp = load.stamp(now);
        let counter = match failure {
            EndpointFailure::Status(502..=504)
            | EndpointFailure::Grpc(GrpcFailure::Unavailable) => &load.cold.gateway_failures,
            EndpointFailure::Status(_) | EndpointFailure::Grpc(_) => &load.cold.server_errors,
            EndpointFailure::Connect => &load.cold.connects,
            EndpointFailure::Timeout => &load.cold.timeouts,
            EndpointFailure::Reset => &load.cold.resets,
        };

        counter.fetch_add(1, Relaxed);
        let revoked = self.ended_run.swap(0, Relaxed).checked_sub(1);
        if revoked.is_some() {
            load.hot.successes.fetch_sub(1, Relaxed);
            load.revoke_for_error_ratio();
        }

        let ended_run = revoked.unwrap_or(0);
        load.hot.failed.store(
            u64::from(stamp) << 32 | u64::from(PackedFailure::from_failure(failure).0),
            Relaxed,
        );

        // The age of a stream that ends with a status is no time that anything has waited for.
        let is_stream = revoked.is_some() && matches!(failure, EndpointFailure::Grpc(_));
        let waited = if is_stream {
            Duration::ZERO
        } else {
            now.saturating_duration_since(self.started_at)
        };

        load.observe_measured(waited.as_nanos() as f32, now);
        let latency = waited.max(FAILURE_MIN).as_nanos() as f32;
        load.observe(
            |average| {
                latency
                    .max(2.0 * average.at(stamp))
                    .min(latency.max(FAILURE_MAX.as_nanos() as f32))
            },
            now,
        );

        let breaker = &load.hot.breaker;
        if let Some(round) = self.take_trial_round() {
            let length = |out, times| {
                breaker.out_duration_millis(
                    out == OutOfRotation::Open,
                    times,
                    load.random_bits(now),
                )
            };

            if load
                .change(EjectionBound::None, |state| {
                    state.failed(round, stamp, length)
                })
                .is_some()
            {
                load.mark_changed(now);
            }

            return;
        }

        let next =
            |run: u64| FailureRun(if run == 0 { ended_run } else { run }).with_failure(failure);

        // Cannot fail: the closure always returns a value. The result is the previous run.
        let before = load
            .hot
            .run
            .try_update(Relaxed, Relaxed, |run| Some(next(run).0))
            .unwrap_or_default();

        if let Some(reached) = breaker.reached_threshold(next(before)) {
            let bound = if reached.unreachable {
                EjectionBound::None
            } else {
                EjectionBound::Share
            };

            load.take_out(
                OutOfRotation::Ejected,
                reached.why,
                bound,
                load.random_bits(now),
                now,
            );
        }

        load.count_for_error_ratio(true, now);
    }

    /// Counts a request that was given up before its reply, for a reason that is not the
    /// endpoint's. The reply would have taken at least this long. Otherwise an endpoint that hangs
    /// would keep its low latency, and be preferred. At a silent endpoint it is a failure.
    #[cold]
    pub fn record_abandoned(&self, now: Instant) {
        if self.load.is_silent() {
            return self.record_failure(EndpointFailure::Timeout, now);
        }

        let waited = now.saturating_duration_since(self.started_at);
        if waited > self.load.latency(now) {
            self.load.observe(|_| waited.as_nanos() as f32, now);
        }
    }

    /// Whether the request tests if a failing endpoint has recovered. A failure of such a request
    /// should not reach the client.
    pub fn is_trial(&self) -> bool {
        self.recheck || self.trial_round.load(Relaxed) != 0
    }

    pub fn load(&self) -> &Arc<EndpointState> {
        &self.load
    }

    /// Counts a successful trial request. Once the endpoint is back in rotation, its latency
    /// average restarts without the penalties for its failures.
    #[cold]
    fn record_trial_success(&self, latency: f32, now: Instant) {
        let load = &*self.load;
        let stamp = load.stamp(now);

        match self.take_trial_round() {
            Some(round) => {
                let half_open = load.hot.breaker.half_open_max();
                let after = load.change(EjectionBound::None, |state| {
                    state.passed(round, half_open, stamp)
                });
                if after.is_some_and(|state| state.phase(stamp) == RotationPhase::In) {
                    load.forget_failures(latency, now);
                }
            }
            None => load.restart_latency(latency, now),
        }
    }

    /// Returns the round of half-open trials that this request belongs to, if any. Only the first
    /// call does, so that the outcome is counted once.
    fn take_trial_round(&self) -> Option<u32> {
        match self.trial_round.load(Relaxed) {
            0 => None,
            round => {
                self.trial_round.store(0, Relaxed);
                Some(round)
            }
        }
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        self.load.hot.in_flight.fetch_sub(1, Relaxed);

        // Without the current time, the round's own time is used. The state ignores it if another
        // round has begun.
        if let Some(round) = self.take_trial_round() {
            self.load
                .change(EjectionBound::None, |state| state.abandoned(round, round));
        }
    }
}
