//! This node as a member of its cluster: its certificate, the authentication of peers, and its
//! tasks for the cluster.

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
