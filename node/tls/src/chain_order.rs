//! Sorts the certificates of a file into the order that TLS requires: the leaf certificate, which
//! matches the private key, comes first, and each certificate is followed by its issuer.
//!
//! Files come in any order; Azure Key Vault writes the root first. No signature is checked here:
//! that is left to the other side.

use crate::instant;
use rustls::sign::SigningKey;
use rustls_pki_types::CertificateDer;
use std::time::SystemTime;
use x509_parser::prelude::{FromDer as _, ParsedExtension, X509Certificate};

/// Orders a chain: the certificate of `key` first, then each one's issuer. Certificates that are no
/// issuer along the way follow in the order of the file, because a caller may need one that is
/// cross-signed. If none belongs to `key`, the first stays first.
pub fn ordered_chain(
    chain: &[CertificateDer<'static>],
    key: &dyn SigningKey,
    wall: SystemTime,
) -> Vec<CertificateDer<'static>> {
    let mut rest: Vec<(&CertificateDer<'static>, Option<X509Certificate<'_>>)> = Vec::new();
    for der in chain {
        if rest.iter().all(|(known, _)| *known != der) {
            rest.push((
                der,
                X509Certificate::from_der(der)
                    .ok()
                    .map(|(_, parsed)| parsed),
            ));
        }
    }

    let public = key.public_key();
    let is_of_key =
        |certificate: &X509Certificate<'_>| public.as_deref() == Some(certificate.public_key().raw);
    let of_key = rest.iter().enumerate().filter_map(|(at, (_, parsed))| {
        Some((at, parsed.as_ref().filter(|parsed| is_of_key(parsed))?))
    });

    // A renewal may keep the key, and leave the old certificate in the file.
    let mut next = of_key
        .min_by_key(|(_, certificate)| (certificate.is_ca(), !is_valid(certificate, wall)))
        .map(|(at, _)| at);
    let mut ordered = Vec::new();
    while let Some(at) = next {
        let (der, issued) = rest.remove(at);
        ordered.push(der.clone());
        let issuers = rest
            .iter()
            .enumerate()
            .filter_map(|(at, (_, parsed))| Some((at, parsed.as_ref()?)));
        let issuers =
            issuers.filter(|(_, by)| issued.as_ref().is_some_and(|issued| has_issued(by, issued)));

        // OpenSSL stops at a self-signed root, although a cross-signed copy may lead to one that it
        // trusts.
        next = issuers
            .min_by_key(|(_, by)| (!is_valid(by, wall), has_issued(by, by)))
            .map(|(at, _)| at);
    }

    ordered.extend(rest.into_iter().map(|(der, _)| der.clone()));
    ordered
}

/// Returns when the first certificate expires that callers need to verify the leaf of an ordered
/// chain.
///
/// Callers have their own copy of a root, so neither a self-signed certificate nor a cross-signed
/// copy of a known root counts.
pub(super) fn end_of_chain(chain: &[CertificateDer<'static>]) -> Option<SystemTime> {
    let mut rest: Vec<_> = chain
        .iter()
        .filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1))
        .collect();

    let is_public_root = |it: &X509Certificate<'_>| {
        webpki_roots::TLS_SERVER_ROOTS
            .iter()
            .any(|root| it.public_key().raw.ends_with(&root.subject_public_key_info))
    };

    let end = |it: &X509Certificate<'_>| instant(it.validity().not_after.timestamp());
    let mut ends = Vec::new();
    let mut next = (!rest.is_empty()).then_some(0);
    while let Some(at) = next {
        let issued = rest.remove(at);
        ends.push(end(&issued));
        let issuers = || {
            rest.iter()
                .enumerate()
                .filter(|(_, by)| has_issued(by, &issued))
        };

        if issuers().any(|(_, by)| has_issued(by, by) || is_public_root(by)) {
            break;
        }
        next = issuers().max_by_key(|(_, by)| end(by)).map(|(at, _)| at);
    }

    ends.into_iter().min()
}

fn is_valid(certificate: &X509Certificate<'_>, wall: SystemTime) -> bool {
    let validity = certificate.validity();
    (instant(validity.not_before.timestamp())..=instant(validity.not_after.timestamp()))
        .contains(&wall)
}

/// Whether `issuer` is the issuer of `issued`. CAs with the same name are told apart by their key
/// ids, where certificates have them.
fn has_issued(issuer: &X509Certificate<'_>, issued: &X509Certificate<'_>) -> bool {
    let own = issuer
        .extensions()
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
            _ => None,
        });

    let named =
        issued
            .extensions()
            .iter()
            .find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(authority) => {
                    authority.key_identifier.as_ref().map(|id| id.0)
                }
                _ => None,
            });

    issuer.subject().as_raw() == issued.issuer().as_raw()
        && own.zip(named).is_none_or(|(own, named)| own == named)
}
