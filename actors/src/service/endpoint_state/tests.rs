use super::*;
use crate::service::{
    breaker::tests::{breaker, outlier},
    verdict::{EndpointFailure, EndpointVerdict},
};
use config::Ratio;
use proptest::prelude::*;

pub(crate) fn epoch() -> Instant {
    #[expect(
        clippy::disallowed_methods,
        reason = "an Instant has no other beginning"
    )]
    Instant::now()
}

/// Each event is `at latency` in milliseconds, with `!` for a failure and `-` for no request.
/// Expected is the average after each, in milliseconds.
fn check(events: &str, expected: &str) {
    let epoch = epoch();
    let load = Arc::new(EndpointState::new(epoch));
    let averages: Vec<String> = events
        .split(", ")
        .map(|event| {
            let (at, latency) = event.split_once(' ').expect("an event is two numbers");
            let at =
                epoch + Duration::from_millis(1_000_000 + at.parse::<u64>().expect("milliseconds"));
            let failed = latency.ends_with('!');
            let latency = latency.trim_end_matches('!');
            if latency != "-" {
                let flight = load.force_admit(
                    at - Duration::from_millis(latency.parse().expect("milliseconds")),
                );
                if failed {
                    flight.record_failure(EndpointFailure::Reset, at)
                } else {
                    flight.record_response(200, at)
                }
            }

            load.latency(at)
                .as_secs_f64()
                .mul_add(1_000.0, 0.5)
                .floor()
                .to_string()
        })
        .collect();
    assert_eq!(averages.join(" "), expected, "{events}");
    assert_eq!(load.in_flight(), 0);
}

#[test]
fn a_request_that_is_given_up_can_only_raise_the_latency() {
    let epoch = epoch();
    let (load, at) = (Arc::new(EndpointState::new(epoch)), |millis| {
        epoch + Duration::from_millis(millis)
    });
    load.force_admit(at(0)).record_abandoned(at(200));
    load.force_admit(at(199)).record_abandoned(at(200));
    assert_eq!(load.latency(at(200)), Duration::from_millis(200));
    assert_eq!(
        (load.request_counts().outcomes(), load.is_failing()),
        (0, false)
    );
}

#[test]
fn a_higher_latency_counts_at_once_and_lower_ones_slowly() {
    check(
        "0 10, 0 100, 0 10, 1000 10, 11000 10, 60000 10",
        "10 100 100 91 40 10",
    );
}

#[test]
fn the_average_falls_without_requests() {
    check("0 -, 0 100, 10000 -, 30000 -, 90000 -", "0 100 37 5 0");
}

#[test]
fn each_failure_in_a_row_doubles_the_average() {
    check("0 20, 0 0!, 0 1!, 0 0!", "20 40 80 160");
    check("0 1, 0 0!, 0 0!, 60000 1", "1 10 20 1");
    check(
        "0 3000!, 0 0!, 0 0!, 0 30000!, 0 0!",
        "3000 6000 10000 30000 30000",
    );
}

#[test]
fn a_request_with_an_older_time_does_not_reset_the_average() {
    check("5000 100, 0 50, 5000 -", "100 100 100");
}

#[test]
fn a_request_is_in_flight_until_it_is_dropped() {
    let now = epoch();
    let load = Arc::new(EndpointState::new(now));
    let flights = [load.force_admit(now), load.force_admit(now)];
    flights[0].record_response(200, now + Duration::from_millis(5));
    assert_eq!((load.in_flight(), load.picks()), (2, 2));

    drop(flights);
    assert_eq!((load.in_flight(), load.picks()), (0, 2));
}

#[test]
fn an_endpoint_without_a_reply_gets_one_request_at_first() {
    let now = epoch();
    let load = Arc::new(EndpointState::new(now));
    assert_eq!(load.cost(1.0, now), 0.0);
    let _flight = load.force_admit(now);
    assert_eq!(load.cost(1.0, now), 2e9);
    assert_eq!(load.cost(2.0, now), 1.5e9);
}

#[test]
fn a_second_after_a_failure_one_request_tests_the_endpoint() {
    let start = epoch();
    let at = |millis| start + Duration::from_millis(millis);
    let load = Arc::new(EndpointState::new(start));
    load.force_admit(at(0))
        .record_failure(EndpointFailure::Reset, at(500));
    assert!(load.cost(1.0, at(1_499)) > 0.0, "it is too soon");
    assert_eq!(load.cost(1.0, at(1_500)), 0.0);

    let flight = load.force_admit(at(1_500));
    assert!(
        flight.is_trial() && load.cost(1.0, at(1_500)) > 0.0,
        "one is enough"
    );

    flight.record_response(200, at(1_502));
    assert_eq!(
        (load.latency(at(1_502)), load.is_failing()),
        (Duration::from_millis(2), false)
    );
    assert!(!load.force_admit(at(3_000)).is_trial());
}

