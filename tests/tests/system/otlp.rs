//! OpenTelemetry's own libraries get one tree of spans from the caller to the service.

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use hyper::body::Frame;
use serde_json::{Value, json};
use shoal_tests::{
    Gateway,
    grpc_endpoint::{CallForm, GrpcEndpoint, Step, gateway_before},
    http2::{self, H2Caller, H2Origin},
    ports::unused_address,
    setups::otlp::{spans_named, traces_to},
    traced_shop::TracedShop,
};
use std::collections::HashMap;

/// A node between a caller and a service that have traces, too.
async fn in_the_middle(protocol: &str, keys: &str) -> (TracedShop, Gateway) {
    let shop = TracedShop::start(protocol, keys.contains("logs")).await;
    let protocol = if protocol == "grpc" {
        "protocol = \"grpc\""
    } else {
        ""
    };

    let telemetry = traces_to(
        &format!("http://127.0.0.1:{}", shop.collector),
        &format!("{protocol}\n{keys}"),
    );

    let [one, other] = shop.service;
    let service = format!(
        "[service.shop]\nendpoints = [\"http://127.0.0.1:{one}\", \"http://127.0.0.1:{other}\"]\n\
         retry = {{ statuses = [503] }}\n\
         [[route]]\nid = \"items\"\nmatch = \"/items/{{id}}\"\nservice = \"shop\"\n[[route]]\n\
         match = \"/flaky\"\nservice = \"shop\"\n"
    );
    let gateway = Gateway::start(&(telemetry + &service)).await;
    (shop, gateway)
}

/// Panics unless the spans are one tree that begins with the caller.
#[track_caller]
fn assert_one_tree(spans: &[Value]) {
    let by_id: HashMap<&str, &Value> = spans
        .iter()
        .map(|span| (span["id"].as_str().expect("an id"), span))
        .collect();
    assert_eq!(by_id.len(), spans.len(), "ids are unique");

    let roots: Vec<_> = spans.iter().filter(|span| span["parent"] == "").collect();
    assert!(
        roots.len() == 1 && roots[0]["from"] == "caller",
        "{roots:#?}"
    );

    for span in spans {
        assert_eq!(span["trace"], roots[0]["trace"]);
        let parent = span["parent"].as_str().filter(|parent| !parent.is_empty());
        if let Some(parent) = parent {
            let parent = by_id
                .get(parent)
                .unwrap_or_else(|| panic!("no parent: {span:#}"));
            assert!(
                parent["begin"].as_u64() <= span["begin"].as_u64().map(|begin| begin + 2_000_000),
                "{parent:#} of {span:#}"
            );
        }
    }
}

#[tokio::test]
async fn a_caller_the_gateway_and_a_service_make_one_tree_of_spans() {
    for protocol in ["http", "grpc"] {
        let (mut shop, gateway) = in_the_middle(protocol, "").await;
        let spans = shop
            .call(
                &format!("http://{}/items/7?token=secret", gateway.main()),
                "",
            )
            .await;
        assert_one_tree(&spans);

        let server = spans_named(&spans, "shoal", "GET /items/{id}")[0];
        let attempt = spans_named(&spans, "shoal", "GET")[0];
        assert_eq!(
            (spans.len(), &server["kind"], &attempt["kind"]),
            (4, &2.into(), &3.into()),
            "{spans:#?}"
        );
        assert_eq!(
            (&server["parent"], &attempt["parent"]),
            (
                &spans_named(&spans, "caller", "call")[0]["id"],
                &server["id"]
            )
        );
        assert_eq!(
            spans_named(&spans, "service", "serve")[0]["parent"],
            attempt["id"]
        );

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

        let url = attempt["attributes"]["url.full"]
            .as_str()
            .expect("an address");
        assert!(
            shop.service
                .iter()
                .any(|port| url == format!("http://127.0.0.1:{port}/items/7")),
            "{url}"
        );
        assert_eq!(
            (
                &server["status"],
                &attempt["status"],
                &server["resource"]["service.instance.id"]
            ),
            (&0.into(), &0.into(), &"node".into())
        );
        assert!(!format!("{spans:?}").contains("secret"));
    }
}

