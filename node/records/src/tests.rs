use super::{record_writer::WRITTEN_AT_ONCE, *};
use actors::credentials::{
    api_keys::{ApiKeyId, client_record_id},
    record_content::{API_KEY_PROOF_GROUP, CLIENT_PROFILE_GROUP, ClientProfile, to_json},
};
use cluster::{
    keyring::{Keyring, SecretKey},
    replica::batches,
    store::{KeyValueStore, StoredRecords as Stored},
};
use real_world::RealWorld;
use std::thread;

/// A store in memory, with the most entries that it takes, and whether another process uses it.
#[derive(Clone, Default)]
struct TestStore(Arc<Mutex<Stored>>, Option<usize>, Arc<AtomicBool>);

impl TestStore {
    fn most(&self) -> usize {
        self.1.unwrap_or(usize::MAX)
    }
}

impl KeyValueStore for TestStore {
    fn read(&self) -> Result<Stored, StoreError> {
        Ok(self.0.lock().expect("no test panics").clone())
    }

    fn each(&self, take: &mut dyn FnMut(&str, &[u8])) -> Result<(), StoreError> {
        let stored = self.read()?;
        for (name, content) in stored.iter().take(self.most()) {
            take(name, content);
        }

        if stored.len() > self.most() {
            Err(StoreError::Damaged {
                file: "records".into(),
            })
        } else {
            Ok(())
        }
    }

    fn write(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError> {
        if self.2.load(Relaxed) {
            return Err(StoreError::InUse {
                file: "records".into(),
            });
        }

        let mut stored = self.0.lock().expect("no test panics");
        if stored.len() + changes.len() > self.most() {
            return Err(StoreError::Full {
                file: "records".into(),
            });
        }

        stored.extend(
            changes
                .iter()
                .filter_map(|(name, content)| Some(((*name).into(), content.as_ref()?.to_vec()))),
        );

        Ok(())
    }
}

fn records_on(store: &TestStore) -> ReplicatedRecords {
    let keys = Arc::new(ApiKeyRegistry::default());
    keys.set_peppers(&Keyring::new(
        [1, 2, 3].map(|bits| SecretKey::new([bits; 32])),
    ));
    ReplicatedRecords::from_parts(Arc::new(RealWorld::new()), "a".into(), keys, |take| {
        RecordStore::from_store(Box::new(store.clone()), take)
    })
}

#[test]
fn partly_readable_records_grant_no_access() {
    let store = TestStore::default();
    let records = records_on(&store);
    let wall = records.wall();
    let made = records
        .keys
        .generate("live", ApiKeyId::new(1), &[1; 32])
        .expect("there is a pepper");

    let profile = ClientProfile {
        name: "acme".into(),
        ..ClientProfile::default()
    };
    let owner = client_record_id("acme", 0);

    let edit = |id, kind, groups| RecordEdit {
        id,
        kind,
        author: "ops".into(),
        groups,
        end: false,
    };

    let client = edit(
        owner,
        RecordKind::CLIENT,
        vec![(CLIENT_PROFILE_GROUP, to_json(&profile))],
    );

    let proof = made.to_proof("acme".into(), owner, "live".into(), wall);
    let key = edit(
        made.id.record_id(),
        RecordKind::API_KEY,
        vec![(API_KEY_PROOF_GROUP, to_json(&proof))],
    );
    records.write(vec![client, key]).expect("there is room");

    let good = |records: &ReplicatedRecords| {
        records
            .keys
            .authenticate(made.secret.reveal().as_bytes(), wall)
            .is_ok()
    };
    assert!(good(&records) && good(&records_on(&store)));

    for most in 0..2 {
        let partly = records_on(&TestStore(store.0.clone(), Some(most), Arc::default()));
        assert!(matches!(
            partly.last_error(),
            Some(StoreError::Damaged { .. })
        ));
        assert_eq!(
            (partly.keys.len(), partly.root(), good(&partly)),
            (0, 0, false),
            "{most} were read"
        );
    }
}

#[test]
fn records_of_other_nodes_are_stored_until_the_disk_is_full() {
    let edit = |name: u32| {
        let groups = vec![(1, b"x"[..].into())];
        RecordEdit {
            id: RecordId::from_name(RecordKind::CLIENT, &name.to_le_bytes()),
            kind: RecordKind::CLIENT,
            author: "ops".into(),
            groups,
            end: false,
        }
    };

    let sent = records_on(&TestStore::default())
        .write((0..10_000).map(edit).collect())
        .expect("there is room");
    let small = TestStore(Arc::default(), Some(WRITTEN_AT_ONCE + 10), Arc::default());
    let records = records_on(&small);
    for batch in batches(&sent, usize::MAX) {
        assert_eq!(records.merge_batch(&batch).changed.len(), sent.len());
    }

    while records.write_batch() {}
    assert!(matches!(
        records.last_error(),
        Some(StoreError::Full { .. })
    ));

    // One entry is the number of the format.
    assert_eq!(
        small.read().map(|stored| stored.len()),
        Ok(WRITTEN_AT_ONCE + 1)
    );

    let kept = sent
        .iter()
        .filter(|record| records.is_durable(record.id, record.stamp()))
        .count();
    assert_eq!(
        (kept, records.with_replica(Replica::len)),
        (WRITTEN_AT_ONCE, sent.len()),
        "all records take effect"
    );
}

#[test]
fn a_slow_disk_delays_no_read_and_no_merge_and_loses_no_record() {
    let edit = |number: u32, text: &'static str| {
        let groups = vec![(number, text.as_bytes().into())];
        RecordEdit {
            id: RecordId::from_name(RecordKind::CLIENT, b"1"),
            kind: RecordKind::CLIENT,
            author: "ops".into(),
            groups,
            end: false,
        }
    };

