//! Changes the request before an endpoint receives it, and the response before the caller does.

use crate::{
    live::snapshot::{LiveRoute, LiveService},
    outbound::request_body::{LimitedUpload, ReplayBuffer, UploadBody, UploadLimits, UploadStatus},
    protocol::{
        caller_address::{RequestOrigin, Scheme},
        head_checks::{self, CheckedHead, Upgrade},
        incoming_body::IncomingBody,
        request_target::{self, NormalPath, RawTarget, TargetError},
    },
    request::{
        ForwardTarget, RequestContext, ResponseBody,
        forward::{AttemptBody, UpstreamRequest},
        identify::remove_credentials,
        limits::KeyInputs,
        rejection::Rejection,
        template_context::{TemplateContext, render_path},
    },
    telemetry::request_id::X_REQUEST_ID,
};
use actors::identity::Identity;
use bytes::Bytes;
use config::{DirectResponse, ListenerConfig, PathRewrite, QueryEncoding, Route, RoutingRequest};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, Version, header, request::Parts, uri::PathAndQuery};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use std::{borrow::Cow, sync::Arc};

/// A request whose head has been checked.
pub(crate) struct CheckedRequest<'a> {
    pub(crate) head: CheckedHead,
    pub(crate) origin: RequestOrigin,
    pub(crate) path: NormalPath<'a>,
    pub(crate) query: Cow<'a, str>,
    /// Whether a credential was removed from the query. Endpoints then get no raw query, which has it still.
    pub(crate) is_key_removed: bool,
}

impl CheckedRequest<'_> {
    /// Refuses spellings of the path that the route does not allow.
    pub(crate) fn check_path_rules(&self, route: &Route) -> Result<(), Rejection> {
        if self.path.encoded_slash && !route.encoded_slash {
            return Err(Rejection::BadTarget("the path contains an encoded slash"));
        }
        if self.path.semicolon && !route.semicolon {
            return Err(Rejection::BadTarget("the path contains a semicolon"));
        }
        if self.path.double_escape && !route.double_escape {
            return Err(TargetError::DoubleEncoding.into());
        }
        Ok(())
    }

    pub(crate) fn routing_request<'k>(
        &'k self,
        listener: &'k ListenerConfig,
        method: &'k Method,
        headers: &'k HeaderMap,
    ) -> RoutingRequest<'k> {
        let https = self.origin.scheme == Scheme::Https;
        RoutingRequest {
            listener: &listener.name,
            method,
            host: self.head.host(),
            path: self.path.match_text(),
            query: &self.query,
            headers,
            https,
            explicit_listener_only: listener.redirect.is_some() && !https,
        }
    }

    pub(crate) fn key_inputs<'k>(&'k self, headers: &'k HeaderMap, route: &'k Route, identity: Option<&'k Identity>) -> KeyInputs<'k> {
        KeyInputs { client_ip: self.origin.client_ip, headers, host: self.head.host_bytes(), path: self.path.match_text(), route, identity }
    }
}

/// Builds the request that the endpoints of a route receive.
pub(crate) fn upstream_request(
    parts: &mut Parts,
    body: IncomingBody,
    target: &mut ForwardTarget<'_>,
    checked: &CheckedRequest<'_>,
    live: &LiveRoute,
    identity: Option<&Arc<Identity>>,
    context: &mut RequestContext,
) -> UpstreamRequest {
    let edits = &live.route.request.headers;
    let upgrade = checked.head.upgrade.and_then(|Upgrade::WebSocket| parts.extensions.remove::<OnUpgrade>());
    let headers = &mut parts.headers;
    head_checks::strip_request(headers, &checked.head);
    let names_added_header = context.snapshot.names_added_header;
    if names_added_header && let Some(authority) = &checked.head.authority {
        headers.insert(header::HOST, authority.clone());
    }
    remove_credentials(headers, live, context.accepted_by, &context.connection.environment.keys);
    // The caller's own headers of these names were removed before. Edits may change them, and so need them among the others.
    if let Some(identity) = identity.filter(|_| !edits.is_empty()) {
        identity.header_fields().for_each(|(name, value)| _ = headers.append(name, value.clone()));
    }
    if let Some(credentials) = &target.service.credentials {
        credentials.replace(headers);
    }
    if names_added_header {
        context.added_headers().insert_into(headers);
    }
    context.trace_upstream_request(headers, &target.path);
    if target.service.service.via {
        headers.append(header::VIA, HeaderValue::from_static(if context.is_h1() { "1.1 shoal" } else { "2.0 shoal" }));
    }
    // After everything that shoal writes, so that the route's edits win.
    if !edits.is_empty() {
        TemplateContext { route: &live.route, checked, identity: identity.map(|identity| &**identity), request_id: context.request_id() }
            .edit_headers(headers, edits);
    }
    head_checks::remove_underscored_duplicates(headers, &checked.head, edits);
    if upgrade.is_some() {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    }
    // A raw query need not be a valid URI, so it is carried beside the path.
    let raw_target = parts.extensions.get::<RawTarget>().filter(|_| wants_raw_query(target.service, &live.route, checked));
    let query = raw_target.and_then(RawTarget::query);
    let body = upload(body, &parts.method, live, context);
    let identity = identity.filter(|_| edits.is_empty()).cloned();
    UpstreamRequest {
        method: parts.method.clone(),
        is_idempotent: false,
        path: std::mem::replace(&mut target.path, const { PathAndQuery::from_static("/") }),
        query,
        headers: std::mem::take(&mut parts.headers),
        identity,
        body,
        upgrade,
    }
}

