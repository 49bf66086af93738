//! Sends what requests leave in its buffers, and repeats transfers that fail.

use super::{
    Collector, Signal,
    buffers::{Batch, ExportBuffers, SEND_SIZE},
    failure_log::{CollectorTrouble, FailureLog},
    http_version,
    transfer::TransferResult,
};
use crate::{
    node::Node,
    outbound::http_client::{BodyLimit, FetchOptions, fetch},
    telemetry::{
        events::{Event, EventKind},
        metrics::Counter,
    },
};
use actors::backoff::backoff;
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Longest time that an item waits to be sent.
const SEND_INTERVAL: Duration = Duration::from_secs(1);

/// Between two attempts to send the same items.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The longest pause that a collector can ask for.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// Items that could not be sent for this long are dropped, so that newer ones get their turn.
const GIVE_UP: Duration = Duration::from_secs(60);

/// How much of an answer is read.
const ANSWER_MAX: usize = 64 << 10;

/// The spans or log records that wait to be sent. There is one for each signal and node, across all revisions.
#[derive(Debug)]
pub(crate) struct OtlpExporter {
    signal: Signal,
    buffers: ExportBuffers,
    /// Notified when there are items to send.
    work_available: Notify,
    /// Notified when there are [`SEND_SIZE`] bytes to send.
    enough: Notify,
    /// Held while items are sent.
    turn: tokio::sync::Mutex<()>,
    /// Whether the node ends, so that nothing is waited for.
    is_ending: watch::Sender<bool>,
    failures: Mutex<FailureLog>,
    dropped: Counter,
    failed_transfers: Counter,
}

impl OtlpExporter {
    /// `dropped` counts items.
    pub(crate) fn new(signal: Signal, dropped: Counter, failed_transfers: Counter) -> Self {
        Self {
            signal,
            buffers: ExportBuffers::default(),
            work_available: Notify::new(),
            enough: Notify::new(),
            turn: Default::default(),
            is_ending: watch::Sender::new(false),
            failures: Mutex::default(),
            dropped,
            failed_transfers,
        }
    }

    /// Leaves items to be sent, which are encoded one after the other. `home` is any number, and different for most threads or requests.
    pub(crate) fn add(&self, items: &[u8], count: u64, home: usize) {
        let Some(before) = self.buffers.add(items, count, home) else { return self.dropped.add(count) };
        if before == 0 {
            self.work_available.notify_one();
        }
        if before < SEND_SIZE && before + items.len() >= SEND_SIZE {
            self.enough.notify_one();
        }
    }

    /// Sends items until the future is dropped.
    pub(crate) async fn run(&self, node: &Node) {
        loop {
            self.work_available.notified().await;
            // The timeout and enough items are handled alike.
            let _ = timeout(SEND_INTERVAL, self.enough.notified()).await;
            self.send_all(node).await;
        }
    }

    /// Sends what is left, at the end of the node. The caller limits the time.
    pub(crate) async fn finish(&self, node: &Node) {
        self.is_ending.send_replace(true);
        self.send_all(node).await;
    }

    async fn send_all(&self, node: &Node) {
        let _turn = self.turn.lock().await;
        while let Some(batch) = self.buffers.take() {
            self.send(node, &batch).await;
        }
    }

    /// Sends a batch until it is taken, refused or too old.
    async fn send(&self, node: &Node, batch: &Batch) {
        let (world, begun) = (&*node.world, node.world.now());
        for attempt in 1.. {
            // The next attempt is for the collector that the configuration names by then.
            let Some(collector) = self.signal.collector(&node.snapshot.load()).cloned() else { return self.dropped.add(batch.count) };
            let (why, after) = match transfer(node, &collector, batch).await {
                TransferResult::Taken => {
                    if self.failures().succeeded() {
                        let text = format!("{} takes {} again: the collector is back", collector.config.endpoint, self.signal.items());
                        self.tell(node, &collector, "collector_back", text);
                    }
                    return;
                }
                TransferResult::TakenInPart { rejected, why } => {
                    self.dropped.add(rejected.min(batch.count));
                    return self.report(node, &collector, CollectorTrouble::Refuses, &why);
                }
                TransferResult::Refused(why) => {
                    self.failed_transfers.add(1);
                    self.dropped.add(batch.count);
                    return self.report(node, &collector, CollectorTrouble::Refuses, &why);
                }
                TransferResult::Again { why, after } => (why, after),
            };
            self.failed_transfers.add(1);
            self.report(node, &collector, CollectorTrouble::Away, &why);
            // A collector can only lengthen the pause: one that asks for none would be flooded.
            let pause = backoff(attempt, world.random_u64(), BACKOFF_MIN, BACKOFF_MAX).max(after.unwrap_or_default().min(PAUSE_MAX));
            let was_ending = *self.is_ending.borrow();
            if !was_ending {
                let _ = timeout(pause, self.is_ending.subscribe().wait_for(|is_ending| *is_ending)).await;
            }
            if was_ending || world.now().saturating_duration_since(begun) >= GIVE_UP {
                return self.dropped.add(batch.count);
            }
        }
    }

    fn report(&self, node: &Node, collector: &Collector, trouble: CollectorTrouble, why: &str) {
        if self.failures().failed(trouble, node.world.now()) {
            let (what, state) = match trouble {
                CollectorTrouble::Away => ("collector_away", "is away or busy"),
                CollectorTrouble::Refuses => ("collector_refuses", "refuses them"),
            };
            let (endpoint, items) = (&collector.config.endpoint, self.signal.items());
            let text = format!("{endpoint} does not take all {items}: {why}; the collector {state}, and what is lost is counted");
            self.tell(node, collector, what, text);
        }
    }

    /// Writes a line of the log and adds an event.
    fn tell(&self, node: &Node, collector: &Collector, what: &'static str, text: String) {
        let about = format!("{} to {}", self.signal.items(), collector.config.endpoint);
        node.events.log("otlp", Event::new(EventKind::Node, what, about, text, node.world.wall_time()));
    }

    fn failures(&self) -> MutexGuard<'_, FailureLog> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn transfer(node: &Node, collector: &Collector, batch: &Batch) -> TransferResult {
    let request = match collector.request(&batch.items) {
        Ok(request) => request,
        Err(error) => return TransferResult::Refused(format!("the request cannot be written: {error}")),
    };
    let options = FetchOptions {
        protocol: http_version(collector.config.protocol),
        tls: collector.tls.as_ref(),
        proxy: &node.proxy,
        name_servers: &node.upstreams.name_servers,
        within: collector.config.timeout,
        body: BodyLimit::Prefix(ANSWER_MAX),
    };
    TransferResult::of(fetch(&*node.world, request, options).await, collector.config.protocol)
}
