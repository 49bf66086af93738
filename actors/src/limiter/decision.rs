//! The limiter's result for a request: granted or refused, and what the caller may be told about
//! each limit.

use super::{
    bucket::{BucketRule, duration, ticks},
    policy::LimitPolicy,
};
use smallvec::SmallVec;
use std::{cmp::Reverse, time::Duration};

/// A list with one entry for each limit of a request. Few requests have more than four limits, so
/// it rarely allocates.
pub(crate) type PerLimit<T> = SmallVec<T, 4>;

/// The result for one request over all its limits.
#[derive(Clone, Debug)]
pub struct Decision {
    is_granted: bool,
    verdicts: PerLimit<LimitVerdict>,
}

/// The result of one limit. Durations count from the instant at which the request was decided.
#[derive(Clone, Copy, Debug)]
pub struct LimitVerdict {
    is_granted: bool,
    is_shadow: bool,
    overflowed: bool,
    debt: u64,
    cost: u64,
    rule: BucketRule,
    /// For a quota: ticks until the next window begins.
    window_ends_in: Option<u64>,
}

/// What another node or a store (Redis) decided about one limit of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteVerdict {
    pub granted: bool,
    /// How long the bucket takes to be full.
    pub time_to_full: Duration,
}

impl Decision {
    pub(crate) fn new(granted: bool, verdicts: PerLimit<LimitVerdict>) -> Self {
        Self {
            is_granted: granted,
            verdicts,
        }
    }

    /// Combines the results of limits that were checked separately for one request. The caller has
    /// to make sure that either all limits were charged or none.
    pub fn from_verdicts(parts: impl Iterator<Item = LimitVerdict>) -> Self {
        let verdicts: PerLimit<_> = parts.collect();
        let granted = verdicts.iter().all(LimitVerdict::can_pass);
        Self {
            is_granted: granted,
            verdicts,
        }
    }

    /// Whether all limits admitted the request, ignoring those in shadow (dry-run) mode. If not, no
    /// tokens were taken from any limit.
    pub fn is_granted(&self) -> bool {
        self.is_granted
    }

    /// One verdict for each [`LimitCheck`](super::LimitCheck), in the same order.
    pub fn verdicts(&self) -> impl Iterator<Item = &LimitVerdict> {
        self.verdicts.iter()
    }

    /// Index of the limit to report to the caller: of those that refused, the one with the longest
    /// wait; otherwise the one with the fewest tokens left, and among equals the one that takes
    /// longest to be full. `None` if all limits are in shadow mode.
    pub fn tightest(&self) -> Option<usize> {
        // Most routes have one limit, and comparing costs divisions.
        if let [only] = self.verdicts.as_slice() {
            return (!only.is_shadow).then_some(0);
        }

        let enforced = self
            .verdicts
            .iter()
            .enumerate()
            .filter(|(_, verdict)| !verdict.is_shadow);
        enforced
            .max_by_key(|(index, verdict)| (verdict.urgency(), Reverse(*index)))
            .map(|(index, _)| index)
    }

    /// How long until every limit that refused would grant. Zero if none refused, `None` if one can
    /// never grant the cost.
    pub fn retry_after(&self) -> Option<Duration> {
        self.verdicts
            .iter()
            .filter(|verdict| !verdict.is_shadow)
            .try_fold(Duration::ZERO, |longest, verdict| {
                let wait = verdict.retry_after()?;
                Some(longest.max(wait))
            })
    }
}

impl LimitVerdict {
    pub(crate) fn new(policy: &LimitPolicy, cost: u64, debt: u64, granted: bool, now: u64) -> Self {
        Self {
            is_granted: granted,
            is_shadow: policy.is_shadow(),
            overflowed: false,
            debt,
            cost,
            rule: policy.rule(),
            window_ends_in: policy.window_ends_in(now),
        }
    }

    /// Creates a limit's verdict from the decision of another node or a store (Redis).
    pub fn from_remote(
        policy: &LimitPolicy,
        cost: u64,
        RemoteVerdict {
            granted,
            time_to_full,
        }: RemoteVerdict,
    ) -> Self {
        Self {
            is_granted: granted,
            is_shadow: policy.is_shadow(),
            overflowed: false,
            debt: ticks(time_to_full),
            cost,
            rule: policy.rule(),
            window_ends_in: None,
        }
    }

    pub(crate) fn overflowed(self) -> Self {
        Self {
            overflowed: true,
            ..self
        }
    }

    /// Whether the limit had enough tokens. In shadow mode the request passes even if it had not.
    pub fn granted(&self) -> bool {
        self.is_granted
    }

    pub fn is_shadow(&self) -> bool {
        self.is_shadow
    }

    /// Whether the rate limit key shared an overflow bucket with other keys, because the bucket
    /// table had no room for it.
    pub fn is_overflowed(&self) -> bool {
        self.overflowed
    }

    pub fn cost(&self) -> u64 {
        self.cost
    }

    pub fn burst(&self) -> u64 {
        self.rule.burst
    }

    /// Whole tokens left.
    pub fn remaining(&self) -> u64 {
        self.rule.remaining(self.debt)
    }

    /// Time until the bucket is full if nothing more is taken.
    pub fn reset(&self) -> Duration {
        duration(self.window_ends_in.unwrap_or(self.debt))
    }

    /// Time until one more token is there; zero if the bucket is full.
    pub fn next_token_in(&self) -> Duration {
        let left = self.remaining();
        let next = self
            .rule
            .wait(self.debt, left.saturating_add(1))
            .unwrap_or(0);
        duration(if left < self.rule.burst {
            self.window_ends_in.unwrap_or(next)
        } else {
            0
        })
    }

    /// Time until the cost would be granted if nothing else is taken; zero if it was granted.
    /// `None` if the cost exceeds the burst.
    pub fn retry_after(&self) -> Option<Duration> {
        if self.is_granted {
            return Some(Duration::ZERO);
        }
        let wait = self.rule.wait(self.debt, self.cost)?;
        Some(duration(self.window_ends_in.unwrap_or(wait)))
    }

    pub(crate) fn can_pass(&self) -> bool {
        self.is_granted || self.is_shadow
    }

    fn urgency(&self) -> impl Ord + use<> {
        let wait = self.retry_after().unwrap_or(Duration::MAX);
        (!self.is_granted, wait, Reverse(self.remaining()), self.debt)
    }
}
