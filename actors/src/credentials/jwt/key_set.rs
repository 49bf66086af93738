//! The keys that verify an issuer's tokens.

use super::{compact_token::algorithm, key_material, strict_json::parse_object};
use crate::credentials::identity::fingerprint;
use config::{Secret, TokenAlgorithm};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use key_material::KeyFault;
use serde_json::Value;

/// The most keys that are used from one key set. No issuer has as many at a time.
const KEYS_MAX: usize = 100;

/// An issuer's public keys or shared secret, in the order in which the issuer lists them.
#[derive(Default)]
pub struct KeySet {
    keys: Vec<VerifyingKey>,
    unused: Vec<UnusedKey>,
}

/// A key in an issuer's key set (JWKS) that cannot be used to verify JWTs, and the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnusedKey {
    pub id: Option<String>,
    pub why: KeyFault,
}

pub struct VerifyingKey {
    pub id: Option<String>,
    /// If set, the only algorithm that the key is for.
    algorithm: Option<TokenAlgorithm>,
    /// The issuer that the key is for. Entra ID's keys have it, with `{tenantid}` for the tenant.
    pub issuer: Option<String>,
    key: DecodingKey,
}

const NOT_PEM: &str = "not a PEM public key";

/// Says why a text is no key set, without quoting it.
fn why_no_object(text: &[u8]) -> String {
    match serde_json::from_slice::<serde::de::IgnoredAny>(text) {
        Err(_) if text.trim_ascii_start().starts_with(b"-----") => {
            "expected JSON, got PEM; use `public_key` for PEM files".into()
        }
        Err(error) if error.is_eof() => "invalid JSON: the input is empty or truncated".into(),
        Err(error) => format!(
            "invalid JSON at line {}, column {}",
            error.line(),
            error.column()
        ),
        Ok(_) => "expected a JSON object without duplicate names".into(),
    }
}

impl KeySet {
    /// Parses a JWKS (RFC 7517, section 5), skipping unusable keys. Fails if no key is usable,
    /// unless a key was skipped for its size.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
        let members = parse_object(text).ok_or_else(|| why_no_object(text))?;
        let entries = members
            .get("keys")
            .and_then(Value::as_array)
            .ok_or("the key set has no `keys` array")?;
        let mut set = Self::default();

        // Unused keys are bounded, too.
        for (index, entry) in entries.iter().take(2 * KEYS_MAX).enumerate() {
            match if index < KEYS_MAX {
                VerifyingKey::from_jwk(entry)
            } else {
                Err(KeyFault::TooMany(KEYS_MAX))
            } {
                Ok(key) => set.keys.push(key),
                Err(why) => set.unused.push(UnusedKey {
                    id: entry["kid"].as_str().map(str::to_string),
                    why,
                }),
            }
        }

        // A key of the wrong size costs its own tokens, and not the whole configuration.
        if set.keys.is_empty()
            && !set
                .unused
                .iter()
                .any(|key| matches!(key.why, KeyFault::Size(_)))
        {
            let first = set
                .unused
                .first()
                .map(|key| format!(": {key}"))
                .unwrap_or_default();
            return Err(format!(
                "the key set contains no usable signature verification key{first}"
            ));
        }

        Ok(set)
    }

    /// Reads public keys or a certificate in PEM. Of a chain of certificates, only the first counts.
    pub fn from_pem(pem: &[u8]) -> Result<Self, String> {
        let text = String::from_utf8_lossy(pem);
        let mut set = Self::default();
        for (index, block) in text.split("-----BEGIN ").skip(1).take(KEYS_MAX).enumerate() {
            let label = block.split('-').next().unwrap_or_default();
            let pem = format!("-----BEGIN {block}");
            if label.ends_with("PRIVATE KEY") {
                set.unused.push(UnusedKey {
                    id: None,
                    why: KeyFault::Private,
                });
            } else if index == 0 {
                set.add(Self::from_pem_block(pem.as_bytes())?);
            } else if label.ends_with("PUBLIC KEY") {
                // The first key stays in use if a later one is damaged.
                set.add(Self::from_pem_block(pem.as_bytes()).unwrap_or_default());
            }
        }

        if set.keys.is_empty() && set.unused.is_empty() {
            let form = if pem.contains(&0) {
                " (looks like DER, PKCS #12 or UTF-16)"
            } else {
                ""
            };
            return Err(format!("{NOT_PEM}{form}"));
        }

        Ok(set)
    }

    fn add(&mut self, other: Self) {
        self.keys.extend(other.keys);
        self.unused.extend(other.unused);
    }

    fn from_pem_block(pem: &[u8]) -> Result<Self, String> {
        let key = DecodingKey::from_rsa_pem(pem)
            .or_else(|_| DecodingKey::from_ec_pem(pem))
            .or_else(|_| DecodingKey::from_ed_pem(pem));
        let key = key.map_err(|_| NOT_PEM)?;
        Ok(match key_material::check_der(&key) {
            Ok(()) => Self::from_one(key),
            Err(why) => Self {
                keys: Vec::new(),
                unused: vec![UnusedKey { id: None, why }],
            },
        })
    }

    /// Reads a key set, or a public key or certificate in PEM.
    pub fn parse_any(text: &[u8]) -> Result<Self, String> {
        if text.trim_ascii_start().starts_with(b"-----") {
            Self::from_pem(text)
        } else {
            Self::parse(text)
        }
    }

    pub fn from_secret(secret: &Secret) -> Result<Self, &'static str> {
        Self::from_secret_bytes(secret.reveal().as_bytes())
    }

    pub fn from_base64_secret(secret: &Secret) -> Result<Self, &'static str> {
        let bytes = key_material::decode_base64(secret.reveal());
        Self::from_secret_bytes(&bytes.ok_or(
            "`secret` is not valid base64; remove `secret_encoding` if the issuer uses the literal \
             text as its signing key",
        )?)
    }

    fn from_secret_bytes(secret: &[u8]) -> Result<Self, &'static str> {
        DecodingKey::from_secret(secret)
            .map(Self::from_one)
            .map_err(|_| "the secret is empty")
    }

    fn from_one(key: DecodingKey) -> Self {
        Self {
            keys: vec![VerifyingKey {
                id: None,
                algorithm: None,
                issuer: None,
                key,
            }],
            unused: Vec::new(),
        }
    }

    pub fn keys(&self) -> &[VerifyingKey] {
        &self.keys
    }

    pub fn unused(&self) -> &[UnusedKey] {
        &self.unused
    }

    /// Finds a key that was rejected as unusable and may have signed the token. Keys are matched by
    /// key id. If the token or the key has no id, a key matches if it was rejected for its size
    /// or as private.
    pub fn unused_key(&self, id: Option<&str>) -> Option<&UnusedKey> {
        self.unused
            .iter()
            .find(|key| match (key.id.as_deref(), id) {
                (Some(known), Some(id)) => known == id,
                _ => matches!(key.why, KeyFault::Size(_) | KeyFault::Private),
            })
    }

    /// Returns the keys that may have signed a token: those that fit its algorithm and its key id.
    /// Ids are compared only if both the token and the key have one.
    pub fn candidates<'k>(
        &'k self,
        id: Option<&str>,
        algorithm: TokenAlgorithm,
    ) -> impl Iterator<Item = &'k VerifyingKey> {
        let is_named =
            move |key: &&VerifyingKey| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
        self.keys
            .iter()
            .filter(is_named)
            .filter(move |key| key.is_for(algorithm))
    }

    /// Whether the set has a key with this key id, or a key without an id, which may be the one
    /// that is meant.
    pub fn knows(&self, id: &str) -> bool {
        self.keys
            .iter()
            .any(|key| key.id.as_deref().is_none_or(|known| known == id))
    }
}

