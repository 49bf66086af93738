//! Finds the route of a request, and checks that the request may use it.

use super::{
    api_version::{self, VersionRequest},
    bans,
    hooks::{BanHooks, RoutingHooks},
    limits,
    sampling::RoutedRequest,
    tunnel,
};
use crate::request::{
    features::{cors, redirect},
    rejection::{PathRefusal, Rejection},
    state::{
        early_answer::EarlyAnswer,
        facts::RequestFacts,
        head::{Arrival, CheckedRequest},
    },
    values::{as_served::check_spelling, caller_values::PathOwner, transform},
};
use config::{LimitMode, Route, RouteDocument, RouteOperations, RoutingRequest, RoutingTable};
use http::{Method, request::Parts};
use live::snapshot::{LiveAction, LiveRoute};
use protocol::request_target::{self, NormalPath};
use std::{borrow::Cow, sync::Arc};
use telemetry::request_sample::SampleSlot;

/// Keeps the route of a request alive, so that decisions which borrow from it outlive the
/// configuration snapshot.
pub(crate) type KeptRoute = Option<Arc<LiveRoute>>;

/// Finds the route of a request. Ends the request early if it is a CORS preflight, or has to come
/// by https.
#[inline(always)]
pub(crate) fn find_route<'a>(
    checked: &mut CheckedRequest<'a>,
    parts: &mut Parts,
    arrival: &Arrival<'a, '_>,
    kept: &'a mut KeptRoute,
    hooks: &mut (impl RoutingHooks + BanHooks),
) -> Result<&'a Arc<LiveRoute>, EarlyAnswer<'a>> {
    let Arrival {
        connection,
        snapshot,
        ..
    } = arrival;

    let routing = checked.routing_request(
        snapshot.routing_table(),
        connection.listener,
        &parts.method,
        &parts.headers,
    );
    let mut preflight_route = None;

    // A preflight is sent with `OPTIONS` and names the method that it asks about.
    if let Some(method) = cors::preflight_method(parts) {
        let asked_about = RoutingRequest {
            method: &method,
            ..routing
        };
        let candidate = hooks.find_route(snapshot.routing_table(), &asked_about);

        if let Some(route) = candidate
            && route.cors.is_some()
        {
            let live = enter_route(route, checked, parts, arrival, kept, hooks);
            let cors = live
                .route
                .cors
                .as_deref()
                .expect("it is the route that was found");

            limits::check_network(&route.networks, checked.origin.client_ip)?;
            return Err(EarlyAnswer::Preflight { cors, method });
        }

        // That route has no CORS policy, so its endpoints may have to answer the preflight.
        preflight_route = candidate
            .filter(|route| cors::forwards_preflight(route, snapshot.routing_table(), &routing));
    }

    let found = preflight_route.or_else(|| hooks.find_route(snapshot.routing_table(), &routing));
    let Some(route) = found else {
        return Err(answer_without_route(
            &routing, checked, parts, arrival, hooks,
        ));
    };
    let live = enter_route(route, checked, parts, arrival, kept, hooks);

    // A route is closed while the node cannot serve the current version of a configuration document
    // that concerns the request.
    if snapshot.closed.are_possible() && is_closed(route, &routing, checked, arrival) {
        return Err(Rejection::Closed.into());
    }

    // The route reads or edits a header that shoal adds, such as `X-Forwarded-For`, so that header
    // has to be there from now on.
    if live.names_added_header {
        checked.write_origin(&mut parts.headers);
    }

    Ok(live)
}

/// Whether `route` has to refuse the request, because a current document may protect it better.
#[cold]
pub(super) fn is_closed(
    route: &Route,
    routing: &RoutingRequest<'_>,
    checked: &CheckedRequest<'_>,
    arrival: &Arrival<'_, '_>,
) -> bool {
    // `routing` has no host if no served route names one, but a current route may.
    let request = RoutingRequest {
        host: checked.head.host(),
        ..*routing
    };

    let snapshot = arrival.snapshot;
    let connection = (
        arrival.connection.listener,
        tunnel::server_name(checked, arrival),
    );
    snapshot
        .closed
        .refuse_request(&snapshot.gateway, route, &request, connection)
}

/// Makes `route` that of the request: keeps it alive in `kept`, and reports it to `hooks`.
#[inline(always)]
fn enter_route<'a>(
    route: &Arc<Route>,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
    kept: &'a mut KeptRoute,
    hooks: &mut impl RoutingHooks,
) -> &'a Arc<LiveRoute> {
    let live = &*kept.insert(arrival.snapshot.live_route(route).clone());
    hooks.route_found(live, &parts.headers);
    hooks.offer_to_sample(live.metrics.sample_slot, || RoutedRequest {
        route: Some(route),
        checked,
        parts,
        arrival,
    });

    live
}

