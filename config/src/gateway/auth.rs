//! Authentication providers, and the scopes, roles and claims that a route requires of its callers.

use crate::{
    ClientAuth, ClientRegistration, LimitMode, ListenerConfig, LoginPolicy, ProviderName,
    SVIX_SIGNATURE, Secret, SourceLocation, WebhookPolicy, WebhookSender,
};
use http::HeaderName;
use serde::Serialize;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use strum::{EnumString, VariantArray};

/// A way to authenticate callers.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AuthProvider {
    pub name: ProviderName,
    /// Request header that contains the credential. It is `authorization` for an external service
    /// and for certificates, which read none.
    #[serde(serialize_with = "super::header_name")]
    pub header: HeaderName,
    /// Query parameter that may contain the API key or token instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub query: Option<Arc<str>>,
    /// Cookie that may contain the API key or token instead, or that has the session of a login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cookie: Option<Arc<str>>,
    /// The default plan, for callers whose credential and client have none. A plan is a name by
    /// which limits select the callers that they apply to.
    pub plan: Option<Arc<str>>,
    pub mode: LimitMode,
    /// How long API keys are still accepted while a whole region, which may have revoked them, is
    /// unreachable. For a browser login, how long a session stays valid while its expired token
    /// cannot be refreshed. `None` means forever.
    #[serde(serialize_with = "super::serialize_duration_or_forever")]
    pub stale_ok: Option<Duration>,
    /// Whether endpoints receive the API key.
    #[serde(rename = "forward", skip_serializing_if = "std::ops::Not::not")]
    pub forwards_key: bool,
    /// How the names of its callers relate to the cluster's clients. It may be `None` only where
    /// no other provider could give the same names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clients: Option<ClientNames>,
    /// How the credential is verified.
    #[serde(flatten, skip_serializing_if = "AuthMethod::is_api_key")]
    pub method: AuthMethod,
    pub place: SourceLocation,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientNames {
    /// The record of the client with the caller's name governs the caller.
    Records,
    /// The caller's name gets the provider's name as a prefix.
    Separate,
}

/// The name prefix of a provider that is only for operators. No name in a file has a colon.
pub const OPERATORS_PREFIX: &str = "operators:";

impl AuthProvider {
    /// Whether the provider only authenticates operators of the admin API, and no route uses it.
    /// Such a provider comes from the file of a node that gets its routes from the cluster's
    /// documents.
    pub fn is_only_for_operators(&self) -> bool {
        self.name.as_str().starts_with(OPERATORS_PREFIX)
    }

    /// Whether the provider checks credentials against the records that a cluster replicates: API
    /// keys, clients and revocations.
    pub fn uses_records(&self) -> bool {
        match &self.method {
            _ if self.clients == Some(ClientNames::Records) => true,
            AuthMethod::ApiKey | AuthMethod::Login(_) => true,
            AuthMethod::Token(policy) => policy.keys == TokenKeySource::Cluster,
            AuthMethod::Basic { .. }
            | AuthMethod::External(_)
            | AuthMethod::Webhook(_)
            | AuthMethod::Certificate(_) => false,
        }
    }

    /// Returns the rules for the provider's tokens; for a login, those for ID tokens.
    pub fn token_policy(&self) -> Option<&Arc<TokenPolicy>> {
        if let AuthMethod::Token(policy) = &self.method {
            Some(policy)
        } else {
            self.login().map(|login| &login.tokens)
        }
    }

    pub fn introspection(&self) -> Option<&Arc<IntrospectionPolicy>> {
        if let TokenKeySource::Introspection(policy) = &self.token_policy()?.keys {
            Some(policy)
        } else {
            None
        }
    }

    /// Whether an issuer or a CA outside the cluster chooses the names of its callers.
    pub fn has_outside_names(&self) -> bool {
        matches!(self.method, AuthMethod::Certificate(_))
            || self
                .token_policy()
                .is_some_and(|it| it.keys != TokenKeySource::Cluster)
    }

    /// Whether endpoints receive the token of a caller that this provider accepts.
    pub fn forwards_token(&self) -> bool {
        matches!(&self.method, AuthMethod::Token(policy) if policy.forward)
            || self.login().is_some_and(|login| login.tokens.forward)
    }

    /// Whether endpoints receive the token or API key of a caller that this provider accepts.
    pub fn forwards_credential(&self) -> bool {
        self.forwards_key || self.forwards_token()
    }

    /// Whether the provider verifies the signature of a body. Its header then gives away no secret,
    /// and may be passed on and stored.
    pub fn is_webhook(&self) -> bool {
        matches!(self.method, AuthMethod::Webhook(_))
    }

