//! An operator learns at any node what happened in the cluster, and in which order.

use serde_json::json;
use shoal_tests::{
    Origin,
    cluster::{Cluster, together},
    setups::events::until_told,
};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn renewed_certificates_drains_by_hand_and_leaving_nodes_are_events() {
    let [drained, other] = [Origin::ok().await, Origin::ok().await];
    let rest = format!(
        "[service.shop]\nendpoints = [\"{}\", \"{}\"]\n[[route]]\nmatch = \"/**\"\n\
         service = \"shop\"\n",
        drained.url(),
        other.url()
    );

    let cluster = Cluster::new().in_memory();
    let founder = cluster.founder("a", "eu");
    let cluster = cluster.lasting(Duration::from_secs(15));
    let seats = [
        founder,
        cluster.enrolled("b", "eu"),
        cluster.enrolled("c", "eu"),
    ];
    let (_seats, [a, b, c]) = together(seats.map(|seat| seat.with(&rest))).await;
    let answer = b
        .post(
            &format!("/v1/upstreams/shop/endpoints/{}/drain", drained.address),
            json!({}),
        )
        .await;
    assert_eq!(answer.status, 200, "{}", answer.text());

    until_told(
        &a,
        &format!("endpoint drained {} of shop", drained.address),
        1,
    )
    .await;
    until_told(&a, "certificate renewed b", 1).await;

    let answer = c.post("/v1/leave", json!({ "wait": true })).await;
    assert_eq!(answer.status, 202, "{}", answer.text());

    // It still tells that it leaves while it drains.
    tokio::join!(
        c.drained(Duration::from_secs(2), Duration::from_secs(1)),
        async {
            until_told(&a, "node leaves c", 1).await;
        }
    );
    until_told(&a, "member left c", 2).await;
}
