//! Fetches the page for an error response from a service, like `custom-http-errors` in
//! ingress-nginx. If that fails, the original error response is sent.

use super::error_pages;
use crate::request::{
    send::{forward::ForwardContext, outgoing::OwnRequest},
    state::{
        admitted::AdmittedRequest, attempts::Attempts, context::RequestContext, prepared::Outgoing,
        response_body::ResponseBody, upstream_request::AttemptBody,
    },
};
use actors::service::{EndpointFailure, choice::Affinity};
use bytes::Bytes;
use config::{ErrorService, Way};
use http::{HeaderMap, HeaderValue, Method, Response, header, request::Parts, uri::PathAndQuery};
use http_body_util::{BodyExt as _, Limited};
use live::snapshot::LiveRoute;
use std::{sync::Arc, time::Duration};
use telemetry::{otlp::CallPurpose, request_id::X_REQUEST_ID};
use tokio::time::timeout;

const PAGE_BYTES_MAX: usize = 256 << 10;
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The caller's headers for the error page service. They are saved because the request goes to the
/// endpoint before the error is known.
#[derive(Clone)]
struct CallerHeaders(HeaderMap);

impl CallerHeaders {
    fn from_parts(parts: &Parts) -> Self {
        let mut headers = HeaderMap::new();
        if let Some(host) = parts.headers.get(header::HOST) {
            headers.insert(header::HOST, host.clone());
        } else if let Some(authority) = parts.uri.authority()
            && let Ok(host) = HeaderValue::try_from(authority.as_str())
        {
            headers.insert(header::HOST, host);
        }

        if let Some(accept) = parts.headers.get(header::ACCEPT) {
            headers.insert(header::ACCEPT, accept.clone());
            headers.insert("x-format", accept.clone());
        }

        if let Some(target) = parts.uri.path_and_query()
            && let Ok(target) = config::header_text(target.as_str())
        {
            headers.insert("x-original-uri", target);
        }

        Self(headers)
    }
}

fn service_of(live: &LiveRoute) -> Option<&ErrorService> {
    live.route.object_rules()?.error_service.as_ref()
}

/// Saves the caller's headers if the route has an error page service.
#[inline(always)]
pub(crate) fn begin(admitted: &AdmittedRequest<'_>, parts: &mut Parts) {
    if admitted.live_route.adapts_responses && service_of(admitted.live_route).is_some() {
        let headers = CallerHeaders::from_parts(parts);
        parts.extensions.insert(headers);
    }
}

/// Whether [`replace`] may have a page for this response.
#[inline(always)]
pub(crate) fn takes(response: &Response<ResponseBody>, context: &RequestContext) -> bool {
    response.status().as_u16() >= 400
        && !context.is_grpc
        && context
            .report
            .route
            .as_deref()
            .and_then(service_of)
            .is_some()
}

/// Replaces an error response by the service's page. `is_own` says that the error is shoal's, and
/// not an endpoint's.
pub(crate) async fn replace(
    response: &mut Response<ResponseBody>,
    is_own: bool,
    parts: &mut Parts,
    context: &mut RequestContext,
) {
    let Some(live) = &context.report.route.clone() else {
        return;
    };

    let Some(errors) = service_of(live) else {
        return;
    };
    let status = response.status().as_u16();
    let has_page = errors.statuses.contains(&status) && (is_own || errors.is_for_endpoints);
    if !has_page {
        return;
    }

    // A request that was refused before `begin` still has its headers in `parts`.
    let CallerHeaders(mut headers) = parts
        .extensions
        .remove()
        .unwrap_or_else(|| CallerHeaders::from_parts(parts));
    headers.extend(errors.headers.iter().cloned());
    headers.insert("x-code", status.into());
    headers.insert(&X_REQUEST_ID, context.request_id().header());
    if let Ok(address) = HeaderValue::try_from(context.report.client_ip.to_string()) {
        headers.append("x-forwarded-for", address);
    }
    headers.extend(context.begin_call(
        CallPurpose::ErrorPage,
        errors.service.as_str(),
        &parts.headers,
    ));

    let page = fetch(errors, headers, live, context).await;
    context.end_call(
        errors.service.as_str(),
        if page.is_some() { "answered" } else { "failed" },
        page.is_none(),
    );

    if let Some(page) = page {
        let content_type = page
            .headers()
            .get(header::CONTENT_TYPE)
            .cloned()
            .unwrap_or(HeaderValue::from_static("text/html"));
        *response.status_mut() = page.status();
        error_pages::put_body(response, content_type, page.into_body(), context);
    }
}

async fn fetch(
    errors: &ErrorService,
    headers: HeaderMap,
    live: &Arc<LiveRoute>,
    context: &RequestContext,
) -> Option<Response<Bytes>> {
    let world = context.world();
    let snapshot = context.connection.environment.snapshot.load_full();
    let destination = &snapshot.destination(&live.route, Way::ErrorPage, &errors.service)?;
    let to = Outgoing {
        route: live,
        destination,
        affinity: Affinity::None,
    };

    let path = PathAndQuery::from_static("/");
    let request = OwnRequest {
        method: Method::GET,
        path,
        raw_query: None,
        headers,
        body: AttemptBody::Empty,
        made_for: None,
    };

    let mut attempts = Attempts::single();
    let exchange = async {
        let forwarding = ForwardContext::own(world, &mut attempts);
        let response = to
            .send(request, (&snapshot, context.request_id()), forwarding)
            .await;
        let (head, body) = response.ok()?.into_parts();
        to.service().metrics.count_response(head.status);

        let body = Limited::new(body, PAGE_BYTES_MAX)
            .collect()
            .await
            .ok()?
            .to_bytes();
        Some(Response::from_parts(head, body))
    };

    let (page, failure) = match timeout(FETCH_TIMEOUT, exchange).await {
        Ok(page) => (page, None),
        Err(_) => (None, Some(EndpointFailure::Timeout)),
    };
    attempts.end(world.now(), page.is_none(), failure);

    // Only a 200 or an error can serve as the page: other statuses have no body, or need headers
    // such as `Location`. Of the page's headers only `Content-Type` is passed on, so its body must
    // not be compressed either.
    page.filter(|page| {
        matches!(page.status().as_u16(), 200 | 400..600)
            && !page.headers().contains_key(header::CONTENT_ENCODING)
    })
}
