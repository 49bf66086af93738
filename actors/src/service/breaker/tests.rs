use super::*;
use crate::service::{
    Balancer, BalancerTarget, EndpointFailure, EndpointRank, EndpointVerdict,
    endpoint_state::tests::epoch,
};
use config::{BalancePolicy, Locality, SlowStart, SpreadPolicy};

/// The defaults of the configuration.
pub(crate) fn outlier() -> OutlierPolicy {
    OutlierPolicy {
        consecutive_5xx: 5,
        consecutive_gateway_failure: 5,
        consecutive_local_origin_failure: 5,
        interval: Duration::from_secs(10),
        base_ejection_time: Duration::from_secs(5),
        max_ejection_time: Duration::from_secs(300),
        max_ejection_time_jitter: Ratio(0.1),
        max_ejection_percent: Ratio(0.5),
        min_healthy: 1,
        success_rate_minimum_hosts: 5,
        success_rate_request_volume: 100,
        success_rate_stdev_factor: 1_900,
        failure_percentage_threshold: None,
        failure_percentage_minimum_hosts: 5,
        failure_percentage_request_volume: 50,
        successful_active_health_check_uneject_host: true,
    }
}

pub(crate) fn breaker() -> BreakerPolicy {
    BreakerPolicy {
        max_requests: None,
        max_requests_per_endpoint: None,
        max_waiting: 1_024,
        errors: None,
        half_open: 3,
    }
}

fn loads(breaker: &Arc<Breaker>, endpoints: usize, now: Instant) -> Vec<Arc<EndpointState>> {
    (0..endpoints)
        .map(|_| Arc::new(EndpointState::with_breaker(Arc::clone(breaker), now)))
        .collect()
}

/// How many of `endpoints` may be taken out because of failed requests.
#[track_caller]
fn check(endpoints: usize, share: f64, min_healthy: u32, panic: f64, expected: u32) {
    let policy = OutlierPolicy {
        max_ejection_percent: Ratio(share),
        min_healthy,
        ..outlier()
    };
    let service_breaker = Breaker::new(&breaker(), Some(&policy));
    service_breaker.set_endpoints(endpoints, Ratio(panic));
    assert_eq!(
        service_breaker.endpoints_out_max(),
        expected,
        "of {endpoints}, at most {share}, at least {min_healthy} in, panic below {panic}"
    );
}

#[test]
fn the_maximum_of_ejections_leaves_enough_endpoints() {
    check(0, 0.5, 1, 0.5, 0);
    check(1, 0.5, 1, 0.5, 0);
    check(2, 0.5, 1, 0.5, 1);
    check(3, 0.5, 1, 0.5, 1);
    check(4, 0.5, 1, 0.5, 2);
    check(5, 0.5, 1, 0.5, 2);
    check(5, 0.5, 4, 0.5, 1);
    check(5, 1.0, 1, 0.0, 4);
    check(5, 1.0, 0, 0.0, 5);
    check(10, 0.29, 1, 0.0, 2);
    check(10, 0.3, 1, 0.7, 3);
    check(10, 0.1, 1, 0.5, 1);
    check(9, 0.1, 1, 0.5, 0);
}

#[test]
fn permits_limit_requests_in_flight_and_waiting() {
    let service_breaker = Arc::new(Breaker::new(
        &BreakerPolicy {
            max_requests: Some(2),
            max_waiting: 1,
            ..breaker()
        },
        None,
    ));

    let permits = (
        service_breaker.acquire_request(),
        service_breaker.acquire_request(),
    );
    assert_eq!(
        service_breaker.acquire_request().map(drop),
        Err(BreakerRefusal::ServiceFull)
    );

    let waiting = service_breaker.acquire_waiting();
    assert_eq!(
        service_breaker.acquire_waiting().map(drop),
        Err(BreakerRefusal::WaitingFull)
    );
    assert_eq!(
        (service_breaker.in_flight(), service_breaker.waiting()),
        (2, 1)
    );

    drop((permits, waiting));
    assert_eq!(
        (service_breaker.in_flight(), service_breaker.waiting()),
        (0, 0)
    );
    assert!(service_breaker.acquire_request().is_ok() && service_breaker.acquire_waiting().is_ok());
}

#[test]
fn a_limit_that_is_added_and_removed_leaves_no_count_behind() {
    let service_breaker = Arc::new(Breaker::unlimited());
    let before = service_breaker.acquire_request();
    service_breaker.reconfigure(
        &BreakerPolicy {
            max_requests: Some(1),
            ..breaker()
        },
        None,
    );

    let permit = service_breaker.acquire_request();
    assert_eq!(
        service_breaker.acquire_request().map(drop),
        Err(BreakerRefusal::ServiceFull)
    );

    service_breaker.reconfigure(&breaker(), None);
    assert!(service_breaker.acquire_request().is_ok());
    drop((before, permit));
    assert_eq!(service_breaker.in_flight(), 0);
}

