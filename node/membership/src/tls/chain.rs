//! Reads from chains of certificates what lock-outs and warnings need. It verifies nothing.

use super::{CertificateNames, CertificateValidity, PeerAuthError, certificates};
use ::cluster::{
    keyring::{AuthorityId, CertificateId, LockOuts, PeerCertificate},
    store::RegionAuthority,
};
use rustls_pki_types::CertificateDer;
use std::time::UNIX_EPOCH;

pub(super) fn read(
    chain: &[CertificateDer<'_>],
    roots: &str,
    names: &CertificateNames,
) -> Result<PeerCertificate, PeerAuthError> {
    let (own, others) = chain.split_first().ok_or(PeerAuthError::Nameless)?;
    let identity = names.identity(own)?;
    let roots = certificates(roots).unwrap_or_default();
    let authorities = others
        .iter()
        .filter(|it| !roots.iter().any(|root| root[..] == it[..]))
        .map(|it| id_of(it))
        .collect();

    Ok(PeerCertificate {
        node: identity.node,
        region: identity.region,
        id: CertificateId::from_der(own),
        authorities,
    })
}

/// Reads a node's chain in PEM.
pub fn peer_certificate(
    chain: &str,
    roots: &str,
    names: &CertificateNames,
) -> Result<PeerCertificate, PeerAuthError> {
    read(&certificates(chain).unwrap_or_default(), roots, names)
}

fn id_of(authority: &[u8]) -> AuthorityId {
    let made = CertificateValidity::from_certificate(authority)
        .and_then(|validity| validity.not_before.duration_since(UNIX_EPOCH).ok());
    AuthorityId {
        certificate: CertificateId::from_der(authority),
        created_at: made.unwrap_or_default().as_secs(),
    }
}

pub fn authority_id(authority: &RegionAuthority) -> AuthorityId {
    certificates(&authority.chain).map_or_else(|| id_of(&[]), |chain| id_of(&chain[0]))
}

/// Leaves out the CAs that a lock-out has replaced.
pub fn valid_authorities(
    held: impl IntoIterator<Item = RegionAuthority>,
    lock_outs: &LockOuts,
) -> Vec<RegionAuthority> {
    held.into_iter()
        .filter(|authority| lock_outs.may_sign(&authority.region, &authority_id(authority)))
        .collect()
}

/// Returns the validity of each certificate in this PEM.
pub fn validities(pem: &str) -> Vec<CertificateValidity> {
    certificates(pem)
        .iter()
        .flatten()
        .filter_map(|it| CertificateValidity::from_certificate(it))
        .collect()
}
