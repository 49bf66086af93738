//! Decides which valid certificates the cluster refuses.
//!
//! A node that cannot sign is locked out by its name. One that can would sign itself another name,
//! so its region gets a new CA. Of the certificates from earlier CAs, only those stay valid that
//! the other members had at that time.

use aws_lc_rs::digest;
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockOuts {
    pub names: BTreeSet<Arc<str>>,
    /// The last replacement of each region's CA.
    pub regions: BTreeMap<Arc<str>, ReplacedAuthority>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ReplacedAuthority {
    /// Counts the replacements in this region.
    pub number: u64,
    /// CAs that were made up to this time are refused, in seconds since 1970.
    pub until: u64,
    pub successor: CertificateId,
    /// The node because of which the CA was replaced.
    pub locked_out: Arc<str>,
    /// The certificates that stay valid until they are renewed.
    pub members: BTreeSet<CertificateId>,
    /// The same for nodes that get the new CA with their renewal.
    pub signers: BTreeSet<CertificateId>,
}

/// 96 bits of a certificate's SHA-256.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct CertificateId(Arc<str>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuthorityId {
    pub certificate: CertificateId,
    /// The beginning of its validity, in seconds since 1970.
    #[serde(rename = "made")]
    pub created_at: u64,
}

/// A verified certificate of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerCertificate {
    pub node: Arc<str>,
    pub region: Option<Arc<str>>,
    pub id: CertificateId,
    /// All other certificates of its chain except the root. A peer may add some that have not
    /// signed it.
    pub authorities: Vec<AuthorityId>,
}

impl CertificateId {
    pub fn from_der(der: &[u8]) -> Self {
        Self(
            BASE64
                .encode(&digest::digest(&digest::SHA256, der).as_ref()[..12])
                .into(),
        )
    }
}

impl LockOuts {
    pub fn admits(&self, peer: &PeerCertificate) -> bool {
        let is_listed = |replaced: &ReplacedAuthority| {
            replaced.members.contains(&peer.id) || replaced.signers.contains(&peer.id)
        };
        !self.names.contains(&peer.node) && self.replacement_for(peer).is_none_or(is_listed)
    }

    /// Returns the replacement of the CA that has signed a certificate, if there was one.
    pub fn replacement_for(&self, peer: &PeerCertificate) -> Option<&ReplacedAuthority> {
        self.regions
            .get(peer.region.as_ref()?)
            .filter(|replaced| !peer.authorities.iter().all(|it| replaced.allows(it)))
    }

    pub fn may_sign(&self, region: &str, authority: &AuthorityId) -> bool {
        self.regions
            .get(region)
            .is_none_or(|replaced| replaced.allows(authority))
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.names.extend(other.names.iter().cloned());
        for (region, theirs) in &other.regions {
            if let Some(ours) = self.regions.get(region)
                && ours.number == theirs.number
                && ours.locked_out != theirs.locked_out
            {
                // Both sides of a partition have replaced the CA, and the replacement that wins
                // lists the node that the other one has locked out.
                self.names.insert(ours.min(theirs).locked_out.clone());
            }

            if self.regions.get(region) < Some(theirs) {
                self.regions.insert(region.clone(), theirs.clone());
            }
        }
    }
}

impl ReplacedAuthority {
    fn allows(&self, authority: &AuthorityId) -> bool {
        authority.certificate == self.successor || authority.created_at > self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_replaced_ca_only_the_listed_certificates_are_admitted() {
        let id = |name: &str| CertificateId::from_der(name.as_bytes());
        let [old, new, later] =
            [("old", 5), ("new", 5), ("later", 6)].map(|(name, made)| AuthorityId {
                certificate: id(name),
                created_at: made,
            });

        let (members, signers) = ([id("a")].into(), [].into());
        let replaced = ReplacedAuthority {
            number: 1,
            until: 5,
            successor: id("new"),
            locked_out: "x".into(),
            members,
            signers,
        };
        let lock_outs = LockOuts {
            names: ["y".into()].into(),
            regions: [("eu".into(), replaced)].into(),
        };

        for (node, region, authorities, expected) in [
            ("a", "eu", vec![old.clone()], true),
            ("b", "eu", vec![old.clone()], false),
            ("b", "eu", vec![new.clone(), old.clone()], false),
            ("b", "us", vec![old], true),
            ("b", "eu", vec![later], true),
            ("x", "eu", vec![new.clone()], true),
            ("y", "eu", vec![new], false),
        ] {
            let peer = PeerCertificate {
                node: node.into(),
                region: Some(region.into()),
                id: id(node),
                authorities,
            };
            assert_eq!(lock_outs.admits(&peer), expected, "{peer:?}");
        }
    }

    #[test]
    fn replacements_on_both_sides_of_a_partition_lock_both_nodes_out() {
        let id = |name: &str| CertificateId::from_der(name.as_bytes());
        let side = |locked_out: &str, other: &str| {
            let replaced = ReplacedAuthority {
                number: 1,
                until: 5,
                successor: id(&format!("after {locked_out}")),
                locked_out: locked_out.into(),
                members: [id("a")].into(),
                signers: [id(other)].into(),
            };
            LockOuts {
                names: [].into(),
                regions: [("eu".into(), replaced)].into(),
            }
        };

        let (mut left, mut right) = (side("x", "y"), side("y", "x"));
        left.merge(&side("y", "x"));
        right.merge(&side("x", "y"));
        assert_eq!(left, right);

        let admitted = ["a", "x", "y"].map(|node| {
            left.admits(&PeerCertificate {
                node: node.into(),
                region: Some("eu".into()),
                id: id(node),
                authorities: vec![AuthorityId {
                    certificate: id("old"),
                    created_at: 5,
                }],
            })
        });
        assert_eq!(admitted, [true, false, false]);
    }
}
