//! Stores this node's copy of the replicated records. They have their own file because there may be
//! many, and so that problems with it do not affect the node's identity.

use super::{
    KeyValueStore, StoreError, TRIES, add_checksum,
    migrate::{self, FORMAT_ENTRY, StoredFormat},
    redb, verify_checksum,
};
use crate::{
    Disk,
    replica::{LostEdit, Record, RecordId},
};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// The name of the file in `[node] state_dir` that holds the replicated records.
pub const RECORDS_FILE: &str = "records.redb";

pub(super) const RECORD: &str = "record/";
const LOST: &str = "lost/";

/// The file in which a node stores the replicated records. Every call may block.
pub struct RecordStore {
    store: Option<Box<dyn KeyValueStore>>,
    /// The storage error, if any, because of which no replicated record can be written to disk.
    last_error: Option<StoreError>,
    /// Whether the next write has to store the format number.
    lacks_format: AtomicBool,
}

/// Reads the entries of a file in the order of their names, which begins with the format number.
#[derive(Default)]
struct Reader {
    format: StoredFormat,
    extras: LoadedExtras,
    has_records: bool,
    /// The records that the migration has changed.
    migrated: Vec<(RecordId, Option<Bytes>)>,
}

/// What loading the file of replicated records yields in addition to them: the edits overwritten by
/// concurrent ones, and the number of damaged records.
#[derive(Default)]
pub struct LoadedExtras {
    pub lost: Vec<LostEdit>,
    /// The number of records that could not be read.
    pub damaged: usize,
}

