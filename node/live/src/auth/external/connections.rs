//! Sends a check to an external authorization service, over the same kind of pool as requests to
//! endpoints.

use super::{BODY_MAX, ExternalAuthRequest};
use bytes::Bytes;
use cluster::World;
use config::PoolPolicy;
use http::{Request, Response, Uri, header, uri::Scheme};
use http_body::{Body as _, Frame};
use outbound::{
    http_client::HttpResponse,
    request_body::{ReplayBuffer, UploadBody},
    upstream::{ConnectError, ExchangeError, PooledConnection, RequestHead, Upstream},
};
use std::{
    error::Error,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

/// The limit on concurrent checks. Further ones wait until their deadline.
pub(super) const EXCHANGES_MAX: usize = 512;

pub(super) const POOL: PoolPolicy = PoolPolicy {
    // A connection with a Windows login stays open for its caller, so idle callers could use up any
    // limit on connections.
    max_connections: usize::MAX,
    counts_streams: true,
    max_idle: 64,
    warm: 0,
    idle: Duration::from_secs(60),
    age_max: Duration::MAX,
    drain: Duration::ZERO,
};

/// How long connecting may take. The exchange as a whole has a deadline, too.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

/// Why a check has got no complete response.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error(transparent)]
    Connect(ConnectError),
    #[error(transparent)]
    Head(ExchangeError),
    #[error("cannot read the response body: {0}")]
    Body(#[source] Box<dyn Error + Send + Sync>),
}

/// Sends a request, whose URI has only a path and a query. At most `BODY_MAX` plus one bytes of the
/// response body are read.
///
/// The request may arrive twice: it is repeated if a reused connection is lost, because the service
/// can close an idle connection at any moment. This function has no timeout.
pub(super) async fn send(
    upstream: &Arc<Upstream>,
    request: &Request<Bytes>,
    asked: &ExternalAuthRequest<'_>,
    world: &Arc<dyn World>,
) -> Result<HttpResponse, CheckError> {
    let own = asked
        .private
        .get()
        .and_then(|private| private.take(std::slice::from_ref(upstream), asked.client_ip));

    if let Some(open) = own
        .map(|(_, connection)| PooledConnection::H1(connection))
        .or_else(|| upstream.lease_open())
    {
        match exchange(upstream, open, request, asked).await {
            Err(CheckError::Head(error)) if !matches!(error, ExchangeError::InvalidHead(_)) => {
                upstream.forget_shared()
            }
            answered => return answered,
        }
    }

    let connection = upstream
        .lease(world, CONNECT_TIME_MAX)
        .await
        .map_err(CheckError::Connect)?;

    exchange(upstream, connection, request, asked).await
}

async fn exchange(
    upstream: &Arc<Upstream>,
    connection: PooledConnection,
    request: &Request<Bytes>,
    asked: &ExternalAuthRequest<'_>,
) -> Result<HttpResponse, CheckError> {
    let (method, headers, body) = (request.method(), request.headers(), request.body());
    let upload = if body.is_empty() {
        UploadBody::Empty
    } else {
        UploadBody::Replayable {
            kept: ReplayBuffer::whole(body.clone()),
            next: 0,
        }
    };

    let path = request.uri().path_and_query().expect("a check has a path");
    match connection {
        PooledConnection::H1(mut connection) => {
            let host = headers
                .get(header::HOST)
                .unwrap_or(&upstream.target.authority);
            let head = RequestHead {
                method,
                path,
                raw_path: None,
                query: None,
                host,
                headers,
                added: None,
                identity_fields: &[],
                upgrade: false,
            };

            connection.start_request(&head, upload, None);
            if connection.lacks_owner() {
                asked.private.get_or_init(Arc::default).adopt(
                    &mut connection,
                    upstream,
                    asked.client_ip,
                );
            }

            let head = poll_fn(|cx| connection.poll_head(cx))
                .await
                .map_err(CheckError::Head)?;
            let response = read(head, |cx| connection.poll_frame(cx)).await?;
            upstream.give_back(connection);
            Ok(response)
        }
        PooledConnection::H2(mut stream) => {
            let mut head = request.clone().map(drop);
            let scheme = if upstream.target.tls {
                Scheme::HTTPS
            } else {
                Scheme::HTTP
            };

            let uri = Uri::builder()
                .scheme(scheme)
                .authority(upstream.target.authority.as_bytes())
                .path_and_query(path.clone());
            *head.uri_mut() = uri.build().expect("the URL was checked");

            let mut pending = stream.send(head, upload).await.map_err(CheckError::Head)?;
            let (head, mut body) = poll_fn(|cx| pending.poll_head(cx, drop))
                .await
                .map_err(CheckError::Head)?
                .into_parts();
            read(Response::from_parts(head, ()), |cx| {
                Pin::new(&mut body).poll_frame(cx)
            })
            .await
        }
    }
}

async fn read<E: Error + Send + Sync + 'static>(
    head: Response<()>,
    mut poll_frame: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, E>>>,
) -> Result<HttpResponse, CheckError> {
    let (head, ()) = head.into_parts();
    let mut response = HttpResponse {
        status: head.status,
        headers: head.headers,
        body: Vec::new(),
        trailers: None,
    };
    while response.body.len() <= BODY_MAX
        && let Some(frame) = poll_fn(&mut poll_frame).await
    {
        match frame
            .map_err(|error| CheckError::Body(Box::new(error)))?
            .into_data()
        {
            Ok(data) => response.body.extend_from_slice(&data),
            Err(frame) => response.trailers = frame.into_trailers().ok(),
        }
    }

    response.body.truncate(BODY_MAX + 1);
    Ok(response)
}
