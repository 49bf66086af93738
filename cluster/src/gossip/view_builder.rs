//! Builds this node's view of the cluster from two gossip groups, and decides what the node
//! publishes in each. The region ring has the members of one region, and the world ring the
//! representatives of all regions.
//!
//! For its own region, a node relies on the region ring. For other regions it relies on their
//! representatives: directly if it is a representative itself and in the world ring, otherwise
//! through the representatives of its own region. A region without a reachable representative is
//! unreachable, and all its members count as gone.
//!
//! This file has the builder's state, the sequence of one update, and the resulting view. The
//! submodules decide which members are in the view, and whether this node joins the world ring.

use super::{
    chitchat_format::IncarnationId,
    forced_leaves::ForgottenMembers,
    member_record::MemberRecord,
    published_state::{
        PublishedState, RegionNote, StaticInfo, list, service, summary_text, to_token,
    },
    record_relay::RecordRelay,
    ring_table::{IncarnationStatus, RingTable},
};
use crate::{
    health::{self, ServiceHealth},
    member::{
        ClusterView, Member, MemberInfo, MemberLiveness, MemberSource, MemberState, RegionLosses,
        RegionView,
    },
    topology,
    visibility::VisibilityRow,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

mod departures;
mod early_forgetting;
mod losses;
mod other_regions;
mod own_region;
mod remote_members;
mod representative_role;
mod state_publisher;
mod world_entry;

use early_forgetting::EarlyForgotten;
use losses::Losses;
use other_regions::OtherRegions;
use representative_role::RepresentativeRole;
pub(super) use state_publisher::GossipKeyChange;
use state_publisher::StatePublisher;

/// The number of low bits in an incarnation number that count how many times this process has
/// joined a gossip group.
pub(super) const ENTRY_COUNT_BITS: u32 = 20;

/// For how long a member that has left stays in the view.
const LEFT_FOR: Duration = Duration::from_secs(20);

/// The maximum number of this region's unresponsive members that a node remembers. The limit for
/// other regions derives from it.
const GONE_MAX: usize = 1_024;

/// A cluster member that others mention in gossip, but whose heartbeats do not arrive, is ignored
/// for this time.
const NAMED_FOR: Duration = Duration::from_secs(5);

pub(super) struct ViewBuilder {
    me: Arc<str>,
    info: MemberInfo,
    /// This node's identifier in its region's gossip group; `None` while it is not in that group.
    region_id: Option<IncarnationId>,
    /// This node's identifier in the cross-region gossip group; `None` while it is not in that
    /// group.
    world_id: Option<IncarnationId>,
    entered: Option<Instant>,
    pub(super) region: RingTable,
    pub(super) world: RingTable,
    ours: BTreeMap<Arc<str>, OwnRegionMember>,
    others: BTreeMap<Arc<str>, OtherRegionMember>,
    forgotten: ForgottenMembers,
    early_forgotten: EarlyForgotten,
    losses: Losses,
    /// Whether this node has run for long enough to notice partitions by itself.
    has_own_history: bool,
    /// The members that have announced on their peer link that they leave the cluster, each with
    /// its generation (run number) and the time of the announcement.
    leaving_peers: BTreeMap<Arc<str>, (u64, Instant)>,
    /// The peers to which this node is connected, each with its region; `None` until they are set.
    linked: Option<BTreeMap<Arc<str>, Arc<str>>>,
    /// Regions whose members have tried to reach this node in the cross-region gossip group while
    /// it was not in it.
    contacting_regions: BTreeSet<Arc<str>>,
    region_publisher: StatePublisher,
    world_publisher: StatePublisher,
    role: RepresentativeRole,
    view: Arc<ClusterView>,
    needs_update: bool,
    next: Option<Instant>,
}

/// A member of this node's region.
struct OwnRegionMember {
    member: Member,
    incarnation: u64,
    version: u64,
    heartbeat: u64,
}

/// A member of another region.
struct OtherRegionMember {
    record: MemberRecord,
    by: Arc<str>,
    /// Since when the member has been gone or has left.
    since: Option<Instant>,
}

/// What the gossip task has to do after the cluster view was updated, such as publishing keys or
/// joining the ring between regions.
#[derive(Default, PartialEq, Debug)]
pub(super) struct GossipActions {
    pub(super) region: Vec<GossipKeyChange>,
    pub(super) world: Vec<GossipKeyChange>,
    /// The member incarnations to stop gossiping about, for each gossip group; `None` if they have
    /// not changed.
    pub(super) to_mute: Option<MutedIncarnations>,
    /// Whether this node should be in the cross-region gossip group (the world ring).
    pub(super) in_world: bool,
    /// The addresses of the other members that represent this region in cross-region gossip.
    pub(super) neighbours: Vec<SocketAddr>,
    /// The addresses of the other members that represent this region, but whose heartbeats are
    /// missing in cross-region gossip.
    pub(super) missing_neighbours: Vec<SocketAddr>,
    pub(super) changed: bool,
    pub(super) conflict: Option<IdentityConflict>,
}

#[derive(PartialEq, Debug)]
pub(super) struct MutedIncarnations {
    pub(super) region: BTreeSet<IncarnationId>,
    pub(super) world: BTreeSet<IncarnationId>,
}

/// Why this node cannot keep its current identity in gossip: another run with its name has
/// superseded it, or the cluster has forgotten it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IdentityConflict {
    Superseded { generation: u64, alive: bool },
    Forgotten { generation: u64 },
}

