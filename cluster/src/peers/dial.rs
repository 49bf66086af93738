//! Connects to cluster peers and seed addresses for as long as links to them are wanted, and makes
//! one-off RPCs to peers.

use super::{
    AskReply, AskRequest, EnrolReply, EnrolRequest, FailedLink, PeersInner, WantedLinks,
    closable_stream::{ClosableStream, SingleConnector, StreamHandle},
    exchange::ExchangeConnection,
    frame_receiver::FrameReceiver,
    hello::{LinkRefusal, refusal},
    link::CloseReason,
    link_asks,
    link_end::{LinkOutcome, cause},
    link_session::LinkSession,
    link_state::{LinkState, OutgoingFrames},
};
use crate::{
    World,
    backoff::Backoff,
    lock, log,
    peer_authenticator::{PeerAuthenticator, PeerIdentity, is_peer_untrusted},
};
use futures_util::FutureExt;
use proto::{
    PeerClient, Reason, Refusal,
    codec::WireMessage,
    frame::{self, Frame},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fmt,
    io::{self, ErrorKind},
    net::SocketAddr,
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

/// How long this node waits before it first dials a peer whose name sorts before its own, so that
/// the peer can dial first.
const HEAD_START: Duration = Duration::from_millis(300);

/// How often to check for links that are no longer wanted.
const LOOK: Duration = Duration::from_secs(1);

/// The time limit for a node's request for its certificate. The peer that receives the request may
/// have to forward it.
const ENROL: Duration = Duration::from_secs(20);

const HANGS_UP: &str =
    "the peer closed the connection without responding; it is busy or not a cluster node";

const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 1 << 20;

/// The shortest and the longest delay before the next attempt to dial.
const REDIAL_MIN: Duration = Duration::from_millis(100);
const REDIAL_MAX: Duration = Duration::from_secs(10);

/// Why a call to a peer failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerCallError {
    /// There is no link to the peer, and its address is unknown.
    Unknown,
    Failed(String),
    TimedOut,
    Refused(Refusal),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DialGoal {
    Target(Arc<str>),
    Seed(SocketAddr),
}

/// The failed attempts to dial a target or a seed that has no link.
#[derive(Clone, Debug)]
pub(super) struct DialFailure {
    address: SocketAddr,
    since: Instant,
    attempts: u32,
    why: String,
    refused: Option<Reason>,
}

pub(super) fn failed_links(inner: &PeersInner) -> Vec<FailedLink> {
    let (now, table) = (inner.world.now(), inner.table());
    let failures = inner.failures();
    let still = failures.iter().filter(|(goal, _)| match goal {
        // The peer may have dialed this node meanwhile.
        DialGoal::Target(node) => table.get(node).is_none(),
        DialGoal::Seed(address) => table.at(*address, |_| false).is_none(),
    });

    let view = |(goal, failure): (&DialGoal, &DialFailure)| FailedLink {
        node: match goal {
            DialGoal::Target(node) => Some(Arc::clone(node)),
            DialGoal::Seed(_) => None,
        },
        address: failure.address,
        since: now.saturating_duration_since(failure.since),
        attempts: failure.attempts,
        why: failure.why.clone(),
        refused: failure.refused,
    };

    still.map(view).collect()
}

pub(super) async fn run(inner: &Arc<PeersInner>) {
    let mut wanted = inner.wanted.subscribe();
    let mut pursuits = JoinSet::new();
    let mut pursued = BTreeSet::new();
    let mut unwanted = BTreeMap::new();
    let mut look = interval(LOOK);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let goals = wanted.borrow_and_update().goals();
        for goal in goals {
            if pursued.insert(goal.clone()) {
                pursuits.spawn(pursue(Arc::clone(inner), goal));
            }
        }

        tokio::select! {
            biased;
            // This never fails, because `inner` holds the sender.
            _ = wanted.changed() => {}
            Some(ended) = pursuits.join_next() => match ended {
                Ok(goal) => {
                    pursued.remove(&goal);
                }
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => {}
            },
            _ = look.tick() => close_unwanted(inner, &mut unwanted),
        }
    }
}

impl WantedLinks {
    fn goals(&self) -> Vec<DialGoal> {
        let seeds = self.seeds.union(&self.introduced).copied();
        self.targets
            .keys()
            .cloned()
            .map(DialGoal::Target)
            .chain(seeds.map(DialGoal::Seed))
            .collect()
    }

    fn seeks(&self, address: SocketAddr) -> bool {
        self.seeds.contains(&address) || self.introduced.contains(&address)
    }
}

