#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

mod runs_and_clocks;
mod undecided;

use crate::{
    inputs::input_size,
    limiter::{
        KeyHash, LimitCheck, LimitPolicy, Limiter, LimiterOptions, OutgoingMessages, ShardSync,
        table::SHARD_BITS,
    },
};
use cluster::{
    limits::{KeyOwners, LimitMessage},
    member::{ClusterView, MemberLiveness, MemberState},
};
use config::{Limit, LimitScope, QuotaWindow, Rate, TimeZone};
use proptest::prelude::*;
use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

/// The time from the Unix epoch to noon on 1970-01-01, the day on which the tests begin.
const NOON: Duration = Duration::from_secs(43_200);

struct Node {
    limiter: Arc<Limiter>,
    started_at: Instant,
    policy: Arc<LimitPolicy>,
    shard_sync: ShardSync,
    view: ClusterView,
    incarnation: u64,
    up: bool,
}

/// Nodes that count a quota together. Messages take ten milliseconds.
struct Scene {
    epoch: Instant,
    now: Instant,
    quota: u64,
    nodes: Vec<Node>,
    regions: &'static [&'static str],
    key: KeyHash,
    wire: VecDeque<(Instant, usize, usize, LimitMessage)>,
    messages_sent: usize,
}

fn quota(count: u64) -> Limit {
    let quota = config::Quota {
        count,
        window: QuotaWindow::Day,
    };
    let rate = Rate {
        count,
        per: quota.window.max_duration(),
    };

    Limit {
        quota: Some(quota),
        time_zone: TimeZone::UTC,
        scope: LimitScope::Cluster,
        ..Limit::new("daily".into(), rate, count)
    }
}

fn name(at: usize) -> String {
    format!("n{at}")
}

impl Scene {
    fn new(nodes: usize, count: u64) -> Self {
        Self::within(&["eu", "us"], nodes, count)
    }

