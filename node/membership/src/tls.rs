//! Connections between nodes over mutual TLS.
//!
//! Both sides show a certificate and check the other's. A node without one can connect to enrol,
//! and for nothing else. Only TLS 1.3 is used, and sessions are never resumed, so that every
//! connection is checked against the current time and authorities.
//!
//! In TLS 1.3 the connecting side may consider the connection open before its certificate was
//! checked. So each side first sends its result as a line of text: both know at once whether the
//! connection is accepted, and why not.

mod chain;
mod expiring;
mod names;
mod peer_auth_error;

pub use chain::{authority_id, peer_certificate, valid_authorities, validities};
pub use names::CertificateNames;
pub use peer_auth_error::PeerAuthError;

use ::cluster::{
    BoxFuture, BoxStream, World,
    join_token::AuthorityHash,
    keyring::{LockOuts, PeerCertificate},
    lock,
    peer_authenticator::{PeerAuthenticator, PeerIdentity},
    store::Credentials,
};
use arc_swap::ArcSwap;
use config::unix_time;
use expiring::ExpiringStream;
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature,
        verify_tls13_signature,
    },
    server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    time_provider::TimeProvider,
    version::TLS13,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use std::{
    fmt, io,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tls::{ordered_chain, plain_pem};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The time limit of a handshake, until both sides have sent their results.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The ALPN protocol of peers. It makes TLS refuse browsers and other clients that connect by
/// mistake.
const ALPN: &[u8] = b"shoal-peer";

/// The limit on the line in which a peer sends its handshake result, in bytes.
const VERDICT_MAX: usize = 200;

/// How long a node believes that it is locked out. It dials about every ten seconds, and is told
/// again.
const REFUSAL_LASTS: Duration = Duration::from_secs(30);

/// Authenticates peers by certificates. This node's certificate can be replaced while links are up:
/// each link lasts as long as the certificates that it was opened with, and new links use the new
/// one.
pub struct TlsAuthenticator {
    world: Arc<dyn World>,
    names: CertificateNames,
    live: ArcSwap<TlsState>,
    lock_outs: Arc<ArcSwap<LockOuts>>,
}

struct TlsState {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    certificate: PeerCertificate,
    roots: Arc<str>,
    /// The first end among the CAs of its chain.
    issuer_ends: Option<SystemTime>,
    /// When a member has last said that this certificate is locked out.
    refused_at: Mutex<Option<Instant>>,
    validity: CertificateValidity,
}

/// When a certificate is valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CertificateValidity {
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

/// Authenticates members for a node that has only a join token: it knows the root by its hash, and
/// shows no certificate.
pub struct JoinAuthenticator {
    world: Arc<dyn World>,
    names: CertificateNames,
    client: Arc<ClientConfig>,
}

/// Why this node's certificate cannot be used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CredentialsError {
    /// The named certificate or key is not valid PEM of its kind.
    Unreadable(&'static str),
    KeyMismatch,
    Expired,
    NotYetValid,
    Name(PeerAuthError),
    Refused(Arc<str>),
}

impl TlsAuthenticator {
    pub fn new(
        world: Arc<dyn World>,
        names: CertificateNames,
        credentials: &Credentials,
    ) -> Result<Self, CredentialsError> {
        let live = TlsState::new(&world, &names, credentials)?;
        Ok(Self {
            world,
            names,
            live: ArcSwap::from_pointee(live),
            lock_outs: Arc::default(),
        })
    }

    /// Uses another certificate for new connections. On an error the old one stays in use.
    pub fn replace(&self, credentials: &Credentials) -> Result<(), CredentialsError> {
        let live = TlsState::new(&self.world, &self.names, credentials)?;
        self.live.store(Arc::new(live));
        Ok(())
    }

    /// Returns the node that this node's own certificate names.
    pub fn identity(&self) -> PeerIdentity {
        identity_of(&self.live.load().certificate)
    }

    pub fn certificate(&self) -> PeerCertificate {
        self.live.load().certificate.clone()
    }

    pub fn issuer_ends(&self) -> Option<SystemTime> {
        self.live.load().issuer_ends
    }

    /// Returns the trusted CAs in PEM.
    pub fn roots(&self) -> Arc<str> {
        self.live.load().roots.clone()
    }

    /// Refuses the peers that are locked out, also on connections that are open.
    pub fn set_lock_outs(&self, lock_outs: &LockOuts) {
        self.lock_outs.store(Arc::new(lock_outs.clone()));
    }

    pub fn is_locked_out(&self) -> bool {
        let live = self.live.load();
        let is_told =
            lock(&live.refused_at).is_some_and(|at| self.world.now() < at + REFUSAL_LASTS);
        is_told || !self.lock_outs.load().admits(&live.certificate)
    }

    pub fn validity(&self) -> CertificateValidity {
        self.live.load().validity
    }
}

impl PeerAuthenticator for TlsAuthenticator {
    fn accept(
        &self,
        stream: BoxStream,
    ) -> BoxFuture<'_, io::Result<(BoxStream, Option<PeerIdentity>)>> {
        Box::pin(with_handshake_timeout(async move {
            let own = self.live.load_full();
            let check = PeerCheck {
                world: &self.world,
                names: &self.names,
                lock_outs: &self.lock_outs,
                own: Some(&own),
            };
            let mut stream = TlsAcceptor::from(own.server.clone())
                .accept(stream)
                .await
                .map_err(PeerAuthError::map_handshake_error)?;

            let verified = stream
                .get_ref()
                .1
                .peer_certificates()
                .map(|chain| check.admit(chain))
                .transpose();
            send_verdict(&mut stream, &verified).await?;

            let peer = verified?;
            check.read_verdict(&mut stream, peer.is_some()).await?;
            let Some(peer) = peer else {
                return Ok((Box::new(stream) as BoxStream, None));
            };
            let (stream, identity) = check.watch(Box::new(stream), peer);
            Ok((stream, Some(identity)))
        }))
    }

    fn connect(&self, stream: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, PeerIdentity)>> {
        Box::pin(with_handshake_timeout(async move {
            let own = self.live.load_full();
            let check = PeerCheck {
                world: &self.world,
                names: &self.names,
                lock_outs: &self.lock_outs,
                own: Some(&own),
            };
            check.connect(own.client.clone(), stream).await
        }))
    }
}

