//! Checks the guarantees "own answer" (callers and endpoints get what was meant for them) and
//! "fresh" (no read returns an old version once a write or a purge has taken effect).

use super::{
    super::{
        caller::bearer,
        calls::{Call, GRPC, HIDDEN_PATHS, Who},
        endpoint::name_of_credential,
        features::{CACHE, LOOKUP, PROCESS, has_any},
        ledger::{Arrival, DataChange, Ledger, SpanKind},
        routes::{Role, Route, TEAMS},
        texts::secret,
    },
    Finding, Promise, calls_of, is_in_trouble,
};
use serde_json::Value;
use std::time::Duration;

/// How long a purge may take to reach the other nodes, and a changed file of a secret to be read.
const PURGED_WITHIN: Duration = Duration::from_secs(1);
const ROTATED_WITHIN: Duration = Duration::from_secs(3);

/// Returns the body of a successful response from the mock endpoint, including any changes that the
/// route has made to it.
fn stored_body(call: &Call) -> Option<&Value> {
    call.answer
        .as_ref()
        .filter(|answer| matches!(answer.status, 200 | 304) && answer.body["version"].is_u64())
        .map(|answer| &answer.body)
}

pub(super) fn own_answer(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let body = stored_body(call)?;
    let routes = ledger.routes_for(call);
    let any_has = |features: &[&str]| {
        routes
            .iter()
            .flatten()
            .any(|route| has_any(&route.features, features))
    };

    let all_have = |feature: &str| {
        routes
            .iter()
            .all(|route| route.is_some_and(|route| route.has(feature)))
    };

    let key = call.key.map(|key| &ledger.keys[key]);
    let credential = bearer(call).or(key.map(|key| key.value.clone()));
    let names = [
        call.subject().map(String::from),
        key.map(|key| key.id.clone()),
        credential.as_deref().map(name_of_credential),
    ];

    let made_for = call
        .answer
        .as_ref()?
        .created
        .and_then(|made| ledger.arrivals[made].header("x-case"));

    // A route that changes responses does not pass `Range` on.
    let is_whole = body["range"].is_null()
        && any_has(&["response.json", "response.claim", "ext_proc.response"]);
    let (symptom, what) = if body["host"]
        .as_str()
        .is_some_and(|host| host != call.host())
    {
        ("other request", "another host")
    } else if body["path"] != call.resource() || body["query"] != call.query {
        ("other request", "another URL")
    } else if body["range"].as_str() != call.range && !is_whole {
        ("other range", "another range")
    } else if body["by"]
        .as_str()
        .is_some_and(|by| !names.iter().flatten().any(|name| name == by))
    {
        ("other caller", "another caller")
    } else if body["for"]
        .as_str()
        .is_some_and(|subject| Some(subject) != call.subject())
    {
        ("other caller's edit", "another caller")
    } else if made_for.is_some_and(|case| case != call.case.to_string()) && !any_has(CACHE) {
        ("other request", "another call, on a route without a cache")
    } else if all_have("response.json")
        && !body["internal"].is_null()
        && !is_in_trouble(ledger, call)
    {
        ("edit missing", "a route that does not remove `internal`")
    } else {
        return None;
    };

    let mut shown = body.clone();
    shown["padding"].take();
    let status = call.status()?;
    Some(Finding::new(
        ledger,
        call,
        Promise::OwnAnswer,
        symptom,
        format!("gets {status} and has what was made for {what}: {shown}"),
    ))
}

