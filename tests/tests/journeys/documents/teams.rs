//! Teams share a cluster, and the mistakes and the state of each stay its own.

use super::{
    applied, put,
    rest::{alone, call},
    start, until_says,
};
use crate::inputs::input_size;
use serde_json::{Value, json};
use shoal_tests::{
    Answer, Origin, ask,
    certificates::Authority,
    cluster::{Cluster, Node, all_see_all},
    get,
    regions::RegionLink,
    request,
    setups::documents::{forwarding, own_file, saying},
    wait::until,
};
use std::{cell::Cell, fs, net::SocketAddr, path::Path};

/// An operator who is confined to the documents whose names begin with that of the team.
pub(super) struct Team<'n> {
    node: &'n Node,
    name: &'static str,
    token: String,
}

impl<'n> Team<'n> {
    pub(super) async fn new(node: &'n Node, name: &'static str) -> Self {
        let made = node
            .post(
                "/v1/tokens",
                json!({
                    "name": name,
                    "roles": ["config-admin"],
                    "documents": [format!("{name}*")],
                }),
            )
            .await;

        Self {
            node,
            name,
            token: made.json()["key"].as_str().expect("a token").into(),
        }
    }

    pub(super) async fn call(&self, line: &str, body: Value) -> Answer {
        call(self.node, &self.token, line, "", &body).await
    }

    pub(super) async fn apply(&self, text: &str) -> Answer {
        self.call(
            &format!("PUT /v1/documents/{}", self.name),
            json!({ "main": "a.toml", "files": { "a.toml": text } }),
        )
        .await
    }

    pub(super) async fn roll_back(&self) -> Answer {
        self.call(
            &format!("POST /v1/documents/{}/rollback", self.name),
            json!({}),
        )
        .await
    }
}

fn allowing(folder: &Path) -> String {
    own_file(&format!(
        "trial = []\n[[config.allow]]\nfiles = [{folder:?}]"
    ))
}

fn with_secret(name: &str, body: &str, folder: &Path) -> String {
    saying(name, body) + &format!("response.set.x-key.file = {:?}\n", folder.join(name))
}

#[tokio::test(start_paused = true)]
async fn nine_teams_lose_no_request_while_the_tenth_has_lost_its_secret_and_every_node_restarts() {
    let cluster = Cluster::new();
    let folder = tempfile::tempdir().expect("a folder");
    let seats = cluster
        .three()
        .map(|seat| seat.with(&allowing(folder.path())));
    let mut nodes = Vec::from(start(&seats, &RegionLink::new()).await);
    let teams: Vec<String> = (0..10).map(|number| format!("team{number}")).collect();
    for team in &teams {
        fs::write(folder.path().join(team), "key").expect("a file");
        applied(&nodes[0], team, &with_secret(team, "1", folder.path())).await;
    }

    fs::remove_file(folder.path().join("team0")).expect("its secret");

    // As a load balancer does, the callers leave a node alone from its end until it is ready.
    let addresses: [Cell<Option<SocketAddr>>; 3] =
        std::array::from_fn(|at| Cell::new(Some(nodes[at].main())));
    let sent = Cell::new(0);
    let load = async {
        for (address, team) in addresses
            .iter()
            .cycle()
            .zip(teams[1..].iter().flat_map(|team| [team; 3]).cycle())
        {
            if let Some(address) = address.get() {
                assert_eq!(
                    get(address, &format!("/{team}")).await.fields.get("x-key"),
                    Some("key"),
                    "{team}"
                );

                sent.set(sent.get() + 1);
                shoal_tests::clock::pace_ms(input_size(50, 1)).await;
            }
        }
    };

    let restarts = async {
        for (at, seat) in seats.iter().enumerate() {
            assert_eq!(
                get(nodes[0].main(), "/team0").await.status,
                200,
                "a running node keeps the document"
            );

            addresses[at].set(None);
            let before = sent.get();
            until("the end of the node's last request", || {
                sent.get() > before + 1
            })
            .await;
            nodes.remove(0).kill().await;

            let node = seat.clone().joins(&nodes[0]).start().await;
            node.until_ready().await;
            addresses[at].set(Some(node.main()));
            get(node.main(), "/team0").await.refuses(503, "E5308");
            nodes.push(node);
        }

        all_see_all(&nodes.iter().collect::<Vec<_>>()).await;
        for (team, node) in teams[1..].iter().zip(nodes.iter().cycle()) {
            assert_eq!(
                applied(node, team, &with_secret(team, "2", folder.path())).await["served_by"],
                json!(["a", "b", "c"])
            );
            assert_eq!(
                node.post(&format!("/v1/documents/{team}/rollback"), json!({}))
                    .await
                    .status,
                200
            );
            assert_eq!(get(node.main(), &format!("/{team}")).await.text(), "1");
        }
    };

    tokio::select! {
        () = restarts => {}
        () = load => unreachable!("the load has no end"),
    }

    assert_eq!(
        nodes[1]
            .metric("shoal_config_document_held{document=\"team0\",state=\"closed\"}")
            .await,
        1.0
    );

    fs::write(folder.path().join("team0"), "key").expect("a file");
    until_says(&nodes[1], "/team0", "1").await;
}

