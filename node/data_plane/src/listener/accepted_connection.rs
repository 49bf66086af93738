//! Prepares an accepted connection: reads its PROXY header, does the TLS handshake, and finds out
//! which protocol it speaks.

mod tunnels;

use super::{
    FIRST_BYTE_WAIT,
    guarded_stream::GuardedStream,
    h1, h2,
    proxy_protocol::{ProxyAddresses, ProxyHeaderDecoder, ProxyHeaderProgress},
};
use crate::request::{
    boxed,
    connection::{ConnectionContext, TlsSession, failures, timer::ConnectionTimer},
    environment::RequestEnvironment,
};
use cluster::{BoxStream, lock, log};
use config::ErrorCode;
use futures_util::FutureExt as _;
use live::{
    auth::read_certificate,
    connection_counts::CountedConnection,
    drain::DrainStage,
    failed_handshakes::FailedHandshake,
    listeners::{ListenerSettings, LiveListener},
};
use protocol::{caller_address::address_text, stream_layers::PrefixedStream};
use rustls::server::Acceptor;
use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use telemetry::{
    metrics::{ConnectionEnd, ConnectionRefusal},
    unreadable_requests::UnreadableCause,
};
use tls::{ServerTls, describe_caller_handshake_error};
use tokio::{io::AsyncReadExt as _, sync::oneshot};
use tokio_rustls::LazyConfigAcceptor;

/// The maximum time for receiving a PROXY header.
const PROXY_WAIT: Duration = Duration::from_secs(5);

const PROXY_SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT"];

/// The first bytes of an HTTP/2 connection with prior knowledge (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// An accepted connection that is not served yet.
pub(super) struct AcceptedConnection {
    pub(super) environment: Arc<RequestEnvironment>,
    pub(super) listener: Arc<LiveListener>,
    pub(super) settings: Arc<ListenerSettings>,
    pub(super) port: u16,
    pub(super) peer: SocketAddr,
    pub(super) called: SocketAddr,
    pub(super) counted: CountedConnection,
}

/// The start of a connection, after any PROXY header.
pub(super) struct Opening {
    /// The caller's address.
    address: SocketAddr,
    /// Bytes that were read, and belong to the caller's protocol.
    received: Vec<u8>,
}

/// A completed TLS handshake.
struct Secured {
    stream: BoxStream,
    session: TlsSession,
    is_h2: bool,
}

/// What a connection is terminated for.
#[derive(Clone, Copy)]
enum Purpose<'a> {
    Http,
    Tunnel { alpn: &'a [Arc<str>] },
}

impl AcceptedConnection {
    /// Serves a connection by HTTP. `opening` is set if its start has been read already.
    pub(super) async fn serve(self, stream: BoxStream, opening: Option<Box<Opening>>) {
        let live = self.listener.clone();
        let prepared = tokio::select! {
            biased;
            // Boxed, so that an idle connection does not keep the memory that a handshake needs.
            prepared = boxed(|| self.prepare(stream, opening)) => prepared,
            () = live.drain.wait_for(DrainStage::Aborted) => Err(ConnectionRefusal::Draining),
        };

        match prepared {
            Err(refused) => live.metrics.count_refusal(refused),
            Ok(None) => {}
            Ok(Some((io, caller, h2))) => {
                let ended = if h2 {
                    Box::pin(h2::serve(io, caller.clone())).await
                } else {
                    h1::serve(io, caller.clone()).await
                };
                count_end(ended, &caller, h2);
            }
        }
    }

    /// Serves one request in a spare connection slot of an overloaded node. Ends when the slot is
    /// `lost`, unless the request is in progress.
    pub(super) async fn serve_once(self, stream: BoxStream, mut lost: oneshot::Receiver<()>) {
        let live = self.listener.clone();
        let prepared = tokio::select! {
            biased;
            prepared = boxed(|| self.prepare(stream, None)) => prepared,
            _ = &mut lost => Err(ConnectionRefusal::Overloaded),
            () = live.drain.wait_for(DrainStage::Aborted) => Err(ConnectionRefusal::Draining),
        };

        let Ok(Some((io, caller, h2))) =
            prepared.map_err(|refused| live.metrics.count_refusal(refused))
        else {
            return;
        };

        caller.requests.store(
            caller.settings.listener.bounds.requests_per_connection,
            Relaxed,
        );

        let mut serving = if h2 {
            h2::serve(io, caller.clone()).boxed()
        } else {
            h1::serve(io, caller.clone()).boxed()
        };

        let ended = tokio::select! {
            biased;
            ended = &mut serving => ended,
            _ = lost => {
                if !caller.timer.has_active_request() {
                    return live.metrics.count_refusal(ConnectionRefusal::Overloaded);
                }
                serving.await
            }
        };

        count_end(ended, &caller, h2);
    }

