//! Finds requests that lose protection because a configuration change moves them from or to an
//! OpenAPI operation whose access checks differ from its route's.
//!
//! Such a route is compared in pieces, one for each operation. When compared with another route,
//! each piece has the precedence of its route.

use super::{judge::Judge, moved_requests::Move};
use crate::{
    GatewayConfig, LimitMode, Route, RouteMatcher,
    gateway::common_requests::{CommonRequests, is_same},
    routing_table::precedence_order,
    trespass::{COMPARISONS_MAX, route_index::RouteIndex},
};
use std::sync::Arc;

/// A subset of a route's requests, with the route or API operation whose access checks apply to
/// them.
struct Piece<'g> {
    matcher: RouteMatcher,
    guard: &'g Route,
}

/// Returns the pairs of routes or operations between which requests move and lose protection, or
/// `None` if there are too many to compare.
pub(super) fn moved_operations(judge: Judge<'_>) -> Option<Vec<Move<'_>>> {
    let Judge { old, new, .. } = judge;
    let is_mixed = |route: &Route| {
        let mut with_settings = route.inner_routes().filter(|inner| {
            inner.body_operation().is_some()
                || inner.operation.as_ref().is_some_and(|it| it.has_settings)
        });
        with_settings.any(|inner| judge.is_loss(inner, route) || judge.is_loss(route, inner))
    };

    let (old_routes, new_routes) = crate::diff::routes_that_may_differ(old, new);
    let has_changed = |route: &Route, other: &GatewayConfig| {
        other
            .routes
            .with_id(route.id.as_str())
            .iter()
            .all(|other| !other.is_copy_of(route) && !other.eq_ignoring_place(route))
    };

    let is_any_changed = old_routes.iter().any(|was| has_changed(was, new))
        || new_routes.iter().any(|is| has_changed(is, old));
    if !is_any_changed
        || !old
            .routes
            .iter()
            .chain(new.routes.iter())
            .any(|route| is_mixed(route))
    {
        return Some(Vec::new());
    }

    let [before, after] = [old, new].map(|gateway| {
        RouteIndex::new(
            &gateway
                .routes
                .iter()
                .map(|route| &**route)
                .collect::<Vec<_>>(),
        )
    });

    let mut moved = Vec::new();
    let mut steps = 0;
    let gone = old_routes
        .iter()
        .filter(|was| has_changed(was, new))
        .map(|was| (&**was, true));

    for (route, is_old) in gone.chain(
        new_routes
            .iter()
            .filter(|is| has_changed(is, old))
            .map(|is| (&**is, false)),
    ) {
        let host = &route.matcher.host;
        for other in
            if is_old { &after } else { &before }.competing(host, &route.matcher.path, &mut steps)
        {
            let (was, is) = if is_old {
                (route, other)
            } else {
                (other, route)
            };

            let is_exposed = is_old || *host == was.matcher.host || was.shares_endpoints_with(is);
            if !(is_exposed && is.has_content() && (is_mixed(was) || is_mixed(is))) {
                continue;
            }

            let earlier = pieces(was);
            let now = pieces(is);
            steps += earlier.len() * now.len();
            if steps > COMPARISONS_MAX {
                return None;
            }

            for to in now.iter().filter(|to| !is_judged_by_id(to, was, is)) {
                for from in earlier
                    .iter()
                    .filter(|from| judge.is_loss(from.guard, to.guard))
                {
                    let Some(common) = CommonRequests::of(&from.matcher, &to.matcher) else {
                        continue;
                    };

                    let better_before = before
                        .overlapping(host, &common.path, &mut steps)
                        .into_iter()
                        .filter(|it| old.routes.precedes(it, was));
                    let better_now = after
                        .overlapping(host, &common.path, &mut steps)
                        .into_iter()
                        .filter(|it| new.routes.precedes(it, is));

                    let better_pieces = winning_over(from, &earlier).chain(winning_over(to, &now));
                    if !common.are_matched_by(
                        better_before
                            .chain(better_now)
                            .map(|it| &*it.matcher)
                            .chain(better_pieces),
                    ) {
                        moved.push((from.guard, to.guard));
                    }
                }
            }
        }
    }

    Some(moved)
}

/// Splits a route's requests into subsets by API version and operation. If the route enforces an
/// OpenAPI document, there is no subset for requests that match no operation.
fn pieces(route: &Route) -> Vec<Piece<'_>> {
    let versions = route
        .versions
        .iter()
        .flat_map(|versions| &versions.routes)
        .map(|version| &**version);
    let served = versions.chain(route.versions.is_none().then_some(route));
    let with_rest = served.filter(|it| {
        it.operations
            .as_ref()
            .is_none_or(|operations| operations.document.used.mode == LimitMode::Shadow)
    });

    let operations = route.inner_routes().filter_map(|inner| {
        Some(Piece {
            matcher: inner.operation_matcher()?,
            guard: inner,
        })
    });

    // No match tells the operations of bodies apart, so each stands for all requests of its route.
    let of_bodies = route
        .inner_routes()
        .filter(|inner| inner.body_operation().is_some())
        .map(|inner| &**inner);

    operations
        .chain(with_rest.chain(of_bodies).map(|guard| Piece {
            matcher: RouteMatcher::clone(&route.matcher),
            guard,
        }))
        .collect()
}

/// Returns the matchers of the operations in the same API version that take precedence over
/// `piece`, a subset of a route's requests.
fn winning_over<'p>(
    piece: &'p Piece<'_>,
    all: &'p [Piece<'_>],
) -> impl Iterator<Item = &'p RouteMatcher> {
    let wins = |other: &&Piece<'_>| {
        other.guard.operation.is_some()
            && other.guard.id_without_operation() == piece.guard.id_without_operation()
            && (piece.guard.operation.is_none()
                || precedence_order(&other.matcher, &piece.matcher).is_lt())
    };

    all.iter().filter(wins).map(|other| &other.matcher)
}

/// Whether `piece`, a subset of the requests of the new route `is`, had the same id and match in
/// the old route `was`. `opened_routes` then already compares their access checks by id.
fn is_judged_by_id(piece: &Piece<'_>, was: &Route, is: &Route) -> bool {
    let is_it = |earlier: &Arc<Route>| {
        earlier.id == piece.guard.id
            && earlier
                .operation_matcher()
                .is_some_and(|it| is_same(&it, &piece.matcher))
    };

    was.id == is.id
        && is_same(&was.matcher, &is.matcher)
        && (piece.guard.operation.is_none() || was.inner_routes().any(is_it))
}
