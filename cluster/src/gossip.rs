//! Cluster membership by gossip: which nodes are in the cluster, and what each publishes about
//! itself.
//!
//! Gossip has two levels, whatever the size of the cluster. A gossip group is called a ring. The
//! members of a region gossip with each other in their region ring. A few members of each region,
//! its representatives, also gossip in the world ring: they publish the state of their region's
//! members there, and relay into their own region what they learn about other regions. Both rings
//! use the chitchat library, which spreads small key-value pairs, each written by the member that
//! it describes, and detects failures by heartbeats. Gossip travels on peer links, so every sender
//! is authenticated.
//!
//! `ring.rs` runs chitchat. `gossip_validator.rs` packs outgoing messages and checks incoming ones.
//! `ring_table.rs` holds the member state received in one ring. `view_builder.rs` builds the
//! [`ClusterView`] from the tables of both rings and decides what to publish. `gossip_validator.rs`
//! also describes what a malicious member could still do.

mod chitchat_format;
mod delta;
mod forced_leaves;
#[doc(hidden)]
pub mod fuzzing;
mod gossip_budget;
mod gossip_validator;
mod member_record;
mod packing;
mod published_state;
mod record_relay;
mod ring;
mod ring_table;
mod roster;
mod view_builder;

use crate::{
    World, lock,
    member::{ClusterView, ForgetScope, MemberInfo, MemberState},
};
use bytes::Bytes;
use chitchat_format::IncarnationId;
use gossip_budget::GossipBudget;
pub use gossip_validator::GossipRejections;
use ring::OpenRing;
use std::{
    collections::BTreeMap,
    future::pending,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};
use view_builder::{ENTRY_COUNT_BITS, IdentityConflict, ViewBuilder};

/// How often a node starts a gossip exchange with some members of each ring. This is also about the
/// mean time between two heartbeats, and a silent member is noticed after about eight times that.
pub const INTERVAL: Duration = Duration::from_millis(500);

/// How often this node's view of the cluster's members is updated from the state of chitchat, the
/// gossip library.
const LOOK: Duration = Duration::from_millis(250);

/// The members of the cluster, and what this node publishes about itself.
pub trait Membership: Send + Sync + 'static {
    fn view(&self) -> Arc<ClusterView>;

    /// Returns a channel that receives the version of this node's view of the cluster's members
    /// whenever the view changes.
    fn changed(&self) -> watch::Receiver<u64>;

    /// Replaces what this node publishes about itself by gossip. Its region and address cannot be
    /// changed, and keep their initial values.
    fn publish(&self, info: MemberInfo);

    /// Announces that this node is leaving the cluster, so that other nodes do not treat it as
    /// failed. The announcement reaches all of them within two or three gossip intervals.
    fn leave(&self);

    /// Tells all nodes to remove a dead member or region from their member lists. Returns `false`
    /// if the name is unknown, or if it is this node or its region. A removed member that is still
    /// alive rejoins with a new generation (the number of its run).
    fn forget(&self, scope: &ForgetScope) -> bool;
}

/// One of the two gossip groups (rings): the members of a region, or the representatives of all
/// regions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RingScope {
    Region,
    World,
}

/// The identity under which this node takes part in gossip.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GossipIdentity {
    pub cluster: Arc<str>,
    pub node: Arc<str>,
    /// The number of this run of the node. It is higher than that of any previous process with the
    /// same node name.
    pub generation: u64,
}

/// The authenticated peer that has sent a gossip message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GossipSender {
    pub node: Arc<str>,
    pub region: Arc<str>,
    /// The address that the sending peer announced when its link to this node was set up.
    pub address: SocketAddr,
}

/// The destination of a gossip message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum GossipDestination {
    /// The message goes to the member with this address.
    Member(SocketAddr),
    /// A random linked peer: of this region for [`RingScope::Region`], of any other region for
    /// [`RingScope::World`].
    Anyone,
}

/// Sends gossip to peers.
pub trait GossipTransport: Send + Sync + 'static {
    /// Sends a gossip message if that is possible at once. Never waits, and may drop the message:
    /// the next one repeats its content.
    fn send(&self, to: GossipDestination, ring: RingScope, bytes: Bytes);
}

