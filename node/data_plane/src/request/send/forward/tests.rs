use super::*;
use crate::request::state::upstream_request::AttemptBody;
use actors::limiter::{Limiter, LimiterOptions};
use actors::service::choice::Affinity;
use http::{HeaderMap, uri::PathAndQuery};
use http_body_util::BodyExt as _;
use live::snapshot::{SharedState, Snapshot};
use outbound::{
    Outbound,
    kubernetes::PodWatches,
    redis::{RedisPurpose, RedisStore},
    upstream::Upstreams,
};
use real_world::RealWorld;
use std::{future::poll_fn, net::SocketAddr};
use telemetry::metrics::Metrics;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// An endpoint that answers one request with this status.
async fn endpoint(world: &dyn World, status: u16) -> SocketAddr {
    let mut listener = world
        .listen(([127, 0, 0, 1], 0).into())
        .await
        .expect("a free port");
    let address = listener.address();

    tokio::spawn(async move {
        let (mut stream, _) = poll_fn(|cx| listener.poll_accept(cx))
            .await
            .expect("a connection");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.expect("a whole head"));
        }

        let response = format!(
            "HTTP/1.1 {status} \r\ncontent-length: {}\r\n\r\n",
            head.len()
        );
        stream
            .write_all(&[response.as_bytes(), &head].concat())
            .await
            .expect("the gateway reads");
    });

    address
}

#[tokio::test]
async fn a_request_without_a_caller_is_forwarded_and_tried_again() {
    let world: Arc<dyn World> = Arc::new(RealWorld::new());
    let (failing, working) = (endpoint(&*world, 503).await, endpoint(&*world, 200).await);
    let text = format!(
        r#"listen.main.bind = "127.0.0.1:1"
        route = [{{ match = "/**", service = "a" }}]
        [service.a]
        endpoints = [{{ url = "http://{failing}" }}, {{ url = "http://{working}", priority = 1 }}]
        retry.statuses = [503]"#
    );
    let loaded = config_reader::load_text("shoal.toml".as_ref(), &text, &config::OsSource::new([]));
    let gateway = loaded
        .gateway
        .unwrap_or_else(|| panic!("{:?}", loaded.problems));

    let outbound = Outbound {
        world: world.clone(),
        upstreams: Upstreams::new(Arc::default()),
        pods: PodWatches::new(world.clone()),
        redis_store: RedisStore::new(RedisPurpose::Limits),
        redis_responses: RedisStore::new(RedisPurpose::Responses),
        redis_queues: RedisStore::new(RedisPurpose::Queues),
        key_vault: None,
        system_roots: Default::default(),
        proxy: Default::default(),
    };

    let limiter = Limiter::new(LimiterOptions {
        capacity: 1,
        seed: [0; 16],
        epoch: world.now(),
    });

    let (metrics, keys) = (Arc::new(Metrics::new(100)), Arc::default());
    let shared = SharedState::new(&outbound, &limiter, &metrics, &keys);
    let snapshot = Snapshot::prepare(
        Arc::new(gateway),
        &shared,
        &|path| world.disk().read(path),
        world.wall_time(),
    )
    .ok()
    .expect("no files");

    let to = Outgoing {
        route: &snapshot.routes[0],
        destination: &snapshot.routes[0].sides()[0],
        affinity: Affinity::None,
    };

    let mut request = UpstreamRequest {
        method: Method::GET,
        is_idempotent: false,
        path: PathAndQuery::from_static("/stock"),
        raw_path: None,
        query: None,
        headers: HeaderMap::new(),
        identity: None,
        body: AttemptBody::Empty,
        upgrade: None,
    };

    let mut attempts = Attempts::default();
    let context = &mut ForwardContext {
        world: &world,
        started: world.now(),
        added: None,
        trace: None,
        caller: None,
        interims: None,
        caller_tokens: None,
        attempts: &mut attempts,
    };

    let response = forward(&to, &mut request, context)
        .await
        .expect("a response");
    assert_eq!((response.status().as_u16(), attempts.retries), (200, 1));

    let seen = response
        .into_body()
        .collect()
        .await
        .expect("a whole body")
        .to_bytes();
    assert!(seen.starts_with(b"GET /stock HTTP/1.1\r\n"), "{seen:?}");

    let active = || {
        metrics
            .render()
            .lines()
            .find(|line| line.contains("active_requests{shoal_service=\"a\""))
            .map(|line| line.ends_with(" 1"))
    };

    assert_eq!(active(), Some(true));
    drop(attempts);
    assert_eq!(active(), Some(false));
}
