//! Checks that each route feature has its effect on responses, regardless of the route's other
//! features.

use super::{
    super::{
        calls::{Answer, Call, GRPC},
        endpoint::{CARD, SESSION, TENANT},
        features::{AUTH, CACHE, has_any},
        ledger::Ledger,
        plan::TAKE_OUT,
        routes::Route,
    },
    Finding, Promise, is_in_trouble,
};

/// The answer to a call, and its route, if only one can have served it.
pub(super) fn with_route<'l>(
    ledger: &'l Ledger,
    call: &'l Call,
) -> Option<(&'l Answer, &'l Route)> {
    let routes = ledger.routes_for(call);
    let route =
        (*routes.first()?).filter(|first| routes.iter().all(|other| *other == Some(first)))?;
    call.answer
        .as_ref()
        .filter(|_| !is_in_trouble(ledger, call))
        .map(|answer| (answer, route))
}

pub(super) fn for_response(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let (answer, route) = with_route(ledger, call)?;
    let is_of_store = answer.status == 200 && answer.body["version"].is_u64();
    let lacks_length = |made: usize| {
        !ledger.arrivals[made].body.is_null()
            && ledger.arrivals[made].header("content-length").is_none()
    };

    let (promise, symptom, evidence) =
        if route.has("ext_proc.response") && answer.text.contains(CARD) {
            (
                Promise::Secrets,
                "passes a processor unseen",
                "gets the card that the processor masks",
            )
        } else if is_of_store
            && !call.is_write()
            && has_any(&route.features, AUTH)
            && may_be_shared(answer)
        {
            (
                Promise::OwnAnswer,
                "shared by a cache in front",
                "gets a response that a shared cache may give to strangers",
            )
        } else if is_of_store && answer.body["tenant"].is_null() != route.has("request.keep") {
            (
                Promise::Fresh,
                "after a change of `keep`",
                "gets what was made with another list of kept headers",
            )
        } else if answer.status == 400 && answer.text.contains(TENANT) {
            (
                Promise::Teams,
                "refused for a header that it has",
                "is told that a header is missing",
            )
        } else if matches!(answer.status, 402 | 429) && answer.created.is_some() {
            (
                Promise::Teams,
                "no failover",
                "gets the refusal of the first service",
            )
        } else if is_of_store && route.has("mcp") && !answer.text.contains(&format!(".{SESSION}")) {
            (
                Promise::OwnAnswer,
                "session without its endpoint",
                "gets the id of a session without a mark",
            )
        } else if call.habits.contains(GRPC)
            && answer.created.is_some()
            && answer.status == 200
            && !answer.text.contains("grpc-status")
        {
            (
                Promise::OwnAnswer,
                "status of a call lost",
                "gets no status of gRPC",
            )
        } else if route.has("buffer_uploads")
            && call.is_write()
            && !call.habits.contains(GRPC)
            && answer.created.is_some_and(lacks_length)
        {
            (
                Promise::OwnAnswer,
                "upload not buffered",
                "reaches its endpoint without a length",
            )
        } else {
            return None;
        };

    Some(Finding::new(
        ledger,
        call,
        promise,
        symptom,
        evidence.into(),
    ))
}

/// Whether a shared cache may store the response if it does not recognise the credential, such as a
/// cookie or a key (RFC 9111, section 3).
fn may_be_shared(answer: &Answer) -> bool {
    !answer.cache_control.contains("private") && !answer.cache_control.contains("no-store")
}

/// Checks that a request without the load balancer's cookie gets one with an endpoint's response,
/// and that a returned cookie is kept.
pub(super) fn for_balancer_cookie(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let (answer, route) = with_route(ledger, call)
        .filter(|(answer, route)| answer.status == 200 && route.has("service.cookie"))?;
    let is_fetched = !has_any(&route.features, CACHE)
        || answer.text.contains("fwd=") && !answer.text.contains("collapsed");
    answer.created.filter(|made| {
        route.has_at(ledger.arrivals[*made].role, "service.cookie")
            && is_fetched
            && !route.has("split")
    })?;

    let was_set_here = |earlier: &Call| {
        with_route(ledger, earlier).is_some_and(|(_, own)| std::ptr::eq(own, route) || own == route)
    };

    let has_moved = || {
        route.has("mcp")
            && ledger
                .actions(call.sent, call.ended.unwrap_or(call.sent))
                .contains(TAKE_OUT)
    };

    let symptom = match (&call.returned, &answer.sticky) {
        // A session comes before the cookie, and a cookie leaves a drained replica.
        _ if route.has("mcp") && call.mcp_session.is_some() || has_moved() => return None,
        (None, None) => "no sticky cookie",
        (Some((earlier, _)), Some(_)) if was_set_here(&ledger.calls[*earlier]) => {
            "sticky cookie replaced"
        }
        _ => return None,
    };

    Some(Finding::new(
        ledger,
        call,
        Promise::OwnAnswer,
        symptom,
        format!(
            "returns {:?}, and is set {:?}",
            call.returned, answer.sticky
        ),
    ))
}

/// Checks that a request which is repeated with the same id at the same node is treated as the same
/// queued message.
pub(super) fn for_message_id(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let (answer, route) = with_route(ledger, call).filter(|(_, route)| route.has("enqueue.id"))?;
    let first = &ledger.calls[call.case];
    let (earlier, _) =
        with_route(ledger, first).filter(|(_, own)| *own == route && first.node == call.node)?;
    let symptom = match answer.status {
        202 if earlier.status == 202 && answer.message_id != earlier.message_id => {
            "repetition stored anew"
        }
        422 if earlier.status == 202 => "repetition refused",
        _ => return None,
    };

    Some(Finding::new(
        ledger,
        call,
        Promise::AccountedFor,
        symptom,
        format!("gets {} after a 202", answer.status),
    ))
}
