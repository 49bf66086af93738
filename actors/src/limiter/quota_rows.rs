//! Exports quota usage as rows for saving, and merges the rows that a node reads from its disk or
//! receives from other nodes.
//!
//! A row states what one member has used of one key in one window. That number only grows, so the
//! larger of two is the later one. Rows may therefore be merged in any order, twice, or from an old
//! backup, without counting anything twice.

use super::{
    KeyHash, Limiter, SHARDS,
    quota::{ActiveQuota, QuotaCounts, QuotaMember},
    table::SHARD_BITS,
};
use cluster::{
    limits::{
        ItemHeader, KeyOwners, LimitKey, QUOTA_USED_MAX, QuotaAccount, QuotaRow, QuotaUsed,
        WindowStart, quota_ledger::MemberUsage,
    },
    lock,
};
use config::LimitScope;
use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed, time::Instant};

fn row(limit_key: &LimitKey, window_start: u64, member: u64, used: u64) -> QuotaRow {
    let LimitKey { key, check, limit } = *limit_key;
    QuotaRow {
        header: ItemHeader {
            key,
            check,
            limit,
            number: 0,
        },
        used: QuotaUsed {
            window_start,
            member,
            used,
        },
    }
}

pub(super) fn window_of(row: &QuotaRow) -> WindowStart {
    WindowStart(row.used.window_start & !QuotaRow::OTHER_NODES_FLAG)
}

fn shard_of(limit_key: LimitKey) -> usize {
    KeyHash::from_limit_key(limit_key).upper_bits(SHARD_BITS)
}

fn limit_key_of(header: &ItemHeader) -> LimitKey {
    LimitKey {
        key: header.key,
        check: header.check,
        limit: header.limit,
    }
}

/// The two members of [`KeyRows::sum`].
const OWN_IN_SUM: u64 = 0;
const OTHERS_IN_SUM: u64 = 1;

/// What the rows of a disk or a peer say of one key.
struct KeyRows {
    quota: ActiveQuota,
    account: QuotaAccount,
    /// The rows that together have the key's total as the saving node knew it, which may be more
    /// than that of `account`: its own usage, and that of the other nodes.
    sum: QuotaAccount,
}

impl KeyRows {
    fn new(quota: ActiveQuota) -> Self {
        Self {
            quota,
            account: QuotaAccount::default(),
            sum: QuotaAccount::default(),
        }
    }
}

impl Limiter {
    /// Calls `write` with the quota usage to save: that of the [`SHARDS`] which have changed since
    /// they were last saved, beginning with the shard after `after`, until there are `most` rows. A
    /// lock is held until `write` returns, so that older counts never overwrite newer ones.
    pub fn save_quotas<T>(
        &self,
        after: usize,
        most: usize,
        write: impl FnOnce(Vec<(usize, Vec<QuotaRow>)>) -> T,
    ) -> T {
        let _writing = lock(&self.quotas.save_lock);
        write(self.take_unsaved_rows(after, most))
    }

    pub(super) fn take_unsaved_rows(
        &self,
        after: usize,
        most: usize,
    ) -> Vec<(usize, Vec<QuotaRow>)> {
        let mut written = Vec::new();
        let mut rows = 0;
        for shard in (1..=SHARDS).map(|step| (after + step) % SHARDS) {
            let bit = 1 << shard;
            if rows < most && self.quotas.unsaved_shards.fetch_and(!bit, Relaxed) & bit != 0 {
                // Under the lock, so that the counts of a window are not on their way in or out.
                let shelved = lock(&self.quotas.shelved);
                let mut of_shard = self.rows_to_save(shard);
                of_shard.extend(shelved.rows(shard));
                rows += of_shard.len();
                written.push((shard, of_shard));
            }
        }

        written
    }

    /// Returns this node's ids if it counts a quota together with other nodes.
    fn member_for(&self, quota: &ActiveQuota) -> Option<QuotaMember> {
        if quota.cluster_wide {
            self.quotas.member.get().copied()
        } else {
            None
        }
    }

