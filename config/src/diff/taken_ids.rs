//! Finds routes whose derived id, and with it their counts and usage, a change gives to a new route.

use crate::{ConfigProblem, GatewayConfig, Route, pattern::route_id_from_match, problem::codes, trespass::is_same};

/// Returns an error at each route that takes the id of an older one, which would get a number behind its id.
pub fn taken_ids(old: &GatewayConfig, new: &GatewayConfig) -> Vec<ConfigProblem> {
    let is_it = |a: &Route, b: &Route| a.place.document() == b.place.document() && is_same(&a.matcher, &b.matcher);
    let is_numbered = |route: &&Route| {
        let split = route.id.as_str().rsplit_once('-').filter(|(_, number)| number.bytes().all(|byte| byte.is_ascii_digit()));
        split.is_some_and(|(base, _)| base == route_id_from_match(&route.matcher.match_text))
    };
    let taken = |older: &Route| {
        if old.routes.get(older.id.as_str()).is_some_and(|before| is_it(before, older)) {
            return None;
        }
        let base = route_id_from_match(&older.matcher.match_text);
        let ids = [base.clone()].into_iter().chain((2..).map(|number| format!("{base}-{number}")));
        let before = ids.map_while(|id| old.routes.get(&id)).find(|before| is_it(before, older))?;
        // Where a route is removed, those after it move up. That is not held against the one that removes it.
        let taker = new.routes.get(before.id.as_str()).filter(|taker| !old.routes.iter().any(|known| is_it(known, taker)))?;
        let message = format!("this route would take the id `{}` from an older one, with its counts and usage", before.id);
        let help = "give it an `id` that no route has";
        Some(ConfigProblem::error_beside(codes::DUPLICATE_NAME, taker.place.clone(), older.place.clone(), message, help))
    };
    new.routes.each_once().map(|route| &**route).filter(is_numbered).filter_map(taken).collect()
}
