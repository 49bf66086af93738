//! Opens connections to Redis, and chooses the host name against which the server's TLS certificate
//! is verified.
//!
//! A Redis Cluster redirects clients to the addresses of its shards. In a managed cluster, the
//! certificate contains only the host name that users configure, while other clusters give each
//! shard its own certificate. So after a redirection, both the configured name and the shard's name
//! are accepted.

use super::{
    PROBE_TIMEOUT, RedisPurpose,
    bounded_stream::{BoundedStream, ReplyAllowance},
    sign_in::{RedisLogin, SignIn},
};
use crate::{
    http_client::ProxySettings,
    upstream::{ConnectError, ConnectTarget, ConnectionPurpose, Upstreams},
    upstream_credentials::TokenKeeper,
};
use actors::service::endpoint_list::LocatedEndpoint;
use cluster::{BoxFuture, BoxStream, World};
use config::{Endpoint, EndpointProtocol, EndpointTls, RedisConfig, RedisServer};
use real_world::address_guard::ConnectingPart;
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use std::{net::IpAddr, path::Path, sync::Arc, time::SystemTime};
use tls::{ReadFile, SystemRoots, TlsError, UpstreamTls};
use tokio::time::timeout;

/// The parts of the node that are needed to connect to Redis, such as the network and the system's
/// CAs.
#[derive(Clone, Copy)]
pub(crate) struct RedisDialer<'a> {
    pub(crate) world: &'a dyn World,
    pub(crate) roots: &'a SystemRoots,
    pub(crate) upstreams: &'a Upstreams,
    /// The HTTP proxy settings for requests to token endpoints.
    pub(crate) proxy: &'a ProxySettings,
}

/// A server to connect to.
pub(super) struct RedisTarget {
    pub(super) server: RedisServer,
    /// The host in the configured Redis `address`, which has led to this server directly or by a
    /// redirection.
    pub(super) configured: Arc<str>,
}

impl RedisTarget {
    pub(super) fn configured(server: &RedisServer) -> Self {
        Self {
            server: server.clone(),
            configured: server.host.clone(),
        }
    }
}

/// An open connection.
pub(super) struct RedisLink {
    pub(super) commands: MultiplexedConnection,
    pub(super) allowance: ReplyAllowance,
}

impl RedisDialer<'_> {
    /// Returns a connection that has signed in, and the future that has to be polled for it to
    /// work.
    pub(super) async fn dial(
        self,
        sign_in: SignIn<'_>,
        target: &RedisTarget,
        login: &RedisLogin,
        purpose: RedisPurpose,
    ) -> Result<(RedisLink, BoxFuture<'static, ()>), String> {
        let settings = sign_in.settings;
        let stream = BoundedStream::new(self.open(settings, target).await?, purpose);
        let allowance = stream.allowance.clone();

        // Requests have a shorter time limit of their own.
        let config = AsyncConnectionConfig::new()
            .set_response_timeout(Some(PROBE_TIMEOUT.max(settings.wait)))
            .set_connection_timeout(Some(PROBE_TIMEOUT));
        let info = login.connection_info();
        let greeted = timeout(
            PROBE_TIMEOUT,
            MultiplexedConnection::new_with_config(&info, stream, config),
        )
        .await;

        let (link, driver) = greeted
            .map_err(|_| "timed out waiting for a reply".to_string())?
            .map_err(|error| match error.kind() {
                redis::ErrorKind::AuthenticationFailed => sign_in.failed(login, &error),
                _ => error.to_string(),
            })?;

        Ok((
            RedisLink {
                commands: link,
                allowance,
            },
            Box::pin(driver),
        ))
    }

    async fn open(
        self,
        settings: &RedisConfig,
        RedisTarget { server, configured }: &RedisTarget,
    ) -> Result<BoxStream, String> {
        let located = LocatedEndpoint::from_configuration(Endpoint::new(
            settings.tls,
            server.host.clone(),
            server.port,
        ));
        let target = ConnectTarget::new(
            &located,
            EndpointProtocol::H1,
            self.upstreams.name_servers.for_part(ConnectingPart::Redis),
        );

        let load = |name: Option<Arc<str>>| {
            load_tls(
                settings,
                name,
                self.roots,
                &|path| read_file(settings, self.world, path),
                self.world.wall_time(),
            )
            .map_err(|error| error.to_string())
        };

        // A name comes first, because a proxy before the shards may choose one by it.
        let (first, second) = match server.host.parse::<IpAddr>() {
            Ok(_) => (Some(configured.clone()), None),
            Err(_) => (None, Some(configured.clone())),
        };

        let tls = load(first)?;
        let dialed = match target
            .dial(
                self.world,
                tls.as_ref(),
                ConnectionPurpose::Requests,
                PROBE_TIMEOUT,
            )
            .await
        {
            Err(error @ ConnectError::Tls(_)) if server.host != *configured => {
                let tls = load(second)?;
                target
                    .dial(
                        self.world,
                        tls.as_ref(),
                        ConnectionPurpose::Requests,
                        PROBE_TIMEOUT,
                    )
                    .await
                    .map_err(|_| error)
            }
            dialed => dialed,
        };

        dialed
            .map(|dialed| dialed.stream)
            .map_err(|error| error.to_string())
    }
}

/// Reads the certificates and keys that `[redis]` names. Blocks.
pub fn check_files(
    settings: &RedisConfig,
    roots: &SystemRoots,
    world: &dyn World,
) -> Result<(), TlsError> {
    let wall = world.wall_time();
    let read = |path: &Path| read_file(settings, world, path);
    load_tls(settings, None, roots, &read, wall)?;

    let tokens = settings
        .credentials
        .as_ref()
        .and_then(|credentials| TokenKeeper::new(credentials, None, world.now()));
    tokens.map_or(Ok(()), |tokens| {
        tokens.load_tls(roots, &read, wall).map(drop)
    })
}

/// Reads a file that `[redis]` names, from its document or from the disk. Blocks.
pub(super) fn read_file(
    settings: &RedisConfig,
    world: &dyn World,
    path: &Path,
) -> std::io::Result<Vec<u8>> {
    settings
        .carried
        .read(path)
        .unwrap_or_else(|| world.disk().read(path))
}

/// Loads the TLS settings for Redis. `None` for connections without TLS. Without a `server_name`,
/// the certificate has to have the host that is connected to.
fn load_tls(
    settings: &RedisConfig,
    server_name: Option<Arc<str>>,
    roots: &SystemRoots,
    read: ReadFile<'_>,
    wall: SystemTime,
) -> Result<Option<UpstreamTls>, TlsError> {
    let files = EndpointTls {
        ca: settings.ca.clone(),
        identity: settings.identity.clone(),
        server_name,
        check: None,
    };
    settings
        .tls
        .then(|| UpstreamTls::load(&files, EndpointProtocol::H1, roots, read, wall))
        .transpose()
}