#[test]
fn a_request_finds_an_endpoint_that_admits_it() {
    let now = epoch();
    let service_breaker = Arc::new(Breaker::new(
        &BreakerPolicy {
            max_requests_per_endpoint: Some(1),
            ..breaker()
        },
        None,
    ));

    let loads = loads(&service_breaker, 3, now);
    let first_fresh = |tried: TriedEndpoints| (0..3).find(|at| !tried.contains(*at)).or(Some(0));
    let ask = || pick_and_admit(TriedEndpoints::default(), now, first_fresh, |at| &loads[at]);
    let flights: Vec<_> = (0..3)
        .map(|at| ask().inspect(|(picked, _)| assert_eq!(*picked, at)))
        .collect();
    assert_eq!(ask().map(drop), Err(BreakerRefusal::EndpointFull));

    drop(flights);
    assert!(ask().is_ok());
    assert_eq!(
        pick_and_admit(TriedEndpoints::default(), now, |_| None, |at| &loads[at]).map(drop),
        Err(BreakerRefusal::NoEndpoint)
    );
}

#[test]
fn without_a_better_endpoint_a_half_open_one_is_used_and_an_open_one_is_not() {
    let now = epoch();
    let errors = config::ErrorRatePolicy {
        ratio: Ratio(0.1),
        window: Duration::from_secs(1),
        min_requests: 1,
        open: Duration::from_secs(60),
        open_max: Duration::from_secs(60),
    };
    for (errors, expected) in [(None, None), (Some(errors), Some(BreakerRefusal::Open))] {
        let policy = OutlierPolicy {
            max_ejection_time_jitter: Ratio(0.0),
            ..outlier()
        };
        let service_breaker = Arc::new(Breaker::new(
            &BreakerPolicy {
                errors,
                ..breaker()
            },
            Some(&policy),
        ));

        let loads = loads(&service_breaker, 1, now);
        for _ in 0..5 {
            loads[0]
                .force_admit(now)
                .record_failure(EndpointFailure::Connect, now);
        }

        let later = now + Duration::from_secs(5);
        let flights: Vec<_> = (0..10)
            .map(|_| {
                pick_and_admit(
                    TriedEndpoints::default(),
                    later,
                    |_| Some(0),
                    |at| &loads[at],
                )
            })
            .collect();

        assert!(
            flights
                .iter()
                .all(|flight| flight.as_ref().err() == expected.as_ref()),
            "{flights:?}"
        );

        let on_trial = flights
            .iter()
            .flatten()
            .filter(|(_, flight)| flight.is_trial())
            .count();
        assert_eq!(on_trial, if expected.is_some() { 0 } else { 3 });
    }
}

/// A fault of an endpoint in the simulation.
#[derive(Clone, Copy, PartialEq, Debug)]
enum SimulatedFault {
    Killed,
    Stalled,
    Errs,
}

/// An attempt in flight in the simulation, with its end and its outcome.
struct SimulatedAttempt {
    ends: u64,
    endpoint: usize,
    flight: InFlightRequest,
    fault: Option<SimulatedFault>,
    tried: TriedEndpoints,
}

