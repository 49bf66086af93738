//! Serves one request, from its checked head to the head of its response.
//!
//! `serve` handles a request, `decide` determines what becomes of it, and the modules below do the single steps. A request waits for
//! its caller, for its endpoint and, where another node or a store decides a limit, for that decision.

mod api_version;
mod caller_body;
mod compression;
pub(crate) mod connection;
pub(crate) mod connection_timer;
mod context;
mod cookies;
mod cors;
pub(crate) mod environment;
mod forward;
mod grpc_call;
mod grpc_web;
mod identify;
pub(crate) mod limits;
mod listener_pages;
pub(crate) mod open_streams;
mod redirect;
mod rejection;
mod response_body;
mod template_context;
pub(crate) mod token_service;
mod transform;
mod tunnel;
mod unparsed_head;

use crate::{
    live::{
        auth::{self, LoginAttempt},
        snapshot::{LiveAction, LiveProvider, LiveRoute, LiveService, Snapshot},
    },
    protocol::{
        caller_address::RequestOrigin,
        head_checks,
        incoming_body::{IncomingBody, InterimResponses},
        request_target,
    },
    request::connection::{ConnectionContext, ConnectionInfo},
    telemetry::request_id::{RequestId, X_REQUEST_ID},
};
use actors::{
    api_keys::{ApiKey, KeyRefusal, RefusedApiKey, contains_api_key},
    identity::Identity,
    limiter::{Decision, LimitCheck},
    token_verifier::TokenRefusal,
};
use api_version::VersionRequest;
pub(crate) use compression::CompressionMemory;
use compression::ResponseCompression;
use config::{CorsPolicy, DirectResponse, RedirectAction, Route, RoutingRequest, RoutingTable};
pub(crate) use context::RequestContext;
use forward::UpstreamRequest;
use grpc_call::CallRequest;
use http::{HeaderName, HeaderValue, Method, Response, Uri, header, request::Parts, uri::PathAndQuery};
use http_body::Body as _;
use identify::{Identification, PendingIdentity};
pub(crate) use limits::KeyInputs;
use limits::{LimitDeciders, LimitResult};
pub(crate) use listener_pages::{ListenerPage, ListenerPages};
pub(crate) use rejection::{CredentialRefusal, Rejection};
pub(crate) use response_body::ResponseBody;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use template_context::TemplateContext;
pub(crate) use transform::CheckedRequest;
pub(crate) use unparsed_head::reject_unread;

/// Always gives a response. Interim responses go to `interims`, if the caller accepts any.
pub(crate) async fn serve(
    connection: &Arc<ConnectionContext>,
    parts: &mut Parts,
    body: IncomingBody,
    interims: Option<Arc<InterimResponses>>,
) -> Response<ResponseBody> {
    connection.timer.request_started();
    let snapshot = connection.environment.snapshot.load_full();
    let mut context = RequestContext::new(connection, snapshot, parts);
    context.interims = interims;
    let grpc = context::is_grpc(parts.version, &parts.method, &parts.headers);
    let mut delay = None;
    let mut response = match handle(connection, parts, body, &mut context).await {
        Ok(response) => response,
        Err(rejection) => {
            context.set_rejection(&rejection);
            delay = identify::wrong_key_delay(&rejection, connection);
            let response = match grpc_call::connect_form(parts, context.route.as_deref()) {
                Some(form) => rejection.into_connect_response(&context, form),
                None => rejection.into_response(&context, grpc),
            };
            with_request_id(response, &context)
        }
    };
    if !context.service_edits.is_empty() {
        auth::edit_headers(response.headers_mut(), std::mem::take(&mut context.service_edits));
    }
    if let Some(live) = &context.route {
        cors::add_headers(live, context.page_origin.as_ref(), &mut response);
        api_version::announce(&live.route.announcements, response.headers_mut());
    }
    if grpc {
        context.read_grpc_status(response.headers());
    }
    context.head_ready(response.status());
    if context.has_unread_upload() {
        connection.timer.close_after_response();
    }
    if let Some(delay) = delay {
        Box::pin(tokio::time::sleep(delay)).await;
    }
    response.body_mut().set_context(context);
    response
}

