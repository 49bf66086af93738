//! Copies a request, without its secrets, into the traffic sample that is replayed to assess a
//! proposed configuration.
//!
//! The copy is made after routing and before credentials are removed from the request. For a
//! secret, the sample keeps only its name and the decisions based on it: each authentication
//! provider's result, and whether the routes' match conditions on it were met. For a body, it keeps
//! only the structure.

use super::identify;
use crate::request::state::{
    context::RequestContext,
    head::{Arrival, CheckedRequest},
    sampled::Sampled,
};
use actors::credentials::api_keys::contains_api_key;
use bodies::{content_head::ContentHead, shape};
use config::{
    AuthMethod, GatewayConfig, MismatchObserver, Route, RouteMismatch, RoutingRequest,
    RoutingTable, ValueMatch,
};
use http::{HeaderMap, HeaderName, Uri, header, request::Parts};
use protocol::{
    caller_address::{
        ConnectionFacts, Scheme, X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PROTO,
    },
    request_target::{query_values, unescape},
};
use smallvec::SmallVec;
use std::sync::{Arc, OnceLock};
use telemetry::request_sample::{
    HIDDEN_PARAMETER, HiddenMatch, KeptHeaders, SampleSlot, SampledRequest,
};

/// The longest header value that the request sample keeps, in bytes.
const VALUE_MAX: usize = 1_024;

/// The most routes for which a sampled request records whether their conditions on a secret were
/// met.
const HIDDEN_MATCHES_MAX: usize = 64;

// Whether a request has met a route's conditions on headers and query parameters.
const MET: bool = true;
const NOT_MET: bool = false;

/// A request after routing, with its route if one has matched.
#[derive(Clone, Copy)]
pub struct RoutedRequest<'a> {
    pub(crate) route: Option<&'a Route>,
    pub(crate) checked: &'a CheckedRequest<'a>,
    pub(crate) parts: &'a Parts,
    pub(crate) arrival: &'a Arrival<'a, 'a>,
}

/// Adds a request that was chosen at random to the node's sample of recent traffic. `weight` is the
/// number of requests that it stands for.
#[cold]
#[inline(never)]
pub(crate) fn keep(
    context: &mut RequestContext,
    slot: SampleSlot,
    weight: u32,
    request: RoutedRequest<'_>,
) {
    let is_wanted = request.arrival.snapshot.gateway.telemetry.requests.memory.0 > 0;
    let copied = is_wanted.then(|| copy(context, weight, request));
    let kept = context
        .environment()
        .telemetry
        .request_sample
        .add(slot, copied);

    // The structure of the body is added later, when the body is read. Here it is only decided
    // whether its size and type allow that.
    let may_fit = request
        .arrival
        .declared_length
        .is_none_or(|length| (1..=shape::SIZE_MAX as u64).contains(&length));
    let body = if may_fit {
        let content = ContentHead::from_headers(&request.parts.headers);
        shape::has_shape(&content).then_some(content)
    } else {
        None
    };
    context.sampled = kept.map(|request| Box::new(Sampled { request, body }));
}

fn copy(context: &RequestContext, weight: u32, request: RoutedRequest<'_>) -> SampledRequest {
    let RoutedRequest {
        route,
        checked,
        parts,
        arrival,
    } = request;
    let gateway = &*arrival.snapshot.gateway;
    let headers = kept_headers(&parts.headers, checked, gateway);
    let connection = kept_connection(&headers, checked, arrival);

    let mut sampled = SampledRequest {
        at: context.started(),
        weight,
        random_bits: context.trace().sampling_bits(),
        listener: arrival.connection.listener.name.clone(),
        connection,
        method: parts.method.clone(),
        version: parts.version,
        target: kept_target(arrival.uri, gateway),
        headers,
        declared_length: arrival.declared_length,
        shape: OnceLock::new(),
        refused_in: OnceLock::new(),
        hidden_matches: Vec::new(),
        answers: identify::answers_of_all_providers(parts, checked, route, context),
    };

    let routing = checked.routing_request(
        &gateway.routes,
        arrival.connection.listener,
        &parts.method,
        &parts.headers,
    );
    sampled.hidden_matches = hidden_matches(&sampled, &gateway.routes, &routing);
    sampled
}

