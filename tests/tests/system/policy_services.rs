//! Open Policy Agent decides about requests.

use serde_json::json;
use shoal_tests::{
    Gateway, Origin, get, in_front_of,
    manual::recipe,
    opa::Opa,
    setups::policy_services::{call, provider},
    tokens::{Issuer, SigningKey},
};

#[tokio::test]
async fn the_manuals_policy_decides_about_callers_with_a_token() {
    let opa = Opa::start(&recipe("external-authorisation.md", "package shop")).await;
    let key = SigningKey::new("a");
    let (issuer, origin) = (Issuer::start(&[&key]).await, Origin::ok().await);
    let written = recipe("external-authorisation.md", "protocol = \"opa\"")
        .replace("127.0.0.1:8181", &opa.address.to_string())
        .replace("https://login.example.com", &issuer.url())
        // A busy machine may need longer than the default.
        .replace("protocol =", "timeout = \"10s\"\nprotocol =");

    let gateway = Gateway::start(&format!(
        "{written}[service.shop]\nendpoints = [\"{}\"]\n",
        origin.url()
    ))
    .await;

    for (line, role, status) in [
        ("GET /orders", "guest", 200),
        ("DELETE /orders/7", "guest", 403),
        ("DELETE /%6frders/7", "clerk", 200),
        ("DELETE /users/7", "clerk", 403),
    ] {
        let token = format!(
            "authorization: Bearer {}",
            key.sign(&issuer.claims(json!({ "roles": [role] })))
        );
        assert_eq!(
            call(&gateway, line, &[&token]).await.status,
            status,
            "{line} as {role}"
        );
    }

    call(&gateway, "GET /orders", &[])
        .await
        .refuses(401, "E4010");
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn only_a_result_of_opa_that_is_true_lets_a_caller_pass() {
    const POLICY: &str = r#"
        package shop
        no := false
        text := "true"
        names := {"yes", "allowed"}
        without_verdict := {"headers": {"x-user": "ann"}}
        conflict := true if input.parsed_path
        conflict := false if input.parsed_path
        told := {
            "allowed": input.parsed_query.user == ["ann lee"],
            "headers": {"x-user": "ann", "x-asked": input.attributes.request.http.headers[":path"], "x-route": input.route},
            "request_headers_to_remove": ["cookie"],
            "response_headers_to_add": {"x-checked": "yes"},
            "http_status": 402,
            "body": "pay first",
        }
    "#;

    let opa = Opa::start(POLICY).await;
    let origin = Origin::ok().await;
    let text = |rule: &str| {
        provider(
            "opa",
            &format!("http://{}/v1/data/shop/{rule}", opa.address),
        ) + &in_front_of(&origin.url(), "")
    };

    let gateway = Gateway::start(&text("no")).await;
    for (rule, status) in [
        ("no", 403),
        ("undefined", 403),
        ("without_verdict", 403),
        ("text", 503),
        ("names", 503),
        ("conflict", 503),
    ] {
        gateway.reload(&text(rule)).await.expect("it is good");
        assert_eq!(get(gateway.main(), "/").await.status, status, "{rule}");
    }

    assert_eq!(origin.count(), 0);

    gateway.reload(&text("told")).await.expect("it is good");
    let refused = get(gateway.main(), "/?user=bob").await;
    assert_eq!(
        (refused.status, refused.text().as_str()),
        (402, "pay first")
    );

    let passed = call(
        &gateway,
        "GET /a?user=ann+lee",
        &["x-user: root", "cookie: a=1"],
    )
    .await;
    assert_eq!(
        (passed.status, passed.fields.get("x-checked")),
        (200, Some("yes"))
    );

    let heard = origin.request().fields;
    assert_eq!(
        (
            heard.all("x-user"),
            heard.get("x-asked"),
            heard.get("cookie")
        ),
        (vec!["ann"], Some("/a?user=ann+lee"), None)
    );
    assert_eq!(heard.get("x-route"), Some("all"));
}
