//! Estimates the capacity of an overloaded service, and limits its load to that capacity.
//!
//! While requests are queueing at a service, its response rate equals its capacity. Capacity times
//! the target latency gives the target number of requests in flight. Requests are admitted at the
//! response rate, adjusted up or down to bring the number in flight to that target.

use super::window::{Measurement, approach};
use cluster::load::LoadLimit;

/// The least time, in seconds, over which load shedding brings a service's number of requests in
/// flight to its target.
const CORRECTION: f64 = 0.4;

/// For a service with a low capacity, a correction of its number of requests in flight is spread
/// over the time for this many requests. Otherwise each request would change which callers are
/// refused.
const CORRECTION_SAMPLES: f64 = 20.0;

/// How far the share of abandoned requests may exceed the usual share before the service is assumed
/// to have a queue of them.
const GIVEN_UP_MAX: f64 = 0.15;

/// The share of its estimated capacity that a service loses per second while it has a queue of
/// abandoned requests.
const UNSEEN_QUEUE_LOSS: f64 = 0.1;

/// The time constant, in seconds, with which that queue shrinks while the service gets no requests.
const UNSEEN_QUEUE_LASTS: f64 = 5.0;

/// An overloaded service's estimated capacity is a moving average over about this many requests.
const CAPACITY_SAMPLES: f64 = 80.0;

/// The factor by which a service's estimated capacity grows after a window in which it has answered
/// all admitted requests without a queue.
const GROWTH: f64 = 1.1;

/// While an overloaded service's latency is not above the overload threshold, its estimated
/// capacity stays at least this share of its highest recent response rate.
const SHARE_KEPT: f64 = 0.65;

/// The time constant, in seconds, with which a service's highest recent response rate decays.
const FORGET: f64 = 20.0;

/// The seconds between two trials that halve the requests in flight to see whether the service gets
/// faster.
const TRY_INTERVAL: f64 = 30.0;

/// The seconds until the first test that halves a service's requests in flight to see whether it
/// responds faster, if its baseline latency may have been learned during overload.
const TRY_SOON: f64 = 1.5;

/// For this many seconds, nodes that no longer report may still be sending requests to the service
/// from across a partition.
const UNHEARD_FOR: f64 = 300.0;

/// The number of latency samples that are collected before an overloaded service's baseline latency
/// is revised.
const EVIDENCE_SAMPLES: f64 = 40.0;

#[derive(Debug)]
pub(super) struct Limiting {
    /// The estimated capacity of the service, in requests per second.
    capacity: f64,
    /// The target latency in seconds. Multiplied by `capacity`, it gives the number of requests to
    /// keep in flight.
    target: f64,
    /// The most requests per second that the service has answered lately.
    answered_max: f64,
    /// Seconds until the limit of requests in flight is halved for a moment, to test whether the
    /// service then responds faster. It is zero or negative during that test.
    until_try: f64,
    /// The latency measurements summed over the current test at half the load, or since the
    /// service's latency has been above its target.
    evidence: Measurement,
    /// The share of requests that were abandoned in the last measurement window.
    given_up: f64,
    /// The share of requests that are abandoned when the service has no queue.
    usual_given_up: f64,
    /// The seconds left of [`UNHEARD_FOR`], in which nodes across a partition may still be sending
    /// requests to the service.
    unheard_for: f64,
    /// Seconds since the overload began.
    pub(super) age: f64,
    /// Seconds for which there was no queue and nothing was refused.
    pub(super) calm_for: f64,
}

impl Limiting {
    /// Starts load shedding for an overloaded service. `is_base_known` says whether its baseline
    /// latency was measured before the overload.
    pub(super) fn begin(
        seen: &Measurement,
        usual_rate: f64,
        usual_given_up: f64,
        is_base_known: bool,
    ) -> Self {
        // While requests are given up, the service does more than it answers.
        let capacity =
            seen.answered()
                .max(if seen.share_given_up() > usual_given_up + GIVEN_UP_MAX {
                    usual_rate
                } else {
                    0.0
                });

        let until_try = if is_base_known {
            TRY_INTERVAL
        } else {
            TRY_SOON
        };

        Self {
            answered_max: if is_base_known {
                capacity.max(usual_rate)
            } else {
                capacity
            },
            until_try,
            given_up: seen.share_given_up(),
            usual_given_up,
            ..Self::new(capacity, target(seen))
        }
    }

