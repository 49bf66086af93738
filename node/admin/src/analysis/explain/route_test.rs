//! Runs the request of a `[[test]]`, and finds out what would become of it.

use super::{
    ExplainContext, ExplainRequest, ExplainVerdict, HeaderValues,
    decision::{Decided, Given},
    expectations::{self, Ending, Outcome, Sent, Unmet},
    head::{self, HeadInputs},
    header_text, sent_path, verdict,
};
use cache::directives::RequestDirectives;
use config::{
    ClientAuth, ConfigProblem, LimitMode, LimitName, Route, RouteTest, TestResult,
    problem::codes::TEST_FAILED,
};
use data_plane::request::{
    AdmittedRequest, EarlyAnswer, ForwardTarget, PredictedCall, Rejection, ResolvedAction,
    act::files, features::queueing::enqueue_settings, predict_grpc_call,
};
use http::{HeaderMap, Method, header};
use live::snapshot::LiveRoute;
use protocol::request_target::mask_parameters;
use std::{collections::BTreeMap, sync::Arc};

const UNVERIFIED: &str = "a test verifies no credential; describe the caller in `as`";

impl ExplainContext<'_> {
    /// Runs a test once for each service that a split may choose.
    pub fn run_test(&self, test: &RouteTest) -> TestResult {
        let request = request_of(test);
        let run = |chance: u64| {
            let listener = self.select_listener(&request, &request.parse()?)?;
            let answers = &test.answers;
            self.decide(listener, &request, Some(Given { answers, chance }), |it| {
                (it.trace.route.clone(), self.outcome(it, test))
            })
        };

        let (live, first) = match run(0) {
            Ok(first) => first,
            Err(why) => {
                let failure = Some(test.undecided(&why));
                return TestResult {
                    route: None,
                    failure,
                };
            }
        };

        let others = live.iter().flat_map(|live| chances_of_later_sides(live));
        let others = others.filter_map(|chance| Some(run(chance).ok()?.1));
        let mut outcomes = [first].into_iter().chain(others);
        let unmet = outcomes.find_map(|it| expectations::check(&test.expected, &it).err());

        let route = live.as_ref().map(|live| live.route.place.clone());
        let failure = unmet.map(|unmet| ConfigProblem {
            also: route.iter().cloned().collect(),
            ..problem(test, unmet)
        });

        TestResult { route, failure }
    }

    fn outcome(&self, mut decided: Decided<'_>, test: &RouteTest) -> Outcome {
        let ending = match self.obstacle(&decided, test) {
            Some(ending) => ending,
            None => match decided.decision.take() {
                Some(Ok(admitted)) => self.ending_of_admitted(admitted, &decided, test),
                Some(Err(EarlyAnswer::Rejected(Rejection::External(ref refusal))))
                    if let Some(to) = refusal.headers().get(header::LOCATION) =>
                {
                    ending_of(ExplainVerdict::Redirect {
                        status: refusal.status().as_u16(),
                        location: header_text(to),
                    })
                }
                decision => ending_of(verdict(decision)),
            },
        };

        let trace = &decided.trace;
        let verdicts = trace.verdicts.iter().map(|(name, _)| name);
        let counting: Vec<&LimitName> =
            verdicts.chain(trace.slots.iter().map(|it| &it.0)).collect();
        let limits = trace.route.iter().flat_map(|live| live.route.limits.iter());
        let mut limits: Vec<Arc<str>> = limits
            .filter(|it| it.mode == LimitMode::Enforce && counting.contains(&&it.name))
            .map(|limit| limit.name.as_str().into())
            .collect();
        limits.sort();

        let providers = self.snapshot.gateway.providers.iter();
        let credentials = providers.flat_map(|provider| provider.headers());
        let left_out =
            credentials.filter(|name| test.caller.is_some() && !decided.sent.contains_key(*name));

        let routes = trace.outer_routes.iter().chain(&trace.route);
        Outcome {
            routes: routes.map(|live| live.route.id.clone()).collect(),
            limits,
            left_out: left_out.cloned().collect(),
            ending,
        }
    }

    /// Returns the ending of a request that the steps would not get, or cannot judge.
    fn obstacle(&self, decided: &Decided<'_>, test: &RouteTest) -> Option<Ending> {
        let (trace, connection) = (&decided.trace, &decided.arrival.connection);
        let tls = connection.listener.tls.as_ref();
        let has_certificate = test.caller.iter().any(|it| it.certificate.is_some());
        if connection.facts.tls
            && tls.is_some_and(|tls| tls.client_auth == ClientAuth::Required)
            && !has_certificate
        {
            return Some(Ending::Unforwarded(
                "a failed handshake, for lack of a certificate",
            ));
        }

        let is_listener_unknown =
            self.snapshot.gateway.listeners.is_empty() && test.listener.is_none();
        let why = match &trace.unanswered {
            _ if is_listener_unknown && trace.has_route_at_other_listener => {
                "it depends on the listener; name it in `listener`, or pass a node's file with `-c`"
                    .into()
            }
            Some(asked) => format!("`answers` has nothing for {asked}"),
            None if trace.has_only_unverified_credentials() => UNVERIFIED.into(),
            None => return None,
        };
        Some(Ending::Undecided(why))
    }

    fn ending_of_admitted(
        &self,
        admitted: AdmittedRequest<'_>,
        decided: &Decided<'_>,
        test: &RouteTest,
    ) -> Ending {
        let route = &admitted.live_route.route;
        if let Some(why) = self.unanswered_processor(route, test) {
            return Ending::Undecided(why);
        }

        if let Some(why) = needs_state(admitted.live_route, decided.sent) {
            return Ending::Undecided(why.into());
        }

        let may_be_file = matches!(decided.parts.method, Method::GET | Method::HEAD)
            && files::wanted_file(&admitted).is_some();
        match &admitted.action {
            ResolvedAction::Forward(_) if may_be_file => {
                Ending::Undecided("a static file answers if it exists".into())
            }
            ResolvedAction::Forward(target) => self
                .forwarding(&admitted, target, decided)
                .unwrap_or_else(|why| ending_of(verdict(Some(Err(why.into()))))),
            ResolvedAction::Respond(_) if route.enqueue.is_some() => {
                Ending::Unforwarded("the status of a queued request")
            }
            _ => ending_of(verdict(Some(Ok(admitted)))),
        }
    }

    /// What a processor does cannot be told from a status, except that it lets a request pass.
    fn unanswered_processor(&self, route: &Route, test: &RouteTest) -> Option<String> {
        let gateway = &self.snapshot.gateway;
        let mut processors = route
            .processors()
            .iter()
            .filter_map(|it| gateway.processor(it));
        let passes = |name: &str| {
            test.answers
                .get(name)
                .is_some_and(|it| it.status.is_success())
        };

        let name = &processors
            .find(|it| !it.is_shadow() && !passes(&it.name))?
            .name;
        Some(format!(
            "processor `{name}` may refuse the request; write `answers.{name} = {{}}` to let it pass"
        ))
    }

    fn forwarding(
        &self,
        admitted: &AdmittedRequest<'_>,
        target: &ForwardTarget<'_>,
        decided: &Decided<'_>,
    ) -> Result<Ending, Rejection> {
        let (live, parts) = (admitted.live_route, decided.parts);
        let service = &target.to.service;
        let unknown = |why: &'static str| Sent {
            service: service.service.name.clone(),
            path: Err(why),
            headers: Err(why),
        };
        if decided.is_connection {
            return Ok(Ending::Forwarded(unknown(
                "a tunnel has no path or headers",
            )));
        }
        if let Some(enqueue) = enqueue_settings(live, &parts.headers) {
            let sent = unknown("the request is delivered from a queue");
            return Ok(Ending::Queued(enqueue.status, sent));
        }

        let body = decided.prospect.sent.as_ref().map_or(&[][..], |it| &it.0);
        match predict_grpc_call((live, target), parts, body, &self.snapshot.gateway.apis)? {
            PredictedCall::Unchanged => {}
            PredictedCall::Translated(path) => {
                return Ok(Ending::Forwarded(Sent {
                    path: Ok(path.to_string()),
                    ..unknown("the request becomes a gRPC call")
                }));
            }
            PredictedCall::Unknown => {
                let why = "a test cannot translate this request to gRPC";
                return Ok(Ending::Undecided(why.into()));
            }
        }

        let endpoints = service.endpoints.load();
        let request = (decided.arrival, decided.sent);
        let inputs = HeadInputs {
            endpoint: endpoints.upstreams.first().map(|it| &it.target.authority),
            ..self.head_inputs(
                request,
                &decided.trace,
                &decided.request_id,
                &decided.prospect,
            )
        };

        let path = sent_path(live, target, parts);
        let is_secret = mask_parameters(&path, &live.route.request.query_masked) != path;
        Ok(Ending::Forwarded(Sent {
            service: service.service.name.clone(),
            path: if is_secret {
                Err("the query has a secret")
            } else {
                Ok(path)
            },
            headers: Ok(head::endpoint_headers(
                admitted,
                target,
                parts.clone(),
                &inputs,
            )),
        }))
    }
}

