//! Nothing that a route removes from a body gets through, also if gzip has compressed it.

mod jq;

use http::Method;
use serde_json::json;
use shoal_tests::{
    Gateway, ask,
    etcd::Etcd,
    http2::{H2Caller, full, request as h2_request},
    peers, request,
    setups::bodies::{JSON, SAYS_JSON, admin, last_body, send, serving},
};

async fn gzipped(text: &str) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, text).expect("it can be written");
    peers::run("gzip", &["-c", file.path().to_str().expect("a path")])
        .await
        .stdout
}

#[tokio::test]
async fn a_request_in_which_a_field_could_hide_is_refused() {
    let (gateway, origin, _) =
        serving("max_body = '2KiB'\nrequest.json.remove = 'role'", &[]).await;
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
        send(main, "POST /", fields, body)
            .await
            .refuses(415, "E4151");
    }

    for body in [
        r#"{"a":{"b":1,"b":2}}"#,
        r#"{"role":"admin""#,
        r#"{} {"role":"admin"}"#,
        &"[".repeat(101),
    ] {
        send(main, "POST /", &[JSON], body)
            .await
            .refuses(400, "E4004");
    }

    send(main, "GET /", &[JSON, "content-encoding: gzip"], body)
        .await
        .refuses(400, "E4004");

    let chunked = format!("800\r\n{0}\r\n800\r\n{0}\r\n0\r\n\r\n", " ".repeat(2048));
    ask(
        main,
        request("POST /", &[JSON, "transfer-encoding: chunked"], &chunked),
    )
    .await
    .refuses(413, "E4130");

    let upgrade = [
        "connection: upgrade",
        "upgrade: websocket",
        "sec-websocket-version: 13",
        "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==",
    ];
    ask(main, request("GET /", &upgrade, ""))
        .await
        .refuses(403, "E4031");

    let packed = gzipped(body).await;
    let bomb = gzipped(&" ".repeat(1 << 20)).await;
    send(main, "POST /", &[JSON, "content-encoding: gzip"], bomb)
        .await
        .refuses(413, "E4130");
    assert_eq!(origin.count(), 0);

    send(main, "POST /", &[JSON, "content-encoding: GZIP"], packed).await;
    assert_eq!(
        (
            last_body(&origin).as_str(),
            origin.request().fields.has("content-encoding")
        ),
        (r#"{"a":1}"#, false)
    );
    assert_eq!(
        ask(
            main,
            request("POST /", &["transfer-encoding: chunked"], "0\r\n\r\n")
        )
        .await
        .status,
        200
    );
}

#[tokio::test]
async fn a_response_in_which_a_field_could_hide_is_not_passed_on_and_its_endpoint_stays_in_use() {
    let (gateway, origin, _) = serving(
        "response = { json.remove = 'secret', max_body = '1KiB' }",
        &[],
    )
    .await;

    let main = gateway.main();
    let body = r#"{"secret":"hunter2","a":1}"#;
    let large = format!(r#"{{"secret":"hunter2","a":"{}"}}"#, "a".repeat(1024));
    for (fields, body) in [
        (&["say: content-type: text/html"][..], body),
        (&[], body),
        (&[SAYS_JSON, "say: content-encoding: compress"], body),
        (&[SAYS_JSON, "say: content-encoding: gzip"], body),
        (
            &[SAYS_JSON, "status: 206", "say: content-range: bytes 0-8/30"],
            r#""hunter2""#,
        ),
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
    assert!(
        upstreams.contains("\"healthy\"") && !upstreams.contains("\"ejected\""),
        "{upstreams}"
    );

    for status in [302, 404, 500] {
        let error = send(
            main,
            "POST /",
            &[
                &format!("status: {status}"),
                "say: content-type: text/html",
                "say: x-a: b",
            ],
            body,
        )
        .await;
        assert_eq!(
            (
                error.status,
                error.text().as_str(),
                error.fields.get("x-a"),
                error.fields.has("content-type")
            ),
            (status, "", Some("b"), false)
        );
    }

    let problem = send(
        main,
        "POST /",
        &["status: 409", "say: content-type: application/problem+json"],
        body,
    )
    .await;
    assert_eq!(
        (problem.status, problem.text().as_str()),
        (409, r#"{"a":1}"#)
    );
    assert_eq!(send(main, "POST /", &["status: 201"], "").await.status, 201);

    let metrics = admin(&gateway, "GET /metrics", "").await.text();
    for line in [
        "shoal_body_problems_total{route=\"all\",result=\"response\"} 8",
        "result=\"dropped\"} 3",
        "shoal_body_memory_used_bytes 0",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }

    let packed = gzipped(body).await;
    let unpacked = send(
        main,
        "POST /",
        &[
            SAYS_JSON,
            "say: content-encoding: gzip",
            "accept-encoding: gzip",
            "range: bytes=0-8",
        ],
        packed,
    )
    .await;

    assert_eq!(
        (
            unpacked.text().as_str(),
            unpacked.fields.has("content-encoding")
        ),
        (r#"{"a":1}"#, false)
    );

    let asked = origin.requests().pop().expect("a request").fields;
    assert_eq!(
        (asked.get("accept-encoding"), asked.has("range")),
        (Some("identity"), false)
    );
}

#[tokio::test]
async fn a_call_of_grpc_by_json_is_changed_and_a_binary_one_is_refused() {
    let etcd = Etcd::start().await;
    let keys = "request.json = { remove = 'keys_only', set.key = 'Zm9v' }\n\
                response.json.keep = ['kvs[].value', 'kvs[].create_revision']";
    let gateway = Gateway::start(&(etcd.service("") + keys)).await;
    assert_eq!(
        send(
            gateway.main(),
            "POST /v3/kv/put",
            &[JSON],
            r#"{"key":"eA==","value":"YmFy"}"#
        )
        .await
        .text(),
        "{}"
    );

    let found = send(
        gateway.main(),
        "POST /v3/kv/range?keysOnly=true",
        &[JSON],
        r#"{"keysOnly":true}"#,
    )
    .await;
    assert_eq!(
        found.json(),
        json!({ "kvs": [{ "createRevision": "2", "value": "YmFy" }] })
    );

    let call = h2_request(Method::POST, "/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .body(full(vec![0; 5]));
    let refused = H2Caller::connect(gateway.main())
        .await
        .send(call.expect("a request"))
        .await;
    assert_eq!(refused.header("grpc-status"), Some("12"));
}
