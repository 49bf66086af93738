//! The interface of the filters that change a stream of server-sent events while it passes.

use bytes::Bytes;

pub trait EventFilter: Send + Sync {
    /// Returns what the caller gets after this piece of the stream.
    fn pass(&mut self, data: &[u8], is_last: bool) -> Result<Bytes, EventError>;
}

/// Why a stream cannot be filtered. It is then broken off.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum EventError {
    #[error("an event is larger than `response.max_body`")]
    TooLarge,
    #[error("an event is not valid UTF-8 or JSON")]
    Unreadable,
}
