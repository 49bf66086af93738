//! Defaults for routes.

use crate::{BASE, Files, gateway, shorts};
use serde_json::{Value, json};

const DEFAULTS: &str = r#"
[auth.partner]
type = "api_key"

[limit.all]
rate = "100/s"

[defaults]
auth          = "partner"
limit         = "all"
limit_headers = ["ratelimit", "x-ratelimit"]
max_body      = "10MiB"
cors          = { origins = "https://app.example.com" }
deadlines     = { total = "10s" }
retry         = { max = 2 }
request.set   = { x-region = "west" }
response.remove = ["server"]
compress      = true
"#;

/// Returns the description of a route with these keys, next to the defaults.
fn route(keys: &str) -> Value {
    let text = format!(
        "[node]\nstate_dir = \"state\"\n{DEFAULTS}{BASE}\n[[route]]\nid = \"x\"\nmatch = \"/x\"\n\
         service = \"hello\"\n{keys}"
    );
    gateway(&text)
        .routes
        .get("x")
        .expect("x is a route")
        .describe()
}

#[track_caller]
fn check(keys: &str, key: &str, expected: Value) {
    assert_eq!(
        *route(keys).pointer(key).expect("it is described"),
        expected,
        "{keys}"
    );
}

#[test]
fn a_route_without_a_key_has_the_default() {
    let route = route("");
    assert_eq!(route["auth"], json!(["partner"]));
    assert_eq!(route["limits"][0]["name"], "all");
    assert_eq!(route["limit_headers"], json!(["ratelimit", "x-ratelimit"]));
    assert_eq!(route["max_body"], "10MiB");
    assert_eq!(route["compress"], true);
    assert_eq!(route["deadlines"]["total"], "10s");
    assert_eq!(route["retry"]["max"], 2);
    assert_eq!(route["request"]["set"], json!({ "x-region": "west" }));
    assert_eq!(route["response"]["remove"], json!(["server"]));
    assert!(!route["cors"].is_null());
}

#[test]
fn a_key_of_the_route_replaces_the_whole_default() {
    check(
        "limit = \"5/s per client_ip\"\n",
        "/limits/0/name",
        json!("x#1"),
    );
    check(
        "limit = \"5/s per client_ip\"\n",
        "/limits",
        route("limit = \"5/s per client_ip\"\n")["limits"].clone(),
    );
    check(
        "deadlines = { connect = \"1s\" }\n",
        "/deadlines/total",
        json!("none"),
    );
    check(
        "request.set = { x-other = \"1\" }\n",
        "/request/set",
        json!({ "x-other": "1" }),
    );
    check("max_body = \"1MiB\"\n", "/max_body", json!("1MiB"));

    // `set`, `add` and `remove` are separate keys.
    check(
        "request.strip_prefix = \"/x\"\n",
        "/request/set",
        json!({ "x-region": "west" }),
    );
}

#[test]
fn an_empty_key_turns_the_default_off() {
    check("limit = []\n", "/limits", json!([]));
    check("limit = \"none\"\n", "/limits", json!([]));
    check("limit_headers = []\n", "/limit_headers", json!([]));
    check("cors = \"none\"\n", "/cors", Value::Null);
    assert!(route("compress = false\n").get("compress").is_none());

    check("deadlines = {}\n", "/deadlines/total", json!("none"));
    check("request.set = {}\n", "/request/set", json!({}));
    check("response.remove = []\n", "/response/remove", json!([]));
}

#[test]
fn only_auth_none_opens_a_route() {
    check("auth = \"none\"\nlimit = []\n", "/auth", json!([]));
    let text = format!("[node]\nstate_dir = \"state\"\n{DEFAULTS}{BASE}auth = []\n");
    assert!(
        shorts(&Files::new(&[("shoal.toml", &text)]).load("shoal.toml"))
            .iter()
            .any(|found| found.ends_with("E1119"))
    );
}

#[test]
fn defaults_for_services_do_not_apply_to_fixed_responses() {
    let text = format!(
        "[node]\nstate_dir = \"state\"\n{DEFAULTS}{BASE}\n[[route]]\nmatch = \"/ok\"\n\
         respond = {{ body = \"ok\" }}\nauth = \"none\"\n"
    );
    assert_eq!(
        shorts(&Files::new(&[("shoal.toml", &text)]).load("shoal.toml")),
        [""; 0]
    );
}

#[test]
fn defaults_in_an_included_file_apply_to_all_routes() {
    let main = format!("include = [\"a.toml\", \"b.toml\"]\n{BASE}");
    let files = |b: &str| {
        Files::new(&[
            ("shoal.toml", &main),
            ("a.toml", "[defaults]\nmax_body = \"5MiB\"\n"),
            ("b.toml", b),
        ])
    };

    let loaded = files("# nothing yet\n").load("shoal.toml");
    assert_eq!(
        loaded
            .gateway
            .expect("it is good")
            .routes
            .get("base")
            .expect("a route")
            .describe()["max_body"],
        "5MiB"
    );
    assert_eq!(
        shorts(&files("[defaults]\n").load("shoal.toml")),
        ["b.toml:1:1 E2011"]
    );
}