/// Adds the request's id, which a route cannot change here.
fn with_request_id(mut response: Response<ResponseBody>, context: &RequestContext) -> Response<ResponseBody> {
    response.headers_mut().insert(&X_REQUEST_ID, context.request_id().header());
    response
}

async fn handle(
    connection: &ConnectionContext,
    parts: &mut Parts,
    mut body: IncomingBody,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    // One snapshot serves the whole request, so that a reload never changes the rules half-way.
    let snapshot = context.snapshot.clone();
    let declared_length = body.size_hint().exact();
    let uri = parts.uri.clone();

    let mut decision = decide(parts, &uri, declared_length, &connection.info(), &snapshot, context);
    if context.route.as_ref().is_some_and(|live| live.route.cors.is_some()) {
        context.page_origin = parts.headers.get(header::ORIGIN).cloned();
    }
    if let Ok(RoutingDecision::AwaitsIdentity(matched, pending)) = decision {
        decision = Box::pin(async {
            let identified = pending.resolve(&matched, parts, context).await;
            decide_identified(*matched, identified, parts, &uri, declared_length, context)
        })
        .await;
    }
    if let Ok(RoutingDecision::Routed(routed)) = &mut decision
        && routed.limit_result.is_undecided()
        && let Err(rejection) = Box::pin(routed.limit_result.decide_remotely(&LimitDeciders::of(&connection.environment))).await
    {
        context.limit_refused(&rejection, &routed.checked.key_inputs(&parts.headers, &routed.live_route.route, routed.identity.as_deref()));
        decision = Err(rejection);
    }
    if let Ok(RoutingDecision::Unidentified { limit_result, why }) = &mut decision {
        let rejection = Box::pin(limit_result.decide_remotely(&LimitDeciders::of(&connection.environment))).await.err();
        decision = Err(rejection.unwrap_or_else(|| why.clone()));
    }
    if !body.is_end_stream() && !decision.as_ref().is_ok_and(RoutingDecision::needs_body) {
        // A caller that sends `Expect: 100-continue` is not told to go on, so its body is not read. HTTP/2 ends this stream alone, and the
        // connection stays open.
        let skippable = context.is_h1() && !parts.headers.contains_key(header::EXPECT);
        context.has_unread_body = !(skippable && Box::pin(caller_body::discard_body(&mut body)).await);
    }
    let Ok(RoutingDecision::Routed(routed)) = &mut decision else {
        return Box::pin(respond_unrouted(decision?, parts, body, context)).await;
    };
    context.remaining = routed.limit_result.remaining();
    let compression =
        routed.live_route.route.compress.then(|| Box::new(ResponseCompression::of_request(&parts.method, &mut parts.headers)));
    let mut response = match &mut routed.action {
        ResolvedAction::Respond(respond) => transform::fixed_response(respond, &parts.method),
        ResolvedAction::Redirect(redirect, location) => redirect::response(redirect.status, location.clone()),
        ResolvedAction::Forward(target) => {
            if caller_body::declares_no_body(parts, &body) {
                body = Box::pin(caller_body::confirm_no_body(body, connection.settings.listener.bounds.body_idle)).await?;
            }
            let (service, affinity) = (target.service, target.affinity);
            let mut outbound =
                transform::upstream_request(parts, body, target, &routed.checked, routed.live_route, routed.identity.as_ref(), context);
            let call = match &service.methods {
                Some(methods) => {
                    let call = CallRequest { methods, service, live: routed.live_route, request: &mut outbound, context };
                    Box::pin(grpc_call::begin(call, &mut parts.extensions)).await
                }
                None => Ok(None),
            };
            let call = call.inspect_err(|_| return_headers(&mut outbound, parts))?;
            let response = forward::forward(connection, routed.live_route, service, &mut outbound, affinity, context).await;
            let response = response.inspect_err(|_| return_headers(&mut outbound, parts))?;
            outbound.finish();
            match call {
                Some(call) => Box::pin(call.finish(response, context)).await?,
                None if context.has_unread_upload() => grpc_call::watch_upload(response, context),
                None => response,
            }
        }
    };
    let template = TemplateContext {
        route: &routed.live_route.route,
        checked: &routed.checked,
        identity: routed.identity.as_deref(),
        request_id: context.request_id(),
    };
    routed.limit_result.add_headers(response.headers_mut(), context.wall_time());
    // After everything that shoal writes, so that the route's edits win.
    transform::edit_response(&mut response, &template, context.is_h1());
    match compression {
        Some(compression) => Ok(compression.apply(response, &connection.environment)),
        None => Ok(response),
    }
}

