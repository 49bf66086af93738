//! Compares two configurations part by part. A part that only moved within its file counts as
//! unchanged.
//!
//! It also decides which changes need a restart.

mod opened_routes;
mod routes;
mod sampled_values;
mod taken_ids;

pub use opened_routes::{opened_by_change, opened_routes, silently_opened_routes};
pub use sampled_values::asks_about_values;
pub use taken_ids::taken_ids;

use config::{
    AdminConfig, AuthProvider, ClusterConfig, ConfigDiff, GatewayConfig, Limit, ListenerConfig,
    NodeConfig, ObjectSettings, OldAndNew, ProcessorConfig, QueueConfig, ResourceChanges, Route,
    ServiceConfig, object_key::WatchedObjects, without_common_ends,
};
use serde_json::{Value, json};
use std::{
    collections::{HashMap, HashSet},
    mem::discriminant,
    sync::Arc,
};

/// Returns the queues of `old` that `new` lacks, or stores in another place.
pub fn abandoned_queues(old: &GatewayConfig, new: &GatewayConfig) -> Vec<Arc<QueueConfig>> {
    let mut abandoned = queue_configs(old);
    abandoned.retain(|queue| !keeps_queue(new, queue));
    abandoned
}

/// Whether `gateway` has a queue with the same name and the same type of store.
fn keeps_queue(gateway: &GatewayConfig, queue: &QueueConfig) -> bool {
    gateway.queues.iter().any(|other| {
        other.config.name == queue.name
            && discriminant(&other.config.store) == discriminant(&queue.store)
    })
}

fn queue_configs(gateway: &GatewayConfig) -> Vec<Arc<QueueConfig>> {
    gateway
        .queues
        .iter()
        .map(|queue| Arc::clone(&queue.config))
        .collect()
}

fn processor_configs(gateway: &GatewayConfig) -> Vec<Arc<ProcessorConfig>> {
    gateway
        .processors
        .iter()
        .map(|processor| Arc::clone(&processor.config))
        .collect()
}

/// Compares two configurations like [`diff`], and also reports requests that move from one route to
/// a less protected one.
pub fn diff_of_change(old: &GatewayConfig, new: &GatewayConfig) -> ConfigDiff {
    ConfigDiff {
        opened: opened_by_change(old, new),
        weakened: opened_routes::weakened_by_change(old, new),

        ..diff(old, new)
    }
}

/// Compares the current configuration with the new one.
pub fn diff(old: &GatewayConfig, new: &GatewayConfig) -> ConfigDiff {
    ConfigDiff {
        abandoned_queues: abandoned_queues(old, new),
        left_behind: Vec::new(),
        queues: changes(
            &queue_configs(old),
            &queue_configs(new),
            |queue| &queue.name,
            QueueConfig::eq_ignoring_place,
        ),
        processors: changes(
            &processor_configs(old),
            &processor_configs(new),
            |processor| &processor.name,
            ProcessorConfig::eq_ignoring_place,
        ),
        bans: changes(
            &old.bans,
            &new.bans,
            |rule| &rule.name,
            config::BanRule::eq_ignoring_place,
        ),
        listeners: changes(
            &old.listeners,
            &new.listeners,
            |listener| listener.name.as_str(),
            ListenerConfig::eq_ignoring_place,
        ),
        services: changes(
            &old.services,
            &new.services,
            |service| service.name.as_str(),
            ServiceConfig::eq_ignoring_place,
        ),
        routes: routes::route_changes(old, new),
        limits: changes(
            &old.limits,
            &new.limits,
            |limit| limit.name.as_str(),
            Limit::eq_ignoring_place,
        ),
        auth: changes(
            &old.providers,
            &new.providers,
            |provider| provider.name.as_str(),
            AuthProvider::eq_ignoring_place,
        ),
        node: old.node != new.node,
        cluster: old.cluster != new.cluster,
        config: old.config.differs_in_effect(&new.config),
        cache: old.cache != new.cache,
        acme: old.acme != new.acme,
        admin: old.admin != new.admin,
        telemetry: old.telemetry != new.telemetry,
        drills: old.drills != new.drills,
        redis: old.redis != new.redis,
        kubernetes: old.kubernetes != new.kubernetes
            || object_settings(old) != object_settings(new),
        tokens: old.tokens != new.tokens,
        opened: opened_routes(old, new),
        weakened: Vec::new(),
        without_revocations: without_revocations(old, new),
        later: StartupSettings::new(old).pending_changes(new),
        kept: None,
    }
}

fn object_settings(gateway: &GatewayConfig) -> Option<&ObjectSettings> {
    gateway.objects.as_ref().map(|objects| &*objects.settings)
}

