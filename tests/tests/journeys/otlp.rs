//! Traces and the access log that go to a collector: one tree of spans from the caller to the service, and what happens if the collector does not
//! take them.

use super::{
    h2_endpoints::grpc_endpoint::{CallForm, GrpcEndpoint, Step, gateway_before},
    telemetry::{ADMIN, numbers, sum},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use config::OsSource;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use hyper::body::Frame;
use serde_json::{Value, json};
use shoal_tests::{
    Gateway, Origin, ask,
    certificates::Authority,
    clock::takes_ms,
    gateway::whole,
    get,
    h2::{self, Frame as H2Frame, Framed},
    http2::{self, H2Caller, H2Origin},
    in_front_of,
    ports::{listen, unused_address},
    request,
    traced_shop::TracedShop,
    wait::{eventually, eventually_some, until, until_some},
};
use std::{
    collections::HashMap,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::Instant;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";

/// A log that is off, and traces to this address.
fn traces_to(endpoint: &str, keys: &str) -> String {
    format!(
        "[telemetry]\naccess_log = {{ to = \"off\", headers = [\"accept-encoding\"] }}\n[telemetry.otlp]\nendpoint = \"{endpoint}\"\n{keys}\n"
    )
}

/// A node between a caller and a service that have traces, too.
async fn in_the_middle(protocol: &str, keys: &str) -> Option<(TracedShop, Gateway)> {
    let shop = TracedShop::start(protocol, keys.contains("logs")).await?;
    let protocol = if protocol == "grpc" { "protocol = \"grpc\"" } else { "" };
    let telemetry = traces_to(&format!("http://127.0.0.1:{}", shop.collector), &format!("{protocol}\n{keys}"));
    let [one, other] = shop.service;
    let service = format!(
        "[service.shop]\nendpoints = [\"http://127.0.0.1:{one}\", \"http://127.0.0.1:{other}\"]\nretry = {{ statuses = [503] }}\n\
         [[route]]\nid = \"items\"\nmatch = \"/items/{{id}}\"\nservice = \"shop\"\n[[route]]\nmatch = \"/flaky\"\nservice = \"shop\"\n"
    );
    let gateway = Gateway::start(&(telemetry + &service)).await;
    Some((shop, gateway))
}

fn of<'a>(spans: &'a [Value], from: &str, name: &str) -> Vec<&'a Value> {
    spans.iter().filter(|span| span["from"] == from && span["name"] == name).collect()
}

/// Panics unless the spans are one tree that begins with the caller.
#[track_caller]
fn assert_one_tree(spans: &[Value]) {
    let by_id: HashMap<&str, &Value> = spans.iter().map(|span| (span["id"].as_str().expect("an id"), span)).collect();
    assert_eq!(by_id.len(), spans.len(), "ids are unique");
    let roots: Vec<_> = spans.iter().filter(|span| span["parent"] == "").collect();
    assert!(roots.len() == 1 && roots[0]["from"] == "caller", "{roots:#?}");
    for span in spans {
        assert_eq!(span["trace"], roots[0]["trace"]);
        let parent = span["parent"].as_str().filter(|parent| !parent.is_empty());
        if let Some(parent) = parent {
            let parent = by_id.get(parent).unwrap_or_else(|| panic!("no parent: {span:#}"));
            assert!(parent["begin"].as_u64() <= span["begin"].as_u64().map(|begin| begin + 2_000_000), "{parent:#} of {span:#}");
        }
    }
}

