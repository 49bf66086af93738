//! Tracks which members may own (coordinate) limit keys, in this region and in others, and which
//! regions are unreachable. `placement.rs` picks the owner of a key among them by a hash.

use super::{AccountContext, placement, reachable_share};
use crate::member::{ClusterView, Member, MemberLiveness, MemberState};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// In a cluster of up to this many nodes, every node stores the usage of every quota key, so that
/// any single disk or backup has all usage.
const ALL_HOLD_MAX: usize = 5;

/// In a larger cluster, at least this many nodes store the usage of a quota key, so that it
/// survives the loss of any two.
const HOLDERS_MIN: usize = 3;

/// How long after its start a node may not yet have reported the rate limit tokens that it admitted
/// before it saw other nodes.
const REPORTED_WITHIN: Duration = Duration::from_secs(3);

/// How long a restarted node waits for a link to a peer from its previous run. Once it has a link,
/// it waits for gossip until `SEEN_WITHIN`. Both times count from the node's start.
const LINKED_WITHIN: Duration = Duration::from_secs(2);
const SEEN_WITHIN: Duration = Duration::from_secs(5);

/// Determines which node owns (does the counting for) each limit key, from this node's view of the
/// cluster. Members and regions get numbers, which are valid on this node only.
#[derive(Debug)]
pub struct KeyOwners {
    version: u64,
    own_name: Arc<str>,
    own_region: Arc<str>,
    regions: BTreeMap<Arc<str>, RegionOwners>,
    /// A cache of the nodes that hold quota accounts, by hash slot.
    quota_holders: BTreeMap<usize, Vec<LimitNode>>,
    generations: BTreeMap<Arc<str>, u64>,
    /// The region and the zone of each live member.
    zones: BTreeMap<Arc<str>, (Arc<str>, Arc<str>)>,
    /// How many starts of members of other regions this node has seen, and (next field) how many
    /// members of reachable regions have stopped responding.
    other_region_starts: u64,
    gone_nodes: usize,
    /// When members of this region have recently started.
    recent_starts: Vec<Instant>,
    /// The number of live members of this region, and (next field) of its members that have not
    /// left on purpose.
    seen: usize,
    known: usize,
    /// When each member of this region was lost that may be behind a partition, the latest first.
    lost: Vec<Instant>,
    /// The number of such members that neighbours report.
    reported_lost: usize,
    /// How many other nodes this node remembers from its previous run, and since when it has waited
    /// to hear from them; `None` once it has seen any other node.
    remembered_nodes: Option<(usize, Instant)>,
    is_linked: bool,
    missed: MissedNodes,
    names: NameNumbers,
    region_names: NameNumbers,
}

/// Counts the members that a node knew before its restart and has not heard of since. They may be
/// behind a network partition, or the whole cluster may have been down.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MissedNodes {
    pub in_region: usize,
    /// The number of regions that this node knew before its restart, and of which it has not heard
    /// of any member since.
    pub regions: usize,
}

/// A cluster member as the recipient of messages about shared limits, such as usage reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitNode {
    pub name: Arc<str>,
    pub in_other_region: bool,
    /// Identifies the member's current process. It changes with each restart, after which the
    /// member may have lost what it was told.
    pub run_id: u64,
}

#[derive(Debug, Default)]
struct RegionOwners {
    /// Members that may own (coordinate) a limit key. If the region is unreachable, these are the
    /// members that may own one once it is back.
    present: Vec<Arc<str>>,
    /// Since when the region is unreachable.
    unreachable_since: Option<Instant>,
    /// A cache of which member coordinates the limit keys in each hash slot.
    owners: BTreeMap<usize, Arc<str>>,
}

/// Assigns numbers to the names of members or regions. A number is never reused for another name.
#[derive(Debug, Default)]
struct NameNumbers {
    numbers: BTreeMap<Arc<str>, u32>,
    names: BTreeMap<u32, Arc<str>>,
    last: u32,
}

impl KeyOwners {
    /// Creates the table of limit key owners for a cluster in which this node, `me`, is the only
    /// member.
    pub fn new(me: Arc<str>, region: Arc<str>) -> Self {
        let itself = RegionOwners {
            present: vec![Arc::clone(&me)],
            ..RegionOwners::default()
        };
        let regions = BTreeMap::from([(Arc::clone(&region), itself)]);
        let names = NameNumbers::default();
        let region_names = NameNumbers::default();

        Self {
            version: 0,
            own_name: me,
            own_region: region,
            regions,
            quota_holders: BTreeMap::new(),
            generations: BTreeMap::new(),
            zones: BTreeMap::new(),
            other_region_starts: 0,
            gone_nodes: 0,
            recent_starts: Vec::new(),
            seen: 1,
            known: 1,
            lost: Vec::new(),
            reported_lost: 0,
            remembered_nodes: None,
            is_linked: false,
            missed: MissedNodes::default(),
            names,
            region_names,
        }
    }

