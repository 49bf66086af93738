use super::*;
use proptest::prelude::*;

/// One line of the text format.
#[derive(PartialEq, Debug)]
struct ParsedSample {
    name: String,
    labels: Vec<(String, String)>,
    value: f64,
}

/// Parses the text format strictly: every line is a comment or a sample, and every sample comes
/// after its `# TYPE`.
fn parse(page: &str) -> Vec<ParsedSample> {
    assert!(page.ends_with('\n'));
    let mut samples = Vec::new();
    let mut typed: Option<(String, String)> = None;
    let mut seen = BTreeSet::new();
    for line in page.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').expect("a name and a kind");
            assert!(seen.insert(name.to_owned()), "{name} comes twice");
            typed = Some((name.to_owned(), kind.to_owned()));
        } else if !line.starts_with("# HELP ") {
            let sample = sample(line);
            let (name, kind) = typed.as_ref().expect("a type comes first");
            let allowed: &[&str] = if kind == "histogram" {
                &["_bucket", "_sum", "_count"]
            } else {
                &[""]
            };

            assert!(
                allowed
                    .iter()
                    .any(|suffix| sample.name == format!("{name}{suffix}")),
                "{line} under {name}"
            );

            samples.push(sample);
        }
    }

    samples
}

fn sample(line: &str) -> ParsedSample {
    let end = line.find(['{', ' ']).expect("a name ends");
    let (name, mut rest) = line.split_at(end);
    let mut labels = Vec::new();
    if let Some(inner) = rest.strip_prefix('{') {
        rest = inner;
        while !rest.starts_with('}') {
            let (name, after) = rest
                .trim_start_matches(',')
                .split_once("=\"")
                .expect("a label has a value");

            let mut value = String::new();
            let mut characters = after.char_indices();
            let end = loop {
                match characters.next().expect("a value ends") {
                    (end, '"') => break end,
                    (_, '\\') => value.push(match characters.next().expect("an escape ends").1 {
                        'n' => '\n',
                        escaped @ ('\\' | '"') => escaped,
                        other => panic!("nothing is escaped as \\{other}"),
                    }),
                    (_, character) => value.push(character),
                }
            };

            labels.push((name.to_owned(), value));
            rest = &after[end + 1..];
        }

        rest = &rest[1..];
    }

    let value = rest
        .strip_prefix(' ')
        .expect("a space")
        .replace("+Inf", "inf")
        .parse()
        .expect("a number");

    ParsedSample {
        name: name.to_owned(),
        labels,
        value,
    }
}

fn values<'a>(samples: &'a [ParsedSample], name: &str) -> Vec<&'a ParsedSample> {
    samples
        .iter()
        .filter(|sample| sample.name == name)
        .collect()
}

#[test]
fn the_same_values_are_the_same_cell() {
    let metrics = Metrics::new(100);
    metrics.counter(&HTTP_REQUEST_BYTES, &["a"]).add(1);
    metrics.counter(&HTTP_REQUEST_BYTES, &["b"]).add(10);
    metrics.counter(&HTTP_REQUEST_BYTES, &["a"]).add(2);
    assert_eq!(metrics.counter(&HTTP_REQUEST_BYTES, &["a"]).get(), 3);
}

#[test]
fn a_gauge_is_counted_or_set() {
    let gauge = Metrics::new(100).gauge(&CONNECTIONS, &["main"]);
    let held = (gauge.hold(), gauge.hold());
    assert_eq!(gauge.get(), 2.0);

    drop(held);
    gauge.set(2.5);
    gauge.add(3);
    gauge.sub(1);
    assert_eq!(gauge.get(), 4.5);
}

#[test]
fn beyond_the_maximum_names_are_merged_and_results_are_not() {
    let metrics = Metrics::new(3);
    for route in ["a", "b", "c", "d"] {
        metrics.counter(&HTTP_RESPONSES, &[route, "200"]).add(1);
        metrics.counter(&HTTP_RESPONSES, &[route, "503"]).add(1);

        // A family without names of objects is never limited.
        metrics.counter(&REJECTIONS, &["E5030"]).add(1);
    }

    let samples = parse(&metrics.render());
    let responses: Vec<_> = values(&samples, "shoal_http_responses_total")
        .iter()
        .map(|s| (s.labels[0].1.as_str(), s.labels[1].1.as_str(), s.value))
        .collect();

    assert_eq!(
        responses,
        [
            ("_other", "200", 3.0),
            ("_other", "503", 3.0),
            ("a", "200", 1.0),
            ("a", "503", 1.0)
        ]
    );
    assert_eq!(values(&samples, "shoal_rejections_total")[0].value, 4.0);
    assert_eq!(
        values(&samples, "shoal_metrics_series_dropped_total")[0].value,
        6.0
    );
    assert_eq!(
        values(&samples, "shoal_metrics_series")[0].value,
        samples.len() as f64
    );
}

