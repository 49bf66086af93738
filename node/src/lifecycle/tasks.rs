//! Starts what runs beside the requests until the node ends: plain tasks, and the tree of actors.

use crate::{
    admin::{
        NodeBackend,
        watch::{self, WatchedParts},
    },
    documents::{Documents, Follower},
    live::{auth::IssuerKeysTask, cache_sweep, otlp_exporter::OtlpExporter, pressure::watch::PressureWatch, supervision::log_unsupervised},
    membership::{cluster_node::MemberEnvironment, load_task::LoadTask},
    node::Node,
    records::RecordWriter,
    request::delivery,
    telemetry::{log, otlp::Signal},
};
use actors::{overload::RegionLoad, runtime::root_watchdog::RootWatchdog};
use std::{
    io,
    sync::{Arc, Mutex},
};
use tokio::task::JoinHandle;

pub(crate) struct NodeTasks {
    running: Vec<JoinHandle<()>>,
    pub(super) span_exporter: Arc<OtlpExporter>,
    pub(super) log_exporter: Arc<OtlpExporter>,
}

impl NodeTasks {
    pub(super) fn start(node: &Node) -> Self {
        let exporter = |signal| OtlpExporter::new(signal, &node.telemetry, &node.snapshot, &node.outbound);
        let mut tasks = Self { running: Vec::new(), span_exporter: exporter(Signal::Traces), log_exporter: exporter(Signal::Logs) };
        let (outbound, telemetry, world, requests) =
            (node.outbound.clone(), node.telemetry.clone(), node.world.clone(), node.requests.clone());
        tasks.add(async move { outbound.upstreams.count_ticks().await });
        tasks.add(async move { telemetry.access_log.run(&*world, report_access_log_error).await });
        let (telemetry, world) = (node.telemetry.clone(), node.world.clone());
        tasks.add(async move { telemetry.request_sample.run(&*world).await });
        tasks.add(tasks.log_exporter.clone().run());
        tasks.add(tasks.span_exporter.clone().run());
        tasks.add(async move { requests.telemetry.stats.unread_requests.run(|| requests.log_unread_counts(false)).await });
        tasks.add(node.outbound.clone().maintain_redis());
        if let Some(key_vault) = node.outbound.key_vault.clone() {
            tasks.add(key_vault.follow(node.world.clone()));
        }
        tasks.add(watch::run(Arc::new(WatchedParts {
            world: node.world.clone(),
            snapshot: node.snapshot.clone(),
            listeners: node.listeners.clone(),
            supervision: node.supervision.clone(),
            cluster_node: node.cluster_node.clone(),
            events: node.telemetry.events.clone(),
        })));
        tasks.add(node.supervision.clone().wake_used());
        let pressure = PressureWatch {
            world: node.world.clone(),
            workers: node.requests.workers.clone(),
            snapshot: node.snapshot.clone(),
            listeners: node.listeners.clone(),
            windows: node.requests.windows.clone(),
            telemetry: node.telemetry.clone(),
            pressure: node.requests.pressure.clone(),
            cache: node.cache.clone(),
        };
        tasks.add(pressure.run());
        tasks.add(cache_sweep::run(node.world.clone(), node.snapshot.clone(), node.cache.clone()));
        tasks.add(node.acme.clone().run());
        tasks.add(delivery::run(node.requests.clone(), node.outbound.clone()));
        tasks
    }

    pub(super) fn add(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.push(tokio::spawn(task));
    }

    pub(super) async fn stop(&mut self) {
        for task in self.running.drain(..) {
            task.abort();
            // The error says that it was aborted.
            let _ = task.await;
        }
    }
}

/// Adds the supervised tasks to the tree, and starts all of its actors.
pub(super) fn start_actors(backend: &Arc<NodeBackend>) -> RootWatchdog {
    let Node { supervision, snapshot, outbound, records, cluster_node, .. } = &*backend.node;
    let issuers =
        IssuerKeysTask { snapshot: snapshot.clone(), outbound: outbound.clone(), member: cluster_node.clone().map(|member| member as _) };
    log_unsupervised(&supervision.add_task("quotas", backend.node.quotas.clone()));
    log_unsupervised(&supervision.add_task("usage", backend.node.usage.clone()));
    log_unsupervised(&supervision.add_task("issuers", Arc::new(issuers)));
    log_unsupervised(&supervision.add_task("archive", Arc::new(RecordWriter(records.clone()))));
    log_unsupervised(&supervision.add_task("documents", Arc::new(Follower(backend.node.documents.clone()))));
    let load = Arc::<Mutex<RegionLoad>>::default();
    let task =
        LoadTask { world: outbound.world.clone(), snapshot: snapshot.clone(), region: load.clone(), cluster_node: cluster_node.clone() };
    log_unsupervised(&supervision.add_task("overload", Arc::new(task)));
    if let Some(cluster_node) = cluster_node {
        let environment = MemberEnvironment {
            snapshot: snapshot.clone(),
            status: backend.node.status.clone(),
            connections: backend.node.listeners.connections.clone(),
            records: records.clone(),
            outbound: outbound.clone(),
            events: backend.node.telemetry.events.clone(),
            load,
            queues: backend.node.requests.queues.clone(),
            supervision: Arc::downgrade(supervision),
            usage: Arc::downgrade(&backend.node.usage),
            admin_pages: Arc::<NodeBackend>::downgrade(backend),
            document_pages: Arc::<Documents>::downgrade(&backend.node.documents),
        };
        log_unsupervised(&supervision.add_branch("cluster", |branch| cluster_node.start(environment, branch)));
    }
    supervision.start()
}

/// Standard error, because the access log cannot report its own errors.
fn report_access_log_error(error: &io::Error) {
    log::write_line(format_args!("access log: {error}; lines are dropped and counted until it can be written again"));
}
