//! A service that decides by more than a status, written for Envoy's `ext_authz` over HTTP.

use shoal_tests::{
    Gateway, Origin, ask,
    gateway::TOKEN,
    get, in_front_of, request,
    setups::policy_services::{call, provider},
};

#[tokio::test]
async fn opa_gets_its_own_token_and_not_the_callers() {
    let (opa, origin) = (
        Origin::saying("200 OK", r#"{"result": true}"#).await,
        Origin::ok().await,
    );
    let provider = provider("opa", &format!("{}/v1/data/shop/allow", opa.url()))
        + "token = { env = \"TOKEN\" }\n";
    let gateway = Gateway::start(&(provider + &in_front_of(&origin.url(), ""))).await;

    assert_eq!(
        call(&gateway, "GET /", &["authorization: Bearer theirs"])
            .await
            .status,
        200
    );
    assert_eq!(
        opa.request().fields.all("authorization"),
        [format!("Bearer {TOKEN}")]
    );
}

#[tokio::test]
async fn a_service_for_envoy_is_asked_with_the_callers_method_host_and_path() {
    let service = Origin::start(|exchange| {
        Box::pin(async move {
            let status = match exchange.request.method.as_str() {
                "GET" => "200 OK",
                "PUT" => "202 Accepted",
                _ => "403 Forbidden",
            };
            exchange.answer(status, "x-reason: read only\r\n", "").await
        })
    })
    .await;

    let origin = Origin::ok().await;
    let gateway = Gateway::start(
        &(provider("envoy_http", &format!("{}/check/", service.url()))
            + &in_front_of(&origin.url(), "")),
    )
    .await;
    let post = ask(
        gateway.main(),
        request("POST /a/../users/7?force=1", &["content-length: 2"], "{}"),
    )
    .await;

    let asked = service.request();
    assert_eq!(
        (post.status, asked.method.as_str(), asked.target.as_str()),
        (403, "POST", "/check/users/7?force=1")
    );
    assert_eq!(
        (asked.fields.get("host"), asked.fields.get("content-length")),
        (Some("shop.test"), Some("0"))
    );
    assert_eq!(post.fields.get("x-reason"), Some("read only"));

    call(&gateway, "PUT /users/7", &["content-length: 0"])
        .await
        .refuses(503, "E5037");
    assert_eq!(origin.count(), 0, "only 200 accepts");
    assert_eq!(get(gateway.main(), "/users/7").await.text(), "ok");
}
