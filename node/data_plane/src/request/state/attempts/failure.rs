//! The reasons for which an upstream attempt gets no response, and how each affects the endpoint's
//! health, the access log and the error sent to the caller.

use crate::request::rejection::Rejection;
use actors::service::EndpointFailure;
use outbound::{
    request_body::{UploadFailure, UploadStatus},
    upstream::{ConnectError, ExchangeError, ResponseHeadError},
};
use std::io;
use telemetry::access_log::AttemptOutcome;

/// Why an attempt has got no usable response.
pub(crate) enum AttemptFailure {
    /// No connection to the endpoint could be opened, so nothing was sent.
    Connect(ConnectError),
    Exchange(ExchangeError),
    /// The endpoint's response is ambiguous: two parsers could read it differently.
    Ambiguous,
    /// The endpoint speaks HTTP/2 only, and upgrades are forwarded over HTTP/1.1.
    UpgradeOverH2,
    /// The response did not begin within `deadlines.first_byte`.
    FirstByte,
    /// The request's total deadline has passed. `endpoint` is true if shoal was waiting for the
    /// endpoint, and false if it was waiting for the caller or for a free connection.
    Deadline {
        endpoint: bool,
    },
    /// The deadline that the gRPC caller has set expired while shoal waited for the endpoint. It
    /// may be too short for any endpoint.
    CallerDeadline,
}

impl AttemptFailure {
    /// Returns the cause that operators are told as a hint, if this failure has one.
    pub(crate) fn fault(&self) -> Option<EndpointFault> {
        match self {
            Self::Exchange(ExchangeError::InvalidHead(ResponseHeadError::TooLarge)) => None,
            Self::Exchange(ExchangeError::InvalidHead(error)) => Some(EndpointFault::Head(*error)),
            Self::UpgradeOverH2 => Some(EndpointFault::UpgradeOverHttp2),
            _ => None,
        }
    }

    /// Whether the attempt failed because the endpoint closed a reused connection, rather than
    /// giving a late or bad response. On a shared (HTTP/2) connection this is certain only if the
    /// request was not processed.
    pub(crate) fn is_closed_connection(&self, is_shared: bool) -> bool {
        match self {
            Self::Exchange(ExchangeError::Unsent(_) | ExchangeError::Unprocessed) => true,
            Self::Exchange(ExchangeError::Broken(_) | ExchangeError::Closed) => !is_shared,
            Self::Exchange(ExchangeError::InvalidHead(_) | ExchangeError::Handshake(_))
            | Self::Connect(_)
            | Self::Ambiguous
            | Self::UpgradeOverH2
            | Self::FirstByte
            | Self::Deadline { .. }
            | Self::CallerDeadline => false,
        }
    }

    /// Returns the outcome that the access log shows for an attempt with this failure.
    pub(crate) fn outcome(&self) -> AttemptOutcome {
        match self {
            Self::Connect(ConnectError::Refused(error))
                if error.kind() == io::ErrorKind::ConnectionRefused =>
            {
                AttemptOutcome::Refused
            }
            Self::Connect(ConnectError::Refused(_)) => AttemptOutcome::Unreachable,
            Self::Connect(ConnectError::Name(_)) => AttemptOutcome::Name,
            Self::Connect(ConnectError::Tls(_)) | Self::Exchange(ExchangeError::Handshake(_)) => {
                AttemptOutcome::Tls
            }
            Self::Connect(ConnectError::TimedOut) => AttemptOutcome::ConnectTimeout,
            Self::Connect(ConnectError::PoolFull | ConnectError::WaitingFull) => {
                AttemptOutcome::Busy
            }
            Self::Exchange(ExchangeError::Unsent(_) | ExchangeError::Unprocessed) => {
                AttemptOutcome::Closed
            }
            Self::Exchange(ExchangeError::Broken(_) | ExchangeError::Closed) => {
                AttemptOutcome::Reset
            }
            Self::Exchange(ExchangeError::InvalidHead(_)) | Self::Ambiguous => {
                AttemptOutcome::Invalid
            }
            Self::FirstByte | Self::Deadline { endpoint: true } | Self::CallerDeadline => {
                AttemptOutcome::Timeout
            }
            Self::Deadline { endpoint: false } | Self::UpgradeOverH2 => AttemptOutcome::Cancelled,
        }
    }

