//! Decides whether a connection goes to a tunnel or is served by HTTP, on a listener with tunnels.
//!
//! Only a listener on which that depends on the server name reads ahead. On others the endpoint may
//! speak first, as MySQL does.

use super::{AcceptedConnection, Opening, Purpose};
use crate::request::{
    boxed,
    connection::timer::ConnectionTimer,
    tunnel::{self, OpenTunnel},
};
use cluster::BoxStream;
use config::{Route, TunnelKind};
use live::drain::DrainStage;
use protocol::{
    client_hello::{Hello, HelloReader, normal_name},
    postgres,
    stream_layers::PrefixedStream,
};
use real_world::TunnelSocket;
use std::{io, sync::Arc};
use telemetry::metrics::ConnectionRefusal;
use tokio::{io::AsyncReadExt as _, time::timeout};

/// The room for each read of a ClientHello.
const READ_SIZE: usize = 4 << 10;

/// What becomes of a connection.
enum Opened {
    Http(Box<(AcceptedConnection, BoxStream, Box<Opening>)>),
    Tunnel(Box<OpenTunnel>),
    /// The caller has left, or its tunnel has refused it.
    Ended,
}

impl AcceptedConnection {
    pub(crate) async fn serve_with_tunnels(self, stream: BoxStream) {
        let live = self.listener.clone();

        // Boxed, so that a quiet tunnel does not keep the memory that the other stages need.
        let opening = boxed(|| async {
            tokio::select! {
                biased;
                opened = self.open(stream) => opened,
                () = live.drain.wait_for(DrainStage::Aborted) => Err(ConnectionRefusal::Draining),
            }
        });

        match opening.await {
            Ok(Opened::Tunnel(mut tunnel)) => tunnel.run().await,
            Ok(Opened::Http(rest)) => {
                let (connection, stream, opening) = *rest;
                boxed(|| connection.serve(stream, Some(opening))).await;
            }
            Ok(Opened::Ended) => {}
            Err(refused) => live.metrics.count_refusal(refused),
        }
    }

    async fn open(mut self, mut stream: BoxStream) -> Result<Opened, ConnectionRefusal> {
        let mut opening = self.read_opening(&mut stream).await?;

        let (needs_hello, has_starttls) = self.first_bytes();
        let has_asked = has_starttls && self.accept_starttls(&mut stream, &mut opening).await?;

        let mut hello = None;
        if needs_hello {
            let Some(read) = self.read_hello(&mut stream, &mut opening).await? else {
                return Ok(Opened::Ended);
            };
            hello = Some(read);
        }

        let name = match &hello {
            Some(Hello::Tls(name)) => name.as_str(),
            Some(Hello::NoTls) | None => "",
        };
        let is_tls = matches!(hello, Some(Hello::Tls(_)));

        let tunnel = self.tunnel_for(name);
        let takes_starttls = tunnel.iter().any(|it| it.matcher.starttls().is_some());
        let why_not = match tunnel {
            _ if has_asked && !takes_starttls => {
                format!("no tunnel with `starttls` takes the server name `{name}`")
            }
            Some(tunnel) if tunnel.matcher.tunnel == Some(TunnelKind::Passthrough) && !is_tls => {
                "the caller does not use TLS".to_string()
            }
            Some(tunnel) => return self.open_tunnel(tunnel, stream, opening, name).await,
            None if is_tls && self.settings.tls.is_none() => {
                format!("no tunnel takes the server name `{name}`")
            }
            None => return Ok(Opened::Http(Box::new((self, stream, Box::new(opening))))),
        };
        Err(self.refuse_hello(&opening, why_not))
    }

    /// Returns whether a ClientHello has to be read, and whether a request for TLS may precede it.
    fn first_bytes(&self) -> (bool, bool) {
        let snapshot = self.environment.snapshot.load();
        let tunnels = snapshot.routing_table().tunnels_at(&self.listener.name);
        tunnels.map_or((false, false), |it| (it.needs_hello(), it.has_starttls()))
    }

    fn tunnel_for(&self, server_name: &str) -> Option<Arc<Route>> {
        let snapshot = self.environment.snapshot.load();
        let table = snapshot.routing_table();
        table
            .find_tunnel(&self.settings.listener, server_name)
            .cloned()
    }

