//! The admin API handlers for the configuration that the cluster holds: its documents (named
//! configuration files), their history, and changes of them.

mod directories;
mod options;
mod parts;
mod rollback;

pub(crate) use directories::DIRECTORY_BODY_MAX;

use crate::{
    exchange::{
        error::AdminError,
        etag::EntityTag,
        json::json_response_of,
        reply::{AdminResult, Reply, page_and_link},
        request::{AdminBody, AdminRequest},
    },
    node::Node,
};
use api::{
    Page,
    documents::{
        ChangeReport, ConfigConflicts, DocumentFiles, ListedDocument, ListedRevision, RevisionDiff,
        RevisionWithFiles,
    },
};
use cluster::{
    documents::{BlobId, Change, Head},
    offload,
};
use config::{DOCUMENT_MAX, DocumentContent, check_document_name};
use documents::{ChangeError, ChangeRequest, Expectation};
use http::{StatusCode, header};
use records::audit::{AuditChanges, AuditEvent};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::{net::SocketAddr, sync::Arc};

/// The largest request body with a configuration document. It has room for the largest document
/// with JSON escapes.
pub(crate) const DOCUMENT_BODY_MAX: usize = 5 * DOCUMENT_MAX / 2;

/// A parsed request to change configuration documents, which has yet to be carried out.
struct PendingDocument {
    request: ChangeRequest,
    /// The method and path of the admin request, for the audit log.
    what: String,
    /// The operator's address, for the audit log.
    from: Option<String>,
    path: String,
}

