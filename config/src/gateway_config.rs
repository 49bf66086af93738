//! The whole checked configuration of a node.
//!
//! `check` builds a [`GatewayConfig`] only if there is no error, and it never changes afterwards.

mod describe;
mod fallbacks;
mod held;

pub use fallbacks::Fallbacks;
pub use held::{DocumentInputs, HeldDocument, HeldDocuments, HeldState};

use crate::{
    AcmeConfig, AdminConfig, ApiConfig, AuthProvider, BanRule, CacheConfig, CarriedFiles,
    ClusterConfig, ConfigSettings, DrillsConfig, KeyVaultConfig, KubernetesConfig, Limit,
    ListenerConfig, NodeConfig, OBJECT_PREFIX, ObjectSettings, ProcessorConfig, ProcessorWithRoute,
    QueueWithRoute, RedisConfig, Revision, Route, RoutingTable, ServiceConfig, TelemetryConfig,
    TokensConfig, UpstreamCredentials, VaultIdentity,
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The whole configuration of a node.
#[derive(Clone, Debug)]
pub struct GatewayConfig {
    /// Hash of the parts that all nodes share; equal configurations have equal revisions on every
    /// node.
    pub revision: Revision,
    pub node: NodeConfig,
    pub config: ConfigSettings,
    /// The `[cluster]` settings. `None` if the node is not part of a cluster.
    pub cluster: Option<ClusterConfig>,
    pub listeners: Vec<Arc<ListenerConfig>>,
    /// The ACME settings. `None` if no listener gets certificates by ACME.
    pub acme: Option<Arc<AcmeConfig>>,
    pub services: Vec<Arc<ServiceConfig>>,
    /// Limits from `[limit.NAME]`. Inline limits are in their route.
    pub limits: Vec<Arc<Limit>>,
    /// The entries of `limit` in `[defaults]`, as they are written.
    pub default_limits: Vec<Arc<str>>,
    /// Ways to authenticate callers, from `[auth.NAME]`. Those that are only for operators come
    /// last.
    pub providers: Vec<Arc<AuthProvider>>,
    /// APIs with several versions.
    pub apis: Vec<Arc<ApiConfig>>,
    pub queues: Vec<QueueWithRoute>,
    pub processors: Vec<ProcessorWithRoute>,
    pub lookups: Vec<crate::LookupWithRoute>,
    pub bans: Vec<Arc<BanRule>>,
    /// The settings for the tokens that this cluster issues.
    pub tokens: TokensConfig,
    pub routes: Arc<RoutingTable>,
    pub cache: CacheConfig,
    /// The Redis that counts the limits with `backend = "redis"`, and may hold the cached responses
    /// of a region.
    pub redis: Option<RedisConfig>,
    /// How to reach the Kubernetes API server. `None` if no service has pods as endpoints and no
    /// Kubernetes objects are served.
    pub kubernetes: Option<KubernetesConfig>,
    /// The settings for serving Kubernetes objects. `None` if the node serves none.
    pub objects: Option<ObjectsConfig>,
    /// The Azure Key Vault settings. `None` if `[key_vault]` is not written, so that its defaults
    /// apply.
    pub key_vault: Option<KeyVaultConfig>,
    pub admin: AdminConfig,
    pub telemetry: TelemetryConfig,
    pub drills: DrillsConfig,
    /// Every file on the disk that was read, including secrets and certificates. Changes to them
    /// trigger a reload.
    pub files: Vec<PathBuf>,
    /// Path and text of the node's local configuration file and of the files that it includes.
    pub sources: Vec<(PathBuf, Arc<str>)>,
    /// Path and text of the schemas, OpenAPI documents and templates that the node's own files
    /// name.
    pub body_files: Vec<(PathBuf, Arc<str>)>,
    /// The files bundled in the cluster's configuration documents. Paths in settings may lead there
    /// instead of to the disk.
    pub carried: CarriedFiles,
    pub held: HeldDocuments,
    /// The local files and environment variables that the configuration documents were built with,
    /// so that the next configuration can keep serving a document whose secret has disappeared.
    pub inputs: DocumentInputs,
}

/// The part of a configuration that concerns serving Kubernetes objects.
#[derive(Clone, Debug)]
pub struct ObjectsConfig {
    pub settings: Arc<ObjectSettings>,
    /// The reader's `SharedDefinitions`. They contain tables of the file, which this crate does not
    /// know.
    pub shared: Arc<dyn std::any::Any + Send + Sync>,
    /// The same configuration without the parts from Kubernetes objects. Set only in a
    /// configuration that has such parts.
    pub base: Option<Arc<GatewayConfig>>,
}

impl GatewayConfig {
    pub fn processor(&self, name: &str) -> Option<&Arc<ProcessorConfig>> {
        self.processors
            .iter()
            .map(|processor| &processor.config)
            .find(|config| *config.name == *name)
    }

    /// Returns the secret files that are not among [`files`](Self::files), because the node reads
    /// them again whenever it needs them.
    pub fn unwatched_secret_files(&self) -> impl Iterator<Item = &Path> {
        let of_vault = self.key_vault.iter().map(|vault| match &vault.identity {
            VaultIdentity::Written(credentials) | VaultIdentity::Found(credentials) => credentials,
        });
        let of_parts = self
            .services
            .iter()
            .flat_map(|it| it.credentials.as_deref())
            .chain(self.redis.iter().flat_map(|it| &it.credentials));

        let tokens = of_parts
            .chain(of_vault)
            .filter_map(|credentials| match credentials {
                UpstreamCredentials::AzureWorkloadIdentity(identity) => Some(
                    [&identity.token_file]
                        .into_iter()
                        .chain(&identity.from_environment.token_file),
                ),
                _ => None,
            });

        let collectors = self
            .telemetry
            .otlp
            .iter()
            .flat_map(|otlp| otlp.traces.iter().chain(&otlp.logs));
        let keys = collectors
            .flat_map(|collector| &collector.tls.identity)
            .map(|identity| &identity.key);

        tokens
            .flatten()
            .chain(keys)
            .chain(self.kubernetes.iter().map(|it| &it.token))
            .map(PathBuf::as_path)
    }

    /// Returns the routes that use this authentication provider, including the routes for API
    /// versions and operations.
    pub fn routes_of_provider<'a>(
        &'a self,
        provider: &'a AuthProvider,
    ) -> impl Iterator<Item = &'a Arc<Route>> {
        let all = self
            .routes
            .iter()
            .flat_map(|route| std::iter::once(route).chain(route.inner_routes()));
        all.filter(|route| route.has_provider(&provider.name))
    }

    /// Returns the configuration from the file or the documents alone, without the parts from
    /// Kubernetes objects.
    pub fn without_objects(self: &Arc<Self>) -> &Arc<Self> {
        self.objects
            .as_ref()
            .and_then(|objects| objects.base.as_ref())
            .unwrap_or(self)
    }

    /// Whether a route, service, limit or provider of this name comes from a Kubernetes object.
    pub fn is_of_object(&self, name: &str) -> bool {
        self.objects.is_some() && name.starts_with(OBJECT_PREFIX)
    }

    /// Returns the content of a file that a setting names, if it is bundled in a cluster-stored
    /// configuration document.
    pub fn carried_file(&self, path: &Path) -> Option<&[u8]> {
        self.carried.get(path)
    }

    /// Returns the routes of one cluster-stored configuration document, in a configuration that is
    /// made of such documents alone.
    pub fn routes_of<'g>(&'g self, document: &'g str) -> impl Iterator<Item = &'g Arc<Route>> {
        let all = self.routes.as_slice();

        // Routes follow each other by the names of their documents, except for those that tell the
        // status of messages, which come last.
        let is_made = |route: &&Arc<Route>| route.is_status_route();
        let (written, made) =
            all.split_at(all.len() - all.iter().rev().take_while(is_made).count());
        let is_own = move |route: &&Arc<Route>| route.place.document() == Some(document);
        let from = written.partition_point(|route| route.place.document() < Some(document));
        written[from..]
            .iter()
            .take_while(is_own)
            .chain(made.iter().filter(is_own))
    }
}
