//! The reasons for which an authentication provider refuses a caller. Also selects which refusal to
//! report if there are several, and builds the rejection for it.

use crate::request::rejection::{AuthenticationRejection, CredentialRefusal, Rejection};
use actors::credentials::{
    api_keys::KeyRefusal, identity::AccessDenial, session::SessionFault,
    token_verifier::TokenRefusal, webhook::SignatureRefusal,
};
use config::{AccessRules, AuthMethod, TokenIssuer};
use http::HeaderValue;
use live::{
    auth::{IntrospectionRefusal, LiveAuthMethod, PasswordRefusal, RefusedResponse},
    snapshot::LiveProvider,
};
use std::{borrow::Cow, sync::Arc, time::Duration};

/// Why a provider does not accept a caller.
#[derive(Clone)]
pub(super) enum IdentityRefusal {
    NoCredential,
    /// The request has a credential, but it is not valid.
    Unproven(CredentialRefusal),
    /// The credential is valid, but does not allow this request.
    Forbidden(AccessDenial),
    /// There were too many wrong passwords. The caller has to wait this long before another
    /// password is checked.
    Throttled(Duration),
    /// The credential cannot be checked at the moment: this node is new, or has been cut off for
    /// too long to know which keys are revoked, or the issuer's keys have not arrived.
    Stale,
    /// An external authorisation service has refused the caller with this response.
    External(RefusedResponse),
    ExternalUnavailable,
}

/// How likely it is that a refused credential was meant for the provider that has refused it, from
/// the least likely to the most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    NoCredential,
    /// Browsers send cookies and certificates without being asked for them.
    SentUnasked,
    MalformedToken,
    ExternalService,
    UnknownApiKey,
    WrongPasswordOrWebhook,
    OtherIssuer,
    /// A provider that does not check the issuer says this, or the next, of any token that is not
    /// its own.
    AlgorithmOfUnknownIssuer,
    SignatureOfUnknownIssuer,
    OtherTenantOrInactive,
    OtherAudience,
    BadTokenSignature,
    /// The credential could not be checked, and may be right.
    Unchecked,
    /// The credential is the provider's own, but has expired, for example.
    Recognised,
    Forbidden,
}

impl IdentityRefusal {
    pub(super) fn credential(&self) -> Option<&CredentialRefusal> {
        if let Self::Unproven(why) = self {
            Some(why)
        } else {
            None
        }
    }

