//! Turns text into the value of a header.

use http::{HeaderValue, header::InvalidHeaderValue};

/// Refuses only control characters, and sends other text as UTF-8. `HeaderValue::from_str` and
/// `try_from` refuse all that is not ASCII, so they suit only text that shoal has made itself.
pub fn header_text(text: impl AsRef<str>) -> Result<HeaderValue, InvalidHeaderValue> {
    HeaderValue::from_bytes(text.as_ref().as_bytes())
}
