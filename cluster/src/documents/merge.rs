//! Decides which version of each document is served. The result depends on the changes alone, not
//! on the order in which they arrived.
//!
//! The latest change was validated against a list of document versions, so the change and that list
//! together are a valid configuration. Concurrent changes, which its author did not know, are added
//! if the configuration stays valid. The others are set aside (not served) until their document is
//! changed again. The revisions of an atomic change to several documents are added or set aside
//! together.

mod units;

use super::{
    BlobId, ChangeSet, Contents, DocumentList, DocumentRevision, Head, ListEntry,
    by_document::{ByDocument, PARTS},
};
use crate::hybrid_clock::Hlc;
use config::unix_millis;
use std::{collections::BTreeMap, sync::Arc, time::SystemTime};
use units::Unit;

/// The latest revision that each node has made of each configuration document.
#[derive(Clone, Default, Debug)]
pub struct Heads {
    /// For each configuration document, the latest revision that each node has made, sorted by
    /// node.
    all: ByDocument<Vec<Arc<Head>>>,
    latest: Option<Arc<Head>>,
}

/// The result of merging document changes: the changes, and the version of each document that is
/// served.
#[derive(Clone, Default, Debug)]
pub struct Merged {
    pub heads: Heads,
    pub list: DocumentList,
    /// Whether the merge has taken all of the latest document revisions into account. It skips
    /// those of an atomic change of several documents until all of that change has arrived.
    is_decided: bool,
}

/// A change of a configuration document that is not served, and that no author has knowingly
/// replaced.
#[derive(Clone, Debug)]
pub struct Conflict {
    pub change: Arc<Head>,
    pub reason: ConflictReason,
}

#[derive(Clone, Debug)]
pub enum ConflictReason {
    /// The document's change is not served because it conflicts with concurrent changes of other
    /// configuration documents. The string says why.
    SetAside(String),
    /// The change lost against the given concurrent change to the same document, which has a later
    /// timestamp.
    Lost(Arc<Head>),
}

impl Heads {
    /// Stores a revision of a configuration document if it is later than the last one that the same
    /// node made of it. Returns whether it was.
    pub fn insert(&mut self, head: Arc<Head>) -> bool {
        let is_new = !self.has(
            &head.revision.document,
            &head.revision.node,
            head.revision.stamp,
        );

        if is_new {
            if self
                .latest
                .as_ref()
                .is_none_or(|latest| head.order() > latest.order())
            {
                self.latest = Some(head.clone());
            }

            let heads = self.all.get_or_add(&head.revision.document);
            heads.retain(|other| other.revision.node != head.revision.node);
            heads.reserve_exact(1);
            heads.insert(
                heads.partition_point(|other| other.revision.node < head.revision.node),
                head,
            );
        }

        is_new
    }

