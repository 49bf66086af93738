//! Finds cases in which a configuration change gives an existing route's derived id to a new route,
//! which would inherit its counters and usage.

use crate::{
    ConfigProblem, GatewayConfig, Route, gateway::common_requests::is_same,
    names::route_id_from_match, problem::codes,
};

/// Returns an error for each new route that would take the id of an existing route, which would
/// then get a numeric suffix on its id.
pub fn taken_ids(old: &GatewayConfig, new: &GatewayConfig) -> Vec<ConfigProblem> {
    let is_it = |a: &Route, b: &Route| {
        a.place.document() == b.place.document() && is_same(&a.matcher, &b.matcher)
    };

    let taken = |older: &Route| {
        if old
            .routes
            .get(older.id.as_str())
            .is_some_and(|before| is_it(before, older))
        {
            return None;
        }

        let base = route_id_from_match(&older.matcher.match_text);
        let ids = [base.clone()]
            .into_iter()
            .chain((2..).map(|number| format!("{base}-{number}")));
        let before = ids
            .map_while(|id| old.routes.get(&id))
            .find(|before| is_it(before, older))?;

        // Where a route is removed, those after it move up. That is not held against the one that
        // removes it.
        let taker = new
            .routes
            .get(before.id.as_str())
            .filter(|taker| !old.routes.iter().any(|known| is_it(known, taker)))?;
        let message = format!(
            "this route would take the id `{}` from an older one, with its counts and usage",
            before.id
        );

        let help = "give it an `id` that no route has";
        Some(ConfigProblem::error_beside(
            codes::DUPLICATE_NAME,
            taker.place.clone(),
            older.place.clone(),
            message,
            help,
        ))
    };

    let changed = super::routes_that_may_differ(old, new)
        .1
        .iter()
        .map(|route| &**route);

    changed
        .filter(|route| route.matcher.position() == 0 && route.numbered_id_base().is_some())
        .filter_map(taken)
        .collect()
}
