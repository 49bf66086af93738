//! Builds the route at which callers poll the status of a request that they sent with
//! `Prefer: respond-async`.
//!
//! Its path lies under the literal prefix of the original route's path, so that whatever directs
//! callers to the original route also directs them to the status route.

use crate::check::queue::plain_route;
use config::{
    DirectResponse, Enqueue, Expression, Input, PathPattern, PathSegment, Route, RouteAction,
    RouteId, RouteMatcher, RouteRules, SourceLocation, routing_table::assign_slots,
};
use http::{HeaderValue, Method};
use std::sync::Arc;

/// Returns the path at which callers ask for the status of a route's queued requests, up to the
/// slash before the ticket, which identifies one request. For `/orders/{id}` that is
/// `/orders/_status/HASH/`. The hash of the id tells routes with the same prefix apart.
pub(super) fn status_path(id: &RouteId, path: &PathPattern) -> Arc<str> {
    let fixed = path.segments.iter().map_while(|segment| match segment {
        PathSegment::Literal(text) if !text.is_empty() => Some(format!("/{text}")),
        PathSegment::Literal(_) | PathSegment::Capture(_) => None,
    });
    let prefix: String = fixed.collect();
    format!("{prefix}/_status/{:08x}/", fnv1a(id.as_str())).into()
}

/// Returns the 32-bit FNV-1a hash, which is the same on every node.
fn fnv1a(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}

pub(crate) fn add_status_routes(routes: &mut Vec<Arc<Route>>) {
    let added: Vec<Route> = routes
        .iter()
        .filter_map(|route| status_route(route))
        .collect();

    if !added.is_empty() {
        routes.extend(added.into_iter().map(Arc::new));
        assign_slots(routes.iter_mut());
    }
}

/// Builds the route at which callers poll the status of requests that `origin` has queued. It
/// admits the same callers, and does not count against their limits.
fn status_route(origin: &Route) -> Option<Route> {
    let path = origin.enqueue.as_ref()?.status_path.as_ref()?;
    let matcher = status_matcher(path, &origin.matcher);

    // A placeholder: the node answers with the status of the ticket instead.
    let answer = DirectResponse {
        status: 200,
        body: "".into(),
        template: None,
        content_type: HeaderValue::from_static("application/json"),
    };

    // Routes are told apart by their source locations, so this one needs its own.
    let place = SourceLocation {
        column: origin.place.column + 1,
        ..origin.place.clone()
    };

    Some(Route {
        rules: inherited_rules(origin).unless_empty(),
        enqueue: origin.enqueue.clone(),
        networks: origin.networks.clone(),
        providers: origin.providers.clone(),
        auth_rule: origin.auth_rule,
        errors: origin.errors.clone(),
        cors: origin.cors.clone(),
        named_headers: origin.named_headers.clone(),
        ..plain_route(
            format!("{}:status", origin.id),
            matcher,
            RouteAction::Respond(Arc::new(answer)),
            place,
        )
    })
}

/// Returns a matcher for `path` and a ticket, on the hosts and listeners of `origin`.
fn status_matcher(path: &str, origin: &RouteMatcher) -> RouteMatcher {
    let fixed = path
        .trim_matches('/')
        .split('/')
        .map(|text| PathSegment::Literal(text.into()));

    RouteMatcher {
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
        headers: Box::default(),
        query: Box::default(),
        path_regex: None,
        ..origin.clone()
    }
}

/// Returns the conditions that the status route takes over from `origin`: those from `[defaults]`,
/// unless they read a capture, which the status path lacks. The conditions that `origin` itself
/// writes are about the requests that it queues, so they are left out.
fn inherited_rules(origin: &Route) -> RouteRules {
    let of_defaults = origin
        .rules
        .iter()
        .flat_map(|rules| &rules.require[..rules.of_defaults]);
    let require: Vec<_> = of_defaults
        .filter(|condition| !needs_capture(condition))
        .cloned()
        .collect();

    RouteRules {
        of_defaults: require.len(),
        require,
        ..RouteRules::default()
    }
}

fn needs_capture(condition: &Expression) -> bool {
    condition
        .unguarded_reads()
        .any(|read| matches!(read.input, Input::Capture(_)))
}
