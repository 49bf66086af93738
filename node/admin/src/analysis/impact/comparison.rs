//! Compares how a sampled request is handled under the served configuration and under a proposed
//! one (the draft), and reports what cannot be predicted.
//!
//! An unpredictable outcome is reported only if the draft changes what it depends on. It does not
//! make any error acceptable in the change's canary trial.

use super::{
    checks::{Checked, Schemas},
    replay::{Outcome, Replay, ReplaySteps, Replayer},
};
use actors::credentials::identity::{AccessDenial, Identity};
use api::impact_report::{ExampleRequest, FindingKind, JudgedRequest, NewStatuses};
use config::{AuthMethod, AuthProvider, Expression, Limit, LimitMode, Requirements, Route};
use data_plane::request::Rejection;
use http::header;
use std::{sync::Arc, time::Instant};
use telemetry::request_sample::SampledRequest;

const STRICTER: &str = "may fail a new or changed validation rule (values are not sampled)";
const LOOSER: &str = "currently rejected as invalid, but may pass the changed validation";

/// Why the effect of a new configuration on a sampled request cannot be predicted, and the statuses
/// that may result.
struct OpenQuestion(String, &'static [u16]);

/// One sampled request with its replays under the served configuration and under the proposed one.
struct Comparison<'a> {
    request: &'a SampledRequest,
    served: &'a Replayer<'a>,
    draft: &'a Replayer<'a>,
    before: &'a Replay,
    after: &'a Replay,
    schemas: &'a Schemas,
}

/// Replays a sampled request under the served and the draft configuration. `None` if its listener
/// is no longer served.
pub(super) fn compare(
    request: &SampledRequest,
    (served, draft): (&Replayer<'_>, &Replayer<'_>),
    schemas: &Schemas,
    now: Instant,
) -> Option<JudgedRequest> {
    let before = served.replay(request)?;
    let after = draft.replay(request);
    let mut judged = JudgedRequest {
        weight: request.weight.into(),
        age_s: now.saturating_duration_since(request.at).as_secs(),
        example: example(request, &before, after.as_ref()),
        ..JudgedRequest::default()
    };

    match &after {
        Some(after) => Comparison {
            request,
            served,
            draft,
            before: &before,
            after,
            schemas,
        }
        .fill_in(&mut judged),
        None => judged.findings.push((
            FindingKind::LosesRoute,
            format!(
                "listener `{}` does not exist in the draft",
                request.listener
            ),
        )),
    }

    Some(judged)
}

fn example(request: &SampledRequest, before: &Replay, after: Option<&Replay>) -> ExampleRequest {
    let identity = after
        .and_then(|after| after.steps.identity.as_ref())
        .or(before.steps.identity.as_ref())
        .or(request.identity());

    let shows_caller = |replay: &Replay| {
        replay
            .steps
            .route
            .as_ref()
            .is_some_and(|route| route.choosing_values().next().is_some())
    };

    let endpoint_paths = match (&before.outcome, after.map(|after| &after.outcome)) {
        // Viewers read this report, and may not see claims.
        _ if shows_caller(before) || after.is_some_and(shows_caller) => None,
        (Outcome::Forward { target: old, .. }, Some(Outcome::Forward { target: new, .. }))
            if old.path() != new.path() =>
        {
            Some((old.path().to_string(), new.path().to_string()))
        }
        _ => None,
    };

    ExampleRequest {
        method: request.method.to_string(),
        host: before.steps.host.clone(),
        path: before.steps.path.clone(),
        client: identity.map(|identity| identity.client.name.to_string()),
        route_before: route_id(&before.steps).map(String::from),
        route_after: after
            .and_then(|after| route_id(&after.steps))
            .map(String::from),
        endpoint_paths,
    }
}

fn route_id(steps: &ReplaySteps) -> Option<&str> {
    steps
        .route
        .as_ref()
        .map(|route| route.id_without_operation().as_str())
}