    fn within(regions: &'static [&'static str], nodes: usize, count: u64) -> Self {
        let epoch = Instant::now();
        let mut scene = Self {
            epoch,
            now: epoch,
            quota: count,
            nodes: Vec::new(),
            regions,
            key: KeyHash { hash: 1, check: 1 },
            wire: VecDeque::new(),
            messages_sent: 0,
        };

        for at in 0..nodes {
            let node = scene.node(at, nodes, 1);
            scene.key = node.policy.key_hasher().value(b"acme").finish();
            scene.nodes.push(node);
        }

        scene
    }

    fn node(&self, at: usize, nodes: usize, incarnation: u64) -> Node {
        let limiter = Arc::new(Limiter::new(LimiterOptions {
            capacity: 64,
            seed: [1; 16],
            epoch: self.epoch,
        }));
        let policy = limiter.policy(&quota(self.quota));
        limiter.open_quota_windows(self.wall(), self.now);

        let shard = policy
            .key_hasher()
            .value(b"acme")
            .finish()
            .upper_bits(SHARD_BITS);

        let names: Vec<String> = (0..nodes).map(name).collect();
        let members: Vec<(&str, &str)> = names
            .iter()
            .enumerate()
            .map(|(at, name)| (self.region(at), &**name))
            .collect();
        let view = ClusterView::new(&name(at), &members);

        let shard_sync = ShardSync::new(
            &limiter,
            shard,
            KeyOwners::new(name(at).into(), self.region(at).into()),
            incarnation,
            self.now,
        );

        Node {
            limiter,
            started_at: self.now,
            policy,
            shard_sync,
            view,
            incarnation,
            up: true,
        }
    }

    fn region(&self, at: usize) -> &'static str {
        self.regions[at % self.regions.len()]
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + NOON + (self.now - self.epoch)
    }

    /// Sends `requests` requests to a node and returns how many it grants.
    fn send_requests(&self, at: usize, requests: u64) -> u64 {
        let Node {
            limiter, policy, ..
        } = &self.nodes[at];
        let take = LimitCheck {
            policy,
            key: self.key,
            cost: 1,
        };
        (0..requests)
            .filter(|_| limiter.admit(&[take], self.now).is_granted())
            .count() as u64
    }

    fn left(&self, at: usize) -> u64 {
        let Node {
            limiter, policy, ..
        } = &self.nodes[at];
        limiter
            .peek(
                &[LimitCheck {
                    policy,
                    key: self.key,
                    cost: 1,
                }],
                self.now,
            )
            .verdicts()
            .next()
            .expect("there is one")
            .remaining()
    }

    /// Sends one request to each node in turn. Returns what each then believes to be left.
    fn left_on_each_node(&mut self) -> Vec<u64> {
        let nodes = self.nodes.len();
        let one = |at| {
            assert_eq!(self.send_requests(at, 1), 1);
            self.run_for(1_000, nothing);
            self.left(at)
        };
        (0..nodes).map(one).collect()
    }

    /// Runs for `millis` in steps of ten milliseconds. Drops each message for whose sequence number
    /// `is_lost` returns true.
    fn run_for(&mut self, millis: u64, is_lost: impl Fn(usize) -> bool) {
        for _ in 0..millis / 10 {
            self.now += Duration::from_millis(10);
            while let Some((_, from, to, message)) =
                self.wire.pop_front_if(|(due, ..)| *due <= self.now)
            {
                let region = self.region(from).into();
                let Node {
                    limiter,
                    shard_sync,
                    up,
                    ..
                } = &mut self.nodes[to];

                if *up {
                    shard_sync.receive(
                        limiter,
                        &name(from).into(),
                        &region,
                        &message,
                        || 0.5,
                        self.now,
                    );
                }
            }

            for at in 0..self.nodes.len() {
                let Node {
                    limiter,
                    shard_sync,
                    view,
                    up,
                    ..
                } = &mut self.nodes[at];
                shard_sync.update_view(limiter, view, self.now);
                if !*up || shard_sync.due(limiter).is_none_or(|due| due > self.now) {
                    continue;
                }

                let messages: OutgoingMessages =
                    shard_sync.collect_messages(limiter, || 0.5, |_| true, self.now);
                for (to, message) in messages {
                    let to = (0..self.nodes.len())
                        .find(|at| *to == *name(*at))
                        .expect("there are no other nodes");
                    self.messages_sent += 1;

                    if !is_lost(self.messages_sent) {
                        self.wire.push_back((
                            self.now + Duration::from_millis(10),
                            at,
                            to,
                            message,
                        ));
                    }
                }
            }
        }
    }

    /// Stops these nodes, and has all others see them as gone.
    fn stop_nodes(&mut self, stopped: &[usize]) {
        for at in 0..self.nodes.len() {
            let now = self.now;
            let node = &mut self.nodes[at];
            node.up = !stopped.contains(&at);
            node.view.version += 1;
            for (other, member) in node.view.members.values_mut().enumerate() {
                member.liveness = if stopped.contains(&other) {
                    MemberLiveness::Gone { since: now }
                } else {
                    MemberLiveness::Alive
                };
            }
        }
    }
}

fn nothing(_: usize) -> bool {
    false
}

/// A single node without a cluster.
fn alone() -> (Limiter, Instant) {
    let now = Instant::now();
    (
        Limiter::new(LimiterOptions {
            capacity: 64,
            seed: [1; 16],
            epoch: now,
        }),
        now,
    )
}

fn left(limiter: &Limiter, policy: &LimitPolicy, now: Instant) -> u64 {
    let key = policy.key_hasher().value(b"acme").finish();
    limiter
        .peek(
            &[LimitCheck {
                policy,
                key,
                cost: 1,
            }],
            now,
        )
        .verdicts()
        .next()
        .expect("there is one")
        .remaining()
}

