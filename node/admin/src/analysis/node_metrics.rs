//! Updates the metrics whose values are counted elsewhere, and removes the series of objects that
//! are no longer configured.

use crate::node::Node;
use actors::{
    runtime::inspect::ActorStatus,
    service::{EndpointVerdict, LEVELS_MAX, ServiceCounters},
};
use cluster::store::StoreError;
use config::{Limit, LimitBackend, LimitScope, OPERATOR_BAN, unix_time};
use live::snapshot::{LiveRoute, LiveService, Snapshot, differing};
use outbound::key_vault::SecretStatus;
use std::{
    cell::LazyCell,
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};
use strum::VariantArray;
use telemetry::metrics::{
    ACME_CERT_NOT_AFTER, ACME_FAILURES, API_KEYS, API_KEYS_UNPROVABLE, AUDIT_FULL, BANS,
    BANS_OVERFLOWED, BODY_MEMORY_USED, BREAKER_OPEN, CACHE_MEMORY, CACHE_PURGE_COLLISIONS,
    CACHE_USED, ConfigObject, HTTP_CLIENT_OPEN_CONNECTIONS, LimitMetrics, MIRROR_MEMORY_USED,
    OVERLOADED, RATELIMIT_DECISIONS, RATELIMIT_IN_FLIGHT, RATELIMIT_STORE, RECORDS_FILL,
    RECORDS_TROUBLE, TELEMETRY_DROPPED, UPLOAD_SPACE_USED, UPSTREAM_PANIC, USAGE_STORED,
    USAGE_TOGETHER, USAGE_TROUBLE, USAGE_WITHOUT_COPIES, VAULT_AGE, VAULT_FAILING,
};

/// The classes of actors, as metrics name them.
const CLASSES: [&str; 5] = ["duty", "pool", "service", "shard", "supervisor"];

