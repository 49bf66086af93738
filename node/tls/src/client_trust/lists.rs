//! The revocation lists of `client_crl`.
//!
//! An outdated list stays in use: without it, all callers or none would be refused. A list that the
//! file has replaced by an older one keeps revoking, so that a stale copy lets nobody back in.

use super::{
    authorities::Authorities,
    list::{ListScope, RevocationList, split_file},
};
use crate::{ReadFile, TlsError};
use aws_lc_rs::digest::{self, Digest};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};
use x509_parser::prelude::X509Certificate;

#[derive(Debug)]
pub(super) struct RevocationLists {
    pub(super) file: PathBuf,
    content: Digest,
    /// The lists of the file, the newest first.
    pub(super) in_file: Vec<Arc<RevocationList>>,
    /// The lists that the file had earlier, and for which it has no successor.
    pub(super) retained: Vec<Arc<RevocationList>>,
}

/// What the lists say of one certificate.
#[derive(PartialEq, Eq)]
pub(super) enum ListStatus {
    Good,
    Revoked,
    NoList,
}

impl RevocationLists {
    pub(super) fn load(
        file: &Path,
        authorities: &Authorities,
        previous: Option<&Self>,
        read: ReadFile<'_>,
    ) -> Result<Self, TlsError> {
        let file = file.to_owned();
        let content = match read(&file) {
            Ok(content) => content,
            Err(error) => return Err(TlsError::Unreadable { file, error }),
        };

        let Some(mut in_file) = parse_all(&content, authorities) else {
            return Err(TlsError::RevocationList { file });
        };
        if in_file.iter().all(|list| list.known_signer().is_none()) {
            return Err(TlsError::NoListOfRoot { file });
        }
        in_file.sort_by(|one, other| other.age.cmp(&one.age));

        let earlier: Vec<_> = previous.into_iter().flat_map(Self::all).collect();
        Ok(Self {
            file,
            content: digest::digest(&digest::SHA256, &content),
            retained: to_retain(&earlier, &in_file, authorities),
            in_file,
        })
    }

    /// Returns the lists in use, one after the other in DER.
    pub(super) fn to_save(&self) -> Vec<u8> {
        let retained = self.retained.iter().map(|list| &**list);
        let in_use = self.newest().into_iter().chain(retained);
        in_use.map(|list| &*list.der).collect::<Vec<_>>().concat()
    }

    /// Adds those lists of an earlier run that revoke a certificate, and for which the file has no
    /// successor. `None` if they are damaged.
    pub(super) fn with_saved(&self, saved: &[u8], authorities: &Authorities) -> Option<Self> {
        let saved = parse_all(saved, authorities)?;

        let mut retained = self.retained.clone();
        for list in to_retain(&Vec::from_iter(&saved), &self.in_file, authorities) {
            if !list.is_empty() && retained.iter().all(|own| own.der != list.der) {
                retained.push(list);
            }
        }

        Some(Self {
            file: self.file.clone(),
            content: self.content,
            in_file: self.in_file.clone(),
            retained,
        })
    }

    pub(super) fn is_file_unchanged(&self, read: ReadFile<'_>) -> bool {
        read(&self.file).is_ok_and(|content| {
            digest::digest(&digest::SHA256, &content).as_ref() == self.content.as_ref()
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<RevocationList>> {
        self.in_file.iter().chain(&self.retained)
    }

    /// Returns the lists of the file that no newer one in it replaces.
    pub(super) fn newest(&self) -> Vec<&RevocationList> {
        let mut newest: Vec<&RevocationList> = Vec::new();
        for list in &self.in_file {
            let is_replaced = newest
                .iter()
                .any(|newer| newer.has_issuer_of(list) && newer.scope == list.scope);
            if !is_replaced {
                newest.push(list);
            }
        }
        newest
    }

    /// Looks a certificate up in the lists that its issuer has signed.
    pub(super) fn status_of(
        &self,
        certificate: &X509Certificate<'_>,
        issuer: &X509Certificate<'_>,
    ) -> ListStatus {
        let mut retained = self.retained.iter();
        if retained.any(|list| list.has_serial_of(certificate) && list.is_of(issuer)) {
            return ListStatus::Revoked;
        }

        // A CA may split its list into several scopes, each of which has a newest one.
        let mut seen_scopes = Vec::new();
        let mut status = ListStatus::NoList;
        for list in &self.in_file {
            if seen_scopes.contains(&&list.scope) || !list.is_of(issuer) {
                continue;
            }
            seen_scopes.push(&list.scope);

            if list.has_serial_of(certificate) {
                return ListStatus::Revoked;
            }
            if list.scope.covers(certificate) {
                status = ListStatus::Good;
            }
        }

        status
    }

    /// Whether a list under the name of its issuer revokes a certificate of `client_ca`. The key of
    /// that issuer may be unknown, and an unchecked list can do no more than refuse callers.
    pub(super) fn name_as_revoked(&self, certificate: &X509Certificate<'_>) -> bool {
        let revokes = |list: &RevocationList| {
            list.has_serial_of(certificate) && list.names_issuer_of(certificate)
        };

        // Nearly always no list has the serial number, which is quick to find out.
        self.all().any(|list| revokes(list))
            && (self.retained.iter().any(|list| revokes(list))
                || self.newest().into_iter().any(revokes))
    }
}

/// Returns `None` if the file has no list, or one that cannot be used.
fn parse_all(content: &[u8], authorities: &Authorities) -> Option<Vec<Arc<RevocationList>>> {
    let mut lists = Vec::new();
    for der in split_file(content)? {
        lists.push(Arc::new(RevocationList::parse(&der, authorities)?));
    }

    if lists.is_empty() { None } else { Some(lists) }
}

/// Returns those of the `earlier` lists that stay in use beside the lists of the file.
fn to_retain(
    earlier: &[&Arc<RevocationList>],
    in_file: &[Arc<RevocationList>],
    authorities: &Authorities,
) -> Vec<Arc<RevocationList>> {
    let is_root_kept = earlier
        .iter()
        .any(|list| is_of_trusted_ca(list, authorities));

    let mut retained = Vec::new();
    for list in earlier {
        // An intermediate CA that only callers send is trusted for as long as its root is.
        let is_trusted = match list.known_signer() {
            Some(_) => is_of_trusted_ca(list, authorities),
            None => is_root_kept && list.has_had_effect(),
        };
        if lacks_successor(list, in_file, is_trusted) {
            retained.push(Arc::clone(list));
        }
    }

    retained
}

fn is_of_trusted_ca(list: &RevocationList, authorities: &Authorities) -> bool {
    let mut trusted = authorities.all.iter();
    trusted.any(|authority| list.known_signer() == Some(&authority.key[..]))
}

/// Whether a list that has been in use still matters beside those that the file has now.
fn lacks_successor(
    earlier: &RevocationList,
    in_file: &[Arc<RevocationList>],
    is_ca_trusted: bool,
) -> bool {
    // A list for another part of the CA's certificates says nothing about this part.
    let newest = in_file.iter().find(|list| {
        list.has_issuer_of(earlier)
            && (list.scope == earlier.scope || list.scope == ListScope::default())
    });

    match newest {
        Some(newest) => newest.age < earlier.age,
        None => is_ca_trusted,
    }
}
