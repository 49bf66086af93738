//! What a node is told about its part in a cluster, beside what its configuration says.

use config::Secret;
use std::time::Duration;

#[derive(Clone)]
pub struct JoinOptions {
    /// Whether peers connect without authentication: `--insecure-dev`.
    pub insecure_dev: bool,
    pub token: Option<Secret>,
    /// Extra time that other members get to answer.
    pub extra_answer_time: Duration,
}