/// Returns the connection that a replay assumes. If the headers of a trusted proxy are hidden, the
/// caller cannot be found from them again, so it is kept as if it had connected itself.
fn kept_connection(
    headers: &KeptHeaders,
    checked: &CheckedRequest<'_>,
    arrival: &Arrival<'_, '_>,
) -> ConnectionFacts {
    let hides_caller = checked.origin.is_from_trusted_proxy()
        && (headers.hides(&X_FORWARDED_FOR) || headers.hides(&X_FORWARDED_PROTO));
    if !hides_caller {
        return arrival.connection.facts;
    }

    ConnectionFacts {
        peer: checked.origin.client_ip,
        proxied: None,
        tls: checked.origin.scheme == Scheme::Https,
    }
}

fn kept_headers(
    headers: &HeaderMap,
    checked: &CheckedRequest<'_>,
    gateway: &GatewayConfig,
) -> KeptHeaders {
    // `Host` is taken from the checked head, because HTTP/2 has the host in its target. `CDN-Loop`
    // is left out, because shoal's loop marks in it mean nothing to another configuration.
    let host = checked
        .head
        .authority
        .as_ref()
        .map(|authority| (&header::HOST, authority));

    let others = headers
        .iter()
        .filter(|(name, _)| *name != header::HOST && name.as_str() != "cdn-loop");
    let kept = host
        .into_iter()
        .chain(others)
        .map(|(name, value)| (name, kept_value(name, value.as_bytes(), gateway)));

    // Headers with underscores have been set aside until the route decides whether they pass. Only
    // their names are kept, because they may be credentials in another spelling.
    let underscored = checked
        .set_aside
        .iter()
        .flat_map(|aside| &aside.underscored)
        .map(|(name, _)| (name, None));

    KeptHeaders::new(&kept.chain(underscored).collect::<SmallVec<_, 16>>())
}

/// Returns the value of a header, unless it is secret or too long.
fn kept_value<'v>(name: &HeaderName, value: &'v [u8], gateway: &GatewayConfig) -> Option<&'v [u8]> {
    let is_hidden = !value.is_empty()
        && (is_secret_header(name, gateway)
            || value.len() > VALUE_MAX
            || has_credential(value, gateway));
    (!is_hidden).then_some(value)
}

fn is_secret_header(name: &HeaderName, gateway: &GatewayConfig) -> bool {
    // The headers that the access log redacts include those in which providers take credentials.
    let redact = &gateway.telemetry.access_log.redact;

    // shoal writes the caller's host and address into `Forwarded`, and the host into
    // `X-Forwarded-Host`, so these are secret if their sources are.
    let repeats_redacted = match name.as_str() {
        "forwarded" => [header::HOST, X_FORWARDED_HOST, X_FORWARDED_FOR]
            .iter()
            .any(|name| redact.contains(name)),
        "x-forwarded-host" => redact.contains(&header::HOST),
        _ => false,
    };

    redact.contains(name)
        || name == header::PROXY_AUTHORIZATION
        || repeats_redacted
        || (name != header::HOST && goes_to_auth_service(name, gateway))
}

fn goes_to_auth_service(name: &HeaderName, gateway: &GatewayConfig) -> bool {
    gateway
        .providers
        .iter()
        .any(|provider| match &provider.method {
            AuthMethod::External(policy) => policy.request_headers.contains(name),
            _ => false,
        })
}

/// Whether a value is an API key, or a URL with a credential in its query, as `Referer` may be.
fn has_credential(value: &[u8], gateway: &GatewayConfig) -> bool {
    if contains_api_key(value) {
        return true;
    }
    let Some(mark) = memchr::memchr(b'?', value) else {
        return false;
    };

    let query = String::from_utf8_lossy(&value[mark + 1..]);
    query
        .split('&')
        .any(|pair| is_secret_parameter(pair, gateway))
}

fn is_secret_parameter(pair: &str, gateway: &GatewayConfig) -> bool {
    let Some((_, value)) = pair.split_once('=').filter(|(_, value)| !value.is_empty()) else {
        return false;
    };

    let mut names = gateway
        .providers
        .iter()
        .filter_map(|provider| provider.query.as_ref());
    names.any(|name| query_values(pair, name).next().is_some())
        || contains_api_key(&unescape(value))
}

