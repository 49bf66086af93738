//! Runs a supervised background task (an actor) for each queue. The task handles the queue's disk
//! writes or broker connections, and delivers its messages.

mod attempt;
mod deliverer;
mod log_line;
mod moving;

use self::deliverer::Deliverer;
use crate::request::{act::enqueue::X_SHOAL_HAS_PAGE, environment::RequestEnvironment};
use actors::runtime::{
    background_task::{self, BackgroundTask},
    supervisor::{AddChildError, SupervisorHandle},
};
use amqp::AmqpClient;
use cluster::{BoxFuture, log};
use config::{AuthMethod, QueueConfig, QueueStore, is_identity_header};
use http::HeaderName;
use live::snapshot::Snapshot;
use outbound::{Outbound, redis::RedisQueue};
use queues::{BrokerMessage, BrokerStatus, Message, MessageReader, Queue, QueueStatus};
use serde_json::{Value, json};
use std::{
    future::pending,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// The interval for retrying queue files that could not be read, and for counting the messages that
/// a queue has left in Redis.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before another attempt to list the queues on disk, after their directory could not be
/// read.
const LIST_AGAIN: Duration = Duration::from_secs(10);

struct QueueTask {
    queue: Weak<Queue>,
    /// The node's shared request state. The reference is weak, because that state holds the
    /// supervision tree to which this task belongs.
    environment: Weak<RequestEnvironment>,
    outbound: Arc<Outbound>,
}

/// Adds an actor to the supervisor `branch` for each queue that is configured or has files on disk,
/// and keeps doing so after each reload until the node ends.
pub async fn add_actors(
    environment: Arc<RequestEnvironment>,
    outbound: Arc<Outbound>,
    branch: Arc<SupervisorHandle>,
) {
    let queues = &environment.queues;
    let mut revisions = environment.snapshot.changes();
    loop {
        for live in environment.snapshot.load().queues.iter() {
            queues.get_or_add(&live.config.name);
        }

        for queue in queues.all() {
            queue.changed.notify_one();
            let task = QueueTask {
                queue: Arc::downgrade(&queue),
                environment: Arc::downgrade(&environment),
                outbound: outbound.clone(),
            };
            let child = background_task::child(&branch, &queue.name, "queue", Arc::new(task));
            if let Err(why @ AddChildError::Full { .. }) = branch.add(child) {
                log!(
                    outbound.world.log(),
                    Error,
                    Queues,
                    "queue {}: cannot start delivery: {why}",
                    queue.name
                );
            }
        }

        let wait = if queues.has_listed() {
            Duration::MAX
        } else {
            LIST_AGAIN
        };
        match timeout(wait, revisions.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return,
            Err(_elapsed) => queues.add_stored().await,
        }
    }
}

impl BackgroundTask for QueueTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let (Some(queue), Some(environment)) =
                (self.queue.upgrade(), self.environment.upgrade())
            else {
                pending::<!>().await
            };

            // `serve` never returns.
            match serve(queue, environment, &self.outbound).await {}
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        let status = match self.queue.upgrade() {
            Some(queue) => queue.status().clone(),
            None => QueueStatus::default(),
        };

        json!({
            "waiting": status.waiting,
            "dead": status.dead,
            "in_flight": status.delivery.in_flight,
            "paused": status.is_paused,
            "held": status.delivery.is_held,
        })
    }
}

/// Runs one queue: its disk writes or broker connections, and its deliveries. If a reload changes
/// the queue's broker, starts over with the messages that the files or the broker hold.
async fn serve(queue: Arc<Queue>, environment: Arc<RequestEnvironment>, outbound: &Outbound) -> ! {
    loop {
        let mut revisions = environment.snapshot.changes();
        let config = broker_config(&queue, &environment);
        queue.status().broker = config.as_ref().map(|_| BrokerStatus::default());

        // The messages from an earlier broker connection go back to the broker, which delivers them
        // again.
        queue.broker.inbox().give_all_back();

        let working = async {
            let deliverer = Deliverer::new(queue.clone(), environment.clone(), config.is_some());
            let config = config.as_deref();
            let connecting = connect(&queue, config, &environment, outbound);
            let watching = watch_stream(&queue, config, &environment);
            tokio::join!(biased; queue.write_pending(), deliverer.run(), connecting, watching)
        };

        let broker_changed = async {
            while revisions.changed().await.is_ok() {
                let latest = broker_config(&queue, &environment);
                if !is_same_connection(latest.as_deref(), config.as_deref()) {
                    break;
                }
            }
        };

        tokio::select! {
            biased;
            () = broker_changed => {}
            _ = working => {}
        }
    }
}

/// Returns the queue's configuration. `None` if it has none, or is stored on disk.
fn broker_config(queue: &Queue, environment: &RequestEnvironment) -> Option<Arc<QueueConfig>> {
    let snapshot = environment.snapshot.load();
    let config = &snapshot.queue(&queue.name)?.config;
    config.store.is_broker().then(|| config.clone())
}

