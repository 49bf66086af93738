//! The OAuth 2.0 endpoints (RFC 6749) that issue tokens to clients and users, on listeners with
//! `serve = ["auth"]`.
//!
//! Any node can issue a token, and every node can verify it, because clients, secrets and signing
//! keys are replicated to all nodes.

mod assertion;
mod client_authentication;
mod form;
mod oauth_error;
mod signing_keys;

use self::{
    client_authentication::{AuthenticatedClient, authenticate},
    form::Form,
    oauth_error::{OAuthError, OAuthErrorKind},
};
use crate::request::{environment::page_resources::TokenService, state::early_answer::TokenPath};
use actors::credentials::{
    identity::{Client, Credential, Identity},
    issued_tokens::{SignedToken, TokenContent},
};
use bytes::Bytes;
use cluster::{
    offload,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use config::{JWKS_PATH, TokensConfig};
use http::{HeaderMap, HeaderValue, Method, Response, header};
use records::{RecordWriteError, passwords::PasswordError};
use serde_json::{Map, Value, json};
use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};
use telemetry::metrics::TOKEN_REQUESTS;

/// The largest request body that the token service accepts, in bytes.
pub(crate) const BODY_MAX: usize = 16 << 10;

/// The claims of a token that introspection returns (RFC 7662, section 2.2).
const INTROSPECTED_CLAIMS: [&str; 9] = [
    "iss",
    "sub",
    "client_id",
    "aud",
    "iat",
    "exp",
    "jti",
    "scope",
    "roles",
];

/// A request for one of the token service's pages.
pub(crate) struct TokenRequest<'a> {
    pub(crate) method: &'a Method,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) has_query: bool,
    /// The request body. `None` if it is longer than [`BODY_MAX`].
    pub(crate) body: Option<Bytes>,
    /// The scheme and host that the caller has used, as a URL.
    pub(crate) address: String,
    pub(crate) client_ip: IpAddr,
    /// Whether the request is safe from eavesdropping: it came by HTTPS, or to a listener that
    /// binds only loopback addresses.
    pub(crate) is_private: bool,
    /// Returns how long a client is still banned.
    pub(crate) ban_of: &'a (dyn Fn(&Client) -> Option<Duration> + Sync),
    /// The client or user, for the access log. If the request is refused, it is the one that the
    /// caller has named.
    pub(crate) caller: OnceLock<Arc<Identity>>,
}

impl TokenRequest<'_> {
    fn set_caller(&self, client: &Arc<Client>, credential: Credential) {
        let identity = Identity::new(client.clone(), credential, Vec::new(), None);
        // Only the first call has an effect, so a client that asks for a user's token is logged,
        // and not the user.
        let _ = self.caller.set(Arc::new(identity));
    }
}

/// Answers a request to the token service. Returns the response, and the name of its OAuth error,
/// if any.
pub(crate) async fn respond(
    page: TokenPath,
    service: &Arc<TokenService>,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
) -> (Response<Bytes>, Option<&'static str>) {
    let is_get = matches!(*request.method, Method::GET | Method::HEAD);
    let result = match page {
        TokenPath::Keys | TokenPath::Metadata if !is_get => Err(OAuthError::method("GET, HEAD")),
        TokenPath::Keys if service.records.is_incomplete() => Err(OAuthError::unavailable(
            "this node has not received the cluster's signing keys yet",
        )),
        TokenPath::Keys => signing_keys::ensure(service)
            .await
            .map(|()| service.records.keys.issued.jwks(service.world.wall_time())),
        TokenPath::Metadata => Ok(metadata(config, &request.address)),
        TokenPath::Token | TokenPath::Revoke | TokenPath::Introspect => {
            let result = respond_to_form(page, service, config, request).await;
            let label = match (&result, page) {
                (Err(error), _) => error.label(),
                (Ok(_), TokenPath::Revoke) => "revoked",
                (Ok(_), TokenPath::Introspect) => "introspected",
                (Ok(_), _) => "issued",
            };
            service.metrics.counter(&TOKEN_REQUESTS, &[label]).add(1);
            result
        }
    };

    let error = result.as_ref().err().map(OAuthError::label);
    let mut response = match result {
        Ok(Value::Null) => Response::new(Bytes::new()),
        Ok(content) => Response::new(Bytes::from(content.to_string())),
        Err(error) => error.response(),
    };

    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );

    let caching = if page.takes_form() || error.is_some() {
        "no-store"
    } else {
        "public, max-age=300"
    };
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));

    (response, error)
}

