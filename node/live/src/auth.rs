//! Verifies credentials other than shoal's own API keys (tokens, passwords, signatures and
//! certificates), and calls external authorization services.
//!
//! [`request::identify`](data_plane::request) calls the authentication providers of a route. A check
//! that needs only data in memory completes at once. Other checks wait for a token issuer's signing
//! keys, a slow password hash or an external service.

mod client_certificate;
mod external;
mod introspection;
mod issuer;
mod issuer_document;
mod issuer_keys;
mod login;
mod password_file;
mod saved_keys;

pub use client_certificate::read_certificate;
pub use client_certificate::{NotPemCertificate, certificate_of_pem};
pub use external::{
    ExternalAccept, ExternalAuth, ExternalAuthRequest, ExternalRefusal, HeaderEdit,
    RefusedResponse, edit_headers, refusal,
};
pub use introspection::{IntrospectionRefusal, Introspector};
pub use issuer::Issuer;
pub use issuer_keys::IssuerKeysTask;
pub use issuer_keys::{FetchedKeys, FetchingMember, serve_to_peer};
pub use login::{GrantError, LiveLogin, LoginError, RefreshRequest, RefreshingMember};
pub use password_file::{LoginAttempt, PasswordFileError, PasswordLineError};
pub use password_file::{PasswordFile, PasswordRefusal};

use crate::snapshot::{LiveProvider, SharedState};
use actors::credentials::{identity::Identity, webhook::WebhookVerifier};
use config::{
    AuthMethod, AuthProvider, CertificatePolicy, EndpointProtocol, EndpointTls, TokenPolicy,
};
use issuer::IssuerSetup;
use outbound::client_proof::ClientProof;
use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};
use tls::{ReadFile, TlsError, UpstreamTls};

/// The method by which an authentication provider verifies credentials, with its runtime state such
/// as keys or a password file.
pub enum LiveAuthMethod {
    ApiKey,
    Token(Arc<Issuer>),
    Introspection(Arc<Introspector>),
    Basic(Arc<PasswordFile>),
    External(Arc<ExternalAuth>),
    Webhook(Arc<WebhookVerifier>),
    Certificate(Arc<CertificatePolicy>),
    Login(Arc<LiveLogin>),
}

/// Why an authentication provider cannot be set up: bad TLS settings, an unreadable file, or
/// invalid content.
#[derive(Debug)]
pub enum AuthSetupError {
    Tls(TlsError),
    Unreadable {
        file: PathBuf,
        error: io::Error,
    },
    Content {
        file: Option<PathBuf>,
        why: String,
    },
    Passwords {
        file: PathBuf,
        error: Box<PasswordFileError>,
    },
}

impl LiveAuthMethod {
    /// Whether the keys or the passwords that this provider has now would prove an identity again.
    pub fn still_accepts(&self, identity: &Identity, wall: SystemTime) -> bool {
        match self {
            Self::Token(issuer) => issuer.still_accepts(identity, wall),
            Self::Basic(passwords) => passwords.still_accepts(identity),
            Self::Introspection(introspector) => introspector.still_accepts(identity),
            // The cluster's records and the listener decide these.
            Self::ApiKey | Self::Certificate(_) | Self::Login(_) => true,
            // These have judged one request, whose ticket or signature may be good only once.
            Self::External(_) | Self::Webhook(_) => true,
        }
    }

    pub fn issuer(&self) -> Option<&Arc<Issuer>> {
        match self {
            Self::Token(issuer) => Some(issuer),
            Self::Login(login) => Some(&login.issuer),
            _ => None,
        }
    }

    pub fn introspector(&self) -> Option<&Arc<Introspector>> {
        if let Self::Introspection(introspector) = self {
            Some(introspector)
        } else {
            None
        }
    }

    pub fn login(&self) -> Option<&Arc<LiveLogin>> {
        if let Self::Login(login) = self {
            Some(login)
        } else {
            None
        }
    }

