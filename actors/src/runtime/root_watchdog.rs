//! Starts and restarts the root of a node's actors. It is a plain task and not an actor, so neither
//! a failure in the tree nor a drill can end it.

mod actor;

pub use self::actor::RootWatchdog;
