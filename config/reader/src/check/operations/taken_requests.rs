//! Reports a route that takes precedence over an API operation that has stricter access rules or
//! limits, so that requests bypass them. A route for `/shop/admin/**`, for example, takes the
//! requests of an operation `/shop/admin/users` that belongs to a route for `/shop/**`.

use crate::{
    check::overlap::RouteDraft,
    file::ConfigReader,
    ownership::{precedes, route_index::RouteIndex},
};
use config::{
    OperationSelector, Route, RouteAction, RouteMatcher,
    gateway::common_requests::{CommonRequests, includes},
    problem::codes,
    routing_table::precedence_order,
    source_text::Span,
};
use http::Method;
use std::sync::Arc;

pub(crate) fn report_taken_requests(
    routes: &[Arc<Route>],
    drafts: &[&RouteDraft],
    r: &mut ConfigReader<'_>,
) {
    let stricter = stricter_operations(routes);
    if stricter.is_empty() {
        return;
    }

    let all: Vec<&Route> = routes.iter().map(Arc::as_ref).collect();
    let index = RouteIndex::new(&all);

    // The index counts its steps for callers that limit their work. The count is ignored here.
    let mut steps = 0;
    for (route, operation) in stricter {
        let matcher = operation
            .operation_matcher()
            .unwrap_or_else(|| RouteMatcher {
                methods: if route.is_selected_by_body() {
                    vec![Method::POST]
                } else {
                    route.matcher.methods.clone()
                },
                ..RouteMatcher::clone(&route.matcher)
            });

        for other in index.intersecting(&matcher, &mut steps) {
            // An operation that a body or a caller selects has no path. So a route with operations
            // of its own has made its own choice, and so has one for some of the paths, unless
            // these are of an MCP server, which takes each call at any of them.
            let has_all_calls = route.operation_selector() == Some(&OperationSelector::Tool)
                || includes(&other.matcher.path, &matcher.path, false);
            let is_other_choice = operation.operation.is_none()
                && (other.body_operations().is_some() || !has_all_calls);

            if !is_other_choice
                && takes_requests(other, route, &matcher)
                && !is_as_strict(other, operation)
            {
                report(other, route, operation, drafts, r);
            }
        }
    }
}

/// Returns the operations that ask more of callers than their route does, as pairs of the route and
/// the operation.
fn stricter_operations(routes: &[Arc<Route>]) -> Vec<(&Route, &Route)> {
    let mut stricter = Vec::new();
    for route in routes {
        for operation in route.inner_routes() {
            if has_settings(operation) && !is_as_strict(route, operation) {
                stricter.push((route.as_ref(), operation.as_ref()));
            }
        }
    }

    stricter
}

/// Reports that `other` takes requests from an `operation` of `route`.
fn report(
    other: &Route,
    route: &Route,
    operation: &Route,
    drafts: &[&RouteDraft],
    r: &mut ConfigReader<'_>,
) {
    let Some(other_at) = location(other, drafts) else {
        return;
    };
    let Some(route_at) = location(route, drafts) else {
        return;
    };

    let message = format!(
        "route `{}` takes precedence over operation `{}`, so some requests bypass the operation's \
         access rules and limits",
        other.id, operation.id
    );
    let help = "move this route's keys into the operation's entry of `operations` and remove the \
                route, or copy the operation's access rules and limits to it";
    r.problems
        .error(codes::OPERATION_TAKEN, other_at, message)
        .help(help)
        .also(route_at);
}

fn has_settings(route: &Route) -> bool {
    let of_document = route.operation.as_ref();
    route.body_operation().is_some() || of_document.is_some_and(|it| it.has_settings)
}

/// Whether `other` forwards some requests that match `operation`, in the place of `route`. A route
/// for another host, with endpoints of its own, is another site.
fn takes_requests(other: &Route, route: &Route, operation: &RouteMatcher) -> bool {
    let (own, host) = (&other.matcher.host, &operation.host);
    let is_same_site = own == host || host.includes(own) && route.shares_endpoints_with(other);

    other.id != route.id
        && !other.is_tunnel()
        && is_same_site
        && precedes(other, route)
        && matches!(other.action, RouteAction::Forward(_))
        && CommonRequests::new(operation, &other.matcher).is_some_and(|common| {
            !common.are_matched_by(narrower_operations(route, operation).iter())
        })
}

/// Returns the operations of `route` that take precedence over `operation`, as `/orders/new` does
/// over `/orders/{id}`.
fn narrower_operations(route: &Route, operation: &RouteMatcher) -> Vec<RouteMatcher> {
    let all = route.inner_routes().filter_map(|it| it.operation_matcher());
    all.filter(|other| precedence_order(other, operation).is_lt())
        .collect()
}

/// Whether `route` has all limits of `operation`, and access rules that are at least as strict.
fn is_as_strict(route: &Route, operation: &Route) -> bool {
    let has_limits = operation
        .limits
        .iter()
        .all(|limit| route.limits.iter().any(|own| own.name == limit.name));
    let protection = route.protection();

    has_limits && protection.is_at_least_as_strict_as(operation.protection())
}

fn location(route: &Route, drafts: &[&RouteDraft]) -> Option<Span> {
    let position = route.matcher.position();
    drafts
        .iter()
        .find(|draft| draft.id == route.id && draft.matcher.position() == position)
        .map(|draft| draft.at)
}
