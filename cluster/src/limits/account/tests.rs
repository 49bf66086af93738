#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use config::PartitionPolicy;
use std::collections::{BTreeSet, HashSet, VecDeque};

const TERMS: RateTerms = RateTerms::new(100.0, 50.0);

struct Scene {
    start: Instant,
    now: Instant,
    account: Account,
    context: AccountContext,
    number: u32,
    /// The last reported `admitted` of each node, and of each region from 100 on.
    reported: BTreeMap<u32, u32>,
    /// The newest grant of each node.
    held: BTreeMap<u32, LeaseGrant>,
    region_reports: Vec<RegionReport>,
    hints: Vec<f32>,
}

impl Scene {
    fn new(terms: RateTerms, regions: usize) -> Self {
        let start = Instant::now();
        let context = AccountContext {
            regions,
            unreachable_regions: BTreeMap::new(),
            live_nodes: 4,
            reachable_share: 1.0,
            kept_share: 1.0,
            share_beside_missed: None,
            other_region_starts: 0,
            lost_nodes: 0,
            pause: Duration::ZERO,
        };
        let reported = BTreeMap::new();
        let held = BTreeMap::new();
        let region_reports = Vec::new();
        let hints = Vec::new();

        Self {
            start,
            now: start,
            account: Account::new(terms, start),
            context,
            number: 0,
            reported,
            held,
            region_reports,
            hints,
        }
    }

    fn report_node(&mut self, node: u32, admitted: u32, demand: f32) {
        self.number += 1;
        let stamp = ItemStamp {
            sender: node,
            incarnation: 1,
            number: self.number,
        };
        let before = self.reported.insert(node, admitted).unwrap_or_default();
        let left = self.account.level() as f32 - admitted.saturating_sub(before) as f32;

        let held = self
            .held
            .get(&node)
            .filter(|grant| grant.is_binding)
            .map_or(0.0, |grant| grant.lease.rate);
        self.account.apply_report(
            stamp,
            UsageReport {
                admitted,
                demand,
                tokens_left: left,
                lease_rate: held,
                confirmed: 0,
                // A node that is asked for more than the whole rate runs out of tokens.
                refused: held == 0.0 && f64::from(demand) > self.account.terms().rate,
            },
            self.now,
        );
    }

    fn report_region(&mut self, region: u32, admitted: f64, demand: f32) {
        self.number += 1;
        let stamp = ItemStamp {
            sender: 100 + region,
            incarnation: 1,
            number: self.number,
        };

        let before = self
            .reported
            .insert(100 + region, admitted as u32)
            .unwrap_or_default();
        let level = (self.account.level() - (admitted - f64::from(before))) as f32;
        self.account.apply_region_report(
            region,
            stamp,
            RegionReport {
                admitted,
                demand,
                level,
                age: 0,
            },
            self.now,
        );
    }

    fn step(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
        let output = self.account.step(&self.context, self.now);
        self.held.extend(output.grants);
        self.region_reports.extend(output.region_report);
        self.hints.extend(output.level_hint);
    }

    /// Tokens per second that all leases in force allow together.
    fn total_lease_rate(&self) -> f32 {
        self.held
            .values()
            .filter(|grant| grant.is_binding)
            .map(|grant| grant.lease.rate)
            .sum()
    }

    fn level(&self) -> f64 {
        (self.account.level() * 1_000.0).round() / 1_000.0
    }
}

#[test]
fn repeated_and_late_reports_are_charged_once() {
    let mut scene = Scene::new(TERMS, 1);
    scene.report_node(1, 10, 5.0);
    scene.report_node(2, 5, 5.0);
    assert_eq!(scene.level(), 35.0);

    let late = ItemStamp {
        sender: 1,
        incarnation: 1,
        number: 1,
    };

    let report = UsageReport {
        admitted: 10,
        demand: 5.0,
        tokens_left: 0.0,
        lease_rate: 0.0,
        confirmed: 0,
        refused: false,
    };
    scene.account.apply_report(late, report, scene.now);
    scene.account.apply_report(
        ItemStamp { number: 0, ..late },
        UsageReport {
            admitted: 7,
            ..report
        },
        scene.now,
    );

    assert_eq!(scene.level(), 35.0);
    scene.report_node(1, 13, 5.0);
    assert_eq!(scene.level(), 32.0);
}

