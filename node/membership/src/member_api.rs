//! Types and traits for operators' requests about the cluster, and for the API requests that
//! members send to each other.

use api::members::{ClusterMember, SeenMembers};
use bytes::Bytes;
use cluster::BoxFuture;
use config::SeedAddress;
use http::Response;
use queues::QueueCommand;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use telemetry::request_id::RequestId;

/// What the admin API needs from the cluster.
pub trait ClusterBackend: Send + Sync {
    /// All members with this node, sorted by name.
    fn members(&self, now: Instant) -> Vec<ClusterMember>;

    /// The members that this node sees.
    fn visible_members(&self, now: Instant) -> SeenMembers;

    /// Returns whether a member is this node or another. `None` if there is no such member.
    fn locate(&self, member: &str) -> Option<MemberLocation>;

    /// Connects to this address to find the cluster, and tries again until a node replies.
    fn join(&self, seed: SeedAddress);

    /// Forgets members that will not come back, and returns their names. Members that are alive
    /// stay.
    fn forget(&self, selected: &ForgetRequest) -> Vec<String>;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberLocation {
    Local,
    Remote,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForgetRequest {
    Member(String),
    Region(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberApiRequest {
    pub member: String,
    /// The admin API path that is requested from the member.
    pub path: String,
    pub query: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberApiReply {
    Response {
        status: u16,
        content_type: String,
        body: Bytes,
    },
    Unreachable {
        why: String,
        /// How long the member has been unreachable, if the cluster lists it as gone.
        gone: Option<Duration>,
    },
}

/// One member's JSON response to a request for an API path, or why there is none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberAnswer {
    pub member: Arc<str>,
    pub reply: Result<Value, api::NoAnswer>,
    /// The time from the request to the cluster member until its response, by the clock of this
    /// node.
    pub waited: Range<SystemTime>,
}

pub trait AdminApiForMembers: Send + Sync {
    fn handle(
        self: Arc<Self>,
        path: String,
        query: String,
        request_id: RequestId,
    ) -> BoxFuture<'static, Response<Bytes>>;
}

/// The internal API by which members pass on configuration documents and try out changes. `None`
/// stands for an unknown path.
pub trait DocumentApi: Send + Sync {
    fn handle(
        self: Arc<Self>,
        operation: String,
        query: String,
    ) -> BoxFuture<'static, Option<Bytes>>;
}

pub trait QueueCommands: Send + Sync {
    /// Carries out an operator's command for a queue. The JSON result is null if this node has no
    /// such queue, and has the field `error` if the command has failed.
    fn carry_out(self: Arc<Self>, order: QueueCommand) -> BoxFuture<'static, Value>;
}

pub trait DrainRequests: Send + Sync {
    /// Drains an endpoint or ends its drain. May wait for a reload that is under way.
    fn carry_out(&self, order: &MemberDrainRequest) -> DrainOutcome;
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberDrainRequest {
    pub service: String,
    pub endpoint: String,
    pub draining: bool,
    /// Whether to drain the endpoint even if no other one is healthy.
    pub force: bool,
}

/// A member's response to a [`MemberDrainRequest`]. Its fields have no serde defaults, so that no
/// unrelated JSON is parsed as a confirmation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum DrainOutcome {
    Done { changed: bool, active_requests: u32 },
    Refused { why: String },
}
