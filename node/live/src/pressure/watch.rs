//! Monitors memory usage and worker thread delay, publishes the load shedding levels, and reports
//! them in events and metrics.
//!
//! Memory is monitored on a dedicated thread, because an async task would be queued behind the
//! requests that are using up the memory.

use super::{
    NodePressure, Pressure, PressureStep,
    episode::{EpisodeChange, Episodes},
    memory_files::MemoryFiles,
    memory_steps::{LOOK_INTERVAL_MAX, MemoryReading, MemorySteps},
    worker_delay::{self, WorkerDelay},
};
use crate::{current_snapshot::CurrentSnapshot, listeners::Listeners};
use bodies::memory::MemoryBudget;
use cache::ResponseCache;
use cluster::{
    World, lock, log,
    log::{LogArea, LogLevel},
};
use futures_util::future::join_all;
use protocol::http2::WindowBudget;
use real_world::{allocator::release_freed_memory, workers::WorkerSet};
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use telemetry::{
    Telemetry,
    events::{Event, EventKind},
    metrics::PressureMetrics,
};
use tokio::sync::watch;

/// How often connections are told to check for stalled callers while normal requests are refused
/// for lack of memory.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two calls of [`release_freed_memory`], and between two checks whether a period
/// of load shedding is over.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(100);

/// How often the allocator is made to return freed memory to the system while there is no memory
/// pressure, such as the memory freed after reading a configuration.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

const MIB: u64 = 1024 * 1024;

pub struct PressureWatch {
    pub world: Arc<dyn World>,
    pub workers: WorkerSet,
    pub snapshot: Arc<CurrentSnapshot>,
    pub listeners: Arc<Listeners>,
    pub windows: Arc<WindowBudget>,
    pub telemetry: Arc<Telemetry>,
    pub pressure: Arc<NodePressure>,
    pub cache: Arc<ResponseCache>,
    pub body_memory: MemoryBudget,
    pub compression_memory: MemoryBudget,
    pub copy_memory: MemoryBudget,
}

impl PressureWatch {
    /// Watches memory and workers until the future is dropped.
    pub async fn run(self) {
        let this = Arc::new(self);
        let metrics = PressureMetrics::new(&this.telemetry.metrics);
        let (cause, causes) = watch::channel(None);
        let memory = MemoryWatch {
            parts: this.clone(),
            metrics: metrics.clone(),
            files: MemoryFiles::default(),
            reading: None,
            steps: MemorySteps::default(),
            cause,
            swept_at: None,
            released_at: None,
            is_unreadable_logged: false,
        };

        let memory = OwnedMemoryWatch(Arc::new(Mutex::new(Some(memory))));
        let watched = memory.0.clone();
        this.world.repeat_on_thread(Box::new(move || {
            lock(&watched).as_mut().map(MemoryWatch::look)
        }));
        this.watch_workers_and_report(&metrics, causes).await;
    }

    async fn watch_workers_and_report(
        &self,
        metrics: &PressureMetrics,
        mut memory_cause: watch::Receiver<Option<MemoryReading>>,
    ) {
        let mut workers = WorkerDelay::default();
        let mut episodes = Episodes::default();
        let mut revisions = self.snapshot.changes();
        loop {
            let (step, delay) = if self.snapshot.load().gateway.node.overload {
                let delay = self.measure_workers().await;
                (workers.update(delay, self.world.now()), delay)
            } else {
                workers = WorkerDelay::default();
                tokio::select! {
                    biased;
                    Ok(()) = memory_cause.changed() => {}
                    Ok(()) = revisions.changed() => {}
                    () = tokio::time::sleep(RECOVERY_INTERVAL), if episodes.is_open() => {}
                    else => return,
                }

                (PressureStep::NONE, Duration::ZERO)
            };

            self.pressure.update(|pressure| Pressure {
                workers: step,
                ..pressure
            });
            metrics.workers_step.set(step.0);
            metrics.worker_delay.set(delay.as_secs_f64());

            let refused = self.pressure.refused_requests.swap(0, Relaxed);
            if let Some(change) =
                episodes.update(self.pressure.load().is_calm(), refused, self.world.now())
            {
                let memory = if step == PressureStep::NONE {
                    *memory_cause.borrow()
                } else {
                    None
                };
                self.report(change, memory, delay);
            }
        }
    }

    /// Measures how late each worker thread runs a timer. Returns the mean, because load shedding
    /// affects the whole node: one busy connection is no reason for it while many workers are free.
    async fn measure_workers(&self) -> Duration {
        let lateness = || {
            let world = self.world.clone();
            async move {
                let due = world.now() + worker_delay::INTERVAL;
                tokio::time::sleep(worker_delay::INTERVAL).await;
                world.now().saturating_duration_since(due)
            }
        };

        let delays: Vec<Duration> = join_all(self.workers.on_each(lateness))
            .await
            .into_iter()
            .flatten()
            .collect();

        match delays
            .iter()
            .sum::<Duration>()
            .checked_div(delays.len() as u32)
        {
            Some(mean) => mean,
            None => lateness().await,
        }
    }

