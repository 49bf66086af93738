//! Tests each invariant with one run that barely satisfies it and one that violates it.

use super::*;
use crate::{history::Id, scenarios::upstreams::plan::EndpointFaultKind};
use std::collections::BTreeMap;

const WELL: [&str; 5] = ["healthy"; 5];

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Endpoint 0 has a fault from 1 s to 5 s.
fn plan(kind: EndpointFaultKind) -> UpstreamsPlan {
    UpstreamsPlan::new(kind, 0, ms(1_000), ms(5_000))
}

fn pool(at: usize) -> String {
    format!(
        "root/services/shop/pool:{}.internal@10.0.0.{at}:9000",
        ENDPOINTS[at]
    )
}

fn poll(at: u64, verdicts: [&str; 5]) -> EndpointPoll {
    let actors = (0..ENDPOINTS.len())
        .map(|at| (pool(at), ("running".to_owned(), 0)))
        .collect();
    EndpointPoll {
        at: ms(at),
        verdicts: verdicts.map(str::to_owned).to_vec(),
        connections: vec![(1, 2); 5],
        actors,
    }
}

/// GETs that were answered at once: time and status.
fn asked(answers: impl IntoIterator<Item = (u64, u16)>) -> RunRecord {
    let mut record = RunRecord::default();
    for (number, (at, status)) in (0..).zip(answers) {
        let status = StatusCode::from_u16(status).expect("the case names a status");
        let exchange = Exchange {
            method: Method::GET,
            limited: false,
            echo: String::new(),
            asked: ms(at),
            answers: vec![(
                ms(at),
                RequestOutcome::Whole {
                    status,
                    id: None,
                    echo: String::new(),
                    again: None,
                },
            )],
            given_up: false,
            arrivals: 1,
            reused: 0,
            service_misbehaved: false,
            cut: false,
            crashed: false,
        };
        record.exchanges.insert(Id { caller: 0, number }, exchange);
    }

    record
}

#[track_caller]
fn check(
    record: &RunRecord,
    plan: &UpstreamsPlan,
    polls: Vec<EndpointPoll>,
    killed: Vec<(Duration, String, u64)>,
    broken: &[u32],
) {
    let findings = UpstreamsFindings { polls, killed };
    let violations = UpstreamsRecords {
        record,
        findings: &findings,
        plan,
    }
    .violations();
    let numbers: Vec<u32> = violations
        .iter()
        .map(|violation| violation.number)
        .collect();
    assert_eq!(numbers, broken, "{violations:?}");
}

#[track_caller]
fn check_looks(kind: EndpointFaultKind, mut polls: Vec<EndpointPoll>, broken: &[u32]) {
    polls.push(poll(20_000, WELL));
    check(&asked([]), &plan(kind), polls, Vec::new(), broken);
}

#[test]
fn a_failure_without_a_fault_is_found() {
    let served = || (0..98).map(|_| (2_000, 200));
    check(
        &asked(served().chain([(2_000, 502)])),
        &plan(EndpointFaultKind::Slow),
        vec![poll(0, WELL)],
        Vec::new(),
        &[],
    );

    check(
        &asked(served().chain([(500, 502)])),
        &plan(EndpointFaultKind::Slow),
        vec![poll(0, WELL)],
        Vec::new(),
        &[12],
    );
    check(
        &asked(served().chain([(11_001, 502)])),
        &plan(EndpointFaultKind::Slow),
        vec![poll(0, WELL)],
        Vec::new(),
        &[12],
    );
}

#[test]
fn more_failures_than_are_promised_are_found() {
    let served = |served| (0..served).map(|_| (2_000, 200));
    let failed = || [(2_000, 504), (2_000, 504)];
    check(
        &asked(served(98).chain(failed())),
        &plan(EndpointFaultKind::Slow),
        vec![poll(0, WELL)],
        Vec::new(),
        &[],
    );

    check(
        &asked(served(97).chain(failed())),
        &plan(EndpointFaultKind::Slow),
        vec![poll(0, WELL)],
        Vec::new(),
        &[13],
    );
}

