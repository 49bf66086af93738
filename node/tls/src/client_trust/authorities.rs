//! The certificates of `client_ca`.
//!
//! A chain has to end at one of them. One whose issuer is in the file, too, is only a link to that
//! issuer, so that the issuer's expiry, constraints and revocations apply to it.

use super::list::{Algorithms, is_signed_by};
use crate::{ReadFile, TlsError, instant, pem};
use rustls::{
    crypto::CryptoProvider,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, TrustAnchor};
use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

#[derive(Debug)]
pub(super) struct Authorities {
    pub(super) file: PathBuf,
    pub(super) all: Vec<Authority>,
    /// One for each authority that `is_top`, in the same order.
    pub(super) anchors: Vec<TrustAnchor<'static>>,
    pub(super) algorithms: Algorithms,
    /// Names the CAs to callers, and checks that a caller has the key of its certificate.
    pub(super) rustls: Arc<dyn ClientCertVerifier>,
    /// Whether the file also has a revocation list, which counts only in `client_crl`.
    pub(super) has_list: bool,
}

#[derive(Debug)]
pub(super) struct Authority {
    pub(super) der: CertificateDer<'static>,
    /// The subject, for people.
    pub(super) name: String,
    /// The subject and the public key, in DER.
    pub(super) subject: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) not_after: SystemTime,
    /// Whether chains end at this certificate.
    pub(super) is_top: bool,
}

impl Authorities {
    pub(super) fn load(
        file: &Path,
        provider: &Arc<CryptoProvider>,
        read: ReadFile<'_>,
    ) -> Result<Self, TlsError> {
        let unclear = || TlsError::Certificate {
            file: file.to_owned(),
        };
        let (encoded, roots) = pem::authorities(file, read)?;
        let mut parsed = Vec::with_capacity(encoded.len());
        for der in &encoded {
            parsed.push(X509Certificate::from_der(der).map_err(|_| unclear())?.1);
        }

        let algorithms = provider.signature_verification_algorithms.all;
        let tops = find_tops(&parsed, algorithms);
        let mut all = Vec::with_capacity(parsed.len());
        let mut anchors = Vec::new();
        for (index, certificate) in parsed.iter().enumerate() {
            if tops[index] {
                anchors.push(roots.roots[index].clone());
            }
            all.push(Authority {
                der: encoded[index].clone(),
                name: certificate.subject().to_string(),
                subject: certificate.subject().as_raw().to_vec(),
                key: certificate.public_key().raw.to_vec(),
                not_after: instant(certificate.validity().not_after.timestamp()),
                is_top: tops[index],
            });
        }

        let rustls = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        Ok(Self {
            file: file.to_owned(),
            all,
            anchors,
            algorithms,
            rustls: rustls.build().map_err(|_| unclear())?,
            has_list: read(file).is_ok_and(|content| super::list::has_pem_list(&content)),
        })
    }

    pub(super) fn intermediates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        let below_top = self.all.iter().filter(|authority| !authority.is_top);
        below_top.map(|authority| &authority.der)
    }

    /// Returns the certificate of one of `anchors`.
    pub(super) fn certificate_of(&self, anchor: &TrustAnchor<'_>) -> &CertificateDer<'static> {
        // By address, because a renewed root has the same anchor as the expired one beside it.
        let tops = self.all.iter().filter(|authority| authority.is_top);
        let (top, _) = tops
            .zip(&self.anchors)
            .find(|(_, own)| std::ptr::addr_eq(*own, anchor))
            .expect("webpki returns one of the anchors that it was given");
        &top.der
    }

    pub(super) fn contains(&self, der: &CertificateDer<'_>) -> bool {
        self.all
            .iter()
            .any(|authority| authority.der[..] == der[..])
    }
}

/// Says for each certificate whether chains end at it: it is self-signed, or no chain leads from it
/// to another such certificate of the file.
fn find_tops(certificates: &[X509Certificate<'_>], algorithms: Algorithms) -> Vec<bool> {
    let mut by_subject = HashMap::<&[u8], Vec<usize>>::new();
    for (index, certificate) in certificates.iter().enumerate() {
        let subject = certificate.subject().as_raw();
        by_subject.entry(subject).or_default().push(index);
    }

    let mut issued_by = vec![Vec::new(); certificates.len()];
    let mut tops = Vec::with_capacity(certificates.len());
    for (index, certificate) in certificates.iter().enumerate() {
        let named = by_subject.get(certificate.issuer().as_raw());
        let mut issuers = named.cloned().unwrap_or_default();
        issuers.retain(|issuer| {
            is_signed_by(
                certificate.tbs_certificate.as_ref(),
                &certificate.signature_value.data,
                certificates[*issuer].public_key().raw,
                algorithms,
            )
        });

        tops.push(issuers.is_empty() || issuers.contains(&index));
        for issuer in issuers {
            issued_by[issuer].push(index);
        }
    }

    let mut is_reached = tops.clone();
    let mut to_visit: Vec<usize> = (0..tops.len()).filter(|index| tops[*index]).collect();
    while let Some(issuer) = to_visit.pop() {
        for &issued in &issued_by[issuer] {
            if !is_reached[issued] {
                is_reached[issued] = true;
                to_visit.push(issued);
            }
        }
    }

    // CAs that have only signed each other are below no top.
    for (is_top, is_reached) in tops.iter_mut().zip(is_reached) {
        *is_top |= !is_reached;
    }
    tops
}
