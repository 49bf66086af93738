//! The state of a caller's connection that its requests share, such as its addresses and TLS
//! session.

pub(crate) mod failures;
pub(crate) mod open_streams;
pub(crate) mod timer;

use self::timer::ConnectionTimer;
use crate::request::{
    environment::RequestEnvironment,
    rejection::{Rejection, ResponseCut},
};
use actors::{credentials::certificate::PresentedCertificate, service::EndpointFailure};
use config::ListenerConfig;
use live::{
    connection_counts::CountedConnection,
    drain::DrainStage,
    listeners::{ListenerSettings, LiveListener},
};
use outbound::upstream::PrivateConnections;
use protocol::{
    caller_address::{AddressText, ConnectionFacts},
    head_checks::CheckedHead,
};
use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::SystemTime,
};
use tls::{ChainStanding, ClientChain, ServerTls};

/// What the requests on one connection of a caller share.
pub struct ConnectionContext {
    pub(crate) environment: Arc<RequestEnvironment>,
    pub(crate) listener: Arc<LiveListener>,
    pub(crate) settings: Arc<ListenerSettings>,
    /// The port at which the connection was accepted.
    pub(crate) port: u16,
    /// The address of the other end of the socket.
    pub(crate) peer: SocketAddr,
    /// The caller's address: the peer's own, or the one in its PROXY header.
    pub(crate) address: SocketAddr,
    /// The address that the caller has connected to: the socket's, or that in its PROXY header.
    pub(crate) called: SocketAddr,
    /// The caller's IP address as a string, as it is sent to endpoints.
    pub(crate) address_text: AddressText,
    pub(crate) tls: Option<TlsSession>,
    pub(crate) timer: Arc<ConnectionTimer>,
    /// The number of requests that have begun on this connection.
    pub(crate) requests: AtomicU64,
    /// The number of unknown API keys that were sent on this connection.
    pub(crate) wrong_keys: AtomicU32,
    /// The connections to endpoints that this caller has authenticated, as with NTLM, and that
    /// other callers must not share.
    pub(crate) private: OnceLock<Arc<PrivateConnections>>,
    /// Counts the connection against the limits on open connections until it is dropped.
    pub(crate) _counted: CountedConnection,
}

impl ConnectionContext {
    /// Whether the caller is a trusted proxy. Then the addresses in its headers are used.
    pub(crate) fn is_trusted(&self) -> bool {
        self.environment.is_trusted(self.address.ip())
    }

    /// Whether a failure is ignored for the endpoint's health. A timeout is ignored if the caller
    /// has closed its sending side, because that caller has probably gone and nothing waits for the
    /// response.
    pub(crate) fn excuses(&self, failure: EndpointFailure) -> bool {
        failure == EndpointFailure::Timeout && self.timer.is_half_closed()
    }

    /// Why shoal has closed the connection, which cuts off the responses in progress. `None` if it
    /// has not.
    pub(super) fn response_cut(&self) -> Option<ResponseCut> {
        if self.timer.has_write_stalled() {
            Some(ResponseCut::Stalled)
        } else if self.timer.is_cut_off() {
            Some(ResponseCut::Memory)
        } else if self.listener.drain.stage() == DrainStage::Aborted {
            Some(ResponseCut::Drained)
        } else {
            None
        }
    }

    /// The size of the largest request head that the HTTP codec has to accept, in bytes. The codec
    /// reads a head before its route is known. So if the listener has `transparent` routes, which
    /// pass requests on as they were sent, their limit applies here, and other routes apply the
    /// listener's normal limit later.
    pub(crate) fn head_size_max(&self) -> u64 {
        let listener = &self.settings.listener;
        let has_transparent = self
            .environment
            .snapshot
            .load()
            .transparent
            .as_ref()
            .is_some_and(|routes| routes.are_at(&listener.name));

        if has_transparent {
            listener.transparent.bounds.head_size.0
        } else {
            listener.bounds.head_size.0
        }
    }

    pub(crate) fn connection_facts(&self) -> ConnectionFacts {
        let proxied = (self.address != self.peer).then(|| self.address.ip());
        ConnectionFacts {
            peer: self.peer.ip(),
            proxied,
            tls: self.tls.is_some(),
        }
    }