#[test]
fn usage_known_through_a_third_region_is_charged_once() {
    let mut scene = Scene::new(RateTerms::new(0.001, 10.0), 3);
    let mut report_region = |region, admitted, after| {
        scene.number += 1;
        let stamp = ItemStamp {
            sender: 100 + region,
            incarnation: 1,
            number: scene.number,
        };

        let report = RegionReport {
            admitted,
            demand: 0.0,
            level: 9.0,
            age: 0,
        };
        scene.account.apply_region_report(
            region,
            stamp,
            report,
            scene.start + Duration::from_millis(after),
        );
        scene.account.level().round()
    };

    // One token was admitted in region 2, and region 1 has already reported a level that includes
    // it.
    assert_eq!(
        [
            report_region(1, 0.0, 0),
            report_region(2, 1.0, 3),
            report_region(2, 1.0, 500),
            report_region(2, 2.0, 600)
        ],
        [9.0, 9.0, 9.0, 8.0]
    );
}

#[test]
fn counters_may_wrap_around_and_start_again() {
    let mut scene = Scene::new(
        RateTerms {
            burst: 1e6,
            ..TERMS
        },
        1,
    );

    let stamp = |incarnation, number| ItemStamp {
        sender: 1,
        incarnation,
        number,
    };

    let report = |admitted, confirmed, owed: f32| UsageReport {
        admitted,
        demand: 5.0,
        tokens_left: 1e6_f32 - owed,
        lease_rate: 0.0,
        confirmed,
        refused: false,
    };

    // Another owner has confirmed all but two before.
    scene.account.apply_report(
        stamp(1, 1),
        report(u32::MAX - 1, u32::MAX - 3, 2.0),
        scene.now,
    );
    assert_eq!(scene.level(), 1e6 - 2.0);

    scene
        .account
        .apply_report(stamp(1, 2), report(3, u32::MAX - 1, 7.0), scene.now);
    assert_eq!(scene.level(), 1e6 - 7.0, "five more");

    scene
        .account
        .apply_report(stamp(2, 1), report(4, 0, 4.0), scene.now);
    assert_eq!(
        scene.level(),
        1e6 - 11.0,
        "the node was restarted and has admitted four since"
    );

    scene
        .account
        .apply_report(stamp(2, 2), report(54, 53, 1.0), scene.now);
    assert_eq!(
        scene.level(),
        1e6 - 12.0,
        "it kept fifty to itself, and has got all but one back"
    );
}

#[test]
fn a_new_owner_takes_the_level_from_the_reports() {
    let mut scene = Scene::new(TERMS, 1);
    let stamp = ItemStamp {
        sender: 1,
        incarnation: 1,
        number: 1,
    };
    scene.account.apply_report(
        stamp,
        UsageReport {
            admitted: 90,
            demand: 5.0,
            tokens_left: 7.0,
            lease_rate: 0.0,
            confirmed: 88,
            refused: false,
        },
        scene.now,
    );

    assert_eq!(
        scene.level(),
        7.0,
        "two of them are news, and the node has counted them"
    );
}

#[test]
fn while_there_are_enough_tokens_all_nodes_share_one_bucket_without_leases() {
    let mut scene = Scene::new(TERMS, 1);
    scene.report_node(1, 10, 20.0);
    scene.report_node(2, 4, 20.0);
    scene.step(0);
    let level = |scene: &Scene, node| (scene.held[&node].is_binding, scene.held[&node].level);
    // The margin is what the bucket gains in the 50 ms that a report may be on its way.
    assert_eq!(
        [level(&scene, 1), level(&scene, 2)],
        [(false, 36.0 + 5.0); 2]
    );

    // If the owner falls silent and the key exceeds its limit, each node continues with its lease.
    // All leases together stay within the rate.
    let kept: f32 = scene.held.values().map(|grant| grant.lease.rate).sum();
    assert!((40.0..=100.1).contains(&kept), "{kept}");
}

