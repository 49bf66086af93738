//! HTTP client for the requests that shoal sends on its own behalf. Health probes and operators'
//! commands connect directly. Requests to token issuers, token endpoints, ACME CAs, Key Vault and
//! OTLP collectors use `fetch`, which applies [`ProxySettings`].
//!
//! Unless a request uses a `KeptConnection` or a `ConnectionPool`, it gets a new connection, which
//! is closed after the response.
//! The response body is read up to a size limit, and redirects are not followed. Requests
//! that are forwarded for callers use the connection pools in [`crate::upstream`]
//! instead.

mod host_address;
mod kept;
mod no_proxy;
mod pool;
mod proxy;
mod stream;

pub use host_address::{HostAddress, parse_url};
pub(crate) use kept::KeptConnection;
pub use pool::ConnectionPool;
pub use proxy::ProxySettings;
pub(crate) use stream::ResponseStream;

use crate::upstream::{ConnectError, ConnectTarget, ConnectionPurpose, DialedConnection};
use bytes::Bytes;
use cluster::{World, url_secrets};
use config::EndpointProtocol;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header,
    uri::{InvalidUri, Scheme},
};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proxy::ProxyServer;
use real_world::resolve::NameServers;
use std::{
    fmt,
    future::{Future, poll_fn},
    io,
    pin::pin,
    task::Poll,
    time::Duration,
};
use tls::{UpstreamTls, describe_handshake_error_for};

/// The server that a request is sent to, and how it is reached.
pub struct HttpTarget<'a> {
    endpoint: &'a ConnectTarget,
    tls: Option<&'a UpstreamTls>,
    authority: &'a HeaderValue,
    proxy: Option<&'a ProxyServer>,
}

/// How [`fetch`] reaches a server, how long it waits, and how much it reads.
pub struct FetchOptions<'a> {
    pub protocol: EndpointProtocol,
    /// The TLS settings for `https://`. They may be missing for `http://`.
    pub tls: Option<&'a UpstreamTls>,
    pub proxy: &'a ProxySettings,
    pub name_servers: &'a NameServers,
    /// The time limit of the whole exchange.
    pub within: Duration,
    pub body: BodyLimit,
}

/// How much of a response's body is read, in bytes.
#[derive(Clone, Copy)]
pub enum BodyLimit {
    /// Reads the whole body; a longer one is an error.
    Whole(usize),
    /// Reads the first bytes and ignores the rest.
    Prefix(usize),
}

#[derive(Clone)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
    /// The trailers, which are only known if the body was read to its end.
    pub trailers: Option<HeaderMap>,
}

impl HttpResponse {
    /// Returns the status code of a gRPC call, from the trailers, or from the headers if the call
    /// failed at once.
    pub fn grpc_status(&self) -> Option<u32> {
        let status = |headers: &HeaderMap| headers.get("grpc-status")?.to_str().ok()?.parse().ok();
        self.trailers
            .as_ref()
            .and_then(status)
            .or_else(|| status(&self.headers))
    }
}

/// Returns what a message about an unexpected status adds if that status is a redirect.
pub fn redirect_note(status: &StatusCode) -> &'static str {
    if status.is_redirection() {
        "; redirects are not followed"
    } else {
        ""
    }
}

/// Why an HTTP request that shoal sends on its own behalf has failed.
#[derive(Debug)]
pub enum HttpClientError {
    /// The URL is not one that `fetch` supports.
    Url(String),
    /// Name resolution, the TCP connection or the TLS handshake has failed.
    Connect(ConnectError),
    /// The request cannot be written for this protocol.
    Request(http::Error),
    /// Sending the request, or reading the head of the response, has failed.
    Head(hyper::Error),
    Body(hyper::Error),
    /// The body is longer than [`BodyLimit::Whole`] allows.
    BodyTooLong,
    /// The server closed the connection before the response was complete.
    Closed,
    TimedOut,
}

impl std::error::Error for HttpClientError {}

impl HttpClientError {
    /// Describes a failed request to an issuer or a token endpoint, whose CAs are named by `ca`.
    pub fn for_issuer(&self) -> String {
        match self {
            Self::Connect(ConnectError::Tls(error)) => {
                format!("tls: {}", describe_handshake_error_for(error, "ca"))
            }
            other => other.to_string(),
        }
    }
}

impl fmt::Display for HttpClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(error) => f.write_str(&url_secrets::hide(error)),
            Self::Connect(error) => write!(f, "{error}"),
            Self::Request(error) => write!(f, "cannot build the request: {error}"),
            Self::Head(error) => write!(f, "invalid HTTP response: {error}"),
            Self::Body(error) => write!(f, "incomplete response: {error}"),
            Self::BodyTooLong => f.write_str("response body is too large"),
            Self::Closed => f.write_str("connection closed by the server"),
            Self::TimedOut => f.write_str("request timed out"),
        }
    }
}