#[test]
fn a_quota_that_is_removed_and_comes_back_keeps_its_counts_unless_its_window_changes() {
    let (limiter, now) = alone();
    let wall = SystemTime::UNIX_EPOCH + NOON;
    let daily = limiter.policy(&quota(10));
    limiter.open_quota_windows(wall, now);

    let take = LimitCheck {
        policy: &daily,
        key: daily.key_hasher().value(b"acme").finish(),
        cost: 4,
    };
    assert!(limiter.admit(&[take], now).is_granted());

    // A revision that is prepared and then rejected.
    let weekly = config::Quota {
        count: 10,
        window: QuotaWindow::Week,
    };
    let other = limiter.policy(&Limit {
        quota: Some(weekly),
        ..quota(10)
    });

    let later = now + Duration::from_micros(900);
    limiter.open_quota_windows(wall + Duration::from_micros(900), later);
    assert_eq!(
        [left(&limiter, &daily, later), left(&limiter, &other, later)],
        [6, 10]
    );

    drop((daily, other));
    let later = now + Duration::from_secs(60);
    let back = limiter.policy(&quota(12));
    limiter.open_quota_windows(wall + Duration::from_secs(60), later);
    assert_eq!(left(&limiter, &back, later), 8);

    drop(back);
    let month = Duration::from_secs(31 * 86_400);
    limiter.open_quota_windows(wall + month, now + month);
    assert!(!limiter.has_quotas(), "nothing is kept of past windows");
}

#[test]
fn a_quota_by_the_minute_is_refilled_with_each_minute_and_its_clock_keeps_up_with_the_time() {
    let (limiter, now) = alone();
    let policy = limiter.policy(&Limit {
        quota: Some(config::Quota {
            count: 10,
            window: QuotaWindow::Minute,
        }),
        ..quota(10)
    });
    let take = LimitCheck {
        policy: &policy,
        key: policy.key_hasher().value(b"acme").finish(),
        cost: 6,
    };

    let mut clocks = Vec::new();
    for passed in (0..3 * 1_440).map(|minutes| Duration::from_secs(60 * minutes + 1)) {
        assert_eq!(
            limiter.open_quota_windows(SystemTime::UNIX_EPOCH + NOON + passed, now + passed),
            Duration::from_secs(59)
        );
        assert_eq!(
            [(); 2].map(|()| limiter.admit(&[take], now + passed).is_granted()),
            [true, false]
        );

        clocks.push(policy.state().current_window.load().frozen_tick);
    }

    assert!(clocks.windows(2).all(|pair| pair[1] - pair[0] == crate::limiter::bucket::ticks(Duration::from_secs(60))));
}

#[test]
fn a_quota_is_never_decided_for_another_node() {
    let (limiter, now) = alone();
    let policy = limiter.policy(&quota(10));
    limiter.open_quota_windows(SystemTime::UNIX_EPOCH + NOON, now);

    let limit_key = limiter.limit_key(&policy, policy.key_hasher().value(b"acme").finish());
    assert!(
        limiter
            .decide_for_peer(limit_key, 1, Duration::ZERO, now)
            .is_none()
    );
    assert_eq!(left(&limiter, &policy, now), 10);
}

#[test]
fn a_clock_set_back_by_less_than_an_hour_reopens_no_window() {
    let (limiter, now) = alone();
    let policy = limiter.policy(&quota(10));
    let midnight = SystemTime::UNIX_EPOCH + 2 * NOON;
    let at = |wall: SystemTime, run_for: u64| {
        let now = now + Duration::from_secs(run_for);
        limiter.open_quota_windows(wall, now);

        let take = LimitCheck {
            policy: &policy,
            key: policy.key_hasher().value(b"acme").finish(),
            cost: 1,
        };
        (
            limiter
                .admit(&[take], now)
                .verdicts()
                .next()
                .expect("there is one")
                .remaining(),
            limiter
                .peek(&[take], now)
                .verdicts()
                .next()
                .map(|verdict| verdict.reset().as_secs()),
        )
    };

    assert_eq!(at(midnight + Duration::from_secs(10), 0), (9, Some(86_390)));
    assert_eq!(at(midnight - Duration::from_secs(50), 1), (8, Some(86_450)));
    assert_eq!(
        at(midnight + Duration::from_secs(10), 61),
        (7, Some(86_390))
    );
    assert_eq!(
        at(midnight - Duration::from_secs(7_200), 62),
        (9, Some(7_200))
    );
}

