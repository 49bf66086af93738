//! Chooses the certificate of a connection by the server name that the caller sends.
//!
//! An exact name takes precedence over a wildcard, which matches one label (RFC 9525 6.3). If
//! several certificates have the name, for instance with RSA and ECDSA keys, the caller gets the
//! first whose signatures it supports. A caller that sends no name or an unknown name gets the
//! listener's first certificate, unless `strict_sni` is set. An ACME certificate takes precedence
//! over certificate files for its own name, and is used for unknown names only if there are no
//! files.

use crate::{
    IssuedCertificates, ReadFile, TlsError, address, by_host::CertificatesByHost,
    chain_order::end_of_chain, pem,
};
use config::ListenerTls;
use rustls::{
    SignatureAlgorithm,
    crypto::CryptoProvider,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
    version::TLS12,
};
use std::{
    collections::HashMap,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::SystemTime,
};

/// A listener's certificates from files, indexed by name, and its ACME names. There is at least one
/// of either, unless Kubernetes objects provide certificates.
#[derive(Debug)]
pub(super) struct ServerCertificates {
    certificates: Vec<ServerCertificate>,
    /// For each exact DNS name, the indices in `certificates` of those that have the name, in
    /// order.
    exact: HashMap<String, Vec<usize>>,
    /// Positions of wildcard certificates in `certificates`, by the name after `*.`.
    wildcard: HashMap<String, Vec<usize>>,
    pub(super) acme_names: Vec<Arc<str>>,
    strict_sni: bool,
    /// The certificates issued by ACME. Set when the listener begins to serve.
    pub(super) issued: OnceLock<Arc<IssuedCertificates>>,
    /// The certificates of Kubernetes objects. They rank after the node's own for the exact name,
    /// and before its wildcards.
    by_host: Option<CertificatesByHost>,
}

#[derive(Debug)]
pub(super) struct ServerCertificate {
    file: PathBuf,
    pub(super) key: Arc<CertifiedKey>,
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    not_after: SystemTime,
}

impl ServerCertificate {
    pub(super) fn new(file: &Path, identity: pem::KeyedCertificate) -> Self {
        let pem::LeafCertificate {
            names,
            addresses,
            not_after,
        } = identity.leaf;
        let not_after = end_of_chain(&identity.key.cert).unwrap_or(not_after);
        Self {
            file: file.to_owned(),
            key: Arc::new(identity.key),
            names,
            addresses,
            not_after,
        }
    }

    pub(super) fn carries(&self, name: &str) -> bool {
        self.names.iter().any(|own| {
            own == name
                || own
                    .strip_prefix("*.")
                    .is_some_and(|parent| name.split_once('.').is_some_and(|(_, it)| it == parent))
        })
    }
}

