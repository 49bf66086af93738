//! Limits on requests at once: what holds a place, what gives it back, and what refused callers and
//! operators are told.

use serde_json::json;
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    cluster::{Cluster, together},
    get,
    http2::{self, H2Caller},
    in_front_of, request,
    wait::eventually,
    websocket,
};
use std::net::SocketAddr;

const STATUS: &str = "/ratelimit/status?limit=busy&key=127.0.0.1";

/// Begins its answer to `/stream` and never ends it, never answers `/silent`, and answers all else
/// at once.
async fn slow_origin() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            match exchange.request.target.as_str() {
                "/stream" => {
                    exchange
                        .say("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n")
                        .await?
                }
                "/silent" => {}
                _ => return exchange.answer("200 OK", "", "ok").await,
            }

            exchange.silence().await
        })
    })
    .await
}

fn file(origin: &Origin, keys: &str) -> String {
    format!(
        "{}\n[limit.busy]\n{keys}\n",
        in_front_of(&origin.url(), "limit = \"busy\"")
    )
}

async fn limited(keys: &str) -> (Gateway, Origin) {
    let origin = slow_origin().await;
    (Gateway::start(&file(&origin, keys)).await, origin)
}

/// A caller whose response has begun. Dropping it resets the connection.
async fn streaming(address: SocketAddr, fields: &[&str]) -> Caller {
    let mut caller = Caller::connect_abrupt(address).await;
    caller.send(request("GET /stream", fields, "")).await;
    let head = caller.head().await;
    assert!(head.start.starts_with("HTTP/1.1 200 "), "{}", head.start);
    caller
}

