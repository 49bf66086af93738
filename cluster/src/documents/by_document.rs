//! A map keyed by document name, split into copy-on-write shards. A change copies one shard, and a
//! comparison of two maps skips the shards that they share.

use super::BlobId;
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

/// The number of shards of a map keyed by configuration document. Document lists are stored in
/// these shards, so neither this nor [`part_of`] may change.
pub(super) const PARTS: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct ByDocument<V>(pub(super) Box<[Arc<Part<V>>]>);

#[derive(Clone, Debug)]
pub(super) struct Part<V> {
    pub(super) entries: BTreeMap<Arc<str>, V>,
    /// The serialised form of this shard's entries and its hash, cached once it has been encoded or
    /// read.
    pub(super) blob: OnceLock<(BlobId, Bytes)>,
}

pub(super) fn part_of(document: &str) -> usize {
    usize::from(BlobId::from_bytes(document.as_bytes()).0[0]) % PARTS
}

impl<V> Default for ByDocument<V> {
    fn default() -> Self {
        let empty = Arc::new(Part {
            entries: BTreeMap::new(),
            blob: OnceLock::new(),
        });
        Self(vec![empty; PARTS].into())
    }
}

impl<V: Clone + Default> ByDocument<V> {
    pub(super) fn get(&self, document: &str) -> Option<&V> {
        self.0[part_of(document)].entries.get(document)
    }

    pub(super) fn get_or_add(&mut self, document: &Arc<str>) -> &mut V {
        let part = Arc::make_mut(&mut self.0[part_of(document)]);
        part.blob.take();
        part.entries.entry(document.clone()).or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|part| part.entries.len()).sum()
    }

    /// Iterates over the documents' entries, in an order that is the same on every node but not
    /// alphabetical.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &V)> {
        self.0.iter().flat_map(|part| &part.entries)
    }

    /// Iterates over the documents' entries, each with the same document's entry in `other`,
    /// without a lookup for each.
    pub(super) fn beside<'a, W>(
        &'a self,
        other: &'a ByDocument<W>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a V, Option<&'a W>)> {
        self.0
            .iter()
            .zip(&other.0)
            .flat_map(|(own, other)| own.beside(other))
    }
}

impl<V> Part<V> {
    pub(super) fn beside<'a, W>(
        &'a self,
        other: &'a Part<W>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a V, Option<&'a W>)> {
        let mut others = other.entries.iter().peekable();
        self.entries.iter().map(move |(name, value)| {
            while others.next_if(|(other, _)| *other < name).is_some() {}
            (
                name,
                value,
                others
                    .next_if(|(other, _)| *other == name)
                    .map(|(_, value)| value),
            )
        })
    }
}
