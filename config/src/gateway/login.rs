//! The settings for browser login with OpenID Connect, and the token claims that a session has to
//! store because a route reads them.

use crate::{
    ACCOUNT_NAME_CLAIMS, AuthMethod, AuthProvider, EntraCloud, ExternalAuthProtocol, HostPattern,
    Route, Secret, SecretPlace, TokenPolicy, header_names::ClaimRead,
};
use serde::Serialize;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use strum::VariantArray;

/// The name prefix of login cookies. No route sees such a cookie.
pub const LOGIN_COOKIE_PREFIX: &str = "shoal-login-";

/// The maximum lifetime of a session. The revocation of a session is kept no longer.
pub const SESSION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The placeholder in a parameter of the issuer's logout URL that is replaced by the URL of shoal's
/// `done` page, which follows a logout.
pub const DONE_PLACEHOLDER: &str = "{done}";

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct LoginPolicy {
    pub issuer: Arc<str>,
    #[serde(flatten)]
    pub client: ClientRegistration,
    /// The URL of the issuer's OpenID discovery document. `None` means the standard path below
    /// `issuer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discovery: Option<Arc<str>>,
    #[serde(skip_serializing_if = "LogoutPolicy::is_default")]
    pub logout: LogoutPolicy,
    /// The scopes that a login requests, including `openid`.
    pub scopes: Vec<Arc<str>>,
    /// Additional query parameters for the issuer's login page.
    pub parameters: BTreeMap<Arc<str>, Arc<str>>,
    #[serde(serialize_with = "super::serialize_duration")]
    pub session: Duration,
    /// The path prefix of the browser login's own paths, such as `callback` and `logout`, without a
    /// trailing slash.
    pub path: Arc<str>,
    pub asks_userinfo: bool,
    /// The policy that verifies ID tokens and logout tokens. Its `forward` applies to the access
    /// token.
    pub tokens: Arc<TokenPolicy>,
}

/// How shoal is registered as a client at an issuer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ClientRegistration {
    pub client_id: Arc<str>,
    /// The OAuth client secret. `None` for a public client.
    pub client_secret: Option<Secret>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_assertion: Option<ClientAssertion>,
    /// `None` means the way that the issuer is known to prefer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_in: Option<SecretPlace>,
}

/// A signed token by which the application proves itself in place of a secret (RFC 7523, section
/// 2.2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientAssertion {
    Certificate {
        cert: PathBuf,
        key: PathBuf,
        /// The `kid` of each assertion.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_id: Option<Arc<str>>,
    },
    WorkloadIdentity {
        /// The file with the signed workload identity token. Each node may have a different one.
        #[serde(skip)]
        token_file: PathBuf,
    },
}

/// The settings for logging a browser out at the OpenID Connect issuer, and for where it ends up
/// afterwards.
#[derive(Clone, PartialEq, Default, Debug, Serialize)]
pub struct LogoutPolicy {
    /// The issuer's logout URL. `None` means the one in the issuer's configuration.
    pub url: Option<Arc<str>>,
    pub parameters: BTreeMap<Arc<str>, Arc<str>>,
    pub sends_id_token: bool,
    /// The path or URL at which the browser ends up after a logout. `None` means shoal's own page.
    pub ends_at: Option<Arc<str>>,
}

impl LogoutPolicy {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

pub fn issuer_host(issuer: &str) -> &str {
    issuer.split('/').nth(2).unwrap_or_default()
}

/// Returns the Azure cloud and the tenant in the URL of an Entra ID issuer, or `None` for any other
/// issuer.
pub fn entra_tenant(issuer: &str) -> Option<(EntraCloud, &str)> {
    let mut parts = issuer.strip_prefix("https://")?.split('/');
    let host = parts.next()?;
    EntraCloud::VARIANTS
        .iter()
        .copied()
        .find(|cloud| cloud.authority() == host)
        .zip(parts.next())
}

/// A token claim that the configuration reads: either its whole value, or only whether it contains
/// one specific value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClaimUse<'a> {
    pub name: &'a str,
    pub value: Option<&'a str>,
}

impl<'a> ClaimUse<'a> {
    /// The `ClaimUse` that means that all claims of a token are read.
    pub const ALL: Self = Self::whole("");

    pub const fn whole(name: &'a str) -> Self {
        Self { name, value: None }
    }
}

