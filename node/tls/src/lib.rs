//! TLS towards callers ([`ServerTls`]) and towards endpoints ([`UpstreamTls`]).
//!
//! Both types are immutable, except for certificates obtained through ACME and revocation lists. A
//! reload reads and checks all files, then swaps in a new instance, or keeps the old instance if
//! there is an error.
//! The crypto provider is always passed explicitly, so no other crate in the process can change it.
//!
//! rustls speaks TLS 1.2 only with ephemeral keys and authenticated encryption, and nothing older.
//! Early data is off: it can be replayed.
//!
//! It reads files through a function that it is given, and opens no socket.

mod by_host;
mod certificates;
mod chain_order;
mod client_trust;
mod error;
mod handshake_error;
mod issued;
mod listed_verifier;
mod loopback;
mod other_check;
mod pem;

mod tickets;
mod upstream;

pub use chain_order::ordered_chain;
pub use client_trust::{
    AuthorityExpiry, ChainRefusal, ChainStanding, ClientChain, ClientTrust, Handshake, ListFinding,
    ListInUse,
};
pub use error::TlsError;
pub use handshake_error::describe_handshake_error;
pub use handshake_error::{describe_caller_handshake_error, describe_handshake_error_for};
pub use issued::{IssuedCertificate, IssuedCertificates};
pub use pem::{certified_key, plain_pem};
pub use tickets::TicketKeys;
pub use upstream::{SystemRoots, UpstreamTls};

use self::certificates::ServerCertificates;
use ::aws_lc_rs::digest;
use arc_swap::ArcSwap;
use cluster::lock;
use config::{ListenerName, ListenerTls, TlsVersion};
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    crypto::{CryptoProvider, aws_lc_rs},
    server::ServerSessionMemoryCache,
    version::{TLS12, TLS13},
};
use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

const H1: &[u8] = b"http/1.1";
const H2: &[u8] = b"h2";

static FROM_TLS12: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
static FROM_TLS13: [&SupportedProtocolVersion; 1] = [&TLS13];

/// How many sessions a listener keeps for callers without session tickets.
const SESSIONS_MAX: usize = 1_024;

/// Generates the key of a certificate. rcgen's default curve changes between its releases, and
/// members verify a renewal only with P-256.
pub fn generate_key() -> Result<rcgen::KeyPair, rcgen::Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Reads a whole file.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// The certificates and TLS settings of a listener.
#[derive(Debug)]
pub struct ServerTls {
    /// The settings without the request for a client certificate, which each handshake adds.
    config: Arc<ServerConfig>,
    versions: &'static [&'static SupportedProtocolVersion],
    certificates: Arc<ServerCertificates>,
    client_trust: Option<ArcSwap<ClientTrust>>,
    /// Listeners with equal settings share this, but not their sessions.
    of_listeners: Mutex<BTreeMap<ListenerName, Arc<ServerConfig>>>,
}

impl ServerTls {
    /// Loads a listener's TLS settings and every file that `tls` names. Certificates must be valid
    /// at the wall-clock time `wall`.
    pub fn load(
        tls: &ListenerTls,
        http1: bool,
        http2: bool,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, TlsError> {
        Self::load_beside(None, tls, (http1, http2), read, wall)
    }

    /// Loads a listener's TLS settings, reusing the certificates of Kubernetes objects that
    /// `previous` has read, and its revocation lists where they are newer.
    pub fn load_beside(
        previous: Option<&Self>,
        tls: &ListenerTls,
        (http1, http2): (bool, bool),
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, TlsError> {
        let mut provider = aws_lc_rs::default_provider();
        if !tls.ciphers.is_empty() {
            let known = |code: u16| {
                provider
                    .cipher_suites
                    .iter()
                    .find(|suite| u16::from(suite.suite()) == code)
                    .copied()
            };

            provider.cipher_suites = tls
                .ciphers
                .iter()
                .filter_map(|suite| known(suite.code))
                .collect();
        }

        let provider = Arc::new(provider);
        let certificates = Arc::new(ServerCertificates::load(
            tls,
            previous.map(|it| &*it.certificates),
            &provider,
            read,
            wall,
        )?);
        if tls.version_min == TlsVersion::Tls12 && !tls.ciphers.is_empty() {
            certificates.check_ciphers(&provider)?;
        }

        let versions: &[&SupportedProtocolVersion] = match tls.version_min {
            TlsVersion::Tls12 => &FROM_TLS12,
            TlsVersion::Tls13 => &FROM_TLS13,
        };

        let earlier_trust = previous.and_then(Self::client_trust);
        let client_trust = ClientTrust::load(tls, earlier_trust.as_deref(), &provider, read)?;

        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)?
            .with_no_client_auth()
            .with_cert_resolver(certificates.clone());
        config.alpn_protocols = [(http2, H2), (http1, H1)]
            .into_iter()
            .filter(|(on, _)| *on)
            .map(|(_, name)| name.to_vec())
            .collect();
        config.ignore_client_order = !tls.ciphers.is_empty();
        config.ticketer = aws_lc_rs::Ticketer::new()?;
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);

        Ok(Self {
            config: Arc::new(config),
            versions,
            certificates,
            client_trust: client_trust.map(ArcSwap::from_pointee),
            of_listeners: Mutex::default(),
        })
    }

    /// Returns the settings for a handshake at a listener, with tickets that open wherever `keys`
    /// are known.
    pub fn begin_handshake(
        &self,
        listener: &ListenerName,
        keys: &Arc<TicketKeys>,
        wall: SystemTime,
    ) -> Handshake {
        let config = lock(&self.of_listeners)
            .entry(listener.clone())
            .or_insert_with(|| self.config_of(listener, keys))
            .clone();
        self.handshake_with(config, wall)
    }

