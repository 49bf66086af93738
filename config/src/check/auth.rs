//! Checks the authentication providers of each route, and the scopes, roles and claims that the
//! route requires of callers.

use super::{ConfigDefinitions, webhook};
use crate::{
    AccessRules, AuthMethod, AuthProvider, AuthRule, KeyPart, Limit, LimitMode, RequestVariable,
    Route, ValueTemplatePart,
    file::{ConfigReader, RouteTable, auth::AuthChoice},
    problem::codes,
    source_text::Span,
};
use std::sync::Arc;

/// The value of `auth` for a route without authentication.
pub(super) const NONE: &str = "none";

/// Returns the authentication providers of a route. Without `auth`, the route gets all providers: a
/// route is open only if the file says so. That is an error if there are several and they differ in
/// type or verify webhooks.
pub(super) fn route_providers(
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<Arc<AuthProvider>>> {
    let Some(written) = &table.auth else {
        let all = table
            .meta
            .has_valid(&["auth"])
            .then(|| known.providers.use_all(r))?;
        let kind = |provider: &Arc<AuthProvider>| std::mem::discriminant(&provider.method);

        // One sender of webhooks must not be able to call the routes of another.
        if all
            .iter()
            .skip(1)
            .any(|provider| kind(provider) != kind(&all[0]) || provider.is_webhook())
        {
            let names = all
                .iter()
                .map(|provider| format!("\"{}\"", provider.name))
                .collect::<Vec<_>>()
                .join(", ");

            let at = table
                .r#match
                .as_ref()
                .map_or(table.meta.at, |written| written.at);
            let problem = r.problems.error(
                codes::UNNAMED_PROVIDERS,
                at,
                "this route does not say which providers may let callers in",
            );
            problem.help(format!(
                "write auth = [{names}], or some of them, into the route or [defaults]"
            ));
            return None;
        }

        return Some(all);
    };

    let names = &written.names;
    if names.is_empty() {
        r.problems
            .error(
                codes::EMPTY,
                written.at,
                "`auth` is empty, so no caller could authenticate",
            )
            .help("write auth = \"none\" for a route without authentication");
        return None;
    }

    if names.iter().any(|name| *name.value == *NONE) {
        if names.len() > 1 || written.rule != AuthRule::Any || !written.exempt.is_empty() {
            r.problems
                .error(
                    codes::CONTRADICTION,
                    written.at,
                    "`none` means no authentication and cannot be combined with providers",
                )
                .help("write one or the other");
        }

        report_access_rules(table, "none", written.at, r);
        return Some(Vec::new());
    }

    let named: Vec<_> = names
        .iter()
        .flat_map(|name| {
            known
                .providers
                .resolve_pattern(name, codes::UNKNOWN_PROVIDER, r)
        })
        .collect();

    let providers: Vec<_> = named.into_iter().collect::<Option<_>>()?;
    if written.rule == AuthRule::Optional {
        report_access_rules(table, "optional", written.at, r);
        if let Some(service) = providers
            .iter()
            .find(|provider| matches!(provider.method, AuthMethod::External(_)))
        {
            let message = format!(
                "`{}` cannot be optional: its answer does not tell a missing credential from a \
                 wrong one",
                service.name
            );
            r.problems
                .error(codes::CONTRADICTION, written.at, message)
                .help(
                    "have the service accept such callers, or name a second provider for it with \
                     mode = \"shadow\"",
                );
        }
    }

    Some(providers)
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
/// `auth` is the keyword that lets them pass.
fn report_access_rules(table: &RouteTable, auth: &str, auth_at: Span, r: &mut ConfigReader<'_>) {
    let needs = [
        ("scopes", table.scopes.0.values.is_empty(), table.scopes.at),
        ("roles", table.roles.0.values.is_empty(), table.roles.at),
        ("claims", table.claims.0.is_empty(), table.claims.at),
    ];
    for (key, _, at) in needs.into_iter().filter(|(_, is_empty, _)| !is_empty) {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            at,
            format!("`{key}` needs authentication, and `auth` is `{auth}`"),
        );
        problem
            .help(format!("remove `{key}`, or name the providers in `auth`"))
            .also(auth_at);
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
    let is_open = providers.is_empty() && table.auth.is_none() && table.meta.has_valid(&["auth"]);
    let asks = [
        table.scopes.0.values.first().map(|_| table.scopes.at),
        table.roles.0.values.first().map(|_| table.roles.at),
    ];

    if let Some(at) = asks.into_iter().flatten().next()
        && is_open
    {
        let problem = r.problems.warning(
            codes::NO_EFFECT,
            at,
            "there is no [auth.NAME], so every caller passes, whatever is asked for here",
        );
        problem.help("add the provider that verifies these callers");
    }

    let is_googles = |provider: &&Arc<AuthProvider>| {
        provider
            .login()
            .is_some_and(|login| &*login.issuer == "https://accounts.google.com")
    };

    if let Some(provider) = providers.iter().find(is_googles)
        && table.claims.0.is_empty()
        && !table.meta.is_written("require")
        && rule(table) != AuthRule::Optional
    {
        let at = table
            .r#match
            .as_ref()
            .map_or(table.meta.at, |written| written.at);
        let problem = r.problems.warning(
            codes::NO_EFFECT,
            at,
            format!(
                "`{}` lets everybody with a Google account in here",
                provider.name
            ),
        );

        problem.help(
            "write claims = { hd = \"your.domain\" }, or claims = { email_verified = \"true\" } if \
             that is meant",
        );
    }

    let has_tokens = providers
        .iter()
        .any(|provider| provider.method.has_claims());
    let has_services = providers
        .iter()
        .any(|provider| matches!(provider.method, AuthMethod::External(_)));

    if !has_tokens && !providers.is_empty() {
        if !table.roles.0.values.is_empty() && !has_services {
            let message = "`roles` are in tokens and in the answers of external services, \
                           and this route accepts neither";
            let problem = r
                .problems
                .error(codes::CONTRADICTION, table.roles.at, message);
            problem.help("name a provider of type `jwt`, `entra`, `oidc` or `external` in `auth`");
        }

        if !table.claims.0.is_empty() {
            let message = "`claims` are in tokens, and no provider of this route accepts tokens";
            r.problems
                .error(codes::CONTRADICTION, table.claims.at, message)
                .help("name a provider of type `jwt`, `entra` or `oidc` in `auth`");
        }
    }

    AccessRules {
        scopes: table.scopes.0.clone(),
        roles: table.roles.0.clone(),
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

/// Warns if callers without a plan have no limit on a route, and if no limit names the default
/// `plan` of an auth provider.
pub(super) fn check_plans(
    routes: &[Arc<Route>],
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let providers = &known.providers;

    // Inline limits have no plan.
    let has_plans = known.limits.all.iter().any(|limit| {
        limit
            .value
            .as_ref()
            .is_some_and(|limit| limit.plan.is_some())
    });

    let limits = || {
        routes
            .iter()
            .flat_map(|route| std::iter::once(route).chain(route.inner_routes()))
            .flat_map(|route| &route.limits)
    };

    let exempts_callers_without_plan = |route: &&Arc<Route>| {
        let mut plans = route
            .limits
            .iter()
            .filter(|limit| limit.plan.is_some())
            .peekable();

        let has_default = route
            .providers
            .iter()
            .any(|provider| provider.plan.is_some());

        let all = route
            .limits
            .iter()
            .filter(|limit| limit.mode == LimitMode::Enforce)
            .all(|limit| limit.plan.is_some());
        !route.providers.is_empty() && !has_default && plans.peek().is_some() && all
    };

    // Only the first route is reported, because the same change corrects the others.
    if let Some(route) = routes
        .iter()
        .take_while(|_| has_plans)
        .find(exempts_callers_without_plan)
    {
        let provider = &route.providers[0];
        let found = providers
            .all
            .iter()
            .find(|definition| definition.name.as_ref() == provider.name.as_str());

        if let Some(definition) = found {
            let message = format!(
                "a client without a plan passes every limit of route `{}`",
                route.id
            );
            let problem = r.problems.warning(codes::NO_PLAN, definition.at, message);
            problem.help(format!(
                "add `plan` to [auth.{}] for clients that have none, or a limit for all callers",
                provider.name
            ));
        }
    }

    for definition in &providers.all {
        let Some(plan) = definition
            .value
            .as_ref()
            .and_then(|provider| provider.plan.as_ref())
        else {
            continue;
        };

        let has_importance = routes
            .iter()
            .any(|route| route.importance.plans.contains_key(plan));
        let is_plan = |value: &ValueTemplatePart| {
            *value == ValueTemplatePart::Variable(RequestVariable::Plan)
        };

        let chooses = routes
            .iter()
            .any(|route| route.choosing_values().any(is_plan));
        if !has_importance && !chooses && !limits().any(|limit| limit.plan.as_ref() == Some(plan)) {
            let message = format!("no limit of a route is for plan `{plan}`");
            r.problems
                .warning(codes::NO_EFFECT, definition.at, message)
                .help(format!(
                    "write plan = \"{plan}\" into a [limit.NAME] that routes name"
                ));
        }
    }
}

/// Warns of routes that accept client certificates, if none of their listeners asks for one, or if
/// these trust different CAs.
pub(super) fn check_certificate_listeners(
    routes: &[Arc<Route>],
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    // A document that is checked alone does not know the listeners of the nodes.
    if r.is_for_any_node {
        return;
    }

    for definition in &known.providers.all {
        let Some(provider) = definition
            .value
            .as_ref()
            .filter(|it| matches!(it.method, AuthMethod::Certificate(_)))
        else {
            continue;
        };

        let accepts = |route: &Arc<Route>| route.has_provider(&provider.name);

        // Only the first route is reported, because the same change corrects the others.
        let found = routes
            .iter()
            .filter(|route| accepts(route) || route.inner_routes().any(accepts))
            .find_map(|route| {
                let named = &route.matcher.listeners;
                let listeners = known
                    .listeners
                    .all
                    .iter()
                    .filter_map(|listener| listener.value.as_ref());

                let asking = listeners.filter(|it| {
                    it.asks_for_certificates() && (named.is_empty() || named.contains(&it.name))
                });
                let mut authorities =
                    asking.map(|listener| listener.tls.as_ref().map(|tls| &tls.client_ca));
                let Some(first) = authorities.next() else {
                    let help = "add `client_ca` to the listener's `tls`, with client_auth = \
                                \"optional\" if other callers have none";
                    return Some((
                        format!(
                            "no listener of route `{}` asks callers for a certificate",
                            route.id
                        ),
                        help,
                    ));
                };

                (named.is_empty() && authorities.any(|other| other != first)).then(|| {
                    let message = format!(
                        "route `{}` accepts the names of several `client_ca`, each of which can \
                         issue any name",
                        route.id
                    );
                    (
                        message,
                        "name the listeners that are meant in the route's `listen`",
                    )
                })
            });

        if let Some((message, help)) = found {
            r.problems
                .warning(codes::NO_EFFECT, definition.at, message)
                .help(help);
        }
    }
}

/// Warns of limits by client, API key or plan on a route without authentication.
pub(super) fn check_anonymous_limits(
    limits: &[Arc<Limit>],
    providers: &[Arc<AuthProvider>],
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    if !providers.is_empty() {
        return;
    }

    for limit in limits {
        if limit
            .key
            .iter()
            .any(|part| matches!(part, KeyPart::Client | KeyPart::ApiKey | KeyPart::Claim(_)))
        {
            let message = format!(
                "limit `{}` counts by client or credential, and this route has no authentication",
                limit.name
            );
            r.problems
                .warning(codes::NO_EFFECT, at, message)
                .help("add [auth.NAME], or count by client_ip");
        }

        if let Some(plan) = &limit.plan {
            let message = format!(
                "limit `{}` is for callers of plan `{plan}`, and this route has no authentication",
                limit.name
            );
            r.problems
                .warning(codes::NO_EFFECT, at, message)
                .help("add [auth.NAME], or remove the limit");
        }
    }
}
