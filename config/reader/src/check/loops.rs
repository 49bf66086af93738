//! Reports services that lead back to this gateway, so that requests would loop.
//!
//! For each route, a sample request is followed through the routing table. Loops that depend on
//! more than the file, such as DNS names or rewritten paths, are not found here; the node detects
//! requests that return.

use super::Definitions;
use crate::file::ConfigReader;
use config::{
    Endpoint, HostHeaderPolicy, ListenerConfig, ListenerName, Route, RoutingRequest, RoutingTable,
    ServiceConfig, ValueMatch,
    own_addresses::{address, reaches},
    problem::codes,
    routing_table::SegmentHashBuilder,
};
use http::{HeaderMap, Method};
use std::{collections::HashMap, sync::Arc};

/// The maximum number of passes through this gateway for which the loop check follows a sample
/// request.
const HOPS_MAX: usize = 8;

/// What a sample request has where a route takes any value.
const ANY: &str = "any";

pub(super) fn report(
    routes: &RoutingTable,
    listeners: &Definitions<ListenerConfig>,
    services: &Definitions<ServiceConfig>,
    r: &mut ConfigReader<'_>,
) {
    let listeners: Vec<_> = listeners.values().cloned().collect();
    let suspects: Vec<_> = services
        .valid()
        .filter(|(_, service)| leads_to_listener(service, &listeners))
        .collect();

    // Most configurations have no endpoint that is a listener.
    if suspects.is_empty() {
        return;
    }

    let by_service = routes_by_service(routes);
    for (at, service) in suspects {
        for route in by_service.get(service.name.as_str()).into_iter().flatten() {
            let Some(listener) = returning_listener(route, service, routes, &listeners) else {
                continue;
            };

            let message = format!(
                "routing loop: service `{}` points back to this gateway's listener `{listener}`, \
                 where route `{}` matches again",
                service.name, route.id
            );
            let help = "point the endpoints at the actual upstream, or use `listen` to restrict \
                        the route to other listeners";
            r.problems
                .error(codes::ROUTING_LOOP, at, message)
                .help(help);
            break;
        }
    }
}

/// Whether one of the endpoints of a service is a listener of this gateway.
pub(super) fn leads_to_listener(
    service: &ServiceConfig,
    listeners: &[Arc<ListenerConfig>],
) -> bool {
    target_listener(service, listeners).is_some()
}

/// The routes that send requests to each service, in their order.
fn routes_by_service(routes: &RoutingTable) -> HashMap<&str, Vec<&Arc<Route>>, SegmentHashBuilder> {
    let mut by_service: HashMap<_, Vec<_>, _> = HashMap::default();
    for route in routes.iter() {
        for to in route.destinations() {
            if to.gets_request() && to.weight() != Some(0) {
                by_service
                    .entry(to.name().as_str())
                    .or_default()
                    .push(route);
            }
        }
    }

    by_service
}

/// Returns the listener through which requests that the route sends to the service return to the
/// same route.
fn returning_listener(
    start: &Arc<Route>,
    service: &Arc<ServiceConfig>,
    routes: &RoutingTable,
    listeners: &[Arc<ListenerConfig>],
) -> Option<ListenerName> {
    let mut sample = SampleRequest::new(start)?;
    let mut service = service;
    let mut route = start;
    for _ in 0..HOPS_MAX {
        sample = sample.forwarded(route, service)?;
        let listener = target_listener(service, listeners)?;
        let mut no_observer = ();
        route = routes.find(&sample.routing_request(listener), &mut no_observer)?;
        if route.index == start.index {
            return Some(listener.name.clone());
        }

        service = route
            .services()
            .into_iter()
            .find(|service| leads_to_listener(service, listeners))?;
    }

    None
}

/// Returns the listener at the address of one of the service's endpoints.
fn target_listener<'l>(
    service: &ServiceConfig,
    listeners: &'l [Arc<ListenerConfig>],
) -> Option<&'l Arc<ListenerConfig>> {
    service
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.weight > 0 && !endpoint.drain)
        .find_map(|endpoint| listener_at(endpoint, listeners))
}

fn listener_at<'l>(
    endpoint: &Endpoint,
    listeners: &'l [Arc<ListenerConfig>],
) -> Option<&'l Arc<ListenerConfig>> {
    let address = address(endpoint)?;
    listeners.iter().find(|listener| {
        listener.tls.is_some() == endpoint.tls
            && listener.bind.iter().any(|bind| reaches(address, *bind))
    })
}

/// A made-up request that a route matches, which is followed through the routing table to find
/// loops.
struct SampleRequest {
    method: Method,
    host: String,
    path: String,
    query: String,
    headers: HeaderMap,
}

impl SampleRequest {
    /// Builds a request that the route matches. Returns `None` if the route has a regular
    /// expression, for which no example can be constructed.
    fn new(route: &Route) -> Option<Self> {
        let matcher = &route.matcher;
        if matcher.path_regex.is_some() {
            return None;
        }

        let mut headers = HeaderMap::new();
        for (name, wanted) in &matcher.headers {
            if !matches!(wanted, ValueMatch::Absent) {
                headers.append(name, config::header_text(sample_value(wanted)?).ok()?);
            }
        }

        let mut query = String::new();
        for (name, wanted) in &matcher.query {
            if !matches!(wanted, ValueMatch::Absent) {
                query += &format!("&{name}={}", sample_value(wanted)?);
            }
        }

        let path = matcher.path.example(ANY);
        Some(Self {
            method: matcher.methods.first().cloned().unwrap_or(Method::GET),
            host: matcher
                .host
                .example(ANY)
                .unwrap_or_else(|| "any.example".into()),
            path,
            query,
            headers,
        })
    }

    /// Returns the request as this route would forward it to this service. Returns `None` if that
    /// cannot be predicted from the configuration, as when the route rewrites the path or edits
    /// headers.
    fn forwarded(mut self, route: &Route, service: &ServiceConfig) -> Option<Self> {
        // A JSON call to a gRPC service gets the path of its method.
        if service.grpc.is_some()
            || rewrites_requests(route)
            || route.inner_routes().any(|inner| rewrites_requests(inner))
        {
            return None;
        }

        let endpoint = service.endpoints.first()?;
        match &service.host {
            HostHeaderPolicy::Keep => {}
            HostHeaderPolicy::Endpoint => self.host = endpoint.host.to_string(),
            HostHeaderPolicy::Name(name) => {
                self.host = name.to_str().ok()?.split(':').next()?.to_string()
            }
        }

        Some(self)
    }

    fn routing_request<'s>(&'s self, listener: &'s ListenerConfig) -> RoutingRequest<'s> {
        RoutingRequest {
            listener: &listener.name,
            method: &self.method,
            host: &self.host,
            path: &self.path,
            query: &self.query,
            headers: &self.headers,
            https: listener.tls.is_some(),
            explicit_listener_only: listener.redirect.is_some(),
        }
    }
}

/// Returns a value that matches, if one can be made up.
fn sample_value(wanted: &ValueMatch) -> Option<&str> {
    match wanted {
        ValueMatch::Exact(exact) => Some(exact),
        ValueMatch::Present => Some(ANY),
        ValueMatch::Absent | ValueMatch::Regex(_) => None,
    }
}

/// Whether the route or one of its fallbacks changes the path, the headers or the query.
fn rewrites_requests(route: &Route) -> bool {
    let of_fallbacks = route.fallbacks().iter().map(|fallback| &fallback.request);
    of_fallbacks.chain([&*route.request]).any(|rewrite| {
        rewrite.path.is_some() || !rewrite.headers.is_empty() || rewrite.has_query_edits()
    })
}
