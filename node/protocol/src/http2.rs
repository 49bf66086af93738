//! Shared by HTTP/2 connections to callers and to endpoints: receiving bodies, sending bodies, and
//! flow-control windows that grow with the bandwidth.

mod body_receiver;
mod body_sender;
mod flow_control;
pub mod frame_reader;
mod gathered_writes;
mod read_brake;

pub use body_receiver::{BodyReceiver, ReceivedBody};
pub use body_sender::{BodySender, SendError};
pub use flow_control::{FlowControlWindows, WindowBudget};
pub use gathered_writes::GatheredWrites;
pub use read_brake::ReadBrake;

use crate::header_map::remove_all;
use http::{HeaderMap, header::CONTENT_LENGTH};

/// The body length that a message declares.
pub fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Removes the fields that HTTP/2 forbids. Received messages have none left at this point, but the
/// configuration may have added some.
#[inline]
pub fn remove_connection_headers(headers: &mut HeaderMap) {
    remove_all(headers, |name| {
        matches!(
            name.as_str(),
            "connection" | "transfer-encoding" | "upgrade" | "keep-alive" | "proxy-connection"
        )
    });
}

/// Marks a value that never comes again, so that it takes no place in the compression table and
/// evicts no other field.
#[inline]
pub fn keep_out_of_table(value: Option<&mut http::HeaderValue>) {
    if let Some(value) = value {
        value.set_sensitive(true);
    }
}
