//! The settings of a supervisor: which children are restarted after a failure, how long that waits,
//! and how many failures are tolerated.

use cluster::backoff::backoff;
use std::time::Duration;

/// Which children are restarted together with one that failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestartStrategy {
    /// Only the failed child is restarted. For children that share only state which outlives them.
    OneForOne,
    /// All children are restarted. For children that depend on state created by any other child.
    OneForAll,
    /// Children started after the failed one are restarted with it. For children that depend on
    /// state created by earlier children.
    RestForOne,
}

/// When a child is restarted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestartPolicy {
    /// The child is restarted whenever it ends.
    Permanent,
    /// The child is restarted only after a failure.
    Transient,
    /// The child is never restarted, and is removed when it has ended.
    Temporary,
}

#[derive(Clone, Copy, Debug)]
pub struct SupervisorPolicy {
    pub strategy: RestartStrategy,
    /// Restarts of one child within `window` before its state is `down`. 5 is a good start.
    pub restarts_max: u32,
    pub window: Duration,
    /// The shortest wait before a failed child actor is restarted. The first wait is between this
    /// and twice this, and the upper end doubles with each failure in `window`.
    pub backoff_min: Duration,
    /// The cap on the exponential backoff before a failed child actor is restarted.
    pub backoff_max: Duration,
    /// The shortest wait before restarting a child actor that is `down` because it failed too
    /// often.
    pub down_min: Duration,
    /// The longest wait before restarting a child actor that is `down` because it failed too often.
    pub down_max: Duration,
    /// The supervisor gives up if more than this many different children, and more than a quarter
    /// of all, fail within `window`.
    pub failing_max: usize,
    /// How long all children together may take to stop before the rest is killed. Must be more than
    /// the same setting of supervisors below this one.
    pub stop_within: Duration,
    pub children_max: usize,
}

impl RestartStrategy {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::OneForOne => "one for one",
            Self::OneForAll => "one for all",
            Self::RestForOne => "rest for one",
        }
    }
}

impl SupervisorPolicy {
    /// The wait before a child is restarted that has failed this often within the window.
    pub(super) fn restart_wait(&self, failures: u32, random_bits: u64) -> Duration {
        backoff(failures, random_bits, self.backoff_min, self.backoff_max)
    }

    /// Returns the wait before a child is restarted that has been down `times_down` times in a row.
    pub(super) fn down_wait(&self, times_down: u32, random_bits: u64) -> Duration {
        backoff(times_down, random_bits, self.down_min, self.down_max)
    }
}

impl Default for SupervisorPolicy {
    fn default() -> Self {
        Self {
            strategy: RestartStrategy::OneForOne,
            restarts_max: 5,
            window: Duration::from_secs(10),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_secs(2),
            down_min: Duration::from_secs(30),
            down_max: Duration::from_secs(300),
            failing_max: 5,
            stop_within: Duration::from_secs(5),
            children_max: 4096,
        }
    }
}
