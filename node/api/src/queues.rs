//! The admin API's request and response types for message queues.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The queues of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeQueues {
    pub items: Vec<QueueReport>,
    /// The queues of members that are not alive, as they last reported them.
    pub stranded: Vec<QueueReport>,
}

/// The queues of all members.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterQueues {
    /// The queue reports, sorted by queue and then by node.
    pub items: Vec<QueueReport>,
    pub silent: Vec<SilentMember>,
}

/// One queue on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueueReport {
    pub queue: String,
    pub node: String,
    /// `delivering`, `storing` without `deliver`, `paused`, `held`, `unconfigured`, `unavailable`,
    /// or `stranded` on a node that is down.
    pub state: String,
    /// Whether the queue is in a broker. Its counts are then those of all nodes, and null if the
    /// broker does not tell.
    pub is_in_broker: bool,
    /// The number of waiting messages, including those in flight.
    pub waiting: Option<u64>,
    pub in_flight: u64,
    pub dead: Option<u64>,
    /// The age of the oldest waiting message.
    pub oldest_ms: Option<u64>,
    /// The bytes that the queue takes on disk.
    pub used: Option<u64>,
    /// The bytes that the queue may take.
    pub size: Option<u64>,
    pub last_error: Option<String>,
    pub last_error_ago_ms: Option<u64>,
    /// The message totals of the queue on this node's disk.
    #[serde(rename = "books")]
    pub counters: Option<QueueCounters>,
    /// Whether the queue has lost messages since the node started.
    pub has_lost: bool,
    /// How many messages the running admin commands on this queue have dealt with.
    pub progress: Option<u64>,
    /// Whether the node is shutting down, and delivers no more messages of the queue.
    pub is_final: bool,
}

/// What has become of the messages of a queue on disk, also over restarts: taken = delivered +
/// waiting + dead + discarded + lost.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "QueueBooks")]
pub struct QueueCounters {
    pub taken: u64,
    pub delivered: u64,
    pub discarded: u64,
    pub lost: u64,
}

/// The messages that an admin command on a queue applies to: either `id` or `all`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "DeadLetters")]
pub struct ChosenMessages {
    #[schemars(regex(pattern = "^[0-9a-fA-F]{32}$"))]
    pub id: Option<String>,
    pub all: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "QueueMove")]
pub struct MoveTarget {
    /// The queue that gets the messages.
    pub to: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AbsentNode {
    pub node: String,
}

/// Each member's result of an admin command on a queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueueOrderReport {
    /// The results of the members that have the queue. One that has messages both in a broker and
    /// on its disk is listed twice.
    pub nodes: Vec<MemberQueueResult>,
    pub silent: Vec<SilentMember>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemberQueueResult {
    pub name: Arc<str>,
    #[serde(flatten)]
    pub result: QueueOrderResult,
}

/// One node's result of an admin command on a message queue. Cluster members also send it to each
/// other.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QueueOrderResult {
    /// The number of messages that the admin command has dealt with, or of all dead letters if
    /// these are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The first dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead: Option<Vec<DeadLetter>>,
    /// Why the admin command on the queue has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the node is still running the admin command on the queue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub running: bool,
}

impl QueueOrderResult {
    pub fn failed(why: impl ToString) -> Self {
        Self {
            error: Some(why.to_string()),
            ..Self::default()
        }
    }
}

/// A message whose delivery has been given up.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DeadLetter {
    pub id: String,
    pub request_id: Option<String>,
    /// When the message was stored, in milliseconds since 1970.
    pub stored_ms: u64,
    pub method: String,
    /// The first 200 characters of the message's path.
    pub path: String,
    /// The length of the body.
    pub bytes: usize,
    /// Why delivery was given up.
    pub failure: String,
}
