//! Checks what a token claims: its issuer, its audience and its lifetime.

use super::{TokenRefusal, VerifyingKey};
use crate::credentials::claims::Claims;
use config::{EntraPolicy, TokenIssuer, TokenPolicy};
use serde_json::Value;

/// The `aud` values of tokens for Microsoft Graph. Only Graph can verify the signatures of such
/// tokens.
const GRAPH: [&str; 4] = [
    "00000003-0000-0000-c000-000000000000",
    "https://graph.microsoft.com",
    "https://graph.microsoft.us",
    "https://microsoftgraph.chinacloudapi.cn",
];

/// The token is accepted from `not_before` until `expires`, in seconds since 1970 and without
/// leeway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TokenLifetime {
    pub(super) not_before: u64,
    pub(super) expires: u64,
}

impl TokenLifetime {
    pub(super) fn new(claims: &Claims, is_exp_optional: bool) -> Result<Self, TokenRefusal> {
        let expires = seconds(claims, "exp")?
            .or(is_exp_optional.then_some(u64::MAX))
            .ok_or(TokenRefusal::Missing("exp"))?;
        Ok(Self {
            not_before: seconds(claims, "nbf")?.unwrap_or(0),
            expires,
        })
    }

    /// Refuses a token that has expired or is not valid yet. `now` and `leeway` are in seconds.
    pub(super) fn check(self, now: u64, leeway: u64) -> Result<(), TokenRefusal> {
        if self.expires.saturating_add(leeway) <= now {
            return Err(TokenRefusal::Expired {
                seconds_ago: now - self.expires,
            });
        }

        if self.not_before > now.saturating_add(leeway) {
            return Err(TokenRefusal::NotYetValid {
                in_seconds: self.not_before - now,
            });
        }

        Ok(())
    }
}

/// Reads a date claim in whole seconds since 1970. The claim may have a fraction (RFC 7519, section
/// 2).
fn seconds(claims: &Claims, name: &'static str) -> Result<Option<u64>, TokenRefusal> {
    match claims.get(name) {
        None => Ok(None),
        Some(Value::Number(number)) => match number
            .as_u64()
            .or_else(|| number.as_f64().filter(|at| *at >= 0.0).map(|at| at as u64))
        {
            Some(seconds) => Ok(Some(seconds)),
            None => Err(TokenRefusal::Malformed("a timestamp claim is negative")),
        },
        Some(_) => Err(TokenRefusal::Malformed("a timestamp claim is not a number")),
    }
}

/// Checks the issuer and audience of a token that `key` has signed, and returns the token's
/// lifetime.
pub(super) fn check_claims(
    policy: &TokenPolicy,
    key: &VerifyingKey,
    claims: &Claims,
) -> Result<TokenLifetime, TokenRefusal> {
    let lifetime = TokenLifetime::new(claims, policy.is_exp_optional)?;
    check_issuer(policy, Some(key), claims)?;
    check_audience(policy, claims)?;
    Ok(lifetime)
}

/// Returns the refusal for an unverified token that has the wrong issuer or audience. That explains
/// more than a signature error, and no new key changes it.
pub(super) fn meant_for_another(policy: &TokenPolicy, claims: &Claims) -> Option<TokenRefusal> {
    let is_for_graph = claims
        .get("aud")
        .and_then(Value::as_str)
        .is_some_and(|audience| GRAPH.contains(&audience.trim_end_matches('/')));

    match check_issuer(policy, None, claims) {
        // Graph's tokens are always of version 1, whose issuer a provider of type `jwt` may not
        // name.
        _ if is_for_graph => Some(TokenRefusal::ForGraph),
        Err(refusal) => Some(refusal),
        Ok(()) => check_audience(policy, claims).err(),
    }
}

pub(super) fn check_issuer(
    policy: &TokenPolicy,
    key: Option<&VerifyingKey>,
    claims: &Claims,
) -> Result<(), TokenRefusal> {
    match &policy.issuer {
        TokenIssuer::Any => {}
        TokenIssuer::Exact(issuer) => {
            let named = text(claims, "iss")?;
            if *named != **issuer {
                return Err(TokenRefusal::Issuer(presented(named)));
            }
        }
        TokenIssuer::Entra(entra) => check_entra(entra, key, claims)?,
    }

    Ok(())
}

/// Checks the issuer and tenant of an Entra ID token. The application's settings select token
/// version 1 or 2, so both are accepted.
fn check_entra(
    policy: &EntraPolicy,
    key: Option<&VerifyingKey>,
    claims: &Claims,
) -> Result<(), TokenRefusal> {
    let tenant = text(claims, "tid")?.to_ascii_lowercase();
    let issuer = text(claims, "iss")?;
    let v1 = format!("https://{}/{tenant}/", policy.cloud.v1_issuer());
    let v2 = format!("https://{}/{tenant}/v2.0", policy.cloud.authority());
    if issuer != v1 && issuer != v2 {
        return Err(TokenRefusal::Issuer(presented(issuer)));
    }

    // Keys of one cloud or of personal accounts must not sign for others.
    if let Some(only) = key.and_then(|key| key.issuer.as_ref())
        && only.replace("{tenantid}", &tenant) != v2
    {
        return Err(TokenRefusal::Issuer(presented(issuer)));
    }

    if policy.accepts(&tenant) {
        Ok(())
    } else {
        Err(TokenRefusal::Tenant(presented(&tenant)))
    }
}

pub(super) fn check_audience(policy: &TokenPolicy, claims: &Claims) -> Result<(), TokenRefusal> {
    if policy.audiences.is_empty() {
        return Ok(());
    }

    let name = policy.claims.audience.as_deref().unwrap_or("aud");
    let named = match claims.get(name) {
        Some(Value::String(audience)) => vec![audience.as_str()],
        Some(Value::Array(audiences)) => audiences.iter().filter_map(Value::as_str).collect(),
        _ => return Err(TokenRefusal::NoAudience(name.to_string())),
    };

    let is_entra = matches!(policy.issuer, TokenIssuer::Entra(_));
    let accepts = |named: &str| {
        policy.audiences.iter().any(|audience| {
            **audience == *named || is_entra && is_same_application(audience, named)
        })
    };

    if named.iter().any(|named| accepts(named)) {
        Ok(())
    } else {
        Err(TokenRefusal::Audience(presented(&named.join(", "))))
    }
}

/// Whether two audiences name the same Entra ID application. Version 1 tokens write `api://ID` or
/// `ID`, version 2 always `ID`.
fn is_same_application(one: &str, other: &str) -> bool {
    let id = |audience: &str| {
        audience
            .strip_prefix("api://")
            .unwrap_or(audience)
            .to_ascii_lowercase()
    };

    id(one) == id(other) && id(one).len() == 36 && !id(one).contains('/')
}

fn text<'c>(claims: &'c Claims, name: &'static str) -> Result<&'c str, TokenRefusal> {
    claims
        .get(name)
        .and_then(Value::as_str)
        .ok_or(TokenRefusal::Missing(name))
}

/// Shortens a value from a token to 200 characters, without control characters, for use in error
/// messages.
fn presented(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(200).collect()
}
