//! The nodes of a run and their faults, all of which are known before the run begins.
//!
//! A cut closes network paths, each from one host to another. Several cuts may close the same path,
//! which is open again after the last of them. The closed paths at any time therefore follow from
//! the plan alone, both for the network and for the invariants.

use crate::{trace::Trace, world::DiskFault};
use std::{collections::BTreeSet, fmt, time::Duration};
use turmoil::Sim;

/// Location and first start of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NodePlace {
    pub(crate) region: usize,
    pub(crate) zone: u64,
    /// Time of its first start.
    pub(crate) starts: Duration,
}

/// A network path from one host to another.
pub(crate) type NetworkPath = (&'static str, &'static str);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FaultKind {
    /// Messages on these paths are lost.
    Cut {
        what: String,
        paths: BTreeSet<NetworkPath>,
    },
    /// Messages on these paths take this long, in both directions.
    Slow {
        what: String,
        paths: BTreeSet<NetworkPath>,
        latency: Duration,
    },
    /// The process is killed and started again. Its disk stays; after a power cut, unsynced writes
    /// may be lost.
    Crash { node: usize, power: bool },
    /// The process is told to leave, and is started again.
    Restart { node: usize },
    /// The endpoints of a region crash and come back.
    Loss { region: usize },
    /// The wall clock is wrong by this many seconds; positive values are ahead.
    Clock { node: usize, ahead: i64 },
    /// The disk misbehaves.
    Disk { node: usize, disk_fault: DiskFault },
    /// The file of every node is replaced, by an invalid one or by an equivalent one.
    Edit { sound: bool },
    /// The rates of named limits are this percentage of the original ones.
    Amend { percent: u64 },
    /// The external store for limits crashes, and comes back empty.
    Store,
    /// The names of endpoints resolve to other addresses from the beginning of the fault. At its
    /// end the old addresses stop.
    Move,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) begins: Duration,
    pub(crate) ends: Duration,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct ClusterPlan {
    /// Names of the nodes and of their hosts.
    pub(crate) nodes: Vec<&'static str>,
    pub(crate) places: Vec<NodePlace>,
    /// The host with the endpoints of each region.
    pub(crate) endpoints: Vec<&'static str>,
    /// The host of the external store for limits, in the first region.
    pub(crate) store: Option<&'static str>,
    /// The nodes to which the seed name resolves.
    pub(crate) seeds: Vec<usize>,
    /// Ordered by when they begin.
    pub(crate) faults: Vec<Fault>,
    /// Whether the run takes hours. Then polls are rarer, and callers send few requests while
    /// nothing changes.
    pub(crate) is_long: bool,
}

/// The faults that are applied to the network and the hosts at present.
#[derive(Default)]
pub(crate) struct ActiveFaults {
    closed: BTreeSet<NetworkPath>,
    slow: BTreeSet<(NetworkPath, Duration)>,
    down: BTreeSet<usize>,
    lost: BTreeSet<&'static str>,
    reported: BTreeSet<(usize, bool)>,
}

impl ClusterPlan {
    pub(crate) fn regions(&self) -> usize {
        self.endpoints.len()
    }

    /// The nodes of a region.
    pub(crate) fn nodes_of(&self, region: usize) -> impl Iterator<Item = usize> {
        (0..self.places.len()).filter(move |node| self.places[*node].region == region)
    }

