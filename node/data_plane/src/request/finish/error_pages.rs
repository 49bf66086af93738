//! Applies custom error pages. The bodies configured in `errors` replace the bodies of error
//! responses from shoal and from endpoints, and header edits are applied to shoal's own errors. The
//! status code does not change.

use crate::request::{
    features::cache::StoredBodyId,
    rejection::Rejection,
    state::{context::RequestContext, response_body::ResponseBody},
    values::template_context,
};
use bytes::Bytes;
use cache::directives::{CDN_CACHE_CONTROL, SURROGATE_CONTROL, directives};
use config::{
    ErrorPage, ErrorPages, HeaderEditValue, HeaderEdits, RequestVariable, ValueTemplatePart,
    is_protected_header, percent,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};
use telemetry::metrics::Unrouted;

/// Builds the response for a rejected request that is not gRPC, with the configured error page if
/// there is one. A request without a route gets the pages of `[defaults]`.
pub(crate) fn rejection_response(
    rejection: Rejection,
    context: &RequestContext,
) -> Response<ResponseBody> {
    let pages = match &context.report.route {
        Some(live) => live.route.errors.as_ref(),
        None => context.snapshot.routing_table().default_errors(),
    };

    let as_grpc = false;
    let Some(pages) = pages else {
        return rejection.into_response(context, as_grpc);
    };

    let code = rejection.code();
    let title = rejection.title();

    // These responses were written by an external service, and are treated like an endpoint's.
    let is_foreign = matches!(rejection, Rejection::External(_) | Rejection::Processor(_));
    let mut response = rejection.into_response(context, as_grpc);
    if is_foreign {
        replace_foreign(&mut response, pages, context);
    } else if let Some(page) = pages.for_own(response.status().as_u16(), code) {
        replace(&mut response, page, code.as_str(), title, context);
    }

    response
}

/// Applies the route's `response` header edits to an answer of shoal's own, if they have `always`.
/// The request is gone by now, so most placeholders have no value.
pub(crate) fn edit_headers(headers: &mut HeaderMap, context: &RequestContext) {
    let route = context.report.route.as_ref().map(|live| &live.route);
    let edits = match route {
        Some(route) if route.response.always == Some(true) => Some(&route.response.headers),
        Some(_) => None,
        None => context.snapshot.routing_table().default_error_headers(),
    };
    let Some(edits) = edits else { return };

    if route.is_none() && context.report.unrouted == Unrouted::OwnPage {
        return edit_own_page(headers, edits, context);
    }

    let is_unstorable = forbids_storing(headers);
    template_context::edit_headers(headers, edits, |value| render_header(value, context));

    // The edits may set a cache lifetime that is meant for the route's normal responses. On an
    // error that must not be stored, it would make browsers and CDNs keep showing an outage.
    if is_unstorable {
        for name in [CDN_CACHE_CONTROL, SURROGATE_CONTROL] {
            headers.remove(name);
        }
        if !forbids_storing(headers) {
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
    }
}

/// Applies the edits of `[defaults]` to a built-in path, except for those that could expose it.
fn edit_own_page(headers: &mut HeaderMap, edits: &HeaderEdits, context: &RequestContext) {
    let mut edits = edits.clone();
    edits
        .remove
        .retain(|name| !is_protected_header(name.as_str()));
    edits
        .set
        .retain(|(name, _)| !is_protected_header(name.as_str()));
    edits
        .add
        .retain(|(name, _)| !is_protected_header(name.as_str()));
    template_context::edit_headers(headers, &edits, |value| render_header(value, context));
}

fn forbids_storing(headers: &HeaderMap) -> bool {
    directives(headers, &header::CACHE_CONTROL).any(|directive| *directive.name == *b"no-store")
}

/// Returns `None` if a placeholder has no value, or the result is not a valid header value.
fn render_header(value: &HeaderEditValue, context: &RequestContext) -> Option<HeaderValue> {
    let template = match value {
        HeaderEditValue::Fixed(value) => return Some(value.clone()),
        HeaderEditValue::Template { template, .. } => template,
    };

    let mut text = String::new();
    for part in &template.0 {
        match part {
            ValueTemplatePart::Literal(literal) => text.push_str(literal),
            ValueTemplatePart::Variable(RequestVariable::RequestId) => {
                text.push_str(context.request_id().as_str())
            }
            ValueTemplatePart::Variable(RequestVariable::ClientIp) => {
                text.push_str(&context.report.client_ip.to_string())
            }
            ValueTemplatePart::Variable(RequestVariable::Route) => {
                let live = context.report.route.as_ref()?;
                text.push_str(live.route.id.as_str());
            }
            _ => return None,
        }
    }

    HeaderValue::try_from(text.trim().as_bytes()).ok()
}

/// Replaces the body of an error from an endpoint or an external authorization service by the
/// configured page, if there is one.
pub(crate) fn replace_foreign(
    response: &mut Response<ResponseBody>,
    pages: &ErrorPages,
    context: &RequestContext,
) {
    let status = response.status();
    if let Some(page) = pages.for_endpoint(status.as_u16()) {
        let title = status.canonical_reason().unwrap_or_default();
        // Only shoal's own errors have a code.
        let code = "";
        replace(response, page, code, title, context);
    }
}

fn replace(
    response: &mut Response<ResponseBody>,
    page: &ErrorPage,
    code: &str,
    title: &str,
    context: &RequestContext,
) {
    // The request id may come from a proxy, and so from the proxy's caller. Percent-encoding makes
    // it harmless in HTML and in JSON. It is put in last, so that placeholders in it are not
    // expanded.
    let request_id = percent::encode(context.request_id().as_str());
    let body = page
        .body
        .replace("{status}", response.status().as_str())
        .replace("{code}", code)
        .replace("{title}", title)
        .replace("{request_id}", &request_id);
    put_body(response, page.content_type.clone(), body.into(), context);
}

/// Replaces the body, and the headers that describe it.
pub(crate) fn put_body(
    response: &mut Response<ResponseBody>,
    content_type: HeaderValue,
    body: Bytes,
    context: &RequestContext,
) {
    let headers = response.headers_mut();
    let outdated: Vec<HeaderName> = headers
        .keys()
        .filter(|name| describes_body(name))
        .cloned()
        .collect();
    for name in outdated.iter() {
        headers.remove(name);
    }

    headers.insert(header::CONTENT_TYPE, content_type);
    headers.insert(header::CONTENT_LENGTH, body.len().into());
    response.extensions_mut().remove::<StoredBodyId>();

    let body = if context.method() == Method::HEAD {
        Bytes::new()
    } else {
        body
    };
    *response.body_mut() = ResponseBody::whole(body);
}

fn describes_body(name: &HeaderName) -> bool {
    let of_content = name.as_str().strip_prefix("content-");
    matches!(
        of_content,
        Some("encoding" | "language" | "location" | "disposition" | "digest" | "md5")
    ) || matches!(
        name.as_str(),
        "etag" | "last-modified" | "digest" | "repr-digest" | "trailer" | "accept-ranges"
    )
}
