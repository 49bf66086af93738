//! Routes change the bodies of requests and responses. The parts are about checks, templates and
//! OpenAPI documents.

mod openapi;
mod templates;
mod validation;
mod xml;

use http::Method;
use serde_json::json;
use shoal_tests::{
    Gateway,
    http2::{H2Caller, full, request as h2_request},
    peers,
    setups::bodies::{JSON, SAYS_JSON, admin, last_body, mirror, send, serving},
    tokens::{Issuer, SigningKey},
};

#[tokio::test]
async fn the_endpoint_gets_the_changed_request_and_the_caller_the_changed_response() {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let keys = format!(
        "request.json = {{ remove = 'price', rename = {{ qty = 'count' }}, set = {{ who = \
         '{{claim.name}}', in = '{{claim.teams}}' }} }}\n\
         response.json = {{ keep = ['count', 'big'], set = {{ for = 'dear {{claim.name}}' }}, \
         wrap = 'data' }}\n\
         [auth.staff]\ntype = 'jwt'\nissuer = '{}'\naudiences = 'shop'",
        issuer.url()
    );

    let (gateway, origin, _) = serving(&keys, &[]).await;
    let token = format!(
        "Bearer {}",
        key.sign(&issuer.claims(json!({ "name": "A \"B\"", "teams": [1, 2] })))
    );

    let body = r#"{"qty": 2, "Price": 1, "big": 123456789012345678901234567890, "WHO": "root", "none": []}"#;
    let fields = [
        JSON,
        SAYS_JSON,
        &format!("authorization: {token}"),
        "content-digest: sha-256=:a:",
        "say: cache-control: public, max-age=9",
    ];
    let answer = send(gateway.main(), "POST /", &fields, body).await;
    let sent = r#"{"count": 2, "big": 123456789012345678901234567890, "none": [],"who":"A \"B\"","in":[1,2]}"#;
    assert_eq!(
        (
            last_body(&origin).as_str(),
            origin.request().fields.has("content-digest")
        ),
        (sent, false)
    );

    let expected =
        r#"{"data":{"count": 2, "big": 123456789012345678901234567890,"for":"dear A \"B\""}}"#;
    assert_eq!(
        (answer.text().as_str(), answer.fields.get("cache-control")),
        (expected, Some("private, max-age=9"))
    );

    let by_h2 = h2_request(Method::POST, "/")
        .header("authorization", token)
        .header("content-type", "Application/JSON; charset=UTF-8");
    let by_h2 = by_h2
        .header("say", "content-type: application/json")
        .body(full(body))
        .expect("a request");
    assert_eq!(
        H2Caller::connect(gateway.main())
            .await
            .send(by_h2)
            .await
            .text(),
        expected
    );
}

