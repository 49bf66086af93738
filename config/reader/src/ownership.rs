//! Checks a configuration change by an operator who may edit only some documents. Finds what the
//! change takes from other documents: requests, services, limits and Envoy rate limit domains.
//!
//! Requests are not enumerated. Each new or changed route is compared with the routes of other
//! documents over which it has precedence, and the requests that both match must have belonged to
//! one of the operator's routes before. Where that cannot be proved, as with two different regular
//! expressions, the route is reported as a violation (a trespass).

pub(crate) mod route_index;

use self::route_index::RouteIndex;
use config::{
    EnvoyRate, GatewayConfig, Limit, MAIN_DOCUMENT, Route, SourceLocation,
    gateway::common_requests::{CommonRequests, is_same},
    routing_table::precedence_order,
};
use http::Method;
use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::Arc,
};

/// Most pairs of routes that are compared for one change, which takes about a second. A change that
/// needs more is refused.
pub(crate) const COMPARISONS_MAX: usize = 20_000_000;

/// Describes how a configuration change intrudes on the documents of others, such as by taking
/// their requests, a sentence each. Its author may change only the documents for which `is_own`
/// holds; `old` and `new` differ only in those.
pub fn ownership_violations(
    old: &GatewayConfig,
    new: &GatewayConfig,
    is_own: &dyn Fn(&str) -> bool,
) -> Vec<String> {
    ownership_violations_of_undo(old, new, None, is_own)
}

/// Like [`ownership_violations`], describes how a change intrudes on other operators' configuration
/// documents, but for a rollback of a document to its state in `earlier`. The rollback may take
/// back requests that routes which already existed then have gained since, and may use the
/// definitions that the document used then.
pub fn ownership_violations_of_undo(
    old: &GatewayConfig,
    new: &GatewayConfig,
    earlier: Option<&GatewayConfig>,
    is_own: &dyn Fn(&str) -> bool,
) -> Vec<String> {
    let is_own = |place: &SourceLocation| place.document().is_some_and(is_own);
    let mut found = taken_requests(old, new, earlier, &is_own);
    let mut before = foreign_parts(old, &is_own);
    before.extend(
        earlier
            .into_iter()
            .flat_map(|earlier| foreign_parts(earlier, &is_own)),
    );

    let named = foreign_parts(new, &is_own)
        .into_iter()
        .filter(|(part, _)| !before.contains_key(part));
    found.extend(named.map(|((kind, name), (user, place))| {
        format!(
            "{user} references {kind} `{name}`, which belongs to {}",
            owner(place)
        )
    }));
    found.extend(taken_domains(old, new, &is_own));
    found
}

/// Describes the Envoy rate limit descriptors that a change adds or alters in a domain where others
/// have limits. That is not allowed, because a descriptor can take calls from any other of its
/// domain, or replace its limit.
fn taken_domains(old: &GatewayConfig, new: &GatewayConfig, is_own: IsOwn<'_>) -> Vec<String> {
    let with_envoy = || {
        new.limits
            .iter()
            .filter_map(|limit| Some((limit, limit.envoy.as_ref()?)))
    };

    let foreign: HashMap<_, _> = with_envoy()
        .filter(|(it, _)| !is_own(&it.place))
        .map(|(it, envoy)| (&envoy.domain, &it.place))
        .collect();

    let before: HashMap<_, _> = old
        .limits
        .iter()
        .map(|limit| (&limit.name, limit))
        .collect();
    let changed = with_envoy().filter(|(limit, envoy)| {
        // An override is matched by the rate.
        let is_same = |old: &&Arc<Limit>| {
            old.envoy == limit.envoy
                && (!envoy.by_override
                    || EnvoyRate::from_limit(old) == EnvoyRate::from_limit(limit))
        };
        is_own(&limit.place) && !before.get(&limit.name).is_some_and(is_same)
    });

    let taken = changed.filter_map(|(limit, envoy)| {
        Some((
            &limit.name,
            &envoy.domain,
            owner(foreign.get(&envoy.domain)?),
        ))
    });

    taken
        .map(|(name, domain, owner)| {
            format!(
                "limit `{name}` matches descriptors in domain `{domain}`, which belongs to {owner}"
            )
        })
        .collect()
}

type IsOwn<'a> = &'a dyn Fn(&SourceLocation) -> bool;

fn owner(place: &SourceLocation) -> String {
    place
        .document()
        .map_or("the node's configuration file".to_string(), |name| {
            format!("document `{name}`")
        })
}

