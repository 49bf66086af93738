//! API keys: which callers are admitted, what endpoints are told, and how soon all nodes know of a
//! change.

mod plans;

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    clock::takes_ms,
    cluster::{Cluster, Node, together},
    gateway::{SCRAPER, read_with},
    get, in_front_of,
    setups::keys::{CALLED, show, until_answers},
};

const KEYS: &str = "[auth.partner]\ntype = \"api_key\"\n[admin]\nbind = \"127.0.0.1:0\"\n\
                    token = { env = \"TOKEN\" }\n";

/// A node that is alone, and orders for it.
struct Lone(Gateway, Origin);

impl Lone {
    async fn new(keys: &str, rest: &str) -> Self {
        let origin = Origin::ok().await;
        let gateway =
            Gateway::start(&format!("{KEYS}{rest}{}", in_front_of(&origin.url(), keys))).await;
        Self(gateway, origin)
    }

    async fn order(&self, line: &str, fields: &str, body: Value) -> Answer {
        let address = self.0.admin();
        let token = self.0.admin_token();
        let body = body.to_string();
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-length: {}\r\n",
            body.len()
        );

        ask(
            address,
            format!("{head}content-type: application/json\r\n{fields}\r\n{body}"),
        )
        .await
    }

    async fn make(&self, order: Value) -> (String, String) {
        let made = self.order("POST /apikeys", "", order).await;
        assert_eq!(made.status, 201, "{}", made.text());
        let made = made.json();
        let word = |name: &str| made[name].as_str().expect("a word").to_string();
        (word("id"), word("key"))
    }
}

#[tokio::test]
async fn a_lone_node_without_a_state_dir_creates_nothing_that_it_would_lose() {
    let origin = Origin::ok().await;
    let text = format!("{KEYS}{}", in_front_of(&origin.url(), ""));
    let read = read_with(&text, &[(config::STATE_DIR_VARIABLE, "")]).expect("it is good");
    let running = node::start(shoal_tests::world(), read).await;
    let lone = Lone(Gateway::from_node(running.expect("it starts")), origin);

    for (line, order) in [
        ("POST /apikeys", json!({ "client": "acme" })),
        ("POST /v1/clients", json!({ "name": "acme" })),
    ] {
        let answer = lone.order(line, "", order).await;
        assert_eq!(answer.status, 503, "{line}");
        assert!(answer.text().contains("state_dir"), "{}", answer.text());
    }
}

#[tokio::test]
async fn a_key_opens_the_door_and_endpoints_hear_whose_it_is() {
    let lone = Lone::new("", "").await;
    let nothing = get(lone.0.main(), "/").await;
    nothing.refuses(401, "E4010");
    assert_eq!(
        nothing.fields.get("www-authenticate"),
        Some("ApiKey realm=\"shoal\", header=\"x-api-key\"")
    );

    let (id, key) = lone
        .make(json!({ "client": "acme", "scopes": ["read", "write"] }))
        .await;
    let forged = "x-shoal-client: root\r\nx-shoal-scopes: admin\r\n";
    assert_eq!(
        show(
            lone.0.main(),
            "GET /",
            &format!("X-Api-Key: {key}\r\n{forged}")
        )
        .await
        .status,
        200
    );

    let heard = lone.1.request();
    let field = |name: &str| heard.fields.get(name);
    assert_eq!(
        (
            field("x-shoal-client"),
            field("x-shoal-key"),
            field("x-shoal-scopes")
        ),
        (Some("acme"), Some(&*id), Some("read write"))
    );
    assert_eq!(field("x-api-key"), None, "the key is not forwarded");

    for wrong in [
        &key[..key.len() - 1],
        "shl_live_",
        &key.replace("live", "test"),
        &format!("{key}, {key}"),
    ] {
        show(lone.0.main(), "GET /", &format!("x-api-key: {wrong}\r\n"))
            .await
            .refuses(401, "E4011");
    }

    show(
        lone.0.main(),
        "GET /",
        &format!("x-api-key: {key}\r\nx-api-key: {key}\r\n"),
    )
    .await
    .refuses(401, "E4011");
    show(lone.0.main(), &format!("GET /?x-api-key={key}"), "")
        .await
        .refuses(401, "E4010");
    assert_eq!(lone.1.count(), 1);
}

