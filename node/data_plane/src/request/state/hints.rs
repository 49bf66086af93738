//! Builds troubleshooting hints, which name the setting that would have let a request pass. Hints
//! are shown only to operators: in `shoal requests`, `shoal explain` and the logs.
//!
//! A function named `of_x` returns the hint for the cause x. Several hints mention `transparent =
//! true`, which makes a route pass requests on as they were sent, with looser limits.

use super::{
    attempts::failure::EndpointFault, context::has_grpc_content, response_body::ResponseError,
};
use crate::request::rejection::{PathRefusal, Rejection, ResponseCut};
use bodies::fault::BodyFault;
use config::{
    ByteSize, EndpointProtocol, ListenerBounds, ListenerConfig, Route, WHOLE_BODY_MAX,
    format_duration,
};
use http::{HeaderMap, HeaderName};
use outbound::upstream::{ConnectTarget, RESPONSE_FIELDS_MAX, RESPONSE_HEAD_MAX};
use protocol::{head_checks, request_target::TargetError};
use std::net::IpAddr;
use telemetry::hints::Hint;

/// Returns the hint that tells operators which setting would have avoided a rejection. `None` if no
/// limit or default has caused it, and for rejections by access rules, which have log notes of
/// their own.
#[cold]
pub fn from_rejection(
    why: &Rejection,
    route: Option<&Route>,
    listener: &ListenerConfig,
) -> Option<Hint> {
    let bounds = route.map_or(&listener.bounds, |route| route.bounds_at(listener));

    Some(match why {
        Rejection::Path(why) => from_path(why, route)?,
        Rejection::BodyTooLarge => for_large_body(route?)?,
        Rejection::Body(fault) if **fault == BodyFault::TooLarge => for_large_whole_body(route?)?,
        Rejection::UriTooLong => for_long_uri(listener),
        Rejection::HeadTooLarge => for_large_head(bounds, listener),
        Rejection::HeadTooSlow => for_slow_head(bounds, listener),
        Rejection::BodyTooSlow => for_slow_body(bounds, route, listener),
        Rejection::Underscore(name) => for_refused_underscore(name, listener),
        Rejection::UpgradeNotAllowed => for_refused_upgrade(route?),
        Rejection::NetworkDenied => Hint::new(
            "allow",
            "the caller's IP address is blocked by `allow` or `deny`; if shoal is behind a proxy, \
             check `trusted_proxies`",
        ),
        Rejection::FirstByteTimeout => or_transparent(
            Hint::new(
                "first_byte",
                "timed out waiting for the first byte of the response; increase \
                 `deadlines.first_byte` on the route or its service",
            ),
            route,
        ),
        Rejection::DeadlinePassed => for_total_deadline(route?)?,
        Rejection::ConnectionsBusy => Hint::new(
            "max_connections",
            "all connections to the endpoint are in use; increase the service's \
             `pool.max_connections`",
        ),
        Rejection::ServiceFull => Hint::new(
            "max_requests",
            "too many requests are in flight; increase the service's `breaker` limits",
        ),
        Rejection::WaitingFull => Hint::new(
            "max_waiting",
            "too many requests are waiting for a connection; increase the service's \
             `pool.max_connections`",
        ),
        Rejection::ResponseHeadTooLarge => for_large_response_head(),
        _ => return None,
    })
}

fn for_long_uri(listener: &ListenerConfig) -> Hint {
    let fact = format!("the URL is longer than {}", listener.bounds.uri_size);
    let advice = format!(
        "{}: increase `bounds.uri_size` in [listen.{}]",
        transparent_limit(listener, |bounds| bounds.uri_size),
        listener.name
    );
    Hint::new("uri_size", fact).with_risky_advice(&advice)
}

