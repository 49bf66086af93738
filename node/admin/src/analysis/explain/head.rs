//! Explains the request head that the endpoint would get, and which parts of the caller's request
//! were dropped or normalized.

use super::{ExplainedHead, HeadChange};
use actors::credentials::api_keys::ApiKeyRegistry;
use config::{HostHeaderPolicy, ListenerConfig, Route, UnderscoreRule};
use data_plane::request::{AdmittedRequest, BodyProspect, ForwardTarget, UpstreamHead};
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use live::snapshot::Snapshot;
use outbound::added_headers::AddedHeaders;
use protocol::{head_checks, request_target::RawTarget};
use telemetry::request_id::RequestId;

const MASKED: &str = "••••";

pub(super) struct HeadInputs<'a> {
    /// The request headers as the caller sent them.
    pub(super) sent: &'a HeaderMap,
    pub(super) snapshot: &'a Snapshot,
    pub(super) listener: &'a ListenerConfig,
    pub(super) keys: &'a ApiKeyRegistry,
    pub(super) accepted_by: Option<u32>,
    pub(super) request_id: &'a RequestId,
    /// The host and port of the endpoint that would be picked.
    pub(super) endpoint: Option<&'a HeaderValue>,
    pub(super) body: &'a BodyProspect,
}

/// Describes the headers that the endpoint would get. `parts` is the head of the admitted request.
pub(super) fn explain(
    admitted: &AdmittedRequest<'_>,
    target: &ForwardTarget<'_>,
    parts: &Parts,
    inputs: &HeadInputs<'_>,
) -> ExplainedHead {
    let headers = endpoint_headers(admitted, target, parts.clone(), inputs);
    let route = &admitted.live_route.route;
    let shown = |(name, value): (&HeaderName, &HeaderValue)| {
        (
            name.to_string(),
            if value.is_sensitive() {
                MASKED.into()
            } else {
                super::header_text(value)
            },
        )
    };

    let mut lines: Vec<_> = headers.iter().map(shown).collect();
    lines.sort_by_key(|(name, _)| (name != "host", name.clone()));

    let mut changes = target_changes(admitted, target, parts);
    for name in inputs
        .sent
        .keys()
        .filter(|name| !headers.get_all(*name).iter().eq(inputs.sent.get_all(*name)))
    {
        let is_dropped = !headers.contains_key(name);
        let how = if is_dropped { "dropped" } else { "changed" };
        changes.push(change(
            name.as_str(),
            how,
            reason(name, is_dropped, route, target, inputs),
        ));
    }

    ExplainedHead {
        headers: lines,
        changes,
    }
}

/// Returns the headers that the endpoint would get. Those that must not be shown are sensitive.
pub(super) fn endpoint_headers(
    admitted: &AdmittedRequest<'_>,
    target: &ForwardTarget<'_>,
    mut parts: Parts,
    inputs: &HeadInputs<'_>,
) -> HeaderMap {
    let AdmittedRequest {
        checked,
        live_route: live,
        identity,
        ..
    } = admitted;
    let address = checked.origin.client_ip.to_string();
    let added = AddedHeaders {
        host: checked.head.authority.as_ref(),
        caller: (!checked.is_origin_written).then_some((address.as_bytes(), checked.origin.scheme)),
        request_id: inputs.request_id,
        loop_mark: Some(live.loop_marks.get(&inputs.listener.name)),
    };

    let head = UpstreamHead {
        checked,
        live,
        target,
        identity: identity.as_deref(),
        identity_headers: &inputs.snapshot.identity_headers,
    };
    head.replace_own(&mut parts, (inputs.accepted_by, inputs.keys), || added);
    head.edit(&mut parts, inputs.request_id, true);

    // The rest is written together with the head.
    let mut headers = parts.headers;
    if !live.names_added_header {
        added.insert_into(&mut headers);
    }

    if live.route.request.headers.is_empty()
        && let Some(identity) = &identity
    {
        for (name, value) in identity.header_fields() {
            headers.append(name, value.clone());
        }
    }

    let service = &target.to.service;
    if service.credentials.as_ref().is_some_and(|credentials| {
        credentials.tokens().is_some() || credentials.exchanger().is_some()
    }) {
        let mut token = HeaderValue::from_static("token");
        token.set_sensitive(true);
        headers.entry(header::AUTHORIZATION).or_insert(token);
    }

    let host = match &service.service.host {
        HostHeaderPolicy::Keep if live.names_added_header => None,
        HostHeaderPolicy::Keep => added.host,
        HostHeaderPolicy::Endpoint => inputs.endpoint,
        HostHeaderPolicy::Name(name) => Some(name),
    };

    if let Some(host) = host {
        headers.insert(header::HOST, host.clone());
    }

    inputs.body.describe(&mut headers);
    let redacted = &inputs.snapshot.gateway.telemetry.access_log.redact;
    for (_, value) in headers
        .iter_mut()
        .filter(|(name, _)| redacted.contains(name))
    {
        value.set_sensitive(true);
    }

    headers
}

