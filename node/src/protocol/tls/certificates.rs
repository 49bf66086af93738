//! Chooses the certificate of a connection by the server name that the caller sends.
//!
//! An exact name comes before a wildcard, which stands for one label (RFC 9525 6.3). If several certificates have the name, for instance with
//! RSA and ECDSA keys, the caller gets the first whose signatures it supports. A caller that sends no name or an unknown one gets the first
//! certificate of the listener.

use super::{ReadFile, TlsError, address, pem};
use config::CertificateFiles;
use rustls::{
    crypto::CryptoProvider,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    collections::HashMap,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

/// At least one certificate, and an index of the names on them.
#[derive(Debug)]
pub(super) struct ServerCertificates {
    certificates: Vec<ServerCertificate>,
    /// Positions in `certificates`, in their order, by name.
    exact: HashMap<String, Vec<usize>>,
    /// The same for wildcards, by the name after `*.`.
    wildcard: HashMap<String, Vec<usize>>,
}

#[derive(Debug)]
struct ServerCertificate {
    file: PathBuf,
    key: Arc<CertifiedKey>,
    addresses: Vec<IpAddr>,
    not_after: SystemTime,
}

impl ServerCertificates {
    pub(super) fn load(
        files: &[CertificateFiles],
        provider: &CryptoProvider,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, TlsError> {
        if files.is_empty() {
            return Err(TlsError::NoCertificates);
        }
        let mut loaded = Self { certificates: Vec::new(), exact: HashMap::new(), wildcard: HashMap::new() };
        for files in files {
            let identity = pem::identity(&files.cert, &files.key, provider, read, wall)?;
            loaded.add(&files.cert, identity);
        }
        Ok(loaded)
    }

    fn add(&mut self, file: &Path, identity: pem::KeyedCertificate) {
        let at = self.certificates.len();
        for name in identity.leaf.names {
            let positions = match name.strip_prefix("*.") {
                Some(parent) => self.wildcard.entry(parent.to_owned()),
                None => self.exact.entry(name),
            };
            positions.or_default().push(at);
        }
        self.certificates.push(ServerCertificate {
            file: file.to_owned(),
            key: Arc::new(identity.key),
            addresses: identity.leaf.addresses,
            not_after: identity.leaf.not_after,
        });
    }

    /// Every name on a certificate. Wildcards begin with `*.`.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        let wildcards = self.wildcard.keys().map(|parent| format!("*.{parent}"));
        self.exact.keys().cloned().chain(wildcards)
    }

    /// The positions of the certificates that carry `name`, which is in lower case.
    fn carrying(&self, name: &str) -> impl Iterator<Item = usize> {
        let parent = name.split_once('.').map(|(_, parent)| parent);
        let wildcard = parent.and_then(|parent| self.wildcard.get(parent));
        self.exact.get(name).into_iter().chain(wildcard).flatten().copied()
    }

    /// Whether the certificate for `sni` is also valid for `host`.
    pub(super) fn covers(&self, sni: &str, host: &str) -> bool {
        let shown = self.carrying(&sni.trim_end_matches('.').to_ascii_lowercase()).next().unwrap_or(0);
        match address(host) {
            Some(address) => self.certificates[shown].addresses.contains(&address),
            None => self.carrying(host).any(|at| at == shown),
        }
    }

    pub(super) fn not_after(&self) -> impl Iterator<Item = (&Path, SystemTime)> {
        self.certificates.iter().map(|certificate| (certificate.file.as_path(), certificate.not_after))
    }
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has checked the name and put it into lower case.
        let name = hello.server_name().unwrap_or_default();
        let first = self.carrying(name).next().unwrap_or(0);
        let checkable = |at: &usize| self.certificates[*at].key.key.choose_scheme(hello.signature_schemes()).is_some();
        let shown = if self.carrying(name).nth(1).is_some() { self.carrying(name).find(checkable).unwrap_or(first) } else { first };
        Some(self.certificates[shown].key.clone())
    }
}
