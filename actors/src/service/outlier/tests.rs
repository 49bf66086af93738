use super::*;
use crate::service::{
    breaker::tests::{breaker, outlier},
    endpoint_state::tests::epoch,
};
use config::Ratio;
use proptest::prelude::*;

struct OutlierFixture {
    detector: OutlierDetector,
    loads: Vec<Arc<EndpointState>>,
    breaker: Arc<Breaker>,
    start: Instant,
}

impl OutlierFixture {
    fn new(policy: &OutlierPolicy, endpoints: usize) -> Self {
        let start = epoch();
        let shared = Arc::new(Breaker::new(&breaker(), Some(policy)));
        shared.set_endpoints(endpoints, Ratio(0.0));
        let loads: Vec<_> = (0..endpoints)
            .map(|_| Arc::new(EndpointState::with_breaker(Arc::clone(&shared), start)))
            .collect();
        let mut detector = OutlierDetector::new(Some(policy), Arc::clone(&shared), start);
        detector.set_endpoints(Self::named(&loads), start);

        Self {
            detector,
            loads,
            breaker: shared,
            start,
        }
    }

    fn named(loads: &[Arc<EndpointState>]) -> Vec<(Arc<str>, Arc<EndpointState>)> {
        loads
            .iter()
            .enumerate()
            .map(|(at, load)| (Arc::from(format!("e{at}")), Arc::clone(load)))
            .collect()
    }

    fn at(&self, seconds: u64) -> Instant {
        self.start + Duration::from_secs(seconds)
    }

    /// Sends `requests`, of which `failures` fail, spread evenly so that no run of failures ejects
    /// the endpoint.
    fn send(&self, endpoint: usize, requests: u32, failures: u32, now: Instant) {
        for request in 0..requests {
            let fails = u64::from(request + 1) * u64::from(failures) / u64::from(requests)
                > u64::from(request) * u64::from(failures) / u64::from(requests);
            self.loads[endpoint]
                .force_admit(now)
                .record_response(if fails { 500 } else { 200 }, now);
        }
    }

    fn out(&self, now: Instant) -> Vec<usize> {
        (0..self.loads.len())
            .filter(|at| self.loads[*at].verdict(now) == EndpointVerdict::Ejected)
            .collect()
    }
}

fn statistical() -> OutlierPolicy {
    OutlierPolicy {
        consecutive_5xx: 0,
        consecutive_gateway_failure: 0,
        consecutive_local_origin_failure: 0,
        ..outlier()
    }
}

/// `failures` among a hundred requests of each endpoint. Expected are the endpoints ejected at the
/// end of the interval.
#[track_caller]
fn check(policy: &OutlierPolicy, failures: &[u32], expected: &[usize]) {
    let mut service = OutlierFixture::new(policy, failures.len());
    for (at, failures) in failures.iter().enumerate() {
        service.send(at, 100, *failures, service.at(1));
    }

    assert_eq!(
        service.detector.expire(0, service.at(9)),
        0,
        "the interval is not over"
    );
    assert_eq!(service.detector.deadline(), Some(service.at(10)));
    assert_eq!(service.detector.expire(0, service.at(10)), expected.len());
    assert_eq!(service.out(service.at(10)), expected, "{failures:?}");
}

#[test]
fn an_endpoint_far_below_the_mean_is_ejected() {
    check(&statistical(), &[0, 0, 0, 0, 0, 60, 0, 0], &[5]);
    check(&statistical(), &[20, 22, 18, 20, 21, 80, 20, 20], &[5]);
    check(&statistical(), &[50, 50, 50, 50, 50, 50], &[]);
    check(
        &OutlierPolicy {
            success_rate_stdev_factor: 0,
            ..statistical()
        },
        &[0, 0, 0, 0, 0, 60, 0, 0],
        &[],
    );

    check(
        &OutlierPolicy {
            success_rate_stdev_factor: 1_000,
            ..statistical()
        },
        &[0, 0, 0, 45, 50],
        &[3, 4],
    );
}

#[test]
fn an_endpoint_slightly_below_the_mean_is_no_outlier() {
    check(&statistical(), &[0, 0, 0, 0, 0, 0, 0, 1], &[]);
    check(&statistical(), &[0, 0, 0, 0, 0, 0, 0, 5], &[]);
    check(&statistical(), &[0, 0, 0, 0, 0, 0, 0, 7], &[7]);
}

#[test]
fn too_few_requests_or_endpoints_decide_nothing() {
    check(&statistical(), &[0, 0, 0, 60], &[]);
    check(
        &OutlierPolicy {
            success_rate_request_volume: 101,
            ..statistical()
        },
        &[0, 0, 0, 0, 0, 60, 0, 0],
        &[],
    );
}

#[test]
fn a_large_share_of_failures_ejects_if_configured() {
    let policy = OutlierPolicy {
        failure_percentage_threshold: Some(Ratio(0.85)),
        success_rate_stdev_factor: 0,
        ..statistical()
    };
    check(&policy, &[84, 85, 100, 0, 0, 0], &[1, 2]);
    check(&policy, &[84, 85, 100, 0], &[]);
}

#[test]
fn the_worst_endpoints_are_ejected_first() {
    let policy = OutlierPolicy {
        failure_percentage_threshold: Some(Ratio(0.5)),
        success_rate_stdev_factor: 0,
        max_ejection_percent: Ratio(0.4),
        ..statistical()
    };
    check(&policy, &[60, 90, 70, 80, 0], &[1, 3]);
    check(&policy, &[60, 60, 60, 0, 0], &[0, 1]);
}