fn change(what: &str, how: &str, why: &str) -> HeadChange {
    HeadChange {
        what: what.into(),
        how: how.into(),
        why: why.into(),
    }
}

/// Lists the changes to the request's path and query, except rewrites that the route or the service
/// asks for.
fn target_changes(
    admitted: &AdmittedRequest<'_>,
    target: &ForwardTarget<'_>,
    parts: &Parts,
) -> Vec<HeadChange> {
    let (checked, route) = (&admitted.checked, &admitted.live_route.route);
    let mut changes = Vec::new();
    if checked.path.text != parts.uri.path()
        && parts.uri.path() != "*"
        && !checked.sends_path_as_sent()
    {
        let why = match route.transparent {
            true => {
                "normalized because the route uses `request.path`, `request.strip_prefix`, a \
                 processor or external authorization"
            }
            false => "normalized; set `transparent = true` to forward it unchanged",
        };

        changes.push(change("path", "respelled", why));
    } else if route.transparent && !route.double_slash && parts.uri.path().contains("//") {
        changes.push(change(
            "path",
            "respelled",
            "consecutive slashes merged by the route's `double_slash` setting",
        ));
    }

    let is_escaped = parts.extensions.get().and_then(RawTarget::query).is_some()
        && !route.has_raw_query_at(&target.to.service.service);
    if checked.is_key_removed {
        changes.push(change("query", "changed", "gateway credential removed"));
    } else if !route.request.has_query_edits()
        && (is_escaped
            || target.path.query().unwrap_or_default() != parts.uri.query().unwrap_or_default())
    {
        changes.push(change(
            "query",
            "respelled",
            "percent-encoded; set `query = \"raw\"` on the service to forward it unchanged",
        ));
    }

    changes
}

fn reason(
    name: &HeaderName,
    is_dropped: bool,
    route: &Route,
    target: &ForwardTarget<'_>,
    inputs: &HeadInputs<'_>,
) -> &'static str {
    let edits = &route.request.headers;
    let service = &target.to.service;
    let is_credential = || {
        inputs
            .snapshot
            .gateway
            .providers
            .iter()
            .any(|provider| provider.headers().any(|own| own == name))
    };

    let is_named_by_connection = || {
        inputs.sent.get_all(header::CONNECTION).iter().any(|line| {
            super::header_text(line)
                .to_ascii_lowercase()
                .contains(name.as_str())
        })
    };

    match name.as_str() {
        _ if edits.removes(name.as_str()) => "listed in the route's `request.remove`",
        _ if edits
            .set
            .iter()
            .chain(&edits.add)
            .any(|(edited, _)| edited == name) =>
        {
            "set by the route's `request` settings"
        }
        "host" if service.service.host != HostHeaderPolicy::Keep => {
            "set by the service's `host` setting"
        }
        "host" => "normalized; set `transparent = true` to forward it unchanged",
        "x-request-id" => {
            "accepted only from trusted proxies, or on routes with `transparent = true`"
        }
        "upgrade" if route.transparent => {
            "upgrades to HTTP or TLS (such as h2c) are never forwarded, and other upgrades \
             require `Connection: upgrade`"
        }
        "upgrade" => "upgrades other than WebSocket require `transparent = true` on the route",
        "expect" => "handled by shoal",
        "cookie" => "shoal's own cookies are removed and the rest are merged",
        "cdn-loop" | "via" => "shoal appends its own entry",
        text if text.contains('_')
            && route.underscores_at(inputs.listener) != UnderscoreRule::Keep =>
        {
            "header name contains an underscore; see the listener's `underscores_in_headers` or \
             the route's `transparent`"
        }
        text if text.contains(|sign: char| !sign.is_ascii_alphanumeric() && sign != '-')
            && route.request.keep.is_none() =>
        {
            "endpoints could confuse this header with its hyphenated form"
        }
        _ if is_credential() && is_dropped => "gateway credentials are not forwarded",
        text if config::is_identity_header(text) => "reserved header, set only by shoal",
        text if text.starts_with("x-forwarded-") || matches!(text, "forwarded" | "x-real-ip") => {
            "accepted only from `trusted_proxies`"
        }
        text if head_checks::is_reserved(text) || is_named_by_connection() => "hop-by-hop header",
        _ if !is_dropped && service.credentials.is_some() => "set by the service's `credentials`",
        _ if route.request.keep.is_some() => "not listed in the route's `request.keep`",
        _ => "reserved header, set only by shoal or an external authorization service",
    }
}
