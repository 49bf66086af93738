//! Traces and the access log that go to a collector, and what happens if it does not take them.

use super::telemetry::{ADMIN, numbers, sum};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use config::OsSource;
use shoal_tests::{
    Gateway, Origin, ask,
    certificates::Authority,
    clock::takes_ms,
    gateway::whole,
    get,
    h2::{self, Frame as H2Frame, Framed},
    in_front_of,
    ports::{listen, unused_address},
    request,
    setups::otlp::traces_to,
    wait::{eventually, eventually_some, until, until_some},
};
use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::Instant;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";

#[tokio::test(start_paused = true)]
async fn a_collector_is_believed_by_the_authority_that_a_variable_names() {
    let authority = Authority::new();
    let tls = authority.acceptor(&authority.issue("collector", &["localhost"]), &[]);
    let collector = Origin::start_tls(tls, |exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange.answer("200 OK", "", "").await
        })
    })
    .await;

    let endpoint = format!("https://localhost:{}", collector.address.port());
    let file = authority.file().display().to_string();
    for (is_believed, authority) in [
        (false, None),
        (
            true,
            Some(("OTEL_EXPORTER_OTLP_CERTIFICATE".to_string(), file)),
        ),
    ] {
        let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT".to_string(), endpoint.clone())]
            .into_iter()
            .chain(authority);

        let text = whole(&format!(
            "{ADMIN}[[route]]\nmatch = \"/\"\nrespond = {{ status = 204 }}\n"
        ));
        let loaded =
            config_reader::load_text(Path::new("test.toml"), &text, &OsSource::new(variables));
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems));
        let gateway = Gateway::from_node(
            node::start(shoal_tests::world(), gateway)
                .await
                .expect("a node"),
        );
        assert_eq!(get(gateway.main(), "/").await.status, 204);

        if is_believed {
            assert_eq!(
                collector
                    .until("the spans", |sent| sent.complete)
                    .await
                    .target,
                "/v1/traces"
            );
        } else {
            let failed = || async {
                sum(
                    &numbers(&gateway).await,
                    "shoal_telemetry_transfers_failed_total",
                    &["signal=\"traces\""],
                )
            };

            eventually("a failed transfer", async || failed().await != 0.0).await;
            assert_eq!(collector.count(), 0);
        }
    }
}

/// A collector that takes everything.
async fn collector() -> Origin {
    Origin::saying("200 OK", "").await
}

/// What an endpoint gets if a caller sends these headers.
async fn told(gateway: &Gateway, origin: &Origin, fields: &[&str]) -> Vec<String> {
    let before = origin.count();
    ask(gateway.main(), request("GET /", fields, "")).await;
    let seen = &origin.requests()[before];
    let names = [
        "traceparent",
        "tracestate",
        "b3",
        "x-b3-traceid",
        "x-b3-spanid",
        "x-b3-sampled",
    ];

    names
        .iter()
        .flat_map(|name| {
            seen.fields
                .all(name)
                .into_iter()
                .map(move |value| format!("{name}: {value}"))
        })
        .collect()
}

