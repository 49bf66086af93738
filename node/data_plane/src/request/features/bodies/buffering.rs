//! Reads whole bodies of requests and responses, within the node's memory budget for bodies.

use crate::request::{
    features::whole_response::WholeBody,
    rejection::Rejection,
    send::upload,
    state::{
        context::RequestContext, response_body::ResponseBody, upstream_request::UpstreamRequest,
    },
};
use bodies::{fault::BodyFault, memory::MemoryBudget};
use bytes::Bytes;
use config::WHOLE_BODY_MAX;
use http::Response;
use http_body::Body;
use http_body_util::BodyExt as _;
use live::snapshot::LiveRoute;
use outbound::request_body::UploadBody;
use protocol::incoming_body::IncomingBody;
use std::mem;

/// Takes the whole body out of a request. `too_large` is the fault to report if it has more than
/// `size_max` bytes.
pub(crate) async fn read_request(
    request: &mut UpstreamRequest,
    size_max: usize,
    too_large: BodyFault,
    context: &RequestContext,
) -> Result<Bytes, Rejection> {
    read_upload(request.take_body(), size_max, too_large, context).await
}

/// Returns the whole body of a request, and leaves it in `body` for the next reader.
pub(crate) async fn read_in_place(
    body: &mut IncomingBody,
    live: &LiveRoute,
    context: &mut RequestContext,
) -> Result<Bytes, Rejection> {
    if let IncomingBody::Whole(whole) = body {
        return Ok(whole.clone());
    }
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }

    let route_max = live.route.max_body.map_or(u64::MAX, |size| size.0);
    let size_max = route_max.min(WHOLE_BODY_MAX);
    let unread = mem::replace(body, IncomingBody::Empty);
    let upload = UploadBody::Once(upload::limited_upload(unread, size_max, context));

    let whole = read_upload(upload, size_max as usize, BodyFault::TooLarge, context).await?;
    *body = IncomingBody::Whole(whole.clone());

    Ok(whole)
}

/// Takes the whole body out of a response, for a processor.
pub(crate) async fn read_response(
    response: &mut Response<ResponseBody>,
    size_max: u64,
    context: &mut RequestContext,
) -> Result<WholeBody, Rejection> {
    let body = mem::replace(response.body_mut(), ResponseBody::whole(Bytes::new()));
    let memory = &context.connection.environment.bodies.memory;

    match read_whole(body, size_max as usize, memory).await {
        Ok(whole) => Ok(whole),
        Err(ReadError::TooLarge) => Err(Rejection::ResponseUnprocessed),
        Err(ReadError::NoMemory) => Err(BodyFault::NoMemory.into()),
        Err(ReadError::Broken(error)) => {
            context.attempts.break_off(&error);
            Err(error.into())
        }
    }
}

/// Reads the caller's body whole, within the node's memory for bodies. Trailers are dropped.
async fn read_upload(
    body: UploadBody,
    size_max: usize,
    too_large: BodyFault,
    context: &RequestContext,
) -> Result<Bytes, Rejection> {
    let memory = &context.connection.environment.bodies.memory;

    match read_whole(body, size_max, memory).await {
        Ok(whole) => Ok(whole.bytes),
        Err(ReadError::TooLarge) => Err(too_large.into()),
        Err(ReadError::NoMemory) => Err(BodyFault::NoMemory.into()),
        Err(ReadError::Broken(_)) => {
            let upload = context.attempts.upload.as_deref();
            Err(upload
                .and_then(Rejection::for_upload)
                .unwrap_or(Rejection::CallerGone))
        }
    }
}

pub(super) enum ReadError<E> {
    TooLarge,
    NoMemory,
    Broken(E),
}

/// Reads a whole body of at most `max` bytes. Reserves memory as data arrives, so that a declared
/// length alone holds none.
pub(super) async fn read_whole<B: Body<Data = Bytes> + Unpin>(
    mut body: B,
    max: usize,
    budget: &MemoryBudget,
) -> Result<WholeBody, ReadError<B::Error>> {
    let expected = match body.size_hint().exact() {
        Some(length) => usize::try_from(length).unwrap_or(usize::MAX),
        None => max,
    };
    if expected > max {
        return Err(ReadError::TooLarge);
    }

    if body.is_end_stream() {
        return Ok(WholeBody::default());
    }

    let mut trailers = None;
    let mut whole = Vec::new();
    let mut memory = budget.reserve(0).ok_or(ReadError::NoMemory)?;
    while let Some(frame) = body.frame().await {
        let data = match frame.map_err(ReadError::Broken)?.into_data() {
            Ok(data) => data,
            Err(last_frame) => {
                trailers = last_frame.into_trailers().ok();
                continue;
            }
        };

        let length = whole.len() + data.len();
        if length > max {
            return Err(ReadError::TooLarge);
        }

        if length > whole.capacity() {
            // Doubles the buffer, but not beyond the size that the body is expected to have.
            let capacity = (2 * length).min(expected).max(length);
            if !memory.grow_for_reading(capacity, length) {
                return Err(ReadError::NoMemory);
            }
            whole.reserve_exact(capacity - whole.len());
        }

        whole.extend_from_slice(&data);
    }

    Ok(WholeBody {
        bytes: memory.hold(whole),
        trailers,
    })
}