    /// The hosts of a region: its nodes, its endpoints, and the store in the first region.
    pub(crate) fn hosts_of(&self, region: usize) -> Vec<&'static str> {
        let store = self.store.filter(|_| region == 0);
        self.nodes_of(region)
            .map(|node| self.nodes[node])
            .chain([self.endpoints[region]])
            .chain(store)
            .collect()
    }

    /// Whether any disk loses synced data in this run.
    pub(crate) fn has_unreliable_disk(&self) -> bool {
        self.faults.iter().any(|fault| {
            matches!(
                fault.kind,
                FaultKind::Disk {
                    disk_fault: DiskFault::Forgetful,
                    ..
                }
            )
        })
    }

    /// The time by which every node has been started for the first time.
    pub(crate) fn started(&self) -> Duration {
        self.places
            .iter()
            .map(|place| place.starts)
            .max()
            .unwrap_or_default()
    }

    /// The end of the last fault.
    pub(crate) fn end(&self) -> Duration {
        self.faults
            .iter()
            .map(|fault| fault.ends)
            .max()
            .unwrap_or_default()
            .max(self.started())
    }

    /// Faults that overlap with a span of time.
    pub(crate) fn during(&self, from: Duration, to: Duration) -> impl Iterator<Item = &Fault> {
        self.faults
            .iter()
            .filter(move |fault| fault.begins <= to && fault.ends >= from)
    }

    pub(crate) fn closed(&self, at: Duration) -> BTreeSet<NetworkPath> {
        let mut closed = BTreeSet::new();
        for fault in self
            .faults
            .iter()
            .filter(|fault| (fault.begins..fault.ends).contains(&at))
        {
            if let FaultKind::Cut { paths, .. } = &fault.kind {
                closed.extend(paths.iter().copied());
            }
        }

        closed
    }

    fn slow(&self, at: Duration) -> BTreeSet<(NetworkPath, Duration)> {
        let mut slow = BTreeSet::new();
        for fault in self
            .faults
            .iter()
            .filter(|fault| (fault.begins..fault.ends).contains(&at))
        {
            if let FaultKind::Slow { paths, latency, .. } = &fault.kind {
                slow.extend(paths.iter().map(|path| (*path, *latency)));
            }
        }

        slow
    }

    pub(crate) fn is_down(&self, node: usize, at: Duration) -> bool {
        let gone = |fault: &Fault| {
            fault.kind.ends_process() == Some(node) && (fault.begins..fault.ends).contains(&at)
        };
        at < self.places[node].starts || self.faults.iter().any(gone)
    }

    /// The last change of running nodes or of reachability until `at`. Other faults must not make
    /// nodes lose sight of each other.
    pub(crate) fn last_reachability_change(&self, at: Duration) -> Duration {
        let parts = |fault: &&Fault| {
            matches!(
                fault.kind,
                FaultKind::Cut { .. }
                    | FaultKind::Slow { .. }
                    | FaultKind::Crash { .. }
                    | FaultKind::Restart { .. }
                    | FaultKind::Loss { .. }
            )
        };

        let of_faults = self
            .faults
            .iter()
            .filter(parts)
            .flat_map(|fault| [fault.begins, fault.ends]);
        let all = of_faults.chain(self.places.iter().map(|place| place.starts));
        all.filter(|change| *change <= at).max().unwrap_or_default()
    }

    /// The last change of any kind until `at`.
    pub(crate) fn last_change(&self, at: Duration) -> Duration {
        let of_faults = self
            .faults
            .iter()
            .flat_map(|fault| [fault.begins, fault.ends]);
        let all = of_faults.chain(self.places.iter().map(|place| place.starts));
        all.filter(|change| *change <= at).max().unwrap_or_default()
    }

    /// The next change of any kind after `at`.
    pub(crate) fn next_change(&self, at: Duration) -> Option<Duration> {
        self.faults
            .iter()
            .flat_map(|fault| [fault.begins, fault.ends])
            .filter(|change| *change > at)
            .min()
    }

    /// The nodes that a node reaches directly or through others, including itself. A connection
    /// needs both directions.
    /// It is only made if one of the two is `acquainted` with the other, because nodes do not dial
    /// unknown addresses.
    pub(crate) fn reached_from(
        &self,
        node: usize,
        at: Duration,
        acquainted: impl Fn(usize, usize) -> bool,
    ) -> BTreeSet<usize> {
        let closed = self.closed(at);
        let open = |one: usize, two: usize| {
            let (here, there) = (self.nodes[one], self.nodes[two]);
            !closed.contains(&(here, there))
                && !closed.contains(&(there, here))
                && (acquainted(one, two) || acquainted(two, one))
        };

        let mut reached = BTreeSet::from([node]);
        let mut next = vec![node];
        while let Some(from) = next.pop() {
            for to in 0..self.places.len() {
                if !self.is_down(to, at) && open(from, to) && reached.insert(to) {
                    next.push(to);
                }
            }
        }

        reached
    }

    /// Begins and ends the faults of the network and of endpoints that are due. Returns each fault
    /// that begins or ends now, with `true` if it ends.
    pub(crate) fn apply(
        &self,
        active: &mut ActiveFaults,
        latencies: &Latencies,
        sim: &mut Sim<'_>,
        trace: &Trace,
    ) -> Vec<(&FaultKind, bool)> {
        let now = sim.elapsed();
        let mut due = Vec::new();
        for (number, fault) in self.faults.iter().enumerate() {
            for (at, over) in [(fault.begins, false), (fault.ends, true)] {
                if at <= now && active.reported.insert((number, over)) {
                    trace.line(
                        "network",
                        format_args!(
                            "{}: {}",
                            self.describe(&fault.kind),
                            if over { "ends" } else { "begins" }
                        ),
                    );
                    due.push((&fault.kind, over));
                }
            }
        }

        if due.is_empty() {
            return due;
        }

        let closed = self.closed(now);
        for (from, to) in closed.difference(&active.closed) {
            sim.partition_oneway(*from, *to);
        }

        for (from, to) in active.closed.difference(&closed) {
            sim.repair_oneway(*from, *to);
        }

        active.closed = closed;
        let slow = self.slow(now);
        for ((from, to), _) in active.slow.difference(&slow) {
            latencies.set(self, sim, from, to);
        }

        for ((from, to), latency) in slow.difference(&active.slow) {
            sim.set_link_latency(*from, *to, *latency);
        }

        active.slow = slow;
        let endpoints = self
            .endpoints
            .iter()
            .enumerate()
            .map(|(region, host)| (*host, FaultKind::Loss { region }));

        for (host, loss) in endpoints.chain(self.store.map(|host| (host, FaultKind::Store))) {
            let lost = self
                .faults
                .iter()
                .any(|fault| fault.kind == loss && (fault.begins..fault.ends).contains(&now));
            if lost && active.lost.insert(host) {
                sim.crash(host);
            }

            if !lost && active.lost.remove(host) {
                sim.bounce(host);
            }
        }

        due
    }

    /// Nodes whose processes end now, and nodes that start again now.
    pub(crate) fn turns(
        &self,
        active: &mut ActiveFaults,
        now: Duration,
    ) -> (Vec<usize>, Vec<usize>) {
        let (mut ended, mut back) = (Vec::new(), Vec::new());
        for (node, place) in self.places.iter().enumerate() {
            let down = now >= place.starts && self.is_down(node, now);
            if down && active.down.insert(node) {
                ended.push(node);
            }
            if !down && active.down.remove(&node) {
                back.push(node);
            }
        }

        (ended, back)
    }

    /// Describes a fault with all its paths, for the trace.
    fn describe(&self, kind: &FaultKind) -> String {
        match kind {
            FaultKind::Cut { paths, .. } | FaultKind::Slow { paths, .. } => {
                self.name(kind) + &listed(paths)
            }
            _ => self.name(kind),
        }
    }

    /// Describes a fault in a few words.
    pub(crate) fn name(&self, kind: &FaultKind) -> String {
        match kind {
            FaultKind::Cut { what, .. } => format!("cut {what}"),
            FaultKind::Slow { what, latency, .. } => format!("{} ms {what}", latency.as_millis()),
            FaultKind::Crash { node, power: false } => format!("crash of {}", self.nodes[*node]),
            FaultKind::Crash { node, power: true } => format!("power cut of {}", self.nodes[*node]),
            FaultKind::Restart { node } => format!("restart of {}", self.nodes[*node]),
            FaultKind::Loss { region } => format!("loss of {}", self.endpoints[*region]),
            FaultKind::Clock { node, ahead } => {
                format!("clock of {} by {ahead} s", self.nodes[*node])
            }
            FaultKind::Disk {
                node,
                disk_fault: DiskFault::Full,
            } => format!("full disk of {}", self.nodes[*node]),
            FaultKind::Disk {
                node,
                disk_fault: DiskFault::Forgetful,
            } => format!("forgetful disk of {}", self.nodes[*node]),
            FaultKind::Disk {
                node,
                disk_fault: DiskFault::Slow,
            } => format!("slow disk of {}", self.nodes[*node]),
            FaultKind::Amend { percent } => format!("limits at {percent} %"),
            FaultKind::Store => "loss of the store".to_owned(),
            FaultKind::Move => "move of the endpoints".to_owned(),
            FaultKind::Edit { sound: true } => "file in other words".to_owned(),
            FaultKind::Edit { sound: false } => "file with mistakes".to_owned(),
        }
    }
}

