//! Counts what the members of a cluster have used of their quotas.
//!
//! A quota account has one counter for each member: how much that member has admitted for one key
//! in one window. Counters only grow, so the larger of two values is the later one, and the total
//! is the sum of each member's largest value. This is a grow-only counter (Shapiro and others,
//! 2011). Lost, repeated and reordered messages only delay the total. A member that was unreachable
//! is counted in full once it reports again.
//!
//! Each run of a node is a member of its own. A node whose disk is older than what it has reported
//! would otherwise count up from a smaller value, and that usage would stay hidden.
//!
//! In each region, the node that owns (coordinates) the key holds the account
//! ([`super::KeyOwners::quota_holders`]). These holders send each other their counters until all
//! have confirmed them. A node that is no longer a holder hands its account over, so that no usage
//! is lost when the membership changes. A draining node also keeps its copy.

use super::{LimitKey, placement, small_map::SmallMap};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The maximum number of quota keys in one shard (group of keys) whose usage is counted for the
/// whole cluster. For further keys, each node counts only its own usage.
pub const QUOTA_ACCOUNTS_MAX: usize = 4_096;

/// A window of a quota for one key: the seconds from 1970 to its beginning, and the time of the
/// last reset within it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct WindowStart(pub u64);

impl WindowStart {
    /// The number of low bits of a `WindowStart` that hold the time from the beginning of the quota
    /// window to its last reset, in units of two milliseconds. 31 bits are enough for the longest
    /// window. The bits above them hold the window's beginning in seconds since 1970, which is
    /// enough until the year 2242.
    const STARTS_BITS: u32 = 31;

    pub fn new(begins: u64) -> Self {
        Self(begins << Self::STARTS_BITS)
    }

    pub fn window_begin(self) -> u64 {
        self.0 >> Self::STARTS_BITS
    }

    /// Returns the identifier of a quota window that `begins` at this Unix second and was reset
    /// `since` later. A later reset gives a larger value, so that no node has to know the order of
    /// resets.
    pub fn after_reset(begins: u64, since: Duration) -> Self {
        let last = (1 << Self::STARTS_BITS) - 1;
        let halves = u64::try_from(since.as_millis() / 2).unwrap_or(last);
        Self(begins << Self::STARTS_BITS | halves.saturating_add(1).min(last))
    }
}

/// How much of a quota one member has used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberUsage {
    pub member: u64,
    pub used: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QuotaAccount {
    window_start: WindowStart,
    /// How much of the quota each member has used, by member id.
    used: SmallMap<u64, u64>,
    /// The other nodes that store this quota's usage (holders), and (next field) the pairs of a
    /// holder and a member whose latest usage that holder has not confirmed.
    holders: Vec<u64>,
    unconfirmed: Vec<(u64, u64)>,
    /// Whether all nodes have been told that the quota is used up.
    exhausted: bool,
}

/// The quota accounts of one shard: for each quota key, how much each cluster member has used.
#[derive(Default, Debug)]
pub struct QuotaLedger(BTreeMap<LimitKey, QuotaAccount>);

impl QuotaAccount {
    pub fn window_start(&self) -> WindowStart {
        self.window_start
    }

    pub fn total(&self) -> u64 {
        self.used
            .values()
            .fold(0, |sum: u64, used| sum.saturating_add(*used))
    }

    pub fn used_by(&self, member: u64) -> u64 {
        self.used.get(&member).copied().unwrap_or_default()
    }

    /// Returns how much of the quota all cluster members except `member` have used.
    pub fn used_by_others(&self, member: u64) -> u64 {
        self.total() - self.used_by(member)
    }

    /// Returns how much of the quota the other runs of the same node as `member` have used.
    pub fn used_by_other_runs(&self, member: u64) -> u64 {
        let node = placement::node_of(member);
        self.usage_by_member()
            .filter(|usage| usage.member != member && placement::node_of(usage.member) == node)
            .fold(0, |sum: u64, usage| sum.saturating_add(usage.used))
    }

    pub fn node_count(&self) -> usize {
        let members = self.used.iter().map(|(member, _)| *member);
        members
            .map(placement::node_of)
            .collect::<BTreeSet<_>>()
            .len()
    }

