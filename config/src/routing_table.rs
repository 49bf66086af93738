//! Finds the route for a request. The precedence is that of the Kubernetes Gateway API and does not
//! depend on the order in the file.
//!
//! It compares the host (exact, the longest `*.NAME`, the longest `NAME.*`, any), the path segment
//! by segment from the left (literal, capture, the longest `TEXT*`, catch-all), whether a method is
//! named, the number of header predicates, the number of query predicates, `path_regex`, and
//! `priority`.
//!
//! Each host that routes name has a tree of path segments. A search visits the routes in order of
//! precedence: [`RoutingTable::find`] stops at the first that matches,
//! [`RoutingTable::find_with_alternatives`] visits all. The cost depends on the path of the
//! request, not on the number of routes.

mod condition;
mod letter_case;
mod precedence;
mod slots;
mod spellings;
mod trie;
mod tunnels;

pub use letter_case::lower_case;
pub use precedence::{PrecedenceReason, RouteAlternative};
pub use precedence::{precedence_order, predicate_precedence, specificity};
pub use slots::{NO_SLOT, assign_slots};
pub use trie::SegmentHashBuilder;
pub use tunnels::ListenerTunnels;

use crate::{
    ErrorPages, HostPattern, ListenerConfig, ListenerName, Route, RouteId, RouteMatcher,
    gateway::common_requests::is_same,
};
use http::{HeaderMap, Method};
use letter_case::{CaseSearch, MixedCase};
use spellings::UnplainRoutes;
use std::{
    borrow::Cow,
    collections::HashMap,
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
};
use trie::Trie;

/// The parts of a normalised request that decide about its route.
#[derive(Clone, Copy)]
pub struct RoutingRequest<'a> {
    pub listener: &'a ListenerName,
    pub method: &'a Method,
    /// The request's host in lower case, without port or trailing dot.
    pub host: &'a str,
    /// The request's normalised path, which begins with a slash.
    pub path: &'a str,
    /// The query string without the question mark; empty if there is none.
    pub query: &'a str,
    pub headers: &'a HeaderMap,
    /// Whether the caller used https, to this node or to the first trusted proxy.
    pub https: bool,
    /// Whether the listener serves this request only with routes that name it. Set for http
    /// requests to a listener with `redirect`.
    pub explicit_listener_only: bool,
}

/// Receives the reason for each route that was tried and did not match a request. `()` ignores them
/// at no cost.
pub trait MismatchObserver {
    fn on_mismatch(&mut self, _route: &Arc<Route>, _mismatch: RouteMismatch) {}
}

impl MismatchObserver for () {}

/// Why a route did not match a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RouteMismatch {
    /// The route is for another host.
    Host,
    /// The route's path and the request's path differ only in a trailing slash.
    TrailingSlash,
    Listener,
    /// The route redirects to https, and the request already used it.
    Https,
    Method,
    /// A header condition failed. Holds its index in `RouteMatcher::headers`.
    Header(usize),
    /// A query condition failed. Holds its index in `RouteMatcher::query`.
    Query(usize),
    PathRegex,
    /// The route is case-sensitive, and its path differs from the request's only in letter case.
    Case,
    /// The route is skipped because a more specific, case-sensitive route has the request's path in
    /// another letter case.
    CaseOfOther,
}

/// All routes of a configuration, indexed so that a lookup finds the matching route with the
/// highest precedence first.
#[derive(Default)]
pub struct RoutingTable {
    routes: Vec<Arc<Route>>,
    /// The index for finding routes. Routing tables of successive configurations share it as long
    /// as the routes keep their ids and matches.
    index: Arc<TableIndex>,
    unrouted: UnroutedAnswers,
}

