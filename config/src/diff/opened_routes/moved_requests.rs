//! Finds requests that a configuration change moves from a protected route to an open one, because
//! the match of either route has changed.
//!
//! Requests are not enumerated. Each request that both routes match must either have gone to a
//! route with higher precedence than the protected one before, or go to a route with higher
//! precedence than the open one now. Where that cannot be proved, as with two different regular
//! expressions, the requests count as moved.

use super::judge::{Judge, Loss};
use crate::{
    GatewayConfig, Route,
    gateway::common_requests::{CommonRequests, is_same},
    lower_case,
    path_pattern::literal,
    trespass::{COMPARISONS_MAX, route_index::RouteIndex},
};
use std::{borrow::Cow, cell::OnceCell, collections::HashSet};

/// A pair of a protected route in the old configuration and the less protected route in the new one
/// that takes over some of its requests.
pub(super) type Move<'g> = (&'g Route, &'g Route);

/// Returns the pairs of routes between which requests move and lose protection, or `None` if too
/// many routes overlap to compare them all.
pub(super) fn moved_requests(judge: Judge<'_>) -> Option<Vec<Move<'_>>> {
    let Judge { old, new, .. } = judge;
    let (old_routes, new_routes) = crate::diff::routes_that_may_differ(old, new);
    let matches_otherwise = |route: &Route, other: &GatewayConfig| {
        other
            .routes
            .with_id(route.id.as_str())
            .iter()
            .all(|other| !other.is_copy_of(route) && !is_same(&other.matcher, &route.matcher))
    };

    // A route that has had the same requests, and has answered them itself or sent them elsewhere.
    let with_other_content = |is: &Route| {
        let earlier = old
            .routes
            .with_id(is.id.as_str())
            .iter()
            .find(|it| is_same(&it.matcher, &is.matcher))?;
        let is_sent_elsewhere = judge.loss == Loss::Weakened && has_other_targets(earlier, is);
        (!earlier.has_content() || is_sent_elsewhere).then_some(&**earlier)
    };

    let narrowed: Vec<&Route> = old_routes
        .iter()
        .map(|it| &**it)
        .filter(|it| judge.can_lose(it) && matches_otherwise(it, new))
        .collect();

    let widened: Vec<&Route> = new_routes
        .iter()
        .map(|it| &**it)
        .filter(|it| {
            judge.can_gain(it) && (matches_otherwise(it, old) || with_other_content(it).is_some())
        })
        .collect();
    if narrowed.is_empty() && widened.is_empty() {
        return Some(Vec::new());
    }

    let changed: Vec<&Route> = narrowed.iter().chain(&widened).copied().collect();
    let before = RouteIndex::new(&near(old, &changed));
    let after = OnceCell::new();
    let after = || after.get_or_init(|| RouteIndex::new(&near(new, &changed)));
    let mut moves = Vec::new();
    let mut steps = 0;

    // The index finds the routes whose host is the same or less specific. One with a more specific
    // host wins for as long as it stays, so it matters only if it has changed itself.
    for (route, is_narrowed) in narrowed
        .iter()
        .map(|it| (*it, true))
        .chain(widened.iter().map(|it| (*it, false)))
    {
        let host = &route.matcher.host;
        let others = if is_narrowed { after() } else { &before }.competing(
            host,
            &route.matcher.path,
            &mut steps,
        );

        for other in others {
            let (was, is) = if is_narrowed {
                (route, other)
            } else {
                (other, route)
            };

            // A new site with endpoints of its own exposes nothing of the protected routes whose
            // paths it also has.
            let is_same_site =
                is_narrowed || *host == was.matcher.host || was.shares_endpoints_with(is);
            let earlier = if is_narrowed {
                None
            } else {
                with_other_content(is)
            };

            let is_exposed = match earlier.filter(|earlier| earlier.has_content()) {
                // Services are often replaced route by route, so this needs no flag.
                Some(earlier) => {
                    was.shares_endpoints_with(is)
                        && !was.shares_endpoints_with(earlier)
                        && !is.protection().is_at_least_as_strict_as(was.protection())
                }
                None => judge.can_gain(is) && judge.is_loss(was, is) && is_same_site,
            };

            let Some(common) = is_exposed
                .then(|| CommonRequests::of(&was.matcher, &is.matcher))
                .flatten()
            else {
                continue;
            };

            let better_before = before
                .overlapping(host, &common.path, &mut steps)
                .into_iter()
                .filter(|it| {
                    old.routes.precedes(it, was)
                        && earlier.is_none_or(|earlier| earlier.id != it.id)
                });

            let better_now = after()
                .overlapping(host, &common.path, &mut steps)
                .into_iter()
                .filter(|it| new.routes.precedes(it, is));
            if !common.are_matched_by(better_before.chain(better_now).map(|it| &*it.matcher)) {
                moves.push((was, is));
            }

            if steps > COMPARISONS_MAX {
                return None;
            }
        }

        if steps > COMPARISONS_MAX {
            return None;
        }
    }

    Some(moves)
}

/// Returns the routes that may share requests with a `changed` one, judging by the first path
/// segment. That usually excludes nearly all.
fn near<'g>(gateway: &'g GatewayConfig, changed: &[&Route]) -> Vec<&'g Route> {
    fn first(route: &Route) -> Option<Cow<'_, str>> {
        route
            .matcher
            .path
            .segments
            .first()
            .and_then(literal)
            .map(lower_case)
    }

    let wanted: Option<HashSet<Cow<'_, str>>> = changed.iter().map(|route| first(route)).collect();
    let is_near = |route: &&Route| {
        wanted
            .as_ref()
            .zip(first(route))
            .is_none_or(|(wanted, first)| wanted.contains(&*first))
    };

    gateway
        .routes
        .iter()
        .map(|route| &**route)
        .filter(is_near)
        .collect()
}

fn has_other_targets(earlier: &Route, is: &Route) -> bool {
    let targets = |route| {
        Route::destinations(route)
            .into_iter()
            .map(|to| (to.name(), to.answering().map(|service| &service.endpoints)))
    };

    !targets(earlier).eq(targets(is))
        || earlier.mirrors() != is.mirrors()
        || earlier.files != is.files
}
