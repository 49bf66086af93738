//! The built-in paths that a listener serves in addition to its routes: health, metrics, ACME
//! challenge responses, callers' own limits and usage, and Envoy's rate limit service.

mod envoy_decision;
mod envoy_service;

use super::token_service::{self, TokenRequest};
use crate::request::{
    admit::{
        bans,
        hooks::AuthHooks as _,
        identify::{self, Identification},
        mcp_login,
    },
    environment::RequestEnvironment,
    features::{
        caller_limits::{caller_limits, limits, page_response},
        small_body::read_whole,
    },
    finish::own_answer,
    rejection::{AuthenticationRejection, Rejection},
    state::{
        context::RequestContext,
        early_answer::{HealthProbe, ListenerPath, TokenPath},
        head::CheckedRequest,
        response_body::ResponseBody,
    },
    values::caller::Caller,
};
use actors::credentials::identity::{AccessDenial, Identity};
use bytes::Bytes;
use cluster::offload;
use config::ACME_CHALLENGE_PATH;
use http::{HeaderValue, Method, Response, StatusCode, header, request::Parts};
use live::status::NodeStatus;
use protocol::{caller_address::Scheme, incoming_body::IncomingBody, request_target};
use records::acme::{PendingChallenge, name_id};
use std::{
    iter,
    sync::{Arc, OnceLock},
    time::Duration,
};
use telemetry::{
    metrics::{self, Unrouted},
    request_sample::ProviderAnswer,
};
use usage::CallerPageError;

pub(super) async fn serve_page(
    page: ListenerPath,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    body: IncomingBody,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let environment = context.connection.environment.clone();
    context.report.unrouted = match page {
        ListenerPath::Health(_) | ListenerPath::Metrics => Unrouted::Monitoring,
        ListenerPath::Limits
        | ListenerPath::Usage
        | ListenerPath::Token(_)
        | ListenerPath::Challenge
        | ListenerPath::EnvoyLimits
        | ListenerPath::Resource => Unrouted::OwnPage,
    };

    let response = match page {
        ListenerPath::Token(page) => {
            token_response(page, &environment, checked, parts, body, context).await?
        }
        ListenerPath::EnvoyLimits => envoy_service::respond(&environment, body, context).await?,
        ListenerPath::Health(probe) => {
            health_response(probe.passes(&environment.status), &parts.method)
        }
        ListenerPath::Resource => resource_metadata_response(checked, parts, context)?,
        ListenerPath::Challenge => challenge_response(&environment, checked, parts, context)?,
        ListenerPath::Metrics => metrics_response(&environment, &parts.method).await,
        ListenerPath::Limits => {
            let identity = authenticate(checked, parts, context)?;
            let json = own_limits(&environment, checked, parts, &identity, context).await;
            private_json_response(json, &parts.method)
        }
        ListenerPath::Usage => {
            let identity = authenticate(checked, parts, context)?;
            let json = own_usage(&environment, checked, &identity).await?;
            private_json_response(json, &parts.method)
        }
    };

    Ok(own_answer(response, context))
}

/// Tells an MCP client where to get a token (RFC 9728). Pages of any origin may read it.
fn resource_metadata_response(
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let listener = &context.connection.settings.listener;
    let metadata = mcp_login::metadata(checked, parts, listener, &context.snapshot)
        .ok_or(Rejection::NoRoute)?;

    let mut response = page_response(
        metadata.to_string().into(),
        "application/json",
        &parts.method,
    );
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_ORIGIN,
        HeaderValue::from_static("*"),
    );
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("*"),
    );
    Ok(response)
}

async fn metrics_response(
    environment: &Arc<RequestEnvironment>,
    method: &Method,
) -> Response<ResponseBody> {
    let rendering = offload(&*environment.world, {
        let environment = environment.clone();
        move || {
            (environment.pages.refresh_metrics)();
            environment.telemetry.metrics.render()
        }
    });

    page_response(rendering.await.into(), metrics::CONTENT_TYPE, method)
}

fn private_json_response(json: Bytes, method: &Method) -> Response<ResponseBody> {
    let mut response = page_response(json, "application/json", method);
    response.headers_mut().insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("private, max-age=1"),
    );
    response
}

