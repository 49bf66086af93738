//! Decides whether a request may use a route, and where it goes.

pub(super) mod action;
pub(super) mod api_version;
pub(super) mod bans;
pub(super) mod choice;
pub(super) mod conditions;
mod effects;
pub(super) mod head;
pub(super) mod hooks;
pub(super) mod identify;
pub mod limits;
pub(super) mod login;
pub(super) mod mcp_login;
pub(super) mod operation;
pub(super) mod overload;
pub(super) mod pressure;
mod recheck;
pub(super) mod routing;
pub mod sampling;
pub(super) mod sent_path;
pub(super) mod slots;
pub(super) mod transparency;
pub(super) mod tunnel;
