//! A route of the active configuration, with direct references to its services, limits,
//! authentication providers and metrics.

use super::{
    LiveBodies, LiveCache, LiveDestination, LiveMirror, LiveMirrors, LiveProvider, ServicesByName,
    SharedState, credential_places::CredentialPlaces,
};
use crate::{auth::LiveAuthMethod, loop_marks::LoopMarks};
use actors::limiter::{LimitPolicy, Limiter};
use config::{
    AuthRule, BalancePolicy, CostSource, DirectResponse, Fallback, KeyPart, LimitMode, LinkRewrite,
    RedirectAction, ReportedCost, Route, RouteAction, RouteId,
};
use http::HeaderValue;
use outbound::added_headers::added_names;
use protocol::field_values::{quoted_string, seconds_rounded_up};
use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
    sync::Arc,
};
use telemetry::metrics::{RouteCostMetrics, RouteMetrics};

/// A route with everything that its requests need.
#[derive(Clone)]
pub struct LiveRoute {
    pub route: Arc<Route>,
    pub action: LiveAction,
    /// One prepared route for each version of this route's API, in the order of the versions.
    pub versions: Box<[Arc<LiveRoute>]>,
    /// One prepared route for each API operation of this route, in the order of
    /// `route.operation_routes()`.
    pub operations: Box<[Arc<LiveRoute>]>,
    /// The names of the API and of its version, if this route serves an API version.
    pub version: Option<Arc<(Arc<str>, Arc<str>)>>,
    /// The route's authentication providers, in the order in which they are asked. Empty for a
    /// public route.
    pub providers: Box<[Arc<LiveProvider>]>,
    pub places: Arc<CredentialPlaces>,
    pub limits: Box<[LiveLimit]>,
    /// The route's concurrency limits, which are not in `limits`.
    pub concurrent_limits: Box<[LiveLimit]>,
    /// The value of `RateLimit-Policy`. `None` if no limit is enforced.
    pub limit_policies: Option<Box<HeaderValue>>,
    pub cache: Option<Arc<LiveCache>>,
    pub bodies: Option<Arc<LiveBodies>>,
    pub cost: Option<Arc<LiveCost>>,
    pub mirrors: Option<Arc<LiveMirrors>>,
    /// The next fallback, whose route has the one after it.
    pub fallback: Option<Arc<LiveFallback>>,
    pub metrics: RouteMetrics,
    pub loop_marks: LoopMarks,
    /// Whether the route changes links, cookies or the bodies of errors in its endpoints'
    /// responses.
    pub adapts_responses: bool,
    /// Whether the route may read or change a header that shoal adds. Those headers then have to be
    /// inserted into the request's header map.
    pub names_added_header: bool,
    /// Whether the route evaluates CEL expressions: it has `require`, a limit with `when`, or a
    /// computed value.
    pub has_expressions: bool,
    pub has_processors: bool,
    pub has_lookups: bool,
    /// Whether this is the internal route by which a lookup is sent.
    pub is_of_lookup: bool,
    /// Whether `request.path` has a value of the caller, its query or a lookup.
    pub has_values_in_path: bool,
    /// Whether the route has `operations_by` or `mcp`.
    pub has_body_operations: bool,
    /// Whether an operation is protected or limited otherwise than the route itself.
    pub has_operations_with_own_protection: bool,
    pub is_mcp: bool,
    /// Whether the caller chooses the path or the operation, the response is written for it, or the
    /// route's own conditions admit it only for who it is or for a time.
    pub is_personal: bool,
    /// Whether this is the route as one of its fallbacks serves it.
    pub is_fallback: bool,
    /// Whether there is more to decide than that the route's only service gets the request.
    pub has_choice: bool,
    /// Whether a request may be sent in more than one form: to a fallback, or without asking a
    /// model for its usage.
    pub may_send_again: bool,
    /// Whether the body chooses among the route's operations, or has chosen this one.
    pub may_list_operations: bool,
    /// Whether external processors or the route's edits may read the bodies of its responses.
    pub reads_responses: bool,
    /// Whether the caller's original headers are kept, because request handling reads them after
    /// the route may have changed them.
    pub keeps_sent_headers: bool,
    /// Whether the route's responses may be specific to one caller.
    pub has_private_responses: bool,
}

pub struct LiveFallback {
    pub config: Fallback,
    /// The route with the fallback's service and edits. It counts as the route itself in metrics
    /// and limits.
    pub route: Arc<LiveRoute>,
}

#[derive(Clone)]
pub struct LiveLimit {
    pub limit: Arc<config::Limit>,
    pub policy: Arc<LimitPolicy>,
    /// The limit's name, quoted as a string of an HTTP structured field.
    pub quoted_name: String,
}

