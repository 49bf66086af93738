//! Connections to other cluster nodes (peers). A link is a long-lived stream that carries gossip,
//! heartbeats, limit messages and replicated records. This module also makes and serves one-off
//! RPCs.
//!
//! There is one link for each peer, whichever side dialed it. [`Peers::serve`] accepts connections.
//! [`Peers::run`] dials targets ([`Peers::set_targets`]) and seeds ([`Peers::dial_seeds`]), and
//! dials again when a link ends. Every task and connection belongs to one of these two futures:
//! dropping them closes everything.
//!
//! These modules contain only logic and never wait: `hello.rs` validates handshakes,
//! `link_table.rs` chooses between two links to one peer, `outbox.rs` queues frames,
//! `receive_limiter.rs` limits what a peer may send, `link_clock.rs` evaluates heartbeats, and
//! `connection_limiter.rs` limits connections without a link. The others do I/O: `dial.rs` and
//! `accept.rs` open and accept connections, `link_session.rs` runs a link from its first frame to
//! its last, `frame_receiver.rs` reads incoming frames, and `link_state.rs` passes outgoing frames
//! to the connection. `exchange.rs` carries large messages on separate connections, and
//! `link_asks.rs` the requests of the side that was dialed.

mod accept;
mod closable_stream;
mod connection_limiter;
mod counters;
mod dial;
mod exchange;
mod frame_receiver;
#[doc(hidden)]
pub mod fuzzing;
mod hello;
mod link;
mod link_asks;
mod link_clock;
mod link_end;
mod link_session;
mod link_state;
mod link_table;
mod outbox;
mod receive_limiter;
#[cfg(test)]
mod tests;

pub use connection_limiter::ConnectionLimits;
pub use counters::{FrameCounters, PeerCounters, RefusalCounters};
pub use dial::{PeerCallError, enrol};
pub use exchange::{Exchange, ExchangeConnection};
use hello::INTRODUCED_MAX;
pub use hello::{LinkRefusal, NAME_MAX, PeerInfo, is_name, refusal};
pub use link_clock::{LinkLiveness, SilenceTimeouts};
pub use link_end::LinkEndReason;
pub use proto::{
    AskReply, AskRequest, EnrolReply, EnrolRequest, Reason, Refusal, Side, Signer,
    frame::{BATCH_MAX, Frame, FrameKind, Ring},
};
pub use receive_limiter::ReceiveRates;

use proto::PROTOCOLS;

use crate::{
    BoxFuture, Listener, World,
    keyring::KeyringFingerprint,
    lock,
    peer_authenticator::{PeerAuthenticator, PeerIdentity},
    replica::OldRevocation,
};
use connection_limiter::ConnectionLimiter;
use link::{CloseReason, Link};
use link_table::LinkTable;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{Semaphore, watch};
use tonic::Status;

/// The maximum number of member addresses from peers' handshakes that are added for dialing between
/// two calls of `dial_seeds`, so that a malicious peer causes no more attempts than this.
const INTRODUCED_HELD_MAX: usize = 16;

/// What this node tells its peers about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalPeer {
    pub cluster: Arc<str>,
    pub node: Arc<str>,
    /// The number of the node's current process. It is higher at each start.
    pub generation: u64,
    pub region: Arc<str>,
    pub zone: Arc<str>,
    /// Where peers reach this node.
    pub address: SocketAddr,
    /// A hash of the shared cluster secrets that this node currently uses.
    pub keyring_fingerprint: KeyringFingerprint,
    /// The fingerprints of the cluster secrets that this node holds but does not use. Peers may use
    /// those secrets during a key rotation.
    pub accepted_fingerprints: Vec<KeyringFingerprint>,
    pub build: Arc<str>,
}

