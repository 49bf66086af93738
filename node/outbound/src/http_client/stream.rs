//! Streams a response body as it arrives, for servers that report changes in a long-lived response.

use super::{HttpClientError, HttpTarget};
use bytes::Bytes;
use cluster::World;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::task::JoinHandle;

pub(crate) struct ResponseStream {
    pub(crate) status: StatusCode,
    body: Incoming,
    connection: JoinHandle<()>,
}

impl HttpTarget<'_> {
    /// Sends a request over HTTP/1.1. `within` bounds the time until the response begins.
    pub(crate) async fn open_stream(
        &self,
        world: &dyn World,
        mut request: Request<Full<Bytes>>,
        within: Duration,
    ) -> Result<ResponseStream, HttpClientError> {
        request
            .headers_mut()
            .insert(header::HOST, self.authority.clone());

        let opening = async {
            let dialed = self
                .connect(world, within)
                .await
                .map_err(HttpClientError::Connect)?;
            let (mut sender, connection) = http1::handshake(TokioIo::new(dialed.stream))
                .await
                .map_err(HttpClientError::Head)?;

            // Errors of the connection reach the reader of the body, too.
            let connection = tokio::spawn(async move { drop(connection.await) });
            match sender.send_request(request).await {
                Ok(response) => {
                    let (head, body) = response.into_parts();
                    Ok(ResponseStream {
                        status: head.status,
                        body,
                        connection,
                    })
                }
                Err(error) => {
                    connection.abort();
                    Err(HttpClientError::Head(error))
                }
            }
        };

        tokio::time::timeout(within, opening)
            .await
            .unwrap_or(Err(HttpClientError::TimedOut))
    }
}

impl ResponseStream {
    /// The next part of the body, or `None` at its end. `within` bounds the pause before it.
    pub(crate) async fn next(
        &mut self,
        within: Duration,
    ) -> Result<Option<Bytes>, HttpClientError> {
        loop {
            let frame = tokio::time::timeout(within, self.body.frame())
                .await
                .map_err(|_| HttpClientError::TimedOut)?;
            match frame.transpose().map_err(HttpClientError::Body)? {
                None => return Ok(None),
                // Trailers are skipped.
                Some(frame) => match frame.into_data() {
                    Ok(data) => return Ok(Some(data)),
                    Err(_) => continue,
                },
            }
        }
    }
}

impl Drop for ResponseStream {
    fn drop(&mut self) {
        self.connection.abort();
    }
}
