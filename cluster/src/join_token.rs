//! Join tokens: short-lived tokens with which new nodes obtain a certificate and join the cluster.
//!
//! A token contains the hash of the cluster's root CA certificate, so that a new node can verify
//! the cluster before it sends anything. It is signed with the cluster's token key, so that any
//! node can verify it. It is valid for any number of nodes until it expires, because an autoscaling
//! group starts all its nodes from one template.
//!
//! A token is `shoaljoin_` followed by the base64 of these fields: version (1 byte), key id (4),
//! token number (8), CA hash (32), expiry in seconds since 1970 (8), role (1), length of the region
//! (1), region, and HMAC-SHA-256 over all of that (32).

use crate::keyring::{KeyId, KeyPurpose, Keyring};
use aws_lc_rs::{digest, hmac};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use config::{Secret, is_dns_label, unix_seconds};
use std::{
    fmt,
    str::FromStr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const PREFIX: &str = "shoaljoin_";
const VERSION: u8 = 1;
const REGION_AT: usize = 55;
const SIGNATURE: usize = 32;

/// The maximum length of the base64 part of a join token. Longer tokens are refused without
/// decoding.
const LENGTH_MAX: usize = 512;

/// A well-formed token with which a new node joins a cluster. Only [`JoinToken::verify`] checks
/// whether this cluster issued it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    grant: JoinGrant,
    key: KeyId,
    signed: Box<[u8]>,
}

/// What a join token permits a new node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinGrant {
    /// A random number that identifies the join token in logs.
    pub number: u64,
    pub authority: AuthorityHash,
    pub region: Arc<str>,
    pub role: JoinRole,
    /// When the join token expires, in whole seconds.
    pub expires: SystemTime,
}

/// The SHA-256 hash of the certificate of a cluster's root CA.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct AuthorityHash(pub [u8; 32]);

/// The role that a join token gives the node that joins the cluster with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinRole {
    Member,
    /// A member that also gets the key of its region's CA, and enrols other nodes.
    Signer,
}

/// Why a string cannot be parsed as a join token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinTokenError {
    NotAToken,
    /// Characters of the token are missing or wrong.
    Incomplete,
    /// A newer version of shoal issued the token, in this format version.
    OtherVersion(u8),
}

/// Why a well-formed join token is not accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JoinTokenRefusal {
    Expired {
        ago: Duration,
    },
    /// The keyring does not hold the key that signed the token. The key was removed, or belongs to
    /// another cluster.
    UnknownKey(KeyId),
    /// The token's signature does not match its content.
    Forged,
    OtherAuthority,
}

impl JoinToken {
    pub fn issue(grant: JoinGrant, keyring: &Keyring) -> Self {
        let key = keyring.active_key_id(KeyPurpose::Token);
        let mut signed = Vec::with_capacity(REGION_AT + grant.region.len() + SIGNATURE);
        signed.push(VERSION);
        signed.extend(key.to_bytes());
        signed.extend(grant.number.to_be_bytes());
        signed.extend(grant.authority.0);
        signed.extend(unix_seconds(grant.expires).to_be_bytes());
        signed.push(grant.role as u8);
        debug_assert!(is_dns_label(&grant.region), "a region is a label");

        signed.push(grant.region.len() as u8);
        signed.extend(grant.region.as_bytes());
        let signature = hmac::sign(
            &signing(keyring, key).expect("the key in use is held"),
            &signed,
        );
        signed.extend(signature.as_ref());

        let grant = JoinGrant {
            expires: UNIX_EPOCH + Duration::from_secs(unix_seconds(grant.expires)),
            ..grant
        };

        Self {
            grant,
            key,
            signed: signed.into(),
        }
    }

    /// Returns the content of the token without verifying it. A joining node needs the CA's hash
    /// from it.
    pub fn unverified_grant(&self) -> &JoinGrant {
        &self.grant
    }

    /// Checks the token's signature, CA and expiry, and returns what it permits.
    pub fn verify(
        &self,
        keyring: &Keyring,
        authority: AuthorityHash,
        now: SystemTime,
    ) -> Result<&JoinGrant, JoinTokenRefusal> {
        let key = signing(keyring, self.key).ok_or(JoinTokenRefusal::UnknownKey(self.key))?;
        let (content, signature) = self.signed.split_at(self.signed.len() - SIGNATURE);
        hmac::verify(&key, content, signature).map_err(|_| JoinTokenRefusal::Forged)?;
        if self.grant.authority != authority {
            return Err(JoinTokenRefusal::OtherAuthority);
        }

        match now.duration_since(self.grant.expires) {
            Ok(ago) => Err(JoinTokenRefusal::Expired { ago }),
            Err(_) => Ok(&self.grant),
        }
    }

