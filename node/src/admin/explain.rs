//! Explains what would happen to a request, and why.
//!
//! `decide`, the function that decides real requests, also decides the explained one, on the same snapshot and the same limiter. Only the
//! hooks differ: those of a real request take tokens from limits, and `ExplainHooks` take none, look at all routes instead of stopping
//! at the first, and record each step. So an explanation always agrees with what is served, and changes nothing.
//!
//! It does not contain what only an endpoint knows: whether it can be reached, and what it would respond.

mod request;
mod text;

pub use request::{ExplainRequest, HeaderValues};

use crate::{
    live::{
        auth::LoginAttempt,
        listeners::ListenerSettings,
        snapshot::{LiveAction, LiveProvider, LiveRoute, Snapshot},
    },
    node::Node,
    protocol::field_values::seconds_rounded_up,
    request::{
        CredentialRefusal, ForwardTarget, KeyInputs as Counted, Rejection, ResolvedAction, RoutedRequest, RoutingDecision, RoutingHooks,
        connection::ConnectionInfo,
        decide,
        limits::key_text::{key_part_name, key_part_value},
    },
    telemetry::request_id::RequestId,
};
use actors::{
    api_keys::{ApiKey, ApiKeyRegistry, RefusedApiKey},
    identity::Identity,
    limiter::{Decision, LimitCheck, LimitVerdict, Limiter},
    login_throttle::LoginThrottle,
    service::{EndpointReport, EndpointVerdict as HealthVerdict, TriedEndpoints, VerdictReason},
    token_verifier::TokenRefusal,
};
use cluster::World;
use config::{
    KeyPart, LimitBackend, LimitMode, LimitName, MissingKeyPolicy, Route, RouteAlternative, RouteMismatch, RoutingRequest, RoutingTable,
};
use http::{HeaderValue, request::Parts};
use request::ParsedExplainRequest;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// Most routes of each kind that are listed although they do not handle the request, best first.
const OTHERS_MAX: usize = 20;

/// What would happen to a request, and why.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Explanation {
    pub verdict: ExplainVerdict,
    /// `None` if the head was refused before it could be parsed.
    pub understood: Option<NormalizedRequest>,
    pub listener: String,
    pub route: Option<MatchedRoute>,
    /// The result of each provider that was asked to authenticate the caller.
    #[serde(default)]
    pub auth: Vec<AuthAttempt>,
    pub others: Vec<OtherRoute>,
    /// Number of other routes that are not listed.
    pub others_left_out: usize,
    pub limits: Vec<ExplainedLimit>,
    pub service: Option<ChosenService>,
    /// Revision of the configuration.
    pub config: String,
    pub node: String,
    pub elapsed_us: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ExplainVerdict {
    Forward,
    Respond {
        status: u16,
    },
    Redirect {
        status: u16,
        location: String,
    },
    /// The listener would respond with one of the pages in its `serve`.
    Health,
    /// An external service or a slow check of the credential decides.
    AwaitsIdentity,
    Reject {
        status: u16,
        code: String,
        detail: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        retry_after_s: Option<u64>,
    },
}

/// The normalized request, on which all decisions are based.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NormalizedRequest {
    pub client_ip: IpAddr,
    pub scheme: String,
    pub host: String,
    pub path: String,
}

/// The route that handles the request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MatchedRoute {
    pub id: String,
    pub place: String,
    #[serde(rename = "match")]
    pub matcher: String,
    pub captures: BTreeMap<String, String>,
}

/// A route that does not handle the request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OtherRoute {
    pub id: String,
    pub place: String,
    #[serde(rename = "match")]
    pub matcher: String,
    pub how: OtherRouteReason,
    pub reason: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OtherRouteReason {
    /// It matches as well, but another route takes precedence.
    Over,
    /// Its host and path match, but another condition does not.
    Not,
}

