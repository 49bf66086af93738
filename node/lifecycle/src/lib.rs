//! Starts a node, changes its configuration while it is serving, and shuts it down.
//!
//! It builds the parts of all other crates (`assembly`), and gives each task only those that it
//! uses (`tasks`). `switch` has `rollout` prepare everything that can fail, and then swaps one
//! pointer; a panic meanwhile fails only that configuration. `dry_run` does the same for `shoal
//! check`.

mod assembly;
mod backlog;
mod catch_up;
pub mod dry_run;
mod objects;
pub mod problem_counts;
pub mod reload;
mod reload_audit;
pub(crate) mod rollout;
pub mod running_node;
pub mod saved_configuration;
mod saved_revocations;
pub(crate) mod shutdown;
pub mod startup;
mod switch;
mod tasks;
#[cfg(test)]
mod tests;

#[cfg(test)]
#[path = "../../../tests/support/inputs.rs"]
mod inputs;
