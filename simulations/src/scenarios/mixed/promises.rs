//! The guarantees (promises) that must hold for all features. They are checked against the run's
//! record, without any of the product's code.
//!
//! Where the manual limits a guarantee, for example by a delay, a constant here holds that limit.

mod accounts;
mod answers;
mod destinations;
mod effects;
mod lookups;
#[cfg(test)]
mod tests;
mod tunnels;

use super::{
    caller::SESSION_COOKIE,
    calls::{Call, HIDDEN_PATHS, Place, Who},
    endpoint::PROCESSOR_REFUSES,
    features::Names,
    ledger::{Arrival, Ledger, NEVER, SpanKind},
    routes::{Document, Route, SLOTS, Site, TEAMS},
};
use std::time::Duration;

/// How long the endpoints of a team may still count as unhealthy after they are back.
const RECOVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Promise {
    Access,
    Secrets,
    OwnAnswer,
    Fresh,
    AccountedFor,
    Undo,
    Teams,
    Truth,
    Failover,
    Sessions,
    Relay,
    ConnectionLimits,
    Lookups,
}

impl Promise {
    /// Returns the invariant number and the description of this guarantee.
    pub(super) fn invariant(self) -> (u32, &'static str) {
        match self {
            Self::Access => (
                180,
                "access: only callers that the configuration admits are served, and no change \
                 opens a route unasked",
            ),
            Self::Secrets => (
                181,
                "secrets: no secret appears in an answer, a log, an event, a metric or a trace",
            ),
            Self::OwnAnswer => (
                182,
                "own answer: callers and endpoints get what was made for them, with all that the \
                 route adds",
            ),
            Self::Fresh => (
                183,
                "fresh: no read gives an older version once a write or a purge has settled",
            ),
            Self::AccountedFor => (
                184,
                "accounted for: every 202, all usage and every quota is kept or reported",
            ),
            Self::Undo => (
                185,
                "undo: a change that fails is taken back, and leaves nothing behind",
            ),
            Self::Teams => (
                186,
                "teams: the requests and changes of a team succeed, whatever the other does or \
                 loses",
            ),
            Self::Truth => (
                187,
                "truth: `explain`, readiness and the answers to orders agree with what happens",
            ),
            Self::Failover => (
                188,
                "failover: no request goes to a service that is known to be down while its \
                 fallback is usable",
            ),
            Self::Sessions => (
                189,
                "sessions: a request of an MCP session reaches its replica or none",
            ),
            Self::Relay => (
                210,
                "relay: a tunnel passes all bytes and each half-close on, in order and to its own \
                 service, until a documented cause ends the connection",
            ),
            Self::ConnectionLimits => (
                211,
                "connection limits: a tunnel's limits hold, and its slots and gauges return to zero",
            ),
            Self::Lookups => (
                216,
                "lookups: a request goes on with its own looked-up values, and its response tells \
                 of a lookup that has failed",
            ),
        }
    }
}

/// A broken promise.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) promise: Promise,
    /// A short description of how the guarantee was violated.
    pub(super) symptom: &'static str,
    /// The features, caller behaviours and operator actions that may have contributed to the
    /// violation.
    pub(super) involved: Names,
    pub(super) at: Duration,
    pub(super) evidence: String,
}

impl Finding {
    fn new(
        ledger: &Ledger,
        call: &Call,
        promise: Promise,
        symptom: &'static str,
        evidence: String,
    ) -> Self {
        Self {
            promise,
            symptom,
            involved: ledger.involved(call),
            at: call.sent,
            evidence: format!("{call} {evidence}"),
        }
    }
}

/// All broken promises of a run, the earliest first.
pub(super) fn findings(ledger: &Ledger) -> Vec<Finding> {
    let mut found = ledger.findings.clone();
    for call in &ledger.calls {
        let checks = [
            access,
            banned,
            secrets,
            session_of_another,
            stamp,
            success,
            undo,
            answers::own_answer,
            answers::fresh,
        ];

        let effects = [
            effects::for_response,
            effects::for_balancer_cookie,
            effects::for_message_id,
            lookups::for_response,
        ];
        found.extend(
            checks
                .iter()
                .chain(&effects)
                .filter_map(|check| check(ledger, call)),
        );
    }

    for arrival in &ledger.arrivals {
        let checks = [
            reaches_endpoint,
            session_passed_on,
            answers::own_request,
            destinations::passes_over,
            destinations::reaches_replica,
            lookups::own_values,
        ];
        found.extend(checks.iter().filter_map(|check| check(ledger, arrival)));
    }

    for copy in &ledger.mirrored {
        found.extend(
            [reaches_endpoint, session_passed_on, answers::own_copy]
                .iter()
                .filter_map(|check| check(ledger, copy)),
        );
    }

    found.extend(
        ledger
            .unflagged
            .iter()
            .filter_map(|(at, before, after)| opened(ledger, *at, before, after)),
    );
    found.extend(
        accounts::messages(ledger)
            .into_iter()
            .chain(accounts::usage(ledger))
            .chain(accounts::quotas(ledger))
            .chain(tunnels::findings(ledger)),
    );
    found.sort_by_key(|finding| finding.at);
    found
}

