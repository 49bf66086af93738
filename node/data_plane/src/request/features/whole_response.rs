//! Handles every response whose body is inspected or changed by external processors or by the
//! route's edits, whether it comes from an endpoint, a static file or the cache.
//!
//! For such responses, only this module deals with compression, ranges, validators and length.
//! [`ask`] makes the source return the whole body, uncompressed. [`finish`] passes the body to the
//! processors and then to the edits, and gives the result its own `ETag`.

use super::{
    bodies,
    cache::{self, StoredBodyId},
    process::{self, OpenStreams},
};
use crate::request::{
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest,
        context::RequestContext,
        prepared::PreparedAction,
        response_body::{ResponseBody, relayed_body},
    },
};
use ::bodies::{
    content_head::{self, ContentHead},
    entity_tags,
    fault::BodyFault,
};
use ::cache::conditions::{Conditions, Selection, is_of_bytes};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, request::Parts};
use http_body::Body as _;
use live::snapshot::LiveRoute;

/// The state that a route with external processors keeps from a request until its response: their
/// open streams, and the caller's conditional headers.
#[derive(Default)]
pub(crate) struct Awaited {
    pub(crate) streams: OpenStreams,
    /// The caller's conditional headers, such as `If-None-Match`. No endpoint, file or cache can
    /// evaluate them for a body that an external processor makes.
    conditions: Conditions,
}

/// A body that has been read completely, with its trailers.
#[derive(Clone, Default)]
pub(crate) struct WholeBody {
    pub(crate) bytes: Bytes,
    pub(crate) trailers: Option<HeaderMap>,
}

/// A response extension with the checksum of a body that an external processor has changed, from
/// which the `ETag` gets a suffix.
#[derive(Clone)]
struct ProcessedBody(u32);

/// Whether the route has processors or edits that may read a response body.
#[inline(always)]
pub(crate) fn takes(live: &LiveRoute) -> bool {
    live.reads_responses
}

/// Prepares a request whose response body will be inspected or edited: asks for the whole body,
/// uncompressed, and gives the caller's ETags the form that the endpoint, file or cache knows.
#[inline(never)]
pub(crate) fn ask(
    awaited: &mut Option<Box<Awaited>>,
    action: &mut PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &RequestContext,
) {
    let (method, headers) = match action {
        PreparedAction::Forward(forward) => (&forward.request.method, &mut forward.request.headers),
        PreparedAction::Files => (&parts.method, &mut parts.headers),
        _ => return,
    };

    let is_get_or_head = matches!(*method, Method::GET | Method::HEAD);
    let is_processed = awaited
        .as_ref()
        .is_some_and(|awaited| awaited.streams.want_body());
    if is_get_or_head && let Some(awaited) = awaited.as_mut() {
        awaited.conditions = Conditions::from_headers(headers);
    }

    let edit_suffix = bodies::tag_suffix(admitted, context);
    if is_processed || edit_suffix.is_some() {
        headers.insert(
            header::ACCEPT_ENCODING,
            HeaderValue::from_static("identity"),
        );

        if headers.get_all(header::RANGE).iter().any(is_of_bytes) {
            headers.remove(header::RANGE);
            headers.remove(header::IF_RANGE);
        }
    }

    // A processor may change the body differently each time, so the source must not answer 304;
    // `finish` evaluates the conditions instead. Edits always give the same result, so there the
    // source can compare the tags, without their suffix.
    if is_processed && is_get_or_head {
        Conditions::remove_from(headers);
    } else if let Some(suffix) = edit_suffix {
        entity_tags::keep_own_tags(headers, &suffix);

        // The edits write values about the caller. `If-Modified-Since` cannot tell whether the
        // caller's copy has the current ones.
        let bodies = admitted.live_route.bodies.as_ref();
        if bodies.is_some_and(|bodies| bodies.is_response_personal) {
            headers.remove(header::IF_MODIFIED_SINCE);
        }
    }
}

