//! The queue of spans or log records that wait to be exported. A node has one queue for traces and
//! one for logs, and keeps both across configuration reloads.

use crate::{
    metrics::Counter,
    otlp::{
        Signal,
        buffers::{Batch, ExportBuffers, SEND_SIZE},
    },
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Notify, time::timeout};

/// The longest time that a span or log record waits to be exported.
const SEND_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct ExportQueue {
    pub signal: Signal,
    buffers: ExportBuffers,
    /// Notified when there are items to send.
    work_available: Notify,
    /// Notified when there are [`SEND_SIZE`] bytes to send.
    enough: Notify,
    /// Counts the spans or log records that were dropped.
    pub dropped: Counter,
}

impl ExportQueue {
    pub fn new(signal: Signal, dropped: Counter) -> Arc<Self> {
        Arc::new(Self {
            signal,
            buffers: ExportBuffers::default(),
            work_available: Notify::new(),
            enough: Notify::new(),
            dropped,
        })
    }

    /// Queues `count` encoded spans or log records for export. `home` selects the buffer to try
    /// first: it is any number that is different for most threads or requests.
    pub fn add(&self, items: &[u8], count: u64, home: usize) {
        let Some(before) = self.buffers.add(items, count, home) else {
            return self.dropped.add(count);
        };
        if before == 0 {
            self.work_available.notify_one();
        }
        if before < SEND_SIZE && before + items.len() >= SEND_SIZE {
            self.enough.notify_one();
        }
    }

    /// Waits until enough spans or log records are queued for an export, or until the first has
    /// waited long enough.
    pub async fn wait_until_due(&self) {
        self.work_available.notified().await;

        // The timeout and enough items are handled alike.
        let _ = timeout(SEND_INTERVAL, self.enough.notified()).await;
    }

    pub fn take(&self) -> Option<Batch> {
        self.buffers.take()
    }
}
