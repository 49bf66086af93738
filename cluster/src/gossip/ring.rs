//! Runs one gossip group (ring): the task of the chitchat library, and the virtual socket that
//! connects it to peer links.
//!
//! A blocked socket would stall chitchat, so messages that cannot be sent at once are dropped. So
//! are incoming messages that arrive too fast.

use super::{
    GossipDestination, GossipTraffic, GossipTransport, RingScope,
    chitchat_format::IncarnationId,
    gossip_budget::GossipBudget,
    gossip_validator::{GossipRecipient, GossipRejections, GossipValidator, SynDigest},
    ring_table::{ChitchatStatus, HEARD_FOR, RingTable},
    view_builder::{GossipKeyChange, ViewBuilder},
};
use crate::{World, lock};
use bytes::Bytes;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable,
    FailureDetectorConfig, NodeState, Serializable, spawn_chitchat,
    transport::{Socket, Transport},
};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// A placeholder seed address for chitchat, the gossip library. Messages sent to it go to any
/// connected peer. No member has this address.
const ANYONE: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 1);

/// The maximum number of received gossip messages that wait to be read. A node receives about six
/// for each gossip exchange that it starts.
const INBOX_MAX: usize = 256;

/// A member is considered dead after a silence of this many mean heartbeat intervals.
const PHI: f64 = 8.0;

/// The number of heartbeat intervals over which the failure detector computes their mean: few
/// enough to adapt to a new pace within some minutes.
const SAMPLES: usize = 200;

/// The longest heartbeat interval that the failure detector includes in its mean. Longer ones are
/// interruptions, and would delay the detection of the next one.
const PAUSE_MAX: Duration = HEARD_FOR;

/// How long the gossip library keeps a dead member. It mentions the member to peers for the first
/// half of this time. Members that have left on purpose are excluded from gossip much earlier.
const DEAD_FOR: Duration = Duration::from_secs(5 * 60);

/// How long the tombstone of a deleted gossip key is kept and sent to peers.
const TOMBSTONE_FOR: Duration = Duration::from_secs(15 * 60);

/// A gossip Ack of up to this many bytes is sent regardless of the bandwidth budget, so that a
/// node's announcement of leaving is not delayed.
const NEWS_MAX: usize = 1_024;

/// The number of peers that are contacted at once when this node's gossiped state has an urgent
/// change.
const HURRY: usize = 3;

/// What a gossip group (ring) uses from the rest of the node: clock, transport, counters and
/// bandwidth budget.
pub(super) struct RingContext {
    pub(super) world: Arc<dyn World>,
    pub(super) transport: Arc<dyn GossipTransport>,
    pub(super) counters: Arc<GossipCounters>,
    /// The limit on gossip bytes sent, shared by both rings.
    pub(super) budget: Arc<Mutex<GossipBudget>>,
}

/// Passes the messages of one gossip group (ring) between the gossip library and the connections to
/// peers.
pub(super) struct RingChannel {
    ring: RingScope,
    validator: Mutex<GossipValidator>,
    inbox: mpsc::Sender<(SocketAddr, Bytes)>,
    /// The addresses of this region's other members that should be in the cross-region gossip
    /// group. A gossip message without a specific recipient may go to one of them, because the
    /// transport itself only chooses peers of other regions.
    neighbours: Mutex<Vec<SocketAddr>>,
    context: RingContext,
}

impl RingChannel {
    pub(super) fn put(&self, from: SocketAddr, bytes: Bytes) {
        if self.inbox.try_send((from, bytes)).is_err() {
            self.context.counters.dropped();
        }
    }

    pub(super) fn mute(&self, ids: BTreeSet<IncarnationId>) {
        self.validator().roster().mute(ids);
    }

    pub(super) fn is_forged(&self) -> bool {
        self.validator().is_forged()
    }

    pub(super) fn refused(&self) -> GossipRejections {
        self.validator().rejections()
    }

