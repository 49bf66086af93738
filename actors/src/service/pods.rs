//! Determines the endpoints behind a Kubernetes Service from the objects that the API server
//! returns.
//!
//! A Service's EndpointSlices list its pods, and their ports by name. The Service object maps its
//! own ports to these names. [`ServicePods`] is a snapshot of both, shared by everything that
//! refers to the Service.
//!
//! An empty list from the API server removes the endpoints: unlike an empty DNS response, it can be
//! trusted. If the API server cannot be reached, or refuses to answer, the last known pods stay in
//! use.

mod endpoint_slice;

pub use self::endpoint_slice::{EndpointSlice, InvalidSlice};

use self::endpoint_slice::SliceFamily;
use super::discovery::ADDRESSES_MAX;
use config::{AddressFamily, KubernetesServicePort};
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashSet},
    net::SocketAddr,
    sync::Arc,
    time::Instant,
};

/// Most EndpointSlices that are kept of one Service. Kubernetes writes 100 pods into each.
pub const SLICES_MAX: usize = 256;

/// A snapshot of a Kubernetes Service: its ports and its EndpointSlices.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServicePods {
    /// Whether the Service exists. Its slices may outlive it for a moment.
    exists: bool,
    /// The Service's TCP ports as last read, kept also if the Service is gone.
    ports: Arc<[ServicePort]>,
    /// The Service's EndpointSlices, by name.
    slices: BTreeMap<Arc<str>, Arc<EndpointSlice>>,
    /// Since when and why the API server cannot be reached or refuses to answer.
    last_error: Option<(Instant, Arc<str>)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct ServicePort {
    number: u16,
    /// The port's name. It may be empty if the Service has only one port.
    name: Arc<str>,
}

/// A pod that gets requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundPod {
    pub address: SocketAddr,
    pub zone: Option<Arc<str>>,
    /// Whether the pod is terminating, and gets new requests only if there is no other.
    pub is_ending: bool,
}

/// The pods behind one port.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FoundPods {
    /// The pods in use, sorted by address.
    pub pods: Vec<FoundPod>,
    /// The number of pods found, including those beyond the [`ADDRESSES_MAX`] that are used.
    pub all: usize,
}

impl ServicePods {
    /// Stores the ports of the Kubernetes Service, or with `None` notes that it does not exist.
    pub fn set_service(&mut self, service: Option<&Value>) {
        self.exists = service.is_some();
        if let Some(service) = service {
            self.ports = read_ports(service).into();
        }
    }

    /// Replaces all slices by those of a complete list.
    pub fn set_slices(&mut self, slices: impl IntoIterator<Item = EndpointSlice>) {
        self.slices.clear();
        for slice in slices {
            self.set_slice(slice);
        }
    }

    /// Adds a new EndpointSlice, or replaces one that has changed.
    pub fn set_slice(&mut self, slice: EndpointSlice) {
        if self.slices.len() < SLICES_MAX || self.slices.contains_key(&slice.name) {
            self.slices.insert(Arc::clone(&slice.name), Arc::new(slice));
        }
    }

    pub fn remove_slice(&mut self, name: &str) {
        self.slices.remove(name);
    }

    /// Records why the API server gives no updates. The known pods stay in use.
    pub fn set_error(&mut self, why: &str, now: Instant) {
        let since = self.last_error.as_ref().map_or(now, |(since, _)| *since);
        self.last_error = Some((since, why.into()));
    }

    pub fn clear_error(&mut self) {
        self.last_error = None;
    }

    pub fn last_error(&self) -> Option<&(Instant, Arc<str>)> {
        self.last_error.as_ref()
    }

    pub fn exists(&self) -> bool {
        self.exists
    }

    /// Whether the slices have ports that the Service did not have when it was read: it has to be
    /// read again.
    pub fn is_service_outdated(&self) -> bool {
        let is_known = |name: &Arc<str>| self.ports.iter().any(|port| port.name == *name);
        !self.slices.is_empty()
            && (!self.exists
                || !self
                    .slices
                    .values()
                    .flat_map(|slice| slice.ports.keys())
                    .all(is_known))
    }