/// Sends a request to an issuer, a token endpoint or a receiver of telemetry, through the proxy if
/// there is one for it, and reads the response. The URI of the request is the whole URL.
///
/// Probes, operators' commands, external authorisation, the Kubernetes API and metadata services
/// are on the same network, and use [`HttpTarget::direct`].
pub async fn fetch(
    world: &dyn World,
    request: Request<Full<Bytes>>,
    options: FetchOptions<'_>,
) -> Result<HttpResponse, HttpClientError> {
    fetch_with(None, world, request, options).await
}

/// As [`fetch`], on a connection of the pool if one is given. Its TLS has to offer only HTTP/1.1.
pub async fn fetch_with(
    pool: Option<&ConnectionPool>,
    world: &dyn World,
    mut request: Request<Full<Bytes>>,
    options: FetchOptions<'_>,
) -> Result<HttpResponse, HttpClientError> {
    let (address, path) = parse_url(&request.uri().to_string()).map_err(HttpClientError::Url)?;
    *request.uri_mut() = path
        .parse()
        .map_err(|error: InvalidUri| HttpClientError::Request(error.into()))?;
    let proxy = options
        .proxy
        .for_server(&address)
        .map_err(|wrong| HttpClientError::Url(wrong.to_string()))?;

    let tls = if address.tls {
        let missing = || {
            HttpClientError::Connect(ConnectError::Tls(io::Error::other(
                "no trusted CAs were loaded",
            )))
        };
        Some(options.tls.ok_or_else(missing)?)
    } else {
        None
    };

    let endpoint = address.endpoint(options.protocol, options.name_servers.clone());
    let target = HttpTarget {
        proxy,
        ..HttpTarget::direct(&endpoint, tls, &endpoint.authority)
    };
    match pool {
        Some(pool) => pool.send(&target, world, request, &options).await,
        None => {
            target
                .send(world, request, options.within, options.body)
                .await
        }
    }
}

impl<'a> HttpTarget<'a> {
    /// A target that is connected to without a proxy.
    ///
    /// `authority` is the host that the request names. `tls` is set if the target speaks TLS;
    /// [`UpstreamTls::load`] also takes a custom CA and a client certificate.
    pub fn direct(
        endpoint: &'a ConnectTarget,
        tls: Option<&'a UpstreamTls>,
        authority: &'a HeaderValue,
    ) -> Self {
        Self {
            endpoint,
            tls,
            authority,
            proxy: None,
        }
    }

    /// Sends a request, whose URI has only a path and a query, and reads the response. `within`
    /// bounds all of it, name resolution included.
    pub async fn send(
        &self,
        world: &dyn World,
        request: Request<Full<Bytes>>,
        within: Duration,
        limit: BodyLimit,
    ) -> Result<HttpResponse, HttpClientError> {
        let exchange = async {
            let connection = self
                .connect(world, within)
                .await
                .map_err(HttpClientError::Connect)?;
            self.send_on(connection, request, limit).await
        };

        tokio::time::timeout(within, exchange)
            .await
            .unwrap_or(Err(HttpClientError::TimedOut))
    }

    /// Opens the connection. This is the first step of [`HttpTarget::send`], for code that needs
    /// the result of connecting before it sends the request.
    pub async fn connect(
        &self,
        world: &dyn World,
        within: Duration,
    ) -> Result<DialedConnection, ConnectError> {
        let Some(proxy) = self.proxy else {
            return self
                .endpoint
                .dial(world, self.tls, ConnectionPurpose::Requests, within)
                .await;
        };

        let dialed = async {
            let tunnel = proxy.tunnel(world, self.endpoint, within).await?;
            self.endpoint
                .secure(world, tunnel, self.tls, ConnectionPurpose::Requests)
                .await
        };

        tokio::time::timeout(within, dialed)
            .await
            .unwrap_or(Err(ConnectError::TimedOut))
    }

    /// Sends a request on an open connection and reads the response: the second step of
    /// [`HttpTarget::send`]. It has no deadline of its own.
    pub async fn send_on(
        &self,
        connection: DialedConnection,
        mut request: Request<Full<Bytes>>,
        limit: BodyLimit,
    ) -> Result<HttpResponse, HttpClientError> {
        let io = TokioIo::new(connection.stream);
        if connection.is_h2 {
            *request.uri_mut() = self
                .absolute(request.uri())
                .map_err(HttpClientError::Request)?;

            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io)
                .await
                .map_err(HttpClientError::Head)?;
            return drive(connection, async move {
                read_response(
                    sender
                        .send_request(request)
                        .await
                        .map_err(HttpClientError::Head)?,
                    limit,
                )
                .await
            })
            .await;
        }

        request
            .headers_mut()
            .insert(header::HOST, self.authority.clone());

