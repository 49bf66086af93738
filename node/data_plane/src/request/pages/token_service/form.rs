//! Parses the URL-encoded form in the body of a token service request. A repeated parameter is an
//! error.

use super::{BODY_MAX, oauth_error::OAuthError};
use http::{HeaderMap, header};
use protocol::request_target::unescape;

/// Parameters with their values. Those without a value count as absent (RFC 6749, section 3.2).
pub(super) struct Form(Vec<(String, String)>);

/// The most parameters in a form, which is more than any valid request has.
const PARAMETERS_MAX: usize = 100;

impl Form {
    /// Parses the form in a request body. `body` is `None` if it is too long.
    pub(super) fn parse(headers: &HeaderMap, body: Option<&[u8]>) -> Result<Self, OAuthError> {
        if !has_form_type(headers) {
            return Err(OAuthError::invalid_request(
                "the body must be a form with Content-Type `application/x-www-form-urlencoded`",
            ));
        }

        let body = body.ok_or_else(|| {
            OAuthError::invalid_request(format!("the request body exceeds {} KiB", BODY_MAX / 1024))
        })?;
        let body = str::from_utf8(body)
            .map_err(|_| OAuthError::invalid_request("the request body is not valid UTF-8"))?;

        let mut parameters: Vec<(String, String)> = Vec::new();
        for (name, value) in config::percent::query_pairs(body.trim_end()) {
            let name = decode(name)?;
            let value = decode(value)?;

            if parameters.iter().any(|(known, _)| *known == name) {
                let name = quotable_name(&name);
                return Err(OAuthError::invalid_request(format!(
                    "duplicate parameter `{name}`"
                )));
            }

            if parameters.len() == PARAMETERS_MAX {
                return Err(OAuthError::invalid_request(
                    "the form has too many parameters",
                ));
            }

            parameters.push((name, value));
        }

        Ok(Self(parameters))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(known, value)| known == name && !value.is_empty())
            .map(|(_, value)| &**value)
    }

    pub(super) fn require(&self, name: &str) -> Result<&str, OAuthError> {
        self.get(name).ok_or_else(|| {
            OAuthError::invalid_request(format!("missing required parameter `{name}`"))
        })
    }
}

fn has_form_type(headers: &HeaderMap) -> bool {
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    media_type.eq_ignore_ascii_case("application/x-www-form-urlencoded")
}

fn decode(text: &str) -> Result<String, OAuthError> {
    String::from_utf8(unescape(text))
        .map_err(|_| OAuthError::invalid_request("a form parameter is not valid UTF-8"))
}

/// Reduces a name that the caller has sent to what is safe to quote in an error.
fn quotable_name(name: &str) -> String {
    name.chars()
        .filter(|c| c.is_ascii_alphanumeric() || *c == '_')
        .take(64)
        .collect()
}
