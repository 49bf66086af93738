//! Passes a change of an imported key's old id on to its new id.
//!
//! After a rotation of the pepper by hand, an import gives a key a new id. On the other side of a
//! partition, an operator may still revoke or change the old one. The change keeps its timestamp,
//! so every node makes the same record of it, and it merges as if both ids were one.

use super::ReplicatedRecords;
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId},
    record_content::{API_KEY_TERMS_GROUP, ApiKeyTerms, from_json},
};
use cluster::replica::{Record, RecordKind};
use std::{collections::BTreeMap, sync::Arc};

/// How many new ids a change passes, one for each rotation during the partition.
const STEPS_MAX: usize = 8;

impl ReplicatedRecords {
    /// Returns the id that an import has given a key in place of this one.
    pub(super) fn new_id_of(&self, key: &ApiKey) -> Option<ApiKeyId> {
        if !key.has_new_id {
            return None;
        }

        // An earlier release leaves the name of the successor when it takes a rotation back.
        let id = ApiKeyId::parse(&self.proof_of(key)?.new_id?)?;
        let is_retired_for_this = |new: Arc<ApiKey>| {
            new.terms.is_retired_by_import() && !new.has_new_id && key.terms.retires.is_none()
        };

        (!self.keys.get(id).is_some_and(is_retired_for_this)).then_some(id)
    }

    /// Passes on the changes among these merged records, and returns the records that this changes.
    pub(super) fn pass_on_to_new_ids(&self, merged: &[Record]) -> Vec<Record> {
        let mut changed = Vec::new();
        let mut due: Vec<_> = merged.iter().filter_map(|it| self.for_new_id(it)).collect();

        for _ in 0..STEPS_MAX {
            if due.is_empty() {
                break;
            }

            let step = self.merge_own(&due);
            due = step.iter().filter_map(|it| self.for_new_id(it)).collect();
            changed.extend(step);
        }

        changed
    }

    /// Returns the part of a replaced record that an operator has changed, under the new id.
    fn for_new_id(&self, old: &Record) -> Option<Record> {
        if old.kind != RecordKind::API_KEY {
            return None;
        }

        let key = self.keys.get(ApiKeyId::from_record_id(old.id)?)?;
        let new_id = self.new_id_of(&key)?;
        let terms: ApiKeyTerms = from_json(old.content(API_KEY_TERMS_GROUP))?;
        if terms.dropped {
            return None;
        }

        let mut groups = BTreeMap::new();
        if !terms.is_retired_by_import() {
            let changed = old.groups.get(&API_KEY_TERMS_GROUP)?;
            groups.insert(API_KEY_TERMS_GROUP, changed.clone());
        }
        if groups.is_empty() && old.end.is_none() {
            return None;
        }

        Some(Record {
            id: new_id.record_id(),
            kind: RecordKind::API_KEY,
            groups,
            end: old.end.clone(),
        })
    }
}
