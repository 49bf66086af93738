//! The nodes of a region fetch once, by asking each other, and purges reach all regions.

use super::{
    fetches::{asking, bodies, held},
    status,
};
use serde_json::json;
use shoal_tests::{
    cluster::{Cluster, all_see_all, together},
    in_front_of, listener,
    regions::RegionLink,
    setups::{
        cache::{MINUTE, body, counter, send},
        cache_region::{region, share_responses, text},
    },
    wait::{eventually, until},
};
use std::net::{IpAddr, Ipv4Addr};

#[tokio::test(start_paused = true)]
async fn the_nodes_of_a_region_fetch_a_response_once() {
    let cluster = Cluster::new();
    let origin = counter().await;
    let nodes = region(&cluster, &text(&origin, ""), |page| page["peers"] == 2).await;
    share_responses(&nodes, &origin).await;

    let all = nodes[0].get("/v1/cluster/cache").await.json();
    assert_eq!(
        (
            &all["routes"][0]["requests"]["miss"],
            all["nodes"].as_array().map(Vec::len)
        ),
        (&json!(origin.count()), Some(3)),
        "{all}"
    );

    for node in &nodes {
        assert_eq!(
            status(&send(node.main(), "GET /0", &["cookie: a"]).await),
            "shoal; fwd=uri-miss; detail=credentials"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn misses_at_all_nodes_wait_for_one_fetch() {
    let cluster = Cluster::new();
    let (origin, permits) = held("cache-control: max-age=60\r\n").await;
    let nodes = region(&cluster, &text(&origin, ""), |page| page["peers"] == 2).await;
    let mut callers = Vec::new();
    for node in &nodes {
        callers.extend(asking(node.main(), 20).await);
    }

    until("a fetch", || origin.count() > 0).await;
    permits.add_permits(99);
    assert_eq!(
        (bodies(&mut callers).await, origin.count()),
        (vec!["1".to_string(); 60], 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_purge_reaches_another_region_and_one_that_was_cut_off_is_named_and_purges_later() {
    let cluster = Cluster::new();
    let origin = counter().await;
    let link = RegionLink::new();
    let [eu, us] = [1, 2].map(|last| IpAddr::V4(Ipv4Addr::new(127, 0, 0, last)));
    let [a, b, c] = cluster.three().map(|seat| seat.with(&text(&origin, "")));
    let a = a.start_on(link.world(us)).await;
    let b = b.joins(&a).start_on(link.world(us)).await;

    let c = c
        .joins(&a)
        .with_keys(&format!("bind = \"{us}:0\""))
        .start_on(link.world(eu))
        .await;
    all_see_all(&[&a, &b, &c]).await;

    let at_c = async || body(c.main(), "/", &[MINUTE]).await;
    let purge = json!({ "urls": ["/"] });
    let first = at_c().await;
    assert_eq!(
        b.post("/v1/cache/purge", purge.clone()).await.json(),
        json!({ "confirmed": ["a", "b", "c"], "unconfirmed": [] })
    );

    let second = at_c().await;
    assert_ne!(first, second);
    send(a.main(), "PUT /", &[]).await;
    eventually("the purge of a write", async || at_c().await != second).await;

    // A response that is fetched at the very time of a purge counts as purged.
    eventually("a stored response", async || at_c().await == at_c().await).await;

    link.cut();
    let old = at_c().await;
    let done = b.post("/v1/cache/purge", purge).await.json();
    assert_eq!(
        (&done["confirmed"], &done["unconfirmed"][0]["name"]),
        (&json!(["a", "b"]), &json!("c"))
    );

    b.kill().await;
    assert_eq!(at_c().await, old);

    link.heal();
    eventually("the purge, from another node than its own", async || {
        at_c().await != old
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_write_at_a_node_without_a_cache_purges_that_of_another() {
    let cluster = Cluster::new();
    let origin = counter().await;
    let plain = listener("") + &in_front_of(&origin.url(), "");
    let (_seats, [with, without]) = together(
        [("a", text(&origin, "")), ("b", plain)]
            .map(|(name, text)| cluster.enrolled(name, "eu").with(&text)),
    )
    .await;
    let first = body(with.main(), "/a", &[MINUTE]).await;
    assert_eq!(body(with.main(), "/a", &[]).await, first);

    let write_and_read = async || {
        (
            send(without.main(), "PUT /a", &["content-length: 0"]).await,
            body(with.main(), "/a", &[]).await,
        )
            .1
    };

    eventually("the purge", async || write_and_read().await != first).await;
}