/// The result of one authentication provider.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuthAttempt {
    pub provider: String,
    /// One of the results of `shoal_auth_decisions_total`.
    pub result: String,
    /// Name of the client, and id of its key.
    pub client: Option<String>,
    pub key: Option<String>,
    /// What is wrong with the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A limit of the route. Explaining takes nothing from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExplainedLimit {
    pub name: String,
    pub answer: ExplainedLimitResult,
    pub rate: String,
    pub burst: u64,
    /// The parts of the key that requests are counted by; `None` for a part that the request does not have.
    pub key: Vec<(String, Option<String>)>,
    /// Whole tokens that are left; `None` if the limit was not checked.
    pub remaining: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
    /// Whose counts these are.
    pub basis: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExplainedLimitResult {
    Grant,
    Refusal,
    /// It would refuse the request if it were not in shadow mode.
    ShadowRefusal,
    /// It applies to clients with another plan.
    Others,
    /// The request lacks a part of the key, and the limit ignores such requests.
    Skipped,
    /// The request lacks a part of the key, and the limit refuses such requests.
    Missing,
    /// The request was refused before this limit was checked.
    NotAsked,
}

/// The service that the request would be sent to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChosenService {
    pub name: String,
    pub by: ServiceChoiceReason,
    /// The services of the route's split, with their weights.
    pub split: Vec<(String, u64)>,
    pub balance: String,
    /// The endpoint that would get the request at this moment.
    pub endpoint: Option<String>,
    pub endpoints: usize,
    /// Endpoints that would get no requests.
    pub left_out: Vec<ExcludedEndpoint>,
    /// Whether health is ignored because too few endpoints are healthy, at least in one level of distance.
    pub panic: bool,
    /// Path and query as the endpoint gets them.
    pub path: String,
    /// The method of gRPC that a request with JSON calls, or why it calls none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<String>,
}

/// An endpoint that gets no requests while there are others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExcludedEndpoint {
    pub endpoint: String,
    /// As `shoal upstreams` shows it.
    pub verdict: String,
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tried_in_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceChoiceReason {
    /// It is the only one.
    Only,
    /// The route is sticky, and the caller belongs to this service.
    Sticky,
    /// Chosen at random.
    Chance,
}

/// Explains a request that is given as JSON. An error says why the JSON is invalid.
pub(crate) fn explain_json(node: &Node, request: Value) -> Result<Value, String> {
    let request: ExplainRequest = serde_json::from_value(request).map_err(|error| error.to_string())?;
    let explanation = explain(node, &request)?;
    serde_json::to_value(explanation).map_err(|error| error.to_string())
}

/// Explains a request on a running node.
pub(crate) fn explain(node: &Node, request: &ExplainRequest) -> Result<Explanation, String> {
    let mut listeners = Vec::<ListenerPorts>::new();
    let bound: Vec<_> = node.listeners.lock().values().map(|serves| serves.borrow().clone()).collect();
    for live in bound {
        match listeners.iter_mut().find(|listener| listener.settings.listener.name == live.name) {
            Some(listener) => listener.ports.push(live.address.port()),
            None => listeners.push(ListenerPorts { settings: live.settings.load_full(), ports: vec![live.address.port()] }),
        }
    }
    let snapshot = node.snapshot.load_full();
    let context = ExplainContext {
        world: &*node.world,
        snapshot: &snapshot,
        limiter: &node.limiter,
        keys: &node.records.keys,
        login_throttle: &node.logins.throttle,
        region_silence: node.requests.region_silence(),
        listeners,
    };
    context.explain(request)
}

/// The parts of a node that an explanation needs.
pub(crate) struct ExplainContext<'a> {
    pub(crate) world: &'a dyn World,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) limiter: &'a Limiter,
    pub(crate) keys: &'a ApiKeyRegistry,
    pub(crate) login_throttle: &'a LoginThrottle,
    /// How long a region has been unreachable.
    pub(crate) region_silence: Duration,
    pub(crate) listeners: Vec<ListenerPorts>,
}

/// A listener and the ports that it is bound to.
pub(crate) struct ListenerPorts {
    pub(crate) settings: Arc<ListenerSettings>,
    pub(crate) ports: Vec<u16>,
}

