//! Finds new routes that reach what a protected route serves by rewriting the path, and new tunnels
//! that reach it by going around the route.
//!
//! The two routes need not match any request in common: `/public/**` without its prefix reaches
//! the `/admin/**` of the same service. So they are compared by the paths that they send.

use super::{TooManyComparisons, judge::Judge, moved_requests::Move};
use crate::{
    CatchAll, GatewayConfig, PathPattern, PathRewrite, PathSegment, PathTemplate, PathTemplatePart,
    Route, RouteMatcher, gateway::common_requests::CommonRequests, trespass::COMPARISONS_MAX,
};
use std::{collections::HashMap, path::Component, sync::Arc};

/// What answers a route's requests. Two routes can expose each other only if they share one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Target<'g> {
    Service(&'g str),
    Endpoint(&'g str, u16),
    Files,
}

/// The requests that a route sends to one target.
struct Reach<'g> {
    route: &'g Route,
    target: Target<'g>,
    /// The methods and paths as the target gets them.
    sent: RouteMatcher,
}

/// Returns the pairs of an old route and a new, less protected one that sends requests to the same
/// place under another path.
pub(super) fn rewritten_requests(judge: Judge<'_>) -> Result<Vec<Move<'_>>, TooManyComparisons> {
    let (_, new_routes) = crate::diff::routes_that_may_differ(judge.old, judge.new);
    let mut new_reaches = Vec::new();
    for route in new_routes {
        let may_reach_other_paths = route.request.path.is_some() || route.is_tunnel();
        if may_reach_other_paths && judge.can_expose(route) {
            let reaches = reaches_of(route).into_iter();
            new_reaches.extend(reaches.filter(|reach| !was_reached(reach, judge.old)));
        }
    }
    if new_reaches.is_empty() {
        return Ok(Vec::new());
    }

    let mut old_reaches = HashMap::<Target<'_>, Vec<Reach<'_>>>::new();
    for reach in judge.old.routes.iter().flat_map(|route| reaches_of(route)) {
        old_reaches.entry(reach.target).or_default().push(reach);
    }

    let mut moves = Vec::new();
    let mut steps = 0;
    for after in &new_reaches {
        let of_target = old_reaches.get(&after.target).map_or(&[][..], |all| all);
        for before in of_target {
            steps += 1;
            if exposes(after, before, of_target, judge, &mut steps) {
                moves.push((before.route, after.route));
            }
        }

        if steps > COMPARISONS_MAX {
            return Err(TooManyComparisons);
        }
    }

    Ok(moves)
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
        }
    };

    let mut reaches = Vec::new();
    for service in route.services() {
        let base = literal_segments(service.base_path.as_deref().unwrap_or_default());
        reaches.push(reach(Target::Service(service.name.as_str()), &base));
        for endpoint in &service.endpoints {
            reaches.push(reach(
                Target::Endpoint(&endpoint.host, endpoint.port),
                &base,
            ));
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
            PathTemplatePart::Capture(_) | PathTemplatePart::Identity(_) => {
                pattern.segments.pop();
                pattern.segments.push(any_segment());
            }
        }
    }

    pattern
}