    /// Sets up an accepted connection: reads any PROXY header, does any TLS handshake, and detects
    /// the HTTP version. Returns `None` if the caller closed the connection without sending a
    /// request.
    async fn prepare(
        mut self,
        mut stream: BoxStream,
        opening: Option<Box<Opening>>,
    ) -> Result<Option<(GuardedStream, Arc<ConnectionContext>, bool)>, ConnectionRefusal> {
        let settings = self.settings.clone();
        let Opening {
            address,
            mut received,
        } = match opening {
            Some(opening) => *opening,
            None => self.read_opening(&mut stream).await?,
        };

        let mut tls = None;
        let mut alpn_h2 = None;
        if let Some(server) = &settings.tls {
            let rewound = PrefixedStream::new(std::mem::take(&mut received), stream);
            let secured = self.secure(server, rewound, address, Purpose::Http).await?;
            (stream, tls, alpn_h2) = (secured.stream, Some(secured.session), Some(secured.is_h2));
        }

        let listener = &settings.listener;
        let timer = Arc::new(ConnectionTimer::new(self.environment.world.clone()));
        let mut io = GuardedStream::new(stream, received, timer.clone());
        io.guard_memory(self.environment.pressure.clone());

        let h2 = match (alpn_h2, listener.http1, listener.http2) {
            // Over TLS the protocol was negotiated by ALPN, and no other one is accepted.
            (Some(true), _, true) => true,
            (Some(_), http1, _) => {
                if !http1 {
                    let reason = "the caller did not negotiate HTTP/2 via ALPN, and the listener \
                                  only serves HTTP/2";
                    self.count_failure(address, reason);
                    self.log_failed_handshake(address, reason);
                    self.keep_failed_handshake(address, reason.to_owned());
                    return Err(ConnectionRefusal::TlsHandshake);
                }

                false
            }
            (None, false, true) => true,
            (None, true, false) => false,
            (None, ..) => {
                let sniffing = sniff(&mut io);
                let within = listener.bounds.head_timeout;
                let idle = async {
                    self.listener.drain.wait_for(DrainStage::Closed).await;
                    tokio::time::sleep(FIRST_BYTE_WAIT).await;
                };

                tokio::select! {
                    biased;
                    sniffed = tokio::time::timeout(within, sniffing) => match sniffed {
                        Ok(Ok(h2)) => h2,
                        // No request was sent, so there is nothing to answer.
                        Ok(Err(_)) => return Ok(None),
                        Err(_elapsed) => return Err(ConnectionRefusal::Slow),
                    },
                    () = idle => return Err(ConnectionRefusal::Draining),
                }
            }
        };

        if PROXY_SIGNATURES
            .iter()
            .any(|signature| io.peeked().starts_with(signature))
        {
            self.count_failure(
                address,
                "unexpected PROXY protocol header on a listener without `proxy_protocol`",
            );
        }

        Ok(Some((io, self.into_context(address, tls, timer), h2)))
    }

