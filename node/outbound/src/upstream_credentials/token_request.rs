//! Builds the HTTP requests that fetch access tokens, following the OAuth standards and Microsoft's
//! documentation.

use crate::client_proof::PresentedProof;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use cluster::url_secrets;
use config::{
    ManagedIdentity, OAuthClient, Secret, TokenParameter, UpstreamCredentials, WorkloadIdentity,
};
use http::{HeaderValue, Request, header};
use http_body_util::Full;
use protocol::request_target::push_encoded;
use std::path::Path;

/// How an access token is obtained: by OAuth client credentials, a managed identity or a workload
/// identity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TokenGrant {
    OAuth(OAuthClient),
    ManagedIdentity(ManagedIdentity),
    WorkloadIdentity(WorkloadIdentity),
}

impl TokenGrant {
    /// Returns the grant by which these credentials get tokens, or `None` for credentials with a
    /// fixed value.
    pub(super) fn from_credentials(credentials: &UpstreamCredentials) -> Option<Self> {
        match credentials {
            UpstreamCredentials::Basic { .. }
            | UpstreamCredentials::Header { .. }
            | UpstreamCredentials::Exchange(_) => None,
            UpstreamCredentials::Oauth2(client) => Some(Self::OAuth(client.clone())),
            UpstreamCredentials::AzureManagedIdentity(identity) => {
                Some(Self::ManagedIdentity(identity.clone()))
            }
            UpstreamCredentials::AzureWorkloadIdentity(identity) => {
                Some(Self::WorkloadIdentity(identity.clone()))
            }
        }
    }

    /// Returns the CA file for the token server. `None` means the system's CAs.
    pub(super) fn ca(&self) -> Option<&Path> {
        match self {
            Self::OAuth(client) => client.ca.as_deref(),
            Self::ManagedIdentity(_) => None,
            Self::WorkloadIdentity(identity) => identity.ca.as_deref(),
        }
    }

    /// Builds the request. `assertion` is the content of the token file of a workload identity.
    pub(super) fn request(&self, assertion: &Secret) -> http::Result<Request<Full<Bytes>>> {
        match self {
            Self::OAuth(client) => client_credentials(client),
            Self::ManagedIdentity(identity) => managed_identity(identity),
            Self::WorkloadIdentity(identity) => federated_token(identity, assertion),
        }
    }

    /// Returns the URL of the token server, for error messages.
    pub(super) fn server(&self) -> String {
        let url: &str = match self {
            Self::OAuth(client) => &client.token_url,
            Self::ManagedIdentity(identity) => &identity.endpoint,
            Self::WorkloadIdentity(identity) => identity.authority_in_effect(),
        };
        url_secrets::hide(url)
    }

    /// Returns the secrets in the token request, which the token server's response might echo.
    pub(super) fn secrets(&self) -> Vec<&Secret> {
        match self {
            Self::OAuth(client) => {
                let further = client
                    .parameters
                    .values()
                    .filter_map(|parameter| match parameter {
                        TokenParameter::Plain(_) => None,
                        TokenParameter::Secret(secret) => Some(secret),
                    });
                further.chain([&client.client_secret]).collect()
            }
            Self::ManagedIdentity(identity) => identity.identity_header.iter().collect(),
            Self::WorkloadIdentity(_) => Vec::new(),
        }
    }
}

/// OAuth 2.0 client credentials (RFC 6749, section 4.4).
fn client_credentials(client: &OAuthClient) -> http::Result<Request<Full<Bytes>>> {
    let grant_type = client
        .parameters
        .get("grant_type")
        .map_or("client_credentials", parameter_text);
    let mut fields = vec![("grant_type", grant_type)];
    let scopes = client.scopes.join(" ");
    if !scopes.is_empty() {
        fields.push(("scope", &scopes));
    }

    if let Some(audience) = &client.audience {
        fields.push(("audience", audience));
    }
    if let Some(resource) = &client.resource {
        fields.push(("resource", resource));
    }

    let further = client
        .parameters
        .iter()
        .map(|(name, value)| (&**name, parameter_text(value)));
    fields.extend(further.filter(|(name, _)| *name != "grant_type"));

    PresentedProof::from_secret(&client.client_id, &client.client_secret, client.secret_in)
        .post(&client.token_url, &fields)
}

pub(super) fn parameter_text(parameter: &TokenParameter) -> &str {
    match parameter {
        TokenParameter::Plain(text) => text,
        TokenParameter::Secret(secret) => secret.reveal(),
    }
}

/// Builds a token request for the metadata service of an Azure virtual machine, or for that of App
/// Service and Container Apps, which requires an extra header.
fn managed_identity(identity: &ManagedIdentity) -> http::Result<Request<Full<Bytes>>> {
    let version = if identity.identity_header.is_some() {
        "2019-08-01"
    } else {
        "2018-02-01"
    };

    let mut fields = vec![("api-version", version), ("resource", &*identity.resource)];
    if let Some(client_id) = &identity.client_id {
        fields.push(("client_id", client_id));
    }

    let separator = if identity.endpoint.contains('?') {
        '&'
    } else {
        '?'
    };

    let request = Request::get(format!("{}{separator}{}", identity.endpoint, form(&fields)));
    match &identity.identity_header {
        Some(value) => request.header("x-identity-header", value.reveal().as_bytes()),
        None => request.header("metadata", "true"),
    }
    .body(Full::default())
}