fn taken_requests(
    old: &GatewayConfig,
    new: &GatewayConfig,
    earlier: Option<&GatewayConfig>,
    is_own: IsOwn<'_>,
) -> Vec<String> {
    let (own_before, mut others_before): (Vec<&Route>, Vec<&Route>) = old
        .routes
        .iter()
        .map(|route| &**route)
        .partition(|it| is_own(&it.place));
    others_before.retain(|route| !earlier.is_some_and(|earlier| has_same_match(earlier, route)));

    let (own, others): (Vec<&Route>, Vec<&Route>) = new
        .routes
        .iter()
        .map(|route| &**route)
        .partition(|it| is_own(&it.place));
    let others_now: HashMap<_, _> = others
        .into_iter()
        .map(|route| (position(route), route))
        .collect();

    let mut search = Search {
        others: RouteIndex::new(&others_before),
        own: RouteIndex::new(&own_before),
        others_now: &others_now,
        comparisons: 0,
    };
    let mut found: Vec<String> = others_before
        .iter()
        .filter_map(|before| lost_requests(before, others_now.get(&position(before))?))
        .collect();

    // Between equally specific routes the order of their documents decides, so a route that has
    // moved counts as changed.
    for route in own.into_iter().filter(|route| !has_same_match(old, route)) {
        if let Some(other) = search.overridden_by(route) {
            found.push(format!(
                "{} would take over requests from {} in {}",
                named(route),
                named(other),
                owner(&other.place)
            ));
        }

        if search.comparisons > COMPARISONS_MAX {
            found.push(
                "too many routes in this change overlap with routes in other documents; apply it \
                 in smaller steps"
                    .to_string(),
            );
            break;
        }
    }

    found
}

fn has_same_match(gateway: &GatewayConfig, route: &Route) -> bool {
    let mut same_id = gateway.routes.with_id(route.id.as_str()).iter();
    same_id.any(|other| {
        other.place.document() == route.place.document() && is_same(&other.matcher, &route.matcher)
    })
}

/// Identifies a route of an unchanged configuration document by its source location and match
/// index, because its id may depend on other documents.
fn position(route: &Route) -> (&Path, u32, u32, usize) {
    (
        &route.place.file,
        route.place.line,
        route.place.column,
        route.matcher.position(),
    )
}

fn named(route: &Route) -> String {
    format!(
        "{} `{}` ({})",
        route.noun(),
        route.id,
        route.matcher.match_text
    )
}

/// Describes the requests that a route of an unchanged configuration document loses when another
/// document changes. It may lose `HEAD` to a route that names that method for the same path, or
/// other requests because its listeners or the `path_case` from `[defaults]` change.
fn lost_requests(before: &Route, now: &Route) -> Option<String> {
    let has_head = |route: &Route| route.matcher.methods.contains(&Method::HEAD);
    let route = || format!("{} in {}", named(before), owner(&before.place));
    let lost = if has_head(before) && !has_head(now) {
        format!(
            "{} would no longer handle HEAD requests, because another route lists HEAD for the \
             same path",
            route()
        )
    } else if before.matcher.listeners != now.matcher.listeners {
        format!(
            "{} would be served on a different set of listeners",
            route()
        )
    } else if before.matcher.ignores_case != now.matcher.ignores_case {
        format!(
            "{} would switch between case-sensitive and case-insensitive path matching",
            route()
        )
    } else {
        return None;
    };

    Some(lost)
}

struct Search<'a> {
    /// The routes of the configuration documents that the operator may not edit, before the change
    /// being checked.
    others: RouteIndex<'a>,
    /// The routes of the configuration documents that the operator may edit, before the change
    /// being checked.
    own: RouteIndex<'a>,
    /// The routes of the configuration documents that the operator may not edit, after the change
    /// being checked, by [`position`].
    others_now: &'a HashMap<(&'a Path, u32, u32, usize), &'a Route>,
    comparisons: usize,
}

impl<'a> Search<'a> {
    /// Returns a route of another operator's configuration document that may lose requests to
    /// `route`.
    fn overridden_by(&mut self, route: &Route) -> Option<&'a Route> {
        let candidates = self.others.rivals(&route.matcher, &mut self.comparisons);

        for other in candidates {
            if self.comparisons > COMPARISONS_MAX {
                return None;
            }

            let now = self.others_now.get(&position(other));
            if now.is_some_and(|now| precedes(now, route)) {
                continue;
            }
            let Some(common) = CommonRequests::new(&route.matcher, &other.matcher) else {
                continue;
            };

            let mut earlier =
                self.own
                    .overlapping(&route.matcher.host, &common.path, &mut self.comparisons);
            earlier.retain(|own| precedes(own, other));
            if !common.are_matched_by(earlier.iter().map(|own| &*own.matcher)) {
                return Some(other);
            }
        }

