//! A queue, shared by requests, the delivery task and operator commands. Only one of them accesses
//! its files at a time, and does so outside the worker threads.

use crate::{
    broker_link::{BrokerLink, Outgoing},
    broker_message::BrokerMessage,
    files::{NewMessage, QueueFiles, QueueRefusal, Stored},
    jobs::Jobs,
    log::Position,
    message::Message,
    request_states::{RequestState, RequestStates},
};
use api::queues::QueueCounters;
use cluster::{
    World, lock, log,
    log::{LogArea, LogLevel},
    offload,
};
use config::QueueConfig;
use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant, SystemTime},
};
use telemetry::{
    Telemetry,
    answer_counts::RouteAnswers,
    events::{Event, EventKind},
    log_throttle::LogThrottle,
    metrics::QUEUE_MESSAGES,
};
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

/// The most bytes of messages that may wait to be written to disk. Beyond that, new messages are
/// refused.
const PENDING_BYTES_MAX: usize = 32 << 20;

/// A queue logs at most one error in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The interval between checks of the queue's files, and the minimum time between two reports of
/// lost messages.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

const ERROR_LENGTH_MAX: usize = 500;

pub struct Queue {
    pub name: Arc<str>,
    world: Arc<dyn World>,
    telemetry: Arc<Telemetry>,
    /// The directory of the queue's files. `None` on a node that was started without a `state_dir`.
    directory: Option<PathBuf>,
    /// The queue's files. `None` until they have been opened.
    files: Arc<tokio::sync::Mutex<Option<QueueFiles>>>,
    pending: Mutex<Pending>,
    has_pending: Notify,
    /// Wakes the queue's delivery task when it may have work.
    pub changed: Notify,
    status: Mutex<QueueStatus>,
    pub broker: BrokerLink,
    states: Mutex<RequestStates>,
    pub jobs: Jobs,
}

/// The messages that wait for the queue's next write to disk.
#[derive(Default)]
struct Pending {
    messages: Vec<(NewMessage, Reply)>,
    bytes: usize,
    /// The queue's size limit in bytes, as configured when the latest message arrived.
    size: u64,
}

type Reply = oneshot::Sender<Result<Stored, QueueRefusal>>;

#[derive(Clone, Default, Debug)]
pub struct QueueStatus {
    /// Whether the queue's files have been read.
    pub is_open: bool,
    pub waiting: u64,
    pub dead: u64,
    pub used: u64,
    pub counters: QueueCounters,
    /// Whether no earlier run has left message counters or messages of this queue on disk.
    pub is_new: bool,
    /// When messages were last lost in this run.
    pub lost_at: Option<Instant>,
    /// Whether an operator has removed or moved messages that were already read for delivery.
    pub has_withdrawn: bool,
    needs_upkeep: bool,
    /// Whether Redis may have messages under the queue's name.
    pub has_stream: bool,
    /// The numbers of waiting messages and dead letters left in Redis, while the queue has another
    /// type or is not configured.
    pub left_in_redis: Option<(u64, u64)>,
    pub is_paused: bool,
    /// The name of the configuration document that owns the messages in the queue's files.
    pub owner: Option<Arc<str>>,
    /// The position after the last message in the queue.
    pub end: Position,
    pub delivery: DeliveryStatus,
    /// Set while the queue is stored in a broker. This struct's own counts then describe messages
    /// left over from a disk queue of the same name.
    pub broker: Option<BrokerStatus>,
    /// Set when the node shuts down. No further deliveries of queued messages begin then.
    pub is_stopped: bool,
    pub last_error: Option<(SystemTime, String)>,
    /// What the service has answered to deliveries of the queue's messages since the start.
    pub answers: RouteAnswers,
    error_log: LogThrottle<{ LOG_INTERVAL.as_secs() }>,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct DeliveryStatus {
    pub in_flight: usize,
    /// Whether results of message deliveries have yet to be recorded in the queue.
    pub is_recording: bool,
    /// Whether delivery is on hold because the service accepts no messages.
    pub is_held: bool,
    /// Until when no queued message can be delivered, because all wait for a retry or delivery to
    /// the service is on hold.
    pub idle_until: Option<Instant>,
    pub oldest: Option<SystemTime>,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct BrokerStatus {
    /// Whether the last attempt to connect to the broker for sending has failed.
    pub cannot_send: bool,
    /// Whether the last attempt to connect to the broker for receiving has failed.
    pub cannot_receive: bool,
    /// The numbers of waiting messages and dead letters in the broker, if it reports them.
    pub counts: Option<(u64, u64)>,
}

impl QueueStatus {
    /// Whether the node is shutting down and no delivery is in flight or unrecorded, so that the
    /// queue's counts will not change.
    pub fn is_final(&self) -> bool {
        self.is_stopped && self.delivery.in_flight == 0 && !self.delivery.is_recording
    }

    pub fn delivers(&self) -> bool {
        !self.is_paused && !self.is_stopped
    }

    /// Returns the name of the configuration document that defines the queue, if it does not own
    /// the queue's files yet.
    pub fn claimant<'c>(&self, config: &'c QueueConfig) -> Option<&'c str> {
        config
            .place
            .document()
            .filter(|document| self.owner.as_deref() != Some(document))
    }
}

