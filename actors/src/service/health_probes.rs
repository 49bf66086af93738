//! Decides from active probes whether an endpoint is healthy, and when to send the next probe.
//!
//! Consecutive failed probes make an endpoint unhealthy, and consecutive passed probes make it
//! healthy. A probe with the other outcome starts the count again, so a single slow reply changes
//! nothing. An endpoint that keeps flapping needs more passed probes each time before it counts as
//! healthy.
//!
//! Every node probes on its own. One node of each region uses the configured interval, and the
//! others wait the longer the more nodes there are. They use the configured interval too after a
//! member has reported a failure, and while their last probe contradicts the endpoint's current
//! health state.

mod probe_reply;

pub use self::probe_reply::{ProbeError, ProbeReply};

use super::verdict::LastError;
use config::{HealthPolicy, Ratio};
use std::time::{Duration, Instant};

/// The largest factor by which the health probe interval is multiplied for the number of nodes that
/// probe an endpoint.
const NODES_MAX: u32 = 10;

/// The first probe of a known endpoint is sent at a random time within this span, so that the
/// endpoints of a service are not all probed at once.
const SPREAD: Duration = Duration::from_secs(1);

/// How soon the first failed probes of a new endpoint are repeated, which may still be starting.
const UNPROVEN_RETRY: Duration = Duration::from_secs(1);

/// A probe without an outcome this long after its timeout is treated as lost.
const GRACE: Duration = Duration::from_secs(1);

/// If an endpoint stays healthy for this long, earlier failures no longer raise the number of
/// probes that it has to pass.
const CALM: Duration = Duration::from_secs(300);

/// The most times that the number of health probes which an endpoint has to pass is doubled because
/// it keeps becoming unhealthy.
const DOUBLINGS_MAX: u32 = 4;

/// The health of one endpoint.
#[derive(Debug)]
pub struct EndpointHealth {
    policy: HealthPolicy,
    nodes: u32,
    healthy: bool,
    /// Whether the endpoint is new and has yet to pass a probe. One is enough for it.
    is_unproven: bool,
    since: Instant,
    /// The number of consecutive probes that failed while the endpoint is healthy, or that passed
    /// while it is unhealthy.
    contradictions: u32,
    /// How many times in a row the endpoint became unhealthy again within `CALM`. `fell_at` is when
    /// it last became unhealthy.
    falls: u32,
    fell_at: Option<Instant>,
    state: ProbeState,
    /// The sequence number of the last probe.
    number: u64,
    due: bool,
    /// When the last probe ended.
    probed_at: Instant,
    last_error: Option<(ProbeError, Instant)>,
}

#[derive(Clone, Copy, Debug)]
enum ProbeState {
    Waiting { until: Instant },
    Asked { until: Instant },
}

/// A probe to send now. Its outcome is reported with the same number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DueProbe {
    pub number: u64,
    pub timeout: Duration,
}

/// A change of an endpoint's health, as decided by its health probes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealthChange {
    BecameHealthy,
    BecameUnhealthy,
}

impl EndpointHealth {
    /// Creates an endpoint's probe state. `healthy` is its current health, so that a restart of the
    /// service's actor does not change it.
    pub fn new(policy: HealthPolicy, healthy: bool, random_bits: u64, now: Instant) -> Self {
        let first = now + policy.interval.min(SPREAD).mul_f64(fraction(random_bits));
        Self {
            policy,
            nodes: 1,
            healthy,
            is_unproven: false,
            since: now,
            contradictions: 0,
            falls: 0,
            fell_at: None,
            state: ProbeState::Waiting { until: first },
            number: 0,
            due: false,
            probed_at: now,
            last_error: None,
        }
    }

    /// Marks the endpoint as new, and makes its first probe due at once.
    #[must_use]
    pub fn unproven(self, now: Instant) -> Self {
        Self {
            is_unproven: true,
            state: ProbeState::Waiting { until: now },
            ..self
        }
    }

    pub fn is_unproven(&self) -> bool {
        self.is_unproven
    }

    /// Switches to another policy. Counts under the old policy are dropped, and the next probe is
    /// sent soon.
    pub fn reconfigure(&mut self, policy: HealthPolicy, random_bits: u64, now: Instant) {
        let (nodes, since, number) = (self.nodes, self.since, self.number);
        *self = Self {
            nodes,
            since,
            number,
            is_unproven: self.is_unproven,
            ..Self::new(policy, self.healthy, random_bits, now)
        };
    }

