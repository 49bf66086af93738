//! Checks the sections of the node's own file that no configuration document can have, and decides
//! whether the file's shared sections, such as routes, are used.

use super::{
    Definitions, NamedTables, SharedTables, acme, allowances, cluster, config_settings, first,
    implied_identity, key_vault, node, object_settings, operators, single, take_sections,
};
use crate::{
    file::{
        AdminTable, ClusterTable, ConfigReader, NodeTable, OperatorTable, Root, TelemetryTable,
        acme::AcmeTable, auth::ProviderTable, cache::NodeCacheTable, config_settings::ConfigTable,
        key_vault::KeyVaultTable, kubernetes::KubernetesTable, listener::ListenTable,
        value::SpannedList,
    },
    loader::LoadedFiles,
    sections::{FileRole, SharedSection},
};
use config::{
    AcmeConfig, AdminConfig, AuthProvider, ClusterConfig, ConfigOrigin, ConfigSettings,
    DrillsConfig, KeyVaultConfig, ListenerConfig, NodeConfig, ObjectSettings, TelemetryConfig,
    allowances::Allowance,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

/// The per-node sections of a configuration, from the node's local file. An `Option` is `None` if
/// that section has errors.
pub(crate) struct NodeSections {
    /// The start of the node's main file, at which problems without a location of their own are
    /// reported.
    pub(super) at: Span,
    pub(super) node: NodeConfig,
    pub(super) config: ConfigSettings,
    /// The entries of `[[config.allow]]`.
    pub(super) allowed: Vec<Allowance>,
    /// The settings of `[cluster]`. The outer option is `None` after an error, the inner one
    /// without `[cluster]`.
    pub(super) cluster: Option<Option<ClusterConfig>>,
    pub(super) listeners: Definitions<ListenerConfig>,
    /// Also `None` if no certificate is ordered.
    pub(super) acme: Option<AcmeConfig>,
    pub(super) admin: Option<AdminConfig>,
    pub(super) operators: Operators,
    pub(super) telemetry: Option<TelemetryConfig>,
    pub(super) drills: DrillsConfig,
    /// The `[cache]` table, not yet checked: that needs to know whether there is `[redis]`.
    pub(super) cache: Spanned<NodeCacheTable>,
    /// The `[kubernetes]` table, not yet checked: that happens with the services that need it.
    pub(super) kubernetes: Option<Spanned<KubernetesTable>>,
    /// `None` if the node serves no Kubernetes objects.
    pub(super) objects: Option<ObjectSettings>,
    /// The settings of `[key_vault]`; `None` if the table is missing or has errors.
    pub(super) key_vault: Option<KeyVaultConfig>,
}

/// Where the auth providers that `[[admin.operators]]` names are defined.
pub(super) enum Operators {
    /// The admin API's operators use the same auth providers as routes. Their tables are still
    /// unchecked, because those providers are checked later.
    Shared(SpannedList<OperatorTable>),
    /// The admin API's operators have auth providers that are separate from those of configuration
    /// documents, so that no document can lock operators out or make new ones.
    Own(Vec<Arc<AuthProvider>>),
}

impl NodeSections {
    /// Checks the node's own sections. Also returns the shared sections of the file, unless
    /// documents replace them. Returns `None` if the file cannot be read.
    pub(crate) fn new(
        own: LoadedFiles,
        role: FileRole<'_>,
        r: &mut ConfigReader<'_>,
    ) -> Option<(Self, Option<SharedTables>)> {
        let LoadedFiles {
            mut roots,
            shared_sections,
            ..
        } = own;
        let at = roots.first()?.meta.at;
        let mut shared = SharedTables::default();
        for root in &mut roots {
            shared.take_from(root);
        }

        let mut tables = NodeTables::take_from(&mut roots, at, r);
        let key_vault = tables
            .key_vault
            .and_then(|table| key_vault::key_vault(&table, r));
        let cluster_table = first(tables.cluster, "[cluster]", r);
        if let Some(cluster) = &cluster_table {
            implied_identity::complete(&mut tables.node.value, cluster, r);
        }

        // This comes before the checks below, which report what needs a cluster or a `state_dir`.
        record_cluster_and_state_dir(cluster_table.is_some(), &tables.node, r);

        // The checks consume the tables, so what later steps need of them is copied first.
        let mut bound = node::bound_addresses(&tables.listen);
        bound.extend(cluster_table.as_ref().and_then(|table| table.bind));
        let operator_tables = tables.admin.operators.value.clone();

        let allowed = allowed_entries(&tables.config, r);
        let config = config_settings::settings(&tables.config, r);
        let cluster = match cluster_table {
            Some(table) => cluster::cluster(table, &tables.node, r).map(Some),
            None => Some(None),
        };
        let mut admin = node::admin(tables.admin, r);
        let telemetry = node::telemetry(tables.telemetry, r);
        let (listeners, acme) = listeners_and_acme(tables.listen, tables.acme, r);

        let admin_bind = admin.as_ref().and_then(|admin| admin.bind);
        node::check_address_conflicts(&bound, admin_bind, tables.admin_bind_at, r);

        // Either the file's routes and definitions are served, or documents replace them.
        let serves_file = config.source == ConfigOrigin::File && role == FileRole::Own;
        let (operators, shared) = if serves_file {
            (Operators::Shared(operator_tables), Some(shared))
        } else {
            let kept =
                keep_operator_providers(shared, shared_sections, &operator_tables, &config, r);
            let providers = operators::own_providers(&operator_tables, kept, admin.as_mut(), r);
            (Operators::Own(providers), None)
        };

        let mut sections = Self {
            at,
            node: node::node(tables.node, r),
            config,
            allowed,
            cluster,
            listeners,
            acme,
            admin,
            operators,
            telemetry,
            drills: tables.drills,
            cache: tables.cache,
            kubernetes: tables.kubernetes,
            objects: None,
            key_vault,
        };

        // These settings come last, because they depend on other sections, such as the listeners.
        sections.objects = object_settings::settings(&mut sections, r);

        Some((sections, shared))
    }
}

/// The per-node sections as they are written. A missing one has its defaults, or is `None`.
struct NodeTables {
    admin: Spanned<AdminTable>,
    /// Where `admin.bind` is reported. `None` if no file has `[admin]`.
    admin_bind_at: Option<Span>,
    node: Spanned<NodeTable>,
    config: Spanned<ConfigTable>,
    telemetry: Spanned<TelemetryTable>,
    /// `[drills]` is one flag, which needs no check.
    drills: DrillsConfig,
    cache: Spanned<NodeCacheTable>,
    kubernetes: Option<Spanned<KubernetesTable>>,
    key_vault: Option<Spanned<KeyVaultTable>>,
    /// The listeners of all files.
    listen: NamedTables<ListenTable>,
    /// One table for each file that has the section; a second one is reported when it is checked.
    cluster: Vec<Spanned<ClusterTable>>,
    /// Like `cluster`.
    acme: Vec<Spanned<AcmeTable>>,
}

impl NodeTables {
    /// Takes the per-node sections out of the parsed files, and reports those that more than one
    /// file has. Defaults get the location `at`.
    fn take_from(roots: &mut [Root], at: Span, r: &mut ConfigReader<'_>) -> Self {
        let admins = take_sections(roots, |root| root.admin.take());
        let nodes = take_sections(roots, |root| root.node.take());
        let configs = take_sections(roots, |root| root.config.take());
        let telemetries = take_sections(roots, |root| root.telemetry.take());
        let drills = take_sections(roots, |root| root.drills.take());
        let caches = take_sections(roots, |root| root.cache.take());
        let kubernetes = take_sections(roots, |root| root.kubernetes.take());
        let key_vaults = take_sections(roots, |root| root.key_vault.take());

        Self {
            admin_bind_at: admins.first().map(|admin| admin.bind.at),
            admin: single(admins, "[admin]", at, r),
            node: single(nodes, "[node]", at, r),
            config: single(configs, "[config]", at, r),
            telemetry: single(telemetries, "[telemetry]", at, r),
            drills: DrillsConfig {
                allow: single(drills, "[drills]", at, r).value.allow.value,
            },
            cache: single(caches, "[cache]", at, r),
            kubernetes: first(kubernetes, "[kubernetes]", r),
            key_vault: first(key_vaults, "[key_vault]", r),
            listen: roots
                .iter_mut()
                .flat_map(|root| std::mem::take(&mut root.listen.value.0))
                .collect(),
            cluster: take_sections(roots, |root| root.cluster.take()),
            acme: take_sections(roots, |root| root.acme.take()),
        }
    }
}

/// Checks the entries of `[[config.allow]]`.
fn allowed_entries(config: &ConfigTable, r: &mut ConfigReader<'_>) -> Vec<Allowance> {
    config
        .allow
        .iter()
        .map(|table| allowances::allowance(table, r))
        .collect()
}

/// Tells the reader whether the node has a cluster and a `state_dir`. Where that is unknown, the
/// node is assumed to have them.
fn record_cluster_and_state_dir(has_cluster: bool, node: &NodeTable, r: &mut ConfigReader<'_>) {
    r.has_cluster = has_cluster || r.is_for_any_node;

    let is_state_dir_unknown = !node.meta.has_valid(&["state_dir"]) || r.is_for_any_node;
    r.has_state_dir = node::state_dir(node, r).is_some() || is_state_dir_unknown;
}

/// Checks the listeners, and `[acme]`, which orders their certificates.
fn listeners_and_acme(
    listen: NamedTables<ListenTable>,
    acme_tables: Vec<Spanned<AcmeTable>>,
    r: &mut ConfigReader<'_>,
) -> (Definitions<ListenerConfig>, Option<AcmeConfig>) {
    let mut listeners = Definitions::new("listener", "[listen.NAME]", listen, r, node::listener);
    let acme_table = first(acme_tables, "[acme]", r);
    let acme = acme::acme(acme_table, &mut listeners, r);

    (listeners, acme)
}

/// Returns the only part of a file's shared sections that documents do not replace: the auth
/// providers that operators sign in with. With the cluster's documents, the rest is reported.
fn keep_operator_providers(
    shared: SharedTables,
    shared_sections: Vec<SharedSection>,
    operators: &SpannedList<OperatorTable>,
    config: &ConfigSettings,
    r: &mut ConfigReader<'_>,
) -> NamedTables<ProviderTable> {
    let (of_operators, of_routes): (Vec<_>, Vec<_>) = shared
        .auth
        .into_iter()
        .partition(|(name, _)| is_named_by(operators, name));
    if config.source == ConfigOrigin::Cluster {
        report_replaced_sections(shared_sections, &of_routes, r);
    }

    of_operators
}

/// Whether an entry of `[[admin.operators]]` names this auth provider.
fn is_named_by(operators: &SpannedList<OperatorTable>, provider: &str) -> bool {
    operators
        .iter()
        .filter_map(|rule| rule.auth.as_ref())
        .any(|auth| *auth.value == *provider)
}

/// Reports the shared sections and auth providers of the file, which the cluster's documents
/// replace.
fn report_replaced_sections(
    sections: Vec<SharedSection>,
    providers: &NamedTables<ProviderTable>,
    r: &mut ConfigReader<'_>,
) {
    let providers = providers.iter().map(|(name, _)| SharedSection {
        name: "auth",
        at: name.at,
    });
    for section in sections.into_iter().chain(providers) {
        section.report(r);
    }
}
