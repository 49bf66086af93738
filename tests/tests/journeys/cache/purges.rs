//! What makes a node forget a response: a write, an operator, the endpoint, or a change of its
//! route.

use super::{
    ADMIN,
    fetches::{asking, bodies, held},
    order, status,
};
use serde_json::json;
use shoal_tests::{
    Gateway, Origin, in_front_of,
    setups::cache::{MINUTE, body, counter, send},
    wait::{eventually, until},
};

fn shop(origin: &Origin) -> String {
    format!(
        r#"{ADMIN}[service.shop]
        endpoints = ["{}"]
        [[route]]
        id = "product"
        match = "GET /products/{{id}}"
        service = "shop"
        cache = {{ ttl = "1m", tags = ["product:{{id}}"] }}
        [[route]]
        id = "news"
        match = "GET /news/**"
        service = "shop"
        cache = {{ ttl = "1m" }}
        [[route]]
        id = "price"
        match = "PUT /prices/{{id}}"
        service = "shop"
        purge = ["product:{{id}}"]
        [[route]]
        id = "rest"
        match = "/**"
        service = "shop"
        "#,
        origin.url()
    )
}

const PATHS: [&str; 4] = [
    "/products/1",
    "/products/1?full",
    "/products/2",
    "/news/today",
];

/// Asks for each of the [`PATHS`], and returns those that were not stored.
async fn missed(gateway: &Gateway) -> Vec<&'static str> {
    let mut missed = Vec::new();
    for path in PATHS {
        let tags = if path.starts_with("/news") {
            "say: surrogate-key: front page"
        } else {
            "say: cache-groups: \"shop\""
        };

        if status(&send(gateway.main(), &format!("GET {path}"), &[tags]).await) != "shoal; hit" {
            missed.push(path);
        }
    }

    missed
}

#[tokio::test]
async fn a_successful_write_purges_what_it_changes_by_whichever_route_it_goes() {
    let origin = counter().await;
    let gateway = Gateway::start(&shop(&origin)).await;
    missed(&gateway).await;

    for (line, field, expected) in [
        ("DELETE /products/1", "status: 200", &PATHS[..2]),
        ("DELETE /products/1", "status: 403", &[]),
        ("PUT /prices/2", "status: 200", &PATHS[2..3]),
        ("PUT /prices/2", "status: 500", &[]),
        ("PROPFIND /products/1", "status: 207", &[]),
        ("POST /articles", "say: location: /news/today", &PATHS[3..]),
        (
            "POST /articles",
            "say: location: http://other.test/news/today",
            &[],
        ),
        (
            "POST /import",
            "say: cache-group-invalidation: \"shop\", \"other\"",
            &PATHS[..3],
        ),
        (
            "GET /import",
            "say: cache-group-invalidation: \"shop\"",
            &[],
        ),
    ] {
        send(gateway.main(), line, &[field]).await;
        assert_eq!(missed(&gateway).await, expected, "{line} with {field}");
    }
}

#[tokio::test]
async fn an_operator_purges_by_url_tag_or_route() {
    let origin = counter().await;
    let gateway = Gateway::start(&shop(&origin)).await;
    missed(&gateway).await;

    for (purge, expected) in [
        (
            json!({ "urls": ["https://shop.test/products/1"] }),
            &PATHS[..2],
        ),
        (json!({ "urls": ["/products/1?full"] }), &PATHS[1..2]),
        (json!({ "urls": ["https://other.test/products/1"] }), &[]),
        (json!({ "tags": ["product:2", "page"] }), &PATHS[2..]),
        (json!({ "routes": ["product"] }), &PATHS[..3]),
        (json!({ "all": true }), &PATHS),
    ] {
        assert_eq!(
            order(&gateway, "POST /v1/cache/purge", purge.clone())
                .await
                .json()["unconfirmed"],
            json!([])
        );
        assert_eq!(missed(&gateway).await, expected, "{purge}");
    }

    for wrong in [
        json!({}),
        json!({ "tag": ["a"] }),
        json!({ "routes": ["rest"] }),
        json!({ "all": true, "urls": ["/products/*"] }),
    ] {
        assert_eq!(
            order(&gateway, "POST /v1/cache/purge", wrong.clone())
                .await
                .status
                / 100,
            4,
            "{wrong}"
        );
    }

    order(
        &gateway,
        "POST /v1/cache/purge",
        json!({ "routes": ["unknown"] }),
    )
    .await
    .refuses(404, "E9009");
    assert!(
        missed(&gateway).await.is_empty(),
        "a purge with a mistake purges nothing"
    );
}

