//! Replaces what only a node has, so that a configuration can be prepared on any machine.

use config::{
    AuthMethod, ClientRegistration, EndpointTls, GatewayConfig, ListenerConfig, TokenKeySource,
    TokenPolicy, UpstreamCredentials, source::WithoutExternalValues,
};
use live::listeners::ListenerSettings;
use std::{
    path::Path,
    sync::{Arc, LazyLock},
};

/// Stands for a password file, and is read as an empty one.
pub(super) const NO_PASSWORDS: &str = "";

/// A key set that is never fetched, so that tokens wait for their keys.
const NO_KEYS: &str = "https://keys.invalid/";

/// Listeners with the default settings, which also take a certificate.
const ANY_LISTENERS: &str = r#"
[listen.https]
bind = "127.0.0.1:443"
tls = { cert = "-", key = "-", client_ca = "-", client_auth = "optional" }

[listen.http]
bind = "127.0.0.1:80"
"#;

/// No route can name a listener like this.
const UNNAMED_LISTENER: &str = "(any)";

/// Returns the configuration without the certificates, keys and passwords that services, providers
/// and telemetry read from files.
pub(super) fn without_secret_files(gateway: &GatewayConfig) -> GatewayConfig {
    let mut gateway = gateway.clone();
    gateway.telemetry.otlp = None;

    for service in &mut gateway.services {
        let service = Arc::make_mut(service);
        service.tls = EndpointTls::default();
        match service.credentials.as_deref_mut() {
            Some(UpstreamCredentials::Oauth2(client)) => client.ca = None,
            Some(UpstreamCredentials::AzureWorkloadIdentity(identity)) => identity.ca = None,
            Some(UpstreamCredentials::Exchange(exchange)) => {
                let exchange = Arc::make_mut(exchange);
                exchange.ca = None;
                strip_client(&mut exchange.client);
            }
            _ => {}
        }
    }

    for provider in &mut gateway.providers {
        match &mut Arc::make_mut(provider).method {
            AuthMethod::Token(policy) => strip_policy(policy),
            AuthMethod::Login(login) => {
                let login = Arc::make_mut(login);
                strip_client(&mut login.client);
                strip_policy(&mut login.tokens);
            }
            AuthMethod::Basic { file, .. } => *file = NO_PASSWORDS.into(),
            AuthMethod::External(policy) => Arc::make_mut(policy).ca = None,
            AuthMethod::ApiKey | AuthMethod::Webhook(_) | AuthMethod::Certificate(_) => {}
        }
    }

    gateway
}

fn strip_client(client: &mut ClientRegistration) {
    client.client_assertion = None;
}

fn strip_policy(policy: &mut Arc<TokenPolicy>) {
    use TokenKeySource::{Base64Secret, File, Introspection, PublicKey, Secret, Url};

    let policy = Arc::make_mut(policy);
    policy.ca = None;
    match &mut policy.keys {
        Introspection(asking) => strip_client(&mut Arc::make_mut(asking).client),
        File(_) | PublicKey(_) | Secret(_) | Base64Secret(_) => policy.keys = Url(NO_KEYS.into()),
        _ => {}
    }
}

pub(super) fn without_certificates(listener: Arc<ListenerConfig>) -> Arc<ListenerSettings> {
    Arc::new(ListenerSettings {
        listener,
        tls: None,
        tls_fingerprint: 0,
    })
}

/// Returns a listener of this name with TLS, and one without.
pub(super) fn listeners(name: Option<&str>) -> impl Iterator<Item = Arc<ListenerSettings>> {
    static BOTH: LazyLock<Vec<Arc<ListenerConfig>>> = LazyLock::new(|| {
        let source = WithoutExternalValues(None);
        let loaded = config_reader::load_text(Path::new("listeners"), ANY_LISTENERS, &source);
        loaded.gateway.expect("the text has no errors").listeners
    });

    BOTH.iter().map(move |listener| {
        without_certificates(Arc::new(ListenerConfig {
            name: name.unwrap_or(UNNAMED_LISTENER).into(),
            ..ListenerConfig::clone(listener)
        }))
    })
}