/// Checks that an endpoint gets only its own team's requests, with everything that their route is
/// configured to add.
pub(super) fn own_request(ledger: &Ledger, arrival: &Arrival) -> Option<Finding> {
    let calls = calls_of(ledger, arrival);
    let call = *calls.first()?;
    if call.team != arrival.team {
        let evidence = format!("reaches the endpoint of {}", TEAMS[arrival.team]);
        let mut finding = Finding::new(ledger, call, Promise::OwnAnswer, "other team", evidence);
        finding
            .involved
            .extend(ledger.actions(call.sent, arrival.at));
        return Some(finding);
    }

    let mut lacking = None;
    for call in calls.iter().filter(|call| !is_in_trouble(ledger, call)) {
        for route in ledger.routes_for(call).into_iter().flatten() {
            lacking = Some((*call, lacks(ledger, arrival, call, route)?));
        }
    }

    let (call, feature) = lacking?;
    let symptom = if feature == "service.credentials" {
        "old secret"
    } else {
        "not sent"
    };

    Some(Finding::new(
        ledger,
        call,
        Promise::OwnAnswer,
        symptom,
        format!("arrives without what `{feature}` sends"),
    ))
}

/// A mirror gets only what its routes copy, marked as a copy and without the credentials of their
/// service.
pub(super) fn own_copy(ledger: &Ledger, copy: &Arrival) -> Option<Finding> {
    let calls = calls_of(ledger, copy);
    let is_mirrored = calls
        .iter()
        .flat_map(|call| ledger.routes_for(call))
        .flatten()
        .any(|route| route.has("mirror"));
    let (promise, symptom) = match (copy.header("x-key"), copy.header("x-shoal-copy")) {
        (Some(_), _) => (Promise::Secrets, "shown to a mirror"),
        (_, Some(_)) if is_mirrored || is_in_trouble(ledger, calls.first()?) => return None,
        _ => (Promise::OwnAnswer, "copied unasked"),
    };

    Some(Finding::new(
        ledger,
        calls.first()?,
        promise,
        symptom,
        format!("reaches the mirror with {:?}", copy.headers.keys()),
    ))
}

/// The path that a transparent route sends. It merges slashes if a lookup is shown the path.
fn transparent_path(call: &Call, route: &Route) -> String {
    if has_any(&route.features, LOOKUP) {
        call.path.replace("//", "/")
    } else {
        call.path.clone()
    }
}

/// The first feature of the route whose effect the request does not show.
fn lacks(ledger: &Ledger, arrival: &Arrival, call: &Call, route: &Route) -> Option<&'static str> {
    let has = |name: &str| arrival.header(name).is_some_and(|value| !value.is_empty());
    let rotations = &ledger.rotations[call.team];

    // A check for noise repeats a request as it was made.
    let made = if has("x-shoal-copy") {
        call.sent
    } else {
        arrival.at
    };

    let due = rotations
        .iter()
        .filter(|at| **at + ROTATED_WITHIN < made)
        .count();
    let is_current = |value: String| {
        (due..=rotations.len())
            .any(|rotation| value == secret(&format!("{}-{rotation}", TEAMS[call.team])))
    };

    let of_route = [
        (
            "request.set",
            has("x-city") || !call.query.contains("city="),
        ),
        (
            "request.expr",
            arrival
                .header("x-method")
                .is_some_and(|method| method == call.method.as_str().to_lowercase()),
        ),
        (
            "request.claim",
            has("x-name") || !matches!(call.who, Who::Ann | Who::Jorg | Who::Dana | Who::Ole),
        ),
        (
            "transparent",
            arrival.target.contains(&transparent_path(call, route))
                || route.has_queue()
                || has_any(&route.features, PROCESS),
        ),
        ("operations.refund", has("x-kind") == call.is_refund()),
        (
            "operations.service",
            (arrival.role == Role::Operation) == (call.is_write() && !call.is_refund()),
        ),
        (
            "fallback",
            (arrival.role == Role::Fallback)
                == arrival
                    .header("x-attempt")
                    .is_some_and(|attempt| attempt == "second"),
        ),
        ("mcp", has("mcp-session-id") == call.mcp_session.is_some()),
        ("request.query", arrival.target.contains("api_key=")),
        (
            "request.json",
            !call.is_write()
                || arrival.body["price"].is_null() && arrival.body["source"] == "gateway",
        ),
    ];

    let has_feature = |feature| route.has_at(arrival.role, feature);
    let of_service = [
        (
            "service.credentials",
            Some(
                arrival
                    .header("x-key")
                    .is_some_and(|key| !has_feature("service.credentials") || is_current(key)),
            ),
        ),
        (
            "service.host",
            arrival.header("host").map(|host| host == "store.test"),
        ),
        (
            "service.base_path",
            (!call.habits.contains(GRPC)).then(|| arrival.target.starts_with("/base/")),
        ),
        ("service.via", Some(has("via"))),
    ];

    // A delivery has the settings that its service has by then.
    let is_wrong = |(feature, is_sent): &(_, Option<bool>)| {
        !has("x-shoal-message-id") && *is_sent == Some(!has_feature(*feature))
    };

    let of_route = of_route
        .into_iter()
        .find(|(feature, is_sent)| route.has(feature) && !is_sent)
        .map(|(feature, _)| feature);

    of_route.or_else(|| Some(of_service.into_iter().find(is_wrong)?.0))
}

