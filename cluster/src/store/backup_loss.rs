//! Finds what a node's state has lost since an earlier backup. A deletion leaves a tombstone, so it
//! is no loss.

use super::{Backup, HAD_CLIENTS, OWN_KEYRING, SIGNER, record_store::RECORD, verify_checksum};
use crate::{
    keyring::{KeyId, KeyPurpose},
    replica::{Record, RecordId, RecordKind},
};
use serde::Deserialize;
use std::{fmt, time::SystemTime};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupLoss {
    /// So many clients, keys and documents are missing, or lack a change such as their revocation.
    Records(usize),
    DocumentContents,
    /// The node lacks a pepper of the backup, without which it cannot check its keys.
    Pepper,
    RegionAuthority,
}

impl Backup {
    /// Returns the gravest thing that `earlier` has and this state lacks. Only some nodes have a CA
    /// or the documents, so these count only for the same node.
    pub fn loss_since(
        &self,
        earlier: &Self,
        is_same_node: bool,
        wall: SystemTime,
    ) -> Option<BackupLoss> {
        let mut lost = 0;
        for theirs in earlier.all_records().filter(|it| {
            [
                RecordKind::CLIENT,
                RecordKind::API_KEY,
                RecordKind::DOCUMENT,
            ]
            .contains(&it.kind)
        }) {
            let is_key = theirs.kind == RecordKind::API_KEY;
            let is_over = theirs.end.is_some()
                || is_key && theirs.expires().is_some_and(|expires| expires <= wall);
            match self.record(&format!("{RECORD}{}", theirs.id)) {
                Some(ours) => {
                    lost += usize::from(ours.end.is_none() && ours.merge(&theirs).0 != ours)
                }
                None => lost += usize::from(!is_over),
            }
        }

        let held = self.peppers();
        let lacks_pepper = earlier
            .peppers()
            .into_iter()
            .any(|pepper| !held.contains(&pepper) && self.needs(pepper, wall));
        let lacks_authority = earlier
            .node
            .keys()
            .any(|name| name.starts_with(SIGNER) && !self.node.contains_key(name));

        let lacks_documents = earlier.has_documents()
            && !self.has_documents()
            && self.all_records().any(|it| it.kind == RecordKind::DOCUMENT);
        let losses = [
            (lost > 0, BackupLoss::Records(lost)),
            (
                is_same_node && lacks_documents,
                BackupLoss::DocumentContents,
            ),
            (lacks_pepper, BackupLoss::Pepper),
            (is_same_node && lacks_authority, BackupLoss::RegionAuthority),
        ];

        losses
            .into_iter()
            .find_map(|(is_lost, loss)| is_lost.then_some(loss))
    }

    /// Whether a record was written before this time, so that the state has not begun anew since.
    pub fn is_older_than(&self, time: SystemTime) -> bool {
        self.all_records().any(|record| {
            record
                .groups
                .values()
                .any(|group| group.stamp.wall_time() <= time)
        })
    }

    pub fn has_clients(&self) -> bool {
        self.all_records()
            .any(|record| record.kind == RecordKind::CLIENT)
    }

    pub fn has_had_clients(&self) -> bool {
        self.node.contains_key(HAD_CLIENTS)
    }

    fn all_records(&self) -> impl Iterator<Item = Record> {
        self.records
            .keys()
            .filter(|name| name.starts_with(RECORD))
            .filter_map(|name| self.record(name))
    }

    fn record(&self, name: &str) -> Option<Record> {
        Record::decode(verify_checksum(name, self.records.get(name)?)?)
    }

    fn peppers(&self) -> Vec<KeyId> {
        let keyring = self.keyring().or_else(|| self.keyring_in(OWN_KEYRING));
        keyring.map_or_else(Vec::new, |it| it.ids(KeyPurpose::Pepper).collect())
    }

    /// Whether a lookup key is encrypted with this pepper, or a valid key is hashed with it.
    fn needs(&self, pepper: KeyId, wall: SystemTime) -> bool {
        #[derive(Deserialize)]
        struct Content {
            pepper: String,
        }

        let as_lookup_key = RecordId::from_name(RecordKind::LOOKUP_KEY, &pepper.to_bytes());
        let is_kept = self.record(&format!("{RECORD}{as_lookup_key}")).is_some();
        let counts = |record: &Record| match record.kind {
            RecordKind::LOOKUP_KEY => true,
            RecordKind::API_KEY => {
                !is_kept && record.end.is_none() && record.expires().is_none_or(|end| end > wall)
            }
            _ => false,
        };

        let pepper = pepper.to_string();
        self.all_records()
            .filter(counts)
            .flat_map(|record| record.groups.into_values())
            .filter_map(|group| serde_json::from_slice::<Content>(&group.content).ok())
            .any(|content| content.pepper == pepper)
    }
}