#[tokio::test]
async fn every_attempt_has_a_span_of_its_own_that_its_endpoint_knows() {
    let (mut shop, gateway) = in_the_middle("http", "").await;
    let spans = shop
        .call(&format!("http://{}/flaky", gateway.main()), "")
        .await;
    assert_one_tree(&spans);

    let attempts = spans_named(&spans, "shoal", "GET");
    let served = spans_named(&spans, "service", "serve");
    assert_eq!((attempts.len(), served.len()), (2, 2), "{spans:#?}");

    let attribute = |at: usize, name: &str| attempts[at]["attributes"][name].as_str();
    assert_eq!(
        (
            attribute(0, "error.type"),
            attribute(0, "http.request.resend_count")
        ),
        (Some("503"), None)
    );
    assert_eq!(
        (
            attribute(1, "error.type"),
            attribute(1, "http.request.resend_count")
        ),
        (None, Some("1"))
    );
    assert_eq!(
        (&attempts[0]["status"], &attempts[1]["status"]),
        (&2.into(), &0.into())
    );

    for attempt in attempts {
        assert_eq!(
            served
                .iter()
                .filter(|span| span["parent"] == attempt["id"])
                .count(),
            1
        );
    }
}

#[tokio::test]
async fn log_records_have_the_text_and_the_attributes_that_the_file_chooses() {
    let keys = r#"
        logs = true
        log_format = '{method} "{header.accept-encoding}" {status} on {listener}'
        log_fields = { "event.name" = "access", url = "{scheme}:{target}", code = "{status}", took = "{dur_ms}", sni = "{sni}" }"#;
    let (mut shop, gateway) = in_the_middle("http", keys).await;
    let received = shop
        .call(
            &format!("http://{}/items/7?token=secret", gateway.main()),
            "",
        )
        .await;

    let record = received
        .iter()
        .find(|item| item.get("body").is_some())
        .expect("a log record");
    assert_eq!(record["body"], "GET \"identity\" 200 on main");

    let took = record["attributes"]["took"].as_f64().expect("a number");
    assert_eq!(
        record["attributes"],
        json!({
            "event.name": "access",
            "url": "http:/items/7?token=[redacted]",
            "code": "200",
            "took": took,
        })
    );
}

#[tokio::test]
async fn the_access_log_goes_to_the_collector_though_no_file_has_it() {
    for protocol in ["http", "grpc"] {
        let (mut shop, gateway) = in_the_middle(protocol, "logs = true").await;
        let received = shop
            .call(
                &format!("http://{}/items/7?token=secret", gateway.main()),
                "",
            )
            .await;
        let (records, spans): (Vec<_>, Vec<_>) = received
            .into_iter()
            .partition(|item| item.get("body").is_some());
        let record = &records[0];

        let server = spans_named(&spans, "shoal", "GET /items/{id}")[0];
        assert_eq!(
            (&record["trace"], &record["id"], &record["resource"]),
            (&server["trace"], &server["id"], &server["resource"])
        );
        assert_eq!(
            (records.len(), &record["body"], &record["severity"]),
            (1, &"GET /items/7 200".into(), &json!([9, "info"]))
        );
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
            (
                "shoal.request_id",
                server["attributes"]["shoal.request_id"].clone(),
            ),
            ("shoal.parent_span_id", server["parent"].clone()),
            (
                "http.request.header.accept-encoding",
                json!({ "values": [{ "stringValue": "identity" }] }),
            ),
        ] {
            assert_eq!(record["attributes"][name], expected, "{name}: {record:#}");
        }

        assert!(
            record["attributes"]["shoal.dur_ms"]
                .as_f64()
                .is_some_and(|millis| millis > 0.0),
            "{record:#}"
        );
        assert!(!format!("{records:?}").contains("secret"));

        let received = shop
            .call(&format!("http://{}/flaky", gateway.main()), "")
            .await;
        let record = received
            .iter()
            .find(|item| item.get("body").is_some())
            .expect("a log record");

        let attempts = record["attributes"]["shoal.attempts"]["values"]
            .as_array()
            .expect("a list");
        let first = attempts[0]["kvlistValue"]["values"].to_string();
        assert!(
            attempts.len() == 2 && first.contains("answered") && first.contains("503"),
            "{record:#}"
        );
    }
}

