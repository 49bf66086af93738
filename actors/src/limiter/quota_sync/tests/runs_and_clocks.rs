//! Counts belong to a run of a node, and no clock erases them.

use super::*;
use cluster::limits::QuotaRow;

const DAY: Duration = Duration::from_secs(86_400);

fn saved_rows(node: &Node) -> Vec<QuotaRow> {
    let shards = node.limiter.take_unsaved_rows(0, usize::MAX);
    shards.into_iter().flat_map(|(_, rows)| rows).collect()
}

impl Scene {
    fn set_clock(&self, at: usize, wall: SystemTime) {
        self.nodes[at].limiter.open_quota_windows(wall, self.now);
    }

    fn restart_from(&mut self, at: usize, rows: &[QuotaRow]) {
        let incarnation = self.nodes[at].incarnation + 1;
        self.nodes[at] = self.node(at, self.nodes.len(), incarnation);
        self.nodes[at].limiter.restore_quotas(rows, self.now);
        for Node { view, .. } in &mut self.nodes {
            view.version += 1;
            view.members
                .get_mut(&*name(at))
                .expect("a member")
                .generation = incarnation;
        }
    }
}

#[test]
fn what_a_node_admits_with_an_old_disk_is_added_to_what_it_has_reported_before() {
    for nodes in [3, 8] {
        for at in 0..3 {
            let mut scene = Scene::within(&["eu"], nodes, 100);
            scene.send_requests(at, 10);
            scene.run_for(12_000, nothing);
            let snapshot = saved_rows(&scene.nodes[at]);
            scene.send_requests(at, 30);
            scene.run_for(12_000, nothing);

            scene.restart_from(at, &snapshot);
            assert_eq!(scene.send_requests(at, 30), 30);
            scene.run_for(12_000, nothing);
            assert_eq!(scene.left_on_each_node()[2], 27, "n{at} of {nodes}");
        }
    }
}

#[test]
fn usage_that_a_run_has_only_saved_reaches_the_others_from_the_next_run() {
    for at in 0..8 {
        let mut scene = Scene::within(&["eu"], 8, 100);
        scene.send_requests((at + 1) % 8, 20);
        scene.run_for(12_000, nothing);
        scene.send_requests(at, 30);

        let rows = saved_rows(&scene.nodes[at]);
        scene.restart_from(at, &rows);
        scene.run_for(12_000, nothing);
        assert_eq!(scene.left(at), 50, "n{at}");
        assert_eq!(scene.left_on_each_node()[7], 42, "n{at}");
    }
}

#[test]
fn a_clock_that_is_a_day_ahead_for_a_moment_erases_no_count_of_any_node() {
    let mut scene = Scene::new(6, 100);
    for at in 0..6 {
        scene.send_requests(at, 10);
    }
    scene.run_for(12_000, nothing);

    for at in 0..6 {
        scene.set_clock(at, scene.wall() + DAY);
        scene.send_requests(at, 1);
    }
    scene.run_for(4_000, nothing);

    for at in 0..6 {
        scene.set_clock(at, scene.wall());
        assert!(scene.nodes[at].limiter.take_window_jump());
    }
    assert_eq!(scene.left_on_each_node()[5], 34);
}

#[test]
fn a_node_without_a_cluster_keeps_its_counts_through_jumps_and_restarts_under_a_wrong_clock() {
    let start = |wall, rows: &[QuotaRow]| {
        let (limiter, now) = alone();
        let policy = limiter.policy(&quota(10));
        limiter.open_quota_windows(wall, now);
        limiter.restore_quotas(rows, now);
        (limiter, policy, now)
    };
    let take = |limiter: &Limiter, policy: &LimitPolicy, cost, now| {
        let key = policy.key_hasher().value(b"acme").finish();
        limiter.admit(&[LimitCheck { policy, key, cost }], now);
    };

    let right = SystemTime::UNIX_EPOCH + 5 * DAY + NOON;
    for wrong in [right + DAY, right - 3 * DAY, right - NOON / 2] {
        let (limiter, policy, now) = start(right, &[]);
        take(&limiter, &policy, 4, now);
        limiter.open_quota_windows(wrong, now);
        limiter.open_quota_windows(right, now);
        assert_eq!(left(&limiter, &policy, now), 6, "{wrong:?}");

        let mut limiter = limiter;
        for wall in [wrong, wrong, right] {
            let shards = limiter.take_unsaved_rows(0, usize::MAX);
            let rows: Vec<_> = shards.into_iter().flat_map(|(_, rows)| rows).collect();
            let (next, policy, now) = start(wall, &rows);
            if wall == right {
                assert!((4..=6).contains(&left(&next, &policy, now)), "{wrong:?}");
            }

            take(&next, &policy, 1, now);
            limiter = next;
        }
    }
}

#[test]
fn a_window_that_ends_in_time_is_not_kept() {
    let mut scene = Scene::new(1, 100);
    scene.send_requests(0, 10);
    scene.now += NOON;
    scene.set_clock(0, scene.wall());
    scene.send_requests(0, 1);

    assert!(!scene.nodes[0].limiter.take_window_jump());
    let rows = saved_rows(&scene.nodes[0]);
    assert!(
        !rows.is_empty() && rows.iter().all(|row| row.used.used == 1),
        "{rows:?}"
    );
}

#[test]
fn counts_of_earlier_days_on_the_disk_do_not_displace_those_of_a_window_that_a_jump_ends() {
    let today = SystemTime::UNIX_EPOCH + 5 * DAY + NOON;
    let mut rows = Vec::new();
    for wall in [today - 2 * DAY, today - DAY, today] {
        let (limiter, now) = alone();
        let policy = limiter.policy(&quota(10));
        limiter.open_quota_windows(wall, now);
        limiter.restore_quotas(&rows, now);

        let key = policy.key_hasher().value(b"acme").finish();
        limiter.admit(
            &[LimitCheck {
                policy: &policy,
                key,
                cost: 4,
            }],
            now,
        );
        for shown in [wall + DAY, wall + 2 * DAY, wall + 3 * DAY, wall] {
            limiter.open_quota_windows(shown, now);
        }
        assert_eq!(left(&limiter, &policy, now), 6, "{wall:?}");

        let shards = limiter.take_unsaved_rows(0, usize::MAX);
        rows = shards.into_iter().flat_map(|(_, rows)| rows).collect();
    }
}

#[test]
fn usage_from_before_joining_counts_once_through_restarts() {
    for at in 0..8 {
        let scene = Scene::within(&["eu"], 8, 100);
        scene.send_requests(at, 15);
        let mut rows = saved_rows(&scene.nodes[at]);
        rows.truncate(1);
        rows[0].used.member = QuotaRow::THIS_NODE;

        let mut scene = Scene::within(&["eu"], 8, 100);
        scene.restart_from(at, &rows);
        scene.run_for(12_000, nothing);
        scene.send_requests(at, 5);

        let rows = saved_rows(&scene.nodes[at]);
        scene.restart_from(at, &rows);
        assert_eq!(scene.left(at), 80, "n{at}");
    }
}