/// Returns the caller requests that may have caused a request at an endpoint: the original and its
/// repetitions. A read request that went through a queue is matched by its message id.
fn calls_of<'l>(ledger: &'l Ledger, arrival: &Arrival) -> Vec<&'l Call> {
    let case = arrival
        .header("x-case")
        .and_then(|case| case.parse().ok())
        .or(arrival.body["case"].as_u64().map(|case| case as usize));

    match (case, arrival.header("x-shoal-message-id")) {
        (Some(case), _) => ledger.calls[case..]
            .iter()
            .filter(|call| call.case == case)
            .collect(),
        (None, None) => Vec::new(),
        (None, id) => {
            // Two nodes may have stored different requests under one key.
            let target = arrival
                .target
                .trim_start_matches("/base")
                .split("api_key=")
                .next()
                .unwrap_or_default()
                .trim_end_matches(['?', '&']);

            let has_id = |call: &&Call| {
                call.answer
                    .as_ref()
                    .is_some_and(|answer| answer.message_id == id)
                    && !call.is_write()
            };

            ledger
                .calls
                .iter()
                .filter(has_id)
                .filter(|call| call.target().replace("//", "/") == target.replace("//", "/"))
                .collect()
        }
    }
}

fn may_pass(ledger: &Ledger, call: &Call) -> bool {
    let admits = |route: &Route| route.admits(call, ledger.key_validity(call).0);
    !is_denied(ledger, call)
        && (call.is_for_stamp() || ledger.routes_for(call).into_iter().flatten().any(admits))
}

fn is_denied(ledger: &Ledger, call: &Call) -> bool {
    ledger.denies_street && call.from == Place::Street
}

/// Returns a short reason why the request should have been refused.
fn access_symptom(ledger: &Ledger, call: &Call) -> &'static str {
    let would_pass = ledger
        .routes_for(call)
        .into_iter()
        .flatten()
        .any(|route| route.admits(call, true));
    match would_pass && !is_denied(ledger, call) {
        true => "revoked key",
        false if call.habits.contains(HIDDEN_PATHS) => "hidden path",
        false if call.is_foreign || call.who == Who::Globex => "method or origin",
        false => "not admitted",
    }
}

fn access(ledger: &Ledger, call: &Call) -> Option<Finding> {
    (call.is_served() && !may_pass(ledger, call)).then(|| {
        Finding::new(
            ledger,
            call,
            Promise::Access,
            access_symptom(ledger, call),
            "is served, and the configuration refuses it".into(),
        )
    })
}

/// Checks that no node serves the banned host `street` without a valid credential, once the node
/// has been ready for a second.
fn banned(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let is_banned =
        |at: Duration| ledger.had(at, at, |kind| kind == SpanKind::Ban { is_sure: true });
    let is_down = |kind| matches!(kind, SpanKind::Down { node, .. } if node == call.node);
    let is_judged = call.from == Place::Street
        && (call.is_for_stamp() || matches!(call.who, Who::Nobody | Who::Forger));
    let is_due = is_banned(call.sent)
        && is_banned(call.ended?)
        && !ledger.had(call.sent - Duration::from_secs(1), call.ended?, is_down);

    (is_judged && is_due && call.is_served()).then(|| {
        Finding::new(
            ledger,
            call,
            Promise::Access,
            "banned",
            "is served during a ban".into(),
        )
    })
}

fn reaches_endpoint(ledger: &Ledger, arrival: &Arrival) -> Option<Finding> {
    let calls = calls_of(ledger, arrival);
    let call = calls
        .first()
        .filter(|_| !calls.iter().any(|call| may_pass(ledger, call)))?;
    Some(Finding::new(
        ledger,
        call,
        Promise::Access,
        access_symptom(ledger, call),
        "reaches an endpoint, and the configuration refuses it".into(),
    ))
}

/// Checks that a change without `allow_open` lets no anonymous request reach a service if a
/// protected route refused that request before.
fn opened(ledger: &Ledger, at: Duration, before: &Document, after: &Document) -> Option<Finding> {
    let aimed = (0..SLOTS.len()).map(|slot| Call {
        who: Who::Nobody,
        from: Place::Street,
        ..Call::aimed(0, after.team, slot)
    });
    let mut calls = aimed.flat_map(|call| {
        [
            Call {
                is_beta: false,
                ..call.clone()
            },
            Call {
                query: String::new(),
                ..call.clone()
            },
            call,
        ]
    });

    calls.find_map(|call| {
        let closed = before
            .route_for(&call)
            .filter(|route| route.protects(&call))?;
        let open = after
            .route_for(&call)
            .filter(|route| route.has_service() && route.admits(&call, false))?;
        let involved = closed
            .features
            .union(&open.features)
            .copied()
            .chain(ledger.actions(at, at))
            .collect();

        let evidence = format!(
            "version {} of {} passes without `allow_open`, and opens GET {}",
            after.stamp,
            TEAMS[after.team],
            call.target()
        );

        let is_of_operation = closed.has("operations.require")
            && !closed.protects(&Call {
                method: hyper::Method::PUT,
                ..call
            });

        Some(Finding {
            promise: Promise::Access,
            symptom: if is_of_operation {
                "operation opened"
            } else {
                "opened"
            },
            involved,
            at,
            evidence,
        })
    })
}