#[tokio::test]
async fn a_softly_purged_response_is_validated() {
    let origin = counter().await;
    let gateway = Gateway::start(
        &shop(&origin).replace("cache = {", "cache = { ignore_headers = ['say', 'status'],"),
    )
    .await;
    body(gateway.main(), "/news/a", &["say: etag: \"1\""]).await;
    order(
        &gateway,
        "POST /v1/cache/purge",
        json!({ "routes": ["news"], "soft": true }),
    )
    .await;

    let confirmed = send(gateway.main(), "GET /news/a", &["status: 304"]).await;
    assert_eq!(
        (confirmed.text(), status(&confirmed)),
        (
            "1".into(),
            "shoal; fwd=stale; fwd-status=304; stored".into()
        )
    );
    assert_eq!(
        status(&send(gateway.main(), "GET /news/a", &[]).await),
        "shoal; hit"
    );
}

#[tokio::test]
async fn a_fetch_that_was_under_way_during_a_purge_is_neither_joined_nor_stored() {
    let (origin, permits) = held("cache-control: max-age=60\r\n").await;
    let gateway = Gateway::start(&format!(
        "{ADMIN}{}",
        in_front_of(&origin.url(), "cache = true")
    ))
    .await;
    let mut before = asking(gateway.main(), 1).await;
    until("the first fetch", || origin.count() == 1).await;
    order(&gateway, "POST /v1/cache/purge", json!({ "urls": ["/"] })).await;

    let mut after = asking(gateway.main(), 1).await;
    until("the second fetch", || origin.count() == 2).await;
    permits.add_permits(1);
    assert_eq!(
        status(&before[0].answer().await),
        "shoal; fwd=uri-miss; detail=purged"
    );

    after.extend(asking(gateway.main(), 1).await);
    permits.add_permits(9);
    assert_eq!(bodies(&mut after).await, ["2", "2"]);
}

#[tokio::test]
async fn a_change_of_a_route_invalidates_what_it_affects_and_nothing_else() {
    let origin = counter().await;
    let replica = counter().await;
    let text = shop(&origin);
    let gateway = Gateway::start(&text).await;
    missed(&gateway).await;

    let news = "cache = { ttl = \"1m\" }";
    for (old, new, expected) in [
        (
            news,
            format!(
                "{news}\nlimit = \"99/s per client_ip\"\ncompress = true\n\
                 response.set = {{ x-a = \"1\" }}"
            ),
            &[][..],
        ),
        (
            "endpoints = [",
            format!("endpoints = [\"{}\", ", replica.url()),
            &[],
        ),
        (
            "[service.shop]",
            "\n\n[[route]]\nmatch = \"/new\"\nrespond = {}\n[service.shop]".into(),
            &[],
        ),
        (
            news,
            format!("{news}\nrequest.set = {{ x-edition = \"2\" }}"),
            &PATHS[3..],
        ),
        (news, "cache = { ttl = \"1h\" }".into(), &PATHS[3..]),
        (
            "endpoints = [",
            "host = \"other.test\"\nendpoints = [".into(),
            &PATHS,
        ),
    ] {
        gateway
            .reload(&text.replace(old, &new))
            .await
            .expect("it is valid");
        assert_eq!(missed(&gateway).await, expected, "{new}");

        gateway.reload(&text).await.expect("it is valid");
        missed(&gateway).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_purge_or_a_change_frees_the_memory_of_what_it_affects() {
    let origin = counter().await;
    let news = "cache = { ttl = \"1m\" }";
    let text = shop(&origin).replace("cache = {", "compress = true\ncache = {");
    let fields = [
        "say: content-type: text/plain",
        "say: vary: x-edition",
        "pad: 5000",
        "accept-encoding: gzip",
    ];

    for changed in [None, Some("cache = { ttl = \"1h\" }"), Some("")] {
        let gateway = Gateway::start(&text).await;
        let used = async || {
            order(&gateway, "GET /v1/cache", json!({})).await.json()["used"]
                .as_u64()
                .expect("a number")
        };

        send(gateway.main(), "GET /products/1", &fields).await;
        let for_the_product = used().await;
        send(gateway.main(), "GET /news/today", &fields).await;
        assert!(used().await > for_the_product + 5000);

        match changed {
            Some(changed) => gateway
                .reload(&text.replace(news, changed))
                .await
                .expect("it is valid"),
            None => assert_eq!(
                order(
                    &gateway,
                    "POST /v1/cache/purge",
                    json!({ "routes": ["news"] })
                )
                .await
                .status,
                200
            ),
        }

        eventually("the memory of the news", async || {
            used().await == for_the_product
        })
        .await;
        assert_eq!(
            status(&send(gateway.main(), "GET /products/1", &fields).await),
            "shoal; hit"
        );
    }
}

#[tokio::test]
async fn a_route_that_gets_its_cache_back_does_not_serve_what_was_written_over_meanwhile() {
    let origin = counter().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "cache = true")).await;
    body(gateway.main(), "/", &[MINUTE]).await;
    gateway
        .reload(&in_front_of(&origin.url(), ""))
        .await
        .expect("it is valid");

    send(gateway.main(), "PUT /", &[]).await;
    gateway
        .reload(&in_front_of(&origin.url(), "cache = true"))
        .await
        .expect("it is valid");
    assert_eq!(body(gateway.main(), "/", &[]).await, "3");
}