#[test]
fn when_tokens_are_short_fair_leases_add_up_to_the_rate() {
    let mut scene = Scene::new(TERMS, 1);
    let mut admitted = 25;
    for _ in 0..200 {
        admitted += 1;
        scene.report_node(1, admitted, 1_000.0);
        scene.report_node(2, admitted, 1_000.0);
        scene.report_node(3, 0, 10.0);
        scene.step(20);
    }

    assert!(scene.account.is_saturated());
    let rate = |node| scene.held[&node].lease.rate;
    assert!(
        (10.0..13.0).contains(&rate(3)),
        "a small demand is met: {}",
        rate(3)
    );
    assert!((rate(1) - rate(2)).abs() < 0.1 * rate(1));

    // All nodes together admitted exactly the rate, so the content of the bucket comes on top.
    let level = scene.account.level() as f32;
    assert!(
        (scene.total_lease_rate() - (100.0 + level / 0.25)).abs() < 0.1 * scene.total_lease_rate(),
        "{} with {level} left",
        scene.total_lease_rate()
    );
}

#[test]
fn high_demand_alone_brings_no_leases() {
    let mut scene = Scene::new(TERMS, 1);
    for node in 1..=4 {
        scene.report_node(node, 10, 100.0);
    }
    scene.step(20);
    assert!(!scene.account.is_saturated(), "ten tokens are left");

    for node in 1..=4 {
        scene.report_node(node, 17, 100.0);
    }
    scene.step(20);
    assert!(scene.account.is_saturated());
}

#[test]
fn reports_that_have_waited_for_a_stalled_owner_do_not_empty_the_bucket() {
    let mut scene = Scene::new(TERMS, 1);
    scene.report_node(1, 9, 90.0);
    scene.step(0);

    scene.now += Duration::from_millis(2_500);
    scene.context.pause = Duration::from_millis(2_500);
    for report in 2..=26 {
        scene.report_node(1, 9 * report, 90.0);
        scene.step(0);
    }

    let grant = scene.held[&1];
    assert!(!grant.is_binding && grant.level >= 50.0, "{grant:?}");
}

#[test]
fn regions_that_reach_each_other_pool_their_shares_unless_the_limit_keeps_them() {
    for (partitioned, share) in [
        (PartitionPolicy::Share, 67.0),
        (PartitionPolicy::Keep, 33.0),
    ] {
        let mut scene = Scene::new(
            RateTerms {
                partitioned,
                ..TERMS
            },
            3,
        );
        scene.context.unreachable_regions.insert(2, scene.now);
        for _ in 0..50 {
            scene.report_node(1, 0, 1_000.0);
            scene.step(100);
        }
        assert_eq!((scene.account.share() * 100.0).round(), share);
    }
}

#[test]
fn a_debt_is_recovered_with_at_most_half_of_the_rate() {
    let mut scene = Scene::new(TERMS, 1);
    scene.report_node(1, 1_000, 500.0);
    scene.step(20);
    assert!(
        (scene.account.level() + 200.0).abs() < 3.0,
        "no more than the burst and the margin are remembered: {}",
        scene.account.level()
    );
    assert!(
        (50.0..=60.0).contains(&scene.total_lease_rate()),
        "{}",
        scene.total_lease_rate()
    );
}

/// A rollout hands over the buckets of nodes and not the account, so what only the owner knows is
/// granted again.
#[test]
fn every_node_is_told_of_the_last_tokens() {
    let mut scene = Scene::new(RateTerms::new(1e-9, 20.0), 1);
    scene.report_node(1, 18, 0.0);
    scene.report_node(2, 0, 0.0);
    scene.step(20);

    for admitted in [19, 20] {
        scene.report_node(1, admitted, 0.0);
        scene.step(20);
        assert_eq!(scene.held[&2].level.round(), (20 - admitted) as f32);
    }
}

#[test]
fn for_small_limits_leases_are_a_portion_of_the_requests() {
    let mut scene = Scene::new(RateTerms::new(10.0, 2.0), 1);
    for _ in 0..3 {
        for node in 0..40 {
            scene.report_node(node, 1, 5.0);
        }
        scene.step(300);
    }

    let portions: Vec<f32> = scene
        .held
        .values()
        .map(|grant| grant.lease.portion)
        .collect();
    assert!(
        portions
            .iter()
            .all(|portion| (0.02..=0.1).contains(portion)),
        "{portions:?}"
    );
}