#[tokio::test]
async fn a_caller_the_gateway_and_a_service_make_one_tree_of_spans() {
    for protocol in ["http", "grpc"] {
        let Some((mut shop, gateway)) = in_the_middle(protocol, "").await else { return };
        let spans = shop.call(&format!("http://{}/items/7?token=secret", gateway.main()), "").await;
        assert_one_tree(&spans);
        let server = of(&spans, "shoal", "GET /items/{id}")[0];
        let attempt = of(&spans, "shoal", "GET")[0];
        assert_eq!((spans.len(), &server["kind"], &attempt["kind"]), (4, &2.into(), &3.into()), "{spans:#?}");
        assert_eq!((&server["parent"], &attempt["parent"]), (&of(&spans, "caller", "call")[0]["id"], &server["id"]));
        assert_eq!(of(&spans, "service", "serve")[0]["parent"], attempt["id"]);
        for (name, expected) in [
            ("http.request.method", "GET"),
            ("url.path", "/items/7"),
            ("url.scheme", "http"),
            ("http.route", "/items/{id}"),
            ("server.address", "127.0.0.1"),
            ("client.address", "127.0.0.1"),
            ("network.protocol.version", "1.1"),
            ("http.response.status_code", "200"),
            ("shoal.route", "items"),
            ("shoal.service", "shop"),
        ] {
            assert_eq!(server["attributes"][name], expected, "{name}: {server:#}");
        }
        let url = attempt["attributes"]["url.full"].as_str().expect("an address");
        assert!(shop.service.iter().any(|port| url == format!("http://127.0.0.1:{port}/items/7")), "{url}");
        assert_eq!(
            (&server["status"], &attempt["status"], &server["resource"]["service.instance.id"]),
            (&0.into(), &0.into(), &"node".into())
        );
        assert!(!format!("{spans:?}").contains("secret"));
    }
}

#[tokio::test]
async fn every_attempt_has_a_span_of_its_own_that_its_endpoint_knows() {
    let Some((mut shop, gateway)) = in_the_middle("http", "").await else { return };
    let spans = shop.call(&format!("http://{}/flaky", gateway.main()), "").await;
    assert_one_tree(&spans);
    let attempts = of(&spans, "shoal", "GET");
    let served = of(&spans, "service", "serve");
    assert_eq!((attempts.len(), served.len()), (2, 2), "{spans:#?}");
    let attribute = |at: usize, name: &str| attempts[at]["attributes"][name].as_str();
    assert_eq!((attribute(0, "error.type"), attribute(0, "http.request.resend_count")), (Some("503"), None));
    assert_eq!((attribute(1, "error.type"), attribute(1, "http.request.resend_count")), (None, Some("1")));
    assert_eq!((&attempts[0]["status"], &attempts[1]["status"]), (&2.into(), &0.into()));
    for attempt in attempts {
        assert_eq!(served.iter().filter(|span| span["parent"] == attempt["id"]).count(), 1);
    }
}

#[tokio::test]
async fn log_records_have_the_text_and_the_attributes_that_the_file_chooses() {
    let keys = r#"
        logs = true
        log_format = '{method} "{header.accept-encoding}" {status} on {listener}'
        log_fields = { "event.name" = "access", url = "{scheme}:{target}", code = "{status}", took = "{dur_ms}", sni = "{sni}" }"#;
    let Some((mut shop, gateway)) = in_the_middle("http", keys).await else { return };
    let received = shop.call(&format!("http://{}/items/7?token=secret", gateway.main()), "").await;
    let record = received.iter().find(|item| item.get("body").is_some()).expect("a log record");
    assert_eq!(record["body"], "GET \"identity\" 200 on main");
    let took = record["attributes"]["took"].as_f64().expect("a number");
    assert_eq!(
        record["attributes"],
        json!({ "event.name": "access", "url": "http:/items/7?token=[redacted]", "code": "200", "took": took })
    );
}

#[tokio::test]
async fn the_access_log_goes_to_the_collector_though_no_file_has_it() {
    for protocol in ["http", "grpc"] {
        let Some((mut shop, gateway)) = in_the_middle(protocol, "logs = true").await else { return };
        let received = shop.call(&format!("http://{}/items/7?token=secret", gateway.main()), "").await;
        let (records, spans): (Vec<_>, Vec<_>) = received.into_iter().partition(|item| item.get("body").is_some());
        let record = &records[0];
        let server = of(&spans, "shoal", "GET /items/{id}")[0];
        assert_eq!((&record["trace"], &record["id"], &record["resource"]), (&server["trace"], &server["id"], &server["resource"]));
        assert_eq!((records.len(), &record["body"], &record["severity"]), (1, &"GET /items/7 200".into(), &json!([9, "info"])));
        assert!(record["time"].as_u64() >= server["begin"].as_u64());
        for (name, expected) in [
            ("http.request.method", json!("GET")),
            ("url.path", json!("/items/7")),
            ("server.address", json!("127.0.0.1")),
            ("http.response.status_code", json!("200")),
            ("http.response.body.size", json!("6")),
            ("network.protocol.version", json!("1.1")),
            ("shoal.route", json!("items")),
            ("shoal.service", json!("shop")),
            ("shoal.request_id", server["attributes"]["shoal.request_id"].clone()),
            ("shoal.parent_span_id", server["parent"].clone()),
            ("http.request.header.accept-encoding", json!({ "values": [{ "stringValue": "identity" }] })),
        ] {
            assert_eq!(record["attributes"][name], expected, "{name}: {record:#}");
        }
        assert!(record["attributes"]["shoal.dur_ms"].as_f64().is_some_and(|millis| millis > 0.0), "{record:#}");
        assert!(!format!("{records:?}").contains("secret"));

        let received = shop.call(&format!("http://{}/flaky", gateway.main()), "").await;
        let record = received.iter().find(|item| item.get("body").is_some()).expect("a log record");
        let attempts = record["attributes"]["shoal.attempts"]["values"].as_array().expect("a list");
        let first = attempts[0]["kvlistValue"]["values"].to_string();
        assert!(attempts.len() == 2 && first.contains("answered") && first.contains("503"), "{record:#}");
    }
}