/// Closes dialed links that have been unwanted for a while. A node without any targets does not
/// know yet which links it wants, and closes none.
fn close_unwanted(inner: &PeersInner, since: &mut BTreeMap<Arc<str>, Instant>) {
    let now = inner.world.now();
    let wanted = inner.wanted.borrow();
    let table = inner.table();
    let is_unwanted =
        |node: &Arc<str>| !wanted.targets.is_empty() && !wanted.targets.contains_key(node);
    let unwanted: BTreeSet<Arc<str>> = table
        .iter()
        .filter(|link| link.dialed_by_us && is_unwanted(&link.peer.node))
        .map(|link| Arc::clone(&link.peer.node))
        .collect();
    since.retain(|node, _| unwanted.contains(node));

    for node in unwanted {
        let begun = *since.entry(Arc::clone(&node)).or_insert(now);
        if now.saturating_duration_since(begun) >= inner.options.unwanted_link_timeout
            && let Some(link) = table.get(&node)
        {
            link.close(CloseReason::Unwanted);
        }
    }
}

async fn pursue(inner: Arc<PeersInner>, goal: DialGoal) -> DialGoal {
    match &goal {
        DialGoal::Target(name) => pursue_target(&inner, name).await,
        DialGoal::Seed(address) => pursue_seed(&inner, *address).await,
    }
    inner.failures().remove(&goal);
    goal
}

/// Dials the peer `name` whenever there is no link to it, with backoff, until that peer is no
/// longer wanted.
async fn pursue_target(inner: &Arc<PeersInner>, name: &Arc<str>) {
    let (mut wanted, mut changes) = (inner.wanted.subscribe(), inner.changes.subscribe());
    let mut backoff = Backoff::new(REDIAL_MIN, REDIAL_MAX);
    let mut waits_for_them = *inner.me().node > **name;
    loop {
        let Some(address) = wanted.borrow_and_update().targets.get(name).copied() else {
            return;
        };

        changes.borrow_and_update();
        if inner.table().get(name).is_some() {
            tokio::select! {
                biased;
                _ = wanted.changed() => {}
                _ = changes.changed() => {}
            }
            continue;
        }

        let still = |wanted: &WantedLinks| wanted.targets.get(name) == Some(&address);
        if std::mem::take(&mut waits_for_them) {
            rest(&mut wanted, HEAD_START, still).await;
            continue;
        }

        let ended = dial(inner, address, Some(name)).await;
        note(inner, DialGoal::Target(Arc::clone(name)), address, &ended);
        advance(&mut backoff, &ended);
        rest(
            &mut wanted,
            backoff.next_delay_with_jitter(inner.world.random_u64()),
            still,
        )
        .await;
    }
}

/// Dials a seed address until it has been linked once after each call of `dial_seeds`, and again
/// when this node has no link left.
async fn pursue_seed(inner: &Arc<PeersInner>, address: SocketAddr) {
    let (mut wanted, mut changes) = (inner.wanted.subscribe(), inner.changes.subscribe());
    let mut backoff = Backoff::new(REDIAL_MIN, REDIAL_MAX);
    let mut linked_in = 0;

    // The last round in which the seed was this node itself. A shared address may lead to another
    // node in the next round.
    let mut itself_in = 0;
    loop {
        let (still, round) = {
            let wanted = wanted.borrow_and_update();
            (wanted.seeks(address), wanted.round)
        };

        if !still {
            lock(&inner.seed_nodes).remove(&address);
            return;
        }

        changes.borrow_and_update();
        let (is_linked, alone) = {
            let table = inner.table();
            (table.at(address, |_| false).is_some(), table.len() == 0)
        };

        if is_linked {
            linked_in = round;
        }

        let is_itself = itself_in == round || inner.me().address == address;
        if is_itself || (linked_in == round && !alone) {
            tokio::select! {
                biased;
                _ = wanted.changed() => {}
                _ = changes.changed(), if !is_itself => {}
            }
            continue;
        }

        let ended = dial(inner, address, None).await;
        match &ended {
            LinkOutcome::Linked { .. } | LinkOutcome::Refused(Reason::Duplicate) => {
                linked_in = wanted.borrow().round
            }
            LinkOutcome::Refused(Reason::Itself) => {
                itself_in = round;
                lock(&inner.seed_nodes)
                    .entry(address)
                    .or_insert_with(|| Arc::clone(&inner.me().node));
            }
            LinkOutcome::Refused(_) | LinkOutcome::Failed(_) => {
                _ = lock(&inner.seed_nodes).remove(&address)
            }
        }

        note(inner, DialGoal::Seed(address), address, &ended);
        advance(&mut backoff, &ended);
        rest(
            &mut wanted,
            backoff.next_delay_with_jitter(inner.world.random_u64()),
            |wanted| wanted.seeks(address),
        )
        .await;
    }
}

