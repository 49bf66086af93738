//! Admin API handlers for a single route, service or limit. A PUT stores that part in its own
//! configuration document, so that changes to different parts never conflict.

use super::read_object;
use crate::exchange::{
    error::AdminError, etag::EntityTag, json::json_body, reply::AdminResult, request::AdminRequest,
};
use api::documents::{ChangeReport, PartSpec, ServedConfigPart};
use documents::{ChangeRequest, Expectation, spec::PartKind};
use std::sync::Arc;

impl AdminRequest<'_> {
    pub(crate) fn show_part(self, kind: PartKind, name: &str) -> AdminResult<ServedConfigPart> {
        self.query.expect_empty()?;
        let part = self.node.documents.part(kind, name);
        Ok(self.tagged(&part.ok_or_else(|| missing(kind, name))?))
    }

    pub(crate) fn put_part(self, kind: PartKind, name: &str) -> AdminResult<ChangeReport> {
        let (request, expected) = self.change_of_part(kind, name)?;
        let invalid = |detail: String| AdminError::InvalidBody { detail };
        let spec = match read_object(self.json()?) {
            Some(PartSpec(spec)) if !spec.contains_key("spec") => spec,
            _ => {
                return Err(invalid(format!(
                    "request body must be a JSON object with {} settings, such as the `spec` \
                     returned by a GET",
                    kind.word()
                )));
            }
        };

        Ok(self.pending(request.for_document(
            &kind.document(name),
            Some(Arc::new(kind.content(name, spec).map_err(invalid)?)),
            expected,
        )))
    }

    pub(crate) fn delete_part(self, kind: PartKind, name: &str) -> AdminResult<ChangeReport> {
        let (request, expected) = self.change_of_part(kind, name)?;
        if !self
            .node
            .documents
            .current()
            .contents
            .contains_key(&kind.document(name))
        {
            return Err(missing(kind, name));
        }

        Ok(self.pending(request.for_document(&kind.document(name), None, expected)))
    }

    fn change_of_part(
        &self,
        kind: PartKind,
        name: &str,
    ) -> Result<(ChangeRequest, Expectation), AdminError> {
        let document = kind.document(name);
        let request = self.change_of(&document)?;

        // Read first, so that a change in between fails the expectation.
        let revision = self
            .node
            .documents
            .current()
            .merged
            .list
            .version(&document)
            .map(|served| served.revision);

        let part = self.node.documents.part(kind, name);
        let owner = match part.as_ref().map(|part| part.document.as_deref()) {
            Some(Some(owner)) if owner != document => {
                Some(format!("document `{owner}`; edit that document instead"))
            }
            Some(None) => Some(
                "this node's local files; edit it there, or set `source = \"cluster\"` in [config]"
                    .into(),
            ),
            _ => None,
        };

        if let Some(owner) = owner {
            return Err(AdminError::Owned {
                detail: format!("{} `{name}` is defined in {owner}", kind.word()),
            });
        }

        let tag = part.map(|part| EntityTag::from_content(&json_body(&part)));
        Ok((request, self.expectation(tag.as_ref(), revision)?))
    }
}

fn missing(kind: PartKind, name: &str) -> AdminError {
    match kind {
        PartKind::Route => AdminError::NoRoute { id: name.into() },
        PartKind::Service => AdminError::NoService {
            service: name.into(),
        },
        PartKind::Limit => AdminError::NoLimit { name: name.into() },
    }
}
