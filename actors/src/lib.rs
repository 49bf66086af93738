//! The long-lived parts of a node. Each consists of a decision module, which is a plain struct that
//! takes the time and random numbers as arguments, and a supervised actor that runs it. Requests
//! read the state that the actors publish, and never wait for an actor.
//!
//! ```text
//! root_watchdog             a task owned by the node's startup: starts the root, and restarts it
//! └ root
//!   ├ cluster               only with a `[cluster]`: one background task for each of its duties
//!   │ ├ certificate         gets a certificate with a join token, and renews it
//!   │ ├ door                accepts connections of peers
//!   │ ├ links               connects to peers
//!   │ ├ seeds               looks for nodes that are not known yet
//!   │ ├ membership          runs gossip
//!   │ ├ records             replicates records, such as API keys, between nodes
//!   │ ├ course              applies the updates received by gossip
//!   │ └ news                publishes changes of this node
//!   ├ limits
//!   │ ├ shard:00            frees idle token buckets of one shard, and exchanges usage with other nodes
//!   │ └ … shard:63
//!   ├ overload              reports the load of services, and makes or applies load shedding decisions
//!   ├ quotas                starts new quota windows, and saves quota usage
//!   └ services              its children follow the configuration
//!     ├ shop                one supervisor for each service
//!     │ ├ service           health, outliers, breaker, discovery and balancing of the service
//!     │ └ pool:10.0.0.1:80  connections to one endpoint; added and removed with the endpoint
//!     └ …
//! ```
//!
//! All supervisors restart one for one: an actor that fails is restarted alone, with everything
//! below it, and its siblings continue. This works because actors share only state that outlives
//! them: token buckets, load counters and configuration snapshots belong to the node, and a
//! restarted actor continues with them. The other strategies in `runtime/supervisor.rs` are for
//! children that depend on state created by another child.
//!
//! An id such as `root/services/shop/pool:10.0.0.1:80` names a slot in the tree, which stays when
//! its actor is restarted (`runtime/inspect.rs`). Messages are sent to slots, supervisors list
//! slots, and operators inspect slots.
//! Only `runtime` uses ractor.
//!
//! Each top-level module imports only those listed before it: `runtime`, `limiter`, `service`,
//! `pool_controller`. `credentials` and `overload` have no actor of their own and import none of
//! these four.
//!
//! Invariants:
//!
//! - An imported key has one id, because its lookup key never changes; a pepper only encrypts that
//!   (`credentials/api_keys/lookup_keys.rs`). An import writes only the file's group of a key's
//!   terms.
//! - Quota usage is counted for each run of a node, and a jump of the clock only shelves it
//!   (`limiter/quota_windows.rs`).
//! - Gossip never overrides a node's own observations of an endpoint.
//! - Only `service/choice.rs` chooses among the services of a route.

pub mod credentials;
pub mod limiter;
pub mod overload;
pub mod pool_controller;
pub mod runtime;
pub mod service;

#[cfg(test)]
#[path = "../../tests/support/inputs.rs"]
mod inputs;