/// Stores the result of an attempt to dial, which operators can see among the failed links.
fn note(inner: &PeersInner, goal: DialGoal, address: SocketAddr, ended: &LinkOutcome) {
    let mut failures = inner.failures();
    let (why, refused) = match ended {
        LinkOutcome::Linked { .. } | LinkOutcome::Refused(Reason::Duplicate | Reason::Itself) => {
            failures.remove(&goal);
            return;
        }
        LinkOutcome::Refused(reason) => (
            format!(
                "the link was refused ({})",
                reason.as_str_name().to_lowercase()
            ),
            Some(*reason),
        ),
        LinkOutcome::Failed(why) => (why.clone(), None),
    };

    let begun = || DialFailure {
        address,
        since: inner.world.now(),
        attempts: 0,
        why: String::new(),
        refused: None,
    };

    let known = failures.entry(goal).or_insert_with(begun);
    known.attempts = known.attempts.saturating_add(1);
    (known.address, known.why, known.refused) = (address, why, refused);
}

fn advance(backoff: &mut Backoff, ended: &LinkOutcome) {
    match ended {
        LinkOutcome::Linked { lasted } if *lasted >= REDIAL_MAX => backoff.reset(),
        // The existing link may be about to end.
        LinkOutcome::Refused(Reason::Duplicate)
        | LinkOutcome::Linked { .. }
        | LinkOutcome::Failed(_) => {}
        // An operator has to change something before another attempt can succeed.
        LinkOutcome::Refused(_) => backoff.skip_to_max(),
    }
}

/// Waits for the time `wait`, or until `still` no longer holds for the set of wanted peer links.
async fn rest(
    wanted: &mut watch::Receiver<WantedLinks>,
    wait: Duration,
    still: impl Fn(&WantedLinks) -> bool,
) {
    let retries = wanted.borrow().retries;
    tokio::select! {
        biased;
        _ = wanted.wait_for(|wanted| !still(wanted) || wanted.retries != retries) => {}
        () = sleep(wait) => {}
    }
}

/// Dials, and runs the link until it ends. A panic ends only this link.
async fn dial(
    inner: &Arc<PeersInner>,
    address: SocketAddr,
    expected: Option<&Arc<str>>,
) -> LinkOutcome {
    let log = inner.world.log();
    let peer = expected.map_or("seed", |name| name);
    log!(log, Debug, Cluster, "dialing {peer} at {address}");

    let ended = AssertUnwindSafe(dial_once(inner, address, expected))
        .catch_unwind()
        .await;
    let ended = ended.unwrap_or(LinkOutcome::Refused(Reason::Unspecified));
    log!(log, Debug, Cluster, "link to {peer} at {address} {ended}");
    ended
}

async fn dial_once(
    inner: &Arc<PeersInner>,
    address: SocketAddr,
    expected: Option<&Arc<str>>,
) -> LinkOutcome {
    let unreached = |why: String| {
        inner.counts.failed_dials.fetch_add(1, Relaxed);
        LinkOutcome::Failed(why)
    };

    let opened = timeout(
        inner.options.handshake,
        open(&*inner.world, &*inner.authenticator, address),
    )
    .await;
    let mut open = match opened {
        Ok(Ok(open)) => open,
        Ok(Err(error)) => {
            return match is_peer_untrusted(&error) {
                Some(by_us) => refused(
                    inner,
                    by_us,
                    None,
                    address,
                    &refusal(Reason::Untrusted, error),
                ),
                None => unreached(error.to_string()),
            };
        }
        Err(_) => return unreached("timed out waiting for the peer to respond".to_owned()),
    };

    let node = Arc::clone(&open.identity.node);
    if let Some(expected) = expected.filter(|expected| **expected != node) {
        let wrong = refusal(
            Reason::Name,
            format_args!("expected node {expected} at this address, found {node}"),
        );

        // A node that has taken over the address of a dead member finds itself there, which is no
        // second node of its name.
        return refused(
            inner,
            true,
            (node != inner.me().node).then_some(node),
            address,
            &wrong,
        );
    }

    if expected.is_none() && node != inner.me().node {
        lock(&inner.seed_nodes).insert(address, Arc::clone(&node));
    }
    if inner.table().get(&node).is_some() {
        return LinkOutcome::Refused(Reason::Duplicate);
    }

    let dial = inner.dial_number();
    let state = LinkState::new(inner.world.now());
    state.put(Frame::Hello(inner.greeting(&node, dial)), &inner.counts);

    let response = timeout(
        inner.options.handshake,
        open.client.link(OutgoingFrames::new(inner, &state)),
    )
    .await;
    let incoming = match response {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => {
            return match said_no(&status, Some(&open.handle)) {
                Some(refusal) => refused(inner, false, Some(node), address, &refusal),
                None => unreached(cause(&status)),
            };
        }
        Err(_) => return unreached("timed out waiting for the peer to respond".to_owned()),
    };

    let conversation = LinkSession {
        inner: Arc::clone(inner),
        identity: open.identity,
        address,
        state,
        dialed: Some((dial, open.client)),
        receiver: FrameReceiver::new(inner, incoming),
        answers: JoinSet::new(),
    };
    let ended = conversation.run(()).await;
    drop(open.handle);

    ended
}

