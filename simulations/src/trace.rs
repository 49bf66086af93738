//! The trace of a run: one line for each event. Two runs with the same seed must give the same
//! trace, byte for byte.
//!
//! A line has the simulated time in milliseconds with three decimals, the host, and the event. It
//! must not contain anything that the seed does not determine, such as real time, memory addresses,
//! or the order of a hash table.

use crate::shim;
use cluster::lock;
use fnv::FnvHasher;
use std::{
    fmt::{self, Display, Write as _},
    hash::Hasher,
    io::{self, Write as _},
    sync::{Arc, Mutex, MutexGuard},
};

/// Text before the number of faults.
pub(crate) const PLANNED: &str = "faults in the plan: ";

/// The label in the host column of the trace lines that describe a run's plan, without its excluded
/// parts. `shrink` prints these lines.
pub(crate) const PLAN: &str = "plan";

#[derive(Clone, Default)]
pub(crate) struct Trace {
    text: Arc<Mutex<String>>,
    with_stderr: bool,
    is_off: bool,
}

impl Trace {
    /// Also writes each line to standard error, for long runs.
    pub(crate) fn with_stderr() -> Self {
        Self {
            with_stderr: true,
            ..Self::default()
        }
    }

    /// Drops all lines without formatting them.
    pub(crate) fn off() -> Self {
        Self {
            is_off: true,
            ..Self::default()
        }
    }

    pub(crate) fn line(&self, host: &str, event: impl Display) {
        if self.is_off {
            return;
        }

        let micros = shim::elapsed().as_micros();
        let line = format!(
            "{:>7}.{:03} {host:<8} {event}",
            micros / 1_000,
            micros % 1_000
        );
        writeln!(self.text(), "{line}").expect("writing to a string cannot fail");

        if self.with_stderr {
            // The trace is complete without standard error.
            let _ = writeln!(io::stderr(), "{line}");
        }
    }

    /// Writes the number of faults before any is left out. `shrink` reads this line.
    pub(crate) fn planned(&self, faults: usize) {
        self.line("network", format_args!("{PLANNED}{faults}"));
    }

    /// Hash of the whole trace.
    pub(crate) fn hash(&self) -> u64 {
        content_hash(self.text().as_bytes())
    }

    pub(crate) fn take(&self) -> String {
        std::mem::take(&mut *self.text())
    }

    /// Locks the text of the trace. It is still valid if a panicking task has poisoned the lock.
    fn text(&self) -> MutexGuard<'_, String> {
        lock(&self.text)
    }
}

/// Shows bytes as their length and their hash, which is computed only if the line is written.
pub(crate) struct Hashed<'a>(pub(crate) &'a [u8]);

impl Display for Hashed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:016x}", self.0.len(), content_hash(self.0))
    }
}

/// FNV-1a with 64 bits.
pub(crate) fn content_hash(bytes: &[u8]) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(bytes);
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_fnv_1a_as_published() {
        assert_eq!(content_hash(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(content_hash(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(content_hash(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
