//! Refuses a path that an endpoint may interpret as that of a stricter route, and decides whether a
//! `transparent` (pass-through) route forwards the path exactly as the caller sent it.
//!
//! The route was matched on one interpretation of the path, and the endpoint may use another. So a
//! transparent route passes the request only if all interpretations lead to the same route, API
//! version, operation and limit keys. CEL conditions are evaluated for each interpretation later.
//! `node/protocol/src/request_target/readings.rs` lists the interpretations, which the code calls
//! readings.

use super::{
    api_version::{self, VersionRequest},
    routing,
};
use crate::request::{
    rejection::{PathRefusal, Rejection},
    state::head::{Arrival, CheckedRequest, SentPath},
    values::{as_served, caller_values::PathOwner, transform},
};
use config::{
    KeyPart, LimitMode, PathRewrite, Route, RouteAction, RouteDocument, RoutingRequest, percent,
};
use http::request::Parts;
use live::snapshot::LiveRoute;
use protocol::request_target::{self, NormalPath, PathReadings, RawTarget, StableStart};
use std::borrow::Cow;

/// The most bytes that operators are shown of one interpretation of an ambiguous path.
const SHOWN_MAX: usize = 200;

/// Refuses an ambiguous path. On a `transparent` (pass-through) route, decides whether the endpoint
/// gets the path as it was sent rather than normalised. `live` is the route's variant for the
/// request's API version and operation.
#[inline(always)]
pub(crate) fn check(
    live: &LiveRoute,
    checked: &mut CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Result<(), Rejection> {
    let (snapshot, path) = (arrival.snapshot, checked.path.match_text());
    if snapshot.has_guarded_routes
        && !live.route.matcher.keeps_spellings
        && (checked.path.double_slash || snapshot.routing_table().may_have_other_spelling(path))
    {
        check_other_spellings(live, path, Some(&live.route), checked, parts, arrival)?;
    }

    if live.route.transparent {
        checked.sent_path = decide(live, checked, parts, arrival)?;
    } else if checked.path.encoded_slash | checked.path.semicolon | checked.path.double_escape {
        check_stricter_routes(live, checked, parts, arrival)?;
    }
    Ok(())
}

/// Refuses a path with a spelling that its route keeps, such as `%2F`, if an endpoint may read it as
/// the path of a route with a stricter protection.
#[cold]
fn check_stricter_routes(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Result<(), Rejection> {
    if live.sides().is_empty() {
        return Ok(());
    }

    let table = arrival.snapshot.routing_table();
    let own = checked.routing_request(
        table,
        arrival.connection.listener,
        &parts.method,
        &parts.headers,
    );
    let matched = routing::find_again(table, &own, parts).map(|route| &route.id);
    let readings = PathReadings::from_path(&checked.path.text)
        .ok_or(Rejection::Path(PathRefusal::TooManyReadings))?;

    for reading in &readings.all {
        let asked = RoutingRequest {
            path: reading,
            ..own
        };
        let owner = routing::find_again(table, &asked, parts).map(|route| &**route);
        if let Some(other) = owner
            && Some(&other.id) != matched
            && guards_paths_of(other, &live.route, checked)
            && !live
                .route
                .protection()
                .is_at_least_as_strict_as(other.protection())
        {
            let rule = format!("which matches route `{}`", other.id);
            return Err(other_reading(reading, &rule));
        }

        check_other_spellings(live, reading, owner, checked, parts, arrival)?;
    }

    Ok(())
}

/// Refuses a request if a stricter route has `path` in another letter case, or with a final slash
/// added or removed. `path` is the request's path or one of its readings, and matches `owner`.
#[inline(never)]
fn check_other_spellings(
    live: &LiveRoute,
    path: &str,
    owner: Option<&Route>,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Result<(), Rejection> {
    let route = &*live.route;
    if live.sides().is_empty() || route.matcher.keeps_spellings {
        return Ok(());
    }

    let table = arrival.snapshot.routing_table();
    let listener = arrival.connection.listener;
    let own = checked.routing_request(table, listener, &parts.method, &parts.headers);
    let merged = path
        .contains("//")
        .then(|| as_served::with_merged_slashes(path));
    let asked = RoutingRequest {
        path: merged.as_deref().unwrap_or(path),
        ..own
    };

    let is_bypassed = |other: &Route| {
        other.id.as_str() != live.id_in_table()
            && (other.is_stricter_than(route)
                || other.inner_routes().any(|it| it.is_stricter_than(route)))
            && (other.shares_endpoints_with(route) || refuses_all(other))
    };

    let owner = owner.map(|owner| &*owner.matcher);
    match table.find_in_other_spelling(&asked, owner, is_bypassed) {
        Some(other) => {
            let why = format!(
                "ambiguous path: it matches the stricter route `{}` except for letter case or a \
                 final slash; to serve this spelling, add it to the `match` of a route",
                other.id
            );
            Err(Rejection::Path(PathRefusal::OtherReading(why.into())))
        }
        None => Ok(()),
    }
}

/// Whether a route blocks its paths, wherever they would lead.
fn refuses_all(route: &Route) -> bool {
    matches!(&route.action, RouteAction::Respond(response) if response.status >= 400)
}

/// Whether `other` is there to keep callers from paths of the endpoints that `route` leads to.
fn guards_paths_of(other: &Route, route: &Route, checked: &CheckedRequest<'_>) -> bool {
    if other.sides().next().is_none() {
        // A route without endpoints blocks paths, unless it only answers what narrower routes such
        // as `route` leave over, as a 404 for `/**` does beside a route for `/api/**`.
        let theirs = &other.matcher.path.segments;
        let ours = &route.matcher.path.segments;
        let is_wider = theirs.len() < ours.len() && ours.starts_with(theirs);
        return !is_wider || StableStart::from_path(&checked.path.text).may_climb;
    }

    other.shares_endpoints_with(route)
}

fn other_reading(reading: &str, rule: &str) -> Rejection {
    let shown = &reading[..reading.len().min(SHOWN_MAX)];
    let why = format!("ambiguous path: an endpoint may interpret it as {shown} ({rule})");
    Rejection::Path(PathRefusal::OtherReading(why.into()))
}

/// Returns the path that the endpoint of a `transparent` route gets. `None` if the sent path needs
/// no normalising.
#[inline(never)]
fn decide(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Result<Option<Box<SentPath>>, Rejection> {
    let route = &live.route;
    let sent = arrival.uri.path();
    if sent == "*" || request_target::is_plain(sent) {
        return Ok(None);
    }

    check_route_accepts(route, checked, sent)?;

    let prefix = stripped_prefix(route, checked);
    let as_sent = path_as_sent(sent, prefix, route);
    let endpoint_path = match &as_sent {
        Some(as_sent) => {
            as_served::check_spelling(&request_target::normalise_leniently(sent)?, route)?;
            as_sent.as_str()
        }
        None => {
            let normalised = &checked.path;
            as_served::check_spelling(normalised, route)?;
            normalised.strip_prefix(prefix).unwrap_or(&normalised.text)
        }
    };

    let request = AmbiguousRequest {
        live,
        checked,
        parts,
        arrival,
        prefix,
    };
    let mut readings_for_expressions = Vec::new();
    if !request.is_decided_by(&StableStart::from_path(endpoint_path)) {
        let readings = request.check_readings(endpoint_path)?;
        if live.has_expressions {
            readings_for_expressions = readings;
        }
    }

    // The caller may have sent bytes that a URI must not contain. The endpoint gets those, too.
    let raw = match parts.extensions.get::<RawTarget>() {
        Some(raw) if as_sent.is_some() => raw
            .path()
            .and_then(|path| without_prefix(path, prefix, route)),
        _ => None,
    };

    Ok(Some(Box::new(SentPath {
        text: as_sent,
        raw: raw.map(Into::into),
        readings: readings_for_expressions,
    })))
}

/// Refuses a path without a strict normal form if a service judges the route's paths, and one that
/// leads above the root if the route forbids that.
fn check_route_accepts(
    route: &Route,
    checked: &CheckedRequest<'_>,
    sent: &str,
) -> Result<(), Rejection> {
    if let Some(aside) = &checked.set_aside
        && let Some(error) = aside.path_error
        && route.has_path_judged()
    {
        return Err(Rejection::Path(PathRefusal::Judged(error)));
    }

    if route.refuses_above_root
        && PathReadings::from_path(sent).is_some_and(|readings| readings.leaves_root)
    {
        return Err(Rejection::Path(PathRefusal::LeavesRoute));
    }

    Ok(())
}

/// Returns the sent path without `prefix`. `None` if the endpoint gets the normalised path instead.
fn path_as_sent(sent: &str, prefix: &str, route: &Route) -> Option<String> {
    if !passes_as_sent(route, sent) {
        return None;
    }

    let rest = without_prefix(sent.as_bytes(), prefix, route)?;
    Some(String::from_utf8(rest).expect("a path is cut only at slashes"))
}

fn passes_as_sent(route: &Route, sent: &str) -> bool {
    if let Some(PathRewrite::To(_)) = &route.request.path {
        return false;
    }

    // A service that judges the path is shown the normal form, so the endpoint must not be able to
    // read anything else.
    !route.has_path_judged()
        || PathReadings::from_path(sent).is_some_and(|readings| readings.all.len() <= 1)
}

/// Returns the start of the normalised path that the route's `strip_prefix` removes. Empty if the
/// route has no `strip_prefix`.
fn stripped_prefix<'c>(route: &Route, checked: &'c CheckedRequest<'_>) -> &'c str {
    match &route.request.path {
        Some(PathRewrite::StripPrefix(prefix)) => checked
            .path
            .match_text()
            .get(..prefix.len())
            .unwrap_or_default(),
        Some(PathRewrite::To(_)) | None => "",
    }
}

/// Strips the prefix from a raw path, and merges slashes unless the route keeps them. `None` if the
/// first segments do not spell the prefix, as in `/./prefix`.
fn without_prefix(path: &[u8], prefix: &str, route: &Route) -> Option<Vec<u8>> {
    let mut path = if route.double_slash {
        path.to_vec()
    } else {
        request_target::merge_slashes(path)
    };

    // The prefix may be escaped, so it is measured in segments: `/a/b` ends at the third slash of
    // `/a/%62/c`, or with the path.
    let slashes = path
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'/')
        .map(|(at, _)| at);
    let end = slashes
        .chain([path.len()])
        .nth(prefix.matches('/').count())?;
    let rest = path.split_off(end);
    if percent::decode(&path) != percent::decode(prefix.as_bytes()) {
        return None;
    }

    Some(if rest.is_empty() { b"/".into() } else { rest })
}

/// A request whose path an endpoint may read in several ways.
struct AmbiguousRequest<'r> {
    live: &'r LiveRoute,
    checked: &'r CheckedRequest<'r>,
    parts: &'r Parts,
    arrival: &'r Arrival<'r, 'r>,
    /// The prefix that is stripped from the path before the endpoint gets it.
    prefix: &'r str,
}

impl AmbiguousRequest<'_> {
    /// Whether the unambiguous start of the path alone decides which route and rules apply, so that
    /// the ways in which an endpoint may interpret the rest need not be checked.
    fn is_decided_by(&self, start: &StableStart) -> bool {
        let LiveRoute {
            route,
            version,
            has_expressions,
            ..
        } = self.live;

        let snapshot = self.arrival.snapshot;
        let has_rules_by_path = *has_expressions
            || version.is_some()
            || route.operation.is_some()
            || route.operations.is_some()
            || route.service_document().is_some();

        let may_leave = start.may_climb && self.is_confined();
        if has_rules_by_path
            || may_leave
            || self.counted_captures().next().is_some()
            || snapshot.closed.are_possible()
        {
            return false;
        }

        let stable = [self.prefix, &start.prefix].concat();
        !snapshot
            .routing_table()
            .depends_on_rest(self.checked.head.host(), &stable)
    }

    /// Whether `..` must not lead above the route's root: the path is rewritten, a service has a
    /// base path, or the route refuses such paths.
    fn is_confined(&self) -> bool {
        let route = &self.live.route;
        let has_base = route.sides().any(|service| service.base_path.is_some());
        has_base || route.request.path.is_some() || route.refuses_above_root
    }

    /// Returns the names of the path captures that the keys of the route's limits use.
    fn counted_captures(&self) -> impl Iterator<Item = &str> {
        let limits = self.live.route.limits.iter();
        limits
            .flat_map(|limit| limit.key.iter())
            .filter_map(|part| match part {
                KeyPart::Path(name) => Some(&**name),
                _ => None,
            })
    }

    /// Checks that all ways in which an endpoint may interpret the path lead to the same route and
    /// rules. Returns these interpretations, as callers would have to send them.
    fn check_readings(&self, rest: &str) -> Result<Vec<String>, Rejection> {
        let readings =
            PathReadings::from_path(rest).ok_or(Rejection::Path(PathRefusal::TooManyReadings))?;
        if readings.leaves_root && self.is_confined() {
            return Err(Rejection::Path(PathRefusal::LeavesRoute));
        }

        if !self.are_of_one_service_operation(&readings) {
            return Err(Rejection::Path(PathRefusal::OtherReading(
                "ambiguous path: an endpoint may interpret it as a different operation".into(),
            )));
        }

        let readings: Vec<String> = readings
            .all
            .iter()
            .map(|rest| self.with_prefix(rest))
            .collect();
        for reading in &readings {
            if let Some(other) = self.other_rule(reading)? {
                return Err(other_reading(reading, &other));
            }

            let Self {
                live,
                checked,
                parts,
                arrival,
                ..
            } = *self;
            check_other_spellings(live, reading, Some(&live.route), checked, parts, arrival)?;
        }

        Ok(readings)
    }

    /// Puts the stripped prefix back in front of a reading. A request for just the prefix `/api`
    /// has the reading `/`, which becomes `/api` again and not `/api/`.
    fn with_prefix(&self, rest: &str) -> String {
        if rest == "/" && self.checked.path.match_text() == self.prefix {
            self.prefix.into()
        } else {
            [self.prefix, rest].concat()
        }
    }

    /// Whether all readings are the same operation in the OpenAPI document of a fallback's or an
    /// operation's service.
    fn are_of_one_service_operation(&self, readings: &PathReadings) -> bool {
        let Some(document) = self.live.route.service_document() else {
            return true;
        };
        if document.used.mode != LimitMode::Enforce {
            return true;
        }

        readings.all.windows(2).all(|pair| {
            self.service_operation(document, &pair[0]) == self.service_operation(document, &pair[1])
        })
    }

    fn service_operation(&self, document: &RouteDocument, reading: &str) -> Option<usize> {
        let route = &self.live.route;
        let whole = [self.prefix, reading].concat();
        let path = NormalPath::from_reading(&whole);
        let path = transform::rewritten_path(route, &path, PathOwner::Anyone).ok()?;
        let method = route.request.method_for(&self.parts.method);
        routing::operation_index(document, method, &path)
    }

    /// Describes the route or rule that applies to this interpretation of an ambiguous path, if the
    /// request has not been checked against it. The text is a clause that calls it "that path".
    fn other_rule(&self, reading: &str) -> Result<Option<String>, Rejection> {
        let Self {
            checked,
            parts,
            arrival,
            ..
        } = *self;

        let snapshot = arrival.snapshot;
        let table = snapshot.routing_table();
        let own = checked.routing_request(
            table,
            arrival.connection.listener,
            &parts.method,
            &parts.headers,
        );

        let asked = RoutingRequest {
            path: reading,
            ..own
        };
        let Some(mut route) = routing::find_again(table, &asked, parts) else {
            return Ok(Some("which matches no route".into()));
        };
        if routing::find_again(table, &own, parts).is_none_or(|own| own.id != route.id) {
            return Ok(Some(format!("which matches route `{}`", route.id)));
        }

        if snapshot.closed.are_possible() && routing::is_closed(route, &asked, checked, arrival) {
            return Err(Rejection::Closed);
        }

        if let Some(versions) = &route.versions {
            let asked = VersionRequest {
                path: reading,
                query: &checked.query,
                headers: &parts.headers,
            };
            let Ok(index) = api_version::choose_version(versions, asked) else {
                return Ok(Some("which matches no API version".into()));
            };
            route = &versions.routes[index];
        }

        if let Some(operations) = &route.operations {
            let path = NormalPath::from_reading(reading);
            match routing::find_operation(operations, route, &path, parts) {
                Ok(Some(position)) => route = &operations.routes[position],
                Ok(None) => {}
                Err(_) => {
                    return Ok(Some(
                        "which matches no operation in the OpenAPI document".into(),
                    ));
                }
            }
        }

        Ok(self.difference_from(route, reading))
    }

    /// Describes how `route`, the variant that a reading leads to, differs from the request's own.
    fn difference_from(&self, route: &Route, reading: &str) -> Option<String> {
        let own = &self.live.route;
        let own_id = match own.body_operation() {
            Some(operation) => &operation.route,
            None => &own.id,
        };
        if route.id != *own_id {
            return Some(format!("which matches route `{}`", route.id));
        }

        // Expressions read captures by the pattern that the request has matched.
        let has_captures =
            self.live.has_expressions && own.matcher.path.capture_names().next().is_some();
        if has_captures && route.matcher.match_text != own.matcher.match_text {
            return Some(format!(
                "which matches the pattern `{}`",
                route.matcher.match_text
            ));
        }

        let own_path = self.checked.path.match_text();
        self.counted_captures()
            .find(|name| capture(route, reading, name) != capture(own, own_path, name))
            .map(|name| format!("which changes the value of `{name}` in a limit key"))
    }
}

fn capture<'p>(route: &Route, path: &'p str, name: &str) -> Option<Cow<'p, [u8]>> {
    route
        .matcher
        .path
        .capture(path, name)
        .map(|text| percent::decode(text.as_bytes()))
}
