//! The access log lists all attempts of a request if there were several or one failed.

use super::telemetry::Logging;
use serde_json::Value;
use shoal_tests::{Caller, Gateway, Origin, get, in_front_of, ports::unused_address, request};

/// `endpoint outcome status` of each attempt of a line, and that each says how long it took.
fn attempts(line: &Value) -> Vec<String> {
    let all = line["attempts"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();

    let told = |attempt: &Value| {
        assert!(attempt["duration_ms"].as_f64().is_some(), "{line}");
        let status = attempt["status"]
            .as_u64()
            .map_or(String::new(), |status| format!(" {status}"));
        format!(
            "{} {}{status}",
            attempt["upstream"].as_str().unwrap_or_default(),
            attempt["outcome"].as_str().unwrap_or_default()
        )
    };

    all.iter().map(told).collect()
}

fn two(first: &str, second: &str, keys: &str) -> String {
    in_front_of("http://a.test", "").replace(
        "endpoints = [\"http://a.test\"]",
        &format!(
            "endpoints = [\"http://{first}\", \"http://{second}\"]\n\
             balance = \"round_robin\"\n{keys}"
        ),
    )
}

#[tokio::test]
async fn a_request_that_was_tried_again_names_the_endpoint_that_failed() {
    let down = unused_address().to_string();
    let origin = Origin::ok().await;
    let up = origin.address.to_string();
    let logging = Logging::start("", &two(&down, &up, "")).await;
    for _ in 0..2 {
        assert_eq!(get(logging.gateway.main(), "/").await.status, 200);
    }

    let lines = logging.lines(2).await;
    let retried = lines
        .iter()
        .find(|line| line["retries"] == 1)
        .unwrap_or_else(|| panic!("one was tried again: {lines:?}"));
    assert_eq!(
        attempts(retried),
        [format!("{down} refused"), format!("{up} answered 200")]
    );
    assert_eq!(retried["upstream"], up.as_str());
}

#[tokio::test]
async fn an_answer_that_was_not_wanted_is_an_attempt_with_its_status() {
    let bad = Origin::saying("503 Service Unavailable", "no").await;
    let good = Origin::ok().await;
    let first = bad.address.to_string();
    let second = good.address.to_string();
    let logging = Logging::start("", &two(&first, &second, "retry = { statuses = [503] }")).await;
    for _ in 0..2 {
        assert_eq!(get(logging.gateway.main(), "/").await.status, 200);
    }

    let lines = logging.lines(2).await;
    let retried = lines
        .iter()
        .find(|line| line["retries"] == 1)
        .unwrap_or_else(|| panic!("one was tried again: {lines:?}"));
    assert_eq!(
        attempts(retried),
        [
            format!("{first} answered 503"),
            format!("{second} answered 200")
        ]
    );
}

#[tokio::test]
async fn a_request_that_went_well_at_once_has_no_attempts_in_its_line() {
    let origin = Origin::ok().await;
    let logging = Logging::start("", &in_front_of(&origin.url(), "")).await;
    get(logging.gateway.main(), "/").await;

    let line = &logging.lines(1).await[0];
    assert_eq!(
        (line.get("attempts"), &line["upstream"]),
        (None, &origin.address.to_string().into()),
        "{line}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_that_failed_says_how_its_only_attempt_ended() {
    let down = unused_address().to_string();
    let silent = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let broken = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.hang_up();
            exchange
                .say("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhello")
                .await
        })
    })
    .await;

    let failing = Origin::saying("500 Internal Server Error", "no").await;
    for (endpoint, status, outcome) in [
        (&down, 502, "refused"),
        (&silent.address.to_string(), 504, "timeout"),
        (&broken.address.to_string(), 200, "broken_off 200"),
        (&failing.address.to_string(), 500, "answered 500"),
    ] {
        let first_byte = if outcome == "timeout" { "100ms" } else { "1h" };
        let keys =
            format!("deadlines = {{ first_byte = \"{first_byte}\" }}\nretry = {{ max = 0 }}");
        let logging = Logging::start("", &in_front_of(&format!("http://{endpoint}"), &keys)).await;
        call(&logging.gateway).await;

        let line = &logging.lines(1).await[0];
        assert_eq!(
            (&line["status"], attempts(line)),
            (&status.into(), vec![format!("{endpoint} {outcome}")]),
            "{line}"
        );
    }
}

/// One request whose answer may break off.
async fn call(gateway: &Gateway) {
    let mut caller = Caller::connect(gateway.main()).await;
    caller
        .send(request("GET /", &["connection: close"], ""))
        .await;
    caller.end().await;
}
