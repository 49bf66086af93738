//! Decides which version of each document is served. The result depends on the changes alone, not on the order in which they arrived.
//!
//! The latest change was checked with its list, so both together are a valid configuration. Changes that its author did not know are
//! added if they fit. The others are set aside, and stay so until their document is changed again.

use super::{BlobId, Contents, DocumentList, DocumentRevision, Head, ListEntry, ServedVersion, by_document::ByDocument};
use crate::{hybrid_clock::Hlc, planted};
use config::ColdSort as _;
use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

/// For each document, the latest change of each node.
#[derive(Clone, Default, Debug)]
pub struct Heads {
    /// Those of one document are sorted by their node.
    all: ByDocument<Vec<Arc<Head>>>,
    latest: Option<Arc<Head>>,
}

/// What follows from a set of changes.
#[derive(Clone, Default, Debug)]
pub struct Merged {
    pub heads: Heads,
    pub list: DocumentList,
}

/// A change that is neither served nor replaced by somebody who knew it.
#[derive(Clone, Debug)]
pub struct Conflict {
    pub change: Arc<Head>,
    pub reason: ConflictReason,
}

#[derive(Clone, Debug)]
pub enum ConflictReason {
    /// It does not fit changes of other documents that were made at the same time.
    SetAside(String),
    /// This change of the same document was made at the same time, and has the later stamp.
    Lost(Arc<Head>),
}

impl Heads {
    /// Returns whether the change is later than the one that its node had made before.
    pub fn insert(&mut self, head: Arc<Head>) -> bool {
        let is_new = !self.has(&head.revision.document, &head.revision.node, head.revision.stamp);
        if is_new {
            if self.latest.as_ref().is_none_or(|latest| head.order() > latest.order()) {
                self.latest = Some(head.clone());
            }
            let heads = self.all.get_or_add(&head.revision.document);
            heads.retain(|other| other.revision.node != head.revision.node);
            heads.reserve_exact(1);
            heads.insert(heads.partition_point(|other| other.revision.node < head.revision.node), head);
        }
        is_new
    }

    /// Whether this change or a later one of the same node is here.
    pub fn has(&self, document: &str, node: &str, stamp: u64) -> bool {
        self.of(document).any(|head| *head.revision.node == *node && head.revision.stamp >= stamp)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Head>> {
        self.all.iter().flat_map(|(_, heads)| heads)
    }

    pub fn of(&self, document: &str) -> impl Iterator<Item = &Arc<Head>> {
        self.all.get(document).into_iter().flatten()
    }

    pub fn documents(&self) -> impl Iterator<Item = &Arc<str>> {
        self.all.iter().map(|(document, _)| document)
    }

    pub fn latest(&self) -> Option<&Arc<Head>> {
        self.latest.as_ref()
    }

    /// The changes of a document that no other has replaced.
    fn open(&self, document: &str) -> impl Iterator<Item = &Arc<Head>> {
        self.of(document).filter(|head| !self.of(document).any(|other| other.knew(head)))
    }

    /// `list` is that of the latest change. `fits` gets what is served so far, the same with some changes, and those changes; it has to
    /// answer alike on all nodes.
    pub fn merge(self, mut list: DocumentList, mut fits: impl FnMut(&Contents, &Contents, &[Arc<Head>]) -> Result<(), String>) -> Merged {
        self.latest().into_iter().for_each(|latest| list.serve(latest));
        let is_unknown =
            |head: &Arc<Head>, entry: Option<&ListEntry>| entry.is_none_or(|it| !it.knows(&head.revision.node, head.revision.stamp));
        let undecided = self.all.beside(&list.0).filter(|(_, heads, entry)| heads.iter().any(|head| is_unknown(head, *entry)));
        let undecided: Vec<Arc<str>> = undecided.map(|(document, ..)| document.clone()).collect();
        let mut waiting: Vec<Arc<Head>> = undecided.iter().filter_map(|document| self.successor(document, &list).cloned()).collect();
        waiting.cold_sort_by(|a, b| a.order().cmp(&b.order()));
        let mut add = |list: &mut DocumentList, changes: &[Arc<Head>]| {
            let mut next = list.clone();
            changes.iter().for_each(|change| next.serve(change));
            if !planted("merge-unchecked") {
                fits(&list.contents(), &next.contents(), changes)?;
            }
            *list = next;
            Ok(())
        };
        if waiting.len() > 1 && add(&mut list, &waiting).is_ok() {
            waiting.clear();
        }
        // Each round but the last adds at least one.
        while !waiting.is_empty() {
            let before = waiting.len();
            waiting.retain(|change| {
                let added: Result<(), String> = add(&mut list, std::slice::from_ref(change));
                added.map_err(|why| list.note(change).aside = Some((change.id, why))).is_err()
            });
            if waiting.len() == before {
                break;
            }
        }
        for head in undecided.iter().flat_map(|document| self.of(document)) {
            list.note(head);
        }
        Merged { heads: self, list }
    }

    /// The change of a document that the list does not know and that is later than its version.
    fn successor(&self, document: &str, list: &DocumentList) -> Option<&Arc<Head>> {
        let served = list.version(document).map(|version| (version.stamp, &version.node, version.revision));
        let unknown = self.open(document).filter(|head| !list.knows(document, &head.revision.node, head.revision.stamp));
        unknown.max_by_key(|head| head.order()).filter(|head| Some(head.order()) > served)
    }
}

impl Merged {
    pub fn conflicts(&self) -> Vec<Conflict> {
        let is_served =
            |head: &Arc<Head>, entry: Option<&ListEntry>| entry.and_then(|it| it.served.as_ref()).is_some_and(|it| it.revision == head.id);
        let others = self.heads.all.beside(&self.list.0).filter(|(_, heads, entry)| !heads.iter().all(|head| is_served(head, *entry)));
        let mut conflicts: Vec<_> = others.flat_map(|(document, ..)| self.conflicts_of(document)).collect();
        conflicts.cold_sort_by(|a, b| a.change.revision.document.cmp(&b.change.revision.document));
        conflicts
    }

