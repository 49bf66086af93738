//! The parts of a checked configuration: names resolved, defaults filled in, every quantity in its
//! own type.
//!
//! The other crates work with these types. `gateway_config` puts them together.

mod account;
mod acme;
mod admin;
mod api;
mod auth;
mod ban;
mod bodies;
mod cache;
mod cluster;
pub mod common_requests;
mod config_settings;
mod credentials;
mod describe;
mod endpoint;
mod envoy;
mod equality;
mod grpc;
mod health;
mod key_vault;
mod kubernetes;
mod limit;
mod listener;
mod login;
mod lookup;
mod node;
mod otlp;
mod overload;
mod processor;
mod queue;
mod redis;
mod route;
mod serialize;
mod service;
mod telemetry;
mod tokens;
mod webhook;

pub use account::*;
pub use acme::*;
pub use admin::*;
pub use api::*;
pub use auth::*;
pub use ban::*;
pub use bodies::*;
pub use cache::*;
pub use cluster::*;
pub use config_settings::*;
pub use credentials::*;
pub(crate) use describe::{UndescribedKeys, describe_edits, remove_locations};
pub use endpoint::*;
pub use envoy::*;
pub use grpc::*;
pub use health::*;
pub use key_vault::*;
pub use kubernetes::*;
pub use limit::*;
pub use listener::*;
pub use login::*;
pub use lookup::*;
pub use node::*;
pub use otlp::*;
pub use overload::*;
pub use processor::*;
pub use queue::*;
pub use redis::*;
pub use route::*;
pub use service::*;
pub use telemetry::*;
pub use tokens::*;
pub use webhook::*;

use serialize::{
    header_name, header_names, header_value, serialize_duration, serialize_duration_or_forever,
    serialize_duration_or_none,
};
