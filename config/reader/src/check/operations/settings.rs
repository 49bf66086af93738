//! Applies the settings in `operations.NAME` to the route that was built for that operation.

use crate::{
    check::{
        ConfigDefinitions, auth, bodies, cache,
        conditions::RouteInputs,
        defaults::Additive,
        limit, queue,
        route::{self, cost, span_of},
        transparency,
    },
    file::{ConfigReader, RequestTable, RouteTable, bodies::OperationTable},
};
use config::{
    AccessKey, AccessKeys, Limit, NetworkRules, Requirements, Route, problem::codes,
    source_text::Spanned,
};
use std::sync::Arc;

/// Applies an operation's `settings` to `route`, which is a copy of the route that `table` defines.
/// Returns `None` after an error.
///
/// The operation's `request`, `response`, `scopes`, `roles`, `claims`, `deny`, `require` and
/// `limit` add to those of the route. Any other key that it writes takes the place of the route's.
pub(super) fn with_settings(
    mut route: Route,
    settings: &OperationTable,
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Route> {
    // Collects the header names that the operation reads or changes, for `named_headers`.
    let names_mark = r.header_names.mark();
    r.header_names.include(&route.named_headers);
    r.header_names.include(&settings.meta.header_names);

    let table = merged_table(table, settings);
    route = with_rewrites(route, settings, r)?;
    apply_independent_keys(&mut route, settings, &table, r);

    let path = Some(&route.matcher.path);
    let own_limits = limit::route_limits(&settings.limit.0, &route.id, path, known, r)?;

    // Conditions and limits may read what the auth providers know about a caller, such as claims.
    apply_auth(&mut route, &table, known, r)?;
    route.written.own = route.written.own.union(written_keys(settings));
    check_inherited_conditions(&route, settings, r);
    replace_fallbacks(&mut route, settings, known, r);
    check_keeps_service(&route, settings, r);
    add_conditions(&mut route, settings, r);
    expression_inputs(&route, settings).check_limits(&own_limits, settings.limit.at, r);

    // Fallbacks, the queue and the cache depend on the request as the operation has rewritten it.
    complete_services(&mut route, settings, &table);
    if settings.request.is_some() {
        check_queued_headers(&route, &table, known, r);
    }
    route.cache = cache::policy(&table, &route.providers, Some(&route.request), r);

    auth::check_anonymous_limits(&own_limits, &route.providers, (settings.limit.at, true), r);
    add_limits(&mut route, own_limits, settings, &table, r);

    route.named_headers = r.header_names.since(names_mark);
    Some(route)
}

fn written_keys(settings: &OperationTable) -> AccessKeys {
    AccessKeys::matching(|key| match key {
        AccessKey::Auth => settings.auth.is_some(),
        AccessKey::Scopes => settings.scopes.is_some(),
        AccessKey::Roles => settings.roles.is_some(),
        AccessKey::Claims => settings.claims.is_some(),
        AccessKey::Require => settings.meta.is_written("require"),
        AccessKey::Allow => settings.allow.is_some(),
    })
}

/// Returns the route's table with the operation's `auth`, access rules, `cache` and `purge`, so
/// that the functions which check these keys for a route can check them for the operation.
fn merged_table(table: &RouteTable, settings: &OperationTable) -> RouteTable {
    let mut table = table.clone();
    if let Some(own) = &settings.auth {
        // Callers without a credential have no scopes, roles or claims, so the route's are dropped.
        if auth::is_open(own) {
            table.scopes.value = Requirements::default();
            table.roles.value = Requirements::default();
            table.claims.value.0.clear();
        }
        table.auth = Some(own.clone());
    }

    let inherits = settings.inherit.value;
    add_own(&mut table.scopes, &settings.scopes, inherits);
    add_own(&mut table.roles, &settings.roles, inherits);
    add_own(&mut table.claims, &settings.claims, inherits);
    table.cache = settings.cache.clone().unwrap_or(table.cache);
    table.purge = settings.purge.clone().unwrap_or(table.purge);

    table
}

/// Adds an operation's value of a key to that of its route.
fn add_own<T: Additive>(merged: &mut Spanned<T>, own: &Option<Spanned<T>>, inherits: bool) {
    if let Some(own) = own {
        let of_route = std::mem::replace(merged, own.clone());
        if inherits && !own.is_blank() {
            merged.value.inherit(&of_route);
        }
    }
}

/// Sets the auth providers and the access rules. Returns `None` after an error.
fn apply_auth(
    route: &mut Route,
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<()> {
    route.providers = auth::route_providers(table, known, r)?.into();
    route.auth_rule = auth::rule(table);
    transparency::restrict_paths(route, table);
    route.access = Arc::new(auth::access_rules(table, &route.providers, r));

    Some(())
}

/// Returns what the operation's expressions can read: path captures, and what providers supply.
fn expression_inputs<'r>(route: &'r Route, settings: &OperationTable) -> RouteInputs<'r> {
    RouteInputs {
        path: Some(&route.matcher.path),
        providers: Some(&route.providers),
        at: settings.meta.at,
    }
}

