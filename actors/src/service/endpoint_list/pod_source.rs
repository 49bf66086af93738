//! Turns the pods of one Kubernetes Service into endpoints.

use super::LocatedEndpoint;
use crate::service::{
    discovery::DiscoveryState,
    pods::{FoundPod, FoundPods, ServicePods},
};
use config::{AddressFamily, Endpoint, PodEndpoints};
use std::{sync::Arc, time::Instant};

#[derive(Debug)]
pub(super) struct PodSource {
    written: PodEndpoints,
    /// The Service and its namespace, as operators see them.
    name: Arc<str>,
    family: AddressFamily,
    /// The Kubernetes Service's pods; `None` until the API server has answered.
    known: Option<Arc<ServicePods>>,
    endpoints: Vec<LocatedEndpoint>,
    /// How many pods there are, also beyond those that are used.
    all: usize,
    /// Since when, and why, the Kubernetes Service has had no pods that can be endpoints.
    empty: (Instant, Arc<str>),
}

impl PodSource {
    pub(super) fn new(written: &PodEndpoints, family: AddressFamily, now: Instant) -> Self {
        Self {
            written: written.clone(),
            name: written.service.to_string().into(),
            family,
            known: None,
            endpoints: Vec::new(),
            all: 0,
            empty: (now, "".into()),
        }
    }

    pub(super) fn written(&self) -> &PodEndpoints {
        &self.written
    }

    pub(super) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(super) fn known(&self) -> Option<&Arc<ServicePods>> {
        self.known.as_ref()
    }

    pub(super) fn endpoints(&self) -> &[LocatedEndpoint] {
        &self.endpoints
    }

    /// Updates the endpoints from a Service's pods. Returns the number of pods if it has just
    /// exceeded the limit.
    pub(super) fn observe(&mut self, pods: Arc<ServicePods>, now: Instant) -> Option<usize> {
        let used = self
            .endpoints
            .iter()
            .filter_map(|located| located.address)
            .collect();
        let found = pods.find(&self.written.port, self.family, &used);
        self.known = Some(pods);

        let FoundPods { pods, all } = match found {
            Ok(found) => found,
            Err(why) => {
                let since = if self.endpoints.is_empty() {
                    self.empty.0
                } else {
                    now
                };
                self.empty = (since, why);
                FoundPods::default()
            }
        };

        let had_too_many = self.all > self.endpoints.len();
        self.endpoints = pods.into_iter().map(|pod| self.endpoint(pod)).collect();
        self.all = all;

        (all > self.endpoints.len() && !had_too_many).then_some(all)
    }

    pub(super) fn state(&self) -> DiscoveryState {
        let Some(known) = &self.known else {
            return DiscoveryState::Unknown;
        };

        match (known.last_error().cloned(), &self.empty) {
            (Some((since, why)), _) if !self.endpoints.is_empty() => {
                DiscoveryState::Stale { since, why }
            }
            (None, _) if !self.endpoints.is_empty() => DiscoveryState::Fresh,
            (Some((since, why)), _) => DiscoveryState::Empty { since, why },
            (None, (since, why)) => DiscoveryState::Empty {
                since: *since,
                why: Arc::clone(why),
            },
        }
    }

    /// Converts a pod to an endpoint. Its host is the Service's DNS name, which is what
    /// certificates of pods have.
    fn endpoint(&self, pod: FoundPod) -> LocatedEndpoint {
        let PodEndpoints {
            service,
            tls,
            weight,
            region,
            zone,
            priority,
            drain,
            ..
        } = &self.written;
        let endpoint = Endpoint {
            weight: *weight,
            region: region.clone(),
            zone: zone.clone().or(pod.zone),
            priority: *priority,
            drain: *drain || pod.is_ending,
            ..Endpoint::new(*tls, format!("{service}.svc").into(), pod.address.port())
        };

        LocatedEndpoint {
            endpoint,
            address: Some(pod.address),
            fallback_address: None,
        }
    }
}
