//! The errors that prevent a node from starting or from applying a configuration.

use cluster::store::StoreError;
use config::{SourceLocation, catch_panic};
use std::{error::Error, fmt, io, net::SocketAddr, sync::Arc};
use tls::TlsError;

/// Why a node does not start, or why a reload is refused: one sentence, with what to do about it
/// where that is known.
#[derive(Debug)]
pub enum StartError {
    Tls {
        part: String,
        error: TlsError,
    },
    /// An authentication provider cannot be set up, for example because its keys or its password
    /// file cannot be read.
    Auth {
        part: String,
        why: String,
    },
    /// The definitions of a gRPC service cannot be used.
    Definitions {
        part: String,
        /// Where in a `.proto` file the mistake is.
        place: Option<SourceLocation>,
        why: String,
    },
    /// shoal or one of its libraries has panicked while it prepared this part of the configuration.
    Panic {
        part: String,
        why: String,
    },
    Bind {
        part: String,
        address: SocketAddr,
        error: io::Error,
    },
    /// The error is in one configuration document, and the other documents can be served without
    /// that one.
    InDocument {
        document: Arc<str>,
        error: Box<Self>,
    },
    /// The node cannot start as a member of its cluster.
    Cluster(Box<dyn Error + Send + Sync>),
    /// Another node uses the same `state_dir`.
    Memory(StoreError),
    /// This node already listens on an address that excludes the new one, such as `0.0.0.0:80` and
    /// `127.0.0.1:80`.
    AddressConflict {
        part: String,
        address: SocketAddr,
        held: SocketAddr,
    },
}

/// A [`StartError`] with its place in the configuration.
pub struct StartProblem {
    /// Where the listener or service with the problem begins in the configuration; `None` for
    /// `[admin]` and `[redis]`, of which there is one each.
    pub place: Option<SourceLocation>,
    pub error: StartError,
}

impl StartError {
    /// Attributes the error to the configuration document that contains this source location, if
    /// there is one.
    pub fn at(self, place: &SourceLocation) -> Self {
        match place.document() {
            Some(document) => Self::InDocument {
                document: document.into(),
                error: Box::new(self),
            },
            None => self,
        }
    }
}

/// Prepares one part of a configuration. A panic becomes the error of that part.
pub fn prepare_part<T>(
    part: impl fmt::Display,
    prepare: impl FnOnce() -> Result<T, StartError>,
) -> Result<T, StartError> {
    catch_panic(prepare).unwrap_or_else(|why| {
        Err(StartError::Panic {
            part: part.to_string(),
            why,
        })
    })
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InDocument { error, .. } => write!(f, "{error}"),
            Self::Cluster(error) => write!(f, "{error}"),
            Self::Memory(error) => write!(f, "[node] state_dir: {error}"),
            Self::Tls { part, error } => write!(f, "{part}: {error}"),
            Self::Auth { part, why } => write!(f, "{part}: {why}"),
            Self::Definitions { part, why, .. } => write!(f, "{part}: {why}"),
            Self::Panic { part, why } => {
                write!(
                    f,
                    "{part}: internal error while loading this section: {why}; revert the last \
                     change to it and report this as a bug"
                )
            }
            Self::Bind {
                part,
                address,
                error,
            } if error.kind() == io::ErrorKind::AddrInUse => {
                write!(
                    f,
                    "{part}: {address} is already in use by another process; stop that process or \
                     use a different address"
                )
            }
            Self::Bind {
                part,
                address,
                error,
            } if error.kind() == io::ErrorKind::PermissionDenied => {
                write!(
                    f,
                    "{part}: permission denied binding to {address}; ports below 1024 require \
                     CAP_NET_BIND_SERVICE"
                )
            }
            Self::Bind {
                part,
                address,
                error,
            } => write!(f, "{part}: cannot bind to {address}: {error}"),
            Self::AddressConflict {
                part,
                address,
                held,
            } => {
                write!(
                    f,
                    "{part}: cannot bind to {address} while this node is listening on {held}; \
                     restart the node or use a different port"
                )
            }
        }
    }
}

impl Error for StartError {}
