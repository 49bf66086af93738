//! Tests of the limiter as a whole. Its parts have tests of their own.

use super::{cell::BucketCell, *};
use crate::inputs::input_size;
use config::{Limit, LimitMode, Rate};
use proptest::prelude::*;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

mod pressure;

/// A limiter and its epoch.
struct Fixture {
    limiter: Limiter,
    epoch: Instant,
}

impl Fixture {
    fn new(capacity: usize) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "an Instant has no other beginning"
        )]
        let epoch = Instant::now();

        Self {
            limiter: Limiter::new(LimiterOptions {
                capacity,
                seed: [7; 16],
                epoch,
            }),
            epoch,
        }
    }

    fn policy(&self, name: &str, rate: &str, burst: u64) -> Arc<LimitPolicy> {
        self.limiter
            .policy(&limit(name, rate, burst, LimitMode::Enforce))
    }

    /// Converts the buckets as a reload does, at the epoch.
    fn rescale_buckets(&self) {
        for slower in [true, false] {
            self.limiter.rescale_buckets(slower, || self.epoch);
        }
    }

    fn at(&self, millis: u64) -> Instant {
        self.epoch + Duration::from_millis(millis)
    }
}

/// `rate` is written like `10/s` or `5/min`.
fn limit(name: &str, rate: &str, burst: u64, mode: LimitMode) -> Limit {
    let (count, per) = rate.split_once('/').expect("a rate has a slash");
    let per = Duration::from_secs(match per {
        "s" => 1,
        "min" => 60,
        "h" => 3_600,
        _ => panic!("{per} is not a unit of this table"),
    });
    let rate = Rate {
        count: count.parse().expect("a count"),
        per,
    };

    Limit {
        mode,
        ..Limit::new(name.into(), rate, burst)
    }
}

fn key(policy: &LimitPolicy, value: impl AsRef<[u8]>) -> KeyHash {
    policy.key_hasher().value(value.as_ref()).finish()
}

fn take<'a>(policy: &'a LimitPolicy, value: &str, cost: u64) -> LimitCheck<'a> {
    LimitCheck {
        policy,
        key: key(policy, value),
        cost,
    }
}

/// Takes tokens of one key under `10/s` with a burst of 5. Each take is `at_ms cost`. Expected is
/// `remaining/reset_ms`, or `!` and the milliseconds until a retry would pass.
fn check(takes: &str, expected: &str) {
    let fixture = Fixture::new(1_000);
    let policy = fixture.policy("per-client", "10/s", 5);
    let answers: Vec<String> = takes
        .split(", ")
        .map(|written| {
            let (at, cost) = written.split_once(' ').expect("a take is two numbers");
            let take = take(&policy, "one", cost.parse().expect("tokens"));
            let now = fixture.at(at.parse().expect("milliseconds"));
            let expected = fixture.limiter.peek(&[take], now);
            let decision = fixture.limiter.admit(&[take], now);
            let verdict = decision
                .verdicts()
                .next()
                .expect("one take has one verdict");

            assert_eq!(
                decision.is_granted(),
                expected.is_granted(),
                "peek and admit agree on {written}"
            );

            match (decision.is_granted(), verdict.retry_after()) {
                (true, _) => format!("{}/{}", verdict.remaining(), verdict.reset().as_millis()),
                (false, Some(wait)) => format!("!{}", wait.as_millis()),
                (false, None) => "never".to_string(),
            }
        })
        .collect();
    assert_eq!(answers.join(" "), expected, "{takes}");
}

#[test]
fn a_decision_states_the_tokens_left_and_when_to_retry() {
    check("0 1, 0 1, 0 3, 0 1", "4/100 3/200 0/500 !100");
    check("0 5, 0 5, 99 1, 100 1, 400 3", "0/500 !500 !1 0/500 0/500");
    check("0 5, 250 0, 250 2, 250 1", "0/500 2/250 0/450 !50");
    check("0 6, 0 5", "never 0/500");
    check("500 1, 60000 1", "4/100 4/100");
}

#[test]
fn the_window_of_a_limit_is_not_rounded_with_its_interval() {
    let fixture = Fixture::new(1_000);
    let window = |rate, burst| fixture.policy("a", rate, burst).window();
    assert_eq!(window("7/min", 7), Duration::from_secs(60));
    assert_eq!(window("3/s", 6), Duration::from_secs(2));
}

