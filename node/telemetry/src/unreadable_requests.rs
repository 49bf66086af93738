//! Limits access log lines about requests that could not be parsed, such as those without a request
//! line.
//!
//! The first such request for each pair of address and cause is logged at once. Further ones are
//! counted and logged as one line every ten seconds, so that a flood does not fill the disk. Memory
//! is bounded: beyond [`KINDS_MAX`] pairs of address and cause, requests are counted by cause only.

use cluster::lock;
use config::ErrorCode;
use http::StatusCode;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// How long unparsable requests are counted before their number is logged.
const PERIOD: Duration = Duration::from_secs(10);

/// The most pairs of caller address and cause for which unparsable requests are counted separately.
const KINDS_MAX: usize = 1024;

/// Why a request that could not be parsed was refused, and how the node responded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UnreadableCause {
    /// The status of the node's response. `None` if the connection was closed without a response.
    pub status: Option<StatusCode>,
    pub code: ErrorCode,
    pub reason: &'static str,
    /// The caller's HTTP version, such as `HTTP/2`.
    pub proto: &'static str,
}

#[derive(Default)]
pub struct UnreadableRequests {
    counts: Mutex<UnreadableCounts>,
    /// Notified when a request was refused because it could not be parsed.
    work_available: Notify,
}

/// The counts of unparsable requests by caller address and cause. The address is `None` for
/// requests beyond `KINDS_MAX`.
#[derive(Default)]
struct UnreadableCounts(BTreeMap<(Option<IpAddr>, UnreadableCause), UnreadableCount>);

struct UnreadableCount {
    since: Instant,
    /// The number of unparsable requests that were refused after `since` and are not logged yet.
    count: u64,
}

impl UnreadableCounts {
    /// Counts a request that could not be parsed. Returns whether to log it at once.
    fn count(&mut self, address: IpAddr, cause: UnreadableCause, now: Instant) -> bool {
        if let Some(kind) = self.0.get_mut(&(Some(address), cause)) {
            kind.count += 1;
            return false;
        }

        let has_room = self.0.len() < KINDS_MAX;
        let kind = self
            .0
            .entry((has_room.then_some(address), cause))
            .or_insert(UnreadableCount {
                since: now,
                count: 0,
            });
        kind.count += u64::from(!has_room);

        has_room
    }

    /// Returns the counts of unparsable requests whose logging period is over, or all of them, and
    /// resets them. Pairs of address and cause without further requests are removed.
    fn take(&mut self, now: Instant, all: bool) -> Vec<(Option<IpAddr>, UnreadableCause, u64)> {
        let mut taken = Vec::new();
        self.0.retain(|(address, cause), kind| {
            if !all && now < kind.since + PERIOD {
                return true;
            }

            let count = std::mem::take(&mut kind.count);
            if count > 0 {
                taken.push((*address, *cause, count));
            }

            kind.since = now;
            count > 0
        });

        taken
    }
}

impl UnreadableRequests {
    /// Counts a request that could not be parsed. Returns whether to log it at once.
    pub fn count(&self, address: IpAddr, cause: UnreadableCause, now: Instant) -> bool {
        let at_once = self.lock_counts().count(address, cause, now);
        self.work_available.notify_one();
        at_once
    }

    /// Calls `write` after each logging period with unparsable requests, until the future is
    /// dropped.
    pub async fn run(&self, write: impl Fn()) {
        loop {
            self.work_available.notified().await;
            while !self.lock_counts().0.is_empty() {
                tokio::time::sleep(PERIOD).await;
                write();
            }
        }
    }

    /// Returns the counts of unparsable requests whose logging period is over, or all of them, and
    /// resets them.
    pub fn take(&self, now: Instant, all: bool) -> Vec<(Option<IpAddr>, UnreadableCause, u64)> {
        self.lock_counts().take(now, all)
    }

    /// Locks the counts. Code under this lock cannot panic half-way, so a poisoned lock is still
    /// consistent.
    fn lock_counts(&self) -> MutexGuard<'_, UnreadableCounts> {
        lock(&self.counts)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests;
