//! The stored form of a Kubernetes object, reduced to the fields that shoal uses.

use super::{
    ObjectKey, ObjectKind, items, members,
    specs::{self, Unreadable, WithSpec, gateway, ingress, route},
    text,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

/// The annotation that names a ConfigMap with shoal settings, on an Ingress, a Service, a TLSRoute
/// or a TCPRoute.
pub(super) const SETTINGS_ANNOTATION: &str = "shoal/settings";
/// The label that names the GatewayClass on the Services that shoal creates for Gateways.
pub(super) const CLASS_LABEL: &str = "shoal/gateway-class";

/// A Kubernetes object as it was last seen. Its JSON is kept as a string, which takes a tenth of
/// the memory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Object {
    pub(super) body: Arc<Body>,
    /// The `resourceVersion` of the Kubernetes object.
    pub(super) version: Arc<str>,
    /// The `status` as JSON. Empty for the kinds whose status shoal does not write.
    pub(super) status: Arc<str>,
    /// The position of the object's `apiVersion` among the older ones of its kind, if it is one of
    /// them. It is not saved, because nothing is written before the objects are listed again.
    #[serde(skip)]
    pub(super) older_api_version: Option<u8>,
}

/// The content of a Kubernetes object that a translation may depend on.
#[derive(PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(super) struct Body {
    pub(super) key: ObjectKey,
    pub(super) uid: Box<str>,
    pub(super) generation: u64,
    /// The creation time in seconds since 1970. An object that has not been created yet counts as
    /// the youngest.
    pub(super) created: i64,
    /// The fields that shoal uses, as `used_fields` returns them.
    json: Box<str>,
}

impl Body {
    pub(super) fn value(&self) -> Value {
        serde_json::from_str(&self.json).unwrap_or_default()
    }

    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Unreadable> {
        specs::read(&self.key, self.value())
    }

    pub(super) fn spec<T: DeserializeOwned + Default>(&self) -> Result<T, Unreadable> {
        self.read::<WithSpec<T>>().map(|object| object.spec)
    }

    /// Returns the name of the ConfigMap in the annotation `shoal/settings`.
    pub(super) fn settings_name(&self) -> Option<String> {
        let value = self.value();
        let name = value["annotations"][SETTINGS_ANNOTATION].as_str()?;
        Some(name.into())
    }

    /// Checks that the fields which shoal reads from this Kubernetes object have the types that its
    /// kind specifies.
    pub(super) fn check(&self) -> Result<(), Unreadable> {
        match self.key.kind {
            ObjectKind::Namespace => self.read::<specs::Namespace>().map(drop),
            ObjectKind::Service => self.read::<specs::Service>().map(drop),
            ObjectKind::Ingress => self.read::<ingress::Ingress>().map(drop),
            ObjectKind::GatewayClass => self.spec::<gateway::ClassSpec>().map(drop),
            ObjectKind::Gateway => self.spec::<gateway::GatewaySpec>().map(drop),
            ObjectKind::ListenerSet => self.spec::<gateway::ListenerSetSpec>().map(drop),
            ObjectKind::HttpRoute
            | ObjectKind::GrpcRoute
            | ObjectKind::TlsRoute
            | ObjectKind::TcpRoute => self.spec::<route::RouteSpec>().map(drop),
            ObjectKind::ReferenceGrant => self.spec::<gateway::GrantSpec>().map(drop),
            ObjectKind::BackendTlsPolicy => self.spec::<gateway::PolicySpec>().map(drop),
            ObjectKind::EndpointSlice
            | ObjectKind::Secret
            | ObjectKind::ConfigMap
            | ObjectKind::CustomResourceDefinition
            | ObjectKind::Event => Ok(()),
        }
    }

    /// Returns the sort key by which Kubernetes objects win a tie: the oldest first, then by
    /// namespace and name.
    pub(super) fn age(&self) -> (i64, &str, &str, ObjectKind) {
        (
            self.created,
            &self.key.namespace,
            &self.key.name,
            self.key.kind,
        )
    }
}

impl Object {
    /// Reads a Kubernetes object, keeping only the fields that shoal uses. The annotations of a
    /// Secret are dropped, because they may have its data.
    pub fn read(kind: ObjectKind, object: &Value) -> Self {
        let metadata = &object["metadata"];
        let created = text(&metadata["creationTimestamp"])
            .parse()
            .map_or(i64::MAX, jiff::Timestamp::as_second);
        let uid = text(&metadata["uid"]).into();
        let generation = metadata["generation"].as_u64().unwrap_or_default();
        let has_status = kind.is_custom() || kind == ObjectKind::Ingress;
        let older_api_version = (0..)
            .zip(kind.older_api_versions())
            .find_map(|(position, older)| (object["apiVersion"] == *older).then_some(position));

        Self {
            older_api_version,
            body: Arc::new(Body {
                key: ObjectKey::from_kind(kind, object),
                uid,
                generation,
                created,
                json: used_fields(kind, object).to_string().into(),
            }),
            version: text(&metadata["resourceVersion"]).into(),
            status: if has_status {
                object["status"].to_string().into()
            } else {
                Arc::default()
            },
        }
    }

    /// Returns a slight overestimate of the object's size as JSON, so that the buffer for the saved
    /// copy of all objects need not grow.
    pub(super) fn size_in_copy(&self) -> usize {
        const OTHER_FIELDS_SIZE: usize = 256;

        // The body is saved as a JSON string, and escaping its quotes adds about a third.
        let body_size = self.body.json.len() * 4 / 3;
        OTHER_FIELDS_SIZE + self.key().namespace.len() + self.key().name.len() + body_size
    }