/// Answers a request to issue, revoke or introspect a token. `Value::Null` stands for an empty
/// body.
async fn respond_to_form(
    page: TokenPath,
    service: &Arc<TokenService>,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
) -> Result<Value, OAuthError> {
    if *request.method != Method::POST {
        return Err(OAuthError::method("POST"));
    }

    if !request.is_private {
        let text = "TLS is required to protect the secret; use HTTPS, and rotate any secret that \
                    was already sent";
        return Err(OAuthError::invalid_request(text));
    }

    if service.records.keys.lacks_records() {
        return Err(OAuthError::unavailable(
            "this node does not have the cluster's current client records",
        ));
    }

    if request.has_query {
        return Err(OAuthError::invalid_request(
            "query parameters are not allowed because proxies log them; send parameters in the \
             request body",
        ));
    }

    let form = Form::parse(request.headers, request.body.as_deref())?;
    match page {
        TokenPath::Revoke => revoke(service, config, request, &form).await,
        TokenPath::Introspect => introspect(service, config, request, &form),
        _ => grant(service, config, request, &form).await,
    }
}

/// Issues a token by the grant type that the form names.
async fn grant(
    service: &Arc<TokenService>,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
    form: &Form,
) -> Result<Value, OAuthError> {
    match form.require("grant_type")? {
        "client_credentials" => {
            let client =
                authenticate(service, config, request, form)?.ok_or_else(OAuthError::no_client)?;
            issue(service, config, request, form, &client, &client.client).await
        }
        "password" if config.password_grant => issue_to_user(service, config, request, form).await,
        "password" => Err(OAuthError::new(
            OAuthErrorKind::UnauthorizedClient,
            "the password grant is disabled (`[tokens] password_grant`)",
        )),
        _ => Err(OAuthError::new(
            OAuthErrorKind::UnsupportedGrantType,
            "unsupported `grant_type`: expected `client_credentials`, or `password` if the \
             password grant is enabled",
        )),
    }
}

/// Issues a token by the resource owner password grant (RFC 6749, section 4.3). A client need not
/// prove itself; if it shows a secret, that has to be right.
async fn issue_to_user(
    service: &Arc<TokenService>,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
    form: &Form,
) -> Result<Value, OAuthError> {
    let client = authenticate(service, config, request, form)?;
    let name = form.require("username")?;
    let password = form.require("password")?;

    let user = service
        .logins
        .check_password(
            &service.records,
            name,
            password.as_bytes(),
            request.client_ip,
        )
        .await
        .map_err(|why| match why {
            PasswordError::Wrong => {
                OAuthError::new(OAuthErrorKind::InvalidGrant, "invalid username or password")
            }
            PasswordError::Throttled(wait) => OAuthError::throttled(wait),
            PasswordError::Busy => {
                OAuthError::unavailable("too many password checks in progress; try again shortly")
            }
        })?;
    request.set_caller(&user.client, Credential::Password(user.client.name.clone()));

    let owner = AuthenticatedClient {
        client: user.client,
        record: user.record,
        scopes: user.user.terms.scopes.clone(),
        roles: user.user.terms.roles.clone(),
        plan: None,
    };
    let requested_by = &client.as_ref().unwrap_or(&owner).client;
    issue(service, config, request, form, &owner, requested_by).await
}

