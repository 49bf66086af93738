//! Describes the requests that a route sends to a server or a directory, as they arrive there.
//!
//! Two routes need not match any request in common to reach the same thing: `/public/**` without
//! its prefix reaches the `/admin/**` of the same service.

use crate::{
    CatchAll, HostPattern, KubernetesServicePort, PathPattern, PathRewrite, PathSegment,
    PathTemplate, PathTemplatePart, Route, RouteMatcher, ServiceConfig,
    gateway::{Server, common_requests::CommonRequests},
    trespass::route_index::RouteIndex,
};
use http::Method;
use std::{collections::HashMap, path::Component, rc::Rc, sync::Arc};

/// What answers a route's requests. Two routes can expose each other only if they share one.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Target<'g> {
    Server(Server<'g>),
    Files,
}

/// The requests that a route sends to one target.
#[derive(Clone)]
pub(crate) struct Reach<'g> {
    pub(crate) route: &'g Route,
    pub(crate) target: Target<'g>,
    /// The requests as callers send them.
    pub(crate) asked: Arc<RouteMatcher>,
    /// Their methods and paths as the target gets them. It has their host only if the path is the
    /// caller's, because requests under other paths are compared whatever their hosts are.
    pub(crate) sent: Rc<RouteMatcher>,
    mapping: Mapping,
    /// The port, if the target is the pods of a Service.
    port: Option<&'g KubernetesServicePort>,
}

/// How the path that a target gets follows from the caller's.
#[derive(Clone, PartialEq)]
enum Mapping {
    /// The path is the caller's, with `base` in place of `stripped`.
    Prefix {
        stripped: Vec<PathSegment>,
        base: Vec<PathSegment>,
    },
    /// A template makes the path, and ends it with the rest of the caller's.
    Rest,
    /// A template makes the path in another way, or a tunnel does not see it.
    Unknown,
}

impl<'g> Reach<'g> {
    /// Returns what a route's services and files get of the requests in `asked`.
    pub(crate) fn of(route: &'g Route, asked: &Arc<RouteMatcher>) -> Vec<Self> {
        let rewrite = route.request.path.as_ref();
        let method = route.request.method.as_ref();

        let mut reaches = Vec::new();
        for service in route.services() {
            reaches.extend(Self::at_service(route, asked, rewrite, method, service));
        }

        if let Some(files) = &route.files {
            let names = files.directory.components().filter_map(|part| match part {
                Component::Normal(name) => {
                    Some(PathSegment::Literal(name.to_string_lossy().into()))
                }
                _ => None,
            });
            reaches.push(Self::new(route, asked, rewrite, method, names.collect()));
        }

        reaches
    }

    /// Returns all that a caller of the route can have asked for, also by way of its lookups.
    pub(crate) fn with_lookups(
        route: &'g Route,
        service_named: impl Fn(&str) -> Option<&'g Arc<ServiceConfig>>,
    ) -> Vec<Self> {
        let asked = &route.matcher;
        let mut reaches = Self::of(route, asked);
        for lookup in route.lookups() {
            if let Some(service) = service_named(lookup.service.as_str()) {
                let rewrite = PathRewrite::To(lookup.path.clone());
                let method = Some(&Method::GET);
                reaches.extend(Self::at_service(
                    route,
                    asked,
                    Some(&rewrite),
                    method,
                    service,
                ));
            }
        }

        reaches
    }