/// Nodes are restarted one after the other, with their saved counts or without, while no requests
/// come.
#[test]
fn rolling_restarts_change_no_count() {
    for (regions, saved) in [
        (&["eu"][..], true),
        (&["eu"], false),
        (&["eu", "us"], true),
        (&["eu", "us"], false),
    ] {
        let mut scene = Scene::within(regions, 4, 1_000);
        for at in 0..4 {
            assert_eq!(scene.send_requests(at, 10), 10);
        }

        scene.run_for(12_000, nothing);
        let mut disks = vec![Vec::new(); 4];
        for round in 0..8 {
            let at = round % 4;

            // Only shards that have changed are saved again.
            for (_, rows) in scene.nodes[at].limiter.take_unsaved_rows(0, usize::MAX) {
                disks[at] = rows;
            }

            scene.stop_nodes(&[at]);
            scene.run_for(300, nothing);
            let incarnation = scene.nodes[at].incarnation + 1;
            scene.nodes[at] = scene.node(at, 4, incarnation);
            if saved {
                scene.nodes[at]
                    .limiter
                    .restore_quotas(&disks[at], scene.now);
            }

            scene.stop_nodes(&[]);
            for Node { view, .. } in &mut scene.nodes {
                view.members
                    .get_mut(&*name(at))
                    .expect("it is a member")
                    .generation = incarnation;
            }

            scene.run_for(300, nothing);
        }

        scene.run_for(25_000, nothing);

        // The first request of a node that has lost its counts may be taken for one that others
        // already know.
        let most = if saved { 956 } else { 960 };
        let left_on_each_node = scene.left_on_each_node();
        assert!(
            (956..=most).contains(&left_on_each_node[3]),
            "{left_on_each_node:?}, {regions:?}, written: {saved}"
        );

        scene.run_for(25_000, nothing);
        let messages_sent = scene.messages_sent;
        scene.run_for(60_000, nothing);
        assert_eq!(
            scene.messages_sent, messages_sent,
            "all nodes know all counts"
        );
    }
}

#[test]
fn quotas_with_node_scope_are_not_added_up() {
    let mut scene = Scene::new(3, 100);
    let shard = scene.key.upper_bits(SHARD_BITS);
    let own = |node: &Node| {
        let policy = node.limiter.policy(&Limit {
            scope: LimitScope::Node,
            name: "own".into(),
            ..quota(10)
        });
        node.limiter
            .open_quota_windows(SystemTime::UNIX_EPOCH + NOON, node.started_at);

        let key = (0_u32..)
            .map(|value| policy.key_hasher().value(&value.to_le_bytes()).finish())
            .find(|key| key.upper_bits(SHARD_BITS) == shard);
        (policy, key.expect("there are many values"))
    };

    let send_requests = |node: &Node, cost| {
        let (policy, key) = own(node);
        node.limiter
            .admit(
                &[LimitCheck {
                    policy: &policy,
                    key,
                    cost,
                }],
                node.started_at,
            )
            .verdicts()
            .next()
            .expect("there is one")
            .remaining()
    };

    assert_eq!(
        [
            send_requests(&scene.nodes[0], 6),
            send_requests(&scene.nodes[1], 6)
        ],
        [4, 4]
    );

    scene.stop_nodes(&[2]);
    scene.run_for(15_000, nothing);
    assert_eq!(
        [
            send_requests(&scene.nodes[0], 1),
            send_requests(&scene.nodes[1], 1)
        ],
        [3, 3]
    );
}

#[test]
fn a_node_that_takes_over_an_account_includes_its_own_usage() {
    for region in [&["eu", "us"][..], &["eu"]] {
        let mut scene = Scene::within(region, 3, 100);
        for at in 0..3 {
            assert_eq!(scene.send_requests(at, 10 + at as u64), 10 + at as u64);
        }

        scene.run_for(12_000, nothing);
        for stopped in 0..3 {
            scene.stop_nodes(&[stopped]);
            scene.run_for(12_000, nothing);
            for at in (0..3).filter(|at| *at != stopped) {
                let limit_key = scene.nodes[at]
                    .limiter
                    .limit_key(&scene.nodes[at].policy, scene.key);
                let account = scene.nodes[at]
                    .limiter
                    .quota_account(&limit_key)
                    .expect("it is a quota");
                assert!(
                    account.is_none_or(|account| account.total() == 33),
                    "n{at} without n{stopped} in {region:?}"
                );
            }
        }
    }
}

#[test]
fn a_caller_that_uses_all_nodes_in_turn_gets_exactly_the_quota() {
    let mut scene = Scene::new(4, 10);
    let granted = (0..20).map(|turn| {
        scene.run_for(100, nothing);
        scene.send_requests(turn % 4, 1)
    });
    let granted = granted.sum::<u64>();
    assert_eq!(granted, 10);
}

