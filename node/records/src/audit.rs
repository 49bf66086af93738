//! The audit log: which operator has changed what. All nodes hold it, and changed or missing
//! entries can be detected.
//!
//! Each node numbers its entries, and each entry has the hash of the one before it, so any node can
//! see that an entry was changed or is missing. Ids also contain the start time of the node, so
//! that a node that has lost its disk, or was restored from a backup, overwrites no earlier entry.
//! Entries contain the command and what it changed, and no request bodies, which may have secrets
//! in them.

mod changes;

pub use changes::AuditChanges;

use crate::{ReplicatedRecords, clients::format_date};
use actors::credentials::record_content::{from_json, to_json};
use api::auth::AuditLogEntry;
use aws_lc_rs::digest;
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind, Replica};
use config::unix_millis;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use telemetry::access_log::{AccessLog, FIELD_MAX};

/// The number of the field group that holds an audit log entry in a replicated record. Such a
/// record has no other group.
const ENTRY: u32 = 1;

/// An entry of the audit log, as it is stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct AuditEntry {
    /// When the node that made this audit log entry was started, in milliseconds since 1970.
    life: u64,
    /// The sequence number of the audit log entry on its node, from 1 on. A node that has lost its
    /// records starts at 1 again.
    number: u64,
    /// Hash of the previous audit log entry, in hexadecimal; empty for the first.
    before: String,
    when: u64,
    who: Arc<str>,
    /// Address of the operator, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    /// The HTTP method and path of the admin API request.
    what: String,
    /// Path of the resource that the admin API request has created.
    #[serde(rename = "made", default, skip_serializing_if = "Option::is_none")]
    created: Option<String>,
    /// Old and new values of what was changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    changed: Option<AuditChanges>,
    status: u16,
}

/// An admin command that has just been carried out, for the audit log.
pub struct AuditEvent {
    pub who: Arc<str>,
    pub from: Option<String>,
    pub what: String,
    pub created: Option<String>,
    pub changed: Option<AuditChanges>,
    pub status: u16,
}

/// This node's last audit log entry, to which the next one is linked by its hash.
#[derive(Clone, Default, Debug)]
pub(crate) struct AuditTail {
    life: u64,
    number: u64,
    hash: String,
}

impl AuditTail {
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn id(&self, node: &str) -> RecordId {
        RecordId::from_name(
            RecordKind::AUDIT,
            format!("{node}/{}/{}", self.life, self.number).as_bytes(),
        )
    }
}

fn hash(content: &[u8]) -> String {
    hex::encode(&digest::digest(&digest::SHA256, content).as_ref()[..16])
}

/// Returns this node's last audit log entry, from which the hash chain continues after a start.
pub(crate) fn find_tail(replica: &Replica, node: &str, wall: SystemTime) -> AuditTail {
    let own = replica
        .iter()
        .filter(|record| record.kind == RecordKind::AUDIT);
    let own = own.filter_map(|record| {
        let group = record
            .groups
            .get(&ENTRY)
            .filter(|group| *group.origin == *node)?;
        let entry: AuditEntry = from_json(Some(&group.content))?;
        Some((entry.life, entry.number, hash(&group.content)))
    });

    let (_, number, hash) = own.max().unwrap_or_default();
    AuditTail {
        life: unix_millis(wall),
        number,
        hash,
    }
}

/// Adds an entry to the audit log and to the access log. If the audit log is full, the access log
/// still has it.
pub fn record_event(
    records: &ReplicatedRecords,
    log: &AccessLog,
    event: AuditEvent,
) -> Vec<Record> {
    let mut line = json!({
        "ts": format_date(records.wall()),
        "level": "info",
        "msg": "audit",
        "node": records.origin,
        "who": event.who,
        "from": event.from,
        "what": event.what.chars().take(FIELD_MAX).collect::<String>(),
        "made": event.created,
        "changed": event.changed,
        "status": event.status,
    })
    .to_string();
    line.push('\n');
    log.write_audit(records.wall(), &line);

    records.append_audit(|last| {
        let number = last.number + 1;
        let entry = AuditEntry {
            life: last.life,
            number,
            before: last.hash.clone(),
            when: unix_millis(records.wall()),
            who: event.who.clone(),
            from: event.from,
            what: event.what,
            created: event.created,
            changed: event.changed,
            status: event.status,
        };

        let content = to_json(&entry);
        let next = AuditTail {
            life: last.life,
            number,
            hash: hash(&content),
        };
        let id = next.id(&records.origin);
        (
            RecordEdit {
                id,
                kind: RecordKind::AUDIT,
                author: event.who,
                groups: vec![(ENTRY, content)],
                end: false,
            },
            next,
        )
    })
}

/// Returns up to `most` audit log entries of all nodes, the latest first, each with the cursor that
/// a next page starts `after`. Also returns the names of nodes whose logs have changed or missing
/// entries.
pub fn page(
    records: &ReplicatedRecords,
    after: Option<&str>,
    most: usize,
) -> (Vec<(String, AuditLogEntry)>, Vec<String>) {
    records.with_replica(|replica| {
        let (mut lists, mut selected) = (BTreeMap::<Arc<str>, HashChain>::new(), BTreeMap::new());
        for record in replica
            .iter()
            .filter(|record| record.kind == RecordKind::AUDIT)
        {
            let Some((node, entry, content)) = read_entry(&record) else {
                continue;
            };
            let sort_key = sort_key(node, &entry);
            if after.is_none_or(|after| *sort_key > *after) {
                selected.insert(sort_key, record.id);
            }

            // There may be hundreds of thousands of entries.
            if selected.len() > most {
                selected.pop_last();
            }

            lists
                .entry(node.clone())
                .or_default()
                .insert((entry.life, entry.number), HashLink::new(&entry, content));
        }

        let entries = selected.into_iter().filter_map(|(sort_key, id)| {
            let record = replica.get(id)?;
            read_entry(&record).map(|(node, entry, _)| (sort_key, shown_entry(node, entry)))
        });
        (
            entries.collect(),
            lists
                .iter()
                .filter(|(_, list)| !is_unbroken(list))
                .map(|(node, _)| node.to_string())
                .collect(),
        )
    })
}

