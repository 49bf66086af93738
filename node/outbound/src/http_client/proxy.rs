//! Connects through a forward HTTP proxy, as configured by the environment variables `HTTPS_PROXY`
//! and `NO_PROXY`.
//!
//! As in other programs, `HTTPS_PROXY` applies only to `https://` URLs. The proxy opens a `CONNECT`
//! tunnel, and TLS runs end to end through the tunnel, so that the proxy sees only the server's
//! name.

use super::{HostAddress, no_proxy::NoProxy};
use crate::upstream::{ConnectError, ConnectTarget, ConnectionPurpose};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use cluster::{BoxStream, World};
use config::{EndpointProtocol, Secret, percent};
use std::{collections::HashMap, io, sync::Arc, time::Duration};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The longest head of a proxy's response, in bytes.
const HEAD_MAX: usize = 8 * 1024;

/// Which of shoal's own requests go through a proxy. The default is none.
#[derive(Clone, Debug, Default)]
pub struct ProxySettings {
    /// The proxy of `HTTPS_PROXY`, if it is set. An address that cannot be used is an error only
    /// for requests that need the proxy.
    proxy: Option<Result<Arc<ProxyServer>, Arc<str>>>,
    exempt: NoProxy,
}

#[derive(Debug)]
pub(crate) struct ProxyServer {
    address: HostAddress,
    /// The value of `Proxy-Authorization`.
    authorization: Option<Secret>,
}

impl ProxySettings {
    /// Reads `HTTPS_PROXY` and `NO_PROXY`, or the same in lower case.
    pub fn from_environment(environment: &HashMap<String, String>) -> Self {
        let value = |names: [&str; 2]| {
            names
                .iter()
                .find_map(|name| environment.get(*name).filter(|value| !value.is_empty()))
        };

        Self {
            proxy: value(["HTTPS_PROXY", "https_proxy"])
                .map(|url| ProxyServer::parse(url).map(Arc::new).map_err(Arc::from)),
            exempt: value(["NO_PROXY", "no_proxy"])
                .map(|list| NoProxy::parse(list))
                .unwrap_or_default(),
        }
    }

    /// Returns the proxy for a server that is reached over TLS. A server on this machine never has
    /// one.
    pub(crate) fn for_server(
        &self,
        server: &HostAddress,
    ) -> Result<Option<&ProxyServer>, Arc<str>> {
        match &self.proxy {
            Some(proxy)
                if server.tls
                    && !server.is_local()
                    && !self.exempt.matches(&server.host, server.port) =>
            {
                match proxy {
                    Ok(proxy) => Ok(Some(proxy)),
                    Err(wrong) => Err(wrong.clone()),
                }
            }
            _ => Ok(None),
        }
    }
}

impl ProxyServer {
    /// Parses `http://user:password@host:port`, where only the host is required.
    fn parse(url: &str) -> Result<Self, String> {
        // The value is not part of the messages, because it may contain a password.
        let rest = match url.split_once("://") {
            None => url,
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some(_) => {
                return Err(
                    "HTTPS_PROXY must be an `http://` URL; other proxy types are not supported"
                        .to_string(),
                );
            }
        };

        let (login, address) = rest
            .rsplit_once('@')
            .map_or((None, rest), |(login, address)| (Some(login), address));
        let wrong =
            || "HTTPS_PROXY is not a valid address: expected `http://host:port`".to_string();
        if address.is_empty() || address.starts_with([':', '/']) {
            return Err(wrong());
        }

        let address = format!("http://{address}").parse().map_err(|_| wrong())?;
        let authorization = login.map(|login| {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            let plain = [
                &percent::decode(user.as_bytes())[..],
                b":",
                &percent::decode(password.as_bytes()),
            ]
            .concat();
            Secret::new(format!("Basic {}", STANDARD.encode(plain)))
        });

        Ok(Self {
            address,
            authorization,
        })
    }

