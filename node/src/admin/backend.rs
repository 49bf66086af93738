//! Implements [`AdminBackend`] for the node.

use super::{
    AdminBackend, Console, EventFilter, KeyLookupError, KeyUsageReport, NodeHealth, PendingKeyReset, RequestFilter, auth, clients, events,
    limits, requests, traffic, upstreams, versions,
};
use crate::{
    admin::explain,
    live::{auth::LiveAuthMethod, drain::ShutdownMode, snapshot::LiveService},
    membership::member_pages::ClusterBackend,
    node::Node,
    records::{
        ReplicatedRecords,
        audit::{self, AuditEvent},
    },
    telemetry::{
        events::{Event, EventKind},
        log,
    },
};
use actors::{
    identity::Identity,
    inspect::{ActorPath, ActorStatus, TreeEntry},
    service::{DrainCommand, DrainError, DrainResult},
    token_verifier::TokenRefusal,
};
use cluster::replica::Record;
use config::ProviderName;
use serde_json::Value;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

impl AdminBackend for Node {
    fn health(&self) -> NodeHealth {
        let mut failing = Vec::new();
        if !self.is_started() {
            failing.push("starting".to_string());
        }
        if self.drain.is_announced() {
            failing.push("draining".to_string());
        }
        if self.records.catching_up().is_some() {
            failing.push("catching up with other nodes".to_string());
        }
        if self.limiter.is_awaiting_peer_quotas() {
            failing.push("waiting for the usage of quotas from other nodes".to_string());
        }
        NodeHealth { started: self.is_started(), live: true, ready: self.is_ready(), failing }
    }

    fn metrics(&self) -> String {
        self.update_metrics();
        self.metrics.render()
    }

    fn route(&self, id: &str) -> Option<Value> {
        self.snapshot.load().routing_table().get(id).map(|route| route.describe())
    }

    fn routes(&self, after: Option<&str>, count: usize) -> Vec<(String, Value)> {
        let snapshot = self.snapshot.load();
        let mut routes: Vec<_> =
            snapshot.routing_table().iter().filter(|route| after.is_none_or(|after| route.id.as_str() > after)).collect();
        routes.sort_by(|a, b| a.id.cmp(&b.id));
        routes.into_iter().take(count).map(|route| (route.id.to_string(), route.describe())).collect()
    }

    fn config(&self) -> Value {
        let gateway = &self.snapshot.load().gateway;
        let mut described = gateway.describe();
        self.startup_settings.restore_in_description(gateway, &mut described);
        described
    }

    fn recent_requests(&self, filter: &RequestFilter) -> Value {
        requests::find(&self.recent_requests, filter)
    }

    fn events(&self, filter: &EventFilter) -> Value {
        events::find(&self.events, &self.snapshot.load().gateway.node.name, filter, self.world.wall_time())
    }

    fn upstreams(&self) -> Value {
        let snapshot = self.snapshot.load();
        let describe = |live: &Arc<LiveService>| upstreams::service_json(live, &snapshot.gateway.node, self.world.now());
        Value::Array(snapshot.services.iter().map(describe).collect())
    }

    fn traffic(&self) -> Value {
        traffic::traffic_json(self)
    }

    fn versions(&self) -> Value {
        versions::versions_json(&self.snapshot.load().gateway.apis, &self.version_calls)
    }

    fn auth(&self) -> Value {
        auth::providers_json(&self.snapshot.load(), self.world.now(), self.world.wall_time())
    }

    fn drain(&self, service: &str, endpoint: &str, wish: DrainCommand) -> Option<Result<DrainResult, DrainError>> {
        let snapshot = self.snapshot.load();
        let live = snapshot.services.iter().find(|live| live.service.name.as_str() == service)?;
        let drained = self.supervision.drain(live, endpoint, wish);
        if let Ok(DrainResult { changed: true, .. }) = drained {
            let (what, text) =
                if wish == DrainCommand::End { ("undrained", "takes requests again") } else { ("drained", "gets no new requests") };
            let about = format!("{endpoint} of {service}");
            let text = format!("{about} {text}, by hand");
            self.events.log("upstreams", Event::new(EventKind::Endpoint, what, about, text, self.world.wall_time()));
        }
        Some(drained)
    }

    fn limits(&self, after: Option<&str>, count: usize) -> Vec<(String, Value)> {
        limits::page(self, after, count)
    }

    fn top_refused(&self, limit: &str, count: usize, now: Instant) -> Option<Vec<Value>> {
        limits::refused(self, limit, count, now)
    }

    fn key_usage(&self, limit: &str, key: &[String], now: Instant) -> Result<KeyUsageReport, KeyLookupError> {
        limits::usage(self, limit, key, now)
    }

    fn reset_key(&self, limit: &str, key: &[String], now: Instant) -> Result<PendingKeyReset, KeyLookupError> {
        limits::reset(self, limit, key, now)
    }

    fn records(&self) -> &ReplicatedRecords {
        &self.records
    }

    fn verify_token(&self, provider: &ProviderName, token: &[u8]) -> Option<Result<Arc<Identity>, TokenRefusal>> {
        let snapshot = self.snapshot.load();
        let live = snapshot.providers.iter().find(|live| live.provider.name == *provider)?;
        if let LiveAuthMethod::Token(issuer) = &live.method { Some(issuer.verify(token, self.world.wall_time())) } else { None }
    }

    fn replicate(&self, changed: &[Record]) {
        clients::replicate_changes(self, changed);
    }

    fn record_audit(&self, event: AuditEvent) {
        clients::replicate_changes(self, &audit::record_event(&self.records, &self.access_log, event));
    }

    fn explain(&self, question: Value) -> Result<Value, String> {
        explain::explain_json(self, question)
    }

    fn actors(&self) -> Vec<ActorStatus> {
        self.supervision.tree().statuses()
    }

    fn actor(&self, id: &ActorPath) -> Option<TreeEntry> {
        self.supervision.tree().find(id)
    }

    fn drills_allowed(&self) -> bool {
        self.snapshot.load().gateway.drills.allow
    }

    fn log_drill(&self, id: &ActorPath, what: &str) {
        log::write_line(format_args!("drill: {what} {id}"));
    }

    fn cluster(&self) -> Option<&dyn ClusterBackend> {
        self.cluster_node.as_deref().map(|part| part as &dyn ClusterBackend)
    }

    fn console(&self) -> &Console {
        &self.console
    }

    fn leave(&self, wait: bool) -> (String, Duration) {
        self.shutdown_requested.send_replace(Some(if wait { ShutdownMode::Graceful } else { ShutdownMode::Immediate }));
        let site = &self.snapshot.load().gateway.node;
        let noticing = if wait { site.drain_wait } else { Duration::ZERO };
        (site.name.to_string(), noticing + site.drain_bound)
    }
}
