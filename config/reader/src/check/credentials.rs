//! Checks `credentials` of a service or of `[redis]`.

use super::{header_edits, span_of, values_of};
use crate::file::{
    ConfigReader,
    credentials::{CredentialsKind, CredentialsTable, HttpUrl},
};
use CredentialsKind::{
    Basic, Bearer, Exchange, Header, ManagedIdentity as Managed, OAuth2, OnBehalfOf,
    WorkloadIdentity as Workload,
};
use config::{
    AZURE_METADATA_SERVICE, ClientAssertion, ClientRegistration, ManagedIdentity, OAuthClient,
    Secret, SecretPlace, TokenExchange, TokenParameter, UpstreamCredentials, WorkloadEnvironment,
    WorkloadIdentity,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

const ENTRA_ID: &str = "https://login.microsoftonline.com";
/// Where Azure's workload identity webhook for Kubernetes, before version 1.6, mounts the token of
/// a pod.
pub(super) const TOKEN_FILE: &str = "/var/run/secrets/azure/tokens/azure-identity-token";

/// Checks the credentials of something that the node uses on its own, such as Redis.
pub(super) fn credentials(
    table: &Spanned<CredentialsTable>,
    r: &mut ConfigReader<'_>,
) -> Option<UpstreamCredentials> {
    if let Some(kind) = &table.r#type
        && matches!(kind.value, Exchange | OnBehalfOf)
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            kind.at,
            "token exchange is not supported here: shoal connects on its own behalf, so there is \
             no caller token to exchange",
        );
        problem.help("set `type = \"oauth2\"`");
        return None;
    }

    for_service(table, r)
}

/// Checks the credentials with which shoal authenticates to a service.
pub(super) fn for_service(
    table: &Spanned<CredentialsTable>,
    r: &mut ConfigReader<'_>,
) -> Option<UpstreamCredentials> {
    let kind = table.r#type.as_ref()?;
    check_keys(table, kind, r);

    Some(match kind.value {
        OAuth2 => UpstreamCredentials::Oauth2(oauth_client(table, r)?),
        Exchange | OnBehalfOf => {
            let is_on_behalf_of = kind.value == OnBehalfOf;
            UpstreamCredentials::Exchange(Arc::new(exchange(table, is_on_behalf_of, r)?))
        }
        Managed => UpstreamCredentials::AzureManagedIdentity(managed_identity(table, r)?),
        Workload => UpstreamCredentials::AzureWorkloadIdentity(workload_identity(table, r)?),
        Basic => basic(table, r)?,
        Bearer => bearer(table, r)?,
        Header => UpstreamCredentials::Header {
            name: header_edits::editable(table.name.as_ref()?, r)?,
            value: header_value("value", table.value.value.as_ref(), r)?,
        },
    })
}

fn oauth_client(table: &CredentialsTable, r: &mut ConfigReader<'_>) -> Option<OAuthClient> {
    Some(OAuthClient {
        token_url: table.token_url.as_ref()?.value.0.clone(),
        client_id: table.client_id.as_ref()?.text.clone(),
        client_secret: table.client_secret.as_ref()?.value.clone(),
        secret_in: table
            .secret_in
            .map_or(SecretPlace::Header, |place| place.value),
        scopes: scopes(table),
        audience: table.audience.as_ref().map(|text| text.value.clone()),
        resource: table.resource.as_ref().map(|text| text.value.clone()),
        parameters: parameters(table, r),
        ca: ca_file(table),
    })
}

fn managed_identity(table: &CredentialsTable, r: &mut ConfigReader<'_>) -> Option<ManagedIdentity> {
    Some(ManagedIdentity {
        resource: table.resource.as_ref()?.value.clone(),
        client_id: table.client_id.as_ref().map(|id| id.text.clone()),
        endpoint: match &table.endpoint {
            Some(url) => url.value.0.clone(),
            None => AZURE_METADATA_SERVICE.into(),
        },
        identity_header: header_value("identity_header", table.identity_header.as_ref(), r),
    })
}