    /// Reads any PROXY header, and counts the connection against the limit for its address.
    async fn read_opening(&mut self, stream: &mut BoxStream) -> Result<Opening, ConnectionRefusal> {
        let settings = &self.settings;
        let mut address = self.peer;
        let mut head = Vec::new();
        if !settings.listener.proxy_protocol.is_empty() {
            let from = &settings.listener.proxy_protocol;
            if !from.iter().any(|network| network.contains(&self.peer.ip())) {
                self.count_failure(
                    address,
                    "the source address is not allowed to send a PROXY header",
                );
                return Err(ConnectionRefusal::ProxyHeader);
            }

            let is_missing =
                || self.count_failure(self.peer, "missing or invalid PROXY protocol header");

            let proxied =
                tokio::time::timeout(PROXY_WAIT, read_proxy_header(stream, &mut head, is_missing));
            let proxied = proxied
                .await
                .map_err(|_elapsed| ConnectionRefusal::Slow)??;
            if let Some(header) = proxied {
                (address, self.called) = (header.source, header.destination);
            }
        }

        if !address.ip().to_canonical().is_loopback() && !self.environment.is_trusted(address.ip())
        {
            let limit = self.environment.connection_limits().per_address;
            let counted = self
                .counted
                .count_address(address.ip(), limit, &*self.environment.world);
            counted.inspect_err(|_| {
                self.count_failure(address, "too many connections from a single IP address")
            })?;
        }

        Ok(Opening {
            address,
            received: head,
        })
    }

    /// Does the TLS handshake.
    async fn secure(
        &self,
        server: &Arc<ServerTls>,
        rewound: PrefixedStream,
        address: SocketAddr,
        purpose: Purpose<'_>,
    ) -> Result<Secured, ConnectionRefusal> {
        let settings = &self.settings;
        let rewound: BoxStream = Box::new(rewound);

        // Health checks of load balancers connect and close. Some callers that distrust the
        // certificate close, too, but after their hello.
        let mut has_begun = false;
        let accepting = async {
            let hello = LazyConfigAcceptor::new(Acceptor::default(), rewound).await?;
            has_begun = true;

            let (name, tickets) = (&settings.listener.name, &self.environment.tickets);
            let wall = self.environment.world.wall_time();
            let handshake = match purpose {
                Purpose::Tunnel { alpn } => {
                    server.begin_tunnel_handshake(name, tickets, wall, alpn)
                }
                Purpose::Http => {
                    self.refuse_name_of_tunnel(hello.client_hello().server_name())?;
                    server.begin_handshake(name, tickets, wall)
                }
            };
            let accepted = hello.into_stream(handshake.config.clone()).await?;
            io::Result::Ok((accepted, handshake))
        };

        let within = settings.listener.bounds.tls_handshake;
        let (accepted, handshake) = match tokio::time::timeout(within, Box::pin(accepting)).await {
            Ok(Ok(accepted)) => accepted,
            Ok(Err(error)) => {
                let has_left = matches!(
                    error.kind(),
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
                );

                let reason = describe_caller_handshake_error(&error);
                if has_begun || !has_left {
                    self.count_failure(address, &format!("TLS handshake failed: {reason}"));
                }
                if !has_left {
                    self.log_failed_handshake(address, &reason);
                }

                self.keep_failed_handshake(address, reason);
                return Err(ConnectionRefusal::TlsHandshake);
            }
            Err(_elapsed) => {
                if has_begun {
                    self.count_failure(address, "TLS handshake timed out");
                }

                self.keep_failed_handshake(
                    address,
                    "the handshake timed out (`bounds.tls_handshake`)".to_owned(),
                );
                return Err(ConnectionRefusal::Slow);
            }
        };

        let session = accepted.get_ref().1;
        let tunnel_protocol = match purpose {
            Purpose::Http => None,
            Purpose::Tunnel { alpn } => alpn
                .iter()
                .find(|name| session.alpn_protocol() == Some(name.as_bytes())),
        };

        Ok(Secured {
            is_h2: session.alpn_protocol() == Some(b"h2"),
            session: TlsSession {
                server: server.clone(),
                tunnel_protocol: tunnel_protocol.cloned(),
                server_name: session.server_name().map(Into::into),
                certificate: session
                    .peer_certificates()
                    .and_then(|chain| read_certificate(chain.first()?))
                    .map(Box::new),
                chain: handshake
                    .into_chain(session.peer_certificates())
                    .map(Box::new),
                version: match session.protocol_version() {
                    Some(rustls::ProtocolVersion::TLSv1_2) => "1.2",
                    _ => "1.3",
                },
            },
            stream: Box::new(accepted),
        })
    }

