//! Finds routes that take over requests from another Kubernetes namespace, and routes that can
//! never match. They are reported because the author of one object cannot see the other objects.

use super::{
    ObjectKey,
    problem::{Problem, Reason},
};
use config::{
    GatewayConfig, HostPattern, ListenerName, PathSegment, Route, RouteMatcher, RouteRefusal,
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// The most other routes that each route is checked against for overlapping matches, so that the
/// cost is linear in the number of routes.
const COMPARED_MAX: usize = 32;
/// The number of findings after which no further overlaps are recorded.
const FOUND_MAX: usize = 1_000;

/// The messages about overlaps, by the object that gets one, its reason, and the name of the other
/// object. Only the first message for each is kept.
#[derive(Default)]
struct Findings(BTreeMap<(ObjectKey, Reason, String), String>);

/// Returns the problems with overlapping routes, each with the object that it is reported to.
pub(super) fn find(merged: &GatewayConfig) -> Vec<(ObjectKey, Problem)> {
    let mut findings = Findings::default();
    findings.add_tunnels(merged);

    for route in merged.routes.iter().filter(|route| !route.is_tunnel()) {
        // A route of shoal's own configuration without a host is not reported for taking requests.
        let may_take =
            merged.is_of_object(route.id.as_str()) || route.matcher.host != HostPattern::Any;
        if !may_take || !is_compared(route) {
            continue;
        }

        let room = FOUND_MAX.saturating_sub(findings.0.len());
        for position in shadowed_by(route, merged).into_iter().take(room) {
            findings.add_overlap(route, &merged.routes.as_slice()[position]);
        }
    }

    findings
        .0
        .into_iter()
        .map(|((key, reason, _), message)| (key, Problem { reason, message }))
        .collect()
}

/// A listener with a host pattern. Only one tunnel gets its connections.
type Place<'r> = (&'r ListenerName, &'r HostPattern);

pub(super) fn places_of(route: &Route) -> impl Iterator<Item = Place<'_>> {
    let RouteMatcher {
        listeners, host, ..
    } = &*route.matcher;
    listeners.iter().map(move |listener| (listener, host))
}

/// Returns the tunnel that gets the connections of each place, which is the first to name it.
pub(super) fn first_tunnels(routes: &[Arc<Route>]) -> HashMap<Place<'_>, &Route> {
    let mut first = HashMap::new();
    for tunnel in routes.iter().filter(|route| route.is_tunnel()) {
        for place in places_of(tunnel) {
            first.entry(place).or_insert(&**tunnel);
        }
    }

    first
}

/// Returns the tunnel of shoal's own configuration whose wildcard keeps the host of an Ingress.
fn wider_tunnel_of_node<'g>(route: &Route, merged: &'g GatewayConfig) -> Option<&'g Route> {
    let matcher = &route.matcher;
    if !matcher.is_of_ingress {
        return None;
    }

    let name = matcher.host.example("any")?;
    let listeners = merged.listeners.iter();
    listeners
        .filter(|listener| listener.tls.is_some() && matcher.listeners.contains(&listener.name))
        .filter_map(|listener| merged.routes.find_tunnel(listener, &name))
        .map(Arc::as_ref)
        .find(|tunnel| !tunnel.matcher.is_of_ingress)
}

/// Returns the positions of the routes of other objects or files that overlap with `route` and have
/// a lower precedence.
fn shadowed_by(route: &Route, merged: &GatewayConfig) -> Vec<usize> {
    let host = match &route.matcher.host {
        HostPattern::Any => String::new(),
        named => named.to_string(),
    };
    let path = sample_path(&route.matcher);

    // `any_for_path` visits routes in the order of precedence, until the callback returns true. So
    // the routes that come after `route` lose to it. The callback is an `Fn`, hence the cells.
    let is_past_route = Cell::new(false);
    let visited = Cell::new(0);
    let shadowed = RefCell::new(Vec::new());
    merged.routes.any_for_path(&host, &path, |other| {
        if is_past_route.get()
            && other.place.file != route.place.file
            && is_compared(other)
            && overlap(&route.matcher, &other.matcher)
        {
            shadowed.borrow_mut().push(merged.routes.position(other));
        }

        if other.index == route.index {
            is_past_route.set(true);
        }
        visited.set(visited.get() + 1);
        visited.get() > COMPARED_MAX
    });

    shadowed.into_inner()
}

impl Findings {
    /// Reports the tunnels and routes whose connections the tunnel of another object gets.
    fn add_tunnels(&mut self, merged: &GatewayConfig) {
        let routes = merged.routes.as_slice();
        let first = first_tunnels(routes);
        if first.is_empty() {
            return;
        }

        for loser in routes.iter().filter(|route| is_compared(route)) {
            let winner = places_of(loser)
                .filter_map(|place| first.get(&place).copied())
                .find(|winner| winner.place.file != loser.place.file)
                .or_else(|| wider_tunnel_of_node(loser, merged));
            if let Some(winner) = winner
                && let Some(object) = loser.place.object_key()
                && self.0.len() < FOUND_MAX
            {
                self.add_lost_connections(&object, loser, &source_name(winner));
            }
        }
    }

    fn add_lost_connections(&mut self, object: &ObjectKey, loser: &Route, winner: &str) {
        let lost = match &loser.matcher.host {
            HostPattern::Any => "the listener's connections".to_string(),
            host => format!("TLS connections for `{host}`"),
        };

        if loser.is_tunnel() {
            let message = format!("{lost} go to {winner}, which takes precedence");
            self.add(object, Reason::NeverMatches, winner, message);
        } else {
            let message = format!("{lost} go to {winner}, so only plain HTTP reaches these paths");
            self.add(object, Reason::RequestsTaken, winner, message);
        }
    }

