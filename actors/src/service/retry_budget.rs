//! Limits retries to a small share of the requests, so that a failing endpoint does not get even
//! more requests.
//!
//! Each first request deposits a fraction of a retry. Unused deposits decay with a time constant of
//! ten seconds, so the budget reflects the traffic of about the last ten seconds. In addition, a
//! token bucket grants a few retries a second, so that services with little traffic can retry at
//! all.

use crate::limiter::{BucketRule, BucketState, TickClock};
use config::{Rate, RetryPolicy};
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The time in which unused credit in the retry budget decays to 1/e.
const DECAY_TIME: Duration = Duration::from_secs(10);

const TOKEN: u64 = 1 << 20;
const STAMPS_PER_SECOND: u64 = 64;
const STAMP_BITS: u32 = 24;
const BALANCE_MAX: u64 = (1 << (64 - STAMP_BITS)) - 1;
/// How much older a request's time may be than the retry budget's timestamp. A larger difference
/// means that the timestamp has wrapped around.
const LAG_MAX: u64 = 60 * STAMPS_PER_SECOND;

/// The retry budget of one service, shared by all its requests without a lock.
#[derive(Debug)]
pub struct RetryBudget {
    /// The retries that requests have earned, as a packed [`BudgetBalance`].
    balance: AtomicU64,
    /// The [`BucketState`] of the token bucket for the minimum rate of retries, which is allowed
    /// however little traffic there is.
    reserve: AtomicU64,
    /// The credit that one request adds to the retry budget, in units of 1/`TOKEN` of a retry.
    deposit: u64,
    /// The minimum rate of retries, which is allowed however little traffic there is; `None` if
    /// `budget_min` is 0.
    rule: Option<BucketRule>,
    clock: TickClock,
}

/// The retry budget's credit and the time up to which it has decayed, in 1/64 s, packed into one
/// word. The time wraps around after three days. After exactly that long without requests, decayed
/// credit can be spent once more.
#[derive(Clone, Copy)]
struct BudgetBalance {
    amount: u64,
    stamp: u64,
}

impl BudgetBalance {
    fn unpack(word: u64) -> Self {
        Self {
            amount: word >> STAMP_BITS,
            stamp: word & ((1 << STAMP_BITS) - 1),
        }
    }

    fn pack(self) -> u64 {
        self.amount.min(BALANCE_MAX) << STAMP_BITS | self.stamp
    }

    fn at(self, stamp: u64) -> Self {
        let passed = stamp.wrapping_sub(self.stamp) & ((1 << STAMP_BITS) - 1);
        if passed == 0 || passed >= (1 << STAMP_BITS) - LAG_MAX {
            return self;
        }

        let factor = (-(passed as f64) / (DECAY_TIME.as_secs() * STAMPS_PER_SECOND) as f64).exp();
        Self {
            amount: (self.amount as f64 * factor) as u64,
            stamp,
        }
    }
}

impl RetryBudget {
    /// Creates a retry budget without deposits. `epoch` must not be later than any instant that is
    /// passed in.
    pub fn new(policy: &RetryPolicy, epoch: Instant) -> Self {
        let reserve = u64::from(policy.budget_min);
        Self {
            balance: AtomicU64::new(0),
            reserve: AtomicU64::new(0),
            deposit: (policy.budget.0.clamp(0.0, 1.0) * TOKEN as f64) as u64,
            rule: (reserve > 0).then(|| {
                BucketRule::new(
                    Rate {
                        count: reserve,
                        per: Duration::from_secs(1),
                    },
                    reserve,
                )
            }),
            clock: TickClock::new(epoch),
        }
    }

    /// Credits the retry budget for a request's first attempt. It must not be called for retries.
    pub fn deposit(&self, now: Instant) {
        let stamp = self.stamp(now);
        self.update(|balance| {
            let balance = balance.at(stamp);
            Some(BudgetBalance {
                amount: balance.amount + self.deposit,
                ..balance
            })
        });
    }

    /// Whether a retry may be made. If so, it is charged.
    pub fn withdraw(&self, now: Instant) -> bool {
        let ticks = self.clock.ticks(now);
        let from_reserve = self.rule.is_some_and(|rule| {
            self.reserve
                .try_update(Relaxed, Relaxed, |word| {
                    rule.take(BucketState(word), ticks, 1)
                        .ok()
                        .map(|word| word.0)
                })
                .is_ok()
        });

        if from_reserve {
            return true;
        }

        let stamp = self.stamp(now);
        self.update(|balance| {
            let balance = balance.at(stamp);
            Some(BudgetBalance {
                amount: balance.amount.checked_sub(TOKEN)?,
                ..balance
            })
        })
    }

