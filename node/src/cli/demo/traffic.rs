//! Generates the demo's traffic, acting as one caller that sends requests sequentially.

use super::nodes::DemoNode;
use bytes::Bytes;
use cluster::World;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::MissedTickBehavior;

/// How long the demo's traffic generator waits before it connects again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The number of responses by the first digit of their status.
#[derive(Debug, Default)]
pub(super) struct StatusCounts([AtomicU64; 6]);

impl StatusCounts {
    pub(super) fn get(&self, class: u16) -> u64 {
        self.0[usize::from(class)].load(Relaxed)
    }

    pub(super) fn count(&self, status: u16) {
        self.0[usize::from(status / 100).min(5)].fetch_add(1, Relaxed);
    }
}

/// Sends about `rate` requests per second to `gateway`, for as long as it is polled. A slower
/// gateway gets fewer.
/// `make` builds a request from a random number.
pub(super) async fn send_requests(
    world: Arc<dyn World>,
    gateway: SocketAddr,
    rate: u32,
    tally: Arc<StatusCounts>,
    make: impl Fn(u64, &HeaderValue) -> Request<Empty<Bytes>>,
) {
    let mut interval = tokio::time::interval(Duration::from_secs(1) / rate.max(1));
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let host = HeaderValue::try_from(gateway.to_string()).expect("an address is a header value");
    let mut caller = None;
    loop {
        interval.tick().await;
        let sender = match &mut caller {
            Some(sender) => sender,
            None => match connect(&*world, gateway).await {
                Some(sender) => caller.insert(sender),
                None => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
            },
        };

        match exchange(sender, make(world.random_u64(), &host)).await {
            Some(status) => tally.count(status),
            None => caller = None,
        }
    }
}

pub(super) async fn connect(
    world: &dyn World,
    gateway: SocketAddr,
) -> Option<SendRequest<Empty<Bytes>>> {
    let stream = world.connect(gateway).await.ok()?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;

    // The connection ends with its sender, which also returns its errors.
    tokio::spawn(connection);
    Some(sender)
}

/// Sends a request, reads the whole response and returns its status.
pub(super) async fn exchange(
    sender: &mut SendRequest<Empty<Bytes>>,
    request: Request<Empty<Bytes>>,
) -> Option<u16> {
    sender.ready().await.ok()?;
    let (head, body) = sender.send_request(request).await.ok()?.into_parts();
    body.collect().await.ok()?;
    Some(head.status.as_u16())
}

/// Sends wrong API keys to the demo's nodes in turn, from one made-up address, and returns each
/// node's statuses as text.
pub(super) async fn guess_keys(world: &dyn World, nodes: &[DemoNode]) -> String {
    const GUESSER: &str = "203.0.113.7";

    let mut lines: Vec<String> = nodes
        .iter()
        .map(|node| format!("{:<6}", node.name))
        .collect();

    for _ in 0..6 {
        for (node, line) in nodes.iter().zip(&mut lines) {
            let request = Request::get("/v1/stock/1")
                .header(header::HOST, "localhost")
                .header("x-forwarded-for", GUESSER);
            let request = request
                .header("x-api-key", world.random_u64())
                .body(Empty::new())
                .expect("it is a request");
            let status =
                async { exchange(&mut connect(world, node.gateway).await?, request).await }.await;
            *line += &status.map_or(" ---".into(), |status| format!(" {status}"));
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
    }

    format!(
        "{GUESSER} is guessing API keys on each node in turn; 10 invalid keys in a minute trigger \
         a ban (see `shoal bans`)\n{}\n",
        lines.join("\n")
    )
}

/// Builds a request for `/v1/search`, the route with a rate limit.
pub(super) fn search_request(_: u64, host: &HeaderValue) -> Request<Empty<Bytes>> {
    Request::get("/v1/search")
        .header(header::HOST, host)
        .body(Empty::new())
        .expect("every path of the demo is one")
}

/// Builds a random request of the demo's background traffic: mostly for the catalog, some for
/// orders, and a few that match no route.
pub(super) fn mixed_request(random_bits: u64, host: &HeaderValue) -> Request<Empty<Bytes>> {
    let draw = random_bits % 20;
    let number = random_bits >> 32 & 7;
    let path = match draw {
        0..=7 => format!("/v1/catalog/{number}"),
        8..=9 => format!("/v1/news/{number}"),
        10..=14 => "/v1/orders".to_string(),
        15..=16 => format!("/api/users/{number}"),
        17 => format!("/old/{number}"),
        18 => "/v1/search".to_string(),
        _ => "/nowhere".to_string(),
    };

    let request = Request::get(path)
        .header(header::HOST, host)
        .header("x-user", format!("user-{number}"));
    request
        .body(Empty::new())
        .expect("every path of the demo is one")
}

/// Builds a request of a random client. Each client calls a different version of the same API.
pub(super) fn versioned_request(
    keys: &[(&'static str, HeaderValue)],
    random_bits: u64,
    host: &HeaderValue,
) -> Request<Empty<Bytes>> {
    let (version, key) = &keys[random_bits as usize % keys.len()];
    let request = Request::get(format!("/{version}/stock/{}", random_bits >> 32 & 7))
        .header(header::HOST, host)
        .header("x-api-key", key);
    request
        .body(Empty::new())
        .expect("every path of the demo is one")
}