/// Builds a client credentials request for Entra ID that uses a federated credential instead of a
/// client secret.
fn federated_token(
    identity: &WorkloadIdentity,
    assertion: &Secret,
) -> http::Result<Request<Full<Bytes>>> {
    let url = format!(
        "{}/{}/oauth2/v2.0/token",
        identity.authority_in_effect().trim_end_matches('/'),
        encoded(&identity.tenant)
    );

    let fields = [
        ("grant_type", "client_credentials"),
        ("scope", &identity.scopes.join(" ")),
    ];
    PresentedProof::from_assertion(&identity.client_id, assertion.reveal()).post(&url, &fields)
}

pub(crate) fn post_form(url: &str, fields: &[(&str, &str)]) -> http::Result<Request<Full<Bytes>>> {
    let request =
        Request::post(url).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    request
        .header(header::ACCEPT, "application/json")
        .body(Full::from(form(fields)))
}

pub fn form(fields: &[(&str, &str)]) -> String {
    fields
        .iter()
        .map(|(name, value)| format!("{}={}", encoded(name), encoded(value)))
        .collect::<Vec<_>>()
        .join("&")
}

pub(crate) fn encoded(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    push_encoded(&mut encoded, text);
    encoded
}

/// The value of `Authorization` for a user and a password (RFC 7617).
pub(crate) fn basic_authorization(user: &str, password: &str) -> HeaderValue {
    secret_value(&format!(
        "Basic {}",
        STANDARD.encode(format!("{user}:{password}"))
    ))
    .expect("base64 is a header value")
}

/// Creates a header value marked as sensitive, so that it is neither printed nor indexed by HTTP/2
/// header compression.
pub fn secret_value(text: &str) -> Option<HeaderValue> {
    let mut value = config::header_text(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::SecretPlace;
    use http_body_util::BodyExt as _;

    /// Checks the method and URL, the headers and the body of a request, in this order.
    async fn check(grant: TokenGrant, expected: [&str; 3]) {
        let request = grant.request(&Secret::new("a.b.c")).expect("a request");
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a body in memory").to_bytes();
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")));

        let headers: Vec<_> = headers
            .filter(|line| !line.starts_with("content-type") && !line.starts_with("accept"))
            .collect();
        let found = [
            format!("{} {}", head.method, head.uri),
            headers.join("\n"),
            String::from_utf8(body.to_vec()).expect("text"),
        ];
        assert_eq!(found, expected);
    }

    fn client(secret_in: SecretPlace) -> OAuthClient {
        OAuthClient {
            token_url: "https://login.test/token".into(),
            client_id: "shop api".into(),
            client_secret: Secret::new("a:b+c"),
            secret_in,
            scopes: vec!["orders.read".into(), "orders.write".into()],
            audience: None,
            resource: None,
            parameters: [].into(),
            ca: None,
        }
    }

    #[tokio::test]
    async fn the_secret_of_a_client_is_in_the_header_or_in_the_body() {
        let form = "grant_type=client_credentials&scope=orders.read%20orders.write";
        let login = format!(
            "authorization: Basic {}",
            STANDARD.encode("shop%20api:a%3Ab%2Bc")
        );
        check(
            TokenGrant::OAuth(client(SecretPlace::Header)),
            ["POST https://login.test/token", &login, form],
        )
        .await;

        let client = OAuthClient {
            scopes: Vec::new(),
            audience: Some("https://orders.test".into()),
            ..client(SecretPlace::Body)
        };
        let form = "grant_type=client_credentials&audience=https%3A%2F%2Forders.test&client_id=shop%20api&client_secret=a%3Ab%2Bc";
        check(
            TokenGrant::OAuth(client),
            ["POST https://login.test/token", "", form],
        )
        .await;
    }

    #[tokio::test]
    async fn a_managed_identity_asks_the_metadata_service() {
        let machine = ManagedIdentity {
            resource: "https://vault.azure.net".into(),
            client_id: None,
            endpoint: "http://metadata.test/metadata/identity/oauth2/token".into(),
            identity_header: None,
        };

        let resource = "resource=https%3A%2F%2Fvault.azure.net";
        let url = format!("GET {}?api-version=2018-02-01&{resource}", machine.endpoint);
        check(
            TokenGrant::ManagedIdentity(machine.clone()),
            [&url, "metadata: true", ""],
        )
        .await;

        let app = ManagedIdentity {
            client_id: Some("1-2".into()),
            identity_header: Some(Secret::new("s3cret")),
            ..machine
        };
        let url = format!(
            "GET {}?api-version=2019-08-01&{resource}&client_id=1-2",
            app.endpoint
        );

        check(
            TokenGrant::ManagedIdentity(app),
            [&url, "x-identity-header: s3cret", ""],
        )
        .await;
    }

    #[tokio::test]
    async fn a_workload_identity_exchanges_its_token() {
        let identity = WorkloadIdentity {
            authority: "https://login.test/".into(),
            tenant: "contoso.test".into(),
            client_id: "1-2".into(),
            token_file: "token".into(),
            scopes: vec!["api://orders/.default".into()],
            ca: None,
            from_environment: Default::default(),
        };

        let form = "grant_type=client_credentials&scope=api%3A%2F%2Forders%2F.default&client_id=1-2\
                    &client_assertion_type=urn%3Aietf%3Aparams%3Aoauth%3Aclient-assertion-type%3Ajwt-bearer&client_assertion=a.b.c";
        check(
            TokenGrant::WorkloadIdentity(identity),
            [
                "POST https://login.test/contoso.test/oauth2/v2.0/token",
                "",
                form,
            ],
        )
        .await;
    }
}
