//! The set-up of the tests in `names`.

use crate::{Gateway, Origin, ask, ports::unused_port_of_both_families, request};
use std::net::SocketAddr;

/// A node in front of one endpoint, with an admin listener.
pub async fn watched(before: &str, endpoint: &str, keys: &str) -> Gateway {
    let service = format!(
        "[service.up]\nendpoints = [\"{endpoint}\"]\n{keys}\n[[route]]\nmatch = \"/**\"\n\
         service = \"up\"\n"
    );
    Gateway::start(&format!(
        "{before}{service}[admin]\nbind = \"127.0.0.1:0\"\n"
    ))
    .await
}

/// An origin at this address. No other test's server can have its port in the other family.
pub async fn only_at(address: &str) -> Origin {
    Origin::at(SocketAddr::new(
        address.parse().expect("an address"),
        unused_port_of_both_families(),
    ))
    .await
}

/// Sends eight requests, and says how many endpoints there are then, and whether all of them are
/// well.
pub async fn reached(gateway: &Gateway) -> (usize, bool) {
    for _ in 0..8 {
        let answer = ask(
            gateway.main(),
            request("POST /", &["content-length: 2", "connection: close"], "hi"),
        )
        .await;
        assert_eq!((answer.status, answer.text().as_str()), (200, "ok"));
    }

    let head = format!(
        "GET /v1/upstreams HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\r\n",
        gateway.admin_token()
    );
    let service = ask(gateway.admin(), head).await.json()[0].take();
    let endpoints = service["endpoints"].as_array().expect("a list").clone();
    (
        endpoints.len(),
        endpoints
            .iter()
            .all(|endpoint| endpoint["verdict"] == "healthy" && endpoint["last_error"].is_null()),
    )
}
