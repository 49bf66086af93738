//! Encodes the `attempts` field of an access log line, which lists the attempts to send the request
//! to an endpoint.

use super::line::{count, field, millis};
use std::time::Duration;
use strum::IntoStaticStr;

/// The access log's record of one attempt to send a request to an endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttemptRecord {
    /// Name of the endpoint, as `shoal upstreams` shows it.
    pub upstream: String,
    pub outcome: AttemptOutcome,
    /// The time until the head of the response arrived, or the attempt failed.
    pub duration: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum AttemptOutcome {
    /// The endpoint has responded with this status.
    Answered(u16),
    /// The response began with this status and was not completed.
    BrokenOff(u16),
    /// The connection was refused.
    Refused,
    /// The connection failed for another reason, such as a missing network route.
    Unreachable,
    ConnectTimeout,
    Tls,
    /// The endpoint's host name could not be resolved to an address.
    Name,
    /// The endpoint's maximum number of connections was in use.
    Busy,
    /// The endpoint closed a reused connection, or accepted no more requests on it.
    Closed,
    /// The connection was closed after the request had been sent.
    Reset,
    /// The response was invalid.
    Invalid,
    /// The response did not arrive in time.
    Timeout,
    /// The caller disconnected, or its body was refused, before the endpoint responded.
    Cancelled,
}

impl AttemptOutcome {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn status(self) -> Option<u16> {
        match self {
            Self::Answered(status) | Self::BrokenOff(status) => Some(status),
            _ => None,
        }
    }
}

/// Appends the `attempts` field to a JSON log line, or nothing if there are no attempts.
#[inline]
pub(super) fn encode(attempts: &[AttemptRecord], out: &mut Vec<u8>) {
    for (number, attempt) in attempts.iter().enumerate() {
        field(
            out,
            if number == 0 {
                b",\"attempts\":[{\"upstream\":"
            } else {
                b",{\"upstream\":"
            },
            &attempt.upstream,
        );

        field(out, b",\"outcome\":", attempt.outcome.as_str());
        if let Some(status) = attempt.outcome.status() {
            count(out, b",\"status\":", status.into());
        }

        millis(out, b",\"duration_ms\":", attempt.duration);
        out.push(b'}');
    }

    if !attempts.is_empty() {
        out.push(b']');
    }
}
