//! Decides how many requests each node may have in flight for one key of a concurrency limit. This
//! runs on the node that owns the key.
//!
//! While the key stays within its limit, every node may take all slots (places, in the code) that
//! are not known to be taken, so that a caller can send its requests to any node. Once demand
//! exceeds the limit, the slots are *divided*: each node gets a share according to its demand, and
//! a slot moves to another node only after its holder has confirmed that it no longer uses it.
//! Delayed messages can then leave slots unused, but never let usage exceed the sum of the shares.
//!
//! The shares add up to the limit, plus up to one slot for each additional node while some slots
//! are unused. The reason is that a node's share is idle between two of its requests, even while
//! other nodes refuse requests.
//!
//! The slots of an *exact* limit are divided as soon as any is wanted, and the shares add up to the
//! limit. A node without a share takes no slot.

pub use proto::slots::{ITEMS_MAX, SlotBody, SlotGrant, SlotItem, SlotReport, UNRESTRICTED};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// A flag in the `limit` field of a node's usage report: the concurrency limit is exact, so each
/// node uses only the slots granted to it.
pub const EXACT: u32 = 1 << 31;

/// The usage reports and slot grants of a concurrency limit are repeated at this interval, so that
/// lost ones do no harm.
pub const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The concurrency slots of a node that is not heard of for this long count as free.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long the slots of a concurrency limit key stay divided among nodes after the key last asked
/// for more than its limit.
const DIVIDED_FOR: Duration = Duration::from_secs(5);

/// How long a node that takes over a concurrency limit key, whose slots are divided among nodes,
/// waits before it changes their shares. By then all nodes have reported their shares to it.
const TAKEOVER_WAIT: Duration = Duration::from_millis(700);

/// The slots of a concurrency limit key are divided among nodes once the requests beyond the limit
/// add up to this many seconds for each node that has some. Nodes count at different instants, so
/// that a sum is often too high for a moment.
const EXCESS_SECONDS_PER_NODE: f64 = 0.2;

/// One refusal adds too little excess to a small limit. So the slots are also divided if lasting
/// requests fill the limit for this long after a refusal. The wait lets the report arrive of a
/// request that has ended just before.
const FULL_AFTER_REFUSAL: Duration = Duration::from_millis(50);

/// The time constant, in seconds, with which admitted and refused requests are forgotten.
const REQUESTS_DECAY_SECONDS: f64 = 0.5;

/// How fast the spare slots handed out above a concurrency limit adapt: this many are added per
/// second for each unused slot, and removed for each request beyond the limit.
const SPARE_GAIN: f64 = 2.0;

/// The cap on the elapsed time that one update of a concurrency limit's shares accounts for. A
/// longer gap means that nothing has happened, or that this node was stalled.
const STEP_MAX: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct SlotAccount {
    limit: u32,
    is_exact: bool,
    /// Each node's reported requests in flight and the concurrency slots granted to it, by member
    /// id.
    claims: BTreeMap<u64, NodeClaim>,
    opened_at: Instant,
    decided_at: Instant,
    /// Decaying counts of the requests that all nodes have recently admitted and (next field)
    /// refused for this concurrency limit key.
    admitted: f64,
    refused: f64,
    /// The requests beyond the concurrency limit, integrated over time in seconds.
    excess: f64,
    /// When a refusal was reported, if lasting requests have filled the limit since.
    refused_when_full: Option<Instant>,
    division: Option<Division>,
}

#[derive(Clone, Copy, Debug)]
struct Division {
    begins: Instant,
    ends: Instant,
    /// The request slots that are handed out to nodes in addition to the concurrency limit.
    spare: f64,
}

/// What the node that coordinates a concurrency limit key knows of one node's requests in flight
/// and of its share of the slots.
#[derive(Debug, Default)]
struct NodeClaim {
    report: SlotReport,
    reported_at: Option<Instant>,
    grant: SlotGrant,
    granted_at: Option<Instant>,
    /// While a concurrency limit's slots are divided among nodes: the most requests that the node
    /// can have in flight, whichever grants have reached it.
    reserved: u32,
    /// Whether the node got its share of the concurrency limit from another owner node of the key,
    /// or from this one before a restart.
    is_inherited: bool,
}

impl SlotAccount {
    pub fn new(now: Instant) -> Self {
        Self {
            limit: 0,
            is_exact: false,
            claims: BTreeMap::new(),
            opened_at: now,
            decided_at: now,
            admitted: 0.0,
            refused: 0.0,
            excess: 0.0,
            refused_when_full: None,
            division: None,
        }
    }

