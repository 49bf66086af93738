//! Finds requests that a configuration change moves from a protected route to an open one, because
//! the match of either route has changed.
//!
//! Requests are not enumerated. Each request that both routes match must either have gone to a
//! route with higher precedence than the protected one before, or go to a route with higher
//! precedence than the open one now. Where that cannot be proved, as with two different regular
//! expressions, the requests count as moved.
//!
//! A route *has content* if it forwards to a service or serves files. One that only redirects or
//! gives a fixed response has none, and so exposes nothing.

use super::{
    TooManyComparisons,
    judge::{Judge, Loss},
};
use crate::ownership::{COMPARISONS_MAX, route_index::RouteIndex};
use config::{
    Destination, GatewayConfig, HostPattern, Route, RouteMatcher,
    gateway::common_requests::{CommonRequests, is_same},
    lower_case,
    path_pattern::literal,
};
use std::{borrow::Cow, cell::OnceCell, collections::HashSet, iter::zip, sync::Arc};

/// A pair of a protected route in the old configuration and the less protected route in the new one
/// that takes over some of its requests.
pub(super) type Move<'g> = (&'g Route, &'g Route);

/// Returns the pairs of routes between which requests move and lose protection. Fails if too many
/// routes overlap to compare them all.
pub(super) fn moved_requests(judge: Judge<'_>) -> Result<Vec<Move<'_>>, TooManyComparisons> {
    let Judge { old, new, .. } = judge;
    let (old_routes, new_routes) = crate::diff::routes_that_may_differ(old, new);

    // Protected routes that may give up requests, because they are removed or match differently.
    let narrowed: Vec<&Route> = old_routes
        .iter()
        .map(Arc::as_ref)
        .filter(|route| judge.can_lose(route) && match_differs_in(new, route))
        .collect();

    // Routes that may expose further requests, because they are new, match differently, or send
    // their requests to another place.
    let widened: Vec<&Route> = new_routes
        .iter()
        .map(Arc::as_ref)
        .filter(|route| judge.can_expose(route))
        .filter(|route| {
            match_differs_in(old, route) || predecessor_with_other_content(judge, route).is_some()
        })
        .collect();
    if narrowed.is_empty() && widened.is_empty() {
        return Ok(Vec::new());
    }

    let changed: Vec<&Route> = narrowed.iter().chain(&widened).copied().collect();
    let mut search = Search {
        judge,
        indexes: Indexes::new(judge, changed),
        steps: 0,
        moves: Vec::new(),
    };

    // Each search finds only the routes whose host is the same as that of `route`, or less
    // specific. That is enough: a route with a more specific host keeps its requests unless it has
    // changed itself, and then it has a search of its own.
    for route in narrowed {
        search.find_moves_from(route)?;
    }
    for route in widened {
        search.find_moves_to(route)?;
    }

    Ok(search.moves)
}

/// The state of [`moved_requests`].
struct Search<'g> {
    judge: Judge<'g>,
    indexes: Indexes<'g>,
    /// The comparisons made so far, which `COMPARISONS_MAX` limits.
    steps: usize,
    moves: Vec<Move<'g>>,
}

impl<'g> Search<'g> {
    /// Records the new routes that expose requests which the old route `before` no longer gets.
    fn find_moves_from(&mut self, before: &'g Route) -> Result<(), TooManyComparisons> {
        let RouteMatcher { host, path, .. } = &*before.matcher;
        for after in self
            .indexes
            .new_index()
            .competing(host, path, &mut self.steps)
        {
            if self.judge.can_expose(after) && self.judge.is_loss(before, after) {
                self.record_if_requests_move(before, after, host, None)?;
            }
        }

        self.check_limit()
    }

    /// Records the old routes whose requests the new route `after` takes over and exposes.
    fn find_moves_to(&mut self, after: &'g Route) -> Result<(), TooManyComparisons> {
        let RouteMatcher { host, path, .. } = &*after.matcher;
        let predecessor = predecessor_with_other_content(self.judge, after);
        for before in self.indexes.of_old.competing(host, path, &mut self.steps) {
            if self.exposes(before, after, predecessor) {
                self.record_if_requests_move(before, after, host, predecessor)?;
            }
        }

        self.check_limit()
    }

    /// Whether the new route `after` would expose what the old route `before` protects.
    /// `predecessor` is the old version of `after`, if that served something else.
    fn exposes(&self, before: &Route, after: &Route, predecessor: Option<&Route>) -> bool {
        // `after` has kept its match, and only sends its requests to another service. That is a
        // loss if it newly reaches the endpoints behind `before`, with weaker checks. Services are
        // often replaced route by route, so this is only looked for as `Loss::Weakened`, which gets
        // a warning and needs no `--allow-open`.
        if let Some(predecessor) = predecessor
            && predecessor.has_content()
        {
            let newly_reaches_endpoints =
                before.shares_endpoints_with(after) && !before.shares_endpoints_with(predecessor);
            return newly_reaches_endpoints && has_weaker_checks(after, before);
        }

        // A route for another host, with endpoints of its own, is another site. It exposes nothing
        // of a protected route that happens to have the same paths.
        let is_same_site =
            after.matcher.host == before.matcher.host || before.shares_endpoints_with(after);
        is_same_site && self.judge.is_loss(before, after)
    }

