//! Parses the response of an OAuth token endpoint, and classifies an error as either a refusal by
//! the issuer or an outage.
//!
//! Issuers differ in how they refuse a refresh token: Dex says `invalid_request`, Auth0 answers
//! 403, and Glewlwyd sends no body.

use actors::credentials::session::Grant;
use config::unix_seconds;
use http::StatusCode;
use outbound::upstream_credentials::token_lifetime;
use serde_json::{Value, json};
use std::time::SystemTime;

/// The shortest token lifetime that is assumed, in seconds. A token that expires sooner is not
/// refreshed more often.
const LIFETIME_MIN: u64 = 5;

/// The OAuth grant type of a token request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum GrantKind {
    Code,
    RefreshToken,
}

pub(super) struct TokenAnswer {
    status: StatusCode,
    members: Value,
}

/// Why the issuer's token endpoint has answered without tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TokenFault {
    /// The OAuth authorization code or refresh token is no longer valid.
    Refused,
    /// The issuer refuses shoal as an OAuth client. That says nothing about the user's session.
    ClientRefused,
    Outage,
}

impl TokenAnswer {
    pub(super) fn new(status: StatusCode, body: &[u8]) -> Self {
        Self {
            status,
            members: serde_json::from_slice(body).unwrap_or_default(),
        }
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.members[name].as_str().filter(|text| !text.is_empty())
    }

    /// Reads the OAuth tokens from a token endpoint's response. The result has no user claims yet.
    /// Azure AD B2C sends no access token unless a scope names an API.
    pub(super) fn grant(&self, kind: GrantKind, wall: SystemTime) -> Result<Grant, TokenFault> {
        if !self.status.is_success()
            || self
                .text("access_token")
                .or(self.text("id_token"))
                .is_none()
        {
            return Err(self.fault(kind));
        }

        let lifetime = match self.text("access_token") {
            Some(_) => token_lifetime(&self.members, wall),
            None => token_lifetime(
                &json!({ "expires_in": self.members["id_token_expires_in"] }),
                wall,
            ),
        };

        Ok(Grant {
            access_token: self.text("access_token").unwrap_or_default().into(),
            refresh_token: self.text("refresh_token").map(String::from),
            issued: unix_seconds(wall),
            lifetime: lifetime.as_secs().max(LIFETIME_MIN),
            ..Grant::default()
        })
    }

    fn fault(&self, kind: GrantKind) -> TokenFault {
        let error = self.text("error").unwrap_or_default();
        let is_busy = matches!(self.status.as_u16(), 408 | 429);

        // A code that is refused for another reason would be refused at a second attempt, too.
        let is_spent_code = matches!(error, "invalid_grant" | "invalid_code" | "access_denied")
            || error.ends_with("_required");

        if self.status.is_success() && error == "invalid_grant" {
            TokenFault::Refused
        } else if !self.status.is_client_error() || is_busy {
            TokenFault::Outage
        } else if error == "invalid_client" {
            TokenFault::ClientRefused
        } else if kind == GrantKind::RefreshToken || is_spent_code {
            TokenFault::Refused
        } else {
            TokenFault::Outage
        }
    }

    /// Describes an answer without tokens for operators. An issuer may repeat what it was sent, so
    /// `secrets` are taken out.
    pub(super) fn describe<'a>(&self, secrets: impl Iterator<Item = &'a str>) -> String {
        let said: String = ["error", "error_description"]
            .into_iter()
            .filter_map(|name| Some(format!(": {}", self.text(name)?)))
            .collect();
        let said = secrets
            .filter(|it| it.len() >= 8)
            .fold(said, |said, secret| said.replace(secret, "[redacted]"));
        format!(
            "the token endpoint returned status {} without a token{said}",
            self.status.as_u16()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TokenFault::{ClientRefused, Outage, Refused};

    #[test]
    fn any_4xx_is_a_no_to_a_refresh_unless_it_is_about_the_load_or_the_application() {
        for (status, error, to_refresh, to_code) in [
            (400, "invalid_grant", Refused, Refused),
            (403, "invalid_grant", Refused, Refused),
            (400, "interaction_required", Refused, Refused),
            (400, "invalid_request", Refused, Outage),
            (401, "unauthorized_client", Refused, Outage),
            (400, "", Refused, Outage),
            (400, "invalid_client", ClientRefused, ClientRefused),
            (401, "invalid_client", ClientRefused, ClientRefused),
            (408, "", Outage, Outage),
            (429, "invalid_grant", Outage, Outage),
            (500, "invalid_grant", Outage, Outage),
            (302, "", Outage, Outage),
            (200, "invalid_grant", Refused, Refused),
            (200, "", Outage, Outage),
        ] {
            let answer = TokenAnswer::new(
                StatusCode::from_u16(status).expect("a status"),
                json!({ "error": error }).to_string().as_bytes(),
            );
            let faults = [GrantKind::RefreshToken, GrantKind::Code]
                .map(|kind| answer.grant(kind, SystemTime::UNIX_EPOCH).err());
            assert_eq!(
                faults,
                [Some(to_refresh), Some(to_code)],
                "{status} {error}"
            );
        }
    }
}