    pub(super) fn rows_to_save(&self, shard: usize) -> Vec<QuotaRow> {
        let (mut rows, others_in_accounts) = self.rows_of_accounts(shard);

        self.for_each_quota_key(shard, |key, quota, counts| {
            let limit_key = key.limit_key(quota.id);
            let WindowStart(window_start) = counts.window_start;

            // For the next run, the usage of this one is that of another member.
            let (member, sum) = match self.member_for(quota) {
                Some(member) => (member.this_run, counts.own + counts.others),
                None => (QuotaRow::THIS_NODE, counts.others),
            };
            if counts.own > 0 {
                rows.push(row(&limit_key, window_start, member, counts.own));
            }

            // The account of a node that is no holder any more falls behind.
            let is_in_account = others_in_accounts
                .get(&limit_key)
                .is_some_and(|others| (counts.window_start, counts.others) <= *others);
            if sum > 0 && !is_in_account {
                let flagged = window_start | QuotaRow::OTHER_NODES_FLAG;
                rows.push(row(&limit_key, flagged, QuotaRow::THIS_NODE, sum));
            }
        });

        rows
    }

    /// Returns the quota usage to send to a node that has just started: what each member has used
    /// of the keys of one of the [`SHARDS`].
    pub fn quota_rows_for_peer(&self, shard: usize) -> Vec<QuotaRow> {
        let (mut rows, _) = self.rows_of_accounts(shard);
        self.for_each_quota_key(shard, |key, quota, counts| {
            if let Some(member) = self.member_for(quota)
                && counts.own > 0
            {
                let limit_key = key.limit_key(quota.id);
                let WindowStart(window_start) = counts.window_start;
                rows.push(row(&limit_key, window_start, member.this_run, counts.own));
            }
        });

        rows
    }

    /// Returns the cluster-wide quota usage that this node stores for a shard: one row per key and
    /// member, and for each key what all members but this run of the node have used.
    fn rows_of_accounts(
        &self,
        shard: usize,
    ) -> (Vec<QuotaRow>, BTreeMap<LimitKey, (WindowStart, u64)>) {
        let member = self.quotas.member.get();
        let own_id = member.map_or(QuotaRow::THIS_NODE, |member| member.this_run);
        let mut rows = Vec::new();
        let mut others = BTreeMap::new();
        for (limit_key, account) in self.quotas.ledger(shard).iter() {
            let window_start = account.window_start();
            for MemberUsage { member, used } in account.usage_by_member() {
                rows.push(row(limit_key, window_start.0, member, used));
            }
            others.insert(*limit_key, (window_start, account.used_by_others(own_id)));
        }

        (rows, others)
    }

    /// Restores the quota usage that this node has saved to disk. Rows of removed limits are
    /// ignored. Those of other windows are kept for a while, because the clock may be wrong.
    pub fn restore_quotas(&self, rows: &[QuotaRow], now: Instant) {
        let mut shelved = lock(&self.quotas.shelved);
        for row in rows {
            let quota = self.quota_by_id(row.header.limit);
            if quota.is_some_and(|quota| !quota.window.contains(window_of(row))) {
                let shard = shard_of(limit_key_of(&row.header));
                shelved.add_saved(shard, *row, self.clock.ticks(now));
            }
        }

        self.merge_saved_rows(rows, now);
    }

    /// Merges the saved rows that belong to the current windows.
    pub(super) fn merge_saved_rows(&self, rows: &[QuotaRow], now: Instant) {
        let mut keys = BTreeMap::new();
        for row in rows {
            let (limit_key, window_start) = (limit_key_of(&row.header), window_of(row));
            let Some(quota) = self.open_quota(limit_key, window_start) else {
                continue;
            };

            let in_cluster = self.member_for(&quota);
            let key = keys.entry(limit_key).or_insert_with(|| KeyRows::new(quota));
            let QuotaUsed {
                mut member, used, ..
            } = row.used;
            if member == QuotaRow::THIS_NODE {
                let is_of_others = row.used.window_start != window_start.0;
                let part = MemberUsage {
                    member: if is_of_others {
                        OTHERS_IN_SUM
                    } else {
                        OWN_IN_SUM
                    },
                    used,
                };
                key.sum.record(window_start, part);
                if is_of_others {
                    continue;
                }

                member = in_cluster.map_or(member, |member| member.by_name);
            }

            let usage = MemberUsage { member, used };
            key.account.record(window_start, usage);

            // A node that is no holder hands the account over, because the holders may lack what
            // its last run has used.
            let mut ledger = self.quotas.ledger(shard_of(limit_key));
            if member != QuotaRow::THIS_NODE
                && let Some(held) = ledger.get_or_open(limit_key)
            {
                held.record(window_start, usage);
            }
        }

        for (limit_key, key) in &keys {
            self.merge_key_rows(*limit_key, key, now);
        }
    }

