//! Client for the Kubernetes API server.
//!
//! The client authenticates as the pod's service account. The account's token and the server's CA
//! certificate are reread for each request, because the kubelet replaces them while the node runs.
//! Requests never go through a proxy.

mod collection;
mod outage_log;
mod pod_watches;
mod service_changes;
mod service_watch;
mod session;
mod watch_stream;

pub use collection::{Collection, ListPage, SILENCE_MAX, STABLE, may_resume};
pub use pod_watches::PodWatches;
pub use session::ApiSession;
pub use watch_stream::WatchEvent;
pub(crate) use watch_stream::WatchStream;

use crate::{
    http_client::{BodyLimit, HttpClientError, HttpResponse, HttpTarget, parse_url},
    upstream::ConnectTarget,
};
use bytes::Bytes;
use cluster::{World, offload};
use config::{EndpointProtocol, EndpointTls, KubernetesConfig};
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::Full;
use real_world::resolve::NameServers;
use serde_json::Value;
use std::{collections::HashMap, fmt, io, path::PathBuf, sync::Arc, time::Duration};
use tls::{SystemRoots, TlsError, UpstreamTls};

/// How long a request may take, or the start of a watch.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The longest response that is read, in bytes. The server refuses objects of more than 1.5 MiB,
/// but lists have many.
const RESPONSE_MAX: usize = 16 << 20;

/// Where the API server is, and how to sign in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ApiServer {
    /// The URL of the API server, such as `https://10.0.0.1:443`.
    pub url: Arc<str>,
    /// File with the token of the service account.
    pub token: PathBuf,
    /// PEM file with the server's CA.
    pub ca: PathBuf,
}

/// The directory in which the kubelet mounts the credentials of a pod's service account.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

impl ApiServer {
    /// Returns the API server of the pod that has these variables.
    pub fn for_pod(environment: &HashMap<String, String>) -> Option<Self> {
        let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty());
        let (host, port) = (
            variable("KUBERNETES_SERVICE_HOST")?,
            variable("KUBERNETES_SERVICE_PORT")?,
        );
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.clone()
        };

        let [token, ca] = ["token", "ca.crt"].map(|name| PathBuf::from(SERVICE_ACCOUNT).join(name));
        Some(Self {
            url: format!("https://{host}:{port}").into(),
            token,
            ca,
        })
    }
}

impl From<&KubernetesConfig> for ApiServer {
    fn from(config: &KubernetesConfig) -> Self {
        Self {
            url: config.server.clone(),
            token: config.token.clone(),
            ca: config.ca.clone(),
        }
    }
}

pub struct KubernetesApi {
    world: Arc<dyn World>,
    server: ApiServer,
}

#[derive(Debug)]
pub enum ApiError {
    /// The address of the server is not a URL.
    Url(String),
    /// The token file or the CA file cannot be read.
    Unreadable {
        file: PathBuf,
        why: io::Error,
    },
    Tls(TlsError),
    Http(HttpClientError),
    /// The Kubernetes API server has refused the request.
    Refused {
        status: StatusCode,
        message: String,
    },
    /// The response does not have the format that the Kubernetes API specifies.
    Invalid(String),
}

impl KubernetesApi {
    pub fn new(world: Arc<dyn World>, server: ApiServer) -> Self {
        Self { world, server }
    }

    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.send(Method::GET, path, None).await
    }

    /// Creates a Kubernetes object in the collection at `path`.
    pub async fn create(&self, path: &str, object: &Value) -> Result<Value, ApiError> {
        self.send(Method::POST, path, Some(object)).await
    }

    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value, ApiError> {
        self.send(Method::PUT, path, Some(object)).await
    }

    /// Opens a watch for the changes of a collection since `version`. The API server ends it after
    /// `duration`.
    pub async fn watch(
        &self,
        collection: &Collection,
        version: &str,
        duration: Duration,
    ) -> Result<WatchStream, ApiError> {
        let connection = self.prepare().await?;
        let mut request = connection.request(
            Method::GET,
            &collection.watch_target(version, duration),
            None,
        )?;

        if collection.only_metadata {
            request.headers_mut().insert(
                header::ACCEPT,
                HeaderValue::from_static(
                    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
                ),
            );
        }

        let stream = connection
            .target()
            .open_stream(&*self.world, request, TIMEOUT)
            .await
            .map_err(ApiError::Http)?;

        WatchStream::begin(stream, TIMEOUT).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        object: Option<&Value>,
    ) -> Result<Value, ApiError> {
        let connection = self.prepare().await?;
        let request = connection.request(method, path, object)?;
        let sent = connection
            .target()
            .send(
                &*self.world,
                request,
                TIMEOUT,
                BodyLimit::Whole(RESPONSE_MAX),
            )
            .await;

        answer(&sent.map_err(ApiError::Http)?)
    }

    /// Reads the token file and the CA file for a request to the Kubernetes API server.
    async fn prepare(&self) -> Result<ApiConnection, ApiError> {
        let (address, _) = parse_url(&self.server.url).map_err(ApiError::Url)?;
        let world = self.world.clone();
        let server = self.server.clone();
        let is_tls = address.tls;
        let read = move || {
            let disk = world.disk();
            let token = disk
                .read(&server.token)
                .map_err(|why| ApiError::Unreadable {
                    file: server.token.clone(),
                    why,
                })?;

            let files = EndpointTls {
                ca: Some(server.ca.clone()),
                ..EndpointTls::default()
            };
            let load = || {
                UpstreamTls::load(
                    &files,
                    EndpointProtocol::H1,
                    &SystemRoots::default(),
                    &|path| disk.read(path),
                    world.wall_time(),
                )
            };

            let tls = is_tls.then(load).transpose().map_err(ApiError::Tls)?;
            let invalid = || ApiError::Unreadable {
                file: server.token.clone(),
                why: io::Error::other("not a valid bearer token"),
            };

            let token = std::str::from_utf8(&token).map_err(|_| invalid())?.trim();
            let mut authorization =
                config::header_text(format!("Bearer {token}")).map_err(|_| invalid())?;
            authorization.set_sensitive(true);
            Ok((tls, authorization))
        };

        let (tls, authorization) = offload(&*self.world, read).await?;
        Ok(ApiConnection {
            endpoint: address.endpoint(EndpointProtocol::H1, NameServers::default()),
            tls,
            authorization,
        })
    }
}

