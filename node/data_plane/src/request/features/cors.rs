//! Cross-origin requests of browsers (CORS, WHATWG Fetch section 3.2).
//!
//! A browser sends a preflight first, without credentials. shoal answers it without counting it
//! against a limit. A page that may not call receives no CORS headers, which makes its browser
//! refuse.

use super::queueing;
use crate::request::state::{
    grpc_web::{EXPOSED, WebForm},
    response_body::ResponseBody,
};
use bytes::Bytes;
use config::{CorsOrigin, CorsPolicy, Route, RouteAction, RoutingRequest, RoutingTable};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts,
};
use live::snapshot::LiveRoute;

/// The method that a preflight asks about; `None` for other requests.
#[inline]
pub(crate) fn preflight_method(parts: &Parts) -> Option<Method> {
    if parts.method != Method::OPTIONS || !parts.headers.contains_key(header::ORIGIN) {
        return None;
    }

    let method = parts.headers.get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
    Method::from_bytes(method.as_bytes()).ok()
}

/// Whether a preflight is forwarded to an endpoint. `route` is the route of the request that the
/// preflight announces. It must not need credentials, which a preflight never has, and no route for
/// this path may list `OPTIONS` among its methods.
pub(crate) fn forwards_preflight(
    route: &Route,
    table: &RoutingTable,
    preflight: &RoutingRequest<'_>,
) -> bool {
    if route.protection().needs_credentials() || !matches!(route.action, RouteAction::Forward(_)) {
        return false;
    }

    let options_route = table.find(preflight, &mut ());
    options_route.is_none_or(|other| !other.matcher.methods.contains(&Method::OPTIONS))
}

/// Answers a preflight. `headers` are those of the preflight, and `method` is that of the request
/// which it announces.
pub(crate) fn preflight_response(
    cors: &CorsPolicy,
    headers: &HeaderMap,
    method: &Method,
) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::whole(Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    let response_headers = response.headers_mut();
    response_headers.append(
        header::VARY,
        HeaderValue::from_static(
            "origin, access-control-request-method, access-control-request-headers",
        ),
    );

    let Some(allowed) = allowed_origin(cors, headers.get(header::ORIGIN)) else {
        return response;
    };
    response_headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);

    let methods = if cors.methods.is_empty() {
        method.to_string()
    } else {
        cors.methods.join(", ")
    };

    if let Ok(methods) = HeaderValue::try_from(methods) {
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    }

    // Browsers allow GET, HEAD and POST even if `Access-Control-Allow-Methods` lacks them. Leaving
    // out the other CORS headers at least stops those that needed a preflight for their headers.
    if !cors.allows_method(method) {
        return response;
    }

    let fields = if cors.headers.is_empty() {
        headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned()
    } else {
        joined(&cors.headers)
    };
    if let Some(fields) = fields {
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, fields);
    }

    response_headers.insert(
        header::ACCESS_CONTROL_MAX_AGE,
        HeaderValue::from(cors.max_age.as_secs()),
    );
    allow_credentials(cors, response_headers);

    response
}

/// Replaces the endpoint's CORS headers by those of the route's policy.
pub(crate) fn add_headers(
    live: &LiveRoute,
    origin: Option<&HeaderValue>,
    method: &Method,
    response: &mut Response<ResponseBody>,
) {
    let Some(cors) = &live.route.cors else { return };
    let headers = response.headers_mut();
    headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    if !cors.keeps_endpoint_headers {
        headers.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
        headers.remove(header::ACCESS_CONTROL_EXPOSE_HEADERS);
    }

    if !cors.origins.contains(&CorsOrigin::Any) {
        headers.append(header::VARY, HeaderValue::from_static("origin"));
    }
    let Some(allowed) = allowed_origin(cors, origin) else {
        return;
    };
    if method != Method::OPTIONS && !cors.allows_method(method) {
        return;
    }

    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);

    // Scripts have to read the status of a gRPC-Web call, and the id of a queued message.
    let mut exposed: Vec<HeaderName> = cors.expose.to_vec();
    if WebForm::from_headers(headers).is_some() {
        exposed.extend(EXPOSED);
    }
    if live.route.enqueue.is_some() {
        exposed.extend(queueing::EXPOSED);
    }
    if let Some(fields) = joined(&exposed) {
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, fields);
    }
    allow_credentials(cors, headers);
}

/// Returns the value of `Access-Control-Allow-Origin`, or `None` if the CORS policy does not allow
/// this origin.
fn allowed_origin(cors: &CorsPolicy, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
    if cors.origins.contains(&CorsOrigin::Any) {
        return Some(HeaderValue::from_static("*"));
    }
    origin
        .filter(|origin| origin.to_str().is_ok_and(|origin| cors.allows(origin)))
        .cloned()
}

fn allow_credentials(cors: &CorsPolicy, headers: &mut HeaderMap) {
    if cors.credentials {
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            HeaderValue::from_static("true"),
        );
    }
}

fn joined(names: &[HeaderName]) -> Option<HeaderValue> {
    if names.is_empty() {
        return None;
    }

    let names: Vec<&str> = names.iter().map(HeaderName::as_str).collect();
    HeaderValue::try_from(names.join(", ")).ok()
}
