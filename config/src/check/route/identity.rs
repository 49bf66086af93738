//! Checks the values of the caller's identity that choose a route's path or operation.

use crate::{
    AuthMethod, AuthProvider, AuthRule, LimitMode, OTHER_OPERATIONS, PathPattern, PathTemplate,
    PathTemplatePart, RequestVariable, Route, ValueTemplatePart,
    check::{limit, oauth},
    file::{ConfigReader, text::PathTemplateText},
    header_names::ClaimRead,
    pattern,
    problem::codes,
    source_text::{Span, Spanned},
};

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

    for (part, (name, at)) in named.zip(&written.uses) {
        match pattern::placeholder(name, path).filter(ValueTemplatePart::is_of_identity) {
            Some(value) => {
                if let ValueTemplatePart::Claim(name) = &value {
                    r.header_names.read_claim(ClaimRead::Named(name.clone()));
                }
                *part = PathTemplatePart::Identity(value);
            }
            None => check_capture(name, *at, path, r),
        }
    }

    for segment in template
        .0
        .split(|part| matches!(part, PathTemplatePart::Literal(text) if text.contains('/')))
    {
        let names = segment
            .iter()
            .filter(|part| !matches!(part, PathTemplatePart::Literal(_)));
        if names.count() > 1
            && segment
                .iter()
                .any(|part| matches!(part, PathTemplatePart::Identity(_)))
        {
            let message = "a value of the caller shares a segment with another placeholder, \
                           so two callers could get the same path";
            r.problems
                .error(codes::CONTRADICTION, written.at, message)
                .help("write a slash between them, as in /users/{claim.sub}/{id}");
        }
    }

    let is_rest = |part: &PathTemplatePart| {
        matches!(
            (part, &path.catch_all),
            (PathTemplatePart::Capture(name), Some(rest)) if *name == rest.0
        )
    };

    if template
        .0
        .iter()
        .skip_while(|part| !is_rest(part))
        .any(|part| matches!(part, PathTemplatePart::Identity(_)))
    {
        let message = "a value of the caller follows the rest of the path, so a caller could write \
                       another value in its place";
        r.problems
            .error(codes::CONTRADICTION, written.at, message)
            .help("write it first, as in /users/{claim.sub}/{rest}");
    }

    template
}

/// Reports a name in a path that is no capture.
pub(super) fn check_capture(name: &str, at: Span, path: &PathPattern, r: &mut ConfigReader<'_>) {
    if ValueTemplatePart::of_prefixed_name(name).is_none() {
        return limit::check_capture(name, at, path, r);
    }

    let help = "a path takes captures of the match; `request.path` also takes {claim.NAME}, \
                {client}, {client.ATTRIBUTE}, {client_ref}, {plan} and {cert.FIELD}";
    r.problems
        .error(
            codes::BAD_CAPTURE,
            at,
            format!("`{name}` cannot be a part of this path"),
        )
        .help(help);
}

/// Warns of a value that no provider of the route gives, or that two issuers give.
pub(super) fn check_providers(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    warn_of_replaced_path(route, at, r);
    let all = [route]
        .into_iter()
        .chain(route.inner_routes().map(|inner| &**inner));

    // An operation of an OpenAPI document may have other providers than its route.
    for route in all.filter(|route| route.operations.is_none() && route.versions.is_none()) {
        for value in route.choosing_values() {
            let giving: Vec<&AuthProvider> = route
                .providers
                .iter()
                .map(|it| &**it)
                .filter(|it| gives(it, value))
                .collect();

            if giving.is_empty() && !r.has_only_some {
                let message = format!(
                    "no enforced provider of `{}` gives {value}, so requests without it are \
                     refused",
                    route.id
                );
                r.problems
                    .warning(codes::NO_EFFECT, at, message)
                    .help("name one in `auth` that has this value and is not in shadow mode");
                return;
            }

            if route.auth_rule == AuthRule::Optional {
                let message = format!(
                    "`{}` needs {value}, so callers without a credential are refused although \
                     `auth` is optional",
                    route.id
                );
                r.problems
                    .warning(codes::NO_EFFECT, at, message)
                    .help("require the credential, so that callers are asked for it");
                return;
            }

            if let Some([one, other]) = two_sources(route, value, &giving) {
                let message = format!(
                    "a caller of `{}` with the same {value} passes for one of `{}`",
                    one.name, other.name
                );

                let help = "give each provider a route of its own; for {client}, \
                            `clients` of a provider says whose names it has";
                r.problems
                    .warning(codes::SHARED_NAMES, at, message)
                    .help(help);
                return;
            }
        }
    }
}

/// Warns of a version, an operation or a fallback whose own path lacks the value that keeps the
/// route's callers apart.
fn warn_of_replaced_path(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    for inner in [route]
        .into_iter()
        .chain(route.inner_routes().map(|inner| &**inner))
    {
        let is_dropped = |value: &&ValueTemplatePart| {
            let is_for_one = inner.body_operation().is_some_and(|own| {
                own.by.identity() == Some(*value) && &*own.name != OTHER_OPERATIONS
            });
            let mut requests = inner
                .fallbacks()
                .iter()
                .map(|fallback| &fallback.request)
                .chain([&*inner.request]);
            !is_for_one
                && requests.any(|request| {
                    request.path.is_some() && request.identity_in_path().all(|own| own != *value)
                })
        };

        if let Some(value) = route
            .request
            .identity_in_path()
            .chain(inner.request.identity_in_path())
            .find(is_dropped)
        {
            let message = format!(
                "`{}` or its fallback replaces the path with one that lacks {value}",
                inner.id
            );
            r.problems
                .warning(codes::NO_EFFECT, at, message)
                .help("write the value into that path too, or give it a route of its own");
            return;
        }
    }
}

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

/// Returns two providers that may give the same value to different callers.
fn two_sources<'p>(
    route: &Route,
    value: &ValueTemplatePart,
    giving: &[&'p AuthProvider],
) -> Option<[&'p AuthProvider; 2]> {
    let one = giving.iter().find(|provider| match value {
        _ if route.auth_rule == AuthRule::All => false,
        ValueTemplatePart::Claim(_) => true,
        ValueTemplatePart::Variable(RequestVariable::Client) => {
            (provider.has_outside_names() || matches!(provider.method, AuthMethod::External(_)))
                && provider.clients.is_none()
        }
        _ => false,
    })?;

    let has_own_names = |other: &AuthProvider| {
        matches!(value, ValueTemplatePart::Variable(_))
            && other.clients == Some(crate::ClientNames::Separate)
    };

    Some([
        one,
        giving
            .iter()
            .find(|other| !oauth::have_one_issuer(one, other) && !has_own_names(other))?,
    ])
}
