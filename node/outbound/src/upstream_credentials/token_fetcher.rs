//! Fetches an access token whenever the [`TokenKeeper`] reports that a fetch is due, and logs
//! failed fetches.

use super::{
    TokenKeeper,
    token_request::TokenGrant,
    token_response::{IssuedToken, TokenError, read_token},
};
use crate::{
    client_proof::read_assertion,
    http_client::{BodyLimit, FetchOptions, ProxySettings, fetch},
};
use actors::runtime::background_task::BackgroundTask;
use cluster::{BoxFuture, World, log};
use config::{EndpointProtocol, Secret, ServiceName};
use real_world::resolve::NameServers;
use serde_json::Value;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tls::{TlsError, UpstreamTls};

/// The timeout for fetching an access token.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest response that is read. Tokens with many claims have some kilobytes.
pub(super) const RESPONSE_MAX: usize = 64 * 1024;

/// Fetches the tokens of a service for as long as it is configured.
pub struct TokenTask {
    pub service: ServiceName,
    pub tokens: Arc<TokenKeeper>,
    pub world: Arc<dyn World>,
    pub name_servers: NameServers,
    pub proxy: ProxySettings,
}

impl BackgroundTask for TokenTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let Self {
                service,
                tokens,
                world,
                name_servers,
                proxy,
            } = &*self;
            let holder = format!("service {service}");
            let fetcher = TokenFetcher {
                holder: &holder,
                tokens,
                world: &**world,
                name_servers,
                proxy,
            };
            match fetcher.run(|| Ok(tokens.tls())).await {}
        })
    }

    fn inspect(&self, now: Instant) -> Value {
        serde_json::json!(self.tokens.describe(now))
    }
}

pub struct TokenFetcher<'a> {
    /// The name of what uses the access tokens, for log lines, such as `service orders`.
    pub holder: &'a str,
    pub tokens: &'a TokenKeeper,
    pub world: &'a dyn World,
    pub name_servers: &'a NameServers,
    pub proxy: &'a ProxySettings,
}

impl TokenFetcher<'_> {
    /// Fetches a token whenever one is due, forever. `tls` is called for each fetch, so that new
    /// CAs take effect.
    pub async fn run(self, tls: impl Fn() -> Result<Option<Arc<UpstreamTls>>, TlsError>) -> ! {
        loop {
            self.tokens.until_due(self.world).await;
            let asked = self.world.now();
            let fetched = self.fetch(tls()).await;
            self.keep(asked, fetched);
        }
    }

    /// Fetches one access token if it is due. Used where tokens are needed too seldom to keep one
    /// ready.
    pub(crate) async fn fetch_if_due(
        &self,
        tls: impl FnOnce() -> Result<Option<Arc<UpstreamTls>>, TlsError>,
    ) {
        let asked = self.world.now();
        if self.tokens.is_due(asked) {
            let fetched = self.fetch(tls()).await;
            self.keep(asked, fetched);
        }
    }

    /// Stores the result of a token fetch. A cause of failure is logged once, not with each
    /// attempt.
    fn keep(&self, asked: Instant, fetched: Result<IssuedToken, TokenError>) {
        let (holder, before) = (self.holder, self.tokens.last_error());
        match &fetched {
            Ok(_) if before.is_some() => log!(
                self.world.log(),
                Info,
                Credentials,
                "obtained a new token for {holder}"
            ),
            Err(TokenError { what, .. }) if before.as_deref() != Some(what) => {
                log!(
                    self.world.log(),
                    Error,
                    Credentials,
                    "failed to obtain a token for {holder} from {}: {what}",
                    self.tokens.grant().server()
                );
            }
            Ok(_) | Err(_) => {}
        }

        self.tokens
            .keep(asked, fetched, self.world.now(), self.world.random_u64());
    }

    async fn fetch(
        &self,
        tls: Result<Option<Arc<UpstreamTls>>, TlsError>,
    ) -> Result<IssuedToken, TokenError> {
        let grant = self.tokens.grant();
        let assertion = match grant {
            TokenGrant::WorkloadIdentity(identity) => Secret::new(
                read_assertion(identity.token_file_in_effect(), self.world)
                    .await
                    .map_err(TokenError::soon)?,
            ),
            TokenGrant::OAuth(_) | TokenGrant::ManagedIdentity(_) => Secret::new(""),
        };

        let request = grant.request(&assertion).map_err(|error| {
            TokenError::soon(format!("cannot build the token request: {error}"))
        })?;

        // Azure does not support a proxy before its metadata service.
        let direct = ProxySettings::default();
        let proxy = if matches!(grant, TokenGrant::ManagedIdentity(_)) {
            &direct
        } else {
            self.proxy
        };
        let tls = tls.map_err(|error| TokenError::soon(error.to_string()))?;

        // A document that may use the node's identity may ask the metadata service for its token,
        // and for nothing else.
        let is_own_identity = matches!(
            grant,
            TokenGrant::ManagedIdentity(identity)
                if *identity.endpoint == *config::AZURE_METADATA_SERVICE
        );
        let name_servers = &if is_own_identity {
            self.name_servers.unguarded()
        } else {
            self.name_servers.clone()
        };

        let options = FetchOptions {
            protocol: EndpointProtocol::Auto,
            tls: tls.as_deref(),
            proxy,
            name_servers,
            within: FETCH_TIMEOUT,
            body: BodyLimit::Whole(RESPONSE_MAX),
        };
        let response = fetch(self.world, request, options)
            .await
            .map_err(|error| TokenError::soon(error.for_issuer()))?;

        read_token(&response, self.world.wall_time()).map_err(|error| {
            // A server may quote the request in its description of an error.
            let secrets = grant
                .secrets()
                .into_iter()
                .chain([&assertion])
                .filter(|secret| !secret.reveal().is_empty());
            TokenError {
                what: secrets.fold(error.what, |what, secret| {
                    what.replace(secret.reveal(), "••••")
                }),
                ..error
            }
        })
    }
}
