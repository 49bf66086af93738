//! Keeps responses for authenticated callers out of shared caches in front of shoal, such as CDNs,
//! which do not authenticate requests.

use crate::request::state::{
    admitted::AdmittedRequest, context::RequestContext, response_body::ResponseBody,
};
use cache::directives::{CDN_CACHE_CONTROL, SURROGATE_CONTROL, directives};
use config::{AuthRule, CacheSharing, Route};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};
use live::snapshot::LiveRoute;

/// The CDN-specific caching headers, which take precedence over `Cache-Control` at a CDN.
pub(crate) const FOR_CDNS: [HeaderName; 5] = [
    CDN_CACHE_CONTROL,
    SURROGATE_CONTROL,
    HeaderName::from_static("x-accel-expires"),
    HeaderName::from_static("edge-control"),
    HeaderName::from_static("cloudflare-cdn-cache-control"),
];

/// Marks a response for an authenticated caller as `Cache-Control: private`, unless the route or
/// its endpoint says that it may be shared. Runs after the route's header edits.
#[inline(never)]
pub(crate) fn mark(
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) {
    if !needs_protection(response, admitted, context) {
        return;
    }

    let live = admitted.live_route;
    let route = &live.route;
    let headers = response.headers_mut();
    if is_declared_shared(headers, live, context) {
        return;
    }

    for name in FOR_CDNS.iter().filter(|name| !is_written_by(route, name)) {
        headers.remove(name);
    }

    let is_never_stored = has_directive(headers, &["no-store"]) && !allows_shared_caches(headers);
    if !is_never_stored {
        make_private(headers);
    }
}

/// Whether a shared cache could give this response to callers that the route would not give it to.
#[inline(always)]
fn needs_protection(
    response: &Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> bool {
    let live = admitted.live_route;
    let route = &live.route;

    // A provider in shadow mode does not count as asking for credentials: such a dry run must not
    // change the responses of an endpoint that checks credentials itself.
    let has_caller = route.protection().asks_credentials()
        || (admitted.identity.is_some() && route.auth_rule == AuthRule::Optional);
    let is_from_cache_or_files =
        !live.providers.is_empty() && (context.report.cache.is_some() || route.files.is_some());
    let is_storable = matches!(*context.method(), Method::GET | Method::HEAD)
        && !response.status().is_informational();

    live.is_personal || is_from_cache_or_files || (has_caller && is_storable)
}

/// Whether the route or its endpoint says in `Cache-Control` that the response may be shared.
#[inline(always)]
fn is_declared_shared(headers: &HeaderMap, live: &LiveRoute, context: &RequestContext) -> bool {
    if is_written_by(&live.route, &header::CACHE_CONTROL) && allows_shared_caches(headers) {
        return true;
    }

    // The endpoint's `public` is respected unless shoal knows that the response is for one caller.
    // That includes one to which an external service adds headers, such as a cookie.
    let may_be_for_all = !live.is_personal
        && context.service_edits.is_empty()
        && live
            .cache
            .as_ref()
            .is_none_or(|cache| cache.policy.per == CacheSharing::All);
    may_be_for_all && has_directive(headers, &["public"])
}

/// Marks the response that an external processor has given to an authenticated caller as
/// `Cache-Control: private`, unless it says `public`.
pub(crate) fn mark_answer_of_processor(headers: &mut HeaderMap, context: &RequestContext) {
    if context.report.identity.is_none() || has_directive(headers, &["public"]) {
        return;
    }

    for name in &FOR_CDNS {
        headers.remove(name);
    }

    if !has_directive(headers, &["no-store"]) {
        make_private(headers);
    }
}

/// Whether the route's response edits set or add this header.
fn is_written_by(route: &Route, name: &HeaderName) -> bool {
    let on_success = route.response.on_success.as_deref();
    [&route.response.headers]
        .into_iter()
        .chain(on_success)
        .flat_map(|edits| edits.set.iter().chain(&edits.add))
        .any(|(written, _)| written == name)
}

fn allows_shared_caches(headers: &HeaderMap) -> bool {
    has_directive(headers, &["public", "s-maxage"])
}

/// Whether `Cache-Control` has one of these directives.
fn has_directive(headers: &HeaderMap, names: &[&str]) -> bool {
    directives(headers, &header::CACHE_CONTROL)
        .any(|directive| names.iter().any(|name| *directive.name == *name.as_bytes()))
}

fn make_private(headers: &mut HeaderMap) {
    let kept: Vec<_> = directives(headers, &header::CACHE_CONTROL)
        .filter(|directive| !matches!(&*directive.name, b"public" | b"private" | b"s-maxage"))
        .map(|directive| directive.text)
        .collect();

    let value = if kept.is_empty() {
        HeaderValue::from_static("private")
    } else {
        let others = kept.join(&b", "[..]);
        let text = [b"private, ", &others[..]].concat();
        HeaderValue::from_bytes(&text).expect("parts of values are a value")
    };
    headers.insert(header::CACHE_CONTROL, value);
}