fn workload_identity(
    table: &Spanned<CredentialsTable>,
    r: &mut ConfigReader<'_>,
) -> Option<WorkloadIdentity> {
    Some(WorkloadIdentity {
        authority: match &table.authority {
            Some(url) => url.value.0.clone(),
            None => ENTRA_ID.into(),
        },
        tenant: table.tenant.as_ref()?.text.clone(),
        client_id: table.client_id.as_ref()?.text.clone(),
        token_file: match &table.token_file {
            Some(file) => file.value.0.clone(),
            None => TOKEN_FILE.into(),
        },
        scopes: scopes(table),
        ca: ca_file(table),
        from_environment: workload_environment(table, r),
    })
}

fn basic(table: &CredentialsTable, r: &mut ConfigReader<'_>) -> Option<UpstreamCredentials> {
    let user = table.user.as_ref()?;
    if user.text.contains(':') {
        let message = "`user` must not contain a colon, which is the separator in basic \
                       authentication";
        r.problems.error(codes::BAD_TEXT, user.at, message);
    }

    Some(UpstreamCredentials::Basic {
        user: user.text.clone(),
        password: table.password.as_ref()?.value.clone(),
    })
}

fn bearer(table: &CredentialsTable, r: &mut ConfigReader<'_>) -> Option<UpstreamCredentials> {
    let secret = header_value("token", table.token.as_ref(), r)?;
    let written = secret.reveal().trim();
    let token = written.strip_prefix("Bearer ").unwrap_or(written);

    Some(UpstreamCredentials::Header {
        name: http::header::AUTHORIZATION,
        value: Secret::new(format!("Bearer {token}")),
    })
}

fn scopes(table: &CredentialsTable) -> Vec<Arc<str>> {
    match &table.scopes {
        Some(scopes) => values_of(&scopes.0),
        None => Vec::new(),
    }
}

fn ca_file(table: &CredentialsTable) -> Option<PathBuf> {
    table.ca.as_ref().map(|file| file.value.0.clone())
}

fn exchange(
    table: &Spanned<CredentialsTable>,
    is_on_behalf_of: bool,
    r: &mut ConfigReader<'_>,
) -> Option<TokenExchange> {
    // shoal proves itself to the issuer in exactly one way. A secret needs no assertion.
    let client_assertion = match (
        &table.client_secret,
        &table.client_certificate,
        &table.client_key,
        &table.token_file,
    ) {
        (Some(_), None, None, None) => None,
        (None, Some(cert), key, None) => Some(ClientAssertion::Certificate {
            cert: cert.0.clone(),
            key: key.as_ref().unwrap_or(cert).0.clone(),
            key_id: table.client_key_id.as_ref().map(|id| id.value.clone()),
        }),
        (None, None, None, Some(file)) => Some(ClientAssertion::WorkloadIdentity {
            token_file: file.value.0.clone(),
        }),
        // A key with errors seems to be missing, and has been reported.
        _ if !table.meta.is_valid() => return None,
        _ => {
            let message = "token exchange requires exactly one of `client_secret`, \
                           `client_certificate` or `token_file`";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, table.at, message)
                .help("set only the one that the issuer expects for this client");
            return None;
        }
    };

    let mut parameters = parameters(table, r);
    if table.scopes.is_some() {
        let scope = scopes(table).join(" ");
        parameters.insert("scope".into(), TokenParameter::Plain(scope.into()));
    }
    for (name, written) in [("audience", &table.audience), ("resource", &table.resource)] {
        if let Some(written) = written {
            parameters.insert(name.into(), TokenParameter::Plain(written.value.clone()));
        }
    }

    Some(TokenExchange {
        is_on_behalf_of,
        token_url: table.token_url.as_ref()?.value.0.clone(),
        client: ClientRegistration {
            client_id: table.client_id.as_ref()?.text.clone(),
            client_secret: table
                .client_secret
                .as_ref()
                .map(|secret| secret.value.clone()),
            client_assertion,
            secret_in: table.secret_in.map(|place| place.value),
        },
        from: table
            .from
            .iter()
            .flat_map(|names| &names.0)
            .map(|name| name.value.clone())
            .collect(),
        parameters,
        ca: ca_file(table),
    })
}