impl ServerCertificates {
    pub(super) fn load(
        tls: &ListenerTls,
        previous: Option<&Self>,
        provider: &CryptoProvider,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, TlsError> {
        if tls.certificates.is_empty() && tls.acme.is_empty() && tls.by_host.is_none() {
            return Err(TlsError::NoCertificates);
        }

        let mut loaded = Self {
            certificates: Vec::new(),
            exact: HashMap::new(),
            wildcard: HashMap::new(),
            acme_names: tls.acme.clone(),
            strict_sni: tls.strict_sni,
            issued: OnceLock::new(),
            by_host: tls.by_host.as_ref().map(|hosts| {
                CertificatesByHost::load(
                    hosts,
                    previous.and_then(|it| it.by_host.as_ref()),
                    provider,
                    read,
                )
            }),
        };

        for files in &tls.certificates {
            let identity = pem::identity(&files.cert, &files.key, provider, read, wall)?;
            loaded.add(&files.cert, identity);
        }

        Ok(loaded)
    }

    fn add(&mut self, file: &Path, identity: pem::KeyedCertificate) {
        let at = self.certificates.len();
        for name in identity.leaf.names.iter().cloned() {
            let positions = match name.strip_prefix("*.") {
                Some(parent) => self.wildcard.entry(parent.to_owned()),
                None => self.exact.entry(name),
            };
            positions.or_default().push(at);
        }

        self.certificates
            .push(ServerCertificate::new(file, identity));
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
        self.exact
            .get(name)
            .into_iter()
            .chain(wildcard)
            .flatten()
            .copied()
    }

    /// Whether the certificate for `sni` is also valid for `host`.
    pub(super) fn covers(&self, sni: &str, host: &str) -> bool {
        let sni = sni.trim_end_matches('.').to_ascii_lowercase();
        if let Some(is_covered) = self
            .for_objects(&sni)
            .and_then(|by_host| by_host.covers(&sni, host))
        {
            return is_covered;
        }

        if self.certificates.is_empty() || self.issued_for(&sni).is_some() {
            return sni == host;
        }

        let shown = self.carrying(&sni).next().unwrap_or(0);
        match address(host) {
            Some(address) => self.certificates[shown].addresses.contains(&address),
            None => self.carrying(host).any(|at| at == shown),
        }
    }

    pub(super) fn files(&self) -> impl Iterator<Item = (&Path, &[String], SystemTime)> {
        let of_objects = self
            .by_host
            .iter()
            .flat_map(|by_host| by_host.by_file.values())
            .map(|certificate| &**certificate);

        self.certificates
            .iter()
            .chain(of_objects)
            .map(|certificate| {
                (
                    certificate.file.as_path(),
                    &certificate.names[..],
                    certificate.not_after,
                )
            })
    }

    fn for_objects(&self, name: &str) -> Option<&CertificatesByHost> {
        let by_host = self.by_host.as_ref()?;
        let is_own =
            self.exact.contains_key(name) || self.acme_names.iter().any(|own| **own == *name);
        (!is_own).then_some(by_host)
    }

    /// Returns the ACME certificate for a name, or `None` if the name is not in `acme` or has no
    /// certificate yet.
    fn issued_for(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let name = self.acme_names.iter().find(|known| ***known == *name)?;
        Some(self.issued.get()?.load().get(name)?.key.clone())
    }

    /// Checks that each certificate's kind of key has a usable TLS 1.2 cipher suite.
    pub(super) fn check_ciphers(&self, provider: &CryptoProvider) -> Result<(), TlsError> {
        let suites = || {
            provider
                .cipher_suites
                .iter()
                .filter(|suite| suite.version() == &TLS12)
        };

        let fits =
            |algorithm| suites().any(|suite| suite.usable_for_signature_algorithm(algorithm));
        if let Some(name) = self.acme_names.first()
            && !fits(SignatureAlgorithm::ECDSA)
        {
            return Err(TlsError::NoCipher {
                certificate: name.to_string(),
                kind: "ECDSA",
            });
        }

        match self
            .certificates
            .iter()
            .find(|certificate| !fits(certificate.key.key.algorithm()))
        {
            Some(ServerCertificate { file, key, .. }) => {
                let kind = if key.key.algorithm() == SignatureAlgorithm::RSA {
                    "RSA"
                } else {
                    "ECDSA"
                };

                Err(TlsError::NoCipher {
                    certificate: file.display().to_string(),
                    kind,
                })
            }
            None => Ok(()),
        }
    }
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has checked the name and put it into lower case.
        let name = hello.server_name().unwrap_or_default();
        if let Some(issued) = self.issued_for(name) {
            return Some(issued);
        }

        if let Some(of_object) = self
            .for_objects(name)
            .and_then(|by_host| by_host.resolve(&hello))
        {
            return of_object;
        }

        if self.strict_sni
            && self.carrying(name).next().is_none()
            && !self.acme_names.iter().any(|own| **own == *name)
        {
            return None;
        }

        if self.certificates.is_empty() {
            let issued = self.issued.get()?.load();
            return self
                .acme_names
                .iter()
                .find_map(|other| Some(issued.get(other)?.key.clone()));
        }

        let first = self.carrying(name).next().unwrap_or(0);
        let checkable = |at: &usize| {
            self.certificates[*at]
                .key
                .key
                .choose_scheme(hello.signature_schemes())
                .is_some()
        };

        let shown = if self.carrying(name).nth(1).is_some() {
            self.carrying(name).find(checkable).unwrap_or(first)
        } else {
            first
        };

        Some(self.certificates[shown].key.clone())
    }
}
