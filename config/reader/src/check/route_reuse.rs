//! Decides whether the routes that were built for one configuration can be reused in another.
//!
//! A route depends on its `[[route]]` table, its id, `[defaults]`, the definitions that it refers
//! to, and the node's local file. The document cache compares the table and the local file; this
//! module compares the rest.

use super::{
    ConfigDefinitions, Definitions, api::ApiDefinition, definitions::Uses, limit,
    queue::QueueDefinition, route::CheckedRoute,
};
use crate::{
    file::ConfigReader,
    findings::Findings,
    shared_definitions::{Definition, LookupDefinition, ProcessorDefinition},
};
use config::{
    AuthProvider, Destination, Limit, Route, RouteId, ServiceConfig,
    recording_source::ExternalInputs,
};
use std::sync::Arc;

/// The routes built from one configuration file or document, with the inputs that decide whether a
/// later configuration can reuse them.
pub(super) struct BuiltRoutes {
    pub(super) routes: Vec<CheckedRoute>,
    /// The problems that building the routes has found. They are reported again at each reuse.
    pub(super) findings: Findings,
    pub(super) inputs: RouteInputs,
}

/// The defaults and definitions from other sources that a set of routes was built with.
pub(super) struct RouteInputs {
    defaults: DefaultsInEffect,
    services: Uses<ServiceConfig>,
    limits: Uses<Limit>,
    providers: Uses<AuthProvider>,
    apis: Uses<ApiDefinition>,
    queues: Uses<QueueDefinition>,
    processors: Uses<ProcessorDefinition>,
    lookups: Uses<LookupDefinition>,
    /// Whether a limit named `none` exists. If so, `limit = "none"` refers to that limit.
    has_limit_none: bool,
}

#[derive(Clone)]
pub(super) enum DefaultsInEffect {
    None,
    Known(Arc<DefaultsIdentity>),
    /// There is a `[defaults]` table, but it has no comparison key, as when its file has errors.
    /// Routes built with it are not reused.
    Unknown,
}

/// A comparison key for a `[defaults]` table: equal if the same values are at the same source
/// locations. Locations count because routes have them in warnings and inline limits.
#[derive(PartialEq, Eq)]
pub(super) struct DefaultsIdentity {
    pub(super) file: u32,
    /// The text of the file with `[defaults]`, up to the end of that table.
    pub(super) text: Arc<str>,
    pub(super) inputs: ExternalInputs,
}

impl RouteInputs {
    /// Returns the `[defaults]` in effect, and the services, limits and other definitions that
    /// routes have looked up since the last call.
    pub(super) fn take(defaults: &DefaultsInEffect, known: &mut ConfigDefinitions) -> Self {
        Self {
            defaults: defaults.clone(),
            services: known.services.take_uses(),
            limits: known.limits.take_uses(),
            providers: known.providers.take_uses(),
            apis: known.apis.take_uses(),
            queues: known.queues.take_uses(),
            processors: known.processors.take_uses(),
            lookups: known.lookups.take_uses(),
            has_limit_none: known.limits.contains(limit::NONE),
        }
    }
}

impl BuiltRoutes {
    /// Returns the names of the services and limits that these built routes refer to.
    pub(super) fn used_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let RouteInputs {
            services, limits, ..
        } = &self.inputs;
        names(&services.definitions).chain(names(&limits.definitions))
    }

    /// Whether the routes and the definitions they use are free of errors. Only such routes are
    /// kept for reuse.
    pub(super) fn is_complete(&self) -> bool {
        fn are_valid<T>(uses: &Uses<T>) -> bool {
            uses.definitions
                .iter()
                .all(|definition| definition.value.is_some())
        }

        let RouteInputs {
            defaults,
            services,
            limits,
            providers,
            apis,
            queues,
            processors,
            lookups,
            has_limit_none: _,
        } = &self.inputs;

        !self.findings.has_errors()
            && self.routes.iter().all(|checked| checked.route.is_some())
            && !matches!(defaults, DefaultsInEffect::Unknown)
            && are_valid(services)
            && are_valid(limits)
            && are_valid(providers)
            && are_valid(apis)
            && are_valid(queues)
            && are_valid(processors)
            && are_valid(lookups)
    }

    /// Whether these cached routes can be reused in a new configuration: building them again would
    /// give the same routes, apart from references to replaced definitions.
    pub(super) fn fits(
        &self,
        ids: &[RouteId],
        defaults: &DefaultsInEffect,
        known: &ConfigDefinitions,
    ) -> bool {
        let RouteInputs {
            defaults: before,
            services,
            limits,
            providers,
            apis,
            queues,
            processors,
            lookups,
            has_limit_none,
        } = &self.inputs;

        let same_defaults = match (before, defaults) {
            (DefaultsInEffect::None, DefaultsInEffect::None) => true,
            (DefaultsInEffect::Known(before), DefaultsInEffect::Known(now)) => before == now,
            _ => false,
        };

        // A table with several matches has a route for each, all with the same id.
        let drafts = self
            .routes
            .iter()
            .filter_map(|checked| checked.draft.as_ref());
        let built_ids = drafts
            .filter(|draft| draft.matcher.position() == 0)
            .map(|draft| &draft.id);

        // The cached warnings of routes have locations within the tables of an API. So the API has
        // to be the same object: an equal one may stand on other lines.
        let has_same_apis = are_same(apis, &known.apis);

        same_defaults
            && *has_limit_none == known.limits.contains(limit::NONE)
            && built_ids.eq(ids)
            && are_alike(services, &known.services, is_same_for_routes)
            && are_alike(limits, &known.limits, Limit::eq_ignoring_place)
            && are_alike(providers, &known.providers, AuthProvider::eq_ignoring_place)
            && has_same_apis
            && are_same(queues, &known.queues)
            && are_alike(processors, &known.processors, is_same_processor)
            && are_same(lookups, &known.lookups)
    }

    /// Returns these cached routes for reuse in a compatible configuration, pointing at its
    /// services, limits and other definitions.
    pub(super) fn use_again(
        mut self,
        defaults: &DefaultsInEffect,
        known: &mut ConfigDefinitions,
        r: &mut ConfigReader<'_>,
    ) -> Self {
        let RouteInputs {
            services,
            limits,
            providers,
            apis,
            queues,
            processors,
            lookups,
            ..
        } = &mut self.inputs;

        let is_current = are_same(services, &known.services)
            && are_same(limits, &known.limits)
            && are_same(providers, &known.providers);
        if !is_current {
            for checked in &mut self.routes {
                if let Some(route) = &mut checked.route {
                    refer_to_current(route, known);
                }
            }
        }

        known.services.use_again(services);
        known.limits.use_again(limits);
        known.providers.use_again(providers);
        known.apis.use_again(apis);
        known.queues.use_again(queues);
        known.processors.use_again(processors);
        known.lookups.use_again(lookups);
        self.inputs.defaults = defaults.clone();
        self.findings.add_to(r);

        self
    }
}

