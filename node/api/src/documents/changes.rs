//! What a change of the configuration would do, and what has become of it.

use super::{DocumentConflict, DraftImpact, MemberDocuments};
use crate::{DraftProblem, SilentMember};
use config::{ConfigDiff, ResourceChanges};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use std::sync::Arc;

/// What a configuration change does or would do. The fields that are about one document are about the named one, or else the first that
/// changes. Some fields belong only to a dry run, and some only to a change that is stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "DocumentChange")]
pub struct ChangeReport {
    pub document: Arc<str>,
    /// Whether the change was stored. False for a dry run, and if there was nothing to change.
    pub stored: bool,
    /// Whether all documents had these contents already.
    pub same: bool,
    /// Whether the document existed before.
    pub exists: bool,
    pub created: bool,
    /// The new revision if it is stored, and otherwise the same as `previous`.
    pub revision: Option<String>,
    /// The revision that was served before.
    pub previous: Option<String>,
    /// The revisions whose conflicts the change ends.
    pub settles: Vec<String>,
    /// A one-line summary of `diff`.
    pub summary: String,
    pub diff: ConfigChanges,
    /// The warnings about the document.
    pub problems: Vec<DraftProblem>,
    /// The outcome for each document, if the change or rollback covers several documents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub documents: Option<Vec<DocumentOutcome>>,
    /// A sentence for each queue whose messages the change leaves behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_behind: Option<Vec<String>>,
    /// The members that do not serve the stored configuration, against which the proposed one is compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<MemberDocuments>>,
    /// What the change does to recent requests. Null for a change that is stored without a trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impact: Option<Option<DraftImpact>>,

    /// In a dry run: whether the draft is compared with the node's own files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub against_files: Option<bool>,
    /// In a dry run: the stages that a trial would have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stages: Option<Vec<String>>,
    /// In a dry run: a unified diff, or null with `against_files`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text_diff: Option<Option<String>>,

    /// For a stored change: the stages of its trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<Vec<TrialStageReport>>,
    /// For a stored change: the members that serve it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub served_by: Option<Vec<Arc<str>>>,
    /// For a stored change: the members that serve their own files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving_files: Option<Vec<Arc<str>>>,
    /// For a stored change: the other members that do not serve it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<SilentMember>>,
    /// For a stored change: null, unless a change that was made at the same time keeps it from being served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflict: Option<Option<DocumentConflict>>,
}

impl ChangeReport {
    pub fn impact(&self) -> Option<&DraftImpact> {
        self.impact.as_ref()?.as_ref()
    }

    pub fn conflict(&self) -> Option<&DocumentConflict> {
        self.conflict.as_ref()?.as_ref()
    }

    /// The revision before the change, unless that one has removed the document.
    pub fn served_revision(&self) -> Option<&str> {
        if self.exists { self.previous.as_deref() } else { None }
    }
}

/// One of the documents of a change. The fields mean what they do for a change of one document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DocumentOutcome {
    pub document: Arc<str>,
    pub stored: bool,
    pub same: bool,
    pub exists: bool,
    pub created: bool,
    pub revision: Option<String>,
    pub previous: Option<String>,
    /// A one-line summary of `diff`. Absent, as `diff` is, if none of the document's parts changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diff: Option<ConfigChanges>,
}

impl DocumentOutcome {
    pub fn served_revision(&self) -> Option<&str> {
        if self.exists { self.previous.as_deref() } else { None }
    }
}

/// A stage of a trial that the change has passed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrialStageReport {
    /// The stage, as written in `trial` of `[config]`.
    pub stage: String,
    /// The members that have served the draft configuration.
    pub members: Vec<Arc<str>>,
    /// The requests that the draft configuration has answered.
    pub requests: u64,
    /// The requests of the trial that the cache answered alone.
    pub hits: u64,
    /// The requests of the trial that were refused: with a status from 400 to 498, other than 404.
    pub refusals: u64,
    /// The requests of the trial that went to changed routes, without cache hits. Null if these are not known.
    pub changed_requests: Option<u64>,
    /// Whether there were enough requests for a verdict.
    pub judged: bool,
}

/// Kubernetes objects as `kubectl apply` would get them.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Objects")]
pub struct ObjectsDraft {
    #[schemars(with = "Vec<Map<String, Value>>")]
    pub objects: Vec<Value>,
    /// Also say what would become of this node's recent requests.
    #[serde(default, deserialize_with = "is_true")]
    pub impact: bool,
}