/// Updates the metrics whose values are counted elsewhere. Reads files.
pub fn update_metrics(node: &Node) {
    node.telemetry.stats.process.observe(&*node.world.disk());
    let snapshot = node.snapshot.load();
    for live in snapshot.services.iter() {
        update_service_metrics(node, live, &snapshot.gateway.node.region);
    }

    update_actor_metrics(node);
    super::problems::update_metrics(node);
    node.telemetry
        .metrics
        .gauge(&UPLOAD_SPACE_USED, &[])
        .set(node.requests.bodies.uploads.used() as f64);

    let dropped_lines = node.world.log().dropped();
    if dropped_lines > 0 {
        node.telemetry
            .metrics
            .counter(&TELEMETRY_DROPPED, &["node_log"])
            .raise_to(dropped_lines);
    }

    if snapshot.uses_bodies {
        node.telemetry
            .metrics
            .gauge(&BODY_MEMORY_USED, &[])
            .set(node.requests.bodies.memory.used() as f64);
    }

    if snapshot.uses_cache {
        node.telemetry
            .metrics
            .gauge(&CACHE_USED, &[])
            .set(node.cache.store.used() as f64);
        node.telemetry
            .metrics
            .gauge(&CACHE_MEMORY, &[])
            .set(node.cache.store.memory() as f64);
        node.telemetry
            .metrics
            .gauge(&CACHE_PURGE_COLLISIONS, &[])
            .set(node.cache.purge_collisions());
    }

    for status in node.acme.statuses() {
        let ends = status
            .certificate
            .map(|(not_after, _)| unix_time(not_after))
            .unwrap_or_default();
        node.telemetry
            .metrics
            .gauge(&ACME_CERT_NOT_AFTER, &[&status.name])
            .set(ends.as_secs() as f64);
        node.telemetry
            .metrics
            .gauge(&ACME_FAILURES, &[&status.name])
            .set(f64::from(status.failures));
    }

    node.documents.update_metrics();
    if let Some(objects) = &node.objects {
        objects.update_metrics();
    }

    super::queues::update_metrics(node);
    update_ban_metrics(node);
    if node
        .snapshot
        .load()
        .routes
        .iter()
        .any(|live| live.mirrors.is_some())
    {
        node.telemetry
            .metrics
            .gauge(&MIRROR_MEMORY_USED, &[])
            .set(node.requests.copies.memory.used() as f64);
    }

    update_usage_metrics(node);
    update_vault_metrics(node);
    node.telemetry
        .metrics
        .gauge(&API_KEYS, &[])
        .set(node.records.keys.len() as f64);
    node.telemetry
        .metrics
        .gauge(&API_KEYS_UNPROVABLE, &[])
        .set(node.records.keys.count_unverifiable(node.world.wall_time()) as f64);

    node.telemetry
        .metrics
        .gauge(&RECORDS_TROUBLE, &[])
        .set(f64::from(u8::from(
            node.records
                .last_error()
                .is_some_and(|error| error != StoreError::NoStateDir),
        )));

    node.telemetry
        .metrics
        .gauge(&RECORDS_FILL, &[])
        .set(node.records.fill());
    node.telemetry
        .metrics
        .gauge(&AUDIT_FULL, &[])
        .set(f64::from(u8::from(node.records.is_audit_full())));

    if let Some(cluster_node) = &node.cluster_node {
        cluster_node.update_metrics(&node.telemetry.metrics);
    }

    if snapshot.gateway.redis.is_some() {
        node.telemetry
            .metrics
            .gauge(&RATELIMIT_STORE, &[])
            .set(f64::from(u8::from(
                node.outbound.redis_store.is_connected(),
            )));
    } else {
        node.telemetry
            .metrics
            .remove_series(&RATELIMIT_STORE, |_| true);
    }

    let slots_held = node.limiter.slots_held();
    for limited in snapshot.limits() {
        if limited.limit.concurrent.is_some() {
            node.telemetry
                .metrics
                .gauge(&RATELIMIT_IN_FLIGHT, &[limited.limit.name.as_str()])
                .set(slots_held(&limited.policy) as f64);
        }

        let counts = limited.policy.counts();
        let metrics = LimitMetrics::new(
            &node.telemetry.metrics,
            limited.limit.name.as_str(),
            basis(&limited.limit),
        );
        metrics.allow.raise_to(counts.granted);
        metrics.deny.raise_to(counts.refused);
        metrics.shadow_deny.raise_to(counts.shadow_refused);
        metrics.overflowed.raise_to(counts.overflowed);
        metrics.returned.raise_to(counts.returned);
        if let Some(unshared) = limited.policy.unshared_keys() {
            metrics.unshared.raise_to(unshared.count);
        }
    }
}

fn update_vault_metrics(node: &Node) {
    let metrics = &node.telemetry.metrics;
    let mut statuses = node
        .outbound
        .key_vault
        .iter()
        .flat_map(|it| it.statuses())
        .collect::<Vec<_>>();

    // Not those that only a draft or a refused file has named.
    statuses.retain(|status| {
        node.snapshot
            .load()
            .gateway
            .files
            .binary_search(&status.secret.path())
            .is_ok()
    });

    for family in [&VAULT_FAILING, &VAULT_AGE] {
        metrics.remove_series(family, |labels| {
            !statuses
                .iter()
                .any(|status| *status.secret.as_str() == *labels[0])
        });
    }

    for SecretStatus {
        secret,
        age,
        is_failing,
    } in statuses
    {
        metrics
            .gauge(&VAULT_FAILING, &[secret.as_str()])
            .set(f64::from(u8::from(is_failing)));
        metrics
            .gauge(&VAULT_AGE, &[secret.as_str()])
            .set(age.unwrap_or_default().as_secs_f64());
    }
}

