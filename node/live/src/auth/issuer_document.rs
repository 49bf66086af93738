//! Parses the metadata that a token issuer publishes: its OpenID configuration, and how long its
//! signing keys may be cached.

use config::{SecretPlace, TokenIssuer};
use http::{HeaderMap, header};
use serde_json::Value;
use std::{sync::Arc, time::Duration};

/// The address of an issuer's configuration (OpenID Connect Discovery, section 4).
pub(super) fn configuration_url(issuer: &str) -> String {
    format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    )
}

/// The endpoints and options from an issuer's OpenID configuration that a browser login needs.
pub struct LoginEndpoints {
    pub authorization: String,
    pub token: String,
    pub(crate) userinfo: Option<String>,
    pub end_session: Option<String>,
    pub(crate) secret_in: SecretPlace,
    /// Whether the issuer's authorization responses have the `iss` parameter.
    pub names_issuer: bool,
}

/// Why an issuer's OpenID configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IssuerDocumentError {
    #[error("the OpenID discovery document is not valid JSON: {0}")]
    NotJson(#[source] serde_json::Error),
    #[error("the OpenID discovery document is missing `issuer`")]
    NoIssuer,
    #[error("issuer mismatch: discovery reports `{}`; set `issuer` to that value, because \
             tokens carry it in `iss`; if the discovery document is not served under that \
             URL, also set {remedy}", .named.escape_debug())]
    OtherIssuer { named: String, remedy: &'static str },
    #[error("the OpenID discovery document is missing `{name}`")]
    NoEndpoint { name: &'static str },
    #[error("`{name}` in the OpenID discovery document must be an HTTPS URL")]
    PlainEndpoint { name: &'static str },
    #[error("the OpenID discovery document is missing `jwks_uri`")]
    NoKeySet,
    #[error("`jwks_uri` in the OpenID discovery document must be an HTTPS URL")]
    PlainKeySet,
    #[error(
        "`introspection_endpoint` in the OpenID discovery document is missing or not HTTPS; set \
         `url` to the introspection endpoint"
    )]
    NoIntrospection,
}

impl LoginEndpoints {
    /// Reads the login endpoints from an OpenID configuration. `address` is the URL of that
    /// document.
    pub(super) fn read(
        issuer: &TokenIssuer,
        address: &str,
        document: &[u8],
    ) -> Result<Self, IssuerDocumentError> {
        let document = configuration_of(issuer, document, "`discovery` to the document's URL")?;
        let optional = |name: &'static str| match document[name].as_str() {
            Some(url) if !is_as_safe(url, address) => {
                Err(IssuerDocumentError::PlainEndpoint { name })
            }
            url => Ok(url.map(String::from)),
        };

        let required =
            |name: &'static str| optional(name)?.ok_or(IssuerDocumentError::NoEndpoint { name });
        Ok(Self {
            authorization: required("authorization_endpoint")?,
            token: required("token_endpoint")?,
            userinfo: optional("userinfo_endpoint")?,
            end_session: optional("end_session_endpoint")?,
            secret_in: secret_place(&document["token_endpoint_auth_methods_supported"]),
            names_issuer: document["authorization_response_iss_parameter_supported"] == true,
        })
    }
}

/// Returns the address of the issuer's key set.
pub(super) fn key_set_url(
    issuer: &TokenIssuer,
    address: &str,
    document: &[u8],
) -> Result<String, IssuerDocumentError> {
    let document = configuration_of(issuer, document, "`jwks` to the key set's URL")?;
    let url = document["jwks_uri"]
        .as_str()
        .ok_or(IssuerDocumentError::NoKeySet)?;
    if is_as_safe(url, address) {
        Ok(url.to_string())
    } else {
        Err(IssuerDocumentError::PlainKeySet)
    }
}

/// Returns the issuer's introspection endpoint, and where it takes a client's secret.
pub(super) fn introspection_endpoint(
    issuer: &TokenIssuer,
    address: &str,
    document: &[u8],
) -> Result<(Arc<str>, SecretPlace), IssuerDocumentError> {
    let document = configuration_of(issuer, document, "`url` to the introspection endpoint")?;
    let url = document["introspection_endpoint"]
        .as_str()
        .filter(|url| is_as_safe(url, address));
    let url = url.ok_or(IssuerDocumentError::NoIntrospection)?;
    let methods = document.get("introspection_endpoint_auth_methods_supported");
    Ok((
        url.into(),
        secret_place(methods.unwrap_or(&document["token_endpoint_auth_methods_supported"])),
    ))
}

