//! The `shoal` program: one module of `cli` for each command, and signals. `shoal run` starts a
//! node by the crate `lifecycle`; most other commands call a node's admin API.
//!
//! Only `main.rs` reads environment variables. Commands use the operating system directly, without
//! a `World`.

pub mod cli;

pub use lifecycle::dry_run::{DryRun, FileReport, check_files};
pub use lifecycle::running_node::RunningNode;
pub use lifecycle::saved_configuration::load_saved_configuration;
pub use lifecycle::startup::{StartOptions, start, start_with_options};
pub use live::drain::ShutdownMode;
pub use live::start_error::{StartError, StartProblem};
pub use outbound::http_client::ProxySettings;
pub use real_world::workers::WorkerSet;
