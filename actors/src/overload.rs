//! Overload protection: sheds load so that a service gets no more requests than it can answer in
//! time.
//!
//! Requests are counted in the [`ServiceLoad`] of their service, and each node reports these counts
//! ten times a second. The oldest member of the region passes all reports to its `controller`,
//! which detects overload and estimates the service's capacity. `shedding` then selects the
//! requests to refuse. The decision is sent to all nodes, which apply it to their requests. A node
//! that receives no decision makes its own, starting from the last one (`region`). The node's
//! `node/membership/src/load_task.rs` sends the reports and the decisions.

mod baseline;
mod controller;
mod limiting;
mod region;
mod service_load;
mod shedding;
#[cfg(test)]
mod tests;
mod window;

pub use region::{Outgoing, RegionLoad, RegionMembers, TICK};
pub use service_load::{LoadStatus, RouteLoad, ServiceLoad, Verdict};
