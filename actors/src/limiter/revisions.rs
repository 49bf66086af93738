//! Applies configuration changes to the limiter. It creates the policies for a new configuration's
//! limits, looks up the newest policy of a limit, and rescales the token buckets of limits whose
//! rate or burst has changed.

use super::{
    Limiter, SHARDS,
    cell::BucketCell,
    policy::LimitPolicy,
    registry::{RegisteredLimit, RuleChange},
};
use cluster::limits::RateTerms;
use config::Limit;
use std::{collections::BTreeMap, sync::Arc, time::Instant};

impl Limiter {
    /// Creates the policy of a limit in a new configuration, and makes it the current one at once.
    /// A limit with the same name keeps its token buckets and counters.
    pub fn policy(&self, limit: &Limit) -> Arc<LimitPolicy> {
        let policy = self.prepare_policy(limit);
        self.adopt_policy(limit, &policy);
        policy
    }

    /// Creates the policy of a limit in a revision that may still be rejected. Requests of other
    /// nodes are decided by the previous policy until this one is [adopted](Self::adopt_policy).
    pub fn prepare_policy(&self, limit: &Limit) -> Arc<LimitPolicy> {
        let state = self.registry().get_or_create_state(limit, &self.seed);
        Arc::new(LimitPolicy::new(limit, &self.seed, state))
    }

    pub fn adopt_policy(&self, limit: &Limit, policy: &LimitPolicy) {
        self.registry().register(limit, policy);
    }

    /// After limits were adopted with another rate or burst, converts their buckets so that each
    /// stays as full as it was. Call it with `slower` right before requests use the new policies,
    /// for buckets that now take longer to fill, and without it right after, for the others. In
    /// this order a request that comes in between is charged too little rather than too much.
    /// Visits every cell.
    pub fn rescale_buckets(&self, slower: bool, now: impl Fn() -> Instant) {
        let is_due = |(_, changed): &(u32, RuleChange)| {
            (changed.rule.tolerance > changed.before.tolerance) == slower
        };

        let changed: BTreeMap<u32, RuleChange> = {
            let mut registry = self.registry();
            let (due, later) = std::mem::take(&mut registry.changed_rules)
                .into_iter()
                .partition(is_due);
            registry.changed_rules = later;
            due
        };

        if changed.is_empty() {
            return;
        }

        let rescale = |cell: &BucketCell, now| {
            let Some((_, number)) = cell.key_and_limit() else {
                return;
            };
            if let Some(RuleChange { before, rule, .. }) = changed.get(&number) {
                cell.rescale(number, *before, *rule, now);

                // Tokens that the old rule allowed without a report may exceed the new burst.
                if !cell.packed_lease().is_binding() {
                    cell.set_gathered_since(None);
                }
            }
        };

        let now = || self.clock.ticks(now());

        // Overflow cells come first: a key that gets its own cell meanwhile copies the debt from
        // there.
        for cell in changed
            .values()
            .flat_map(|changed| changed.state.overflow_cells())
        {
            rescale(cell, now());
        }

        for shard in 0..SHARDS {
            let now = now();
            self.table.for_each_cell(shard, |cell| rescale(cell, now));
        }
    }

    /// Returns the newest configuration of the limit with this node-local id.
    pub(super) fn limit_by_number(&self, number: u32) -> Option<RegisteredLimit> {
        self.registry().limits.get(&number).cloned()
    }

    /// Returns the rate and burst that this node has configured for the limit with the cluster-wide
    /// id `id`.
    pub(super) fn configured_terms(&self, id: u64) -> Option<RateTerms> {
        self.registry().limit_by_id(id).map(RegisteredLimit::terms)
    }

    /// The policy of a limit in its newest revision.
    pub(super) fn current_policy(&self, id: u64) -> Option<LimitPolicy> {
        let registry = self.registry();

        // Quotas are never leased or decided remotely; nodes only add up what was used.
        let limit = &registry
            .limit_by_id(id)
            .filter(|registered| registered.limit.quota.is_none())?
            .limit;
        let state = registry.states.get(&limit.name)?.upgrade()?;
        Some(LimitPolicy::new(limit, &self.seed, state))
    }
}