#[tokio::test(start_paused = true)]
async fn a_write_without_an_answer_purges_at_once_and_again_when_it_may_have_been_made() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            if exchange.request.method == "PUT" {
                exchange.silence().await
            } else {
                exchange.answer("200 OK", "", "").await
            }
        })
    })
    .await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "cache.ttl = '1h'")).await;
    let is_missed = async || status(&send(gateway.main(), "GET /a", &[]).await) != "shoal; hit";
    assert!(is_missed().await && !is_missed().await);

    let mut writer = shoal_tests::Caller::connect_abrupt(gateway.main()).await;
    writer
        .send(shoal_tests::request("PUT /a", &["content-length: 0"], ""))
        .await;
    until("the write", || origin.count() == 2).await;
    drop(writer);
    for _ in 0..2 {
        eventually("a purge", is_missed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_purges_when_a_queue_delivers_it() {
    let origin = counter().await;
    let folder = tempfile::tempdir().expect("a folder");
    let queue = format!(
        "[node]\nstate_dir = {:?}\n[queue.q]\ndeliver.service = 'shop'\n",
        folder.path()
    );

    let routes = "[[route]]\nmatch = 'POST /news/**'\nenqueue = 'q'\n\
                  [[route]]\nmatch = 'POST /products/{id}'\nenqueue = 'q'\n\
                  request.path = '/import'\n\
                  [[route]]\nmatch = 'POST /stock/{id}'\nenqueue = 'q'\npurge = 'product:{id}'\n";
    let gateway = Gateway::start(&format!("{queue}{}{routes}", shop(&origin))).await;
    for (path, expected) in [
        ("/news/today", &PATHS[3..]),
        ("/products/1", &PATHS[..2]),
        ("/stock/2", &PATHS[2..3]),
    ] {
        assert_eq!(
            order(&gateway, "POST /v1/queues/q/pause", json!({}))
                .await
                .status,
            200
        );
        assert_eq!(
            send(
                gateway.main(),
                &format!("POST {path}"),
                &["content-length: 0"]
            )
            .await
            .status,
            202
        );

        missed(&gateway).await;
        order(&gateway, "POST /v1/queues/q/resume", json!({})).await;
        let mut all = Vec::new();
        eventually("the purge", async || {
            (
                all.extend(missed(&gateway).await),
                expected.iter().all(|path| all.contains(path)),
            )
                .1
        })
        .await;
        assert!(all.iter().all(|path| expected.contains(path)), "{all:?}");
    }

    assert!(
        origin
            .requests()
            .iter()
            .all(|request| !request.fields.has("x-shoal-purge"))
    );
}

#[tokio::test]
async fn a_post_that_only_reads_purges_nothing_and_a_url_is_that_which_callers_know() {
    let origin = counter().await;
    let route = in_front_of(&origin.url(), "cache.ttl = '1h'\nread_only_post = true");
    let gateway = Gateway::start(&format!(
        "{ADMIN}[node]\ntrusted_proxies = ['127.0.0.1/32']\n{route}"
    ))
    .await;

    let read = async |host: &str| {
        body(
            gateway.main(),
            "/a",
            &[
                &format!("x-forwarded-host: {host}"),
                "x-forwarded-for: 10.0.0.1",
            ],
        )
        .await
    };

    assert_eq!(
        [read("a.example").await, read("b.example").await],
        ["1", "2"]
    );

    send(gateway.main(), "POST /a", &["content-length: 0"]).await;
    order(
        &gateway,
        "POST /v1/cache/purge",
        json!({ "urls": ["https://b.example/a"] }),
    )
    .await;
    assert_eq!(
        [read("a.example").await, read("b.example").await],
        ["1", "4"]
    );

    send(gateway.main(), "PUT /a", &["content-length: 0"]).await;
    assert_eq!(read("a.example").await, "6");
}
