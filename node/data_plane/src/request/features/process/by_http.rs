//! Calls an external processor over plain HTTP with a copy of the request. A 2xx response lets the
//! request pass, a 3xx or 4xx response is returned to the caller, and anything else counts as a
//! failure of the processor.

use super::{RequestInProcess, Stop, connection::Connection, error::ProcessorError};
use crate::request::state::{
    context::RequestContext, response_body::ResponseBody, upstream_request::AttemptBody,
};
use bytes::Bytes;
use http::{HeaderMap, StatusCode, header, uri::PathAndQuery};
use http_body_util::{BodyExt as _, Limited};
use live::{
    auth::{self, HeaderEdit},
    snapshot::LiveProcessor,
};
use outbound::request_body::ReplayBuffer;
use std::sync::Arc;

/// The maximum body size of a processor's refusal that is passed to the caller, in bytes. Every
/// response of the processor is read up to this size, so that the connection can be reused.
const ANSWER_MAX: usize = 64 << 10;

pub(super) async fn ask(
    processor: &Arc<LiveProcessor>,
    mut request: RequestInProcess<'_, '_>,
    context: &mut RequestContext,
) -> Result<(), Stop> {
    let body = request
        .whole_body(processor, processor.config.request, context)
        .await?
        .filter(|body| !body.is_empty());

    let mut headers = request.shown.headers.clone();
    match &body {
        Some(body) => headers.insert(header::CONTENT_LENGTH, body.len().into()),
        None => headers.remove(header::CONTENT_LENGTH),
    };

    let target = PathAndQuery::try_from(request.shown.target.as_str())
        .map_err(|error| Stop::Failed(ProcessorError::LongTarget(error)))?;
    let body = match body {
        Some(body) => AttemptBody::Replayable(ReplayBuffer::whole(body)),
        None => AttemptBody::Empty,
    };

    let mut connection = Connection::new(processor, &request.shown.headers, context);
    connection.restart_timeout();

    let (head, body) = connection
        .send(request.shown.method.clone(), target, headers, body)
        .await?
        .into_parts();

    // The status alone decides, so a body that is late, too large or broken is only left out.
    let body = connection.in_time(read(body)).await.ok();
    if head.status.is_success() {
        return Ok(());
    }

    // A 304 answers the caller's conditional headers, and is no refusal that could be passed on.
    let has_failed = head.status.as_u16() >= 500 || head.status == StatusCode::NOT_MODIFIED;
    if has_failed {
        return Err(Stop::Failed(ProcessorError::Status {
            status: head.status,
        }));
    }

    let headers = headers_for_caller(&head.headers, body.is_some());
    Err(Stop::Answered(auth::refusal(
        head.status,
        headers,
        body.unwrap_or_default(),
        context.method(),
    )))
}

/// Returns the headers of a processor's refusal that the caller gets.
fn headers_for_caller(of_processor: &HeaderMap, has_body: bool) -> HeaderMap {
    let mut edits = Vec::new();
    for (name, value) in of_processor {
        let describes_body = name == header::CONTENT_TYPE || name == header::CONTENT_ENCODING;
        if name != header::SERVER && (has_body || !describes_body) {
            edits.push(HeaderEdit::Add(name.clone(), value.clone()));
        }
    }

    let mut headers = HeaderMap::new();
    auth::edit_headers(&mut headers, edits);
    headers
}

async fn read(body: ResponseBody) -> Result<Bytes, Stop> {
    Limited::new(body, ANSWER_MAX)
        .collect()
        .await
        .map(|whole| whole.to_bytes())
        .map_err(|error| Stop::Failed(ProcessorError::Body(error)))
}
