//! Checks `[tokens]`, and that no route has a path that a listener answers itself.

use super::{Definitions, provider::address};
use crate::{
    AuthMethod, AuthProvider, JWKS_PATH, ListenerConfig, METADATA_PATHS, NodeConfig, PathPattern,
    PathSegment, Route, RoutingTable, TokenKeySource, TokensConfig,
    file::{ConfigReader, tokens::TokensTable},
    pattern::parse_path,
    problem::codes,
    source_text::Spanned,
};
use std::{sync::Arc, time::Duration};

/// The maximum lifetime of a token. A revoked token is remembered for two days.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const LIFETIME_MIN: Duration = Duration::from_secs(60);

pub(super) fn tokens(
    table: Option<Spanned<TokensTable>>,
    r: &mut ConfigReader<'_>,
) -> TokensConfig {
    let Some(table) = table.map(|table| table.value) else {
        return TokensConfig::default();
    };

    let path = &table.path;
    let parsed = if path.value.starts_with('/') {
        parse_path(&path.value).ok()
    } else {
        None
    };

    let is_plain = parsed.is_some_and(|path| {
        path.catch_all.is_none()
            && path
                .segments
                .iter()
                .all(|segment| matches!(segment, PathSegment::Literal(text) if !text.is_empty()))
    });

    if !is_plain {
        let problem = r.problems.error(
            codes::BAD_PATH,
            path.at,
            format!(
                "`{}` is not a path at which callers could get tokens",
                path.value
            ),
        );
        problem
            .help("write a path without captures and without a slash at its end, as in \"/auth\"");
    }

    if let Some(issuer) = &table.issuer {
        let is_address = address(issuer, r).is_some();
        if is_address && (issuer.value.contains(['?', '#']) || issuer.value.ends_with('/')) {
            let problem = r.problems.error(
                codes::BAD_URL,
                issuer.at,
                format!("`{}` cannot name an issuer", issuer.value),
            );
            problem.help("remove the query, the fragment and the last slash (RFC 8414, section 2)");
        }
    }

    let lifetime = table.lifetime.value;
    if !(LIFETIME_MIN..=LIFETIME_MAX).contains(&lifetime) {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            table.lifetime.at,
            "`lifetime` must be from 1m to 24h",
        );
        problem.help("clients get a new token whenever they need one");
    }

    let text = |value: Option<Spanned<Arc<str>>>| value.map(|value| value.value);
    TokensConfig {
        path: table.path.value,
        issuer: text(table.issuer),
        audience: text(table.audience),
        lifetime,
        password_grant: table.password_grant.value,
    }
}

/// Warns of settings with which the gateway's own token endpoint would issue no token, or none of
/// its tokens would be accepted.
pub(super) fn check_use(
    tokens: &TokensConfig,
    listeners: &Definitions<ListenerConfig>,
    providers: &Definitions<AuthProvider>,
    node: &NodeConfig,
    r: &mut ConfigReader<'_>,
) {
    let issues = |listener: &ListenerConfig| listener.serve_auth;
    for definition in &listeners.all {
        let Some(listener) = definition
            .value
            .as_deref()
            .filter(|listener| issues(listener))
        else {
            continue;
        };

        if !r.has_state_dir && !r.has_cluster {
            let problem = r.problems.warning(
                codes::NO_STATE_DIR,
                definition.at,
                "clients and their secrets are forgotten when the node stops",
            );
            problem.help("add `state_dir = \"/var/lib/shoal\"` to [node]");
        }

        let is_plain = listener.tls.is_none()
            && !listener
                .bind
                .iter()
                .all(|address| address.ip().is_loopback());

        if is_plain && node.trusted_proxies.is_empty() {
            let message = format!(
                "`{}` refuses every secret on listener `{}`, because others could read it",
                tokens.path, listener.name
            );
            let problem = r.problems.warning(codes::NO_EFFECT, definition.at, message);
            problem.help(
                "add `tls`, or name the proxy that terminates TLS in `trusted_proxies` of [node]",
            );
        }
    }

    let is_issued = listeners
        .all
        .iter()
        .any(|definition| definition.value.as_deref().is_some_and(issues));

    let audience = tokens.audience.as_ref().or(tokens.issuer.as_ref());
    for definition in &providers.all {
        let Some(AuthMethod::Token(policy)) =
            definition.value.as_ref().map(|provider| &provider.method)
        else {
            continue;
        };

        if policy.keys != TokenKeySource::Cluster {
            continue;
        }

        if !is_issued && !r.has_cluster {
            let problem = r.problems.warning(
                codes::NO_EFFECT,
                definition.at,
                "no listener issues the tokens that this provider accepts",
            );
            problem.help("write serve = [\"auth\"] into a listener");
        }

        // Without settings, the audience is the address that the caller has used.
        let fits = |named: &Arc<str>| {
            audience.map_or_else(|| named.contains("://"), |audience| audience == named)
        };

        if !policy.audiences.is_empty() && !policy.audiences.iter().any(fits) {
            let message = "the cluster's tokens have another audience, so none is accepted";
            let problem = r.problems.warning(codes::NO_EFFECT, definition.at, message);
            problem.help("remove `audiences`, or set `audience` in [tokens]");
        }
    }
}

/// Reports routes that no request could reach, because their listener answers at that path itself.
pub(super) fn check_routes(
    tokens: &TokensConfig,
    listeners: &Definitions<ListenerConfig>,
    routes: &RoutingTable,
    r: &mut ConfigReader<'_>,
) {
    let documents = || {
        METADATA_PATHS
            .iter()
            .chain([&JWKS_PATH])
            .map(|path| (*path).to_string())
    };

    for definition in &listeners.all {
        let Some(listener) = definition.value.as_deref() else {
            continue;
        };

        let mut answered: Vec<String> = Vec::new();
        if listener.serve_auth {
            answered.extend([
                tokens.path.to_string(),
                tokens.revocation_path(),
                tokens.introspection_path(),
            ]);
        }

        if listener.serve_auth || listener.serve_jwks {
            answered.extend(documents());
        }

        let is_served = |route: &&Arc<Route>| {
            route.matcher.listeners.is_empty() || route.matcher.listeners.contains(&listener.name)
        };

        for route in routes.iter().filter(is_served) {
            let path = &route.matcher.path;
            if path.catch_all.is_none()
                && answered
                    .iter()
                    .any(|answered| is_written_as(path, answered))
            {
                let message = format!(
                    "route `{}` has the path `{path}`, at which listener `{}` serves tokens",
                    route.id, listener.name
                );
                let problem = r.problems.error(codes::SERVED_PATH, definition.at, message);
                problem.help(
                    "give the route another path, set `path` in [tokens], or take `auth` out of \
                     the listener's `serve`",
                );
            }
        }
    }
}

fn is_written_as(path: &PathPattern, text: &str) -> bool {
    // Nearly every route differs in its first segment, and there may be ten thousand.
    let may_be = !matches!(
        path.segments.first(),
        Some(PathSegment::Literal(first)) if !text.contains(&**first)
    );
    may_be && path.to_string() == text
}
