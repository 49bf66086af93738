//! Asks a language model for the token usage of a streamed completion, so that limits can be
//! charged with it. OpenAI's API reports it only if the request has the option
//! `stream_options.include_usage`, and then in an additional event. shoal adds the option, and
//! removes that event for a caller that has not asked for it. `::bodies::stream_usage` changes
//! the bodies.

use super::bodies;
use crate::request::{
    rejection::Rejection,
    send::forward,
    state::{
        admitted::ForwardTarget,
        context::RequestContext,
        head::CheckedRequest,
        prepared::PreparedForward,
        response_body::{Answer, ResponseBody},
        upstream_request::{AttemptBody, UpstreamRequest},
    },
};
use ::bodies::{
    content_head::{self, ContentHead},
    fault::BodyFault,
    stream_usage::{OPTIONS, UsageFilter, asking_for_usage},
};
use config::{JsonPath, JsonStep, WHOLE_BODY_MAX};
use http::{HeaderValue, Method, Response, header, uri::PathAndQuery};
use http_body::Body as _;
use live::snapshot::{LiveRoute, LiveService};
use protocol::incoming_body::IncomingBody;

/// A response extension: the response has usage that only shoal has asked for.
#[derive(Clone)]
struct UnaskedUsage;

/// Whether the body of this request has to be read, because it may ask for a stream.
pub(crate) fn wants_body(
    live: &LiveRoute,
    target: &ForwardTarget<'_>,
    method: &Method,
    body: &IncomingBody,
) -> bool {
    let length_max = body
        .size_hint()
        .exact()
        .or(live.route.max_body.map(|size| size.0));
    length_max.is_some_and(|length| length <= WHOLE_BODY_MAX)
        && is_completion(
            live,
            &target.to.service,
            live.route.request.method_for(method),
            &target.path,
        )
}

/// Whether this is a request for a completion, to which shoal may add the option. Other APIs report
/// usage unasked, and refuse the option. If the route's own edits set or remove `stream_options`,
/// shoal leaves it alone.
fn is_completion(
    live: &LiveRoute,
    service: &LiveService,
    method: &Method,
    target: &PathAndQuery,
) -> bool {
    if !live.counts_tokens() || method != Method::POST || service.methods.is_some() {
        return false;
    }

    let path = service.service.path_below_base(target.path());
    let path = path.trim_end_matches('/').to_ascii_lowercase();
    path.ends_with("/completions") && !edits_options(live)
}

fn edits_options(live: &LiveRoute) -> bool {
    live.route.request.json_edits().any(|edits| {
        edits.remove.iter().any(is_in_options)
            || edits.set.iter().any(|(path, _)| is_in_options(path))
    })
}

fn is_in_options(path: &JsonPath) -> bool {
    matches!(path.0.first(), Some(JsonStep::Name(name)) if **name == *OPTIONS)
}

/// Forwards a request whose body is in memory, with the option added if it is for a stream. Some
/// providers refuse the option with an error that does not name it. So after any 400 or 422, the
/// request is sent again as the caller has written it.
pub(crate) async fn forward(
    prepared: &mut PreparedForward<'_>,
    checked: &CheckedRequest<'_>,
    context: &mut RequestContext,
) -> Answer {
    if let Some(mut asking) = request_with_usage(prepared, context).await? {
        let mut response = forward::forward(
            &prepared.to,
            &mut asking,
            &mut context.for_forwarding(prepared, checked),
        )
        .await?;
        if !matches!(response.status().as_u16(), 400 | 422) {
            response.extensions_mut().insert(UnaskedUsage);
            return Ok(response);
        }

        // The second request starts with its own retries.
        context.attempts.leave_service(context.world().now());
    }

    let context = &mut context.for_forwarding(prepared, checked);
    forward::forward(&prepared.to, &mut prepared.request, context).await
}

/// Returns a copy of the request that asks for usage. `None` if the request is not for a stream, or
/// asks already.
async fn request_with_usage(
    prepared: &mut PreparedForward<'_>,
    context: &mut RequestContext,
) -> Result<Option<UpstreamRequest>, Rejection> {
    let PreparedForward { to, request, .. } = prepared;
    if !is_completion(to.route, to.service(), &request.method, &request.path) {
        return Ok(None);
    }

    let sent = bodies::read_request(request, usize::MAX, BodyFault::TooLarge, context).await?;
    request.body = AttemptBody::whole(sent.clone());
    let Some(changed) = bodies::work_on(sent, asking_for_usage, context).await else {
        return Ok(None);
    };

    let length = changed.len();
    let memory = context
        .connection
        .environment
        .bodies
        .memory
        .reserve_for_body(length, length)
        .ok_or(BodyFault::NoMemory)?;
    let mut asking = request.with_body(memory.hold(changed.into()));
    content_head::describe(&mut asking.headers, Some(length), None);

    asking.headers.insert(
        header::ACCEPT_ENCODING,
        HeaderValue::from_static("identity"),
    );

    Ok(Some(asking))
}

/// Removes the usage event from a response if only shoal has asked for it. Call this after the cost
/// meter has been attached to the body, which has to see the event.
#[inline(never)]
pub(crate) fn hide(response: &mut Response<ResponseBody>) {
    if response.extensions_mut().remove::<UnaskedUsage>().is_some()
        && let head = ContentHead::from_headers(response.headers())
        && &*head.media_type == "text/event-stream"
        && !head.is_packed()
    {
        content_head::describe(response.headers_mut(), None, None);
        response
            .body_mut()
            .filter_events(Box::<UsageFilter>::default());
    }
}
