//! Starts the tree of actors and all background tasks, which run until the node shuts down.

use crate::{backlog, objects, switch::ConfigurationSwitch};
use actors::{
    overload::RegionLoad,
    runtime::{
        background_task::{self, BackgroundTask},
        root_watchdog::RootWatchdog,
        supervisor::{AddChildError, SupervisorHandle},
    },
};
use admin::{
    AdminState,
    analysis::watch::{self, WatchedParts},
    node::Node,
};
use cluster::{BoxFuture, log};
use data_plane::request::{delivery, environment::RequestEnvironment};
use documents::{Documents, Follower};
use live::{
    auth::IssuerKeysTask, cache_sweep, otlp_exporter::OtlpExporter, pressure::watch::PressureWatch,
};
use membership::{ban_task::BanTask, cluster_node::MemberEnvironment, load_task::LoadTask};
use records::RecordWriter;
use serde_json::{Value, json};
use std::{
    future::pending,
    io,
    sync::{Arc, Mutex, Weak},
    time::Instant,
};
use telemetry::otlp::Signal;
use tokio::task::JoinHandle;

pub(crate) struct NodeTasks {
    /// The tasks outside the tree of actors: those that have to work while the tree is down, or
    /// that end by themselves.
    unsupervised: Vec<JoinHandle<()>>,
    switch: Weak<ConfigurationSwitch>,
    pub(super) span_exporter: Arc<OtlpExporter>,
    pub(super) log_exporter: Arc<OtlpExporter>,
}

/// A supervised background task of the node, at `root/node` in the tree of actors.
struct NodeDuty<F> {
    /// The node that the task works for. Weak, because the node holds the tree of actors.
    node: Weak<Node>,
    begin: F,
}

impl<F: Fn(Arc<Node>) -> R + Send + Sync + 'static, R: Future<Output = ()> + Send + 'static>
    BackgroundTask for NodeDuty<F>
{
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let Some(node) = self.node.upgrade() else {
                return pending().await;
            };
            (self.begin)(node).await;
            "background task exited unexpectedly".into()
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!({})
    }
}

struct Duties<'a> {
    node: &'a Arc<Node>,
    branch: &'a Arc<SupervisorHandle>,
}

impl Duties<'_> {
    fn add<R>(
        &self,
        name: &str,
        begin: impl Fn(Arc<Node>) -> R + Send + Sync + 'static,
    ) -> Result<(), AddChildError>
    where
        R: Future<Output = ()> + Send + 'static,
    {
        self.branch.add(background_task::child(
            self.branch,
            name,
            "duty",
            Arc::new(NodeDuty {
                node: Arc::downgrade(self.node),
                begin,
            }),
        ))
    }
}

impl NodeTasks {
    pub(super) fn new(node: &Node, switch: &Arc<ConfigurationSwitch>) -> Self {
        let exporter =
            |signal| OtlpExporter::new(signal, &node.telemetry, &node.snapshot, &node.outbound);
        Self {
            unsupervised: Vec::new(),
            switch: Arc::downgrade(switch),
            span_exporter: exporter(Signal::Traces),
            log_exporter: exporter(Signal::Logs),
        }
    }

    pub(super) fn add(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.unsupervised.push(tokio::spawn(task));
    }

    pub(super) async fn stop(&mut self) {
        for task in self.unsupervised.drain(..) {
            task.abort();

            // The error says that it was aborted.
            let _ = task.await;
        }
    }

