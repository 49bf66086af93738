//! Certificate authorities of a cluster: one root, whose key is kept offline, and below it one for
//! each region, which signs the certificates of nodes.
//!
//! A node's certificate has two names: `spiffe://CLUSTER/REGION/NODE` and `NODE.REGION.CLUSTER`.
//! The root constrains each region's authority to the second kind of name in its own region, so
//! that the key of one region cannot sign for nodes of another. `tls` accepts the first name only
//! if the second agrees.

use ::cluster::{
    join_token::AuthorityHash,
    store::{Credentials, RegionAuthority},
};
use config::{Secret, unix_seconds};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, SanType,
};
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer, pem::PemObject};
use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};
use time::OffsetDateTime;
use tls::generate_key;
use x509_parser::prelude::{FromDer, X509Certificate};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// How long the root CA is valid. The root signs only the CAs of regions. Replacing it means a new
/// cluster.
const ROOT_LIFE: Duration = Duration::from_secs(20 * 365 * DAY.as_secs());
const REGION_LIFE: Duration = Duration::from_secs(10 * 365 * DAY.as_secs());

/// How long a node's certificate is valid, unless `shoal cluster init` is given another duration.
pub const NODE_LIFE: Duration = Duration::from_secs(30 * DAY.as_secs());

/// The allowance for clock skew: a certificate is backdated by this time, or by a tenth of its
/// lifetime if that is less.
const CLOCKS_DIFFER: Duration = Duration::from_secs(5 * 60);

/// The root CA of a cluster, with its key.
pub struct RootAuthority {
    pem: Arc<str>,
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

/// The CA of a region, which signs certificates of nodes.
pub struct CertificateSigner {
    cluster: Arc<str>,
    region: Arc<str>,
    /// The certificates of the region's CA and of the root, in PEM.
    chain: Arc<str>,
    root: Arc<str>,
    hash: AuthorityHash,
    not_before: SystemTime,
    not_after: SystemTime,
    issuer: Issuer<'static, KeyPair>,
    life: Duration,
}

/// A new key, and the request to certify it.
pub struct SigningRequest {
    pub key: KeyPair,
    /// The signing request as PKCS #10, in DER. Only its key is used: the signer sets the names.
    pub der: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuthorityError {
    /// The named certificate or key cannot be parsed.
    Unreadable(&'static str),
    KeyMismatch,
    /// The certificate of the CA itself has expired.
    Expired,
    /// The certificate of the CA is not valid yet, so this node's clock is behind.
    NotYetValid,
    /// The request cannot be parsed, or is not signed by its own key.
    Request,
    /// An error of rcgen.
    Failed(Arc<str>),
}

impl RootAuthority {
    pub fn create(cluster: &str, wall: SystemTime) -> Result<Self, AuthorityError> {
        Self::from_key(generate_key()?, cluster, wall)
    }

    pub fn from_key(key: KeyPair, cluster: &str, wall: SystemTime) -> Result<Self, AuthorityError> {
        let mut params = params(&format!("{cluster} root"), wall, ROOT_LIFE);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let certificate = params.self_signed(&key)?;
        Ok(Self {
            pem: certificate.pem().into(),
            certificate: certificate.der().clone(),
            key,
        })
    }

    /// Reads the cluster's root CA from its certificate and private key in PEM.
    pub fn read(pem: &str, key: &str) -> Result<Self, AuthorityError> {
        let certificate =
            first(pem).ok_or(AuthorityError::Unreadable("the root CA certificate"))?;
        let key =
            KeyPair::from_pem(key).map_err(|_| AuthorityError::Unreadable("the root CA key"))?;
        if !belongs(&key, &certificate) {
            return Err(AuthorityError::KeyMismatch);
        }

        Ok(Self {
            pem: pem.into(),
            certificate,
            key,
        })
    }

    pub fn pem(&self) -> &Arc<str> {
        &self.pem
    }

    pub fn reveal_key(&self) -> Secret {
        Secret::new(self.key.serialize_pem())
    }

    pub fn hash(&self) -> AuthorityHash {
        AuthorityHash::from_certificate(&self.certificate)
    }

    /// Creates the CA of a region, whose certificates are valid for `life`.
    pub fn create_region_authority(
        &self,
        cluster: &str,
        region: &str,
        life: Duration,
        wall: SystemTime,
    ) -> Result<RegionAuthority, AuthorityError> {
        self.authority_of(generate_key()?, cluster, region, life, wall)
    }

    pub fn authority_of(
        &self,
        key: KeyPair,
        cluster: &str,
        region: &str,
        life: Duration,
        wall: SystemTime,
    ) -> Result<RegionAuthority, AuthorityError> {
        let issuer = Issuer::from_ca_cert_der(&self.certificate, &self.key)?;
        let mut params = params(&format!("{cluster} {region}"), wall, REGION_LIFE);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.use_authority_key_identifier_extension = true;

        let own = GeneralSubtree::DnsName(format!("{region}.{cluster}"));
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![own],
            excluded_subtrees: Vec::new(),
        });

        let certificate = params.signed_by(&key, &issuer)?;
        let chain = format!("{}{}", certificate.pem(), self.pem);
        Ok(RegionAuthority {
            region: region.into(),
            chain: chain.into(),
            key: Secret::new(key.serialize_pem()),
            life,
        })
    }
}

impl CertificateSigner {
    pub fn open(cluster: &str, signer: &RegionAuthority) -> Result<Self, AuthorityError> {
        let unreadable = AuthorityError::Unreadable("the region's CA certificate chain");
        let chain: Vec<CertificateDer<'_>> =
            CertificateDer::pem_slice_iter(signer.chain.as_bytes())
                .collect::<Result<_, _>>()
                .map_err(|_| unreadable.clone())?;
        let [own, root] = &chain[..] else {
            return Err(unreadable);
        };

        let key = KeyPair::from_pem(signer.key.reveal())
            .map_err(|_| AuthorityError::Unreadable("the region's CA key"))?;
        if !belongs(&key, own) {
            return Err(AuthorityError::KeyMismatch);
        }

        let (_, parsed) = X509Certificate::from_der(own).map_err(|_| unreadable.clone())?;
        let not_before = crate::tls::from_unix_seconds(parsed.validity().not_before.timestamp());
        let not_after = crate::tls::from_unix_seconds(parsed.validity().not_after.timestamp());
        let root_pem = signer
            .chain
            .rfind("-----BEGIN")
            .map(|at| Arc::from(&signer.chain[at..]))
            .ok_or(unreadable)?;

        Ok(Self {
            cluster: cluster.into(),
            region: signer.region.clone(),
            hash: AuthorityHash::from_certificate(root),
            chain: signer.chain.clone(),
            root: root_pem,
            not_before,
            not_after,
            issuer: Issuer::from_ca_cert_der(own, key)?,
            life: signer.life,
        })
    }

