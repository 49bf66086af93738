//! The credentials with which the gateway authenticates to the upstream endpoints of a service.

use super::header_name;
use crate::Route;
use crate::{
    AuthProvider, ClientRegistration, Secret, ServiceConfig, TokenIssuer, entra_tenant, issuer_host,
};
use http::HeaderName;
use serde::Serialize;

/// The metadata service of a virtual machine in Azure.
pub const AZURE_METADATA_SERVICE: &str = "http://169.254.169.254/metadata/identity/oauth2/token";
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The headers in which upstream APIs expect their keys.
pub const KEY_HEADERS: [&str; 4] = ["authorization", "api-key", "x-api-key", "x-goog-api-key"];

/// The credentials that requests to a service's endpoints carry. URLs in them begin with `http://`
/// or `https://`, and have a host but no user or password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum UpstreamCredentials {
    Basic {
        user: Arc<str>,
        password: Secret,
    },
    Header {
        #[serde(serialize_with = "header_name")]
        name: HeaderName,
        /// The secret to send. It is valid as a header value.
        value: Secret,
    },
    Oauth2(OAuthClient),
    AzureManagedIdentity(ManagedIdentity),
    AzureWorkloadIdentity(WorkloadIdentity),
    Exchange(Arc<TokenExchange>),
}

/// How a caller's token is exchanged for one that is meant for the service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct TokenExchange {
    /// Whether the request has Entra ID's form, and not that of RFC 8693.
    pub is_on_behalf_of: bool,
    pub token_url: Arc<str>,
    #[serde(flatten)]
    pub client: ClientRegistration,
    /// The providers whose tokens are sent to `token_url`. If empty, those whose issuer it belongs
    /// to.
    pub from: Vec<Arc<str>>,
    /// `scope`, `audience`, `resource`, and further fields of the request.
    pub parameters: BTreeMap<Arc<str>, TokenParameter>,
    pub ca: Option<PathBuf>,
}

impl TokenExchange {
    /// Returns `token_url` with the caller's tenant in place of `{claim.tid}`. `None` if the URL
    /// needs a tenant, and the caller has none that is safe as a segment of its path.
    pub fn token_url_for(&self, tenant: Option<&str>) -> Option<String> {
        const TENANT: &str = "{claim.tid}";

        if !self.token_url.contains(TENANT) {
            return Some(self.token_url.to_string());
        }

        let tenant = tenant?;
        let is_plain = tenant
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain.then(|| self.token_url.replace(TENANT, tenant))
    }

    /// Whether the token endpoint may see the tokens that this provider accepts. A login keeps the
    /// access token only to forward it.
    pub fn takes_tokens_of(&self, provider: &AuthProvider) -> bool {
        let Some(policy) = provider
            .token_policy()
            .filter(|policy| policy.forward || !policy.is_of_login)
        else {
            return false;
        };

        match &policy.issuer {
            _ if !self.from.is_empty() => self
                .from
                .iter()
                .any(|name| **name == *provider.name.as_str()),
            TokenIssuer::Any => false,
            TokenIssuer::Exact(issuer) if entra_tenant(issuer).is_some() => {
                issuer_host(issuer) == issuer_host(&self.token_url)
            }
            // One host may have several issuers, as the realms of Keycloak.
            TokenIssuer::Exact(issuer) => self
                .token_url
                .strip_prefix(issuer.trim_end_matches('/'))
                .is_some_and(|rest| rest.starts_with('/')),
            TokenIssuer::Entra(entra) => entra.cloud.authority() == issuer_host(&self.token_url),
        }
    }
}

impl ServiceConfig {
    pub fn token_exchange(&self) -> Option<&Arc<TokenExchange>> {
        if let UpstreamCredentials::Exchange(exchange) = self.credentials.as_deref()? {
            Some(exchange)
        } else {
            None
        }
    }
}

impl Route {
    /// Whether the route's own edits give its endpoints an `Authorization`, in which case no token
    /// is exchanged.
    pub fn sets_authorization(&self) -> bool {
        let edits = &self.request.headers;
        let mut written = edits.set.iter().chain(&edits.add);
        written.any(|(name, _)| name == http::header::AUTHORIZATION)
    }

