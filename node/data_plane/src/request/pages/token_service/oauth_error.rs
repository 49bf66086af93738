//! The token service's error responses, in the OAuth 2.0 format (RFC 6749, section 5.2).

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use protocol::field_values::seconds_rounded_up;
use serde_json::json;
use std::{borrow::Cow, time::Duration};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OAuthErrorKind {
    InvalidRequest,
    InvalidClient,
    InvalidGrant,
    UnauthorizedClient,
    UnsupportedGrantType,
    InvalidScope,
    /// The token service cannot answer at the moment. The standard has no error for that at this
    /// endpoint.
    Unavailable,
    Throttled,
    /// The HTTP method is not allowed. Holds the value for `Allow`.
    Method(&'static str),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct OAuthError {
    pub(super) kind: OAuthErrorKind,
    description: Cow<'static, str>,
    retry_after: Option<Duration>,
    /// Whether the response gets a `WWW-Authenticate: Basic` challenge, because the client has
    /// tried to authenticate with `Authorization`.
    has_challenge: bool,
}

impl OAuthError {
    pub(super) fn new(kind: OAuthErrorKind, description: impl Into<Cow<'static, str>>) -> Self {
        Self {
            kind,
            description: description.into(),
            retry_after: None,
            has_challenge: false,
        }
    }

    pub(super) fn invalid_request(description: impl Into<Cow<'static, str>>) -> Self {
        Self::new(OAuthErrorKind::InvalidRequest, description)
    }

    pub(super) fn invalid_client(description: impl Into<Cow<'static, str>>) -> Self {
        Self::new(OAuthErrorKind::InvalidClient, description)
    }

    /// Returns the error for an unknown client or a wrong secret, which reads the same for both.
    pub(super) fn wrong_client(headers: &HeaderMap) -> Self {
        let text = "unknown client, or the client secret is invalid, expired or revoked";
        Self {
            has_challenge: headers.contains_key(header::AUTHORIZATION),
            ..Self::new(OAuthErrorKind::InvalidClient, text)
        }
    }

    pub(super) fn no_client() -> Self {
        let text = "client authentication is required; send the secret in `Authorization: Basic` \
                    or `client_secret`, or send a signed assertion";
        Self {
            has_challenge: true,
            ..Self::new(OAuthErrorKind::InvalidClient, text)
        }
    }

    pub(super) fn throttled(wait: Duration) -> Self {
        let text = "too many failed authentication attempts for this name; retry after the delay \
                    in `Retry-After`";
        Self {
            retry_after: Some(wait),
            ..Self::new(OAuthErrorKind::Throttled, text)
        }
    }

    pub(super) fn banned(left: Duration) -> Self {
        let text = "the client is banned; retry after the delay in `Retry-After`";
        Self {
            retry_after: Some(left),
            ..Self::new(OAuthErrorKind::Throttled, text)
        }
    }

    pub(super) fn unavailable(description: impl Into<Cow<'static, str>>) -> Self {
        Self {
            retry_after: Some(Duration::from_secs(1)),
            ..Self::new(OAuthErrorKind::Unavailable, description)
        }
    }

    pub(super) fn method(allowed: &'static str) -> Self {
        Self::new(
            OAuthErrorKind::Method(allowed),
            format!("method not allowed; this URL accepts {allowed}"),
        )
    }

    fn status(&self) -> StatusCode {
        match self.kind {
            OAuthErrorKind::InvalidClient => StatusCode::UNAUTHORIZED,
            OAuthErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            OAuthErrorKind::Throttled => StatusCode::TOO_MANY_REQUESTS,
            OAuthErrorKind::Method(_) => StatusCode::METHOD_NOT_ALLOWED,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    fn name(&self) -> &'static str {
        match self.kind {
            OAuthErrorKind::InvalidRequest | OAuthErrorKind::Method(_) => "invalid_request",
            OAuthErrorKind::InvalidClient => "invalid_client",
            OAuthErrorKind::InvalidGrant => "invalid_grant",
            OAuthErrorKind::UnauthorizedClient => "unauthorized_client",
            OAuthErrorKind::UnsupportedGrantType => "unsupported_grant_type",
            OAuthErrorKind::InvalidScope => "invalid_scope",
            OAuthErrorKind::Unavailable | OAuthErrorKind::Throttled => "temporarily_unavailable",
        }
    }

    /// Returns the `result` label of this error in metrics.
    pub(super) fn label(&self) -> &'static str {
        if self.kind == OAuthErrorKind::Throttled {
            "throttled"
        } else {
            self.name()
        }
    }

    pub(super) fn response(&self) -> Response<Bytes> {
        let body = json!({ "error": self.name(), "error_description": self.description });
        let mut response = Response::new(Bytes::from(body.to_string()));
        *response.status_mut() = self.status();
        let headers = response.headers_mut();
        if let OAuthErrorKind::Method(allowed) = self.kind {
            headers.insert(header::ALLOW, HeaderValue::from_static(allowed));
        }

        if self.has_challenge {
            headers.insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"shoal\""),
            );
        }

        if let Some(wait) = self.retry_after {
            headers.insert(header::RETRY_AFTER, seconds_rounded_up(wait).into());
        }

        response
    }
}