    /// Returns the label of this refusal in metrics and explanations.
    pub(super) fn as_str(&self) -> &'static str {
        match self {
            Self::NoCredential => "nothing_shown",
            Self::Unproven(why) => why.as_str(),
            Self::Forbidden(_) => "forbidden",
            Self::Throttled(_) => "throttled",
            Self::Stale => "stale",
            Self::External(_) => "refused",
            Self::ExternalUnavailable => "unavailable",
        }
    }

    /// Says why the provider does not accept a credential, without quoting what the caller has
    /// sent. `None` if there is no credential, or if it is the route's rules that refuse it.
    pub(super) fn fault_of_credential(&self) -> Option<Cow<'static, str>> {
        Some(match self {
            _ if self.is_absent() => return None,
            Self::NoCredential | Self::Forbidden(_) => return None,
            Self::Unproven(CredentialRefusal::Token(TokenRefusal::UnknownKey(_))) => {
                "the token's signing key is not in the key set".into()
            }
            Self::Unproven(why) => why.detail(),
            Self::Throttled(_) => "too many failed password attempts".into(),
            Self::Stale => "the provider is temporarily unable to verify credentials, for example \
                            because its keys are missing or out of date"
                .into(),
            Self::External(_) => "the external auth service denied the request".into(),
            Self::ExternalUnavailable => "no valid response from the external auth service".into(),
        })
    }

    /// Whether this refusal is treated as if no credential was sent. That includes the cookie of an
    /// ended session, which browsers send automatically.
    pub(super) fn is_absent(&self) -> bool {
        matches!(
            self,
            Self::NoCredential
                | Self::Unproven(CredentialRefusal::ForeignOrigin | CredentialRefusal::Session(..))
        )
    }

    /// Ranks this refusal by how likely it is that the credential was meant for `provider`. If
    /// several providers refuse a request, the caller gets the refusal with the highest rank.
    pub(super) fn rank(&self, provider: &LiveProvider) -> Rank {
        let knows_issuer = matches!(
            &provider.provider.method,
            AuthMethod::Token(policy) if policy.issuer != TokenIssuer::Any
        );

        match self {
            Self::NoCredential => Rank::NoCredential,
            Self::Unproven(
                CredentialRefusal::ForeignOrigin
                | CredentialRefusal::Certificate(_)
                | CredentialRefusal::Session(..),
            ) => Rank::SentUnasked,
            Self::Unproven(CredentialRefusal::Token(TokenRefusal::Malformed(_))) => {
                Rank::MalformedToken
            }
            Self::ExternalUnavailable if knows_issuer => Rank::Unchecked,
            Self::External(_) | Self::ExternalUnavailable => Rank::ExternalService,
            Self::Unproven(CredentialRefusal::Key(KeyRefusal::Unknown)) => Rank::UnknownApiKey,
            Self::Unproven(CredentialRefusal::Password(_) | CredentialRefusal::Signature(_)) => {
                Rank::WrongPasswordOrWebhook
            }
            Self::Unproven(CredentialRefusal::Token(why)) => match why {
                TokenRefusal::Issuer(_) | TokenRefusal::Missing("iss" | "tid") => Rank::OtherIssuer,
                TokenRefusal::Algorithm(_) if !knows_issuer => Rank::AlgorithmOfUnknownIssuer,
                TokenRefusal::UnknownKey(_) | TokenRefusal::Signature if !knows_issuer => {
                    Rank::SignatureOfUnknownIssuer
                }
                TokenRefusal::Tenant(_) | TokenRefusal::Inactive => Rank::OtherTenantOrInactive,
                TokenRefusal::Audience(_)
                | TokenRefusal::NoAudience(_)
                | TokenRefusal::ForGraph => Rank::OtherAudience,
                TokenRefusal::Algorithm(_)
                | TokenRefusal::UnknownKey(_)
                | TokenRefusal::UnusedKey(_)
                | TokenRefusal::Signature => Rank::BadTokenSignature,
                _ => Rank::Recognised,
            },
            Self::Stale | Self::Throttled(_) => Rank::Unchecked,
            Self::Unproven(
                CredentialRefusal::Key(_) | CredentialRefusal::Client(_) | CredentialRefusal::Ended,
            ) => Rank::Recognised,
            Self::Forbidden(_) => Rank::Forbidden,
        }
    }

    /// Turns a provider's refusal into a rejection. `providers` are those of the route: a caller
    /// without a valid credential learns what each of them expects.
    pub(super) fn rejection(
        self,
        provider: &LiveProvider,
        providers: &[Arc<LiveProvider>],
        access: &AccessRules,
    ) -> Rejection {
        match self {
            Self::NoCredential => {
                let takes_only_webhooks = providers.iter().all(|live| live.provider.is_webhook());
                let why = if takes_only_webhooks {
                    let missing = SignatureRefusal::Missing(provider.provider.header.clone());
                    Some(CredentialRefusal::Signature(missing))
                } else {
                    None
                };
                Rejection::Unidentified(AuthenticationRejection {
                    why,
                    challenges: challenges(providers),
                })
            }
            Self::Unproven(why) => {
                let mut challenges = challenges(providers);
                if let CredentialRefusal::Token(refusal) = &why {
                    explain_in_challenge(&mut challenges, provider, refusal);
                }
                Rejection::Unidentified(AuthenticationRejection {
                    why: Some(why),
                    challenges,
                })
            }
            Self::Forbidden(why) => {
                let is_token = matches!(provider.provider.method, AuthMethod::Token(_));
                forbidden(why, is_token, access)
            }
            Self::Throttled(wait) => Rejection::LoginThrottled(wait),
            Self::Stale => Rejection::Stale,
            Self::External(response) => Rejection::External(response),
            Self::ExternalUnavailable => Rejection::ExternalUnavailable,
        }
    }
}

