use super::*;
use crate::{
    access_log::{AttemptOutcome, PackedRecord, RequestRecord},
    otlp::encode_line,
};
use actors::credentials::{
    claims::Claims,
    identity::{Client, Credential},
};
use proptest::prelude::*;
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, Visitor},
};
use std::{fmt, time::UNIX_EPOCH};

/// All fields of a line, in order.
const ORDER: [&str; 34] = [
    "ts",
    "level",
    "msg",
    "request_id",
    "trace_id",
    "span_id",
    "parent_span_id",
    "node",
    "region",
    "config",
    "method",
    "host",
    "path",
    "route",
    "status",
    "error_code",
    "bytes_in",
    "bytes_out",
    "dur_ms",
    "upstream_ms",
    "service",
    "upstream",
    "retries",
    "attempts",
    "limit",
    "client",
    "key",
    "peer_ip",
    "client_ip",
    "tls",
    "proto",
    "ua",
    "headers",
    // Nothing comes after the headers.
    "",
];

/// The keys of a JSON object, in order.
struct ObjectKeys(Vec<String>);

impl<'de> Deserialize<'de> for ObjectKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = ObjectKeys;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ObjectKeys, A::Error> {
                let mut keys = Vec::new();
                while let Some((key, IgnoredAny)) = map.next_entry()? {
                    keys.push(key);
                }
                Ok(ObjectKeys(keys))
            }
        }

        deserializer.deserialize_map(Object)
    }
}

fn policy(headers: &[&str], redact: &[&str]) -> AccessLogPolicy {
    let names = |names: &[&str]| {
        names
            .iter()
            .map(|name| name.parse().expect("a name"))
            .collect()
    };

    let log = config::AccessLogConfig {
        to: AccessLogTarget::Stdout,
        success: Ratio(0.25),
        errors: Ratio(1.0),
        headers: names(headers),
        claims: vec!["tenant_id".into(), "realm.roles".into()],
        redact: names(redact),
        show_query: Vec::new(),
        credential_parameters: Vec::new(),
        format: None,
    };

    let node = NodeConfig {
        name: "west-1".into(),
        region: "west\"europe".into(),
        zone: "1".into(),
        state_dir: None,
        workers: None,
        max_connections: 1,
        max_connections_per_address: 1,
        upload_dir: "/var/tmp".into(),
        upload_space: config::ByteSize(0),
        memory: None,
        overload: false,
        trusted_proxies: Vec::new(),
        client_ip_headers: Vec::new(),
        dns: Vec::new(),
        drain_wait: Duration::ZERO,
        drain_bound: Duration::ZERO,
    };

    AccessLogPolicy::new(&log, &node, &Revision("a1f3c9".into()), None)
}

fn line(headers: &HeaderMap) -> AccessLogLine<'_> {
    AccessLogLine {
        delivery: None,
        wall: UNIX_EPOCH + Duration::from_millis(1_795_502_761_007),
        request_id: "0198c0de",
        trace: None,
        method: "GET",
        scheme: Scheme::Http,
        listener: "main",
        sni: None,
        host: Some("shop.example.com"),
        path: "/v1/stock/42?token=secret",
        query: Some("token=secret"),
        route: Some("stock"),
        status: StatusCode::OK,
        error_code: None,
        bytes_in: 0,
        bytes_out: 512,
        duration: Duration::from_micros(12_034),
        upstream_duration: None,
        service: None,
        upstream: None,
        cache: None,
        body_problem: None,
        rules: None,
        cost: None,
        retries: 0,
        attempts: &[],
        limit: None,
        client: None,
        key: None,
        peer_ip: [127, 0, 0, 1].into(),
        client_ip: [203, 0, 113, 9].into(),
        tls: None,
        proto: "HTTP/1.1",
        headers,
        identity: None,
    }
}

fn encode(policy: &AccessLogPolicy, line: &AccessLogLine<'_>) -> String {
    let mut out = Vec::new();
    policy.encode(line, &mut out);
    String::from_utf8(out).expect("a line is UTF-8")
}

