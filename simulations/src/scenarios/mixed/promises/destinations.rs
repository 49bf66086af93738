//! Checks where requests go: past a service that is known to be down, and to the replica that has
//! their session.

use super::{
    super::{
        calls::GRPC,
        endpoint::{SESSION, port},
        features::{CACHE, has_any},
        ledger::{Arrival, Ledger, SpanKind},
        routes::Role,
    },
    Finding, Promise, calls_of,
};

/// A request that does not reach the service cannot wait for it or fail there. gRPC calls and the
/// fetches of a cache have no fallback.
pub(super) fn passes_over(ledger: &Ledger, arrival: &Arrival) -> Option<Finding> {
    let call = calls_of(ledger, arrival)
        .into_iter()
        .rfind(|call| call.sent <= arrival.at)?;
    let document = ledger.documents_for(call).last()?;
    let route = document
        .route_for(call)
        .filter(|route| route.has("fallback"))?;
    let slot = document
        .routes
        .iter()
        .position(|own| own.as_ref() == Some(route))?;

    let is_down = |at| {
        ledger.had(at, at, |kind| {
            kind == SpanKind::KnownDown {
                team: call.team,
                slot,
            }
        })
    };

    let is_exempt = call.habits.contains(GRPC)
        || has_any(&route.features, CACHE) && !call.is_write()
        || arrival.header("x-shoal-copy").is_some();
    (arrival.role == Role::First && is_down(call.sent) && is_down(arrival.at) && !is_exempt).then(
        || {
            Finding::new(
                ledger,
                call,
                Promise::Failover,
                "asked while down",
                "reaches the first service beside its fallback".into(),
            )
        },
    )
}

pub(super) fn reaches_replica(ledger: &Ledger, arrival: &Arrival) -> Option<Finding> {
    let of_session: u16 = arrival
        .header("mcp-session-id")?
        .strip_prefix(SESSION)?
        .parse()
        .ok()?;

    let own = port(arrival.team, arrival.site, arrival.role);
    let call = *calls_of(ledger, arrival).first()?;
    (own != of_session).then(|| {
        Finding::new(
            ledger,
            call,
            Promise::Sessions,
            "other replica",
            format!("has its session at port {of_session}, and reaches {own}"),
        )
    })
}