/// Reports an operation whose own `auth` does not supply what the route's conditions read, such as
/// claims. Those conditions apply to the operation, too, and would fail for every request.
fn check_inherited_conditions(route: &Route, settings: &OperationTable, r: &mut ConfigReader<'_>) {
    let (Some(auth), Some(rules)) = (&settings.auth, &route.rules) else {
        return;
    };

    let reads = rules
        .require
        .iter()
        .flat_map(|condition| condition.unguarded_reads());
    if let Some((_, message, _)) = expression_inputs(route, settings).first_lacking(reads) {
        let problem = r.problems.error(
            codes::EXPRESSION_NAME,
            auth.at,
            format!("the route's `require` would reject all requests to this operation: {message}"),
        );
        problem.help(
            "move the condition from the route to the operations that need it, or check that the \
             value exists with `has()`",
        );
    }
}

fn replace_fallbacks(
    route: &mut Route,
    settings: &OperationTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    if let Some(written) = &settings.fallback {
        let fallbacks = route::fallbacks::read(written, Some(&route.matcher.path), known, r);
        Arc::make_mut(route.rules.get_or_insert_default()).fallbacks = fallbacks;
    }
}

fn check_keeps_service(route: &Route, settings: &OperationTable, r: &mut ConfigReader<'_>) {
    if let Some(service) = &settings.service
        && is_openapi_operation(route)
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            service.at,
            "an OpenAPI operation cannot override the route's `service`",
        );
        problem.help("add a separate route for the operation's path");
    }
}

/// Whether the operation comes from an OpenAPI document, and not from `operations_by` or `mcp`.
fn is_openapi_operation(route: &Route) -> bool {
    route.operation.is_some()
}

/// Adds the operation's `require` to that of the route.
fn add_conditions(route: &mut Route, settings: &OperationTable, r: &mut ConfigReader<'_>) {
    let own = expression_inputs(route, settings).own_conditions(&settings.require.0, r);

    let mut rules = route.rules.as_deref().cloned().unwrap_or_default();
    rules.require.extend(own);
    route.rules = rules.unless_empty();
}

/// Gives each service and fallback the deadlines, retries and OpenAPI document that apply there.
fn complete_services(route: &mut Route, settings: &OperationTable, table: &RouteTable) {
    // The document may come from an API version, which `table` does not know of.
    let has_own_document = route
        .operation
        .as_ref()
        .is_some_and(|operation| !operation.document.is_of_service);

    let mut overrides = route::Overrides::new(table, Some(settings));
    overrides.has_openapi |= has_own_document;
    overrides.complete_services(route);
}

/// Checks that the route's queue, if it has one, would store no credentials among the headers.
fn check_queued_headers(
    route: &Route,
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    // The result is dropped, because the operation keeps the route's `enqueue`.
    let request = Some(&*route.request);
    queue::enqueue(&route.id, table, &route.providers, request, known, r);
}

/// Adds the operation's limits to those of the route, and works out its cost against all of them.
fn add_limits(
    route: &mut Route,
    mut own_limits: Vec<Arc<Limit>>,
    settings: &OperationTable,
    table: &RouteTable,
    r: &mut ConfigReader<'_>,
) {
    let mut written = cost::written_limits(&table.limit.0, &route.limits);
    written.extend(cost::written_limits(&settings.limit.0, &own_limits));

    own_limits.retain(|own| route.limits.iter().all(|limit| limit.name != own.name));
    route.limits = [&route.limits[..], &own_limits].concat().into();
    (route.cost, route.reported_cost) =
        cost::for_operation(settings.cost.as_ref(), table, &route.limits, &written, r);
}

