//! Checks `[tokens]`, and that no route has a path that a listener answers itself.

use super::{Definitions, provider::address};
use crate::file::{ConfigReader, tokens::TokensTable};
use config::{
    AuthMethod, AuthProvider, JWKS_PATH, ListenerConfig, METADATA_PATHS, NodeConfig, PathPattern,
    PathSegment, RoutingTable, TokenKeySource, TokensConfig,
    pattern::parse_path,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{sync::Arc, time::Duration};

/// The maximum lifetime of a token. A revoked token is remembered for only two days, and has to
/// expire before that.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const LIFETIME_MIN: Duration = Duration::from_secs(60);

pub(super) fn tokens(
    table: Option<Spanned<TokensTable>>,
    r: &mut ConfigReader<'_>,
) -> TokensConfig {
    let Some(table) = table.map(|table| table.value) else {
        return TokensConfig::default();
    };

    check_path(&table.path, r);
    if let Some(issuer) = &table.issuer {
        check_issuer(issuer, r);
    }

    let lifetime = table.lifetime.value;
    if !(LIFETIME_MIN..=LIFETIME_MAX).contains(&lifetime) {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            table.lifetime.at,
            "`lifetime` must be between 1m and 24h",
        );
        problem.help("use a value in that range; clients can request a new token when one expires");
    }

    TokensConfig {
        path: table.path.value,
        issuer: table.issuer.map(|issuer| issuer.value),
        audience: table.audience.map(|audience| audience.value),
        lifetime,
        password_grant: table.password_grant.value,
    }
}

fn check_path(path: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) {
    if !is_literal_path(path) {
        let problem = r.problems.error(
            codes::BAD_PATH,
            path.at,
            format!("invalid token endpoint path `{}`", path.value),
        );
        problem.help("use a path with no captures and no trailing slash, for example \"/auth\"");
    }
}

fn check_issuer(issuer: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) {
    let is_address = address(issuer, r).is_some();
    if is_address && (issuer.value.contains(['?', '#']) || issuer.value.ends_with('/')) {
        let problem = r.problems.error(
            codes::BAD_URL,
            issuer.at,
            format!("invalid issuer URL `{}`", issuer.value),
        );
        problem.help("remove any query, fragment or trailing slash (RFC 8414, section 2)");
    }
}

fn is_literal_path(text: &str) -> bool {
    if !text.starts_with('/') {
        return false;
    }
    let Ok(path) = parse_path(text) else {
        return false;
    };

    path.catch_all.is_none()
        && path
            .segments
            .iter()
            .all(|segment| matches!(segment, PathSegment::Literal(text) if !text.is_empty()))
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
    let mut has_issuing_listener = false;
    for definition in &listeners.all {
        if let Some(listener) = &definition.value
            && listener.serve_auth
        {
            has_issuing_listener = true;
            check_issuing_listener(listener, tokens, node, definition.at, r);
        }
    }

    for definition in &providers.all {
        let Some(provider) = &definition.value else {
            continue;
        };
        let AuthMethod::Token(policy) = &provider.method else {
            continue;
        };
        if policy.keys != TokenKeySource::Cluster {
            continue;
        }

        // In a cluster, a listener of another node may issue the tokens.
        if !has_issuing_listener && !r.has_cluster {
            let message =
                "this provider accepts cluster-issued tokens, but no listener issues them";
            r.problems
                .warning(codes::INACTIVE_SETTING, definition.at, message)
                .help("set `serve = [\"auth\"]` on a listener");
        }

        if !may_accept(&policy.audiences, tokens) {
            let message = "`audiences` does not include the audience of cluster-issued tokens, so \
                           all of them are rejected";
            r.problems
                .error(codes::NO_EFFECT, definition.at, message)
                .help("remove `audiences`, or set `audience` in [tokens]");
        }
    }
}

fn check_issuing_listener(
    listener: &ListenerConfig,
    tokens: &TokensConfig,
    node: &NodeConfig,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let is_loopback = listener
        .bind
        .iter()
        .all(|address| address.ip().is_loopback());
    if listener.tls.is_none() && !is_loopback && node.trusted_proxies.is_empty() {
        let message = format!(
            "token endpoint `{}` rejects all credentials on listener `{}`, because they would be \
             sent in plaintext",
            tokens.path, listener.name
        );
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help("add `tls`, or add the TLS-terminating proxy to `trusted_proxies` in [node]");
    }
}

/// Whether a provider with these `audiences` may accept the cluster's tokens.
fn may_accept(audiences: &[Arc<str>], tokens: &TokensConfig) -> bool {
    if audiences.is_empty() {
        return true;
    }

    match tokens.audience.as_ref().or(tokens.issuer.as_ref()) {
        Some(audience) => audiences.contains(audience),
        // Without settings, the audience is the address that the caller has used.
        None => audiences.iter().any(|audience| audience.contains("://")),
    }
}

/// Reports routes that no request could reach, because their listener answers at that path itself.
pub(super) fn check_routes(
    tokens: &TokensConfig,
    listeners: &Definitions<ListenerConfig>,
    routes: &RoutingTable,
    r: &mut ConfigReader<'_>,
) {
    for definition in &listeners.all {
        let Some(listener) = definition.value.as_deref() else {
            continue;
        };

        let served = served_paths(listener, tokens);
        for route in routes.iter() {
            let named = &route.matcher.listeners;
            let is_on_listener = named.is_empty() || named.contains(&listener.name);
            let path = &route.matcher.path;

            if is_on_listener
                && path.catch_all.is_none()
                && served.iter().any(|text| is_written_as(path, text))
            {
                let message = format!(
                    "route `{}` uses path `{path}`, which conflicts with a token endpoint on \
                     listener `{}`",
                    route.id, listener.name
                );
                let problem = r.problems.error(codes::SERVED_PATH, definition.at, message);
                problem.help(
                    "change the route's path, set `path` in [tokens], or remove `auth` from the \
                     listener's `serve`",
                );
            }
        }
    }
}

/// Returns the paths for tokens and their keys that the listener answers itself.
fn served_paths(listener: &ListenerConfig, tokens: &TokensConfig) -> Vec<String> {
    let mut paths = Vec::new();
    if listener.serve_auth {
        paths.extend([
            tokens.path.to_string(),
            tokens.revocation_path(),
            tokens.introspection_path(),
        ]);
    }
    if listener.serve_auth || listener.serve_jwks {
        paths.extend(METADATA_PATHS.iter().map(ToString::to_string));
        paths.push(JWKS_PATH.to_string());
    }

    paths
}

fn is_written_as(path: &PathPattern, text: &str) -> bool {
    // Rules out most routes by their first segment, because formatting the paths of ten thousand
    // routes is slow.
    if let Some(PathSegment::Literal(first)) = path.segments.first()
        && !text.contains(&**first)
    {
        return false;
    }

    path.to_string() == text
}