#[tokio::test]
async fn a_key_is_good_for_what_it_was_made_for_and_as_long_as_it_stands() {
    let rest = "[[route]]\nid = \"open\"\nmatch = \"/open\"\nauth = \"none\"\nrespond = {}\n";
    let lone = Lone::new("scopes = [\"write\"]", rest).await;
    assert_eq!(get(lone.0.main(), "/open").await.status, 200);

    let bearer = |key: &str| format!("x-api-key: {key}\r\n");
    let (reader, read) = lone
        .make(json!({ "client": "acme", "scopes": ["read"] }))
        .await;
    show(lone.0.main(), "GET /", &bearer(&read))
        .await
        .refuses(403, "E4034");

    let (_, elsewhere) = lone
        .make(json!({ "client": "acme", "scopes": ["write"], "networks": ["192.0.2.0/24"] }))
        .await;
    show(lone.0.main(), "GET /", &bearer(&elsewhere))
        .await
        .refuses(403, "E4032");

    let (_, looks) = lone
        .make(json!({ "client": "acme", "scopes": ["write"], "methods": ["GET"] }))
        .await;
    show(lone.0.main(), "DELETE /", &bearer(&looks))
        .await
        .refuses(403, "E4033");
    assert_eq!(
        show(lone.0.main(), "GET /", &bearer(&looks)).await.status,
        200
    );

    let changed = lone
        .order(
            &format!("PATCH /v1/apikeys/{reader}"),
            "",
            json!({ "scopes": ["write"] }),
        )
        .await;
    assert_eq!(
        (changed.status, changed.json()["scopes"].clone()),
        (200, json!(["write"]))
    );
    assert_eq!(
        show(lone.0.main(), "GET /", &bearer(&read)).await.status,
        200
    );

    lone.order(
        &format!("PATCH /v1/apikeys/{reader}"),
        "",
        json!({ "disabled": true }),
    )
    .await;

    let disabled = show(lone.0.main(), "GET /", &bearer(&read)).await;
    disabled.refuses(401, "E4012");
    assert_eq!(disabled.json()["detail"], "the API key is disabled");

    lone.order("DELETE /v1/clients/acme", "", json!({})).await;
    let revoked = show(lone.0.main(), "GET /", &bearer(&looks)).await;
    assert_eq!(
        (revoked.code(), revoked.json()["detail"].clone()),
        ("E4012".into(), json!("the API key was revoked"))
    );

    let ended = lone
        .order(&format!("GET /v1/apikeys/{reader}"), "", json!({}))
        .await
        .json();
    assert!(
        ended["revoked"].is_string(),
        "it will be forgotten: {ended}"
    );

    let (_, again) = lone
        .make(json!({ "client": "acme", "scopes": ["write"] }))
        .await;
    assert_eq!(
        show(lone.0.main(), "GET /", &bearer(&again)).await.status,
        200,
        "the name may be given again"
    );

    show(lone.0.main(), "GET /", &bearer(&looks))
        .await
        .refuses(401, "E4012");
}

