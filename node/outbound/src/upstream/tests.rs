//! Tests of a connection pool against a loopback server. The tests advance the pool's coarse clock
//! manually.

use super::*;
use crate::request_body::UploadBody;
use actors::pool_controller::{PoolController, PoolEffect, ReapCriteria};
use cluster::{BoxStream, Listener, World};
use http::{HeaderMap, Method, uri::PathAndQuery};
use real_world::RealWorld;
use std::{future::poll_fn, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// An upstream and the listener that it connects to.
struct LoopbackUpstream {
    world: Arc<dyn World>,
    endpoint: Box<dyn Listener>,
    upstreams: Upstreams,
    upstream: Arc<Upstream>,
}

impl LoopbackUpstream {
    async fn new() -> Self {
        let world: Arc<dyn World> = Arc::new(RealWorld::new());
        let endpoint = world
            .listen(([127, 0, 0, 1], 0).into())
            .await
            .expect("a free port");
        let text = format!(
            "[service.up]\nendpoints = [\"http://{}\"]\npool = {{ idle = \"10s\" }}\n",
            endpoint.address()
        );

        let source = config::OsSource::new([]);
        let loaded = config_reader::load_text(std::path::Path::new("test.toml"), &text, &source);
        let service = loaded.gateway.expect("a good text").services[0].clone();
        let upstreams = Upstreams::default();
        let breaker = Arc::new(Breaker::new(&service.breaker, service.outlier.as_ref()));
        let located = LocatedEndpoint::from_configuration(service.endpoints[0].clone());
        let upstream = upstreams.find_or_create(&service, &located, None, &breaker, world.now());

        Self {
            world,
            endpoint,
            upstreams,
            upstream,
        }
    }

    /// Opens a connection in advance and returns the endpoint's side of it.
    async fn warm(&mut self) -> BoxStream {
        let (opened, accepted) = tokio::join!(
            self.upstream.open_idle(&self.world, Duration::from_secs(5)),
            poll_fn(|cx| self.endpoint.poll_accept(cx))
        );
        assert!(opened);
        accepted.expect("a connection").0
    }

    /// Sends a GET on the idle connection. The response has the given field.
    async fn exchange(&self, other_side: &mut BoxStream, field: &str) {
        let Some(PooledConnection::H1(mut connection)) = self.upstream.lease_open() else {
            panic!("a connection is idle")
        };

        let (path, headers) = (PathAndQuery::from_static("/"), HeaderMap::new());
        let host = &self.upstream.target.authority;
        let head = RequestHead {
            method: &Method::GET,
            path: &path,
            raw_path: None,
            query: None,
            host,
            headers: &headers,
            added: None,
            identity_fields: &[],
            upgrade: false,
        };
        connection.start_request(&head, UploadBody::Empty, None);

        let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n{field}\r\n\r\n");
        let (head, written) = tokio::join!(
            poll_fn(|cx| connection.poll_head(cx)),
            other_side.write_all(answer.as_bytes())
        );
        written.expect("an open connection");

        let read = other_side.read(&mut [0; 1_024]).await.expect("the request");
        assert!(read > 0);
        assert!(head.is_ok_and(|response| response.status() == 200));
        self.upstream.give_back(connection);
    }

    /// Closes the connections that the pool's actor would close.
    fn close_expired(&self) {
        let mut pool = PoolController::new(self.upstream.policy(), self.world.now());
        pool.observe(self.upstream.pool_counts(), self.world.now());
        for effect in pool.take_effects() {
            if let PoolEffect::Reap(reap) = effect {
                self.upstream.close_idle(reap);
            }
        }
    }

    fn advance(&self, seconds: u32) {
        self.advance_ms(1_000 * seconds);
    }

    fn advance_ms(&self, millis: u32) {
        self.upstreams
            .tick
            .fetch_add(pool::ticks(Duration::from_millis(millis.into())), Relaxed);
    }

    fn idle(&self) -> (usize, usize, u64) {
        let seen = self.upstream.pool_counts();
        (seen.open, seen.idle, seen.lost)
    }
}

/// Waits until the other side has closed the connection.
async fn ended(mut stream: BoxStream) {
    let read = tokio::time::timeout(Duration::from_secs(15), stream.read(&mut [0; 1]))
        .await
        .expect("it ends in time");
    assert!(matches!(read, Ok(0) | Err(_)));
}

#[tokio::test]
async fn an_expired_connection_is_not_used_even_if_it_is_still_open() {
    let mut loopback = LoopbackUpstream::new().await;
    let other_side = loopback.warm().await;
    loopback.advance(10);
    assert!(
        loopback
            .upstream
            .lease_open()
            .is_some_and(|lease| lease.is_reused())
    );

    let _again = (loopback.warm().await, loopback.advance(11));
    assert!(loopback.upstream.lease_open().is_none());
    assert_eq!(loopback.idle(), (0, 0, 0));
    ended(other_side).await;
}

#[tokio::test]
async fn a_connection_is_not_used_shortly_before_its_endpoint_closes_it() {
    // The last tick at which it is used, and the first at which it is not.
    for (field, used, unused) in [
        ("keep-alive: timeout=5", 3_750, 4_000),
        ("Keep-Alive: timeout=2, max=7", 750, 1_000),
        ("keep-alive: timeout=1", 250, 500),
        ("keep-alive: timeout=60", 10_000, 10_250),
        ("keep-alive: soon", 10_000, 10_250),
    ] {
        let mut loopback = LoopbackUpstream::new().await;
        let mut other_side = loopback.warm().await;
        loopback.exchange(&mut other_side, field).await;
        loopback.advance_ms(used);

        // A timeout applies until another response sends a different one.
        loopback.exchange(&mut other_side, "x: y").await;
        loopback.advance_ms(unused);
        assert!(loopback.upstream.lease_open().is_none(), "{field}");
        assert_eq!(loopback.idle(), (0, 0, 0), "{field}");
    }
}

#[tokio::test]
async fn a_connection_that_takes_no_more_requests_is_closed() {
    for field in ["keep-alive: timeout=5, max=0", "keep-alive: timeout=0"] {
        let mut loopback = LoopbackUpstream::new().await;
        let mut other_side = loopback.warm().await;
        loopback.exchange(&mut other_side, field).await;
        assert_eq!(loopback.idle(), (0, 0, 0), "{field}");
    }
}

#[tokio::test]
async fn an_idle_connection_is_closed_before_its_endpoint_closes_it() {
    let mut loopback = LoopbackUpstream::new().await;
    let mut other_side = loopback.warm().await;
    loopback
        .exchange(&mut other_side, "keep-alive: timeout=5")
        .await;
    loopback.advance(3);
    loopback.close_expired();
    assert_eq!(loopback.idle(), (1, 1, 0));

    loopback.advance(1);
    loopback.close_expired();
    assert_eq!(loopback.idle(), (0, 0, 0));
    ended(other_side).await;
}

#[tokio::test]
async fn a_request_that_takes_a_dead_connection_counts_it_as_lost() {
    let mut loopback = LoopbackUpstream::new().await;
    let mut other_side = loopback.warm().await;
    other_side.shutdown().await.expect("an open connection");
    tokio::time::timeout(Duration::from_secs(15), async {
        // Even on loopback, the other side's bytes take a moment to arrive.
        while loopback.upstream.lease_open().is_some_and(|lease| {
            let PooledConnection::H1(connection) = lease else {
                unreachable!("the endpoint speaks HTTP/1.1")
            };
            loopback.upstream.give_back(connection);
            true
        }) {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the end arrives");
    assert_eq!(loopback.idle(), (0, 0, 1));
}

#[tokio::test]
async fn a_retired_endpoint_keeps_no_returned_connections_and_can_be_closed() {
    let mut loopback = LoopbackUpstream::new().await;
    let (busy, idle) = (loopback.warm().await, loopback.warm().await);
    let Some(PooledConnection::H1(mut held)) = loopback.upstream.lease_open() else {
        panic!("two are idle")
    };

    loopback
        .upstream
        .retire(loopback.world.now(), Duration::from_secs(1));
    loopback.upstream.close_idle(ReapCriteria::ALL);
    assert_eq!(loopback.idle(), (1, 0, 0));
    ended(busy).await;

    let waiting = poll_fn(|cx| held.poll_head(cx));
    let cut = async { loopback.upstream.close_all() };
    let (answer, ()) = tokio::time::timeout(Duration::from_secs(15), async {
        tokio::join!(waiting, cut)
    })
    .await
    .expect("it is told");
    assert!(matches!(answer, Err(ExchangeError::Broken(_))));

    loopback.upstream.give_back(held);
    assert_eq!(loopback.idle(), (0, 0, 0));
    ended(idle).await;

    loopback.upstream.reinstate();
    let _other_side = loopback.warm().await;
    assert_eq!(loopback.idle(), (1, 1, 0));
}

/// A node may have thousands of endpoints that it never connects to.
#[test]
fn an_upstream_fits_a_small_block_with_its_reference_counts() {
    let size = size_of::<Upstream>();
    assert!(
        size + 2 * size_of::<usize>() < 768,
        "{size} bytes: put rarely used state behind a pointer"
    );
}