#[tokio::test]
async fn the_span_of_a_grpc_call_has_its_method_and_status() {
    let Some(mut shop) = TracedShop::start("grpc", false).await else { return };
    let origin = H2Origin::start().await;
    let collector = format!("http://127.0.0.1:{}", shop.collector);
    let keys = "protocol = \"grpc\"\nsample = \"0%\"";
    let service = format!("[service.up]\nendpoints = [\"http://{}\"]\nprotocol = \"h2\"\n", origin.address);
    let route = "[[route]]\nmatch = \"/shop.Orders/**\"\nservice = \"up\"\n";
    let gateway = Gateway::start(&(traces_to(&collector, keys) + &service + route)).await;
    let mut caller = H2Caller::connect(gateway.main()).await;
    // Only the last one is an error of the server, so only it is sent though nothing is sampled.
    for status in ["0", "5", "13"] {
        let (push, body) = http2::pushed();
        let trailers = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static(status))]);
        push.send(Frame::trailers(trailers)).expect("the call reads it");
        drop(push);
        let call = http2::request(Method::POST, "/shop.Orders/Get").header("content-type", "application/grpc").body(body);
        let reply = caller.send(call.expect("a request")).await;
        assert_eq!(reply.trailers.get("grpc-status").map(HeaderValue::as_bytes), Some(status.as_bytes()));
    }
    let spans = shop.collected().await;
    assert_eq!(spans.len(), 2, "{spans:#?}");
    for span in of(&spans, "shoal", "shop.Orders/Get") {
        let expected = [
            ("rpc.system.name", "grpc"),
            ("rpc.method", "shop.Orders/Get"),
            ("rpc.status_code", "INTERNAL"),
            ("error.type", "INTERNAL"),
            ("http.response.status_code", "200"),
        ];
        expected.iter().for_each(|(name, value)| assert_eq!(span["attributes"][name], *value, "{name}: {span:#}"));
        assert_eq!(span["status"], 2);
    }
}