#[tokio::test]
async fn an_order_that_comes_twice_makes_one_key_and_one_for_an_older_state_makes_nothing() {
    let lone = Lone::new("", "").await;
    let once = "idempotency-key: 7\r\n";
    let first = lone
        .order("POST /v1/apikeys", once, json!({ "client": "acme" }))
        .await;

    let again = lone
        .order("POST /v1/apikeys", once, json!({ "client": "acme" }))
        .await;
    assert_eq!((first.status, again.status), (201, 200));
    assert_eq!(
        (&first.json()["id"], &again.json()["key"]),
        (&again.json()["id"], &Value::Null)
    );

    lone.order("POST /v1/apikeys", once, json!({ "client": "other" }))
        .await
        .refuses(422, "E9043");

    let place = first
        .fields
        .get("location")
        .expect("it says where the key is")
        .to_string();

    let tag = lone
        .order(&format!("GET {place}"), "", Value::Null)
        .await
        .fields
        .get("etag")
        .expect("a tag")
        .to_string();
    let guarded = format!("if-match: {tag}\r\n");
    assert_eq!(
        lone.order(&format!("PATCH {place}"), &guarded, json!({ "name": "ci" }))
            .await
            .status,
        200
    );

    lone.order(&format!("PATCH {place}"), &guarded, json!({ "name": "cd" }))
        .await
        .refuses(412, "E9044");
    assert_eq!(
        lone.order(&format!("GET {place}"), "", Value::Null)
            .await
            .json()["name"],
        "ci"
    );

    for (order, why) in [
        (
            json!({ "client": "a b" }),
            "`client` must consist of 1 to 64",
        ),
        (
            json!({ "client": "a", "scope": "x" }),
            "unknown field `scope`",
        ),
        (
            json!({ "client": "a", "expires_in": "soon" }),
            "`expires_in`",
        ),
        (json!({ "name": "a" }), "`client` is required"),
        (json!([]), "a JSON object"),
    ] {
        let refused = lone.order("POST /v1/apikeys", "", order).await;
        refused.refuses(422, "E9015");
        assert!(
            refused.json()["detail"]
                .as_str()
                .is_some_and(|detail| detail.contains(why)),
            "{}",
            refused.text()
        );
    }
}

#[tokio::test]
async fn a_new_key_takes_the_place_of_the_old_one_while_both_are_good() {
    let lone = Lone::new("", "").await;
    let (id, old) = lone
        .make(json!({ "client": "acme", "scopes": ["read"] }))
        .await;
    let rotated = lone
        .order(
            &format!("POST /v1/apikeys/{id}/rotate"),
            "",
            json!({ "overlap": "1h" }),
        )
        .await
        .json();

    let new = rotated["key"].as_str().expect("it is shown once");
    assert_eq!(
        (&rotated["replaces"]["id"], &rotated["scopes"]),
        (&json!(id), &json!(["read"]))
    );

    for key in [&*old, new] {
        assert_eq!(
            show(lone.0.main(), "GET /", &format!("x-api-key: {key}\r\n"))
                .await
                .status,
            200
        );
    }

    lone.order(
        &format!(
            "POST /v1/apikeys/{}/rotate",
            rotated["id"].as_str().expect("an id")
        ),
        "",
        json!({ "overlap": "0s" }),
    )
    .await;

    let expired = show(lone.0.main(), "GET /", &format!("x-api-key: {new}\r\n")).await;
    assert_eq!(
        (expired.code(), expired.json()["detail"].clone()),
        ("E4012".into(), json!("the API key has expired"))
    );
}

#[tokio::test]
async fn a_key_that_is_rotated_twice_by_one_order_is_rotated_once() {
    let lone = Lone::new("", "").await;
    let (id, _) = lone.make(json!({ "client": "acme" })).await;
    let rotate = async |body: Value| {
        lone.order(
            &format!("POST /v1/apikeys/{id}/rotate"),
            "idempotency-key: once\r\n",
            body,
        )
        .await
    };

    let first = rotate(json!({ "overlap": "1h" })).await;
    let again = rotate(json!({ "overlap": "1h" })).await;
    assert_eq!((first.status, again.status), (201, 200), "{}", again.text());

    let first = first.json();
    let again = again.json();
    assert_eq!(
        (&first["id"], &first["replaces"], first["key"].is_string()),
        (&again["id"], &again["replaces"], true)
    );
    assert_eq!(again["key"], Value::Null, "it was shown once");

    rotate(json!({ "overlap": "2h" }))
        .await
        .refuses(422, "E9043");
}

