//! Decides whether a listener trusts a client certificate.
//!
//! [`ClientTrust::verify`] is the only place that does. Its [`Verdict`] names the rules under which
//! it was given and the time at which it ends. A session ticket and an open connection each carry
//! that verdict, and the chain is verified again when it no longer holds.

mod authorities;
mod connection;
mod findings;
mod list;
mod lists;

pub use connection::{ChainRefusal, ChainStanding, ClientChain, Handshake};
pub use findings::{AuthorityExpiry, ListFinding, ListInUse};

use self::{
    authorities::Authorities,
    lists::{ListStatus, RevocationLists},
};
use crate::{ReadFile, TlsError, instant};
use aws_lc_rs::digest;
use config::{ClientAuth, ListenerTls, unix_time};
use rustls::crypto::CryptoProvider;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::{
    cell::Cell,
    sync::Arc,
    time::{Duration, SystemTime},
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The CAs and revocation lists of a listener that asks for client certificates.
#[derive(Debug)]
pub struct ClientTrust {
    is_required: bool,
    authorities: Arc<Authorities>,
    lists: Option<RevocationLists>,
    rules: RulesDigest,
}

/// A hash of everything that a [`ClientTrust`] decides by. It is equal on nodes with equal files.
type RulesDigest = [u8; digest::SHA256_OUTPUT_LEN];

/// Says that a chain was found valid.
#[derive(Clone, Copy, Debug)]
struct Verdict {
    rules: RulesDigest,
    /// When the first certificate of the chain expires, in seconds since 1970.
    until: u64,
}

impl ClientTrust {
    /// Reads `client_ca` and `client_crl`. Returns `None` if the listener asks for no certificate.
    /// The lists of `previous` stay in use where they are newer.
    pub(super) fn load(
        tls: &ListenerTls,
        previous: Option<&Self>,
        provider: &Arc<CryptoProvider>,
        read: ReadFile<'_>,
    ) -> Result<Option<Self>, TlsError> {
        if tls.client_auth == ClientAuth::None {
            return Ok(None);
        }

        let ca_file = tls.client_ca.as_deref().ok_or(TlsError::NoClientCa)?;
        let authorities = Arc::new(Authorities::load(ca_file, provider, read)?);

        let mut lists = None;
        if let Some(file) = &tls.client_crl {
            let previous = previous.and_then(|trust| trust.lists.as_ref());
            lists = Some(RevocationLists::load(file, &authorities, previous, read)?);
        }

        let is_required = tls.client_auth == ClientAuth::Required;
        Ok(Some(Self::new(is_required, authorities, lists)))
    }

    /// Returns these rules with the lists that the file has now. `None` if it has the same ones, or
    /// cannot be used.
    pub(super) fn with_current_lists(&self, read: ReadFile<'_>) -> Option<Self> {
        let before = self.lists.as_ref()?;
        if before.is_file_unchanged(read) {
            return None;
        }

        let lists = RevocationLists::load(&before.file, &self.authorities, Some(before), read);
        let authorities = self.authorities.clone();
        Some(Self::new(self.is_required, authorities, Some(lists.ok()?)))
    }

    pub fn has_lists(&self) -> bool {
        self.lists.is_some()
    }

    /// Returns what a later run needs to refuse the certificates that are revoked now. `None`
    /// without `client_crl`.
    pub fn lists_to_save(&self) -> Option<Vec<u8>> {
        self.lists.as_ref().map(RevocationLists::to_save)
    }

    /// Returns these rules with the result of [`Self::lists_to_save`] from an earlier run. `None` if
    /// that is damaged.
    pub(super) fn with_saved_lists(&self, saved: &[u8]) -> Option<Self> {
        let lists = self.lists.as_ref()?.with_saved(saved, &self.authorities)?;
        let authorities = self.authorities.clone();
        Some(Self::new(self.is_required, authorities, Some(lists)))
    }

    fn new(
        is_required: bool,
        authorities: Arc<Authorities>,
        lists: Option<RevocationLists>,
    ) -> Self {
        let mut rules = digest::Context::new(&digest::SHA256);
        rules.update(&[u8::from(is_required)]);
        for authority in &authorities.all {
            rules.update(&authority.der);
        }
        for list in lists.iter().flat_map(RevocationLists::all) {
            rules.update(list.digest.as_ref());
        }

        let rules = rules.finish();
        Self {
            is_required,
            authorities,
            lists,
            rules: rules.as_ref().try_into().expect("the length of SHA-256"),
        }
    }

    /// Verifies a caller's certificate at the time `wall`. `others` are the further certificates
    /// that the caller has sent.
    fn verify(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        wall: SystemTime,
    ) -> Result<Verdict, webpki::Error> {
        let in_file = self.authorities.intermediates();
        let all = in_file
            .map(|der| &der[..])
            .chain(others.iter().map(|der| &der[..]));
        let intermediates: Vec<_> = all.map(CertificateDer::from).collect();

        // The search tries one path after the other, and ends with the first that passes.
        let until = Cell::new(0);
        let check_path = |path: &VerifiedPath<'_>| {
            until.set(self.check_path(path, wall)?);
            Ok(())
        };

        EndEntityCert::try_from(own)?.verify_for_usage(
            self.authorities.algorithms,
            &self.authorities.anchors,
            &intermediates,
            UnixTime::since_unix_epoch(unix_time(wall)),
            KeyUsage::client_auth(),
            None,
            Some(&check_path),
        )?;

        Ok(Verdict {
            rules: self.rules,
            until: until.get(),
        })
    }

    /// Checks what webpki leaves out: the certificate at the top of the path, and revocations.
    /// Returns when the first certificate expires, in seconds since 1970.
    fn check_path(&self, path: &VerifiedPath<'_>, wall: SystemTime) -> Result<u64, webpki::Error> {
        let mut encoded = vec![path.end_entity().der()];
        encoded.extend(path.intermediate_certificates().map(webpki::Cert::der));
        let top = self.authorities.certificate_of(path.anchor());
        if encoded[0] != *top {
            encoded.push(CertificateDer::from(&top[..]));
        }

        let mut chain = Vec::with_capacity(encoded.len());
        for der in &encoded {
            let (_, parsed) = X509Certificate::from_der(der).map_err(|_| webpki::Error::BadDer)?;
            chain.push(parsed);
        }

        let mut until = u64::MAX;
        for (position, certificate) in chain.iter().enumerate() {
            until = until.min(check_dates(certificate, wall)?);
            if position > 0 {
                check_may_issue(certificate, &chain[1..position])?;
            }
        }

        if let Some(lists) = &self.lists {
            self.check_revocations(lists, &chain, &encoded)?;
        }

        Ok(until)
    }

    fn check_revocations(
        &self,
        lists: &RevocationLists,
        chain: &[X509Certificate<'_>],
        encoded: &[CertificateDer<'_>],
    ) -> Result<(), webpki::Error> {
        if chain.last().is_some_and(|top| lists.name_as_revoked(top)) {
            return Err(webpki::Error::CertRevoked);
        }

        let mut is_unknown = false;
        for (position, issuer) in chain.iter().enumerate().skip(1) {
            let is_in_file = |position: usize| self.authorities.contains(&encoded[position]);
            let has_list = match lists.status_of(&chain[position - 1], issuer) {
                ListStatus::Revoked => return Err(webpki::Error::CertRevoked),
                ListStatus::Good => is_in_file(position) || may_sign_lists(issuer),
                ListStatus::NoList => false,
            };

            // The operator vouches for a CA in `client_ca`, and is warned of the missing list.
            is_unknown |= !has_list && !is_in_file(position - 1);
        }

        if is_unknown {
            return Err(webpki::Error::UnknownRevocationStatus);
        }
        Ok(())
    }

    fn still_holds(&self, verdict: &Verdict, wall: SystemTime) -> bool {
        verdict.rules == self.rules && unix_time(wall).as_secs() <= verdict.until
    }
}

/// Returns when a certificate that is valid now expires, in seconds since 1970.
fn check_dates(certificate: &X509Certificate<'_>, wall: SystemTime) -> Result<u64, webpki::Error> {
    let validity = certificate.validity();
    let time = whole_seconds(wall);
    let not_before = whole_seconds(instant(validity.not_before.timestamp()));
    let not_after = whole_seconds(instant(validity.not_after.timestamp()));

    if time < not_before {
        Err(webpki::Error::CertNotValidYet { time, not_before })
    } else if time > not_after {
        Err(webpki::Error::CertExpired { time, not_after })
    } else {
        Ok(not_after.as_secs())
    }
}

fn whole_seconds(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(unix_time(time).as_secs()))
}

/// Checks that a certificate may issue others, with the CAs `below` between it and the caller's.
fn check_may_issue(
    issuer: &X509Certificate<'_>,
    below: &[X509Certificate<'_>],
) -> Result<(), webpki::Error> {
    if let Ok(Some(usage)) = issuer.key_usage()
        && !usage.value.key_cert_sign()
    {
        return Err(webpki::Error::EndEntityUsedAsCa);
    }

    // Old roots have no extensions.
    let Ok(Some(constraints)) = issuer.basic_constraints() else {
        return Ok(());
    };
    if !constraints.value.ca {
        return Err(webpki::Error::EndEntityUsedAsCa);
    }

    // A CA's certificate for its own next key does not count (RFC 5280, section 4.2.1.9).
    let depth = below.iter().filter(|ca| ca.subject() != ca.issuer());
    match constraints.value.path_len_constraint {
        Some(max) if depth.count() > max as usize => Err(webpki::Error::PathLenConstraintViolated),
        _ => Ok(()),
    }
}

fn may_sign_lists(issuer: &X509Certificate<'_>) -> bool {
    match issuer.key_usage() {
        Ok(Some(usage)) => usage.value.crl_sign(),
        Ok(None) => true,
        Err(_) => false,
    }
}