impl JoinAuthenticator {
    pub fn new(world: Arc<dyn World>, names: CertificateNames, authority: AuthorityHash) -> Self {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = Arc::new(RootHashVerifier {
            authority,
            algorithms: provider.signature_verification_algorithms,
        });
        let client = client(&world, provider, verifier).with_no_client_auth();
        Self {
            world,
            names,
            client: Arc::new(with_peer_options(client)),
        }
    }
}

impl PeerAuthenticator for JoinAuthenticator {
    fn accept(&self, _: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, Option<PeerIdentity>)>> {
        Box::pin(async { Err(PeerAuthError::NotEnrolled.into()) })
    }

    fn connect(&self, stream: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, PeerIdentity)>> {
        Box::pin(with_handshake_timeout(async move {
            let check = PeerCheck {
                world: &self.world,
                names: &self.names,
                lock_outs: &Arc::default(),
                own: None,
            };
            check.connect(self.client.clone(), stream).await
        }))
    }
}

async fn with_handshake_timeout<T>(
    handshake: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::time::timeout(HANDSHAKE_MAX, handshake)
        .await
        .unwrap_or_else(|_| Err(PeerAuthError::Slow.into()))
}

/// The part of a handshake that follows the verification of the peer's chain.
struct PeerCheck<'a> {
    world: &'a Arc<dyn World>,
    names: &'a CertificateNames,
    lock_outs: &'a Arc<ArcSwap<LockOuts>>,
    own: Option<&'a TlsState>,
}

impl PeerCheck<'_> {
    async fn connect(
        &self,
        client: Arc<ClientConfig>,
        stream: BoxStream,
    ) -> io::Result<(BoxStream, PeerIdentity)> {
        // rustls requires a name, which is not sent. The peer is identified by its certificate.
        let server_name = ServerName::try_from("peer").expect("it is a name");
        let mut stream = TlsConnector::from(client)
            .connect(server_name, stream)
            .await
            .map_err(PeerAuthError::map_handshake_error)?;
        let verified = self.admit(stream.get_ref().1.peer_certificates().unwrap_or_default());
        self.read_verdict(&mut stream, verified.is_ok()).await?;
        send_verdict(&mut stream, &verified).await?;
        Ok(self.watch(Box::new(stream), verified?))
    }

    /// Returns the peer's certificate and its end.
    fn admit(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<(PeerCertificate, SystemTime), PeerAuthError> {
        let peer = chain::read(chain, self.own.map_or("", |own| &own.roots), self.names)?;
        let ends = CertificateValidity::from_certificate(&chain[0])
            .ok_or(PeerAuthError::Nameless)?
            .not_after;
        if self.lock_outs.load().admits(&peer) {
            Ok((peer, ends))
        } else {
            Err(PeerAuthError::LockedOut)
        }
    }

    /// Only a member is believed that this node is locked out.
    async fn read_verdict(
        &self,
        stream: &mut (impl AsyncReadExt + Unpin),
        is_member: bool,
    ) -> io::Result<()> {
        let verdict = read_verdict(stream).await;
        if let (Err(error), Some(own), true) = (&verdict, self.own, is_member)
            && matches!(
                PeerAuthError::from_io_error(error),
                Some(PeerAuthError::Refused { why }) if why.ends_with(peer_auth_error::LOCKED_OUT)
            )
        {
            *lock(&own.refused_at) = Some(self.world.now());
        }

        verdict
    }

    fn watch(
        &self,
        stream: BoxStream,
        (peer, expires): (PeerCertificate, SystemTime),
    ) -> (BoxStream, PeerIdentity) {
        let identity = identity_of(&peer);
        (
            Box::new(ExpiringStream {
                stream,
                world: self.world.clone(),
                expires,
                peer,
                lock_outs: self.lock_outs.clone(),
            }),
            identity,
        )
    }
}

