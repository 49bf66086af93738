//! Decides how many connections there should be to one endpoint, and which are closed.
//!
//! Requests take connections from the pool and return them without this module, and open new ones
//! if none is idle. This module decides the background work: opening the connections that the
//! `warm` setting asks for, closing those that are idle for too long or too old, closing idle ones
//! after others turned out to be dead, and closing all once the endpoint has been removed.
//!
//! The controller sees only counts, not individual connections. About once a second the pool's
//! actor passes in what it observes ([`PoolController::observe`]) and carries out the resulting
//! actions. Connections that the endpoint has closed are dropped by the pool itself.

mod actor;

pub use self::actor::{ConnectionPool, PoolCommand, child};

use crate::service::REST_AFTER;
use cluster::backoff::backoff;
use config::PoolPolicy;
use std::time::{Duration, Instant};

/// The time between two periodic checks (observations) of a connection pool's state.
pub const OBSERVE_INTERVAL: Duration = Duration::from_secs(1);

/// How often an unused connection pool is checked: one that needs no connection, and has had no
/// request or connection for [`REST_AFTER`]. The node tells its actor of the first request, so that
/// thousands of unused endpoints cost next to nothing.
const RESTING_INTERVAL: Duration = Duration::from_secs(60);

/// Most connections that are opened in advance after one observation, so that an endpoint which has
/// just started is not overloaded.
const OPEN_MAX: usize = 8;

/// One periodic check of a pool closes at most one in this many connections for their age, so that
/// connections which were opened together are not all replaced together.
const OLD_DIVISOR: usize = 8;

/// The fewest idle connections that must have turned out to be dead since the pool's last check
/// before its other idle connections are suspected and closed early. A single one may simply have
/// met the endpoint's idle timeout.
const LOST_MIN: u64 = 2;

/// Connections that are not open after this time count as failed.
const OPENING_MAX: Duration = Duration::from_secs(10);

/// The shortest backoff after a failure to open connections in advance.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest backoff after failures to open connections in advance.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// A snapshot of a connection pool's counts of connections and requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PoolObservation {
    /// Connections that count towards the maximum: busy, idle, or being opened.
    pub open: usize,
    pub idle: usize,
    /// Requests that have a connection or a stream of one.
    pub in_flight: usize,
    /// Requests that wait for a connection.
    pub waiting: usize,
    /// Requests that one connection can carry at the same time: 1, or the number of streams with
    /// HTTP/2.
    pub streams: usize,
    /// Idle connections that turned out to be dead when a request used them. Only grows.
    pub lost: u64,
    /// Requests that were sent to the endpoint, whatever their outcome. Only grows.
    pub requests: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoolEffect {
    /// Open this many connections in advance, and report each to [`PoolController::opened`].
    Open(usize),
    /// Close the idle connections that match.
    Reap(ReapCriteria),
    /// Close all connections, including busy ones.
    CloseAll,
}

/// Which idle connections to close.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReapCriteria {
    idle_max: Duration,
    age_max: Duration,
    /// How many more idle connections may be closed for exceeding their maximum age.
    old_max: usize,
}

impl ReapCriteria {
    /// Matches all idle connections.
    pub const ALL: Self = Self {
        idle_max: Duration::ZERO,
        age_max: Duration::ZERO,
        old_max: usize::MAX,
    };

    /// Returns the criteria that select the idle connections which exceed the policy's idle time or
    /// maximum age.
    pub fn from_policy(policy: &PoolPolicy) -> Self {
        Self {
            idle_max: policy.idle,
            age_max: policy.age_max,
            old_max: usize::MAX,
        }
    }