/// Counters of gossip messages and bytes since the start of the node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct GossipTraffic {
    pub sent_messages: u64,
    pub sent_bytes: u64,
    pub received_messages: u64,
    pub received_bytes: u64,
    /// Gossip replies that were not sent, because this node had used up its bandwidth budget for
    /// gossip.
    pub postponed: u64,
    /// Gossip messages that were dropped because they arrived faster than they could be read.
    pub dropped: u64,
    /// Messages for this region's gossip group that were dropped because they came from members of
    /// other regions.
    pub wrong_region: u64,
    /// Messages that were dropped because they are for a gossip group (ring) that this node is not
    /// in.
    pub not_in_ring: u64,
}

/// The reason why [`Gossip::run`] returned. `run` may be called again, whatever the reason is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GossipEndReason {
    /// chitchat, the gossip library, stopped or panicked. Calling `Gossip::run` again is enough to
    /// recover.
    Stopped(String),
    /// A peer's gossip contained a later state of this node than the node has published. Calling
    /// `Gossip::run` again gives the node a new gossip identity (incarnation), about which no
    /// forged state exists.
    Forged,
    /// Another process with this node's name has a later generation (run number). If that process
    /// is not alive, the wall clock has been set back, and [`Gossip::raise_generation`] with a
    /// higher generation solves that. If it is alive, two processes use the same name.
    Superseded { generation: u64, alive: bool },
    /// An operator has removed this node from the cluster although it is alive. The removal covers
    /// its runs up to the number `generation`, so it can join again after
    /// [`Gossip::raise_generation`].
    Forgotten { generation: u64 },
}

/// Runs the gossip protocol for one node, and maintains the node's view of the cluster's members.
pub struct Gossip {
    world: Arc<dyn World>,
    transport: Arc<dyn GossipTransport>,
    me: GossipIdentity,
    address: SocketAddr,
    region: Arc<str>,
    generation: AtomicU64,
    /// How many times this process has joined a gossip group (ring).
    turn: AtomicU64,
    view_builder: Mutex<ViewBuilder>,
    changed: watch::Sender<u64>,
    wake: Notify,
    region_ring: Mutex<Option<Arc<ring::RingChannel>>>,
    world_ring: Mutex<Option<Arc<ring::RingChannel>>>,
    traffic: Arc<ring::GossipCounters>,
    budget: Arc<Mutex<GossipBudget>>,
}

impl Gossip {
    pub fn new(
        world: Arc<dyn World>,
        transport: Arc<dyn GossipTransport>,
        me: GossipIdentity,
        info: MemberInfo,
    ) -> Self {
        let address = info.address;
        let region = Arc::clone(&info.region);
        let view_builder = ViewBuilder::new(Arc::clone(&me.node), me.generation, info);
        let budget = Arc::new(Mutex::new(GossipBudget::new(world.now())));
        Self {
            world,
            transport,
            address,
            region,
            generation: AtomicU64::new(me.generation),
            turn: AtomicU64::new(0),
            changed: watch::Sender::new(view_builder.view().version),
            view_builder: Mutex::new(view_builder),
            wake: Notify::new(),
            region_ring: Mutex::new(None),
            world_ring: Mutex::new(None),
            traffic: Arc::default(),
            budget,
            me,
        }
    }

    /// Gossips until a problem occurs. This node's view of the cluster and the state that it
    /// publishes are kept for the next call.
    pub async fn run(&self) -> GossipEndReason {
        let mut rings = match OpenRings::open(self).await {
            Ok(rings) => rings,
            Err(why) => return GossipEndReason::Stopped(why),
        };

        loop {
            let now = self.world.now();
            rings.look(self).await;
            let (step, version) = {
                let mut view_builder = lock(&self.view_builder);
                (view_builder.step(now), view_builder.view().version)
            };

            if let Some(conflict) = step.conflict {
                return match conflict {
                    IdentityConflict::Superseded { generation, alive } => {
                        GossipEndReason::Superseded { generation, alive }
                    }
                    IdentityConflict::Forgotten { generation } => {
                        GossipEndReason::Forgotten { generation }
                    }
                };
            }

            if step.changed {
                self.changed.send_replace(version);
            }
            if let Err(why) = rings.follow(self, step).await {
                return GossipEndReason::Stopped(why);
            }
            if rings.are_forged() {
                return GossipEndReason::Forged;
            }

            tokio::select! {
                biased;
                why = rings.ended() => return GossipEndReason::Stopped(why),
                () = self.wake.notified() => {}
                () = sleep(LOOK) => {}
            }
        }
    }

