//! Listeners: bound addresses, their TLS, and limits on what callers send.

use super::serialize_duration;
use crate::{ByteSize, HostPattern, ListenerName, SourceLocation, TransparentListener};
use ipnet::IpNet;
use serde::Serialize;
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ListenerConfig {
    pub name: ListenerName,
    pub bind: Vec<SocketAddr>,
    pub http1: bool,
    pub http2: bool,
    pub tls: Option<ListenerTls>,
    /// Networks whose connections must start with a PROXY header. Connections from others must not.
    pub proxy_protocol: Vec<IpNet>,
    /// Whether this listener serves `/livez`, `/readyz` and `/startupz`.
    pub serve_health: bool,
    /// Whether this listener serves `/metrics`, without a token.
    pub serve_metrics: bool,
    /// Whether this listener serves `/ratelimit/status` to callers with an API key.
    pub serve_ratelimit: bool,
    /// Whether this listener answers the calls of Envoy's rate limit filter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub serve_envoy_ratelimit: bool,
    /// Whether this listener serves the OAuth token endpoint, at which clients and users get access
    /// tokens from shoal.
    pub serve_auth: bool,
    /// Whether this listener serves the keys that verify tokens of the cluster. `serve_auth`
    /// includes it.
    pub serve_jwks: bool,
    /// The sorted host names for which this listener answers ACME challenges. They include the ACME
    /// names of all listeners.
    #[serde(skip)]
    pub challenged_names: Option<Arc<[Arc<str>]>>,
    /// If set, http requests are redirected to https.
    pub redirect: Option<HttpsRedirect>,
    pub underscores_in_headers: UnderscoreRule,
    pub max_connections: usize,
    pub bounds: ListenerBounds,
    /// The listener's settings for `transparent` routes, derived from which keys are written. Not
    /// serialized.
    #[serde(skip)]
    pub transparent: TransparentListener,
    /// The port that callers see, if the listener belongs to a Kubernetes Gateway. Such a listener
    /// serves only the routes that name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway_port: Option<u16>,
    pub place: SourceLocation,
}

/// Redirects http requests to the same URL with https.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct HttpsRedirect {
    pub port: u16,
    /// The HTTP status of the redirect: 301, 302, 303, 307 or 308.
    pub status: u16,
}

impl Default for HttpsRedirect {
    fn default() -> Self {
        Self {
            port: 443,
            status: 308,
        }
    }
}

/// What happens to request headers whose name contains an underscore. CGI and similar interfaces
/// cannot distinguish it from a hyphen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UnderscoreRule {
    /// A request header with an underscore in its name is removed, as nginx does.
    Drop,
    /// A request header with an underscore in its name is passed on, unless it imitates a header
    /// that only shoal may set, as `X_Forwarded_For` does.
    Keep,
    /// A request with an underscore in a header name is refused with 400.
    Reject,
}

/// A listener's size limits and timeouts for requests and connections.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct ListenerBounds {
    pub head_size: ByteSize,
    pub head_count: usize,
    pub uri_size: ByteSize,
    #[serde(serialize_with = "serialize_duration")]
    pub head_timeout: Duration,
    /// How long a connection may be idle between requests.
    #[serde(serialize_with = "serialize_duration")]
    pub keep_alive: Duration,
    /// Longest pause within a request body.
    #[serde(serialize_with = "serialize_duration")]
    pub body_idle: Duration,
    /// Minimum bytes per second of a request body, once it has taken ten seconds.
    pub body_rate_min: ByteSize,
    /// Time without progress in sending a response after which the connection is closed.
    #[serde(serialize_with = "serialize_duration")]
    pub write_stall: Duration,
    /// How long a response may take to begin, or pause, once a caller of HTTP/1 has closed its
    /// sending side.
    #[serde(
        serialize_with = "serialize_duration",
        skip_serializing_if = "is_default_half_closed"
    )]
    pub half_closed: Duration,
    #[serde(serialize_with = "serialize_duration")]
    pub tls_handshake: Duration,
    pub requests_per_connection: u64,
    pub h2_streams: u32,
    /// Control frames within ten seconds without a completed stream after which an HTTP/2
    /// connection is closed.
    pub h2_control_frames: u32,
}

