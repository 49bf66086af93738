//! Checks `fallback` of a route or an operation.

use super::passed_secrets::passed_secret;
use crate::{
    Fallback, PathPattern, Route, RouteAction,
    check::{ConfigDefinitions, bodies},
    file::{ConfigReader, fallback::FallbackChoice, value::OneOrMany},
    problem::codes,
    source_text::{Span, Spanned},
};

const FALLBACKS_MAX: usize = 4;

pub(in crate::check) fn read(
    written: &Spanned<OneOrMany<FallbackChoice>>,
    path: Option<&PathPattern>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<Fallback> {
    if let Some(excess) = written.0.get(FALLBACKS_MAX) {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                excess.at,
                format!("there are at most {FALLBACKS_MAX} fallbacks"),
            )
            .help("remove some");
    }

    let mut fallbacks = Vec::new();
    for table in written.0.iter().map(|choice| &*choice.0) {
        r.header_names.include(&table.meta.header_names);
        let service = table
            .service
            .as_ref()
            .and_then(|name| known.services.resolve(name, codes::UNKNOWN_SERVICE, r)?);

        let request = table
            .request
            .as_ref()
            .map_or(Some(Default::default()), |request| {
                super::request(request, path, r)
            });

        if let Some((service, request)) = service.zip(request) {
            let statuses = table
                .statuses
                .as_ref()
                .map(|all| all.iter().map(|status| status.get()).collect());
            fallbacks.push(Fallback {
                service,
                request,
                after_timeout: table.after_timeout.value,
                statuses,
                terms: Default::default(),
            });
        }
    }

    fallbacks
}

/// Reports settings that keep `fallback` from working on a fully built route, or on one of its API
/// versions and operations. `at` is the location of the route's `match`.
pub(in crate::check) fn check(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    let all = [route]
        .into_iter()
        .chain(route.inner_routes().map(|inner| &**inner));
    let with_fallbacks: Vec<_> = all.filter(|route| !route.fallbacks().is_empty()).collect();
    if let Some((message, help)) = with_fallbacks.iter().find_map(|route| obstacle(route)) {
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help(help);
        return;
    }

    let takes_get =
        route.matcher.methods.is_empty() || route.matcher.methods.contains(&http::Method::GET);
    if takes_get && with_fallbacks.iter().any(|route| route.cache.is_some()) {
        let problem = r.problems.warning(
            codes::NO_EFFECT,
            at,
            "`fallback` has no effect on the requests that the cache fetches",
        );
        problem.help("write `stale_if_error` into `cache` for those, or cache = false");
    }

    let errors = r.problems.errors();
    for (route, fallback) in with_fallbacks.iter().flat_map(|route| {
        route
            .fallbacks()
            .iter()
            .map(move |fallback| (route, fallback))
    }) {
        if r.problems.errors() == errors {
            bodies::check_order(&route.for_fallback(fallback).request.body, at, r);
        }
    }
}

/// Returns why the route's `fallback` cannot work, as a message and a hint; `None` if it can.
fn obstacle(route: &Route) -> Option<(String, &'static str)> {
    let id = &route.id;
    if !matches!(route.action, RouteAction::Forward(_)) || route.enqueue.is_some() {
        return Some((
            format!("`{id}` has `fallback`, which is for a route that forwards at once"),
            "write it together with `service`, `split` or `api`",
        ));
    }

    if route.is_mcp() {
        return Some((
            format!("`{id}` has `fallback` and `mcp`, and no other service knows a session"),
            "give one service all endpoints",
        ));
    }

    if let Some(service) = route
        .services()
        .into_iter()
        .find(|service| service.grpc.is_some())
    {
        return Some((
            format!(
                "`{id}` has `fallback`, and service `{}` has `grpc`",
                service.name
            ),
            "give its endpoints a `priority` instead",
        ));
    }

    route.fallbacks().iter().find_map(|fallback| {
        let secret = passed_secret(&route.request, &fallback.request)?;
        let message = format!(
            "service `{}` would get the `{secret}` that `{id}` sets for the service before it",
            fallback.service.name
        );
        Some((
            message,
            "move it into `credentials` of that service, or set or remove it in `request` of the \
             fallback",
        ))
    })
}