#[test]
fn shared_lines_are_sums_however_often_values_are_set() {
    let metrics = Metrics::new(1);
    let shown = || {
        let samples = parse(&metrics.render());
        [
            "shoal_upstream_endpoints",
            "shoal_upstream_ejections_total",
            "shoal_tls_cert_not_after_timestamp_seconds",
            "shoal_metrics_series_dropped_total",
        ]
        .map(|name| {
            values(&samples, name)
                .iter()
                .map(|sample| sample.value)
                .sum::<f64>()
        })
    };

    for _scrape in 0..3 {
        for (service, count) in [("a", 1), ("b", 2), ("c", 4)] {
            metrics
                .gauge(&UPSTREAM_ENDPOINTS, &[service, "eu", "healthy"])
                .set(count as f64);
            metrics
                .counter(&UPSTREAM_EJECTIONS, &[service, "probe"])
                .raise_to(10 * count);
            metrics
                .gauge(&TLS_CERT_NOT_AFTER, &[service])
                .set((100 * count) as f64);
        }

        assert_eq!(shown(), [7.0, 70.0, 100.0, 9.0]);
    }

    // A removed object no longer counts in a gauge, and still counts in a counter.
    metrics.remove_objects(|object, name| {
        object == ConfigObject::Service && name == "c"
            || object == ConfigObject::Certificate && name == "a"
    });
    assert_eq!(shown(), [3.0, 70.0, 200.0, 9.0]);

    // With enough space, each series has its own line.
    metrics.set_series_max(100);
    metrics
        .gauge(&UPSTREAM_ENDPOINTS, &["b", "eu", "healthy"])
        .add(1);

    let samples = parse(&metrics.render());
    let endpoints: Vec<_> = values(&samples, "shoal_upstream_endpoints")
        .iter()
        .map(|s| (s.labels[0].1.as_str(), s.value))
        .collect();
    assert_eq!(endpoints, [("a", 1.0), ("b", 3.0)]);
    assert_eq!(
        values(&samples, "shoal_metrics_series")[0].value,
        samples.len() as f64
    );
}

#[test]
fn removed_objects_make_space_for_others() {
    let metrics = Metrics::new(50);
    for route in ["kept", "gone"] {
        metrics
            .histogram(&HTTP_SERVER_REQUEST_DURATION, &["/", route, "GET", "2xx"])
            .record(Default::default());
    }

    let none = metrics.counter(&HTTP_RESPONSES, &[NO_ROUTE, "404"]);
    none.add(1);
    metrics.counter(&RETRIES, &["gone", "success"]).add(1);
    metrics.remove_objects(|object, name| object == ConfigObject::Route && name == "gone");

    let samples = parse(&metrics.render());
    let routes: Vec<_> = values(&samples, "http_server_request_duration_seconds_count")
        .iter()
        .map(|s| s.labels[1].1.as_str())
        .collect();

    assert_eq!(routes, ["kept"]);
    assert_eq!(
        values(&samples, "shoal_retries_total").len(),
        1,
        "a service with the same name is another object"
    );
    assert_eq!(values(&samples, "shoal_http_responses_total").len(), 1);
    assert_eq!(
        values(&samples, "shoal_metrics_series")[0].value,
        samples.len() as f64
    );

    metrics
        .histogram(&HTTP_SERVER_REQUEST_DURATION, &["/", "next", "GET", "2xx"])
        .record(Default::default());
    assert_eq!(
        values(
            &parse(&metrics.render()),
            "shoal_metrics_series_dropped_total"
        )[0]
        .value,
        0.0
    );
}

#[test]
fn a_route_beyond_the_maximum_keeps_its_own_durations_and_their_sum_never_falls() {
    let metrics = Metrics::new(5);
    let durations =
        |route| metrics.histogram(&HTTP_SERVER_REQUEST_DURATION, &["/", route, "GET", "2xx"]);
    let exposed = || -> Vec<f64> {
        values(
            &parse(&metrics.render()),
            "http_server_request_duration_seconds_count",
        )
        .iter()
        .map(|sample| sample.value)
        .collect()
    };

    for route in ["a", "b", "b", "c"] {
        durations(route).record(Default::default());
    }

    assert_eq!(exposed(), [4.0]);
    assert_eq!(
        ["a", "b", "c"].map(|route| durations(route).snapshot().count()),
        [1, 2, 1]
    );

    metrics.remove_objects(|_, name| name != "c");
    durations("c").record(Default::default());
    assert_eq!(exposed(), [5.0]);
}