    /// Like [`Self::begin_handshake`], but for a tunnel, which has its own protocols for ALPN.
    pub fn begin_tunnel_handshake(
        &self,
        listener: &ListenerName,
        keys: &Arc<TicketKeys>,
        wall: SystemTime,
        alpn: &[Arc<str>],
    ) -> Handshake {
        let mut handshake = self.begin_handshake(listener, keys, wall);
        Arc::make_mut(&mut handshake.config).alpn_protocols =
            alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        handshake
    }

    /// Returns the settings for a handshake whose session resumes only here.
    pub fn begin_local_handshake(&self, wall: SystemTime) -> Handshake {
        self.handshake_with(self.config.clone(), wall)
    }

    fn handshake_with(&self, config: Arc<ServerConfig>, wall: SystemTime) -> Handshake {
        match self.client_trust() {
            Some(trust) => Handshake::with_client_auth(config, self.versions, trust, wall),
            None => Handshake::without_client_auth(config),
        }
    }

    fn config_of(&self, listener: &ListenerName, keys: &Arc<TicketKeys>) -> Arc<ServerConfig> {
        // The tickets of a listener with client certificates have another form.
        let form: &[u8] = if self.client_trust.is_some() {
            b"with verdict"
        } else {
            b""
        };
        let form = digest::digest(&digest::SHA256, form);

        let mut config = ServerConfig::clone(&self.config);
        config.ticketer = Arc::new(tickets::ScopedTickets {
            keys: keys.clone(),
            scope: [form.as_ref(), listener.as_str().as_bytes()].concat(),
        });
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
        Arc::new(config)
    }

    /// Returns the rules for client certificates, if the listener asks for any.
    pub fn client_trust(&self) -> Option<Arc<ClientTrust>> {
        Some(self.client_trust.as_ref()?.load_full())
    }

    /// Decides whether the certificates of an open connection allow another request.
    #[inline]
    pub fn standing_of(&self, chain: Option<&ClientChain>, wall: SystemTime) -> ChainStanding {
        match (&self.client_trust, chain) {
            (Some(trust), _) => trust.load().standing_of(chain, wall),
            // Nothing would notice the revocation of this chain.
            (None, Some(_)) => ChainStanding::Ending,
            (None, None) => ChainStanding::Valid,
        }
    }

    /// Takes over the revocation lists that `client_crl` has now, if they can be used. Blocks.
    pub fn refresh_revocation_lists(&self, read: ReadFile<'_>) {
        if let Some(trust) = &self.client_trust
            && let Some(refreshed) = trust.load().with_current_lists(read)
        {
            trust.store(Arc::new(refreshed));
        }
    }

    /// Keeps revoking what the lists of an earlier run have revoked, where `client_crl` has older
    /// ones. Returns false if they are damaged. Blocks.
    pub fn restore_revocation_lists(&self, saved: &[u8]) -> bool {
        let Some(trust) = &self.client_trust else {
            return true;
        };
        let Some(restored) = trust.load().with_saved_lists(saved) else {
            return false;
        };

        trust.store(Arc::new(restored));
        true
    }

    /// Whether a request for `host` belongs on a connection that was opened for `sni`; if not, the
    /// answer is 421.
    ///
    /// A caller that sends a server name gets the certificate of that name, and may request every
    /// host on it. One that sends none may request any host: load balancers that encrypt again do
    /// so. `host` is in normal form and without a port. It is empty if the request has none.
    pub fn covers_host(&self, sni: Option<&str>, host: &str) -> bool {
        match sni {
            Some(sni) if sni.eq_ignore_ascii_case(host) => true,
            Some(sni) => host.is_empty() || self.certificates.covers(sni, host),
            None => true,
        }
    }

    /// Every name that a certificate carries.
    pub fn names(&self) -> impl Iterator<Item = String> {
        self.certificates.names()
    }

    /// Sets the store in which the certificates for the names of `acme` are looked up.
    pub fn show_issued(&self, issued: &Arc<IssuedCertificates>) {
        self.certificates.issued.get_or_init(|| issued.clone());
    }

    pub fn acme_names(&self) -> &[Arc<str>] {
        &self.certificates.acme_names
    }

    /// Returns each certificate file with its DNS names and its expiry.
    pub fn files(&self) -> impl Iterator<Item = (&Path, &[String], SystemTime)> {
        self.certificates.files()
    }

    /// Returns each certificate file with its expiry.
    pub fn not_after(&self) -> impl Iterator<Item = (&Path, SystemTime)> {
        self.files().map(|(file, _, not_after)| (file, not_after))
    }
}

/// Checks that a certificate and a key belong together, whatever their dates are.
pub fn check_key_pair(certificate: &Path, key: &Path, read: ReadFile<'_>) -> Result<(), TlsError> {
    pem::identity_at(certificate, key, &provider(), read, None).map(drop)
}

/// The DNS names that a certificate is for, in lower case. Empty if it does not fit its key.
pub fn certificate_names(certificate: &[u8], key: &[u8]) -> Vec<String> {
    let read = |path: &Path| {
        Ok(if path == Path::new("key") {
            key
        } else {
            certificate
        }
        .to_vec())
    };

    pem::identity_at(
        "certificate".as_ref(),
        "key".as_ref(),
        &provider(),
        &read,
        None,
    )
    .map(|it| it.leaf.names)
    .unwrap_or_default()
}

pub fn check_authorities(file: &Path, read: ReadFile<'_>) -> Result<(), TlsError> {
    pem::roots(file, read).map(drop)
}

/// Parses a host as an IP address. Returns `None` for a DNS name.
fn address(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[')
        .trim_end_matches(']')
        .parse()
        .ok()
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Converts seconds since 1970. Earlier times become 1970.
fn instant(seconds: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests;
