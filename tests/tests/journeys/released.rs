//! What a released version has stored opens whole: as a state directory, and as a backup.

mod format_3;
mod format_4;
mod format_5;

use base64::{Engine, engine::general_purpose::STANDARD};
use shoal_tests::{Answer, Gateway, ask, released::ReleasedData, request};
use std::net::SocketAddr;

/// Shortly after each was written, in seconds since 1970.
const FORMAT_1_DAY: u64 = 1_798_070_400;
const FORMAT_2_DAY: u64 = 1_798_263_916;

async fn call(address: SocketAddr, line: &str, field: &str) -> Answer {
    ask(address, request(line, &[field], "").replace("shop.test", &address.to_string())).await
}

fn basic(name: &str, password: &str) -> String {
    format!("authorization: Basic {}", STANDARD.encode(format!("{name}:{password}")))
}

async fn check_keys(data: &ReleasedData, node: &Gateway, cases: &[(&str, &str, u16)]) {
    for (name, line, status) in cases {
        assert_eq!(call(node.main(), line, &format!("x-api-key: {}", data.credential(name))).await.status, *status, "{name}: {line}");
    }
}

async fn check_tokens(data: &ReleasedData, address: SocketAddr, cases: &[(&str, &str, u16)]) {
    for (name, line, status) in cases {
        let field = format!("authorization: Bearer {}", data.credential(name));
        assert_eq!(call(address, line, &field).await.status, *status, "{name}: {line}");
    }
}

/// How many requests a quota still admits.
async fn left(node: &Gateway, path: &str, field: &str) -> usize {
    let mut admitted = 0;
    while admitted <= 20 && call(node.main(), &format!("GET {path}"), field).await.status == 200 {
        admitted += 1;
    }
    admitted
}

/// The records that formats 1 and 2 have, and that never end.
async fn check_format_1(data: &ReleasedData, node: &Gateway) {
    check_keys(data, node, &[("SUCCESSOR", "GET /orders/1", 200), ("GLOBEX", "GET /reports/1", 200), ("GLOBEX", "DELETE /reports/1", 403)])
        .await;
    check_keys(data, node, &["ROTATED", "REVOKED", "EXPIRED", "DORMANT", "SLEEPING"].map(|name| (name, "GET /orders/1", 401))).await;
    let operators = [("GRAFANA", "GET /metrics", 200), ("GRAFANA", "GET /v1/members", 403), ("GONE", "GET /v1/members", 401)];
    check_tokens(data, node.admin(), &operators).await;
}

async fn check_format_2(data: &ReleasedData, node: &Gateway) {
    check_format_1(data, node).await;
    check_keys(data, node, &[("ELSEWHERE", "GET /orders/1", 403), ("HASHED", "GET /reports/1", 200), ("HASHED", "GET /orders/1", 403)])
        .await;
    check_keys(data, node, &["PRUNED", "IMPORTED_REVOKED", "SECRET"].map(|name| (name, "GET /orders/1", 401))).await;
    let imported = call(node.main(), "GET /orders/1", &format!("x-api-key: {}", data.credential("IMPORTED"))).await.fields;
    assert_eq!((imported.get("x-caller"), imported.get("x-ref")), (Some("hooli"), Some("H-1")));
    for (user, password, status) in [("ana", "ANA", 200), ("ana", "ANA_OLD", 401), ("ben", "BEN", 401), ("cem", "CEM", 401)] {
        assert_eq!(call(node.admin(), "GET /v1/members", &basic(user, &data.credential(password))).await.status, status, "{password}");
    }
    for (client, secret, status) in [("acme", "SECRET", 200), ("acme", "SECRET_OLD", 401), ("initech", "SECRET_REVOKED", 401)] {
        let form = "grant_type=client_credentials";
        let kind = "content-type: application/x-www-form-urlencoded";
        let fields = [&basic(client, &data.credential(secret)), kind, &format!("content-length: {}", form.len())];
        assert_eq!(ask(node.main(), request("POST /auth", &fields, form)).await.status, status, "{secret}");
    }
}

async fn check_quotas_and_audit(data: &ReleasedData, node: &Gateway, entries: usize) {
    assert_eq!([left(node, "/metered", "x-partner: full").await, left(node, "/metered", "x-partner: some").await], [0, 13]);
    assert_eq!(left(node, "/calls", &format!("x-api-key: {}", data.credential("SUCCESSOR"))).await, 6);
    let audit = call(node.admin(), "GET /v1/audit?limit=100", &format!("authorization: Bearer {}", node.admin_token())).await.json();
    assert!(audit["items"].as_array().is_some_and(|all| all.len() >= entries), "{audit}");
}

#[tokio::test(start_paused = true)]
async fn a_state_directory_of_format_1_opens_whole() {
    let data = ReleasedData::of_format(1);
    let node = data.start_at(FORMAT_1_DAY).await;
    check_format_1(&data, &node).await;
    check_quotas_and_audit(&data, &node, 17).await;
}

#[tokio::test(start_paused = true)]
async fn a_state_directory_of_format_2_opens_whole() {
    let data = ReleasedData::of_format(2);
    let node = data.start_at(FORMAT_2_DAY).await;
    check_format_2(&data, &node).await;
    check_quotas_and_audit(&data, &node, 34).await;
    assert_eq!([left(&node, "/metered", "x-partner: others").await, left(&node, "/metered", "x-partner: reset").await], [0, 18]);
    let issued = [("TOKEN", "GET /orders/1", 200), ("TOKEN_ANA", "GET /books", 200), ("TOKEN_REVOKED", "GET /orders/1", 401)];
    check_tokens(&data, node.main(), &issued).await;
    check_tokens(&data, node.admin(), &[("LOGIN", "GET /v1/members", 200)]).await;
}

#[tokio::test]
async fn backups_of_formats_1_and_2_are_restored() {
    let first = ReleasedData::of_format(1);
    let second = ReleasedData::of_format(2);
    let (Some(one), Some(two)) = tokio::join!(first.start_restored(), second.start_restored()) else { return };
    check_format_1(&first, &one).await;
    check_format_2(&second, &two).await;
}
