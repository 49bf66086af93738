//! Clients of simulated nodes: connections from a simulated host, single requests, and the admin
//! API.

use crate::history::{Id, RequestOutcome};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request, client::conn::http1::SendRequest, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::net::SocketAddr;
use turmoil::net::TcpStream;

pub(super) async fn connect(to: SocketAddr) -> Result<SendRequest<Full<Bytes>>, String> {
    let stream = TcpStream::connect(to)
        .await
        .map_err(|error| error.to_string())?;
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    tokio::spawn(async move {
        // An error is reported by the request on this connection.
        let _ = connection.await;
    });

    Ok(sender)
}

pub(super) async fn exchange(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> RequestOutcome {
    let (head, body) = match sender.send_request(request).await {
        Ok(response) => response.into_parts(),
        Err(error) => return RequestOutcome::None(error.to_string()),
    };

    let id = head
        .headers
        .get("x-request")
        .and_then(|value| value.to_str().ok())
        .and_then(Id::parse);

    let again = head
        .headers
        .get(header::RETRY_AFTER)
        .and_then(|value| value.to_str().ok()?.parse().ok());

    match body.collect().await {
        Ok(body) => {
            let body = body.to_bytes();
            let end = body
                .iter()
                .position(|byte| *byte == b'\n')
                .unwrap_or(body.len());

            RequestOutcome::Whole {
                status: head.status,
                id,
                echo: String::from_utf8_lossy(&body[..end]).into_owned(),
                again,
            }
        }
        Err(error) => RequestOutcome::Broken(error.to_string()),
    }
}

/// Whether a node has shed the request to protect an overloaded service. The response to `HEAD`
/// does not show this.
pub(super) fn is_overload_refusal(answer: &RequestOutcome) -> bool {
    matches!(
        answer,
        RequestOutcome::Whole { status, echo, .. } if *status == 503 && echo.contains("E5039")
    )
}

pub(super) type AdminError = Box<dyn std::error::Error>;

/// A client of a node's admin listener, with one kept connection.
pub(super) struct AdminClient<'a> {
    sender: SendRequest<Full<Bytes>>,
    token: &'a str,
}

impl<'a> AdminClient<'a> {
    pub(super) async fn connect(to: SocketAddr, token: &'a str) -> Result<Self, AdminError> {
        Ok(Self {
            sender: connect(to).await?,
            token,
        })
    }

    pub(super) async fn get(&mut self, path: &str) -> Result<Value, AdminError> {
        let (status, body) = self.ask(Method::GET, path, String::new()).await?;
        let value: Value = serde_json::from_slice(&body)?;
        if status == 200 {
            Ok(value)
        } else {
            Err(format!("{path}: {value}").into())
        }
    }

    pub(super) async fn ask(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(u16, Bytes), AdminError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "localhost")
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::AUTHORIZATION, format!("Bearer {}", self.token));
        self.sender.ready().await?;

        let answer = self
            .sender
            .send_request(request.body(Full::from(body))?)
            .await?;
        let status = answer.status().as_u16();
        Ok((status, answer.into_body().collect().await?.to_bytes()))
    }
}

/// A list in a response of the admin API: the value itself, or its `items`.
pub(super) fn listed(value: &Value) -> Result<&Vec<Value>, AdminError> {
    value
        .as_array()
        .or_else(|| value["items"].as_array())
        .ok_or_else(|| format!("{value} is not a list").into())
}