const RECORD: RequestRecord<'static> = RequestRecord {
    kind: "refused",
    provider: None,
    cause: None,
    waited: Duration::from_micros(1_500),
    route: None,
    remaining: None,
};

fn record_json(
    policy: &AccessLogPolicy,
    line: &AccessLogLine<'_>,
    record: &RequestRecord<'_>,
) -> String {
    let packed = PackedRecord(policy.pack_record(line, record).into());
    String::from_utf8(packed.to_json()).expect("a record is UTF-8")
}

/// Checks that the record of a recent request has the fields of its line, and three more.
#[track_caller]
fn check_record(policy: &AccessLogPolicy, line: &AccessLogLine<'_>) {
    let mut expected: serde_json::Value =
        serde_json::from_str(&encode(policy, line)).expect("JSON");
    expected["kind"] = "refused".into();
    expected["head_ms"] = 1.5.into();
    expected["listener"] = "main".into();

    let record: serde_json::Value =
        serde_json::from_str(&record_json(policy, line, &RECORD)).expect("JSON");
    assert_eq!(record, expected);
}

#[test]
fn a_record_says_where_its_route_is_and_what_is_left_of_a_limit() {
    let place = config::SourceLocation {
        file: Arc::new("/etc/shoal/shop.toml".into()),
        line: 7,
        column: 1,
    };
    let record = RequestRecord {
        provider: Some("entra"),
        cause: Some("expired"),
        route: Some(&place),
        remaining: Some(("partner", 3, 100)),
        ..RECORD
    };

    let text = record_json(&policy(&[], &[]), &line(&HeaderMap::new()), &record);
    let additions = "\"route_at\":\"shop.toml:7\",\
        \"remaining\":{\"limit\":\"partner\",\"left\":3,\"of\":100},\
        \"provider\":\"entra\",\"cause\":\"expired\"}";
    assert!(text.ends_with(additions), "{text}");
}

#[test]
fn a_record_has_the_fields_that_few_requests_have() {
    let delivery = LoggedDelivery {
        queue: "orders",
        message_id: "m1",
        attempt: 2,
        result: "delivered",
    };
    let headers = HeaderMap::new();
    let rare = AccessLogLine {
        delivery: Some(&delivery),
        cache: Some(("miss", Some("private"))),
        body_problem: Some("too deep"),
        cost: Some((12, "reported")),
        retries: 3,
        ..line(&headers)
    };
    check_record(&policy(&[], &[]), &rare);
}

#[test]
fn a_record_keeps_no_secret_in_memory() {
    let headers = HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static("secret"))]);
    let policy = policy(&["user-agent"], &["user-agent", "host"]);
    let packed = PackedRecord(policy.pack_record(&line(&headers), &RECORD).into());
    assert!(!packed.may_contain("secret") && !packed.may_contain("shop.example.com"));
    assert!(packed.may_contain("stock"));
}

#[test]
fn a_plain_line() {
    assert_eq!(
        encode(&policy(&[], &[]), &line(&HeaderMap::new())),
        "{\"ts\":\"2026-11-24T06:46:01.007Z\",\"level\":\"info\",\"msg\":\"request\",\"request_id\":\"0198c0de\",\
         \"node\":\"west-1\",\"region\":\"west\\\"europe\",\"config\":\"a1f3c9\",\"method\":\"GET\",\"host\":\"shop.example.com\",\
         \"path\":\"/v1/stock/42\",\"route\":\"stock\",\"status\":200,\"bytes_in\":0,\"bytes_out\":512,\"dur_ms\":12.034,\
         \"retries\":0,\"peer_ip\":\"127.0.0.1\",\"client_ip\":\"203.0.113.9\",\"proto\":\"HTTP/1.1\"}\n"
    );
}