fn problem(test: &RouteTest, unmet: Unmet) -> ConfigProblem {
    match unmet {
        Unmet::Undecided(why) => test.undecided(&why),
        Unmet::Failed(how) => {
            let help = format!("`shoal explain --client-ip {}` shows the steps", test.from);
            test.problem(TEST_FAILED, &format!("failed: {how}"), &help)
        }
    }
}

/// Says why the steps after admission may refuse a request, depending on what a node holds.
fn needs_state(live: &LiveRoute, headers: &HeaderMap) -> Option<&'static str> {
    if live.is_mcp && headers.contains_key("mcp-session-id") {
        Some("a test has no MCP sessions")
    } else if live.cache.is_some() && RequestDirectives::from_headers(headers).only_if_cached {
        Some("`only-if-cached` depends on what the cache holds")
    } else {
        None
    }
}

fn request_of(test: &RouteTest) -> ExplainRequest {
    let mut headers: BTreeMap<_, _> = (test.headers.iter())
        .map(|(name, values)| (name.clone(), HeaderValues::Many(values.clone())))
        .collect();
    if test.url.starts_with('/') {
        let localhost = HeaderValues::One("localhost".into());
        headers.entry("host".into()).or_insert(localhost);
    }

    ExplainRequest {
        method: test.method.clone(),
        url: test.url.clone(),
        headers,
        client_ip: Some(test.from),
        listener: test.listener.clone(),
        body: test.body.clone(),
        certificate: None,
        caller: test.caller.clone(),
    }
}

