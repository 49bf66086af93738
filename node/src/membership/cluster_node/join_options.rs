//! What a node is told about its part in a cluster, beside what its configuration says.

use config::Secret;
use std::time::Duration;

#[derive(Clone)]
pub(crate) struct JoinOptions {
    /// Peers do not authenticate.
    pub(crate) insecure_dev: bool,
    pub(crate) token: Option<Secret>,
    /// Is added to the time that other members have to answer.
    pub(crate) extra_answer_time: Duration,
}
