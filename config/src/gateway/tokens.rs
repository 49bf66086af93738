//! Tokens that the cluster issues itself.

use super::serialize_duration;
use serde::Serialize;
use std::{sync::Arc, time::Duration};

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct TokensConfig {
    /// The path of shoal's OAuth token endpoint.
    pub path: Arc<str>,
    /// The issuer (`iss`) of the access tokens that shoal issues. `None` means the scheme and host
    /// that the caller has used.
    pub issuer: Option<Arc<str>>,
    /// The audience (`aud`) of the access tokens that shoal issues. `None` means the issuer.
    pub audience: Option<Arc<str>>,
    #[serde(serialize_with = "serialize_duration")]
    pub lifetime: Duration,
    /// Whether users can exchange their name and password for an access token (the OAuth password
    /// grant).
    pub password_grant: bool,
}

impl Default for TokensConfig {
    fn default() -> Self {
        Self {
            path: "/auth".into(),
            issuer: None,
            audience: None,
            lifetime: Duration::from_secs(900),
            password_grant: false,
        }
    }
}

/// The path that serves the keys that verify the cluster's tokens.
pub const JWKS_PATH: &str = "/.well-known/jwks.json";
/// Where clients find out how to get tokens (RFC 8414, and OpenID Connect Discovery).
pub const METADATA_PATHS: [&str; 2] = [
    "/.well-known/oauth-authorization-server",
    "/.well-known/openid-configuration",
];

impl TokensConfig {
    pub fn revocation_path(&self) -> String {
        format!("{}/revoke", self.path)
    }

    pub fn introspection_path(&self) -> String {
        format!("{}/introspect", self.path)
    }
}
