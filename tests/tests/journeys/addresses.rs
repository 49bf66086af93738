//! Which proxies are trusted to report a caller's address, and what endpoints are told of it.

use shoal_tests::{Gateway, Origin, Recorded, ask, http2::H2Origin, in_front_of, request};

async fn seen(node: &str, fields: &[&str]) -> Recorded {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&(node.to_string() + &in_front_of(&origin.url(), ""))).await;
    assert_eq!(
        ask(gateway.main(), request("GET /", fields, ""))
            .await
            .status,
        200
    );

    origin.request()
}

const TRUSTING: &str = "[node]\ntrusted_proxies = [\"127.0.0.0/8\", \"10.0.0.0/8\"]\n";

#[tokio::test]
async fn by_default_no_proxy_is_trusted() {
    let lies = [
        "x-forwarded-for: 192.0.2.9",
        "x-forwarded-proto: https",
        "x-forwarded-host: evil.test",
        "x-forwarded-port: 1",
        "x-forwarded-user: root",
        "x-real-ip: 192.0.2.9",
        "forwarded: for=192.0.2.9;proto=https",
    ];
    let seen = seen("", &lies).await;
    assert_eq!(seen.fields.get("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(seen.fields.get("x-forwarded-proto"), Some("http"));
    assert_eq!(seen.fields.get("x-forwarded-host"), Some("shop.test"));

    for name in [
        "x-forwarded-port",
        "x-forwarded-user",
        "x-real-ip",
        "forwarded",
    ] {
        assert!(!seen.fields.has(name), "{name}");
    }
}

#[tokio::test]
async fn a_trusted_proxy_is_believed_as_far_as_the_chain_is_trusted() {
    for (sent, told) in [
        ("192.0.2.9", "192.0.2.9, 127.0.0.1"),
        ("6.6.6.6, 192.0.2.9", "192.0.2.9, 127.0.0.1"),
        (
            "6.6.6.6, 192.0.2.9, 10.0.0.7",
            "192.0.2.9, 10.0.0.7, 127.0.0.1",
        ),
        ("nonsense", "127.0.0.1"),
    ] {
        let seen = seen(
            TRUSTING,
            &[
                &format!("x-forwarded-for: {sent}"),
                "x-forwarded-proto: https",
                "x-forwarded-host: www.test",
            ],
        )
        .await;
        assert_eq!(seen.fields.get("x-forwarded-for"), Some(told), "{sent}");
        assert_eq!(seen.fields.get("x-forwarded-proto"), Some("https"));
        assert_eq!(seen.fields.get("x-forwarded-host"), Some("www.test"));
    }
}

#[tokio::test]
async fn forwarded_is_read_from_a_trusted_proxy_and_written_anew() {
    let seen = seen(
        TRUSTING,
        &["forwarded: for=6.6.6.6, for=192.0.2.9;proto=https;host=www.test"],
    )
    .await;
    assert_eq!(
        seen.fields.get("forwarded"),
        Some("for=192.0.2.9;proto=https;host=\"www.test\", for=127.0.0.1")
    );
    assert_eq!(
        seen.fields.get("x-forwarded-for"),
        Some("192.0.2.9, 127.0.0.1")
    );
    assert_eq!(seen.fields.get("x-forwarded-proto"), Some("https"));
}

#[tokio::test]
async fn a_malformed_forwarded_is_dropped() {
    let seen = seen(TRUSTING, &["forwarded: for=192.0.2.9;;proto=https"]).await;
    assert!(!seen.fields.has("forwarded"));
    assert_eq!(seen.fields.get("x-forwarded-for"), Some("127.0.0.1"));
}

#[tokio::test]
async fn callers_cannot_claim_to_be_a_client() {
    let lies = [
        "x-shoal-client: root",
        "x-jwt-sub: root",
        "x-api-client: root",
    ];
    for node in ["", TRUSTING] {
        let seen = seen(node, &lies).await;
        for lie in lies {
            let name = lie.split(':').next().expect("a name");
            assert!(!seen.fields.has(name), "{name}");
        }
    }
}

#[tokio::test]
async fn a_limit_counts_the_caller_and_not_the_proxy() {
    let origin = Origin::ok().await;
    let text = TRUSTING.to_string() + &in_front_of(&origin.url(), "limit = \"1/h per client_ip\"");
    let gateway = Gateway::start(&text).await;
    for (from, status) in [
        ("192.0.2.1", 200),
        ("192.0.2.2", 200),
        ("192.0.2.1", 429),
        ("6.6.6.6, 192.0.2.2", 429),
    ] {
        let answer = ask(
            gateway.main(),
            request("GET /", &[&format!("x-forwarded-for: {from}")], ""),
        )
        .await;
        assert_eq!(answer.status, status, "{from}");
    }
}

#[tokio::test]
async fn no_route_and_no_limit_believes_a_stranger() {
    const ROUTES: &str = "[[route]]\nmatch = \"/**\"\nrespond = { body = \"anybody\" }\n\
                          [[route]]\nid = \"https\"\nmatch = \"/**\"\n\
                          headers = { x-forwarded-proto = \"https\" }\n\
                          respond = { body = \"https\" }\n\
                          [[route]]\nid = \"office\"\nmatch = \"/**\"\n\
                          headers = { x-real-ip = \"192.0.2.9\", x-forwarded-proto = \"http\" }\n\
                          respond = { body = \"office\" }\n\
                          [[route]]\nmatch = \"/counted\"\nlimit = [\"1/h per header:x-real-ip\"]\n\
                          respond = { body = \"counted\" }\n";

    let trusting = format!("[node]\ntrusted_proxies = [\"127.0.0.1\"]\n{ROUTES}");
    for (text, field, expected) in [
        (ROUTES, "x-forwarded-proto: https", "anybody"),
        (ROUTES, "x-real-ip: 192.0.2.9", "anybody"),
        (&trusting, "x-forwarded-proto: https", "https"),
        (&trusting, "x-forwarded-proto: http, https", "https"),
        (&trusting, "x-real-ip: 192.0.2.9", "office"),
    ] {
        let gateway = Gateway::start(text).await;
        assert_eq!(
            ask(gateway.main(), request("GET /", &[field], ""))
                .await
                .text(),
            expected,
            "{field}"
        );
    }

    let gateway = Gateway::start(ROUTES).await;
    assert_eq!(
        ask(
            gateway.main(),
            request("GET /counted", &["x-real-ip: 192.0.2.1"], "")
        )
        .await
        .status,
        200
    );

    ask(
        gateway.main(),
        request("GET /counted", &["x-real-ip: 192.0.2.2"], ""),
    )
    .await
    .refuses(429, "E4290");
}

#[tokio::test]
async fn an_endpoint_gets_each_added_header_once_whether_or_not_a_route_reads_it() {
    let naming = "[[route]]\nmatch = \"/plain\"\nheaders = { x-forwarded-proto = \"http\" }\n\
                  respond = { status = 204 }\n";
    for more in ["", naming] {
        let (h1, h2) = (Origin::ok().await, H2Origin::start().await);
        let to_h2 = format!(
            "[service.h2]\nendpoints = [\"h2c://{}\"]\n[[route]]\nmatch = \"/h2\"\n\
             service = \"h2\"\n",
            h2.address
        );
        let gateway = Gateway::start(&format!("{}{to_h2}{more}", in_front_of(&h1.url(), ""))).await;

        for path in ["/h1", "/h2"] {
            let sent = "host: Shop.Test.\r\nx-request-id: mine\r\nx-forwarded-for: 192.0.2.9\r\n\
                        cdn-loop: other";
            let answer = ask(
                gateway.main(),
                format!("GET {path} HTTP/1.1\r\n{sent}\r\n\r\n"),
            )
            .await;

            let values = |name: &str| -> Vec<String> {
                match path {
                    "/h1" => h1
                        .request()
                        .fields
                        .all(name)
                        .into_iter()
                        .map(String::from)
                        .collect(),
                    _ => h2.requests()[0]
                        .headers
                        .get_all(name)
                        .iter()
                        .map(|value| value.to_str().expect("text").into())
                        .collect(),
                }
            };

            assert_eq!(
                values("x-request-id"),
                [answer.fields.get("x-request-id").expect("an id")],
                "{path} {more}"
            );
            assert_eq!(values("x-forwarded-for"), ["127.0.0.1"], "{path} {more}");
            assert_eq!(values("x-forwarded-proto"), ["http"], "{path} {more}");
            assert_eq!(values("x-forwarded-host"), ["shop.test"], "{path} {more}");
            assert!(
                matches!(
                    &*values("cdn-loop"),
                    [other, own] if other == "other" && own.starts_with("shoal-")
                ),
                "{path} {more}"
            );
        }

        assert_eq!(h1.request().fields.all("host"), ["shop.test"]);
        assert_eq!(h2.requests()[0].uri.host(), Some("shop.test"));

        if !more.is_empty() {
            assert_eq!(
                ask(
                    gateway.main(),
                    request("GET /plain", &["x-forwarded-proto: https"], "")
                )
                .await
                .status,
                204
            );
        }
    }
}