    /// Records a node's report of its requests in flight for this concurrency limit key. `room` is
    /// how many more per-node entries may be stored. If it is zero, the report of a node that has
    /// no entry yet is ignored.
    pub fn record(&mut self, node: u64, report: SlotReport, room: &mut usize, now: Instant) {
        let Some(claim) = claim_of(&mut self.claims, node, room) else {
            return;
        };

        let is_inherited =
            report.grant.is_divided && (report.grant.number == 0 || claim.granted_at.is_none());
        if is_inherited && !claim.is_inherited {
            self.division = Some(Division {
                begins: now + TAKEOVER_WAIT,
                ends: now + DIVIDED_FOR,
                spare: 0.0,
            });
            claim.reserved = claim.reserved.max(report.grant.share);
        }

        claim.is_inherited = is_inherited;

        // Grants with the same number only lower the share, so none that is still on its way allows
        // more than the one in force.
        if report.grant.is_divided
            && claim.grant.is_divided
            && report.grant.number == claim.grant.number
        {
            claim.reserved = report.grant.share;
        }

        claim.reserved = claim.reserved.max(report.held);
        (claim.report, claim.reported_at) = (report, Some(now));

        // A node without new requests may report the limit of an earlier revision.
        if report.limit > 0 && (self.limit == 0 || report.admitted > 0 || report.refused > 0) {
            (self.limit, self.is_exact) = (report.limit & !EXACT, report.limit & EXACT != 0);
        }

        self.admitted += f64::from(report.admitted);
        self.refused += f64::from(report.refused);
        if report.refused > 0 {
            self.refused_when_full.get_or_insert(now);
        }
    }

    /// Computes how many concurrency slots of this key each node may use, and returns the grants to
    /// send, by member id. `members` are the nodes that share the limit, this one included.
    pub fn decide(
        &mut self,
        members: &BTreeSet<u64>,
        room: &mut usize,
        now: Instant,
    ) -> Vec<(u64, SlotGrant)> {
        self.forget_silent(members, now);
        if self.limit == 0 {
            return Vec::new();
        }

        self.follow_demand(members.len(), now);
        let lasting = self.sum(|claim| claim.report.lasting);
        if self.division.is_some() || lasting > 1 && 2 * lasting > u64::from(self.limit) {
            for member in members.iter() {
                claim_of(&mut self.claims, *member, room);
            }
        }

        let shares = match self.division {
            Some(division) if now < division.begins => return self.stop_nodes_without_share(now),
            // The shares stay with the nodes that have used them last.
            Some(_) if self.is_exact && self.sum(|claim| claim.report.wanted) == 0 => self
                .claims
                .values()
                .map(|claim| {
                    if claim.grant.is_divided {
                        claim.grant.share
                    } else {
                        0
                    }
                })
                .collect(),
            Some(division) => self.divided_shares(u64::from(self.limit) + division.spare as u64),
            None if self.is_exact => vec![UNRESTRICTED; self.claims.len()],
            None => self
                .claims
                .values()
                .map(|claim| open_share(self.limit, lasting - u64::from(claim.report.lasting)))
                .collect(),
        };

        let is_divided = self.division.is_some();
        self.claims
            .iter_mut()
            .zip(shares)
            .filter_map(|((node, claim), share)| {
                Some((*node, claim.grant(share, is_divided, now)?))
            })
            .collect()
    }

    /// Returns the number of requests in flight for this concurrency limit key, summed over the
    /// reports of all nodes.
    pub fn held(&self) -> u64 {
        self.sum(|claim| claim.report.held)
    }

    /// Returns the number of nodes that have requests in flight.
    pub fn holders(&self) -> usize {
        self.claims
            .values()
            .filter(|claim| claim.report.held > 0)
            .count()
    }

    pub fn is_exact(&self) -> bool {
        self.is_exact
    }

    pub fn is_divided(&self) -> bool {
        self.division.is_some()
    }

    pub fn claim_count(&self) -> usize {
        self.claims.len()
    }

    /// Whether the slots granted to nodes for this concurrency limit key may change with time
    /// alone, without a new usage report.
    pub fn is_changing(&self) -> bool {
        self.is_divided() || self.excess > 0.0 || self.refused_when_full.is_some()
    }

    /// Whether no node reports usage of the concurrency limit key, and no node has a restricted
    /// share of its slots.
    pub fn is_idle(&self) -> bool {
        self.claims
            .values()
            .all(|claim| claim.reported_at.is_none() && claim.grant.share == UNRESTRICTED)
    }

    fn sum(&self, of: impl Fn(&NodeClaim) -> u32) -> u64 {
        self.claims.values().map(|claim| u64::from(of(claim))).sum()
    }

