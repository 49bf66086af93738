//! Queues to which requests add the rate limit keys whose usage has to be reported to the nodes
//! that own them. Each shard has one bounded queue, and requests never block on it.

use super::{SHARDS, key::KeyHash, table::SHARD_BITS};
use crate::runtime::inspect::ActorSlot;
use cluster::lock;
use std::sync::{
    Arc, Mutex, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
    mpsc::{Receiver, SyncSender, sync_channel},
};

/// The most rate limit keys that may wait for a usage report in the queue of one shard.
const QUEUE_MAX: usize = 1_024;

pub(super) struct ReportQueues {
    shards: Box<[ShardReportQueue]>,
}

/// A rate limit or quota key whose usage has to be reported to the node that owns it.
pub(super) struct ReportRequest {
    pub(super) key: KeyHash,
    /// The node-local id of the limit that the key belongs to.
    pub(super) limit: u32,
    pub(super) quota: bool,
}

#[derive(Default)]
struct ShardReportQueue {
    /// The queue itself, allocated for the first key: the channels of all shards take 2 MB, and
    /// many nodes never report a key.
    channel: OnceLock<Channel>,
    /// Whether any rate limit key is queued for a usage report.
    has_keys: AtomicBool,
    /// Whether any of the queued usage reports is urgent.
    is_urgent: AtomicBool,
    /// The shard's actor, which empties the queue.
    actor: OnceLock<Arc<ActorSlot>>,
}

struct Channel {
    sender: SyncSender<ReportRequest>,
    receiver: Mutex<Receiver<ReportRequest>>,
}

impl Channel {
    fn new() -> Self {
        let (sender, receiver) = sync_channel(QUEUE_MAX);
        Self {
            sender,
            receiver: Mutex::new(receiver),
        }
    }
}

impl ReportQueues {
    pub(super) fn new() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| ShardReportQueue::default()).collect(),
        }
    }

    /// Sets the actor to wake when a rate limit key of `shard` is queued for a usage report.
    pub(super) fn set_actor(&self, shard: usize, actor: &Arc<ActorSlot>) {
        // Fails only if it is called twice, and a limiter has one tree of actors.
        let _ = self.shards[shard].actor.set(Arc::clone(actor));
    }

    /// Queues a key to be reported and wakes the shard's actor if needed. Returns false if the
    /// queue is full.
    pub(super) fn push(&self, request: ReportRequest, is_urgent: bool) -> bool {
        let queue = &self.shards[request.key.upper_bits(SHARD_BITS)];
        if queue
            .channel
            .get_or_init(Channel::new)
            .sender
            .try_send(request)
            .is_err()
        {
            return false;
        }

        let is_new = !queue.has_keys.swap(true, Relaxed)
            | (is_urgent && !queue.is_urgent.swap(true, Relaxed));
        if is_new && let Some(actor) = queue.actor.get() {
            actor.waker.wake();
        }

        true
    }

    pub(super) fn drain(&self, shard: usize) -> Vec<ReportRequest> {
        let queue = &self.shards[shard];
        let Some(channel) = queue.channel.get() else {
            return Vec::new();
        };

        // Clear the flags before reading the queue, so that a key that is added meanwhile wakes the
        // actor again.
        queue.has_keys.store(false, Relaxed);
        queue.is_urgent.store(false, Relaxed);
        let receiver = lock(&channel.receiver);
        receiver.try_iter().take(QUEUE_MAX).collect()
    }

    /// Returns whether any key in the shard's queue is urgent, or `None` if the queue is empty.
    pub(super) fn urgency(&self, shard: usize) -> Option<bool> {
        let queue = &self.shards[shard];
        queue
            .has_keys
            .load(Relaxed)
            .then(|| queue.is_urgent.load(Relaxed))
    }
}
