//! Why a node with a `[cluster]` does not start.

use super::JoinMethodError;
use std::{fmt, io, net::SocketAddr};

#[derive(Debug)]
pub enum ClusterStartError {
    JoinMethod(JoinMethodError),
    /// The node has clients from its time as a standalone node.
    OwnClients,
    /// There is no `advertise`, and no route that would show the node's address.
    NoOwnAddress,
    Bind {
        address: SocketAddr,
        error: io::Error,
    },
}

impl fmt::Display for ClusterStartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::JoinMethod(error @ JoinMethodError::RegionSecret(_)) => error.fmt(f),
            Self::JoinMethod(error) => write!(f, "[cluster]: {error}"),
            Self::OwnClients => f.write_str(
                "[cluster]: cannot join another cluster because this node has its own clients, \
                 API keys or admin tokens (possibly revoked); to keep them, leave `authority` \
                 and `tls` unset and create the cluster on this node with `shoal cluster init`; to \
                 discard them, move `state_dir` aside",
            ),
            Self::NoOwnAddress => f.write_str(
                "[cluster]: cannot determine this node's address: there is no default route, and no \
                 name in `join` resolves to a routable address; check DNS, bind to [::] if the \
                 network has only IPv6, or set `advertise`",
            ),
            Self::Bind { address, error } if error.kind() == io::ErrorKind::AddrInUse => {
                write!(
                    f,
                    "[cluster] bind: {address} is already in use by another process; stop that \
                     process or use a different address"
                )
            }
            Self::Bind { address, error } => {
                write!(f, "[cluster] bind: cannot bind to {address}: {error}")
            }
        }
    }
}

impl std::error::Error for ClusterStartError {}
