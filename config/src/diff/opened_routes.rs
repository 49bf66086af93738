//! Finds routes that were protected and are open to every caller in a new configuration.
//!
//! One missing file can do that: without any `[auth.NAME]`, routes that name no provider ask for nothing.

mod moved_operations;
mod moved_requests;

use crate::{ColdCollect as _, GatewayConfig, HostPattern, LimitMode, ListenerName, PathSegment, Route, RoutingRequest, ValueMatch};
use http::{HeaderMap, Method};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// Returns the ids of the opened routes. For one that is gone, the text also names the open route that now takes its requests.
pub fn opened_routes(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    let (old_routes, new_routes) = super::routes_that_may_differ(old, new);
    let by_id: HashMap<&str, &Arc<Route>> = new_routes.iter().map(|route| (route.id.as_str(), route)).collect();
    // A match that has left a list is like a route that is gone.
    let is_dropped = |was: &Route| {
        was.matcher.list.is_some() && new.routes.with_id(was.id.as_str()).iter().all(|is| is.matcher.match_text != was.matcher.match_text)
    };
    let opened = |was: &Arc<Route>| match by_id.get(was.id.as_str()) {
        Some(is) if has_lost_protection(was, is) => Some(was.id.as_str().into()),
        Some(_) if !is_dropped(was) => None,
        _ => {
            let is = successor(was, new).filter(|is| is.has_content() && has_lost_protection(was, is))?;
            Some(format!("{} (by {})", was.id, is.id).into())
        }
    };
    let same_match = |was: &Route| new.routes.with_id(was.id.as_str()).iter().find(|is| is.matcher.match_text == was.matcher.match_text);
    let counterpart = |was: &Route| by_id.get(was.id.as_str()).map(|is| same_match(was).unwrap_or(is));
    let operations = old_routes.iter().filter_map(|was| Some(opened_operations(was, counterpart(was)?))).flatten();
    let mut named = HashSet::new();
    let all = old_routes.iter().filter(|was| was.is_protected()).filter_map(opened).chain(operations);
    all.filter(|id| named.insert(Arc::clone(id))).collect()
}

/// Returns the ids of the operations that are opened although their route is not. One that a route lacks counts as the route itself.
fn opened_operations(was: &Route, is: &Route) -> Vec<Arc<str>> {
    fn by_id(route: &Route) -> BTreeMap<&str, &Route> {
        route.inner_routes().filter(|inner| inner.operation.is_some()).map(|inner| (inner.id.as_str(), &**inner)).cold_collect()
    }
    let is_opened = |was: &Route, is: &Route| was.is_protected() && has_lost_protection(was, is);
    if is_opened(was, is) {
        return Vec::new();
    }
    let before = by_id(was);
    let after = by_id(is);
    // An operation that has left an enforced document is refused.
    let refuses_others = after.values().filter_map(|route| route.operation.as_ref()).any(|it| it.document.used.mode == LimitMode::Enforce);
    let ids: BTreeSet<&str> = after.keys().chain(before.keys().filter(|_| !refuses_others)).copied().cold_collect();
    ids.into_iter().filter(|id| is_opened(before.get(id).unwrap_or(&was), after.get(id).unwrap_or(&is))).map(Arc::from).collect()
}

/// As [`opened_routes`], and with the protected routes that lose some of their requests to an open one.
pub fn opened_by_change(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    let mut opened = opened_for_typical_requests(old, new);
    let Some((moves, of_operations)) = moved_requests::moved_requests(old, new).zip(moved_operations::moved_operations(old, new)) else {
        opened.push("perhaps others (too many routes overlap to compare them)".into());
        return opened;
    };
    let mut named: HashSet<Arc<str>> = opened.iter().cloned().collect();
    for (was, is) in moves {
        let text: Arc<str> = if was.id == is.id { was.id.as_str().into() } else { format!("{} (by {})", was.id, is.id).into() };
        if named.insert(text.clone()) {
            opened.push(text);
        }
    }
    opened.extend(of_operations.into_iter().filter(|text| named.insert(Arc::clone(text))));
    opened
}

/// As [`opened_routes`], and with the open routes whose typical request a protected one has had, whatever their services are.
fn opened_for_typical_requests(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    let takes_protected = |is: &Arc<Route>| {
        let was = successor(is, old).filter(|was| was.id != is.id && was.is_protected() && has_lost_protection(was, is))?;
        // An example may not meet a regular expression, so a route that the old configuration has as it is takes nothing.
        let is_new = old.routes.with_id(is.id.as_str()).iter().all(|before| !before.eq_ignoring_place(is));
        (is_new && new.routes.get(was.id.as_str()).is_some()).then(|| format!("{} (by {})", was.id, is.id).into())
    };
    let (_, new_routes) = super::routes_that_may_differ(old, new);
    let open = new_routes.iter().filter(|is| is.has_content() && !is.requires_credentials());
    let has_protected = old.routes.iter().any(|was| was.is_protected());
    opened_routes(old, new).into_iter().chain(open.filter(|_| has_protected).filter_map(takes_protected)).collect()
}

fn has_lost_protection(was: &Route, is: &Route) -> bool {
    // A condition may be about anything, so it replaces neither credentials nor networks.
    let has_condition_in_place = is.has_own_conditions() && !was.networks.is_restricted();
    !is.requires_credentials() && (was.requires_credentials() || !is.networks.is_restricted() && !has_condition_in_place)
}

/// The route of a configuration that takes a typical request of another route.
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
    let example = |wanted: &ValueMatch| match wanted {
        ValueMatch::Exact(value) => Some(value.to_string()),
        ValueMatch::Present | ValueMatch::Regex(_) => Some("0".to_string()),
        ValueMatch::Absent => None,
    };
    let headers = matcher.headers.iter().filter_map(|(name, wanted)| Some((name.clone(), example(wanted)?.parse().ok()?)));
    let query = matcher.query.iter().filter_map(|(name, wanted)| Some(format!("{name}={}", example(wanted)?)));
    let any_listener = ListenerName::new("");
    let request = RoutingRequest {
        listener: matcher.listeners.first().or_else(|| new.listeners.first().map(|listener| &listener.name)).unwrap_or(&any_listener),
        method: matcher.methods.first().unwrap_or(&Method::GET),
        host: &host,
        path: &format!("/{path}"),
        query: &query.collect::<Vec<_>>().join("&"),
        headers: &headers.collect::<HeaderMap>(),
        https: true,
        explicit_listener_only: false,
    };
    new.routes.find(&request, &mut ())
}
