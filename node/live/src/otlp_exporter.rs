//! Exports the buffered telemetry of requests to an OTLP collector, and retries exports that fail.

pub(crate) mod transfer;

use crate::{current_snapshot::CurrentSnapshot, otlp_exporter::transfer::TransferResult};
use cluster::{
    backoff::backoff,
    lock,
    log::{LogArea, LogLevel},
};
use outbound::{
    Outbound,
    failure_log::{FailureKind, FailureLog},
    http_client::{BodyLimit, FetchOptions, fetch},
};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use telemetry::{
    Telemetry,
    events::{Event, EventKind, EventLog},
    metrics::Counter,
    otlp::{Batch, Collector, ExportQueue, Signal, http_version},
    problems::{ProblemKind, ProblemList},
};
use tokio::{sync::watch, time::timeout};

/// How long a failed export is reported as a problem if nothing more is sent. The collector may be
/// gone from the configuration.
const PROBLEM_LASTS: Duration = Duration::from_secs(45);

/// The shortest wait between two attempts to send the same telemetry to the OTLP collector.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The longest pause that a collector can ask for.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// How long a batch of telemetry is retried. It is then dropped, so that newer items get their
/// turn.
const GIVE_UP: Duration = Duration::from_secs(60);

/// The limit on how much of a collector's answer is read, in bytes.
const ANSWER_MAX: usize = 64 << 10;

/// Sends the telemetry of one export queue to the OTLP collector that the current configuration
/// names.
pub struct OtlpExporter {
    queue: Arc<ExportQueue>,
    snapshot: Arc<CurrentSnapshot>,
    outbound: Arc<Outbound>,
    events: Arc<EventLog>,
    problems: Arc<ProblemList>,
    /// A lock that is held while telemetry is sent to the OTLP collector.
    turn: tokio::sync::Mutex<()>,
    /// Whether the node is shutting down, in which case an export does not wait for another retry.
    is_ending: watch::Sender<bool>,
    failures: Mutex<FailureLog>,
    failed_transfers: Counter,
}

impl OtlpExporter {
    pub fn new(
        signal: Signal,
        telemetry: &Telemetry,
        snapshot: &Arc<CurrentSnapshot>,
        outbound: &Arc<Outbound>,
    ) -> Arc<Self> {
        let (queue, failed_transfers) = match signal {
            Signal::Traces => (
                &telemetry.spans,
                &telemetry.stats.node.trace_transfers_failed,
            ),
            Signal::Logs => (
                &telemetry.access_log.exported,
                &telemetry.stats.node.log_transfers_failed,
            ),
        };

        Arc::new(Self {
            queue: queue.clone(),
            snapshot: snapshot.clone(),
            outbound: outbound.clone(),
            events: telemetry.events.clone(),
            problems: telemetry.problems.clone(),
            turn: Default::default(),
            is_ending: watch::Sender::new(false),
            failures: Mutex::default(),
            failed_transfers: failed_transfers.clone(),
        })
    }