impl LiveLimit {
    pub(super) fn prepare(limit: &Arc<config::Limit>, limiter: &Limiter) -> Self {
        Self {
            limit: limit.clone(),
            policy: limiter.prepare_policy(limit),
            quoted_name: quoted_string(limit.name.as_str()),
        }
    }
}

/// The cost settings and metrics of a route whose responses report their cost.
pub struct LiveCost {
    pub settings: Arc<ReportedCost>,
    /// For each of the route's `limits`, whether it counts this cost.
    pub is_counted_by: Vec<bool>,
    pub metrics: RouteCostMetrics,
}

#[derive(Clone)]
pub enum LiveAction {
    Forward(LiveForward),
    Redirect(Box<RedirectAction>),
    Respond(Arc<DirectResponse>),
    Files,
    Account(Arc<config::AccountPolicy>),
}

#[derive(Clone)]
pub struct LiveForward {
    pub split: Vec<LiveDestination>,
    pub sticky: Option<Arc<KeyPart>>,
}

/// What [`LiveRoute::prepare`] needs in addition to the route.
pub(super) struct RouteSetup<'a> {
    pub(super) services: &'a ServicesByName,
    pub(super) providers: &'a [Arc<LiveProvider>],
    /// A number that is unique to this node.
    pub(super) node: u64,
    pub(super) shared: &'a SharedState<'a>,
    /// The metrics of routes with several match rules, by route id and path. Rules with the same
    /// path share them.
    pub(super) metrics_of_lists: &'a RefCell<HashMap<(RouteId, Arc<str>), RouteMetrics>>,
    /// The distinct `CredentialPlaces` (where a route's requests may carry credentials), which
    /// routes share because most have the same.
    pub(super) places: &'a RefCell<HashSet<Arc<CredentialPlaces>>>,
}

impl RouteSetup<'_> {
    fn places(&self, route: &Route) -> Arc<CredentialPlaces> {
        let new = CredentialPlaces::new(route, self.providers);
        let mut known = self.places.borrow_mut();
        let places = known.get(&new).cloned().unwrap_or_else(|| Arc::new(new));
        known.insert(places.clone());
        places
    }

    /// Returns the metrics of a route. Its match rules that differ only in host or method record
    /// into the same series, and so share their totals.
    fn metrics(&self, route: &Route) -> RouteMetrics {
        let new = || RouteMetrics::new(self.shared.metrics, route.id.clone(), path_template(route));
        match route.matcher.list {
            None => new(),
            Some(_) => self
                .metrics_of_lists
                .borrow_mut()
                .entry((route.id.clone(), path_template(route)))
                .or_insert_with(new)
                .shared(),
        }
    }
}

impl LiveRoute {
    /// Returns the route's id in the routing table, which has neither a version nor an operation.
    pub fn id_in_table(&self) -> &str {
        let id = self.route.id_without_operation().as_str();
        let version = self.version.as_deref();
        version
            .and_then(|(_, name)| id.strip_suffix(&**name)?.strip_suffix('@'))
            .unwrap_or(id)
    }

    pub fn all_limits(&self) -> impl Iterator<Item = &LiveLimit> {
        self.limits.iter().chain(&self.concurrent_limits)
    }

    /// Returns the cost that a request is charged on admission by the limit at this index of
    /// `limits`.
    #[inline]
    pub fn cost_in_advance(&self, limit: usize) -> u64 {
        self.cost
            .as_ref()
            .filter(|cost| cost.is_counted_by[limit])
            .map_or(self.route.cost, |cost| cost.settings.min)
    }

