//! Requests and replies about documents and their changes.

mod changes;
mod impact;

pub use changes::{ChangeReport, ConfigChanges, DocumentOutcome, KubernetesNote, ObjectsDiff, ObjectsDraft, TrialStageReport};
pub use impact::{DraftImpact, ExampleRequest, Finding, FindingKind, ImpactReport, NewStatuses, RequestCount, StatusForecast};

use super::SilentMember;
use base64::{Engine, engine::general_purpose::STANDARD};
use config::DocumentContent;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{collections::BTreeMap, sync::Arc};

/// A configuration document: a TOML file with the files that it includes or names.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Document")]
pub struct DocumentFiles {
    /// The file that includes the others.
    #[schemars(example = &"orders.toml")]
    pub main: Arc<str>,
    /// The document's files, by relative path.
    pub files: BTreeMap<Arc<str>, DocumentFile>,
}

/// Several configuration documents that are checked, tried and served as one change. Other documents stay as they are.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Folder {
    /// The documents to apply, by name.
    pub documents: BTreeMap<Arc<str>, DocumentFiles>,
    /// Documents that the change removes, if they exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<Arc<str>>,
    /// Preconditions by document name: the revision that the document has to be at, or `none` if it must not exist. Not checked for a
    /// document that is already served with the given content.
    #[serde(default)]
    pub expect: BTreeMap<Arc<str>, String>,
}

/// What [`Folder::expect`] takes for a document that must not exist yet.
pub const NO_REVISION: &str = "none";

/// The text of a file, or its bytes if it is no UTF-8.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum DocumentFile {
    Text(String),
    Binary { base64: String },
}

impl DocumentFiles {
    pub fn encode(content: &DocumentContent) -> Self {
        let file = |bytes: &[u8]| match std::str::from_utf8(bytes) {
            Ok(text) => DocumentFile::Text(text.into()),
            Err(_) => DocumentFile::Binary { base64: STANDARD.encode(bytes) },
        };
        Self { main: content.main.clone(), files: content.files.iter().map(|(path, bytes)| (path.clone(), file(bytes))).collect() }
    }

    /// Converts the files of a document from their JSON form to bytes. `None` if one is not valid base64. Paths and sizes are not checked.
    pub fn decode(self) -> Option<DocumentContent> {
        let mut files = BTreeMap::new();
        for (path, file) in self.files {
            let bytes = match file {
                DocumentFile::Text(text) => text.into_bytes(),
                DocumentFile::Binary { base64 } => STANDARD.decode(base64).ok()?,
            };
            files.insert(path, bytes.into());
        }
        Some(DocumentContent { main: self.main, files })
    }
}

/// One revision of a document. Of a revision that the node has yet to fetch, it knows only `document`, `revision` and `at`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RevisionSummary {
    pub document: Arc<str>,
    /// A prefix of the revision's hash.
    pub revision: String,
    /// The node that has taken the change.
    pub at: Arc<str>,
    /// The revision that this one has replaced; null for the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<Option<String>>,
    /// Whether the revision removes the document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<bool>,
    /// When the revision was made, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<String>,
    /// The operator who made the revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// An id that all revisions of one change of several documents share. Absent for other revisions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
}

/// A document with the revision that is served.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ListedDocument {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// The number of the document's changes that are not served.
    pub conflicts: usize,
    /// The number of the document's routes. Null at a node that serves its own files, as are `services` and `limits`.
    pub routes: Option<usize>,
    pub services: Option<usize>,
    pub limits: Option<usize>,
    /// Whether a change of the document is under way at this node.
    pub changing: bool,
}

/// A revision in the history.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ListedRevision {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// `served`, `replaced`, or after a conflict `set_aside` or `lost`.
    pub state: String,
}

/// A revision with its files. One that removes its document has none.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RevisionWithFiles {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// The number of the document's changes that are not served. Absent on the page of a revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<usize>,
    /// The file that includes the others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub main: Option<Arc<str>>,
    /// The document's files, by relative path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<BTreeMap<Arc<str>, DocumentFile>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RevisionDiff {
    /// A unified diff. Null if the revision or the one before it is no longer kept.
    pub text_diff: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Rollback")]
pub struct RollbackTarget {
    /// The revision to return to, as at least four digits of its hash. If not set, the revision before the one that is served.
    pub revision: Option<String>,
}

/// The changes that are not served, and what each member serves.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigConflicts {
    pub items: Vec<DocumentConflict>,
    pub members: Vec<MemberDocuments>,
    /// Members whose release has no documents.
    pub older: Vec<Arc<str>>,
    pub silent: Vec<SilentMember>,
}

/// A change that is stored and not served, because another one was made at the same time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DocumentConflict {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// Why the change is not served: `set_aside` if it does not fit a concurrent change, `lost` if that changed the same document.
    pub state: String,
    pub why: String,
    /// The command that applies the change again.
    pub restore: String,
    /// The command that ends the conflict and keeps what is served.
    pub dismiss: String,
}

/// Which configuration a member serves, and which of the cluster's configuration documents it cannot serve.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberDocuments {
    pub name: Arc<str>,
    /// `cluster` if the member serves the documents, `file` if it serves its own files.
    pub source: String,
    /// The revision of the member's whole configuration.
    pub revision: String,
    /// Why the member keeps its previous configuration as a whole, or else the first of `held`.
    pub hold: Option<String>,
    /// Single documents that the member does not serve as they are. Empty while it keeps its whole configuration.
    pub held: Vec<HeldDocumentReport>,
    /// Whether the member is to serve the documents and has no configuration, not even an earlier one.
    pub serves_nothing: bool,
    /// Why the member cannot store documents.
    pub disk: Option<String>,
    /// The draft configurations on trial at the member.
    pub trials: Vec<String>,
    /// The number of changes that the member has yet to fetch.
    pub fetching: usize,
}

/// A document that a member cannot serve as it is.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HeldDocumentReport {
    pub document: Arc<str>,
    /// Whether the member answers 503 for the document. Otherwise it keeps its last version.
    pub closed: bool,
    pub why: String,
}

/// A route, service or limit as it is served. Its other fields are those that it has in `/v1/config`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServedConfigPart {
    /// The document that defines the part. Null for a part of the node's files.
    pub document: Option<String>,
    /// The part's table as it is written. Null for a part of the node's files, whose text may have secrets.
    #[schemars(with = "Option<Map<String, Value>>")]
    pub spec: Option<Value>,
    #[serde(flatten)]
    pub description: Map<String, Value>,
}

/// The keys of the part's table in a configuration file. A GET has them as `spec`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Spec")]
pub struct PartSpec(pub Map<String, Value>);