    /// Queues a gossip message from a peer for its gossip group (`ring`), or drops it if that is
    /// not possible. Never waits.
    pub fn receive(&self, from: &GossipSender, ring: RingScope, bytes: Bytes) {
        self.traffic.received(bytes.len());
        if ring == RingScope::Region && from.region != self.region {
            self.traffic.foreign();
            return;
        }

        let channel = match ring {
            RingScope::Region => &self.region_ring,
            RingScope::World => &self.world_ring,
        };

        if let Some(channel) = &*lock(channel) {
            channel.put(from.address, bytes);
            return;
        }

        self.traffic.idle();
        if ring == RingScope::World
            && from.region != self.region
            && lock(&self.view_builder).record_contact(&from.region)
        {
            self.wake.notify_one();
        }
    }

    /// Notes that a peer has announced on its link that it leaves. This is faster than gossip.
    pub fn peer_left(&self, node: &Arc<str>, generation: u64) {
        lock(&self.view_builder).peer_left(node, generation, self.world.now());
        self.wake.notify_one();
    }

    /// Sets the peers to which this node has links, with their regions. Must be called whenever
    /// they change. They are published in this node's report of which members it sees. A link into
    /// a region from which no gossip arrives also makes this node connect the two regions by
    /// gossip.
    pub fn set_linked_peers(&self, peers: BTreeMap<Arc<str>, Arc<str>>) {
        lock(&self.view_builder).linked(peers);
        self.wake.notify_one();
    }

    /// Like [`Membership::forget`], but for a member or region that is not in this node's view of
    /// the cluster. The removal covers all runs whose generation (run number) is at most
    /// `generation`.
    pub fn forget_unseen(&self, scope: &ForgetScope, generation: u64) {
        lock(&self.view_builder).forget_up_to(scope, generation, self.world.now());
        self.wake.notify_one();
    }

    /// Whether an operator, on any node, has removed this run (`generation`) of a member from the
    /// cluster, by its name or with its region.
    pub fn is_forgotten(&self, name: &str, region: &str, generation: u64) -> bool {
        lock(&self.view_builder).is_forgotten(name, region, generation)
    }

    /// Raises this node's generation, the number that identifies its run in gossip, from the next
    /// call of [`run`](Self::run) on. A lower value is ignored.
    pub fn raise_generation(&self, generation: u64) {
        self.generation.fetch_max(generation, Relaxed);
    }

    pub fn traffic(&self) -> GossipTraffic {
        self.traffic.read()
    }

    /// Returns the counts of incoming gossip that failed validation since this node last joined its
    /// gossip groups.
    pub fn rejections(&self) -> GossipRejections {
        let mut refused = GossipRejections::default();
        for channel in [&self.region_ring, &self.world_ring] {
            if let Some(channel) = &*lock(channel) {
                refused += channel.refused();
            }
        }

        refused
    }

    /// Creates a new identifier (incarnation) for this node, under which it joins a gossip group.
    fn id(&self) -> IncarnationId {
        let turn = self.turn.fetch_add(1, Relaxed) & ((1 << ENTRY_COUNT_BITS) - 1);
        let incarnation = self.generation.load(Relaxed) << ENTRY_COUNT_BITS | turn;
        IncarnationId {
            name: Arc::clone(&self.me.node),
            incarnation,
            address: self.address,
        }
    }

    async fn open(&self, ring: RingScope, id: &IncarnationId) -> Result<OpenRing, String> {
        let cluster = &self.me.cluster;
        let name = match ring {
            RingScope::Region => format!("{cluster}/{}", self.region),
            RingScope::World => format!("{cluster}//world"),
        };

        let context = ring::RingContext {
            world: Arc::clone(&self.world),
            transport: Arc::clone(&self.transport),
            counters: Arc::clone(&self.traffic),
            budget: Arc::clone(&self.budget),
        };
        let opened = OpenRing::open(ring, name, id, context).await?;
        *lock(self.channel(ring)) = Some(Arc::clone(opened.channel()));

        Ok(opened)
    }

