//! The format of a configuration file: every table and key with its type and default.
//!
//! `docs/configuration.md` and the JSON Schema are generated from the doc comments of the keys, so
//! these are written for operators. A value that is wrong by itself is reported while it is read;
//! `check` reports values that contradict each other.

pub(crate) mod acme;
pub(crate) mod allowance;
pub(crate) mod api;
pub(crate) mod auth;
pub(crate) mod ban;
pub mod bodies;
pub(crate) mod cache;
pub mod choice;
pub(crate) mod cluster;
pub(crate) mod config_settings;
pub(crate) mod credentials;
pub(crate) mod defaults;
pub(crate) mod endpoint;
mod expansion;
pub(crate) mod expression;
pub(crate) mod fallback;
pub(crate) mod grpc;
pub(crate) mod health;
mod hints;
pub mod json_schema;
pub(crate) mod key_vault;
pub(crate) mod kubernetes;
pub(crate) mod limit;
pub(crate) mod listener;
pub(crate) mod lookup;
pub mod manual;
pub(crate) mod mirror;
mod node;
pub(crate) mod otlp;
pub(crate) mod overload;
pub(crate) mod permission;
pub(crate) mod processor;
pub(crate) mod quantity;
pub(crate) mod queue;
pub(crate) mod reader;
pub(crate) mod reference;
mod route;
pub(crate) mod route_test;
mod section;
mod service;
pub(crate) mod text;
pub(crate) mod tokens;
mod tunnel;
pub(crate) mod unfilled;
pub(crate) mod value;
pub(crate) mod value_schema;
mod variables;

pub(crate) use cluster::{ClusterTable, ClusterTlsTable};
pub(crate) use node::{
    AccessLogTable, AdminTable, LogFieldsChoice, NodeTable, OperatorTable, OutputTable,
    TelemetryTable,
};
pub use reader::{ConfigReader, ConfigValue};
pub(crate) use route::{
    DeadlinesOverride, RedirectTable, RequestTable, RespondTable, ResponseTable, RetryOverride,
    RouteTable, SplitTable,
};
pub(crate) use service::{
    BalanceTable, DiscoveryTable, EndpointTable, PoolTable, RetryTable, ServiceTable,
    ServiceTlsTable,
};

use acme::AcmeTable;
use api::ApiTable;
use auth::ProviderTable;
use ban::BanTable;
use cache::NodeCacheTable;
use config_settings::ConfigTable;
use defaults::DefaultsTable;
use key_vault::KeyVaultTable;
use kubernetes::KubernetesTable;
use limit::{LimitTable, RedisTable};
use listener::ListenTable;
use lookup::LookupTable;
use node::DrillsTable;
use processor::ProcessorTable;
use queue::QueueTable;
use reader::SharedStr;
use route_test::TestTable;
use section::section;
use tokens::TokensTable;
use tunnel::TunnelRoute;
use value::{FormatVersion, SpannedList, SpannedMap};

const COUNT_MAX: i64 = i64::MAX;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