#[tokio::test(start_paused = true)]
async fn guesses_of_keys_are_answered_late_and_a_key_still_passes() {
    let lone = Lone::new("", "").await;
    let (_, key) = lone.make(json!({ "client": "acme" })).await;
    let mut caller = Caller::connect(lone.0.main()).await;
    let with = |key: &str| format!("GET / HTTP/1.1\r\nhost: a\r\nx-api-key: {key}\r\n\r\n");
    for _ in 0..10 {
        caller.ask(with("guess")).await.refuses(401, "E4011");
    }

    takes_ms(1000, caller.ask(with("guess")))
        .await
        .refuses(401, "E4011");
    assert_eq!(takes_ms(0, caller.ask(with(&key))).await.status, 200);
}

#[tokio::test]
async fn a_scraper_has_a_token_in_the_file_and_may_scrape() {
    let origin = Origin::ok().await;
    let scraper = "[admin.tokens.grafana]\ntoken = { env = \"SCRAPER\" }\nroles = \"metrics\"\n";
    let gateway = Gateway::start(&format!(
        "{KEYS}{scraper}{}",
        in_front_of(&origin.url(), "")
    ))
    .await;

    let ask_as = async |token: &str, page: &str| {
        let address = gateway.admin();
        ask(
            address,
            format!(
                "GET {page} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n"
            ),
        )
        .await
    };

    assert_eq!(ask_as(SCRAPER, "/metrics").await.status, 200);
    let refused = ask_as(SCRAPER, "/v1/config").await;
    refused.refuses(403, "E9046");
    assert!(
        refused.text().contains("`grafana` does not have"),
        "{}",
        refused.text()
    );

    ask_as("somebody else's", "/metrics")
        .await
        .refuses(401, "E9005");
}

#[tokio::test]
async fn a_token_of_an_operator_is_good_from_his_networks_alone() {
    let lone = Lone::new("", "").await;
    let made = async |networks: Value| {
        let order = json!({ "name": "ana", "roles": ["viewer"], "networks": networks });
        let made = lone.order("POST /v1/tokens", "", order).await;
        assert_eq!(made.status, 201, "{}", made.text());

        made.json()["key"]
            .as_str()
            .expect("it is shown once")
            .to_string()
    };

    for (networks, status) in [
        (json!(["127.0.0.0/8"]), 200),
        (json!(["192.0.2.0/24"]), 401),
    ] {
        let token = made(networks).await;
        let address = lone.0.admin();
        let asked = format!(
            "GET /v1/config HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n"
        );
        assert_eq!(ask(address, asked).await.status, status);
    }

    for name in ["admin", "peer"] {
        lone.order(
            "POST /v1/tokens",
            "",
            json!({ "name": name, "roles": ["viewer"] }),
        )
        .await
        .refuses(422, "E9015");
    }
}

#[tokio::test]
async fn of_orders_for_the_same_state_that_come_at_once_one_is_carried_out() {
    let lone = Lone::new("", "").await;
    let (id, _) = lone.make(json!({ "client": "acme" })).await;
    let line = format!("PATCH /v1/apikeys/{id}");

    let tag = lone
        .order(&format!("GET /v1/apikeys/{id}"), "", Value::Null)
        .await
        .fields
        .get("etag")
        .expect("a tag")
        .to_string();
    let guarded = format!("if-match: {tag}\r\n");
    let change = async |number: u32| {
        lone.order(&line, &guarded, json!({ "name": format!("{number}") }))
            .await
            .status
    };

    let answers = tokio::join!(change(1), change(2), change(3), change(4));
    let answers = [answers.0, answers.1, answers.2, answers.3];
    assert_eq!(
        answers.iter().filter(|status| **status == 200).count(),
        1,
        "{answers:?}"
    );
}

#[tokio::test]
async fn asking_twice_for_a_new_key_gives_one_that_lasts() {
    let lone = Lone::new("", "").await;
    let (id, _) = lone.make(json!({ "client": "acme" })).await;
    for _ in 0..2 {
        let rotated = lone
            .order(
                &format!("POST /v1/apikeys/{id}/rotate"),
                "",
                json!({ "overlap": "1h" }),
            )
            .await
            .json();
        assert_eq!(
            (
                &rotated["expires"],
                rotated["replaces"]["expires"].is_string()
            ),
            (&Value::Null, true),
            "{rotated}"
        );
    }
}