#[test]
fn all_nodes_learn_what_is_left_and_an_idle_key_causes_no_messages() {
    let mut scene = Scene::new(4, 1_000);
    assert_eq!(
        (0..4).map(|at| scene.send_requests(at, 100)).sum::<u64>(),
        400
    );

    scene.run_for(12_000, nothing);
    assert_eq!(scene.left_on_each_node(), [599, 598, 597, 596]);

    scene.run_for(12_000, nothing);
    let messages_sent = scene.messages_sent;
    scene.run_for(60_000, nothing);
    assert_eq!(scene.messages_sent, messages_sent);
}

#[test]
fn usage_of_a_stopped_node_is_not_forgotten() {
    let mut scene = Scene::new(6, 1_000);
    assert_eq!(
        (0..6).map(|at| scene.send_requests(at, 100)).sum::<u64>(),
        600
    );

    // Stops one node after the other, until only nodes remain that had no requests since.
    for stopped in 1..5 {
        scene.run_for(5_000, nothing);
        scene.stop_nodes(&(0..stopped).collect::<Vec<_>>());
    }

    scene.run_for(5_000, nothing);
    scene.send_requests(5, 1);
    scene.run_for(1_000, nothing);
    assert_eq!(scene.left(5), 399);
}

#[test]
fn usage_on_both_sides_of_a_partition_is_added_up_afterwards() {
    let mut scene = Scene::new(4, 1_000);
    for at in 0..4 {
        scene.send_requests(at, 50);
    }

    scene.run_for(12_000, nothing);
    let partition = |scene: &mut Scene, cut: bool| {
        for at in 0..4 {
            let now = scene.now;
            let view = &mut scene.nodes[at].view;
            view.version += 1;
            for (other, member) in view.members.values_mut().enumerate() {
                member.liveness = if cut && other % 2 != at % 2 {
                    MemberLiveness::Gone { since: now }
                } else {
                    MemberLiveness::Alive
                };
            }

            for (name, region) in &mut view.regions {
                region.reachable = !cut || **name == *["eu", "us"][at % 2];
            }
        }
    };

    partition(&mut scene, true);
    scene.wire.clear();
    for at in 0..4 {
        scene.send_requests(at, 100);
    }

    scene.run_for(3_000, nothing);
    assert_eq!(
        [scene.left(0), scene.left(1)],
        [600; 2],
        "each side knows its own usage"
    );

    partition(&mut scene, false);
    scene.run_for(12_000, nothing);
    assert_eq!(scene.left_on_each_node(), [399, 398, 397, 396]);
}

#[test]
fn a_restarted_node_continues_from_its_saved_counts_or_from_those_of_others() {
    for saved in [true, false] {
        let mut scene = Scene::new(3, 100);
        assert_eq!(scene.send_requests(1, 60), 60);
        scene.run_for(2_000, nothing);

        let rows: Vec<_> = scene.nodes[1]
            .limiter
            .take_unsaved_rows(0, usize::MAX)
            .into_iter()
            .flat_map(|(_, rows)| rows)
            .collect();
        assert!(
            !rows.is_empty()
                && scene.nodes[1]
                    .limiter
                    .take_unsaved_rows(0, usize::MAX)
                    .is_empty(),
            "counts that were saved are not saved again"
        );

        scene.nodes[1] = scene.node(1, 3, scene.nodes[1].incarnation + 1);
        for Node { view, .. } in &mut scene.nodes {
            view.version += 1;
            view.members
                .get_mut("n1")
                .expect("it is a member")
                .generation += 1;
        }

        if saved {
            scene.nodes[1].limiter.restore_quotas(&rows, scene.now);
            assert_eq!(scene.left(1), 40);
        }

        scene.send_requests(1, 1);
        scene.run_for(2_000, nothing);
        assert!(
            (39..=40).contains(&scene.left(1)),
            "{} left, written: {saved}",
            scene.left(1)
        );
        assert!(scene.send_requests(2, 100) <= 100);

        scene.run_for(2_000, nothing);
        assert_eq!(scene.send_requests(2, 1) + scene.send_requests(0, 1), 0);
    }
}