fn for_large_head(bounds: &ListenerBounds, listener: &ListenerConfig) -> Hint {
    let fact = format!(
        "the request has more than {} headers, or its headers exceed {}",
        bounds.head_count, listener.bounds.head_size
    );
    let advice = format!(
        "{}: increase `bounds.head_count` or `bounds.head_size` in [listen.{}]",
        transparent_limit(listener, |bounds| bounds.head_size),
        listener.name
    );
    Hint::new("head_size", fact).with_risky_advice(&advice)
}

/// Formats a size limit for the request heads of `transparent` routes, if it differs from the
/// listener's. It is named too because a head is refused before its route is known.
fn transparent_limit(
    listener: &ListenerConfig,
    limit_in: fn(&ListenerBounds) -> ByteSize,
) -> String {
    let transparent = limit_in(&listener.transparent.bounds);
    if transparent == limit_in(&listener.bounds) {
        String::new()
    } else {
        format!(" ({transparent} for a route with `transparent = true`)")
    }
}

fn for_slow_head(bounds: &ListenerBounds, listener: &ListenerConfig) -> Hint {
    let text = format!(
        "reading the request headers timed out after {}; increase `bounds.head_timeout` in \
         [listen.{}]",
        format_duration(bounds.head_timeout),
        listener.name
    );
    Hint::new("head_timeout", text)
}

fn for_slow_body(
    bounds: &ListenerBounds,
    route: Option<&Route>,
    listener: &ListenerConfig,
) -> Hint {
    let text = format!(
        "the request body stalled for {} or arrived slower than {} per second; increase \
         `bounds.body_idle` or decrease `bounds.body_rate_min` in [listen.{}]",
        format_duration(bounds.body_idle),
        bounds.body_rate_min,
        listener.name
    );
    or_transparent(Hint::new("body_idle", text), route)
}

fn for_refused_underscore(name: &HeaderName, listener: &ListenerConfig) -> Hint {
    let fact = format!(
        "header name `{}` contains an underscore",
        truncated(name.as_str())
    );
    let advice = format!(
        ": set `underscores_in_headers = \"keep\"` in [listen.{}]",
        listener.name
    );
    Hint::new("underscores_refused", fact).with_risky_advice(&advice)
}

fn for_refused_upgrade(route: &Route) -> Hint {
    if !route.websocket {
        Hint::new("websocket", "the route does not allow WebSocket upgrades")
            .with_risky_advice(": set `websocket = true` on the route")
    } else if route.is_limited_by_tokens() {
        Hint::new(
            "cost",
            "token-based limits cannot count tokens in WebSocket traffic; use a separate route \
             without `cost.tokens`",
        )
    } else {
        Hint::new(
            "edits",
            "upgrades are not allowed on a route that transforms bodies; use a separate route for \
             them",
        )
    }
}

fn for_large_response_head() -> Hint {
    let text = format!(
        "the endpoint's response headers exceed shoal's fixed limits of {} and \
         {RESPONSE_FIELDS_MAX} headers",
        ByteSize(RESPONSE_HEAD_MAX as u64)
    );
    Hint::new("response_head", text)
}

/// Returns the hint for a body that was too large to be read into memory. It names the smaller of
/// the two limits that apply.
fn for_large_whole_body(route: &Route) -> Option<Hint> {
    if route.max_body.is_some_and(|max| max.0 <= WHOLE_BODY_MAX) {
        return for_large_body(route);
    }

    let text = format!(
        "the route buffers request bodies, which limits them to {}; use a separate route for \
         uploads, without `fallback`, `operations_by`, or body validation or transformation",
        ByteSize(WHOLE_BODY_MAX)
    );
    Some(Hint::new("whole_body", text))
}

fn for_large_body(route: &Route) -> Option<Hint> {
    let text = format!(
        "the request body exceeds {}; increase the route's `max_body`",
        route.max_body?
    );
    Some(if route.is_max_body_written {
        Hint::new("max_body", text)
    } else {
        or_transparent(Hint::new("max_body", text), Some(route))
    })
}