#[tokio::test]
async fn a_key_is_shown_to_no_endpoint_and_a_way_in_that_is_tried_out_opens_no_other() {
    let origin = Origin::ok().await;
    let rest = "[auth.tried]\ntype = \"api_key\"\nheader = \"authorization\"\nmode = \"shadow\"\n";
    let open = "[[route]]\nmatch = \"/open\"\nservice = \"up\"\nauth = \"none\"\n";
    let route = in_front_of(&origin.url(), "auth = ['partner', 'tried']");
    let text = format!("{KEYS}{rest}{route}{open}");
    let lone = Lone(Gateway::start(&text).await, origin);
    get(lone.0.main(), "/").await.refuses(401, "E4010");

    let (_, key) = lone.make(json!({ "client": "acme" })).await;
    for (shown, passed) in [
        (&*key, None),
        ("the endpoint's own", Some("the endpoint's own")),
    ] {
        assert_eq!(
            show(
                lone.0.main(),
                "GET /open",
                &format!("x-api-key: {shown}\r\n")
            )
            .await
            .status,
            200
        );
        assert_eq!(
            lone.1
                .requests()
                .last()
                .expect("it was asked")
                .fields
                .get("x-api-key"),
            passed
        );
    }
}

#[tokio::test]
async fn limits_count_by_client_and_apply_by_plan() {
    let limits = "[limit.free]\nrate = \"1/h\"\nkey = \"client\"\nplan = \"free\"\n[limit.gold]\n\
                  rate = \"3/h\"\nburst = 3\nkey = \"client\"\nplan = \"gold\"\n";
    let lone = Lone::new(
        "limit = [\"free\", \"gold\", \"2/h burst 2 per client_ip\"]\nauth = [\"partner\"]",
        limits,
    )
    .await;

    for _ in 0..2 {
        get(lone.0.main(), "/").await.refuses(401, "E4010");
    }

    get(lone.0.main(), "/").await.refuses(429, "E4290");

    let origin = Origin::ok().await;
    let keys = KEYS.replace("[admin]", "plan = 'free'\n[admin]");
    let route = in_front_of(&origin.url(), "limit = ['free', 'gold']");
    let lone = Lone(Gateway::start(&(keys + limits + &route)).await, origin);
    let (_, free) = lone
        .make(json!({ "client": "small", "plan": "free" }))
        .await;
    let (_, gold) = lone
        .make(json!({ "client": "large", "plan": "gold" }))
        .await;

    let (_, second) = lone
        .make(json!({ "client": "large", "plan": "gold" }))
        .await;
    let call =
        async |key: &str| show(lone.0.main(), "GET /", &format!("x-api-key: {key}\r\n")).await;
    let first = call(&free).await;
    assert_eq!(
        (first.status, first.fields.get("ratelimit-policy")),
        (200, Some("\"free\";q=1;w=3600")),
        "a caller sees its own limits only"
    );

    call(&free).await.refuses(429, "E4290");
    for key in [&gold, &second, &gold] {
        assert_eq!(call(key).await.status, 200);
    }
    call(&second).await.refuses(429, "E4290");
}

#[tokio::test]
async fn a_shadow_limit_admits_all_requests_and_counts() {
    let origin = Origin::ok().await;
    let keys = KEYS.replace("[admin]", "mode = \"shadow\"\n[admin]");
    let text = format!("{keys}{}", in_front_of(&origin.url(), ""));
    let gateway = Gateway::start(&text).await;
    assert_eq!(
        show(gateway.main(), "GET /", "x-api-key: old\r\n")
            .await
            .status,
        200
    );
    assert_eq!(
        origin.request().fields.get("x-api-key"),
        Some("old"),
        "the header is passed on"
    );

    let metrics = ask(
        gateway.admin(),
        format!(
            "GET /metrics HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\r\n",
            gateway.admin_token()
        ),
    );
    let metrics = metrics.await.text();
    assert!(
        metrics.contains("shoal_auth_decisions_total{provider=\"partner\",result=\"unknown\"} 1"),
        "{metrics}"
    );
}

