//! Cluster membership, the coordination of limits between nodes, persistent state, and the
//! [`World`] trait, which abstracts a node's I/O.
//!
//! A node uses the clock, random numbers, sockets, DNS, blocking work and the disk only through
//! that trait. `node/real_world/src/lib.rs` has the real implementation. `simulations` has a
//! simulated one, in which a random seed determines how the network and the clock behave.
//!
//! Invariants:
//!
//! - chitchat (the gossip library) gets only what `gossip/gossip_validator.rs` has checked, and
//!   frames are decoded only in `proto`.
//! - A peer's name comes from its certificate, except on loopback with `--insecure-dev`.
//! - A record is never removed because another node lacks it, and no merge undoes a deletion.
//!   Restoring a whole cluster from an earlier backup does.
//! - A jump of the clock removes no record: its time counts only after it has run evenly for days,
//!   or as far as the timestamps of records confirm it (`replica/retention.rs`).
//! - Only `store/migrate.rs` knows how earlier releases have stored something. A new format gets
//!   the next number, and a step there.
//! - The keyring carries rotations and lock-outs, and is merged between direct peers only
//!   (`keyring/history.rs`).
//! - A node that needs the records is never made ready without them by a timeout (`first_sync.rs`).
//!   Their age survives restarts and pauses, and passes to new nodes with them (`freshness.rs`).
//! - Each line of a node's log has a level and an area, and goes through `log!`, which drops a
//!   filtered line after one atomic load (`log.rs`).
//! - Retries use `backoff`. Only repeated quota reports and the polling of a cache in Redis double
//!   their own waits.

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
