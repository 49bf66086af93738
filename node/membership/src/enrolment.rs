//! Enrolment: how a node gets its certificate, and renews it.
//!
//! A new node creates a key, and sends a signing request for it with a join token to any member. A
//! member that has the authority of the token's region signs the request; the others forward it to
//! such a member. To renew a certificate (`certificate_renewal.rs` decides when), the node creates
//! another key, and signs the request for it with the old one. Members that forward the request
//! therefore cannot replace the key, and do not have to be trusted.
//!
//! Both sides are here without the connection between them: [`EnrolmentServer`] grants
//! certificates, [`EnrolmentClient`] requests them.

mod wire;

use crate::{
    authority::{AuthorityError, CertificateSigner, SigningRequest},
    tls::{
        CertificateNames, JoinAuthenticator, PeerAuthError, peer_certificate, valid_authorities,
        verify_chain,
    },
};
use ::cluster::{
    BoxFuture, World,
    backoff::Backoff,
    join_token::{AuthorityHash, JoinGrant, JoinRole, JoinToken, JoinTokenRefusal},
    keyring::{Keyring, KeyringError},
    store::{Credentials, NodeStore, RegionAuthority},
};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use config::{Secret, is_dns_name};
use rcgen::{KeyPair, SigningKey};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{
    fmt, io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Largest signing request, in bytes. Requests of shoal have about three hundred.
const REQUEST_MAX: usize = 4096;

/// Largest certificate chain, in bytes. Chains of shoal have three certificates.
const CHAIN_MAX: usize = 16 * 1024;

/// What a node sends to get a certificate.
#[derive(Clone, Debug)]
pub struct CertificateRequest {
    pub node: Arc<str>,
    pub region: Arc<str>,
    /// The certificate signing request: PKCS #10, in DER.
    pub signing_request: Vec<u8>,
    pub proof: EnrolmentProof,
}

/// What entitles a node to a certificate.
#[derive(Clone, Debug)]
pub enum EnrolmentProof {
    Token(JoinToken),
    /// The proof for a renewal: the node's current certificate with its chain to the root, in PEM,
    /// and a signature of the signing request by that certificate's key.
    Renewal {
        chain: Arc<str>,
        signature: Vec<u8>,
    },
}

/// What an enrolled node gets: its certificate, the keyring, and possibly its region's CA.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EnrolmentGrant {
    /// The node's certificate and the chain to the root, including the root, in PEM.
    pub chain: Arc<str>,
    /// The cluster's keyring, in the form of [`Keyring::reveal`].
    pub keyring: Secret,
    /// The CA of the node's region, if the node may enrol others.
    pub signer: Option<RegionAuthority>,
}

/// Why a node gets no certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EnrolRefusal {
    Token(JoinTokenRefusal),
    /// The token is for another region than the node's.
    OtherRegion {
        token: Arc<str>,
        node: Arc<str>,
    },
    LockedOut {
        node: Arc<str>,
    },
    /// Another live member has the name.
    NameTaken {
        node: Arc<str>,
    },
    /// The node's current certificate, which it presented to get a renewal, is not valid.
    Renewal(PeerAuthError),
    /// The certificate presented for a renewal is valid, but belongs to another node, or its key
    /// has not signed the request.
    NotOwner,
    /// This member does not have the CA of the node's region, and has to forward the certificate
    /// request to a member that does.
    NoSigner {
        region: Arc<str>,
    },
    /// This member has no keyring, because its cluster uses certificates from elsewhere.
    NoKeyring,
    Authority(AuthorityError),
}

/// Grants certificates. Every member has one, which refuses requests for regions whose CA it does
/// not have.
pub struct EnrolmentServer {
    cluster: Arc<str>,
    store: Arc<NodeStore>,
}

impl EnrolmentServer {
    pub fn new(cluster: Arc<str>, store: Arc<NodeStore>) -> Self {
        Self { cluster, store }
    }

