//! Explains what would happen to a request, and why.
//!
//! `admit`, the stage that decides real requests, also decides the explained one, on the same
//! snapshot and the same limiter. Only the hooks differ: those of a real request take tokens from
//! limits, and `ExplainHooks` take none, look at all routes instead of stopping at the first, and
//! record each step. So an explanation always agrees with what is served, and changes nothing.
//!
//! An explanation does not say whether the endpoint can be reached, or how it would respond.

mod answer;
mod body;
mod decision;
mod expectations;
mod explanation;
mod head;
mod hooks;
mod request;
mod route_test;
mod text;

pub use body::{ExplainedBody, Violation};
pub use explanation::*;
pub use request::{ExplainRequest, HeaderValues};

use crate::node::Node;
use ::cache::ResponseCache;
use actors::{
    credentials::{api_keys::ApiKeyRegistry, login_throttle::LoginThrottle},
    limiter::{LimitVerdict, Limiter},
    service::{
        EndpointReport, EndpointVerdict as HealthVerdict, TriedEndpoints, VerdictReason,
        choice::Obstacle,
    },
};
use cluster::World;
use config::{LimitBackend, LimitMode, MissingKeyPolicy, Route};
use data_plane::request::{
    Admission, AdmittedRequest, Arrival, BodyProspect, EarlyAnswer, ForwardTarget, Rejection,
    ResolvedAction, SLOT_RETRY_AFTER, SkippedServices,
    features::cache::{self, CacheProspect},
    state::hints,
    values::limit_keys::key_text::{key_part_name, key_part_value},
    why_not_copied,
};
use decision::Decided;
use hooks::DecisionTrace;
use http::{HeaderMap, HeaderValue, request::Parts};
use live::{
    bans::Bans,
    listeners::ListenerSettings,
    snapshot::{LiveAction, LiveDestination, LiveRoute, Snapshot},
};
use outbound::upstream::Upstream;
use protocol::{
    field_values::seconds_rounded_up,
    request_target::{RawTarget, mask_parameters},
};
use request::ParsedExplainRequest;
use std::{sync::Arc, time::Duration};
use telemetry::request_id::RequestId;

/// The most entries in each list of alternatives that `shoal explain` shows: routes that match the
/// request but rank lower, routes that do not match it, and excluded endpoints. Routes are listed
/// best first.
const OTHERS_MAX: usize = 20;

/// Explains a request on a running node.
pub fn explain(node: &Node, request: &ExplainRequest) -> Result<Explanation, String> {
    let mut listeners = Vec::<ListenerPorts>::new();
    let bound: Vec<_> = node
        .listeners
        .lock()
        .values()
        .map(|serves| serves.borrow().clone())
        .collect();

    for live in bound {
        match listeners
            .iter_mut()
            .find(|listener| listener.settings.listener.name == live.name)
        {
            Some(listener) => listener.ports.push(live.address.port()),
            None => listeners.push(ListenerPorts {
                settings: live.settings.load_full(),
                ports: vec![live.address.port()],
            }),
        }
    }

    let snapshot = node.snapshot.load_full();
    let context = ExplainContext {
        world: &*node.world,
        snapshot: &snapshot,
        limiter: &node.limiter,
        cache: Some(&node.cache),
        bans: Some(&node.requests.bans),
        keys: &node.records.keys,
        login_throttle: &node.logins.throttle,
        region_silence: node.requests.region_silence(),
        listeners,
    };

    context.explain(request)
}

/// The parts of a node that `shoal explain` needs to tell how a request would be handled.
pub struct ExplainContext<'a> {
    pub world: &'a dyn World,
    pub snapshot: &'a Snapshot,
    pub limiter: &'a Limiter,
    /// The response cache. `None` where no node runs.
    pub cache: Option<&'a ResponseCache>,
    pub bans: Option<&'a Bans>,
    pub keys: &'a ApiKeyRegistry,
    pub login_throttle: &'a LoginThrottle,
    /// The longest time for which any region of the cluster has been unreachable from this node.
    /// Zero if all are reachable.
    pub region_silence: Duration,
    pub listeners: Vec<ListenerPorts>,
}

/// A listener and the ports that it is bound to. Its certificates need not be loaded.
#[derive(Clone)]
pub struct ListenerPorts {
    pub settings: Arc<ListenerSettings>,
    pub ports: Vec<u16>,
}

impl ListenerPorts {
    fn speaks_scheme_of(&self, request: &ParsedExplainRequest) -> bool {
        let has_tls = self.settings.listener.tls.is_some();
        request.tls.is_none_or(|tls| tls == has_tls)
    }
}

