//! A caller with one connection and one request at a time.

use super::body::{PiecedBody, content};
use crate::{
    history::{History, Id, RequestOutcome},
    rng::SeededRng,
    trace::content_hash,
};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    Method, Request, Response, Version, body::Incoming, client::conn::http1::SendRequest, header,
};
use hyper_util::rt::TokioIo;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    sync::Barrier,
    task::JoinHandle,
    time::{sleep, timeout},
};
use turmoil::net::TcpStream;

pub(super) struct SmokeCaller {
    number: u32,
    node: SocketAddr,
    rng: SeededRng,
    history: History,
    /// Whether it sometimes disconnects before it has an answer.
    may_give_up: bool,
    kept: Option<CallerConnection>,
}

struct CallerConnection {
    sender: SendRequest<PiecedBody>,
    driver: JoinHandle<()>,
}

/// The start of the paths whose responses are JSON, from which the node removes a field.
pub(super) const CHANGED: &str = "/changed/";

/// Longer than every deadline: a request that takes this long will not be answered.
const PATIENCE: Duration = Duration::from_secs(20);

impl SmokeCaller {
    pub(super) fn new(seed: u64, number: u32, node: SocketAddr, history: History) -> Self {
        let mut rng = SeededRng::named(seed, &format!("caller {number}"));
        let may_give_up = rng.one_in(6);
        Self {
            number,
            node,
            rng,
            history,
            may_give_up,
            kept: None,
        }
    }

    /// Sends all requests. The last one is sent together with those of the other callers, and not
    /// before `calm`.
    pub(super) async fn ask(mut self, requests: u32, together: Arc<Barrier>, calm: Duration) {
        for number in 0..requests {
            let last = number + 1 == requests;
            if last {
                together.wait().await;
                sleep(calm.saturating_sub(crate::shim::elapsed())).await;
            } else {
                sleep(self.rng.millis(0..=150)).await;
            }

            self.ask_one(
                Id {
                    caller: self.number,
                    number,
                },
                last,
            )
            .await;
        }

        // The drain of the node closes the connections that are still open.
        self.history.caller_done();
        std::future::pending::<()>().await;
    }

    async fn ask_one(&mut self, id: Id, last: bool) {
        let path = match self.rng.between(0..=9) {
            _ if last => format!("/slow/{id}"),
            0..=2 => format!("/limited/{id}"),
            3 => format!("/slow/{id}"),
            4 => format!("/{id}?q=%2F&r=a+b"),
            5 => format!("{CHANGED}{id}"),
            _ => format!("/plain/{id}"),
        };

        let post = self.rng.one_in(3);
        let most = if self.rng.one_in(4) { 40_000 } else { 300 };
        let length = if post { self.rng.between(0..=most) } else { 0 };
        let body = content(length, &mut self.rng);
        let method = if post { Method::POST } else { Method::GET };
        let echo = echo(&method, &path, &body);
        let echo = if path.starts_with(CHANGED) {
            format!(r#"{{"echo":"{echo}"}}"#)
        } else {
            echo
        };

        let mut request = Request::builder()
            .method(method.clone())
            .uri(&path)
            .version(Version::HTTP_11)
            .header(header::HOST, "shop.example")
            .header("x-request", id.to_string());
        if self.rng.one_in(5) {
            request = request.header(header::CONNECTION, "close");
        }

        let body = if post {
            PiecedBody::new(&body, &mut self.rng)
        } else {
            PiecedBody::default()
        };

        let request = request
            .body(body)
            .expect("the parts of the request are valid");

        let gives_up = !last && self.may_give_up && self.rng.one_in(4);
        let patience = if gives_up {
            self.rng.millis(1..=150)
        } else {
            PATIENCE
        };

        let connection = self.connection().await;
        self.history
            .asked(id, method, &path, path.starts_with("/limited/"), echo);

        match connection {
            Ok(mut connection) => {
                match timeout(patience, exchange(&mut connection.sender, request)).await {
                    Ok(answer) => {
                        self.history.answered(id, answer);
                        self.kept = Some(connection);
                    }
                    Err(_elapsed) if gives_up => {
                        self.history.given_up(id);
                        connection.driver.abort();
                    }
                    // After a timeout the request stays on record without an answer.
                    Err(_elapsed) => {}
                }
            }
            Err(how) => self.history.answered(id, RequestOutcome::None(how)),
        }
    }

    /// The kept connection if it still works, otherwise a new one.
    async fn connection(&mut self) -> Result<CallerConnection, String> {
        if let Some(mut kept) = self.kept.take()
            && kept.sender.ready().await.is_ok()
        {
            return Ok(kept);
        }
        self.open().await
    }

    async fn open(&self) -> Result<CallerConnection, String> {
        let stream = TcpStream::connect(self.node)
            .await
            .map_err(|error| error.to_string())?;
        let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        let driver = tokio::spawn(async move {
            // An error is reported by the request on this connection.
            let _ = connection.await;
        });
        Ok(CallerConnection { sender, driver })
    }
}

async fn exchange(
    sender: &mut SendRequest<PiecedBody>,
    request: Request<PiecedBody>,
) -> RequestOutcome {
    match sender.send_request(request).await {
        Ok(response) => whole(response).await,
        Err(error) => RequestOutcome::None(describe_error(&error)),
    }
}

async fn whole(response: Response<Incoming>) -> RequestOutcome {
    let (head, body) = response.into_parts();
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
        Err(error) => RequestOutcome::Broken(describe_error(&error)),
    }
}

fn describe_error(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

/// The first line of the service's response, which identifies the request that it got.
pub(super) fn echo(method: &Method, path: &str, body: &Bytes) -> String {
    format!("{method} {path} {} {:016x}", body.len(), content_hash(body))
}