    /// Checks a request, and signs it. `alive` tells whether a member with that name is alive,
    /// which then keeps the name. May read the disk, and therefore belongs into [`World::offload`].
    pub fn enrol(
        &self,
        request: &CertificateRequest,
        alive: impl Fn(&str) -> bool,
        wall: SystemTime,
    ) -> Result<EnrolmentGrant, EnrolRefusal> {
        let CertificateRequest {
            node,
            region,
            signing_request,
            ..
        } = request;
        if signing_request.len() > REQUEST_MAX || !is_dns_name(node) {
            return Err(EnrolRefusal::Authority(AuthorityError::Request));
        }

        let held = || {
            let lock_outs = self
                .store
                .keyring()
                .map(|keyring| keyring.lock_outs().clone())
                .unwrap_or_default();
            valid_authorities(self.store.region_authority(region), &lock_outs).pop()
        };

        let known = held().or_else(|| {
            // An operator may have created it after this node was started. If the store cannot be
            // read, the request is refused below.
            let _ = self.store.reload();
            held()
        });
        let signer = known.ok_or_else(|| EnrolRefusal::NoSigner {
            region: region.clone(),
        })?;

        let keyring = self.store.keyring().ok_or(EnrolRefusal::NoKeyring)?;
        let authority = CertificateSigner::open(&self.cluster, &signer)?;
        let role = match &request.proof {
            EnrolmentProof::Token(token) => {
                let grant = token
                    .verify(&keyring, authority.hash(), wall)
                    .map_err(EnrolRefusal::Token)?;
                if grant.region != *region {
                    return Err(EnrolRefusal::OtherRegion {
                        token: grant.region.clone(),
                        node: region.clone(),
                    });
                }

                if keyring.lock_outs().names.contains(node) {
                    return Err(EnrolRefusal::LockedOut { node: node.clone() });
                }
                if alive(node) {
                    return Err(EnrolRefusal::NameTaken { node: node.clone() });
                }

                grant.role
            }
            EnrolmentProof::Renewal { chain, signature } => {
                self.check_renewal(request, chain, signature, authority.root(), wall)?;
                let names = CertificateNames::Cluster {
                    cluster: self.cluster.clone(),
                };
                let shown = peer_certificate(chain, authority.root(), &names)
                    .map_err(EnrolRefusal::Renewal)?;
                if !keyring.lock_outs().admits(&shown) {
                    return Err(EnrolRefusal::Renewal(PeerAuthError::LockedOut));
                }

                let was_signer = keyring
                    .lock_outs()
                    .replacement_for(&shown)
                    .is_some_and(|replaced| replaced.signers.contains(&shown.id));
                if was_signer {
                    JoinRole::Signer
                } else {
                    JoinRole::Member
                }
            }
        };

        let chain = authority.sign(signing_request, node, wall)?;
        Ok(EnrolmentGrant {
            chain,
            keyring: keyring.reveal(),
            signer: (role == JoinRole::Signer).then_some(signer),
        })
    }

    /// Checks that a renewal request was signed with the key of the node's current certificate, and
    /// that this certificate is valid and names that node.
    fn check_renewal(
        &self,
        request: &CertificateRequest,
        chain: &str,
        signature: &[u8],
        root: &str,
        wall: SystemTime,
    ) -> Result<(), EnrolRefusal> {
        if chain.len() > CHAIN_MAX {
            return Err(EnrolRefusal::NotOwner);
        }

        let names = CertificateNames::Cluster {
            cluster: self.cluster.clone(),
        };
        let (identity, certificate) =
            verify_chain(chain, root, &names, wall).map_err(EnrolRefusal::Renewal)?;
        let (_, parsed) =
            X509Certificate::from_der(&certificate).map_err(|_| EnrolRefusal::NotOwner)?;
        let key = UnparsedPublicKey::new(
            &ECDSA_P256_SHA256_ASN1,
            &parsed.public_key().subject_public_key.data,
        );

        let named =
            identity.node == request.node && identity.region.as_ref() == Some(&request.region);

        match key.verify(&request.signing_request, signature) {
            Ok(()) if named => Ok(()),
            _ => Err(EnrolRefusal::NotOwner),
        }
    }

