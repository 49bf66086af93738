//! Tracks the pods of one Kubernetes Service: lists its EndpointSlices, and then watches them for
//! changes.

use super::{
    ApiError, ApiServer, Collection, KubernetesApi, ListPage, SILENCE_MAX, STABLE, WatchEvent,
    outage_log::{OutageLog, OutageScope},
    service_changes::{ServiceChanges, ServiceReads},
};
use actors::service::pods::{EndpointSlice, SLICES_MAX, ServicePods};
use cluster::{World, backoff::backoff, log};
use config::KubernetesService;
use futures_util::future::join;
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::sleep};

/// The number of EndpointSlices in one page of a list. Each has up to 1,000 pods, and usually 100.
const PAGE: usize = 20;

/// After this time the API server ends a watch. Then everything is read again.
pub(super) const WATCH_DURATION: Duration = Duration::from_secs(300);

/// The duration of a watch for a Kubernetes Service that does not exist, whose creation may change
/// no EndpointSlice.
const MISSING_WATCH_DURATION: Duration = Duration::from_secs(15);

const RETRY_WAIT_MIN: Duration = Duration::from_millis(200);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) struct ServiceWatch {
    world: Arc<dyn World>,
    api: Arc<KubernetesApi>,
    service: KubernetesService,
    pods: watch::Sender<Option<Arc<ServicePods>>>,
    outages: Arc<OutageLog>,
    reads: Arc<ServiceReads>,
    /// Whether an EndpointSlice that cannot be used has been logged. Only the first one is.
    has_warned: bool,
}

impl ServiceWatch {
    pub(super) fn new(
        world: Arc<dyn World>,
        server: ApiServer,
        service: KubernetesService,
        pods: watch::Sender<Option<Arc<ServicePods>>>,
        outages: Arc<OutageLog>,
        reads: Arc<ServiceReads>,
    ) -> Self {
        let api = Arc::new(KubernetesApi::new(world.clone(), server));
        Self {
            world,
            api,
            service,
            pods,
            outages,
            reads,
            has_warned: false,
        }
    }

    /// Follows the Service and its EndpointSlices until the task is aborted.
    pub(super) async fn run(mut self) {
        let changes = ServiceChanges {
            world: self.world.clone(),
            api: self.api.clone(),
            service: self.service.clone(),
            pods: self.pods.subscribe(),
            reads: self.reads.clone(),
            outages: self.outages.clone(),
        };
        join(self.follow_slices(), changes.run()).await;
    }

    pub(super) async fn follow_slices(&mut self) {
        let mut failures = 0;
        loop {
            let begun = self.world.now();
            let done = match self.list().await {
                Ok(version) => self.follow(&version).await,
                Err(error) => Err(error),
            };

            match done {
                Ok(()) if self.world.now().saturating_duration_since(begun) >= STABLE => {
                    failures = 0
                }
                Ok(()) => failures += 1,
                Err(error) => {
                    failures += 1;
                    self.report(&error);
                }
            }

            if failures > 0 {
                sleep(backoff(
                    failures,
                    self.world.random_u64(),
                    RETRY_WAIT_MIN,
                    RETRY_WAIT_MAX,
                ))
                .await;
            }
        }
    }

    /// Fetches the Kubernetes Service and its EndpointSlices, and returns the resource version of
    /// the list of slices.
    async fn list(&mut self) -> Result<String, ApiError> {
        let service = self.read_service().await?;
        let mut slices = Vec::new();
        let mut next = None;
        let version = loop {
            let page = ListPage::read(
                self.api
                    .get(&self.slices().page_target(PAGE, next.as_deref()))
                    .await?,
            )?;
            slices.extend(page.items.iter().filter_map(|slice| self.read_slice(slice)));
            if page.next.is_none() || slices.len() >= SLICES_MAX {
                break page.version;
            }
            next = page.next;
        };

        self.change(|pods| {
            pods.set_service(service.as_ref());
            pods.set_slices(slices);
        });

        Ok(version)
    }