impl RecordStore {
    /// Opens the record file of a node that is about to run, and passes its records to `take` one
    /// after the other. A file that cannot be read is neither changed nor written. If
    /// [`RecordStore::trouble`] has a value, the records may be incomplete: the tombstones of some
    /// revoked API keys may be missing.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: Option<&Path>,
        take: impl FnMut(Record),
    ) -> (Self, LoadedExtras) {
        match directory {
            Some(directory) => Self::from_store(
                Box::new(redb::RedbFile::sole_writer(
                    disk,
                    directory.join(RECORDS_FILE),
                )),
                take,
            ),
            None => (
                Self::without_file(StoreError::NoStateDir),
                LoadedExtras::default(),
            ),
        }
    }

    fn without_file(error: StoreError) -> Self {
        Self {
            store: None,
            last_error: Some(error),
            lacks_format: AtomicBool::new(false),
        }
    }

    /// Reads the file of a node that may be running and may write meanwhile. Needs memory for all
    /// of it.
    pub fn read_shared(
        disk: Arc<dyn Disk>,
        directory: &Path,
        mut take: impl FnMut(Record),
    ) -> Result<LoadedExtras, StoreError> {
        let mut reader = Reader::default();
        let stored = redb::RedbFile::new(disk, directory.join(RECORDS_FILE)).read()?;
        for (name, encoded) in &stored {
            reader.read(name, encoded, &mut take);
        }

        reader.format.check(RECORDS_FILE)?;
        Ok(reader.extras)
    }

    /// Reads the replicated records from a key-value store and passes each to `take`, as
    /// [`RecordStore::open`] does for a file.
    pub fn from_store(
        store: Box<dyn KeyValueStore>,
        mut take: impl FnMut(Record),
    ) -> (Self, LoadedExtras) {
        let mut reader = Reader::default();
        let mut read = || store.each(&mut |name, encoded| reader.read(name, encoded, &mut take));
        let mut done = read();
        for _ in 0..TRIES {
            // Another process is copying the file for a backup. No record has been passed on yet.
            if matches!(done, Err(StoreError::InUse { .. })) {
                done = read();
            }
        }

        if let Err(error) = done.and_then(|()| reader.format.check(RECORDS_FILE)) {
            return (Self::without_file(error), reader.extras);
        }

        let opened = Self {
            store: Some(store),
            last_error: None,
            lacks_format: AtomicBool::new(reader.format == StoredFormat::Earlier),
        };
        if reader.has_records && opened.write(reader.migrated, []).is_err() {
            // The file keeps its format, and the next start migrates it again.
            opened.lacks_format.store(false, Relaxed);
        }

        (opened, reader.extras)
    }

    /// Returns the storage error, if any, because of which records would not survive a restart.
    pub fn last_error(&self) -> Option<&StoreError> {
        self.last_error.as_ref()
    }

    /// Writes all of the changes or none; `None` deletes a record. Returns when they are on disk.
    pub fn write<'a>(
        &self,
        records: impl IntoIterator<Item = (RecordId, Option<Bytes>)>,
        lost: impl IntoIterator<Item = &'a LostEdit>,
    ) -> Result<(), StoreError> {
        let Some(store) = &self.store else {
            return Err(self.last_error.clone().unwrap_or(StoreError::NoStateDir));
        };

        let records = records
            .into_iter()
            .map(|(id, written)| (format!("{RECORD}{id}"), written));
        let format = self.lacks_format.load(Relaxed).then(migrate::format_entry);
        let changes: Vec<(String, Option<Vec<u8>>)> = records
            .chain(format.map(|(name, content)| (name, Some(content.into()))))
            .chain(
                lost.into_iter()
                    .map(|lost| (name_of(lost), Some(written(lost)))),
            )
            .map(|(name, content)| {
                let encoded = content.map(|content| add_checksum(&name, &content));
                (name, encoded)
            })
            .collect();

        if changes.is_empty() {
            return Ok(());
        }

        let changes: Vec<_> = changes
            .iter()
            .map(|(name, encoded)| (name.as_str(), encoded.as_deref()))
            .collect();

        store.write(&changes)?;
        self.lacks_format.store(false, Relaxed);
        Ok(())
    }

    /// Creates the file if it is missing. An empty file tells a cluster without records from a node
    /// that has lost them.
    pub fn create(&self) -> Result<(), StoreError> {
        self.store.as_ref().map_or(Ok(()), |_| self.write([], []))
    }

    /// Writes records that must be stored before the call returns. Tries again if a backup is using
    /// the file.
    pub fn write_with_retry(&self, records: &[(RecordId, Bytes)]) -> Result<(), StoreError> {
        let write = || {
            self.write(
                records
                    .iter()
                    .map(|(id, written)| (*id, Some(written.clone()))),
                [],
            )
        };

        let mut written = write();
        for _ in 0..TRIES {
            if matches!(written, Err(StoreError::InUse { .. })) {
                written = write();
            }
        }

        written
    }

    /// Deletes these lost edits (record edits overwritten by concurrent ones) from the file.
    pub fn forget(&self, lost: &[LostEdit]) -> Result<(), StoreError> {
        if lost.is_empty() {
            return Ok(());
        }
        let Some(store) = &self.store else {
            return Ok(());
        };

        let names: Vec<String> = lost.iter().map(name_of).collect();
        store.write(
            &names
                .iter()
                .map(|name| (name.as_str(), None))
                .collect::<Vec<_>>(),
        )
    }
}

impl Reader {
    fn read(&mut self, name: &str, encoded: &[u8], take: &mut impl FnMut(Record)) {
        let content = verify_checksum(name, encoded);
        if name == FORMAT_ENTRY {
            self.format = StoredFormat::from_entry(content);
            return;
        }

        self.has_records = true;
        match content.and_then(Record::decode) {
            _ if self.format == StoredFormat::Later => {}
            Some(mut record) if name == format!("{RECORD}{}", record.id) => {
                if self.format == StoredFormat::Earlier && migrate::record(&mut record) {
                    self.migrated.push((record.id, Some(record.encode())));
                }
                take(record);
            }
            Some(mut record) if name.starts_with(LOST) => {
                let (id, kind) = (record.id, record.kind);
                self.extras
                    .lost
                    .extend(record.groups.pop_first().map(|(number, group)| LostEdit {
                        id,
                        kind,
                        number,
                        group,
                    }));
            }
            _ => self.extras.damaged += 1,
        }
    }
}

/// Returns the name under which a lost edit (a record edit overwritten by a concurrent one) is
/// stored. Names sort by time, so that the oldest edits come first.
fn name_of(lost: &LostEdit) -> String {
    format!(
        "{LOST}{:016x}/{}/{}",
        lost.group.stamp.to_bits(),
        lost.id,
        lost.number
    )
}

