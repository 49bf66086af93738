//! A strict limit whose owner is frozen.

use shoal_tests::{
    get,
    setups::cluster_limits::{STATUS, limited},
    wait::eventually,
};

#[tokio::test]
async fn while_the_owner_does_not_answer_a_strict_limit_with_deny_admits_no_request() {
    let limit =
        "rate = \"9/h\"\nburst = 9\nstrict = \"cluster\"\npartitioned = \"deny\"\nwait = \"500ms\"";
    let (_cluster, _seats, nodes, origin) = limited(limit).await;
    assert_eq!(get(nodes[0].main(), "/").await.status, 200);

    let mut frozen = None;
    for node in &nodes {
        // The one whose own bucket has less than before owns the key of the whole cluster.
        if node.get(STATUS).await.json()["here"]["admitted"] == 1 {
            frozen = Some(node);
        }
    }

    let frozen = frozen.expect("one node has counted it");
    let thaw = frozen.freeze().await;
    let other = nodes
        .iter()
        .find(|node| node.main() != frozen.main())
        .expect("there are three");
    get(other.main(), "/").await.refuses(429, "E4290");
    assert_eq!(origin.count(), 1);

    eventually("another owner", async || {
        get(other.main(), "/").await.status == 200
    })
    .await;
    drop(thaw);
}