    /// Sets how many nodes probe this endpoint, including this one. Applies from the next interval
    /// on.
    pub fn set_nodes(&mut self, nodes: u32) {
        self.nodes = nodes.clamp(1, NODES_MAX);
    }

    /// Brings the next probe forward to when it would be due at the configured interval.
    pub fn probe_soon(&mut self, now: Instant) {
        if let ProbeState::Waiting { until } = &mut self.state {
            *until = (*until).min(now.max(self.probed_at + self.policy.interval));
        }
    }

    pub fn is_healthy(&self) -> bool {
        self.healthy
    }

    pub fn since(&self) -> Instant {
        self.since
    }

    /// Probes in a row that an unhealthy endpoint has to pass.
    pub fn passes_needed(&self) -> u32 {
        if self.is_unproven {
            return 1;
        }
        self.policy.healthy << self.falls.min(DOUBLINGS_MAX)
    }

    pub fn last_error(&self, now: Instant) -> Option<LastError> {
        let (error, at) = self.last_error.as_ref()?;
        Some(LastError {
            what: error.to_string().into(),
            age: now.saturating_duration_since(*at),
        })
    }

    pub fn deadline(&self) -> Option<Instant> {
        let (ProbeState::Waiting { until } | ProbeState::Asked { until }) = self.state;
        Some(until)
    }

    /// Makes the next health probe due if it is time. A probe whose outcome never arrives says
    /// nothing about the endpoint and is sent again.
    pub fn expire(&mut self, now: Instant) {
        if self.deadline().is_some_and(|until| now >= until) {
            self.number += 1;
            self.due = true;
            self.state = ProbeState::Asked {
                until: now + self.policy.timeout + GRACE,
            };
        }
    }

    /// Returns the probe to send, once.
    pub fn take_due_probe(&mut self) -> Option<DueProbe> {
        std::mem::take(&mut self.due).then_some(DueProbe {
            number: self.number,
            timeout: self.policy.timeout,
        })
    }

    /// Applies the outcome of the health probe `number`, and returns the change of the endpoint's
    /// health, if any. Ignores outcomes of earlier probes.
    pub fn observe(
        &mut self,
        number: u64,
        outcome: Result<(), ProbeError>,
        random_bits: u64,
        now: Instant,
    ) -> Option<HealthChange> {
        if number != self.number || !matches!(self.state, ProbeState::Asked { .. }) {
            return None;
        }

        self.probed_at = now;
        let passed = outcome.is_ok();
        if let Err(error) = outcome {
            self.last_error = Some((error, now));
        }

        let change = self.count(passed, now);
        self.is_unproven &= !passed;
        self.state = ProbeState::Waiting {
            until: now + self.wait(random_bits, now),
        };

        change
    }

    fn count(&mut self, passed: bool, now: Instant) -> Option<HealthChange> {
        if passed == self.healthy {
            self.contradictions = 0;
            return None;
        }

        self.contradictions += 1;
        let needed = if self.healthy {
            self.policy.unhealthy
        } else {
            self.passes_needed()
        };

        if self.contradictions < needed {
            return None;
        }

        self.contradictions = 0;
        self.healthy = passed;
        self.since = now;
        if passed {
            return Some(HealthChange::BecameHealthy);
        }

        let is_repeated = self
            .fell_at
            .is_some_and(|fell_at| now.saturating_duration_since(fell_at) < CALM);
        self.falls = if is_repeated {
            (self.falls + 1).min(DOUBLINGS_MAX)
        } else {
            0
        };

        self.fell_at = Some(now);
        Some(HealthChange::BecameUnhealthy)
    }

    fn wait(&self, random_bits: u64, now: Instant) -> Duration {
        let Ratio(jitter) = self.policy.jitter;
        let is_starting = self.is_unproven && now < self.since + CALM;
        let stretch = if self.contradictions > 0 || is_starting {
            1
        } else {
            self.nodes
        };

        let jitter_factor = 1.0 + jitter * (2.0 * fraction(random_bits) - 1.0);
        let wait = (self.policy.interval * stretch).mul_f64(jitter_factor);
        if self.is_unproven && self.healthy {
            wait.min(UNPROVEN_RETRY)
        } else {
            wait
        }
    }
}

/// Converts random bits to a number from 0 to below 1. An `f64` holds 53 bits.
fn fraction(random_bits: u64) -> f64 {
    (random_bits >> 11) as f64 / (1u64 << 53) as f64
}

#[cfg(test)]
mod tests;
