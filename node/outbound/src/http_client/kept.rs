//! One HTTP/1.1 connection that a single task keeps open for consecutive requests.
//!
//! Unlike the pool in `node/live/src/auth/external/connections.rs`, it is not shared and never
//! repeats a request, so it can carry writes.

use super::{BodyLimit, HttpClientError, HttpResponse, HttpTarget, read_response};
use bytes::Bytes;
use cluster::World;
use http::{HeaderValue, Request, header};
use http_body_util::Full;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::task::JoinHandle;

pub(crate) struct KeptConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    authority: HeaderValue,
    task: JoinHandle<()>,
}

impl HttpTarget<'_> {
    pub(crate) async fn keep_open(
        &self,
        world: &dyn World,
        within: Duration,
    ) -> Result<KeptConnection, HttpClientError> {
        let dialed = self
            .connect(world, within)
            .await
            .map_err(HttpClientError::Connect)?;
        let (sender, connection) = http1::handshake(TokioIo::new(dialed.stream))
            .await
            .map_err(HttpClientError::Head)?;

        // Errors of the connection reach the next request, too.
        Ok(KeptConnection {
            sender,
            authority: self.authority.clone(),
            task: tokio::spawn(async move { drop(connection.await) }),
        })
    }
}

impl KeptConnection {
    pub(crate) fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Sends a request on the kept connection and reads the response. It has no deadline of its
    /// own.
    pub(crate) async fn send(
        &mut self,
        mut request: Request<Full<Bytes>>,
        limit: BodyLimit,
    ) -> Result<HttpResponse, HttpClientError> {
        request
            .headers_mut()
            .insert(header::HOST, self.authority.clone());
        self.sender.ready().await.map_err(HttpClientError::Head)?;

        read_response(
            self.sender
                .send_request(request)
                .await
                .map_err(HttpClientError::Head)?,
            limit,
        )
        .await
    }
}

impl Drop for KeptConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}
