//! Links and cookies below a prefix, and own bodies for errors.

use shoal_tests::{Gateway, Origin, ask, get, in_front_of, request};

/// Answers with the status in `x-status` and the header in `x-say`.
async fn obedient() -> Origin {
    Origin::start(|exchange| {
        let asked = &exchange.request.fields;
        let status = format!("{} Said", asked.get("x-status").unwrap_or("200"));
        let field = asked
            .get("x-say")
            .map_or(String::new(), |field| format!("{field}\r\n"));
        Box::pin(async move { exchange.answer(&status, &field, "of the endpoint").await })
    })
    .await
}

/// Each case: the name of a header, its value at the endpoint, and at the caller. `INNER` is the
/// endpoint's address.
async fn check(route: &str, path: &str, cases: &[(&str, &str, &str)]) {
    let origin = obedient().await;
    let gateway = Gateway::start(&format!(
        "[service.up]\nendpoints = [\"{}\"]\n[[route]]\nservice = \"up\"\n{route}\n",
        origin.url()
    ))
    .await;

    for (name, said, expected) in cases {
        let said = said
            .replace("INNER", &origin.address.to_string())
            .replace("PORT", &origin.address.port().to_string());
        let answer = ask(
            gateway.main(),
            format!("GET {path} HTTP/1.1\r\nhost: shop.test\r\nx-say: {name}: {said}\r\n\r\n"),
        )
        .await;
        assert_eq!(answer.fields.get(name), Some(*expected), "{said}");
    }
}

#[tokio::test]
async fn links_and_cookies_stay_below_a_stripped_prefix() {
    let cases = [
        ("location", "/docs/?a=/b", "/app/docs/?a=/b"),
        ("location", "/", "/app/"),
        (
            "location",
            "http://shop.test/docs",
            "http://shop.test/app/docs",
        ),
        ("location", "https://SHOP.test", "https://shop.test/app/"),
        (
            "location",
            "http://INNER/login",
            "http://shop.test/app/login",
        ),
        (
            "location",
            "http://shop.test:PORT/login",
            "http://shop.test/app/login",
        ),
        (
            "location",
            "https://login.test/?back=/docs",
            "https://login.test/?back=/docs",
        ),
        (
            "location",
            "//shop.test.other.test/x",
            "//shop.test.other.test/x",
        ),
        ("location", "next", "next"),
        ("content-location", "/a.json", "/app/a.json"),
        ("refresh", "5; URL='/done'", "5; URL='/app/done'"),
        (
            "link",
            "</a?p=2>; title=\"</x>\", <https://cdn.test/a>",
            "</app/a?p=2>; title=\"</x>\", <https://cdn.test/a>",
        ),
        (
            "set-cookie",
            "a=Path=/; path=/; HttpOnly",
            "a=Path=/; HttpOnly; Path=/app",
        ),
        (
            "set-cookie",
            "a=1; Path=/docs; Domain=127.0.0.1",
            "a=1; Path=/app/docs",
        ),
        (
            "set-cookie",
            "a=1; Domain=.shop.test",
            "a=1; Domain=.shop.test",
        ),
        (
            "set-cookie",
            "__Host-a=1; Path=/; Secure",
            "__Host-a=1; Path=/; Secure",
        ),
    ];

    check(
        "match = '/app/**'\nrequest.strip_prefix = '/app'\nresponse.links = 'rewrite'",
        "/app/app",
        &cases,
    )
    .await;
}

#[tokio::test]
async fn links_follow_a_rewritten_path_back() {
    let cases = [
        ("location", "/legacy/b", "/t/acme/b"),
        ("location", "/legacy2", "/legacy2"),
        ("set-cookie", "a=1; Path=/", "a=1; Path=/"),
    ];
    check(
        "match = '/t/{tenant}/{rest=**}'\nrequest.path = '/legacy/{rest}'\n\
         response.links = 'rewrite'",
        "/t/acme/a",
        &cases,
    )
    .await;

    let cases = [
        ("location", "/legacy//other.test", "/other.test"),
        ("set-cookie", "a=1; Path=/legacy", "a=1; Path=/"),
    ];
    check(
        "match = '/{rest=**}'\nrequest.path = '/legacy/{rest}'\nresponse.links = 'rewrite'",
        "/",
        &cases,
    )
    .await;
}

