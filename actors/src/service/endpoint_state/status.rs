//! The state of an endpoint as operators see it, with ages instead of instants.

use super::{EndpointState, OutOfRotation, RotationFlag, RotationPhase, SINCE_SHIFT};
use crate::service::verdict::{EndpointFailure, EndpointVerdict, PackedFailure, VerdictReason};
use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

impl EndpointState {
    pub fn verdict(&self, now: Instant) -> EndpointVerdict {
        let state = self.rotation();
        match state.phase(self.stamp(now)) {
            _ if state.has(RotationFlag::Draining) => EndpointVerdict::Draining,
            _ if state.has(RotationFlag::Unhealthy) => EndpointVerdict::Unhealthy,
            RotationPhase::Out(OutOfRotation::Open) => EndpointVerdict::Open,
            RotationPhase::Out(OutOfRotation::Ejected) => EndpointVerdict::Ejected,
            RotationPhase::HalfOpen(_) => EndpointVerdict::HalfOpen,
            RotationPhase::In => EndpointVerdict::Healthy,
        }
    }

    /// Returns why the endpoint is draining, unhealthy or ejected, or why its breaker has opened;
    /// `None` if it is healthy.
    pub fn verdict_reason(&self) -> Option<VerdictReason> {
        let state = self.rotation();
        match () {
            () if state.has(RotationFlag::Draining) => Some(VerdictReason::DrainByHand),
            () if state.has(RotationFlag::Unhealthy) => Some(VerdictReason::Probes),
            () => state.why(),
        }
    }

    /// Returns how long the endpoint has had its status (healthy, ejected and so on), to within
    /// 64 ms; `None` if that never changed.
    pub fn unchanged_for(&self, now: Instant) -> Option<Duration> {
        let (state, stamp) = (self.rotation(), self.stamp(now));
        let since = self.hot.since.load(Relaxed);
        if let (EndpointVerdict::HalfOpen, RotationPhase::HalfOpen(_)) =
            (self.verdict(now), state.phase(stamp))
        {
            return Some(Duration::from_millis(u64::from(
                stamp.wrapping_sub(state.stamp()),
            )));
        }

        (since > 0).then(|| {
            Duration::from_millis(
                u64::from(self.since_units(now).saturating_sub(since)) << SINCE_SHIFT,
            )
        })
    }

    /// How long the endpoint has been in rotation since it was last out or was added, to within
    /// 64 ms. `None` if it is not in rotation, or always was. Slow start uses this.
    pub fn in_rotation_for(&self, now: Instant) -> Option<Duration> {
        let since = self.hot.since.load(Relaxed);
        let in_since = since > 0 && self.rotation().is_free();
        in_since.then(|| {
            Duration::from_millis(
                u64::from(self.since_units(now).saturating_sub(since)) << SINCE_SHIFT,
            )
        })
    }

    /// Whether probes consider the endpoint healthy.
    pub fn is_healthy(&self) -> bool {
        !self.rotation().has(RotationFlag::Unhealthy)
    }

    /// Whether the endpoint is new and has yet to pass a probe. Until then, it gets requests only if
    /// no other endpoint can serve.
    pub fn is_unproven(&self) -> bool {
        self.rotation().has(RotationFlag::Unproven)
    }

    /// Whether the endpoint was removed from its service.
    pub fn is_retired(&self) -> bool {
        self.rotation().has(RotationFlag::Retired)
    }

    /// Whether an operator drains the endpoint.
    pub fn is_draining(&self) -> bool {
        self.rotation().has(RotationFlag::Draining)
    }

    /// Whether an operator or the configuration drains the endpoint.
    pub fn is_leaving(&self) -> bool {
        self.is_draining() || self.rotation().has(RotationFlag::Withdrawn)
    }

    /// Returns the time until the endpoint gets trial requests; `None` unless it is ejected or its
    /// breaker is open.
    pub fn out_for(&self, now: Instant) -> Option<Duration> {
        let (state, stamp) = (self.rotation(), self.stamp(now));
        match state.phase(stamp) {
            RotationPhase::Out(_) => Some(Duration::from_millis(u64::from(
                state.stamp().wrapping_sub(stamp),
            ))),
            _ => None,
        }
    }

    /// Ejections in a row.
    pub fn consecutive_ejections(&self, now: Instant) -> u32 {
        self.rotation()
            .times(self.stamp(now), self.hot.breaker.forget_after_millis())
    }

    /// The last failure and its age. The age is wrong after 49 days.
    pub fn last_failure(&self, now: Instant) -> Option<(EndpointFailure, Duration)> {
        let word = self.hot.failed.load(Relaxed);
        let failure = PackedFailure(word as u32).failure()?;
        Some((
            failure,
            Duration::from_millis(u64::from(self.stamp(now).wrapping_sub((word >> 32) as u32))),
        ))
    }

    /// Whether the last request failed.
    pub fn is_failing(&self) -> bool {
        self.hot.run.load(Relaxed) != 0
    }
}
