//! The access log: one line for each request, in JSON unless the configuration has another format.
//!
//! A line is encoded on the thread of its request and appended to that thread's buffer in memory.
//! [`AccessLog::run`] writes the buffers to their target. If that is too slow, the buffers fill,
//! and lines that do not fit are dropped and counted. Requests never wait for the target.
//!
//! Lines of one thread stay in order; lines of different threads may not.
//!
//! If `[telemetry.otlp]` enables log export, the same lines are also put into an `ExportQueue` for
//! an OTLP collector.

mod attempts;
mod format;
mod line;
mod query;
mod record;

pub use attempts::{AttemptOutcome, AttemptRecord};
pub(crate) use format::{FieldValue, Logged};
pub use line::*;
pub use record::PackedRecord;
pub use record::RequestRecord;

use crate::{
    metrics::Counter,
    otlp::{ExportQueue, encode_audit_line, encode_line, encode_unreadable_line},
};
use cluster::{Disk, WorkQueue, World, lock, offload_in_order, per_worker::WORKER_SLOTS};
use config::AccessLogTarget;
use std::{
    cell::RefCell,
    io::{self, Write},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};
use tokio::sync::Notify;

/// Longest time that a line stays in a buffer.
pub const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

/// The number of bytes in one buffer from which it is written without waiting for `FLUSH_INTERVAL`.
const FLUSH_SIZE: usize = 64 * 1024;

/// The size limit of each buffer of access log lines, in bytes.
const BUFFER_MAX: usize = 1024 * 1024;

/// Memory that a thread keeps for encoding after a long line, in bytes.
const SCRATCH_MAX: usize = 16 * 1024;

/// Buffered lines and their target. One for each node, across all revisions.
#[derive(Debug)]
pub struct AccessLog {
    buffers: Box<[LineBuffer]>,
    /// The index of the line buffer that is assigned to the next thread that logs for the first
    /// time.
    next: AtomicUsize,
    /// Notified when there are lines to write.
    work_available: Notify,
    failure: Mutex<Option<String>>,
    /// Notified when there are [`FLUSH_SIZE`] bytes to write.
    enough: Notify,
    target: Mutex<LogDestination>,
    dropped: Counter,
    /// The lines that have left the buffers, and that the target has not taken yet.
    in_transit: Arc<AtomicU64>,
    buffer_max: AtomicUsize,
    pub exported: Arc<ExportQueue>,
    is_exported: AtomicBool,
}

/// A buffer of encoded log lines. It is aligned so that two threads do not share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct LineBuffer(Mutex<Vec<u8>>);

#[derive(Clone, PartialEq, Eq, Debug)]
enum LogDestination {
    Nowhere,
    Stdout,
    File(std::path::PathBuf),
}

struct LineScratch {
    text: Vec<u8>,
    /// The index of the access log buffer to which this thread appends its lines.
    home: Option<usize>,
}

thread_local! {
    static SCRATCH: RefCell<LineScratch> =
        const { RefCell::new(LineScratch { text: Vec::new(), home: None }) };
}

impl AccessLog {
    /// Creates the access log. `threads` is the number of threads that write at the same time;
    /// `dropped` counts dropped lines.
    pub fn new(threads: usize, dropped: Counter, exported: Arc<ExportQueue>) -> Self {
        Self {
            buffers: (0..threads.clamp(1, WORKER_SLOTS))
                .map(|_| LineBuffer::default())
                .collect(),
            next: AtomicUsize::new(0),
            work_available: Notify::new(),
            failure: Mutex::default(),
            enough: Notify::new(),
            target: Mutex::new(LogDestination::Nowhere),
            dropped,
            in_transit: Arc::default(),
            buffer_max: AtomicUsize::new(BUFFER_MAX),
            exported,
            is_exported: AtomicBool::new(false),
        }
    }

    /// Sets whether lines of the audit log go to a collector, too. For the lines of requests,
    /// [`AccessLogPolicy`] decides that.
    pub fn set_exported(&self, is_exported: bool) {
        self.is_exported.store(is_exported, Relaxed);
    }

    /// Sets the target, also for lines that are already buffered. If the log is turned off, these
    /// still go to the old target.
    pub fn send_to(&self, to: &AccessLogTarget) {
        let target = match to {
            AccessLogTarget::Off => return,
            AccessLogTarget::Stdout => LogDestination::Stdout,
            AccessLogTarget::File(path) => LogDestination::File(path.clone()),
        };
        *lock(&self.target) = target;
    }

    /// Lifts the size limit of the buffers, for a node that is about to cut off its connections.
    /// These all end before a buffer is written, and each line is smaller than its connection.
    pub fn keep_all_lines(&self) {
        self.buffer_max.store(usize::MAX, Relaxed);
    }

    /// The number of lines that were dropped, or would be lost if the node ended now.
    pub fn unwritten(&self) -> u64 {
        let buffered = self.buffers.iter().map(|it| count_lines(&lock(&it.0)));
        self.dropped.get() + self.in_transit.load(Relaxed) + buffered.sum::<u64>()
    }

    /// Buffers a request's access log line. The calling code must have checked that the policy
    /// selects the request for logging.
    #[inline]
    pub fn write(&self, policy: &AccessLogPolicy, line: &AccessLogLine<'_>) {
        SCRATCH.with_borrow_mut(|scratch| {
            let home = *scratch
                .home
                .get_or_insert_with(|| self.next.fetch_add(1, Relaxed));
            if policy.writes_default_line {
                scratch.text.clear();
                policy.encode(line, &mut scratch.text);
                if !self.buffer_line(home, &scratch.text) {
                    self.dropped.add(1);
                }
            }

            if policy.has_other_forms {
                self.write_other_forms(policy, line, home, &mut scratch.text);
            }
            scratch.text.shrink_to(SCRATCH_MAX);
        });
    }

