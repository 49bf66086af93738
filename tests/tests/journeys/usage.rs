//! What clients have used, as any node tells it: after restarts, with nodes that come and go, and
//! in pages.

use serde_json::{Value, json};
use shoal_tests::{
    ask,
    cluster::{Cluster, Node, all_see_all, together},
    request,
    wait::until,
};
use std::time::Duration;

const TEXT: &str = r#"
[listen.main]
bind = "127.0.0.1:0"
serve = ["health", "ratelimit"]
[auth.keys]
type = "api_key"
[service.dead]
endpoints = ["http://127.0.0.1:1"]
[api.stock]
from = "query:v"
versions.v1.service = "dead"
[[route]]
id = "orders"
match = "/orders"
cost = 3
limit = "6/h per client"
respond = { body = "12345" }
[[route]]
id = "free"
match = "/free"
respond = {}
[[route]]
id = "stock"
match = "/stock"
api = "stock"
"#;

/// So that no test depends on the day on which it runs.
const PAGE: &str = "/v1/usage?since=9d";

async fn key_of(node: &Node, client: &str) -> Value {
    node.post("/v1/apikeys?wait=cluster", json!({ "client": client }))
        .await
        .json()
}

async fn call(node: &Node, path: &str, key: &Value) -> u16 {
    let field = format!("x-api-key: {}", key["key"].as_str().unwrap_or("none"));
    ask(node.main(), request(&format!("GET {path}"), &[&field], ""))
        .await
        .status
}

/// A request is counted when its response has ended, which may be a moment after the caller has it.
async fn until_requests(node: &Node, count: u64) -> Value {
    node.until_page(&format!("{PAGE}&by=none"), |page| {
        page["items"][0]["requests"] == count
    })
    .await
}

async fn stop(node: Node) {
    assert_eq!(
        node.post("/v1/leave", json!({ "wait": false }))
            .await
            .status,
        202
    );

    node.drained(Duration::ZERO, Duration::from_secs(5)).await;
}

