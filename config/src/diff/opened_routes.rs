//! Finds routes with access restrictions that a new configuration opens to every caller, or to more
//! callers than before.
//!
//! One missing file can cause that: without any `[auth.NAME]`, routes that name no provider require
//! no authentication. This module decides which changes need `--allow-open` and which only get a
//! warning. `protection.rs` compares the routes.

mod judge;
mod moved_operations;
mod moved_requests;

use crate::{
    BodyOperations, GatewayConfig, LimitMode, ListenerName, ProcessorWithRoute, Route,
    RoutingRequest, ValueMatch,
};
use http::{HeaderMap, Method};
use judge::{Judge, Loss};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

/// Returns the ids of the routes that were protected in `old` and admit every caller in `new`. For
/// a removed route, the string also names the open route that now takes its requests.
pub fn opened_routes(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    of_routes(Judge {
        old,
        new,
        loss: Loss::Opened,
    })
}

/// Returns the routes that lose their protection, like [`opened_routes`], and also the protected
/// routes that lose some of their requests to an unprotected one.
pub fn opened_by_change(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    of_change(Judge {
        old,
        new,
        loss: Loss::Opened,
    })
}

/// Returns the routes whose access checks a configuration change weakens without admitting every
/// caller. Each string also names those checks.
pub(super) fn weakened_by_change(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<str>> {
    of_change(Judge {
        old,
        new,
        loss: Loss::Weakened,
    })
}

fn of_routes(judge: Judge<'_>) -> Vec<Arc<str>> {
    let Judge { old, new, .. } = judge;

    // A route loses a guard with a processor that goes into shadow mode or a listener that drops
    // its list, and is still the same route.
    let is_same =
        |(a, b): (&ProcessorWithRoute, &ProcessorWithRoute)| a.config.eq_ignoring_place(&b.config);
    let lists = |gateway: &GatewayConfig| {
        let with_tls = gateway
            .listeners
            .iter()
            .filter_map(|listener| Some((listener.name.clone(), listener.tls.as_ref()?)));
        with_tls
            .map(|(name, tls)| (name, tls.client_auth, tls.client_crl.is_some()))
            .collect::<Vec<_>>()
    };

    let are_alike =
        || old.processors.iter().zip(&new.processors).all(is_same) && lists(old) == lists(new);
    let (old_routes, new_routes) = match judge.loss == Loss::Weakened && !are_alike() {
        true => (old.routes.as_slice(), new.routes.as_slice()),
        false => super::routes_that_may_differ(old, new),
    };

    let by_id: HashMap<&str, &Arc<Route>> = new_routes
        .iter()
        .map(|route| (route.id.as_str(), route))
        .collect();

    // A match that has left a list is like a route that is gone.
    let is_dropped = |was: &Route| {
        was.matcher.list.is_some()
            && new
                .routes
                .with_id(was.id.as_str())
                .iter()
                .all(|is| is.matcher.match_text != was.matcher.match_text)
    };

    let opened = |was: &Arc<Route>| match by_id.get(was.id.as_str()) {
        Some(is) if judge.is_loss(was, is) => Some(judge.text(was, is)),
        Some(_) if !is_dropped(was) => None,
        _ => successor(was, new)
            .filter(|is| is.has_content() && judge.is_loss(was, is))
            .map(|is| judge.text(was, is)),
    };

    let same_match = |was: &Route| {
        new.routes
            .with_id(was.id.as_str())
            .iter()
            .find(|is| is.matcher.match_text == was.matcher.match_text)
    };

    let counterpart = |was: &Route| {
        by_id
            .get(was.id.as_str())
            .map(|is| same_match(was).unwrap_or(is))
    };

    let operations = old_routes
        .iter()
        .filter_map(|was| Some(of_operations(judge, was, counterpart(was)?)))
        .flatten();

    let mut named = HashSet::new();
    let all = old_routes
        .iter()
        .filter(|was| judge.can_lose(was))
        .filter_map(opened)
        .chain(operations);

    all.filter(|id| named.insert(Arc::clone(id))).collect()
}

/// Returns the ids of the API operations whose access checks a configuration change weakens,
/// although it does not weaken those of their route as a whole. If the old route `was` or the new
/// route `is` lacks an operation, that route's general settings stand in for it.
fn of_operations(judge: Judge<'_>, was: &Route, is: &Route) -> Vec<Arc<str>> {
    fn by_id(route: &Route) -> BTreeMap<&str, &Route> {
        route
            .inner_routes()
            .filter(|inner| inner.id != *inner.id_without_operation())
            .map(|inner| (inner.id.as_str(), &**inner))
            .collect()
    }

    fn for_others(route: &Route) -> Option<&Route> {
        Some(
            route
                .operation_routes()
                .get(route.body_operations()?.position(None)?)?,
        )
    }

    if judge.is_loss_of_all(was, is) {
        return Vec::new();
    }

    let before = by_id(was);
    let after = by_id(is);

    // An operation that has left an enforced document is refused.
    let refuses_others = after
        .values()
        .filter_map(|route| route.operation.as_ref())
        .any(|it| it.document.used.mode == LimitMode::Enforce)
        || is.body_operations().is_some_and(BodyOperations::is_closed);

    // Each version has its own list of operations.
    let versions = was.versions.iter().flat_map(|versions| &versions.routes);
    let versions = versions.filter_map(|was| {
        Some((
            was,
            is.versions
                .as_ref()?
                .routes
                .iter()
                .find(|is| is.id == was.id)?,
        ))
    });

    let of_versions = versions
        .filter(|(was, is)| judge.is_loss(was, is))
        .map(|(was, is)| judge.text(was, is));
    let (was, is) = (for_others(was).unwrap_or(was), for_others(is).unwrap_or(is));
    let mut ids: BTreeSet<&str> = after.keys().copied().collect();
    if !refuses_others {
        ids.extend(before.keys().copied());
    }

    let of_id = |id: &str| {
        let (was, is) = (
            *before.get(id).unwrap_or(&was),
            *after.get(id).unwrap_or(&is),
        );
        judge.is_loss(was, is).then(|| {
            if judge.loss == Loss::Opened {
                id.into()
            } else {
                judge.text(was, is)
            }
        })
    };

    of_versions
        .chain(ids.into_iter().filter_map(of_id))
        .collect()
}

fn of_change(judge: Judge<'_>) -> Vec<Arc<str>> {
    let mut all = for_typical_requests(judge);
    let Some((moves, of_operations)) =
        moved_requests::moved_requests(judge).zip(moved_operations::moved_operations(judge))
    else {
        all.extend(
            (judge.loss == Loss::Opened)
                .then(|| "perhaps others (too many routes overlap to compare them)".into()),
        );
        return all;
    };

    let mut named: HashSet<Arc<str>> = all.iter().cloned().collect();
    all.extend(
        moves
            .into_iter()
            .chain(of_operations)
            .map(|(was, is)| judge.text(was, is))
            .filter(|text| named.insert(Arc::clone(text))),
    );

    all
}

/// Returns the routes whose access checks a configuration change weakens, like [`of_routes`]. Also
/// builds a sample request from the match of each new or changed route, and reports if a stricter
/// route got that request before, whatever the services of the two are.
fn for_typical_requests(judge: Judge<'_>) -> Vec<Arc<str>> {
    let Judge { old, new, .. } = judge;
    let takes_protected = |is: &Arc<Route>| {
        let was = successor(is, old).filter(|was| was.id != is.id && judge.is_loss(was, is))?;

        // An example may not meet a regular expression, so a route that the old configuration has
        // as it is takes nothing.
        let is_new = old
            .routes
            .with_id(is.id.as_str())
            .iter()
            .all(|before| !before.eq_ignoring_place(is));
        (is_new && new.routes.get(was.id.as_str()).is_some()).then(|| judge.text(was, is))
    };

    let (_, new_routes) = super::routes_that_may_differ(old, new);
    of_routes(judge)
        .into_iter()
        .chain(
            new_routes
                .iter()
                .filter(|is| judge.can_gain(is))
                .filter_map(takes_protected),
        )
        .collect()
}

/// Builds a sample request from the match of the route `gone`, and returns the route of `new` that
/// would get it.
fn successor<'g>(gone: &Route, new: &'g GatewayConfig) -> Option<&'g Arc<Route>> {
    let matcher = &gone.matcher;
    let path = matcher.path.example("0");
    let host = matcher.host.example("0").unwrap_or_default();
    let example = |wanted: &ValueMatch| match wanted {
        ValueMatch::Exact(value) => Some(value.to_string()),
        ValueMatch::Present | ValueMatch::Regex(_) => Some("0".to_string()),
        ValueMatch::Absent => None,
    };

    let headers = matcher
        .headers
        .iter()
        .filter_map(|(name, wanted)| Some((name.clone(), example(wanted)?.parse().ok()?)));
    let query = matcher
        .query
        .iter()
        .filter_map(|(name, wanted)| Some(format!("{name}={}", example(wanted)?)));

    let any_listener = ListenerName::new("");
    let request = RoutingRequest {
        listener: matcher
            .listeners
            .first()
            .or_else(|| new.listeners.first().map(|listener| &listener.name))
            .unwrap_or(&any_listener),
        method: matcher.methods.first().unwrap_or(&Method::GET),
        host: &host,
        path: &path,
        query: &query.collect::<Vec<_>>().join("&"),
        headers: &headers.collect::<HeaderMap>(),
        https: true,
        explicit_listener_only: false,
    };

    new.routes.find(&request, &mut ())
}