async fn three() -> (Cluster, [shoal_tests::cluster::Seat; 3], [Node; 3], Origin) {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let rest = format!("{CALLED}{}", in_front_of(&origin.url(), ""));
    let (seats, nodes) = together(cluster.three().map(|seat| seat.with(&rest))).await;
    (cluster, seats, nodes, origin)
}

#[tokio::test(start_paused = true)]
async fn what_one_node_is_told_all_nodes_know() {
    let (_cluster, _seats, nodes, _origin) = three().await;
    let made = nodes[0]
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await
        .json();
    assert_eq!(
        (&made["held_by"]["nodes"], &made["held_by"]["of"]),
        (&json!(3), &json!(3)),
        "{made}"
    );

    let id = made["id"].as_str().expect("an id");
    let key = made["key"].as_str().expect("a key");
    for node in &nodes {
        assert_eq!(
            show(node.main(), "GET /", &format!("x-api-key: {key}\r\n"))
                .await
                .status,
            200,
            "{}",
            node.name
        );
    }

    let revoked = nodes[2].call(&format!("DELETE /v1/apikeys/{id}"), "").await;
    assert_eq!(
        (revoked.status, revoked.json()["state"].clone()),
        (200, json!("revoked"))
    );

    for node in &nodes {
        until_answers(node, key, 401).await;
    }
}

