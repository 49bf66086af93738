//! Responses are stored and served again as RFC 9111 says. The parts are about callers, fetches,
//! purges and the region.

mod callers;
mod fetches;
mod purges;
mod region;

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    http2::H2Caller,
    in_front_of,
    machine::Machine,
    peers,
    setups::cache::{CACHE, MINUTE, body, counter, send},
    wait::eventually,
};
use std::time::Duration;

const ADMIN: &str = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";

/// A node with these keys in its only route.
async fn cached(keys: &str) -> (Gateway, Origin) {
    let origin = counter().await;
    (
        Gateway::start(&format!("{ADMIN}{}", in_front_of(&origin.url(), keys))).await,
        origin,
    )
}

/// `Cache-Status` without the time that is left.
fn status(answer: &Answer) -> String {
    answer
        .fields
        .get("cache-status")
        .unwrap_or_default()
        .split("; ")
        .filter(|part| !part.starts_with("ttl="))
        .collect::<Vec<_>>()
        .join("; ")
}

async fn order(gateway: &Gateway, line: &str, content: Value) -> Answer {
    let address = gateway.admin();
    let token = gateway.admin_token();
    let content = content.to_string();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        content.len()
    );

    ask(
        address,
        format!("{head}content-type: application/json\r\n\r\n{content}"),
    )
    .await
}

#[tokio::test]
async fn a_response_is_served_until_it_expires_and_then_validated() {
    let origin = counter().await;
    let (machine, gateway) = Machine::start(&in_front_of(&origin.url(), CACHE)).await;
    let first = send(
        gateway.main(),
        "GET /a",
        &[MINUTE, "say: etag: \"v1\"", "say: x-note: old"],
    )
    .await;
    assert_eq!(
        (first.text(), status(&first)),
        ("1".into(), "shoal; fwd=uri-miss; stored".into())
    );

    machine.skip(Duration::from_secs(30));
    let hit = send(gateway.main(), "GET /a", &[]).await;
    assert_eq!(
        (hit.text(), status(&hit), hit.fields.get("date")),
        ("1".into(), "shoal; hit".into(), first.fields.get("date"))
    );

    assert!(
        hit.fields
            .get("age")
            .is_some_and(|age| age.starts_with('3') && age.len() == 2),
        "{hit:?}"
    );
    assert_ne!(
        hit.fields.get("x-request-id"),
        first.fields.get("x-request-id")
    );
    assert_eq!(body(gateway.main(), "/a?other", &[]).await, "2");

    machine.skip(Duration::from_secs(30));

    let confirmed = send(
        gateway.main(),
        "GET /a",
        &["status: 304", "say: x-note: new", "if-none-match: \"mine\""],
    )
    .await;
    assert_eq!(origin.requests()[2].fields.all("if-none-match"), ["\"v1\""]);
    assert_eq!(
        (
            confirmed.status,
            confirmed.text(),
            confirmed.fields.get("x-note")
        ),
        (200, "1".into(), Some("new"))
    );
    assert_eq!(
        status(&confirmed),
        "shoal; fwd=stale; fwd-status=304; stored"
    );
    assert_eq!(
        (body(gateway.main(), "/a", &[]).await, origin.count()),
        ("1".into(), 3)
    );
}

#[tokio::test]
async fn what_may_not_be_stored_is_fetched_again_and_the_response_says_why() {
    let (gateway, _origin) = cached("cache = { ttl = \"1m\" }\n[cache]\nbody_max = \"1KiB\"").await;
    for (field, why) in [
        ("say: cache-control: no-store", "no_store"),
        ("say: cache-control: private", "private"),
        ("say: set-cookie: a=b", "set_cookie"),
        ("say: vary: *", "vary"),
        ("status: 500", "status"),
        ("pad: 1024", "too_large"),
        ("cache-control: no-store", "request_no_store"),
        ("x-api-key: mine", "credentials"),
    ] {
        let line = format!("GET /{why}");
        let first = send(gateway.main(), &line, &[field]).await;
        let second = send(gateway.main(), &line, &[field]).await;
        assert_ne!(first.text(), second.text(), "{field}");
        assert_eq!(
            status(&second),
            format!("shoal; fwd=uri-miss; detail={why}")
        );
    }

    assert_eq!(
        body(gateway.main(), "/silent", &[]).await,
        body(gateway.main(), "/silent", &[]).await
    );
}

#[tokio::test]
async fn a_cookie_that_the_route_removes_keeps_nothing_from_being_stored() {
    let (gateway, _origin) =
        cached("cache = true\nrequest.remove = [\"cookie\"]\nresponse.remove = [\"set-cookie\"]")
            .await;
    for _ in 0..2 {
        let answer = send(
            gateway.main(),
            "GET /",
            &[MINUTE, "cookie: a=b", "say: set-cookie: c=d"],
        )
        .await;
        assert_eq!(
            (answer.text(), answer.fields.get("set-cookie")),
            ("1".into(), None)
        );
    }
}