    /// Whether the revision of a configuration document that `node` made at the logical time
    /// `stamp`, or a later one by that node, is stored.
    pub fn has(&self, document: &str, node: &str, stamp: u64) -> bool {
        self.get(document)
            .any(|head| *head.revision.node == *node && head.revision.stamp >= stamp)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Head>> {
        self.all.iter().flat_map(|(_, heads)| heads)
    }

    pub fn get(&self, document: &str) -> impl Iterator<Item = &Arc<Head>> {
        self.all.get(document).into_iter().flatten()
    }

    pub fn documents(&self) -> impl Iterator<Item = &Arc<str>> {
        self.all.iter().map(|(document, _)| document)
    }

    pub fn latest(&self) -> Option<&Arc<Head>> {
        self.latest.as_ref()
    }

    /// Returns the revisions of a configuration document that no other revision has superseded.
    fn open(&self, document: &str) -> impl Iterator<Item = &Arc<Head>> {
        self.get(document)
            .filter(|head| !self.get(document).any(|other| other.knew(head)))
    }

    /// Decides which version of each configuration document is served. `list` has the document
    /// versions that the latest change was checked with. `fits` validates changes: it gets the
    /// contents served so far, the same with the changes, and those changes, and has to answer
    /// alike on all nodes. `similar` is another merge result, which only saves time.
    pub fn merge(
        self,
        mut list: DocumentList,
        similar: Option<&Merged>,
        set_of: impl Fn(BlobId) -> Option<ChangeSet>,
        mut fits: impl FnMut(&Contents, &Contents, &[Arc<Head>]) -> Result<(), String>,
    ) -> Merged {
        if let Some(latest) = self.latest() {
            list.serve(latest);
        }

        let mut undecided = self.unknown_to(&list, similar);
        let mut sets = BTreeMap::new();
        for id in undecided.iter().filter_map(|head| head.revision.set) {
            let is_here = |set: &ChangeSet| {
                set.documents
                    .keys()
                    .all(|document| self.has(document, &set.node, set.stamp))
            };
            sets.entry(id).or_insert_with(|| set_of(id).filter(is_here));
        }

        let is_decided = sets.values().all(Option::is_some);
        let sets: BTreeMap<BlobId, ChangeSet> = sets
            .into_iter()
            .filter_map(|(id, set)| Some((id, set?)))
            .collect();
        undecided.retain(|head| head.revision.set.is_none_or(|id| sets.contains_key(&id)));

        let by_document = undecided.chunk_by(|a, b| a.revision.document == b.revision.document);
        let successors = by_document
            .filter_map(|heads| self.successor(heads, &list).cloned())
            .collect();
        let (mut waiting, refused) = units::group(successors, &sets, &list);
        for (unit, why) in refused {
            for head in &unit {
                list.note(head).aside = Some((head.id, why.clone()));
            }
        }

        let mut add = |list: &mut DocumentList, changes: &[Arc<Head>]| {
            let mut next = list.clone();
            for change in changes {
                next.serve(change);
            }

            fits(&list.contents(), &next.contents(), changes)?;
            *list = next;
            Ok(())
        };

        if waiting.len() > 1 && add(&mut list, &waiting.concat()).is_ok() {
            waiting.clear();
        }

        // Each round but the last adds at least one.
        while !waiting.is_empty() {
            let before = waiting.len();
            waiting.retain(|unit: &Unit| {
                let added: Result<(), String> = add(&mut list, unit);
                let Err(why) = added else { return false };
                for head in unit {
                    list.note(head).aside = Some((head.id, why.clone()));
                }
                true
            });

            if waiting.len() == before {
                break;
            }
        }

        for head in &undecided {
            list.note(head);
        }

        Merged {
            heads: self,
            list,
            is_decided,
        }
    }

    /// Returns each node's latest revisions of configuration documents that are not merged into
    /// `list` yet, grouped by document. `similar` is another merge result, which only saves time.
    fn unknown_to(&self, list: &DocumentList, similar: Option<&Merged>) -> Vec<Arc<Head>> {
        let is_known = |part: &usize| {
            let is_same = |it: &Merged| {
                Arc::ptr_eq(&it.heads.all.0[*part], &self.all.0[*part])
                    && Arc::ptr_eq(&it.list.0.0[*part], &list.0.0[*part])
            };
            similar.is_some_and(|similar| similar.is_decided && is_same(similar))
        };

        let mut unknown = Vec::new();
        for (_, heads, entry) in (0..PARTS)
            .filter(|part| !is_known(part))
            .flat_map(|part| self.all.0[part].beside(&list.0.0[part]))
        {
            unknown.extend(
                heads
                    .iter()
                    .filter(|head| {
                        entry.is_none_or(|it| !it.knows(&head.revision.node, head.revision.stamp))
                    })
                    .cloned(),
            );
        }

        unknown
    }

    /// Picks the next revision to serve from `unknown`, the revisions of one configuration document
    /// that `list` has not merged yet. That is the latest one that no other has superseded, if it
    /// is later than the version in `list`.
    fn successor<'h>(
        &self,
        unknown: &'h [Arc<Head>],
        list: &DocumentList,
    ) -> Option<&'h Arc<Head>> {
        let document = &unknown.first()?.revision.document;
        let served = list
            .version(document)
            .map(|version| (version.stamp, &version.node, version.revision));
        let counts = |other: &&Arc<Head>| {
            unknown.contains(other)
                || list.knows(document, &other.revision.node, other.revision.stamp)
        };

        let open = unknown.iter().filter(|head| {
            !self
                .get(document)
                .filter(counts)
                .any(|other| other.knew(head))
        });

        open.max_by_key(|head| head.order())
            .filter(|head| Some(head.order()) > served)
    }
}

impl Merged {
    /// Creates a merge result from a document list that was served earlier, without the changes
    /// that led to it.
    pub fn for_list(list: DocumentList) -> Self {
        Self {
            list,
            ..Self::default()
        }
    }

