//! Verifies signed tokens (JWT) and builds the caller's identity from their claims.
//!
//! A token is parsed, its signature is verified with one of the issuer's keys, and only then are
//! its claims trusted. The result is cached with the key set that verified it, so a new key set
//! starts with an empty cache. The node fetches the keys; [`key_refresh`] decides when.

mod claim_checks;
pub mod introspection;
pub mod key_refresh;
#[cfg(test)]
mod tests;
mod verified_tokens;

pub use super::jwt::{
    ASSERTION_TYPE, CompactToken, KeyFault, KeySet, TOKEN_MAX, TokenRefusal, UnusedKey,
    VerifyingKey,
};

use crate::credentials::{
    api_keys::ApiKeyRegistry,
    claims::Claims,
    identity::{Client, Credential, Identity},
};
use arc_swap::ArcSwapOption;
use claim_checks::{check_claims, meant_for_another};
use config::{ClaimNames, TokenPolicy, unix_seconds};
use std::{sync::Arc, time::SystemTime};
use verified_tokens::VerifiedTokens;

/// The most keys that are tried on a token that does not name its key.
const TRIES_MAX: usize = 8;

/// The prefix of a placeholder key id that means "any key set (JWKS) of the issuer except the one
/// with this checksum". Nodes request it from each other like a real key id, in order to get a
/// changed key set.
const OTHER_KEYS: &str = "\0other than ";

/// Verifies the JWTs of one authentication provider.
pub struct TokenVerifier {
    policy: Arc<TokenPolicy>,
    /// The issuer's keys and the tokens verified with them; `None` until the keys have arrived.
    keys: ArcSwapOption<CurrentKeys>,
    /// The cluster's credential records, set if the cluster itself is the issuer.
    records: Option<Arc<ApiKeyRegistry>>,
}

struct CurrentKeys {
    set: KeySet,
    /// The bytes that the key set was parsed from.
    source: Vec<u8>,
    /// A placeholder key id that counts as unknown until the issuer's key set changes, so that
    /// asking for it means asking for other keys.
    other_keys: String,
    verified: VerifiedTokens,
}

impl TokenVerifier {
    pub fn new(policy: Arc<TokenPolicy>) -> Self {
        Self {
            policy,
            keys: ArcSwapOption::empty(),
            records: None,
        }
    }

    /// Creates a verifier for the tokens that this cluster issues.
    pub fn for_cluster(policy: Arc<TokenPolicy>, records: Arc<ApiKeyRegistry>) -> Self {
        Self {
            policy,
            keys: ArcSwapOption::empty(),
            records: Some(records),
        }
    }

    /// Reloads the keys that verify the cluster's own tokens if its records have changed. Any
    /// change, a revocation too, empties the cache of verified tokens.
    pub fn follow_records(&self, wall: SystemTime) {
        let Some(records) = &self.records else { return };
        let version = records.issued.version().to_le_bytes();
        if !self.has_keys_of(&version) {
            self.set_keys(&version, records.issued.key_set(wall));
        }
    }

    pub fn policy(&self) -> &Arc<TokenPolicy> {
        &self.policy
    }

    /// Replaces the issuer's keys. If the current keys were parsed from the same `source`, they and
    /// the cache of verified tokens are kept.
    pub fn set_keys(&self, source: &[u8], set: KeySet) {
        if !self.has_keys_of(source) {
            let other_keys = format!("{OTHER_KEYS}{:08x}", crc32fast::hash(source));
            self.keys.store(Some(Arc::new(CurrentKeys {
                set,
                source: source.to_vec(),
                other_keys,
                verified: VerifiedTokens::default(),
            })));
        }
    }

    /// Whether the current keys were read from this text.
    pub fn has_keys_of(&self, source: &[u8]) -> bool {
        self.keys
            .load()
            .as_ref()
            .is_some_and(|keys| keys.source == source)
    }

    /// Returns the bytes from which the issuer's current keys were parsed.
    pub fn key_source(&self) -> Option<Vec<u8>> {
        self.keys.load().as_ref().map(|keys| keys.source.clone())
    }

    /// Drops all of the issuer's keys. Called when fetches have failed for so long that the keys
    /// must no longer verify tokens.
    pub fn clear_keys(&self) {
        self.keys.store(None);
    }

    /// Passes the current keys to `read`; an empty list if there are none.
    pub fn with_keys<T>(&self, read: impl FnOnce(&[VerifyingKey]) -> T) -> T {
        let keys = self.keys.load();
        read(keys.as_ref().map_or(&[], |keys| keys.set.keys()))
    }

    /// Returns the keys in the issuer's key set (JWKS) that cannot be used to verify JWTs, each
    /// with the reason.
    pub fn unused_keys(&self) -> Vec<UnusedKey> {
        self.keys
            .load()
            .as_ref()
            .map_or_else(Vec::new, |keys| keys.set.unused().to_vec())
    }

    /// Whether the issuer's current key set may have a key with this id. A placeholder id from
    /// [`Self::other_keys`] counts as known once the key set has changed.
    pub fn knows_key(&self, id: &str) -> bool {
        self.keys.load().as_ref().is_some_and(|keys| {
            if id.starts_with(OTHER_KEYS) {
                keys.other_keys != id
            } else {
                keys.set.knows(id)
            }
        })
    }

