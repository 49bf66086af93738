//! Admin API requests and replies about configuration documents (the configuration files stored in
//! the cluster) and their changes.

mod changes;
mod impact;

pub use changes::{
    ChangeReport, ConfigChanges, DocumentOutcome, KubernetesNote, ObjectsDiff, ObjectsDraft,
    TrialStageReport,
};
pub use impact::{
    DraftImpact, ExampleRequest, Finding, FindingKind, ImpactReport, NewStatuses, RequestCount,
    StatusForecast,
};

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
    /// The main file of the configuration document, which includes the others.
    #[schemars(example = &"orders.toml")]
    pub main: Arc<str>,
    /// The document's files, by relative path.
    pub files: BTreeMap<Arc<str>, DocumentFile>,
}

/// Several configuration documents that are checked, tried and served as one change.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[serde(rename = "Folder")]
pub struct Directory {
    /// The documents to apply, by name.
    pub documents: BTreeMap<Arc<str>, DocumentFiles>,
    /// The configuration documents that the change removes, if they exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<Arc<str>>,
    /// Whether the change also removes all other documents that the operator may change. Otherwise
    /// they stay as they are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prune: bool,
    /// Preconditions by document name: the revision that the document has to be at, or `none` if it
    /// must not exist. Not checked for a document that is already served with the given content.
    #[serde(default)]
    pub expect: BTreeMap<Arc<str>, String>,
}

/// What [`Directory::expect`] takes for a document that must not exist yet.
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
            Err(_) => DocumentFile::Binary {
                base64: STANDARD.encode(bytes),
            },
        };

        Self {
            main: content.main.clone(),
            files: content
                .files
                .iter()
                .map(|(path, bytes)| (path.clone(), file(bytes)))
                .collect(),
        }
    }

    /// Converts the files of a document from their JSON form to bytes. `None` if one is not valid
    /// base64. Paths and sizes are not checked.
    pub fn decode(self) -> Option<DocumentContent> {
        let mut files = BTreeMap::new();
        for (path, file) in self.files {
            let bytes = match file {
                DocumentFile::Text(text) => text.into_bytes(),
                DocumentFile::Binary { base64 } => STANDARD.decode(base64).ok()?,
            };
            files.insert(path, bytes.into());
        }

        Some(DocumentContent {
            main: self.main,
            files,
        })
    }
}

/// One revision of a configuration document. Of a revision that the node has yet to fetch, it knows
/// only `document`, `revision` and `at`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevisionSummary {
    pub document: Arc<str>,
    /// A prefix of the hash that identifies this revision of the configuration document.
    pub revision: String,
    /// The node at which the configuration change was submitted.
    pub at: Arc<str>,
    /// The revision of the configuration document that this one has replaced; null for the first
    /// one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<Option<String>>,
    /// Whether the revision removes the configuration document.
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
    /// An id shared by the revisions of all configuration documents that were changed together.
    /// Absent for a change of a single document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
}

/// A configuration document with the revision that is served.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ListedDocument {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// The number of changes to the configuration document that are not served because they
    /// conflict with a concurrent change.
    pub conflicts: usize,
    /// The number of routes in the configuration document. Null at a node that serves its local
    /// configuration files, as are `services` and `limits`.
    pub routes: Option<usize>,
    pub services: Option<usize>,
    pub limits: Option<usize>,
    /// Whether a change of the configuration document is under way at this node.
    pub changing: bool,
}

/// A revision in the history of a configuration document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ListedRevision {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// The state of the configuration revision: `served`, `replaced`, or after a conflict with a
    /// concurrent change `set_aside` or `lost`.
    pub state: String,
}

/// A revision of a configuration document, with its files. One that removes its document has none.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevisionWithFiles {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// The number of changes to the configuration document that are not served because of a
    /// conflict. Absent if a specific revision is requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<usize>,
    /// The main file of the configuration document, which includes the others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub main: Option<Arc<str>>,
    /// The document's files, by relative path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<BTreeMap<Arc<str>, DocumentFile>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevisionDiff {
    /// A unified diff. Null if the revision or the one before it is no longer kept.
    pub text_diff: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Rollback")]
pub struct RollbackTarget {
    /// The revision to return to, as at least four digits of its hash. If not set, the revision
    /// before the one that is served.
    pub revision: Option<String>,
}

/// The configuration changes that are not served because of conflicts, and the configuration that
/// each cluster member serves.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConfigConflicts {
    pub items: Vec<DocumentConflict>,
    pub members: Vec<MemberDocuments>,
    /// Always empty.
    pub older: Vec<Arc<str>>,
    pub silent: Vec<SilentMember>,
}

/// A configuration change that is stored and not served, because another one was made at the same
/// time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DocumentConflict {
    #[serde(flatten)]
    pub summary: RevisionSummary,
    /// Why the configuration change is not served: `set_aside` if it is incompatible with a
    /// concurrent change, `lost` if that changed the same document.
    pub state: String,
    pub why: String,
    /// The command that reapplies the configuration change that a conflict keeps from being served.
    pub restore: String,
    /// The command that dismisses the conflicting configuration change and keeps what is served.
    pub dismiss: String,
}

/// Which configuration a member serves, and which of the cluster's configuration documents it
/// cannot serve.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemberDocuments {
    pub name: Arc<str>,
    /// `cluster` if the member serves the documents, `file` if it serves its own files.
    pub source: String,
    /// The revision of the member's whole configuration.
    pub revision: String,
    /// Why the cluster member keeps its whole previous configuration, or else why it cannot serve
    /// the first document in `held`.
    pub hold: Option<String>,
    /// The configuration documents that the cluster member does not serve in their current version.
    /// Empty while it keeps its whole previous configuration.
    pub held: Vec<HeldDocumentReport>,
    /// Whether the member should serve the cluster's configuration documents but has no
    /// configuration, not even an earlier one.
    pub serves_nothing: bool,
    /// Why the cluster member cannot store configuration documents on its disk.
    pub disk: Option<String>,
    /// The proposed configurations that the cluster member is serving as a canary trial.
    pub trials: Vec<String>,
    /// The number of configuration changes that the cluster member has yet to fetch.
    pub fetching: usize,
}

/// A configuration document that a cluster member cannot serve in its current version.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HeldDocumentReport {
    pub document: Arc<str>,
    /// Whether the cluster member answers 503 on the configuration document's routes. Otherwise it
    /// keeps the version that it last served.
    pub closed: bool,
    pub why: String,
}

/// A route, service or limit as it is served. Its other fields are those that it has in
/// `/v1/config`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServedConfigPart {
    /// The configuration document that defines the route, service or limit. Null if the node's
    /// local files define it.
    pub document: Option<String>,
    /// The table of the route, service or limit as it is written. Null if it is from the node's
    /// local files, whose text may have secrets.
    #[schemars(with = "Option<Map<String, Value>>")]
    pub spec: Option<Value>,
    #[serde(flatten)]
    pub description: Map<String, Value>,
}

/// The settings of a route, service or limit, with the same keys as in a configuration file. A GET
/// returns them as `spec`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Spec")]
pub struct PartSpec(pub Map<String, Value>);