#[tokio::test]
async fn only_a_trusted_caller_decides_what_is_traced() {
    let collector = collector().await;
    let origin = Origin::ok().await;
    let asked = format!("traceparent: 00-{TRACE}-{CALLER}-01");
    let not_asked = format!("traceparent: 00-{TRACE}-{CALLER}-00");
    for (node, keys, is_kept) in [
        ("", "sample = \"0%\"", false),
        ("", "sample = \"0%\"\ntrust_callers = true", true),
        (
            "[node]\ntrusted_proxies = [\"127.0.0.0/8\"]\n",
            "sample = \"0%\"",
            true,
        ),
    ] {
        let gateway = Gateway::start(&format!(
            "{node}{}{}",
            traces_to(&collector.url(), keys),
            in_front_of(&origin.url(), "")
        ))
        .await;
        assert_eq!(
            told(&gateway, &origin, &[]).await,
            Vec::<String>::new(),
            "the service decides by itself"
        );
        assert_eq!(
            told(&gateway, &origin, &[&not_asked]).await,
            [not_asked.as_str()]
        );

        let seen = told(&gateway, &origin, &[&asked, "tracestate: a=1"]).await;
        let (parent, flags) = seen[0].rsplit_once('-').expect("flags");
        assert!(
            parent.starts_with(&format!("traceparent: 00-{TRACE}-")) && !parent.ends_with(CALLER),
            "{seen:?}"
        );
        assert_eq!(
            (flags, &*seen[1]),
            (if is_kept { "01" } else { "00" }, "tracestate: a=1"),
            "{keys}"
        );
    }

    let gateway =
        Gateway::start(&(traces_to(&collector.url(), "") + &in_front_of(&origin.url(), ""))).await;
    assert_eq!(
        told(&gateway, &origin, &[&not_asked]).await,
        [not_asked.as_str()]
    );
    assert!(
        told(&gateway, &origin, &[]).await[0].ends_with("-01"),
        "a trace begins here"
    );

    let b3 = told(&gateway, &origin, &[&format!("b3: {TRACE}-{CALLER}-1")]).await;
    assert!(
        b3.len() == 1
            && b3[0].starts_with(&format!("b3: {TRACE}-"))
            && !b3[0].contains(&format!("-{CALLER}-")),
        "{b3:?}"
    );
}

#[tokio::test]
async fn a_route_decides_last_what_its_endpoints_are_told() {
    let collector = collector().await;
    let origin = Origin::ok().await;
    let keys = "request = { remove = [\"traceparent\"] }";
    let gateway =
        Gateway::start(&(traces_to(&collector.url(), "") + &in_front_of(&origin.url(), keys)))
            .await;
    assert_eq!(told(&gateway, &origin, &[]).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_has_its_spans_though_it_is_not_traced() {
    let collector = collector().await;
    let keys = "sample = \"0%\"\nheaders = { authorization = { env = \"TOKEN\" } }";
    let good = Origin::ok().await;
    let text = format!(
        "{}{}[service.good]\nendpoints = [\"{}\"]\n[[route]]\nmatch = \"/good\"\n\
         service = \"good\"\n",
        traces_to(&collector.url(), keys),
        in_front_of(&format!("http://{}", unused_address()), ""),
        good.url()
    );
    let gateway = Gateway::start(&text).await;
    assert_eq!(get(gateway.main(), "/good").await.status, 200);
    assert_eq!(get(gateway.main(), "/bad").await.status, 502);

    // The last spans are sent before the node ends.
    gateway.drain(Duration::ZERO, Duration::from_secs(5)).await;

    let sent = collector.request();
    let body = String::from_utf8_lossy(&sent.body).into_owned();
    assert!(
        ["/bad", "E5020", "refused", "service.name"]
            .iter()
            .all(|part| body.contains(part))
            && !body.contains("/good"),
        "{body}"
    );
    assert_eq!(
        (&*sent.target, sent.fields.get("authorization")),
        ("/v1/traces", Some(shoal_tests::gateway::TOKEN))
    );
}

#[tokio::test(start_paused = true)]
async fn a_collector_that_takes_nothing_delays_no_request_and_shows_in_metrics() {
    let origin = Origin::ok().await;
    let silent = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let busy = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange
                .answer("429 Too Many Requests", "retry-after: 1\r\n", "")
                .await
        })
    })
    .await;

    let page = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange
                .answer("200 OK", "content-type: text/html\r\n", "<html>")
                .await
        })
    })
    .await;

    let wrong = Origin::saying("401 Unauthorized", "").await;
    let away = format!("http://{}", unused_address());
    for (endpoint, is_lost) in [
        (away, false),
        (silent.url(), false),
        (busy.url(), false),
        (page.url(), true),
        (wrong.url(), true),
    ] {
        let text = format!(
            "{ADMIN}{}{}",
            traces_to(&endpoint, "timeout = \"200ms\""),
            in_front_of(&origin.url(), "")
        );
        let gateway = Gateway::start(&text).await;
        for _ in 0..50 {
            assert_eq!(takes_ms(0, get(gateway.main(), "/")).await.status, 200);
        }

        let family = if is_lost {
            "shoal_telemetry_dropped_total"
        } else {
            "shoal_telemetry_transfers_failed_total"
        };

        eventually("the metric", async || {
            sum(&numbers(&gateway).await, family, &["signal=\"traces\""]) != 0.0
        })
        .await;
        assert_eq!(takes_ms(0, get(gateway.main(), "/")).await.status, 200);
    }

    until("the busy collector to be asked again", || busy.count() > 1).await;
    until_some("the body", || {
        busy.requests()
            .first()
            .filter(|sent| sent.complete)
            .cloned()
    })
    .await;
}

