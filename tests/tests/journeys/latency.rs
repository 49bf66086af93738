//! Latency metrics, and the values of metrics before the first request.

use super::telemetry::{ADMIN, numbers, sum};
use shoal_tests::{Gateway, Origin, get, in_front_of, websocket};
use std::time::Duration;
use tokio::time::Instant;

/// How long the stream of an endpoint goes on.
const STREAM: Duration = Duration::from_millis(700);

#[tokio::test(start_paused = true)]
async fn a_stream_counts_as_long_as_its_caller_has_waited_for_it_to_begin() {
    for kind in ["text/event-stream", "application/octet-stream"] {
        let origin = Origin::start(move |exchange| {
            Box::pin(async move {
                exchange
                    .say(format!(
                        "HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\n\
                         transfer-encoding: chunked\r\n\r\n"
                    ))
                    .await?;
                exchange.chunk("data: 1\n\n").await?;
                tokio::time::sleep(STREAM).await;
                exchange.chunk("data: 2\n\n").await?;
                exchange.chunk("").await
            })
        })
        .await;

        let gateway = Gateway::start(&(ADMIN.to_string() + &in_front_of(&origin.url(), ""))).await;
        let begun = Instant::now();
        assert_eq!(
            get(gateway.main(), "/").await.text(),
            "data: 1\n\ndata: 2\n\n"
        );

        let (took, numbers) = (begun.elapsed().as_secs_f64(), numbers(&gateway).await);
        let total = |series: &str| {
            sum(
                &numbers,
                &format!("http_server_request_duration_seconds_{series}"),
                &[],
            )
        };

        assert_eq!(total("count"), 1.0);
        assert!(
            took - total("sum") > STREAM.as_secs_f64() / 2.0,
            "{} s of {took} s",
            total("sum")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_answer_that_says_how_long_it_is_counts_whole() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .say("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\no")
                .await?;
            tokio::time::sleep(STREAM).await;
            exchange.say("k").await
        })
    })
    .await;
    let gateway = Gateway::start(&(ADMIN.to_string() + &in_front_of(&origin.url(), ""))).await;
    assert_eq!(get(gateway.main(), "/").await.text(), "ok");

    let took = sum(
        &numbers(&gateway).await,
        "http_server_request_duration_seconds_sum",
        &[],
    );
    assert!(took >= STREAM.as_secs_f64(), "{took}");
}

#[tokio::test]
async fn a_websocket_has_been_counted_once_it_is_open() {
    let origin = websocket::echoing().await;
    let gateway = Gateway::start(&(ADMIN.to_string() + &in_front_of(&origin.url(), ""))).await;
    let mut caller = websocket::open(&gateway, "/chat").await;
    websocket::echo(&mut caller, "hello").await;

    let labels = ["http_response_status_class=\"1xx\""];
    assert_eq!(
        sum(
            &numbers(&gateway).await,
            "http_server_request_duration_seconds_count",
            &labels
        ),
        1.0
    );
}

#[tokio::test]
async fn the_first_failure_is_an_increase() {
    let keys = "limit = \"1/h per client_ip\"\nauth = \"partner\"";
    let text = format!(
        "{ADMIN}[auth.partner]\ntype = \"api_key\"\n{}",
        in_front_of("http://127.0.0.1:1", keys)
    );
    let gateway = Gateway::start(&text).await;
    let before = numbers(&gateway).await;

    for series in [
        "shoal_service_responses_total{service=\"up\",class=\"5xx\"}",
        "shoal_service_responses_total{service=\"_none\",class=\"4xx\"}",
        "shoal_http_responses_total{route=\"all\",code=\"502\"}",
        "shoal_rejections_total{code=\"E5020\"}",
        "shoal_rejections_total{code=\"E4290\"}",
        "shoal_retries_total{service=\"up\",result=\"over_budget\"}",
        "shoal_auth_decisions_total{provider=\"partner\",result=\"revoked\"}",
        "http_client_request_duration_seconds_count{shoal_service=\"up\"}",
    ] {
        assert_eq!(before.get(series), Some(&0.0), "{series} in {before:#?}");
    }

    assert_eq!(
        sum(
            &before,
            "shoal_ratelimit_decisions_total",
            &["result=\"deny\""]
        ),
        0.0
    );
    assert!(before.keys().any(
        |series| series.starts_with("shoal_ratelimit_decisions_total")
            && series.contains("result=\"deny\"")
    ));

    get(gateway.main(), "/").await.refuses(401, "E4010");
    let after = numbers(&gateway).await;
    assert_eq!(
        after["shoal_service_responses_total{service=\"_none\",class=\"4xx\"}"],
        1.0
    );
}

#[tokio::test]
async fn a_service_is_counted_for_what_its_callers_are_answered() {
    let failing = Origin::saying("500 Internal Server Error", "no").await;
    for endpoint in [failing.url(), "http://127.0.0.1:1".into()] {
        let gateway = Gateway::start(&(ADMIN.to_string() + &in_front_of(&endpoint, ""))).await;
        get(gateway.main(), "/").await;

        let numbers = numbers(&gateway).await;
        assert_eq!(
            numbers["shoal_service_responses_total{service=\"up\",class=\"5xx\"}"], 1.0,
            "{endpoint}"
        );
        assert_eq!(
            sum(&numbers, "shoal_service_responses_total", &[]),
            1.0,
            "{endpoint}"
        );
    }
}