    /// Takes over load shedding for an overloaded service, with the capacity that another node has
    /// estimated.
    pub(super) fn resume(limit: &LoadLimit, standing: f64) -> Self {
        let capacity = f64::from(limit.capacity).max(0.1);
        Self::new(
            capacity,
            (f64::from(limit.in_flight) - standing).max(0.0) / capacity,
        )
    }

    fn new(capacity: f64, target: f64) -> Self {
        Self {
            capacity,
            target,
            evidence: Measurement::default(),
            answered_max: capacity,
            until_try: TRY_INTERVAL,
            given_up: 0.0,
            usual_given_up: 0.0,
            unheard_for: 0.0,
            age: 0.0,
            calm_for: 0.0,
        }
    }

    /// Scales the service's estimated capacity by `factor`, when the number of nodes that share
    /// overload decisions has changed.
    pub(super) fn scale(&mut self, factor: f64) {
        self.capacity *= factor;
        self.answered_max *= factor;
        if factor < 1.0 {
            self.unheard_for = UNHEARD_FOR;
        }
        self.evidence = Measurement::default();
    }

    pub(super) fn capacity(&self) -> f64 {
        self.capacity
    }

    /// Returns how many requests the service should have in flight, in addition to standing ones
    /// such as long polls.
    pub(super) fn in_flight(&self) -> f64 {
        (self.capacity * self.target * if self.is_trying() { 0.5 } else { 1.0 }).max(1.0)
    }

    /// Returns the requests per second that may be sent to the overloaded service while it has
    /// `in_flight` requests in flight.
    pub(super) fn allowed(&self, in_flight: f64) -> f64 {
        let within = CORRECTION
            .max(self.target)
            .max(CORRECTION_SAMPLES / self.capacity.max(1.0))
            .min(CORRECTION.max(4.0 * self.target));
        let allowed = self.capacity + (self.in_flight() - in_flight) / within;
        if self.has_unseen_queue() {
            allowed.min(self.capacity * (1.0 - (self.given_up - self.usual_given_up)))
        } else {
            allowed
        }
    }

    /// Whether so many requests were abandoned that the service is assumed to still have them
    /// queued, although they no longer count as in flight.
    pub(super) fn has_unseen_queue(&self) -> bool {
        self.given_up > self.usual_given_up + GIVEN_UP_MAX
    }

    /// Counts a time without requests. It gives no measurement, and the service works off the
    /// abandoned ones meanwhile.
    pub(super) fn rest(&mut self, seconds: f64) {
        approach(&mut self.given_up, 0.0, seconds / UNSEEN_QUEUE_LASTS);
    }

    pub(super) fn answered_max(&self) -> f64 {
        self.answered_max.max(self.capacity)
    }

    /// Updates the estimates from a measurement window with load shedding in effect. Returns the
    /// factor by which to correct the baseline latency, if the service's latency without a queue
    /// has turned out to differ from it.
    pub(super) fn update(&mut self, seen: &Measurement) -> Option<f64> {
        let was_trying = self.is_trying();
        self.until_try -= seen.seconds;
        self.unheard_for -= seen.seconds;

        let factor = if was_trying {
            self.given_up = seen.share_given_up();
            self.try_half(seen)
        } else {
            self.observe(seen);
            self.find_slower(seen)
        }?;
        self.target *= factor;

        Some(factor)
    }