/// Returns the troubleshooting hint to raise `deadlines.total` after a request has timed out. The
/// cause may also have been the deadline of a gRPC call.
fn for_total_deadline(route: &Route) -> Option<Hint> {
    let total = route
        .services()
        .iter()
        .find_map(|service| route.deadlines_at(service).total)?;
    Some(Hint::new(
        "total",
        format!(
            "the request exceeded its total deadline of {}; increase `deadlines.total` on the \
             route or its service",
            format_duration(total)
        ),
    ))
}

fn from_path(why: &PathRefusal, route: Option<&Route>) -> Option<Hint> {
    Some(match why {
        PathRefusal::EncodedSlash => for_path_setting("encoded_slash", "an encoded slash", route),
        PathRefusal::Semicolon => for_path_setting("semicolon", "a semicolon", route),
        PathRefusal::DoubleEscape => {
            for_path_setting("double_escape", "a double-encoded character", route)
        }
        PathRefusal::Target(
            error @ (TargetError::Control | TargetError::Backslash | TargetError::DoubleEncoding),
        ) => Hint::for_single_request(
            "path",
            &format!("{error}; such paths are only accepted on routes with `transparent = true`"),
        ),
        PathRefusal::Target(error @ (TargetError::AboveRoot | TargetError::HiddenDots)) => {
            Hint::for_single_request(
                "path",
                &format!("{error}; this usually indicates a path traversal attempt"),
            )
        }
        PathRefusal::Target(error @ TargetError::Encoding) => Hint::new(
            "encoding",
            format!("{error}; such paths are rejected on all routes"),
        ),
        PathRefusal::Target(_) => return None,
        PathRefusal::Judged(error) => Hint::new(
            "judged",
            format!(
                "{error}; such paths are always rejected on routes where a processor or an \
                 external authorization service inspects the path"
            ),
        ),
        PathRefusal::OtherReading(why) => Hint::new("reading", why.to_string()),
        PathRefusal::LeavesRoute => Hint::new(
            "leaves",
            "path traversal: `..` could escape the route's `request.strip_prefix`, the service's \
             `base_path`, or the root (unless `above_root = \"keep\"`)",
        ),
        PathRefusal::TooManyReadings => Hint::new(
            "readings",
            "the path has too many possible interpretations to check against the routes; serve \
             the application on a dedicated host to allow such paths",
        ),
    })
}

/// Returns the hint to set the route's `key` to `keep`, for a path that contains `refused_part`.
fn for_path_setting(key: &'static str, refused_part: &str, route: Option<&Route>) -> Hint {
    let hint = Hint::new(key, format!("the path contains {refused_part}"))
        .with_risky_advice(&format!(": set `{key} = \"keep\"` on the route"));
    if route.is_some_and(Route::has_path_judged) {
        hint.with_risky_advice(
            " if its processor or external authorization service can parse such paths",
        )
    } else {
        or_transparent(hint, route)
    }
}

pub(super) fn for_response_error(
    error: &ResponseError,
    route: Option<&Route>,
    listener: &ListenerConfig,
) -> Option<Hint> {
    match error {
        ResponseError::Broken(_) | ResponseError::AccessEnded => None,
        ResponseError::Deadline => for_total_deadline(route?),
        ResponseError::Idle => Some(or_transparent(
            Hint::new(
                "idle",
                "the response was idle for too long; increase `deadlines.idle` on the route or its \
                 service",
            ),
            route,
        )),
        ResponseError::CallerStalled => for_cut(ResponseCut::Stalled, route, listener),
    }
}

pub(super) fn for_cut(
    cut: ResponseCut,
    route: Option<&Route>,
    listener: &ListenerConfig,
) -> Option<Hint> {
    match cut {
        ResponseCut::Stalled => {
            let text = format!(
                "the caller read the response too slowly or stopped reading; increase \
                 `bounds.write_stall` in [listen.{}]",
                listener.name
            );
            Some(or_transparent(Hint::new("write_stall", text), route))
        }
        ResponseCut::Drained => Some(Hint::new(
            "drain",
            "the node or listener shut down before the response completed; increase `[node] \
             drain.bound` to wait longer",
        )),
        ResponseCut::Memory => None,
    }
}

