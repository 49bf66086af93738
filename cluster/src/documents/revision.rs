//! One revision of a configuration document, and the replicated record that announces it to other
//! nodes.

use super::{BlobId, blob::to_json};
use crate::replica::{Record, RecordEdit, RecordId, RecordKind};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The number of the only field group in a [`ChangeRecord`], the replicated record of a
/// configuration change.
const CHANGE_GROUP: u32 = 1;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DocumentRevision {
    pub document: Arc<str>,
    /// The node on which this revision of the configuration document was made.
    pub node: Arc<str>,
    /// The revision's hybrid logical clock time, later than every change that its node knew.
    pub stamp: u64,
    /// When the revision was made, by its node's wall clock, in milliseconds since 1970.
    pub at_ms: u64,
    pub author: Arc<str>,
    pub message: String,
    /// The hash of the document's new content. `None` removes the document.
    pub content: Option<BlobId>,
    /// The revision of this document that was served before.
    pub parent: Option<BlobId>,
    /// The conflicts that this revision resolves: revisions of the same configuration document that
    /// were not served, and that the author could see.
    pub settles: Vec<BlobId>,
    /// For each node, the timestamp of its latest change to this document that was known when this
    /// revision was made.
    pub knew: BTreeMap<Arc<str>, u64>,
    /// The hash of the list of configuration document versions that was served before this
    /// revision. The revision was validated together with the other documents in that list.
    pub list: BlobId,
    /// The routes of this configuration document that had access restrictions, as the revision's
    /// author saw them.
    pub protected: Vec<Arc<str>>,
    /// The ids of the routes that had access restrictions and that this change opens to every
    /// caller. The author has explicitly allowed that.
    pub opened: Vec<Arc<str>>,
    /// The patterns of the document names that the author was allowed to change. The list is empty
    /// if the author was not restricted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confinement: Vec<Arc<str>>,
    /// The [`ChangeSet`](super::ChangeSet) that this revision belongs to, if several configuration
    /// documents were changed atomically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set: Option<BlobId>,
}

/// A revision of a configuration document, with the hash that identifies it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Head {
    pub id: BlobId,
    pub revision: DocumentRevision,
}

/// A replicated record that names the latest revision that one node has made of one configuration
/// document.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeRecord {
    pub document: Arc<str>,
    pub node: Arc<str>,
    pub stamp: u64,
    pub revision: BlobId,
}

impl DocumentRevision {
    pub fn encode(&self) -> Bytes {
        to_json(self)
    }

    /// Returns the revisions of the configuration document that this one replaces: the one served
    /// before it, and the conflicts that it resolves.
    pub fn predecessors(&self) -> impl Iterator<Item = BlobId> {
        self.parent.into_iter().chain(self.settles.iter().copied())
    }
}

impl Head {
    /// Returns the sort key that decides between concurrent changes, alike on all nodes.
    pub fn order(&self) -> (u64, &Arc<str>, BlobId) {
        (self.revision.stamp, &self.revision.node, self.id)
    }

    /// Whether the author of this revision knew `other`, another revision of the same configuration
    /// document, so that the two are not concurrent.
    pub fn knew(&self, other: &Self) -> bool {
        self.revision
            .knew
            .get(&other.revision.node)
            .is_some_and(|known| *known >= other.revision.stamp)
    }

    pub fn record(&self) -> ChangeRecord {
        let DocumentRevision {
            document,
            node,
            stamp,
            ..
        } = &self.revision;

        ChangeRecord {
            document: document.clone(),
            node: node.clone(),
            stamp: *stamp,
            revision: self.id,
        }
    }
}

impl ChangeRecord {
    /// Decodes the replicated record that announces a configuration document's revision. Returns
    /// `None` for a record of another kind, or an invalid one.
    pub fn from_record(record: &Record) -> Option<Self> {
        if record.kind != RecordKind::DOCUMENT {
            return None;
        }

        let content = record.content(CHANGE_GROUP)?;
        serde_json::from_slice(content)
            .ok()
            .filter(|change: &Self| change.id() == record.id)
    }

    pub fn id(&self) -> RecordId {
        RecordId::from_name(
            RecordKind::DOCUMENT,
            format!("{}\n{}", self.document, self.node).as_bytes(),
        )
    }

    pub fn edit(&self, author: Arc<str>) -> RecordEdit {
        RecordEdit {
            id: self.id(),
            kind: RecordKind::DOCUMENT,
            author,
            groups: vec![(CHANGE_GROUP, to_json(self))],
            end: false,
        }
    }
}