/// Answers a request that matches no route: with a redirect to https, a ban, or `NoRoute`.
#[inline(always)]
fn answer_without_route<'a>(
    routing: &RoutingRequest<'_>,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut (impl RoutingHooks + BanHooks),
) -> EarlyAnswer<'a> {
    hooks.offer_to_sample(SampleSlot::NO_ROUTE, || RoutedRequest {
        route: None,
        checked,
        parts,
        arrival,
    });

    // On a listener with `redirect`, a request by plain HTTP matches only the routes that name the
    // listener. All others are redirected.
    let listener = arrival.connection.listener;
    if routing.explicit_listener_only && listener.redirect.is_some() {
        return match redirect::to_https(listener, checked) {
            Ok((status, location)) => EarlyAnswer::RedirectToHttps { status, location },
            Err(why) => why.into(),
        };
    }

    match bans::check(checked, None, hooks) {
        Ok(()) => Rejection::NoRoute.into(),
        Err(banned) => banned.into(),
    }
}

/// Returns the route that [`find_route`] would find for a request, assuming that it does not answer
/// the request early.
pub(crate) fn find_again<'t>(
    table: &'t RoutingTable,
    routing: &RoutingRequest<'_>,
    parts: &Parts,
) -> Option<&'t Arc<Route>> {
    if let Some(method) = cors::preflight_method(parts) {
        let asked_about = RoutingRequest {
            method: &method,
            ..*routing
        };
        if let Some(route) = table.find(&asked_about, &mut ())
            && (route.cors.is_some() || cors::forwards_preflight(route, table, routing))
        {
            return Some(route);
        }
    }

    table.find(routing, &mut ())
}

/// Returns the variant of the route for the requested API version, or the route itself if it has no
/// versions.
#[inline(always)]
pub(crate) fn choose_version<'a>(
    live: &'a Arc<LiveRoute>,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    hooks: &mut (impl RequestFacts + RoutingHooks),
) -> Result<&'a LiveRoute, Rejection> {
    let Some(versions) = &live.route.versions else {
        return Ok(live);
    };

    let asked = VersionRequest {
        path: &checked.path.text,
        query: &checked.query,
        headers: &parts.headers,
    };
    let index = api_version::choose_version(versions, asked)
        .map_err(|why| Rejection::Version(Box::new(why)))?;
    hooks.route_found(&live.versions[index], &parts.headers);
    if versions.api.versions[index].has_ended(hooks.wall_time()) {
        return Err(Rejection::VersionEnded);
    }

    Ok(&live.versions[index])
}

/// Returns the variant of the route for the requested OpenAPI operation, or the route itself if it
/// has no OpenAPI document.
#[inline(always)]
pub(crate) fn choose_operation<'a>(
    live: &'a LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    hooks: &mut impl RoutingHooks,
) -> Result<&'a LiveRoute, Rejection> {
    let Some(operations) = &live.route.operations else {
        return Ok(live);
    };
    let Some(position) = find_operation(operations, &live.route, &checked.path, parts)? else {
        return Ok(live);
    };

    let operation = &live.operations[position];
    if live.has_operations_with_own_protection && !live.route.matcher.keeps_spellings {
        check_other_spellings(operations, &live.route, position, &checked.path, parts)?;
    }

    hooks.route_found(operation, &parts.headers);
    limits::check_network(&operation.route.networks, checked.origin.client_ip)?;

    Ok(operation)
}

/// Returns the position of the request's OpenAPI operation among those of the route. `None` if the
/// request matches none and passes anyway: in shadow mode, or as the CORS preflight for an
/// operation.
pub(crate) fn find_operation(
    operations: &RouteOperations,
    route: &Route,
    path: &NormalPath<'_>,
    parts: &Parts,
) -> Result<Option<usize>, Rejection> {
    let document = &operations.document;
    let path = described_path(document, route, path)?;
    let allowed_methods = match operation_position(operations, route, &parts.method, &path) {
        Ok(position) => return Ok(Some(position)),
        Err(allowed_methods) => allowed_methods,
    };

    if document.used.mode == LimitMode::Shadow {
        // The request passes. But its endpoint may read `/Admin/` as `/admin`.
        return Ok(stricter_operation(
            operations,
            route,
            None,
            &parts.method,
            &path,
        ));
    }

    if let Some(asked_about) = cors::preflight_method(parts)
        && operation_position(operations, route, &asked_about, &path).is_ok()
    {
        return Ok(None);
    }

    Err(Rejection::NoOperation(allowed_methods))
}

/// Returns a path as the document has it: either as the service receives it, after the route's
/// rewrite, or as callers send it.
fn described_path<'p>(
    document: &RouteDocument,
    route: &'p Route,
    path: &'p NormalPath<'_>,
) -> Result<Cow<'p, str>, Rejection> {
    if document.is_of_service {
        transform::rewritten_path(route, path, PathOwner::Anyone)
    } else {
        Ok(Cow::Borrowed(&*path.text))
    }
}

