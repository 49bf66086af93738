//! The access log with chosen fields, and as a line from a template.

use serde_json::{Value, json};
use shoal_tests::{Caller, Gateway, ask, gateway::read, request, wait::until_some};

const ROUTE: &str = "[[route]]\nid = \"all\"\nmatch = \"/**\"\nrespond = { body = \"hello\" }\n";

/// The line for one request.
async fn line(keys: &str, request: &[u8]) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("access.log");
    let gateway = Gateway::start(&format!(
        "{ROUTE}[telemetry]\n[telemetry.access_log]\nto = {{ file = {file:?} }}\n{keys}\n"
    ))
    .await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller.ask(request).await;

    let text = until_some("a line", || {
        std::fs::read_to_string(&file)
            .ok()
            .filter(|text| text.ends_with('\n'))
    })
    .await;
    assert_eq!(text.lines().count(), 1, "{text}");

    text.trim_end().to_string()
}

#[tokio::test]
async fn a_query_is_logged_without_the_parameters_that_providers_and_redact_name() {
    let keys = "format = \"{query}\"\nredact = [\"pin\"]\nshow_query = ['*']\n[auth.a]\ntype = \"api_key\"\n\
                query = \"who\"\nmode = \"shadow\"";
    assert_eq!(
        line(keys, b"GET /a?who=1&PIN=2&q=3 HTTP/1.1\r\nhost: a\r\n\r\n").await,
        "who=[redacted]&PIN=[redacted]&q=3"
    );
}

#[tokio::test]
async fn the_combined_format_has_its_columns_whatever_the_caller_sends() {
    let line = line(
        "format = \"combined\"\nshow_query = ['Page']",
        b"GET /a?page=2&Access_%74oken=1 HTTP/1.1\r\nhost: a\r\nuser-agent: x\" \"y\\\t\xc3\xa4\r\n\
          referer:\r\n\r\n",
    )
    .await;

    let (before, time, after) = line
        .split_once('[')
        .and_then(|(a, rest)| rest.split_once(']').map(|(b, c)| (a, b, c)))
        .expect("a time");
    assert_eq!(
        (before, time.len(), time.ends_with(" +0000")),
        ("127.0.0.1 - - ", 26, true)
    );
    assert_eq!(
        after,
        r#" "GET /a?page=2&Access_%74oken=[redacted] HTTP/1.1" 200 5 "-" "x\x22 \x22y\x5C\x09\xC3\xA4""#
    );
}

#[tokio::test]
async fn no_value_adds_a_column_or_shows_a_secret() {
    let keys =
        "format = '{status}|{header.x-a}|\"{header.x-a}\"|{header.authorization}|{upstream}'";
    let line = line(
        keys,
        request(
            "GET /",
            &["x-a: 1|2 3", "authorization: Basic c2VjcmV0"],
            "",
        )
        .as_bytes(),
    )
    .await;
    assert_eq!(line, r#"200|1\x7C2\x203|"1|2 3"|[redacted]|-"#);
}

#[tokio::test]
async fn a_request_that_cannot_be_read_has_the_same_format() {
    let line = line(
        "format = '{client_ip} \"{method}\" {status} {error_code}'",
        b"GET / HTTP/1.1\r\nho st: a\r\n\r\n",
    )
    .await;
    assert_eq!(line, "127.0.0.1 \"-\" 400 E4000");
}

#[tokio::test]
async fn chosen_fields_keep_their_order_and_types_under_any_names() {
    let sent = request("GET /a", &["x-a: \"1\\"], "");
    assert_eq!(
        line(
            "fields = [\"status\", \"upstream\", \"path\"]",
            sent.as_bytes()
        )
        .await,
        r#"{"status":200,"path":"/a"}"#
    );

    let keys = r#"headers = ["x-a"]
        fields = { "http.code" = "{status}", a = "{header.x-a}", line = "{method} {path} {client}", app = "shop", all = "{headers}" }"#;
    let found: Value = serde_json::from_str(&line(keys, sent.as_bytes()).await).expect("JSON");
    assert_eq!(
        found,
        json!({
            "http.code": 200,
            "a": "\"1\\",
            "line": "GET /a -",
            "app": "shop",
            "all": { "x-a": "\"1\\" },
        })
    );
}

#[tokio::test]
async fn recent_requests_have_all_fields_whatever_the_format() {
    let admin = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";
    let folder = tempfile::tempdir().expect("a folder");
    let log = format!(
        "[telemetry]\naccess_log = {{ to = {{ file = {:?} }}, format = \"{{status}}\" }}\n",
        folder.path().join("a.log")
    );
    let gateway = Gateway::start(&format!("{admin}{log}{}", ROUTE.replace("/**", "/here"))).await;
    let mut caller = Caller::connect(gateway.main()).await;

    // The first is recorded before the second is read.
    assert_eq!(
        (
            caller.get("/elsewhere").await.status,
            caller.get("/here").await.status
        ),
        (404, 200)
    );

    let question = format!(
        "GET /v1/requests HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {}\r\n\r\n",
        gateway.admin(),
        gateway.admin_token()
    );
    let recent = ask(gateway.admin(), question).await.text();
    assert!(recent.contains("/elsewhere"), "{recent}");
}

#[test]
fn a_format_that_would_spoil_every_line_is_refused() {
    for (keys, said) in [
        ("format = \"{stauts}\"", "did you mean `status`?"),
        (
            "format = \"{status} $remote_addr\"",
            "unknown access log field `$remote_addr`",
        ),
        ("format = \"{status} {cookie.a}\"", "never logged"),
        ("format = \"{status}\\n\"", "line break"),
        ("format = \"common\"", "no placeholder"),
        ("format = '{\"a\": \"{ua}\"}'", "use `fields` instead"),
        (
            "format = \"combined\"\nfields = [\"ts\"]",
            "remove either `fields` or `format`",
        ),
        ("fields = []", "must not be empty"),
        ("fields = [\"ts\", \"ts\"]", "duplicate log field `ts`"),
    ] {
        let problems = read(&format!(
            "{ROUTE}[telemetry]\n[telemetry.access_log]\n{keys}\n"
        ))
        .expect_err(keys);
        assert!(problems.contains(said), "{problems}");
    }
}

#[tokio::test]
async fn the_query_in_referer_is_redacted_like_that_of_the_request() {
    let sent = request(
        "GET /",
        &["referer: https://a.test/page?tab=2&access_token=abc"],
        "",
    );
    assert_eq!(
        line(
            "format = '{header.referer}'\nshow_query = ['tab']",
            sent.as_bytes()
        )
        .await,
        "https://a.test/page?tab=2&access_token=[redacted]"
    );
}