/// Returns the audit log entry in a replicated record, the node that it was made on, and its stored
/// form.
fn read_entry(record: &Record) -> Option<(&Arc<str>, AuditEntry, &[u8])> {
    let group = record.groups.get(&ENTRY)?;
    Some((
        &group.origin,
        from_json(Some(&group.content))?,
        &group.content,
    ))
}

/// Returns a key by which audit log entries sort as text, the latest first.
fn sort_key(node: &str, entry: &AuditEntry) -> String {
    format!(
        "{:016x}/{node}/{:016x}",
        u64::MAX - entry.when,
        u64::MAX - entry.number
    )
}

fn shown_entry(node: &Arc<str>, entry: AuditEntry) -> AuditLogEntry {
    AuditLogEntry {
        when: format_date(UNIX_EPOCH + Duration::from_millis(entry.when)),
        node: node.clone(),
        number: entry.number,
        who: entry.who,
        from: entry.from,
        what: entry.what,
        created: entry.created,
        changed: entry.changed.map(|changes| changes.0),
        status: entry.status,
    }
}

/// The hashes of one node's audit log entries, by the node's start time and the entry's sequence
/// number.
type HashChain = BTreeMap<(u64, u64), HashLink>;

/// The hashes that link an audit log entry to the one before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct HashLink {
    own: u128,
    /// Hash of the previous audit log entry; `None` for the first.
    before: Option<u128>,
}

impl HashLink {
    fn new(entry: &AuditEntry, content: &[u8]) -> Self {
        // A text that is not a hash matches no entry.
        let bits = |hash: &str| u128::from_str_radix(hash, 16).unwrap_or_default();
        Self {
            own: bits(&hash(content)),
            before: (!entry.before.is_empty()).then(|| bits(&entry.before)),
        }
    }
}

/// Whether the hash chain of a node's audit log is intact, so that no entry was changed or is
/// missing. The oldest entries expire, so the first one that is left is not checked. The first
/// entry after a restart has to be linked to a known entry, or to none.
fn is_unbroken(list: &HashChain) -> bool {
    let known: HashSet<u128> = list.values().map(|link| link.own).collect();
    let mut before = None;
    list.iter().all(
        |((life, number), link)| match before.replace((*life, *number, link.own)) {
            None => true,
            Some((same, last, own)) if same == *life => {
                last + 1 == *number && link.before == Some(own)
            }
            Some(_) => link.before.is_none_or(|before| known.contains(&before)),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test data for one run of a node: its start time, the sequence numbers of its audit log
    /// entries, and the start time and number of the entry that its first entry links to, if any.
    type Life = (u64, std::ops::Range<u64>, Option<(u64, u64)>);

    fn list(lives: &[Life]) -> HashChain {
        let mut list = HashChain::new();
        for (life, numbers, behind) in lives {
            let mut before = behind
                .map(|entry| format!("{:032x}", list[&entry].own))
                .unwrap_or_default();
            for number in numbers.clone() {
                let content = to_json(&entry(*life, number, before));
                before = hash(&content);
                list.insert(
                    (*life, number),
                    HashLink::new(&from_json(Some(&content)).expect("an entry"), &content),
                );
            }
        }

        list
    }

    fn entry(life: u64, number: u64, before: String) -> AuditEntry {
        let (who, what) = ("a".into(), "POST /v1/leave".into());
        AuditEntry {
            life,
            number,
            before,
            when: number,
            who,
            from: None,
            what,
            created: None,
            changed: None,
            status: 202,
        }
    }

    #[test]
    fn a_changed_or_missing_entry_is_detected() {
        let mut list = list(&[(1, 4..8, None)]);
        assert!(is_unbroken(&list));

        let mut incomplete = list.clone();
        incomplete.remove(&(1, 5));
        assert!(!is_unbroken(&incomplete));

        let before = format!("{:032x}", list[&(1, 5)].own);
        let same = entry(1, 6, before.clone());
        assert_eq!(
            list.insert((1, 6), HashLink::new(&same, &to_json(&same))),
            Some(HashLink::new(&same, &to_json(&same)))
        );

        let changed = AuditEntry {
            status: 200,
            ..same
        };
        list.insert((1, 6), HashLink::new(&changed, &to_json(&changed)));
        assert!(!is_unbroken(&list));
    }

    #[test]
    fn a_node_that_has_lost_its_disk_or_was_restored_overwrites_no_entry() {
        let whole = list(&[
            (1, 1..4, None),
            (2, 4..6, Some((1, 3))),
            (3, 3..5, Some((1, 2))),
            (4, 1..3, None),
        ]);
        assert_eq!((whole.len(), is_unbroken(&whole)), (9, true));

        let mut incomplete = whole;
        incomplete.remove(&(1, 3));
        assert!(
            !is_unbroken(&incomplete),
            "the first entry after the restart is linked to it"
        );
    }
}
