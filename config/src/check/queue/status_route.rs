//! Builds the route at which callers poll the status of a request that they sent with
//! `Prefer: respond-async`.
//!
//! Its path lies under the literal prefix of the original route's path, so that whatever directs
//! callers to the original route also directs them to the status route.

use crate::{
    DirectResponse, Enqueue, Expression, Input, PathPattern, PathSegment, Route, RouteAction,
    RouteId, RouteMatcher, RouteRules, SourceLocation,
    check::queue::plain_route,
    routing_table::{NO_SLOT, assign_slots},
};
use http::{HeaderValue, Method};
use std::sync::Arc;

/// Returns the path at which callers ask for the status of a route's queued requests, up to the
/// slash before the ticket. Its last segment tells routes with the same prefix apart.
pub(super) fn status_path(id: &RouteId, path: &PathPattern) -> Arc<str> {
    let fixed = path.segments.iter().map_while(|segment| match segment {
        PathSegment::Literal(text) if !text.is_empty() => Some(format!("/{text}")),
        PathSegment::Literal(_) | PathSegment::Capture(_) => None,
    });
    let hash = id.as_str().bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    format!("{}/_status/{hash:08x}/", fixed.collect::<String>()).into()
}

pub(in crate::check) fn add_status_routes(routes: &mut Vec<Arc<Route>>) {
    let added: Vec<Route> = routes
        .iter()
        .filter_map(|route| status_route(route))
        .collect();

    if !added.is_empty() {
        routes.extend(added.into_iter().map(|route| {
            Arc::new(Route {
                index: NO_SLOT,
                ..route
            })
        }));

        assign_slots(routes.iter_mut());
    }
}

/// Builds the route at which callers poll the status of requests that the route `of` has queued. It
/// admits the same callers, and does not count against their limits.
fn status_route(of: &Route) -> Option<Route> {
    let path = of.enqueue.as_ref()?.status_path.as_ref()?;
    let fixed = path
        .trim_matches('/')
        .split('/')
        .map(|text| PathSegment::Literal(text.into()));
    let matcher = RouteMatcher {
        match_text: format!("GET {path}{{{}}}", Enqueue::TICKET).into(),
        methods: vec![Method::GET, Method::HEAD],
        path: PathPattern {
            segments: fixed
                .chain([PathSegment::Capture(Enqueue::TICKET.into())])
                .collect(),
            catch_all: None,
            rest_begins: None,
            groups: None,
        },
        headers: Vec::new(),
        query: Box::default(),
        path_regex: None,
        ..RouteMatcher::clone(&of.matcher)
    };

    // The node replaces it by the page.
    let answer = DirectResponse {
        status: 200,
        body: "".into(),
        template: None,
        content_type: HeaderValue::from_static("application/json"),
    };

    // Routes are told apart by their places.
    let place = SourceLocation {
        column: of.place.column + 1,
        ..of.place.clone()
    };

    // The route's own conditions are about its own requests.
    let has_no_capture = |it: &&Arc<Expression>| {
        it.unguarded_reads()
            .all(|read| !matches!(read.input, Input::Capture(_)))
    };

    let require: Vec<_> = of
        .rules
        .iter()
        .flat_map(|rules| &rules.require[..rules.of_defaults])
        .filter(has_no_capture)
        .cloned()
        .collect();

    Some(Route {
        rules: RouteRules {
            of_defaults: require.len(),
            require,
            ..RouteRules::default()
        }
        .unless_empty(),
        enqueue: of.enqueue.clone(),
        networks: of.networks.clone(),
        providers: of.providers.clone(),
        auth_rule: of.auth_rule,
        errors: of.errors.clone(),
        cors: of.cors.clone(),
        named_headers: of.named_headers.clone(),
        ..plain_route(
            format!("{}:status", of.id),
            matcher,
            RouteAction::Respond(Arc::new(answer)),
            place,
        )
    })
}