/// Whether an operation sets more than `limit`, `cost`, `auth`, `scopes` and `roles`.
pub(super) fn has_policies(settings: &OperationTable) -> bool {
    let for_callers = settings.claims.is_some()
        || settings.allow.is_some()
        || settings.deny.is_some()
        || settings.importance.is_some()
        || settings.websocket.is_some()
        || !settings.require.0.is_empty();
    let for_requests = settings.request.is_some()
        || settings.max_body.is_some()
        || settings.validate.is_some()
        || settings.deadlines.is_some()
        || settings.retry.is_some()
        || settings.read_only_post.is_some()
        || settings.fallback.is_some();
    let for_responses = settings.response.is_some()
        || settings.cache.is_some()
        || settings.purge.is_some()
        || settings.compress.is_some()
        || settings.errors.is_some();

    for_callers || for_requests || for_responses
}

/// Returns the route with the operation's `request` and `response` appended to its own, or `None`
/// if `request` has errors.
fn with_rewrites(
    mut route: Route,
    settings: &OperationTable,
    r: &mut ConfigReader<'_>,
) -> Option<Route> {
    if let Some(request) = &settings.request {
        if is_openapi_operation(&route) {
            check_keeps_path_and_method(request, r);
        }

        let rewrite = route::request(request, Some(&route.matcher.path), r)?;
        route.request = Arc::new(route.request.then(rewrite));
        bodies::check_order(&route.request.body, request.at, r);
    }

    if let Some(response) = &settings.response {
        let rewrite = route::response(response, Some(&route.matcher.path), r);
        route.response = Arc::new(route.response.then(rewrite));
        bodies::check_order(&route.response.body, response.at, r);
    }

    Some(route)
}

fn check_keeps_path_and_method(request: &RequestTable, r: &mut ConfigReader<'_>) {
    let change = span_of(&request.path)
        .or(span_of(&request.strip_prefix))
        .or(span_of(&request.method));

    if let Some(at) = change {
        let message = "an OpenAPI operation cannot rewrite the path or method that identifies it";
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("move this key to the route's `request`");
    }
}

/// Applies the operation's keys that depend neither on each other nor on the caller's identity,
/// such as `deadlines` and `retry`.
fn apply_independent_keys(
    route: &mut Route,
    settings: &OperationTable,
    table: &RouteTable,
    r: &mut ConfigReader<'_>,
) {
    if settings.allow.is_some() || settings.deny.is_some() {
        route.networks = Arc::new(merged_networks(&route.networks, settings));
    }
    if settings.purge.is_some() {
        route.purge = cache::purged_tags(table, r).into();
    }

    // Cloned, because `route` is changed below.
    let owned_services: Vec<_> = route.sides().cloned().collect();
    let services: Vec<_> = owned_services.iter().collect();
    if let Some(written) = &settings.deadlines
        && let Some(first) = services.first()
    {
        route.deadlines = Some(Box::new(route::deadlines(written, first)));
    }
    if let Some(written) = &settings.retry
        && let Some(retry) = route::retry(written, &services, r)
    {
        route.retry = Some(Box::new(retry));
    }

    if let Some(max_body) = &settings.max_body {
        route.max_body = max_body.0;
        route.is_max_body_written = true;
    }
    if let Some(read_only_post) = settings.read_only_post {
        route.read_only_post = read_only_post.value;
    }
    if let Some(validate) = &settings.validate {
        route.validate = Some(Arc::new(validate.value.clone()));
    }
    if let Some(importance) = &settings.importance {
        route.importance = Arc::new(importance.0.clone());
    }

    if let Some(errors) = &settings.errors {
        route.errors = errors.0.clone();
    }
    if let Some(compress) = settings.compress {
        route.compress = compress.value;
    }
    if let Some(websocket) = settings.websocket {
        route.websocket = websocket.value;
    }
}

/// The operation's `allow` replaces that of the route, and its `deny` adds to it.
fn merged_networks(of_route: &NetworkRules, settings: &OperationTable) -> NetworkRules {
    let mut networks = of_route.clone();
    if let Some(allow) = &settings.allow
        && !allow.is_empty()
    {
        networks.allow = allow.iter().map(|network| network.value).collect();
    }
    if let Some(deny) = &settings.deny {
        networks
            .deny
            .extend(deny.iter().map(|network| network.value));
    }

    networks
}