impl LocalPeer {
    fn holds(&self, secrets: KeyringFingerprint) -> bool {
        self.keyring_fingerprint == secrets || self.accepted_fingerprints.contains(&secrets)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DialTarget {
    pub name: Arc<str>,
    pub address: SocketAddr,
}

/// Receives what peers send. Functions that are not async must not wait, because the link reads
/// nothing else meanwhile.
pub trait PeerHandler: Send + Sync + 'static {
    /// Takes gossip, limit messages, records, and the announcement that the peer leaves. The link
    /// handles all other frames itself.
    fn on_frame(&self, from: &PeerInfo, frame: Frame);

    fn on_link_up(&self, peer: &PeerInfo);

    /// Returns the addresses of known members of a region, linked or not, for a peer of that
    /// region.
    fn region_addresses(&self, region: &str) -> Vec<SocketAddr>;

    /// Called when the peer has no link any more. Not called if another link replaces this one.
    fn on_link_down(&self, peer: &PeerInfo, why: &LinkEndReason);

    /// Called when a connection was closed before the peer was identified, because there are too
    /// many connections.
    fn on_overload(&self);

    /// Called when a link was refused, and an operator has to change something before it can be set
    /// up. The dialing side tries again about every ten seconds.
    fn on_link_refused(&self, refused: &LinkRefusal);

    /// Describes the members that this node is in contact with, for the handshake of a link.
    fn side(&self) -> Option<Side> {
        None
    }

    /// Returns the revocation that a peer has to know, for the handshake of a link.
    fn old_revocation(&self) -> Option<OldRevocation> {
        None
    }

    /// Refuses a link if this node's state is too old for the peer, which has named this
    /// revocation.
    fn check_state(&self, _peer: &str, _theirs: Option<OldRevocation>) -> Result<(), Refusal> {
        Ok(())
    }

    fn ask(&self, from: &PeerIdentity, ask: AskRequest) -> BoxFuture<'_, AskReply>;

    /// Handles an exchange (a bidirectional stream for large messages) that a peer has opened. The
    /// exchange ends with the future.
    fn exchange(&self, _from: &PeerIdentity, _exchange: Exchange) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Answers a request for a node certificate. `from` is the member that forwards the request or
    /// renews its own certificate; `None` if the node has no certificate yet.
    fn enrol(
        &self,
        from: Option<&PeerIdentity>,
        request: EnrolRequest,
    ) -> BoxFuture<'_, Result<EnrolReply, Refusal>>;
}

/// The timeouts and limits of links and connections to peers.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// The time limit from the first byte of a connection until both sides have sent their hello.
    pub handshake: Duration,
    pub beat: Duration,
    pub silence_timeouts: SilenceTimeouts,
    /// How long a replaced or refused link may still transmit its last frames.
    pub linger: Duration,
    /// How long a link that this node has dialed stays open after its peer is removed from the
    /// peers to keep links to.
    pub unwanted_link_timeout: Duration,
    /// How long a peer's connection may stay open without carrying a link, the long-lived stream
    /// between two nodes.
    pub unlinked_connection_timeout: Duration,
    pub ask: Duration,
    pub rates: ReceiveRates,
    pub connection_limits: ConnectionLimits,
    pub links_max: usize,
    pub asks_max: usize,
    pub enrolments_max: usize,
}

impl Default for PeerOptions {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(5),
            beat: Duration::from_millis(250),
            silence_timeouts: SilenceTimeouts {
                silent: Duration::from_secs(1),
                dead: Duration::from_secs(5),
            },
            linger: Duration::from_secs(1),
            unwanted_link_timeout: Duration::from_secs(30),
            unlinked_connection_timeout: Duration::from_secs(20),
            ask: Duration::from_secs(5),
            rates: ReceiveRates {
                frames: 2_000,
                bytes: 8 << 20,
            },
            connection_limits: ConnectionLimits {
                handshaking: 256,
                handshaking_per_address: 64,
                anonymous: 64,
                anonymous_per_address: 16,
                authenticated_per_node: 8,
            },
            links_max: 1_024,
            asks_max: 64,
            enrolments_max: 16,
        }
    }
}

impl PeerOptions {
    /// Extends the time that peers have to answer a request, and the time that they may be silent,
    /// by `extra`.
    pub fn with_extra_time(mut self, extra: Duration) -> Self {
        self.ask += extra;
        self.silence_timeouts.silent += extra;
        self.silence_timeouts.dead += extra;
        self
    }
}

/// The status of a link to a peer node, for operators: its age, round-trip time, clock offset and
/// traffic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkStatus {
    pub peer: Arc<PeerInfo>,
    pub dialed_by_us: bool,
    /// The time since the link was set up.
    pub age: Duration,
    /// The time since the last frame was received.
    pub silence: Duration,
    pub liveness: LinkLiveness,
    pub round_trip: Option<Duration>,
    /// The offset of the peer's wall clock, in microseconds; positive if it is ahead of this
    /// node's.
    pub offset_micros: Option<i64>,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub frames_in: u64,
    pub frames_out: u64,
}

/// The status of a peer or a seed address that this node has dialed without getting a link, for
/// operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedLink {
    /// The name of the node that is dialed; `None` for a seed.
    pub node: Option<Arc<str>>,
    pub address: SocketAddr,
    /// For how long dialing has been failing.
    pub since: Duration,
    pub attempts: u32,
    /// Why the last attempt to dial failed.
    pub why: String,
    /// The reason of the refusal, if either side refused the link.
    pub refused: Option<Reason>,
}

