//! Describes the requests that a route sends to a server or a directory, as they arrive there.
//!
//! Two routes need not match any request in common to reach the same thing: `/public/**` without
//! its prefix reaches the `/admin/**` of the same service.

use crate::ownership::route_index::RouteIndex;
use config::{
    CatchAll, Destination, Fallback, HostHeaderPolicy, HostPattern, KubernetesServicePort,
    PathPattern, PathRewrite, PathSegment, PathTemplate, PathTemplatePart, Route, RouteMatcher,
    ServiceConfig, VersionSource,
    gateway::{
        Server,
        common_requests::{CommonRequests, includes},
    },
};
use http::{Method, uri::Authority};
use std::{cell::OnceCell, collections::HashMap, path::Component, rc::Rc, sync::Arc};

/// What answers a route's requests. Two routes can expose each other only if they share one.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Target<'g> {
    Server(Server<'g>),
    Files,
}

/// The requests that a route sends to one target.
#[derive(Clone)]
pub(crate) struct Reach<'g> {
    /// The route of the routing table.
    pub(crate) route: &'g Route,
    /// That route, or the version or operation whose rules apply to these requests. If the route
    /// refuses them, the one that would serve them.
    pub(crate) variant: &'g Route,
    pub(crate) target: Target<'g>,
    /// The requests as callers send them.
    pub(crate) asked: Arc<RouteMatcher>,
    /// Their methods and paths as the target gets them. It has their host only if the path is the
    /// caller's, because requests under other paths are compared whatever their hosts are.
    pub(crate) sent: Rc<RouteMatcher>,
    mapping: Mapping,
    /// The port, if the target is the pods of a Service.
    port: Option<&'g KubernetesServicePort>,
    /// The name that the service's `host` sends in place of the caller's.
    site: Option<HostPattern>,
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

/// A route or one of its versions or operations, with the requests that it gets.
struct Sender<'g> {
    route: &'g Route,
    variant: &'g Route,
    asked: Arc<RouteMatcher>,
}

impl<'g> Sender<'g> {
    fn all_of(route: &'g Route) -> impl Iterator<Item = Self> {
        variants(route).map(move |variant| {
            let of_operation = variant.operation_matcher().map(Arc::new);
            Self {
                route,
                variant,
                asked: of_operation.unwrap_or_else(|| Arc::clone(&route.matcher)),
            }
        })
    }

    /// Adds the reaches of what the route serves.
    fn add_answering(&self, reaches: &mut Vec<Reach<'g>>) {
        let request = &self.variant.request;
        let (rewrite, method) = (request.path.as_ref(), request.method.as_ref());

        let sides = self
            .variant
            .own_destinations()
            .filter(|it| it.weight().is_some_and(|weight| weight > 0));
        for service in sides.filter_map(Destination::answering) {
            reaches.extend(self.at_service(rewrite, method, service));
        }

        for fallback in self
            .variant
            .fallbacks()
            .iter()
            .filter(|it| !has_fixed_path(it))
        {
            reaches.extend(self.at_fallback(fallback));
        }

        if let Some(files) = &self.variant.files {
            let names = files.directory.components().filter_map(|part| match part {
                Component::Normal(name) => {
                    Some(PathSegment::Literal(name.to_string_lossy().into()))
                }
                _ => None,
            });
            reaches.push(self.reach(Target::Files, rewrite, method, names.collect()));
        }
    }

    /// Adds the reaches of what the route asks for and does not protect: the fixed page of a
    /// fallback, lookups, and the writes that mirrors get.
    fn add_side_requests(
        &self,
        service_named: impl Fn(&str) -> Option<&'g Arc<ServiceConfig>>,
        reaches: &mut Vec<Reach<'g>>,
    ) {
        for fallback in self
            .variant
            .fallbacks()
            .iter()
            .filter(|it| has_fixed_path(it))
        {
            reaches.extend(self.at_fallback(fallback));
        }

        for lookup in self.variant.lookups() {
            if let Some(service) = service_named(lookup.service.as_str()) {
                let rewrite = PathRewrite::To(lookup.path.clone());
                reaches.extend(self.at_service(Some(&rewrite), Some(&Method::GET), service));
            }
        }

        let (rewrite, asked) = (self.variant.request.path.as_ref(), &self.asked.methods);
        for mirror in self.variant.mirrors() {
            let Some(service) = service_named(mirror.service.as_str()) else {
                continue;
            };

            let methods = mirror
                .methods
                .iter()
                .filter_map(|it| it.parse::<Method>().ok());
            for method in
                methods.filter(|it| !it.is_safe() && (asked.is_empty() || asked.contains(it)))
            {
                reaches.extend(self.at_service(rewrite, Some(&method), service));
            }
        }
    }

