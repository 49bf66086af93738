//! Accepts and authenticates connections from peers, and dispatches each to the long-lived link or
//! the RPC that it was opened for.

use super::{
    PeersInner,
    closable_stream::ClosableStream,
    connection_limiter::ConnectionStage,
    exchange::{self, Exchange, ReplyFrames},
    frame_receiver::FrameReceiver,
    hello::{LinkRefusal, refusal},
    link_asks,
    link_session::LinkSession,
    link_state::{LinkState, OutgoingFrames},
};
use crate::{
    BoxStream, Listener,
    peer_authenticator::{PeerIdentity, is_peer_untrusted},
};
use futures_util::{
    StreamExt,
    stream::{self, Map},
};
use proto::{
    AskReply, AskRequest, EnrolReply, EnrolRequest, Peer, PeerServer, Reason, codec::RawFrame,
    frame,
};
use std::{
    future::{pending, poll_fn},
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc},
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Request, Response, Status, Streaming, transport::Server};

/// The delay after a failed accept, which nearly always means too many open files.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// The maximum number of HTTP/2 streams on a connection without a certificate. A member's
/// connection may have [`exchange::OPEN_MAX`].
const STREAMS_MAX: u32 = 16;

const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 1 << 20;

pub(super) async fn serve(inner: &Arc<PeersInner>, mut listener: Box<dyn Listener>) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            // A panic ends only its own connection.
            Some(_) = connections.join_next() => continue,
            accepted = poll_fn(|cx| listener.poll_accept(cx)) => accepted,
        };

        let Ok((stream, from)) = accepted else {
            sleep(ACCEPT_AGAIN).await;
            continue;
        };

        match ConnectionPermit::enter(inner, ConnectionStage::Handshaking(from.ip())) {
            Some(handshake_permit) => {
                connections.spawn(handle_connection(
                    Arc::clone(inner),
                    stream,
                    from,
                    handshake_permit,
                ));
            }
            None => {
                drop(stream);
                inner.handler.on_overload();
            }
        }
    }
}

/// Authenticates one incoming connection, and serves its calls and its link until it ends.
async fn handle_connection(
    inner: Arc<PeersInner>,
    stream: BoxStream,
    from: SocketAddr,
    handshake_permit: ConnectionPermit,
) {
    let authenticated = timeout(inner.options.handshake, inner.authenticator.accept(stream)).await;
    let (stream, identity) = match authenticated {
        Ok(Ok(authenticated)) => authenticated,
        broken => {
            let doubt = broken
                .ok()
                .and_then(Result::err)
                .and_then(|error| Some((is_peer_untrusted(&error)?, error)));

            match doubt {
                Some((by_us, error)) => inner.refused(&LinkRefusal::new(
                    by_us,
                    None,
                    from,
                    &refusal(Reason::Untrusted, error),
                )),
                None => _ = inner.counts.unfinished_handshakes.fetch_add(1, Relaxed),
            }

            return;
        }
    };

    let stage = identity
        .as_ref()
        .map_or(ConnectionStage::Anonymous(from.ip()), |identity| {
            ConnectionStage::Authenticated(Arc::clone(&identity.node))
        });
    let Some(permit) = ConnectionPermit::enter(&inner, stage) else {
        if identity.is_none() {
            inner.handler.on_overload();
        }
        return;
    };

    drop(handshake_permit);

    let (closable, mut handle) = ClosableStream::new(stream);
    let (links, mut link) = mpsc::channel(1);
    let exchanged = Arc::new(Notify::new());
    let streams_max = if identity.is_some() {
        exchange::OPEN_MAX
    } else {
        STREAMS_MAX
    };

    let service = PeerService {
        inner: Arc::clone(&inner),
        identity: identity.clone(),
        from,
        links,
        exchanged: Arc::clone(&exchanged),
    };
    let service = PeerServer::new(service).max_decoding_message_size(frame::BYTES_MAX);

    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(streams_max)
        .http2_max_header_list_size(8 << 10)
        .http2_max_pending_accept_reset_streams(Some(streams_max as usize))
        .http2_max_local_error_reset_streams(Some(streams_max as usize));

    // tonic would end the server, and with it this connection, as soon as no further connection can
    // arrive. The stream therefore never ends.
    let incoming = stream::once(async { Ok::<_, !>(closable) }).chain(stream::once(pending()));
    let unused = async {
        while timeout(
            inner.options.unlinked_connection_timeout,
            exchanged.notified(),
        )
        .await
        .is_ok()
        {}
    };

    let opened = tokio::select! {
        biased;
        _ = server.serve_with_incoming(service, incoming) => None,
        () = handle.gone() => None,
        opened = link.recv() => opened,
        () = unused => None,
    };

    // A second link on the same connection is refused.
    drop(link);

    if let (Some((incoming, state)), Some(identity)) = (opened, identity) {
        let receiver = FrameReceiver::new(&inner, incoming);
        LinkSession {
            inner,
            identity,
            address: from,
            state,
            dialed: None,
            receiver,
            answers: JoinSet::new(),
        }
        .run(permit)
        .await;
    }
}

