//! Warns if a route takes precedence over an API operation that has stricter access rules or
//! limits, so that requests bypass them.

use crate::{
    Route, RouteAction,
    check::overlap::RouteDraft,
    file::ConfigReader,
    gateway::common_requests::CommonRequests,
    problem::codes,
    trespass::{precedes, route_index::RouteIndex},
};
use std::sync::Arc;

pub(in crate::check) fn warn_of_taken_requests(
    routes: &[Arc<Route>],
    drafts: &[&RouteDraft],
    r: &mut ConfigReader<'_>,
) {
    let with_settings = |inner: &&Arc<Route>| {
        inner
            .operation
            .as_ref()
            .is_some_and(|operation| operation.has_settings)
    };

    let operations = routes.iter().flat_map(|route| {
        route
            .inner_routes()
            .filter(with_settings)
            .map(move |inner| (route, inner))
    });
    let mut guarded = operations
        .filter(|(route, operation)| !covers(route, operation))
        .peekable();
    if guarded.peek().is_none() {
        return;
    }

    let index = RouteIndex::new(&routes.iter().map(|route| &**route).collect::<Vec<_>>());
    let place = |route: &Route| {
        drafts
            .iter()
            .find(|it| it.id == route.id && it.matcher.position() == route.matcher.position())
            .map(|it| it.at)
    };

    for (route, operation) in guarded {
        let Some(matcher) = operation.operation_matcher() else {
            continue;
        };

        let takes = |other: &&Route| {
            other.id != route.id
                && precedes(other, route)
                && matches!(other.action, RouteAction::Forward(_))
                && !covers(other, operation)
                && CommonRequests::of(&matcher, &other.matcher).is_some()
        };

        for other in index
            .overlapping(&matcher.host, &matcher.path, &mut 0)
            .into_iter()
            .filter(takes)
        {
            let Some((at, own)) = place(other).zip(place(route)) else {
                continue;
            };

            let message = format!(
                "route `{}` takes requests from the operation `{}`, whose own rules for callers do \
                 not apply to them",
                other.id, operation.id
            );
            let problem = r.problems.warning(codes::OPERATION_TAKEN, at, message);
            problem
                .help(
                    "write its settings into `operations` of the other route, or repeat those \
                     rules here",
                )
                .also(own);
        }
    }
}

fn covers(route: &Route, operation: &Route) -> bool {
    route
        .protection()
        .is_at_least_as_strict_as(operation.protection())
        && operation
            .limits
            .iter()
            .all(|limit| route.limits.iter().any(|own| own.name == limit.name))
}
