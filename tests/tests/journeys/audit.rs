//! The audit log says what an operator has changed, with the old and the new value.

use serde_json::{Value, json};
use shoal_tests::{Gateway, Origin, ask, in_front_of};

async fn order(gateway: &Gateway, line: &str, body: Value) -> Value {
    let (address, token, body) = (gateway.admin(), gateway.admin_token(), body.to_string());
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        body.len()
    );
    let answer = ask(
        address,
        format!("{head}content-type: application/json\r\n\r\n{body}"),
    )
    .await;
    assert!(answer.status < 300, "{line}: {}", answer.text());

    answer.json()
}

#[tokio::test]
async fn a_change_is_written_down_with_what_there_was_before() {
    let origin = Origin::ok().await;
    let other = Origin::ok().await;
    let text = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n[limit.few]\n\
                rate = \"1/h\"\nburst = 5\nkey = [\"client_ip\", \"cookie:session\"]\n"
        .to_string()
        + &in_front_of(&origin.url(), "limit = \"few\"").replace(
            "endpoints = [",
            &format!("endpoints = [\"{}\", ", other.url()),
        );
    let gateway = Gateway::start(&text).await;
    assert_eq!(shoal_tests::get(gateway.main(), "/").await.status, 200);

    let made = order(
        &gateway,
        "POST /v1/apikeys",
        json!({ "client": "acme", "scopes": ["read"] }),
    )
    .await;
    let key = format!("/v1/apikeys/{}", made["id"].as_str().expect("an id"));

    order(
        &gateway,
        "PATCH /v1/clients/acme",
        json!({ "plan": "silver" }),
    )
    .await;

    order(
        &gateway,
        "PATCH /v1/clients/acme",
        json!({ "plan": "gold", "disabled": true }),
    )
    .await;
    order(
        &gateway,
        &format!("PATCH {key}"),
        json!({ "scopes": ["read", "write"] }),
    )
    .await;

    let endpoint = format!("/v1/upstreams/up/endpoints/{}/drain", other.address);
    order(&gateway, &format!("POST {endpoint}"), json!({})).await;
    order(
        &gateway,
        "POST /v1/limits/few/reset",
        json!({ "key": ["127.0.0.1", ""] }),
    )
    .await;

    let page = order(&gateway, "GET /v1/audit", json!({})).await;
    let said: Vec<(&str, &Value)> = page["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|entry| (entry["what"].as_str().expect("a word"), &entry["changed"]))
        .collect();

    let from_to = |from: Value, to: Value| json!({ "from": from, "to": to });
    let expected = [
        (
            "POST /v1/limits/few/reset",
            json!({ "key": ["127.0.0.1", "[redacted]"], "remaining": from_to(json!(4), json!(5)) }),
        ),
        (
            &*format!("POST {endpoint}"),
            json!({ "draining": from_to(json!(false), json!(true)) }),
        ),
        (
            &*format!("PATCH {key}"),
            json!({ "scopes": from_to(json!(["read"]), json!(["read", "write"])) }),
        ),
        (
            "PATCH /v1/clients/acme",
            json!({
                "plan": from_to(json!("silver"), json!("gold")),
                "state": from_to(json!("active"), json!("disabled")),
            }),
        ),
        (
            "PATCH /v1/clients/acme",
            json!({ "plan": from_to(Value::Null, json!("silver")) }),
        ),
    ];

    for (entry, (what, changed)) in said.iter().zip(&expected) {
        assert_eq!(*entry, (*what, changed), "{page:#}");
    }
    assert!(!page.to_string().contains("shl_live_"), "{page:#}");
}
