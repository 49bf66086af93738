//! The services of the demo. Each response shows which endpoint sent it.

use bytes::Bytes;
use cluster::{Listener, World};
use http::{HeaderValue, Request, Response, header};
use http_body::{Body, Frame, SizeHint};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::{
    fmt::Write,
    future::poll_fn,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{sync::Semaphore, time::Interval};

const TICK: Duration = Duration::from_secs(1);

/// How many requests the `shop` service works on at once, and for how long on each.
const SHOP_PLACES: usize = 10;
const SHOP_WORK: Duration = Duration::from_millis(100);

/// The pause after a failed accept.
const ACCEPT_REST: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DemoService {
    /// One of the catalog's two endpoints.
    Catalog(u8),
    /// The next version of the demo's catalog service, whose responses have the item as a number.
    CatalogNext,
    /// One of the two versions of the demo's orders service.
    Orders(u8),
    /// The demo's search service, which responds with the number of requests that it has received.
    Search,
    /// The demo's echo service, which responds with the request that it has received, as text.
    Echo,
    /// A demo service that sends one server-sent event per second.
    Ticks,
    /// The demo's `shop` service, which works on only a few requests at once and queues the others.
    Shop,
}

impl DemoService {
    pub(super) const ALL: [Self; 9] = [
        Self::Catalog(1),
        Self::Catalog(2),
        Self::CatalogNext,
        Self::Orders(1),
        Self::Orders(2),
        Self::Search,
        Self::Echo,
        Self::Ticks,
        Self::Shop,
    ];

    /// Returns the placeholder for the service's address in the configuration.
    pub(super) fn placeholder(self) -> String {
        match self {
            Self::Catalog(number) => format!("CATALOG-{number}"),
            Self::CatalogNext => "CATALOG-NEXT".to_string(),
            Self::Orders(version) => format!("ORDERS-{version}"),
            Self::Search => "SEARCH".to_string(),
            Self::Echo => "ECHO".to_string(),
            Self::Ticks => "TICKS".to_string(),
            Self::Shop => "SHOP".to_string(),
        }
    }

    /// Starts this demo service on a free loopback port, and returns its address.
    pub(super) async fn start(self, world: &dyn World) -> io::Result<SocketAddr> {
        let listener = world.listen((Ipv4Addr::LOCALHOST, 0).into()).await?;
        let address = listener.address();
        tokio::spawn(self.accept(listener));
        Ok(address)
    }

    async fn accept(self, mut listener: Box<dyn Listener>) {
        let asked = Arc::new(AtomicU64::new(0));
        let places = Arc::new(Semaphore::new(SHOP_PLACES));
        loop {
            match poll_fn(|cx| listener.poll_accept(cx)).await {
                Ok((stream, _)) => {
                    let asked = asked.clone();
                    let places = places.clone();
                    let service = service_fn(move |request| {
                        let answer = self.answer(&request, asked.fetch_add(1, Relaxed) + 1);
                        let places = places.clone();
                        async move {
                            if self == Self::Shop {
                                let _place = places.acquire().await;
                                tokio::time::sleep(SHOP_WORK).await;
                            }
                            Ok::<_, !>(answer)
                        }
                    });

                    // Errors of single connections do not matter in the demo.
                    tokio::spawn(async move {
                        http1::Builder::new()
                            .serve_connection(TokioIo::new(stream), service)
                            .await
                    });
                }
                Err(_) => tokio::time::sleep(ACCEPT_REST).await,
            }
        }
    }

    fn answer(self, request: &Request<Incoming>, asked: u64) -> Response<DemoBody> {
        let path = request.uri().path();
        match self {
            Self::Catalog(number) => {
                let item = path.rsplit('/').next().unwrap_or_default();
                json_answer(&json!({ "item": item, "endpoint": format!("catalog-{number}") }))
            }
            Self::CatalogNext => {
                let item = path
                    .rsplit('/')
                    .next()
                    .and_then(|item| item.parse::<u64>().ok());
                json_answer(&json!({ "item": item, "endpoint": "catalog-next" }))
            }
            Self::Orders(version) => {
                json_answer(&json!({ "orders": [], "version": format!("v{version}") }))
            }
            Self::Search => json_answer(&json!({ "found": [], "searches": asked })),
            Self::Shop => json_answer(&json!({ "done": path.rsplit('/').next() })),
            Self::Echo => labelled(
                "text/plain; charset=utf-8",
                DemoBody::Whole(Some(as_received(request).into())),
            ),
            Self::Ticks => labelled(
                "text/event-stream",
                DemoBody::Ticks {
                    interval: tokio::time::interval(TICK),
                    sent: 0,
                },
            ),
        }
    }
}

fn as_received(request: &Request<Incoming>) -> String {
    let mut text = format!(
        "{} {} {:?}\n",
        request.method(),
        request.uri(),
        request.version()
    );

    for (name, value) in request.headers() {
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "{name}: {}",
            String::from_utf8_lossy(value.as_bytes())
        );
    }

    text
}

fn json_answer(value: &Value) -> Response<DemoBody> {
    labelled(
        "application/json",
        DemoBody::Whole(Some(format!("{value}\n").into())),
    )
}

fn labelled(content_type: &'static str, answer: DemoBody) -> Response<DemoBody> {
    let mut response = Response::new(answer);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// The body of a demo service's response: fixed bytes, or an endless stream of server-sent events.
enum DemoBody {
    Whole(Option<Bytes>),
    Ticks { interval: Interval, sent: u64 },
}

impl Body for DemoBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        match self.get_mut() {
            Self::Whole(whole) => Poll::Ready(whole.take().map(|whole| Ok(Frame::data(whole)))),
            Self::Ticks { interval, sent } => {
                ready!(interval.poll_tick(cx));
                *sent += 1;
                Poll::Ready(Some(Ok(Frame::data(
                    format!("data: tick {sent}\n\n").into(),
                ))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(whole) => {
                SizeHint::with_exact(whole.as_ref().map_or(0, |whole| whole.len() as u64))
            }
            Self::Ticks { .. } => SizeHint::default(),
        }
    }
}
