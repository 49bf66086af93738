//! Finds routes with access restrictions that a new configuration opens to every caller, or to more
//! callers than before.
//!
//! One missing file can cause that: without any `[auth.NAME]`, routes that name no provider require
//! no authentication. This module decides which changes need `--allow-open` and which only get a
//! warning. `protection.rs` compares the access checks of two routes.
//!
//! Here and in the submodules, `before` is a route of the old configuration, and `after` a route of
//! the new one that gets its requests. A loss is a line of the report about such a pair.

mod judge;
mod moved_operations;
mod moved_requests;
mod rewritten_requests;

use config::{
    BodyOperations, ClientAuth, GatewayConfig, LimitMode, ListenerName, Route, RoutingRequest,
    ValueMatch,
};
use http::{HeaderMap, Method};
use judge::{Judge, Loss};
use moved_operations::moved_operations;
use moved_requests::moved_requests;
use rewritten_requests::rewritten_requests;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    iter::zip,
    sync::Arc,
};

/// The error that a search for moved requests has given up, after `COMPARISONS_MAX` comparisons.
struct TooManyComparisons;

/// The text that a sample request has wherever its route accepts many values.
const SAMPLE_TEXT: &str = "0";

/// Returns the ids of the routes that were protected in `old` and admit every caller in `new`. For
/// a removed route, the string also names the open route that now takes its requests.
pub fn opened_routes(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    losses_of_routes(Judge {
        old,
        new,
        loss: Loss::Opened,
        spares_declared: false,
    })
}

/// Returns those of [`opened_routes`] for which the new file does not say that they are open, as by
/// `auth = "none"`.
pub fn silently_opened_routes(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    losses_of_routes(Judge {
        old,
        new,
        loss: Loss::Opened,
        spares_declared: true,
    })
}

/// Returns the routes that lose their protection, like [`opened_routes`], and also the protected
/// routes that lose some of their requests to an unprotected one.
pub fn opened_by_change(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    all_losses(Judge {
        old,
        new,
        loss: Loss::Opened,
        spares_declared: false,
    })
}

/// Returns the routes whose access checks a configuration change weakens without admitting every
/// caller. Each string also names those checks.
pub(super) fn weakened_by_change(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    all_losses(Judge {
        old,
        new,
        loss: Loss::Weakened,
        spares_declared: false,
    })
}

/// Lists the routes that lose protection, and the requests that lose it by moving to another route.
fn all_losses(judge: Judge<'_>) -> Vec<Arc<str>> {
    let mut losses = losses_of_routes(judge);
    losses.extend(losses_of_sample_requests(judge));

    let searches = [moved_requests, moved_operations, rewritten_requests];
    let found: Result<Vec<_>, _> = searches.iter().map(|search| search(judge)).collect();
    let Ok(moves) = found else {
        if judge.loss == Loss::Opened {
            losses.push("possibly other routes (too many overlap to check them all)".into());
        }
        return losses;
    };

    let mut listed: HashSet<Arc<str>> = losses.iter().cloned().collect();
    for (before, after) in moves.into_iter().flatten() {
        let loss = judge.describe(before, after);
        if listed.insert(Arc::clone(&loss)) {
            losses.push(loss);
        }
    }

    losses
}

/// Compares each old route with the route that replaces it, and lists the routes and API operations
/// that lose protection.
fn losses_of_routes(judge: Judge<'_>) -> Vec<Arc<str>> {
    let Judge { old, new, .. } = judge;

    // An unchanged route loses an access check, too, if its processor goes into shadow mode or its
    // listener drops its revocation list.
    let (old_routes, new_routes) =
        if judge.loss == Loss::Weakened && !have_same_shared_checks(old, new) {
            (old.routes.as_slice(), new.routes.as_slice())
        } else {
            super::routes_that_may_differ(old, new)
        };
    let new_by_id: HashMap<&str, &Route> = new_routes
        .iter()
        .map(|route| (route.id.as_str(), &**route))
        .collect();

    let mut losses = Vec::new();
    for before in old_routes.iter().filter(|route| judge.can_lose(route)) {
        let with_same_id = new_by_id.get(before.id.as_str()).copied();
        losses.extend(loss_of_route(judge, before, with_same_id));
    }

    for before in old_routes {
        if let Some(with_same_id) = new_by_id.get(before.id.as_str()) {
            let after = with_same_id_and_match(new, before).unwrap_or(with_same_id);
            losses.extend(losses_of_operations(judge, before, after));
        }
    }

    let mut listed = HashSet::new();
    losses.retain(|loss| listed.insert(Arc::clone(loss)));
    losses
}

