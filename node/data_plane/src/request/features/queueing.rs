//! Decides whether a request is stored in its route's queue.

use config::Enqueue;
use http::{HeaderMap, HeaderName, header};
use live::snapshot::LiveRoute;

pub(crate) const X_SHOAL_MESSAGE_ID: HeaderName = HeaderName::from_static("x-shoal-message-id");

/// The headers of a queue's 202, 503 and status page that CORS exposes to pages of other origins.
pub(crate) const EXPOSED: [HeaderName; 3] =
    [header::LOCATION, header::RETRY_AFTER, X_SHOAL_MESSAGE_ID];

/// Returns the route's `enqueue` settings if this request is to be stored in a queue, which may
/// depend on `Prefer: respond-async`.
pub fn enqueue_settings<'a>(live: &'a LiveRoute, headers: &HeaderMap) -> Option<&'a Enqueue> {
    live.route
        .enqueue
        .as_deref()
        .filter(|enqueue| !enqueue.is_on_request || prefers_async(headers))
}

/// Whether the request has `Prefer: respond-async` (RFC 7240). Quoted text is skipped, so `note="a,
/// respond-async"` does not count.
pub(crate) fn prefers_async(headers: &HeaderMap) -> bool {
    // Every second piece between quotation marks is outside them.
    let unquoted = headers
        .get_all("prefer")
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b'"').step_by(2));
    let names = unquoted
        .flat_map(|text| text.split(|byte| *byte == b','))
        .filter_map(|preference| preference.split(|byte| b";=".contains(byte)).next());
    names
        .map(<[u8]>::trim_ascii)
        .any(|name| name.eq_ignore_ascii_case(b"respond-async"))
}