    /// Whether to close an idle connection. Call it first for those that have been idle longest.
    pub fn should_close(&mut self, idle_for: Duration, age: Duration) -> bool {
        if idle_for >= self.idle_max {
            return true;
        }
        if age < self.age_max || self.old_max == 0 {
            return false;
        }

        self.old_max -= 1;
        true
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PoolPhase {
    Serving,
    /// The endpoint was removed. There are no new connections, and requests in flight may run until
    /// the deadline `until`.
    Draining {
        until: Instant,
    },
    /// The endpoint was removed and all connections are closed.
    Gone,
}

/// The state of a pool for operators.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PoolSizes {
    pub observation: PoolObservation,
    /// The number of connections that the pool keeps open even without requests.
    pub target: usize,
    pub opening: usize,
    /// Failed attempts in a row to open connections in advance.
    pub failures: u32,
}

/// Decides about the connections to one endpoint.
#[derive(Debug)]
pub struct PoolController {
    policy: PoolPolicy,
    phase: PoolPhase,
    observation: PoolObservation,
    observed_at: Instant,
    /// Since when the pool's periodic checks have found no request, no connection and no need for
    /// one.
    unused_since: Option<Instant>,
    /// Connections being opened in advance, and when the last of them was requested.
    opening: usize,
    requested_at: Instant,
    failures: u32,
    retry_at: Instant,
    effects: Vec<PoolEffect>,
}

impl PoolController {
    /// Creates the controller of a pool without connections. The first check of the pool's state is
    /// due at once.
    pub fn new(policy: PoolPolicy, now: Instant) -> Self {
        Self {
            policy,
            phase: PoolPhase::Serving,
            observation: PoolObservation::default(),
            observed_at: now.checked_sub(OBSERVE_INTERVAL).unwrap_or(now),
            unused_since: None,
            opening: 0,
            requested_at: now,
            failures: 0,
            retry_at: now,
            effects: Vec::new(),
        }
    }

    /// Takes a snapshot of the pool's connection counts, and decides which connections to close and
    /// how many to open.
    pub fn observe(&mut self, observation: PoolObservation, now: Instant) {
        let lost = observation.lost.saturating_sub(self.observation.lost);
        let has_no_requests = observation.requests == self.observation.requests;
        self.observation = observation;
        self.observed_at = now;
        if now.saturating_duration_since(self.requested_at) >= OPENING_MAX {
            self.opening = 0;
        }

        let is_unused = has_no_requests
            && observation.open + observation.waiting + self.opening + self.target() == 0;
        self.unused_since = is_unused.then(|| self.unused_since.unwrap_or(now));

        match self.phase {
            PoolPhase::Serving => {
                self.reap(lost);
                self.open(now);
            }
            PoolPhase::Draining { .. } if observation.open == 0 => self.phase = PoolPhase::Gone,
            PoolPhase::Draining { until } if until <= now => {
                self.effects.push(PoolEffect::CloseAll)
            }
            PoolPhase::Draining { .. } => self.effects.push(PoolEffect::Reap(ReapCriteria::ALL)),
            // A request opened a connection before it learned that the endpoint was removed.
            PoolPhase::Gone if observation.open > 0 => self.effects.push(PoolEffect::CloseAll),
            PoolPhase::Gone => {}
        }
    }

    /// Takes the pool's connection counts after [`PoolEffect::Reap`] has closed idle connections,
    /// so that those which have to stay open are replaced at once.
    pub fn reaped(&mut self, observation: PoolObservation, now: Instant) {
        if self.phase == PoolPhase::Serving {
            self.observation = PoolObservation {
                lost: self.observation.lost,
                ..observation
            };
            self.open(now);
        }
    }

    /// Records whether a connection requested by [`PoolEffect::Open`] could be opened. After a
    /// failure, the next attempt backs off.
    pub fn opened(&mut self, succeeded: bool, now: Instant, random_bits: u64) {
        self.opening = self.opening.saturating_sub(1);
        if succeeded {
            self.failures = 0;
            self.retry_at = now;
        } else {
            self.failures = self.failures.saturating_add(1);
            self.retry_at = now + backoff(self.failures, random_bits, RETRY_MIN, RETRY_MAX);
        }
    }

    /// Returns an unused connection pool from its long check interval to the usual one, because it
    /// may get requests again.
    pub fn end_rest(&mut self) {
        self.unused_since = None;
    }

