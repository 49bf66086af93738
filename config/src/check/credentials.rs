//! Checks `credentials` of a service or of `[redis]`.

use super::header_edits;
use crate::{
    AZURE_METADATA_SERVICE, ClientAssertion, ClientRegistration, ManagedIdentity, OAuthClient,
    Secret, SecretPlace, TokenExchange, TokenParameter, UpstreamCredentials, WorkloadEnvironment,
    WorkloadIdentity,
    file::{
        ConfigReader,
        credentials::{CredentialsKind, CredentialsTable, HttpUrl},
    },
    problem::codes,
    source_text::{Span, Spanned},
};
use CredentialsKind::{
    Basic, Bearer, Exchange, Header, ManagedIdentity as Managed, OAuth2, OnBehalfOf,
    WorkloadIdentity as Workload,
};
use http::HeaderValue;
use std::{collections::BTreeMap, sync::Arc};

const ENTRA_ID: &str = "https://login.microsoftonline.com";
/// Where Azure's webhook for Kubernetes mounts the token of a pod before its version 1.6.
pub(super) const TOKEN_FILE: &str = "/var/run/secrets/azure/tokens/azure-identity-token";

/// Checks the credentials of something that the node uses on its own, such as Redis.
pub(super) fn credentials(
    table: &Spanned<CredentialsTable>,
    r: &mut ConfigReader<'_>,
) -> Option<UpstreamCredentials> {
    if let Some(kind) = table
        .r#type
        .as_ref()
        .filter(|kind| matches!(kind.value, Exchange | OnBehalfOf))
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            kind.at,
            "there is no caller here whose token could be exchanged",
        );
        problem.help("write type = \"oauth2\"");
        return None;
    }

    of_service(table, r)
}

pub(super) fn of_service(
    table: &Spanned<CredentialsTable>,
    r: &mut ConfigReader<'_>,
) -> Option<UpstreamCredentials> {
    let kind = table.r#type.as_ref()?;
    check_keys(table, kind, r);
    let text = |text: &Spanned<crate::file::reference::ExternalText>| Arc::clone(&text.value.text);
    let scopes = || {
        table
            .scopes
            .iter()
            .flat_map(|scopes| scopes.value.0.iter().map(|scope| Arc::clone(&scope.value)))
            .collect()
    };

    let ca = || table.ca.as_ref().map(|file| file.value.0.clone());
    Some(match kind.value {
        OAuth2 => UpstreamCredentials::Oauth2(OAuthClient {
            token_url: Arc::clone(&table.token_url.as_ref()?.value.0),
            client_id: text(table.client_id.as_ref()?),
            client_secret: table.client_secret.as_ref()?.value.clone(),
            secret_in: table
                .secret_in
                .map_or(SecretPlace::Header, |place| place.value),
            scopes: scopes(),
            audience: table
                .audience
                .as_ref()
                .map(|audience| Arc::clone(&audience.value)),
            resource: table
                .resource
                .as_ref()
                .map(|resource| Arc::clone(&resource.value)),
            parameters: parameters(table, r),
            ca: ca(),
        }),
        Exchange | OnBehalfOf => {
            UpstreamCredentials::Exchange(Arc::new(exchange(table, kind.value == OnBehalfOf, r)?))
        }
        Managed => UpstreamCredentials::AzureManagedIdentity(ManagedIdentity {
            resource: Arc::clone(&table.resource.as_ref()?.value),
            client_id: table.client_id.as_ref().map(text),
            endpoint: table.endpoint.as_ref().map_or_else(
                || AZURE_METADATA_SERVICE.into(),
                |url| Arc::clone(&url.value.0),
            ),
            identity_header: header_value("identity_header", table.identity_header.as_ref(), r),
        }),
        Workload => UpstreamCredentials::AzureWorkloadIdentity(WorkloadIdentity {
            authority: table
                .authority
                .as_ref()
                .map_or_else(|| ENTRA_ID.into(), |url| Arc::clone(&url.value.0)),
            tenant: text(table.tenant.as_ref()?),
            client_id: text(table.client_id.as_ref()?),
            token_file: table
                .token_file
                .as_ref()
                .map_or_else(|| TOKEN_FILE.into(), |file| file.value.0.clone()),
            scopes: scopes(),
            ca: ca(),
            from_environment: workload_environment(table, r),
        }),
        Basic => {
            let user = table.user.as_ref()?;
            if user.text.contains(':') {
                r.problems.error(
                    codes::BAD_TEXT,
                    user.at,
                    "`user` contains a colon, which ends the user in basic authentication",
                );
            }

            UpstreamCredentials::Basic {
                user: text(user),
                password: table.password.as_ref()?.value.clone(),
            }
        }
        Bearer => {
            let token = header_value("token", table.token.as_ref(), r)?;
            let token = token.reveal().trim();
            let value = Secret::new(format!(
                "Bearer {}",
                token.strip_prefix("Bearer ").unwrap_or(token)
            ));
            UpstreamCredentials::Header {
                name: http::header::AUTHORIZATION,
                value,
            }
        }
        Header => UpstreamCredentials::Header {
            name: header_edits::editable(table.name.as_ref()?, r)?,
            value: header_value("value", table.value.value.as_ref(), r)?,
        },
    })
}

