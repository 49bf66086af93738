//! Enforces cluster-wide limits for the keys of one shard. It reports this node's usage to the node
//! that coordinates each key (its owner), tracks all nodes' usage of the keys that this node owns,
//! and applies other nodes' messages to the local token buckets.
//!
//! This module neither waits nor does I/O: it returns the messages to send. A lost message makes a
//! limit less exact for a while and has no other effect.

use super::{
    Limiter,
    key::KeyHash,
    quota_sync::{OutgoingItem, QuotaSync},
    recent_resets::ReportValidity,
    usage_reporter::UsageReporter,
};
use cluster::{
    limits::{
        AccountContext, AccountLedger, AccountOutput, AccountStatus, ItemBody, ItemHeader,
        ItemStamp, KeyOwners, KeyReset, Lease, LeaseGrant, LimitItem, LimitKey, LimitMessage,
        MissedNodes, RateTerms, UsageReport, WindowStart, key_owners::LimitNode,
    },
    member::ClusterView,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The most rate limit keys per shard for which this node keeps an account: the shared token bucket
/// and each node's demand.
const ACCOUNTS_MAX: usize = 1_024;

/// The most replies to rate limit usage reports that may wait to be sent. Beyond that, reports for
/// keys that this node does not track are not answered.
const REPLIES_MAX: usize = 256;

/// How often a message between regions is forwarded at most: to a representative of its own region,
/// to one of a region in between, to one of the target region, and to the owner.
pub const HOPS_MAX: u8 = 4;

/// The time between two batches of a shard's rate limit usage reports if no queued report is
/// urgent.
const LATE: Duration = Duration::from_millis(20);
/// The time between two batches of a shard's rate limit usage reports if a queued report is urgent.
const SOON: Duration = Duration::from_millis(2);

/// After a batch with more rate limit usage reports than this, urgent reports wait for `LATE` as
/// well. Otherwise a caller that invents keys could keep a core busy.
const REPORTS_MANY: usize = 16;

/// [`ItemHeader::number`] of a reset that asks for a confirmation. A reset with any other number is
/// a confirmation.
pub const REPLY_WANTED: u32 = 0;

/// The reset of a rate limit key is remembered for this long, plus twice the time that its token
/// bucket takes to refill.
const RESET_KEPT_FOR: Duration = Duration::from_secs(60);

/// Rate limit messages to send, by the name of the receiving cluster member.
pub type OutgoingMessages = BTreeMap<Arc<str>, LimitMessage>;

/// Statistics on the rate limit keys whose usage this node counts together with other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SharedKeyCounts {
    /// The number of rate limit keys for which this node sends usage reports and gets replies from
    /// the owning node.
    pub with_owner: usize,
    pub without_owner: usize,
    /// The number of rate limit keys whose shared token bucket (account) this node keeps while it
    /// hears from all regions.
    pub connected_accounts: usize,
    pub partitioned_accounts: usize,
    /// The tokens admitted beyond the limit, summed over the rate limit keys that this node owns.
    pub tokens_owed: u64,
}

/// Returns a grant of the whole rate and burst, as the reply to a usage report for whose account
/// there is no room. The reporting node then counts the key as if it were alone.
fn unlimited_grant(terms: RateTerms, report: &UsageReport) -> LeaseGrant {
    let RateTerms { rate, burst, .. } = terms;
    LeaseGrant {
        level: burst as f32,
        confirmed: report.admitted,
        lease: Lease {
            rate: rate as f32,
            portion: 0.0,
        },
        is_binding: false,
    }
}

#[derive(Debug)]
pub struct ShardSync {
    shard: usize,
    reporter: UsageReporter,
    quota_sync: QuotaSync,
    ledger: AccountLedger,
    owners: KeyOwners,
    incarnation: u64,
    /// The sequence number of the last rate limit message item, such as a usage report, that this
    /// shard has sent.
    number: u32,
    last_run: Instant,
    /// Replies to other nodes, to be sent with the shard's next batch of rate limit messages.
    replies: Vec<OutgoingItem>,
    /// Resets of rate limit keys that have to be sent to a node and confirmed by it: the node, the
    /// key and the reset's timestamp.
    resets: Vec<(LimitNode, LimitKey, u64)>,
    /// Whether the last batch of messages had more than `REPORTS_MANY` rate limit usage reports, or
    /// there was no room to report further keys.
    is_crowded: bool,
    /// How long the messages that arrive now may have waited because this node was stalled.
    pause: Duration,
}

