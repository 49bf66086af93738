//! Reads the response of a token endpoint (RFC 6749, section 5) or of a metadata service.

use super::{renewal::RetryAdvice, token_request::secret_value};
use crate::http_client::HttpResponse;
use config::unix_time;
use http::{HeaderMap, HeaderValue};
use protocol::field_values::retry_after;
use serde_json::Value;
use std::time::{Duration, SystemTime};

/// The lifetime of a token whose response does not name one.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(300);

/// The longest token lifetime. A longer one is truncated, so that adding it to an instant cannot
/// overflow.
const LIFETIME_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// How much of a server's own description of an error is shown, in characters.
const DESCRIPTION_MAX: usize = 300;

/// An access token that a token endpoint or a metadata service has issued, with its lifetime.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct IssuedToken {
    /// The value of `Authorization`.
    pub(super) authorization: HeaderValue,
    pub(super) lifetime: Duration,
}

/// Why an access token could not be fetched, and when to retry. The text is for operators and
/// contains no secret.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct TokenError {
    pub(super) what: String,
    pub(super) retry: RetryAdvice,
}

impl TokenError {
    pub(super) fn soon(what: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            retry: RetryAdvice::Soon,
        }
    }
}

pub(super) fn read_token(
    response: &HttpResponse,
    wall: SystemTime,
) -> Result<IssuedToken, TokenError> {
    let members: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    if !response.status.is_success() {
        let status = response.status.as_u16();
        let reasons = ["error", "error_description"]
            .iter()
            .filter_map(|name| members[*name].as_str())
            .map(shortened);

        let what = std::iter::once(format!("the token endpoint returned status {status}"))
            .chain(reasons)
            .collect::<Vec<_>>()
            .join(": ");
        return Err(TokenError {
            what,
            retry: retry_advice(status, &response.headers),
        });
    }

    let Some(token) = members["access_token"]
        .as_str()
        .filter(|token| !token.is_empty())
    else {
        return Err(TokenError::soon(
            "the token response is missing `access_token`",
        ));
    };

    if let Some(other) = members["token_type"]
        .as_str()
        .filter(|kind| !is_bearer(kind))
    {
        return Err(TokenError::soon(format!(
            "unsupported token type `{}`: expected `Bearer`",
            shortened(other)
        )));
    }

    let authorization = secret_value(&format!("Bearer {token}"))
        .ok_or_else(|| TokenError::soon("the issued token is not a valid header value"))?;
    let lifetime = lifetime(&members, wall).min(LIFETIME_MAX);
    if lifetime.is_zero() {
        return Err(TokenError::soon("the issued token has already expired"));
    }

    Ok(IssuedToken {
        authorization,
        lifetime,
    })
}

/// Whether an OAuth `token_type` means a bearer token, also under another name such as Apigee's
/// `BearerToken`. Types such as `DPoP` and `mac` need a proof with each request, so endpoints would
/// refuse such a token alone.
fn is_bearer(kind: &str) -> bool {
    let letters: String = kind
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .map(|letter| letter.to_ascii_lowercase())
        .collect();
    letters.contains("bearer")
        || letters.ends_with("accesstoken")
        || letters.ends_with("jwt")
        || matches!(&*letters, "" | "token" | "access")
}

/// Returns a token's lifetime from `expires_in` and `expires_on`. The earlier end counts: a service
/// that answers from its cache may repeat the `expires_in` of the time of issue. App Service names
/// only the date, and a date of 0 stands for none.
pub fn lifetime(members: &Value, wall: SystemTime) -> Duration {
    let date = seconds(&members["expires_on"]).filter(|at| !at.is_zero());
    let until_date = date.map(|at| at.saturating_sub(unix_time(wall)));
    seconds(&members["expires_in"])
        .into_iter()
        .chain(until_date)
        .min()
        .unwrap_or(LIFETIME_DEFAULT)
}

/// Reads a JSON number of seconds. Accepts strings, which Microsoft's services send, and truncates
/// fractions, which come from servers that compute a lifetime.
fn seconds(value: &Value) -> Option<Duration> {
    let number = value
        .as_f64()
        .or_else(|| value.as_str()?.trim().parse().ok())
        .filter(|number| !number.is_nan())?;

    // The conversion saturates, so a negative number is 0.
    Some(Duration::from_secs(number as u64))
}

/// Decides when to retry a failed token fetch. 404, 410 and 429 are what Azure's metadata service
/// answers while it is updated or busy. Any other 4xx is an error in the request.
fn retry_advice(status: u16, headers: &HeaderMap) -> RetryAdvice {
    let after = retry_after(headers, None);
    match (status, after) {
        (404 | 410 | 429 | 500.., Some(after)) => RetryAdvice::After(after),
        (404 | 410 | 429 | 500.., None) => RetryAdvice::Soon,
        _ => RetryAdvice::Seldom,
    }
}

