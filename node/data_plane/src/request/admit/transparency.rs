//! Lets a `transparent` route, which passes requests on as sent, have the parts of a request head
//! that the strict checks refuse or remove.
//!
//! The head is checked before its route is known. So the check sets aside the parts that only a
//! transparent route accepts, and after routing [`begin`] either restores them or refuses the
//! request. The steps in between do not see those parts. `sent_path.rs` does the same for the path.

use super::hooks::RoutingHooks;
use crate::request::{
    features::cors,
    rejection::Rejection,
    state::{
        early_answer::ListenerPath,
        head::{Arrival, CheckedRequest, MaybeSetAside},
        hints,
    },
};
use config::{RoutingRequest, UnderscoreRule};
use http::{HeaderMap, HeaderName, HeaderValue, request::Parts};
use live::snapshot::{LiveRoute, TransparentRoutes};
use protocol::{
    head_checks::{self, CheckedHead, RequestHeadError, Upgrade},
    request_target::{self, NormalPath, TargetError},
};

/// Checks a request head again with the limits for `transparent` (pass-through) routes, after the
/// listener's own limits have refused it.
#[cold]
pub(crate) fn check_head(
    error: RequestHeadError,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
    aside: &mut MaybeSetAside,
) -> Result<CheckedHead, Rejection> {
    let refusal = Rejection::for_head(error, &parts.headers);
    if transparent_routes(arrival).is_none() {
        return Err(refusal);
    }

    let settings = &arrival.connection.listener.transparent;
    let Ok(head) = head_checks::check_head(parts, &settings.bounds, settings.underscores) else {
        return Err(refusal);
    };

    aside.get_or_insert_default().refusal = Some(refusal);
    Ok(head)
}

/// Normalises a path leniently after strict normalisation has failed, so that a `transparent`
/// (pass-through) route can still match it.
#[cold]
pub(crate) fn read_path(
    error: TargetError,
    arrival: &Arrival<'_, '_>,
    aside: &mut MaybeSetAside,
) -> Result<NormalPath<'static>, Rejection> {
    let aside = aside.get_or_insert_default();
    let refusal = aside.refusal.get_or_insert_with(|| error.into());
    aside.path_error = Some(error);
    if transparent_routes(arrival).is_none() {
        return Err(refusal.clone());
    }

    Ok(request_target::normalise_leniently(arrival.uri.path())?)
}

/// Sets aside the headers with underscores in their names if the listener drops such headers. If it
/// keeps them, only those are set aside that would be reserved for shoal when spelled with hyphens,
/// such as `X_Forwarded_For`.
#[cold]
pub(crate) fn take_underscored(
    headers: &mut HeaderMap,
    rule: UnderscoreRule,
    aside: &mut MaybeSetAside,
) {
    let taken = head_checks::take_underscored(headers, |name, hyphened, _| {
        let is_dropped = rule == UnderscoreRule::Drop && name.as_str().contains('_');
        is_dropped || head_checks::is_reserved(hyphened)
    });
    if !taken.is_empty() {
        aside.get_or_insert_default().underscored = taken;
    }
}