#[test]
fn chosen_claims_are_logged() {
    let claims = serde_json::json!({
        "tenant_id": "a\"b",
        "realm": { "roles": ["x", "y"] },
        "email": "ann@example.com",
    });
    let claims = Claims::new(claims.as_object().expect("an object").clone());

    let identity = Identity::new(
        Arc::new(Client::external("a".into())),
        Credential::Token("a".into()),
        Vec::new(),
        None,
    );

    let identity = identity.with_claims(Vec::new(), claims);
    let headers = HeaderMap::new();
    let text = encode(
        &policy(&[], &[]),
        &AccessLogLine {
            identity: Some(&identity),
            ..line(&headers)
        },
    );
    assert!(
        text.ends_with("\"proto\":\"HTTP/1.1\",\"claims\":{\"tenant_id\":\"a\\\"b\",\"realm.roles\":\"x,y\"}}\n"),
        "{text}"
    );
}

#[test]
fn a_full_line_has_every_field_in_its_order() {
    let parent =
        HeaderValue::from_static("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01");
    let trace = Trace::from_headers(
        &HeaderMap::from_iter([("traceparent".parse().expect("a name"), parent)]),
        7,
        [7, 7],
    );

    let attempt = |outcome, millis| AttemptRecord {
        upstream: "10.2.0.7:9090".into(),
        outcome,
        duration: Duration::from_millis(millis),
    };

    let attempts = [
        attempt(AttemptOutcome::Refused, 1),
        attempt(AttemptOutcome::Answered(502), 11),
    ];

    let headers = [
        ("user-agent", "curl/8"),
        ("x-azure-ref", "1"),
        ("x-azure-ref", "2"),
        ("cookie", "session=1"),
    ]
    .map(|(name, value)| {
        (
            name.parse().expect("a name"),
            HeaderValue::from_static(value),
        )
    });

    let headers = HeaderMap::from_iter(headers);
    let full = AccessLogLine {
        trace: Some(&trace),
        status: StatusCode::BAD_GATEWAY,
        error_code: Some("E5020"),
        upstream_duration: Some(Duration::from_millis(11)),
        service: Some("inventory"),
        upstream: Some("10.2.0.7:9090"),
        attempts: &attempts,
        limit: Some("partner"),
        client: Some("acme"),
        key: Some("7KqXw2TnB4sP"),
        client_ip: "2001:db8::1".parse().expect("an address"),
        tls: Some("TLSv1.3"),
        ..line(&headers)
    };

    let text = encode(
        &policy(&["x-azure-ref", "x-absent", "cookie"], &["cookie"]),
        &full,
    );
    let ObjectKeys(keys) = serde_json::from_str(&text).expect("JSON");
    assert_eq!(keys, ORDER[..33]);
    check_record(&policy(&["x-azure-ref", "cookie"], &["cookie"]), &full);

    for part in [
        "\"level\":\"error\"",
        "\"trace_id\":\"4bf92f3577b34da6a3ce929d0e0e4736\",\"span_id\":\"0000000000000007\",\"parent_span_id\":\"00f067aa0ba902b7\"",
        "\"attempts\":[{\"upstream\":\"10.2.0.7:9090\",\"outcome\":\"refused\",\"duration_ms\":1.000},\
         {\"upstream\":\"10.2.0.7:9090\",\"outcome\":\"answered\",\"status\":502,\"duration_ms\":11.000}]",
        "\"upstream_ms\":11.000",
        "\"client_ip\":\"2001:db8::1\"",
        "\"ua\":\"curl/8\",\"headers\":{\"x-azure-ref\":\"1, 2\",\"cookie\":\"[redacted]\"}}",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn a_redacted_header_is_redacted_in_its_own_field_too() {
    let headers = HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static("secret"))]);
    let policy = policy(&["user-agent"], &["user-agent", "host"]);
    let line = line(&headers);
    let mut record = Vec::new();
    encode_line(&policy, &line, &mut record);

    for text in [
        encode(&policy, &line),
        String::from_utf8_lossy(&record).into_owned(),
    ] {
        assert!(
            !text.contains("secret") && !text.contains("shop.example.com"),
            "{text}"
        );
    }
}

