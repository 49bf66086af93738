//! Checks a provider of type `oidc`, which signs users in at an OpenID Connect issuer and keeps
//! their sessions.

use super::{
    credentials::{TOKEN_FILE, azure_variable},
    provider::{claim_names, path, required, tenants, url},
    span_of,
};
use crate::file::{ConfigReader, auth::ProviderTable, credentials::HttpUrl, value::SpannedMap};
use TokenAlgorithm::{EdDsa, Es256, Es384, Ps256, Ps384, Ps512, Rs256, Rs384, Rs512};
use config::{
    AuthRule, ClaimNames, ClientAssertion, ClientRegistration, DONE_PLACEHOLDER, EntraPolicy,
    LimitMode, LoginPolicy, LogoutPolicy, Route, SESSION_MAX, TokenAlgorithm, TokenIssuer,
    TokenKeySource, TokenPolicy,
    allowances::NodeIdentity,
    entra_tenant, issuer_host,
    pattern::lookalikes,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{collections::BTreeMap, sync::Arc};

/// The keys of an `oidc` provider, without those for verifying tokens.
#[rustfmt::skip]
pub(super) const KEYS: &[&str] = &[
    "issuer", "discovery", "client_id", "client_secret", "client_certificate", "client_key",
    "workload_identity", "scopes", "parameters", "session", "path", "userinfo", "id_token_hint",
    "logout_url", "logout_parameters", "after_logout", "secret_in", "clients", "client_key_id",
];

const OKTA_DOMAINS: [&str; 3] = [".okta.com", ".oktapreview.com", ".okta-emea.com"];

/// The login request parameters that operators cannot set: shoal writes them itself, or could not
/// read the response to them.
#[rustfmt::skip]
const OWN_PARAMETERS: [&str; 11] = [
    "client_id", "redirect_uri", "response_type", "response_mode", "scope", "state", "nonce",
    "code_challenge", "code_challenge_method", "request", "request_uri",
];

/// The algorithms with which an issuer may sign its tokens.
const ALGORITHMS: [TokenAlgorithm; 9] = [
    Rs256, Rs384, Rs512, Ps256, Ps384, Ps512, Es256, Es384, EdDsa,
];

pub(super) fn policy(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<LoginPolicy> {
    let issuer = required(
        table.issuer.as_ref(),
        "issuer",
        "the issuer URL, for example https://login.example.com",
        table,
        r,
    );
    let issuer = issuer.and_then(|written| issuer_address(written, table, r));
    let client = client(table, r);

    if table.session.value > SESSION_MAX {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            table.session.at,
            "`session` must be at most 24h",
        );
        problem.help(
            "use 24h or less; when a session expires, users who are still signed in to the issuer \
             are not prompted for a password",
        );
    }

    check_path(&table.path, r);
    check_parameters(table, r);

    let discovery = table.discovery.as_ref().and_then(|written| url(written, r));
    let key_set = table.jwks.as_ref().and_then(|written| url(written, r));
    let issuer = issuer?;
    let logout = logout(&issuer, table, r);
    let accepted = accepted_issuers(&issuer, table, r)?;
    let client = client?;
    let names = claim_names(table);
    let tokens = TokenPolicy {
        keys: match (key_set, &discovery) {
            (Some(address), _) => TokenKeySource::Url(address),
            (None, Some(address)) => TokenKeySource::Configuration(address.clone()),
            (None, None) => TokenKeySource::Discovery(issuer.clone()),
        },
        issuer: accepted,
        audiences: vec![client.client_id.clone()],
        algorithms: ALGORITHMS.to_vec(),
        leeway: table.leeway.0,
        // Older issuers write no `exp` into logout tokens.
        is_exp_optional: true,
        is_of_login: true,
        forward: table.forward.value,
        // By default, each user (`sub`) is a client. If the application were the client, all its
        // users would share limits and cached responses.
        claims: ClaimNames {
            client: names.client.or_else(|| Some("sub".into())),
            ..names
        },
        ca: path(table.ca.as_ref()),
    };

    let is_entra = entra_tenant(&issuer).is_some();
    let asks_userinfo = match &table.userinfo {
        Some(written) => written.value,
        None => !is_entra,
    };

    Some(LoginPolicy {
        asks_userinfo,
        issuer,
        client,
        discovery,
        logout,
        scopes: scopes(table),
        parameters: parameters(&table.parameters),
        session: table.session.value,
        path: table.path.value.clone(),
        tokens: Arc::new(tokens),
    })
}

/// Checks the path below which the pages of a login are served.
fn check_path(path: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) {
    if let Some(rest) = path.strip_prefix('/')
        && rest.split('/').all(is_plain_segment)
    {
        return;
    }

    let message = format!("invalid login path `{}`", path.value);
    r.problems.error(codes::BAD_PATH, path.at, message).help(
        "use a path of letters, digits and `-` with no trailing slash, for example \"/login\"",
    );
}

fn is_plain_segment(segment: &str) -> bool {
    !segment.is_empty()
        && !segment.starts_with('.')
        && segment
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn check_parameters(table: &ProviderTable, r: &mut ConfigReader<'_>) {
    for (name, _) in &table.parameters.0 {
        if OWN_PARAMETERS.contains(&&*name.value) {
            let message = format!("`{}` is not allowed in `parameters`", name.value);
            r.problems
                .error(codes::CONTRADICTION, name.at, message)
                .help(
                    "remove this parameter, which shoal manages; to request scopes, use `scopes`",
                );
        }
    }
}

fn parameters(written: &SpannedMap<Arc<str>>) -> BTreeMap<Arc<str>, Arc<str>> {
    written
        .0
        .iter()
        .map(|(name, value)| (name.value.clone(), value.value.clone()))
        .collect()
}

/// Returns `openid` and the written scopes, each once.
fn scopes(table: &ProviderTable) -> Vec<Arc<str>> {
    let mut scopes: Vec<Arc<str>> = vec!["openid".into()];
    for written in &table.scopes.0 {
        for scope in written.split_whitespace() {
            if !scopes.iter().any(|known| **known == *scope) {
                scopes.push(scope.into());
            }
        }
    }

    scopes
}

/// Checks `issuer`. Reports two common mistakes: the address of the discovery document, and Entra
/// ID's address for several tenants without `tenants`.
fn issuer_address(
    written: &Spanned<Arc<str>>,
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<str>> {
    let help = match (written.split_once("/.well-known/"), entra_tenant(written)) {
        (Some((issuer, _)), _) => {
            format!(
                "set `issuer` to {issuer}; if tokens have a different `iss`, use that value and \
                 move the /.well-known/ URL to `discovery`"
            )
        }
        (_, Some((_, "common" | "organizations"))) if table.tenants.is_none() => {
            "add `tenants`, or use your tenant ID in the URL: \
             https://login.microsoftonline.com/TENANT/v2.0"
                .into()
        }
        _ => return url(written, r),
    };

    r.problems
        .error(
            codes::BAD_URL,
            written.at,
            format!(
                "invalid issuer `{}`: this URL can never match a token's `iss` claim",
                written.value
            ),
        )
        .help(help);

    None
}

/// Returns which issuers a token may name: `issuer` itself, or with `tenants` those of Entra ID.
fn accepted_issuers(
    issuer: &Arc<str>,
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> Option<TokenIssuer> {
    let Some(written) = &table.tenants else {
        return Some(TokenIssuer::Exact(issuer.clone()));
    };

    match entra_tenant(issuer) {
        Some((cloud, "common" | "organizations")) if issuer.ends_with("/v2.0") => {
            if written.0.is_empty() {
                let problem = r.problems.error(
                    codes::EMPTY,
                    written.at,
                    "`tenants` is empty, so no user can sign in",
                );
                problem.help("list your tenant IDs, or use [\"*\"] to allow all organisations");
            }

            Some(TokenIssuer::Entra(EntraPolicy {
                cloud,
                tenants: tenants(table, r)?,
            }))
        }
        _ => {
            let problem = r.problems.error(
                codes::CONTRADICTION,
                written.at,
                "`tenants` requires the multi-tenant Entra ID issuer",
            );
            problem.help(
                "set `issuer = \"https://login.microsoftonline.com/organizations/v2.0\"`, or \
                 remove `tenants`",
            );

            None
        }
    }
}

pub(super) fn client(
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> Option<ClientRegistration> {
    let client_id = required(
        table.client_id.as_ref(),
        "client_id",
        "the client ID that the issuer assigned to this application",
        table,
        r,
    );

    Some(ClientRegistration {
        client_assertion: client_assertion(table, r),
        client_id: client_id?.value.clone(),
        client_secret: table
            .client_secret
            .as_ref()
            .map(|secret| secret.value.clone()),
        secret_in: table.secret_in.map(|place| place.value),
    })
}

/// Returns the signed proof by which shoal authenticates to the issuer. `None` if it has a secret
/// or no proof at all, and after an error.
fn client_assertion(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<ClientAssertion> {
    let workload_at = table
        .workload_identity
        .value
        .then_some(table.workload_identity.at);
    let proofs = [
        span_of(&table.client_secret),
        span_of(&table.client_certificate),
        workload_at,
    ];
    let mut proofs = proofs.into_iter().flatten();

    if let (Some(first), Some(second)) = (proofs.next(), proofs.next()) {
        let message = "`client_secret`, `client_certificate` and `workload_identity` are mutually \
                       exclusive";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, second, message)
            .help("keep only the one that the issuer expects for this client")
            .also(first);
    }

    if table.client_key.is_some() || table.client_key_id.is_some() {
        required(
            table.client_certificate.as_ref(),
            "client_certificate",
            "the certificate that matches `client_key`",
            table,
            r,
        );
    }

    if let Some(at) = workload_at {
        r.permit_identity(NodeIdentity::Azure, at)?;
        let token_file = azure_variable("AZURE_FEDERATED_TOKEN_FILE", r);
        return Some(ClientAssertion::WorkloadIdentity {
            token_file: token_file.as_deref().unwrap_or(TOKEN_FILE).into(),
        });
    }

    let certificate = table.client_certificate.as_ref()?;
    Some(ClientAssertion::Certificate {
        cert: certificate.0.clone(),
        key: table.client_key.as_ref().unwrap_or(certificate).0.clone(),
        key_id: table.client_key_id.as_ref().map(|id| id.value.clone()),
    })
}

fn logout(issuer: &str, table: &ProviderTable, r: &mut ConfigReader<'_>) -> LogoutPolicy {
    check_logout(table, r);

    // Okta requires the ID token in a logout request, so there it is sent by default.
    let is_okta = OKTA_DOMAINS
        .iter()
        .any(|domain| issuer_host(issuer).ends_with(domain));

    LogoutPolicy {
        url: table
            .logout_url
            .as_ref()
            .map(|written| written.value.clone()),
        parameters: parameters(&table.logout_parameters),
        sends_id_token: table
            .id_token_hint
            .as_ref()
            .map_or(is_okta, |written| written.value),
        ends_at: table
            .after_logout
            .as_ref()
            .map(|written| written.value.clone()),
    }
}

fn check_logout(table: &ProviderTable, r: &mut ConfigReader<'_>) {
    if let Some(written) = &table.logout_url
        && !is_address(written)
    {
        let problem = r.problems.error(
            codes::BAD_URL,
            written.at,
            format!("invalid URL `{}`", written.value),
        );
        problem.help("use an absolute URL, for example https://login.example.com/logout");
    }

    if let Some(written) = &table.after_logout {
        let is_login_page = written
            .strip_prefix(&*table.path.value)
            .is_some_and(|rest| matches!(rest, "/done" | "/logout"));
        let is_url = is_address(written) || is_local_path(written);
        if is_login_page || !is_url {
            let problem = r.problems.error(
                codes::BAD_URL,
                written.at,
                format!("invalid post-logout redirect target `{}`", written.value),
            );
            problem.help("use the path or URL of a public page, for example \"/goodbye\"");
        }
    }

    for (_, value) in &table.logout_parameters.0 {
        for range in lookalikes(value, |name| name == "done") {
            let problem = r.problems.error(
                codes::UNKNOWN_NAME,
                value.at,
                format!(
                    "unknown placeholder `{}` will not be substituted",
                    &value[range]
                ),
            );
            problem.help(format!(
                "the only supported placeholder is `{DONE_PLACEHOLDER}`"
            ));
        }
    }
}

/// Reports a route that admits anyone with a Google account without saying so.
pub(super) fn check_google(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    let Some(google) = route.providers.iter().find(|provider| {
        let issuer = provider.login().map(|login| &*login.issuer);
        provider.mode == LimitMode::Enforce && issuer == Some("https://accounts.google.com")
    }) else {
        return;
    };

    let mut reads = route
        .conditions()
        .iter()
        .flat_map(|condition| condition.reads());
    let is_restricted = !route.access.claims.is_empty()
        || !route.access.roles.is_empty()
        || reads.any(|read| {
            read.input.needs_identity() || matches!(read.input, config::Input::Lookup(_))
        })
        || route.auth_rule == AuthRule::All && route.providers.len() > 1;
    if is_restricted || route.auth_rule == AuthRule::Optional {
        return;
    }

    let message = format!(
        "provider `{}` allows anyone with a Google account to access route `{}`",
        google.name, route.id
    );
    let help = "set `claims = { hd = \"your.domain\" }` for your domain, `claims = { \
                email_verified = \"true\" }` for any verified account, or `claims = { hd = \"*\" }`";
    r.problems.error(codes::OPEN_LOGIN, at, message).help(help);
}

fn is_address(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic()) && HttpUrl::is_valid(text)
}

/// Whether browsers take this for a path on the same host. They read `//` and `/\` as the start of
/// another host.
fn is_local_path(text: &str) -> bool {
    text.starts_with('/')
        && !text[1..].starts_with(['/', '\\'])
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}
