//! Redirects from http to https, without loops behind a load balancer that ends TLS.

use shoal_tests::{
    Answer, Gateway, Origin, ask, certificates::Authority, get, in_front_of, listener, request,
};

const TRUSTING: &str = "[node]\ntrusted_proxies = [\"127.0.0.1\"]\n";

/// Where an answer sends its caller, or the status of one that does not.
fn sent(answer: &Answer) -> String {
    answer
        .fields
        .get("location")
        .map_or(answer.status.to_string(), |location| {
            format!("{} {location}", answer.status)
        })
}

#[tokio::test]
async fn a_listener_redirects_all_that_does_not_name_it() {
    let origin = Origin::ok().await;
    for (redirect, to) in [
        ("\"https\"", "308 https://shop.test"),
        (
            "{ port = 8443, status = 301 }",
            "301 https://shop.test:8443",
        ),
    ] {
        let text = TRUSTING.to_string()
            + &listener(&format!("redirect = {redirect}\nserve = [\"health\"]"))
            + &in_front_of(&origin.url(), "")
            + "[[route]]\nmatch = \"POST shop.test/api/{id}\"\nservice = \"up\"\n"
            + "[[route]]\nmatch = \"/.well-known/acme-challenge/**\"\nlisten = [\"main\"]\n\
               respond = { status = 201 }\n";
        let gateway = Gateway::start(&text).await;

        for (line, fields, expected) in [
            ("GET /a//b%41?c=d", &[][..], format!("{to}/a/bA?c=d")),
            ("POST /api/1", &[], format!("{to}/api/1")),
            ("GET /.well-known/acme-challenge/x", &[], "201".to_string()),
            ("GET /livez", &[], "200".to_string()),
            ("GET /a", &["x-forwarded-proto: http"], format!("{to}/a")),
            ("GET /a", &["x-forwarded-proto: https"], "200".to_string()),
        ] {
            let answer = ask(gateway.main(), request(line, fields, "")).await;
            assert_eq!(sent(&answer), expected, "{line} with {fields:?}");
        }
    }

    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn a_redirect_to_https_is_only_for_requests_by_http() {
    let origin = Origin::ok().await;
    let redirect = "[[route]]\nmatch = \"/account/**\"\nredirect = { scheme = \"https\" }\n";
    let text = TRUSTING.to_string() + &in_front_of(&origin.url(), "") + redirect;
    let gateway = Gateway::start(&text).await;
    for (field, expected) in [
        ("x-forwarded-proto: http", "308 https://shop.test/account/x"),
        ("x-forwarded-proto: https", "200"),
        ("forwarded: for=192.0.2.1;proto=https", "200"),
    ] {
        assert_eq!(
            sent(&ask(gateway.main(), request("GET /account/x", &[field], "")).await),
            expected,
            "{field}"
        );
    }

    let gateway = Gateway::start(&(in_front_of(&origin.url(), "") + redirect)).await;
    let stranger = ask(
        gateway.main(),
        request("GET /account/x", &["x-forwarded-proto: https"], ""),
    )
    .await;
    assert_eq!(sent(&stranger), "308 https://shop.test/account/x");
}

#[tokio::test]
async fn a_trusted_proxy_may_ask_for_its_own_name_in_the_handshake() {
    let authority = Authority::new();
    let origin = Origin::ok().await;
    let files = authority.issue("gateway", &["gateway.internal"]);
    for (node, status) in [(TRUSTING, 200), ("", 421)] {
        let text = node.to_string()
            + &listener(&format!("tls = {}", files.toml()))
            + &in_front_of(&origin.url(), "");
        let gateway = Gateway::start(&text).await;
        let mut caller = authority.call(gateway.main(), "gateway.internal").await;
        assert_eq!(caller.get("/").await.status, status, "{node}");
    }
}

#[tokio::test]
async fn a_caller_without_a_host_cannot_be_sent_to_https() {
    let rest =
        "[node]\ntrusted_proxies = [\"192.0.2.1\"]\n[[route]]\nmatch = \"/\"\nrespond = {}\n";
    let gateway = Gateway::start(&(listener("redirect = \"https\"") + rest)).await;
    ask(gateway.main(), "GET / HTTP/1.0\r\n\r\n")
        .await
        .refuses(400, "E4000");
    assert_eq!(get(gateway.main(), "/").await.status, 308);
}
