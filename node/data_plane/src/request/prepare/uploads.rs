//! Receives a request's body in full before the request is forwarded, on routes with
//! `buffer_uploads`.
//!
//! A small body stays in memory, and a larger one goes to an unnamed file. A node that cannot
//! create such files streams larger bodies.

mod body;

use self::body::{BegunBody, StoredBody};
use crate::request::{
    environment::upload_storage::{StorageError, UploadFile},
    rejection::Rejection,
    send::upload,
    state::{
        admitted::{AdmittedRequest, ForwardTarget, ResolvedAction},
        context::RequestContext,
    },
};
use bodies::fault::BodyFault;
use bytes::Bytes;
use config::Route;
use http::{HeaderMap, header, request::Parts};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use outbound::request_body::UploadBody;
use protocol::incoming_body::IncomingBody;
use telemetry::{hints::Hint, metrics::BUFFERED_UPLOADS, problems::requests::Symptom};

/// The largest body that stays in memory, and the size of the pieces in which a larger one is
/// written and read.
const MEMORY_MAX: usize = 64 << 10;

/// Whether the body of this request, if it has one, is buffered. That of a gRPC or Connect call is
/// not, because the caller may wait for the endpoint before it sends more.
pub fn is_buffered(route: &Route, target: &ForwardTarget<'_>, headers: &HeaderMap) -> bool {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .map_or(&[][..], |kind| kind.as_bytes());
    let is_call = kind.starts_with(b"application/grpc")
        || kind.starts_with(b"application/connect+")
        || target.to.service.methods.is_some();
    route.buffers_uploads && !is_call
}

/// Replaces `body` by a copy that has been received in full, and declares its length.
pub(crate) async fn buffer(
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    body: &mut IncomingBody,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let ResolvedAction::Forward(target) = &admitted.action else {
        return Ok(());
    };

    let route = &admitted.live_route.route;
    if admitted.checked.head.upgrade.is_some() || !is_buffered(route, target, &parts.headers) {
        return Ok(());
    }

    if !matches!(body, IncomingBody::Whole(_)) {
        let size_max = route.max_body.map_or(u64::MAX, |size| size.0);
        let incoming = std::mem::replace(body, IncomingBody::Empty);
        let upload = UploadBody::Once(upload::limited_upload(incoming, size_max, context));

        let deadline = route
            .deadlines_at(&target.to.service.service)
            .total
            .map(|total| context.started() + total);
        *body = match deadline {
            Some(at) => tokio::time::timeout_at(at.into(), receive(upload, context))
                .await
                .unwrap_or(Err(Rejection::BodyTooSlow))?,
            None => receive(upload, context).await?,
        };
    }

    // Reading the body has answered `Expect: 100-continue`.
    parts.headers.remove(header::EXPECT);
    if let Some(length) = body.size_hint().exact() {
        parts.headers.remove(header::TRAILER);
        parts.headers.insert(header::CONTENT_LENGTH, length.into());
    }

    Ok(())
}

/// Reads the whole body into memory, or into a file if it is larger than `MEMORY_MAX`.
async fn receive(
    mut upload: UploadBody,
    context: &mut RequestContext,
) -> Result<IncomingBody, Rejection> {
    let declared = upload.size_hint().lower();

    // Nothing is read yet of a body that is declared as too large for memory. If the disk has no
    // room for it either, it is then refused before the caller sends it.
    let is_declared_large = declared > MEMORY_MAX as u64;
    let mut piece = if is_declared_large {
        Bytes::new()
    } else {
        next_piece(&mut upload, context).await?
    };

    if !is_declared_large && piece.len() <= MEMORY_MAX {
        count("memory", context);
        return Ok(IncomingBody::Whole(piece));
    }

    let storage = context.environment().bodies.uploads.clone();
    let node = &context.snapshot.gateway.node;
    let created = UploadFile::create(storage, context.world().clone(), node, declared).await;
    let mut file = match created {
        Ok(file) => file,
        Err(error) if error.is_lasting() => {
            return Ok(stream_instead(piece, upload, &error, context));
        }
        Err(error) => return Err(refuse(&error, context)),
    };

    loop {
        file.append(piece)
            .await
            .map_err(|error| refuse(&error, context))?;
        piece = next_piece(&mut upload, context).await?;
        if piece.is_empty() {
            count("file", context);
            return Ok(IncomingBody::Buffered(StoredBody::new(file).boxed()));
        }
    }
}

/// Gives up buffering on a node that cannot create files. `first` is what has been read so far.
fn stream_instead(
    first: Bytes,
    upload: UploadBody,
    error: &StorageError,
    context: &mut RequestContext,
) -> IncomingBody {
    report("streamed", Symptom::StreamedUpload, error, context);
    context.report.rules.get_or_insert_default().hint = Some(Hint::new(
        "upload_dir",
        format!("bodies over 64 KiB are streamed even though `buffer_uploads` is enabled: {error}"),
    ));

    let rest = match upload.into_unread() {
        Some(unread) => unread.into_rest(),
        None => IncomingBody::Empty,
    };
    IncomingBody::Buffered(BegunBody { first, rest }.boxed())
}

/// Reads until it has more than `MEMORY_MAX` bytes, or the body has ended. Trailers are dropped.
async fn next_piece(upload: &mut UploadBody, context: &RequestContext) -> Result<Bytes, Rejection> {
    let status = context
        .attempts
        .upload
        .as_deref()
        .ok_or(Rejection::CallerGone)?;

    let mut memory = context
        .environment()
        .bodies
        .memory
        .reserve(0)
        .ok_or(BodyFault::NoMemory)?;

    let mut piece = Vec::new();
    while piece.len() <= MEMORY_MAX
        && !status.is_complete()
        && let Some(frame) = upload.frame().await
    {
        let Ok(frame) = frame else {
            return Err(Rejection::for_upload(status).unwrap_or(Rejection::CallerGone));
        };
        piece.extend_from_slice(&frame.into_data().unwrap_or_default());
        if !memory.grow_to(piece.capacity(), status.bytes() as usize) {
            return Err(BodyFault::NoMemory.into());
        }
    }

    Ok(memory.hold(piece))
}

fn refuse(error: &StorageError, context: &mut RequestContext) -> Rejection {
    context.report.rules.get_or_insert_default().hint =
        Some(Hint::new("upload_space", error.to_string()));

    if matches!(error, StorageError::TooLarge(_)) {
        count("refused", context);
        return BodyFault::BeyondSpace.into();
    }

    report("refused", Symptom::RefusedUpload, error, context);
    BodyFault::NoSpace.into()
}

/// Counts an upload that could not be buffered, both in the metrics and among the node's problems.
fn report(result: &str, symptom: Symptom, error: &StorageError, context: &RequestContext) {
    count(result, context);
    let tallies = &context.environment().telemetry.problems.requests;
    tallies.count(
        symptom,
        &context.snapshot.gateway.node.name,
        context.world().now(),
        || error.to_string(),
    );
}

fn count(result: &str, context: &RequestContext) {
    let metrics = &context.environment().telemetry.metrics;
    metrics.counter(&BUFFERED_UPLOADS, &[result]).add(1);
}