#[tokio::test]
async fn spans_of_calls_by_json_and_grpc_web_have_the_method_and_its_error() {
    let Some(mut shop) = TracedShop::start("grpc", false).await else { return };
    let telemetry = traces_to(&format!("http://127.0.0.1:{}", shop.collector), "protocol = \"grpc\"\nsample = \"0%\"");
    for (form, steps) in [(CallForm::Json, &[Step::Status(14)][..]), (CallForm::Web, &[Step::Head, Step::Message, Step::Status(14)])] {
        let endpoint = GrpcEndpoint::start(steps);
        let (gateway, _folder) = gateway_before(&[&endpoint], &telemetry).await;
        assert!(!form.call(&gateway, None).await);
        let spans = shop.collected().await;
        assert_eq!(of(&spans, "shoal", "shop.Orders/Get").len(), 2, "{spans:#?}");
        for span in &spans {
            let found = ["rpc.method", "rpc.status_code", "error.type"].map(|name| span["attributes"][name].clone());
            assert_eq!(
                (found, &span["status"]),
                (["shop.Orders/Get", "UNAVAILABLE", "UNAVAILABLE"].map(Value::from), &2.into()),
                "{span:#}"
            );
        }
    }
}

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
    for (is_believed, authority) in [(false, None), (true, Some(("OTEL_EXPORTER_OTLP_CERTIFICATE".to_string(), file)))] {
        let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT".to_string(), endpoint.clone())].into_iter().chain(authority);
        let text = whole(&format!("{ADMIN}[[route]]\nmatch = \"/\"\nrespond = {{ status = 204 }}\n"));
        let loaded = config::load_text(Path::new("test.toml"), &text, &OsSource::new(variables));
        let gateway = loaded.gateway.unwrap_or_else(|| panic!("{:?}", loaded.problems));
        let gateway = Gateway::of(node::start(shoal_tests::world(), gateway).await.expect("a node"));
        assert_eq!(get(gateway.main(), "/").await.status, 204);
        if is_believed {
            assert_eq!(collector.until("the spans", |sent| sent.complete).await.target, "/v1/traces");
        } else {
            let failed = || async { sum(&numbers(&gateway).await, "shoal_telemetry_transfers_failed_total", &["signal=\"traces\""]) };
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
    let names = ["traceparent", "tracestate", "b3", "x-b3-traceid", "x-b3-spanid", "x-b3-sampled"];
    names.iter().flat_map(|name| seen.fields.all(name).into_iter().map(move |value| format!("{name}: {value}"))).collect()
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
        ("[node]\ntrusted_proxies = [\"127.0.0.0/8\"]\n", "sample = \"0%\"", true),
    ] {
        let gateway = Gateway::start(&format!("{node}{}{}", traces_to(&collector.url(), keys), in_front_of(&origin.url(), ""))).await;
        assert_eq!(told(&gateway, &origin, &[]).await, Vec::<String>::new(), "the service decides by itself");
        assert_eq!(told(&gateway, &origin, &[&not_asked]).await, [not_asked.as_str()]);
        let seen = told(&gateway, &origin, &[&asked, "tracestate: a=1"]).await;
        let (parent, flags) = seen[0].rsplit_once('-').expect("flags");
        assert!(parent.starts_with(&format!("traceparent: 00-{TRACE}-")) && !parent.ends_with(CALLER), "{seen:?}");
        assert_eq!((flags, &*seen[1]), (if is_kept { "01" } else { "00" }, "tracestate: a=1"), "{keys}");
    }
    let gateway = Gateway::start(&(traces_to(&collector.url(), "") + &in_front_of(&origin.url(), ""))).await;
    assert_eq!(told(&gateway, &origin, &[&not_asked]).await, [not_asked.as_str()]);
    assert!(told(&gateway, &origin, &[]).await[0].ends_with("-01"), "a trace begins here");
    let b3 = told(&gateway, &origin, &[&format!("b3: {TRACE}-{CALLER}-1")]).await;
    assert!(b3.len() == 1 && b3[0].starts_with(&format!("b3: {TRACE}-")) && !b3[0].contains(&format!("-{CALLER}-")), "{b3:?}");
}

#[tokio::test]
async fn a_route_decides_last_what_its_endpoints_are_told() {
    let collector = collector().await;
    let origin = Origin::ok().await;
    let keys = "request = { remove = [\"traceparent\"] }";
    let gateway = Gateway::start(&(traces_to(&collector.url(), "") + &in_front_of(&origin.url(), keys))).await;
    assert_eq!(told(&gateway, &origin, &[]).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_has_its_spans_though_it_is_not_traced() {
    let collector = collector().await;
    let keys = "sample = \"0%\"\nheaders = { authorization = { env = \"TOKEN\" } }";
    let good = Origin::ok().await;
    let text = format!(
        "{}{}[service.good]\nendpoints = [\"{}\"]\n[[route]]\nmatch = \"/good\"\nservice = \"good\"\n",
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
    assert!(["/bad", "E5020", "refused", "service.name"].iter().all(|part| body.contains(part)) && !body.contains("/good"), "{body}");
    assert_eq!((&*sent.target, sent.fields.get("authorization")), ("/v1/traces", Some(shoal_tests::gateway::TOKEN)));
}

#[tokio::test(start_paused = true)]
async fn a_collector_that_takes_nothing_delays_no_request_and_shows_in_metrics() {
    let origin = Origin::ok().await;
    let silent = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let busy = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange.answer("429 Too Many Requests", "retry-after: 1\r\n", "").await
        })
    })
    .await;
    let page = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange.answer("200 OK", "content-type: text/html\r\n", "<html>").await
        })
    })
    .await;
    let wrong = Origin::saying("401 Unauthorized", "").await;
    let away = format!("http://{}", unused_address());
    for (endpoint, is_lost) in [(away, false), (silent.url(), false), (busy.url(), false), (page.url(), true), (wrong.url(), true)] {
        let text = format!("{ADMIN}{}{}", traces_to(&endpoint, "timeout = \"200ms\""), in_front_of(&origin.url(), ""));
        let gateway = Gateway::start(&text).await;
        for _ in 0..50 {
            assert_eq!(takes_ms(0, get(gateway.main(), "/")).await.status, 200);
        }
        let family = if is_lost { "shoal_telemetry_dropped_total" } else { "shoal_telemetry_transfers_failed_total" };
        eventually("the metric", async || sum(&numbers(&gateway).await, family, &["signal=\"traces\""]) != 0.0).await;
        assert_eq!(takes_ms(0, get(gateway.main(), "/")).await.status, 200);
    }
    until("the busy collector to be asked again", || busy.count() > 1).await;
    until_some("the body", || busy.requests().first().filter(|sent| sent.complete).cloned()).await;
}

