//! The credentials that shoal adds to requests for a service's endpoints, configured by
//! `credentials` in `[service.NAME]`.
//!
//! Static credentials are available immediately. Access tokens are fetched in advance by a
//! background task of the service ([`TokenTask`]), so that requests only read them. Only requests
//! that arrive before the first token have to wait. Tokens for `[redis]` are fetched in the same
//! way. Tokens that depend on the caller are fetched by its request.

mod exchange;
mod renewal;
mod token_fetcher;
mod token_keeper;
mod token_request;
mod token_response;

pub use exchange::SubjectToken;
pub use exchange::{ExchangeContext, ExchangeError, Exchanged, Exchanger};
pub use token_fetcher::{TokenFetcher, TokenTask};
pub use token_keeper::{TOKEN_WAIT, TokenKeeper};
pub(crate) use token_request::{basic_authorization, encoded, post_form};
pub use token_request::{form, secret_value};
pub use token_response::lifetime as token_lifetime;

use api::upstreams::UpstreamCredentialsReport;
use config::{KEY_HEADERS, UpstreamCredentials};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::{
    sync::Arc,
    time::{Instant, SystemTime},
};
use tls::{ReadFile, SystemRoots, TlsError, UpstreamTls};

/// The credentials of one service in one revision of the configuration.
pub enum ServiceCredentials {
    /// A credential header for endpoints whose value is fixed for as long as this configuration is
    /// live.
    Fixed {
        name: HeaderName,
        value: HeaderValue,
    },
    Token {
        tokens: Arc<TokenKeeper>,
        /// The TLS settings for the token endpoint, with the CAs as this revision has read them.
        tls: Option<Arc<UpstreamTls>>,
    },
    Exchange(Box<Exchanger>),
}

impl ServiceCredentials {
    /// Loads the credentials of a service. Blocks on files. A token is taken over from `before` if
    /// it was issued for the same settings.
    pub fn prepare(
        credentials: &UpstreamCredentials,
        before: Option<&Self>,
        roots: &SystemRoots,
        read: ReadFile<'_>,
        wall: SystemTime,
        now: Instant,
    ) -> Result<Self, TlsError> {
        match credentials {
            UpstreamCredentials::Basic { user, password } => {
                return Ok(Self::Fixed {
                    name: header::AUTHORIZATION,
                    value: basic_authorization(user, password.reveal()),
                });
            }
            UpstreamCredentials::Header { name, value } => {
                let value =
                    secret_value(value.reveal()).expect("the configuration has checked the value");
                return Ok(Self::Fixed {
                    name: name.clone(),
                    value,
                });
            }
            UpstreamCredentials::Exchange(settings) => {
                return Ok(Self::Exchange(Box::new(Exchanger::prepare(
                    settings,
                    before.and_then(Self::exchanger),
                    roots,
                    read,
                    wall,
                )?)));
            }
            UpstreamCredentials::Oauth2(_)
            | UpstreamCredentials::AzureManagedIdentity(_)
            | UpstreamCredentials::AzureWorkloadIdentity(_) => {}
        }

        let tokens = TokenKeeper::new(credentials, before.and_then(Self::tokens), now)
            .expect("all other types have tokens");
        let tls = tokens.load_tls(roots, read, wall)?;
        Ok(Self::Token { tokens, tls })
    }

    /// Makes later token fetches use the CAs of this revision. Call it when the revision goes live.
    pub fn activate(&self) {
        if let Self::Token { tokens, tls } = self {
            tokens.set_tls(tls.clone());
        }
    }

    /// Returns the keeper of the service's tokens, or `None` for fixed credentials.
    pub fn tokens(&self) -> Option<&Arc<TokenKeeper>> {
        match self {
            Self::Fixed { .. } | Self::Exchange(_) => None,
            Self::Token { tokens, .. } => Some(tokens),
        }
    }

    pub fn exchanger(&self) -> Option<&Exchanger> {
        if let Self::Exchange(exchanger) = self {
            Some(exchanger)
        } else {
            None
        }
    }

    /// Replaces the caller's header by the service's fixed credentials, or removes `Authorization`
    /// if the service uses tokens. Must be called before the route's header edits, which take
    /// precedence.
    pub fn replace(&self, headers: &mut HeaderMap) {
        match self {
            Self::Fixed { name, value } => _ = headers.insert(name, value.clone()),
            Self::Token { .. } | Self::Exchange(_) => _ = headers.remove(header::AUTHORIZATION),
        }
    }

    /// As [`Self::replace`], for a fallback or a mirror. A key that the caller has sent is meant for
    /// the route's own service, whichever header it is in.
    pub fn replace_every_key(&self, headers: &mut HeaderMap) {
        for name in KEY_HEADERS {
            headers.remove(name);
        }
        self.replace(headers);
    }

    /// Removes the fixed credentials that [`Self::replace`] has added, from a copy of the request
    /// that goes to another service.
    pub fn remove(&self, headers: &mut HeaderMap) {
        if let Self::Fixed { name, value } = self
            && headers.get(name) == Some(value)
        {
            headers.remove(name);
        }
    }

    /// Why the last attempt to fetch a token has failed.
    pub fn failure(&self) -> Option<String> {
        match self {
            Self::Fixed { .. } => None,
            Self::Token { tokens, .. } => tokens.failure(),
            Self::Exchange(exchanger) => exchanger.failure(),
        }
    }

    /// Describes the credentials for operators, without any secret.
    pub fn describe(&self, now: Instant) -> UpstreamCredentialsReport {
        match self {
            Self::Fixed { name, .. } => UpstreamCredentialsReport::Fixed {
                header: name.to_string(),
            },
            Self::Token { tokens, .. } => UpstreamCredentialsReport::Token(tokens.describe(now)),
            Self::Exchange(exchanger) => UpstreamCredentialsReport::Token(exchanger.describe(now)),
        }
    }
}
