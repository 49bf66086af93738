//! Holds all rate limit accounts of one node: for the keys that it owns, and for the keys that
//! other nodes believe it owns.
//!
//! The number of accounts is limited. Without room, `key_ranking` decides which key has none. A
//! node that reports such a key is told so, and counts it locally.

use super::{
    Account, AccountContext, AccountOutput, ItemStamp, KeyRanking, LimitKey, RateTerms,
    RegainedUsage, RegionReport, UsageReport,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

#[derive(Debug)]
pub struct AccountLedger {
    /// The account (usage state) of each rate limit key. Each account has its own allocation,
    /// because the nodes of a map reserve space for more entries than they hold.
    accounts: BTreeMap<LimitKey, Box<LedgerEntry>>,
    schedule: BTreeSet<(Instant, LimitKey)>,
    ranking: KeyRanking<LimitKey>,
    accounts_max: usize,
    /// By limit, how often a key has lost its account or got none.
    unshared: BTreeMap<u64, u64>,
    /// The same for all limits, since the start.
    turned_away: u64,
    epoch: Instant,
}

#[derive(Debug)]
struct LedgerEntry {
    account: Account,
    due: Instant,
    full_at: Instant,
}

impl AccountLedger {
    /// Creates a ledger with room for the accounts of `accounts_max` rate limit keys. Updates that
    /// can wait run in [rounds](super::next_round) counted from `epoch`.
    pub fn new(accounts_max: usize, epoch: Instant) -> Self {
        Self {
            accounts: BTreeMap::new(),
            schedule: BTreeSet::new(),
            ranking: KeyRanking::default(),
            accounts_max,
            unshared: BTreeMap::new(),
            turned_away: 0,
            epoch,
        }
    }

    /// Returns when the next rate limit account is due for an update, and so when to call
    /// [`AccountLedger::step`]; `None` without accounts.
    pub fn next_step_at(&self) -> Option<Instant> {
        self.schedule.first().map(|(due, _)| *due)
    }

    pub fn get(&self, limit_key: &LimitKey) -> Option<&Account> {
        self.accounts.get(limit_key).map(|entry| &entry.account)
    }

    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.values().map(|entry| &entry.account)
    }

    pub fn len(&self) -> usize {
        self.accounts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    pub fn turned_away(&self) -> u64 {
        self.turned_away
    }

    /// Returns by limit how often a key has lost its account or got none, since the last call.
    pub fn take_unshared(&mut self) -> BTreeMap<u64, u64> {
        std::mem::take(&mut self.unshared)
    }

    /// Applies a node's usage report to the key's account, which is opened if necessary. Returns
    /// whether there was room for the key.
    pub fn apply_report(
        &mut self,
        limit_key: LimitKey,
        terms: RateTerms,
        stamp: ItemStamp,
        report: UsageReport,
        now: Instant,
    ) -> bool {
        self.with(limit_key, terms, report.tokens_left, now, |account| {
            account.apply_report(stamp, report, now)
        })
    }

    pub fn apply_region_report(
        &mut self,
        limit_key: LimitKey,
        terms: RateTerms,
        region: u32,
        stamp: ItemStamp,
        report: RegionReport,
        now: Instant,
    ) {
        self.with(limit_key, terms, report.level, now, |account| {
            account.apply_region_report(region, stamp, report, now)
        });
    }

    pub fn apply_regained_usage(
        &mut self,
        limit_key: LimitKey,
        terms: RateTerms,
        stamp: ItemStamp,
        usage: RegainedUsage,
        now: Instant,
    ) {
        self.with(limit_key, terms, terms.burst as f32, now, |account| {
            account.apply_regained_usage(stamp, usage, now)
        });
    }

    /// Changes a key's account. `level` ranks a key that has none yet.
    fn with(
        &mut self,
        limit_key: LimitKey,
        terms: RateTerms,
        level: f32,
        now: Instant,
        change: impl FnOnce(&mut Account),
    ) -> bool {
        if !self.accounts.contains_key(&limit_key) {
            let full_at = terms.full_at(level.into(), now);
            if self.accounts.len() >= self.accounts_max {
                let displaced = self.ranking.displaced_by(limit_key.limit, full_at);
                *self
                    .unshared
                    .entry(displaced.unwrap_or(limit_key).limit)
                    .or_default() += 1;
                self.turned_away += 1;
                let Some(displaced) = displaced else {
                    return false;
                };
                self.close(&displaced);
            }

            self.ranking.insert(limit_key.limit, limit_key, full_at);
            self.accounts.insert(
                limit_key,
                Box::new(LedgerEntry {
                    account: Account::new(terms, now),
                    due: now,
                    full_at,
                }),
            );
            self.schedule.insert((now, limit_key));
        }

        let entry = self
            .accounts
            .get_mut(&limit_key)
            .expect("it is there, or has just been opened");
        entry.account.set_terms(terms);
        change(&mut entry.account);

        let due = entry.account.next_step_at(now).min(entry.due);
        if due != entry.due {
            self.schedule.remove(&(entry.due, limit_key));
            self.schedule.insert((due, limit_key));
            entry.due = due;
        }

        true
    }

    /// Notifies the account (usage state) of each rate limit key that this node no longer owns.
    pub fn update_ownership(&mut self, mut is_owned: impl FnMut(u64) -> bool) {
        for (_, entry) in self
            .accounts
            .iter_mut()
            .filter(|(limit_key, _)| !is_owned(limit_key.key))
        {
            entry.account.lose_ownership();
        }
    }

    /// Removes the account (the usage state) of a rate limit key, and cancels its scheduled update.
    pub fn close(&mut self, limit_key: &LimitKey) {
        if let Some(entry) = self.accounts.remove(limit_key) {
            self.schedule.remove(&(entry.due, *limit_key));
            self.ranking
                .remove(limit_key.limit, *limit_key, entry.full_at);
        }
    }

    /// Runs the scheduled update of each rate limit account that is due, and returns the outputs by
    /// key. Removes the accounts that need no further update.
    pub fn step(
        &mut self,
        context: &AccountContext,
        now: Instant,
    ) -> Vec<(LimitKey, AccountOutput)> {
        let mut outputs = Vec::new();
        while let Some((due, limit_key)) = self
            .schedule
            .first()
            .copied()
            .filter(|(due, _)| *due <= now)
        {
            self.schedule.remove(&(due, limit_key));
            let Some(entry) = self.accounts.get_mut(&limit_key) else {
                continue;
            };

            let output = entry.account.step(context, now);
            match output.next_step_at {
                Some(next) => {
                    let next =
                        super::next_round(next, self.epoch, entry.account.is_far_from_limit());
                    entry.due = next;
                    self.schedule.insert((next, limit_key));

                    let full_at = entry.account.terms().full_at(entry.account.level(), now);
                    self.ranking
                        .update(limit_key.limit, limit_key, &mut entry.full_at, full_at);
                }
                None => self.close(&limit_key),
            }

            outputs.push((limit_key, output));
        }

        outputs
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use std::time::Duration;

    const TERMS: RateTerms = RateTerms::new(10.0, 10.0);

    fn limit_key(key: u64) -> LimitKey {
        LimitKey {
            key,
            check: 0,
            limit: 1,
        }
    }

    fn context() -> AccountContext {
        AccountContext {
            regions: 1,
            unreachable_regions: BTreeMap::new(),
            live_nodes: 2,
            reachable_share: 1.0,
            kept_share: 1.0,
            share_beside_missed: None,
            other_region_starts: 0,
            lost_nodes: 0,
            pause: Duration::ZERO,
        }
    }

    fn add_report(ledger: &mut AccountLedger, key: u64, now: Instant) {
        let report = UsageReport {
            admitted: 1,
            demand: 1.0,
            tokens_left: 9.0,
            lease_rate: 0.0,
            confirmed: 0,
            refused: false,
        };
        ledger.apply_report(
            limit_key(key),
            TERMS,
            ItemStamp {
                sender: 1,
                incarnation: 1,
                number: 1,
            },
            report,
            now,
        );
    }

    #[test]
    fn a_report_without_room_does_not_affect_other_accounts() {
        let now = Instant::now();
        let mut ledger = AccountLedger::new(2, now);
        for key in 0..5 {
            add_report(&mut ledger, key, now);
        }

        assert_eq!(ledger.take_unshared(), BTreeMap::from([(1, 3)]));
        assert_eq!(ledger.step(&context(), now).len(), 2);
    }

    #[test]
    fn a_key_nearer_its_limit_takes_the_account_of_another() {
        let now = Instant::now();
        let mut ledger = AccountLedger::new(2, now);
        for key in 0..3 {
            add_report(&mut ledger, key, now + Duration::from_millis(key));
        }

        let has_account = [0, 1, 2].map(|key| ledger.get(&limit_key(key)).is_some());
        assert_eq!(has_account, [false, true, true]);
        assert_eq!(ledger.take_unshared(), BTreeMap::from([(1, 1)]));
    }

    #[test]
    fn an_account_is_closed_after_a_while_without_requests() {
        let mut now = Instant::now();
        let mut ledger = AccountLedger::new(2, now);
        add_report(&mut ledger, 1, now);

        for _ in 0..1_000 {
            let Some(due) = ledger.next_step_at() else {
                break;
            };
            assert!(due <= now + Duration::from_secs(10));
            now = due.max(now + Duration::from_millis(1));
            ledger.step(&context(), now);
        }

        assert!(ledger.is_empty() && ledger.next_step_at().is_none());
    }
}