#[tokio::test(start_paused = true)]
async fn a_document_whose_private_key_is_spoilt_is_kept_and_after_a_restart_closed() {
    let cluster = Cluster::new();
    let authority = Authority::new();
    let origin = Origin::ok().await;
    let files = authority.issue("caller", &["shop.test"]);
    let seat = cluster
        .enrolled("a", "eu")
        .with(&allowing(authority.folder()));
    let node = seat.start().await;

    let service = format!(
        "[service.safe]\nendpoints = [\"https://127.0.0.1:1\"]\n\
         tls = {{ cert = {:?}, key = {:?} }}\n",
        files.cert, files.key
    );
    applied(&node, "shop", &(service + &forwarding(&origin.url()))).await;

    fs::write(&files.key, "no key").expect("a file");
    assert_eq!(
        applied(&node, "b", &saying("b", "1")).await["served_by"],
        json!(["a"])
    );
    assert_eq!(get(node.main(), "/shop/a").await.status, 200);

    node.kill().await;
    let node = seat.start().await;
    get(node.main(), "/shop/a").await.refuses(503, "E5308");
    assert_eq!(get(node.main(), "/b").await.text(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_is_ready_only_with_the_documents_and_the_quotas_that_it_has_missed() {
    let cluster = Cluster::new();
    let [first, second, _] = cluster
        .three()
        .map(|seat| seat.with(&own_file("trial = []")));
    let a = first.start().await;
    let second = second.joins(&a);
    let b = second.start().await;
    applied(&a, "a", &saying("a", "old")).await;
    until_says(&b, "/a", "old").await;
    b.kill().await;
    a.until_sees(&[("a", "alive"), ("b", "gone")]).await;

    applied(
        &a,
        "a",
        &format!(
            "[limit.plan]\nquota = \"1/month\"\nkey = \"route\"\n{}limit = \"plan\"\n",
            saying("a", "new")
        ),
    )
    .await;
    assert_eq!(get(a.main(), "/a").await.text(), "new");

    let b = second.start().await;
    b.until_ready().await;
    get(b.main(), "/a").await.refuses(429, "E4290");
}

#[tokio::test(start_paused = true)]
async fn waiting_messages_never_go_to_the_queue_of_another_document() {
    let cluster = Cluster::new();
    let down = Origin::saying("503 Service Unavailable", "").await;
    let other = Origin::ok().await;
    let queueing = |team: &str, origin: &Origin, queue: &str| {
        let service = format!("[service.{team}]\nendpoints = [\"{}\"]\n", origin.url());
        format!(
            "{service}[queue.{queue}]\ndeliver.service = \"{team}\"\n[[route]]\n\
             match = \"/{team}\"\nenqueue = \"{queue}\"\n"
        )
    };

    let seats = cluster
        .three()
        .map(|seat| seat.with(&own_file("trial = []")));
    let [a, b, _c] = start(&seats, &RegionLink::new()).await;
    applied(&a, "orders", &queueing("orders", &down, "hooks")).await;
    assert_eq!(get(b.main(), "/orders").await.status, 202);

    applied(&a, "orders", &queueing("orders", &down, "renamed")).await;
    let refused = put(&a, "billing", &queueing("billing", &other, "hooks")).await;
    refused.refuses(409, "E9059");
    assert!(
        refused
            .text()
            .contains("b: queue `hooks` still holds 1 messages from document `orders`"),
        "{}",
        refused.text()
    );

    applied(&a, "billing?skip=b", &queueing("billing", &other, "hooks")).await;
    b.until_page("/v1/queues", |page| {
        page["items"][0]["state"] == "unavailable"
    })
    .await;
    get(b.main(), "/billing").await.refuses(503, "E5304");
    assert_eq!(get(a.main(), "/billing").await.status, 202);

    other.until("the message of billing", |_| true).await;
    applied(&a, "billing", &saying("billing", "")).await;
    applied(&a, "orders", &queueing("orders", &other, "hooks")).await;
    until("the message of orders, for its own document", || {
        other.count() == 2
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_team_purges_its_own_responses_and_no_others() {
    let cluster = Cluster::new();
    let origin = Origin::start(|exchange| {
        Box::pin(exchange.answer(
            "200 OK",
            "cache-groups: \"x\"\r\ncache-group-invalidation: \"x\"\r\n",
            "",
        ))
    })
    .await;

    let cached =
        |team: &str| forwarding(&origin.url()).replace("shop", team) + "cache.ttl = \"1h\"\n";
    let node = alone(&cluster).await;
    let orders = Team::new(&node, "orders").await;
    applied(&node, "billing", &cached("billing")).await;
    assert_eq!(
        orders
            .apply(&(cached("orders") + "purge = \"x\"\n"))
            .await
            .status,
        201
    );

    let fetched = async || {
        let mut fetched = Vec::new();
        for team in ["billing", "orders"] {
            let before = origin.count();
            ask(node.main(), request(&format!("GET /{team}/a"), &[], "")).await;
            fetched.extend((origin.count() > before).then_some(team));
        }

        fetched
    };

    fetched().await;
    ask(node.main(), request("DELETE /orders/b", &[], "")).await;
    assert_eq!(fetched().await, ["orders"]);

    ask(
        node.main(),
        "DELETE /billing/b HTTP/1.1\r\nhost: other.test\r\n\r\n",
    )
    .await;
    assert_eq!(fetched().await, [""; 0], "a group belongs to its origin");

    ask(node.main(), request("DELETE /billing/b", &[], "")).await;
    assert_eq!(
        fetched().await,
        ["billing", "orders"],
        "an operator who is not confined has written that route"
    );

    for order in [
        json!({ "tags": ["x"] }),
        json!({ "all": true }),
        json!({ "routes": ["orders"] }),
        json!({ "urls": ["/orders/a"] }),
    ] {
        assert_eq!(
            (
                orders
                    .call("POST /v1/cache/purge", order.clone())
                    .await
                    .status,
                fetched().await
            ),
            (200, vec!["orders"]),
            "{order}"
        );
    }

    for order in [
        json!({ "routes": ["billing"] }),
        json!({ "urls": ["http://shop.test/billing/a"] }),
    ] {
        orders
            .call("POST /v1/cache/purge", order)
            .await
            .refuses(403, "E9046");
    }

    assert_eq!(
        (
            node.post("/v1/cache/purge", json!({ "tags": ["x"] }))
                .await
                .status,
            fetched().await
        ),
        (200, vec!["billing", "orders"])
    );
}

#[tokio::test(start_paused = true)]
async fn a_team_undoes_its_own_change_replays_its_own_dead_letters_and_puts_its_own_routes() {
    let cluster = Cluster::new();
    let refusing = Origin::saying("400 Bad Request", "").await;
    let node = alone(&cluster).await;
    let orders = Team::new(&node, "orders").await;
    let billing = Team::new(&node, "billing").await;
    let queue = format!(
        "[service.s]\nendpoints = [\"{}\"]\n[queue.q]\ndeliver.service = \"s\"\n",
        refusing.url()
    );
    let whole = format!("{queue}[[route]]\nmatch = \"/orders/**\"\nenqueue = \"q\"\n");

    applied(
        &node,
        "main",
        "[[route]]\nmatch = \"/**\"\nrespond.body = \"main\"\n",
    )
    .await;
    applied(&node, "orders", &whole).await;
    assert_eq!(orders.apply(&queue).await.status, 200);

    orders.apply(&whole).await.refuses(403, "E9056");
    assert_eq!(
        (
            orders.roll_back().await.status,
            get(node.main(), "/orders/a").await.status
        ),
        (200, 202)
    );

    node.until_page("/v1/queues", |page| page["items"][0]["dead"] == 1)
        .await;
    billing
        .call("POST /v1/queues/q/replay", json!({ "all": true }))
        .await
        .refuses(403, "E9046");

    assert_eq!(
        orders
            .call("POST /v1/queues/q/replay", json!({ "all": true }))
            .await
            .json()["nodes"][0]["count"],
        1
    );

    let route = json!({ "match": "/orders/new", "respond": {} });
    billing
        .call("PUT /v1/routes/orders-new", route.clone())
        .await
        .refuses(403, "E9056");
    assert_eq!(
        orders.call("PUT /v1/routes/orders-new", route).await.status,
        201
    );

    applied(&node, "orders", &queue).await;
    orders.roll_back().await.refuses(403, "E9056");
}

#[tokio::test(start_paused = true)]
async fn a_viewer_learns_no_variable_from_a_draft_without_errors() {
    let cluster = Cluster::new();
    let mut seat = cluster.enrolled("a", "eu").with(&own_file(
        "trial = []\n[[config.allow]]\nenv = [\"SHOP_KEY\"]",
    ));

    let variables = [
        ("TOKEN", shoal_tests::gateway::TOKEN),
        ("SHOP_KEY", "s3cret"),
    ];
    seat.given.environment = std::sync::Arc::new(
        variables
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .into(),
    );

    let node = seat.start().await;
    applied(&node, "a", &saying("a", "1")).await;
    get(node.main(), "/a").await;

    let viewer = node
        .post(
            "/v1/tokens",
            json!({ "name": "viewer", "roles": ["viewer"] }),
        )
        .await
        .json();

    let draft = json!({
        "main": "a",
        "files": { "a": "[[route]]\nid = { env = \"SHOP_KEY\" }\nmatch = \"/a\"\nrespond = {}\n" },
    });

    let compared = call(
        &node,
        viewer["key"].as_str().expect("a token"),
        "POST /v1/documents/a/diff?impact",
        "",
        &draft,
    )
    .await;
    assert!(
        compared.status == 200 && !compared.text().contains("s3cret"),
        "{}",
        compared.text()
    );
}

#[tokio::test(start_paused = true)]
async fn a_route_does_not_lose_its_id_to_a_new_one_and_no_rollback_leaves_the_cluster_without_routes()
 {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    applied(&node, "m", "[[route]]\nmatch = \"/a/b\"\nrespond = {}\n").await;
    let refused = put(&node, "a", "[[route]]\nmatch = \"/a-b\"\nrespond = {}\n").await;
    refused.refuses(422, "E9053");
    assert_eq!(refused.json()["problems"][0]["document"], "a");

    node.post("/v1/documents/m/rollback", json!({}))
        .await
        .refuses(422, "E9048");
}

#[tokio::test(start_paused = true)]
async fn a_viewer_cannot_ask_a_draft_about_the_headers_of_recent_requests() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    let text = |limit: u32| {
        saying("a", "1") + &format!("require = \"int(headers['x-born']) < {limit}\"\n")
    };

    applied(&node, "a", &text(2100)).await;
    assert_eq!(
        ask(node.main(), request("GET /a", &["x-born: 1970"], ""))
            .await
            .status,
        200
    );

    let viewer = node
        .post(
            "/v1/tokens",
            json!({ "name": "viewer", "roles": ["viewer"] }),
        )
        .await
        .json();

    let impact = async |token: &str, limit| {
        let draft = json!({ "main": "a.toml", "files": { "a.toml": text(limit) } });
        call(&node, token, "POST /v1/documents/a/diff?impact", "", &draft)
            .await
            .json()["impact"]
            .take()
    };

    let (viewer, team) = (
        viewer["key"].as_str().expect("a token"),
        Team::new(&node, "a").await.token,
    );
    assert_ne!(impact(&team, 1970).await, impact(&team, 1971).await);
    assert_eq!(impact(viewer, 1970).await, impact(viewer, 1971).await);
}

#[tokio::test(start_paused = true)]
async fn a_provider_in_shadow_mode_does_not_lift_locked_scopes() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    let providers = "[auth.keys]\ntype = 'api_key'\n[auth.next]\ntype = 'api_key'\n\
                     header = 'x-next'\nmode = 'shadow'\n";
    applied(
        &node,
        "main",
        &format!(
            "{providers}[defaults]\nauth = 'keys'\nscopes = ['shop']\nlocked = ['scopes']\n{}",
            saying("m", "1")
        ),
    )
    .await;
    applied(&node, "a", &saying("a", "1")).await;

    let refused = put(
        &node,
        "a?allow_open",
        &(saying("a", "1") + "auth = 'next'\n"),
    )
    .await;
    assert!(
        refused.status == 422 && refused.text().contains("`scopes` is locked"),
        "{}",
        refused.text()
    );
    assert_eq!(get(node.main(), "/a").await.status, 401);
}