    fn forget_silent(&mut self, members: &BTreeSet<u64>, now: Instant) {
        self.claims.retain(|node, _| members.contains(node));
        for claim in self
            .claims
            .values_mut()
            .filter(|claim| claim.reported_at.is_some_and(|at| now >= at + SILENCE_MAX))
        {
            (claim.report, claim.reported_at) = (SlotReport::default(), None);
            claim.reserved = if claim.grant.is_divided {
                claim.grant.share
            } else {
                0
            };
        }
    }

    /// Begins, prolongs or ends the division of a concurrency limit's slots among nodes, and
    /// adjusts the number of spare slots.
    fn follow_demand(&mut self, nodes: usize, now: Instant) {
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.decided_at, now));
        let step = elapsed.min(STEP_MAX).as_secs_f64();
        let limit = f64::from(self.limit);
        let held = self.held() as f64;

        // What would be in flight if refused requests had lasted as long as admitted ones.
        let demand = held * (1.0 + self.refused / (self.admitted + 1.0));
        let kept = 1.0 / (1.0 + elapsed.as_secs_f64() / REQUESTS_DECAY_SECONDS);
        (self.admitted, self.refused) = (self.admitted * kept, self.refused * kept);

        let excess_max = EXCESS_SECONDS_PER_NODE
            * self
                .claims
                .values()
                .filter(|claim| claim.report.wanted > 0)
                .count()
                .max(1) as f64;

        // The half lets the excess of a key that is exactly at its limit drain.
        self.excess = (self.excess + (demand - limit - 0.5) * step).clamp(0.0, excess_max);

        let is_wanted_exactly = self.is_exact && self.sum(|claim| claim.report.wanted) > 0;
        if self.take_refusal_when_full(now) || self.excess >= excess_max || is_wanted_exactly {
            self.division
                .get_or_insert(Division {
                    begins: now,
                    ends: now,
                    spare: 0.0,
                })
                .ends = now + DIVIDED_FOR;
        }

        self.division = self.division.filter(|division| now < division.ends);

        match &mut self.division {
            Some(_) if self.is_exact => {}
            Some(division) => {
                division.spare = (division.spare + (limit - held) * step * SPARE_GAIN)
                    .clamp(0.0, nodes.max(1) as f64 - 1.0)
            }
            None => {
                for claim in self.claims.values_mut() {
                    claim.reserved = claim.report.held;
                }
            }
        }
    }

    /// Whether the limit has stayed full for [`FULL_AFTER_REFUSAL`]. Each refusal counts once.
    fn take_refusal_when_full(&mut self, now: Instant) -> bool {
        if self.sum(|claim| claim.report.lasting) < u64::from(self.limit) {
            self.refused_when_full = None;
        }

        self.refused_when_full
            .take_if(|refused| now >= *refused + FULL_AFTER_REFUSAL)
            .is_some()
    }

    /// Grants no concurrency slots to the nodes that have no share. While the limit key moves to a
    /// new owner node, a node that has just started would otherwise take slots that the others
    /// still have.
    fn stop_nodes_without_share(&mut self, now: Instant) -> Vec<(u64, SlotGrant)> {
        let without_share = self
            .claims
            .iter_mut()
            .filter(|(_, claim)| claim.reported_at.is_some() && !claim.report.grant.is_divided);
        without_share
            .filter_map(|(node, claim)| Some((*node, claim.grant(0, true, now)?)))
            .collect()
    }

    /// Returns each node's next share of a concurrency limit: its fair part of the slots in
    /// `slots`, as far as other nodes have given them up.
    fn divided_shares(&self, slots: u64) -> Vec<u32> {
        let claims: Vec<&NodeClaim> = self.claims.values().collect();

        // Places that cannot be divided evenly stay where they are. Those of an exact limit go
        // round, because no node has a spare one.
        let mut order: Vec<usize> = (0..claims.len()).collect();
        if self.is_exact {
            order.rotate_left(
                (self
                    .decided_at
                    .saturating_duration_since(self.opened_at)
                    .as_secs() as usize)
                    % claims.len().max(1),
            );
        } else {
            order.sort_by_key(|at| Reverse(claims[*at].reserved));
        }

        let mut shares = vec![0; claims.len()];
        let left = fill_evenly(&mut shares, &order, slots, |at| {
            claims[at].report.wanted.min(self.limit)
        });

        // Where work waits for a grant, the rest goes to the nodes that have some.
        fill_evenly(&mut shares, &order, left, |at| {
            if self.is_exact && claims[at].report.wanted == 0 {
                0
            } else {
                self.limit
            }
        });

        let mut free = slots.cast_signed() - self.sum(|claim| claim.reserved).cast_signed();
        order.sort_by_key(|at| claims[*at].report.wanted <= claims[*at].reserved);
        for at in order {
            let reserved = i64::from(claims[at].reserved);
            let share = (reserved + free).clamp(0, shares[at].into());
            free -= (share - reserved).max(0);
            shares[at] = share as u32;
        }

        shares
    }
}

