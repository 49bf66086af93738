//! Checks where callers' tokens are sent, which providers share the names of clients, and `account`
//! of a route.

use super::{ConfigDefinitions, route::Conflict};
use crate::file::{ConfigReader, auth::AccountTable};
use config::{
    AccountPolicy, AuthMethod, AuthProvider, AuthRule, CacheSharing, ClientNames, LimitMode,
    OperatorRule, PathPattern, Route, ServiceConfig, TokenIssuer,
    allowances::NodeIdentity,
    client_values,
    path_pattern::literal,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

/// Checks that the providers of a route, its versions and its operations fit each other and what
/// the route does.
pub(super) fn check_route(
    route: &Route,
    at: Span,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    if let Some(Conflict { message, help }) = route.with_inner_routes().find_map(contradiction) {
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help(help);
    } else if let Some(Conflict { message, help }) = route.with_inner_routes().find_map(leak) {
        r.problems
            .error(codes::PASSED_SECRET, at, message)
            .help(help);
    } else if let Some(Conflict { message, help }) =
        route.with_inner_routes().find_map(shared_cache)
    {
        // By `per`, the file says that these responses are the same for the callers that share them.
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help(help);
    }

    if let Some(open) = route
        .with_inner_routes()
        .find(|route| is_open_without_token(route))
    {
        let message = format!(
            "route `{}` allows callers without a valid token, but they will receive 401 because \
             its service uses token exchange",
            open.id
        );
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("route these callers to a service with `oauth2` credentials or no credentials");
    }

    for mirror in route.mirrors() {
        if let Some(definition) = known.services.get(mirror.service.as_str())
            && let Some(service) = &definition.value
            && lacks_token(route, service)
        {
            let message = format!(
                "mirror `{}` uses token exchange, but this route accepts no tokens that the mirror \
                 can exchange",
                service.name
            );
            r.problems.error(codes::NO_EFFECT, at, message).help(
                "add the route's token provider to `credentials.from` of the mirror's service; \
                 otherwise the mirror receives no requests",
            );
        }
    }
}

/// Returns the first reason why the route cannot work with its providers.
/// Whether `auth.except`, `auth.optional` or shadow mode admits callers that cannot be served.
fn is_open_without_token(route: &Route) -> bool {
    let mut providers = route.providers.iter();
    let is_open = !route.access.exempt.is_empty()
        || route.auth_rule == AuthRule::Optional
        || providers.all(|provider| provider.mode == LimitMode::Shadow);

    is_open && route.needs_callers_token()
}

fn contradiction(route: &Route) -> Option<Conflict> {
    two_issuers(route)
        .or_else(|| nothing_to_exchange(route))
        .or_else(|| unbound_account(route))
}

/// Returns the first way in which a caller's token reaches another party.
fn leak(route: &Route) -> Option<Conflict> {
    token_for_other_provider(route).or_else(|| token_for_fallback(route))
}

/// Finds two providers that each send the caller's token to a party of their own, an issuer and an
/// external service. Each party would see the other's tokens, which is meant only if callers have
/// to pass all providers.
fn token_for_other_provider(route: &Route) -> Option<Conflict> {
    if route.auth_rule == AuthRule::All {
        return None;
    }

    let introspecting = route.providers.iter().find(|provider| {
        provider.introspection().is_some() && provider.header == http::header::AUTHORIZATION
    })?;
    let external = route
        .providers
        .iter()
        .find(|provider| matches!(provider.method, AuthMethod::External(_)))?;

    Some(Conflict {
        message: format!(
            "providers `{}` and `{}` both send the caller's token to a remote server, so each \
             server would receive tokens intended for the other",
            introspecting.name, external.name
        ),
        help: "use a separate route for each provider",
    })
}

/// Finds a fallback that gets the caller's own token, while the route's service gets only the one
/// that it is exchanged for.
fn token_for_fallback(route: &Route) -> Option<Conflict> {
    let exchanges_tokens = route
        .sides()
        .any(|service| service.token_exchange().is_some());
    if !exchanges_tokens {
        return None;
    }

    let provider = route.providers.iter().find(|provider| {
        provider.forwards_token()
            && !route
                .request
                .headers
                .removes_original(provider.header.as_str())
    })?;
    let header = provider.header.as_str();

    let fallback = route.fallbacks().iter().find(|fallback| {
        let credentials = fallback.service.credentials.as_ref();
        let is_replaced = credentials
            .is_some_and(|own| own.header() == header || config::KEY_HEADERS.contains(&header));
        !is_replaced && !fallback.request.headers.removes_original(header)
    })?;

    Some(Conflict {
        message: format!(
            "fallback `{}` receives the caller's original token, because provider `{}` sets \
             `forward`",
            fallback.service.name, provider.name
        ),
        help: "set `credentials` on the fallback service, or remove the header in the fallback, as \
               in `request.remove = [\"authorization\"]`",
    })
}

/// Finds a cache that would give one caller the response to another caller's exchanged token.
fn shared_cache(route: &Route) -> Option<Conflict> {
    let cache = route.cache.as_ref()?;
    if cache.per == CacheSharing::Caller {
        return None;
    }

    let service = route
        .sides()
        .find(|service| service.token_exchange().is_some())?;

    Some(Conflict {
        message: format!(
            "responses from service `{}` depend on the caller's token, but `per = \"{}\"` shares \
             them between callers",
            service.name, cache.per
        ),
        help: "remove `per`, or use `oauth2` credentials for the service",
    })
}

/// Whether the service exchanges callers' tokens, and the route accepts none that it can exchange.
fn lacks_token(route: &Route, service: &ServiceConfig) -> bool {
    service.token_exchange().is_some_and(|exchange| {
        !route
            .providers
            .iter()
            .any(|provider| exchange.takes_tokens_of(provider))
    })
}

/// Finds two providers that both ask their issuer about each token (introspection, RFC 7662).
fn two_issuers(route: &Route) -> Option<Conflict> {
    let mut introspecting = route
        .providers
        .iter()
        .filter(|provider| provider.introspection().is_some());
    let first = introspecting.next()?;
    let second = introspecting.next()?;

    Some(Conflict {
        message: format!(
            "opaque tokens do not identify their issuer, so tokens for provider `{}` would be sent \
             to provider `{}`",
            first.name, second.name
        ),
        help: "keep one `introspection` provider in `auth`, and move the other to a separate route",
    })
}

/// Finds a service that exchanges the caller's token, on a route that accepts no such token.
fn nothing_to_exchange(route: &Route) -> Option<Conflict> {
    let service = route
        .own_destinations()
        .filter_map(|destination| destination.answering())
        .find(|service| lacks_token(route, service))?;

    Some(Conflict {
        message: format!(
            "service `{}` uses token exchange, but route `{}` accepts no tokens that the service \
             can exchange",
            service.name, route.id
        ),
        help: "add a token provider to the route's `auth`, and list it in the service's \
               `credentials.from` (not needed if `token_url` starts with the provider's `issuer`); \
               on a login provider, also set `forward = true`",
    })
}

/// Finds an `account` on a route that lets callers pass whose issuer is unknown.
fn unbound_account(route: &Route) -> Option<Conflict> {
    let is_unbound = route.account().is_some() && !knows_issuer_of_each_caller(route);
    if !is_unbound {
        return None;
    }

    Some(Conflict {
        message: "`account` requires every caller to have a known issuer and subject, but this \
                  route's `auth` does not guarantee that"
            .into(),
        help: "restrict `auth` to providers of type `oidc`, `entra`, `introspection`, or `jwt` \
               with an `issuer` URL, and do not use shadow mode",
    })
}

fn knows_issuer_of_each_caller(route: &Route) -> bool {
    route.auth_rule == AuthRule::Any
        && route.protection().needs_credentials()
        && route
            .providers
            .iter()
            .all(|provider| enforces_issuer(provider))
}

fn enforces_issuer(provider: &AuthProvider) -> bool {
    provider.mode == LimitMode::Enforce
        && provider
            .token_policy()
            .is_some_and(|policy| policy.issuer != TokenIssuer::Any)
}

/// Reports a service that needs a caller's token, but gets its requests from a part of shoal that
/// has none. `sender` names that part in the message.
pub(super) fn check_without_caller(
    service: &ServiceConfig,
    sender: &str,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    if service.token_exchange().is_some() {
        let message = format!(
            "service `{}` uses token exchange, but {sender} does not carry the caller's token, so \
             there is nothing to exchange",
            service.name
        );
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("use a service with `oauth2` credentials");
    }
}

/// Checks `account` of a route, under which callers manage their own API keys.
pub(super) fn account(
    table: &Spanned<AccountTable>,
    pattern: &PathPattern,
    r: &mut ConfigReader<'_>,
) -> Option<AccountPolicy> {
    r.permit_identity(NodeIdentity::Clients, table.at)?;

    let path = fixed_path(pattern);
    let takes_all_below = pattern.catch_all.is_some() && pattern.rest_begins.is_none();
    if path.is_none() || !takes_all_below {
        let problem = r.problems.error(
            codes::BAD_PATH,
            table.at,
            "`account` requires a `match` with a fixed path prefix followed by a catch-all",
        );
        problem.help("use a pattern such as `match = \"/account/**\"`");
    }

    for scope in table.scopes.0.iter() {
        if let Err(why) = client_values::scope(scope) {
            r.problems
                .error(
                    codes::BAD_TEXT,
                    scope.at,
                    format!("invalid entry in `account.scopes`: {why}"),
                )
                .help("list each scope separately");
        }
    }

    if let Some(plan) = &table.plan
        && let Err(why) = client_values::new_name(plan)
    {
        r.problems
            .error(
                codes::BAD_TEXT,
                plan.at,
                format!("invalid `account.plan`: {why}"),
            )
            .help("choose another plan name");
    }

    Some(AccountPolicy {
        path: path?.into(),
        keys: table.keys.get(),
        plan: table.plan.as_ref().map(|plan| plan.value.clone()),
        scopes: table
            .scopes
            .0
            .iter()
            .map(|scope| scope.value.clone())
            .collect(),
        expires: table.expires?.value,
        client_ref: table.client_ref.value,
    })
}

/// Returns the path before the catch-all, unless it has a capture.
fn fixed_path(pattern: &PathPattern) -> Option<String> {
    let mut path = String::new();
    for segment in &pattern.segments {
        path.push('/');
        path.push_str(literal(segment)?);
    }
    Some(path)
}

/// Reports names in a service's `credentials.from` that are not those of auth providers.
pub(super) fn report_unknown_sources(known: &ConfigDefinitions, r: &mut ConfigReader<'_>) {
    for definition in &known.services.all {
        let names = definition
            .value
            .iter()
            .filter_map(|service| service.token_exchange())
            .flat_map(|exchange| &exchange.from);

        for name in names.filter(|name| known.providers.get(name).is_none()) {
            let problem = r.problems.error(
                codes::NO_EFFECT,
                definition.at,
                format!("`credentials.from` refers to unknown provider `{name}`"),
            );
            problem.help("use the name of an [auth.NAME] section");
        }
    }
}

/// Requires `clients` of each provider whose callers an issuer or a CA names, if another provider
/// can give the same names. Limits, usage and bans would take them for one caller.
pub(super) fn check_shared_names(
    routes: &[Arc<Route>],
    operators: &[OperatorRule],
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let is_only_for_operators = |provider: &AuthProvider| {
        let mut routes = routes.iter().flat_map(|route| route.with_inner_routes());
        operators.iter().any(|rule| rule.auth == provider.name)
            && !routes.any(|route| route.has_provider(&provider.name))
    };
    let naming: Vec<_> = known
        .providers
        .valid()
        .filter(|(_, provider)| gives_plain_names(provider) && !is_only_for_operators(provider))
        .collect();

    for (at, provider) in &naming {
        if provider.clients.is_none()
            && may_give_any_name(provider)
            && let Some((other_at, other)) = naming
                .iter()
                .find(|(_, other)| !have_one_issuer(provider, other))
        {
            let message = format!(
                "provider `{}` must set `clients`: its callers can have the same names as those of \
                 provider `{}`",
                provider.name, other.name
            );
            let help = format!(
                "in [auth.{0}], set `clients = \"separate\"` to name its callers `{0}:NAME`, or \
                 `clients = \"records\"` if the same name means the same client",
                provider.name
            );
            r.problems
                .error(codes::SHARED_NAMES, *at, message)
                .help(help)
                .also(*other_at);
        }
    }
}

/// Whether a provider names callers, without a prefix. A webhook's caller is the provider itself,
/// and most external services only judge a caller that another provider has named.
fn gives_plain_names(provider: &AuthProvider) -> bool {
    provider.clients != Some(ClientNames::Separate)
        && !matches!(
            provider.method,
            AuthMethod::Webhook(_) | AuthMethod::External(_)
        )
}

/// Whether an outside party chooses the names. If the name is the issuer's own, the file has it.
fn may_give_any_name(provider: &AuthProvider) -> bool {
    let is_named_by_file = provider.token_policy().is_some_and(|policy| {
        policy.claims.client.as_deref() == Some("iss")
            && matches!(policy.issuer, TokenIssuer::Exact(_))
    });

    provider.has_outside_names() && !is_named_by_file
}

/// Whether a client name means the same caller at both providers. Token providers that accept any
/// issuer are compared by their keys, and providers without tokens by their type.
pub(super) fn have_one_issuer(one: &AuthProvider, other: &AuthProvider) -> bool {
    match (one.token_policy(), other.token_policy()) {
        (Some(one), Some(other)) => {
            one.issuer == other.issuer && (one.issuer != TokenIssuer::Any || one.keys == other.keys)
        }
        _ => std::mem::discriminant(&one.method) == std::mem::discriminant(&other.method),
    }
}