fn challenge_response(
    environment: &RequestEnvironment,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let answer = challenge_answer(environment, checked, context).ok_or(Rejection::NoRoute)?;
    let mut response = page_response(answer.into(), "application/octet-stream", &parts.method);
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Returns the response to an ACME challenge. `None` unless the token is that of the latest order
/// for this host, whichever node has placed it.
fn challenge_answer(
    environment: &RequestEnvironment,
    request: &CheckedRequest<'_>,
    context: &RequestContext,
) -> Option<String> {
    let acme = context.snapshot.gateway.acme.as_ref()?;
    let id = name_id(&acme.directory, request.head.host());
    let pending: PendingChallenge = environment.pages.records().acme_group(id)?;

    let token = request.path.text.strip_prefix(ACME_CHALLENGE_PATH)?;
    (token == pending.token).then_some(pending.answer)
}

async fn token_response(
    page: TokenPath,
    environment: &RequestEnvironment,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    body: IncomingBody,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let listener = &context.connection.settings.listener;
    let mut form = None;
    if page.takes_form() {
        // The flag stays set if reading fails, or if the body is too long, which gives `None`.
        context.has_unread_body = true;
        form = read_whole(body, token_service::BODY_MAX, listener.bounds.body_idle).await?;
        context.has_unread_body = form.is_none();
    }

    let host = checked
        .origin
        .host
        .as_ref()
        .or(checked.head.authority.as_ref())
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();

    let is_loopback_only = listener
        .bind
        .iter()
        .all(|address| address.ip().is_loopback());
    let client_ip = checked.origin.client_ip;
    let request = TokenRequest {
        method: &parts.method,
        headers: &parts.headers,
        has_query: !checked.query.is_empty(),
        body: form,
        address: format!("{}://{host}", checked.origin.scheme.as_str()),
        client_ip,
        ban_of: &|client| bans::time_left_for_client(client, client_ip, environment),
        is_private: checked.origin.scheme == Scheme::Https || is_loopback_only,
        caller: OnceLock::new(),
    };

    let snapshot = context.snapshot.clone();
    let (response, error) = token_service::respond(
        page,
        &environment.pages.token_service,
        &snapshot.gateway.tokens,
        &request,
    )
    .await;
    context.report.oauth_error = error;
    if let Some(identity) = request.caller.into_inner() {
        let is_credential_refused = false;
        context.caller_identified(&identity, is_credential_refused);
    }

    let (mut head, body) = response.into_parts();
    head.headers
        .insert(header::CONTENT_LENGTH, body.len().into());
    let body = if parts.method == Method::HEAD {
        Bytes::new()
    } else {
        body
    };
    Ok(Response::from_parts(head, ResponseBody::whole(body)))
}

impl HealthProbe {
    fn passes(self, status: &NodeStatus) -> bool {
        match self {
            Self::Live => true,
            Self::Ready => status.is_ready(),
            Self::Started => status.is_started(),
        }
    }
}

/// The result of a health probe, for load balancers.
fn health_response(is_healthy: bool, method: &Method) -> Response<ResponseBody> {
    let (status, text) = if is_healthy {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "no\n")
    };

    let mut response = page_response(text.into(), "text/plain; charset=utf-8", method);
    *response.status_mut() = status;
    response
}

/// Authenticates the caller of a built-in path that requires a credential, such as
/// `/ratelimit/status`.
fn authenticate(
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<Arc<Identity>, Rejection> {
    let snapshot = context.snapshot.clone();
    let provider = snapshot
        .route_providers()
        .first()
        .ok_or(Rejection::NoRoute)?;

    let caller = identify::identify_by_any(snapshot.route_providers(), parts, checked, context);
    bans::check(checked, caller.identity(), context)?;

    let identified = match caller {
        Identification::Decided(identified) => identified?,
        // These paths do not wait for a slow check, such as a password hash. A caller that has
        // recently used a route passes anyway, because the result of its check is cached.
        Identification::Pending(_) => None,
    };

    identified.ok_or_else(|| {
        Rejection::Unidentified(AuthenticationRejection {
            why: None,
            challenges: vec![provider.challenge.clone()],
        })
    })
}

async fn own_limits(
    environment: &RequestEnvironment,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    identity: &Identity,
    context: &RequestContext,
) -> Bytes {
    // Several providers may accept one credential, and each has its own routes.
    let answers = identify::answers_of_all_providers(parts, checked, None, context);
    let accepting = answers
        .iter()
        .filter(|(_, answer)| matches!(answer, ProviderAnswer::Accepted(_)))
        .map(|(provider, _)| &**provider);

    let found = caller_limits(
        &Caller::for_page(identity, accepting),
        checked,
        parts,
        context,
    );
    limits(environment, found, identity).await
}

async fn own_usage(
    environment: &RequestEnvironment,
    checked: &CheckedRequest<'_>,
    identity: &Identity,
) -> Result<Bytes, Rejection> {
    if !Caller::for_page(identity, iter::empty()).may_see_usage() {
        return Err(Rejection::Forbidden(AccessDenial::Claim));
    }

    let month = request_target::query_values(&checked.query, "month")
        .next()
        .unwrap_or_else(|| b"this".into());

    environment
        .pages
        .usage
        .caller_page(&identity.client.name, &String::from_utf8_lossy(&month))
        .await
        .map_err(|error| match error {
            CallerPageError::Month => Rejection::BadTarget(
                "invalid `month`: expected `this`, `last`, or a month such as 2026-11",
            ),
            CallerPageError::Busy => Rejection::NodeOverloaded(Duration::from_secs(5)),
        })
}