/// Whether each definition in `uses`, which cached routes were built with, is still in `known`: as
/// the same object, or as one for which `is_alike` holds.
fn are_alike<T>(uses: &Uses<T>, known: &Definitions<T>, is_alike: fn(&T, &T) -> bool) -> bool {
    let are_all_alike = uses.definitions.iter().all(|before| {
        if let Some(now) = known.get(&before.name)
            && now.header_names == before.header_names
            && let (Some(before), Some(now)) = (&before.value, &now.value)
        {
            Arc::ptr_eq(before, now) || is_alike(before, now)
        } else {
            false
        }
    });

    // Routes that use all definitions of a kind also change when one is added. A route without
    // `auth`, for example, takes all providers.
    are_all_alike && (!uses.are_all || names(&uses.definitions).eq(names(&known.all)))
}

fn names<T>(definitions: &[Definition<T>]) -> impl Iterator<Item = &Arc<str>> {
    definitions.iter().map(|definition| &definition.name)
}

/// Whether each definition in `uses` is still in `known` as the very same object.
fn are_same<T>(uses: &Uses<T>, known: &Definitions<T>) -> bool {
    are_alike(uses, known, |_, _| false)
}

/// Whether two services are equal apart from their endpoints. Endpoints change most often, and no
/// check of a single route reads them.
fn is_same_for_routes(a: &ServiceConfig, b: &ServiceConfig) -> bool {
    a.eq_ignoring_place(&ServiceConfig {
        endpoints: a.endpoints.clone(),
        pods: a.pods.clone(),
        discovery: a.discovery.clone(),
        ..b.clone()
    })
}

fn is_same_processor(a: &ProcessorDefinition, b: &ProcessorDefinition) -> bool {
    a.config.eq_ignoring_place(&b.config)
}

/// Points a route at the definitions that have replaced the ones it uses. The route is copied only
/// if any was replaced.
fn refer_to_current(route: &mut Arc<Route>, known: &ConfigDefinitions) {
    if !is_outdated(route, known) {
        return;
    }

    let route = Arc::make_mut(route);
    for service in route.own_services_mut() {
        if let Some(current) = successor(service, service.name.as_str(), &known.services) {
            *service = Arc::clone(current);
        }
    }

    for limit in &mut route.limits {
        if let Some(current) = successor(limit, limit.name.as_str(), &known.limits) {
            *limit = Arc::clone(current);
        }
    }

    for provider in &mut route.providers {
        if let Some(current) = successor(provider, provider.name.as_str(), &known.providers) {
            *provider = Arc::clone(current);
        }
    }

    if let Some(versions) = &mut route.versions {
        for route in &mut versions.routes {
            refer_to_current(route, known);
        }
    }

    if let Some(operations) = &mut route.operations {
        for route in &mut operations.routes {
            refer_to_current(route, known);
        }
    }

    // `make_mut` may copy the rules, so `is_some` first makes sure that there is work to do.
    if let Some(rules) = &mut route.rules
        && rules.body_operations.is_some()
        && let Some(operations) = &mut Arc::make_mut(rules).body_operations
    {
        for route in &mut operations.routes {
            refer_to_current(route, known);
        }
    }
}

fn is_outdated(route: &Route, known: &ConfigDefinitions) -> bool {
    let mut services = route.own_destinations().filter_map(Destination::answering);
    let mut limits = route.limits.iter();
    let mut providers = route.providers.iter();

    services.any(|service| is_replaced(service, service.name.as_str(), &known.services))
        || limits.any(|limit| is_replaced(limit, limit.name.as_str(), &known.limits))
        || providers.any(|provider| is_replaced(provider, provider.name.as_str(), &known.providers))
        || route.inner_routes().any(|route| is_outdated(route, known))
}

fn is_replaced<T>(definition: &Arc<T>, name: &str, known: &Definitions<T>) -> bool {
    successor(definition, name, known).is_some()
}

/// Returns the definition that `name` has in `known`, if that is another object than `definition`.
/// Returns `None` for a limit that is written inline in a route, because `known` does not list it.
fn successor<'k, T>(
    definition: &Arc<T>,
    name: &str,
    known: &'k Definitions<T>,
) -> Option<&'k Arc<T>> {
    known
        .get(name)?
        .value
        .as_ref()
        .filter(|current| !Arc::ptr_eq(current, definition))
}