impl VerifyingKey {
    fn from_jwk(entry: &Value) -> Result<Self, KeyFault> {
        let text = |name: &str| entry[name].as_str();
        if let Some(purpose) = text("use").filter(|purpose| !purpose.eq_ignore_ascii_case("sig")) {
            return Err(KeyFault::other("use", purpose));
        }

        if entry["key_ops"]
            .as_array()
            .is_some_and(|ops| !ops.iter().any(|op| op == "verify"))
        {
            return Err(KeyFault::NoVerifying);
        }

        let only = text("alg")
            .map(|name| algorithm(name).ok_or_else(|| KeyFault::other("alg", name)))
            .transpose()?;
        let key = key_material::read(entry)?;
        Ok(Self {
            id: text("kid").map(str::to_string),
            algorithm: only,
            issuer: text("issuer").map(str::to_string),
            key,
        })
    }

    fn is_for(&self, wanted: TokenAlgorithm) -> bool {
        self.algorithm.is_none_or(|only| only == wanted)
            && self.key.family() == signature_algorithm(wanted).family()
    }

    pub fn verify(&self, signed: &str, signature: &str, wanted: TokenAlgorithm) -> bool {
        self.is_for(wanted)
            && jsonwebtoken::crypto::verify(
                signature,
                signed.as_bytes(),
                &self.key,
                signature_algorithm(wanted),
            )
            .is_ok_and(|valid| valid)
    }

    pub fn fingerprint(&self) -> u64 {
        match self.key.kind() {
            DecodingKeyKind::SecretOrDer(bytes) => fingerprint(bytes),
            DecodingKeyKind::RsaModulusExponent { n, e } => fingerprint((n, e)),
        }
    }

    /// The type of the key, as operators are shown it.
    pub fn type_name(&self) -> &'static str {
        match self.key.family() {
            AlgorithmFamily::Hmac => "secret",
            AlgorithmFamily::Rsa => "RSA",
            AlgorithmFamily::Ec => "EC",
            AlgorithmFamily::Ed => "Ed25519",
        }
    }
}

impl std::fmt::Display for UnusedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.id {
            Some(id) => write!(f, "key `{}` is ignored: {}", id.escape_debug(), self.why),
            None => write!(f, "a key without an ID is ignored: {}", self.why),
        }
    }
}

fn signature_algorithm(algorithm: TokenAlgorithm) -> Algorithm {
    match algorithm {
        TokenAlgorithm::Hs256 => Algorithm::HS256,
        TokenAlgorithm::Hs384 => Algorithm::HS384,
        TokenAlgorithm::Hs512 => Algorithm::HS512,
        TokenAlgorithm::Rs256 => Algorithm::RS256,
        TokenAlgorithm::Rs384 => Algorithm::RS384,
        TokenAlgorithm::Rs512 => Algorithm::RS512,
        TokenAlgorithm::Ps256 => Algorithm::PS256,
        TokenAlgorithm::Ps384 => Algorithm::PS384,
        TokenAlgorithm::Ps512 => Algorithm::PS512,
        TokenAlgorithm::Es256 => Algorithm::ES256,
        TokenAlgorithm::Es384 => Algorithm::ES384,
        TokenAlgorithm::EdDsa => Algorithm::EdDSA,
    }
}
