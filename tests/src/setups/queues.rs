//! The set-up of the tests in `queues`.

use crate::{Answer, Gateway, Origin, ask, request, wait::eventually_some};
use serde_json::{Value, json};
use std::{net::SocketAddr, sync::Arc};

pub async fn post(gateway: &Gateway, target: &str, fields: &[&str], body: &str) -> Answer {
    post_to(gateway.main(), target, fields, body).await
}

pub async fn post_to(node: SocketAddr, target: &str, fields: &[&str], body: &str) -> Answer {
    let length = format!("content-length: {}", body.len());
    ask(
        node,
        request(
            &format!("POST {target}"),
            &[fields, &[&length]].concat(),
            "",
        ) + body,
    )
    .await
}

pub async fn admin(gateway: &Gateway, line: &str, body: Value) -> Answer {
    let address = gateway.admin();
    let token = gateway.admin_token();
    let body = body.to_string();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        body.len()
    );

    ask(
        address,
        format!("{head}content-type: application/json\r\n\r\n{body}"),
    )
    .await
}

/// Returns the report of the queue.
pub async fn until_counts(gateway: &Gateway, waiting: u64, dead: u64) -> Value {
    eventually_some("the queue has these counts", async || {
        let report = admin(gateway, "GET /v1/cluster/queues", json!({}))
            .await
            .json()["items"][0]
            .take();
        (report["waiting"] == waiting && report["dead"] == dead && report["state"] != "unavailable")
            .then_some(report)
    })
    .await
}

/// An endpoint that answers with the statuses in the body, one for each time that it gets it, and
/// then with 200.
pub async fn scripted() -> Origin {
    let seen = Arc::new(std::sync::Mutex::new(Vec::new()));
    Origin::start(move |exchange| {
        let seen = seen.clone();
        Box::pin(async move {
            let target = exchange.request.target.clone();
            let body = String::from_utf8(exchange.body().await?).expect("text");
            seen.lock().expect("no panic").push(target.clone());

            let times = seen
                .lock()
                .expect("no panic")
                .iter()
                .filter(|it| **it == target)
                .count();
            exchange
                .answer(
                    &format!(
                        "{} Said",
                        body.split_whitespace().nth(times - 1).unwrap_or("200")
                    ),
                    "",
                    "why\nnot",
                )
                .await
        })
    })
    .await
}

pub async fn until_state(
    node: SocketAddr,
    accepted: &Answer,
    fields: &[&str],
    state: &str,
) -> Value {
    let line = format!("GET {}", accepted.fields.get("location").expect("a page"));
    eventually_some(state, async || {
        let page = ask(node, request(&line, fields, "")).await;
        assert_eq!(
            (page.status, page.fields.get("cache-control")),
            (200, Some("no-store")),
            "{}",
            page.text()
        );

        (page.json()["state"] == state).then(|| page.json())
    })
    .await
}
