//! Cluster membership, the coordination of limits between nodes, persistent state, and the
//! [`World`] trait, which abstracts a node's I/O.
//!
//! A node uses the clock, random numbers, sockets, DNS, blocking work and the disk only through
//! that trait. `node/real_world/src/lib.rs` has the real implementation. `simulations` has a
//! simulated one, in which a random seed determines how the network and the clock behave.

pub mod backoff;
pub mod bans;
pub mod dns;
pub mod documents;
pub mod exclusion;
pub mod first_sync;
pub mod freshness;
pub mod gossip;
pub mod health;
pub mod hybrid_clock;
pub mod isolation;
pub mod join_token;
pub mod keyring;
pub mod limits;
mod lock;
pub mod log;
pub mod member;
pub mod peer_authenticator;
pub mod peers;
pub mod per_worker;
pub mod purges;
pub mod remembered_peers;
pub mod replica;
mod stable_hash;
pub mod store;
pub mod topology;
pub mod transfer_pace;
pub mod url_secrets;
pub mod visibility;
mod world;

#[cfg(test)]
#[path = "../../tests/support/inputs.rs"]
mod inputs;

pub use lock::lock;
pub use proto::load;
pub use stable_hash::stable_hash;
pub use world::*;
