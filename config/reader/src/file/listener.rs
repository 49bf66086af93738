//! The tables `[listen.NAME]` and `tls`.

use super::{
    COUNT_MAX, KIB, MIB,
    choice::{HttpsRedirectChoice, TlsChoice},
    quantity::{BoundedInt, BoundedSize, DurationOrNone, DurationOrZero},
    reader::SharedStr,
    reference::InputFile,
    section::section,
    text::RedirectStatus,
    value::{BuiltinPath, ListenerProtocol, OneOrMany, SpannedList},
};
use config::UnderscoreRule;
use ipnet::IpNet;
use std::{net::SocketAddr, time::Duration};

section! {
    /// An address on which the node accepts requests.
    ListenTable {
        /// One or more addresses with ports to listen on. `[::]:80` accepts IPv6 only;
        /// `["0.0.0.0:80", "[::]:80"]` accepts both.
        bind: OneOrMany<SocketAddr> = required,
        /// HTTP versions that the listener accepts. With TLS, the version is negotiated by ALPN;
        /// without TLS, `h2` requires prior knowledge.
        http: SpannedList<ListenerProtocol> = ["h1", "h2"],
        /// TLS termination settings, or `"none"` for plaintext. Set this unless only this machine
        /// can reach the listener. Certificates are reloaded when their files change. `"ingress"`
        /// uses only the certificates of [Ingresses](from-ingress-nginx.md).
        tls: TlsChoice,
        /// Networks whose connections must start with a PROXY protocol header. Connections from
        /// other networks are refused.
        proxy_protocol: SpannedList<IpNet> = [],
        /// Built-in endpoints that the listener serves. `health`: `/livez`, `/readyz` and
        /// `/startupz`. `ratelimit`: `/ratelimit/status`, where callers with an API key see what is
        /// left of their limits, and `/ratelimit/usage`. `metrics`: `/metrics` without a token, so
        /// use it only on internal listeners. `auth`: the token endpoint `/auth` and its related
        /// paths (see `[tokens]`). `jwks`: only the public keys for these tokens, at
        /// `/.well-known/jwks.json`. `envoy_ratelimit`: Envoy's rate limit service, for limits with
        /// `envoy`; it requires `client_ca` unless the listener is on a loopback address.
        serve: SpannedList<BuiltinPath> = [],
        /// Redirects HTTP requests to HTTPS. This does not apply to the built-in endpoints in
        /// `serve`, to routes that name this listener in `listen`, or to callers that reached a
        /// trusted proxy over HTTPS.
        redirect: HttpsRedirectChoice,
        /// What to do with request headers whose name contains `_`, which many servers read as `-`:
        /// remove them, pass them on, or reject the request with 400. Names that imitate a header
        /// set by shoal, such as `X_Forwarded_For`, are never passed on. For `transparent` routes
        /// the default is `keep`.
        underscores_in_headers: UnderscoreRule = "drop",
        /// Maximum number of connections on this listener; further connections are closed
        /// immediately.
        max_connections: BoundedInt<1, COUNT_MAX> = 10000,
        /// Size limits and timeouts for the listener's requests and connections.
        bounds: BoundsTable = {},
    }
}

section! {
    /// A redirect from http to https.
    HttpsRedirectTable {
        /// HTTPS port to redirect to.
        port: BoundedInt<1, 65_535> = 443,
        /// Status of the redirect: 301, 302, 303, 307 or 308. 307 and 308 preserve the request
        /// method.
        status: RedirectStatus = 308,
    }
}

section! {
    /// Size limits and timeouts for requests and connections. `transparent` routes have [other
    /// defaults](applications.md#what-changes).
    BoundsTable {
        /// Maximum size of the request line and headers; larger requests get 431. A low value
        /// breaks large cookies.
        head_size: BoundedSize<{ 8 * KIB }, MIB> = "32KiB",
        /// Maximum number of request headers; requests with more get 431.
        head_count: BoundedInt<1, 1000> = 100,
        /// Maximum size of the path and query; longer requests get 414. The URI also counts against
        /// `head_size`, which gives 431.
        uri_size: BoundedSize<64, { 64 * KIB }> = "8KiB",
        /// Timeout for receiving all request headers. A long timeout lets slow callers hold
        /// connections open.
        head_timeout: Duration = "10s",
        /// How long a connection may be idle between requests. Must be longer than the idle timeout
        /// of any load balancer in front of shoal.
        keep_alive: Duration = "75s",
        /// Maximum time without data while a request body is being received.
        body_idle: DurationOrNone = "15s",
        /// Minimum transfer rate of a request body in bytes per second, enforced after the first
        /// ten seconds.
        body_rate_min: BoundedSize<0, { 1024 * MIB }> = "500B",
        /// Maximum time without progress while a response is being sent. After that, the connection
        /// is closed.
        write_stall: DurationOrNone = "30s",
        /// How long a response may take to begin, and how long it may pause, after an HTTP/1 caller
        /// has closed its sending side. Most such callers have disconnected, but a few still wait
        /// for the response. `"0s"` cancels the request immediately, as nginx does; use it in front
        /// of language models.
        half_closed: DurationOrZero = "10s",
        /// Timeout of the TLS handshake.
        tls_handshake: Duration = "5s",
        /// Maximum number of requests on one connection, after which it is closed gracefully.
        requests_per_connection: BoundedInt<1, COUNT_MAX> = 10000,
        /// Maximum number of concurrent streams per HTTP/2 connection.
        h2_streams: BoundedInt<1, 100_000> = 100,
        /// Maximum number of HTTP/2 control frames within ten seconds without a completed stream.
        /// Beyond that, the connection is closed.
        h2_control_frames: BoundedInt<10, 1_000_000> = 1000,
    }
}

section! {
    /// TLS settings of a listener. Changed files are reloaded without a restart.
    TlsTable {
        /// PEM file with the server certificate and its chain, in any order.
        cert: InputFile,
        /// PEM file with the private key of the server certificate.
        key: InputFile,
        /// Several certificates instead of `cert` and `key`, selected by the server name that the
        /// caller requests (SNI). The first is used for unknown or missing names.
        certificates: SpannedList<CertificateTable>,
        /// Host names for which certificates are ordered and renewed automatically from the CA in
        /// `[acme]`, one per name. If certificate files are also configured, they are used for a
        /// name until its certificate has been issued.
        acme: OneOrMany<SharedStr>,
        /// Cipher suites to accept, by their IANA or OpenSSL names, as a list or separated by
        /// colons. A list without TLS 1.3 suites restricts only TLS 1.2. Default: all supported
        /// suites, each of which has forward secrecy and authenticated encryption.
        ciphers: OneOrMany<SharedStr>,
        /// Whether the TLS handshake is refused unless the requested server name (SNI) matches one
        /// of the certificates.
        strict_sni: bool = false,
        /// Minimum TLS version to accept.
        min: config::TlsVersion = "1.2",
        /// PEM file with the CA certificates used to verify client certificates (mutual TLS).
        client_ca: InputFile,
        /// File with the certificate revocation lists (CRL) for client certificates: in PEM, one
        /// for each CA in their chains, or one in DER.
        client_crl: InputFile,
        /// Whether callers must present a client certificate. Default: `"required"` with
        /// `client_ca`, otherwise `"none"`.
        client_auth: config::ClientAuth,
    }
}

section! {
    /// A certificate with its key.
    CertificateTable {
        /// PEM file with the server certificate and its chain, in any order.
        cert: InputFile = required,
        /// PEM file with the private key of the server certificate.
        key: InputFile = required,
    }
}
