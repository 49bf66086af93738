//! Why a node with a `[cluster]` does not start.

use super::JoinMethodError;
use std::{fmt, io, net::SocketAddr};

#[derive(Debug)]
pub enum ClusterStartError {
    JoinMethod(JoinMethodError),
    Bind {
        address: SocketAddr,
        error: io::Error,
    },
}

impl fmt::Display for ClusterStartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::JoinMethod(error) => write!(f, "[cluster]: {error}"),
            Self::Bind { address, error } if error.kind() == io::ErrorKind::AddrInUse => {
                write!(
                    f,
                    "[cluster] bind: {address} is in use by another process; stop it or bind \
                     elsewhere"
                )
            }
            Self::Bind { address, error } => {
                write!(f, "[cluster] bind: {address} cannot be bound: {error}")
            }
        }
    }
}

impl std::error::Error for ClusterStartError {}
