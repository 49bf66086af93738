//! Signed tokens (JWT) and the keys that verify them (JWK), as their standards define them.
//! `token_verifier` decides which issuers are trusted.

mod compact_token;
mod key_material;
mod key_set;
mod refusal;
mod strict_json;

pub use compact_token::{CompactToken, TOKEN_MAX};
pub use key_material::KeyFault;
pub use key_set::{KeySet, UnusedKey, VerifyingKey};
pub use refusal::TokenRefusal;

/// The `client_assertion_type` of a client that proves itself with a signed token (RFC 7523,
/// section 2.2).
pub const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