/// The oldest and the newest protocol that this build supports.
pub fn protocols() -> (u16, u16) {
    let number = |protocol: &u32| u16::try_from(*protocol).unwrap_or(u16::MAX);
    (number(PROTOCOLS.start()), number(PROTOCOLS.end()))
}

/// A handle to this node's links (long-lived streams) to the other nodes of the cluster. Clones
/// share the links.
#[derive(Clone)]
pub struct Peers(Arc<PeersInner>);

struct PeersInner {
    world: Arc<dyn World>,
    authenticator: Arc<dyn PeerAuthenticator>,
    me: Mutex<Arc<LocalPeer>>,
    handler: Arc<dyn PeerHandler>,
    options: PeerOptions,
    counts: PeerCounters,
    table: Mutex<LinkTable<Arc<Link>>>,
    /// A counter that is incremented whenever the table of links changes.
    changes: watch::Sender<u64>,
    wanted: watch::Sender<WantedLinks>,
    /// The failed connection attempts for each wanted peer or seed address to which there is no
    /// link.
    failures: Mutex<BTreeMap<dial::DialGoal, dial::DialFailure>>,
    /// The node that has last answered at each seed address. A load balancer's address is not that
    /// of the node.
    seed_nodes: Mutex<BTreeMap<SocketAddr, Arc<str>>>,
    connection_limiter: Mutex<ConnectionLimiter>,
    asks: Semaphore,
    enrolments: Semaphore,
    dials: AtomicU64,
    /// Numbers the requests that are sent as frames.
    link_asks: AtomicU64,
    /// Locked while the handler is told about links, so that it learns of them in the right order.
    notifying: Mutex<()>,
}

#[derive(Clone, Debug, Default)]
struct WantedLinks {
    targets: BTreeMap<Arc<str>, SocketAddr>,
    seeds: BTreeSet<SocketAddr>,
    /// The addresses of members of this region that a peer of another region has announced. They
    /// are dialed like seed addresses. The next call of `dial_seeds` moves them to the seeds, and
    /// the call after that drops them.
    introduced: BTreeSet<SocketAddr>,
    /// Counts the calls of [`Peers::dial_seeds`]. Each call dials every seed once more.
    round: u64,
    /// Counts the calls of [`Peers::dial_again`].
    retries: u64,
}

impl Peers {
    pub fn new(
        world: Arc<dyn World>,
        authenticator: Arc<dyn PeerAuthenticator>,
        me: LocalPeer,
        handler: Arc<dyn PeerHandler>,
        options: PeerOptions,
    ) -> Self {
        Self(Arc::new(PeersInner {
            world,
            authenticator,
            table: Mutex::new(LinkTable::new(Arc::clone(&me.node), options.links_max)),
            me: Mutex::new(Arc::new(me)),
            handler,
            counts: PeerCounters::default(),
            changes: watch::Sender::new(0),
            wanted: watch::Sender::new(WantedLinks::default()),
            failures: Mutex::new(BTreeMap::new()),
            seed_nodes: Mutex::default(),
            connection_limiter: Mutex::new(ConnectionLimiter::new(options.connection_limits)),
            asks: Semaphore::new(options.asks_max),
            enrolments: Semaphore::new(options.enrolments_max),
            dials: AtomicU64::new(0),
            link_asks: AtomicU64::new(0),
            notifying: Mutex::new(()),
            options,
        }))
    }

    /// Accepts connections from peers, and never returns.
    pub async fn serve(&self, listener: Box<dyn Listener>) {
        accept::serve(&self.0, listener).await;
    }

    /// Dials the wanted peers and the seed addresses, and dials again when a link ends. Never
    /// returns.
    pub async fn run(&self) {
        dial::run(&self.0).await;
    }

    /// Sets the peers to which this node keeps links. A dialed link to any other peer is closed
    /// after a while. Links dialed by peers are not affected.
    pub fn set_targets(&self, targets: Vec<DialTarget>) {
        let us = &self.me().node;
        let targets = targets
            .into_iter()
            .filter(|target| target.name != *us)
            .map(|target| (target.name, target.address))
            .collect();

        self.0.wanted.send_if_modified(|wanted| {
            let changed = wanted.targets != targets;
            wanted.targets = targets;
            changed
        });
    }

    /// Dials each seed until it has been linked once. Dials all of them again when no link is left,
    /// and on each further call. It should be called now and then with seeds that are not among the
    /// members: this reconnects two parts of a cluster that have forgotten each other.
    pub fn dial_seeds(&self, seeds: Vec<SocketAddr>) {
        self.0.wanted.send_modify(|wanted| {
            wanted.seeds = seeds
                .into_iter()
                .chain(std::mem::take(&mut wanted.introduced))
                .collect();
            wanted.round += 1;
        });
    }

