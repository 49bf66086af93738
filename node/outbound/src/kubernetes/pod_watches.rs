//! Watches the pods of Kubernetes Services. Each Service has one watch, however many
//! `[service.NAME]` sections use its pods as endpoints.

use super::{
    ApiServer, outage_log::OutageLog, service_changes::ServiceReads, service_watch::ServiceWatch,
};
use actors::service::pods::ServicePods;
use cluster::{BoxFuture, World, lock};
use config::{GatewayConfig, KubernetesConfig, KubernetesService, KubernetesServicePort};
use futures_util::future::join_all;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use telemetry::problems::{FoundProblems, ProblemKind};
use tokio::{sync::watch, task::JoinHandle, time::timeout};

/// How long a start or a reload waits for the pods of new Services. Without them, their requests
/// would be refused in the meantime.
const FIRST_PODS: Duration = Duration::from_secs(5);

pub struct PodWatches {
    world: Arc<dyn World>,
    watches: Mutex<HashMap<WatchedService, PodWatch>>,
    outages: Arc<OutageLog>,
}

type WatchedService = (KubernetesConfig, KubernetesService);

struct PodWatch {
    pods: watch::Receiver<Option<Arc<ServicePods>>>,
    reads: Arc<ServiceReads>,
    task: JoinHandle<()>,
}

impl Drop for PodWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PodWatches {
    pub(crate) fn report_problems(&self, found: &mut FoundProblems) {
        for service in self.outages.unwatched() {
            found.add(
                ProblemKind::KubernetesFailing,
                service,
                "cannot watch the Service's pods; see the node's log for the cause",
            );
        }
    }

    pub fn new(world: Arc<dyn World>) -> Self {
        Self {
            outages: Arc::new(OutageLog::new(world.log().clone())),
            world,
            watches: Mutex::default(),
        }
    }

    /// Watches the Kubernetes Services that this configuration names, and waits a while until the
    /// pods of new ones are known. Existing watches continue, because their configuration is still
    /// live.
    pub async fn begin(&self, gateway: &GatewayConfig) {
        let Some(api) = &gateway.kubernetes else {
            return;
        };

        let new: Vec<_> = {
            let mut watches = self.lock();
            let mut new = Vec::new();
            for (service, ports) in wanted_ports(gateway) {
                let key = (api.clone(), service.clone());
                if let Some(watch) = watches.get(&key).filter(|watch| !watch.task.is_finished()) {
                    watch.reads.set_wanted(ports);
                    watch
                        .reads
                        .read_if_a_port_is_missing(watch.pods.borrow().as_deref());
                    continue;
                }

                // What another API server has said of the Service counts until this one answers.
                let known = watches
                    .iter()
                    .find(|((_, other), _)| other == service)
                    .and_then(|(_, watch)| watch.pods.borrow().clone());
                let watch = self.start(&key, known, Arc::default());
                watch.reads.set_wanted(ports);
                new.push(watch.pods.clone());
                watches.insert(key, watch);
            }

            new
        };

        let is_known = |pods: &Option<Arc<ServicePods>>| {
            pods.as_ref()
                .is_some_and(|pods| pods.last_error().is_none())
        };
        let answered = join_all(
            new.into_iter()
                .map(|mut pods| async move { drop(pods.wait_for(is_known).await) }),
        );

        // What is unknown by then arrives later.
        let _ = timeout(FIRST_PODS, answered).await;
    }

    /// Stops watching the pods of Kubernetes Services that the configuration does not name.
    pub fn retain(&self, gateway: &GatewayConfig) {
        let is_wanted = |(api, service): &WatchedService| {
            gateway.kubernetes.as_ref() == Some(api) && wanted(gateway).any(|it| it == service)
        };

        self.lock().retain(|watched, _| {
            let kept = is_wanted(watched);
            if !kept {
                self.outages.forget(&watched.1);
            }
            kept
        });
    }

    /// What is known of the pods of a Service. `None` before the first response.
    pub fn known(
        &self,
        gateway: &GatewayConfig,
        service: &KubernetesService,
    ) -> Option<Arc<ServicePods>> {
        let key = (gateway.kubernetes.clone()?, service.clone());
        self.lock().get(&key)?.pods.borrow().clone()
    }

    /// Waits until the Service's pods differ from `known`. Returns `None` if the Service is not
    /// followed, or not any more.
    pub fn next(
        &self,
        gateway: &GatewayConfig,
        service: &KubernetesService,
        known: Option<Arc<ServicePods>>,
    ) -> BoxFuture<'static, Option<Arc<ServicePods>>> {
        let pods = gateway.kubernetes.clone().and_then(|api| {
            let key = (api, service.clone());
            let mut watches = self.lock();
            let watch = watches.get_mut(&key)?;
            if watch.task.is_finished() {
                // It only ends if it panics.
                let known = watch.pods.borrow().clone();
                *watch = self.start(&key, known, watch.reads.clone());
            }

            Some(watch.pods.clone())
        });

        Box::pin(async move {
            let mut pods = pods?;
            let changed = pods
                .wait_for(|pods| pods.is_some() && *pods != known)
                .await
                .ok()?;
            changed.clone()
        })
    }

    fn start(
        &self,
        (api, service): &WatchedService,
        known: Option<Arc<ServicePods>>,
        reads: Arc<ServiceReads>,
    ) -> PodWatch {
        let (sender, pods) = watch::channel(known);
        let watch = ServiceWatch::new(
            self.world.clone(),
            ApiServer::from(api),
            service.clone(),
            sender,
            self.outages.clone(),
            reads.clone(),
        );

        PodWatch {
            pods,
            reads,
            task: tokio::spawn(watch.run()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<WatchedService, PodWatch>> {
        lock(&self.watches)
    }
}

fn wanted(gateway: &GatewayConfig) -> impl Iterator<Item = &KubernetesService> {
    gateway
        .services
        .iter()
        .flat_map(|service| &service.pods)
        .map(|pods| &pods.service)
}

fn wanted_ports(
    gateway: &GatewayConfig,
) -> BTreeMap<&KubernetesService, Vec<KubernetesServicePort>> {
    let mut ports: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for pods in gateway.services.iter().flat_map(|service| &service.pods) {
        ports
            .entry(&pods.service)
            .or_default()
            .push(pods.port.clone());
    }

    ports
}