/// Returns a hint if a request is a gRPC call that its endpoint would get over HTTP/1.1. It goes by
/// the configuration alone, so the request need not be sent.
pub fn for_call(headers: &HeaderMap, endpoint: &ConnectTarget) -> Option<Hint> {
    let is_http1 = endpoint.protocol == EndpointProtocol::H1
        || (endpoint.protocol == EndpointProtocol::Auto && !endpoint.tls);
    if !is_http1 || !has_grpc_content(headers) {
        return None;
    }

    let is_tls = endpoint.tls;
    Some(for_endpoint_fault(EndpointFault::CallOverHttp1 { is_tls }))
}

pub(super) fn for_endpoint_fault(fault: EndpointFault) -> Hint {
    match fault {
        EndpointFault::CallOverHttp1 { is_tls: false } => Hint::new(
            "h2c",
            "gRPC requires HTTP/2, but the connection to the endpoint uses HTTP/1.1; change the \
             endpoint URL from http:// to h2c://",
        ),
        EndpointFault::CallOverHttp1 { is_tls: true } => Hint::new(
            "h2",
            "gRPC requires HTTP/2, but the connection to the endpoint uses HTTP/1.1; set \
             `protocol = \"h2\"` on the service",
        ),
        EndpointFault::UpgradeOverHttp2 => Hint::new(
            "h1",
            "upgrades require HTTP/1.1, but the connection to the endpoint uses HTTP/2; route \
             them to a service with `protocol = \"h1\"`",
        ),
        EndpointFault::Head(error) => Hint::new(
            "head",
            format!("the endpoint sent invalid response headers: {error}"),
        ),
    }
}

/// Returns the hint for a header that was dropped for its name: for an underscore, or because it
/// `imitates_other`, that is, resembles a header that shoal relies on.
pub(crate) fn for_dropped_header(name: &HeaderName, imitates_other: bool, route: &Route) -> Hint {
    let dropped = format!("header `{}` was dropped", truncated(name.as_str()));
    if imitates_other {
        let other = head_checks::hyphened(name);
        return Hint::new(
            "imitates",
            format!(
                "{dropped} because endpoints may confuse it with `{}`, which shoal sets, removes \
                 or relies on",
                truncated(&other)
            ),
        );
    }

    let text = format!(
        "{dropped} because its name contains an underscore; set `underscores_in_headers = \
         \"keep\"` on the listener"
    );
    or_transparent(Hint::new("underscores", text), Some(route))
}

pub(super) fn for_untrusted_proxy(peer: IpAddr) -> Hint {
    let text = format!(
        "ignored forwarding headers from untrusted address {peer}; if this is your load balancer, \
         add it to `[node] trusted_proxies`"
    );
    Hint::new("untrusted_proxy", text)
}

pub(crate) fn for_dropped_upgrade() -> Hint {
    Hint::new(
        "upgrade",
        "header `upgrade` was dropped; non-WebSocket upgrades are only forwarded on routes with \
         `transparent = true`",
    )
}

/// Adds `transparent = true` as an alternative to the hint for a setting that has a looser default
/// on such routes, if the route could use it. `route` is `None` if the request was refused before
/// it had one.
fn or_transparent(hint: Hint, route: Option<&Route>) -> Hint {
    let would_help = route.is_none_or(|route| !route.transparent && route.enqueue.is_none());
    if would_help {
        hint.with_risky_advice(", or set `transparent = true` on the route")
    } else {
        hint
    }
}

/// Truncates a header name to 100 bytes. Callers choose these names, which are ASCII.
fn truncated(name: &str) -> &str {
    &name[..name.len().min(100)]
}