/// Issues a token that acts for `owner`. `requested_by` differs from it if a client asks for a
/// user's token.
async fn issue(
    service: &Arc<TokenService>,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
    form: &Form,
    owner: &AuthenticatedClient,
    requested_by: &Client,
) -> Result<Value, OAuthError> {
    let ban = (request.ban_of)(&owner.client).max((request.ban_of)(requested_by));
    if let Some(left) = ban {
        return Err(OAuthError::banned(left));
    }

    let scopes = granted_scopes(form.get("scope"), &owner.scopes)?;
    signing_keys::ensure(service).await?;

    let issuer = issuer(config, &request.address);
    let wall = service.world.wall_time();
    let content = TokenContent {
        issuer,
        audience: config.audience.as_deref().unwrap_or(issuer),
        client: &owner.client,
        requested_by: &requested_by.name,
        owner: owner.record,
        scopes: &scopes,
        roles: &owner.roles,
        plan: owner.plan.as_deref(),
        lifetime: config.lifetime,
    };

    let token = service
        .records
        .keys
        .issue_token(&content, service.records.random_bits(), wall);
    let token = token.ok_or_else(|| {
        OAuthError::unavailable("this node has no token signing key yet; try again shortly")
    })?;

    let mut answer = json!({
        "access_token": token,
        "token_type": "Bearer",
        "expires_in": config.lifetime.as_secs(),
    });
    if !scopes.is_empty() {
        answer["scope"] = json!(scopes.join(" "));
    }

    Ok(answer)
}

/// Returns the scopes for a token: those that the client asks for, or else all that it may have.
fn granted_scopes(asked: Option<&str>, allowed: &[Arc<str>]) -> Result<Vec<Arc<str>>, OAuthError> {
    let Some(asked) = asked else {
        return Ok(allowed.to_vec());
    };

    let mut granted: Vec<Arc<str>> = Vec::new();
    for scope in asked.split(' ').filter(|scope| !scope.is_empty()) {
        let Some(known) = allowed.iter().find(|known| ***known == *scope) else {
            let known = if allowed.is_empty() {
                "none".to_string()
            } else {
                allowed.join(" ")
            };

            let text = format!(
                "a requested scope is not allowed for this client; allowed scopes: {known}"
            );
            return Err(OAuthError::new(OAuthErrorKind::InvalidScope, text));
        };

        if !granted.contains(known) {
            granted.push(known.clone());
        }
    }

    Ok(granted)
}

/// Revokes a token for its client. An unknown token is no error (RFC 7009, section 2.2).
async fn revoke(
    service: &Arc<TokenService>,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
    form: &Form,
) -> Result<Value, OAuthError> {
    let client = authenticate(service, config, request, form)?;
    let sent_token = form.require("token")?;
    let wall = service.world.wall_time();
    let Ok(token) = service
        .records
        .keys
        .read_issued_token(sent_token.as_bytes(), wall)
    else {
        return if client.is_some() {
            Ok(Value::Null)
        } else {
            Err(OAuthError::no_client())
        };
    };

    match &client {
        Some(client) if is_tokens_client(&token, &client.client) => {}
        Some(_) => {
            return Err(OAuthError::new(
                OAuthErrorKind::UnauthorizedClient,
                "this token was issued to another client",
            ));
        }
        // There is no client that could authenticate, so any holder of the token may revoke it.
        None if is_users_token_without_client(&token) => {}
        None => return Err(OAuthError::no_client()),
    }

    if !service.records.keys.is_token_active(&token, wall) {
        return Ok(Value::Null);
    }

    let revoked = offload(&*service.world, {
        let service = service.clone();
        move || write_revocation(&service, token.id, &token.client.name)
    });

    revoked.await.map(|()| Value::Null)
}

fn write_revocation(
    service: &TokenService,
    id: RecordId,
    client: &Arc<str>,
) -> Result<(), OAuthError> {
    let records = &service.records;
    if !records.keys.issued.can_revoke(records.wall()) {
        return Err(OAuthError::unavailable(
            "too many tokens were revoked today; this token remains valid until it expires",
        ));
    }

    // The existence of the record marks the token as revoked, so its content is empty.
    let edit = RecordEdit {
        id,
        kind: RecordKind::REVOKED_TOKEN,
        author: client.clone(),
        groups: vec![(1, Bytes::from_static(b"{}"))],
        end: false,
    };
    write_and_send(service, edit)
        .map(|_| ())
        .map_err(|why| OAuthError::unavailable(format!("cannot revoke the token: {why}")))
}