section! {
    /// The top level of a file.
    Root {
        /// Version of the configuration format.
        version: FormatVersion,
        /// Other configuration files to include, such as `["routes.d/*.toml"]`. `*` stands for a
        /// part of the name of a file or a folder; matching files are read in alphabetical order.
        /// Included files cannot include others.
        include: SpannedList<SharedStr> = [],
        /// Settings of this node: its name, location, state directory and resource limits.
        node: NodeTable,
        /// How nodes of a cluster find and trust each other. A node without this section runs
        /// alone.
        cluster: ClusterTable,
        /// Where services, routes and limits come from: this file, or documents stored in the
        /// cluster.
        config: ConfigTable,
        /// A listener: one or more addresses on which the node accepts requests.
        listen: SpannedMap<ListenTable> = {},
        /// The ACME certificate authority (CA) that issues and renews the certificates for the host
        /// names in a listener's `tls.acme`.
        acme: AcmeTable,
        /// A service (also called an upstream or backend): a set of interchangeable endpoints to
        /// which routes forward requests.
        service: SpannedMap<ServiceTable> = {},
        /// An API with several versions.
        api: SpannedMap<ApiTable> = {},
        /// A queue that holds the requests stored by routes with `enqueue`, and delivers them to a
        /// service.
        queue: SpannedMap<QueueTable> = {},
        /// An external service, such as a web application firewall, that inspects the requests of
        /// routes with `process`.
        processor: SpannedMap<ProcessorTable> = {},
        /// A request to a service whose response is read by the routes that name it in `lookup`.
        lookup: SpannedMap<LookupTable> = {},
        /// An authentication provider. As soon as one is defined, every route requires
        /// authentication unless its `auth` says otherwise.
        auth: SpannedMap<ProviderTable> = {},
        /// The built-in token service, which issues tokens to the cluster's own clients and users.
        tokens: TokensTable,
        /// A route: which requests it matches, and how they are handled. The most specific match
        /// wins, regardless of the order in the file.
        route: SpannedList<RouteTable> = [],
        /// A [tunnel](tunnels.md), which relays TCP or TLS connections to a service without reading
        /// what is in them.
        tunnel: SpannedList<TunnelRoute> = [],
        /// Default settings for routes that do not set these keys themselves. A route turns a
        /// default off with an empty value, or with `auth = "none"` for authentication.
        defaults: DefaultsTable,
        /// A rate limit, quota or concurrency limit, shared by all routes that name it.
        limit: SpannedMap<LimitTable> = {},
        /// A rule that temporarily bans a caller on all nodes after it has received too many error
        /// responses.
        ban: SpannedMap<BanTable> = {},
        /// The response cache for routes with `cache`: how much memory it uses, and how the nodes
        /// of a region share responses.
        cache: NodeCacheTable,
        /// The Redis server that counts limits with `backend = "redis"`, and stores responses for
        /// `[cache] region = "redis"`. While it does not respond, the nodes continue without it.
        redis: RedisTable,
        /// Access to the Kubernetes API server, which is used to discover the pods of `k8s://`
        /// endpoints and to read Gateways and Ingresses. In a pod, `server`, `token` and `ca` need
        /// not be set.
        kubernetes: KubernetesTable,
        /// How this node fetches the secrets and certificates written as
        /// `{ key_vault = "https://…" }` from Azure Key Vault. In Azure, the defaults usually work.
        key_vault: KeyVaultTable,
        /// The admin API. Other machines can reach it only if you set `token` and `tls`. Prometheus
        /// and health probes do not need it: use `serve = ["health", "metrics"]` on an internal
        /// listener.
        admin: AdminTable,
        /// Access log, metrics and traces.
        telemetry: TelemetryTable,
        /// Fault injection, for testing how the node recovers from failures.
        drills: DrillsTable,
        /// A [test](ci.md): a request, who sends it, and what has to happen. `shoal check` and
        /// `shoal apply` run the tests. Their values cannot come from variables.
        test: SpannedList<TestTable> = [],
    }
}

/// Returns the headers of up to three tables that have the key, as error messages name them.
fn tables_with(key: &str) -> Vec<String> {
    fn search(schema: &value_schema::ValueSchema, name: &str, key: &str, found: &mut Vec<String>) {
        let Some(table) = schema.table() else { return };
        let keys = (table.keys)();
        if keys.iter().any(|known| known.name == key) {
            found.push(name.to_string());
        }

        for inner in keys {
            search(
                &inner.schema,
                &format!(
                    "`{}` of {}",
                    inner.name,
                    name.rsplit(" of ").next().unwrap_or(name)
                ),
                key,
                found,
            );
        }
    }

    let mut found = Vec::new();
    let value_schema::ValueSchema::Table(root) = Root::schema() else {
        return found;
    };

    for section in (root.keys)() {
        search(
            &section.schema,
            &manual::table_header(section.name, &section.schema),
            key,
            &mut found,
        );
    }

    found.truncate(3);
    found
}