#[test]
fn a_load_has_its_cache_lines_to_itself_and_requests_write_one() {
    assert_eq!(
        (size_of::<EndpointState>(), align_of::<EndpointState>()),
        (192, 64)
    );
    assert_eq!((size_of::<HotFields>(), size_of::<ColdFields>()), (64, 128));
}

/// Five endpoints of one service, whose ejections have no jitter.
struct LoadFixture {
    loads: Vec<Arc<EndpointState>>,
    breaker: Arc<Breaker>,
    start: Instant,
}

impl LoadFixture {
    fn new(policy: config::BreakerPolicy) -> Self {
        let start = epoch();
        let policy_of_outliers = config::OutlierPolicy {
            max_ejection_time_jitter: Ratio(0.0),
            ..outlier()
        };
        let breaker = Arc::new(Breaker::new(&policy, Some(&policy_of_outliers)));
        breaker.set_endpoints(5, Ratio(0.5));

        let loads = (0..5)
            .map(|_| Arc::new(EndpointState::with_breaker(Arc::clone(&breaker), start)))
            .collect();

        Self {
            loads,
            breaker,
            start,
        }
    }

    fn at(&self, millis: u64) -> Instant {
        self.start + Duration::from_millis(millis)
    }

    /// Sends requests that end at once: `.` succeeds, `5` and `g` get the status 500 and 503, `c`,
    /// `t` and `r` are a failed connection, a timeout and a reset.
    fn send(&self, endpoint: usize, outcomes: &str, millis: u64) {
        let now = self.at(millis);
        for outcome in outcomes.chars() {
            let flight = self.loads[endpoint].force_admit(now);
            match outcome {
                '.' => flight.record_response(200, now),
                '5' => flight.record_response(500, now),
                'g' => flight.record_response(503, now),
                'c' => flight.record_failure(EndpointFailure::Connect, now),
                't' => flight.record_failure(EndpointFailure::Timeout, now),
                _ => flight.record_failure(EndpointFailure::Reset, now),
            }
        }
    }

    fn verdict(&self, endpoint: usize, millis: u64) -> EndpointVerdict {
        self.loads[endpoint].verdict(self.at(millis))
    }

    /// Sends as many requests as may test a half-open endpoint, all with the same outcome.
    fn send_tests(&self, endpoint: usize, well: bool, millis: u64) {
        let flights: Vec<InFlightRequest> = (0..3)
            .map(|_| {
                self.loads[endpoint]
                    .admit(self.at(millis))
                    .expect("it is half-open")
            })
            .collect();

        for flight in flights {
            if well {
                flight.record_response(200, self.at(millis))
            } else {
                flight.record_failure(EndpointFailure::Timeout, self.at(millis))
            }
        }
    }
}

#[test]
fn a_silent_endpoint_is_ejected_and_callers_that_give_up_count_against_it_until_it_responds() {
    let service = LoadFixture::new(breaker());
    let (load, now) = (&service.loads[0], service.at(100));
    load.record_silence(now);
    assert_eq!(service.verdict(0, 100), EndpointVerdict::Ejected);

    load.force_admit(now).record_abandoned(now);
    load.force_admit(now).record_response(200, now);
    load.force_admit(now).record_abandoned(now);
    assert_eq!(load.request_counts().timeouts, 1);
}

