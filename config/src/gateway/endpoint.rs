//! Upstream endpoints: their addresses and locality, DNS discovery, and the HTTP version and TLS
//! settings for connecting to them.

use crate::NodeConfig;
use serde::Serialize;
use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use strum::IntoStaticStr;

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct Endpoint {
    pub tls: bool,
    /// A host name, an IP address without brackets, or the path of a Unix socket.
    pub host: Arc<str>,
    /// The endpoint's port. 0 for a Unix socket.
    pub port: u16,
    /// The load balancing weight. It applies to each address of the host.
    pub weight: u32,
    /// The endpoint's region. `None` means the node's region.
    pub region: Option<Arc<str>>,
    /// The endpoint's zone. `None` means the node's zone.
    pub zone: Option<Arc<str>>,
    /// The endpoint's failover priority. Endpoints with a higher number are used when those with
    /// lower numbers cannot carry the load.
    pub priority: u16,
    /// Whether the endpoint gets no new requests.
    pub drain: bool,
}

impl Endpoint {
    /// Creates an endpoint with the default weight and priority, in the node's own region and zone.
    pub fn new(tls: bool, host: Arc<str>, port: u16) -> Self {
        Self {
            tls,
            host,
            port,
            weight: 1,
            region: None,
            zone: None,
            priority: 0,
            drain: false,
        }
    }

    /// Returns a copy with only what connections to the endpoint depend on: TLS, host and port.
    /// Weight, priority, region, zone and drain state have their defaults.
    pub fn identity(&self) -> Self {
        Self::new(self.tls, Arc::clone(&self.host), self.port)
    }

    /// Returns the address if the host is an IP address.
    pub fn address(&self) -> Option<SocketAddr> {
        self.host
            .parse()
            .ok()
            .map(|ip: IpAddr| SocketAddr::new(ip, self.port))
    }

    pub fn socket(&self) -> Option<&Path> {
        self.host.starts_with('/').then(|| Path::new(&*self.host))
    }

    /// Whether the endpoint's host is a name that has to be resolved in DNS.
    pub fn needs_lookup(&self) -> bool {
        self.address().is_none() && self.socket().is_none()
    }

    /// Returns how far the endpoint is from a node. An endpoint without region or zone counts as
    /// being in those of the node.
    pub fn locality(&self, node: &NodeConfig) -> Locality {
        let same = |place: &Option<Arc<str>>, of_node: &Arc<str>| {
            place.as_ref().is_none_or(|place| place == of_node)
        };

        match (
            same(&self.region, &node.region),
            same(&self.zone, &node.zone),
        ) {
            (true, true) => Locality::Zone,
            (true, false) => Locality::Region,
            (false, _) => Locality::Elsewhere,
        }
    }

    /// `host:port`, with brackets around an IPv6 address. A trailing dot of the host is removed,
    /// because many servers do not recognise their name with it. A socket is `unix:PATH`.
    pub fn authority(&self) -> String {
        if self.socket().is_some() {
            return format!("unix:{}", self.host);
        }

        let host = self.host.strip_suffix('.').unwrap_or(&self.host);
        if host.contains(':') {
            format!("[{host}]:{}", self.port)
        } else {
            format!("{host}:{}", self.port)
        }
    }
}

/// How far away an endpoint is, nearest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Locality {
    Zone,
    Region,
    Elsewhere,
}

impl Locality {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// How endpoints are looked up in DNS.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct DiscoveryPolicy {
    /// If set, all endpoints come from these SRV records.
    pub srv: Option<SrvLookup>,
    pub family: AddressFamily,
    /// Lower and upper limits on the time for which a DNS answer is used, whatever its TTL.
    #[serde(serialize_with = "super::serialize_duration")]
    pub ttl_min: Duration,
    #[serde(serialize_with = "super::serialize_duration")]
    pub ttl_max: Duration,
    /// How long the last addresses stay in use after DNS reports that the name does not exist.
    #[serde(serialize_with = "super::serialize_duration")]
    pub stale: Duration,
}

/// A lookup of SRV records (RFC 2782).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct SrvLookup {
    pub name: Arc<str>,
    /// Whether the endpoints found are reached over TLS.
    pub tls: bool,
}

/// Which addresses of a name are used.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressFamily {
    /// IPv4 if there is any, otherwise IPv6. Using both would count one host as two endpoints.
    Auto,
    Ipv4,
    Ipv6,
    Both,
}

/// HTTP version used with an endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EndpointProtocol {
    /// HTTP/1.1 without TLS; chosen by ALPN with TLS.
    Auto,
    H1,
    /// HTTP/2: with prior knowledge if there is no TLS, otherwise by ALPN.
    H2,
    /// No HTTP: the service is for tunnels, and TLS offers nothing by ALPN.
    Tcp,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize)]
pub struct EndpointTls {
    /// PEM file with the trusted CAs; `None` means those of the system.
    pub ca: Option<PathBuf>,
    /// Client certificate that is presented to endpoints.
    pub identity: Option<ClientCertificateFiles>,
    /// Name for SNI and certificate verification; `None` means the endpoint's host.
    pub server_name: Option<Arc<str>>,
    /// A check of the endpoint's certificate that replaces the check of the server name. Only
    /// Kubernetes objects set it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<CertificateCheck>,
}

/// How an endpoint's certificate is checked when it is not verified against the server name.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateCheck {
    /// The certificate must have one of these DNS names or URIs.
    Names(Arc<[Arc<str>]>),
    /// The certificate is not verified, not even its issuer.
    Unverified,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct ClientCertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}