/// Sends two thousand requests a second to five endpoints, some of which fail for a while. Each
/// request has one retry, and no actor is involved. Returns the times in milliseconds at which
/// requests failed, and the number of requests to each endpoint in each second.
fn simulate(
    seconds: u64,
    faults: &[(usize, SimulatedFault, u64, u64)],
) -> (Vec<u64>, Vec<[u32; 5]>) {
    const FIRST_BYTE: u64 = 500;

    let start = epoch();
    let at = |millis: u64| start + Duration::from_millis(millis);
    let service_breaker = Arc::new(Breaker::new(&breaker(), Some(&outlier())));
    service_breaker.set_endpoints(5, Ratio(0.5));

    let loads = loads(&service_breaker, 5, start);
    let rank = EndpointRank {
        priority: 0,
        locality: Locality::Zone,
        is_region_degraded: false,
    };

    let slow_start = SlowStart {
        window: Duration::from_secs(30),
        weight_min: Ratio(0.1),
    };
    let spread = SpreadPolicy {
        panic_threshold: Ratio(0.5),
        slow_start,
        ignores_zones: false,
        spill: 1.4,
        hysteresis: Duration::from_secs(30),
    };

    let targets = loads
        .iter()
        .zip(1..)
        .map(|(load, id)| BalancerTarget {
            weight: 1,
            id,
            rank,
            drain: false,
            load: Arc::clone(load),
        })
        .collect();

    let balancer = Balancer::new(&BalancePolicy::PeakEwma, &spread, targets, start);
    let (mut failed, mut sent, mut open): (Vec<u64>, Vec<[u32; 5]>, Vec<SimulatedAttempt>) =
        (Vec::new(), Vec::new(), Vec::new());
    let mut random_bits = 1u64;
    for now in 0..seconds * 1_000 {
        sent.resize(now as usize / 1_000 + 1, [0; 5]);
        let fault_of = |endpoint: usize| {
            let hits = |(failing, _, from, until): &&(usize, SimulatedFault, u64, u64)| {
                *failing == endpoint && (*from..*until).contains(&now)
            };
            faults.iter().find(hits).map(|(_, fault, ..)| *fault)
        };

        let (ended, rest) = open
            .into_iter()
            .partition::<Vec<_>, _>(|attempt| attempt.ends <= now);
        open = rest;

        let mut retries = Vec::new();
        for attempt in ended {
            match attempt.fault {
                None => {
                    attempt.flight.record_response(200, at(now));
                    continue;
                }
                Some(SimulatedFault::Killed) => attempt
                    .flight
                    .record_failure(EndpointFailure::Connect, at(now)),
                Some(SimulatedFault::Stalled) => attempt
                    .flight
                    .record_failure(EndpointFailure::Timeout, at(now)),
                Some(SimulatedFault::Errs) => attempt.flight.record_response(500, at(now)),
            }

            if attempt.tried == TriedEndpoints::default() {
                retries.push(attempt.tried.with(attempt.endpoint))
            } else {
                failed.push(now)
            }
        }

        for tried in retries.into_iter().chain([TriedEndpoints::default(); 2]) {
            random_bits = random_bits
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let pick = |tried| balancer.pick(random_bits ^ random_bits >> 31, at(now), None, tried);
            let (endpoint, flight) =
                pick_and_admit(tried, at(now), pick, |at| &loads[at]).expect("nothing is bounded");
            sent[now as usize / 1_000][endpoint] += 1;

            let fault = fault_of(endpoint);
            let takes = if fault == Some(SimulatedFault::Stalled) {
                FIRST_BYTE
            } else {
                1 + random_bits % 3
            };

            open.push(SimulatedAttempt {
                ends: now + takes,
                endpoint,
                flight,
                fault,
                tried,
            });
        }
    }

    (failed, sent)
}

#[test]
fn requests_avoid_failing_endpoints_without_any_actor() {
    use SimulatedFault::{Errs, Killed, Stalled};

    let faults = [
        (0, Killed, 5_000, 15_000),
        (1, Stalled, 17_000, 27_000),
        (2, Errs, 29_000, 39_000),
        (3, Killed, 41_000, 51_000),
        (4, Stalled, 41_000, 51_000),
    ];
    let (failed, sent) = simulate(75, &faults);
    assert!(
        failed.len() <= 2 * 75,
        "more than one in a thousand requests failed: {failed:?}"
    );

    let within = |at: &u64| {
        faults
            .iter()
            .any(|(_, _, from, _)| (*from..from + 2_000).contains(at))
    };
    assert!(failed.iter().all(within), "{failed:?}");

    for (endpoint, _, from, until) in faults {
        for second in from / 1_000 + 2..until / 1_000 {
            assert!(
                sent[second as usize][endpoint] <= 5,
                "endpoint {endpoint} in second {second}: {:?}",
                sent[second as usize]
            );
        }
    }

    assert!(
        sent[74].iter().all(|requests| *requests > 200),
        "all endpoints are back: {:?}",
        sent[74]
    );
}

#[test]
fn an_endpoint_that_recovers_is_back_within_seconds() {
    for fault in [
        SimulatedFault::Killed,
        SimulatedFault::Stalled,
        SimulatedFault::Errs,
    ] {
        let (_, sent) = simulate(24, &[(2, fault, 2_000, 8_000)]);
        assert!(sent[23][2] > 200, "{fault:?}: {:?}", sent);
    }
}

#[test]
fn no_request_is_refused_if_all_endpoints_fail() {
    let faults: Vec<_> = (0..5)
        .map(|endpoint| (endpoint, SimulatedFault::Errs, 1_000, 4_000))
        .collect();
    let (failed, sent) = simulate(8, &faults);
    assert!(failed.iter().all(|at| (1_000..=4_100).contains(at)));
    assert!(
        sent.iter()
            .all(|second| second.iter().sum::<u32>() >= 2_000)
    );
}

#[test]
fn a_reload_without_ejection_restores_endpoints_at_once() {
    let now = epoch();
    let service_breaker = Arc::new(Breaker::new(&breaker(), Some(&outlier())));
    service_breaker.set_endpoints(2, Ratio(0.5));

    let loads = loads(&service_breaker, 2, now);
    for _ in 0..5 {
        loads[0]
            .force_admit(now)
            .record_failure(EndpointFailure::Reset, now);
    }

    assert_eq!(loads[0].verdict(now), EndpointVerdict::Ejected);
    service_breaker.reconfigure(&breaker(), None);
    service_breaker.set_endpoints(2, Ratio(0.5));
    for _ in 0..50 {
        loads[1]
            .force_admit(now)
            .record_failure(EndpointFailure::Connect, now);
    }

    assert_eq!(loads[1].verdict(now), EndpointVerdict::Healthy);
}