    /// Opens a `CONNECT` tunnel to a server. `within` is the timeout for connecting to the proxy;
    /// the calling function has to limit the remaining steps.
    pub(super) async fn tunnel(
        &self,
        world: &dyn World,
        server: &ConnectTarget,
        within: Duration,
    ) -> Result<BoxStream, ConnectError> {
        server
            .name_servers
            .guard
            .check_host(&server.host, server.port)
            .map_err(ConnectError::Refused)?;

        let proxy = self
            .address
            .endpoint(EndpointProtocol::H1, server.name_servers.unguarded());
        let server = server.host_and_port();
        let failed = |error: String| {
            ConnectError::Refused(io::Error::other(format!("proxy {}: {error}", self.address)))
        };

        let dialed = proxy
            .dial(world, None, ConnectionPurpose::Requests, within)
            .await;
        let mut stream = dialed.map_err(|error| failed(error.to_string()))?.stream;
        let authorization = self
            .authorization
            .as_ref()
            .map(|value| format!("proxy-authorization: {}\r\n", value.reveal()));

        let request = format!(
            "CONNECT {server} HTTP/1.1\r\nhost: {server}\r\n{}\r\n",
            authorization.unwrap_or_default()
        );
        stream
            .write_all(request.as_bytes())
            .await
            .map_err(|error| failed(error.to_string()))?;

        match read_status(&mut stream).await {
            Ok(200..=299) => Ok(stream),
            Ok(407) => Err(failed(
                "authentication required (407); set `HTTPS_PROXY=http://user:password@host:port`"
                    .to_string(),
            )),
            Ok(status) => Err(failed(format!(
                "CONNECT to {server} was rejected with status {status}"
            ))),
            Err(error) => Err(failed(error.to_string())),
        }
    }
}

