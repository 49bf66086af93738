//! The actor of a connection pool. About once a second it passes the pool's state to the
//! [`PoolController`], and closes and opens connections as that decides.
//!
//! Requests use the pool without involving the actor. The policy, and whether and when the endpoint
//! was removed, are kept with the connections, so a restarted actor continues where the last one
//! ended.

use super::{PoolController, PoolEffect, PoolObservation, PoolPhase, PoolSizes, ReapCriteria};
use crate::runtime::{
    ActorContext, ActorLogic,
    mailbox::{ActorMessage, Mailbox, MailboxSender, OverflowPolicy},
    supervisor::{Child, SupervisorHandle},
};
use cluster::BoxFuture;
use config::PoolPolicy;
use serde_json::{Value, json};
use std::{sync::Arc, time::Instant};
use strum::IntoStaticStr;

/// The connections to one endpoint.
pub trait ConnectionPool: Send + Sync + 'static {
    fn observe(&self) -> PoolObservation;

    fn policy(&self) -> PoolPolicy;

    /// When the endpoint was removed, if it was.
    fn retired_at(&self) -> Option<Instant>;

    /// Closes dead connections and the idle ones that match, beginning with those idle for longest.
    fn reap(&self, reap: ReapCriteria);

    /// Opens a connection in advance. Returns whether that succeeded.
    fn open(&self) -> BoxFuture<'static, bool>;

    /// Closes all connections, including busy ones.
    fn close_all(&self);

    /// Called when the endpoint was removed and all its connections are closed, so that the pool's
    /// actor is no longer needed.
    fn on_drained(&self);
}

/// Creates the actor of a connection pool, to be added to its service's supervisor, and a sender
/// for commands.
pub fn child(
    service: &SupervisorHandle,
    endpoint: &str,
    connections: Arc<dyn ConnectionPool>,
) -> (Child, MailboxSender<PoolCommand>) {
    let mailbox = Mailbox::new(service.id().child(&format!("pool:{endpoint}")), "pool");
    let sender = mailbox.open_queue(OverflowPolicy::KeepLatest);
    let child = Child::actor(&mailbox, move |context| {
        PoolActor::new(Arc::clone(&connections), context.now())
    });
    (child, sender)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PoolCommand {
    /// The pool's connections have changed in a way that should not wait for its next periodic
    /// check.
    #[strum(serialize = "look")]
    ConnectionsChanged,
    /// A connection was opened in advance, or could not be.
    Opened(bool),
}

impl ActorMessage for PoolCommand {
    fn kind(&self) -> &'static str {
        self.into()
    }
}

struct PoolActor {
    pool: PoolController,
    connections: Arc<dyn ConnectionPool>,
    /// Dead connections that were counted before this actor started, and are not counted again.
    lost_before: u64,
}

impl PoolActor {
    fn new(connections: Arc<dyn ConnectionPool>, now: Instant) -> Self {
        let pool = PoolController::new(connections.policy(), now);
        let lost_before = connections.observe().lost;
        Self {
            pool,
            connections,
            lost_before,
        }
    }

    fn observe(&mut self, context: &mut ActorContext<'_, PoolCommand>) {
        let now = context.now();
        self.pool.reconfigure(self.connections.policy());
        match self.connections.retired_at() {
            Some(left) => self.pool.retire(left),
            None => self.pool.revive(now),
        }

        let observation = self.connections.observe();
        self.pool.observe(
            PoolObservation {
                lost: observation.lost - self.lost_before,
                ..observation
            },
            now,
        );

        if self.apply_effects(context) {
            self.pool.reaped(self.connections.observe(), now);
            self.apply_effects(context);
        }

        if self.pool.phase() == PoolPhase::Gone {
            self.connections.on_drained();
        }
    }

    /// Opens and closes connections as the pool's controller has decided. Returns whether idle
    /// connections may have been closed.
    fn apply_effects(&mut self, context: &mut ActorContext<'_, PoolCommand>) -> bool {
        let mut reaped = false;
        for effect in self.pool.take_effects() {
            match effect {
                PoolEffect::Open(count) => {
                    for _ in 0..count {
                        self.open(context);
                    }
                }
                PoolEffect::Reap(reap) => {
                    self.connections.reap(reap);
                    reaped = true;
                }
                PoolEffect::CloseAll => self.connections.close_all(),
            }
        }

        reaped
    }

    fn open(&mut self, context: &mut ActorContext<'_, PoolCommand>) {
        let opening = self.connections.open();
        if context
            .spawn(Box::pin(async move { PoolCommand::Opened(opening.await) }))
            .is_err()
        {
            self.pool.opened(false, context.now(), context.random_u64());
        }
    }
}

impl ActorLogic for PoolActor {
    type Message = PoolCommand;

    fn handle(&mut self, command: PoolCommand, context: &mut ActorContext<'_, PoolCommand>) {
        match command {
            PoolCommand::ConnectionsChanged => {
                self.pool.end_rest();
                self.observe(context);
            }
            PoolCommand::Opened(succeeded) => {
                self.pool
                    .opened(succeeded, context.now(), context.random_u64())
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.pool.deadline()
    }

    fn expire(&mut self, context: &mut ActorContext<'_, PoolCommand>) {
        self.observe(context);
    }

    fn inspect(&self, now: Instant) -> Value {
        let PoolSizes {
            observation,
            target,
            opening,
            failures,
        } = self.pool.sizes();

        let (phase, left) = match self.pool.phase() {
            PoolPhase::Serving => ("serving", None),
            PoolPhase::Draining { until } => (
                "draining",
                Some(until.saturating_duration_since(now).as_millis() as u64),
            ),
            PoolPhase::Gone => ("gone", None),
        };

        json!({
            "phase": phase,
            "closes_all_in_ms": left,
            "open": observation.open,
            "idle": observation.idle,
            "in_flight": observation.in_flight,
            "waiting": observation.waiting,
            "lost": observation.lost,
            "target": target,
            "opening": opening,
            "open_failures": failures,
        })
    }
}

#[cfg(test)]
mod tests;
