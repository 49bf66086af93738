//! Compares two configurations part by part. A part that only moved within its file counts as
//! unchanged.
//!
//! It also decides which changes need a restart.

mod affected_routes;
mod opened_routes;
mod routes;
mod sampled_values;
mod taken_ids;

pub use opened_routes::{opened_by_change, opened_routes, silently_opened_routes};
pub use sampled_values::asks_about_values;
pub use taken_ids::taken_ids;

use crate::{
    AdminConfig, AuthProvider, ClusterConfig, GatewayConfig, Limit, ListenerConfig, NodeConfig,
    ObjectSettings, ProcessorConfig, QueueConfig, Route, ServiceConfig, ValueMatch,
    gateway::UndescribedKeys, object_key::WatchedObjects,
};
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    collections::{HashMap, HashSet},
    fmt,
    iter::zip,
    mem::discriminant,
    sync::Arc,
};

/// The difference between two configurations.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct ConfigDiff {
    pub listeners: ResourceChanges,
    pub services: ResourceChanges,
    pub routes: ResourceChanges,
    /// The changes to the limits defined in `[limit.NAME]`. A limit that is written inline counts
    /// as part of its route.
    pub limits: ResourceChanges,
    /// Authentication providers.
    pub auth: ResourceChanges,
    #[serde(skip_serializing_if = "ResourceChanges::is_empty")]
    pub queues: ResourceChanges,
    #[serde(skip_serializing_if = "ResourceChanges::is_empty")]
    pub processors: ResourceChanges,
    #[serde(skip_serializing_if = "ResourceChanges::is_empty")]
    pub bans: ResourceChanges,
    /// Whether `[node]` has changed. Each flag below says the same of the section of its name.
    pub node: bool,
    pub cluster: bool,
    /// Whether `[config]` has changed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub config: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cache: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub acme: bool,
    pub admin: bool,
    pub telemetry: bool,
    pub drills: bool,
    pub redis: bool,
    pub kubernetes: bool,
    /// Whether the settings of the cluster's own tokens have changed.
    pub tokens: bool,
    /// The routes that required credentials, allowed only some networks or had conditions before
    /// the change, and now admit every caller.
    pub opened: Vec<Arc<str>>,
    /// The routes whose access checks become weaker without admitting every caller, each with the
    /// keys of those checks. Set only for a proposed configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weakened: Vec<Arc<str>>,
    /// The sections, such as `[listen.main]`, that still ask for client certificates but no longer
    /// have revocation lists.
    #[serde(skip)]
    pub without_revocations: Vec<String>,
    /// The changed settings that take effect only when the node restarts, by their names in the
    /// configuration file.
    pub later: Vec<&'static str>,
    /// If some changed settings could not be applied and keep their old value, the message that
    /// says why.
    pub kept: Option<String>,
    /// The old settings of the queues that the change removes or gives another type.
    #[serde(skip)]
    pub abandoned_queues: Vec<Arc<QueueConfig>>,
    /// Messages for the operator about what is still stored, on the node that applied the change,
    /// in the queues that the change removes or gives another type.
    #[serde(skip)]
    pub left_behind: Vec<String>,
}

/// The names of the resources of one kind, such as services, that a configuration change adds,
/// removes or changes, in the order of the files.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct ResourceChanges {
    pub added: Vec<Arc<str>>,
    pub removed: Vec<Arc<str>>,
    pub changed: Vec<Arc<str>>,
}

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
            crate::BanRule::eq_ignoring_place,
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
            watched: WatchedObjects::of(gateway),
        }
    }

    /// Returns the settings that differ in `new` and take effect at the next start, as written in
    /// the file.
    pub fn pending_changes(&self, new: &GatewayConfig) -> Vec<&'static str> {
        let old_node = &self.node;
        let new_node = &new.node;
        let old_cluster = self.cluster.as_ref().map(ClusterConfig::at_startup);
        let new_cluster = new.cluster.as_ref().map(ClusterConfig::at_startup);
        let new_watched = WatchedObjects::of(new);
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

/// A list from the old configuration, and the same list from the new one.
type OldAndNew<'a, T> = (&'a [Arc<T>], &'a [Arc<T>]);

/// Returns the old and the new routes, without the unchanged ones at the start and the end.
fn routes_that_may_differ<'g>(
    old: &'g GatewayConfig,
    new: &'g GatewayConfig,
) -> OldAndNew<'g, Route> {
    without_common_ends((old.routes.as_slice(), new.routes.as_slice()), |a, b| {
        Arc::ptr_eq(a, b) || a.is_copy_of(b)
    })
}

/// Strips the common prefix and suffix of two lists. After a change of one document, only that
/// document's parts remain.
pub fn without_common_ends<T>(
    (old, new): OldAndNew<'_, T>,
    is_common: fn(&Arc<T>, &Arc<T>) -> bool,
) -> OldAndNew<'_, T> {
    let start = old
        .iter()
        .zip(new)
        .take_while(|(a, b)| is_common(a, b))
        .count();
    let old = &old[start..];
    let new = &new[start..];

    let end = old
        .iter()
        .rev()
        .zip(new.iter().rev())
        .take_while(|(a, b)| is_common(a, b))
        .count();

    (&old[..old.len() - end], &new[..new.len() - end])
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

