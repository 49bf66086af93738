//! Finds the routes that differ between two configurations. A route with several matches counts
//! once.

use super::{ResourceChanges, changes, routes_that_may_differ};
use config::{GatewayConfig, Route};
use std::sync::Arc;

/// The name that a configuration diff lists among the changed routes if the error responses to
/// requests that match no route have changed.
const DEFAULTS: &str = "[defaults]";

pub(super) fn route_changes(old: &GatewayConfig, new: &GatewayConfig) -> ResourceChanges {
    let (before, after) = routes_that_may_differ(old, new);
    let mut found = changes(
        &first_matches(before),
        &first_matches(after),
        |route| route.id.as_str(),
        |a, b| a.is_copy_of(b) || a.eq_ignoring_place(b),
    );

    if old.routes.default_errors() != new.routes.default_errors()
        || old.routes.default_error_headers() != new.routes.default_error_headers()
    {
        found.changed.push(DEFAULTS.into());
    }

    found
}

/// Keeps one entry for each route. A route with several matches has an entry for each match, and
/// the first is enough to compare, because it lists the other matches.
fn first_matches(routes: &[Arc<Route>]) -> Vec<Arc<Route>> {
    routes
        .iter()
        .filter(|route| route.matcher.position() == 0)
        .cloned()
        .collect()
}