#[tokio::test]
async fn heads_conditions_and_ranges_are_answered_from_a_stored_response() {
    let (gateway, origin) = cached(CACHE).await;
    let main = gateway.main();
    let first = send(
        main,
        "GET /",
        &[
            MINUTE,
            "say: etag: \"v1\"",
            "pad: 9",
            "if-none-match: \"v1\"",
        ],
    )
    .await;

    assert_eq!(
        (first.status, origin.request().fields.get("if-none-match")),
        (304, None),
        "the whole response is fetched for others"
    );

    let head = send(main, "HEAD /", &[]).await;
    assert_eq!(
        (head.status, head.fields.get("content-length"), head.text()),
        (200, Some("10"), String::new())
    );

    let part = send(main, "GET /", &["range: bytes=0-2"]).await;
    assert_eq!(
        (part.status, part.fields.get("content-range"), part.text()),
        (206, Some("bytes 0-2/10"), "1..".into())
    );

    let beyond = send(main, "GET /", &["range: bytes=10-"]).await;
    beyond.refuses(416, "E4160");
    assert_eq!(beyond.fields.get("content-range"), Some("bytes */10"));

    send(main, "GET /other", &["cache-control: only-if-cached"])
        .await
        .refuses(504, "E5043");
    assert_eq!(origin.count(), 1);
    assert_eq!(
        body(main, "/", &[MINUTE, "cache-control: no-cache"]).await,
        "2"
    );
    assert_eq!(body(main, "/", &[]).await, "2");
}

#[tokio::test(start_paused = true)]
async fn a_range_of_an_unknown_response_goes_to_the_endpoint_and_a_small_whole_is_fetched_afterwards()
 {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            let length = if exchange.request.target == "/small" {
                4
            } else {
                1 << 30
            };

            let fields =
                format!("cache-control: max-age=60\r\ncontent-range: bytes 0-1/{length}\r\n");
            match exchange.request.fields.has("range") {
                true => exchange.answer("206 Partial Content", &fields, "ab").await,
                false => {
                    exchange
                        .answer("200 OK", "cache-control: max-age=60\r\n", "abcd")
                        .await
                }
            }
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(&origin.url(), "cache = true")).await;
    for path in ["/large", "/small"] {
        assert_eq!(
            body(gateway.main(), path, &["range: bytes=0-1"]).await,
            "ab"
        );
    }

    let from_cache = async || {
        body(
            gateway.main(),
            "/small",
            &["range: bytes=2-", "cache-control: only-if-cached"],
        )
        .await
    };

    eventually("the whole", async || from_cache().await == "cd").await;
    assert_eq!(origin.count(), 3);
}

#[tokio::test]
async fn each_variant_is_stored_on_its_own_also_by_a_header_that_shoal_adds() {
    let (gateway, _origin) =
        cached("cache = true\n[node]\ntrusted_proxies = [\"127.0.0.0/8\"]").await;
    for (name, values, first) in [
        ("accept-language", ["de", "en"], 1),
        ("x-forwarded-for", ["192.0.2.1", "192.0.2.2"], 3),
    ] {
        let mut bodies = Vec::new();
        for value in values.iter().chain(&values) {
            bodies.push(
                body(
                    gateway.main(),
                    &format!("/{name}"),
                    &[
                        MINUTE,
                        &format!("say: vary: {name}"),
                        &format!("{name}: {value}"),
                    ],
                )
                .await,
            );
        }

        assert_eq!(
            bodies,
            [first, first + 1, first, first + 1].map(|number| number.to_string()),
            "{name}"
        );
    }
}

#[tokio::test]
async fn a_stored_response_is_compressed_once_and_served_over_both_protocols() {
    let (gateway, origin) = cached(&format!("{CACHE}\ncompress = true")).await;
    let gzip = "accept-encoding: gzip";
    let fields = [
        MINUTE,
        "say: content-type: text/plain",
        "say: etag: \"v1\"",
        "pad: 4999",
        gzip,
    ];
    let first = send(gateway.main(), "GET /", &fields).await;

    let second = send(gateway.main(), "GET /", &fields).await;
    assert!(
        first.body == second.body
            && first.body.len() < 100
            && second.fields.get("content-encoding") == Some("gzip"),
        "{second:?}"
    );
    assert_eq!(
        send(
            gateway.main(),
            "GET /",
            &[gzip, "if-none-match: \"v1~gzip\""]
        )
        .await
        .status,
        304
    );

    let metrics = order(&gateway, "GET /metrics", json!({})).await.text();
    let compressed = metrics
        .lines()
        .filter(|line| line.starts_with("shoal_compression") && line.ends_with(" 5000"));
    assert_eq!(compressed.count(), 1, "{metrics}");

    let plain = http::Request::get("http://shop.test/")
        .body(shoal_tests::http2::nothing())
        .expect("a request");
    let over_h2 = H2Caller::connect(gateway.main()).await.send(plain).await;
    assert_eq!((over_h2.text().len(), origin.count()), (5000, 1));
}

