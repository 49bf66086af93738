//! The certificates that a node has obtained through ACME. They change without a reload, so all
//! listeners look them up in a shared store.

use crate::{TlsError, instant, pem, provider};
use arc_swap::ArcSwap;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject as _};
use std::{collections::BTreeMap, path::Path, sync::Arc, time::SystemTime};
use x509_parser::prelude::{FromDer as _, ParsedExtension, X509Certificate};

/// The certificates that were issued by ACME, by DNS name.
pub type IssuedCertificates = ArcSwap<BTreeMap<Arc<str>, Arc<IssuedCertificate>>>;

#[derive(Debug)]
pub struct IssuedCertificate {
    pub(super) key: Arc<CertifiedKey>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    /// The CA's key identifier and the serial number, by which the CA identifies the certificate
    /// (RFC 9773 4.1).
    pub id: Option<(String, String)>,
}

impl IssuedCertificate {
    /// Checks that the first certificate of `chain` is for this name and this key. Its dates are
    /// not checked: a clock that is a little behind must not refuse a new one.
    pub fn new(name: &str, chain: &str, key: Vec<u8>) -> Result<Self, TlsError> {
        let file = Path::new(name);
        let unclear = || TlsError::Certificate {
            file: file.to_owned(),
        };

        let chain = CertificateDer::pem_slice_iter(chain.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| unclear())?;
        let first = chain.first().ok_or_else(|| TlsError::NoCertificate {
            file: file.to_owned(),
        })?;
        let (_, parsed) = X509Certificate::from_der(first).map_err(|_| unclear())?;
        let not_before = instant(parsed.validity().not_before.timestamp());
        let leaf = pem::leaf(file, first, not_before)?;
        if !leaf.names.iter().any(|carried| carried == name) {
            return Err(TlsError::OtherName {
                name: name.to_owned(),
            });
        }

        let id =
            parsed
                .extensions()
                .iter()
                .find_map(|extension| match extension.parsed_extension() {
                    ParsedExtension::AuthorityKeyIdentifier(authority) => Some((
                        URL_SAFE_NO_PAD.encode(authority.key_identifier.as_ref()?.0),
                        URL_SAFE_NO_PAD.encode(parsed.raw_serial()),
                    )),
                    _ => None,
                });

        let key = CertifiedKey::from_der(chain, PrivatePkcs8KeyDer::from(key).into(), &provider())?;
        Ok(Self {
            key: Arc::new(key),
            not_before,
            not_after: leaf.not_after,
            id,
        })
    }
}
