//! Accepts connections and serves each until it ends.
//!
//! A connection is first counted against the connection limits. Then its PROXY header is read, if the listener expects one, and the TLS
//! handshake is done. After that it speaks HTTP/1.1 or HTTP/2, and each request is handled by `request.rs`. This module keeps the timeouts
//! of connections and tells them when the node is draining.

mod accepted_connection;
mod connection_driver;
pub mod frames;
mod guarded_stream;
mod h1;
mod h2;
pub mod proxy_protocol;
mod request_line;

use crate::{
    lifecycle::shutdown::{DrainStage, DrainState},
    live::connection_counts::CountedConnection,
    node::Node,
    protocol::{
        caller_address::{AddressText, ConnectionFacts},
        head_checks::CheckedHead,
        tls::ServerTls,
    },
    request::{Rejection, connection_timer::ConnectionTimer},
    telemetry::metrics::{ConnectionRefusal, ListenerMetrics},
};
use accepted_connection::AcceptedConnection;
use arc_swap::ArcSwap;
use cluster::BoxStream;
pub(crate) use connection_driver::has_fired;
use std::{
    future::{Future, poll_fn},
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::Poll,
    time::Duration,
};
use tokio::sync::watch;

/// The pause after a failed accept, so that a node without free file descriptors does not loop.
const ACCEPT_REST: Duration = Duration::from_millis(50);

/// How long a closed listener waits for connections whose TCP handshake has begun: a few round trips for most callers.
const LAST_HANDSHAKE: Duration = Duration::from_millis(100);

/// How long a closed listener waits for the first byte of an accepted connection. Its caller may already have sent a request.
const FIRST_BYTE_WAIT: Duration = Duration::from_millis(250);

/// A bound address and the settings for its connections. The address stays the same; a revision may change the settings.
pub(crate) struct LiveListener {
    pub(crate) name: config::ListenerName,
    pub(crate) address: SocketAddr,
    pub(crate) settings: ArcSwap<ListenerSettings>,
    pub(crate) drain: DrainState,
    pub(crate) metrics: ListenerMetrics,
    /// The number of open connections.
    pub(crate) open_connections: AtomicUsize,
    /// Whether connections may still arrive. False once the listener is closed and everything in its backlog is accepted.
    pub(crate) is_accepting: AtomicBool,
}

pub(crate) struct ListenerSettings {
    pub(crate) listener: Arc<config::ListenerConfig>,
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// A hash of the files that `tls` was made from. If they have not changed, a reload keeps the keys for session tickets.
    pub(crate) tls_fingerprint: u64,
}

/// A connection, as its requests see it.
pub(crate) struct ConnectionContext {
    pub(crate) node: Arc<Node>,
    pub(crate) listener: Arc<LiveListener>,
    pub(crate) settings: Arc<ListenerSettings>,
    /// The address of the other end of the socket.
    pub(crate) peer: SocketAddr,
    /// The caller's address: the peer's own, or the one in its PROXY header.
    pub(crate) address: SocketAddr,
    /// The same without the port, as endpoints are told it.
    pub(crate) address_text: AddressText,
    pub(crate) tls: Option<TlsSession>,
    pub(crate) timer: Arc<ConnectionTimer>,
    requests: AtomicU64,
    /// The number of unknown API keys that were sent on this connection.
    pub(crate) wrong_keys: AtomicU32,
    _counted: CountedConnection,
}

/// The results of a TLS handshake.
pub(crate) struct TlsSession {
    pub(crate) server: Arc<ServerTls>,
    pub(crate) server_name: Option<Arc<str>>,
    pub(crate) version: &'static str,
}

/// The properties of a connection that influence how its requests are handled.
pub(crate) struct ConnectionInfo<'a> {
    pub(crate) listener: &'a config::ListenerConfig,
    pub(crate) facts: ConnectionFacts,
    /// The listener's certificates, and the server name (SNI) that the caller sent.
    pub(crate) tls: Option<(&'a ServerTls, Option<&'a str>)>,
}

impl ConnectionInfo<'_> {
    /// Refuses a host that the certificate of this connection does not cover (RFC 9110, section 15.5.20).
    pub(crate) fn check_host(&self, head: &CheckedHead) -> Result<(), Rejection> {
        match self.tls {
            Some((_, Some(server_name))) if server_name.as_bytes() == head.host_bytes() => Ok(()),
            Some((tls, server_name)) if !tls.covers_host(server_name, head.host()) => Err(Rejection::Misdirected),
            _ => Ok(()),
        }
    }
}

impl ConnectionContext {
    /// Whether the caller is a trusted proxy. Then the addresses in its headers are used.
    pub(crate) fn is_trusted(&self) -> bool {
        self.node.is_trusted(self.address.ip())
    }

    pub(crate) fn connection_facts(&self) -> ConnectionFacts {
        let proxied = (self.address != self.peer).then(|| self.address.ip());
        ConnectionFacts { peer: self.peer.ip(), proxied, tls: self.tls.is_some() }
    }

