//! A client that is generated from the OpenAPI document of the admin API.

use shoal_tests::{Origin, cluster::Cluster, in_front_of};

#[tokio::test]
async fn a_client_that_is_generated_from_the_document_works() {
    let (cluster, origin) = (Cluster::new(), Origin::ok().await);
    let text = format!(
        "[auth.keys]\ntype = 'api_key'\n{}",
        in_front_of(&origin.url(), "limit = '5/s per client'\ncache = true")
    );
    let node = cluster.founder("a", "eu").with(&text).start().await;
    shoal_tests::get(node.main(), "/").await;

    let python = shoal_tests::peers::beside_build("client_generator/bin/python")
        .display()
        .to_string();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/admin_client.py");

    let admin = node
        .running()
        .admin_address()
        .expect("an admin listener")
        .to_string();
    let arguments = [script, &admin, shoal_tests::gateway::TOKEN];
    let output = shoal_tests::peers::run(&python, &arguments).await;
    let printed = String::from_utf8_lossy(&output.stdout);

    let expected = [
        "left out: []",
        "a key of acme with ['read']",
        "revoked: revoked",
        "members: ['a']",
        "pages read: many",
    ];
    assert_eq!(
        printed.lines().collect::<Vec<_>>(),
        expected,
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
