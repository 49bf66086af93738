//! Decides whether a request may use a route, and where it goes.

pub(super) mod action;
pub(super) mod api_version;
pub(super) mod bans;
pub(super) mod choice;
pub(super) mod conditions;
pub(super) mod final_slash;
pub(super) mod identify;
pub(super) mod importance;
pub mod limits;
pub(super) mod operation;
pub(super) mod overload;
pub(super) mod pressure;
pub(super) mod routing;
pub(super) mod sent_path;
pub(super) mod slots;
pub(super) mod transparency;
