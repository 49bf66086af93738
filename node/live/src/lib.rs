//! The configuration that a node serves, with its state. `snapshot` has the routes and services,
//! `auth` the providers (issuers' keys, introspection, browser logins, password files and external
//! authorisers), and `supervision` their actors. `bans`, `pressure` and `drain` belong to the whole
//! node.
//!
//! It is built from a checked `config` and the connections of `outbound`. Requests read it through
//! `current_snapshot`, without a lock.

pub mod answer_counts;
pub mod auth;
pub mod bans;
pub mod cache_sweep;
pub mod connection_counts;
pub mod current_snapshot;
pub mod drain;
pub mod endpoint_watch;
pub mod failed_handshakes;
pub mod grpc_methods;
pub(crate) mod grpc_reflection;
pub mod listeners;
pub(crate) mod loop_marks;
pub mod otlp_exporter;
pub mod pressure;
pub mod reload_request;
pub mod service_outcomes;
pub mod snapshot;
pub mod start_error;
pub mod status;
pub mod supervision;
