//! Routes, services and limits by GET, PUT and DELETE, and who may do that.

use super::{applied, put, three};
use serde_json::{Value, json};
use shoal_tests::{
    Answer, Origin, ask,
    cluster::{Cluster, Node},
    get,
    setups::documents::{forwarding, own_file, saying},
};

pub(super) async fn call(
    node: &Node,
    token: &str,
    line: &str,
    fields: &str,
    body: &Value,
) -> Answer {
    let address = node.running().admin_address().expect("it has one");
    let body = body.to_string();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        body.len()
    );

    ask(
        address,
        format!("{head}{fields}content-type: application/json\r\n\r\n{body}"),
    )
    .await
}

pub(super) async fn alone(cluster: &Cluster) -> Node {
    cluster
        .enrolled("a", "eu")
        .with(&own_file("trial = []"))
        .start()
        .await
}

#[tokio::test(start_paused = true)]
async fn a_part_is_created_read_changed_and_deleted() {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let node = alone(&cluster).await;
    let token = node.running().admin_token().reveal();
    let send =
        async |line: &str, fields: &str, body: Value| call(&node, token, line, fields, &body).await;

    let route = json!({
        "match": "/orders",
        "service": "shop",
        "limit": "slow",
        "response": { "set": { "x-a": "\"\n[admin]" } },
    });

    get(node.main(), "/orders").await.refuses(503, "E5301");
    let refused = send("PUT /v1/routes/orders", "", route).await;
    refused.refuses(422, "E9053");
    assert_eq!(refused.json()["problems"][0]["document"], "route/orders");

    let route = json!({ "match": "/orders", "service": "shop", "limit": "slow", "priority": null });
    assert_eq!(
        send(
            "PUT /v1/services/shop",
            "",
            json!({ "endpoints": [origin.url()] })
        )
        .await
        .status,
        201
    );
    assert_eq!(
        send(
            "PUT /v1/limits/slow",
            "",
            json!({ "rate": "100/s", "key": "client_ip" })
        )
        .await
        .status,
        201
    );
    assert_eq!(
        send("PUT /v1/routes/orders?dry_run=1", "", route.clone())
            .await
            .json()["diff"]["routes"]["added"],
        json!(["orders"])
    );
    assert_eq!(get(node.main(), "/orders").await.status, 404);
    assert_eq!(
        send("PUT /routes/orders", "if-none-match: *\r\n", route.clone())
            .await
            .status,
        201
    );

    send("PUT /routes/orders", "if-none-match: *\r\n", route)
        .await
        .refuses(412, "E9044");
    assert_eq!(get(node.main(), "/orders").await.status, 200);

    for path in ["/v1/routes/orders", "/v1/services/shop", "/v1/limits/slow"] {
        assert_eq!(
            send(
                &format!("PUT {path}"),
                "",
                node.get(path).await.json()["spec"].clone()
            )
            .await
            .json()["stored"],
            false,
            "{path}"
        );
    }

    let read = node.get("/v1/routes/orders").await;
    let mut spec = read.json()["spec"].clone();
    let same = format!("if-match: {}\r\n", read.fields.get("etag").expect("a tag"));
    spec["match"] = "/carts".into();
    assert_eq!(
        send("PUT /v1/routes/orders", &same, spec.clone())
            .await
            .status,
        200
    );

    send("PUT /v1/routes/orders", &same, spec)
        .await
        .refuses(412, "E9044");
    send("DELETE /v1/services/shop", "", json!({}))
        .await
        .refuses(409, "E9054");
    assert_eq!(
        send("DELETE /v1/routes/orders", "", json!({})).await.status,
        200
    );

    send("DELETE /v1/routes/orders", "", json!({}))
        .await
        .refuses(404, "E9009");
    assert_eq!(
        send(
            "PUT /v1/routes/orders",
            "",
            json!({ "match": "/back", "service": "shop" })
        )
        .await
        .status,
        201,
        "a name can return"
    );

    applied(
        &node,
        "team",
        &(saying("one", "1") + &saying("two", "2") + &saying("three", "3")),
    )
    .await;
    assert_eq!(
        node.get("/v1/routes/two").await.json()["spec"],
        json!({ "id": "two", "match": "/two", "respond": { "body": "2" } })
    );

    send("DELETE /v1/routes/two", "", json!({}))
        .await
        .refuses(409, "E9061");

    let document = node.get("/v1/documents/team").await;
    let same = format!(
        "if-match: {}\r\n",
        document.fields.get("etag").expect("a tag")
    );
    assert_eq!(
        send("PUT /v1/documents/team", &same, document.json())
            .await
            .json()["same"],
        true
    );
}