    /// Sends queued telemetry to the OTLP collector until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.queue.wait_until_due().await;
            self.send_all().await;
        }
    }

    /// Sends the telemetry that is still queued when the node shuts down. The calling function has
    /// to limit the time.
    pub async fn finish(&self) {
        self.is_ending.send_replace(true);
        self.send_all().await;
    }

    async fn send_all(&self) {
        let _turn = self.turn.lock().await;
        while let Some(batch) = self.queue.take() {
            self.send(&batch).await;
        }
    }

    /// Sends a batch to the OTLP collector, and retries until the batch is accepted, refused or too
    /// old.
    async fn send(&self, batch: &Batch) {
        let world = &*self.outbound.world;
        let begun = self.outbound.world.now();
        for attempt in 1.. {
            // The next attempt is for the collector that the configuration names by then.
            let Some(collector) = self
                .snapshot
                .load()
                .reporting
                .otlp
                .collector(self.queue.signal)
                .cloned()
            else {
                return self.queue.dropped.add(batch.count);
            };

            let (why, after) = match transfer(&self.outbound, &collector, batch).await {
                TransferResult::Taken => {
                    self.problems
                        .clear(ProblemKind::TelemetryLost, self.queue.signal.items());
                    if self.failures().succeeded() {
                        let text = format!(
                            "collector {} recovered and is accepting {} again",
                            collector.config.endpoint,
                            self.queue.signal.items()
                        );
                        self.tell(LogLevel::Info, &collector, "collector_back", text);
                    }

                    return;
                }
                TransferResult::TakenInPart { rejected, why } => {
                    self.queue.dropped.add(rejected.min(batch.count));
                    return self.report(&collector, FailureKind::Refuses, &why);
                }
                TransferResult::Refused(why) => {
                    self.failed_transfers.add(1);
                    self.queue.dropped.add(batch.count);
                    return self.report(&collector, FailureKind::Refuses, &why);
                }
                TransferResult::Again { why, after } => (why, after),
            };

            self.failed_transfers.add(1);
            self.report(&collector, FailureKind::Unavailable, &why);

            // A collector can only lengthen the pause: one that asks for none would be flooded.
            let pause = backoff(attempt, world.random_u64(), BACKOFF_MIN, BACKOFF_MAX)
                .max(after.unwrap_or_default().min(PAUSE_MAX));
            let was_ending = *self.is_ending.borrow();
            if !was_ending {
                let _ = timeout(
                    pause,
                    self.is_ending.subscribe().wait_for(|is_ending| *is_ending),
                )
                .await;
            }

            if was_ending || world.now().saturating_duration_since(begun) >= GIVE_UP {
                return self.queue.dropped.add(batch.count);
            }
        }
    }

    fn report(&self, collector: &Collector, failure: FailureKind, why: &str) {
        let until = self.outbound.world.now() + PROBLEM_LASTS;
        self.problems.raise(
            ProblemKind::TelemetryLost,
            self.queue.signal.items(),
            format_args!("{}: {why}", collector.config.endpoint),
            Some(until),
        );

        if self.failures().failed(failure, self.outbound.world.now()) {
            let (what, state) = match failure {
                FailureKind::Unavailable => ("collector_away", "is down or overloaded"),
                FailureKind::Refuses => ("collector_refuses", "rejected them"),
            };

            let endpoint = &collector.config.endpoint;
            let items = self.queue.signal.items();
            let text = format!(
                "failed to export some {items} to {endpoint}: {why} (the collector {state}; see \
                 `shoal_telemetry_dropped_total` for the number dropped)"
            );
            self.tell(LogLevel::Warn, collector, what, text);
        }
    }

    /// Writes a log line and adds a node event about the export of telemetry to this OTLP
    /// collector.
    fn tell(&self, level: LogLevel, collector: &Collector, what: &'static str, text: String) {
        let about = format!(
            "{} to {}",
            self.queue.signal.items(),
            collector.config.endpoint
        );
        self.events.log(
            level,
            LogArea::Otlp,
            Event::new(
                EventKind::Node,
                what,
                about,
                text,
                self.outbound.world.wall_time(),
            ),
        );
    }

    fn failures(&self) -> MutexGuard<'_, FailureLog> {
        lock(&self.failures)
    }
}

async fn transfer(outbound: &Outbound, collector: &Collector, batch: &Batch) -> TransferResult {
    let request = match collector.request(&batch.items) {
        Ok(request) => request,
        Err(error) => {
            return TransferResult::Refused(format!("cannot build the export request: {error}"));
        }
    };

    let options = FetchOptions {
        protocol: http_version(collector.config.protocol),
        tls: collector.tls.as_ref(),
        proxy: &outbound.proxy,
        name_servers: &outbound.upstreams.name_servers,
        within: collector.config.timeout,
        body: BodyLimit::Prefix(ANSWER_MAX),
    };
    TransferResult::new(
        fetch(&*outbound.world, request, options).await,
        collector.config.protocol,
    )
}
