//! Detects changes to a Kubernetes Service object. Watching its EndpointSlices is not enough,
//! because they do not change when a Service port gets a new number.
//!
//! This module only signals that the Service has to be fetched again. The fetch happens in a single
//! place, so that an older state never overwrites a newer one. While the Service cannot be watched,
//! it is fetched every [`POLL`] for as long as it lacks a configured port.

use super::{
    ApiError, Collection, KubernetesApi, ListPage, SILENCE_MAX, STABLE, WatchEvent,
    outage_log::OutageLog, service_watch::WATCH_DURATION,
};
use actors::service::pods::ServicePods;
use arc_swap::ArcSwap;
use cluster::{World, backoff::backoff};
use config::{KubernetesService, KubernetesServicePort};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

/// The page size of the list request for one Kubernetes Service. Its selector matches at most one
/// object.
const PAGE: usize = 1;

const POLL: Duration = Duration::from_secs(2);

const RETRY_WAIT_MIN: Duration = Duration::from_millis(500);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(10);

/// The longest backoff while the node lacks the permission to watch a Service. Each attempt is a
/// line in the audit log of Kubernetes.
const FORBIDDEN_WAIT_MAX: Duration = Duration::from_secs(300);

/// After this many refusals in a row, the node assumes that it lacks the permission to watch the
/// Service. An API server that has just started refuses everything for a moment.
const REFUSALS_MAX: u32 = 3;

/// Signals when a Kubernetes Service has to be fetched again from the API server.
#[derive(Default)]
pub(super) struct ServiceReads {
    /// The ports of the Kubernetes Service that the configuration names.
    wanted: ArcSwap<Vec<KubernetesServicePort>>,
    due: Notify,
}

impl ServiceReads {
    pub(super) fn set_wanted(&self, ports: Vec<KubernetesServicePort>) {
        self.wanted.store(Arc::new(ports));
    }

    pub(super) fn read_if_a_port_is_missing(&self, known: Option<&ServicePods>) {
        if known.is_some_and(|pods| self.wanted.load().iter().any(|port| pods.lacks_port(port))) {
            self.due.notify_one();
        }
    }

    pub(super) async fn until_due(&self) {
        self.due.notified().await;
    }
}

pub(super) struct ServiceChanges {
    pub(super) world: Arc<dyn World>,
    pub(super) api: Arc<KubernetesApi>,
    pub(super) service: KubernetesService,
    pub(super) pods: watch::Receiver<Option<Arc<ServicePods>>>,
    pub(super) reads: Arc<ServiceReads>,
    pub(super) outages: Arc<OutageLog>,
}

impl ServiceChanges {
    pub(super) async fn run(self) -> ! {
        let (mut failures, mut refusals) = (0, 0);
        loop {
            let begun = self.world.now();
            let is_forbidden = self.watch().await.is_err_and(|error| error.is_forbidden());
            failures = if self.world.now().saturating_duration_since(begun) >= STABLE {
                0
            } else {
                failures + 1
            };

            // An account that may not read the pods either has been reported for that.
            let has_pods = self
                .pods
                .borrow()
                .as_ref()
                .is_some_and(|pods| pods.last_error().is_none());
            refusals = if is_forbidden && has_pods {
                refusals + 1
            } else {
                0
            };

            if refusals == REFUSALS_MAX {
                self.outages.advise_watch(&self.service);
            }

            if failures > 0 {
                let longest = if refusals >= REFUSALS_MAX {
                    FORBIDDEN_WAIT_MAX
                } else {
                    RETRY_WAIT_MAX
                };

                let _ = timeout(
                    backoff(failures, self.world.random_u64(), RETRY_WAIT_MIN, longest),
                    self.poll(),
                )
                .await;
            }
        }
    }

    /// Watches the Service for changes. The resource version comes from a list: that of the Service
    /// itself may be too old, and API servers with an older etcd refuse a watch without one.
    async fn watch(&self) -> Result<(), ApiError> {
        let KubernetesService { namespace, name } = &self.service;
        let service = Collection {
            path: format!("/api/v1/namespaces/{namespace}/services"),
            selector: Some(format!("fieldSelector=metadata.name%3D{name}")),
            only_metadata: false,
        };
        let list = ListPage::read(self.api.get(&service.page_target(PAGE, None)).await?)?;
        let mut events = self
            .api
            .watch(&service, &list.version, WATCH_DURATION)
            .await?;

        // It may have changed between two watches.
        self.reads.due.notify_one();
        while let Some(event) = events.next(SILENCE_MAX).await? {
            if !matches!(event, WatchEvent::Bookmark) {
                self.reads.due.notify_one();
            }
        }

        Ok(())
    }

    async fn poll(&self) -> ! {
        loop {
            self.reads
                .read_if_a_port_is_missing(self.pods.borrow().as_deref());
            sleep(POLL).await;
        }
    }
}
