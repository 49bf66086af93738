//! Changes the request before an endpoint receives it, and the response before the caller does.

use super::{
    caller_values::{self, PathOwner},
    credentials::ServiceHeaders,
    template_context::{TemplateContext, render_path},
};
use crate::request::{
    rejection::Rejection,
    state::{head::CheckedRequest, response_body::ResponseBody},
};
use bytes::Bytes;
use cache::outcome::CacheResult;
use config::{AuthProvider, DirectResponse, PathRewrite, Route};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri, Version, header,
    uri::PathAndQuery,
};
use live::snapshot::{LiveRoute, LiveService};
use protocol::{
    head_checks::{self, Upgrade},
    request_target::{self, NormalPath},
};
use std::borrow::Cow;
use telemetry::request_id::X_REQUEST_ID;

/// Refuses an upgrade that the route does not allow.
pub(crate) fn check_upgrade(
    checked: &CheckedRequest<'_>,
    method: &Method,
    route: &Route,
) -> Result<(), Rejection> {
    match checked.head.upgrade {
        // A WebSocket over HTTP/2 (RFC 8441) is not supported.
        Some(Upgrade::WebSocket) if *method == Method::CONNECT => Err(Rejection::NotImplemented),
        Some(_) if !route.websocket => Err(Rejection::UpgradeNotAllowed),
        // A limit that counts the tokens of a language model cannot see them in a WebSocket.
        Some(Upgrade::WebSocket) if route.is_limited_by_tokens() => {
            Err(Rejection::UpgradeNotAllowed)
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether the endpoint receives the query byte for byte. A query that the route edits is never
/// raw.
pub(crate) fn wants_raw_query(
    service: &LiveService,
    route: &Route,
    checked: &CheckedRequest<'_>,
) -> bool {
    route.has_raw_query_at(&service.service)
        && !route.request.has_query_edits()
        && !checked.is_key_removed
}

/// Refuses a body whose declared length exceeds the route's `max_body`.
pub(crate) fn check_declared_length(route: &Route, declared: Option<u64>) -> Result<(), Rejection> {
    match (route.max_body, declared) {
        (Some(max), Some(declared)) if declared > max.0 => Err(Rejection::BodyTooLarge),
        _ => Ok(()),
    }
}

/// The path and query for the endpoint, rewritten as the route says.
pub(crate) fn upstream_path(
    template: &TemplateContext<'_>,
    uri: &Uri,
) -> Result<PathAndQuery, Rejection> {
    let TemplateContext { route, checked, .. } = *template;
    let rewrite = &route.request;
    let edits_query = rewrite.has_query_edits();
    // Normalising copies only what it changes, so a borrowed path and query are as the caller sent
    // them.
    let unchanged = matches!(
        (&checked.path.text, &checked.query),
        (Cow::Borrowed(_), Cow::Borrowed(_))
    );

    if rewrite.path.is_none()
        && !edits_query
        && unchanged
        && let Some(original) = uri.path_and_query()
        // In an absolute URI such as `http://host?a=1`, the path is `/`, but the text of `original`
        // lacks it.
        && !original.as_str().starts_with('?')
    {
        return Ok(original.clone());
    }

    let sent_path = checked.sent_path.as_ref();
    let mut text = match sent_path.and_then(|sent| sent.text.as_ref()) {
        Some(sent) => sent.clone(),
        None => rewritten_path(
            route,
            &checked.path,
            PathOwner::Caller(template.identity, checked),
        )?
        .into_owned(),
    };

    let edited;
    let query = if edits_query {
        edited = edit_query(template);
        &edited
    } else {
        &*checked.query
    };

    if !query.is_empty() {
        text.push('?');
        text.push_str(query);
    }

    PathAndQuery::try_from(text).map_err(|_| Rejection::BadTarget("the rewritten path is invalid"))
}

/// The path for the endpoint, without a query.
pub(crate) fn rewritten_path<'c>(
    route: &Route,
    path: &'c NormalPath<'_>,
    owner: PathOwner<'_>,
) -> Result<Cow<'c, str>, Rejection> {
    let normalised = &*path.text;
    Ok(match &route.request.path {
        None => normalised.into(),
        Some(PathRewrite::To(template)) if route.request.values_in_path().next().is_some() => {
            let filled = caller_values::fill(template, owner, route, normalised)?;
            render_path(&filled, route, normalised)?.into()
        }
        Some(PathRewrite::To(template)) => render_path(template, route, normalised)?.into(),
        // If the matched path does not begin with the prefix, it stays as it is.
        Some(PathRewrite::StripPrefix(prefix)) => {
            // On a route that ignores case, the caller may have spelled the prefix differently.
            let as_sent = if route.matcher.ignores_case {
                path.match_text().get(..prefix.len())
            } else {
                None
            };

            path.strip_prefix(as_sent.unwrap_or(prefix))
                .unwrap_or(normalised)
                .into()
        }
    })
}

/// The query after the route's edits.
fn edit_query(template: &TemplateContext<'_>) -> String {
    let rewrite = &template.route.request;

    // The caller's parameters are removed even if the template for their name has no value.
    let mut query = request_target::filter_query(
        &template.checked.query,
        |name| rewrite.removes_parameter(name),
        &rewrite.query_set,
    );

    for (name, value) in &rewrite.query_templates {
        let Some(value) = template.render_parameter(value) else {
            continue;
        };
        if !query.is_empty() {
            query.push('&');
        }

        request_target::push_encoded(&mut query, name);
        query.push('=');
        query.push_str(&value);
    }

    query
}

/// Headers that pass whatever `request.keep` lists: they describe the body or the protocol, or say
/// where the request comes from.
#[rustfmt::skip]
const ALWAYS_KEPT: [&str; 15] = [
    "host", "content-length", "content-type", "content-encoding", "transfer-encoding", "te",
    "grpc-*", "connect-*", "sec-websocket-*", "forwarded", "x-forwarded-*", "x-real-ip",
    "x-request-id", "cdn-loop", "x-shoal-*",
];

/// Removes the caller's headers that `request.keep` does not list. What the route's providers,
/// processors and queue need or have added stays.
#[cold]
pub(crate) fn keep_listed_headers(
    headers: &mut HeaderMap,
    live: &LiveRoute,
    of_services: Option<&ServiceHeaders>,
) {
    let Some(listed) = &live.route.request.keep else {
        return;
    };

    let mut unlisted = Vec::new();
    for name in headers.keys() {
        let is_kept = listed.iter().any(|pattern| matches_pattern(name, pattern))
            || ALWAYS_KEPT
                .iter()
                .any(|pattern| matches_pattern(name, pattern))
            || of_services.is_some_and(|added| added.0.contains(name))
            || is_needed_by_route(name, live);
        if !is_kept {
            unlisted.push(name.clone());
        }
    }

    for name in &unlisted {
        headers.remove(name);
    }
}

/// `pattern` is a header name, or the start of one followed by `*`.
fn matches_pattern(name: &HeaderName, pattern: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.as_str().starts_with(start),
        None => name == pattern,
    }
}