    /// Returns the only value that `{version}` has in the paths of this version.
    fn version_in_path(&self) -> Option<&'g Arc<str>> {
        let versions = self.route.versions.as_ref()?;
        let position = versions
            .routes
            .iter()
            .position(|it| it.id == *self.variant.id_without_operation())?;
        (versions.sources.first() == Some(&VersionSource::Path))
            .then(|| &versions.api.versions[position].name)
    }

    fn at_fallback(&self, fallback: &'g Fallback) -> impl Iterator<Item = Reach<'g>> + use<'g> {
        let (own, of_route) = (&fallback.request, &self.variant.request);
        let rewrite = own.path.as_ref().or(of_route.path.as_ref());
        let method = own.method.as_ref().or(of_route.method.as_ref());
        self.at_service(rewrite, method, &fallback.service)
    }

    fn at_service(
        &self,
        rewrite: Option<&PathRewrite>,
        method: Option<&Method>,
        service: &'g ServiceConfig,
    ) -> impl Iterator<Item = Reach<'g>> + use<'g> {
        let base = literal_segments(service.base_path.as_deref().unwrap_or_default());
        let target = Target::Server(Server::Service(service.name.as_str()));
        let reach = Reach {
            site: site_of(service),
            ..self.reach(target, rewrite, method, base)
        };
        service.servers().map(move |(server, port)| Reach {
            target: Target::Server(server),
            port,
            ..reach.clone()
        })
    }

    fn reach(
        &self,
        target: Target<'g>,
        rewrite: Option<&PathRewrite>,
        method: Option<&Method>,
        base: Vec<PathSegment>,
    ) -> Reach<'g> {
        let (route, asked) = (self.route, &self.asked);
        let mut path = sent_path(rewrite, &asked.path);
        path.segments.splice(..0, base.iter().cloned());
        if let Some(name) = self.version_in_path() {
            let is_version = |it: &&mut PathSegment| matches!(it, PathSegment::Capture(name) if &**name == "version");
            if let Some(segment) = path.segments.iter_mut().find(is_version) {
                *segment = PathSegment::Literal(Arc::clone(name));
            }
        }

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
            headers: Box::default(),
            query: Box::default(),
            path_regex: if has_callers_path {
                asked.path_regex.clone()
            } else {
                None
            },
            listeners: Vec::new(),
            http_only_hosts: None,
            ..(**asked).clone()
        };

        Reach {
            route,
            variant: self.variant,
            target,
            asked: Arc::clone(asked),
            sent: Rc::new(sent),
            mapping,
            port: None,
            site: None,
        }
    }
}

fn site_of(service: &ServiceConfig) -> Option<HostPattern> {
    let HostHeaderPolicy::Name(value) = &service.host else {
        return None;
    };

    let authority = Authority::try_from(value.as_bytes()).ok()?;
    let name = authority.host().trim_end_matches('.').to_ascii_lowercase();
    Some(HostPattern::Exact(name.into()))
}

fn has_fixed_path(fallback: &Fallback) -> bool {
    let Some(PathRewrite::To(template)) = &fallback.request.path else {
        return false;
    };
    matches!(template.0[..], [PathTemplatePart::Literal(_)])
}

/// Returns what handles the requests of a route: its versions or else itself, and the operations
/// with settings of their own.
pub(crate) fn variants(route: &Route) -> impl Iterator<Item = &Route> {
    let inner = route.inner_routes().map(Arc::as_ref);
    let own = route.versions.is_none().then_some(route);
    own.into_iter()
        .chain(inner.filter(|it| it.operation.as_ref().is_none_or(|it| it.has_settings)))
}

impl<'g> Reach<'g> {
    /// Returns what a route serves of its services and files.
    pub(crate) fn served_by(route: &'g Route) -> Vec<Self> {
        let mut reaches = Vec::new();
        for sender in Sender::all_of(route) {
            sender.add_answering(&mut reaches);
        }
        reaches
    }

    /// Returns all requests that a caller of the route can have sent, also by lookups and mirrors.
    pub(crate) fn caused_by(
        route: &'g Route,
        service_named: impl Fn(&str) -> Option<&'g Arc<ServiceConfig>>,
    ) -> Vec<Self> {
        let mut reaches = Self::served_by(route);
        for sender in Sender::all_of(route) {
            sender.add_side_requests(&service_named, &mut reaches);
        }
        reaches
    }

    /// Returns what `wider` would serve of the requests that `refusal` takes from it.
    pub(super) fn refused_by(refusal: &'g Route, wider: &'g Route) -> Vec<Self> {
        let [refused, served] = [refusal, wider].map(|matching| {
            let mut reaches = Vec::new();
            for variant in variants(wider).filter(|it| it.operation.is_none()) {
                let sender = Sender {
                    route: refusal,
                    variant,
                    asked: Arc::clone(&matching.matcher),
                };
                sender.add_answering(&mut reaches);
            }
            reaches
        });

        let is_literal = |it: &PathSegment| matches!(it, PathSegment::Literal(_));
        let narrowed = |(mut reach, whole): (Self, Self)| match whole.mapping {
            Mapping::Prefix { .. } => Some(reach),
            // The refusal does not know the name of the rest, nor which values other captures have.
            Mapping::Rest if whole.sent.path.segments.iter().all(is_literal) => {
                let mut path = refusal.matcher.path.clone();
                let rest = path.segments.iter().skip(whole.asked.path.segments.len());
                let segments = whole.sent.path.segments.iter().chain(rest);
                path.segments = segments.cloned().collect();
                Rc::make_mut(&mut reach.sent).path = path;
                Some(reach)
            }
            Mapping::Rest | Mapping::Unknown => None,
        };
        refused
            .into_iter()
            .zip(served)
            .filter_map(narrowed)
            .collect()
    }

