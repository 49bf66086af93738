//! What would end the certificates of a cluster is a problem long before it does, and no key ends
//! with its pepper.

use serde_json::json;
use shoal_tests::{
    clock::wall_time,
    cluster::{Cluster, Node, together},
    wait::look_for,
};
use std::time::Duration;

async fn until_problem(node: &Node, kind: &str, is_expected: bool) {
    let has = async || {
        (node.get("/v1/problems").await.text().contains(kind) == is_expected).then_some(())
    };
    assert!(
        look_for(Duration::from_secs(100), has).await.is_some(),
        "{kind}: {}",
        node.get("/v1/problems").await.text()
    );
}

#[tokio::test(start_paused = true)]
async fn a_region_without_a_signer_and_a_failing_renewal_are_problems_until_one_is_back() {
    let cluster = Cluster::new().lasting(Duration::from_secs(120));
    let ([signer, _], [a, b]) =
        together([cluster.founder("a", "eu"), cluster.enrolled("b", "eu")]).await;
    a.kill().await;
    until_problem(&b, "signer_missing", true).await;
    until_problem(&b, "renewal_failing", true).await;

    let _a = signer.joins(&b).start().await;
    until_problem(&b, "signer_missing", false).await;
    until_problem(&b, "renewal_failing", false).await;
}

#[tokio::test(start_paused = true)]
async fn a_ca_is_a_problem_180_days_before_its_end() {
    let cluster = Cluster::new();
    for (name, days_left, is_expected) in [("a", 181, false), ("b", 179, true)] {
        let node = cluster
            .founder_since(
                name,
                "eu",
                wall_time() - Duration::from_secs((3_650 - days_left) * 86_400),
            )
            .start()
            .await;
        until_problem(&node, "authority_ending", is_expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_a_forgotten_node_makes_with_a_removed_pepper_brings_that_back() {
    let cluster = Cluster::new();
    let ([first, second], [a, b]) =
        together([cluster.founder("a", "eu"), cluster.enrolled("b", "eu")]).await;
    assert_eq!(
        a.post("/v1/clients?wait=cluster", json!({ "name": "acme" }))
            .await
            .status,
        201
    );

    b.kill().await;
    a.until_sees(&[("a", "alive"), ("b", "gone")]).await;
    a.post("/v1/members/forget", json!({ "name": "b" })).await;
    a.until_sees(&[("a", "alive")]).await;
    assert_eq!(
        a.post(
            "/v1/cluster/rotate",
            json!({ "secret": "pepper", "confirm": true })
        )
        .await
        .json()["old"],
        json!([])
    );

    a.kill().await;

    let b = second.start().await;
    let key = b
        .post("/v1/apikeys", json!({ "client": "acme" }))
        .await
        .json()["key"]
        .take();

    let a = first.joins(&b).start().await;
    let is_valid = async || {
        a.post("/v1/apikeys/verify", json!({ "key": key }))
            .await
            .json()["client"]
            .as_str()
            .map(drop)
    };
    assert!(look_for(Duration::from_secs(60), is_valid).await.is_some());
}
