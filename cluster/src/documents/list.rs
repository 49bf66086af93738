//! The version of every document at one time. It is stored in parts, so that a change writes one part and not the whole list.

use super::{BlobId, Head, blob::to_json};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

const PARTS: u8 = 64;

/// The content of each document that exists. Equal contents are equal configurations.
pub type Contents = BTreeMap<Arc<str>, BlobId>;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DocumentList(pub BTreeMap<Arc<str>, ListEntry>);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ListEntry {
    /// `None` if the only changes of the document are set aside.
    pub served: Option<ServedVersion>,
    /// For each node, the stamp of its latest change of the document that has been decided on.
    pub known: BTreeMap<Arc<str>, u64>,
    /// A later revision that does not fit the other documents, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aside: Option<(BlobId, String)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServedVersion {
    pub revision: BlobId,
    /// `None` if the revision has removed the document.
    pub content: Option<BlobId>,
    pub stamp: u64,
    pub node: Arc<str>,
}

impl DocumentList {
    pub fn contents(&self) -> Contents {
        self.0.iter().filter_map(|(name, entry)| Some((name.clone(), entry.served.as_ref()?.content?))).collect()
    }

    pub fn version(&self, document: &str) -> Option<&ServedVersion> {
        self.0.get(document)?.served.as_ref()
    }

    /// Makes a change the version of its document.
    pub fn serve(&mut self, head: &Head) {
        let (id, revision) = (head.id, &head.revision);
        let entry = self.note(head);
        entry.served = Some(ServedVersion { revision: id, content: revision.content, stamp: revision.stamp, node: revision.node.clone() });
        entry.aside = None;
    }

    /// Notes that a change has been decided on, with all that its author knew of the document.
    pub(super) fn note(&mut self, head: &Head) -> &mut ListEntry {
        let revision = &head.revision;
        let entry = self.0.entry(revision.document.clone()).or_default();
        for (node, stamp) in revision.knew.iter().chain([(&revision.node, &revision.stamp)]) {
            let known = entry.known.entry(node.clone()).or_default();
            *known = (*known).max(*stamp);
        }
        entry
    }

    pub fn knows(&self, document: &str, node: &str, stamp: u64) -> bool {
        self.0.get(document).and_then(|entry| entry.known.get(node)).is_some_and(|known| *known >= stamp)
    }

    /// Returns the hash of the list, and its blobs.
    pub fn encode(&self) -> (BlobId, Vec<(BlobId, Bytes)>) {
        let mut parts: BTreeMap<u8, BTreeMap<&str, &ListEntry>> = BTreeMap::new();
        for (name, entry) in &self.0 {
            parts.entry(BlobId::of(name.as_bytes()).0[0] % PARTS).or_default().insert(name, entry);
        }
        let mut blobs: Vec<(BlobId, Bytes)> = parts.values().map(to_json).map(|part| (BlobId::of(&part), part)).collect();
        let index = to_json(&blobs.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        let id = BlobId::of(&index);
        blobs.push((id, index));
        (id, blobs)
    }

    /// The parts that the blob of a list names.
    pub(super) fn parts(index: &[u8]) -> Option<Vec<BlobId>> {
        serde_json::from_slice(index).ok().filter(|parts: &Vec<BlobId>| parts.len() <= PARTS.into())
    }

    /// `None` if a blob is missing or invalid.
    pub(super) fn decode<'b>(id: BlobId, blob: impl Fn(BlobId) -> Option<&'b Bytes>) -> Option<Self> {
        let mut list = Self::default();
        for part in Self::parts(blob(id)?)? {
            list.0.extend(serde_json::from_slice::<BTreeMap<Arc<str>, ListEntry>>(blob(part)?).ok()?);
        }
        Some(list)
    }
}