    /// Hash of the root's certificate, which join tokens contain.
    pub fn hash(&self) -> AuthorityHash {
        self.hash
    }

    /// Returns the name of the cluster that this region's CA was made for, from its certificate's
    /// common name `CLUSTER REGION`. `None` if that name has another form.
    pub fn names_cluster(&self) -> Option<String> {
        let certificate = first(&self.chain)?;
        let (_, parsed) = X509Certificate::from_der(&certificate).ok()?;
        let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
        name.strip_suffix(&*self.region)?
            .strip_suffix(' ')
            .map(String::from)
    }

    /// The root's certificate in PEM.
    pub fn root(&self) -> &Arc<str> {
        &self.root
    }

    /// Certifies the key of a request under the name `node`. Returns the new certificate and the
    /// chain to the root, in PEM.
    pub fn sign(
        &self,
        request: &[u8],
        node: &str,
        wall: SystemTime,
    ) -> Result<Arc<str>, AuthorityError> {
        // The clock of a machine that has just started may be wrong.
        if wall < self.not_before {
            return Err(AuthorityError::NotYetValid);
        }

        let left = self
            .not_after
            .duration_since(wall)
            .map_err(|_| AuthorityError::Expired)?;

        let mut request =
            CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(request))
                .map_err(|_| AuthorityError::Request)?;
        let (cluster, region) = (&self.cluster, &self.region);
        let mut params = params(node, wall, self.life.min(left));
        params.subject_alt_names = vec![
            SanType::DnsName(format!("{node}.{region}.{cluster}").try_into()?),
            SanType::URI(format!("spiffe://{cluster}/{region}/{node}").try_into()?),
        ];

        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        request.params = params;
        let certificate = request.signed_by(&self.issuer)?;
        Ok(format!("{}{}", certificate.pem(), self.chain).into())
    }

    /// Creates a key and a certificate for a node directly, without a signing request from that
    /// node.
    pub fn issue_first(&self, node: &str, wall: SystemTime) -> Result<Credentials, AuthorityError> {
        let request = SigningRequest::create(node)?;
        let chain = self.sign(&request.der, node, wall)?;
        Ok(Credentials {
            chain,
            key: Secret::new(request.key.serialize_pem()),
            roots: self.root.clone(),
        })
    }
}

impl SigningRequest {
    pub fn create(node: &str) -> Result<Self, AuthorityError> {
        Self::from_key(generate_key()?, node)
    }

    pub fn from_key(key: KeyPair, node: &str) -> Result<Self, AuthorityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = named(node);
        let der = params.serialize_request(&key)?.der().to_vec();
        Ok(Self { key, der })
    }
}

fn params(name: &str, wall: SystemTime, life: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(name);
    params.not_before = whole_seconds(wall - CLOCKS_DIFFER.min(life / 10));
    params.not_after = whole_seconds(wall + life);
    params
}

fn named(name: &str) -> DistinguishedName {
    let mut named = DistinguishedName::new();
    named.push(DnType::CommonName, name);
    named
}

/// Truncates a time to whole seconds, as certificates have them.
pub(super) fn whole_seconds(wall: SystemTime) -> OffsetDateTime {
    let seconds = unix_seconds(wall);
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .unwrap_or_else(|_| rcgen::date_time_ymd(9999, 12, 31))
}

fn first(pem: &str) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).ok()
}

fn belongs(key: &KeyPair, certificate: &[u8]) -> bool {
    use rcgen::PublicKeyData;
    X509Certificate::from_der(certificate)
        .is_ok_and(|(_, certificate)| certificate.public_key().raw == key.subject_public_key_info())
}

impl From<rcgen::Error> for AuthorityError {
    fn from(error: rcgen::Error) -> Self {
        Self::Failed(error.to_string().into())
    }
}

impl fmt::Display for AuthorityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable(what) => {
                write!(f, "cannot parse {what}: invalid certificate or private key")
            }
            Self::KeyMismatch => f.write_str("the CA's private key does not match its certificate"),
            Self::NotYetValid => {
                f.write_str("the region's CA is not yet valid; check the system clock")
            }
            Self::Expired => f.write_str(
                "the region's CA has expired; run `shoal cluster init --region` to issue a new \
                 one from the root CA",
            ),
            Self::Request => f.write_str(
                "the certificate signing request is malformed or not signed by its own key",
            ),
            Self::Failed(why) => write!(f, "cannot create a certificate: {why}"),
        }
    }
}

impl std::error::Error for AuthorityError {}