    /// Reports to the objects of both routes that `winner` gets requests which `loser` matches too.
    fn add_overlap(&mut self, winner: &Route, loser: &Route) {
        let winner_object = winner.place.object_key();
        let loser_object = loser.place.object_key();
        let winner_name = source_name(winner);
        let loser_name = source_name(loser);
        let winner_match = &winner.matcher.match_text;
        let loser_match = &loser.matcher.match_text;

        if let Some(object) = &loser_object
            && is_same_match(&winner.matcher, &loser.matcher)
        {
            let why = if winner_object.is_some() {
                "is older"
            } else {
                "takes precedence"
            };
            let message = format!(
                "`{loser_match}` receives no requests: {winner_name} has the same match and {why}"
            );
            self.add(object, Reason::NeverMatches, &winner_name, message);
        }

        // A route without a host is meant to get only the requests that others leave.
        let is_fallback =
            loser.matcher.host == HostPattern::Any && winner.matcher.host != HostPattern::Any;
        let winner_namespace = winner_object.as_ref().map(|object| &object.namespace);
        let loser_namespace = loser_object.as_ref().map(|object| &object.namespace);
        if is_fallback || winner_namespace == loser_namespace {
            return;
        }

        if let Some(object) = &winner_object {
            let message = format!(
                "`{winner_match}` captures requests that would otherwise match `{loser_match}` in \
                 {loser_name}"
            );
            self.add(object, Reason::TakesRequests, &loser_name, message);
        }
        if let Some(object) = &loser_object {
            let message = format!(
                "`{winner_match}` in {winner_name} captures requests that would otherwise match \
                 `{loser_match}`"
            );
            self.add(object, Reason::RequestsTaken, &winner_name, message);
        }
    }

    fn add(&mut self, object: &ObjectKey, reason: Reason, other: &str, message: String) {
        let key = (object.clone(), reason, other.to_string());
        self.0.entry(key).or_insert(message);
    }
}

/// Names where a route comes from, for a message.
fn source_name(route: &Route) -> String {
    match route.place.object_key() {
        Some(object) => object.to_string(),
        None => format!("route `{}` in shoal's own configuration", route.id),
    }
}

/// Whether a route is checked for overlaps with others. A host's catch-all 404 route and redirects
/// to https are not.
fn is_compared(route: &Route) -> bool {
    route.matcher.http_only_hosts.is_none()
        && route
            .object_rules()
            .is_none_or(|rules| rules.refusal != Some(RouteRefusal::NoRoute))
}

/// Returns a short example path for a route's match: its literal segments with `any` for each
/// capture, or the literal start of its regular expression.
fn sample_path(matcher: &RouteMatcher) -> String {
    if let Some(regex) = &matcher.path_regex {
        let start = literal_start(regex.as_str());
        if start.starts_with('/') {
            return start.into();
        }
    }

    let mut path = String::new();
    for segment in matcher.path.segments.iter() {
        path.push('/');
        match segment {
            PathSegment::Literal(literal) => path.push_str(literal),
            PathSegment::Capture(_) => path.push_str("any"),
        }
    }
    if let Some(start) = &matcher.path.rest_begins {
        path.push('/');
        path.push_str(start);
    }

    if path.is_empty() { "/".into() } else { path }
}

/// Returns the text before the first special character of a regular expression, without anchors
/// and flags: `/orders/` for `^(?:/orders/[0-9]+)$`.
fn literal_start(regex: &str) -> &str {
    let text = regex
        .trim_start_matches("^(?:")
        .trim_start_matches("(?i)")
        .trim_start_matches('^');
    text.split(|c| r"\.+*?()|[{$".contains(c))
        .next()
        .unwrap_or_default()
}

/// Whether a request can match both `first` and `second`, given that their host and path match.
fn overlap(first: &RouteMatcher, second: &RouteMatcher) -> bool {
    // Only routes of shoal's own configuration have no listeners. They share the node's listeners
    // with Ingresses, whereas Gateways have sockets of their own.
    let on_same_listener = match (&first.listeners[..], &second.listeners[..]) {
        (_, []) => first.is_of_ingress,
        ([], _) => second.is_of_ingress,
        (own, other) => own.iter().any(|listener| other.contains(listener)),
    };

    let has_same_method = first.methods.is_empty()
        || second.methods.is_empty()
        || first
            .methods
            .iter()
            .any(|method| second.methods.contains(method));

    // Two different regular expressions cannot be compared, so a sample path is tried instead.
    let fits_regex = match (&first.path_regex, &second.path_regex) {
        (_, None) => true,
        (Some(own), Some(other)) if own.as_str() == other.as_str() => true,
        (_, Some(other)) => other.is_match(&sample_path(first)),
    };

    on_same_listener && has_same_method && fits_regex
}

/// Whether `first` has the same match as `second`, on all listeners of `second`.
fn is_same_match(first: &RouteMatcher, second: &RouteMatcher) -> bool {
    let has_same_path = first.path.segments == second.path.segments
        && first.path.catch_all.is_some() == second.path.catch_all.is_some()
        && first.path.rest_begins == second.path.rest_begins;
    let has_all_listeners = first.listeners.is_empty()
        || second
            .listeners
            .iter()
            .all(|listener| first.listeners.contains(listener));

    has_same_path
        && has_all_listeners
        && first.host == second.host
        && first.methods == second.methods
        && first.priority == second.priority
        && conditions_text(first) == conditions_text(second)
}

/// Returns the conditions of a match as text, so that regular expressions can be compared.
fn conditions_text(matcher: &RouteMatcher) -> String {
    format!(
        "{:?} {:?} {:?}",
        matcher.headers, matcher.query, matcher.path_regex
    )
}
