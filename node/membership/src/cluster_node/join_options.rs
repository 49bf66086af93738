//! The startup options for joining a cluster that a node gets in addition to its configuration.

use config::Secret;
use std::time::Duration;

#[derive(Clone)]
pub struct JoinOptions {
    /// Whether peers connect without authentication: `--insecure-dev`.
    pub insecure_dev: bool,
    pub token: Option<Secret>,
    /// The Secret that `[cluster] authority` comes from, if the node may update it.
    pub region_secret: Option<super::KubernetesSecret>,
    /// Whether the node is a pod without a volume.
    pub is_state_temporary: bool,
    /// Extra time that other members get to answer.
    pub extra_answer_time: Duration,
}
