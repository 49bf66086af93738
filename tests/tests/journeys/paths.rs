//! Path normalisation: routes match the same path that the endpoint sees.

use shoal_tests::{Gateway, Origin, ask, get, in_front_of, request};

#[tokio::test]
async fn the_endpoint_sees_the_path_that_was_matched() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    for (sent, expected) in [
        ("/", "/"),
        ("/a/b?c=d", "/a/b?c=d"),
        ("/a?", "/a"),
        ("/%61%2D%7e", "/a-~"),
        ("/a//b///c/", "/a/b/c/"),
        ("/a/./b/../c", "/a/c"),
        ("/a/%2e%2E/b", "/b"),
        ("/%c3%a9", "/%C3%A9"),
        ("/a%20b", "/a%20b"),
        ("/q?a=%2f&b=../..&c=//", "/q?a=%2f&b=../..&c=//"),
        ("/100%25", "/100%25"),
        ("/100%", "/100%25"),
        ("/%4/%zz", "/%254/%25zz"),
        ("/caf%E9", "/caf%E9"),
        ("/%ff", "/%FF"),
    ] {
        let before = origin.count();
        let answer = get(gateway.main(), sent).await;
        assert_eq!(answer.status, 200, "{sent}: {}", answer.text());
        let seen = origin.requests()[before].target.clone();

        // A question mark with nothing behind it says nothing.
        assert_eq!(seen.strip_suffix('?').unwrap_or(&seen), expected, "{sent}");
    }
}

#[tokio::test]
async fn a_request_without_a_path_gets_the_first_page() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    assert_eq!(
        ask(
            gateway.main(),
            "GET http://a.test?c=d HTTP/1.1\r\nhost: a.test\r\n\r\n"
        )
        .await
        .status,
        200
    );
    assert_eq!(origin.request().target, "/?c=d");
}

#[tokio::test]
async fn what_need_not_be_escaped_leads_to_the_same_route_and_stays_as_it_came() {
    let origin = Origin::ok().await;
    let up = in_front_of(&origin.url(), "request = { strip_prefix = \"/odata\" }")
        .replace("/**", "/odata/**");
    let text = up
        + "[[route]]\nmatch = \"/odata/items:purge\"\nrespond = { status = 403, body = \"no\" }\n";
    let gateway = Gateway::start(&text).await;
    for sent in [
        "/odata/items:purge",
        "/odata/items%3Apurge",
        "/odata/items%3apurge",
    ] {
        assert_eq!(get(gateway.main(), sent).await.status, 403, "{sent}");
    }

    assert_eq!(
        get(gateway.main(), "/odata/items%3Apurged/%24all")
            .await
            .status,
        200
    );
    assert_eq!(origin.request().target, "/items%3Apurged/%24all");
}

#[tokio::test]
async fn an_ambiguous_path_reaches_no_endpoint() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    for sent in [
        "/a%2fb",
        "/a%2Fb",
        "/a%5cb",
        "/a\\b",
        "/a%00",
        "/a%0a",
        "/a%7f",
        "/a;b",
        "/a%3bb",
        "/..",
        "/a/../..",
        "/%2e%2e",
        "/a/..;/b",
        "/%252f",
        "/%252e%252e/",
        "/%c0%af",
        "*",
    ] {
        ask(gateway.main(), request(&format!("GET {sent}"), &[], ""))
            .await
            .refuses(400, "E4001");
    }

    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn a_route_may_let_escaped_slashes_and_semicolons_pass() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "encoded_slash = \"keep\"\nsemicolon = \"keep\"",
    ))
    .await;

    for (sent, expected) in [
        ("/a%2fb", "/a%2Fb"),
        ("/a;v=1/b", "/a;v=1/b"),
        ("/a%5cb;c", "/a%5Cb;c"),
    ] {
        let before = origin.count();
        assert_eq!(get(gateway.main(), sent).await.status, 200, "{sent}");
        assert_eq!(origin.requests()[before].target, expected);
    }

    // What hides dots is refused whatever a route says.
    get(gateway.main(), "/a/..;/b").await.refuses(400, "E4001");
    get(gateway.main(), "/a/..%2fb").await.refuses(400, "E4001");
}

