//! A limit is one limit for the whole cluster, whichever node is asked, and no request waits for
//! another node.

use serde_json::{Value, json};
use shoal_tests::{
    cluster::Node,
    get,
    setups::cluster_limits::{STATUS, limited},
    wait::eventually,
};
use std::time::Duration;
use tokio::time::Instant;

/// Waits until all nodes know of so many requests.
async fn known(nodes: &[Node], admitted: u64) -> Vec<Value> {
    let mut pages = Vec::new();
    for node in nodes {
        pages.push(
            node.until_page(STATUS, |page| {
                page["cluster"]["admitted"] == json!(admitted) && page["remaining"] == 3 - admitted
            })
            .await,
        );
    }

    pages
}

#[tokio::test(start_paused = true)]
async fn a_burst_at_one_node_gets_all_that_there_is() {
    let (_cluster, _seats, nodes, origin) = limited("rate = \"40/h\"\nburst = 40").await;
    for _ in 0..50 {
        get(nodes[1].main(), "/").await;
    }
    assert_eq!(origin.count(), 40);
}

#[tokio::test(start_paused = true)]
async fn a_caller_gets_no_more_by_asking_another_node() {
    let (_cluster, _seats, nodes, origin) = limited("rate = \"3/h\"\nburst = 3").await;
    for (turn, node) in (1..).zip(&nodes) {
        assert_eq!(get(node.main(), "/").await.status, 200);
        known(&nodes, turn).await;
    }

    for node in &nodes {
        // `remaining` comes from the owner. `reset_s` says that the owner's message has reached
        // this node's own bucket.
        node.until_page(STATUS, |page| {
            page["reset_s"]
                .as_f64()
                .is_some_and(|seconds| seconds > 3000.0)
        })
        .await;
        get(node.main(), "/").await.refuses(429, "E4290");

        let top = node.get("/v1/limits/few/keys?top=5").await.json();
        assert_eq!(
            top["items"],
            json!([{ "key": ["127.0.0.1"], "refused": 1, "at_least": 1 }])
        );
    }

    assert_eq!(origin.count(), 3);
    let pages = known(&nodes, 3).await;
    assert!(
        pages
            .iter()
            .all(|page| page["scope"] == "cluster" && page["cluster"]["owner"].is_string()),
        "{pages:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_limit_of_each_node_is_counted_by_each_node() {
    let (_cluster, _seats, nodes, origin) = limited("rate = \"1/h\"\nscope = \"node\"").await;
    for node in &nodes {
        assert_eq!(get(node.main(), "/").await.status, 200);
        get(node.main(), "/").await.refuses(429, "E4290");
        assert_eq!(node.get(STATUS).await.json()["cluster"], Value::Null);
    }

    assert_eq!(origin.count(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_strict_limit_is_exact_for_callers_that_ask_all_nodes_at_once() {
    let (_cluster, _seats, nodes, origin) =
        limited("rate = \"5/h\"\nburst = 5\nstrict = \"cluster\"\nwait = \"5s\"").await;
    let asked: Vec<_> = (0..60)
        .map(|caller| tokio::spawn(get(nodes[caller % 3].main(), "/")))
        .collect();
    let mut refused = 0;
    for answer in asked {
        refused += usize::from(answer.await.expect("it is answered").status == 429);
    }
    assert_eq!((origin.count(), refused), (5, 55));
}

#[tokio::test(start_paused = true)]
async fn batches_within_the_limit_pass_at_one_node_after_the_other() {
    let (_cluster, _seats, nodes, origin) = limited("rate = \"100/s\"").await;
    for node in nodes.iter().cycle().take(9) {
        let batch: Vec<_> = (0..70)
            .map(|_| tokio::spawn(get(node.main(), "/")))
            .collect();
        for answer in batch {
            assert_eq!(answer.await.expect("it is answered").status, 200);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    assert_eq!(origin.count(), 9 * 70);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_started_again_brings_no_second_limit() {
    let (_cluster, seats, nodes, origin) = limited("rate = \"3/h\"\nburst = 3").await;
    for _ in 0..3 {
        assert_eq!(get(nodes[0].main(), "/").await.status, 200);
    }

    known(&nodes, 3).await;
    let [a, b, c] = nodes;
    c.kill().await;
    let c = seats[2].start().await;

    // It sees no other node yet, and knows from its disk that there are some.
    let early = get(c.main(), "/").await.status;
    c.until_sees(&[("a", "alive"), ("b", "alive"), ("c", "alive")])
        .await;
    eventually("a refusal", async || get(c.main(), "/").await.status == 429).await;
    assert!(
        origin.count() <= 3 + 3,
        "{} requests, the first of which was answered {early}",
        origin.count()
    );

    for node in [&a, &b] {
        get(node.main(), "/").await.refuses(429, "E4290");
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_asked_of_limits_wrongly_is_explained() {
    let (_cluster, _seats, nodes, _origin) = limited("rate = \"3/h\"\nburst = 3").await;
    for (query, status, code) in [
        ("limit=few&key=nobody", 400, "E9011"),
        ("limit=few", 400, "E9011"),
        ("limit=few&key=::1&key=::1", 400, "E9011"),
        ("limit=many&key=::1", 404, "E9024"),
        ("key=::1", 400, "E9011"),
    ] {
        nodes[0]
            .get(&format!("/ratelimit/status?{query}"))
            .await
            .refuses(status, code);
    }

    for (page, status, code) in [
        ("many/keys", 404, "E9024"),
        ("few/keys?top=0", 400, "E9011"),
        ("few/kyes", 404, "E9008"),
    ] {
        nodes[0]
            .get(&format!("/v1/limits/{page}"))
            .await
            .refuses(status, code);
    }

    let limits = nodes[0].get("/v1/limits").await.json();
    assert_eq!(
        (&limits["items"][0]["name"], &limits["items"][0]["rate"]),
        (&json!("few"), &json!("3/h")),
        "{limits:#}"
    );

    let worst = &limits["items"][0]["at_worst"];
    assert_eq!(
        (&worst["connected"], &worst["nodes_apart"], &worst["nodes"]),
        (&json!("3/h"), &json!("9/h"), &json!(3)),
        "{worst:#}"
    );
}

/// Whether a page counts all requests of the time that it is about, within its bound. None is
/// served meanwhile.
fn agrees(page: &Value, served: &[Instant], restarts: usize) -> bool {
    let cluster = &page["cluster"];
    let [Some(admitted), Some(more), Some(since)] =
        ["admitted", "may_exceed_by", "since_s"].map(|name| cluster[name].as_f64())
    else {
        return false;
    };

    let now = Instant::now();
    let in_that_time = served
        .iter()
        .filter(|served| now.duration_since(**served).as_secs_f64() < since)
        .count();

    // What a node had reported, and the owner that ended had not confirmed, is counted by the next
    // owner as well: at most the last five requests.
    admitted + more >= in_that_time as f64 && admitted <= (served.len() + 5 * restarts) as f64
}

#[tokio::test(start_paused = true)]
async fn what_the_status_says_was_admitted_is_right_after_each_node_was_started_again() {
    let (_cluster, mut seats, nodes, _origin) = limited("rate = \"36/min\"\nburst = 19").await;
    let mut nodes = Vec::from(nodes);
    let mut served = Vec::new();
    for round in 0..4 {
        for turn in 0..5 {
            // A node that has just started may admit less than is left.
            if get(nodes[turn % 3].main(), "/").await.status == 200 {
                served.push(Instant::now());
            }
        }

        for node in &nodes {
            // A node is heard a moment after it has admitted something.
            node.until_page(STATUS, |page| agrees(page, &served, round))
                .await;
        }

        if let Some(seat) = seats.get_mut(round) {
            nodes.remove(0).kill().await;
            seat.keys = format!("join = [\"{}\"]\n", nodes[0].peers());
            nodes.push(seat.start().await);
            let all: Vec<(&str, &str)> = nodes
                .iter()
                .map(|node| (node.name.as_str(), "alive"))
                .collect();

            for node in &nodes {
                node.until_sees(&all).await;
            }
        }
    }
}
