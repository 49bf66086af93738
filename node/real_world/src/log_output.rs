//! Writes the lines of a node's own log to standard error, with the time and the level.
//!
//! Only one thread writes, and others queue their lines for it. A pipe that nothing reads therefore
//! holds up neither requests nor signals.

use cluster::log::{LogLevel, LogOutput};
use std::{
    fs::File,
    io::{self, Write as _},
    sync::{
        LazyLock, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc::{self, Sender},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

/// The most lines that may wait. Debug lines may fill only half of the queue.
const QUEUED_MAX: usize = 4_096;

/// With the wait for the access log, a node that stops waits two seconds for its logs.
const FLUSH_WAIT_MAX: Duration = Duration::from_millis(500);

static REDIRECTED: OnceLock<File> = OnceLock::new();

/// The nodes of a process share the queue, as they share standard error. `None` if the thread could
/// not be started.
static QUEUE: LazyLock<Option<Sender<Queued>>> = LazyLock::new(|| {
    let (sender, receiver) = mpsc::channel();
    let write = move || {
        for queued in receiver {
            Queued::write(queued);
        }
    };
    let thread = thread::Builder::new().name("log".into()).spawn(write);
    thread.ok().map(|_| sender)
});

/// The lines in the queue, with the one that is being written.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// Sends the log of all nodes of this process to a file, for a command whose output it would bury.
/// Only the first call has an effect.
pub fn redirect(file: File) {
    let _ = REDIRECTED.set(file);
}

pub struct StandardError {
    timestamp: WriteTimestamp,
    deliver: fn(Queued),
    /// The lines that found the queue full, and that the log has not mentioned yet.
    lost: AtomicUsize,
}

type WriteTimestamp = fn(&mut Vec<u8>, SystemTime);

enum Queued {
    Line(Vec<u8>),
    /// Dropped when the lines before it have been written.
    Marker(#[expect(dead_code, reason = "only its end is noticed")] Sender<()>),
}

impl StandardError {
    pub fn new(timestamp: WriteTimestamp) -> Self {
        Self {
            timestamp,
            deliver: Queued::send,
            lost: AtomicUsize::new(0),
        }
    }

    /// Writes each line at once, on the thread that logs it.
    pub fn without_thread(timestamp: WriteTimestamp) -> Self {
        Self {
            deliver: Queued::write,
            ..Self::new(timestamp)
        }
    }

    fn queue(&self, level: LogLevel, line: &str) {
        self.print(&format!("{:5} {line}\n", level.name().to_uppercase()));
    }

    fn report_lost(&self) {
        let lost = self.lost.swap(0, Relaxed);
        if lost > 0 {
            let line = format!("node: standard error was too slow; lines lost: {lost}");
            self.queue(LogLevel::Warn, &line);
        }
    }
}

impl LogOutput for StandardError {
    /// tokio's clock, which follows that of a test or a simulation.
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn write(&self, level: LogLevel, line: String) -> bool {
        let waiting = WAITING.load(Relaxed);
        if waiting < QUEUED_MAX / 2 {
            self.report_lost();
        } else if level == LogLevel::Debug || waiting >= QUEUED_MAX {
            self.lost.fetch_add(1, Relaxed);
            return false;
        }

        self.queue(level, &line);
        true
    }

    fn print(&self, text: &str) {
        let mut stamped = Vec::with_capacity(text.len() + 32);
        (self.timestamp)(&mut stamped, SystemTime::now());
        let _ = write!(stamped, " {text}");

        WAITING.fetch_add(1, Relaxed);
        (self.deliver)(Queued::Line(stamped));
    }

    fn flush(&self) {
        self.report_lost();
        if WAITING.load(Relaxed) > 0 {
            let (marker, passed) = mpsc::channel();
            (self.deliver)(Queued::Marker(marker));
            let _ = passed.recv_timeout(FLUSH_WAIT_MAX);
        }
    }
}

impl Queued {
    fn send(self) {
        match &*QUEUE {
            Some(queue) => _ = queue.send(self),
            None => self.write(),
        }
    }

    /// Writes a line in one piece, so that it does not mix with the access log in a shared pipe.
    fn write(self) {
        let Self::Line(line) = self else { return };
        let _ = match REDIRECTED.get() {
            Some(mut file) => file.write_all(&line),
            None => io::stderr().write_all(&line),
        };
        WAITING.fetch_sub(1, Relaxed);
    }
}
