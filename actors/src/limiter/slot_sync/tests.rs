//! Tests cluster-wide concurrency limits on a simulated network with a fixed delay, in steps of two
//! milliseconds.
#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use crate::{
    inputs::input_size,
    limiter::{LimitCheck, LimitPolicy, LimiterOptions, Slot},
};
use config::{Limit, LimitScope, Rate};

const STEP_MS: u64 = 2;

/// A frame on the simulated network: its arrival time, sender, recipient and items.
type TestFrame = (u64, Arc<str>, Arc<str>, Vec<SlotItem>);

struct TestNode {
    name: Arc<str>,
    limiter: Limiter,
    policy: Arc<LimitPolicy>,
    sync: SlotSync,
    view: ClusterView,
    /// The node's side of a network partition. Only nodes on the same side reach each other.
    side: u8,
}

struct TestCluster {
    nodes: Vec<TestNode>,
    epoch: Instant,
    ms: u64,
    delay_ms: u64,
    /// One frame in this many is lost.
    loss: u64,
    random_bits: u64,
    frames: VecDeque<TestFrame>,
    /// For each caller: when it sends its next request, and the concurrency slot that it holds
    /// until then.
    callers: Vec<(u64, Option<Slot>)>,
}

#[derive(Debug, Default)]
struct Measured {
    max: usize,
    mean: f64,
    refused: u64,
}

fn limit(slots: u64) -> Limit {
    let rate = Rate {
        count: slots,
        per: Duration::from_secs(1),
    };
    Limit {
        concurrent: Some(slots),
        scope: LimitScope::Cluster,
        ..Limit::new("busy".into(), rate, slots)
    }
}

impl TestNode {
    fn new(number: usize, nodes: usize, slots: u64, remembered: usize, now: Instant) -> Self {
        let names: Vec<String> = (0..nodes).map(|node| format!("n{node}")).collect();
        let view = ClusterView::new(
            &names[number],
            &names
                .iter()
                .map(|name| ("eu", name.as_str()))
                .collect::<Vec<_>>(),
        );

        let limiter = Limiter::new(LimiterOptions {
            capacity: 1,
            seed: [0; 16],
            epoch: now,
        });
        let policy = limiter.policy(&limit(slots));
        let sync = SlotSync::new(&limiter, &view.me, remembered, now);

        Self {
            name: view.me.clone(),
            limiter,
            policy,
            sync,
            view,
            side: 0,
        }
    }

    fn key(&self, value: u64) -> KeyHash {
        self.policy
            .key_hasher()
            .value(&value.to_le_bytes())
            .finish()
    }

    fn take(&self, value: u64) -> Option<Slot> {
        self.limiter.take_slot(&LimitCheck {
            policy: &self.policy,
            key: self.key(value),
            cost: 1,
        })
    }

    fn take_all(&self) -> Vec<Slot> {
        std::iter::from_fn(|| self.take(0)).collect()
    }
}

impl TestCluster {
    fn new(nodes: usize, slots: u64, delay_ms: u64) -> Self {
        let epoch = Instant::now();
        let nodes = (0..nodes)
            .map(|number| TestNode::new(number, nodes, slots, 0, epoch))
            .collect();
        let mut cluster = Self {
            nodes,
            epoch,
            ms: 0,
            delay_ms,
            loss: u64::MAX,
            random_bits: 1,
            frames: VecDeque::new(),
            callers: Vec::new(),
        };
        cluster.pass(600);
        cluster
    }

