mod region_model;

use crate::inputs::input_size;
use config::{Importance, LimitMode, OverloadPolicy};
use region_model::{Model, Request, Run};
use std::{collections::BTreeMap, time::Duration};
use strum::VariantArray;

/// The capacity of the default simulated service, in requests per second. `IN_TIME` is the highest
/// acceptable latency, in seconds.
const CAPACITY: f64 = 400.0;
const IN_TIME: f64 = 0.2;

fn is_critical(request: &Request) -> bool {
    request.importance == Importance::Critical
}

/// Runs a simulation with 1, 10 and 100 nodes. `holds` checks each result, and gets a label for its
/// failure messages.
fn for_each_size(model: impl Fn() -> Model, holds: impl Fn(&Run, &str)) {
    for (nodes, seed) in [(1, 1), (10, 2), (100, 4)]
        .into_iter()
        .take(input_size(2, 3))
    {
        holds(
            &Model {
                nodes,
                seed,
                ..model()
            }
            .run(),
            &format!("{nodes} nodes"),
        );
    }
}

#[track_caller]
fn at_least(value: f64, bound: f64, about: &str) {
    assert!(value >= bound, "{about}: {value:.4} is less than {bound}");
}

#[test]
fn in_a_spike_the_service_answers_its_capacity_in_time_and_recovers_at_once() {
    for_each_size(Model::default, |run, about| {
        at_least(run.goodput(14.0..24.0, IN_TIME) / CAPACITY, 0.9, about);
        at_least(
            run.share_good(14.0..24.0, IN_TIME, is_critical),
            0.99,
            about,
        );
        at_least(run.share_good(0.0..12.0, IN_TIME, |_| true), 1.0, about);
        at_least(run.share_good(26.0..30.0, IN_TIME, |_| true), 0.99, about);
        assert_eq!(run.status.episodes, 1, "{about}");
    });
}

#[test]
fn a_cut_or_the_loss_of_the_deciding_node_does_not_end_the_protection() {
    let sides: [fn(usize, f64) -> Option<usize>; 3] = [
        |node, at| Some(if at > 15.0 { node % 2 } else { 0 }),
        |node, at| Some(usize::from(at > 15.0 && node == 3)),
        |node, at| (node > 0 || at < 15.0).then_some(0),
    ];
    for (side, nodes) in sides
        .into_iter()
        .flat_map(|side| [(side, 10), (side, 100)].into_iter().take(input_size(1, 2)))
    {
        let run = Model {
            nodes,
            side,
            seconds: 24.0,
            ..Model::default()
        }
        .run();
        at_least(
            run.goodput(20.0..24.0, IN_TIME) / CAPACITY,
            0.7,
            &format!("{nodes} nodes"),
        );
    }
}

#[test]
fn nodes_that_start_in_a_spike_go_by_the_written_latency() {
    let policy = Some(OverloadPolicy {
        mode: LimitMode::Enforce,
        latency: Some(Duration::from_millis(150)),
    });
    for_each_size(
        || Model {
            policy,
            seconds: 10.0,
            rate: |_| 1_200.0,
            ..Model::default()
        },
        |run, about| at_least(run.goodput(5.0..10.0, IN_TIME) / CAPACITY, 0.7, about),
    );
}

#[test]
fn without_it_they_find_the_latency_by_trying() {
    let run = Model {
        rate: |_| 1_200.0,
        ..Model::default()
    }
    .run();
    at_least(run.goodput(15.0..30.0, IN_TIME) / CAPACITY, 0.9, "one node");
}

#[test]
fn a_healthy_service_loses_nothing() {
    let long_tail = || Model {
        request: |_, random| Request::usual(random.long_tailed(0.03), random),
        ..Model::default()
    };

    let doubling: fn(f64) -> f64 = |at| if at < 12.0 { 160.0 } else { 320.0 };
    let nothing_is_lost = |run: &Run, about: &str| {
        assert!(
            run.share_refused() <= 0.001,
            "{about}: {}",
            run.share_refused()
        )
    };

    for_each_size(
        || Model {
            rate: |_| 200.0,
            ..long_tail()
        },
        nothing_is_lost,
    );

    for_each_size(
        || Model {
            rate: doubling,
            ..long_tail()
        },
        nothing_is_lost,
    );
    for_each_size(
        || Model {
            rate: doubling,
            ..Model::default()
        },
        nothing_is_lost,
    );
}

#[test]
fn answers_that_are_slow_by_nature_are_no_overload() {
    let request = |_: f64, random: &mut region_model::Random| {
        Request::usual(if random.below(10) == 0 { 0.8 } else { 0.005 }, random)
    };

    let rates: [fn(f64) -> f64; 3] = [
        |at| if at < 20.0 { 40.0 } else { 120.0 },
        |at| if at < 20.0 { 10.0 } else { 40.0 },
        |at| if at < 20.0 { 200.0 } else { 600.0 },
    ];
    for (rate, seed) in rates
        .into_iter()
        .flat_map(|rate| (0..12).map(move |seed| (rate, seed)))
    {
        let run = Model {
            seed,
            places: 2_000,
            seconds: 50.0,
            rate,
            request,
            ..Model::default()
        }
        .run();
        assert!(
            run.share_refused() <= 0.001,
            "seed {seed} at {} a second: {}",
            rate(0.0),
            run.share_refused()
        );
    }
}