async fn until_admitted(address: SocketAddr) {
    eventually("a free place", async || {
        get(address, "/").await.status == 200
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_response_holds_its_place_until_its_caller_disconnects() {
    let (gateway, origin) = limited("concurrent = 2").await;
    let first = streaming(gateway.main(), &[]).await;
    let _second = streaming(gateway.main(), &[]).await;
    let refused = get(gateway.main(), "/").await;
    refused.refuses(429, "E4293");
    assert_eq!(
        (
            refused.fields.get("retry-after"),
            &refused.json()["violated-policies"]
        ),
        (Some("1"), &json!(["busy"]))
    );
    assert_eq!(origin.count(), 2);

    drop(first);
    until_admitted(gateway.main()).await;
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_disconnects_before_the_response_gives_its_place_back() {
    let (gateway, origin) = limited("concurrent = 1").await;
    let mut caller = Caller::connect_abrupt(gateway.main()).await;
    caller.send(request("GET /silent", &[], "")).await;
    origin
        .until("the request", |seen| seen.target == "/silent")
        .await;
    get(gateway.main(), "/").await.refuses(429, "E4293");
    drop(caller);
    until_admitted(gateway.main()).await;
}

#[tokio::test]
async fn requests_one_after_the_other_need_one_place() {
    let (gateway, _origin) = limited("concurrent = 1").await;
    let mut h1 = Caller::connect(gateway.main()).await;
    let mut h2 = H2Caller::connect(gateway.main()).await;
    for _ in 0..50 {
        assert_eq!(
            (h1.get("/").await.status, h2.get("/").await.status.as_u16()),
            (200, 200)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn each_stream_of_http2_holds_a_place_and_grpc_is_refused_in_its_own_words() {
    let (gateway, _origin) = limited("concurrent = 1").await;
    let mut caller = H2Caller::connect(gateway.main()).await;
    let stream = http2::request(http::Method::GET, "/stream")
        .body(http2::nothing())
        .expect("a request");
    let open = caller.try_send(stream).await.expect("a response begins");

    let call = http2::request(http::Method::POST, "/shop.Cart/Add")
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    assert_eq!(
        caller
            .send(call.body(http2::full("x")).expect("a request"))
            .await
            .header("grpc-status"),
        Some("8")
    );

    drop(open);
    until_admitted(gateway.main()).await;
}

#[tokio::test(start_paused = true)]
async fn a_websocket_holds_its_place_until_it_is_closed() {
    let origin = websocket::echoing().await;
    let gateway = Gateway::start(&file(&origin, "concurrent = 1")).await;
    let mut socket = websocket::open(&gateway, "/chat").await;
    websocket::echo(&mut socket, "one").await;
    get(gateway.main(), "/").await.refuses(429, "E4293");
    drop(socket);
    until_admitted(gateway.main()).await;
}

#[tokio::test(start_paused = true)]
async fn a_refusal_by_one_limit_takes_nothing_of_the_other() {
    let origin = slow_origin().await;
    let route = in_front_of(
        &origin.url(),
        "limit = [\"1/h burst 2 per client_ip\", \"busy\"]",
    );
    let gateway = Gateway::start(&format!("{route}\n[limit.busy]\nconcurrent = 1\n")).await;
    let open = streaming(gateway.main(), &[]).await;

    for _ in 0..3 {
        get(gateway.main(), "/").await.refuses(429, "E4293");
    }

    drop(open);
    until_admitted(gateway.main()).await;
    for _ in 0..3 {
        get(gateway.main(), "/").await.refuses(429, "E4290");
    }
}

#[tokio::test]
async fn keys_have_their_own_places_and_missing_says_what_becomes_of_requests_without_one() {
    let as_tenant = async |gateway: &Gateway, fields: &[&str]| -> Answer {
        ask(gateway.main(), request("GET /", fields, "")).await
    };

    for (missing, without_key) in [("share", 200), ("skip", 200), ("refuse", 429)] {
        let (gateway, _origin) = limited(&format!(
            "concurrent = 1\nkey = \"header:x-tenant\"\nmissing = \"{missing}\""
        ))
        .await;
        let _open = streaming(gateway.main(), &["x-tenant: a"]).await;

        as_tenant(&gateway, &["x-tenant: a"])
            .await
            .refuses(429, "E4293");
        assert_eq!(
            (
                as_tenant(&gateway, &["x-tenant: b"]).await.status,
                as_tenant(&gateway, &[]).await.status
            ),
            (200, without_key)
        );

        if missing != "refuse" {
            let _open = streaming(gateway.main(), &[]).await;
            assert_eq!(
                as_tenant(&gateway, &[]).await.status,
                if missing == "share" { 429 } else { 200 }
            );
            assert_eq!(
                as_tenant(&gateway, &["x-tenant: b", "x-tenant: a"])
                    .await
                    .status,
                429,
                "a second value is no way around it"
            );
        }
    }
}

#[tokio::test]
async fn places_stay_taken_when_a_reload_changes_the_limit() {
    let (gateway, origin) = limited("concurrent = 1\nmode = \"shadow\"").await;
    let _first = streaming(gateway.main(), &[]).await;
    assert_eq!(
        get(gateway.main(), "/").await.status,
        200,
        "shadow mode refuses nothing"
    );

    gateway
        .reload(&file(&origin, "concurrent = 2"))
        .await
        .expect("the file is valid");

    let _second = streaming(gateway.main(), &[]).await;
    get(gateway.main(), "/").await.refuses(429, "E4293");
}

#[tokio::test(start_paused = true)]
async fn nodes_of_all_regions_count_together_and_get_the_places_of_a_killed_node() {
    let cluster = Cluster::new();
    let origin = slow_origin().await;
    let (_seats, [a, b, c]) = together(
        cluster
            .three()
            .map(|seat| seat.with(&file(&origin, "concurrent = 3"))),
    )
    .await;
    let _held = [
        streaming(a.main(), &[]).await,
        streaming(a.main(), &[]).await,
        streaming(a.main(), &[]).await,
    ];

    for node in [&b, &c] {
        node.until_page(STATUS, |page| {
            page["cluster"]["in_flight"] == 3
                && page["remaining"] == 0
                && page["here"]["share"] == 1
        })
        .await;
    }

    let _one_more = streaming(c.main(), &[]).await;
    get(c.main(), "/").await.refuses(429, "E4293");
    c.until_metric("shoal_ratelimit_in_flight{policy=\"busy\"}", |held| {
        held == 1.0
    })
    .await;

    let counts = c.get("/v1/limits").await.json()["items"][0]["requests"].clone();
    assert_eq!(
        (&counts["granted"], &counts["refused"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(
        c.post("/v1/limits/busy/reset", json!({ "key": ["127.0.0.1"] }))
            .await
            .status,
        422
    );

    a.kill().await;
    c.until_page(STATUS, |page| {
        page["cluster"]["in_flight"] == 1 && page["here"]["share"].as_u64() > Some(1)
    })
    .await;
    until_admitted(c.main()).await;
}
