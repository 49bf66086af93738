//! Provides what the translation of Kubernetes objects into configuration needs from a node.

use actors::{
    limiter::{Limiter, LimiterOptions},
    service::pods::{EndpointSlice, ServicePods},
};
use cluster::World;
use config::{
    AuthProvider, CarriedFiles, ConfigSource, Endpoint, EndpointTls, KubernetesServicePort,
    ServiceConfig, catch_panic,
};
use live::{auth::LiveAuthMethod, snapshot::SharedState};
use outbound::{kubernetes::PodWatches, upstream::Upstreams};
use serde_json::Value;
use std::{path::Path, sync::Arc};
use telemetry::metrics::Metrics;
use tls::{SystemRoots, UpstreamTls};
use translate::objects::ObjectHost;

/// The limit on pods for one port of a Service.
const PODS_MAX: usize = 5_000;

pub struct NodeObjectHost {
    world: Arc<dyn World>,
    source: Box<dyn ConfigSource + Send + Sync>,
    roots: SystemRoots,
    /// Whether the real Kubernetes Secrets are known. If not, they are only assumed, and
    /// `try_prepare` checks nothing.
    has_secrets: bool,
}

impl NodeObjectHost {
    pub fn new(
        world: Arc<dyn World>,
        source: Box<dyn ConfigSource + Send + Sync>,
        has_secrets: bool,
    ) -> Self {
        Self {
            world,
            source,
            roots: SystemRoots::default(),
            has_secrets,
        }
    }
}

impl ObjectHost for NodeObjectHost {
    fn source(&self) -> &dyn ConfigSource {
        &*self.source
    }

    /// Checks that services and authentication providers can be prepared. As for a proposed
    /// configuration, this does not affect the running node.
    fn try_prepare(
        &self,
        services: &[Arc<ServiceConfig>],
        providers: &[Arc<AuthProvider>],
        files: &CarriedFiles,
    ) -> Result<(), String> {
        if !self.has_secrets {
            return Ok(());
        }

        let world = &self.world;
        let disk = self.world.disk();
        let wall = self.world.wall_time();
        let read = |path: &Path| files.read(path).unwrap_or_else(|| disk.read(path));
        for service in services
            .iter()
            .filter(|service| service.tls != EndpointTls::default())
        {
            UpstreamTls::load(&service.tls, service.protocol, &self.roots, &read, wall)
                .map_err(|error| error.to_string())?;
        }

        for provider in providers {
            let shared = SharedState {
                upstreams: &Upstreams::default(),
                limiter: &Limiter::new(LimiterOptions {
                    capacity: 1,
                    seed: [0; 16],
                    epoch: world.now(),
                }),
                metrics: &Arc::new(Metrics::new(0)),
                roots: &self.roots,
                world,
                keys: &Arc::default(),
                pods: &PodWatches::new(world.clone()),
                now: world.now(),
                previous: None,
            };
            catch_panic(|| {
                LiveAuthMethod::prepare(provider, None, &shared, None, &read, wall)
                    .map_err(|error| error.to_string())
            })??;
        }

        Ok(())
    }

    fn certificate_names(&self, certificate: &[u8], key: &[u8]) -> Vec<String> {
        tls::certificate_names(certificate, key)
    }

    fn endpoints(&self, service: &Value, slices: &[Value], port: u16) -> Vec<Endpoint> {
        let mut pods = ServicePods::default();
        pods.set_service(Some(service));
        pods.set_slices(
            slices
                .iter()
                .filter_map(|slice| EndpointSlice::read(slice).ok()),
        );

        let found = pods.find_up_to(
            PODS_MAX,
            &KubernetesServicePort::Number(port),
            config::AddressFamily::Auto,
            &Default::default(),
        );

        let endpoint = |pod: actors::service::pods::FoundPod| Endpoint {
            zone: pod.zone,
            drain: pod.is_ending,
            ..Endpoint::new(
                false,
                pod.address.ip().to_string().into(),
                pod.address.port(),
            )
        };

        found
            .unwrap_or_default()
            .pods
            .into_iter()
            .map(endpoint)
            .collect()
    }
}
