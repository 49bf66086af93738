//! The fields of Kubernetes objects that shoal reads. An absent or null field gets its default
//! value here, because the CRDs installed in an API server might not define defaults.
//!
//! A field that stands here counts as understood; `unknown_fields` finds the others.

/// Defines structs that are deserialized from a Kubernetes object's JSON.
macro_rules! specs {
    ($($item:item)*) => {
        $(
            #[derive(Clone, Default, PartialEq, Hash, Debug, serde::Serialize, serde::Deserialize)]
            #[serde(default, rename_all = "camelCase")]
            $item
        )*
    };
}

pub(super) mod gateway;
pub(super) mod ingress;
pub(super) mod route;

use super::ObjectKey;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

/// Labels or annotations.
pub(crate) type Texts = BTreeMap<String, String>;

/// The error that a Kubernetes object has a field of the wrong type. An API server that validates
/// objects holds no such object.
#[derive(Debug, thiserror::Error)]
#[error("cannot parse {object}: {source}")]
pub(crate) struct Unreadable {
    object: ObjectKey,
    source: serde_json::Error,
}

specs! {
    /// A Kubernetes object of which only `spec` is kept.
    pub(crate) struct WithSpec<T: Default> {
        pub(crate) spec: T,
    }

    /// A reference to a Kubernetes object. The default of `kind` depends on where it is used.
    pub(crate) struct Reference {
        pub(crate) group: String,
        pub(crate) kind: Option<String>,
        pub(crate) namespace: Option<String>,
        pub(crate) name: String,
    }

    pub(crate) struct Namespace {
        pub(crate) labels: Texts,
    }

    pub(crate) struct Service {
        pub(crate) spec: ServiceSpec,
        pub(crate) labels: Texts,
        pub(crate) annotations: Texts,
        /// The addresses of the Service's load balancer.
        pub(crate) addresses: Vec<BalancerAddress>,
    }

    pub(crate) struct ServiceSpec {
        pub(crate) r#type: String,
        pub(crate) ports: Vec<ServicePort>,
        pub(crate) external_name: String,
        #[serde(rename = "clusterIP")]
        pub(crate) cluster_ip: Option<String>,
        #[serde(rename = "externalIPs")]
        pub(crate) external_ips: Vec<String>,
    }

    pub(crate) struct ServicePort {
        pub(crate) name: String,
        pub(crate) port: u16,
        pub(crate) target_port: Option<Port>,
        pub(crate) protocol: Option<String>,
        pub(crate) app_protocol: String,
    }

    pub(crate) struct BalancerAddress {
        pub(crate) ip: Option<String>,
        pub(crate) hostname: Option<String>,
    }

    pub(crate) struct EndpointSlice {
        /// The name of the Service that the EndpointSlice belongs to.
        pub(crate) service: String,
        pub(crate) endpoints: Vec<SliceEndpoint>,
    }

    pub(crate) struct SliceEndpoint {
        pub(crate) addresses: Vec<String>,
    }
}

#[derive(Clone, PartialEq, Hash, Debug, serde::Serialize, serde::Deserialize)]
#[serde(untagged)]
pub(crate) enum Port {
    Number(u16),
    Name(String),
}

impl std::fmt::Display for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

impl Reference {
    /// Returns the reference without a namespace, for uses that may not leave the namespace of the
    /// referring object. Such a reference has to name its kind, so a missing one becomes empty, and
    /// gets no default.
    pub(super) fn local(&self) -> Self {
        Self {
            namespace: None,
            kind: Some(self.kind.clone().unwrap_or_default()),
            ..self.clone()
        }
    }
}

impl ServicePort {
    pub(super) fn target_number(&self) -> Option<u16> {
        match self.target_port {
            Some(Port::Number(number)) => Some(number),
            _ => None,
        }
    }
}

/// Parses the JSON of an object. Fields that are `null` are removed first, to get their defaults.
pub(super) fn read<T: DeserializeOwned>(
    object: &ObjectKey,
    mut value: Value,
) -> Result<T, Unreadable> {
    remove_nulls(&mut value);
    serde_json::from_value(value).map_err(|source| Unreadable {
        object: object.clone(),
        source,
    })
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => {
            for item in items {
                remove_nulls(item);
            }
        }
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            for member in members.values_mut() {
                remove_nulls(member);
            }
        }
        _ => {}
    }
}
