//! A change set is an atomic change to several configuration documents: it is served completely or
//! not at all.
//!
//! Each document gets its own revision and replicated record. The last revision, called the lead,
//! has the latest timestamp, and its list of document versions already includes the other
//! revisions. A node that has the lead therefore serves all of them, even if its release does not
//! support change sets. The other revisions refer to a list that does not exist, so no node accepts
//! one of them as the latest change. `merge.rs` keeps a change set together when it merges the set
//! with concurrent changes.

use super::{BlobId, DocumentRevision, Head, Library, LibraryFull, Merged, blob::to_json};
use crate::hybrid_clock::Hlc;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Instant, UNIX_EPOCH},
};

/// A placeholder for the hash of the document list, used by all revisions but the last (the lead)
/// in a change of several configuration documents. No blob has this hash.
const NO_LIST: BlobId = BlobId([0; 32]);

/// An atomic change of several configuration documents: the data that its revisions have in common.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeSet {
    pub node: Arc<str>,
    /// The logical timestamp of all document revisions in this configuration change, except the
    /// last one (the lead).
    pub stamp: u64,
    /// The hash of the list of configuration document versions that was served before this change.
    pub before: BlobId,
    /// The changed documents, each with the hash of its new content. `None` removes a document.
    pub documents: BTreeMap<Arc<str>, Option<BlobId>>,
}

/// The document revisions that make up one configuration change, sorted by document name. There is
/// at least one.
#[derive(Clone, Debug)]
pub struct Change(pub(super) Arc<[Arc<Head>]>);

impl ChangeSet {
    /// Whether `head` is the revision that this change set (an atomic change of several documents)
    /// made of its document, or a later revision whose author knew that one.
    pub(super) fn is_followed_by(&self, head: &Head) -> bool {
        let revision = &head.revision;
        revision.node == self.node && revision.stamp >= self.stamp
            || revision
                .knew
                .get(&self.node)
                .is_some_and(|it| *it >= self.stamp)
    }
}

impl Change {
    /// Stores a configuration change's revisions in `library` and returns the change. `revisions`
    /// are from [`Merged::next_revision`] of `base`, sorted by their document.
    pub fn new(
        mut revisions: Vec<DocumentRevision>,
        base: &Merged,
        library: &Library,
        now: Instant,
    ) -> Result<Self, LibraryFull> {
        let add = |revision: DocumentRevision| {
            Ok(Arc::new(Head {
                id: library.add(revision.encode(), now)?,
                revision,
            }))
        };

        let mut lead = revisions.pop().expect("a change has a revision");
        let mut heads = Vec::with_capacity(revisions.len() + 1);
        if !revisions.is_empty() {
            let documents = revisions
                .iter()
                .chain([&lead])
                .map(|it| (it.document.clone(), it.content))
                .collect();
            let set = ChangeSet {
                node: lead.node.clone(),
                stamp: lead.stamp,
                before: lead.list,
                documents,
            };
            lead.set = Some(library.add(to_json(&set), now)?);

            let mut list = base.list.clone();
            for revision in revisions {
                let head = add(DocumentRevision {
                    set: lead.set,
                    stamp: set.stamp,
                    list: NO_LIST,
                    ..revision
                })?;
                list.serve(&head);
                heads.push(head);
            }

            lead.list = library.add_list(&list, now)?;
            lead.stamp = Hlc::after(Some(Hlc::from_bits(set.stamp)), UNIX_EPOCH).to_bits();
        }

        heads.push(add(lead)?);
        Ok(Self(heads.into()))
    }

    /// Returns the last revision of a configuration change, by which members fetch, test and name
    /// the whole change.
    pub fn lead(&self) -> &Arc<Head> {
        self.0.last().expect("a change has a revision")
    }

    pub fn heads(&self) -> &[Arc<Head>] {
        &self.0
    }

    pub fn get(&self, document: &str) -> Option<&Arc<Head>> {
        self.0
            .binary_search_by(|head| (*head.revision.document).cmp(document))
            .ok()
            .map(|at| &self.0[at])
    }

    /// Returns the names of the changed documents, sorted.
    pub fn documents(&self) -> Arc<[Arc<str>]> {
        self.0
            .iter()
            .map(|head| head.revision.document.clone())
            .collect()
    }
}