#[tokio::test]
async fn links_of_a_stored_response_are_rewritten_once() {
    let route = "match = '/app/**'\nrequest.strip_prefix = '/app'\nresponse.links = 'rewrite'\n\
                 cache = { ttl = '1h', ignore_headers = ['x-say'] }";
    check(
        route,
        "/app/a",
        &[
            ("link", "</b>", "</app/b>"),
            ("link", "</is-not-asked>", "</app/b>"),
        ],
    )
    .await;
}

#[tokio::test]
async fn cookies_get_each_flag_once() {
    let cases = [
        ("set-cookie", "a=1", "a=1; Secure; HttpOnly; SameSite=Lax"),
        (
            "set-cookie",
            "a=secure;secure; samesite=None;",
            "a=secure; Secure; HttpOnly; SameSite=Lax",
        ),
        ("set-cookie", "csrf=1", "csrf=1"),
    ];
    check(
        "match = '/'\n\
         response.cookies = { secure = true, http_only = true, same_site = 'lax', \
         except = 'csrf' }",
        "/",
        &cases,
    )
    .await;
}

#[tokio::test]
async fn errors_have_own_bodies_and_keep_their_status_and_headers() {
    let with = |not_found: &str| {
        let route =
            "[[route]]\nmatch = '/limited'\nrespond = {}\nlimit = '1/h burst 1 per client_ip'\n";
        let plain =
            "[[route]]\nmatch = '/plain'\nrespond = {}\nallow = ['10.0.0.0/8']\nerrors = {}\n";
        let others = "4xx = { body = '{\"error\":\"{code}\",\"status\":{status}}', \
                      content_type = 'application/json' }";
        format!("[defaults.errors]\nE4040.body = '{not_found}'\n{others}\n{route}{plain}")
    };

    let gateway = Gateway::start(&with("nothing for {request_id}")).await;
    let answer = get(gateway.main(), "/missing").await;
    assert_eq!(
        (answer.status, answer.text()),
        (
            404,
            format!("nothing for {}", answer.fields.all("x-request-id").concat())
        )
    );
    assert_eq!(get(gateway.main(), "/limited").await.status, 200);

    let answer = get(gateway.main(), "/limited").await;
    assert_eq!(
        (
            answer.status,
            &*answer.text(),
            answer.fields.has("retry-after")
        ),
        (429, r#"{"error":"E4290","status":429}"#, true)
    );

    get(gateway.main(), "/plain").await.refuses(403, "E4030");
    gateway.reload(&with("gone")).await.expect("it is valid");
    assert_eq!(get(gateway.main(), "/missing").await.text(), "gone");
}

#[tokio::test]
async fn the_body_of_an_endpoint_is_replaced_only_by_choice() {
    let origin = obedient().await;
    let errors = "errors = { 401 = { body = 'sign in', endpoint = true }, 404.body = 'own' }";
    let gateway = Gateway::start(&in_front_of(&origin.url(), errors)).await;
    let say = async |status: &str, field: &str| {
        ask(
            gateway.main(),
            request(
                "GET /",
                &[&format!("x-status: {status}"), &format!("x-say: {field}")],
                "",
            ),
        )
        .await
    };

    let answer = say("401", "www-authenticate: Basic").await;
    assert_eq!(
        (
            answer.status,
            &*answer.text(),
            answer.fields.get("www-authenticate")
        ),
        (401, "sign in", Some("Basic"))
    );

    assert!(
        !say("401", "content-encoding: gzip")
            .await
            .fields
            .has("content-encoding")
    );
    assert_eq!(say("404", "a: b").await.text(), "of the endpoint");
}
