//! Reads and checks configuration files, and defines the types of a configuration for the other
//! crates.
//!
//! A file becomes a [`GatewayConfig`] in three steps: `loader.rs` reads files and their includes,
//! `file.rs` defines the format and reads each value with its location, and `check.rs` finds
//! contradictions between values. All problems are reported at once, and there is a configuration
//! only if none is an error. `assembly.rs` takes these steps for the node's own file and for
//! documents.
//!
//! This crate never opens a socket, reads the clock or waits. Only `source.rs` opens files.
//!
//! Other crates use what the root exports. The modules with the parts of the reader and the checker
//! are public only for `translate`.

mod assembly;
mod bypass;
pub mod check;
mod diff;
pub mod file;
mod findings;
mod loader;
mod own_pages;
mod ownership;
mod pack;
mod sections;
pub mod shared_definitions;

pub use assembly::{Assembler, LoadResult, load, load_recorded, load_text};
pub use check::{HOST_NAME_VARIABLE, NodeIdentity, OwnCluster, key_vault_access, node_identity};
pub use diff::{
    StartupSettings, abandoned_queues, asks_about_values, diff, diff_of_change, opened_by_change,
    opened_routes, silently_opened_routes, taken_ids,
};
pub use file::{json_schema::json_schema, manual::manual};
pub use ownership::{ownership_violations, ownership_violations_of_undo};
pub use pack::{PackedDocument, pack_document};
