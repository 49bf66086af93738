//! One limit in a simulated cluster: the production types on a network that loses, repeats and
//! delays messages, with a clock of milliseconds.
//!
//! Every node has a limiter and its synchronisation; every region has an owner for each key.
//! Requests arrive at random at a rate that the scenario sets. The admitted requests are compared
//! with those of a single bucket that sees all requests at once.

mod admission_log;
mod node_faults;
mod requests;
mod visitors;

pub(crate) use admission_log::IdealBuckets;

use crate::{rng::SeededRng, shim};
use actors::limiter::{
    KeyHash, LimitPolicy, Limiter, LimiterOptions, RemoteDecisions, SHARDS, ShardSync,
};
use admission_log::AdmissionLog;
use cluster::{
    limits::{DecisionReply, KeyOwners, LimitItem, LimitMessage, placement},
    member::{ClusterView, MemberLiveness, MemberState},
};
use config::{
    Limit, LimitBackend, LimitScope, PartitionPolicy, Quota, QuotaWindow, Rate, StrictMode,
};
use node_faults::Silence;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, mpsc::Receiver},
    time::{Duration, Instant, SystemTime},
};

/// How the simulated network treats messages between nodes.
#[derive(Clone, Debug)]
pub(crate) struct LimitNetworkOptions {
    /// How many of 1,000 messages are lost, and how many arrive twice.
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// Least and greatest latency in microseconds, inside a region and between regions.
    pub(crate) near: (u64, u64),
    pub(crate) far: (u64, u64),
    /// How many of 1,000 messages are delayed, and by how many milliseconds. Later messages
    /// overtake them.
    pub(crate) delayed: (u64, u64),
}

pub(crate) const RELIABLE: LimitNetworkOptions = LimitNetworkOptions {
    lost: 0,
    duplicated: 0,
    near: (500, 1_500),
    far: (40_000, 100_000),
    delayed: (0, 0),
};

/// How long members take to notice that a region is cut off, and that it is back.
const CUT_KNOWN: Duration = Duration::from_secs(6);
const HEAL_KNOWN: Duration = Duration::from_secs(2);

/// Milliseconds between two sweeps of the keys' shard.
const SWEEP: u64 = 3_200;

const TICK: Duration = Duration::from_millis(1);

/// Bytes of the frame header before a limit message.
const ENVELOPE: u64 = 4;

/// Requests per second at a node, at a time.
pub(crate) type RequestRate = Box<dyn Fn(usize, Duration) -> f64>;

pub(crate) struct LimitClusterSetup {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) regions: usize,
    pub(crate) rate: Rate,
    pub(crate) burst: u64,
    pub(crate) network: LimitNetworkOptions,
    /// Number of callers. Each has its own bucket and sends requests to any node.
    pub(crate) callers: usize,
    /// Number of keys of a second limit, which compete with the callers' keys for room.
    pub(crate) visitors: usize,
    /// If set, each request needs a decision by the owner of the key and is refused without one.
    pub(crate) strict: Option<StrictMode>,
    pub(crate) backend: LimitBackend,
    /// A quota per day, which replaces the rate.
    pub(crate) quota: Option<u64>,
    /// How many of 1,000 requests are refused for another reason after the limit has granted them.
    /// They give their tokens back.
    pub(crate) refused_elsewhere: u64,
    /// How often a refused caller retries, after 5 to 50 ms each time.
    pub(crate) retries: u32,
}

impl LimitClusterSetup {
    /// 1,000 requests per second with a burst of 100, for one caller on a reliable network.
    pub(crate) fn new(seed: u64, nodes: usize, regions: usize) -> Self {
        let rate = Rate {
            count: 1_000,
            per: Duration::from_secs(1),
        };
        let (strict, backend, quota, refused_elsewhere, retries) =
            (None, LimitBackend::Memory, None, 0, 0);

        Self {
            seed,
            nodes,
            regions,
            rate,
            burst: 100,
            network: RELIABLE,
            callers: 1,
            visitors: 0,
            strict,
            backend,
            quota,
            refused_elsewhere,
            retries,
        }
    }
}

