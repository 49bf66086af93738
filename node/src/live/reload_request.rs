//! How the admin API and signals ask for a reload.

use serde_json::Value;
use tokio::sync::oneshot;

/// A request to read the files again.
#[derive(Debug, Default)]
pub struct ReloadRequest {
    /// Also apply a configuration that has lost all its listeners or all its routes.
    pub allow_empty: bool,
    pub reply: Option<oneshot::Sender<ReloadResult>>,
}

/// What a reload has changed, as JSON for the admin API. `Err` says why nothing was changed.
pub type ReloadResult = Result<Value, String>;
