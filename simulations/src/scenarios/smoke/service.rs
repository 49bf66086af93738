//! The service behind the node. It echoes requests, and may be slow or misbehave.

use super::{
    PROMISES,
    body::{PiecedBody, content},
    caller::{CHANGED, echo},
};
use crate::{
    history::{History, Id},
    rng::SeededRng,
};
use bytes::Bytes;
use cluster::lock;
use http_body_util::BodyExt;
use hyper::{
    Request, Response, StatusCode,
    body::{Body, Incoming},
    header,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{
    io,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;
use turmoil::net::TcpListener;

#[derive(Clone)]
pub(super) struct SmokeService {
    history: History,
    misbehaviour: Misbehaviour,
    rng: Arc<Mutex<SeededRng>>,
}

/// How the service misbehaves in this run.
#[derive(Clone, Copy)]
struct Misbehaviour {
    /// Closes connections at any time.
    service_closed: bool,
    /// Reads a request and closes the connection without a response.
    drops: bool,
    /// Ends a response in the middle.
    cuts: bool,
    /// Exceeds the deadline, before the response or in the middle of it.
    stalls: bool,
    /// Responds before it has the whole request.
    interrupts: bool,
}

/// The last request on a connection.
type LatestRequest = Arc<Mutex<Option<Id>>>;

impl SmokeService {
    pub(super) fn new(seed: u64, history: History) -> Self {
        let mut rng = SeededRng::named(seed, "service");
        let mut now_and_then = || rng.one_in(4);
        let misbehaviour = Misbehaviour {
            service_closed: now_and_then(),
            drops: now_and_then(),
            cuts: now_and_then(),
            stalls: now_and_then(),
            interrupts: now_and_then(),
        };

        Self {
            history,
            misbehaviour,
            rng: Arc::new(Mutex::new(rng)),
        }
    }

    pub(super) async fn serve(self, port: u16) -> turmoil::Result {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            let latest = Arc::new(Mutex::new(None));
            let service = self.clone();
            let (keep_alive, life) = self.draw(|rng| {
                (
                    !rng.one_in(8),
                    if rng.one_in(2) {
                        2_000
                    } else {
                        rng.between(20..=800)
                    },
                )
            });

            let life = if self.misbehaviour.service_closed {
                Duration::from_millis(life)
            } else {
                Duration::MAX
            };

            let answering = service_fn({
                let latest = Arc::clone(&latest);
                move |request| service.clone().answer(request, Arc::clone(&latest))
            });
            let connection = http1::Builder::new()
                .keep_alive(keep_alive)
                .serve_connection(TokioIo::new(stream), answering);

            let history = self.history.clone();
            tokio::spawn(async move {
                tokio::select! {
                    // An error shows at the node.
                    _ = connection => {}
                    () = sleep(life) => {
                        let latest = *lock(&latest);
                        history.service_closed(latest);
                    }
                }
            });
        }
    }

    fn draw<T>(&self, with: impl FnOnce(&mut SeededRng) -> T) -> T {
        with(&mut lock(&self.rng))
    }

    async fn answer(
        self,
        request: Request<Incoming>,
        latest: LatestRequest,
    ) -> io::Result<Response<PiecedBody>> {
        let (head, body) = request.into_parts();
        let named = head
            .headers
            .get("x-request")
            .and_then(|value| value.to_str().ok())
            .and_then(Id::parse);
        let id = named.ok_or_else(|| io::Error::other("the request has lost its name"))?;
        let before = lock(&latest).replace(id);
        self.history.arrived("service", id, before.is_some());

        if self.misbehaviour.interrupts && !body.is_end_stream() && self.draw(|rng| rng.one_in(3)) {
            self.history.service_interrupted(id);
            let answer = Response::builder()
                .status(StatusCode::SERVICE_UNAVAILABLE)
                .header("x-request", id.to_string());
            return answer.body(PiecedBody::default()).map_err(io::Error::other);
        }

        let body: Bytes = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let slow = path.starts_with("/slow/");
        sleep(self.draw(|rng| rng.millis(if slow { 200..=900 } else { 0..=30 }))).await;

        let too_long = PROMISES.deadline + Duration::from_secs(1);
        let stalls = || self.misbehaviour.stalls && self.draw(|rng| rng.one_in(32));
        let late = stalls();
        let halting = stalls();
        if late {
            self.history.service_misbehaved(id, "has to wait");
            sleep(too_long).await;
        }

        if self.misbehaviour.drops && self.draw(|rng| rng.one_in(10)) {
            self.history.service_misbehaved(id, "is dropped");
            return Err(io::Error::other("the service drops the request"));
        }

        let echo = echo(&head.method, path, &body);
        let is_json = path.starts_with(CHANGED);
        let pieces = self.draw(|rng| {
            let most = if rng.one_in(4) { 60_000 } else { 200 };
            let padding = rng.between(0..=most);
            let padding = String::from_utf8_lossy(&content(padding, rng)).into_owned();
            let answer = if is_json {
                format!(r#"{{"secret":"{padding}","echo":"{echo}"}}"#)
            } else {
                format!("{echo}\n{padding}")
            };
            PiecedBody::new(&answer.into(), rng)
        });

        let cut = self.misbehaviour.cuts && self.draw(|rng| rng.one_in(10));
        if cut {
            self.history.cut(id, "is broken off");
        }
        if halting {
            self.history.cut(id, "has to wait for each piece");
        }

        let answer = Response::builder()
            .header("x-request", id.to_string())
            .header(header::SERVER, "service");
        let answer = if is_json {
            answer.header(header::CONTENT_TYPE, "application/json")
        } else {
            answer
        };

        let pieces = if halting {
            pieces.with_pause(too_long)
        } else {
            pieces
        };

        answer
            .body(if cut { pieces.cut() } else { pieces })
            .map_err(io::Error::other)
    }
}