#[test]
fn a_run_of_failures_ejects_an_endpoint_until_a_test_succeeds() {
    let service = LoadFixture::new(breaker());
    let load = &service.loads[0];
    service.send(0, "5555.5555", 100);
    assert_eq!(
        service.verdict(0, 100),
        EndpointVerdict::Healthy,
        "a success starts the count again"
    );

    service.send(0, "5", 100);
    assert_eq!(
        (service.verdict(0, 100), load.verdict_reason()),
        (
            EndpointVerdict::Ejected,
            Some(VerdictReason::Consecutive5xx)
        )
    );
    assert!(!load.is_eligible(service.at(5_099)) && load.is_eligible(service.at(5_100)));
    assert_eq!(service.verdict(0, 5_100), EndpointVerdict::HalfOpen);
    assert_eq!(load.cost(1.0, service.at(5_100)), 0.0, "a test is wanted");

    service.send_tests(0, true, 5_200);
    assert_eq!(
        (
            service.verdict(0, 5_200),
            load.verdict_reason(),
            service.breaker.endpoints_out()
        ),
        (EndpointVerdict::Healthy, None, 0)
    );
    assert!(
        load.latency(service.at(5_200)) < Duration::from_millis(1),
        "the latency of failures is forgotten"
    );
    assert_eq!(
        load.in_rotation_for(service.at(6_300))
            .map(|time| time.as_secs()),
        Some(1)
    );
    assert_eq!(service.loads[1].in_rotation_for(service.at(6_300)), None);
}

#[test]
fn each_failed_test_prolongs_the_ejection() {
    let service = LoadFixture::new(breaker());
    service.send(0, "ttttt", 0);
    let mut now = 0;
    for times in 1..=70 {
        let out = service.loads[0]
            .out_for(service.at(now))
            .expect("it is out")
            .as_millis() as u64;
        assert_eq!(out, (5_000 * times).min(300_000), "time {times}");

        now += out;
        service.loads[0]
            .admit(service.at(now))
            .expect("it is half-open")
            .record_failure(EndpointFailure::Timeout, service.at(now));
    }
}

#[test]
fn repeated_ejections_are_longer_until_they_are_forgotten() {
    let service = LoadFixture::new(breaker());
    let ejected_at = |millis: u64| {
        service.send(0, "rrrrr", millis);
        let out = service.loads[0]
            .out_for(service.at(millis))
            .expect("it is out")
            .as_millis() as u64;
        service.send_tests(0, true, millis + out);
        out
    };

    assert_eq!(
        [
            ejected_at(0),
            ejected_at(6_000),
            ejected_at(17_000),
            ejected_at(33_000)
        ],
        [5_000, 10_000, 15_000, 20_000]
    );

    // It came back at 53 s. Every ten seconds from then on remove one ejection from the count.
    assert_eq!(ejected_at(53_000 + 40_000), 5_000);
}

#[test]
fn a_test_that_a_reload_shortens_ends_with_the_next_success() {
    let service = LoadFixture::new(config::BreakerPolicy {
        half_open: 6,
        ..breaker()
    });
    service.send(0, "55555", 0);
    service.send_tests(0, true, 5_200);
    assert_eq!(
        service.verdict(0, 5_300),
        EndpointVerdict::HalfOpen,
        "three of six have passed"
    );

    service.breaker.reconfigure(
        &config::BreakerPolicy {
            half_open: 2,
            ..breaker()
        },
        Some(&outlier()),
    );
    assert!(service.loads[0].is_eligible(service.at(5_400)));

    service.loads[0]
        .admit(service.at(5_400))
        .expect("one more test is allowed")
        .record_response(200, service.at(5_400));
    assert_eq!(service.verdict(0, 5_400), EndpointVerdict::Healthy);
}

#[test]
fn earlier_requests_do_not_count_for_a_test() {
    let service = LoadFixture::new(breaker());
    let load = &service.loads[0];
    let early: Vec<InFlightRequest> = (0..12)
        .map(|_| load.admit(service.at(0)).expect("it is in"))
        .collect();
    service.send(0, "ttttt", 100);

    let trial = load.admit(service.at(5_100)).expect("it is half-open");
    for (at, flight) in early.iter().enumerate() {
        if at % 2 == 0 {
            flight.record_failure(EndpointFailure::Timeout, service.at(5_200))
        } else {
            flight.record_response(200, service.at(5_200))
        }
    }

    assert_eq!(service.verdict(0, 5_200), EndpointVerdict::HalfOpen);
    trial.record_failure(EndpointFailure::Timeout, service.at(5_600));
    assert_eq!(service.verdict(0, 5_600), EndpointVerdict::Ejected);
}

#[test]
fn a_half_open_endpoint_counts_for_its_level() {
    let service = LoadFixture::new(breaker());
    let load = &service.loads[0];
    service.send(0, "ttttt", 0);
    let (before, now) = (service.at(4_999), service.at(5_000));
    assert!(!load.is_serving(before) && load.is_serving(now));

    let flights: Vec<InFlightRequest> = (0..3)
        .map(|_| load.admit(now).expect("it is half-open"))
        .collect();
    assert!(
        !load.is_eligible(now) && load.is_serving(now),
        "all places for tests are taken, and the endpoint still counts"
    );

    for flight in flights {
        flight.record_failure(EndpointFailure::Timeout, now);
    }
    assert!(!load.is_serving(now));
}

