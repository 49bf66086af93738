//! The runtime state of the configuration revision being served: routes, services, providers,
//! listeners, and the actors that maintain them.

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
