//! Checks the values of the caller's identity that choose a route's path or operation.
//!
//! With `request.path = "/users/{claim.sub}"`, for example, each caller reaches only its own data.
//! These checks find settings with which one caller could get the path of another.

use crate::{
    check::{ConfigDefinitions, limit, login, oauth},
    file::{ConfigReader, text::PathTemplateText},
};
use config::{
    AuthMethod, AuthProvider, AuthRule, ClientNames, LimitMode, OTHER_OPERATIONS, PathPattern,
    PathTemplate, PathTemplatePart, RequestRewrite, Route, ValueTemplatePart, pattern,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

/// Returns the template of `request.path`, in which each name is a capture of `path` or else a
/// value of the caller.
pub(super) fn path_template(
    written: &Spanned<PathTemplateText>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> PathTemplate {
    let mut template = written.template.clone();
    let Some(path) = path else { return template };
    let named = template
        .0
        .iter_mut()
        .filter(|part| matches!(part, PathTemplatePart::Capture(_)));

    // The template was parsed with every name as a capture. `uses` has their locations, in order.
    for (part, (name, at)) in named.zip(&written.uses) {
        match pattern::placeholder(name, path).filter(ValueTemplatePart::may_be_in_path) {
            Some(value) => {
                r.header_names.read_by_part(&value);
                *part = PathTemplatePart::Value(value);
            }
            None => check_capture(name, *at, path, r),
        }
    }

    check_shared_segments(&template, written.at, r);
    check_identity_after_rest(&template, path, written.at, r);
    template
}

/// Reports a segment such as `{claim.sub}{id}`, which is the same for the caller `ab` with the id
/// `c` as for the caller `a` with the id `bc`.
pub(crate) fn check_shared_segments(template: &PathTemplate, at: Span, r: &mut ConfigReader<'_>) {
    let segments = template
        .0
        .split(|part| matches!(part, PathTemplatePart::Literal(text) if text.contains('/')));

    for segment in segments {
        let placeholders = segment
            .iter()
            .filter(|part| !matches!(part, PathTemplatePart::Literal(_)));
        if placeholders.count() > 1 && segment.iter().any(is_identity) {
            let message = "an identity placeholder must not share a path segment with another \
                           placeholder: two callers could map to the same path";
            r.problems.error(codes::CONTRADICTION, at, message).help(
                "separate the placeholders with a slash, for example /users/{claim.sub}/{id}",
            );
        }
    }
}

/// Reports a path such as `/{rest}/{claim.sub}`, in which the catch-all, and so the caller, decides
/// in which segment the value stands.
fn check_identity_after_rest(
    template: &PathTemplate,
    path: &PathPattern,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let Some(rest) = &path.catch_all else { return };
    let mut from_rest = template
        .0
        .iter()
        .skip_while(|part| !matches!(part, PathTemplatePart::Capture(name) if *name == rest.0));

    if from_rest.any(is_identity) {
        let message = "an identity placeholder must not follow the catch-all capture: a caller \
                       could add path segments to impersonate another caller";
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("put the identity placeholder first, for example /users/{claim.sub}/{rest}");
    }
}

fn is_identity(part: &PathTemplatePart) -> bool {
    matches!(part, PathTemplatePart::Value(_))
}

/// Reports a name in a path that is no capture.
pub(super) fn check_capture(name: &str, at: Span, path: &PathPattern, r: &mut ConfigReader<'_>) {
    if ValueTemplatePart::from_prefixed_name(name).is_none() {
        return limit::check_capture(name, at, path, r);
    }

    let help = "use a capture from `match`; `request.path` also accepts {claim.NAME}, {client}, \
                {client.ATTRIBUTE}, {client_ref}, {plan}, {cert.FIELD}, {query.NAME} and \
                {lookup.NAME.FIELD}";
    r.problems
        .error(
            codes::BAD_CAPTURE,
            at,
            format!("placeholder `{name}` is not allowed in this path"),
        )
        .help(help);
}

/// Reports a query parameter in the path of a route whose body names the operation. The parameter
/// could name another one, such as another model, for an endpoint that reads it from the path.
pub(super) fn check_query_in_path(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    for inner in route
        .with_inner_routes()
        .filter(|inner| inner.is_selected_by_body())
    {
        let of_fallbacks = inner.fallbacks().iter().map(|fallback| &fallback.request);
        let mut values = of_fallbacks
            .chain([&*inner.request])
            .flat_map(RequestRewrite::values_in_path);

        if let Some(value) = values.find(|it| matches!(it, ValueTemplatePart::Sent(_))) {
            let message = format!(
                "`request.path` cannot contain `{value}` on a route whose body selects the \
                 operation"
            );
            r.problems
                .error(codes::CONTRADICTION, at, message)
                .help("use a capture from `match` instead");
            return;
        }
    }
}

/// Runs the checks that need the route's providers to be known.
pub(super) fn check_paths_and_providers(
    route: &Route,
    at: Span,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    warn_of_replaced_path(route, at, r);

    // An operation of an OpenAPI document may have other providers than its route.
    let innermost = route
        .with_inner_routes()
        .filter(|route| route.operations.is_none() && route.versions.is_none());
    let before = r.problems.count();
    for route in innermost {
        limit::check_plans(route, at, known, r);
        login::check_google(route, at, r);
        for value in route.choosing_values().filter(|it| it.is_of_identity()) {
            check_providers_of(value, route, at, r);
        }

        // The same change usually corrects the other operations.
        if r.problems.count() > before {
            return;
        }
    }
}

/// Reports a value that no provider of the route gives, or that two issuers give.
fn check_providers_of(
    value: &ValueTemplatePart,
    route: &Route,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let sources: Vec<&AuthProvider> = route
        .providers
        .iter()
        .map(Arc::as_ref)
        .filter(|provider| gives(provider, value))
        .collect();

    if sources.is_empty() {
        let message = format!(
            "no enforcing provider on route `{}` supplies `{value}`, and requests that are missing \
             this value are rejected",
            route.id
        );
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("add a provider to `auth` that supplies this value and is not in shadow mode");
    } else if route.auth_rule == AuthRule::Optional {
        let message = format!(
            "route `{}` requires `{value}`, so anonymous callers are rejected even though `auth` \
             is optional",
            route.id
        );
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("make authentication required, so that callers are prompted for credentials");
    } else if route.auth_rule != AuthRule::All
        && matches!(value, ValueTemplatePart::Claim(_))
        && let Some((one, other)) = clash_of_claims(&sources)
    {
        let message = format!(
            "a caller from provider `{}` can impersonate a caller from provider `{}` if both have \
             the same `{value}`",
            one.name, other.name
        );
        r.problems.error(codes::SHARED_NAMES, at, message).help(
            "use a separate route for each provider, or set `clients = \"records\"` on both if \
             they have the same callers",
        );
    }
}

/// Warns of a version, an operation or a fallback whose own path lacks the value that keeps the
/// route's callers apart, such as `/v2/orders` on a route with `/users/{claim.sub}/orders`.
fn warn_of_replaced_path(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    for inner in route.with_inner_routes() {
        let mut values = route
            .request
            .identity_in_path()
            .chain(inner.request.identity_in_path());

        if let Some(value) = values.find(|value| drops_from_path(inner, value)) {
            let message = format!(
                "route `{}` or its fallback rewrites the path without `{value}`, so different \
                 callers reach the same upstream path",
                inner.id
            );
            r.problems
                .warning(codes::INACTIVE_SETTING, at, message)
                .help("add the placeholder to the rewritten path, or use a separate route");
            return;
        }
    }
}

/// Whether the route or one of its fallbacks rewrites the path without `value`.
fn drops_from_path(route: &Route, value: &ValueTemplatePart) -> bool {
    // If `value` chooses the operation, all its callers have the same value, so the path need not
    // keep them apart. That does not hold for the catch-all operation, which gets every value that
    // has no operation of its own.
    if let Some(operation) = route.body_operation() {
        let is_chosen_by_value = operation.by.identity() == Some(value);
        let is_catch_all = &*operation.name == OTHER_OPERATIONS;
        if is_chosen_by_value && !is_catch_all {
            return false;
        }
    }

    let of_fallbacks = route.fallbacks().iter().map(|fallback| &fallback.request);
    let mut rewrites = of_fallbacks.chain([&*route.request]);
    rewrites.any(|rewrite| !keeps_in_path(rewrite, value))
}

/// Whether the rewrite leaves the path alone, or writes `value` into the new one.
fn keeps_in_path(rewrite: &RequestRewrite, value: &ValueTemplatePart) -> bool {
    rewrite.path.is_none() || rewrite.identity_in_path().any(|kept| kept == value)
}

/// Whether the provider can tell the route this value of a caller.
fn gives(provider: &AuthProvider, value: &ValueTemplatePart) -> bool {
    provider.mode == LimitMode::Enforce
        && match value {
            ValueTemplatePart::Claim(_) => provider.method.has_claims(),
            ValueTemplatePart::Certificate(_) => {
                matches!(provider.method, AuthMethod::Certificate(_))
            }
            _ => true,
        }
}

/// Returns two providers with different issuers, each of which chooses its claims without regard to
/// the other. An issuer with `clients = "records"` is trusted with the names of all callers.
fn clash_of_claims<'p>(
    sources: &[&'p AuthProvider],
) -> Option<(&'p AuthProvider, &'p AuthProvider)> {
    let one = sources
        .iter()
        .find(|it| it.clients != Some(ClientNames::Records))?;
    let other = sources
        .iter()
        .find(|other| !oauth::have_one_issuer(one, other))?;

    Some((one, other))
}
