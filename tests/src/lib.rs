//! Shared test tools: nodes on loopback, endpoints that can misbehave, and independent clients.
//!
//! Apart from the node under test, nothing here uses the gateway's code, so that its mistakes
//! cannot hide in the tests.

#![expect(
    clippy::disallowed_methods,
    reason = "a node is met from outside here, over real sockets and with real files"
)]

mod admin_schemas;
pub mod brokers;
pub mod browser;
pub mod caller;
pub mod certificates;
pub mod clock;
pub mod cluster;
pub mod conformance;
pub mod dns;
pub mod etcd;
mod failure;
pub mod gateway;
pub mod grpc_endpoint;
pub mod h1;
pub mod h2;
pub mod hanging;
pub mod heavy;
pub mod http2;
pub mod issuer;
pub mod key_vault;
pub mod kubelet;
pub mod kubernetes;
mod long_programs;
pub mod machine;
pub mod manual;
pub mod memory;
pub mod model_clients;
pub mod net;
pub mod oauth2_proxy;
pub mod oauth_clients;
pub mod opa;
pub mod origin;
pub mod pebble;
pub mod peers;
pub mod ports;
pub mod processes;
mod real_world;
pub mod regions;
pub mod released;
pub mod scripted_issuer;
pub mod setups;
pub mod tokens;
pub mod traced_shop;
pub mod visitor;
pub mod wait;
pub mod websocket;

pub use caller::{Answer, Caller, ask, get, request};
pub use dns::NameServer;
pub use gateway::{Gateway, in_front_of, listener, read_with};
pub use memory::world;
pub use origin::{Exchange, Origin, Recorded};
