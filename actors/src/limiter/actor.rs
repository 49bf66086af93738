//! The actor of one rate limiter shard. It frees the token buckets of idle keys, and exchanges
//! usage with other nodes.
//!
//! Requests do not depend on the actor: they find buckets and take tokens themselves, and a full
//! shard reclaims buckets for new keys by itself. While the actor is down, idle buckets are freed
//! later, and the node does not learn what other nodes admit. The node then keeps enforcing its
//! last leases (its shares of the limits), and limits new keys locally.

use super::{
    Limiter, LimiterMemory, SHARDS, ShardSync, SweepResult, key::KeyHash, table::SHARD_BITS,
};
use crate::runtime::{
    ActorContext, ActorLogic,
    mailbox::{ActorMessage, Mailbox, MailboxSender, OverflowPolicy},
    supervisor::{Child, SupervisorHandle},
};
use cluster::{
    limits::{AccountStatus, KeyOwners, LimitKey, LimitMessage, MissedNodes},
    member::ClusterView,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use strum::IntoStaticStr;
use tokio::sync::oneshot;

/// Time between the sweeps of two neighbouring shards, so that shards are never swept at the same
/// time.
const STEP: Duration = Duration::from_millis(50);

/// The time between two sweeps of one rate limiter shard for idle keys. Each sweep visits a bounded
/// number of token buckets and goes on where the last one ended.
const ROUND: Duration = STEP.saturating_mul(SHARDS as u32);

/// The most messages from other nodes that may wait for one rate limiter shard. Dropped ones do no
/// harm, because nodes repeat their reports.
const MESSAGES_MAX: usize = 64;

/// How many low bits of a shard's incarnation number, which orders its messages to other nodes,
/// count within one process. Each start of the shard's actor gets 256 incarnation numbers, and
/// moves to the next one when the sequence numbers of its message items run out.
const INCARNATION_BITS: u32 = 20;
const START_BITS: u32 = 8;

/// The most status queries that may wait for the actor of one rate limiter shard. Further ones are
/// refused.
const QUERIES_MAX: usize = 16;

/// The rate limiter's access to the cluster: its members, and sending messages to them.
pub trait ClusterHandle: Send + Sync + 'static {
    fn view(&self) -> Arc<ClusterView>;

    /// Returns this process's generation, which is higher than that of any earlier process with the
    /// same node name.
    fn generation(&self) -> u64;

    /// Returns how many other nodes this node knew in its last run, and since when it has been
    /// waiting for them.
    fn remembered_nodes(&self) -> (usize, Instant);

    /// Returns the nodes known from the last run that this node has not heard from since it
    /// started.
    fn missed_nodes(&self) -> MissedNodes;

    /// Whether this node has a link to any other.
    fn is_linked(&self) -> bool;

    /// Whether this node has a link to the member on which something has arrived recently.
    fn has_link_to(&self, member: &str) -> bool;

    /// Sends a message to the member `to` if it is reachable. Never waits, and may lose the
    /// message.
    fn send_message(&self, to: &Arc<str>, message: LimitMessage);
}

/// The senders to the actor of one rate limiter shard: one for messages from other nodes, and one
/// for status queries.
#[derive(Clone)]
pub struct ShardHandle {
    messages: MailboxSender<ShardMessage>,
    queries: MailboxSender<ShardMessage>,
}

/// The handles of all shards of a limiter.
#[derive(Clone, Default)]
pub struct ShardHandles(Vec<ShardHandle>);

/// Creates the actor of one of the rate limiter's [`SHARDS`], to be added to the supervisor
/// `limits`, and its handle. Without `cluster`, the node enforces its limits alone.
pub fn child(
    limits: &SupervisorHandle,
    limiter: &Arc<Limiter>,
    shard: usize,
    cluster: Option<Arc<dyn ClusterHandle>>,
) -> (Child, ShardHandle) {
    let mailbox = Mailbox::new(limits.id().child(&format!("shard:{shard:02}")), "shard");
    let messages = mailbox.open_queue(OverflowPolicy::DropOldest {
        bound: MESSAGES_MAX,
    });
    let queries = mailbox.open_queue(OverflowPolicy::Refuse { bound: QUERIES_MAX });
    limiter.report_queues.set_actor(shard, mailbox.slot());

    let limiter = Arc::clone(limiter);
    let starts = AtomicU64::new(0);
    let child = Child::actor(&mailbox, move |context| {
        let start = starts.fetch_add(1, Relaxed) << START_BITS & ((1 << INCARNATION_BITS) - 1);
        let cluster_sync = cluster.as_ref().map(|cluster| {
            ClusterSync::new(Arc::clone(cluster), &limiter, shard, start, context.now())
        });
        ShardActor::new(Arc::clone(&limiter), shard, cluster_sync, context.now())
    });

    (child, ShardHandle { messages, queries })
}

