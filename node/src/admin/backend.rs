//! Implements [`AdminBackend`] for the node.

use super::{
    AdminBackend, Console, EventFilter, KeyLookupError, ListFilter, ListPart, NodeHealth, PendingKeyReset, RequestFilter, auth, cache,
    certificates, clients, events, failures, limits, lists, node_metrics::update_metrics, overview::Overview, queues, requests, traffic,
    upstreams,
};
use crate::{
    admin::explain,
    documents::Documents,
    live::{auth::LiveAuthMethod, drain::ShutdownMode, snapshot::LiveService},
    membership::{limit_usage::KeyUsageReport, member_pages::ClusterBackend},
    node::Node,
    records::{ReplicatedRecords, audit::AuditEvent},
    telemetry::{
        events::{Event, EventKind},
        log,
    },
};
use actors::{
    credentials::{identity::Identity, token_verifier::TokenRefusal},
    runtime::inspect::{ActorPath, ActorStatus, TreeEntry},
    service::{DrainCommand, DrainError, DrainResult},
};
use cluster::replica::Record;
use config::ProviderName;
use serde_json::Value;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// A node as its admin API sees it.
pub(crate) struct NodeBackend {
    pub(crate) node: Arc<Node>,
    /// The page for browsers.
    pub(crate) console: Console,
    overview: Overview,
}

impl NodeBackend {
    pub(crate) fn new(node: Arc<Node>, console: Console) -> Self {
        Self { node, console, overview: Overview::default() }
    }
}

impl AdminBackend for NodeBackend {
    fn health(&self) -> NodeHealth {
        let failing: Vec<_> = self.node.status.obstacles().map(String::from).collect();
        NodeHealth { started: self.node.status.is_started(), live: true, ready: failing.is_empty(), failing }
    }

    fn metrics(&self) -> String {
        update_metrics(&self.node);
        self.node.telemetry.metrics.render()
    }

    fn gateway(&self) -> Option<Arc<config::GatewayConfig>> {
        Some(self.node.snapshot.load().gateway.clone())
    }

    fn diff_objects(&self, question: &Value) -> Result<Value, String> {
        super::objects::diff(&self.node, question)
    }

    fn route(&self, id: &str) -> Option<Value> {
        self.node.snapshot.load().routing_table().get(id).map(|route| route.describe())
    }

    fn routes(&self, filter: &ListFilter, after: Option<&str>, count: usize) -> ListPart {
        lists::routes(&self.node, filter, after, count)
    }

    fn services(&self, filter: &ListFilter, after: Option<&str>, count: usize) -> ListPart {
        lists::services(&self.node, filter, after, count)
    }

    fn upstream(&self, service: &str) -> Option<Value> {
        let snapshot = self.node.snapshot.load();
        let live = snapshot.services.iter().find(|live| live.service.name.as_str() == service)?;
        Some(upstreams::service_json(live, &snapshot.gateway.node, self.node.world.now()))
    }

    fn overview(&self) -> Value {
        self.overview.json(&self.node)
    }

    fn failures(&self) -> Value {
        failures::failures_json(&self.node.telemetry.recent_requests)
    }

    fn client_limits(&self, client: &str) -> Value {
        clients::client_limits(&self.node, client)
    }

    fn config(&self) -> Value {
        let gateway = &self.node.snapshot.load().gateway;
        let mut described = gateway.describe();
        self.node.startup_settings.restore_in_description(gateway, &mut described);
        described
    }

    fn recent_requests(&self, filter: &RequestFilter) -> Value {
        requests::find(&self.node.telemetry.recent_requests, filter)
    }

    fn events(&self, filter: &EventFilter) -> Value {
        events::find(&self.node.telemetry.events, &self.node.snapshot.load().gateway.node.name, filter, self.node.world.wall_time())
    }

    fn upstreams(&self) -> Value {
        let snapshot = self.node.snapshot.load();
        let describe = |live: &Arc<LiveService>| upstreams::service_json(live, &snapshot.gateway.node, self.node.world.now());
        Value::Array(snapshot.services.iter().map(describe).collect())
    }

    fn traffic(&self) -> Value {
        traffic::traffic_json(&self.node)
    }

    fn certificates(&self) -> Value {
        certificates::certificates_json(&self.node)
    }

