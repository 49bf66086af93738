//! Conversions between the types of enrolment and the messages between nodes.

use super::{CertificateRequest, EnrolRefusal, EnrolmentGrant, EnrolmentProof};
use ::cluster::{
    peers::{EnrolReply, EnrolRequest, Reason, Refusal, Signer as WireSigner, refusal},
    store::RegionAuthority,
};
use config::Secret;
use std::time::Duration;

impl CertificateRequest {
    /// Converts the request to its wire message. `hops_left` is how often the request may be
    /// forwarded to a member that can sign.
    pub fn to_wire(&self, hops_left: u32) -> EnrolRequest {
        let mut request = EnrolRequest {
            node: self.node.to_string(),
            region: self.region.to_string(),
            signing_request: self.signing_request.clone().into(),
            hops_left,
            ..EnrolRequest::default()
        };
        match &self.proof {
            EnrolmentProof::Token(token) => request.token = token.reveal().reveal().to_string(),
            EnrolmentProof::Renewal { chain, signature } => {
                request.chain = chain.to_string();
                request.signature = signature.clone().into();
            }
        }

        request
    }

    /// Parses a certificate request from its wire message. [`super::EnrolmentServer::enrol`] checks
    /// it.
    pub fn from_wire(request: &EnrolRequest) -> Result<Self, Refusal> {
        let proof = if request.token.is_empty() {
            EnrolmentProof::Renewal {
                chain: request.chain.as_str().into(),
                signature: request.signature.to_vec(),
            }
        } else {
            EnrolmentProof::Token(
                request
                    .token
                    .parse()
                    .map_err(|error| refusal(Reason::Token, error))?,
            )
        };

        Ok(Self {
            node: request.node.as_str().into(),
            region: request.region.as_str().into(),
            signing_request: request.signing_request.to_vec(),
            proof,
        })
    }
}

impl EnrolmentGrant {
    /// Converts the granted node certificate and keyring to their wire message. `peers` are
    /// addresses of members that the new node can connect to.
    pub fn to_wire(&self, cluster: &str, peers: Vec<String>) -> EnrolReply {
        EnrolReply {
            cluster: cluster.to_string(),
            chain: self.chain.to_string(),
            keyring: self.keyring.reveal().to_string(),
            peers,
            signer: self.signer.as_ref().map(|signer| WireSigner {
                chain: signer.chain.to_string(),
                key: signer.key.reveal().to_string(),
                life_seconds: signer.life.as_secs(),
            }),
            refusal: None,
        }
    }

    /// Reads a granted node certificate and keyring from their wire message. `region` is the region
    /// of the request.
    pub fn from_wire(reply: EnrolReply, region: &str) -> Self {
        let signer = reply.signer.map(|signer| RegionAuthority {
            region: region.into(),
            chain: signer.chain.into(),
            key: Secret::new(signer.key),
            life: Duration::from_secs(signer.life_seconds),
        });
        Self {
            chain: reply.chain.into(),
            keyring: Secret::new(reply.keyring),
            signer,
        }
    }
}

impl EnrolRefusal {
    /// Returns the refusal for the node that sent the request.
    pub fn to_wire(&self) -> Refusal {
        let reason = match self {
            Self::Token(_) | Self::OtherRegion { .. } | Self::LockedOut { .. } => Reason::Token,
            Self::NameTaken { .. } => Reason::Name,
            Self::Renewal(_) | Self::NotOwner => Reason::Untrusted,
            Self::NoSigner { .. } | Self::NoKeyring | Self::Authority(_) => Reason::Unable,
        };

        refusal(reason, self)
    }
}