fn secret_place(methods: &Value) -> SecretPlace {
    let takes_basic = methods
        .as_array()
        .is_none_or(|methods| methods.contains(&"client_secret_basic".into()));
    if takes_basic {
        SecretPlace::Header
    } else {
        SecretPlace::Body
    }
}

/// Whether a URL in a document is as secure as the document's own: one that came over TLS must not
/// lead to a URL without TLS.
fn is_as_safe(url: &str, of_document: &str) -> bool {
    url.starts_with("https://") || of_document.starts_with("http://") && url.starts_with("http://")
}

/// `remedy` says which setting helps if the configuration is not below the name of its issuer.
fn configuration_of(
    issuer: &TokenIssuer,
    document: &[u8],
    remedy: &'static str,
) -> Result<Value, IssuerDocumentError> {
    let document: Value = serde_json::from_slice(document).map_err(IssuerDocumentError::NotJson)?;
    let is_expected = |named: &str| match issuer {
        TokenIssuer::Any => true,
        TokenIssuer::Exact(issuer) => **issuer == *named,
        TokenIssuer::Entra(entra) => {
            named == format!("https://{}/{{tenantid}}/v2.0", entra.cloud.authority())
        }
    };

    match document["issuer"].as_str() {
        Some(named) if is_expected(named) => Ok(document),
        Some(named) => {
            let named: String = named.chars().take(200).collect();
            Err(IssuerDocumentError::OtherIssuer { named, remedy })
        }
        None => Err(IssuerDocumentError::NoIssuer),
    }
}

/// Returns how long a token issuer's response may be cached, from its `Cache-Control` and `Age`
/// (RFC 9111, section 4.2). `None` if they do not say.
pub(super) fn lifetime(headers: &HeaderMap) -> Option<Duration> {
    let directives = || {
        headers
            .get_all(header::CACHE_CONTROL)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
    };

    if directives().any(|directive| {
        matches!(
            directive.trim().to_ascii_lowercase().as_str(),
            "no-store" | "no-cache"
        )
    }) {
        return Some(Duration::ZERO);
    }

    let age = headers
        .get(header::AGE)
        .and_then(|age| age.to_str().ok()?.trim().parse().ok())
        .unwrap_or(0);

    directives().find_map(|directive| {
        let (name, value) = directive.trim().split_once('=')?;
        if !name.eq_ignore_ascii_case("max-age") {
            return None;
        }
        let seconds: u64 = value.trim_matches('"').parse().ok()?;
        Some(Duration::from_secs(seconds.saturating_sub(age)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_has_to_be_that_of_the_issuer() {
        let document =
            |issuer: &str, keys: &str| format!(r#"{{"issuer":"{issuer}","jwks_uri":"{keys}"}}"#);
        let check = |document: String, expected: &str| {
            let found = key_set_url(
                &TokenIssuer::Exact("https://a.example/".into()),
                "https://a.example/",
                document.as_bytes(),
            )
            .unwrap_or_else(|error| error.to_string());
            assert!(found.starts_with(expected), "{found}");
        };

        assert_eq!(
            configuration_url("https://a.example/"),
            "https://a.example/.well-known/openid-configuration"
        );

        check(
            document("https://a.example/", "https://keys.example/"),
            "https://keys.example/",
        );
        check(
            document("https://a.example", "https://keys.example/"),
            "issuer mismatch: discovery reports `https://a.example`",
        );
        check(
            document("https://a.example/", "http://keys.example/"),
            "`jwks_uri` in the OpenID discovery document must be an HTTPS URL",
        );
        check(
            "<html>".to_string(),
            "the OpenID discovery document is not valid JSON",
        );
        check(
            "{}".to_string(),
            "the OpenID discovery document is missing `issuer`",
        );
    }

    #[test]
    fn the_lifetime_is_what_is_left_of_it() {
        let check = |headers: &[(&str, &str)], expected| {
            let mut map = HeaderMap::new();
            for (name, value) in headers {
                map.append(
                    http::HeaderName::try_from(*name).expect("a name"),
                    value.parse().expect("a value"),
                );
            }

            assert_eq!(lifetime(&map), expected, "{headers:?}");
        };

        check(&[], None);
        check(
            &[
                ("cache-control", "public, Max-Age=86400, must-revalidate"),
                ("age", "400"),
            ],
            Some(Duration::from_secs(86_000)),
        );
        check(
            &[("cache-control", "private"), ("cache-control", "no-store")],
            Some(Duration::ZERO),
        );
    }
}
