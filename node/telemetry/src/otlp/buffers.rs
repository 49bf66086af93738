//! Holds encoded spans or log records until they are sent, in bounded memory.

use cluster::lock;
use std::sync::{
    Mutex, TryLockError,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The number of export buffers: enough that threads rarely use the same one at the same time.
const BUFFERS: usize = 8;

/// The size limit of each buffer of spans or log records, in bytes. Together the buffers hold what
/// a busy node produces in some seconds.
const BUFFER_MAX: usize = 512 << 10;

/// The size limit of a batch of spans or log records, in bytes. An OTLP collector takes 4 MiB over
/// gRPC.
const BATCH_MAX: usize = 2 << 20;

/// The size of the buffered spans or log records, in bytes, from which they are exported without
/// further delay.
pub(super) const SEND_SIZE: usize = 512 << 10;

#[derive(Debug, Default)]
pub(super) struct ExportBuffers {
    buffers: [Mutex<Batch>; BUFFERS],
    waiting: AtomicUsize,
}

/// Encoded spans or log records, one after the other.
#[derive(Debug, Default)]
pub struct Batch {
    pub items: Vec<u8>,
    pub count: u64,
}

impl ExportBuffers {
    /// Buffers encoded spans or log records, and returns how many bytes were waiting before. `None`
    /// if there is no room, or if all buffers are in use at this moment.
    pub(super) fn add(&self, items: &[u8], count: u64, home: usize) -> Option<usize> {
        for offset in 0..BUFFERS {
            let mut buffer = match self.buffers[home.wrapping_add(offset) % BUFFERS].try_lock() {
                Ok(buffer) => buffer,
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                Err(TryLockError::WouldBlock) => continue,
            };

            if buffer.items.len() + items.len() > BUFFER_MAX {
                continue;
            }

            buffer.items.extend_from_slice(items);
            buffer.count += count;
            return Some(self.waiting.fetch_add(items.len(), Relaxed));
        }

        None
    }

    /// Takes as many buffered spans or log records as fit into one export request. `None` if
    /// nothing is waiting.
    pub(super) fn take(&self) -> Option<Batch> {
        let mut batch = Batch::default();
        for buffer in &self.buffers {
            let mut buffer = lock(buffer);
            if buffer.count == 0 || batch.items.len() + buffer.items.len() > BATCH_MAX {
                continue;
            }

            self.waiting.fetch_sub(buffer.items.len(), Relaxed);
            let taken = std::mem::take(&mut *buffer);
            drop(buffer);
            batch.count += taken.count;
            if batch.items.is_empty() {
                batch.items = taken.items;
            } else {
                batch.items.extend_from_slice(&taken.items);
            }
        }

        (batch.count > 0).then_some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_fit_is_left_out_and_the_rest_is_sent_in_batches() {
        let buffers = ExportBuffers::default();
        let item = [7; 1 << 10];
        let added = (0..10_000)
            .filter(|number| buffers.add(&item, 1, *number).is_some())
            .count();
        assert_eq!(added, BUFFERS * BUFFER_MAX / item.len());

        let batches: Vec<_> = std::iter::from_fn(|| buffers.take()).collect();
        assert!(batches.iter().all(|batch| batch.items.len() <= BATCH_MAX
            && batch.items.len() == batch.count as usize * item.len()));
        assert_eq!(
            (
                batches.len(),
                batches
                    .iter()
                    .map(|batch| batch.count as usize)
                    .sum::<usize>()
            ),
            (2, added)
        );
        assert_eq!(buffers.add(&item, 1, 1), Some(0), "there is room again");
    }
}
