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

    /// Returns the message. `certificate` names the checked certificate from the reader's side.
    pub fn describe(&self, certificate: &str) -> String {
        match self {
            Self::OtherAuthority => format!("{certificate} was issued by a different CA"),
            Self::Expired => format!("{certificate} has expired"),
            Self::LockedOut => format!("{certificate} {LOCKED_OUT}"),
            Self::NotYetValid => format!("{certificate} is not yet valid; check the clocks"),
            Self::OtherCluster { theirs } => format!("{certificate} belongs to cluster `{theirs}`"),
            Self::Nameless => format!("{certificate} does not contain a valid node name"),
            Self::Unusable(why) => format!("{certificate} is invalid: {why}"),
            Self::Refused { why } => why.to_string(),
            Self::NotAPeer => "peer does not speak the cluster protocol".into(),
            Self::Slow => "peer handshake timed out".into(),
            Self::NotEnrolled => "this node has no certificate yet".into(),
        }
    }
}

/// Describes the TLS alert with which the other node has refused the connection.
fn alert_reason(alert: AlertDescription) -> String {
    match alert {
        // `DecryptError` is sent if another authority has the same name.
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "our certificate was issued by a different CA".to_string()
        }
        AlertDescription::CertificateExpired => {
            "our certificate has expired or is not yet valid".to_string()
        }
        AlertDescription::BadCertificate | AlertDescription::UnsupportedCertificate => {
            "peer does not support our certificate type".to_string()
        }
        AlertDescription::ProtocolVersion => "peer uses an incompatible TLS version".to_string(),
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
        f.write_str(&self.describe("peer certificate"))
    }
}

impl std::error::Error for PeerAuthError {}