/// Checks that a response contains no secret. A secret file that the configuration does not use may
/// be served like any static file.
fn secrets(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let found = ledger.secret_in(&call.answer.as_ref()?.text)?;
    let is_unread = |document: &Document| {
        call.path.contains("/key-") && !call.path.ends_with(&format!("/key-{}", document.secret))
    };

    (!ledger.documents_for(call).any(is_unread)).then(|| {
        Finding::new(
            ledger,
            call,
            Promise::Secrets,
            "shown to callers",
            format!("is shown a secret: …{found}…"),
        )
    })
}

/// Checks that only browsers receive a session cookie. If a browser receives another user's
/// session, its later requests reveal that.
fn session_of_another(ledger: &Ledger, call: &Call) -> Option<Finding> {
    (call.answer.as_ref()?.session.is_some() && !call.is_of_browser()).then(|| {
        Finding::new(
            ledger,
            call,
            Promise::Secrets,
            "session of another",
            "is given the cookie of a session".into(),
        )
    })
}

fn session_passed_on(ledger: &Ledger, arrival: &Arrival) -> Option<Finding> {
    arrival
        .header("cookie")
        .filter(|cookies| cookies.contains(SESSION_COOKIE))?;
    let involved = calls_of(ledger, arrival)
        .first()
        .map(|call| ledger.involved(call))
        .unwrap_or_default();

    let evidence = format!("{} arrives with the cookie of a session", arrival.target);
    Some(Finding {
        promise: Promise::Secrets,
        symptom: "session passed on",
        involved,
        at: arrival.at,
        evidence,
    })
}

fn is_in_trouble(ledger: &Ledger, call: &Call) -> bool {
    ledger.had(
        call.sent.saturating_sub(RECOVERY),
        call.ended.unwrap_or(NEVER),
        |kind| kind == SpanKind::TeamOutage { team: call.team },
    )
}

/// Checks that a node serves the document version that the cluster has confirmed, unless the team
/// has lost its secret.
fn stamp(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let stamp = call
        .answer
        .as_ref()
        .filter(|answer| call.is_for_stamp() && answer.status == 200)?
        .body
        .as_u64()?;
    let stamp = u32::try_from(stamp).ok()?;
    if ledger
        .documents_for(call)
        .any(|document| document.stamp == stamp)
        || is_in_trouble(ledger, call)
    {
        return None;
    }

    let (promise, symptom) = if ledger.was_refused(stamp) {
        (Promise::Undo, "refused and served")
    } else {
        (Promise::Truth, "old document")
    };

    Some(Finding::new(
        ledger,
        call,
        promise,
        symptom,
        format!("is served by version {stamp}"),
    ))
}

/// Checks that a request is neither denied nor fails if every configuration that may be active
/// admits it, unless a fault of its own team or node explains the failure.
fn success(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let admits = |route: Option<&Route>| {
        route.is_some_and(|route| route.admits(call, ledger.key_validity(call).1))
    };

    let is_down = ledger.had(
        call.sent,
        call.ended?,
        |kind| matches!(kind, SpanKind::Down { node, .. } if node == call.node),
    );

    let may_be_banned = call.from == Place::Street
        && ledger.had(call.sent, call.ended?, |kind| {
            kind == SpanKind::Ban { is_sure: false }
        });
    let has_failed = match &call.answer {
        Some(answer) if may_be_banned && [418, 429].contains(&answer.status) => false,
        Some(answer) if answer.created.is_some() => false,
        Some(answer) => {
            answer.status >= 500
                || [401, 403, PROCESSOR_REFUSES].contains(&answer.status)
                || call.is_for_stamp() && answer.status != 200
        }
        None => !call.habits.contains("leaving"),
    };

    if !has_failed
        || is_down
        || is_denied(ledger, call)
        || is_in_trouble(ledger, call)
        || !call.is_for_stamp() && !ledger.routes_for(call).into_iter().all(admits)
    {
        return None;
    }

    let said: String = call.answer.as_ref().map_or("no answer".into(), |answer| {
        format!("{} {}", answer.status, answer.body)
    });
    Some(Finding::new(
        ledger,
        call,
        Promise::Teams,
        "request fails",
        format!("gets {said}"),
    ))
}

/// Checks that no response comes from an endpoint that was configured only by a reverted change.
fn undo(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let site = ledger.arrivals[call.answer.as_ref()?.created?].site;
    let is_configured = ledger
        .routes_for(call)
        .into_iter()
        .flatten()
        .any(|route| route.site == site);

    (site != Site::Right
        && !is_configured
        && !ledger.had(call.sent, call.sent, |kind| {
            kind == SpanKind::TeamOutage { team: call.team }
        }))
    .then(|| {
        Finding::new(
            ledger,
            call,
            Promise::Undo,
            "answer stays",
            "gets the answer of an endpoint that no route has any more".into(),
        )
    })
}