#[tokio::test]
async fn a_stored_response_is_changed_for_each_caller_and_has_a_tag_of_its_own() {
    let keys = "cache = { ttl = '1m', ignore_headers = ['say', 'body'] }\n\
                compress = true\nresponse.json.remove = 'secret'\n[[route]]\n\
                match = 'PUT /**'\nservice = 'up'";
    let (gateway, origin, _) = serving(keys, &[]).await;
    let main = gateway.main();
    let pad = "a".repeat(2000);
    let first = send(
        main,
        "GET /",
        &[
            SAYS_JSON,
            "say: etag: \"v1\"",
            &format!(r#"body: {{"secret":1,"a":"{pad}"}}"#),
        ],
        "",
    )
    .await;

    let tag = first.fields.get("etag").expect("a tag");
    let expected = format!(r#"{{"a":"{pad}"}}"#);
    assert!(
        tag.starts_with("\"v1~e") && first.text() == expected,
        "{first:?}"
    );

    for fields in [&["range: bytes=0-11"], &["if-none-match: \"v1\""]] {
        assert_eq!(send(main, "GET /", fields, "").await.text(), expected);
    }

    let held = send(
        main,
        "GET /",
        &[&format!("if-none-match: \"other\", {tag}")],
        "",
    )
    .await;
    assert_eq!((held.status, held.fields.get("etag")), (304, Some(tag)));

    let head = send(main, "HEAD /", &[], "").await;
    assert_eq!(
        (head.fields.get("etag"), head.fields.get("content-length")),
        (Some(tag), None)
    );

    let packed = send(main, "GET /", &["accept-encoding: gzip"], "").await;
    assert_eq!(
        (packed.fields.get("etag"), origin.count()),
        (Some(&*format!("{}~gzip\"", tag.trim_end_matches('"'))), 1)
    );

    send(main, "PUT /", &[&format!("if-match: {tag}")], "").await;
    assert_eq!(origin.requests()[1].fields.get("if-match"), Some("\"v1\""));
}

#[tokio::test]
async fn a_large_body_is_changed_like_a_small_one() {
    let (gateway, _origin, _) = serving(
        "request.json.remove = 'a'\nresponse.json.rename.b = 'c'",
        &[],
    )
    .await;

    let list = |item: &str| format!("[{}]", vec![item; 20_000].join(","));
    assert_eq!(
        send(
            gateway.main(),
            "POST /",
            &[JSON, SAYS_JSON],
            list(r#"{"a":1,"b":2}"#)
        )
        .await
        .text(),
        list(r#"{"c":2}"#)
    );
}

#[tokio::test]
async fn the_service_of_one_version_serves_another() {
    let origin = mirror().await;
    let gateway = Gateway::start(&format!(
        "service.up.endpoints = ['{}']\n[[route]]\nmatch = '/{{version}}'\napi = 'a'\n\
         response.json.remove = 'data.cost'\n\
         [api.a.versions]\nv2.service = 'up'\n\
         v1 = {{ service = 'up', request.json = {{ rename.qty = 'count', wrap = 'data' }}, \
         response.json = {{ unwrap = 'data', rename.count = 'qty' }} }}",
        origin.url()
    ))
    .await;

    assert_eq!(
        send(
            gateway.main(),
            "POST /v1",
            &[JSON, SAYS_JSON],
            r#"{"qty":1,"cost":2}"#
        )
        .await
        .text(),
        r#"{"qty":1}"#
    );
    assert_eq!(last_body(&origin), r#"{"data":{"count":1,"cost":2}}"#);
    assert_eq!(
        send(
            gateway.main(),
            "POST /v2",
            &[JSON, SAYS_JSON],
            last_body(&origin)
        )
        .await
        .text(),
        r#"{"data":{"count":1}}"#
    );
}

#[tokio::test]
async fn explain_shows_what_the_endpoint_would_get_without_its_secrets() {
    let (gateway, origin, _) = serving(
        "request.json = { remove = 'a', set.key = { env = 'SCRAPER' } }",
        &[],
    )
    .await;

    let question =
        json!({ "method": "POST", "url": "http://a/", "body": r#"{"a":1,"b":2}"# }).to_string();
    let explained = admin(&gateway, "POST /v1/explain", &question).await.json();
    assert_eq!(
        (&explained["body"]["sends"], origin.count()),
        (&json!(r#"{"b":2,"key":"••••"}"#), 0),
        "{explained}"
    );

    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/bodies.toml");
    let explain = async |path, body| {
        let output = peers::shoal(
            &["explain", "--on", example, "POST", path, "--body", "-"],
            &[],
            body,
        )
        .await;
        peers::printed(&output)
    };

    let said = explain(
        "http://a/legacy/a%26b",
        r#"{"items":[{"name":"<tea>","qty":2}]}"#,
    )
    .await;
    assert!(
        said.contains(
            "bytes, text/xml):\n\
             <order shop=\"a&amp;b\" note=\"\">\n  <item count=\"2\">&lt;tea&gt;</item>"
        ),
        "{said}"
    );

    let said = explain(
        "http://a/v2/orders",
        r#"{"items":[{"name":"tea","qty":0}]}"#,
    )
    .await;
    assert!(
        said.contains("orders:createOrder")
            && said.contains("would reject 400 E4003: body /items/0/qty"),
        "{said}"
    );
}

#[tokio::test]
async fn a_body_that_an_edit_made_personal_has_a_validator_of_its_own() {
    let (gateway, origin, _) = serving("response.json.set.for = '{header.who}'", &[]).await;
    let ask = async |fields: &[&str]| {
        send(
            gateway.main(),
            "GET /",
            &[&[SAYS_JSON, "say: etag: \"7\"", "body: {}"], fields].concat(),
            "",
        )
        .await
    };

    let held = format!(
        "if-none-match: {}",
        ask(&["who: ann"]).await.fields.all("etag").concat()
    );

    for (who, told) in [("who: ann", Some("\"7\"")), ("who: bob", None)] {
        ask(&[
            who,
            &held,
            "if-modified-since: Thu, 01 Jan 2026 00:00:00 GMT",
        ])
        .await;

        let sent = origin.last().fields;
        assert_eq!(
            (sent.get("if-none-match"), sent.get("if-modified-since")),
            (told, None),
            "{who}"
        );
    }
}

#[tokio::test]
async fn text_with_accents_reaches_the_endpoint_in_headers() {
    let (gateway, origin, _) = serving(
        "request.set = { x-a = 'Büro', x-b = 'in {query.city}', x-c = '{header.who}' }",
        &[],
    )
    .await;
    send(gateway.main(), "GET /?city=K%C3%B6ln", &["who: Jörg"], "").await;
    let sent = origin.request().fields;

    // The endpoint keeps each byte as a character.
    let text = |name| {
        String::from_utf8(
            sent.all(name)
                .concat()
                .chars()
                .map(|byte| byte as u8)
                .collect(),
        )
        .expect("it is UTF-8")
    };
    assert_eq!(["x-a", "x-b", "x-c"].map(text), ["Büro", "in Köln", "Jörg"]);
}
