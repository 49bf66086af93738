//! Describes the dependencies between configuration documents, so that a changed document need only
//! be checked with the related ones.

use super::{Part, limit, loops};
use crate::bypass::{
    Mark, is_refusal,
    reach::{Target, variants},
};
use config::{ListenerConfig, Route};
use std::{
    collections::HashSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

/// One way in which a document affects others, or depends on them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Link {
    /// The document defines a service or a limit of this name.
    Defines(Arc<str>),
    /// The document refers to a definition of this name.
    Uses(Arc<str>),
    /// The document has a route without an `id`, whose derived id got a number appended because
    /// another route has the same one. This is that id without the number.
    Numbers(Arc<str>),
    /// The configuration document has a service whose endpoints are Kubernetes pods, which needs
    /// `[kubernetes]`.
    HasPods,
    /// The document has a protected route to a server or to files. This is a hash of that target
    /// and of a [`Mark`] of its protection.
    Protects(u64),
    /// The document has a route there that lacks this mark, and so may lead around another.
    Exposes(u64),
    /// A change of the configuration document requires checking all documents. It has something
    /// that is compared with all routes or all definitions of its kind, or that the configuration
    /// keeps in one global list, such as an auth provider or a queue.
    ConcernsAll,
    /// The configuration document has a service that leads back to this gateway, and so perhaps to
    /// any route.
    MayLoop,
}

pub(crate) struct PartLinks {
    pub(crate) links: Vec<Link>,
    /// How many services, limits and routes the document adds to the configuration.
    pub(crate) sizes: [usize; 3],
}

impl Part {
    /// Returns what this document defines for others and uses of them, for incremental updates.
    /// The answer comes from the routes that were built for the last configuration without errors,
    /// and is `None` if those were not kept.
    pub(crate) fn links(&self, listeners: &[Arc<ListenerConfig>]) -> Option<PartLinks> {
        let built = self.built.first()?;
        let services: Vec<_> = self
            .services
            .iter()
            .filter_map(|service| service.value.as_ref())
            .collect();
        let routes: Vec<_> = built
            .routes
            .iter()
            .filter_map(|entry| entry.route.as_ref())
            .collect();

        let mut links = Vec::new();
        links.extend(self.defined_names().cloned().map(Link::Defines));
        links.extend(built.used_names().cloned().map(Link::Uses));
        links.extend(self.services_of_definitions().cloned().map(Link::Uses));
        for base in routes.iter().filter_map(|route| route.numbered_id_base()) {
            links.push(Link::Numbers(base.into()));
        }

        let has_refusal = routes.iter().any(|route| is_refusal(route));
        links.extend(
            routes
                .iter()
                .flat_map(|route| target_links(route, has_refusal, listeners))
                .collect::<HashSet<_>>(),
        );

        if services.iter().any(|service| !service.pods.is_empty()) {
            links.push(Link::HasPods);
        }
        if services
            .iter()
            .any(|service| loops::leads_to_listener(service, listeners))
        {
            links.push(Link::MayLoop);
        }
        if self.has_global_definitions() || routes.iter().any(|route| concerns_all(route)) {
            links.push(Link::ConcernsAll);
        }

        Some(PartLinks {
            links,
            sizes: [self.services.len(), self.limits.len(), routes.len()],
        })
    }

    /// Returns the names of the services and limits.
    fn defined_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let services = self.services.iter().map(|service| &service.name);
        let limits = self.limits.iter().map(|limit| &limit.name);
        services.chain(limits)
    }

    /// Returns the names of the services that queues, processors and lookups call.
    fn services_of_definitions(&self) -> impl Iterator<Item = &Arc<str>> {
        let of_queues = self
            .queues
            .iter()
            .filter_map(|queue| queue.value.as_ref()?.service_name());
        let of_processors = self
            .processors
            .iter()
            .filter_map(|processor| Some(&processor.value.as_ref()?.service.value));
        let of_lookups = self
            .lookups
            .iter()
            .filter_map(|lookup| Some(&lookup.value.as_ref()?.service.value));
        of_queues.chain(of_processors).chain(of_lookups)
    }

    /// Whether a definition can affect documents that do not name it.
    fn has_global_definitions(&self) -> bool {
        // A limit named `none` changes what `limit = "none"` means in every route.
        let has_global_limit = self.limits.iter().any(|definition| {
            let is_for_envoy = definition
                .value
                .as_ref()
                .is_some_and(|limit| limit.envoy.is_some());
            is_for_envoy || &*definition.name == limit::NONE
        });

        has_global_limit
            || !self.providers.is_empty()
            || !self.apis.is_empty()
            || !self.queues.is_empty()
            || !self.processors.is_empty()
            || !self.lookups.is_empty()
            || !self.bans.is_empty()
    }
}

/// With `has_refusal`, another route of the document may keep callers from some paths of this one.
fn target_links(route: &Route, has_refusal: bool, listeners: &[Arc<ListenerConfig>]) -> Vec<Link> {
    let services = route.services();
    let servers = services.iter().flat_map(|service| service.servers());
    let targets = servers
        .map(|(server, _)| Target::Server(server))
        .chain(route.files.as_ref().map(|_| Target::Files));

    let mut links = Vec::new();
    for target in targets {
        for variant in variants(route) {
            let link = |mark| BuildHasherDefault::<DefaultHasher>::new().hash_one((&target, mark));
            let marks =
                Mark::all_for_route(variant, listeners).chain(has_refusal.then_some(Mark::REFUSAL));

            links.extend(marks.map(|mark| Link::Protects(link(mark))));
            links.extend(Mark::lacked_by(variant, listeners).map(|mark| Link::Exposes(link(mark))));
        }
    }

    links
}

/// Whether a route has to be checked against all others: it is a tunnel, redirects to https, has
/// lookups, mirrors writes, has a route for the status of its queued messages, or has operations
/// with settings of their own, whose requests any other route might match first.
fn concerns_all(route: &Route) -> bool {
    route.is_tunnel()
        || !route.lookups().is_empty()
        || route
            .mirrors()
            .iter()
            .any(|it| it.methods.iter().any(|it| !matches!(&**it, "GET" | "HEAD")))
        || route.body_operations().is_some()
        || route.matcher.http_only_hosts.is_some()
        || route
            .enqueue
            .as_ref()
            .is_some_and(|enqueue| enqueue.status_path.is_some())
        || route.inner_routes().any(|inner| {
            inner
                .operation
                .as_ref()
                .is_some_and(|operation| operation.has_settings)
        })
}