    #[inline]
    pub fn info(&self) -> ConnectionInfo<'_> {
        let tls = self
            .tls
            .as_ref()
            .map(|tls| (&*tls.server, tls.server_name.as_deref()));
        ConnectionInfo {
            listener: &self.settings.listener,
            port: self.port,
            facts: self.connection_facts(),
            tls,
        }
    }

    /// Applies the listener's current rules for client certificates to a request.
    #[inline(never)]
    pub(super) fn check_certificate(
        &self,
        session: &TlsSession,
        wall: SystemTime,
    ) -> Result<(), Rejection> {
        let settings = self.listener.settings.load();
        let Some(tls) = &settings.tls else {
            return Ok(());
        };

        match tls.standing_of(session.chain.as_deref(), wall) {
            ChainStanding::Valid => Ok(()),
            ChainStanding::Ending => {
                self.close_in_order();
                Ok(())
            }
            ChainStanding::Refused(why) => {
                self.close_in_order();
                Err(Rejection::for_certificate(why))
            }
        }
    }

    /// Ends the connection after the current requests, so that its caller can show a new certificate.
    fn close_in_order(&self) {
        self.timer.close_after_response();
        self.timer.request_shutdown();
    }

    /// Counts a request. Returns true if it has to be the last one on the connection.
    pub(crate) fn count_request(&self) -> bool {
        let served = self.requests.fetch_add(1, Relaxed) + 1;
        served >= self.settings.listener.bounds.requests_per_connection
            || self.listener.drain.is_announced()
    }

    /// Returns a context without a connection, for the tests of `node`.
    #[cfg(feature = "for-tests")]
    pub fn for_test(
        environment: &Arc<RequestEnvironment>,
        listener: &Arc<LiveListener>,
        address: SocketAddr,
        server_name: Option<&str>,
    ) -> Arc<Self> {
        use live::connection_counts::ConnectionCountLimits;
        use protocol::caller_address::address_text;

        let settings = listener.settings.load_full();
        let tls = settings.tls.clone();
        let counted = environment.connections.admit(
            listener,
            usize::MAX,
            &ConnectionCountLimits {
                total: usize::MAX,
                per_address: usize::MAX,
            },
        );

        Arc::new(Self {
            environment: environment.clone(),
            listener: listener.clone(),
            port: 8080,
            peer: address,
            called: listener.address,
            address,
            address_text: address_text(address.ip().to_canonical()),
            tls: tls.map(|server| TlsSession {
                server,
                server_name: server_name.map(Into::into),
                version: "1.3",
                tunnel_protocol: None,
                certificate: None,
                chain: None,
            }),
            timer: Arc::new(ConnectionTimer::new(environment.world.clone())),
            requests: AtomicU64::new(0),
            wrong_keys: AtomicU32::new(0),
            private: OnceLock::new(),
            _counted: counted.expect("there is room without bounds"),
            settings,
        })
    }
}

/// The results of a TLS handshake.
pub(crate) struct TlsSession {
    pub(crate) server: Arc<ServerTls>,
    pub(crate) server_name: Option<Arc<str>>,
    pub(crate) version: &'static str,
    /// The protocol that the caller of a tunnel has chosen by ALPN.
    pub(crate) tunnel_protocol: Option<Arc<str>>,
    /// The client certificate, verified in this handshake or in the one whose session it resumes.
    pub(crate) certificate: Option<Box<PresentedCertificate>>,
    pub(crate) chain: Option<Box<ClientChain>>,
}

/// The properties of a connection that influence how its requests are handled.
pub struct ConnectionInfo<'a> {
    pub listener: &'a ListenerConfig,
    pub port: u16,
    pub facts: ConnectionFacts,
    /// The listener's certificates, and the server name (SNI) that the caller sent.
    pub tls: Option<(&'a ServerTls, Option<&'a str>)>,
}

impl ConnectionInfo<'_> {
    /// Refuses a host that the certificate of this connection does not cover (RFC 9110, section
    /// 15.5.20).
    #[inline]
    pub(crate) fn check_host(&self, head: &CheckedHead) -> Result<(), Rejection> {
        match self.tls {
            Some((_, Some(server_name))) if server_name.as_bytes() == head.host_bytes() => Ok(()),
            Some((tls, server_name)) if !tls.covers_host(server_name, head.host()) => {
                Err(Rejection::Misdirected)
            }
            _ => Ok(()),
        }
    }
}
