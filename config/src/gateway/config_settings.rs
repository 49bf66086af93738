//! The `[config]` settings: where a node gets its cluster-wide configuration from, and the canary
//! stages in which a change is rolled out.

use crate::{Allowances, format_duration};
use serde::{Serialize, Serializer};
use std::{fmt, sync::Arc, time::Duration};
use strum::EnumString;

/// `[config]` of the node's own file.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ConfigSettings {
    pub source: ConfigOrigin,
    /// The canary stages, in the order in which a configuration change passes them. Empty if
    /// changes have no canary rollout.
    pub trial: Vec<TrialStage>,
    /// The files, variables and other resources of this node that configuration documents may use.
    /// Empty if the configuration is made without documents.
    #[serde(skip)]
    pub allowances: Arc<Allowances>,
}

impl ConfigSettings {
    /// Whether two `[config]` sections differ in a way that affects the running node.
    /// `[[config.allow]]` is ignored while the node serves its own file instead of the cluster's
    /// documents, although it does apply to a proposed configuration that is checked on the node.
    pub fn differs_in_effect(&self, other: &Self) -> bool {
        let Self {
            source,
            trial,
            allowances,
        } = self;
        (source, trial) != (&other.source, &other.trial)
            || *source == ConfigOrigin::Cluster && *allowances != other.allowances
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigOrigin {
    /// The shared configuration comes from the node's own file and its includes.
    File,
    /// The shared configuration comes from the documents that are stored in the cluster.
    Cluster,
}

/// One stage of a canary rollout of a configuration change: which nodes serve it before all do, and
/// for how long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrialStage {
    pub scope: TrialScope,
    pub duration: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display, EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum TrialScope {
    Node,
    Region,
}

/// Formats a rollout stage as it is written in a file: `node 10s`.
impl fmt::Display for TrialStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.scope, format_duration(self.duration))
    }
}

impl Serialize for TrialStage {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}
