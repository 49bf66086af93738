//! Remembers which keys an operator has reset, for as long as other nodes may report usage from
//! before the reset.
//!
//! A node that has applied a reset confirms it to the nodes that it shares the limit with. Until
//! then its reports of the key are ignored, because they may be from before the reset, and the node
//! is told of the reset. So a reset also reaches nodes that were down or unreachable. Resets of one
//! key are ordered by their timestamps, which come from the wall clock; the latest one counts.
//!
//! The timestamp of a quota's reset is its [`WindowStart`](cluster::limits::WindowStart). It is
//! stored with every quota key's usage, so no quota reports have to be ignored.

use cluster::{limits::LimitKey, lock};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The most resets of rate limit keys that are remembered. Beyond that, the one that expires first
/// is dropped.
const RESETS_MAX: usize = 1_024;

/// How often the reset of a rate limit key is sent to a node that does not confirm it. After that
/// it counts as confirmed, so that lost confirmations do not void its reports for good.
const SENT_MAX: u8 = 3;
const SEND_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct RecentResets {
    /// Whether any reset of a rate limit key is remembered. If not, requests and messages need no
    /// lock.
    has_any: AtomicBool,
    resets: Mutex<BTreeMap<LimitKey, RecentReset>>,
}

struct RecentReset {
    stamp: u64,
    applied: Instant,
    /// When usage from before the reset of the rate limit key no longer matters, so that the reset
    /// can be forgotten.
    until: Instant,
    members: BTreeMap<Arc<str>, ResetDelivery>,
}

/// Whether another node has applied an operator's reset of a rate limit key.
#[derive(Clone, Copy)]
enum ResetDelivery {
    Confirmed,
    Sent { times: u8, at: Instant },
}

/// Whether a node's usage report for a rate limit key can be used, or may predate a reset of the
/// key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReportValidity {
    Current,
    /// The reporting node may not have applied the rate limit key's reset with this timestamp. If
    /// `tell` is set, it has to be sent the reset now.
    Outdated {
        stamp: u64,
        tell: bool,
    },
}

impl RecentResets {
    /// Remembers an operator's reset of a rate limit key. Returns false if this reset or a later
    /// one was already applied.
    pub(super) fn record(
        &self,
        limit_key: LimitKey,
        stamp: u64,
        kept_for: Duration,
        now: Instant,
    ) -> bool {
        let mut resets = self.resets();
        if resets
            .get(&limit_key)
            .is_some_and(|resets| resets.stamp >= stamp)
        {
            return false;
        }

        resets.retain(|_, resets| now < resets.until);
        if resets.len() >= RESETS_MAX
            && let Some(first) = resets
                .iter()
                .min_by_key(|(_, resets)| resets.until)
                .map(|(limit_key, _)| *limit_key)
        {
            resets.remove(&first);
        }

        let until = now.checked_add(kept_for).unwrap_or(now);
        resets.insert(
            limit_key,
            RecentReset {
                stamp,
                applied: now,
                until,
                members: BTreeMap::new(),
            },
        );
        self.has_any.store(true, Relaxed);

        true
    }

    /// Returns the timestamp of the latest reset of a rate limit key.
    pub(super) fn latest_stamp(&self, limit_key: &LimitKey) -> Option<u64> {
        self.has_any
            .load(Relaxed)
            .then(|| self.resets().get(limit_key).map(|resets| resets.stamp))
            .flatten()
    }

    /// Returns each key that was reset, with the timestamp and the time until it is forgotten.
    pub(super) fn all(&self, now: Instant) -> Vec<(LimitKey, u64, Duration)> {
        self.resets()
            .iter()
            .filter(|(_, reset)| now < reset.until)
            .map(|(limit_key, reset)| (*limit_key, reset.stamp, reset.until - now))
            .collect()
    }

    /// Remembers that `member` has applied a rate limit key's reset with the timestamp `stamp`, or
    /// a later one.
    pub(super) fn confirm(&self, limit_key: &LimitKey, stamp: u64, member: &Arc<str>) {
        if let Some(resets) = self
            .resets()
            .get_mut(limit_key)
            .filter(|resets| stamp >= resets.stamp)
        {
            resets
                .members
                .insert(Arc::clone(member), ResetDelivery::Confirmed);
        }
    }

    pub(super) fn is_confirmed(&self, limit_key: &LimitKey, stamp: u64, member: &str) -> bool {
        let resets = self.resets();
        let resets = resets.get(limit_key).filter(|resets| resets.stamp >= stamp);
        resets.is_some_and(|resets| {
            matches!(resets.members.get(member), Some(ResetDelivery::Confirmed))
        })
    }