/// Whether the access checks that lie outside routes, in processors and listeners, are the same.
fn have_same_shared_checks(old: &GatewayConfig, new: &GatewayConfig) -> bool {
    zip(&old.processors, &new.processors).all(|(a, b)| a.config.eq_ignoring_place(&b.config))
        && certificate_checks(old).eq(certificate_checks(new))
}

/// How a TLS listener checks the certificates of callers.
#[derive(PartialEq)]
struct CertificateCheck<'g> {
    listener: &'g ListenerName,
    client_auth: ClientAuth,
    has_revocation_list: bool,
}

fn certificate_checks(gateway: &GatewayConfig) -> impl Iterator<Item = CertificateCheck<'_>> {
    gateway.listeners.iter().filter_map(|listener| {
        let tls = listener.tls.as_ref()?;
        Some(CertificateCheck {
            listener: &listener.name,
            client_auth: tls.client_auth,
            has_revocation_list: tls.client_crl.is_some(),
        })
    })
}

/// Describes the protection that the requests of the old route `before` lose, if any.
fn loss_of_route(
    judge: Judge<'_>,
    before: &Route,
    with_same_id: Option<&Route>,
) -> Option<Arc<str>> {
    if let Some(after) = with_same_id {
        if judge.is_loss(before, after) {
            return Some(judge.describe(before, after));
        }

        // A match that was removed from a route's list of matches counts as a removed route.
        let is_match_removed =
            before.matcher.list.is_some() && with_same_id_and_match(judge.new, before).is_none();
        if !is_match_removed {
            return None;
        }
    }

    // The route is gone, so another one gets its requests. If that only redirects or gives a fixed
    // response, it exposes nothing.
    let successor = route_for_sample_request(before, judge.new)?;
    let is_loss = successor.has_content() && judge.is_loss(before, successor);
    is_loss.then(|| judge.describe(before, successor))
}

fn with_same_id_and_match<'g>(gateway: &'g GatewayConfig, route: &Route) -> Option<&'g Route> {
    gateway
        .routes
        .with_id(route.id.as_str())
        .iter()
        .map(Arc::as_ref)
        .find(|other| other.matcher.match_text == route.matcher.match_text)
}

/// Returns the ids of the API operations whose access checks a configuration change weakens,
/// although it does not weaken those of their route as a whole. If the old route `before` or the
/// new route `after` lacks an operation, that route's general settings stand in for it.
fn losses_of_operations(judge: Judge<'_>, before: &Route, after: &Route) -> Vec<Arc<str>> {
    if judge.is_loss_of_all(before, after) {
        return Vec::new();
    }

    let old_operations = operations_by_id(before);
    let new_operations = operations_by_id(after);
    let old_general = route_for_other_operations(before).unwrap_or(before);
    let new_general = route_for_other_operations(after).unwrap_or(after);

    // A removed operation loses nothing if the new route refuses its requests.
    let mut ids: BTreeSet<&str> = new_operations.keys().copied().collect();
    if !refuses_unlisted_operations(after, &new_operations) {
        ids.extend(old_operations.keys().copied());
    }

    // Each version has its own list of operations.
    let mut losses = losses_of_versions(judge, before, after);
    for id in ids {
        let old_operation = old_operations.get(id).unwrap_or(&old_general);
        let new_operation = new_operations.get(id).unwrap_or(&new_general);
        if judge.is_loss(old_operation, new_operation) {
            losses.push(match judge.loss {
                Loss::Opened => id.into(),
                Loss::Weakened => judge.describe(old_operation, new_operation),
            });
        }
    }

    losses
}

/// Whether `route`, which has these `operations`, refuses requests for any other: it enforces an
/// OpenAPI document, or has no catch-all for operations that are named in the request body.
fn refuses_unlisted_operations(route: &Route, operations: &BTreeMap<&str, &Route>) -> bool {
    let enforces_document = operations
        .values()
        .filter_map(|inner| inner.operation.as_ref())
        .any(|operation| operation.document.used.mode == LimitMode::Enforce);

    enforces_document
        || route
            .body_operations()
            .is_some_and(BodyOperations::is_closed)
}

