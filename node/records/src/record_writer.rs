//! Writes pending replicated records to disk in the background, and removes expired records. Code
//! that only reads or merges records never waits for this writer, because a disk may hang
//! indefinitely.

use crate::{RecordState, RecordWriteError, ReplicatedRecords, keep_latest};
use actors::runtime::background_task::BackgroundTask;
use bytes::Bytes;
use cluster::{
    BoxFuture, WorkQueue,
    member::ClusterView,
    offload_in_order,
    replica::{LostEdit, Record, RecordId, RecordKind, SteadyClock, hour_of},
    store::{RECORDS_FILE, StoreError},
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, VecDeque},
    mem::take,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// The most replicated records in one write to the disk.
pub(super) const WRITTEN_AT_ONCE: usize = 4_096;

/// The retry interval for replicated records that could not be written to disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Longest time that an admin command waits until its entry in the audit log is stored.
const AUDIT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The disk counts as hanging if a write of replicated records takes longer than this.
const HANGS_AFTER: Duration = Duration::from_secs(15);

pub struct RecordWriter(pub Arc<ReplicatedRecords>);

impl BackgroundTask for RecordWriter {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let (records, world) = (&self.0, &self.0.world);
            let (mut hour, mut clock) = (0, SteadyClock::default());
            loop {
                let begun = hour_of(world.wall_time());
                let is_new_hour = begun != std::mem::replace(&mut hour, begun);
                let is_steady = clock.read(world.now(), world.wall_time());
                let mut writing = pin!(offload_in_order(&**world, WorkQueue::RecordStore, {
                    let records = records.clone();
                    move || {
                        if is_new_hour {
                            records.remove_expired(is_steady);
                        }
                        records.write_batch()
                    }
                }));

                let more = match timeout(HANGS_AFTER, &mut writing).await {
                    Ok(more) => more,
                    Err(_elapsed) => {
                        records.set_hanging(true);
                        writing.await
                    }
                };

                // This also resets the flag if an earlier run of this task ended during a write
                // that hung.
                records.set_hanging(false);
                if !more {
                    // New records and the end of the interval are handled alike.
                    let _ = timeout(RETRY_INTERVAL, records.work_available.notified()).await;
                }
            }
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!({ "fill": self.0.fill(), "unwritten": self.0.unwritten.load(Relaxed) })
    }
}

fn no_answer() -> StoreError {
    StoreError::Disk {
        file: RECORDS_FILE.into(),
        error: "disk is not responding".into(),
    }
}

/// The changes to replicated records that go to the disk in one write.
struct WriteBatch {
    /// The encoded replicated records to write to disk; `None` for those to be removed.
    records: BTreeMap<RecordId, Option<Bytes>>,
    lost: VecDeque<LostEdit>,
    forgotten: VecDeque<LostEdit>,
}

impl RecordState {
    /// Chooses the replicated records for the next disk write. Records that have shrunk are written
    /// first, in a batch of their own, because a full disk accepts nothing else.
    fn next_batch(&mut self) -> WriteBatch {
        if !self.smaller.is_empty() {
            let some: Vec<RecordId> = self.smaller.iter().copied().take(WRITTEN_AT_ONCE).collect();
            return WriteBatch {
                records: self.encode_records(&some),
                lost: VecDeque::new(),
                forgotten: VecDeque::new(),
            };
        }

        let some: Vec<RecordId> = self
            .unwritten
            .iter()
            .copied()
            .take(WRITTEN_AT_ONCE)
            .collect();

        WriteBatch {
            records: self.encode_records(&some),
            lost: take(&mut self.unwritten_lost),
            forgotten: take(&mut self.forgotten),
        }
    }

    fn encode_records(&self, ids: &[RecordId]) -> BTreeMap<RecordId, Option<Bytes>> {
        let mut records: BTreeMap<RecordId, Option<Bytes>> =
            ids.iter().map(|id| (*id, None)).collect();
        records.extend(
            self.replica
                .encoded(ids.iter().copied())
                .map(|(id, written)| (id, Some(written))),
        );
        records
    }

    /// Marks replicated records as written to disk. Those that have changed since the write began
    /// stay in `unwritten`.
    fn mark_written(&mut self, records: &BTreeMap<RecordId, Option<Bytes>>) {
        let now = self.encode_records(&records.keys().copied().collect::<Vec<_>>());
        for (id, written) in records {
            self.smaller.remove(id);
            if now.get(id) == Some(written) {
                self.unwritten.remove(id);
            }
        }
    }

    fn restore_batch(&mut self, mut lost: VecDeque<LostEdit>, mut forgotten: VecDeque<LostEdit>) {
        lost.append(&mut self.unwritten_lost);
        forgotten.append(&mut self.forgotten);
        (self.unwritten_lost, self.forgotten) = (lost, forgotten);
        keep_latest(&mut self.unwritten_lost);
        keep_latest(&mut self.forgotten);
    }
}

