use super::*;
use crate::service::epoch;
use proptest::prelude::*;

fn policy() -> PoolPolicy {
    PoolPolicy {
        max_connections: 100,
        counts_streams: true,
        max_idle: 50,
        warm: 0,
        idle: Duration::from_secs(60),
        age_max: Duration::from_secs(600),
        drain: Duration::from_secs(30),
    }
}

fn seen(open: usize, idle: usize, in_flight: usize) -> PoolObservation {
    PoolObservation {
        open,
        idle,
        in_flight,
        waiting: 0,
        streams: 1,
        lost: 0,
        requests: 0,
    }
}

/// Passes in an observation `millis` after the epoch and returns the effects.
fn observe(
    pool: &mut PoolController,
    epoch: Instant,
    millis: u64,
    seen: PoolObservation,
) -> Vec<PoolEffect> {
    pool.observe(seen, epoch + Duration::from_millis(millis));
    pool.take_effects()
}

fn opens(effects: &[PoolEffect]) -> usize {
    effects
        .iter()
        .map(|effect| {
            if let PoolEffect::Open(opens) = effect {
                *opens
            } else {
                0
            }
        })
        .sum()
}

#[test]
fn a_pool_without_requests_or_connections_rests_and_a_warm_one_does_not() {
    let epoch = epoch();
    let pause_after = |warm, seen: &dyn Fn(u64) -> PoolObservation| {
        let mut pool = PoolController::new(PoolPolicy { warm, ..policy() }, epoch);
        for second in 0..=5 {
            observe(&mut pool, epoch, second * 1_000, seen(second));
        }

        (
            pool.deadline()
                .map(|due| due - epoch - Duration::from_secs(5)),
            pool,
        )
    };

    let (pause, mut resting) = pause_after(0, &|_| seen(0, 0, 0));
    assert_eq!(pause, Some(RESTING_INTERVAL));

    resting.end_rest();
    assert_eq!(resting.deadline(), Some(epoch + Duration::from_secs(6)));
    assert_eq!(pause_after(1, &|_| seen(0, 0, 0)).0, Some(OBSERVE_INTERVAL));
    assert_eq!(pause_after(0, &|_| seen(1, 1, 0)).0, Some(OBSERVE_INTERVAL));
    assert_eq!(
        pause_after(0, &|requests| PoolObservation {
            requests,
            ..seen(0, 0, 0)
        })
        .0,
        Some(OBSERVE_INTERVAL),
        "no connection succeeds"
    );
}

#[test]
fn a_warm_pool_opens_what_it_lacks_in_steps() {
    let epoch = epoch();
    let mut pool = PoolController::new(
        PoolPolicy {
            warm: 12,
            ..policy()
        },
        epoch,
    );
    assert_eq!(pool.deadline(), Some(epoch));
    assert_eq!(
        observe(&mut pool, epoch, 0, seen(0, 0, 0)),
        [PoolEffect::Open(8)]
    );

    for _ in 0..8 {
        pool.opened(true, epoch, 0);
    }

    assert_eq!(opens(&observe(&mut pool, epoch, 1_000, seen(8, 8, 0))), 4);
    assert_eq!(
        opens(&observe(&mut pool, epoch, 2_000, seen(8, 8, 0))),
        0,
        "four are being opened"
    );
    assert_eq!(
        opens(&observe(&mut pool, epoch, 11_000, seen(8, 8, 0))),
        4,
        "those four count as failed"
    );

    for _ in 0..4 {
        pool.opened(true, epoch, 0);
    }

    assert_eq!(
        opens(&observe(&mut pool, epoch, 12_000, seen(12, 12, 0))),
        0
    );
    assert_eq!(pool.sizes().target, 12);
}

#[test]
fn a_cold_pool_opens_nothing_ahead() {
    let epoch = epoch();
    let mut pool = PoolController::new(policy(), epoch);
    assert_eq!(observe(&mut pool, epoch, 0, seen(0, 0, 0)), []);
    assert_eq!(opens(&observe(&mut pool, epoch, 1_000, seen(5, 2, 3))), 0);
}

#[test]
fn the_connections_of_a_burst_are_not_replaced_in_advance() {
    let epoch = epoch();
    let mut pool = PoolController::new(policy(), epoch);
    observe(&mut pool, epoch, 0, seen(20, 0, 20));
    assert_eq!(opens(&observe(&mut pool, epoch, 1_000, seen(4, 0, 4))), 0);
    assert_eq!(opens(&observe(&mut pool, epoch, 2_000, seen(0, 0, 0))), 0);
}

