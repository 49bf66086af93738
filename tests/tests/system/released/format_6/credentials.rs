//! What callers and operators were given under each of the three peppers, and the records that
//! govern an issuer's tokens.

use super::{
    assert_has,
    region::{ENDPOINT_PORTS, Region},
};
use serde_json::Value;
use shoal_tests::{
    Answer, Gateway, Recorded, ask, request,
    setups::released_format_4::{HOST, call, list, text},
    wait::eventually,
};

/// Checks an API key, an imported key, an operator's token and a client secret of each of four
/// clients.
pub(super) async fn check_each_kind(region: &Region, node: &Gateway) {
    let stored = &region.expected;

    // Those of `dropped` were removed with the first pepper, and those of `waiting` were stored
    // under the second.
    for (client, status) in [
        ("dropped", 401),
        ("moved", 200),
        ("waiting", 200),
        ("new", 200),
    ] {
        let statuses = [
            status_of_key(node, &stored["keys"][client]).await,
            status_of_key(node, &stored["keys"][format!("{client}-imported")]).await,
            status_of_operator(node, &stored["operators"][client]).await,
            ask_for_token(region, node, client).await.status,
        ];
        assert_eq!(statuses, [status; 4], "{client}");
    }
}

/// Checks the tokens of `/auth`, the sessions of browsers and the cookies of a balancer.
pub(super) async fn check_handed_out(region: &Region, node: &Gateway) {
    let stored = &region.expected;

    // The first signing key was ended together with the first pepper.
    for (pepper, status) in [("first", 401), ("second", 200), ("third", 200)] {
        assert_eq!(
            status_of_token(node, "GET /own", text(&stored["tokens"][pepper])).await,
            status,
            "the {pepper} token"
        );

        let cookie = format!("cookie: {}", text(&stored["sessions"][pepper]));
        assert_eq!(
            call(node.main(), "GET /app/", &[&cookie], "").await.status,
            status,
            "the {pepper} session"
        );
    }

    // The last session has a claim beyond 64 bits.
    let forwarded = last_request(region);
    assert_eq!(forwarded.fields.get("x-shoal-client"), Some("third"));
    assert_eq!(
        forwarded.fields.get("x-said"),
        Some("1180591620717411303425")
    );

    let issued = ask_for_token(region, node, "new").await.json();
    assert_eq!(
        status_of_token(node, "GET /own", text(&issued["access_token"])).await,
        200
    );

    for port in ENDPOINT_PORTS.map(|port| port.to_string()) {
        let cookie = format!("cookie: {}", text(&stored["carts"][&port]));

        // A single request could reach the right endpoint by chance.
        for _ in 0..6 {
            assert_eq!(
                call(node.main(), "GET /carts", &[&cookie], "").await.text(),
                port
            );
        }
    }
}

/// Checks that the stored clients govern the tokens of an issuer.
pub(super) async fn check_clients(region: &Region, node: &Gateway) {
    let acme = region.token_of("acme");
    eventually("the issuer's new key", async || {
        call(node.main(), "GET /partners", &[&acme], "")
            .await
            .status
            == 200
    })
    .await;

    assert_eq!(
        last_request(region).fields.get("x-said"),
        Some("gold blue"),
        "its plan and its attribute"
    );

    // Disabled, revoked, revoked and created again, and without a record.
    for (client, status) in [
        ("globex", 401),
        ("initech", 401),
        ("hooli", 200),
        ("stark", 200),
    ] {
        assert_eq!(
            call(
                node.main(),
                "GET /partners",
                &[&region.token_of(client)],
                ""
            )
            .await
            .status,
            status,
            "{client}"
        );
    }

    for (client, status) in [("acme", 200), ("initech", 401)] {
        assert_eq!(
            status_of_token(node, "GET /orders", client).await,
            status,
            "an opaque token of {client}"
        );
    }
}

/// Checks that the same person has the same account, with the same keys.
pub(super) async fn check_account(region: &Region, node: &Gateway) {
    let owner = region.token_of("ann");
    let account = &region.expected["account"];
    assert_has(
        &call(node.main(), "GET /account", &[&owner], "")
            .await
            .json(),
        account,
    );

    for (key, status) in [
        ("revoked", 401),
        ("rotated", 200),
        ("successor", 200),
        ("second", 200),
    ] {
        assert_eq!(
            status_of_key(node, &region.expected["account_keys"][key]).await,
            status,
            "{key}"
        );
    }

    // The stored keys count against the route's `keys`, until their owner revokes one.
    assert_eq!(
        call(node.main(), "POST /account/keys", &[&owner], "{}")
            .await
            .status,
        409
    );

    let laptop = list(&account["keys"])
        .iter()
        .find(|key| key["name"] == "laptop")
        .expect("a stored key");

    let revoked = call(
        node.main(),
        &format!("DELETE /account/keys/{}", text(&laptop["id"])),
        &[&owner],
        "",
    )
    .await;
    assert_eq!(revoked.status, 200, "{}", revoked.text());
    assert_eq!(
        call(node.main(), "POST /account/keys", &[&owner], "{}")
            .await
            .status,
        201
    );
}

pub(super) async fn status_of_key(node: &Gateway, key: &Value) -> u16 {
    call(
        node.main(),
        "GET /keyed",
        &[&format!("x-api-key: {}", text(key))],
        "",
    )
    .await
    .status
}

async fn status_of_token(node: &Gateway, line: &str, token: &str) -> u16 {
    call(
        node.main(),
        line,
        &[&format!("authorization: Bearer {token}")],
        "",
    )
    .await
    .status
}

async fn status_of_operator(node: &Gateway, token: &Value) -> u16 {
    let head = format!(
        "GET /v1/config HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {}\r\n\r\n",
        node.admin(),
        text(token)
    );
    ask(node.admin(), head).await.status
}

async fn ask_for_token(region: &Region, node: &Gateway, client: &str) -> Answer {
    let secret = text(&region.expected["secrets"][client]);
    let form = format!("grant_type=client_credentials&client_id={client}&client_secret={secret}");
    let length = format!("content-length: {}", form.len());

    let sent = request(
        "POST /auth",
        &["content-type: application/x-www-form-urlencoded", &length],
        &form,
    );
    ask(node.main(), sent.replace("shop.test", HOST)).await
}

/// The last request that the service `app` has got.
fn last_request(region: &Region) -> Recorded {
    region.endpoints[0].requests().pop().expect("a request")
}