/// The lookup index of a routing table, which finds positions in the list of routes by id, or by
/// host and path.
#[derive(Default)]
struct TableIndex {
    /// The position of each route in the table, by `Route::index`.
    positions: Vec<u32>,
    ids: HashMap<RouteId, usize, SegmentHashBuilder>,
    exact: HashMap<Arc<str>, Trie, SegmentHashBuilder>,
    /// The path trees of the host patterns `*.NAME`, by `NAME`.
    wildcards: HashMap<Arc<str>, Trie, SegmentHashBuilder>,
    /// The path trees of the host patterns `NAME.*`, by `NAME`.
    leading: HashMap<Arc<str>, Trie, SegmentHashBuilder>,
    any: Trie,
    /// Set if any route ignores case. The path trees then have their literals in lower case.
    mixed_case: Option<MixedCase>,
    unplain: Option<Box<UnplainRoutes>>,
    /// Tunnels are in no path tree, so no request finds one.
    tunnels: HashMap<ListenerName, ListenerTunnels>,
}

/// The error pages and header edits that `[defaults]` sets for responses to requests that match no
/// route.
#[derive(Clone, Debug, Default)]
pub struct UnroutedAnswers {
    pub errors: Option<Arc<ErrorPages>>,
    pub headers: Option<crate::HeaderEdits>,
}

impl TableIndex {
    fn new(routes: &[Arc<Route>]) -> Self {
        let mut index = Self {
            mixed_case: MixedCase::from_routes(routes),
            unplain: UnplainRoutes::from_routes(routes),
            positions: vec![0; routes.len()],
            tunnels: tunnels::by_listener(routes),
            ..Self::default()
        };
        index.ids.reserve(routes.len());

        for (position, route) in (0..).zip(routes) {
            if !route.is_tunnel() {
                let in_lower_case = index.mixed_case.is_some();
                let trie = index.trie_of(&route.matcher.host);
                trie.insert(&route.matcher.path, position, in_lower_case);
            }

            index
                .ids
                .entry(route.id.clone())
                .or_insert(position as usize);
            index
                .positions
                .resize(index.positions.len().max(route.index + 1), 0);
            index.positions[route.index] = position;
        }

        let tries = index
            .exact
            .values_mut()
            .chain(index.wildcards.values_mut())
            .chain(index.leading.values_mut());
        for trie in tries.chain([&mut index.any]) {
            trie.sort_routes(routes);
        }

        index
    }

    fn trie_of(&mut self, host: &HostPattern) -> &mut Trie {
        match host {
            HostPattern::Exact(host) => self.exact.entry(Arc::clone(host)).or_default(),
            HostPattern::Wildcard(suffix) => self.wildcards.entry(Arc::clone(suffix)).or_default(),
            HostPattern::Leading(start) => self.leading.entry(Arc::clone(start)).or_default(),
            HostPattern::Any => &mut self.any,
        }
    }

    /// Visits the routes that match a host and a path, in order of precedence.
    fn walk<'a>(
        &self,
        routes: &'a [Arc<Route>],
        host: &str,
        path: &str,
        visit: &mut impl FnMut(&'a Arc<Route>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.each_trie(host, |trie| trie.walk(routes, path, visit))
    }

    /// Visits the path trees of the patterns that match `host`, the most specific first.
    #[inline(always)]
    fn each_trie(
        &self,
        host: &str,
        mut visit: impl FnMut(&Trie) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if let Some(trie) = self.exact.get(host) {
            visit(trie)?;
        }

        if !self.wildcards.is_empty() {
            let mut left = host;
            while let Some((_, suffix)) = left.split_once('.') {
                if let Some(trie) = self.wildcards.get(suffix) {
                    visit(trie)?;
                }
                left = suffix;
            }
        }

        if !self.leading.is_empty() {
            self.leading_of(host).try_for_each(&mut visit)?;
        }

        visit(&self.any)
    }

    fn depends_on_rest(&self, routes: &[Arc<Route>], host: &str, prefix: &str) -> bool {
        let found = self.each_trie(host, |trie| {
            if trie.depends_on_rest(routes, 0, prefix.strip_prefix('/')) {
                Break(())
            } else {
                Continue(())
            }
        });
        found.is_break()
    }

    /// Returns the path trees of the host patterns `NAME.*` that match `host`, the longest pattern
    /// first.
    fn leading_of<'i>(&'i self, host: &str) -> impl Iterator<Item = &'i Trie> {
        host.rmatch_indices('.')
            .filter_map(move |(at, _)| self.leading.get(&host[..at]))
    }
}

