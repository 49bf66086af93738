//! Browser login with OpenID Connect. Login cookies are removed from a request before routing, so
//! that no other step can read or forward them. A browser navigation that a route refuses because
//! it has no session is redirected to the issuer (the identity provider).
//!
//! `session` authenticates a caller by its cookie, `refusal_page` explains a refusal to the user,
//! and `cookies` reads and writes the login cookies. The login paths, such as the callback, are
//! served by `request/pages/login.rs`.

pub(crate) mod cookies;
pub(crate) mod refusal_page;
mod session;

pub(crate) use refusal_page::RefusalPage;
pub(crate) use session::{PresentedSession, from_cookie, removal_of_cookie, renew};

use crate::request::state::head::{Arrival, CheckedRequest};
use config::RoutingRequest;
use http::{header, request::Parts};
use live::snapshot::UsedLogin;

/// Decides whether the login provider `used` answers `path`, one of its own paths such as its
/// callback, on this request's host. If so, returns how specifically its routes match the host, so
/// that the best of several providers can be chosen.
pub(crate) fn serves(
    used: &UsedLogin,
    path: &str,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
) -> Option<(u8, usize)> {
    let table = arrival.snapshot.routing_table();
    let listener = arrival.connection.listener;
    let request = RoutingRequest {
        path,
        ..checked.routing_request(table, listener, &parts.method, &parts.headers)
    };
    used.serves(&request, table)
}

/// Whether the request is a browser's navigation to a page, and not a script's request. Browsers
/// send `Sec-Fetch-Mode` only to hosts with TLS and to loopback, so without it other headers
/// decide.
pub(crate) fn is_navigation(parts: &Parts) -> bool {
    let headers = &parts.headers;
    if let Some(mode) = headers.get("sec-fetch-mode") {
        return mode == "navigate";
    }

    let accepts_html = headers.get_all(header::ACCEPT).iter().any(|value| {
        value
            .to_str()
            .is_ok_and(|types| types.contains("text/html"))
    });
    accepts_html && !headers.contains_key("x-requested-with")
}