    pub fn usage_by_member(&self) -> impl Iterator<Item = MemberUsage> {
        self.used.iter().map(|(member, used)| MemberUsage {
            member: *member,
            used: *used,
        })
    }

    /// Records a member's usage, and returns whether it is new or higher than was known. Usage in
    /// an earlier window is ignored.
    pub fn record(&mut self, window_start: WindowStart, usage: MemberUsage) -> bool {
        if window_start < self.window_start {
            return false;
        }

        if window_start > self.window_start {
            *self = Self {
                window_start,
                holders: std::mem::take(&mut self.holders),
                ..Self::default()
            };
        }

        let news =
            usage.used > self.used_by(usage.member) || self.used.get(&usage.member).is_none();
        if news {
            self.used.insert(usage.member, usage.used);
            let Self {
                holders,
                unconfirmed,
                ..
            } = self;
            let all = holders.iter().map(|holder| (*holder, usage.member));
            let more: Vec<_> = all.filter(|pair| !unconfirmed.contains(pair)).collect();
            unconfirmed.extend(more);
        }

        news
    }

    /// Sets the member ids of the nodes that must have a copy of this quota's usage. For a new one,
    /// all usage counts as unconfirmed.
    pub fn set_holders(&mut self, holders: &[u64]) {
        if self.holders == holders {
            return;
        }

        self.unconfirmed
            .retain(|(holder, _)| holders.contains(holder));
        for holder in holders
            .iter()
            .filter(|holder| !self.holders.contains(holder))
        {
            self.unconfirmed
                .extend(self.used.iter().map(|(member, _)| (*holder, *member)));
        }

        self.holders = holders.to_vec();
    }

    /// Returns the quota usage of each member whose latest count the node `holder` has not
    /// confirmed yet.
    pub fn unconfirmed_by(&self, holder: u64) -> impl Iterator<Item = MemberUsage> {
        let unconfirmed = self
            .unconfirmed
            .iter()
            .filter(move |(lacking, _)| *lacking == holder);
        unconfirmed.map(|(_, member)| MemberUsage {
            member: *member,
            used: self.used_by(*member),
        })
    }

    /// Notes that the node `from`, which stores a copy of this quota's usage, has confirmed a
    /// member's count, so that it is not sent there again.
    pub fn confirm(&mut self, from: u64, window_start: WindowStart, usage: MemberUsage) {
        if window_start == self.window_start && usage.used >= self.used_by(usage.member) {
            self.unconfirmed
                .retain(|pair| *pair != (from, usage.member));
            if self.unconfirmed.is_empty() {
                // Frees the memory: there may be a hundred thousand accounts without requests.
                self.unconfirmed = Vec::new();
            }
        }
    }

    /// Whether all nodes have to be told that the quota is used up. This is `true` once, until
    /// tokens become available again.
    pub fn becomes_exhausted(&mut self, quota: u64) -> bool {
        let before = self.exhausted;
        let exhausted = self.total() >= quota;
        self.exhausted = exhausted;
        exhausted && !before
    }
}

