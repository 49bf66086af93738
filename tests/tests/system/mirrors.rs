//! Copies of requests for other services, and the comparison of their answers.

use serde_json::json;
use shoal_tests::{
    ask,
    cluster::{Cluster, all_see_all},
    peers::{Peer, beside_build, serve},
    request,
    setups::mirrors::{differences, is_checked, mirrored, report},
};

async fn stock(arguments: &[&str]) -> (Peer, String) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/frameworks/fastapi_stock.py");
    let (peer, port) = serve(
        &beside_build("frameworks/bin/python").display().to_string(),
        &[&["-B", script], arguments].concat(),
    )
    .await;
    (peer, format!("http://127.0.0.1:{port}"))
}

#[tokio::test]
async fn two_instances_of_a_real_server_differ_only_by_noise_and_a_changed_field_is_named_by_all_nodes_together()
 {
    let (present, same, changed) = (
        stock(&[]).await,
        stock(&[]).await,
        stock(&["changed"]).await,
    );

    // A report names only the fields that a document declares.
    let price = json!({ "properties": { "net": {}, "tax": {} } });
    let offers = json!({ "items": { "properties": { "price": price, "quote": {} } } });
    let schema = json!({ "properties": { "offers": offers, "served_at": {}, "second": {} } });
    let response =
        json!({ "description": "", "content": { "application/json": { "schema": schema } } });
    let api = json!({
        "openapi": "3.1.0",
        "paths": { "/stock/{item}": { "get": { "responses": { "200": response } } } },
    });
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("stock.json");
    std::fs::write(&file, api.to_string()).expect("it can be written");
    let route = format!("openapi = {file:?}\nmirror = {{ service = 'next', compare = true }}");

    for (next, expected) in [
        (&same.1, &[][..]),
        (&changed.1, &["offers[].price.tax: other value"]),
    ] {
        let cluster = Cluster::new();
        let text = mirrored(&present.1, next, &route);

        let a = cluster.founder("a", "eu").with(&text).start().await;
        let b = cluster
            .enrolled("b", "eu")
            .with(&text)
            .joins(&a)
            .start()
            .await;
        all_see_all(&[&a, &b]).await;

        for item in 0..20 {
            let node = [&a, &b][item % 2];
            let coding = ["accept-encoding: gzip", "accept-encoding: identity"][item / 10];
            assert_eq!(
                ask(
                    node.main(),
                    request(&format!("GET /stock/{item}"), &[coding], "")
                )
                .await
                .status,
                200
            );
        }

        let report = report(&b, "compared", 20, is_checked).await;
        assert_eq!(differences(&report, false), expected, "{report}");

        let noise: Vec<_> = differences(&report, true)
            .into_iter()
            .filter(|it| !it.starts_with("second"))
            .collect();
        assert_eq!(
            noise,
            ["offers[].quote: other value", "served_at: other value"]
        );
        assert_eq!(report["differences"][0]["requests"], 20);
    }
}
