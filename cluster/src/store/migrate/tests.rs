use super::*;
use crate::{
    lock,
    replica::{FILE_TERMS_GROUP, OPERATOR_TERMS_GROUP, RecordEdit, RecordId, Replica},
    store::{KeyValueStore, NodeStore, RecordStore, add_checksum},
};
use serde_json::{Value, json};
use std::{
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

/// A file, and its content after each transaction.
#[derive(Clone)]
struct File(Arc<Mutex<Vec<StoredRecords>>>);

impl File {
    fn with(entries: &[(&str, &[u8])]) -> Self {
        let encode =
            |(name, content): &(&str, &[u8])| (name.to_string(), add_checksum(name, content));
        Self(Arc::new(Mutex::new(vec![
            entries.iter().map(encode).collect(),
        ])))
    }

    fn transactions(&self) -> usize {
        lock(&self.0).len() - 1
    }

    fn names(&self) -> Vec<String> {
        self.read().expect("it is in memory").into_keys().collect()
    }

    fn open_records(&self) -> (RecordStore, Vec<Record>) {
        let mut records = Vec::new();
        let (store, _) = RecordStore::from_store(Box::new(self.clone()), |it| records.push(it));
        (store, records)
    }
}

impl KeyValueStore for File {
    fn read(&self) -> Result<StoredRecords, StoreError> {
        Ok(lock(&self.0).last().cloned().unwrap_or_default())
    }

    fn write(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError> {
        let mut next = self.read()?;
        for (name, content) in changes {
            next.remove(*name);
            next.extend(content.map(|content| (name.to_string(), content.to_vec())));
        }
        lock(&self.0).push(next);
        Ok(())
    }
}

/// Returns the record of an imported key in format 7.
fn imported_key(terms: &Value) -> Record {
    let edit = RecordEdit {
        id: RecordId([1; 16]),
        kind: RecordKind::API_KEY,
        author: "ana".into(),
        groups: vec![
            (1, r#"{"source":"kong"}"#.into()),
            (2, terms.to_string().into()),
        ],
        end: false,
    };
    let wall = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    let record = Replica::default().prepare_edit(edit, &"a".into(), wall);
    record.expect("there is room")
}

fn content(record: &Record, group: u32) -> Value {
    serde_json::from_slice(record.content(group).expect("the group exists")).expect("it is JSON")
}

#[test]
fn the_terms_of_an_imported_key_go_to_whoever_has_set_them() {
    let unpaid = json!({ "blocked": "unpaid" });
    for (mixed, file, operator) in [
        (json!({}), json!({}), json!({})),
        (
            json!({ "disabled": true }),
            json!({}),
            json!({ "disabled": true }),
        ),
        (
            json!({ "disabled": true, "missing": true }),
            json!({ "state": { "missing": true } }),
            json!({}),
        ),
        (
            json!({ "disabled": true, "missing": true, "blocked": "unpaid" }),
            json!({ "state": unpaid }),
            json!({}),
        ),
        (
            unpaid.clone(),
            json!({ "state": unpaid }),
            json!({ "enabled_despite": unpaid }),
        ),
        (json!({ "expires": 5 }), json!({ "expires": 5 }), json!({})),
        (
            json!({ "expires": 5, "operator_expires": 5 }),
            json!({}),
            json!({ "expiry": { "expires": 5 } }),
        ),
        (
            json!({ "networks": ["::/1"] }),
            json!({}),
            json!({ "networks": ["::/1"] }),
        ),
        (
            json!({ "retires": 5, "rotated": true }),
            json!({}),
            json!({ "retires": 5 }),
        ),
        (
            json!({ "retires": 5 }),
            json!({ "superseded": "replaced" }),
            json!({ "retires": 5 }),
        ),
    ] {
        let mut key = imported_key(&mixed);
        assert!(record(&mut key), "{mixed}");

        let mut of_file = json!({ "networks": [], "state": {} });
        for (name, value) in file.as_object().expect("an object") {
            of_file[name] = value.clone();
        }
        assert_eq!(content(&key, FILE_TERMS_GROUP), of_file, "{mixed}");
        assert_eq!(content(&key, OPERATOR_TERMS_GROUP), operator, "{mixed}");
        assert!(!record(&mut key), "{mixed} is migrated twice");
    }
}

#[test]
fn records_are_migrated_with_the_format_number_in_one_transaction() {
    let key = imported_key(&json!({ "disabled": true }));
    let file = File::with(&[(&format!("record/{}", key.id), &key.encode())]);

    let (_, first) = file.open_records();
    assert_eq!(
        content(&first[0], OPERATOR_TERMS_GROUP),
        json!({ "disabled": true })
    );
    assert_eq!((file.transactions(), &*file.names()[0]), (1, FORMAT_ENTRY));

    assert_eq!(file.open_records().1, first);
    assert_eq!(file.transactions(), 1);
}

#[test]
fn the_pepper_of_a_single_node_moves_into_a_keyring_in_one_transaction() {
    let file = File::with(&[("pepper", &[7; 32])]);
    let node = NodeStore::from_store(Box::new(file.clone()));
    node.flush().expect("it is in memory");
    assert_eq!(file.names(), [FORMAT_ENTRY, "own-keyring"]);
    assert_eq!(file.transactions(), 1);

    let keyring = NodeStore::from_store(Box::new(file)).own_keyring();
    let pepper = keyring.map(|it| *it.active_key(crate::keyring::KeyPurpose::Pepper).bits());
    assert_eq!(pepper, Some([7; 32]));
}

#[test]
fn a_file_of_a_later_format_is_neither_read_nor_written() {
    let key = imported_key(&json!({}));
    let later = (FORMAT + 1).to_string();
    let name = format!("record/{}", key.id);
    let file = File::with(&[(FORMAT_ENTRY, later.as_bytes()), (&name, &key.encode())]);

    let (records, read) = file.open_records();
    assert!(matches!(
        records.last_error(),
        Some(StoreError::NewerFormat { .. })
    ));
    assert_eq!(read, []);
    let _ = records.write([(key.id, None)], []);

    let node = NodeStore::from_store(Box::new(file.clone()));
    assert!(matches!(
        node.last_error(),
        Some(StoreError::NewerFormat { .. })
    ));
    let _ = node.keep_configuration(b"[node]");
    assert_eq!(file.transactions(), 0);
}
