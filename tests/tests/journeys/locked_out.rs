//! A node that knows that it gets no revocations does not act on its records.

use serde_json::json;
use shoal_tests::{
    cluster::{Cluster, together},
    setups::together::{key, route, send},
    wait::eventually,
};

#[tokio::test(start_paused = true)]
async fn a_locked_out_node_accepts_no_key_and_creates_none() {
    let text = "[auth.keys]\ntype = 'api_key'\n".to_string()
        + &route("/keyed", "auth = 'keys'\nrespond = {}")
        + &route("/open", "auth = 'none'\nrespond = {}");
    let cluster = Cluster::new();
    let seats = [
        cluster.founder("a", "eu").with(&text),
        cluster.enrolled("b", "eu").with(&text),
        cluster.enrolled("c", "eu").with(&text),
    ];
    let (_seats, [a, b, c]) = together(seats).await;

    let key = key(&a, json!({ "client": "acme" })).await;
    let status = async |node| send(node, "GET /keyed", &[&key], "").await.status;
    eventually("the key arrives", async || status(&c).await == 200).await;

    let order = json!({ "name": "c", "confirm": true });
    assert_eq!(a.post("/v1/cluster/lock-out", order).await.status, 200);
    eventually("the node notices", async || status(&c).await == 503).await;

    let created = c.post("/v1/apikeys", json!({ "client": "bolt" })).await;
    assert_eq!(created.status, 503, "{}", created.text());
    assert_eq!(send(&c, "GET /open", &[], "").await.status, 200);
    assert_eq!(status(&b).await, 200);
}