/// The gRPC service that answers the calls of one incoming peer connection.
#[derive(Clone)]
struct PeerService {
    inner: Arc<PeersInner>,
    identity: Option<PeerIdentity>,
    from: SocketAddr,
    links: mpsc::Sender<(Streaming<RawFrame>, Arc<LinkState>)>,
    /// Notified whenever the peer opens an exchange (a stream for large messages), which restarts
    /// the connection's idle timeout.
    exchanged: Arc<Notify>,
}

impl PeerService {
    fn identity(&self) -> Result<&PeerIdentity, Status> {
        self.identity.as_ref().ok_or_else(|| {
            let message = "a peer without a cluster certificate may only request a certificate";
            self.inner.refused(&LinkRefusal::new(
                true,
                None,
                self.from,
                &refusal(Reason::Anonymous, message),
            ));
            Status::unauthenticated(message)
        })
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type LinkStream = Map<OutgoingFrames, fn(RawFrame) -> Result<RawFrame, Status>>;

    async fn link(
        &self,
        request: Request<Streaming<RawFrame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        self.identity()?;
        let state = LinkState::new(self.inner.world.now());
        let opened = self
            .links
            .try_send((request.into_inner(), Arc::clone(&state)));
        opened.map_err(|_| Status::already_exists("this connection already has a link"))?;
        Ok(Response::new(
            OutgoingFrames::new(&self.inner, &state).map(Ok),
        ))
    }

    type ExchangeStream = ReplyFrames;

    async fn exchange(
        &self,
        request: Request<Streaming<RawFrame>>,
    ) -> Result<Response<ReplyFrames>, Status> {
        let identity = self.identity()?;
        self.exchanged.notify_one();
        Ok(Response::new(Exchange::accept(
            request.into_inner(),
            |exchange| self.inner.handler.exchange(identity, exchange),
        )))
    }

    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<AskReply>, Status> {
        self.inner
            .answer(self.identity()?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn answer(
        &self,
        request: Request<Streaming<RawFrame>>,
    ) -> Result<Response<RawFrame>, Status> {
        let received =
            link_asks::receive_answer(&self.inner, &self.identity()?.node, request.into_inner());
        match timeout(self.inner.options.ask, received).await {
            Ok(Some(())) => Ok(Response::new(RawFrame(bytes::Bytes::new()))),
            Ok(None) | Err(_) => Err(Status::cancelled("no request is waiting for this reply")),
        }
    }

    async fn enrol(&self, request: Request<EnrolRequest>) -> Result<Response<EnrolReply>, Status> {
        let _permit = self
            .inner
            .enrolments
            .try_acquire()
            .map_err(|_| Status::unavailable("too many nodes are joining at the same time"))?;

        let response = timeout(
            self.inner.options.unlinked_connection_timeout,
            self.inner
                .handler
                .enrol(self.identity.as_ref(), request.into_inner()),
        )
        .await;
        let response =
            response.map_err(|_| Status::deadline_exceeded("timed out waiting for a response"))?;

        Ok(Response::new(response.unwrap_or_else(|refusal| {
            EnrolReply {
                refusal: Some(refusal),
                ..EnrolReply::default()
            }
        })))
    }
}

/// Occupies a slot in the connection limiter until it is dropped.
struct ConnectionPermit {
    inner: Arc<PeersInner>,
    stage: ConnectionStage,
}

impl ConnectionPermit {
    fn enter(inner: &Arc<PeersInner>, stage: ConnectionStage) -> Option<Self> {
        if inner.connection_limiter().enter(&stage) {
            return Some(Self {
                inner: Arc::clone(inner),
                stage,
            });
        }

        inner.counts.rejected_connections.fetch_add(1, Relaxed);
        None
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.inner.connection_limiter().leave(&self.stage);
    }
}
