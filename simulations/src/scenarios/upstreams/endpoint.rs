//! An endpoint. It answers probes, and requests as its faults allow.

use super::{
    FIRST_BYTE,
    plan::{EndpointFault, EndpointFaultKind},
};
use crate::{
    history::{History, Id},
    rng::SeededRng,
    shim,
};
use bytes::Bytes;
use cluster::lock;
use http_body_util::{BodyExt, Full};
use hyper::{
    Method, Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{
    io,
    net::Ipv4Addr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::time::sleep;
use turmoil::net::TcpListener;

/// Clones are the same endpoint. Its random numbers continue after a crash.
#[derive(Clone)]
pub(super) struct UpstreamsEndpoint {
    host: &'static str,
    faults: Arc<[EndpointFault]>,
    history: History,
    rng: Arc<Mutex<SeededRng>>,
    /// Open connections at the endpoint.
    open: Arc<AtomicUsize>,
    /// Whether the last safe request got a random error.
    had_random_error: Arc<AtomicBool>,
}

/// One in this many safe requests gets an error without a fault, but never two in a row.
const RANDOM_ERROR_ONE_IN: u64 = 15;

/// Most random errors for one request. A node makes three attempts.
const RANDOM_ERRORS_MAX: u32 = 2;

/// Counts a connection while it is served.
struct OpenConnection(Arc<AtomicUsize>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl UpstreamsEndpoint {
    pub(super) fn new(
        seed: u64,
        host: &'static str,
        faults: Vec<EndpointFault>,
        history: History,
    ) -> Self {
        let rng = Arc::new(Mutex::new(SeededRng::named(seed, host)));
        Self {
            host,
            faults: faults.into(),
            history,
            rng,
            open: Arc::default(),
            had_random_error: Arc::default(),
        }
    }

    /// The number of open connections, which is updated while the endpoint runs.
    pub(super) fn open(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.open)
    }

    fn has_random_error(&self) -> bool {
        let had_random_error = lock(&self.rng).one_in(RANDOM_ERROR_ONE_IN);
        !self.had_random_error.swap(had_random_error, Relaxed) && had_random_error
    }

    pub(super) async fn serve(self, port: u16) -> turmoil::Result {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            let endpoint = self.clone();
            endpoint.open.fetch_add(1, Relaxed);

            let open = OpenConnection(Arc::clone(&endpoint.open));
            let used = AtomicBool::new(false);
            let answering = service_fn(move |request| {
                endpoint.clone().answer(request, used.swap(true, Relaxed))
            });
            tokio::spawn(async move {
                let _open = open;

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
        let well = lock(&self.rng).millis(0..=30);
        if head.uri.path() == "/health" {
            sleep(well).await;
            return Ok(Response::default());
        }

        let named = head
            .headers
            .get("x-request")
            .and_then(|value| value.to_str().ok())
            .and_then(Id::parse);
        let id = named.ok_or_else(|| io::Error::other("the request has lost its name"))?;
        let arrivals = self.history.arrived(self.host, id, reused);
        body.collect().await.map_err(io::Error::other)?;

        let now = shim::elapsed();
        let kind = self
            .faults
            .iter()
            .find(|fault| fault.is_active(now))
            .map(|fault| (fault.kind, now - fault.begins));

        let mut status = StatusCode::OK;
        match kind {
            Some((EndpointFaultKind::Slow, _)) => sleep(2 * FIRST_BYTE + well).await,
            Some((EndpointFaultKind::Flap(burst), since)) => {
                sleep(well).await;
                if (since.as_millis() / burst.as_millis()).is_multiple_of(2) {
                    status = StatusCode::INTERNAL_SERVER_ERROR;
                }
            }
            None if head.method == Method::GET
                && self.has_random_error()
                && arrivals <= RANDOM_ERRORS_MAX =>
            {
                sleep(well).await;
                status = StatusCode::INTERNAL_SERVER_ERROR;
            }
            Some((EndpointFaultKind::Crash | EndpointFaultKind::Cut, _)) | None => {
                sleep(well).await
            }
        }

        let echo = format!("{} {}\n", head.method, head.uri.path());
        let answer = Response::builder()
            .status(status)
            .header("x-request", id.to_string());
        answer.body(Full::from(echo)).map_err(io::Error::other)
    }
}
