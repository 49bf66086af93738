//! One revocation list (RFC 5280, section 5), and how a file of lists is split.

use super::authorities::Authorities;
use crate::{instant, pem};
use aws_lc_rs::digest::{self, Digest};
use cluster::lock;
use memchr::memmem;
use rustls_pki_types::{
    CertificateRevocationListDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    pem::PemObject as _,
};
use std::{
    collections::{HashMap, HashSet},
    sync::Mutex,
    time::SystemTime,
};
use webpki::{BorrowedCertRevocationList, RawPublicKeyEntity};
use x509_parser::{
    asn1_rs::Any,
    extensions::DistributionPointName,
    num_bigint::BigUint,
    prelude::{
        CertificateRevocationList, FromDer as _, GeneralName, ParsedExtension, X509Certificate,
        X509Extension,
    },
};

const PEM_BEGIN: &[u8] = b"-----BEGIN X509 CRL-----";
const PEM_END: &[u8] = b"-----END X509 CRL-----";

/// For how many keys of one name the result of a signature check is remembered.
const TRIED_KEYS_MAX: usize = 64;

pub(super) type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

#[derive(Debug)]
pub(crate) struct RevocationList {
    /// The CA's name, in DER and for people.
    pub(super) issuer: Vec<u8>,
    pub(super) issuer_name: String,
    /// The identifier of the CA's key, as the list gives it.
    pub(super) key_id: Option<Vec<u8>>,
    pub(super) signer: ListSigner,
    pub(super) scope: ListScope,
    pub(super) age: ListAge,
    pub(super) next_update: Option<SystemTime>,
    pub(super) digest: Digest,
    pub(super) der: Box<[u8]>,
    serials: HashSet<Box<[u8]>>,
}

/// Orders the lists of a CA. The date comes first, because a restored CA may count from 1 again.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ListAge {
    pub(super) issued: SystemTime,
    pub(super) number: Option<BigUint>,
}

#[derive(Debug)]
pub(super) enum ListSigner {
    /// This public key of `client_ca` has signed the list.
    Known(Vec<u8>),
    /// Only callers send the certificate of the CA, so the signature is checked in a handshake.
    Unknown(UncheckedSignature),
}

#[derive(Debug)]
pub(super) struct UncheckedSignature {
    signed: Vec<u8>,
    signature: Vec<u8>,
    algorithms: Algorithms,
    /// Whether each key that was tried has signed the list. A check reads the whole list.
    tried: Mutex<HashMap<Vec<u8>, bool>>,
}

/// For which of its CA's certificates a list is (its issuing distribution point).
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct ListScope {
    is_only_for_callers: bool,
    is_only_for_cas: bool,
    /// If there are any, the list is for the certificates that name one of them.
    urls: Vec<String>,
}