const NO_CONTENT: &str = "[[route]]\nmatch = \"/\"\nrespond = { status = 204 }\n";

#[tokio::test(start_paused = true)]
async fn a_collector_that_is_away_is_not_flooded_and_the_events_say_when_it_is_back() {
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let seen = attempts.clone();
    let collector = Origin::start(move |exchange| {
        let mut seen = seen.lock().expect("no test panics in here");
        seen.push(Instant::now());
        let status = if seen.len() == 1 { "503 Service Unavailable" } else { "200 OK" };
        Box::pin(async move {
            exchange.body().await?;
            exchange.answer(status, "retry-after: 0\r\n", "").await
        })
    })
    .await;
    let gateway = Gateway::start(&format!("{ADMIN}{}{NO_CONTENT}", traces_to(&collector.url(), ""))).await;
    assert_eq!(get(gateway.main(), "/").await.status, 204);
    until("a second attempt", || collector.count() > 1).await;
    let admin = gateway.admin();
    let token = gateway.admin_token();
    let question = format!("GET /v1/events HTTP/1.1\r\nhost: {admin}\r\nauthorization: Bearer {token}\r\n\r\n");
    let events = eventually_some("the end of the outage", async || {
        let events = ask(admin, question.clone()).await.json()["items"].take();
        (events[0]["what"] == "collector_back").then_some(events)
    })
    .await;
    assert_eq!(events[1]["what"], "collector_away");
    assert!(events[1]["text"].as_str().is_some_and(|text| text.contains(&collector.url()) && text.contains("503")), "{events:#}");
    let attempts = attempts.lock().expect("no test panics in here");
    assert!(attempts[1] - attempts[0] >= Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_collector_with_grpc_is_left_alone_for_as_long_as_its_retry_info_says() {
    let collector = listen();
    let endpoint = format!("http://{}", collector.local_addr().expect("an address"));
    let gateway = Gateway::start(&(traces_to(&endpoint, "protocol = \"grpc\"") + NO_CONTENT)).await;
    assert_eq!(get(gateway.main(), "/").await.status, 204);
    // A `google.rpc.Status` with one detail, whose `retry_delay` is 3 s. The node's own first pause is 2 s at most.
    let details = [&[8, 8, 26, 48, 10, 40][..], b"type.googleapis.com/google.rpc.RetryInfo", &[18, 4, 10, 2, 8, 3]].concat();
    let details = BASE64_STANDARD.encode(details);
    let fields = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "8"), ("grpc-status-details-bin", &details)];
    let mut first = Framed::accept(&collector).await;
    let stream = first.next_of(h2::HEADERS).await.stream;
    while first.next_of(h2::DATA).await.flags & h2::END_STREAM == 0 {}
    let refused = Instant::now();
    first.send(&H2Frame::new(h2::HEADERS, h2::END_HEADERS | h2::END_STREAM, stream, h2::block(&fields))).await.expect("the node reads");
    takes_ms(3000, Framed::accept(&collector)).await.next_of(h2::HEADERS).await;
    assert!(refused.elapsed() >= Duration::from_secs(3), "{:?}", refused.elapsed());
}
