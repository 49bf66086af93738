//! An endpoint that always answers. All faults of this scenario are in the network and in the
//! nodes.

use crate::{
    history::{History, Id},
    rng::SeededRng,
};
use bytes::Bytes;
use cluster::lock;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use std::{
    io,
    net::Ipv4Addr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::time::sleep;
use turmoil::net::TcpListener;

#[derive(Clone)]
pub(super) struct CutsEndpoint {
    host: &'static str,
    history: History,
    rng: Arc<Mutex<SeededRng>>,
}

impl CutsEndpoint {
    pub(super) fn new(seed: u64, host: &'static str, history: History) -> Self {
        Self {
            host,
            history,
            rng: Arc::new(Mutex::new(SeededRng::named(seed, host))),
        }
    }

    pub(super) async fn serve(self, port: u16) -> turmoil::Result {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            let endpoint = self.clone();
            let used = AtomicBool::new(false);
            let answering = service_fn(move |request| {
                endpoint.clone().answer(request, used.swap(true, Relaxed))
            });
            tokio::spawn(async move {
                // An error shows at the node.
                let _ = http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), answering)
                    .await;
            });
        }
    }

    async fn answer(
        self,
        request: Request<Incoming>,
        reused: bool,
    ) -> io::Result<Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        let after = lock(&self.rng).millis(0..=30);
        sleep(after).await;
        if head.uri.path() == "/health" {
            return Ok(Response::default());
        }

        let named = head
            .headers
            .get("x-request")
            .and_then(|value| value.to_str().ok())
            .and_then(Id::parse);
        let id = named.ok_or_else(|| io::Error::other("the request has lost its name"))?;
        self.history.arrived(self.host, id, reused);
        body.collect().await.map_err(io::Error::other)?;

        let echo = format!("{} {}\n", head.method, head.uri.path());
        let answer = Response::builder().header("x-request", id.to_string());
        answer.body(Full::from(echo)).map_err(io::Error::other)
    }
}