/// Whether MCP, a provider or the queue of the route needs a header to be passed on.
fn is_needed_by_route(name: &HeaderName, live: &LiveRoute) -> bool {
    let is_for_mcp = live.route.is_mcp()
        && (matches_pattern(name, "mcp-*") || name == "accept" || name == "last-event-id");
    let is_for_provider = live
        .providers
        .iter()
        .any(|live| is_passed_on_by(&live.provider, name));
    let is_for_queue = live.route.enqueue.as_ref().is_some_and(|enqueue| {
        enqueue.headers.contains(name) || name == "prefer" || name == "idempotency-key"
    });

    is_for_mcp || is_for_provider || is_for_queue
}

fn is_passed_on_by(provider: &AuthProvider, name: &HeaderName) -> bool {
    let is_forwarded_credential = provider.forwards_credential() && provider.header == name;
    let is_signed = provider.is_webhook() && provider.headers().any(|signed| signed == name);
    is_forwarded_credential || is_signed
}

/// Prepares the endpoint's response for the caller. `to_h1` says that the caller uses HTTP/1, where
/// `Upgrade` is passed on in a 101 or a 426.
pub(crate) fn edit_response(
    response: &mut Response<ResponseBody>,
    template: &TemplateContext<'_>,
    to_h1: bool,
) {
    let status = response.status();
    let headers = response.headers_mut();
    if status == StatusCode::SWITCHING_PROTOCOLS && to_h1 {
        strip_keeping_upgrade(headers, template.checked.head.upgrade);
    } else if status == StatusCode::UPGRADE_REQUIRED
        && to_h1
        && headers.contains_key(header::UPGRADE)
    {
        strip_keeping_upgrade(headers, Some(Upgrade::Other));
    } else {
        head_checks::strip_response(headers);
    }

    let keeps_endpoints_id =
        template.route.transparent && has_own_request_id(headers, template.checked);
    if !keeps_endpoints_id {
        headers.insert(&X_REQUEST_ID, template.request_id.header());
    }

    template.edit_headers(headers, &template.route.response.headers);
    if let Some(edits) = template.route.response.on_success.as_deref()
        && status.as_u16() < 400
    {
        template.edit_headers(headers, edits);
    }

    // The version is a property of the caller's connection, not of the endpoint's response.
    *response.version_mut() = Version::HTTP_11;
}