impl Comparison<'_> {
    fn fill_in(&self, judged: &mut JudgedRequest) {
        let before = self.before;
        let after = self.after;
        let route = route_id(&after.steps).unwrap_or_default().to_string();
        if let Some(why) = self.why_route_is_unknown() {
            judged.findings.push((FindingKind::NotJudged, why));
            judged.new_statuses.is_any = true;

            let others = after
                .steps
                .open_routes
                .iter()
                .map(|(other, _)| other.id.to_string())
                .filter(|other| *other != route);
            judged.routes = others
                .chain([route.clone()])
                .map(|route| (route, judged.new_statuses.clone()))
                .collect();
            return;
        }

        // A request that is refused today is not newly admitted just because its caller is taken as
        // accepted.
        let only_seems_admitted = is_refused(before)
            && !is_refused(after)
            && after.steps.is_caller_assumed
            && !self.has_same_auth();
        if !only_seems_admitted {
            judged.findings.extend(self.change());
            self.add_checks(judged);
        }

        for OpenQuestion(why, statuses) in self.open_questions() {
            judged.findings.push((FindingKind::NotJudged, why));
            judged.new_statuses.listed.extend(statuses);
        }

        let mut at_route: NewStatuses = judged.new_statuses.clone();
        let status = after.outcome.status();
        let is_new = status != before.outcome.status();
        for (statuses, is_new) in [
            (&mut judged.new_statuses, is_new),
            (
                &mut at_route,
                is_new || route_id(&before.steps) != route_id(&after.steps),
            ),
        ] {
            if is_new {
                statuses.listed.extend(status);
                statuses.foretold.extend(status);
            }
        }

        judged.routes.push((route, at_route));
    }

    /// Adds to `judged` how parameter and body validation treats the sampled request before and
    /// after the change. Refusals by schemas do not count as expected new statuses, so a canary
    /// trial still fails a change that makes many requests invalid.
    fn add_checks(&self, judged: &mut JudgedRequest) {
        let routes = self
            .before
            .steps
            .route
            .as_ref()
            .zip(self.after.steps.route.as_ref());
        let (None, Some(route)) = (
            routes.filter(|(old, new)| old.is_copy_of(new)),
            &self.after.steps.route,
        ) else {
            return;
        };

        let [before, after] =
            [self.before, self.after].map(|replay| self.schemas.check(self.request, replay));
        let was_invalid = !before.refusals.is_empty()
            || self.request.refused_in.get() == Some(&self.served.snapshot.gateway.revision);
        let unjudged = |rules: Vec<String>, what: &'static str| {
            rules.into_iter().map(move |rule| {
                (
                    FindingKind::NotJudged,
                    format!("{what} on route {}: {rule}", route.id),
                )
            })
        };

        let may_still_be_invalid =
            |before: &Checked| before.refusals.is_empty() && before.open_beyond(&after).is_empty();

        match (after.refusals.first(), was_invalid) {
            (Some(_), true) => judged.findings.clear(),
            (None, true) if is_refused(self.after) => {
                for (kind, _) in &mut judged.findings {
                    *kind = FindingKind::OtherRefusal;
                }
            }
            (None, true) if may_still_be_invalid(&before) => {}
            (None, true) if before.refusals.is_empty() => judged
                .findings
                .extend(unjudged(before.open_beyond(&after), LOOSER)),
            (None, true) => {
                let first = &before.refusals[0];
                judged.findings = vec![(
                    FindingKind::Admitted,
                    format!("currently {}, {}", first.status, first.reason),
                )];
            }
            (Some(first), false) if is_refused(self.before) => {
                judged.findings = vec![(
                    FindingKind::OtherRefusal,
                    format!(
                        "{} -> {}, {}",
                        outcome_text(self.before),
                        first.status,
                        first.reason
                    ),
                )];
            }
            (Some(_), false) if self.may_change_first(route) => {
                judged.findings.push((
                    FindingKind::NotJudged,
                    format!(
                        "may fail validation on route {}; the `Content-Type` or `Content-Encoding` \
                         is unknown because it is set by the route or redacted in the sample",
                        route.id
                    ),
                ));
            }
            (Some(_), false) => {
                judged.findings.clear();
                for refusal in after.refusals {
                    let detail = format!(
                        "{} on route {}, {}",
                        refusal.status, route.id, refusal.reason
                    );
                    judged.habits.push((detail.clone(), refusal.habit));
                    judged.findings.push((FindingKind::Refused, detail));
                }
            }
            (None, false) => judged
                .findings
                .extend(unjudged(after.open_beyond(&before), STRICTER)),
        }
    }

    /// Whether the route's request validation may see another `Content-Type` or `Content-Encoding`
    /// than the sampled request shows, because the header was redacted from the sample or the route
    /// sets it.
    fn may_change_first(&self, route: &Route) -> bool {
        let is_unknown = |name| {
            self.request.headers.hides(name)
                || route.request.headers.set.iter().any(|(set, _)| set == name)
        };

        [header::CONTENT_TYPE, header::CONTENT_ENCODING]
            .iter()
            .any(is_unknown)
    }

    fn why_route_is_unknown(&self) -> Option<String> {
        let before = &self.before.steps;
        let after = &self.after.steps;
        if before.path.is_empty() {
            return Some(
                "cannot replay the request: a required header is redacted in the sample".into(),
            );
        }

        if self.request.headers.hides(&header::HOST)
            && [self.served, self.draft]
                .iter()
                .any(|it| it.snapshot.routing_table().names_hosts())
        {
            return Some("routing depends on the host, which was redacted from the sample".into());
        }

        let is_same =
            |(old, new): (&(Arc<Route>, _), &(Arc<Route>, _))| old.0.eq_ignoring_place(&new.0);
        if before.open_routes.len() == after.open_routes.len()
            && before
                .open_routes
                .iter()
                .zip(&after.open_routes)
                .all(is_same)
        {
            return None;
        }

        let (route, hidden) = after.open_routes.first().or(before.open_routes.first())?;
        Some(format!(
            "route `{}` depends on {hidden}, whose value is not sampled",
            route.id
        ))
    }

    /// Returns the most important difference in how the two configurations treat the request.
    fn change(&self) -> Option<(FindingKind, String)> {
        let before = self.before;
        let after = self.after;
        let [old_route, new_route] =
            [before, after].map(|replay| route_id(&replay.steps).unwrap_or("(none)"));
        let both = || format!("{} -> {}", outcome_text(before), outcome_text(after));

        Some(match (&before.outcome, &after.outcome) {
            (Outcome::Refused(old), Outcome::Refused(new)) if old.code() == new.code() => {
                (old_route != new_route).then(|| {
                    (
                        FindingKind::OtherRoute,
                        format!("{old_route} -> {new_route}"),
                    )
                })?
            }
            (_, Outcome::Refused(Rejection::NoRoute)) => (
                FindingKind::LosesRoute,
                format!("404, currently route `{old_route}`"),
            ),
            (Outcome::Refused(_), Outcome::Refused(_)) => (FindingKind::OtherRefusal, both()),
            (_, Outcome::Refused(_)) => (FindingKind::Refused, outcome_text(after)),
            (Outcome::Refused(Rejection::NoRoute), _) => {
                (FindingKind::FindsRoute, outcome_text(after))
            }
            (Outcome::Refused(_), _) => (
                FindingKind::Admitted,
                format!("currently {}", outcome_text(before)),
            ),
            (Outcome::Forward { service: old, .. }, Outcome::Forward { service: new, .. })
                if old.name != new.name =>
            {
                (
                    FindingKind::OtherService,
                    format!("{} -> {}", old.name, new.name),
                )
            }
            (Outcome::Forward { target: old, .. }, Outcome::Forward { target: new, .. })
                if old != new =>
            {
                (
                    if old.path() == new.path() {
                        FindingKind::OtherQuery
                    } else {
                        FindingKind::OtherPath
                    },
                    format!("route `{new_route}`"),
                )
            }
            (
                Outcome::Answer {
                    location: Some(old),
                    ..
                },
                Outcome::Answer {
                    location: Some(new),
                    ..
                },
            ) if old != new => (
                FindingKind::OtherAnswer,
                format!("route `{new_route}` redirects to a different location"),
            ),
            _ if outcome_text(before) != outcome_text(after) => (FindingKind::OtherAnswer, both()),
            _ => (old_route != new_route).then(|| {
                (
                    FindingKind::OtherRoute,
                    format!("{old_route} -> {new_route}"),
                )
            })?,
        })
    }

    fn open_questions(&self) -> Vec<OpenQuestion> {
        let mut open: Vec<_> = self.caller_address().into_iter().collect();
        if let Some(route) = &self.after.steps.route {
            open.extend(
                [
                    self.caller(route),
                    self.cookie(route),
                    self.body(route),
                    self.operation(route),
                    self.underscored(route),
                ]
                .into_iter()
                .flatten(),
            );
            open.extend(self.conditions(route));
            open.extend(self.processors(route));
            open.extend(self.lookups(route));
            open.extend(self.limits(route));
        }

        open
    }

    /// Reports a sampled request's outcome as unpredictable if its client IP may differ under the
    /// proposed configuration. The sample keeps forwarded headers only as far as they were trusted.
    fn caller_address(&self) -> Option<OpenQuestion> {
        let [served, draft] = [self.served, self.draft].map(|replayer| replayer.snapshot);
        let hop = self
            .request
            .connection
            .proxied
            .unwrap_or(self.request.connection.peer);

        let old = &served.gateway.node;
        let new = &draft.gateway.node;
        let is_open = (old.trusted_proxies != new.trusted_proxies
            || old.client_ip_headers != new.client_ip_headers)
            && draft.is_trusted(hop);

        is_open.then(|| {
            OpenQuestion(
                "`trusted_proxies` changed, so the client IP may differ".into(),
                &[403, 429],
            )
        })
    }

    fn caller(&self, route: &Route) -> Option<OpenQuestion> {
        let before = &self.before.steps;
        let after = &self.after.steps;
        let is_external =
            |provider: &&Arc<AuthProvider>| matches!(provider.method, AuthMethod::External(_));

        if !after.is_caller_assumed {
            // The draft decides by itself what an unknown answer has decided, so it is not known
            // whom it newly admits.
            if !before.is_caller_assumed || is_refused(self.after) {
                return None;
            }

            let provider = before.open_providers.first()?;
            return Some(OpenQuestion(
                format!(
                    "the draft allows these requests, but provider `{}` may reject some of them \
                     under the current configuration",
                    provider.name
                ),
                &[],
            ));
        }

        let is_changed = !self.has_same_auth()
            && route
                .providers
                .iter()
                .any(|provider| provider.mode == LimitMode::Enforce);
        let statuses: &[u16] = if is_changed { &[401, 403] } else { &[] };
        if let Some(service) = after.open_providers.iter().find(is_external) {
            return Some(OpenQuestion(
                format!(
                    "external auth service `{}` was not queried; the requests are assumed to be \
                     allowed",
                    service.name
                ),
                statuses,
            ));
        }

        if after.open_providers.is_empty() {
            // Every provider has answered, so a session has to be renewed first.
            let why = format!(
                "route `{}` uses a claim that existing login sessions lack; the outcome is known \
                 only once they are refreshed",
                route.id
            );
            return (is_changed || !before.is_caller_assumed)
                .then_some(OpenQuestion(why, &[401, 403]));
        }

        if before.is_caller_assumed && !is_changed {
            return None;
        }

        let provider = after.open_providers.first()?;
        let why = if self
            .request
            .answers
            .iter()
            .any(|(asked, _)| self.draft.verifies_alike(provider, asked))
        {
            "had no verification result available"
        } else {
            "was added or changed"
        };

        Some(OpenQuestion(
            format!(
                "provider `{}` {why}, and credentials are not sampled",
                provider.name
            ),
            statuses,
        ))
    }

    /// Whether the served and the proposed configuration authenticate and authorise the sampled
    /// request alike, whatever its credential was.
    fn has_same_auth(&self) -> bool {
        let (Some(old), Some(new)) = (&self.before.steps.route, &self.after.steps.route) else {
            return false;
        };

        let is_same = |(before, after): (&Arc<AuthProvider>, &Arc<AuthProvider>)| {
            // An external service is told the route's id.
            let is_told_the_same =
                old.id == new.id || !matches!(after.method, AuthMethod::External(_));
            self.draft.verifies_alike(after, before)
                && before.mode == after.mode
                && is_told_the_same
        };

        (old.auth_rule, &old.access, old.providers.len())
            == (new.auth_rule, &new.access, new.providers.len())
            && old.providers.iter().zip(&new.providers).all(is_same)
    }

    /// Reports the outcome of a sampled request with a cookie as unpredictable if the route's CORS
    /// origins change. `cors` decides from which web pages a credential in a cookie counts, and the
    /// recorded authentication results are for the route that served the request.
    fn cookie(&self, route: &Route) -> Option<OpenQuestion> {
        let old = self
            .before
            .steps
            .route
            .as_ref()
            .and_then(|route| route.cors.as_deref());

        let is_open = old.map(|cors| &cors.origins)
            != route.cors.as_deref().map(|cors| &cors.origins)
            && route
                .providers
                .iter()
                .any(|provider| provider.cookie.is_some())
            && [header::ORIGIN, header::COOKIE]
                .iter()
                .all(|name| self.request.headers.contains(name));

        is_open.then(|| {
            OpenQuestion(
                format!(
                    "the `cors` change on route `{}` affects which origins can authenticate with \
                     a cookie",
                    route.id
                ),
                &[401],
            )
        })
    }

    fn operation(&self, route: &Route) -> Option<OpenQuestion> {
        fn listed(route: &Route) -> Option<&config::BodyOperations> {
            route
                .body_operations()
                .filter(|operations| !operations.routes.is_empty() && route.is_selected_by_body())
        }

        let old = self.before.steps.route.as_deref().and_then(listed);
        let why = || {
            format!(
                "`operations` of route `{}` changed and may reject these requests; the match \
                 depends on the request body, which is not sampled",
                route.id
            )
        };

        (old != listed(route) && !is_refused(self.after))
            .then(|| OpenQuestion(why(), &[400, 403, 404, 415]))
    }

    fn underscored(&self, route: &Route) -> Option<OpenQuestion> {
        let (Outcome::Forward { .. }, Outcome::Forward { .. }) =
            (&self.before.outcome, &self.after.outcome)
        else {
            return None;
        };

        let (before, after) = (
            &self.before.steps.underscored,
            &self.after.steps.underscored,
        );
        let dropped = before
            .iter()
            .find(|name| !after.contains(name))
            .map(|name| (name, "drops"));

        let (name, what) = dropped.or_else(|| {
            Some((
                after.iter().find(|name| !before.contains(name))?,
                "forwards",
            ))
        })?;

        Some(OpenQuestion(
            format!("route `{}` now {what} header `{name}`", route.id),
            &[],
        ))
    }

    fn body(&self, route: &Route) -> Option<OpenQuestion> {
        let Outcome::Forward { service, .. } = &self.after.outcome else {
            return None;
        };
        let (old_max, old_grpc) = match (&self.before.steps.route, &self.before.outcome) {
            (Some(old), Outcome::Forward { service, .. }) => (old.max_body, service.grpc.as_ref()),
            _ => (None, None),
        };

        if service.grpc.is_some() && service.grpc.as_ref() != old_grpc {
            let why = format!(
                "the new `grpc` settings of service `{}` may reject these requests; request \
                 bodies are not sampled",
                service.name
            );
            return Some(OpenQuestion(why, &[400, 404, 405, 413, 415]));
        }

        let is_lower = route
            .max_body
            .is_some_and(|max| old_max.is_none_or(|old| max.0 < old.0));
        let why = || {
            format!(
                "these requests may exceed the lower `max_body` of route `{}`; they had no \
                 `Content-Length`, so their size is unknown",
                route.id
            )
        };

        (is_lower && self.request.declared_length.is_none()).then(|| OpenQuestion(why(), &[413]))
    }

    /// Returns reasons why a sampled request's outcome is unpredictable: one for each `require`
    /// condition that is added or removed and reads a value that was not sampled.
    fn conditions(&self, route: &Route) -> Vec<OpenQuestion> {
        let before = &self.before.steps;
        let after = &self.after.steps;
        let old = before.route.as_deref().map_or(&[][..], Route::conditions);
        let only = |steps: &ReplaySteps,
                    own: &[Arc<Expression>],
                    other: &[Arc<Expression>],
                    what: &str,
                    statuses| {
            let open = steps
                .open_conditions
                .iter()
                .filter(|(condition, _)| own.contains(condition) && !other.contains(condition));

            let question = |(condition, input): &(_, _)| {
                OpenQuestion(
                    format!("{what} depends on {input}, which is not sampled: {condition}"),
                    statuses,
                )
            };

            open.map(question).collect::<Vec<_>>()
        };

        let mut open = only(
            after,
            route.conditions(),
            old,
            "a new condition",
            &[403][..],
        );
        open.extend(only(
            before,
            old,
            route.conditions(),
            "a removed condition",
            &[],
        ));

        open
    }

    /// Says that a sampled request's outcome is unpredictable if it would get new or changed
    /// lookups, or conditions that read them.
    fn lookups(&self, route: &Route) -> Option<OpenQuestion> {
        let mut reading = route.conditions().iter().filter(|it| it.reads_lookups());
        let is_as_before = self.before.steps.route.as_deref().is_some_and(|old| {
            old.lookups() == route.lookups() && reading.all(|it| old.conditions().contains(it))
        });
        if is_as_before || route.lookups().is_empty() || is_refused(self.after) {
            return None;
        }

        let why = "new or changed lookups, or conditions that read them, may reject these \
                   requests; the impact analysis does not send lookups";
        Some(OpenQuestion(why.into(), &[400, 401, 403, 404, 503]))
    }

    /// Returns reasons why a sampled request's outcome is unpredictable: one for each enforced
    /// external processor that would get the request and is new to it or has changed.
    fn processors(&self, route: &Route) -> Vec<OpenQuestion> {
        if is_refused(self.after) {
            return Vec::new();
        }

        let [served, draft] = [self.served, self.draft].map(|replayer| &replayer.snapshot.gateway);
        let old = self
            .before
            .steps
            .route
            .as_deref()
            .map_or(&[][..], Route::processors);

        let all = route
            .processors()
            .iter()
            .filter_map(|name| draft.processor(name));
        let new = all.filter(|it| {
            !(old.contains(&it.name)
                && served
                    .processor(&it.name)
                    .is_some_and(|old| old.eq_ignoring_place(it)))
        });

        let why = |name| {
            OpenQuestion(
                format!(
                    "new or changed processor `{name}` may reject or modify these requests; the \
                     impact analysis does not call processors"
                ),
                &[400, 403, 429],
            )
        };

        new.filter(|processor| !processor.is_shadow())
            .map(|processor| why(&processor.name))
            .collect()
    }

    /// Returns reasons why a sampled request's outcome is unpredictable: one for each enforced
    /// limit that would count the request and is new to it or has changed.
    fn limits(&self, route: &Route) -> Vec<OpenQuestion> {
        let before = &self.before.steps;
        let after = &self.after.steps;
        let old = before
            .route
            .as_ref()
            .filter(|old| old.cost == route.cost && old.reported_cost == route.reported_cost);
        let is_same = |limit: &Limit| {
            before.limits.contains(&limit.name)
                && old.is_some_and(|old| old.limits.iter().any(|old| old.eq_ignoring_place(limit)))
        };

        // A caller that is only taken as accepted has no plan and no claims, so any limit of the
        // route may count it.
        let counts = |limit: &Limit| after.limits.contains(&limit.name) && !is_same(limit);
        let may_count = |limit: &Limit| {
            after.is_caller_assumed
                && !old.is_some_and(|old| old.limits.iter().any(|old| old.eq_ignoring_place(limit)))
        };

        let changed = route.limits.iter().filter(|limit| {
            limit.mode == LimitMode::Enforce && (counts(limit) || may_count(limit))
        });
        let why = |limit: &Limit| {
            format!(
                "limit `{}` ({}) is new or changed and may reject these requests; the sample does \
                 not show request rates",
                limit.name,
                limit.rate_text()
            )
        };

        changed
            .map(|limit| OpenQuestion(why(limit), &[429]))
            .collect()
    }
}

