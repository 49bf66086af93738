//! Applies the limits on size and pace to a request body.

use crate::request::state::context::RequestContext;
use http_body::Body as _;
use outbound::request_body::{LimitedUpload, UploadLimits, UploadStatus};
use protocol::incoming_body::IncomingBody;
use std::sync::Arc;

/// Limits the size and the pace of a request body, and records its upload status in the request's
/// context.
#[inline]
pub(crate) fn limited_upload(
    body: IncomingBody,
    size_max: u64,
    context: &mut RequestContext,
) -> Box<LimitedUpload> {
    let listener = &context.connection.settings.listener;
    let bounds = context
        .report
        .route
        .as_ref()
        .map_or(&listener.bounds, |live| live.route.bounds_at(listener));
    let limits = UploadLimits {
        size_max,
        idle: bounds.body_idle,
        rate_min: bounds.body_rate_min.0,
    };
    let status = Arc::new(UploadStatus::default());
    context.attempts.upload = Some(status.clone());

    let has_length = body.size_hint().exact().is_some();
    let mut upload = Box::new(LimitedUpload::new(
        body,
        limits,
        status,
        context.world().clone(),
    ));

    // Such a body may be a stream that never ends.
    if !has_length {
        upload.end_with(context.access_end());
    }

    // If the request is in the traffic sample, the structure of its body is recorded as it passes.
    if let Some(watcher) = context
        .sampled
        .as_mut()
        .and_then(|sampled| sampled.shape_taker(&context.connection.environment))
    {
        upload.show_to(watcher);
    }

    upload
}