impl RevocationList {
    /// Returns `None` unless `der` is a complete list of version 2.
    pub(super) fn parse(der: &[u8], authorities: &Authorities) -> Option<Self> {
        // webpki refuses delta lists, indirect lists and unknown critical extensions.
        let mut serials = HashSet::new();
        for entry in &BorrowedCertRevocationList::from_der(der).ok()? {
            serials.insert(entry.ok()?.serial_number.into());
        }

        let (_, list) = CertificateRevocationList::from_der(der).ok()?;
        Some(Self {
            issuer: list.issuer().as_raw().to_vec(),
            issuer_name: list.issuer().to_string(),
            key_id: authority_key_id(list.extensions()).map(<[u8]>::to_vec),
            signer: ListSigner::find(&list, authorities),
            scope: ListScope::from_extensions(list.extensions()),
            age: ListAge {
                issued: instant(list.last_update().timestamp()),
                number: list.crl_number().cloned(),
            },
            next_update: list.next_update().map(|at| instant(at.timestamp())),
            digest: digest::digest(&digest::SHA256, der),
            der: der.into(),
            serials,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.serials.is_empty()
    }

    pub(super) fn has_serial_of(&self, certificate: &X509Certificate<'_>) -> bool {
        self.serials.contains(certificate.raw_serial())
    }

    /// Whether the list has the name of this CA, and the signature of its key.
    pub(super) fn is_of(&self, issuer: &X509Certificate<'_>) -> bool {
        if self.issuer != issuer.subject().as_raw() {
            return false;
        }

        let key = issuer.public_key().raw;
        match &self.signer {
            ListSigner::Known(signer) => signer == key,
            ListSigner::Unknown(signature) => signature.is_by(key),
        }
    }

    /// Whether the list claims to be of the CA that has issued a certificate.
    pub(super) fn names_issuer_of(&self, certificate: &X509Certificate<'_>) -> bool {
        let is_other_key = match (&self.key_id, authority_key_id(certificate.extensions())) {
            (Some(own), Some(other)) => own != other,
            _ => false,
        };
        self.issuer == certificate.issuer().as_raw() && !is_other_key
    }

    pub(super) fn known_signer(&self) -> Option<&[u8]> {
        match &self.signer {
            ListSigner::Known(key) => Some(key),
            ListSigner::Unknown(_) => None,
        }
    }

    /// Whether the list has judged a caller, or revokes a certificate and is not known to be forged.
    pub(super) fn has_had_effect(&self) -> bool {
        let ListSigner::Unknown(signature) = &self.signer else {
            return true;
        };

        let tried = lock(&signature.tried);
        tried.values().any(|is_by_key| *is_by_key) || (tried.is_empty() && !self.serials.is_empty())
    }

    /// Whether two lists are of the same CA and key, as far as that is known without a handshake.
    pub(super) fn has_issuer_of(&self, other: &Self) -> bool {
        use ListSigner::{Known, Unknown};

        if self.issuer != other.issuer {
            return false;
        }

        match (&self.signer, &other.signer) {
            (Known(one), Known(other)) => one == other,
            (Unknown(_), Unknown(_)) => self.key_id == other.key_id,
            // The CA was added to `client_ca`, or removed from it.
            (Known(key), Unknown(signature)) | (Unknown(signature), Known(key)) => {
                signature.is_by(key)
            }
        }
    }
}

impl ListSigner {
    fn find(list: &CertificateRevocationList<'_>, authorities: &Authorities) -> Self {
        let signed = list.tbs_cert_list.as_ref();
        let signature = &*list.signature_value.data;

        for authority in &authorities.all {
            if authority.subject == list.issuer().as_raw()
                && is_signed_by(signed, signature, &authority.key, authorities.algorithms)
            {
                return Self::Known(authority.key.clone());
            }
        }

        Self::Unknown(UncheckedSignature {
            signed: signed.to_vec(),
            signature: signature.to_vec(),
            algorithms: authorities.algorithms,
            tried: Mutex::default(),
        })
    }
}

impl UncheckedSignature {
    fn is_by(&self, key: &[u8]) -> bool {
        if let Some(is_by_key) = lock(&self.tried).get(key) {
            return *is_by_key;
        }

        let is_by_key = is_signed_by(&self.signed, &self.signature, key, self.algorithms);
        let mut tried = lock(&self.tried);
        if is_by_key || tried.len() < TRIED_KEYS_MAX {
            tried.insert(key.to_vec(), is_by_key);
        }
        is_by_key
    }
}

impl ListScope {
    fn from_extensions(extensions: &[X509Extension<'_>]) -> Self {
        for extension in extensions {
            if let ParsedExtension::IssuingDistributionPoint(point) = extension.parsed_extension() {
                return Self {
                    is_only_for_callers: point.only_contains_user_certs,
                    is_only_for_cas: point.only_contains_ca_certs,
                    urls: urls_of(point.distribution_point.as_ref()),
                };
            }
        }

        Self::default()
    }

    /// Whether the list would name this certificate if it were revoked.
    pub(super) fn covers(&self, certificate: &X509Certificate<'_>) -> bool {
        let is_for_other_kind = if certificate.is_ca() {
            self.is_only_for_callers
        } else {
            self.is_only_for_cas
        };
        if is_for_other_kind {
            return false;
        }

        let mut named = Vec::new();
        for extension in certificate.extensions() {
            if let ParsedExtension::CRLDistributionPoints(points) = extension.parsed_extension() {
                for point in points.iter() {
                    named.extend(urls_of(point.distribution_point.as_ref()));
                }
            }
        }

        self.urls.is_empty() || named.is_empty() || named.iter().any(|url| self.urls.contains(url))
    }
}

fn urls_of(point: Option<&DistributionPointName<'_>>) -> Vec<String> {
    let mut urls = Vec::new();
    if let Some(DistributionPointName::FullName(names)) = point {
        for name in names {
            if let GeneralName::URI(url) = name {
                urls.push(url.to_string());
            }
        }
    }
    urls
}

fn authority_key_id<'a>(extensions: &[X509Extension<'a>]) -> Option<&'a [u8]> {
    for extension in extensions {
        if let ParsedExtension::AuthorityKeyIdentifier(authority) = extension.parsed_extension() {
            return Some(authority.key_identifier.as_ref()?.0);
        }
    }
    None
}

/// Whether the public key `key`, in DER, has made this signature with any of the algorithms.
pub(super) fn is_signed_by(
    signed: &[u8],
    signature: &[u8],
    key: &[u8],
    algorithms: Algorithms,
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(key);
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else {
        return false;
    };
    algorithms
        .iter()
        .any(|algorithm| key.verify_signature(*algorithm, signed, signature).is_ok())
}

pub(super) fn has_pem_list(content: &[u8]) -> bool {
    memmem::find(content, PEM_BEGIN).is_some()
}

/// Returns the lists of a file in DER. `cat` may have joined lists in PEM, lists in DER and other
/// text in any order. `None` if a list is incomplete.
pub(super) fn split_file(content: &[u8]) -> Option<Vec<Vec<u8>>> {
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = content {
        return split_file(pem::ascii_text(content).as_bytes());
    }

    let mut lists = Vec::new();
    let mut rest = content;
    while !rest.is_empty() {
        let length = if rest.starts_with(PEM_BEGIN) {
            let length = memmem::find(rest, PEM_END)? + PEM_END.len();
            let block = pem::plain_pem(&String::from_utf8_lossy(&rest[..length]));
            let der = CertificateRevocationListDer::from_pem_slice(block.as_bytes()).ok()?;
            lists.push(der.to_vec());
            length
        } else if let [0x30, 0x81..=0x84, ..] = rest {
            // The start of a long ASN.1 sequence, which is not valid in UTF-8 text.
            let (after, _) = Any::from_der(rest).ok()?;
            let length = rest.len() - after.len();
            lists.push(rest[..length].to_vec());
            length
        } else {
            1
        };
        rest = &rest[length..];
    }

    Some(lists)
}
