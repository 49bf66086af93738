//! What operators have to know about a listener's CAs and revocation lists, for `shoal check` and
//! `shoal status`.

use super::{ClientTrust, authorities::Authority, list::RevocationList, lists::RevocationLists};
use std::{path::Path, time::SystemTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Something about the lists that refuses valid callers, or lets revoked ones pass.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListFinding {
    #[error("the CRL in this `client_ca` file is ignored; add the file to `client_crl` as well")]
    InCaFile,
    #[error(
        "no CRL found for CA `{ca}`, so client certificates issued by it are rejected; add its \
         CRL, or remove the CA from `client_ca`"
    )]
    Missing { ca: String },
    #[error(
        "no CRL found for CA `{ca}`, so its intermediate CAs in `client_ca` are not checked for \
         revocation; add the missing CRL"
    )]
    MissingForCas { ca: String },
    #[error(
        "the CRL for CA `{ca}` is not signed by any key in `client_ca`; download the CRL again"
    )]
    WrongSignature { ca: String },
    #[error(
        "the latest CRL for `{ca}` is no longer in the file but is still enforced; restore the \
         CRL, or if the CA is retired, delete the saved `.crl` files in `state_dir` and \
         restart the node"
    )]
    Replaced { ca: String },
}

/// A list that decides about callers now.
pub struct ListInUse {
    /// The CA's name, with the start of its key's id if the list has one.
    pub ca: String,
    pub issued: SystemTime,
    pub number: Option<String>,
}

/// A CA in `client_ca`, and when its last certificate there expires.
pub struct AuthorityExpiry<'a> {
    pub name: &'a str,
    pub not_after: SystemTime,
}

impl ClientTrust {
    pub fn ca_file(&self) -> &Path {
        &self.authorities.file
    }

    /// Returns the file that [`ClientTrust::findings`] are about.
    pub fn list_file(&self) -> &Path {
        match &self.lists {
            Some(lists) => &lists.file,
            None => self.ca_file(),
        }
    }

    pub fn findings(&self) -> Vec<ListFinding> {
        let mut findings = Vec::new();
        let Some(lists) = &self.lists else {
            if self.authorities.has_list {
                findings.push(ListFinding::InCaFile);
            }
            return findings;
        };

        for authority in &self.authorities.all {
            if let Some(finding) = self.missing_list(authority, lists)
                && !findings.contains(&finding)
            {
                findings.push(finding);
            }
        }
        for list in &lists.retained {
            let ca = list.issuer_name.clone();
            findings.push(ListFinding::Replaced { ca });
        }

        findings
    }

    fn missing_list(&self, authority: &Authority, lists: &RevocationLists) -> Option<ListFinding> {
        let newest_of_name = lists
            .in_file
            .iter()
            .find(|list| list.issuer == authority.subject);
        let ca = authority.name.clone();
        if newest_of_name.is_some_and(|list| list.known_signer().is_none()) {
            return Some(ListFinding::WrongSignature { ca });
        }

        let mut in_file = lists.in_file.iter();
        if in_file.any(|list| list.known_signer() == Some(&authority.key[..])) {
            return None;
        }

        let is_ca = parsed(authority).is_some_and(
            |certificate| !matches!(certificate.basic_constraints(), Ok(Some(it)) if !it.value.ca),
        );
        if !is_ca {
            None
        } else if self.has_issued_other_ca(authority) {
            Some(ListFinding::MissingForCas { ca })
        } else {
            Some(ListFinding::Missing { ca })
        }
    }

    fn has_issued_other_ca(&self, issuer: &Authority) -> bool {
        let below_top = self.authorities.all.iter().filter(|other| !other.is_top);
        below_top
            .filter_map(parsed)
            .any(|other| other.issuer().as_raw() == issuer.subject)
    }

    /// Returns the names of the CAs in `client_ca` that a list revokes.
    pub fn revoked_authorities(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for authority in &self.authorities.all {
            if let Some(lists) = &self.lists
                && parsed(authority).is_some_and(|it| lists.name_as_revoked(&it))
            {
                names.push(&*authority.name);
            }
        }
        names
    }

    /// Returns the names of the CAs in `client_ca` whose issuer is not in that file, although there
    /// are lists. No list can then revoke a CA above them.
    pub fn authorities_without_issuer(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for authority in &self.authorities.all {
            if self.lists.is_some()
                && authority.is_top
                && parsed(authority).is_some_and(|it| it.subject() != it.issuer())
            {
                names.push(&*authority.name);
            }
        }
        names
    }

    /// Lists the CAs with their expiry. A certificate that was renewed with the same key is left
    /// out.
    pub fn authority_expiries(&self) -> impl Iterator<Item = AuthorityExpiry<'_>> {
        let all = &self.authorities.all;
        let current = all.iter().filter(|authority| {
            !all.iter()
                .any(|other| other.not_after > authority.not_after && other.key == authority.key)
        });

        current.map(|authority| AuthorityExpiry {
            name: &authority.name,
            not_after: authority.not_after,
        })
    }

    /// Returns the earliest time for which a CA has promised a newer list.
    pub fn next_update(&self) -> Option<SystemTime> {
        let newest = self.lists.as_ref()?.newest();
        newest.iter().filter_map(|list| list.next_update).min()
    }

    /// Lists the newest lists of the file and those that were retained.
    pub fn lists_in_use(&self) -> Vec<ListInUse> {
        let Some(lists) = &self.lists else {
            return Vec::new();
        };

        let retained = lists.retained.iter().map(|list| &**list);
        let in_use = lists.newest().into_iter().chain(retained);
        in_use.map(ListInUse::from_list).collect()
    }
}

impl ListInUse {
    fn from_list(list: &RevocationList) -> Self {
        let ca = match list.key_id.as_deref().and_then(<[u8]>::first_chunk::<4>) {
            Some(id) => format!("{} (key {})", list.issuer_name, hex::encode(id)),
            None => list.issuer_name.clone(),
        };

        Self {
            ca,
            issued: list.age.issued,
            number: list.age.number.as_ref().map(ToString::to_string),
        }
    }
}

fn parsed(authority: &Authority) -> Option<X509Certificate<'_>> {
    Some(X509Certificate::from_der(&authority.der).ok()?.1)
}
