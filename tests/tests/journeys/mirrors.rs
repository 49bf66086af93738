//! Copies of requests for other services, and the comparison of their answers.

use serde_json::{Value, json};
use shoal_tests::{
    Caller, Gateway, Origin, ask,
    cluster::{Cluster, Node},
    get,
    ports::unused_address,
    request,
    setups::mirrors::{differences, is_checked, mirrored, report},
    wait::until,
};

async fn start(text: &str) -> (Node, Cluster) {
    let cluster = Cluster::new();
    (cluster.founder("a", "eu").with(text).start().await, cluster)
}

fn post(target: &str, body: &str) -> String {
    request(
        &format!("POST {target}"),
        &[&format!("content-length: {}", body.len())],
        body,
    )
}

/// Answers with the JSON that `make` gives for the target.
async fn answering(make: fn(&str) -> (&'static str, Value)) -> Origin {
    Origin::start(move |exchange| {
        Box::pin(async move {
            exchange.body().await?;
            let (status, body) = make(&exchange.request.target);
            exchange
                .answer(
                    status,
                    "content-type: application/json\r\n",
                    body.to_string(),
                )
                .await
        })
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_the_request_as_the_service_gets_it_with_the_credentials_and_the_host_of_the_mirror()
 {
    let present = Origin::ok().await;
    let next = Origin::saying("503 Busy", "no").await;
    let text = format!(
        "[service.up]\nendpoints = ['{}']\n\
         credentials = {{ type = 'header', name = 'x-old', value.env = 'TOKEN' }}\n\
         [service.next]\nendpoints = ['{1}', '{2}']\nhost = 'next.test'\nbase_path = '/v2'\n\
         credentials = {{ type = 'header', name = 'x-new', value.env = 'SCRAPER' }}\n\
         [[route]]\nmatch = '/api/**'\nservice = 'up'\nmirror = 'next'\n\
         request.strip_prefix = '/api'\nlimit = '3/h per client_ip'",
        present.url(),
        next.url(),
        next.url().replace("127.0.0.1", "localhost"),
    );

    let gateway = Gateway::start(&text).await;
    assert_eq!(
        ask(gateway.main(), post("/api/written", "x")).await.status,
        200
    );

    for path in ["/api/a?b=c", "/api/last"] {
        assert_eq!(
            ask(
                gateway.main(),
                request(&format!("GET {path}"), &["x-shoal-copy: forged"], "")
            )
            .await
            .text(),
            "ok"
        );
    }

    assert_eq!(get(gateway.main(), "/api/refused").await.status, 429);
    next.until("the last copy", |heard| heard.target == "/v2/last")
        .await;

    let copy = next
        .until("the first copy", |heard| heard.target == "/v2/a?b=c")
        .await;
    let original = &present.requests()[1];
    assert_eq!(
        ["host", "x-old", "x-shoal-copy"].map(|name| copy.fields.get(name)),
        [Some("next.test"), None, Some("mirror")]
    );
    assert!(copy.fields.get("x-new").is_some() && original.fields.get("x-shoal-copy").is_none());

    for name in ["x-request-id", "x-forwarded-for"] {
        assert_eq!(copy.fields.get(name), original.fields.get(name));
    }

    assert_eq!(
        next.count(),
        2,
        "neither a write nor a refused request is copied, and no copy is retried"
    );
}

#[tokio::test(start_paused = true)]
async fn bodies_are_copied_however_they_come_and_one_that_is_too_large_only_reaches_the_service() {
    let present = Origin::echo().await;
    let next = Origin::ok().await;
    let route = "max_body = '2MiB'\nmirror = { service = 'next', methods = ['POST', 'PUT'] }";
    let (node, _cluster) = start(&mirrored(&present.url(), &next.url(), route)).await;
    let chunked = request(
        "PUT /chunked",
        &["transfer-encoding: chunked"],
        "2\r\nab\r\n1\r\nc\r\n0\r\n\r\n",
    );

    let large = "x".repeat((1 << 20) + 1);
    for (sent, body) in [
        (post("/large", &large), &*large),
        (post("/plain", "abc"), "abc"),
        (chunked, "abc"),
        (post("/empty", ""), ""),
    ] {
        assert_eq!(ask(node.main(), sent).await.text(), body);
    }

    report(&node, "answered", 3, |report| {
        report["copies"]["too_large"] == 1
    })
    .await;

    let mut heard: Vec<_> = next
        .requests()
        .iter()
        .map(|it| format!("{} {}", it.target, it.text()))
        .collect();
    heard.sort();
    assert_eq!(heard, ["/chunked abc", "/empty ", "/plain abc"]);
}

#[tokio::test(start_paused = true)]
async fn mirrors_that_hang_or_are_dead_change_no_answer_and_their_copies_stay_within_their_memory()
{
    let present = Origin::ok().await;
    let hanging = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let mirrors = "mirror = [{ service = 'next', methods = 'POST', compare = true }, \
                   { service = 'stopped', methods = 'POST' }]";
    let dead = format!(
        "[service.stopped]\nendpoints = ['http://{}']\n",
        unused_address()
    );

    let (node, _cluster) =
        start(&(dead + &mirrored(&present.url(), &hanging.url(), mirrors))).await;
    let mut caller = Caller::connect(node.main()).await;
    let body = "x".repeat(600_000);
    for number in 0..400 {
        assert_eq!(
            caller
                .ask(post("/", if number < 120 { &body } else { "small" }))
                .await
                .text(),
            "ok"
        );
    }

    let used = node.metric("shoal_mirror_memory_used_bytes").await;
    assert!(used > 32e6 && used <= f64::from(64 << 20), "{used}");
    assert!(hanging.open() <= 200);

    let page = node.get("/v1/cluster/mirrors").await.json();
    assert!(
        page["items"][0]["copies"]["full"].as_u64() >= Some(100)
            && page["items"][1]["copies"]["failed"].as_u64() > Some(0),
        "{page}"
    );

    let usage = node
        .until_page("/v1/usage?by=none", |usage| {
            usage["items"][0]["requests"].as_u64() >= Some(400)
        })
        .await;
    assert_eq!(usage["items"][0]["requests"], 400);
}

#[tokio::test(start_paused = true)]
async fn only_what_the_service_answers_is_copied_beside_a_cache_and_a_queue() {
    let present = Origin::ok().await;
    let next = Origin::ok().await;
    let route = "cache.ttl = '1h'\nenqueue = 'jobs'\n\
                 mirror = { service = 'next', methods = ['GET', 'POST'] }\n[queue.jobs]\n\
                 deliver.service = 'up'";
    let (node, _cluster) = start(&mirrored(&present.url(), &next.url(), route)).await;
    assert_eq!(
        ask(
            node.main(),
            request(
                "POST /later",
                &["prefer: respond-async", "content-length: 0"],
                ""
            )
        )
        .await
        .status,
        202
    );

    for path in ["/a", "/a", "/a", "/b"] {
        assert_eq!(get(node.main(), path).await.text(), "ok");
    }

    until("the delivery", || present.count() == 3).await;
    report(&node, "answered", 2, |_| true).await;
    assert_eq!(next.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_report_has_statuses_and_kinds_of_differences_and_neither_values_nor_names_that_callers_chose()
 {
    fn body(target: &str, value: u8) -> Value {
        let user = target.rsplit(['/', '=']).next().unwrap_or_default();
        json!({
            "by_user": { user: value, "ann@hush.test": value },
            "echo": { "hush": value },
            "updated": value,
            "same": 1,
        })
    }

    let present = answering(|target| {
        (
            "200 OK",
            json!({ "gone": 1, "id": 1, "list": [1], "whole": 1, "rest": body(target, 1) }),
        )
    })
    .await;

    let next = answering(|target| match target {
        "/missing?hush" => ("404 Not Found", json!({})),
        _ => (
            "200 OK",
            json!({
                "rest": body(target, 2),
                "whole": 1.0,
                "list": [1, 2],
                "id": "hush",
                "new": 1,
            }),
        ),
    })
    .await;

    let route = "mirror = { service = 'next', compare = true, ignore = '**.updated' }";
    let (node, _cluster) = start(&mirrored(&present.url(), &next.url(), route)).await;
    for target in [
        "/missing?hush",
        "/a?hush=hush_a",
        "/b?hush=hush_b",
        "/c?hush=hush_c",
    ] {
        assert_eq!(get(node.main(), target).await.status, 200);
    }

    let report = report(&node, "compared", 4, is_checked).await;
    let expected = [
        "*.*.*: other value",
        "*: added",
        "*: missing",
        "*: other length",
        "*: other type",
        ": status 200 -> 404",
    ];
    assert_eq!(differences(&report, false), expected);
    assert!(!report.to_string().contains("hush"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn with_a_document_differences_are_by_operation_and_have_only_its_names() {
    let present = answering(|_| ("200 OK", json!({ "total": 1, "notes": { "alice": 1 } }))).await;
    let next = answering(|_| ("200 OK", json!({ "total": 2, "notes": { "alice": 2 } }))).await;
    let answer = json!({
        "description": "",
        "content": {
            "application/json": { "schema": { "properties": { "total": {}, "notes": {} } } },
        },
    });

    let api = json!({
        "openapi": "3.1.0",
        "paths": {
            "/cart": { "post": { "operationId": "addToCart", "responses": { "200": answer } } },
        },
    });

    let file = tempfile::Builder::new()
        .suffix(".json")
        .tempfile()
        .expect("a file");
    std::fs::write(&file, api.to_string()).expect("it can be written");

    let route = format!(
        "openapi = {:?}\nmirror = {{ service = 'next', compare = true, methods = 'POST' }}",
        file.path()
    );
    let (node, _cluster) = start(&mirrored(&present.url(), &next.url(), &route)).await;
    assert_eq!(ask(node.main(), post("/cart", "")).await.status, 200);

    let report = report(&node, "compared", 1, |_| true).await;
    assert_eq!(
        differences(&report, false),
        ["notes.*: other value", "total: other value"]
    );
    assert_eq!(
        (&report["differences"][0]["operation"], present.count()),
        (&json!("addToCart"), 1),
        "a write is not repeated"
    );

    let explained = node
        .post(
            "/v1/explain",
            json!({ "method": "POST", "url": "http://shop.test/cart" }),
        )
        .await
        .json();
    assert_eq!(
        [
            &explained["rules"][0]["key"],
            &explained["rules"][0]["result"]
        ],
        ["mirror", "copied"]
    );
}

#[tokio::test(start_paused = true)]
async fn two_calls_of_grpc_that_fail_in_different_ways_differ() {
    let failing = async |status: u8| {
        Origin::start(move |exchange| {
            Box::pin(async move {
                exchange
                    .answer(
                        "200 OK",
                        &format!("content-type: application/grpc\r\ngrpc-status: {status}\r\n"),
                        "",
                    )
                    .await
            })
        })
        .await
    };

    let (present, next) = (failing(5).await, failing(13).await);
    let (node, _cluster) = start(&mirrored(
        &present.url(),
        &next.url(),
        "mirror = { service = 'next', compare = true }",
    ))
    .await;
    assert_eq!(get(node.main(), "/a").await.status, 200);

    let report = report(&node, "compared", 1, is_checked).await;
    assert_eq!(
        differences(&report, false),
        [": gRPC status NOT_FOUND -> INTERNAL"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_copy_has_via_and_the_form_of_the_query_that_its_own_service_asks_for() {
    let own_terms = "via = true\nquery = 'raw'";
    for terms in [[own_terms, ""], ["", own_terms]] {
        let origins = [Origin::ok().await, Origin::ok().await];
        let text = format!(
            "[service.up]\nendpoints = ['{}']\n{}\n[service.next]\nendpoints = ['{}']\n{}\n\
             [[route]]\nmatch = '/**'\nservice = 'up'\nmirror = 'next'\n",
            origins[0].url(),
            terms[0],
            origins[1].url(),
            terms[1],
        );
        let (node, _cluster) = start(&text).await;
        ask(node.main(), request("GET /a?q=<b>", &["via: 1.1 cdn"], "")).await;

        for (origin, terms) in origins.iter().zip(terms) {
            let got = origin.until("the request", |_| true).await;
            origin.take_faults();
            let expected = if terms.is_empty() {
                ("/a?q=%3Cb%3E", "1.1 cdn")
            } else {
                ("/a?q=<b>", "1.1 cdn, 1.1 shoal")
            };
            assert_eq!((&*got.target, &*got.fields.all("via").join(", ")), expected);
        }
    }
}
