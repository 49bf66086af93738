//! An operator learns at any node what happened in the cluster, and in which order.

use serde_json::{Value, json};
use shoal_tests::{
    Origin,
    cluster::{Cluster, Node, together},
    peers,
    ports::unused_address,
};
use std::{sync::Arc, time::Duration};

/// The timeline at a node, the oldest event first, as `kind what about`.
fn told(page: &Value) -> Vec<String> {
    let word = |item: &Value, member: &str| item[member].as_str().expect("text").to_string();
    let items = page["items"].as_array().expect("a list").iter().rev();
    items.map(|item| ["kind", "what", "about"].map(|member| word(item, member)).join(" ")).collect()
}

/// Waits until the timeline has an event that so many nodes have reported.
async fn until_told(node: &Node, event: &str, nodes: usize) -> Value {
    node.until_page("/v1/cluster/events?limit=500", |page| {
        let place = told(page).iter().rposition(|told| told == event);
        let items = page["items"].as_array().expect("a list");
        place.is_some_and(|place| items[items.len() - 1 - place]["nodes"].as_array().is_some_and(|by| by.len() == nodes))
    })
    .await
}

#[tokio::test]
async fn any_node_tells_what_happened_in_the_cluster_in_order() {
    let address = unused_address();
    let origin = Origin::at(address).await;
    let rest = format!(
        "[service.shop]\nendpoints = [\"http://{address}\"]\nhealth = {{ path = \"/\", interval = \"200ms\", timeout = \"200ms\" }}\n\
         [[route]]\nmatch = \"/**\"\nservice = \"shop\"\n"
    );
    let cluster = Cluster::new();
    let (_seats, [a, b, c]) = together(cluster.three().map(|seat| seat.with(&rest))).await;
    let endpoint = format!("{address} of shop");

    drop(origin);
    let failed = format!("endpoint unhealthy {endpoint}");
    until_told(&a, &failed, 3).await;
    let _origin = Origin::at(address).await;
    let back = format!("endpoint back {endpoint}");
    until_told(&a, &back, 3).await;

    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("shoal.toml");
    std::fs::write(&path, "[listen.main]\nbind = 80\n").expect("a file");
    let files = node::lifecycle::reload::ConfigFiles { path: path.clone(), environment: Arc::default() };
    let (_ask, asked) = tokio::sync::mpsc::channel(1);
    let refused = format!("config not_reloaded {}", path.display());
    tokio::select! {
        () = files.watch(a.running(), asked, |_| {}) => unreachable!("files are watched for as long as the node runs"),
        page = until_told(&b, &refused, 1) => {
            let text = page["items"].as_array().and_then(|items| items.iter().find(|item| item["what"] == "not_reloaded"));
            let text = text.and_then(|item| item["text"].as_str()).expect("it was found");
            assert!(text.starts_with("not reloaded: ") && text.contains("shoal.toml:") && text.contains("(file change)"), "{text}");
        }
    }

    c.kill().await;
    let lost = "member gone c".to_string();
    for node in [&a, &b] {
        let page = until_told(node, &lost, 2).await;
        let told = told(&page);
        let places = [&failed, &back, &refused, &lost].map(|event| told.iter().position(|told| told == event));
        assert!(places.iter().all(Option::is_some) && places.is_sorted(), "{places:?} in {told:#?}");
        assert_eq!(page["silent"][0]["name"], "c", "what only it has seen is missing: {page:#}");
    }

    let admin = b.running().admin_address().expect("it has one").to_string();
    let token = b.running().admin_token().reveal().to_string();
    let environment = [("SHOAL_ADMIN", &*admin), ("SHOAL_TOKEN", &*token)];
    let Some(output) = peers::shoal(&["events", "--kind", "member", "--since", "10m"], &environment, "").await else { return };
    let [listed, notes] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("text"));
    assert!(listed.contains("member c is gone") && !listed.contains("unhealthy"), "{listed}{notes}");
    assert!(notes.contains("c does not answer: it has been gone for ") && notes.contains("times are by the clock of b"), "{notes}");
}

#[tokio::test(start_paused = true)]
async fn renewed_certificates_drains_by_hand_and_leaving_nodes_are_events() {
    let [drained, other] = [Origin::ok().await, Origin::ok().await];
    let rest = format!(
        "[service.shop]\nendpoints = [\"{}\", \"{}\"]\n[[route]]\nmatch = \"/**\"\nservice = \"shop\"\n",
        drained.url(),
        other.url()
    );
    let cluster = Cluster::new().in_memory();
    let founder = cluster.founder("a", "eu");
    let cluster = cluster.lasting(Duration::from_secs(15));
    let seats = [founder, cluster.enrolled("b", "eu"), cluster.enrolled("c", "eu")];
    let (_seats, [a, b, c]) = together(seats.map(|seat| seat.with(&rest))).await;
    let answer = b.post(&format!("/v1/upstreams/shop/endpoints/{}/drain", drained.address), json!({})).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    until_told(&a, &format!("endpoint drained {} of shop", drained.address), 1).await;
    until_told(&a, "certificate renewed b", 1).await;

    let answer = c.post("/v1/leave", json!({ "wait": true })).await;
    assert_eq!(answer.status, 202, "{}", answer.text());
    // It still tells that it leaves while it drains.
    tokio::join!(c.drained(Duration::from_secs(2), Duration::from_secs(1)), async {
        until_told(&a, "node leaves c", 1).await;
    });
    until_told(&a, "member left c", 2).await;
}
