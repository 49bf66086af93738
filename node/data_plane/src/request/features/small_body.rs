//! Reads a short request body for a page that shoal serves itself.

use crate::request::rejection::Rejection;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use protocol::incoming_body::IncomingBody;
use std::time::Duration;

/// Reads a short body, which has to arrive within this time as a whole. `None` if it is longer than
/// `max` bytes; the rest is not read.
pub(crate) async fn read_whole(
    mut body: IncomingBody,
    max: usize,
    within: Duration,
) -> Result<Option<Bytes>, Rejection> {
    let reading = async {
        let mut whole = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| Rejection::CallerGone)?;
            let Some(data) = frame.data_ref() else {
                continue;
            };

            if whole.len() + data.len() > max {
                return Ok(None);
            }
            whole.extend_from_slice(data);
        }

        Ok(Some(whole.freeze()))
    };

    tokio::time::timeout(within, reading)
        .await
        .unwrap_or(Err(Rejection::BodyTooSlow))
}
