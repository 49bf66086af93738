//! Builds the caller's response from a cached one, and reports the cache status in it (RFC 9211).

use crate::request::{
    rejection::Rejection,
    state::response_body::{ResponseBody, relayed_body::Relay},
};
use bytes::Bytes;
use cache::{
    coming_body::ComingBody,
    conditions::{Conditions, Selection},
    outcome::{CacheOutcome, CacheResult, ForwardReason},
    stored_response::StoredResponse,
    tags::Tag,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use live::snapshot::LiveRoute;
use smallvec::SmallVec;
use std::time::Duration;

/// A response extension that identifies the complete cached body being sent, so that what is
/// made of it can be cached, too: its compressed forms, or the values of a lookup.
#[derive(Clone, Copy)]
pub(crate) struct StoredBodyId {
    pub(crate) id: u64,
    /// The route's purge tag, which the compressed forms get too.
    pub(crate) route: Tag,
}

/// Builds the response to a request from a stored one: all of it, a range of it, or a 304.
pub(super) fn from_stored(
    stored: &StoredResponse,
    age: Duration,
    conditions: &Conditions,
    live: &LiveRoute,
    method: &Method,
) -> Result<Response<ResponseBody>, Rejection> {
    let mut headers = stored.head.to_headers();
    let whole = &*stored.body.bytes;
    let is_head = *method == Method::HEAD;
    headers.append(header::AGE, age.as_secs().into());

    // `HEAD` ignores `Range`, and `select` does so if it is not given a length.
    let length = if is_head { None } else { Some(whole.len()) };
    let (status, body) = match conditions.select(stored.status, &headers, length) {
        Selection::NotModified => return Ok(not_modified(headers)),
        Selection::Unsatisfiable => return Err(Rejection::Range(whole.len() as u64)),
        Selection::Whole => (stored.status, whole.clone()),
        Selection::Part(part) => {
            let range = format!("bytes {}-{}/{}", part.start, part.end - 1, whole.len());
            headers.insert(
                header::CONTENT_RANGE,
                range.try_into().expect("numbers are a value"),
            );
            headers.remove("content-digest");
            (StatusCode::PARTIAL_CONTENT, whole.slice(part))
        }
    };

    if status != StatusCode::NO_CONTENT {
        headers.append(header::CONTENT_LENGTH, body.len().into());
    }

    let body = if is_head { Bytes::new() } else { body };
    let mut response = Response::new(ResponseBody::whole(body));
    *response.status_mut() = status;
    *response.headers_mut() = headers;

    // A part of the body, with its status 206, has no stored compressed form.
    if (live.route.compress || live.is_of_lookup) && status == stored.status {
        response.extensions_mut().insert(StoredBodyId {
            id: stored.body.id,
            // `request_tags` puts the route's tag first.
            route: stored.tags[0],
        });
    }

    Ok(response)
}

/// Builds a response whose body another request is fetching. Returns `None` if that fetch can no
/// longer be joined.
pub(super) fn from_coming(
    stored: &StoredResponse,
    age: Duration,
    coming: &ComingBody,
) -> Option<Response<ResponseBody>> {
    let (relay, body) = Relay::new(coming.length);
    if !coming.join(Box::new(relay)) {
        return None;
    }

    let mut headers = stored.head.to_headers();
    headers.append(header::AGE, age.as_secs().into());
    if let Some(length) = coming.length {
        headers.append(header::CONTENT_LENGTH, length.into());
    }

    let mut response = Response::new(body);
    *response.status_mut() = stored.status;
    *response.headers_mut() = headers;

    Some(response)
}

/// Turns a streamed response into a 304 if the caller's conditional headers call for one, and drops
/// its body for `HEAD`. `conditions` are the conditional headers that were not sent to the
/// endpoint.
pub(super) fn from_streamed(
    response: Response<ResponseBody>,
    conditions: Option<&Conditions>,
    method: &Method,
) -> Response<ResponseBody> {
    if let Some(conditions) = conditions
        && conditions.select(response.status(), response.headers(), None) == Selection::NotModified
    {
        return not_modified(response.into_parts().0.headers);
    }

    if *method == Method::HEAD {
        response.map(|_| ResponseBody::whole(Bytes::new()))
    } else {
        response
    }
}

pub(crate) fn not_modified(mut headers: HeaderMap) -> Response<ResponseBody> {
    for name in [
        header::CONTENT_LENGTH,
        header::CONTENT_TYPE,
        header::CONTENT_ENCODING,
    ] {
        headers.remove(name);
    }

    let mut response = Response::new(ResponseBody::whole(Bytes::new()));
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    *response.headers_mut() = headers;
    response
}

/// Adds `Cache-Status`, and `Vary` for the headers that the route puts into the cache key.
pub(super) fn describe(headers: &mut HeaderMap, outcome: &CacheOutcome, live: &LiveRoute) {
    let Some(cache) = &live.cache else { return };
    headers.append(header::CACHE_STATUS, cache_status(outcome));
    for name in cache.policy.vary.iter() {
        headers.append(header::VARY, name.clone().into());
    }
}

/// Formats `Cache-Status`, as in `shoal; hit; ttl=30` or `shoal; fwd=uri-miss; stored; ttl=60`.
fn cache_status(outcome: &CacheOutcome) -> HeaderValue {
    let mut text = SmallVec::<u8, 96>::new();

    match (outcome.result, outcome.forward) {
        (CacheResult::Bypass, _) => text.extend_from_slice_copy(b"shoal; fwd=bypass"),
        (CacheResult::Collapsed, _) => text.extend_from_slice_copy(b"shoal; fwd=miss; collapsed"),
        (CacheResult::Hit | CacheResult::Region | CacheResult::Stale, None) => {
            text.extend_from_slice_copy(b"shoal; hit");
        }
        (_, reason) => {
            let reason = reason.unwrap_or(ForwardReason::UriMiss);
            text.extend_from_slice_copy(b"shoal; fwd=");
            text.extend_from_slice_copy(reason.as_str().as_bytes());
        }
    }

    if outcome.result == CacheResult::Revalidated {
        text.extend_from_slice_copy(b"; fwd-status=304");
    }

    if outcome.not_stored.is_none() {
        if matches!(outcome.result, CacheResult::Miss | CacheResult::Revalidated) {
            text.extend_from_slice_copy(b"; stored");
        }
        if let Some(ttl) = outcome.ttl {
            text.extend_from_slice_copy(b"; ttl=");
            text.extend_from_slice_copy(itoa::Buffer::new().format(ttl).as_bytes());
        }
    }

    let detail = match (outcome.not_stored, outcome.result) {
        (Some(why), _) => Some(why.as_str()),
        (None, result @ (CacheResult::Region | CacheResult::Stale)) => Some(result.as_str()),
        (None, _) => None,
    };
    if let Some(detail) = detail {
        text.extend_from_slice_copy(b"; detail=");
        text.extend_from_slice_copy(detail.as_bytes());
    }

    HeaderValue::from_bytes(&text).expect("these words are a value")
}
