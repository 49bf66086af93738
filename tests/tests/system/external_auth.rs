//! An external service that decides about requests, asked by Envoy's `ext_authz` over gRPC.

use shoal_tests::{
    Gateway, Origin,
    peers::{Peer, grpc_python, serve},
    setups::external_auth::{get_with, guarded},
    wait::eventually,
};

/// A node that asks a server made from Envoy's protocol files.
async fn guarded_by_envoy(provider: &str) -> (Peer, Gateway, Origin) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/ext_authz.py");
    let (server, port) = serve(&grpc_python().display().to_string(), &[script]).await;
    let provider =
        format!("protocol = \"grpc\"\nendpoint_headers = [\"x-auth-request-user\"]\n{provider}");
    let (gateway, origin) = guarded(&format!("http://127.0.0.1:{port}"), &provider, "").await;
    (server, gateway, origin)
}

#[tokio::test]
async fn a_server_of_envoys_protocol_accepts_and_changes_headers() {
    let (_server, gateway, origin) = guarded_by_envoy("").await;
    let fields = "x-auth-request-user: root\r\nx-groups: admins\r\nx-plan: gold\r\nx-tag: one\r\n\
                  authorization: Basic dG9t\r\ncookie: a=1\r\n";
    let answer = get_with(&gateway, fields).await;
    assert_eq!((answer.status, answer.text().as_str()), (200, "the page"));
    assert_eq!(answer.fields.all("set-cookie"), ["theme=dark", "session=2"]);
    assert_eq!(answer.fields.all("x-cache"), ["none"]);

    let received = origin.request();
    for (name, values) in [
        ("x-auth-request-user", vec!["ann"]),
        ("x-groups", vec!["staff", "buyers"]),
        ("x-plan", vec!["gold"]),
        ("x-tag", vec!["one", "two"]),
        ("authorization", vec![]),
        ("x-shoal-client", vec!["ann"]),
    ] {
        assert_eq!(received.fields.all(name), values, "{name}");
    }

    let seen: serde_json::Value = serde_json::from_str(
        received
            .fields
            .get("x-seen")
            .expect("what the server was told"),
    )
    .expect("JSON");
    assert_eq!(
        seen["source"]["address"]["socketAddress"]["address"],
        "127.0.0.1"
    );

    let http = &seen["request"]["http"];
    for (name, value) in [
        ("method", "GET"),
        ("path", "/orders/7?page=2"),
        ("host", "shop.test:8080"),
        ("scheme", "http"),
        ("protocol", "HTTP/1.1"),
    ] {
        assert_eq!(http[name], value, "{name}");
    }

    for (name, value) in [
        (":method", "GET"),
        (":path", "/orders/7?page=2"),
        (":authority", "shop.test:8080"),
    ] {
        assert_eq!(http["headers"][name], value, "{name}");
    }

    assert_eq!(http["id"].as_str(), received.fields.get("x-request-id"));
    assert_eq!(
        (
            &http["headers"]["cookie"],
            &http["headers"]["authorization"]
        ),
        (&"a=1".into(), &"Basic dG9t".into())
    );
}

#[tokio::test]
async fn a_server_of_envoys_protocol_refuses() {
    let (server, gateway, origin) = guarded_by_envoy("").await;
    let denied = get_with(&gateway, "x-case: denied\r\n").await;
    assert_eq!(
        (denied.status, denied.text().as_str()),
        (401, "who are you?")
    );

    assert_eq!(
        (
            denied.fields.get("www-authenticate"),
            denied.fields.all("set-cookie")
        ),
        (Some("Basic"), vec!["a=1", "b=2"])
    );
    assert_eq!(
        get_with(&gateway, "x-case: denied without a response\r\n")
            .await
            .status,
        403
    );

    get_with(&gateway, "x-case: broken\r\n")
        .await
        .refuses(503, "E5037");
    assert_eq!(origin.count(), 0);
    assert_eq!(get_with(&gateway, "x-case: silent\r\n").await.status, 200);

    server.end().await;
    get_with(&gateway, "").await.refuses(503, "E5037");
}

#[tokio::test]
async fn a_slow_server_of_envoys_protocol_holds_up_no_request_for_longer_than_it_may() {
    let (_server, gateway, _origin) = guarded_by_envoy("timeout = \"100ms\"").await;
    get_with(&gateway, "x-case: slow\r\n")
        .await
        .refuses(503, "E5037");
    eventually("a request that passes", async || {
        get_with(&gateway, "").await.status == 200
    })
    .await;
}
