//! The whole configuration as JSON for operators, and its revision.
//!
//! The revision is a hash of the description, so this module and `gateway/describe.rs` decide which
//! settings the revision covers.

use crate::{
    GatewayConfig, Revision, TokensConfig,
    gateway::{describe_edits, remove_locations},
};
use serde_json::{Value, json};

impl GatewayConfig {
    /// Returns the whole configuration with all defaults filled in.
    pub fn describe(&self) -> Value {
        let mut described = json!({
            "revision": self.revision,
            "node": self.node,
            "cluster": self.cluster,
            "config": self.config,
            "listeners": self.listeners,
            "services": self.services,
            "limits": self.limits,
            "auth": self.providers,
            "tokens": self.tokens,
            "routes": self.routes.each_once().map(|route| route.describe()).collect::<Vec<_>>(),
            "cache": self.cache,
            "redis": self.redis,
            "kubernetes": self.kubernetes,
            "admin": self.admin,
            "telemetry": self.telemetry,
            "drills": self.drills,
            "files": self.files,
        });

        if let Some(acme) = &self.acme {
            described["acme"] = json!(acme);
        }
        if let Some(objects) = &self.objects {
            described["kubernetes"]["objects"] = json!(objects.settings);
        }

        if let Some(key_vault) = &self.key_vault {
            described["key_vault"] = json!(key_vault);
        }
        if !self.apis.is_empty() {
            described["apis"] = json!(self.apis);
        }

        if let Some(errors) = self.routes.default_errors() {
            described["default_errors"] = json!(errors);
        }
        if let Some(headers) = self.routes.default_error_headers() {
            described["default_error_headers"] = describe_edits(headers);
        }

        if !self.queues.is_empty() {
            described["queues"] = self
                .queues
                .iter()
                .map(|queue| json!(queue.config))
                .collect();
        }

        if !self.processors.is_empty() {
            described["processors"] = self
                .processors
                .iter()
                .map(|processor| json!(processor.config))
                .collect();
        }

        if !self.bans.is_empty() {
            described["bans"] = json!(self.bans);
        }

        described
    }

    /// Returns the configuration's revision: a hash of the parts that all nodes of a cluster should
    /// have in common.
    pub fn shared_revision(&self) -> Revision {
        self.revision.clone()
    }

    /// Computes the revision of a configuration from files, over its services, limits, routes and
    /// authentication.
    ///
    /// Settings of the node itself, its listeners and its admin API are left out. Whitespace,
    /// comments, order, files, and defaults that are written out do not change the hash.
    pub fn hash_shared_parts(&self) -> Revision {
        // One after the other: as a tree, the description of a route takes many times the memory of
        // the route.
        fn sorted(parts: impl Iterator<Item = Value>) -> Value {
            let text = |mut part: Value| {
                remove_locations(&mut part);
                part.to_string()
            };

            let mut parts: Vec<String> = parts.map(text).collect();
            parts.sort();
            parts.into()
        }

        let mut common = json!({
            "services": sorted(
                self.services
                    .iter()
                    .map(|service| without_environment(json!(service))),
            ),
            "limits": sorted(self.limits.iter().map(|limit| json!(limit))),
            "auth": sorted(self.providers.iter().map(|provider| json!(provider))),
            "routes": sorted(self.routes.iter().map(|route| route.describe())),
        });

        if self.tokens != TokensConfig::default() {
            common["tokens"] = json!(self.tokens);
        }
        if !self.queues.is_empty() {
            common["queues"] = sorted(self.queues.iter().map(|queue| json!(queue.config)));
        }

        if !self.processors.is_empty() {
            common["processors"] = sorted(
                self.processors
                    .iter()
                    .map(|processor| json!(processor.config)),
            );
        }

        if !self.bans.is_empty() {
            common["bans"] = sorted(self.bans.iter().map(|rule| json!(rule)));
        }
        if let Some(errors) = self.routes.default_errors() {
            common["errors"] = json!(errors);
        }
        if let Some(headers) = self.routes.default_error_headers() {
            common["error_headers"] = describe_edits(headers);
        }

        Revision::from_texts(std::iter::once(common.to_string().as_str()))
    }
}

/// Removes from a service's description the credential settings that were taken implicitly from the
/// node's environment. They can differ between nodes with the same configuration file.
fn without_environment(mut service: Value) -> Value {
    if let Some(Value::Object(credentials)) = service.get_mut("credentials") {
        credentials.retain(|key, _| key != "from_environment");
    }
    service
}
