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
fn other_keys_of_the_route_replace_the_whole_default() {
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
        "inherit = false\nrequest.set = { x-other = \"1\" }\n",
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
fn restrictions_add_up_from_the_defaults_to_a_route_and_its_operations() {
    let described = |keys: &str| {
        let text = format!(
            r#"{BASE}
            [auth.staff]
            type = "jwt"
            issuer = "https://staff.test"
            audiences = ["shop"]
            jwks = "https://staff.test/keys"
            [defaults]
            deny = ["10.0.0.1"]
            scopes = ["a"]
            roles = {{ any = ["a", "b"] }}
            claims = {{ kind = "staff", team = "all" }}
            request.set = {{ x-tenant = "{{claim.tenant}}" }}
            [[route]]
            id = "x"
            match = "/x/**"
            service = "hello"
            openapi = "api.json"
            {keys}"#
        );
        let api = r#"{"openapi": "3.1.0", "paths": {"/x/a": {"get": {"operationId": "a"}}}}"#;
        let loaded = Files::new(&[("shoal.toml", &text), ("api.json", api)]).load("shoal.toml");
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems));
        let operation = gateway
            .routes
            .get("x")
            .unwrap()
            .inner_routes()
            .next()
            .unwrap();

        let all = operation.describe();
        let claims: Vec<_> = operation
            .access
            .claims
            .iter()
            .map(|(name, it)| format!("{name}={}", it.values[0]))
            .collect();
        let headers: Vec<_> = operation
            .request
            .headers
            .set
            .iter()
            .map(|(name, _)| name.as_str())
            .collect();
        json!([all["deny"], all["scopes"], all["roles"], claims, headers])
    };
    let own = r#"
        deny = ["10.0.0.2"]
        scopes = ["b"]
        roles = ["c"]
        claims.team = "sales"
        request.set.x-version = "2"
    "#;
    let of_operation = "operations.a = { scopes = [\"c\"], claims.level = \"3\"";

    assert_eq!(
        described(&format!("{own}{of_operation} }}")),
        json!([
            ["10.0.0.1/32", "10.0.0.2/32"],
            ["a", "b", "c"],
            { "all": [{ "any": ["a", "b"] }, ["c"]] },
            ["kind=staff", "team=sales", "level=3"],
            ["x-tenant", "x-version"],
        ])
    );
    assert_eq!(
        described(&format!(
            "{own}inherit = false\n{of_operation}, inherit = false }}"
        )),
        json!([["10.0.0.2/32"], ["c"], ["c"], ["level=3"], ["x-version"]])
    );
    assert_eq!(
        described("deny = []\nscopes = []\nroles = []\nclaims = {}\nrequest.set = {}"),
        json!([[], [], null, [], []])
    );
}

#[test]
fn each_service_of_a_split_keeps_what_the_route_does_not_override() {
    let gateway = gateway(&format!(
        r#"{BASE}
        [service.slow]
        endpoints = ["http://127.0.0.1:3001"]
        deadlines.first_byte = "5m"
        retry.max = 5
        [[route]]
        id = "x"
        match = "/x"
        split = [{{ service = "hello" }}, {{ service = "slow" }}]
        deadlines.connect = "7s"
        retry.statuses = [500]"#
    ));

    let route = gateway.routes.get("x").unwrap();
    for service in route.sides() {
        let (deadlines, retry) = (route.deadlines_at(service), route.retry_at(service));
        assert_eq!(
            (deadlines.connect.as_secs(), &retry.statuses[..]),
            (7, &[500][..])
        );
        assert_eq!(
            (deadlines.first_byte, retry.max),
            (service.deadlines.first_byte, service.retry.max)
        );
    }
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
