//! The fields of a Kubernetes Ingress that shoal reads.

use super::{Port, Texts};

specs! {
    pub(crate) struct Ingress {
        pub(crate) spec: IngressSpec,
        pub(crate) annotations: Texts,
    }

    pub(crate) struct IngressSpec {
        pub(crate) ingress_class_name: Option<String>,
        pub(crate) default_backend: Option<IngressBackend>,
        pub(crate) tls: Vec<IngressTls>,
        pub(crate) rules: Vec<IngressRule>,
    }

    pub(crate) struct IngressTls {
        pub(crate) hosts: Vec<String>,
        /// The Secret with the certificate. Empty for the listener's own certificate.
        pub(crate) secret_name: String,
    }

    pub(crate) struct IngressRule {
        /// The host of the Ingress rule. Empty means all hosts.
        pub(crate) host: String,
        pub(crate) http: HttpPaths,
    }

    pub(crate) struct HttpPaths {
        pub(crate) paths: Vec<HttpPath>,
    }

    pub(crate) struct HttpPath {
        pub(crate) path: String,
        pub(crate) path_type: PathType,
        pub(crate) backend: IngressBackend,
    }

    pub(crate) struct IngressBackend {
        /// The Service of the backend. `None` if the backend is a `resource`.
        pub(crate) service: Option<ServiceBackend>,
        pub(crate) resource: Option<serde_json::Value>,
    }

    pub(crate) struct ServiceBackend {
        pub(crate) name: String,
        pub(crate) port: BackendPort,
    }

    pub(crate) struct BackendPort {
        pub(crate) number: Option<u16>,
        pub(crate) name: Option<String>,
    }
}

#[derive(
    Clone, Copy, Default, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize,
)]
pub(crate) enum PathType {
    Exact,
    Prefix,
    /// Stands for the Ingress's `defaultBackend`, which is not a path of any rule.
    #[serde(skip)]
    Fallback,
    #[default]
    #[serde(other)]
    ImplementationSpecific,
}

impl BackendPort {
    pub(crate) fn port(&self) -> Option<Port> {
        self.number
            .map(Port::Number)
            .or_else(|| self.name.clone().map(Port::Name))
    }
}