    /// Returns the names of all configuration documents whose served version or latest revisions
    /// differ from `before`. It may include a few unchanged ones, and duplicates.
    pub fn touched_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Arc<str>> {
        let lists = self
            .list
            .differing(&before.list)
            .chain(before.list.differing(&self.list))
            .map(|(document, _)| document);

        let parts = self
            .heads
            .all
            .0
            .iter()
            .zip(&before.heads.all.0)
            .filter(|(now, before)| !Arc::ptr_eq(now, before));
        let heads = parts
            .flat_map(|(now, before)| now.beside(before))
            .filter(|(_, now, before)| Some(*now) != *before);
        lists.chain(heads.map(|(document, ..)| document))
    }

    pub fn conflicts(&self) -> Vec<Conflict> {
        let is_served = |head: &Arc<Head>, entry: Option<&ListEntry>| {
            entry
                .and_then(|it| it.served.as_ref())
                .is_some_and(|it| it.revision == head.id)
        };

        let others = self
            .heads
            .all
            .beside(&self.list.0)
            .filter(|(_, heads, entry)| !heads.iter().all(|head| is_served(head, *entry)));
        let mut conflicts: Vec<_> = others
            .flat_map(|(document, ..)| self.conflicts_of(document))
            .collect();
        conflicts.sort_by(|a, b| a.change.revision.document.cmp(&b.change.revision.document));
        conflicts
    }

    /// Returns the served revision of a configuration document, unless the node that made it has
    /// since made a later one.
    pub fn served_head(&self, document: &str) -> Option<&Arc<Head>> {
        let version = self.list.version(document)?;
        self.heads
            .get(document)
            .find(|head| head.id == version.revision)
    }

    pub fn conflicts_of(&self, document: &str) -> Vec<Conflict> {
        let Some(entry) = self.list.0.get(document) else {
            return Vec::new();
        };

        let conflict = |change: &Arc<Head>| {
            Some(Conflict {
                change: change.clone(),
                reason: self.conflict_reason(change, entry)?,
            })
        };

        // Nothing is lost of a change whose text somebody else has applied at the same time.
        let differs = |head: &&Arc<Head>| {
            entry
                .served
                .as_ref()
                .is_none_or(|served| served.content != head.revision.content)
        };

        self.heads
            .open(document)
            .filter(differs)
            .filter_map(conflict)
            .collect()
    }

    /// Says why `change` is not served, given its document's `entry`. `None` while the records that
    /// decide this are still under way.
    fn conflict_reason(&self, change: &Head, entry: &ListEntry) -> Option<ConflictReason> {
        if let Some((aside, why)) = &entry.aside
            && *aside == change.id
        {
            return Some(ConflictReason::SetAside(why.clone()));
        }

        let later = self
            .heads
            .get(&change.revision.document)
            .filter(|other| other.order() > change.order());
        if let Some(winner) = later.max_by_key(|other| other.order()) {
            return Some(ConflictReason::Lost(winner.clone()));
        }

        // An entry holds one reason, which is dropped when an older concurrent change of the
        // document arrives afterwards.
        let served = entry
            .served
            .as_ref()
            .map(|version| (version.stamp, &version.node, version.revision));
        let was_set_aside = entry.knows(&change.revision.node, change.revision.stamp)
            && Some(change.order()) > served;
        was_set_aside
            .then(|| ConflictReason::SetAside("the two changes could not both be applied".into()))
    }

    /// Creates a revision of `document` that is ordered after all known changes, whatever the clock
    /// says. It has no content and no author yet. `list` is the hash of [`Merged::list`].
    pub fn next_revision(
        &self,
        document: &str,
        node: &Arc<str>,
        list: BlobId,
        wall: SystemTime,
    ) -> DocumentRevision {
        DocumentRevision {
            document: document.into(),
            node: node.clone(),
            stamp: Hlc::after(
                self.heads
                    .latest()
                    .map(|latest| Hlc::from_bits(latest.revision.stamp)),
                wall,
            )
            .to_bits(),
            at_ms: unix_millis(wall),
            author: "".into(),
            message: String::new(),
            content: None,
            parent: self.list.version(document).map(|version| version.revision),
            settles: self
                .conflicts_of(document)
                .iter()
                .map(|conflict| conflict.change.id)
                .collect(),
            knew: self
                .list
                .0
                .get(document)
                .map(|entry| entry.known.clone())
                .unwrap_or_default(),
            list,
            protected: Vec::new(),
            opened: Vec::new(),
            confinement: Vec::new(),
            set: None,
        }
    }
}
