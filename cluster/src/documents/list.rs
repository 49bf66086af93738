//! A snapshot of the versions of all configuration documents. It is stored in shards, so that a
//! change rewrites only one shard.

use super::{
    BlobId, Contents, DocumentRevision, Head,
    blob::to_json,
    by_document::{ByDocument, PARTS, Part, part_of},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

#[derive(Clone, Debug, Default)]
pub struct DocumentList(pub(super) ByDocument<ListEntry>);

pub(super) type ListPart = Part<ListEntry>;

impl PartialEq for DocumentList {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().eq(other.0.iter())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ListEntry {
    /// The served version of the configuration document; `None` if all its revisions were set aside
    /// because they conflict with other changes.
    pub served: Option<ServedVersion>,
    /// For each node, the timestamp of its latest change to the document that this list has taken
    /// into account, whether served or not.
    pub known: BTreeMap<Arc<str>, u64>,
    /// A later revision of the document that is not served because it conflicts with other
    /// documents, and the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aside: Option<(BlobId, String)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServedVersion {
    pub revision: BlobId,
    /// The hash of the document's content; `None` if the revision has removed the document.
    pub content: Option<BlobId>,
    pub stamp: u64,
    pub node: Arc<str>,
    /// The hash of the [`ChangeSet`](super::ChangeSet) that the revision belongs to, if several
    /// configuration documents were changed atomically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set: Option<BlobId>,
}

impl ListEntry {
    pub(super) fn knows(&self, node: &str, stamp: u64) -> bool {
        self.known.get(node).is_some_and(|known| *known >= stamp)
    }
}

impl ListPart {
    /// Decodes a blob as a part of a document list. Returns `None` if it is not one.
    pub(super) fn decode(id: BlobId, blob: &Bytes) -> Option<Self> {
        let entries: BTreeMap<Arc<str>, ListEntry> = serde_json::from_slice(blob).ok()?;
        let part = part_of(entries.keys().next()?);
        entries
            .keys()
            .all(|name| part_of(name) == part)
            .then(|| Self {
                entries,
                blob: (id, blob.clone()).into(),
            })
    }

    pub(super) fn encode(&self) -> &(BlobId, Bytes) {
        self.blob.get_or_init(|| {
            let bytes = to_json(&self.entries);
            (BlobId::from_bytes(&bytes), bytes)
        })
    }

    pub(super) fn contents(&self) -> impl Iterator<Item = (&Arc<str>, BlobId)> {
        self.entries
            .iter()
            .filter_map(|(name, entry)| Some((name, entry.served.as_ref()?.content?)))
    }
}

impl DocumentList {
    /// Returns the number of configuration documents in the list, including removed ones.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn has(&self, document: &str) -> bool {
        self.0.get(document).is_some()
    }

    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.iter().map(|(name, _)| name)
    }

    /// Returns the configuration documents of this list that have another version in `other`, each
    /// with both versions.
    pub fn differing<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a Arc<str>, [Option<&'a ServedVersion>; 2])> {
        let parts = self
            .0
            .0
            .iter()
            .zip(&other.0.0)
            .filter(|(own, other)| !Arc::ptr_eq(own, other));

        let versions = |(name, own, other): (_, &'a ListEntry, Option<&'a ListEntry>)| {
            (
                name,
                [
                    own.served.as_ref(),
                    other.and_then(|other| other.served.as_ref()),
                ],
            )
        };

        parts
            .flat_map(|(own, other)| own.beside(other))
            .map(versions)
            .filter(|(_, [own, other])| own != other)
    }

    /// Returns the same as [`DocumentList::contents`], but cheaply, by updating the `contents` of
    /// the similar list `before`.
    pub fn contents_after(&self, before: &Self, contents: &Contents) -> Contents {
        let mut contents = contents.clone();
        for (name, [_, own]) in before.differing(self) {
            contents.set(name, own.and_then(|own| own.content));
        }

        for (name, [own, _]) in self.differing(before) {
            contents.set(name, own.and_then(|own| own.content));
        }
        contents
    }

    pub fn contents(&self) -> Contents {
        self.0
            .0
            .iter()
            .flat_map(|part| part.contents())
            .map(|(name, content)| (name.clone(), content))
            .collect()
    }

    pub fn version(&self, document: &str) -> Option<&ServedVersion> {
        self.0.get(document)?.served.as_ref()
    }

    /// Makes the revision `head` the served version of its configuration document.
    pub fn serve(&mut self, head: &Head) {
        let DocumentRevision {
            content,
            stamp,
            ref node,
            set,
            ..
        } = head.revision;

        let entry = self.note(head);
        entry.served = Some(ServedVersion {
            revision: head.id,
            content,
            stamp,
            node: node.clone(),
            set,
        });

        entry.aside = None;
    }

    /// Records in a configuration document's entry that this list has taken into account the
    /// revision `head`, and all revisions that its author knew. Returns the entry.
    pub(super) fn note(&mut self, head: &Head) -> &mut ListEntry {
        let revision = &head.revision;
        let entry = self.0.get_or_add(&revision.document);
        for (node, stamp) in revision
            .knew
            .iter()
            .chain([(&revision.node, &revision.stamp)])
        {
            let known = entry.known.entry(node.clone()).or_default();
            *known = (*known).max(*stamp);
        }

        entry
    }

    pub fn knows(&self, document: &str, node: &str, stamp: u64) -> bool {
        self.0
            .get(document)
            .is_some_and(|entry| entry.knows(node, stamp))
    }

    /// Serialises the index of this configuration document list, which holds the hashes of its
    /// shards. Returns the index's hash and bytes.
    pub fn encode(&self) -> (BlobId, Bytes) {
        let index = to_json(
            &self
                .filled_parts()
                .map(|part| part.encode().0)
                .collect::<Vec<_>>(),
        );
        (BlobId::from_bytes(&index), index)
    }

    pub(super) fn filled_parts(&self) -> impl Iterator<Item = &Arc<ListPart>> {
        self.0.0.iter().filter(|part| !part.entries.is_empty())
    }

    /// Parses the index blob of a configuration document list into the hashes of the list's shards.
    pub(super) fn parts(index: &[u8]) -> Option<Vec<BlobId>> {
        serde_json::from_slice(index)
            .ok()
            .filter(|parts: &Vec<BlobId>| parts.len() <= PARTS)
    }

    /// Assembles a document list from its parts. Returns `None` if a part is missing or invalid.
    pub(super) fn from_parts<'p>(
        parts: impl Iterator<Item = Option<&'p Arc<ListPart>>>,
    ) -> Option<Self> {
        let mut list = Self::default();
        for part in parts {
            let part = part?;
            list.0.0[part_of(part.entries.keys().next()?)] = part.clone();
        }
        Some(list)
    }
}
