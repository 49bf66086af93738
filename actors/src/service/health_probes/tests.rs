use super::*;
use crate::service::endpoint_state::tests::epoch;
use config::ProbeKind;
use proptest::prelude::*;

const EVEN: u64 = 1 << 63;

fn policy() -> HealthPolicy {
    HealthPolicy {
        probe: ProbeKind::Tcp,
        port: None,
        interval: Duration::from_secs(5),
        jitter: Ratio(0.1),
        timeout: Duration::from_secs(1),
        unhealthy: 3,
        healthy: 2,
    }
}

/// Sends the next probe and reports its outcome at once. Returns the change of the verdict, if any.
fn probe(health: &mut EndpointHealth, passed: bool) -> Option<HealthChange> {
    let now = health.deadline().expect("there is always a next probe");
    health.expire(now);
    let probe = health.take_due_probe().expect("it is due");
    health.observe(
        probe.number,
        passed.then_some(()).ok_or(ProbeError::Timeout),
        EVEN,
        now,
    )
}

/// `.` is a probe that passes and `x` one that fails. Expected is the verdict after each: `+` for
/// healthy, `-` for unhealthy.
#[track_caller]
fn check(outcomes: &str, expected: &str) {
    let mut health = EndpointHealth::new(policy(), true, EVEN, epoch());
    let shown: String = outcomes
        .chars()
        .map(|outcome| {
            let before = health.is_healthy();
            let turn = probe(&mut health, outcome == '.');
            assert_eq!(turn.is_some(), before != health.is_healthy());
            if health.is_healthy() { '+' } else { '-' }
        })
        .collect();
    assert_eq!(shown, expected, "{outcomes}");
}

#[test]
fn a_run_of_failed_probes_makes_unhealthy_and_a_run_of_passed_ones_healthy() {
    check("xxx", "++-");
    check("xxx..", "++--+");
    check("xxx.x.x..", "++------+");
}

#[test]
fn a_flapping_endpoint_keeps_its_verdict() {
    check("xx.xx.xx.x", "++++++++++");
    check("xxx.x.x.x.x", "++---------");
}

#[test]
fn an_endpoint_that_keeps_failing_has_to_pass_more_probes() {
    check("xxx..xxx..xxx", "++--+++------");
    check("xxx..xxx....xxx........", "++--+++----+++--------+");
}

#[test]
fn earlier_failures_are_forgotten_after_a_while() {
    let mut health = EndpointHealth::new(policy(), true, EVEN, epoch());
    let play = |health: &mut EndpointHealth, probes: u32, passed: bool| {
        for _ in 0..probes {
            probe(health, passed);
        }
    };

    let needed: Vec<u32> = (0..7)
        .map(|_| {
            play(&mut health, 3, false);
            let needed = health.passes_needed();
            play(&mut health, needed, true);
            assert!(health.is_healthy());
            needed
        })
        .collect();
    assert_eq!(needed, [2, 4, 8, 16, 32, 32, 32]);

    play(&mut health, 60, true);
    play(&mut health, 3, false);
    assert_eq!(health.passes_needed(), 2);
}

#[test]
fn more_nodes_probe_less_often_unless_a_probe_contradicts_the_verdict() {
    let mut health = EndpointHealth::new(policy(), true, EVEN, epoch());
    let wait = |health: &mut EndpointHealth, passed| {
        let before = health.deadline().expect("there is a next probe");
        probe(health, passed);
        (health.deadline().expect("there is a next probe") - before).as_secs()
    };
    assert_eq!(wait(&mut health, true), 5);

    health.set_nodes(3);
    assert_eq!(wait(&mut health, true), 15);

    health.set_nodes(500);
    assert_eq!(wait(&mut health, true), 50);
    assert_eq!(
        [false, false, false, false, true, true, true].map(|passed| wait(&mut health, passed)),
        [5, 5, 50, 50, 5, 50, 50]
    );

    health.set_nodes(0);
    assert_eq!(wait(&mut health, true), 5);
}

#[test]
fn a_probe_is_sent_once_and_its_outcome_counts_once() {
    let start = epoch();
    let mut health = EndpointHealth::new(policy(), true, 0, start);
    assert_eq!(health.take_due_probe(), None);

    health.expire(start);
    let first = health.take_due_probe().expect("the first is due at once");
    assert_eq!(health.take_due_probe(), None);

    health.observe(first.number, Err(ProbeError::Timeout), EVEN, start);
    for _ in 0..5 {
        assert_eq!(
            health.observe(first.number, Err(ProbeError::Timeout), EVEN, start),
            None
        );
    }

    assert_eq!(health.deadline(), Some(start + Duration::from_secs(5)));
}

#[test]
fn a_lost_probe_does_not_count() {
    let start = epoch();
    let mut health = EndpointHealth::new(
        HealthPolicy {
            unhealthy: 1,
            ..policy()
        },
        true,
        0,
        start,
    );
    health.expire(start);

    let lost = health.take_due_probe().expect("it is due");
    let later = start + Duration::from_secs(30);
    health.expire(later);

    let again = health.take_due_probe().expect("it is sent again");
    assert!(health.is_healthy());
    assert_eq!(
        health.observe(lost.number, Err(ProbeError::Timeout), EVEN, later),
        None,
        "outcomes of earlier probes are ignored"
    );
    assert_eq!(
        health.observe(again.number, Err(ProbeError::Timeout), EVEN, later),
        Some(HealthChange::BecameUnhealthy)
    );
    assert_eq!(
        (
            health.since(),
            health.last_error(later).map(|error| error.what.to_string())
        ),
        (later, Some("timed out".into()))
    );
}

#[test]
fn a_new_policy_keeps_the_verdict() {
    let start = epoch();
    let mut health = EndpointHealth::new(policy(), false, EVEN, start);
    probe(&mut health, true);
    health.reconfigure(
        HealthPolicy {
            healthy: 1,
            ..policy()
        },
        0,
        start,
    );

    assert!(!health.is_healthy());
    assert_eq!(probe(&mut health, true), Some(HealthChange::BecameHealthy));
}

proptest! {
    #[test]
    fn intervals_stay_within_their_jitter(
        chances in prop::collection::vec(any::<u64>(), 1..40),
        nodes in 0..20u32,
    ) {
        let mut health = EndpointHealth::new(policy(), true, chances[0], epoch());
        health.set_nodes(nodes);
        let stretched = 5.0 * f64::from(nodes.clamp(1, 10));
        for random_bits in chances {
            let now = health.deadline().expect("there is a next probe");
            health.expire(now);
            let sent = health.take_due_probe().expect("it is due");
            health.observe(sent.number, Ok(()), random_bits, now);
            let wait = (health.deadline().expect("there is a next probe") - now).as_secs_f64();
            prop_assert!(wait >= stretched * 0.9 - 1e-6 && wait <= stretched * 1.1 + 1e-6);
        }
    }

    #[test]
    fn a_verdict_changes_only_after_enough_contradicting_probes_in_a_row(
        outcomes in prop::collection::vec(any::<bool>(), 1..200),
    ) {
        let mut health = EndpointHealth::new(policy(), true, EVEN, epoch());
        let mut run = 0;
        for passed in outcomes {
            let (before, needed) = (health.is_healthy(), health.passes_needed());
            run = if passed == before { 0 } else { run + 1 };
            let enough = run >= if before { 3 } else { needed };
            prop_assert_eq!(probe(&mut health, passed).is_some(), enough);

            if enough {
                run = 0
            }
        }
    }
}
