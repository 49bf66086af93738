//! The persistent message counters of a disk queue: taken = delivered + waiting + dead +
//! discarded + lost, also across restarts.
//!
//! The counters are written in place after each change, and synced only before a file is truncated
//! or deleted, and after a loss. They never count a record that was not on stable storage, so a
//! record that is missing at startup was not lost to a killed process or a power failure.

use api::queues::QueueCounters;
use bytes::{Buf as _, BufMut as _};
use cluster::{Disk, DiskFile};
use std::{
    io,
    path::{Path, PathBuf},
};

/// The directory of the queues' message counters. It is separate from that of the queues, so that
/// the counters survive its loss.
pub const DIRECTORY: &str = "queue-books";

/// The size of a counters file: eight numbers and a CRC-32. That is less than a sector, so a write
/// is never torn.
const LENGTH: usize = 68;

/// The intact records in the files of a log, and how many of them are not finished.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct RecordCounts {
    pub(super) records: u64,
    pub(super) waiting: u64,
}

/// A queue's message counters, with the record counts of its waiting messages and of its dead
/// letters.
pub(super) type Balance = (QueueCounters, [RecordCounts; 2]);

pub(super) struct CountersFile {
    path: PathBuf,
    file: Option<Box<dyn DiskFile>>,
    written: Balance,
}

/// Reconciles the message counters of the last run with the records that the queue's files have
/// now.
pub(super) fn reconciled((counters, before): Balance, found: [RecordCounts; 2]) -> QueueCounters {
    let lacking = |had: RecordCounts, has: RecordCounts| {
        had.records
            .saturating_sub(has.records)
            .min(had.waiting.saturating_sub(has.waiting))
    };
    let lost = counters.lost + lacking(before[0], found[0]) + lacking(before[1], found[1]);
    let undelivered = found[0].waiting + found[1].waiting + counters.discarded + lost;

    // The last messages may have been stored after the last write of the books.
    let taken = (counters.taken + lacking(found[0], before[0])).max(undelivered);
    QueueCounters {
        taken,
        delivered: taken - undelivered,
        discarded: counters.discarded,
        lost,
    }
}

pub(super) fn directory_of(queues: &Path) -> PathBuf {
    queues.with_file_name(DIRECTORY)
}

impl CountersFile {
    pub(super) fn new(queues: &Path, name: &str) -> Self {
        Self {
            path: directory_of(queues).join(name),
            file: None,
            written: Balance::default(),
        }
    }

    /// Reads a queue's message counters from disk. Returns `None` if there are none yet.
    pub(super) fn read(&mut self, disk: &dyn Disk) -> io::Result<Option<Balance>> {
        let bytes = match disk.read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };

        if bytes.is_empty() {
            return Ok(None);
        }

        let mut rest = &bytes[..];
        let mut next = || rest.try_get_u64_le().unwrap_or_default();
        let counters = QueueCounters {
            taken: next(),
            delivered: next(),
            discarded: next(),
            lost: next(),
        };
        let balance = (
            counters,
            [(); 2].map(|()| RecordCounts {
                records: next(),
                waiting: next(),
            }),
        );

        if !bytes.starts_with(&encode(balance)) {
            return Err(io::Error::other(format!(
                "{} is corrupt",
                self.path.display()
            )));
        }

        self.written = balance;
        Ok(Some(balance))
    }

    pub(super) fn write(
        &mut self,
        disk: &dyn Disk,
        balance: Balance,
        is_synced: bool,
    ) -> io::Result<()> {
        if balance == self.written && !is_synced {
            return Ok(());
        }

        let file = self.file.take().map_or_else(|| disk.open(&self.path), Ok)?;
        file.write_at(0, &encode(balance))?;
        if is_synced {
            file.sync()?;
        }

        (self.file, self.written) = (Some(file), balance);
        Ok(())
    }

    /// Checks whether the counters file has been deleted. If so, the next write creates it again.
    pub(super) fn check(&mut self, disk: &dyn Disk) {
        if self.file.is_some() && disk.is_absent(&self.path) {
            (self.file, self.written) = (None, Balance::default());
        }
    }
}

fn encode((counters, logs): Balance) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(LENGTH);
    let counts = logs.into_iter().flat_map(|log| [log.records, log.waiting]);
    for number in [
        counters.taken,
        counters.delivered,
        counters.discarded,
        counters.lost,
    ]
    .into_iter()
    .chain(counts)
    {
        bytes.put_u64_le(number);
    }

    bytes.put_u32_le(crc32fast::hash(&bytes));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_that_are_missing_count_as_lost() {
        let counts =
            |records, waiting| [RecordCounts { records, waiting }, RecordCounts::default()];
        let before = (
            QueueCounters {
                taken: 10,
                delivered: 4,
                discarded: 0,
                lost: 0,
            },
            counts(10, 6),
        );

        for (found, [taken, delivered, lost], after) in [
            (counts(10, 6), [10, 4, 0], "an orderly stop"),
            (
                counts(10, 3),
                [10, 7, 0],
                "a power cut after deliveries that the books lack",
            ),
            (
                counts(10, 8),
                [10, 2, 0],
                "a power cut after deliveries that the files lack",
            ),
            (counts(12, 8), [12, 4, 0], "a kill after a write"),
            (counts(6, 6), [10, 4, 0], "the loss of delivered messages"),
            (counts(5, 2), [10, 4, 4], "the loss of both kinds"),
        ] {
            assert_eq!(
                reconciled(before, found),
                QueueCounters {
                    taken,
                    delivered,
                    discarded: 0,
                    lost
                },
                "{after}"
            );
        }
    }
}
