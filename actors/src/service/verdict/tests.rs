use super::*;
use crate::service::{
    breaker::tests::{breaker, outlier},
    endpoint_state::tests::epoch,
};
use config::Ratio;
use serde_json::json;
use strum::VariantArray;

type NamedLoads = Vec<(Arc<str>, Arc<EndpointState>)>;

fn service(names: &[&str], now: Instant) -> (Arc<Breaker>, NamedLoads) {
    let policy = config::OutlierPolicy {
        max_ejection_time_jitter: Ratio(0.0),
        ..outlier()
    };
    let shared = Arc::new(Breaker::new(&breaker(), Some(&policy)));
    shared.set_endpoints(names.len(), Ratio(0.5));

    let endpoints = names
        .iter()
        .map(|name| {
            (
                Arc::from(*name),
                Arc::new(EndpointState::with_breaker(Arc::clone(&shared), now)),
            )
        })
        .collect();

    (shared, endpoints)
}

fn read(
    breaker: &Breaker,
    endpoints: &[(Arc<str>, Arc<EndpointState>)],
    now: Instant,
) -> ServiceReport {
    ServiceReport::read(
        breaker,
        endpoints.iter().map(|(name, load)| (name, &**load)),
        now,
    )
}

#[test]
fn a_report_is_sorted_by_name_and_contains_the_reasons() {
    let start = epoch();
    let (shared, endpoints) = service(&["b:2", "a:1"], start);
    for _ in 0..5 {
        endpoints[0]
            .1
            .force_admit(start)
            .record_response(503, start);
    }

    let now = start + Duration::from_secs(2);
    let shown = serde_json::to_value(read(&shared, &endpoints, now)).expect("verdicts are JSON");
    let none = json!({
        "picks": 0,
        "successes": 0,
        "server_errors": 0,
        "gateway_failures": 0,
        "connects": 0,
        "timeouts": 0,
        "resets": 0,
    });

    let expected = json!({
        "out": 1,
        "out_max": 1,
        "endpoints": [
            {
                "endpoint": "a:1",
                "verdict": "healthy",
                "checked": false,
                "times_out": 0,
                "in_flight": 0,
                "requests": none,
            },
            {
                "endpoint": "b:2",
                "verdict": "ejected",
                "checked": true,
                "for_ms": 1_984,
                "why": "consecutive_gateway_failure",
                "tried_in_ms": 3_000,
                "times_out": 1,
                "last_error": { "what": "responded with 503", "age_ms": 2_000 },
                "in_flight": 0,
                "requests": {
                    "picks": 5,
                    "successes": 0,
                    "server_errors": 0,
                    "gateway_failures": 5,
                    "connects": 0,
                    "timeouts": 0,
                    "resets": 0,
                },
            },
        ],
    });

    // The age is accurate to 64 ms.
    let for_ms = shown["endpoints"][1]["for_ms"]
        .as_u64()
        .expect("it changed");
    assert!((1_900..=2_100).contains(&for_ms), "{for_ms}");

    let mut shown = shown;
    shown["endpoints"][1]["for_ms"] = json!(1_984);
    assert_eq!(shown, expected);
}

#[test]
fn reasons_and_failures_convert_to_numbers_and_back() {
    for &reason in VerdictReason::VARIANTS {
        assert_eq!(VerdictReason::from_number(reason as u32), Some(reason));
        assert_eq!(
            serde_json::to_value(reason).expect("a reason is JSON"),
            json!(reason.as_str())
        );
    }

    assert_eq!(VerdictReason::from_number(0), None);

    for failure in [
        EndpointFailure::Connect,
        EndpointFailure::Timeout,
        EndpointFailure::Reset,
        EndpointFailure::Status(500),
        EndpointFailure::Status(999),
        EndpointFailure::Grpc(GrpcFailure::Unknown),
        EndpointFailure::Grpc(GrpcFailure::DataLoss),
    ] {
        assert_eq!(
            PackedFailure::from_failure(failure).failure(),
            Some(failure)
        );
    }

    assert_eq!(PackedFailure(0).failure(), None);

    for &verdict in EndpointVerdict::VARIANTS {
        assert_eq!(
            serde_json::to_value(verdict).expect("a verdict is JSON"),
            json!(verdict.as_str())
        );
    }
}
