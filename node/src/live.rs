//! What a revision of the configuration is while it serves: routes, services, providers and listeners, and the actors that maintain them.

pub(crate) mod acme;
pub(crate) mod answer_counts;
pub(crate) mod auth;
pub(crate) mod bans;
pub(crate) mod cache_sweep;
pub(crate) mod connection_counts;
pub(crate) mod current_snapshot;
pub(crate) mod drain;
pub(crate) mod endpoint_watch;
pub(crate) mod failed_handshakes;
pub(crate) mod full_addresses;
pub(crate) mod grpc_methods;
pub(crate) mod grpc_reflection;
pub(crate) mod listeners;
pub(crate) mod loop_marks;
pub(crate) mod otlp_exporter;
pub(crate) mod pressure;
pub mod reload_request;
pub(crate) mod snapshot;
pub(crate) mod start_error;
pub(crate) mod status;
pub(crate) mod supervision;
