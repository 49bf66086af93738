//! Logs connections refused by the per-address connection limit: the first refusal, and then at most one per [`QUIET`] across all
//! addresses. Behind a load balancer that hides client addresses, this limit refuses all callers, and they see only a closed connection.

use crate::telemetry::log;
use cluster::lock;
use std::{
    net::IpAddr,
    sync::Mutex,
    time::{Duration, Instant},
};

const QUIET: Duration = Duration::from_secs(60);

/// Throttles the log of connections refused by the limit per address: the time of the last line, and the refusals since.
#[derive(Default)]
pub(super) struct FullAddressLog(Mutex<Option<(Instant, u64)>>);

impl FullAddressLog {
    pub(super) fn refused(&self, address: IpAddr, limit: usize, now: Instant) {
        let Some(unlogged) = self.count(now) else { return };
        let address = address.to_canonical();
        let network = if address.is_ipv6() { "the /64 network of " } else { "" };
        let others = if unlogged > 0 { format!(" ({unlogged} more of any address since the last such line)") } else { String::new() };
        log::write_line(format_args!(
            "connections: {network}{address} has {limit} open, and a further one was refused{others}; raise max_connections_per_address \
             of [node], or name the address in trusted_proxies if it is a proxy that sets X-Forwarded-For"
        ));
    }

    /// Counts a refused connection. If a log line is due, returns how many refusals were not logged.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut last = lock(&self.0);
        if let Some((_, unlogged)) = last.as_mut().filter(|(at, _)| now.saturating_duration_since(*at) < QUIET) {
            *unlogged += 1;
            return None;
        }
        Some(last.replace((now, 0)).map_or(0, |(_, unlogged)| unlogged))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn refusals_have_one_line_a_minute_that_counts_the_others() {
        let log = FullAddressLog::default();
        let start = Instant::now();
        let lines = [0, 1, 59, 60, 61, 500, 900].map(|seconds| log.count(start + Duration::from_secs(seconds)));
        assert_eq!(lines, [Some(0), None, None, Some(2), None, Some(1), Some(0)]);
    }
}
