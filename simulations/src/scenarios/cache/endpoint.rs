//! A mock endpoint whose response bodies identify the caller and the version of the data. All
//! endpoints of a run share the same data.

use super::ledger::{Page, Resource, SharedLedger};
use crate::{rng::SeededRng, shim, trace::Trace};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode, body::Incoming, header, server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{io, net::Ipv4Addr, time::Duration};
use tokio::time::sleep;
use turmoil::net::TcpListener;

pub(super) const ENDPOINT_PORT: u16 = 9000;

/// The header in which a write request carries the number of its planned change.
pub(super) const CHANGE: &str = "x-change";

/// The resource with a body that needs several frames between nodes, and the length of that body.
const LARGE: Resource = Resource {
    page: Page::Plain,
    item: 0,
};
const LARGE_BYTES: usize = 40_000;

#[derive(Clone, Copy)]
pub(super) enum Conduct {
    /// Every response takes this long.
    Steady(Duration),
    /// Some responses are slow, and some of [`Page::Brief`] are errors.
    Erratic,
}

#[derive(Clone)]
pub(super) struct CacheEndpoint {
    pub(super) seed: u64,
    pub(super) host: &'static str,
    pub(super) conduct: Conduct,
    pub(super) ledger: SharedLedger,
    pub(super) trace: Trace,
}

impl CacheEndpoint {
    pub(super) async fn serve(self) -> turmoil::Result {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, ENDPOINT_PORT)).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            let endpoint = self.clone();
            let service = service_fn(move |request| endpoint.clone().answer(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    /// Answers a request. A read returns the version from when it began, and a write takes effect
    /// when it ends. That leaves the most time for a purge to be missed.
    async fn answer(self, request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
        let text = |name: &str| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };

        let mut rng = SeededRng::named(
            self.seed,
            &format!("response {}", self.ledger.lock().fetches.len()),
        );
        let (takes, fails) = match self.conduct {
            Conduct::Steady(takes) => (takes, false),
            Conduct::Erratic if rng.one_in(4) => (rng.millis(200..=900), rng.one_in(4)),
            Conduct::Erratic => (rng.millis(0..=30), rng.one_in(4)),
        };

        if request.method() != Method::GET {
            let change = text(CHANGE).parse().map_err(io::Error::other)?;
            sleep(takes).await;
            return Ok(Response::new(Full::from(
                self.ledger.lock().make_change(change).to_string(),
            )));
        }

        let resource = Resource::parse(request.uri().path())
            .ok_or_else(|| io::Error::other("no route has this path"))?;
        self.ledger.lock().fetches.push(shim::elapsed());

        let (label, version) = (
            resource.label(text("x-shoal-key"), text("accept-language")),
            self.ledger.lock().version(resource),
        );
        self.trace.line(
            self.host,
            format_args!("sends v{version} of {label} in {takes:?}"),
        );
        sleep(takes).await;

        // It is the same for all callers, so a validation does not mend a response that is stored
        // for the wrong one.
        let etag = format!("\"{version}\"");
        let head = match resource.page {
            Page::Brief if fails => {
                return Response::builder()
                    .status(StatusCode::INTERNAL_SERVER_ERROR)
                    .body(Full::default())
                    .map_err(io::Error::other);
            }
            Page::Own | Page::Plain | Page::Brief => Response::builder(),
            Page::Varied => Response::builder()
                .header(header::VARY, "accept-language")
                .header("cache-tag", format!("item:{}", resource.item)),
            Page::Unstorable => Response::builder().header(header::CACHE_CONTROL, "no-store"),
        };

        let head = head.header(header::ETAG, &etag);
        if text("if-none-match") == etag {
            return head
                .status(StatusCode::NOT_MODIFIED)
                .body(Full::default())
                .map_err(io::Error::other);
        }

        let padding = ".".repeat(if resource == LARGE { LARGE_BYTES } else { 0 });
        head.body(Full::from(format!("{label}\n{version}\n{padding}")))
            .map_err(io::Error::other)
    }
}