impl NodeClaim {
    /// Sets how many concurrency slots the node may use, and returns the grant message if it has to
    /// be sent: because it has changed, or is due to be repeated.
    fn grant(&mut self, share: u32, is_divided: bool, now: Instant) -> Option<SlotGrant> {
        let before = self.grant;
        let is_raised = share > before.share || is_divided != before.is_divided;
        let number = before.number.wrapping_add(is_raised.into()).max(1);
        self.grant = SlotGrant {
            share,
            number,
            is_divided,
        };

        if is_divided {
            self.reserved = self.reserved.max(share);
        }

        let is_restricted = share != UNRESTRICTED || self.report.grant.share != UNRESTRICTED;
        let is_due = is_raised
            || share != before.share
            || is_restricted && self.granted_at.is_none_or(|at| now >= at + REPEAT_INTERVAL);
        is_due.then(|| {
            self.granted_at = Some(now);
            self.grant
        })
    }
}

fn claim_of<'a>(
    claims: &'a mut BTreeMap<u64, NodeClaim>,
    node: u64,
    room: &mut usize,
) -> Option<&'a mut NodeClaim> {
    if !claims.contains_key(&node) {
        *room = room.checked_sub(1)?;
    }
    Some(claims.entry(node).or_default())
}

/// Returns how many concurrency slots a node may use while they are not divided among nodes. It is
/// one more than is known to be free, and at least one, because the caller may have ended a request
/// at another node just now.
fn open_share(limit: u32, held_elsewhere: u64) -> u32 {
    let share = (u64::from(limit) + 1).saturating_sub(held_elsewhere).max(1);
    if share < u64::from(limit) {
        share as u32
    } else {
        UNRESTRICTED
    }
}

/// Distributes `slots` slots of a concurrency limit over the nodes' `shares`. Raises the lowest
/// shares first, each up to its `most`, and among equal ones those that come first in `order`.
/// Returns the slots that are left.
fn fill_evenly(
    shares: &mut [u32],
    order: &[usize],
    slots: u64,
    most: impl Fn(usize) -> u32,
) -> u64 {
    let raise =
        |shares: &[u32], at: usize, level: u32| level.min(most(at)).saturating_sub(shares[at]);
    let cost = |shares: &[u32], level: u32| {
        order
            .iter()
            .map(|at| u64::from(raise(shares, *at, level)))
            .sum::<u64>()
    };

    let mut level = 0;
    let mut highest = order.iter().map(|at| most(*at)).max().unwrap_or(0);
    while level < highest {
        let middle = level + (highest - level).div_ceil(2);
        if cost(shares, middle) <= slots {
            level = middle
        } else {
            highest = middle - 1
        }
    }

    let mut left = slots;
    for level in [level, level.saturating_add(1)] {
        for at in order {
            let added = u64::from(raise(shares, *at, level)).min(left);
            shares[*at] += added as u32;
            left -= added;
        }
    }

    left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_go_to_the_lowest_shares_first() {
        let check = |before: [u32; 3], most: [u32; 3], slots, expected: ([u32; 3], u64)| {
            let mut shares = before;
            let left = fill_evenly(&mut shares, &[2, 1, 0], slots, |at| most[at]);
            assert_eq!(
                (shares, left),
                expected,
                "{slots} places for {before:?}, up to {most:?}"
            );
        };

        check([0, 0, 0], [10, 10, 10], 10, ([3, 3, 4], 0));
        check([0, 0, 0], [10, 1, 0], 10, ([9, 1, 0], 0));
        check([0, 0, 0], [1, 1, 1], 2, ([0, 1, 1], 0));
        check([0, 0, 0], [2, 1, 0], 10, ([2, 1, 0], 7));
        check([7, 1, 0], [10, 10, 10], 4, ([7, 2, 3], 0));
        check(
            [0, 0, 0],
            [u32::MAX; 3],
            u64::MAX,
            ([u32::MAX; 3], u64::MAX - 3 * u64::from(u32::MAX)),
        );
    }

    #[test]
    fn an_undivided_key_leaves_each_node_one_more_than_is_free() {
        assert_eq!(
            [0, 1, 2, 9, 10, 50].map(|elsewhere| open_share(10, elsewhere)),
            [UNRESTRICTED, UNRESTRICTED, 9, 2, 1, 1]
        );
    }
}
