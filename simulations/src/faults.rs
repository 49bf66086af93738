//! Faults of links in the smoke scenario, drawn from the seed before the run begins.
//!
//! Each seed switches kinds of faults on and off, so that some runs have one kind and some a
//! mixture. Runs without faults are the strictest: no error of the node is excused in them.

use crate::{rng::SeededRng, trace::Trace};
use std::{fmt, time::Duration};
use turmoil::Sim;

/// Removes the items with these indexes.
pub(crate) fn remove_indexes<T>(all: &mut Vec<T>, without: &[usize]) {
    let mut number = 0..;
    all.retain(|_| {
        number
            .next()
            .is_none_or(|number| !without.contains(&number))
    });
}

/// Faults of links, ordered by when they begin.
pub(crate) struct LinkFaults(Vec<LinkFault>);

#[derive(Clone, Debug)]
pub(crate) struct LinkFault {
    pub(crate) kind: LinkFaultKind,
    pub(crate) from: &'static str,
    pub(crate) to: &'static str,
    pub(crate) begins: Duration,
    pub(crate) ends: Duration,
    state: LinkFaultState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkFaultKind {
    /// Messages in both directions are held back until the fault ends.
    Stall,
    /// Messages in both directions are lost. The simulated TCP does not retransmit: a connection
    /// that loses bytes stays silent.
    Cut,
    /// Like `Cut`, but only from the first host to the second.
    OneWayCut,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LinkFaultState {
    Ahead,
    Present,
    Over,
}

impl LinkFaults {
    /// A run without faults of links.
    pub(crate) fn none() -> Self {
        Self(Vec::new())
    }

    /// Draws up to two faults of each kind on each link, which begin within `within`. The link to
    /// the caller only stalls, because the node cannot answer a request that it never gets.
    pub(crate) fn draw(rng: &mut SeededRng, within: Duration) -> Self {
        let mut faults = Vec::new();
        let last = within.as_millis() as u64;
        for (kind, from, to) in [
            (LinkFaultKind::Stall, "caller", "node"),
            (LinkFaultKind::Stall, "node", "service"),
            (LinkFaultKind::Cut, "node", "service"),
            (LinkFaultKind::OneWayCut, "node", "service"),
            (LinkFaultKind::OneWayCut, "service", "node"),
        ] {
            if !rng.one_in(4) {
                continue;
            }

            for _ in 0..rng.between(1..=2) {
                let begins = rng.millis(200..=last);
                faults.push(LinkFault {
                    kind,
                    from,
                    to,
                    begins,
                    ends: begins + rng.millis(20..=600),
                    state: LinkFaultState::Ahead,
                });
            }
        }

        // turmoil has one state for each direction of a link, so overlapping faults would end each
        // other.
        faults.sort_by_key(|fault| fault.begins);
        let mut link_free_at = Duration::ZERO;
        faults.retain(|fault| {
            let free = fault.begins >= link_free_at;
            if free {
                link_free_at = fault.ends + Duration::from_millis(1);
            }
            free
        });

        Self(faults)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Removes the faults with these indexes.
    pub(crate) fn remove_indexes(&mut self, without: &[usize]) {
        remove_indexes(&mut self.0, without);
    }

    /// Begins and ends the faults that are due.
    pub(crate) fn apply(&mut self, sim: &Sim<'_>, trace: &Trace) {
        let now = sim.elapsed();
        for fault in &mut self.0 {
            if fault.state == LinkFaultState::Ahead && fault.begins <= now {
                fault.state = LinkFaultState::Present;
                trace.line("network", format_args!("{fault}: begins"));
                match fault.kind {
                    LinkFaultKind::Stall => sim.hold(fault.from, fault.to),
                    LinkFaultKind::Cut => sim.partition(fault.from, fault.to),
                    LinkFaultKind::OneWayCut => sim.partition_oneway(fault.from, fault.to),
                }
            }

            if fault.state == LinkFaultState::Present && fault.ends <= now {
                fault.state = LinkFaultState::Over;
                trace.line("network", format_args!("{fault}: ends"));
                match fault.kind {
                    LinkFaultKind::Stall => sim.release(fault.from, fault.to),
                    LinkFaultKind::Cut => sim.repair(fault.from, fault.to),
                    LinkFaultKind::OneWayCut => sim.repair_oneway(fault.from, fault.to),
                }
            }
        }
    }

    /// The end of the last fault.
    pub(crate) fn end(&self) -> Duration {
        self.0
            .iter()
            .map(|fault| fault.ends)
            .max()
            .unwrap_or_default()
    }

    /// Whether a fault may have delayed the service's answers between `from` and `to`. A connection
    /// that lost bytes stays silent, so a cut counts for the rest of the run.
    pub(crate) fn may_delay_service(&self, from: Duration, to: Duration) -> bool {
        let mut service_faults = self
            .0
            .iter()
            .filter(|fault| fault.from != "caller" && fault.begins <= to);
        service_faults.any(|fault| fault.kind != LinkFaultKind::Stall || fault.ends >= from)
    }

    /// Whether bytes between the node and the service may have been lost between `from` and `to`.
    pub(crate) fn may_lose_bytes(&self, from: Duration, to: Duration) -> bool {
        self.0.iter().any(|fault| {
            fault.kind != LinkFaultKind::Stall && fault.begins <= to && fault.ends >= from
        })
    }

    /// For how long the link to the caller stalls between `from` and `to`.
    pub(crate) fn caller_stall_time(&self, from: Duration, to: Duration) -> Duration {
        let caller_faults = self.0.iter().filter(|fault| fault.from == "caller");
        caller_faults
            .map(|fault| fault.ends.min(to).saturating_sub(fault.begins.max(from)))
            .sum()
    }
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, way) = match self.kind {
            LinkFaultKind::Stall => ("stall", "and"),
            LinkFaultKind::Cut => ("cut", "and"),
            LinkFaultKind::OneWayCut => ("cut", "to"),
        };
        write!(f, "{kind} {} {way} {}", self.from, self.to)
    }
}
