//! An authentication provider of the active configuration, with the state that it needs to verify
//! credentials.

use super::{
    SharedState,
    files_read::{FileLog, FilesRead},
};
use crate::{auth::LiveAuthMethod, start_error::StartError};
use config::{AuthMethod, AuthProvider, GatewayConfig};
use http::HeaderValue;
use std::{sync::Arc, time::SystemTime};
use telemetry::metrics::ProviderMetrics;
use tls::ReadFile;

/// A way to authenticate callers.
pub struct LiveProvider {
    /// The position among the authentication providers of the configuration snapshot.
    pub index: u32,
    pub provider: Arc<AuthProvider>,
    /// Whether a tenant has defined the authentication provider in a Kubernetes object. It then
    /// affects only the routes that name it: other routes do not remove its credentials from
    /// requests.
    pub is_of_object: bool,
    pub method: LiveAuthMethod,
    /// The value of `WWW-Authenticate` for callers that are not authenticated.
    pub challenge: HeaderValue,
    pub metrics: ProviderMetrics,
    files: FilesRead,
}

impl LiveProvider {
    /// Whether this prepared provider can be reused: it was built from the same configuration, and
    /// its files are unchanged. Blocks on files.
    pub(super) fn is_current(&self, provider: &Arc<AuthProvider>, read: ReadFile<'_>) -> bool {
        Arc::ptr_eq(&self.provider, provider) && self.files.are_unchanged(read)
    }

    pub(super) fn prepare(
        index: u32,
        provider: &Arc<AuthProvider>,
        gateway: &GatewayConfig,
        shared: &SharedState<'_>,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, StartError> {
        let before = shared.previous.and_then(|before| {
            before
                .providers
                .iter()
                .find(|live| live.provider.name == provider.name)
        });

        let files = FileLog::new(read);
        let state_dir = gateway.node.state_dir.as_deref();
        let method = LiveAuthMethod::prepare(
            provider,
            before.map(|before| &**before),
            shared,
            state_dir,
            &|path| files.read(path),
            wall,
        )
        .map_err(|error| StartError::Auth {
            part: format!("[auth.{}]", provider.name),
            why: error.to_string(),
        })?;

        let challenge = match &provider.header {
            _ if matches!(provider.method, AuthMethod::Basic { .. }) => {
                let realm = if let AuthMethod::Basic {
                    realm: Some(realm), ..
                } = &provider.method
                {
                    realm
                } else {
                    "shoal"
                };

                config::header_text(format!("Basic realm=\"{realm}\", charset=\"UTF-8\""))
                    .expect("the realm was checked")
            }
            _ if matches!(provider.method, AuthMethod::Certificate(_)) => {
                HeaderValue::from_static("Certificate realm=\"shoal\"")
            }
            _ if provider.login().is_some() => {
                let path = provider.login().map_or("", |login| &login.path);
                config::header_text(format!("Login realm=\"shoal\", start=\"{path}/start\""))
                    .expect("the path was checked")
            }
            name if provider.is_webhook() => {
                HeaderValue::try_from(format!("Webhook realm=\"shoal\", header=\"{name}\""))
                    .expect("a name is a value")
            }
            name if *name == http::header::AUTHORIZATION => {
                HeaderValue::from_static("Bearer realm=\"shoal\"")
            }
            // No scheme is registered for API keys in a header of their own. This one names the
            // header.
            name => HeaderValue::try_from(format!("ApiKey realm=\"shoal\", header=\"{name}\""))
                .expect("a name is a value"),
        };

        Ok(Self {
            index,
            provider: provider.clone(),
            is_of_object: gateway.is_of_object(provider.name.as_str()),
            method,
            challenge,
            metrics: ProviderMetrics::new(shared.metrics, provider.name.as_str()),
            files: files.finish(),
        })
    }
}