fn update_service_metrics(node: &Node, live: &LiveService, region: &Arc<str>) {
    let endpoints = live.endpoints.load();
    let open: usize = endpoints
        .upstreams
        .iter()
        .map(|upstream| upstream.open_connections())
        .sum();
    live.metrics.set_gauge(&HTTP_CLIENT_OPEN_CONNECTIONS, open);

    let limit = live
        .load
        .status()
        .decision
        .and_then(|decision| decision.limit);
    live.metrics.set_gauge(&OVERLOADED, limit.is_some().into());

    if let Some(metrics) = &live.overload_metrics {
        metrics
            .limit
            .set(limit.map_or(0.0, |limit| limit.in_flight.round().into()));
    }

    let verdicts = live.state.report(node.world.now());
    let mut counts = BTreeMap::new();
    for located in endpoints.located.iter() {
        let name = located.name();
        let region = located.endpoint.region.as_ref().unwrap_or(region);
        let report = verdicts.endpoint(&name);
        for &verdict in EndpointVerdict::VARIANTS {
            let count: &mut usize = counts
                .entry((region.clone(), verdict.as_str()))
                .or_default();
            *count += usize::from(report.is_some_and(|report| report.verdict == verdict));
        }
    }

    live.metrics.set_endpoints(&counts);
    let shares = endpoints.balancer.shares();
    let panicking = (0..LEVELS_MAX)
        .filter(|level| shares.is_panicking(*level))
        .count();
    let open = verdicts
        .endpoints
        .iter()
        .filter(|report| report.verdict == EndpointVerdict::Open)
        .count();

    live.metrics.set_gauge(&UPSTREAM_PANIC, panicking);
    live.metrics.set_gauge(&BREAKER_OPEN, open);

    let ServiceCounters {
        probes_passed,
        probes_failed,
        ejections,
    } = live.state.counters();
    if live.service.health.is_some() {
        live.metrics.set_probes(probes_passed, probes_failed);
    }

    for (why, count) in ejections {
        live.metrics.set_ejections(why.as_str(), count);
    }
}

fn update_actor_metrics(node: &Node) {
    let tree = node.supervision.tree();

    // A class without actors is reported with empty mailboxes.
    let mut classes: BTreeMap<&'static str, (u64, f64)> =
        CLASSES.into_iter().map(|class| (class, (0, 0.0))).collect();
    for ActorStatus {
        kind, depth, bound, ..
    } in tree.statuses()
    {
        let (waiting, fullest) = classes.entry(kind).or_default();
        *waiting += depth;
        if bound > 0 {
            *fullest = fullest.max(depth as f64 / bound as f64);
        }
    }

    for (class, (depth, fill)) in classes {
        node.telemetry.stats.node.set_mailboxes(class, depth, fill);
    }

    for (class, reason, count) in tree.restarts() {
        node.telemetry.stats.node.set_restarts(class, reason, count);
    }
}