    fn at_service(
        route: &'g Route,
        asked: &Arc<RouteMatcher>,
        rewrite: Option<&PathRewrite>,
        method: Option<&Method>,
        service: &'g ServiceConfig,
    ) -> impl Iterator<Item = Self> + use<'g> {
        let base = literal_segments(service.base_path.as_deref().unwrap_or_default());
        let reach = Self::new(route, asked, rewrite, method, base);
        service.servers().map(move |(server, port)| Self {
            target: Target::Server(server),
            port,
            ..reach.clone()
        })
    }

    /// Returns a reach of the route's files.
    fn new(
        route: &'g Route,
        asked: &Arc<RouteMatcher>,
        rewrite: Option<&PathRewrite>,
        method: Option<&Method>,
        base: Vec<PathSegment>,
    ) -> Self {
        let mut path = sent_path(rewrite, &asked.path);
        path.segments.splice(..0, base.iter().cloned());

        let has_callers_path = rewrite.is_none() && base.is_empty() && !route.is_tunnel();
        let mapping = match rewrite {
            _ if route.is_tunnel() => Mapping::Unknown,
            None => Mapping::Prefix {
                stripped: Vec::new(),
                base,
            },
            Some(PathRewrite::StripPrefix(prefix)) => Mapping::Prefix {
                stripped: literal_segments(prefix),
                base,
            },
            Some(PathRewrite::To(template)) if ends_with_rest(template, &asked.path) => {
                Mapping::Rest
            }
            Some(PathRewrite::To(_)) => Mapping::Unknown,
        };

        let sent = RouteMatcher {
            methods: method.map_or_else(|| asked.methods.clone(), |method| vec![method.clone()]),
            host: if has_callers_path {
                asked.host.clone()
            } else {
                HostPattern::Any
            },
            path,
            headers: Vec::new(),
            query: Box::default(),
            path_regex: asked.path_regex.clone().filter(|_| has_callers_path),
            listeners: Vec::new(),
            http_only_hosts: None,
            ..(**asked).clone()
        };

        Self {
            route,
            target: Target::Files,
            asked: Arc::clone(asked),
            sent: Rc::new(sent),
            mapping,
            port: None,
        }
    }

    /// Whether both send the same requests to the same place.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (&self.target, &self.mapping) == (&other.target, &other.mapping)
            && (&self.sent.path, &self.sent.methods) == (&other.sent.path, &other.sent.methods)
            && self.route.is_tunnel() == other.route.is_tunnel()
            && !self.has_other_port(other)
    }

    pub(crate) fn has_other_port(&self, other: &Self) -> bool {
        let ports = self.port.zip(other.port);
        ports.is_some_and(|(own, other)| own.differs_from(other))
    }

    /// Whether both change a caller's path in the same way, so that they can be compared by their
    /// matches.
    pub(crate) fn has_paths_of(&self, other: &Self) -> bool {
        matches!(self.mapping, Mapping::Prefix { .. }) && self.mapping == other.mapping
    }

    /// Returns a matcher for at least all requests of callers that are sent on as one of `sent`.
    pub(super) fn asked_for(&self, sent: &CommonRequests<'_>) -> RouteMatcher {
        let mut asked = RouteMatcher::clone(&self.asked);
        let (kept, replaced) = match &self.mapping {
            Mapping::Prefix { stripped, base } => (stripped.len(), base.len()),
            Mapping::Rest => (asked.path.segments.len(), self.sent.path.segments.len()),
            Mapping::Unknown => return asked,
        };

        let mut path = sent.path.clone();
        let prefix = asked.path.segments.into_iter().take(kept);
        path.segments.splice(..replaced, prefix);
        asked.path = path;
        if self.sent.methods == asked.methods && self.route.request.method.is_none() {
            asked.methods = sent.methods.iter().copied().cloned().collect();
        }

        asked
    }
}

/// Finds the reaches that may send a request which another sends too.
pub(crate) struct ReachIndex<'r, 'g>(HashMap<&'r Target<'g>, RouteIndex<'r, Reach<'g>>>);

impl<'r, 'g> ReachIndex<'r, 'g> {
    pub(crate) fn new(reaches: &'r [Reach<'g>]) -> Self {
        let mut by_target = HashMap::<_, Vec<_>>::new();
        for reach in reaches {
            by_target.entry(&reach.target).or_default().push(reach);
        }

        let indexed =
            |(target, all): (_, Vec<_>)| (target, RouteIndex::by(&all, |it: &Reach<'g>| &it.sent));
        Self(by_target.into_iter().map(indexed).collect())
    }

    /// Adds the work that this took to `steps`.
    pub(crate) fn near(&self, reach: &Reach<'g>, steps: &mut usize) -> Vec<&'r Reach<'g>> {
        let Some(index) = self.0.get(&reach.target) else {
            return Vec::new();
        };

        let mut found = index.intersecting(&reach.sent, steps);
        found.retain(|other| !other.has_other_port(reach));
        found
    }
}

/// Whether a template's last segments are the rest of the matched path, and no others are.
fn ends_with_rest(template: &PathTemplate, matched: &PathPattern) -> bool {
    let [
        start @ ..,
        PathTemplatePart::Literal(text),
        PathTemplatePart::Capture(last),
    ] = &template.0[..]
    else {
        return false;
    };

    let is_one_segment = |part: &PathTemplatePart| match part {
        PathTemplatePart::Capture(name) => matched
            .segments
            .contains(&PathSegment::Capture(name.clone())),
        PathTemplatePart::Literal(_) | PathTemplatePart::Value(_) => true,
    };
    text.ends_with('/')
        && matched.rest_begins.is_none()
        && matched
            .catch_all
            .as_ref()
            .is_some_and(|rest| rest.0 == *last)
        && start.iter().all(is_one_segment)
}

fn literal_segments(path: &str) -> Vec<PathSegment> {
    let names = path.split('/').filter(|name| !name.is_empty());
    names
        .map(|name| PathSegment::Literal(name.into()))
        .collect()
}

/// Returns a pattern that matches at least all paths that a rewrite makes of the `matched` ones.
fn sent_path(rewrite: Option<&PathRewrite>, matched: &PathPattern) -> PathPattern {
    match rewrite {
        None => matched.clone(),
        Some(PathRewrite::StripPrefix(prefix)) => {
            let mut rest = matched.clone();
            let count = prefix.matches('/').count().min(rest.segments.len());
            rest.segments.drain(..count);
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