#[test]
fn a_backlog_of_deliveries_gives_way_to_callers() {
    let backlog = |at| (if at < 20.0 { 0 } else { 128 }, 0.05);
    let is_caller = |request: &Request| request.caller < region_model::DELIVERIES;
    for_each_size(
        || Model {
            places: 4,
            seconds: 50.0,
            rate: |_| 60.0,
            backlog,
            ..Model::default()
        },
        |run, about| {
            at_least(run.share_good(26.0..50.0, 0.4, is_caller), 0.95, about);
            at_least(run.goodput(26.0..50.0, 0.4) / 80.0, 0.85, about);
        },
    );
}

#[test]
fn a_service_that_has_become_slower_is_not_overloaded() {
    let request =
        |at: f64, random: &mut _| Request::usual(if at < 12.0 { 0.05 } else { 0.5 }, random);
    for_each_size(
        || Model {
            places: 2_000,
            rate: |_| 200.0,
            request,
            ..Model::default()
        },
        |run, about| {
            assert_eq!(
                (run.status.episodes, run.share_refused()),
                (0, 0.0),
                "{about}"
            )
        },
    );
}

#[test]
fn refusals_end_where_they_do_not_make_a_service_faster() {
    let request =
        |at: f64, random: &mut _| Request::usual(if at < 12.0 { 0.05 } else { 0.2 }, random);
    let run = Model {
        places: 2_000,
        rate: |at| if at < 12.0 { 200.0 } else { 600.0 },
        request,
        ..Model::default()
    }
    .run();
    at_least(run.share_good(20.0..30.0, 1.0, |_| true), 0.999, "one node");
}

#[test]
fn more_requests_for_a_route_that_takes_a_hundred_times_as_long_are_no_overload() {
    let request = |at: f64, random: &mut region_model::Random| {
        let is_slow = random.share() < if at < 12.0 { 0.02 } else { 0.6 };
        Request {
            route: is_slow.into(),
            ..Request::usual(if is_slow { 0.5 } else { 0.005 }, random)
        }
    };

    for_each_size(
        || Model {
            places: 2_000,
            request,
            ..Model::default()
        },
        |run, about| assert_eq!(run.status.episodes, 0, "{about}"),
    );
}

#[test]
fn a_service_that_loses_capacity_is_protected_without_a_spike() {
    let request =
        |at: f64, random: &mut _| Request::usual(if at < 12.0 { 0.05 } else { 0.15 }, random);
    let run = Model {
        rate: |_| 300.0,
        request,
        ..Model::default()
    }
    .run();
    at_least(
        run.goodput(20.0..30.0, 0.6) / (CAPACITY / 3.0),
        0.9,
        "one node",
    );
}

#[test]
fn long_polls_and_fast_errors_do_not_hide_a_queue() {
    let request = |at: f64, random: &mut region_model::Random| match random.share()
        * if at < 30.0 { 1.0 } else { 5.0 }
    {
        ..0.05 => Request {
            is_queued: false,
            ..Request::usual(10.0, random)
        },
        ..0.25 => Request {
            is_queued: false,
            is_error: true,
            ..Request::usual(0.001, random)
        },
        _ => Request::usual(0.05, random),
    };

    let run = Model {
        seconds: 45.0,
        rate: |at| if at < 30.0 { 260.0 } else { 1_300.0 },
        request,
        ..Model::default()
    }
    .run();
    at_least(run.share_good(0.0..30.0, 11.0, |_| true), 1.0, "before");

    let good = run
        .during(35.0..45.0)
        .filter(|it| it.request.is_queued && it.latency.is_some_and(|latency| latency < IN_TIME));
    at_least(good.count() as f64 / 10.0 / CAPACITY, 0.85, "in the spike");
}

/// Simulates a service with four worker slots and 200 ms per request, which gets 45 requests a
/// second after the first 20 seconds.
fn small_service() -> Model {
    let request = |_: f64, random: &mut _| Request::usual(0.2, random);
    Model {
        places: 4,
        seconds: 70.0,
        deadline: 3.0,
        rate: |at| if at < 20.0 { 10.0 } else { 45.0 },
        request,
        ..Model::default()
    }
}

#[test]
fn a_queue_is_found_although_its_callers_give_up() {
    let run = Model {
        deadline: 1.0,
        ..small_service()
    }
    .run();
    at_least(run.goodput(28.0..70.0, 1.0) / 20.0, 0.85, "few requests");

    let run = Model {
        deadline: IN_TIME,
        ..Model::default()
    }
    .run();
    at_least(
        run.goodput(16.0..24.0, IN_TIME) / CAPACITY,
        0.9,
        "many requests",
    );
}

