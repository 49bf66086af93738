#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use crate::limiter::{LimitCheck, LimitPolicy, LimiterOptions};
use config::{Limit, LimitScope, Rate};
use std::sync::Arc;

/// One node with requests for one key of a limit of 100 a second with a burst of 50.
struct Scene {
    now: Instant,
    limiter: Limiter,
    policy: Arc<LimitPolicy>,
    key: KeyHash,
    reporter: UsageReporter,
    granted: u32,
}

fn per_second(count: u64) -> Rate {
    Rate {
        count,
        per: Duration::from_secs(1),
    }
}

impl Scene {
    /// Sets up the test with a rate limit key whose usage all nodes have been asked to report.
    fn new() -> Self {
        let scene = Self::calm();
        scene
            .limiter
            .apply_level_hint(scene.limit_key(), 50.0, scene.now);
        scene
    }

    /// Sets up the test with a rate limit that four nodes share, and a key that has had no
    /// requests.
    fn calm() -> Self {
        Self::from_rate(per_second(100), 50)
    }

    /// Like `calm`, with a bucket that takes 1,000 seconds to refill.
    fn slow() -> Self {
        Self::from_rate(per_second(1), 1_000)
    }

    fn from_rate(rate: Rate, burst: u64) -> Self {
        let now = Instant::now();
        let limiter = Limiter::new(LimiterOptions {
            capacity: 64 * 2 * WATCHED_MAX,
            seed: [1; 16],
            epoch: now,
        });

        let policy = limiter.policy(&Limit {
            scope: LimitScope::Cluster,
            ..Limit::new("a".into(), rate, burst)
        });
        let key = policy.key_hasher().finish();
        limiter.counting_nodes.store(4, Relaxed);

        let reporter = UsageReporter::new(&limiter, key.upper_bits(6));
        Self {
            now,
            limiter,
            policy,
            key,
            reporter,
            granted: 0,
        }
    }

    /// Sends `requests` requests and returns how many are granted.
    fn send_requests(&self, requests: u32) -> u32 {
        let take = LimitCheck {
            policy: &self.policy,
            key: self.key,
            cost: 1,
        };
        (0..requests)
            .filter(|_| self.limiter.admit(&[take], self.now).is_granted())
            .count() as u32
    }

    fn run_for(&mut self, millis: u64) -> Vec<UsageReport> {
        self.now += Duration::from_millis(millis);
        self.reporter
            .collect_reports(
                &self.limiter,
                self.limiter.report_queues.drain(self.key.upper_bits(6)),
                0.25,
                self.now,
            )
            .into_iter()
            .map(|said| said.report)
            .collect()
    }

    fn limit_key(&self) -> LimitKey {
        self.limiter.limit_key(&self.policy, self.key)
    }

    fn receive_grant(&mut self, grant: LeaseGrant) {
        self.granted += 1;
        let stamp = ItemStamp {
            sender: 1,
            incarnation: 1,
            number: self.granted,
        };
        self.reporter
            .apply_grant(&self.limiter, self.limit_key(), stamp, grant, 0.0, self.now);
    }
}

fn level(level: f32, seen: u32) -> LeaseGrant {
    LeaseGrant {
        level,
        confirmed: seen,
        lease: Lease {
            rate: 20.0,
            portion: 0.0,
        },
        is_binding: false,
    }
}

fn lease(rate: f32, portion: f32, seen: u32) -> LeaseGrant {
    LeaseGrant {
        level: 0.0,
        confirmed: seen,
        lease: Lease { rate, portion },
        is_binding: true,
    }
}

#[test]
fn the_first_request_for_a_key_is_reported_at_once_and_an_idle_key_never() {
    let mut scene = Scene::new();
    assert_eq!(scene.run_for(0), []);
    assert_eq!(scene.send_requests(3), 3);

    let first = scene.run_for(0);
    assert_eq!(
        first
            .iter()
            .map(|report| (report.admitted, report.confirmed, report.tokens_left))
            .collect::<Vec<_>>(),
        [(3, 0, 47.0)]
    );

    scene.receive_grant(level(47.0, 3));
    let told: Vec<UsageReport> = (0..800).flat_map(|_| scene.run_for(10)).collect();
    assert!(
        told.len() < 4,
        "{} reports of a key without requests",
        told.len()
    );
    assert_eq!(scene.reporter.due(), None, "it is not watched any more");
}