#[tokio::test(start_paused = true)]
async fn ten_routes_that_are_put_at_once_through_three_nodes_are_all_served() {
    let cluster = Cluster::new();
    let nodes = three(&cluster, "trial = [\"node 1s\"]").await;
    let put = async |number: usize| {
        let spec = json!({ "match": format!("/{number}"), "respond": { "body": "ok" } });
        nodes[number % 3]
            .call(
                &format!("PUT /v1/routes/r{number}?now={}", number >= 4),
                &spec.to_string(),
            )
            .await
    };

    for answer in futures_util::future::join_all((0..10).map(put)).await {
        assert_eq!(answer.status, 201, "{}", answer.text());
    }

    for (node, number) in nodes
        .iter()
        .flat_map(|node| (0..10).map(move |number| (node, number)))
    {
        assert_eq!(get(node.main(), &format!("/{number}")).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn opening_a_route_needs_consent_however_it_is_done() {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let node = alone(&cluster).await;
    applied(&node, "main", "[auth.keys]\ntype = \"api_key\"\n").await;
    applied(&node, "shop", &forwarding(&origin.url())).await;
    node.call("DELETE /v1/documents/main", "")
        .await
        .refuses(409, "E9055");

    put(
        &node,
        "shop",
        &(forwarding(&origin.url()) + "auth = \"none\"\n"),
    )
    .await
    .refuses(409, "E9055");

    let below = "[[route]]\nmatch = \"/shop/export\"\nservice = \"shop\"\nauth = \"none\"\n";
    put(&node, "export", below).await.refuses(409, "E9055");
    assert_eq!(get(node.main(), "/shop/export").await.status, 401);

    applied(&node, "export?allow_open", below).await;
    assert_eq!(get(node.main(), "/shop/export").await.status, 200);
    applied(&node, "other", &saying("other", "1")).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_config_admin_changes_documents_and_a_confined_one_only_its_own() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    applied(
        &node,
        "carts",
        "[[route]]\nmatch = \"/carts/**\"\nrespond = { body = \"carts\" }\n",
    )
    .await;

    let token = async |terms: Value| {
        node.post("/v1/tokens", terms).await.json()["key"]
            .as_str()
            .expect("a token")
            .to_string()
    };

    let operator = token(json!({ "name": "ops", "roles": ["operator"] })).await;
    let team =
        token(json!({ "name": "team", "roles": ["config-admin"], "documents": ["orders*"] })).await;
    let send = async |token: &str, line: &str, text: String| {
        call(
            &node,
            token,
            line,
            "",
            &json!({ "main": "a", "files": { "a": text } }),
        )
        .await
    };

    send(&operator, "PUT /v1/documents/orders", saying("orders", "1"))
        .await
        .refuses(403, "E9046");
    assert_eq!(
        send(
            &operator,
            "POST /v1/documents/orders/diff",
            saying("orders", "1")
        )
        .await
        .json()["stored"],
        false
    );
    assert_eq!(
        send(&team, "PUT /v1/documents/orders", saying("orders", "1"))
            .await
            .status,
        201
    );

    send(&team, "DELETE /v1/documents/carts", String::new())
        .await
        .refuses(403, "E9056");

    let below = "[[route]]\nmatch = \"/carts/pay\"\nrespond = { body = \"mine\" }\n";
    send(&team, "PUT /v1/documents/orders-2", below.into())
        .await
        .refuses(403, "E9056");
    send(&team, "POST /v1/documents/orders-2/diff", below.into())
        .await
        .refuses(403, "E9056");
    send(&team, "POST /v1/documents/carts/diff", below.into())
        .await
        .refuses(403, "E9056");

    assert_eq!(
        send(
            &team,
            "POST /v1/documents/orders/diff",
            saying("orders", "2")
        )
        .await
        .status,
        200
    );
}

#[tokio::test(start_paused = true)]
async fn a_draft_with_errors_or_of_too_many_bytes_changes_nothing() {
    let cluster = Cluster::new();
    let node = alone(&cluster).await;
    let first = applied(&node, "a", &saying("a", "1")).await;

    for wrong in [
        "[[route]\n",
        "",
        "[[route]]\nmatch = \"/\"\ndenny = []\n",
        "[auth.keys]\ntype = \"api_key\"\n",
    ] {
        put(&node, "a", wrong).await.refuses(422, "E9053");
    }

    put(&node, "a", &"#".repeat(config::DOCUMENT_MAX + 1))
        .await
        .refuses(413, "E9013");
    put(&node, "a%0A", &saying("a", "2"))
        .await
        .refuses(400, "E9011");
    put(&node, "a?dryrun", &saying("a", "2"))
        .await
        .refuses(400, "E9011");

    node.call(
        "PUT /v1/documents/a",
        r#"{"main": "../a", "files": {"../a": ""}}"#,
    )
    .await
    .refuses(422, "E9015");
    assert_eq!(
        node.get("/v1/documents/a").await.json()["revision"],
        first["revision"]
    );
}