fn exchange(
    table: &Spanned<CredentialsTable>,
    is_on_behalf_of: bool,
    r: &mut ConfigReader<'_>,
) -> Option<TokenExchange> {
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
        }),
        (None, None, None, Some(file)) => Some(ClientAssertion::WorkloadIdentity {
            token_file: file.value.0.clone(),
        }),
        _ if !table.meta.is_valid() => return None,
        _ => {
            let message = "an exchange needs exactly one of `client_secret`, `client_certificate` \
                           and `token_file`";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, table.at, message)
                .help("write the one that is registered at the issuer");
            return None;
        }
    };

    let scope = table.scopes.as_ref().map(|scopes| {
        scopes
            .0
            .iter()
            .map(|scope| &*scope.value)
            .collect::<Vec<_>>()
            .join(" ")
            .into()
    });

    let text = |text: &Option<Spanned<Arc<str>>>| text.as_ref().map(|text| text.value.clone());
    let named = [
        ("scope", scope),
        ("audience", text(&table.audience)),
        ("resource", text(&table.resource)),
    ];

    let mut parameters = parameters(table, r);
    parameters.extend(
        named
            .into_iter()
            .filter_map(|(name, value)| Some((name.into(), TokenParameter::Plain(value?)))),
    );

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
        ca: table.ca.as_ref().map(|file| file.value.0.clone()),
    })
}

/// Reads the variables that Azure's webhook sets in a pod, for the keys that are not written.
fn workload_environment(
    table: &Spanned<CredentialsTable>,
    r: &mut ConfigReader<'_>,
) -> WorkloadEnvironment {
    let variable = |name: &str| {
        r.implied_variable(name)
            .filter(|value| r.has_external_values() && !value.is_empty())
    };

    let token_file = variable("AZURE_FEDERATED_TOKEN_FILE");
    let host = variable("AZURE_AUTHORITY_HOST");
    let token_file = if table.token_file.is_none() {
        token_file
    } else {
        None
    };

    let host = if table.authority.is_none() {
        host
    } else {
        None
    };

    let authority = host.as_deref().map(authority_of_host);
    if authority
        .as_ref()
        .is_some_and(|authority| !HttpUrl::is_valid(authority))
    {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            table.at,
            "`AZURE_AUTHORITY_HOST` is not the URL of a web service",
        );
        problem.help(format!(
            "set the variable to an address such as {ENTRA_ID}, or write `authority`"
        ));
    }

    WorkloadEnvironment {
        authority: authority.map(Arc::from),
        token_file: token_file.map(Into::into),
    }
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
    let authority = host.map_or_else(|| ENTRA_ID.into(), |host| authority_of_host(&host).into());
    let (token_file, from_environment) = (token_file.into(), WorkloadEnvironment::default());
    WorkloadIdentity {
        authority,
        tenant,
        client_id,
        token_file,
        scopes: Vec::new(),
        ca: None,
        from_environment,
    }
}

