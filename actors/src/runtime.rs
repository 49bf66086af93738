//! The actor runtime, which is independent of what the actors do. Each module imports only those
//! listed before it:
//!
//! `inspect` has the published state of every actor, `mailbox` its bounded queue, and `logic` the
//! interface that an actor implements, with the code that runs it. `supervisor` restarts actors,
//! `root_watchdog` restarts the root, and `background_task` runs a future as an actor.

pub mod background_task;
pub mod inspect;
mod logic;
pub mod mailbox;
pub mod root_watchdog;
pub mod supervisor;

pub use self::logic::{ActorContext, ActorEnvironment, ActorLogic};
