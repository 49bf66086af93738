//! Books of queues, cookies, usage and the copy of the objects of Kubernetes, as 4e6c157f has
//! stored and handed them out.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;
use shoal_tests::setups::released_format_4::{DAY, Stored, admin, call, list, text};
use std::net::Ipv4Addr;

const GATEWAY_PORT: u16 = 26361;

#[tokio::test(start_paused = true)]
async fn the_copy_of_objects_in_format_4_is_served_while_kubernetes_is_away() {
    // The Gateway has its stored port, so it needs an address that nothing else uses.
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let ip = Ipv4Addr::new(127, 100 + high % 100, low, 254);
    let stored = Stored::new().await;
    let node = stored.data.start_pod_at(DAY, ip).await;

    let password = format!("authorization: Basic {}", STANDARD.encode("ann:throw-away"));
    assert_eq!(call(node.main(), "GET /", &[], "").await.status, 401);
    assert_eq!(
        call(node.main(), "GET /", &[&password], "").await.text(),
        "25792"
    );

    let stock = call((ip, GATEWAY_PORT).into(), "GET /stock", &[], "").await;
    assert_eq!(
        (&*stock.text(), stock.fields.get("x-from")),
        ("25793", Some("configmap"))
    );

    let routes = admin(&node, "/v1/routes").await;
    let mut ids: Vec<&str> = list(&routes["items"])
        .iter()
        .map(|route| text(&route["id"]))
        .collect();
    ids.sort_unstable();
    assert_eq!(json!(ids), stored.expected["route_ids"]);
}