fn is_default_half_closed(bound: &Duration) -> bool {
    *bound == Duration::from_secs(10)
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ListenerTls {
    /// The listener's certificates. The first is used for callers that send no server name or an
    /// unknown one.
    pub certificates: Vec<CertificateFiles>,
    /// Names whose certificates are ordered by ACME.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acme: Vec<Arc<str>>,
    /// The allowed cipher suites. Empty means all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ciphers: Vec<CipherSuite>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strict_sni: bool,
    pub version_min: TlsVersion,
    pub client_auth: ClientAuth,
    /// PEM file with the CAs for client certificates.
    pub client_ca: Option<PathBuf>,
    /// File with the revocation lists of these CAs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_crl: Option<PathBuf>,
    /// The certificates that Kubernetes objects supply, by host. `None` if they supply none.
    #[serde(skip)]
    pub by_host: Option<HostCertificates>,
}

impl ListenerTls {
    /// Returns TLS settings whose only certificates are those from Kubernetes objects.
    pub fn for_objects(by_host: HostCertificates) -> Self {
        Self {
            certificates: Vec::new(),
            acme: Vec::new(),
            ciphers: Vec::new(),
            strict_sni: false,
            version_min: TlsVersion::Tls12,
            client_auth: ClientAuth::None,
            client_ca: None,
            client_crl: None,
            by_host: Some(by_host),
        }
    }
}

/// Certificates chosen by the host that their Kubernetes object names. The names in a certificate
/// do not count, or a tenant could take another's host.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HostCertificates {
    /// The certificate files of each host. TLS handshakes for a host without any are refused. A
    /// given file path always has the same content.
    pub hosts: Vec<(HostPattern, Vec<CertificateFiles>)>,
    /// Whether a connection for one of these hosts may carry requests for another.
    pub share_connections: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize)]
pub struct CertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientAuth {
    None,
    Optional,
    Required,
}

/// Returns whether two sockets cannot be bound to these addresses at the same time. An unspecified
/// address includes all addresses of its family. Port 0 never conflicts, because the system picks a
/// free port.
pub fn is_bind_conflict(a: SocketAddr, b: SocketAddr) -> bool {
    let family = a.is_ipv4() == b.is_ipv4();
    let includes = a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() == b.port() && a.port() != 0 && family && includes
}

/// A TLS cipher suite that shoal's listeners support.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(into = "&str")]
pub struct CipherSuite {
    /// The number of the cipher suite in the TLS handshake.
    pub code: u16,
    pub iana_name: &'static str,
    pub openssl_name: &'static str,
    pub version: TlsVersion,
}

impl CipherSuite {
    pub const ALL: [Self; 9] = [
        Self::tls12(
            0xc02b,
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            "ECDHE-ECDSA-AES128-GCM-SHA256",
        ),
        Self::tls12(
            0xc02c,
            "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
            "ECDHE-ECDSA-AES256-GCM-SHA384",
        ),
        Self::tls12(
            0xcca9,
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
            "ECDHE-ECDSA-CHACHA20-POLY1305",
        ),
        Self::tls12(
            0xc02f,
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "ECDHE-RSA-AES128-GCM-SHA256",
        ),
        Self::tls12(
            0xc030,
            "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
            "ECDHE-RSA-AES256-GCM-SHA384",
        ),
        Self::tls12(
            0xcca8,
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
            "ECDHE-RSA-CHACHA20-POLY1305",
        ),
        Self::tls13(0x1301, "TLS_AES_128_GCM_SHA256"),
        Self::tls13(0x1302, "TLS_AES_256_GCM_SHA384"),
        Self::tls13(0x1303, "TLS_CHACHA20_POLY1305_SHA256"),
    ];

    const fn tls12(code: u16, iana_name: &'static str, openssl_name: &'static str) -> Self {
        Self {
            code,
            iana_name,
            openssl_name,
            version: TlsVersion::Tls12,
        }
    }

    const fn tls13(code: u16, name: &'static str) -> Self {
        Self {
            code,
            iana_name: name,
            openssl_name: name,
            version: TlsVersion::Tls13,
        }
    }

    /// Whether `name` is the suite's IANA or OpenSSL name. Go, and so Traefik, also names the
    /// ChaCha20 suites without their hash.
    pub fn has_name(&self, name: &str) -> bool {
        let of_go = self
            .iana_name
            .strip_suffix("_SHA256")
            .filter(|rest| rest.ends_with("POLY1305"));
        [self.iana_name, self.openssl_name]
            .into_iter()
            .chain(of_go)
            .any(|known| known.eq_ignore_ascii_case(name))
    }
}

impl From<CipherSuite> for &str {
    fn from(suite: CipherSuite) -> Self {
        suite.iana_name
    }
}
