//! Handles routes with `mcp` (Model Context Protocol): keeps each session on the same endpoint.
//! `admit/operation.rs` selects the operation for a tool call, and `operation_list.rs` limits
//! `tools/list` to the tools that the caller may use.
//!
//! The session id that a caller gets is `MARK.ID`: a hash of the endpoint (the mark), and the id
//! that the endpoint has made. So any node finds the endpoint from the id, and none has to store
//! sessions.

use crate::request::{
    rejection::{OperationRefusal, Rejection},
    send::endpoint_cookie,
    state::{context::RequestContext, facts::ChoiceHooks, prepared::PreparedAction},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bodies::operation_name::{McpMessage, UnclearBody};
use config::{HostPattern, Route};
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use live::snapshot::LiveRoute;

const SESSION: HeaderName = HeaderName::from_static("mcp-session-id");

/// Where a session lives.
pub(crate) struct Session {
    /// The position of the session's service among those between which the route splits its
    /// traffic.
    pub(crate) side: usize,
    pub(crate) endpoint: u64,
}

/// Checks that `Mcp-Method` and `Mcp-Name` agree with the body. shoal authorises a call by its
/// body, but an endpoint or a proxy behind shoal may act on the headers.
pub(crate) fn check_headers(message: &McpMessage, headers: &HeaderMap) -> Result<(), UnclearBody> {
    for value in headers.get_all("mcp-method") {
        let method = message.method.as_deref();
        if !method.is_some_and(|method| header_equals(value, method)) {
            return Err(UnclearBody::HeaderDiffers);
        }
    }

    if let Some(tool) = message.tool.as_deref() {
        for value in headers.get_all("mcp-name") {
            if !header_equals(value, tool) {
                return Err(UnclearBody::HeaderDiffers);
            }
        }
    }

    Ok(())
}

/// Compares a header with a text. MCP lets callers write a value as `=?base64?…?=`.
fn header_equals(value: &HeaderValue, text: &str) -> bool {
    if let Some(rest) = value.as_bytes().strip_prefix(b"=?base64?")
        && let Some(encoded) = rest.strip_suffix(b"?=")
    {
        STANDARD
            .decode(encoded)
            .is_ok_and(|decoded| decoded == text.as_bytes())
    } else {
        value == text
    }
}

/// Protects an MCP route that matches any host from DNS rebinding, in which a web page points its
/// own host name at this node. A caller without a credential is refused if its `Origin` is neither
/// local nor allowed by `cors`. The MCP server cannot notice the attack by `Host`, because shoal
/// may replace that header.
pub(crate) fn check_origin(
    route: &Route,
    has_credential: bool,
    headers: &HeaderMap,
) -> Result<(), Rejection> {
    if route.matcher.host != HostPattern::Any || has_credential {
        return Ok(());
    }

    for origin in headers.get_all(header::ORIGIN) {
        if !origin
            .to_str()
            .is_ok_and(|origin| is_known_origin(origin, route))
        {
            return Err(Rejection::Operation(OperationRefusal::ForeignOrigin));
        }
    }

    Ok(())
}

fn is_known_origin(origin: &str, route: &Route) -> bool {
    let is_local = origin
        .parse::<Uri>()
        .is_ok_and(|uri| matches!(uri.host(), Some("localhost" | "127.0.0.1" | "[::1]")));
    is_local || route.cors.as_ref().is_some_and(|cors| cors.allows(origin))
}

/// Finds the endpoint that has the request's session. `None` for a request without one.
#[cold]
pub(crate) fn session(
    live: &LiveRoute,
    headers: &HeaderMap,
    hooks: &impl ChoiceHooks,
) -> Result<Option<Session>, Rejection> {
    if !live.is_mcp {
        return Ok(None);
    }
    let Some(sent) = headers.get(SESSION) else {
        return Ok(None);
    };
    let Some(secret) = hooks.cookie_secret() else {
        return Ok(None);
    };

    if let Some((mark, _)) = split_id(sent) {
        for (side, to) in live.sides().iter().enumerate() {
            if let Some(endpoint) = endpoint_cookie::with_mark(&to.service, mark, &secret) {
                return Ok(Some(Session { side, endpoint }));
            }
        }
    }

    Err(Rejection::Operation(OperationRefusal::SessionGone))
}

/// Splits a caller's session id into the mark of its endpoint and the id that this endpoint has
/// made.
fn split_id(sent: &HeaderValue) -> Option<(u64, HeaderValue)> {
    let (mark, id) = sent.to_str().ok()?.split_once('.')?;
    let mark = u64::from_str_radix(mark, 16).ok()?;
    let id = HeaderValue::try_from(id).ok()?;
    Some((mark, id))
}

/// Removes the mark from the session id, so that the endpoint gets the id that it has made.
#[cold]
pub(crate) fn remove_mark(live: &LiveRoute, headers: &mut HeaderMap) {
    if live.is_mcp
        && let Some((_, id)) = headers.get(SESSION).and_then(split_id)
    {
        headers.insert(SESSION, id);
    }
}

/// Puts the mark of the endpoint that has answered in front of its session id.
#[cold]
pub(crate) fn add_mark(
    headers: &mut HeaderMap,
    action: &PreparedAction<'_>,
    context: &RequestContext,
) {
    if let PreparedAction::Forward(forward) = action
        && forward.to.route.is_mcp
        && let Some(id) = headers.get(SESSION)
        && let Some(endpoint) = endpoint_cookie::answering_endpoint(forward.to.service(), context)
    {
        let secret = context.connection.environment.cache.secret.load();
        let mark = endpoint_cookie::mark(&secret.cookie_writer(), forward.to.service(), endpoint);
        let marked = [format!("{mark:016x}.").as_bytes(), id.as_bytes()].concat();
        let marked = HeaderValue::try_from(marked).expect("it was a value before");
        headers.insert(SESSION, marked);
    }
}
