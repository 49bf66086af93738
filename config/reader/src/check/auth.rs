//! Checks the authentication providers of each route, and the scopes, roles and claims that the
//! route requires of callers.

use super::{ConfigDefinitions, span_of, webhook};
use crate::file::{ConfigReader, RouteTable, auth::AuthChoice};
use config::{
    AccessRules, AuthMethod, AuthProvider, AuthRule, KeyPart, Limit, RequestVariable, Route,
    ValueTemplatePart, problem::codes, source_text::Span,
};
use std::sync::Arc;

/// The value of `auth` for a route without authentication.
pub(super) const NONE: &str = "none";

/// Returns the authentication providers of a route. Without `auth`, the route gets the file's only
/// provider. With several that is an error, or each new one would let its callers into the route.
pub(super) fn route_providers(
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<Arc<AuthProvider>>> {
    let Some(written) = &table.auth else {
        return implied_provider(table, known, r);
    };

    let names = &written.names;
    if names.is_empty() {
        r.problems
            .error(
                codes::EMPTY,
                written.at,
                "`auth` is empty, so no caller can authenticate",
            )
            .help("set `auth = \"none\"` to disable authentication on this route");
        return None;
    }

    if names.iter().any(|name| *name.value == *NONE) {
        let stands_alone =
            names.len() == 1 && written.rule == AuthRule::Any && written.exempt.is_empty();
        if !stands_alone {
            r.problems
                .error(
                    codes::CONTRADICTION,
                    written.at,
                    "`none` disables authentication and cannot be combined with providers",
                )
                .help("use either \"none\" or a list of providers");
        }

        report_access_rules(table, "`auth` is `none`", Some(written.at), r);
        return Some(Vec::new());
    }

    // All names are resolved before giving up, so that each unknown one is reported.
    let mut resolved = Vec::new();
    for name in names {
        resolved.extend(
            known
                .providers
                .resolve_pattern(name, codes::UNKNOWN_PROVIDER, r),
        );
    }
    let providers: Vec<_> = resolved.into_iter().collect::<Option<_>>()?;

    if written.rule == AuthRule::Optional {
        report_access_rules(table, "`auth` is `optional`", Some(written.at), r);
        report_optional_service(&providers, written.at, r);
    }

    Some(providers)
}

/// Returns the provider of a route without `auth`, or none if the file defines none.
fn implied_provider(
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<Arc<AuthProvider>>> {
    if !table.meta.has_valid(&["auth"]) {
        return None;
    }

    let all = known.providers.use_all(r);
    match &known.providers.all[..] {
        [] => report_access_rules(table, "no provider is defined", None, r),
        [_] => {}
        several => {
            let lines: Vec<_> = several
                .iter()
                .map(|provider| format!("`auth = \"{}\"`", provider.name))
                .collect();
            let message = "several providers are defined, and the route does not say which of them \
                           it accepts";
            let help = format!("add {} to the route or to [defaults]", lines.join(" or "));
            r.problems
                .error(codes::UNNAMED_PROVIDERS, route_span(table), message)
                .help(help);
            return None;
        }
    }

    Some(all)
}

/// Reports an external service among the providers of a route whose authentication is optional.
fn report_optional_service(providers: &[Arc<AuthProvider>], at: Span, r: &mut ConfigReader<'_>) {
    let Some(service) = providers.iter().find(|provider| is_external(provider)) else {
        return;
    };

    let message = format!(
        "external provider `{}` cannot be optional: its response does not distinguish missing from \
         invalid credentials",
        service.name
    );
    r.problems.error(codes::CONTRADICTION, at, message).help(
        "make the auth service allow anonymous callers, or define a second provider for that \
         service with `mode = \"shadow\"` and use it on this route",
    );
}

fn is_external(provider: &AuthProvider) -> bool {
    matches!(provider.method, AuthMethod::External(_))
}

/// Returns where a problem of the whole route is reported: at its `match`, if it has one.
fn route_span(table: &RouteTable) -> Span {
    span_of(&table.r#match).unwrap_or(table.meta.at)
}

/// Whether this value of `auth` lets callers without a credential pass.
pub(super) fn is_open(auth: &AuthChoice) -> bool {
    auth.rule == AuthRule::Optional || auth.names.iter().any(|name| *name.value == *NONE)
}

/// Returns how a route combines its authentication providers: any (the default), all, or optional.
pub(super) fn rule(table: &RouteTable) -> AuthRule {
    table
        .auth
        .as_ref()
        .map_or(AuthRule::Any, |written| written.rule)
}

/// Reports `scopes`, `roles` and `claims` on a route that lets callers without a credential pass.
fn report_access_rules(
    table: &RouteTable,
    why: &str,
    auth_at: Option<Span>,
    r: &mut ConfigReader<'_>,
) {
    let rules = [
        ("scopes", table.scopes.is_empty(), table.scopes.at),
        ("roles", table.roles.is_empty(), table.roles.at),
        ("claims", table.claims.0.is_empty(), table.claims.at),
    ];
    for (key, is_empty, at) in rules {
        if is_empty {
            continue;
        }

        let message = format!("`{key}` requires authentication, but {why}");
        let problem = r.problems.error(codes::CONTRADICTION, at, message);
        match auth_at {
            Some(auth_at) => problem
                .help(format!(
                    "remove `{key}`, or list the required providers in `auth`"
                ))
                .also(auth_at),
            None => problem.help(format!("add an [auth.NAME] provider, or remove `{key}`")),
        };
    }
}

/// Checks and returns the scopes, roles and claims that a route requires of its callers. Claims are
/// in tokens, and roles also in the answers of external services, so some provider of the route has
/// to be of that kind.
pub(super) fn access_rules(
    table: &RouteTable,
    providers: &[Arc<AuthProvider>],
    r: &mut ConfigReader<'_>,
) -> AccessRules {
    webhook::check_route(table, providers, rule(table), r);
    if !providers.is_empty() {
        check_sources_of_roles_and_claims(table, providers, r);
    }

    AccessRules {
        scopes: table.scopes.value.clone(),
        roles: table.roles.value.clone(),
        claims: table
            .claims
            .0
            .iter()
            .map(|(name, values)| (name.value.clone(), values.0.clone()))
            .collect(),
        exempt: table
            .auth
            .as_ref()
            .map(|auth| auth.exempt.clone())
            .unwrap_or_default(),
    }
}

/// Reports `roles` and `claims` that no provider of the route can supply.
fn check_sources_of_roles_and_claims(
    table: &RouteTable,
    providers: &[Arc<AuthProvider>],
    r: &mut ConfigReader<'_>,
) {
    if providers
        .iter()
        .any(|provider| provider.method.has_claims())
    {
        return;
    }

    let has_services = providers.iter().any(|provider| is_external(provider));
    if !table.roles.is_empty() && !has_services {
        let message = "`roles` requires a token provider or an external provider on this route";
        r.problems
            .error(codes::CONTRADICTION, table.roles.at, message)
            .help("add a provider of type `jwt`, `entra`, `oidc` or `external` to `auth`");
    }

    if !table.claims.0.is_empty() {
        let message = "`claims` requires a token or login provider on this route";
        r.problems
            .error(codes::CONTRADICTION, table.claims.at, message)
            .help("add a provider of type `jwt`, `entra` or `oidc` to `auth`");
    }
}

/// Warns if no limit names the default `plan` of an auth provider. A plan is a client's tier, such
/// as `free`; a limit with a `plan` counts only the clients of that tier.
pub(super) fn check_plans(
    routes: &[Arc<Route>],
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    for (at, provider) in known.providers.valid() {
        if let Some(plan) = &provider.plan
            && !routes.iter().any(|route| uses_plan(route, plan))
        {
            let message = format!("no route has a limit for plan `{plan}`");
            let help = format!("set `plan = \"{plan}\"` in a [limit.NAME] that a route uses");
            r.problems
                .warning(codes::INACTIVE_SETTING, at, message)
                .help(help);
        }
    }
}

/// Whether having this plan makes a difference to a caller of the route.
fn uses_plan(route: &Arc<Route>, plan: &Arc<str>) -> bool {
    let plan_variable = ValueTemplatePart::Variable(RequestVariable::Plan);
    let mut limits = std::iter::once(route)
        .chain(route.inner_routes())
        .flat_map(|route| &route.limits);

    route.importance.plans.contains_key(plan)
        || route.choosing_values().any(|value| *value == plan_variable)
        || limits.any(|limit| limit.plan.as_ref() == Some(plan))
}

/// Warns of routes that accept client certificates, if none of their listeners asks for one.
pub(super) fn check_certificate_listeners(
    routes: &[Arc<Route>],
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    // A document that is checked alone does not know the listeners of the nodes.
    if r.is_for_any_node {
        return;
    }

    for (at, provider) in known.providers.valid() {
        if !matches!(provider.method, AuthMethod::Certificate(_)) {
            continue;
        }

        // Only the first route is reported, because the same change corrects the others.
        let Some(route) = routes
            .iter()
            .find(|route| accepts_provider(route, provider) && !gets_certificates(route, known))
        else {
            continue;
        };

        let message = format!(
            "route `{}` accepts client certificates, but none of its listeners requests one",
            route.id
        );
        let help = "add `client_ca` to the listener's `tls`, and set `client_auth = \"optional\"` \
                    if some callers have no certificate";
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help(help);
    }
}

/// Whether the route, or one of its versions or operations, has this provider.
fn accepts_provider(route: &Route, provider: &AuthProvider) -> bool {
    route.has_provider(&provider.name)
        || route
            .inner_routes()
            .any(|inner| inner.has_provider(&provider.name))
}

/// Whether a listener of the route asks callers for a certificate.
fn gets_certificates(route: &Route, known: &ConfigDefinitions) -> bool {
    let named = &route.matcher.listeners;
    known
        .listeners
        .values()
        .filter(|listener| named.is_empty() || named.contains(&listener.name))
        .any(|listener| listener.asks_for_certificates())
}

/// Reports limits by client, API key or plan on a route without authentication. Unless they are
/// the route's own (`is_own`), they are meant for other routes.
pub(super) fn check_anonymous_limits(
    limits: &[Arc<Limit>],
    providers: &[Arc<AuthProvider>],
    (at, is_own): (Span, bool),
    r: &mut ConfigReader<'_>,
) {
    if !providers.is_empty() {
        return;
    }

    for limit in limits {
        let counts_by_identity = limit
            .key
            .iter()
            .any(|part| matches!(part, KeyPart::Client | KeyPart::ApiKey | KeyPart::Claim(_)));
        if counts_by_identity {
            let message = format!(
                "limit `{}` is keyed by client or credential, but this route has no authentication",
                limit.name
            );
            r.problems
                .ineffective(is_own, codes::NO_EFFECT, at, message)
                .help("add an [auth.NAME] provider, or key the limit by `client_ip`");
        }

        if let Some(plan) = &limit.plan {
            let message = format!(
                "limit `{}` applies to plan `{plan}`, but this route has no authentication",
                limit.name
            );
            r.problems
                .ineffective(is_own, codes::NO_EFFECT, at, message)
                .help("add an [auth.NAME] provider, or remove the limit");
        }
    }
}