/// Reads the head of the response to `CONNECT` and returns its status.
async fn read_status(stream: &mut BoxStream) -> io::Result<u16> {
    let mut head = Vec::with_capacity(1_024);
    loop {
        if head.len() >= HEAD_MAX {
            return Err(io::Error::other("response headers are too large"));
        }
        if stream.read_buf(&mut head).await? == 0 {
            return Err(io::Error::other("connection closed by the proxy"));
        }

        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = response
            .parse(&head)
            .map_err(|error| io::Error::other(format!("invalid HTTP response: {error}")))?;
        let (httparse::Status::Complete(end), Some(status)) = (parsed, response.code) else {
            continue;
        };

        // In TLS the client speaks first. What follows a refusal is its body.
        if (200..=299).contains(&status) && end != head.len() {
            return Err(io::Error::other(
                "received unexpected data after the CONNECT response",
            ));
        }

        return Ok(status);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use real_world::{RealWorld, resolve::NameServers};
    use std::future::poll_fn;

    fn settings(variables: &[(&str, &str)]) -> ProxySettings {
        ProxySettings::from_environment(
            &variables
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
        )
    }

    /// Returns the address of the proxy for a URL, `direct`, or an error.
    fn proxy_for(settings: &ProxySettings, server: &str) -> String {
        match settings.for_server(&server.parse().expect("an address")) {
            Ok(Some(proxy)) => proxy.address.to_string(),
            Ok(None) => "direct".to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn only_https_to_other_machines_uses_the_proxy() {
        let settings = settings(&[
            ("HTTPS_PROXY", "http://proxy.test:3128"),
            ("no_proxy", ".inside.test"),
        ]);

        for (server, proxy) in [
            ("https://login.example", "http://proxy.test:3128"),
            ("http://login.example", "direct"),
            ("https://login.inside.test", "direct"),
            ("https://localhost", "direct"),
            ("https://127.0.0.1:8443", "direct"),
            ("https://[::1]:8443", "direct"),
        ] {
            assert_eq!(proxy_for(&settings, server), proxy, "{server}");
        }
    }

    #[test]
    fn a_proxy_is_read_as_other_programs_read_it() {
        for (value, proxy) in [
            ("proxy.test:3128", "http://proxy.test:3128"),
            ("http://proxy.test", "http://proxy.test:80"),
            ("HTTP://proxy.test:1/", "http://proxy.test:1"),
            (
                "http://me:secret@proxy.test:3128/",
                "http://proxy.test:3128",
            ),
            ("", "direct"),
        ] {
            assert_eq!(
                proxy_for(
                    &settings(&[("HTTPS_PROXY", ""), ("https_proxy", value)]),
                    "https://a.test"
                ),
                proxy,
                "{value}"
            );
        }
    }

    #[test]
    fn a_wrong_proxy_is_an_error_that_does_not_show_its_password() {
        for value in [
            "socks5://me:secret@proxy.test",
            "http://me:secret@proxy test",
            "http://me:secret@",
        ] {
            let settings = settings(&[("HTTPS_PROXY", value)]);
            let error = proxy_for(&settings, "https://a.test");
            assert!(
                error.starts_with("HTTPS_PROXY ") && !error.contains("secret"),
                "{error}"
            );
        }
    }

    /// Asks a proxy on loopback, which answers with `response`, for a tunnel to `login.test`.
    /// Returns the request that it got.
    async fn connect(response: &str) -> (Result<BoxStream, ConnectError>, String) {
        let world = RealWorld::new();
        let mut listener = world
            .listen(([127, 0, 0, 1], 0).into())
            .await
            .expect("a free port");
        let proxy = ProxyServer::parse(&format!("http://me:secret@{}", listener.address()))
            .expect("a proxy");
        let server: HostAddress = "https://login.test".parse().expect("an address");
        let server = server.endpoint(EndpointProtocol::Auto, NameServers::default());

        let proxying = async {
            let (mut stream, _) = poll_fn(|cx| listener.poll_accept(cx))
                .await
                .expect("a connection");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert!(stream.read_buf(&mut request).await.expect("a request") > 0);
            }

            stream
                .write_all(response.as_bytes())
                .await
                .expect("an open connection");
            String::from_utf8(request).expect("text")
        };

        tokio::join!(
            proxy.tunnel(&world, &server, Duration::from_secs(5)),
            proxying
        )
    }

    #[tokio::test]
    async fn the_proxy_resolves_the_name_and_gets_the_login() {
        let (tunnel, request) = connect("HTTP/1.1 200 Connection established\r\n\r\n").await;
        tunnel.expect("a tunnel");
        let login = STANDARD.encode("me:secret");
        assert_eq!(
            request,
            format!(
                "CONNECT login.test:443 HTTP/1.1\r\nhost: login.test:443\r\n\
                 proxy-authorization: Basic {login}\r\n\r\n"
            )
        );
    }

    #[tokio::test]
    async fn a_refusal_names_the_proxy_and_its_reason() {
        for (response, reason) in [
            (
                "HTTP/1.1 407 Login\r\ncontent-length: 4\r\n\r\nbody",
                "authentication required (407)",
            ),
            (
                "HTTP/1.1 403 Forbidden\r\n\r\n",
                "CONNECT to login.test:443 was rejected with status 403",
            ),
            (
                "HTTP/1.1 200 OK\r\n\r\nhello",
                "received unexpected data after the CONNECT response",
            ),
            (
                "SSH-2.0\r\n\r\n",
                "invalid HTTP response: invalid HTTP version",
            ),
            ("HTTP/1.1 2", "connection closed by the proxy"),
        ] {
            let error = connect(response)
                .await
                .0
                .err()
                .expect("a refusal")
                .to_string();
            assert!(
                error.starts_with("proxy http://127.0.0.1:")
                    && error.contains(reason)
                    && !error.contains("secret"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_login_may_be_escaped_and_is_never_printed() {
        let proxy = ProxyServer::parse("http://me:p%40ss%@proxy.test").expect("a proxy");
        assert_eq!(
            proxy.authorization.as_ref().expect("a login").reveal(),
            format!("Basic {}", STANDARD.encode("me:p@ss%"))
        );
        assert!(!format!("{proxy:?}").contains("Basic"));
    }
}
