//! Sends requests to an ACME CA with shoal's own HTTP client, and remembers the status and
//! `Retry-After` of its latest response.

use bytes::Bytes;
use cluster::{BoxFuture, World, lock, url_secrets};
use config::{AcmeConfig, EndpointProtocol, EndpointTls};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use outbound::{
    Outbound,
    http_client::{BodyLimit, FetchOptions, HttpClientError, fetch, redirect_note},
};
use protocol::field_values::retry_after;
use serde_json::Value;
use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tls::{SystemRoots, TlsError, UpstreamTls};

/// The timeout of each request to the CA.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The most bytes of a CA's response that are read.
const ANSWER_MAX: usize = 256 << 10;

/// The status of a response from the ACME CA, and the seconds of its `Retry-After`.
type AnswerHead = (StatusCode, Option<u64>);

#[derive(Clone)]
pub(super) struct Authority {
    outbound: Arc<Outbound>,
    tls: Arc<UpstreamTls>,
    /// Whether `http://` URLs are allowed, which they are if the ACME directory has such a URL.
    is_plain: bool,
    latest: Arc<Mutex<Option<AnswerHead>>>,
    /// The latest order that had a list of authorizations.
    latest_order: Arc<Mutex<Value>>,
}

/// Why a request to the CA has brought neither a result nor an ACME problem document.
#[derive(Debug, thiserror::Error)]
enum CaRequestError {
    #[error("the CA returned a non-HTTPS URL: {url}")]
    NotHttps { url: String },
    #[error("{}: {source}", url_secrets::hide(.url))]
    Fetch {
        url: String,
        source: HttpClientError,
    },
    #[error(
        "{} returned status {}{}",
        url_secrets::hide(.url),
        .status.as_u16(),
        redirect_note(.status)
    )]
    Status { url: String, status: StatusCode },
}

/// Loads the TLS settings for connections to the ACME CA, and reads the file `ca`. Blocks.
pub fn load_tls(
    config: &AcmeConfig,
    roots: &SystemRoots,
    world: &dyn World,
) -> Result<UpstreamTls, TlsError> {
    let settings = EndpointTls {
        ca: config.ca.clone(),
        ..EndpointTls::default()
    };
    UpstreamTls::load(
        &settings,
        EndpointProtocol::H1,
        roots,
        &|path: &Path| world.disk().read(path),
        world.wall_time(),
    )
}

impl Authority {
    /// Creates a client for the ACME CA. Blocks on reading the file `ca`.
    pub(super) fn new(config: &AcmeConfig, outbound: Arc<Outbound>) -> Result<Self, TlsError> {
        let tls = Arc::new(load_tls(config, &outbound.system_roots, &*outbound.world)?);
        Ok(Self {
            outbound,
            tls,
            is_plain: config.directory.starts_with("http://"),
            latest: Arc::default(),
            latest_order: Arc::default(),
        })
    }

    /// Returns the status and `Retry-After` of the CA's response to the latest request. `None` if
    /// that got no response.
    pub(super) fn latest(&self) -> Option<AnswerHead> {
        *lock(&self.latest)
    }

    /// Fetches the window in which the CA wants a certificate renewed (RFC 9773). `None` if the CA
    /// names none.
    pub(super) async fn renewal_window(
        &self,
        directory: &str,
        (key, serial): &(String, String),
    ) -> Option<(u64, u64)> {
        let directory = self.document(directory).await?;
        let advice = self
            .document(&format!(
                "{}/{key}.{serial}",
                directory["renewalInfo"].as_str()?.trim_end_matches('/')
            ))
            .await?;

        let time = |name: &str| {
            u64::try_from(
                advice["suggestedWindow"][name]
                    .as_str()?
                    .parse::<jiff::Timestamp>()
                    .ok()?
                    .as_second(),
            )
            .ok()
        };

        Some((time("start")?, time("end")?)).filter(|(start, end)| start < end)
    }

    async fn document(&self, url: &str) -> Option<Value> {
        let response = self
            .send(Request::get(url).body(Full::default()).ok()?)
            .await
            .ok()?;
        if response.status() != StatusCode::OK {
            return None;
        }
        serde_json::from_slice(response.body()).ok()
    }

    async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, CaRequestError> {
        *lock(&self.latest) = None;
        let url = request.uri().to_string();
        if !self.is_plain && !url.starts_with("https://") {
            return Err(CaRequestError::NotHttps { url });
        }

        request.headers_mut().insert(
            header::USER_AGENT,
            HeaderValue::from_static(concat!("shoal/", env!("CARGO_PKG_VERSION"))),
        );

        let Outbound {
            world,
            proxy,
            upstreams,
            ..
        } = &*self.outbound;
        let options = FetchOptions {
            protocol: EndpointProtocol::H1,
            tls: Some(&self.tls),
            proxy,
            name_servers: &upstreams.name_servers,
            within: TIMEOUT,
            body: BodyLimit::Whole(ANSWER_MAX),
        };

        let mut answer =
            fetch(&**world, request, options)
                .await
                .map_err(|source| CaRequestError::Fetch {
                    url: url.clone(),
                    source,
                })?;
        *lock(&self.latest) = Some((
            answer.status,
            retry_after(&answer.headers, Some(world.wall_time()))
                .map(|wait| wait.as_secs_f64().ceil() as u64),
        ));

        // The library would add it to the system's clock, and panic at a large number.
        answer.headers.remove(header::RETRY_AFTER);
        let is_problem = || {
            serde_json::from_slice::<Value>(&answer.body)
                .is_ok_and(|problem| problem["type"].is_string())
        };

        if !answer.status.is_success() && !is_problem() {
            return Err(CaRequestError::Status {
                url,
                status: answer.status,
            });
        }

        let mut response = Response::new(self.with_authorizations(Bytes::from(answer.body)));
        (*response.status_mut(), *response.headers_mut()) = (answer.status, answer.headers);

        Ok(response)
    }

    /// Gives an order its authorizations back. Vault sends `null` for those of a failed order, which
    /// the library cannot read, and only they have the reason.
    fn with_authorizations(&self, body: Bytes) -> Bytes {
        let mut order: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !order["finalize"].is_string() {
            return body;
        }

        let mut latest = lock(&self.latest_order);
        if order["authorizations"].is_array() {
            *latest = order;
            return body;
        }

        order["authorizations"] = if latest["finalize"] == order["finalize"] {
            latest["authorizations"].clone()
        } else {
            Value::Array(Vec::new())
        };
        order.to_string().into()
    }
}

impl HttpClient for Authority {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let authority = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let is_directory = head.method == http::Method::GET;
            let Ok(body) = body.collect().await;
            let sent = authority
                .send(Request::from_parts(head, Full::new(body.to_bytes())))
                .await;
            let (parts, body) = sent.map_err(|why| Error::Other(why.into()))?.into_parts();

            // The library reads a directory whatever the status is.
            if is_directory
                && !parts.status.is_success()
                && let Ok(problem) = serde_json::from_slice(&body)
            {
                return Err(Error::Api(problem));
            }

            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}
