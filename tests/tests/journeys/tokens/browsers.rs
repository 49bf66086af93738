//! Tokens in a query or a cookie, where pages have to put them for WebSockets and event streams.

use super::{provider, route, show};
use serde_json::json;
use shoal_tests::{
    Gateway, Origin, ask, request,
    tokens::{Issuer, SigningKey},
    wait::until_some,
};

const PLACES: &str = "query = \"access_token\"\ncookie = \"session\"";

#[tokio::test]
async fn a_token_in_a_query_or_a_cookie_is_neither_passed_on_nor_logged() {
    let key = SigningKey::new("a");
    let (issuer, origin, folder) = (
        Issuer::start(&[&key]).await,
        Origin::ok().await,
        tempfile::tempdir().expect("a folder"),
    );
    let log = folder.path().join("access.log");
    let rest = format!(
        "[[route]]\nmatch = \"/open\"\nservice = \"origin\"\nauth = \"none\"\n\
         [telemetry]\naccess_log = {{ to = {{ file = {log:?} }}, headers = [\"cookie\"] }}\n"
    );

    let gateway =
        Gateway::start(&[provider(&issuer, PLACES), route(&origin, ""), rest].concat()).await;
    let token = key.sign(&issuer.claims(json!({})));
    let cookies = format!("cookie: theme=dark; session=\"{token}\"; cart=7\r\n");

    assert_eq!(
        show(
            &gateway,
            &format!("/events?room=1&access_token={token}"),
            "authorization: Basic YTpi\r\n"
        )
        .await
        .status,
        200
    );
    assert_eq!(
        show(&gateway, "/events?room=1&access_token=", &cookies)
            .await
            .status,
        200
    );
    assert_eq!(show(&gateway, "/open", &cookies).await.status, 200);

    show(&gateway, "/events", "cookie: session=\r\n")
        .await
        .refuses(401, "E4010");
    show(
        &gateway,
        &format!("/events?access_token={token}&access_token=b"),
        "",
    )
    .await
    .refuses(401, "E4011");

    let heard = origin.requests();
    assert_eq!(
        (
            heard[0].target.as_str(),
            heard[0].fields.get("authorization")
        ),
        ("/events?room=1", Some("Basic YTpi"))
    );
    assert_eq!(
        [heard[1].fields.get("cookie"), heard[2].fields.get("cookie")],
        [Some("theme=dark; cart=7"); 2]
    );

    let logged = until_some("five lines", || {
        std::fs::read_to_string(&log)
            .ok()
            .filter(|text| text.lines().count() == 5)
    })
    .await;
    assert!(
        !logged.contains(&token)
            && heard
                .iter()
                .all(|request| !request.raw_head.contains(&token)),
        "{logged}"
    );
}

#[tokio::test]
async fn a_provider_that_forwards_gives_endpoints_the_token_in_its_header() {
    let key = SigningKey::new("a");
    let (issuer, origin) = (Issuer::start(&[&key]).await, Origin::ok().await);
    let gateway = Gateway::start(
        &[
            provider(&issuer, &format!("{PLACES}\nforward = true")),
            route(&origin, ""),
        ]
        .concat(),
    )
    .await;

    let token = key.sign(&issuer.claims(json!({})));
    assert_eq!(
        show(&gateway, &format!("/events?access_token={token}"), "")
            .await
            .status,
        200
    );
    assert_eq!(
        show(&gateway, "/events", &format!("cookie: session={token}\r\n"))
            .await
            .status,
        200
    );

    for heard in origin.requests() {
        assert_eq!(
            (heard.target.as_str(), heard.fields.get("cookie")),
            ("/events", None)
        );
        assert_eq!(
            heard.fields.all("authorization"),
            [format!("Bearer {token}")]
        );
    }
}

#[tokio::test]
async fn a_page_of_another_origin_cannot_act_with_the_cookie() {
    let key = SigningKey::new("a");
    let (issuer, origin) = (Issuer::start(&[&key]).await, Origin::ok().await);
    let text = |origins: &str| {
        [
            provider(&issuer, PLACES),
            route(&origin, &format!("cors = {{ origins = \"{origins}\" }}")),
        ]
        .concat()
    };

    let gateway = Gateway::start(&text("https://app.test")).await;
    let cookie = format!("cookie: session={}", key.sign(&issuer.claims(json!({}))));
    let upgrade = [
        "connection: upgrade",
        "upgrade: websocket",
        "sec-websocket-version: 13",
        "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==",
    ];

    let status = async |line: &str, page: Option<&str>, more: &[&str]| {
        let origin = page.map(|page| format!("origin: {page}"));
        let fields: Vec<&str> = [cookie.as_str()]
            .into_iter()
            .chain(origin.as_deref())
            .chain(more.iter().copied())
            .collect();
        ask(gateway.main(), request(line, &fields, "")).await.status
    };

    for (page, expected) in [
        (None, 200),
        (Some("https://shop.test"), 200),
        (Some("https://app.test"), 200),
        (Some("https://other.test"), 401),
        (Some("null"), 401),
    ] {
        assert_eq!(
            status("POST /orders", page, &["content-length: 0"]).await,
            expected,
            "{page:?}"
        );

        // The endpoint answers the handshake with 200.
        assert_eq!(
            status("GET /socket", page, &upgrade).await,
            expected,
            "{page:?}"
        );
        assert_eq!(status("GET /events", page, &[]).await, 200, "{page:?}");
    }

    gateway.reload(&text("*")).await.expect("it is good");
    assert_eq!(
        status("DELETE /orders", Some("https://other.test"), &[]).await,
        401
    );
}
