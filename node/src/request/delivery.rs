//! Runs a task for each queue: its writes or its connections to a broker, and its deliveries.

mod attempt;
mod deliverer;

use super::environment::RequestEnvironment;
use crate::{
    outbound::{Outbound, amqp::AmqpClient, redis::RedisQueue},
    queues::{BrokerStatus, Queue, QueueStatus},
};
use config::{QueueConfig, QueueStore};
use deliverer::Deliverer;
use futures_util::FutureExt as _;
use std::{collections::BTreeSet, convert::Infallible, future::pending, panic::AssertUnwindSafe, sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// How soon files are tried again that could not be read, and a queue's task is started again after a panic.
const RECOVERY: Duration = Duration::from_secs(1);

/// Runs until the node ends.
pub(crate) async fn run(environment: Arc<RequestEnvironment>, outbound: Arc<Outbound>) {
    let (queues, mut revisions) = (&environment.queues, environment.snapshot.changes());
    let (mut tasks, mut running) = (JoinSet::new(), BTreeSet::new());
    queues.add_stored().await;
    loop {
        environment.snapshot.load().queues.iter().for_each(|live| drop(queues.get_or_add(&live.config.name)));
        for queue in queues.all() {
            queue.changed.notify_one();
            if running.insert(queue.name.clone()) {
                tasks.spawn(serve(queue, environment.clone(), outbound.clone()));
            }
        }
        if revisions.changed().await.is_err() {
            return;
        }
    }
}

/// Begins anew when the queue gets another broker, and after a panic. It goes on from what the files or the broker have.
async fn serve(queue: Arc<Queue>, environment: Arc<RequestEnvironment>, outbound: Arc<Outbound>) {
    let in_broker = || environment.snapshot.load().queue(&queue.name).map(|live| live.config.clone()).filter(|it| it.store.is_broker());
    let connection_of = |config: &Option<Arc<QueueConfig>>| config.as_ref().map(|it| (it.store.clone(), it.wait, it.deliver.is_some()));
    loop {
        let (mut revisions, config) = (environment.snapshot.changes(), in_broker());
        queue.status().broker = config.as_ref().map(|_| BrokerStatus::default());
        queue.broker.inbox().give_all_back();
        let working = async {
            let deliverer = Deliverer::new(queue.clone(), environment.clone(), config.is_some());
            tokio::join!(biased; queue.write_pending(), deliverer.run(), connect(&queue, config.as_deref(), &environment, &outbound))
        };
        let replaced = async { while revisions.changed().await.is_ok() && connection_of(&in_broker()) == connection_of(&config) {} };
        tokio::select! {
            biased;
            () = replaced => {}
            _ = AssertUnwindSafe(working).catch_unwind() => {
                queue.report("its task has failed, and is started again".into());
                sleep(RECOVERY).await;
            }
        }
    }
}

async fn connect(queue: &Arc<Queue>, config: Option<&QueueConfig>, environment: &RequestEnvironment, outbound: &Outbound) -> Infallible {
    let Some(config) = config else { return pending().await };
    // The files say whether it is paused.
    if queue.has_files() && queue.with_files(|_| Ok(())).await.is_ok() {
        // An error is reported. The messages in the broker do not depend on the files.
        let _ = queue.claim(config).await;
        let QueueStatus { waiting, dead, .. } = *queue.status();
        if waiting + dead > 0 {
            queue.report(format!("{waiting} messages and {dead} dead letters stay on the disk until it has the type `disk` again"));
        }
    }
    let (node, receives) = (environment.snapshot.load().gateway.node.name.clone(), config.deliver.is_some());
    match (AmqpClient::new(outbound, queue, config, &node), &config.store) {
        (Some(client), _) => client.run(receives).await,
        (None, QueueStore::Redis { .. }) => {
            RedisQueue { store: &outbound.redis_queues, queue, world: &*outbound.world }.run(&node, receives).await
        }
        (None, _) => pending().await,
    }
}