    /// Creates a join token for a region. The `number` identifies the token.
    pub fn create_join_token(
        &self,
        region: &str,
        role: JoinRole,
        expires: SystemTime,
        number: u64,
    ) -> Result<JoinToken, EnrolRefusal> {
        let keyring = self.store.keyring().ok_or(EnrolRefusal::NoKeyring)?;
        let any = self
            .store
            .region_authority(region)
            .or_else(|| self.store.region_authorities().into_iter().next());
        let signer = any.ok_or_else(|| EnrolRefusal::NoSigner {
            region: region.into(),
        })?;
        let authority = CertificateSigner::open(&self.cluster, &signer)?.hash();

        Ok(JoinToken::issue(
            JoinGrant {
                number,
                authority,
                region: region.into(),
                role,
                expires,
            },
            &keyring,
        ))
    }
}

impl EnrolRefusal {
    /// Whether another member, or another attempt, would refuse as well.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Token(_) | Self::OtherRegion { .. } | Self::LockedOut { .. } | Self::NotOwner => {
                true
            }
            Self::NameTaken { .. }
            | Self::Renewal(_)
            | Self::NoSigner { .. }
            | Self::NoKeyring
            | Self::Authority(_) => false,
        }
    }
}

/// Requests a certificate for a node.
pub struct EnrolmentClient {
    key: KeyPair,
    request: CertificateRequest,
    names: CertificateNames,
    authority: AuthorityHash,
}

/// What a node has after it has enrolled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EnrolledCredentials {
    pub credentials: Credentials,
    pub keyring: Keyring,
    pub signer: Option<RegionAuthority>,
}

/// Why a node has not got a certificate.
#[derive(Debug)]
pub enum EnrolError {
    Authority(AuthorityError),
    /// The member's reply does not match this node's certificate request.
    InvalidGrant(&'static str),
    Keyring(KeyringError),
    UntrustedPeer(PeerAuthError),
    /// A member has refused the enrolment, and other members would refuse as well.
    Refused {
        by: SocketAddr,
        why: Arc<str>,
    },
}

/// The members that a node asks for a certificate.
pub trait EnrolmentHosts: Send + Sync {
    fn seeds(&self) -> BoxFuture<'_, Vec<SocketAddr>>;

    fn request<'a>(
        &'a self,
        seed: SocketAddr,
        request: &'a CertificateRequest,
    ) -> BoxFuture<'a, EnrolmentOutcome>;

    /// Reports that a member has not granted a certificate, and that the node continues to ask.
    fn report_failure(&self, seed: SocketAddr, why: &str);
}

/// The result of asking one cluster member for a node certificate.
#[derive(Debug)]
pub enum EnrolmentOutcome {
    Granted(Box<EnrolmentGrant>),
    /// The member has refused to issue the certificate. `last` is whether other members would
    /// refuse as well: see [`EnrolRefusal::is_final`].
    Refused {
        why: Arc<str>,
        last: bool,
    },
    Failed(io::Error),
}

impl EnrolmentClient {
    /// Requests a certificate with a join token.
    pub fn with_token(
        cluster: &Arc<str>,
        node: &Arc<str>,
        token: JoinToken,
    ) -> Result<Self, EnrolError> {
        Ok(Self::with_signing_request(
            token,
            SigningRequest::create(node)?,
            cluster,
            node,
        ))
    }

    pub fn with_signing_request(
        token: JoinToken,
        SigningRequest { key, der }: SigningRequest,
        cluster: &Arc<str>,
        node: &Arc<str>,
    ) -> Self {
        let authority = token.unverified_grant().authority;

        // The caller has checked that the token is for the node's region.
        let region = token.unverified_grant().region.clone();
        let request = CertificateRequest {
            node: node.clone(),
            region,
            signing_request: der,
            proof: EnrolmentProof::Token(token),
        };

        Self {
            key,
            request,
            names: CertificateNames::Cluster {
                cluster: cluster.clone(),
            },
            authority,
        }
    }

