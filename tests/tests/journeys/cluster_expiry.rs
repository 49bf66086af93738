//! What would end the certificates of a cluster is a problem long before it does.

use shoal_tests::{
    clock::wall_time,
    cluster::{Cluster, Node, together},
    wait::look_for,
};
use std::time::Duration;

async fn until_problem(node: &Node, kind: &str, is_expected: bool) {
    let has = async || (node.get("/v1/problems").await.text().contains(kind) == is_expected).then_some(());
    assert!(look_for(Duration::from_secs(100), has).await.is_some(), "{kind}: {}", node.get("/v1/problems").await.text());
}

#[tokio::test(start_paused = true)]
async fn a_region_without_a_signer_and_a_failing_renewal_are_problems_until_one_is_back() {
    let cluster = Cluster::new().lasting(Duration::from_secs(120));
    let ([signer, _], [a, b]) = together([cluster.founder("a", "eu"), cluster.enrolled("b", "eu")]).await;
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
        let node = cluster.founder_since(name, "eu", wall_time() - Duration::from_secs((3_650 - days_left) * 86_400)).start().await;
        until_problem(&node, "authority_ending", is_expected).await;
    }
}