impl AdminRequest<'_> {
    pub(crate) fn list_documents(self) -> AdminResult<Page<ListedDocument>> {
        let page = self.query.page()?;
        let items = self
            .node
            .documents
            .list(page.after.as_deref(), page.limit + 1);
        Ok(self.page_of(items, page.limit, "/v1/documents"))
    }

    /// Lists the revisions of one configuration document, or of all documents.
    pub(crate) fn list_revisions(
        self,
        document: Option<&str>,
    ) -> AdminResult<Page<ListedRevision>> {
        let page = self.query.page()?;
        let items = self
            .node
            .documents
            .history(document, page.after.as_deref(), page.limit + 1);
        if let Some(name) = document
            && items.is_empty()
            && page.after.is_none()
        {
            return Err(no_document(name));
        }

        Ok(self.page_of(items, page.limit, self.head.uri.path()))
    }

    /// Builds one page of a list. `items` has one more than `limit` if there is a next page.
    fn page_of<T: Serialize>(
        &self,
        mut items: Vec<(String, T)>,
        limit: usize,
        path: &str,
    ) -> Reply<Page<T>> {
        let more = items.len() > limit;
        items.truncate(limit);
        let last = if more {
            items.last().map(|(key, _)| key.clone())
        } else {
            None
        };

        let items = items.into_iter().map(|(_, item)| item).collect();
        let (page, link) = page_and_link(items, last.as_deref(), &format!("{path}?limit={limit}"));

        let reply = self.tagged(&page);
        match link {
            Some(link) => reply.header(header::LINK, link),
            None => reply,
        }
    }

    pub(crate) fn show_document(self, name: &str) -> AdminResult<RevisionWithFiles> {
        self.query.expect_empty()?;
        let document = self
            .node
            .documents
            .document(name)
            .ok_or_else(|| no_document(name))?;
        let tag = EntityTag::named(&document.summary.revision);
        Ok(Reply::prepared(
            self.tagged_response(json_response_of(&document), &tag),
        ))
    }

    pub(crate) fn show_revision(
        self,
        name: &str,
        revision: &str,
    ) -> AdminResult<RevisionWithFiles> {
        self.query.expect_empty()?;
        let head = self.find_revision(name, revision)?;
        Ok(self.tagged(
            &self
                .node
                .documents
                .revision(&head)
                .ok_or_else(|| no_revision(name, revision))?,
        ))
    }

    pub(crate) fn diff_revision(self, name: &str, revision: &str) -> AdminResult<RevisionDiff> {
        self.query.expect_empty()?;
        let head = self.find_revision(name, revision)?;
        Ok(self.tagged(&RevisionDiff {
            text_diff: self.node.documents.revision_diff(&head),
        }))
    }

    /// Finds a revision of a configuration document by a prefix of its hash.
    fn find_revision(&self, name: &str, revision: &str) -> Result<Arc<Head>, AdminError> {
        const DIGITS_MIN: usize = 4;

        let history = self.node.documents.library().history(name);
        let begins = revision.to_ascii_lowercase();
        let mut found = history
            .into_iter()
            .filter(|head| begins.len() >= DIGITS_MIN && head.id.to_string().starts_with(&begins));
        match (found.next(), found.next()) {
            (Some(only), None) => Ok(only),
            _ => Err(no_revision(name, revision)),
        }
    }

    pub(crate) fn config_conflicts(self) -> AdminResult<ConfigConflicts> {
        self.query.expect_empty()?;
        let documents = self.node.documents.clone();
        Ok(Reply::after(async move |_| {
            Ok(Reply::json(&documents.conflicts().await))
        }))
    }

    pub(crate) fn put_document(self, name: &str) -> AdminResult<ChangeReport> {
        let request = self.change_of(name)?;
        Ok(self.pending(request.for_document(
            name,
            Some(self.content()?),
            self.expected_document(name)?,
        )))
    }

    pub(crate) fn delete_document(self, name: &str) -> AdminResult<ChangeReport> {
        let request = self
            .change_of(name)?
            .for_document(name, None, self.expected_document(name)?);
        let current = self.node.documents.current();
        if !current.contents.contains_key(name) && current.merged.conflicts_of(name).is_empty() {
            return Err(no_document(name));
        }
        Ok(self.pending(request))
    }

    /// Shows what a change of a configuration document would do, as a dry run for operators who may
    /// only read. At a node that is configured from local files, a document that the cluster lacks
    /// is compared with those files.
    pub(crate) fn diff_document(self, name: &str) -> AdminResult<ChangeReport> {
        check_name(name)?;
        let documents = &self.node.documents;
        let replaces_files =
            !documents.is_source() && !documents.current().contents.contains_key(name);
        let document = if replaces_files {
            config::MAIN_DOCUMENT
        } else {
            name
        };

        // A confined operator is told here what `apply` would refuse. Files have no owners, so a
        // comparison with them is free.
        let confinement = if replaces_files || self.operator.documents.is_none() {
            None
        } else {
            self.confinement_for(name)?
        };

        let request = options::read(self.query, &["impact"])?.for_document(
            document,
            Some(self.content()?),
            Expectation::Any,
        );

        let is_of_viewer = !self.operator.may_change(name);
        Ok(self.pending(ChangeRequest {
            dry_run: true,
            replaces_files,
            confinement,
            is_of_viewer,
            ..request
        }))
    }

    /// Checks that the operator may change the configuration document `name`, and reads the options
    /// of the change from the query.
    fn change_of(&self, name: &str) -> Result<ChangeRequest, AdminError> {
        check_name(name)?;
        let confinement = self.confinement_for(name)?;
        Ok(ChangeRequest {
            confinement,
            ..options::read(self.query, options::ALL)?
        })
    }

    /// Returns the name patterns of the documents that the operator is restricted to, if any. Fails
    /// if it may not change `name`.
    fn confinement_for(&self, name: &str) -> Result<Option<Arc<[Arc<str>]>>, AdminError> {
        if !self.operator.may_change(name) {
            let patterns = self
                .operator
                .documents
                .as_deref()
                .unwrap_or_default()
                .join(", ");
            let why = format!(
                "`{}` is not allowed to change document `{name}` (allowed documents: {patterns})",
                self.operator.name
            );
            return Err(AdminError::Change(ChangeError::Confined(why)));
        }

        Ok(self.operator.documents.clone())
    }

    fn expected_document(&self, name: &str) -> Result<Expectation, AdminError> {
        let current = self.node.documents.current();
        let served = current.merged.list.version(name);
        let tag = served
            .filter(|served| served.content.is_some())
            .map(|served| EntityTag::named(&served.revision.short()));
        self.expectation(tag.as_ref(), served.map(|served| served.revision))
    }

    /// Checks `If-Match` and `If-None-Match` against `tag`, which is `None` if the resource does
    /// not exist.
    fn expectation(
        &self,
        tag: Option<&EntityTag>,
        revision: Option<BlobId>,
    ) -> Result<Expectation, AdminError> {
        let headers = &self.head.headers;
        let wants_same = headers.contains_key(header::IF_MATCH);
        let wants_other = headers.contains_key(header::IF_NONE_MATCH);
        if wants_same && !tag.is_some_and(|tag| tag.matches_if_match(headers))
            || tag.is_some_and(|tag| tag.matches_if_none_match(headers))
        {
            return Err(AdminError::PreconditionFailed);
        }

        Ok(if wants_same || wants_other {
            Expectation::Revision(revision)
        } else {
            Expectation::Any
        })
    }

    /// Reads a configuration document from the request body: one TOML file, or JSON with `main` and
    /// `files`.
    fn content(&self) -> Result<Arc<DocumentContent>, AdminError> {
        let AdminBody::Whole(body) = self.body else {
            return Err(AdminError::DocumentTooLarge);
        };

        let content = if self.has_media_type("application/toml") {
            let main: Arc<str> = "document.toml".into();
            DocumentContent {
                files: [(main.clone(), body[..].into())].into(),
                main,
            }
        } else {
            let detail =
                "expected TOML sent as application/toml, or JSON such as {\"main\": \"a.toml\", \
                 \"files\": {\"a.toml\": \"…\"}}"
                    .into();
            read_object(self.json_within(DOCUMENT_BODY_MAX)?)
                .and_then(DocumentFiles::decode)
                .ok_or(AdminError::InvalidBody { detail })?
        };

        checked(content)
    }

    fn pending(&self, request: ChangeRequest) -> Reply<ChangeReport> {
        let path = self.head.uri.path().to_string();
        let pending = PendingDocument {
            request: ChangeRequest {
                author: self.operator.name.clone(),
                ..request
            },
            what: format!("{} {path}", self.head.method),
            from: self
                .head
                .extensions
                .get::<SocketAddr>()
                .map(|from| from.ip().to_string()),
            path,
        };

        Reply::after(async move |context| pending.make(&context.node).await)
    }
}

