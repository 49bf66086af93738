//! Reads or discards a request body that is not streamed to an endpoint.

use crate::request::{
    connection::ConnectionContext,
    rejection::Rejection,
    state::{
        admitted::{Admission, AdmittedRequest},
        context::RequestContext,
    },
};
use bytes::Bytes;
use http::{Version, header, request::Parts};
use http_body::Body as _;
use protocol::incoming_body::IncomingBody;
use std::{future::poll_fn, pin::Pin, time::Duration};

/// How much of an unneeded body is read and discarded, so that the connection can carry another
/// request.
const DISCARDED_MAX: u64 = 64 * 1024;

/// The timeout for reading and discarding an unneeded request body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the request has a body that nothing is going to read.
#[inline]
pub(crate) fn is_unneeded(body: &IncomingBody, admission: &Admission<'_>) -> bool {
    if body.is_end_stream() {
        return false;
    }

    match admission {
        Ok(admitted) => !admitted.action.reads_body(),
        Err(answer) => !answer.reads_body(),
    }
}

/// Reads and discards an unneeded request body if that lets an HTTP/1 connection carry another
/// request. Otherwise notes that the body is unread.
pub(crate) async fn discard(body: &mut IncomingBody, parts: &Parts, context: &mut RequestContext) {
    if matches!(body, IncomingBody::Whole(_)) {
        *body = IncomingBody::Empty;
        return;
    }

    // The body is read only to keep an HTTP/1 connection usable: HTTP/2 can end one stream and keep
    // the connection. A caller that sends `Expect: 100-continue` is not told to go on, so its body
    // is not read either.
    let is_worth_reading = context.is_h1() && !parts.headers.contains_key(header::EXPECT);
    let is_discarded = is_worth_reading && try_read_to_end(body).await;
    context.has_unread_body = !is_discarded;
}

/// Reads and discards a request body. Returns whether its end was reached within `DISCARDED_MAX`
/// and `DISCARD_TIMEOUT`.
async fn try_read_to_end(body: &mut IncomingBody) -> bool {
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

    tokio::time::timeout(DISCARD_TIMEOUT, reading)
        .await
        .unwrap_or(false)
}

/// Whether an HTTP/2 request has `Content-Length: 0` but has not ended its stream, on a route whose
/// action reads the body.
#[inline]
pub(crate) fn is_declared_empty(
    body: &IncomingBody,
    parts: &Parts,
    admitted: &AdmittedRequest<'_>,
) -> bool {
    parts.version == Version::HTTP_2
        && admitted.action.reads_body()
        && !body.is_end_stream()
        && parts
            .headers
            .get(header::CONTENT_LENGTH)
            .is_some_and(|length| length == "0")
}

/// Waits for the end of an HTTP/2 stream with `Content-Length: 0`, and refuses the request if data
/// follows. An HTTP/1.1 endpoint would parse such data as another request.
pub(crate) async fn confirm_empty(
    body: &mut IncomingBody,
    connection: &ConnectionContext,
) -> Result<(), Rejection> {
    let next = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx));
    let idle_max = connection.settings.listener.bounds.body_idle;
    match tokio::time::timeout(idle_max, next).await {
        Ok(None) => Ok(()),
        Ok(Some(Ok(frame)))
            if frame.data_ref().is_some_and(Bytes::is_empty) && body.is_end_stream() =>
        {
            Ok(())
        }
        Ok(Some(_)) => Err(Rejection::BadRequest(
            "the body is longer than its declared length",
        )),
        Err(_elapsed) => Err(Rejection::BodyTooSlow),
    }
}