fn identity_of(certificate: &PeerCertificate) -> PeerIdentity {
    PeerIdentity {
        node: certificate.node.clone(),
        region: certificate.region.clone(),
    }
}

/// Sends whether this side accepts the other's certificate.
pub async fn send_verdict<T>(
    stream: &mut (impl AsyncWriteExt + Unpin),
    verified: &Result<T, PeerAuthError>,
) -> io::Result<()> {
    let line = match verified {
        Ok(_) => "ok\n".to_string(),
        Err(distrust) => format!("no {}\n", distrust.describe("our certificate")),
    };
    stream.write_all(line.as_bytes()).await?;
    stream.flush().await
}

/// Reads whether the other side accepts this node's certificate.
pub async fn read_verdict(stream: &mut (impl AsyncReadExt + Unpin)) -> io::Result<()> {
    let mut line = Vec::new();
    loop {
        match stream
            .read_u8()
            .await
            .map_err(PeerAuthError::map_handshake_error)?
        {
            b'\n' => break,
            _ if line.len() == VERDICT_MAX => return Err(PeerAuthError::NotAPeer.into()),
            byte => line.push(byte),
        }
    }

    let line = String::from_utf8(line).map_err(|_| PeerAuthError::NotAPeer)?;
    match line.split_once(' ') {
        None if line == "ok" => Ok(()),
        // The reason is logged, and may come from any program.
        Some(("no", why)) => {
            let why: String = why
                .chars()
                .filter(|c| c.is_ascii_graphic() || *c == ' ')
                .collect();
            Err(PeerAuthError::Refused { why: why.into() }.into())
        }
        _ => Err(PeerAuthError::NotAPeer.into()),
    }
}

impl TlsState {
    fn new(
        world: &Arc<dyn World>,
        names: &CertificateNames,
        credentials: &Credentials,
    ) -> Result<Self, CredentialsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let chain = certificates(&credentials.chain)
            .ok_or(CredentialsError::Unreadable("the certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(credentials.key.reveal().as_bytes())
            .ok()
            .and_then(|key| provider.key_provider.load_private_key(key).ok())
            .ok_or(CredentialsError::Unreadable("the key"))?;

        let wall = world.wall_time();
        let chain = ordered_chain(&chain, &*key, wall);
        let validity = CertificateValidity::from_certificate(&chain[0])
            .ok_or(CredentialsError::Unreadable("the certificate"))?;
        if wall > validity.not_after {
            return Err(CredentialsError::Expired);
        }

        if wall < validity.not_before {
            return Err(CredentialsError::NotYetValid);
        }

        let own = chain::read(&chain, &credentials.roots, names).map_err(CredentialsError::Name)?;
        let issuer_ends = chain[1..]
            .iter()
            .filter_map(|it| Some(CertificateValidity::from_certificate(it)?.not_after))
            .min();

        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => {}
            Err(_) => return Err(CredentialsError::KeyMismatch),
        }

        let certificate = Arc::new(SingleCertAndKey::from(certified));
        let roots =
            Arc::new(roots(&credentials.roots).ok_or(CredentialsError::Unreadable("the CA"))?);
        let refused =
            |error: &dyn fmt::Display| CredentialsError::Refused(error.to_string().into());

        let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .allow_unauthenticated();
        let mut server = ServerConfig::builder_with_details(provider.clone(), clock(world))
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| refused(&error))?
            .with_client_cert_verifier(callers.build().map_err(|error| refused(&error))?)
            .with_cert_resolver(certificate.clone());
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let verifier = Arc::new(RootVerifier {
            roots,
            algorithms: provider.signature_verification_algorithms,
        });
        let client = client(world, provider, verifier).with_client_cert_resolver(certificate);

        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(with_peer_options(client)),
            certificate: own,
            issuer_ends,
            roots: credentials.roots.clone(),
            refused_at: Mutex::default(),
            validity,
        })
    }
}

fn client(
    world: &Arc<dyn World>,
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ServerCertVerifier>,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    ClientConfig::builder_with_details(provider, clock(world))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider speaks TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
}

