//! The set-up of the tests in `drained`.

use crate::{Origin, cluster::Node, get};
use serde_json::Value;
use std::{net::SocketAddr, sync::Arc};
use tokio::sync::Semaphore;

pub fn without_admin(endpoints: &[String], keys: &str) -> String {
    let endpoints = endpoints.join(", ");
    format!(
        "[service.up]\nendpoints = [{endpoints}]\n{keys}\n[[route]]\nid = \"all\"\n\
         match = \"/**\"\nservice = \"up\"\n"
    )
}

pub fn urls(origins: &[Origin]) -> Vec<String> {
    origins
        .iter()
        .map(|origin| format!("\"{}\"", origin.url()))
        .collect()
}

pub async fn reaching_through(listener: SocketAddr, origin: &Origin) -> usize {
    let before = origin.count();
    for _ in 0..30 {
        assert_eq!(get(listener, "/").await.status, 200);
    }
    origin.count() - before
}

/// An origin that answers a request for `/slow` only when it gets a permit.
pub async fn held_back(told: &Arc<Semaphore>) -> Origin {
    let told = told.clone();
    Origin::start(move |exchange| {
        let told = told.clone();
        Box::pin(async move {
            exchange.body().await?;
            if exchange.request.target == "/slow" {
                told.acquire().await.expect("it is never closed").forget();
            }
            exchange.answer("200 OK", "", "late").await
        })
    })
    .await
}

pub async fn three() -> [Origin; 3] {
    [Origin::ok().await, Origin::ok().await, Origin::ok().await]
}

pub const IN_TURN: &str = "balance = \"round_robin\"\nslow_start = { window = \"0s\" }";

pub async fn order_at(node: &Node, origin: &Origin, what: &str, body: Value) -> Value {
    let answer = node
        .post(
            &format!("/v1/upstreams/up/endpoints/{}/{what}", origin.address),
            body,
        )
        .await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}