#[test]
fn a_caller_that_stays_over_a_small_limit_is_reported_only_while_its_requests_come_often() {
    let mut scene = Scene::calm();
    let rate = Rate {
        count: 1,
        per: Duration::from_secs(600),
    };
    scene.policy = scene.limiter.policy(&Limit {
        scope: LimitScope::Cluster,
        ..Limit::new("b".into(), rate, 1)
    });
    scene.key = scene.policy.key_hasher().finish();
    scene.reporter = UsageReporter::new(&scene.limiter, scene.key.upper_bits(6));

    let mut reports_after_request = |millis: u64| {
        scene.send_requests(1);
        let step = |_| {
            scene
                .run_for(10)
                .iter()
                .map(|report| scene.receive_grant(level(0.0, report.admitted)))
                .count()
        };

        (0..millis / 10).map(step).sum::<usize>()
    };

    assert!(
        reports_after_request(10_000) > 0,
        "the token that was used is reported"
    );
    assert_eq!([10_000, 2_000, 500].map(&mut reports_after_request), [0; 3]);
    assert!(
        reports_after_request(100) > 0,
        "two requests within a second are a demand"
    );
}

#[test]
fn a_small_part_of_a_limit_is_not_reported() {
    let mut scene = Scene::calm();

    // An eighth of the burst at once, and then an eighth of the rate.
    assert_eq!((scene.send_requests(6), scene.run_for(0)), (6, vec![]));

    for _ in 0..100 {
        assert_eq!((scene.run_for(100), scene.send_requests(1)), (vec![], 1));
    }

    scene.send_requests(6);
    assert_eq!(
        scene
            .run_for(0)
            .iter()
            .map(|report| report.admitted)
            .collect::<Vec<_>>(),
        [112]
    );
}

#[test]
fn unreported_usage_outlasts_a_sweep_and_is_reported_after_a_hint() {
    let mut scene = Scene::slow();
    assert_eq!((scene.send_requests(80), scene.run_for(0)), (80, vec![]));

    // The node's own bucket is full again, but not one that four nodes have used as much.
    scene.run_for(100_000);
    scene.limiter.sweep(scene.key.upper_bits(6), scene.now);
    assert_eq!((scene.send_requests(5), scene.run_for(0)), (5, vec![]));

    for _ in 0..2 {
        scene
            .reporter
            .apply_level_hint(&scene.limiter, scene.limit_key(), 400.0, scene.now);
    }
    let [report] = scene.run_for(0)[..] else {
        panic!("the hint brings one report");
    };
    let [(_, _, regained)] = scene.reporter.take_regained()[..] else {
        panic!("what is regained is sent once");
    };
    assert_eq!(
        (report.admitted - report.confirmed, report.tokens_left),
        (5, 995.0)
    );
    assert_eq!((regained.tokens, regained.age), (80.0, 100.0));
}

#[test]
fn unreported_usage_of_a_higher_limit_is_not_charged_to_a_lower_one() {
    let mut scene = Scene::slow();
    assert_eq!((scene.send_requests(100), scene.run_for(0)), (100, vec![]));

    scene.policy = scene.limiter.policy(&Limit {
        scope: LimitScope::Cluster,
        ..Limit::new("a".into(), per_second(1), 50)
    });
    for slower in [true, false] {
        scene.limiter.rescale_buckets(slower, || scene.now);
    }
    scene
        .reporter
        .apply_level_hint(&scene.limiter, scene.limit_key(), 20.0, scene.now);

    let [report] = scene.run_for(0)[..] else {
        panic!("the hint brings one report");
    };
    assert_eq!(report.admitted - report.confirmed, 5);
    assert!(scene.reporter.take_regained().is_empty());
}