    /// Agrees if the caller asks for TLS, and returns whether it has.
    async fn accept_starttls(
        &self,
        stream: &mut BoxStream,
        opening: &mut Opening,
    ) -> Result<bool, ConnectionRefusal> {
        let within = self.settings.listener.bounds.tls_handshake;
        match timeout(within, postgres::accept_tls(stream, &mut opening.received)).await {
            // A connection that has broken ends at the next read.
            Ok(has_asked) => Ok(has_asked.unwrap_or_default()),
            Err(_elapsed) => Err(ConnectionRefusal::Slow),
        }
    }

    /// Fails a handshake for HTTP if a tunnel has the name. That happens on an overloaded node, and
    /// if a reload has added the tunnel since the connection was accepted.
    pub(super) fn refuse_name_of_tunnel(&self, server_name: Option<&str>) -> io::Result<()> {
        let has_tunnels = self.environment.snapshot.load().has_tunnels;
        if has_tunnels && self.tunnel_for(&normal_name(server_name)).is_some() {
            return Err(io::Error::other("the server name belongs to a tunnel"));
        }
        Ok(())
    }

    /// Reads until the server name is known. `None` if the caller leaves without a byte, as the
    /// health checks of load balancers do.
    async fn read_hello(
        &self,
        stream: &mut BoxStream,
        opening: &mut Opening,
    ) -> Result<Option<Hello>, ConnectionRefusal> {
        let received = &mut opening.received;
        let reading = async {
            let mut reader = HelloReader::default();
            loop {
                if let Some(hello) = reader.read(received).map_err(|error| error.to_string())? {
                    return Ok(Some(hello));
                }

                received.reserve(READ_SIZE);
                match stream.read_buf(received).await {
                    Ok(1..) => {}
                    _ if received.is_empty() => return Ok(None),
                    _ => return Err("the connection ended within the ClientHello".to_string()),
                }
            }
        };

        let within = self.settings.listener.bounds.tls_handshake;
        match timeout(within, reading).await {
            Ok(Ok(hello)) => Ok(hello),
            Ok(Err(why)) => Err(self.refuse_hello(opening, why)),
            Err(_elapsed) => {
                let why = "no complete ClientHello arrived within `bounds.tls_handshake`";
                if !opening.received.is_empty() {
                    self.count_failure(opening.address, why);
                }
                self.keep_failed_handshake(opening.address, why.into());
                Err(ConnectionRefusal::Slow)
            }
        }
    }

    fn refuse_hello(&self, opening: &Opening, why: String) -> ConnectionRefusal {
        self.count_failure(opening.address, &format!("TLS handshake failed: {why}"));
        self.log_failed_handshake(opening.address, &why);
        self.keep_failed_handshake(opening.address, why);
        ConnectionRefusal::TlsHandshake
    }

    async fn open_tunnel(
        self,
        tunnel: Arc<Route>,
        mut stream: BoxStream,
        opening: Opening,
        server_name: &str,
    ) -> Result<Opened, ConnectionRefusal> {
        let Opening {
            address,
            mut received,
        } = opening;
        if let Some(socket) = TunnelSocket::from_stream(&stream) {
            socket.keep_alive();
        }

        let mut server_name = server_name.to_string();
        let mut tls = None;
        if tunnel.matcher.tunnel == Some(TunnelKind::Plain)
            && let Some(server) = &self.settings.tls
        {
            let rewound = PrefixedStream::new(std::mem::take(&mut received), stream);
            let alpn = tunnel.matcher.alpn();
            let secured = self
                .secure(server, rewound, address, Purpose::Tunnel { alpn })
                .await?;
            server_name = normal_name(secured.session.server_name.as_deref());
            (stream, tls) = (secured.stream, Some(secured.session));
        }

        let timer = Arc::new(ConnectionTimer::new(self.environment.world.clone()));
        let connection = self.into_context(address, tls, timer);
        let opened = tunnel::open(connection, stream, received.into(), &server_name).await;
        Ok(opened.map_or(Opened::Ended, |open| Opened::Tunnel(Box::new(open))))
    }
}
