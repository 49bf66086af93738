//! Reads certificates and keys from PEM files.

use crate::{ReadFile, TlsError, instant, ordered_chain};
use encoding_rs::UTF_8;
use rustls::{InconsistentKeys, RootCertStore, crypto::CryptoProvider, sign::CertifiedKey};
use rustls_pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{self, PemObject},
};
use std::{net::IpAddr, path::Path, time::SystemTime};
use x509_parser::{extensions::GeneralName, prelude::*, time::ASN1Time};

/// A certificate chain with its private key, and the details of its leaf certificate.
pub(super) struct KeyedCertificate {
    pub(super) key: CertifiedKey,
    pub(super) leaf: LeafCertificate,
}

#[derive(Debug)]
pub(super) struct LeafCertificate {
    /// The certificate's DNS names in lower case. Wildcards begin with `*.`.
    pub(super) names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) not_after: SystemTime,
}

/// Reads a certificate chain in any order and its private key, and checks that they belong together
/// and are valid at the time `wall`.
pub(super) fn identity(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
    read: ReadFile<'_>,
    wall: SystemTime,
) -> Result<KeyedCertificate, TlsError> {
    identity_at(certificate, key, provider, read, Some(wall))
}

/// Reads a certificate with its key and its expiry, for signatures outside TLS. Checking its dates
/// is left to the verifier.
pub fn certified_key(
    certificate: &Path,
    key: &Path,
    read: ReadFile<'_>,
) -> Result<(CertifiedKey, SystemTime), TlsError> {
    identity_at(certificate, key, &crate::provider(), read, None)
        .map(|identity| (identity.key, identity.leaf.not_after))
}

/// Reads a certificate chain and its key, and checks that they match. The dates are checked only if
/// `wall` is given.
pub(super) fn identity_at(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
    read: ReadFile<'_>,
    wall: Option<SystemTime>,
) -> Result<KeyedCertificate, TlsError> {
    let chain = chain(certificate, read)?;
    let private = private_key(key, read)?;
    let signing = provider
        .key_provider
        .load_private_key(private)
        .map_err(|_| TlsError::Key {
            file: key.to_owned(),
        })?;

    let start = |der: &CertificateDer<'_>| {
        X509Certificate::from_der(der).map_or(0, |(_, it)| it.validity().not_before.timestamp())
    };

    let chain = ordered_chain(
        &chain,
        &*signing,
        wall.unwrap_or_else(|| instant(chain.iter().map(start).max().unwrap_or(0))),
    );
    let leaf = leaf(
        certificate,
        &chain[0],
        wall.unwrap_or_else(|| instant(start(&chain[0]))),
    )?;

    let identity = CertifiedKey::new(chain, signing);
    match identity.keys_match() {
        // The public half of some keys is not known. A wrong one then fails at the first handshake.
        Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {
            Ok(KeyedCertificate {
                key: identity,
                leaf,
            })
        }
        Err(rustls::Error::InconsistentKeys(_)) => Err(TlsError::KeyMismatch {
            key: key.to_owned(),
            certificate: certificate.to_owned(),
        }),
        Err(_) => Err(TlsError::Certificate {
            file: certificate.to_owned(),
        }),
    }
}

/// Reads the CAs that certificates are checked against.
pub(super) fn roots(file: &Path, read: ReadFile<'_>) -> Result<RootCertStore, TlsError> {
    authorities(file, read).map(|(_, roots)| roots)
}

/// Reads a CA file, and returns both its certificates and a root store of them.
pub(super) fn authorities(
    file: &Path,
    read: ReadFile<'_>,
) -> Result<(Vec<CertificateDer<'static>>, RootCertStore), TlsError> {
    let certificates = chain(file, read)?;
    let mut roots = RootCertStore::empty();
    for certificate in &certificates {
        roots
            .add(certificate.clone())
            .map_err(|_| TlsError::Certificate {
                file: file.to_owned(),
            })?;
    }

    Ok((certificates, roots))
}

/// Reads all certificates of a PEM file. A file without any is an error.
fn chain(file: &Path, read: ReadFile<'_>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = content(file, read)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    match chain {
        Ok(chain) if chain.is_empty() => Err(TlsError::NoCertificate {
            file: file.to_owned(),
        }),
        Ok(chain) => Ok(chain),
        Err(_) => Err(TlsError::Pem {
            file: file.to_owned(),
        }),
    }
}

