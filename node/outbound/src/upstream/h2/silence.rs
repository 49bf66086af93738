//! Decides when an HTTP/2 connection counts as silent, because its endpoint may have vanished
//! without closing it.
//!
//! If nothing has arrived for a second after a request, the endpoint is sent a SETTINGS frame,
//! which it has to acknowledge at once however slow the request is (RFC 9113, section 6.5.3). A
//! PING would do the same, but gRPC servers close connections that send many. There is at most one
//! such frame for each request or report of another member, so a quiet stream causes none.

use std::time::Duration;

/// How long each stage lasts.
pub(super) const STAGE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Silence {
    #[default]
    None,
    /// A request was sent.
    AfterRequest,
    /// A SETTINGS frame was sent.
    AfterSettings,
    /// The other members were told, or one of them has told this node. So all reach the next stage
    /// at the same time.
    Suspected,
    /// The endpoint is ejected, and the connection gets no new requests until something arrives.
    /// Those in flight go on, because the network may recover.
    Confirmed,
}

impl Silence {
    /// Returns the stage that follows when the time of this one is over. `has_read` says whether
    /// anything has arrived meanwhile.
    pub(super) fn next(self, has_read: bool) -> Self {
        match self {
            _ if has_read => Self::None,
            Self::None => Self::None,
            Self::AfterRequest => Self::AfterSettings,
            Self::AfterSettings => Self::Suspected,
            Self::Suspected | Self::Confirmed => Self::Confirmed,
        }
    }
}