    /// Returns the headers that may carry the credential: `header` and, for Standard Webhooks, its
    /// Svix alias.
    pub fn headers(&self) -> impl Iterator<Item = &HeaderName> {
        let is_standard = matches!(
            &self.method,
            AuthMethod::Webhook(policy) if policy.sender == WebhookSender::Standard
        );
        std::iter::once(&self.header).chain(is_standard.then_some(&SVIX_SIGNATURE))
    }
}

/// How many of a route's authentication providers have to accept a caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthRule {
    /// At least one of the route's authentication providers has to accept the caller.
    Any,
    /// Every authentication provider of the route has to accept the caller.
    All,
    /// A caller without any credential passes. Any other has to be accepted by at least one of the
    /// route's authentication providers.
    Optional,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum AuthMethod {
    /// API keys that shoal has issued or imported.
    ApiKey,
    /// Tokens that an issuer has signed (JWT), or is asked about.
    #[serde(rename = "jwt")]
    Token(Arc<TokenPolicy>),
    /// Names and passwords from a file in the format of htpasswd.
    Basic {
        file: PathBuf,
        /// The realm of the Basic challenge. `None` for the default.
        #[serde(skip_serializing_if = "Option::is_none")]
        realm: Option<Arc<str>>,
    },
    /// An external auth service decides whether each request is admitted.
    External(Arc<ExternalAuthPolicy>),
    /// Authentication by the signature of a webhook's body.
    Webhook(Arc<WebhookPolicy>),
    /// Client certificates that the listener has verified.
    #[serde(rename = "mtls")]
    Certificate(Arc<CertificatePolicy>),
    /// Sessions of browsers that have signed in at an issuer.
    #[serde(rename = "oidc")]
    Login(Arc<LoginPolicy>),
}

/// The settings of an mTLS provider: which client certificates are accepted, and which name in them
/// identifies the client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CertificatePolicy {
    pub client_name: CertificateNameKind,
    /// The accepted certificate names, as patterns in which `*` stands for any characters. DNS
    /// names are in lower case. Empty accepts all.
    pub names: Vec<Arc<str>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateNameKind {
    #[serde(rename = "cn")]
    CommonName,
    Dns,
    Uri,
    Email,
}

impl CertificatePolicy {
    pub fn allows(&self, name: &str) -> bool {
        self.names.is_empty()
            || self
                .names
                .iter()
                .any(|pattern| crate::names::glob(pattern, name))
    }
}

impl ListenerConfig {
    /// Whether callers can present a client certificate on this listener.
    pub fn asks_for_certificates(&self) -> bool {
        self.tls
            .as_ref()
            .is_some_and(|tls| tls.client_auth != ClientAuth::None)
    }
}

impl AuthMethod {
    pub fn is_api_key(&self) -> bool {
        matches!(self, Self::ApiKey)
    }

    pub fn has_claims(&self) -> bool {
        matches!(self, Self::Token(_) | Self::Login(_))
    }
}

/// The rules for verifying JWTs: which issuers, audiences, algorithms and keys are accepted.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct TokenPolicy {
    pub keys: TokenKeySource,
    pub issuer: TokenIssuer,
    /// The accepted audiences, one of which has to be in the token's `aud`. Empty accepts any
    /// audience.
    pub audiences: Vec<Arc<str>>,
    /// The accepted signature algorithms. Never both HMAC and public-key algorithms.
    pub algorithms: Vec<TokenAlgorithm>,
    /// How far the clocks of issuer and gateway may differ.
    #[serde(serialize_with = "super::serialize_duration")]
    pub leeway: Duration,
    /// Whether tokens without `exp` are accepted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_exp_optional: bool,
    /// Whether the policy verifies the tokens of an OpenID Connect browser login. These come from
    /// the issuer itself and only once, so they may be longer than other tokens and are not cached.
    #[serde(skip)]
    pub is_of_login: bool,
    /// Whether the caller's JWT is forwarded to upstream endpoints.
    pub forward: bool,
    /// The names of the claims that hold the client, scopes, roles, plan and audience. Each is
    /// `None` if the default claim is used.
    pub claims: ClaimNames,
    /// CA certificates for the connection to the issuer, in place of the system's.
    pub ca: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct ClaimNames {
    pub client: Option<Arc<str>>,
    pub scopes: Option<Arc<str>>,
    pub roles: Option<Arc<str>>,
    pub plan: Option<Arc<str>>,
    /// The claim that holds the audience.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audience: Option<Arc<str>>,
}

/// An algorithm for signatures of tokens (RFC 7518, section 3.1).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, EnumString)]
#[serde(rename_all = "UPPERCASE")]
#[strum(serialize_all = "UPPERCASE")]
pub enum TokenAlgorithm {
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    #[serde(rename = "EdDSA")]
    #[strum(serialize = "EdDSA", serialize = "Ed25519")]
    EdDsa,
}