    /// A context without a connection.
    #[cfg(test)]
    pub(crate) fn for_test(node: &Arc<Node>, listener: &Arc<LiveListener>, address: SocketAddr, server_name: Option<&str>) -> Arc<Self> {
        let settings = listener.settings.load_full();
        let tls = settings.tls.clone();
        let counted = node.connection_counts.admit(
            listener,
            usize::MAX,
            &crate::live::connection_counts::ConnectionCountLimits { total: usize::MAX, per_address: usize::MAX },
        );
        Arc::new(Self {
            node: node.clone(),
            listener: listener.clone(),
            peer: address,
            address,
            address_text: crate::protocol::caller_address::address_text(address.ip().to_canonical()),
            tls: tls.map(|server| TlsSession { server, server_name: server_name.map(Into::into), version: "1.3" }),
            timer: Arc::new(ConnectionTimer::new(node.world.clone())),
            requests: AtomicU64::new(0),
            wrong_keys: AtomicU32::new(0),
            _counted: counted.expect("there is room without bounds"),
            settings,
        })
    }

    pub(crate) fn info(&self) -> ConnectionInfo<'_> {
        let tls = self.tls.as_ref().map(|tls| (&*tls.server, tls.server_name.as_deref()));
        ConnectionInfo { listener: &self.settings.listener, facts: self.connection_facts(), tls }
    }

    /// Counts a request. Returns true if it has to be the last one on the connection.
    fn count_request(&self) -> bool {
        let served = self.requests.fetch_add(1, Relaxed) + 1;
        served >= self.settings.listener.bounds.requests_per_connection || self.listener.drain.is_announced()
    }
}

/// The events that a task which accepts connections waits for.
enum AcceptEvent {
    Accepted(io::Result<(BoxStream, SocketAddr)>),
    /// The address belongs to another listener of the configuration now.
    Renamed,
    Closed,
}

/// Accepts connections for the listener that the address currently belongs to. Once that listener is closed, it takes those that are left
/// in the kernel's backlog and ends.
pub(crate) async fn accept(node: Arc<Node>, mut serves: watch::Receiver<Arc<LiveListener>>, mut socket: Box<dyn cluster::Listener>) {
    let mut may_be_renamed = true;
    loop {
        let live = serves.borrow_and_update().clone();
        let mut closed = pin!(live.drain.wait_for(DrainStage::Closed));
        let mut changed = pin!(serves.changed());
        loop {
            let event = poll_fn(|cx| {
                if let Poll::Ready(accepted) = socket.poll_accept(cx) {
                    return Poll::Ready(AcceptEvent::Accepted(accepted));
                }
                // Checked only when the backlog is empty: for callers in the backlog, the connection is already established.
                if closed.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(AcceptEvent::Closed);
                }
                if may_be_renamed && let Poll::Ready(changed) = changed.as_mut().poll(cx) {
                    // If the sender is gone, the address is not reassigned any more, and the listener's drain ends the loop.
                    may_be_renamed = changed.is_ok();
                    return Poll::Ready(AcceptEvent::Renamed);
                }
                Poll::Pending
            })
            .await;
            match event {
                AcceptEvent::Closed => {
                    // Closing the socket would reset connections whose handshake has not finished, although their callers already see them
                    // as established.
                    socket.stop_listening();
                    let _elapsed = tokio::time::timeout(LAST_HANDSHAKE, async {
                        loop {
                            let accepted = poll_fn(|cx| socket.poll_accept(cx)).await;
                            handle_accepted(&node, &live, accepted).await;
                        }
                    })
                    .await;
                    drop(socket);
                    live.is_accepting.store(false, SeqCst);
                    return;
                }
                AcceptEvent::Renamed => break,
                AcceptEvent::Accepted(accepted) => handle_accepted(&node, &live, accepted).await,
            }
        }
    }
}

async fn handle_accepted(node: &Arc<Node>, live: &Arc<LiveListener>, accepted: io::Result<(BoxStream, SocketAddr)>) {
    match accepted {
        Ok((stream, peer)) => start_connection(node, live, stream, peer),
        Err(error) => {
            node.stats.descriptor_shortage.accept_failed(&error, node.world.now());
            live.metrics.count_refusal(ConnectionRefusal::Resources);
            tokio::time::sleep(ACCEPT_REST).await;
        }
    }
}

fn start_connection(node: &Arc<Node>, live: &Arc<LiveListener>, stream: BoxStream, peer: SocketAddr) {
    let settings = live.settings.load_full();
    match node.connection_counts.admit(live, settings.listener.max_connections, &node.connection_limits()) {
        Ok(counted) => {
            let connection = AcceptedConnection { node: node.clone(), listener: live.clone(), settings, peer, counted };
            tokio::spawn(connection.serve(stream));
        }
        Err(refused) => live.metrics.count_refusal(refused),
    }
}
