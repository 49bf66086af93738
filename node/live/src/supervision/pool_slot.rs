//! A connection pool's entry in the supervision tree, and the operations that the pool's actor can
//! perform on its connections.

use super::{Supervision, resting::UseWatch};
use actors::{
    pool_controller::{self, ConnectionPool, PoolCommand, PoolObservation, ReapCriteria},
    runtime::{
        inspect::{ActorPath, ActorSlot},
        mailbox::MailboxSender,
        supervisor::{AddChildError, SupervisorHandle},
    },
};
use cluster::{BoxFuture, World, lock};
use config::PoolPolicy;
use outbound::upstream::Upstream;
use std::{
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::{Duration, Instant},
};

/// How long opening an idle connection may take. No request waits for it.
const WARM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct PoolSlot {
    upstream: Arc<Upstream>,
    actor: MailboxSender<PoolCommand>,
    use_watch: Mutex<UseWatch>,
}

/// A connection pool as its actor accesses it.
struct UpstreamConnectionPool {
    id: ActorPath,
    upstream: Arc<Upstream>,
    world: Arc<dyn World>,
    /// The node's supervision tree of actors. The reference is weak, because the tree holds the
    /// actor that owns this value.
    supervision: Weak<Supervision>,
}

pub(super) fn pool_id(service: &ActorPath, endpoint: &str) -> ActorPath {
    service.child(&format!("pool:{endpoint}"))
}

impl PoolSlot {
    pub(super) fn add(
        supervision: &Arc<Supervision>,
        service: &SupervisorHandle,
        endpoint: &str,
        upstream: &Arc<Upstream>,
    ) -> Result<Arc<Self>, AddChildError> {
        let connections = UpstreamConnectionPool {
            id: pool_id(service.id(), endpoint),
            upstream: upstream.clone(),
            world: supervision.environment.world.clone(),
            supervision: Arc::downgrade(supervision),
        };
        let (child, actor) = pool_controller::child(service, endpoint, Arc::new(connections));
        service.add(child)?;

        Ok(Arc::new(Self {
            upstream: upstream.clone(),
            actor,
            use_watch: Mutex::default(),
        }))
    }

    pub(super) fn id(&self) -> &ActorPath {
        self.actor.id()
    }

    pub(super) fn slot(&self) -> &Arc<ActorSlot> {
        self.actor.slot()
    }

    pub(super) fn upstream(&self) -> &Arc<Upstream> {
        &self.upstream
    }

    pub(super) fn use_watch(&self) -> MutexGuard<'_, UseWatch> {
        lock(&self.use_watch)
    }

    pub(super) fn wake(&self) {
        // Fails only if the supervisor has stopped, with the node.
        let _ = self.actor.send(PoolCommand::ConnectionsChanged);
    }
}

/// Drains a removed endpoint's connection pool in a task of its own. For a pool without an actor:
/// its service is idle, or another pool has taken the actor's id.
pub(super) fn drain_detached(upstream: Arc<Upstream>, now: Instant, world: Arc<dyn World>) {
    upstream.retire(now, upstream.drain_time());
    if upstream.open_connections() == 0 {
        return;
    }

    let until = now + upstream.drain_time();
    tokio::spawn(async move {
        while upstream.retired_at().is_some() && upstream.open_connections() > 0 {
            if world.now() >= until {
                return upstream.close_all();
            }
            upstream.close_idle(ReapCriteria::ALL);
            tokio::time::sleep(pool_controller::OBSERVE_INTERVAL).await;
        }
    });
}

impl ConnectionPool for UpstreamConnectionPool {
    fn observe(&self) -> PoolObservation {
        self.upstream.pool_counts()
    }

    fn policy(&self) -> PoolPolicy {
        let policy = self.upstream.policy();

        // An endpoint that is drained needs no idle connections. Those that are open then show how
        // many requests are left.
        if self.upstream.load.is_leaving() {
            PoolPolicy {
                warm: 0,
                idle: Duration::ZERO,
                ..policy
            }
        } else {
            policy
        }
    }

    fn retired_at(&self) -> Option<Instant> {
        self.upstream.retired_at()
    }

    fn reap(&self, reap: ReapCriteria) {
        self.upstream.close_idle(reap);
    }

    fn open(&self) -> BoxFuture<'static, bool> {
        let upstream = self.upstream.clone();
        let world = self.world.clone();
        Box::pin(async move { upstream.open_idle(&world, WARM_TIMEOUT).await })
    }

    fn close_all(&self) {
        self.upstream.close_all();
    }

    fn on_drained(&self) {
        if let Some(supervision) = self.supervision.upgrade() {
            supervision.pool_closed(&self.id);
        }
    }
}
