//! Identifies Kubernetes objects: their kinds and keys, the names of the routes and services
//! generated from them, and which objects a node watches.
//!
//! The crate `translate` reads their content.

use crate::{
    GatewayConfig, KubernetesConfig, OBJECT_PREFIX, ObjectSettings, SourceLocation,
    documents::{document_path, split_document_path},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{fmt, sync::Arc};
use strum::{EnumString, IntoStaticStr, VariantArray};

pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The placeholder file name in source locations of configuration that is translated from a
/// Kubernetes object.
pub const PART_FILE: &str = ":object";

#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Serialize,
    Deserialize,
    EnumString,
    IntoStaticStr,
    VariantArray,
)]
#[strum(ascii_case_insensitive)]
pub enum ObjectKind {
    Namespace,
    Service,
    EndpointSlice,
    Secret,
    ConfigMap,
    Ingress,
    GatewayClass,
    Gateway,
    ListenerSet,
    #[strum(serialize = "HTTPRoute")]
    HttpRoute,
    #[strum(serialize = "GRPCRoute")]
    GrpcRoute,
    #[strum(serialize = "TLSRoute")]
    TlsRoute,
    #[strum(serialize = "TCPRoute")]
    TcpRoute,
    ReferenceGrant,
    #[strum(serialize = "BackendTLSPolicy")]
    BackendTlsPolicy,
    /// Read only for its defaults, and only if an object has a field that shoal does not know.
    CustomResourceDefinition,
    /// A Kubernetes Event. shoal only writes Events and never reads them.
    Event,
}

