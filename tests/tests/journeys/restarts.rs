//! What nodes admit and report after they were restarted, killed or paused.

use cluster::{
    World,
    store::{KnownPeer, NodeStore},
};
use data_plane::world::RealWorld;
use serde_json::{Value, json};
use shoal_tests::{
    caller::ask,
    cluster::{Cluster, Node, Seat, all_see_all, together},
    get,
    processes::{ProcessNode, Release},
    wait::{PATIENCE, eventually, look_for, until, within},
};
use std::{path::Path, time::Duration};
use tokio::time::Instant;

const ROUTE: &str = "[[route]]\nmatch = \"/**\"\nrespond = { body = \"hello\" }\n";

/// Starts processes with the numbers from `first` on. Those whose names begin with `us` are in a second region.
async fn processes(release: &Release, folder: &Path, first: u8, names: &[&'static str], rest: &str) -> Vec<ProcessNode> {
    let node = |(number, name): (u8, &&'static str)| ProcessNode::in_region(folder, number, name, &name[..2], rest);
    let mut nodes: Vec<ProcessNode> = (first..).zip(names).map(node).collect();
    nodes[0].run(release, &["cluster", "init"]).await;
    nodes[0].run(release, &["cluster", "init", "--region", "us"]).await;
    let eu = nodes[0].run(release, &["cluster", "token"]).await;
    let us = nodes[0].run(release, &["cluster", "token", "--region", "us"]).await;
    nodes[0].start(release, None).await;
    for node in &mut nodes[1..] {
        node.launch(release, Some(if node.name.starts_with("us") { &us } else { &eu }));
    }
    for node in &nodes {
        node.until_ready().await;
        until_page(node, "/v1/sees", |page| names.iter().all(|name| page["sees"][name] == "alive")).await;
    }
    nodes
}

async fn until_page(node: &ProcessNode, path: &str, will_do: impl Fn(&Value) -> bool) {
    eventually(&format!("{path} of {}", node.name), async || will_do(&node.order(&format!("GET {path}"), "").await.json())).await;
}

/// How many of so many requests are served, sent to one node after the other.
async fn served(nodes: &[ProcessNode], tenant: usize, requests: usize) -> usize {
    let mut served = 0;
    for node in nodes.iter().cycle().take(requests) {
        let answer = ask(node.main(), format!("GET / HTTP/1.1\r\nhost: a\r\nx-tenant: {tenant}\r\n\r\n")).await;
        assert!(matches!(answer.status, 200 | 429), "{}", answer.text());
        served += usize::from(answer.status == 200);
        // The pace of the caller: the bound does not cover what is asked for while messages travel.
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    served
}

#[tokio::test]
async fn a_half_used_quota_is_not_overspent_right_after_one_two_or_all_of_five_processes_are_ready_again() {
    let Some(release) = Release::current() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let rest = format!("[limit.plan]\nquota = \"300/month\"\nkey = \"header:x-tenant\"\n{ROUTE}limit = \"plan\"\n");
    let mut nodes = processes(&release, folder.path(), 11, &["eu-1", "eu-2", "us-1", "eu-3", "us-2"], &rest).await;
    for restarted in [1, 2, 5] {
        assert_eq!(served(&nodes, restarted, 150).await, 150);
        futures_util::future::join_all(nodes.iter_mut().rev().take(restarted).map(ProcessNode::stop)).await;
        nodes.iter_mut().rev().take(restarted).for_each(|node| node.launch(&release, None));
        for node in &nodes {
            node.until_ready().await;
        }
        // How exact the quota is from here on depends on the speed of messages, and is for the scenario `quotas` of the simulator.
        for node in &nodes {
            let page = node.order(&format!("GET /ratelimit/status?limit=plan&key={restarted}"), "").await.json();
            assert!(page["remaining"].as_u64().is_some_and(|left| left <= 150 + 150 / 8), "{}: {page}", node.name);
        }
        let mut more = served(&nodes, restarted, 150).await;
        look_for(PATIENCE, async || {
            more += served(&nodes, restarted, nodes.len()).await;
            (more >= 150).then_some(())
        })
        .await;
        let status = nodes[0].order(&format!("GET /ratelimit/status?limit=plan&key={restarted}"), "").await.text();
        assert!(more >= 150, "after {restarted} restarts, only {more} of the other 150 are admitted: {status}");
        eventually("refusals by all nodes", async || served(&nodes, restarted, nodes.len()).await == 0).await;
    }
}

#[tokio::test]
async fn a_node_says_that_it_was_paused_and_that_its_last_run_ended_uncleanly() {
    let Some(release) = Release::current() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let mut nodes = processes(&release, folder.path(), 21, &["eu-1", "eu-2"], ROUTE).await;
    let [other, node] = &mut nodes[..] else { unreachable!("two were started") };
    let has = |page: &Value, what: &str| page["items"].as_array().expect("a list").iter().any(|event| event["what"] == what);

    node.signal("STOP").await;
    until_page(other, "/v1/sees", |page| page["sees"]["eu-2"] == "gone").await;
    node.signal("CONT").await;
    until_page(node, "/v1/events", |page| has(page, "paused")).await;
    until("the line about the pause", || node.logged().contains("node: eu-2 did not run for ")).await;

    node.kill().await;
    node.start(&release, None).await;
    assert!(has(&node.order("GET /v1/events", "").await.json(), "ended_uncleanly"));
    node.stop().await;
    node.start(&release, None).await;
    assert!(!has(&node.order("GET /v1/events", "").await.json(), "ended_uncleanly"), "it has drained");
    assert_eq!(node.logged().matches("node: the last run of eu-2, which began at ").count(), 1, "{}", node.logged());
}

/// Waits until the store of a running node has so many peers that satisfy `will_do`.
async fn until_stored(seat: &Seat, count: usize, will_do: impl Fn(&KnownPeer) -> bool) {
    let open = || NodeStore::open_shared(RealWorld::new().disk(), Some(seat.state_dir()));
    until("stored peers", || open().is_ok_and(|store| store.peers().iter().filter(|peer| will_do(peer)).count() == count)).await;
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
async fn a_node_that_restarts_without_its_peers_names_them_as_unconfirmed_for_a_revocation_a_purge_and_a_change() {
    let cluster = Cluster::new();
    let ([seat, ..], nodes) = acquainted(&cluster, "[listen.main]\nbind = \"127.0.0.1:0\"\n[config]\nsource = \"cluster\"\n").await;
    let document = |text: &str| json!({ "main": "a.toml", "files": { "a.toml": text } }).to_string();
    assert_eq!(nodes[0].call("PUT /v1/documents/main?now", &document(ROUTE)).await.status, 201);
    let key = nodes[0].post("/v1/apikeys?wait=cluster", json!({ "client": "acme" })).await.json();
    for node in nodes {
        node.kill().await;
    }
    let a = seat.start().await;
    a.until_ready().await;
    let revoked = a.call(&format!("DELETE /v1/apikeys/{}?wait=cluster&timeout=1s", key["id"].as_str().expect("an id")), "").await.json();
    assert_eq!((&revoked["held_by"]["nodes"], &revoked["held_by"]["of"]), (&json!(1), &json!(3)), "{revoked}");
    let names = |members: &Value| json!([members[0]["name"], members[1]["name"]]);
    let purged = a.post("/v1/cache/purge", json!({ "all": true })).await.json();
    assert_eq!(names(&purged["unconfirmed"]), json!(["b", "c"]), "{purged}");
    let changed = a.call("PUT /v1/documents/main?now", &document(&ROUTE.replace("hello", "bye"))).await;
    assert_eq!((changed.status, names(&changed.json()["missing"])), (202, json!(["b", "c"])), "{}", changed.text());
}

#[tokio::test(start_paused = true)]
async fn the_first_node_back_after_an_outage_admits_the_whole_limit_and_shows_the_peers_that_it_remembers() {
    let cluster = Cluster::new();
    let rest = format!("[listen.main]\nbind = \"127.0.0.1:0\"\n[limit.search]\nrate = \"20/s\"\nburst = 5\n{ROUTE}limit = \"search\"\n");
    let ([seat_a, seat_b, _], nodes) = acquainted(&cluster, &rest).await;
    for node in nodes {
        node.kill().await;
    }
    let a = seat_a.start().await;
    a.until_sees(&[("a", "alive"), ("b", "gone"), ("c", "gone")]).await;
    assert_eq!(a.metric("shoal_cluster_members{seen=\"gone\"}").await, 2.0);
    assert_eq!(a.metric("shoal_cluster_regions{reachable=\"no\"}").await, 1.0);
    assert!(a.members().await.values().all(|member| member["configuration_differs"] == false));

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
    a.until_page("/v1/events", |page| page["items"].as_array().expect("a list").iter().any(is_missing)).await;

    let b = seat_b.joins(&a).start().await;
    for node in [&a, &b] {
        node.until_sees(&[("a", "alive"), ("b", "alive"), ("c", "gone")]).await;
    }
    assert_eq!(a.post("/v1/members/forget", json!({ "region": "us" })).await.json()["forgotten"], json!(["c"]));
    all_see_all(&[&a, &b]).await;
    assert_eq!(b.metric("shoal_cluster_regions{reachable=\"no\"}").await, 0.0);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_left_while_a_node_was_down_is_not_missed_by_it() {
    let cluster = Cluster::new();
    let ([_, seat_b, _], [a, b, c]) = acquainted(&cluster, "").await;
    b.kill().await;
    // A peer of which no running node knows, as after it has left long ago.
    let store = NodeStore::open_shared(RealWorld::new().disk(), Some(seat_b.state_dir())).expect("it can be opened");
    let stored = store.peers().remove(0);
    let left = KnownPeer { name: "d".into(), region: "ap".into(), address: ([127, 0, 0, 1], 1).into(), ..stored };
    store.save_peers(vec![left]).expect("it can be written");

    let b = seat_b.start().await;
    all_see_all(&[&a, &b, &c]).await;
    until_stored(&seat_b, 1, |peer| peer.is_former).await;
    for node in [a, b, c] {
        node.kill().await;
    }
    seat_b.start().await.until_sees(&[("a", "gone"), ("b", "alive"), ("c", "gone")]).await;
}
