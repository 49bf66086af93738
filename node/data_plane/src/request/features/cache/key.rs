//! Builds the cache key, which decides which requests get the same stored response.
//!
//! The key includes the URL, and everything that shoal adds to the request that could change the
//! response. `node/live/src/snapshot/live_cache.rs` provides the part that depends on the route's
//! settings.
//!
//! The route's `cache.per` says which callers share a response, and so how much of the caller's
//! identity is in the key. It also decides about a credential that shoal passes on for the endpoint
//! to check, such as a cookie: with `caller` it is in the key too, with `anonymous` only responses
//! marked `public` are used, and otherwise it is ignored.
//!
//! Any header whose meaning is not known may be a credential, too. So a response that is not marked
//! `public` varies by all of them.

use crate::request::{
    send::endpoint_cookie,
    state::{admitted::AdmittedRequest, context::AcceptedCaller, head::CheckedRequest},
    values::{caller::Caller, credentials::ServiceHeaders, template_context::TemplateContext},
};
use cache::{
    conditions,
    fetches::FetchKey,
    key::KeyWriter,
    outcome::NotStored,
    tags::{self, Tag},
};
use live::snapshot::{LiveCache, LiveRoute, LiveService};
use outbound::{upstream::signs_in_connection, upstream_credentials::ServiceCredentials};
use protocol::{
    head_checks,
    known_headers::{is_of_transit, is_standard},
    request_target::merge_slashes,
};
use telemetry::request_id::RequestId;

use config::{
    CachePolicy, CacheSharing, GatewayConfig, HeaderEditValue, RequestVariable, Secret,
    ValueTemplatePart,
};
use http::{HeaderMap, HeaderName, HeaderValue, header, uri::PathAndQuery};
use smallvec::SmallVec;
use std::{num::NonZeroU64, time::Duration};

/// The inputs of a cache key: the request as its endpoint would get it, and what is known of its
/// caller.
pub(super) struct KeyedRequest<'a> {
    pub(super) admitted: &'a AdmittedRequest<'a>,
    pub(super) service: &'a LiveService,
    pub(super) path: &'a PathAndQuery,
    pub(super) raw_query: Option<&'a [u8]>,
    /// The headers after the route's edits. Those that shoal adds to every request may be missing.
    pub(super) headers: &'a HeaderMap,
    pub(super) has_body: bool,
    /// Whether the caller has authenticated its own connection to the endpoint, as with NTLM. A
    /// fetch for the cache would not use that connection.
    pub(super) has_private_connection: bool,
    /// The identities that the route's authentication providers have found.
    pub(super) accepted: &'a [AcceptedCaller],
    /// The caller's token, if the service gets another one in exchange for it.
    pub(super) exchanged_token: Option<&'a Secret>,
    /// The names of the headers that external services, such as processors, have set.
    pub(super) service_headers: Option<&'a ServiceHeaders>,
    pub(super) gateway: &'a GatewayConfig,
    pub(super) request_id: &'a RequestId,
}

/// How a request header affects the cache key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HeaderRole {
    /// The header is part of the cache key only if the response names it in `Vary`.
    Ordinary,
    /// The header is also part of the cache key of each response that is not marked `public`.
    Unknown,
    /// The header is always part of the cache key, because frameworks follow it without naming it
    /// in `Vary`.
    Keyed,
    /// The `Forwarded` header, whose host and scheme are part of the cache key.
    Forwarded,
    /// `Range`. Byte ranges are cut from the whole cached response; a range in any other unit is
    /// part of the cache key.
    Range,
    Credential,
    /// `If-Match` or `If-Unmodified-Since`. Only the endpoint can evaluate these, so the request
    /// bypasses the cache.
    Precondition,
}