fn refused(
    inner: &PeersInner,
    by_us: bool,
    node: Option<Arc<str>>,
    address: SocketAddr,
    refusal: &Refusal,
) -> LinkOutcome {
    let refused = LinkRefusal::new(by_us, node, address, refusal);
    inner.refused(&refused);
    LinkOutcome::Refused(refused.reason)
}

/// Converts the status of a failed gRPC call into the peer's refusal. Returns `None` if the peer
/// was not reached.
fn said_no(status: &Status, handle: Option<&StreamHandle>) -> Option<Refusal> {
    if let Some(distrust) = handle.and_then(StreamHandle::distrust) {
        return Some(refusal(Reason::Untrusted, distrust));
    }

    match status.code() {
        Code::Unauthenticated => Some(refusal(Reason::Anonymous, status.message())),
        Code::ResourceExhausted => Some(refusal(Reason::Busy, status.message())),
        _ => None,
    }
}

/// A connection to an authenticated peer.
struct OpenConnection {
    identity: PeerIdentity,
    client: PeerClient<Channel>,
    handle: StreamHandle,
}

async fn open(
    world: &dyn World,
    authenticator: &dyn PeerAuthenticator,
    address: SocketAddr,
) -> io::Result<OpenConnection> {
    let stream = world.connect_peer(address).await?;
    let (stream, identity) = authenticator.connect(stream).await?;
    let (closable, handle) = ClosableStream::new(stream);
    let endpoint = Endpoint::from_static("http://peer")
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_max_header_list_size(8 << 10);

    let connected = endpoint
        .connect_with_connector(SingleConnector::new(closable))
        .await;
    let channel = connected.map_err(|error| match handle.distrust() {
        Some(distrust) => io::Error::new(ErrorKind::InvalidInput, distrust),
        None if handle.was_hung_up() => ErrorKind::UnexpectedEof.into(),
        None => io::Error::other(cause(&error)),
    })?;
    let client = PeerClient::new(channel).max_decoding_message_size(frame::BYTES_MAX);

    Ok(OpenConnection {
        identity,
        client,
        handle,
    })
}

pub(super) async fn ask(
    inner: &PeersInner,
    to: &str,
    ask: AskRequest,
) -> Result<AskReply, PeerCallError> {
    let asking = async {
        let accepted = inner
            .table()
            .get(to)
            .filter(|link| !link.dialed_by_us)
            .cloned();
        if let Some(link) = accepted {
            return link_asks::ask(inner, link, ask).await;
        }

        let (client, handle) = client(inner, to).await?;
        let answered = client
            .max_decoding_message_size(AskReply::BYTES_MAX)
            .ask(ask)
            .await;
        answered
            .map(tonic::Response::into_inner)
            .map_err(|status| failed(&status, handle.as_ref()))
    };

    timeout(inner.options.ask, asking)
        .await
        .unwrap_or(Err(PeerCallError::TimedOut))
}

pub(super) async fn ask_at(
    inner: &PeersInner,
    address: SocketAddr,
    ask: AskRequest,
) -> Result<(Arc<str>, AskReply), PeerCallError> {
    let asking = async {
        let mut open = open(&*inner.world, &*inner.authenticator, address)
            .await
            .map_err(|error| not_open(&error))?;
        let reply = open
            .client
            .ask(ask)
            .await
            .map_err(|status| failed(&status, Some(&open.handle)))?;
        Ok((open.identity.node, reply.into_inner()))
    };

    timeout(inner.options.ask, asking)
        .await
        .unwrap_or(Err(PeerCallError::TimedOut))
}

