//! The gateway process: the commands, the admin API, changes of the configuration, start, reload
//! and drain.
//!
//! Request handling runs only code from `data_plane` and none from this crate, so `cargo install`
//! optimises this crate for size.

pub mod cli;

pub use lifecycle::dry_run::{DryRun, FileReport, check_files};
pub use lifecycle::running_node::RunningNode;
pub use lifecycle::saved_configuration::load_saved_configuration;
pub use lifecycle::startup::{StartOptions, start, start_with_options};
pub use live::drain::ShutdownMode;
pub use live::start_error::{StartError, StartProblem};
pub use outbound::http_client::ProxySettings;
pub use real_world::workers::WorkerSet;