impl TokenAlgorithm {
    /// Whether signer and verifier share a secret.
    pub const fn is_hmac(self) -> bool {
        matches!(self, Self::Hs256 | Self::Hs384 | Self::Hs512)
    }
}

/// Where the keys come from that verify JWTs.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenKeySource {
    /// The issuer's OpenID configuration names the address of its key set (OpenID Connect
    /// Discovery, section 4).
    Discovery(Arc<str>),
    /// The full URL of the issuer's OpenID discovery document, which names the URL of the key set.
    Configuration(Arc<str>),
    /// The address of a key set.
    Url(Arc<str>),
    /// A file with a JSON Web Key Set (JWKS).
    File(PathBuf),
    /// A file with a public key or certificate in PEM.
    PublicKey(PathBuf),
    Secret(Secret),
    /// A binary HMAC secret for verifying JWTs, in base64.
    Base64Secret(Secret),
    /// The keys with which the cluster signs its own tokens.
    Cluster,
    /// There are no keys: the issuer is asked about each token.
    Introspection(Arc<IntrospectionPolicy>),
}

/// How an issuer is asked about tokens (RFC 7662).
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct IntrospectionPolicy {
    pub issuer: Arc<str>,
    /// The introspection endpoint. `None` means the one in the issuer's OpenID configuration.
    pub url: Option<Arc<str>>,
    #[serde(flatten)]
    pub client: ClientRegistration,
    #[serde(serialize_with = "super::serialize_duration")]
    pub cache: Duration,
    #[serde(serialize_with = "super::serialize_duration")]
    pub timeout: Duration,
    /// Whether the operator has said that no other token is reported as active.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub access_tokens_only: bool,
}

impl TokenKeySource {
    /// Returns the configured URL from which keys are fetched, or `None` for keys that are not
    /// fetched.
    pub fn address(&self) -> Option<&Arc<str>> {
        match self {
            Self::Discovery(address) | Self::Configuration(address) | Self::Url(address) => {
                Some(address)
            }
            Self::File(_)
            | Self::PublicKey(_)
            | Self::Secret(_)
            | Self::Base64Secret(_)
            | Self::Cluster
            | Self::Introspection(_) => None,
        }
    }
}

/// Which JWT issuers are accepted.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenIssuer {
    /// `iss` is not checked: the key alone decides.
    Any,
    Exact(Arc<str>),
    Entra(EntraPolicy),
}

/// The rules for accepting Microsoft Entra ID tokens, both v1.0 and v2.0.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EntraPolicy {
    pub cloud: EntraCloud,
    /// Ids of the accepted tenants, in lower case. Empty accepts all organisations, but not
    /// personal accounts.
    pub tenants: Vec<Arc<str>>,
}

impl EntraPolicy {
    /// The tenant of personal Microsoft accounts.
    const PERSONAL_ACCOUNTS: &str = "9188040d-6c67-4c5b-b112-36a304b66dad";

    pub fn accepts(&self, tenant: &str) -> bool {
        if self.tenants.is_empty() {
            return !tenant.eq_ignore_ascii_case(Self::PERSONAL_ACCOUNTS);
        }
        self.tenants
            .iter()
            .any(|known| known.eq_ignore_ascii_case(tenant))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, VariantArray)]
#[serde(rename_all = "snake_case")]
pub enum EntraCloud {
    Global,
    UsGovernment,
    China,
}

impl EntraCloud {
    /// Returns the host at which Entra ID issues v2.0 tokens in this Azure cloud.
    pub const fn authority(self) -> &'static str {
        match self {
            Self::Global => "login.microsoftonline.com",
            Self::UsGovernment => "login.microsoftonline.us",
            Self::China => "login.partner.microsoftonline.cn",
        }
    }

    /// Returns the host in the issuer of Entra ID v1.0 tokens in this Azure cloud.
    pub const fn v1_issuer(self) -> &'static str {
        match self {
            Self::Global | Self::UsGovernment => "sts.windows.net",
            Self::China => "sts.chinacloudapi.cn",
        }
    }
}

