//! Implements [`AdminBackend`] for the node.

use super::{
    AdminBackend, Console, ListFilter, ListPart, NodeHealth, lists, node_metrics::update_metrics,
    overview::Overview, upstreams,
};
use crate::{
    admin::explain::{self, ExplainRequest, Explanation},
    node::Node,
};
use actors::{
    credentials::{identity::Identity, token_verifier::TokenRefusal},
    runtime::inspect::{ActorPath, ActorStatus, TreeEntry},
    service::{DrainCommand, DrainError, DrainResult},
};
use api::{
    configuration::{ConfigDescription, RouteDescription, ServiceSummary},
    upstreams::UpstreamReport,
};
use cluster::replica::Record;
use config::ProviderName;
use data_plane::{
    live::{auth::LiveAuthMethod, drain::ShutdownMode, snapshot::LiveService},
    membership::member_api::ClusterBackend,
    records::{ReplicatedRecords, audit::AuditEvent},
    telemetry::{
        events::{Event, EventKind},
        log,
    },
};
use serde_json::Value;
use std::{sync::Arc, time::Duration};

/// A node as its admin API sees it.
pub(crate) struct NodeBackend {
    pub(crate) node: Arc<Node>,
    /// The web console.
    pub(crate) console: Console,
    overview: Overview,
}

impl NodeBackend {
    pub(crate) fn new(node: Arc<Node>, console: Console) -> Self {
        Self {
            node,
            console,
            overview: Overview::default(),
        }
    }
}

impl AdminBackend for NodeBackend {
    fn node(&self) -> Option<&Arc<Node>> {
        Some(&self.node)
    }

    fn overview(&self) -> Option<&Overview> {
        Some(&self.overview)
    }

    fn health(&self) -> NodeHealth {
        let failing: Vec<_> = self.node.status.obstacles().map(String::from).collect();
        NodeHealth {
            started: self.node.status.is_started(),
            live: true,
            ready: failing.is_empty(),
            failing,
        }
    }

    fn metrics(&self) -> String {
        update_metrics(&self.node);
        self.node.telemetry.metrics.render()
    }

    fn route(&self, id: &str) -> Option<Value> {
        self.node
            .snapshot
            .load()
            .routing_table()
            .get(id)
            .map(|route| route.describe())
    }

    fn routes(
        &self,
        filter: &ListFilter,
        after: Option<&str>,
        count: usize,
    ) -> ListPart<RouteDescription> {
        lists::routes(&self.node, filter, after, count)
    }

    fn services(
        &self,
        filter: &ListFilter,
        after: Option<&str>,
        count: usize,
    ) -> ListPart<ServiceSummary> {
        lists::services(&self.node, filter, after, count)
    }

    fn upstream(&self, service: &str) -> Option<UpstreamReport> {
        let snapshot = self.node.snapshot.load();
        let live = snapshot
            .services
            .iter()
            .find(|live| live.service.name.as_str() == service)?;
        Some(upstreams::upstream_report(
            live,
            &snapshot.gateway.node,
            self.node.world.now(),
        ))
    }

    fn config(&self) -> ConfigDescription {
        let gateway = &self.node.snapshot.load().gateway;
        let mut described = gateway.describe();
        self.node
            .startup_settings
            .restore_in_description(gateway, &mut described);

        // The rest is moved and not read, because it has megabytes with thousands of routes.
        let Value::Object(mut rest) = described else {
            unreachable!("a configuration is described as an object")
        };
        rest.remove("revision");
        let node = rest
            .remove("node")
            .and_then(|node| serde_json::from_value(node).ok())
            .expect("a node has a name, a region and a zone");

        ConfigDescription {
            revision: gateway.revision.0.to_string(),
            node,
            rest,
        }
    }

    fn upstreams(&self) -> Vec<UpstreamReport> {
        let snapshot = self.node.snapshot.load();
        let describe = |live: &Arc<LiveService>| {
            upstreams::upstream_report(live, &snapshot.gateway.node, self.node.world.now())
        };
        snapshot.services.iter().map(describe).collect()
    }

    fn drain(
        &self,
        service: &str,
        endpoint: &str,
        wish: DrainCommand,
    ) -> Option<Result<DrainResult, DrainError>> {
        let snapshot = self.node.snapshot.load();
        let live = snapshot
            .services
            .iter()
            .find(|live| live.service.name.as_str() == service)?;
        let drained = self.node.supervision.drain(live, endpoint, wish);
        if let Ok(DrainResult { changed: true, .. }) = drained {
            let (what, text) = if wish == DrainCommand::End {
                ("undrained", "takes requests again")
            } else {
                ("drained", "gets no new requests")
            };

            let about = format!("{endpoint} of {service}");
            let text = format!("{about} {text}, by hand");
            self.node.telemetry.events.log(
                "upstreams",
                Event::new(
                    EventKind::Endpoint,
                    what,
                    about,
                    text,
                    self.node.world.wall_time(),
                ),
            );
        }

        Some(drained)
    }

    fn records(&self) -> &ReplicatedRecords {
        &self.node.records
    }

    fn verify_token(
        &self,
        provider: &ProviderName,
        token: &[u8],
    ) -> Option<Result<Arc<Identity>, TokenRefusal>> {
        let snapshot = self.node.snapshot.load();
        let live = snapshot
            .providers
            .iter()
            .find(|live| live.provider.name == *provider)?;
        if let LiveAuthMethod::Token(issuer) = &live.method {
            Some(issuer.verify(token, self.node.world.wall_time()))
        } else {
            None
        }
    }

    fn replicate(&self, changed: &[Record]) {
        self.node.replicate(changed);
    }

    fn record_audit(&self, event: AuditEvent) {
        self.node.record_audit(event);
    }

    fn explain(&self, question: &ExplainRequest) -> Result<Explanation, String> {
        explain::explain(&self.node, question)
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
        self.node
            .cluster_node
            .as_deref()
            .map(|part| part as &dyn ClusterBackend)
    }

    fn console(&self) -> &Console {
        &self.console
    }

    fn leave(&self, wait: bool) -> (String, Duration) {
        self.node.shutdown_requested.send_replace(Some(if wait {
            ShutdownMode::Graceful
        } else {
            ShutdownMode::Immediate
        }));

        let site = &self.node.snapshot.load().gateway.node;
        let noticing = if wait {
            site.drain_wait
        } else {
            Duration::ZERO
        };

        (site.name.to_string(), noticing + site.drain_bound)
    }
}
