//! Gets a user's claims from the ID token and from the issuer's endpoint for user info.

use super::{GrantError, LiveLogin, LoginError, TIMEOUT, token_answer::TokenAnswer};
use crate::auth::issuer_keys::{self, IssuerError};
use actors::credentials::{
    long_integers::keep_digits,
    session::{ClaimOrigins, ClaimPart, Grant},
    token_verifier::TokenRefusal,
};
use cluster::url_secrets;
use http::{Request, header};
use http_body_util::Full;
use outbound::{Outbound, upstream_credentials::secret_value};
use serde_json::{Map, Value};

type ClaimMap = Map<String, Value>;

/// What the issuer's endpoint for user info has said.
enum UserInfo {
    NotAsked,
    Claims(ClaimMap),
    Failed(GrantError),
}

impl LiveLogin {
    /// Adds the claims from the ID token and the UserInfo endpoint to the result of an OpenID
    /// Connect login. Fails unless all of them can be obtained.
    pub(super) async fn add_claims_of_login(
        &self,
        grant: &mut Grant,
        answer: &TokenAnswer,
        nonce: &str,
        outbound: &Outbound,
    ) -> Result<(), GrantError> {
        let token_claims = self.id_token_claims(answer, outbound).await?;
        if token_claims.get("nonce").is_none_or(|named| named != nonce) {
            return Err(GrantError::Failed(not_accepted(
                "`nonce` does not match this login",
            )));
        }

        let subject = token_claims["sub"].as_str().unwrap_or_default();
        let info_claims = match self.user_info(grant, subject, outbound).await {
            UserInfo::NotAsked => None,
            UserInfo::Claims(claims) => Some(claims),
            UserInfo::Failed(error) => {
                return Err(GrantError::Failed(format!(
                    "{}; set `userinfo = false` to use only the ID token's claims",
                    error.into_text()
                )));
            }
        };
        self.add_all(grant, answer, token_claims, info_claims);

        Ok(())
    }

    /// Adds the available user claims to the result of an OAuth token refresh, whose old refresh
    /// token is already spent. `Err` if the issuer's answer ends the session.
    pub(super) async fn add_claims_of_refresh(
        &self,
        grant: &mut Grant,
        answer: &TokenAnswer,
        subject: &str,
        outbound: &Outbound,
    ) -> Result<(), GrantError> {
        let token_claims = match self.id_token_claims(answer, outbound).await {
            Ok(claims) if claims["sub"] != subject => {
                return Err(GrantError::Refused(not_accepted(
                    "`sub` does not match the session's user",
                )));
            }
            Err(GrantError::Denied(why)) => return Err(GrantError::Refused(why)),
            claims => claims.map_err(GrantError::into_text),
        };

        match (token_claims, self.user_info(grant, subject, outbound).await) {
            (Ok(token_claims), UserInfo::NotAsked) => {
                self.add_all(grant, answer, token_claims, None)
            }
            (Ok(token_claims), UserInfo::Claims(info_claims)) => {
                self.add_all(grant, answer, token_claims, Some(info_claims))
            }
            (Ok(token_claims), UserInfo::Failed(error)) => {
                grant.id_token = self.hint_for_logout(answer);
                grant.part = Some(ClaimPart::IdToken(self.with_scope(token_claims, answer)));
                grant.has_user_info_failed = true;
                grant.remark = Some(format!(
                    "claims provided only by the UserInfo endpoint were not refreshed: {}",
                    error.into_text()
                ));
            }
            (Err(why), UserInfo::Claims(info_claims)) => {
                grant.part = Some(ClaimPart::UserInfo(self.with_scope(info_claims, answer)));
                grant.remark = Some(format!(
                    "claims provided only by the ID token were not refreshed: {why}"
                ));
            }
            (Err(why), UserInfo::NotAsked) => {
                grant.remark = Some(format!(
                    "no claims were refreshed: {why} (no UserInfo endpoint is in use)"
                ))
            }
            (Err(_), UserInfo::Failed(refused @ GrantError::Refused(_))) => return Err(refused),
            (Err(why), UserInfo::Failed(error)) => {
                grant.has_user_info_failed = true;
                grant.remark = Some(format!(
                    "no claims were refreshed: {why} (the UserInfo request also failed: {})",
                    error.into_text()
                ));
            }
        }

        Ok(())
    }