/// Refuses a WebSocket that the route does not allow.
pub(crate) fn check_upgrade(checked: &CheckedRequest<'_>, method: &Method, route: &Route) -> Result<(), Rejection> {
    match checked.head.upgrade {
        Some(Upgrade::WebSocket) if *method == Method::CONNECT => Err(Rejection::NotImplemented),
        Some(Upgrade::WebSocket) if !route.websocket => Err(Rejection::UpgradeNotAllowed),
        Some(Upgrade::WebSocket) | None => Ok(()),
    }
}

/// Whether the endpoint receives the query byte for byte. A query that the route edits is never raw.
pub(crate) fn wants_raw_query(service: &LiveService, route: &Route, checked: &CheckedRequest<'_>) -> bool {
    service.service.query == QueryEncoding::Raw && !route.request.has_query_edits() && !checked.is_key_removed
}

/// Refuses a body whose declared length exceeds the route's `max_body`.
pub(crate) fn check_declared_length(route: &Route, declared: Option<u64>) -> Result<(), Rejection> {
    match (route.max_body, declared) {
        (Some(max), Some(declared)) if declared > max.0 => Err(Rejection::BodyTooLarge),
        _ => Ok(()),
    }
}

/// The path and query for the endpoint, rewritten as the route says.
pub(crate) fn upstream_path(template: &TemplateContext<'_>, uri: &Uri) -> Result<PathAndQuery, Rejection> {
    let TemplateContext { route, checked, .. } = *template;
    let rewrite = &route.request;
    let edits_query = rewrite.has_query_edits();
    let unchanged = matches!((&checked.path.text, &checked.query), (Cow::Borrowed(_), Cow::Borrowed(_)));
    if rewrite.path.is_none()
        && !edits_query
        && unchanged
        && let Some(original) = uri.path_and_query()
        // In an absolute URI, a query may follow the authority directly. Its path is `/`, which the text leaves out.
        && !original.as_str().starts_with('?')
    {
        return Ok(original.clone());
    }
    let normalised = &*checked.path.text;
    let mut text = match &rewrite.path {
        None => normalised.to_owned(),
        Some(PathRewrite::To(template)) => render_path(template, route, normalised)?,
        // If the matched path does not begin with the prefix, it stays as it is.
        Some(PathRewrite::StripPrefix(prefix)) => checked.path.strip_prefix(prefix).unwrap_or(normalised).to_owned(),
    };
    let edited;
    let query = if edits_query {
        edited = edit_query(template);
        &edited
    } else {
        &*checked.query
    };
    if !query.is_empty() {
        text.push('?');
        text.push_str(query);
    }
    PathAndQuery::try_from(text).map_err(|_| Rejection::BadTarget("the rewritten path is no path"))
}

/// The query after the route's edits.
fn edit_query(template: &TemplateContext<'_>) -> String {
    let rewrite = &template.route.request;
    if rewrite.query_templates.is_empty() {
        return request_target::edit_query(&template.checked.query, &rewrite.query_remove, &rewrite.query_set);
    }
    // The caller's parameters of these names are removed, even if the template has no value.
    let names = rewrite.query_templates.iter().map(|(name, _)| name.clone());
    let remove: Vec<_> = rewrite.query_remove.iter().cloned().chain(names).collect();
    let mut query = request_target::edit_query(&template.checked.query, &remove, &rewrite.query_set);
    for (name, value) in &rewrite.query_templates {
        let Some(value) = template.render_parameter(value) else { continue };
        if !query.is_empty() {
            query.push('&');
        }
        request_target::push_encoded(&mut query, name);
        query.push('=');
        query.push_str(&value);
    }
    query
}

/// Puts the body under its limits. It is kept for another attempt if the method is idempotent.
fn upload(body: IncomingBody, method: &Method, live: &LiveRoute, context: &mut RequestContext) -> AttemptBody {
    if body.is_end_stream() {
        return AttemptBody::Empty;
    }
    let size_max = live.route.max_body.map_or(u64::MAX, |size| size.0);
    let bounds = &context.connection.settings.listener.bounds;
    let limits = UploadLimits { size_max, idle: bounds.body_idle, rate_min: bounds.body_rate_min.0 };
    let status = Arc::new(UploadStatus::default());
    context.upload = Some(status.clone());
    let limited = Box::new(LimitedUpload::new(body, limits, status, context.world().clone()));
    let is_repeatable = matches!(*method, Method::PUT | Method::DELETE | Method::OPTIONS | Method::GET | Method::HEAD);
    if is_repeatable { AttemptBody::Replayable(ReplayBuffer::new(limited)) } else { AttemptBody::Once(Some(UploadBody::Once(limited))) }
}

/// Prepares the endpoint's response for the caller.
pub(crate) fn edit_response(response: &mut Response<ResponseBody>, template: &TemplateContext<'_>, to_h1: bool) {
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    head_checks::strip_response(headers);
    if is_upgrade && to_h1 {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    }
    headers.insert(&X_REQUEST_ID, template.request_id.header());
    template.edit_headers(headers, &template.route.response.headers);
    // The version is a property of the caller's connection, not of the endpoint's response.
    *response.version_mut() = Version::HTTP_11;
}

/// The response of a route that answers by itself.
pub(crate) fn fixed_response(respond: &DirectResponse, method: &Method) -> Response<ResponseBody> {
    let status = StatusCode::from_u16(respond.status).unwrap_or(StatusCode::OK);
    let bodiless = status == StatusCode::NO_CONTENT || status == StatusCode::NOT_MODIFIED;
    let body = if bodiless || *method == Method::HEAD { Bytes::new() } else { Bytes::copy_from_slice(respond.body.as_bytes()) };
    let mut response = Response::new(ResponseBody::whole(body));
    *response.status_mut() = status;
    if !bodiless {
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, respond.content_type.clone());
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(respond.body.len()));
    }
    response
}
