//! What a node takes over from the nodes before it: spent rates, the age of the records, and
//! peppers.

use cluster::{
    World as _,
    keyring::{KeyPurpose::Pepper, SecretKey},
    store::NodeStore,
};
use real_world::RealWorld;
use serde_json::json;
use shoal_tests::{
    ask, clock,
    cluster::{Cluster, Node, Seat, all_see_all, together},
    get,
    regions::RegionLink,
    request,
    wait::eventually,
};
use std::{
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};
use tokio::time::sleep;

const ROUTE: &str =
    "[listen.main]\nbind = '127.0.0.1:0'\n[[route]]\nmatch = '/'\nrespond = { status = 200 }\n";

/// Where the nodes of each region listen for their peers.
const EU: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 1));
const US: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

const STALE_OK: Duration = Duration::from_secs(20);

async fn stop(node: Node) {
    node.post("/v1/leave", json!({ "wait": false })).await;
    node.drained(Duration::ZERO, Duration::from_secs(1)).await;
}

/// Sends so many requests to the nodes in turn, and returns how many are admitted.
async fn admitted(nodes: &[Node], requests: usize) -> usize {
    let mut admitted = 0;
    for node in nodes.iter().cycle().take(requests) {
        admitted += usize::from(get(node.main(), "/").await.status == 200);
        sleep(Duration::from_millis(40)).await;
    }
    admitted
}

/// Uses a part of a limit at three nodes, and replaces them by nodes with other names. Returns how
/// many of `requests` these admit.
async fn admitted_after_a_rollout(limit: &str, used: usize, requests: usize) -> usize {
    let cluster = Cluster::new();
    let text = format!("{ROUTE}limit = 'mail'\n[limit.mail]\n{limit}\n");
    let seat = |name| cluster.enrolled(name, "eu").with(&text);
    let (_seats, nodes) = together(["a", "b", "c"].map(seat)).await;
    let mut nodes = Vec::from(nodes);
    for node in &nodes {
        node.until_ready().await;
    }
    assert_eq!(admitted(&nodes, used).await, used);

    for name in ["d", "e", "f"] {
        let new = seat(name).joins(&nodes[2]).start().await;
        new.until_ready().await;
        nodes.push(new);
        stop(nodes.remove(0)).await;
    }

    admitted(&nodes, requests).await
}