    /// Changes what this node tells its peers about itself. Links stay open, unless they were set
    /// up with secrets that this node no longer holds: these peers have to introduce themselves
    /// again. The name must not change.
    pub fn set_local_peer(&self, me: LocalPeer) {
        let me = Arc::new(me);
        *lock(&self.0.me) = Arc::clone(&me);
        for link in self.0.table().iter().filter(|link| !me.holds(link.secrets)) {
            link.close(CloseReason::Unwanted);
        }
    }

    /// As [`Peers::set_local_peer`], but all links stay open, because the peers get the new secrets
    /// over them.
    pub fn update_local_peer(&self, me: LocalPeer) {
        *lock(&self.0.me) = Arc::new(me);
    }

    /// Ends the pauses after failed attempts to dial.
    pub fn dial_again(&self) {
        self.0.wanted.send_modify(|wanted| wanted.retries += 1);
    }

    pub fn me(&self) -> Arc<LocalPeer> {
        self.0.me()
    }

    /// Queues a frame for the peer with this address. Returns `false` if there is no link or no
    /// room, or if the frame is gossip and the peer is silent. Never waits.
    pub fn send_to_address(&self, to: SocketAddr, frame: Frame) -> bool {
        let link = self.0.table().at(to, |link| self.0.silent(link)).cloned();
        link.is_some_and(|link| self.0.give(&link, frame))
    }

    /// Queues a frame for the peer with this name. Otherwise like [`Peers::send_to_address`].
    pub fn send_to_node(&self, node: &str, frame: Frame) -> bool {
        let link = self.0.table().get(node).cloned();
        link.is_some_and(|link| self.0.give(&link, frame))
    }

    /// Tells all peers that this node leaves the cluster. Needs a moment before [`Peers::run`] and
    /// [`Peers::serve`] are dropped.
    pub fn leave(&self) {
        for link in self.0.table().iter() {
            link.send(Frame::Leave, &self.0.counts);
        }
    }

    /// Sends a request to a peer on the connection of its link. Without a link, or if a peer with
    /// protocol 1 dialed it, opens a new one.
    pub async fn ask(&self, to: &str, ask: AskRequest) -> Result<AskReply, PeerCallError> {
        dial::ask(&self.0, to, ask).await
    }

    /// Sends a request to the node at an address, on a new connection. Returns its name with the
    /// reply.
    pub async fn ask_at(
        &self,
        address: SocketAddr,
        ask: AskRequest,
    ) -> Result<(Arc<str>, AskReply), PeerCallError> {
        dial::ask_at(&self.0, address, ask).await
    }

    /// Opens a separate connection to a linked peer for exchanges (bidirectional streams for large
    /// messages). The peer closes it after `unlinked_connection_timeout` without a new exchange.
    pub async fn connect_for_exchanges(
        &self,
        to: &str,
    ) -> Result<ExchangeConnection, PeerCallError> {
        dial::connect_for_exchanges(&self.0, to).await
    }

    /// Forwards a request for a certificate to a peer, or asks the peer to renew this node's own.
    pub async fn enrol(
        &self,
        to: &str,
        request: EnrolRequest,
    ) -> Result<EnrolReply, PeerCallError> {
        dial::pass_on(&self.0, to, request).await
    }

    /// Returns the status of every link, sorted by the peer's name.
    pub fn links(&self) -> Vec<LinkStatus> {
        let now = self.0.world.now();
        self.0
            .table()
            .iter()
            .map(|link| link.status(now, &self.0.options.silence_timeouts))
            .collect()
    }

    /// Returns what a linked peer has said about itself.
    pub fn linked_peer(&self, node: &str) -> Option<Arc<PeerInfo>> {
        self.0.table().get(node).map(|link| Arc::clone(&link.peer))
    }

    /// Returns the node that has been reached at a seed address, which may be this one.
    pub fn node_at(&self, seed: SocketAddr) -> Option<Arc<str>> {
        let linked = self
            .0
            .table()
            .at(seed, |link| self.0.silent(link))
            .map(|link| Arc::clone(&link.peer.node));
        linked.or_else(|| lock(&self.0.seed_nodes).get(&seed).cloned())
    }

    /// Returns the wanted peers and the seed addresses that this node has dialed without success.
    pub fn failed_links(&self) -> Vec<FailedLink> {
        dial::failed_links(&self.0)
    }