fn kept_target(uri: &Uri, gateway: &GatewayConfig) -> Box<str> {
    let Some(query) = uri.query() else {
        return uri.path().into();
    };
    let mut target = String::with_capacity(uri.path().len() + 1 + query.len());
    target.push_str(uri.path());

    for (index, pair) in query.split('&').enumerate() {
        target.push(if index == 0 { '?' } else { '&' });
        match pair.split_once('=') {
            Some((name, _)) if is_secret_parameter(pair, gateway) => {
                target.extend([name, "=", HIDDEN_PARAMETER])
            }
            _ => target.push_str(pair),
        }
    }

    // A copy, because shrinking may leave the longer allocation in place.
    target.as_str().into()
}

/// Records whether a sampled request meets routes' match conditions on secret values, which the
/// sample does not keep. The request can then be replayed against such a route while its conditions
/// stay the same.
fn hidden_matches(
    sampled: &SampledRequest,
    table: &RoutingTable,
    request: &RoutingRequest<'_>,
) -> Vec<HiddenMatch> {
    let hides_parameter = !request.query.is_empty() && sampled.target.contains(HIDDEN_PARAMETER);
    if !hides_parameter && sampled.headers.iter().all(|(_, value)| value.is_some()) {
        return Vec::new();
    }

    let mut found = HiddenMatches {
        sampled,
        matches: Vec::new(),
    };

    // Routing reports to `found` the routes that do not match. Those that match have met all their
    // conditions.
    let (winner, outranked) = table.find_with_alternatives(request, &mut found);
    for route in winner
        .into_iter()
        .chain(outranked.iter().map(|other| &other.route))
    {
        found.add(route, MET);
    }

    found.matches
}

/// Collects the results of conditions on hidden values while a request is routed.
struct HiddenMatches<'a> {
    sampled: &'a SampledRequest,
    matches: Vec<HiddenMatch>,
}

impl HiddenMatches<'_> {
    /// Records the result for a route, if one of its conditions compares a value that the sample
    /// leaves out.
    fn add(&mut self, route: &Route, is_met: bool) {
        let matcher = &route.matcher;

        // A `RouteMismatch` serves here only to name a condition by its kind and index.
        let on_headers = (0..matcher.headers.len()).map(RouteMismatch::Header);
        let on_query = (0..matcher.query.len()).map(RouteMismatch::Query);
        let mut conditions = on_headers.chain(on_query);

        if self.matches.len() < HIDDEN_MATCHES_MAX
            && conditions
                .any(|condition| hidden_condition(self.sampled, route, condition).is_some())
        {
            self.matches.push(HiddenMatch {
                conditions: HiddenMatch::fingerprint(matcher),
                is_met,
            });
        }
    }
}

impl MismatchObserver for HiddenMatches<'_> {
    fn on_mismatch(&mut self, route: &Arc<Route>, mismatch: RouteMismatch) {
        match mismatch {
            RouteMismatch::Header(_) | RouteMismatch::Query(_) => self.add(route, NOT_MET),
            // The regex is checked after the headers and the query, so those have matched.
            RouteMismatch::PathRegex => self.add(route, MET),
            RouteMismatch::Case
            | RouteMismatch::CaseOfOther
            | RouteMismatch::Host
            | RouteMismatch::TrailingSlash
            | RouteMismatch::Listener
            | RouteMismatch::Https
            | RouteMismatch::Method => {}
        }
    }
}

/// Names the header or query parameter that a route's match condition compares, if its value was
/// left out of the sampled request.
pub fn hidden_condition(
    sampled: &SampledRequest,
    route: &Route,
    condition: RouteMismatch,
) -> Option<String> {
    match condition {
        RouteMismatch::Header(index) => {
            let (name, wanted) = &route.matcher.headers[index];
            (reads_value(wanted) && sampled.headers.hides(name)).then(|| format!("header `{name}`"))
        }
        RouteMismatch::Query(index) => {
            let (name, wanted) = &route.matcher.query[index];
            (reads_value(wanted) && hides_parameter(sampled, name))
                .then(|| format!("parameter `{name}`"))
        }
        _ => None,
    }
}

fn reads_value(wanted: &ValueMatch) -> bool {
    matches!(wanted, ValueMatch::Exact(_) | ValueMatch::Regex(_))
}

/// Whether a value of this query parameter was left out of the sampled request.
pub fn hides_parameter(sampled: &SampledRequest, name: &str) -> bool {
    query_values(sampled.query(), name).any(|value| value == unescape(HIDDEN_PARAMETER))
}
