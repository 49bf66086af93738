//! Why two nodes refuse to connect, as one line that both of them log.

use rustls::{AlertDescription, CertificateError};
use std::{fmt, io, sync::Arc};

/// The end of the line by which a node learns that it is locked out. Later releases have to send
/// the same.
pub(super) const LOCKED_OUT: &str = "is locked out";

/// The error inside the `io::Error` of [`super::TlsAuthenticator`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerAuthError {
    /// The peer's certificate does not lead to this node's CA.
    OtherAuthority,
    Expired,
    NotYetValid,
    LockedOut,
    /// The peer's certificate is for a cluster with another name.
    OtherCluster {
        theirs: Arc<str>,
    },
    /// The peer's certificate names no node, or has names that contradict each other.
    Nameless,
    /// The peer's certificate was refused for another reason, as rustls gives it.
    Unusable(Arc<str>),
    /// The peer has refused this node's certificate.
    Refused {
        why: Arc<str>,
    },
    /// The other side does not use TLS, or does not speak the protocol that shoal nodes use between
    /// them.
    NotAPeer,
    Slow,
    /// This node has no certificate yet, and accepts no connections.
    NotEnrolled,
}

impl PeerAuthError {
    /// Returns the reason behind an error of a connection, if authentication has failed.
    pub fn from_io_error(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Translates errors of TLS. Others stay as they are, because a connection may simply break.
    pub(super) fn map_handshake_error(error: io::Error) -> io::Error {
        let Some(tls) = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>())
        else {
            return error;
        };

        Self::from_rustls(tls).into()
    }

    pub(super) fn from_rustls(error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(certificate) => match certificate {
                CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                    Self::Expired
                }
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                    Self::NotYetValid
                }
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    Self::OtherAuthority
                }
                other => Self::Unusable(other.to_string().into()),
            },
            rustls::Error::AlertReceived(alert) => Self::Refused {
                why: alert_reason(*alert).into(),
            },
            rustls::Error::NoCertificatesPresented => Self::Nameless,
            _ => Self::NotAPeer,
        }
    }
}

/// Describes the TLS alert with which the other node has refused the connection.
fn alert_reason(alert: AlertDescription) -> String {
    match alert {
        // `DecryptError` is sent if another authority has the same name.
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "our certificate is from another CA".to_string()
        }
        AlertDescription::CertificateExpired => {
            "our certificate is not valid at this time".to_string()
        }
        AlertDescription::BadCertificate | AlertDescription::UnsupportedCertificate => {
            "it does not support our type of certificate".to_string()
        }
        AlertDescription::ProtocolVersion => "it speaks another version of TLS".to_string(),
        other => format!("{other:?}"),
    }
}

impl From<PeerAuthError> for io::Error {
    fn from(distrust: PeerAuthError) -> Self {
        // By this kind, a link distinguishes failed authentication from a broken connection, and
        // which side has refused.
        let kind = match distrust {
            PeerAuthError::Slow => io::ErrorKind::TimedOut,
            PeerAuthError::Refused { .. } => io::ErrorKind::InvalidInput,
            _ => io::ErrorKind::InvalidData,
        };
        Self::new(kind, distrust)
    }
}

impl fmt::Display for PeerAuthError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherAuthority => f.write_str("its certificate is from another CA"),
            Self::Expired => f.write_str("its certificate has expired"),
            Self::LockedOut => write!(f, "its certificate {LOCKED_OUT}"),
            Self::NotYetValid => f.write_str("its certificate is not valid yet; check the clocks"),
            Self::OtherCluster { theirs } => {
                write!(f, "its certificate belongs to cluster `{theirs}`")
            }
            Self::Nameless => f.write_str("its certificate does not name a node"),
            Self::Unusable(why) => write!(f, "its certificate cannot be used: {why}"),
            Self::Refused { why } => f.write_str(why),
            Self::NotAPeer => f.write_str("it does not speak the cluster protocol"),
            Self::Slow => f.write_str("it did not complete the handshake in time"),
            Self::NotEnrolled => f.write_str("this node has no certificate yet"),
        }
    }
}

impl std::error::Error for PeerAuthError {}
