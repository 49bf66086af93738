//! Sends active health probes to endpoints. Each probe opens its own connection, so that it neither
//! depends on the state of pooled connections nor takes a connection away from requests.
//!
//! [`ProbeReply::check`] decides whether a response is good.

mod grpc;

use super::{
    Upstream,
    connect::{ConnectError, ConnectTarget},
};
use crate::http_client::{BodyLimit, HttpClientError, HttpTarget};
use actors::service::{ProbeError, ProbeReply, Prober};
use bytes::Bytes;
use cluster::{BoxFuture, World, log};
use config::{EndpointProtocol, HealthPolicy, ProbeKind};
use http::{HeaderValue, Request, header};
use http_body_util::Full;
use std::sync::Arc;

/// The number of bytes of a health probe's response body that are checked.
const BODY_MAX: usize = 64 * 1024;

/// Identifies probes in the logs of endpoints.
const USER_AGENT: HeaderValue = HeaderValue::from_static("shoal-probe");

/// Probes one endpoint.
pub struct EndpointProber {
    upstream: Arc<Upstream>,
    world: Arc<dyn World>,
}

impl EndpointProber {
    pub fn new(upstream: &Arc<Upstream>, world: &Arc<dyn World>) -> Self {
        Self {
            upstream: upstream.clone(),
            world: world.clone(),
        }
    }
}

impl Prober for EndpointProber {
    fn probe(&self, policy: &HealthPolicy) -> BoxFuture<'static, Result<(), ProbeError>> {
        let (upstream, world, policy) = (self.upstream.clone(), self.world.clone(), policy.clone());
        Box::pin(async move {
            let probed = tokio::time::timeout(policy.timeout, probe(&upstream, &*world, &policy));
            let outcome = probed.await.unwrap_or(Err(ProbeError::Timeout));
            log_probe(&upstream, &*world, &outcome);
            if outcome.is_err() && upstream.load.is_healthy() {
                upstream.check_connections();
                upstream.suspect_reporter().report();
            }

            outcome
        })
    }
}

fn log_probe(upstream: &Upstream, world: &dyn World, outcome: &Result<(), ProbeError>) {
    let (log, endpoint) = (world.log(), &upstream.outage.endpoint);
    let state = if upstream.load.is_healthy() {
        "healthy"
    } else {
        "unhealthy"
    };
    match outcome {
        Ok(()) => log!(
            log,
            Debug,
            Health,
            "probe of {state} endpoint {endpoint} passed"
        ),
        Err(why) => log!(
            log,
            Debug,
            Health,
            "probe of {state} endpoint {endpoint} failed: {why}"
        ),
    }
}

async fn probe(
    upstream: &Upstream,
    world: &dyn World,
    policy: &HealthPolicy,
) -> Result<(), ProbeError> {
    let Some(port) = policy.port else {
        return probe_at(&upstream.target, upstream, world, policy).await;
    };

    let endpoint = upstream.target.with_port(port);
    let outcome = probe_at(&endpoint, upstream, world, policy).await;

    // The health page of a gRPC server is often served apart, by HTTP/1.1 alone.
    let may_be_http1 = port != upstream.target.port
        && endpoint.protocol == EndpointProtocol::H2
        && !matches!(policy.probe, ProbeKind::Grpc { .. });
    if may_be_http1 && matches!(outcome, Err(ProbeError::Broken(_) | ProbeError::Connect(_))) {
        let endpoint = endpoint.with_protocol(EndpointProtocol::H1);
        return probe_at(&endpoint, upstream, world, policy).await;
    }

    outcome
}

async fn probe_at(
    endpoint: &ConnectTarget,
    upstream: &Upstream,
    world: &dyn World,
    policy: &HealthPolicy,
) -> Result<(), ProbeError> {
    let tls = upstream.tls();
    let connect = async |target: &HttpTarget<'_>| {
        let connection = target.connect(world, policy.timeout).await;
        if policy.port.is_none() {
            upstream.outage.record(&connection, world);
        }
        connection.map_err(|error| probe_error(HttpClientError::Connect(error)))
    };

    match &policy.probe {
        kind @ ProbeKind::Tcp => {
            connect(&HttpTarget::direct(
                endpoint,
                tls.as_deref(),
                &endpoint.authority,
            ))
            .await?;
            ProbeReply::Connected.check(kind)
        }
        kind @ ProbeKind::Http {
            path, host, body, ..
        } => {
            let target = HttpTarget::direct(
                endpoint,
                tls.as_deref(),
                host.as_ref().unwrap_or(&endpoint.authority),
            );

            let limit = BodyLimit::Prefix(if body.is_some() { BODY_MAX } else { 0 });
            let response = target
                .send_on(connect(&target).await?, http_request(path)?, limit)
                .await
                .map_err(probe_error)?;
            ProbeReply::Http {
                status: response.status.as_u16(),
                body: &response.body,
            }
            .check(kind)
        }
        kind @ ProbeKind::Grpc { service } => {
            let endpoint = endpoint.with_protocol(EndpointProtocol::H2);
            let target = HttpTarget::direct(&endpoint, tls.as_deref(), &endpoint.authority);
            let request = grpc::health_request(service);
            let response = target
                .send_on(
                    connect(&target).await?,
                    request,
                    BodyLimit::Prefix(BODY_MAX),
                )
                .await
                .map_err(probe_error)?;
            grpc::read(&response)?.check(kind)
        }
    }
}

fn http_request(path: &str) -> Result<Request<Full<Bytes>>, ProbeError> {
    let request = Request::get(path)
        .header(header::ACCEPT, "*/*")
        .header(header::USER_AGENT, USER_AGENT)
        .body(Full::default());
    request.map_err(|error| probe_error(HttpClientError::Request(error)))
}

fn probe_error(error: HttpClientError) -> ProbeError {
    match error {
        HttpClientError::Connect(ConnectError::TimedOut) | HttpClientError::TimedOut => {
            ProbeError::Timeout
        }
        HttpClientError::Connect(error) => ProbeError::Connect(error.to_string()),
        HttpClientError::Url(error) => ProbeError::Broken(error),
        HttpClientError::Request(error) => {
            ProbeError::Broken(format!("cannot build the health check request: {error}"))
        }
        HttpClientError::Head(error) | HttpClientError::Body(error) => {
            ProbeError::Broken(error.to_string())
        }
        HttpClientError::BodyTooLong => {
            ProbeError::Broken("response body is too large".to_string())
        }
        HttpClientError::Closed => {
            ProbeError::Broken("connection closed by the endpoint".to_string())
        }
    }
}
