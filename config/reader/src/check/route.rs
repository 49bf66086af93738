//! Checks one `[[route]]` and builds its route.

mod action;
mod answers;
pub(super) mod cost;
pub(super) mod fallbacks;
pub(super) mod identity;
mod matches;
mod mirrors;
pub(super) mod passed_secrets;
mod rewrites;
mod service_terms;
mod settings;
mod unset;

pub(super) use answers::unrouted_answers;
pub(super) use rewrites::{request, response, set_parameters};
pub(super) use service_terms::Overrides;

use self::settings::RouteSettings;
use super::{
    ConfigDefinitions,
    api::{self, ApiDefinition},
    bodies,
    closed::{self, RouteRemains},
    locks, lookup,
    matcher::{matcher, report_unmatched_regex},
    oauth, operations,
    overlap::RouteDraft,
    service, transparency, tunnel,
};
use crate::file::{
    ConfigReader, DeadlinesOverride, RetryOverride, RouteTable, defaults::DefaultsTable,
};
use config::{
    Deadlines, MatchList, PathPattern, RetryPolicy, Route, RouteAction, RouteId, RouteMatcher,
    ServiceConfig,
    header_names::HeaderNameMark,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

pub(super) struct CheckedRoute {
    pub(super) route: Option<Arc<Route>>,
    /// The route's id, matcher and location, for finding overlaps with other routes. They are set
    /// even if the route has errors elsewhere, so that ambiguous routes are reported at once.
    pub(super) draft: Option<RouteDraft>,
}

/// Settings of a route that do not fit each other, and what to do about it.
pub(super) struct Conflict {
    pub(super) message: String,
    pub(super) help: &'static str,
}

/// Checks a `[[route]]` table, and adds one route to `all` for each entry of its `match`.
pub(super) fn add_routes(
    all: &mut Vec<CheckedRoute>,
    table: Spanned<RouteTable>,
    id: &RouteId,
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let first = all.len();
    let errors = r.problems.errors();
    let tables = matches::by_match(table, r);
    report_unmatched_regex(&Vec::from_iter(tables.iter().map(|(it, _)| &it.value)), r);
    for (table, list) in &tables {
        all.push(route(table, list.clone(), id, defaults, known, r));
    }

    let routes: Vec<&Route> = all[first..]
        .iter()
        .filter_map(|checked| checked.route.as_deref())
        .collect();
    let are_all_valid = r.problems.errors() == errors && routes.len() == tables.len();
    let is_placeholder = r.closing.routes.contains(id);
    if are_all_valid && !is_placeholder {
        let (first_table, _) = &tables[0];
        operations::check_names(&routes, first_table, r);
    }
}

/// Checks and builds the route for one match. `list` has its position, if the table has several.
///
/// If the route needs a document that cannot be served, a placeholder that answers 503 takes its
/// place, and the route's problems are dropped.
fn route(
    table: &Spanned<RouteTable>,
    list: Option<MatchList>,
    id: &RouteId,
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> CheckedRoute {
    let problems_before = r.problems.count();
    let written = route_as_written(table, list, id, defaults, known, r);

    let route = if let Some(remains) = written.remains
        && let Some(document) = closed::cause(table, table.at, &remains.limits, known, r)
    {
        r.problems.truncate(problems_before);
        closed::placeholder(remains, document, table.at, r)
    } else {
        written.route.map(Arc::new)
    };

    CheckedRoute {
        route,
        draft: written.draft,
    }
}

/// What a `[[route]]` table gives for one match, whether or not the route can be served.
struct WrittenRoute {
    /// `None` if errors have kept the route from being built.
    route: Option<Route>,
    /// `None` if the match has errors.
    draft: Option<RouteDraft>,
    /// What a placeholder would keep of the route. `None` if all documents can be served, so that
    /// no route needs a placeholder.
    remains: Option<RouteRemains>,
}

fn route_as_written(
    table: &Spanned<RouteTable>,
    list: Option<MatchList>,
    id: &RouteId,
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> WrittenRoute {
    let errors = r.problems.errors();
    let header_mark = start_recording_header_names(table, defaults, r);

    let matched = matcher(table, known, r);
    let api = match &table.api {
        Some(name) => known.apis.resolve(name, codes::UNKNOWN_API, r).flatten(),
        None => None,
    };
    let settings = RouteSettings::check(table, id, defaults, known, r);
    let is_valid = table.meta.is_valid() && r.problems.errors() == errors;

    let draft = matched.map(|(matcher, at)| draft(id, matcher, list, settings.action(), at));

    // The remains are saved first, because building the route consumes `settings`.
    let mut remains = if r.closing.documents.is_empty() {
        None
    } else {
        Some(settings.remains(table, id, draft.as_ref()))
    };
    let mut route = match &draft {
        Some(draft) if is_valid => settings.into_route(table, draft, header_mark, r),
        _ => None,
    };

    if let Some(route) = &mut route {
        complete(route, table, defaults, api.as_deref(), known, r);
        check_with_inner_routes(route, table, known, r);

        // Versions and operations may have mentioned further headers.
        if route.inner_routes().next().is_some() {
            route.named_headers = r.header_names.since(header_mark);
        }

        bodies::check_without_service(route, table, r);
        lookup::check_route(route, table, span_of_match(table), r);
        locks::check_protection(route, table, defaults, r);
        tunnel::check(route, table, known, r);
    }

    if let (Some(route), Some(remains)) = (&route, &mut remains) {
        for inner in route.inner_routes() {
            remains.limits.extend_from_slice(&inner.limits);
        }
    }

    WrittenRoute {
        route,
        draft,
        remains,
    }
}

/// Begins the list of the headers that a route's settings mention, with those that were found when
/// its table and `[defaults]` were read. Returns the start of that list.
fn start_recording_header_names(
    table: &RouteTable,
    defaults: Option<&DefaultsTable>,
    r: &mut ConfigReader<'_>,
) -> HeaderNameMark {
    let mark = r.header_names.mark();
    r.header_names.include(&table.meta.header_names);
    if let Some(defaults) = defaults {
        r.header_names.include(&defaults.meta.header_names);
    }

    mark
}

fn draft(
    id: &RouteId,
    mut matcher: RouteMatcher,
    list: Option<MatchList>,
    action: Option<&RouteAction>,
    at: Span,
) -> RouteDraft {
    matcher.list = list.map(Box::new);
    matcher.http_only_hosts = match action {
        Some(RouteAction::Redirect(redirect)) => redirect.https_upgrade_hosts().map(Box::new),
        _ => None,
    };

    RouteDraft {
        id: id.clone(),
        matcher: Arc::new(matcher),
        at,
        redirects: matches!(action, Some(RouteAction::Redirect(_))),
    }
}

/// Adds what follows from the route's own keys: the defaults of `transparent`, the terms of its
/// services, and its inner routes. The inner routes come last, because they inherit the rest.
fn complete(
    route: &mut Route,
    table: &RouteTable,
    defaults: Option<&DefaultsTable>,
    api: Option<&ApiDefinition>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    transparency::apply(route, table, defaults, r);
    Overrides::new(table, None).complete_services(route);
    if !route.is_tunnel() {
        add_inner_routes(route, table, api, known, r);
    }
}

/// Adds the route's inner routes: one for each version of its API, or for each of its operations.
fn add_inner_routes(
    route: &mut Route,
    table: &RouteTable,
    api: Option<&ApiDefinition>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    if let (Some(name), Some(definition)) = (&table.api, api) {
        route.versions = api::versions(route, table, definition, name, known, r).map(Box::new);
    } else {
        route.operations = operations::operations(route, table, table.openapi.as_ref(), known, r);
    }

    operations::by_body::add(route, table, known, r);
}

/// Runs the checks that cover a route together with its versions and operations.
fn check_with_inner_routes(
    route: &Route,
    table: &Spanned<RouteTable>,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let at = span_of_match(table);

    fallbacks::check(route, at, r);
    identity::check_query_in_path(route, at, r);
    if are_providers_known(table, known) {
        identity::check_paths_and_providers(route, at, known, r);
    }
    oauth::check_route(route, at, known, r);
    passed_secrets::check(route, table, at, r);
    operations::report_unreached_documents(route, at, r);
}

/// Whether the route's list of providers is complete. A route without `auth` lacks its provider if
/// that has errors.
fn are_providers_known(table: &RouteTable, known: &ConfigDefinitions) -> bool {
    table.auth.is_some()
        || known
            .providers
            .all
            .iter()
            .all(|provider| provider.value.is_some())
}

/// Returns the route, followed by those of its versions and operations.
/// Returns where an optional key is written.
pub(super) fn span_of<T>(value: &Option<Spanned<T>>) -> Option<Span> {
    value.as_ref().map(|value| value.at)
}

/// Returns where problems of the route as a whole are reported.
fn span_of_match(table: &Spanned<RouteTable>) -> Span {
    span_of(&table.r#match).unwrap_or(table.at)
}

fn path_pattern(table: &RouteTable) -> Option<&PathPattern> {
    table.r#match.as_ref().map(|written| &written.parsed.path)
}

/// Returns the deadlines of a route at a service; missing keys come from that service.
pub(super) fn deadlines(written: &DeadlinesOverride, service: &ServiceConfig) -> Deadlines {
    let base = service.deadlines;
    Deadlines {
        total: written.total.map_or(base.total, |total| total.0),
        connect: written.connect.map_or(base.connect, |time| time.value),
        first_byte: written
            .first_byte
            .map_or(base.first_byte, |time| time.timeout()),
        is_first_byte_written: written.first_byte.is_some() || base.is_first_byte_written,
        idle: written.idle.map_or(base.idle, |time| time.timeout()),
        is_idle_written: written.idle.is_some() || base.is_idle_written,
    }
}

/// Returns the retry policy of a route at the first of its services. Missing
/// keys are filled in as for [`deadlines`].
pub(super) fn retry(
    written: &Spanned<RetryOverride>,
    services: &[&Arc<ServiceConfig>],
    r: &mut ConfigReader<'_>,
) -> Option<RetryPolicy> {
    let first = overridden_retry(&services.first()?.retry, written);
    service::check_backoff(&first, written.at, written.meta.is_valid(), r);
    Some(first)
}

fn overridden_retry(base: &RetryPolicy, written: &RetryOverride) -> RetryPolicy {
    RetryPolicy {
        max: written.max.map_or(base.max, |max| max.get()),
        statuses: match &written.statuses {
            Some(statuses) => statuses.iter().map(|status| status.get()).collect(),
            None => base.statuses.clone(),
        },
        // All routes of a service share its retry budget, so a route cannot override that.
        budget: base.budget,
        budget_min: base.budget_min,
        backoff_min: written.backoff_min.map_or(base.backoff_min, |min| min.0),
        backoff_max: written.backoff_max.map_or(base.backoff_max, |max| max.0),
        same_endpoint: written
            .same_endpoint
            .map_or(base.same_endpoint, |is_on| is_on.value),
    }
}