/// Gives a rejected request its headers back. They say in which form its caller expects the error.
fn return_headers(outbound: &mut UpstreamRequest, parts: &mut Parts) {
    parts.headers = std::mem::take(&mut outbound.headers);
}

/// The response to a request that no route's action answers.
async fn respond_unrouted(
    decision: RoutingDecision<'_>,
    parts: &Parts,
    body: IncomingBody,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    match decision {
        RoutingDecision::Page(page, checked) => listener_pages::serve_page(page, &checked, parts, body, context).await,
        RoutingDecision::Unidentified { why, .. } => Err(why),
        RoutingDecision::RedirectToHttps { status, location } => Ok(with_request_id(redirect::response(status, location), context)),
        RoutingDecision::Preflight { cors, method } => {
            Ok(with_request_id(cors::preflight_response(cors, &parts.headers, &method), context))
        }
        RoutingDecision::Routed(_) | RoutingDecision::AwaitsIdentity(..) => {
            unreachable!("the caller is known, and the request has no route")
        }
    }
}

/// Decides what becomes of a request from its head and from the declared length of its body. It never waits.
///
/// `uri` is the target of `parts`, passed on its own because the decision outlives `parts`. Their headers are changed on the way: what only
/// shoal may set is removed, and the forwarded headers say what is believed of the request's origin.
pub(crate) fn decide<'a>(
    parts: &mut Parts,
    uri: &'a Uri,
    declared_length: Option<u64>,
    connection: &ConnectionInfo<'_>,
    snapshot: &'a Snapshot,
    hooks: &mut impl RoutingHooks,
) -> Result<RoutingDecision<'a>, Rejection> {
    let underscores = connection.listener.underscores_in_headers;
    let head = head_checks::check_head(parts, &connection.listener.bounds, underscores)
        .map_err(|error| Rejection::of_head(error, &parts.headers))?;
    let origin = RequestOrigin::determine(connection.facts, &parts.headers, &snapshot.gateway.node.trusted_proxies);
    // Routes, limits and balancers read headers, so untrusted ones are removed before anything is decided.
    head_checks::apply_underscore_rule(&mut parts.headers, &head, underscores);
    let shows_key = |name: &HeaderName| snapshot.gateway.providers.iter().any(|provider| provider.header == name);
    head_checks::remove_untrusted_headers(&mut parts.headers, &head, origin.is_from_trusted_proxy(), shows_key);
    // Otherwise nothing reads them before the endpoint, and they are among the `AddedHeaders`.
    if origin.is_from_trusted_proxy() || snapshot.names_added_header {
        origin.write_headers(&mut parts.headers, head.authority.as_ref());
    }
    // `OPTIONS *` concerns everything that the host serves, and is routed like `/`.
    let is_whole_host = parts.method == Method::OPTIONS && uri.path() == "*";
    let path = request_target::normalise(if is_whole_host { "/" } else { uri.path() })?;
    let mut checked =
        CheckedRequest { head, origin, path, query: request_target::escape_query(uri.query().unwrap_or_default()), is_key_removed: false };
    hooks.head_checked(&checked);
    // A trusted proxy shares its connections among callers, so its TLS server name is not that of the request's host.
    if !checked.origin.is_from_trusted_proxy() {
        connection.check_host(&checked.head)?;
    }
    if let Some(page) = ListenerPage::of(&checked.path.text, connection.listener, &snapshot.gateway.tokens) {
        return Ok(RoutingDecision::Page(page, Box::new(checked)));
    }

    let routing = checked.routing_request(connection.listener, &parts.method, &parts.headers);
    let mut found = None;
    // A preflight is sent with `OPTIONS` and names the method that it asks about.
    if let Some(method) = cors::preflight_method(parts) {
        let candidate = hooks.find_route(snapshot.routing_table(), &RoutingRequest { method: &method, ..routing });
        if let Some((route, cors)) = candidate.and_then(|route| Some((route, route.cors.as_ref()?))) {
            hooks.route_found(snapshot.live_route(route));
            limits::check_network(&route.networks, checked.origin.client_ip)?;
            return Ok(RoutingDecision::Preflight { cors, method });
        }
        found = candidate.filter(|route| cors::forwards_preflight(route, snapshot.routing_table(), &routing));
    }
    let Some(route) = found.or_else(|| hooks.find_route(snapshot.routing_table(), &routing)) else {
        let (status, location) = if routing.explicit_listener_only {
            redirect::to_https(connection.listener, &checked)?
        } else {
            return Err(Rejection::NoRoute);
        };
        return Ok(RoutingDecision::RedirectToHttps { status, location });
    };
    let mut live = snapshot.live_route(route);
    hooks.route_found(live);
    if let Some(versions) = &route.versions {
        let asked = VersionRequest { path: &checked.path.text, query: &checked.query, headers: &parts.headers };
        let index = api_version::choose_version(versions, asked).map_err(|why| Rejection::Version(Box::new(why)))?;
        live = &live.versions[index];
        hooks.route_found(live);
        let version = &versions.api.versions[index];
        if version.has_ended(hooks.wall_time()) {
            return Err(Rejection::VersionEnded);
        }
    }
    let route = &live.route;
    if checked.head.was_forwarded() && live.loop_marks.are_in(&parts.headers, &connection.listener.name) {
        return Err(Rejection::Loop);
    }
    if checked.path.double_slash && route.double_slash && matches!(live.action, LiveAction::Forward(_)) {
        let path = request_target::normalise_keeping_slashes(uri.path())?;
        // The endpoint receives the path that was matched, so the route has to match it in both forms.
        if snapshot
            .routing_table()
            .find(&RoutingRequest { path: path.match_text(), ..routing }, &mut ())
            .is_some_and(|other| other.index == route.index)
        {
            checked.path = path;
            hooks.head_checked(&checked);
        }
    }
    checked.check_path_rules(route)?;
    limits::check_network(&route.networks, checked.origin.client_ip)?;
    let identification = identify::identify(live, parts, &checked, hooks);
    let is_key = |value: &[u8]| {
        contains_api_key(value) || !matches!(hooks.authenticate_key(value), Err(RefusedApiKey { reason: KeyRefusal::Unknown, .. }))
    };
    if !checked.query.is_empty()
        && let Some(query) = identify::query_without_credentials(&checked.query, live, is_key)
    {
        checked.query = query.into();
        checked.is_key_removed = true;
    }
    let matched = MatchedRequest { checked, live_route: live };
    match identification {
        Identification::Decided(identified) => decide_identified(matched, identified, parts, uri, declared_length, hooks),
        Identification::Pending(pending) => {
            // A caller that is beyond a limit already causes no work elsewhere.
            let keys = matched.checked.key_inputs(&parts.headers, route, None);
            let peek = |checks: &[LimitCheck<'_>]| hooks.peek_limits(checks);
            limits::check_limits(live, &keys, false, peek).inspect_err(|why| hooks.limit_refused(why, &keys))?;
            Ok(RoutingDecision::AwaitsIdentity(Box::new(matched), pending))
        }
    }
}

