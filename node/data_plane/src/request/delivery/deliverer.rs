//! Delivers the messages of one queue as its schedule and its limits allow, and records what
//! becomes of them.

use super::{
    RETRY_INTERVAL,
    attempt::{Admission, Delivery, EndedDelivery},
};
use crate::request::environment::RequestEnvironment;
use actors::{
    limiter::{LimitCheck, Slot},
    overload::Verdict,
};
use bodies::memory::ReservedMemory;
use cluster::BoxFuture;
use config::{Importance, LimitMode};
use futures_util::future::OptionFuture;
use live::snapshot::{LiveLimit, LiveQueue};
use queues::{
    Chunk, DELIVERED_BYTES_MAX, DeliveryStatus, Outcome, Position, Progress, Queue, Schedule,
};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::OwnedSemaphorePermit, task::JoinSet, time::sleep};

/// How soon delivery tries again when other nodes have all slots, the service is overloaded, or
/// there is no memory for a message.
const ASK_AGAIN: Duration = Duration::from_millis(20);

pub(super) struct Deliverer {
    queue: Arc<Queue>,
    environment: Arc<RequestEnvironment>,
    schedule: Schedule,
    deliveries: JoinSet<EndedDelivery>,
    /// The outcomes that the files or the broker have yet to learn.
    unrecorded: Vec<(Position, Progress)>,
    /// The position up to which the queue's files have been read. `None` until they have been read
    /// once.
    read_up_to: Option<Position>,
    /// The position of the first message received on the current broker connection. Earlier
    /// messages have gone back to the broker for redelivery. `None` for a queue on disk.
    first_held: Option<Position>,
}

/// A future that records delivery outcomes on disk, and reads further messages.
type DiskWork = BoxFuture<'static, io::Result<DiskUpdate>>;

/// What the schedule learns from the queue's files.
#[derive(Default)]
struct DiskUpdate {
    /// The next messages, if any were to be read.
    chunk: Option<Chunk>,
    /// The positions of the messages that operators have removed.
    withdrawn: Vec<Position>,
}

impl Deliverer {
    pub(super) fn new(
        queue: Arc<Queue>,
        environment: Arc<RequestEnvironment>,
        is_in_broker: bool,
    ) -> Self {
        Self {
            queue,
            environment,
            schedule: Schedule::default(),
            deliveries: JoinSet::new(),
            unrecorded: Vec::new(),
            read_up_to: None,
            first_held: is_in_broker.then(Position::default),
        }
    }

    /// Runs the queue. Each round starts all work that is due, publishes the status, and waits for
    /// the next event. At most one piece of work on the files runs at a time.
    pub(super) async fn run(mut self) {
        let mut disk: Option<DiskWork> = None;
        loop {
            let now = self.environment.world.now();
            self.take_arrived();
            let wait = self.begin_deliveries(now);
            let has_unsent_acks = if self.is_in_broker() {
                self.sync_with_broker()
            } else {
                false
            };
            if disk.is_none() {
                disk = self.disk_work();
            }
            self.publish_status(disk.is_some(), has_unsent_acks, now);

            tokio::select! {
                biased;
                Some(read) = OptionFuture::from(disk.as_mut()) => {
                    disk = None;
                    let DiskUpdate { chunk, withdrawn } = read.unwrap_or_default();
                    self.schedule.withdraw(withdrawn);
                    if let Some(chunk) = chunk {
                        self.add_chunk(&chunk);
                    }
                }
                Some(ended) = self.deliveries.join_next() => {
                    self.settle(ended.expect("a delivery does not panic"));
                }
                () = self.queue.changed.notified() => {}
                Some(()) = OptionFuture::from(wait.map(sleep)) => {}
            }
        }
    }

    fn is_in_broker(&self) -> bool {
        self.first_held.is_some()
    }

    fn publish_status(&mut self, has_disk_work: bool, has_unsent_acks: bool, now: Instant) {
        let in_flight = self.schedule.taken();
        let is_idle = in_flight == 0 && !has_disk_work;
        self.queue.status().delivery = DeliveryStatus {
            in_flight,
            is_recording: has_disk_work || has_unsent_acks,
            is_held: self.schedule.is_held(),
            idle_until: if is_idle {
                self.schedule.next_time(now)
            } else {
                None
            },
            oldest: self.schedule.oldest(),
        };
    }

    fn add_chunk(&mut self, chunk: &Chunk) {
        for record in &chunk.records {
            self.schedule.add(record);
        }
        self.read_up_to = Some(chunk.next);
    }