impl LoginPolicy {
    /// Whether the issuer is Entra ID or Entra External ID.
    pub fn is_entra(&self) -> bool {
        entra_tenant(&self.issuer).is_some()
            || issuer_host(&self.issuer).ends_with(".ciamlogin.com")
    }

    /// The `prompt` with which the issuer lets a person choose another account. Not all issuers
    /// take `select_account`.
    pub fn prompt_for_other_account(&self) -> &'static str {
        let asks_consent = self
            .parameters
            .get("prompt")
            .is_some_and(|prompt| prompt.contains("consent"));

        match issuer_host(&self.issuer) {
            "accounts.google.com" if asks_consent => "consent select_account",
            "accounts.google.com" => "select_account",
            _ if self.is_entra() => "select_account",
            _ if asks_consent => "login consent",
            _ => "login",
        }
    }

    /// Returns the token claims that a login session has to hold because requests to `route` may
    /// read them. A claim may occur twice.
    pub fn claims_for<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = ClaimUse<'a>> {
        let names = &self.tokens.claims;
        let roles = names.roles.as_deref().unwrap_or("roles");
        let of_identity = [&names.client, &names.scopes, &names.plan]
            .into_iter()
            .flatten()
            .map(|name| ClaimUse::whole(name));

        let read = route
            .named_headers
            .claims()
            .iter()
            .map(move |read| match read {
                ClaimRead::Named(name) => ClaimUse::whole(name),
                ClaimRead::Roles => ClaimUse::whole(roles),
                ClaimRead::All => ClaimUse::ALL,
            });

        // The session is checked before the body names its operation.
        let of_operations = route
            .body_operations()
            .into_iter()
            .flat_map(|operations| &operations.routes)
            .map(|inner| &inner.access);
        let rules = [&route.access].into_iter().chain(of_operations);
        let required = rules.flat_map(move |it| {
            it.claims
                .iter()
                .map(|(name, values)| (&**name, values))
                .chain(
                    it.roles
                        .entries()
                        .iter()
                        .map(move |required| (roles, required)),
                )
        });

        let compared = required.flat_map(|(name, required)| {
            required.values.iter().map(move |value| ClaimUse {
                name,
                value: Some(value),
            })
        });

        let is_opa = |provider: &Arc<AuthProvider>| {
            matches!(
                &provider.method,
                AuthMethod::External(it) if it.protocol == ExternalAuthProtocol::Opa
            )
        };

        let of_account = route
            .account()
            .into_iter()
            .flat_map(|_| ACCOUNT_NAME_CLAIMS.map(ClaimUse::whole));

        of_identity
            .chain(of_account)
            .chain(read)
            .chain(compared)
            .chain(route.providers.iter().any(is_opa).then_some(ClaimUse::ALL))
    }
}

impl AuthProvider {
    pub fn login(&self) -> Option<&Arc<LoginPolicy>> {
        if let AuthMethod::Login(policy) = &self.method {
            Some(policy)
        } else {
            None
        }
    }
}

impl HostPattern {
    /// Whether the pattern matches `host`, which is in lower case and has no port.
    pub fn covers(&self, host: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(own) => **own == *host,
            Self::Wildcard(domain) => host
                .strip_suffix(&**domain)
                .is_some_and(|labels| labels.ends_with('.')),
            Self::Leading(start) => host
                .strip_prefix(&**start)
                .is_some_and(|labels| labels.starts_with('.')),
        }
    }

    /// Whether this pattern matches every host that `inner` matches.
    pub fn includes(&self, inner: &Self) -> bool {
        // No pattern has a `*` in its name, so only another wildcard matches this label.
        self.covers(&inner.to_string())
    }

    /// Returns a host that the pattern matches, with `label` for its wildcard. `None` for the
    /// pattern that matches any host.
    pub fn example(&self, label: &str) -> Option<String> {
        Some(self.to_string().replace('*', label)).filter(|host| !host.is_empty())
    }

    /// Returns the precedence of a host pattern. Among patterns that match one host, the greatest
    /// wins.
    pub fn specificity(&self) -> (u8, usize) {
        match self {
            Self::Any => (0, 0),
            Self::Leading(start) => (1, start.len()),
            Self::Wildcard(domain) => (2, domain.len()),
            Self::Exact(_) => (3, 0),
        }
    }
}
