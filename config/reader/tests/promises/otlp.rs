//! Tests the OTLP export settings for traces and the access log, which come from the file or from
//! OpenTelemetry's environment variables.

use crate::{BASE, Files, shorts};
use config::{ConfigProblem, OtlpCollector, OtlpConfig, OtlpProtocol};
use std::time::Duration;

/// Loads `[telemetry.otlp]` with these keys and environment variables. Returns the effective export
/// settings and the warnings.
fn otlp(keys: &str, variables: &[(&str, &str)]) -> (Option<OtlpConfig>, Vec<String>) {
    let table = if keys.is_empty() {
        String::new()
    } else {
        format!("[telemetry.otlp]\n{keys}\n")
    };

    let files = Files::new(&[("shoal.toml", &format!("{table}{BASE}"))]);
    let loaded = variables
        .iter()
        .fold(files, |files, (name, value)| files.env(name, value))
        .load("shoal.toml");
    let problems = loaded.problems.iter().map(ConfigProblem::render).collect();
    (
        loaded
            .gateway
            .expect("there are only warnings")
            .telemetry
            .otlp,
        problems,
    )
}

#[track_caller]
fn check_endpoint(keys: &str, variables: &[(&str, &str)], expected: &str) {
    let (otlp, problems) = otlp(keys, variables);
    assert_eq!(
        (endpoint(otlp.and_then(|otlp| otlp.traces)), problems),
        (expected.into(), Vec::new())
    );
}

fn endpoint(collector: Option<OtlpCollector>) -> String {
    collector.map_or("off".into(), |collector| collector.endpoint.to_string())
}

#[test]
fn traces_are_on_if_there_is_an_address() {
    const GENERAL: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
    const TRACES: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";

    check_endpoint("", &[], "off");
    check_endpoint("", &[(GENERAL, "")], "off");
    check_endpoint(
        "endpoint = \"http://collector:4318\"",
        &[(GENERAL, "http://other:1")],
        "http://collector:4318/v1/traces",
    );
    check_endpoint(
        "endpoint = \"http://collector/v1/traces\"",
        &[],
        "http://collector/v1/traces",
    );
    check_endpoint(
        "endpoint = \"http://collector:4317\"\nprotocol = \"grpc\"",
        &[],
        "http://collector:4317",
    );
    check_endpoint(
        "",
        &[(GENERAL, "http://collector:4318/mine/")],
        "http://collector:4318/mine/v1/traces",
    );
    check_endpoint(
        "",
        &[(GENERAL, "http://a:4318"), (TRACES, "http://b:4318")],
        "http://b:4318",
    );
    check_endpoint(
        "",
        &[(GENERAL, "http://a:4318"), ("OTEL_SDK_DISABLED", "TRUE")],
        "off",
    );
    check_endpoint(
        "",
        &[(GENERAL, "http://a:4318"), ("OTEL_TRACES_EXPORTER", "none")],
        "off",
    );
}