    /// Returns a placeholder key id that counts as unknown until the issuer's key set changes. It
    /// serves to ask for new keys when no real id is missing: an issuer may replace a key under its
    /// old id, or give it none.
    pub fn other_keys(&self) -> Option<String> {
        self.keys
            .load()
            .as_ref()
            .map(|keys| keys.other_keys.clone())
    }

    /// Verifies a JWT and returns the identity of its caller.
    pub fn verify(&self, token: &[u8], wall: SystemTime) -> Result<Arc<Identity>, TokenRefusal> {
        let now = unix_seconds(wall);
        let leeway = self.policy.leeway.as_secs();
        self.follow_records(wall);

        let keys = self.keys.load();
        if let Some(verified) = keys.as_ref().and_then(|keys| keys.verified.get(token)) {
            verified.lifetime.check(now, leeway)?;

            // Its client may have been disabled since.
            let is_active = self.records.is_none() || verified.identity.client.is_active();
            return if is_active {
                Ok(verified.identity.clone())
            } else {
                Err(TokenRefusal::Revoked)
            };
        }

        let parsed = if self.policy.is_of_login {
            CompactToken::parse_of_any_length(token)
        } else {
            CompactToken::parse(token)
        }?;
        let signed = self.find_signer(keys.as_deref(), &parsed);
        let (keys, key) = signed.map_err(|refusal| {
            meant_for_another(&self.policy, &parsed.claims).unwrap_or(refusal)
        })?;
        let lifetime = check_claims(&self.policy, key, &parsed.claims)?;
        lifetime.check(now, leeway)?;

        let client = self
            .records
            .as_ref()
            .map(|records| records.owner_of_token(&parsed.claims))
            .transpose()?;
        let identity = identity_of(parsed.claims, &self.policy.claims, client);
        let identity = Arc::new(identity.verified_by(key.fingerprint()));
        if !self.policy.is_of_login {
            keys.verified.insert(token, lifetime, identity.clone(), now);
        }

        Ok(identity)
    }

    /// Whether the token of an identity would be accepted again, if it had not expired.
    pub fn still_accepts(&self, identity: &Identity, wall: SystemTime) -> bool {
        self.follow_records(wall);
        self.with_keys(|keys| {
            keys.iter()
                .filter(|key| Some(key.fingerprint()) == identity.verified_by)
                .any(|key| check_claims(&self.policy, key, &identity.claims).is_ok())
        })
    }

    /// Verifies a token's signature. Returns the current key set and the key in it that has signed
    /// the token.
    fn find_signer<'k>(
        &self,
        keys: Option<&'k CurrentKeys>,
        token: &CompactToken<'_>,
    ) -> Result<(&'k CurrentKeys, &'k VerifyingKey), TokenRefusal> {
        let algorithm = token.algorithm;
        let id = token.key_id.as_deref();
        if !self.policy.algorithms.contains(&algorithm) {
            return Err(TokenRefusal::Algorithm(
                format!("{algorithm:?}").to_uppercase(),
            ));
        }

        let keys = keys.ok_or(TokenRefusal::NoKeys)?;
        let mut candidates = keys
            .set
            .candidates(id, algorithm)
            .take(TRIES_MAX)
            .peekable();

        if candidates.peek().is_none() {
            return Err(keys.set.unused_key(id).cloned().map_or_else(
                || TokenRefusal::UnknownKey(token.key_id.clone()),
                TokenRefusal::UnusedKey,
            ));
        }

        let key = candidates.find(|key| key.verify(token.signed, token.signature, algorithm));
        Ok((keys, key.ok_or(TokenRefusal::Signature)?))
    }
}

/// Builds a caller's identity from a token's claims: those in `names`, or else the usual ones.
/// `known` is the client if it has a record.
pub(super) fn identity_of(
    claims: Claims,
    names: &ClaimNames,
    known: Option<Arc<Client>>,
) -> Identity {
    let first = |named: &Option<Arc<str>>, usual: &[&str]| {
        let found = match named {
            Some(name) => claims.text(name),
            None => usual.iter().find_map(|name| claims.text(name)),
        };
        found.map(|text| Arc::<str>::from(&*text))
    };

    let words = |named: &Option<Arc<str>>, usual: &[&str]| -> Vec<Arc<str>> {
        let found = match named {
            Some(name) => claims.words(name),
            None => usual
                .iter()
                .map(|name| claims.words(name))
                .find(|words| !words.is_empty())
                .unwrap_or_default(),
        };

        found.into_iter().map(|word| Arc::from(&*word)).collect()
    };

    // Version 1 of Entra ID's tokens has `appid`, version 2 and OpenID Connect have `azp`, and RFC
    // 9068 has `client_id`. Kong identifies a consumer by `iss`.
    let client = first(&names.client, &["client_id", "azp", "appid", "sub", "iss"])
        .unwrap_or_else(|| super::identity::UNNAMED_CLIENT.into());

    // `sub` differs between applications of Entra ID, `oid` does not.
    let subject = first(&None, &["oid", "sub", "jti"]).unwrap_or_else(|| client.clone());
    let scopes = words(&names.scopes, &["scope", "scp"]);
    let roles = claims
        .roles(names.roles.as_deref().unwrap_or("roles"))
        .into_iter()
        .map(|role| Arc::from(&*role))
        .collect();

    let plan = if names.plan.is_some() || known.is_some() {
        first(&names.plan, &["plan"])
    } else {
        None
    };

    Identity::new(
        known.unwrap_or_else(|| Arc::new(Client::external(client))),
        Credential::Token(subject),
        scopes,
        plan,
    )
    .with_claims(roles, claims)
}
