//! Metrics, logs and traces of a node.
//!
//! All of them belong to one node. There is no global recorder, so that one process can run many nodes. Requests use handles that were
//! created with their revision, and change only atomics. Formatting, writing and locking happen elsewhere. Data that cannot be stored in
//! time is dropped and counted, and delays no request.

pub mod access_log;
pub(crate) mod descriptor_shortage;
pub(crate) mod events;
pub mod histogram;
pub(crate) mod log;
pub mod metrics;
pub(crate) mod otlp;
pub(crate) mod recent_requests;
pub(crate) mod refused_callers;
pub mod request_id;
pub mod traces;
pub(crate) mod unreadable_requests;
pub(crate) mod version_calls;