fn columns(page: &Value, names: &[&str]) -> Value {
    page["items"]
        .as_array()
        .expect("rows")
        .iter()
        .map(|row| {
            names
                .iter()
                .map(|name| row[name].clone())
                .collect::<Value>()
        })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn requests_refusals_errors_bytes_and_cost_are_counted_by_client_and_route_and_outlive_a_restart()
 {
    let cluster = Cluster::new();
    let seat = cluster.founder("a", "eu").with(TEXT);
    let node = seat.start().await;
    let acme = key_of(&node, "acme").await;
    let globex = key_of(&node, "globex").await;
    for (path, key, status) in [
        ("/orders", &acme, 200),
        ("/orders", &acme, 200),
        ("/orders", &acme, 429),
        ("/stock?v=v1", &globex, 502),
        ("/orders", &Value::Null, 401),
        ("/nowhere", &acme, 404),
        ("/livez", &acme, 200),
    ] {
        assert_eq!(call(&node, path, key).await, status, "{path}");
    }

    assert_eq!(
        node.post("/v1/drills", json!({ "actor": "root/usage", "do": "kill" }))
            .await
            .status,
        202
    );

    stop(node).await;

    let node = seat.start().await;
    let page = node
        .get(&format!("{PAGE}&by=client,route,version"))
        .await
        .json();

    let expected = json!([
        [null, null, null, 1, 1, 0, 0],
        [null, "orders", null, 1, 1, 0, 0],
        ["acme", "orders", null, 3, 1, 0, 6],
        ["globex", "stock", "v1", 1, 0, 1, 1]
    ]);
    assert_eq!(
        columns(
            &page,
            &[
                "client", "route", "version", "requests", "refused", "errors", "cost"
            ]
        ),
        expected
    );
    assert_eq!(
        (&page["missing"], &page["silent"]),
        (&json!([]), &json!([]))
    );
    assert!(
        page["items"][2]["bytes_out"].as_u64() > Some(10),
        "{page:#}"
    );

    let key = format!("/v1/apikeys/{}", acme["id"].as_str().expect("an id"));
    assert_eq!(
        node.until_page(&key, |key| key["last_used"].is_string())
            .await["last_used_here"],
        Value::Null
    );

    let own = ask(
        node.main(),
        request(
            "GET /ratelimit/usage",
            &[&format!(
                "x-api-key: {}",
                acme["key"].as_str().expect("a key")
            )],
            "",
        ),
    )
    .await
    .json();
    assert_eq!(
        (&own["client"], &own["total"]["cost"], &own["complete"]),
        (&json!("acme"), &json!(6), &json!(true)),
        "{own:#}"
    );
    assert_eq!(
        [
            call(&node, "/ratelimit/usage", &Value::Null).await,
            call(&node, "/ratelimit/usage?month=x", &acme).await
        ],
        [401, 400]
    );

    let minutes = node.get("/v1/usage?route=stock&by=minute").await.json();
    assert!(
        minutes["items"][0]["latency_ms"]["mean"].as_f64() > Some(0.0),
        "{minutes:#}"
    );

    let callers =
        &node.get("/v1/cluster/versions").await.json()["items"][0]["versions"][0]["callers"];
    assert_eq!(
        (&callers[0]["caller"], &callers[0]["calls"], &callers[1]),
        (&json!("globex"), &json!(1), &Value::Null)
    );
}

#[tokio::test(start_paused = true)]
async fn counts_outlive_all_nodes_that_made_them_and_a_killed_node_is_named() {
    let cluster = Cluster::new();
    let (_, [a, b]) = together([
        cluster.founder("a", "eu").with(TEXT),
        cluster.enrolled("b", "eu").with(TEXT),
    ])
    .await;
    let key = key_of(&a, "acme").await;
    for node in [&a, &a, &b] {
        assert_eq!(call(node, "/free", &key).await, 200);
    }

    let seat = cluster.enrolled("c", "us").with(TEXT).joins(&a);
    let c = seat.start().await;
    all_see_all(&[&a, &b, &c]).await;
    stop(a).await;
    stop(b).await;

    let page = c.get(PAGE).await.json();
    assert_eq!(
        (columns(&page, &["client", "requests"]), &page["missing"]),
        (json!([["acme", 3]]), &json!([]))
    );

    let page_of_key = format!("/v1/apikeys/{}", key["id"].as_str().expect("an id"));
    c.until_page(&page_of_key, |key| key["last_used"].is_string())
        .await;

    let d = cluster
        .enrolled("d", "us")
        .with(TEXT)
        .joins(&c)
        .start()
        .await;
    d.until_page(&page_of_key, |key| key["state"] == "active")
        .await;
    assert_eq!(call(&d, "/free", &key).await, 200);

    until_requests(&c, 4).await;
    let names = || {
        std::fs::read_dir(seat.state_dir().join("usage"))
            .expect("a folder")
            .flatten()
            .map(|entry| entry.file_name())
    };

    let is_day_of_d = |name: &str| name.starts_with("day-") && name.ends_with("-d.v1");
    until("the copy of d's day", || {
        names().any(|name| is_day_of_d(&name.to_string_lossy()))
    })
    .await;
    d.kill().await;

    let page = c
        .until_page(PAGE, |page| page["silent"][0]["name"] == "d")
        .await;
    assert_eq!(
        columns(&page, &["client", "requests"]),
        json!([["acme", 4]])
    );
    assert_eq!(
        (&page["missing"][0]["kind"], &page["missing"][0]["node"]),
        (&json!("unfinished"), &json!("d"))
    );
}

#[tokio::test(start_paused = true)]
async fn pages_and_rankings_add_up_the_rows_of_all_nodes() {
    let cluster = Cluster::new();
    let (_, nodes) = together(cluster.three().map(|seat| seat.with(TEXT))).await;
    for (number, client) in ["e", "d", "c", "b", "a"].into_iter().enumerate() {
        let key = key_of(&nodes[0], client).await;
        for turn in 0..=number {
            assert_eq!(call(&nodes[(number + turn) % 3], "/free", &key).await, 200);
        }
    }

    for node in &nodes {
        until_requests(node, 15).await;
    }

    let mut rows = Vec::new();
    let mut cursor = String::new();
    for node in &nodes {
        let page = node.get(&format!("{PAGE}&limit=2{cursor}")).await.json();
        rows.push(columns(&page, &["client", "requests"]));
        cursor = page["next"]
            .as_str()
            .map(|next| format!("&cursor={next}"))
            .unwrap_or_default();
    }

    assert_eq!(
        (json!(rows), &*cursor),
        (
            json!([[["a", 5], ["b", 4]], [["c", 3], ["d", 2]], [["e", 1]]]),
            ""
        )
    );

    let top = nodes[2]
        .get(&format!("{PAGE}&top=2&order=cost"))
        .await
        .json();
    assert_eq!(
        (
            columns(&top, &["client", "cost"]),
            &top["total"]["rows"],
            &top["total"]["cost"]
        ),
        (json!([["a", 5], ["b", 4]]), &json!(5), &json!(15))
    );

    for wrong in [
        "by=key",
        "cursor=x",
        "month=11",
        "clients=a",
        "top=2&limit=2",
    ] {
        assert_eq!(
            nodes[0].get(&format!("/v1/usage?{wrong}")).await.status,
            400,
            "{wrong}"
        );
    }
}

fn kinds(page: &Value) -> Vec<&str> {
    page["missing"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|missing| missing["kind"].as_str())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_report_names_a_folder_that_cannot_be_read_and_a_file_that_no_member_has() {
    let cluster = Cluster::new();
    let seat = cluster.founder("a", "eu").with(TEXT);
    let node = seat.start().await;
    assert_eq!(
        call(&node, "/free", &key_of(&node, "acme").await).await,
        200
    );

    until_requests(&node, 1).await;
    stop(node).await;

    let folder = seat.state_dir().join("usage");
    let aside = seat.state_dir().join("aside");
    std::fs::rename(&folder, &aside)
        .and_then(|()| std::fs::write(&folder, ""))
        .expect("a file in its place");
    let node = seat.start().await;
    assert_eq!(kinds(&node.get(PAGE).await.json()), ["unreadable"]);

    std::fs::remove_file(&folder)
        .and_then(|()| std::fs::rename(&aside, &folder))
        .expect("it is back");
    stop(node).await;

    let files = std::fs::read_dir(&folder).expect("a folder").flatten();
    files
        .filter(|file| file.file_name().to_string_lossy().starts_with("day-"))
        .try_for_each(|file| std::fs::remove_file(file.path()))
        .expect("gone");
    assert_eq!(kinds(&seat.start().await.get(PAGE).await.json()), ["lost"]);
}

#[tokio::test(start_paused = true)]
async fn usage_and_the_addresses_in_it_can_be_turned_off() {
    let cluster = Cluster::new();
    let open = TEXT
        .replace("[auth.keys]\ntype = \"api_key\"\n", "")
        .replace("per client", "per route");
    for (name, keys, requests, missing) in [
        ("a", "addresses = false", json!([[1]]), &[][..]),
        ("b", "enabled = false", json!([]), &["off"]),
    ] {
        let seat = cluster
            .founder(name, "eu")
            .with(&format!("[telemetry.usage]\n{keys}\n{open}"));
        let node = seat.start().await;
        assert_eq!(call(&node, "/stock?v=v1", &Value::Null).await, 502);

        stop(node).await;
        let node = seat.start().await;
        let page = node.get(PAGE).await.json();
        assert_eq!(
            (columns(&page, &["requests"]), &kinds(&page)[..]),
            (requests, missing)
        );

        assert!(
            !node
                .get("/v1/cluster/versions")
                .await
                .text()
                .contains("127.0.0.1")
        );
    }
}
