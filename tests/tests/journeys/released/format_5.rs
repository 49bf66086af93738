//! Bans, changes of several documents, cookies, MCP sessions and the owners of hosts, as 6362f68b
//! has stored and handed them out.

use shoal_tests::setups::{
    released_format_4::call,
    released_format_5::{DAY, Stored},
};

#[tokio::test(start_paused = true)]
async fn a_host_stays_with_the_owner_that_format_5_has_stored() {
    let stored = Stored::new().await;
    let node = stored.data.start_ingress_pod_at(DAY).await;

    // An older Ingress of another namespace names the same host, and leads to another endpoint.
    assert_eq!(call(node.main(), "GET /", &[], "").await.text(), "25832");
}