/// Least and greatest latency without faults, inside a region and between regions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latencies {
    pub(crate) near: (Duration, Duration),
    pub(crate) far: (Duration, Duration),
}

impl Latencies {
    fn set(&self, plan: &ClusterPlan, sim: &Sim<'_>, one: &str, two: &str) {
        let region =
            |host: &str| (0..plan.regions()).find(|region| plan.hosts_of(*region).contains(&host));
        let (least, most) = if region(one) == region(two) {
            self.near
        } else {
            self.far
        };

        sim.set_link_latency(one, two, least);
        sim.set_link_max_message_latency(one, two, most);
    }

    /// Sets the latency between all hosts.
    pub(crate) fn set_all(&self, plan: &ClusterPlan, sim: &Sim<'_>) {
        let hosts: Vec<&str> = (0..plan.regions())
            .flat_map(|region| plan.hosts_of(region))
            .collect();
        for (number, one) in hosts.iter().enumerate() {
            for two in &hosts[number + 1..] {
                self.set(plan, sim, one, two);
            }
        }
    }
}

impl FaultKind {
    /// The node whose process ends, if any.
    pub(crate) fn ends_process(&self) -> Option<usize> {
        match self {
            Self::Crash { node, .. } | Self::Restart { node } => Some(*node),
            _ => None,
        }
    }