    /// Requests a renewal with the current certificate.
    pub fn for_renewal(
        cluster: &Arc<str>,
        credentials: &Credentials,
        wall: SystemTime,
    ) -> Result<Self, EnrolError> {
        let names = CertificateNames::Cluster {
            cluster: cluster.clone(),
        };
        let (identity, _) = verify_chain(&credentials.chain, &credentials.roots, &names, wall)?;
        let SigningRequest { key, der } = SigningRequest::create(&identity.node)?;
        let old = KeyPair::from_pem(credentials.key.reveal()).map_err(AuthorityError::from)?;
        let signature = old.sign(&der).map_err(AuthorityError::from)?;
        let root = CertificateDer::from_pem_slice(credentials.roots.as_bytes())
            .map_err(|_| EnrolError::InvalidGrant("missing root certificate"))?;

        let region = identity
            .region
            .ok_or(EnrolError::UntrustedPeer(PeerAuthError::Nameless))?;
        let proof = EnrolmentProof::Renewal {
            chain: credentials.chain.clone(),
            signature,
        };
        let request = CertificateRequest {
            node: identity.node,
            region,
            signing_request: der,
            proof,
        };

        Ok(Self {
            key,
            request,
            names,
            authority: AuthorityHash::from_certificate(&root),
        })
    }

    pub fn request(&self) -> &CertificateRequest {
        &self.request
    }

    /// Returns the TLS authenticator with which this node connects to members while it has no
    /// certificate.
    pub fn authenticator(&self, world: &Arc<dyn World>) -> JoinAuthenticator {
        JoinAuthenticator::new(world.clone(), self.names.clone(), self.authority)
    }

    /// Checks that the reply certifies this node's key and name, and leads to the root that the
    /// node knows.
    pub fn accept(
        &self,
        grant: EnrolmentGrant,
        wall: SystemTime,
    ) -> Result<EnrolledCredentials, EnrolError> {
        let last = grant
            .chain
            .rfind("-----BEGIN")
            .map(|at| Arc::<str>::from(&grant.chain[at..]));
        let roots = last.ok_or(EnrolError::InvalidGrant("no certificate found"))?;
        let root = CertificateDer::from_pem_slice(roots.as_bytes())
            .map_err(|_| EnrolError::InvalidGrant("missing root certificate"))?;
        if AuthorityHash::from_certificate(&root) != self.authority {
            return Err(EnrolError::UntrustedPeer(PeerAuthError::OtherAuthority));
        }

        let (identity, certificate) = verify_chain(&grant.chain, &roots, &self.names, wall)?;
        if identity.node != self.request.node
            || identity.region.as_ref() != Some(&self.request.region)
        {
            return Err(EnrolError::InvalidGrant(
                "the certificate was issued for a different node",
            ));
        }

        let (_, parsed) = X509Certificate::from_der(&certificate)
            .map_err(|_| EnrolError::InvalidGrant("cannot parse the certificate"))?;
        use rcgen::PublicKeyData;

        if parsed.public_key().raw != self.key.subject_public_key_info() {
            return Err(EnrolError::InvalidGrant(
                "the certificate does not match this node's key",
            ));
        }

        let keyring = grant
            .keyring
            .reveal()
            .parse()
            .map_err(EnrolError::Keyring)?;

        let credentials = Credentials {
            chain: grant.chain,
            key: Secret::new(self.key.serialize_pem()),
            roots,
        };

        Ok(EnrolledCredentials {
            credentials,
            keyring,
            signer: grant.signer,
        })
    }