    /// Merges the claims of the ID token and of the user info into the grant. If both have a claim,
    /// the ID token wins.
    fn add_all(
        &self,
        grant: &mut Grant,
        answer: &TokenAnswer,
        token_claims: ClaimMap,
        info_claims: Option<ClaimMap>,
    ) {
        let only = |own: &ClaimMap, other: &ClaimMap| {
            own.keys()
                .filter(|name| !other.contains_key(*name))
                .cloned()
                .collect()
        };

        grant.origins = info_claims.as_ref().map(|it| ClaimOrigins {
            id_token: only(&token_claims, it),
            user_info: only(it, &token_claims),
        });
        grant.claims = Some(
            self.with_scope(
                info_claims
                    .into_iter()
                    .flatten()
                    .chain(token_claims)
                    .collect(),
                answer,
            ),
        );
        grant.id_token = self.hint_for_logout(answer);
    }

    fn hint_for_logout(&self, answer: &TokenAnswer) -> Option<String> {
        if self.policy.logout.sends_id_token {
            answer.text("id_token").map(String::from)
        } else {
            None
        }
    }

    /// Adds the granted scopes as the claim `scope`. An answer without `scope` grants all requested
    /// ones (RFC 6749, section 5.1).
    fn with_scope(&self, mut claims: ClaimMap, answer: &TokenAnswer) -> ClaimMap {
        claims.insert(
            "scope".into(),
            answer
                .text("scope")
                .map_or_else(|| self.policy.scopes.join(" "), String::from)
                .into(),
        );
        claims
    }

    /// Verifies the answer's ID token and returns its claims, which always include `sub`.
    async fn id_token_claims(
        &self,
        answer: &TokenAnswer,
        outbound: &Outbound,
    ) -> Result<ClaimMap, GrantError> {
        let token = answer.text("id_token").ok_or(LoginError::NoIdToken)?;
        let claims = match self.verify(token.as_bytes(), outbound).await {
            Ok(identity) => identity.claims.members().clone(),
            Err(why @ TokenRefusal::Tenant(_)) => {
                return Err(GrantError::Denied(not_accepted(why)));
            }
            // A login has no setting `algorithms`, to which the usual message points.
            Err(TokenRefusal::Algorithm(name)) => {
                return Err(GrantError::Failed(format!(
                    "the ID token is signed with unsupported algorithm {name}; configure the \
                     issuer to use RS256, PS256 or ES256"
                )));
            }
            Err(why) => return Err(GrantError::Failed(not_accepted(why))),
        };

        if !claims.contains_key("exp")
            || claims
                .get("sub")
                .and_then(Value::as_str)
                .is_none_or(str::is_empty)
        {
            return Err(GrantError::Failed(not_accepted(
                "missing `sub` or `exp` claim",
            )));
        }

        if claims
            .get("azp")
            .is_some_and(|party| *party != *self.policy.client.client_id)
        {
            return Err(GrantError::Failed(not_accepted(
                "issued to a different application (`azp` does not match `client_id`)",
            )));
        }

        Ok(claims)
    }

    async fn user_info(&self, grant: &Grant, subject: &str, outbound: &Outbound) -> UserInfo {
        if !self.policy.asks_userinfo || grant.access_token.is_empty() {
            return UserInfo::NotAsked;
        }

        let endpoints = self.endpoints(outbound).await.ok();
        let Some(url) = endpoints.and_then(|endpoints| endpoints.userinfo.clone()) else {
            return UserInfo::NotAsked;
        };

        match self
            .ask_user_info(&url, &grant.access_token, subject, outbound)
            .await
        {
            Ok(claims) => UserInfo::Claims(claims),
            Err(error) => UserInfo::Failed(error),
        }
    }

    async fn ask_user_info(
        &self,
        url: &str,
        token: &str,
        subject: &str,
        outbound: &Outbound,
    ) -> Result<ClaimMap, GrantError> {
        let bearer =
            secret_value(&format!("Bearer {token}")).ok_or(LoginError::InvalidAccessToken)?;
        let request = Request::get(url)
            .header(header::AUTHORIZATION, bearer)
            .header(header::ACCEPT, "application/json");
        let request = request
            .body(Full::default())
            .map_err(|source| IssuerError::Address {
                url: url.into(),
                source,
            })?;

        let response =
            issuer_keys::send(outbound, self.issuer.access(), None, request, TIMEOUT).await?;
        let why = format!(
            "invalid UserInfo response from {} (status {}): expected status 200 and a JSON \
             object whose `sub` matches the user",
            url_secrets::hide(url),
            response.status.as_u16()
        );

        match (
            response.status.as_u16(),
            serde_json::from_slice(&response.body)
                .map(|claims| keep_digits(claims, &response.body)),
        ) {
            (200, Ok(claims)) if claims.get("sub").is_some_and(|named| named == subject) => {
                Ok(claims)
            }
            (401 | 403 | 404, _) => Err(GrantError::Refused(why)),
            _ => Err(GrantError::Failed(why)),
        }
    }
}

fn not_accepted(why: impl std::fmt::Display) -> String {
    format!("ID token rejected: {why}")
}