/// Removes the metric series of routes, services, limits, listeners, providers, queues and
/// certificates that the served configuration no longer has.
pub fn remove_stale_series(node: &Node, replaced: &Snapshot) {
    let snapshot = node.snapshot.load_full();
    let gateway = &snapshot.gateway;
    let limits: HashMap<&str, &Limit> = snapshot
        .limits()
        .map(|it| (it.limit.name.as_str(), &*it.limit))
        .collect();

    let metrics = &node.telemetry.metrics;
    for live in differing(&replaced.services, &snapshot.services).0 {
        metrics.check_again(ConfigObject::Service, live.service.name.as_str());
    }

    let is_served = |id: &str| {
        gateway
            .routes
            .with_id(id)
            .iter()
            .any(|route| route.versions.is_none())
    };

    for live in differing(&replaced.routes, &snapshot.routes)
        .0
        .into_iter()
        .flat_map(LiveRoute::with_inner)
    {
        if !is_served(live.route.id.as_str()) {
            metrics.check_again(ConfigObject::Route, live.route.id.as_str());
        }
    }

    // A route with versions counts only its copies under its own id.
    let has_mirror = |id: &str| {
        gateway
            .routes
            .with_id(id)
            .iter()
            .any(|route| !route.mirrors().is_empty())
    };

    let listeners: HashSet<&str> = gateway
        .listeners
        .iter()
        .map(|listener| listener.name.as_str())
        .collect();

    let routes = LazyCell::new(|| {
        snapshot
            .served_routes()
            .map(|live| live.route.id.as_str())
            .collect::<HashSet<_>>()
    });

    let mut certificates = node.telemetry.stats.certificates();
    certificates.extend(
        gateway
            .acme
            .iter()
            .flat_map(|acme| acme.names.iter())
            .map(|name| name.to_string()),
    );

    node.telemetry
        .metrics
        .remove_objects(|noun, name| match noun {
            ConfigObject::Route => !is_served(name) && !routes.contains(name) && !has_mirror(name),
            ConfigObject::Service => snapshot.service(&name.into()).is_none(),
            ConfigObject::Limit => !limits.contains_key(name),
            ConfigObject::Listener => !listeners.contains(name),
            ConfigObject::Provider => !gateway
                .providers
                .iter()
                .any(|provider| provider.name.as_str() == name),
            ConfigObject::Queue => snapshot.queue(name).is_none(),
            ConfigObject::Lookup => snapshot.lookup(name).is_none(),
            ConfigObject::Processor => snapshot.processor(name).is_none(),
            ConfigObject::Ban => {
                name != OPERATOR_BAN && !gateway.bans.iter().any(|rule| *rule.name == *name)
            }
            ConfigObject::Certificate => !certificates.contains(name),
        });

    let is_concurrent = |name: &str| {
        limits
            .get(name)
            .is_some_and(|limit| limit.concurrent.is_some())
    };

    node.telemetry
        .metrics
        .remove_series(&RATELIMIT_IN_FLIGHT, |labels| {
            labels.iter().any(|limit| !is_concurrent(limit))
        });

    // A limit whose decisions have another basis than before must not be in two series.
    node.telemetry
        .metrics
        .remove_series(&RATELIMIT_DECISIONS, |labels| match labels {
            [limit, _, before] => limits
                .get(&**limit)
                .is_some_and(|limit| basis(limit) != &**before),
            _ => false,
        });
}

/// Returns the metric label value that says where a limit is counted: in Redis, across the cluster,
/// or on this node alone.
fn basis(limit: &Limit) -> &'static str {
    match (limit.backend, limit.scope) {
        (LimitBackend::Redis, _) => "redis",
        (LimitBackend::Memory, LimitScope::Cluster) => "cluster",
        (LimitBackend::Memory, LimitScope::Node) => "local_only",
    }
}

pub(crate) fn update_ban_metrics(node: &Node) {
    let snapshot = node.snapshot.load();
    let bans = &node.requests.bans;
    let metrics = &node.telemetry.metrics;
    let names = snapshot.gateway.bans.iter().map(|rule| &*rule.name);
    let mut counts: BTreeMap<&str, u32> =
        names.chain([OPERATOR_BAN]).map(|name| (name, 0)).collect();

    let table = bans.table();
    for (key, _) in table.current(node.world.now()) {
        if let Some(count) = counts.get_mut(key.rule.as_deref().unwrap_or(OPERATOR_BAN)) {
            *count += 1;
        }
    }

    for (name, count) in counts {
        metrics.gauge(&BANS, &[name]).set(count.into());
    }

    metrics
        .counter(&BANS_OVERFLOWED, &[])
        .raise_to(table.overflowed);
}

pub(crate) fn update_usage_metrics(node: &Node) {
    let (status, metrics) = (node.usage.status(), &node.telemetry.metrics);
    metrics.gauge(&USAGE_STORED, &[]).set(status.bytes as f64);
    metrics
        .gauge(&USAGE_WITHOUT_COPIES, &[])
        .set(status.files_without_copies as f64);
    metrics
        .counter(&USAGE_TOGETHER, &[])
        .raise_to(status.counted_together);
    metrics
        .gauge(&USAGE_TROUBLE, &[])
        .set(u8::from(status.last_error.is_some()).into());
}
