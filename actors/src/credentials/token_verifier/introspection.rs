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
use config::{Secret, TokenKeySource, TokenPolicy, unix_seconds, unix_time};
use serde_json::Value;
use std::time::{Duration, SystemTime};

/// The members in which issuers name the kind of a token: that of the RFC, of Ory Hydra and of
/// Keycloak.
const KIND_MEMBERS: [&str; 3] = ["token_type", "token_use", "typ"];

/// The kinds that only an access token has, by RFC 7009, RFC 8693, RFC 9068 and Amazon Cognito.
const ACCESS_KINDS: [&str; 5] = [
    "access_token",
    "urn:ietf:params:oauth:token-type:access_token",
    "at+jwt",
    "application/at+jwt",
    "access",
];

/// The kinds that say only how a token is sent or written. `BearerToken` is that of Apigee.
const NEUTRAL_KINDS: [&str; 4] = [
    "bearer",
    "bearertoken",
    "jwt",
    "urn:ietf:params:oauth:token-type:jwt",
];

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

    check_kind(policy, token, &claims)?;
    check_audience(policy, &claims)?;
    TokenLifetime::new(&claims, true)?.check(unix_seconds(wall), policy.leeway.as_secs())?;

    let mut identity = identity_of(claims, &policy.claims, None);
    identity.introspected = Some(Secret::new(String::from_utf8_lossy(token)));
    Ok(identity)
}

/// Refresh tokens and ID tokens are active, too, and some issuers call them `Bearer` or give them an
/// audience. A token passes only if the answer or the configuration rules that out.
fn check_kind(policy: &TokenPolicy, token: &[u8], claims: &Claims) -> Result<(), TokenRefusal> {
    let kinds: Vec<_> = KIND_MEMBERS
        .iter()
        .filter_map(|name| claims.text(name))
        .map(|kind| kind.to_ascii_lowercase())
        .collect();
    let is_access = |kind: &String| ACCESS_KINDS.contains(&kind.as_str());
    let is_other = |kind: &String| !is_access(kind) && !NEUTRAL_KINDS.contains(&kind.as_str());

    if claims.get("cnf").is_some() {
        return Err(TokenRefusal::NotBearer(
            "tokens bound to a key or certificate (`cnf`) are not supported",
        ));
    }
    if kinds.iter().any(is_other) {
        return Err(TokenRefusal::NotBearer(
            "the issuer reported that the token is not an access token",
        ));
    }

    let is_jwt = unverified_claims(token).is_some();
    let audience_claim = policy.claims.audience.as_deref();
    let checks_aud = !policy.audiences.is_empty() && audience_claim.is_none_or(|it| it == "aud");
    let is_shown = if kinds.is_empty() {
        is_jwt && checks_aud
    } else {
        is_jwt || claims.get("aud").is_some() || kinds.iter().any(is_access)
    };
    let is_promised =
        matches!(&policy.keys, TokenKeySource::Introspection(it) if it.access_tokens_only);

    if is_shown || is_promised {
        Ok(())
    } else {
        Err(TokenRefusal::NotBearer(
            "the token may be a refresh token: the issuer's answer lacks `token_type` or `aud`, and \
             `access_tokens_only` is not set",
        ))
    }
}
