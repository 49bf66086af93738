//! TLS certificates from Kubernetes objects, selected by the host that each object names.
//!
//! An exact host wins, then the longest wildcard, which matches any number of labels, then the
//! entry for all hosts. An expired certificate is still presented, so that the tenant's callers can
//! see why their handshake fails.

use crate::{ReadFile, certificates::ServerCertificate, pem};
use config::{HostCertificates, HostPattern};
use rustls::{crypto::CryptoProvider, server::ClientHello, sign::CertifiedKey};
use std::{collections::HashMap, path::PathBuf, sync::Arc};

#[derive(Debug)]
pub(super) struct CertificatesByHost {
    /// The certificates by host. A wildcard begins with `*`, and the empty string stands for all
    /// hosts.
    hosts: HashMap<String, Vec<Arc<ServerCertificate>>>,
    pub(super) by_file: HashMap<PathBuf, Arc<ServerCertificate>>,
    share_connections: bool,
}

impl CertificatesByHost {
    /// Loads the certificates of Kubernetes objects, reusing those in `previous`. All were checked
    /// when their Secrets were fetched.
    pub(super) fn load(
        wanted: &HostCertificates,
        previous: Option<&Self>,
        provider: &CryptoProvider,
        read: ReadFile<'_>,
    ) -> Self {
        let mut loaded = Self {
            hosts: HashMap::new(),
            by_file: HashMap::new(),
            share_connections: wanted.share_connections,
        };

        for (host, files) in &wanted.hosts {
            let mut certificates = Vec::with_capacity(files.len());
            for files in files {
                let known = loaded
                    .by_file
                    .get(&files.cert)
                    .or_else(|| previous?.by_file.get(&files.cert))
                    .cloned();

                let read_now =
                    || pem::identity_at(&files.cert, &files.key, provider, read, None).ok();
                let Some(certificate) = known
                    .or_else(|| Some(Arc::new(ServerCertificate::new(&files.cert, read_now()?))))
                else {
                    continue;
                };

                loaded
                    .by_file
                    .insert(files.cert.clone(), certificate.clone());
                certificates.push(certificate);
            }

            loaded.hosts.insert(
                if *host == HostPattern::Any {
                    String::new()
                } else {
                    host.to_string()
                },
                certificates,
            );
        }

        loaded
    }

    /// Returns the best matching host pattern for `name`, which is in lower case, and its
    /// certificates.
    fn entry(&self, name: &str) -> Option<(&String, &Vec<Arc<ServerCertificate>>)> {
        let mut wildcards = name
            .match_indices('.')
            .map(|(at, _)| format!("*{}", &name[at..]));
        let by_wildcard = || wildcards.find_map(|pattern| self.hosts.get_key_value(&pattern));
        self.hosts
            .get_key_value(name)
            .or_else(by_wildcard)
            .or_else(|| self.hosts.get_key_value(""))
    }

    /// Chooses the certificate for a TLS handshake. The outer option is `None` if no Kubernetes
    /// object names the host.
    pub(super) fn resolve(&self, hello: &ClientHello<'_>) -> Option<Option<Arc<CertifiedKey>>> {
        let name = hello.server_name().unwrap_or_default();
        let (_, certificates) = self.entry(name)?;
        let rank = |it: &&Arc<ServerCertificate>| {
            (
                it.key
                    .key
                    .choose_scheme(hello.signature_schemes())
                    .is_none(),
                !it.carries(name),
            )
        };

        Some(
            certificates
                .iter()
                .min_by_key(rank)
                .map(|certificate| certificate.key.clone()),
        )
    }

    /// Whether a request for `host` may use a TLS connection that was opened for the server name
    /// `sni`. `None` if no Kubernetes object names `sni`.
    pub(super) fn covers(&self, sni: &str, host: &str) -> Option<bool> {
        let (own, _) = self.entry(sni)?;
        Some(self.share_connections || self.entry(host).is_none_or(|(other, _)| other == own))
    }
}