/// Of eight nodes, only two store the quota key's usage by member. The others save only the total
/// that they have received.
#[test]
fn a_node_that_has_drained_counts_on_with_the_usage_of_members_that_are_down() {
    let mut scene = Scene::within(&["eu"], 3, 100);
    assert_eq!([0, 1, 2].map(|at| scene.send_requests(at, 10)), [10; 3]);

    scene.run_for(12_000, nothing);
    for node in &mut scene.nodes {
        node.view.version += 1;
        Arc::make_mut(&mut node.view.members.get_mut("n0").expect("a member").info).state =
            MemberState::Draining;
    }

    scene.run_for(5_000, nothing);

    // Only the disk of the drained node is left.
    let rows: Vec<_> = scene.nodes[0]
        .limiter
        .take_unsaved_rows(0, usize::MAX)
        .into_iter()
        .flat_map(|(_, rows)| rows)
        .collect();

    for at in [0, 1] {
        scene.nodes[at] = scene.node(at, 3, 2);
    }

    scene.nodes[0].limiter.restore_quotas(&rows, scene.now);
    scene.stop_nodes(&[2]);
    scene.run_for(1_000, nothing);
    assert_eq!(scene.send_requests(1, 1), 1);

    scene.run_for(12_000, nothing);
    assert_eq!([scene.left(0), scene.left(1)], [69, 69]);
}

#[test]
fn a_node_without_the_account_saves_what_others_have_used() {
    let mut scene = Scene::within(&["eu"], 8, 100);
    assert_eq!(scene.send_requests(0, 60), 60);

    scene.run_for(12_000, nothing);
    for at in 0..8 {
        assert_eq!(scene.send_requests(at, 1), 1);
    }

    scene.run_for(12_000, nothing);
    for at in 0..8 {
        let rows: Vec<_> = scene.nodes[at]
            .limiter
            .take_unsaved_rows(0, usize::MAX)
            .into_iter()
            .flat_map(|(_, rows)| rows)
            .collect();
        let again = scene.node(at, 8, 2);

        // Rows that are restored twice count once.
        for _ in 0..2 {
            again.limiter.restore_quotas(&rows, scene.now);
        }

        let before = scene.left(at);
        scene.nodes[at] = again;
        assert_eq!(scene.left(at), before, "n{at}");
        assert!(before <= 39, "n{at} knows of {before}");
    }
}

#[test]
fn rows_saved_by_version_0_1_0_can_be_restored() {
    let scene = Scene::new(3, 100);
    let node = &scene.nodes[1];
    let limit_key = node.limiter.limit_key(&node.policy, scene.key);
    let row = |member: u64, used: u64| {
        // The key, its check, its limit, and zero; then the start of the window that began in 1970,
        // the member, and what it has used.
        let numbers = [
            &limit_key.key.to_le_bytes()[..],
            &limit_key.check.to_le_bytes(),
            &limit_key.limit.to_le_bytes(),
            &[0; 4],
            &[0; 8],
        ];
        [
            &numbers.concat()[..],
            &member.to_le_bytes(),
            &used.to_le_bytes(),
        ]
        .concat()
    };

    // The node's own usage is saved under the member 0, and also under the node's own id as it was
    // reported to others.
    let [n0, n1] = [0, 1].map(|at| cluster::limits::placement::member_id(&name(at)));
    let saved = [row(0, 13), row(n0, 40), row(n1, 11)].concat();
    let rows = cluster::limits::QuotaRow::read_all(&saved).expect("three rows");
    node.limiter.restore_quotas(&rows, scene.now);
    assert_eq!(scene.left(1), 100 - 13 - 40);
}

#[test]
fn a_node_without_saved_counts_gets_them_from_its_peers() {
    let mut scene = Scene::within(&["eu"], 8, 100);
    for at in 0..8 {
        assert_eq!(scene.send_requests(at, 5), 5);
    }

    scene.run_for(12_000, nothing);
    let shard = scene.key.upper_bits(SHARD_BITS);
    let restarted = scene.node(3, 8, 2);
    for (peer, _) in (0..8)
        .filter(|peer| *peer != 3)
        .flat_map(|peer| [(peer, 1), (peer, 2)])
    {
        let rows = scene.nodes[peer].limiter.quota_rows_for_peer(shard);
        restarted.limiter.merge_peer_quotas(
            &mut KeyOwners::new(name(3).into(), "eu".into()),
            &rows,
            scene.now,
        );
    }

    scene.nodes[3] = restarted;
    assert_eq!(scene.left(3), 60);
}