/// Refuses a request that has failed the strict checks of its head, unless it is for a
/// `transparent` (pass-through) route. Built-in paths, logins and redirects then need not handle
/// such requests.
#[cold]
pub(crate) fn require_route(
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Result<(), Rejection> {
    let Some(refusal) = checked
        .set_aside
        .as_ref()
        .and_then(|aside| aside.refusal.as_ref())
    else {
        return Ok(());
    };

    let Arrival {
        connection,
        snapshot,
        ..
    } = arrival;
    let table = snapshot.routing_table();
    let routing =
        checked.routing_request(table, connection.listener, &parts.method, &parts.headers);

    if ListenerPath::new(checked, connection.listener, &snapshot.gateway.tokens).is_some() {
        return Err(refusal.clone());
    }

    // A preflight belongs to the route of the method that it asks about.
    let asked_about = cors::preflight_method(parts);
    for method in [&parts.method].into_iter().chain(&asked_about) {
        let found = table.find(&RoutingRequest { method, ..routing }, &mut ());
        if found.is_some_and(|route| route.transparent) {
            return Ok(());
        }
    }

    Err(refusal.clone())
}

/// Gives a `transparent` (pass-through) route the parts of the request head that the strict checks
/// have set aside, or refuses the request. To be called as soon as the route is known, so that its
/// rules see the request that its endpoint gets.
#[inline(always)]
pub(crate) fn begin(
    live: &LiveRoute,
    checked: &mut CheckedRequest<'_>,
    parts: &mut Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl RoutingHooks,
) -> Result<(), Rejection> {
    if live.route.transparent
        || checked.set_aside.is_some()
        || checked.head.offers_other_upgrade()
        || checked.head.has_underscores()
    {
        return restore_or_refuse(live, checked, parts, arrival, hooks);
    }

    Ok(())
}

#[inline(never)]
fn restore_or_refuse(
    live: &LiveRoute,
    checked: &mut CheckedRequest<'_>,
    parts: &mut Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl RoutingHooks,
) -> Result<(), Rejection> {
    let route = &live.route;

    // Only a transparent route passes on an upgrade to another protocol than WebSocket.
    if route.transparent {
        hooks.route_is_transparent(&parts.headers);
        if checked.head.offers_other_upgrade() {
            checked.head.upgrade = Some(Upgrade::Other);
        }
    } else if checked.head.offers_other_upgrade() {
        hooks.something_dropped(hints::for_dropped_upgrade());
    }

    if checked.head.has_underscores() {
        drop_imitations(live, checked, parts, arrival, hooks);
    }

    let Some(aside) = &mut checked.set_aside else {
        return Ok(());
    };

    // A transparent route accepts what the strict checks have refused.
    let refusal = aside.refusal.take();
    if let Some(refusal) = refusal
        && !route.transparent
    {
        return Err(refusal);
    }

    let underscored = std::mem::take(&mut aside.underscored);
    restore_underscored(underscored, live, checked, parts, arrival, hooks);
    Ok(())
}

/// Puts back the headers that were set aside for their underscores, if the route keeps such headers
/// and they imitate no other. Reports the first one that stays dropped.
#[inline(always)]
fn restore_underscored(
    underscored: Vec<(HeaderName, HeaderValue)>,
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &mut Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl RoutingHooks,
) {
    let route = &live.route;
    let keeps_underscores =
        route.underscores_at(arrival.connection.listener) == UnderscoreRule::Keep;

    let mut first_dropped = None;
    for (name, value) in underscored {
        let is_imitation = imitates(&name, live, checked.head.host(), arrival);
        if keeps_underscores && !is_imitation {
            parts.headers.append(name, value);
        } else {
            first_dropped.get_or_insert((name, is_imitation));
        }
    }

    if let Some((name, is_imitation)) = first_dropped {
        hooks.something_dropped(hints::for_dropped_header(&name, is_imitation, route));
    }
}

/// Removes the headers that imitate another one with punctuation other than underscores, such as
/// `X.Forwarded.For`. Those with underscores have already been set aside, if the listener drops
/// them.
fn drop_imitations(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    parts: &mut Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl RoutingHooks,
) {
    let dropped = head_checks::take_underscored(&mut parts.headers, |name, _, _| {
        !name.as_str().contains('_')
            && !live.route.named_headers.contains(name)
            && imitates(name, live, checked.head.host(), arrival)
    });

    if let Some((name, _)) = dropped.first() {
        let is_imitation = true;
        hooks.something_dropped(hints::for_dropped_header(name, is_imitation, &live.route));
    }
}

/// Whether this header, with its underscores read as hyphens as an endpoint may do, is one that
/// shoal sets, removes or bases a decision on.
fn imitates(name: &HeaderName, live: &LiveRoute, host: &str, arrival: &Arrival<'_, '_>) -> bool {
    let hyphened = head_checks::hyphened(name);
    head_checks::is_reserved(&hyphened)
        || HeaderName::try_from(&hyphened)
            .is_ok_and(|other| live.route.named_headers.contains(&other))
        || transparent_routes(arrival).is_some_and(|routes| routes.decides_by(&hyphened, host))
        || (live.is_mcp && hyphened.starts_with("mcp-"))
}

/// Returns the `transparent` routes, if the request's listener has any.
fn transparent_routes<'s>(arrival: &Arrival<'_, 's>) -> Option<&'s TransparentRoutes> {
    arrival
        .snapshot
        .transparent
        .as_ref()
        .filter(|routes| routes.are_at(&arrival.connection.listener.name))
}