/// Deserializes a JSON object, for handlers with their own error message. `None` also for a list,
/// which serde would take as the fields in order.
pub(crate) fn read_object<T: DeserializeOwned>(body: Value) -> Option<T> {
    if body.is_object() {
        serde_json::from_value(body).ok()
    } else {
        None
    }
}

fn checked(content: DocumentContent) -> Result<Arc<DocumentContent>, AdminError> {
    if content.files.values().map(|file| file.len()).sum::<usize>() > DOCUMENT_MAX {
        return Err(AdminError::DocumentTooLarge);
    }

    content
        .validate()
        .map(|()| Arc::new(content))
        .map_err(|detail| AdminError::InvalidBody { detail })
}

fn check_name(name: &str) -> Result<(), AdminError> {
    check_document_name(name).map_err(|detail| AdminError::Parameter { detail })
}

fn no_document(name: &str) -> AdminError {
    AdminError::NoDocument {
        detail: format!("unknown document `{name}`; run `shoal config list` to list documents"),
    }
}

fn no_revision(name: &str, revision: &str) -> AdminError {
    AdminError::NoDocument {
        detail: format!(
            "revision `{revision}` of `{name}` does not exist or is no longer retained; run \
             `shoal history {name}` to list revisions"
        ),
    }
}

impl PendingDocument {
    async fn make(self, node: &Arc<Node>) -> AdminResult<ChangeReport> {
        let Self {
            request,
            what,
            from,
            path,
        } = self;

        let who = request.author.clone();
        let audited = node.clone();
        let audit = move |changed: AuditChanges, status: StatusCode| {
            let who = who.clone();
            let from = from.clone();
            let what = what.clone();
            audited.record_audit(AuditEvent {
                who,
                from,
                what,
                created: None,
                changed: Some(changed),
                status: status.as_u16(),
            });
        };

        let audit_stored = audit.clone();
        let is_dry_run = request.dry_run;
        let stored = move |change: &Change| {
            let Head { id, revision } = &**change.lead();
            let mut changed =
                AuditChanges::one("revision", revision.parent.map(BlobId::short), id.short());
            if let Some(set) = revision.set {
                changed = changed.with("change", set.short()).with(
                    "documents",
                    change
                        .documents()
                        .iter()
                        .map(|name| &**name)
                        .collect::<Vec<_>>(),
                );
            }

            audit_stored(
                changed
                    .with("document", &*revision.document)
                    .with("message", &*revision.message),
                StatusCode::OK,
            );
        };

        match node.documents.change(request, stored).await {
            Ok(report) => Ok(report_reply(&report, &path)),
            Err(error) => {
                let refused = AuditChanges::refused(&error.to_string());
                let error = AdminError::Change(error);
                let status = error.code().0;
                if !is_dry_run {
                    offload(&*node.world, move || audit(refused, status)).await;
                }
                Err(error)
            }
        }
    }
}

/// Builds the reply to a configuration change. 200 or 201 mean that all members serve the change.
fn report_reply(report: &ChangeReport, path: &str) -> Reply<ChangeReport> {
    let has_missing = report
        .missing
        .as_ref()
        .is_some_and(|members| !members.is_empty());
    let has_files = report
        .serving_files
        .as_ref()
        .is_some_and(|members| !members.is_empty());

    let is_created = report.stored
        && report.created
        && !path.ends_with("/rollback")
        && report.documents.is_none();
    let status = if has_missing || has_files || report.conflict().is_some() {
        StatusCode::ACCEPTED
    } else if is_created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };

    let reply = Reply::json(report).status(status);
    match config::header_text(path) {
        Ok(location) if is_created => reply.header(header::LOCATION, location),
        _ => reply,
    }
}
