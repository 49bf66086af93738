//! Replicated records, such as clients and API keys. Every node holds all of them, and any node may
//! change them without coordination.
//!
//! Each record contains the author, content and time of its changes. Merging two versions of a
//! record gives the same result on every node and in every order (`replica/record.rs`). A change is
//! sent to all linked peers. Nodes that missed it find the difference by comparing a hash tree
//! (`replica/digest.rs`): first the root, then branches, then leaves, and finally the records of
//! leaves that differ.
//!
//! A record is never removed just because another node lacks it, so a node without data cannot
//! erase the data of others. Records are removed by their age (`replica/retention.rs`). This module
//! also limits the number of records, to `RECORDS_MAX`.

mod compressed_records;
mod digest;
mod record;
mod retention;
#[cfg(test)]
mod tests;

pub use digest::BRANCHES;
pub use record::{
    API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, FILE_TERMS_GROUP, HOLD_GROUP, LostEdit, OPERATOR_ENV,
    OPERATOR_TERMS_GROUP, Record, RecordEnd, RecordGroup, RecordId, RecordKind,
};
pub use retention::{
    CLOCK_TRUSTED_AFTER, ENDED_KEPT_FOR, ENDED_SHOWN_FOR, OldRevocation, SteadyClock, hour_of,
};

use crate::hybrid_clock::Hlc;
use bytes::Bytes;
use compressed_records::CompressedRecords;
use digest::{LEAVES, RecordDigest, leaf_of};
use proto::records;
use retention::{DAY, Retention};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The maximum number of replicated records, such as clients and API keys, that a node holds.
pub const RECORDS_MAX: usize = 1_000_000;

/// The maximum total length of encoded records. Audit records may take half of it, so that there is
/// always room for the changes that they describe.
const BYTES_MAX: usize = 256 << 20;

/// The total size in bytes that all replicated records may reach by changes to existing ones. It is
/// above `BYTES_MAX`, so that records can still be changed when there is no room for new ones.
const GROWN_MAX: usize = BYTES_MAX / 4 * 5;

/// How full the replica may be, as [`Replica::fill`], for a new revocation or ACME record.
const FILL_FOR_REVOCATIONS: f64 = 1.75;
/// The same for a signing or lookup key, an operator's token, and any record that another node has
/// had room for.
const FILL_MAX: f64 = 2.0;

/// The maximum total size in bytes of the records in one leaf of the hash tree. Random ids never
/// reach it: if a million records take all the room, a leaf has a sixteenth of this.
const LEAF_MAX: usize = 1 << 20;

/// The maximum number of lost edits (record edits overwritten by concurrent ones), of which the
/// latest are kept, and (next constant) how long they are kept.
pub const LOST_MAX: usize = 1_000;
const LOST_KEPT: Duration = DAY.saturating_mul(30);

#[derive(Debug, Default)]
pub struct Replica {
    held: CompressedRecords,
    /// The total size in bytes of all encoded replicated records, and (next field) of the audit
    /// records among them.
    bytes: usize,
    audit_bytes: usize,
    retention: Retention,
    digest: RecordDigest,
    lost: BTreeMap<(Hlc, RecordId, u32), LostEdit>,
}

/// The result of merging a record into the replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeResult {
    /// The replicated record as this node holds it after the merge.
    pub record: Record,
    /// Whether the merge has changed the record that this node holds.
    pub changed: bool,
    /// Whether the merged record differs from the version that the sender sent, so that the sender
    /// needs an update.
    pub is_sender_behind: bool,
    pub lost: Vec<LostEdit>,
    /// Earlier lost edits (record edits overwritten by concurrent ones) that were dropped from
    /// their list to make room.
    pub forgotten: Vec<LostEdit>,
}

/// Why a new or changed replicated record is not accepted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RecordRefusal {
    TooLong,
    /// The replicated record's timestamp is more than a day in the future.
    Ahead,
    /// A replicated record of another kind has the same id.
    Kind,
    /// There is no room for more replicated records.
    Full,
}

impl fmt::Display for RecordRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooLong => "the record exceeds the maximum record size",
            Self::Ahead => "the record's timestamp is more than a day in the future",
            Self::Kind => "the record's ID is already used by a different kind of record",
            Self::Full => "the store for replicated records (such as clients and API keys) is full",
        })
    }
}

