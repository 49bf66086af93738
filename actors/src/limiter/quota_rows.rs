//! Exports quota usage as rows for saving, and merges the rows that a node reads from its disk or
//! receives from other nodes.
//!
//! A row states what one member has used of one key in one window. That number only grows, so the
//! larger of two is the later one. Rows may therefore be merged in any order, twice, or from an old
//! backup, without counting anything twice.

use super::{
    KeyHash, Limiter, SHARDS,
    quota::{ActiveQuota, QuotaCounts},
    table::SHARD_BITS,
};
use cluster::{
    limits::{
        ItemHeader, KeyOwners, LimitKey, QUOTA_USED_MAX, QuotaAccount, QuotaRow, QuotaUsed,
        WindowStart, placement, quota_ledger::MemberUsage,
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
                written.push((shard, self.rows(shard)));
                rows += written.last().map_or(0, |(_, rows)| rows.len());
            }
        }

        written
    }

    fn rows(&self, shard: usize) -> Vec<QuotaRow> {
        let (mut rows, totals) = self.rows_of_accounts(shard);
        self.for_each_quota_key(
            shard,
            |key,
             quota,
             QuotaCounts {
                 window_start,
                 own,
                 others,
             }| {
                let limit_key = key.limit_key(quota.id);
                if own > 0 {
                    rows.push(row(&limit_key, window_start.0, QuotaRow::THIS_NODE, own));
                }

                // The account of a node that is no holder any more falls behind.
                if others > 0
                    && totals
                        .get(&limit_key)
                        .is_none_or(|total| own + others > *total)
                {
                    rows.push(row(
                        &limit_key,
                        window_start.0 | QuotaRow::OTHER_NODES_FLAG,
                        QuotaRow::THIS_NODE,
                        others,
                    ));
                }
            },
        );

        rows
    }

    /// Returns the quota usage to send to a node that has just started: what each member has used
    /// of the keys of one of the [`SHARDS`]. `me` is the name of this node.
    pub fn quota_rows_for_peer(&self, me: &str, shard: usize) -> Vec<QuotaRow> {
        let me = placement::member_id(me);
        let (mut rows, _) = self.rows_of_accounts(shard);
        self.for_each_quota_key(
            shard,
            |key,
             quota,
             QuotaCounts {
                 window_start, own, ..
             }| {
                if quota.cluster_wide && own > 0 {
                    rows.push(row(&key.limit_key(quota.id), window_start.0, me, own));
                }
            },
        );

        rows
    }

    /// Returns the cluster-wide quota usage that this node stores for a shard: one row per key and
    /// member, and the total of each key.
    fn rows_of_accounts(&self, shard: usize) -> (Vec<QuotaRow>, BTreeMap<LimitKey, u64>) {
        let accounts = self.quotas.ledger(shard);
        let rows = |(limit_key, account): (&LimitKey, &QuotaAccount)| {
            let limit_key = *limit_key;
            let window_start = account.window_start().0;
            account
                .usage_by_member()
                .map(move |MemberUsage { member, used }| {
                    row(&limit_key, window_start, member, used)
                })
                .collect::<Vec<_>>()
        };

        (
            accounts.iter().flat_map(rows).collect(),
            accounts
                .iter()
                .map(|(limit_key, account)| (*limit_key, account.total()))
                .collect(),
        )
    }

    /// Restores the quota usage that this node, named `me`, has saved to disk. Rows of removed
    /// limits and past windows are ignored.
    pub fn restore_quotas(&self, me: &str, rows: &[QuotaRow], now: Instant) {
        let mut changed_accounts = BTreeMap::new();
        for QuotaRow {
            header,
            used:
                QuotaUsed {
                    window_start,
                    member,
                    used,
                },
        } in rows
        {
            let of_others = window_start & QuotaRow::OTHER_NODES_FLAG != 0;
            let window_start = WindowStart(window_start & !QuotaRow::OTHER_NODES_FLAG);
            let Some((limit_key, quota)) = self.open_quota(header, window_start) else {
                continue;
            };

            if *member == QuotaRow::THIS_NODE {
                let (own, others) = if of_others { (0, *used) } else { (*used, 0) };
                self.merge_quota_counts(
                    &quota,
                    KeyHash::from_limit_key(limit_key),
                    QuotaCounts {
                        window_start,
                        own,
                        others,
                    },
                    true,
                    now,
                );
            } else if let Some(account) = self
                .quotas
                .ledger(KeyHash::from_limit_key(limit_key).upper_bits(SHARD_BITS))
                .get_or_open(limit_key)
            {
                account.record(
                    window_start,
                    MemberUsage {
                        member: *member,
                        used: *used,
                    },
                );
                changed_accounts.insert(limit_key, quota);
            }
        }

        for (limit_key, quota) in changed_accounts {
            let account = self
                .quotas
                .ledger(KeyHash::from_limit_key(limit_key).upper_bits(SHARD_BITS))
                .get(&limit_key)
                .cloned();
            if let Some(account) = account {
                self.merge_account(me, limit_key, &quota, &account, now);
            }
        }
    }

    /// Merges the [rows](Self::quota_rows_for_peer) of another node.
    ///
    /// The rows also update the quota accounts that this node is responsible for, because those
    /// quotas may not have been configured here yet when the previous holders handed the accounts
    /// over.
    pub fn merge_peer_quotas(&self, owners: &mut KeyOwners, rows: &[QuotaRow], now: Instant) {
        let me = owners.own_name().clone();
        let mut accounts: BTreeMap<LimitKey, (ActiveQuota, QuotaAccount)> = BTreeMap::new();
        for QuotaRow {
            header,
            used:
                QuotaUsed {
                    window_start,
                    member,
                    used,
                },
        } in rows
        {
            let Some((limit_key, quota)) = self
                .open_quota(header, WindowStart(*window_start))
                .filter(|(_, quota)| quota.cluster_wide)
            else {
                continue;
            };

            let (_, account) = accounts
                .entry(limit_key)
                .or_insert_with(|| (quota, QuotaAccount::default()));
            let usage = MemberUsage {
                member: *member,
                used: (*used).min(QUOTA_USED_MAX),
            };
            account.record(WindowStart(*window_start), usage);

            let shard = KeyHash::from_limit_key(limit_key).upper_bits(SHARD_BITS);
            if owners.has_other_nodes()
                && owners
                    .quota_holders(limit_key.key)
                    .iter()
                    .any(|holder| holder.name == me)
                && let Some(held) = self.quotas.ledger(shard).get_or_open(limit_key)
            {
                held.record(WindowStart(*window_start), usage);
                self.quotas.mark_unsaved(shard);
            }
        }

        for (limit_key, (quota, account)) in &accounts {
            self.merge_account(&me, *limit_key, quota, account, now);
        }
    }

    fn open_quota(
        &self,
        header: &ItemHeader,
        window_start: WindowStart,
    ) -> Option<(LimitKey, ActiveQuota)> {
        let limit_key = LimitKey {
            key: header.key,
            check: header.check,
            limit: header.limit,
        };
        self.quota_by_id(limit_key.limit)
            .filter(|quota| quota.window.contains(window_start))
            .map(|quota| (limit_key, quota))
    }

    fn merge_account(
        &self,
        me: &str,
        limit_key: LimitKey,
        quota: &ActiveQuota,
        account: &QuotaAccount,
        now: Instant,
    ) {
        let me = placement::member_id(me);
        let counts = QuotaCounts {
            window_start: account.window_start(),
            own: account.used_by(me),
            others: account.used_by_others(me),
        };
        self.merge_quota_counts(quota, KeyHash::from_limit_key(limit_key), counts, true, now);
    }

    /// Marks the quota usage of other nodes as unknown until
    /// [`finish_peer_quotas`](Self::finish_peer_quotas) is called. Does nothing if no quota is
    /// counted by the whole cluster.
    pub fn await_peer_quotas(&self) {
        let shared =
            self.registry().limits.values().any(|known| {
                known.limit.quota.is_some() && known.limit.scope == LimitScope::Cluster
            });
        self.quotas.awaits_peers.store(shared, Relaxed);
    }

    pub fn finish_peer_quotas(&self) {
        self.quotas.awaits_peers.store(false, Relaxed);
    }

    pub fn is_awaiting_peer_quotas(&self) -> bool {
        self.quotas.awaits_peers.load(Relaxed)
    }
}
