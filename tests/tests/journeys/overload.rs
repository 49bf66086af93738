//! An overloaded service: what its callers get, and what operators see. How well it is protected is
//! for the simulator to show.

use shoal_tests::{
    caller::{ask, request},
    cluster::Cluster,
    setups::overload::{crowd, narrow_endpoint, shop},
    wait::eventually,
};

#[tokio::test(start_paused = true)]
async fn an_overloaded_service_refuses_fetches_and_neither_hits_nor_what_may_be_served_stale() {
    let origin = narrow_endpoint().await;
    let route = |path, cache| {
        format!(
            "[[route]]\nmatch = \"{path}\"\nservice = \"shop\"\nimportance = \"background\"\n\
             cache = {{ {cache} }}\n"
        )
    };

    let routes = [
        route("/fresh", "ttl = \"1h\""),
        route("/stale", "ttl = \"1ms\", stale_if_error = \"1h\""),
        route("/expired", "ttl = \"1ms\""),
    ];

    let cluster = Cluster::new();
    let node = cluster
        .founder("a", "eu")
        .with(&(shop(&origin, "overload = { latency = \"100ms\" }") + &routes.concat()))
        .start()
        .await;
    let get = async |path: &str| ask(node.main(), request(&format!("GET {path}"), &[], "")).await;
    for path in ["/fresh", "/stale", "/expired"] {
        assert_eq!(get(path).await.status, 200);
    }

    let _crowd = crowd(node.main(), 40);
    let is_refused = async || {
        let fresh = get("/fresh").await;
        let stale = get("/stale").await;
        let expired = get("/expired").await;
        assert_eq!((fresh.status, stale.status), (200, 200));

        expired.status == 503
            && stale
                .fields
                .get("cache-status")
                .is_some_and(|status| status.ends_with("detail=stale"))
    };

    eventually("a refusal", is_refused).await;
}
