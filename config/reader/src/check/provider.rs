//! Checks `[auth.NAME]`, which defines a provider: one way in which callers authenticate.

mod keys;

use super::{auth::NONE, header_edits::editable, login, place, webhook};
use crate::file::{
    ConfigReader,
    auth::ProviderTable,
    reference::PublicFile,
    value::{ProviderKind, SecretEncoding, SpannedList},
};
use config::{
    AuthMethod, AuthProvider, CertificateNameKind, CertificatePolicy, ClaimNames, ClientNames,
    DecisionCache, EntraPolicy, ExternalAuthPolicy, ExternalAuthProtocol, IntrospectionPolicy,
    LOGIN_COOKIE_PREFIX, ProviderName, Secret, TokenAlgorithm, TokenIssuer, TokenKeySource,
    TokenPolicy,
    allowances::NodeIdentity,
    pattern::lookalikes,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::{HeaderName, Uri, header::AUTHORIZATION};
use keys::check_keys;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

/// The shortest secret that is not weaker than the hash of `HS256` (RFC 7518, section 3.2).
const SECRET_MIN: usize = 32;

/// The default of `algorithms` for a provider without a `secret`.
const PUBLIC_KEY_ALGORITHMS: [TokenAlgorithm; 4] = [
    TokenAlgorithm::Rs256,
    TokenAlgorithm::Ps256,
    TokenAlgorithm::Es256,
    TokenAlgorithm::EdDsa,
];

/// The `issuer` whose tokens the cluster signs itself.
const CLUSTER: &str = "cluster";

/// The defaults of `cache` and `timeout` for the type `introspection`.
const INTROSPECTION_CACHE: Duration = Duration::from_secs(30);
const INTROSPECTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn provider(
    name: &Arc<str>,
    table: Spanned<ProviderTable>,
    r: &mut ConfigReader<'_>,
) -> Option<AuthProvider> {
    let at = table.at;
    let table = table.value;
    check_name(name, at, r);

    let header = match &table.header {
        Some(written) => Some(header_name(written, r)?),
        None => None,
    };

    let kind = table.r#type.as_ref()?.value;
    let errors = r.problems.errors();
    check_keys(&table, kind, r);
    check_query_and_cookie(&table, r);
    if let Some(issuer) = &table.issuer {
        // It is shown to viewers, also where nothing is fetched from it.
        let _ = check_has_no_user(issuer, r);
    }
    check_permission_for_clients(&table, r);

    let written_method = method(&table, kind, r);
    let method = if r.closed_at(at).is_some() {
        method_in_closed_document(written_method.as_ref(), &table, r)
    } else if r.problems.errors() == errors {
        written_method?
    } else {
        return None;
    };

    Some(AuthProvider {
        name: ProviderName::new(name.clone()),
        header: header.unwrap_or_else(|| r.header_names.implied(default_header(&method))),
        query: table.query.map(|name| name.value),
        cookie: if kind == ProviderKind::Oidc {
            Some(format!("{LOGIN_COOKIE_PREFIX}{name}").into())
        } else {
            table.cookie.map(|name| name.value)
        },
        plan: table.plan.map(|plan| plan.value),
        mode: table.mode.value,
        stale_ok: table.stale_ok.value.0,
        forwards_key: method.is_api_key() && table.forward.value,
        clients: table.clients.map(|clients| clients.value),
        method,
        place: place(at, r),
    })
}

fn check_name(name: &str, at: Span, r: &mut ConfigReader<'_>) {
    if name == NONE {
        let problem = r.problems.error(
            codes::BAD_NAME,
            at,
            "provider name `none` is reserved: on a route it disables authentication",
        );
        problem.help("choose another name");
    }
}

/// With `clients = "records"`, the provider's callers count as the cluster's clients of the same
/// name, so its issuer can act as any client. A document needs permission for that.
fn check_permission_for_clients(table: &ProviderTable, r: &mut ConfigReader<'_>) {
    if let Some(clients) = table.clients
        && clients.value == ClientNames::Records
    {
        r.permit_identity(NodeIdentity::Clients, clients.at);
    }
}

/// Returns the method of a provider whose document is closed, which means that it cannot be served.
/// Such a provider only says where callers send credentials, and no route asks it.
fn method_in_closed_document(
    written: Option<&AuthMethod>,
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> AuthMethod {
    match written {
        Some(AuthMethod::ApiKey) => AuthMethod::ApiKey,
        // This method stands in for any other, because it needs no file or secret of the node.
        _ => AuthMethod::Certificate(Arc::new(certificate_policy(table, r))),
    }
}

fn method(
    table: &ProviderTable,
    kind: ProviderKind,
    r: &mut ConfigReader<'_>,
) -> Option<AuthMethod> {
    let method = match kind {
        ProviderKind::ApiKey => AuthMethod::ApiKey,
        ProviderKind::Oidc => AuthMethod::Login(Arc::new(login::policy(table, r)?)),
        ProviderKind::Jwt => AuthMethod::Token(token_policy(table, jwt_issuer, r)?),
        ProviderKind::Entra => AuthMethod::Token(token_policy(table, entra_issuer, r)?),
        ProviderKind::Introspection => {
            AuthMethod::Token(token_policy(table, introspection_issuer, r)?)
        }
        ProviderKind::Basic => {
            let what = "the path to an `htpasswd` file";
            let file = required(table.file.as_ref(), "file", what, table, r)?;
            AuthMethod::Basic {
                file: file.0.clone(),
                realm: realm(table, r),
            }
        }
        ProviderKind::External => AuthMethod::External(Arc::new(external_policy(table, r)?)),
        ProviderKind::Webhook => AuthMethod::Webhook(Arc::new(webhook::policy(table, r)?)),
        ProviderKind::Mtls => AuthMethod::Certificate(Arc::new(certificate_policy(table, r))),
    };

    Some(method)
}

fn default_header(method: &AuthMethod) -> HeaderName {
    match method {
        AuthMethod::ApiKey => HeaderName::from_static("x-api-key"),
        AuthMethod::Webhook(policy) => policy.sender.header(),
        AuthMethod::Token(_)
        | AuthMethod::Basic { .. }
        | AuthMethod::External(_)
        | AuthMethod::Certificate(_)
        | AuthMethod::Login(_) => AUTHORIZATION,
    }
}

fn certificate_policy(table: &ProviderTable, r: &mut ConfigReader<'_>) -> CertificatePolicy {
    let client_name = table.client_name.value;
    if let Some(names) = &table.names
        && names.0.is_empty()
        && table.meta.has_valid(&["names"])
    {
        let problem = r.problems.error(
            codes::EMPTY,
            names.at,
            "`names` is empty, so no certificate would be accepted",
        );
        problem.help("remove `names` to accept any certificate that the listener verifies");
    }

    let mut names = Vec::new();
    for name in table.names.iter().flat_map(|names| &names.0) {
        let is_more_than_common_name = name.contains("://") || name.starts_with("CN=");
        if client_name == CertificateNameKind::CommonName && is_more_than_common_name {
            let message = format!(
                "`{}` is matched against the certificate's common name only",
                name.value
            );
            r.problems
                .ineffective(name.starts_with("CN="), codes::NO_EFFECT, name.at, message)
                .help("remove the `CN=` prefix, or set `client_name = \"uri\"` to match a URI");
        }

        if client_name == CertificateNameKind::Dns {
            names.push(name.to_ascii_lowercase().into());
        } else {
            names.push(Arc::clone(name));
        }
    }

    CertificatePolicy { client_name, names }
}

/// Reports a provider's `query` or `cookie` whose name no request can have.
fn check_query_and_cookie(table: &ProviderTable, r: &mut ConfigReader<'_>) {
    if let Some(query) = &table.query
        && query.is_empty()
    {
        r.problems
            .error(codes::NO_EFFECT, query.at, "`query` is empty")
            .help("set a query parameter name, such as `access_token`");
    }

    if let Some(cookie) = &table.cookie
        && !is_cookie_name(cookie)
    {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            cookie.at,
            format!("invalid cookie name `{}`", cookie.value),
        );
        problem.help("use only the cookie's name, such as `session`");
    }
}

fn is_cookie_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"=;,\"".contains(&byte))
}