/// The second part of [`decide`], once it is known who calls: takes from the limits, and resolves the route's action.
fn decide_identified<'a>(
    matched: MatchedRequest<'a>,
    identified: Result<Option<Arc<Identity>>, Rejection>,
    parts: &Parts,
    uri: &'a Uri,
    declared_length: Option<u64>,
    hooks: &mut impl RoutingHooks,
) -> Result<RoutingDecision<'a>, Rejection> {
    let MatchedRequest { checked, live_route: live } = matched;
    let route = &live.route;
    let keys = checked.key_inputs(&parts.headers, route, identified.as_ref().ok().and_then(Option::as_deref));
    // A request without a valid credential uses up the limits that do not count by client or key, so guessing keys is limited, too.
    let take = |checks: &[LimitCheck<'_>]| hooks.take_from_limits(checks);
    let limit_result = limits::check_limits(live, &keys, identified.is_ok(), take).inspect_err(|why| hooks.limit_refused(why, &keys))?;
    let identity = match &identified {
        Ok(identity) => identity.clone(),
        Err(why) if limit_result.is_undecided() => return Ok(RoutingDecision::Unidentified { limit_result, why: why.clone() }),
        Err(why) => return Err(why.clone()),
    };

    let action = match &live.action {
        LiveAction::Respond(respond) => ResolvedAction::Respond(respond),
        LiveAction::Redirect(redirect) => ResolvedAction::Redirect(redirect, redirect::location(redirect, route, &checked)?),
        LiveAction::Forward(to) => {
            let service = to.choose_service(keys.split_number(to.sticky.as_ref(), || hooks.random_u64()));
            let affinity = keys.affinity(&service.service.balance);
            transform::check_upgrade(&checked, &parts.method, route)?;
            let template = TemplateContext { route, checked: &checked, identity: identity.as_deref(), request_id: hooks.request_id() };
            let mut path = transform::upstream_path(&template, uri)?;
            if transform::wants_raw_query(service, route, &checked)
                && let Some(sent) = uri.query()
            {
                path = request_target::with_raw_query(path, sent).map_err(|_| Rejection::BadTarget("the query is no query"))?;
            }
            if let Err(too_large) = transform::check_declared_length(route, declared_length)
                && !grpc_call::is_exempt_from_max_body(route, service, parts, &path)
            {
                return Err(too_large);
            }
            ResolvedAction::Forward(ForwardTarget { service, affinity, path })
        }
    };
    Ok(RoutingDecision::Routed(RoutedRequest { checked, live_route: live, identity, limit_result, action }))
}

