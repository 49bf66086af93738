//! Finds the routes that overlap with a host and path pattern. The routing table can only look up a
//! single request, not a pattern.

use config::{HostPattern, PathPattern, Route, RouteMatcher, lower_case, path_pattern::literal};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap},
};

/// A tree of path segments for each host. It holds routes, or other things that have a matcher.
pub(crate) struct RouteIndex<'a, T = Route> {
    /// The root of each host pattern's path tree, as an index into `nodes`.
    hosts: HashMap<&'a HostPattern, usize>,
    /// The roots of the path trees of host patterns of the form `NAME.*`.
    leading: BTreeSet<usize>,
    nodes: Vec<IndexNode<'a, T>>,
}

struct IndexNode<'a, T> {
    /// The child nodes by literal segment, in lower case because a route may ignore case. `None` is
    /// a capture.
    children: BTreeMap<Option<Cow<'a, str>>, usize>,
    ends: Vec<&'a T>,
    catch_alls: Vec<&'a T>,
}

impl<T> Default for IndexNode<'_, T> {
    fn default() -> Self {
        Self {
            children: BTreeMap::new(),
            ends: Vec::new(),
            catch_alls: Vec::new(),
        }
    }
}

impl<'a> RouteIndex<'a> {
    pub(crate) fn new(routes: &[&'a Route]) -> Self {
        Self::by(routes, |route| &route.matcher)
    }
}

impl<'a, T> RouteIndex<'a, T> {
    pub(crate) fn by(routes: &[&'a T], matcher_of: impl Fn(&'a T) -> &'a RouteMatcher) -> Self {
        let (mut hosts, mut nodes) = (HashMap::new(), Vec::<IndexNode<'a, T>>::new());
        for route in routes {
            let mut at = *hosts.entry(&matcher_of(route).host).or_insert(nodes.len());
            nodes.resize_with(nodes.len().max(at + 1), IndexNode::default);
            for segment in &matcher_of(route).path.segments {
                let next = nodes.len();
                at = *nodes[at]
                    .children
                    .entry(literal(segment).map(lower_case))
                    .or_insert(next);
                nodes.resize_with(next.max(at + 1), IndexNode::default);
            }

            if matcher_of(route).path.catch_all.is_some() {
                &mut nodes[at].catch_alls
            } else {
                &mut nodes[at].ends
            }
            .push(route);
        }

        let leading = routes
            .iter()
            .map(|route| &matcher_of(route).host)
            .filter(|host| matches!(host, HostPattern::Leading(_)));

        Self {
            leading: leading.map(|host| hosts[host]).collect(),
            hosts,
            nodes,
        }
    }

    /// Returns the routes that match every host of `host` and may match a path of `path`. Adds the
    /// work that this took to `steps`.
    pub(crate) fn overlapping(
        &self,
        host: &HostPattern,
        path: &PathPattern,
        steps: &mut usize,
    ) -> Vec<&'a T> {
        self.below(
            covering(host).filter_map(|host| self.hosts.get(&host)),
            path,
            steps,
        )
    }

    /// Like `overlapping`, but for a host `*.NAME` also returns the routes for `NAME.*`, which have
    /// some hosts in common with it.
    pub(crate) fn competing(
        &self,
        host: &HostPattern,
        path: &PathPattern,
        steps: &mut usize,
    ) -> Vec<&'a T> {
        let mut found = self.overlapping(host, path, steps);
        if matches!(host, HostPattern::Wildcard(_)) {
            found.extend(self.below(self.leading.iter(), path, steps));
        }
        found
    }

    /// Returns the routes and tunnels that may lose requests to a route with this matcher.
    pub(crate) fn rivals(&self, matcher: &RouteMatcher, steps: &mut usize) -> Vec<&'a T> {
        if !matcher.takes_whole_listener() {
            return self.competing(&matcher.host, &matcher.path, steps);
        }

        self.for_all_hosts(&matcher.path, steps)
    }

    /// Returns the routes that may have a request in common with this matcher.
    pub(crate) fn intersecting(&self, matcher: &RouteMatcher, steps: &mut usize) -> Vec<&'a T> {
        match matcher.host {
            HostPattern::Exact(_) => self.overlapping(&matcher.host, &matcher.path, steps),
            _ => self.for_all_hosts(&matcher.path, steps),
        }
    }

    fn for_all_hosts(&self, path: &PathPattern, steps: &mut usize) -> Vec<&'a T> {
        let roots: BTreeSet<&usize> = self.hosts.values().collect();
        self.below(roots.into_iter(), path, steps)
    }

    fn below<'r>(
        &self,
        roots: impl Iterator<Item = &'r usize>,
        path: &PathPattern,
        steps: &mut usize,
    ) -> Vec<&'a T> {
        let mut found = Vec::new();
        let mut waiting: Vec<(usize, usize)> = roots.map(|root| (*root, 0)).collect();
        while let Some((at, depth)) = waiting.pop() {
            *steps += 1;
            let node = &self.nodes[at];
            let below = |child: &usize| (*child, depth + 1);
            found.extend(&node.catch_alls);

            match path.segments.get(depth).map(literal) {
                Some(Some(text)) => {
                    let children: &BTreeMap<Option<Cow<'_, str>>, usize> = &node.children;
                    waiting.extend(
                        [Some(lower_case(text)), None]
                            .iter()
                            .filter_map(|key| children.get(key))
                            .map(below),
                    );
                }
                Some(None) => waiting.extend(node.children.values().map(below)),
                None => {
                    found.extend(&node.ends);
                    if path.catch_all.is_some() {
                        waiting.extend(node.children.values().map(below));
                    }
                }
            }
        }

        *steps += found.len();
        found
    }
}

/// Returns the host patterns that match every host that `host` matches, including `host` itself.
fn covering(host: &HostPattern) -> impl Iterator<Item = HostPattern> {
    let (name, is_whole) = match host {
        HostPattern::Any => ("", false),
        HostPattern::Exact(name) => (&**name, true),
        HostPattern::Wildcard(name) | HostPattern::Leading(name) => (&**name, false),
    };

    let dots = move |counts: bool| {
        name.match_indices('.')
            .map(|(at, _)| at)
            .filter(move |_| counts || is_whole)
    };

    let wildcards = dots(matches!(host, HostPattern::Wildcard(_)))
        .map(move |at| HostPattern::Wildcard(name[at + 1..].into()));
    let leading = dots(matches!(host, HostPattern::Leading(_)))
        .map(move |at| HostPattern::Leading(name[..at].into()));
    Some(host.clone())
        .filter(|host| *host != HostPattern::Any)
        .into_iter()
        .chain(wildcards)
        .chain(leading)
        .chain([HostPattern::Any])
}