    /// Whether the fault may keep messages between nodes from arriving.
    pub(crate) fn may_lose_messages(&self) -> bool {
        matches!(
            self,
            Self::Cut { .. } | Self::Slow { .. } | Self::Crash { .. } | Self::Restart { .. }
        )
    }

    /// The percentage to which this fault scales rate limits, if it changes them.
    pub(crate) fn limit_percent(&self) -> Option<u64> {
        match self {
            Self::Amend { percent } => Some(*percent),
            _ => None,
        }
    }

    /// The paths on which messages are lost or late.
    pub(crate) fn disturbed_paths(&self) -> impl Iterator<Item = &NetworkPath> {
        match self {
            Self::Cut { paths, .. } | Self::Slow { paths, .. } => Some(paths),
            _ => None,
        }
        .into_iter()
        .flatten()
    }

    /// The network paths that this fault blocks.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &NetworkPath> {
        match self {
            Self::Cut { paths, .. } => Some(paths),
            _ => None,
        }
        .into_iter()
        .flatten()
    }

    /// Cuts all paths between two sets of hosts; with `one_way` only those from the first to the
    /// second.
    pub(crate) fn cut(
        what: &str,
        one: &[&'static str],
        two: &[&'static str],
        one_way: bool,
    ) -> Self {
        Self::Cut {
            what: what.to_owned(),
            paths: between(one, two, one_way),
        }
    }
}

pub(crate) fn between(
    one: &[&'static str],
    two: &[&'static str],
    one_way: bool,
) -> BTreeSet<NetworkPath> {
    let mut paths = BTreeSet::new();
    for from in one {
        for to in two {
            paths.insert((*from, *to));
            if !one_way {
                paths.insert((*to, *from));
            }
        }
    }

    paths
}

fn listed(paths: &BTreeSet<NetworkPath>) -> String {
    let path = |(from, to): &NetworkPath| match paths.contains(&(*to, *from)) {
        false => format!(" {from}>{to}"),
        true if from < to => format!(" {from}={to}"),
        true => String::new(),
    };
    paths.iter().map(path).collect()
}

impl fmt::Display for NodePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "r{}/z{}, and starts at {} ms",
            self.region + 1,
            self.zone,
            self.starts.as_millis()
        )
    }
}