    fn into_context(
        self,
        address: SocketAddr,
        tls: Option<TlsSession>,
        timer: Arc<ConnectionTimer>,
    ) -> Arc<ConnectionContext> {
        Arc::new(ConnectionContext {
            environment: self.environment,
            listener: self.listener,
            settings: self.settings,
            port: self.port,
            peer: self.peer,
            called: self.called,
            address,
            address_text: address_text(address.ip().to_canonical()),
            tls,
            timer,
            requests: AtomicU64::new(0),
            wrong_keys: AtomicU32::new(0),
            private: Default::default(),
            _counted: self.counted,
        })
    }

    fn count_failure(&self, caller: SocketAddr, cause: &str) {
        failures::count(&self.environment, &self.listener, caller.ip(), cause);
    }

    fn log_failed_handshake(&self, caller: SocketAddr, reason: &str) {
        let may_log =
            lock(&self.listener.failed_handshakes).may_log(reason, self.environment.world.now());
        if may_log {
            log!(
                self.environment.world.log(),
                Info,
                Tls,
                "listener {}: TLS handshake with {caller} failed: {reason}",
                self.listener.name
            );
        } else {
            log!(
                self.environment.world.log(),
                Debug,
                Tls,
                "listener {}: TLS handshake with {caller} failed: {reason}",
                self.listener.name
            );
        }
    }

    fn keep_failed_handshake(&self, caller: SocketAddr, reason: String) {
        lock(&self.listener.failed_handshakes).keep(FailedHandshake {
            at: self.environment.world.wall_time(),
            caller,
            reason,
        });
    }
}

fn count_end(ended: Result<(), ConnectionEnd>, caller: &ConnectionContext, h2: bool) {
    let Err(ended) = ended else { return };
    caller.listener.metrics.count_end(ended);
    if let Some(cause) = unreadable_cause(ended, &caller.timer)
        && h2
    {
        failures::count(
            &caller.environment,
            &caller.listener,
            caller.address.ip(),
            cause.reason,
        );
        caller
            .environment
            .log_unread(caller.address.ip(), cause, None);
    }
}

/// The log entry for an HTTP/2 connection that was closed because of what its caller sent. HTTP/1
/// answers such errors with a response.
fn unreadable_cause(ended: ConnectionEnd, timer: &ConnectionTimer) -> Option<UnreadableCause> {
    let (code, reason) = match ended {
        ConnectionEnd::Malformed => (
            ErrorCode::MalformedRequest,
            "received data that is not valid HTTP/2",
        ),
        ConnectionEnd::HeadTooLarge => {
            (ErrorCode::HeadTooLarge, "the request headers are too large")
        }
        ConnectionEnd::Flood => (ErrorCode::MalformedRequest, "too many control frames"),
        ConnectionEnd::HeadTimeout if timer.is_in_head() => (
            ErrorCode::HeadTooSlow,
            "timed out reading the request headers",
        ),
        _ => return None,
    };

    Some(UnreadableCause {
        status: None,
        code,
        reason,
        proto: "HTTP/2",
    })
}

async fn read_proxy_header(
    stream: &mut BoxStream,
    rest: &mut Vec<u8>,
    on_invalid: impl FnOnce(),
) -> Result<Option<ProxyAddresses>, ConnectionRefusal> {
    let mut decoder = ProxyHeaderDecoder::default();
    let mut buffer = [0_u8; 512];
    loop {
        let read = stream
            .read(&mut buffer)
            .await
            .map_err(|_| ConnectionRefusal::ProxyHeader)?;
        if read == 0 {
            return Err(ConnectionRefusal::ProxyHeader);
        }

        match decoder.feed(&buffer[..read]) {
            ProxyHeaderProgress::NeedMore => {}
            ProxyHeaderProgress::Done { header, consumed } => {
                rest.extend_from_slice(&buffer[consumed..read]);
                return Ok(header);
            }
            ProxyHeaderProgress::Bad(_) => {
                on_invalid();
                return Err(ConnectionRefusal::ProxyHeader);
            }
        }
    }
}

/// Whether the connection begins with the HTTP/2 preface. Reads no more than needed to decide that.
async fn sniff(io: &mut GuardedStream) -> io::Result<bool> {
    loop {
        let seen = io.peeked();
        let compared = seen.len().min(PREFACE.len());
        if seen[..compared] != PREFACE[..compared] {
            return Ok(false);
        }
        if compared == PREFACE.len() {
            return Ok(true);
        }
        io.peek_more().await?;
    }
}