/// A request to create, change or end (delete) a replicated record, with its author and the new
/// content.
#[derive(Clone, Debug)]
pub struct RecordEdit {
    pub id: RecordId,
    pub kind: RecordKind,
    pub author: Arc<str>,
    pub groups: Vec<(u32, Bytes)>,
    /// Whether to end the record, which permanently marks it as deleted.
    pub end: bool,
}

impl Replica {
    pub fn len(&self) -> usize {
        self.held.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the fraction of the capacity for replicated records that is in use, from 0 to 1, or
    /// more if the reserve is in use.
    pub fn fill(&self) -> f64 {
        (self.len() as f64 / RECORDS_MAX as f64).max(self.bytes as f64 / BYTES_MAX as f64)
    }

    pub fn get(&self, id: RecordId) -> Option<Record> {
        Record::decode(&self.held.get(id)?)
    }

    pub fn iter(&self) -> impl Iterator<Item = Record> {
        self.iter_after(None)
    }

    /// Iterates in order over the replicated records whose ids are higher than `id`.
    pub fn iter_after(&self, id: Option<RecordId>) -> impl Iterator<Item = Record> {
        let leaves = id.map_or(0, leaf_of)..LEAVES as u16;
        let behind = self
            .held
            .leaves(leaves)
            .filter(move |(held, _)| id.is_none_or(|id| *held > id));
        behind.filter_map(|(_, written)| Record::decode(&written))
    }

    /// Returns the edited record, without storing it: that is done by [`Replica::merge`].
    pub fn prepare_edit(
        &self,
        edit: RecordEdit,
        origin: &Arc<str>,
        wall: SystemTime,
    ) -> Result<Record, RecordRefusal> {
        let before = self.get(edit.id);
        let mut record = before.unwrap_or_else(|| Record {
            id: edit.id,
            kind: edit.kind,
            groups: BTreeMap::new(),
            end: None,
        });

        for (number, content) in edit.groups {
            let (origin, author) = (origin.clone(), edit.author.clone());
            let next = match record.groups.get(&number) {
                Some(before) if before.content == content => continue,
                Some(before) => before.followed_by(content, origin, author, wall),
                None => RecordGroup {
                    stamp: Hlc::at(wall),
                    origin,
                    author,
                    before: Vec::new(),
                    content,
                },
            };

            record.groups.insert(number, next);
        }

        if edit.end && record.end.is_none() {
            // A record with a stamp far in the future can still be ended, because an end counts
            // whatever its stamp is.
            let before = Some(record.stamp()).filter(|before| !before.is_ahead(wall));
            record.end = Some(RecordEnd {
                stamp: Hlc::after(before, self.retention.time_of_end(wall)),
                origin: origin.clone(),
                author: edit.author,
            });
        }

        self.check(&record, self.fill_allowed(&record, wall), wall)?;

        // Ending a record is possible without room. Records that other nodes have changed are
        // accepted, too.
        let grows = record.end.is_none()
            && self
                .held
                .get(edit.id)
                .is_some_and(|before| record.encode().len() > before.len());

        if grows && self.bytes >= GROWN_MAX {
            Err(RecordRefusal::Full)
        } else {
            Ok(record)
        }
    }

    /// Returns how full the replica may be when this node creates the record.
    fn fill_allowed(&self, record: &Record, wall: SystemTime) -> f64 {
        match record.kind {
            RecordKind::SIGNING_KEY | RecordKind::LOOKUP_KEY => FILL_MAX,
            RecordKind::API_KEY if self.fill() >= 1.0 && record.is_of_operator() => FILL_MAX,
            // One entry a day shows that time passes, without which nothing expires.
            RecordKind::AUDIT if self.latest_change().wall_time() + DAY <= wall => FILL_MAX,
            RecordKind::REVOKED_TOKEN | RecordKind::ACME => FILL_FOR_REVOCATIONS,
            _ if record.end.is_some() => FILL_FOR_REVOCATIONS,
            _ => 1.0,
        }
    }

    fn check(
        &self,
        record: &Record,
        fill_allowed: f64,
        wall: SystemTime,
    ) -> Result<(), RecordRefusal> {
        if record.end.is_none() && record.stamp().is_ahead(wall) {
            return Err(RecordRefusal::Ahead);
        }

        let length = record.encode().len();
        if length > records::BYTES_MAX || record.groups.len() > records::GROUPS_MAX {
            return Err(RecordRefusal::TooLong);
        }
        if self.held.get(record.id).is_some() {
            return Ok(());
        }

        let audit_is_full = record.kind == RecordKind::AUDIT && self.audit_bytes >= BYTES_MAX / 2;
        let leaf = self.held.length(leaf_of(record.id)) >= LEAF_MAX;
        if self.fill() >= fill_allowed || audit_is_full || leaf {
            Err(RecordRefusal::Full)
        } else {
            Ok(())
        }
    }

    /// Merges a record from this node or another one.
    pub fn merge(
        &mut self,
        mut theirs: Record,
        wall: SystemTime,
    ) -> Result<MergeResult, RecordRefusal> {
        // A revocation counts whatever the clock of its node said. The earlier stamp then replaces
        // the wrong one everywhere.
        let now = self.retention.time_of_end(wall);
        let is_restamped = theirs
            .end
            .as_mut()
            .filter(|end| end.stamp.is_ahead(now))
            .map(|end| end.stamp = Hlc::at(now))
            .is_some();
        self.held.open(leaf_of(theirs.id));
        self.check(&theirs, FILL_MAX, wall)?;

        let ours = self.get(theirs.id);
        let (mut record, lost) = match &ours {
            Some(ours) if ours.kind != theirs.kind => return Err(RecordRefusal::Kind),
            Some(ours) => ours.merge(&theirs),
            None if self.retention.is_removed(&theirs, wall) => {
                return Ok(MergeResult {
                    record: theirs,
                    changed: false,
                    is_sender_behind: false,
                    lost: Vec::new(),
                    forgotten: Vec::new(),
                });
            }
            None => (theirs.clone(), Vec::new()),
        };

        let over = record.end.is_some();

        // Both records were within the limits, but the merged one may exceed them.
        if ours.is_some()
            && (record.groups.len() > records::GROUPS_MAX
                || record.encode().len() > records::BYTES_MAX)
        {
            if !over {
                return Err(RecordRefusal::TooLong);
            }
            record.groups.clear();
        }

        // Nothing but the end matters of an ended record.
        let same = |other: &Record| {
            if over {
                other.end == record.end
            } else {
                *other == record
            }
        };

        let (changed, is_sender_behind) = (
            !ours.as_ref().is_some_and(same),
            is_restamped || !same(&theirs),
        );
        let lost = if over { Vec::new() } else { lost };
        if changed {
            self.put(&record);
        }

        let forgotten = lost
            .iter()
            .filter_map(|lost| self.keep_lost(lost.clone(), wall))
            .collect();

        Ok(MergeResult {
            record,
            changed,
            is_sender_behind,
            lost,
            forgotten,
        })
    }

    /// Adds a replicated record that was read from this node's own disk, without checking whether
    /// its timestamp is in the future.
    pub fn load(&mut self, record: &Record) {
        self.put(record);
    }

    fn put(&mut self, record: &Record) {
        let written = record.encode();
        self.retention.note(record);
        self.digest.add(record.id, record.version());
        self.count(record.kind, |bytes| bytes + written.len());
        let before = self.held.insert(record.id, written);
        self.discount(record, before);
    }

    fn remove(&mut self, record: &Record) {
        let before = self.held.remove(record.id);
        self.discount(record, before);
    }

    fn discount(&mut self, record: &Record, before: Option<Bytes>) {
        if let Some(before) = before {
            self.digest.take(record.id, version(&before));
            self.count(record.kind, |bytes| bytes.saturating_sub(before.len()));
        }
    }

    fn count(&mut self, kind: RecordKind, count: impl Fn(usize) -> usize) {
        self.bytes = count(self.bytes);
        if kind == RecordKind::AUDIT {
            self.audit_bytes = count(self.audit_bytes);
        }
    }

    /// Returns the edits of replicated records that were overwritten by concurrent ones, oldest
    /// first.
    pub fn lost(&self) -> impl Iterator<Item = &LostEdit> {
        self.lost.values()
    }

    /// Remembers a record edit that a concurrent one has overwritten. Returns the edit that is
    /// dropped, if any: the oldest one if the list is full, or `lost` itself if it is too old.
    pub fn keep_lost(&mut self, lost: LostEdit, wall: SystemTime) -> Option<LostEdit> {
        if lost.group.stamp.wall_time() + LOST_KEPT <= wall {
            return Some(lost);
        }

        self.lost
            .insert((lost.group.stamp, lost.id, lost.number), lost);
        if self.lost.len() > LOST_MAX {
            self.lost.pop_first().map(|(_, lost)| lost)
        } else {
            None
        }
    }

    /// Whether this node has the record `id` in its version at `stamp` or a later one, or has it as
    /// ended (deleted).
    pub fn knows(&self, id: RecordId, stamp: Hlc) -> bool {
        self.get(id)
            .is_some_and(|record| record.end.is_some() || record.stamp() >= stamp)
    }

    /// Returns the root hash sum of all records. It is equal on two nodes with the same records.
    pub fn root(&self) -> u128 {
        self.digest.root()
    }

    pub fn branches(&self) -> Vec<u128> {
        self.digest.branches()
    }

    pub fn leaves(&self, branch: u8) -> &[u128] {
        self.digest.leaves(branch)
    }

    /// Returns the id and the version hash of each record in one leaf of the hash tree.
    pub fn versions(&self, leaf: u16) -> Vec<(RecordId, u64)> {
        self.held
            .leaf(leaf)
            .into_iter()
            .map(|(id, written)| (id, version(&written) as u64))
            .collect()
    }

    /// Given the ids and version hashes of another node's replicated records, returns the ids of
    /// those that this node lacks or has in a different version.
    pub fn missing(&self, theirs: &[(RecordId, u64)]) -> Vec<RecordId> {
        let mut ours = self.held.reader();
        let mut known = |id: RecordId, version: u64| {
            ours.get(id)
                .is_some_and(|written| self::version(written) as u64 == version)
        };

        theirs
            .iter()
            .filter(|(id, version)| !known(*id, *version))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the records with these ids in encoded form. Unknown ids are skipped.
    pub fn encoded(
        &self,
        ids: impl IntoIterator<Item = RecordId>,
    ) -> impl Iterator<Item = (RecordId, Bytes)> {
        let mut held = self.held.reader();
        ids.into_iter()
            .filter_map(move |id| Some((id, held.get(id)?.clone())))
    }

    /// Encodes the records with these ids into one batch for a peer, as many as fit into
    /// `bytes_max`.
    pub fn batch(&self, ids: impl IntoIterator<Item = RecordId>, bytes_max: usize) -> Bytes {
        as_many_as_fit(self.encoded(ids).map(|(_, written)| written), bytes_max)
    }

    /// Encodes the records in these leaves of the hash tree into one batch for a peer, as many as
    /// fit into `bytes_max`.
    pub fn encode_leaves(&self, leaves: &BTreeSet<u16>, bytes_max: usize) -> Bytes {
        as_many_as_fit(
            leaves
                .iter()
                .flat_map(|leaf| self.held.leaf(*leaf))
                .map(|(_, written)| written),
            bytes_max,
        )
    }
}

/// A hash of the state of an encoded record.
fn version(written: &[u8]) -> u128 {
    Record::decode(written).map_or(0, |record| record.version())
}

fn as_many_as_fit(records: impl Iterator<Item = Bytes>, bytes_max: usize) -> Bytes {
    let mut room = bytes_max;
    let fits = |written: &Bytes| {
        let size = records::size_in_batch(written);
        let fits = size <= room;
        room = room.saturating_sub(if fits { size } else { room });
        fits
    };

    records::write_batch(&records.take_while(fits).collect::<Vec<_>>())
}

/// Returns the leaves of a branch of the hash tree whose sums differ between two replicas.
pub fn differing_leaves(branch: u8, ours: &[u128], theirs: &[u128]) -> Vec<u16> {
    let pairs = ours.iter().zip(theirs).enumerate();
    pairs
        .filter(|(_, (ours, theirs))| ours != theirs)
        .map(|(at, _)| u16::from(branch) * BRANCHES as u16 + at as u16)
        .collect()
}

/// Encodes records into as many batches as necessary.
pub fn batches(sent: &[Record], bytes_max: usize) -> Vec<Bytes> {
    let mut batches = Vec::new();
    let (mut batch, mut size) = (Vec::new(), 0);
    for written in sent.iter().map(Record::encode) {
        let next = records::size_in_batch(&written);
        if size + next > bytes_max && !batch.is_empty() {
            batches.push(records::write_batch(&std::mem::take(&mut batch)));
            size = 0;
        }

        size += next;
        batch.push(written);
    }

    if !batch.is_empty() {
        batches.push(records::write_batch(&batch));
    }

    batches
}

/// Decodes a batch of replicated records. Malformed records are `None`; decoding ends if the length
/// of one is invalid.
pub fn read_batch(batch: &[u8]) -> impl Iterator<Item = Option<Record>> {
    records::read_batch(batch).map(|record| record.ok().and_then(Record::from_proto))
}

/// Returns the leaf of the hash tree in which a record counts.
pub fn leaf(id: RecordId) -> u16 {
    leaf_of(id)
}