    fn now(&self) -> Instant {
        self.epoch + Duration::from_millis(self.ms)
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random_bits = self
            .random_bits
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random_bits >> 33) % end
    }

    fn owner(&self) -> usize {
        self.nodes
            .iter()
            .position(|node| node.sync.other_owner(node.key(0)).is_none())
            .expect("one node owns the key")
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.ms += STEP_MS;
            let now = self.now();
            while self.frames.front().is_some_and(|(at, ..)| *at <= self.ms) {
                let (_, from, to, items) = self.frames.pop_front().expect("there is a first frame");
                let side = self
                    .nodes
                    .iter()
                    .find(|node| node.name == from)
                    .map(|node| node.side);

                if self.below(self.loss) != 1
                    && let Some(node) = self
                        .nodes
                        .iter_mut()
                        .find(|node| node.name == to && Some(node.side) == side)
                {
                    node.sync.receive(&node.limiter, &from, items, now);
                }
            }

            for (_, node) in (0..)
                .zip(&mut self.nodes)
                .filter(|(number, _)| (self.ms + number * 3 * STEP_MS).is_multiple_of(20))
            {
                let frames =
                    node.sync
                        .round(&node.limiter, &node.view, true, |to| vec![to.clone()], now);
                self.frames.extend(
                    frames
                        .into_iter()
                        .map(|(to, items)| (self.ms + self.delay_ms, node.name.clone(), to, items)),
                );
            }
        }
    }

    /// Each caller sends one request after the other to a random one of `nodes`. Requests last
    /// `lasts_ms` on average, and a refused caller pauses for a fifth of that.
    fn call(
        &mut self,
        callers: usize,
        nodes: std::ops::Range<u64>,
        lasts_ms: u64,
        ms: u64,
    ) -> Measured {
        self.callers.resize_with(callers, || (0, None));
        let mut measured = Measured::default();
        for _ in 0..ms / STEP_MS {
            for caller in 0..callers {
                if self.callers[caller].0 <= self.ms {
                    self.callers[caller].1 = None;
                    let node = nodes.start + self.below(nodes.end - nodes.start);
                    let slot = self.nodes[node as usize].take(0);
                    measured.refused += u64::from(slot.is_none());
                    let lasts =
                        (lasts_ms / 2 + self.below(lasts_ms)) / if slot.is_some() { 1 } else { 5 };
                    self.callers[caller] = (self.ms + lasts, slot);
                }
            }

            let held = self
                .callers
                .iter()
                .filter(|(_, slot)| slot.is_some())
                .count();
            (measured.max, measured.mean) = (
                measured.max.max(held),
                measured.mean + held as f64 / (ms / STEP_MS) as f64,
            );
            self.pass(STEP_MS);
        }

        measured
    }
}

#[track_caller]
fn check(measured: &Measured, max: usize, mean: std::ops::Range<f64>, case: impl std::fmt::Debug) {
    assert!(
        measured.max <= max && mean.contains(&measured.mean),
        "{case:?}: {measured:?}"
    );
}

#[test]
fn a_key_that_asks_for_more_gets_its_limit_and_at_most_one_more_for_each_further_node() {
    for case @ (nodes, slots, delay_ms, callers, lasts_ms) in [
        (1, 10, 2, 40, 50),
        (2, 10, 2, 40, 50),
        (5, 10, 2, 40, 10),
        (5, 10, 2, 40, 400),
        (5, 10, 2, 15, 100),
        (5, 10, 100, 40, 100),
        (5, 1, 2, 10, 100),
        (3, 50, 2, 120, 100),
        (16, 10, 2, 40, 100),
    ] {
        let mut cluster = TestCluster::new(nodes, slots, delay_ms);
        cluster.call(callers, 0..nodes as u64, lasts_ms, 1_000);
        let measured = cluster.call(callers, 0..nodes as u64, lasts_ms, 7_000);
        check(
            &measured,
            slots as usize + nodes - 1,
            slots as f64 * 0.85..slots as f64 * 1.05 + 0.2,
            case,
        );
    }
}

#[test]
fn places_follow_the_demand_from_node_to_node() {
    let mut cluster = TestCluster::new(5, 10, 2);
    cluster.call(40, 0..1, 50, 1_000);
    for nodes in [0..1, 1..2, 4..5, 0..5, 2..4, 0..1] {
        check(
            &cluster.call(40, nodes.clone(), 50, 2_000),
            14,
            8.5..11.0,
            nodes,
        );
    }
}

#[test]
fn lost_frames_do_not_raise_the_bound() {
    let mut cluster = TestCluster::new(5, 10, 10);
    cluster.call(40, 0..5, 50, 1_000);
    cluster.loss = 5;

    for nodes in [0..5, 1..2, 3..5, 0..5] {
        check(
            &cluster.call(40, nodes.clone(), 50, 2_000),
            14,
            7.0..11.0,
            nodes,
        );
    }
}