fn is_same_connection(new: Option<&QueueConfig>, old: Option<&QueueConfig>) -> bool {
    match (new, old) {
        (Some(new), Some(old)) => {
            new.store == old.store
                && new.wait == old.wait
                && new.deliver.is_some() == old.deliver.is_some()
        }
        (None, None) => true,
        _ => false,
    }
}

/// Keeps a queue connected to its broker. `config` is `None` if it has no broker.
async fn connect(
    queue: &Arc<Queue>,
    config: Option<&QueueConfig>,
    environment: &RequestEnvironment,
    outbound: &Outbound,
) -> ! {
    let Some(config) = config else {
        pending::<!>().await
    };

    // The files are opened, by an empty operation on them, even for a queue in a broker, because
    // they say whether the queue is paused.
    if queue.has_files() && queue.with_files(|_| Ok(())).await.is_ok() {
        // `claim` reports its own error. The messages in the broker do not depend on the files.
        let _ = queue.claim(config).await;
        let QueueStatus { waiting, dead, .. } = *queue.status();
        if waiting + dead > 0 {
            let name = &queue.name;
            queue.report(format!(
                "{waiting} messages and {dead} dead letters remain on disk, but the queue now uses \
                 a broker; move them with `shoal queues move {name} --to {name}`"
            ));
        }
    }

    let node = environment.snapshot.load().gateway.node.name.clone();
    let receives = config.deliver.is_some();

    if let Some(client) = AmqpClient::new(outbound, queue, config, &node) {
        client.run(receives).await
    }
    if !matches!(config.store, QueueStore::Redis { .. }) {
        pending::<!>().await
    }

    let stream = RedisQueue {
        store: &outbound.redis_queues,
        queue,
        world: &*outbound.world,
    };
    stream.run(&node, receives).await
}

/// Keeps track of whether Redis has messages of this queue, in a Redis stream. After the queue has
/// been configured with another store, counts the messages left in the stream until there are none,
/// so that operators see that they have to be moved.
async fn watch_stream(
    queue: &Arc<Queue>,
    config: Option<&QueueConfig>,
    environment: &RequestEnvironment,
) {
    let is_in_redis = config.is_some_and(|config| matches!(config.store, QueueStore::Redis { .. }));
    if is_in_redis {
        let has_stream = true;
        return set_has_stream(queue, has_stream).await;
    }

    // `has_stream` is stored in the queue's files, so it is known only once they have been read.
    while queue.has_files() && !queue.status().is_open {
        sleep(RETRY_INTERVAL).await;
    }

    while queue.status().has_stream {
        let settings = environment.snapshot.load().gateway.redis.clone();
        environment
            .redis_queues
            .keep_for_queues(settings.as_ref(), None);

        let stream = RedisQueue {
            store: &environment.redis_queues,
            queue,
            world: &*environment.world,
        };
        match stream.counts().await {
            // Neither waiting messages nor dead letters are left.
            Ok((0, 0)) => {
                let has_stream = false;
                return set_has_stream(queue, has_stream).await;
            }
            Ok(counts) => queue.status().left_in_redis = Some(counts),
            // The configuration has no `[redis]` any more, so the counts are unknown until it has
            // one again.
            Err(_) if settings.is_none() => queue.status().left_in_redis = None,
            Err(_) => {}
        }

        sleep(RETRY_INTERVAL).await;
    }
}

async fn set_has_stream(queue: &Arc<Queue>, has_stream: bool) {
    if queue.has_files() {
        // `with_files` reports its own error.
        let _ = queue
            .with_files(move |files| files.set_has_stream(has_stream))
            .await;
    }

    let mut status = queue.status();
    status.has_stream = has_stream;
    status.left_in_redis = None;
}

impl RequestEnvironment {
    /// Converts a broker message into a request. Also returns whether the message has an invalid
    /// signature.
    fn read_broker_message(&self, message: BrokerMessage, config: &QueueConfig) -> (Message, bool) {
        let snapshot = self.snapshot.load();
        message.read(&MessageReader {
            keys: &self.signing_keys(config),
            path: config.deliver.as_ref().map_or("/", |deliver| &deliver.path),
            names_caller: &|name| describes_caller(name, &snapshot),
            wall: self.world.wall_time(),
        })
    }
}

/// Whether a header tells the service who the caller is, so that only a signed message may have it.
fn describes_caller(name: &HeaderName, snapshot: &Snapshot) -> bool {
    if is_identity_header(name.as_str()) && name != X_SHOAL_HAS_PAGE {
        return true;
    }

    let providers = &snapshot.gateway.without_objects().providers;
    providers.iter().any(|provider| match &provider.method {
        AuthMethod::External(policy) => policy.endpoint_headers.contains(name),
        _ => false,
    })
}