#[test]
fn an_overload_ends_when_the_callers_have_given_up_and_no_others_come() {
    let rate = |at| match at {
        ..12.0 => 200.0,
        12.0..20.0 => 1_200.0,
        _ => 0.0,
    };

    let status = Model {
        policy: None,
        deadline: 1.0,
        seconds: 60.0,
        rate,
        ..Model::default()
    }
    .run()
    .status;
    assert_eq!(status.episodes, 1);
    assert!(
        status
            .decision
            .is_none_or(|decision| decision.limit.is_none())
    );
}

#[test]
fn a_fifth_too_much_is_overload() {
    let run = Model {
        seconds: 120.0,
        rate: |at| if at < 20.0 { 15.0 } else { 24.0 },
        ..small_service()
    }
    .run();
    at_least(run.goodput(40.0..120.0, 1.5) / 20.0, 0.9, "one node");
}

#[test]
fn critical_requests_pass_from_the_first_moment_unless_they_are_too_many() {
    at_least(
        small_service()
            .run()
            .share_good(0.0..70.0, 99.0, is_critical),
        1.0,
        "few of them",
    );

    let request = |_: f64, random: &mut _| Request {
        importance: Importance::Critical,
        ..Request::usual(0.05, random)
    };

    at_least(
        Model {
            request,
            ..Model::default()
        }
        .run()
        .goodput(16.0..24.0, IN_TIME)
            / CAPACITY,
        0.9,
        "all of them",
    );
}

#[test]
fn a_service_that_has_had_only_health_checks_is_not_overloaded_by_its_first_users() {
    let request =
        |at: f64, random: &mut _| Request::usual(if at < 20.0 { 0.002 } else { 0.2 }, random);
    let run = Model {
        rate: |at| if at < 20.0 { 2.0 } else { 12.0 },
        request,
        ..small_service()
    }
    .run();
    assert_eq!(run.status.episodes, 0);
}

#[test]
fn the_least_important_are_refused_first() {
    let request = |_: f64, random: &mut region_model::Random| Request {
        importance: Importance::VARIANTS[[0, 0, 0, 0, 1, 1, 1, 1, 2, 3][random.below(10) as usize]],
        ..Request::usual(0.05, random)
    };

    let run = Model {
        request,
        ..Model::default()
    }
    .run();

    let served: Vec<_> = Importance::VARIANTS
        .iter()
        .map(|&importance| {
            run.share_good(14.0..24.0, IN_TIME, |request| {
                request.importance == importance
            })
        })
        .collect();
    assert!(
        served[0] < 0.01 && (0.2..0.5).contains(&served[1]) && served[2] > 0.99 && served[3] > 0.99,
        "{served:?}"
    );
}

#[test]
fn the_same_callers_are_refused_for_a_while_so_that_the_others_finish() {
    let run = Model {
        nodes: 10,
        ..Model::default()
    }
    .run();

    let mut callers = BTreeMap::<u64, (u32, u32)>::new();
    for outcome in run
        .during(15.0..24.0)
        .filter(|outcome| !is_critical(&outcome.request))
    {
        let (served, all) = callers.entry(outcome.request.caller).or_default();
        (*served, *all) = (*served + u32::from(outcome.latency.is_some()), *all + 1);
    }

    let share = |which: fn(&(u32, u32)) -> bool| {
        callers.values().copied().filter(which).count() as f64 / callers.len() as f64
    };

    // A quarter of the requests pass. By chance, next to no caller would have all of its ten
    // served.
    at_least(share(|(served, all)| served == all), 0.12, "served in full");
    at_least(share(|(served, _)| *served == 0), 0.55, "refused in full");
}

#[test]
fn a_single_caller_gets_the_capacity() {
    let run = Model {
        request: |_, random| Request {
            caller: 1,
            ..Request::usual(0.05, random)
        },
        ..Model::default()
    }
    .run();
    at_least(run.goodput(14.0..24.0, IN_TIME) / CAPACITY, 0.9, "one node");
}

#[test]
fn a_caller_that_floods_does_not_take_the_places_of_others() {
    let request = |at: f64, random: &mut region_model::Random| Request {
        caller: if (12.0..24.0).contains(&at) && random.below(6) > 0 {
            5_000
        } else {
            random.below(50)
        },
        ..Request::usual(0.05, random)
    };

    for_each_size(
        || Model {
            request,
            ..Model::default()
        },
        |run, about| {
            at_least(
                run.share_good(14.0..24.0, IN_TIME, |request| request.caller != 5_000),
                0.95,
                about,
            )
        },
    );
}

#[test]
fn without_the_line_overload_is_noticed_and_nothing_is_refused() {
    for policy in [
        None,
        Some(OverloadPolicy {
            mode: LimitMode::Shadow,
            latency: None,
        }),
    ] {
        let run = Model {
            policy,
            seconds: 80.0,
            ..Model::default()
        }
        .run();
        assert_eq!(
            (run.share_refused(), run.status.episodes),
            (0.0, 1),
            "{policy:?}"
        );
        assert!(
            run.status
                .decision
                .is_some_and(|decision| decision.limit.is_none()),
            "{policy:?}: it is over"
        );
    }
}