    /// Returns the token as the string that an operator gives to a new node.
    pub fn reveal(&self) -> Secret {
        Secret::new(format!("{PREFIX}{}", BASE64.encode(&self.signed)))
    }
}

fn signing(keyring: &Keyring, id: KeyId) -> Option<hmac::Key> {
    keyring
        .get(KeyPurpose::Token, id)
        .map(|key| hmac::Key::new(hmac::HMAC_SHA256, key.bits()))
}

impl FromStr for JoinToken {
    type Err = JoinTokenError;

    fn from_str(text: &str) -> Result<Self, JoinTokenError> {
        let encoded = text
            .trim()
            .strip_prefix(PREFIX)
            .ok_or(JoinTokenError::NotAToken)?;
        if encoded.len() > LENGTH_MAX {
            return Err(JoinTokenError::NotAToken);
        }

        let signed = BASE64
            .decode(encoded)
            .map_err(|_| JoinTokenError::Incomplete)?;

        match signed.first() {
            Some(&VERSION) => read(&signed).ok_or(JoinTokenError::Incomplete),
            Some(&other) => Err(JoinTokenError::OtherVersion(other)),
            None => Err(JoinTokenError::Incomplete),
        }
    }
}

fn read(signed: &[u8]) -> Option<JoinToken> {
    let (_, rest) = signed.split_first_chunk::<1>()?;
    let (key, rest) = rest.split_first_chunk()?;
    let (number, rest) = rest.split_first_chunk()?;
    let (authority, rest) = rest.split_first_chunk()?;
    let (expires, rest) = rest.split_first_chunk()?;
    let (&[role, length], rest) = rest.split_first_chunk()?;
    let role = match role {
        0 => JoinRole::Member,
        1 => JoinRole::Signer,
        _ => return None,
    };

    let (region, signature) = rest.split_at_checked(length.into())?;
    let region = std::str::from_utf8(region)
        .ok()
        .filter(|region| is_dns_label(region))?;
    if signature.len() != SIGNATURE {
        return None;
    }

    let grant = JoinGrant {
        number: u64::from_be_bytes(*number),
        authority: AuthorityHash(*authority),
        region: region.into(),
        role,
        expires: UNIX_EPOCH.checked_add(Duration::from_secs(u64::from_be_bytes(*expires)))?,
    };

    Some(JoinToken {
        grant,
        key: KeyId::from_bytes(*key),
        signed: signed.into(),
    })
}

impl AuthorityHash {
    /// Computes the hash of a CA certificate in DER.
    pub fn from_certificate(certificate: &[u8]) -> Self {
        Self(
            digest::digest(&digest::SHA256, certificate)
                .as_ref()
                .try_into()
                .expect("SHA-256 has 32 bytes"),
        )
    }
}

impl fmt::Debug for AuthorityHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Prints the first eight bytes, which are enough for a comparison by eye.
impl fmt::Display for AuthorityHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..8]))
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Token").field(&self.grant).finish()
    }
}

impl fmt::Display for JoinTokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAToken => write!(
                f,
                "invalid join token: expected the prefix `{PREFIX}`; create one with \
                 `shoal cluster token`"
            ),
            Self::Incomplete => {
                f.write_str("the join token is truncated or corrupt; copy the whole token again")
            }
            Self::OtherVersion(version) => write!(
                f,
                "unsupported join token version {version} (this build supports version {VERSION})"
            ),
        }
    }
}

impl fmt::Display for JoinTokenRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired { ago } => write!(
                f,
                "the join token expired {}s ago; create a new one with `shoal cluster token`",
                ago.as_secs()
            ),
            Self::UnknownKey(id) => write!(
                f,
                "the join token was signed with key {id}, which is not in this cluster's keyring; \
                 create a new token (if the issuing node has no `state_dir`, first update its \
                 `authority` secret with `shoal cluster export-secret`)"
            ),
            Self::Forged => f.write_str("the join token was not signed by this cluster"),
            Self::OtherAuthority => {
                f.write_str("the join token was issued for a cluster with a different CA")
            }
        }
    }
}

impl std::error::Error for JoinTokenError {}
impl std::error::Error for JoinTokenRefusal {}

#[cfg(test)]
mod tests;