fn is_refused(replay: &Replay) -> bool {
    matches!(replay.outcome, Outcome::Refused(_))
}

/// Describes the outcome of replaying a sampled request, such as `redirect 301`, without any
/// caller-supplied text.
fn outcome_text(replay: &Replay) -> String {
    match &replay.outcome {
        Outcome::Forward { service, .. } => format!("service {}", service.name),
        Outcome::Answer {
            status,
            location: Some(_),
        } => format!("redirect {status}"),
        Outcome::Answer {
            status,
            location: None,
        } => format!("response {status}"),
        Outcome::ListenerPath => "built-in listener page".into(),
        Outcome::Refused(rejection) => {
            let lacking = match (rejection, &replay.steps.route, &replay.steps.identity) {
                (
                    Rejection::Forbidden(why) | Rejection::TokenForbidden(why, _),
                    Some(route),
                    Some(identity),
                ) => lacking(*why, route, identity),
                (Rejection::Condition, ..) => {
                    replay
                        .steps
                        .refusing_condition
                        .as_ref()
                        .map(|(condition, error)| match error {
                            Some(error) => format!("{error} (in condition {condition})"),
                            None => format!("condition is false: {condition}"),
                        })
                }
                _ => None,
            };

            format!(
                "{}, {}",
                rejection.status().as_u16(),
                lacking.unwrap_or_else(|| rejection.title().to_string())
            )
        }
    }
}

