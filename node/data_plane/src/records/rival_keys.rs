//! Merges the two records that an imported key gets if two sides of a partition import it under
//! different peppers.
//!
//! They are known to be one key once it is used under the old pepper, which gives its hash under the
//! new one. That hash finds only the new record, so the old one hands over what an operator has done
//! to it. The changes are stamped right after the versions that they replace, so that all nodes make
//! the same records.

use super::{ReplicatedRecords, pepper_moves::with_content};
use actors::credentials::{
    api_keys::{ApiKey, ApiKeyId},
    record_content::{API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyTerms, to_json},
};
use cluster::replica::{Record, RecordKind};
use config::unix_millis;
use std::time::UNIX_EPOCH;

impl ReplicatedRecords {
    /// Merges the keys among these records that have met their other record only after a move.
    /// Returns the records that this changes.
    pub(super) fn merge_moved_rivals(&self, received: &[Record]) -> Vec<Record> {
        let mut merged = Vec::new();
        for record in received {
            if record.kind == RecordKind::API_KEY
                && let Some(id) = ApiKeyId::from_record_id(record.id)
                && let Some((old, new)) = self.keys.records_with_one_hash(id)
            {
                merged.extend(self.merged(&old, &new).unwrap_or_default());
            }
        }

        self.merge_own(&merged)
    }

    /// Returns the records after which `new` decides as both have done. `None` if one of them no
    /// longer counts.
    pub(super) fn merged(&self, old: &ApiKey, new: &ApiKey) -> Option<Vec<Record>> {
        let now = unix_millis(self.wall());
        let (of_old, of_new) = (old.precedence(now), new.precedence(now));
        if of_old.is_superseded() || of_new.is_superseded() {
            return None;
        }

        let record = |key: &ApiKey| self.with_replica(|replica| replica.get(key.id.record_id()));
        let (old_record, mut new_record) = (record(old)?, record(new)?);
        if old.is_ended() {
            new_record.end = old_record.end;
            return Some(vec![new_record]);
        }

        if of_old > of_new {
            let terms = to_json(&terms_to_hand_over(old, new));
            new_record = with_content(new_record, API_KEY_TERMS_GROUP, terms, UNIX_EPOCH);
        }

        let mut proof = self.proof_of(old)?;
        proof.new_id = Some(new.id.to_string().into());
        let terms = old.terms.retired_by_import(proof.made);
        let groups = [
            (API_KEY_PROOF_GROUP, to_json(&proof)),
            (API_KEY_TERMS_GROUP, to_json(&terms)),
        ];
        let retired = groups
            .into_iter()
            .fold(old_record, |record, (group, content)| {
                with_content(record, group, content, UNIX_EPOCH)
            });

        Some(vec![new_record, retired])
    }
}

/// The two sides may have given the key to different clients, of which only one is shut out.
fn terms_to_hand_over(old: &ApiKey, new: &ApiKey) -> ApiKeyTerms {
    let mut terms = ApiKeyTerms::clone(&old.terms);
    if old.client.is_shut_out() && !new.client.is_shut_out() {
        (terms.disabled, terms.missing) = (true, false);
    }

    terms
}
