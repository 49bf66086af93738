//! `shoal limits reset` resets a key on all nodes, and no older state undoes it.

use crate::inputs::input_size;
use serde_json::json;
use shoal_tests::{
    cluster::Node,
    get,
    setups::cluster_limits::{STATUS, limited},
    wait::{eventually, until},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

async fn reset(node: &Node) {
    let done = node
        .post("/v1/limits/few/reset", json!({ "key": ["127.0.0.1"] }))
        .await;
    assert_eq!(
        (done.status, done.json()),
        (200, json!({ "reset": true, "unheard": [] }))
    );
}

async fn until_refused(nodes: &[Node]) {
    for node in nodes {
        eventually("a refusal", async || {
            get(node.main(), "/").await.status == 429
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rate_is_forgiven_on_all_nodes() {
    let (_cluster, _seats, nodes, origin) = limited("rate = \"3/h\"\nburst = 3").await;
    for _ in 0..3 {
        assert_eq!(get(nodes[0].main(), "/").await.status, 200);
    }

    until_refused(&nodes).await;
    let before = origin.count();
    reset(&nodes[1]).await;

    for node in &nodes {
        assert_eq!(
            node.get(STATUS).await.json()["remaining"],
            3,
            "{}",
            node.name
        );
    }

    for _ in 0..3 {
        assert_eq!(get(nodes[2].main(), "/").await.status, 200);
    }

    until_refused(&nodes).await;
    assert!(
        origin.count() <= before + 6,
        "two nodes may have admitted something before they heard of it"
    );
}

/// A caller that asks all nodes all the time, and how often each of them has admitted it.
struct Caller {
    ends: Arc<AtomicBool>,
    admitted: [Arc<AtomicUsize>; 3],
    asking: Vec<tokio::task::JoinHandle<()>>,
}

impl Caller {
    fn new(nodes: &[Node; 3]) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let admitted = [(); 3].map(|()| Arc::new(AtomicUsize::new(0)));
        let ask = |(node, admitted): (&Node, &Arc<AtomicUsize>)| {
            let ends = ends.clone();
            let admitted = admitted.clone();
            let address = node.main();
            tokio::spawn(async move {
                while !ends.load(SeqCst) {
                    if get(address, "/").await.status == 200 {
                        admitted.fetch_add(1, SeqCst);
                    }
                }
            })
        };

        let asking = nodes.iter().zip(&admitted).map(ask).collect();
        Self {
            ends,
            admitted,
            asking,
        }
    }

    fn admitted(&self) -> [usize; 3] {
        self.admitted
            .each_ref()
            .map(|admitted| admitted.load(SeqCst))
    }

    async fn end(self) {
        self.ends.store(true, SeqCst);
        for asking in self.asking {
            asking.await.expect("it is answered");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_goes_on_asking_is_admitted_again_by_all_nodes_after_each_reset() {
    for limit in ["rate = \"60/h\"\nburst = 60", "quota = \"60/month\""] {
        let (_cluster, _seats, nodes, _origin) = limited(limit).await;
        let caller = Caller::new(&nodes);
        for round in 0..input_size(2, 4) {
            for node in &nodes {
                node.until_page(STATUS, |page| page["remaining"] == 0).await;
            }

            let before = caller.admitted();
            reset(&nodes[round % 3]).await;
            until(&format!("{limit}: what the reset gives"), || {
                let more: Vec<usize> = caller
                    .admitted()
                    .iter()
                    .zip(before)
                    .map(|(now, before)| now - before)
                    .collect();
                more.iter().all(|more| *more > 0) && more.iter().sum::<usize>() >= 55
            })
            .await;
        }

        caller.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_that_was_reset_does_not_come_back_with_a_node_that_was_away_or_is_killed() {
    let (_cluster, seats, nodes, origin) = limited("quota = \"6/month\"").await;
    for turn in 1..=6 {
        assert_eq!(get(nodes[turn % 3].main(), "/").await.status, 200);

        for node in &nodes {
            node.until_page(STATUS, |page| {
                page["cluster"]["admitted"] == json!(turn) && page["remaining"] == 6 - turn
            })
            .await;
        }
    }

    let [a, b, c] = nodes;
    assert_eq!(
        c.post("/v1/leave", json!({ "wait": false })).await.status,
        202
    );

    c.drained(Duration::ZERO, Duration::from_secs(5)).await;
    reset(&a).await;

    let c = seats[2].start().await;
    c.until_ready().await;
    a.kill().await;

    let a = seats[0].start().await;
    a.until_ready().await;
    for (left, node) in [(5, &c), (4, &a), (3, &b)] {
        assert_eq!(get(node.main(), "/").await.status, 200, "{}", node.name);
        for node in [&a, &b, &c] {
            node.until_page(STATUS, |page| page["remaining"] == left)
                .await;
        }
    }

    assert_eq!(origin.count(), 9);
}
