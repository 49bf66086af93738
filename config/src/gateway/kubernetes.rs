//! The Kubernetes settings: access to the API server, the pods of a Service as endpoints, and which
//! Kubernetes objects a node serves.

use crate::{Allowances, ListenerConfig, ListenerName};
use serde::{Serialize, Serializer};
use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc};

/// The address of the Kubernetes API server, and the credentials with which the node authenticates
/// to it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct KubernetesConfig {
    /// The URL of the API server, such as `https://10.0.0.1:443`.
    pub server: Arc<str>,
    /// The file with the service account token with which the node authenticates to the Kubernetes
    /// API server.
    pub token: PathBuf,
    /// PEM file with the CA of the API server.
    pub ca: PathBuf,
}

/// A Service of Kubernetes, written `name.namespace`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KubernetesService {
    pub namespace: Arc<str>,
    pub name: Arc<str>,
}

impl fmt::Display for KubernetesService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.name, self.namespace)
    }
}

impl Serialize for KubernetesService {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A port of a Service, which leads to a port of each pod.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(untagged)]
pub enum KubernetesServicePort {
    Number(u16),
    Name(Arc<str>),
}

impl KubernetesServicePort {
    /// Whether two ports are known to be different. A name may stand for any number.
    pub fn differs_from(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other) && self != other
    }
}

/// Endpoints that are the pods of a Service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct PodEndpoints {
    pub service: KubernetesService,
    pub port: KubernetesServicePort,
    pub tls: bool,
    /// The load balancing weight of each pod.
    pub weight: u32,
    /// The region of the pods. `None` means the node's region.
    pub region: Option<Arc<str>>,
    /// The zone of all the pods. `None` means each pod's own zone.
    pub zone: Option<Arc<str>>,
    pub priority: u16,
    /// Whether none of the pods gets new requests.
    pub drain: bool,
}

impl PodEndpoints {
    /// Creates the endpoints for the pods of a Service, with the default weight, priority, region
    /// and zone.
    pub fn new(service: KubernetesService, port: KubernetesServicePort, tls: bool) -> Self {
        Self {
            service,
            port,
            tls,
            weight: 1,
            region: None,
            zone: None,
            priority: 0,
            drain: false,
        }
    }
}

/// The name prefix of the routes, services, limits, providers and listeners that come from
/// Kubernetes objects.
pub const OBJECT_PREFIX: &str = "k8s.";

/// Which Kubernetes objects a node serves, and what they may do.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ObjectSettings {
    pub gateway: Option<GatewayApiSettings>,
    pub ingress: Option<IngressSettings>,
    /// Whether several namespaces may have routes for one host.
    pub shared_hosts: bool,
    /// The namespaces whose Secrets and ConfigMaps may be read. Empty means all.
    pub secret_namespaces: Vec<Arc<str>>,
    /// The maximum number of routes of one namespace.
    pub namespace_routes: usize,
    /// The files, environment variables and other resources of the node that `[[config.allow]]`
    /// lets Kubernetes objects use.
    #[serde(skip)]
    pub allowances: Arc<Allowances>,
}

impl ObjectSettings {
    /// Returns the namespace of shoal's pods, taken from the Services that the settings name for
    /// Gateways or Ingresses. `None` if they name none.
    pub fn own_namespace(&self) -> Option<&Arc<str>> {
        let of_ingresses = || {
            self.ingress
                .as_ref()?
                .service
                .as_ref()
                .map(|service| &service.namespace)
        };

        self.gateway
            .as_ref()
            .map(|gateway| &gateway.service_namespace)
            .or_else(of_ingresses)
    }
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct GatewayApiSettings {
    pub class: Arc<str>,
    /// The namespaces in which Gateways are served. Empty means all.
    pub namespaces: Vec<Arc<str>>,
    /// The template for the listeners of Kubernetes Gateways. Its bind addresses have the first
    /// port of the range that is reserved for these listeners.
    pub listener: ListenerConfig,
    /// The namespace in which the Services for Gateways are created.
    pub service_namespace: Arc<str>,
    pub service_type: Arc<str>,
    pub service_selector: BTreeMap<Arc<str>, Arc<str>>,
    pub service_annotations: BTreeMap<Arc<str>, Arc<str>>,
    pub keeps_client_address: bool,
}

impl GatewayApiSettings {
    /// The number of consecutive ports reserved for the listeners of Gateways.
    pub const PORTS: u16 = 1_000;

    /// Returns the controller name. Each class has its own, so that two installations leave each
    /// other's status entries alone.
    pub fn controller(&self) -> String {
        format!("shoal/{}", self.class)
    }
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct IngressSettings {
    pub class: Arc<str>,
    pub without_class: bool,
    pub listeners: Vec<ListenerName>,
    /// The Kubernetes Service in front of the listeners that serve Ingresses.
    #[serde(skip)]
    pub service: Option<KubernetesService>,
    /// The Service whose addresses go into the status of Ingresses. `None` if no status is written.
    pub published: Option<KubernetesService>,
    pub unverified_tls: bool,
}
