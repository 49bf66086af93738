//! Reports this node's quota usage to other nodes, and maintains the quota accounts (a key's usage
//! by member) that this node stores.
//!
//! A node reports its usage of a key to the node that stores the key's account in its region, and
//! receives the usage of all other nodes in reply. It reports at the first request for a key,
//! within ten seconds while requests keep coming, and immediately if all nodes together could have
//! used an eighth of the remaining quota without reporting. When a quota is used up, all nodes are
//! notified. Unanswered reports are repeated. A key without requests causes no messages.

use super::{
    KeyHash, Limiter,
    cell::{REPORT_DUE, WATCHED},
    quota::{ActiveQuota, QuotaCounts, UNREPORTED_QUOTA_DIVISOR},
    report_queues::ReportRequest,
    table::SHARD_BITS,
};
use cluster::limits::{
    ItemBody, KeyOwners, LimitKey, QuotaTotal, QuotaUsed, WindowStart,
    key_owners::LimitNode,
    placement::{self, HASH_SLOT_BITS},
    quota_ledger::MemberUsage,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The shortest interval between two checks of a quota key's usage. The interval depends on how
/// soon the rest of the quota could be used up.
const URGENT_INTERVAL: Duration = Duration::from_millis(2);
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The longest time until this node reports its use of a quota to other nodes, however little it
/// has used.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// The longest wait before a quota usage report without a reply is repeated. The wait starts at a
/// second and doubles, because the other node may not have the quota configured.
const PATIENCE_MAX: Duration = Duration::from_secs(300);

/// How long a node that holds a replica of a quota key's usage waits before it updates the other
/// replicas, unless the quota is nearly used up.
const BETWEEN_HOLDERS: Duration = Duration::from_millis(250);

/// How often the usage totals (accounts) of past quota windows are removed.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(60);

/// The batch size for the quota usage updates that are sent to other nodes. The rest waits for the
/// next batch.
const ITEMS_MAX: usize = 512;

/// How many hash slots, the ranges by which quota keys are assigned to nodes, fall into one shard
/// of the limiter.
const SLOTS_PER_SHARD: usize = 1 << (HASH_SLOT_BITS - SHARD_BITS);

/// A message item about one rate limit or quota key, addressed to a cluster member, which may be
/// this node.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct OutgoingItem {
    pub(super) to: LimitNode,
    pub(super) key: LimitKey,
    pub(super) body: ItemBody,
}

#[derive(Debug)]
pub(super) struct QuotaSync {
    shard: usize,
    own_id: u64,
    keys: BTreeMap<KeyHash, WatchedQuotaKey>,
    due: BTreeSet<(Instant, KeyHash)>,
    /// The quota accounts with changes that another node holding a copy does not have yet.
    holder_updates: BTreeMap<LimitKey, HolderUpdate>,
    updates_due: BTreeSet<(Instant, LimitKey)>,
    /// For each hash slot (range of quota keys) of the shard, the nodes that store its usage
    /// totals, as of the last membership change.
    holders: Vec<Vec<LimitNode>>,
    /// When the usage totals (accounts) of past quota windows are removed next; `None` if there are
    /// no accounts.
    cleans_up_at: Option<Instant>,
}

/// When a quota key's changed usage is sent to the other nodes that hold a replica of it, and how
/// long they have to reply.
#[derive(Clone, Copy, Debug)]
struct HolderUpdate {
    due: Instant,
    patience: Duration,
    /// The quota tokens used since this node last updated the other nodes that hold a replica of
    /// the key's usage.
    more: u64,
}

/// The state of the usage reports for a quota key that has had requests on this node.
#[derive(Clone, Copy, Debug)]
struct WatchedQuotaKey {
    limit: u32,
    /// The time of the last usage report to the node that holds the quota's account, and the usage
    /// in it. `patience` is how long that node has to reply.
    last_report: Option<(Instant, u64)>,
    patience: Duration,
    /// When the quota key's usage was last checked.
    checked_at: Instant,
    /// When the quota key's usage is checked next.
    due: Instant,
    /// The time of the last check, and how much of the quota all nodes had used by then.
    last_total: Option<(Instant, u64)>,
}

