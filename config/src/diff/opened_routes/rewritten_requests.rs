//! Finds new routes and tunnels that reach what a protected one serves, where at least one of the
//! two does not pass the caller's path on as it is.
//!
//! The two routes need not match any request in common: `/public/**` without its prefix reaches
//! the `/admin/**` of the same service. So they are compared by the paths that they send.

use super::{TooManyComparisons, judge::Judge, moved_requests::Move};
use crate::{
    CatchAll, GatewayConfig, KubernetesService, KubernetesServicePort, PathPattern, PathRewrite,
    PathSegment, PathTemplate, PathTemplatePart, Route, RouteMatcher,
    gateway::common_requests::CommonRequests, trespass::COMPARISONS_MAX,
};
use std::{cell::LazyCell, collections::HashMap, path::Component, sync::Arc};

/// What answers a route's requests. Two routes can expose each other only if they share one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Target<'g> {
    Service(&'g str),
    Endpoint(&'g str, u16),
    Pods(&'g KubernetesService),
    Srv(&'g str),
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

#[derive(Default)]
struct OldReaches<'g> {
    all: Vec<Reach<'g>>,
    /// The positions of those that are protected and have other paths than their callers send.
    moved: Vec<usize>,
}

/// Returns the pairs of an old route and a new, less protected one that sends requests to the same
/// place under another path.
pub(super) fn rewritten_requests(judge: Judge<'_>) -> Result<Vec<Move<'_>>, TooManyComparisons> {
    let (_, new_routes) = crate::diff::routes_that_may_differ(judge.old, judge.new);
    let mut new_reaches = Vec::new();
    let is_moved_and_guarded = |route: &Route| moves_paths(route) && judge.can_lose(route);
    let has_any_moved =
        LazyCell::new(|| judge.old.routes.iter().any(|it| is_moved_and_guarded(it)));
    for route in new_routes {
        if judge.can_expose(route) && (moves_paths(route) || *has_any_moved) {
            let reaches = reaches_of(route).into_iter();
            new_reaches.extend(reaches.filter(|reach| !was_reached(reach, judge.old)));
        }
    }
    if new_reaches.is_empty() {
        return Ok(Vec::new());
    }

    let mut old_reaches = HashMap::<Target<'_>, OldReaches<'_>>::new();
    for reach in judge.old.routes.iter().flat_map(|route| reaches_of(route)) {
        let of_target = old_reaches.entry(reach.target).or_default();
        if is_moved_and_guarded(reach.route) {
            of_target.moved.push(of_target.all.len());
        }
        of_target.all.push(reach);
    }

    let mut moves = Vec::new();
    let mut steps = 0;
    for after in &new_reaches {
        let Some(OldReaches { all, moved }) = old_reaches.get(&after.target) else {
            continue;
        };
        let candidates: Vec<&Reach<'_>> = if moves_paths(after.route) {
            all.iter().collect()
        } else {
            moved.iter().map(|position| &all[*position]).collect()
        };

        for before in candidates {
            steps += 1;
            if exposes(after, before, all, judge, &mut steps) {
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
/// that does not hold are compared by their matches.
fn moves_paths(route: &Route) -> bool {
    route.request.path.is_some()
        || route.is_tunnel()
        || route.files.is_some()
        || route.services().iter().any(|it| it.base_path.is_some())
}

/// Whether the route had the same reach before the change.
fn was_reached(reach: &Reach<'_>, old: &GatewayConfig) -> bool {
    let same_id = old.routes.with_id(reach.route.id.as_str());
    same_id.iter().flat_map(|it| reaches_of(it)).any(|known| {
        known.target == reach.target
            && known.sent.path == reach.sent.path
            && known.sent.methods == reach.sent.methods
    })
}

/// Whether `after` sends requests that only the callers of `before` could send. `others` are all
/// old reaches of the target.
fn exposes(
    after: &Reach<'_>,
    before: &Reach<'_>,
    others: &[Reach<'_>],
    judge: Judge<'_>,
    steps: &mut usize,
) -> bool {
    if before.route.id == after.route.id || !judge.can_lose(before.route) {
        return false;
    }
    if let Some((one, other)) = before.port.zip(after.port)
        && one.differs_from(other)
    {
        return false;
    }
    // Routes that put the same in front of the caller's path are compared by their matches.
    if after.only_base.is_some() && after.only_base == before.only_base {
        return false;
    }
    let Some(common) = CommonRequests::of(&before.sent, &after.sent) else {
        return false;
    };
    if !judge.is_loss(before.route, after.route) {
        return false;
    }

    // An exception within the protected route, such as its `/admin/logo.png`, was open already.
    *steps += others.len();
    let exceptions = others.iter().filter(|other| {
        other.route.is_tunnel() == before.route.is_tunnel()
            && judge.old.routes.precedes(other.route, before.route)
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
        reaches.push(reach(Target::Service(service.name.as_str()), &base));
        for endpoint in &service.endpoints {
            let target = Target::Endpoint(same_for_loopback(&endpoint.host), endpoint.port);
            reaches.push(reach(target, &base));
        }
        for pods in &service.pods {
            reaches.push(Reach {
                port: Some(&pods.port),
                ..reach(Target::Pods(&pods.service), &base)
            });
        }
        if let Some(srv) = &service.discovery.srv {
            reaches.push(reach(Target::Srv(&srv.name), &base));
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

/// Returns one name for the spellings of this machine's own address.
fn same_for_loopback(host: &str) -> &str {
    match host.trim_matches(['[', ']']) {
        "127.0.0.1" | "::1" | "0.0.0.0" | "::" => "localhost",
        _ => host,
    }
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