#[test]
fn a_test_whose_caller_leaves_releases_its_place() {
    let service = LoadFixture::new(breaker());
    let load = &service.loads[0];
    service.send(0, "ttttt", 0);

    let now = service.at(5_000);
    let flights: Vec<InFlightRequest> = (0..3)
        .map(|_| load.admit(now).expect("it is half-open"))
        .collect();
    assert_eq!(load.admit(now).map(drop), Err(BreakerRefusal::HalfOpen));
    assert!(!load.is_eligible(now));

    drop(flights);
    assert!(load.is_eligible(now));
    service.send_tests(0, true, 5_000);
    assert_eq!(service.verdict(0, 5_000), EndpointVerdict::Healthy);
}

#[test]
fn no_more_than_half_are_out_and_never_the_last_one() {
    let service = LoadFixture::new(breaker());
    for endpoint in 0..5 {
        service.send(endpoint, "5555555", 0);
    }

    assert_eq!(
        (
            service.breaker.endpoints_out(),
            service.breaker.endpoints_out_max()
        ),
        (2, 2)
    );
    assert_eq!(
        (service.verdict(1, 0), service.verdict(2, 0)),
        (EndpointVerdict::Ejected, EndpointVerdict::Healthy)
    );

    // When a place becomes free, the next endpoint that fails takes it.
    service.send_tests(0, true, 5_000);
    service.send(3, "5", 5_000);
    assert_eq!(service.verdict(3, 5_000), EndpointVerdict::Ejected);

    service.breaker.set_endpoints(1, Ratio(0.5));
    assert_eq!(service.breaker.endpoints_out_max(), 0);
}

#[test]
fn an_endpoint_that_cannot_be_connected_to_is_out_even_if_it_is_the_last() {
    let service = LoadFixture::new(breaker());
    for endpoint in 0..5 {
        service.send(endpoint, "ccccc", 0);
    }

    assert_eq!(service.breaker.endpoints_out(), 5);
    assert!(
        service
            .loads
            .iter()
            .all(|load| load.admit(service.at(1)).is_ok()),
        "without a better endpoint it still gets requests"
    );
}

#[test]
fn unhealthy_endpoints_take_places_and_keep_what_happened_to_them() {
    let service = LoadFixture::new(breaker());
    service.loads[0].set_healthy(false, service.at(0));
    service.loads[1].set_draining(true, service.at(0));
    service.loads[3].set_healthy(false, service.at(0));
    service.send(2, "55555", 0);

    assert_eq!(
        (service.breaker.endpoints_out(), service.verdict(2, 0)),
        (2, EndpointVerdict::Healthy)
    );
    assert_eq!(
        (
            service.loads[0].verdict_reason(),
            service.loads[1].verdict_reason()
        ),
        (
            Some(VerdictReason::Probes),
            Some(VerdictReason::DrainByHand)
        )
    );

    service.send(0, "55555", 0);
    service.loads[0].set_healthy(true, service.at(1_000));
    assert_eq!(
        (service.verdict(0, 1_000), service.breaker.endpoints_out()),
        (EndpointVerdict::Ejected, 2)
    );

    service.loads[1].set_draining(false, service.at(1_000));
    assert_eq!(
        (service.verdict(1, 1_000), service.breaker.endpoints_out()),
        (EndpointVerdict::Healthy, 2),
        "a draining endpoint takes no place"
    );
}

#[test]
fn removed_endpoints_take_no_place() {
    let service = LoadFixture::new(breaker());
    service.send(0, "55555", 0);
    service.send(1, "55555", 0);
    service.loads[0].retire();
    assert_eq!(service.breaker.endpoints_out(), 1);

    service.loads[0].restore(service.at(1));
    service.send(0, "55555", 1);
    assert_eq!(
        service.breaker.endpoints_out(),
        1,
        "failures after its removal take no place either"
    );

    service.loads[0].mark_new(service.at(2));
    assert_eq!(service.breaker.endpoints_out(), 2);

    let LoadFixture { loads, breaker, .. } = service;
    drop(loads);
    assert_eq!(breaker.endpoints_out(), 0);
}

