//! Decides whether a request is refused because the node cannot serve a configuration document as
//! it is currently written.

use super::live_route::LiveLimit;
use actors::limiter::Limiter;
use arc_swap::ArcSwapOption;
use config::{
    GatewayConfig, HeldState, ListenerConfig, NewerProtection, Route, RoutingRequest, RoutingTable,
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

/// The access restrictions in the cluster's newest configuration documents, while this node cannot
/// serve those and still serves older ones. This state outlives configuration snapshots, because a
/// change that the node cannot serve creates no snapshot.
#[derive(Default)]
struct Newer {
    is_set: AtomicBool,
    protection: ArcSwapOption<NewerProtection>,
}

pub struct ClosedRoutes {
    has_held_documents: bool,
    newer: Arc<Newer>,
    /// All quotas, while a document is closed. The limiter forgets the counts of one that nothing
    /// uses, and a closed document lacks the operations, versions and queues that may use it.
    pub(super) quotas: Vec<LiveLimit>,
}

impl ClosedRoutes {
    pub(super) fn prepare(
        gateway: &GatewayConfig,
        previous: Option<&Self>,
        limiter: &Limiter,
    ) -> Self {
        let mut held = gateway.held.documents.values();
        let has_closed_document = held.any(|held| held.state == HeldState::Closed);
        let quotas = gateway
            .limits
            .iter()
            .filter(|limit| has_closed_document && limit.quota.is_some() && limit.envoy.is_none())
            .map(|limit| LiveLimit::prepare(limit, limiter));

        Self {
            quotas: quotas.collect(),
            has_held_documents: !gateway.held.is_empty(),
            newer: previous
                .map(|previous| previous.newer.clone())
                .unwrap_or_default(),
        }
    }

    #[inline(always)]
    pub fn are_possible(&self) -> bool {
        self.has_held_documents || self.has_newer()
    }

    /// Whether the node serves an older version of a document than the cluster stores.
    #[inline(always)]
    pub fn has_newer(&self) -> bool {
        self.newer.is_set.load(Relaxed)
    }

    /// Whether the request has to be refused on this route, because the node cannot serve a
    /// configuration document as it is currently written.
    #[cold]
    pub fn refuse_request(
        &self,
        gateway: &GatewayConfig,
        route: &Route,
        request: &RoutingRequest<'_>,
        (listener, server_name): (&ListenerConfig, &str),
    ) -> bool {
        self.refuse(gateway, route, |table| {
            let tunnel = table.find_tunnel(listener, server_name);
            tunnel.or_else(|| table.find(request, &mut ()))
        })
    }

    /// The same for a request or a connection, which `find` looks up in the current documents.
    #[cold]
    pub fn refuse(
        &self,
        gateway: &GatewayConfig,
        route: &Route,
        find: impl FnOnce(&RoutingTable) -> Option<&Arc<Route>>,
    ) -> bool {
        gateway.held.closes(route)
            || self
                .newer
                .protection
                .load()
                .as_ref()
                .is_some_and(|newer| newer.closes(route, find))
    }

    /// Whether the node has routes and all of them refuse requests, because the node cannot serve
    /// their configuration as it is written.
    pub fn are_all(&self, gateway: &GatewayConfig) -> bool {
        let are_closed = self.has_held_documents
            && gateway
                .routes
                .iter()
                .all(|route| gateway.held.closes(route));

        are_closed
            || self
                .newer
                .protection
                .load()
                .as_ref()
                .is_some_and(|newer| newer.closes_all())
    }

    pub fn set_newer(&self, protection: Option<Arc<NewerProtection>>) {
        let is_set = protection.is_some();
        self.newer.protection.store(protection);
        self.newer.is_set.store(is_set, Relaxed);
    }
}
