//! The data plane: all code that a request runs and all state that it reads. This includes
//! listeners, request handling, the active configuration, endpoints and the node's cluster
//! membership.
//!
//! The crate `node` builds these parts and starts their tasks. An item is `pub` only if another
//! crate needs it.

pub mod listener;
pub mod request;