    /// Whether there is a link to the peer on which a frame was received recently.
    pub fn is_peer_alive(&self, node: &str) -> bool {
        self.0
            .table()
            .get(node)
            .is_some_and(|link| !self.0.silent(link))
    }

    /// Returns a receiver that is notified whenever a link is set up or ends.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    pub fn counts(&self) -> &PeerCounters {
        &self.0.counts
    }
}

impl PeersInner {
    fn me(&self) -> Arc<LocalPeer> {
        Arc::clone(&lock(&self.me))
    }

    fn table(&self) -> MutexGuard<'_, LinkTable<Arc<Link>>> {
        lock(&self.table)
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<dial::DialGoal, dial::DialFailure>> {
        lock(&self.failures)
    }

    fn connection_limiter(&self) -> MutexGuard<'_, ConnectionLimiter> {
        lock(&self.connection_limiter)
    }

    fn notifying(&self) -> MutexGuard<'_, ()> {
        lock(&self.notifying)
    }

    /// Queues a frame on a link, and returns whether it was accepted. A silent peer gets no gossip.
    /// If only one direction is interrupted, the peer would otherwise consider this node alive
    /// until the link is closed, and only then begin to notice its absence.
    fn give(&self, link: &Link, frame: Frame) -> bool {
        let is_withheld = matches!(frame, Frame::Gossip { .. }) && self.silent(link);
        !is_withheld && link.send(frame, &self.counts)
    }

    fn greeting(&self, them: &str, dial: u64) -> proto::Hello {
        let old_revocation = self
            .handler
            .old_revocation()
            .map(OldRevocation::to_bytes)
            .unwrap_or_default();
        proto::Hello {
            side: self.handler.side(),
            old_revocation,
            ..hello::greeting(&self.me(), them, dial)
        }
    }

    /// Has the handler answer a peer's request, within the limits on their number and time.
    async fn answer(&self, from: &PeerIdentity, request: AskRequest) -> Result<AskReply, Status> {
        let _permit = self
            .asks
            .try_acquire()
            .map_err(|_| Status::unavailable("too many concurrent requests"))?;
        let reply = tokio::time::timeout(self.options.ask, self.handler.ask(from, request)).await;
        reply.map_err(|_| Status::deadline_exceeded("timed out waiting for a response"))
    }

    fn silent(&self, link: &Link) -> bool {
        link.liveness(self.world.now(), &self.options.silence_timeouts) != LinkLiveness::Alive
    }

    /// Returns the addresses of some known members of the peer's region, for the peer to dial. The
    /// peer might know none of them, and this node might not take part in the gossip that would
    /// tell that region about the peer.
    fn introductions(&self, to: &PeerInfo) -> Vec<SocketAddr> {
        if to.region == self.me().region {
            return Vec::new();
        }

        let mut known: BTreeSet<SocketAddr> = self
            .handler
            .region_addresses(&to.region)
            .into_iter()
            .collect();

        let table = self.table();
        let links = table.iter().filter(|link| {
            link.peer.region == to.region && link.peer.node != to.node && !self.silent(link)
        });
        known.extend(links.map(|link| link.peer.address));
        drop(table);
        known.remove(&to.address);

        // Starts at a random member, so that the first ones of a region do not get all connections.
        let first = usize::try_from(self.world.random_u64() % known.len().max(1) as u64)
            .unwrap_or_default();
        known
            .iter()
            .cycle()
            .skip(first)
            .take(INTRODUCED_MAX.min(known.len()))
            .copied()
            .collect()
    }

    fn introduced(&self, members: Vec<SocketAddr>) {
        self.wanted.send_if_modified(|wanted| {
            let before = wanted.introduced.len();
            let room = INTRODUCED_HELD_MAX.saturating_sub(before);
            let new = members
                .into_iter()
                .filter(|address| !wanted.seeds.contains(address))
                .take(room);
            wanted.introduced.extend(new.collect::<Vec<_>>());
            wanted.introduced.len() != before
        });
    }

    fn changed(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Counts a refused link and reports it to the handler, whichever side refused.
    fn refused(&self, refused: &LinkRefusal) {
        let counts = if refused.by_us {
            &self.counts.refused
        } else {
            &self.counts.refused_to_us
        };
        counts.add(refused.reason);

        // Two links were dialed at the same time, or a node is among its own seeds. Nothing has to
        // be changed.
        if !matches!(refused.reason, Reason::Duplicate | Reason::Itself) {
            self.handler.on_link_refused(refused);
        }
    }

    fn dial_number(&self) -> u64 {
        self.dials.fetch_add(1, Relaxed) + 1
    }
}
