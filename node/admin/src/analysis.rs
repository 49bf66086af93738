//! Computes what the admin API, the commands and the metrics report about a node. Nothing here
//! knows an admin request or its reply.

pub mod explain;
pub mod impact;
pub mod incidents;
pub(super) mod limits;
pub(super) mod member_answers;
pub mod node_metrics;
pub(super) mod overload;
pub(super) mod overview;
pub mod problems;
pub(super) mod queues;
pub mod request_story;
pub(super) mod traffic;
pub(super) mod upstreams;
pub mod watch;