    /// Whether no request of the route can be served without a token of its caller.
    pub fn needs_callers_token(&self) -> bool {
        self.sides().next().is_some()
            && self
                .sides()
                .all(|service| service.token_exchange().is_some())
            && self.fallbacks().is_empty()
            && self.files.is_none()
            && !self.sets_authorization()
    }
}

impl UpstreamCredentials {
    /// Returns the name of the header that carries the credentials.
    pub fn header(&self) -> &str {
        if let Self::Header { name, .. } = self {
            name.as_str()
        } else {
            "authorization"
        }
    }
}

/// A client of an OAuth 2.0 token endpoint (RFC 6749, section 4.4).
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct OAuthClient {
    pub token_url: Arc<str>,
    pub client_id: Arc<str>,
    pub client_secret: Secret,
    pub secret_in: SecretPlace,
    pub scopes: Vec<Arc<str>>,
    pub audience: Option<Arc<str>>,
    /// The `resource` parameter of the OAuth token request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<Arc<str>>,
    /// Additional parameters of the OAuth token request.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<Arc<str>, TokenParameter>,
    /// PEM file with the CAs of the token endpoint. `None` means the system's.
    pub ca: Option<PathBuf>,
}

/// The value of an additional parameter of an OAuth token request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(untagged)]
pub enum TokenParameter {
    Plain(Arc<str>),
    /// A token request parameter whose value comes from the environment or a file, and is treated
    /// as a secret.
    Secret(Secret),
}

/// Where a token endpoint expects the secret of its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretPlace {
    /// The client secret is sent in the `Authorization` header, which every token endpoint has to
    /// support.
    Header,
    Body,
}

/// The identity that Azure gives a machine or an app.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ManagedIdentity {
    /// The application that the Azure access token is for.
    pub resource: Arc<str>,
    /// The client id of a user-assigned identity. `None` for the system-assigned identity.
    pub client_id: Option<Arc<str>>,
    /// The URL of the metadata service that issues tokens.
    pub endpoint: Arc<str>,
    /// The secret for the identity header. Only App Service and Container Apps require it.
    pub identity_header: Option<Secret>,
}

/// An application of Microsoft Entra ID that trusts the tokens of another issuer, such as a
/// Kubernetes cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct WorkloadIdentity {
    /// The Entra ID authority from the configuration file, or the default. Azure's environment
    /// variables may replace it, so token requests use [`Self::authority_in_effect`].
    pub authority: Arc<str>,
    pub tenant: Arc<str>,
    pub client_id: Arc<str>,
    /// The path of the identity token file from the configuration, or the default. Azure's
    /// environment variables may replace it, so the node reads [`Self::token_file_in_effect`].
    pub token_file: PathBuf,
    pub scopes: Vec<Arc<str>>,
    pub ca: Option<PathBuf>,
    /// The values from Azure's environment variables. They are left out of the configuration's
    /// revision hash, because the AKS webhook gives each pod a different token path.
    #[serde(skip_serializing_if = "WorkloadEnvironment::is_empty")]
    pub from_environment: WorkloadEnvironment,
}

/// The workload identity settings that are taken from Azure's environment variables because the
/// configuration file leaves them out.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct WorkloadEnvironment {
    pub authority: Option<Arc<str>>,
    pub token_file: Option<PathBuf>,
}

impl WorkloadIdentity {
    pub fn authority_in_effect(&self) -> &str {
        self.from_environment
            .authority
            .as_ref()
            .unwrap_or(&self.authority)
    }

    /// Returns the path of the file with the workload's own token, which is exchanged for an Entra
    /// ID token. The file is read for each exchange, because the token in it is rotated.
    pub fn token_file_in_effect(&self) -> &Path {
        self.from_environment
            .token_file
            .as_ref()
            .unwrap_or(&self.token_file)
    }
}

impl WorkloadEnvironment {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