    let store = TestStore::default();
    let records = records_on(&store);
    let other = records_on(&TestStore::default());
    let first = records.write(vec![edit(1, "one")]).expect("there is room");
    for batch in batches(&first, usize::MAX).iter() {
        other.merge_batch(batch);
    }

    let sent = other.write(vec![edit(2, "two")]).expect("there is room");
    thread::scope(|scope| {
        let disk = store.0.lock().expect("no test panics");
        let writing = scope.spawn(|| records.write(vec![edit(3, "three")]));
        while records.write_lock.try_lock().is_ok() {
            thread::yield_now();
        }

        for batch in &batches(&sent, usize::MAX) {
            assert_eq!(records.merge_batch(batch).changed.len(), 1);
        }

        let second = |replica: &Replica| {
            replica
                .iter()
                .next()
                .is_some_and(|record| record.groups.contains_key(&2))
        };

        assert!(records.with_replica(second) && !records.is_durable(sent[0].id, sent[0].stamp()));
        records.set_hanging(true);
        assert!(matches!(
            records.write(vec![edit(4, "four")]),
            Err(RecordWriteError::Disk(_))
        ));

        records.set_hanging(false);
        drop(disk);
        let written = writing.join().expect("it ends").expect("there is room");
        assert_eq!(
            written[0].groups.keys().copied().collect::<Vec<_>>(),
            [1, 2, 3],
            "the record that was merged during the write stays"
        );
    });

    while records.write_batch() {}
    assert!(records.is_durable(sent[0].id, sent[0].stamp()));
    assert_eq!(records_on(&store).root(), records.root());
}

#[test]
fn an_edit_that_lost_is_stored_after_a_backup_has_released_the_file() {
    let edit = |text: &'static str| {
        let groups = vec![(1, text.as_bytes().into())];
        RecordEdit {
            id: RecordId::from_name(RecordKind::CLIENT, b"1"),
            kind: RecordKind::CLIENT,
            author: "ops".into(),
            groups,
            end: false,
        }
    };

    let store = TestStore::default();
    let records = records_on(&store);
    records.write(vec![edit("one")]).expect("there is room");

    let sent = records_on(&TestStore::default())
        .write(vec![edit("other")])
        .expect("there is room");
    store.2.store(true, Relaxed);
    for batch in batches(&sent, usize::MAX).iter() {
        records.merge_batch(batch);
    }

    assert!(!records.write_batch(), "it tries again later");
    assert_eq!(
        (
            records.with_replica(|replica| replica.lost().count()),
            records.last_error()
        ),
        (1, None)
    );

    store.2.store(false, Relaxed);
    records.write_batch();
    assert_eq!(
        records_on(&store).with_replica(|replica| replica.lost().count()),
        1
    );
}
