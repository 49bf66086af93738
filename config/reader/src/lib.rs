//! Reads and checks configuration files, and compares configurations. It needs only `config`, and
//! no request runs it.
//!
//! A file becomes a [`config::GatewayConfig`] in three steps: `loader.rs` reads files and their
//! includes, `file.rs` defines the format and reads each value with its location, and `check.rs`
//! finds contradictions between values. All problems are reported at once, and there is a
//! configuration only if none is an error.
//!
//! Other crates use what the root exports. The public modules, except `directory`, are for
//! `translate`.
//!
//! Invariants:
//!
//! - A key that nothing reads does not compile. That needs `file` and `check` in one crate.
//! - Only `assembly.rs` combines the node's file with documents, and only `translate` adds
//!   Kubernetes objects. What an [`Assembler`] or a `Translator` has cached can affect only a
//!   route's number.

mod assembly;
mod bypass;
pub mod check;
mod diff;
pub mod directory;
pub mod file;
mod findings;
mod loader;
mod own_pages;
mod ownership;
mod pack;
mod route_tests;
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
pub use route_tests::{ReadTests, read_tests};