pub(crate) struct LimitCluster {
    setup: LimitClusterSetup,
    start: Instant,
    pub(crate) now: Duration,
    rng: SeededRng,
    /// The rate limit key of each caller. All are in one limiter shard.
    keys: Vec<KeyHash>,
    /// The value from which the last visitor's key was hashed.
    last_visitor: u64,
    nodes: Vec<LimitNode>,
    /// Number of nodes, from the first on, whose links have the oldest supported protocol.
    old_nodes: usize,
    /// `cut` has the pairs of regions between which messages are lost now, `noticed_cuts` those
    /// that members know of, with the time.
    cut: BTreeSet<(usize, usize)>,
    noticed_cuts: BTreeMap<(usize, usize), Duration>,
    /// When members next notice changes of `cut`.
    noticed_at: Option<Duration>,
    in_flight: BTreeMap<(Duration, u64), InFlightMessage>,
    sequence: u64,
    /// No message arrives before this time.
    hangs_until: Duration,
    ideal: IdealBuckets,
    /// Buckets of the external store, and whether the store answers.
    store: IdealBuckets,
    pub(crate) store_answers: bool,
    /// Retries by time and sequence number: node, caller, and retries left.
    retry_queue: BTreeMap<(Duration, u64), (usize, usize, u32)>,
    pub(crate) log: AdmissionLog,
}

struct LimitNode {
    region: usize,
    up: bool,
    state: MemberState,
    /// The messages that wait for the node while it is stalled.
    stalled_inbox: Option<Vec<InFlightMessage>>,
    /// What the others have noticed of its stall.
    silence: Silence,
    incarnation: u32,
    limiter: Limiter,
    policy: Arc<LimitPolicy>,
    visitor_policy: Option<Arc<LimitPolicy>>,
    sync: ShardSync,
    remote_decisions: RemoteDecisions,
    /// Requests that wait for a decision by the owner of their key.
    waiting: Vec<PendingDecision>,
    /// The nodes of its region that it sees alive.
    visible: Vec<usize>,
    view: Arc<ClusterView>,
    /// When quota windows have to be opened next.
    quota_windows_due: Duration,
    waits: f64,
}

struct PendingDecision {
    caller: usize,
    asked: Duration,
    until: Duration,
    item: LimitItem,
    answer: Receiver<DecisionReply>,
}

#[derive(Clone)]
struct InFlightMessage {
    from: usize,
    to: usize,
    message: LimitMessage,
}

fn limit(setup: &LimitClusterSetup) -> Limit {
    let LimitClusterSetup {
        rate,
        burst,
        strict,
        backend,
        ..
    } = *setup;
    let partitioned = if strict.is_some() {
        PartitionPolicy::Deny
    } else {
        PartitionPolicy::Share
    };

    let quota = setup.quota.map(|count| Quota {
        count,
        window: QuotaWindow::Day,
    });

    let burst = setup.quota.unwrap_or(burst);
    Limit {
        scope: LimitScope::Cluster,
        backend,
        strict,
        partitioned,
        quota,
        ..Limit::new("limit".into(), rate, burst)
    }
}

impl LimitCluster {
    #[expect(clippy::disallowed_methods, reason = "the start of the simulated time")]
    pub(crate) fn new(setup: LimitClusterSetup) -> Self {
        let start = Instant::now();
        let buckets = || IdealBuckets::new(setup.rate, setup.burst, setup.callers);
        let rng = SeededRng::named(setup.seed, "fleet");
        let mut cluster = Self {
            start,
            now: Duration::ZERO,
            rng,
            keys: keys(&setup, start),
            last_visitor: 0,
            nodes: Vec::new(),
            old_nodes: 0,
            cut: BTreeSet::new(),
            noticed_cuts: BTreeMap::new(),
            noticed_at: None,
            in_flight: BTreeMap::new(),
            sequence: 0,
            hangs_until: Duration::ZERO,
            ideal: buckets(),
            store: buckets(),
            store_answers: true,
            retry_queue: BTreeMap::new(),
            log: AdmissionLog::default(),
            setup,
        };

        for at in 0..cluster.setup.nodes {
            let node = cluster.node(at, 1);
            cluster.nodes.push(node);
        }

        cluster.update_visibility();
        cluster
    }

    fn node(&self, at: usize, incarnation: u32) -> LimitNode {
        let regions = self.setup.regions;
        let limiter = Limiter::new(options(&self.setup, self.start));
        let policy = limiter.policy(&limit(&self.setup));
        let quota_windows_due = self.now
            + limiter.open_quota_windows(SystemTime::UNIX_EPOCH + self.now, self.start + self.now);
        let owners = KeyOwners::new(name(at), region(at % regions));
        let sync = ShardSync::new(
            &limiter,
            shard(self.keys[0]),
            owners,
            incarnation.into(),
            self.start + self.now,
        );

        let view = Arc::new(ClusterView {
            version: 0,
            ..ClusterView::new(&name(at), &[])
        });

        let remote_decisions = RemoteDecisions::new(name(at), region(at % regions));
        let waiting = Vec::new();
        LimitNode {
            region: at % regions,
            up: true,
            state: MemberState::Serving,
            stalled_inbox: None,
            silence: Silence::Unnoticed,
            incarnation,
            limiter,
            policy,
            visitor_policy: None,
            sync,
            remote_decisions,
            waiting,
            visible: vec![at],
            view,
            quota_windows_due,
            waits: 0.0,
        }
    }

