//! An external service that decides about requests, asked over HTTP as nginx's `auth_request` and
//! Traefik's `forwardAuth` do.

use shoal_tests::{
    Caller, Exchange, Origin, ask,
    certificates::Authority,
    clock::takes_ms,
    get,
    origin::BoxFuture,
    ports::unused_address,
    setups::external_auth::{get_with, guarded, text},
    wait::{eventually, until},
};
use std::io;

/// A service that answers each request in this way.
async fn service<F>(script: F) -> Origin
where
    F: for<'a> Fn(&'a mut Exchange) -> BoxFuture<'a, io::Result<()>> + Send + Sync + 'static,
{
    Origin::start(script).await
}

/// A service that answers all requests alike. `fields` are lines with their ends.
async fn answering(status: &'static str, fields: &'static str, body: &'static str) -> Origin {
    service(move |exchange| Box::pin(async move { exchange.answer(status, fields, body).await }))
        .await
}

#[tokio::test]
async fn the_service_learns_what_was_asked_for_and_gets_no_body() {
    let sso = answering("202 Accepted", "", "").await;
    let (gateway, origin) = guarded(&sso.url(), "", "").await;
    let fields = "cookie: session=1\r\nauthorization: Bearer abc\r\ncontent-type: text/plain\r\n\
                  if-none-match: \"v1\"\r\nrange: bytes=0-1\r\n\
                  x-forwarded-for: 192.0.2.1\r\nx-original-url: http://other.test/\r\n\
                  x-forwarded-method: GET\r\nkeep-alive: 5\r\n";
    let post = format!(
        "POST /a/../orders?page=2 HTTP/1.1\r\nhost: Shop.test:8080\r\n\
         {fields}content-length: 5\r\n\r\nhello"
    );
    assert_eq!(ask(gateway.main(), post).await.text(), "the page");
    assert_eq!(origin.request().text(), "hello");

    let asked = sso.request();
    assert_eq!(
        (asked.method.as_str(), asked.target.as_str()),
        ("GET", "/oauth2/auth?allowed_groups=staff")
    );

    let host = sso.address.to_string();
    for (name, value) in [
        ("host", Some(host.as_str())),
        ("cookie", Some("session=1")),
        ("authorization", Some("Bearer abc")),
        ("x-forwarded-method", Some("POST")),
        ("x-forwarded-proto", Some("http")),
        ("x-forwarded-host", Some("shop.test:8080")),
        ("x-forwarded-uri", Some("/orders?page=2")),
        ("x-forwarded-for", Some("127.0.0.1")),
        ("x-real-ip", Some("127.0.0.1")),
        ("x-original-method", Some("POST")),
        ("x-original-uri", Some("/orders?page=2")),
        (
            "x-original-url",
            Some("http://shop.test:8080/orders?page=2"),
        ),
        ("content-length", None),
        ("content-type", None),
        ("if-none-match", None),
        ("range", None),
        ("keep-alive", None),
    ] {
        assert_eq!(
            asked.fields.all(name),
            value.into_iter().collect::<Vec<_>>(),
            "{name}"
        );
    }

    assert_eq!(
        asked.fields.get("x-request-id"),
        origin.request().fields.get("x-request-id")
    );
}

#[tokio::test]
async fn the_service_may_get_only_some_headers() {
    let sso = answering("200 OK", "", "").await;
    let (gateway, origin) = guarded(
        &sso.url(),
        "request_headers = [\"Cookie\", \"Content-Type\"]",
        "",
    )
    .await;

    get_with(
        &gateway,
        "cookie: session=1\r\ncontent-type: text/plain\r\nauthorization: Bearer abc\r\n\
         accept: */*\r\n",
    )
    .await;

    let asked = sso.request();
    assert_eq!(
        (asked.fields.get("cookie"), asked.fields.get("content-type")),
        (Some("session=1"), Some("text/plain"))
    );
    assert_eq!(
        asked.fields.get("x-original-url"),
        Some("http://shop.test:8080/orders/7?page=2")
    );
    assert!(
        !asked.fields.has("authorization") && !asked.fields.has("accept"),
        "{}",
        asked.raw_head
    );
    assert_eq!(
        origin.request().fields.get("authorization"),
        Some("Bearer abc")
    );
}