#[tokio::test]
async fn a_route_may_have_slashes_and_escapes_doubled() {
    let origin = Origin::ok().await;
    let keys = "double_slash = \"keep\"\ndouble_escape = \"keep\"\nencoded_slash = \"keep\"";
    let text = in_front_of(&origin.url(), keys)
        + "[[route]]\nmatch = \"/secret/**\"\nrespond = { status = 403 }\n"
        + "[[route]]\nmatch = \"/old/{rest=**}\"\nservice = \"up\"\n\
           request = { path = \"/new/{rest}\" }\ndouble_slash = \"keep\"\n"
        + "[[route]]\nmatch = \"/cut/**\"\nservice = \"up\"\n\
           request = { strip_prefix = \"/cut\" }\ndouble_slash = \"keep\"\nallow = []\n";
    let gateway = Gateway::start(&text).await;

    for (sent, expected) in [
        ("/a//b///c//", "/a//b///c//"),
        ("//a.test/b?c=//", "//a.test/b?c=//"),
        ("/a/%252Fb%252f", "/a/%252Fb%252f"),
        ("/a//%2f", "/a//%2F"),
        ("/a//./b/../c", "/a//c"),
        ("/old/a//b", "/new/a//b"),
        ("/cut/a//b", "/a//b"),
        ("/cut//a", "//a"),
    ] {
        let before = origin.count();
        assert_eq!(get(gateway.main(), sent).await.status, 200, "{sent}");
        assert_eq!(origin.requests()[before].target, expected, "{sent}");
    }

    // Some endpoints merge slashes, so that no spelling may lead around the other route.
    for sent in ["//secret/x", "/secret//x", "/a/..//secret", "/secret//"] {
        assert_eq!(get(gateway.main(), sent).await.status, 403, "{sent}");
    }

    get(gateway.main(), "/a/%252e%252e/b")
        .await
        .refuses(400, "E4001");
}

#[tokio::test]
async fn a_host_may_end_in_a_colon_without_a_port() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    assert_eq!(
        ask(gateway.main(), "GET / HTTP/1.1\r\nhost: Shop.test:\r\n\r\n")
            .await
            .status,
        200
    );
    assert_eq!(origin.request().fields.get("host"), Some("shop.test"));
}

#[tokio::test]
async fn another_spelling_does_not_lead_around_a_route() {
    let origin = Origin::ok().await;
    let text = in_front_of(&origin.url(), "")
        + "[[route]]\nmatch = \"/secret/**\"\nrespond = { status = 403, body = \"no\" }\n";
    let gateway = Gateway::start(&text).await;
    for sent in [
        "/secret",
        "/secret/x",
        "//secret/x",
        "/./secret/x",
        "/a/../secret/x",
        "/%73ecret/x",
        "/a/%2e%2e/secret",
    ] {
        assert_eq!(get(gateway.main(), sent).await.status, 403, "{sent}");
    }

    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn a_rewritten_path_is_made_of_what_the_route_says() {
    for (route, sent, expected) in [
        (
            "match = \"/api/**\"\nrequest = { strip_prefix = \"/api\" }",
            "/api/users?x=1",
            "/users?x=1",
        ),
        (
            "match = \"/api/**\"\nrequest = { strip_prefix = \"/api\" }",
            "/api",
            "/",
        ),
        (
            "match = \"/v2/users/{id}\"\nrequest = { path = \"/internal/{id}\" }",
            "/v2/users/a%20b",
            "/internal/a%20b",
        ),
        (
            "match = \"/f/{rest=**}\"\nrequest = { path = \"/g/{rest}\" }",
            "/f/a/b",
            "/g/a/b",
        ),
        (
            "match = \"/q\"\n\
             request = { query = { set = { source = \"gateway\" }, remove = [\"debug\"] } }",
            "/q?debug=1&a=b&source=me",
            "/q?a=b&source=gateway",
        ),
    ] {
        let origin = Origin::ok().await;
        let text = format!(
            "[service.up]\nendpoints = [\"{}\"]\n[[route]]\n{route}\nservice = \"up\"\n",
            origin.url()
        );
        let gateway = Gateway::start(&text).await;
        assert_eq!(get(gateway.main(), sent).await.status, 200, "{sent}");
        assert_eq!(origin.request().target, expected, "{route}");
    }
}