#[tokio::test(start_paused = true)]
async fn a_rollout_does_not_refill_a_slow_rate() {
    for (limit, used, left) in [
        ("rate = '20/h'", 20, 0),
        ("rate = '20/h'\nstrict = 'cluster'\nwait = '2s'", 20, 0),
        ("rate = '20/h'\nstrict = 'cluster'\nwait = '2s'", 8, 12),
        ("rate = '8/h'", 3, 5),
    ] {
        assert_eq!(
            admitted_after_a_rollout(limit, used, 24).await,
            left,
            "{limit}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollout_adds_up_what_nodes_have_admitted_without_a_report() {
    // Each of three nodes may admit 20 without a report.
    let left = admitted_after_a_rollout("rate = '5/h'\nburst = 120", 45, 100).await;
    assert!((75..=78).contains(&left), "{left}");
}

fn with_keys(seat: Seat) -> Seat {
    let stale_ok = STALE_OK.as_secs();
    seat.with(&format!(
        "{ROUTE}[auth.partner]\ntype = 'api_key'\nstale_ok = '{stale_ok}s'\n"
    ))
}

async fn new_key(node: &Node) -> String {
    let made = node
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await;
    made.json()["key"].as_str().expect("a new key").into()
}

async fn status_of(key: &str, node: &Node) -> u16 {
    let header = format!("x-api-key: {key}");
    ask(node.main(), request("GET /", &[&header], ""))
        .await
        .status
}

async fn until_status(key: &str, node: &Node, status: u16) {
    eventually(&format!("{status} at {}", node.name), async || {
        status_of(key, node).await == status
    })
    .await;
}

/// Starts `a` in one region and `x` in another, and returns them with a key that both accept.
async fn two_regions(cluster: &Cluster, link: &RegionLink) -> ([Node; 2], String) {
    let a = with_keys(cluster.enrolled("a", "eu"))
        .start_on(link.world(US))
        .await;
    let x = with_keys(cluster.enrolled("x", "us"))
        .joins(&a)
        .with_keys(&format!("bind = '{US}:0'"))
        .start_on(link.world(EU))
        .await;
    all_see_all(&[&a, &x]).await;

    let key = new_key(&a).await;
    ([a, x], key)
}

#[tokio::test(start_paused = true)]
async fn neither_new_nodes_nor_restarts_renew_stale_ok_in_a_region_that_is_cut_off() {
    let (cluster, link) = (Cluster::new(), RegionLink::new());
    let ([mut last, far], key) = two_regions(&cluster, &link).await;
    link.cut();
    sleep(STALE_OK).await;
    until_status(&key, &last, 503).await;

    for name in ["b", "c"] {
        let seat = with_keys(cluster.enrolled(name, "eu")).joins(&last);
        let new = seat.start_on(link.world(US)).await;
        new.until_ready().await;
        stop(last).await;
        assert_eq!(status_of(&key, &new).await, 503, "{name}");

        stop(new).await;
        last = seat.start_on(link.world(US)).await;
        last.until_ready().await;
        assert_eq!(status_of(&key, &last).await, 503, "{name} after a restart");
    }

    link.heal();
    let address = far.peers().to_string();
    last.post("/v1/members/join", json!({ "address": address }))
        .await;
    until_status(&key, &last, 200).await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_ends_the_refusals_of_a_node_that_has_inherited_its_isolation() {
    let (cluster, link) = (Cluster::new(), RegionLink::new());
    let ([old, far], key) = two_regions(&cluster, &link).await;
    far.kill().await;
    sleep(STALE_OK).await;
    until_status(&key, &old, 503).await;

    let new = with_keys(cluster.enrolled("b", "eu"))
        .joins(&old)
        .start()
        .await;
    new.until_ready().await;
    assert_eq!(status_of(&key, &new).await, 503);

    old.post("/v1/members/forget", json!({ "region": "us" }))
        .await;
    until_status(&key, &new, 200).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_off_for_longer_than_stale_ok_accepts_keys_once_it_is_ready() {
    let cluster = Cluster::new();
    let (seats, [a, b, c]) = together(cluster.three().map(with_keys)).await;
    let key = new_key(&a).await;
    sleep(Duration::from_secs(5)).await;
    stop(b).await;
    sleep(2 * STALE_OK).await;

    let b = seats[1].start().await;
    b.until_ready().await;
    for node in [&a, &b, &c] {
        assert_eq!(status_of(&key, node).await, 200, "{}", node.name);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_takes_a_removed_pepper_back_that_its_keys_need() {
    let cluster = Cluster::new();
    let seat = with_keys(cluster.founder("a", "eu"));
    let node = seat.start().await;
    let key = new_key(&node).await;
    node.kill().await;

    // As after a restore: the records are from before a rotation, and the keyring is from after it.
    let open = || NodeStore::open_shared(RealWorld::new().disk(), Some(seat.state_dir()));
    let store = open().expect("the node has ended");
    let before = store.keyring().expect("a member has one");
    let old = before.active_key_id(Pepper);
    let rotated = before.after_step(Pepper, clock::wall_time(), |keyring| {
        let new = keyring.add(Pepper, SecretKey::new([99; 32]))?;
        keyring.activate(Pepper, new)?;
        keyring.remove(Pepper, old)
    });
    let rotated = rotated.expect("there is room");
    store.note_removed_peppers(&before, &rotated);
    store.keep_keyring(&rotated).expect("it can be written");
    drop(store);

    let node = seat.start().await;
    eventually("the pepper is in the keyring", async || {
        let keyring = open().ok().and_then(|store| store.keyring());
        keyring.is_some_and(|keyring| keyring.get(Pepper, old).is_some())
    })
    .await;
    assert_eq!(status_of(&key, &node).await, 200);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_was_created_disabled_stays_so_if_another_region_creates_it_later() {
    let (cluster, link) = (Cluster::new(), RegionLink::new());
    let ([near, far], _) = two_regions(&cluster, &link).await;
    link.cut();

    let client = json!({ "name": "shady", "disabled": true });
    assert_eq!(near.post("/v1/clients", client).await.status, 201);
    let made = far
        .post("/v1/apikeys", json!({ "client": "shady" }))
        .await
        .json();
    let key = made["key"].as_str().expect("a new key");
    assert_eq!(status_of(key, &far).await, 200);

    link.heal();
    until_status(key, &far, 401).await;
}
