//! A stateless mock OIDC issuer. An authorization code contains the user's name and the nonce, and
//! a refresh token the user's name.

use super::{endpoint::STORE, texts::secret};
use crate::shim::EPOCH;
use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use serde_json::{Value, json};

pub(super) const ISSUER_PORT: u16 = 4600;

/// The lifetime of access tokens in seconds. It is short, so that each run has several refreshes.
const LIFETIME: u64 = 10;

/// What stands before the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
pub(super) const KEY_PREFIX: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];

pub(super) fn address() -> String {
    format!("http://{STORE}:{ISSUER_PORT}")
}

/// Returns the authorization code for a user, with the nonce from the authorization URL `address`.
pub(super) fn code(user: &str, address: &str) -> Option<String> {
    Some(format!("{user}.{}", parameter(address, "nonce")?))
}

/// A field of a query or a form, as it is written.
pub(super) fn parameter<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.split(['?', '&'])
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

pub(super) fn answer(path: &str, authorization: Option<&str>, form: &str) -> Value {
    let key = EncodingKey::from_ed_der(&[&KEY_PREFIX[..], &[7; 32]].concat());
    let issuer = address();

    match path {
        "/keys" => {
            json!({
                "keys": [Jwk::from_encoding_key(&key, Algorithm::EdDSA).expect("it is a key")],
            })
        }
        "/introspect" => introspect(parameter(form, "token").unwrap_or_default()),
        "/exchange" => {
            json!({
                "access_token": format!(
                    "for-{}",
                    introspect(parameter(form, "subject_token").unwrap_or_default())["sub"]
                        .as_str()
                        .unwrap_or_default()
                ),
            })
        }
        "/partner/orders" => json!({ "authorization": authorization }),
        _ if path.contains("/users/") => json!({ "path": path }),
        "/token" => tokens(form, &key).unwrap_or_default(),
        _ => json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/login"),
            "token_endpoint": format!("{issuer}/token"),
            "jwks_uri": format!("{issuer}/keys"),
        }),
    }
}

fn tokens(form: &str, key: &EncodingKey) -> Option<Value> {
    let (user, nonce) = parameter(form, "code")
        .or_else(|| parameter(form, "refresh_token"))?
        .split_once('.')?;
    let mut claims = json!({
        "iss": address(),
        "aud": "shop",
        "sub": user,
        "name": user,
        "exp": EPOCH.as_secs() + 86_400,
    });

    if parameter(form, "code").is_some() {
        claims["nonce"] = nonce.into();
    }

    let is_admin = user == "dana";
    if is_admin {
        claims["roles"] = "admin".into();
        claims["department"] = "sales".into();
    }

    Some(json!({
        "id_token": jsonwebtoken::encode(&Header::new(Algorithm::EdDSA), &claims, key).ok()?,
        "access_token": secret("access"),
        "refresh_token": format!("{user}.{}", secret("refresh")),
        "scope": if is_admin { "openid admin" } else { "openid" },
        "expires_in": LIFETIME,
    }))
}

/// Returns an opaque token of the client `initech`, which the issuer revokes at the simulated time
/// `until`.
pub(super) fn opaque_token(user: &str, until: std::time::Duration) -> String {
    format!("{user}_{}_{}", until.as_millis(), secret("opaque"))
}

fn introspect(token: &str) -> Value {
    let mut parts = token.split('_');
    let (user, until) = (
        parts.next(),
        parts.next().and_then(|until| until.parse().ok()),
    );
    json!({
        "active": Some(crate::shim::elapsed().as_millis()) < until,
        "token_type": "Bearer",
        "aud": "api",
        "client_id": "initech",
        "sub": user,
    })
}
