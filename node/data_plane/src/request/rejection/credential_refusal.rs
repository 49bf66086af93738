//! The reasons for which a credential is refused, with their messages for callers and operators and
//! their metric labels.

use super::{AuthenticationRejection, Rejection};
use actors::credentials::{
    api_keys::KeyRefusal, certificate::CertificateRefusal, session::SessionFault,
    token_verifier::TokenRefusal, webhook::SignatureRefusal,
};
use http::HeaderValue;
use live::auth::PasswordRefusal;
use std::borrow::Cow;
use tls::ChainRefusal;

/// Why a caller's credential is not accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CredentialRefusal {
    Key(KeyRefusal),
    Token(TokenRefusal),
    /// The credential is valid, and its client is revoked or disabled.
    Client(KeyRefusal),
    Password(PasswordRefusal),
    Signature(SignatureRefusal),
    Certificate(CertificateRefusal),
    /// The login session is missing or not valid. The number is the `index` of the authentication
    /// provider at which a browser could sign in.
    Session(u32, SessionFault),
    /// The credential is in a cookie, and a web page of another origin has caused the request,
    /// which may be a cross-site request forgery.
    ForeignOrigin,
    /// The credential was valid when the request began, and is not any more.
    Ended,
}

impl CredentialRefusal {
    /// Returns the `result` label of this refusal in metrics.
    pub(crate) fn as_str(&self) -> &'static str {
        match self {
            Self::Key(why) | Self::Client(why) => why.as_str(),
            Self::Token(why) => why.as_str(),
            Self::Password(PasswordRefusal::Malformed) => "malformed",
            Self::Password(_) => "wrong_password",
            Self::Signature(why) => why.as_str(),
            Self::Certificate(why) => why.as_str(),
            Self::Session(_, why) => why.as_str(),
            Self::ForeignOrigin => "foreign_origin",
            Self::Ended => "revoked",
        }
    }

    /// Tells operators what is wrong with the credential, including the offending values. `None`
    /// for API keys and passwords, where the kind of refusal says all.
    pub fn operator_text(&self) -> Option<String> {
        match self {
            Self::Token(why) => Some(why.to_string()),
            Self::Certificate(why) => Some(why.to_string()),
            Self::Signature(why) => Some(why.caller_text()),
            Self::Session(_, why) => Some(why.text().into()),
            Self::ForeignOrigin => Some(
                "the cookie was ignored because `Origin` does not match the host and is not \
                 listed in `cors.origins`"
                    .to_string(),
            ),
            Self::Client(_) | Self::Ended => Some(self.detail().into()),
            Self::Key(_) | Self::Password(_) => None,
        }
    }

    /// Whether the refused credential was valid at an earlier time.
    pub(super) fn has_ended(&self) -> bool {
        match self {
            Self::Key(why) | Self::Client(why) => *why != KeyRefusal::Unknown,
            Self::Token(why) => matches!(why, TokenRefusal::Expired { .. }),
            Self::Certificate(why) => matches!(
                why,
                CertificateRefusal::Expired
                    | CertificateRefusal::Revoked
                    | CertificateRefusal::Untrusted
            ),
            Self::Session(_, why) => !matches!(why, SessionFault::Missing | SessionFault::Damaged),
            Self::Ended => true,
            Self::Password(_) | Self::Signature(_) | Self::ForeignOrigin => false,
        }
    }

    pub(crate) fn detail(&self) -> Cow<'static, str> {
        let detail = match self {
            Self::Signature(why) => return why.caller_text().into(),
            Self::Key(KeyRefusal::Unknown) => "unknown API key",
            Self::Key(KeyRefusal::Revoked) => "the API key was revoked",
            Self::Key(KeyRefusal::Expired) => "the API key has expired",
            Self::Key(KeyRefusal::Disabled) => "the API key is disabled",
            Self::Client(KeyRefusal::Disabled) => "the client is disabled",
            Self::Client(_) => "the client was revoked",
            Self::Ended => "the credentials were revoked or expired during the upload",
            Self::Token(why) => why.caller_text(),
            Self::Certificate(why) => why.caller_text(),
            Self::Password(PasswordRefusal::Malformed) => {
                "malformed Basic credentials: expected a username and password"
            }
            Self::Password(_) => "invalid username or password",
            Self::Session(_, SessionFault::Missing) => {
                "sign in, or send credentials as described in the WWW-Authenticate header"
            }
            Self::Session(..) => "the session is no longer valid; reload the page to sign in",
            Self::ForeignOrigin => {
                "cookie authentication is not allowed for this cross-origin request"
            }
        };

        detail.into()
    }
}

impl Rejection {
    #[cold]
    pub(crate) fn for_certificate(why: ChainRefusal) -> Self {
        let why = match why {
            ChainRefusal::Revoked => CertificateRefusal::Revoked,
            ChainRefusal::Expired => CertificateRefusal::Expired,
            ChainRefusal::Untrusted => CertificateRefusal::Untrusted,
        };

        Self::for_open_connection(CredentialRefusal::Certificate(why))
    }

    /// Refuses a request whose credentials have ended while its body was being sent.
    #[cold]
    pub(crate) fn from_ended_access() -> Self {
        Self::Unidentified(AuthenticationRejection {
            why: Some(CredentialRefusal::Ended),
            challenges: vec![HeaderValue::from_static("Bearer realm=\"shoal\"")],
        })
    }

    /// Refuses a caller whose credentials were accepted when its connection began.
    #[cold]
    pub(crate) fn for_open_connection(why: CredentialRefusal) -> Self {
        let challenges = vec![HeaderValue::from_static("Certificate realm=\"shoal\"")];
        Self::Unidentified(AuthenticationRejection {
            why: Some(why),
            challenges,
        })
    }
}
