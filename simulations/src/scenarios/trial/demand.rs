//! The requests that callers send: one kind for each route, at a higher rate than its limits allow.

use super::sim_config::SimConfig;
use config::{
    GatewayConfig, Importance, KeyPart, Limit, LimitBackend, LimitMode, PathSegment, Route,
    RouteAction, RoutingRequest, ServiceName, ValueMatch, VersionSource,
};
use hyper::{
    HeaderMap, Method,
    header::{self, HeaderName},
};
use std::{fmt, net::SocketAddr, sync::Arc};

/// The value of everything that callers may choose, so that all of them share one bucket.
pub(super) const VALUE: &str = "one";

/// Requests per second over all regions: for a route without limits, and at most for one with
/// limits.
const UNLIMITED: f64 = 2.0;
const MOST: f64 = 200.0;

/// Demand over all regions as a multiple of the limit, and the least demand in requests per second.
/// With less, a far too generous small limit would go unnoticed.
const TIMES: f64 = 2.0;
const LEAST: f64 = 5.0;

/// One kind of request.
pub(super) struct RequestFlow {
    pub(super) route: Arc<str>,
    /// The importance of this kind of request for callers without a plan.
    pub(super) importance: Importance,
    pub(super) port: u16,
    pub(super) method: Method,
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    /// If set, this is sent to Envoy's rate limit service instead of a request.
    pub(super) envoy_call: Option<bytes::Bytes>,
    /// Headers that the limits use as keys and whose values the caller may choose.
    pub(super) named_by: Vec<HeaderName>,
    /// Requests per second over all regions.
    pub(super) rate: f64,
    pub(super) cost: u64,
    /// The buckets of enforced limits that the request takes tokens from.
    pub(super) buckets: Vec<Bucket>,
    /// Whether a limit on requests at once may refuse the request. No promise about rates holds for
    /// such a limit.
    pub(super) has_places: bool,
    /// Whether the only limit is counted by an external store.
    pub(super) stored: bool,
    pub(super) services: Vec<ServiceName>,
    /// The status that the route itself responds with, if it does.
    pub(super) answers: Option<u16>,
}

/// One bucket of a limit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Bucket {
    pub(super) limit: Arc<str>,
    /// The request's value for each part of the key.
    pub(super) key: Vec<String>,
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.limit)
    }
}

/// The kinds of requests for all routes, and the routes for which none was found.
pub(super) fn flows(sim_config: &SimConfig) -> (Vec<RequestFlow>, Vec<Arc<str>>) {
    let gateway = &sim_config.gateway;
    let mut flows = Vec::new();
    let mut routes_without_request = Vec::new();
    for route in gateway
        .routes
        .iter()
        .filter(|route| !route.matcher.match_text.starts_with(super::guessers::HOST))
    {
        match flow(gateway, route) {
            Some(flow) => flows.push(flow),
            None => routes_without_request.push(route.matcher.match_text.clone()),
        }
    }

    for flow in super::envoy_calls::flows(gateway) {
        flow.map_or_else(
            |limit| routes_without_request.push(limit),
            |flow| flows.push(flow),
        );
    }

    (flows, routes_without_request)
}

/// Requests per second for a limit that allows this many, which may be infinite.
pub(super) fn demand_for(allowed: f64) -> f64 {
    if allowed.is_finite() {
        (TIMES * allowed).clamp(LEAST, MOST)
    } else {
        UNLIMITED
    }
}

/// The version of an API that callers ask for: the last one that does not end.
struct AskedVersion<'a> {
    name: &'a str,
    /// The route as it is for this version.
    route: &'a Route,
    sources: &'a [VersionSource],
}

impl<'a> AskedVersion<'a> {
    fn from_route(route: &'a Route) -> Option<Self> {
        let versions = route.versions.as_ref()?;
        let all = &versions.api.versions;
        let index = all.iter().rposition(|version| !version.ends).unwrap_or(0);
        Some(Self {
            name: &all.get(index)?.name,
            route: versions.routes.get(index)?,
            sources: &versions.sources,
        })
    }

    /// Names the version in a request, unless its path does.
    fn add_to(&self, headers: &mut HeaderMap, query: &mut Vec<String>) -> Option<()> {
        match self.sources.first() {
            Some(VersionSource::Header(name)) => _ = headers.insert(name, self.name.parse().ok()?),
            Some(VersionSource::Query(name)) => query.push(format!("{name}={}", self.name)),
            Some(VersionSource::MediaType) => {
                let accepted = format!("application/vnd.shop.{}+json", self.name);
                headers.insert(header::ACCEPT, accepted.parse().ok()?);
            }
            Some(VersionSource::Path) | None => {}
        }
        Some(())
    }
}

