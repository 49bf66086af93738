//! Keeps credentials from endpoints, and decides which web pages may use a caller's cookies.

use super::cookies::remove_cookies;
use crate::request::state::head::CheckedRequest;
use actors::credentials::api_keys::{self, ApiKeyRegistry, strip_bearer};
use config::{AuthMethod, AuthProvider, AuthRule, CorsOrigin, CorsPolicy, LimitMode};
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use live::snapshot::LiveRoute;
use protocol::{basic_credentials::is_basic, caller_address::Scheme};

/// Whether the request may use the caller's cookies, because no foreign web page has caused it: its
/// `Origin` is absent, is the requested host itself, or is named in `cors`.
pub(crate) fn is_of_trusted_page(
    parts: &Parts,
    checked: &CheckedRequest<'_>,
    cors: Option<&CorsPolicy>,
) -> bool {
    let host = public_host(checked);
    for origin in parts.headers.get_all(header::ORIGIN) {
        let Ok(origin) = origin.to_str() else {
            return false;
        };

        let is_trusted = is_own_origin(origin, checked.origin.scheme, host)
            || cors.is_some_and(|cors| names_origin(cors, origin))
            || is_hidden_own_origin(origin, &parts.headers);
        if !is_trusted {
            return false;
        }
    }

    true
}

/// Whether the CORS policy lists the origin. A policy that allows any origin vouches for none.
fn names_origin(cors: &CorsPolicy, origin: &str) -> bool {
    !cors.origins.contains(&CorsOrigin::Any) && cors.allows(origin)
}

/// Whether a hidden origin is the host's own. Under `Referrer-Policy: no-referrer`, browsers send a
/// form with `Origin: null`. `Sec-Fetch-Site` still tells, and no page can forge it.
fn is_hidden_own_origin(origin: &str, headers: &HeaderMap) -> bool {
    origin == "null"
        && headers
            .get("sec-fetch-site")
            .is_some_and(|site| site == "same-origin")
}

/// The host that the caller has named, also if a trusted proxy is in between.
pub(crate) fn public_host<'c>(checked: &'c CheckedRequest<'_>) -> &'c str {
    checked
        .origin
        .host
        .as_ref()
        .or(checked.head.authority.as_ref())
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default()
}

/// Whether `origin` is the host that the request is sent to. An https page may call plain http,
/// because a load balancer may have terminated TLS.
pub(crate) fn is_own_origin(origin: &str, scheme: Scheme, host: &str) -> bool {
    let (authority, usual_port) = match origin.split_once("://") {
        Some(("https", authority)) => (authority, ":443"),
        Some(("http", authority)) if scheme == Scheme::Http => (authority, ":80"),
        _ => return false,
    };

    let authority = authority.strip_suffix(usual_port).unwrap_or(authority);
    let host = host.strip_suffix(usual_port).unwrap_or(host);
    authority.eq_ignore_ascii_case(host)
}

/// Removes the credentials that the endpoint does not get. `accepted_by` is the `index` of the
/// authentication provider that has accepted the caller. The credential for a provider in shadow
/// mode, which only observes, stays, because endpoints may still check it.
pub(crate) fn remove_credentials(
    headers: &mut HeaderMap,
    live: &LiveRoute,
    accepted_by: Option<u32>,
    keys: &ApiKeyRegistry,
) {
    remove_provider_headers(headers, live, accepted_by, keys);
    if !live.places.credential_cookies.is_empty() {
        remove_cookies(headers, &live.places.credential_cookies);
    }
    remove_keys_of_other_routes(headers, live, accepted_by, keys);
}

/// Removes the headers in which the route's own providers take credentials.
#[inline(always)]
fn remove_provider_headers(
    headers: &mut HeaderMap,
    live: &LiveRoute,
    accepted_by: Option<u32>,
    keys: &ApiKeyRegistry,
) {
    let needs_all = live.route.auth_rule == AuthRule::All;
    for provider in live.providers.iter().map(|live| &*live.provider) {
        if provider.mode != LimitMode::Enforce {
            continue;
        }

        // What an external service has put into the header is for the endpoint.
        let name = &provider.header;
        let is_for_endpoint = accepting_providers(live, accepted_by)
            .any(|accepting| passes_on(accepting, name, needs_all))
            || live.places.service_headers.contains(name);
        if !is_for_endpoint && may_hold_credential(headers, provider, keys) {
            for name in provider.headers() {
                headers.remove(name);
            }
        }
    }
}