impl QuotaLedger {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, limit_key: &LimitKey) -> Option<&QuotaAccount> {
        self.0.get(limit_key)
    }

    pub fn get_mut(&mut self, limit_key: &LimitKey) -> Option<&mut QuotaAccount> {
        self.0.get_mut(limit_key)
    }

    /// Returns the account (usage counters) of a quota key and creates it if necessary; `None` if
    /// there is no room.
    pub fn get_or_open(&mut self, limit_key: LimitKey) -> Option<&mut QuotaAccount> {
        if self.0.len() >= QUOTA_ACCOUNTS_MAX && !self.0.contains_key(&limit_key) {
            return None;
        }
        Some(self.0.entry(limit_key).or_default())
    }

    pub fn iter(&self) -> impl Iterator<Item = (&LimitKey, &QuotaAccount)> {
        self.0.iter()
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&LimitKey, &QuotaAccount) -> bool) {
        self.0.retain(|limit_key, account| keep(limit_key, account));
    }

    pub fn close(&mut self, limit_key: &LimitKey) {
        self.0.remove(limit_key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const JUNE: WindowStart = WindowStart(6 << 31);
    const JULY: WindowStart = WindowStart(7 << 31);

    fn usage(member: u64, used: u64) -> MemberUsage {
        MemberUsage { member, used }
    }

    #[test]
    fn the_total_is_the_sum_of_the_latest_reports() {
        let mut account = QuotaAccount::default();
        assert!(
            account.record(JULY, usage(1, 5))
                && account.record(JULY, usage(2, 7))
                && account.record(JULY, usage(1, 6))
        );
        assert!(!account.record(JULY, usage(1, 5)), "it is older");
        assert_eq!(
            (
                account.total(),
                account.used_by(1),
                account.used_by_others(1),
                account.used_by_others(3)
            ),
            (13, 6, 7, 13)
        );
        assert!(!account.record(JUNE, usage(1, 100)), "June is over");
        assert!(account.record(
            WindowStart::after_reset(7, Duration::from_secs(5)),
            usage(1, 1)
        ));
        assert_eq!(
            (account.total(), account.window_start().window_begin()),
            (1, 7),
            "it was given a new start"
        );
    }

    #[test]
    fn a_holder_gets_usage_until_it_confirms_it() {
        let mut account = QuotaAccount::default();
        account.record(JULY, usage(1, 5));
        account.record(JULY, usage(2, 7));
        let untold =
            |account: &QuotaAccount, holder| account.unconfirmed_by(holder).collect::<Vec<_>>();
        account.set_holders(&[8, 9]);
        assert_eq!(untold(&account, 9), [usage(1, 5), usage(2, 7)]);

        account.confirm(9, JULY, usage(1, 5));
        account.confirm(8, JULY, usage(2, 7));
        account.confirm(
            9,
            WindowStart::after_reset(7, Duration::from_secs(5)),
            usage(2, 7),
        );

        assert_eq!(
            [untold(&account, 8), untold(&account, 9)],
            [[usage(1, 5)], [usage(2, 7)]]
        );

        account.confirm(9, JULY, usage(2, 9));
        assert_eq!(untold(&account, 9), []);

        account.record(JULY, usage(1, 6));
        assert_eq!(
            [untold(&account, 8), untold(&account, 9)],
            [[usage(1, 6)], [usage(1, 6)]]
        );

        account.set_holders(&[9, 7]);
        assert_eq!(
            [
                untold(&account, 7).len(),
                untold(&account, 8).len(),
                untold(&account, 9).len()
            ],
            [2, 0, 1]
        );
    }

    #[test]
    fn exhaustion_is_reported_once_each_time() {
        let mut account = QuotaAccount::default();
        account.record(JULY, usage(1, 5));
        assert_eq!(
            [
                account.becomes_exhausted(6),
                account.becomes_exhausted(5),
                account.becomes_exhausted(5),
                account.becomes_exhausted(6),
                account.becomes_exhausted(5)
            ],
            [false, true, false, false, true]
        );
    }

    #[test]
    fn a_reset_sorts_after_the_beginning_and_earlier_resets() {
        let openings = [
            JUNE,
            JULY,
            WindowStart::after_reset(7, Duration::ZERO),
            WindowStart::after_reset(7, Duration::from_millis(2)),
            WindowStart::after_reset(7, Duration::from_secs(31 * 86_400 + 3_600)),
            WindowStart::new(8),
        ];
        assert!(
            openings.is_sorted_by(|one, other| one < other),
            "{openings:?}"
        );
        assert!(
            openings[1..5]
                .iter()
                .all(|window_start| window_start.window_begin() == 7)
        );
    }

    proptest! {
        #[test]
        fn the_order_of_reports_does_not_matter(
            parts in prop::collection::vec((7..9_u64, 0..4_u64, 0..100_u64), 1..40),
            again in prop::collection::vec(any::<prop::sample::Index>(), 0..40),
        ) {
            let account = |parts: &[(u64, u64, u64)]| {
                let mut account = QuotaAccount::default();
                for (begins, member, used) in parts.iter() {
                    account.record(WindowStart::new(*begins), usage(*member, *used));
                }
                account
            };

            let mut others: Vec<_> = again.iter().map(|index| *index.get(&parts)).collect();
            others.extend(parts.iter().rev());
            prop_assert_eq!(account(&parts), account(&others));
        }
    }
}