impl KeyedRequest<'_> {
    /// Builds the cache key, or says why the request bypasses the cache. `silence` returns how long
    /// a region of the cluster has been unreachable.
    pub(super) fn key(
        &self,
        route: &LiveCache,
        mut writer: KeyWriter,
        silence: impl FnOnce() -> Duration,
    ) -> Result<FetchKey, NotStored> {
        let checked = &self.admitted.checked;
        if self.has_body
            || checked.head.upgrade.is_some()
            || self.has_private_connection
            || signs_in_connection(self.headers)
        {
            return Err(NotStored::Request);
        }

        if is_cut_off(self.gateway, silence) {
            return Err(NotStored::CutOff);
        }

        writer
            .add(route.settings_for(self.service).to_le_bytes())
            .add(checked.origin.scheme.as_str());
        writer
            .add_optional(checked.head.authority.as_ref())
            .add_optional(checked.origin.host.as_ref());

        // A transparent route sends the host as the caller has spelled it.
        if self.admitted.live_route.route.transparent {
            let host = self.headers.get(header::HOST);
            writer.add_optional(host.filter(|host| Some(*host) != checked.head.authority.as_ref()));
        }

        // A purge names the caller's path, so two paths that are rewritten to the same one must not
        // share a response.
        let caller_path = &*checked.path.text;
        let is_rewritten = caller_path != self.path.path();
        writer
            .add_optional(is_rewritten.then_some(caller_path))
            .add(self.path.as_str())
            .add_optional(self.raw_query);

        let per = &route.policy.per;
        let is_known = match Caller::new(self.admitted, self.accepted) {
            Some(caller) => caller.write_cache_key(per, &mut writer),
            None => matches!(per, CacheSharing::Anonymous | CacheSharing::All),
        };
        if !is_known {
            return Err(NotStored::UnknownCaller);
        }

        self.write_additions(&mut writer);
        self.write_headers(&route.policy, writer)
    }

    /// Adds to the cache key the request header values that come from the route's templates or from
    /// external services. Constant values are left out here, because they are part of the route's
    /// settings.
    fn write_additions(&self, writer: &mut KeyWriter) {
        let live = self.admitted.live_route;
        let context = template_context(self.admitted, self.request_id);
        let edits = &live.route.request.headers;
        for (_, value) in edits.set.iter().chain(&edits.add) {
            if let HeaderEditValue::Template { template, .. } = value {
                for part in template.0.iter().filter(|part| is_keyed(part)) {
                    writer.add_optional(context.part(part).as_deref());
                }
            }
        }

        // `cache.vary` may name an identity header. Those are in `self.headers` only if the route
        // edits them, so they are taken from the identity itself.
        if let Some(identity) = &self.admitted.identity
            && let Some(cache) = &live.cache
        {
            for (name, value) in identity.header_fields() {
                if cache.policy.vary.contains(name) {
                    writer.add(name).add(value);
                }
            }
        }

        for name in self.service_headers.iter().flat_map(|names| &names.0) {
            writer.add(name).add_list(self.headers.get_all(name));
        }
    }

    /// Adds the relevant request headers to the cache key, and finishes it.
    fn write_headers(
        &self,
        policy: &CachePolicy,
        mut writer: KeyWriter,
    ) -> Result<FetchKey, NotStored> {
        for name in policy.vary.iter() {
            writer.add_list(self.headers.get_all(name));
        }

        // The exchanged token differs between nodes and over time, so the token for which it is
        // exchanged stands in for it.
        let mut needs_public = false;
        if let Some(token) = self.exchanged_token {
            match policy.per {
                CacheSharing::Anonymous => needs_public = true,
                CacheSharing::Caller => _ = writer.add(token.reveal()),
                CacheSharing::Client | CacheSharing::Claim(_) | CacheSharing::All => {}
            }
        }

        let mut unknown = SmallVec::<_, 4>::new();
        for (name, value) in self.headers {
            match role(
                name,
                self.admitted.live_route,
                &self.gateway.telemetry.access_log.redact,
            ) {
                HeaderRole::Ordinary => {}
                HeaderRole::Unknown if self.is_written_by_shoal(name) => {}
                HeaderRole::Unknown => unknown.push((name.as_str(), value)),
                HeaderRole::Range if conditions::is_of_bytes(value) => {}
                HeaderRole::Keyed | HeaderRole::Range => _ = writer.add(name).add(value),
                HeaderRole::Forwarded => _ = writer.add(name).add_list(forwarded_targets(value)),
                HeaderRole::Precondition => return Err(NotStored::Request),
                HeaderRole::Credential if self.is_exempt_credential(name, value, policy) => {}
                HeaderRole::Credential => match policy.per {
                    CacheSharing::Anonymous => needs_public = true,
                    CacheSharing::Caller => _ = writer.add(name).add(value),
                    CacheSharing::Client | CacheSharing::Claim(_) | CacheSharing::All => {}
                },
            }
        }

        let key = writer.finish();
        unknown.sort_by_key(|(name, _)| *name);
        let unknown_headers = (!unknown.is_empty()).then(|| {
            // The key is secret, and so keeps callers from finding two values with one hash.
            let mut writer = KeyWriter::without_secret();
            writer.add(key.to_le_bytes());
            for (name, value) in unknown {
                writer.add(name).add(value);
            }
            NonZeroU64::MIN | writer.finish() as u64
        });

        Ok(FetchKey {
            key,
            needs_public,
            unknown_headers,
            is_per_caller: matches!(policy.per, CacheSharing::Caller),
        })
    }

    /// Whether a credential needs no handling as one: shoal has written
    /// it, it is in the key already, or it is only the cookie that chooses an endpoint.
    fn is_exempt_credential(
        &self,
        name: &HeaderName,
        value: &HeaderValue,
        policy: &CachePolicy,
    ) -> bool {
        self.is_written_by_shoal(name)
            || policy.vary.contains(name)
            || (name == header::COOKIE && endpoint_cookie::is_alone(value, self.service))
    }

    fn is_written_by_shoal(&self, name: &HeaderName) -> bool {
        let edits = &self.admitted.live_route.route.request.headers;

        config::is_identity_header(name.as_str())
            || (name == header::AUTHORIZATION && self.exchanged_token.is_some())
            || edits.set.iter().any(|(set, _)| set == name)
            || matches!(
                &self.service.credentials,
                Some(ServiceCredentials::Fixed { name: fixed, .. }) if fixed == name
            )
    }
}