#[test]
fn an_old_confirmation_does_not_charge_tokens_again() {
    let mut scene = Scene::slow();
    scene.send_requests(400);
    scene.run_for(0);
    scene.receive_grant(level(600.0, 400));

    // An owner that was stalled has this node's old count, and the level from another node.
    scene.receive_grant(level(600.0, 100));
    assert_eq!(scene.send_requests(1_000), 600);
}

#[test]
fn reports_that_an_owner_may_have_forgotten_are_not_repeated() {
    let mut scene = Scene::slow();
    scene.send_requests(200);
    scene.run_for(0);
    scene.receive_grant(level(800.0, 200));

    let mut unconfirmed_after = |requests| {
        let mut reports = Vec::new();
        for _ in 0..requests {
            scene.send_requests(1);
            reports.extend(scene.run_for(500));
        }
        reports.last().map(|last| last.admitted - last.confirmed)
    };

    assert_eq!(unconfirmed_after(6), Some(6), "a report may have been lost");
    assert_eq!(unconfirmed_after(4), Some(1));
}

#[test]
fn the_keys_of_one_limit_do_not_keep_another_from_being_reported() {
    let mut scene = Scene::new();
    let visits = scene.limiter.policy(&Limit {
        scope: LimitScope::Cluster,
        ..Limit::new("visits".into(), per_second(1), 1)
    });

    let shard = scene.key.upper_bits(6);
    let keys = (0_u32..).map(|value| visits.key_hasher().value(&value.to_le_bytes()).finish());
    for key in keys
        .filter(|key| key.upper_bits(6) == shard)
        .take(WATCHED_MAX + 10)
    {
        let check = LimitCheck {
            policy: &visits,
            key,
            cost: 1,
        };
        scene.limiter.admit(&[check], scene.now);
        scene.run_for(0);
    }

    scene.send_requests(3);
    assert_eq!(scene.run_for(0).len(), 1);
    assert_eq!(scene.reporter.watched_keys(), WATCHED_MAX);
    assert_eq!(visits.unshared_keys().map(|keys| keys.count), Some(11));
    assert_eq!(scene.policy.unshared_keys(), None);
}

#[test]
fn a_key_with_few_requests_is_soon_reported_no_more() {
    let mut scene = Scene::new();
    let told: usize = (0..100)
        .map(|_| {
            scene.send_requests(1);
            let told = scene.run_for(500);
            for report in told.iter() {
                scene.receive_grant(level(49.0, report.admitted));
            }
            told.len()
        })
        .sum();
    assert!(told < 10, "{told} reports of a hundred requests");
}

#[test]
fn a_bucket_is_lowered_to_the_owners_level_and_never_raised() {
    let mut scene = Scene::new();
    scene.send_requests(1);
    scene.run_for(0);
    assert_eq!(scene.send_requests(2), 2);

    // The owner knows of one of the three tokens.
    scene.receive_grant(level(10.0, 1));
    assert_eq!(scene.send_requests(50), 8);

    scene.receive_grant(level(50.0, 11));
    assert_eq!(scene.send_requests(50), 0);
}

#[test]
fn a_lease_limits_a_node_to_its_rate() {
    let mut scene = Scene::new();
    scene.send_requests(1);
    scene.run_for(0);
    scene.receive_grant(lease(20.0, 0.0, 1));

    let granted: u32 = (0..200)
        .map(|_| {
            scene.run_for(10);
            scene.send_requests(5)
        })
        .sum();
    assert!((38..=42).contains(&granted), "{granted} in two seconds");
}

#[test]
fn a_low_level_counts_also_if_it_arrives_after_the_last_report() {
    let mut scene = Scene::new();
    scene.send_requests(1);
    scene.run_for(0);
    scene.receive_grant(level(49.0, 1));
    for _ in 0..100 {
        scene.run_for(100);
    }

    assert_eq!(scene.reporter.watched_keys(), 0);
    scene.receive_grant(level(0.0, 1));
    assert_eq!(scene.send_requests(1), 0);
}