#[tokio::test]
async fn only_the_service_says_who_the_caller_is() {
    let sso = service(|exchange| {
        Box::pin(async move {
            let known = exchange.request.fields.get("cookie") == Some("session=ann");
            let fields = "X-Auth-Request-User: ann\r\nX-Auth-Request-Groups: staff\r\n\
                          X-Auth-Request-Groups: buyers\r\nX-Internal: secret\r\n";
            exchange
                .answer("200 OK", if known { fields } else { "" }, "")
                .await
        })
    })
    .await;

    let names = "endpoint_headers = [\"x-auth-request-user\", \"x-auth-request-groups\"]";
    let listener = "\n[listen.main]\nbind = \"127.0.0.1:0\"\nunderscores_in_headers = \"keep\"\n";
    let (gateway, origin) = guarded(&sso.url(), &format!("{names}{listener}"), "").await;
    let forged = "X-Auth-Request-User: root\r\nX_Auth_Request_User: root\r\n\
                  x-auth-request-groups: admins\r\nx-shoal-client: root\r\n";
    for (cookie, user, groups) in [
        ("session=ann", vec!["ann"], vec!["staff", "buyers"]),
        ("session=none", vec![], vec![]),
    ] {
        assert_eq!(
            get_with(&gateway, &format!("cookie: {cookie}\r\n{forged}"))
                .await
                .status,
            200
        );

        let received = origin
            .until("a request of this session", |request| {
                request.fields.get("cookie") == Some(cookie)
            })
            .await;
        assert_eq!(received.fields.all("x-auth-request-user"), user);
        assert_eq!(received.fields.all("x-auth-request-groups"), groups);
        assert_eq!(
            received.fields.all("x-shoal-client"),
            [user.first().copied().unwrap_or("sso")]
        );
        assert!(
            !received.fields.has("x_auth_request_user") && !received.fields.has("x-internal"),
            "{}",
            received.raw_head
        );
    }

    assert!(
        sso.requests()
            .iter()
            .all(|asked| !asked.fields.has("x-shoal-client"))
    );
}

#[tokio::test]
async fn a_route_can_ask_for_a_group_that_the_service_names() {
    let sso = answering(
        "200 OK",
        "remote-user: ann\r\nremote-groups: staff,buyers\r\n",
        "",
    )
    .await;

    for (role, status) in [("buyers", 200), ("admins", 403)] {
        let (gateway, origin) = guarded(
            &sso.url(),
            "endpoint_headers = [\"remote-user\"]",
            &format!("roles = \"{role}\""),
        )
        .await;
        let answer = get_with(&gateway, "remote-groups: admins\r\n").await;
        assert_eq!(
            (answer.status, origin.count()),
            (status, usize::from(status == 200)),
            "{role}"
        );
    }
}

#[tokio::test]
async fn the_service_can_replace_the_credential_that_it_decides_by() {
    let sso = service(|exchange| {
        Box::pin(async move {
            let is_known = exchange.request.fields.get("authorization") == Some("Basic dG9t");
            let status = if is_known { "200 OK" } else { "403 Forbidden" };
            exchange
                .answer(status, "authorization: Bearer internal\r\n", "")
                .await
        })
    })
    .await;

    let (gateway, origin) = guarded(&sso.url(), "endpoint_headers = [\"authorization\"]", "").await;
    assert_eq!(
        get_with(&gateway, "authorization: Basic dG9t\r\n")
            .await
            .status,
        200
    );
    assert_eq!(
        origin.request().fields.all("authorization"),
        ["Bearer internal"]
    );
}