impl ViewBuilder {
    pub(super) fn new(me: Arc<str>, generation: u64, info: MemberInfo) -> Self {
        let mut builder = Self {
            region_id: None,
            world_id: None,
            entered: None,
            region: RingTable::default(),
            world: RingTable::default(),
            ours: BTreeMap::new(),
            others: BTreeMap::new(),
            forgotten: ForgottenMembers::default(),
            early_forgotten: EarlyForgotten::default(),
            losses: Losses::default(),
            has_own_history: false,
            leaving_peers: BTreeMap::new(),
            linked: None,
            contacting_regions: BTreeSet::new(),
            region_publisher: StatePublisher::default(),
            world_publisher: StatePublisher::default(),
            role: RepresentativeRole::default(),
            view: Arc::new(ClusterView {
                version: 0,
                me: Arc::clone(&me),
                region: Arc::clone(&info.region),
                members: BTreeMap::new(),
                regions: BTreeMap::new(),
                rows: BTreeMap::new(),
                losses: RegionLosses::default(),
            }),
            me,
            info,
            needs_update: true,
            next: None,
        };

        let itself = builder.itself(generation);
        builder.ours.insert(Arc::clone(&builder.me), itself);
        builder.view = Arc::new(ClusterView {
            version: 1,
            ..builder.build_view(&OtherRegions::default())
        });

        builder
    }

    pub(super) fn view(&self) -> &Arc<ClusterView> {
        &self.view
    }

    pub(super) fn info(&self) -> &MemberInfo {
        &self.info
    }

    /// Replaces what this node publishes about itself. Its region and address stay, because other
    /// members identify it by them.
    pub(super) fn publish(&mut self, info: MemberInfo) {
        let (region, address) = (Arc::clone(&self.info.region), self.info.address);
        let left = self.info.state == MemberState::Left;
        self.info = MemberInfo {
            region,
            address,
            ..info
        };

        if left {
            self.info.state = MemberState::Left;
        }
        self.needs_update = true;
    }

    pub(super) fn leave(&mut self) {
        self.info.state = MemberState::Left;
        self.needs_update = true;
    }

    pub(super) fn linked(&mut self, linked: BTreeMap<Arc<str>, Arc<str>>) {
        if self.linked.as_ref() != Some(&linked) {
            self.linked = Some(linked);
            self.needs_update = true;
        }
    }

    /// Notes that this node has joined its region's gossip group with this identifier.
    pub(super) fn enters_region(&mut self, id: IncarnationId, now: Instant) {
        self.region.clear();
        self.entered = Some(now);
        self.region_publisher = StatePublisher::default();
        self.region_id = Some(id);
        self.needs_update = true;
    }

