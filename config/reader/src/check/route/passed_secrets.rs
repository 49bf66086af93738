//! Finds secrets that are meant for a route's own service, and that another of its destinations
//! would get.

use crate::file::{ConfigReader, RequestTable, RouteTable};
use config::{
    HeaderEditValue, JsonPath, JsonSetValue, KEY_HEADERS, RequestRewrite, Route, ServiceName,
    problem::codes, source_text::Span,
};
use http::HeaderName;

/// Reports each kind of secret that may reach another service, once for a route with its versions
/// and operations.
pub(super) fn check(route: &Route, table: &RouteTable, at: Span, r: &mut ConfigReader<'_>) {
    // Gateway API specifies that a mirror gets the edits of its rule, whose values are no secrets.
    if r.is_for_object {
        return;
    }

    if let Some(message) = route.with_inner_routes().find_map(mirrored_secret) {
        let help = "set it on the route's service instead, as in `credentials = { type = \"header\", \
                    name = \"api-key\", value = { env = \"NAME\" } }`, or write a value that is no \
                    secret into the file";
        r.problems
            .error(codes::PASSED_SECRET, at, message)
            .help(help);
    }

    if let Some(message) = passed_secret_path(route, table, r) {
        let help = "set it on the route's service instead, as in `base_path = { expand = \
                    \"/${NAME}\" }`, or give a fallback or an operation its own `request.path`";
        r.problems
            .error(codes::PASSED_SECRET, at, message)
            .help(help);
    }
}

/// Describes a service that gets a path with a secret, which the route or one of its operations
/// has made for another service.
fn passed_secret_path(route: &Route, table: &RouteTable, r: &ConfigReader<'_>) -> Option<String> {
    if has_secret_path(&table.request, r)
        && let Some(message) = route
            .with_inner_routes()
            .find_map(|inner| passed_path(route, inner))
    {
        return Some(message);
    }

    let operations = &route.body_operations()?.routes;
    for ((_, settings), operation) in table.operations.0.iter().zip(operations) {
        if let Some(request) = &settings.request
            && has_secret_path(request, r)
            && let Some(message) = passed_path(operation, operation)
        {
            return Some(message);
        }
    }

    None
}

/// Whether `request.path` has a value from the environment or a file, which may be a secret.
fn has_secret_path(request: &RequestTable, r: &ConfigReader<'_>) -> bool {
    request
        .path
        .as_ref()
        .is_some_and(|path| r.texts.is_external(path.at))
}

fn mirrored_secret(route: &Route) -> Option<String> {
    let mirror = &route.mirrors().first()?.service;

    // A mirror has no `request` of its own that could remove the secret.
    let secret = passed_secret(&route.request, &RequestRewrite::default())?;
    Some(format!(
        "mirror `{mirror}` receives the secret `{secret}` set by route `{}`",
        route.id
    ))
}

/// Describes a destination of `inner`, such as a mirror, that gets the path which `owner` has made
/// for its own service. `inner` is `owner` itself, or one of its versions and operations.
fn passed_path(owner: &Route, inner: &Route) -> Option<String> {
    if inner.request.path != owner.request.path {
        return None;
    }

    let mut receivers = inner
        .own_destinations()
        .filter(|destination| destination.gets_request())
        .map(|destination| destination.name());
    let other = receivers.find(|name| {
        let is_service_of_owner = owner.sides().any(|service| service.name == **name);
        !is_service_of_owner && !is_fallback_with_own_path(inner, name)
    })?;

    Some(format!(
        "service `{other}` receives the `request.path` of route `{}`, which may contain a secret \
         from the environment or a file",
        owner.id
    ))
}

fn is_fallback_with_own_path(route: &Route, service: &ServiceName) -> bool {
    route
        .fallbacks()
        .iter()
        .any(|fallback| fallback.service.name == *service && fallback.request.path.is_some())
}

/// Returns the name of a header, query parameter or JSON field that the rewrite `earlier` sets to a
/// secret, and that the later rewrite `own` neither replaces nor removes.
pub(crate) fn passed_secret(earlier: &RequestRewrite, own: &RequestRewrite) -> Option<String> {
    for (name, value) in earlier.headers.set.iter().chain(&earlier.headers.add) {
        if is_secret_header(name, value) && !own.headers.removes_original(name.as_str()) {
            return Some(name.to_string());
        }
    }

    for name in &earlier.query_masked {
        if !own.removes_parameter(name.as_bytes()) {
            return Some(name.to_string());
        }
    }

    for (path, value) in earlier.json_edits().flat_map(|edits| &edits.set) {
        if has_secret(value) && !replaces_field(own, path) {
            return Some(path.to_string());
        }
    }

    None
}

fn is_secret_header(name: &HeaderName, value: &HeaderEditValue) -> bool {
    match value {
        HeaderEditValue::Fixed(value) => {
            value.is_sensitive() || KEY_HEADERS.contains(&name.as_str())
        }
        // A template is filled in from the caller's own request.
        HeaderEditValue::Template { .. } => false,
    }
}

fn replaces_field(request: &RequestRewrite, path: &JsonPath) -> bool {
    request
        .json_edits()
        .any(|edits| edits.remove.contains(path) || edits.set.iter().any(|(set, _)| set == path))
}

fn has_secret(value: &JsonSetValue) -> bool {
    match value {
        JsonSetValue::External(_) => true,
        JsonSetValue::List(items) => items.iter().any(has_secret),
        JsonSetValue::Object(members) => members.iter().any(|(_, value)| has_secret(value)),
        JsonSetValue::Fixed(_) | JsonSetValue::Template(_) => false,
    }
}
