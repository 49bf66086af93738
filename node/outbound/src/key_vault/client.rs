//! Fetches one secret from Azure Key Vault, authenticating with an access token for the node's
//! identity.

use super::answer::{self, Failure};
use crate::{
    http_client::{BodyLimit, FetchOptions, ProxySettings, fetch},
    upstream_credentials::{TokenFetcher, TokenKeeper},
};
use cluster::World;
use config::{
    EndpointProtocol, EndpointTls, KeyVaultAccess, Secret, UpstreamCredentials, VaultSecret,
};
use http::Request;
use real_world::{resolve::NameServers, run_on_own_thread};
use std::{path::Path, sync::Arc, time::Duration};
use tls::{SystemRoots, UpstreamTls};

/// The oldest version of the Key Vault API that all of Azure's clouds go on serving.
const API_VERSION: &str = "7.4";

/// The timeout of a request to Key Vault. A starting node waits this long only once for a vault
/// that does not answer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The limit on a vault's response, in bytes. A secret has at most 25 KB, and a certificate with a
/// long chain somewhat more.
const RESPONSE_MAX: usize = 1 << 20;

pub(super) struct VaultClient {
    access: KeyVaultAccess,
    proxy: ProxySettings,
    roots: SystemRoots,
    /// The access tokens for Key Vault, one for each Azure cloud whose vaults are used.
    tokens: Vec<(UpstreamCredentials, Arc<TokenKeeper>)>,
}

impl VaultClient {
    pub(super) fn new(access: KeyVaultAccess, proxy: ProxySettings) -> Self {
        Self {
            access,
            proxy,
            roots: SystemRoots::default(),
            tokens: Vec::new(),
        }
    }

    pub(super) fn has_settings(&self, access: &KeyVaultAccess) -> bool {
        self.access == *access
    }

    pub(super) fn refresh(&self) -> Duration {
        self.access.config.refresh
    }

    /// Fetches a secret from its vault. Blocks. `client` is `None` if there are no settings.
    pub(super) fn get(
        client: Option<&mut Self>,
        secret: &VaultSecret,
        world: &dyn World,
    ) -> Result<Secret, Failure> {
        let client = client.ok_or_else(|| {
            Failure::away(
                "cannot query the vault: the [key_vault] settings could not be loaded; fix the \
                 errors in the node's configuration file",
            )
        })?;
        run_on_own_thread(client.fetch(secret, world)).map_err(Failure::away)?
    }

    async fn fetch(&mut self, secret: &VaultSecret, world: &dyn World) -> Result<Secret, Failure> {
        let tokens = self.tokens_for(secret, world);
        let name_servers = NameServers::default();
        name_servers.set(&self.access.dns);
        let disk = world.disk();
        let read = |path: &Path| disk.read(path);

        let mut request = Request::get(format!("{secret}?api-version={API_VERSION}"))
            .body(Default::default())
            .map_err(Failure::away)?;
        let fetcher = TokenFetcher {
            holder: "Key Vault",
            tokens: &tokens,
            world,
            name_servers: &name_servers,
            proxy: &self.proxy,
        };
        fetcher
            .fetch_if_due(|| tokens.load_tls(&self.roots, &read, world.wall_time()))
            .await;

        if !tokens.attach(request.headers_mut(), world.now()) {
            return Err(Failure::away(format_args!(
                "cannot obtain an access token for the vault: {}",
                tokens.last_error().unwrap_or_default()
            )));
        }

        let sent = request.headers().clone();

        let files = EndpointTls {
            ca: self.access.config.ca.clone(),
            ..EndpointTls::default()
        };
        let tls = UpstreamTls::load(
            &files,
            EndpointProtocol::H1,
            &self.roots,
            &read,
            world.wall_time(),
        )
        .map_err(Failure::away)?;

        let options = FetchOptions {
            protocol: EndpointProtocol::H1,
            tls: Some(&tls),
            proxy: &self.proxy,
            name_servers: &name_servers,
            within: FETCH_TIMEOUT,
            body: BodyLimit::Whole(RESPONSE_MAX),
        };
        let response = fetch(world, request, options).await;
        let response = response
            .map_err(|error| Failure::away(format_args!("cannot reach the vault: {error}")))?;
        tokens.response_received(response.status, &sent, world);

        answer::read(&response)
    }

    fn tokens_for(&mut self, secret: &VaultSecret, world: &dyn World) -> Arc<TokenKeeper> {
        let credentials = self.access.config.identity.credentials_for(secret);
        if let Some((_, tokens)) = self.tokens.iter().find(|(known, _)| *known == credentials) {
            return Arc::clone(tokens);
        }

        let tokens = TokenKeeper::new(&credentials, None, world.now())
            .expect("the configuration takes only credentials with tokens");
        self.tokens.push((credentials, Arc::clone(&tokens)));
        tokens
    }
}
