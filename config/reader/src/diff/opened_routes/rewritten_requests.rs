//! Finds new routes and tunnels that reach what a protected one serves, where at least one of the
//! two does not pass the caller's path on as it is, or they are on different listeners. All other
//! pairs are compared by their matches, in `moved_requests.rs`.

use super::{TooManyComparisons, judge::Judge, moved_requests::Move};
use crate::{
    bypass::{
        entrances::Entrances,
        reach::{Reach, ReachIndex, variants},
    },
    ownership::COMPARISONS_MAX,
};
use config::{GatewayConfig, ListenerName, Route, gateway::common_requests::CommonRequests};
use std::cell::LazyCell;

struct Search<'g> {
    judge: Judge<'g>,
    old: Entrances<'g>,
    new: Entrances<'g>,
}

/// Returns the pairs of an old route and a new, less protected one that sends requests to the same
/// place under another path or from another listener.
pub(super) fn rewritten_requests(judge: Judge<'_>) -> Result<Vec<Move<'_>>, TooManyComparisons> {
    let search = Search {
        judge,
        old: Entrances::new(&judge.old.routes, &judge.old.listeners),
        new: Entrances::new(&judge.new.routes, &judge.new.listeners),
    };
    let new_reaches = search.new_reaches();
    if new_reaches.is_empty() {
        return Ok(Vec::new());
    }

    let old_routes = judge.old.routes.iter();
    let old_reaches: Vec<_> = old_routes
        .flat_map(|it| without_operations(Reach::served_by(it)))
        .collect();
    let index = ReachIndex::new(&old_reaches);

    let mut moves = Vec::new();
    let mut steps = 0;
    for after in &new_reaches {
        let near = index.near(after, &mut steps);
        for before in &near {
            if search.exposes(after, before, &near, &mut steps) {
                moves.push((before.route, after.route));
            }
        }

        if steps > COMPARISONS_MAX {
            return Err(TooManyComparisons);
        }
    }

    Ok(moves)
}

impl<'g> Search<'g> {
    /// Returns the reaches that the change adds, and that may expose a route without matching any
    /// of its requests.
    fn new_reaches(&self) -> Vec<Reach<'g>> {
        let Judge { old, new, .. } = self.judge;

        // Routes without `listen` get a new listener although they have not changed.
        let has_new_listener = self
            .new
            .general
            .iter()
            .any(|it| !self.old.general.contains(it));
        let new_routes = if has_new_listener {
            new.routes.as_slice()
        } else {
            crate::diff::routes_that_may_differ(old, new).1
        };

        let has_any_disjoint = LazyCell::new(|| {
            old.routes.iter().any(|route| {
                (moves_paths(route) || !route.matcher.listeners.is_empty())
                    && self.judge.can_lose(route)
            })
        });

        let mut reaches = Vec::new();
        for route in new_routes {
            let can_expose = self.judge.can_expose(route) || !route.lookups().is_empty();
            if can_expose && (moves_paths(route) || *has_any_disjoint) {
                let all = reaches_in(new, route).into_iter();
                reaches.extend(all.filter(|reach| !self.was_reached(reach)));
            }
        }

        reaches
    }

    /// Whether the route had the same reach before the change.
    fn was_reached(&self, reach: &Reach<'g>) -> bool {
        let old = self.judge.old;
        let same_id = old.routes.with_id(reach.route.id.as_str());
        same_id
            .iter()
            .flat_map(|route| reaches_in(old, route))
            .any(|known| known.is_same(reach) && !self.has_other_listener(reach.route, known.route))
    }

    /// Returns the listeners that serve the new route `after`, and did not serve `before`.
    fn other_listeners<'a>(
        &'a self,
        after: &'a Route,
        before: &'a Route,
    ) -> impl Iterator<Item = &'a ListenerName> {
        let known = self.old.serving(before);
        self.new
            .serving(after)
            .iter()
            .filter(|it| !known.contains(it))
    }

    fn has_other_listener(&self, after: &Route, before: &Route) -> bool {
        self.other_listeners(after, before).next().is_some()
    }

    /// Whether `after` sends requests that only the callers of `before` could send. `near` has all
    /// old reaches that may send them.
    fn exposes(
        &self,
        after: &Reach<'_>,
        before: &Reach<'_>,
        near: &[&Reach<'_>],
        steps: &mut usize,
    ) -> bool {
        let judge = self.judge;
        if before.route.id == after.route.id
            || !judge.can_lose(before.route)
            || !judge.is_loss(before.route, after.route)
        {
            return false;
        }
        if after.has_paths_of(before)
            && !self
                .other_listeners(after.route, before.route)
                .any(|listener| {
                    self.new
                        .lead_around(after, before, listener, |_| true, steps)
                })
        {
            return false;
        }

        // An exception within the protected route, such as its `/admin/logo.png`, was open already.
        // So were the requests of an open route on the same other listeners.
        let had_requests = |other: &Route| {
            if share_listener(other, before.route) {
                judge.old.routes.precedes(other, before.route)
            } else {
                !self.has_other_listener(after.route, other)
            }
        };
        *steps += near.len();
        let exceptions = near.iter().filter(|other| {
            other.route.is_tunnel() == before.route.is_tunnel()
                && had_requests(other.route)
                && !judge.is_loss(other.route, after.route)
        });
        CommonRequests::new(&before.sent, &after.sent)
            .is_some_and(|common| !common.are_matched_by(exceptions.map(|other| &*other.sent)))
    }
}

fn reaches_in<'g>(gateway: &'g GatewayConfig, route: &'g Route) -> Vec<Reach<'g>> {
    let service_named = |name: &str| gateway.services.iter().find(|it| it.name.as_str() == name);
    without_operations(Reach::caused_by(route, service_named))
}

/// An OpenAPI operation reaches a part of what its route does, and `moved_operations.rs` has its
/// rules.
fn without_operations(mut reaches: Vec<Reach<'_>>) -> Vec<Reach<'_>> {
    reaches.retain(|reach| reach.variant.operation.is_none());
    reaches
}

/// Whether the route's target may get another path than the caller has sent.
fn moves_paths(route: &Route) -> bool {
    let fallbacks = route.fallbacks().iter().map(|it| &it.request);
    let mut requests = variants(route).map(|it| &*it.request).chain(fallbacks);

    requests.any(|request| request.path.is_some())
        || route.is_tunnel()
        || route.files.is_some()
        || !route.lookups().is_empty()
        || route.services().iter().any(|it| it.base_path.is_some())
}

/// Whether a listener may serve both routes.
fn share_listener(a: &Route, b: &Route) -> bool {
    let (a, b) = (&a.matcher.listeners, &b.matcher.listeners);
    a.is_empty() || b.is_empty() || a.iter().any(|name| b.contains(name))
}
