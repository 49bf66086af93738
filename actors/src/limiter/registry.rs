//! All limits of this node: the state that revisions of a limit share, and the ids under which
//! other nodes know them.

use super::{
    bucket::BucketRule,
    key::KeyHasher,
    policy::{LimitPolicy, LimitState},
    quota::{ActiveQuota, state_name},
};
use cluster::limits::RateTerms;
use config::{Limit, LimitName, LimitScope};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// The most rate limits whose rate and burst stay registered after they were removed from the
/// configuration. Beyond that, the oldest are dropped.
const RULES_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct LimitRegistry {
    pub(super) states: BTreeMap<LimitName, Weak<LimitState>>,
    /// Keeps the states of quotas alive: a quota that is removed and comes back within its window
    /// goes on counting.
    pub(super) quota_states: BTreeMap<LimitName, Arc<LimitState>>,
    /// The newest revision of each limit, by the limit's number.
    pub(super) limits: BTreeMap<u32, RegisteredLimit>,
    /// Maps each limit's cluster-wide id to its node-local id.
    ids: BTreeMap<u64, u32>,
    last_number: u32,
    /// Seed for the keys of shared limits, once the cluster has agreed on one.
    cluster_seed: Option<[u8; 16]>,
    /// The seed for the keys of quotas, if it differs from the cluster's seed.
    quota_seed: Option<[u8; 16]>,
    /// The limits whose token buckets have yet to be converted to a new rate or burst, by
    /// node-local id.
    pub(super) changed_rules: BTreeMap<u32, RuleChange>,
    /// The size of `states` at which the entries of limits that are no longer configured are
    /// purged.
    purge_len: usize,
}

/// A limit's configuration, rule and id, as needed to count it together with other nodes.
#[derive(Clone)]
pub(super) struct RegisteredLimit {
    pub(super) limit: Arc<Limit>,
    pub(super) rule: BucketRule,
    /// The id by which other nodes know this limit.
    pub(super) id: u64,
    carries_debt: Arc<AtomicBool>,
}

pub(super) struct RuleChange {
    pub(super) state: Arc<LimitState>,
    /// The limit's previous rate and burst, from which its token buckets have yet to be converted.
    pub(super) before: BucketRule,
    pub(super) rule: BucketRule,
}

impl RegisteredLimit {
    pub(super) fn terms(&self) -> RateTerms {
        RateTerms {
            partitioned: self.limit.partitioned,
            carries_debt: self.carries_debt.load(Relaxed),
            ..self.rule.terms()
        }
    }
}

impl LimitRegistry {
    pub(super) fn set_cluster_seed(&mut self, seed: [u8; 16]) {
        if self.cluster_seed != Some(seed) {
            self.cluster_seed = Some(seed);
            self.update_ids();
        }
    }

    pub(super) fn set_quota_seed(&mut self, seed: [u8; 16]) {
        if self.quota_seed != Some(seed) {
            self.quota_seed = Some(seed);
            self.update_ids();
        }
    }

    /// Recalculates each limit's cluster-wide id, and the initial state of its key hasher, from the
    /// current hash seeds.
    fn update_ids(&mut self) {
        self.ids.clear();
        for (name, state) in self
            .states
            .iter()
            .filter_map(|(name, state)| Some((name, state.upgrade()?)))
        {
            let Some(seed) = self.seed(self.quota_states.contains_key(name)) else {
                continue;
            };
            let prefix = KeyHasher::new(&seed, name.as_str());
            state.set_shared_prefix(prefix);

            let id = prefix.finish().hash;
            self.limits
                .entry(state.number())
                .and_modify(|registered| registered.id = id);
            self.ids.insert(id, state.number());
        }
    }

    fn seed(&self, quota: bool) -> Option<[u8; 16]> {
        if quota {
            self.quota_seed.or(self.cluster_seed)
        } else {
            self.cluster_seed
        }
    }

