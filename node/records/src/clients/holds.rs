//! Keeps the imported keys of a disabled client refused, whatever imports do on other nodes.

use super::{ChangeContext, end_of};
use crate::ReplicatedRecords;
use actors::credentials::record_content::{HOLD_GROUP, Hold, to_json};
use bytes::Bytes;
use cluster::replica::{Record, RecordEdit, RecordId};

/// Returns the edits of a client's imported keys for an operator who disables or enables it.
pub(super) fn follow_client(
    records: &ReplicatedRecords,
    (name, id): (&str, RecordId),
    is_disabled: bool,
    context: &ChangeContext<'_>,
) -> Vec<RecordEdit> {
    let mut edits = Vec::new();
    for key in records.keys.keys_of_client(name) {
        if !key.is_imported() || key.is_revoked() {
            continue;
        }
        let Some(record) = records.with_replica(|replica| replica.get(key.id.record_id())) else {
            continue;
        };

        // Only an operator's change of the key itself ends the hold of another client.
        let groups = match (Hold::from_record(&record).owner, is_disabled) {
            (None, true) => hold(Some(&record), id),
            (Some(owner), false) if *owner == id.to_string() => vec![release()],
            _ => continue,
        };
        edits.push(RecordEdit {
            groups,
            end: false,
            ..end_of(&record, context)
        });
    }

    edits
}

/// Returns the groups that tie a key to the client `owner`. `key` is `None` for a new one.
pub(super) fn hold(key: Option<&Record>, owner: RecordId) -> Vec<(u32, Bytes)> {
    // The first version of a group loses against any changed one, however much earlier that is.
    let is_first = key.is_none_or(|key| key.content(HOLD_GROUP).is_none());
    let owner = Some(owner.to_string().into());

    let mut groups = Vec::from_iter(is_first.then(release));
    groups.push((HOLD_GROUP, to_json(&Hold { owner })));
    groups
}

pub(super) fn release() -> (u32, Bytes) {
    (HOLD_GROUP, to_json(&Hold::default()))
}
