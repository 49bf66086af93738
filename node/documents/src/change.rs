//! A configuration change that an operator asks for, and the reasons for which it is refused.

use crate::{composer::Unusable, members::MemberNote};
use cluster::documents::BlobId;
use config::{ConfigProblem, DocumentContent};
use std::{collections::BTreeMap, fmt, sync::Arc};

#[derive(Clone, Debug, Default)]
pub struct ChangeRequest {
    /// The edits by document name: at least one. Together they are one change.
    pub edits: BTreeMap<Arc<str>, DocumentEdit>,
    /// The name of the one configuration document that the operator changes. `None` if a whole
    /// directory is applied; the unchanged documents of a directory need no permission and pass
    /// every check of the expected revision.
    pub named: Option<Arc<str>>,
    /// The configuration documents of an applied directory that are left out of `edits` because
    /// they are served already.
    pub unchanged: Vec<Arc<str>>,
    /// The documents of the cluster that an applied directory lacks, and that stay.
    pub unlisted: Vec<Arc<str>>,
    /// Whether all configuration documents of an applied directory are served already. `edits` then
    /// still has one of them, only so that there is a change to report on.
    pub is_served_already: bool,
    pub author: Arc<str>,
    pub message: String,
    /// Patterns of the documents that the operator may change; `None` for all.
    pub confinement: Option<Arc<[Arc<str>]>>,
    /// Whether the change may open routes to every caller that are protected now.
    pub allow_open: bool,
    /// Whether the change passes its trial on live traffic even if it refuses more requests than
    /// was predicted.
    pub accepts_refusals: bool,
    pub without_trial: bool,
    /// The cluster members that the operator has chosen to skip: the configuration change proceeds
    /// without their acceptance.
    pub skip: Vec<String>,
    /// Whether the change is a rollback. That is for emergencies, so members that crash or are too
    /// old do not stop it.
    pub is_rollback: bool,
    pub dry_run: bool,
    /// Whether the dry run should also predict how the configuration change would treat recent
    /// requests.
    pub impact: bool,
    /// Whether the configuration document replaces all of the node's configuration files, in a dry
    /// run at a node that is configured by files.
    pub replaces_files: bool,
    /// Whether this is the dry run of an operator who may not apply the configuration change, and
    /// so must not learn the values that it refers to.
    pub is_of_viewer: bool,
}

#[derive(Clone, Debug)]
pub struct DocumentEdit {
    /// The new content of the document. `None` removes the document.
    pub content: Option<Arc<DocumentContent>>,
    pub expected: Expectation,
}

impl ChangeRequest {
    /// Adds an edit of a configuration document to the change request, and records that document as
    /// the one that the operator has named.
    pub fn for_document(
        mut self,
        document: &str,
        content: Option<Arc<DocumentContent>>,
        expected: Expectation,
    ) -> Self {
        self.edits
            .insert(document.into(), DocumentEdit { content, expected });
        Self {
            named: Some(document.into()),
            ..self
        }
    }

    /// Lists the names of the changed documents, for use in a sentence.
    pub(super) fn subject(&self) -> String {
        join_first_few(self.edits.keys().map(ToString::to_string).collect(), ", ")
    }

    pub(super) fn skips(&self, member: &str) -> bool {
        self.skip.iter().any(|skipped| skipped == member)
    }

    /// Whether the change is of a directory, or otherwise of more than one document.
    pub(super) fn is_of_several(&self) -> bool {
        self.named.is_none() || self.edits.len() > 1
    }

    /// Returns a copy of the request that expects other revisions of its documents.
    pub(super) fn expecting(&self, expected: impl Fn(&str) -> Expectation) -> Arc<Self> {
        let mut request = self.clone();
        for (document, edit) in &mut request.edits {
            edit.expected = expected(document);
        }
        Arc::new(request)
    }
}

/// The revision of the document that the operator means to replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Expectation {
    #[default]
    Any,
    /// The configuration document must be at exactly this revision. `None` expects a document that
    /// has never been served.
    Revision(Option<BlobId>),
    /// The operator expects a revision of the configuration document that is no longer served.
    Replaced,
}

/// Why a change of configuration documents was refused. In every case, nothing was changed.
#[derive(Clone, Debug)]
pub enum ChangeError {
    Invalid(Vec<ConfigProblem>),
    /// The configuration document is valid by itself, but other documents need what the change
    /// removes.
    InUse(Vec<ConfigProblem>),
    /// The change would open these protected routes to every caller.
    Opens(Vec<Arc<str>>),
    /// The operator is restricted to certain documents, and the change affects others.
    Confined(String),
    /// A rollback would remove the last route.
    LeavesNoRoute,
    /// This configuration document is not at the revision that the operator expects.
    Outdated(Arc<str>),
    /// Another change of the same document is under way, or was stored first.
    Concurrent(String),
    /// The canary trial has failed on this member, and was rolled back.
    TakenBack(MemberNote),
    /// The trial was rolled back because it refused more requests than predicted, as with 401 or
    /// 429. The operator can apply the change again with `accepts_refusals`.
    UnexpectedRefusals(MemberNote),
    /// These members cannot take the change.
    Members(Vec<MemberNote>),
    /// This node cannot store the change.
    NotWritten(String),
}

impl From<Unusable> for ChangeError {
    fn from(unusable: Unusable) -> Self {
        match unusable {
            Unusable::Problems(problems) => Self::Invalid(problems),
            Unusable::Other(why) => Self::NotWritten(why),
        }
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(problems) | Self::InUse(problems) => {
                f.write_str(&Unusable::Problems(problems.clone()).summary())
            }
            Self::Opens(routes) => {
                let routes = join_first_few(routes.iter().map(ToString::to_string).collect(), ", ");
                write!(
                    f,
                    "routes that currently require credentials or an allowed network would become \
                     open to all callers: {routes}"
                )
            }
            Self::Confined(why) | Self::Concurrent(why) | Self::NotWritten(why) => f.write_str(why),
            Self::LeavesNoRoute => f.write_str(
                "the rollback would remove all routes; if this is intended, use `shoal config \
                 remove` or `shoal apply`",
            ),
            Self::Outdated(document) => {
                write!(f, "document `{document}` was modified after it was read")
            }
            Self::TakenBack((member, why)) | Self::UnexpectedRefusals((member, why)) => {
                write!(f, "trial failed on {member}: {why}")
            }
            Self::Members(refusals) => {
                let refusals = refusals
                    .iter()
                    .map(|(member, why)| format!("{member}: {why}"))
                    .collect();
                f.write_str(&join_first_few(refusals, "; "))
            }
        }
    }
}

fn join_first_few(all: Vec<String>, separator: &str) -> String {
    const NAMED: usize = 5;

    if all.len() <= NAMED {
        return all.join(separator);
    }

    let more = all.len() - NAMED;
    format!("{} and {more} more", all[..NAMED].join(separator))
}