#[derive(IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum ShardMessage {
    /// A message from a member of this or another region.
    #[strum(serialize = "letter")]
    Receive {
        from: Arc<str>,
        region: Arc<str>,
        message: LimitMessage,
    },
    /// Asks for a rate limit key's account: the shared token bucket and per-node demand that the
    /// node owning the key tracks.
    #[strum(serialize = "account")]
    ShowAccount {
        limit_key: LimitKey,
        to: oneshot::Sender<Option<(AccountStatus, Vec<Arc<str>>)>>,
    },
}

impl ActorMessage for ShardMessage {
    fn kind(&self) -> &'static str {
        self.into()
    }
}

impl FromIterator<ShardHandle> for ShardHandles {
    fn from_iter<I: IntoIterator<Item = ShardHandle>>(shards: I) -> Self {
        Self(shards.into_iter().collect())
    }
}

impl ShardHandles {
    /// Splits a message by shard and delivers the parts.
    pub fn deliver(&self, from: &Arc<str>, region: &Arc<str>, message: LimitMessage) {
        let LimitMessage {
            hops_left,
            from: sender,
            to,
            incarnation,
            items,
        } = message;

        let mut parts: BTreeMap<usize, LimitMessage> = BTreeMap::new();
        for item in items {
            let key = KeyHash::from_limit_key(LimitKey {
                key: item.header.key,
                check: item.header.check,
                limit: item.header.limit,
            });

            let part = parts
                .entry(key.upper_bits(SHARD_BITS))
                .or_insert_with(|| LimitMessage {
                    hops_left,
                    from: sender.clone(),
                    to: to.clone(),
                    incarnation,
                    items: Vec::new(),
                });
            part.items.push(item);
        }

        for (shard, message) in parts {
            if let Some(shard) = self.0.get(shard) {
                // Fails only while the node shuts down.
                let _ = shard.messages.send(ShardMessage::Receive {
                    from: Arc::clone(from),
                    region: Arc::clone(region),
                    message,
                });
            }
        }
    }

    /// Returns a rate limit key's account (its shared token bucket and each node's demand), if this
    /// node keeps it. The outer `None` means that the shard's actor did not answer.
    pub async fn account_status(
        &self,
        limit_key: LimitKey,
    ) -> Option<Option<(AccountStatus, Vec<Arc<str>>)>> {
        let (to, shown) = oneshot::channel();
        let shard = self
            .0
            .get(KeyHash::from_limit_key(limit_key).upper_bits(SHARD_BITS))?;
        shard
            .queries
            .send(ShardMessage::ShowAccount { limit_key, to })
            .ok()?;
        shown.await.ok()
    }
}

/// The actor of one rate limiter shard, which frees idle buckets and exchanges usage with other
/// nodes.
struct ShardActor {
    limiter: Arc<Limiter>,
    shard: usize,
    sweeps_at: Instant,
    /// The sum of all sweep results since the actor started.
    total: SweepResult,
    /// How often the whole shard has been swept.
    rounds: u64,
    cluster_sync: Option<ClusterSync>,
}

/// The state with which a rate limiter shard exchanges usage with other nodes. Only a node in a
/// cluster has it.
struct ClusterSync {
    cluster: Arc<dyn ClusterHandle>,
    shard_sync: ShardSync,
}

impl ClusterSync {
    fn new(
        cluster: Arc<dyn ClusterHandle>,
        limiter: &Limiter,
        shard: usize,
        start: u64,
        now: Instant,
    ) -> Self {
        let view = cluster.view();
        let (others, since) = cluster.remembered_nodes();
        let owners = KeyOwners::new(Arc::clone(&view.me), Arc::clone(&view.region))
            .with_remembered_nodes(others, since);
        let shard_sync = ShardSync::new(
            limiter,
            shard,
            owners,
            cluster.generation() << INCARNATION_BITS | start,
            now,
        );

        Self {
            cluster,
            shard_sync,
        }
    }
}

impl ShardActor {
    fn new(
        limiter: Arc<Limiter>,
        shard: usize,
        cluster_sync: Option<ClusterSync>,
        now: Instant,
    ) -> Self {
        let total = SweepResult {
            scanned: 0,
            freed: 0,
            wrapped: false,
        };

        Self {
            limiter,
            shard,
            sweeps_at: now + STEP * (shard as u32 + 1),
            total,
            rounds: 0,
            cluster_sync,
        }
    }

    fn sweep(&mut self, now: Instant) {
        let swept = self.limiter.sweep(self.shard, now);
        self.total.scanned += swept.scanned;
        self.total.freed += swept.freed;
        self.rounds += u64::from(swept.wrapped);
        if let Some(ClusterSync { shard_sync, .. }) = &self.cluster_sync {
            self.limiter
                .set_shared_key_counts(self.shard, shard_sync.shared_key_counts(now));
        }

        self.sweeps_at = next_sweep(self.sweeps_at, now);
    }

