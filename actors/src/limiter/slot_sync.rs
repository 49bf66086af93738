//! Enforces concurrency limits across the cluster. It reports this node's requests in flight to the
//! node that coordinates each key (its owner), applies the shares that owners grant, and tracks all
//! nodes' usage of the keys that this node owns. `cluster::limits::slot_account` computes the
//! shares.
//!
//! Each key has one owner in the whole cluster. Only members that announce that they enforce
//! concurrency limits can be owners, so a node without such a limit is never asked. Counters are
//! sampled periodically, not on every change: a request that begins and ends between two samples
//! causes no message.

mod reported_key;
#[cfg(test)]
mod tests;

use super::{HOPS_MAX, Limiter, key::KeyHash};
use cluster::{
    limits::{
        LimitKey,
        placement::member_id,
        slot_account::{
            EXACT, ITEMS_MAX, REPEAT_INTERVAL, SILENCE_MAX, SlotAccount, SlotBody, SlotItem,
        },
    },
    member::{ClusterView, MemberLiveness},
};
use reported_key::ReportedKey;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

/// How often nodes exchange the state of concurrency limits: the time between two calls of
/// [`SlotSync::round`].
pub const SLOT_ROUND_INTERVAL: Duration = Duration::from_millis(20);

/// The most concurrency limit keys that this node counts together with other nodes. It counts
/// further ones alone.
const KEYS_MAX: usize = 65_536;

/// The most claims on concurrency slots, one per node and key, that this node tracks as the keys'
/// owner. Further nodes count these keys alone.
const CLAIMS_MAX: usize = 131_072;

/// The most messages about concurrency limits that may be queued for one peer. Further ones are
/// dropped, and repeated later.
const QUEUED_MAX: usize = 16 * ITEMS_MAX;

/// How long after its latest new contact with a peer a restarted node waits to be granted its
/// shares of concurrency limits. Meanwhile it uses only an equal part of each limit. If no peer is
/// heard, that ends after [`PEERS_HEARD_WITHIN`].
const SHARES_KNOWN_WITHIN: Duration = Duration::from_secs(1);
const PEERS_HEARD_WITHIN: Duration = Duration::from_secs(5);

/// After a node has joined, no slots of a concurrency limit with the `EXACT` flag are granted for
/// this long, unless all live nodes have announced that they take part in sharing concurrency
/// limits.
const GATHERED_WITHIN: Duration = Duration::from_millis(1_500);

pub struct SlotSync {
    own_id: u64,
    view_version: Option<u64>,
    /// The other members that have not left, by their ids.
    names: BTreeMap<u64, Arc<str>>,
    heard_at: BTreeMap<u64, Instant>,
    /// The ids of the nodes that share concurrency limits, including this one.
    members: BTreeSet<u64>,
    keys: BTreeMap<KeyHash, ReportedKey>,
    accounts: BTreeMap<KeyHash, SlotAccount>,
    /// The concurrency limit keys and accounts that the next round of reports checks. All are
    /// checked at `repeats_at`.
    changing_keys: BTreeSet<KeyHash>,
    changing_accounts: BTreeSet<KeyHash>,
    repeats_at: Instant,
    claims_room: usize,
    /// The messages about concurrency limits that have no next hop yet, each with the peer that
    /// forwarded it, if any.
    outgoing: Vec<(SlotItem, Option<Arc<str>>)>,
    queues: BTreeMap<Arc<str>, VecDeque<SlotItem>>,
    /// How many nodes shared concurrency limits before this node restarted, and until when it
    /// expects to hear from them.
    expected: (u32, Instant),
    /// How many live nodes may share concurrency limits, and until when this node waits for them to
    /// announce themselves.
    gathering: (usize, Instant),
}

impl SlotSync {
    /// Starts sharing concurrency limits. `remembered` is the number of other nodes that this one
    /// knew before it was started.
    pub fn new(limiter: &Limiter, own_name: &str, remembered: usize, now: Instant) -> Self {
        let (own_id, nodes) = (
            member_id(own_name),
            u32::try_from(remembered + 1).unwrap_or(u32::MAX),
        );
        limiter.slots.set_expected_nodes(nodes);

        Self {
            own_id,
            view_version: None,
            names: BTreeMap::new(),
            heard_at: BTreeMap::new(),
            members: BTreeSet::from([own_id]),
            keys: BTreeMap::new(),
            accounts: BTreeMap::new(),
            changing_keys: BTreeSet::new(),
            changing_accounts: BTreeSet::new(),
            repeats_at: now,
            claims_room: CLAIMS_MAX,
            outgoing: Vec::new(),
            queues: BTreeMap::new(),
            expected: (nodes, now + PEERS_HEARD_WITHIN),
            gathering: (0, now),
        }
    }