#[test]
fn regions_share_the_rate_by_demand() {
    let mut scene = Scene::new(TERMS, 2);
    let share = |scene: &mut Scene, demand: f32, other: f32| {
        scene.report_node(1, 0, demand);
        scene.report_region(1, 0.0, other);
        scene.step(20);
        (scene.account.share() * 100.0).round()
    };

    assert_eq!(share(&mut scene, 1_000.0, 1_000.0), 50.0);
    assert_eq!(share(&mut scene, 1_000.0, 20.0), 79.0);
    assert_eq!(share(&mut scene, 20.0, 1_000.0), 21.0);
    assert_eq!(share(&mut scene, 1_000.0, 0.0), 100.0);
}

#[test]
fn usage_of_another_region_is_charged_when_it_is_reported() {
    let mut scene = Scene::new(TERMS, 2);
    scene.report_node(1, 0, 1.0);
    scene.step(500);
    scene.report_region(1, 20.0, 1.0);
    assert_eq!(scene.level(), 30.0);

    scene.report_region(1, 24.0, 1.0);
    assert_eq!(scene.level(), 26.0);
}

/// The other region's members may have been removed from the member list and have rejoined, so
/// their reports have a new sender number.
#[test]
fn old_usage_of_a_region_is_not_charged_again_for_a_new_owner() {
    let mut scene = Scene::new(TERMS, 2);
    for second in 0..40 {
        scene.report_node(1, second * 50, 100.0);
        scene.report_region(1, f64::from(second) * 50.0, 100.0);
        for _ in 0..10 {
            scene.step(100);
        }
    }

    let before = scene.level();
    let stranger = ItemStamp {
        sender: 7,
        incarnation: 1,
        number: 1,
    };

    let report = RegionReport {
        admitted: 2_000.0,
        demand: 100.0,
        level: before as f32 - 3.0,
        age: 39_000,
    };
    scene
        .account
        .apply_region_report(1, stranger, report, scene.now);
    // The step takes back the margin for the report's time on its way.
    scene.step(0);
    assert_eq!(scene.level(), before - 3.0);
}

#[test]
fn usage_that_a_node_has_brought_as_a_level_is_not_charged_again_for_its_region() {
    let mut scene = Scene::new(RateTerms::new(1e-9, 20.0), 2);
    scene.report_region(1, 1.0, 1.0);
    scene.step(6_000);

    // Meanwhile the other region has used five, and another owner has told the node.
    let stamp = |sender, number| ItemStamp {
        sender,
        incarnation: 1,
        number,
    };
    let report = UsageReport {
        admitted: 1,
        demand: 1.0,
        tokens_left: 13.0,
        lease_rate: 0.0,
        confirmed: 0,
        refused: false,
    };
    scene.account.apply_report(stamp(1, 1), report, scene.now);

    for (number, admitted, level) in [(10, 6.0, 13.0), (11, 7.0, 12.0)] {
        let report = RegionReport {
            admitted,
            demand: 1.0,
            level,
            age: 6_000,
        };
        scene
            .account
            .apply_region_report(1, stamp(101, number), report, scene.now);
        assert_eq!(scene.level(), f64::from(level));
    }
}

#[test]
fn the_refill_is_deducted_once_from_what_nodes_have_regained() {
    let mut scene = Scene::new(RateTerms::new(1.0, 1_000.0), 1);
    let mut level_after = |sender, tokens, age| {
        let stamp = ItemStamp {
            sender,
            incarnation: 1,
            number: 1,
        };
        let usage = RegainedUsage { tokens, age };
        scene.account.apply_regained_usage(stamp, usage, scene.now);
        scene.level()
    };

    assert_eq!(level_after(1, 80.0, 100.0), 1_000.0);
    assert_eq!(level_after(2, 80.0, 100.0), 940.0);
    assert_eq!(level_after(2, 80.0, 100.0), 940.0, "repeated");
    assert_eq!(level_after(3, 80.0, 900.0), 940.0, "regained long ago");
    assert_eq!(level_after(4, 10.0, 5.0), 930.0);
}