/// Reads the variables that Azure's webhook sets in a pod, for the keys that are not written.
fn workload_environment(
    table: &Spanned<CredentialsTable>,
    r: &mut ConfigReader<'_>,
) -> WorkloadEnvironment {
    let mut token_file = azure_variable("AZURE_FEDERATED_TOKEN_FILE", r);
    let mut host = azure_variable("AZURE_AUTHORITY_HOST", r);
    if table.token_file.is_some() {
        token_file = None;
    }
    if table.authority.is_some() {
        host = None;
    }

    let authority = host.as_deref().map(authority_of_host);
    if let Some(authority) = &authority
        && !HttpUrl::is_valid(authority)
    {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            table.at,
            "`AZURE_AUTHORITY_HOST` is not a valid HTTP(S) URL",
        );
        problem.help(format!(
            "set the variable to a URL such as {ENTRA_ID}, or set `authority`"
        ));
    }

    WorkloadEnvironment {
        authority: authority.map(Arc::from),
        token_file: token_file.map(Into::into),
    }
}

/// Returns an environment variable, unless it is empty or the file is checked without the node's
/// environment.
pub(super) fn azure_variable(name: &str, r: &ConfigReader<'_>) -> Option<String> {
    let value = r.implied_variable(name)?;
    (r.has_external_values() && !value.is_empty()).then_some(value)
}

/// Turns the value of `AZURE_AUTHORITY_HOST` into a URL. Microsoft's libraries take a bare host,
/// too.
fn authority_of_host(host: &str) -> String {
    if host.contains("://") {
        host.to_string()
    } else {
        format!("https://{host}")
    }
}

/// Builds a workload identity, without scopes, from the values of Azure's environment variables
/// alone.
pub(super) fn workload_identity_of(
    tenant: Arc<str>,
    client_id: Arc<str>,
    token_file: &str,
    host: Option<Arc<str>>,
) -> WorkloadIdentity {
    WorkloadIdentity {
        authority: match host {
            Some(host) => authority_of_host(&host).into(),
            None => ENTRA_ID.into(),
        },
        tenant,
        client_id,
        token_file: token_file.into(),
        scopes: Vec::new(),
        ca: None,
        from_environment: WorkloadEnvironment::default(),
    }
}

/// Checks `parameters` of upstream credentials, and returns them as extra fields of the OAuth token
/// request. A field that has a configuration key of its own is an error, because it would be sent
/// twice.
fn parameters(
    table: &CredentialsTable,
    r: &mut ConfigReader<'_>,
) -> BTreeMap<Arc<str>, TokenParameter> {
    let Some(written) = &table.parameters else {
        return BTreeMap::new();
    };

    let mut parameters = BTreeMap::new();
    for (name, value) in &written.value.0 {
        match &*name.value {
            "" => {
                let problem = r.problems.error(
                    codes::EMPTY,
                    name.at,
                    "names in `parameters` must not be empty",
                );
                problem.help(
                    "use name-value pairs, for example `parameters = { organization = \"acme\" }`",
                );
            }
            field @ ("client_id" | "client_secret" | "scope" | "audience" | "resource") => {
                r.texts.mark_secret(value.at);
                let key = if field == "scope" { "scopes" } else { field };
                let problem = r.problems.error(
                    codes::EXCLUSIVE_KEYS,
                    name.at,
                    format!("`{field}` is not allowed in `parameters`"),
                );
                problem.help(format!(
                    "use the top-level `{key}` key of these credentials instead"
                ));
            }
            _ => {
                let text = Arc::clone(&value.text);
                let value = if value.is_external {
                    TokenParameter::Secret(Secret::new(text))
                } else {
                    TokenParameter::Plain(text)
                };
                parameters.insert(Arc::clone(&name.value), value);
            }
        }
    }

    parameters
}