/// Returns a random number for each service of a split but the first that gets requests.
fn chances_of_later_sides(live: &LiveRoute) -> impl Iterator<Item = u64> {
    let sides = live.sides();
    let total = sides.last().map_or(1, |side| side.upto.max(1));
    let starts = sides.iter().map(|side| side.upto);
    starts
        .filter(move |start| (1..total).contains(start))
        .map(move |start| (u128::from(start) << 64).div_ceil(total.into()) as u64)
}

fn ending_of(verdict: ExplainVerdict) -> Ending {
    let answer = |status, about| Ending::Answered {
        status,
        about,
        location: None,
    };

    match verdict {
        ExplainVerdict::Respond { status } => answer(status, String::new()),
        ExplainVerdict::Reject {
            status,
            code,
            detail,
            ..
        } => answer(status, format!(" ({code}: {detail})")),
        ExplainVerdict::Redirect { status, location } => Ending::Answered {
            status,
            about: format!(" to {location}"),
            location: Some(location),
        },
        ExplainVerdict::Files => Ending::Unforwarded("a static file, if it exists"),
        ExplainVerdict::Account => Ending::Unforwarded("the caller's account page"),
        ExplainVerdict::Health => Ending::Unforwarded("a built-in page"),
        ExplainVerdict::AwaitsIdentity => Ending::Undecided(UNVERIFIED.into()),
        ExplainVerdict::Forward => unreachable!("a forwarded request has an ending of its own"),
    }
}