#[test]
fn the_tightest_limit_is_reported_to_the_caller() {
    let fixture = Fixture::new(1_000);
    let wide = fixture.policy("wide", "100/s", 100);
    let narrow = fixture.policy("narrow", "1/s", 2);
    let shadow = fixture
        .limiter
        .policy(&limit("shadow", "1/h", 1, LimitMode::Shadow));
    let takes = [
        take(&shadow, "a", 1),
        take(&wide, "a", 1),
        take(&narrow, "a", 1),
    ];

    let tightest = |decision: &Decision| {
        (
            decision.is_granted(),
            decision.tightest(),
            decision.retry_after(),
        )
    };

    assert_eq!(
        tightest(&fixture.limiter.admit(&takes, fixture.epoch)),
        (true, Some(2), Some(Duration::ZERO))
    );
    assert_eq!(
        tightest(&fixture.limiter.admit(&takes, fixture.epoch)),
        (true, Some(2), Some(Duration::ZERO))
    );
    assert_eq!(
        tightest(&fixture.limiter.admit(&takes, fixture.epoch)),
        (false, Some(2), Some(Duration::from_secs(1)))
    );
    assert_eq!(
        tightest(&fixture.limiter.admit(&takes[..1], fixture.epoch)),
        (true, None, Some(Duration::ZERO))
    );
    assert_eq!(
        tightest(&fixture.limiter.admit(&[], fixture.epoch)),
        (true, None, Some(Duration::ZERO))
    );
}

#[test]
fn each_decision_is_counted_for_the_limit_that_made_it() {
    let fixture = Fixture::new(1_000);
    let wide = fixture.policy("wide", "100/s", 100);
    let narrow = fixture.policy("narrow", "1/s", 2);
    let shadow = fixture
        .limiter
        .policy(&limit("shadow", "1/h", 1, LimitMode::Shadow));

    for _ in 0..5 {
        fixture.limiter.admit(
            &[
                take(&wide, "a", 1),
                take(&shadow, "a", 1),
                take(&narrow, "a", 1),
            ],
            fixture.epoch,
        );
    }

    assert_eq!(
        wide.counts(),
        LimitCounts {
            granted: 2,
            ..LimitCounts::default()
        }
    );
    assert_eq!(
        narrow.counts(),
        LimitCounts {
            granted: 2,
            refused: 3,
            ..LimitCounts::default()
        }
    );
    assert_eq!(
        shadow.counts(),
        LimitCounts {
            granted: 1,
            shadow_refused: 4,
            ..LimitCounts::default()
        }
    );

    // Requests that the narrow limit refuses do not count as offered to the wide one.
    let usage = |policy| {
        fixture
            .limiter
            .usage(policy, key(policy, "a"))
            .map(|usage| (usage.admitted, usage.offered))
    };

    assert_eq!(
        [usage(&wide), usage(&narrow), usage(&shadow)],
        [Some((2, 2)), Some((2, 5)), Some((1, 5))]
    );
    assert_eq!(fixture.limiter.usage(&wide, key(&wide, "b")), None);
}

#[test]
fn a_reload_keeps_buckets_and_counters_by_name() {
    let fixture = Fixture::new(1_000);
    let reset = |policy: &LimitPolicy, at| {
        let decision = fixture
            .limiter
            .peek(&[take(policy, "a", 1)], fixture.at(at));
        let verdict = *decision
            .verdicts()
            .next()
            .expect("one take has one verdict");
        (
            verdict.granted(),
            verdict.remaining(),
            verdict.reset().as_millis(),
        )
    };

    let first = fixture.policy("per-client", "10/s", 10);
    fixture
        .limiter
        .admit(&[take(&first, "a", 10)], fixture.at(0));
    assert_eq!(reset(&first, 500), (true, 5, 500));

    let same = fixture.policy("per-client", "10/s", 10);
    assert_eq!(reset(&same, 500), (true, 5, 500));
    assert_eq!(same.counts().granted, 1);

    let other = fixture.policy("another", "10/s", 10);
    assert_eq!(reset(&other, 500), (true, 10, 0));
    assert_eq!(other.counts(), LimitCounts::default());
}