    /// Each document that exists with its version, and with the change that has made it if that is still the latest of its node.
    pub fn served(&self) -> impl Iterator<Item = (&Arc<str>, &ServedVersion, Option<&Arc<Head>>)> {
        self.list.0.beside(&self.heads.all).filter_map(|(document, entry, heads)| {
            let version = entry.served.as_ref().filter(|version| version.content.is_some())?;
            Some((document, version, heads.into_iter().flatten().find(|head| head.id == version.revision)))
        })
    }

    pub fn conflicts_of(&self, document: &str) -> Vec<Conflict> {
        let Some(entry) = self.list.0.get(document) else { return Vec::new() };
        let conflict = |change: &Arc<Head>| {
            let reason = match &entry.aside {
                Some((aside, why)) if *aside == change.id => ConflictReason::SetAside(why.clone()),
                // Without a later one, the list has a version whose record is still under way.
                _ => {
                    let later = self.heads.of(document).filter(|other| other.order() > change.order());
                    ConflictReason::Lost(later.max_by_key(|other| other.order())?.clone())
                }
            };
            Some(Conflict { change: change.clone(), reason })
        };
        // Nothing is lost of a change whose text somebody else has applied at the same time.
        let differs = |head: &&Arc<Head>| entry.served.as_ref().is_none_or(|served| served.content != head.revision.content);
        self.heads.open(document).filter(differs).filter_map(conflict).collect()
    }

    /// A change that follows all that are known, whatever the clock says. It has no content and no author yet. `list` is the hash of
    /// [`Merged::list`].
    pub fn next_revision(&self, document: &str, node: &Arc<str>, list: BlobId, wall: SystemTime) -> DocumentRevision {
        DocumentRevision {
            document: document.into(),
            node: node.clone(),
            stamp: Hlc::after(self.heads.latest().map(|latest| Hlc::from_bits(latest.revision.stamp)), wall).to_bits(),
            at_ms: wall.duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX)),
            author: "".into(),
            message: String::new(),
            content: None,
            parent: self.list.version(document).map(|version| version.revision),
            settles: self.conflicts_of(document).iter().map(|conflict| conflict.change.id).collect(),
            knew: self.list.0.get(document).map(|entry| entry.known.clone()).unwrap_or_default(),
            list,
            protected: Vec::new(),
            opened: Vec::new(),
            confinement: Vec::new(),
        }
    }
}