const NO_CONTENT: &str = "[[route]]\nmatch = \"/\"\nrespond = { status = 204 }\n";

#[tokio::test(start_paused = true)]
async fn a_collector_that_is_away_is_not_flooded_and_the_events_say_when_it_is_back() {
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let seen = attempts.clone();
    let collector = Origin::start(move |exchange| {
        let mut seen = seen.lock().expect("no test panics in here");
        seen.push(Instant::now());
        let status = if seen.len() == 1 {
            "503 Service Unavailable"
        } else {
            "200 OK"
        };

        Box::pin(async move {
            exchange.body().await?;
            exchange.answer(status, "retry-after: 0\r\n", "").await
        })
    })
    .await;

    let gateway = Gateway::start(&format!(
        "{ADMIN}{}{NO_CONTENT}",
        traces_to(&collector.url(), "")
    ))
    .await;
    assert_eq!(get(gateway.main(), "/").await.status, 204);

    until("a second attempt", || collector.count() > 1).await;
    let admin = gateway.admin();
    let token = gateway.admin_token();
    let question = format!(
        "GET /v1/events HTTP/1.1\r\nhost: {admin}\r\nauthorization: Bearer {token}\r\n\r\n"
    );

    let events = eventually_some("the end of the outage", async || {
        let events = ask(admin, question.clone()).await.json()["items"].take();
        (events[0]["what"] == "collector_back").then_some(events)
    })
    .await;
    assert_eq!(events[1]["what"], "collector_away");
    assert!(
        events[1]["text"]
            .as_str()
            .is_some_and(|text| text.contains(&collector.url()) && text.contains("503")),
        "{events:#}"
    );

    let attempts = attempts.lock().expect("no test panics in here");
    assert!(attempts[1] - attempts[0] >= Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_collector_with_grpc_is_left_alone_for_as_long_as_its_retry_info_says() {
    let collector = listen();
    let endpoint = format!("http://{}", collector.local_addr().expect("an address"));
    let gateway = Gateway::start(&(traces_to(&endpoint, "protocol = \"grpc\"") + NO_CONTENT)).await;
    assert_eq!(get(gateway.main(), "/").await.status, 204);

    // A `google.rpc.Status` with one detail, whose `retry_delay` is 3 s. The node's own first pause
    // is 2 s at most.
    let details = [
        &[8, 8, 26, 48, 10, 40][..],
        b"type.googleapis.com/google.rpc.RetryInfo",
        &[18, 4, 10, 2, 8, 3],
    ]
    .concat();
    let details = BASE64_STANDARD.encode(details);
    let fields = [
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-status", "8"),
        ("grpc-status-details-bin", &details),
    ];

    let mut first = Framed::accept(&collector).await;
    let stream = first.next_of(h2::HEADERS).await.stream;
    while first.next_of(h2::DATA).await.flags & h2::END_STREAM == 0 {}

    let refused = Instant::now();
    first
        .send(&H2Frame::new(
            h2::HEADERS,
            h2::END_HEADERS | h2::END_STREAM,
            stream,
            h2::block(&fields),
        ))
        .await
        .expect("the node reads");

    takes_ms(3000, Framed::accept(&collector))
        .await
        .next_of(h2::HEADERS)
        .await;
    assert!(
        refused.elapsed() >= Duration::from_secs(3),
        "{:?}",
        refused.elapsed()
    );
}