#[tokio::test]
async fn the_span_of_a_grpc_call_has_its_method_and_status() {
    let mut shop = TracedShop::start("grpc", false).await;
    let origin = H2Origin::start().await;
    let collector = format!("http://127.0.0.1:{}", shop.collector);
    let keys = "protocol = \"grpc\"\nsample = \"0%\"";
    let service = format!(
        "[service.up]\nendpoints = [\"http://{}\"]\nprotocol = \"h2\"\n",
        origin.address
    );

    let route = "[[route]]\nmatch = \"/shop.Orders/**\"\nservice = \"up\"\n";
    let gateway = Gateway::start(&(traces_to(&collector, keys) + &service + route)).await;
    let mut caller = H2Caller::connect(gateway.main()).await;

    // Only the last one is an error of the server, so only it is sent though nothing is sampled.
    for status in ["0", "5", "13"] {
        let (push, body) = http2::pushed();
        let trailers = HeaderMap::from_iter([(
            HeaderName::from_static("grpc-status"),
            HeaderValue::from_static(status),
        )]);
        push.send(Frame::trailers(trailers))
            .expect("the call reads it");
        drop(push);

        let call = http2::request(Method::POST, "/shop.Orders/Get")
            .header("content-type", "application/grpc")
            .body(body);
        let reply = caller.send(call.expect("a request")).await;
        assert_eq!(
            reply.trailers.get("grpc-status").map(HeaderValue::as_bytes),
            Some(status.as_bytes())
        );
    }

    let spans = shop.collected().await;
    assert_eq!(spans.len(), 2, "{spans:#?}");

    for span in spans_named(&spans, "shoal", "shop.Orders/Get") {
        let expected = [
            ("rpc.system.name", "grpc"),
            ("rpc.method", "shop.Orders/Get"),
            ("rpc.status_code", "INTERNAL"),
            ("error.type", "INTERNAL"),
            ("http.response.status_code", "200"),
        ];
        expected.iter().for_each(|(name, value)| {
            assert_eq!(span["attributes"][name], *value, "{name}: {span:#}")
        });
        assert_eq!(span["status"], 2);
    }
}

#[tokio::test]
async fn spans_of_calls_by_json_and_grpc_web_have_the_method_and_its_error() {
    let mut shop = TracedShop::start("grpc", false).await;
    let telemetry = traces_to(
        &format!("http://127.0.0.1:{}", shop.collector),
        "protocol = \"grpc\"\nsample = \"0%\"",
    );

    for (form, steps) in [
        (CallForm::Json, &[Step::Status(14)][..]),
        (
            CallForm::Web,
            &[Step::Head, Step::Message, Step::Status(14)],
        ),
    ] {
        let endpoint = GrpcEndpoint::start(steps);
        let (gateway, _folder) = gateway_before(&[&endpoint], &telemetry).await;
        assert!(!form.call(&gateway, None).await);

        let spans = shop.collected().await;
        assert_eq!(
            spans_named(&spans, "shoal", "shop.Orders/Get").len(),
            2,
            "{spans:#?}"
        );

        for span in &spans {
            let found = ["rpc.method", "rpc.status_code", "error.type"]
                .map(|name| span["attributes"][name].clone());
            assert_eq!(
                (found, &span["status"]),
                (
                    ["shop.Orders/Get", "UNAVAILABLE", "UNAVAILABLE"].map(Value::from),
                    &2.into()
                ),
                "{span:#}"
            );
        }
    }
}

#[tokio::test]
async fn an_authoriser_a_processor_and_a_fallback_have_their_spans_and_the_operator_chooses_attributes()
 {
    let mut shop = TracedShop::start("http", false).await;
    let telemetry = traces_to(
        &format!("http://127.0.0.1:{}", shop.collector),
        "span_attributes.coding = '{header.accept-encoding}'",
    );

    let url = format!("http://127.0.0.1:{}", shop.service[0]);
    let [dead, other] = [unused_address(), unused_address()];
    let rest = format!(
        "[auth.gate]\ntype = 'external'\nurl = '{url}'\ntimeout = '30s'\n[processor.check]\n\
         service = 'shop'\ntimeout = '30s'\n\
         [service.shop]\nendpoints = ['{url}']\n[service.first]\n\
         endpoints = ['http://{dead}', 'http://{other}']\n\
         [[route]]\nmatch = '/items'\nservice = 'first'\nfallback.service = 'shop'\n\
         process = 'check'\n"
    );

    let gateway = Gateway::start(&(telemetry + &rest)).await;
    let spans = shop
        .call(&format!("http://{}/items", gateway.main()), "")
        .await;
    assert_one_tree(&spans);

    let attempts = spans_named(&spans, "shoal", "GET");
    assert_eq!(
        attempts
            .iter()
            .map(|it| &it["attributes"]["shoal.service"])
            .collect::<Vec<_>>(),
        ["first", "first", "shop"]
    );

    for call in [
        spans_named(&spans, "shoal", "authorize gate")[0],
        spans_named(&spans, "shoal", "process check")[0],
        attempts[2],
    ] {
        assert_eq!(
            spans_named(&spans, "service", "serve")
                .iter()
                .filter(|span| span["parent"] == call["id"])
                .count(),
            1,
            "{call:#}"
        );
    }

    assert_eq!(
        spans_named(&spans, "shoal", "GET /items")[0]["attributes"]["coding"],
        "identity"
    );
}