    fn sync(&mut self, context: &ActorContext<'_, ShardMessage>) {
        let Some(ClusterSync {
            cluster,
            shard_sync,
        }) = &mut self.cluster_sync
        else {
            return;
        };

        shard_sync.update_view(&self.limiter, &cluster.view(), context.now());
        shard_sync.set_pause(self.limiter.recent_pause(context.now()));
        shard_sync.set_linked(cluster.is_linked());
        shard_sync.set_missed(cluster.missed_nodes());

        let has_link = |member: &str| cluster.has_link_to(member);
        for (to, message) in shard_sync.collect_messages(
            &self.limiter,
            || fraction(context.random_u64()),
            has_link,
            context.now(),
        ) {
            cluster.send_message(&to, message);
        }
    }
}

/// Returns the time of the sweep after the one that was `due`. A shard keeps its turn after a
/// stall, because a gap between the sweeps of all shards counts as a pause.
fn next_sweep(due: Instant, now: Instant) -> Instant {
    let late = now.saturating_duration_since(due).as_nanos() % ROUND.as_nanos();
    now + ROUND - Duration::from_nanos(late as u64)
}

/// Converts random bits to a number from 0 to 1.
fn fraction(random_bits: u64) -> f32 {
    (random_bits >> 40) as f32 / (1_u64 << 24) as f32
}

impl ActorLogic for ShardActor {
    type Message = ShardMessage;

    fn handle(&mut self, message: ShardMessage, context: &mut ActorContext<'_, ShardMessage>) {
        let Some(ClusterSync {
            cluster,
            shard_sync,
        }) = &mut self.cluster_sync
        else {
            return;
        };

        match message {
            ShardMessage::Receive {
                from,
                region,
                message,
            } => {
                shard_sync.update_view(&self.limiter, &cluster.view(), context.now());
                shard_sync.set_pause(self.limiter.recent_pause(context.now()));
                shard_sync.receive(
                    &self.limiter,
                    &from,
                    &region,
                    &message,
                    || fraction(context.random_u64()),
                    context.now(),
                );
            }
            // Fails if the caller no longer waits.
            ShardMessage::ShowAccount { limit_key, to } => {
                drop(to.send(shard_sync.account_status(&limit_key, context.now())))
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let counts_at = self
            .cluster_sync
            .as_ref()
            .and_then(|cluster_sync| cluster_sync.shard_sync.due(&self.limiter));
        counts_at.into_iter().chain([self.sweeps_at]).min()
    }

    fn expire(&mut self, context: &mut ActorContext<'_, ShardMessage>) {
        if self.sweeps_at <= context.now() {
            self.sweep(context.now());
        }
        self.sync(context);
    }

    fn inspect(&self, now: Instant) -> Value {
        let LimiterMemory { keys, cells, bytes } = self.limiter.memory_of(self.shard);
        let cluster_sync = self
            .cluster_sync
            .as_ref()
            .map(|ClusterSync { shard_sync, .. }| {
                json!({
                    "reported": shard_sync.watched_keys(),
                    "accounts": shard_sync.ledger().len(),
                    "turned_away": shard_sync.ledger().turned_away(),
                })
            });

        json!({
            "shard": self.shard,
            "keys": keys,
            "cells": cells,
            "bytes": bytes,
            "swept": {
                "seen": self.total.scanned,
                "freed": self.total.freed,
                "rounds": self.rounds,
            },
            "sweeps_in_ms": self.sweeps_at.saturating_duration_since(now).as_millis() as u64,
            "together": cluster_sync,
        })
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use crate::limiter::LimiterOptions;

    #[test]
    fn a_shard_keeps_its_turn_to_sweep_after_a_stall() {
        let due = Instant::now();
        assert_eq!(next_sweep(due, due), due + ROUND);
        assert_eq!(next_sweep(due, due + STEP), due + ROUND);
        assert_eq!(next_sweep(due, due + 2 * ROUND + STEP), due + 3 * ROUND);
    }

    #[test]
    fn shards_are_swept_one_after_the_other_once_a_round() {
        let epoch = Instant::now();
        let limiter = Arc::new(Limiter::new(LimiterOptions {
            capacity: 1,
            seed: [0; 16],
            epoch,
        }));
        let mut shards: Vec<ShardActor> = (0..SHARDS)
            .map(|shard| ShardActor::new(Arc::clone(&limiter), shard, None, epoch))
            .collect();

        let mut swept = Vec::new();
        for _ in 0..2 * SHARDS {
            let first = shards
                .iter_mut()
                .min_by_key(|actor| actor.sweeps_at)
                .expect("there are shards");
            let now = first.sweeps_at;
            first.expire(&mut ActorContext::new(now, &|| 0, 0));
            swept.push((now - epoch, first.shard));
        }

        let expected: Vec<_> = (0..2 * SHARDS)
            .map(|context| (STEP * (context as u32 + 1), context % SHARDS))
            .collect();
        assert_eq!(swept, expected);
        assert_eq!(
            shards[0].inspect(epoch)["swept"],
            json!({ "seen": 0, "freed": 0, "rounds": 2 })
        );
    }
}
