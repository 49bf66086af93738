//! Translates Kubernetes objects into configuration fragments, and computes the status that each
//! object should have.
//!
//! Every node translates independently, and all get the same result. Each rule of an object becomes
//! a few configuration tables, which are validated separately from other rules. An invalid rule
//! still matches its requests and refuses them, and all other rules are served.
//!
//! [`ObjectStore`] holds the objects, [`Translator`] builds a configuration from them, and
//! [`WritePlan`] decides what is written back to the API server.
//!
//! The submodules share some terms:
//!
//! - A *part*, or fragment, is the configuration that one rule of an object becomes.
//! - The *base* configuration is that from the node's file or the cluster's documents, to which
//!   the parts are added.
//! - A *stamp* is a number that changes whenever some input does.
//! - A *note* is a problem that is reported as a Kubernetes Event.
//!
//! Objects are not replicated between nodes, are not tried on one node first, and have no revision
//! history. They are parsed into structs (`specs.rs`) and become configuration tables directly,
//! without TOML text in between. An object is translated again only if an input of its last
//! translation has changed.

mod backends;
mod challenges;
mod context;
mod desired_state;
mod error;
mod gateways;
mod ingress;
mod merge;
mod object;
mod overlaps;
mod owners;
mod part;
mod pods;
mod problem;
mod report;
mod routes;
mod settings;
mod specs;
mod status;
mod store;
mod table;
mod tenants;
mod tls_policy;
mod translator;
mod tunnel_bypasses;
mod unknown_fields;
mod values;
mod writes;

pub use config::object_key::{ObjectKey, ObjectKind, WatchedObjects};
pub use object::{Object, ObjectData};
pub use report::{ObjectReport, convert_objects, is_kubernetes, objects_of};
pub use store::ObjectStore;
pub use translator::{ObjectCounts, ObjectNote, Translator};
pub use unknown_fields::{DEFAULTS_KEY, defaults_of_definition};
pub use writes::{Write, WriteMethod, WritePlan, WriteResult};

use config::{
    AuthProvider, CarriedFiles, ConfigSource, Endpoint, ServiceConfig,
    object_key::{GATEWAY_GROUP, PART_FILE, host_owners_key, shortened, stable_hash},
};
use serde_json::Value;
use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    sync::Arc,
};

/// What the translation of Kubernetes objects needs from the node.
pub trait ObjectHost {
    /// Returns the source of the files and variables that `[[config.allow]]` grants to Kubernetes
    /// objects.
    fn source(&self) -> &dyn ConfigSource;

    /// Checks that the node can prepare these services and providers. The error says why not, such
    /// as a damaged password file.
    fn try_prepare(
        &self,
        services: &[Arc<ServiceConfig>],
        providers: &[Arc<AuthProvider>],
        files: &CarriedFiles,
    ) -> Result<(), String>;

    /// Returns the pods behind a port of a Kubernetes Service as endpoints without TLS, from its
    /// EndpointSlices.
    fn endpoints(&self, service: &Value, slices: &[Value], port: u16) -> Vec<Endpoint>;

    /// The host names of the certificate in a Secret's `tls.crt` and `tls.key`, in lower case.
    fn certificate_names(&self, certificate: &[u8], key: &[u8]) -> Vec<String>;
}

/// Returns a JSON string, or an empty string for any other value.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns a JSON value as a string, or `default`. The CRDs in an API server may set no defaults,
/// so shoal supplies them.
fn text_or<'v>(value: &'v Value, default: &'v str) -> &'v str {
    value.as_str().unwrap_or(default)
}

/// Returns the items of a JSON array, or none for any other value.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the strings in a JSON array.
fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value).iter().filter_map(Value::as_str)
}

/// Returns the keys and values of a JSON object, or none for any other value.
fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns a hash of `value` that is valid only for comparisons within one process.
fn fingerprint(value: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