    /// Records a move unless routes with higher precedence, other than the `predecessor` of
    /// `after`, get all requests for `host` that both routes match.
    fn record_if_requests_move(
        &mut self,
        before: &'g Route,
        after: &'g Route,
        host: &HostPattern,
        predecessor: Option<&Route>,
    ) -> Result<(), TooManyComparisons> {
        let Judge { old, new, .. } = self.judge;

        // A tunnel's listener is usually its own, although routes are for all listeners.
        if before.is_tunnel() != after.is_tunnel() && !before.shares_endpoints_with(after) {
            return Ok(());
        }
        let Some(common) = CommonRequests::new(&before.matcher, &after.matcher) else {
            return Ok(());
        };

        // A winner is a route that takes precedence. The requests of an old winner never reached
        // `before`, and those of a new winner do not reach `after`.
        let mut old_winners = self
            .indexes
            .of_old
            .overlapping(host, &common.path, &mut self.steps);
        old_winners.retain(|route| old.routes.precedes(route, before));
        if let Some(predecessor) = predecessor {
            old_winners.retain(|route| route.id != predecessor.id);
        }

        let mut new_winners =
            self.indexes
                .new_index()
                .overlapping(host, &common.path, &mut self.steps);
        new_winners.retain(|route| new.routes.precedes(route, after));

        let winners = old_winners.iter().chain(&new_winners);
        if !common.are_matched_by(winners.map(|route| &*route.matcher)) {
            self.moves.push((before, after));
        }

        self.check_limit()
    }

    fn check_limit(&self) -> Result<(), TooManyComparisons> {
        if self.steps > COMPARISONS_MAX {
            return Err(TooManyComparisons);
        }
        Ok(())
    }
}

/// Indexes of the old and the new routes that may share requests with a changed route.
struct Indexes<'g> {
    changed: Vec<&'g Route>,
    new_gateway: &'g GatewayConfig,
    of_old: RouteIndex<'g>,
    /// Built at its first use, because many changes never need it.
    of_new: OnceCell<RouteIndex<'g>>,
}

impl<'g> Indexes<'g> {
    fn new(judge: Judge<'g>, changed: Vec<&'g Route>) -> Self {
        Self {
            of_old: RouteIndex::new(&routes_near(judge.old, &changed)),
            of_new: OnceCell::new(),
            new_gateway: judge.new,
            changed,
        }
    }

    fn new_index(&self) -> &RouteIndex<'g> {
        self.of_new
            .get_or_init(|| RouteIndex::new(&routes_near(self.new_gateway, &self.changed)))
    }
}

fn has_weaker_checks(route: &Route, other: &Route) -> bool {
    !route
        .protection()
        .is_at_least_as_strict_as(other.protection())
}

/// Whether `route` is missing from `gateway`, or has another match there.
fn match_differs_in(gateway: &GatewayConfig, route: &Route) -> bool {
    let with_same_id = gateway.routes.with_id(route.id.as_str());
    let has_same_match = with_same_id
        .iter()
        .any(|other| other.is_copy_of(route) || is_same(&other.matcher, &route.matcher));
    !has_same_match
}

/// Returns the old route with the id and match of `after`, if it served something else: it had no
/// content or, in a search for weakened routes, had other services, mirrors or files.
fn predecessor_with_other_content<'g>(judge: Judge<'g>, after: &Route) -> Option<&'g Route> {
    let predecessor = judge
        .old
        .routes
        .with_id(after.id.as_str())
        .iter()
        .find(|route| is_same(&route.matcher, &after.matcher))?;
    let is_sent_elsewhere = judge.loss == Loss::Weakened && has_other_targets(predecessor, after);
    let served_something_else = !predecessor.has_content() || is_sent_elsewhere;
    served_something_else.then_some(predecessor)
}

/// Returns the routes that may share requests with a `changed` one, judging by the first path
/// segment. That usually excludes nearly all.
fn routes_near<'g>(gateway: &'g GatewayConfig, changed: &[&Route]) -> Vec<&'g Route> {
    let routes = gateway.routes.iter().map(Arc::as_ref);
    let segments: Option<HashSet<Cow<'_, str>>> = changed
        .iter()
        .map(|route| literal_first_segment(route))
        .collect();

    // A changed route that begins with a capture or a wildcard may share requests with any route.
    let Some(segments) = segments else {
        return routes.collect();
    };

    routes
        .filter(|route| literal_first_segment(route).is_none_or(|first| segments.contains(&*first)))
        .collect()
}

fn literal_first_segment(route: &Route) -> Option<Cow<'_, str>> {
    let first = route.matcher.path.segments.first()?;
    literal(first).map(lower_case)
}

fn has_other_targets(before: &Route, after: &Route) -> bool {
    let old_targets = before.destinations();
    let new_targets = after.destinations();

    let has_same_services = old_targets.len() == new_targets.len()
        && zip(old_targets, new_targets).all(|(old, new)| is_same_target(old, new));

    !has_same_services || before.mirrors() != after.mirrors() || before.files != after.files
}

fn is_same_target(a: Destination<'_>, b: Destination<'_>) -> bool {
    let a_endpoints = a.answering().map(|service| &service.endpoints);
    let b_endpoints = b.answering().map(|service| &service.endpoints);
    a.name() == b.name() && a_endpoints == b_endpoints
}
