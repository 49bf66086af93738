//! The certificate by which this node proves its name to peers, and where that comes from.

use crate::{join_method::JoinMethod, tls::TlsAuthenticator};
use cluster::{
    BoxFuture, BoxStream,
    join_token::JoinToken,
    keyring::Keyring,
    lock,
    peer_authenticator::{InsecureAuthenticator, PeerAuthenticator, PeerIdentity},
};
use config::NodeConfig;
use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};
use tokio::sync::Notify;

pub(super) struct Identity {
    source: Mutex<CertificateSource>,
    authenticator: Arc<DeferredAuthenticator>,
    /// A token for joining the cluster that was not needed, because the node already had a
    /// certificate.
    spare_token: Mutex<Option<JoinToken>>,
    renewals: AtomicU64,
    /// Notified when a link fails because the two nodes have different secrets.
    pub(super) keyring_mismatch: Notify,
}

/// Where this node's certificate for peers comes from.
pub(super) enum CertificateSource {
    /// No certificate is needed: `--insecure-dev`.
    None,
    Token(JoinToken),
    /// A certificate signed by a CA of the cluster, and renewed by this node.
    Cluster(Arc<TlsAuthenticator>),
    /// Certificate files that an operator provides and renews.
    External(Arc<TlsAuthenticator>),
}

/// Authenticates peers once this node has a certificate, and refuses them before.
#[derive(Default)]
struct DeferredAuthenticator(OnceLock<Arc<dyn PeerAuthenticator>>);

impl Identity {
    /// Also returns the keyring, unless the node gets that only when it joins.
    pub(super) fn new(
        method: JoinMethod,
        node: &NodeConfig,
        unused_token: Option<JoinToken>,
    ) -> (Self, Option<Keyring>) {
        let authenticator = Arc::new(DeferredAuthenticator::default());
        let (source, keyring) = match method {
            JoinMethod::Insecure { keyring } => {
                let (name, region) = (node.name.clone(), node.region.clone());
                authenticator.set(Arc::new(InsecureAuthenticator::new(name, Some(region))));
                (CertificateSource::None, Some(keyring))
            }
            JoinMethod::Certificate {
                tls, keyring, own, ..
            } => {
                let tls = Arc::new(tls);
                authenticator.set(tls.clone());
                let source = if own {
                    CertificateSource::Cluster(tls)
                } else {
                    CertificateSource::External(tls)
                };
                (source, Some(keyring))
            }
            JoinMethod::Token(token) => (CertificateSource::Token(token), None),
        };

        let spare_token = match source {
            CertificateSource::Cluster(_) => unused_token,
            _ => None,
        };
        let identity = Self {
            source: Mutex::new(source),
            authenticator,
            spare_token: Mutex::new(spare_token),
            renewals: AtomicU64::new(0),
            keyring_mismatch: Notify::new(),
        };
        (identity, keyring)
    }

    pub(super) fn authenticator(&self) -> Arc<dyn PeerAuthenticator> {
        self.authenticator.clone()
    }

    pub(super) fn source(&self) -> MutexGuard<'_, CertificateSource> {
        lock(&self.source)
    }

    pub(super) fn tls(&self) -> Option<Arc<TlsAuthenticator>> {
        match &*self.source() {
            CertificateSource::None | CertificateSource::Token(_) => None,
            CertificateSource::Cluster(tls) | CertificateSource::External(tls) => Some(tls.clone()),
        }
    }

    /// Takes the certificate that the node has got for its join token.
    pub(super) fn set_certificate(&self, tls: Arc<TlsAuthenticator>) {
        self.authenticator.set(tls.clone());
        *self.source() = CertificateSource::Cluster(tls);
    }

    pub(super) fn spare_token(&self) -> MutexGuard<'_, Option<JoinToken>> {
        lock(&self.spare_token)
    }

    pub(super) fn count_renewal(&self) {
        self.renewals.fetch_add(1, Relaxed);
    }

    pub(super) fn renewals(&self) -> u64 {
        self.renewals.load(Relaxed)
    }
}

impl DeferredAuthenticator {
    /// Sets the authenticator, which can replace its own certificate later. Only the first call has
    /// an effect.
    fn set(&self, authenticator: Arc<dyn PeerAuthenticator>) {
        let _ = self.0.set(authenticator);
    }
}

impl PeerAuthenticator for DeferredAuthenticator {
    fn accept(
        &self,
        stream: BoxStream,
    ) -> BoxFuture<'_, io::Result<(BoxStream, Option<PeerIdentity>)>> {
        match self.0.get() {
            Some(authenticator) => authenticator.accept(stream),
            None => Box::pin(async { Err(not_enrolled_yet()) }),
        }
    }

    fn connect(&self, stream: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, PeerIdentity)>> {
        match self.0.get() {
            Some(authenticator) => authenticator.connect(stream),
            None => Box::pin(async { Err(not_enrolled_yet()) }),
        }
    }
}

/// Returns the error for a peer connection while this node has no certificate yet. It does not
/// count as a failed authentication, because the certificate is expected soon.
fn not_enrolled_yet() -> io::Error {
    io::Error::new(
        io::ErrorKind::NotConnected,
        "this node has no certificate yet",
    )
}