impl ObjectKind {
    pub fn name(self) -> &'static str {
        self.into()
    }

    pub fn named(name: &str) -> Option<Self> {
        name.parse().ok()
    }

    pub fn api_version(self) -> &'static str {
        match self {
            Self::Namespace | Self::Service | Self::Secret | Self::ConfigMap | Self::Event => "v1",
            Self::EndpointSlice => "discovery.k8s.io/v1",
            Self::Ingress => "networking.k8s.io/v1",
            Self::CustomResourceDefinition => "apiextensions.k8s.io/v1",
            Self::GatewayClass
            | Self::Gateway
            | Self::ListenerSet
            | Self::HttpRoute
            | Self::GrpcRoute
            | Self::TlsRoute
            | Self::TcpRoute
            | Self::BackendTlsPolicy => "gateway.networking.k8s.io/v1",
            // Definitions from before v1.5 have no later version of it.
            Self::ReferenceGrant => "gateway.networking.k8s.io/v1beta1",
        }
    }

    /// Returns the versions in which only the CRDs of earlier releases of Gateway API serve this
    /// kind, the newest first. The fields that shoal reads are the same in all.
    pub fn older_api_versions(self) -> &'static [&'static str] {
        const ALPHA_3: &str = "gateway.networking.k8s.io/v1alpha3";
        const ALPHA_2: &str = "gateway.networking.k8s.io/v1alpha2";

        match self {
            Self::TlsRoute => &[ALPHA_3, ALPHA_2],
            Self::TcpRoute => &[ALPHA_2],
            _ => &[],
        }
    }

    /// Returns the name of this kind's resources in API paths.
    fn plural(self) -> &'static str {
        match self {
            Self::Namespace => "namespaces",
            Self::Service => "services",
            Self::EndpointSlice => "endpointslices",
            Self::Secret => "secrets",
            Self::ConfigMap => "configmaps",
            Self::Ingress => "ingresses",
            Self::GatewayClass => "gatewayclasses",
            Self::Gateway => "gateways",
            Self::ListenerSet => "listenersets",
            Self::HttpRoute => "httproutes",
            Self::GrpcRoute => "grpcroutes",
            Self::TlsRoute => "tlsroutes",
            Self::TcpRoute => "tcproutes",
            Self::ReferenceGrant => "referencegrants",
            Self::BackendTlsPolicy => "backendtlspolicies",
            Self::CustomResourceDefinition => "customresourcedefinitions",
            Self::Event => "events",
        }
    }

    /// Whether the kind is a custom resource, which an API server knows only after its CRD has been
    /// installed.
    pub fn is_custom(self) -> bool {
        self.api_version().starts_with(GATEWAY_GROUP)
    }

    /// Returns the CRD of a custom kind.
    pub fn definition(self) -> Option<ObjectKey> {
        let name = format!("{}.{GATEWAY_GROUP}", self.plural());
        self.is_custom()
            .then(|| ObjectKey::new(Self::CustomResourceDefinition, "", &name))
    }

    /// Whether shoal serves all else if the API server does not let it list this kind.
    pub fn is_optional(self) -> bool {
        self.is_tunnel_route() || self == Self::CustomResourceDefinition
    }

    /// Whether every installation of Gateway API has this kind.
    pub fn is_core_of_gateway_api(self) -> bool {
        matches!(self, Self::GatewayClass | Self::Gateway | Self::HttpRoute)
    }

    /// Whether objects of this kind are routes that become tunnels.
    pub fn is_tunnel_route(self) -> bool {
        matches!(self, Self::TlsRoute | Self::TcpRoute)
    }

    /// Whether only the names of this kind's objects are watched. Their data is fetched when another
    /// object needs it.
    pub fn has_data(self) -> bool {
        matches!(
            self,
            Self::Secret | Self::ConfigMap | Self::CustomResourceDefinition
        )
    }

    /// Returns the Kubernetes API path that lists this kind in a namespace, or in all namespaces if
    /// that is empty.
    pub fn path(self, namespace: &str) -> String {
        self.path_in(self.api_version(), namespace)
    }

    /// The same as [`Self::path`], for this version of the API.
    pub fn path_in(self, version: &str, namespace: &str) -> String {
        let plural = self.plural();
        let root = if version == "v1" { "api" } else { "apis" };
        if namespace.is_empty() {
            format!("/{root}/{version}/{plural}")
        } else {
            format!("/{root}/{version}/namespaces/{namespace}/{plural}")
        }
    }

    fn has_namespace(self) -> bool {
        !matches!(
            self,
            Self::Namespace | Self::GatewayClass | Self::CustomResourceDefinition
        )
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ObjectKey {
    pub kind: ObjectKind,
    /// The namespace of the Kubernetes object. Empty for a cluster-scoped kind.
    pub namespace: Arc<str>,
    pub name: Arc<str>,
}

impl ObjectKey {
    pub fn new(kind: ObjectKind, namespace: &str, name: &str) -> Self {
        Self {
            kind,
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Builds the key of a Kubernetes object from the namespace and name in its JSON `metadata`.
    pub fn from_kind(kind: ObjectKind, object: &Value) -> Self {
        let namespace = if kind.has_namespace() {
            object["metadata"]["namespace"]
                .as_str()
                .unwrap_or("default")
        } else {
            ""
        };

        Self::new(
            kind,
            namespace,
            object["metadata"]["name"].as_str().unwrap_or_default(),
        )
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.kind.path(&self.namespace), self.name)
    }

    /// Returns the document name by which `[[config.allow]]` refers to this Kubernetes object, such
    /// as `k8s/shop/httproute/orders`.
    pub fn document(&self) -> String {
        format!(
            "k8s/{}/{}/{}",
            self.namespace,
            self.kind.name().to_ascii_lowercase(),
            self.name
        )
    }

    pub fn place(&self) -> SourceLocation {
        SourceLocation {
            file: Arc::new(document_path(&self.document(), PART_FILE)),
            line: 1,
            column: 1,
        }
    }

    /// Returns the name of a route, service or the like that is made from this Kubernetes object,
    /// such as `k8s.shop.httproute.orders_0`. No two objects have the same, because the names of
    /// objects have no `_`, and those of namespaces no dot.
    pub fn part_name(&self, suffix: &str) -> String {
        let name = format!(
            "{OBJECT_PREFIX}{}.{}.{}_{suffix}",
            self.namespace,
            self.kind.name().to_ascii_lowercase(),
            self.name
        );
        if name.len() <= 128 {
            name
        } else {
            format!("{}~{:016x}", shortened(&name, 111), stable_hash(&name))
        }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(
            f,
            "{} {}{slash}{}",
            self.kind.name(),
            self.namespace,
            self.name
        )
    }
}

impl SourceLocation {
    /// Returns the Kubernetes object that the configuration at this location was translated from,
    /// such as `HTTPRoute shop/orders`.
    pub fn object(&self) -> Option<String> {
        self.object_key().map(|key| key.to_string())
    }

    pub fn object_key(&self) -> Option<ObjectKey> {
        let (document, _) =
            split_document_path(&self.file).filter(|(_, file)| *file == PART_FILE)?;
        let (namespace, rest) = document.strip_prefix("k8s/")?.split_once('/')?;
        let (kind, name) = rest.split_once('/')?;
        Some(ObjectKey::new(ObjectKind::named(kind)?, namespace, name))
    }
}

/// The Kubernetes objects that a node requests from its API server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchedObjects {
    pub api: KubernetesConfig,
    /// The kinds to watch, each with a namespace. An empty namespace means all.
    pub collections: Vec<(ObjectKind, Arc<str>)>,
}

impl WatchedObjects {
    pub fn from_gateway(gateway: &GatewayConfig) -> Option<Self> {
        let api = gateway.kubernetes.clone()?;
        let settings = &gateway.objects.as_ref()?.settings;
        let is_watched = |kind: &ObjectKind| match kind {
            ObjectKind::Event => false,
            ObjectKind::Ingress => settings.ingress.is_some(),
            ObjectKind::CustomResourceDefinition => settings.gateway.is_some(),
            kind => !kind.is_custom() || settings.gateway.is_some(),
        };

        let mut collections = Vec::new();
        for kind in ObjectKind::VARIANTS.iter().copied().filter(is_watched) {
            match &settings.secret_namespaces[..] {
                namespaces @ [_, ..] if kind.has_data() && kind.has_namespace() => {
                    collections.extend(namespaces.iter().map(|it| (kind, Arc::clone(it))))
                }
                _ => collections.push((kind, Arc::default())),
            }
        }

        let is_watched = |key: &ObjectKey| {
            settings.secret_namespaces.is_empty()
                || settings.secret_namespaces.contains(&key.namespace)
        };

        collections.extend(
            host_owners_key(settings)
                .filter(|key| !is_watched(key))
                .map(|key| (key.kind, key.namespace)),
        );

        Some(Self { api, collections })
    }
}

/// Returns the key of the ConfigMap that records host owners. `None` if hosts are shared, or the
/// node does not know its namespace.
pub fn host_owners_key(settings: &ObjectSettings) -> Option<ObjectKey> {
    let class = settings
        .gateway
        .as_ref()
        .map(|it| &it.class)
        .or(settings.ingress.as_ref().map(|it| &it.class))?;

    let namespace = settings.own_namespace()?;
    (!settings.shared_hosts).then(|| {
        ObjectKey::new(
            ObjectKind::ConfigMap,
            namespace,
            &format!("shoal-hosts-{class}"),
        )
    })
}

/// Returns a hash of `text` that is the same on every node and in every release, for use in names.
pub fn stable_hash(text: &str) -> u64 {
    let mut hash = fnv::FnvHasher::default();
    std::hash::Hasher::write(&mut hash, text.as_bytes());
    std::hash::Hasher::finish(&hash)
}

/// Truncates `text` to at most `max` bytes, at a character boundary.
pub fn shortened(text: &str, max: usize) -> &str {
    &text[..(0..=max.min(text.len()))
        .rfind(|at| text.is_char_boundary(*at))
        .unwrap_or(0)]
}
