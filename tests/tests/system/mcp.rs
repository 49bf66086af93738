//! Routes with `mcp`, between the official clients and servers.

use serde_json::json;
use shoal_tests::{
    Gateway,
    cluster::{Cluster, together},
    manual::recipe,
    model_clients::{client, mcp_conformance, mcp_server},
};

#[tokio::test]
async fn sessions_of_both_official_clients_hold_at_two_replicas_behind_three_nodes_and_a_closed_tool_is_never_called()
 {
    let folder = tempfile::tempdir().expect("a folder");
    let deleted = folder.path().join("deleted");
    let ((_one, one), (_other, other)) = tokio::join!(mcp_server(&deleted), mcp_server(&deleted));
    let guide = recipe("mcp.md", "mcp       = true").replace("127.0.0.1:8080", "127.0.0.1:0");
    let guide = guide
        .replace("http://127.0.0.1:8001", &one)
        .replace("http://127.0.0.1:8002", &other);

    let cluster = Cluster::new();
    let (_seats, nodes) = together(
        cluster
            .three()
            .map(|seat| seat.with(&guide[guide.find("[listen").expect("a listener")..])),
    )
    .await;
    let made = nodes[0]
        .post("/v1/clients/acme/secret", json!({ "scopes": ["orders"] }))
        .await
        .json();

    for node in &nodes {
        node.until_page(
            &format!("/v1/apikeys/{}", made["id"].as_str().expect("an id")),
            |key| key["client"] == "acme",
        )
        .await;
    }

    // It sends each request to the next node.
    let endpoints = nodes
        .each_ref()
        .map(|node| format!("http://{}", node.main()));
    let balancer = format!(
        "[service.up]\nendpoints = {endpoints:?}\nbalance = 'round_robin'\n[[route]]\n\
         match = '/**'\nservice = 'up'"
    );
    let balancer = Gateway::start(&balancer).await;
    let issuer = format!("http://{}", balancer.main());

    for script in ["sessions.py", "sessions.js"] {
        let arguments = [
            &format!("{issuer}/mcp"),
            &issuer,
            "acme",
            made["key"].as_str().expect("a secret"),
            "40",
        ];
        let said = client(script, &arguments).await;
        assert_eq!(
            said, "40 held at 2 replicas, 40 listed, 40 refused\n",
            "{script}"
        );
    }

    assert!(!deleted.exists());
}

#[tokio::test]
async fn the_conformance_suite_passes_through_shoal_all_that_it_passes_directly() {
    let folder = tempfile::tempdir().expect("a folder");
    let deleted = folder.path().join("deleted");
    let ((_one, one), (_other, other)) = tokio::join!(mcp_server(&deleted), mcp_server(&deleted));
    let route = "[[route]]\nmatch = '/mcp'\nservice = 'up'\nmcp = true\n\
                 operations = { '*' = {}, delete_order.deny = ['127.0.0.0/8'] }";
    let gateway = Gateway::start(&format!(
        "[service.up]\nendpoints = ['{one}', '{other}']\nhost = 'endpoint'\n{route}"
    ))
    .await;

    let direct = mcp_conformance(&format!("{one}/mcp")).await;
    assert!(direct.len() >= 15, "{direct:?}");
    assert_eq!(
        mcp_conformance(&format!("http://{}/mcp", gateway.main())).await,
        direct
    );
}