#[test]
fn a_changed_rate_or_burst_leaves_each_bucket_as_full_as_it_was() {
    let check = |taken: u64, limits: &[(&str, u64)], expected: &[(u64, u128)]| {
        let fixture = Fixture::new(1_000);
        let first = fixture.policy("per-client", "10/s", 10);
        fixture
            .limiter
            .admit(&[take(&first, "a", taken)], fixture.epoch);

        let left = |(rate, burst): &(&str, u64)| {
            let policy = fixture.policy("per-client", rate, *burst);
            fixture.rescale_buckets();

            let decision = fixture
                .limiter
                .peek(&[take(&policy, "a", 1)], fixture.epoch);
            let verdict = *decision
                .verdicts()
                .next()
                .expect("one take has one verdict");
            (verdict.remaining(), verdict.reset().as_millis())
        };

        assert_eq!(
            limits.iter().map(left).collect::<Vec<_>>(),
            expected,
            "{taken} taken, then {limits:?}"
        );
    };

    check(
        5,
        &[("100/s", 100), ("1/s", 4), ("10/s", 10)],
        &[(50, 500), (2, 2_000), (5, 500)],
    );

    // A key that was refused for long under a small limit is not under a large one.
    check(
        10,
        &[("1/min", 10), ("10/s", 10)],
        &[(0, 600_000), (0, 1_000)],
    );
    check(0, &[("1/min", 1), ("10/s", 100)], &[(1, 0), (100, 0)]);
}

#[test]
fn a_limit_that_was_removed_and_comes_back_is_converted_too() {
    let fixture = Fixture::new(1_000);
    let small = fixture.policy("back", "1/h", 10);
    fixture
        .limiter
        .admit(&[take(&small, "a", 10)], fixture.epoch);
    drop(small);

    // Enough others to have removed limits dropped.
    for name in 0..100 {
        fixture.policy(&format!("other-{name}"), "1/s", 1);
    }

    let large = fixture.policy("back", "10/s", 10);
    fixture.rescale_buckets();
    let decision = fixture.limiter.peek(&[take(&large, "a", 1)], fixture.epoch);
    assert_eq!(
        decision
            .verdicts()
            .map(|verdict| verdict.reset().as_millis())
            .collect::<Vec<_>>(),
        [1_000]
    );
}

#[test]
fn a_changed_limit_does_not_change_the_buckets_of_others() {
    let fixture = Fixture::new(1);
    let first = fixture.policy("first", "10/s", 10);
    let other = fixture.policy("other", "10/s", 10);
    let names: Vec<String> = (0..2_000).map(|name| name.to_string()).collect();
    let ask = |policy: &LimitPolicy, cost| {
        names
            .iter()
            .filter(|name| {
                fixture
                    .limiter
                    .admit(&[take(policy, name, cost)], fixture.epoch)
                    .is_granted()
            })
            .count()
    };

    ask(&first, 10);
    ask(&other, 10);
    assert!(
        first.counts().overflowed > 0 && other.counts().overflowed > 0,
        "some share a bucket"
    );

    let slow = fixture.policy("first", "1/h", 10);
    fixture.rescale_buckets();
    let later = fixture.at(100);
    let granted = |policy: &LimitPolicy| {
        names
            .iter()
            .filter(|name| {
                fixture
                    .limiter
                    .peek(&[take(policy, name, 1)], later)
                    .is_granted()
            })
            .count()
    };

    assert_eq!([granted(&slow), granted(&other)], [0, names.len()]);
}

#[test]
fn removed_limits_are_forgotten() {
    let fixture = Fixture::new(1_000);
    let kept = fixture.policy("kept", "1/s", 1);
    for name in 0..input_size(3_000, 10_000) {
        fixture.policy(&format!("inline-{name}"), "1/s", 1);
    }

    let registry = fixture.limiter.registry.lock().expect("no panic");
    assert!(
        registry.states.len() < 40 && registry.limits.len() < 2_100,
        "{} and {}",
        registry.states.len(),
        registry.limits.len()
    );

    drop(registry);
    fixture.limiter.admit(&[take(&kept, "a", 1)], fixture.epoch);
    assert_eq!(fixture.policy("kept", "1/s", 1).counts().granted, 1);
}

#[test]
fn a_request_may_have_more_limits_than_fit_inline() {
    let fixture = Fixture::new(1_000);
    let policies: Vec<_> = (0..9)
        .map(|index| fixture.policy(&format!("limit-{index}"), "1/s", 1 + index % 3))
        .collect();
    let takes: Vec<_> = policies.iter().map(|policy| take(policy, "a", 1)).collect();
    assert!(fixture.limiter.admit(&takes, fixture.epoch).is_granted());

    let second = fixture.limiter.admit(&takes, fixture.epoch);
    assert_eq!(
        second
            .verdicts()
            .filter(|verdict| verdict.granted())
            .count(),
        6
    );
    assert!(!second.is_granted());

    let left: Vec<_> = fixture
        .limiter
        .peek(&takes, fixture.epoch)
        .verdicts()
        .map(LimitVerdict::remaining)
        .collect();
    assert_eq!(left, [0, 1, 2, 0, 1, 2, 0, 1, 2]);
}