impl ExplainContext<'_> {
    pub fn explain(&self, request: &ExplainRequest) -> Result<Explanation, String> {
        let parsed = request.parse()?;
        let first = self.select_listener(request, &parsed)?;
        let explain_at = |listener| self.decide(listener, request, None, |it| self.describe(it));
        let explanation = explain_at(first)?;
        if explanation.route.is_some()
            || request.listener.is_some()
            || parsed.port.is_some_and(|port| first.ports.contains(&port))
        {
            return Ok(explanation);
        }

        // The port of a Gateway in a pod is not the one that callers use, so its listener is found
        // by its routes.
        let of_gateways = self.listeners.iter().filter(|it| {
            it.settings
                .listener
                .name
                .as_str()
                .starts_with(config::OBJECT_PREFIX)
        });
        let fitting = of_gateways.filter(|it| it.speaks_scheme_of(&parsed));

        Ok(fitting
            .filter_map(|it| explain_at(it).ok())
            .find(|it| it.route.is_some())
            .unwrap_or(explanation))
    }

    fn describe(&self, decided: Decided<'_>) -> Explanation {
        let Decided {
            decision,
            mut trace,
            arrival,
            parts,
            sent,
            is_connection,
            request_id,
            prospect,
            began,
        } = decided;
        let listener = arrival.connection.listener;
        let elapsed = self.world.now().saturating_duration_since(began);
        let errors = match &decision {
            Some(Err(EarlyAnswer::Rejected(why))) => why.violations().to_vec(),
            _ => Vec::new(),
        };

        if let Some(Ok(admitted)) = &decision {
            trace
                .rules
                .extend(ExplainedRule::from_lookups(&admitted.live_route.route));

            let processors = admitted
                .live_route
                .route
                .processors()
                .iter()
                .filter_map(|name| self.snapshot.gateway.processor(name));
            trace
                .rules
                .extend(processors.map(|processor| ExplainedRule::from_processor(processor)));
        }

        let (mut service, mut head, mut hint) = (None, None, None);
        match &decision {
            Some(Ok(
                admitted @ AdmittedRequest {
                    live_route: live,
                    action: ResolvedAction::Forward(target),
                    ..
                },
            )) => {
                let (chosen, upstream) = self.chosen_service(live, target, parts, &trace);
                let endpoint = upstream.as_ref().map(|upstream| &upstream.target.authority);
                let inputs = self.head_inputs((arrival, sent), &trace, &request_id, &prospect);
                let inputs = head::HeadInputs { endpoint, ..inputs };
                if !is_connection {
                    head = Some(head::explain(admitted, target, parts, &inputs));
                    hint = upstream.and_then(|upstream| hints::for_call(sent, &upstream.target));
                }
                service = Some(chosen);
            }
            Some(Err(EarlyAnswer::Rejected(why))) => {
                hint = hints::from_rejection(
                    why,
                    trace.route.as_ref().map(|live| &*live.route),
                    listener,
                );
            }
            _ => {}
        }

        // Only a running node has the keys that a credential may need.
        let mut hint = hint.map(|hint| hint.text);
        if self.cache.is_none() && trace.has_only_unverified_credentials() {
            hint = Some("without a node, describe the caller with `--as CLIENT`".into());
        }

        let cache = decision
            .as_ref()
            .and_then(|decision| decision.as_ref().ok())
            .and_then(|admitted| {
                let prospect = cache::prospect(
                    admitted,
                    (parts, arrival),
                    cache::ExplainedCaller {
                        accepted: &trace.accepted,
                        tokens: &trace.tokens,
                        keys: self.keys,
                    },
                    self.cache,
                    self.region_silence,
                    began,
                );

                let route = &admitted.live_route.route;
                let method = route.request.method_for(&parts.method);
                let why_not = why_not_copied(admitted, &parts.headers, prospect.result);
                let own = trace.route.as_deref().unwrap_or(admitted.live_route);
                trace.rules.extend(
                    own.route
                        .mirrors()
                        .iter()
                        .map(|mirror| ExplainedRule::from_mirror(mirror, route, method, why_not)),
                );

                let skipped = parts
                    .extensions
                    .get::<SkippedServices>()
                    .map_or(&[][..], |skipped| &skipped.0);

                let fallbacks = own.fallbacks().enumerate();
                trace.rules.extend(fallbacks.map(|(at, it)| {
                    ExplainedRule::from_fallback(
                        &it.config,
                        route,
                        skipped.get(at).map(|(_, why)| *why),
                    )
                }));

                explained_cache(prospect, route)
            });

        let route = trace.route.as_ref().map(|live| &*live.route);
        let pages = route.map_or(self.snapshot.routing_table().default_errors(), |route| {
            route.errors.as_ref()
        });
        let answer = answer::explain(decision.as_ref(), route, pages.map(|pages| &**pages));

        let missing = matches!(
            decision,
            Some(Err(EarlyAnswer::Rejected(Rejection::LimitKey)))
        );
        let limits = trace
            .route
            .as_ref()
            .map(|live| self.limits(live, parts, &trace, missing))
            .unwrap_or_default();

        let is_shed = matches!(
            decision,
            Some(Err(EarlyAnswer::Rejected(Rejection::Overloaded { .. })))
        );
        let mut verdict = verdict(decision);

        // Callers are not told the names of services.
        if is_shed
            && let (ExplainVerdict::Reject { detail, .. }, Some(service)) =
                (&mut verdict, &trace.overloaded)
        {
            *detail = format!("service `{service}` is overloaded: {detail}");
        }

        Explanation {
            verdict,
            listener: listener.name.to_string(),
            route: trace
                .route
                .as_ref()
                .map(|live| matched_route(&live.route, trace.path())),
            auth: trace.proofs,
            rules: trace.rules,
            others: trace.others,
            others_left_out: trace.left_out,
            understood: trace.understood,
            limits,
            service,
            head,
            hint,
            cache,
            answer,
            body: trace
                .route
                .as_ref()
                .and_then(|live| ExplainedBody::new(&live.route, prospect, errors)),
            config: self.snapshot.gateway.revision.to_string(),
            node: self.snapshot.gateway.node.name.to_string(),
            elapsed_us: u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX),
            text: None,
        }
    }

    /// `sent` are the headers as the caller has sent them. The result names no endpoint.
    fn head_inputs<'i>(
        &'i self,
        (arrival, sent): (&'i Arrival<'i, 'i>, &'i HeaderMap),
        trace: &DecisionTrace,
        request_id: &'i RequestId,
        body: &'i BodyProspect,
    ) -> head::HeadInputs<'i> {
        head::HeadInputs {
            sent,
            snapshot: self.snapshot,
            listener: arrival.connection.listener,
            keys: self.keys,
            accepted_by: trace.accepted.last().map(|(index, _)| *index),
            request_id,
            endpoint: None,
            body,
        }
    }

    /// Returns the listener that is named, or else the one with the port of the URL, or else the
    /// first one with its scheme.
    fn select_listener(
        &self,
        request: &ExplainRequest,
        parsed: &ParsedExplainRequest,
    ) -> Result<&ListenerPorts, String> {
        let first = self
            .listeners
            .first()
            .ok_or("no listeners are configured")?;
        if let Some(name) = &request.listener {
            let names = || {
                self.listeners
                    .iter()
                    .map(|listener| listener.settings.listener.name.as_str())
                    .collect::<Vec<_>>()
                    .join(", ")
            };

            let named = self
                .listeners
                .iter()
                .filter(|listener| listener.settings.listener.name.as_str() == name)
                .min_by_key(|listener| !listener.speaks_scheme_of(parsed));
            return named.ok_or_else(|| {
                format!(
                    "listener `{name}` not found; available listeners: {}",
                    names()
                )
            });
        }

        let speaks = |listener: &&ListenerPorts| listener.speaks_scheme_of(parsed);

        // A tunnel may pass TLS through on a listener that has none itself.
        let table = self.snapshot.routing_table();
        let has_tunnels =
            |it: &ListenerPorts| table.tunnels_at(&it.settings.listener.name).is_some();
        let mut fitting = self
            .listeners
            .iter()
            .filter(|it| speaks(it) || has_tunnels(it));
        let by_port = fitting.find(|listener| {
            parsed
                .port
                .is_some_and(|port| listener.ports.contains(&port))
        });

        let is_taken_whole =
            |it: &ListenerPorts| table.find_tunnel(&it.settings.listener, "").is_some();
        let serves_http = |it: &&ListenerPorts| speaks(it) && !is_taken_whole(it);
        Ok(by_port
            .or_else(|| self.listeners.iter().find(serves_http))
            .unwrap_or(first))
    }

    /// Describes the service that would get the request, with the endpoint that would be picked.
    fn chosen_service(
        &self,
        live: &LiveRoute,
        target: &ForwardTarget<'_>,
        parts: &Parts,
        trace: &DecisionTrace,
    ) -> (ChosenService, Option<Arc<Upstream>>) {
        let service = &target.to.service.service;
        let mut before = 0;
        let mut split = Vec::new();
        let mut by = ServiceChoiceReason::Only;
        if let LiveAction::Forward(to) = &live.action {
            for LiveDestination { upto, service, .. } in &to.split {
                split.push((service.service.name.to_string(), upto - before));
                before = *upto;
            }

            if split.len() > 1 {
                let sticks = to
                    .sticky
                    .as_ref()
                    .and_then(|sticky| trace.keys(parts, &live.route)?.hash_part(sticky));

                let has_side =
                    data_plane::request::send::endpoint_cookie::side(to, &parts.headers).is_some();
                by = if has_side || sticks.is_some() {
                    ServiceChoiceReason::Sticky
                } else {
                    ServiceChoiceReason::Chance
                };
            }
        }

        let now = self.world.now();
        let endpoints = target.to.service.endpoints.load();
        let affinity = target.endpoint(live, &parts.headers, || {
            Some(self.cache?.secret.load().cookie_writer())
        });

        let method = live.route.request.method_for(&parts.method);
        let none = TriedEndpoints::default();
        let picked = endpoints.for_affinity(affinity, none, now, || {
            endpoints
                .balancer
                .peek(self.world.random_u64(), now, affinity.key(), none)
        });

        let reports = target.to.service.state.report(now).endpoints.into_iter();
        let chosen = ChosenService {
            name: service.name.to_string(),
            by,
            split,
            balance: service.balance.as_str().to_string(),
            endpoint: picked.map(|index| endpoints.located[index].name()),
            endpoints: endpoints.located.len(),
            left_out: reports
                .filter_map(ExcludedEndpoint::from_report)
                .take(OTHERS_MAX)
                .collect(),
            panic: endpoints.balancer.shares().any_panicking(),
            path: if live.route.is_tunnel() {
                "all bytes of the connection".into()
            } else {
                mask_parameters(
                    &sent_path(live, target, parts),
                    &live.route.request.query_masked,
                )
            },
            method: (*method != parts.method).then(|| method.to_string()),
            queue: data_plane::request::features::queueing::enqueue_settings(live, &parts.headers)
                .map(|enqueue| enqueue.queue.name.to_string()),
            buffers_upload: !parts.method.is_safe()
                && data_plane::request::prepare::uploads::is_buffered(
                    &live.route,
                    target,
                    &parts.headers,
                ),
            queue_status: live.route.enqueue.as_ref().map(|enqueue| enqueue.status),
            importance: trace
                .importance
                .map(|importance| importance.as_str().to_string()),
            calls: target
                .to
                .service
                .methods
                .as_ref()
                .and_then(|methods| methods.explain_call(method, &parts.headers, &target.path)),
        };

        (
            chosen,
            picked.map(|index| endpoints.upstreams[index].clone()),
        )
    }

    fn limits(
        &self,
        live: &LiveRoute,
        parts: &Parts,
        trace: &DecisionTrace,
        missing: bool,
    ) -> Vec<ExplainedLimit> {
        let Some(keys) = trace.keys(parts, &live.route) else {
            return Vec::new();
        };

        let redact = &self.snapshot.gateway.telemetry.access_log.redact;
        let one = |limit: &Arc<config::Limit>| {
            let key: Vec<_> = limit
                .key
                .iter()
                .map(|part| (key_part_name(part), key_part_value(&keys, part, redact)))
                .collect();
            let complete = key.iter().all(|(_, value)| value.is_some());
            let verdict = trace
                .verdicts
                .iter()
                .find(|(name, _)| *name == limit.name)
                .map(|(_, verdict)| verdict);

            let free = trace
                .slots
                .iter()
                .filter(|(name, _)| *name == limit.name)
                .map(|(_, usage)| u64::from(usage.free()))
                .min();

            let answer = match verdict
                .map(LimitVerdict::granted)
                .or(free.map(|free| free > 0))
            {
                Some(true) => ExplainedLimitResult::Grant,
                Some(_) if limit.mode == LimitMode::Shadow => ExplainedLimitResult::ShadowRefusal,
                Some(_) => ExplainedLimitResult::Refusal,
                None if limit.plan.is_some() && keys.limited_plan() != limit.plan
                    || trace.exempt.contains(&limit.name) =>
                {
                    ExplainedLimitResult::Others
                }
                None if !complete && limit.missing == MissingKeyPolicy::Refuse && missing => {
                    ExplainedLimitResult::Missing
                }
                None if !complete && limit.missing == MissingKeyPolicy::Skip => {
                    ExplainedLimitResult::Skipped
                }
                None => ExplainedLimitResult::NotAsked,
            };

            let refusal = verdict.filter(|verdict| !verdict.granted());
            ExplainedLimit {
                name: limit.name.to_string(),
                answer,
                rate: if limit.is_rate() {
                    limit.rate.to_string()
                } else {
                    limit.rate_text()
                },
                burst: limit.burst,
                key,
                remaining: verdict.map(LimitVerdict::remaining).or(free),
                retry_after_s: refusal
                    .and_then(LimitVerdict::retry_after)
                    .or((free == Some(0)).then_some(SLOT_RETRY_AFTER))
                    .map(seconds_rounded_up),
                basis: match (limit.backend, limit.strict) {
                    (LimitBackend::Redis, _) => "node (enforced by Redis)",
                    (_, Some(_)) => "node (enforced by the key's owner)",
                    _ => "node",
                }
                .to_string(),
            }
        };

        live.route.limits.iter().map(one).collect()
    }
}