impl Limiter {
    /// Sets the number of nodes that share limits from this cluster view, so that usage is reported
    /// to other nodes at once and not only after a shard's actor has applied the view.
    pub fn count_with(&self, view: &ClusterView, now: Instant) {
        let mut owners = KeyOwners::new(Arc::clone(&view.me), Arc::clone(&view.region));
        owners.apply_view(view, now);
        self.set_counting_nodes(&owners);
    }

    fn set_counting_nodes(&self, owners: &KeyOwners) {
        let nodes = if owners.has_other_nodes() {
            owners.node_count()
        } else {
            0
        };
        self.counting_nodes
            .store(u32::try_from(nodes).unwrap_or(u32::MAX), Relaxed);
    }
}

impl ShardSync {
    /// Creates the state with which a rate limiter shard exchanges usage with other nodes.
    /// `incarnation` orders its messages, and must be higher than that of any earlier instance for
    /// this node and shard.
    pub fn new(
        limiter: &Limiter,
        shard: usize,
        owners: KeyOwners,
        incarnation: u64,
        now: Instant,
    ) -> Self {
        let reporter = UsageReporter::new(limiter, shard);
        let own_id = limiter.count_quotas_as(owners.own_name(), incarnation as u32);
        let quota_sync = QuotaSync::new(limiter, shard, own_id, now);
        Self {
            shard,
            reporter,
            quota_sync,
            ledger: AccountLedger::new(ACCOUNTS_MAX, limiter.clock.epoch()),
            owners,
            incarnation,
            number: 0,
            last_run: now,
            replies: Vec::new(),
            resets: Vec::new(),
            is_crowded: false,
            pause: Duration::ZERO,
        }
    }

    /// Applies a change of the cluster's members.
    pub fn update_view(&mut self, limiter: &Limiter, view: &ClusterView, now: Instant) {
        if self.owners.apply_view(view, now) {
            self.quota_sync
                .update_holders(limiter, &mut self.owners, now);
            let own_name = Arc::clone(self.owners.own_name());
            let owners = &mut self.owners;
            self.ledger
                .update_ownership(|key| owners.owner_in_region(key) == own_name);
        }

        limiter.set_counting_nodes(&self.owners);
    }

    /// Sets whether this node has a link to any other.
    pub fn set_linked(&mut self, is_linked: bool) {
        self.owners.set_linked(is_linked);
    }

    /// Sets what [`Limiter::recent_pause`] has returned.
    pub fn set_pause(&mut self, pause: Duration) {
        self.pause = pause;
    }

    pub fn set_missed(&mut self, missed: MissedNodes) {
        self.owners.set_missed(missed);
    }