    /// Whether the Service exists, and did not have this port when it was read.
    pub fn lacks_port(&self, port: &KubernetesServicePort) -> bool {
        self.exists && self.port_name(port).is_err()
    }

    /// The pods behind a port of the Service, or why there are none. If there are too many, those
    /// in `used` are preferred.
    pub fn find(
        &self,
        port: &KubernetesServicePort,
        family: AddressFamily,
        used: &HashSet<SocketAddr>,
    ) -> Result<FoundPods, Arc<str>> {
        self.find_up_to(ADDRESSES_MAX, port, family, used)
    }

    pub fn find_up_to(
        &self,
        max: usize,
        port: &KubernetesServicePort,
        family: AddressFamily,
        used: &HashSet<SocketAddr>,
    ) -> Result<FoundPods, Arc<str>> {
        let port = self.port_name(port)?;
        let families: &[SliceFamily] = match family {
            AddressFamily::Ipv4 => &[SliceFamily::Ipv4],
            AddressFamily::Ipv6 => &[SliceFamily::Ipv6],
            AddressFamily::Both | AddressFamily::Auto => &[SliceFamily::Ipv4, SliceFamily::Ipv6],
        };

        let mut found: BTreeMap<SocketAddr, FoundPod> = BTreeMap::new();
        for family_of_slices in families {
            for pod in self
                .slices
                .values()
                .filter(|slice| slice.family == *family_of_slices)
                .flat_map(|slice| slice.pods(&port))
            {
                // While a pod moves to another slice, both have it. A pod that ends does not come
                // back, so the slice that still calls it ready is the older one.
                let known = found.entry(pod.address).or_insert_with(|| pod.clone());
                known.is_ending |= pod.is_ending;
            }

            if family == AddressFamily::Auto && !found.is_empty() {
                break;
            }
        }

        if found.is_empty() {
            return Err(if self.exists {
                "the Service has no ready pods".into()
            } else {
                "Kubernetes Service not found".into()
            });
        }

        let all = found.len();
        let mut pods: Vec<FoundPod> = found.into_values().collect();
        if all > max {
            pods.sort_by_key(|pod| (pod.is_ending, !used.contains(&pod.address), pod.address));
            pods.truncate(max);
            pods.sort_by_key(|pod| pod.address);
        }

        Ok(FoundPods { pods, all })
    }

    /// Returns the name under which EndpointSlices list a port of the Kubernetes Service, or why
    /// there is no such port.
    fn port_name(&self, port: &KubernetesServicePort) -> Result<Arc<str>, Arc<str>> {
        let is_wanted = |known: &&ServicePort| match port {
            KubernetesServicePort::Number(number) => known.number == *number,
            KubernetesServicePort::Name(name) => known.name == *name,
        };

        if let Some(known) = self.ports.iter().find(is_wanted) {
            return Ok(Arc::clone(&known.name));
        }
        if !self.exists {
            return Err("Kubernetes Service not found".into());
        }

        let wanted = match port {
            KubernetesServicePort::Number(number) => number.to_string(),
            KubernetesServicePort::Name(name) => name.to_string(),
        };

        let named = |port: &ServicePort| {
            if port.name.is_empty() {
                port.number.to_string()
            } else {
                format!("{} ({})", port.number, port.name)
            }
        };

        let known: Vec<String> = self.ports.iter().take(8).map(named).collect();
        Err(format!(
            "the Service has no port {wanted} (available ports: {})",
            if known.is_empty() {
                "none".to_string()
            } else {
                known.join(", ")
            }
        )
        .into())
    }
}

/// Reads the TCP ports of a Kubernetes Service. The Service may list the same port number for UDP
/// as well.
fn read_ports(service: &Value) -> Vec<ServicePort> {
    let ports = service["spec"]["ports"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();

    let read = |port: &Value| {
        let number = port["port"]
            .as_u64()
            .and_then(|number| u16::try_from(number).ok())?;
        is_tcp(port).then(|| ServicePort {
            number,
            name: port["name"].as_str().unwrap_or_default().into(),
        })
    };

    ports.iter().filter_map(read).collect()
}

fn is_tcp(port: &Value) -> bool {
    port["protocol"]
        .as_str()
        .is_none_or(|protocol| protocol == "TCP")
}

#[cfg(test)]
pub(crate) mod tests;
