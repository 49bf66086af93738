//! Purges the cached responses that a modifying request may have made stale (RFC 9111, section 4.4;
//! RFC 9875). The purge happens before the caller gets the response, when the request ends without
//! a response, or when a queue delivers the request.

use super::key::{public_host, template_context};
use crate::request::state::{
    admitted::{AdmittedRequest, ResolvedAction},
    context::RequestContext,
    pending_purge::PendingPurge,
};
use cache::tags::{self, Tag};
use config::Route;
use http::{HeaderName, HeaderValue, Method, header};
use protocol::{caller_address::X_FORWARDED_HOST, request_target};
use queues::Message;
use std::{fmt::Write as _, sync::Arc};

/// The internal header of a queued message that says what to purge from the cache: the caller's
/// path and then the hashes of the route's tags, as in `/orders/7 9f3a1c`. It is not delivered.
pub(crate) const X_SHOAL_PURGE: HeaderName = HeaderName::from_static("x-shoal-purge");

/// Whether a request may change something. Any method that is not known to be safe may.
#[inline]
pub(super) fn is_write(method: &Method, route: &Route) -> bool {
    let method = route.request.method_for(method);
    let is_search = matches!(method.as_str(), "PROPFIND" | "REPORT" | "SEARCH" | "QUERY");
    let only_reads =
        method.is_safe() || is_search || (route.read_only_post && method == Method::POST);
    !only_reads
}

impl PendingPurge {
    pub(crate) fn for_request(admitted: &AdmittedRequest<'_>, context: &RequestContext) -> Self {
        let checked = &admitted.checked;
        let template = template_context(admitted, context.request_id());
        let route = &admitted.live_route.route;

        // Every gRPC call is a POST that gets 200, whether it writes or not. So its path is not
        // purged, but only the tags in the route's `purge`.
        let purges_path = matches!(admitted.action, ResolvedAction::Forward(_)) && !context.is_grpc;
        Self {
            route: route.clone(),
            host: checked.head.host().into(),
            public_host: public_host(checked),
            path: purges_path.then(|| checked.path.match_text().into()),
            named: route
                .purge
                .iter()
                .filter_map(|tag| template.render(tag))
                .map(Tag::named)
                .collect(),
        }
    }

    /// Returns the `x-shoal-purge` value for a queued request. `None` if the message's own path
    /// says what to purge, because the route neither rewrites the path nor has `purge` tags.
    pub(crate) fn note(
        admitted: &AdmittedRequest<'_>,
        context: &RequestContext,
    ) -> Option<HeaderValue> {
        let route = &admitted.live_route.route;
        if !is_write(context.method(), route) {
            // At its delivery, a read-only POST would look like a write. `-` is no path, so
            // `of_message` purges nothing for it.
            return route.read_only_post.then(|| HeaderValue::from_static("-"));
        }
        if route.request.path.is_none() && route.purge.is_empty() {
            return None;
        }

        let purge = Self::for_request(admitted, context);
        let mut text = purge.path?;
        for tag in purge.named.iter() {
            let _ = write!(text, " {:x}", tag.0);
        }

        text.try_into().ok()
    }

    /// Returns the cached responses to purge when a queued message is delivered, if any. `route` is
    /// the route of the queue's deliveries.
    pub(crate) fn for_message(message: &Message, route: &Arc<Route>) -> Option<Self> {
        let note = message
            .headers
            .get(X_SHOAL_PURGE)
            .and_then(|note| note.to_str().ok())
            .unwrap_or(message.target.path());
        let mut words = note.split(' ');
        let path = words.next()?;
        if !path.starts_with('/') || !is_write(&message.method, route) {
            return None;
        }
        let path = request_target::normalise(path).ok()?;

        let headers = &message.headers;
        let host = headers
            .get(header::HOST)
            .and_then(tags::host_of)
            .unwrap_or_default();
        let forwarded_host = headers.get(X_FORWARDED_HOST).and_then(tags::host_of);

        Some(Self {
            route: route.clone(),
            public_host: forwarded_host.unwrap_or_else(|| host.clone()),
            host,
            path: Some(path.match_text().into()),
            named: words
                .filter_map(|tag| u64::from_str_radix(tag, 16).ok())
                .map(Tag)
                .collect(),
        })
    }
}