/// A request whose route is known.
pub(crate) struct MatchedRequest<'a> {
    pub(crate) checked: CheckedRequest<'a>,
    pub(crate) live_route: &'a LiveRoute,
}

/// What [`decide`] needs from outside and reports on its way. Requests act on it; `explain` only records it.
pub(crate) trait RoutingHooks {
    /// The head has been checked. Called again if the path changes to the form with repeated slashes.
    fn head_checked(&mut self, checked: &CheckedRequest<'_>);

    fn find_route<'t>(&mut self, table: &'t RoutingTable, ask: &RoutingRequest<'_>) -> Option<&'t Arc<Route>>;

    fn route_found(&mut self, live: &Arc<LiveRoute>);

    fn wall_time(&self) -> SystemTime;

    /// Verifies an API key.
    fn authenticate_key(&self, shown: &[u8]) -> Result<Arc<ApiKey>, RefusedApiKey>;

    /// Whether a password for a name may be looked at, or how long the caller has to wait because of wrong ones.
    fn check_login(&self, login: &LoginAttempt) -> Result<(), Duration>;

    /// The password was found to be right or wrong, from memory.
    fn login_checked(&self, _login: &LoginAttempt, _is_right: bool) {}

    /// The caller has shown a credential of this identity. `is_refused` if the credential was revoked, has expired or is disabled.
    fn caller_identified(&mut self, identity: &Arc<Identity>, is_refused: bool);

    /// How long the region that has been silent for longest has been so. Keys may have been revoked there.
    fn region_silence(&self) -> Duration;

    /// The result of one authentication provider.
    fn provider_tried(&mut self, _provider: &LiveProvider, _result: &'static str, _why: Option<&CredentialRefusal>) {}

    /// A provider has accepted the caller.
    fn provider_accepted(&mut self, provider: &LiveProvider) {
        self.provider_tried(provider, identify::GRANTED, None);
    }

    /// A provider cannot decide from memory. `why` is the reason why a token is not accepted with the keys at hand.
    fn provider_waits(&mut self, _provider: &LiveProvider, _why: Option<&TokenRefusal>) {}

    /// Takes a request from its limits. `None` where another node or a store has to decide.
    fn take_from_limits(&mut self, takes: &[LimitCheck<'_>]) -> Option<Decision>;

    /// What these limits would decide now. `None` where another node or a store has to decide.
    fn peek_limits(&self, checks: &[LimitCheck<'_>]) -> Option<Decision>;

    /// A limit has refused the request, which has these values for the limit's key.
    fn limit_refused(&mut self, _why: &Rejection, _keys: &KeyInputs<'_>) {}

    fn random_u64(&mut self) -> u64;

    fn request_id(&self) -> &RequestId;
}

/// What becomes of a request that is not rejected.
#[expect(clippy::large_enum_variant, reason = "nearly every request is routed, and needs no allocation for it")]
pub(crate) enum RoutingDecision<'a> {
    /// The listener answers the request itself.
    Page(ListenerPage, Box<CheckedRequest<'a>>),
    Routed(RoutedRequest<'a>),
    /// A CORS preflight for this method.
    Preflight {
        cors: &'a CorsPolicy,
        method: Method,
    },
    /// A request over http on a listener that redirects to https.
    RedirectToHttps {
        status: u16,
        location: HeaderValue,
    },
    /// An issuer's keys, a slow hash or a service is needed to know who calls. [`decide_identified`] has the rest.
    AwaitsIdentity(Box<MatchedRequest<'a>>, PendingIdentity),
    /// The caller has no valid credential, and a limit that counts the request is decided by another node or a store.
    Unidentified {
        limit_result: LimitResult<'a>,
        why: Rejection,
    },
}

impl RoutingDecision<'_> {
    fn needs_body(&self) -> bool {
        match self {
            Self::Routed(routed) => matches!(routed.action, ResolvedAction::Forward(_)),
            Self::Page(page, _) => page.needs_body(),
            _ => false,
        }
    }
}

pub(crate) struct RoutedRequest<'a> {
    pub(crate) checked: CheckedRequest<'a>,
    pub(crate) live_route: &'a LiveRoute,
    /// `None` where the route asks for no credential, or only observes them.
    pub(crate) identity: Option<Arc<Identity>>,
    pub(crate) limit_result: LimitResult<'a>,
    pub(crate) action: ResolvedAction<'a>,
}

/// The action of the route, with what it needs resolved.
pub(crate) enum ResolvedAction<'a> {
    Respond(&'a DirectResponse),
    Redirect(&'a RedirectAction, HeaderValue),
    Forward(ForwardTarget<'a>),
}

pub(crate) struct ForwardTarget<'a> {
    pub(crate) service: &'a Arc<LiveService>,
    /// The hash by which a hashing balancer chooses an endpoint.
    pub(crate) affinity: Option<u64>,
    /// The path and query that the endpoint receives.
    pub(crate) path: PathAndQuery,
}
