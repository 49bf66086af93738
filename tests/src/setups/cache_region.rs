//! The set-up of the tests in `cache::region`.

use super::cache::{MINUTE, body};
use crate::{
    Origin,
    cluster::{Cluster, Node, together},
    in_front_of, listener,
};
use serde_json::Value;

/// A busy machine may need longer than the usual wait.
pub fn text(origin: &Origin, cache: &str) -> String {
    format!(
        "{}{}[cache]\nwait = \"1s\"\n{cache}\n",
        listener(""),
        in_front_of(&origin.url(), super::cache::CACHE)
    )
}

pub async fn region(cluster: &Cluster, text: &str, is_ready: impl Fn(&Value) -> bool) -> [Node; 3] {
    let (_seats, nodes) = together(
        ["a", "b", "c"].map(|name| cluster.enrolled(name, "eu").with(text).with_long_waits()),
    )
    .await;
    for node in &nodes {
        node.until_page("/v1/cache", &is_ready).await;
    }
    nodes
}

/// Each of twelve responses is fetched by one node and then asked for at all.
pub async fn share_responses(nodes: &[Node; 3], origin: &Origin) {
    let kinds = [
        &[MINUTE][..],
        &[MINUTE, "pad: 300000"],
        &[MINUTE, "say: vary: accept", "accept: a/b"],
        &[MINUTE, "say: cache-control: public", "cookie: a"],
    ];
    for (number, fields) in kinds.iter().cycle().take(12).enumerate() {
        let path = format!("/{number}");
        let first = body(nodes[number % 3].main(), &path, fields).await;
        for node in nodes {
            assert!(
                body(node.main(), &path, fields).await == first,
                "{} has another response for {path}",
                node.name
            );
        }
    }

    assert_eq!(origin.count(), 12);
}
