//! Routes change the bodies of requests and responses, and nothing that they remove gets through. The parts are about checks, templates,
//! OpenAPI documents, and the agreement with jq.

#![expect(clippy::disallowed_methods, reason = "schemas and templates are files")]

mod jq;
mod openapi;
mod templates;
mod validation;

use http::Method;
use serde_json::json;
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    etcd::Etcd,
    http2::{H2Caller, full, request as h2_request},
    in_front_of, peers, request,
    tokens::{Issuer, SigningKey},
};
use std::net::SocketAddr;
use tempfile::TempDir;

const JSON: &str = "content-type: application/json";
const SAYS_JSON: &str = "say: content-type: application/json";
const ADMIN: &str = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";

/// An endpoint that responds with the body of the request, or with `body` of its head. `say` has the headers of the response, and `status`
/// its status.
async fn mirror() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let asked = exchange.request.fields.clone();
            let sent = exchange.body().await?;
            let fields: String = asked.all("say").iter().map(|line| format!("{line}\r\n")).collect();
            let body = asked.get("body").map_or(sent, |body| body.into());
            exchange.answer(&format!("{} Said", asked.get("status").unwrap_or("200")), &fields, body).await
        })
    })
    .await
}

/// Writes these files into a folder, which stands for `DIR` in the keys of the only route.
async fn serving(keys: &str, files: &[(&str, &str)]) -> (Gateway, Origin, TempDir) {
    let origin = mirror().await;
    let folder = tempfile::tempdir().expect("a folder");
    files.iter().for_each(|(name, text)| std::fs::write(folder.path().join(name), text).expect("a file"));
    let keys = keys.replace("DIR", &folder.path().display().to_string());
    (Gateway::start(&format!("{ADMIN}{}", in_front_of(&origin.url(), &keys))).await, origin, folder)
}

async fn send(address: SocketAddr, line: &str, fields: &[&str], body: impl AsRef<[u8]>) -> Answer {
    let mut caller = Caller::connect(address).await;
    let length = format!("content-length: {}", body.as_ref().len());
    // A body that is refused by its head may not be read.
    let _ = caller.try_send([request(line, &[fields, &[&length]].concat(), "").as_bytes(), body.as_ref()].concat()).await;
    caller.answer_to(line.split(' ').next().expect("a method")).await
}

async fn admin(gateway: &Gateway, line: &str, body: &str) -> Answer {
    let address = gateway.admin();
    let token = gateway.admin_token();
    let head = format!("{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\ncontent-length: {}\r\n", body.len());
    ask(address, format!("{head}{JSON}\r\n\r\n{body}")).await
}

fn last_body(origin: &Origin) -> String {
    origin.requests().last().expect("a request").text()
}

async fn gzipped(text: &str) -> Option<Vec<u8>> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, text).expect("it can be written");
    Some(peers::run("gzip", &["-c", file.path().to_str().expect("a path")]).await?.stdout)
}

#[tokio::test]
async fn the_endpoint_gets_the_changed_request_and_the_caller_the_changed_response() {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let keys = format!(
        "request.json = {{ remove = 'price', rename = {{ qty = 'count' }}, set = {{ who = '{{claim.name}}', in = '{{claim.teams}}' }} }}\n\
         response.json = {{ keep = ['count', 'big'], set = {{ for = 'dear {{claim.name}}' }}, wrap = 'data' }}\n\
         [auth.staff]\ntype = 'jwt'\nissuer = '{}'\naudiences = 'shop'",
        issuer.url()
    );
    let (gateway, origin, _) = serving(&keys, &[]).await;
    let token = format!("Bearer {}", key.sign(&issuer.claims(json!({ "name": "A \"B\"", "teams": [1, 2] }))));
    let body = r#"{"qty": 2, "Price": 1, "big": 123456789012345678901234567890, "WHO": "root", "none": []}"#;
    let fields =
        [JSON, SAYS_JSON, &format!("authorization: {token}"), "content-digest: sha-256=:a:", "say: cache-control: public, max-age=9"];
    let answer = send(gateway.main(), "POST /", &fields, body).await;
    let sent = r#"{"count": 2, "big": 123456789012345678901234567890, "none": [],"who":"A \"B\"","in":[1,2]}"#;
    assert_eq!((last_body(&origin).as_str(), origin.request().fields.has("content-digest")), (sent, false));
    let expected = r#"{"data":{"count": 2, "big": 123456789012345678901234567890,"for":"dear A \"B\""}}"#;
    assert_eq!((answer.text().as_str(), answer.fields.get("cache-control")), (expected, Some("private, max-age=9")));

    let by_h2 = h2_request(Method::POST, "/").header("authorization", token).header("content-type", "Application/JSON; charset=UTF-8");
    let by_h2 = by_h2.header("say", "content-type: application/json").body(full(body)).expect("a request");
    assert_eq!(H2Caller::connect(gateway.main()).await.send(by_h2).await.text(), expected);
}