impl fmt::Display for BackupLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Records(count) => {
                write!(
                    f,
                    "{count} of the records (clients, keys, documents or revocations)"
                )
            }
            Self::DocumentContents => f.write_str("the document contents"),
            Self::Pepper => f.write_str("the API key pepper"),
            Self::RegionAuthority => f.write_str("a region's CA"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        keyring::{Keyring, SecretKey},
        replica::{API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, RecordEdit, Replica},
        store::add_checksum,
    };
    use std::time::{Duration, UNIX_EPOCH};

    fn now() -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn add(state: &mut Backup, id: RecordId, kind: RecordKind, groups: &[(u32, &str)], end: bool) {
        let edit = RecordEdit {
            id,
            kind,
            author: "ops".into(),
            groups: groups
                .iter()
                .map(|(number, content)| (*number, content.to_string().into()))
                .collect(),
            end,
        };
        let record = Replica::default()
            .prepare_edit(edit, &"a".into(), now())
            .expect("there is room");
        let name = format!("{RECORD}{id}");
        let encoded = add_checksum(&name, &record.encode());
        state.records.insert(name, encoded);
    }

    fn id_of(pepper: u8) -> KeyId {
        SecretKey::new([pepper; 32]).id()
    }

    fn naming(pepper: u8) -> String {
        format!(r#"{{"pepper":"{}"}}"#, id_of(pepper))
    }

    /// A state with a pepper, and with keys that are hashed with pepper 1. Each has its terms and
    /// may be revoked.
    fn state(pepper: u8, keys: &[(&'static str, bool)]) -> Backup {
        let mut state = Backup::default();
        let keyring = Keyring::new([pepper; 3].map(|bits| SecretKey::new([bits; 32])));
        let encoded = add_checksum(OWN_KEYRING, keyring.reveal().reveal().as_bytes());
        state.node.insert(OWN_KEYRING.into(), encoded);

        for (number, (terms, end)) in (0..).zip(keys) {
            let groups = [
                (API_KEY_PROOF_GROUP, &*naming(1)),
                (API_KEY_TERMS_GROUP, terms),
            ];
            add(
                &mut state,
                RecordId([number; 16]),
                RecordKind::API_KEY,
                &groups,
                *end,
            );
        }

        state
    }

    #[test]
    fn a_missing_key_revocation_or_pepper_is_a_loss_and_a_revoked_or_expired_key_is_none() {
        let (valid, revoked, expired) = (("{}", false), ("{}", true), (r#"{"expires":5}"#, false));
        for (earlier, later, expected) in [
            (state(1, &[valid]), state(1, &[valid, valid]), None),
            (state(1, &[valid]), state(1, &[revoked]), None),
            (state(1, &[revoked, expired]), state(2, &[]), None),
            (
                state(1, &[valid, valid]),
                state(2, &[]),
                Some(BackupLoss::Records(2)),
            ),
            (
                state(1, &[revoked]),
                state(1, &[valid]),
                Some(BackupLoss::Records(1)),
            ),
            (
                state(1, &[valid]),
                state(2, &[valid]),
                Some(BackupLoss::Pepper),
            ),
        ] {
            assert_eq!(later.loss_since(&earlier, true, now()), expected);
        }
    }

    #[test]
    fn a_rotated_pepper_is_no_loss_once_no_lookup_key_is_encrypted_with_it() {
        let valid = [("{}", false)];
        for (encrypted_with, expected) in [(2, None), (1, Some(BackupLoss::Pepper))] {
            let mut later = state(2, &valid);
            let id = RecordId::from_name(RecordKind::LOOKUP_KEY, &id_of(1).to_bytes());
            add(
                &mut later,
                id,
                RecordKind::LOOKUP_KEY,
                &[(1, &naming(encrypted_with))],
                false,
            );
            assert_eq!(later.loss_since(&state(1, &valid), true, now()), expected);
        }
    }
}
