//! Finds new routes and tunnels that reach what a protected one serves, where at least one of the
//! two does not pass the caller's path on as it is, or they are on different listeners.
//!
//! The two routes need not match any request in common: `/public/**` without its prefix reaches
//! the `/admin/**` of the same service. So they are compared by the paths that they send.

use super::{
    TooManyComparisons,
    judge::Judge,
    moved_requests::Move,
    other_listeners::{Listeners, share_listener},
};
use crate::{
    CatchAll, GatewayConfig, KubernetesServicePort, ListenerName, PathPattern, PathRewrite,
    PathSegment, PathTemplate, PathTemplatePart, Route, RouteMatcher,
    gateway::{Server, common_requests::CommonRequests},
    trespass::{COMPARISONS_MAX, route_index::RouteIndex},
};
use std::{
    cell::{LazyCell, OnceCell},
    collections::HashMap,
    path::Component,
    ptr,
    sync::Arc,
};

/// What answers a route's requests. Two routes can expose each other only if they share one.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Target<'g> {
    Server(Server<'g>),
    Files,
}

/// The requests that a route sends to one target.
struct Reach<'g> {
    route: &'g Route,
    target: Target<'g>,
    /// The methods and paths as the target gets them.
    sent: RouteMatcher,
    /// What precedes the caller's path, if that is all that changes.
    only_base: Option<Vec<PathSegment>>,
    /// The port, if the target is the pods of a Service.
    port: Option<&'g KubernetesServicePort>,
}

impl Reach<'_> {
    fn has_other_port(&self, other: &Reach<'_>) -> bool {
        let ports = self.port.zip(other.port);
        ports.is_some_and(|(own, other)| own.differs_from(other))
    }
}

/// The old reaches of one target.
#[derive(Default)]
struct OldReaches<'g> {
    all: Vec<Reach<'g>>,
    /// The protected ones, by their `only_base` and their listeners.
    protected: HashMap<(Option<Vec<PathSegment>>, &'g [ListenerName]), Group<'g>>,
}

#[derive(Default)]
struct Group<'g> {
    routes: Vec<&'g Route>,
    /// The positions of each route's reaches in `all`.
    positions: HashMap<*const Route, Vec<usize>>,
    index: OnceCell<RouteIndex<'g>>,
}

impl<'g> OldReaches<'g> {
    fn add(&mut self, reach: Reach<'g>, judge: Judge<'_>) {
        let route = reach.route;
        if judge.can_lose(route) {
            let key = (reach.only_base.clone(), &route.matcher.listeners[..]);
            let group = self.protected.entry(key).or_default();
            let positions = group.positions.entry(ptr::from_ref(route)).or_default();
            if positions.is_empty() {
                group.routes.push(route);
            }
            positions.push(self.all.len());
        }

        self.all.push(reach);
    }

    /// Returns those that `after` may expose without matching their requests.
    fn candidates(
        &self,
        after: &Reach<'_>,
        listeners: &Listeners<'_>,
        steps: &mut usize,
    ) -> Vec<&Reach<'g>> {
        let mut positions: Vec<usize> = Vec::new();
        for ((base, _), group) in &self.protected {
            if base.is_none() || *base != after.only_base {
                positions.extend(group.positions.values().flatten());
            } else if listeners.has_other(after.route, group.routes[0]) {
                let index = group.index.get_or_init(|| RouteIndex::new(&group.routes));
                for route in index.intersecting(&after.route.matcher, steps) {
                    positions.extend(&group.positions[&ptr::from_ref(route)]);
                }
            }
        }

        positions.sort_unstable();
        positions.iter().map(|at| &self.all[*at]).collect()
    }
}

/// Whether a protected route can be exposed by one that passes the caller's path on as it is, and
/// matches none of its requests.
fn is_set_apart(route: &Route, judge: Judge<'_>) -> bool {
    (moves_paths(route) || !route.matcher.listeners.is_empty()) && judge.can_lose(route)
}