#[test]
fn an_ejected_endpoint_without_a_fault_is_found() {
    check_looks(
        EndpointFaultKind::Slow,
        vec![
            poll(0, WELL),
            poll(
                2_000,
                ["ejected", "healthy", "healthy", "healthy", "healthy"],
            ),
        ],
        &[],
    );

    check_looks(
        EndpointFaultKind::Slow,
        vec![
            poll(0, WELL),
            poll(
                2_000,
                ["healthy", "ejected", "healthy", "healthy", "healthy"],
            ),
        ],
        &[14],
    );

    check_looks(
        EndpointFaultKind::Slow,
        vec![
            poll(0, WELL),
            poll(900, ["ejected", "healthy", "healthy", "healthy", "healthy"]),
        ],
        &[14],
    );
}

#[test]
fn too_few_remaining_endpoints_are_found() {
    // The other endpoints have no fault, which breaks another invariant.
    let three_out = ["ejected", "ejected", "ejected", "healthy", "healthy"];
    check_looks(
        EndpointFaultKind::Slow,
        vec![poll(0, WELL), poll(2_000, three_out)],
        &[14, 15],
    );

    let one_dead = ["unhealthy", "ejected", "ejected", "healthy", "healthy"];
    check_looks(
        EndpointFaultKind::Crash,
        vec![poll(0, WELL), poll(2_000, one_dead)],
        &[14],
    );
}

#[test]
fn an_unreachable_endpoint_that_stays_in_rotation_is_found() {
    check_looks(
        EndpointFaultKind::Cut,
        vec![poll(0, WELL), poll(2_000, WELL)],
        &[],
    );
    check_looks(
        EndpointFaultKind::Cut,
        vec![poll(0, WELL), poll(4_000, WELL)],
        &[16],
    );

    // Probes do not notice a slow endpoint.
    check_looks(
        EndpointFaultKind::Slow,
        vec![poll(0, WELL), poll(4_000, WELL)],
        &[],
    );
}

#[test]
fn an_endpoint_that_does_not_recover_is_found() {
    let polls = |last| {
        vec![
            poll(0, WELL),
            poll(8_000, [last, "healthy", "healthy", "healthy", "healthy"]),
        ]
    };

    check(
        &asked([]),
        &plan(EndpointFaultKind::Slow),
        polls("healthy"),
        Vec::new(),
        &[],
    );
    check(
        &asked([]),
        &plan(EndpointFaultKind::Slow),
        polls("half_open"),
        Vec::new(),
        &[17],
    );
}

#[test]
fn an_actor_that_does_not_run_again_is_found() {
    let last = |change: fn(&mut BTreeMap<String, (String, u64)>)| {
        let mut last = poll(20_000, WELL);
        change(&mut last.actors);
        vec![poll(0, WELL), last]
    };

    let (killed, slow) = (
        || vec![(ms(2_000), pool(1), 0)],
        plan(EndpointFaultKind::Slow),
    );
    check(
        &asked([]),
        &slow,
        last(|actors| drop(actors.insert(pool(1), ("running".to_owned(), 1)))),
        killed(),
        &[],
    );
    check(&asked([]), &slow, last(|_| {}), killed(), &[18]);
    check(
        &asked([]),
        &slow,
        last(|actors| drop(actors.insert(pool(1), ("down".to_owned(), 1)))),
        killed(),
        &[18],
    );

    check(
        &asked([]),
        &slow,
        last(|actors| drop(actors.remove(&pool(1)))),
        Vec::new(),
        &[18],
    );
}

#[test]
fn a_run_without_polls_breaks_the_final_invariants() {
    check(
        &asked([]),
        &plan(EndpointFaultKind::Slow),
        Vec::new(),
        Vec::new(),
        &[17, 18, 39],
    );
}

#[test]
fn a_counted_connection_that_does_not_exist_is_found() {
    let mut last = poll(20_000, WELL);
    last.connections[3] = (3, 2);
    check(
        &asked([]),
        &plan(EndpointFaultKind::Crash),
        vec![last],
        Vec::new(),
        &[39],
    );
}
