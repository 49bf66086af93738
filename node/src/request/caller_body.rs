//! Reads the body of a request where it is not sent on as it comes.

use crate::{protocol::incoming_body::IncomingBody, request::rejection::Rejection};
use bytes::{Bytes, BytesMut};
use http::{Version, header, request::Parts};
use http_body::{Body, Body as _};
use std::{future::poll_fn, pin::Pin, time::Duration};

/// How much of an unneeded body is read and discarded, so that the connection can carry another request.
const DISCARDED_MAX: u64 = 64 * 1024;

/// How long discarding may take.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads a body to its end and discards it. Returns false if it exceeds `DISCARDED_MAX` or `DISCARD_TIMEOUT`.
pub(crate) async fn discard_body(body: &mut IncomingBody) -> bool {
    if body.size_hint().lower() > DISCARDED_MAX {
        return false;
    }
    let reading = async {
        let mut read = 0;
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await {
            let Ok(frame) = frame else { return false };
            read += frame.data_ref().map_or(0, |data| data.len() as u64);
            if read > DISCARDED_MAX {
                return false;
            }
        }
        true
    };
    tokio::time::timeout(DISCARD_TIMEOUT, reading).await.unwrap_or(false)
}

/// Reads a short body, which has to arrive within this time as a whole. `None` if it is longer than `max` bytes; the rest is not read.
pub(crate) async fn read_whole(mut body: IncomingBody, max: usize, within: Duration) -> Result<Option<Bytes>, Rejection> {
    let reading = async {
        let mut whole = BytesMut::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let frame = frame.map_err(|_| Rejection::CallerGone)?;
            let data = frame.data_ref().map_or(&[][..], |data| data);
            if whole.len() + data.len() > max {
                return Ok(None);
            }
            whole.extend_from_slice(data);
        }
        Ok(Some(whole.freeze()))
    };
    tokio::time::timeout(within, reading).await.unwrap_or(Err(Rejection::BodyTooSlow))
}

/// Whether an HTTP/2 request declares a length of 0 without having ended its stream.
pub(crate) fn declares_no_body(parts: &Parts, body: &IncomingBody) -> bool {
    parts.version == Version::HTTP_2
        && !body.is_end_stream()
        && parts.headers.get(header::CONTENT_LENGTH).is_some_and(|length| length == "0")
}

/// Waits for the end of a stream that declared no body. An HTTP/1.1 endpoint would take further bytes for another request.
pub(crate) async fn confirm_no_body(mut body: IncomingBody, within: Duration) -> Result<IncomingBody, Rejection> {
    let next = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx));
    match tokio::time::timeout(within, next).await {
        Ok(None) => Ok(body),
        Ok(Some(Ok(frame))) if frame.data_ref().is_some_and(Bytes::is_empty) && body.is_end_stream() => Ok(body),
        Ok(Some(_)) => Err(Rejection::BadRequest("the body is longer than its declared length")),
        Err(_elapsed) => Err(Rejection::BodyTooSlow),
    }
}