    pub(super) fn enters_world(&mut self, id: IncarnationId, now: Instant) {
        self.leaves_world();
        self.world_id = Some(id);
        self.role.entered(now);
    }

    pub(super) fn leaves_world(&mut self) {
        self.world.clear();
        self.world_publisher = StatePublisher::default();
        self.world_id = None;
        self.role.left();
        self.needs_update = true;
    }

    /// Updates this node's view of the cluster and decides what to publish by gossip.
    pub(super) fn step(&mut self, now: Instant) -> GossipActions {
        let changed = self.region.take_changed()
            | self.world.take_changed()
            | std::mem::take(&mut self.needs_update);
        if !changed && self.next.is_some_and(|next| now < next) {
            return self.unchanged_actions();
        }

        if let Some(conflict) = self.conflict(now) {
            return GossipActions {
                conflict: Some(conflict),
                ..self.unchanged_actions()
            };
        }

        self.learn_forgotten(now);
        let other_regions = OtherRegions::new(self, now);
        if other_regions.is_settled() {
            self.role.settle();
        }

        self.drop_forged_leaves(now);
        self.update_own_region(&other_regions, now);
        self.update_other_regions(&other_regions, now);

        let view = self.build_view(&other_regions);
        let changed = view != *self.view;
        if changed {
            self.view = Arc::new(ClusterView {
                version: view.version + 1,
                ..view
            });
        }

        let (in_world, rank) = self.decide_role(&other_regions, now);
        let (region, world) = self.key_changes(rank, &other_regions, now);
        self.next = Some(
            now + if self.is_busy() {
                Duration::from_millis(250)
            } else {
                Duration::from_secs(2)
            },
        );

        let to_mute = Some(MutedIncarnations {
            region: self.to_mute(&self.region, now),
            world: self.to_mute(&self.world, now),
        });

        GossipActions {
            region,
            world,
            to_mute,
            in_world,
            changed,
            ..self.unchanged_actions()
        }
    }

    /// Returns a conflict if another process uses this node's name, or if an operator has removed
    /// this node from the cluster.
    fn conflict(&self, now: Instant) -> Option<IdentityConflict> {
        for (table, own) in [
            (&self.region, &self.region_id),
            (&self.world, &self.world_id),
        ] {
            let Some(own) = own else { continue };
            for (id, status) in table.incarnations_of(&self.me).filter(|(id, _)| *id > own) {
                let generation = id.incarnation >> ENTRY_COUNT_BITS;
                if status.live || now.saturating_duration_since(status.first) >= NAMED_FOR {
                    return Some(IdentityConflict::Superseded {
                        generation,
                        alive: status.live,
                    });
                }
            }
        }

        let generation = self.generation();
        let forgotten_in = |has_current_row: &PublishedState| {
            let by_name = has_current_row.forgotten.get(&self.me).copied();
            by_name
                .max(
                    has_current_row
                        .forgotten_regions
                        .get(&self.info.region)
                        .copied(),
                )
                .filter(|forgotten| *forgotten >= generation)
        };

        let others = self
            .region
            .iter()
            .chain(self.world.iter())
            .filter(|(id, _)| id.name != self.me);

        others
            .filter_map(|(_, status)| forgotten_in(&status.published))
            .max()
            .map(|generation| IdentityConflict::Forgotten { generation })
    }

    fn generation(&self) -> u64 {
        self.region_id.as_ref().map_or_else(
            || self.ours[&self.me].member.generation,
            |id| id.incarnation >> ENTRY_COUNT_BITS,
        )
    }