#[test]
fn requests_are_sampled_at_the_configured_rates() {
    let policy = policy(&[], &[]);
    let first = 0;
    let last = u64::MAX;
    for (status, random_bits, wanted) in [
        (200, first, true),
        (200, (1 << 62) - 1, true),
        (200, 1 << 62, false),
        (399, last, false),
        (400, last, true),
        (503, first, true),
    ] {
        assert_eq!(
            policy.wants(
                StatusCode::from_u16(status).expect("a status"),
                false,
                random_bits
            ),
            wanted,
            "{status} {random_bits}"
        );
    }

    assert_eq!(
        (
            SamplingRate::from_ratio(Ratio(0.0)),
            SamplingRate::from_ratio(Ratio(1.0))
        ),
        (SamplingRate(0), SamplingRate(1 << 32))
    );
}

#[test]
fn timestamps_are_correct() {
    for (seconds, expected) in [
        (0, "1970-01-01T00:00:00.000Z"),
        (951_782_399, "2000-02-28T23:59:59.000Z"),
        (951_782_400, "2000-02-29T00:00:00.000Z"),
        (951_868_800, "2000-03-01T00:00:00.000Z"),
        (1_709_251_199, "2024-02-29T23:59:59.000Z"),
        (4_107_542_400, "2100-03-01T00:00:00.000Z"),
        (253_402_300_799, "9999-12-31T23:59:59.000Z"),
    ] {
        let mut out = Vec::new();
        timestamp(&mut out, UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(String::from_utf8_lossy(&out), expected);
    }

    let mut out = Vec::new();
    timestamp(&mut out, UNIX_EPOCH - Duration::from_secs(5));
    assert_eq!(out, b"1970-01-01T00:00:00.000Z");
}

proptest! {
    #[test]
    fn any_request_becomes_one_json_object_on_one_line(
        method in ".{0,10}",
        host in proptest::option::of(".{0,40}"),
        path in ".{0,2000}",
        agent in prop::collection::vec(any::<u8>(), 0..1500),
        upstream in proptest::option::of(".{0,40}"),
        status in 100u16..1000,
        counts: [u64; 3],
    ) {
        let mut headers = HeaderMap::new();
        if let Ok(agent) = HeaderValue::from_bytes(&agent) {
            headers.insert(header::USER_AGENT, agent.clone());
            headers.append("x-seen", agent.clone());
            headers.append("x-seen", agent);
        }

        let line = AccessLogLine {
            method: &method,
            host: host.as_deref(),
            path: &path,
            upstream: upstream.as_deref(),
            status: StatusCode::from_u16(status).expect("a status"),
            bytes_in: counts[0],
            bytes_out: counts[1],
            duration: Duration::from_nanos(counts[2]),
            ..line(&headers)
        };

        check_record(&policy(&["x-seen"], &[]), &line);
        let text = encode(&policy(&["x-seen"], &[]), &line);
        let one_line = text
            .strip_suffix("}\n")
            .is_some_and(|text| !text.contains(|c: char| c.is_control()));
        prop_assert!(one_line, "{}", text);

        let ObjectKeys(keys) = serde_json::from_str(&text).expect("JSON");
        let mut order = ORDER.iter();
        prop_assert!(
            keys.iter().all(|key| order.any(|known| known == key)),
            "{:?}",
            keys
        );

        let read: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        prop_assert_eq!(&read["method"], &method);
        prop_assert_eq!(read["host"].as_str(), host.as_deref());
        prop_assert_eq!(&read["status"], status);
        prop_assert_eq!(&read["bytes_in"], counts[0]);

        let path = path.split('?').next().expect("a first part");
        if path.len() <= FIELD_MAX {
            prop_assert_eq!(&read["path"], path);
        } else {
            prop_assert!(read["path"].as_str().expect("text").len() <= FIELD_MAX + "…".len());
        }
    }
}