/// Checks `parameters` of upstream credentials, and returns them as extra fields of the OAuth token
/// request. A field that has a configuration key of its own is an error, because it would be sent
/// twice.
fn parameters(
    table: &CredentialsTable,
    r: &mut ConfigReader<'_>,
) -> BTreeMap<Arc<str>, TokenParameter> {
    let mut parameters = BTreeMap::new();
    for (name, value) in table
        .parameters
        .iter()
        .flat_map(|parameters| &parameters.value.0)
    {
        match &*name.value {
            "" => {
                let problem =
                    r.problems
                        .error(codes::EMPTY, name.at, "a field of `parameters` has no name");
                problem.help("write parameters = { organization = \"acme\" }");
            }
            field @ ("client_id" | "client_secret" | "scope" | "audience" | "resource") => {
                r.texts.mark_secret(value.at);
                let key = if field == "scope" { "scopes" } else { field };
                let problem = r.problems.error(
                    codes::EXCLUSIVE_KEYS,
                    name.at,
                    format!("`{field}` cannot be among `parameters`"),
                );
                problem.help(format!("write `{key}` together with `token_url`"));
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
    if HeaderValue::from_str(secret.reveal()).is_err() {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            secret.at,
            format!("`{key}` contains characters that a header cannot have"),
        );
        problem.help("a header's value is one line of text");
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
    type Kinds = &'static [CredentialsKind];
    const NONE: Kinds = &[];
    const EXCHANGES: Kinds = &[Exchange, OnBehalfOf];
    const OAUTH: Kinds = &[OAuth2, Exchange, OnBehalfOf];

    let is_readable = !r.texts.is_damaged(table.at);

    // Each key with the types that require it, and those that take it.
    let keys: [(&str, Option<Span>, Kinds, Kinds); 22] = [
        (
            "token_url",
            table.token_url.as_ref().map(|it| it.at),
            OAUTH,
            NONE,
        ),
        (
            "client_id",
            table.client_id.as_ref().map(|it| it.at),
            &[OAuth2, Workload, Exchange, OnBehalfOf],
            &[Managed],
        ),
        (
            "client_secret",
            table.client_secret.as_ref().map(|it| it.at),
            &[OAuth2],
            EXCHANGES,
        ),
        (
            "client_certificate",
            table.client_certificate.as_ref().map(|it| it.at),
            NONE,
            EXCHANGES,
        ),
        (
            "client_key",
            table.client_key.as_ref().map(|it| it.at),
            NONE,
            EXCHANGES,
        ),
        ("from", table.from.as_ref().map(|it| it.at), NONE, EXCHANGES),
        ("secret_in", table.secret_in.map(|it| it.at), NONE, OAUTH),
        (
            "scopes",
            table.scopes.as_ref().map(|it| it.at),
            &[Workload, OnBehalfOf],
            OAUTH,
        ),
        (
            "audience",
            table.audience.as_ref().map(|it| it.at),
            NONE,
            &[OAuth2, Exchange],
        ),
        (
            "resource",
            table.resource.as_ref().map(|it| it.at),
            &[Managed],
            &[OAuth2, Exchange],
        ),
        (
            "parameters",
            table.parameters.as_ref().map(|it| it.at),
            NONE,
            OAUTH,
        ),
        (
            "endpoint",
            table.endpoint.as_ref().map(|it| it.at),
            NONE,
            &[Managed],
        ),
        (
            "identity_header",
            table.identity_header.as_ref().map(|it| it.at),
            NONE,
            &[Managed],
        ),
        (
            "tenant",
            table.tenant.as_ref().map(|it| it.at),
            &[Workload],
            NONE,
        ),
        (
            "authority",
            table.authority.as_ref().map(|it| it.at),
            NONE,
            &[Workload],
        ),
        (
            "token_file",
            table.token_file.as_ref().map(|it| it.at),
            NONE,
            &[Workload, Exchange, OnBehalfOf],
        ),
        (
            "ca",
            table.ca.as_ref().map(|it| it.at),
            NONE,
            &[OAuth2, Workload, Exchange, OnBehalfOf],
        ),
        ("user", table.user.as_ref().map(|it| it.at), &[Basic], NONE),
        (
            "password",
            table.password.as_ref().map(|it| it.at),
            &[Basic],
            NONE,
        ),
        (
            "token",
            table.token.as_ref().map(|it| it.at),
            &[Bearer],
            NONE,
        ),
        ("name", table.name.as_ref().map(|it| it.at), &[Header], NONE),
        (
            "value",
            table.value.value.as_ref().map(|it| it.at),
            &[Header],
            NONE,
        ),
    ];

    let of = kind.value.as_str();
    for (key, at, required_by, taken_by) in keys {
        let is_required = required_by.contains(&kind.value);
        match at {
            None if is_required && is_readable && table.meta.has_valid(&["type", key]) => {
                let message = format!("`{key}` is missing: credentials of type `{of}` need it");
                r.problems.error(codes::MISSING_KEY, table.at, message);
            }
            Some(at) if !is_required && !taken_by.contains(&kind.value) => {
                let message = format!("`{key}` has no meaning for credentials of type `{of}`");
                r.problems
                    .error(codes::EXCLUSIVE_KEYS, at, message)
                    .help("remove it, or change `type`")
                    .also(kind.at);
            }
            _ => {}
        }
    }
}