/// Describes the scope, role or claim that the route requires and the caller lacks.
fn lacking(why: AccessDenial, route: &Route, identity: &Identity) -> Option<String> {
    let missing = |noun: &str, all: &Requirements, held: &[Arc<str>]| {
        let has = |value: &str| held.iter().any(|own| **own == *value);
        let required = all.entries().iter().find(|it| !it.is_met(has))?;
        let names: Vec<_> = required
            .values
            .iter()
            .filter(|value| !held.contains(value))
            .map(|value| format!("`{value}`"))
            .collect();

        match &names[..] {
            [] => None,
            [only] => Some(format!("{noun} {only} is missing")),
            _ if required.any => Some(format!(
                "at least one of these {noun}s is required: {}",
                names.join(", ")
            )),
            _ => Some(format!("{noun}s {} are missing", names.join(", "))),
        }
    };

    match why {
        AccessDenial::Scope => missing("scope", &route.access.scopes, &identity.scopes),
        AccessDenial::Role => missing("role", &route.access.roles, &identity.roles),
        AccessDenial::Claim => {
            let unmet = route
                .access
                .claims
                .iter()
                .find(|(name, values)| !identity.claims.meets(name, values));
            unmet.map(|(name, _)| format!("claim `{name}` does not have the required value"))
        }
        AccessDenial::Network | AccessDenial::Method | AccessDenial::ClaimTooLong => None,
    }
}