    fn channel(&self, ring: RingScope) -> &Mutex<Option<Arc<ring::RingChannel>>> {
        match ring {
            RingScope::Region => &self.region_ring,
            RingScope::World => &self.world_ring,
        }
    }
}

impl Membership for Gossip {
    fn view(&self) -> Arc<ClusterView> {
        Arc::clone(lock(&self.view_builder).view())
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn publish(&self, info: MemberInfo) {
        lock(&self.view_builder).publish(info);
        self.wake.notify_one();
    }

    fn leave(&self) {
        lock(&self.view_builder).leave();
        self.wake.notify_one();
    }

    fn forget(&self, scope: &ForgetScope) -> bool {
        let known = lock(&self.view_builder).forget(scope, self.world.now());
        self.wake.notify_one();
        known
    }
}

/// The gossip groups (rings) that this node has joined in one run of its gossip. They are closed on
/// drop.
struct OpenRings<'a> {
    gossip: &'a Gossip,
    region: OpenRing,
    world: Option<OpenRing>,
    left: bool,
}

impl<'a> OpenRings<'a> {
    async fn open(gossip: &'a Gossip) -> Result<Self, String> {
        let id = gossip.id();
        let region = gossip.open(RingScope::Region, &id).await?;
        let mut view_builder = lock(&gossip.view_builder);
        view_builder.leaves_world();
        view_builder.enters_region(id, gossip.world.now());

        Ok(Self {
            gossip,
            region,
            world: None,
            left: false,
        })
    }

    /// Updates the member table of each gossip group from the state of chitchat, the gossip
    /// library.
    async fn look(&self, gossip: &Gossip) {
        let now = gossip.world.now();
        self.region
            .look(
                &gossip.view_builder,
                |view_builder| &mut view_builder.region,
                now,
            )
            .await;

        if let Some(world) = &self.world {
            world
                .look(
                    &gossip.view_builder,
                    |view_builder| &mut view_builder.world,
                    now,
                )
                .await;
        }
    }

    async fn follow(
        &mut self,
        gossip: &Gossip,
        step: view_builder::GossipActions,
    ) -> Result<(), String> {
        let leaves = lock(&gossip.view_builder).info().state == MemberState::Left;

        // The announcement that this node leaves does not wait for the next interval.
        let hurry = leaves && !std::mem::replace(&mut self.left, leaves);
        self.region.write(&step.region, hurry).await;
        if let Some(world) = &self.world {
            world.write(&step.world, hurry).await;
            world.set_neighbours(step.neighbours);
            world.contact_one_of(&step.missing_neighbours);
        }

        if let Some(view_builder::MutedIncarnations { region, world }) = step.to_mute {
            self.region.channel().mute(region);
            if let Some(ring) = &self.world {
                ring.channel().mute(world);
            }
        }

        match (&self.world, step.in_world) {
            (None, true) => {
                let id = gossip.id();
                self.world = Some(gossip.open(RingScope::World, &id).await?);
                lock(&gossip.view_builder).enters_world(id, gossip.world.now());
            }
            (Some(_), false) => {
                self.world = None;
                *lock(&gossip.world_ring) = None;
                lock(&gossip.view_builder).leaves_world();
            }
            (Some(_), true) | (None, false) => {}
        }

        Ok(())
    }

    fn are_forged(&self) -> bool {
        self.region.channel().is_forged()
            || self
                .world
                .as_ref()
                .is_some_and(|world| world.channel().is_forged())
    }

    /// Waits until the task of one of the joined gossip groups ends, and returns the reason.
    async fn ended(&mut self) -> String {
        let world = async {
            match &mut self.world {
                Some(world) => world.ended().await,
                None => pending().await,
            }
        };

        tokio::select! {
            biased;
            why = self.region.ended() => why,
            why = world => why,
        }
    }
}

impl Drop for OpenRings<'_> {
    fn drop(&mut self) {
        *lock(&self.gossip.region_ring) = None;
        *lock(&self.gossip.world_ring) = None;
    }
}

#[cfg(test)]
mod tests;