    fn validator(&self) -> MutexGuard<'_, GossipValidator> {
        lock(&self.validator)
    }

    fn budget(&self) -> MutexGuard<'_, GossipBudget> {
        lock(&self.context.budget)
    }

    fn send(&self, to: SocketAddr, message: &ChitchatMessage, asker: Option<&SynDigest>) {
        let now = self.context.world.now();
        let anyone = to == ANYONE;
        let goes = self.budget().allows(self.ring, now);
        let recipient = match asker {
            Some(heard) if !goes && heard.is_of_newcomer() => GossipRecipient::Newcomer(heard),
            Some(heard) => GossipRecipient::Asker(heard),
            None if anyone => GossipRecipient::Anyone,
            None => GossipRecipient::Member(to),
        };

        let Some(bytes) = self
            .validator()
            .pack(&message.serialize_to_vec(), recipient, now)
        else {
            return;
        };

        let is_due = match message {
            ChitchatMessage::Syn { .. } => true,
            ChitchatMessage::Ack { .. } => bytes.len() <= NEWS_MAX,
            ChitchatMessage::SynAck { .. } | ChitchatMessage::BadCluster => {
                matches!(recipient, GossipRecipient::Newcomer(_))
            }
        };

        if !goes && !is_due {
            self.context.counters.postponed();
            return;
        }

        self.budget().spend(self.ring, bytes.len());
        self.context.counters.sent(bytes.len());
        let to = if anyone {
            self.anyone()
        } else {
            GossipDestination::Member(to)
        };
        self.context.transport.send(to, self.ring, bytes.into());
    }

    /// Chooses the destination of a gossip message that may go to any peer. About every second one
    /// goes to another representative of this region, if there are any.
    fn anyone(&self) -> GossipDestination {
        let neighbours = lock(&self.neighbours);
        let random_bits = self.context.world.random_u64() as usize;
        match neighbours.get(random_bits / 2 % neighbours.len().max(1)) {
            Some(neighbour) if random_bits.is_multiple_of(2) => {
                GossipDestination::Member(*neighbour)
            }
            Some(_) | None => GossipDestination::Anyone,
        }
    }

    fn validate(&self, bytes: &[u8]) -> Option<(ChitchatMessage, Option<SynDigest>)> {
        let validated = self.validator().validate(bytes, self.context.world.now())?;
        let message = ChitchatMessage::deserialize(&mut &validated.native[..]);
        Some((
            message.expect("validated messages are in chitchat's format"),
            validated.heard,
        ))
    }
}

/// A gossip group (ring) that this node has joined. Dropping it leaves the ring without an
/// announcement.
pub(super) struct OpenRing {
    handle: ChitchatHandle,
    channel: Arc<RingChannel>,
    ended: Pin<Box<dyn Future<Output = String> + Send + Sync>>,
}

impl OpenRing {
    pub(super) async fn open(
        ring: RingScope,
        name: String,
        id: &IncarnationId,
        context: RingContext,
    ) -> Result<Self, String> {
        let (inbox, messages) = mpsc::channel(INBOX_MAX);
        let validator = Mutex::new(GossipValidator::new(
            name.clone(),
            id.clone(),
            context.world.now(),
        ));

        let channel = Arc::new(RingChannel {
            ring,
            validator,
            inbox,
            neighbours: Mutex::default(),
            context,
        });

        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(Arc::clone(&id.name), id.incarnation, id.address),
            cluster_id: name,
            gossip_interval: super::INTERVAL,
            listen_addr: id.address,
            seed_nodes: vec![ANYONE.to_string()],
            failure_detector_config: FailureDetectorConfig::new(
                PHI,
                SAMPLES,
                PAUSE_MAX,
                super::INTERVAL,
                DEAD_FOR,
            ),
            marked_for_deletion_grace_period: TOMBSTONE_FOR,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };

        let counter = ChitchatTransport {
            channel: Arc::clone(&channel),
            messages: Mutex::new(Some(messages)),
        };
        let handle = spawn_chitchat(config, Vec::new(), &counter)
            .await
            .map_err(|error| error.to_string())?;
        let watcher = handle.termination_watcher();
        let ended = Box::pin(async move {
            match watcher.await {
                Ok(()) => "chitchat stopped".to_owned(),
                Err(error) => error.to_string(),
            }
        });

        Ok(Self {
            handle,
            channel,
            ended,
        })
    }

    pub(super) fn channel(&self) -> &Arc<RingChannel> {
        &self.channel
    }

    pub(super) fn set_neighbours(&self, neighbours: Vec<SocketAddr>) {
        *lock(&self.channel.neighbours) = neighbours;
    }

    /// Starts a gossip exchange with one of these members. The gossip library itself rarely tries
    /// them if it knows many dead members, and those that have left count as dead for minutes.
    pub(super) fn contact_one_of(&self, missing_neighbours: &[SocketAddr]) {
        let first =
            self.channel.context.world.random_u64() as usize % missing_neighbours.len().max(1);
        if let Some(address) = missing_neighbours.get(first) {
            // This fails only if chitchat has ended, which `ended` reports.
            let _ = self.handle.gossip(*address);
        }
    }

    /// Returns when chitchat's task has ended. Must not be called again after that.
    pub(super) async fn ended(&mut self) -> String {
        (&mut self.ended).await
    }

    /// Copies the members' current state in this gossip group from chitchat, the gossip library,
    /// into the member table that `table` selects.
    pub(super) async fn look(
        &self,
        view_builder: &Mutex<ViewBuilder>,
        table: impl FnOnce(&mut ViewBuilder) -> &mut RingTable,
        now: Instant,
    ) {
        let chitchat = self.handle.chitchat();
        let chitchat = chitchat.lock().await;
        let live: std::collections::HashSet<&ChitchatId> = chitchat.live_nodes().collect();
        let mut view_builder = lock(view_builder);
        let table = table(&mut view_builder);
        table.begin_update(now);

        for (id, node) in chitchat.node_states() {
            let standing = ChitchatStatus {
                live: live.contains(id),
                heartbeat: node.heartbeat().into(),
                version: node.max_version(),
                collected: node.last_gc_version(),
            };
            table.update(own_id(id), standing, keys(node), now);
        }

        table.finish_update();
    }

    /// Changes the keys and values that this node publishes by gossip. With `hurry`, some peers are
    /// told at once.
    pub(super) async fn write(&self, writes: &[GossipKeyChange], hurry: bool) {
        if writes.is_empty() && !hurry {
            return;
        }

        let chitchat = self.handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        let own = chitchat.self_node_state();
        for write in writes {
            match write {
                GossipKeyChange::Set(key, value) => own.set(key, value),
                GossipKeyChange::Delete(key) => own.delete(key),
            }
        }

        self.channel.validator().writes(own.max_version());
        if hurry {
            let own = chitchat.self_chitchat_id();
            let mut others: Vec<SocketAddr> = chitchat
                .live_nodes()
                .filter(|id| *id != own)
                .map(|id| id.gossip_advertise_addr)
                .collect();
            others.sort();

            let first = self.channel.context.world.random_u64() as usize % others.len().max(1);
            for address in others
                .iter()
                .cycle()
                .skip(first)
                .take(HURRY.min(others.len()))
            {
                // This fails only if chitchat has ended, which `ended` reports.
                let _ = self.handle.gossip(*address);
            }
        }
    }
}