#[test]
fn a_breaker_opens_by_its_error_ratio_and_admits_nothing() {
    let errors = config::ErrorRatePolicy {
        ratio: Ratio(0.5),
        window: Duration::from_secs(10),
        min_requests: 10,
        open: Duration::from_secs(1),
        open_max: Duration::from_secs(4),
    };
    let service = LoadFixture::new(config::BreakerPolicy {
        errors: Some(errors),
        ..breaker()
    });

    let load = &service.loads[0];
    service.send(0, ".5.5.5.5.", 0);
    assert_eq!(
        service.verdict(0, 0),
        EndpointVerdict::Healthy,
        "ten requests are needed to judge"
    );

    service.send(0, "5", 0);
    assert_eq!(
        (service.verdict(0, 0), load.verdict_reason()),
        (EndpointVerdict::Open, Some(VerdictReason::ErrorRatio))
    );
    assert_eq!(
        load.admit(service.at(0)).map(drop),
        Err(BreakerRefusal::Open)
    );

    let mut now = 0;
    for least in [1_000, 2_000, 4_000, 4_000] {
        let out = load
            .out_for(service.at(now))
            .expect("it is open")
            .as_millis() as u64;
        assert!((least..=least * 11 / 10).contains(&out), "{out}");

        now += out;
        load.admit(service.at(now))
            .expect("it is half-open")
            .record_response(500, service.at(now));
    }

    now += 4_400;
    service.send_tests(0, true, now);
    assert_eq!(service.verdict(0, now), EndpointVerdict::Healthy);

    service.send(0, "5555", now);
    assert_eq!(
        service.verdict(0, now),
        EndpointVerdict::Healthy,
        "the window began anew"
    );
}

#[test]
fn an_endpoint_has_a_maximum_of_requests_in_flight() {
    let service = LoadFixture::new(config::BreakerPolicy {
        max_requests_per_endpoint: Some(2),
        ..breaker()
    });
    let load = &service.loads[0];
    let flights = [
        load.admit(service.at(0)).expect("there is room"),
        load.admit(service.at(0)).expect("there is room"),
    ];

    assert_eq!(
        load.admit(service.at(0)).map(drop),
        Err(BreakerRefusal::EndpointFull)
    );
    assert_eq!((load.in_flight(), load.picks()), (2, 2));

    drop(flights);
    assert!(load.admit(service.at(0)).is_ok());
}

#[test]
fn outcomes_are_counted_by_kind() {
    let service = LoadFixture::new(breaker());
    service.send(0, "..5.g.c.t.r.", 0);

    let counts_by_kind = service.loads[0].request_counts();
    let counts = [
        counts_by_kind.server_errors,
        counts_by_kind.gateway_failures,
        counts_by_kind.connects,
        counts_by_kind.timeouts,
        counts_by_kind.resets,
    ];
    assert_eq!(
        (counts_by_kind.picks, counts_by_kind.successes, counts),
        (12, 7, [1; 5])
    );
    assert_eq!(
        service.loads[0].last_failure(service.at(2_000)),
        Some((EndpointFailure::Reset, Duration::from_secs(2)))
    );
    assert_eq!(service.loads[1].last_failure(service.at(2_000)), None);
}

#[test]
fn a_half_open_endpoint_admits_exactly_its_number_of_tests() {
    for _ in 0..50 {
        let service = LoadFixture::new(breaker());
        service.send(0, "ttttt", 0);
        let (load, now) = (&service.loads[0], service.at(5_000));
        let admitted: usize = std::thread::scope(|scope| {
            let ask = || {
                scope.spawn(|| {
                    (0..20)
                        .filter_map(|_| load.admit(now).ok())
                        .collect::<Vec<InFlightRequest>>()
                })
            };

            let askers: Vec<_> = (0..4).map(|_| ask()).collect();
            let flights: Vec<Vec<InFlightRequest>> = askers
                .into_iter()
                .map(|asker| asker.join().expect("no thread panics"))
                .collect();
            flights.iter().map(Vec::len).sum()
        });
        assert_eq!(admitted, 3);
    }
}

#[test]
fn places_stay_correct_under_concurrent_ejections() {
    let service = LoadFixture::new(breaker());
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let service = &service;
            scope.spawn(move || {
                for round in 0..2_000u64 {
                    let (endpoint, now) = ((round as usize + thread) % 5, round * 3);
                    service.send(endpoint, if round % 3 == 0 { "." } else { "55555" }, now);
                    service.loads[endpoint].restore(service.at(now));
                    assert!(service.breaker.endpoints_out() <= service.breaker.endpoints_out_max());
                }
            });
        }
    });

    let out = service
        .loads
        .iter()
        .filter(|load| load.verdict(service.at(0)) != EndpointVerdict::Healthy)
        .count();
    assert_eq!(service.breaker.endpoints_out() as usize, out);

    for load in &service.loads {
        load.restore(service.at(0));
    }
    assert_eq!(service.breaker.endpoints_out(), 0);
}

