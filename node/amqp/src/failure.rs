//! Converts errors of the AMQP library into messages for operators, which name the failed step and
//! quote the broker's error text.

use fe2o3_amqp::{
    connection::{self, ConnectionStopReason, OpenError},
    link::{
        DetachError, IllegalLinkStateError, LinkStateError, ReceiverAttachError, RecvError,
        SendError, SenderAttachError, SessionStopReason,
    },
    session::{self, BeginError},
    transport,
    types::{
        definitions::{self, ErrorCondition, LinkError},
        messaging::{Outcome, Rejected},
        sasl::SaslCode,
    },
};
use fe2o3_amqp_management::error::{AttachError, Error as ManagementError, StatusError};
use std::fmt::Display;

pub(super) const ENDED: &str = "connection closed";

/// Why an AMQP operation has failed, or why an AMQP link or connection has ended.
pub(super) struct AmqpFailure {
    pub(super) message: String,
    /// Whether the broker has ended the link with `amqp:link:detach-forced`.
    pub(super) is_forced_detach: bool,
}

impl AmqpFailure {
    pub(super) fn new(step: impl Display, error: &impl LibraryError) -> Self {
        let cause = error.failure_cause();
        let message = match cause {
            FailureCause::Broker(definitions::Error {
                description: Some(text),
                ..
            })
            | FailureCause::Status(StatusError {
                description: Some(text),
                ..
            }) => format!("{step}: {}", escape_controls(text)),
            FailureCause::Broker(error) => format!("{step}: {:?}", error.condition),
            FailureCause::Status(refusal) => {
                format!("{step}: the broker returned status {}", refusal.code.0)
            }
            FailureCause::WrongPassword => {
                format!("{step}: the broker rejected the user name or password")
            }
            FailureCause::ClosedAtSignIn => {
                format!(
                    "{step}: the broker closed the connection; check whether it requires `amqps`, \
                     supports AMQP 1.0, and grants the user access to this virtual host"
                )
            }
            FailureCause::Stopped => ENDED.into(),
            FailureCause::Other => format!("{step}: {error}"),
        };

        let forced = ErrorCondition::LinkError(LinkError::DetachForced);
        Self {
            message,
            is_forced_detach: matches!(
                cause,
                FailureCause::Broker(error) if error.condition == forced
            ),
        }
    }

    pub(super) fn from_link(error: &impl LibraryError) -> Self {
        Self::new("link closed", error)
    }
}

impl From<String> for AmqpFailure {
    fn from(message: String) -> Self {
        Self {
            message,
            is_forced_detach: false,
        }
    }
}

impl From<AmqpFailure> for String {
    fn from(failure: AmqpFailure) -> Self {
        failure.message
    }
}

/// Escapes control characters, because the broker's words go to logs and terminals.
fn escape_controls(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_debug());
        } else {
            escaped.push(character);
        }
    }

    escaped
}

#[derive(Clone, Copy)]
pub(super) enum FailureCause<'a> {
    /// The broker has sent this error.
    Broker(&'a definitions::Error),
    /// The broker has refused a management request.
    Status(&'a StatusError),
    WrongPassword,
    /// The socket has failed or was closed before the connection was open.
    ClosedAtSignIn,
    /// The AMQP session or connection has ended without an error.
    Stopped,
    /// Any other error, which is reported with the AMQP library's own message.
    Other,
}

/// An error of the AMQP library. It has a type for each operation, and each nests the broker's
/// error in its own way.
pub(super) trait LibraryError: Display {
    fn failure_cause(&self) -> FailureCause<'_>;
}

fn for_connection(reason: &ConnectionStopReason) -> FailureCause<'_> {
    match reason {
        ConnectionStopReason::ClosedWithError(error)
        | ConnectionStopReason::RemoteClosedWithError(error) => FailureCause::Broker(error),
        ConnectionStopReason::Closed | ConnectionStopReason::RemoteClosed => FailureCause::Stopped,
    }
}