#[tokio::test]
async fn a_refusal_reaches_the_caller() {
    let fields = "content-type: text/html\r\nwww-authenticate: Basic realm=\"a\"\r\n\
                  www-authenticate: Bearer\r\nset-cookie: a=1\r\n\
                  set-cookie: b=2\r\nlocation: /why\r\nserver: internal/1.0\r\n\
                  x-internal: secret\r\n";

    let sso = answering("403 Forbidden", fields, "<p>not you</p>").await;
    let (gateway, origin) = guarded(&sso.url(), "", "").await;
    let answer = get_with(&gateway, "").await;
    assert_eq!(
        (answer.status, answer.text().as_str()),
        (403, "<p>not you</p>")
    );
    assert_eq!(answer.fields.all("set-cookie"), ["a=1", "b=2"]);
    assert_eq!(
        answer.fields.all("www-authenticate"),
        ["Basic realm=\"a\"", "Bearer"]
    );

    let field = |name| answer.fields.get(name);
    assert_eq!(
        (
            field("content-type"),
            field("location"),
            field("cache-control")
        ),
        (Some("text/html"), Some("/why"), Some("no-store"))
    );
    assert!(
        field("x-internal").is_none() && field("server") != Some("internal/1.0"),
        "{:?}",
        answer.fields
    );

    let mut caller = Caller::connect(gateway.main()).await;
    let head = caller.ask("HEAD / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    assert_eq!(
        (head.status, head.fields.get("content-length")),
        (403, Some("14"))
    );
    assert_eq!(caller.get("/").await.text(), "<p>not you</p>");
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn browsers_are_sent_to_log_in_and_scripts_are_told() {
    let sso = answering(
        "401 Unauthorized",
        "set-cookie: session=; max-age=0\r\ncontent-type: text/plain\r\n",
        "who?",
    )
    .await;

    let (gateway, _origin) = guarded(&sso.url(), "login = \"/oauth2/sign_in?rd={url}\"", "").await;
    let html = "accept: text/html,application/xhtml+xml;q=0.9\r\n";
    for (fields, is_sent) in [
        (html.to_string(), true),
        (format!("{html}sec-fetch-mode: navigate\r\n"), true),
        (format!("{html}sec-fetch-mode: cors\r\n"), false),
        (format!("{html}x-requested-with: XMLHttpRequest\r\n"), false),
        ("accept: application/json\r\n".to_string(), false),
        ("accept: */*\r\n".to_string(), false),
        (String::new(), false),
    ] {
        let answer = get_with(&gateway, &fields).await;
        assert_eq!(answer.fields.get("set-cookie"), Some("session=; max-age=0"));

        if is_sent {
            let url = "http%3A%2F%2Fshop.test%3A8080%2Forders%2F7%3Fpage%3D2";
            assert_eq!(
                (answer.status, answer.text().as_str()),
                (302, ""),
                "{fields}"
            );
            assert_eq!(
                answer.fields.get("location"),
                Some(format!("/oauth2/sign_in?rd={url}").as_str())
            );
        } else {
            assert_eq!(
                (answer.status, answer.text().as_str()),
                (401, "who?"),
                "{fields}"
            );
            assert!(!answer.fields.has("location"));
        }
    }
}

#[tokio::test]
async fn a_renewed_session_reaches_the_browser_beside_the_cookies_of_the_endpoint() {
    let sso = answering(
        "202 Accepted",
        "set-cookie: session=2; httponly\r\nset-cookie: session_1=3\r\n",
        "",
    )
    .await;
    let (gateway, _origin) = guarded(&sso.url(), "", "").await;
    let answer = get_with(&gateway, "cookie: session=1\r\n").await;
    assert_eq!(
        answer.fields.all("set-cookie"),
        ["theme=dark", "session=2; httponly", "session_1=3"]
    );
}

#[tokio::test]
async fn requests_share_a_connection_to_the_service() {
    let sso = answering("200 OK", "", "a body that nobody reads").await;
    let (gateway, _origin) = guarded(&sso.url(), "", "").await;
    let mut caller = Caller::connect(gateway.main()).await;
    for _ in 0..10 {
        assert_eq!(caller.get("/").await.status, 200);
    }
    assert_eq!((sso.count(), sso.connections()), (10, 1));
}

#[tokio::test]
async fn a_reload_keeps_the_connection_to_the_service() {
    let sso = answering("200 OK", "", "").await;
    let (gateway, origin) = guarded(&sso.url(), "", "").await;
    assert_eq!(get_with(&gateway, "").await.status, 200);

    gateway
        .reload(&text(&sso.url(), "", &origin, "max_body = \"1KiB\""))
        .await
        .expect("a good configuration");
    assert_eq!(get_with(&gateway, "").await.status, 200);
    assert_eq!((sso.count(), sso.connections()), (2, 1));
}

#[tokio::test]
async fn the_service_may_have_a_certificate_of_the_companys_own() {
    let authority = Authority::new();
    let files = authority.issue("sso", &["localhost"]);
    let sso = Origin::start_tls(authority.acceptor(&files, &["http/1.1"]), |exchange| {
        Box::pin(async move { exchange.answer("200 OK", "", "").await })
    })
    .await;

    let url = format!("https://localhost:{}", sso.address.port());
    let (gateway, _origin) = guarded(
        &url,
        &format!("ca = \"{}\"", authority.file().display()),
        "",
    )
    .await;
    let mut caller = Caller::connect(gateway.main()).await;
    for _ in 0..3 {
        assert_eq!(caller.get("/").await.status, 200);
    }
    assert_eq!((sso.count(), sso.connections()), (3, 1));

    let (untrusting, _origin) = guarded(&url, "", "").await;
    get_with(&untrusting, "").await.refuses(503, "E5037");
}

#[tokio::test]
async fn a_service_that_closes_its_connections_is_asked_again() {
    let sso = service(|exchange| {
        Box::pin(async move {
            // The close comes without a warning, and perhaps while the next request is on its way.
            exchange.answer("200 OK", "", "").await?;
            exchange.hang_up();
            Ok(())
        })
    })
    .await;

    let (gateway, _origin) = guarded(&sso.url(), "", "").await;
    let mut caller = Caller::connect(gateway.main()).await;
    for _ in 0..20 {
        assert_eq!(caller.get("/").await.status, 200);
    }
}

#[tokio::test]
async fn without_the_service_nobody_passes_until_it_is_back() {
    let address = unused_address();
    let (gateway, origin) = guarded(&format!("http://{address}"), "", "").await;
    let refused = get_with(&gateway, "").await;
    refused.refuses(503, "E5037");
    assert_eq!(refused.fields.get("retry-after"), Some("1"));
    assert_eq!(origin.count(), 0);

    let _sso = Origin::at(address).await;
    assert_eq!(get_with(&gateway, "").await.status, 200);
}

#[tokio::test]
async fn an_error_of_the_service_is_no_decision() {
    for status in [
        "500 Internal Server Error",
        "502 Bad Gateway",
        "304 Not Modified",
    ] {
        let sso = answering(status, "", "").await;
        let (gateway, origin) = guarded(&sso.url(), "", "").await;
        get_with(&gateway, "").await.refuses(503, "E5037");
        assert_eq!(origin.count(), 0, "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_service_holds_up_no_request_for_longer_than_it_may() {
    let sso = service(|exchange| {
        Box::pin(async move {
            if exchange.request.fields.get("cookie") == Some("slow=1") {
                return exchange.silence().await;
            }
            exchange.answer("200 OK", "", "").await
        })
    })
    .await;
    let (gateway, _origin) = guarded(&sso.url(), "timeout = \"20ms\"", "").await;
    takes_ms(20, get_with(&gateway, "cookie: slow=1\r\n"))
        .await
        .refuses(503, "E5037");

    // A busy machine may need several attempts within so short a time.
    eventually("a request that passes", async || {
        get_with(&gateway, "").await.status == 200
    })
    .await;
    until("the silent connection to be closed", || sso.open() <= 1).await;
}

#[tokio::test]
async fn a_huge_answer_is_not_kept_in_memory() {
    let sso = service(|exchange| {
        Box::pin(async move {
            let status = if exchange.request.fields.get("cookie") == Some("a=1") {
                "200 OK"
            } else {
                "403 Forbidden"
            };

            exchange
                .say(format!(
                    "HTTP/1.1 {status}\r\ncontent-length: 100000000\r\n\r\n"
                ))
                .await?;
            while exchange.say([b'x'; 65_536]).await.is_ok() {}
            exchange.hang_up();
            Ok(())
        })
    })
    .await;
    let (gateway, origin) = guarded(&sso.url(), "", "").await;
    get_with(&gateway, "").await.refuses(503, "E5037");

    // Its body has no say in what is accepted.
    assert_eq!(get_with(&gateway, "cookie: a=1\r\n").await.status, 200);
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn a_caller_beyond_its_limit_causes_no_question() {
    let sso = answering("200 OK", "", "").await;
    let (gateway, _origin) = guarded(&sso.url(), "", "limit = \"1/h burst 2 per client_ip\"").await;
    for status in [200, 200, 429, 429] {
        assert_eq!(get_with(&gateway, "").await.status, status);
    }
    assert_eq!(sso.count(), 2);
}

#[tokio::test]
async fn a_route_without_authentication_asks_nobody() {
    let sso = answering("403 Forbidden", "", "").await;
    let (gateway, origin) = guarded(&sso.url(), "", "auth = \"none\"").await;
    assert_eq!(get(gateway.main(), "/oauth2/sign_in").await.status, 200);
    assert_eq!((sso.count(), origin.count()), (0, 1));
}