    /// The view of a node if all members were alive.
    fn full_view(&self, at: usize) -> ClusterView {
        let members: Vec<_> = self
            .nodes
            .iter()
            .enumerate()
            .map(|(at, node)| (region(node.region), name(at)))
            .collect();

        ClusterView::new(
            &name(at),
            &members
                .iter()
                .map(|(region, name)| (&**region, &**name))
                .collect::<Vec<_>>(),
        )
    }

    /// Rebuilds the view of each node.
    fn update_views(&mut self) {
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let mut view = ClusterView {
                version: node.view.version + 1,
                ..self.full_view(at)
            };
            view.regions
                .values_mut()
                .for_each(|region| region.reachable = false);

            for (other, member) in self.nodes.iter().enumerate() {
                let noticed_cuts = self
                    .noticed_cuts
                    .get(&(node.region, member.region))
                    .map(|since| self.start + *since);
                let alive = if member.region == node.region {
                    node.visible.contains(&other)
                } else {
                    member.up && noticed_cuts.is_none()
                };
                let alive = alive && (other == at || member.silence != Silence::Gone);

                view.regions
                    .entry(region(member.region))
                    .or_default()
                    .reachable |= alive;

                let before = node
                    .view
                    .members
                    .get(&name(other))
                    .map(|member| member.liveness);
                let state = member.state;
                let Some(member) = view.members.get_mut(&name(other)) else {
                    continue;
                };
                Arc::make_mut(&mut member.info).state = state;
                if alive {
                    continue;
                }
                if state == MemberState::Left {
                    member.liveness = MemberLiveness::Left;
                    continue;
                }

                let gone = MemberLiveness::Gone {
                    since: noticed_cuts.unwrap_or(self.start + self.now),
                };
                member.liveness = before
                    .filter(|seen| *seen != MemberLiveness::Alive)
                    .unwrap_or(gone);
            }

            self.nodes[at].view = Arc::new(view);
        }
    }

    /// Makes each node see exactly the running nodes of its region.
    pub(crate) fn update_visibility(&mut self) {
        for at in 0..self.nodes.len() {
            let region = self.nodes[at].region;
            let visible = (0..self.nodes.len())
                .filter(|other| self.nodes[*other].up && self.nodes[*other].region == region)
                .collect();
            self.nodes[at].visible = visible;
        }

        self.update_views();
    }

    /// Sets which nodes of its region a node sees.
    pub(crate) fn set_visible(&mut self, node: usize, visible: Vec<usize>) {
        self.nodes[node].visible = visible;
        self.update_views();
    }

    pub(crate) fn owner_of(&self, region: usize) -> Option<usize> {
        let nodes: Vec<usize> = (0..self.nodes.len())
            .filter(|at| self.nodes[*at].up && self.nodes[*at].region == region)
            .collect();
        let names: Vec<Arc<str>> = nodes.iter().map(|at| name(*at)).collect();
        placement::owner(
            placement::hash_slot(self.keys[0].bits()),
            names.iter().map(|name| &**name),
        )
        .map(|at| nodes[at])
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].up = false;
    }

    pub(crate) fn restart(&mut self, node: usize) {
        let incarnation = self.nodes[node].incarnation + 1;
        self.nodes[node] = self.node(node, incarnation);
        self.update_views();
    }

    /// Like `restart`, but the node restores the quotas that it has saved.
    pub(crate) fn restart_with_quotas(&mut self, node: usize) {
        let rows = self.nodes[node]
            .limiter
            .save_quotas(0, usize::MAX, |rows| rows);
        self.restart(node);

        let now = self.start + self.now;
        rows.iter()
            .for_each(|(_, rows)| self.nodes[node].limiter.restore_quotas(rows, now));
    }

    pub(crate) fn cut(&mut self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Loses all messages from region `from` to region `to`. They may still be relayed by a third
    /// region.
    pub(crate) fn cut_one_way(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
        self.noticed_at = Some(self.now + CUT_KNOWN);
    }

    /// Number of links on the path from one region to another; `None` if there is no path.
    fn path_length(&self, from: usize, to: usize) -> Option<u32> {
        let open = |from: usize, to: usize| !self.cut.contains(&(from, to));
        let between = || {
            (0..self.setup.regions).any(|region| {
                ![from, to].contains(&region) && open(from, region) && open(region, to)
            })
        };

        if open(from, to) {
            Some(1)
        } else {
            between().then_some(2)
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.noticed_at = Some(self.now + HEAL_KNOWN);
    }

    /// Messages that are sent from now on arrive together after `lasts`, as on TCP connections that
    /// lost a packet.
    pub(crate) fn hang_messages(&mut self, lasts: Duration) {
        self.hangs_until = self.now + lasts;
    }

    /// Makes the links of the first `nodes` drop what the previous release cannot read.
    pub(crate) fn use_oldest_protocol(&mut self, nodes: usize) {
        self.old_nodes = nodes;
    }

    pub(crate) fn change_rate(&mut self, rate: Rate, burst: u64) {
        self.setup.rate = rate;
        self.setup.burst = burst;
        self.ideal.change_rate(rate, burst);
        for node in &mut self.nodes {
            node.policy = node.limiter.policy(&limit(&self.setup));
            for slower in [true, false] {
                node.limiter
                    .rescale_buckets(slower, || self.start + self.now);
            }
        }
    }

    /// Advances by one millisecond.
    pub(crate) fn tick(&mut self) {
        let next = self.start + self.now + TICK;
        for node in self
            .nodes
            .iter_mut()
            .filter(|node| node.stalled_inbox.is_none())
        {
            node.sync.set_pause(node.limiter.recent_pause(next));
        }
        self.go_to(self.now + TICK);
    }

    /// Advances to `until` without new requests, and skips the milliseconds in which nothing
    /// happens.
    pub(crate) fn skip_to(&mut self, until: Duration) {
        while self.now < until {
            let next = self.next().unwrap_or(until).min(until).max(self.now + TICK);
            self.go_to(Duration::from_millis(
                next.as_nanos().div_ceil(TICK.as_nanos()) as u64,
            ));
        }
    }

    /// The time of the next event that is not a new request.
    fn next(&self) -> Option<Duration> {
        let arrives = self.in_flight.keys().next().map(|(at, _)| *at);
        let waits = self
            .nodes
            .iter()
            .flat_map(|node| &node.waiting)
            .map(|waiting| waiting.until)
            .min();

        let up = || self.nodes.iter().enumerate().filter(|(_, node)| node.up);
        let synchronisations = up()
            .filter_map(|(_, node)| node.sync.due(&node.limiter))
            .min()
            .map(|due| due.saturating_duration_since(self.start));

        let after = self.now.as_millis() as u64 + 1;
        let sweeps = up()
            .map(|(at, _)| {
                Duration::from_millis(after + (at as u64 + SWEEP - after % SWEEP) % SWEEP)
            })
            .min();

        let quota_windows_due = up().map(|(_, node)| node.quota_windows_due).min();
        [
            arrives,
            self.noticed_at,
            waits,
            synchronisations,
            sweeps,
            quota_windows_due,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn go_to(&mut self, now: Duration) {
        // A run may simulate several clusters in turn. Its simulated time is their sum.
        shim::advance_to(shim::elapsed() + (now - self.now));
        self.now = now;
        while let Some(entry) = self.in_flight.first_entry() {
            if entry.key().0 > self.now {
                break;
            }
            let sent = entry.remove();
            self.deliver(sent);
        }

        self.collect_replies();
        if self
            .noticed_at
            .is_some_and(|noticed_at| noticed_at <= self.now)
        {
            self.noticed_at = None;
            let since = self.now;

            // A region that is not heard counts as gone.
            let lost = self
                .cut
                .iter()
                .filter(|(from, to)| self.path_length(*from, *to).is_none())
                .map(|(from, to)| (*to, *from));
            self.noticed_cuts = lost
                .map(|pair| (pair, self.noticed_cuts.get(&pair).copied().unwrap_or(since)))
                .collect();
            self.update_views();
        }

        let now = self.start + self.now;
        let running: Vec<bool> = self
            .nodes
            .iter()
            .map(|node| node.up && node.silence == Silence::Unnoticed)
            .collect();
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            if !node.up || node.stalled_inbox.is_some() {
                continue;
            }

            node.sync.update_view(&node.limiter, &node.view, now);
            if node.quota_windows_due <= self.now {
                node.quota_windows_due = self.now
                    + node
                        .limiter
                        .open_quota_windows(SystemTime::UNIX_EPOCH + self.now, now);
            }

            if self.now.as_millis() as u64 % SWEEP == at as u64 % SWEEP {
                node.limiter.sweep(shard(self.keys[0]), now);
            }
            if node.sync.due(&node.limiter).is_none_or(|due| due > now) {
                continue;
            }

            let rng = &mut self.rng;
            let has_link = |member: &str| running[number(member)];
            let messages =
                node.sync
                    .collect_messages(&node.limiter, || fraction(rng.draw()), has_link, now);
            for (to, message) in messages {
                self.send(InFlightMessage {
                    from: at,
                    to: number(&to),
                    message,
                });
            }
        }
    }

    fn deliver(&mut self, sent: InFlightMessage) {
        if let Some(inbox) = &mut self.nodes[sent.to].stalled_inbox {
            return inbox.push(sent);
        }

        let InFlightMessage {
            from,
            to,
            mut message,
        } = sent;
        let now = self.start + self.now;
        let here = region(self.nodes[from].region);
        let node = &mut self.nodes[to];
        if node.up {
            let rng = &mut self.rng;
            let items =
                node.remote_decisions
                    .receive(&node.limiter, &name(from), &mut message, now);
            node.sync.receive(
                &node.limiter,
                &name(from),
                &here,
                &message,
                || fraction(rng.draw()),
                now,
            );

            if !items.is_empty() {
                self.send(InFlightMessage {
                    from: to,
                    to: from,
                    message: LimitMessage {
                        items,
                        ..LimitMessage::default()
                    },
                });
            }
        }
    }

    fn send(&mut self, mut sent: InFlightMessage) {
        if sent.from.min(sent.to) < self.old_nodes {
            let oldest = u32::from(cluster::peers::protocols().0);
            let items = &mut sent.message.items;
            items.retain(|item| item.body.first_protocol() <= oldest);
        }

        let InFlightMessage {
            from,
            to,
            ref message,
        } = sent;

        self.log.messages += 1;
        self.log.bytes += ENVELOPE + message.size() as u64;
        let (one, other) = (self.nodes[from].region, self.nodes[to].region);
        let copies = 1 + u64::from(self.rng.draw() % 1_000 < self.setup.network.duplicated);

        for _ in 0..copies {
            let Some(links) = self.path_length(one, other) else {
                continue;
            };
            if self.rng.draw() % 1_000 < self.setup.network.lost {
                continue;
            }

            let (least, most) = if one == other {
                self.setup.network.near
            } else {
                self.setup.network.far
            };

            let mut delay = Duration::from_micros(self.rng.between(least..=most)) * links;
            let (often, delayed) = self.setup.network.delayed;
            if self.rng.draw() % 1_000 < often {
                delay += Duration::from_millis(delayed);
            }

            self.sequence += 1;
            self.in_flight.insert(
                ((self.now + delay).max(self.hangs_until), self.sequence),
                sent.clone(),
            );
        }
    }
}

fn name(at: usize) -> Arc<str> {
    format!("n{at}").into()
}

/// The number of the node with this name.
fn number(name: &str) -> usize {
    name.strip_prefix('n')
        .and_then(|number| number.parse().ok())
        .expect("the name is the one of a simulated node")
}

fn region(at: usize) -> Arc<str> {
    format!("r{at}").into()
}

/// A number from 0 to 1, without 1.
fn fraction(draw: u64) -> f32 {
    (draw >> 40) as f32 / (1 << 24) as f32
}

fn shard(key: KeyHash) -> usize {
    (key.bits() >> 58) as usize % SHARDS
}

/// One key for each caller, all in the shard of the first key.
fn keys(setup: &LimitClusterSetup, start: Instant) -> Vec<KeyHash> {
    let limiter = Limiter::new(options(setup, start));
    let policy = limiter.policy(&limit(setup));
    let key = |caller: u64| policy.key_hasher().value(&caller.to_le_bytes()).finish();
    let first = shard(key(0));
    (0..)
        .map(key)
        .filter(|key| shard(*key) == first)
        .take(setup.callers)
        .collect()
}

fn options(setup: &LimitClusterSetup, start: Instant) -> LimiterOptions {
    LimiterOptions {
        capacity: 64 * (setup.callers + setup.visitors).next_power_of_two(),
        seed: [7; 16],
        epoch: start,
    }
}