/// Encodes an edit that a concurrent one has overwritten, as a replicated record with a single
/// field group.
fn written(lost: &LostEdit) -> Bytes {
    let groups = BTreeMap::from([(lost.number, lost.group.clone())]);
    Record {
        id: lost.id,
        kind: lost.kind,
        groups,
        end: None,
    }
    .encode()
}

#[cfg(test)]
mod tests {
    use super::{super::StoredRecords, *};
    use crate::replica::{RecordEdit, RecordKind, Replica};
    use std::{
        sync::{
            Mutex,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
        time::{Duration, UNIX_EPOCH},
    };

    /// A store in memory that can be full or in use.
    #[derive(Clone, Default)]
    struct TestStore(Arc<Mutex<(StoredRecords, bool)>>, Arc<AtomicUsize>);

    impl TestStore {
        /// Fails with `InUse` for the configured number of attempts, and then succeeds.
        fn is_free(&self) -> Result<(), StoreError> {
            let waits = self
                .1
                .try_update(Relaxed, Relaxed, |left| left.checked_sub(1))
                .is_ok();
            if waits {
                Err(StoreError::InUse {
                    file: RECORDS_FILE.into(),
                })
            } else {
                Ok(())
            }
        }
    }

    impl KeyValueStore for TestStore {
        fn read(&self) -> Result<StoredRecords, StoreError> {
            self.is_free()?;
            Ok(self
                .0
                .lock()
                .expect("no test panics with the lock")
                .0
                .clone())
        }

        fn write(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError> {
            self.is_free()?;
            let mut test_store = self.0.lock().expect("no test panics with the lock");
            if test_store.1 {
                return Err(StoreError::Full {
                    file: RECORDS_FILE.into(),
                });
            }

            for (name, content) in changes {
                match content {
                    Some(content) => _ = test_store.0.insert((*name).into(), content.to_vec()),
                    None => _ = test_store.0.remove(*name),
                }
            }

            Ok(())
        }
    }

    #[test]
    fn only_damaged_records_are_lost() {
        let test_store = TestStore::default();
        let wall = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        let record = |name: u8| {
            let groups = vec![(1, Bytes::from_static(b"x"))];
            let edit = RecordEdit {
                id: RecordId::from_name(RecordKind::CLIENT, &[name]),
                kind: RecordKind::CLIENT,
                author: "ops".into(),
                groups,
                end: false,
            };
            Replica::default()
                .prepare_edit(edit, &"a".into(), wall)
                .expect("it may be written")
        };

        let open = || {
            let mut records = Vec::new();
            let (record_store, extras) =
                RecordStore::from_store(Box::new(test_store.clone()), |record| {
                    records.push(record)
                });
            (record_store, records, extras)
        };

        let (record_store, read, _) = open();
        assert!(read.is_empty() && record_store.last_error().is_none());

        let records = [record(1), record(2)];
        let lost = LostEdit {
            id: records[0].id,
            kind: RecordKind::CLIENT,
            number: 1,
            group: records[0].groups[&1].clone(),
        };

        test_store.1.store(5, Relaxed);
        assert!(
            matches!(
                record_store.write([], [&lost]),
                Err(StoreError::InUse { .. })
            ),
            "the plain write does not try again"
        );

        record_store
            .write_with_retry(
                &records
                    .each_ref()
                    .map(|record| (record.id, record.encode())),
            )
            .expect("there is room");
        record_store.write([], [&lost]).expect("there is room");

        test_store
            .0
            .lock()
            .expect("no test panics with the lock")
            .0
            .get_mut(&format!("{RECORD}{}", records[1].id))
            .expect("it is there")[9] ^= 1;

        let (record_store, read, extras) = open();
        assert_eq!(
            (&read[..], extras.damaged, &extras.lost[..]),
            (&records[..1], 1, std::slice::from_ref(&lost))
        );

        test_store.1.store(5, Relaxed);
        assert_eq!(open().1, records[..1], "a backup was made meanwhile");

        record_store.forget(&[lost]).expect("there is room");
        test_store.0.lock().expect("no test panics with the lock").1 = true;
        assert!(matches!(
            record_store.write([(records[0].id, None)], []),
            Err(StoreError::Full { .. })
        ));
        assert_eq!(open().2.lost, []);
    }
}
