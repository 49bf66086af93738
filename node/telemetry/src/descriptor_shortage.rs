//! Logs once that file descriptors for connections have run out, and how to get more.

use cluster::{World, lock, log};
use rustix::io::Errno;
use std::{
    fmt, io,
    sync::Mutex,
    time::{Duration, Instant},
};

/// A shortage of file descriptors counts as over when accepting connections has not failed for this
/// long. One success is not enough, because some connections are still accepted during a shortage.
const OVER_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct DescriptorShortage {
    /// When accepting a connection last failed for lack of file descriptors.
    last: Mutex<Option<Instant>>,
}

/// Which limit on file descriptors was reached: that of the process or that of the machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ShortageScope {
    Process { limit: u64 },
    Machine,
}

impl DescriptorShortage {
    /// Handles an error of accepting a connection.
    pub fn accept_failed(&self, error: &io::Error, world: &dyn World) {
        let limit = || rlimit::Resource::NOFILE.get_soft().unwrap_or_default();
        let scope = match error.raw_os_error().map(Errno::from_raw_os_error) {
            Some(Errno::MFILE) => ShortageScope::Process { limit: limit() },
            Some(Errno::NFILE) => ShortageScope::Machine,
            _ => return,
        };

        if self.begins(world.now()) {
            log!(world.log(), Error, Connections, "{scope}");
        }
    }

    pub fn is_current(&self, now: Instant) -> bool {
        lock(&self.last).is_some_and(|last| now.saturating_duration_since(last) < OVER_AFTER)
    }

    fn begins(&self, now: Instant) -> bool {
        let last = lock(&self.last).replace(now);
        last.is_none_or(|last| now.saturating_duration_since(last) >= OVER_AFTER)
    }
}

impl fmt::Display for ShortageScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, help) = match self {
            Self::Process { limit } => (
                format!("all {limit} file descriptors available to this process"),
                "raise `LimitNOFILE=` in the systemd unit or `ulimit -n`, or lower \
                 `[node] max_connections`",
            ),
            Self::Machine => (
                "all file descriptors on this machine".into(),
                "raise the `fs.file-max` sysctl",
            ),
        };

        write!(
            f,
            "{what} are in use or reserved for peer and admin connections, so new \
             connections must wait until others close; {help}"
        )
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn each_shortage_is_logged_once() {
        let shortage = DescriptorShortage::default();
        let start = Instant::now();
        let logged = [0, 50, 100, 9_000, 18_000, 28_000, 28_050, 60_000]
            .map(|millis| shortage.begins(start + Duration::from_millis(millis)));
        assert_eq!(
            logged,
            [true, false, false, false, false, true, false, true]
        );
    }
}
