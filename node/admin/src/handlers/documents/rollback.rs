//! Decides which configuration documents a rollback changes, and to which contents. A change of
//! several documents is undone or restored as a whole.

use super::{no_document, no_revision, read_object};
use crate::exchange::{error::AdminError, reply::AdminResult, request::AdminRequest};
use api::documents::{ChangeReport, RollbackTarget};
use cluster::documents::{BlobId, ChangeSet, Head};
use documents::{ChangeError, ChangeRequest, DocumentEdit, Expectation};
use std::{collections::BTreeMap, sync::Arc};

/// A planned rollback: the content id that each configuration document is to get, and the
/// description for the history.
type Plan = (BTreeMap<Arc<str>, Option<BlobId>>, String);

impl AdminRequest<'_> {
    pub(crate) fn roll_back(self, name: &str) -> AdminResult<ChangeReport> {
        let mut request = self.change_of(name)?;
        let invalid = || AdminError::InvalidBody {
            detail:
                "request body must be {} for the previous revision, or {\"revision\": \"HASH\"}"
                    .into(),
        };
        let RollbackTarget { revision } = read_object(self.json()?).ok_or_else(invalid)?;
        let documents = &self.node.documents;

        // Read first, so that a change in between fails the expectation.
        let current = documents.current();
        let (contents, what) = match &revision {
            Some(revision) => self.plan_return(&*self.find_revision(name, revision)?)?,
            None => self.plan_undo(name)?,
        };

        for (document, content) in contents {
            self.confinement_for(&document)?;
            let content = content
                .map(|id| {
                    documents
                        .library()
                        .content(id)
                        .ok_or_else(|| no_revision(&document, &what))
                })
                .transpose()?;

            let served = Expectation::Revision(
                current
                    .merged
                    .list
                    .version(&document)
                    .map(|served| served.revision),
            );
            let expected = if *document == *name {
                self.expected_document(name)?
            } else {
                served
            };

            request
                .edits
                .insert(document, DocumentEdit { content, expected });
        }

        let message = format!(
            "rollback {what}{}{}",
            if request.message.is_empty() { "" } else { ": " },
            request.message
        );

        Ok(self.pending(ChangeRequest {
            named: Some(name.into()),
            message,
            without_trial: true,
            is_rollback: true,
            ..request
        }))
    }

    /// Plans the rollback of a configuration document to the revision `target`. If that revision
    /// lost to a conflicting change, the other documents that were changed with it are restored
    /// too.
    fn plan_return(&self, target: &Head) -> Result<Plan, AdminError> {
        let name = &target.revision.document;
        let is_conflict = self
            .node
            .documents
            .current()
            .merged
            .conflicts_of(name)
            .iter()
            .any(|conflict| conflict.change.id == target.id);
        let contents = match target.revision.set {
            Some(set) if is_conflict => self.set_of(name, set)?.documents,
            _ => [(name.clone(), target.revision.content)].into(),
        };

        Ok((contents, format!("to {}", target.id.short())))
    }

    fn plan_undo(&self, name: &str) -> Result<Plan, AdminError> {
        let documents = &self.node.documents;
        let current = documents.current();
        let served = |name: &str| {
            documents
                .library()
                .head(current.merged.list.version(name)?.revision)
        };

        // Before its first revision, a document did not exist.
        let parent = |head: &Head| {
            head.revision
                .parent
                .map(|parent| self.find_revision(&head.revision.document, &parent.short()))
                .transpose()
        };

        let last = served(name).ok_or_else(|| no_document(name))?;
        let before = parent(&last)?;
        let Some(id) = last.revision.set else {
            let what = before
                .as_ref()
                .map_or("before its first revision".into(), |head| {
                    format!("to {}", head.id.short())
                });
            return Ok((
                [(name.into(), before.and_then(|head| head.revision.content))].into(),
                what,
            ));
        };

        let mut contents = BTreeMap::new();
        for (other, content) in self.set_of(name, id)?.documents {
            let own = documents
                .library()
                .history(&other)
                .into_iter()
                .find(|head| head.revision.set == Some(id));

            let is_unchanged = current.contents.get(&other) == content.as_ref();
            let (Some(own), true) = (own, is_unchanged) else {
                let alone = before.map_or(format!("shoal config remove {name}"), |head| {
                    format!("shoal rollback {name} {}", head.id.short())
                });
                let why = format!(
                    "the last change to `{name}` also modified `{other}`, which has changed again \
                     since"
                );
                return Err(AdminError::Change(ChangeError::Concurrent(format!(
                    "{why}; run `{alone}` to roll back only `{name}`"
                ))));
            };

            contents.insert(other, parent(&own)?.and_then(|head| head.revision.content));
        }

        Ok((contents, format!("of the change {}", id.short())))
    }

    fn set_of(&self, name: &str, id: BlobId) -> Result<ChangeSet, AdminError> {
        let why = || {
            format!(
                "this node does not know yet which documents were changed together with `{name}`; \
                 retry, or use another node"
            )
        };

        self.node
            .documents
            .library()
            .set(id)
            .ok_or_else(|| AdminError::Change(ChangeError::NotWritten(why())))
    }
}