    /// Decides whether a node's usage report for a rate limit key can be used, or may predate a
    /// reset of the key.
    pub(super) fn check_report(
        &self,
        limit_key: &LimitKey,
        member: &str,
        now: Instant,
    ) -> ReportValidity {
        if !self.has_any.load(Relaxed) {
            return ReportValidity::Current;
        }

        let mut resets = self.resets();
        if resets
            .get(limit_key)
            .is_some_and(|resets| now >= resets.until)
        {
            resets.remove(limit_key);
            self.has_any.store(!resets.is_empty(), Relaxed);
        }

        let Some(RecentReset { stamp, members, .. }) = resets.get_mut(limit_key) else {
            return ReportValidity::Current;
        };

        let times = match members.get(member) {
            Some(ResetDelivery::Confirmed) => return ReportValidity::Current,
            Some(ResetDelivery::Sent { at, .. }) if now < *at + SEND_INTERVAL => {
                return ReportValidity::Outdated {
                    stamp: *stamp,
                    tell: false,
                };
            }
            Some(ResetDelivery::Sent {
                times: SENT_MAX.., ..
            }) => {
                members.insert(member.into(), ResetDelivery::Confirmed);
                return ReportValidity::Current;
            }
            Some(ResetDelivery::Sent { times, .. }) => *times,
            None => 0,
        };

        members.insert(
            member.into(),
            ResetDelivery::Sent {
                times: times + 1,
                at: now,
            },
        );

        ReportValidity::Outdated {
            stamp: *stamp,
            tell: true,
        }
    }

    /// Whether the limit key was reset at or after `asked`, so that another node's reply to a
    /// request sent then may be outdated.
    pub(super) fn is_outdated(&self, limit_key: impl FnOnce() -> LimitKey, asked: Instant) -> bool {
        self.has_any.load(Relaxed)
            && self
                .resets()
                .get(&limit_key())
                .is_some_and(|resets| asked <= resets.applied)
    }

    fn resets(&self) -> MutexGuard<'_, BTreeMap<LimitKey, RecentReset>> {
        lock(&self.resets)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    const KEY: LimitKey = LimitKey {
        key: 1,
        check: 2,
        limit: 3,
    };
    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn reports_count_again_once_a_node_has_applied_the_reset() {
        let resets = RecentResets::default();
        let now = Instant::now();
        let a = Arc::from("a");
        assert_eq!(resets.check_report(&KEY, "a", now), ReportValidity::Current);
        assert!(
            resets.record(KEY, 5, HOUR, now)
                && !resets.record(KEY, 5, HOUR, now)
                && !resets.record(KEY, 4, HOUR, now)
        );

        assert_eq!(
            resets.check_report(&KEY, "a", now),
            ReportValidity::Outdated {
                stamp: 5,
                tell: true
            }
        );
        assert_eq!(
            resets.check_report(&KEY, "a", now),
            ReportValidity::Outdated {
                stamp: 5,
                tell: false
            },
            "it was told just now"
        );

        resets.confirm(&KEY, 4, &a);
        assert!(
            !resets.is_confirmed(&KEY, 5, "a"),
            "that was an earlier one"
        );

        resets.confirm(&KEY, 5, &a);
        assert!(resets.is_confirmed(&KEY, 5, "a") && !resets.is_confirmed(&KEY, 6, "a"));
        assert_eq!(resets.check_report(&KEY, "a", now), ReportValidity::Current);
        assert!(resets.record(KEY, 6, HOUR, now));
        assert_ne!(
            resets.check_report(&KEY, "a", now),
            ReportValidity::Current,
            "it is to apply this one as well"
        );
        assert_eq!(
            resets.check_report(&KEY, "a", now + HOUR),
            ReportValidity::Current,
            "the bucket would be full by now"
        );
    }

    #[test]
    fn reports_of_a_node_that_never_confirms_count_again_after_a_while() {
        let resets = RecentResets::default();
        let now = Instant::now();
        resets.record(KEY, 5, HOUR, now);

        let check = |times: u32| resets.check_report(&KEY, "a", now + SEND_INTERVAL * times);
        assert!((0..3).all(|times| check(times)
            == ReportValidity::Outdated {
                stamp: 5,
                tell: true
            }));
        assert_eq!(check(3), ReportValidity::Current);
    }

    #[test]
    fn the_number_of_remembered_resets_is_bounded() {
        let resets = RecentResets::default();
        let now = Instant::now();
        for key in 0..2 * RESETS_MAX as u64 {
            resets.record(
                LimitKey { key, ..KEY },
                1,
                HOUR + Duration::from_secs(key),
                now,
            );
        }

        assert_eq!(resets.resets().len(), RESETS_MAX);
        assert!(resets.latest_stamp(&LimitKey { key: 0, ..KEY }).is_none());
    }
}
