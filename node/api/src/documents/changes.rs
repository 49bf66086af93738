//! The admin API's types that describe a configuration change: what it would do, and the result of
//! applying it.

use super::{DocumentConflict, DraftImpact, MemberDocuments};
use crate::{DraftProblem, SilentMember};
use config::{ConfigDiff, ResourceChanges};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use std::sync::Arc;

/// What a configuration change does or would do. The fields that are about one document are about
/// the named one, or else the first that changes. Some fields belong only to a dry run, and some
/// only to a change that is stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DocumentChange")]
pub struct ChangeReport {
    pub document: Arc<str>,
    /// Whether the configuration change was stored in the cluster. False for a dry run, and if
    /// there was nothing to change.
    pub stored: bool,
    /// Whether all configuration documents already had the submitted contents.
    pub same: bool,
    /// Whether the configuration document existed before the change.
    pub exists: bool,
    pub created: bool,
    /// The configuration document's new revision if the change is stored, and otherwise the same as
    /// `previous`.
    pub revision: Option<String>,
    /// The revision of the configuration document that was served before the change.
    pub previous: Option<String>,
    /// The configuration revisions whose conflicts with concurrent changes are resolved by this
    /// change.
    pub settles: Vec<String>,
    /// A one-line summary of `diff`.
    pub summary: String,
    pub diff: ConfigChanges,
    /// The warnings about the submitted configuration document.
    pub problems: Vec<DraftProblem>,
    /// The outcome for each document, if the change or rollback covers several documents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub documents: Option<Vec<DocumentOutcome>>,
    /// For a directory: the documents that only the cluster has, and that stay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlisted: Vec<Arc<str>>,
    /// A sentence for each queue whose messages the configuration change leaves behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_behind: Option<Vec<String>>,
    /// The members that do not serve the stored configuration, against which the proposed one is
    /// compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<MemberDocuments>>,
    /// How the configuration change would affect recent requests. Null for a change that is stored
    /// without a canary trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impact: Option<Option<DraftImpact>>,

    /// In a dry run: whether the proposed configuration is compared with the node's local
    /// configuration files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub against_files: Option<bool>,
    /// In a dry run: the stages that a canary trial of the configuration change would have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stages: Option<Vec<String>>,
    /// In a dry run: a unified diff of the configuration text, or null if `against_files` is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text_diff: Option<Option<String>>,

    /// For a stored configuration change: the stages of its canary trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<Vec<TrialStageReport>>,
    /// For a stored configuration change: the cluster members that serve it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub served_by: Option<Vec<Arc<str>>>,
    /// For a stored configuration change: the cluster members that serve their local configuration
    /// files instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving_files: Option<Vec<Arc<str>>>,
    /// For a stored configuration change: the other cluster members that do not serve it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<SilentMember>>,
    /// For a stored configuration change: null, unless a change that was made at the same time
    /// keeps it from being served.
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

    /// Returns the configuration document's revision before the change, unless that revision
    /// removed the document.
    pub fn served_revision(&self) -> Option<&str> {
        if self.exists {
            self.previous.as_deref()
        } else {
            None
        }
    }
}

/// The outcome for one configuration document in a change of several. The fields mean what they do
/// for a change of one document.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DocumentOutcome {
    pub document: Arc<str>,
    pub stored: bool,
    pub same: bool,
    pub exists: bool,
    pub created: bool,
    /// Whether the change removes the document.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    pub revision: Option<String>,
    pub previous: Option<String>,
    /// A one-line summary of `diff`. Absent, as `diff` is, if no route, service or other definition
    /// in the configuration document changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diff: Option<ConfigChanges>,
}

impl DocumentOutcome {
    pub fn served_revision(&self) -> Option<&str> {
        if self.exists {
            self.previous.as_deref()
        } else {
            None
        }
    }
}

/// A stage that a configuration change has passed in its canary trial, in which some nodes serve it
/// before the others.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrialStageReport {
    /// The stage of the configuration's canary trial, as written in `trial` of `[config]`.
    pub stage: String,
    /// The cluster members that served the proposed configuration in this stage of its canary
    /// trial.
    pub members: Vec<Arc<str>>,
    /// The number of requests that the proposed configuration answered in this stage of its canary
    /// trial.
    pub requests: u64,
    /// The number of requests in the configuration's canary trial that the cache answered alone.
    pub hits: u64,
    /// The number of requests in the configuration's canary trial that were refused: with a status
    /// from 400 to 498, other than 404.
    pub refusals: u64,
    /// The number of requests in the configuration's canary trial that went to changed routes,
    /// without cache hits. Null if these are not known.
    pub changed_requests: Option<u64>,
    /// Whether this stage of the canary trial had enough requests to judge the proposed
    /// configuration.
    pub judged: bool,
}

/// Kubernetes objects as `kubectl apply` would get them.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Objects")]
pub struct ObjectsDraft {
    #[schemars(with = "Vec<Map<String, Value>>")]
    pub objects: Vec<Value>,
    /// Whether to also report how the Kubernetes objects would affect this node's recent requests.
    #[serde(default, deserialize_with = "is_true")]
    pub impact: bool,
}

/// Deserializes a flag: `true` is true, and every other value, including `null`, is false.
fn is_true<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(Value::deserialize(deserializer)? == true)
}

/// What Kubernetes objects would change at one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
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
pub struct KubernetesNote {
    pub object: String,
    pub reason: String,
    pub message: String,
}

/// The difference between two configurations. A boolean says whether the settings of that name
/// differ.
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
    /// Whether the settings for the access tokens that the cluster issues have changed.
    pub tokens: bool,
    /// Routes that asked for credentials, allowed only some networks or had conditions, and now let
    /// every caller pass.
    pub opened: Vec<Arc<str>>,
    /// Routes whose access restrictions become weaker but do not vanish, each with the keys
    /// concerned. Only for a proposed configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weakened: Vec<Arc<str>>,
    /// Changed settings that take effect only at the next start, as written in the file.
    pub later: Vec<String>,
    /// Settings that could not be applied and keep their old value, with the reason.
    pub kept: Option<String>,
}

/// The names of the added, removed and changed definitions of one kind, such as routes, in the
/// order of the configuration files.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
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
    fn from(
        ResourceChanges {
            added,
            removed,
            changed,
        }: ResourceChanges,
    ) -> Self {
        Self {
            added,
            removed,
            changed,
        }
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
            without_revocations: _,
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
        let some = || ResourceChanges {
            added: vec!["a".into()],
            removed: vec!["b".into()],
            changed: vec!["c".into()],
        };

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
