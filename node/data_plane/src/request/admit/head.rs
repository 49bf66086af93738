//! Validates a request's line and headers, determines the caller's address, and normalises the
//! path.

use super::{hooks::RoutingHooks, transparency};
use crate::request::{
    rejection::Rejection,
    state::head::{Arrival, CheckedRequest},
};
use http::{HeaderName, Method, request::Parts};
use live::snapshot::Snapshot;
use protocol::{caller_address::RequestOrigin, head_checks, request_target};

/// Checks the head of a request, and removes the headers that only shoal or a trusted proxy may
/// set.
#[inline(always)]
pub(crate) fn check<'a>(
    parts: &mut Parts,
    arrival: &Arrival<'a, '_>,
    hooks: &mut impl RoutingHooks,
) -> Result<CheckedRequest<'a>, Rejection> {
    let Arrival {
        uri,
        connection,
        snapshot,
        ..
    } = arrival;

    // What only a `transparent` route accepts is set aside until the route is known.
    let underscores = connection.listener.underscores_in_headers;
    let mut set_aside = None;
    let head = match head_checks::check_head(parts, &connection.listener.bounds, underscores) {
        Ok(head) => head,
        Err(error) => transparency::check_head(error, parts, arrival, &mut set_aside)?,
    };

    let node = &snapshot.gateway.node;
    let mut origin =
        RequestOrigin::determine(connection.facts, &parts.headers, &node.trusted_proxies);
    if origin.is_from_trusted_proxy() && !node.client_ip_headers.is_empty() {
        origin.read_named(
            &parts.headers,
            &node.client_ip_headers,
            &node.trusted_proxies,
        );
    }

    // Routes, limits and balancers read headers, so untrusted ones are removed before anything is
    // decided.
    if head.has_forwarded_headers() && !origin.is_from_trusted_proxy() {
        hooks.forwarding_ignored(&parts.headers);
    }
    head_checks::remove_untrusted_headers(
        &mut parts.headers,
        &head,
        origin.is_from_trusted_proxy(),
        |name| is_credential_header(name, snapshot),
    );

    if head.has_underscores() {
        transparency::take_underscored(&mut parts.headers, underscores, &mut set_aside);
    }

    // `OPTIONS *` concerns everything that the host serves, and is routed like `/`.
    let is_whole_host = parts.method == Method::OPTIONS && uri.path() == "*";
    let sent_path = if is_whole_host { "/" } else { uri.path() };
    let path = match request_target::normalise(sent_path) {
        Ok(path) => path,
        Err(error) => transparency::read_path(error, arrival, &mut set_aside)?,
    };

    let query = request_target::escape_query(uri.query().unwrap_or_default());
    let mut checked = CheckedRequest {
        head,
        origin,
        port: connection.port,
        path,
        query,
        is_key_removed: false,
        is_origin_written: false,
        sent: None,
        set_aside,
        sent_path: None,
        evaluated: None,
        login_cookies: None,
        cache_result: None,
    };

    // Routes may match on forwarding headers such as `X-Forwarded-For`, so in these cases shoal
    // writes its own values before routing.
    if checked.origin.is_from_trusted_proxy() || snapshot.routes_by_added_header {
        checked.write_origin(&mut parts.headers);
    }
    if checked.set_aside.is_some() {
        transparency::require_route(&checked, parts, arrival)?;
    }

    hooks.head_checked(&checked);
    hooks.check_certificate()?;

    // A trusted proxy shares its connections among callers, so its TLS server name is not that of
    // the request's host.
    if !checked.origin.is_from_trusted_proxy() {
        connection.check_host(&checked.head)?;
    }

    Ok(checked)
}

/// Whether an authentication provider reads its credential from this header.
#[inline(always)]
fn is_credential_header(name: &HeaderName, snapshot: &Snapshot) -> bool {
    let providers = &snapshot.gateway.without_objects().providers;
    providers.iter().any(|provider| provider.header == name)
}

/// Returns the host that the caller has asked for, as a trusted proxy reports it or else as the
/// request names it. Empty if there is none.
pub(super) fn asked_host<'c>(checked: &'c CheckedRequest<'_>) -> &'c str {
    let host = checked
        .origin
        .host
        .as_ref()
        .or(checked.head.authority.as_ref());
    host.and_then(|host| host.to_str().ok()).unwrap_or_default()
}

/// Returns the normalised path, and the query if there is one.
pub(super) fn path_and_query(checked: &CheckedRequest<'_>) -> String {
    let mut target = checked.path.text.to_string();
    if !checked.query.is_empty() {
        target.push('?');
        target.push_str(&checked.query);
    }

    target
}
