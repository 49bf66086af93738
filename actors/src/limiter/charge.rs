//! Charges the actual cost of a request after it was admitted. The request can no longer be
//! refused, so the bucket may become negative. Further requests for the key are then refused until
//! the refill has covered the debt, or until the next window of a quota begins.

use super::{LimitCheck, Limiter, bucket::ticks, key::KeyHash, table::AssignedCell};
use cluster::limits::CARRIED_DEBT_MAX;
use std::time::Instant;

impl Limiter {
    /// Charges `check.cost` more tokens for an admitted request, and has that reported to other
    /// nodes. It does not count as another request.
    pub fn charge(&self, check: &LimitCheck<'_>, now: Instant) {
        let LimitCheck { policy, key, cost } = *check;
        let now = self.clock.ticks(now);
        let rule = policy.rule();
        let time = policy.bucket_time(now);
        let table = self.table_of(policy);
        let debt_max = if policy.is_quota() {
            policy.state().current_window.load().distance() - 1
        } else {
            rule.tolerance + ticks(CARRIED_DEBT_MAX)
        };

        let price = cost.saturating_mul(rule.interval);
        let own = table.visit(key, |cell| {
            Some((cell, cell.charge(key, time, price, debt_max)?))
        });

        // The bucket may have been full, and its cell reclaimed, while the response went on.
        let own = own.or_else(|| {
            table.with_assigned_cell(key, policy.state(), now, |assigned| match assigned {
                AssignedCell::Own(cell) => Some((cell, cell.charge(key, time, price, debt_max)?)),
                AssignedCell::Overflow(cell) => {
                    // Other keys wait for this bucket, too, so it goes no further than empty.
                    cell.charge(KeyHash::OVERFLOW, time, price, rule.tolerance);
                    None
                }
            })
        });
        let Some((cell, state)) = own else { return };
        cell.count_admitted(cost);

        if policy.is_quota() {
            cell.update_own_usage(time, |used| used.saturating_add(cost).min(debt_max));
            self.mark_quota_used(check, cell);
        } else if policy.is_leased() {
            cell.charge_lease(now, cost);
            self.request_report(check, cell, Ok(state), now);
        }
    }
}
