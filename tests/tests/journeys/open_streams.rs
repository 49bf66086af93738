//! Open WebSockets and event streams leave room for other requests.

use shoal_tests::{
    Caller, Origin, request,
    setups::together::{node, route, send, service},
};

const UPGRADE: &[&str] = &[
    "upgrade: websocket",
    "connection: upgrade",
    "sec-websocket-version: 13",
    "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==",
];

#[tokio::test(start_paused = true)]
async fn streams_use_up_a_pool_only_if_its_size_is_written() {
    for (line, fields) in [("GET /socket", UPGRADE), ("GET /events", &[])] {
        for (pool, streams, status) in [("", 1_030, 200), ("pool.max_connections = 2\n", 2, 503)] {
            let origin = Origin::start(|exchange| {
                Box::pin(async move {
                    let head = match &*exchange.request.target {
                        "/socket" => {
                            "101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade"
                        }
                        "/events" => {
                            "200 OK\r\ncontent-type: text/event-stream\r\n\
                             transfer-encoding: chunked"
                        }
                        _ => return exchange.answer("200 OK", "", "").await,
                    };

                    exchange.say(format!("HTTP/1.1 {head}\r\n\r\n")).await?;
                    std::future::pending().await
                })
            });

            let origin = origin.await;
            let (node, _cluster) =
                node(&(service(&origin) + pool + &route("/**", "service = 'up'"))).await;
            let mut callers = Vec::new();
            for _ in 0..streams {
                let mut caller = Caller::connect(node.main()).await;
                caller.send(request(line, fields, "")).await;
                caller.head().await;
                callers.push(caller);
            }

            assert_eq!(origin.count(), streams);
            assert_eq!(
                send(&node, "GET /page", &[], "").await.status,
                status,
                "{line} {pool}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_serves_its_next_request_after_an_event_stream_unless_the_caller_has_asked_to_close()
 {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange
                .say(
                    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\
                     transfer-encoding: chunked\r\n\r\n",
                )
                .await?;
            exchange.chunk("x".repeat(100_000)).await?;
            exchange.chunk("y").await?;
            exchange.say("0\r\n\r\n").await
        })
    });

    let origin = origin.await;
    let (node, _cluster) = node(&(service(&origin) + &route("/**", "service = 'up'"))).await;
    let mut caller = Caller::connect(node.main()).await;
    let requests = [
        request("POST /", &[], "question"),
        request("GET /", &[], ""),
        request("GET /", &["connection: Close"], ""),
    ];
    caller.send(requests.concat() + &requests[1]).await;

    for _ in requests {
        assert!(caller.answer().await.text() == "x".repeat(100_000) + "y");
    }
    assert_eq!((caller.end().await.len(), origin.count()), (0, 3));
}