impl ExplainContext<'_> {
    pub(crate) fn explain(&self, request: &ExplainRequest) -> Result<Explanation, String> {
        let mut parsed = request.parse()?;
        let settings = &self.select_listener(request, &parsed)?.settings;
        let connection = ConnectionInfo {
            listener: &settings.listener,
            facts: parsed.connection_facts(settings.tls.is_some()),
            tls: settings.tls.as_deref().map(|tls| (tls, parsed.server_name.as_deref())),
        };
        let began = self.world.now();
        let mut hooks =
            ExplainHooks { context: self, now: began, request_id: RequestId::new(UNIX_EPOCH, [0, 0]), trace: DecisionTrace::default() };
        let uri = parsed.parts.uri.clone();
        let decision = decide(&mut parsed.parts, &uri, parsed.declared, &connection, self.snapshot, &mut hooks);
        let elapsed = self.world.now().saturating_duration_since(began);
        let trace = hooks.trace;

        let service = match &decision {
            Ok(RoutingDecision::Routed(RoutedRequest { live_route: live, action: ResolvedAction::Forward(target), .. })) => {
                Some(self.chosen_service(live, target, &parsed.parts, &trace))
            }
            _ => None,
        };
        let missing = matches!(decision, Err(Rejection::LimitKey));
        let limits = trace.route.as_ref().map(|live| self.limits(live, &parsed.parts, &trace, missing)).unwrap_or_default();
        Ok(Explanation {
            verdict: verdict(decision),
            listener: settings.listener.name.to_string(),
            route: trace.route.as_ref().map(|live| matched_route(&live.route, trace.path())),
            auth: trace.proofs,
            others: trace.others,
            others_left_out: trace.left_out,
            understood: trace.understood,
            limits,
            service,
            config: self.snapshot.gateway.revision.to_string(),
            node: self.snapshot.gateway.node.name.to_string(),
            elapsed_us: u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX),
        })
    }

    /// Returns the listener that is named, or else the one with the port of the URL, or else the first one with its scheme.
    fn select_listener(&self, request: &ExplainRequest, parsed: &ParsedExplainRequest) -> Result<&ListenerPorts, String> {
        let first = self.listeners.first().ok_or("there is no listener")?;
        if let Some(name) = &request.listener {
            let names = || self.listeners.iter().map(|listener| listener.settings.listener.name.as_str()).collect::<Vec<_>>().join(", ");
            let named = self.listeners.iter().find(|listener| listener.settings.listener.name.as_str() == name);
            return named.ok_or_else(|| format!("there is no listener `{name}`, only {}", names()));
        }
        let speaks = |listener: &&ListenerPorts| parsed.tls.is_none_or(|tls| tls == listener.settings.tls.is_some());
        let by_port = self.listeners.iter().filter(speaks).find(|listener| parsed.port.is_some_and(|port| listener.ports.contains(&port)));
        Ok(by_port.or_else(|| self.listeners.iter().find(speaks)).unwrap_or(first))
    }

    fn chosen_service(&self, live: &LiveRoute, target: &ForwardTarget<'_>, parts: &Parts, trace: &DecisionTrace) -> ChosenService {
        let service = &target.service.service;
        let mut before = 0;
        let mut split = Vec::new();
        let mut by = ServiceChoiceReason::Only;
        if let LiveAction::Forward(to) = &live.action {
            for (upto, service) in &to.split {
                split.push((service.service.name.to_string(), upto - before));
                before = *upto;
            }
            if split.len() > 1 {
                let sticks = to.sticky.as_ref().and_then(|sticky| trace.keys(parts, &live.route)?.hash_part(sticky));
                by = if sticks.is_some() { ServiceChoiceReason::Sticky } else { ServiceChoiceReason::Chance };
            }
        }
        let now = self.world.now();
        let endpoints = target.service.endpoints.load();
        let picked = endpoints.balancer.peek(self.world.random_u64(), now, target.affinity, TriedEndpoints::default());
        let reports = target.service.state.report(now).endpoints.into_iter();
        ChosenService {
            name: service.name.to_string(),
            by,
            split,
            balance: balance(&service.balance).to_string(),
            endpoint: picked.map(|index| endpoints.located[index].name()),
            endpoints: endpoints.located.len(),
            left_out: reports.filter_map(ExcludedEndpoint::of).take(OTHERS_MAX).collect(),
            panic: endpoints.balancer.shares().any_panicking(),
            path: target.path.to_string(),
            calls: target.service.methods.as_ref().and_then(|methods| methods.explain_call(&parts.method, &parts.headers, &target.path)),
        }
    }

    fn limits(&self, live: &LiveRoute, parts: &Parts, trace: &DecisionTrace, missing: bool) -> Vec<ExplainedLimit> {
        let Some(keys) = trace.keys(parts, &live.route) else { return Vec::new() };
        let redact = &self.snapshot.gateway.telemetry.access_log.redact;
        let one = |limit: &Arc<config::Limit>| {
            let key: Vec<_> = limit.key.iter().map(|part| (key_part_name(part), key_part_value(&keys, part, redact))).collect();
            let complete = key.iter().all(|(_, value)| value.is_some());
            let verdict = trace.verdicts.iter().find(|(name, _)| *name == limit.name).map(|(_, verdict)| verdict);
            let answer = match verdict {
                Some(verdict) if verdict.granted() => ExplainedLimitResult::Grant,
                Some(_) if limit.mode == LimitMode::Shadow => ExplainedLimitResult::ShadowRefusal,
                Some(_) => ExplainedLimitResult::Refusal,
                None if limit.plan.is_some() && keys.plan() != limit.plan => ExplainedLimitResult::Others,
                None if !complete && limit.missing == MissingKeyPolicy::Refuse && missing => ExplainedLimitResult::Missing,
                None if !complete && limit.missing == MissingKeyPolicy::Skip => ExplainedLimitResult::Skipped,
                None => ExplainedLimitResult::NotAsked,
            };
            let refusal = verdict.filter(|verdict| !verdict.granted());
            ExplainedLimit {
                name: limit.name.to_string(),
                answer,
                rate: limit.quota.map_or_else(|| limit.rate.to_string(), |quota| quota.to_string()),
                burst: limit.burst,
                key,
                remaining: verdict.map(LimitVerdict::remaining),
                retry_after_s: refusal.and_then(LimitVerdict::retry_after).map(seconds_rounded_up),
                basis: match (limit.backend, limit.strict) {
                    (LimitBackend::Redis, _) => "node, while Redis decides",
                    (_, Some(_)) => "node, while the owner of the key decides",
                    _ => "node",
                }
                .to_string(),
            }
        };
        live.route.limits.iter().map(one).collect()
    }
}