    /// Applies the changes since `version` until the watch ends. Fails if it cannot be opened, or
    /// reports an error.
    async fn follow(&mut self, version: &str) -> Result<(), ApiError> {
        let exists = self
            .pods
            .borrow()
            .as_ref()
            .is_some_and(|pods| pods.exists());
        let duration = if exists {
            WATCH_DURATION
        } else {
            MISSING_WATCH_DURATION
        };

        let mut events = match self.api.watch(&self.slices(), version, duration).await {
            Err(error) if error.is_too_old() => return Ok(()),
            opened => opened?,
        };

        // Not after the list: an account that may list but not watch would be reported again with
        // each attempt.
        self.change(ServicePods::clear_error);
        self.report_existence();
        let mut heard = self.world.now();
        loop {
            let patience =
                SILENCE_MAX.saturating_sub(self.world.now().saturating_duration_since(heard));
            let event = tokio::select! {
                biased;
                event = events.next(patience) => event,
                () = self.reads.until_due() => {
                    self.update_service().await?;
                    continue;
                }
            };

            heard = self.world.now();
            match event {
                Ok(Some(WatchEvent::Present(slice))) => {
                    if let Some(read) = self.read_slice(&slice) {
                        self.change(|pods| pods.set_slice(read));
                    }
                }
                Ok(Some(WatchEvent::Deleted(slice))) => {
                    self.change(|pods| {
                        pods.remove_slice(slice["metadata"]["name"].as_str().unwrap_or_default())
                    });
                }
                Ok(Some(WatchEvent::Bookmark)) => {}
                // The next list shows whether the API server is away.
                Ok(None) | Err(ApiError::Http(_)) => return Ok(()),
                Err(error) => {
                    return if error.is_too_old() {
                        Ok(())
                    } else {
                        Err(error)
                    };
                }
            }

            let is_outdated = self
                .pods
                .borrow()
                .as_ref()
                .is_some_and(|pods| pods.is_service_outdated());
            if is_outdated {
                self.update_service().await?;
            }
        }
    }

    async fn update_service(&self) -> Result<(), ApiError> {
        let service = self.read_service().await?;
        self.change(|pods| pods.set_service(service.as_ref()));
        self.report_existence();
        Ok(())
    }

    /// Fetches the Service from the API server. Returns `None` if there is no such Service.
    async fn read_service(&self) -> Result<Option<Value>, ApiError> {
        let KubernetesService { namespace, name } = &self.service;
        let read = self
            .api
            .get(&format!("/api/v1/namespaces/{namespace}/services/{name}"))
            .await;
        match read {
            Err(error) if error.is_not_found() => Ok(None),
            read => read.map(Some),
        }
    }

    fn slices(&self) -> Collection {
        let KubernetesService { namespace, name } = &self.service;
        Collection {
            path: format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"),
            selector: Some(format!(
                "labelSelector=kubernetes.io%2Fservice-name%3D{name}"
            )),
            only_metadata: false,
        }
    }

    fn read_slice(&mut self, slice: &Value) -> Option<EndpointSlice> {
        let read = EndpointSlice::read(slice);
        if let Err(why) = &read
            && !std::mem::replace(&mut self.has_warned, true)
        {
            log!(
                self.world.log(),
                Warn,
                Kubernetes,
                "ignored some endpoints of {}: {why}",
                self.service
            );
        }

        read.ok()
    }

    /// Applies a change to the known pods, and publishes them if they differ from before.
    fn change(&self, change: impl FnOnce(&mut ServicePods)) {
        let before = self.pods.borrow().clone();
        let mut pods = before.as_deref().cloned().unwrap_or_default();
        change(&mut pods);
        if before.as_deref() != Some(&pods) {
            self.pods.send_replace(Some(Arc::new(pods)));
        }
    }

    fn report(&self, error: &ApiError) {
        let why = error.to_string();
        let now = self.world.now();
        self.change(|pods| pods.set_error(&why, now));

        let scope = if error.is_forbidden() {
            OutageScope::Service
        } else {
            OutageScope::Server
        };
        self.outages.fail(&self.service, scope, &why);
    }

    fn report_existence(&self) {
        if self
            .pods
            .borrow()
            .as_ref()
            .is_some_and(|pods| pods.exists())
        {
            self.outages.recover(&self.service);
        } else {
            self.outages.miss(&self.service);
        }
    }
}