proptest! {
    #[test]
    fn failed_requests_never_eject_more_than_allowed(
        endpoints in 1..8usize,
        share in 0..=100u32,
        min_healthy in 0..4u32,
        panic in 0..=100u32,
        events in prop::collection::vec(
            (0..8usize, "[.5gtr]{1,6}", 0..4_000u64, any::<bool>()),
            1..120,
        ),
    ) {
        let start = epoch();
        let policy = config::OutlierPolicy {
            max_ejection_percent: Ratio(f64::from(share) / 100.0),
            min_healthy,
            ..outlier()
        };
        let shared = Arc::new(Breaker::new(&breaker(), Some(&policy)));
        shared.set_endpoints(endpoints, Ratio(f64::from(panic) / 100.0));

        let loads: Vec<_> = (0..endpoints)
            .map(|_| Arc::new(EndpointState::with_breaker(Arc::clone(&shared), start)))
            .collect();
        let service = LoadFixture {
            loads,
            breaker: shared,
            start,
        };

        let mut now = 0;
        for (endpoint, outcomes, step, asks) in events {
            now += step;
            let endpoint = endpoint % endpoints;
            if asks && let Ok(flight) = service.loads[endpoint].admit(service.at(now)) {
                if outcomes.starts_with('.') {
                    flight.record_response(200, service.at(now))
                } else {
                    flight.record_failure(EndpointFailure::Reset, service.at(now))
                }
            }

            service.send(endpoint, &outcomes, now);
            let out = service
                .loads
                .iter()
                .filter(|load| load.verdict(service.at(now)) != EndpointVerdict::Healthy)
                .count();
            prop_assert_eq!(out, service.breaker.endpoints_out() as usize);
            prop_assert!(out * 100 <= endpoints * share as usize);
            prop_assert!(out == 0 || endpoints - out >= min_healthy as usize);
            prop_assert!(out == 0 || (endpoints - out) * 100 >= endpoints * panic as usize);
        }

        prop_assert!(service.loads.iter().all(|load| load.in_flight() == 0));
    }
}

#[test]
fn replies_that_break_off_after_their_head_are_failures() {
    let service = LoadFixture::new(breaker());
    let (load, now) = (&service.loads[0], service.at(0));
    for broken in 1..=5 {
        assert_eq!(
            service.verdict(0, 0),
            EndpointVerdict::Healthy,
            "after {} of them",
            broken - 1
        );

        let flight = load.force_admit(now);
        flight.record_response(200, now);
        flight.record_failure(EndpointFailure::Reset, now);
    }

    assert_eq!(service.verdict(0, 0), EndpointVerdict::Ejected);
    assert_eq!(
        (
            load.request_counts().successes,
            load.request_counts().resets
        ),
        (0, 5)
    );

    // A complete reply in between ends the run.
    for at in 0..9 {
        let flight = service.loads[1].force_admit(now);
        flight.record_response(200, now);
        if at != 4 {
            flight.record_failure(EndpointFailure::Reset, now);
        }
    }

    assert_eq!(service.verdict(1, 0), EndpointVerdict::Healthy);
}

#[test]
fn operators_see_the_time_that_requests_took_without_the_penalty_for_failures() {
    let epoch = epoch();
    let (load, at) = (Arc::new(EndpointState::new(epoch)), |millis| {
        epoch + Duration::from_millis(millis)
    });
    for turn in 0..20 {
        load.force_admit(at(turn * 10))
            .record_response(500, at(turn * 10 + 2));
    }

    assert!(load.latency(at(192)) > Duration::from_secs(9));
    assert_eq!(
        load.measured_latency(at(192))
            .as_secs_f64()
            .mul_add(1e3, 0.5) as u64,
        2
    );

    for turn in 1..200 {
        load.force_admit(at(turn * 1_000))
            .record_response(200, at(turn * 1_000 + 3));
    }

    assert_eq!(
        load.measured_latency(at(199_003)),
        load.latency(at(199_003)),
        "the penalty has passed"
    );
}