#[test]
fn an_unreachable_region_keeps_its_share_until_it_counts_as_dead() {
    let mut scene = Scene::new(TERMS, 2);
    let play = |scene: &mut Scene, seconds: u64| {
        for _ in 0..seconds * 10 {
            scene.report_node(1, 0, 1_000.0);
            if scene.context.unreachable_regions.is_empty() {
                scene.report_region(1, 0.0, 1_000.0);
            }
            scene.step(100);
        }

        (scene.account.share() * 100.0).round()
    };

    assert_eq!(play(&mut scene, 3), 50.0);
    scene.context.unreachable_regions.insert(1, scene.now);
    assert_eq!(play(&mut scene, 59), 50.0);
    assert_eq!(
        play(&mut scene, 31),
        67.0,
        "of its half, half is given away"
    );
    assert!(play(&mut scene, 300) > 97.0);

    scene.context.unreachable_regions.clear();
    assert_eq!(play(&mut scene, 2), 50.0);
}

#[test]
fn demand_just_before_a_partition_does_not_raise_a_regions_share() {
    for (seconds, part) in [(5, 50.0), (25, 100.0)] {
        let mut scene = Scene::new(TERMS, 2);
        let play = |scene: &mut Scene, seconds: u64, demand: f32, other: Option<f32>| {
            for _ in 0..seconds * 10 {
                scene.report_node(1, 0, demand);
                if let Some(other) = other {
                    scene.report_region(1, 0.0, other);
                }
                scene.step(100);
            }
        };

        play(&mut scene, 15, 0.0, Some(0.0));
        play(&mut scene, seconds, 1_000.0, Some(0.0));

        // The other region is gone, which gossip notices some seconds later.
        play(&mut scene, 7, 1_000.0, None);
        assert_eq!(scene.account.share(), 1.0);

        scene.context.unreachable_regions.insert(1, scene.now);
        play(&mut scene, 1, 1_000.0, None);
        assert_eq!((scene.account.share() * 100.0).round(), part, "{seconds}");
    }
}

#[test]
fn a_node_that_is_silent_for_a_second_has_no_demand() {
    let mut scene = Scene::new(TERMS, 1);
    scene.report_node(1, 25, 1_000.0);
    scene.report_node(2, 25, 1_000.0);
    scene.step(20);
    assert!(scene.held[&1].lease.rate < 0.6 * scene.total_lease_rate());

    scene.now += REPORT_TIMEOUT;
    scene.report_node(1, 25, 1_000.0);
    scene.step(20);
    assert!(scene.held[&1].lease.rate >= 100.0);
}

#[test]
fn the_usage_of_nodes_with_late_reports_is_predicted() {
    let mut scene = Scene::new(TERMS, 2);
    let mut admitted = 30.0;
    for _ in 0..50 {
        scene.report_node(1, admitted as u32, 1_000.0);
        scene.report_node(2, admitted as u32, 1_000.0);
        scene.step(100);
        admitted += scene.total_lease_rate() / 2.0 / 10.0;
    }

    let total_lease_rate = scene.total_lease_rate();
    let region_reports = scene.region_reports[scene.region_reports.len() - 1].admitted;
    for _ in 0..7 {
        scene.step(100);
    }

    assert!(
        (scene.total_lease_rate() - total_lease_rate).abs() <= 0.02 * total_lease_rate,
        "{total_lease_rate}, then {}",
        scene.total_lease_rate()
    );

    let more = scene.region_reports[scene.region_reports.len() - 1].admitted - region_reports;
    assert!(
        (60.0..=90.0).contains(&more),
        "{more} in 0.7 to 0.9 s of a hundred a second"
    );
}

#[test]
fn an_account_without_reports_is_closed_once_its_bucket_is_full() {
    let mut scene = Scene::new(RateTerms::new(1.0, 50.0), 1);
    scene.report_node(1, 40, 0.0);
    let mut steps = 0;
    let closed = loop {
        let output = scene.account.step(&scene.context, scene.now);
        let Some(next) = output.next_step_at else {
            break scene.now;
        };
        assert!(next > scene.now);

        scene.now = next;
        steps += 1;
        assert!(steps < 1_000, "it is looked at for ever");
    };

    assert_eq!((closed - scene.start).as_secs(), 40);
}