        None
    }
}

/// Whether route `a` takes precedence over route `b` for a request that both match. Both must be
/// from the same configuration, and not from Kubernetes objects.
pub(crate) fn precedes(a: &Route, b: &Route) -> bool {
    precedence_order(&a.matcher, &b.matcher)
        .then_with(|| a.place.cmp(&b.place))
        .is_lt()
}

/// Maps the kind and name of a service, queue, limit or processor to the first route or API that
/// names it, and to where it is defined.
type NamedParts<'a> = BTreeMap<(&'static str, &'a str), (String, &'a SourceLocation)>;

/// Returns the services, queues, limits and processors that the operator's configuration documents
/// use but other documents define. The limits of `[defaults]` and the processors of the document
/// `main` are for all routes.
fn foreign_parts<'a>(gateway: &'a GatewayConfig, is_own: IsOwn<'_>) -> NamedParts<'a> {
    let services = gateway
        .services
        .iter()
        .map(|service| (("service", service.name.as_str()), &service.place));

    let limits = gateway.limits.iter().filter(|limit| {
        !gateway
            .default_limits
            .iter()
            .any(|name| **name == *limit.name.as_str())
    });
    let limits = limits.map(|limit| (("limit", limit.name.as_str()), &limit.place));
    let queues = gateway
        .queues
        .iter()
        .map(|queue| (("queue", &*queue.config.name), &queue.config.place));

    let processors = gateway
        .processors
        .iter()
        .map(|it| &it.config)
        .filter(|it| it.place.document() != Some(MAIN_DOCUMENT));
    let processors =
        processors.map(|processor| (("processor", &*processor.name), &processor.place));
    let lookups = gateway
        .lookups
        .iter()
        .map(|it| (("lookup", &*it.config.name), &it.config.place))
        .filter(|(_, place)| place.document() != Some(MAIN_DOCUMENT));
    let foreign: HashMap<_, _> = services
        .chain(limits)
        .chain(queues)
        .chain(processors)
        .chain(lookups)
        .filter(|(_, place)| !is_own(place))
        .collect();

    let mut parts = NamedParts::new();
    let mut add = |part, user: &dyn Fn() -> String| {
        if let Some(place) = foreign.get(&part) {
            parts.entry(part).or_insert_with(|| (user(), *place));
        }
    };

    for route in gateway.routes.iter().filter(|route| is_own(&route.place)) {
        let services = route
            .destinations()
            .into_iter()
            .map(|destination| ("service", destination.name().as_str()));
        for part in services.chain(
            std::iter::once(route)
                .chain(route.inner_routes())
                .flat_map(parts_of),
        ) {
            add(part, &|| named(route));
        }
    }

    for api in gateway.apis.iter().filter(|api| is_own(&api.place)) {
        for version in &api.versions {
            add(("service", &*version.service), &|| {
                format!("api `{}`", api.name)
            });
        }
    }

    for queue in gateway
        .queues
        .iter()
        .map(|queue| &queue.config)
        .filter(|queue| is_own(&queue.place))
    {
        if let Some(deliver) = &queue.deliver {
            add(("service", &*deliver.service), &|| {
                format!("queue `{}`", queue.name)
            });
        }
    }

    for processor in gateway
        .processors
        .iter()
        .map(|it| &it.config)
        .filter(|it| is_own(&it.place))
    {
        add(("service", &*processor.service), &|| {
            format!("processor `{}`", processor.name)
        });
    }

    let lookups = gateway.lookups.iter().map(|it| &it.config);
    for lookup in lookups.filter(|it| is_own(&it.place)) {
        add(("service", lookup.service.as_str()), &|| {
            format!("lookup `{}`", lookup.name)
        });
    }

    parts
}

fn parts_of(route: &Arc<Route>) -> impl Iterator<Item = (&'static str, &str)> {
    let queue = route
        .enqueue
        .as_ref()
        .map(|enqueue| ("queue", &*enqueue.queue.name));

    let processors = route.processors().iter().map(|name| ("processor", &**name));
    let lookups = route.lookups().iter().map(|it| ("lookup", &*it.name));
    queue.into_iter().chain(processors).chain(lookups).chain(
        route
            .limits
            .iter()
            .map(|limit| ("limit", limit.name.as_str())),
    )
}
