//! The admin API's request and response types for the event log.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The events of one node that match the query.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeEvents {
    // No default, because events cannot be put into a timeline without it.
    /// The time of the node, in milliseconds since 1970.
    pub now_ms: u64,
    /// The matching events, newest first.
    #[serde(default)]
    pub items: Vec<NodeEvent>,
    /// Whether older events match, too.
    #[serde(default)]
    pub more: bool,
    /// The event kinds of which some were dropped for lack of room, each with the time of the last
    /// dropped event.
    #[serde(default)]
    pub forgotten: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeEvent {
    pub id: String,
    /// The node that has seen the event.
    pub node: String,
    #[serde(flatten)]
    pub facts: EventFacts,
}

/// What happened, and when.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EventFacts {
    pub ts: String,
    /// The time of the event, in milliseconds since 1970.
    pub ts_ms: u64,
    /// The category of the event, such as `member`, `config`, `endpoint` or `limit`.
    pub kind: String,
    /// What happened, in a word.
    pub what: String,
    /// The name of the member, endpoint, limit or the like to which it happened.
    pub about: String,
    pub text: String,
    /// How many requests were refused.
    pub refused: Option<u64>,
}

/// The events of all members as one timeline.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterEvents {
    /// The node whose clock the timeline uses.
    pub by: String,
    /// The time of the node `by`, in milliseconds since 1970.
    pub now_ms: u64,
    /// The matching events, newest first.
    pub items: Vec<ClusterEvent>,
    /// Whether older events match, too.
    pub more: bool,
    /// The event kinds of which some were dropped for lack of room, each with the time of the last
    /// dropped event.
    pub forgotten: BTreeMap<String, String>,
    /// The clock offset of each member that has answered.
    pub clocks: Vec<EventClock>,
    pub silent: Vec<SilentMember>,
}

/// An event with all nodes that have reported it. Its time is that of the first report.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterEvent {
    /// The id under which each node has reported this event, in the order of `nodes`.
    pub ids: Vec<String>,
    pub nodes: Vec<String>,
    #[serde(flatten)]
    pub facts: EventFacts,
}

/// How far a member's clock is ahead of the clock of the node that merged the events.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EventClock {
    pub name: String,
    pub ahead_ms: i64,
    /// The most by which the measured clock difference may be off, in milliseconds.
    pub error_ms: i64,
}