impl ExcludedEndpoint {
    fn of(report: EndpointReport) -> Option<Self> {
        if matches!(report.verdict, HealthVerdict::Healthy | HealthVerdict::HalfOpen) {
            return None;
        }
        let why = report.why.map_or("", VerdictReason::as_str);
        let error = if report.verdict == HealthVerdict::Unhealthy { &report.last_probe_error } else { &report.last_error };
        let error = error.as_ref().filter(|_| report.verdict != HealthVerdict::Draining).map(|error| format!(": {}", error.what));
        Some(Self {
            endpoint: report.endpoint.to_string(),
            verdict: report.verdict.as_str().to_string(),
            reason: format!("{why}{}", error.unwrap_or_default()),
            tried_in_ms: report.out_for.map(|wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
        })
    }
}

fn verdict(decision: Result<RoutingDecision<'_>, Rejection>) -> ExplainVerdict {
    match decision {
        Ok(RoutingDecision::Page(..)) => ExplainVerdict::Health,
        Ok(RoutingDecision::AwaitsIdentity(..)) => ExplainVerdict::AwaitsIdentity,
        Ok(RoutingDecision::Preflight { .. }) => ExplainVerdict::Respond { status: 204 },
        Ok(RoutingDecision::RedirectToHttps { status, location }) => ExplainVerdict::Redirect { status, location: header_text(&location) },
        Ok(RoutingDecision::Routed(routed)) => match routed.action {
            ResolvedAction::Forward(_) => ExplainVerdict::Forward,
            ResolvedAction::Respond(respond) => ExplainVerdict::Respond { status: respond.status },
            ResolvedAction::Redirect(redirect, location) => {
                ExplainVerdict::Redirect { status: redirect.status, location: header_text(&location) }
            }
        },
        Ok(RoutingDecision::Unidentified { why: rejection, .. }) | Err(rejection) => ExplainVerdict::Reject {
            status: rejection.status().as_u16(),
            code: rejection.code().to_string(),
            detail: rejection.detail().to_string(),
            retry_after_s: rejection.retry_after().map(seconds_rounded_up),
        },
    }
}

fn matched_route(route: &Route, path: &str) -> MatchedRoute {
    let captures = route.matcher.path.captures(path).map(|(name, value)| (name.to_string(), value.to_string()));
    MatchedRoute {
        id: route.id.to_string(),
        place: route.place.to_string(),
        matcher: route.matcher.match_text.to_string(),
        captures: captures.collect(),
    }
}

fn balance(balance: &config::BalancePolicy) -> &'static str {
    match balance {
        config::BalancePolicy::PeakEwma => "peak_ewma",
        config::BalancePolicy::RoundRobin => "round_robin",
        config::BalancePolicy::LeastRequests => "least_requests",
        config::BalancePolicy::Hash { .. } => "hash",
    }
}

