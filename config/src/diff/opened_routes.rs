//! Finds routes that were protected and are open to every caller in a new configuration.
//!
//! One missing file can do that: without any `[auth.NAME]`, routes that name no provider ask for nothing.

use crate::{GatewayConfig, HostPattern, PathSegment, Route, RouteAction, RoutingRequest};
use http::{HeaderMap, Method};
use std::{collections::HashMap, sync::Arc};

/// Returns the ids of the opened routes. For one that is gone, the text also names the open route that now takes its requests.
pub fn opened_routes(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    let (old_routes, new_routes) = super::routes_that_may_differ(old, new);
    let by_id: HashMap<&str, &Arc<Route>> = new_routes.iter().map(|route| (route.id.as_str(), route)).collect();
    let opened = |was: &Arc<Route>| match by_id.get(was.id.as_str()) {
        Some(is) => has_lost_protection(was, is).then(|| was.id.as_str().into()),
        None => {
            let is = successor(was, new).filter(|is| matches!(is.action, RouteAction::Forward(_)) && has_lost_protection(was, is))?;
            Some(format!("{} (by {})", was.id, is.id).into())
        }
    };
    old_routes.iter().filter(|was| was.is_protected()).filter_map(opened).collect()
}

fn has_lost_protection(was: &Route, is: &Route) -> bool {
    !is.requires_credentials() && (was.requires_credentials() || is.networks.allow.is_empty())
}

/// The route of the new configuration that takes a typical request of one that is gone.
fn successor<'g>(gone: &Route, new: &'g GatewayConfig) -> Option<&'g Arc<Route>> {
    let matcher = &gone.matcher;
    let segments = matcher.path.segments.iter().map(|segment| match segment {
        PathSegment::Literal(literal) => &**literal,
        PathSegment::Capture(_) => "0",
    });
    let path = segments.chain(matcher.path.catch_all.as_ref().map(|_| "0")).collect::<Vec<_>>().join("/");
    let host = match &matcher.host {
        HostPattern::Any => String::new(),
        HostPattern::Exact(host) => host.to_string(),
        HostPattern::Wildcard(suffix) => format!("0.{suffix}"),
    };
    let request = RoutingRequest {
        listener: matcher.listeners.first().or_else(|| new.listeners.first().map(|listener| &listener.name))?,
        method: matcher.methods.first().unwrap_or(&Method::GET),
        host: &host,
        path: &format!("/{path}"),
        query: "",
        headers: &HeaderMap::new(),
        https: true,
        explicit_listener_only: false,
    };
    new.routes.find(&request, &mut ())
}