/// Whether purges from an unreachable region have not arrived for so long that the stored responses
/// are no longer used.
pub(super) fn is_cut_off(gateway: &GatewayConfig, silence: impl FnOnce() -> Duration) -> bool {
    gateway
        .cache
        .stale_ok
        .is_some_and(|stale_ok| silence() > stale_ok)
}

pub(super) fn template_context<'a>(
    admitted: &'a AdmittedRequest<'a>,
    request_id: &'a RequestId,
) -> TemplateContext<'a> {
    TemplateContext {
        route: &admitted.live_route.route,
        checked: &admitted.checked,
        identity: admitted.identity.as_deref(),
        request_id,
    }
}

/// Returns the tags by which a response can be purged, as far as they follow from the request
/// alone. The endpoint may add more. The first is the tag of the route.
pub(super) fn request_tags(
    admitted: &AdmittedRequest<'_>,
    route: &LiveCache,
    request_id: &RequestId,
) -> Vec<Tag> {
    let checked = &admitted.checked;
    let settings = &admitted.live_route.route;
    let host = public_host(checked);
    let request_host = checked.head.host();
    let other_host = (request_host != host).then_some(request_host);
    let hosts = [Some(&*host), other_host];
    let query = (!settings.request.has_query_edits()).then_some(&*checked.query);
    let path = checked.path.match_text();

    let mut tags = Vec::new();
    tags.extend_from_slice(&route.tags);
    tags.extend(Tag::for_request(hosts.into_iter().flatten(), path, query));

    // The route matches `/Users` and `/users` alike, so a purge of the lower-case path has to reach
    // both.
    if settings.matcher.ignores_case {
        let lower = config::lower_case(path);
        if lower != path {
            tags.extend(Tag::for_request(hosts.into_iter().flatten(), &lower, query));
        }
    }

    // A purge names a path with single slashes, so `/a//b` also gets the tags of `/a/b`.
    if path.contains("//") {
        let merged = merge_slashes(path.as_bytes());
        let merged = String::from_utf8_lossy(&merged);
        tags.extend(Tag::for_request(
            hosts.into_iter().flatten(),
            &merged,
            query,
        ));
    }

    let template = template_context(admitted, request_id);
    tags.extend(named_tags(
        route,
        &template,
        &host,
        settings.place.document(),
    ));
    tags
}

/// Returns the tags that `cache.tags` names for a request, in all forms by which they are purged.
pub(super) fn named_tags(
    route: &LiveCache,
    template: &TemplateContext<'_>,
    host: &str,
    document: Option<&str>,
) -> impl Iterator<Item = Tag> {
    let names = route
        .policy
        .tags
        .iter()
        .filter_map(|tag| template.render(tag));
    names.flat_map(move |name| Tag::named(name).forms(host, document))
}

/// The host by which callers know a URL: the one that a trusted proxy has named, or else that of
/// the request.
pub(super) fn public_host(checked: &CheckedRequest<'_>) -> String {
    checked
        .origin
        .host
        .as_ref()
        .and_then(tags::host_of)
        .unwrap_or_else(|| checked.head.host().into())
}