    /// Applies the messages about concurrency limits that `peer` has sent. Those for other members
    /// are forwarded in the next round.
    pub fn receive(
        &mut self,
        limiter: &Limiter,
        peer: &Arc<str>,
        items: Vec<SlotItem>,
        now: Instant,
    ) {
        for item in items {
            if item.to != self.own_id {
                if self.outgoing.len() < CLAIMS_MAX
                    && let Some(hops_left) = item.hops_left.min(HOPS_MAX).checked_sub(1)
                {
                    self.outgoing
                        .push((SlotItem { hops_left, ..item }, Some(Arc::clone(peer))));
                }
            } else if self.names.contains_key(&item.from) {
                if item.body == SlotBody::Presence || self.members.contains(&item.from) {
                    self.heard_at.insert(item.from, now);
                }
                self.apply(limiter, item, now);
            }
        }
    }

    /// Runs one round of sharing concurrency limits, and returns the items to send to each peer, at
    /// most one frame of them. `has_limits` is whether this node has a cluster-wide concurrency
    /// limit. `next_hops` gives the peers over which a member can be reached, best first.
    pub fn round(
        &mut self,
        limiter: &Limiter,
        view: &ClusterView,
        has_limits: bool,
        next_hops: impl Fn(&Arc<str>) -> Vec<Arc<str>>,
        now: Instant,
    ) -> Vec<(Arc<str>, Vec<SlotItem>)> {
        if self.update_members(view, now) || now >= self.repeats_at {
            self.repeats_at = now + REPEAT_INTERVAL;
            self.changing_keys = self.keys.keys().copied().collect();
            self.changing_accounts = self.accounts.keys().copied().collect();
            self.claims_room = CLAIMS_MAX
                .saturating_sub(self.accounts.values().map(SlotAccount::claim_count).sum());

            for member in view
                .alive()
                .filter(|member| has_limits && member.name != view.me)
            {
                self.send(
                    limiter,
                    member_id(&member.name),
                    KeyHash::OVERFLOW,
                    SlotBody::Presence,
                    now,
                );
            }
        }

        let (nodes, until) = self.expected;
        let is_restarting = nodes > 1 && now < until;

        // While a member is missing, grants are ignored until then, and the next one comes only
        // when it is repeated.
        let granted_by = if self.members.len() < nodes as usize {
            until + 2 * REPEAT_INTERVAL
        } else {
            until
        };

        limiter
            .slots
            .set_expected_nodes(if now < granted_by { nodes } else { 1 });
        self.report_keys(limiter, now);
        let alive = if has_limits { view.alive().count() } else { 0 };
        if alive > std::mem::replace(&mut self.gathering.0, alive) {
            self.gathering.1 = now + GATHERED_WITHIN;
        }

        // A node that is alone may be about to join.
        let is_gathering = now < self.gathering.1 && self.members.len() < alive.max(2);

        // Until then this node would hand out places that others hold.
        if !is_restarting {
            self.decide_accounts(limiter, is_gathering, now);
        }

        self.route(next_hops);
        self.queues.retain(|_, queue| !queue.is_empty());

        self.queues
            .iter_mut()
            .map(|(peer, queue)| {
                (
                    Arc::clone(peer),
                    queue.drain(..queue.len().min(ITEMS_MAX)).collect(),
                )
            })
            .collect()
    }

    /// The name of the key's owner; `None` if that is this node.
    pub fn other_owner(&self, key: KeyHash) -> Option<&Arc<str>> {
        self.names.get(&owner(&self.members, key))
    }

    /// Returns the state from which this node, as the owner of a concurrency limit key, divides the
    /// limit among nodes. `None` if the key is idle.
    pub fn account(&self, key: LimitKey) -> Option<&SlotAccount> {
        self.accounts.get(&KeyHash::from_limit_key(key))
    }

    /// Returns how many nodes share concurrency limits, including this one.
    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Updates the set of nodes that count together, and the owners of keys. Returns whether the
    /// set has changed.
    fn update_members(&mut self, view: &ClusterView, now: Instant) -> bool {
        if self.view_version.replace(view.version) != Some(view.version) {
            let others = view
                .members
                .values()
                .filter(|member| member.name != view.me && member.liveness != MemberLiveness::Left);
            self.names = others
                .map(|member| (member_id(&member.name), Arc::clone(&member.name)))
                .collect();
        }

        self.heard_at
            .retain(|id, at| self.names.contains_key(id) && now < *at + SILENCE_MAX);
        if self
            .heard_at
            .keys()
            .eq(self.members.iter().filter(|id| **id != self.own_id))
        {
            return false;
        }

        if self.awaits_members(now) {
            self.expected.1 = now + SHARES_KNOWN_WITHIN;
        }

        self.members = self.heard_at.keys().copied().chain([self.own_id]).collect();
        for (key, reported) in &mut self.keys {
            reported.set_owner(owner(&self.members, *key));
        }

        true
    }

    /// Whether this node has just restarted, and has not heard of as many nodes as it knew before.
    fn awaits_members(&self, now: Instant) -> bool {
        let (nodes, until) = self.expected;
        now < until && self.members.len() < nodes as usize
    }

