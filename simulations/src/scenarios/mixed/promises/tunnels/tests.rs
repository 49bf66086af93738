//! Tests each check of connections with a recorded run that passes it, and one that differs in a
//! single detail and fails it.

use super::{
    super::super::{
        ledger::Span,
        tunnels::{
            RETIRED_NAME, Target,
            connections::{Leg, Script},
        },
    },
    *,
};

const NONE: [&str; 0] = [];

fn s(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

/// A complete connection from the street to the third tunnel.
fn relayed(from: f64, until: f64) -> Connection {
    let leg = Leg {
        from: s(from),
        until: s(until),
        outcome: Outcome::Complete,
    };
    let script = Script {
        piece: 1,
        pauses: 10,
        pause: s(1.0),
        is_quiet: false,
        ending: Ending::CallerFirst,
    };

    Connection {
        from: Place::Street,
        caller: leg,
        endpoint: Some((Target { tunnel: 2, side: 0 }, leg)),
        ..Connection::new(0, RETIRED_NAME, script)
    }
}

fn ended(outcome: Outcome, until: f64) -> Connection {
    let mut connection = relayed(0.0, until);
    connection.caller.outcome = outcome;
    connection
}

fn reaching(tunnel: usize, side: usize) -> Connection {
    let connection = relayed(0.0, 1.0);
    Connection {
        endpoint: Some((Target { tunnel, side }, connection.caller)),
        ..connection
    }
}

/// The symptoms of a run with two nodes, in which `span` lasts from second 1 to second 30.
fn symptoms_in(
    span: Option<SpanKind>,
    features: &[&'static str],
    connections: &[Connection],
) -> Vec<&'static str> {
    let mut ledger = Ledger::default();
    let features: Names = features.iter().copied().collect();
    ledger.offer_tunnels(&Tunnels(std::array::from_fn(|_| Some(features.clone()))));
    ledger.tunnel_versions[0].from = Duration::ZERO;
    ledger.first_starts = [(0, Duration::ZERO), (1, Duration::ZERO)].into();
    ledger.connections = connections.to_vec();
    ledger.spans.extend(span.map(|kind| Span {
        kind,
        from: s(1.0),
        until: s(30.0),
    }));

    let mut symptoms: Vec<_> = findings(&ledger).iter().map(|it| it.symptom).collect();
    symptoms.dedup();
    symptoms
}

fn symptoms(features: &[&'static str], connections: &[Connection]) -> Vec<&'static str> {
    symptoms_in(None, features, connections)
}

#[test]
fn exactly_the_admitted_callers_reach_an_endpoint() {
    let refused = [Connection {
        endpoint: None,
        ..ended(Outcome::Cut, 0.1)
    }];
    assert_eq!(symptoms(&[], &[relayed(0.0, 1.0)]), NONE);
    assert_eq!(symptoms(&[], &refused), ["connection refused"]);

    for rule in ["allow", "deny", "require.office", "require.host"] {
        assert_eq!(symptoms(&[rule], &refused), NONE);
        assert_eq!(
            symptoms(&[rule], &[relayed(0.0, 1.0)]),
            ["connection not admitted"]
        );
    }
}

#[test]
fn a_connection_reaches_a_service_of_its_tunnel() {
    let both = [reaching(2, 0), reaching(2, 1)];
    assert_eq!(symptoms(&["split"], &both), NONE);
    assert_eq!(symptoms(&[], &both), ["wrong service"]);
    assert_eq!(symptoms(&["split", "sticky"], &both), ["not sticky"]);
    assert_eq!(symptoms(&[], &[reaching(1, 0)]), ["wrong service"]);
}

#[test]
fn a_stop_excuses_a_cut_and_a_reload_does_not() {
    let stop = Some(SpanKind::Down {
        node: 0,
        is_killed: false,
    });
    let reload = Some(SpanKind::Action("reload"));

    for (span, outcome, expected) in [
        (stop, Outcome::Cut, None),
        (reload, Outcome::Cut, Some("connection cut")),
        (stop, Outcome::Garbled, Some("wrong bytes")),
        (stop, Outcome::Stalled, Some("connection stalls")),
    ] {
        let found = symptoms_in(span, &[], &[ended(outcome, 2.0)]);
        assert_eq!(found, Vec::from_iter(expected));
    }
}

#[test]
fn a_deadline_ends_a_connection_neither_early_nor_late() {
    for (deadline, until, expected) in [
        ("deadlines.total", 5.9, Some("connection cut")),
        ("deadlines.total", 6.1, None),
        ("deadlines.total", 6.6, Some("deadline ignored")),
        ("deadlines.idle", 1.9, Some("connection cut")),
        ("deadlines.idle", 2.6, None),
        ("deadlines.idle", 3.6, Some("deadline ignored")),
    ] {
        let mut connection = ended(Outcome::Cut, until);
        connection.script.is_quiet = true;
        assert_eq!(
            symptoms(&[deadline], &[connection]),
            Vec::from_iter(expected)
        );
    }
}

#[test]
fn a_ban_refuses_new_connections_and_ends_open_ones() {
    let ban = Some(SpanKind::Ban { is_sure: true });
    assert_eq!(symptoms_in(ban, &[], &[relayed(0.0, 6.0)]), NONE);
    for connection in [relayed(0.0, 7.0), relayed(2.0, 3.0)] {
        assert_eq!(symptoms_in(ban, &[], &[connection]), ["banned connection"]);
    }
}

#[test]
fn usage_may_lack_a_connection_only_after_a_kill_or_a_stop_with_a_lost_disk() {
    let down = |is_killed| SpanKind::Down { node: 0, is_killed };
    let lost_disk = SpanKind::Unwritten { node: 0 };

    for (kinds, expected) in [
        (vec![down(false)], 1..=1),
        (vec![lost_disk], 1..=1),
        (vec![down(false), lost_disk], 0..=1),
        (vec![down(true)], 0..=1),
    ] {
        let mut ledger = Ledger::default();
        ledger.connections.push(Connection {
            address: Some(([192, 168, 0, 3], 50_000).into()),
            ..relayed(0.0, 2.0)
        });
        ledger.spans.extend(kinds.into_iter().map(|kind| Span {
            kind,
            from: s(1.0),
            until: s(3.0),
        }));
        assert_eq!(counted(&ledger), expected);
    }
}

#[test]
fn slots_are_bounded_for_the_cluster_from_a_second_after_the_first_excess() {
    let with_fifth_at = |fifth: f64| {
        let starts = [0.1, 0.2, 0.3, 0.4, fifth].into_iter().enumerate();
        let connections = starts.map(|(number, from)| Connection {
            node: number % 2,
            ..relayed(from, 9.0)
        });
        symptoms(&["limit.concurrent"], &Vec::from_iter(connections))
    };

    assert_eq!(with_fifth_at(1.3), NONE);
    assert_eq!(with_fifth_at(1.5), ["too many open"]);
}

#[test]
fn limits_hold_for_each_node_and_a_rate_for_nodes_that_reach_each_other() {
    let cut = Some(SpanKind::Cut);
    let spread = |count: usize| -> Vec<_> {
        let at = |number| Connection {
            node: number % 2,
            ..relayed(2.0 + 0.1 * number as f64, 9.0)
        };
        (0..count).map(at).collect()
    };

    for (limit, span, max, symptom) in [
        ("limit.concurrent", None, 8, "too many open"),
        ("limit.concurrent", cut, 8, "too many open"),
        ("limit.rate", None, 11, "too many new"),
        ("limit.rate", cut, 16, "too many new"),
    ] {
        assert_eq!(symptoms_in(span, &[limit], &spread(max)), NONE);
        assert_eq!(symptoms_in(span, &[limit], &spread(max + 1)), [symptom]);
    }
}
