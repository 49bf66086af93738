//! A caller with a connection to one node. It records what each of its requests has got.

use super::ledger::{Answer, HOST, Question, Read, SharedLedger};
use crate::{
    scenarios::client::{AdminError, connect},
    shim,
    trace::Trace,
};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, StatusCode, client::conn::http1::SendRequest, header};
use std::{net::SocketAddr, time::Duration};
use tokio::time::timeout;

/// A request that takes longer has failed.
pub(super) const PATIENCE: Duration = Duration::from_secs(4);

pub(super) struct CacheCaller {
    pub(super) node: usize,
    pub(super) name: &'static str,
    pub(super) address: SocketAddr,
    pub(super) connection: Option<SendRequest<Full<Bytes>>>,
    pub(super) ledger: SharedLedger,
    pub(super) trace: Trace,
}

impl CacheCaller {
    pub(super) async fn read(&mut self, question: Question) {
        let (began, confirmations) = (shim::elapsed(), self.ledger.lock().confirmations.len());
        let answer = timeout(PATIENCE, self.ask(question))
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        let got = match &answer {
            Ok(Answer {
                label,
                version,
                cache_status,
            }) => format!("v{version} of {label}: {cache_status}"),
            Err(error) => format!("no {}: {error}", question.resource),
        };

        self.trace.line(
            "caller",
            format_args!("asked {} at {began:?}, and got {got}", self.name),
        );

        let read = Read {
            node: self.node,
            question,
            began,
            took: shim::elapsed() - began,
            confirmations,
            answer: answer.ok(),
        };
        self.ledger.lock().reads.push(read);
    }

    async fn ask(&mut self, question: Question) -> Result<Answer, AdminError> {
        let key = self
            .ledger
            .lock()
            .keys
            .get(question.key)
            .cloned()
            .ok_or("the API key has not been made")?;
        let request = Request::get(question.resource.to_string())
            .header(header::HOST, HOST)
            .header(header::ACCEPT_LANGUAGE, question.language)
            .header("x-api-key", key.secret);

        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => connect(self.address).await?,
        };

        connection.ready().await?;
        let (head, body) = connection
            .send_request(request.body(Full::default())?)
            .await?
            .into_parts();
        let body = body.collect().await?.to_bytes();
        self.connection = Some(connection);

        let body = str::from_utf8(&body)?;
        if head.status != StatusCode::OK {
            return Err(format!("{} {}", head.status, body.trim_end()).into());
        }

        let mut lines = body.lines();
        let (label, version) = (
            lines.next().unwrap_or_default().to_owned(),
            lines.next().unwrap_or_default().parse().unwrap_or_default(),
        );

        let cache_status = head
            .headers
            .get("cache-status")
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_owned();

        Ok(Answer {
            label,
            version,
            cache_status,
        })
    }
}