fn header_text(value: &HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}

/// Hooks that record the steps of a decision and change nothing.
struct ExplainHooks<'a> {
    context: &'a ExplainContext<'a>,
    now: Instant,
    /// Zeros in place of a real request id.
    request_id: RequestId,
    trace: DecisionTrace,
}

/// The recorded steps of a decision.
#[derive(Default)]
struct DecisionTrace {
    understood: Option<NormalizedRequest>,
    others: Vec<OtherRoute>,
    left_out: usize,
    route: Option<Arc<LiveRoute>>,
    identity: Option<Arc<Identity>>,
    proofs: Vec<AuthAttempt>,
    verdicts: Vec<(LimitName, LimitVerdict)>,
}

impl DecisionTrace {
    fn path(&self) -> &str {
        self.understood.as_ref().map_or("", |understood| &understood.path)
    }

    /// Returns what keys of limits are built from, once the head was checked.
    fn keys<'a>(&'a self, parts: &'a Parts, route: &'a Route) -> Option<Counted<'a>> {
        let understood = self.understood.as_ref()?;
        let NormalizedRequest { client_ip, host, path, .. } = understood;
        Some(Counted {
            client_ip: *client_ip,
            headers: &parts.headers,
            host: host.as_bytes(),
            path,
            route,
            identity: self.identity.as_deref(),
        })
    }
}