#[test]
fn a_caller_below_its_limit_is_refused_at_no_node() {
    for case @ (nodes, slots, delay_ms, callers, lasts_ms) in [
        (5, 1, 2, 1, 30),
        (5, 1, 100, 1, 500),
        (12, 2, 2, 1, 30),
        (5, 10, 2, 8, 10),
        (5, 10, 2, 8, 100),
        (5, 10, 2, 9, 1_000),
        (5, 10, 100, 6, 300),
        (12, 10, 2, 8, 100),
    ] {
        assert_eq!(
            TestCluster::new(nodes, slots, delay_ms)
                .call(callers, 0..nodes as u64, lasts_ms, 8_000)
                .refused,
            0,
            "{case:?}"
        );
    }
}

#[test]
fn a_caller_that_returns_below_its_limit_may_use_any_node_again() {
    let mut cluster = TestCluster::new(5, 10, 2);
    cluster.call(40, 0..5, 50, 2_000);
    cluster.call(7, 0..5, 50, 7_000);
    assert_eq!(cluster.call(7, 0..5, 50, 2_000).refused, 0);
}

#[test]
fn a_caller_that_returns_to_a_limit_of_one_may_use_any_node_again() {
    for case @ (nodes, delay_ms, lasts_ms) in [(5, 2, 500), (5, 100, 500), (2, 2, 2_000)] {
        let mut cluster = TestCluster::new(nodes, 1, delay_ms);
        let nodes = 0..nodes as u64;
        cluster.call(4, nodes.clone(), lasts_ms, 2_000);
        cluster.call(1, nodes.clone(), lasts_ms, 20_000);

        let measured = cluster.call(1, nodes, lasts_ms, 10_000);
        assert_eq!(measured.refused, 0, "{case:?}");
    }
}

#[test]
fn one_refusal_at_a_small_limit_keeps_the_key_within_the_bound() {
    let mut cluster = TestCluster::new(2, 3, 2);
    let held = [0; 3].map(|node| cluster.nodes[node].take(0));
    cluster.pass(200);
    assert!(cluster.nodes[0].take(0).is_none());
    cluster.pass(100);
    drop(held);

    cluster.pass(1_500);
    let taken: Vec<_> = cluster.nodes.iter().flat_map(TestNode::take_all).collect();
    assert!(taken.len() <= 4, "{}", taken.len());
}

#[test]
fn the_bound_holds_while_the_owner_dies_or_restarts() {
    for down_ms in [500, 5_000] {
        let mut cluster = TestCluster::new(5, 10, 2);
        cluster.call(40, 0..5, 50, 1_000);
        let owner = cluster.owner();
        cluster.nodes.swap(owner, 4);

        let dead = cluster.nodes.pop().expect("there are five");
        check(
            &cluster.call(40, 0..4, 50, down_ms),
            14,
            6.0..11.0,
            "while it is dead",
        );

        let number = dead.name[1..].parse().expect("a name ends with a number");
        cluster
            .nodes
            .push(TestNode::new(number, 5, 10, 4, cluster.now()));
        check(
            &cluster.call(40, 0..5, 50, 4_000),
            14,
            8.0..12.0,
            "once it is back",
        );
    }
}

#[test]
fn a_restarted_owner_that_hears_its_peers_one_after_the_other_takes_only_its_part() {
    let mut cluster = TestCluster::new(5, 10, 2);
    let owner = cluster.owner();
    cluster.nodes.swap(owner, 4);
    cluster.nodes.pop();
    cluster.call(40, 0..4, 50, 5_000);
    cluster
        .nodes
        .push(TestNode::new(owner, 5, 10, 4, cluster.now()));

    let whole = cluster.nodes[4].view.clone();
    let late = cluster.nodes[0].name.clone();
    cluster.nodes[4].view.members.remove(&late);
    check(
        &cluster.call(40, 0..5, 50, 900),
        15,
        8.0..13.0,
        "before it knows of all",
    );

    cluster.nodes[4].view = ClusterView {
        version: 2,
        ..whole
    };

    check(
        &cluster.call(40, 0..5, 50, 2_000),
        15,
        8.0..13.0,
        "afterwards",
    );
}

