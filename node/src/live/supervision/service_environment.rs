//! What the actor of a service may do to the node: look up names, follow pods, and publish the endpoints that it finds.

use super::log_unsupervised;
use crate::{node::Node, telemetry::log};
use actors::{
    limiter::ClusterHandle as _,
    service::{
        ServiceEnvironment,
        discovery::{DnsQuery, DnsResponse},
        endpoint_list::LocatedEndpoint,
        pods::ServicePods,
    },
};
use cluster::{BoxFuture, offload};
use config::{KubernetesService, ServiceConfig};
use std::sync::{Arc, Weak};

pub(super) struct NodeServiceEnvironment {
    /// Weak, because the node holds the actor.
    node: Weak<Node>,
}

impl NodeServiceEnvironment {
    pub(super) fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self { node: Arc::downgrade(node) })
    }
}

impl ServiceEnvironment for NodeServiceEnvironment {
    fn lookup(&self, question: DnsQuery) -> BoxFuture<'static, DnsResponse> {
        let resolver = self.node.upgrade().map(|node| (node.world.clone(), node.upstreams.name_servers.get()));
        Box::pin(async move {
            match resolver {
                Some((world, servers)) => world.lookup(&servers, &question).await,
                None => DnsResponse::Failed("the node has ended".into()),
            }
        })
    }

    fn known_pods(&self, service: &KubernetesService) -> Option<Arc<ServicePods>> {
        let node = self.node.upgrade()?;
        node.pods.known(&node.snapshot.load().gateway, service)
    }

    fn next_pods(&self, service: &KubernetesService, known: Option<Arc<ServicePods>>) -> BoxFuture<'static, Option<Arc<ServicePods>>> {
        match self.node.upgrade() {
            Some(node) => node.pods.next(&node.snapshot.load().gateway, service, known),
            None => Box::pin(std::future::ready(None)),
        }
    }

    fn publish(&self, service: Arc<ServiceConfig>, endpoints: Arc<[LocatedEndpoint]>) -> BoxFuture<'static, ()> {
        let node = self.node.upgrade();
        Box::pin(async move {
            let Some(node) = node else { return };
            let world = node.world.clone();
            // This waits for a reload that is being applied, and building a hash ring takes long: too long for a thread that serves.
            offload(&*world, move || log_unsupervised(&node.supervision.publish(&node, &service, endpoints))).await;
        })
    }

    fn node_count(&self) -> u32 {
        let cluster_node = self.node.upgrade().and_then(|node| node.cluster_node.clone());
        cluster_node.map_or(1, |node| u32::try_from(node.view().alive().count()).unwrap_or(u32::MAX))
    }

    fn warn_too_many_addresses(&self, name: &str, found: usize, used: usize) {
        log::write_line(format_args!("discovery: {name} has {found} addresses or targets, of which {used} are used"));
    }
}