fn flow(gateway: &GatewayConfig, route: &Route) -> Option<RequestFlow> {
    let matcher = &route.matcher;

    // Simulated callers have other addresses than the file expects.
    if !(route.networks.allow.is_empty() && route.networks.deny.is_empty()) {
        return None;
    }

    let listener = gateway.listeners.iter().find(|listener| {
        matcher.listeners.is_empty() || matcher.listeners.contains(&listener.name)
    })?;
    let method = matcher.methods.first().cloned().unwrap_or(Method::GET);
    let host = matcher
        .host
        .example("any")
        .unwrap_or_else(|| "shop.example".to_owned());

    let version = AskedVersion::from_route(route);
    let mut path = String::new();
    for segment in &matcher.path.segments {
        path.push('/');
        path.push_str(match segment {
            PathSegment::Literal(text) => text,
            PathSegment::Capture(name) => match &version {
                Some(version) if &**name == "version" => version.name,
                _ => VALUE,
            },
        });
    }

    if matcher.path.catch_all.is_some() || path.is_empty() {
        path.push('/');
        path.push_str(matcher.path.rest_begins.as_deref().unwrap_or_default());
    }

    let wanted = |value: &ValueMatch| match value {
        ValueMatch::Exact(text) => Some(text.to_string()),
        ValueMatch::Regex(_) | ValueMatch::Present => Some(VALUE.to_owned()),
        ValueMatch::Absent => None,
    };

    let mut query: Vec<String> = matcher
        .query
        .iter()
        .filter_map(|(name, value)| wanted(value).map(|value| format!("{name}={value}")))
        .collect();
    let mut headers = HeaderMap::new();
    if let Some(version) = &version {
        version.add_to(&mut headers, &mut query)?;
    }

    let query = query.join("&");
    for (name, value) in &matcher.headers {
        if let Some(value) = wanted(value) {
            headers.insert(name, value.parse().ok()?);
        }
    }

    let mut named_by = Vec::new();
    for part in route.limits.iter().flat_map(|limit| &limit.key) {
        match part {
            KeyPart::Header(name) if !headers.contains_key(name) => {
                headers.insert(name, header::HeaderValue::from_static(VALUE));
                named_by.push(name.clone());
            }
            KeyPart::Cookie(name) => {
                headers.insert(header::COOKIE, format!("{name}={VALUE}").parse().ok()?);
            }
            _ => {}
        }
    }

    let ask = RoutingRequest {
        listener: &listener.name,
        method: &method,
        host: &host,
        path: &path,
        query: &query,
        headers: &headers,
        https: false,
        explicit_listener_only: false,
    };
    gateway
        .routes
        .find(&ask, &mut ())
        .filter(|found| found.index == route.index)?;
    headers.insert(header::HOST, host.parse().ok()?);
    let route = version.map_or(route, |version| version.route);

    let enforced = || {
        route
            .limits
            .iter()
            .filter(|limit| limit.mode == LimitMode::Enforce && limit.plan.is_none())
    };

    let refusing = || enforced().filter(|limit| limit.concurrent.is_none());
    let allowed = refusing()
        .filter(|limit| limit.quota.is_none())
        .map(|limit| limit.rate.per_second() / route.cost as f64);
    let tightest = allowed.fold(f64::INFINITY, f64::min);

    Some(RequestFlow {
        route: matcher.match_text.clone(),
        importance: route.importance.default,
        port: listener.bind.first().map(SocketAddr::port)?,
        method,
        target: if query.is_empty() {
            path
        } else {
            format!("{path}?{query}")
        },
        envoy_call: None,
        rate: demand_for(tightest),
        cost: route.cost,
        buckets: refusing()
            .map(|limit| bucket(limit, route, &headers))
            .collect(),
        has_places: enforced().any(|limit| limit.concurrent.is_some()),
        stored: matches!(&*route.limits, [limit] if limit.backend == LimitBackend::Redis),
        services: match &route.action {
            RouteAction::Forward(forward) => forward
                .split
                .iter()
                .map(|(service, _)| service.name.clone())
                .collect(),
            RouteAction::Redirect(_)
            | RouteAction::Respond(_)
            | RouteAction::Files
            | RouteAction::Account(_) => Vec::new(),
        },
        answers: match &route.action {
            RouteAction::Respond(respond) => Some(respond.status),
            // The simulated disk has none of the folder's files.
            RouteAction::Files => Some(404),
            RouteAction::Forward(_) | RouteAction::Redirect(_) | RouteAction::Account(_) => None,
        },
        headers,
        // A new value must give the caller a new bucket in each limit.
        named_by: if enforced().all(|limit| {
            limit
                .key
                .iter()
                .any(|part| matches!(part, KeyPart::Header(name) if named_by.contains(name)))
        }) {
            named_by
        } else {
            Vec::new()
        },
    })
}

fn bucket(limit: &Limit, route: &Route, headers: &HeaderMap) -> Bucket {
    let header = |name: &HeaderName| {
        headers
            .get(name)
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };

    let value = |part: &KeyPart| match part {
        // All callers have no API key, and the same address, cookies and captures.
        KeyPart::ClientIp
        | KeyPart::Client
        | KeyPart::ApiKey
        | KeyPart::Claim(_)
        | KeyPart::Cookie(_)
        | KeyPart::Path(_) => None,
        KeyPart::Header(name) => header(name),
        KeyPart::All => Some(String::new()),
        KeyPart::Host => header(&header::HOST),
        KeyPart::Route => Some(route.id.to_string()),
    };

    Bucket {
        limit: limit.name.to_string().into(),
        key: limit
            .key
            .iter()
            .map(|part| value(part).unwrap_or_default())
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_for_a_route_matches_it() {
        let text = r#"
            [listen.main]
            bind = "127.0.0.1:8080"
            [service.shop]
            endpoints = ["http://127.0.0.1:9000"]
            [[route]]
            match = "POST shop.test/orders/{id}/**"
            service = "shop"
            headers = { x-beta = "yes" }
            limit = "10/s per header:x-tenant"
            [[route]]
            match = "/**"
            service = "shop"
        "#;

        let (flows, routes_without_request) =
            flows(&SimConfig::from_text(text).expect("it can be played"));
        assert!(
            routes_without_request.is_empty(),
            "{routes_without_request:?}"
        );

        let first = flows
            .iter()
            .find(|flow| flow.method == Method::POST)
            .expect("the first route");
        assert_eq!(
            (&*first.target, first.rate, first.buckets.len()),
            ("/orders/one/", 20.0, 1)
        );

        let header = |name: &str| {
            first
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
        };

        assert_eq!(
            (header("host"), header("x-beta"), header("x-tenant")),
            (Some("shop.test"), Some("yes"), Some("one"))
        );
    }
}
