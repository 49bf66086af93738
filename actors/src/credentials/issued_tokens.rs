//! Tokens that the cluster issues itself, as JWT access tokens (RFC 9068).
//!
//! Signing keys and token revocations are replicated to all nodes. Every node can therefore issue
//! tokens and verify those of any other node, even during a network partition between regions.

pub use super::token_records::{
    IssuedTokens, SIGNING_KEY_GROUP,
    signing_key::{KeyDemand, SigningKeyContent},
};

use crate::credentials::{
    api_keys::ApiKeyRegistry,
    claims::Claims,
    identity::Client,
    jwt::{CompactToken, TokenRefusal},
    token_records::signing_key::{choose_key, key_demand},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL};
use cluster::replica::{RecordId, RecordKind};
use config::unix_seconds;
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The values from which the claims of a newly issued JWT are made.
pub struct TokenContent<'a> {
    pub issuer: &'a str,
    pub audience: &'a str,
    /// The client or user that gets the token, and the id of its record.
    pub client: &'a Client,
    /// The name of the client that has requested the token.
    pub requested_by: &'a str,
    pub owner: RecordId,
    pub scopes: &'a [Arc<str>],
    pub roles: &'a [Arc<str>],
    /// The plan of the credential, if it has one of its own.
    pub plan: Option<&'a str>,
    pub lifetime: Duration,
}

/// A token that this cluster has signed. It may have expired or been revoked since.
pub struct SignedToken {
    pub claims: Claims,
    pub client: Arc<Client>,
    pub id: RecordId,
    pub expires: u64,
}

/// Generates a key for signing JWTs, which takes a tenth of a second. Returns `None` while the node
/// has no pepper, the cluster secret that encrypts the private key.
pub fn generate_signing_key(
    registry: &ApiKeyRegistry,
    wall: SystemTime,
) -> Option<SigningKeyContent> {
    SigningKeyContent::generate(|private| registry.seal(private), wall)
}

impl ApiKeyRegistry {
    /// Whether the cluster needs another key to sign tokens with.
    pub fn signing_key_demand(&self, wall: SystemTime) -> KeyDemand {
        key_demand(&self.issued.keys.load(), wall, |key| {
            self.has_pepper(key.content.pepper.parse().ok())
        })
    }

    /// Issues a token. `random` makes it unique. `None` if there is no key to sign with.
    pub fn issue_token(
        &self,
        content: &TokenContent<'_>,
        random: [u8; 16],
        wall: SystemTime,
    ) -> Option<String> {
        let keys = self.issued.keys.load();
        let key = choose_key(&keys, wall, |key| {
            self.has_pepper(key.content.pepper.parse().ok())
        })?;
        let signer = key.signer(|pepper, sealed| self.unseal(pepper, sealed))?;
        let now = unix_seconds(wall);
        let mut claims = json!({
            "iss": content.issuer,
            "sub": content.client.name,
            "client_id": content.requested_by,
            "aud": content.audience,
            "iat": now,
            "exp": now + content.lifetime.as_secs(),
            "jti": BASE64URL.encode([content.owner.0, random].concat()),
        });

        if !content.scopes.is_empty() {
            claims["scope"] = json!(content.scopes.join(" "));
        }
        if !content.roles.is_empty() {
            claims["roles"] = json!(content.roles);
        }
        if let Some(plan) = content.plan {
            claims["plan"] = json!(plan);
        }

        let header = json!({ "typ": "at+jwt", "alg": "RS256", "kid": key.id.to_string() });
        let signed = [header, claims]
            .map(|part| BASE64URL.encode(part.to_string()))
            .join(".");
        let signature = signer.sign(signed.as_bytes())?;
        Some(format!("{signed}.{}", BASE64URL.encode(signature)))
    }

    /// Reads a token that this cluster has signed, whether or not it is still valid.
    pub fn read_issued_token(
        &self,
        token: &[u8],
        wall: SystemTime,
    ) -> Result<SignedToken, TokenRefusal> {
        let parsed = CompactToken::parse(token)?;
        let set = self.issued.key_set(wall);
        let mut candidates = set.candidates(parsed.key_id.as_deref(), parsed.algorithm);
        if !candidates.any(|key| key.verify(parsed.signed, parsed.signature, parsed.algorithm)) {
            return Err(TokenRefusal::Signature);
        }

        let expires = parsed
            .claims
            .get("exp")
            .and_then(Value::as_u64)
            .ok_or(TokenRefusal::Missing("exp"))?;

        let (id, client) = self.token_owner(&parsed.claims)?;
        Ok(SignedToken {
            claims: parsed.claims,
            client,
            id,
            expires,
        })
    }

    /// Whether an issued token may still be used: it has not been revoked, and neither has its
    /// client.
    pub fn is_token_active(&self, token: &SignedToken, wall: SystemTime) -> bool {
        token.expires > unix_seconds(wall)
            && token.client.is_active()
            && !self.issued.revoked().contains_key(&token.id)
    }

    /// Whether a verified token of this cluster, or its client, has been revoked or disabled.
    pub fn is_token_revoked(&self, claims: &Claims) -> bool {
        matches!(self.owner_of_token(claims), Err(TokenRefusal::Revoked))
    }

    /// Returns the client that a verified token was issued to. Fails if the token is revoked, or if
    /// the client is deleted or disabled.
    pub(crate) fn owner_of_token(&self, claims: &Claims) -> Result<Arc<Client>, TokenRefusal> {
        let (id, client) = self.token_owner(claims)?;
        if client.is_active() && !self.issued.revoked().contains_key(&id) {
            Ok(client)
        } else {
            Err(TokenRefusal::Revoked)
        }
    }

    /// Returns the id of the record that would revoke a token, and the token's client. The `jti`
    /// claim begins with the client's record id, so the token does not match a later client of the
    /// same name.
    fn token_owner(&self, claims: &Claims) -> Result<(RecordId, Arc<Client>), TokenRefusal> {
        let text = claims
            .get("jti")
            .and_then(Value::as_str)
            .ok_or(TokenRefusal::Missing("jti"))?;
        let bytes = BASE64URL
            .decode(text)
            .map_err(|_| TokenRefusal::Missing("jti"))?;
        let owner = RecordId(*bytes.first_chunk().ok_or(TokenRefusal::Missing("jti"))?);
        let client = self.client_of_record(owner).ok_or(TokenRefusal::Revoked)?;
        Ok((revocation_id(text), client))
    }
}

/// The id of the record that revokes a token.
fn revocation_id(token_id: &str) -> RecordId {
    RecordId::from_name(RecordKind::REVOKED_TOKEN, token_id.as_bytes())
}