/// The settings that a node reads only when it starts.
#[derive(Clone, Debug)]
pub struct StartupSettings {
    node: NodeConfig,
    cluster: Option<ClusterConfig>,
    admin: AdminConfig,
    watched: Option<WatchedObjects>,
}

impl StartupSettings {
    pub fn new(gateway: &GatewayConfig) -> Self {
        Self {
            node: gateway.node.clone(),
            cluster: gateway.cluster.clone(),
            admin: gateway.admin.clone(),
            watched: WatchedObjects::from_gateway(gateway),
        }
    }

    /// Returns the settings that differ in `new` and take effect at the next start, as written in
    /// the file.
    pub fn pending_changes(&self, new: &GatewayConfig) -> Vec<&'static str> {
        let old_node = &self.node;
        let new_node = &new.node;
        let old_cluster = self.cluster.as_ref().map(ClusterConfig::at_startup);
        let new_cluster = new.cluster.as_ref().map(ClusterConfig::at_startup);
        let new_watched = WatchedObjects::from_gateway(new);
        let watches_other_objects = new_watched.is_some() && new_watched != self.watched;

        let parts = [
            ("[node] name", old_node.name != new_node.name),
            (
                "[node] region (as advertised to peers)",
                old_node.region != new_node.region,
            ),
            (
                "[node] zone (as advertised to peers)",
                old_node.zone != new_node.zone,
            ),
            ("[node] state_dir", old_node.state_dir != new_node.state_dir),
            ("[node] workers", old_node.workers != new_node.workers),
            ("[cluster]", old_cluster != new_cluster),
            ("[admin]", self.admin != new.admin),
            ("[kubernetes] watched objects", watches_other_objects),
        ];

        parts
            .into_iter()
            .filter(|(_, changed)| *changed)
            .map(|(part, _)| part)
            .collect()
    }

    /// Replaces the settings that need a restart in `described`, the JSON of a newer configuration,
    /// with those that are in effect.
    pub fn restore_in_description(&self, new: &GatewayConfig, described: &mut Value) {
        let later = self.pending_changes(new);
        if later.is_empty() {
            return;
        }

        described["cluster"] = json!(self.cluster);
        described["admin"] = json!(self.admin);
        described["node"]["name"] = json!(self.node.name);
        described["node"]["state_dir"] = json!(self.node.state_dir);
        described["node"]["workers"] = json!(self.node.workers);
        described["at_next_start"] = json!(later);
    }
}

/// Returns the old and the new routes, without the unchanged ones at the start and the end.
fn routes_that_may_differ<'g>(
    old: &'g GatewayConfig,
    new: &'g GatewayConfig,
) -> OldAndNew<'g, Route> {
    without_common_ends((old.routes.as_slice(), new.routes.as_slice()), |a, b| {
        Arc::ptr_eq(a, b) || a.is_copy_of(b)
    })
}

/// Pairs old and new resources by name, and lists those that are added, removed or changed.
fn changes<T>(
    old: &[Arc<T>],
    new: &[Arc<T>],
    name_of: fn(&T) -> &str,
    is_same: fn(&T, &T) -> bool,
) -> ResourceChanges {
    let (old, new) = without_common_ends((old, new), Arc::ptr_eq);
    let old_by_name: HashMap<&str, &Arc<T>> =
        old.iter().map(|part| (name_of(part), part)).collect();
    let mut kept = HashSet::new();
    let mut changes = ResourceChanges::default();

    for part in new {
        let name = name_of(part);
        let Some(before) = old_by_name.get(name) else {
            changes.added.push(name.into());
            continue;
        };

        kept.insert(name);
        if !Arc::ptr_eq(before, part) && !is_same(before, part) {
            changes.changed.push(name.into());
        }
    }

    changes.removed = old
        .iter()
        .map(|part| name_of(part))
        .filter(|name| !kept.contains(name))
        .map(Arc::from)
        .collect();

    changes
}

fn without_revocations(old: &GatewayConfig, new: &GatewayConfig) -> Vec<String> {
    let mut sections = Vec::new();
    for before in &old.listeners {
        let had_lists = before
            .tls
            .as_ref()
            .is_some_and(|tls| tls.client_crl.is_some());
        if had_lists
            && let Some(after) = new.listeners.iter().find(|it| it.name == before.name)
            && after.asks_for_certificates()
            && after
                .tls
                .as_ref()
                .is_some_and(|tls| tls.client_crl.is_none())
        {
            sections.push(format!("[listen.{}]", before.name));
        }
    }
    sections
}