    fn renew_certificate(&self, name: &str) -> Option<Result<(), String>> {
        self.node.acme.request_renewal(name).map(|stored| stored.map_err(|why| why.to_string()))
    }

    fn bans(&self) -> Option<&crate::live::bans::Bans> {
        Some(&self.node.requests.bans)
    }

    fn cache(&self) -> Value {
        cache::cache_json(&self.node)
    }

    fn mirrors(&self, route: Option<&str>) -> Value {
        super::mirrors::mirrors_json(&self.node, route)
    }

    fn queues(&self) -> Value {
        serde_json::json!({ "items": queues::reports(&self.node), "stranded": queues::stranded(&self.node) })
    }

    fn auth(&self) -> Value {
        auth::providers_json(&self.node.snapshot.load(), self.node.world.now(), self.node.world.wall_time())
    }

    fn drain(&self, service: &str, endpoint: &str, wish: DrainCommand) -> Option<Result<DrainResult, DrainError>> {
        let snapshot = self.node.snapshot.load();
        let live = snapshot.services.iter().find(|live| live.service.name.as_str() == service)?;
        let drained = self.node.supervision.drain(live, endpoint, wish);
        if let Ok(DrainResult { changed: true, .. }) = drained {
            let (what, text) =
                if wish == DrainCommand::End { ("undrained", "takes requests again") } else { ("drained", "gets no new requests") };
            let about = format!("{endpoint} of {service}");
            let text = format!("{about} {text}, by hand");
            self.node.telemetry.events.log("upstreams", Event::new(EventKind::Endpoint, what, about, text, self.node.world.wall_time()));
        }
        Some(drained)
    }

    fn limits(&self, after: Option<&str>, count: usize) -> Vec<(String, Value)> {
        limits::page(&self.node, after, count)
    }

    fn top_refused(&self, limit: &str, count: usize, now: Instant) -> Option<Vec<Value>> {
        limits::refused(&self.node, limit, count, now)
    }

    fn key_usage(&self, limit: &str, key: &[String], now: Instant) -> Result<KeyUsageReport, KeyLookupError> {
        limits::usage(&self.node, limit, key, now)
    }

    fn reset_key(&self, limit: &str, key: &[String], now: Instant) -> Result<PendingKeyReset, KeyLookupError> {
        limits::reset(&self.node, limit, key, now)
    }

    fn records(&self) -> &ReplicatedRecords {
        &self.node.records
    }

    fn verify_token(&self, provider: &ProviderName, token: &[u8]) -> Option<Result<Arc<Identity>, TokenRefusal>> {
        let snapshot = self.node.snapshot.load();
        let live = snapshot.providers.iter().find(|live| live.provider.name == *provider)?;
        if let LiveAuthMethod::Token(issuer) = &live.method { Some(issuer.verify(token, self.node.world.wall_time())) } else { None }
    }

    fn replicate(&self, changed: &[Record]) {
        self.node.replicate(changed);
    }

    fn record_audit(&self, event: AuditEvent) {
        self.node.record_audit(event);
    }

    fn explain(&self, question: Value) -> Result<Value, String> {
        explain::explain_json(&self.node, question)
    }

    fn actors(&self) -> Vec<ActorStatus> {
        self.node.supervision.statuses()
    }

    fn actor(&self, id: &ActorPath) -> Option<TreeEntry> {
        self.node.supervision.find(id)
    }

    fn drills_allowed(&self) -> bool {
        self.node.snapshot.load().gateway.drills.allow
    }

    fn log_drill(&self, id: &ActorPath, what: &str) {
        log::write_line(format_args!("drill: {what} {id}"));
    }

    fn cluster(&self) -> Option<&dyn ClusterBackend> {
        self.node.cluster_node.as_deref().map(|part| part as &dyn ClusterBackend)
    }

    fn documents(&self) -> Option<&Arc<Documents>> {
        Some(&self.node.documents)
    }

    fn console(&self) -> &Console {
        &self.console
    }

    fn leave(&self, wait: bool) -> (String, Duration) {
        self.node.shutdown_requested.send_replace(Some(if wait { ShutdownMode::Graceful } else { ShutdownMode::Immediate }));
        let site = &self.node.snapshot.load().gateway.node;
        let noticing = if wait { site.drain_wait } else { Duration::ZERO };
        (site.name.to_string(), noticing + site.drain_bound)
    }
}