pub(super) async fn pass_on(
    inner: &PeersInner,
    to: &str,
    request: EnrolRequest,
) -> Result<EnrolReply, PeerCallError> {
    let passing = async {
        let (client, handle) = client(inner, to).await?;
        request_certificate(client, handle.as_ref(), request).await
    };

    timeout(ENROL, passing)
        .await
        .unwrap_or(Err(PeerCallError::TimedOut))
}

/// Sends a token and a signing request to the member at `address`, for a node without a
/// certificate. `authenticator` verifies that it is a member, by the hash of the cluster's CA in
/// the token.
pub async fn enrol(
    world: &dyn World,
    authenticator: &dyn PeerAuthenticator,
    address: SocketAddr,
    request: EnrolRequest,
) -> Result<EnrolReply, PeerCallError> {
    let enrolling = async {
        let open = open(world, authenticator, address)
            .await
            .map_err(|error| not_open(&error))?;
        request_certificate(open.client, Some(&open.handle), request).await
    };

    timeout(ENROL, enrolling)
        .await
        .unwrap_or(Err(PeerCallError::TimedOut))
}

async fn request_certificate(
    client: PeerClient<Channel>,
    handle: Option<&StreamHandle>,
    request: EnrolRequest,
) -> Result<EnrolReply, PeerCallError> {
    let answered = client
        .max_decoding_message_size(EnrolReply::BYTES_MAX)
        .enrol(request)
        .await;
    check_enrol_reply(
        answered
            .map(tonic::Response::into_inner)
            .map_err(|status| failed(&status, handle))?,
    )
}

/// Turns a refusal in the reply to a request for a node certificate into an error, whose message is
/// safe to print.
pub(super) fn check_enrol_reply(mut reply: EnrolReply) -> Result<EnrolReply, PeerCallError> {
    match reply.refusal.take() {
        Some(no) => Err(PeerCallError::Refused(refusal(no.reason(), no.message))),
        None => Ok(reply),
    }
}

/// Returns the link's connection if this node dialed it, and otherwise a new one: calls are only
/// possible from the dialing side to the other.
async fn client(
    inner: &PeersInner,
    to: &str,
) -> Result<(PeerClient<Channel>, Option<StreamHandle>), PeerCallError> {
    let known = inner
        .table()
        .get(to)
        .map(|link| (link.client.clone(), link.peer.address));
    let address = match known {
        Some((Some(client), _)) => return Ok((client, None)),
        Some((None, address)) => address,
        None => inner
            .wanted
            .borrow()
            .targets
            .get(to)
            .copied()
            .ok_or(PeerCallError::Unknown)?,
    };

    let open = open_to(inner, to, address).await?;
    Ok((open.client, Some(open.handle)))
}

pub(super) async fn connect_for_exchanges(
    inner: &PeersInner,
    to: &str,
) -> Result<ExchangeConnection, PeerCallError> {
    let address = inner
        .table()
        .get(to)
        .map(|link| link.peer.address)
        .ok_or(PeerCallError::Unknown)?;
    let open = timeout(inner.options.handshake, open_to(inner, to, address))
        .await
        .unwrap_or(Err(PeerCallError::TimedOut))?;
    Ok(ExchangeConnection::new(open.client, open.handle))
}

async fn open_to(
    inner: &PeersInner,
    to: &str,
    address: SocketAddr,
) -> Result<OpenConnection, PeerCallError> {
    let open = open(&*inner.world, &*inner.authenticator, address)
        .await
        .map_err(|error| not_open(&error))?;
    if *open.identity.node != *to {
        return Err(PeerCallError::Failed(format!(
            "expected node {to} at {address}, found {}",
            open.identity.node
        )));
    }

    Ok(open)
}

fn not_open(error: &io::Error) -> PeerCallError {
    match is_peer_untrusted(error) {
        Some(_) => PeerCallError::Refused(refusal(Reason::Untrusted, error)),
        None if matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
        ) =>
        {
            PeerCallError::Failed(HANGS_UP.into())
        }
        None => PeerCallError::Failed(error.to_string()),
    }
}

fn failed(status: &Status, handle: Option<&StreamHandle>) -> PeerCallError {
    match said_no(status, handle) {
        Some(refusal) => PeerCallError::Refused(refusal),
        None if handle.is_some_and(StreamHandle::was_hung_up) => {
            PeerCallError::Failed(HANGS_UP.into())
        }
        None => PeerCallError::Failed(cause(status)),
    }
}

impl fmt::Display for PeerCallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("no link to the peer, and its address is unknown"),
            Self::Failed(why) => f.write_str(why),
            Self::TimedOut => f.write_str("timed out waiting for the peer to respond"),
            Self::Refused(refusal) => f.write_str(&refusal.message),
        }
    }
}

impl Error for PeerCallError {}