impl RoutingTable {
    /// Builds a routing table. The routes must have got their `index` from [`assign_slots`].
    pub fn new(routes: Vec<Arc<Route>>, unrouted: UnroutedAnswers) -> Self {
        Self {
            index: Arc::new(TableIndex::new(&routes)),
            routes,
            unrouted,
        }
    }

    /// Returns a routing table with `routes` and this table's responses to unrouted requests.
    /// Reuses the lookup index of `similar` if the ids and matches are the same.
    pub fn with_routes(&self, routes: Vec<Arc<Route>>, similar: &Self) -> Self {
        let is_found_alike = |(a, b): (&Arc<Route>, &Arc<Route>)| {
            let are_alike = |a: &RouteMatcher, b: &RouteMatcher| {
                is_same(a, b) && a.is_of_ingress == b.is_of_ingress
            };
            Arc::ptr_eq(a, b)
                || (&a.id, a.index) == (&b.id, b.index) && are_alike(&a.matcher, &b.matcher)
        };

        if routes.len() == similar.routes.len()
            && routes.iter().zip(&similar.routes).all(is_found_alike)
        {
            return Self {
                routes,
                index: Arc::clone(&similar.index),
                unrouted: self.unrouted.clone(),
            };
        }

        Self::new(routes, self.unrouted.clone())
    }