impl ExplainedRule {
    /// `skipped` is why the service before the fallback is not asked.
    fn from_fallback(
        fallback: &config::Fallback,
        route: &Route,
        skipped: Option<Obstacle>,
    ) -> Self {
        let statuses = fallback
            .statuses
            .as_ref()
            .map_or("429, or 5xx to an idempotent request".into(), |all| {
                format!("one of {all:?}")
            });
        let (result, reason) = match skipped {
            Some(Obstacle::Paused) => (
                "in_use",
                "the preceding service is paused after responding with `Retry-After`".into(),
            ),
            Some(Obstacle::Drained) => (
                "in_use",
                "all endpoints of the preceding service are drained".into(),
            ),
            Some(Obstacle::Down) => (
                "in_use",
                "the preceding service has no healthy endpoints".into(),
            ),
            None if fallback.after_timeout => (
                "ready",
                format!(
                    "used if the preceding service is unreachable, times out, or responds with \
                     {statuses}"
                ),
            ),
            None => (
                "ready",
                format!("used if the preceding service is unreachable or responds with {statuses}"),
            ),
        };

        let (text, place) = (fallback.service.name.to_string(), route.place.to_string());
        Self {
            key: "fallback".into(),
            text,
            place,
            result: result.into(),
            reason: Some(reason),
        }
    }