    /// Sets how many other nodes the cluster had before this node restarted. During the few seconds
    /// in which it waits to see one of them, it takes only its own share of each limit, so that a
    /// restart does not double the limit. After that wait they count as down.
    pub fn with_remembered_nodes(self, others: usize, now: Instant) -> Self {
        Self {
            remembered_nodes: (others > 0).then_some((others, now)),
            ..self
        }
    }

    /// Sets whether this node has a peer link to any other node.
    pub fn set_linked(&mut self, is_linked: bool) {
        self.is_linked = is_linked;
    }

    pub fn set_missed(&mut self, missed: MissedNodes) {
        self.missed = missed;
    }

    pub fn own_name(&self) -> &Arc<str> {
        &self.own_name
    }

    pub fn own_region(&self) -> &Arc<str> {
        &self.own_region
    }

    /// Updates which members may own (coordinate) limit keys, from a view of the cluster. Returns
    /// `false` if that view is already in use.
    pub fn apply_view(&mut self, view: &ClusterView, now: Instant) -> bool {
        if view.version == self.version {
            return false;
        }

        self.version = view.version;
        self.quota_holders.clear();
        self.zones = view
            .alive()
            .map(|it| {
                (
                    Arc::clone(&it.name),
                    (Arc::clone(&it.info.region), Arc::clone(&it.info.zone)),
                )
            })
            .collect();

        let generations = view
            .members
            .values()
            .map(|member| (Arc::clone(&member.name), member.generation))
            .collect();
        let before = std::mem::replace(&mut self.generations, generations);
        let has_started = |member: &&Member| {
            before
                .get(&member.name)
                .is_none_or(|before| *before < member.generation)
        };

        if !before.is_empty() {
            for member in view.members.values().filter(has_started) {
                if member.info.region == view.region {
                    self.recent_starts.push(now)
                } else {
                    self.other_region_starts += 1
                }
            }
        }

        let mut before = std::mem::take(&mut self.regions);

        // A member that has left is not missed, nor is a region whose members have all left.
        let stayed = |name: &&Arc<str>| {
            **name == view.region
                || view
                    .for_region(name)
                    .any(|member| member.liveness != MemberLiveness::Left)
        };

        for (name, seen) in view.regions.iter().filter(|(name, _)| stayed(name)) {
            let alive = || view.for_region(name).filter(|member| member.is_alive());

            // Draining members hand their keys over before they stop.
            let stays = |member: &&Member| {
                matches!(
                    member.info.state,
                    MemberState::Serving | MemberState::Joining
                )
            };

            let mut present: Vec<Arc<str>> = alive()
                .filter(stays)
                .map(|member| Arc::clone(&member.name))
                .collect();
            if present.is_empty() {
                present = alive().map(|member| Arc::clone(&member.name)).collect();
            }

            let known = before.remove(name).unwrap_or_default();
            let heard = *name == self.own_region || seen.reachable && !present.is_empty();

            // A region that was never heard of counts from its first contact on.
            let was_there = !known.present.is_empty() || known.unreachable_since.is_some();
            let unreachable_since =
                (!heard && was_there).then(|| known.unreachable_since.unwrap_or(now));
            if present.is_empty() {
                present.clone_from(&known.present);
            }

            let owners = if known.present == present {
                known.owners
            } else {
                BTreeMap::new()
            };

            self.regions.insert(
                Arc::clone(name),
                RegionOwners {
                    present,
                    unreachable_since,
                    owners,
                },
            );
        }

        let ours = || {
            view.for_region(&view.region)
                .filter(|member| member.liveness != MemberLiveness::Left)
        };

        self.seen = ours().filter(|member| member.is_alive()).count();
        self.known = ours().count();
        self.lost = view.lost_neighbours().collect();
        self.lost.sort_by_key(|since| std::cmp::Reverse(*since));
        self.reported_lost = view.losses.reported;
        if self.known > 1 || self.regions.len() > 1 {
            self.remembered_nodes = None;
        }

        let heard = |member: &&Member| {
            self.regions
                .get(&member.info.region)
                .is_some_and(|region| region.unreachable_since.is_none())
        };

        self.gone_nodes = view
            .members
            .values()
            .filter(heard)
            .filter(|member| matches!(member.liveness, MemberLiveness::Gone { .. }))
            .count();
        self.names.keep(view.members.keys().collect());
        self.region_names.keep(view.regions.keys().collect());

        true
    }

    /// Whether there are other nodes that count limits, reachable or not.
    pub fn has_other_nodes(&self) -> bool {
        self.known > 1 || self.regions.len() > 1 || self.remembered_nodes.is_some()
    }