fn with_peer_options(mut client: ClientConfig) -> ClientConfig {
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = Resumption::disabled();
    client.enable_sni = false;
    client
}

/// Gives rustls the wall clock of the node's `World`, its interface to everything outside the
/// process.
struct TlsClock(Arc<dyn World>);

fn clock(world: &Arc<dyn World>) -> Arc<dyn TimeProvider> {
    Arc::new(TlsClock(world.clone()))
}

impl fmt::Debug for TlsClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

impl TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        self.0
            .wall_time()
            .duration_since(UNIX_EPOCH)
            .ok()
            .map(UnixTime::since_unix_epoch)
    }
}

/// Accepts certificates that lead to these roots. Names are checked afterwards.
#[derive(Debug)]
struct RootVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Accepts peer certificates whose chain leads to the root CA with this hash. The peer has to
/// include that root in its chain.
#[derive(Debug)]
struct RootHashVerifier {
    authority: AuthorityHash,
    algorithms: WebPkiSupportedAlgorithms,
}

fn verify(
    certificate: &CertificateDer<'_>,
    between: &[CertificateDer<'_>],
    roots: &RootCertStore,
    now: UnixTime,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<ServerCertVerified, rustls::Error> {
    let certificate = ParsedCertificate::try_from(certificate)?;
    verify_server_cert_signed_by_trust_anchor(&certificate, roots, between, now, algorithms.all)?;
    Ok(ServerCertVerified::assertion())
}

macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls12_signature(message, certificate, signed, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls13_signature(message, certificate, signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for RootVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        verify(certificate, between, &self.roots, now, &self.algorithms)
    }

    signatures!();
}

impl ServerCertVerifier for RootHashVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let mut roots = RootCertStore::empty();
        for certificate in between
            .iter()
            .filter(|certificate| AuthorityHash::from_certificate(certificate) == self.authority)
        {
            roots.add(certificate.clone())?;
        }

        verify(certificate, between, &roots, now, &self.algorithms)
    }

    signatures!();
}

/// Checks that a chain leads to these roots at this time. Returns the node that it names, and its
/// certificate.
pub fn verify_chain(
    chain: &str,
    trusted: &str,
    names: &CertificateNames,
    wall: SystemTime,
) -> Result<(PeerIdentity, CertificateDer<'static>), PeerAuthError> {
    let chain = certificates(chain).ok_or(PeerAuthError::Nameless)?;
    let roots = roots(trusted).ok_or(PeerAuthError::OtherAuthority)?;
    let now = UnixTime::since_unix_epoch(unix_time(wall));
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    verify(&chain[0], &chain[1..], &roots, now, &algorithms)
        .map_err(|error| PeerAuthError::from_rustls(&error))?;
    Ok((names.identity(&chain[0])?, chain[0].clone()))
}

/// Parses the certificates of a PEM string. Returns `None` if it is malformed or has none.
fn certificates(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(plain_pem(pem).as_bytes())
        .collect::<Result<_, _>>()
        .ok()?;
    (!chain.is_empty()).then_some(chain)
}

fn roots(pem: &str) -> Option<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem)? {
        roots.add(certificate).ok()?;
    }
    Some(roots)
}

impl CertificateValidity {
    /// Whether no more than a tenth of the time is left, and no more than `notice`.
    pub fn is_ending(self, notice: Duration, wall: SystemTime) -> bool {
        wall + notice.min(
            self.not_after
                .duration_since(self.not_before)
                .unwrap_or_default()
                / 10,
        ) >= self.not_after
    }

    fn from_certificate(certificate: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let validity = parsed.validity();
        Some(Self {
            not_before: from_unix_seconds(validity.not_before.timestamp()),
            not_after: from_unix_seconds(validity.not_after.timestamp()),
        })
    }
}

/// Converts seconds since 1970. Earlier times count as 1970.
pub(super) fn from_unix_seconds(seconds: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or(0))
}

impl fmt::Display for CredentialsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable(what) => write!(
                f,
                "cannot load {what} for this node: invalid PEM or unsupported type"
            ),
            Self::KeyMismatch => {
                f.write_str("this node's private key does not match its certificate")
            }
            Self::Expired => f.write_str(
                "this node's certificate has expired; rejoin the cluster with a join token",
            ),
            Self::NotYetValid => {
                f.write_str("this node's certificate is not yet valid; check the system clock")
            }
            Self::Name(distrust) => f.write_str(&distrust.describe("this node's certificate")),
            Self::Refused(why) => write!(f, "cannot use this node's certificate: {why}"),
        }
    }
}

impl std::error::Error for CredentialsError {}

#[cfg(test)]
mod tests;