/// Returns the first line of `text` without control characters, truncated to `DESCRIPTION_MAX`.
fn shortened(text: &str) -> String {
    text.lines()
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|character| !character.is_control())
        .take(DESCRIPTION_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::StatusCode;
    use http::header;
    use serde_json::json;
    use std::time::UNIX_EPOCH;

    fn response(status: u16, body: &str) -> HttpResponse {
        let status = StatusCode::from_u16(status).expect("a status");
        HttpResponse {
            status,
            headers: HeaderMap::new(),
            body: body.into(),
            trailers: None,
        }
    }

    #[track_caller]
    fn check(body: Value, expected: Result<u64, &str>) {
        let wall = UNIX_EPOCH + Duration::from_secs(1_000_000);
        let read = read_token(&response(200, &body.to_string()), wall);
        let found = read.map(|token| {
            assert_eq!(token.authorization, "Bearer a.b");
            assert!(token.authorization.is_sensitive());
            token.lifetime.as_secs()
        });
        assert_eq!(
            found.map_err(|error| error.what),
            expected.map_err(String::from),
            "{body}"
        );
    }

    #[test]
    fn a_lifetime_is_a_number_or_text_or_a_date() {
        check(
            json!({ "access_token": "a.b", "token_type": "bearer", "expires_in": 3_599 }),
            Ok(3_599),
        );
        check(
            json!({ "access_token": "a.b", "token_type": "Bearer", "expires_in": "3599" }),
            Ok(3_599),
        );
        check(
            json!({ "access_token": "a.b", "expires_on": "1000060" }),
            Ok(60),
        );
        check(json!({ "access_token": "a.b" }), Ok(300));
        check(
            json!({ "access_token": "a.b", "expires_in": u64::MAX }),
            Ok(2_592_000),
        );
    }

    #[test]
    fn a_token_ends_at_the_earlier_of_its_two_ends() {
        check(
            json!({ "access_token": "a.b", "expires_in": "86400", "expires_on": "1000060" }),
            Ok(60),
        );
        check(
            json!({ "access_token": "a.b", "expires_in": 30, "expires_on": 1_000_060 }),
            Ok(30),
        );
        check(
            json!({ "access_token": "a.b", "expires_in": 30, "expires_on": 999_999 }),
            Err("the issued token has already expired"),
        );

        for no_date in [json!(0), json!(""), json!("06/20/2019 02:57:58 +00:00")] {
            check(
                json!({ "access_token": "a.b", "expires_in": 30, "expires_on": no_date }),
                Ok(30),
            );
        }
    }

    #[test]
    fn a_lifetime_may_have_a_fraction() {
        for (written, seconds) in [
            (json!(4.0), 4),
            (json!(3_599.97), 3_599),
            (json!("59.5"), 59),
            (json!(" 60 "), 60),
            (json!(3.6e3), 3_600),
        ] {
            check(
                json!({ "access_token": "a.b", "expires_in": written }),
                Ok(seconds),
            );
        }

        check(
            json!({ "access_token": "a.b", "expires_on": 1_000_060.25 }),
            Ok(60),
        );
        check(
            json!({ "access_token": "a.b", "expires_in": -1 }),
            Err("the issued token has already expired"),
        );
    }

    #[test]
    fn a_bearer_token_is_known_by_any_of_its_names() {
        for kind in [
            "BearerToken",
            "bearer_token",
            "BEARER ",
            "JWT",
            "Application Access Token",
            "urn:ietf:params:oauth:token-type:jwt",
            "",
        ] {
            check(
                json!({ "access_token": "a.b", "token_type": kind }),
                Ok(300),
            );
        }

        check(
            json!({ "access_token": "a.b", "token_type": "DPoP" }),
            Err("unsupported token type `DPoP`: expected `Bearer`"),
        );
    }

    #[test]
    fn a_response_without_a_usable_token_says_why() {
        check(
            json!({ "access_token": "a.b", "expires_on": "5" }),
            Err("the issued token has already expired"),
        );
        check(
            json!({ "access_token": "" }),
            Err("the token response is missing `access_token`"),
        );
        check(
            json!("<html>"),
            Err("the token response is missing `access_token`"),
        );
        check(
            json!({ "access_token": "a\nb" }),
            Err("the issued token is not a valid header value"),
        );
        check(
            json!({ "access_token": "a.b", "token_type": "mac" }),
            Err("unsupported token type `mac`: expected `Bearer`"),
        );
    }

    #[test]
    fn an_error_names_the_status_and_the_reason_and_when_to_retry() {
        let check = |status, body: &str, retry_after: Option<&'static str>, what: &str, retry| {
            let mut response = response(status, body);
            response.headers.extend(
                retry_after.map(|after| (header::RETRY_AFTER, HeaderValue::from_static(after))),
            );

            let error = read_token(&response, UNIX_EPOCH).expect_err("no token");
            assert_eq!(
                error,
                TokenError {
                    what: what.to_string(),
                    retry
                }
            );
        };

        let refused = r#"{"error":"invalid_client","error_description":"AADSTS7000215: wrong secret.\r\nTrace ID: 1"}"#;
        check(
            401,
            refused,
            None,
            "the token endpoint returned status 401: invalid_client: AADSTS7000215: wrong secret.",
            RetryAdvice::Seldom,
        );
        check(
            400,
            "<html>",
            Some("1"),
            "the token endpoint returned status 400",
            RetryAdvice::Seldom,
        );

        check(
            302,
            "",
            None,
            "the token endpoint returned status 302",
            RetryAdvice::Seldom,
        );
        check(
            429,
            "",
            Some("7"),
            "the token endpoint returned status 429",
            RetryAdvice::After(Duration::from_secs(7)),
        );

        for status in [404, 410, 429, 500, 503] {
            check(
                status,
                "",
                None,
                &format!("the token endpoint returned status {status}"),
                RetryAdvice::Soon,
            );
        }
    }
}