impl RoutingHooks for ExplainHooks<'_> {
    fn head_checked(&mut self, checked: &crate::request::CheckedRequest<'_>) {
        self.trace.understood = Some(NormalizedRequest {
            client_ip: checked.origin.client_ip,
            scheme: checked.origin.scheme.as_str().to_string(),
            host: checked.head.host().to_string(),
            path: checked.path.text.to_string(),
        });
    }

    fn find_route<'t>(&mut self, table: &'t RoutingTable, request: &RoutingRequest<'_>) -> Option<&'t Arc<Route>> {
        let mut mismatches = RouteMismatches::default();
        let (winner, outranked) = table.find_with_alternatives(request, &mut mismatches);
        if winner.is_none() {
            table.report_near_misses(request, &mut mismatches);
        }
        self.trace.left_out = outranked.len().saturating_sub(OTHERS_MAX) + mismatches.0.len().saturating_sub(OTHERS_MAX);
        let over = outranked.iter().take(OTHERS_MAX).map(outranked_route);
        let not = mismatches
            .0
            .iter()
            .take(OTHERS_MAX)
            .map(|(route, why)| other(route, OtherRouteReason::Not, mismatch_text(route, *why, request)));
        self.trace.others = over.chain(not).collect();
        winner
    }

    fn route_found(&mut self, live: &Arc<LiveRoute>) {
        self.trace.route = Some(live.clone());
    }

    fn wall_time(&self) -> SystemTime {
        self.context.world.wall_time()
    }

    fn peek_limits(&self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        Some(self.context.limiter.peek(checks, self.now))
    }

    fn authenticate_key(&self, shown: &[u8]) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.context.keys.authenticate(shown, self.context.world.wall_time())
    }

    fn check_login(&self, login: &LoginAttempt) -> Result<(), Duration> {
        self.context.login_throttle.peek(&login.counted_name, login.from, self.now)
    }

    fn caller_identified(&mut self, identity: &Arc<Identity>, is_refused: bool) {
        if !is_refused {
            self.trace.identity = Some(identity.clone());
        }
    }

    fn region_silence(&self) -> Duration {
        self.context.region_silence
    }

    fn provider_waits(&mut self, provider: &LiveProvider, why: Option<&TokenRefusal>) {
        self.trace.proofs.push(AuthAttempt {
            provider: provider.provider.name.to_string(),
            result: "not_asked".to_string(),
            client: None,
            key: None,
            reason: why.map(ToString::to_string),
        });
    }

    fn provider_tried(&mut self, provider: &LiveProvider, result: &'static str, why: Option<&CredentialRefusal>) {
        let identity = self.trace.identity.as_ref();
        self.trace.proofs.push(AuthAttempt {
            provider: provider.provider.name.to_string(),
            result: result.to_string(),
            client: identity.map(|identity| identity.client.name.to_string()),
            key: identity.map(|identity| identity.credential.id().to_string()),
            reason: why.and_then(CredentialRefusal::operator_text),
        });
    }

    fn take_from_limits(&mut self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        let decision = self.context.limiter.peek(checks, self.now);
        let names = checks.iter().map(|check| check.policy.name().clone());
        self.trace.verdicts = names.zip(decision.verdicts().copied()).collect();
        Some(decision)
    }

    fn request_id(&self) -> &RequestId {
        &self.request_id
    }

    fn random_u64(&mut self) -> u64 {
        self.context.world.random_u64()
    }
}

#[derive(Default)]
struct RouteMismatches(Vec<(Arc<Route>, RouteMismatch)>);

impl config::MismatchObserver for RouteMismatches {
    fn on_mismatch(&mut self, route: &Arc<Route>, why: RouteMismatch) {
        self.0.push((route.clone(), why));
    }
}

fn outranked_route(candidate: &RouteAlternative) -> OtherRoute {
    other(&candidate.route, OtherRouteReason::Over, candidate.reason.to_string())
}

fn other(route: &Route, how: OtherRouteReason, reason: String) -> OtherRoute {
    OtherRoute { id: route.id.to_string(), place: route.place.to_string(), matcher: route.matcher.match_text.to_string(), how, reason }
}

fn mismatch_text(route: &Route, why: RouteMismatch, request: &RoutingRequest<'_>) -> String {
    let matcher = &route.matcher;
    match why {
        RouteMismatch::Host => format!("its host is not {}", if request.host.is_empty() { "left out" } else { request.host }),
        RouteMismatch::TrailingSlash if request.path.ends_with('/') => "its path does not end with a slash".to_string(),
        RouteMismatch::TrailingSlash => "its path ends with a slash".to_string(),
        RouteMismatch::Listener if request.explicit_listener_only => {
            format!("listener `{}` redirects all routes to https that do not name it", request.listener)
        }
        RouteMismatch::Listener => format!("it is not served on listener `{}`", request.listener),
        RouteMismatch::Https => "it redirects to https, and the caller came by it".to_string(),
        RouteMismatch::Method => format!("its method is not {}", request.method),
        RouteMismatch::Header(index) => format!("header `{}` does not match", matcher.headers[index].0),
        RouteMismatch::Query(index) => format!("query parameter `{}` does not match", matcher.query[index].0),
        RouteMismatch::PathRegex => "its path_regex does not match".to_string(),
    }
}

#[cfg(test)]
mod tests;
