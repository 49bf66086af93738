//! The faults of the network between nodes, and the refusals that the manual allows because of a
//! fault.

use super::{
    files::NODES,
    ledger::Allowance,
    plan::DnsFault,
    run::{ChurnRun, LATENCIES},
};
use crate::{scenarios::cluster::SETTLED_WITHIN, shim};
use std::{ops::Range, time::Duration};

/// The time after a partition in which nodes connect again and learn of each other.
pub(super) const REJOINED_WITHIN: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Network {
    /// The pairs of nodes between which all packets are dropped.
    cuts: Vec<(usize, usize)>,
    /// The bytes per second that a connection between regions carries.
    bandwidth: Option<u32>,
    pub(super) dns_fault: Option<DnsFault>,
}

pub(super) fn names(nodes: &[usize]) -> Vec<&'static str> {
    nodes.iter().map(|node| NODES[*node]).collect()
}

impl ChurnRun {
    /// Sets the latency and the bandwidth between a host and those of other regions.
    pub(super) fn connect_host(&self, node: usize) {
        for other in self.running_in(|place| place.region != self.hosts[node].place.region) {
            self.sim
                .set_link_latency(NODES[node], NODES[other], LATENCIES.far.0);
            if let Some(bandwidth) = self.network.bandwidth {
                self.hosts[node]
                    .world
                    .set_bandwidth(self.sim.lookup(NODES[other]), bandwidth);
                self.hosts[other]
                    .world
                    .set_bandwidth(self.sim.lookup(NODES[node]), bandwidth);
            }
        }
    }

    /// Limits the connections between regions for the rest of the run.
    pub(super) fn slow_down(&mut self, bandwidth: u32) {
        self.trace.line(
            "network",
            format_args!("a connection between regions carries {bandwidth} bytes a second"),
        );
        self.network.bandwidth = Some(bandwidth);
        for node in &self.running {
            self.connect_host(*node);
        }
    }

    /// Keeps all other nodes from connecting to these, and ends an earlier fault of this kind.
    pub(super) fn block_connections_to(&self, nodes: &[usize]) {
        self.trace.line(
            "network",
            format_args!(
                "the nodes that others cannot connect to are {:?}",
                names(nodes)
            ),
        );

        for other in self.running_except(nodes) {
            self.hosts[other].world.set_blocked(
                nodes
                    .iter()
                    .map(|node| self.sim.lookup(NODES[*node]))
                    .collect(),
            );
        }
    }

    /// Drops all packets between two groups, without allowing any refusal.
    pub(super) fn cut(&mut self, side: &[usize], rest: &[usize]) {
        self.trace.line(
            "network",
            format_args!(
                "a cut between {:?} and {:?} begins",
                names(side),
                names(rest)
            ),
        );

        for (one, other) in side
            .iter()
            .flat_map(|one| rest.iter().map(move |other| (*one, *other)))
        {
            self.sim.partition(NODES[one], NODES[other]);
            self.network.cuts.push((one, other));
        }
    }

    /// Cuts nodes off from all others, and allows what follows from that. The caller heals the cut
    /// at the time `ends`.
    pub(super) fn isolate(&mut self, side: &[usize], ends: Duration) {
        let rest = self.running_except(side);
        self.cut(side, &rest);
        self.allow_for_loss(side, &rest, ends + REJOINED_WITHIN);
        self.allow_for_loss(&rest, side, ends + REJOINED_WITHIN);
    }

    pub(super) fn break_dns(&mut self, fault: DnsFault) {
        self.trace
            .line("network", format_args!("DNS answers {fault:?}"));
        self.network.dns_fault = Some(fault);
        self.publish_names();
    }

    pub(super) fn heal(&mut self) {
        self.network.dns_fault = None;
        self.publish_names();
        self.trace.line("network", "all cuts end");
        for (one, other) in self.network.cuts.drain(..) {
            self.sim.repair(NODES[one], NODES[other]);
        }
    }

    pub(super) fn allow(&self, nodes: &[usize], status: u16, during: Range<Duration>) {
        self.ledger()
            .allowances
            .extend(names(nodes).into_iter().map(|node| Allowance {
                node,
                status,
                during: during.clone(),
            }));
    }

    /// Allows the refusals of the nodes of `side`, which lose contact with `lost` from now until
    /// `ends`.
    pub(super) fn allow_for_loss(&self, side: &[usize], lost: &[usize], ends: Duration) {
        let now = shim::elapsed();
        let region = |node: &usize| self.hosts[*node].place.region;
        let neighbours = |of: &usize, among: &[usize]| {
            among
                .iter()
                .filter(|other| region(other) == region(of))
                .count()
        };

        let has_lost_region = lost.iter().any(|node| neighbours(node, side) == 0);

        // Until the loss is noticed, a key's owner may not answer. That also affects nodes that
        // start meanwhile.
        let future: Vec<usize> = (self.hosts.len()..NODES.len()).collect();
        self.allow(&[side, &future].concat(), 429, now..now + SETTLED_WITHIN);
        for node in side {
            if has_lost_region || neighbours(node, lost) >= neighbours(node, side) {
                self.allow(&[*node], 429, now..ends);
            }
        }

        if let Some(stale_ok) = self.plan.stale_ok
            && (has_lost_region || lost.len() >= side.len().max(2))
        {
            // A node may count from its last contact, which was shortly before the fault.
            self.allow(side, 503, now + stale_ok / 2..ends);
        }
    }
}