#[tokio::test]
async fn operators_see_what_is_stored_and_why_not() {
    let (gateway, _origin) = cached(
        "cache = { ignore_headers = [\"say\"], tags = [\"at:{host}\"] }\n[telemetry]\naccess_log.to = \"off\"\n\
         requests.share = \"100%\"",
    )
    .await;

    for (path, field) in [
        ("/a", MINUTE),
        ("/a", MINUTE),
        ("/b", "say: set-cookie: a=b"),
    ] {
        body(gateway.main(), path, &[field]).await;
    }

    let admin = gateway.admin().to_string();
    let token = gateway.admin_token();
    let run = async |arguments: &[&str]| {
        let output = peers::shoal(
            arguments,
            &[("SHOAL_ADMIN", &admin), ("SHOAL_TOKEN", &token)],
            "",
        )
        .await;
        peers::printed(&output)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    };

    let shown = run(&["cache"]).await;
    assert!(
        shown.contains("all anonymous 1 2 KiB 33 % 1 0 0 0 0 2 0")
            && shown.contains("all 1 set_cookie the response has"),
        "{shown}"
    );

    let explain = async |url| run(&["explain", "GET", url]).await;
    let stored = explain("http://shop.test/a").await;
    let unstored = explain("http://shop.test/b").await;
    assert!(
        stored.contains("cache hit per anonymous fresh for")
            && stored.contains("tags at:shop.test"),
        "{stored}"
    );
    assert!(
        unstored.contains("the last response was not cached: the response has a Set-Cookie header"),
        "{unstored}"
    );

    let requests = order(&gateway, "GET /v1/requests", json!({})).await.json();
    let unstored = requests["items"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|it| it["path"] == "/b")
        .expect("it is remembered");
    assert_eq!(
        (&unstored["cache"], &unstored["not_stored"]),
        (&json!("miss"), &json!("set_cookie"))
    );

    let told = run(&["requests", unstored["request_id"].as_str().expect("an id")]).await;
    assert!(
        told.contains(
            "cache miss: the response was fetched from the endpoint; not cached: the response has \
             a Set-Cookie header"
        ),
        "{told}"
    );
    assert!(
        run(&["cache", "purge", "--tag", "at:shop.test"])
            .await
            .starts_with("purged on")
    );
    assert_eq!(body(gateway.main(), "/a", &[]).await, "3");
}

#[tokio::test]
async fn each_range_of_entries_has_a_response_of_its_own() {
    let (gateway, origin) = cached("cache = true").await;
    for (range, expected) in [
        ("0-9", "1"),
        ("10-19", "2"),
        ("items=0-9", "3"),
        ("0-9", "1"),
    ] {
        assert_eq!(
            body(gateway.main(), "/", &[MINUTE, &format!("range: {range}")]).await,
            expected
        );
    }

    assert_eq!(
        body(
            gateway.main(),
            "/",
            &[MINUTE, "range: 0-9", "cache-control: no-cache"]
        )
        .await,
        "4"
    );
    assert_eq!(origin.requests()[3].fields.get("range"), Some("0-9"));

    let part = send(
        gateway.main(),
        "GET /",
        &[
            MINUTE,
            "range: bytes=0-0",
            "say: content-range: bytes 0-0/9",
        ],
    )
    .await;
    assert_eq!(status(&part), "shoal; fwd=uri-miss; detail=partial");
}

#[tokio::test]
async fn parameters_that_the_route_removes_or_does_not_keep_share_a_response() {
    for query in ["remove = ['utm_*', 'ref']", "keep = ['page', 'by_*']"] {
        let (gateway, origin) = cached(&format!("cache = true\nrequest.query.{query}")).await;
        for (target, expected) in [
            ("/?utm%5Fsource=a&page=1", "1"),
            ("/?page=1&utm_id=b&ref=c", "1"),
            ("/?page=1&by_name", "2"),
        ] {
            assert_eq!(
                body(gateway.main(), target, &[MINUTE]).await,
                expected,
                "{query} {target}"
            );
        }

        assert_eq!(origin.requests()[0].target, "/?page=1");
    }
}

#[tokio::test]
async fn an_error_of_shoal_is_not_stored_whatever_the_route_always_adds() {
    let keys = "response = { always = true, set = { cache-control = 'max-age=9', \
                cdn-cache-control = 'max-age=9', x-a = 'b' } }";
    let gateway = Gateway::start(&in_front_of(
        &format!("http://{}", shoal_tests::ports::unused_address()),
        keys,
    ))
    .await;
    let fields = send(gateway.main(), "GET /", &[]).await.fields;
    assert_eq!(
        ["cache-control", "cdn-cache-control", "x-a"].map(|name| fields.get(name)),
        [Some("no-store"), None, Some("b")]
    );
}