impl Queue {
    pub(super) fn new(
        name: Arc<str>,
        directory: Option<PathBuf>,
        world: Arc<dyn World>,
        telemetry: Arc<Telemetry>,
    ) -> Self {
        let (files, pending, has_pending, changed, status, broker, states, jobs) =
            Default::default();
        Self {
            name,
            world,
            telemetry,
            directory,
            files,
            pending,
            has_pending,
            changed,
            status,
            broker,
            states,
            jobs,
        }
    }

    /// Whether the queue has a directory. A queue in a broker needs none, but uses it for its pause
    /// and the states of requests.
    pub fn has_files(&self) -> bool {
        self.directory.is_some()
    }

    /// Whether the dead letters of a queue in a broker are kept in its files.
    pub fn keeps_dead_letters_of(&self, config: &QueueConfig) -> bool {
        config.store.may_drop_dead_letters() && self.has_files()
    }

    pub fn update_broker(&self, change: impl FnOnce(&mut BrokerStatus)) {
        if let Some(status) = &mut self.status().broker {
            change(status);
        }
    }

    pub fn states(&self) -> MutexGuard<'_, RequestStates> {
        lock(&self.states)
    }

    /// Sets the delivery state of a queued request, which its caller can poll. The state is saved
    /// to disk ahead of the queue's next write.
    pub fn set_state(&self, key: u128, state: RequestState) {
        self.states().set(key, state, self.has_files());
        self.has_pending.notify_one();
    }

    /// Sends a message to the queue's AMQP broker, and returns once the broker has confirmed it.
    pub async fn send(&self, message: BrokerMessage) -> Result<Stored, QueueRefusal> {
        let (reply, replied) = oneshot::channel();
        let is_down = self
            .status()
            .broker
            .is_some_and(|broker| broker.cannot_send);

        if is_down
            || self
                .broker
                .to_send
                .try_send(Outgoing { message, reply })
                .is_err()
        {
            return Err(QueueRefusal::Unavailable);
        }

        replied
            .await
            .unwrap_or(Err(QueueRefusal::Unconfirmed))
            .map(|()| Stored::Now)
    }

    pub fn status(&self) -> MutexGuard<'_, QueueStatus> {
        lock(&self.status)
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        lock(&self.pending)
    }

    /// Makes the configuration document that defines the queue the owner of its files. Returns
    /// `false` if they hold messages of another document.
    pub async fn claim(self: &Arc<Self>, config: &QueueConfig) -> io::Result<bool> {
        let Some(document) = self.status().claimant(config).map(String::from) else {
            return Ok(true);
        };
        self.with_files(move |files| files.claim(&document)).await
    }

    /// Stores a message, and returns once it is on stable storage. `size` is the queue's size
    /// limit.
    pub async fn store(&self, message: Message, size: u64) -> Result<Stored, QueueRefusal> {
        let (reply, replied) = oneshot::channel();
        let encoded = message.encode();
        if encoded.len() as u64 > size / 2 {
            return Err(QueueRefusal::TooLarge);
        }

        {
            let mut pending = self.pending();
            if pending.bytes > PENDING_BYTES_MAX {
                return Err(QueueRefusal::Unavailable);
            }

            (pending.bytes, pending.size) = (pending.bytes + encoded.len(), size);
            pending.messages.push((
                NewMessage {
                    envelope: message.envelope,
                    encoded,
                },
                reply,
            ));
        }

        drop(message);
        self.has_pending.notify_one();

        replied.await.unwrap_or(Err(QueueRefusal::Unconfirmed))
    }

    /// Runs the queue's write loop: messages that arrive during one disk sync are written together
    /// with the next. Also maintains the files.
    pub async fn write_pending(self: &Arc<Self>) {
        let mut upkeep_at = self.world.now();
        loop {
            let _ = timeout(UPKEEP_INTERVAL, self.has_pending.notified()).await;
            if self.world.now() >= upkeep_at && self.status().needs_upkeep {
                upkeep_at = self.world.now() + UPKEEP_INTERVAL;

                // An error is reported.
                let _ = self.with_files(QueueFiles::upkeep).await;
            }

            let Pending { messages, size, .. } = std::mem::take(&mut *self.pending());
            let (messages, replies): (Vec<_>, Vec<_>) = messages
                .into_iter()
                .filter(|(_, reply)| !reply.is_closed())
                .unzip();
            if messages.is_empty() && self.states().unsaved.is_empty() {
                continue;
            }

            let results = self
                .with_files(move |files| {
                    Ok(if messages.is_empty() {
                        Vec::new()
                    } else {
                        files.store(&messages, size)
                    })
                })
                .await;

            let results =
                results.unwrap_or_else(|_| vec![Err(QueueRefusal::Unavailable); replies.len()]);
            for (reply, result) in replies.into_iter().zip(results) {
                let _ = reply.send(result);
            }
            self.changed.notify_one();
        }
    }

    /// Runs `work` on the queue's files, opening them first if needed. An error is also reported.
    pub async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut QueueFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut files = self.files.clone().lock_owned().await;
        let queue = self.clone();
        offload(&*self.world, move || {
            let done = queue.opened(&mut files).and_then(|files| {
                let unsaved = std::mem::take(&mut queue.states().unsaved);
                files.save_states(&unsaved);
                (work(files), queue.publish(files)).0
            });
            done.inspect_err(|error| {
                queue.report(format!("cannot access the queue files: {error}"))
            })
        })
        .await
    }

    fn opened<'f>(&self, files: &'f mut Option<QueueFiles>) -> io::Result<&'f mut QueueFiles> {
        if let Some(files) = files {
            return Ok(files);
        }

        let directory = self
            .directory
            .as_ref()
            .ok_or_else(|| io::Error::other("restart the node for `state_dir` to take effect"))?;
        let files = files.insert(QueueFiles::open(self.world.clone(), directory, &self.name)?);
        for record in std::mem::take(&mut files.restored) {
            self.states().restore(record);
        }

        Ok(files)
    }

    fn publish(&self, files: &mut QueueFiles) {
        files.settle();
        for text in files.errors.drain(..) {
            self.report(text);
        }

        let lost_at = self.status().lost_at;
        let now = self.world.now();
        if let Some((messages, cause)) = files
            .untold_loss
            .take_if(|_| lost_at.is_none_or(|at| now - at >= UPKEEP_INTERVAL))
        {
            self.report_loss(messages, &cause);
        }

        let mut status = self.status();
        status.is_open = true;
        status.is_paused = files.is_paused;
        status.end = files.waiting.end();
        status.owner.clone_from(&files.owner);

        (status.waiting, status.dead, status.used) = (
            files.waiting.counts.waiting,
            files.dead.counts.waiting,
            files.used(),
        );
        (status.counters, status.is_new, status.needs_upkeep) =
            (files.counters, files.is_new, files.needs_upkeep());
        (status.has_withdrawn, status.has_stream) = (
            !files.withdrawn.is_empty(),
            status.has_stream || files.has_stream,
        );
    }

    fn report_loss(&self, messages: u64, cause: &str) {
        let wall = self.world.wall_time();
        let noun = if messages == 1 { "message" } else { "messages" };
        let text = format!("lost {messages} acknowledged {noun}: {cause}");
        self.count("damaged", messages as usize);

        let event = Event::new(
            EventKind::Node,
            "messages_lost",
            &*self.name,
            format!("queue {}: {text}", self.name),
            wall,
        );
        self.telemetry
            .events
            .log(LogLevel::Error, LogArea::Queues, event);
        let mut status = self.status();
        (status.lost_at, status.last_error) = (Some(self.world.now()), Some((wall, text)));
    }

    /// Records `text` as the queue's last error, and logs it at most once per `LOG_INTERVAL`.
    pub fn report(&self, text: String) {
        // Part of it may be a text from a broker.
        let text: String = text
            .replace(char::is_control, " ")
            .chars()
            .take(ERROR_LENGTH_MAX)
            .collect();

        let mut status = self.status();
        if status.error_log.admit(self.world.now()).is_some() {
            log!(
                self.world.log(),
                Warn,
                Queues,
                "queue {}: {text}",
                self.name
            );
        }
        status.last_error = Some((self.world.wall_time(), text));
    }

    pub fn count(&self, result: &str, messages: usize) {
        if messages > 0 {
            self.telemetry
                .metrics
                .counter(&QUEUE_MESSAGES, &[&self.name, result])
                .add(messages as u64);
        }
    }
}