    /// The number of reachable nodes in all regions.
    pub fn node_count(&self) -> usize {
        self.regions
            .values()
            .map(|region| region.present.len())
            .sum::<usize>()
            .max(1)
    }

    /// The nodes of this region that may own (coordinate) limit keys.
    pub fn nodes_in_region(&self) -> impl Iterator<Item = &Arc<str>> {
        self.regions
            .get(&self.own_region)
            .into_iter()
            .flat_map(|region| &region.present)
    }

    /// Returns the member that coordinates the limit key in this node's region.
    pub fn owner_in_region(&mut self, key: u64) -> Arc<str> {
        let region = Arc::clone(&self.own_region);
        self.owner_in(&region, key)
            .unwrap_or_else(|| Arc::clone(&self.own_name))
    }

    /// Returns the member that takes the key over in this node's region if its owner is lost.
    pub fn successor_in_region(&mut self, key: u64) -> Arc<str> {
        let owner = self.owner_in_region(key);
        let others: Vec<&Arc<str>> = self
            .nodes_in_region()
            .filter(|name| **name != owner)
            .collect();
        placement::owner(
            placement::hash_slot(key),
            others.iter().map(|name| &***name),
        )
        .map_or(owner, |at| Arc::clone(others[at]))
    }

    /// Returns the owner of the key in the whole cluster, and whether it is in another region. It
    /// is the best of the regional owners, which is the same node that rendezvous hashing over all
    /// members would choose.
    pub fn owner_in_cluster(&mut self, key: u64) -> (Arc<str>, bool) {
        let here = self.owner_in_region(key);

        // Unreachable regions cannot be asked.
        let heard = |(name, region): (&Arc<str>, &RegionOwners)| {
            (region.unreachable_since.is_none() && *name != self.own_region)
                .then(|| Arc::clone(name))
        };

        let others: Vec<Arc<str>> = self.regions.iter().filter_map(heard).collect();
        let far: Vec<Arc<str>> = others
            .iter()
            .filter_map(|region| self.owner_in(region, key))
            .collect();
        let all = || std::iter::once(&here).chain(&far);
        let best = placement::owner(placement::hash_slot(key), all().map(|name| &**name))
            .unwrap_or_default();
        (all().nth(best).unwrap_or(&here).clone(), best > 0)
    }

    /// Returns the nodes that hold the quota account of a key: its owner in each reachable region,
    /// this region's first.
    /// With fewer than three regions, further members hold the account, in other zones if possible.
    /// In a small cluster all nodes do.
    pub fn quota_holders(&mut self, key: u64) -> Vec<LimitNode> {
        let slot = placement::hash_slot(key);
        if let Some(holders) = self.quota_holders.get(&slot) {
            return holders.clone();
        }

        let here = self.owner_in_region(key);
        let heard = |(name, region): (&Arc<str>, &RegionOwners)| {
            (region.unreachable_since.is_none() && *name != self.own_region)
                .then(|| Arc::clone(name))
        };

        let others: Vec<Arc<str>> = self.regions.iter().filter_map(heard).collect();
        let far: Vec<Arc<str>> = others
            .iter()
            .filter_map(|region| self.owner_in(region, key))
            .collect();
        let mut holders: Vec<LimitNode> = std::iter::once(self.limit_node(&here, false))
            .chain(far.iter().map(|name| self.limit_node(name, true)))
            .collect();

        let reachable = self.reachable_nodes();
        if reachable.len() <= ALL_HOLD_MAX {
            let others = reachable
                .into_iter()
                .filter(|node| holders.iter().all(|holder| holder.name != node.name))
                .collect::<Vec<_>>();
            holders.extend(others);
        } else {
            for _ in holders.len()..HOLDERS_MIN {
                holders.extend(self.next_holder(slot, &holders, &reachable));
            }
        }

        self.quota_holders.insert(slot, holders.clone());
        holders
    }

    /// Chooses one more holder for the quota accounts of a hash slot. The choice is the same in
    /// every region.
    fn next_holder(
        &self,
        slot: usize,
        holders: &[LimitNode],
        nodes: &[LimitNode],
    ) -> Option<LimitNode> {
        let zones: Vec<_> = holders
            .iter()
            .map(|holder| self.zones.get(&holder.name))
            .collect();

        let rest = nodes.iter().filter(|node| !holders.contains(node));
        let (beside, elsewhere): (Vec<_>, Vec<_>) =
            rest.partition(|node| zones.contains(&self.zones.get(&node.name)));
        let candidates = if elsewhere.is_empty() {
            beside
        } else {
            elsewhere
        };

        placement::owner(slot, candidates.iter().map(|node| &*node.name))
            .map(|at| candidates[at].clone())
    }

