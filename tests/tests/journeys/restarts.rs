//! What nodes admit and report after they were restarted or killed.

use cluster::{
    World,
    store::{KnownPeer, NodeStore},
};
use real_world::RealWorld;
use serde_json::{Value, json};
use shoal_tests::{
    cluster::{Cluster, Node, Seat, all_see_all, together},
    get,
    setups::restarts::ROUTE,
    wait::{until, within},
};
use std::time::Duration;
use tokio::time::Instant;

/// Waits until the store of a running node has so many peers that satisfy `will_do`.
async fn until_stored(seat: &Seat, count: usize, will_do: impl Fn(&KnownPeer) -> bool) {
    let open = || NodeStore::open_shared(RealWorld::new().disk(), Some(seat.state_dir()));
    until("stored peers", || {
        open().is_ok_and(|store| store.peers().iter().filter(|peer| will_do(peer)).count() == count)
    })
    .await;
}

/// Starts `a` and `b` in one region and `c` in another, and waits until each has stored the others.
async fn acquainted(cluster: &Cluster, rest: &str) -> ([Seat; 3], [Node; 3]) {
    let (mut seats, nodes) = together(cluster.three().map(|seat| seat.with(rest))).await;
    for seat in &mut seats {
        until_stored(seat, 2, |_| true).await;

        // Each start is at another address.
        seat.keys.clear();
    }

    (seats, nodes)
}

#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_without_its_peers_names_them_as_unconfirmed_for_a_revocation_a_purge_and_a_change()
 {
    let cluster = Cluster::new();
    let ([seat, ..], nodes) = acquainted(
        &cluster,
        "[listen.main]\nbind = \"127.0.0.1:0\"\n[config]\nsource = \"cluster\"\n",
    )
    .await;

    let document =
        |text: &str| json!({ "main": "a.toml", "files": { "a.toml": text } }).to_string();
    assert_eq!(
        nodes[0]
            .call("PUT /v1/documents/main?now", &document(ROUTE))
            .await
            .status,
        201
    );

    let key = nodes[0]
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await
        .json();

    for node in nodes {
        node.kill().await;
    }

    let a = seat.start().await;
    a.until_ready().await;

    let revoked = a
        .call(
            &format!(
                "DELETE /v1/apikeys/{}?wait=cluster&timeout=1s",
                key["id"].as_str().expect("an id")
            ),
            "",
        )
        .await
        .json();
    assert_eq!(
        (&revoked["held_by"]["nodes"], &revoked["held_by"]["of"]),
        (&json!(1), &json!(3)),
        "{revoked}"
    );

    let names = |members: &Value| json!([members[0]["name"], members[1]["name"]]);
    let purged = a
        .post("/v1/cache/purge", json!({ "all": true }))
        .await
        .json();
    assert_eq!(names(&purged["unconfirmed"]), json!(["b", "c"]), "{purged}");

    let changed = a
        .call(
            "PUT /v1/documents/main?now",
            &document(&ROUTE.replace("hello", "bye")),
        )
        .await;
    assert_eq!(
        (changed.status, names(&changed.json()["missing"])),
        (202, json!(["b", "c"])),
        "{}",
        changed.text()
    );
}

#[tokio::test(start_paused = true)]
async fn the_first_node_back_after_an_outage_admits_the_whole_limit_and_shows_the_peers_that_it_remembers()
 {
    let cluster = Cluster::new();
    let rest = format!(
        "[listen.main]\nbind = \"127.0.0.1:0\"\n[limit.search]\nrate = \"20/s\"\nburst = 5\n\
         {ROUTE}limit = \"search\"\n"
    );
    let ([seat_a, seat_b, _], nodes) = acquainted(&cluster, &rest).await;
    for node in nodes {
        node.kill().await;
    }

    let a = seat_a.start().await;
    a.until_sees(&[("a", "alive"), ("b", "gone"), ("c", "gone")])
        .await;
    assert_eq!(a.metric("shoal_cluster_members{seen=\"gone\"}").await, 2.0);
    assert_eq!(
        a.metric("shoal_cluster_regions{reachable=\"no\"}").await,
        1.0
    );

    assert!(
        a.members()
            .await
            .values()
            .all(|member| member["configuration_differs"] == false)
    );

    // A third of the limit and the burst would be 18 in two seconds.
    within("two seconds with more than 33 of 40 requests", async {
        loop {
            let began = Instant::now();
            let mut admitted = 0;
            while began.elapsed() < Duration::from_secs(2) {
                admitted += usize::from(get(a.main(), "/").await.status == 200);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }

            if admitted > 33 {
                break;
            }
        }
    })
    .await;

    let is_missing = |event: &Value| event["what"] == "missing" && event["about"] == "b, c";
    a.until_page("/v1/events", |page| {
        page["items"]
            .as_array()
            .expect("a list")
            .iter()
            .any(is_missing)
    })
    .await;

    let b = seat_b.joins(&a).start().await;
    for node in [&a, &b] {
        node.until_sees(&[("a", "alive"), ("b", "alive"), ("c", "gone")])
            .await;
    }

    assert_eq!(
        a.post("/v1/members/forget", json!({ "region": "us" }))
            .await
            .json()["forgotten"],
        json!(["c"])
    );

    all_see_all(&[&a, &b]).await;
    assert_eq!(
        b.metric("shoal_cluster_regions{reachable=\"no\"}").await,
        0.0
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_left_while_a_node_was_down_is_not_missed_by_it() {
    let cluster = Cluster::new();
    let ([_, seat_b, _], [a, b, c]) = acquainted(&cluster, "").await;
    b.kill().await;

    // A peer of which no running node knows, as after it has left long ago.
    let store = NodeStore::open_shared(RealWorld::new().disk(), Some(seat_b.state_dir()))
        .expect("it can be opened");
    let stored = store.peers().remove(0);
    let left = KnownPeer {
        name: "d".into(),
        region: "ap".into(),
        address: ([127, 0, 0, 1], 1).into(),
        ..stored
    };
    store.save_peers(vec![left]).expect("it can be written");

    let b = seat_b.start().await;
    all_see_all(&[&a, &b, &c]).await;
    until_stored(&seat_b, 1, |peer| peer.is_former).await;
    for node in [a, b, c] {
        node.kill().await;
    }

    seat_b
        .start()
        .await
        .until_sees(&[("a", "gone"), ("b", "alive"), ("c", "gone")])
        .await;
}
