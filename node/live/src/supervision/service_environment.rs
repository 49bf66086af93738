//! The operations that the node offers to a service's actor (background task): resolving DNS names,
//! watching Kubernetes pods, and publishing the discovered endpoints.

use super::Supervision;
use actors::service::{
    ServiceEnvironment,
    discovery::{DnsQuery, DnsResponse},
    endpoint_list::LocatedEndpoint,
    pods::ServicePods,
};
use cluster::{BoxFuture, log, offload};
use config::{KubernetesService, ServiceConfig};
use std::sync::{Arc, Weak};

pub(super) struct NodeServiceEnvironment {
    /// The node's supervision tree of actors. The reference is weak, because the tree holds the
    /// actor that owns this value.
    supervision: Weak<Supervision>,
}

impl NodeServiceEnvironment {
    pub(super) fn new(supervision: &Arc<Supervision>) -> Arc<Self> {
        Arc::new(Self {
            supervision: Arc::downgrade(supervision),
        })
    }
}

impl ServiceEnvironment for NodeServiceEnvironment {
    fn lookup(&self, question: DnsQuery) -> BoxFuture<'static, DnsResponse> {
        let resolver = self.supervision.upgrade().map(|supervision| {
            (
                supervision.outbound.world.clone(),
                supervision.outbound.upstreams.name_servers.get(),
            )
        });

        Box::pin(async move {
            match resolver {
                Some((world, servers)) => cluster::lookup(&*world, &servers, &question).await,
                None => DnsResponse::Failed("node has shut down".into()),
            }
        })
    }

    fn known_pods(&self, service: &KubernetesService) -> Option<Arc<ServicePods>> {
        let supervision = self.supervision.upgrade()?;
        supervision
            .outbound
            .pods
            .known(&supervision.snapshot.load().gateway, service)
    }

    fn next_pods(
        &self,
        service: &KubernetesService,
        known: Option<Arc<ServicePods>>,
    ) -> BoxFuture<'static, Option<Arc<ServicePods>>> {
        match self.supervision.upgrade() {
            Some(supervision) => {
                supervision
                    .outbound
                    .pods
                    .next(&supervision.snapshot.load().gateway, service, known)
            }
            None => Box::pin(std::future::ready(None)),
        }
    }

    fn publish(
        &self,
        service: Arc<ServiceConfig>,
        endpoints: Arc<[LocatedEndpoint]>,
    ) -> BoxFuture<'static, ()> {
        let supervision = self.supervision.upgrade();
        Box::pin(async move {
            let Some(supervision) = supervision else {
                return;
            };
            let world = supervision.outbound.world.clone();

            // This waits for a reload that is being applied, and building a hash ring takes long:
            // too long for a thread that serves.
            offload(&*world, move || {
                supervision.log_unsupervised(&supervision.publish(&service, endpoints))
            })
            .await;
        })
    }

    fn node_count(&self, service: &str) -> u32 {
        let Some(cluster) = self
            .supervision
            .upgrade()
            .and_then(|supervision| supervision.cluster.clone())
        else {
            return 1;
        };

        let view = cluster.view();
        let neighbours = view
            .for_region(&view.region)
            .filter(|member| member.is_alive());
        let first = neighbours.max_by_key(|member| {
            cluster::stable_hash(&[service.as_bytes(), member.name.as_bytes()])
        });

        if first.is_none_or(|first| first.name == view.me) {
            1
        } else {
            u32::try_from(view.alive().count()).unwrap_or(u32::MAX)
        }
    }

    fn warn_too_many_addresses(&self, name: &str, found: usize, used: usize) {
        let Some(supervision) = self.supervision.upgrade() else {
            return;
        };
        log!(
            supervision.outbound.world.log(),
            Warn,
            Dns,
            "{name} resolved to {found} addresses or targets; using only {used}"
        );
    }
}
