//! Finds cases in which a configuration change gives an existing route's derived id to a new route,
//! which would inherit its counters and usage.
//!
//! A route without an `id` derives one from its match. If several routes derive the same id, the
//! later ones get a number: `orders`, `orders-2`. So a route that is inserted first takes `orders`.

use config::{
    ConfigProblem, GatewayConfig, Route, gateway::common_requests::is_same,
    names::route_id_from_match, problem::codes,
};

/// Returns an error for each new route that would take the id of an existing route, which would
/// then get a numeric suffix on its id.
pub fn taken_ids(old: &GatewayConfig, new: &GatewayConfig) -> Vec<ConfigProblem> {
    let (_, changed) = super::routes_that_may_differ(old, new);
    let mut problems = Vec::new();

    for route in changed.iter().filter(|route| has_numbered_id(route)) {
        let Some(lost_id) = previous_id_if_changed(old, route) else {
            continue;
        };

        // Removing a route renumbers those after it. Only a route that is new takes an id.
        if let Some(taker) = new.routes.get(lost_id)
            && !old.routes.iter().any(|known| is_same_route(known, taker))
        {
            problems.push(id_taken(lost_id, taker, route));
        }
    }

    problems
}

/// Whether the id ends in a number, as `orders-2` does. A route with several matches is listed once
/// for each, so only its first match counts.
fn has_numbered_id(route: &Route) -> bool {
    route.matcher.position() == 0 && route.numbered_id_base().is_some()
}

/// Returns the derived id that `route` has in `old`, if that differs from its id now.
fn previous_id_if_changed<'g>(old: &'g GatewayConfig, route: &Route) -> Option<&'g str> {
    if let Some(before) = old.routes.get(route.id.as_str())
        && is_same_route(before, route)
    {
        return None;
    }

    // Routes that derive the same id are named `base`, `base-2`, `base-3` and so on.
    let base = route_id_from_match(&route.matcher.match_text);
    let mut candidate = old.routes.get(&base)?;
    let mut number = 1;
    while !is_same_route(candidate, route) {
        number += 1;
        candidate = old.routes.get(&format!("{base}-{number}"))?;
    }

    Some(candidate.id.as_str())
}

fn is_same_route(a: &Route, b: &Route) -> bool {
    a.place.document() == b.place.document() && is_same(&a.matcher, &b.matcher)
}

fn id_taken(id: &str, taker: &Route, older: &Route) -> ConfigProblem {
    ConfigProblem::error_beside(
        codes::DUPLICATE_NAME,
        taker.place.clone(),
        older.place.clone(),
        format!(
            "this route would take over the ID `{id}` from an existing route, along with its \
             counters and usage"
        ),
        "set a unique `id` on this route",
    )
}