/// Whether the value of a placeholder in a header template belongs in the cache key.
#[deny(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]
fn is_keyed(part: &ValueTemplatePart) -> bool {
    use RequestVariable::{
        Cache, Client, ClientIp, ClientRef, Host, Key, Path, Plan, Port, RequestId, RequestUri,
        Route, Scheme,
    };

    match part {
        ValueTemplatePart::Capture(_)
        | ValueTemplatePart::Claim(_)
        | ValueTemplatePart::Lookup(_)
        | ValueTemplatePart::Computed(_) => true,
        ValueTemplatePart::Attribute(_)
        | ValueTemplatePart::Certificate(_)
        | ValueTemplatePart::Sent(_) => true,
        ValueTemplatePart::Variable(Client | ClientRef | ClientIp | Plan) => true,
        ValueTemplatePart::Variable(
            Host | Route | Key | Scheme | Port | Path | RequestUri | Cache,
        ) => true,
        // A literal is part of the route's settings. With the request id in the key, no two
        // requests would share a response.
        ValueTemplatePart::Literal(_) | ValueTemplatePart::Variable(RequestId) => false,
    }
}

/// Whether a header that the endpoint gets has the role [`HeaderRole::Unknown`], or is a secret of
/// the access log.
pub(super) fn is_unknown(name: &HeaderName, live: &LiveRoute) -> bool {
    role(name, live, &[]) == HeaderRole::Unknown
}

fn role(name: &HeaderName, live: &LiveRoute, redacted: &[HeaderName]) -> HeaderRole {
    match name.as_str() {
        text if is_standard(text) => HeaderRole::Ordinary,
        "authorization" | "proxy-authorization" | "cookie" => HeaderRole::Credential,
        // An endpoint may send CORS headers for one origin only, and forget `Vary: Origin`.
        "origin" => HeaderRole::Keyed,
        "range" => HeaderRole::Range,
        "if-match" | "if-unmodified-since" => HeaderRole::Precondition,
        "forwarded" => HeaderRole::Forwarded,
        // The key has the scheme and the host already. With the caller's address in it, no two
        // callers would share a response.
        "x-forwarded-for" | "x-forwarded-proto" | "x-forwarded-host" => HeaderRole::Ordinary,
        "x-http-method-override"
        | "x-http-method"
        | "x-method-override"
        | "x-original-url"
        | "x-rewrite-url"
        | "x-host" => HeaderRole::Keyed,
        text if text.starts_with("x-forwarded-") => HeaderRole::Keyed,
        text if is_of_transit(text) || is_named_by_route(name, live) => HeaderRole::Ordinary,
        // A header that the access log hides is a secret.
        _ if redacted.contains(name) => HeaderRole::Credential,
        _ if live.route.providers.iter().any(|it| it.header == name) => HeaderRole::Credential,
        text if has_other_separators(text) => role_with_hyphens(name, live, redacted),
        _ => HeaderRole::Unknown,
    }
}

/// Whether the route has said what a header means for the cache, or sets it itself.
fn is_named_by_route(name: &HeaderName, live: &LiveRoute) -> bool {
    let is_named = |cache: &LiveCache| {
        cache.policy.ignore_headers.contains(name) || cache.policy.vary.contains(name)
    };

    live.cache.as_deref().is_some_and(is_named)
        || config::is_identity_header(name.as_str())
        || live
            .route
            .request
            .headers
            .set
            .iter()
            .any(|(set, _)| set == name)
}

fn has_other_separators(name: &str) -> bool {
    name.bytes()
        .any(|byte| !byte.is_ascii_alphanumeric() && byte != b'-')
}

/// The role of a name such as `x_api_key`, which an endpoint may read as the name with hyphens.
fn role_with_hyphens(name: &HeaderName, live: &LiveRoute, redacted: &[HeaderName]) -> HeaderRole {
    let Ok(hyphened) = HeaderName::try_from(head_checks::hyphened(name)) else {
        return HeaderRole::Keyed;
    };

    match role(&hyphened, live, redacted) {
        HeaderRole::Ordinary | HeaderRole::Unknown => HeaderRole::Unknown,
        HeaderRole::Credential => HeaderRole::Credential,
        _ => HeaderRole::Keyed,
    }
}

/// The pairs of a `Forwarded` header without the addresses, which differ from caller to caller.
fn forwarded_targets(value: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    value
        .as_bytes()
        .split(|byte| matches!(byte, b',' | b';'))
        .map(<[u8]>::trim_ascii)
        .filter(|pair| !has_prefix(pair, b"for=") && !has_prefix(pair, b"by="))
}

fn has_prefix(pair: &[u8], prefix: &[u8]) -> bool {
    pair.get(..prefix.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::RequestVariable;
    use strum::VariantArray;

    #[test]
    fn every_placeholder_but_the_id_of_the_request_is_in_the_key() {
        for &variable in RequestVariable::VARIANTS {
            assert_eq!(
                is_keyed(&ValueTemplatePart::Variable(variable)),
                variable != RequestVariable::RequestId,
                "{variable:?}"
            );
        }
    }
}