/// Deserializes a flag: `true` is true, and every other value, including `null`, is false.
fn is_true<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(Value::deserialize(deserializer)? == true)
}

/// What Kubernetes objects would change at one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ObjectsDiff {
    /// Whether the Kubernetes objects would change nothing.
    pub same: bool,
    /// A one-line summary of `diff`.
    pub summary: String,
    pub diff: ConfigChanges,
    /// The new notes about Kubernetes objects that the change would cause.
    pub notes: Vec<KubernetesNote>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impact: Option<DraftImpact>,
}

/// A message for operators about a Kubernetes object.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KubernetesNote {
    pub object: String,
    pub reason: String,
    pub message: String,
}

/// The difference between two configurations. A boolean says whether the settings of that name differ.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigChanges {
    pub listeners: ChangedNames,
    pub services: ChangedNames,
    pub routes: ChangedNames,
    /// Named limits. Inline limits are part of their route.
    pub limits: ChangedNames,
    /// Authentication providers.
    pub auth: ChangedNames,
    #[serde(skip_serializing_if = "ChangedNames::is_empty")]
    pub queues: ChangedNames,
    #[serde(skip_serializing_if = "ChangedNames::is_empty")]
    pub processors: ChangedNames,
    #[serde(skip_serializing_if = "ChangedNames::is_empty")]
    pub bans: ChangedNames,
    pub node: bool,
    pub cluster: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub config: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cache: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub acme: bool,
    pub admin: bool,
    pub telemetry: bool,
    pub drills: bool,
    pub redis: bool,
    pub kubernetes: bool,
    /// The settings of the cluster's own tokens.
    pub tokens: bool,
    /// Routes that asked for credentials, allowed only some networks or had conditions, and now let every caller pass.
    pub opened: Vec<Arc<str>>,
    /// Routes whose access restrictions become weaker but do not vanish, each with the keys concerned. Only for a proposed configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weakened: Vec<Arc<str>>,
    /// Changed settings that take effect only at the next start, as written in the file.
    pub later: Vec<String>,
    /// Settings that could not be applied and keep their old value, with the reason.
    pub kept: Option<String>,
}

/// The names of the changed parts of one kind, in the order of the files.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ChangedNames {
    pub added: Vec<Arc<str>>,
    pub removed: Vec<Arc<str>>,
    pub changed: Vec<Arc<str>>,
}

impl ChangedNames {
    fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty() && self.changed.is_empty()
    }
}

impl From<ResourceChanges> for ChangedNames {
    fn from(ResourceChanges { added, removed, changed }: ResourceChanges) -> Self {
        Self { added, removed, changed }
    }
}

impl From<ConfigDiff> for ConfigChanges {
    fn from(diff: ConfigDiff) -> Self {
        // Without `..`, so that a new field does not compile until it is shown or left out here.
        let ConfigDiff {
            listeners,
            services,
            routes,
            limits,
            auth,
            queues,
            processors,
            bans,
            node,
            cluster,
            config,
            cache,
            acme,
            admin,
            telemetry,
            drills,
            redis,
            kubernetes,
            tokens,
            opened,
            weakened,
            later,
            kept,
            abandoned_queues: _,
            left_behind: _,
        } = diff;
        Self {
            listeners: listeners.into(),
            services: services.into(),
            routes: routes.into(),
            limits: limits.into(),
            auth: auth.into(),
            queues: queues.into(),
            processors: processors.into(),
            bans: bans.into(),
            node,
            cluster,
            config,
            cache,
            acme,
            admin,
            telemetry,
            drills,
            redis,
            kubernetes,
            tokens,
            opened,
            weakened,
            later: later.into_iter().map(String::from).collect(),
            kept,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn changes_have_the_json_of_the_difference_that_they_are_made_of() {
        let some = || ResourceChanges { added: vec!["a".into()], removed: vec!["b".into()], changed: vec!["c".into()] };
        let filled = ConfigDiff {
            routes: some(),
            queues: some(),
            bans: some(),
            cache: true,
            weakened: vec!["shop".into()],
            later: vec!["[admin]"],
            kept: Some("the listener".into()),
            ..ConfigDiff::default()
        };
        for diff in [ConfigDiff::default(), filled] {
            assert_eq!(json!(ConfigChanges::from(diff.clone())), json!(diff));
        }
    }
}