    /// Returns this route, the routes for its API versions, and the routes for the API operations
    /// of each of those.
    pub fn with_inner(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Self>> {
        [self]
            .into_iter()
            .chain(&self.versions)
            .flat_map(|live| [live].into_iter().chain(&live.operations))
    }

    /// Reuses the prepared route `original` for `copy`, a copy of its configuration, with the
    /// current services. Returns `original` itself if nothing differs.
    pub(super) fn take_over(
        original: &Arc<Self>,
        copy: &Arc<Route>,
        services: &ServicesByName,
    ) -> Arc<Self> {
        if Arc::ptr_eq(&original.route, copy) && original.has_current(services) {
            return original.clone();
        }

        let fallbacks: Vec<_> = original.fallbacks().zip(copy.fallbacks()).collect();
        let fallback = fallbacks
            .into_iter()
            .rfold(None, |fallback, (own, config)| {
                let route = Self {
                    fallback,
                    ..own
                        .route
                        .with_current(&Arc::new(copy.for_fallback(config)), services)
                };
                Some(Arc::new(LiveFallback {
                    config: config.clone(),
                    route: Arc::new(route),
                }))
            });

        Arc::new(Self {
            fallback,
            ..original.with_current(copy, services)
        })
    }

    fn with_current(&self, copy: &Arc<Route>, services: &ServicesByName) -> Self {
        let mut live = Self {
            route: copy.clone(),
            ..self.clone()
        };
        if let LiveAction::Forward(forward) = &mut live.action {
            for to in &mut forward.split {
                to.service = services[&to.service.service.name].clone();
            }
        }

        for own in live.limits.iter_mut().chain(&mut live.concurrent_limits) {
            own.limit = copy
                .limits
                .iter()
                .find(|limit| limit.name == own.limit.name)
                .expect("a copy has the same limits")
                .clone();
        }

        let versions = copy.versions.iter().flat_map(|versions| &versions.routes);
        for (version, copy) in live.versions.iter_mut().zip(versions) {
            *version = Self::take_over(version, copy, services);
        }

        let operations = copy.operation_routes();
        for (operation, copy) in live.operations.iter_mut().zip(operations) {
            *operation = Self::take_over(operation, copy, services);
        }

        live
    }

    fn has_current(&self, services: &ServicesByName) -> bool {
        let mut inner = self
            .versions
            .iter()
            .chain(&self.operations)
            .chain(self.fallback.as_ref().map(|fallback| &fallback.route));
        self.sides()
            .iter()
            .all(|to| Arc::ptr_eq(&to.service, &services[&to.service.service.name]))
            && inner.all(|inner| inner.has_current(services))
    }

    /// Returns the route's service, or the sides of its split. Empty if the route does not forward.
    #[inline]
    pub fn sides(&self) -> &[LiveDestination] {
        if let LiveAction::Forward(forward) = &self.action {
            &forward.split
        } else {
            &[]
        }
    }

    /// Returns the fallbacks in the order in which they are tried.
    pub fn fallbacks(&self) -> impl Iterator<Item = &LiveFallback> {
        std::iter::successors(self.fallback.as_deref(), |fallback| {
            fallback.route.fallback.as_deref()
        })
    }

    /// Whether the route's cost is the tokens that a language model reports.
    pub fn counts_tokens(&self) -> bool {
        self.route.reported_cost.as_ref().is_some_and(
            |cost| matches!(&cost.source, CostSource::Json(fields) if fields.api.is_some()),
        )
    }

    fn with_fallbacks(self, setup: &RouteSetup<'_>) -> Self {
        let fallback = self
            .route
            .fallbacks()
            .iter()
            .rfold(None, |fallback, config| {
                let route = Arc::new(self.route.for_fallback(config));
                let live = Self {
                    action: LiveAction::prepare(&route, fallback.is_some(), setup.services),
                    bodies: LiveBodies::prepare(&route, setup.shared.metrics).map(Arc::new),
                    operations: Box::default(),
                    mirrors: None,
                    is_fallback: true,
                    fallback,
                    route,
                    ..self.clone()
                };
                Some(Arc::new(LiveFallback {
                    config: config.clone(),
                    route: Arc::new(live.with_flags()),
                }))
            });

        Self { fallback, ..self }
    }

    /// Sets the flags that depend on the route's services or on its edits of requests.
    fn with_flags(mut self) -> Self {
        let route = &self.route;
        let translates = route.sides().any(|service| service.grpc.is_some());
        let reads_headers =
            translates || route.enqueue.is_some() || route.files.is_some() || self.bodies.is_some();
        self.keeps_sent_headers = reads_headers
            && (self.reads_responses
                || route.request.keep.is_some()
                || !route.request.headers.remove.is_empty());

        self.adapts_responses = route
            .response
            .links
            .is_some_and(|links| links != LinkRewrite::Keep)
            || route.response.cookies.is_some()
            || route.errors.is_some()
            || route.object_rules().is_some_and(|rules| {
                rules.error_service.is_some() || rules.redirect_edit.is_some()
            })
            || route
                .sides()
                .any(|service| matches!(service.balance, BalancePolicy::Cookie { .. }));

        self.has_values_in_path = route.request.values_in_path().next().is_some();
        self.has_choice = self.sides().len() > 1
            || !route.fallbacks().is_empty()
            || self.is_fallback
            || self.may_list_operations;
        self.may_send_again =
            !route.fallbacks().is_empty() || self.is_fallback || self.counts_tokens();

        self
    }

    pub(super) fn prepare(route: &Arc<Route>, setup: &RouteSetup<'_>) -> Self {
        // Only a cache needs what the routes were before.
        let previous = if route.has_cache() {
            setup.shared.previous
        } else {
            None
        };

        let is_same_match =
            |before: &&Arc<Route>| before.matcher.match_text == route.matcher.match_text;
        let previous = previous.and_then(|it| {
            Some(
                it.live_route(
                    it.gateway
                        .routes
                        .with_id(route.id.as_str())
                        .iter()
                        .find(is_same_match)?,
                ),
            )
        });

        let before: HashMap<_, _> = previous
            .into_iter()
            .flat_map(Self::with_inner)
            .map(|live| (&live.route.id, &**live))
            .collect();
        let with_cache = |mut live: Self| {
            let before = before.get(&live.route.id).copied();
            live.cache =
                LiveCache::prepare(&live, route, before, setup.shared.metrics, setup.shared.now)
                    .map(Arc::new);
            live.with_fallbacks(setup)
        };

        let with_operations = |mut live: Self| {
            let routes = live.route.operation_routes().iter();
            live.operations = routes
                .map(|route| Arc::new(with_cache(live.inner(route, live.version.clone(), setup))))
                .collect();
            with_cache(live)
        };

        let mut live = with_operations(Self {
            mirrors: LiveMirror::prepare_all(route, setup.shared),
            ..Self::alone(route, setup)
        });

        if let Some(versions) = &route.versions {
            let routes =
                versions
                    .routes
                    .iter()
                    .zip(&versions.api.versions)
                    .map(|(route, version)| {
                        Arc::new(with_operations(live.inner(
                            route,
                            Some(Arc::new((versions.api.name.clone(), version.name.clone()))),
                            setup,
                        )))
                    });
            live.versions = routes.collect();
        }

        live
    }

    /// Prepares the internal route of a lookup. `before` is that of the previous revision, whose
    /// cached responses stay in use if its settings are the same.
    pub(super) fn for_lookup(
        route: &Arc<Route>,
        before: Option<&Self>,
        setup: &RouteSetup<'_>,
    ) -> Self {
        let mut live = Self::alone(route, setup);
        let SharedState { metrics, now, .. } = *setup.shared;
        live.is_of_lookup = true;
        live.cache = LiveCache::prepare(&live, route, before, metrics, now).map(Arc::new);
        live
    }

    /// Prepares the route of an API version or operation, which shares the limits and mirrors of
    /// this one.
    fn inner(
        &self,
        route: &Arc<Route>,
        version: Option<Arc<(Arc<str>, Arc<str>)>>,
        setup: &RouteSetup<'_>,
    ) -> Self {
        let mut inner = Self {
            version,
            mirrors: self.mirrors.clone(),
            ..Self::alone(route, setup)
        };
        for own in inner.limits.iter_mut().chain(&mut inner.concurrent_limits) {
            if let Some(shared) = self
                .all_limits()
                .find(|shared| shared.limit.name == own.limit.name)
            {
                own.clone_from(shared);
            }
        }

        inner
    }

    /// Prepares a route without its cache, its mirrors, and the routes for its API versions and
    /// operations.
    fn alone(route: &Arc<Route>, setup: &RouteSetup<'_>) -> Self {
        let RouteSetup {
            services,
            providers,
            node,
            shared,
            ..
        } = *setup;
        let action = LiveAction::prepare(route, !route.fallbacks().is_empty(), services);

        let (concurrent_limits, limits): (Vec<_>, Vec<_>) = route
            .limits
            .iter()
            .map(|limit| LiveLimit::prepare(limit, shared.limiter))
            .partition(|live| live.limit.concurrent.is_some());
        let limit_policies = limit_policies(limits.iter()).map(Box::new);

        let cost = route.reported_cost.clone().map(|settings| {
            let counts = |live: &LiveLimit| settings.limits.contains(&live.limit.name);
            for live in limits.iter().filter(|live| counts(live)) {
                live.policy.carry_debt();
            }

            let is_counted_by = limits.iter().map(counts).collect();
            let metrics = RouteCostMetrics::new(shared.metrics, route.id.as_str());
            Arc::new(LiveCost {
                settings,
                is_counted_by,
                metrics,
            })
        });

        let mut own: Vec<_> = providers
            .iter()
            .filter(|live| route.has_provider(&live.provider.name))
            .cloned()
            .collect();

        if route.auth_rule == AuthRule::All {
            let written_at = |live: &LiveProvider| {
                route
                    .providers
                    .iter()
                    .position(|provider| provider.name == live.provider.name)
            };

            own.sort_by_key(|live| {
                (
                    matches!(live.method, LiveAuthMethod::External(_)),
                    written_at(live),
                )
            });
        }

        let bodies = LiveBodies::prepare(route, shared.metrics).map(Arc::new);
        let reads_responses = !route.processors().is_empty()
            || bodies
                .as_ref()
                .is_some_and(|bodies| bodies.tag_suffix.is_some());

        let is_personal = route.choosing_values().next().is_some()
            || route.response_template().is_some()
            || !route.lookups().is_empty()
            || route.has_condition_on_caller_or_time()
            || bodies
                .as_ref()
                .is_some_and(|bodies| bodies.is_response_personal);

        Self {
            is_personal,
            has_private_responses: !own.is_empty() || is_personal,
            reads_responses,
            route: route.clone(),
            action,
            versions: Box::default(),
            operations: Box::default(),
            version: None,
            providers: own.into(),
            places: setup.places(route),
            limits: limits.into(),
            concurrent_limits: concurrent_limits.into(),
            limit_policies,
            cache: None,
            bodies,
            cost,
            mirrors: None,
            fallback: None,
            is_fallback: false,
            may_list_operations: route.is_selected_by_body(),
            has_body_operations: route.body_operations().is_some(),
            has_operations_with_own_protection: route.operation_routes().iter().any(|operation| {
                operation.is_stricter_than(route) || route.is_stricter_than(operation)
            }),
            is_mcp: route.is_mcp(),
            metrics: setup.metrics(route),
            loop_marks: LoopMarks::new(node, &route.id),
            names_added_header: names_added_header(route),
            has_lookups: !route.lookups().is_empty(),
            is_of_lookup: false,
            has_values_in_path: false,
            has_processors: !route.processors().is_empty(),
            has_expressions: !route.conditions().is_empty()
                || route.limits.iter().any(|limit| limit.when.is_some())
                || route.computed_values().next().is_some(),
            keeps_sent_headers: false,
            adapts_responses: false,
            has_choice: false,
            may_send_again: false,
        }
        .with_flags()
    }
}

/// Whether the route, one of its versions or operations, or anything that they use may read or
/// change a header that shoal adds.
fn names_added_header(route: &Route) -> bool {
    // An external service and a processor get the headers of the request, and may change any of
    // them. A transparent route leaves some of the caller's in their place.
    route.has_path_judged()
        || route.transparent
        || added_names().iter().any(|name| route.names_header(name))
        || route.inner_routes().any(|route| names_added_header(route))
}

/// Returns the path of a route's match as the configuration writes it, without the host. For an API
/// operation, returns its path in the OpenAPI document.
fn path_template(route: &Route) -> Arc<str> {
    if let Some(operation) = &route.operation {
        return operation.path().into();
    }

    let written = &route.matcher.match_text;
    written
        .find('/')
        .filter(|slash| *slash > 0)
        .map_or_else(|| written.clone(), |slash| written[slash..].into())
}

/// The value of `RateLimit-Policy`: `"name";q=BURST;w=SECONDS`, with the seconds that an empty
/// bucket takes to fill.
pub fn limit_policies<'a>(limits: impl Iterator<Item = &'a LiveLimit>) -> Option<HeaderValue> {
    let enforced = limits.filter(|limited| limited.limit.mode == LimitMode::Enforce);
    let policies: Vec<_> = enforced
        .map(|limited| {
            let window = seconds_rounded_up(limited.policy.window()).max(1);
            format!(
                "{};q={};w={window}",
                limited.quoted_name,
                limited.policy.burst()
            )
        })
        .collect();

    if policies.is_empty() {
        None
    } else {
        config::header_text(policies.join(", ")).ok()
    }
}

impl LiveAction {
    fn prepare(route: &Route, has_fallback: bool, services: &ServicesByName) -> Self {
        match &route.action {
            RouteAction::Redirect(redirect) => Self::Redirect(redirect.clone()),
            RouteAction::Respond(respond) => Self::Respond(respond.clone()),
            RouteAction::Files => Self::Files,
            RouteAction::Account(account) => Self::Account(account.clone()),
            RouteAction::Forward(forward) => Self::Forward(LiveForward {
                split: LiveDestination::sides(route, has_fallback, services),
                sticky: forward.sticky.clone(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_with_its_reference_counts_fits_a_block_of_320_bytes() {
        assert!(
            size_of::<LiveRoute>() + 2 * size_of::<usize>() < 320,
            "{} bytes: put a rare part behind a pointer",
            size_of::<LiveRoute>()
        );
    }
}