    /// Returns when the pool's state has to be checked next; `None` once its endpoint is removed
    /// and all connections are closed.
    pub fn deadline(&self) -> Option<Instant> {
        let next_observation = self.observed_at + OBSERVE_INTERVAL;
        match self.phase {
            PoolPhase::Serving
                if self
                    .unused_since
                    .is_some_and(|since| since + REST_AFTER <= self.observed_at) =>
            {
                Some(self.observed_at + RESTING_INTERVAL)
            }
            PoolPhase::Serving => Some(next_observation),
            // There is an observation exactly at the end of the drain time, and then at the usual
            // interval.
            PoolPhase::Draining { until } if self.observed_at < until => {
                Some(next_observation.min(until))
            }
            PoolPhase::Draining { .. } => Some(next_observation),
            PoolPhase::Gone => None,
        }
    }

    /// Starts draining the pool of a removed endpoint. Idle connections are closed, and requests in
    /// flight get the policy's drain time.
    pub fn retire(&mut self, now: Instant) {
        let until = now + self.policy.drain;
        if let PoolPhase::Draining { until: before } = self.phase {
            self.phase = PoolPhase::Draining {
                until: before.min(until),
            };
        }

        if self.phase == PoolPhase::Serving {
            self.phase = PoolPhase::Draining { until };
            self.opening = 0;
            self.effects
                .retain(|effect| !matches!(effect, PoolEffect::Open(_)));
            self.effects.push(PoolEffect::Reap(ReapCriteria::ALL));
        }
    }

    /// Puts the pool back into service after its removed endpoint was added again.
    pub fn revive(&mut self, now: Instant) {
        if self.phase != PoolPhase::Serving {
            self.phase = PoolPhase::Serving;
            self.effects.clear();
            self.failures = 0;
            self.retry_at = now;
        }
    }

    /// Applies the policy of a reload. Connections stay.
    pub fn reconfigure(&mut self, policy: PoolPolicy) {
        self.policy = policy;
    }

    /// Takes the pending actions, such as opening or closing connections, which the caller has to
    /// carry out in this order.
    pub fn take_effects(&mut self) -> Vec<PoolEffect> {
        std::mem::take(&mut self.effects)
    }

    pub fn phase(&self) -> PoolPhase {
        self.phase
    }

    pub fn sizes(&self) -> PoolSizes {
        PoolSizes {
            observation: self.observation,
            target: self.target(),
            opening: self.opening,
            failures: self.failures,
        }
    }

    /// Returns how many connections to keep open. It is no more than the `warm` setting, because
    /// some servers tie up a thread for each connection until its first request comes.
    fn target(&self) -> usize {
        if self.phase == PoolPhase::Serving {
            self.policy.warm.min(self.policy.max_connections)
        } else {
            0
        }
    }

    fn reap(&mut self, lost: u64) {
        if self.observation.idle == 0 && self.observation.streams <= 1 {
            return;
        }

        // The endpoint was restarted, or a device in between has dropped the connections silently.
        // Those that were not used since the last observation may be dead as well, and each would
        // cost a request an attempt.
        let is_suspect = lost >= LOST_MIN && 4 * lost >= self.observation.idle as u64;
        let idle_max = if is_suspect {
            self.policy.idle.min(OBSERVE_INTERVAL)
        } else {
            self.policy.idle
        };

        let old_max = (self.observation.open / OLD_DIVISOR).max(1);
        self.effects.push(PoolEffect::Reap(ReapCriteria {
            idle_max,
            age_max: self.policy.age_max,
            old_max,
        }));
    }

    fn open(&mut self, now: Instant) {
        let missing = self
            .target()
            .saturating_sub(self.observation.open + self.opening);
        let room = self
            .policy
            .max_idle
            .saturating_sub(self.observation.idle + self.opening);

        // After failures one attempt is enough to find out whether the endpoint accepts connections
        // again.
        let max = if self.failures == 0 { OPEN_MAX } else { 1 };
        let opens = missing.min(room).min(max);
        if opens > 0 && self.retry_at <= now && (self.failures == 0 || self.opening == 0) {
            self.opening += opens;
            self.requested_at = now;
            self.effects.push(PoolEffect::Open(opens));
        }
    }
}

#[cfg(test)]
mod tests;