    /// Merges the [rows](Self::quota_rows_for_peer) of another node.
    ///
    /// The rows also update the quota accounts that this node is responsible for, because those
    /// quotas may not have been configured here yet when the previous holders handed the accounts
    /// over.
    pub fn merge_peer_quotas(&self, owners: &mut KeyOwners, rows: &[QuotaRow], now: Instant) {
        let me = owners.own_name().clone();
        let mut keys = BTreeMap::new();
        for QuotaRow { header, used } in rows {
            let (limit_key, window_start) = (limit_key_of(header), WindowStart(used.window_start));
            let quota = self.open_quota(limit_key, window_start);
            let Some(quota) = quota.filter(|quota| quota.cluster_wide) else {
                continue;
            };

            let usage = MemberUsage {
                member: used.member,
                used: used.used.min(QUOTA_USED_MAX),
            };
            let key = keys.entry(limit_key).or_insert_with(|| KeyRows::new(quota));
            key.account.record(window_start, usage);

            let is_holder = owners.has_other_nodes()
                && owners
                    .quota_holders(limit_key.key)
                    .iter()
                    .any(|holder| holder.name == me);
            let shard = shard_of(limit_key);
            let mut ledger = self.quotas.ledger(shard);
            let held = if is_holder {
                ledger.get_or_open(limit_key)
            } else {
                ledger.get_mut(&limit_key)
            };

            if let Some(held) = held {
                held.record(window_start, usage);
                self.quotas.mark_unsaved(shard);
            }
        }

        for (limit_key, key) in &mut keys {
            // It may have usage that the peer lacks.
            if let Some(held) = self.quotas.ledger(shard_of(*limit_key)).get(limit_key) {
                key.account.clone_from(held);
            }
            self.merge_key_rows(*limit_key, key, now);
        }
    }

    fn open_quota(&self, limit_key: LimitKey, window_start: WindowStart) -> Option<ActiveQuota> {
        self.quota_by_id(limit_key.limit)
            .filter(|quota| quota.window.contains(window_start))
    }

    fn merge_key_rows(&self, limit_key: LimitKey, rows: &KeyRows, now: Instant) {
        let KeyRows {
            quota,
            account,
            sum,
        } = rows;
        let member = self.member_for(quota);
        let own_id = member.map_or(QuotaRow::THIS_NODE, |member| member.this_run);

        // Rows from before the last reset do not count.
        let window_start = account.window_start().max(sum.window_start());
        let current = [account, sum]
            .into_iter()
            .filter(|it| it.window_start() == window_start);
        let total = current.map(QuotaAccount::total).max().unwrap_or_default();
        let own = if account.window_start() == window_start {
            account.used_by(own_id)
        } else {
            0
        };

        let counts = QuotaCounts {
            window_start,
            own,
            others: total - own,
        };
        self.merge_quota_counts(quota, KeyHash::from_limit_key(limit_key), counts, true, now);
    }

    /// Marks the quota usage of other nodes as unknown until
    /// [`finish_peer_quotas`](Self::finish_peer_quotas) is called. Does nothing if the whole
    /// cluster counts neither a quota nor a rate that refills slowly.
    pub fn await_peer_quotas(&self) {
        let has_shared_quota =
            self.registry().limits.values().any(|known| {
                known.limit.quota.is_some() && known.limit.scope == LimitScope::Cluster
            });
        let awaits = has_shared_quota || self.has_slow_rates();
        self.quotas.awaits_peers.store(awaits, Relaxed);
    }

    pub fn finish_peer_quotas(&self) {
        self.quotas.awaits_peers.store(false, Relaxed);
    }

    pub fn is_awaiting_peer_quotas(&self) -> bool {
        self.quotas.awaits_peers.load(Relaxed)
    }
}