    fn settle(&mut self, ended: EndedDelivery) {
        let at = ended.entry.at;
        let is_back_in_broker = self.first_held.is_some_and(|first| at < first);
        let outcome = if is_back_in_broker {
            Outcome::Gone
        } else {
            ended.outcome
        };

        let world = &self.environment.world;
        let progress = self.schedule.settle(
            ended.entry,
            outcome,
            ended.backoff,
            world.now(),
            world.random_u64(),
        );
        if let Some(progress) = progress {
            self.unrecorded.push((at, progress));
        }
    }

    /// Moves the messages that have arrived from the broker into the delivery schedule.
    fn take_arrived(&mut self) {
        let Some(earlier_first_held) = self.first_held else {
            return;
        };
        let mut inbox = self.queue.broker.inbox();
        let arrived = std::mem::take(&mut inbox.arrived);
        let first_held = inbox.first_held();
        drop(inbox);

        // After a reconnection the broker delivers the earlier messages again.
        if first_held != earlier_first_held {
            self.first_held = Some(first_held);
            self.schedule.forget_waiting();
        }

        let snapshot = self.environment.snapshot.load();
        if arrived.is_empty() {
            return;
        }
        let Some(config) = snapshot.queue(&self.queue.name).map(|live| &live.config) else {
            return;
        };

        for (at, message) in arrived {
            let (message, is_forged) = self.environment.read_broker_message(message, config);
            if is_forged {
                let id = message.envelope.id;
                self.queue.report(format!(
                    "delivering message {id} without its caller identity: the signature does not \
                     match any of the queue's `secret` values"
                ));
            }

            self.schedule.add_of_broker(at, &message);
        }
    }

    /// Tells the broker connection which messages to acknowledge as finished, and how many more to
    /// fetch. Returns whether an acknowledgement has yet to be sent to the broker.
    fn sync_with_broker(&mut self) -> bool {
        let link = &self.queue.broker;
        let snapshot = self.environment.snapshot.load();
        for (at, progress) in self.unrecorded.drain(..) {
            if progress == Progress::Finished {
                let failure = None;
                link.settle(at, failure);
            }
        }

        let live = snapshot.queue(&self.queue.name);
        let wanted = match live.and_then(|live| live.config.deliver.as_ref()) {
            Some(deliver) if self.queue.status().delivers() => {
                self.schedule.wanted_of_broker(deliver.at_once as usize)
            }
            _ => 0,
        };

        let mut inbox = link.inbox();
        let wanted = wanted.saturating_sub(inbox.arrived.len());
        let wants_more = wanted > inbox.wanted;
        inbox.wanted = wanted;
        if wants_more {
            link.changed.notify_one();
        }

        inbox.has_unsent()
    }

    /// Returns the next work on the queue's files, if any is due: recording outcomes, claiming the
    /// files for a document, and reading further messages.
    fn disk_work(&mut self) -> Option<DiskWork> {
        if self.is_in_broker() || !self.queue.has_files() {
            return None;
        }

        let status = self.queue.status();
        let snapshot = self.environment.snapshot.load();

        // The files belong to the configuration document that defines the queue. Another document
        // may claim them only while they have no owner or no messages.
        let is_free = status.owner.is_none() || status.waiting + status.dead == 0;
        let claimant = match snapshot.queue(&self.queue.name) {
            Some(live) if is_free => status.claimant(&live.config).map(String::from),
            _ => None,
        };

        let has_unread = self
            .read_up_to
            .is_none_or(|position| position < status.end && status.waiting > 0);
        let should_read = has_unread && self.schedule.wants_more() && !status.is_stopped;
        let has_withdrawn = status.has_withdrawn;
        drop(status);

        let has_work =
            should_read || !self.unrecorded.is_empty() || claimant.is_some() || has_withdrawn;
        if !has_work {
            return None;
        }

        let read_from = should_read.then(|| self.read_up_to.unwrap_or_default());
        let progress = std::mem::take(&mut self.unrecorded);
        Some(Box::pin(update_files(
            self.queue.clone(),
            progress,
            claimant,
            read_from,
        )))
    }

