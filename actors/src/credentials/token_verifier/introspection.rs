//! Decides which tokens an issuer is asked about, and what its answer means (RFC 7662).

use super::{
    TOKEN_MAX, TokenRefusal,
    claim_checks::{TokenLifetime, check_audience, check_issuer},
    identity_of,
};
use crate::credentials::{
    api_keys::{contains_api_key, resembles_api_key},
    claims::Claims,
    identity::Identity,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use config::{Secret, TokenIssuer, TokenPolicy, unix_seconds, unix_time};
use serde_json::Value;
use std::time::{Duration, SystemTime};

/// The members in which issuers name the kind of a token: that of the RFC, of Ory Hydra and of
/// Keycloak.
const KIND_MEMBERS: [&str; 3] = ["token_type", "token_use", "typ"];

/// Refuses what cannot be this issuer's token, so that the issuer does not see other credentials.
pub fn check_before_asking(policy: &TokenPolicy, token: &[u8]) -> Result<(), TokenRefusal> {
    if !(1..=TOKEN_MAX).contains(&token.len())
        || !token.iter().all(u8::is_ascii_graphic)
        || contains_api_key(token)
        || str::from_utf8(token).is_ok_and(resembles_api_key)
    {
        return Err(TokenRefusal::Malformed(
            "the credential does not look like an access token",
        ));
    }

    unverified_claims(token).map_or(Ok(()), |claims| check_issuer(policy, None, &claims))
}

/// Reads the claims of a token that has the form of a JWT. Nothing may be allowed because of them.
pub fn unverified_claims(token: &[u8]) -> Option<Claims> {
    let payload = str::from_utf8(token)
        .ok()?
        .split('.')
        .nth(1)?
        .trim_end_matches('=');
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?)
        .ok()
        .map(Claims::new)
}

/// Returns the time until `exp`, or `longest` if that is less.
pub fn time_left(claims: &Claims, longest: Duration, wall: SystemTime) -> Duration {
    let Some(expires) = claims.get("exp").and_then(Value::as_f64) else {
        return longest;
    };
    Duration::from_secs(expires as u64)
        .saturating_sub(unix_time(wall))
        .min(longest)
}

/// Builds the caller's identity from the members of an answer that says `active`. All other members
/// are optional.
pub fn identify(
    policy: &TokenPolicy,
    token: &[u8],
    claims: Claims,
    wall: SystemTime,
) -> Result<Identity, TokenRefusal> {
    if claims.get("iss").is_some() {
        check_issuer(policy, None, &claims)?;
    }

    check_kind(policy, &claims)?;
    if issues_only_jwts(policy, &claims) && unverified_claims(token).is_none() {
        return Err(TokenRefusal::NotBearer(
            "the token is a refresh token (this issuer's access tokens are JWTs)",
        ));
    }

    check_audience(policy, &claims)?;
    TokenLifetime::of(&claims, true)?.check(unix_seconds(wall), policy.leeway.as_secs())?;

    let mut identity = identity_of(claims, &policy.claims, None);
    identity.introspected = Some(Secret::new(String::from_utf8_lossy(token)));
    Ok(identity)
}

/// Whether the answer is of authentik or Okta. They describe a refresh token as they describe an
/// access token, and only its form tells them apart.
fn issues_only_jwts(policy: &TokenPolicy, claims: &Claims) -> bool {
    let issuer = match &policy.issuer {
        TokenIssuer::Exact(issuer) => issuer,
        TokenIssuer::Any | TokenIssuer::Entra(_) => "",
    };

    let is_authentik = issuer.contains("/application/o/")
        || claims
            .text("acr")
            .is_some_and(|acr| acr.starts_with("goauthentik.io/"));

    // Okta names an audience for every access token, and the device only for a refresh token.
    let okta_marks = [
        ".okta.com",
        ".oktapreview.com",
        ".okta-emea.com",
        "/oauth2/default",
        "/oauth2/aus",
    ];
    let has_okta_user = claims.text("uid").is_some_and(|id| id.starts_with("00u"));
    let is_okta = okta_marks.iter().any(|mark| issuer.contains(mark))
        || (has_okta_user && claims.get("device_id").is_some());

    is_authentik || (is_okta && claims.get("aud").is_none())
}

/// Refresh tokens and ID tokens are active, too. Where the issuer names no kind, only `aud` tells
/// an access token from them.
fn check_kind(policy: &TokenPolicy, claims: &Claims) -> Result<(), TokenRefusal> {
    let kinds: Vec<_> = KIND_MEMBERS
        .iter()
        .filter_map(|name| claims.text(name))
        .map(|kind| kind.to_ascii_lowercase())
        .collect();

    let is_access = |kind: &String| {
        ["bearer", "access", "jwt"]
            .iter()
            .any(|word| kind.contains(word))
    };

    let checks_aud = !policy.audiences.is_empty()
        && policy
            .claims
            .audience
            .as_deref()
            .is_none_or(|name| name == "aud");

    if claims.get("cnf").is_some() {
        Err(TokenRefusal::NotBearer(
            "tokens bound to a key or certificate (`cnf`) are not supported",
        ))
    } else if !kinds.iter().all(is_access) {
        Err(TokenRefusal::NotBearer(
            "the issuer reported that the token is not an access token",
        ))
    } else if kinds.is_empty() && !checks_aud {
        Err(TokenRefusal::NotBearer(
            "the token may be a refresh token: the issuer returned no `token_type`, and `aud` is \
             not checked",
        ))
    } else {
        Ok(())
    }
}
