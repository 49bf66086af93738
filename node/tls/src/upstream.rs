//! TLS towards endpoints: which certificates are accepted, and the client certificate that is sent.

use crate::{
    H1, H2, ReadFile, TlsError, listed_verifier::ListedCertificateVerifier,
    other_check::OtherCheck, pem, provider,
};
use config::{EndpointProtocol, EndpointTls};
use rustls::{
    ClientConfig, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};
use rustls_pki_types::ServerName;
use std::{
    sync::{Arc, OnceLock},
    time::SystemTime,
};

/// The TLS settings for the endpoints of a service.
#[derive(Debug)]
pub struct UpstreamTls {
    pub(super) config: Arc<ClientConfig>,
    /// A copy of `config` that offers only HTTP/1.1.
    pub(super) h1: Arc<ClientConfig>,
    pub(super) server_name: Option<ServerName<'static>>,
}

impl UpstreamTls {
    /// Reads every file that `tls` names. `protocol` decides what ALPN offers.
    pub fn load(
        tls: &EndpointTls,
        protocol: EndpointProtocol,
        roots: &SystemRoots,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, TlsError> {
        let provider = provider();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13, &TLS12])?;
        let no_certificate = |_| TlsError::NoCertificate {
            file: tls.ca.clone().unwrap_or_default(),
        };

        let usual: Arc<dyn ServerCertVerifier> = match &tls.ca {
            Some(file) => {
                let (certificates, authorities) = pem::authorities(file, read)?;
                Arc::new(
                    ListedCertificateVerifier::new(certificates, authorities, provider.clone())
                        .map_err(no_certificate)?,
                )
            }
            None => WebPkiServerVerifier::builder_with_provider(roots.get(), provider.clone())
                .build()
                .map_err(no_certificate)?,
        };

        let builder =
            builder
                .dangerous()
                .with_custom_certificate_verifier(match tls.check.clone() {
                    Some(check) => Arc::new(OtherCheck { check, usual }),
                    None => usual,
                });

        let mut config = match &tls.identity {
            Some(files) => {
                let identity = pem::identity(&files.cert, &files.key, &provider, read, wall)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key)))
            }
            None => builder.with_no_client_auth(),
        };

        let offered: &[&[u8]] = match protocol {
            EndpointProtocol::Auto => &[H2, H1],
            EndpointProtocol::H1 => &[H1],
            EndpointProtocol::H2 => &[H2],
            EndpointProtocol::Tcp => &[],
        };

        config.alpn_protocols = offered.iter().map(|name| name.to_vec()).collect();
        let mut h1 = config.clone();
        if protocol == EndpointProtocol::Auto {
            h1.alpn_protocols = vec![H1.to_vec()];
        }

        let server_name = tls.server_name.as_deref().map(server_name).transpose()?;
        Ok(Self {
            config: Arc::new(config),
            h1: Arc::new(h1),
            server_name,
        })
    }

    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }

    /// Returns the TLS settings for WebSockets. They offer only HTTP/1.1, because many endpoints do
    /// not support WebSockets over HTTP/2.
    pub fn config_for_upgrade(&self) -> Arc<ClientConfig> {
        self.h1.clone()
    }

    /// Returns the settings for one connection of a tunnel, which offer only `alpn`.
    pub fn for_tunnel(&self, alpn: Option<&str>) -> Self {
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = Vec::from_iter(alpn.map(Vec::from));

        Self {
            config: Arc::new(config),
            h1: self.h1.clone(),
            server_name: self.server_name.clone(),
        }
    }

    /// The server name that is sent to an endpoint at `host`, and that its certificate must have:
    /// the configured one, or the host itself.
    pub fn server_name(&self, host: &str) -> Result<ServerName<'static>, TlsError> {
        match &self.server_name {
            Some(name) => Ok(name.clone()),
            None => server_name(host),
        }
    }
}

fn server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    let bare = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'))
        .unwrap_or(name);

    // Certificates have names without the final dot of a fully qualified name.
    let bare = bare.strip_suffix('.').unwrap_or(bare);
    ServerName::try_from(bare.to_owned()).map_err(|_| TlsError::ServerName {
        name: name.to_owned(),
    })
}

/// The CAs that the operating system trusts. They are read once, when an endpoint first needs them.
/// If the system has none, as in a small container, Mozilla's list is used.
#[derive(Debug, Default)]
pub struct SystemRoots(OnceLock<Arc<RootCertStore>>);

impl SystemRoots {
    fn get(&self) -> Arc<RootCertStore> {
        self.0.get_or_init(|| Arc::new(Self::read())).clone()
    }

    fn read() -> RootCertStore {
        let mut roots = RootCertStore::empty();

        // Files that cannot be read are skipped.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        }
        roots
    }
}