#[test]
fn an_older_grant_is_ignored() {
    let mut scene = Scene::new();
    scene.send_requests(1);
    scene.run_for(0);
    scene.receive_grant(lease(0.0, 0.0, 1));

    let early = ItemStamp {
        sender: 1,
        incarnation: 1,
        number: 0,
    };
    scene.reporter.apply_grant(
        &scene.limiter,
        scene.limit_key(),
        early,
        lease(1_000.0, 0.0, 1),
        0.0,
        scene.now,
    );

    scene.run_for(100);
    assert_eq!(scene.send_requests(10), 0);

    // The stamps of different owners cannot be compared.
    scene.reporter.apply_grant(
        &scene.limiter,
        scene.limit_key(),
        ItemStamp { sender: 2, ..early },
        level(50.0, 1),
        0.0,
        scene.now,
    );
    assert_eq!(scene.send_requests(10), 10);
}

#[test]
fn a_node_whose_owner_stops_answering_keeps_to_its_last_lease_once_the_key_is_over_its_limit() {
    let mut scene = Scene::new();
    let play = |scene: &mut Scene| -> u32 {
        (0..200)
            .map(|_| {
                scene.run_for(10);
                scene.send_requests(2)
            })
            .sum()
    };

    scene.send_requests(1);
    scene.run_for(0);
    scene.receive_grant(level(49.0, 1));

    // Batches at four fifths of the limit lose nothing while the owner is silent.
    for _ in 0..6 {
        assert_eq!(scene.send_requests(40), 40);
        scene.run_for(500);
    }
    assert_eq!(scene.send_requests(60), 50);

    // The last grant contained a lease of 20 a second.
    let granted = play(&mut scene);
    assert!((38..=43).contains(&granted), "{granted} in two seconds");

    scene.receive_grant(lease(10.0, 0.5, 1 + 6 * 40 + 50 + granted));
    assert_eq!(scene.send_requests(20), 10, "by request");

    scene.run_for(1_100);
    let granted = play(&mut scene);
    assert!(
        (18..=23).contains(&granted),
        "{granted} in two seconds, by time"
    );
}

#[test]
fn a_report_says_refused_only_after_a_refusal() {
    let mut scene = Scene::new();
    let refusals = |reports: Vec<UsageReport>| -> Vec<bool> {
        reports.iter().map(|report| report.refused).collect()
    };

    assert_eq!(scene.send_requests(50), 50);
    assert_eq!(refusals(scene.run_for(0)), [false]);

    assert_eq!(scene.send_requests(1), 0);
    assert_eq!(refusals(scene.run_for(20)), [true]);
}

#[test]
fn a_node_whose_owner_never_answered_uses_its_share_of_the_limit() {
    let mut scene = Scene::new();
    scene.send_requests(50);

    let granted: u32 = (0..300)
        .map(|_| {
            scene.run_for(10);
            scene.send_requests(2)
        })
        .sum();

    // One second at the whole rate until the owner counts as silent, then two at a quarter of it.
    assert!((145..=155).contains(&granted), "{granted} in three seconds");
}

#[test]
fn a_lease_that_ends_leaves_no_more_than_the_owners_level() {
    let mut scene = Scene::new();
    scene.send_requests(1);
    scene.run_for(0);
    scene.receive_grant(lease(0.0, 0.1, 1));
    for _ in 0..1_000 {
        scene.run_for(10);
    }
    assert_eq!(scene.reporter.due(), None);

    // The level was zero ten seconds ago. It is not known what other nodes have taken since.
    assert_eq!(scene.send_requests(60), 50);

    let mut scene = Scene::new();
    scene.send_requests(50);
    scene.run_for(0);
    scene.receive_grant(LeaseGrant {
        level: -40.0,
        ..lease(0.0, 0.1, 50)
    });
    scene
        .reporter
        .keys
        .get_mut(&scene.key)
        .expect("it is watched")
        .demand = DemandEstimate::new();

    let told = scene.reporter.keys[&scene.key]
        .last_report
        .map(|(at, report)| {
            (
                at,
                UsageReport {
                    demand: 0.0,
                    ..report
                },
            )
        });

    scene
        .reporter
        .keys
        .get_mut(&scene.key)
        .expect("it is watched")
        .last_report = told;
    scene.run_for(600);
    assert_eq!(scene.reporter.due(), None);

    // Forty tokens were owed, and sixty have been regained since.
    let granted = scene.send_requests(60);
    assert!((19..=21).contains(&granted), "{granted}");
}

