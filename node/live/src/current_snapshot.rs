//! Holds the snapshot of the active configuration behind an atomic pointer.

use crate::snapshot::{ReportSettings, Snapshot};
use arc_swap::{ArcSwap, Guard};
use cluster::{lock, per_worker::PerWorker};
use std::{
    ops::Deref,
    sync::{Arc, Mutex},
};
use tokio::sync::watch;

pub struct CurrentSnapshot {
    snapshot: ArcSwap<Snapshot>,
    for_requests: PerWorker<Mutex<Option<Arc<WorkerSnapshot>>>>,
    changes: watch::Sender<()>,
}

/// One worker's handle to the prepared configuration. Only that worker writes its reference count,
/// which has a cache line of its own.
#[repr(align(64))]
pub struct WorkerSnapshot {
    whole: Arc<Snapshot>,
    reporting: Arc<WorkerReportSettings>,
}

/// The settings for logging and tracing requests, behind a reference count that only one worker
/// writes, as in [`WorkerSnapshot`].
#[repr(align(64))]
pub struct WorkerReportSettings(Arc<ReportSettings>);

/// A request's reference to the prepared configuration: all of it, or only the settings for logging
/// and tracing the request.
#[derive(Clone)]
pub enum RequestSnapshot {
    Whole(Arc<WorkerSnapshot>),
    ForReport(Arc<WorkerReportSettings>),
}

impl RequestSnapshot {
    /// Releases the request's configuration snapshot, except the settings for logs, traces and
    /// bans. To be called once the request needs only its own route: its response may stream for
    /// days, and would otherwise keep all routes of that configuration in memory.
    #[inline]
    pub fn keep_only_for_report(&mut self) {
        if let Self::Whole(snapshot) = self {
            *self = Self::ForReport(snapshot.reporting.clone());
        }
    }

    #[inline]
    pub fn report_settings(&self) -> &ReportSettings {
        match self {
            Self::Whole(snapshot) => &snapshot.reporting.0,
            Self::ForReport(settings) => &settings.0,
        }
    }
}

impl Deref for RequestSnapshot {
    type Target = Arc<Snapshot>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        let Self::Whole(snapshot) = self else {
            unreachable!(
                "no step looks at the snapshot after the request has been sent or answered"
            )
        };
        &snapshot.whole
    }
}

impl WorkerSnapshot {
    fn new(whole: Arc<Snapshot>) -> Self {
        Self {
            reporting: Arc::new(WorkerReportSettings(whole.reporting.clone())),
            whole,
        }
    }
}

impl CurrentSnapshot {
    pub fn new(first: Arc<Snapshot>) -> Self {
        Self {
            snapshot: ArcSwap::new(first),
            for_requests: PerWorker::default(),
            changes: watch::Sender::new(()),
        }
    }

    /// Returns the current configuration snapshot for brief use. Code that waits uses
    /// [`CurrentSnapshot::load_full`].
    pub fn load(&self) -> Guard<Arc<Snapshot>> {
        self.snapshot.load()
    }

    pub fn load_full(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// Returns the current configuration snapshot for a request to keep until it ends.
    #[inline]
    pub fn load_for_request(&self) -> RequestSnapshot {
        let mut own = lock(self.for_requests.own());
        RequestSnapshot::Whole(Arc::clone(
            own.get_or_insert_with(|| Arc::new(WorkerSnapshot::new(self.load_full()))),
        ))
    }

    /// Makes `next` the prepared configuration that new requests use, and returns the previous one.
    pub fn replace(&self, next: Arc<Snapshot>) -> Arc<Snapshot> {
        let previous = self.snapshot.swap(next);
        for kept in self.for_requests.all() {
            *lock(kept) = None;
        }
        self.changes.send_replace(());
        previous
    }

    /// Returns a receiver that is notified when another revision is served.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}
