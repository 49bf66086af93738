//! This node as a member of its cluster. `authority`, `enrolment` and `tls` issue and check the
//! certificates of nodes. `cluster_node` runs the tasks that exchange records, limits, purges and
//! secrets with peers, and `cluster_node/peer_call.rs` has the form of a call between members.
//!
//! The rules are in the crate `cluster`. This crate connects them with `records`, `live` and
//! `cache`, and reaches the crates above it through the traits of `member_api`.
//!
//! A running node changes its keyring only by `replace_keyring`.

pub mod authority;
pub mod ban_task;
mod certificate_renewal;
pub mod cluster_node;
pub mod enrolment;
pub mod join_method;
pub mod limit_usage;
pub mod load_task;
mod lock_out_plan;
pub mod log_order;
pub mod member_api;
pub mod quotas;
pub mod region_secret;
mod rotation_effects;
pub mod standalone_rotation;
pub mod tls;

#[cfg(test)]
mod test_cluster;
