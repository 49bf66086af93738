//! Opens connections to endpoints: resolves the name, connects by TCP, and does the TLS handshake
//! if the endpoint speaks TLS.

use super::proxy_header::{self, CallerAddresses};
use actors::service::endpoint_list::LocatedEndpoint;
use cluster::{BoxStream, World, lock, log, resolve};
use config::{Endpoint, EndpointProtocol, ProxyProtocolVersion};
use http::HeaderValue;
use real_world::resolve::NameServers;
use std::{
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tls::{UpstreamTls, describe_handshake_error};
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// How long the addresses of a name are used before it is resolved again.
const NAME_FRESH: Duration = Duration::from_secs(10);

/// The address of an endpoint and its protocol.
pub struct ConnectTarget {
    pub host: Arc<str>,
    pub port: u16,
    pub protocol: EndpointProtocol,
    pub tls: bool,
    /// Set if every connection begins with a PROXY header.
    pub proxy_protocol: Option<ProxyProtocolVersion>,
    /// `host:port`, or the host alone if the port is the scheme's default. Sent as `Host` unless
    /// the route sets another one.
    pub authority: HeaderValue,
    /// Set if the address is known, so that the name is not resolved.
    address: Option<SocketAddr>,
    /// The endpoint's address in the other family (IPv4 or IPv6).
    fallback_address: Option<SocketAddr>,
    /// Whether the last connection succeeded at `fallback_address`. The next one tries that address
    /// first.
    prefers_fallback: AtomicBool,
    pub name_servers: NameServers,
    resolved: Mutex<Option<(Instant, Arc<[SocketAddr]>)>>,
}

/// An open connection, after the TLS handshake if there is one.
pub struct DialedConnection {
    pub stream: BoxStream,
    pub is_h2: bool,
}

/// The use of a connection, which decides the protocols that TLS offers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionPurpose {
    Requests,
    /// A connection for a protocol upgrade, or for a login with NTLM. Both work over HTTP/1.1 only.
    Upgrade,
    /// A connection whose bytes are only relayed.
    Tunnel,
    /// The same, after PostgreSQL's request for TLS.
    PostgresTunnel,
}

impl ConnectionPurpose {
    fn is_tunnel(self) -> bool {
        matches!(self, Self::Tunnel | Self::PostgresTunnel)
    }
}

#[derive(Debug)]
pub enum ConnectError {
    /// The name could not be resolved.
    Name(io::Error),
    Refused(io::Error),
    Tls(io::Error),
    TimedOut,
    /// The upstream has `max_connections`, and none came free in time.
    PoolFull,
    /// The maximum number of the service's requests already waits for a connection.
    WaitingFull,
}

impl std::error::Error for ConnectError {}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(error) => write!(f, "DNS resolution failed: {error}"),
            Self::Refused(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                f.write_str("connection refused")
            }
            Self::Refused(error) => write!(f, "{error}"),
            Self::Tls(error) => write!(f, "tls: {}", describe_handshake_error(error)),
            Self::TimedOut => f.write_str("connect timed out"),
            Self::PoolFull => f.write_str("all connections busy"),
            Self::WaitingFull => f.write_str("too many requests waiting for a connection"),
        }
    }
}

/// Whether an error is the TLS alert with which an endpoint refuses a client certificate, or the
/// lack of one.
#[cold]
pub(super) fn is_certificate_alert(error: &io::Error) -> bool {
    use rustls::AlertDescription::*;

    let alerts = [
        HandshakeFailure,
        BadCertificate,
        UnsupportedCertificate,
        CertificateRevoked,
        CertificateExpired,
        CertificateUnknown,
        UnknownCA,
        AccessDenied,
        DecryptError,
        CertificateRequired,
    ];

    // `h2` keeps only the text of an error, so it is compared with what rustls would write.
    let text = error.to_string();
    alerts
        .into_iter()
        .any(|alert| rustls::Error::AlertReceived(alert).to_string() == text)
}