/// Returns a secret if it is a valid header value, and otherwise reports an error.
pub(super) fn header_value(
    key: &str,
    secret: Option<&Spanned<Secret>>,
    r: &mut ConfigReader<'_>,
) -> Option<Secret> {
    let secret = secret?;
    if config::header_text(secret.reveal()).is_err() {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            secret.at,
            format!("`{key}` contains characters that are not allowed in an HTTP header"),
        );
        problem.help("use a single line of text");
        return None;
    }

    Some(secret.value.clone())
}

/// Reports keys that these credentials lack, and keys of other types of credentials, which would
/// have no effect.
fn check_keys(
    table: &Spanned<CredentialsTable>,
    kind: &Spanned<CredentialsKind>,
    r: &mut ConfigReader<'_>,
) {
    // After a syntax error in the table, a key may only seem to be missing.
    let is_readable = !r.texts.is_damaged(table.at);
    let type_name = kind.value.as_str();

    for (key, at) in key_locations(table) {
        let is_required = required_keys(kind.value).contains(&key);
        let is_optional = optional_keys(kind.value).contains(&key);
        match at {
            None if is_required && is_readable && table.meta.has_valid(&["type", key]) => {
                let message = format!("`{key}` is required for credentials of type `{type_name}`");
                r.problems.error(codes::MISSING_KEY, table.at, message);
            }
            Some(at) if !is_required && !is_optional => {
                let message =
                    format!("`{key}` does not apply to credentials of type `{type_name}`");
                r.problems
                    .error(codes::EXCLUSIVE_KEYS, at, message)
                    .help("remove this key, or change `type`")
                    .also(kind.at);
            }
            _ => {}
        }
    }
}

fn required_keys(kind: CredentialsKind) -> &'static [&'static str] {
    match kind {
        OAuth2 => &["token_url", "client_id", "client_secret"],
        Exchange => &["token_url", "client_id"],
        OnBehalfOf => &["token_url", "client_id", "scopes"],
        Managed => &["resource"],
        Workload => &["client_id", "scopes", "tenant"],
        Basic => &["user", "password"],
        Bearer => &["token"],
        Header => &["name", "value"],
    }
}

fn optional_keys(kind: CredentialsKind) -> &'static [&'static str] {
    match kind {
        OAuth2 => &[
            "secret_in",
            "scopes",
            "audience",
            "resource",
            "parameters",
            "ca",
        ],
        Exchange => &[
            "client_secret",
            "client_certificate",
            "client_key",
            "client_key_id",
            "from",
            "secret_in",
            "scopes",
            "audience",
            "resource",
            "parameters",
            "token_file",
            "ca",
        ],
        OnBehalfOf => &[
            "client_secret",
            "client_certificate",
            "client_key",
            "client_key_id",
            "from",
            "secret_in",
            "parameters",
            "token_file",
            "ca",
        ],
        Managed => &["client_id", "endpoint", "identity_header"],
        Workload => &["authority", "token_file", "ca"],
        Basic | Bearer | Header => &[],
    }
}

/// Returns every key but `type`, with its location if it is written.
fn key_locations(table: &CredentialsTable) -> [(&'static str, Option<Span>); 23] {
    [
        ("token_url", span_of(&table.token_url)),
        ("client_id", span_of(&table.client_id)),
        ("client_secret", span_of(&table.client_secret)),
        ("client_certificate", span_of(&table.client_certificate)),
        ("client_key", span_of(&table.client_key)),
        ("client_key_id", span_of(&table.client_key_id)),
        ("from", span_of(&table.from)),
        ("secret_in", span_of(&table.secret_in)),
        ("scopes", span_of(&table.scopes)),
        ("audience", span_of(&table.audience)),
        ("resource", span_of(&table.resource)),
        ("parameters", span_of(&table.parameters)),
        ("endpoint", span_of(&table.endpoint)),
        ("identity_header", span_of(&table.identity_header)),
        ("tenant", span_of(&table.tenant)),
        ("authority", span_of(&table.authority)),
        ("token_file", span_of(&table.token_file)),
        ("ca", span_of(&table.ca)),
        ("user", span_of(&table.user)),
        ("password", span_of(&table.password)),
        ("token", span_of(&table.token)),
        ("name", span_of(&table.name)),
        ("value", span_of(&table.value)),
    ]
}
