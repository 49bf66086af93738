//! The admin API handlers that take several configuration documents as one change.

use super::{check_name, checked, options};
use crate::exchange::{
    error::AdminError,
    reply::AdminResult,
    request::{AdminBody, AdminRequest},
};
use api::documents::{ChangeReport, Directory, NO_REVISION};
use config::{AdminRole, is_within_confinement};
use documents::{ChangeRequest, DocumentEdit, Expectation};
use std::collections::BTreeSet;

pub(crate) const DIRECTORY_BODY_MAX: usize = 128 << 20;

impl AdminRequest<'_> {
    pub(crate) fn apply_directory(self) -> AdminResult<ChangeReport> {
        Ok(self.pending(self.with_directory(options::read(self.query, options::ALL)?)?))
    }

    /// Shows what a change of several configuration documents would do, as a dry run for operators
    /// who may only read. At a node that is configured from local files, the first documents of a
    /// cluster are compared with those files.
    pub(crate) fn diff_directory(self) -> AdminResult<ChangeReport> {
        let documents = &self.node.documents;
        let replaces_files = !documents.is_source() && documents.current().contents.is_empty();
        let is_of_viewer = !self.operator.has(AdminRole::ConfigAdmin)
            || replaces_files && self.operator.documents.is_some();
        let request = self.with_directory(options::read(self.query, &["impact"])?)?;
        let confinement = if replaces_files {
            None
        } else {
            request.confinement
        };

        Ok(self.pending(ChangeRequest {
            dry_run: true,
            replaces_files,
            is_of_viewer,
            confinement,
            ..request
        }))
    }

    fn with_directory(&self, mut request: ChangeRequest) -> Result<ChangeRequest, AdminError> {
        let invalid = |detail: String| AdminError::InvalidBody { detail };
        if !matches!(self.body, AdminBody::Whole(_)) {
            return Err(invalid(format!(
                "change exceeds the maximum size of {} MiB of JSON; apply fewer documents at a \
                 time",
                DIRECTORY_BODY_MAX >> 20
            )));
        }

        let form = "expected {\"documents\": {\"NAME\": {\"main\": \"a.toml\", \
                    \"files\": {\"a.toml\": \"…\"}}}} with at least one document";
        let directory = super::read_object::<Directory>(self.json_within(DIRECTORY_BODY_MAX)?)
            .filter(|it| it.prune || it.documents.len() + it.remove.len() > 0);
        let Directory {
            documents,
            mut remove,
            prune,
            mut expect,
        } = directory.ok_or_else(|| invalid(form.into()))?;
        if prune && documents.is_empty() {
            return Err(invalid(
                "pruning with a directory without documents would remove all of them; list those \
                 to remove instead"
                    .into(),
            ));
        }

        let current = self.node.documents.current();
        if let Some(name) = remove.iter().find(|name| documents.contains_key(*name)) {
            return Err(invalid(format!(
                "`{name}` must not be listed in both `documents` and `remove`"
            )));
        }

        let patterns = self.operator.documents.as_deref();
        let listed: BTreeSet<_> = documents.keys().chain(&remove).cloned().collect();
        for name in current.contents.names() {
            if listed.contains(name) {
                continue;
            }

            if prune && patterns.is_none_or(|patterns| is_within_confinement(patterns, name)) {
                remove.push(name.clone());
            } else {
                request.unlisted.push(name.clone());
            }
        }

        for (name, files) in documents
            .into_iter()
            .map(|(name, files)| (name, Some(files)))
            .chain(remove.into_iter().map(|name| (name, None)))
        {
            check_name(&name)?;
            let decoded = files.map(|files| {
                files.decode().ok_or_else(|| {
                    invalid(format!(
                        "document `{name}` contains a file that is not valid base64"
                    ))
                })
            });

            let content = decoded.transpose()?.map(checked).transpose()?;
            let served = current.merged.list.version(&name);
            let revision = served
                .filter(|served| served.content.is_some())
                .map_or(NO_REVISION.into(), |served| served.revision.short());
            let expected = match expect.remove(&name) {
                None => Expectation::Any,
                Some(expected) if expected == revision => {
                    Expectation::Revision(served.map(|served| served.revision))
                }
                Some(_) => Expectation::Replaced,
            };

            request
                .edits
                .insert(name, DocumentEdit { content, expected });
        }

        if let Some(name) = expect.keys().next() {
            return Err(invalid(format!(
                "`expect` refers to `{name}`, which is not in `documents`"
            )));
        }

        Ok(ChangeRequest {
            confinement: self.operator.documents.clone(),
            ..request
        })
    }
}