    /// Whether both routing tables use the same lookup index, because one was made from the other
    /// without rebuilding it.
    pub fn shares_index_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.index, &other.index)
    }

    /// Returns the position of a route in this table.
    #[inline]
    pub fn position(&self, route: &Route) -> usize {
        self.index.positions[route.index] as usize
    }

    /// Returns the position in this routing table of the route with the same `Route::index` as
    /// `route`, which is from another table. Routes keep their index across configuration changes,
    /// so that is often the same route.
    pub fn position_of_slot(&self, route: &Route) -> Option<usize> {
        self.index
            .positions
            .get(route.index)
            .map(|position| *position as usize)
    }

    /// Whether route `a` takes precedence over route `b` for a request that both match. Both must
    /// be in this table.
    pub fn precedes(&self, a: &Route, b: &Route) -> bool {
        precedence_order(&a.matcher, &b.matcher)
            .then_with(|| self.position_of_slot(a).cmp(&self.position_of_slot(b)))
            .is_lt()
    }

    /// Returns the routes with the same host and path pattern as `matcher`, ignoring capture names.
    /// Only these can be ambiguous with it. `None` if the table cannot tell.
    pub fn with_shape_of(
        &self,
        matcher: &RouteMatcher,
    ) -> Option<impl Iterator<Item = &Arc<Route>>> {
        let in_lower_case = self.index.mixed_case.is_some();
        let trie = match &matcher.host {
            HostPattern::Exact(host) => self.index.exact.get(host),
            HostPattern::Wildcard(suffix) => self.index.wildcards.get(suffix),
            HostPattern::Leading(start) => self.index.leading.get(start),
            HostPattern::Any => Some(&self.index.any),
        };

        let positions = trie
            .and_then(|trie| trie.with_shape_of(&matcher.path, in_lower_case))
            .unwrap_or_default();
        ((in_lower_case || !matcher.ignores_case) && matcher.path.rest_begins.is_none()).then(
            || {
                positions
                    .iter()
                    .map(|position| &self.routes[*position as usize])
            },
        )
    }

    /// Returns all routes in the order of the file, once for each of their matches.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.routes.iter()
    }

    /// Returns each route once: for a route with several matches, only the entry of the first.
    pub fn each_once(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.routes
            .iter()
            .filter(|route| self.index.ids.get(route.id.as_str()) == Some(&self.position(route)))
    }

    /// Returns the table's entries for the route with this id, one for each of its matches.
    pub fn with_id(&self, id: &str) -> &[Arc<Route>] {
        let rest = self
            .index
            .ids
            .get(id)
            .map_or(&[][..], |first| &self.routes[*first..]);
        &rest[..rest
            .iter()
            .take_while(|route| route.id.as_str() == id)
            .count()]
    }

    /// Returns the custom error pages for requests that match no route.
    pub fn default_errors(&self) -> Option<&Arc<ErrorPages>> {
        self.unrouted.errors.as_ref()
    }

    /// Returns the header edits for error responses to requests that have no route.
    pub fn default_error_headers(&self) -> Option<&crate::HeaderEdits> {
        self.unrouted.headers.as_ref()
    }

    /// Returns all routes, indexed by [`position`](Self::position).
    pub fn as_slice(&self) -> &[Arc<Route>] {
        &self.routes
    }

    /// Returns the number of routes. A route with several matches counts once.
    pub fn len(&self) -> usize {
        self.index.ids.len()
    }

    pub fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }

    /// Whether any route is only for some hosts.
    pub fn names_hosts(&self) -> bool {
        !self.index.exact.is_empty()
            || !self.index.wildcards.is_empty()
            || !self.index.leading.is_empty()
    }

    #[inline]
    pub fn has_tunnels(&self) -> bool {
        !self.index.tunnels.is_empty()
    }

    pub fn tunnels_at(&self, listener: &ListenerName) -> Option<&ListenerTunnels> {
        self.index.tunnels.get(listener)
    }

    /// Returns the tunnel that takes a connection. `server_name` is in lower case without a
    /// trailing dot, and empty if the caller has sent none.
    pub fn find_tunnel(&self, listener: &ListenerConfig, server_name: &str) -> Option<&Arc<Route>> {
        self.tunnels_at(&listener.name)?
            .find(listener, server_name, &self.routes)
    }

    /// Returns the route with this id, with its first match.
    pub fn get(&self, id: &str) -> Option<&Arc<Route>> {
        self.index.ids.get(id).map(|index| &self.routes[*index])
    }

    /// Returns the route for a request. Does not allocate, except to decode a query for a regular
    /// expression, and for a path with capitals if a route ignores case.
    pub fn find<'a>(
        &'a self,
        request: &RoutingRequest<'_>,
        observer: &mut impl MismatchObserver,
    ) -> Option<&'a Arc<Route>> {
        match &self.index.mixed_case {
            None => self.find_by(request.host, request.path, observer, |route| {
                condition::first_mismatch(&route.matcher, request)
            }),
            Some(mixed) => self.find_in_any_case(mixed, request, observer),
        }
    }

    #[inline(never)]
    fn find_in_any_case(
        &self,
        mixed: &MixedCase,
        request: &RoutingRequest<'_>,
        observer: &mut impl MismatchObserver,
    ) -> Option<&Arc<Route>> {
        let mut search = CaseSearch::default();
        self.find_by(request.host, &lower_case(request.path), observer, |route| {
            mixed.mismatch(route, request, &mut search)
        })
    }

    #[inline(always)]
    fn find_by(
        &self,
        host: &str,
        path: &str,
        observer: &mut impl MismatchObserver,
        mut mismatch: impl FnMut(&Route) -> Option<RouteMismatch>,
    ) -> Option<&Arc<Route>> {
        let mut found = None;
        let _ = self.walk_trees(host, path, &mut |route| match mismatch(route) {
            Some(mismatch) => {
                observer.on_mismatch(route, mismatch);
                Continue(())
            }
            None => {
                found = Some(route);
                Break(())
            }
        });

        found
    }

    /// Whether `is_wanted` holds for any route that matches this host and path, whatever its other
    /// conditions are.
    pub fn any_for_path(&self, host: &str, path: &str, is_wanted: impl Fn(&Route) -> bool) -> bool {
        self.walk_trees(host, &self.searched(path), &mut |route| {
            if is_wanted(route) {
                Break(())
            } else {
                Continue(())
            }
        })
        .is_break()
    }

    /// Whether the choice of route for this host can depend on what follows `prefix` in the path,
    /// in any spelling. `prefix` is whole segments without a trailing slash, and may be empty.
    pub fn depends_on_rest(&self, host: &str, prefix: &str) -> bool {
        let prefix = lower_case(prefix);
        let unplain = self.index.unplain.iter().map(|unplain| &unplain.index);
        unplain
            .chain([&*self.index])
            .any(|index| index.depends_on_rest(&self.routes, host, &prefix))
    }

    /// Returns the same route as [`find`](Self::find), and all other routes that match the request
    /// with the reason for their lower precedence, best first. `observer` receives all candidates
    /// that did not match.
    pub fn find_with_alternatives<'a>(
        &'a self,
        request: &RoutingRequest<'_>,
        observer: &mut impl MismatchObserver,
    ) -> (Option<&'a Arc<Route>>, Vec<RouteAlternative>) {
        let mut winner: Option<&'a Arc<Route>> = None;
        let mut others = Vec::new();
        let mut search = CaseSearch::default();
        let _ = self.walk(request, &mut |route| {
            let mismatch = match &self.index.mixed_case {
                Some(mixed) => mixed.mismatch(route, request, &mut search),
                None => condition::first_mismatch(&route.matcher, request),
            };

            match (mismatch, winner) {
                (Some(mismatch), _) => observer.on_mismatch(route, mismatch),
                (None, None) => winner = Some(route),
                (None, Some(winner)) => {
                    others.push(RouteAlternative {
                        route: Arc::clone(route),
                        reason: precedence::precedence_reason(&winner.matcher, &route.matcher),
                    });
                }
            }

            Continue(())
        });

        (winner, others)
    }

    /// Reports to `observer` the routes whose host and path would match if the request had another
    /// host, or if a trailing slash were added or removed.
    pub fn report_near_misses(
        &self,
        request: &RoutingRequest<'_>,
        observer: &mut impl MismatchObserver,
    ) {
        let visited = |request: &RoutingRequest<'_>| {
            let mut visited = Vec::new();
            let _ = self.walk(request, &mut |route| {
                visited.push(self.position(route));
                Continue(())
            });
            visited
        };

        let seen = visited(request);
        let other_path = if request.path.ends_with('/') {
            request.path.trim_end_matches('/').to_string()
        } else {
            format!("{}/", request.path)
        };

        let slash = if other_path.is_empty() {
            Vec::new()
        } else {
            visited(&RoutingRequest {
                path: &other_path,
                ..*request
            })
        };

        for index in slash.into_iter().filter(|index| !seen.contains(index)) {
            observer.on_mismatch(&self.routes[index], RouteMismatch::TrailingSlash);
        }

        let mut elsewhere = Vec::new();
        for trie in self
            .index
            .exact
            .values()
            .chain(self.index.wildcards.values())
            .chain(self.index.leading.values())
        {
            let _ = trie.walk(&self.routes, &self.searched(request.path), &mut |route| {
                elsewhere.push(self.position(route));
                Continue(())
            });
        }

        elsewhere.sort_unstable();
        for index in elsewhere.into_iter().filter(|index| !seen.contains(index)) {
            observer.on_mismatch(&self.routes[index], RouteMismatch::Host);
        }
    }

    /// Returns the other routes that match the request, best first.
    pub fn alternatives(&self, request: &RoutingRequest<'_>) -> Vec<RouteAlternative> {
        self.find_with_alternatives(request, &mut ()).1
    }

    /// Visits the routes whose host and path match the request, in order of precedence.
    fn walk<'a>(
        &'a self,
        request: &RoutingRequest<'_>,
        visit: &mut impl FnMut(&'a Arc<Route>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.walk_trees(request.host, &self.searched(request.path), visit)
    }

    /// Returns a path in the form in which it is looked up: in lower case if any route ignores
    /// case.
    fn searched<'p>(&self, path: &'p str) -> Cow<'p, str> {
        if self.index.mixed_case.is_some() {
            lower_case(path)
        } else {
            path.into()
        }
    }

    fn walk_trees<'a>(
        &'a self,
        host: &str,
        path: &str,
        visit: &mut impl FnMut(&'a Arc<Route>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.index.walk(&self.routes, host, path, visit)
    }
}

impl std::fmt::Debug for RoutingTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(&self.routes).finish()
    }
}