/// Writes a change to a replicated record, such as a signing key, on this node, and sends it to the
/// other nodes. Blocks.
fn write_and_send(service: &TokenService, edit: RecordEdit) -> Result<Record, RecordWriteError> {
    let id = edit.id;
    let changed = service.records.write(vec![edit])?;
    if let Some(cluster) = &service.cluster_node {
        cluster.send_records(&changed);
    }

    changed
        .into_iter()
        .find(|record| record.id == id)
        .ok_or(RecordWriteError::NotCaughtUp)
}

/// Whether the token was issued to this client, according to its `client_id` claim.
fn is_tokens_client(token: &SignedToken, client: &Client) -> bool {
    token.claims.get("client_id").and_then(Value::as_str) == Some(&client.name)
}

/// Whether a user has got this token by password without a client. Its `client_id` is then the
/// user's own name.
fn is_users_token_without_client(token: &SignedToken) -> bool {
    is_tokens_client(token, &token.client) && token.client.user().is_some()
}

/// Tells a client whether a token is valid.
fn introspect(
    service: &Arc<TokenService>,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
    form: &Form,
) -> Result<Value, OAuthError> {
    authenticate(service, config, request, form)?.ok_or_else(OAuthError::no_client)?;
    let sent_token = form.require("token")?;
    let wall = service.world.wall_time();
    let keys = &service.records.keys;
    let token = match keys.read_issued_token(sent_token.as_bytes(), wall) {
        Ok(token) if keys.is_token_active(&token, wall) => token,
        _ => return Ok(json!({ "active": false })),
    };

    let mut answer = Map::from_iter([
        ("active".to_string(), json!(true)),
        ("token_type".to_string(), json!("Bearer")),
    ]);

    for name in INTROSPECTED_CLAIMS {
        if let Some(value) = token.claims.get(name) {
            answer.insert(name.to_string(), value.clone());
        }
    }

    if token.client.user().is_some() {
        answer.insert("username".to_string(), json!(token.client.name));
    }

    Ok(answer.into())
}

fn issuer<'a>(config: &'a TokensConfig, address: &'a str) -> &'a str {
    config.issuer.as_deref().unwrap_or(address)
}

fn metadata(config: &TokensConfig, address: &str) -> Value {
    let issuer = issuer(config, address);
    let methods = [
        "client_secret_basic",
        "client_secret_post",
        "private_key_jwt",
    ];

    let algorithms = assertion::ALGORITHMS.map(|(name, _)| name);
    let grants: &[&str] = if config.password_grant {
        &["client_credentials", "password"]
    } else {
        &["client_credentials"]
    };

    json!({
        "issuer": issuer,
        "token_endpoint": format!("{issuer}{}", config.path),
        // Clients of MCP ask for this member. The token endpoint answers a browser with an error.
        "authorization_endpoint": format!("{issuer}{}", config.path),
        "revocation_endpoint": format!("{issuer}{}", config.revocation_path()),
        "introspection_endpoint": format!("{issuer}{}", config.introspection_path()),
        "jwks_uri": format!("{issuer}{JWKS_PATH}"),
        "grant_types_supported": grants,
        // Nobody signs in by a browser here, but the member is required and must not be empty (RFC
        // 8414, sections 2 and 3.2).
        "response_types_supported": ["none"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["RS256"],
        "token_endpoint_auth_methods_supported": methods,
        "token_endpoint_auth_signing_alg_values_supported": algorithms,
        "revocation_endpoint_auth_methods_supported": methods,
        "revocation_endpoint_auth_signing_alg_values_supported": algorithms,
        "introspection_endpoint_auth_methods_supported": methods,
        "introspection_endpoint_auth_signing_alg_values_supported": algorithms,
    })
}

#[cfg(test)]
mod tests;
