//! Checks `fallback` of a route or an operation: the services that get a request if the route's own
//! service fails.

use super::{Conflict, passed_secrets::passed_secret};
use crate::{
    check::{ConfigDefinitions, bodies},
    file::{ConfigReader, fallback::FallbackChoice, value::OneOrMany},
};
use config::{
    Fallback, PathPattern, RequestRewrite, Route, RouteAction,
    problem::codes,
    source_text::{Span, Spanned},
};

const FALLBACKS_MAX: usize = 4;

pub(crate) fn read(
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
                format!("too many fallbacks (maximum {FALLBACKS_MAX})"),
            )
            .help("remove some fallbacks");
    }

    let mut fallbacks = Vec::new();
    for table in written.0.iter().map(|choice| &*choice.0) {
        r.header_names.include(&table.meta.header_names);
        let service = table
            .service
            .as_ref()
            .and_then(|name| known.services.resolve(name, codes::UNKNOWN_SERVICE, r)?);

        let request = match &table.request {
            Some(request) => super::request(request, path, r),
            None => Some(RequestRewrite::default()),
        };

        if let (Some(service), Some(request)) = (service, request) {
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
pub(crate) fn check(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    let with_fallbacks: Vec<_> = route
        .with_inner_routes()
        .filter(|route| !route.fallbacks().is_empty())
        .collect();
    if let Some(Conflict { message, help }) = with_fallbacks.iter().copied().find_map(conflict) {
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help(help);
        return;
    }

    warn_of_cached_requests(route, &with_fallbacks, at, r);
    check_body_edits(&with_fallbacks, at, r);
}

fn warn_of_cached_requests(
    route: &Route,
    with_fallbacks: &[&Route],
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let methods = &route.matcher.methods;
    let takes_get = methods.is_empty() || methods.contains(&http::Method::GET);
    if takes_get && with_fallbacks.iter().any(|route| route.cache.is_some()) {
        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            at,
            "`fallback` does not apply to requests that go through the cache",
        );
        problem.help(
            "set `stale_if_error` in `cache` to cover those requests, or set `cache = false`",
        );
    }
}

/// Reports only the first fallback with an error in its body edits.
fn check_body_edits(with_fallbacks: &[&Route], at: Span, r: &mut ConfigReader<'_>) {
    let errors = r.problems.errors();
    for route in with_fallbacks {
        for fallback in route.fallbacks() {
            bodies::check_order(&route.for_fallback(fallback).request.body, at, r);
            if r.problems.errors() != errors {
                return;
            }
        }
    }
}

/// Returns why the route's `fallback` cannot work; `None` if it can.
fn conflict(route: &Route) -> Option<Conflict> {
    let id = &route.id;
    if !matches!(route.action, RouteAction::Forward(_)) || route.enqueue.is_some() {
        return Some(Conflict {
            message: format!(
                "route `{id}` cannot use `fallback`, because it does not forward requests directly \
                 to a service"
            ),
            help: "use `fallback` together with `service`, `split` or `api`",
        });
    }

    if route.is_mcp() {
        return Some(Conflict {
            message: format!(
                "route `{id}` cannot use `fallback` with `mcp`, because sessions cannot move to \
                 another service"
            ),
            help: "put all endpoints in one service",
        });
    }

    let services = route.services();
    if let Some(service) = services.iter().find(|service| service.grpc.is_some()) {
        return Some(Conflict {
            message: format!(
                "route `{id}` cannot use `fallback`, because service `{}` sets `grpc`",
                service.name
            ),
            help: "use endpoint `priority` for failover instead",
        });
    }

    for fallback in route.fallbacks() {
        if let Some(secret) = passed_secret(&route.request, &fallback.request) {
            let message = format!(
                "fallback service `{}` would receive the secret `{secret}` that route `{id}` sets \
                 for its primary service",
                fallback.service.name
            );
            let help = "move the secret to the primary service's `credentials`, or override or \
                        remove it in the fallback's `request`";
            return Some(Conflict { message, help });
        }
    }

    None
}