fn answer(response: &HttpResponse) -> Result<Value, ApiError> {
    let value = serde_json::from_slice(&response.body);
    if response.status.is_success() {
        return value.map_err(|error| ApiError::Invalid(error.to_string()));
    }

    Err(ApiError::refused(
        response.status,
        &value.unwrap_or_default(),
    ))
}

/// The address, TLS settings and token for a request to the API server.
struct ApiConnection {
    endpoint: ConnectTarget,
    tls: Option<UpstreamTls>,
    authorization: HeaderValue,
}

impl ApiConnection {
    fn target(&self) -> HttpTarget<'_> {
        HttpTarget::direct(&self.endpoint, self.tls.as_ref(), &self.endpoint.authority)
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        object: Option<&Value>,
    ) -> Result<Request<Full<Bytes>>, ApiError> {
        let body = object
            .map(|object| serde_json::to_vec(object).expect("a JSON value can be written"))
            .unwrap_or_default();
        let kind = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };

        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::AUTHORIZATION, self.authorization.clone())
            .header(header::ACCEPT, "application/json")
            .header(
                header::USER_AGENT,
                concat!("shoal/", env!("CARGO_PKG_VERSION")),
            );

        let request = if object.is_some() {
            request.header(header::CONTENT_TYPE, kind)
        } else {
            request
        };

        request
            .body(Full::new(body.into()))
            .map_err(|error| ApiError::Http(HttpClientError::Request(error)))
    }
}

impl ApiError {
    /// Builds the error for a request that the API server has refused. `status_object` is the body
    /// of the response, an object of kind `Status`.
    fn refused(status: StatusCode, status_object: &Value) -> Self {
        let message = status_object["message"]
            .as_str()
            .unwrap_or_default()
            .chars()
            .take(500)
            .collect();
        Self::Refused { status, message }
    }

    pub fn is_not_found(&self) -> bool {
        self.status()
            .is_some_and(|status| status == StatusCode::NOT_FOUND)
    }

    pub fn is_forbidden(&self) -> bool {
        self.status()
            .is_some_and(|status| status == StatusCode::FORBIDDEN)
    }

    /// Whether the API server does not accept the token (401).
    pub fn is_unauthorized(&self) -> bool {
        self.status()
            .is_some_and(|status| status == StatusCode::UNAUTHORIZED)
    }

    /// Whether the Kubernetes object exists already, or has changed meanwhile (409).
    pub fn is_conflict(&self) -> bool {
        self.status()
            .is_some_and(|status| status == StatusCode::CONFLICT)
    }

    /// Whether the API server no longer knows the changes since a version (410). The collection
    /// then has to be listed again.
    pub fn is_too_old(&self) -> bool {
        self.status()
            .is_some_and(|status| status == StatusCode::GONE)
    }

    fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(error) => f.write_str(error),
            Self::Unreadable { file, why } => write!(f, "cannot read {}: {why}", file.display()),
            Self::Tls(error) => write!(f, "{error}"),
            Self::Http(error) => write!(f, "{error}"),
            Self::Refused {
                status, message, ..
            } if message.is_empty() => write!(f, "the API server returned {status}"),
            Self::Refused {
                status, message, ..
            } => write!(
                f,
                "the API server returned {status}: {}",
                without_controls(message)
            ),
            Self::Invalid(why) => write!(f, "invalid response from the API server: {why}"),
        }
    }
}

impl std::error::Error for ApiError {}

/// Replaces control characters by spaces, because messages go to logs and terminals.
fn without_controls(text: &str) -> String {
    text.chars()
        .map(|character| {
            if character.is_control() {
                ' '
            } else {
                character
            }
        })
        .collect()
}

#[cfg(test)]
mod tests;