impl ConnectTarget {
    /// Creates the connection target for an endpoint. `name_servers` are used if the endpoint is a
    /// name without a known address.
    pub fn new(
        located: &LocatedEndpoint,
        protocol: EndpointProtocol,
        name_servers: NameServers,
    ) -> Self {
        let endpoint = &located.endpoint;
        let own_port = if endpoint.tls { 443 } else { 80 };
        let mut authority = endpoint.authority();
        if endpoint.socket().is_some() {
            authority = "localhost".into();
        } else if endpoint.port == own_port {
            authority.truncate(authority.len() - endpoint.port.to_string().len() - 1);
        }

        Self {
            host: endpoint.host.clone(),
            port: endpoint.port,
            protocol,
            tls: endpoint.tls,
            proxy_protocol: None,
            authority: HeaderValue::try_from(authority)
                .expect("a checked endpoint's authority is a header value"),
            address: located.address,
            fallback_address: located.fallback_address,
            prefers_fallback: AtomicBool::new(false),
            name_servers,
            resolved: Mutex::new(None),
        }
    }

    /// The name that logs and the admin API use.
    pub fn endpoint_name(&self) -> String {
        self.located(self.port).name()
    }

    #[inline]
    fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }

    /// Returns the endpoint's name for the access log: its authority, or the path of its Unix
    /// socket.
    #[inline]
    pub fn short_name(&self) -> Option<&str> {
        if self.is_socket() {
            Some(&self.host)
        } else {
            self.authority.to_str().ok()
        }
    }

    pub(crate) fn host_and_port(&self) -> String {
        self.located(self.port).endpoint.authority()
    }

    /// The same host with another port, which gets no PROXY header.
    pub(super) fn with_port(&self, port: u16) -> Self {
        let proxy_protocol = if port == self.port {
            self.proxy_protocol
        } else {
            None
        };

        Self {
            proxy_protocol,
            ..Self::new(
                &self.located(port),
                self.protocol,
                self.name_servers.clone(),
            )
        }
    }

    pub(super) fn with_protocol(&self, protocol: EndpointProtocol) -> Self {
        Self {
            proxy_protocol: self.proxy_protocol,
            ..Self::new(
                &self.located(self.port),
                protocol,
                self.name_servers.clone(),
            )
        }
    }

    fn located(&self, port: u16) -> LocatedEndpoint {
        let at_port = |address: SocketAddr| SocketAddr::new(address.ip(), port);
        LocatedEndpoint {
            endpoint: Endpoint::new(self.tls, self.host.clone(), port),
            address: self.address.map(at_port),
            fallback_address: self.fallback_address.map(at_port),
        }
    }

    /// Opens a connection. `within` bounds name resolution, TCP and TLS together.
    pub async fn dial(
        &self,
        world: &dyn World,
        tls: Option<&UpstreamTls>,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<DialedConnection, ConnectError> {
        self.dial_for(None, world, tls, purpose, within).await
    }

    /// Opens a connection like `dial`, with the addresses of a caller for the PROXY header if there
    /// is one.
    pub(super) async fn dial_for(
        &self,
        caller: Option<CallerAddresses>,
        world: &dyn World,
        tls: Option<&UpstreamTls>,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<DialedConnection, ConnectError> {
        let dialing = self.dial_unbounded(caller, world, tls, purpose, within);
        match tokio::time::timeout(within, dialing).await {
            Ok(dialed) => dialed,
            Err(_elapsed) => {
                log!(
                    world.log(),
                    Debug,
                    Upstreams,
                    "connection to {} timed out after {}ms",
                    self.host_and_port(),
                    within.as_millis()
                );
                Err(ConnectError::TimedOut)
            }
        }
    }

    async fn dial_unbounded(
        &self,
        caller: Option<CallerAddresses>,
        world: &dyn World,
        tls: Option<&UpstreamTls>,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<DialedConnection, ConnectError> {
        let mut stream = match (self.address, self.fallback_address) {
            (Some(address), None) => self
                .connect_to(world, address, purpose)
                .await
                .map_err(ConnectError::Refused)?,
            (Some(address), Some(other)) => {
                self.connect_by_either(world, address, other, purpose, within)
                    .await?
            }
            (None, _) if self.is_socket() => self
                .connect_socket(world)
                .await
                .map_err(ConnectError::Refused)?,
            (None, _) => self.connect_by_name(world, purpose, within).await?,
        };

        if let Some(version) = self.proxy_protocol {
            stream
                .write_all(&proxy_header::encode(version, caller))
                .await
                .map_err(ConnectError::Refused)?;
        }

        if purpose == ConnectionPurpose::PostgresTunnel {
            protocol::postgres::request_tls(&mut stream)
                .await
                .map_err(ConnectError::Refused)?;
        }

        self.secure(world, stream, tls, purpose).await
    }

    /// Does the TLS handshake on an open connection, if there is one to do.
    pub async fn secure(
        &self,
        world: &dyn World,
        stream: BoxStream,
        tls: Option<&UpstreamTls>,
        purpose: ConnectionPurpose,
    ) -> Result<DialedConnection, ConnectError> {
        let protocol = if purpose.is_tunnel() {
            EndpointProtocol::Tcp
        } else {
            self.protocol
        };
        let Some(tls) = tls else {
            return Ok(DialedConnection {
                stream,
                is_h2: protocol == EndpointProtocol::H2,
            });
        };

        let name = tls
            .server_name(&self.host)
            .map_err(|error| ConnectError::Tls(io::Error::other(error.to_string())))?;
        let config = match purpose {
            ConnectionPurpose::Upgrade => tls.config_for_upgrade(),
            _ => tls.config(),
        };

        let handshake = TlsConnector::from(config)
            .connect(name.clone(), stream)
            .await;
        log!(
            world.log(),
            Debug,
            Tls,
            "handshake with {} (server name `{}`) {}",
            self.host_and_port(),
            name.to_str(),
            describe_handshake(&handshake)
        );

        let stream = handshake.map_err(ConnectError::Tls)?;
        let h2 = match (stream.get_ref().1.alpn_protocol(), protocol) {
            _ if purpose.is_tunnel() => false,
            (Some(b"h2"), _) => true,
            (_, EndpointProtocol::H2) => {
                return Err(ConnectError::Tls(io::Error::other(
                    "endpoint did not negotiate h2 via ALPN",
                )));
            }
            _ => false,
        };

        Ok(DialedConnection {
            stream: Box::new(stream),
            is_h2: h2,
        })
    }

    /// Checks that an address is allowed, and connects to it. Every connection to a target is
    /// opened here, so the address that is checked is the one that is connected to.
    async fn connect_to(
        &self,
        world: &dyn World,
        address: SocketAddr,
        purpose: ConnectionPurpose,
    ) -> io::Result<BoxStream> {
        self.name_servers.guard.check_address(address)?;
        if purpose.is_tunnel() {
            self.name_servers.guard.check_tunnel(address, world)?;
        }

        let (log, host) = (world.log(), &self.host);
        log!(log, Debug, Upstreams, "connecting to {host} at {address}");

        let connected = world.connect(address).await;
        match &connected {
            Ok(_) => log!(log, Debug, Upstreams, "connected to {host} at {address}"),
            Err(error) => log!(
                log,
                Debug,
                Upstreams,
                "cannot connect to {host} at {address}: {error}"
            ),
        }
        connected
    }

    async fn connect_socket(&self, world: &dyn World) -> io::Result<BoxStream> {
        let path = std::path::Path::new(&*self.host);
        self.name_servers.guard.check_socket(path, &*world.disk())?;
        world.connect_socket(path).await
    }

    /// Connects to one of an endpoint's two addresses (IPv4 and IPv6), trying first the one that
    /// worked last time.
    async fn connect_by_either(
        &self,
        world: &dyn World,
        address: SocketAddr,
        other: SocketAddr,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<BoxStream, ConnectError> {
        let addresses = if self.prefers_fallback.load(Relaxed) {
            [other, address]
        } else {
            [address, other]
        };

        let (stream, reached) = connect_to_first(self, world, &addresses, purpose, within).await?;
        self.prefers_fallback.store(reached == other, Relaxed);
        Ok(stream)
    }

    async fn connect_by_name(
        &self,
        world: &dyn World,
        purpose: ConnectionPurpose,
        within: Duration,
    ) -> Result<BoxStream, ConnectError> {
        let started = world.now();
        let addresses = self.addresses(world).await?;
        let left = within.saturating_sub(world.now() - started);
        let connected = connect_to_first(self, world, &addresses, purpose, left).await;
        if connected.is_err() {
            // The name may have other addresses by now.
            self.forget_addresses();
        }

        connected.map(|(stream, _)| stream)
    }

    async fn addresses(&self, world: &dyn World) -> Result<Arc<[SocketAddr]>, ConnectError> {
        let now = world.now();
        let known = self.lock().clone();
        if let Some((at, addresses)) = &known
            && now.saturating_duration_since(*at) < NAME_FRESH
        {
            return Ok(addresses.clone());
        }

        match (
            resolve(world, &self.name_servers.get(), &self.host, self.port).await,
            known,
        ) {
            (Ok(found), _) if !found.is_empty() => {
                let found: Arc<[SocketAddr]> = found.into();
                *self.lock() = Some((now, found.clone()));
                Ok(found)
            }
            // If the resolver fails, the last known addresses are used.
            (_, Some((_, stale))) => Ok(stale),
            (Ok(_), None) => Err(ConnectError::Name(io::Error::other(
                "no addresses found for the host name",
            ))),
            (Err(error), None) => Err(ConnectError::Name(error)),
        }
    }

    fn forget_addresses(&self) {
        if let Some((at, _)) = self.lock().as_mut() {
            *at = at.checked_sub(NAME_FRESH).unwrap_or(*at);
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(Instant, Arc<[SocketAddr]>)>> {
        lock(&self.resolved)
    }
}

#[cold]
fn describe_handshake(handshake: &io::Result<TlsStream<BoxStream>>) -> String {
    let session = match handshake {
        Ok(stream) => stream.get_ref().1,
        Err(error) => return format!("failed: {}", describe_handshake_error(error)),
    };

    let version = session
        .protocol_version()
        .and_then(|version| version.as_str());
    let suite = session
        .negotiated_cipher_suite()
        .and_then(|suite| suite.suite().as_str());
    format!(
        "succeeded: {}, {}, ALPN {}",
        version.unwrap_or("unknown version"),
        suite.unwrap_or("unknown cipher suite"),
        String::from_utf8_lossy(session.alpn_protocol().unwrap_or(b"none"))
    )
}

/// Tries addresses in order. One that does not respond may use half of the remaining time, so that
/// there is time for the next.
async fn connect_to_first(
    target: &ConnectTarget,
    world: &dyn World,
    addresses: &[SocketAddr],
    purpose: ConnectionPurpose,
    within: Duration,
) -> Result<(BoxStream, SocketAddr), ConnectError> {
    let started = world.now();
    let mut failure = ConnectError::Name(io::Error::other("no addresses found for the host name"));
    for (index, address) in addresses.iter().enumerate() {
        let left = within.saturating_sub(world.now() - started);
        let share = if index + 1 == addresses.len() {
            left
        } else {
            left / 2
        };

        let connecting = target.connect_to(world, *address, purpose);
        let failed = match tokio::time::timeout(share, connecting).await {
            Ok(Ok(stream)) => return Ok((stream, *address)),
            Ok(Err(error)) => ConnectError::Refused(error),
            Err(_elapsed) => ConnectError::TimedOut,
        };

        // "Connection refused" is the more useful error: the other one is often only that this
        // machine has no route for the other family.
        if !matches!(
            &failure,
            ConnectError::Refused(error) if error.kind() == io::ErrorKind::ConnectionRefused
        ) {
            failure = failed;
        }
    }

    Err(failure)
}

#[cfg(test)]
mod tests;