/// Removes the hop-by-hop headers of a response, except those that an upgrade needs.
#[cold]
fn strip_keeping_upgrade(headers: &mut HeaderMap, upgrade: Option<Upgrade>) {
    let protocols = upgrade_protocols(headers, upgrade);
    head_checks::strip_response(headers);
    write_upgrade(headers, protocols);
}

/// The value of `Upgrade` that is passed on.
pub(crate) fn upgrade_protocols(
    headers: &HeaderMap,
    upgrade: Option<Upgrade>,
) -> Option<HeaderValue> {
    match upgrade? {
        Upgrade::WebSocket => Some(HeaderValue::from_static("websocket")),
        Upgrade::Other => head_checks::offered_protocols(headers),
    }
}

pub(crate) fn write_upgrade(headers: &mut HeaderMap, protocols: Option<HeaderValue>) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.extend(protocols.map(|protocols| (header::UPGRADE, protocols)));
}

/// Whether the response has a request id from the endpoint for this request. A cached response has
/// the id of another request.
#[cold]
fn has_own_request_id(headers: &HeaderMap, checked: &CheckedRequest<'_>) -> bool {
    headers.contains_key(&X_REQUEST_ID)
        && matches!(
            checked.cache_result,
            None | Some(CacheResult::Miss | CacheResult::Bypass)
        )
}

pub(crate) fn has_no_body(status: StatusCode) -> bool {
    status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
}

/// Builds the fixed response of a route that answers without contacting an endpoint.
pub(crate) fn fixed_response(respond: &DirectResponse, method: &Method) -> Response<ResponseBody> {
    let body = Bytes::copy_from_slice(respond.body.as_bytes());
    response_with(respond.status, &respond.content_type, body, method)
}

pub(crate) fn response_with(
    status: u16,
    content_type: &HeaderValue,
    mut body: Bytes,
    method: &Method,
) -> Response<ResponseBody> {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
    let (bodiless, length) = (has_no_body(status), body.len());
    if bodiless || *method == Method::HEAD {
        body.clear();
    }

    let mut response = Response::new(ResponseBody::whole(body));
    *response.status_mut() = status;
    if !bodiless {
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, content_type.clone());
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }

    response
}

/// Returns this node's entry in `Via`.
pub(crate) fn own_via(is_h1: bool) -> HeaderValue {
    HeaderValue::from_static(if is_h1 { "1.1 shoal" } else { "2.0 shoal" })
}