    fn report_keys(&mut self, limiter: &Limiter, now: Instant) {
        for counter in limiter.slots.take_changed() {
            let key = counter.key;
            if !self.keys.contains_key(&key) {
                if self.keys.len() >= KEYS_MAX
                    || counter.sample().held == 0 && counter.sample().limit & EXACT == 0
                {
                    // They would be out of date in a later report.
                    counter.take_refused();
                    continue;
                }

                self.keys.insert(
                    key,
                    ReportedKey::new(counter, owner(&self.members, key), now),
                );
            }

            self.changing_keys.insert(key);
        }

        for key in std::mem::take(&mut self.changing_keys) {
            let Some(reported) = self.keys.get_mut(&key) else {
                continue;
            };
            let (report, owner) = (reported.report(now), reported.owner());

            if reported.is_changing() {
                self.changing_keys.insert(key);
            } else if reported.is_idle() {
                self.keys.remove(&key);
            }

            if let Some(report) = report {
                self.send(limiter, owner, key, SlotBody::Report(report), now);
            }
        }
    }

    fn decide_accounts(&mut self, limiter: &Limiter, is_gathering: bool, now: Instant) {
        for key in std::mem::take(&mut self.changing_accounts) {
            let Some(account) = self.accounts.get_mut(&key) else {
                continue;
            };

            // A node that has not heard of all members yet may report here. A second account would
            // hand out the places again.
            if account.is_exact() && owner(&self.members, key) != self.own_id {
                self.accounts.remove(&key);
                continue;
            }

            if is_gathering && account.is_exact() {
                self.changing_accounts.insert(key);
                continue;
            }

            let grants = account.decide(&self.members, &mut self.claims_room, now);
            if account.is_idle() {
                self.accounts.remove(&key);
            } else if account.is_changing() {
                self.changing_accounts.insert(key);
            }

            for (node, grant) in grants {
                self.send(limiter, node, key, SlotBody::Grant(grant), now);
            }
        }
    }

    fn send(&mut self, limiter: &Limiter, to: u64, key: KeyHash, body: SlotBody, now: Instant) {
        let item = SlotItem {
            from: self.own_id,
            to,
            hops_left: HOPS_MAX,
            key: key.parts(),
            body,
        };

        if to == self.own_id {
            self.apply(limiter, item, now)
        } else {
            self.outgoing.push((item, None))
        }
    }

    fn apply(&mut self, limiter: &Limiter, item: SlotItem, now: Instant) {
        let key = KeyHash {
            hash: item.key.0,
            check: item.key.1,
        };

        match item.body {
            // A report is taken even if this node sees another owner: views differ for a moment.
            SlotBody::Report(report)
                if self.claims_room > 0 || self.accounts.contains_key(&key) =>
            {
                self.accounts
                    .entry(key)
                    .or_insert_with(|| SlotAccount::new(now))
                    .record(item.from, report, &mut self.claims_room, now);
                self.changing_accounts.insert(key);
            }
            // The real owner may be a node that has not been heard yet, and then this grant comes
            // from a second account.
            SlotBody::Grant(_) if self.awaits_members(now) => {}
            SlotBody::Grant(grant)
                if item.from == owner(&self.members, key)
                    && (self.keys.len() < KEYS_MAX || self.keys.contains_key(&key)) =>
            {
                let new = || ReportedKey::new(limiter.slots.counter(key, true), item.from, now);
                self.keys.entry(key).or_insert_with(new).apply(grant, now);
                self.changing_keys.insert(key);
            }
            SlotBody::Presence | SlotBody::Report(_) | SlotBody::Grant(_) => {}
        }
    }

    /// Moves each outgoing message about concurrency limits to the queue of the peer that is its
    /// next hop.
    fn route(&mut self, next_hops: impl Fn(&Arc<str>) -> Vec<Arc<str>>) {
        let mut routes = BTreeMap::new();
        for (item, passed_by) in std::mem::take(&mut self.outgoing) {
            let Some(name) = self.names.get(&item.to) else {
                continue;
            };

            let hops: &Vec<Arc<str>> = routes.entry(item.to).or_insert_with(|| {
                // A peer that does not count along forwards only at long intervals.
                let mut hops = next_hops(name);
                hops.sort_by_key(|hop| hop != name && !self.members.contains(&member_id(hop)));
                hops
            });
            let Some(hop) = hops.iter().find(|hop| passed_by.as_ref() != Some(*hop)) else {
                continue;
            };

            let queue = self.queues.entry(Arc::clone(hop)).or_default();
            if item.body == SlotBody::Presence {
                queue.push_front(item);
            } else {
                queue.push_back(item);
            }

            queue.truncate(QUEUED_MAX);
        }
    }
}

/// Returns the member that owns a key, by rendezvous hashing with SplitMix64's finalizer as the
/// score. This is part of the protocol.
fn owner(members: &BTreeSet<u64>, key: KeyHash) -> u64 {
    let score = |member: &u64| {
        let mixed = member ^ key.hash;
        let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    };

    members
        .iter()
        .copied()
        .max_by_key(score)
        .expect("this node is a member")
}