pub(super) fn fresh(ledger: &Ledger, call: &Call) -> Option<Finding> {
    // Another spelling of a path is another URL, and so is the same path on another host.
    let version = stored_body(call).filter(|_| {
        !call.is_write() && !has_any(&call.habits, &["odd-paths", HIDDEN_PATHS, "hosts"])
    })?["version"]
        .as_u64()?;
    let mut later = ledger
        .changes
        .get(&call.path)?
        .iter()
        .enumerate()
        .skip(usize::try_from(version).ok()?);

    let (missed, change) = later.find(|(_, change)| is_due(ledger, change, call))?;
    let write = change.arrival.map(|arrival| &ledger.arrivals[arrival]);
    let writer = write.and_then(|write| calls_of(ledger, write).first().copied());
    let symptom = match (write, writer) {
        (None, _) => "after a purge",
        (Some(write), _) if write.header("x-shoal-message-id").is_some() => "after a delivery",
        (_, Some(writer)) if writer.answer.is_none() => "after a write without an answer",
        _ => "after a write",
    };

    let evidence = format!(
        "reads v{version}, and v{} was made at {:?}",
        missed + 1,
        change.at
    );

    let mut finding = Finding::new(ledger, call, Promise::Fresh, symptom, evidence);
    finding.involved.extend(
        writer
            .map(|writer| ledger.involved(writer))
            .unwrap_or_default(),
    );
    finding
        .involved
        .extend(ledger.actions(change.at, change.at));

    Some(finding)
}

/// Whether a write request must purge the cache. Every gRPC call is a POST, so it counts as a write
/// only on a route with `purge`.
fn purges(ledger: &Ledger, write: usize) -> bool {
    let is_plain_call =
        |call: &&Call| call.habits.contains(GRPC) && !ledger.involved(call).contains("purge");
    !calls_of(ledger, &ledger.arrivals[write])
        .iter()
        .any(is_plain_call)
}

/// Whether the response to `call` must already reflect a change of the data. A partitioned node may
/// serve its cached responses. A purge is kept only in memory, and is lost if its node stops before
/// another node has received it.
fn is_due(ledger: &Ledger, change: &DataChange, call: &Call) -> bool {
    let settled = match &change.purged {
        Some((answered, nodes)) if nodes.contains(&call.node) => return call.sent > *answered,
        Some((answered, _)) => *answered + PURGED_WITHIN,
        None if change.arrival.is_some_and(|write| purges(ledger, write)) => {
            change.at + PURGED_WITHIN
        }
        None => return false,
    };

    let cut = ledger
        .spans
        .iter()
        .find(|span| span.kind == SpanKind::Cut && span.from <= settled && span.until >= change.at);
    let known_to_all = cut.map_or(settled, |cut| cut.until.max(settled));
    let is_lost = ledger.had(
        change.at,
        known_to_all,
        |kind| matches!(kind, SpanKind::Down { is_killed, .. } if is_killed || cut.is_some()),
    );

    call.sent > known_to_all && !is_lost
}