        let (mut sender, connection) = http1::handshake(io).await.map_err(HttpClientError::Head)?;
        drive(connection, async move {
            read_response(
                sender
                    .send_request(request)
                    .await
                    .map_err(HttpClientError::Head)?,
                limit,
            )
            .await
        })
        .await
    }

    fn absolute(&self, path: &Uri) -> Result<Uri, http::Error> {
        let scheme = if self.endpoint.tls {
            Scheme::HTTPS
        } else {
            Scheme::HTTP
        };

        let path = path.path_and_query().map_or("/", |path| path.as_str());
        Uri::builder()
            .scheme(scheme)
            .authority(self.authority.as_bytes())
            .path_and_query(path)
            .build()
    }
}

/// Polls a connection for as long as the exchange on it lasts.
async fn drive(
    connection: impl Future,
    exchange: impl Future<Output = Result<HttpResponse, HttpClientError>>,
) -> Result<HttpResponse, HttpClientError> {
    let mut connection = pin!(connection);
    let mut exchange = pin!(exchange);
    let mut is_open = true;
    poll_fn(|cx| {
        // The exchange reports an error of the connection, too, so its own result is not needed.
        if is_open && connection.as_mut().poll(cx).is_ready() {
            is_open = false;
        }

        match exchange.as_mut().poll(cx) {
            Poll::Pending if !is_open => Poll::Ready(Err(HttpClientError::Closed)),
            polled => polled,
        }
    })
    .await
}

/// Reads the body of a response.
pub(crate) async fn read_response(
    response: Response<Incoming>,
    limit: BodyLimit,
) -> Result<HttpResponse, HttpClientError> {
    let (head, mut incoming) = response.into_parts();
    let mut response = HttpResponse {
        status: head.status,
        headers: head.headers,
        body: Vec::new(),
        trailers: None,
    };
    loop {
        let room = match limit {
            BodyLimit::Prefix(max) if response.body.len() == max => break,
            BodyLimit::Prefix(max) | BodyLimit::Whole(max) => max - response.body.len(),
        };

        let Some(frame) = incoming.frame().await else {
            break;
        };

        match frame.map_err(HttpClientError::Body)?.into_data() {
            Ok(data) if data.len() > room && matches!(limit, BodyLimit::Whole(_)) => {
                return Err(HttpClientError::BodyTooLong);
            }
            Ok(data) => response
                .body
                .extend_from_slice(&data[..data.len().min(room)]),
            Err(frame) => response.trailers = frame.into_trailers().ok(),
        }
    }

    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::EndpointProtocol;
    use real_world::{RealWorld, resolve::NameServers};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Sends a request to a server on loopback that writes `response` and keeps the connection
    /// open.
    async fn exchange(response: &str, limit: BodyLimit) -> Result<HttpResponse, HttpClientError> {
        let world = RealWorld::new();
        let mut listener = world
            .listen(([127, 0, 0, 1], 0).into())
            .await
            .expect("a free port");
        let address: HostAddress = listener.address().to_string().parse().expect("an address");
        let endpoint = address.endpoint(EndpointProtocol::H1, NameServers::default());
        let target = HttpTarget::direct(&endpoint, None, &endpoint.authority);

        let server = async {
            let (mut stream, _) = poll_fn(|cx| listener.poll_accept(cx))
                .await
                .expect("a connection");
            assert!(stream.read(&mut [0; 1_024]).await.expect("a request") > 0);

            stream
                .write_all(response.as_bytes())
                .await
                .expect("an open connection");
            stream
        };

        let request = Request::get("/").body(Full::default()).expect("a request");
        tokio::join!(
            target.send(&world, request, Duration::from_secs(1), limit),
            server
        )
        .0
    }

    #[tokio::test]
    async fn a_longer_body_is_an_error_or_is_cut() {
        let response = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";
        for (limit, expected) in [
            (BodyLimit::Whole(5), "hello"),
            (BodyLimit::Prefix(9), "hello"),
            (BodyLimit::Prefix(4), "hell"),
        ] {
            assert_eq!(
                exchange(response, limit).await.expect("a response").body,
                expected.as_bytes()
            );
        }

        assert!(matches!(
            exchange(response, BodyLimit::Whole(4)).await,
            Err(HttpClientError::BodyTooLong)
        ));
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed() {
        let response = exchange(
            "HTTP/1.1 302 Found\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n",
            BodyLimit::Whole(0),
        )
        .await;
        assert_eq!(response.expect("a response").status, 302);
    }

    #[tokio::test]
    async fn an_error_names_the_step_that_failed() {
        assert!(matches!(
            exchange("SSH-2.0\r\n\r\n", BodyLimit::Whole(9)).await,
            Err(HttpClientError::Head(_))
        ));
        assert!(matches!(
            exchange(
                "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhell",
                BodyLimit::Whole(9)
            )
            .await,
            Err(HttpClientError::TimedOut)
        ));
    }
}