/// The settings of an external authorisation service: where it is, which request headers it
/// receives, and how its response is used.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ExternalAuthPolicy {
    pub protocol: ExternalAuthProtocol,
    /// The URL of the external auth service: `http://host:port/path`.
    pub url: Arc<str>,
    /// The timeout for the whole exchange with the external auth service, including connecting.
    #[serde(serialize_with = "super::serialize_duration")]
    pub timeout: Duration,
    /// Request headers that the external auth service receives. Empty for all.
    #[serde(serialize_with = "super::header_names")]
    pub request_headers: Vec<HeaderName>,
    /// Headers of the external auth service's response that the upstream endpoint receives. The
    /// caller's own are removed.
    #[serde(serialize_with = "super::header_names")]
    pub endpoint_headers: Vec<HeaderName>,
    /// For each of `endpoint_headers` that is renamed, the name that the header has in the external
    /// auth service's response.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed_headers: BTreeMap<String, String>,
    /// Where callers without a session are sent in place of a bare 401. `{url}` is the address that
    /// they asked for and `{path}` its path and query, both escaped. `{location}` is the `Location`
    /// of the 401.
    pub login: Option<Arc<str>>,
    /// Whether scripts and API clients that the auth service refuses with 401 are also redirected
    /// to `login`. Otherwise only browsers that open a page are.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub login_for_all: bool,
    /// The bearer token with which shoal authenticates to Open Policy Agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
    pub ca: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<DecisionCache>,
}

/// How long an external service's acceptance holds for equal requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DecisionCache {
    #[serde(serialize_with = "super::serialize_duration")]
    pub ttl: Duration,
    /// What the service is not told, so that requests may differ in it.
    pub without: Vec<RequestDetail>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestDetail {
    Path,
    Method,
    ClientIp,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ExternalAuthProtocol {
    /// A subrequest, as nginx's `auth_request` and Traefik's `forwardAuth` send it.
    Http,
    /// Envoy's `envoy.service.auth.v3.Authorization`.
    Grpc,
    /// Envoy's `ext_authz` over HTTP: the auth request has the caller's method, and the caller's
    /// path appended to the auth service's path.
    EnvoyHttp,
    /// The REST API of Open Policy Agent.
    Opa,
}

/// A route's authorization rules: the scopes, roles and claims that a caller needs, and the
/// networks that are exempt.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AccessRules {
    pub scopes: Requirements,
    pub roles: Requirements,
    /// The values that the caller's token must have, by claim name.
    pub claims: Vec<(Arc<str>, RequiredValues)>,
    /// Callers from these networks are not asked for credentials.
    pub exempt: Vec<ipnet::IpNet>,
}

/// The scopes, roles or claim values that a caller must have: either all of them, or at least one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RequiredValues {
    pub values: Vec<Arc<str>>,
    pub any: bool,
}

impl RequiredValues {
    pub fn is_met(&self, has: impl Fn(&str) -> bool) -> bool {
        if self.any {
            self.values.is_empty() || self.values.iter().any(|value| has(value))
        } else {
            self.values.iter().all(|value| has(value))
        }
    }
}

/// The scopes or roles that `[defaults]`, a route and an operation ask for. A caller has to meet
/// each entry. None is empty, and at most one requires all of its values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Requirements(Vec<RequiredValues>);

impl Requirements {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn is_met(&self, has: impl Fn(&str) -> bool) -> bool {
        self.0.iter().all(|required| required.is_met(&has))
    }

    pub fn entries(&self) -> &[RequiredValues] {
        &self.0
    }

    /// Returns all scopes or roles that are named.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        let values = self.0.iter().flat_map(|required| &required.values);
        values.map(|value| &**value)
    }

    pub fn add(&mut self, more: &Self) {
        for required in &more.0 {
            let of_same_kind =
                |own: &&mut RequiredValues| *own == required || !own.any && !required.any;
            let Some(own) = self.0.iter_mut().find(of_same_kind) else {
                self.0.push(required.clone());
                continue;
            };

            for value in &required.values {
                if !own.values.contains(value) {
                    own.values.push(Arc::clone(value));
                }
            }
        }
    }
}

impl From<RequiredValues> for Requirements {
    fn from(required: RequiredValues) -> Self {
        Self(Vec::from_iter(
            (!required.values.is_empty()).then_some(required),
        ))
    }
}

/// Serializes a single entry as a file writes it, and several as `{ all = […] }`.
impl Serialize for Requirements {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0[..] {
            [] => self.0.serialize(serializer),
            [only] => only.serialize(serializer),
            several => serializer.collect_map([("all", several)]),
        }
    }
}

impl AccessRules {
    pub fn is_empty(&self) -> bool {
        self.scopes.is_empty() && self.roles.is_empty() && self.claims.is_empty()
    }
}

/// Serializes the required values as a file writes them: a list for all of them, and
/// `{ any = […] }` for one.
impl Serialize for RequiredValues {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.any {
            serializer.collect_map([("any", &self.values)])
        } else {
            self.values.serialize(serializer)
        }
    }
}

/// Whether a string can be quoted as the realm of a challenge without escaping.
pub fn is_realm(text: &str) -> bool {
    text.len() <= 256
        && text
            .bytes()
            .all(|byte| matches!(byte, b' '..=b'~') && !b"\"\\".contains(&byte))
}