    pub fn key(&self) -> &ObjectKey {
        &self.body.key
    }

    /// Returns the version of the API in which the server has sent the object.
    pub(super) fn api_version(&self) -> &'static str {
        let kind = self.key().kind;
        match self.older_api_version {
            Some(position) => kind.older_api_versions()[usize::from(position)],
            None => kind.api_version(),
        }
    }
}

/// Returns the fields of an object that shoal uses, in the form that the structs of `specs` read.
fn used_fields(kind: ObjectKind, object: &Value) -> Value {
    let metadata = &object["metadata"];
    match kind {
        ObjectKind::Secret
        | ObjectKind::ConfigMap
        | ObjectKind::CustomResourceDefinition
        | ObjectKind::Event => Value::Null,
        ObjectKind::Namespace => json!({ "labels": metadata["labels"] }),
        ObjectKind::Service => service_fields(object),
        ObjectKind::EndpointSlice => {
            let endpoints: Value = items(&object["endpoints"])
                .iter()
                .map(|endpoint| only_keys(endpoint, &["addresses", "conditions", "zone"]))
                .collect();

            json!({
                "service": metadata["labels"]["kubernetes.io/service-name"],
                "addressType": object["addressType"],
                "ports": object["ports"],
                "endpoints": endpoints,
            })
        }
        ObjectKind::Ingress => {
            let annotations = filter_keys(&metadata["annotations"], |key| {
                !key.starts_with("kubectl.kubernetes.io/")
            });
            json!({ "spec": object["spec"], "annotations": annotations })
        }
        ObjectKind::HttpRoute
        | ObjectKind::GrpcRoute
        | ObjectKind::TlsRoute
        | ObjectKind::TcpRoute => {
            let annotations = only_keys(&metadata["annotations"], &[SETTINGS_ANNOTATION]);
            json!({ "spec": object["spec"], "annotations": annotations })
        }
        _ => json!({ "spec": object["spec"] }),
    }
}

fn service_fields(service: &Value) -> Value {
    let metadata = &service["metadata"];
    let spec_keys = ["type", "ports", "externalName", "clusterIP", "externalIPs"];
    let mut fields = json!({
        "spec": only_keys(&service["spec"], &spec_keys),
        "annotations": only_keys(&metadata["annotations"], &[SETTINGS_ANNOTATION]),
        "addresses": service["status"]["loadBalancer"]["ingress"],
    });

    // The Service of a Gateway is kept whole, to be compared with its desired state.
    if metadata["labels"][CLASS_LABEL].is_string() {
        fields["spec"] = service["spec"].clone();
        fields["labels"] = metadata["labels"].clone();
        fields["annotations"] = metadata["annotations"].clone();
    }

    fields
}

fn only_keys(object: &Value, keys: &[&str]) -> Value {
    filter_keys(object, |key| keys.contains(&key))
}

fn filter_keys(object: &Value, is_kept: impl Fn(&str) -> bool) -> Value {
    members(object)
        .filter(|(key, _)| is_kept(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// The fetched data of a Secret or ConfigMap, with the results of checking its certificates.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ObjectData {
    /// The `resourceVersion` at which the data of the Secret or ConfigMap was fetched.
    pub version: Arc<str>,
    pub files: BTreeMap<String, Arc<[u8]>>,
    /// Why the Secret's `tls.crt` and `tls.key` are not a valid certificate and key pair.
    pub pair_problem: Option<String>,
    /// Why `ca.crt` has no usable CA certificates.
    pub authorities_problem: Option<String>,
    /// What is wrong with the renewed certificate and key, while those of an earlier version of the
    /// Secret stay in use.
    pub renewal_problem: Option<String>,
    /// The `resourceVersion` at which the data in `files` last changed. It is part of the paths of
    /// these files.
    pub files_version: Arc<str>,
    /// Whether this is a stand-in for a Secret that cannot be read, used where only routes are
    /// checked. It has every key, with empty content.
    pub is_assumed: bool,
}

impl ObjectData {
    /// Returns this Secret or ConfigMap data as the successor of the version `earlier`. If a
    /// certificate renewal is broken, the certificate and key that have worked are kept.
    pub(super) fn following(mut self, earlier: Option<&Self>) -> Self {
        self.files_version = Arc::clone(&self.version);
        let Some(earlier) = earlier.filter(|earlier| !earlier.is_assumed) else {
            return self;
        };

        let is_renewal_broken = earlier.pair_problem.is_none() && self.pair_problem.is_some();
        if is_renewal_broken {
            self.renewal_problem = self.pair_problem.take();
            for key in ["tls.crt", "tls.key"] {
                if let Some(content) = earlier.files.get(key) {
                    self.files.insert(key.into(), Arc::clone(content));
                }
            }
        }

        if self.files == earlier.files {
            self.files_version = Arc::clone(&earlier.files_version);
        }

        self
    }

    /// Returns the path and the content of one key, as a file that a configuration can name.
    pub(super) fn file(&self, owner: &ObjectKey, key: &str) -> Option<(PathBuf, Arc<[u8]>)> {
        let content = match self.files.get(key) {
            Some(content) => Arc::clone(content),
            None if self.is_assumed => Arc::default(),
            None => return None,
        };

        let path = format!("/{}/{}/{key}", owner.document(), self.files_version);
        Some((path.into(), content))
    }
}
