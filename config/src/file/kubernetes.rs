//! The table `[kubernetes]`, and how services of Kubernetes are written.

use super::{
    listener::BoundsTable,
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::ExternalText,
    section::section,
    value::{OneOrMany, SpannedList, SpannedMap},
    value_schema::{TextSchema, ValueSchema},
};
use crate::{KubernetesService, KubernetesServicePort, names, problem::codes};
use ipnet::IpNet;
use std::{net::SocketAddr, path::PathBuf, sync::Arc};
use toml::de::DeValue;

section! {
    /// The API server of Kubernetes, which knows the pods of `k8s://` endpoints and the [objects](gateway-api.md) that the node serves. In a pod,
    /// `server`, `token` and `ca` need not be written.
    KubernetesTable {
        /// URL of the API server. Default: the one of the Kubernetes cluster in which the node runs, from `KUBERNETES_SERVICE_HOST` and
        /// `KUBERNETES_SERVICE_PORT`.
        server: ExternalText,
        /// File with the token of a service account. It is read again for each request, because it is replaced from time to time. Default:
        /// that of the pod.
        token: AccountFile,
        /// PEM file with the API server's authority. Default: that of the pod.
        ca: AccountFile,
        /// Serves Gateways and their routes. Default: off.
        gateway: GatewayApiTable,
        /// Serves [Ingresses](from-ingress-nginx.md). Default: off.
        ingress: IngressTable,
        /// Whether several namespaces may have routes for one host. If not, a host belongs to the namespace of the oldest object that names it.
        shared_hosts: bool = true,
        /// The namespaces whose Secrets and ConfigMaps objects can use. If empty, all; the node then needs the right to read all.
        secret_namespaces: SpannedList<SharedStr> = [],
        /// Routes that the objects of one namespace may make. Its youngest objects beyond that are not served.
        namespace_routes: BoundedInt<1, 1_000_000> = 20000,
    }
}

section! {
    /// The Gateways that the node serves.
    GatewayApiTable {
        /// The node serves the GatewayClasses whose `controllerName` is `shoal/` and this name. Each installation needs its own.
        class: SharedStr = "shoal",
        /// Where Gateways may be. If empty, in any namespace.
        namespaces: SpannedList<SharedStr> = [],
        /// The addresses of the pods, with the first of the 1,000 ports that listeners of Gateways get.
        bind: OneOrMany<SocketAddr> = "0.0.0.0:20000",
        /// As for a listener.
        proxy_protocol: SpannedList<IpNet> = [],
        /// As for a listener.
        bounds: BoundsTable = {},
        /// The Service that is made for each Gateway.
        service: GatewayServiceTable = required,
    }
}

section! {
    /// The Service of a Gateway.
    GatewayServiceTable {
        /// The namespace of shoal's pods.
        namespace: SharedStr = required,
        /// Their labels.
        selector: SpannedMap<SharedStr> = required,
        /// `LoadBalancer`, `NodePort` or `ClusterIP`.
        r#type: SharedStr = "LoadBalancer",
        /// Its annotations. A Gateway adds its own by `infrastructure`.
        annotations: SpannedMap<SharedStr> = {},
        /// Whether it has `externalTrafficPolicy: Local`. Otherwise `allow` and limits see the addresses of machines, not those of callers.
        local: bool = true,
    }
}

section! {
    /// The Ingresses that the node serves.
    IngressTable {
        /// Their `ingressClassName`, or their annotation `kubernetes.io/ingress.class`.
        class: SharedStr = "shoal",
        /// Whether those without any class are served, too.
        without_class: bool = false,
        /// The listeners that serve them. `[defaults]` apply to them, too.
        listen: SpannedList<SharedStr> = required,
        /// The Service in front of these listeners, as `name.namespace`. Its addresses go into the status of each Ingress.
        service: SharedStr,
        /// Whether that status is written. Turn it off while another controller serves the same class and DNS is to stay there.
        status: bool = true,
        /// Whether `backend-protocol: HTTPS` and `GRPCS` work without verifying the pods' certificates, as in ingress-nginx.
        unverified_tls: bool = false,
    }
}

/// A file that the node reads again whenever it needs it, so that a change is no reason to reload.
#[derive(Clone, Debug)]
pub(crate) struct AccountFile(pub(crate) PathBuf);

impl ConfigValue for AccountFile {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "/var/run/secrets/kubernetes.io/serviceaccount/token")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = SharedStr::read(node, r)?;
        r.node_path(&path, node.at).map(Self)
    }
}

/// A port: its number, or the name that a Service of Kubernetes gives it.
#[derive(Clone, Debug)]
pub(crate) struct PortChoice(pub(crate) KubernetesServicePort);

impl PortChoice {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            let number = text.parse().ok().filter(|port| *port > 0)?;
            return Some(Self(KubernetesServicePort::Number(number)));
        }
        names::is_dns_label(text).then(|| Self(KubernetesServicePort::Name(text.into())))
    }
}

impl ConfigValue for PortChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::Whole { min: 1, max: 65_535 },
            ValueSchema::Text(TextSchema { what: "the name of a port", example: "http", pattern: Some("^[a-z0-9-]{1,63}$") }),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let found = match node.value {
            DeValue::Integer(number) => u16::from_str_radix(number.as_str(), number.radix()).ok().filter(|port| *port > 0),
            // Digits in a text are a number of the wrong type.
            DeValue::String(text) => match Self::parse(text) {
                Some(named @ Self(KubernetesServicePort::Name(_))) => return Some(named),
                _ => return r.wrong_type(node, &Self::schema()),
            },
            _ => return r.wrong_type(node, &Self::schema()),
        };
        if found.is_none() {
            let key = r.current_key();
            r.problems.error(codes::OUT_OF_RANGE, node.at, format!("`{key}` must be {}", Self::schema().expected()));
        }
        found.map(|port| Self(KubernetesServicePort::Number(port)))
    }
}

/// Reads `orders.shop`: the name of a Service and its namespace.
pub(crate) fn parse_service(text: &str) -> Option<KubernetesService> {
    let (name, namespace) = text.split_once('.')?;
    let valid = names::is_dns_label(name) && names::is_dns_label(namespace);
    valid.then(|| KubernetesService { namespace: Arc::from(namespace), name: Arc::from(name) })
}
