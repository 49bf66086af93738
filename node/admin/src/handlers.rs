//! The handlers of the admin API, by subject. Each is a method of `AdminRequest`, which an entry in
//! `paths/table` names.
//!
//! A handler starts on a thread that may block. If it has to wait for an actor, another member or
//! the disk, it continues as a future (see `exchange::reply`).

pub mod actors;
mod auth;
mod bans;
mod cache;
mod certificates;
mod clients;
pub mod console;
pub(super) mod documents;
mod drains;
mod events;
mod failures;
pub(super) mod health;
mod keyring;
mod limits;
mod lists;
mod log_levels;
mod logouts;
mod members;
mod mirrors;
mod node;
mod objects;
mod problems;
mod queues;
mod requests;
mod tokens;
mod traffic;
mod upstreams;
mod usage;
mod versions;