    /// The failure that counts against the endpoint, if it is to blame.
    pub(crate) fn endpoint_failure(&self) -> Option<EndpointFailure> {
        match self {
            Self::Connect(ConnectError::PoolFull | ConnectError::WaitingFull)
            | Self::Deadline { endpoint: false } => None,
            Self::Connect(_) | Self::Exchange(ExchangeError::Handshake(_)) => {
                Some(EndpointFailure::Connect)
            }
            // The endpoint has said that it did not process the request, as a healthy one does when
            // it renews its connections.
            Self::Exchange(ExchangeError::Unprocessed) => None,
            // The limit on the size of a response head is shoal's own.
            Self::Exchange(ExchangeError::InvalidHead(ResponseHeadError::TooLarge)) => None,
            Self::UpgradeOverH2 | Self::CallerDeadline => None,
            Self::Exchange(_) | Self::Ambiguous => Some(EndpointFailure::Reset),
            Self::FirstByte | Self::Deadline { endpoint: true } => Some(EndpointFailure::Timeout),
        }
    }
}

/// A cause of a failure that the operator can do something about, and that the caller is not told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EndpointFault {
    /// A gRPC call was sent over HTTP/1.1, and needs HTTP/2.
    CallOverHttp1 { is_tls: bool },
    /// An upgrade needs HTTP/1.1, and the endpoint is called over HTTP/2.
    UpgradeOverHttp2,
    /// The head of the endpoint's response is not valid.
    Head(ResponseHeadError),
}

impl Rejection {
    /// Returns the rejection for a request whose upload has failed, or `None` if it has not.
    pub(crate) fn for_upload(upload: &UploadStatus) -> Option<Self> {
        let failure = upload.failure()?;
        if let Some(why) = upload.refusal() {
            return Some(why.clone().into());
        }

        Some(match failure {
            UploadFailure::TooLarge => Self::BodyTooLarge,
            UploadFailure::TooSlow => Self::BodyTooSlow,
            UploadFailure::Broken | UploadFailure::Refused => Self::CallerGone,
            UploadFailure::AccessEnded => Self::from_ended_access(),
        })
    }
}

impl From<AttemptFailure> for Rejection {
    fn from(failure: AttemptFailure) -> Self {
        match failure {
            AttemptFailure::Connect(ConnectError::PoolFull) => Self::ConnectionsBusy,
            AttemptFailure::Connect(ConnectError::WaitingFull) => Self::WaitingFull,
            AttemptFailure::Connect(_) | AttemptFailure::Exchange(ExchangeError::Handshake(_)) => {
                Self::Unreachable
            }
            AttemptFailure::Exchange(ExchangeError::InvalidHead(ResponseHeadError::TooLarge)) => {
                Self::ResponseHeadTooLarge
            }
            AttemptFailure::Exchange(_)
            | AttemptFailure::Ambiguous
            | AttemptFailure::UpgradeOverH2 => Self::BadGateway,
            AttemptFailure::FirstByte => Self::FirstByteTimeout,
            AttemptFailure::Deadline { .. } | AttemptFailure::CallerDeadline => {
                Self::DeadlinePassed
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use outbound::request_body::UploadBody;

    #[test]
    fn only_a_closed_connection_is_replaced_without_counting_as_a_retry() {
        let broken =
            || AttemptFailure::Exchange(ExchangeError::Broken(io::Error::other("reset").into()));
        for (failure, alone, shared) in [
            (
                AttemptFailure::Exchange(ExchangeError::Unsent(UploadBody::Empty)),
                true,
                true,
            ),
            (AttemptFailure::Exchange(ExchangeError::Closed), true, false),
            (broken(), true, false),
            (AttemptFailure::FirstByte, false, false),
            (AttemptFailure::Deadline { endpoint: true }, false, false),
            (AttemptFailure::CallerDeadline, false, false),
            (AttemptFailure::Ambiguous, false, false),
            (
                AttemptFailure::Connect(ConnectError::TimedOut),
                false,
                false,
            ),
        ] {
            assert_eq!(
                (
                    failure.is_closed_connection(false),
                    failure.is_closed_connection(true)
                ),
                (alone, shared)
            );
        }
    }
}
