//! Reads the name of a node from its certificate.

use super::PeerAuthError;
use ::cluster::peer_authenticator::PeerIdentity;
use config::{is_dns_label, is_dns_name};
use std::sync::Arc;
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

/// How a node's name is read from its certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CertificateNames {
    /// Certificates of the cluster: `spiffe://CLUSTER/REGION/NODE`, and the same as a DNS name, to
    /// which a region's CA is constrained.
    Cluster { cluster: Arc<str> },
    /// For certificates that the cluster has not issued: the node's name is the last segment of a
    /// SPIFFE id, or else the first DNS name.
    External,
}

impl CertificateNames {
    /// Returns the node that a valid certificate names.
    pub fn identity(&self, certificate: &[u8]) -> Result<PeerIdentity, PeerAuthError> {
        let (_, certificate) =
            X509Certificate::from_der(certificate).map_err(|_| PeerAuthError::Nameless)?;
        let extension = certificate
            .subject_alternative_name()
            .map_err(|_| PeerAuthError::Nameless)?;
        let names = extension
            .map(|extension| extension.value.general_names.as_slice())
            .unwrap_or_default();
        let spiffe = names.iter().find_map(|name| match name {
            GeneralName::URI(uri) => uri.strip_prefix("spiffe://"),
            _ => None,
        });

        let mut dns = names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        });

        match self {
            Self::Cluster { cluster } => {
                let mut parts = spiffe.ok_or(PeerAuthError::Nameless)?.split('/');
                let (Some(theirs), Some(region), Some(node), None) =
                    (parts.next(), parts.next(), parts.next(), parts.next())
                else {
                    return Err(PeerAuthError::Nameless);
                };

                if theirs != &**cluster {
                    return Err(PeerAuthError::OtherCluster {
                        theirs: if is_dns_label(theirs) {
                            theirs.into()
                        } else {
                            "?".into()
                        },
                    });
                }

                let agrees = is_dns_label(region)
                    && is_dns_name(node)
                    && dns.all(|name| name == format!("{node}.{region}.{cluster}"));
                let named = names
                    .iter()
                    .any(|name| matches!(name, GeneralName::DNSName(_)));
                if !agrees || !named {
                    return Err(PeerAuthError::Nameless);
                }

                Ok(PeerIdentity {
                    node: node.into(),
                    region: Some(region.into()),
                })
            }
            Self::External => {
                let node = spiffe
                    .and_then(|id| id.rsplit('/').next())
                    .or_else(|| dns.next());
                let node = node
                    .filter(|node| is_dns_name(node))
                    .ok_or(PeerAuthError::Nameless)?;
                Ok(PeerIdentity {
                    node: node.into(),
                    region: None,
                })
            }
        }
    }
}