#[test]
fn attempts_to_reach_an_endpoint_without_connections_become_rare() {
    let epoch = epoch();
    let mut pool = PoolController::new(
        PoolPolicy {
            warm: 3,
            ..policy()
        },
        epoch,
    );

    let mut asked = Vec::new();
    for second in 0..120 {
        let opens = opens(&observe(&mut pool, epoch, second * 1_000, seen(0, 0, 0)));
        if opens > 0 {
            asked.push((second, opens));
        }

        for _ in 0..opens {
            pool.opened(false, epoch + Duration::from_secs(second), u64::MAX);
        }
    }

    assert_eq!(asked[0], (0, 3));
    assert!(asked[1..].iter().all(|(_, opens)| *opens == 1), "{asked:?}");
    assert!(asked.len() < 9, "{asked:?}");

    pool.opened(true, epoch + Duration::from_secs(120), 0);
    assert_eq!(opens(&observe(&mut pool, epoch, 120_000, seen(1, 1, 0))), 2);
}

#[test]
fn old_connections_are_closed_a_few_at_a_time() {
    let epoch = epoch();
    let mut pool = PoolController::new(policy(), epoch);
    let effects = observe(&mut pool, epoch, 0, seen(16, 16, 0));
    let [PoolEffect::Reap(mut reap)] = effects[..] else {
        panic!("{effects:?}")
    };

    let mut closes =
        |idle, age| reap.should_close(Duration::from_secs(idle), Duration::from_secs(age));
    assert!(closes(60, 60) && closes(3_600, 3_600));
    assert!(!closes(59, 599));
    assert!(closes(1, 600) && closes(1, 10_000));
    assert!(!closes(1, 10_000), "two of sixteen are enough for now");
    assert!(closes(60, 10_000), "idle ones are closed in any number");
}

#[test]
fn dead_connections_make_the_other_idle_ones_suspect() {
    let idle_max = |lost: u64, idle: usize| {
        let epoch = epoch();
        let mut pool = PoolController::new(policy(), epoch);
        observe(
            &mut pool,
            epoch,
            0,
            PoolObservation {
                lost: 7,
                ..seen(idle, idle, 0)
            },
        );

        let effects = observe(
            &mut pool,
            epoch,
            1_000,
            PoolObservation {
                lost: 7 + lost,
                ..seen(idle, idle, 0)
            },
        );
        let [PoolEffect::Reap(reap)] = effects[..] else {
            panic!("{effects:?}")
        };

        reap.idle_max.as_secs()
    };

    assert_eq!(idle_max(0, 4), 60);
    assert_eq!(idle_max(1, 4), 60);
    assert_eq!(idle_max(2, 4), 1);
    assert_eq!(idle_max(2, 40), 60);
    assert_eq!(idle_max(10, 40), 1);
}

#[test]
fn a_removed_endpoint_is_drained_within_its_time() {
    let epoch = epoch();
    let at = |seconds| epoch + Duration::from_secs(seconds);
    let mut pool = PoolController::new(
        PoolPolicy {
            warm: 4,
            ..policy()
        },
        epoch,
    );
    observe(&mut pool, epoch, 0, seen(6, 4, 2));

    pool.retire(at(1));
    assert_eq!(pool.take_effects(), [PoolEffect::Reap(ReapCriteria::ALL)]);
    assert_eq!(
        observe(&mut pool, epoch, 2_000, seen(2, 0, 2)),
        [PoolEffect::Reap(ReapCriteria::ALL)],
        "nothing is opened"
    );
    assert_eq!(
        (pool.phase(), pool.sizes().target),
        (PoolPhase::Draining { until: at(31) }, 0)
    );

    observe(&mut pool, epoch, 30_500, seen(1, 0, 1));
    assert_eq!(
        pool.deadline(),
        Some(at(31)),
        "the drain time is met exactly"
    );
    assert_eq!(
        observe(&mut pool, epoch, 31_000, seen(1, 0, 1)),
        [PoolEffect::CloseAll]
    );
    assert_eq!(pool.deadline(), Some(at(32)));
    assert_eq!(observe(&mut pool, epoch, 32_000, seen(0, 0, 0)), []);
    assert_eq!((pool.phase(), pool.deadline()), (PoolPhase::Gone, None));

    // A second removal changes nothing.
    pool.retire(at(40));
    assert_eq!(
        (pool.phase(), pool.take_effects()),
        (PoolPhase::Gone, vec![])
    );
}