/// One state of a model with two nodes, their owners, and messages that arrive late, twice or
/// never. The bucket has one or two tokens and gains none. The test visits every reachable state,
/// and so checks the argument of `docs/how/limits.md` on the account itself.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ModelState {
    /// For each node: tokens admitted, tokens that it believes to be left, and what it knows of
    /// both nodes' usage.
    nodes: [(u32, u32, [u32; 2]); 2],
    /// All reports ever sent, which may arrive at any time: node, number, admitted, tokens left.
    reports: BTreeSet<(usize, u32, u32, u32)>,
    /// All grants ever sent: the receiving node, the level, and what the owner knew of both nodes'
    /// usage.
    grants: BTreeSet<(usize, u32, [u32; 2])>,
    /// The last report that each owner has received from each node.
    owners: [[Option<(u32, u32)>; 2]; 2],
}

fn explore(owners: usize, tokens: u32) -> (usize, u32) {
    let start = Instant::now();
    let terms = RateTerms::new(1e-9, f64::from(tokens));

    // The reports determine the owner's state, so the account is rebuilt from them.
    let level = |heard: &[Option<(u32, u32)>; 2]| {
        let mut account = Account::new(terms, start);
        for (node, (admitted, left)) in heard
            .iter()
            .enumerate()
            .filter_map(|(node, heard)| Some((node, (*heard)?)))
        {
            let stamp = ItemStamp {
                sender: node as u32,
                incarnation: 1,
                number: 1,
            };
            let report = UsageReport {
                admitted,
                demand: 1.0,
                tokens_left: left as f32,
                lease_rate: 0.0,
                confirmed: 0,
                refused: false,
            };
            account.apply_report(stamp, report, start);
        }

        account.level().max(0.0).round() as u32
    };

    let first = ModelState {
        nodes: [(0, tokens, [0; 2]); 2],
        reports: BTreeSet::new(),
        grants: BTreeSet::new(),
        owners: [[None; 2]; 2],
    };
    let mut seen = HashSet::from([first.clone()]);
    let mut queue = VecDeque::from([first]);
    let mut most = 0;

    while let Some(state) = queue.pop_front() {
        let mut next = Vec::new();
        for node in 0..2 {
            let (admitted, left, region_reports) = state.nodes[node];
            if left > 0 {
                let mut after = state.clone();
                after.nodes[node] = (admitted + 1, left - 1, region_reports);
                let total = after.nodes[0].0 + after.nodes[1].0;
                let unknown = after.nodes[1 - node].0 - region_reports[1 - node];
                assert!(
                    total <= tokens + unknown,
                    "more than the bucket and what it could not know: {after:?}"
                );

                most = most.max(total);
                next.push(after);
            }

            let mut after = state.clone();
            after.reports.insert((node, admitted, admitted, left));
            next.push(after);
        }

        for (node, number, admitted, left) in &state.reports {
            for owner in 0..owners {
                let known = state.owners[owner][*node];
                if known.is_none_or(|(known, _)| known < *number) {
                    let mut after = state.clone();
                    after.owners[owner][*node] = Some((*admitted, *left));
                    let heard = after.owners[owner];
                    let knew = heard.map(|heard| heard.map_or(0, |(admitted, _)| admitted));
                    let level = level(&heard);
                    for node in (0..2).filter(|node| heard[*node].is_some()) {
                        after.grants.insert((node, level, knew));
                    }
                    next.push(after);
                }
            }
        }

        for (node, level, knew) in &state.grants {
            let mut after = state.clone();
            let (admitted, left, region_reports) = after.nodes[*node];
            let unseen = admitted - knew[*node];
            let region_reports = [
                region_reports[0].max(knew[0]),
                region_reports[1].max(knew[1]),
            ];
            after.nodes[*node] = (
                admitted,
                left.min(level.saturating_sub(unseen)),
                region_reports,
            );
            next.push(after);
        }

        for state in next {
            if seen.insert(state.clone()) {
                queue.push_back(state);
            }
        }

        assert!(seen.len() < 2_000_000, "the model is small");
    }

    (seen.len(), most)
}

#[test]
fn nodes_exceed_the_bucket_only_by_usage_they_cannot_know() {
    let (states, most) = explore(1, 2);
    assert!(states > 100, "{states} states");
    assert_eq!(
        most, 4,
        "each admits what it has before it has heard of the other, and never more"
    );
}

#[test]
fn a_second_owner_at_the_same_time_admits_nothing_more() {
    let (states, most) = explore(2, 1);
    assert!(states > 1_000, "{states} states");
    assert_eq!(most, 2);
}