    /// Returns the same requests as those of the site that the service's `host` names, unless
    /// that is the route's own.
    pub(super) fn for_named_site(&self) -> Option<Self> {
        let site = self.site.as_ref()?;
        (self.asked.host != *site).then(|| {
            let mut reach = self.clone();
            Rc::make_mut(&mut reach.sent).host = site.clone();
            reach
        })
    }

    /// Whether this is what [`Self::for_named_site`] returns.
    pub(super) fn is_for_named_site(&self) -> bool {
        self.sent.host != HostPattern::Any && self.sent.host != self.asked.host
    }

    /// Whether the target gets the path that the caller has sent, apart from a `base_path`.
    pub(super) fn keeps_path(&self) -> bool {
        matches!(&self.mapping, Mapping::Prefix { stripped, .. } if stripped.is_empty())
    }

    /// Whether the route says itself which operations or tools it serves.
    pub(super) fn lists_operations(&self) -> bool {
        let list = self.variant.body_operations();
        self.variant.body_operation().is_some() || list.is_some_and(|it| !it.routes.is_empty())
    }

    pub(super) fn only_reads(&self) -> bool {
        !self.sent.methods.is_empty() && self.sent.methods.iter().all(Method::is_safe)
    }

    /// Whether the target gets the method that the caller has sent.
    pub(super) fn keeps_method(&self) -> bool {
        match &self.asked.methods[..] {
            [] => self.variant.request.method.is_none(),
            asked => self.sent.methods.iter().all(|it| asked.contains(it)),
        }
    }

    /// Whether this is an OpenAPI operation that takes some requests from `outer`, a reach of the
    /// same route.
    pub(super) fn is_operation_within(&self, outer: &Self) -> bool {
        self.variant.operation.is_some()
            && self.variant.id != outer.variant.id
            && (outer.variant.operation.is_none()
                || includes(&outer.asked.path, &self.asked.path, false)
                    && !includes(&self.asked.path, &outer.asked.path, false))
    }

    /// Whether this may get the bodies of `other`. It does not if both routes choose operations by
    /// the same value, and its own route has another one for them.
    pub(super) fn may_get_operation_of(&self, other: &Self) -> bool {
        let (Some(own), Some(wanted)) =
            (self.route.body_operations(), other.variant.body_operation())
        else {
            return true;
        };

        let chosen = own
            .position(Some(&wanted.name))
            .map(|at| &own.routes[at].id);
        own.routes.is_empty() || own.by != wanted.by || chosen == Some(&self.variant.id)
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
        matches!(self.mapping, Mapping::Prefix { .. })
            && self.mapping == other.mapping
            && !self.is_for_named_site()
    }

    pub(super) fn is_rewritten(&self) -> bool {
        self.variant.request.path.is_some()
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
        if self.sent.methods == asked.methods && self.variant.request.method.is_none() {
            asked.methods = sent.methods.iter().copied().cloned().collect();
        }

        asked
    }
}

/// Finds the reaches that may send a request which another sends too.
pub(crate) struct ReachIndex<'r, 'g>(HashMap<&'r Target<'g>, OfTarget<'r, 'g>>);

#[derive(Default)]
struct OfTarget<'r, 'g> {
    all: Vec<&'r Reach<'g>>,
    /// Whether two of them change paths in different ways.
    is_mixed: bool,
    by_match: OnceCell<RouteIndex<'r, Reach<'g>>>,
    by_sent_path: OnceCell<RouteIndex<'r, Reach<'g>>>,
}

impl<'r, 'g> ReachIndex<'r, 'g> {
    pub(crate) fn new(reaches: impl IntoIterator<Item = &'r Reach<'g>>) -> Self {
        let mut by_target = HashMap::<_, OfTarget<'r, 'g>>::new();
        for reach in reaches {
            let of_target = by_target.entry(&reach.target).or_default();
            of_target.all.push(reach);
            of_target.is_mixed |= !reach.has_paths_of(of_target.all[0]);
        }

        Self(by_target)
    }

    /// Adds the work that this took to `steps`.
    pub(crate) fn near(&self, reach: &Reach<'g>, steps: &mut usize) -> Vec<&'r Reach<'g>> {
        let Some(OfTarget {
            all,
            is_mixed,
            by_match,
            by_sent_path,
        }) = self.0.get(&reach.target)
        else {
            return Vec::new();
        };

        // Matches have hosts, which tell the routes of many tenants apart.
        let mut found = if !is_mixed && reach.has_paths_of(all[0]) {
            let index = by_match.get_or_init(|| RouteIndex::by(all, |it: &Reach<'g>| &it.asked));
            index.intersecting(&reach.asked, steps)
        } else {
            let index = by_sent_path.get_or_init(|| RouteIndex::by(all, |it: &Reach<'g>| &it.sent));
            index.intersecting(&reach.sent, steps)
        };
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