fn losses_of_versions(judge: Judge<'_>, before: &Route, after: &Route) -> Vec<Arc<str>> {
    let (Some(old_versions), Some(new_versions)) = (&before.versions, &after.versions) else {
        return Vec::new();
    };

    let mut losses = Vec::new();
    for old in &old_versions.routes {
        if let Some(new) = new_versions.routes.iter().find(|new| new.id == old.id)
            && judge.is_loss(old, new)
        {
            losses.push(judge.describe(old, new));
        }
    }

    losses
}

/// Returns the inner routes that stand for API operations, and not those for API versions.
fn operations_by_id(route: &Route) -> BTreeMap<&str, &Route> {
    route
        .inner_routes()
        .filter(|inner| inner.id != *inner.id_without_operation())
        .map(|inner| (inner.id.as_str(), &**inner))
        .collect()
}

/// Returns the inner route for request bodies that name none of the route's operations.
fn route_for_other_operations(route: &Route) -> Option<&Route> {
    let position = route.body_operations()?.position(None)?;
    route.operation_routes().get(position).map(Arc::as_ref)
}

/// Builds a sample request from the match of each new or changed route, and reports if a stricter
/// route got that request before, whatever the services of the two are.
fn losses_of_sample_requests(judge: Judge<'_>) -> Vec<Arc<str>> {
    let Judge { old, new, .. } = judge;
    let (_, new_routes) = super::routes_that_may_differ(old, new);
    let mut losses = Vec::new();

    for after in new_routes.iter().filter(|route| judge.can_expose(route)) {
        let Some(before) = route_for_sample_request(after, old) else {
            continue;
        };
        if before.id == after.id || !judge.is_loss(before, after) {
            continue;
        }

        // The sample may fail a regular expression of `after`, and so reach `before` although
        // nothing has moved. That is why an unchanged `after` is not reported. Neither is a removed
        // `before`, which `losses_of_routes` covers.
        let is_unchanged = old
            .routes
            .with_id(after.id.as_str())
            .iter()
            .any(|known| known.eq_ignoring_place(after));
        let is_before_kept = new.routes.get(before.id.as_str()).is_some();
        if !is_unchanged && is_before_kept {
            losses.push(judge.describe(before, after));
        }
    }

    losses
}

/// Builds a sample request from the match of `route`, and returns the route of `gateway` that would
/// get it.
fn route_for_sample_request<'g>(
    route: &Route,
    gateway: &'g GatewayConfig,
) -> Option<&'g Arc<Route>> {
    let matcher = &route.matcher;
    let path = matcher.path.example(SAMPLE_TEXT);
    let host = matcher.host.example(SAMPLE_TEXT).unwrap_or_default();
    if route.is_tunnel() {
        let mut listeners = gateway.listeners.iter();
        let listener = listeners.find(|listener| matcher.listeners.contains(&listener.name))?;
        return gateway.routes.find_tunnel(listener, &host);
    }

    let headers: HeaderMap = matcher
        .headers
        .iter()
        .filter_map(|(name, wanted)| {
            Some((
                name.clone(),
                config::header_text(sample_value(wanted)?).ok()?,
            ))
        })
        .collect();
    let query: Vec<String> = matcher
        .query
        .iter()
        .filter_map(|(name, wanted)| Some(format!("{name}={}", sample_value(wanted)?)))
        .collect();

    let any_listener = ListenerName::new("");
    let first_listener = gateway.listeners.first().map(|listener| &listener.name);
    let listener = matcher.listeners.first().or(first_listener);

    let request = RoutingRequest {
        listener: listener.unwrap_or(&any_listener),
        method: matcher.methods.first().unwrap_or(&Method::GET),
        host: &host,
        path: &path,
        query: &query.join("&"),
        headers: &headers,
        https: true,
        explicit_listener_only: false,
    };
    gateway.routes.find(&request, &mut ())
}

fn sample_value(wanted: &ValueMatch) -> Option<String> {
    match wanted {
        ValueMatch::Exact(value) => Some(value.to_string()),
        ValueMatch::Present | ValueMatch::Regex(_) => Some(SAMPLE_TEXT.to_string()),
        ValueMatch::Absent => None,
    }
}
