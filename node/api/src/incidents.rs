//! The admin API's types for incidents: the problems that have one cause.

use super::outcomes::{Change, Reason};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The problems that have one cause. Text between backticks is a name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Incident {
    /// Names the cause, as `service:orders` or `member_gone` do.
    pub id: String,
    /// What fails.
    pub title: String,
    /// When its first problem began, by the clock of the node that was asked.
    pub since: String,
    pub for_s: u64,
    pub reason: Reason,
    /// More facts about the cause.
    pub details: Vec<String>,
    /// The last change that could be the cause.
    pub change: Option<Change>,
    /// The first of the routes, nodes and the like that suffer from it, the worst first.
    pub affects: Vec<Affected>,
    pub affects_count: usize,
    /// What else follows from this kind of cause.
    pub effects: Vec<String>,
    pub advice: String,
    /// The command that tells more, without the program's name.
    pub next: String,
    /// The console's page of the cause, as the segments of its address.
    pub page: Vec<String>,
    /// The regions of which no node can be reached.
    pub regions: Vec<String>,
    /// The nodes that report its problems.
    pub nodes: Vec<String>,
    /// The kinds of its problems, the cause first.
    pub kinds: Vec<String>,
    pub acknowledged: Option<Acknowledged>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Affected {
    /// `route`, `service`, `listener`, `provider`, `queue`, `node` or `other`.
    pub kind: String,
    pub name: String,
    pub page: Vec<String>,
    /// The share of its requests of the last 30 seconds that were not served, if it has had any.
    pub unserved_percent: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Acknowledged {
    pub by: String,
    pub until: String,
    pub note: String,
}

/// An incident to acknowledge.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgementOrder {
    /// The incident's id.
    #[schemars(example = &"service:orders")]
    pub incident: String,
    /// For how long: at most 7d. `0s` ends an acknowledgement. Default: 1h.
    #[serde(rename = "for", default, skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"1h")]
    pub duration: Option<String>,
    /// A line for other operators.
    #[serde(default)]
    pub note: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AcknowledgementReport {
    pub incident: String,
    pub until: String,
    /// The number of problems that the incident has.
    pub problems: usize,
}

/// An acknowledgement as the node that has taken it tells others. Its times are relative, because
/// a wrong clock may be the incident.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Acknowledgement {
    pub incident: String,
    pub by: String,
    pub note: String,
    pub age_ms: u64,
    pub lasts_ms: u64,
    /// The kinds of problems and the causes that the incident had. It ends if there are others.
    pub kinds: Vec<String>,
    pub subjects: Vec<String>,
    /// The status and the error code that callers got. It ends if they get others.
    pub status: Option<u16>,
    pub code: Option<String>,
    /// How many nodes reported the incident, and its highest share of unserved requests. It ends if
    /// either grows much.
    pub node_count: usize,
    pub unserved_percent: u64,
}
