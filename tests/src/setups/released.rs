//! The set-up of the tests in `released`.

use crate::{Answer, Gateway, ask, released::ReleasedData, request};
use base64::{Engine, engine::general_purpose::STANDARD};
use std::net::SocketAddr;

pub async fn call(address: SocketAddr, line: &str, field: &str) -> Answer {
    ask(
        address,
        request(line, &[field], "").replace("shop.test", &address.to_string()),
    )
    .await
}

pub fn basic(name: &str, password: &str) -> String {
    format!(
        "authorization: Basic {}",
        STANDARD.encode(format!("{name}:{password}"))
    )
}

pub async fn check_keys(data: &ReleasedData, node: &Gateway, cases: &[(&str, &str, u16)]) {
    for (name, line, status) in cases {
        assert_eq!(
            call(
                node.main(),
                line,
                &format!("x-api-key: {}", data.credential(name))
            )
            .await
            .status,
            *status,
            "{name}: {line}"
        );
    }
}

pub async fn check_tokens(data: &ReleasedData, address: SocketAddr, cases: &[(&str, &str, u16)]) {
    for (name, line, status) in cases {
        let field = format!("authorization: Bearer {}", data.credential(name));
        assert_eq!(
            call(address, line, &field).await.status,
            *status,
            "{name}: {line}"
        );
    }
}

/// The records that formats 1 and 2 have, and that never end.
pub async fn check_format_1(data: &ReleasedData, node: &Gateway) {
    check_keys(
        data,
        node,
        &[
            ("SUCCESSOR", "GET /orders/1", 200),
            ("GLOBEX", "GET /reports/1", 200),
            ("GLOBEX", "DELETE /reports/1", 403),
        ],
    )
    .await;

    check_keys(
        data,
        node,
        &["ROTATED", "REVOKED", "EXPIRED", "DORMANT", "SLEEPING"]
            .map(|name| (name, "GET /orders/1", 401)),
    )
    .await;

    let operators = [
        ("GRAFANA", "GET /metrics", 200),
        ("GRAFANA", "GET /v1/members", 403),
        ("GONE", "GET /v1/members", 401),
    ];
    check_tokens(data, node.admin(), &operators).await;
}

pub async fn check_format_2(data: &ReleasedData, node: &Gateway) {
    check_format_1(data, node).await;
    check_keys(
        data,
        node,
        &[
            ("ELSEWHERE", "GET /orders/1", 403),
            ("HASHED", "GET /reports/1", 200),
            ("HASHED", "GET /orders/1", 403),
        ],
    )
    .await;

    check_keys(
        data,
        node,
        &["PRUNED", "IMPORTED_REVOKED", "SECRET"].map(|name| (name, "GET /orders/1", 401)),
    )
    .await;

    let imported = call(
        node.main(),
        "GET /orders/1",
        &format!("x-api-key: {}", data.credential("IMPORTED")),
    )
    .await
    .fields;
    assert_eq!(
        (imported.get("x-caller"), imported.get("x-ref")),
        (Some("hooli"), Some("H-1"))
    );

    for (user, password, status) in [
        ("ana", "ANA", 200),
        ("ana", "ANA_OLD", 401),
        ("ben", "BEN", 401),
        ("cem", "CEM", 401),
    ] {
        assert_eq!(
            call(
                node.admin(),
                "GET /v1/members",
                &basic(user, &data.credential(password))
            )
            .await
            .status,
            status,
            "{password}"
        );
    }

    for (client, secret, status) in [
        ("acme", "SECRET", 200),
        ("acme", "SECRET_OLD", 401),
        ("initech", "SECRET_REVOKED", 401),
    ] {
        let form = "grant_type=client_credentials";
        let kind = "content-type: application/x-www-form-urlencoded";
        let fields = [
            &basic(client, &data.credential(secret)),
            kind,
            &format!("content-length: {}", form.len()),
        ];
        assert_eq!(
            ask(node.main(), request("POST /auth", &fields, form))
                .await
                .status,
            status,
            "{secret}"
        );
    }
}