    fn add_duties(
        &self,
        duties: &Duties<'_>,
        queues: Arc<SupervisorHandle>,
    ) -> Result<(), AddChildError> {
        let spans = self.span_exporter.clone();
        let logs = self.log_exporter.clone();
        duties.add("access-log", async |node| {
            node.telemetry
                .access_log
                .run(&*node.world, |error| report_access_log_error(&node, error))
                .await
        })?;

        duties.add("acme", |node| node.acme.clone().run())?;
        duties.add("backlog", backlog::keep_publishing)?;
        duties.add("bans", |node| {
            let Node {
                world,
                snapshot,
                telemetry,
                cluster_node,
                requests,
                ..
            } = &*node;

            let bans = requests.bans.clone();
            let cluster_node = cluster_node.clone();
            let state_dir = node.state_dir.clone();
            BanTask {
                world: world.clone(),
                snapshot: snapshot.clone(),
                bans,
                telemetry: telemetry.clone(),
                cluster_node,
                state_dir,
            }
            .run()
        })?;

        duties.add("cache-sweep", |node| {
            cache_sweep::run(
                node.world.clone(),
                node.snapshot.clone(),
                node.cache.clone(),
            )
        })?;

        duties.add("events", |node| {
            watch::run(Arc::new(WatchedParts {
                world: node.world.clone(),
                snapshot: node.snapshot.clone(),
                listeners: node.listeners.clone(),
                supervision: node.supervision.clone(),
                cluster_node: node.cluster_node.clone(),
                events: node.telemetry.events.clone(),
            }))
        })?;

        if let Some(key_vault) = duties.node.outbound.key_vault.clone() {
            duties.add("key-vault", move |node| {
                key_vault.clone().follow(node.world.clone())
            })?;
        }

        duties.add("log-export", move |_| logs.clone().run())?;
        if let Some(objects) = duties.node.objects.clone() {
            let switch = self.switch.clone();
            duties.add("objects", move |_| {
                objects::follow(objects.clone(), switch.clone())
            })?;
        }

        duties.add("pressure", |node| {
            let watch = PressureWatch {
                world: node.world.clone(),
                workers: node.requests.workers.clone(),
                snapshot: node.snapshot.clone(),
                listeners: node.listeners.clone(),
                windows: node.requests.windows.clone(),
                telemetry: node.telemetry.clone(),
                pressure: node.requests.pressure.clone(),
                cache: node.cache.clone(),
                body_memory: node.requests.bodies.memory.clone(),
                compression_memory: node.requests.compression_memory.clone(),
                copy_memory: node.requests.copies.memory.clone(),
            };
            watch.run()
        })?;

        duties.add("problems", admin::analysis::problems::keep_checking)?;
        duties.add("queues", move |node| {
            delivery::add_actors(node.requests.clone(), node.outbound.clone(), queues.clone())
        })?;
        duties.add("redis", |node| node.outbound.clone().maintain_redis())?;
        duties.add("request-sample", async |node| {
            node.telemetry.request_sample.run(&*node.world).await
        })?;
        duties.add("resting", |node| node.supervision.clone().wake_used())?;
        duties.add("span-export", move |_| spans.clone().run())?;
        duties.add("ticks", async |node| {
            node.outbound.upstreams.count_ticks().await
        })?;

        duties.add("unread-requests", async |node| {
            node.telemetry
                .stats
                .unread_requests
                .run(|| node.requests.log_unread_counts(false))
                .await
        })
    }

    /// Adds the supervised tasks to the tree, and starts all of its actors.
    pub(super) fn start_actors(&self, admin_state: &Arc<AdminState>) -> RootWatchdog {
        let node = &admin_state.node;
        let Node {
            supervision,
            snapshot,
            outbound,
            records,
            cluster_node,
            ..
        } = &**node;

        supervision.log_unsupervised(&supervision.add_branch("queues", |queues| {
            supervision.log_unsupervised(&supervision.add_branch("node", |branch| {
                self.add_duties(&Duties { node, branch }, queues.clone())
            }));
            Ok(())
        }));

        let member = cluster_node.clone().map(|member| member as _);
        let issuers = IssuerKeysTask {
            snapshot: snapshot.clone(),
            outbound: outbound.clone(),
            member,
        };

        supervision.log_unsupervised(&supervision.add_task("quotas", node.quotas.clone()));
        supervision.log_unsupervised(&supervision.add_task("usage", node.usage.clone()));
        supervision.log_unsupervised(&supervision.add_task("issuers", Arc::new(issuers)));
        supervision.log_unsupervised(
            &supervision.add_task("archive", Arc::new(RecordWriter(records.clone()))),
        );
        supervision.log_unsupervised(
            &supervision.add_task("documents", Arc::new(Follower(node.documents.clone()))),
        );

        let load = Arc::<Mutex<RegionLoad>>::default();
        let task = LoadTask {
            world: outbound.world.clone(),
            snapshot: snapshot.clone(),
            region: load.clone(),
            cluster_node: cluster_node.clone(),
        };
        supervision.log_unsupervised(&supervision.add_task("overload", Arc::new(task)));

        if let Some(cluster_node) = cluster_node {
            let environment = MemberEnvironment {
                snapshot: snapshot.clone(),
                status: node.status.clone(),
                connections: node.listeners.connections.clone(),
                records: records.clone(),
                outbound: outbound.clone(),
                events: node.telemetry.events.clone(),
                load,
                tickets: node.requests.tickets.clone(),
                bans: node.requests.bans.clone(),
                supervision: Arc::downgrade(supervision),
                usage: Arc::downgrade(&node.usage),
                charged_work: node.requests.bodies.charged_work.clone(),
                queue_commands: Arc::<RequestEnvironment>::downgrade(&node.requests),
                drain_requests: Arc::<AdminState>::downgrade(admin_state),
                admin_api: Arc::<AdminState>::downgrade(admin_state),
                document_api: Arc::<Documents>::downgrade(&node.documents),
            };
            supervision.log_unsupervised(
                &supervision
                    .add_branch("cluster", |branch| cluster_node.start(environment, branch)),
            );
        }

        supervision.start()
    }
}

/// Reports a failed write of the access log on standard error, because the access log cannot report
/// its own errors.
fn report_access_log_error(node: &Node, error: &io::Error) {
    log!(
        node.world.log(),
        Error,
        Disk,
        "access log: {error}; dropping lines until the log is writable again"
    );
}