/// Removes API keys from the headers in which other routes take them, because such a key must not
/// reach this endpoint. A header without a key stays: its value may be the endpoint's own.
#[inline(always)]
fn remove_keys_of_other_routes(
    headers: &mut HeaderMap,
    live: &LiveRoute,
    accepted_by: Option<u32>,
    keys: &ApiKeyRegistry,
) {
    for name in &live.places.other_key_headers {
        let has_key = headers
            .get_all(name)
            .iter()
            .any(|value| is_api_key(value, keys));
        if !has_key {
            continue;
        }

        let is_forwarded = accepting_providers(live, accepted_by)
            .any(|provider| provider.forwards_key && provider.header == name);
        if !is_forwarded {
            headers.remove(name);
        }
    }
}

/// Lists the providers that have accepted the caller: the one with the index `accepted_by`, or all
/// if the route needs all.
#[inline(always)]
fn accepting_providers(
    live: &LiveRoute,
    accepted_by: Option<u32>,
) -> impl Iterator<Item = &AuthProvider> {
    let needs_all = live.route.auth_rule == AuthRule::All;
    live.providers
        .iter()
        .filter(move |candidate| accepted_by == Some(candidate.index) || needs_all)
        .map(|candidate| &*candidate.provider)
}

/// Whether a provider that has accepted the caller leaves the header `name` to the endpoint.
/// `needs_all` says that all providers of the route have to accept the caller.
#[inline(always)]
fn passes_on(accepting: &AuthProvider, name: &HeaderName, needs_all: bool) -> bool {
    if accepting.header != name {
        return false;
    }

    // The endpoint may need the header by which an external authorisation service has decided. But
    // if other providers have to accept the caller too, the header may hold their credential, and
    // they decide.
    if matches!(accepting.method, AuthMethod::External(_)) {
        return !needs_all;
    }

    let is_shadow = accepting.mode == LimitMode::Shadow
        && !matches!(accepting.method, AuthMethod::Certificate(_));
    accepting.forwards_credential() || accepting.is_webhook() || is_shadow
}

/// Whether the provider's header may have a credential for it. Only `Authorization` is shared with
/// endpoints, so only its values are looked at.
#[inline(always)]
fn may_hold_credential(
    headers: &HeaderMap,
    provider: &AuthProvider,
    keys: &ApiKeyRegistry,
) -> bool {
    if provider.header != header::AUTHORIZATION {
        return true;
    }

    headers.get_all(&provider.header).iter().any(|value| {
        is_for(provider, value.as_bytes())
            || (matches!(provider.method, AuthMethod::ApiKey) && is_api_key(value, keys))
    })
}

#[inline(always)]
fn is_api_key(value: &HeaderValue, keys: &ApiKeyRegistry) -> bool {
    api_keys::contains_api_key(value.as_bytes()) || keys.contains_imported_key(value.as_bytes())
}

/// Whether a value of `Authorization` is of the kind that a provider verifies. Others may be the
/// endpoint's own.
fn is_for(provider: &AuthProvider, authorization: &[u8]) -> bool {
    match provider.method {
        AuthMethod::ApiKey => strip_bearer(authorization).is_some(),
        AuthMethod::Token(_) if provider.introspection().is_some() => !is_basic(authorization),
        // A JWT has two dots. It counts in any scheme, because some endpoints ignore the scheme.
        AuthMethod::Token(_) => memchr::memchr_iter(b'.', authorization).nth(1).is_some(),
        AuthMethod::Basic { .. } => is_basic(authorization),
        AuthMethod::External(_) | AuthMethod::Certificate(_) => false,
        AuthMethod::Webhook(_) => true,
        AuthMethod::Login(_) => provider.forwards_token(),
    }
}

/// A request extension with the names of the headers that external services and processors have
/// changed.
#[derive(Clone)]
pub(crate) struct ServiceHeaders(pub(crate) Vec<HeaderName>);
