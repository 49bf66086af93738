//! Quotas are counted over a day, week or month, over all nodes and restarts.

use cluster::{World, store::Backup};
use real_world::RealWorld;
use serde_json::json;
use shoal_tests::{
    Gateway, Origin,
    cluster::{Cluster, Node, Seat, together},
    get, in_front_of,
    wait::eventually,
};
use std::time::Duration;

const DAY: u64 = 86_400;
const STATUS: &str = "/ratelimit/status?limit=few&key=127.0.0.1";

#[tokio::test]
async fn a_quota_says_what_is_left_of_it_and_when_it_is_there_again() {
    let origin = Origin::ok().await;
    let limit = "[limit.daily]\nquota = \"2/day\"\n";
    let gateway =
        Gateway::start(&(limit.to_string() + &in_front_of(&origin.url(), "limit = \"daily\"")))
            .await;

    for left in [1, 0] {
        let answer = get(gateway.main(), "/").await;
        assert_eq!(
            (answer.status, answer.fields.get("ratelimit-policy")),
            (200, Some(&*format!("\"daily\";q=2;w={DAY}")))
        );

        let state = answer
            .fields
            .get("ratelimit")
            .expect("it says what is left");
        assert!(
            state.starts_with(&format!("\"daily\";r={left};t=")),
            "{state}"
        );
    }

    let refused = get(gateway.main(), "/").await;
    refused.refuses(429, "E4290");

    let wait: u64 = refused
        .fields
        .get("retry-after")
        .expect("it says when")
        .parse()
        .expect("seconds");
    assert!((1..=DAY).contains(&wait), "{wait}");
    assert_eq!(origin.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_started_again_goes_on_counting() {
    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let text = format!(
        "[node]\nstate_dir = {:?}\n[limit.monthly]\nquota = \"3/month\"\n\
         time_zone = \"Europe/Berlin\"\n{}",
        folder.path(),
        in_front_of(&origin.url(), "limit = \"monthly\"")
    );

    for served in [2, 1, 0] {
        let gateway = Gateway::start(&text).await;
        for _ in 0..served {
            assert_eq!(get(gateway.main(), "/").await.status, 200);
        }

        if served < 2 {
            get(gateway.main(), "/").await.refuses(429, "E4290");
        }
        gateway.drain(Duration::ZERO, Duration::from_secs(5)).await;
    }

    assert_eq!(origin.count(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_quota_is_one_for_all_nodes_until_an_operator_gives_a_key_a_new_start() {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let limits =
        "[limit.few]\nquota = \"4/day\"\n[limit.hourly]\nrate = \"1000/h\"\nburst = 1000\n";
    let rest = format!(
        "{}\n{limits}",
        in_front_of(&origin.url(), "limit = [\"few\", \"hourly\"]")
    );
    let (_seats, nodes) = together(cluster.three().map(|seat| seat.with(&rest))).await;

    for turn in 1..=4 {
        assert_eq!(get(nodes[turn % 3].main(), "/").await.status, 200);

        for node in &nodes {
            node.until_page(STATUS, |page| {
                page["cluster"]["admitted"] == json!(turn) && page["remaining"] == 4 - turn
            })
            .await;
        }
    }

    for node in &nodes {
        eventually("word that nothing is left", async || {
            get(node.main(), "/").await.status == 429
        })
        .await;
    }

    assert_eq!(origin.count(), 4);

    let key = json!({ "key": ["127.0.0.1"] });
    assert_eq!(
        nodes[2]
            .post("/v1/limits/few/reset", key.clone())
            .await
            .status,
        200
    );

    for node in &nodes {
        node.until_page(STATUS, |page| page["remaining"] == 4).await;
    }
    assert_eq!(get(nodes[0].main(), "/").await.status, 200);

    for (limit, key, status, code) in [
        ("many", key, 404, "E9024"),
        ("few", json!({ "key": "127.0.0.1" }), 422, "E9015"),
        ("few", json!({ "key": ["x"] }), 422, "E9015"),
    ] {
        nodes[0]
            .post(&format!("/v1/limits/{limit}/reset"), key)
            .await
            .refuses(status, code);
    }
}

/// Three nodes with a quota of six a month that a caller has used up, and the endpoint.
async fn used_up() -> (Cluster, [Seat; 3], [Node; 3], Origin) {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let rest = format!(
        "{}\n[limit.few]\nquota = \"6/month\"\n",
        in_front_of(&origin.url(), "limit = \"few\"")
    );
    let (mut seats, nodes) = together(cluster.three().map(|seat| seat.with(&rest))).await;

    // Each start is at another address: where the others are is said anew.
    seats.iter_mut().for_each(|seat| seat.keys.clear());

    for turn in 1..=6 {
        assert_eq!(get(nodes[turn % 3].main(), "/").await.status, 200);

        for node in &nodes {
            node.until_page(STATUS, |page| {
                page["cluster"]["admitted"] == json!(turn) && page["remaining"] == 6 - turn
            })
            .await;
        }
    }

    (cluster, seats, nodes, origin)
}

async fn leave(node: Node) {
    assert_eq!(
        node.post("/v1/leave", json!({ "wait": false }))
            .await
            .status,
        202
    );

    node.drained(Duration::ZERO, Duration::from_secs(5)).await;
}

/// Nodes that are ready admit no more of a quota that is used up.
async fn admit_nothing(nodes: &[Node], origin: &Origin) {
    for node in nodes {
        node.until_ready().await;
        get(node.main(), "/").await.refuses(429, "E4290");
    }
    assert_eq!(origin.count(), 6);
}

#[tokio::test(start_paused = true)]
async fn a_quota_that_is_used_up_stays_so_when_nodes_are_restarted_one_by_one_and_all_at_once() {
    let (_cluster, seats, [a, b, c], origin) = used_up().await;
    let mut nodes = vec![a, b, c];
    let mut next = Vec::new();
    for seat in seats {
        leave(nodes.remove(0)).await;
        let mut seat = seat.joins(nodes.last().expect("two others run"));
        nodes.push(seat.start().await);
        admit_nothing(&nodes[2..], &origin).await;
        seat.keys.clear();
        next.push(seat);
    }

    for node in nodes {
        leave(node).await;
    }

    let (_, nodes) = together::<3>(next.try_into().unwrap_or_else(|_| unreachable!("three"))).await;
    admit_nothing(&nodes, &origin).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_is_ready_after_a_while_and_knows_what_all_nodes_had_used() {
    let (_cluster, seats, nodes, origin) = used_up().await;
    for node in nodes {
        leave(node).await;
    }

    let alone = seats[1].start().await;
    let asks = "not ready\nwaiting for quota usage from other nodes\n";
    assert_eq!(alone.get("/readyz").await.text(), asks);
    admit_nothing(&[alone], &origin).await;
}

#[tokio::test(start_paused = true)]
async fn a_quota_that_is_used_up_stays_so_when_one_disk_is_lost_and_when_all_are_and_one_backup_is_left()
 {
    let (cluster, seats, [a, b, c], origin) = used_up().await;
    let disk = RealWorld::new().disk();
    leave(b).await;

    let backup = Backup::read_from(disk.clone(), seats[1].state_dir()).expect("it can be read");
    let folders: [_; 4] = std::array::from_fn(|_| tempfile::tempdir().expect("a folder"));
    let anew = |at: usize, folder: &tempfile::TempDir| {
        let seat = cluster.reissued(&seats[at].name, &seats[at].region, folder.path());
        seat.with(&seats[at].rest)
    };
    let b = anew(1, &folders[3]).joins(&a).start().await;
    admit_nothing(std::slice::from_ref(&b), &origin).await;

    for node in [a, b, c] {
        node.kill().await;
    }

    backup
        .for_node("b", "a")
        .restore(&disk, folders[0].path())
        .expect("there is nothing yet");

    let (_, nodes) = together([0, 1, 2].map(|at| anew(at, &folders[at]))).await;
    admit_nothing(&nodes, &origin).await;
}
