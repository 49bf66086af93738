//! The data plane: all code that a request runs and all state that it reads. This includes
//! listeners, request handling, the active configuration, endpoints and the node's cluster
//! membership.
//!
//! The crate `node` builds these parts and starts their tasks. An item is `pub` only if another
//! crate needs it.

pub mod bodies;
pub mod cache;
pub mod listener;
pub mod live;
pub mod membership;
pub mod outbound;
mod previous_release;
pub mod protocol;
pub mod queues;
pub mod records;
pub mod request;
pub mod telemetry;
pub mod usage;
pub mod world;
