//! The configuration that a cluster holds: changes, their trial, and what becomes of them in a cut.

mod folders;
mod logins;
mod promises;
mod rest;
mod schemas;
mod teams;
mod trials;

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Caller, Origin,
    clock::wall_time,
    cluster::{Cluster, Node, Seat, all_see_all, together},
    get,
    ports::unused_address,
    regions::RegionLink,
    setups::documents::{forwarding, own_file, saying},
    wait::{eventually, until},
};
use std::{
    net::{IpAddr, Ipv4Addr},
    time::{Duration, UNIX_EPOCH},
};

const EU: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 1));
const US: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// Nodes `a` and `b` in one region, and `c` in the other.
async fn start(seats: &[Seat; 3], link: &RegionLink) -> [Node; 3] {
    let a = seats[0].start_on(link.world(US)).await;
    let b = seats[1].clone().joins(&a).start_on(link.world(US)).await;
    let c = seats[2]
        .clone()
        .joins(&a)
        .with_keys(&format!("bind = \"{US}:0\""))
        .start_on(link.world(EU))
        .await;
    all_see_all(&[&a, &b, &c]).await;
    [a, b, c]
}

async fn three(cluster: &Cluster, config: &str) -> [Node; 3] {
    let seats = cluster.three().map(|seat| seat.with(&own_file(config)));
    together(seats.map(Seat::with_long_waits)).await.1
}

/// `target` is the name of the document, and perhaps a query.
async fn put(node: &Node, target: &str, text: &str) -> Answer {
    node.call(
        &format!("PUT /v1/documents/{target}"),
        &json!({ "main": "a.toml", "files": { "a.toml": text } }).to_string(),
    )
    .await
}

async fn applied(node: &Node, target: &str, text: &str) -> Value {
    let answer = put(node, target, text).await;
    assert!(
        [200, 201, 202].contains(&answer.status),
        "{}",
        answer.text()
    );

    answer.json()
}

async fn until_says(node: &Node, path: &str, body: &str) {
    eventually(&format!("{body} at {}", node.name), async || {
        get(node.main(), path).await.text() == body
    })
    .await;
}

/// Sends requests to each node for as long as `work` takes. Returns the number of answers other
/// than 200 of each.
async fn under_load<T>(
    nodes: &[Node; 3],
    path: &str,
    work: impl Future<Output = T>,
) -> (T, [usize; 3]) {
    let mut failed = [0; 3];
    let load = async {
        let mut callers =
            futures_util::future::join_all(nodes.iter().map(|node| Caller::connect(node.main())))
                .await;
        for at in (0..3).cycle() {
            failed[at] += usize::from(callers[at].get(path).await.status != 200);
        }
    };

    let done = tokio::select! {
        done = work => done,
        () = load => unreachable!("the load has no end"),
    };

    (done, failed)
}

#[tokio::test(start_paused = true)]
async fn a_change_is_tried_on_one_node_and_then_served_by_all_without_a_failed_request() {
    let cluster = Cluster::new();
    let old = Origin::saying("200 OK", "old").await;
    let new = Origin::saying("200 OK", "new").await;
    let nodes = three(&cluster, "trial = [\"node 1s\"]").await;
    assert_eq!(
        get(nodes[0].main(), "/readyz").await.status,
        503,
        "a node without a configuration is not ready"
    );

    let first = applied(&nodes[0], "shop", &forwarding(&old.url())).await;
    assert_eq!(
        (&first["trial"][0]["judged"], &first["served_by"]),
        (&json!(false), &json!(["a", "b", "c"])),
        "{first}"
    );

    nodes[2].until_ready().await;

    assert_eq!(
        nodes[2]
            .post(
                "/v1/drills",
                json!({ "actor": "root/documents", "do": "kill" })
            )
            .await
            .status,
        202
    );

    let (report, failed) = under_load(
        &nodes,
        "/shop/a",
        applied(&nodes[0], "shop?message=new+pods", &forwarding(&new.url())),
    )
    .await;
    assert_eq!(
        (failed, &report["trial"][0]["members"]),
        ([0; 3], &json!(["b"])),
        "{report}"
    );

    for node in &nodes {
        assert_eq!(get(node.main(), "/shop/a").await.text(), "new");
    }

    let history = nodes[2].get("/v1/revisions").await.json();
    let row = |at: usize| {
        ["revision", "by", "at", "message", "state"].map(|key| history["items"][at][key].clone())
    };

    assert_eq!(
        json!(row(0)),
        json!([report["revision"], "admin", "a", "new pods", "served"])
    );
    assert_eq!(
        json!(row(1)),
        json!([first["revision"], "admin", "a", "", "replaced"])
    );

    nodes[2]
        .until_page("/v1/audit", |audit| audit.to_string().contains("new pods"))
        .await;
    assert!(
        nodes[2]
            .get("/v1/events?kind=config")
            .await
            .text()
            .contains("by admin on a: new pods")
    );
    assert_eq!(
        applied(&nodes[1], "shop", &forwarding(&new.url())).await["stored"],
        false,
        "equal content makes no revision"
    );
}