#[test]
fn a_node_that_restarts_beside_a_dead_member_takes_only_its_part_of_a_full_limit() {
    for (restarted, down_ms) in [(0, 7_000), (0, 7_250), (1, 7_000), (1, 7_250)] {
        let mut cluster = TestCluster::new(3, 6, 2);
        cluster.nodes.pop();
        cluster.nodes.remove(restarted);

        let mut held = cluster.nodes[0].take_all();
        cluster.pass(down_ms);
        cluster
            .nodes
            .push(TestNode::new(restarted, 3, 6, 2, cluster.now()));
        for _ in 0..200 {
            held.extend(cluster.nodes[1].take_all());
            cluster.pass(40);
        }

        assert_eq!(held.len(), 8, "{restarted} after {down_ms} ms");
    }
}

#[test]
fn places_held_at_one_node_are_missing_at_the_others_until_it_dies() {
    for holder in 0..3 {
        let mut cluster = TestCluster::new(3, 10, 2);
        let held = cluster.nodes[holder].take_all();
        cluster.pass(10_000);
        assert_eq!(
            (held.len(), cluster.nodes[(holder + 1) % 3].take_all().len()),
            (10, 1)
        );

        cluster.nodes.remove(holder);
        cluster.pass(7_000);
        assert_eq!(cluster.nodes[0].take_all().len(), 10);
    }
}

#[test]
fn each_side_of_a_cut_goes_on_with_the_limit() {
    let mut cluster = TestCluster::new(5, 10, 2);
    cluster.call(60, 0..5, 50, 1_000);
    cluster.nodes[0].side = 1;

    check(
        &cluster.call(60, 0..5, 50, 5_000),
        23,
        8.0..21.0,
        "at first",
    );
    check(&cluster.call(60, 0..5, 50, 2_000), 23, 16.0..21.0, "apart");
    cluster.nodes[0].side = 0;
    cluster.call(60, 0..5, 50, 2_000);

    check(
        &cluster.call(60, 0..5, 50, 2_000),
        14,
        8.5..11.0,
        "together again",
    );
}

#[test]
fn a_member_that_does_not_count_along_owns_no_key_and_gets_no_share() {
    let mut cluster = TestCluster::new(5, 10, 2);
    cluster.nodes.truncate(2);
    cluster.pass(4_000);
    cluster.call(40, 0..2, 50, 1_000);
    check(
        &cluster.call(40, 0..2, 50, 2_000),
        11,
        9.0..11.0,
        "two of five",
    );
}

#[test]
fn places_are_kept_when_the_limit_changes() {
    let mut node = TestNode::new(0, 1, 3, 0, Instant::now());
    let mut held = node.take_all();
    node.policy = node.limiter.policy(&limit(5));
    held.extend(node.take_all());
    node.policy = node.limiter.policy(&limit(2));
    assert_eq!((held.len(), node.take_all().len()), (5, 0));

    held.truncate(1);
    assert_eq!(node.take_all().len(), 1);
}

#[test]
fn invented_keys_leave_nothing_behind() {
    let mut cluster = TestCluster::new(2, 1, 2);
    for batch in 0..input_size(10, 20) {
        let held: Vec<_> = (0..1_000)
            .map(|value| {
                cluster.nodes[0]
                    .take(batch * 1_000 + value)
                    .expect("the key is new")
            })
            .collect();
        cluster.pass(40);
        drop(held);
        cluster.pass(460);
    }

    cluster.pass(4_000);
    assert!(cluster.nodes[0].limiter.slots.counter_count() <= COUNTERS_KEPT_MAX);
    assert!(
        cluster
            .nodes
            .iter()
            .all(|node| node.sync.keys.is_empty() && node.sync.accounts.is_empty())
    );
}

/// Twice the counters that shards keep without looking for unused ones.
const COUNTERS_KEPT_MAX: usize = 2 * 64 * 64;

#[test]
fn threads_never_hold_more_places_than_there_are() {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    let node = TestNode::new(0, 1, 2, 0, Instant::now());
    let held = AtomicU32::new(0);
    let work = || {
        for _place in (0..20_000).filter_map(|_| node.take(0)) {
            assert!(held.fetch_add(1, SeqCst) < 2);
            held.fetch_sub(1, SeqCst);
        }
    };

    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(work);
        }
    });

    assert_eq!(node.take_all().len(), 2);
}
