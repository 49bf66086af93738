//! Recognises an API key that an operator has pasted where a name or an id belongs.

use actors::credentials::api_keys::{ApiKeyRegistry, resembles_api_key};

/// Shorter imported keys may be ordinary words.
const IMPORTED_KEY_MIN: usize = 16;

/// Whether the text is an API key or an admin token, or has one among its words.
pub(crate) fn has_key(text: &str, keys: &ApiKeyRegistry) -> bool {
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    if words.any(resembles_api_key) {
        return true;
    }

    // Some gateways let a client's key be its name, and such a client can still be managed.
    let is_imported = |word: &str| {
        word.len() >= IMPORTED_KEY_MIN
            && keys.contains_imported_key(word.as_bytes())
            && keys.client_named(word).is_none()
    };
    let is_separator = |letter: char| letter.is_whitespace() || ",;:\"'`()".contains(letter);
    is_imported(text.trim()) || text.split(is_separator).any(is_imported)
}

pub(crate) const REFUSAL: &str = "expected a name or an id but got an API key, so nothing was \
                                  changed; run `shoal keys show KEY` to find its id and client";
