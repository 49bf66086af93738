//! Carries the verdict on a caller's chain from the handshake into session tickets and to the
//! requests of the connection.
//!
//! rustls verifies no certificate when it resumes a session, and shows neither tickets nor stored
//! sessions which chain they are for. So each handshake has a verifier of its own, which also wraps
//! the listener's tickets and session store.

use super::{ClientTrust, Verdict};
use cluster::lock;
use config::unix_time;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, ServerConfig,
    SignatureScheme, SupportedProtocolVersion,
    client::danger::HandshakeSignatureValid,
    server::{
        ProducesTickets, StoresServerSessions,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

/// How long before the end of its chain a connection is closed in order, so that a caller that has
/// renewed its certificate loses no request.
const CLOSES_BEFORE: Duration = Duration::from_secs(10);

/// The settings for one handshake with a caller.
pub struct Handshake {
    pub config: Arc<ServerConfig>,
    verifier: Option<Arc<HandshakeVerifier>>,
}

#[derive(Debug)]
struct HandshakeVerifier {
    trust: Arc<ClientTrust>,
    wall: SystemTime,
    /// When the chain that was verified or resumed expires, in seconds since 1970.
    until: AtomicU64,
    /// The listener's settings, with its tickets and its session store.
    listener: Arc<ServerConfig>,
}

/// The certificates that a caller has shown on a connection.
pub struct ClientChain {
    certificates: Vec<CertificateDer<'static>>,
    /// A refusal holds for the rest of the connection.
    verdict: Mutex<Result<Verdict, ChainRefusal>>,
}

/// Whether the certificates of an open connection allow another request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChainStanding {
    Valid,
    /// The request may pass, and the connection should be closed after it.
    Ending,
    Refused(ChainRefusal),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChainRefusal {
    Revoked,
    Expired,
    /// The listener no longer trusts the CA, or requires a certificate and the caller has none.
    Untrusted,
}

impl Handshake {
    pub(crate) fn without_client_auth(config: Arc<ServerConfig>) -> Self {
        Self {
            config,
            verifier: None,
        }
    }

    pub(crate) fn with_client_auth(
        listener: Arc<ServerConfig>,
        versions: &[&'static SupportedProtocolVersion],
        trust: Arc<ClientTrust>,
        wall: SystemTime,
    ) -> Self {
        let verifier = Arc::new(HandshakeVerifier {
            trust,
            wall,
            until: AtomicU64::new(u64::MAX),
            listener: listener.clone(),
        });

        let mut config = ServerConfig::builder_with_provider(listener.crypto_provider().clone())
            .with_protocol_versions(versions)
            .expect("the listener's settings were built with these versions")
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(listener.cert_resolver.clone());
        config.alpn_protocols.clone_from(&listener.alpn_protocols);
        config.ignore_client_order = listener.ignore_client_order;
        config.ticketer = verifier.clone();
        config.session_storage = verifier.clone();

        Self {
            config: Arc::new(config),
            verifier: Some(verifier),
        }
    }

    /// Keeps the certificates of the completed handshake, if the caller has shown any.
    pub fn into_chain(self, shown: Option<&[CertificateDer<'static>]>) -> Option<ClientChain> {
        Some(ClientChain {
            certificates: shown?.to_vec(),
            verdict: Mutex::new(Ok(self.verifier?.verdict())),
        })
    }
}

impl ClientTrust {
    /// Decides about a request on a connection that may be older than these rules.
    pub(crate) fn standing_of(
        &self,
        chain: Option<&ClientChain>,
        wall: SystemTime,
    ) -> ChainStanding {
        let Some((chain, [own, others @ ..])) = chain.map(|it| (it, &it.certificates[..])) else {
            return if self.is_required {
                ChainStanding::Refused(ChainRefusal::Untrusted)
            } else {
                ChainStanding::Valid
            };
        };

        let mut verdict = lock(&chain.verdict);
        if verdict.is_ok_and(|verdict| !self.still_holds(&verdict, wall)) {
            *verdict = self
                .verify(own, others, wall)
                .map_err(ChainRefusal::from_error);
        }

        match *verdict {
            Ok(Verdict { until, .. }) if until < unix_time(wall + CLOSES_BEFORE).as_secs() => {
                ChainStanding::Ending
            }
            Ok(_) => ChainStanding::Valid,
            Err(why) => ChainStanding::Refused(why),
        }
    }
}

impl ChainRefusal {
    fn from_error(error: webpki::Error) -> Self {
        match error {
            webpki::Error::CertRevoked | webpki::Error::UnknownRevocationStatus => Self::Revoked,
            webpki::Error::CertExpired { .. } => Self::Expired,
            _ => Self::Untrusted,
        }
    }
}

impl HandshakeVerifier {
    fn verdict(&self) -> Verdict {
        Verdict {
            rules: self.trust.rules,
            until: self.until.load(Relaxed),
        }
    }

    fn with_verdict(&self, session: &[u8]) -> Vec<u8> {
        let Verdict { rules, until } = self.verdict();
        [&rules[..], &until.to_be_bytes(), session].concat()
    }

    /// Returns the session of [`Self::with_verdict`] if its verdict still holds. Otherwise the
    /// caller gets a full handshake, in which it can show a renewed certificate.
    fn resume(&self, kept: &[u8]) -> Option<Vec<u8>> {
        let (rules, rest) = kept.split_first_chunk()?;
        let (until, session) = rest.split_first_chunk()?;
        let verdict = Verdict {
            rules: *rules,
            until: u64::from_be_bytes(*until),
        };

        // A session that is about to end would only bring the caller a refusal.
        if !self.trust.still_holds(&verdict, self.wall + CLOSES_BEFORE) {
            return None;
        }

        self.until.fetch_min(verdict.until, Relaxed);
        Some(session.to_vec())
    }
}

impl ClientCertVerifier for HandshakeVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.trust.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.authorities.rustls.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _system_time: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.trust.verify(own, others, self.wall);
        let verdict = verified.map_err(certificate_error)?;
        self.until.store(verdict.until, Relaxed);
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let rustls = &self.trust.authorities.rustls;
        rustls.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let rustls = &self.trust.authorities.rustls;
        rustls.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.authorities.rustls.supported_verify_schemes()
    }
}

impl ProducesTickets for HandshakeVerifier {
    fn enabled(&self) -> bool {
        self.listener.ticketer.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.listener.ticketer.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.listener.ticketer.encrypt(&self.with_verdict(session))
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.resume(&self.listener.ticketer.decrypt(ticket)?)
    }
}

impl StoresServerSessions for HandshakeVerifier {
    fn put(&self, id: Vec<u8>, session: Vec<u8>) -> bool {
        let store = &self.listener.session_storage;
        store.put(id, self.with_verdict(&session))
    }

    fn get(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.resume(&self.listener.session_storage.get(id)?)
    }

    fn take(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.resume(&self.listener.session_storage.take(id)?)
    }

    fn can_cache(&self) -> bool {
        self.listener.session_storage.can_cache()
    }
}

/// Translates an error for rustls, which chooses the alert for the caller by it.
fn certificate_error(error: webpki::Error) -> CertificateError {
    use webpki::Error as Why;

    match error {
        Why::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Why::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Why::CertRevoked => CertificateError::Revoked,
        Why::UnknownRevocationStatus => CertificateError::UnknownRevocationStatus,
        Why::UnknownIssuer => CertificateError::UnknownIssuer,
        Why::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Why::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Why::BadDer | Why::BadDerTime | Why::TrailingData(_) => CertificateError::BadEncoding,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}
