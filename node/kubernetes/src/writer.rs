//! Sends due writes, such as status updates, to the Kubernetes API server, some at a time. Also
//! ranks the nodes for each object, to decide which one writes first.

use crate::watch::{Change, Inbox};
use actors::limiter::ClusterHandle as _;
use cluster::{
    World, lock, log,
    member::{ClusterView, MemberState},
    stable_hash,
};
use futures_util::future::join_all;
use http::Method;
use membership::cluster_node::ClusterNode;
use outbound::kubernetes::{ApiSession, KubernetesApi};
use std::{
    collections::{HashSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use telemetry::{Telemetry, log_throttle::LogThrottle, metrics::KUBERNETES_WRITES};
use tokio::sync::Semaphore;
use translate::objects::{
    ObjectKey, ObjectKind, ObjectStore, Write, WriteMethod, WritePlan, WriteResult,
};

/// The limit on concurrent writes to the API server, each on a connection that is kept open.
const LANES: usize = 8;
/// The limit on queued writes to the Kubernetes API server. More are planned when fewer than half
/// of these wait, so that few are out of date when they are sent.
const WAITING_MAX: usize = 256;
/// The highest rank in the order in which nodes take over writing a Kubernetes object's status. All
/// nodes further back in that order get this rank, and take over at the same time.
const RANK_MAX: usize = 3;
const LOG_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Writer {
    api: Arc<KubernetesApi>,
    inbox: Arc<Inbox>,
    cluster_node: Option<Arc<ClusterNode>>,
    telemetry: Arc<Telemetry>,
    queue: Mutex<Queue>,
    /// A permit for each queued write to the Kubernetes API server.
    waiting: Semaphore,
}

#[derive(Default)]
struct Queue {
    writes: VecDeque<Write>,
    /// The keys of the Kubernetes objects whose writes wait or are being sent.
    keys: HashSet<ObjectKey>,
    failure_log: LogThrottle<{ LOG_PAUSE.as_secs() }>,
}

impl Writer {
    pub(super) fn new(
        api: Arc<KubernetesApi>,
        inbox: Arc<Inbox>,
        cluster_node: Option<Arc<ClusterNode>>,
        telemetry: Arc<Telemetry>,
    ) -> Self {
        Self {
            api,
            inbox,
            cluster_node,
            telemetry,
            queue: Mutex::default(),
            waiting: Semaphore::new(0),
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        lock(&self.queue)
    }

    /// Queues the due writes to the Kubernetes API server, and returns when the next one is due.
    /// The end of a write wakes the node anyway.
    pub(super) fn plan(
        &self,
        plan: &mut WritePlan,
        objects: (&ObjectStore, &str),
        world: &dyn World,
    ) -> Option<Instant> {
        let busy = self.queue().keys.clone();
        if busy.len() > WAITING_MAX / 2 || self.inbox.has_list() {
            return None;
        }

        let view = self
            .cluster_node
            .as_ref()
            .map(|cluster_node| cluster_node.view());
        let rank = |key: &ObjectKey| {
            (!busy.contains(key)).then(|| view.as_ref().map_or(0, |view| rank(view, key)))
        };

        let (writes, next) = plan.due(
            objects,
            &rank,
            (world.now(), world.wall_time()),
            WAITING_MAX - busy.len(),
        );

        let mut queue = self.queue();
        queue
            .keys
            .extend(writes.iter().map(|write| write.key.clone()));
        self.waiting.add_permits(writes.len());
        queue.writes.extend(writes);

        // A node that has left changes the ranks.
        next.map(|next| next.min(world.now() + Duration::from_secs(1)))
    }

    pub(super) async fn run(&self, world: &dyn World) {
        // Those that were being sent when this task was restarted.
        {
            let queue = &mut *self.queue();
            queue.keys = queue.writes.iter().map(|write| write.key.clone()).collect();
        }
        join_all((0..LANES).map(|_| self.lane(world))).await;
    }

    async fn lane(&self, world: &dyn World) {
        let mut session = ApiSession::new(self.api.clone());
        while let Ok(permit) = self.waiting.acquire().await {
            permit.forget();
            let Some(write) = self.queue().writes.pop_front() else {
                continue;
            };

            let method = match write.method {
                WriteMethod::Create => Method::POST,
                WriteMethod::Patch => Method::PATCH,
                WriteMethod::Delete => Method::DELETE,
            };

            let (result, word) = match session.send(method, &write.path, &write.body).await {
                Ok(object) => (
                    WriteResult::Done(
                        object["metadata"]["resourceVersion"]
                            .as_str()
                            .unwrap_or_default()
                            .into(),
                    ),
                    "done",
                ),
                // A namespace that is being deleted takes no Event.
                Err(error)
                    if error.is_conflict()
                        || error.is_not_found()
                        || error.is_forbidden() && write.key.kind == ObjectKind::Event =>
                {
                    (WriteResult::Outdated, "outdated")
                }
                Err(error) => {
                    if self.queue().failure_log.admit(world.now()).is_some() {
                        log!(
                            world.log(),
                            Warn,
                            Kubernetes,
                            "cannot write {}, will retry: {error}",
                            write.key
                        );
                    }

                    (WriteResult::Failed, "failed")
                }
            };

            self.telemetry
                .metrics
                .counter(&KUBERNETES_WRITES, &[word])
                .add(1);
            self.queue().keys.remove(&write.key);
            self.inbox.push(Change::Written(write, result));
        }
    }
}

/// Returns how many serving members of this region come before this node for writing a Kubernetes
/// object's status, by rendezvous hashing.
fn rank(view: &ClusterView, key: &ObjectKey) -> u32 {
    let score = |name: &str| {
        stable_hash(&[
            name.as_bytes(),
            key.namespace.as_bytes(),
            b"/",
            key.name.as_bytes(),
        ])
    };

    let serving = || {
        view.alive().filter(|member| {
            member.info.region == view.region && member.info.state == MemberState::Serving
        })
    };

    let own = if serving().any(|member| member.name == view.me) {
        score(&view.me)
    } else {
        0
    };

    serving()
        .filter(|member| score(&member.name) > own)
        .count()
        .min(RANK_MAX) as u32
}