    /// All reachable nodes that may own (coordinate) limit keys, this node included.
    pub fn reachable_nodes(&self) -> Vec<LimitNode> {
        let heard = self
            .regions
            .iter()
            .filter(|(_, region)| region.unreachable_since.is_none());
        let nodes = heard.flat_map(|(name, region)| {
            region
                .present
                .iter()
                .map(|member| (member, *name != self.own_region))
        });

        nodes
            .map(|(name, far)| self.limit_node(name, far))
            .collect()
    }

    pub fn limit_node(&self, name: &Arc<str>, far: bool) -> LimitNode {
        let generation = self.generations.get(name).copied().unwrap_or_default();
        LimitNode {
            name: Arc::clone(name),
            in_other_region: far,
            run_id: placement::member_id(name) ^ generation,
        }
    }

    /// Returns the member that coordinates the limit key in each other region.
    pub fn owners_in_other_regions(&mut self, key: u64) -> Vec<Arc<str>> {
        let others: Vec<Arc<str>> = self
            .regions
            .keys()
            .filter(|region| **region != self.own_region)
            .cloned()
            .collect();
        others
            .iter()
            .filter_map(|region| self.owner_in(region, key))
            .collect()
    }

    fn owner_in(&mut self, region: &str, key: u64) -> Option<Arc<str>> {
        let region = self.regions.get_mut(region)?;
        let slot = placement::hash_slot(key);
        if let Some(owner) = region.owners.get(&slot) {
            return Some(Arc::clone(owner));
        }

        let at = placement::owner(slot, region.present.iter().map(|name| &**name))?;
        let owner = Arc::clone(&region.present[at]);
        region.owners.insert(slot, Arc::clone(&owner));
        Some(owner)
    }

    /// Returns the cluster state that rate limit accounting needs: the numbers of regions and live
    /// nodes, and which regions are unreachable.
    pub fn account_context(&mut self, now: Instant) -> AccountContext {
        let unreachable_regions = self
            .regions
            .iter()
            .filter_map(|(name, region)| {
                Some((self.region_names.number(name), region.unreachable_since?))
            })
            .collect();

        let seen = self.seen.max(1);
        let patience = if self.is_linked {
            SEEN_WITHIN
        } else {
            LINKED_WITHIN
        };

        let expected = self
            .remembered_nodes
            .filter(|(_, since)| now < *since + patience);
        let beside = |lost: usize, since: Instant| {
            reachable_share(seen, seen + lost, now.saturating_duration_since(since))
        };

        // Each loss expires by its own age, so that a new one does not renew the claim of older
        // ones.
        let shares = self
            .lost
            .iter()
            .enumerate()
            .map(|(later, since)| beside(later + 1, *since));
        let reachable_share = expected.map_or_else(
            || shares.fold(1.0, f64::min),
            |(others, since)| beside(others, since),
        );

        let lost = self.lost.len().max(self.reported_lost);
        let regions = self.regions.len() as f64;
        let share_beside_missed = beside(lost.max(self.lost.len() + self.missed.in_region), now)
            * regions
            / (regions + self.missed.regions as f64);
        let kept_share = beside(lost, now).min(reachable_share);
        self.recent_starts
            .retain(|since| now < *since + REPORTED_WITHIN);

        let gone_nodes = self.gone_nodes + self.recent_starts.len();
        AccountContext {
            regions: self.regions.len(),
            unreachable_regions,
            live_nodes: seen,
            reachable_share,
            kept_share,
            share_beside_missed: (self.missed != MissedNodes::default())
                .then_some(share_beside_missed)
                .filter(|share| *share < 1.0),
            other_region_starts: self.other_region_starts,
            lost_nodes: gone_nodes,
            pause: Duration::ZERO,
        }
    }

    pub fn node_number(&mut self, member: &Arc<str>) -> u32 {
        self.names.number(member)
    }

    pub fn node_name(&self, number: u32) -> Option<&Arc<str>> {
        self.names.names.get(&number)
    }

    pub fn region_name(&self, number: u32) -> Option<&Arc<str>> {
        self.region_names.names.get(&number)
    }

    pub fn region_number(&mut self, region: &Arc<str>) -> u32 {
        self.region_names.number(region)
    }
}

impl NameNumbers {
    fn number(&mut self, name: &Arc<str>) -> u32 {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }

        self.last = self.last.wrapping_add(1);
        self.numbers.insert(Arc::clone(name), self.last);
        self.names.insert(self.last, Arc::clone(name));
        self.last
    }

    /// Forgets all names that are not in `names`. Their numbers are not reused.
    fn keep(&mut self, names: BTreeSet<&Arc<str>>) {
        self.numbers.retain(|name, _| names.contains(name));
        self.names.retain(|_, name| names.contains(name));
    }
}

#[cfg(test)]
mod tests;