impl ConfigDiff {
    /// Returns whether the two compared configurations are equal. `kept`, which reports settings
    /// that could not be applied, is ignored.
    pub fn is_empty(&self) -> bool {
        let no_changes = Self {
            kept: self.kept.clone(),
            ..Self::default()
        };
        *self == no_changes
    }

    /// Returns a warning about routes that the change opens to every caller, and about messages
    /// left in queues that it removes or gives another type. `None` if there are neither.
    pub fn warning(&self) -> Option<String> {
        let removed_lists = self.without_revocations.iter().map(|section| {
            format!(
                "`client_crl` was removed from {section}, so revoked certificates are accepted \
                 again"
            )
        });

        self.opened_text()
            .into_iter()
            .chain(removed_lists)
            .chain(self.left_behind.iter().cloned())
            .reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns a sentence that names the routes that were protected before the change and now admit
    /// every caller, or `None` if there are none.
    pub fn opened_text(&self) -> Option<String> {
        const NAMED_MAX: usize = 5;

        let mut routes = self.opened[..self.opened.len().min(NAMED_MAX)].join(", ");
        if routes.is_empty() {
            return None;
        }
        if self.opened.len() > NAMED_MAX {
            routes += &format!(" and {} more", self.opened.len() - NAMED_MAX);
        }

        Some(format!(
            "previously protected routes are now open to all callers: {routes}"
        ))
    }
}

impl ResourceChanges {
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty() && self.changed.is_empty()
    }
}

/// Formats the configuration changes as one log line, with the numbers of added, removed and
/// changed items: `routes +1 -2 ~3, services ~1, admin`.
impl fmt::Display for ConfigDiff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            ("listeners", &self.listeners),
            ("services", &self.services),
            ("routes", &self.routes),
            ("limits", &self.limits),
            ("auth", &self.auth),
            ("queues", &self.queues),
            ("processors", &self.processors),
            ("bans", &self.bans),
        ];
        let mut parts: Vec<String> = kinds
            .iter()
            .filter(|(_, changes)| !changes.is_empty())
            .map(|(kind, changes)| format!("{kind}{changes}"))
            .collect();

        let sections = [
            ("node", self.node),
            ("cluster", self.cluster),
            ("config", self.config),
            ("cache", self.cache),
            ("acme", self.acme),
            ("admin", self.admin),
            ("telemetry", self.telemetry),
            ("drills", self.drills),
            ("redis", self.redis),
            ("kubernetes", self.kubernetes),
            ("tokens", self.tokens),
        ];

        for (name, has_changed) in sections {
            if has_changed {
                parts.push(name.to_string());
            }
        }

        if parts.is_empty() {
            f.write_str("nothing")
        } else {
            f.write_str(&parts.join(", "))
        }
    }
}

impl fmt::Display for ResourceChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ('+', self.added.len()),
            ('-', self.removed.len()),
            ('~', self.changed.len()),
        ];
        for (sign, count) in counts {
            if count > 0 {
                write!(f, " {sign}{count}")?;
            }
        }

        Ok(())
    }
}

impl ListenerConfig {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl ServiceConfig {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl Limit {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl AuthProvider {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }
}

impl Route {
    /// Compares two routes except for their source location. Services are compared by name: a
    /// change in a service does not change the route.
    ///
    /// It compares the JSON descriptions of the routes, from which the hash of a revision is made
    /// too, and then the settings that a description masks or omits.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        if !self.has_same_operation_policies(other) {
            return false;
        }

        let (described, rest) = self.content();
        let (other_described, other_rest) = other.content();
        let UndescribedKeys {
            providers,
            version_routes,
            request,
            response,
            rules,
            deadlines,
            is_max_body_written,
        } = rest;

        // Whether `max_body` is written or has its default matters only for gRPC, because the
        // default does not apply to client-streaming calls.
        described == other_described
            && zip(providers, other_rest.providers).all(|(a, b)| a.eq_ignoring_place(b))
            && zip(version_routes, other_rest.version_routes).all(|(a, b)| a.eq_ignoring_place(b))
            && request == other_rest.request
            && response == other_rest.response
            && rules == other_rest.rules
            && deadlines == other_rest.deadlines
            && (is_max_body_written == other_rest.is_max_body_written || !self.leads_to_grpc())
    }

    /// Whether the OpenAPI operations that have policies of their own are the same in both routes.
    fn has_same_operation_policies(&self, other: &Self) -> bool {
        let (Some(ours), Some(theirs)) = (&self.operations, &other.operations) else {
            return true;
        };

        for (our_route, their_route) in zip(&ours.routes, &theirs.routes) {
            if let Some(operation) = &our_route.operation
                && operation.has_policies
                && !our_route.eq_ignoring_place(their_route)
            {
                return false;
            }
        }

        true
    }

    fn leads_to_grpc(&self) -> bool {
        self.services().iter().any(|service| service.grpc.is_some())
    }
}

impl PartialEq for ValueMatch {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(a), Self::Exact(b)) => a == b,
            (Self::Regex(a), Self::Regex(b)) => a.as_str() == b.as_str(),
            (Self::Present, Self::Present) | (Self::Absent, Self::Absent) => true,
            _ => false,
        }
    }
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
