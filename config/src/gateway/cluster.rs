//! The `[cluster]` section: how nodes find and trust each other.

use super::CertificateFiles;
use crate::{Secret, SourceLocation};
use serde::{Serialize, Serializer};
use std::{fmt, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ClusterConfig {
    pub name: Arc<str>,
    pub bind: SocketAddr,
    /// Address at which other nodes reach this one. Port 0 stands for the port that `bind` gets
    /// from the system, and an unspecified IP address for the one that leads to the other nodes.
    pub advertise: SocketAddr,
    pub join: Vec<SeedAddress>,
    /// Whether a DNS name that lists only this node shows a first installation.
    pub only_replica: bool,
    /// How long the other nodes remember this node as a cluster member after it disappears without
    /// announcing that it leaves.
    pub forget_after: Duration,
    /// Join token for a node without a certificate.
    pub token: Option<Secret>,
    /// A secret that contains the CA of the node's region and the secrets that all nodes share. A
    /// node that has it signs its own certificate.
    pub authority: Option<Secret>,
    /// Certificates from a CA other than the cluster's.
    pub tls: Option<ClusterTls>,
    /// The keyring: the secrets that all nodes of the cluster share. Required if `tls` is set.
    pub secrets: Option<Secret>,
    pub place: SourceLocation,
}

impl ClusterConfig {
    /// Returns the settings without those that a reload can change.
    pub fn at_startup(&self) -> Self {
        Self {
            only_replica: false,
            ..self.clone()
        }
    }

    /// Returns whether only this machine can reach the node's cluster address.
    pub fn is_loopback_only(&self) -> bool {
        self.bind.ip().is_loopback() && self.advertise.ip().is_loopback()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ClusterTls {
    #[serde(flatten)]
    pub identity: CertificateFiles,
    /// PEM file with the CAs for the certificates of the nodes.
    pub ca: PathBuf,
}

/// An address at which other nodes may be found.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum SeedAddress {
    /// The host and port of a single seed node.
    Host { host: Arc<str>, port: u16 },
    /// A DNS name, each of whose addresses is a seed node.
    Dns { name: Arc<str>, port: u16 },
    /// A DNS name, each of whose SRV records is a seed node.
    Srv { name: Arc<str> },
}

impl fmt::Display for SeedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Host { host, port } => write!(f, "{host}:{port}"),
            Self::Dns { name, port } => write!(f, "dns:{name}:{port}"),
            Self::Srv { name } => write!(f, "srv:{name}"),
        }
    }
}

impl Serialize for SeedAddress {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}