#[test]
fn a_request_under_several_limits_earns_lease_tokens_too() {
    let mut scene = Scene::new();
    let wide = scene
        .limiter
        .policy(&Limit::new("b".into(), per_second(1_000), 1_000));
    let takes = [
        LimitCheck {
            policy: &scene.policy,
            key: scene.key,
            cost: 1,
        },
        LimitCheck {
            policy: &wide,
            key: wide.key_hasher().finish(),
            cost: 1,
        },
    ];

    let send_requests = |scene: &Scene| {
        (0..40)
            .filter(|_| scene.limiter.admit(&takes, scene.now).is_granted())
            .count()
    };
    assert_eq!(send_requests(&scene), 40);

    scene.reporter.collect_reports(
        &scene.limiter,
        scene.limiter.report_queues.drain(scene.key.upper_bits(6)),
        0.25,
        scene.now,
    );

    let stamp = ItemStamp {
        sender: 1,
        incarnation: 1,
        number: 1,
    };
    scene.reporter.apply_grant(
        &scene.limiter,
        scene.limit_key(),
        stamp,
        lease(0.0, 0.25, 40),
        0.0,
        scene.now,
    );

    scene.now += Duration::from_secs(1);
    let granted = send_requests(&scene);
    assert!(
        (9..=11).contains(&granted),
        "{granted} of 40, of which every fourth may pass"
    );
}

#[test]
fn a_limit_that_comes_back_has_its_new_terms() {
    let scene = Scene::new();
    let limited = |count| {
        scene.limiter.policy(&Limit {
            scope: LimitScope::Cluster,
            ..Limit::new("back".into(), per_second(count), count)
        })
    };

    let id = |policy: &LimitPolicy| scene.limiter.limit_key(policy, scene.key).limit;
    let before = id(&limited(2));
    let policy = limited(40);
    assert_eq!(id(&policy), before);
    assert_eq!(
        scene
            .limiter
            .configured_terms(before)
            .map(|terms| terms.burst),
        Some(40.0)
    );
}

#[test]
fn a_lease_survives_a_sweep() {
    let mut scene = Scene::new();
    scene.send_requests(1);
    scene.run_for(0);
    scene.receive_grant(lease(0.1, 0.0, 1));
    for _ in 0..40 {
        scene.run_for(100);

        // Refused, so the node's own bucket stays full.
        scene.send_requests(1);
        scene.limiter.sweep(scene.key.upper_bits(6), scene.now);
        scene.receive_grant(lease(0.1, 0.0, 1));
    }

    assert_eq!(scene.send_requests(10), 0);
}

#[test]
fn a_key_is_orphaned_for_ten_seconds_if_its_owner_falls_silent_at_the_beginning() {
    for (answered_steps, is_early) in [(0, true), (5, true), (30, false)] {
        let mut scene = Scene::new();
        let is_reported = (0..100).any(|_| {
            scene.send_requests(5);
            !scene.run_for(100).is_empty()
        });
        assert!(is_reported);

        for step in 0..110 {
            scene.send_requests(5);
            scene.run_for(100);
            if step < answered_steps {
                scene.receive_grant(level(45.0, 5 * step + 5));
            }

            if [1, 20, 95, 105].contains(&step) {
                let expected = is_early && (20..=95).contains(&step);
                assert_eq!(
                    scene.reporter.is_orphaned(scene.limit_key(), scene.now),
                    expected,
                    "{step}"
                );
            }
        }
    }
}