    /// Builds the view of the cluster from the collected gossip state. It gets the version number
    /// of the current view.
    fn build_view(&self, other_regions: &OtherRegions) -> ClusterView {
        let mut view = ClusterView {
            version: self.view.version,
            me: Arc::clone(&self.me),
            region: Arc::clone(&self.info.region),
            members: BTreeMap::new(),
            regions: BTreeMap::new(),
            rows: BTreeMap::new(),
            losses: self.region_losses(),
        };
        view.members = self
            .ours
            .iter()
            .map(|(name, ours)| (Arc::clone(name), ours.member.clone()))
            .collect();

        for (name, other) in &self.others {
            let record = &other.record;
            let seen = match (record.info.state, other.since) {
                (MemberState::Left, _) => MemberLiveness::Left,
                (_, Some(since)) => MemberLiveness::Gone { since },
                (_, None) => MemberLiveness::Alive,
            };

            let (generation, info) = (
                record.incarnation >> ENTRY_COUNT_BITS,
                Arc::clone(&record.info),
            );
            let by = MemberSource::Representative(Arc::clone(&other.by));
            view.members.insert(
                Arc::clone(name),
                Member {
                    name: Arc::clone(name),
                    generation,
                    info,
                    liveness: seen,
                    source: by,
                },
            );
        }

        let names: BTreeSet<Arc<str>> = view
            .members
            .values()
            .map(|member| Arc::clone(&member.info.region))
            .chain(other_regions.regions())
            .collect();

        for name in names {
            let own = name == view.region;
            let representatives = topology::representatives(&view, &name);
            let health = if own {
                health::region_health(
                    view.for_region(&name)
                        .filter(|member| member.is_alive())
                        .map(|member| &member.info.health),
                )
            } else {
                other_regions.health(&name)
            };

            let is_diskless = if own {
                view.for_region(&name).all(|it| it.info.is_diskless)
            } else {
                other_regions.diskless.contains(&name)
            };

            let (reachable, sees) = (
                own || other_regions.reachable(&name),
                other_regions.hears(&name),
            );
            view.regions.insert(
                name,
                RegionView {
                    reachable,
                    representatives,
                    reachable_regions: sees,
                    health,
                    is_diskless,
                },
            );
        }

        // The last row that a member behind a partition has published dates from before the
        // partition.
        let has_current_row = |ours: &OwnRegionMember| {
            !ours.member.is_alive() || ours.member.source == MemberSource::Direct
        };

        for (name, ours) in self
            .ours
            .iter()
            .filter(|(name, ours)| **name != self.me && has_current_row(ours))
        {
            if let Some(row) = self
                .status_of(ours)
                .and_then(|status| status.published.row.clone())
            {
                view.rows.insert(Arc::clone(name), row);
            }
        }

        let linked = self
            .linked
            .as_ref()
            .map(|linked| linked.keys().cloned().collect());
        let row = VisibilityRow::new(&view, linked.as_ref());
        view.rows.insert(Arc::clone(&self.me), row);
        view
    }

    /// Returns the other members that represent this region in the gossip between regions (the
    /// world ring).
    fn neighbours(&self) -> impl Iterator<Item = &Member> {
        let representatives = self
            .view
            .regions
            .get(&self.info.region)
            .into_iter()
            .flat_map(|region| &region.representatives);
        representatives
            .filter(|name| **name != self.me)
            .filter_map(|name| self.view.members.get(name))
    }

    fn is_in_world(&self, name: &Arc<str>) -> bool {
        self.world
            .incarnations_of(name)
            .any(|(_, status)| status.live)
    }

    /// Returns the instructions for the gossip task when the view of the cluster has not changed.
    fn unchanged_actions(&self) -> GossipActions {
        let neighbours = self
            .neighbours()
            .map(|member| member.info.address)
            .collect();

        let missing_neighbours = self
            .neighbours()
            .filter(|member| !self.is_in_world(&member.name))
            .map(|member| member.info.address)
            .collect();

        GossipActions {
            in_world: self.world_id.is_some(),
            neighbours,
            missing_neighbours,
            ..GossipActions::default()
        }
    }

    fn is_busy(&self) -> bool {
        self.role.is_undecided() || self.region_publisher.waits() || self.world_publisher.waits()
    }
}

#[cfg(test)]
mod tests;