    fn update(&self, change: impl Fn(BudgetBalance) -> Option<BudgetBalance>) -> bool {
        self.balance
            .try_update(Relaxed, Relaxed, |word| {
                change(BudgetBalance::unpack(word)).map(BudgetBalance::pack)
            })
            .is_ok()
    }

    fn stamp(&self, now: Instant) -> u64 {
        (self.clock.ticks(now) / (TickClock::TICKS_PER_SECOND / STAMPS_PER_SECOND))
            & ((1 << STAMP_BITS) - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::endpoint_state::tests::epoch;
    use config::Ratio;
    use proptest::prelude::*;

    fn policy(budget: f64, budget_min: u32) -> RetryPolicy {
        let (backoff_min, backoff_max) = (Duration::from_millis(25), Duration::from_millis(250));
        RetryPolicy {
            max: 1,
            statuses: Vec::new(),
            budget: Ratio(budget),
            budget_min,
            backoff_min,
            backoff_max,
            same_endpoint: false,
        }
    }

    /// Takes steps of `at_ms deposits withdrawals` with a budget of 20 % and a reserve. Expected is
    /// the number of granted retries in each step.
    fn check(reserve: u32, steps: &str, expected: &str) {
        let epoch = epoch();
        let budget = RetryBudget::new(&policy(0.2, reserve), epoch);
        let granted: Vec<String> = steps
            .split(", ")
            .map(|step| {
                let numbers: Vec<u64> = step
                    .split(' ')
                    .map(|number| number.parse().expect("a number"))
                    .collect();
                let now = epoch + Duration::from_millis(1_000_000 + numbers[0]);
                for _ in 0..numbers[1] {
                    budget.deposit(now);
                }

                (0..numbers[2])
                    .filter(|_| budget.withdraw(now))
                    .count()
                    .to_string()
            })
            .collect();
        assert_eq!(granted.join(" "), expected, "{steps}");
    }

    #[test]
    fn a_fifth_of_the_requests_may_be_retried() {
        check(0, "0 1001 1000, 0 100 0, 0 0 100", "200 0 20");
        check(0, "0 4 1, 0 1 1, 0 1 1", "0 0 1");
    }

    #[test]
    fn a_service_with_few_requests_has_its_reserve() {
        check(10, "0 0 20, 100 0 20, 5000 0 20", "10 1 10");
        check(10, "0 101 100", "30");
    }

    #[test]
    fn unused_deposits_decay() {
        check(0, "0 1001 0, 10000 0 1000", "0 73");
        check(0, "0 1001 0, 60000 0 1000", "0 0");
    }

    /// The idle times, in milliseconds, are 71, 60 and 36 hours. The retry budget's timestamp wraps
    /// around after three days.
    #[test]
    fn deposits_are_gone_after_days_without_requests() {
        for quiet in [255_600_000, 216_000_000, 129_600_000] {
            check(0, &format!("0 1001 0, {quiet} 0 1000"), "0 0");
        }
    }

    #[test]
    fn no_budget_means_no_retry() {
        let now = epoch();
        let budget = RetryBudget::new(&policy(0.0, 0), now);
        budget.deposit(now);
        assert!(!budget.withdraw(now));
    }

    proptest! {
        #[test]
        fn retries_never_exceed_the_share_and_the_reserve(
            reserve in 0..20u32,
            steps in prop::collection::vec((0..3_000u64, 0..50u64, 0..50u64), 1..60),
        ) {
            let epoch = epoch();
            let budget = RetryBudget::new(&policy(0.2, reserve), epoch);
            let (mut at, mut requests, mut retries) = (0, 0, 0);
            for (step, deposits, withdrawals) in steps {
                at += step;
                let now = epoch + Duration::from_millis(at);
                for _ in 0..deposits {
                    budget.deposit(now);
                }

                requests += deposits;
                retries += (0..withdrawals).filter(|_| budget.withdraw(now)).count() as u64;
                let reserve = u64::from(reserve);
                prop_assert!(retries * 5_000 <= requests * 1_000 + reserve * 5 * (at + 1_000));
            }
        }
    }
}