#[test]
fn a_new_node_passes_on_the_counts_that_it_has_fetched() {
    let mut scene = Scene::within(&["eu"], 2, 100);
    assert_eq!(scene.send_requests(0, 40), 40);

    scene.run_for(12_000, nothing);
    for (new, peer) in [(0, 1), (1, 0), (0, 1)] {
        let node = scene.node(new, 2, 2);
        let mut owners = KeyOwners::new(name(new).into(), "eu".into());
        owners.apply_view(&node.view, scene.now);

        let rows = scene.nodes[peer]
            .limiter
            .quota_rows_for_peer(scene.key.upper_bits(SHARD_BITS));
        node.limiter
            .merge_peer_quotas(&mut owners, &rows, scene.now);
        scene.nodes[new] = node;
        assert_eq!(scene.left(new), 60);
    }
}

#[test]
fn a_quota_is_refilled_at_midnight_and_by_a_reset() {
    let mut scene = Scene::new(3, 10);
    assert_eq!(scene.send_requests(0, 20), 10);
    scene.run_for(1_000, nothing);

    let refused = scene.nodes[1].limiter.admit(
        &[LimitCheck {
            policy: &scene.nodes[1].policy,
            key: scene.key,
            cost: 1,
        }],
        scene.now,
    );

    let wait = refused
        .retry_after()
        .expect("the quota is refilled at midnight");
    assert_eq!(
        (refused.is_granted(), wait.as_secs()),
        (false, 86_400 / 2 - 1)
    );

    let node = &scene.nodes[1];
    let window_start = node
        .limiter
        .reset_key(&node.policy, scene.key, scene.wall(), scene.now);
    let limit_key = node.limiter.limit_key(&node.policy, scene.key);
    let header = cluster::limits::ItemHeader {
        key: limit_key.key,
        check: limit_key.check,
        limit: limit_key.limit,
        number: 0,
    };

    let messages_sent = cluster::limits::ItemBody::KeyReset(cluster::limits::KeyReset {
        stamp: window_start.0,
    });
    let message = LimitMessage {
        items: vec![cluster::limits::LimitItem {
            header,
            body: messages_sent,
        }],
        ..LimitMessage::default()
    };

    for to in 0..3 {
        scene.wire.push_back((scene.now, 1, to, message.clone()));
    }

    scene.run_for(1_000, nothing);
    assert_eq!((0..3).map(|at| scene.left(at)).collect::<Vec<_>>(), [10; 3]);
    assert_eq!(scene.send_requests(2, 20), 10);

    scene.run_for(1_000, nothing);
    assert_eq!(scene.send_requests(0, 1), 0);

    scene.now += Duration::from_secs(43_200);
    for Node { limiter, .. } in &scene.nodes {
        let next = limiter.open_quota_windows(
            SystemTime::UNIX_EPOCH + NOON + (scene.now - scene.epoch),
            scene.now,
        );
        assert!(next <= Duration::from_secs(3_600));
    }

    assert_eq!(scene.send_requests(0, 20), 10);
    scene.run_for(1_000, nothing);
    assert_eq!(scene.send_requests(1, 20), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(input_size(8, 24)))]

    #[test]
    fn all_nodes_learn_all_counts_even_if_messages_are_lost(
        asked in prop::collection::vec((0..5_usize, 1..40_u64, 0..8_u64), 1..20),
        lost in prop::collection::vec(any::<bool>(), 200),
    ) {
        let mut scene = Scene::new(5, 100_000);
        let mut used = 0;
        for (at, requests, rest) in asked {
            used += scene.send_requests(at, requests);
            scene.run_for(rest * 50, |number| {
                lost.get(number).copied().unwrap_or_default()
            });
        }

        scene.run_for(60_000, nothing);
        prop_assert_eq!(
            scene.left_on_each_node(),
            (1..=5)
                .map(|more| 100_000 - used - more)
                .collect::<Vec<_>>()
        );
    }
}