fn private_key(file: &Path, read: ReadFile<'_>) -> Result<PrivateKeyDer<'static>, TlsError> {
    let bytes = content(file, read)?;
    match PrivateKeyDer::from_pem_slice(&bytes) {
        Ok(key) => Ok(key),
        Err(_) if is_encrypted(&bytes) => Err(TlsError::KeyEncrypted {
            file: file.to_owned(),
        }),
        Err(pem::Error::NoItemsFound) => Err(TlsError::NoKey {
            file: file.to_owned(),
        }),
        Err(_) => Err(TlsError::Pem {
            file: file.to_owned(),
        }),
    }
}

/// Whether the file has a key with a passphrase, in one of the two formats of OpenSSL.
fn is_encrypted(bytes: &[u8]) -> bool {
    [
        &b"BEGIN ENCRYPTED PRIVATE KEY"[..],
        b"Proc-Type: 4,ENCRYPTED",
    ]
    .into_iter()
    .any(|mark| bytes.windows(mark.len()).any(|window| window == mark))
}

fn content(file: &Path, read: ReadFile<'_>) -> Result<Vec<u8>, TlsError> {
    let content = read(file).map_err(|error| TlsError::Unreadable {
        file: file.to_owned(),
        error,
    })?;

    // Both begin with an ASN.1 sequence. In a PFX file, its first member is the version 3.
    match content[..] {
        [0x30, 0x82, _, _, 0x02, 0x01, 0x03, ..] | [0x30, 0x80, 0x02, 0x01, 0x03, ..] => {
            Err(TlsError::Pfx {
                file: file.to_owned(),
            })
        }
        [0x30, 0x81..=0x83, ..] | [0x30, _, 0x02, 0x01, ..] => Err(TlsError::Der {
            file: file.to_owned(),
        }),
        _ => Ok(plain_pem(&ascii_text(&content)).into_bytes()),
    }
}

/// Decodes ASCII text, which PowerShell's `>` writes as UTF-16.
pub(super) fn ascii_text(content: &[u8]) -> String {
    UTF_8.decode(content).0.into_owned()
}

/// Puts each `-----BEGIN` at the start of a line, because the PEM parser silently skips a block
/// that begins elsewhere. Such blocks come from concatenating files that have a byte order mark or
/// no final line break.
pub fn plain_pem(text: &str) -> String {
    let lines = text.lines().map(|line| {
        line.replace('\u{feff}', "")
            .trim_start()
            .replace("----------BEGIN ", "-----\n-----BEGIN ")
            + "\n"
    });
    lines.collect()
}

pub(super) fn leaf(
    file: &Path,
    der: &CertificateDer<'_>,
    wall: SystemTime,
) -> Result<LeafCertificate, TlsError> {
    let unclear = || TlsError::Certificate {
        file: file.to_owned(),
    };

    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| unclear())?;
    let validity = certificate.validity();
    let not_after = instant(validity.not_after.timestamp());
    if not_after < wall {
        return Err(TlsError::Expired {
            file: file.to_owned(),
            on: format_time(validity.not_after),
        });
    }

    if instant(validity.not_before.timestamp()) > wall {
        return Err(TlsError::NotYetValid {
            file: file.to_owned(),
            from: format_time(validity.not_before),
        });
    }

    let mut leaf = LeafCertificate {
        names: Vec::new(),
        addresses: Vec::new(),
        not_after,
    };

    let alternative = certificate
        .subject_alternative_name()
        .map_err(|_| unclear())?;
    for name in alternative
        .iter()
        .flat_map(|extension| &extension.value.general_names)
    {
        match name {
            GeneralName::DNSName(name) => leaf
                .names
                .push(name.trim_end_matches('.').to_ascii_lowercase()),
            GeneralName::IPAddress(octets) => leaf.addresses.extend(address(octets)),
            _ => {}
        }
    }

    Ok(leaf)
}

fn address(octets: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(octets)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from))
        .ok()
}

/// Formats a certificate's time as `2026-01-31 12:00:00 UTC`.
pub(super) fn format_time(time: ASN1Time) -> String {
    let time = time.to_datetime();
    let (hour, minute, second) = time.to_hms();
    format!(
        "{:04}-{:02}-{:02} {hour:02}:{minute:02}:{second:02} UTC",
        time.year(),
        u8::from(time.month()),
        time.day()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_were_joined_carelessly_lose_no_certificate() {
        let block = "-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----";
        for (between, expected) in [
            ("\n", 2),
            ("", 2),
            ("\u{feff}", 2),
            ("\n\u{feff}", 2),
            ("\n  ", 2),
            ("\n# ", 1),
        ] {
            let read = |_: &Path| Ok(format!("\u{feff}{block}{between}{block}").into_bytes());
            assert_eq!(
                chain(Path::new("c.pem"), &read)
                    .expect("certificates")
                    .len(),
                expected,
                "{between:?}"
            );
        }
    }
}
