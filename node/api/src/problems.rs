//! The admin API's response types for the operational problems that nodes report.

use super::{
    SilentMember,
    incidents::{Acknowledgement, Incident},
    outcomes::{Change, SubjectOutcomes},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strum::IntoStaticStr;

#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
    IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
pub enum Severity {
    Note,
    // A severity of a later release must not pass for a note.
    #[default]
    #[serde(other)]
    Problem,
}

impl Severity {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A problem or a note that nodes report about a service, node, certificate or the like.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeProblem {
    /// The kind of problem, such as `service_down`.
    pub kind: String,
    /// `problem` if requests or messages fail, or will unless an operator acts; otherwise `note`.
    pub severity: Severity,
    /// The heading for problems of this kind, such as "services without an endpoint that works".
    pub title: String,
    /// The service, node, certificate or the like.
    pub subject: String,
    pub cause: String,
    /// The nodes that report the problem.
    pub nodes: Vec<String>,
    /// When a node first noticed the problem, by the clock of the node that was asked.
    pub since: String,
    pub for_s: u64,
    /// The command that tells more, without the program's name.
    pub next: String,
    /// The page of the console that shows the subject, as the segments of its address. Empty if
    /// that is the overview.
    pub page: Vec<String>,
    /// The number of requests at all of `nodes`, if `cause` begins with one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
    /// The service that the subject belongs to or depends on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The region of a node that is gone, if no node of that region can be reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_region: Option<String>,
    /// The last change that could be the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// The id of its incident. Only in the list of the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incident: Option<String>,
    pub is_acknowledged: bool,
    /// The cause at one node, if `cause` lists those of several.
    #[serde(skip)]
    pub first_cause: Option<String>,
}

impl NodeProblem {
    /// The cause at one of the nodes. Those of the others mostly differ only in their figures.
    pub fn one_cause(&self) -> &str {
        self.first_cause.as_ref().unwrap_or(&self.cause)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeProblems {
    pub items: Vec<NodeProblem>,
    /// The subjects with requests that were not served. They may have a problem in the sum over all
    /// nodes.
    #[serde(default)]
    pub outcomes: Vec<SubjectOutcomes>,
    /// The revocation lists in use. It is a problem if another node has newer ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revocations: Vec<ListenerRevocations>,
    /// The acknowledgements that operators have made at this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledgements: Vec<Acknowledgement>,
}

/// The revocation lists of a listener that asks for client certificates.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ListenerRevocations {
    /// The listener's section, such as `[listen.main]`.
    pub listener: String,
    /// The newest list of each CA, by its name.
    pub lists: BTreeMap<String, RevocationListAge>,
}

#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, JsonSchema,
)]
pub struct RevocationListAge {
    /// When the CA has issued the list, in seconds since 1970.
    pub issued_s: u64,
    /// The list's CRL number, if it fits into 64 bits.
    pub number: Option<u64>,
}

/// All problems of one kind, in the words of `shoal status`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Finding {
    pub level: Severity,
    /// The heading for this kind of problem, and the first of the affected services, nodes or the
    /// like.
    pub text: String,
    /// For each affected service, node or the like that `text` names: where the problem occurs,
    /// since when, and why.
    pub details: Vec<String>,
    /// The command that tells more, without the program's name.
    pub next: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterProblems {
    /// Whether the cluster has no problems, only notes or problems that are acknowledged.
    pub is_well: bool,
    /// The first of the incidents: the oldest first, and those that are acknowledged last.
    pub incidents: Vec<Incident>,
    pub incident_count: usize,
    /// The findings, problems before notes.
    pub findings: Vec<Finding>,
    pub items: Vec<NodeProblem>,
    /// The members that have not answered. They are also listed among the items.
    pub silent: Vec<SilentMember>,
}