    fn report(&self, change: EpisodeChange, memory: Option<MemoryReading>, delay: Duration) {
        let name = self.snapshot.load().gateway.node.name.clone();
        let event = |what, text: String| {
            Event::new(EventKind::Node, what, &*name, text, self.world.wall_time())
        };

        let level = match change {
            EpisodeChange::Began => LogLevel::Warn,
            EpisodeChange::Ended { .. } => LogLevel::Info,
        };
        let event = match change {
            EpisodeChange::Began => {
                let cause = match memory {
                    Some(MemoryReading { used, bound }) => {
                        format!("memory usage is {} of {} MiB", used / MIB, bound / MIB)
                    }
                    None => format!("worker threads are lagging by {}ms", delay.as_millis()),
                };

                event(
                    "overloaded",
                    format!(
                        "node {name} is overloaded and shedding its lowest-priority requests: \
                         {cause}"
                    ),
                )
            }
            EpisodeChange::Ended { lasted, refused } => {
                let text = format!(
                    "node {name} recovered from overload after {}s",
                    lasted.as_secs().max(1)
                );
                Event {
                    refused: Some(refused),
                    ..event("overloaded_no_more", text)
                }
            }
        };

        self.telemetry.events.log(level, LogArea::Node, event);
    }

    fn requests_in_progress(&self) -> usize {
        // A listener has one gauge for all of its addresses.
        let listeners = self.listeners.lock();
        let by_name: BTreeMap<_, _> = listeners
            .iter()
            .map(|((name, _), live)| (name, live.borrow().metrics.active_requests.get()))
            .collect();
        by_name.values().sum::<f64>() as usize
    }
}

/// Owns the memory monitor that a separate thread runs. Dropping it ends that thread, which then
/// keeps no part of a stopped node.
struct OwnedMemoryWatch(Arc<Mutex<Option<MemoryWatch>>>);

impl Drop for OwnedMemoryWatch {
    fn drop(&mut self) {
        lock(&self.0).take();
    }
}

struct MemoryWatch {
    parts: Arc<PressureWatch>,
    metrics: PressureMetrics,
    files: MemoryFiles,
    reading: Option<MemoryReading>,
    steps: MemorySteps,
    /// The memory usage at which load shedding for lack of memory last began. A task writes the
    /// event, because writing to the log may block.
    cause: watch::Sender<Option<MemoryReading>>,
    swept_at: Option<Instant>,
    released_at: Option<Instant>,
    is_unreadable_logged: bool,
}

impl MemoryWatch {
    /// Reads the memory in use and updates the pressure step. Returns the time until the next
    /// reading.
    fn look(&mut self) -> Duration {
        let parts = &self.parts;
        let now = parts.world.now();
        let before = parts.pressure.load().memory;
        let written = parts
            .snapshot
            .load()
            .gateway
            .node
            .memory
            .map(|memory| memory.0);

        match self.files.read(written, &*parts.world.disk(), now) {
            Ok(reading) => self.reading = reading,
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && written.is_some()
                    && !self.is_unreadable_logged =>
            {
                self.is_unreadable_logged = true;
                log!(
                    self.parts.world.log(),
                    Warn,
                    Node,
                    "`[node] memory` has no effect: /proc/self/status is not available on \
                     this system"
                );
            }
            // The node may be out of file descriptors, which is no reason to refuse less.
            Err(_) => {}
        }

        let reading = self.reading;
        let requests = if before > PressureStep::NONE {
            parts.requests_in_progress()
        } else {
            0
        };

        let step = reading.map_or(PressureStep::NONE, |reading| {
            self.steps.update(reading, requests, now)
        });
        if before == PressureStep::NONE && step > before {
            self.cause.send_replace(reading);
        }

        parts.pressure.update(|pressure| Pressure {
            memory: step,
            ..pressure
        });

        // The task is woken once the step is published, and finds the cause whenever it finds the
        // step.
        self.cause.send_if_modified(|_| step != before);

        // Shedding load stops only new requests, so those in progress need bounds of their own.
        let bound = reading.map(|reading| reading.bound);
        parts.body_memory.fit_to(bound, 2);
        parts.compression_memory.fit_to(bound, 4);
        parts.copy_memory.fit_to(bound, 8);
        parts
            .cache
            .store
            .set_node_memory(bound, step > PressureStep::NONE, now);

        parts.windows.set_frozen(step > PressureStep::NONE);
        parts
            .windows
            .set_out_of_memory(step == PressureStep::EVERYTHING);
        if step >= PressureStep::NORMAL && is_due(&mut self.swept_at, SWEEP_INTERVAL, now) {
            parts.pressure.sweep();
        }

        if is_due(
            &mut self.released_at,
            if step > PressureStep::NONE {
                RECOVERY_INTERVAL
            } else {
                RELEASE_INTERVAL
            },
            now,
        ) {
            release_freed_memory();
        }

        self.metrics.memory_step.set(step.0);
        self.metrics
            .memory_used
            .set(reading.map_or(0, |reading| reading.used) as f64);
        self.metrics
            .memory_bound
            .set(reading.map_or(0, |reading| reading.bound) as f64);

        reading.map_or(LOOK_INTERVAL_MAX, |reading| {
            self.steps.next_look_in(reading)
        })
    }
}

fn is_due(last: &mut Option<Instant>, interval: Duration, now: Instant) -> bool {
    let is_due = last.is_none_or(|last| now.saturating_duration_since(last) >= interval);
    if is_due {
        *last = Some(now);
    }
    is_due
}