#[test]
fn an_interval_counts_only_its_own_requests() {
    let mut service = OutlierFixture::new(&statistical(), 6);
    for at in 0..6 {
        service.send(at, 100, if at == 0 { 30 } else { 25 }, service.at(1));
    }

    service.detector.expire(0, service.at(10));
    for at in 0..6 {
        service.send(at, 100, if at == 0 { 60 } else { 0 }, service.at(11));
    }

    service.detector.expire(0, service.at(20));
    assert_eq!(
        (
            service.out(service.at(20)),
            service.loads[0].verdict_reason()
        ),
        (vec![0], Some(VerdictReason::SuccessRate))
    );
}

#[test]
fn ejected_endpoints_are_not_compared() {
    let mut service = OutlierFixture::new(&statistical(), 9);
    service.loads[0].eject(VerdictReason::SuccessRate, 0, service.at(1));
    for at in 0..9 {
        service.send(
            at,
            100,
            [100, 40].get(at).copied().unwrap_or(0),
            service.at(1),
        );
    }

    service.detector.expire(0, service.at(10));
    assert_eq!(
        (
            service.loads[1].verdict_reason(),
            service.breaker.endpoints_out()
        ),
        (Some(VerdictReason::SuccessRate), 2)
    );
}

#[test]
fn passed_probes_end_an_ejection_and_a_test_follows() {
    let mut service = OutlierFixture::new(&outlier(), 6);
    let fails = |service: &OutlierFixture, now| {
        for _ in 0..5 {
            service.loads[0].force_admit(now).record_response(500, now);
        }
    };

    fails(&service, service.at(0));
    let probed = |service: &mut OutlierFixture, passed, seconds| {
        let now = service.at(seconds);
        service.detector.record_probe("e0", passed, 2, now)
    };

    assert_eq!(
        [(true, 1), (false, 2), (true, 3)].map(|(passed, at)| probed(&mut service, passed, at)),
        [false; 3]
    );
    assert!(probed(&mut service, true, 4));
    assert_eq!(
        service.loads[0].verdict(service.at(4)),
        EndpointVerdict::HalfOpen
    );

    // Its test fails. After the second ejection in a row twice as many probes have to pass.
    service.loads[0]
        .admit(service.at(4))
        .expect("it is half-open")
        .record_response(500, service.at(4));
    assert_eq!(
        [5, 6, 7].map(|at| probed(&mut service, true, at)),
        [false; 3]
    );
    assert!(probed(&mut service, true, 8));
    assert!(
        !service.detector.record_probe("e1", true, 1, service.at(8)),
        "the endpoint is not ejected"
    );
    assert!(
        !service
            .detector
            .record_probe("unknown", true, 1, service.at(8))
    );
}

#[test]
fn probes_end_no_ejection_if_the_policy_forbids_it() {
    let mut service = OutlierFixture::new(
        &OutlierPolicy {
            successful_active_health_check_uneject_host: false,
            ..outlier()
        },
        6,
    );

    for _ in 0..5 {
        service.loads[0]
            .force_admit(service.at(0))
            .record_response(500, service.at(0));
    }

    assert!(!service.detector.record_probe("e0", true, 1, service.at(1)));
    assert_eq!(
        service.loads[0].verdict(service.at(1)),
        EndpointVerdict::Ejected
    );
}

#[test]
fn the_maximum_holds_when_endpoints_are_removed() {
    let mut service = OutlierFixture::new(&outlier(), 6);
    for (at, load) in service.loads[..3].iter().enumerate() {
        let now = service.at(at as u64);
        for _ in 0..5 {
            load.force_admit(now).record_response(500, now);
        }
    }

    assert_eq!(service.out(service.at(3)), [0, 1, 2]);
    service.loads[4].retire();
    service.loads[5].retire();
    service.breaker.set_endpoints(4, Ratio(0.0));

    let (now, left) = (service.at(3), OutlierFixture::named(&service.loads[..4]));
    service.detector.set_endpoints(left, now);
    assert_eq!(
        service.out(now),
        [1, 2],
        "the one whose ejection would end first is restored"
    );
}

#[test]
fn nothing_is_compared_without_a_policy() {
    let start = epoch();
    let mut detector = OutlierDetector::new(None, Arc::new(Breaker::unlimited()), start);
    assert_eq!(
        (
            detector.deadline(),
            detector.expire(0, start + Duration::from_secs(100))
        ),
        (None, 0)
    );
}

proptest! {
    #[test]
    fn the_order_of_requests_in_an_interval_does_not_matter(
        failures in prop::collection::vec(0..=100u32, 5..10),
        order in any::<prop::sample::Index>(),
        random_bits: u64,
    ) {
        let policy = OutlierPolicy {
            failure_percentage_threshold: Some(Ratio(0.7)),
            ..statistical()
        };
        let ejected = |shift: usize, random_bits: u64| {
            let mut service = OutlierFixture::new(&policy, failures.len());
            let mut listed = OutlierFixture::named(&service.loads);
            listed.rotate_left(shift);

            let now = service.at(1);
            service.detector.set_endpoints(listed, now);
            for step in 0..failures.len() {
                let at = (step + shift) % failures.len();
                service.send(at, 100, failures[at], now);
            }

            service.detector.expire(random_bits, service.at(10));
            service.out(service.at(10))
        };

        let shift = order.index(failures.len());
        let out = ejected(shift, random_bits);
        prop_assert_eq!(&out, &ejected(0, 0));
        prop_assert!(out.len() * 2 <= failures.len(), "never more than half");
    }
}