#[tokio::test(start_paused = true)]
async fn where_a_key_may_not_be_stale_an_isolated_node_does_not_take_it() {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let rest = format!(
        "{CALLED}stale_ok = \"1s\"\n{}",
        in_front_of(&origin.url(), "")
    );

    let seats = [("a", "eu"), ("b", "us"), ("c", "us")]
        .map(|(name, region)| cluster.enrolled(name, region).with(&rest));
    let (_seats, [a, b, c]) = together(seats).await;
    let made = a
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await
        .json();
    let key = made["key"].as_str().expect("a key");
    until_answers(&a, key, 200).await;
    b.kill().await;

    // The other region still has a node that would tell of a revocation.
    a.until_sees(&[("a", "alive"), ("b", "gone"), ("c", "alive")])
        .await;
    until_answers(&a, key, 200).await;
    c.kill().await;
    until_answers(&a, key, 503).await;
    show(a.main(), "GET /", &format!("x-api-key: {key}\r\n"))
        .await
        .refuses(503, "E5035");
    show(a.main(), "GET /", &format!("x-api-key: x{key}\r\n"))
        .await
        .refuses(401, "E4011");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_away_learns_of_revocations_and_undoes_none() {
    let (_cluster, seats, [a, b, c], _origin) = three().await;
    let made = a
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await
        .json();
    let id = made["id"].as_str().expect("an id");
    let key = made["key"].as_str().expect("a key");
    b.kill().await;

    let gone = a
        .call(
            &format!("DELETE /v1/apikeys/{id}?wait=cluster&timeout=10s"),
            "",
        )
        .await;
    assert_eq!(
        (gone.status, gone.json()["held_by"]["missing"].clone()),
        (202, json!(["b"]))
    );

    let b = seats[1].start().await;
    b.until_ready().await;
    for node in [&a, &b, &c] {
        show(node.main(), "GET /", &format!("x-api-key: {key}\r\n"))
            .await
            .refuses(401, "E4012");
    }

    let again = a
        .call(&format!("DELETE /v1/apikeys/{id}?wait=cluster"), "")
        .await;
    assert_eq!(
        (again.status, again.json()["held_by"]["nodes"].clone()),
        (200, json!(3)),
        "an order may be repeated until all have heard of it"
    );

    let fresh = c
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await
        .json();
    until_answers(&b, fresh["key"].as_str().expect("a key"), 200).await;

    // All lose power at once: what was told remains so.
    for node in [a, b, c] {
        node.kill().await;
    }

    let alone = seats[1].start().await;
    until_answers(&alone, fresh["key"].as_str().expect("a key"), 200).await;
    until_answers(&alone, key, 401).await;
}

#[tokio::test]
async fn the_client_can_be_sent_in_a_chosen_header() {
    let lone = Lone::new("request = { set = { x-user = \"{client}\" } }", "").await;
    let (_, key) = lone.make(json!({ "client": "acme" })).await;
    assert_eq!(
        show(
            lone.0.main(),
            "GET /",
            &format!("x-api-key: {key}\r\nx-user: root\r\n")
        )
        .await
        .status,
        200
    );
    assert_eq!(lone.1.request().fields.get("x-user"), Some("acme"));
}

#[tokio::test]
async fn a_key_may_come_in_a_header_that_callers_have_no_other_use_for() {
    let lone = Lone::new(
        "auth = ['partner', 'other']",
        "[auth.other]\ntype = \"api_key\"\nheader = \"x-jwt-key\"\n",
    )
    .await;
    let (_, key) = lone.make(json!({ "client": "acme" })).await;
    assert_eq!(
        show(
            lone.0.main(),
            "GET /",
            &format!("x-jwt-key: {key}\r\nx-jwt-sub: root\r\n")
        )
        .await
        .status,
        200
    );

    let seen = lone.1.request();
    assert!(!seen.fields.has("x-jwt-key") && !seen.fields.has("x-jwt-sub"));
}

#[tokio::test]
async fn a_browser_may_ask_without_a_key_and_pages_read_what_they_are_allowed() {
    let lone = Lone::new(
        "cors = { origins = \"https://*.shop.example\", expose = [\"x-request-id\"] }\n\
         limit = \"1/h per client_ip\"",
        "",
    )
    .await;
    let (_, key) = lone.make(json!({ "client": "acme" })).await;

    let asks = |origin: &str| {
        format!(
            "origin: {origin}\r\naccess-control-request-method: PUT\r\n\
             access-control-request-headers: x-api-key\r\n"
        )
    };

    for _ in 0..3 {
        let told = show(
            lone.0.main(),
            "OPTIONS /",
            &asks("https://app.shop.example"),
        )
        .await;

        let field = |name: &str| told.fields.get(name);
        assert_eq!(
            (told.status, field("access-control-allow-origin")),
            (204, Some("https://app.shop.example"))
        );
        assert_eq!(
            (
                field("access-control-allow-methods"),
                field("access-control-allow-headers")
            ),
            (Some("PUT"), Some("x-api-key"))
        );
    }

    let stranger = show(
        lone.0.main(),
        "OPTIONS /",
        &asks("https://shop.example.evil"),
    )
    .await;
    assert_eq!(
        (
            stranger.status,
            stranger.fields.get("access-control-allow-origin")
        ),
        (204, None)
    );
    assert_eq!(lone.1.count(), 0);

    let page = "origin: https://app.shop.example\r\n";
    let answer = show(
        lone.0.main(),
        "GET /",
        &format!("{page}x-api-key: {key}\r\n"),
    )
    .await;

    let field = |name: &str| answer.fields.get(name);
    assert_eq!(
        (answer.status, field("access-control-allow-origin")),
        (200, Some("https://app.shop.example"))
    );
    assert_eq!(
        (field("access-control-expose-headers"), field("vary")),
        (Some("x-request-id"), Some("origin"))
    );

    let refused = show(lone.0.main(), "GET /", page).await;
    assert_eq!(
        refused.fields.get("access-control-allow-origin"),
        Some("https://app.shop.example"),
        "a page has to read why it is refused"
    );

    refused.refuses(429, "E4290");
}

#[tokio::test(start_paused = true)]
async fn others_get_tokens_for_what_they_do_and_all_that_was_done_is_on_a_list() {
    let (_cluster, _seats, nodes, _origin) = three().await;
    let token = async |roles: Value| {
        let made = nodes[0]
            .post(
                "/v1/tokens?wait=cluster",
                json!({ "name": "ann", "roles": roles }),
            )
            .await
            .json();
        made["key"].as_str().expect("it is shown once").to_string()
    };

    let reads = token(json!(["viewer"])).await;
    let keys = token(json!(["client-admin"])).await;
    let asks = async |node: &Node, token: &str, line: &str, body: &str| {
        let address = node.running().admin_address().expect("there is one");
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-length: {}\r\n",
            body.len()
        );
        ask(
            address,
            format!("{head}content-type: application/json\r\n\r\n{body}"),
        )
        .await
    };

    assert_eq!(
        asks(&nodes[1], &reads, "GET /v1/config", "").await.status,
        200
    );

    for (line, who) in [
        ("POST /v1/leave", &reads),
        ("GET /v1/audit", &reads),
        ("GET /v1/members/b/audit", &reads),
        ("GET /v1/config", &keys),
    ] {
        asks(&nodes[1], who, line, "{}").await.refuses(403, "E9046");
    }

    asks(
        &nodes[1],
        &keys,
        "POST /v1/apikeys",
        "{\"client\":\"a\",\"env\":\"admin\"}",
    )
    .await
    .refuses(422, "E9015");

    assert_eq!(
        asks(
            &nodes[1],
            &keys,
            "POST /v1/apikeys",
            "{\"client\":\"acme\"}"
        )
        .await
        .status,
        201
    );

    until_answers(&nodes[1], &reads, 401).await;
    let page = nodes[2]
        .until_page("/v1/audit", |page| {
            page["items"]
                .as_array()
                .is_some_and(|items| items.len() == 3)
        })
        .await;

    let latest = &page["items"][0];
    assert_eq!(
        (&latest["who"], &latest["node"], &latest["what"]),
        (&json!("ann"), &json!("b"), &json!("POST /v1/apikeys")),
        "{page:#}"
    );
    assert!(
        latest["made"]
            .as_str()
            .is_some_and(|made| made.starts_with("/v1/apikeys/"))
            && page["not_whole"] == json!([]),
        "{page:#}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_caller_sees_by_its_own_key_what_is_left_of_its_limits() {
    let limits = "[limit.gold]\nrate = \"100/min\"\nkey = \"client\"\nplan = \"gold\"\n\
                  [limit.silver]\nrate = \"10/min\"\nkey = \"client\"\nplan = \"silver\"\n\
                  [limit.month]\nquota = \"500/month\"\nkey = \"client\"\n[listen.main]\n\
                  bind = \"127.0.0.1:0\"\nserve = [\"ratelimit\"]\n";
    let lone = Lone::new("limit = [\"gold\", \"silver\", \"month\"]", limits).await;
    let (_, key) = lone.make(json!({ "client": "acme", "plan": "gold" })).await;
    let (_, other) = lone
        .make(json!({ "client": "globex", "plan": "silver" }))
        .await;

    let shown = async |key: &str| {
        show(
            lone.0.main(),
            "GET /ratelimit/status",
            &format!("x-api-key: {key}\r\n"),
        )
        .await
    };

    for _ in 0..3 {
        assert_eq!(
            show(lone.0.main(), "GET /", &format!("x-api-key: {key}\r\n"))
                .await
                .status,
            200
        );
    }

    let answer = shown(&key).await;
    assert_eq!(
        (answer.status, answer.fields.get("cache-control")),
        (200, Some("private, max-age=1"))
    );

    let status = answer.json();
    let limits: Vec<_> = status["limits"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|limit| {
            (
                limit["name"].clone(),
                limit["limit"].clone(),
                limit["used"].clone(),
                limit["left"].clone(),
            )
        })
        .collect();

    assert_eq!(
        json!(limits),
        json!([["gold", 100, 3, 97], ["month", 500, 3, 497]]),
        "{status}"
    );
    assert!(
        status["limits"][1]["reset_s"]
            .as_u64()
            .is_some_and(|reset| reset > 0),
        "{status}"
    );
    assert_eq!(
        shown(&other).await.json()["limits"][0]["name"],
        "silver",
        "each sees its own"
    );

    get(lone.0.main(), "/ratelimit/status")
        .await
        .refuses(401, "E4010");
    shown("shl_live_nobody").await.refuses(401, "E4011");
}