#[tokio::test(start_paused = true)]
async fn changes_go_on_while_links_end_with_their_certificates() {
    let cluster = Cluster::called("shop", Duration::from_secs(15), 1).in_memory();
    let seats = [
        cluster.founder("a", "eu"),
        cluster.enrolled("b", "eu"),
        cluster.founder("c", "us"),
    ];
    let nodes = start(
        &seats.map(|seat| seat.with(&own_file("trial = [\"node 1s\"]"))),
        &RegionLink::new(),
    )
    .await;

    let expires = Duration::from_secs_f64(
        nodes[2]
            .metric("shoal_cluster_cert_not_after_timestamp_seconds")
            .await,
    );

    for version in (0..100).take_while(|_| {
        wall_time()
            .duration_since(UNIX_EPOCH)
            .expect("a date after 1970")
            < expires + Duration::from_secs(2)
    }) {
        let report = applied(&nodes[0], "shop", &saying("shop", &version.to_string())).await;
        assert_eq!(report["stored"], true, "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_port_reaches_no_node_and_failing_requests_reach_only_one() {
    let cluster = Cluster::new();
    let good = Origin::ok().await;
    let bad = Origin::saying("500 Internal Server Error", "no").await;
    let nodes = three(&cluster, "trial = [\"node 10s\"]").await;
    applied(&nodes[0], "shop?now", &forwarding(&good.url())).await;

    let dead = forwarding(&format!("http://127.0.0.9:{}", unused_address().port()));
    let (refused, failed) = under_load(&nodes, "/shop/a", put(&nodes[0], "shop", &dead)).await;
    refused.refuses(409, "E9058");
    assert!(
        failed == [0; 3] && refused.text().contains("cannot connect to endpoint"),
        "{failed:?} {}",
        refused.text()
    );

    let (refused, failed) = under_load(
        &nodes,
        "/shop/a",
        put(&nodes[0], "shop", &forwarding(&bad.url())),
    )
    .await;
    refused.refuses(409, "E9058");

    assert!(
        failed.map(|count| count > 0) == [false, true, false]
            && refused.text().contains("on route `shop` were 5xx"),
        "{failed:?} {}",
        refused.text()
    );
    assert_eq!(get(nodes[1].main(), "/shop/a").await.status, 200);
    assert_eq!(
        nodes[1].get("/v1/revisions").await.json()["items"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    assert_eq!(
        nodes[0]
            .metric("shoal_config_changes_total{result=\"taken_back\"}")
            .await,
        2.0
    );
}

/// Sends a request to each of the nodes every 20 ms for as long as `work` takes, without waiting
/// for answers.
async fn under_open_load<T>(
    nodes: &[Node],
    path: &'static str,
    work: impl Future<Output = T>,
) -> T {
    under_open_load_with(nodes, path, &[], work).await
}

async fn under_open_load_with<T>(
    nodes: &[Node],
    path: &str,
    headers: &[&str],
    work: impl Future<Output = T>,
) -> T {
    let load = async {
        for _ in 0..3_000 {
            for address in nodes.iter().map(Node::main) {
                let text = shoal_tests::request(&format!("GET {path}"), headers, "");
                tokio::spawn(async move { shoal_tests::ask(address, text).await.status });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    tokio::select! {
        done = work => done,
        () = load => panic!("the work has outlasted the load"),
    }
}

fn forwarding_within(endpoint: &str, first_byte: &str) -> String {
    forwarding(endpoint).replace(
        "[[route]]",
        &format!("deadlines.first_byte = \"{first_byte}\"\n[[route]]"),
    )
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_hangs_fails_the_trial_and_its_timeouts_do_not_fail_the_next_one() {
    let cluster = Cluster::new();
    let good = Origin::ok().await;
    let hanging = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let nodes = [cluster.three()[0]
        .clone()
        .with(&own_file("trial = [\"node 2s\"]"))
        .start()
        .await];
    applied(&nodes[0], "shop?now", &forwarding(&good.url())).await;

    let changes = async {
        // The second attempt meets the requests of the first.
        for _ in 0..2 {
            let refused = put(&nodes[0], "shop", &forwarding_within(&hanging.url(), "5s")).await;
            refused.refuses(409, "E9058");
            assert!(
                refused
                    .text()
                    .contains("of service `shop` had no response after"),
                "{}",
                refused.text()
            );
        }

        let report = applied(&nodes[0], "shop", &forwarding_within(&good.url(), "5s")).await;
        assert_eq!(report["trial"][0]["judged"], true, "{report}");
    };

    under_open_load(&nodes, "/shop/a", changes).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_replaces_a_hanging_endpoint_passes_while_its_requests_time_out() {
    let cluster = Cluster::new();
    let good = Origin::ok().await;
    let hanging = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let nodes = [cluster.three()[0]
        .clone()
        .with(&own_file("trial = [\"node 2s\"]"))
        .start()
        .await];
    applied(
        &nodes[0],
        "shop?now",
        &forwarding_within(&hanging.url(), "2s"),
    )
    .await;

    let mended = async {
        until("requests that hang", || hanging.count() >= 40).await;
        applied(&nodes[0], "shop", &forwarding(&good.url())).await
    };
    assert_eq!(
        under_open_load(&nodes, "/shop/a", mended).await["trial"][0]["judged"],
        true
    );
}

#[tokio::test(start_paused = true)]
async fn a_trial_goes_on_at_the_node_that_has_the_requests_and_fails_there_for_answers_400() {
    let cluster = Cluster::new();
    let good = Origin::ok().await;
    let bad = Origin::saying("400 Bad Request", "no").await;
    let nodes = three(&cluster, "trial = [\"node 2s\"]").await;
    applied(&nodes[0], "shop?now", &forwarding(&good.url())).await;

    let refused = under_open_load(
        &nodes[..1],
        "/shop/a",
        put(&nodes[0], "shop", &forwarding(&bad.url())),
    )
    .await;
    refused.refuses(409, "E9058");

    assert!(
        refused
            .text()
            .contains("on route `shop` were 400 or other 4xx"),
        "{}",
        refused.text()
    );
    assert_eq!(get(nodes[0].main(), "/shop/a").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn refusals_that_the_impact_foretells_or_the_operator_accepts_pass_the_trial() {
    let cluster = Cluster::new();
    let nodes = three(&cluster, "trial = [\"node 1s\"]").await;
    for (target, change) in [
        ("a", "deny = [\"127.0.0.0/8\"]\n"),
        ("a?accept_refusals", "limit = [\"1/h per client_ip\"]\n"),
    ] {
        applied(&nodes[0], "a?now&allow_open", &saying("a", "1")).await;
        for node in nodes.iter().cycle().take(60) {
            get(node.main(), "/a").await;
        }

        let (report, failed) = under_load(
            &nodes,
            "/a",
            applied(&nodes[0], target, &(saying("a", "1") + change)),
        )
        .await;
        assert!(
            failed[1] > 0
                && report["impact"]["text"]
                    .as_str()
                    .is_some_and(|text| !text.is_empty()),
            "{failed:?} {report}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_trial_ends_when_either_of_its_nodes_dies() {
    for dies in [0, 1] {
        let cluster = Cluster::new();
        let [a, b, c] = three(&cluster, "trial = [\"node 1m\"]").await;
        applied(&a, "a?now", &saying("a", "old")).await;

        let (survivor, victim) = if dies == 0 { (b, a) } else { (a, b) };
        let draft = saying("a", "new");
        if dies == 0 {
            tokio::select! {
                answer = put(&victim, "a", &draft) => panic!("{}", answer.text()),
                () = until_says(&survivor, "/a", "new") => {}
            }
            victim.kill().await;
        } else {
            let killed = async {
                until_says(&victim, "/a", "new").await;
                put(&survivor, "a", &saying("a", "other"))
                    .await
                    .refuses(409, "E9057");
                victim.kill().await;
            };

            tokio::join!(put(&survivor, "a", &draft), killed)
                .0
                .refuses(409, "E9058");
        }

        until_says(&survivor, "/a", "old").await;
        assert_eq!(get(c.main(), "/a").await.text(), "old");
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_operators_who_change_a_document_at_once_one_is_told() {
    let cluster = Cluster::new();
    let nodes = three(&cluster, "trial = [\"node 1s\"]").await;
    applied(&nodes[0], "a?now", &saying("a", "0")).await;
    let texts = [saying("a", "1"), saying("a", "2")];
    let (one, two) = tokio::join!(
        put(&nodes[0], "a", &texts[0]),
        put(&nodes[2], "a", &texts[1])
    );

    let served = get(nodes[1].main(), "/a").await.text();
    let loser = if served == "1" { two } else { one };
    assert!(
        served != "0" && (loser.status == 409 || loser.json()["conflict"].is_object()),
        "{}",
        loser.text()
    );
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_cut_can_apply_and_afterwards_all_serve_the_same_and_list_the_rest() {
    let cluster = Cluster::new();
    let link = RegionLink::new();
    let origin = Origin::ok().await;
    let nodes = start(
        &cluster
            .three()
            .map(|seat| seat.with(&own_file("trial = []"))),
        &link,
    )
    .await;

    let service = format!("[service.shop]\nendpoints = [\"{}\"]\n", origin.url());
    applied(&nodes[0], "shop", &service).await;
    applied(
        &nodes[0],
        "main",
        &("[auth.keys]\ntype = \"api_key\"\n".to_string()
            + &saying("open", "0")
            + "auth = \"none\"\n"),
    )
    .await;

    link.cut();
    nodes[0]
        .until_sees(&[("a", "alive"), ("b", "alive"), ("c", "gone")])
        .await;

    let removed = nodes[0]
        .call("DELETE /v1/documents/shop?message=unused", "")
        .await;
    assert_eq!(
        (removed.status, &removed.json()["missing"][0]["name"]),
        (202, &json!("c")),
        "{}",
        removed.text()
    );

    applied(&nodes[1], "main", &saying("open", "1")).await;
    applied(
        &nodes[2],
        "orders",
        "[[route]]\nid = \"orders\"\nmatch = \"/orders\"\nservice = \"shop\"\n",
    )
    .await;
    link.heal();

    for node in &nodes {
        let page = node
            .until_page("/v1/config/conflicts", |page| {
                page["items"]
                    .as_array()
                    .is_some_and(|items| items.len() == 2)
            })
            .await;

        let [main, shop] = [0, 1].map(|at| &page["items"][at]);
        assert!(
            main["why"]
                .as_str()
                .is_some_and(|why| why.contains("`orders` was protected")),
            "{page}"
        );
        assert!(
            shop["why"]
                .as_str()
                .is_some_and(|why| why.contains("E2001")),
            "{page}"
        );
        assert_eq!(
            shop["restore"],
            format!(
                "shoal rollback shop {}",
                removed.json()["revision"].as_str().expect("a revision")
            )
        );

        node.until_metric("shoal_config_conflicts", |conflicts| conflicts == 2.0)
            .await;
        assert_eq!(get(node.main(), "/orders").await.status, 401);
        assert_eq!(
            node.running().gateway().revision,
            nodes[0].running().gateway().revision
        );
    }

    assert_eq!(
        applied(&nodes[1], "shop", &service).await["settles"],
        json!([removed.json()["revision"]])
    );
    assert_eq!(
        nodes[0]
            .call("DELETE /v1/documents/orders", "")
            .await
            .status
            / 100,
        2
    );

    let page = nodes[0].get("/v1/config/conflicts").await.json();
    assert_eq!(
        get(nodes[0].main(), "/open").await.text(),
        "0",
        "what was set aside does not come back by itself"
    );

    nodes[0]
        .post(
            "/v1/documents/main/rollback",
            json!({ "revision": page["items"][0]["revision"] }),
        )
        .await;

    until_says(&nodes[2], "/open", "1").await;
    assert_eq!(
        nodes[0].get("/v1/config/conflicts").await.json()["items"],
        json!([])
    );
}

#[tokio::test(start_paused = true)]
#[expect(
    clippy::disallowed_methods,
    reason = "the test plays the operator who provides a secret"
)]
async fn a_node_without_a_secret_stops_the_change_or_holds_that_document_alone_until_it_has_the_secret()
 {
    let cluster = Cluster::new();
    let folder = tempfile::tempdir().expect("a folder");
    let allowed = own_file(&format!(
        "trial = []\n[[config.allow]]\nfiles = [{:?}]\nenv = [\"SHOP_*\"]",
        folder.path()
    ));
    let mut seats = cluster.three().map(|seat| seat.with(&allowed));
    for (at, seat) in seats.iter_mut().enumerate() {
        let variables = [("TOKEN", shoal_tests::gateway::TOKEN), ("SHOP_KEY", "k")];
        seat.given.environment = std::sync::Arc::new(
            variables
                .iter()
                .take(if at < 2 { 2 } else { 1 })
                .map(|(n, v)| (n.to_string(), v.to_string()))
                .collect(),
        );
    }

    let nodes = start(&seats, &RegionLink::new()).await;
    applied(&nodes[0], "a", &saying("a", "old")).await;
    let with = |reference: &str| {
        saying("a", "new") + &format!("response.set = {{ x-key = {reference} }}\n")
    };
    put(&nodes[0], "a", &with("{ env = \"TOKEN\" }"))
        .await
        .refuses(422, "E9053");

    let refused = put(&nodes[0], "a", &with("{ env = \"SHOP_KEY\" }")).await;
    refused.refuses(409, "E9059");
    assert!(
        refused.text().contains("c: ") && refused.text().contains("SHOP_KEY"),
        "{}",
        refused.text()
    );
    assert_eq!(get(nodes[1].main(), "/a").await.text(), "old");

    applied(&nodes[0], "a?skip=c", &with("{ env = \"SHOP_KEY\" }")).await;
    assert_eq!(
        applied(&nodes[2], "b", &saying("b", "new")).await["served_by"],
        json!(["a", "b", "c"]),
        "others need not skip it"
    );

    nodes[2]
        .until_metric("shoal_config_held", |held| held == 1.0)
        .await;
    assert_eq!(
        (
            get(nodes[2].main(), "/a").await.text(),
            get(nodes[2].main(), "/b").await.text()
        ),
        ("old".into(), "new".into())
    );
    assert!(
        nodes[0].get("/v1/config/conflicts").await.json()["members"][2]["hold"]
            .as_str()
            .is_some_and(|why| why.contains("SHOP_KEY"))
    );

    applied(
        &nodes[0],
        "a?skip=c",
        &(with("{ env = \"SHOP_KEY\" }") + "allow = [\"10.0.0.0/8\"]\n"),
    )
    .await;
    eventually("the older, open version to close", async || {
        get(nodes[2].main(), "/a").await.status == 503
    })
    .await;

    let secret = folder.path().join("key");
    let for_nobody = with(&format!("{{ file = {secret:?} }}"));
    let target = "a?allow_open&skip=a&skip=b&skip=c";
    put(&nodes[0], target, &for_nobody)
        .await
        .refuses(409, "E9059");

    std::fs::write(secret, "from the file").expect("a file");
    applied(&nodes[0], target, &for_nobody).await;
    until_says(&nodes[2], "/a", "new").await;
    assert_eq!(
        get(nodes[2].main(), "/a").await.fields.get("x-key"),
        Some("from the file")
    );
}

#[tokio::test(start_paused = true)]
async fn a_new_node_gets_a_large_document_and_its_history_and_a_restarted_one_needs_no_peer() {
    let cluster = Cluster::new();
    let [first, second, _] = cluster
        .three()
        .map(|seat| seat.with(&own_file("trial = []")));
    let a = first.start().await;
    applied(&a, "a", &saying("a", "old")).await;
    applied(
        &a,
        "a",
        &(saying("a", "new")
            + &"# Three megabytes of comments need several replies.\n".repeat(60_000)),
    )
    .await;

    let second = second.joins(&a);
    let b = second.start().await;
    until_says(&b, "/a", "new").await;
    b.until_page("/v1/revisions", |page| page["items"][1].is_object())
        .await;
    a.kill().await;
    b.kill().await;
    assert_eq!(get(second.start().await.main(), "/a").await.text(), "new");
}
