//! Takes a request's tokens from the buckets of its rate limits and quotas, and refunds them if the
//! request is refused after all.
//!
//! A request under several limits takes tokens of all of them or of none. It first looks at all
//! limits; if one would refuse, nothing changes. Otherwise it takes from one limit after the other.
//! If another request empties a later limit in between, the tokens taken so far are given back and
//! the request is refused.

use super::{
    LimitCheck, Limiter,
    bucket::BucketState,
    cell::BucketCell,
    decision::{Decision, LimitVerdict, PerLimit},
    key::KeyHash,
    policy::CounterStripe,
    table::AssignedCell,
};
use std::{sync::atomic::Ordering::Relaxed, time::Instant};

impl Limiter {
    /// Takes tokens of all limits or of none. A limit in shadow mode counts and never refuses.
    pub fn admit(&self, checks: &[LimitCheck<'_>], now: Instant) -> Decision {
        let now = self.clock.ticks(now);
        match checks {
            [check] => self.admit_one(check, now),
            _ => self.admit_all(checks, now),
        }
    }

    /// Takes tokens of all limits or of none, for a request that something else may still refuse.
    /// Cancelling the result returns them.
    pub fn reserve<'a>(&'a self, checks: &[LimitCheck<'a>], now: Instant) -> TokenReservation<'a> {
        let (taken, decision) = self.take_all(checks, self.clock.ticks(now));
        TokenReservation {
            limiter: self,
            taken,
            decision,
        }
    }

    /// What [`Limiter::admit`] would return, without taking or counting anything.
    pub fn peek(&self, checks: &[LimitCheck<'_>], now: Instant) -> Decision {
        let now = self.clock.ticks(now);
        let mut verdicts = PerLimit::new();
        for check in checks {
            verdicts.push(self.peek_one(check, now));
        }

        let granted = verdicts.iter().all(LimitVerdict::can_pass);
        Decision::new(granted, verdicts)
    }

    fn admit_one(&self, check: &LimitCheck<'_>, now: u64) -> Decision {
        let receipt = self.take(check, now);
        let verdict = receipt.verdict(check, now);
        if verdict.granted() {
            self.count_granted(check, &receipt);
        } else {
            self.count_refused(check, receipt.cell);
            check.count_refused();
        }

        Decision::new(verdict.can_pass(), PerLimit::from([verdict]))
    }

    fn admit_all(&self, checks: &[LimitCheck<'_>], now: u64) -> Decision {
        let (taken, decision) = self.take_all(checks, now);
        for (check, receipt) in taken.iter() {
            self.count_granted(check, receipt);
        }
        decision
    }

    fn count_granted(&self, check: &LimitCheck<'_>, receipt: &Receipt<'_>) {
        receipt.cell.count_admitted(check.cost);
        check.stripe().granted.fetch_add(1, Relaxed);
        if check.policy.is_quota() && !receipt.overflowed {
            // If the key was reset since the take, these tokens count after the reset, although the
            // bucket no longer has them.
            receipt
                .cell
                .update_own_usage(receipt.time, |used| used.saturating_add(check.cost));
            self.mark_quota_used(check, receipt.cell);
        }
    }

    fn count_refused(&self, check: &LimitCheck<'_>, cell: &BucketCell) {
        if check.policy.is_quota() {
            // Reported even though refused: the key's owner may know of a reset or a larger quota.
            self.mark_quota_used(check, cell);
        } else {
            cell.count_refused(check.cost);
        }
    }

    /// Takes a request's tokens from every limit that has enough. If a limit has too few and is not
    /// in shadow (dry-run) mode, it takes nothing and counts the refusal.
    fn take_all<'a>(
        &'a self,
        checks: &[LimitCheck<'a>],
        now: u64,
    ) -> (PerLimit<(LimitCheck<'a>, Receipt<'a>)>, Decision) {
        let mut verdicts = PerLimit::new();
        for check in checks {
            verdicts.push(self.peek_one(check, now));
        }

        let mut taken = PerLimit::new();
        let granted = verdicts.iter().all(LimitVerdict::can_pass)
            && self.take_each(checks, &mut verdicts, &mut taken, now);

        for (check, _) in checks
            .iter()
            .zip(verdicts.iter())
            .filter(|(_, verdict)| !verdict.granted())
        {
            check.count_refused();
            if let Some(cell) = self.table_of(check.policy).find(check.key) {
                self.count_refused(check, cell);
                if check.policy.is_leased() {
                    // A lease by portion earns tokens with each request, also with one that was
                    // refused without a take.
                    cell.earn_portion(now, check.cost);
                    self.request_report(check, cell, Err(0), now);
                }
            }
        }

        (taken, Decision::new(granted, verdicts))
    }

    /// Takes a request's tokens from each limit whose verdict in `verdicts` is a grant. Returns
    /// false, with nothing taken, if another request has emptied one of the token buckets in the
    /// meantime.
    fn take_each<'a>(
        &'a self,
        checks: &[LimitCheck<'a>],
        verdicts: &mut PerLimit<LimitVerdict>,
        taken: &mut PerLimit<(LimitCheck<'a>, Receipt<'a>)>,
        now: u64,
    ) -> bool {
        for (check, verdict) in checks
            .iter()
            .zip(verdicts.iter_mut())
            .filter(|(_, verdict)| verdict.granted())
        {
            let receipt = self.take(check, now);
            let verdict_now = receipt.verdict(check, now);
            if verdict_now.granted() {
                taken.push((*check, receipt));
                continue;
            }

            *verdict = verdict_now;
            if !verdict_now.can_pass() {
                for (check, receipt) in std::mem::take(taken).iter().rev() {
                    receipt.give_back(check);
                }
                return false;
            }
        }

        let granted = verdicts.iter_mut().filter(|verdict| verdict.granted());
        for ((check, receipt), verdict) in taken.iter().zip(granted) {
            *verdict = receipt.verdict(check, now);
        }

        true
    }

    pub(super) fn take<'a>(&'a self, check: &LimitCheck<'a>, now: u64) -> Receipt<'a> {
        let LimitCheck { policy, key, cost } = *check;
        let (rule, time) = (policy.rule(), policy.bucket_time(now));
        let table = self.table_of(policy);
        let own = if policy.is_leased() {
            table.visit(key, |cell| {
                Some((cell, cell.take_leased(key, rule, now, cost)?))
            })
        } else {
            table.visit(key, |cell| Some((cell, cell.take(key, rule, time, cost)?)))
        };

        if let Some((cell, outcome)) = own {
            if policy.is_leased() {
                self.request_report(check, cell, outcome, now);
            } else if policy.is_quota() && outcome.is_err() && policy.bucket_time(now) != time {
                // The window changed between reading the time and taking.
                return self.take(check, now);
            }

            return Receipt {
                outcome,
                cell,
                time,
                overflowed: false,
            };
        }

        table.with_assigned_cell(key, policy.state(), now, |assigned| {
            let (cell, key, overflowed) = match assigned {
                AssignedCell::Own(cell) => (cell, key, false),
                AssignedCell::Overflow(cell) => (cell, KeyHash::OVERFLOW, true),
            };

            if overflowed {
                check.stripe().overflowed.fetch_add(1, Relaxed);
            }

            let outcome = cell
                .take(key, rule, time, cost)
                .expect("a cell stays with its key while its shard is locked");
            if policy.is_leased() && !overflowed {
                self.request_report(check, cell, outcome, now);
            }

            Receipt {
                outcome,
                cell,
                time,
                overflowed,
            }
        })
    }

    /// Returns one limit's verdict for a request without taking tokens. A key without a bucket of
    /// its own starts with the debt of its shared overflow bucket, or with a full bucket.
    pub(super) fn peek_one(&self, check: &LimitCheck<'_>, now: u64) -> LimitVerdict {
        let LimitCheck { policy, key, cost } = *check;
        let time = policy.bucket_time(now);
        let own = self.table_of(policy).visit(key, |cell| {
            if policy.is_leased() {
                return cell.peek_leased(key, policy.rule(), now, cost);
            }
            let debt = cell.debt(key, time)?;
            Some((debt, policy.rule().grants(debt, cost)))
        });
        if let Some((debt, granted)) = own {
            return LimitVerdict::new(policy, cost, debt, granted, now);
        }

        let debt = policy
            .state()
            .existing_overflow_cell(key)
            .map_or(0, |cell| cell.bucket().debt(time));

        LimitVerdict::new(policy, cost, debt, policy.rule().grants(debt, cost), now)
    }
}

/// Tokens taken for a request that something else may still refuse. Dropping it keeps them taken
/// and counts them as admitted; [`cancel`](Self::cancel) gives them back.
pub struct TokenReservation<'a> {
    limiter: &'a Limiter,
    taken: PerLimit<(LimitCheck<'a>, Receipt<'a>)>,
    decision: Decision,
}

impl TokenReservation<'_> {
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    /// Gives the tokens back, because something else has refused the request.
    pub fn cancel(mut self) {
        for (check, receipt) in std::mem::take(&mut self.taken).iter().rev() {
            receipt.give_back(check);
        }
    }
}

impl Drop for TokenReservation<'_> {
    fn drop(&mut self) {
        for (check, receipt) in self.taken.iter() {
            self.limiter.count_granted(check, receipt);
        }
    }
}

/// The result of taking tokens from one limit's bucket, with what is needed to give them back.
pub(super) struct Receipt<'a> {
    /// The bucket's state after the tokens were taken or, if they were refused, its debt: the clock
    /// ticks until it is full.
    pub(super) outcome: Result<BucketState, u64>,
    pub(super) cell: &'a BucketCell,
    /// The time by the bucket's clock, which for a quota identifies the window.
    time: u64,
    overflowed: bool,
}

impl Receipt<'_> {
    fn verdict(&self, check: &LimitCheck<'_>, now: u64) -> LimitVerdict {
        let (granted, debt) = match self.outcome {
            Ok(state) => (true, state.debt(check.policy.bucket_time(now))),
            Err(debt) => (false, debt),
        };

        let verdict = LimitVerdict::new(check.policy, check.cost, debt, granted, now);
        if self.overflowed {
            verdict.overflowed()
        } else {
            verdict
        }
    }

    fn give_back(&self, check: &LimitCheck<'_>) {
        if let Ok(state) = self.outcome
            && self
                .cell
                .give_back(check.policy.rule(), state.generation(), check.cost)
        {
            if check.policy.is_leased() && !self.overflowed {
                self.cell.return_to_lease(check.cost);
            }
            check.stripe().returned.fetch_add(check.cost, Relaxed);
        }
    }
}

impl LimitCheck<'_> {
    fn stripe(&self) -> &CounterStripe {
        self.policy.state().stripe(self.key)
    }

    fn count_refused(&self) {
        let stripe = self.stripe();
        let counter = if self.policy.is_shadow() {
            &stripe.shadow_refused
        } else {
            &stripe.refused
        };
        counter.fetch_add(1, Relaxed);
    }
}
