//! A change that an operator asks for, and the reasons for which it is refused.

use super::{composer::Unusable, members::MemberNote};
use cluster::documents::BlobId;
use config::{ConfigProblem, DocumentContent};
use std::{fmt, sync::Arc};

#[derive(Clone, Debug, Default)]
pub(crate) struct ChangeRequest {
    pub(crate) document: Arc<str>,
    /// `None` removes the document.
    pub(crate) content: Option<Arc<DocumentContent>>,
    pub(crate) author: Arc<str>,
    pub(crate) message: String,
    /// Patterns of the documents that the operator may change; `None` for all.
    pub(crate) confinement: Option<Arc<[Arc<str>]>>,
    pub(crate) expected: Expectation,
    pub(crate) allow_open: bool,
    pub(crate) without_trial: bool,
    /// Members that need not accept the change.
    pub(crate) skip: Vec<String>,
    /// A rollback is for emergencies, so members that crash or are too old do not stop it.
    pub(crate) is_rollback: bool,
    pub(crate) dry_run: bool,
    /// Whether a dry run asks what the change would do with recent requests.
    pub(crate) impact: bool,
    /// For a dry run at a node with files: the document stands in place of all of them.
    pub(crate) replaces_files: bool,
    /// For a dry run: its operator could not apply it, and so must not learn the values that it names.
    pub(crate) is_of_viewer: bool,
}

/// The revision of the document that the operator means to replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Expectation {
    #[default]
    Any,
    /// `None` if the document has never been served.
    Revision(Option<BlobId>),
}

/// In every case, nothing was changed.
#[derive(Clone, Debug)]
pub(crate) enum ChangeError {
    Invalid(Vec<ConfigProblem>),
    /// The document is right by itself, and others need what it takes away.
    InUse(Vec<ConfigProblem>),
    Opens(Vec<Arc<str>>),
    Confined(String),
    LeavesNoRoute,
    /// The document is not in the expected state.
    Outdated,
    Concurrent(String),
    TakenBack(MemberNote),
    Members(Vec<MemberNote>),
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
        const NAMED: usize = 5;
        let some = |all: Vec<String>, between: &str| match all.len().checked_sub(NAMED).filter(|more| *more > 0) {
            Some(more) => format!("{} and {more} more", all[..NAMED].join(between)),
            None => all.join(between),
        };
        match self {
            Self::Invalid(problems) | Self::InUse(problems) => f.write_str(&Unusable::Problems(problems.clone()).summary()),
            Self::Opens(routes) => {
                let routes = some(routes.iter().map(ToString::to_string).collect(), ", ");
                write!(f, "requests that need credentials or an allowed network now would be open to every caller: {routes}")
            }
            Self::Confined(why) | Self::Concurrent(why) | Self::NotWritten(why) => f.write_str(why),
            Self::LeavesNoRoute => {
                f.write_str("no document would have a route; if that is intended, use `shoal config remove` or `shoal apply`")
            }
            Self::Outdated => f.write_str("the document has changed since it was read"),
            Self::TakenBack((member, why)) => write!(f, "the trial on {member} has failed: {why}"),
            Self::Members(refusals) => f.write_str(&some(refusals.iter().map(|(member, why)| format!("{member}: {why}")).collect(), "; ")),
        }
    }
}