impl Drop for OpenRing {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

fn own_id(id: &ChitchatId) -> IncarnationId {
    IncarnationId {
        name: Arc::clone(&id.node_id),
        incarnation: id.generation_id,
        address: id.gossip_advertise_addr,
    }
}

fn keys(node: &NodeState) -> impl Iterator<Item = (&str, Option<&str>, u64)> {
    let value = |value: &chitchat::VersionedValue| !value.is_deleted();
    node.key_values_including_deleted()
        .map(move |(key, versioned)| {
            (
                key,
                value(versioned).then_some(&*versioned.value),
                versioned.version,
            )
        })
}

/// Gives chitchat, the gossip library, the one virtual socket through which a gossip group reaches
/// its peers.
struct ChitchatTransport {
    channel: Arc<RingChannel>,
    messages: Mutex<Option<mpsc::Receiver<(SocketAddr, Bytes)>>>,
}

#[async_trait::async_trait]
impl Transport for ChitchatTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let messages = lock(&self.messages).take();
        let messages =
            messages.ok_or_else(|| anyhow::anyhow!("the gossip ring's socket is already open"))?;
        Ok(Box::new(ChitchatSocket {
            channel: Arc::clone(&self.channel),
            messages,
            asker: None,
        }))
    }
}

struct ChitchatSocket {
    channel: Arc<RingChannel>,
    messages: mpsc::Receiver<(SocketAddr, Bytes)>,
    /// The sender and digest of the last gossip request (Syn) that was passed to the chitchat
    /// library, which replies before it reads the next message.
    asker: Option<(SocketAddr, SynDigest)>,
}

#[async_trait::async_trait]
impl Socket for ChitchatSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let answers = matches!(message, ChitchatMessage::SynAck { .. });
        let asker = self.asker.take_if(|(from, _)| answers && *from == to);
        self.channel
            .send(to, &message, asker.as_ref().map(|(_, heard)| heard));
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            let (from, bytes) = self
                .messages
                .recv()
                .await
                .ok_or_else(|| anyhow::anyhow!("the gossip ring is closed"))?;
            if let Some((message, heard)) = self.channel.validate(&bytes) {
                self.asker = heard.map(|heard| (from, heard));
                return Ok((from, message));
            }
        }
    }
}

/// Counts gossip messages, both within the region and between regions.
#[derive(Default)]
pub(super) struct GossipCounters {
    sent_messages: AtomicU64,
    sent_bytes: AtomicU64,
    received_messages: AtomicU64,
    received_bytes: AtomicU64,
    postponed: AtomicU64,
    dropped: AtomicU64,
    foreign: AtomicU64,
    idle: AtomicU64,
}

impl GossipCounters {
    fn sent(&self, bytes: usize) {
        self.sent_messages.fetch_add(1, Relaxed);
        self.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }

    fn postponed(&self) {
        self.postponed.fetch_add(1, Relaxed);
    }

    pub(super) fn received(&self, bytes: usize) {
        self.received_messages.fetch_add(1, Relaxed);
        self.received_bytes.fetch_add(bytes as u64, Relaxed);
    }

    fn dropped(&self) {
        self.dropped.fetch_add(1, Relaxed);
    }

    pub(super) fn foreign(&self) {
        self.foreign.fetch_add(1, Relaxed);
    }

    pub(super) fn idle(&self) {
        self.idle.fetch_add(1, Relaxed);
    }

    pub(super) fn read(&self) -> GossipTraffic {
        GossipTraffic {
            sent_messages: self.sent_messages.load(Relaxed),
            sent_bytes: self.sent_bytes.load(Relaxed),
            received_messages: self.received_messages.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            postponed: self.postponed.load(Relaxed),
            dropped: self.dropped.load(Relaxed),
            wrong_region: self.foreign.load(Relaxed),
            not_in_ring: self.idle.load(Relaxed),
        }
    }
}