    pub(super) fn register(&mut self, limit: &Limit, policy: &LimitPolicy) {
        let (rule, id, number) = (
            policy.rule(),
            policy.state().shared().finish().hash,
            policy.state().number(),
        );
        self.ids.insert(id, number);

        let carries_debt = Arc::clone(&policy.state().carries_debt);
        let before = self.limits.insert(
            number,
            RegisteredLimit {
                limit: Arc::new(limit.clone()),
                rule,
                id,
                carries_debt,
            },
        );

        // The debt of a quota is the number of tokens used, so it stays right when the quota
        // changes.
        if let Some(before) = before
            .map(|registered| registered.rule)
            .filter(|before| limit.is_rate() && *before != rule)
        {
            let changed = || RuleChange {
                state: Arc::clone(policy.state()),
                before,
                rule,
            };

            self.changed_rules
                .entry(number)
                .and_modify(|changed| changed.rule = rule)
                .or_insert_with(changed);
        }
    }

    pub(super) fn limit_by_id(&self, id: u64) -> Option<&RegisteredLimit> {
        self.limits.get(self.ids.get(&id)?)
    }

    /// Returns a limit's quota with its current window, or `None` if the limit is not a quota.
    pub(super) fn active_quota(&self, registered: &RegisteredLimit) -> Option<ActiveQuota> {
        let limit = registered.limit.quota.map(|_| &registered.limit)?;
        let state = self.states.get(&state_name(limit))?.upgrade()?;
        let cluster_wide = limit.scope == LimitScope::Cluster;
        Some(ActiveQuota {
            id: registered.id,
            count: limit.burst,
            cluster_wide,
            window: state.current_window.load(),
            state,
        })
    }

    /// Returns the state that all revisions of a limit share, creating it if needed. `own_seed`
    /// hashes keys until the cluster agrees on a seed.
    pub(super) fn get_or_create_state(
        &mut self,
        limit: &Limit,
        own_seed: &[u8; 16],
    ) -> Arc<LimitState> {
        let name = state_name(limit);
        if let Some(state) = self.states.get(&name).and_then(Weak::upgrade) {
            return state;
        }

        // A limit that was removed and comes back gets its old number, because cells of its keys
        // may still refer to it.
        let is_same_limit = |registered: &RegisteredLimit| {
            limit.quota.is_none()
                && registered.limit.quota.is_none()
                && registered.limit.name == limit.name
        };

        let number = self
            .limits
            .iter()
            .find(|(_, registered)| is_same_limit(registered))
            .map(|(number, _)| *number);

        if self.states.len() >= self.purge_len {
            self.states.retain(|_, state| state.strong_count() > 0);
            let numbers: BTreeSet<u32> = self
                .states
                .values()
                .filter_map(Weak::upgrade)
                .map(|state| state.number())
                .collect();

            // The rules of removed limits are kept longer: their keys may still owe tokens when the
            // limit comes back.
            let is_removed = |number: &u32, registered: &RegisteredLimit| {
                !numbers.contains(number) && registered.limit.quota.is_none()
            };

            let mut surplus = self
                .limits
                .iter()
                .filter(|(number, registered)| is_removed(number, registered))
                .count()
                .saturating_sub(RULES_MAX);
            self.limits.retain(|number, registered| {
                let forgotten = is_removed(number, registered) && surplus > 0;
                surplus -= usize::from(forgotten);
                numbers.contains(number) || registered.limit.quota.is_none() && !forgotten
            });

            self.ids.retain(|_, number| numbers.contains(number));
            self.purge_len = self.states.len() * 2 + 16;
        }

        let prefix = KeyHasher::new(
            self.seed(limit.quota.is_some())
                .as_ref()
                .unwrap_or(own_seed),
            name.as_str(),
        );

        // Counters belong to the limit's name. A quota that gets another window goes on from them.
        let others = self
            .limits
            .values()
            .filter(|registered| registered.limit.name == limit.name);
        let before = others
            .filter_map(|registered| self.states.get(&state_name(&registered.limit))?.upgrade())
            .map(|state| state.counts());
        let before = before
            .max_by_key(|counts| counts.granted + counts.refused)
            .unwrap_or_default();

        let number = number.unwrap_or_else(|| {
            self.last_number = self.last_number.wrapping_add(1);
            self.last_number
        });
        let state = Arc::new(LimitState::new(number, prefix, before));
        self.states.insert(name.clone(), Arc::downgrade(&state));
        if limit.quota.is_some() {
            self.quota_states.insert(name, Arc::clone(&state));
        }

        state
    }
}
