//! The table `[kubernetes]`, and how services of Kubernetes are written.

use super::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::ExternalText,
    section::section,
    value_schema::{TextSchema, ValueSchema},
};
use crate::{KubernetesService, KubernetesServicePort, names, problem::codes};
use std::{path::PathBuf, sync::Arc};
use toml::de::DeValue;

section! {
    /// The API server of Kubernetes, from which services with `k8s://` endpoints learn of their pods. In a pod, the defaults are right.
    KubernetesTable {
        /// URL of the API server. Default: the one of the Kubernetes cluster in which the node runs, from `KUBERNETES_SERVICE_HOST` and
        /// `KUBERNETES_SERVICE_PORT`.
        server: ExternalText,
        /// File with the token of a service account. It is read again for each request, because it is replaced from time to time. Default:
        /// that of the pod.
        token: AccountFile,
        /// PEM file with the API server's authority. Default: that of the pod.
        ca: AccountFile,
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
