//! Checks the values of the caller's identity that choose a route's path or operation.
//!
//! With `request.path = "/users/{claim.sub}"`, for example, each caller reaches only its own data.
//! These checks find settings with which one caller could get the path of another.

use super::with_inner_routes;
use crate::{
    AuthMethod, AuthProvider, AuthRule, ClientNames, LimitMode, OTHER_OPERATIONS, PathPattern,
    PathTemplate, PathTemplatePart, RequestRewrite, RequestVariable, Route, ValueTemplatePart,
    check::{limit, oauth},
    file::{ConfigReader, text::PathTemplateText},
    pattern,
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
pub(in crate::check) fn check_shared_segments(
    template: &PathTemplate,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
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
    if ValueTemplatePart::of_prefixed_name(name).is_none() {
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
    for inner in with_inner_routes(route).filter(|inner| inner.is_selected_by_body()) {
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

/// Runs both checks that need the route's providers to be known: whether each path keeps the values
/// that the providers give, and whether the providers give them reliably.
pub(super) fn check_paths_and_providers(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    warn_of_replaced_path(route, at, r);
    warn_of_unfit_providers(route, at, r);
}

/// Warns of a value that no provider of the route gives, or that two issuers give.
fn warn_of_unfit_providers(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    // An operation of an OpenAPI document may have other providers than its route.
    let innermost = with_inner_routes(route)
        .filter(|route| route.operations.is_none() && route.versions.is_none());
    for route in innermost {
        for value in route.choosing_values().filter(|it| it.is_of_identity()) {
            if let Some(warning) = warning_about_providers(route, value, r.has_only_some) {
                r.problems
                    .warning(warning.code, at, warning.message)
                    .help(warning.help);
                // One warning is enough for a route.
                return;
            }
        }
    }
}

struct ProviderWarning {
    code: &'static str,
    message: String,
    help: &'static str,
}

/// Returns what is wrong with the providers from which the route gets `value`, if anything. If only
/// some documents are checked, a provider that seems to be missing may be in another one.
fn warning_about_providers(
    route: &Route,
    value: &ValueTemplatePart,
    has_only_some_documents: bool,
) -> Option<ProviderWarning> {
    let sources: Vec<&AuthProvider> = route
        .providers
        .iter()
        .map(Arc::as_ref)
        .filter(|provider| gives(provider, value))
        .collect();

    if sources.is_empty() && !has_only_some_documents {
        let message = format!(
            "no enforcing provider on route `{}` supplies `{value}`, and requests that are missing \
             this value are rejected",
            route.id
        );
        return Some(ProviderWarning {
            code: codes::NO_EFFECT,
            message,
            help: "add a provider to `auth` that supplies this value and is not in shadow mode",
        });
    }

    if route.auth_rule == AuthRule::Optional {
        let message = format!(
            "route `{}` requires `{value}`, so anonymous callers are rejected even though `auth` \
             is optional",
            route.id
        );
        return Some(ProviderWarning {
            code: codes::NO_EFFECT,
            message,
            help: "make authentication required, so that callers are prompted for credentials",
        });
    }

    if route.auth_rule != AuthRule::All
        && let Some((one, other)) = clashing_providers(value, &sources)
    {
        let message = format!(
            "a caller from provider `{}` can impersonate a caller from provider `{}` if both have \
             the same `{value}`",
            one.name, other.name
        );
        let help = "use a separate route for each provider; for `{client}`, you can instead set \
                    `clients` on the provider to \"separate\" (callers with the same name are \
                    different clients) or \"records\" (they are the same client)";
        return Some(ProviderWarning {
            code: codes::SHARED_NAMES,
            message,
            help,
        });
    }

    None
}

/// Warns of a version, an operation or a fallback whose own path lacks the value that keeps the
/// route's callers apart, such as `/v2/orders` on a route with `/users/{claim.sub}/orders`.
fn warn_of_replaced_path(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    for inner in with_inner_routes(route) {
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
                .warning(codes::NO_EFFECT, at, message)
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

/// Returns two providers that may give the same value to different callers, such as two issuers
/// that both have a user `alice`.
fn clashing_providers<'p>(
    value: &ValueTemplatePart,
    sources: &[&'p AuthProvider],
) -> Option<(&'p AuthProvider, &'p AuthProvider)> {
    match value {
        ValueTemplatePart::Claim(_) => clash_of_claims(sources),
        ValueTemplatePart::Variable(RequestVariable::Client) => clash_of_client_names(sources),
        _ => None,
    }
}

/// Returns two providers with different issuers. Each issuer chooses its claims without regard to
/// the other, and no setting separates them.
fn clash_of_claims<'p>(
    sources: &[&'p AuthProvider],
) -> Option<(&'p AuthProvider, &'p AuthProvider)> {
    let (one, others) = sources.split_first()?;
    let other = others
        .iter()
        .find(|other| !oauth::have_one_issuer(one, other))?;

    Some((one, other))
}

/// Returns a provider whose callers may have any name, and one with whose callers they could be
/// confused.
fn clash_of_client_names<'p>(
    sources: &[&'p AuthProvider],
) -> Option<(&'p AuthProvider, &'p AuthProvider)> {
    let one = sources
        .iter()
        .find(|provider| may_give_any_client_name(provider))?;

    // This never finds `one` itself, because a provider has one issuer with itself.
    let other = sources.iter().find(|other| {
        let has_prefixed_names = other.clients == Some(ClientNames::Separate);
        !has_prefixed_names && !oauth::have_one_issuer(one, other)
    })?;

    Some((one, other))
}

/// Whether a token issuer, a CA or an external authentication service names the provider's callers,
/// and `clients` does not say how these names relate to others. A user who signs up there as
/// `alice` then passes for the `alice` who has an API key.
fn may_give_any_client_name(provider: &AuthProvider) -> bool {
    let is_external = matches!(provider.method, AuthMethod::External(_));
    (provider.has_outside_names() || is_external) && provider.clients.is_none()
}