    /// Reads the files of a provider. Keys and verified credentials of the previous revision stay
    /// in use if nothing about them has changed.
    pub fn prepare(
        provider: &AuthProvider,
        previous: Option<&LiveProvider>,
        shared: &SharedState<'_>,
        state_dir: Option<&Path>,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, AuthSetupError> {
        let unchanged = previous
            .filter(|previous| previous.provider.method == provider.method)
            .map(|previous| &previous.method);
        let issuer = |policy: &Arc<TokenPolicy>| {
            // Its keys are good whatever else has changed about the provider.
            let before = previous.and_then(|previous| previous.method.issuer());
            let tls = || {
                load_tls(
                    policy.ca.clone(),
                    EndpointProtocol::Auto,
                    shared,
                    read,
                    wall,
                )
            };

            let setup = IssuerSetup {
                before,
                records: shared.keys,
                state_dir,
                read,
                now: shared.now,
                wall,
                log: shared.world.log(),
            };
            Issuer::prepare(&provider.name, policy, &setup, tls)
        };

        Ok(match &provider.method {
            AuthMethod::ApiKey => Self::ApiKey,
            AuthMethod::Certificate(policy) => Self::Certificate(policy.clone()),
            AuthMethod::Token(policy) => match provider.introspection() {
                None => Self::Token(issuer(policy)?),
                Some(asking) => {
                    let proof = ClientProof::prepare(&asking.client, false, read)
                        .map_err(AuthSetupError::Tls)?;
                    let tls =
                        load_tls(policy.ca.clone(), EndpointProtocol::H1, shared, read, wall)?;

                    let before = unchanged.and_then(Self::introspector);
                    Self::Introspection(Arc::new(Introspector::new(
                        &provider.name,
                        (policy, asking),
                        (proof, tls),
                        before,
                        shared,
                    )))
                }
            },
            AuthMethod::Login(policy) => {
                let before = previous.and_then(|previous| previous.method.login());
                let proof = ClientProof::prepare(&policy.client, policy.is_entra(), read)
                    .map_err(AuthSetupError::Tls)?;
                match before.filter(|before| unchanged.is_some() && before.proof == proof) {
                    Some(before) => Self::Login(before.clone()),
                    None => Self::Login(Arc::new(LiveLogin::new(
                        policy.clone(),
                        proof,
                        issuer(&policy.tokens)?,
                        before,
                        shared,
                    ))),
                }
            }
            AuthMethod::Basic { file, .. } => {
                let before = if let Some(Self::Basic(passwords)) = unchanged {
                    Some(passwords)
                } else {
                    None
                };

                let content = read(file).map_err(|error| AuthSetupError::Unreadable {
                    file: file.clone(),
                    error,
                })?;

                match before.filter(|before| before.was_read_from(&content)) {
                    Some(before) => Self::Basic(before.clone()),
                    None => {
                        let parsed = PasswordFile::parse(
                            &content,
                            [shared.world.random_u64(), shared.world.random_u64()],
                        );
                        let parsed = parsed.map_err(|error| AuthSetupError::Passwords {
                            file: file.clone(),
                            error: Box::new(error),
                        })?;
                        Self::Basic(Arc::new(parsed))
                    }
                }
            }
            AuthMethod::Webhook(policy) => Self::Webhook(Arc::new(WebhookVerifier::new(
                provider.name.as_str(),
                provider.header.clone(),
                policy,
            ))),
            AuthMethod::External(policy) => {
                if let Some(Self::External(service)) = unchanged
                    && policy.ca.is_none()
                {
                    return Ok(Self::External(service.clone()));
                }

                let tls = |protocol| load_tls(policy.ca.clone(), protocol, shared, read, wall);
                Self::External(Arc::new(ExternalAuth::prepare(
                    &provider.name,
                    policy,
                    (shared.upstreams, shared.now),
                    tls,
                )?))
            }
        })
    }
}

fn load_tls(
    ca: Option<PathBuf>,
    protocol: EndpointProtocol,
    shared: &SharedState<'_>,
    read: ReadFile<'_>,
    wall: SystemTime,
) -> Result<UpstreamTls, AuthSetupError> {
    let tls = EndpointTls {
        ca,
        ..EndpointTls::default()
    };
    UpstreamTls::load(&tls, protocol, shared.roots, read, wall).map_err(AuthSetupError::Tls)
}

impl fmt::Display for AuthSetupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tls(error) => write!(f, "{error}"),
            Self::Unreadable { file, error } => {
                write!(f, "cannot read `{}`: {error}", file.display())
            }
            Self::Content {
                file: Some(file),
                why,
            } => write!(f, "cannot load `{}`: {why}", file.display()),
            Self::Content { file: None, why } => f.write_str(why),
            Self::Passwords { file, error } => {
                write!(f, "cannot load `{}`: {error}", file.display())
            }
        }
    }
}