#[test]
fn an_endpoint_that_comes_back_is_served_as_before() {
    let epoch = epoch();
    let mut pool = PoolController::new(
        PoolPolicy {
            warm: 2,
            ..policy()
        },
        epoch,
    );

    pool.retire(epoch);
    pool.revive(epoch);
    assert_eq!(
        (pool.phase(), pool.take_effects()),
        (PoolPhase::Serving, vec![])
    );
    assert_eq!(opens(&observe(&mut pool, epoch, 1_000, seen(0, 0, 0))), 2);
}

#[test]
fn reap_criteria_all_matches_every_connection() {
    let mut all = ReapCriteria::ALL;
    assert!((0..1_000).all(|_| all.should_close(Duration::ZERO, Duration::ZERO)));
}

#[derive(Clone, Debug)]
enum PoolStep {
    /// Requests begin or end, and up to three seconds pass.
    Load {
        in_flight: usize,
        lost: u64,
        millis: u64,
    },
    Opened {
        succeeded: bool,
    },
    Retire,
    Revive,
}

fn step() -> impl Strategy<Value = PoolStep> {
    prop_oneof![
        6 => (0..200usize, 0..4u64, 0..3_000u64).prop_map(|(in_flight, lost, millis)| {
            PoolStep::Load {
                in_flight,
                lost,
                millis,
            }
        }),
        4 => any::<bool>().prop_map(|succeeded| PoolStep::Opened { succeeded }),
        1 => Just(PoolStep::Retire),
        1 => Just(PoolStep::Revive),
    ]
}

proptest! {
    /// Simulates an actor that carries out the effects, and requests that open connections as they
    /// need them. Together they never exceed the maximums, and after the endpoint is removed all
    /// connections are closed in time.
    #[test]
    fn the_counts_stay_within_their_bounds(
        warm in 0..60usize,
        max_idle in 0..50usize,
        max_connections in 50..100usize,
        random_bits: u64,
        steps in prop::collection::vec(step(), 1..120),
    ) {
        let policy = PoolPolicy {
            warm: warm.min(max_idle),
            max_idle,
            max_connections,
            ..policy()
        };

        let epoch = epoch();
        let mut pool = PoolController::new(policy, epoch);
        let mut now = epoch;
        let mut open = 0usize;
        let mut busy = 0usize;
        let mut lost = 0u64;
        let mut asked = 0usize;

        for step in steps {
            match step {
                PoolStep::Load {
                    in_flight,
                    lost: more,
                    millis,
                } => {
                    now += Duration::from_millis(millis);
                    busy = in_flight.min(max_connections - asked.min(max_connections));
                    open = open.max(busy);
                    lost += more;

                    let seen = PoolObservation {
                        open,
                        idle: open - busy,
                        in_flight: busy,
                        waiting: in_flight - busy,
                        streams: 1,
                        lost,
                        requests: 0,
                    };
                    pool.observe(seen, now);
                }
                PoolStep::Opened { succeeded } if asked > 0 => {
                    asked -= 1;
                    open += usize::from(succeeded);
                    pool.opened(succeeded, now, random_bits);
                }
                PoolStep::Opened { succeeded } => pool.opened(succeeded, now, random_bits),
                PoolStep::Retire => pool.retire(now),
                PoolStep::Revive => pool.revive(now),
            }

            for effect in pool.take_effects() {
                match effect {
                    PoolEffect::Open(opens) => {
                        prop_assert!(
                            opens > 0 && open + opens <= max_connections,
                            "{opens} beside {open}"
                        );
                        prop_assert!(
                            open - busy + opens <= max_idle,
                            "{opens} beside {} idle",
                            open - busy
                        );
                        prop_assert_eq!(pool.phase(), PoolPhase::Serving);
                        asked += opens;
                    }
                    PoolEffect::Reap(mut reap) => {
                        while open > busy
                            && reap.should_close(Duration::from_secs(30), Duration::from_secs(700))
                        {
                            open -= 1;
                        }
                    }
                    PoolEffect::CloseAll => (open, busy) = (0, 0),
                }
            }

            let sizes = pool.sizes();
            prop_assert!(sizes.target <= max_connections && sizes.opening <= max_connections);

            if pool.phase() != PoolPhase::Serving {
                asked = 0;
            }
        }

        pool.retire(now);
        if let PoolPhase::Draining { until } = pool.phase() {
            pool.take_effects();
            pool.observe(
                PoolObservation {
                    open: 5,
                    in_flight: 5,
                    streams: 1,
                    lost,
                    ..PoolObservation::default()
                },
                until,
            );
            prop_assert_eq!(pool.take_effects(), [PoolEffect::CloseAll]);

            pool.observe(
                PoolObservation {
                    streams: 1,
                    lost,
                    ..PoolObservation::default()
                },
                until,
            );
        }

        prop_assert_eq!(pool.phase(), PoolPhase::Gone);
    }
}
