//! Authenticates an OAuth client by its secret, sent in a header or in the form body, or by a
//! signed JWT assertion.

use super::{TokenRequest, assertion, form::Form, oauth_error::OAuthError};
use crate::request::environment::page_resources::TokenService;
use actors::credentials::{
    api_keys::{ApiKey, RefusedApiKey},
    identity::{Client, Credential},
    token_verifier::ASSERTION_TYPE,
};
use cluster::replica::RecordId;
use config::TokensConfig;
use http::{HeaderMap, Method, header};
use protocol::{basic_credentials::BasicCredentials, request_target::unescape};
use std::sync::Arc;

/// A client or user that has authenticated to the token service, with the scopes, roles and plan
/// that its access tokens may have.
pub(super) struct AuthenticatedClient {
    pub(super) client: Arc<Client>,
    /// The id under which the cluster stores the client or user.
    pub(super) record: RecordId,
    pub(super) scopes: Vec<Arc<str>>,
    pub(super) roles: Vec<Arc<str>>,
    pub(super) plan: Option<Arc<str>>,
}

/// Authenticates the OAuth client. Returns `None` if the request has no client credentials.
pub(super) fn authenticate(
    service: &TokenService,
    config: &TokensConfig,
    request: &TokenRequest<'_>,
    form: &Form,
) -> Result<Option<AuthenticatedClient>, OAuthError> {
    let basic = basic_credentials(request.headers)?;
    let assertion = form.get("client_assertion");
    let secret = form.get("client_secret");
    let methods_used =
        u8::from(basic.is_some()) + u8::from(assertion.is_some()) + u8::from(secret.is_some());
    if methods_used > 1 {
        return Err(OAuthError::invalid_request(
            "the client must use only one authentication method",
        ));
    }

    if let Some(assertion) = assertion {
        if form.get("client_assertion_type") != Some(ASSERTION_TYPE) {
            return Err(OAuthError::invalid_request(format!(
                "`client_assertion_type` must be `{ASSERTION_TYPE}`"
            )));
        }

        return assertion::authenticate(service, config, request, form.get("client_id"), assertion)
            .map(Some);
    }

    let (name, secret) = match (&basic, secret) {
        // Some libraries send the name of a client that has no secret.
        (Some((_, secret)), _) if secret.is_empty() => return Ok(None),
        (Some((name, secret)), _) => (&**name, &**secret),
        (None, Some(secret)) => (form.require("client_id")?, secret),
        (None, None) => return Ok(None),
    };

    if form.get("client_id").is_some_and(|other| other != name) {
        return Err(OAuthError::invalid_request(
            "`client_id` does not match the client in the `Authorization` header",
        ));
    }

    authenticate_by_secret(service, request, name, secret).map(Some)
}

fn authenticate_by_secret(
    service: &TokenService,
    request: &TokenRequest<'_>,
    name: &str,
    secret: &str,
) -> Result<AuthenticatedClient, OAuthError> {
    let named = service.records.keys.client_named(name);
    let named_client = named.as_ref().map(|(_, client)| client);
    let key = match check_secret(service, request, name, named_client, secret) {
        Ok(key) => key,
        Err(error) => {
            if let Some(client) = named_client {
                request.set_caller(client, Credential::Password(client.name.clone()));
            }
            return Err(error);
        }
    };

    let (record, client) = named.expect("the secret is its own");
    request.set_caller(&client, Credential::ApiKey(key.id));
    Ok(AuthenticatedClient {
        client,
        record,
        scopes: key.terms.scopes.clone(),
        roles: Vec::new(),
        plan: key.terms.plan.clone(),
    })
}

/// Returns the key that has this secret, if it is a valid one of `client`. Wrong guesses are
/// throttled by `name`, even if no client has that name.
fn check_secret(
    service: &TokenService,
    request: &TokenRequest<'_>,
    name: &str,
    client: Option<&Arc<Client>>,
    secret: &str,
) -> Result<Arc<ApiKey>, OAuthError> {
    let now = service.world.now();
    let wall = service.world.wall_time();
    let client_ip = request.client_ip;
    let throttle = &service.logins.throttle;
    let throttle_key = format!("client:{name}");
    throttle
        .check(&throttle_key, client_ip, now)
        .map_err(OAuthError::throttled)?;

    let is_of_client = |key: &ApiKey| client.is_some_and(|client| Arc::ptr_eq(client, &key.client));
    let registry = &service.records.keys;
    let key = match registry.authenticate_client_secret(secret.as_bytes(), wall) {
        Ok(key) if is_of_client(&key) => key,
        // An expired or revoked secret of this client does not count as a wrong guess. Otherwise
        // one program that still sends it would lock out the client's other programs.
        Err(RefusedApiKey { key: Some(key), .. }) if is_of_client(&key) => {
            return Err(OAuthError::wrong_client(request.headers));
        }
        _ => {
            throttle.record_failure(&throttle_key, client_ip, now);
            return Err(OAuthError::wrong_client(request.headers));
        }
    };

    throttle.record_success(&throttle_key, client_ip, now);
    if key.check_access(client_ip, &Method::POST).is_err() {
        return Err(OAuthError::wrong_client(request.headers));
    }

    Ok(key)
}

/// Name and secret of `Authorization: Basic`. Both are encoded like a form's values first (RFC
/// 6749, section 2.3.1).
fn basic_credentials(headers: &HeaderMap) -> Result<Option<(String, String)>, OAuthError> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };

    let is_repeated = values.next().is_some();
    match parse_basic(value.as_bytes()) {
        Some(credentials) if !is_repeated => Ok(Some(credentials)),
        _ => Err(OAuthError::invalid_request(
            "invalid `Authorization` header: expected `Basic` with the client's name and secret",
        )),
    }
}

fn parse_basic(value: &[u8]) -> Option<(String, String)> {
    let credentials = BasicCredentials::parse(value)?;
    let unescaped = |part| String::from_utf8(unescape(str::from_utf8(part).ok()?)).ok();
    let name = unescaped(credentials.name())?;
    let secret = unescaped(credentials.password())?;
    Some((name, secret))
}
