//! Refuses a request whose head could not be parsed.

use crate::request::{
    connection::ConnectionContext,
    rejection::Rejection,
    state::{context::RequestContext, response_body::ResponseBody},
};
use http::{HeaderValue, Response, header, request::Parts};
use std::{borrow::Cow, sync::Arc};
use telemetry::unreadable_requests::UnreadableCause;

/// Builds the rejection of a request whose head could not be parsed. `request` stands in for the
/// one that could not be parsed, and the log names the real cause.
pub(crate) fn reject_unread(
    caller: &Arc<ConnectionContext>,
    request: &Parts,
    why: Rejection,
) -> Response<ResponseBody> {
    let environment = &caller.environment;
    let mut context = RequestContext::new(caller, request, None);
    context.report.is_unread_request = true;
    context
        .report
        .set_rejection(&why, &caller.settings.listener);

    let reason = match why.detail() {
        Cow::Borrowed(reason) => reason,
        // A detail that quotes a header cannot occur here: the head was not parsed.
        Cow::Owned(_) => "cannot parse the request line or headers",
    };

    let cause = UnreadableCause {
        status: Some(why.status()),
        code: why.code(),
        reason,
        proto: "HTTP/1.1",
    };
    environment.log_unread(
        caller.address.ip(),
        cause,
        Some(context.request_id().as_str()),
    );

    let as_grpc = false;
    let mut response = why.into_response(&context, as_grpc);
    context.head_ready(response.status());
    caller.timer.close_after_response();

    let headers = response.headers_mut();
    headers.insert("x-request-id", context.request_id().header());
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    response.body_mut().set_context(context);
    response
}
