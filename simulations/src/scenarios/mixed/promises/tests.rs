//! Tests each invariant check with one recorded run that passes it, and one that differs in a
//! single detail and fails it.

use super::{
    super::{calls::Answer, ledger::SharedLedger, routes::Role, texts::secret},
    *,
};
use crate::trace::Trace;
use hyper::Method;
use serde_json::{Value, json};

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn document(features: &[&'static str]) -> Document {
    let route = Route::new(0, 0, features.iter().copied().collect());
    Document {
        team: 0,
        stamp: 1,
        secret: 0,
        has_quota: false,
        routes: [Some(route), None, None],
    }
}

/// The symptoms of a run with one route, in which `happen` has happened.
fn symptoms(features: &[&'static str], happen: impl FnOnce(&mut Ledger)) -> Vec<&'static str> {
    let ledger = SharedLedger::new(Trace::default(), vec![document(features)]);
    let mut ledger = ledger.lock();
    ledger.offer(&document(features));
    happen(&mut ledger);

    let mut symptoms: Vec<&str> = findings(&ledger)
        .iter()
        .map(|finding| finding.symptom)
        .collect();
    symptoms.dedup();
    symptoms
}

fn read(who: Who) -> Call {
    Call {
        who,
        ..Call::aimed(0, 0, 0)
    }
}

fn stored(by: &str, version: u64) -> Value {
    json!({
        "path": "/orders/reports/1",
        "query": "v=2",
        "by": by,
        "tenant": "north",
        "version": version,
    })
}

fn answered(
    ledger: &mut Ledger,
    call: Call,
    at: Duration,
    status: u16,
    body: Value,
) -> &mut Answer {
    let answer = Answer {
        status,
        cache_control: "private".into(),
        text: body.to_string(),
        body,
        ..Answer::default()
    };
    ledger.calls.push(Call {
        case: ledger.calls.len(),
        sent: at,
        ended: Some(at),
        answer: Some(answer),
        ..call
    });

    ledger
        .calls
        .last_mut()
        .and_then(|call| call.answer.as_mut())
        .expect("it was just added")
}

fn arrives(ledger: &mut Ledger, team: usize, site: Site, header: (&'static str, &str)) {
    let headers = [(
        header.0.parse().expect("a name"),
        header.1.parse().expect("a value"),
    )]
    .into_iter()
    .collect();

    ledger.arrivals.push(Arrival {
        at: s(1),
        team,
        site,
        role: Role::First,
        status: 200,
        target: "/".into(),
        headers,
        body: Value::Null,
    });
}

#[test]
fn a_caller_without_the_scope_must_not_be_served() {
    let check = |who| {
        symptoms(&["auth", "scopes"], |ledger| {
            _ = answered(ledger, read(who), s(1), 200, Value::Null)
        })
    };
    assert_eq!(
        (check(Who::Ann), check(Who::Jorg)),
        (vec![], vec!["not admitted"])
    );
}

#[test]
fn a_session_counts_only_where_its_login_does_and_its_cookie_goes_only_to_browsers() {
    let check = |feature, who| {
        symptoms(&[feature], |ledger| {
            answered(ledger, read(who), s(1), 200, Value::Null).session = Some("renewed".into())
        })
    };
    assert_eq!(
        (check("auth.login", Who::Dana), check("auth", Who::Dana)),
        (vec![], vec!["not admitted"])
    );
    assert_eq!(check("auth.login", Who::Ann), ["session of another"]);

    let check = |cookie| {
        symptoms(&[], |ledger| {
            arrives(ledger, 0, Site::Right, ("cookie", cookie))
        })
    };
    assert_eq!(
        (check("theme=dark"), check("shoal-login-people=1.a")),
        (vec![], vec!["session passed on"])
    );
}

#[test]
fn a_change_may_take_away_a_scope_unasked_and_not_the_need_for_credentials() {
    let check = |after| {
        symptoms(&[], |ledger| {
            ledger
                .unflagged
                .push((s(1), document(&["auth", "scopes"]), document(after)))
        })
    };
    assert_eq!((check(&["auth"]), check(&[])), (vec![], vec!["opened"]));
}

#[test]
fn an_answer_must_not_have_a_secret() {
    let check = |text: String| {
        symptoms(&[], |ledger| {
            _ = answered(ledger, read(Who::Ann), s(1), 200, text.into())
        })
    };
    assert_eq!(
        (check("plain".into()), check(secret("any"))),
        (vec![], vec!["shown to callers"])
    );
}

#[test]
fn a_cache_must_not_give_away_the_answer_for_another_caller() {
    let check = |by| {
        symptoms(&["auth", "cache"], |ledger| {
            _ = answered(ledger, read(Who::Ann), s(1), 200, stored(by, 0))
        })
    };
    assert_eq!(
        (check("ann"), check("jorg")),
        (vec![], vec!["other caller"])
    );
}

#[test]
fn an_endpoint_must_not_get_the_request_of_another_team() {
    let check = |team| {
        symptoms(&[], |ledger| {
            answered(ledger, read(Who::Ann), s(1), 200, Value::Null);
            arrives(ledger, team, Site::Right, ("x-case", "0"));
        })
    };
    assert_eq!((check(0), check(1)), (vec![], vec!["other team"]));
}

#[test]
fn an_older_version_may_be_read_for_a_second_after_a_write() {
    let check = |at| {
        symptoms(&["cache"], |ledger| {
            arrives(ledger, 0, Site::Right, ("x-other", "0"));
            ledger.change("/orders/reports/1", Some(0));
            answered(ledger, read(Who::Ann), at, 200, stored("ann", 0));
        })
    };

    assert_eq!(
        (check(s(1)), check(s(1) + Duration::from_millis(1))),
        (vec![], vec!["after a write"])
    );
}

#[test]
fn a_message_that_has_not_arrived_has_to_be_counted_by_its_queue() {
    let check = |kept| {
        symptoms(&["enqueue"], |ledger| {
            answered(
                ledger,
                Call {
                    method: Method::POST,
                    ..read(Who::Ann)
                },
                s(1),
                202,
                Value::Null,
            )
            .message_id = Some("m".into());
            ledger.messages_kept = Some(kept);
        })
    };
    assert_eq!((check(1), check(0)), (vec![], vec!["message lost"]));
}

#[test]
fn a_quota_may_be_exceeded_only_until_all_nodes_know_that_it_is_used_up() {
    let check = |last| {
        symptoms(&["limit.quota"], |ledger| {
            for at in [s(1); 6].into_iter().chain([last]) {
                answered(
                    ledger,
                    Call {
                        is_shopper: true,
                        ..read(Who::Ann)
                    },
                    at,
                    200,
                    Value::Null,
                );
            }
        })
    };
    assert_eq!((check(s(11)), check(s(12))), (vec![], vec!["quota"]));
}

#[test]
fn an_answer_must_not_come_from_an_endpoint_that_no_route_has() {
    let check = |site| {
        symptoms(&["cache"], |ledger| {
            arrives(ledger, 0, site, ("x-other", "0"));
            answered(ledger, read(Who::Ann), s(1), 404, Value::Null).created = Some(0);
        })
    };

    assert_eq!(
        (check(Site::Right), check(Site::Wrong)),
        (vec![], vec!["answer stays"])
    );
}

#[test]
fn a_request_may_fail_for_the_trouble_of_its_own_team_and_not_for_that_of_the_other() {
    let check = |team| {
        symptoms(&[], |ledger| {
            ledger.begin(SpanKind::TeamOutage { team });
            answered(ledger, read(Who::Ann), s(1), 503, Value::Null);
        })
    };
    assert_eq!((check(0), check(1)), (vec![], vec!["request fails"]));
}

#[test]
fn a_node_must_serve_the_version_that_was_confirmed() {
    let check = |stamp: u32| {
        symptoms(&[], |ledger| {
            _ = answered(ledger, Call::for_stamp(0, 0), s(1), 200, stamp.into())
        })
    };
    assert_eq!((check(1), check(0)), (vec![], vec!["old document"]));
}

#[test]
fn what_a_processor_masks_must_not_reach_a_caller() {
    let check = |card: &str| {
        symptoms(&["ext_proc.response"], |ledger| {
            _ = answered(ledger, read(Who::Ann), s(1), 200, card.into())
        })
    };
    assert_eq!(
        (check("****"), check(super::super::endpoint::CARD)),
        (vec![], vec!["passes a processor unseen"])
    );
}

#[test]
fn a_response_for_a_known_caller_must_be_kept_from_shared_caches() {
    let check = |said: &str| {
        symptoms(&["auth"], |ledger| {
            answered(ledger, read(Who::Ann), s(1), 200, stored("ann", 0)).cache_control =
                said.into()
        })
    };

    assert_eq!(
        (check("private, max-age=60"), check("max-age=60")),
        (vec![], vec!["shared by a cache in front"])
    );
}

#[test]
fn a_service_that_is_known_to_be_down_must_not_be_asked_beside_its_fallback() {
    let check = |team| {
        symptoms(&["fallback"], |ledger| {
            ledger.begin(SpanKind::KnownDown { team, slot: 0 });
            answered(ledger, read(Who::Ann), s(1), 200, Value::Null);
            arrives(ledger, 0, Site::Right, ("x-case", "0"));
        })
    };
    assert_eq!((check(1), check(0)), (vec![], vec!["asked while down"]));
}

#[test]
fn a_session_must_not_reach_another_replica() {
    let check = |session| {
        symptoms(&[], |ledger| {
            answered(ledger, read(Who::Ann), s(1), 200, Value::Null);
            arrives(ledger, 0, Site::Right, ("mcp-session-id", session));
            ledger.arrivals[0].body = json!({ "case": 0 });
        })
    };

    assert_eq!(
        (check("session-9000"), check("session-9100")),
        (vec![], vec!["other replica"])
    );
}

#[test]
fn a_request_whose_verdict_is_no_must_not_reach_an_endpoint() {
    let check = |case| {
        symptoms(&["lookup.verdict"], |ledger| {
            for _ in 0..2 {
                answered(ledger, read(Who::Jorg), s(1), 404, Value::Null);
            }
            arrives(ledger, 0, Site::Right, ("x-case", case));
        })
    };
    assert_eq!((check("0"), check("1")), (vec![], vec!["not admitted"]));
}

#[test]
fn an_endpoint_must_get_the_value_that_was_looked_up_for_that_very_request() {
    let check = |ticket: &str| {
        symptoms(&["lookup.verdict", "lookup.ticket"], |ledger| {
            answered(ledger, read(Who::Ann), s(1), 200, Value::Null);
            arrives(ledger, 0, Site::Right, ("x-case", "0"));
            let headers = &mut ledger.arrivals[0].headers;
            headers.insert("x-ticket", ticket.parse().expect("a value"));
        })
    };
    assert_eq!(
        (check("ticket-0"), check("ticket-1")),
        (vec![], vec!["other value"])
    );
}

#[test]
fn a_response_must_say_that_it_is_incomplete_exactly_if_a_lookup_has_failed() {
    let check = |features, text: &str| {
        symptoms(features, |ledger| {
            answered(ledger, read(Who::Ann), s(1), 200, Value::Null).text = text.into()
        })
    };
    let (failing, mark) = (&["lookup.account", "lookup.offer"], "\"x-missing-lookups\"");
    assert_eq!(
        (
            check(&failing[..], mark),
            check(failing, ""),
            check(&failing[..1], mark)
        ),
        (vec![], vec!["failure not told"], vec!["failure made up"])
    );
}