    /// Starts the deliveries that may begin now. Returns the time until more may begin, if that
    /// depends only on time.
    fn begin_deliveries(&mut self, now: Instant) -> Option<Duration> {
        let snapshot = self.environment.snapshot.load_full();
        let live = snapshot.queue(&self.queue.name)?;
        if !self.queue.status().delivers() {
            return None;
        }

        let deliver = live.config.deliver.as_ref()?;
        if !self.is_store_ready(live) {
            return None;
        }

        while (self.schedule.taken() as u64) < deliver.at_once {
            let Some(next) = self.schedule.peek(now) else {
                return self.schedule.next_time(now).map(|time| time - now);
            };

            let is_expired =
                next.envelope.age(self.environment.world.wall_time()) > deliver.expires;
            let Some(memory) = reserve_memory(next.length, &self.environment) else {
                return Some(ASK_AGAIN);
            };

            // An expired message is not sent, so the limits do not apply to it.
            let admission = if is_expired {
                Admission::Expired
            } else {
                match admit(live, &self.environment, now) {
                    Ok(slot) => Admission::Send(slot),
                    Err(wait) => return Some(wait),
                }
            };

            let entry = self.schedule.take()?;
            let delivery = Delivery {
                environment: self.environment.clone(),
                snapshot: snapshot.clone(),
                live: live.clone(),
                queue: self.queue.clone(),
                _memory: memory,
            };
            self.deliveries.spawn(delivery.run(entry, admission));
        }

        None
    }

    /// Whether the scheduled messages are those that `live` may deliver. They are not if a reload
    /// has changed the store, if operators have removed some, or if they are another document's.
    fn is_store_ready(&self, live: &LiveQueue) -> bool {
        if live.config.store.is_broker() != self.is_in_broker() {
            return false;
        }
        if self.is_in_broker() {
            return true;
        }

        let status = self.queue.status();
        let is_of_other_document =
            status.owner.is_some() && status.claimant(&live.config).is_some();
        !status.has_withdrawn && !is_of_other_document
    }
}

async fn update_files(
    queue: Arc<Queue>,
    progress: Vec<(Position, Progress)>,
    claimant: Option<String>,
    read_from: Option<Position>,
) -> io::Result<DiskUpdate> {
    let updating = queue.with_files(move |files| {
        files.record(&progress);
        let claimed = claimant.map(|document| files.claim(&document));

        // A failed claim does not prevent reading: on a full disk the owner's name cannot be
        // written, and delivery is what makes room.
        let mut chunk = None;
        if let Some(position) = read_from {
            chunk = Some(files.read(position)?);
        } else if let Some(Err(error)) = claimed {
            return Err(error);
        }

        let withdrawn = std::mem::take(&mut files.withdrawn);
        Ok(DiskUpdate { chunk, withdrawn })
    });

    let result = updating.await;
    if result.is_err() {
        sleep(RETRY_INTERVAL).await;
    }
    result
}

/// Reserves a message's size in the node's budget for bodies, and in the deliveries' share of it.
fn reserve_memory(
    length: usize,
    environment: &RequestEnvironment,
) -> Option<(ReservedMemory, OwnedSemaphorePermit)> {
    let delivered_bytes = environment.queues.delivered_bytes.clone();
    let share = delivered_bytes.try_acquire_many_owned(length.min(DELIVERED_BYTES_MAX) as u32);
    let memory = environment.bodies.memory.reserve_for_body(length, length)?;
    Some((memory, share.ok()?))
}

/// Admits one delivery from a queue: takes a slot of its concurrency limit (`at_once`) and a token
/// of its rate limit (`rate`). The error says when to ask again.
fn admit(
    live: &LiveQueue,
    environment: &RequestEnvironment,
    now: Instant,
) -> Result<Slot, Duration> {
    let slot = environment
        .limiter
        .take_slot(&limit_check(&live.route.concurrent_limits[0]))
        .ok_or(ASK_AGAIN)?;

    let service = &live.service().service;
    let random = || environment.world.random_u64();

    // Load shedding refuses a share of the callers. Each delivery counts as another caller, so that
    // a share of the deliveries passes, and not all or none.
    let caller_hash = random();
    let verdict = service
        .load
        .admit(Importance::Background, caller_hash, random);
    let overload = service.service.overload;
    let is_enforced = overload.is_some_and(|policy| policy.mode == LimitMode::Enforce);
    if verdict != Verdict::Pass && is_enforced {
        return Err(ASK_AGAIN);
    }

    if let Some(rate) = live.route.limits.first() {
        let decision = environment.limiter.admit(&[limit_check(rate)], now);
        if !decision.is_granted() {
            let wait = decision.retry_after().unwrap_or(ASK_AGAIN);
            return Err(wait.clamp(Duration::from_millis(1), RETRY_INTERVAL));
        }
    }

    Ok(slot)
}

fn limit_check(limit: &LiveLimit) -> LimitCheck<'_> {
    let mut key = limit.policy.key_hasher();
    key.value(limit.limit.name.as_str().as_bytes());
    LimitCheck {
        policy: &limit.policy,
        key: key.finish(),
        cost: 1,
    }
}
