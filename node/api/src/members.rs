//! The admin API's request and response types for cluster members.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Why a node is not ready. `/readyz` lists these for an admin, one on each line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display, strum::EnumString)]
pub enum ReadinessObstacle {
    #[strum(serialize = "starting")]
    Starting,
    /// The commands of earlier releases look for this text, so it cannot change.
    #[strum(serialize = "draining")]
    Draining,
    #[strum(serialize = "rejected by the cluster")]
    Rejected,
    #[strum(serialize = "catching up with other nodes")]
    CatchingUp,
    #[strum(serialize = "waiting for clients and API keys from the cluster")]
    AwaitsRecords,
    #[strum(serialize = "waiting for configuration from the cluster")]
    AwaitsConfiguration,
    #[strum(serialize = "cannot serve routes that members of an earlier release serve")]
    ServesLess,
    #[strum(serialize = "waiting for objects from Kubernetes")]
    AwaitsObjects,
    #[strum(serialize = "waiting for quota usage from other nodes")]
    AwaitsQuotas,
}

/// A member as this node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterMember {
    pub name: String,
    /// Whether the member is this node.
    #[serde(rename = "self")]
    pub is_self: bool,
    pub region: String,
    pub zone: String,
    /// The state that the member reports, such as `joining`, `serving` or `draining`.
    pub state: String,
    /// How this node sees the member: `alive`, `gone` or `left`.
    pub seen: String,
    pub gone_for_ms: Option<u64>,
    /// A number that grows with each start of the member.
    pub generation: u64,
    /// The address at which peers connect to the member.
    pub address: String,
    /// The member's release.
    pub build: String,
    /// The oldest and the newest version of the peer protocol that the member supports.
    pub protocol: [u16; 2],
    /// A hash of the configuration that the member serves.
    pub configuration: String,
    /// Whether the member's configuration differs from this node's.
    pub configuration_differs: bool,
    /// The member's load in percent. Known only within its region.
    pub load_percent: u8,
    /// Whether the member represents its region towards the others.
    pub representative: bool,
    /// The representative through which this node knows of the member; null if it is known
    /// directly.
    pub told_by: Option<String>,
    /// This node's connection to the member; null if there is none.
    pub link: Option<MemberLink>,
}

/// The connection of this node to a member.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberLink {
    pub dialed_by_us: bool,
    pub age_ms: u64,
    /// The time since the last frame was received.
    pub silent_for_ms: u64,
    pub round_trip_ms: Option<f64>,
    /// The offset of the member's clock in milliseconds, positive if it is ahead.
    pub clock_offset_ms: Option<f64>,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub frames_in: u64,
    pub frames_out: u64,
}

/// The members that one node sees.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SeenMembers {
    pub by: String,
    /// `alive` or `gone` for each member that has not left, and for the node itself.
    pub sees: BTreeMap<String, String>,
    /// The generation of each live cluster member: a number that grows with each start of that
    /// member.
    pub generations: BTreeMap<String, u64>,
}

/// Which members see each other.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberViews {
    /// The node that has collected each member's view of the cluster membership. `region` is its
    /// region.
    pub by: String,
    pub region: String,
    /// All members that have not left.
    pub members: Vec<String>,
    pub views: Vec<MemberView>,
    /// Pairs of live members of which one does not see the other.
    pub disagree: Vec<UnseenMember>,
    pub regions: BTreeMap<String, RegionReport>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberView {
    pub by: String,
    /// The source of the member's view: `itself`, or `gossip` if it has not answered; null if its
    /// view is not known.
    pub told_by: Option<String>,
    /// `alive` or `gone` for each member; by gossip also `unknown` or `unsure`.
    pub sees: Option<BTreeMap<String, String>>,
    /// Why the member has not answered.
    pub why: Option<String>,
}

/// The member `by` does not see the member `not`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UnseenMember {
    pub by: String,
    pub not: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RegionReport {
    pub reachable: bool,
    pub representatives: Vec<String>,
    /// The regions that this region reports as reachable.
    pub sees: Vec<String>,
    /// The region's usable endpoints, by service.
    pub health: BTreeMap<String, RegionEndpoints>,
}

/// How many endpoints of a service the members of a region can use.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RegionEndpoints {
    pub usable: u32,
    pub total: u32,
}

/// A node to which this one connects in order to find its cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Address")]
pub struct JoinRequest {
    #[schemars(example = &"192.0.2.7:7900")]
    pub address: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct JoinReport {
    pub address: String,
}

/// The members that will not come back: either one by its `name`, or all of a `region`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Gone")]
pub struct GoneMembers {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ForgottenMembers {
    pub forgotten: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Leave")]
pub struct LeaveRequest {
    /// Whether the node first gives load balancers time to notice, as on SIGTERM. Otherwise it
    /// leaves as on SIGINT.
    pub wait: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LeaveReport {
    pub name: String,
    pub wait: bool,
    /// The process has ended after this time at the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ForceReadyReport {
    pub name: String,
    /// Whether the node was waiting for its cluster, and has stopped waiting.
    pub overridden: bool,
    /// Why the node was not ready when it got the command.
    pub obstacles: Vec<String>,
}