#[test]
fn unused_services_leave_series_for_what_gets_requests() {
    let metrics = Arc::new(Metrics::new(10_000));
    let services: Vec<_> = (0..1_000)
        .map(|number| ServiceMetrics::new(&metrics, format!("s{number}")))
        .collect();
    services[999].count_response(http::StatusCode::OK);
    metrics.counter(&HTTP_RESPONSES, &["busy", "200"]).add(1);

    let samples = parse(&metrics.render());
    let has = |name, object| {
        values(&samples, name)
            .iter()
            .any(|sample| sample.labels[0].1 == object)
    };

    assert!(has(HTTP_RESPONSES.name, "busy") && has(SERVICE_RESPONSES.name, "s999"));
    assert!(
        has(SERVICE_RESPONSES.name, "s0"),
        "the first services start at 0"
    );
    assert_eq!(
        values(&samples, "shoal_metrics_series_dropped_total")[0].value,
        0.0
    );
}

#[test]
fn the_text_format() {
    let metrics = Metrics::new(100);
    let duration = metrics.histogram(&HTTP_CLIENT_REQUEST_DURATION, &["inventory"]);
    duration.record(std::time::Duration::from_micros(1_500));
    duration.record(std::time::Duration::from_secs(60));
    metrics.counter(&PROCESS_CPU, &[]).add(1_250_000_000);

    let page = metrics.render();
    for expected in [
        "# TYPE http_client_request_duration_seconds histogram\n\
         http_client_request_duration_seconds_bucket{shoal_service=\"inventory\",le=\"0.001\"} 0\n\
         http_client_request_duration_seconds_bucket{shoal_service=\"inventory\",le=\"0.002\"} 1\n",
        "http_client_request_duration_seconds_bucket{shoal_service=\"inventory\",le=\"10\"} 1\n\
         http_client_request_duration_seconds_bucket{shoal_service=\"inventory\",le=\"+Inf\"} 2\n\
         http_client_request_duration_seconds_sum{shoal_service=\"inventory\"} 60.0015\n\
         http_client_request_duration_seconds_count{shoal_service=\"inventory\"} 2\n",
        "# HELP shoal_config_info Version and hash of the active configuration, as labels. The \
         value is always 1.\n\
         # TYPE shoal_config_info gauge\n",
        "process_cpu_seconds_total 1.25\n",
    ] {
        assert!(page.contains(expected), "{expected}\nis not in\n{page}");
    }

    assert_eq!(
        page,
        metrics.render(),
        "two pages without anything between them are equal"
    );
}

#[test]
fn what_is_written_through_a_handle_is_on_the_page() {
    let metrics = Metrics::new(100);
    let counter = metrics.counter(&REJECTIONS, &["E1"]).into_handle();
    let gauge = metrics.gauge(&PROCESS_OPEN_FDS, &[]).into_handle();
    counter.absolute(7);
    counter.absolute(5);
    gauge.set(0.5);
    gauge.decrement(0.25);

    let samples = parse(&metrics.render());
    assert_eq!(values(&samples, "shoal_rejections_total")[0].value, 7.0);
    assert_eq!(values(&samples, PROCESS_OPEN_FDS.name)[0].value, 0.25);
}

proptest! {
    #[test]
    fn names_with_any_characters_are_escaped_correctly(
        names in prop::collection::btree_set(".{0,20}|[\\\\\"\n{},= ]{0,8}", 0..20),
    ) {
        let metrics = Metrics::new(1_000);
        for (index, name) in names.iter().enumerate() {
            metrics
                .counter(&HTTP_REQUEST_BYTES, &[name])
                .add(index as u64);
        }

        // Only line feeds separate lines. Other line separators may be part of a value.
        let page = metrics.render();
        let samples: Vec<_> = page
            .split_terminator('\n')
            .filter(|line| line.starts_with("shoal_http_request_bytes_total"))
            .map(sample)
            .collect();
        let read: Vec<_> = samples
            .iter()
            .map(|sample| (&sample.labels[0].1, sample.value))
            .collect();

        let expected: Vec<_> = names
            .iter()
            .enumerate()
            .map(|(index, name)| (name, index as f64))
            .collect();
        prop_assert_eq!(read, expected);
    }
}
