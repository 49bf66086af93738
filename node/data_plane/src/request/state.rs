//! What the steps of a request hand to each other, from the checked head to the body of the
//! response. Steps create these types, and none of them calls a step.

pub(super) mod admitted;
pub(super) mod attempts;
pub(crate) mod caller_tokens;
pub mod context;
pub(super) mod early_answer;
pub(super) mod facts;
pub(super) mod grpc_web;
pub(super) mod head;
pub mod hints;
pub(super) mod limit_result;
pub(super) mod login_visit;
pub(super) mod lookup_results;
pub(super) mod open_access;
pub(super) mod pending_cost;
pub(super) mod pending_purge;
pub(super) mod prepared;
pub(super) mod response_body;
pub(super) mod sampled;
pub(super) mod upstream_request;
