//! Without `[telemetry.otlp]`, trace headers pass through the gateway unchanged, because it exports
//! no spans.

use super::telemetry::Logging;
use shoal_tests::{Gateway, Origin, ask, get, in_front_of, request};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Every header that says something of a trace.
const NAMES: [&str; 7] = [
    "traceparent",
    "tracestate",
    "b3",
    "x-b3-traceid",
    "x-b3-spanid",
    "x-b3-sampled",
    "x-b3-flags",
];

#[tokio::test]
async fn an_endpoint_begins_the_trace_of_a_request_that_came_without_one() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    get(gateway.main(), "/").await;
    let seen = origin.request();
    assert!(NAMES.iter().all(|name| !seen.fields.has(name)), "{seen:?}");
}

#[tokio::test]
async fn what_a_caller_says_of_its_trace_reaches_the_endpoint_as_it_is_right_or_wrong() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    for fields in [
        &[
            &format!("traceparent: {PARENT}"),
            "tracestate: congo=t61rcWkgMzE",
        ][..],
        &[
            &format!("traceparent: {PARENT}"),
            "tracestate: a=1",
            "tracestate: b=2",
        ],
        &["traceparent: \
           cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-09-of-a-later-version"],
        &["traceparent: nonsense", "tracestate: A=1=2"],
        &["traceparent: 00-00000000000000000000000000000000-00f067aa0ba902b7-01"],
        &["tracestate: a=1"],
        &["b3: 4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-1-05e3ac9a4f6e3b90"],
        &["b3: 0"],
        &[
            "x-b3-traceid: a3ce929d0e0e4736",
            "x-b3-spanid: 00f067aa0ba902b7",
            "x-b3-sampled: 1",
            "x-b3-flags: 1",
        ],
    ] {
        let before = origin.count();
        ask(gateway.main(), request("GET /", fields, "")).await;
        let seen = &origin.requests()[before];
        let told = NAMES.iter().flat_map(|name| {
            seen.fields
                .all(name)
                .into_iter()
                .map(move |value| format!("{name}: {value}"))
        });
        assert_eq!(told.collect::<Vec<_>>(), fields, "{seen:?}");
    }
}

#[tokio::test]
async fn a_route_may_say_something_of_traces_all_the_same() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        &format!("request = {{ set = {{ traceparent = \"{PARENT}\" }} }}"),
    ))
    .await;
    get(gateway.main(), "/").await;
    assert_eq!(origin.request().fields.get("traceparent"), Some(PARENT));
}

#[tokio::test]
async fn a_line_tells_the_trace_of_its_caller_from_one_that_no_endpoint_knows() {
    let origin = Origin::ok().await;
    let logging = Logging::start("", &in_front_of(&origin.url(), "")).await;
    let b3 = format!("b3: {TRACE}-00f067aa0ba902b7-1");
    for fields in [&[][..], &[&*format!("traceparent: {PARENT}")], &[&*b3]] {
        ask(logging.gateway.main(), request("GET /", fields, "")).await;
    }

    let lines = logging.lines(3).await;
    assert_eq!(
        (
            lines[0]["trace_id"].as_str().map(str::len),
            lines[0].get("parent_span_id")
        ),
        (Some(32), None),
        "{}",
        lines[0]
    );

    for line in &lines[1..] {
        assert_eq!(
            (&line["trace_id"], &line["parent_span_id"]),
            (&TRACE.into(), &"00f067aa0ba902b7".into()),
            "{line}"
        );
    }
}
