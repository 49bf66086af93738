//! Finds requests that lose protection because a configuration change moves them from or to an
//! OpenAPI operation whose access checks differ from its route's.
//!
//! Such a route is compared in pieces, one for each operation. When compared with another route,
//! each piece has the precedence of its route. A route for `/shop/**` may, for example, have one
//! piece for `DELETE /shop/orders/{id}`, which needs a role, and one for all other requests.

use super::{TooManyComparisons, judge::Judge, moved_requests::Move};
use crate::ownership::{COMPARISONS_MAX, route_index::RouteIndex};
use config::{
    GatewayConfig, HostPattern, LimitMode, PathPattern, Route, RouteMatcher,
    gateway::common_requests::{CommonRequests, is_same},
    routing_table::precedence_order,
};
use std::sync::Arc;

/// A subset of a route's requests, with the route or API operation whose access checks apply to
/// them.
struct Piece<'g> {
    matcher: RouteMatcher,
    guarded_by: &'g Route,
}

/// Returns the pairs of routes or operations between which requests move and lose protection. Fails
/// if there are too many to compare.
pub(super) fn moved_operations(judge: Judge<'_>) -> Result<Vec<Move<'_>>, TooManyComparisons> {
    let Judge { old, new, .. } = judge;
    let (old_routes, new_routes) = crate::diff::routes_that_may_differ(old, new);
    let is_any_changed = old_routes.iter().any(|route| differs_in(new, route))
        || new_routes.iter().any(|route| differs_in(old, route));
    let mut all_routes = old.routes.iter().chain(new.routes.iter());
    if !is_any_changed || !all_routes.any(|route| has_mixed_checks(judge, route)) {
        return Ok(Vec::new());
    }

    let mut search = Search {
        judge,
        old_index: index_of(old),
        new_index: index_of(new),
        steps: 0,
        moves: Vec::new(),
    };

    // A removed or changed route may give up requests to any new route.
    for before in old_routes.iter().filter(|route| differs_in(new, route)) {
        let RouteMatcher { host, path, .. } = &*before.matcher;
        for after in search.new_index.competing(host, path, &mut search.steps) {
            search.compare(before, after, host)?;
        }
    }

    // An added or changed route may take requests from any old route.
    for after in new_routes.iter().filter(|route| differs_in(old, route)) {
        let RouteMatcher { host, path, .. } = &*after.matcher;
        for before in search.old_index.competing(host, path, &mut search.steps) {
            // A route for another host, with endpoints of its own, exposes nothing of `before`.
            let is_same_site = *host == before.matcher.host || before.shares_endpoints_with(after);
            if is_same_site {
                search.compare(before, after, host)?;
            }
        }
    }

    Ok(search.moves)
}

struct Search<'g> {
    judge: Judge<'g>,
    old_index: RouteIndex<'g>,
    new_index: RouteIndex<'g>,
    /// The work done so far, which `COMPARISONS_MAX` limits.
    steps: usize,
    moves: Vec<Move<'g>>,
}

impl<'g> Search<'g> {
    /// Records the requests for `host` that lose protection by moving from a piece of the old route
    /// `before` to one of the new route `after`.
    fn compare(
        &mut self,
        before: &'g Route,
        after: &'g Route,
        host: &HostPattern,
    ) -> Result<(), TooManyComparisons> {
        let judge = self.judge;

        // A route that only redirects or gives a fixed response exposes nothing. Routes whose
        // operations all have the same checks are compared as a whole, in `moved_requests.rs`.
        let is_relevant = after.has_content()
            && (has_mixed_checks(judge, before) || has_mixed_checks(judge, after));
        if !is_relevant {
            return Ok(());
        }

        let old_pieces = pieces(before);
        let new_pieces = pieces(after);
        self.steps += old_pieces.len() * new_pieces.len();
        if self.steps > COMPARISONS_MAX {
            return Err(TooManyComparisons);
        }

        for to in &new_pieces {
            if is_judged_by_id(to, before, after) {
                continue;
            }

            for from in &old_pieces {
                if !judge.is_loss(from.guarded_by, to.guarded_by) {
                    continue;
                }
                let Some(common) = CommonRequests::new(&from.matcher, &to.matcher) else {
                    continue;
                };

                // Requests that go to a route or operation with higher precedence do not move.
                let winners = self
                    .winning_routes(before, after, host, &common.path)
                    .into_iter()
                    .map(|route| &*route.matcher)
                    .chain(winning_over(from, &old_pieces))
                    .chain(winning_over(to, &new_pieces));
                if !common.are_matched_by(winners) {
                    self.moves.push((from.guarded_by, to.guarded_by));
                }
            }
        }

        Ok(())
    }