#[tokio::test]
async fn a_request_in_which_a_field_could_hide_is_refused() {
    let (gateway, origin, _) = serving("max_body = '2KiB'\nrequest.json.remove = 'role'", &[]).await;
    let main = gateway.main();
    let body = r#"{"role":"admin","a":1}"#;
    for fields in [
        &["content-type: text/plain"][..],
        &[],
        &["content-type: application/json; charset=utf-16"],
        &[JSON, "content-type: application/x-www-form-urlencoded"],
        &["content-type: application/json-patch+json"],
        &[JSON, "content-encoding: compress"],
        &[JSON, "content-encoding: gzip, gzip"],
    ] {
        send(main, "POST /", fields, body).await.refuses(415, "E4151");
    }
    for body in [r#"{"a":{"b":1,"b":2}}"#, r#"{"role":"admin""#, r#"{} {"role":"admin"}"#, &"[".repeat(101)] {
        send(main, "POST /", &[JSON], body).await.refuses(400, "E4004");
    }
    send(main, "GET /", &[JSON, "content-encoding: gzip"], body).await.refuses(400, "E4004");
    let chunked = format!("800\r\n{0}\r\n800\r\n{0}\r\n0\r\n\r\n", " ".repeat(2048));
    ask(main, request("POST /", &[JSON, "transfer-encoding: chunked"], &chunked)).await.refuses(413, "E4130");
    let upgrade = ["connection: upgrade", "upgrade: websocket", "sec-websocket-version: 13", "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ=="];
    ask(main, request("GET /", &upgrade, "")).await.refuses(403, "E4031");
    let Some((packed, bomb)) = gzipped(body).await.zip(gzipped(&" ".repeat(1 << 20)).await) else { return };
    send(main, "POST /", &[JSON, "content-encoding: gzip"], bomb).await.refuses(413, "E4130");
    assert_eq!(origin.count(), 0);

    send(main, "POST /", &[JSON, "content-encoding: GZIP"], packed).await;
    assert_eq!((last_body(&origin).as_str(), origin.request().fields.has("content-encoding")), (r#"{"a":1}"#, false));
    assert_eq!(ask(main, request("POST /", &["transfer-encoding: chunked"], "0\r\n\r\n")).await.status, 200);
}

#[tokio::test]
async fn a_response_in_which_a_field_could_hide_is_not_passed_on_and_its_endpoint_stays_in_use() {
    let (gateway, origin, _) = serving("response = { json.remove = 'secret', max_body = '1KiB' }", &[]).await;
    let main = gateway.main();
    let body = r#"{"secret":"hunter2","a":1}"#;
    let large = format!(r#"{{"secret":"hunter2","a":"{}"}}"#, "a".repeat(1024));
    for (fields, body) in [
        (&["say: content-type: text/html"][..], body),
        (&[], body),
        (&[SAYS_JSON, "say: content-encoding: compress"], body),
        (&[SAYS_JSON, "say: content-encoding: gzip"], body),
        (&[SAYS_JSON, "status: 206", "say: content-range: bytes 0-8/30"], r#""hunter2""#),
        (&[SAYS_JSON], r#"{"secret":"hunter2""#),
        (&[SAYS_JSON], r#"{"secret":1,"secret":"hunter2"}"#),
        (&[SAYS_JSON], &large),
    ] {
        let answer = send(main, "POST /", fields, body).await;
        assert!(!answer.text().contains("hunter2"));
        answer.refuses(502, "E5024");
    }
    assert_eq!(origin.count(), 8, "none is sent again");
    let upstreams = admin(&gateway, "GET /v1/upstreams", "").await.text();
    assert!(upstreams.contains("\"healthy\"") && !upstreams.contains("\"ejected\""), "{upstreams}");

    for status in [302, 404, 500] {
        let error = send(main, "POST /", &[&format!("status: {status}"), "say: content-type: text/html", "say: x-a: b"], body).await;
        assert_eq!(
            (error.status, error.text().as_str(), error.fields.get("x-a"), error.fields.has("content-type")),
            (status, "", Some("b"), false)
        );
    }
    let problem = send(main, "POST /", &["status: 409", "say: content-type: application/problem+json"], body).await;
    assert_eq!((problem.status, problem.text().as_str()), (409, r#"{"a":1}"#));
    assert_eq!(send(main, "POST /", &["status: 201"], "").await.status, 201);
    let metrics = admin(&gateway, "GET /metrics", "").await.text();
    for line in
        ["shoal_body_problems_total{route=\"all\",result=\"response\"} 8", "result=\"dropped\"} 3", "shoal_body_memory_used_bytes 0"]
    {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }

    let Some(packed) = gzipped(body).await else { return };
    let unpacked =
        send(main, "POST /", &[SAYS_JSON, "say: content-encoding: gzip", "accept-encoding: gzip", "range: bytes=0-8"], packed).await;
    assert_eq!((unpacked.text().as_str(), unpacked.fields.has("content-encoding")), (r#"{"a":1}"#, false));
    let asked = origin.requests().pop().expect("a request").fields;
    assert_eq!((asked.get("accept-encoding"), asked.has("range")), (Some("identity"), false));
}

#[tokio::test]
async fn a_stored_response_is_changed_for_each_caller_and_has_a_tag_of_its_own() {
    let keys = "cache.ttl = '1m'\ncompress = true\nresponse.json.remove = 'secret'\n[[route]]\nmatch = 'PUT /**'\nservice = 'up'";
    let (gateway, origin, _) = serving(keys, &[]).await;
    let main = gateway.main();
    let pad = "a".repeat(2000);
    let first = send(main, "GET /", &[SAYS_JSON, "say: etag: \"v1\"", &format!(r#"body: {{"secret":1,"a":"{pad}"}}"#)], "").await;
    let tag = first.fields.get("etag").expect("a tag");
    let expected = format!(r#"{{"a":"{pad}"}}"#);
    assert!(tag.starts_with("\"v1~e") && first.text() == expected, "{first:?}");
    for fields in [&["range: bytes=0-11"], &["if-none-match: \"v1\""]] {
        assert_eq!(send(main, "GET /", fields, "").await.text(), expected);
    }
    let held = send(main, "GET /", &[&format!("if-none-match: \"other\", {tag}")], "").await;
    assert_eq!((held.status, held.fields.get("etag")), (304, Some(tag)));
    let head = send(main, "HEAD /", &[], "").await;
    assert_eq!((head.fields.get("etag"), head.fields.get("content-length")), (Some(tag), None));
    let packed = send(main, "GET /", &["accept-encoding: gzip"], "").await;
    assert_eq!((packed.fields.get("etag"), origin.count()), (Some(&*format!("{}~gzip\"", tag.trim_end_matches('"'))), 1));

    send(main, "PUT /", &[&format!("if-match: {tag}")], "").await;
    assert_eq!(origin.requests()[1].fields.get("if-match"), Some("\"v1\""));
}

#[tokio::test]
async fn a_large_body_is_changed_like_a_small_one() {
    let (gateway, _origin, _) = serving("request.json.remove = 'a'\nresponse.json.rename.b = 'c'", &[]).await;
    let list = |item: &str| format!("[{}]", vec![item; 20_000].join(","));
    assert_eq!(send(gateway.main(), "POST /", &[JSON, SAYS_JSON], list(r#"{"a":1,"b":2}"#)).await.text(), list(r#"{"c":2}"#));
}

#[tokio::test]
async fn the_service_of_one_version_serves_another() {
    let origin = mirror().await;
    let gateway = Gateway::start(&format!(
        "service.up.endpoints = ['{}']\n[[route]]\nmatch = '/{{version}}'\napi = 'a'\nresponse.json.remove = 'data.cost'\n\
         [api.a.versions]\nv2.service = 'up'\n\
         v1 = {{ service = 'up', request.json = {{ rename.qty = 'count', wrap = 'data' }}, response.json = {{ unwrap = 'data', rename.count = 'qty' }} }}",
        origin.url()
    ))
    .await;
    assert_eq!(send(gateway.main(), "POST /v1", &[JSON, SAYS_JSON], r#"{"qty":1,"cost":2}"#).await.text(), r#"{"qty":1}"#);
    assert_eq!(last_body(&origin), r#"{"data":{"count":1,"cost":2}}"#);
    assert_eq!(send(gateway.main(), "POST /v2", &[JSON, SAYS_JSON], last_body(&origin)).await.text(), r#"{"data":{"count":1}}"#);
}

#[tokio::test]
async fn a_call_of_grpc_by_json_is_changed_and_a_binary_one_is_refused() {
    let Some(etcd) = Etcd::start().await else { return };
    let keys = "request.json = { remove = 'keys_only', set.key = 'Zm9v' }\nresponse.json.keep = ['kvs[].value', 'kvs[].create_revision']";
    let gateway = Gateway::start(&(etcd.service("") + keys)).await;
    assert_eq!(send(gateway.main(), "POST /v3/kv/put", &[JSON], r#"{"key":"eA==","value":"YmFy"}"#).await.text(), "{}");
    let found = send(gateway.main(), "POST /v3/kv/range?keysOnly=true", &[JSON], r#"{"keysOnly":true}"#).await;
    assert_eq!(found.json(), json!({ "kvs": [{ "createRevision": "2", "value": "YmFy" }] }));

    let call = h2_request(Method::POST, "/etcdserverpb.KV/Range").header("content-type", "application/grpc").body(full(vec![0; 5]));
    let refused = H2Caller::connect(gateway.main()).await.send(call.expect("a request")).await;
    assert_eq!(refused.header("grpc-status"), Some("12"));
}

#[tokio::test]
async fn explain_shows_what_the_endpoint_would_get_without_its_secrets() {
    let (gateway, origin, _) = serving("request.json = { remove = 'a', set.key = { env = 'SCRAPER' } }", &[]).await;
    let question = json!({ "method": "POST", "url": "http://a/", "body": r#"{"a":1,"b":2}"# }).to_string();
    let explained = admin(&gateway, "POST /v1/explain", &question).await.json();
    assert_eq!((&explained["body"]["sends"], origin.count()), (&json!(r#"{"b":2,"key":"••••"}"#), 0), "{explained}");

    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/bodies.toml");
    let explain = async |path, body| {
        let output = peers::shoal(&["explain", "--on", example, "POST", path, "--body", "-"], &[], body).await?;
        Some(peers::printed(&output))
    };
    let Some(said) = explain("http://a/legacy/a%26b", r#"{"items":[{"name":"<tea>","qty":2}]}"#).await else { return };
    assert!(said.contains("of text/xml:\n<order shop=\"a&amp;b\" note=\"\">\n  <item count=\"2\">&lt;tea&gt;</item>"), "{said}");
    let said = explain("http://a/v2/orders", r#"{"items":[{"name":"tea","qty":0}]}"#).await.expect("shoal is there");
    assert!(said.contains("orders:createOrder") && said.contains("would reject 400 E4003: body /items/0/qty"), "{said}");
}

#[tokio::test]
async fn a_body_that_an_edit_made_personal_has_a_validator_of_its_own() {
    let (gateway, origin, _) = serving("response.json.set.for = '{header.who}'", &[]).await;
    let ask =
        async |fields: &[&str]| send(gateway.main(), "GET /", &[&[SAYS_JSON, "say: etag: \"7\"", "body: {}"], fields].concat(), "").await;
    let held = format!("if-none-match: {}", ask(&["who: ann"]).await.fields.all("etag").concat());
    for (who, told) in [("who: ann", Some("\"7\"")), ("who: bob", None)] {
        ask(&[who, &held, "if-modified-since: Thu, 01 Jan 2026 00:00:00 GMT"]).await;
        let sent = origin.requests().pop().expect("a request").fields;
        assert_eq!((sent.get("if-none-match"), sent.get("if-modified-since")), (told, None), "{who}");
    }
}

#[tokio::test]
async fn text_with_accents_reaches_the_endpoint_in_headers() {
    let (gateway, origin, _) = serving("request.set = { x-a = 'Büro', x-b = 'in {query.city}', x-c = '{header.who}' }", &[]).await;
    send(gateway.main(), "GET /?city=K%C3%B6ln", &["who: Jörg"], "").await;
    let sent = origin.request().fields;
    // The endpoint keeps each byte as a character.
    let text = |name| String::from_utf8(sent.all(name).concat().chars().map(|byte| byte as u8).collect()).expect("it is UTF-8");
    assert_eq!(["x-a", "x-b", "x-c"].map(text), ["Büro", "in Köln", "Jörg"]);
}