impl ReplicatedRecords {
    /// Stores some of the replicated records that are not on the disk yet. Returns whether there
    /// are more that the disk may take. Blocks.
    pub(super) fn write_batch(&self) -> bool {
        let _at_work = self.write_lock();
        let WriteBatch {
            records,
            lost,
            mut forgotten,
        } = self.state().next_batch();
        if records.is_empty() && lost.is_empty() && forgotten.is_empty() {
            return false;
        }

        let stored = self.store.write(
            records.iter().map(|(id, written)| (*id, written.clone())),
            &lost,
        );
        let stored = stored.and_then(|()| self.store.forget(forgotten.make_contiguous()));
        let now = self.world.now();
        let mut state = self.state();

        // A backup uses the file for a moment, which is not reported as an error.
        state.in_use = if matches!(stored, Err(StoreError::InUse { .. })) {
            state.in_use.or(Some(now))
        } else {
            None
        };

        if state
            .in_use
            .is_none_or(|since| now.saturating_duration_since(since) >= RETRY_INTERVAL)
        {
            self.set_error(stored.as_ref().err().cloned());
        }

        let taken = matches!(stored, Ok(()) | Err(StoreError::NoStateDir));
        if taken {
            state.mark_written(&records)
        } else {
            state.restore_batch(lost, forgotten)
        }

        let more = taken && !state.unwritten.is_empty();
        self.update_counts(&state);
        drop(state);
        self.write_tried.notify_waiters();

        more
    }

    /// Stores all replicated records that are not on the disk yet. Blocks.
    pub fn require_stored(&self) -> Result<(), RecordWriteError> {
        while self.write_batch() {}
        match self.store.last_error().cloned() {
            None if !self.has_unwritten() => Ok(()),
            failure => Err(RecordWriteError::Disk(
                failure.or(self.last_error()).unwrap_or_else(no_answer),
            )),
        }
    }

    /// Records whether the disk hangs. While it does, changes are refused at once instead of
    /// waiting.
    pub(super) fn set_hanging(&self, hangs: bool) {
        self.hangs.store(hangs, Relaxed);
        if hangs {
            self.set_error(Some(no_answer()));
        } else {
            self.lock_error().take_if(|error| *error == no_answer());
        }
    }

    /// Refuses to create a credential that no node would store. An existing one may always be
    /// revoked: it has come from a member with a disk, which gets the change when it is back.
    pub fn check_storage(&self, cluster: Option<&ClusterView>) -> Result<(), RecordWriteError> {
        let has_no_state_dir = matches!(self.store.last_error(), Some(StoreError::NoStateDir));
        if has_no_state_dir && cluster.is_none_or(ClusterView::is_diskless) {
            return Err(RecordWriteError::Diskless);
        }

        Ok(())
    }

    /// Returns an error while the disk hangs. Call it before [`Self::lock_changes`], because the
    /// thread that holds that lock may be waiting for the disk.
    pub fn check_disk(&self) -> Result<(), RecordWriteError> {
        if self.hangs() {
            Err(RecordWriteError::Disk(no_answer()))
        } else {
            Ok(())
        }
    }

    pub fn hangs(&self) -> bool {
        self.hangs.load(Relaxed)
    }

    /// Waits until the latest entry of the audit log is stored, the disk has failed, or
    /// `AUDIT_WAIT_MAX` is over.
    pub async fn wait_for_audit(&self) {
        let latest = self.audit_number.load(Relaxed);
        let stored = async {
            loop {
                let mut tried = pin!(self.write_tried.notified());
                tried.as_mut().enable();
                if self.last_error().is_some() || self.audit_number_on_disk.load(Relaxed) >= latest
                {
                    return;
                }

                tried.await;
            }
        };

        // Other nodes and the access log have the entry, so a disk that hangs does not block admin
        // commands.
        let _ = timeout(AUDIT_WAIT_MAX, stored).await;
    }

    /// Updates two atomics that are read without locking `state`: the count of unwritten replicated
    /// records, and the number of the last audit log entry on disk.
    pub(super) fn update_counts(&self, state: &RecordState) {
        self.unwritten.store(state.unwritten.len(), Relaxed);
        if !state.unwritten.contains(&state.audit_tail.id(&self.origin)) {
            self.audit_number_on_disk
                .store(state.audit_tail.number(), Relaxed);
        }
    }

    fn remove_expired(&self, is_clock_steady: bool) {
        let _at_work = self.write_lock();
        let mut state = self.state();
        let (changed, forgotten) = state
            .replica
            .remove_expired(self.world.wall_time(), is_clock_steady);

        // The next entry shows whether that made enough space.
        self.is_audit_full
            .fetch_and(changed.iter().all(|(_, left)| left.is_some()), Relaxed);
        let ids = || changed.iter().map(|(id, _)| *id);
        state.unwritten.extend(ids());
        state.smaller.extend(ids());
        state.add_dropped_edits(forgotten);

        // A record without groups stands for a key that was removed from the registry.
        let empty = |(id, _): &(RecordId, _)| Record {
            id: *id,
            kind: RecordKind::API_KEY,
            groups: BTreeMap::new(),
            end: None,
        };

        self.publish(&state, &changed.iter().map(empty).collect::<Vec<_>>());
    }
}