    /// Returns the routes for `host` and `path` that took precedence over `before` in the old
    /// configuration, and those that take precedence over `after` in the new one.
    fn winning_routes(
        &mut self,
        before: &Route,
        after: &Route,
        host: &HostPattern,
        path: &PathPattern,
    ) -> Vec<&'g Route> {
        let Judge { old, new, .. } = self.judge;

        let mut old_winners = self.old_index.overlapping(host, path, &mut self.steps);
        old_winners.retain(|route| old.routes.precedes(route, before));
        let mut new_winners = self.new_index.overlapping(host, path, &mut self.steps);
        new_winners.retain(|route| new.routes.precedes(route, after));

        old_winners.into_iter().chain(new_winners).collect()
    }
}

fn index_of(gateway: &GatewayConfig) -> RouteIndex<'_> {
    let routes: Vec<&Route> = gateway.routes.iter().map(Arc::as_ref).collect();
    RouteIndex::new(&routes)
}

/// Whether `route` is missing from `gateway`, or has other settings there.
fn differs_in(gateway: &GatewayConfig, route: &Route) -> bool {
    let with_same_id = gateway.routes.with_id(route.id.as_str());
    let is_unchanged = with_same_id
        .iter()
        .any(|other| other.is_copy_of(route) || other.eq_ignoring_place(route));
    !is_unchanged
}

/// Whether a route has an operation that is more or less protected than the route itself.
fn has_mixed_checks(judge: Judge<'_>, route: &Route) -> bool {
    route
        .inner_routes()
        .filter(|inner| has_own_settings(inner))
        .any(|inner| judge.is_loss(inner, route) || judge.is_loss(route, inner))
}

fn has_own_settings(inner: &Route) -> bool {
    inner.body_operation().is_some()
        || inner
            .operation
            .as_ref()
            .is_some_and(|operation| operation.has_settings)
}

/// Splits a route's requests into subsets by API version and operation. If the route enforces an
/// OpenAPI document, there is no subset for requests that match no operation.
fn pieces(route: &Route) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    for inner in route.inner_routes() {
        if let Some(matcher) = inner.operation_matcher() {
            pieces.push(Piece {
                matcher,
                guarded_by: inner,
            });
        }
    }

    // Requests that match no operation are guarded by the route itself, or by its API version.
    let mut for_all_requests: Vec<&Route> = match &route.versions {
        Some(versions) => versions.routes.iter().map(Arc::as_ref).collect(),
        None => vec![route],
    };
    for_all_requests.retain(|version| accepts_unknown_operations(version));

    // A matcher cannot distinguish operations that are named in the request body, so each of them
    // stands for all requests of its route.
    let inner_routes = route.inner_routes().map(Arc::as_ref);
    for_all_requests.extend(inner_routes.filter(|inner| inner.body_operation().is_some()));

    for guarded_by in for_all_requests {
        pieces.push(Piece {
            matcher: RouteMatcher::clone(&route.matcher),
            guarded_by,
        });
    }

    pieces
}

fn accepts_unknown_operations(route: &Route) -> bool {
    route
        .operations
        .as_ref()
        .is_none_or(|operations| operations.document.used.mode == LimitMode::Shadow)
}

/// Returns the matchers of the operations in the same API version that take precedence over
/// `piece`, a subset of a route's requests.
fn winning_over<'p>(
    piece: &'p Piece<'_>,
    all: &'p [Piece<'_>],
) -> impl Iterator<Item = &'p RouteMatcher> {
    all.iter()
        .filter(|other| wins_over(other, piece))
        .map(|other| &other.matcher)
}

/// Within one API version, an operation wins over the piece for all other requests, and over less
/// specific operations.
fn wins_over(a: &Piece<'_>, b: &Piece<'_>) -> bool {
    let is_same_version =
        a.guarded_by.id_without_operation() == b.guarded_by.id_without_operation();
    if a.guarded_by.operation.is_none() || !is_same_version {
        return false;
    }

    b.guarded_by.operation.is_none() || precedence_order(&a.matcher, &b.matcher).is_lt()
}

/// Whether `piece`, a subset of the requests of the new route `after`, had the same id and match in
/// the old route `before`. `opened_routes` then already compares their access checks by id.
fn is_judged_by_id(piece: &Piece<'_>, before: &Route, after: &Route) -> bool {
    if before.id != after.id || !is_same(&before.matcher, &after.matcher) {
        return false;
    }
    if piece.guarded_by.operation.is_none() {
        return true;
    }

    before
        .inner_routes()
        .filter(|inner| inner.id == piece.guarded_by.id)
        .filter_map(|inner| inner.operation_matcher())
        .any(|matcher| is_same(&matcher, &piece.matcher))
}
