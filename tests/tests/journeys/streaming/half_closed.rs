//! A caller of HTTP/1 that has closed its sending side has probably gone, so its response may pause
//! only for `bounds.half_closed`.

use shoal_tests::{Caller, Gateway, Origin, ask, in_front_of, listener, request, wait::until};
use std::time::Duration;

const STREAM: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";

/// Sends these bytes, and then nothing.
async fn quiet_after(bytes: &'static str) -> Origin {
    Origin::start(move |exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange.say(bytes).await?;
            exchange.silence().await
        })
    })
    .await
}

async fn before(origin: &Origin, bound: &str, keys: &str) -> Gateway {
    let listener = listener(&format!("bounds = {{ half_closed = \"{bound}\" }}"));
    Gateway::start(&format!(
        "{listener}[admin]\nbind = \"127.0.0.1:0\"\n{}",
        in_front_of(&origin.url(), keys)
    ))
    .await
}

#[tokio::test(start_paused = true)]
async fn the_endpoint_learns_that_a_caller_has_left_and_is_not_blamed() {
    let short = "deadlines = { first_byte = \"500ms\", idle = \"500ms\" }";
    for (sent, bound, keys, after_body) in [
        (STREAM, "0s", "", ""),
        (STREAM, "50ms", "", "\r\n"),
        ("", "0s", "", ""),
        (STREAM, "1m", short, ""),
        ("", "1m", short, ""),
    ] {
        let origin = quiet_after(sent).await;
        let gateway = before(&origin, bound, keys).await;
        let mut caller = Caller::connect(gateway.main()).await;
        caller
            .send(request("POST /chat", &["content-length: 2"], "{}") + after_body)
            .await;

        origin
            .until("the request", |request| request.complete)
            .await;
        if !sent.is_empty() {
            caller.head().await;
        }

        drop(caller);
        until("the end of the request", || {
            origin.open() == 0 && gateway.connections() == 0
        })
        .await;

        let (address, token) = (gateway.admin(), gateway.admin_token());
        let page = ask(
            address,
            format!(
                "GET /v1/upstreams HTTP/1.1\r\nhost: {address}\r\n\
                 authorization: Bearer {token}\r\n\r\n"
            ),
        )
        .await;

        let page = page.json().to_string();
        assert!(
            page.contains("\"timeouts\":0") && page.contains("\"resets\":0"),
            "{bound} {keys}: {page}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_still_reads_gets_a_stream_that_lasts_longer_than_the_bound() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.say(STREAM).await?;
            for _ in 0..30 {
                tokio::time::sleep(Duration::from_millis(50)).await;
                exchange.chunk("x").await?;
            }
            exchange.chunk("").await
        })
    })
    .await;

    let gateway = before(&origin, "1s", "").await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;
    caller.wire.finish().await.expect("the connection stands");
    assert_eq!(caller.answer().await.body.len(), 30);
}