/// Returns the pairs of an old route and a new, less protected one that sends requests to the same
/// place under another path or from another listener.
pub(super) fn rewritten_requests(judge: Judge<'_>) -> Result<Vec<Move<'_>>, TooManyComparisons> {
    let listeners = Listeners::new(judge);
    let new_routes = if listeners.have_grown() {
        judge.new.routes.as_slice()
    } else {
        crate::diff::routes_that_may_differ(judge.old, judge.new).1
    };

    let has_any_apart = LazyCell::new(|| judge.old.routes.iter().any(|it| is_set_apart(it, judge)));
    let mut new_reaches = Vec::new();
    for route in new_routes {
        if judge.can_expose(route) && (moves_paths(route) || *has_any_apart) {
            let reaches = reaches_of(route).into_iter();
            new_reaches.extend(reaches.filter(|it| !was_reached(it, judge.old, &listeners)));
        }
    }
    if new_reaches.is_empty() {
        return Ok(Vec::new());
    }

    let mut old_reaches = HashMap::<Target<'_>, OldReaches<'_>>::new();
    for reach in judge.old.routes.iter().flat_map(|route| reaches_of(route)) {
        let of_target = old_reaches.entry(reach.target.clone()).or_default();
        of_target.add(reach, judge);
    }

    let mut moves = Vec::new();
    let mut steps = 0;
    for after in &new_reaches {
        let Some(old) = old_reaches.get(&after.target) else {
            continue;
        };

        for before in old.candidates(after, &listeners, &mut steps) {
            steps += 1;
            if exposes(after, before, &old.all, (judge, &listeners), &mut steps) {
                moves.push((before.route, after.route));
            }
        }

        if steps > COMPARISONS_MAX {
            return Err(TooManyComparisons);
        }
    }

    Ok(moves)
}

/// Whether the route's target may get another path than the caller has sent. Two routes for which
/// that does not hold are compared by their matches, on the listeners that serve both.
fn moves_paths(route: &Route) -> bool {
    route.request.path.is_some()
        || route.is_tunnel()
        || route.files.is_some()
        || route.services().iter().any(|it| it.base_path.is_some())
}

/// Whether the route had the same reach before the change.
fn was_reached(reach: &Reach<'_>, old: &GatewayConfig, listeners: &Listeners<'_>) -> bool {
    let same_id = old.routes.with_id(reach.route.id.as_str());
    same_id.iter().flat_map(|it| reaches_of(it)).any(|known| {
        known.target == reach.target
            && known.sent.path == reach.sent.path
            && known.sent.methods == reach.sent.methods
            && known.only_base == reach.only_base
            && known.route.is_tunnel() == reach.route.is_tunnel()
            && !known.has_other_port(reach)
            && !listeners.has_other(reach.route, known.route)
    })
}

/// Whether `after` sends requests that only the callers of `before` could send. `others` are all
/// old reaches of the target.
fn exposes(
    after: &Reach<'_>,
    before: &Reach<'_>,
    others: &[Reach<'_>],
    (judge, listeners): (Judge<'_>, &Listeners<'_>),
    steps: &mut usize,
) -> bool {
    if before.route.id == after.route.id || !judge.can_lose(before.route) {
        return false;
    }
    if before.has_other_port(after) {
        return false;
    }

    // Routes that put the same in front of the caller's path are compared by their matches, on the
    // listeners that serve both.
    let has_same_paths = after.only_base.is_some() && after.only_base == before.only_base;
    if has_same_paths && !listeners.has_other(after.route, before.route) {
        return false;
    }

    let Some(common) = CommonRequests::of(&before.sent, &after.sent) else {
        return false;
    };
    if !judge.is_loss(before.route, after.route) {
        return false;
    }
    if has_same_paths && !listeners.lead_around(after.route, before.route, steps) {
        return false;
    }

    // An exception within the protected route, such as its `/admin/logo.png`, was open already. So
    // were the requests of an open route on the same other listeners.
    let had_requests = |other: &Route| {
        if share_listener(other, before.route) {
            judge.old.routes.precedes(other, before.route)
        } else {
            !listeners.has_other(after.route, other)
        }
    };
    *steps += others.len();
    let exceptions = others.iter().filter(|other| {
        other.route.is_tunnel() == before.route.is_tunnel()
            && !other.has_other_port(after)
            && had_requests(other.route)
            && !judge.is_loss(other.route, after.route)
    });
    !common.are_matched_by(exceptions.map(|other| &other.sent))
}

fn reaches_of(route: &Route) -> Vec<Reach<'_>> {
    let reach = |target, base: &[PathSegment]| {
        let mut path = sent_path(route);
        if !route.is_tunnel() {
            path.segments.splice(..0, base.iter().cloned());
        }

        let methods = match &route.request.method {
            Some(method) => vec![method.clone()],
            None => route.matcher.methods.clone(),
        };
        let sent = RouteMatcher {
            methods,
            path,
            headers: Vec::new(),
            query: Box::default(),
            path_regex: None,
            listeners: Vec::new(),
            http_only_hosts: None,
            ..(*route.matcher).clone()
        };
        Reach {
            route,
            target,
            sent,
            only_base: (route.request.path.is_none() && !route.is_tunnel()).then(|| base.to_vec()),
            port: None,
        }
    };

    let mut reaches = Vec::new();
    for service in route.services() {
        let base = literal_segments(service.base_path.as_deref().unwrap_or_default());
        for (server, port) in service.servers() {
            reaches.push(Reach {
                port,
                ..reach(Target::Server(server), &base)
            });
        }
    }

    if let Some(files) = &route.files {
        let names = files.directory.components().filter_map(|part| match part {
            Component::Normal(name) => Some(PathSegment::Literal(name.to_string_lossy().into())),
            _ => None,
        });
        reaches.push(reach(Target::Files, &names.collect::<Vec<_>>()));
    }

    reaches
}

fn literal_segments(path: &str) -> Vec<PathSegment> {
    let names = path.split('/').filter(|name| !name.is_empty());
    names
        .map(|name| PathSegment::Literal(name.into()))
        .collect()
}

/// Returns a pattern that matches at least all paths that the route sends.
fn sent_path(route: &Route) -> PathPattern {
    let matched = &route.matcher.path;
    match &route.request.path {
        None => matched.clone(),
        Some(PathRewrite::StripPrefix(prefix)) => {
            let mut rest = matched.clone();
            rest.segments.drain(..prefix.matches('/').count());
            rest
        }
        Some(PathRewrite::To(template)) => pattern_of_template(template, matched),
    }
}

fn pattern_of_template(template: &PathTemplate, matched: &PathPattern) -> PathPattern {
    let any_segment = || PathSegment::Capture(Arc::default());
    let mut pattern = PathPattern {
        segments: Vec::new(),
        catch_all: None,
        rest_begins: None,
        groups: None,
    };

    for part in &template.0 {
        match part {
            PathTemplatePart::Literal(text) => {
                let mut pieces = text.split('/');

                // Text before the first slash goes on in the segment of a placeholder.
                pieces.next();
                pattern
                    .segments
                    .extend(pieces.map(|piece| PathSegment::Literal(piece.into())));
            }
            PathTemplatePart::Capture(name)
                if !matched
                    .segments
                    .contains(&PathSegment::Capture(name.clone())) =>
            {
                // The rest of a path, or a group of `path_regex`, may have any number of segments.
                pattern.segments.pop();
                pattern.catch_all = Some(CatchAll(Arc::default()));
                break;
            }
            PathTemplatePart::Capture(_) | PathTemplatePart::Value(_) => {
                pattern.segments.pop();
                pattern.segments.push(any_segment());
            }
        }
    }

    pattern
}