proptest! {
    /// Compares with plain buckets in a map that are charged one after the other.
    #[test]
    fn a_request_takes_tokens_of_all_its_limits_or_of_none(
        bursts in prop::collection::vec((1..6u64, any::<bool>()), 3),
        requests in prop::collection::vec(
            (
                0..200u64,
                prop::collection::vec((0..3usize, 0..2u8, 0..4u64), 0..6),
            ),
            1..60,
        ),
    ) {
        let fixture = Fixture::new(1_000);
        let policies: Vec<_> = bursts
            .iter()
            .enumerate()
            .map(|(index, (burst, shadow))| {
                let mode = if *shadow {
                    LimitMode::Shadow
                } else {
                    LimitMode::Enforce
                };

                fixture
                    .limiter
                    .policy(&limit(&format!("limit-{index}"), "10/s", *burst, mode))
            })
            .collect();

        let mut buckets: BTreeMap<(usize, u8), BucketState> = BTreeMap::new();
        let mut at = 0;
        for (step, checks) in requests {
            at += step;
            let now = fixture.limiter.clock.ticks(fixture.at(at));
            let debt = |buckets: &BTreeMap<(usize, u8), BucketState>, limit, client| {
                buckets
                    .get(&(limit, client))
                    .map_or(0, |bucket| bucket.debt(now))
            };

            let mut after = buckets.clone();
            let seen = checks.iter().all(|&(limit, client, cost)| {
                policies[limit].is_shadow()
                    || policies[limit]
                        .rule()
                        .grants(debt(&buckets, limit, client), cost)
            });

            let expected = seen
                && checks.iter().all(|&(limit, client, cost)| {
                    let rule = policies[limit].rule();
                    let bucket = after
                        .get(&(limit, client))
                        .copied()
                        .unwrap_or(BucketState::new(0, 0));

                    let granted = rule.grants(debt(&buckets, limit, client), cost)
                        && match rule.take(bucket, now, cost) {
                            Ok(next) => {
                                after.insert((limit, client), next);
                                true
                            }
                            Err(_) => false,
                        };
                    granted || policies[limit].is_shadow()
                });

            let takes: Vec<_> = checks
                .iter()
                .map(|&(limit, client, cost)| LimitCheck {
                    policy: &policies[limit],
                    key: key(&policies[limit], [client]),
                    cost,
                })
                .collect();
            let decision = fixture.limiter.admit(&takes, fixture.at(at));
            prop_assert_eq!(decision.is_granted(), expected);

            if expected {
                buckets = after;
            }

            for (limit, policy) in policies.iter().enumerate() {
                for client in 0..2 {
                    let take = LimitCheck {
                        policy,
                        key: key(policy, [client]),
                        cost: 1,
                    };
                    prop_assert_eq!(
                        fixture.limiter.peek_one(&take, now).reset(),
                        bucket::duration(debt(&buckets, limit, client))
                    );
                }
            }
        }
    }
}

#[test]
fn a_cell_is_one_cache_line() {
    assert_eq!(
        (size_of::<BucketCell>(), align_of::<BucketCell>()),
        (64, 64)
    );
}

#[test]
fn an_assigned_cell_starts_from_zero() {
    const RULE: BucketRule = BucketRule {
        interval: 10,
        tolerance: 20,
        burst: 2,
    };
    const OLD: KeyHash = KeyHash { hash: 11, check: 1 };
    const NEW: KeyHash = KeyHash { hash: 22, check: 2 };

    let cell = BucketCell::default();
    cell.assign(OLD, 5, 0);
    assert!(matches!(cell.take(OLD, RULE, 100, 2), Some(Ok(_))));

    cell.count_admitted(2);
    cell.count_refused(1);
    assert_eq!((cell.admitted(), cell.offered()), (2, 3));
    assert!(
        !cell.vacate(BucketState::new(0, 0)),
        "the bucket has changed"
    );
    assert_eq!(cell.hash(), OLD.hash);
    assert!(cell.vacate(cell.bucket()));
    assert_eq!(cell.take(OLD, RULE, 100, 1), None);

    cell.assign(NEW, 6, 120);
    assert_eq!((cell.admitted(), cell.offered()), (0, 0));
    assert_eq!(cell.debt(NEW, 100), Some(20));
    assert_eq!(cell.debt(KeyHash { check: 9, ..NEW }, 100), None);
}