#[test]
fn totals_cover_the_time_since_opening_despite_restarts() {
    let mut scene = Scene::new(TERMS, 2);
    let start = scene.start;
    let region_report = |scene: &mut Scene, owner, incarnation, admitted, age: u32| {
        scene.number += 1;
        let stamp = ItemStamp {
            sender: owner,
            incarnation,
            number: scene.number,
        };
        scene.account.apply_region_report(
            1,
            stamp,
            RegionReport {
                admitted,
                demand: 10.0,
                level: 50.0,
                age,
            },
            scene.now,
        );
    };

    let report = |scene: &mut Scene, incarnation, admitted, confirmed| {
        scene.number += 1;
        let stamp = ItemStamp {
            sender: 1,
            incarnation,
            number: scene.number,
        };
        let report = UsageReport {
            admitted,
            demand: 10.0,
            tokens_left: 50.0,
            lease_rate: 0.0,
            confirmed,
            refused: false,
        };
        scene.account.apply_report(stamp, report, scene.now);
    };

    let shown = |scene: &Scene| {
        let shown = scene.account.status(scene.now);
        assert_eq!(shown.age, scene.now - start);
        (shown.admitted_in_region, shown.regions[&1].0)
    };

    // The other region has counted for an hour when this account is opened.
    region_report(&mut scene, 101, 1, 1_953.0, 3_600_000);
    report(&mut scene, 1, 500, 500);
    assert_eq!(shown(&scene), (0.0, 0.0));

    scene.step(1_000);
    region_report(&mut scene, 101, 1, 1_963.0, 3_601_000);
    report(&mut scene, 1, 507, 507);
    assert_eq!(
        shown(&scene),
        (7.0, 10.0),
        "also what another owner has charged"
    );

    // Both are restarted, and admit tokens before they are heard.
    scene.step(3_000);
    region_report(&mut scene, 101, 2, 20.0, 1_000);
    report(&mut scene, 2, 30, 30);
    assert_eq!(shown(&scene), (37.0, 30.0));

    // Another node becomes the owner there, and the first one is forgotten after a while.
    for second in 1..100 {
        scene.step(1_000);
        region_report(&mut scene, 102, 1, f64::from(second), second * 1_000);
    }

    assert_eq!(shown(&scene), (37.0, 129.0));
}

#[test]
fn totals_start_again_when_ownership_returns() {
    let mut scene = Scene::new(TERMS, 1);
    scene.report_node(1, 10, 1.0);
    scene.step(1_000);
    scene.account.lose_ownership();
    scene.step(5_000);
    scene.report_node(1, 30, 1.0);
    scene.step(1_000);
    scene.report_node(1, 32, 1.0);

    let shown = scene.account.status(scene.now);
    assert_eq!(shown.age, Duration::from_secs(1));
    assert!(shown.admitted <= 30.0 && shown.admitted >= 2.0, "{shown:?}");
}

#[test]
fn the_bound_of_unreported_usage_covers_unreachable_nodes() {
    let mut scene = Scene::new(TERMS, 2);
    scene.report_node(1, 10, 1.0);
    scene.step(20);

    let bound = |scene: &Scene| scene.account.status(scene.now).unreported_max;
    let before = bound(&scene);
    scene.context.lost_nodes = 1;
    scene.step(20);
    assert!(
        bound(&scene) >= before + TERMS.burst,
        "a node that is gone may have been started again"
    );

    scene.context = AccountContext {
        lost_nodes: 0,
        pause: Duration::ZERO,
        other_region_starts: 1,
        ..scene.context
    };

    scene.step(20);
    assert!(
        bound(&scene) >= before + TERMS.burst,
        "what a node of another region admitted before it was heard is never told"
    );
}

#[test]
fn after_a_restart_in_a_cut_only_a_limit_that_keeps_its_share_is_bound_by_missed_members() {
    for (partitioned, share) in [(PartitionPolicy::Keep, 0.5), (PartitionPolicy::Share, 1.0)] {
        let mut scene = Scene::new(
            RateTerms {
                partitioned,
                ..TERMS
            },
            1,
        );
        scene.context.share_beside_missed = Some(0.5);
        scene.report_node(1, 0, 1_000.0);
        scene.step(100);
        assert_eq!(scene.account.share(), share);
    }
}