    /// Updates the service's estimated capacity and target latency from a measurement window.
    pub(super) fn observe(&mut self, seen: &Measurement) {
        self.given_up = seen.share_given_up();
        let answered = seen.answered();
        self.target = target(seen);

        if self.has_unseen_queue() {
            // What it answers now is less than what it can. The queue may have come from too high a
            // capacity, though.
            self.capacity *= 1.0 - UNSEEN_QUEUE_LOSS * seen.seconds;
        } else if seen.latency > seen.base + 0.3 * (seen.target - seen.base) {
            approach(
                &mut self.capacity,
                answered,
                seen.ended / (seen.ended + CAPACITY_SAMPLES) + seen.seconds / 10.0,
            );

            // Nodes beyond a cut may fill the service. A side that gave way without end would leave
            // it all to them.
            if !seen.is_slow() {
                self.capacity = self.capacity.max(SHARE_KEPT * self.answered_max);
            }
        } else if answered > 0.8 * self.capacity {
            self.capacity = self.capacity.max(answered) * GROWTH;
        }

        approach(&mut self.answered_max, answered, seen.seconds / FORGET);
        self.answered_max = self.answered_max.max(self.capacity.min(answered));
    }

    /// Detects that a service under load shedding has merely become slower, so that refusing more
    /// would not help, and returns its latency divided by the baseline. Such a service answers all
    /// that it gets, far less than it did, and is still above its target latency. A service with a
    /// queue would answer as much as before until the queue is gone.
    fn find_slower(&mut self, seen: &Measurement) -> Option<f64> {
        let is_level = |seen: &Measurement, by: f64| {
            (seen.ended - seen.started).abs()
                <= by * seen.ended + 2.0 * seen.in_flight.min(seen.ended).sqrt()
        };

        // The queue of nodes that are not heard looks the same.
        if seen.latency < 0.9 * seen.target
            || !is_level(seen, 0.3)
            || self.is_trying()
            || self.unheard_for > 0.0
        {
            self.evidence = Measurement::default();
            return None;
        }

        // The last requests of a queue that is gone say nothing about now.
        if seen.explained() <= 1.5 * seen.in_flight + 2.0 {
            self.evidence.add(seen);
        }

        let all = self.evidence;
        if all.seconds < (2.0 * all.latency).max(1.0)
            || all.samples < EVIDENCE_SAMPLES && all.seconds < (4.0 * all.latency).max(2.0)
        {
            return None;
        }

        self.evidence = Measurement::default();
        let share = all.answered() / self.answered_max;

        // Nothing is known of a service that answers next to nothing.
        if all.share_given_up() > 0.8
            || !is_level(&all, 0.05)
            || all.latency <= all.target
            || share > if all.is_slow() { 0.6 } else { 0.3 }
        {
            return None;
        }

        self.capacity = std::mem::replace(&mut self.answered_max, all.answered());
        (self.until_try, self.usual_given_up) = (TRY_INTERVAL / 3.0, all.share_given_up());

        Some(all.latency / all.base)
    }

    fn is_trying(&self) -> bool {
        self.until_try <= 0.0
    }

    /// Evaluates a test in which the service's requests in flight are halved. If responses are then
    /// faster than the baseline latency, the baseline included queueing time, and the factor that
    /// corrects it is returned.
    fn try_half(&mut self, seen: &Measurement) -> Option<f64> {
        let has_settled = -self.until_try > seen.seconds + 2.0 * CORRECTION.max(seen.target);
        if has_settled {
            self.evidence.add(seen);
        }

        if self.evidence.samples < EVIDENCE_SAMPLES
            && self.evidence.seconds < (2.0 * seen.target).max(2.0)
        {
            return None;
        }

        let all = std::mem::take(&mut self.evidence);
        let is_faster = all.latency < 0.9 * all.base;
        self.until_try = if is_faster {
            0.0
        } else {
            TRY_INTERVAL.max(50.0 * seen.target)
        };

        is_faster.then_some((all.latency / all.base).max(0.5))
    }
}

/// Returns the target latency, scaled by the share of ended requests that gave a latency sample.
/// The others, such as fast errors, are taken to add nothing to the number of requests in flight.
fn target(seen: &Measurement) -> f64 {
    seen.target * (seen.samples / seen.ended.max(seen.samples))
}
