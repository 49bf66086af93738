//! Accepts connections and serves each until it ends.
//!
//! A connection is first counted against the connection limits, unless the node is too overloaded
//! for new ones. Then its PROXY header is read, if the listener expects one, and the TLS handshake
//! is done. After that it speaks HTTP/1.1 or HTTP/2, and each request is handled by `request.rs`,
//! or it goes to a tunnel, which `request/tunnel.rs` serves.
//! This module keeps the timeouts of connections and tells them when the node is draining.

mod accepted_connection;
mod connection_driver;
mod direct_body;
pub mod frames;
mod guarded_stream;
mod h1;
mod h2;
mod linger;
pub mod proxy_protocol;
mod request_line;

use crate::request::{connection::failures, environment::RequestEnvironment};
use accepted_connection::AcceptedConnection;
use cluster::BoxStream;
use live::{drain::DrainStage, listeners::LiveListener, pressure::PressureStep};
use real_world::TunnelSocket;
use std::{
    future::{Future, poll_fn},
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, atomic::Ordering::SeqCst},
    task::Poll,
    time::Duration,
};
use telemetry::{metrics::ConnectionRefusal, problems::requests::Symptom};
use tokio::sync::watch;

/// The pause after a failed accept, so that a node without free file descriptors does not loop.
const ACCEPT_REST: Duration = Duration::from_millis(50);

/// Connections that are accepted before other tasks run. The rest waits in the kernel's backlog:
/// thousands of new connections at once would take their memory before any is refused, and
/// heartbeats to peers would wait behind all of them.
const ACCEPT_BATCH: usize = 16;

/// How long a closed listener waits for connections whose TCP handshake has begun: a few round
/// trips for most callers.
const LAST_HANDSHAKE: Duration = Duration::from_millis(100);

/// How long a closed listener waits for the first byte of an accepted connection. Its caller may
/// already have sent a request.
const FIRST_BYTE_WAIT: Duration = Duration::from_millis(250);

/// The events that a task which accepts connections waits for.
enum AcceptEvent {
    Accepted(io::Result<(BoxStream, SocketAddr)>),
    /// The configuration has assigned the bound address to another listener.
    Renamed,
    Closed,
}

/// Accepts connections for the listener that the address currently belongs to. Once that listener
/// is closed, it takes those that are left in the kernel's backlog and ends.
pub async fn accept(
    environment: Arc<RequestEnvironment>,
    mut serves: watch::Receiver<Arc<LiveListener>>,
    mut socket: Box<dyn cluster::Listener>,
) {
    let mut may_be_renamed = true;
    let mut batch = 0;
    loop {
        let live = serves.borrow_and_update().clone();
        let mut closed = pin!(live.drain.wait_for(DrainStage::Closed));
        let mut changed = pin!(serves.changed());
        loop {
            let event = poll_fn(|cx| {
                if let Poll::Ready(accepted) = socket.poll_accept(cx) {
                    return Poll::Ready(AcceptEvent::Accepted(accepted));
                }
                batch = 0;

                // First, because a listener that hands its socket to another one is closed
                // afterwards.
                if may_be_renamed && let Poll::Ready(changed) = changed.as_mut().poll(cx) {
                    // If the sender is gone, the address is not reassigned any more, and the
                    // listener's drain ends the loop.
                    may_be_renamed = changed.is_ok();
                    return Poll::Ready(AcceptEvent::Renamed);
                }

                // Checked only when the backlog is empty: for callers in the backlog, the
                // connection is already established.
                if closed.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(AcceptEvent::Closed);
                }

                Poll::Pending
            })
            .await;

            match event {
                AcceptEvent::Closed => {
                    // Closing the socket would reset connections whose handshake has not finished,
                    // although their callers already see them as established.
                    socket.stop_listening();

                    let _elapsed = tokio::time::timeout(LAST_HANDSHAKE, async {
                        loop {
                            let accepted = poll_fn(|cx| socket.poll_accept(cx)).await;
                            handle_accepted(&environment, &live, socket.address().port(), accepted)
                                .await;
                        }
                    })
                    .await;

                    drop(socket);
                    live.is_accepting.store(false, SeqCst);
                    return;
                }
                AcceptEvent::Renamed => break,
                AcceptEvent::Accepted(accepted) => {
                    handle_accepted(&environment, &live, socket.address().port(), accepted).await;
                    batch = (batch + 1) % ACCEPT_BATCH;
                    if batch == 0 {
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
    }
}

async fn handle_accepted(
    environment: &Arc<RequestEnvironment>,
    live: &Arc<LiveListener>,
    port: u16,
    accepted: io::Result<(BoxStream, SocketAddr)>,
) {
    match accepted {
        Ok((stream, peer)) => start_connection(environment, live, port, stream, peer),
        Err(error) => {
            environment
                .telemetry
                .stats
                .descriptor_shortage
                .accept_failed(&error, &*environment.world);
            live.metrics.count_refusal(ConnectionRefusal::Resources);
            tokio::time::sleep(ACCEPT_REST).await;
        }
    }
}

fn has_tunnels(environment: &RequestEnvironment, live: &LiveListener) -> bool {
    let snapshot = environment.snapshot.load();
    snapshot.has_tunnels && snapshot.routing_table().tunnels_at(&live.name).is_some()
}

// `node` polls `accept`, and so compiles it. This keeps the task of a connection in this crate,
// which is optimised for speed.
#[inline(never)]
fn start_connection(
    environment: &Arc<RequestEnvironment>,
    live: &Arc<LiveListener>,
    port: u16,
    stream: BoxStream,
    peer: SocketAddr,
) {
    let settings = live.settings.load_full();
    let is_overloaded = environment.pressure.load().step() >= PressureStep::CONNECTIONS;

    // Only its request tells whether a connection is for a health page, without which the node
    // would be taken for dead.
    if is_overloaded && !settings.listener.serve_health && !settings.listener.serve_metrics {
        failures::count(environment, live, peer.ip(), "the node is overloaded");
        return live.metrics.count_refusal(ConnectionRefusal::Overloaded);
    }

    match environment.connections.admit(
        live,
        settings.listener.max_connections,
        &environment.connection_limits(),
    ) {
        Ok(counted) => {
            let port = settings.listener.gateway_port.unwrap_or(port);
            let called =
                TunnelSocket::from_stream(&stream).and_then(|socket| socket.local_address());
            let connection = AcceptedConnection {
                called: called.unwrap_or(live.address),
                environment: environment.clone(),
                listener: live.clone(),
                settings,
                port,
                peer,
                counted,
            };

            if is_overloaded {
                environment
                    .workers
                    .serve(connection.serve_once(stream, environment.pressure.take_spare_slot()));
            } else if has_tunnels(environment, live) {
                environment
                    .workers
                    .serve(connection.serve_with_tunnels(stream));
            } else {
                environment.workers.serve(connection.serve(stream, None));
            }
        }
        Err(refused) => {
            live.metrics.count_refusal(refused);
            let cause =
                || "the listener or the node reached its `max_connections` limit".to_string();

            failures::count(environment, live, peer.ip(), &cause());
            environment.telemetry.problems.requests.count(
                Symptom::RefusedConnection,
                settings.listener.name.as_str(),
                environment.world.now(),
                cause,
            );
        }
    }
}
