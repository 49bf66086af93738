//! Checks that a request goes on with the values of its own lookups, and that its response tells
//! of one that has failed. A verdict is part of the model of admission, in `routes`.

use super::{
    super::{
        calls::Call,
        ledger::{Arrival, Ledger},
        lookups::{has_offer, offer, segment, ticket},
        routes::Route,
    },
    Finding, Promise, calls_of,
    effects::with_route,
    is_in_trouble,
};

/// Describes the first header that does not have what the route looks up for this call.
fn wrong_value(arrival: &Arrival, call: &Call, route: &Route) -> Option<String> {
    let segment = segment(call.subject());
    let offer = has_offer(call.case).then(|| offer(&segment));
    let values = [
        ("lookup.ticket", "x-ticket", Some(ticket(call.case))),
        ("lookup.account", "x-segment", Some(segment)),
        ("lookup.offer", "x-offer", offer),
    ];

    values.into_iter().find_map(|(feature, header, value)| {
        let (sent, due) = (arrival.header(header), value.filter(|_| route.has(feature)));
        (sent != due).then(|| format!("`{header}` is {sent:?} instead of {due:?}"))
    })
}

pub(super) fn own_values(ledger: &Ledger, arrival: &Arrival) -> Option<Finding> {
    let calls = calls_of(ledger, arrival);
    if calls.iter().any(|call| is_in_trouble(ledger, call)) {
        return None;
    }

    // It is enough that one of the routes which may have served it explains the values.
    let mut wrong = None;
    for call in calls {
        for route in ledger.routes_for(call).into_iter().flatten() {
            wrong = Some((call, wrong_value(arrival, call, route)?));
        }
    }

    let (call, what) = wrong?;
    let evidence = format!("arrives, and {what}");
    Some(Finding::new(
        ledger,
        call,
        Promise::Lookups,
        "other value",
        evidence,
    ))
}

/// Checks `X-Missing-Lookups`, and that the route's cache shares a response only between requests
/// with the same looked-up values.
pub(super) fn for_response(ledger: &Ledger, call: &Call) -> Option<Finding> {
    let (answer, route) = with_route(ledger, call).filter(|_| call.is_served())?;
    let is_incomplete = route.has("lookup.offer") && !has_offer(call.case);
    let is_marked = answer.text.contains("\"x-missing-lookups\"");

    let made_with = answer.created.map(|made| &ledger.arrivals[made]);
    let wrong = made_with
        .filter(|_| route.has("lookup.account"))
        .and_then(|arrival| wrong_value(arrival, call, route));

    let (symptom, evidence) = match (is_incomplete, is_marked) {
        (true, false) => ("failure not told", "gets no X-Missing-Lookups".into()),
        (false, true) => ("failure made up", "gets X-Missing-Lookups".into()),
        _ => (
            "made for other values",
            format!("gets a response for which {}", wrong?),
        ),
    };

    Some(Finding::new(
        ledger,
        call,
        Promise::Lookups,
        symptom,
        evidence,
    ))
}
