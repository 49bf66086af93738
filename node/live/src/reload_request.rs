//! The message with which the admin API and signal handlers request a configuration reload.

use api::configuration::ReloadReport;
use tokio::sync::oneshot;

/// A request to reload the configuration files.
#[derive(Debug, Default)]
pub struct ReloadRequest {
    /// Also apply a configuration that has lost all its listeners or all its routes.
    pub allow_empty: bool,
    pub reply: Option<oneshot::Sender<ReloadResult>>,
}

/// What a reload has changed. `Err` says why nothing was changed.
pub type ReloadResult = Result<ReloadReport, String>;
