//! The table `[kubernetes]`, and the syntax for referring to Kubernetes Services.

use super::{
    listener::BoundsTable,
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::ExternalText,
    section::section,
    value::{OneOrMany, SpannedList, SpannedMap},
    value_schema::{TextSchema, ValueSchema},
};
use config::{KubernetesService, KubernetesServicePort, names, problem::codes};
use ipnet::IpNet;
use std::{net::SocketAddr, path::PathBuf, sync::Arc};
use toml::de::DeValue;

section! {
    /// Access to the Kubernetes API server, which provides the pods of `k8s://` endpoints and the
    /// [objects](gateway-api.md) that the node serves. In a pod, `server`, `token` and `ca` need
    /// not be set.
    KubernetesTable {
        /// URL of the Kubernetes API server. Default: that of the Kubernetes cluster in which the
        /// node runs, from `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`.
        server: ExternalText,
        /// File with a Kubernetes service account token. It is read again for each API request,
        /// because tokens are rotated. Default: the pod's token.
        token: AccountFile,
        /// PEM file with the CA certificate of the Kubernetes API server. Default: the one mounted
        /// in the pod.
        ca: AccountFile,
        /// Makes the node serve Gateway API objects: Gateways and their routes. Default: off.
        gateway: GatewayApiTable,
        /// Makes the node an ingress controller that serves [Ingresses](from-ingress-nginx.md).
        /// Default: off.
        ingress: IngressTable,
        /// Whether several namespaces may have routes for the same host. If `false`, a host belongs
        /// to the namespace of the oldest object that names it.
        shared_hosts: bool = true,
        /// Namespaces whose Secrets and ConfigMaps may be used by Kubernetes objects. If empty, all
        /// namespaces; the node then needs permission to read them in all.
        secret_namespaces: SpannedList<SharedStr> = [],
        /// Maximum number of routes that the Kubernetes objects in one namespace may create. The
        /// newest objects beyond this limit are not served.
        namespace_routes: BoundedInt<1, 1_000_000> = 20000,
    }
}

section! {
    /// The Gateways that the node serves.
    GatewayApiTable {
        /// Controller name suffix: the node serves the GatewayClasses whose `controllerName` is
        /// `shoal/` followed by this value. Each installation needs its own.
        class: SharedStr = "shoal",
        /// Namespaces whose Gateways are served. If empty, all namespaces.
        namespaces: SpannedList<SharedStr> = [],
        /// Addresses on which the pods listen for Gateways. The port is the first of the 1,000
        /// ports that are assigned to Gateway listeners.
        bind: OneOrMany<SocketAddr> = "0.0.0.0:20000",
        /// Networks whose connections to Gateway listeners must start with a PROXY protocol header.
        /// Connections from other networks are refused.
        proxy_protocol: SpannedList<IpNet> = [],
        /// Size limits and timeouts for requests and connections on Gateway listeners.
        bounds: BoundsTable = {},
        /// The Kubernetes Service that is created for each Gateway.
        service: GatewayServiceTable = required,
    }
}

section! {
    /// The Service of a Gateway.
    GatewayServiceTable {
        /// Namespace in which shoal's pods run.
        namespace: SharedStr = required,
        /// Labels of shoal's pods, which each Gateway's Service uses as its selector.
        selector: SpannedMap<SharedStr> = required,
        /// Type of each Gateway's Service: `LoadBalancer`, `NodePort` or `ClusterIP`.
        r#type: SharedStr = "LoadBalancer",
        /// Annotations of each Gateway's Service. A Gateway can add its own in its `infrastructure`
        /// field.
        annotations: SpannedMap<SharedStr> = {},
        /// Whether each Gateway's Service has `externalTrafficPolicy: Local`. Without it, `allow`
        /// and limits see the addresses of Kubernetes nodes instead of those of callers.
        local: bool = true,
    }
}

section! {
    /// The Ingresses that the node serves.
    IngressTable {
        /// Ingress class to serve, compared with an Ingress's `ingressClassName` or its
        /// `kubernetes.io/ingress.class` annotation.
        class: SharedStr = "shoal",
        /// Whether Ingresses without a class are also served.
        without_class: bool = false,
        /// Names of the listeners that serve Ingresses. `[defaults]` also applies to the routes of
        /// Ingresses.
        listen: SpannedList<SharedStr> = required,
        /// The Kubernetes Service in front of the Ingress listeners, as `name.namespace`. Its
        /// addresses are published in the status of each Ingress.
        service: SharedStr,
        /// Whether shoal updates the status of Ingresses. Turn this off while another controller
        /// serves the same class and DNS should keep pointing to that controller.
        status: bool = true,
        /// Whether `backend-protocol: HTTPS` and `GRPCS` work without verifying the pods'
        /// certificates, as in ingress-nginx.
        unverified_tls: bool = false,
    }
}

/// A file that the node reads again whenever it needs it, so that a change needs no reload.
#[derive(Clone, Debug)]
pub(crate) struct AccountFile(pub(crate) PathBuf);

impl ConfigValue for AccountFile {
    fn schema() -> ValueSchema {
        ValueSchema::text(
            "a path",
            "/var/run/secrets/kubernetes.io/serviceaccount/token",
        )
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = SharedStr::read(node, r)?;
        r.node_path(&path, node.at).map(Self)
    }
}

/// A port: its number, or the name that a Kubernetes Service gives it.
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
            ValueSchema::Whole {
                min: 1,
                max: 65_535,
            },
            ValueSchema::Text(TextSchema {
                what: "a port name",
                example: "http",
                pattern: Some("^[a-z0-9-]{1,63}$"),
            }),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let found = match node.value {
            DeValue::Integer(number) => u16::from_str_radix(number.as_str(), number.radix())
                .ok()
                .filter(|port| *port > 0),
            // Digits in a string are reported as a number of the wrong type.
            DeValue::String(text) => match Self::parse(text) {
                Some(named @ Self(KubernetesServicePort::Name(_))) => return Some(named),
                _ => return r.wrong_type(node, &Self::schema()),
            },
            _ => return r.wrong_type(node, &Self::schema()),
        };

        if found.is_none() {
            let key = r.current_key();
            r.problems.error(
                codes::OUT_OF_RANGE,
                node.at,
                format!("`{key}` must be {}", Self::schema().expected()),
            );
        }

        found.map(|port| Self(KubernetesServicePort::Number(port)))
    }
}

/// Reads `orders.shop`: the name of a Service and its namespace.
pub(crate) fn parse_service(text: &str) -> Option<KubernetesService> {
    let (name, namespace) = text.split_once('.')?;
    let valid = names::is_dns_label(name) && names::is_dns_label(namespace);
    valid.then(|| KubernetesService {
        namespace: Arc::from(namespace),
        name: Arc::from(name),
    })
}
