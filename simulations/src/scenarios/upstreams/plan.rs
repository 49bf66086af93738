//! The faults of endpoints and the drills of a run, drawn from the seed before it begins.

use super::{ENDPOINTS, FAULTS_BEGIN_WITHIN};
use crate::{faults::remove_indexes, rng::SeededRng, trace::Trace};
use std::{fmt, time::Duration};
use turmoil::Sim;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EndpointFaultKind {
    /// The process crashes and starts again.
    Crash,
    /// Messages between the endpoint and the node are lost.
    Cut,
    /// Requests take longer than the node waits, but probes are answered in time.
    Slow,
    /// Requests are answered with 500 in bursts of this length with equal pauses, and probes are
    /// answered correctly.
    Flap(Duration),
}

impl EndpointFaultKind {
    /// Whether probes and new connections fail, too.
    pub(super) fn is_unreachable(self) -> bool {
        matches!(self, Self::Crash | Self::Cut)
    }
}

#[derive(Clone, Debug)]
pub(super) struct EndpointFault {
    pub(super) kind: EndpointFaultKind,
    pub(super) endpoint: usize,
    pub(super) begins: Duration,
    pub(super) ends: Duration,
    state: EndpointFaultState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EndpointFaultState {
    Ahead,
    Present,
    Over,
}

/// A drill that the operator starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Drill {
    pub(super) at: Duration,
    /// A random number that selects one of the actors.
    pub(super) choice: u64,
    /// How long the actor stalls; `None` kills it.
    pub(super) stall: Option<Duration>,
}

pub(super) struct UpstreamsPlan {
    /// Whether the node probes the endpoints. Otherwise it only knows the results of requests.
    pub(super) probes: bool,
    faults: Vec<EndpointFault>,
    drills: Vec<Drill>,
}

/// Longest stall in milliseconds, short enough to end before the effects of the last fault.
const STALL_MAX_MS: u64 = 1_000;

impl UpstreamsPlan {
    pub(super) fn draw(rng: &mut SeededRng) -> Self {
        let mut kinds = vec![
            EndpointFaultKind::Crash,
            EndpointFaultKind::Cut,
            EndpointFaultKind::Slow,
            EndpointFaultKind::Flap(rng.millis(50..=400)),
        ];

        // Some seeds have one kind of fault, most have several.
        kinds.retain(|_| !rng.one_in(4));

        let last = FAULTS_BEGIN_WITHIN.as_millis() as u64;
        let spared = rng.between(0..=ENDPOINTS.len() as u64 - 1) as usize;
        let mut free: Vec<usize> = (0..ENDPOINTS.len()).filter(|at| *at != spared).collect();
        let mut faults = Vec::new();
        for kind in kinds {
            // Each kind of fault has its own endpoint, so that the cause of an ejection is known.
            let endpoint = free.remove(rng.between(0..=free.len() as u64 - 1) as usize);
            let mut begins = rng.millis(500..=last);
            for _ in 0..rng.between(1..=2) {
                let ends = begins + rng.millis(400..=2_500);
                faults.push(EndpointFault {
                    kind,
                    endpoint,
                    begins,
                    ends,
                    state: EndpointFaultState::Ahead,
                });

                begins = ends + rng.millis(100..=1_500);
            }
        }

        faults.sort_by_key(|fault| (fault.begins, fault.endpoint));
        let mut drills: Vec<Drill> = (0..rng.between(0..=4))
            .map(|_| Drill {
                at: rng.millis(500..=last),
                choice: rng.draw(),
                stall: rng.one_in(2).then(|| rng.millis(100..=STALL_MAX_MS)),
            })
            .collect();
        drills.sort_by_key(|drill| drill.at);

        Self {
            probes: !rng.one_in(3),
            faults,
            drills,
        }
    }

    /// Removes the faults with these indexes.
    pub(super) fn remove_indexes(&mut self, without: &[usize]) {
        remove_indexes(&mut self.faults, without);
    }

    pub(super) fn drills(&self) -> Vec<Drill> {
        self.drills.clone()
    }

    pub(super) fn faults(&self) -> &[EndpointFault] {
        &self.faults
    }

    /// The faults that the endpoint itself simulates.
    pub(super) fn own_faults(&self, endpoint: usize) -> Vec<EndpointFault> {
        let own =
            |fault: &&EndpointFault| fault.endpoint == endpoint && !fault.kind.is_unreachable();
        self.faults.iter().filter(own).cloned().collect()
    }

    /// Begins and ends the faults that are due.
    pub(super) fn apply(&mut self, sim: &mut Sim<'_>, trace: &Trace) {
        let now = sim.elapsed();
        for fault in &mut self.faults {
            let host = ENDPOINTS[fault.endpoint];
            if fault.state == EndpointFaultState::Ahead && fault.begins <= now {
                fault.state = EndpointFaultState::Present;
                trace.line("network", format_args!("{fault}: begins"));
                match fault.kind {
                    EndpointFaultKind::Crash => sim.crash(host),
                    EndpointFaultKind::Cut => sim.partition("node", host),
                    EndpointFaultKind::Slow | EndpointFaultKind::Flap(_) => {}
                }
            }

            if fault.state == EndpointFaultState::Present && fault.ends <= now {
                fault.state = EndpointFaultState::Over;
                trace.line("network", format_args!("{fault}: ends"));
                match fault.kind {
                    EndpointFaultKind::Crash => sim.bounce(host),
                    EndpointFaultKind::Cut => sim.repair("node", host),
                    EndpointFaultKind::Slow | EndpointFaultKind::Flap(_) => {}
                }
            }
        }
    }

    /// The end of the last fault or stall.
    pub(super) fn end(&self) -> Duration {
        let faults = self.faults.iter().map(|fault| fault.ends);
        let drills = self
            .drills
            .iter()
            .map(|drill| drill.at + drill.stall.unwrap_or_default());
        faults.chain(drills).max().unwrap_or(FAULTS_BEGIN_WITHIN)
    }
}

#[cfg(test)]
impl UpstreamsPlan {
    /// A plan with one fault and no drills.
    pub(super) fn new(
        kind: EndpointFaultKind,
        endpoint: usize,
        begins: Duration,
        ends: Duration,
    ) -> Self {
        Self {
            probes: true,
            faults: vec![EndpointFault {
                kind,
                endpoint,
                begins,
                ends,
                state: EndpointFaultState::Over,
            }],
            drills: Vec::new(),
        }
    }
}

impl EndpointFault {
    /// Whether the fault is active at `at`.
    pub(super) fn is_active(&self, at: Duration) -> bool {
        (self.begins..self.ends).contains(&at)
    }
}

impl fmt::Display for EndpointFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = ENDPOINTS[self.endpoint];
        match self.kind {
            EndpointFaultKind::Crash => write!(f, "{host} is crashed"),
            EndpointFaultKind::Cut => write!(f, "{host} is cut off"),
            EndpointFaultKind::Slow => write!(f, "{host} is slow"),
            EndpointFaultKind::Flap(burst) => {
                write!(f, "{host} flaps every {} ms", burst.as_millis())
            }
        }
    }
}
