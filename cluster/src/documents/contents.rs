//! Maps each existing configuration document to the hash of its content. Copies of the map share
//! their shards, so copying and comparing are cheap even with thousands of documents.

use super::{
    BlobId,
    by_document::{PARTS, part_of},
};
use std::{collections::BTreeMap, sync::Arc};

type Bucket = Arc<BTreeMap<Arc<str>, BlobId>>;

/// The content hash of each configuration document. Equal values mean equal configurations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contents(Box<[Bucket]>);

impl Default for Contents {
    fn default() -> Self {
        let empty = Arc::new(BTreeMap::new());
        Self(vec![empty; PARTS].into())
    }
}

impl Contents {
    pub fn get(&self, document: &str) -> Option<&BlobId> {
        self.0[part_of(document)].get(document)
    }

    pub fn contains_key(&self, document: &str) -> bool {
        self.get(document).is_some()
    }

    /// Sets the content hash of a document. `None` removes the document.
    pub fn set(&mut self, document: &Arc<str>, content: Option<BlobId>) {
        if self.get(document) == content.as_ref() {
            return;
        }

        let part = Arc::make_mut(&mut self.0[part_of(document)]);
        match content {
            Some(content) => part.insert(document.clone(), content),
            None => part.remove(document),
        };
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|part| part.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the names of all documents, sorted.
    pub fn names(&self) -> Vec<&Arc<str>> {
        let mut names: Vec<_> = self.0.iter().flat_map(|part| part.keys()).collect();
        names.sort();
        names
    }

    /// Returns the configuration documents that differ from `before`, sorted by name, each with its
    /// content hash, or `None` if it was removed.
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> Vec<(&'a Arc<str>, Option<BlobId>)> {
        let mut changes = Vec::new();
        for (now, before) in self
            .0
            .iter()
            .zip(&before.0)
            .filter(|(now, before)| !Arc::ptr_eq(now, before))
        {
            changes.extend(
                now.iter()
                    .filter(|(name, id)| before.get(*name) != Some(id))
                    .map(|(name, id)| (name, Some(*id))),
            );
            changes.extend(
                before
                    .keys()
                    .filter(|name| !now.contains_key(*name))
                    .map(|name| (name, None)),
            );
        }

        changes.sort();
        changes
    }
}

impl FromIterator<(Arc<str>, BlobId)> for Contents {
    fn from_iter<I: IntoIterator<Item = (Arc<str>, BlobId)>>(all: I) -> Self {
        let mut contents = Self::default();
        for (document, content) in all {
            Arc::make_mut(&mut contents.0[part_of(&document)]).insert(document, content);
        }
        contents
    }
}
