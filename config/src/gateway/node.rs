//! The settings of the node itself.

use crate::ByteSize;
use ipnet::IpNet;
use serde::Serialize;
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct NodeConfig {
    pub name: Arc<str>,
    pub region: Arc<str>,
    pub zone: Arc<str>,
    pub state_dir: Option<PathBuf>,
    /// Threads that serve requests; `None` means one per core.
    pub workers: Option<usize>,
    /// The maximum number of connections on all listeners together.
    pub max_connections: usize,
    /// The maximum number of connections from one address. Loopback and trusted proxies are exempt.
    pub max_connections_per_address: usize,
    /// Resident memory that the node stays below; `None` means what its cgroup allows.
    pub memory: Option<ByteSize>,
    pub upload_dir: PathBuf,
    pub upload_space: ByteSize,
    /// Whether the node sheds load while its worker threads cannot keep up, by refusing the least
    /// important requests.
    pub overload: bool,
    /// Networks whose `X-Forwarded-*`, `Forwarded` and PROXY headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The headers in which trusted proxies name the caller's address. Empty means
    /// `X-Forwarded-For` or `Forwarded`.
    #[serde(
        serialize_with = "super::header_names",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub client_ip_headers: Vec<http::HeaderName>,
    /// DNS servers, asked in this order. If empty, those of the system.
    pub dns: Vec<SocketAddr>,
    /// How long a draining node still accepts connections, so that load balancers notice.
    #[serde(serialize_with = "super::serialize_duration")]
    pub drain_wait: Duration,
    /// How long requests in flight may take after `drain_wait` has passed.
    #[serde(serialize_with = "super::serialize_duration")]
    pub drain_bound: Duration,
}

impl NodeConfig {
    /// Returns the node's zone name as it is announced to other nodes. Gossip carries only DNS
    /// labels with dots between them, so `-` replaces the characters that are invalid there. The
    /// zones of endpoints are compared with the unchanged `zone`.
    pub fn announced_zone(&self) -> Arc<str> {
        let zone = self.zone.replace('_', "-");
        let has_bad_label = ["..", ".-", "-."].iter().any(|pair| zone.contains(pair));
        if has_bad_label {
            zone.replace('.', "-").into()
        } else {
            zone.into()
        }
    }
}

/// The settings for drills: faults that an operator injects into the node on purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct DrillsConfig {
    /// Whether operators may kill and stall parts of the node.
    pub allow: bool,
}