pub(super) const UNKNOWN_KEY: IdentityRefusal =
    IdentityRefusal::Unproven(CredentialRefusal::Key(KeyRefusal::Unknown));

pub(super) fn token_refusal(refusal: TokenRefusal) -> IdentityRefusal {
    match refusal {
        TokenRefusal::NoKeys => IdentityRefusal::Stale,
        refusal => IdentityRefusal::Unproven(CredentialRefusal::Token(refusal)),
    }
}

pub(super) fn introspection_refusal(refusal: IntrospectionRefusal) -> IdentityRefusal {
    match refusal {
        IntrospectionRefusal::Token(why) => token_refusal(why),
        IntrospectionRefusal::Unavailable => IdentityRefusal::ExternalUnavailable,
    }
}

pub(super) fn password_refusal(refusal: PasswordRefusal) -> IdentityRefusal {
    match refusal {
        PasswordRefusal::Busy => IdentityRefusal::Stale,
        PasswordRefusal::Throttled(wait) => IdentityRefusal::Throttled(wait),
        refusal => IdentityRefusal::Unproven(CredentialRefusal::Password(refusal)),
    }
}

pub(super) fn session_refusal(provider: &LiveProvider, why: SessionFault) -> IdentityRefusal {
    IdentityRefusal::Unproven(CredentialRefusal::Session(provider.index, why))
}

pub(super) fn signature_refusal(refusal: SignatureRefusal) -> IdentityRefusal {
    match refusal {
        SignatureRefusal::Missing(_) => IdentityRefusal::NoCredential,
        refusal => IdentityRefusal::Unproven(CredentialRefusal::Signature(refusal)),
    }
}

/// Builds the rejection for a caller that fails the route's access rules. A caller whose token
/// lacks a scope is told the required scopes.
pub(super) fn forbidden(why: AccessDenial, is_token: bool, access: &AccessRules) -> Rejection {
    let is_about_claims = matches!(
        why,
        AccessDenial::Scope | AccessDenial::Role | AccessDenial::Claim
    );
    if !is_token || !is_about_claims {
        return Rejection::Forbidden(why);
    }

    let mut text = String::from("Bearer realm=\"shoal\", error=\"insufficient_scope\"");
    let scopes: Vec<&str> = access.scopes.values().collect();
    if why == AccessDenial::Scope && scopes.iter().all(|scope| is_quotable(scope)) {
        text += &format!(", scope=\"{}\"", scopes.join(" "));
    }

    let challenge = config::header_text(text).expect("visible characters are a value");
    Rejection::TokenForbidden(why, challenge)
}

fn is_quotable(scope: &str) -> bool {
    scope
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte))
}

/// Replaces the provider's challenge by one that says what is wrong with the bearer token (RFC
/// 6750, section 3).
fn explain_in_challenge(
    challenges: &mut [HeaderValue],
    provider: &LiveProvider,
    refusal: &TokenRefusal,
) {
    let text = format!(
        "Bearer realm=\"shoal\", error=\"invalid_token\", error_description=\"{}\"",
        refusal.caller_text()
    );

    let own = challenges
        .iter_mut()
        .find(|challenge| **challenge == provider.challenge);
    if let Some(own) = own
        && let Ok(explained) = config::header_text(text)
    {
        *own = explained;
    }
}

/// Returns the distinct `WWW-Authenticate` challenges of these providers.
fn challenges(providers: &[Arc<LiveProvider>]) -> Vec<HeaderValue> {
    let mut challenges: Vec<HeaderValue> = Vec::with_capacity(providers.len());
    for provider in providers {
        let is_external = matches!(provider.method, LiveAuthMethod::External(_));
        if !is_external && !challenges.contains(&provider.challenge) {
            challenges.push(provider.challenge.clone());
        }
    }

    challenges
}