/// Refuses a path that is another spelling of a stricter operation than the one at `position`, as
/// `/users/Admin` is of `/users/admin` beside `/users/{id}`.
#[inline(never)]
fn check_other_spellings(
    operations: &RouteOperations,
    route: &Route,
    position: usize,
    path: &NormalPath<'_>,
    parts: &Parts,
) -> Result<(), Rejection> {
    let own = Some(&*operations.routes[position]);
    let path = described_path(&operations.document, route, path)?;
    let Some(other) = stricter_operation(operations, route, own, &parts.method, &path) else {
        return Ok(());
    };

    let other = &operations.routes[other].id;
    let why = format!("ambiguous path: an endpoint may interpret it as that of `{other}`");
    Err(Rejection::Path(PathRefusal::OtherReading(why.into())))
}

/// Returns the position of the operation that has `path` in another letter case, or with a final
/// slash added or removed, if it is stricter than the request's `own` operation, or else its route.
fn stricter_operation(
    operations: &RouteOperations,
    route: &Route,
    own: Option<&Route>,
    method: &Method,
    path: &str,
) -> Option<usize> {
    let document = &operations.document;
    let method = described_method(document, route, method);
    let below_base = document.below_base(path)?;
    let index = document
        .used
        .document
        .find_in_any_spelling(method, below_base)?;
    let position = operations.position(index)?;

    let (own, other) = (own.unwrap_or(route), &operations.routes[position]);
    let is_stricter = own.id != other.id && other.is_stricter_than(own);
    is_stricter.then_some(position)
}

fn described_method<'m>(
    document: &RouteDocument,
    route: &'m Route,
    sent: &'m Method,
) -> &'m Method {
    if document.is_of_service {
        route.request.method_for(sent)
    } else {
        sent
    }
}

/// Returns the position of an operation among those of the route. `Err` has the methods that the
/// path allows instead.
fn operation_position(
    operations: &RouteOperations,
    route: &Route,
    method: &Method,
    path: &str,
) -> Result<usize, Vec<Method>> {
    let document = &operations.document;
    let method = described_method(document, route, method);
    let below_base = document.below_base(path).ok_or(Vec::new())?;
    let index = document.used.document.find(method, below_base)?;
    operations.position(index).ok_or(Vec::new())
}

/// Returns the index of an operation in an OpenAPI document.
pub(super) fn operation_index(
    document: &RouteDocument,
    method: &Method,
    path: &str,
) -> Option<usize> {
    let below_base = document.below_base(path)?;
    document.used.document.find(method, below_base).ok()
}

/// Refuses a request that goes in a loop, spells its path in a way that the route does not allow,
/// or comes from the wrong network. Restores repeated slashes in the path if the route keeps them.
#[inline(always)]
pub(crate) fn check_route<'a>(
    live: &LiveRoute,
    checked: &mut CheckedRequest<'a>,
    parts: &Parts,
    arrival: &Arrival<'a, '_>,
    hooks: &mut impl RoutingHooks,
) -> Result<(), Rejection> {
    let route = &live.route;
    let listener = arrival.connection.listener;
    if checked.head.was_forwarded() && live.loop_marks.are_in(&parts.headers, &listener.name) {
        return Err(Rejection::Loop);
    }

    // Routing has merged repeated slashes. A route with `double_slash` forwards them.
    if checked.path.double_slash
        && route.double_slash
        && matches!(live.action, LiveAction::Forward(_))
    {
        restore_double_slashes(route, checked, parts, arrival, hooks);
    }

    check_spelling(&checked.path, route)?;
    limits::check_network(&route.networks, checked.origin.client_ip)
}

/// Puts the repeated slashes back into the path, as in `/a//b`. The endpoint receives the path that
/// was matched, so this happens only if the route matches it in both forms.
#[inline(always)]
fn restore_double_slashes<'a>(
    route: &Route,
    checked: &mut CheckedRequest<'a>,
    parts: &Parts,
    arrival: &Arrival<'a, '_>,
    hooks: &mut impl RoutingHooks,
) {
    // It fails only for a path that has no strict normal form at all.
    let Ok(path) = request_target::normalise_keeping_slashes(arrival.uri.path()) else {
        return;
    };

    let table = arrival.snapshot.routing_table();
    let listener = arrival.connection.listener;
    let routing = RoutingRequest {
        path: path.match_text(),
        ..checked.routing_request(table, listener, &parts.method, &parts.headers)
    };
    let found = table.find(&routing, &mut ());
    if found.is_some_and(|found| found.index == route.index) {
        checked.path = path;
        hooks.head_checked(checked);
    }
}