    /// Returns when the shard next has to collect its rate limit messages for other nodes.
    pub fn due(&self, limiter: &Limiter) -> Option<Instant> {
        let report_due = limiter.report_queues.urgency(self.shard).map(|is_urgent| {
            self.last_run
                + if is_urgent && !self.is_crowded {
                    SOON
                } else {
                    LATE
                }
        });

        let has_replies =
            !self.replies.is_empty() || !self.resets.is_empty() || self.reporter.has_regained();
        let replies = has_replies.then_some(self.last_run + SOON);
        [
            self.reporter.due(),
            self.quota_sync.due(),
            self.ledger.next_step_at(),
            report_due,
            replies,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Applies a rate limit message from the member `from` of `region`. `begin` returns a random
    /// number from 0 to 1 for each granted lease: the fraction of a token with which a new lease
    /// starts.
    pub fn receive(
        &mut self,
        limiter: &Limiter,
        from: &Arc<str>,
        region: &Arc<str>,
        message: &LimitMessage,
        mut begin: impl FnMut() -> f32,
        now: Instant,
    ) {
        let sender = self.owners.node_number(from);
        let in_own_region = *region == *self.owners.own_region();
        let sender_node = self.owners.limit_node(from, !in_own_region);
        for LimitItem { header, body } in &message.items {
            let stamp = ItemStamp {
                sender,
                incarnation: message.incarnation,
                number: header.number,
            };
            let limit_key = LimitKey {
                key: header.key,
                check: header.check,
                limit: header.limit,
            };

            if body.is_about_rate()
                && let ReportValidity::Outdated { stamp, tell } =
                    limiter.recent_resets.check_report(&limit_key, from, now)
            {
                if tell {
                    self.resets.push((sender_node.clone(), limit_key, stamp));
                }
                continue;
            }

            // The owner's own configuration takes precedence over the terms in the message.
            let terms = |sent: &_| {
                limiter
                    .configured_terms(limit_key.limit)
                    .unwrap_or_else(|| RateTerms::from_message(*sent))
            };

            match body {
                ItemBody::UsageReport(agreed, report) if in_own_region => {
                    let terms = terms(agreed);
                    if !self
                        .ledger
                        .apply_report(limit_key, terms, stamp, *report, now)
                        && self.replies.len() < REPLIES_MAX
                    {
                        self.replies.push(OutgoingItem {
                            to: sender_node.clone(),
                            key: limit_key,
                            body: ItemBody::LeaseGrant(unlimited_grant(terms, report)),
                        });
                    }
                }
                ItemBody::LeaseGrant(grant)
                    if in_own_region && self.may_grant(from, limit_key, now) =>
                {
                    let mut grant = *grant;
                    if !grant.is_binding {
                        grant.level += self.gained_in_pause(limiter, limit_key);
                    }
                    self.reporter
                        .apply_grant(limiter, limit_key, stamp, grant, begin(), now);
                }
                ItemBody::LevelHint(level)
                    if in_own_region && self.owners.owner_in_region(limit_key.key) == *from =>
                {
                    let level = level + self.gained_in_pause(limiter, limit_key);
                    self.reporter
                        .apply_level_hint(limiter, limit_key, level.into(), now);
                }
                ItemBody::RegionReport(agreed, region_report) if !in_own_region => {
                    let region = self.owners.region_number(region);
                    self.ledger.apply_region_report(
                        limit_key,
                        terms(agreed),
                        region,
                        stamp,
                        *region_report,
                        now,
                    );
                }
                // During a change of the limit, the tokens are of another size.
                ItemBody::RegainedUsage(agreed, _) if terms(agreed).to_message() != *agreed => {}
                ItemBody::RegainedUsage(agreed, usage) => {
                    let mut usage = *usage;
                    usage.age += self.pause.as_secs_f32();
                    self.ledger
                        .apply_regained_usage(limit_key, terms(agreed), stamp, usage, now);
                }
                // The sender sees other members than this node does, and takes it for the owner of
                // the key, or itself.
                ItemBody::UsageReport(..)
                | ItemBody::LeaseGrant(_)
                | ItemBody::LevelHint(_)
                | ItemBody::RegionReport(..) => {}
                ItemBody::QuotaUsed(used) => {
                    let replies = self.quota_sync.handle_quota_used(
                        limiter,
                        &mut self.owners,
                        &sender_node,
                        limit_key,
                        *used,
                        now,
                    );

                    if self.replies.len() < REPLIES_MAX {
                        self.replies.extend(replies);
                    }
                }
                ItemBody::QuotaTotal(sum) => {
                    self.quota_sync
                        .handle_quota_total(limiter, &sender_node, limit_key, *sum, now)
                }
                ItemBody::KeyReset(reset) => self.apply_reset(
                    limiter,
                    &sender_node,
                    limit_key,
                    *reset,
                    header.number == REPLY_WANTED,
                    now,
                ),
                // Requests wait for these, so `RemoteDecisions` has already removed them from the
                // message.
                ItemBody::DecisionRequest(_) | ItemBody::DecisionReply(_) => {}
            }
        }
    }

    /// Returns the tokens that a key's bucket may have gained while a message with its level waited
    /// for this node.
    fn gained_in_pause(&self, limiter: &Limiter, key: LimitKey) -> f32 {
        if self.pause.is_zero() {
            return 0.0;
        }
        let rate = limiter
            .configured_terms(key.limit)
            .map_or(0.0, |terms| terms.rate);
        (rate * self.pause.as_secs_f64()) as f32
    }

    fn may_grant(&mut self, member: &Arc<str>, key: LimitKey, now: Instant) -> bool {
        self.owners.owner_in_region(key.key) == *member
            || self.reporter.is_orphaned(key, now)
                && self.owners.successor_in_region(key.key) == *member
    }

    /// Runs the shard's due work on shared limits, and returns the messages to send to other
    /// members. `has_link` says whether the link to a member works.
    pub fn collect_messages(
        &mut self,
        limiter: &Limiter,
        mut begin: impl FnMut() -> f32,
        has_link: impl Fn(&str) -> bool,
        now: Instant,
    ) -> OutgoingMessages {
        if self.number > u32::MAX / 2 {
            (self.incarnation, self.number) = (self.incarnation + 1, 0);
        }

        self.last_run = now;
        let mut messages = OutgoingMessages::new();
        let own_name = Arc::clone(self.owners.own_name());
        let number = self.owners.node_number(&own_name);
        let alone_share = 1.0 / self.owners.node_count() as f64;
        let (quotas, rates) = limiter
            .report_queues
            .drain(self.shard)
            .into_iter()
            .partition(|request| request.quota);

        for (to, LimitKey { key, check, limit }, stamp) in std::mem::take(&mut self.resets) {
            let item = LimitItem {
                header: ItemHeader {
                    key,
                    check,
                    limit,
                    number: REPLY_WANTED,
                },
                body: ItemBody::KeyReset(KeyReset { stamp }),
            };
            self.add_item(&mut messages, &to.name, item);
            if to.in_other_region {
                self.add_route(&mut messages, &to.name);
            }
        }

        let mut items = std::mem::take(&mut self.replies);
        items.extend(
            self.quota_sync
                .collect_items(limiter, &mut self.owners, quotas, now),
        );

        for OutgoingItem {
            to,
            key: limit_key,
            body,
        } in items
        {
            let item = self.new_item(limit_key, body);
            self.add_item(&mut messages, &to.name, item);
            if to.in_other_region {
                self.add_route(&mut messages, &to.name);
            }
        }

        let reports = self
            .reporter
            .collect_reports(limiter, rates, alone_share, now);
        self.is_crowded = reports.len() > REPORTS_MANY || self.reporter.is_full();

        for mut report in reports {
            let mut owner = self.owners.owner_in_region(report.key.key);
            if owner != own_name && self.reporter.is_orphaned(report.key, now) && !has_link(&owner)
            {
                owner = self.owners.successor_in_region(report.key.key);
            }

            self.reporter
                .address(limiter, &mut report, self.owners.node_number(&owner));

            let item = self.new_item(
                report.key,
                ItemBody::UsageReport(report.terms.to_message(), report.report),
            );

            if owner == own_name {
                let stamp = ItemStamp {
                    sender: number,
                    incarnation: self.incarnation,
                    number: item.header.number,
                };
                if !self
                    .ledger
                    .apply_report(report.key, report.terms, stamp, report.report, now)
                {
                    self.reporter.apply_grant(
                        limiter,
                        report.key,
                        stamp,
                        unlimited_grant(report.terms, &report.report),
                        0.0,
                        now,
                    );
                }
            } else {
                self.add_item(&mut messages, &owner, item);
            }
        }

        self.send_regained_usage(&mut messages, now);
        for (limit, count) in self.ledger.take_unshared() {
            limiter.count_unshared(limit, count, now);
        }

        if self.ledger.next_step_at().is_none_or(|due| due > now) {
            return messages;
        }

        let context = AccountContext {
            pause: self.pause,
            ..self.owners.account_context(now)
        };
        for (limit_key, outcome) in self.ledger.step(&context, now) {
            let AccountOutput {
                grants,
                region_report,
                level_hint,
                ..
            } = outcome;

            for (node, grant) in grants {
                let Some(node) = self.owners.node_name(node).cloned() else {
                    continue;
                };

                let item = self.new_item(limit_key, ItemBody::LeaseGrant(grant));
                if node == own_name {
                    let stamp = ItemStamp {
                        sender: number,
                        incarnation: self.incarnation,
                        number: item.header.number,
                    };
                    self.reporter
                        .apply_grant(limiter, limit_key, stamp, grant, begin(), now);
                } else {
                    self.add_item(&mut messages, &node, item);
                }
            }

            if let Some(level) = level_hint {
                self.send_level_hint(limiter, &mut messages, limit_key, level, now);
            }

            if let Some(region_report) = region_report {
                let terms = limiter
                    .configured_terms(limit_key.limit)
                    .or_else(|| self.ledger.get(&limit_key).map(|account| account.terms()));
                let Some(terms) = terms else { continue };
                let item = self.new_item(
                    limit_key,
                    ItemBody::RegionReport(terms.to_message(), region_report),
                );

                for owner in self.owners.owners_in_other_regions(limit_key.key) {
                    self.add_item(&mut messages, &owner, item);
                    self.add_route(&mut messages, &owner);
                }
            }
        }

        messages
    }

    pub fn shared_key_counts(&self, now: Instant) -> SharedKeyCounts {
        let unanswered = self.reporter.unanswered_keys(now);
        let partitioned = self
            .ledger
            .accounts()
            .filter(|account| account.is_partitioned())
            .count();

        // A float beyond the range becomes the largest integer.
        let owed = self
            .ledger
            .accounts()
            .map(|account| -account.level().min(0.0))
            .sum::<f64>() as u64;

        SharedKeyCounts {
            with_owner: self.reporter.watched_keys() - unanswered,
            without_owner: unanswered,
            connected_accounts: self.ledger.len() - partitioned,
            partitioned_accounts: partitioned,
            tokens_owed: owed,
        }
    }

    /// Returns for how many rate limit keys this shard sends usage reports to the nodes that own
    /// them. It is shown in the actor's internal state.
    pub fn watched_keys(&self) -> usize {
        self.reporter.watched_keys()
    }

    pub fn ledger(&self) -> &AccountLedger {
        &self.ledger
    }

    /// Returns the shared token bucket and per-node demand of a rate limit key that this node owns,
    /// with the names of the other regions in the order of their numbers.
    pub fn account_status(
        &self,
        limit_key: &LimitKey,
        now: Instant,
    ) -> Option<(AccountStatus, Vec<Arc<str>>)> {
        let shown = self.ledger.get(limit_key)?.status(now);
        let name = |region| {
            self.owners
                .region_name(region)
                .cloned()
                .unwrap_or_else(|| "".into())
        };

        let names = shown.regions.keys().copied().map(name).collect();
        Some((shown, names))
    }

    /// Applies the reset of a key by an operator. `from` has applied the reset, or forwards it.
    fn apply_reset(
        &mut self,
        limiter: &Limiter,
        from: &LimitNode,
        limit_key: LimitKey,
        KeyReset { stamp }: KeyReset,
        wants_reply: bool,
        now: Instant,
    ) {
        let rate = limiter.current_policy(limit_key.limit);
        let kept_for = rate
            .as_ref()
            .map_or(Duration::ZERO, |policy| policy.refill().saturating_mul(2))
            + RESET_KEPT_FOR;

        if limiter
            .recent_resets
            .record(limit_key, stamp, kept_for, now)
        {
            self.reset(limiter, limit_key, WindowStart(stamp), now);
            if rate.is_some() {
                // Tells the nodes that count with this one that its reports are valid again.
                let body = ItemBody::KeyReset(KeyReset { stamp });
                let listeners = self.reset_listeners(limit_key.key);
                self.replies
                    .extend(listeners.into_iter().map(|to| OutgoingItem {
                        to,
                        key: limit_key,
                        body,
                    }));
            }
        }

        limiter.recent_resets.confirm(&limit_key, stamp, &from.name);
        if wants_reply && from.name != *self.owners.own_name() {
            let latest = limiter
                .recent_resets
                .latest_stamp(&limit_key)
                .unwrap_or(stamp);
            self.replies.push(OutgoingItem {
                to: from.clone(),
                key: limit_key,
                body: ItemBody::KeyReset(KeyReset { stamp: latest }),
            });
        }
    }

    fn reset(&mut self, limiter: &Limiter, limit_key: LimitKey, stamp: WindowStart, now: Instant) {
        limiter.refill_bucket(KeyHash::from_limit_key(limit_key), now);
        self.reporter
            .forget(limiter, KeyHash::from_limit_key(limit_key));
        self.ledger.close(&limit_key);
        self.quota_sync
            .apply_reset(limiter, &mut self.owners, limit_key, stamp, now);
    }

    /// Returns the nodes to notify when a rate limit key is reset: those that use this node's
    /// reports or grants for the key.
    fn reset_listeners(&mut self, key: u64) -> Vec<LimitNode> {
        let own_name = Arc::clone(self.owners.own_name());
        let owner = self.owners.owner_in_region(key);
        if owner != own_name {
            // The owner in the cluster gets this node's regained usage.
            let (of_cluster, is_elsewhere) = self.owners.owner_in_cluster(key);
            let elsewhere = is_elsewhere.then(|| self.owners.limit_node(&of_cluster, true));
            let here = self.owners.limit_node(&owner, false);
            return [here].into_iter().chain(elsewhere).collect();
        }

        let owners_elsewhere = self.owners.owners_in_other_regions(key);
        let neighbours = self
            .owners
            .nodes_in_region()
            .filter(|name| **name != own_name)
            .map(|name| self.owners.limit_node(name, false));

        neighbours
            .chain(
                owners_elsewhere
                    .iter()
                    .map(|name| self.owners.limit_node(name, true)),
            )
            .collect()
    }

    /// Sends each key's regained usage to the same owner from all regions, so that the refill is
    /// deducted from it only once.
    fn send_regained_usage(&mut self, messages: &mut OutgoingMessages, now: Instant) {
        for (limit_key, terms, usage) in self.reporter.take_regained() {
            let (to, in_other_region) = self.owners.owner_in_cluster(limit_key.key);
            let body = ItemBody::RegainedUsage(terms.to_message(), usage);
            let item = self.new_item(limit_key, body);
            if to == *self.owners.own_name() {
                let stamp = ItemStamp {
                    sender: self.owners.node_number(&to),
                    incarnation: self.incarnation,
                    number: item.header.number,
                };
                self.ledger
                    .apply_regained_usage(limit_key, terms, stamp, usage, now);
                continue;
            }

            self.add_item(messages, &to, item);
            if in_other_region {
                self.add_route(messages, &to);
            }
        }
    }

    fn send_level_hint(
        &mut self,
        limiter: &Limiter,
        messages: &mut OutgoingMessages,
        limit_key: LimitKey,
        level: f32,
        now: Instant,
    ) {
        let neighbours: Vec<Arc<str>> = self.owners.nodes_in_region().cloned().collect();
        for node in neighbours {
            let id = self.owners.node_number(&node);
            if self
                .ledger
                .get(&limit_key)
                .is_some_and(|account| account.is_reported_by(id))
            {
                continue;
            }

            if node == *self.owners.own_name() {
                self.reporter
                    .apply_level_hint(limiter, limit_key, level.into(), now);
            } else {
                let item = self.new_item(limit_key, ItemBody::LevelHint(level));
                self.add_item(messages, &node, item);
            }
        }
    }

    fn new_item(&mut self, limit_key: LimitKey, body: ItemBody) -> LimitItem {
        self.number += 1;
        let LimitKey { key, check, limit } = limit_key;
        LimitItem {
            header: ItemHeader {
                key,
                check,
                limit,
                number: self.number,
            },
            body,
        }
    }

    /// Sets the sender, receiver and hop limit of a message to another region, because other nodes
    /// forward it.
    fn add_route(&self, messages: &mut OutgoingMessages, to: &Arc<str>) {
        let message = messages.entry(Arc::clone(to)).or_default();
        (message.hops_left, message.from, message.to) =
            (HOPS_MAX, self.owners.own_name().to_string(), to.to_string());
    }

    fn add_item(&self, messages: &mut OutgoingMessages, to: &Arc<str>, item: LimitItem) {
        let message = messages.entry(Arc::clone(to)).or_default();
        message.incarnation = self.incarnation;
        message.items.push(item);
    }
}