/// Checks the keys of one type of provider that say who issues its tokens, and how they are
/// verified.
type IssuerCheck =
    fn(&ProviderTable, &mut ConfigReader<'_>) -> Option<(TokenIssuer, TokenKeySource)>;

fn token_policy(
    table: &ProviderTable,
    check_issuer: IssuerCheck,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<TokenPolicy>> {
    let issuer_and_keys = check_issuer(table, r);
    let audiences = audiences(table, r);
    let (issuer, keys) = issuer_and_keys?;

    Some(Arc::new(TokenPolicy {
        algorithms: algorithms(table, &keys, r)?,
        keys,
        issuer,
        audiences: audiences?,
        leeway: table.leeway.0,
        is_exp_optional: !table.require_exp.value,
        is_of_login: false,
        forward: table.forward.value,
        claims: claim_names(table),
        ca: path(table.ca.as_ref()),
    }))
}

pub(super) fn claim_names(table: &ProviderTable) -> ClaimNames {
    ClaimNames {
        client: table.client_claim.as_deref().cloned(),
        scopes: table.scopes_claim.as_deref().cloned(),
        roles: table.roles_claim.as_deref().cloned(),
        plan: table.plan_claim.as_deref().cloned(),
        audience: table.audience_claim.as_deref().cloned(),
    }
}

/// Returns the issuer and the keys of a provider of type `jwt`. The keys are the cluster's for
/// `issuer = "cluster"`, or else those that the table names, or else those that the issuer
/// publishes.
fn jwt_issuer(
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> Option<(TokenIssuer, TokenKeySource)> {
    check_secret_keys(table, r)?;
    let sources = written_key_sources(table, r);
    if let [first, second, ..] = &sources[..] {
        let message = "`jwks`, `public_key` and `secret` are mutually exclusive";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, second.at, message)
            .help("define one provider per key source; a route can use several providers")
            .also(first.at);
        return None;
    }

    let source = sources.into_iter().next();
    check_secret_length(table, r);

    let issuer = match &table.issuer {
        Some(issuer) if *issuer.value == *CLUSTER => {
            check_cluster_issuer(table, issuer.at, source.as_ref(), r)?;
            return Some((TokenIssuer::Any, TokenKeySource::Cluster));
        }
        Some(issuer) => TokenIssuer::Exact(issuer.value.clone()),
        None => TokenIssuer::Any,
    };
    let keys = match source {
        Some(source) => source.keys?,
        None => TokenKeySource::Discovery(discovery_url(table, r)?),
    };

    Some((issuer, keys))
}

/// Checks that a provider of type `jwt` has at most one `secret`, and no encoding without one.
/// Returns `None` after an error.
fn check_secret_keys(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<()> {
    if has_base64_secret(table) && table.secret.is_none() && table.meta.is_valid() {
        let message = "`secret_encoding` has no effect without `secret`";
        r.problems
            .error(codes::NO_EFFECT, table.secret_encoding.at, message)
            .help("remove `secret_encoding`");
    }

    if let Some(secrets) = &table.secret
        && secrets.0.len() != 1
    {
        let message = "a `jwt` provider accepts only one `secret`";
        r.problems
            .error(codes::CONTRADICTION, secrets.at, message)
            .help("define one provider per secret; a route can use several providers");
        return None;
    }

    Some(())
}

fn has_base64_secret(table: &ProviderTable) -> bool {
    table.secret_encoding.value == SecretEncoding::Base64
}

fn first_secret(table: &ProviderTable) -> Option<&Spanned<Secret>> {
    table.secret.as_ref()?.0.first()
}

/// One of `jwks`, `public_key` and `secret`.
struct WrittenKeySource {
    at: Span,
    /// `None` after an error.
    keys: Option<TokenKeySource>,
}

fn written_key_sources(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Vec<WrittenKeySource> {
    let mut sources = Vec::new();
    if let Some(jwks) = &table.jwks {
        sources.push(WrittenKeySource {
            at: jwks.at,
            keys: key_set(jwks, r),
        });
    }
    if let Some(file) = &table.public_key {
        sources.push(WrittenKeySource {
            at: file.at,
            keys: Some(TokenKeySource::PublicKey(file.0.clone())),
        });
    }
    if let Some(secret) = first_secret(table) {
        let keys = if has_base64_secret(table) {
            TokenKeySource::Base64Secret(secret.value.clone())
        } else {
            TokenKeySource::Secret(secret.value.clone())
        };
        sources.push(WrittenKeySource {
            at: secret.at,
            keys: Some(keys),
        });
    }

    sources
}

fn check_secret_length(table: &ProviderTable, r: &mut ConfigReader<'_>) {
    let Some(secret) = first_secret(table) else {
        return;
    };
    let text = secret.reveal();
    let bytes = if has_base64_secret(table) {
        // Four base64 digits encode three bytes.
        text.trim_end_matches('=').len() * 3 / 4
    } else {
        text.len()
    };

    if r.has_external_values() && bytes < SECRET_MIN {
        let message = format!(
            "`secret` is shorter than {SECRET_MIN} bytes, so it can be brute-forced from any token"
        );
        r.problems
            .error(codes::SHORT_TOKEN, secret.at, message)
            .help("generate a longer secret with `openssl rand -hex 32`");
    }
}

/// Reports keys that contradict `issuer = "cluster"`. Returns `None` if the provider names keys of
/// its own for verifying tokens.
fn check_cluster_issuer(
    table: &ProviderTable,
    issuer_at: Span,
    source: Option<&WrittenKeySource>,
    r: &mut ConfigReader<'_>,
) -> Option<()> {
    if let Some(source) = source {
        let message = "`issuer = \"cluster\"` uses the cluster's own keys and cannot be combined \
                       with another key source";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, source.at, message)
            .help("remove this key")
            .also(issuer_at);
        return None;
    }

    if let Some(clients) = &table.clients {
        let message = "`clients` cannot be used with `issuer = \"cluster\"`: cluster-issued tokens \
                       always belong to a client that is registered in the cluster";
        r.problems
            .error(codes::CONTRADICTION, clients.at, message)
            .help("remove `clients`");
    }

    Some(())
}

/// Returns the address of the issuer, whose OpenID configuration names the keys.
fn discovery_url(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let Some(issuer) = &table.issuer else {
        if table.meta.is_valid() {
            let message = "provider has no keys for verifying tokens";
            let help = "add `issuer` to use OpenID discovery, or set `jwks`, `public_key` or \
                        `secret`";
            r.problems
                .error(codes::MISSING_KEY, table.meta.at, message)
                .help(help);
        }
        return None;
    };

    if !issuer.value.contains("://") {
        let message = format!(
            "cannot discover signing keys: issuer `{}` is not a URL",
            issuer.value
        );
        let help = "use the issuer URL, such as https://login.example.com, or \"cluster\" for \
                    tokens issued by this cluster";
        r.problems
            .error(codes::BAD_URL, issuer.at, message)
            .help(help);
        return None;
    }

    url(issuer, r)
}

fn introspection_issuer(
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> Option<(TokenIssuer, TokenKeySource)> {
    let client = login::client(table, r);
    report_cache_without(table, r);
    let cache = table
        .cache
        .as_ref()
        .map_or(INTROSPECTION_CACHE, |cache| cache.0.ttl);
    let issuer = required(
        table.issuer.as_ref(),
        "issuer",
        "the issuer URL, for example https://login.example.com",
        table,
        r,
    )?;

    // The node connects to `url`, or to the issuer if there is none, so that address is checked.
    let address = url(table.url.as_ref().unwrap_or(issuer), r)?;
    let policy = IntrospectionPolicy {
        issuer: issuer.value.clone(),
        url: table.url.is_some().then_some(address),
        client: client?,
        cache,
        timeout: if table.meta.is_written("timeout") {
            table.timeout.value
        } else {
            INTROSPECTION_TIMEOUT
        },
        access_tokens_only: table.access_tokens_only.value,
    };

    Some((
        TokenIssuer::Exact(issuer.value.clone()),
        TokenKeySource::Introspection(Arc::new(policy)),
    ))
}

/// Checks and returns `cache` of a provider of type `external`.
fn external_cache(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<DecisionCache> {
    if table.protocol.value != ExternalAuthProtocol::Http {
        report_cache_without(table, r);
    }
    table.cache.as_ref().map(|cache| cache.0.clone())
}

/// Reports the key `cache.without`, for a provider that does not support it.
fn report_cache_without(table: &ProviderTable, r: &mut ConfigReader<'_>) {
    if let Some(cache) = &table.cache
        && !cache.0.without.is_empty()
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            cache.at,
            "`cache.without` applies only to `external` providers with protocol `http`",
        );
        problem.help("remove `without`, for example `cache = \"5s\"`");
    }
}

/// Returns the Entra ID tenant ids that a provider accepts, in lower case. The list is empty for
/// all organisations.
pub(super) fn tenants(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<Vec<Arc<str>>> {
    let tenants = required(
        table.tenants.as_ref(),
        "tenants",
        "your tenant IDs, or [\"*\"] for all organisations",
        table,
        r,
    )?;

    for tenant in &tenants.0 {
        if &*tenant.value != "*" && !is_tenant_id(tenant) {
            r.problems
                .error(
                    codes::BAD_TEXT,
                    tenant.at,
                    format!("invalid tenant ID `{}`", tenant.value),
                )
                .help(
                    "use the GUID from your directory's overview page, for example \
                     72f988bf-86f1-41af-91ab-2d7cd011db47",
                );
        }
    }

    if tenants.0.iter().any(|tenant| &*tenant.value == "*") {
        return Some(Vec::new());
    }

    let ids = tenants.0.iter().map(|id| id.to_ascii_lowercase().into());
    Some(ids.collect())
}

/// Whether the text is a UUID with hyphens.
fn is_tenant_id(text: &str) -> bool {
    text.len() == 36
        && text.char_indices().all(|(index, c)| match index {
            8 | 13 | 18 | 23 => c == '-',
            _ => c.is_ascii_hexdigit(),
        })
}

fn entra_issuer(
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> Option<(TokenIssuer, TokenKeySource)> {
    let tenants = tenants(table, r)?;
    let cloud = table.cloud.value;
    let keys = match &table.jwks {
        Some(jwks) => key_set(jwks, r)?,
        None => {
            let tenant = if let [only] = &tenants[..] {
                only
            } else {
                "common"
            };

            TokenKeySource::Url(
                format!("https://{}/{tenant}/discovery/v2.0/keys", cloud.authority()).into(),
            )
        }
    };

    Some((TokenIssuer::Entra(EntraPolicy { cloud, tenants }), keys))
}

/// Returns the audiences that a provider accepts; empty for any. An issuer signs tokens for other
/// services, too, so a provider has to name its own audience.
fn audiences(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<Vec<Arc<str>>> {
    // `audiences` may be left out with such a key, because it usually signs tokens for this gateway
    // alone. Tokens that were made for Kong, for example, have no audience.
    if has_own_key(table) && table.audiences.is_none() {
        return Some(Vec::new());
    }

    let what = "the expected audience (`aud`) of tokens, or [\"*\"] to accept any";
    let written = required(table.audiences.as_ref(), "audiences", what, table, r)?;
    if written.0.is_empty() {
        r.problems
            .error(
                codes::EMPTY,
                written.at,
                "`audiences` is empty, so no token would be accepted",
            )
            .help("use [\"*\"] to accept any audience");
        return None;
    }

    if written.0.iter().any(|audience| &*audience.value == "*") {
        return Some(Vec::new());
    }

    let audiences = written.0.iter().map(|audience| audience.value.clone());
    Some(audiences.collect())
}

/// Whether tokens are verified with a key that the table gives, or with the cluster's, and not with
/// an issuer's key set.
fn has_own_key(table: &ProviderTable) -> bool {
    let names_cluster = table
        .issuer
        .as_ref()
        .is_some_and(|issuer| *issuer.value == *CLUSTER);
    let has_cluster_key = names_cluster && table.url.is_none();

    table.secret.is_some() || table.public_key.is_some() || has_cluster_key
}

fn algorithms(
    table: &ProviderTable,
    keys: &TokenKeySource,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<TokenAlgorithm>> {
    let is_secret = matches!(
        keys,
        TokenKeySource::Secret(_) | TokenKeySource::Base64Secret(_)
    );

    let written = match &table.algorithms {
        Some(written) => written,
        None if is_secret => return Some(vec![TokenAlgorithm::Hs256]),
        None => return Some(PUBLIC_KEY_ALGORITHMS.to_vec()),
    };

    if written.0.is_empty() {
        if !table.meta.has_valid(&["algorithms"]) {
            return None;
        }

        r.problems
            .error(
                codes::EMPTY,
                written.at,
                "`algorithms` is empty, so no token would be accepted",
            )
            .help("remove `algorithms` to use the defaults");
        return None;
    }

    if let Some(wrong) = written
        .0
        .iter()
        .find(|algorithm| algorithm.is_hmac() != is_secret)
    {
        let message = if is_secret {
            "`secret` can only be used with HS256, HS384 or HS512"
        } else {
            "HMAC algorithms require a `secret`"
        };

        let help = "do not use HMAC with a public key: anyone who knows the key could sign tokens";
        r.problems
            .error(codes::CONTRADICTION, wrong.at, message)
            .help(help);
        return None;
    }

    Some(written.0.iter().map(|algorithm| algorithm.value).collect())
}

fn external_policy(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<ExternalAuthPolicy> {
    let request_headers = header_list(&table.request_headers, r);
    let endpoint_headers = endpoint_headers(table, r);
    let renamed_headers = renamed_headers(table, r);

    let what = "the URL of the external auth service";
    let written_url = required(table.url.as_ref(), "url", what, table, r)?;
    let protocol = table.protocol.value;
    check_keys_of_other_protocols(table, r);
    // Unlike for an issuer, http:// gets no warning: the same requests, with the same cookies, go
    // to endpoints on the same network anyway.
    let (url, _is_exposed) = address(written_url, r)?;
    check_service_path(written_url, table, r);

    let login = match &table.login {
        Some(written) => Some(login(written, r)?),
        None => None,
    };

    r.permit_url(written_url, written_url.at)?;

    Some(ExternalAuthPolicy {
        protocol,
        url,
        timeout: table.timeout.value,
        request_headers: request_headers?,
        endpoint_headers: endpoint_headers?,
        renamed_headers,
        login,
        login_for_all: table.login_for.0,
        token: table.token.as_ref().map(|token| token.value.clone()),
        ca: path(table.ca.as_ref()),
        cache: external_cache(table, r),
    })
}

fn renamed_headers(table: &ProviderTable, r: &mut ConfigReader<'_>) -> BTreeMap<String, String> {
    let mut renamed_headers = BTreeMap::new();
    for (name, source) in &table.renamed_headers.0 {
        if let Some(source) = editable(source, r) {
            renamed_headers.insert(name.to_ascii_lowercase(), source.to_string());
        }
    }

    renamed_headers
}

/// Returns the headers that an external auth service may set for endpoints, including the renamed
/// ones. All are checked, also after an error.
fn endpoint_headers(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<Vec<HeaderName>> {
    let renamed = table.renamed_headers.0.iter().map(|(name, _)| name);
    let written = table.endpoint_headers.iter().chain(renamed);
    let names: Vec<_> = written.map(|name| editable(name, r)).collect();
    names.into_iter().collect()
}

fn check_keys_of_other_protocols(table: &ProviderTable, r: &mut ConfigReader<'_>) {
    let protocol = table.protocol.value;

    // With these protocols, the service decides by the status of an HTTP response.
    let is_by_status = matches!(
        protocol,
        ExternalAuthProtocol::Http | ExternalAuthProtocol::EnvoyHttp
    );

    if let Some(login) = table.login.as_ref()
        && !is_by_status
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            login.at,
            "`login` applies only to protocols `http` and `envoy_http`",
        );
        problem.help("return the redirect from the gRPC service or OPA rule instead");
    }

    if !table.renamed_headers.0.is_empty() && !is_by_status {
        let message = "`renamed_headers` applies only to protocols `http` and `envoy_http`";
        r.problems
            .error(codes::CONTRADICTION, table.renamed_headers.at, message)
            .help("set the header names in the gRPC service or OPA rule instead");
    }

    if let Some(token) = &table.token {
        if protocol != ExternalAuthProtocol::Opa {
            let problem = r.problems.error(
                codes::CONTRADICTION,
                token.at,
                "`token` applies only to protocol `opa`",
            );
            problem.help(
                "remove `token`; other auth services receive the caller's `Authorization` header",
            );
        } else if !token.reveal().bytes().all(|byte| byte.is_ascii_graphic()) {
            r.problems
                .error(
                    codes::BAD_TEXT,
                    token.at,
                    "`token` contains characters that are not allowed in the `Authorization` \
                     header",
                )
                .help("remove spaces and line breaks");
        }
    }
}

/// Reports a `url` of an external auth service whose path does not fit the protocol.
fn check_service_path(url: &Spanned<Arc<str>>, table: &ProviderTable, r: &mut ConfigReader<'_>) {
    let Ok(uri) = url.parse::<Uri>() else { return };
    let path = format!("{}/", uri.path());

    match table.protocol.value {
        _ if !table.meta.is_written("protocol")
            && (path.contains("/v1/data/") || path.contains("/v0/data/")) =>
        {
            let message = "`protocol` is required for this URL: OPA returns 200 regardless of the \
                           policy decision, so every caller would be allowed";
            r.problems.error(codes::MISSING_KEY, url.at, message).help(
                "set `protocol = \"opa\"` with a path that starts with /v1/data/, or `protocol = \
                 \"http\"` if this service refuses by its status",
            );
        }
        ExternalAuthProtocol::EnvoyHttp if uri.query().is_some() => {
            let message = "`url` must not have a query string with `envoy_http`, which appends the \
                           caller's path and query";
            r.problems
                .error(codes::BAD_URL, url.at, message)
                .help("remove the query string; the URL's path acts as Envoy's `path_prefix`");
        }
        ExternalAuthProtocol::Opa if !path.contains("/v1/data/") => {
            let problem = r.problems.error(
                codes::BAD_URL,
                url.at,
                "`url` does not point to an OPA rule",
            );
            problem.help(
                "for rule `allow` in `package shop`, use http://127.0.0.1:8181/v1/data/shop/allow",
            );
        }
        _ => {}
    }
}

/// Checks a provider's `jwks`, which is the URL of a key set or the path of a file.
fn key_set(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<TokenKeySource> {
    if written.value.contains("://") {
        return url(written, r).map(TokenKeySource::Url);
    }
    let path = r.resolve_public(&written.value, written.at)?;
    r.check_readable(&path, written.at)
        .map(|()| TokenKeySource::File(path))
}

/// Checks and returns a URL of a token issuer. Warns if it is on another machine and reached
/// without TLS.
pub(super) fn url(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let (url, is_exposed) = address(written, r)?;
    r.permit_url(&url, written.at)?;
    if is_exposed {
        r.problems
            .warning(
                codes::PLAINTEXT_ISSUER,
                written.at,
                format!("`{url}` does not use TLS"),
            )
            .help("use an https:// URL, and set `ca` if the server uses a private CA");
    }

    Some(url)
}

/// Checks and returns an external provider's `login`, to which browsers are redirected: a path, a
/// URL or `{location}`.
fn login(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    if &*written.value == "{location}" {
        return Some(written.value.clone());
    }

    let is_location = ["/", "http://", "https://"]
        .iter()
        .any(|start| written.value.starts_with(start));
    if is_location && written.value.bytes().all(|byte| byte.is_ascii_graphic()) {
        for range in lookalikes(written, |name| matches!(name, "path" | "url" | "method")) {
            let message = format!(
                "unknown placeholder `{}` will not be substituted",
                &written[range.clone()]
            );
            let at = r.texts.subspan(written.at, written, range);
            r.problems
                .error(codes::UNKNOWN_NAME, at, message)
                .help("valid placeholders are {path}, {url} and {method}");
        }

        return Some(written.value.clone());
    }

    let problem = r.problems.error(
        codes::BAD_TEXT,
        written.at,
        format!("invalid redirect target `{}`", written.value),
    );
    problem.help("use a path or a URL, for example \"/oauth2/sign_in?rd={path}\"");

    None
}

/// Reports a URL with a name or a password before its host, and returns `None` then.
fn check_has_no_user(url: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<()> {
    // A password may have a slash that is not escaped, so a colon before the first one counts if
    // no port follows it.
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let authority = rest.split('/').next().unwrap_or_default();
    let has_password = rest.contains('@')
        && authority
            .rsplit_once(':')
            .is_some_and(|(_, port)| !port.ends_with(']') && port.parse::<u16>().is_err());
    if !authority.contains('@') && !has_password {
        return Some(());
    }

    let message = "a URL must not contain a username or password";
    r.problems
        .error(codes::BAD_URL, url.at, message)
        .help("remove them, because they are never sent; to authenticate to OPA, set `token`");
    None
}

/// Checks an http or https URL. Returns it, and whether it is on another machine and without TLS.
pub(super) fn address(
    written: &Spanned<Arc<str>>,
    r: &mut ConfigReader<'_>,
) -> Option<(Arc<str>, bool)> {
    check_has_no_user(written, r)?;

    let parsed = written.value.parse::<Uri>().ok();
    let scheme = parsed.as_ref().and_then(Uri::scheme_str);
    let host = parsed.as_ref().and_then(Uri::host);
    let is_exposed = match (scheme, host) {
        (Some("https"), Some(_)) => false,
        (Some("http"), Some(host)) => !matches!(host, "localhost" | "127.0.0.1" | "[::1]"),
        _ => {
            r.problems
                .error(
                    codes::BAD_URL,
                    written.at,
                    format!("invalid URL `{}`", written.value),
                )
                .help("use an absolute HTTP(S) URL, for example https://login.example.com/path");
            return None;
        }
    };

    Some((written.value.clone(), is_exposed))
}

/// Returns the `value` of a key that this type of provider needs, and reports it if it is missing.
/// `what` describes the value for the hint. Nothing is reported if the table has other errors,
/// because the key may be misspelt.
pub(super) fn required<'t, T>(
    value: Option<&'t Spanned<T>>,
    key: &str,
    what: &str,
    table: &ProviderTable,
    r: &mut ConfigReader<'_>,
) -> Option<&'t Spanned<T>> {
    if value.is_none() && table.meta.is_valid() {
        r.problems
            .error(
                codes::MISSING_KEY,
                table.meta.at,
                format!("`{key}` is required for this provider type"),
            )
            .help(format!("set `{key}` to {what}"));
    }

    value
}

fn header_name(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    match r.header_names.parse(written) {
        Ok(header) => Some(header),
        Err(error) => r.report(error, written.at, written),
    }
}

fn header_list(
    written: &SpannedList<Arc<str>>,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<HeaderName>> {
    // Collected in two steps, so that all names are checked, also after an error.
    let names: Vec<_> = written.iter().map(|name| header_name(name, r)).collect();
    names.into_iter().collect()
}

pub(super) fn path(file: Option<&Spanned<PublicFile>>) -> Option<PathBuf> {
    file.map(|file| file.value.0.clone())
}

fn realm(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let written = table.realm.as_ref()?;
    if !config::is_realm(written) {
        let problem = r
            .problems
            .error(codes::BAD_TEXT, written.at, "invalid `realm`");
        problem.help("use up to 256 printable ASCII characters, excluding quotes and backslashes");
    }

    Some(Arc::clone(&written.value))
}