fn for_session(reason: &SessionStopReason) -> FailureCause<'_> {
    match reason {
        SessionStopReason::EndedWithError(error)
        | SessionStopReason::RemoteEndedWithError(error) => FailureCause::Broker(error),
        SessionStopReason::ConnectionStopped(reason) => for_connection(reason),
        SessionStopReason::Ended | SessionStopReason::RemoteEnded => FailureCause::Stopped,
    }
}

impl LibraryError for OpenError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteClosedWithError(error) => FailureCause::Broker(error),
            Self::SaslError {
                code: SaslCode::Auth,
                ..
            } => FailureCause::WrongPassword,
            Self::Io(_) | Self::TransportError(transport::Error::Io(_)) => {
                FailureCause::ClosedAtSignIn
            }
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for connection::Error {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteClosedWithError(error) => FailureCause::Broker(error),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for BeginError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteEndedWithError(error) => FailureCause::Broker(error),
            Self::ConnectionStopped(reason) => for_connection(reason),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for session::Error {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteEndedWithError(error) => FailureCause::Broker(error),
            Self::ConnectionStopped(reason) => for_connection(reason),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for SenderAttachError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteClosedWithError(error) => FailureCause::Broker(error),
            Self::SessionStopped(reason) => for_session(reason),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for ReceiverAttachError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteClosedWithError(error) => FailureCause::Broker(error),
            Self::SessionStopped(reason) => for_session(reason),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for DetachError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteDetachedWithError(error) | Self::RemoteClosedWithError(error) => {
                FailureCause::Broker(error)
            }
            Self::SessionStopped(reason) => for_session(reason),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for LinkStateError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::RemoteDetachedWithError(error) | Self::RemoteClosedWithError(error) => {
                FailureCause::Broker(error)
            }
            Self::SessionStopped(reason) => for_session(reason),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for IllegalLinkStateError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::SessionStopped(reason) => for_session(reason),
            Self::IllegalState => FailureCause::Other,
        }
    }
}

impl LibraryError for SendError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::LinkStateError(error) => error.failure_cause(),
            Self::Detached(error) => error.failure_cause(),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for RecvError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::LinkStateError(error) => error.failure_cause(),
            _ => FailureCause::Other,
        }
    }
}

impl LibraryError for AttachError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::Sender(error) => error.failure_cause(),
            Self::Receiver(error) => error.failure_cause(),
        }
    }
}

impl LibraryError for ManagementError {
    fn failure_cause(&self) -> FailureCause<'_> {
        match self {
            Self::Status(refusal) => FailureCause::Status(refusal),
            Self::NotAccepted(Outcome::Rejected(Rejected { error: Some(error) })) => {
                FailureCause::Broker(error)
            }
            Self::Send(error) => error.failure_cause(),
            Self::Recv(error) => error.failure_cause(),
            Self::Disposition(error) => error.failure_cause(),
            _ => FailureCause::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_has_its_step_and_the_words_of_the_broker() {
        let said = |text: &str| {
            definitions::Error::new(LinkError::DetachForced, Some(text.to_string()), None)
        };

        let idle = AmqpFailure::from_link(&RecvError::LinkStateError(
            LinkStateError::RemoteClosedWithError(said("idle")),
        ));
        assert_eq!(
            (&*idle.message, idle.is_forced_detach),
            ("link closed: idle", true)
        );

        let closed = SessionStopReason::ConnectionStopped(
            ConnectionStopReason::RemoteClosedWithError(said("no \"q\"\nhere")),
        );
        assert_eq!(
            AmqpFailure::new("sending", &SenderAttachError::SessionStopped(closed)).message,
            r#"sending: no "q"\nhere"#
        );

        let stopped =
            AmqpFailure::from_link(&DetachError::SessionStopped(SessionStopReason::RemoteEnded));
        assert_eq!(
            (&*stopped.message, stopped.is_forced_detach),
            (ENDED, false)
        );

        let refused = OpenError::SaslError {
            code: SaslCode::Auth,
            additional_data: None,
        };
        assert_eq!(
            AmqpFailure::new("authenticating", &refused).message,
            "authenticating: the broker rejected the user name or password"
        );
    }
}