    /// Asks one member after the other until one grants a certificate, or all have refused for
    /// good. If some do not respond, the refusals of the others count after `REFUSED_ROUNDS_MAX`
    /// rounds. The addresses are looked up again in every round, because nodes may start in any
    /// order.
    pub async fn run(
        &self,
        world: &dyn World,
        hosts: &dyn EnrolmentHosts,
    ) -> Result<EnrolledCredentials, EnrolError> {
        let (mut pauses, mut refused_rounds) = (Backoff::new(PAUSE_MIN, PAUSE_MAX), 0);
        loop {
            // A member that has missed a rotation of the keys refuses a new token that others
            // accept, so one refusal is not final.
            let (mut refusals, mut may_change) = (Vec::new(), false);
            for seed in hosts.seeds().await {
                match hosts.request(seed, &self.request).await {
                    EnrolmentOutcome::Granted(grant) => {
                        match self.accept(*grant, world.wall_time()) {
                            Ok(enrolled) => return Ok(enrolled),
                            Err(error) => hosts.report_failure(seed, &error.to_string()),
                        }
                    }
                    EnrolmentOutcome::Refused { why, last: true } => {
                        refusals.push((seed, why));
                        continue;
                    }
                    EnrolmentOutcome::Refused { why, last: false } => {
                        hosts.report_failure(seed, &why)
                    }
                    EnrolmentOutcome::Failed(error) => {
                        hosts.report_failure(seed, &error.to_string())
                    }
                }

                may_change = true;
            }

            refused_rounds += u32::from(!refusals.is_empty());
            if !may_change || refused_rounds >= REFUSED_ROUNDS_MAX {
                if let Some((by, why)) = refusals.into_iter().next() {
                    return Err(EnrolError::Refused { by, why });
                }
            } else {
                for (seed, why) in &refusals {
                    hosts.report_failure(*seed, why);
                }
            }

            let pause = pauses.next_delay();

            // A random pause of half to all of it, so that nodes that were started together do not
            // ask together.
            tokio::time::sleep(pause / 2 + pause.mul_f64(to_share(world.random_u64()) / 2.0)).await;
        }
    }
}

/// After this many rounds in which a member has refused a certificate for good, the node gives up,
/// even if others have not responded.
const REFUSED_ROUNDS_MAX: u32 = 3;

const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Maps a random number to a share from 0 to 1.
pub(super) fn to_share(random_bits: u64) -> f64 {
    (random_bits >> 11) as f64 / (1u64 << 53) as f64
}

impl EnrolledCredentials {
    /// Stores the region's CA and the certificate. If that fails, the node uses them until it
    /// restarts.
    pub fn save_certificate(&self, store: &NodeStore) -> Result<(), ::cluster::store::StoreError> {
        // The CA comes first, because after a lock-out only the earlier certificate gets it again.
        self.signer
            .as_ref()
            .map_or(Ok(()), |signer| store.save_region_authority(signer))
            .and(store.keep_credentials(&self.credentials))
    }

    /// Also stores the keyring.
    pub fn save(&self, store: &NodeStore) -> Result<(), ::cluster::store::StoreError> {
        store.hold_keyring(&self.keyring);
        self.save_certificate(store)
    }
}

impl From<AuthorityError> for EnrolRefusal {
    fn from(error: AuthorityError) -> Self {
        Self::Authority(error)
    }
}

impl From<AuthorityError> for EnrolError {
    fn from(error: AuthorityError) -> Self {
        Self::Authority(error)
    }
}

impl From<PeerAuthError> for EnrolError {
    fn from(distrust: PeerAuthError) -> Self {
        Self::UntrustedPeer(distrust)
    }
}

impl fmt::Display for EnrolRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(refusal) => write!(f, "{refusal}"),
            Self::OtherRegion { token, node } => write!(
                f,
                "the join token is for region `{token}`, but the node is in region `{node}`"
            ),
            Self::NameTaken { node } => write!(
                f,
                "node name `{node}` is already in use; node names must be unique"
            ),
            Self::LockedOut { node } => write!(
                f,
                "node name `{node}` is permanently locked out; use a different name"
            ),
            Self::Renewal(distrust) => write!(
                f,
                "renewal rejected: {}",
                distrust.describe("the current certificate")
            ),
            Self::NotOwner => {
                f.write_str("cannot renew a certificate that belongs to a different node")
            }
            Self::NoSigner { region } => write!(
                f,
                "no node is available to sign certificates for region `{region}`"
            ),
            Self::NoKeyring => f.write_str("this cluster does not issue certificates"),
            Self::Authority(error) => write!(f, "{error}"),
        }
    }
}

impl std::error::Error for EnrolRefusal {}

impl fmt::Display for EnrolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authority(error) => write!(f, "{error}"),
            Self::InvalidGrant(why) => write!(f, "invalid enrolment response: {why}"),
            Self::Keyring(error) => write!(f, "invalid enrolment response: {error}"),
            Self::UntrustedPeer(distrust) => write!(f, "{distrust}"),
            Self::Refused { by, why } => write!(f, "{by} rejected the join request: {why}"),
        }
    }
}

impl std::error::Error for EnrolError {}

#[cfg(test)]
mod tests;