    fn from_mirror(
        mirror: &config::Mirror,
        route: &Route,
        method: &http::Method,
        why_not: Option<&str>,
    ) -> Self {
        let (result, reason) = match (mirror.takes(method), why_not) {
            (true, Some(why)) => ("not_copied", why.to_string()),
            (true, None) => (
                "copied",
                format!(
                    "{} of matching requests are mirrored{}",
                    mirror.share,
                    if mirror.compare {
                        ", and their responses are compared"
                    } else {
                        ""
                    }
                ),
            ),
            (false, _) => (
                "not_copied",
                format!("only {} requests are mirrored", mirror.methods.join(", ")),
            ),
        };

        Self {
            key: "mirror".into(),
            text: mirror.service.to_string(),
            place: route.place.to_string(),
            result: result.into(),
            reason: Some(reason),
        }
    }

    /// Lists a route's lookups, which `explain` does not send, and the conditions that read them.
    fn from_lookups(route: &Route) -> impl Iterator<Item = Self> {
        let lookups = route.lookups().iter().map(|lookup| {
            let mut reason = format!("GET {} at service `{}`", lookup.path, lookup.service);
            if !lookup.needs.is_empty() {
                reason += &format!(", after {}", lookup.needs.join(" and "));
            }
            if lookup.cache.is_some() {
                reason += ", unless it is cached";
            }

            Self {
                key: "lookup".into(),
                text: lookup.name.to_string(),
                place: lookup.place.to_string(),
                result: "not_asked".into(),
                reason: Some(reason),
            }
        });

        let conditions = route.conditions().iter().filter(|it| it.reads_lookups());
        lookups.chain(conditions.map(|condition| Self {
            key: "require".into(),
            text: condition.to_string(),
            place: condition.place.to_string(),
            result: "not_asked".into(),
            reason: Some("may reject the request after the lookups".into()),
        }))
    }