impl QuotaSync {
    /// Creates the state of a shard's quota usage reports. Clears the report flags that a previous
    /// instance has left on the shard's buckets, so that the next request for each key queues it
    /// for reporting again.
    pub(super) fn new(limiter: &Limiter, shard: usize, own_id: u64, now: Instant) -> Self {
        limiter
            .quotas
            .table
            .for_each_cell(shard, |cell| cell.clear_flags(WATCHED | REPORT_DUE));

        let keys = BTreeMap::new();
        let due = BTreeSet::new();
        let holder_updates = BTreeMap::new();
        let updates_due = BTreeSet::new();
        Self {
            shard,
            own_id,
            keys,
            due,
            holder_updates,
            updates_due,
            holders: Vec::new(),
            cleans_up_at: Some(now),
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        [
            self.due.first().map(|(due, _)| *due),
            self.updates_due.first().map(|(due, _)| *due),
            self.cleans_up_at,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Sends this node's quota accounts to the nodes that have newly become their holders.
    pub(super) fn update_holders(
        &mut self,
        limiter: &Limiter,
        owners: &mut KeyOwners,
        now: Instant,
    ) {
        if !limiter.has_quotas() {
            return self.holders.clear();
        }

        let slot_key = |at: usize| {
            ((self.shard * SLOTS_PER_SHARD + at) as u64) << (u64::BITS - HASH_SLOT_BITS)
        };

        let holders: Vec<Vec<LimitNode>> = (0..SLOTS_PER_SHARD)
            .map(|at| owners.quota_holders(slot_key(at)))
            .collect();
        if self.holders == holders {
            return;
        }

        let moved = |key: u64| {
            let at = placement::hash_slot(key) % SLOTS_PER_SHARD;
            self.holders.get(at) != holders.get(at)
        };

        let mut keys = Vec::new();
        limiter.for_each_quota_key(self.shard, |key, quota, counts| {
            if quota.cluster_wide && counts.own > 0 && moved(key.bits()) {
                keys.push((key, quota.state.number()));
            }
        });

        let ledger = limiter.quotas.ledger(self.shard);
        let held: Vec<LimitKey> = ledger
            .iter()
            .map(|(limit_key, _)| *limit_key)
            .filter(|limit_key| moved(limit_key.key))
            .collect();

        drop(ledger);
        self.holders = holders;
        for (key, limit) in keys {
            // The previous holder may be gone.
            if let Some(watch) = self.keys.remove(&key) {
                self.due.remove(&(watch.due, key));
            }
            self.watch(key, limit, now);
        }

        for limit_key in held {
            self.schedule_update(
                limit_key,
                Some(HolderUpdate {
                    due: now,
                    patience: INTERVAL_MAX,
                    more: 0,
                }),
            );
        }
    }

    pub(super) fn collect_items(
        &mut self,
        limiter: &Limiter,
        owners: &mut KeyOwners,
        requests: Vec<ReportRequest>,
        now: Instant,
    ) -> Vec<OutgoingItem> {
        for ReportRequest { key, limit, .. } in requests {
            self.watch(key, limit, now);
        }

        if self.cleans_up_at.is_some_and(|due| due <= now) {
            let mut ledger = limiter.quotas.ledger(self.shard);
            ledger.retain(|limit_key, account| {
                limiter
                    .quota_by_id(limit_key.limit)
                    .is_some_and(|quota| quota.window.contains(account.window_start()))
            });

            self.cleans_up_at = (!ledger.is_empty()).then_some(now + CLEAN_UP_INTERVAL);
        }

        let mut items = Vec::new();
        while let Some((due, key)) = self
            .due
            .first()
            .copied()
            .filter(|(due, _)| *due <= now && items.len() < ITEMS_MAX)
        {
            self.due.remove(&(due, key));
            let next = self.check_key(limiter, owners, key, now, &mut items);
            match (next, self.keys.get_mut(&key)) {
                (Some(next), Some(watch)) => {
                    watch.due = next;
                    self.due.insert((next, key));
                }
                _ => _ = self.keys.remove(&key),
            }
        }

        let due_updates: Vec<LimitKey> = self
            .updates_due
            .iter()
            .take_while(|(due, _)| *due <= now)
            .map(|(_, limit_key)| *limit_key)
            .take(ITEMS_MAX)
            .collect();
        for limit_key in due_updates {
            self.update_other_holders(limiter, owners, limit_key, now, &mut items);
        }

        items
    }

    /// Applies a report of how much of a quota a cluster member has used. That member may be the
    /// sender or another one.
    pub(super) fn handle_quota_used(
        &mut self,
        limiter: &Limiter,
        owners: &mut KeyOwners,
        from: &LimitNode,
        limit_key: LimitKey,
        used: QuotaUsed,
        now: Instant,
    ) -> Vec<OutgoingItem> {
        let mut items = Vec::new();
        let usage = MemberUsage {
            member: used.member,
            used: used.used,
        };

        // Without the quota or without room, the reply repeats the report, so that the sender does
        // not repeat it again and again.
        let mut total = QuotaTotal {
            window_start: used.window_start,
            member: usage.member,
            used: usage.used,
            others: 0,
        };

        let Some(quota) = limiter.quota_by_id(limit_key.limit) else {
            return vec![OutgoingItem {
                to: from.clone(),
                key: limit_key,
                body: ItemBody::QuotaTotal(total),
            }];
        };

        if !quota.window.contains(WindowStart(used.window_start)) {
            // Each node follows its own clock. A sender that is ahead repeats its report.
            return items;
        }

        self.record_usage(
            limiter,
            owners,
            &quota,
            from,
            limit_key,
            WindowStart(used.window_start),
            usage,
            now,
            &mut items,
        );

        if let Some(account) = limiter.quotas.ledger(self.shard).get(&limit_key) {
            total = QuotaTotal {
                window_start: account.window_start().0,
                member: usage.member,
                used: account.used_by(usage.member),
                others: account.used_by_others(usage.member),
            };
        }

        items.push(OutgoingItem {
            to: from.clone(),
            key: limit_key,
            body: ItemBody::QuotaTotal(total),
        });

        items
    }

    /// Applies a quota key's total usage, which another node sends in reply to a usage report or
    /// when the quota is used up.
    pub(super) fn handle_quota_total(
        &mut self,
        limiter: &Limiter,
        from: &LimitNode,
        limit_key: LimitKey,
        total: QuotaTotal,
        now: Instant,
    ) {
        let Some(quota) = limiter
            .quota_by_id(limit_key.limit)
            .filter(|quota| quota.window.contains(WindowStart(total.window_start)))
        else {
            return;
        };

        let window_start = WindowStart(total.window_start);
        let usage = MemberUsage {
            member: total.member,
            used: total.used,
        };

        if let Some(account) = limiter.quotas.ledger(self.shard).get_mut(&limit_key) {
            if window_start > account.window_start() {
                // The key was reset while this node was away.
                account.record(window_start, usage);
            }
            account.confirm(from.run_id, window_start, usage);
        }

        let key = KeyHash::from_limit_key(limit_key);
        let is_own = total.member == self.own_id;
        let counts = if is_own {
            QuotaCounts {
                window_start,
                own: total.used,
                others: total.others,
            }
        } else {
            // The sum has at most as much of this node's usage as the node has counted itself.
            let own = limiter.own_quota_usage(&quota, key, window_start);
            QuotaCounts {
                window_start,
                own: 0,
                others: total.used.saturating_add(total.others).saturating_sub(own),
            }
        };

        limiter.merge_quota_counts(&quota, key, counts, counts.others >= quota.count, now);
        if is_own {
            confirm(limiter, limit_key, total.used);
        }
    }

    /// Applies an operator's reset of a quota key. The nodes that hold the key's account record the
    /// reset for nodes that are down or unreachable.
    pub(super) fn apply_reset(
        &mut self,
        limiter: &Limiter,
        owners: &mut KeyOwners,
        limit_key: LimitKey,
        window_start: WindowStart,
        now: Instant,
    ) {
        let Some(quota) = limiter
            .quota_by_id(limit_key.limit)
            .filter(|quota| quota.window.contains(window_start))
        else {
            return;
        };

        limiter.merge_quota_counts(
            &quota,
            KeyHash::from_limit_key(limit_key),
            QuotaCounts {
                window_start,
                own: 0,
                others: 0,
            },
            false,
            now,
        );

        let is_holder = owners
            .quota_holders(limit_key.key)
            .iter()
            .any(|holder| holder.name == *owners.own_name());

        let mut ledger = limiter.quotas.ledger(self.shard);
        let account = if is_holder {
            ledger.get_or_open(limit_key)
        } else {
            ledger.get_mut(&limit_key)
        };

        if let Some(account) = account {
            account.record(
                window_start,
                MemberUsage {
                    member: self.own_id,
                    used: 0,
                },
            );
            self.cleans_up_at = self.cleans_up_at.or(Some(now + CLEAN_UP_INTERVAL));
        }

        drop(ledger);
        limiter.quotas.mark_unsaved(self.shard);
    }

    fn watch(&mut self, key: KeyHash, limit: u32, now: Instant) {
        let watch = self.keys.entry(key).or_insert(WatchedQuotaKey {
            limit,
            last_report: None,
            patience: INTERVAL_MAX,
            checked_at: now,
            due: now,
            last_total: None,
        });
        self.due.remove(&(watch.due, key));
        watch.due = watch.due.min(now.max(watch.checked_at + URGENT_INTERVAL));
        self.due.insert((watch.due, key));
    }

    /// Reports a quota key's usage if that is due. Returns when to check the key again, or `None`
    /// if all nodes that store its total know the usage.
    fn check_key(
        &mut self,
        limiter: &Limiter,
        owners: &mut KeyOwners,
        key: KeyHash,
        now: Instant,
        items: &mut Vec<OutgoingItem>,
    ) -> Option<Instant> {
        let cell = limiter.quotas.table.find_reliably(key)?;
        let watch = *self.keys.get(&key)?;
        let Some(quota) = limiter.quota_by_number(watch.limit) else {
            cell.clear_flags(WATCHED | REPORT_DUE);
            return None;
        };

        // Clear the flag before the counts are read, so that a request that comes in between sets
        // it again.
        cell.clear_flags(REPORT_DUE);
        let Some(counts) = quota.window.counts_of(cell) else {
            return Some(now + INTERVAL_MIN);
        };

        let QuotaCounts {
            window_start,
            own,
            others,
            ..
        } = counts;
        let confirmed = cell.confirmed();
        let left = quota.count.saturating_sub(own + others);

        // Confirmed counts wrap around at 2³².
        let unanswered = watch
            .last_report
            .filter(|(_, reported)| confirmed.wrapping_sub(*reported as u32) > u32::MAX / 2);
        let tell = match (watch.last_report, unanswered) {
            (None, _) => true,
            (_, Some((reported_at, _))) => now >= reported_at + watch.patience,
            (Some((reported_at, _)), None) => {
                counts.is_report_due(quota.count, confirmed, owners.node_count())
                    || now >= reported_at + KNOWN_WITHIN && counts.unconfirmed(confirmed) > 0
            }
        };

        if !tell
            && unanswered.is_none()
            && watch
                .last_report
                .is_some_and(|(reported_at, _)| now >= reported_at + KNOWN_WITHIN)
        {
            cell.clear_flags(WATCHED);

            // A request may have used tokens before the flag was cleared, and so not have reported
            // them.
            return quota
                .window
                .counts_of(cell)
                .is_some_and(|counts| counts.own != own)
                .then_some(now + INTERVAL_MIN);
        }

        let mut next = WatchedQuotaKey {
            last_total: Some((now, own + others)),
            checked_at: now,
            ..watch
        };

        if tell {
            next.last_report = Some((now, own));
            next.patience = if unanswered.is_some() {
                (2 * watch.patience).min(PATIENCE_MAX)
            } else {
                INTERVAL_MAX
            };

            let limit_key = key.limit_key(quota.id);
            let usage = MemberUsage {
                member: self.own_id,
                used: own,
            };

            let holders = owners.quota_holders(key.bits());
            if let Some(own_node) = holders
                .iter()
                .find(|holder| holder.name == *owners.own_name())
            {
                self.record_usage(
                    limiter,
                    owners,
                    &quota,
                    own_node,
                    limit_key,
                    window_start,
                    usage,
                    now,
                    items,
                );
                confirm(limiter, limit_key, own);
            } else {
                let used = QuotaUsed {
                    window_start: window_start.0,
                    member: self.own_id,
                    used: own,
                };

                // If the first holder does not answer, try the next.
                let to = holders
                    .get(usize::from(unanswered.is_some()))
                    .or(holders.first())
                    .cloned();
                items.extend(to.map(|to| OutgoingItem {
                    to,
                    key: limit_key,
                    body: ItemBody::QuotaUsed(used),
                }));
            }
        }

        *self.keys.get_mut(&key)? = next;
        Some(now + next_interval(left, own + others, watch.last_total, now))
    }

    /// Records a member's usage in a quota key's cluster-wide total (its account), and tells all
    /// nodes when the quota is used up.
    #[expect(
        clippy::too_many_arguments,
        reason = "a report has many parts, and the items to send are collected by the caller"
    )]
    fn record_usage(
        &mut self,
        limiter: &Limiter,
        owners: &mut KeyOwners,
        quota: &ActiveQuota,
        from: &LimitNode,
        limit_key: LimitKey,
        window_start: WindowStart,
        usage: MemberUsage,
        now: Instant,
        items: &mut Vec<OutgoingItem>,
    ) {
        let others: Vec<u64> = others_to_tell(owners, limit_key.key)
            .iter()
            .map(|holder| holder.run_id)
            .collect();
        let mut ledger = limiter.quotas.ledger(self.shard);
        let Some(account) = ledger.get_or_open(limit_key) else {
            return;
        };

        self.cleans_up_at = self.cleans_up_at.or(Some(now + CLEAN_UP_INTERVAL));
        account.set_holders(&others);
        let before = account.total();
        let news = account.record(window_start, usage);
        account.confirm(from.run_id, window_start, usage);
        if !news {
            return;
        }

        let own_id = self.own_id;
        let window_start = account.window_start();
        let is_used_up = account.becomes_exhausted(quota.count);
        let total_for = |member: u64| QuotaTotal {
            window_start: window_start.0,
            member,
            used: account.used_by(member),
            others: account.used_by_others(member),
        };

        // Nodes do not know the ids of each other's runs.
        if is_used_up {
            let others = owners
                .reachable_nodes()
                .into_iter()
                .filter(|holder| holder.name != *owners.own_name());
            items.extend(others.map(|to| OutgoingItem {
                key: limit_key,
                body: ItemBody::QuotaTotal(total_for(placement::member_id(&to.name))),
                to,
            }));
        }

        let mine = total_for(own_id);
        let total = account.total();
        let left = quota.count.saturating_sub(total);
        drop(ledger);

        if !others.is_empty() {
            let known = self
                .holder_updates
                .get(&limit_key)
                .copied()
                .unwrap_or(HolderUpdate {
                    due: now + BETWEEN_HOLDERS,
                    patience: INTERVAL_MAX,
                    more: 0,
                });

            let more = known.more + total.saturating_sub(before);
            let is_urgent =
                more.saturating_mul(UNREPORTED_QUOTA_DIVISOR * owners.node_count() as u64) >= left;
            let due = known.due.min(
                now + if is_urgent {
                    URGENT_INTERVAL
                } else {
                    BETWEEN_HOLDERS
                },
            );
            self.schedule_update(limit_key, Some(HolderUpdate { due, more, ..known }));
        }

        limiter.quotas.mark_unsaved(self.shard);
        let counts = QuotaCounts {
            window_start,
            own: mine.used,
            others: mine.others,
        };
        limiter.merge_quota_counts(
            quota,
            KeyHash::from_limit_key(limit_key),
            counts,
            is_used_up || mine.used > 0,
            now,
        );
    }

    fn update_other_holders(
        &mut self,
        limiter: &Limiter,
        owners: &mut KeyOwners,
        limit_key: LimitKey,
        now: Instant,
        items: &mut Vec<OutgoingItem>,
    ) {
        let others = others_to_tell(owners, limit_key.key);
        let is_holder = owners
            .quota_holders(limit_key.key)
            .iter()
            .any(|holder| holder.name == *owners.own_name());

        let mut ledger = limiter.quotas.ledger(self.shard);
        let current = limiter
            .quota_by_id(limit_key.limit)
            .map(|quota| quota.window);
        let Some(account) = ledger.get_mut(&limit_key) else {
            drop(ledger);
            return self.schedule_update(limit_key, None);
        };

        account.set_holders(
            &others
                .iter()
                .map(|holder| holder.run_id)
                .collect::<Vec<_>>(),
        );

        let window_start = account.window_start();
        let is_past = current.is_none_or(|window| !window.contains(window_start));
        let body = |usage: MemberUsage| {
            ItemBody::QuotaUsed(QuotaUsed {
                window_start: window_start.0,
                member: usage.member,
                used: usage.used,
            })
        };

        let before = items.len();
        if !is_past {
            for holder in &others {
                let unconfirmed = account.unconfirmed_by(holder.run_id);
                items.extend(unconfirmed.map(|usage| OutgoingItem {
                    to: holder.clone(),
                    key: limit_key,
                    body: body(usage),
                }));
            }
        }

        if items.len() > before {
            drop(ledger);
            let patience = self
                .holder_updates
                .get(&limit_key)
                .map_or(INTERVAL_MAX, |update| update.patience);
            return self.schedule_update(
                limit_key,
                Some(HolderUpdate {
                    due: now + patience,
                    patience: (2 * patience).min(PATIENCE_MAX),
                    more: 0,
                }),
            );
        }

        // A node that drains keeps its accounts for its disk: after its restart, the members that
        // they name may be down.
        let stays = owners
            .nodes_in_region()
            .any(|name| name == owners.own_name());
        if !is_holder && stays && !others.is_empty() || is_past {
            ledger.close(&limit_key);
        }

        drop(ledger);
        self.schedule_update(limit_key, None);
    }

    fn schedule_update(&mut self, limit_key: LimitKey, update: Option<HolderUpdate>) {
        let before = match update {
            Some(update) => self.holder_updates.insert(limit_key, update),
            None => self.holder_updates.remove(&limit_key),
        };

        if let Some(before) = before {
            self.updates_due.remove(&(before.due, limit_key));
        }
        if let Some(update) = update {
            self.updates_due.insert((update.due, limit_key));
        }
    }
}

/// Returns the members to send a quota key's usage totals to: the others that hold a replica, or
/// only the first if this node holds none.
fn others_to_tell(owners: &mut KeyOwners, key: u64) -> Vec<LimitNode> {
    let holders = owners.quota_holders(key);
    let is_holder = holders
        .iter()
        .any(|holder| holder.name == *owners.own_name());
    let all = if is_holder { holders.len() } else { 1 };
    holders
        .into_iter()
        .take(all)
        .filter(|holder| holder.name != *owners.own_name())
        .collect()
}

/// Marks `used` quota tokens of this node as acknowledged by a node that stores the key's total
/// usage.
fn confirm(limiter: &Limiter, limit_key: LimitKey, used: u64) {
    if let Some(cell) = limiter
        .quotas
        .table
        .find(KeyHash::from_limit_key(limit_key))
    {
        cell.set_confirmed(used as u32);
    }
}

/// Returns how long to wait before the usage of a quota key with `left` tokens remaining is checked
/// again. The wait is shorter the faster the quota was used since the last check.
fn next_interval(
    left: u64,
    used: u64,
    last_total: Option<(Instant, u64)>,
    now: Instant,
) -> Duration {
    let Some((at, before)) = last_total else {
        return if left > 0 {
            FIRST_INTERVAL
        } else {
            INTERVAL_MAX
        };
    };

    let grows = used.saturating_sub(before) as f64
        / now.saturating_duration_since(at).as_secs_f64().max(0.001);
    if left == 0 || grows == 0.0 {
        return INTERVAL_MAX;
    }

    Duration::try_from_secs_f64(left as f64 / UNREPORTED_QUOTA_DIVISOR as f64 / grows)
        .map_or(INTERVAL_MAX, |rest| rest.clamp(INTERVAL_MIN, INTERVAL_MAX))
}

#[cfg(test)]
mod tests;