/// Passes a response to the processors and the edits, and updates its validators.
pub(crate) async fn finish(
    awaited: Option<Box<Awaited>>,
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let Awaited {
        streams,
        conditions,
    } = awaited.map(|awaited| *awaited).unwrap_or_default();
    if streams.want_body() && context.method() == Method::HEAD {
        // The length and the tag of the body that the processors would make for a GET are unknown.
        content_head::describe(response.headers_mut(), None, None);
        response.headers_mut().remove(header::ETAG);
    }

    let is_processed = !streams.is_empty();
    let edit_suffix = bodies::tag_suffix(admitted, context);
    if is_processed || edit_suffix.is_some() {
        // The compressed forms of the original must not be served in its place.
        response.extensions_mut().remove::<StoredBodyId>();
    }

    process::response(streams, response, admitted, context).await?;
    if edit_suffix.is_some() {
        bodies::change_response(response, admitted, context).await?;
    }

    let processed = response.extensions_mut().remove::<ProcessedBody>();
    let headers = response.headers_mut();
    if let Some(ProcessedBody(checksum)) = processed {
        let changes = format!("{checksum}{}", edit_suffix.unwrap_or_default());
        entity_tags::add_suffix(headers, &entity_tags::suffix_of(&changes));
        headers.remove(header::LAST_MODIFIED);
    } else if let Some(suffix) = edit_suffix {
        entity_tags::add_suffix(headers, &suffix);
    }

    // Only `If-None-Match` can give a 304 here. The date of the original says nothing about what a
    // processor has made of it.
    if is_processed
        && conditions.has_tags()
        && conditions.select(response.status(), response.headers(), None) == Selection::NotModified
    {
        *response = cache::not_modified(std::mem::take(response.headers_mut()));
    }

    Ok(())
}

/// Whether a response has only some bytes of a body.
pub(crate) fn is_partial(response: &Response<ResponseBody>) -> bool {
    response.status() == StatusCode::PARTIAL_CONTENT
        && response
            .headers()
            .get(header::CONTENT_RANGE)
            .is_none_or(is_of_bytes)
}

/// Whether the response body is whole, uncompressed and of a known size within `size_max`, so that
/// [`read`] would neither change nor refuse it.
pub(crate) fn is_readable_as_it_is(response: &Response<ResponseBody>, size_max: u64) -> bool {
    let head = ContentHead::from_headers(response.headers());
    let is_small = response
        .body()
        .size_hint()
        .exact()
        .is_some_and(|length| length <= size_max);
    is_small && !head.is_packed() && !is_partial(response)
}

/// Reads and decompresses the response body for an external processor, and leaves it in the
/// response. If that is not possible, the request fails, so that the caller never gets an
/// uninspected body.
pub(crate) async fn read(
    response: &mut Response<ResponseBody>,
    size_max: u64,
    context: &mut RequestContext,
) -> Result<WholeBody, Rejection> {
    let head = ContentHead::from_headers(response.headers());
    let coding = match head.coding {
        Some(coding) if !is_partial(response) => coding,
        _ => return Err(Rejection::ResponseUnprocessed),
    };

    let mut whole = bodies::read_response(response, size_max, context).await?;
    if head.is_packed() {
        let memory = &context.connection.environment.bodies.memory;
        let size_max = size_max as usize;

        // The size after decompression is unknown, so the maximum is reserved until it is done.
        let room = memory
            .reserve_for_body(size_max, size_max)
            .ok_or(BodyFault::NoMemory)?;
        let packed = whole.bytes;
        let plain = bodies::run_on_thread(move || coding.unpack(packed, size_max), context)
            .await
            .map_err(|_| Rejection::ResponseUnprocessed)?;

        drop(room);
        whole.bytes = memory
            .reserve_for_body(plain.len(), plain.len())
            .ok_or(BodyFault::NoMemory)?
            .hold(plain.into());
        describe(response.headers_mut(), &whole);
        replace(response, whole.clone(), context);
    } else {
        *response.body_mut() = whole.clone().into();
    }

    Ok(whole)
}

/// Changes the headers to describe a new, uncompressed body.
pub(crate) fn describe(headers: &mut HeaderMap, body: &WholeBody) {
    // A body with trailers gets no `Content-Length`, because HTTP/1 can send trailers only after
    // chunks.
    let announced_trailers = headers.remove(header::TRAILER);
    if body.trailers.is_none() {
        content_head::describe(headers, Some(body.bytes.len()), None);
        return;
    }

    content_head::describe(headers, None, None);
    if let Some(names) = announced_trailers {
        headers.append(header::TRAILER, names);
    }
}

/// Replaces the response body by the one that an external processor has made. The headers must
/// already describe the new body.
pub(crate) fn replace(
    response: &mut Response<ResponseBody>,
    body: WholeBody,
    context: &RequestContext,
) {
    response
        .extensions_mut()
        .insert(ProcessedBody(crc32fast::hash(&body.bytes)));

    let body = if context.method() == Method::HEAD {
        WholeBody::default()
    } else {
        body
    };
    *response.body_mut() = body.into();
}

impl From<WholeBody> for ResponseBody {
    fn from(WholeBody { bytes, trailers }: WholeBody) -> Self {
        match trailers {
            Some(trailers) => relayed_body::body_with_trailers(bytes, trailers),
            None => Self::whole(bytes),
        }
    }
}