    #[inline(never)]
    fn write_other_forms(
        &self,
        policy: &AccessLogPolicy,
        line: &AccessLogLine<'_>,
        home: usize,
        text: &mut Vec<u8>,
    ) {
        if let Some(format) = &policy.format {
            text.clear();
            format.encode(policy, Logged::Request(line), text);
            if !self.buffer_line(home, text) {
                self.dropped.add(1);
            }
        }

        if policy.is_exported {
            text.clear();
            encode_line(policy, line, text);
            self.exported.add(text, 1, home);
        }
    }

    /// Buffers a line about requests that could not be parsed.
    pub fn write_unreadable(&self, policy: &AccessLogPolicy, line: &UnreadableLine) {
        let mut text = Vec::with_capacity(512);
        if let Some(format) = &policy.format {
            format.encode(policy, Logged::Unreadable(line), &mut text);
            self.append(&text);
        } else if policy.writes_default_line {
            policy.encode_unreadable(line, &mut text);
            self.append(&text);
        }

        if policy.is_exported {
            text.clear();
            encode_unreadable_line(policy, line, &mut text);
            self.exported.add(&text, 1, 0);
        }
    }

    /// Buffers a line of the audit log, which ends with a line feed.
    pub fn write_audit(&self, wall: SystemTime, line: &str) {
        self.append(line.as_bytes());
        if self.is_exported.load(Relaxed) {
            let mut record = Vec::with_capacity(512);
            encode_audit_line(wall, line.trim_end(), &mut record);
            self.exported.add(&record, 1, 0);
        }
    }

    /// Buffers encoded lines. Without an access log, they are discarded.
    fn append(&self, lines: &[u8]) {
        if *lock(&self.target) != LogDestination::Nowhere && !self.buffer_line(0, lines) {
            self.dropped.add(1);
        }
    }

    /// Appends a line to the buffer with the index `home`, and returns whether there was room.
    /// Other threads hold that buffer's lock only briefly, to add a line or to swap the buffer.
    #[inline]
    fn buffer_line(&self, home: usize, text: &[u8]) -> bool {
        let mut buffer = lock(&self.buffers[home % self.buffers.len()].0);
        let before = buffer.len();
        if before + text.len() > self.buffer_max.load(Relaxed) {
            return false;
        }

        buffer.extend_from_slice(text);
        drop(buffer);
        if before == 0 {
            self.work_available.notify_one();
        }
        if before < FLUSH_SIZE && before + text.len() >= FLUSH_SIZE {
            self.enough.notify_one();
        }

        true
    }

    /// Writes buffered lines until the future is dropped. Calls `on_error` for the first error
    /// after a success.
    pub async fn run(&self, world: &dyn World, on_error: impl Fn(&io::Error)) {
        // A task that was restarted may have taken the notice of lines that it has not written.
        if self
            .buffers
            .iter()
            .any(|buffer| !lock(&buffer.0).is_empty())
        {
            self.work_available.notify_one();
        }

        loop {
            self.work_available.notified().await;

            // The timeout and enough lines are handled alike.
            let _ = tokio::time::timeout(FLUSH_INTERVAL, self.enough.notified()).await;
            let error = self.flush(world).await.err();
            let before = std::mem::replace(
                &mut *lock(&self.failure),
                error.as_ref().map(io::Error::to_string),
            );
            if let (Some(error), None) = (&error, before) {
                on_error(error);
            }
        }
    }

    /// Why the last access log lines could not be written.
    pub fn failure(&self) -> Option<String> {
        lock(&self.failure).clone()
    }

    /// Writes all buffered lines now, after those that are being written. A node does so at its
    /// end, and the caller limits the time. Lines that cannot be written are dropped and counted.
    pub async fn flush(&self, world: &dyn World) -> io::Result<()> {
        let taken: Vec<Vec<u8>> = self
            .buffers
            .iter()
            .map(LineBuffer::take)
            .filter(|lines| !lines.is_empty())
            .collect();
        let in_transit = self.in_transit.clone();
        let count = taken.iter().map(|lines| count_lines(lines)).sum();
        if in_transit.fetch_add(count, Relaxed) == 0 && taken.is_empty() {
            return Ok(());
        }

        let (disk, target, dropped) = (
            world.disk(),
            lock(&self.target).clone(),
            self.dropped.clone(),
        );

        offload_in_order(world, WorkQueue::AccessLog, move || {
            let mut outcome = Ok(());
            for lines in taken {
                let count = count_lines(&lines);
                if let Err(error) = target.append(&*disk, &lines) {
                    dropped.add(count);
                    outcome = Err(error);
                }
                in_transit.fetch_sub(count, Relaxed);
            }

            outcome
        })
        .await
    }
}

fn count_lines(lines: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', lines).count() as u64
}

impl LineBuffer {
    fn take(&self) -> Vec<u8> {
        let mut lines = lock(&self.0);

        // The next lines will need about as much space. With exactly as much, every second buffer
        // would be copied to grow.
        let next = Vec::with_capacity(lines.len() + lines.len() / 2);
        std::mem::replace(&mut lines, next)
    }
}

impl LogDestination {
    fn append(&self, disk: &dyn Disk, lines: &[u8]) -> io::Result<()> {
        match self {
            Self::Nowhere => Err(io::Error::new(
                io::ErrorKind::NotFound,
                "no access log destination is configured",
            )),
            Self::File(path) => disk.append(path, lines),
            Self::Stdout => {
                let mut stdout = io::stdout().lock();
                stdout.write_all(lines)?;
                stdout.flush()
            }
        }
    }
}

#[cfg(test)]
mod tests;