#[test]
fn the_access_log_is_sent_by_choice_only() {
    const GENERAL: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://a:4318");

    for (keys, variables, traces, logs) in [
        ("", &[GENERAL][..], "http://a:4318/v1/traces", "off"),
        (
            "logs = true",
            &[GENERAL],
            "http://a:4318/v1/traces",
            "http://a:4318/v1/logs",
        ),
        (
            "endpoint = \"http://b/v1/traces\"\nlogs = true",
            &[GENERAL],
            "http://b/v1/traces",
            "http://b/v1/logs",
        ),
        (
            "endpoint = \"http://b:4317\"\nprotocol = \"grpc\"\nlogs = true",
            &[],
            "http://b:4317",
            "http://b:4317",
        ),
        (
            "",
            &[GENERAL, ("OTEL_LOGS_EXPORTER", "console, otlp")],
            "http://a:4318/v1/traces",
            "http://a:4318/v1/logs",
        ),
        (
            "",
            &[GENERAL, ("OTEL_LOGS_EXPORTER", "console")],
            "http://a:4318/v1/traces",
            "off",
        ),
        (
            "logs = false",
            &[GENERAL, ("OTEL_LOGS_EXPORTER", "otlp")],
            "http://a:4318/v1/traces",
            "off",
        ),
        (
            "logs = true",
            &[("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "http://loki:3100/otlp")],
            "off",
            "http://loki:3100/otlp",
        ),
        (
            "logs = true",
            &[GENERAL, ("OTEL_TRACES_EXPORTER", "none")],
            "off",
            "http://a:4318/v1/logs",
        ),
        (
            "logs = true",
            &[GENERAL, ("OTEL_SDK_DISABLED", "true")],
            "off",
            "off",
        ),
    ] {
        let (found, problems) = otlp(keys, variables);
        let found = found.map_or(("off".into(), "off".into()), |otlp| {
            (endpoint(otlp.traces), endpoint(otlp.logs))
        });
        assert_eq!(
            (found, problems),
            ((traces.into(), logs.into()), Vec::new()),
            "{keys} {variables:?}"
        );
    }
}

#[test]
fn variables_are_defaults_for_what_is_not_written() {
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://collector"),
        (
            "OTEL_EXPORTER_OTLP_HEADERS",
            "Authorization=Basic%20YTpi, x-tenant = shop",
        ),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
        ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "2500"),
        ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
        ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
        (
            "OTEL_RESOURCE_ATTRIBUTES",
            "service.name=a,deployment.environment.name=pro%2Cd",
        ),
        ("OTEL_SERVICE_NAME", "edge"),
    ];
    let (found, problems) = otlp("", &variables);
    let found = found.expect("there is an address");
    assert_eq!(problems, Vec::<String>::new());

    let traces = found.traces.expect("they are on");
    assert_eq!(
        (&*traces.endpoint, traces.protocol),
        ("https://collector", OtlpProtocol::Grpc)
    );
    assert_eq!(
        (traces.timeout, found.sample.0),
        (Duration::from_millis(2_500), 0.25)
    );

    let headers: Vec<_> = traces
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.reveal()))
        .collect();
    assert_eq!(
        headers,
        [("authorization", "Basic YTpi"), ("x-tenant", "shop")]
    );

    let resource: Vec<_> = found
        .resource
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .collect();
    assert_eq!(
        resource,
        [
            ("deployment.environment.name", "pro,d"),
            ("service.name", "edge")
        ]
    );

    let keys = "protocol = \"http/protobuf\"\n\
                headers = { x-mine = { env = \"OTEL_SERVICE_NAME\" } }\nsample = \"1%\"\n\
                timeout = \"1s\"";
    let written = otlp(keys, &variables).0.expect("there is an address");
    assert!(
        !serde_json::to_string(&written)
            .expect("it is JSON")
            .contains("YTpi")
    );

    let traces = written.traces.expect("they are on");
    assert_eq!(
        (traces.protocol, written.sample.0, traces.timeout),
        (OtlpProtocol::HttpProtobuf, 0.01, Duration::from_secs(1))
    );
    assert_eq!(
        (traces.headers.len(), traces.headers[0].1.reveal()),
        (1, "edge")
    );
}

#[test]
fn a_variable_that_cannot_be_used_is_a_warning_without_its_value() {
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "hidden:4317"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "hidden"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "a=hidden%2"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "hidden"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "hidden"),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", "hidden.pem"),
        ("OTEL_TRACES_SAMPLER", "hidden"),
        ("OTEL_RESOURCE_ATTRIBUTES", "hidden"),
    ] {
        // Also where two signals use it.
        let (_, problems) = otlp(
            "logs = true",
            &[
                ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318"),
                (name, value),
            ],
        );
        assert!(
            problems.len() == 1 && problems[0].contains(name) && !problems[0].contains("hidden"),
            "{problems:?}"
        );
    }
}

#[test]
fn mistakes_in_the_table_are_reported_where_they_are() {
    for (keys, expected) in [
        ("endpoint = \"collector:4318\"", "shoal.toml:2:12 E1120"),
        ("protocol = \"http/json\"", "shoal.toml:2:12 E1106"),
        (
            "headers = { authorization = \"Bearer a\" }",
            "shoal.toml:2:29 E3004",
        ),
        (
            "headers = { host = { env = \"A\" } }",
            "shoal.toml:2:13 E1112",
        ),
        ("sample = \"1%\"", "shoal.toml:1:1 W4006"),
        ("logs = true", "shoal.toml:1:1 W4006"),
    ] {
        let text = format!("[telemetry.otlp]\n{keys}\n{BASE}");
        assert_eq!(
            shorts(
                &Files::new(&[("shoal.toml", &text)])
                    .env("A", "a")
                    .load("shoal.toml")
            ),
            [expected],
            "{keys}"
        );
    }
}
