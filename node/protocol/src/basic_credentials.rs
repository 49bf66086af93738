//! Parses the `Basic` scheme of `Authorization` (RFC 7617).

use base64::{Engine as _, engine::general_purpose::STANDARD};

const SCHEME: &[u8] = b"basic ";

/// Whether a value of `Authorization` has the scheme `Basic`, whatever follows.
pub fn is_basic(authorization: &[u8]) -> bool {
    authorization
        .get(..SCHEME.len())
        .is_some_and(|scheme| scheme.eq_ignore_ascii_case(SCHEME))
}

/// A name and a password, as bytes, because callers do not agree on their encoding.
pub struct BasicCredentials {
    text: Vec<u8>,
    colon: usize,
}

impl BasicCredentials {
    /// Parses a value of `Authorization`.
    pub fn parse(authorization: &[u8]) -> Option<Self> {
        let encoded = is_basic(authorization).then(|| &authorization[SCHEME.len()..])?;
        let text = STANDARD.decode(encoded.trim_ascii()).ok()?;
        let colon = text.iter().position(|byte| *byte == b':')?;
        Some(Self { text, colon })
    }

    pub fn name(&self) -> &[u8] {
        &self.text[..self.colon]
    }

    pub fn password(&self) -> &[u8] {
        &self.text[self.colon + 1..]
    }

    /// Returns the name and the password, with the colon between them.
    pub fn as_bytes(&self) -> &[u8] {
        &self.text
    }
}