    fn from_processor(config: &config::ProcessorConfig) -> Self {
        let may = if config.is_shadow() {
            "runs in shadow mode"
        } else {
            "may reject or modify the request"
        };

        let text = config.name.to_string();
        let place = config.place.to_string();
        Self {
            key: "process".into(),
            text,
            place,
            result: "not_asked".into(),
            reason: Some(format!("service `{}` {may}", config.service)),
        }
    }
}

impl ExcludedEndpoint {
    fn from_report(report: EndpointReport) -> Option<Self> {
        if matches!(
            report.verdict,
            HealthVerdict::Healthy | HealthVerdict::HalfOpen
        ) {
            return None;
        }

        let why = report.why.map_or("", VerdictReason::as_str);
        let error = match report.verdict {
            HealthVerdict::Unhealthy => report.last_probe_error.as_ref(),
            HealthVerdict::Draining => None,
            _ => report.last_error.as_ref(),
        };

        let error = error.map(|error| format!(": {}", error.what));
        Some(Self {
            endpoint: report.endpoint.to_string(),
            verdict: report.verdict.as_str().to_string(),
            reason: format!("{why}{}", error.unwrap_or_default()),
            tried_in_ms: report
                .out_for
                .map(|wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
        })
    }
}

/// Converts an admission decision to the verdict of an explanation. `None` stands for a request
/// that has to wait for a provider.
pub fn verdict(decision: Option<Admission<'_>>) -> ExplainVerdict {
    let Some(decision) = decision else {
        return ExplainVerdict::AwaitsIdentity;
    };

    match decision {
        Err(EarlyAnswer::Login(visit)) if visit.refusal.is_some() => ExplainVerdict::Redirect {
            status: 302,
            location: visit.issuer().into(),
        },
        Err(EarlyAnswer::Page(..) | EarlyAnswer::Login(_)) => ExplainVerdict::Health,
        Err(EarlyAnswer::Preflight { .. }) => ExplainVerdict::Respond { status: 204 },
        Err(EarlyAnswer::RedirectToHttps { status, location }) => ExplainVerdict::Redirect {
            status,
            location: header_text(&location),
        },
        Ok(admitted) => match admitted.action {
            ResolvedAction::Forward(_) => ExplainVerdict::Forward,
            ResolvedAction::Files => ExplainVerdict::Files,
            ResolvedAction::Account(_) => ExplainVerdict::Account,
            ResolvedAction::Respond(respond) => ExplainVerdict::Respond {
                status: respond.status,
            },
            ResolvedAction::Redirect(redirect, location) => ExplainVerdict::Redirect {
                status: redirect.status,
                location: header_text(&location),
            },
        },
        Err(EarlyAnswer::Rejected(rejection)) => ExplainVerdict::Reject {
            status: rejection.status().as_u16(),
            code: rejection.code().to_string(),
            detail: rejection.detail().to_string(),
            retry_after_s: rejection.retry_after().map(seconds_rounded_up),
        },
    }
}

/// Returns the path and query as the endpoint gets them.
fn sent_path(live: &LiveRoute, target: &ForwardTarget<'_>, parts: &Parts) -> String {
    let is_sent_raw = live.route.transparent && target.path.as_str() == parts.uri;
    let path = match parts.extensions.get::<RawTarget>() {
        Some(raw) if is_sent_raw => String::from_utf8_lossy(&raw.0),
        _ => target.path.as_str().into(),
    };

    target.to.service.service.path_below_base(&path).to_string()
}

fn explained_cache(prospect: CacheProspect, route: &Route) -> Option<ExplainedCache> {
    let CacheProspect {
        result,
        not_stored,
        needs_public,
        key,
        ttl,
        tags,
        purges,
    } = prospect;

    (result.is_some() || !purges.is_empty()).then(|| ExplainedCache {
        result: result.map(|result| result.as_str().to_string()),
        per: route.cache.as_ref().map(|policy| policy.per.to_string()),
        key: key.map(|key| format!("{key:032x}")),
        ttl_s: ttl,
        needs_public,
        not_stored: not_stored.map(|why| why.as_str().to_string()),
        reason: not_stored.map(|why| why.text().to_string()),
        tags,
        purges,
    })
}

fn matched_route(route: &Route, path: &str) -> MatchedRoute {
    let captures = route
        .matcher
        .path
        .captures(path)
        .map(|(name, value)| (name.to_string(), value.to_string()));
    MatchedRoute {
        id: route.id.to_string(),
        place: route.place.to_string(),
        matcher: route.matcher.match_text.to_string(),
        captures: captures.collect(),
    }
}

fn header_text(value: &HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}
