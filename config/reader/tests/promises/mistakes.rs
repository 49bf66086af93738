//! Tests that every configuration error is reported once and at the right location, in the main
//! file and in includes.

mod callers;
mod services;

use crate::{BASE, Files, inputs::input_size, shorts};

/// Loads a snippet together with [`BASE`], once in the main file and once in an include, and
/// expects the same problems: `line:column CODE`, with lines counted in the snippet.
#[track_caller]
fn check(snippet: &str, expected: &[&str]) {
    let main = Files::new(&[("shoal.toml", &format!("{snippet}\n{BASE}"))]).load("shoal.toml");
    let found: Vec<String> = shorts(&main)
        .into_iter()
        .map(|problem| problem.replace("shoal.toml:", ""))
        .collect();
    assert_eq!(
        found, expected,
        "in the main file\n{snippet}\n{:#?}",
        main.problems
    );

    let base = format!("include = [\"routes.d/*.toml\"]\n{BASE}");
    let include =
        Files::new(&[("shoal.toml", &base), ("routes.d/a.toml", snippet)]).load("shoal.toml");
    let found: Vec<String> = shorts(&include)
        .into_iter()
        .map(|problem| problem.replace("routes.d/a.toml:", ""))
        .collect();
    assert_eq!(
        found, expected,
        "in an include\n{snippet}\n{:#?}",
        include.problems
    );

    let served = expected.iter().all(|problem| problem.contains(" W"));
    assert_eq!(
        (main.gateway.is_some(), include.gateway.is_some()),
        (served, served)
    );
}

#[test]
fn a_cost_above_the_burst_is_an_error() {
    let costs = |limit: &str, cost| {
        route(&format!(
            "match = \"/x\"\nservice = \"hello\"\n{limit}cost = {cost}\n"
        ))
    };

    check(&costs("limit = \"9/h burst 5 per client_ip\"\n", 5), &[]);
    check(
        &costs("limit = \"9/h burst 5 per client_ip\"\n", 6),
        &["5:8 E1105"],
    );
    check(
        &costs("limit = \"9/h burst 5 per client_ip\"\n", 0),
        &["5:8 E1105"],
    );
    check(&costs("", 2), &[]);
}

/// A route with these lines. The first is line 2 of the snippet.
fn route(lines: &str) -> String {
    format!("[[route]]\n{lines}")
}

#[test]
fn an_empty_snippet_has_no_problems() {
    check("", &[]);
}

#[test]
fn syntax_errors_are_reported() {
    check(
        "[service.x]\nendpoints = [\"http://x\"\n\n[[route]]\nmatch = \"/x\"\nservice = \"x\"\n",
        &["2:24 E1001"],
    );
    check(
        "[[route]]\nmatch = \"/x\nservice = \"hello\"\n",
        &["2:12 E1001"],
    );
    check(
        "[[route]]\nmatch = /x\nservice = hello\n",
        &["2:9 E1001", "3:11 E1001"],
    );
    check(
        "[[route]]\nmatch \"/x\"\nservice = \"hello\"\n",
        &["2:7 E1001"],
    );
    check(
        "[service.x\nendpoints = [\"http://x\"]\n\n[[route]]\nmatch = \"/x\"\nservice = \"x\"\n",
        &["1:11 E1001"],
    );
    check(
        "[service.x]\nendpoints = [\"http://x\"]\nendpoints = [\"http://y\"]\n",
        &["3:1 E1002"],
    );
    check(
        "[service.x]\nendpoints = [\"http://x\"]\n[service.x]\nretyr = 1\n[[route]]\n\
         match = \"/x\"\nservice = \"x\"\n",
        &["3:10 E1002"],
    );
}

#[test]
fn syntax_errors_do_not_hide_other_problems() {
    check(
        "[[route]]\nmatch = \"/x\nservce = \"hello\"\n[[route]]\nmatch = \"/y\"\n\
         service = \"hallo\"\n[limit.z]\nrate = 5\n",
        &["2:12 E1001", "3:1 E1103", "6:11 E2001", "8:8 E1101"],
    );
}

#[test]
fn a_listener_redirects_only_to_https() {
    let listener = |redirect: &str| {
        format!("[listen.other]\nbind = \"127.0.0.1:8081\"\nredirect = {redirect}\n")
    };
    check(&listener("\"https\""), &[]);
    check(&listener("{ port = 8443, status = 307 }"), &[]);
    check(&listener("\"http\""), &["3:12 E1106"]);
    check(&listener("8443"), &["3:12 E1101"]);
    check(&listener("{ port = 0 }"), &["3:21 E1105"]);
    check(&listener("{ status = 200 }"), &["3:23 E1116"]);
}

#[test]
fn headers_that_callers_can_forge_are_reported() {
    let asks = |headers: &str| {
        route(&format!(
            "match = \"/x\"\nservice = \"hello\"\nheaders = {{ {headers} }}\n"
        ))
    };

    check(&asks("x-shoal-client = \"acme\""), &["4:13 E2043"]);
    check(&asks("X-JWT-Sub = { present = true }"), &["4:13 E2043"]);
    check(&asks("x-shoal-client = { present = false }"), &[]);
    check(&asks("x-forwarded-proto = \"https\""), &[]);

    let counts = |key: &str| {
        route(&format!(
            "match = \"/x\"\nservice = \"hello\"\nlimit = \"1/s per {key}\"\n"
        ))
    };

    check(&counts("header:x-forwarded-for"), &["4:18 W4010"]);
    check(&counts("client_ip,header:forwarded"), &["4:28 W4010"]);
    check(&counts("header:x-shoal-client"), &["4:18 E2071"]);
    check(&counts("header:x-tenant"), &[]);
}

#[test]
fn a_routing_loop_is_reported() {
    let service = |url: &str, keys: &str| {
        format!(
            "[service.back]\nendpoints = [\"{url}\"]\n[[route]]\nmatch = \"/x/{{y}}\"\n\
             service = \"back\"\n{keys}\n"
        )
    };

    for url in ["http://127.0.0.1:8080", "http://localhost:8080"] {
        check(&service(url, ""), &["1:10 E2046"]);
    }

    check(&service("http://127.0.0.1:8081", ""), &[]);
    check(&service("https://127.0.0.1:8080", ""), &[]);

    // A changed request may match another route when it returns, so this is not reported.
    check(
        &service(
            "http://127.0.0.1:8080",
            "headers = { x-a = \"b\" }\nrequest = { remove = [\"x-a\"] }",
        ),
        &[],
    );

    let side = "[listen.side]\nbind = \"0.0.0.0:8082\"\ntls = \"none\"\n";
    check(
        &(service("http://127.0.0.1:8082", "listen = [\"main\"]") + side),
        &[],
    );
    check(
        &(service("http://127.0.0.1:8082", "") + side),
        &["1:10 E2046"],
    );
}

#[test]
fn routes_that_bypass_a_redirect_to_https_are_reported() {
    let all = |keys: &str| {
        route(&format!(
            "match = \"/**\"\n{keys}redirect = {{ scheme = \"https\" }}\n"
        ))
    };
    check(&all(""), &["2:9 W4012"]);
    check(&all("listen = [\"main\"]\n"), &["2:9 W4012"]);

    // The route of `BASE` is for any host, so it does not bypass a redirect for one host.
    check(&all("").replace("/**", "shop.example.com/**"), &[]);
    check(&all("").replace("/**", "/old/**"), &[]);
    let secure = "[listen.secure]\nbind = \"127.0.0.1:8443\"\nredirect = \"https\"\n";
    check(&(all("listen = [\"secure\"]\n") + secure), &[]);
}

#[test]
fn unknown_names_in_braces_are_reported() {
    let sets = |edits: &str| {
        route(&format!(
            "match = \"/x/{{id}}\"\nservice = \"hello\"\n{edits}\n"
        ))
    };

    check(
        &sets("request = { set = { x-user = \"{id} {client}\" } }"),
        &[],
    );
    check(
        &sets("request = { set = { x-user = \"a {user}\" } }"),
        &["4:33 E1211"],
    );
    check(
        &sets("request = { add = { x-user = \"{\\\"a\\\": {}}\" } }"),
        &[],
    );
    check(
        &sets("request = { query = { set = { user = \"{ids}\" } } }"),
        &["4:39 E1211"],
    );
    check(
        &sets("response = { set = { x-user = \"{idd}\" } }"),
        &["4:32 E1211"],
    );
    check(
        &sets("request = { set = { x-user = { env = \"X\", default = \"{user}\" } } }"),
        &[],
    );
}

#[test]
fn a_redirect_to_https_without_an_https_listener_is_reported() {
    let check = |more: &str, expected: &[&str]| {
        let text = format!(
            "{}{more}",
            BASE.replace("8080\"", "8080\"\nredirect = \"https\"")
        );
        assert_eq!(
            shorts(&Files::new(&[("shoal.toml", &text)]).load("shoal.toml")),
            expected,
            "{more}"
        );
    };

    check("", &["shoal.toml:2:9 E2043"]);
    check("[node]\ntrusted_proxies = [\"10.0.0.0/8\"]\n", &[]);
    check("[listen.other]\nbind = \"127.0.0.1:8081\"\n", &[]);
}

#[test]
fn unknown_keys_are_reported() {
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nretires = 1\n"),
        &["4:1 E1103"],
    );
    check(
        &route("match = \"/x\"\nservce = \"hello\"\n"),
        &["3:1 E1103"],
    );
    check(
        &route("mtch = \"/x\"\nservice = \"hello\"\n"),
        &["2:1 E1103"],
    );
    check(
        &route("match = \"/x\"\nrespond = { status = 200, bdy = \"\" }\n"),
        &["3:27 E1103"],
    );
    check("[servise.x]\nendpoints = [\"http://x\"]\n", &["1:2 E1103"]);
    check(
        "[service.x]\nendpont = [\"http://x\"]\n[[route]]\nmatch = \"/x\"\nservice = \"x\"\n",
        &["2:1 E1103"],
    );
    check(
        "[service.x]\nendpoints = [\"http://x\"]\n[service.x.retry]\nmaxx = 1\n[[route]]\n\
         match = \"/x\"\nservice = \"x\"\n",
        &["4:1 E1103"],
    );
}

#[test]
fn wrong_types_are_reported() {
    check(&route("match = 1\nservice = \"hello\"\n"), &["2:9 E1101"]);
    check(
        &route("match = \"/x\"\nservice = [\"hello\"]\n"),
        &["3:11 E1101"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nallow = \"10.0.0.0/8\"\n"),
        &["4:9 E1101"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nwebsocket = \"yes\"\n"),
        &["4:13 E1101"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nlimit = [1, \"slow\", 2]\n"),
        &["4:10 E1101", "4:21 E1101"],
    );
    check("node = 1\n", &["1:8 E1101"]);
    check("telemetry = []\n", &["1:13 E1101"]);
    check("[limit]\nx = 1\n", &["2:5 E1101"]);
}

#[test]
fn keys_that_make_no_sense_with_concurrent_are_reported() {
    let limit = |keys: &str| {
        format!(
            "[limit.x]\nconcurrent = 2\n{keys}\n[[route]]\nmatch = \"/x\"\nservice = \"hello\"\n\
             limit = \"x\"\n"
        )
    };

    check(
        &limit("key = \"host\"\nmode = \"shadow\"\nmissing = \"skip\"\nscope = \"node\""),
        &[],
    );

    for key in [
        "rate = \"1/s\"",
        "quota = \"1/day\"",
        "burst = 2",
        "time_zone = \"UTC\"",
        "strict = \"region\"",
        "wait = \"1s\"",
        "backend = \"redis\"",
        "partitioned = \"keep\"",
    ] {
        check(
            &limit(key),
            &[&format!(
                "3:{} E1118",
                key.find('=').unwrap_or_default() + 3
            )],
        );
    }
}

#[test]
fn invalid_quantities_are_reported() {
    check(
        "[limit.x]\nrate = \"100 per second\"\n[[route]]\nmatch = \"/x\"\nservice = \"hello\"\n\
         limit = [\"x\"]\n",
        &["2:8 E1104"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nmax_body = \"1 Meg\"\n"),
        &["4:12 E1104"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\ndeadlines = { connect = 5 }\n"),
        &["4:25 E1101"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\ndeadlines = { connect = \"5\" }\n"),
        &["4:25 E1104"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\ndeadlines = { connect = \"0s\" }\n"),
        &["4:25 E1105"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nretry = { max = 11, backoff_min = \"5\" }\n"),
        &["4:17 E1105", "4:35 E1104"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nretry = { budget = \"10%\" }\n"),
        &["4:11 E1103"],
    );
    check(
        "[listen.x]\nbind = \"127.0.0.1:1\"\nmax_connections = 0\n\
         bounds = { head_size = \"1KiB\" }\n",
        &["3:19 E1105", "4:24 E1105"],
    );
}

#[test]
fn missing_keys_are_reported() {
    check(&route("service = \"hello\"\n"), &["1:1 E1102"]);
    check(
        "[service.x]\n[[route]]\nmatch = \"/x\"\nservice = \"x\"\n",
        &["1:1 E1102"],
    );
    check(
        "[limit.x]\n[[route]]\nmatch = \"/x\"\nservice = \"hello\"\nlimit = \"x\"\n",
        &["1:1 E1102"],
    );
    check("[listen.x]\n", &["1:1 E1102"]);
    check(&route("match = \"/x\"\n"), &["1:1 E1118"]);
    check(
        &route("match = \"/x\"\nsplit = [{ weight = 1 }]\n"),
        &["3:10 E1102"],
    );
}

#[test]
fn undefined_names_are_reported() {
    check(
        &route("match = \"/x\"\nservice = \"hallo\"\n"),
        &["3:11 E2001"],
    );
    check(
        &route("match = \"/x\"\nsplit = [{ service = \"hello\" }, { service = \"y\" }]\n"),
        &["3:45 E2001"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nlimit = [\"slow\", \"fast\"]\n"),
        &["4:18 E2002"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nlisten = [\"mian\"]\n"),
        &["4:11 E2003"],
    );
}

#[test]
fn duplicate_names_are_reported() {
    let twice = "[[route]]\nid = \"x\"\nmatch = \"/x\"\nservice = \"hello\"\n[[route]]\n\
                 id = \"x\"\nmatch = \"/y\"\nservice = \"hello\"\n";
    check(twice, &["6:6 E2011"]);
    check(&twice.replace("/y", "/x"), &["6:6 E2011"]);
    check(
        "[listen.x]\nbind = \"127.0.0.1:1\"\n[listen.y]\nbind = [\"[::1]:1\", \"127.0.0.1:1\"]\n",
        &["4:20 E2012"],
    );
    check(
        "[listen.x]\nbind = [\"127.0.0.1:1\", \"0.0.0.0:1\", \"[::]:1\"]\ntls = \"none\"\n",
        &["2:24 E2012"],
    );
    check(
        "[listen.x]\nbind = [\"127.0.0.1:0\", \"127.0.0.1:0\"]\n",
        &[],
    );
    check("[listen.x]\nbind = [\"127.0.0.1:9901\"]\n", &["2:9 E2012"]);
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nlimit = [\"slow\", \"slow\"]\n"),
        &["4:18 E1002"],
    );
    check(
        &route("match = \"/x\"\nsplit = [{ service = \"hello\" }, { service = \"hello\" }]\n"),
        &["3:45 E2011"],
    );
}

#[test]
fn ambiguous_routes_are_reported() {
    let pair = "[[route]]\nid = \"a\"\nmatch = \"GET /t/{x}\"\nservice = \"hello\"\n[[route]]\n\
                id = \"b\"\nmatch = \"GET,PUT /t/{y}\"\nservice = \"hello\"\n";
    check(pair, &["7:9 E2041"]);
    check(&pair.replace("id = \"b\"", "priority = 1"), &["3:9 E2043"]);
}

#[test]
fn invalid_matches_are_reported() {
    check(
        &route("match = \"* /x\"\nservice = \"hello\"\n"),
        &["2:10 E1202"],
    );
    check(
        &route("match = \"GET *.x.*/x\"\nservice = \"hello\"\n"),
        &["2:14 E1203"],
    );
    check(
        &route("match = \"GET ünder.example/a//b\"\nservice = \"hello\"\n"),
        &["2:14 E1203"],
    );
    check(
        &route("match = \"GET /ä/**/b\"\nservice = \"hello\"\n"),
        &["2:17 E1205"],
    );
    check(
        &route("match = \"GET /a/../b\"\nservice = \"hello\"\n"),
        &["2:17 E1204"],
    );
    check(
        &route("match = \"hello\"\nservice = \"hello\"\n"),
        &["2:10 E1201"],
    );
    check(
        &route("match = \"/x/{a}\"\nservice = \"hello\"\nrequest = { path = \"/y/{b}\" }\n"),
        &["4:24 E1206"],
    );
    check(
        &route("match = \"/x/{a}\"\nservice = \"hello\"\npath_regex = \"(\"\n"),
        &["4:14 E1113"],
    );
    check(
        &route(
            "match = \"/x\"\nservice = \"hello\"\n\
             headers = { x_y = \"1\", host = \"h\", x-y = { regex = \"(\" } }\n",
        ),
        &["4:13 E1111", "4:24 E1112", "4:52 E1113"],
    );
}

#[test]
fn missing_secrets_and_files_are_reported() {
    check("[admin]\ntoken = { env = \"NOT_SET\" }\n", &["2:17 E3002"]);
    check(
        "[admin]\ntoken = { file = \"/not/there\" }\n",
        &["2:18 E3001"],
    );
    check(
        "[admin]\ntoken = { env = \"NOT_SET\", file = \"/x\" }\n",
        &["2:9 E1118"],
    );
    check("[admin]\ntoken = \"hunter2\"\n", &["2:9 E3004"]);
    check("[node]\nregion = { env = \"NOT_SET\" }\n", &["2:18 E3002"]);
    check(
        "[listen.x]\nbind = \"127.0.0.1:1\"\n\
         tls = { cert = \"c.pem\", key = { file = \"k.pem\" } }\n",
        &["3:16 E3001", "3:40 E3001"],
    );
    check(
        &route(
            "match = \"/x\"\nservice = \"hello\"\n\
             request = { set = { x-key = { env = \"NOT_SET\" } } }\n",
        ),
        &["4:37 E3002"],
    );
}

#[test]
fn invalid_networks_and_addresses_are_reported() {
    check(
        &route(
            "match = \"/x\"\nservice = \"hello\"\n\
             deny = [\"10.0.0.0/33\", \"10.1.0.0/8\", \"::1\"]\n",
        ),
        &["4:9 E1107", "4:24 E1107"],
    );
    check("[node]\ntrusted_proxies = [\"office\"]\n", &["2:20 E1107"]);
    check(
        "[listen.x]\nbind = [\"127.0.0.1:1\", \"localhost:8080\"]\n",
        &["2:24 E1108"],
    );
    check(
        "[service.x]\nendpoints = [\"http://x/y\", \"x:1\"]\n[[route]]\nmatch = \"/x\"\n\
         service = \"x\"\n",
        &["2:23 E1109", "2:29 E1109"],
    );
}

#[test]
fn headers_that_cannot_be_changed_are_reported() {
    check(
        &route(
            "match = \"/x\"\nservice = \"hello\"\n\
             request = { set = { host = \"x\", x_y = \"1\" }, remove = [\"connection\", \
             \"te\"] }\n",
        ),
        &["4:21 E1112", "4:33 E1111", "4:56 E1112", "4:70 E1112"],
    );

    check(
        &route(
            "match = \"/x\"\nservice = \"hello\"\n\
             response = { add = { \"proxy-status\" = \"x\", a = \"1\\n\" } }\n",
        ),
        &["4:22 E1112", "4:48 E1120"],
    );
    check(
        &route(
            "match = \"/x\"\nservice = \"hello\"\nresponse = { set = { A = \"1\", a = \"2\" } }\n",
        ),
        &["4:31 E1002"],
    );
}

#[test]
fn exclusive_keys_are_reported() {
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nrespond = { status = 200 }\n"),
        &["4:11 E1118"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nsticky = \"client_ip\"\n"),
        &["4:10 E1118"],
    );
    check(
        &route("match = \"/x\"\nredirect = { to = \"/y\", scheme = \"https\" }\n"),
        &["3:34 E1118"],
    );
    check(&route("match = \"/x\"\nredirect = {}\n"), &["3:12 E1118"]);
    check(
        &route("match = \"/x\"\nredirect = { to = \"/y?z=1\" }\n"),
        &["3:19 E2023"],
    );

    check(
        &route(
            "match = \"/x/**\"\nservice = \"hello\"\n\
             request = { path = \"/y\", strip_prefix = \"/x\" }\n",
        ),
        &["4:41 E1118"],
    );
    check(
        &route("match = \"/x/**\"\nservice = \"hello\"\nrequest = { strip_prefix = \"/y\" }\n"),
        &["4:28 E2024"],
    );
    check(
        &route("match = \"/x\"\nrespond = { status = 204, body = \"x\" }\n"),
        &["3:34 E2023"],
    );
    check(
        &route("match = \"/x\"\nrespond = { status = 100 }\n"),
        &["3:22 E1116"],
    );
}

#[test]
fn contradictions_are_reported() {
    let used = "[[route]]\nmatch = \"/x\"\nservice = \"x\"\n";
    check(
        &format!("[service.x]\nendpoints = [\"h2c://a\", \"http://b\"]\n{used}"),
        &["2:25 E2022"],
    );
    check(
        &format!("[service.x]\nendpoints = []\n{used}"),
        &["2:13 E1119"],
    );
    check(
        &format!("[service.x]\nendpoints = [{{ url = \"http://a\", weight = 0 }}]\n{used}"),
        &["2:13 E2021"],
    );
    check(
        &format!("[service.x]\nendpoints = [\"http://a\", \"http://a:80\"]\n{used}"),
        &["2:26 E2011"],
    );

    check(
        &format!(
            "[service.x]\nendpoints = [\"http://a\"]\nretry = {{ backoff_min = \"1s\" }}\n{used}"
        ),
        &["3:25 E2023"],
    );
    check(
        &route("match = \"/x\"\nsplit = [{ service = \"hello\", weight = 0 }]\n"),
        &["3:9 E2021"],
    );
    check("[admin]\nbind = \"0.0.0.0:9901\"\n", &["2:8 E2051"]);

    let meant = "[admin]\nbind = \"0.0.0.0:9901\"\ntls = \"none\"\n";
    check(meant, &["2:8 E2051"]);
    let token = Files::new(&[(
        "shoal.toml",
        &format!("{meant}token = {{ env = \"TOKEN\" }}\n{BASE}"),
    )])
    .env("TOKEN", "0123456789abcdef0123456789abcdef");
    assert_eq!(shorts(&token.load("shoal.toml")), [""; 0]);

    check(
        "[service.\"a b\"]\nendpoints = [\"http://a\"]\n[[route]]\nmatch = \"/x\"\n\
         service = \"a b\"\n",
        &["1:10 E1110"],
    );
}

#[test]
fn mistakes_in_the_redis_settings_are_reported() {
    let limit = "[limit.x]\nrate = \"1/s\"\nbackend = \"redis\"\n[[route]]\nmatch = \"/x\"\n\
                 service = \"hello\"\nlimit = \"x\"\n";
    check(limit, &["3:11 E1102"]);
    check(
        &format!("{limit}[redis]\naddress = \"redis.internal\"\n"),
        &[],
    );
    check("[redis]\naddress = \"redis://x\"\n", &["2:11 E1108"]);
    check(
        &format!("{limit}[redis]\naddress = \"x\"\nuser = \"me\"\n"),
        &["10:8 E2071"],
    );
    check("[redis]\naddress = \"x\"\n", &["1:1 W4004"]);
    check(
        "[redis]\naddress = \"x:0\"\nwait = \"soon\"\n",
        &["2:11 E1108", "3:8 E1104"],
    );
    check(
        "[redis]\naddress = \"x\"\npassword = \"secret\"\n",
        &["3:12 E3004"],
    );
    check(
        "[redis]\naddress = []\nprefix = \"a{b}\"\n",
        &["2:11 E1119", "3:10 E1120"],
    );
    check(
        "[redis]\naddress = [\"x\", \"redis://y\"]\n",
        &["2:17 E1108"],
    );
    check("[redis]\naddress = \"x\"\nprefix = \"\"\n", &["3:10 E1120"]);
    check(
        "[limit.x]\nrate = \"1/s\"\nscope = \"cluster\"\n[[route]]\nmatch = \"/x\"\n\
         service = \"hello\"\nlimit = \"x\"\n",
        &["3:9 W4006"],
    );
}

#[test]
fn mistakes_in_dns_servers_and_drills_are_reported() {
    check(
        "[node]\ndns = [\"10.0.0.10\", \"[2001:db8::1]:5353\", \"::1\"]\n[drills]\nallow = true\n",
        &[],
    );
    check(
        "[node]\ndns = [\"ns.internal:53\", \"10.0.0.10:0\", \"0.0.0.0\"]\n",
        &["2:8 E1108", "2:26 E1108", "2:41 E1108"],
    );
    check("[drills]\nallow = \"yes\"\n", &["2:9 E1101"]);
    check("[drills]\nalow = true\n", &["2:1 E1103"]);
}

#[test]
fn features_of_later_versions_are_reported() {
    check(
        "[limit.x]\nrate = \"1/s\"\nscope = \"region\"\n[[route]]\nmatch = \"/x\"\n\
         service = \"hello\"\nlimit = \"x\"\n",
        &["3:9 E1117"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nlimit = \"1/s per principal\"\n"),
        &["4:18 E1114"],
    );
    check("version = 2\n", &["1:11 E1004"]);
}

#[test]
fn warnings_do_not_prevent_serving() {
    check("[listen.x]\nbind = \"0.0.0.0:80\"\n", &["2:8 W4002"]);
    check("[listen.x]\nbind = \"0.0.0.0:80\"\ntls = \"none\"\n", &[]);
    check(
        "[service.x]\nendpoints = [\"http://x\"]\n[limit.x]\nrate = \"1/s\"\n",
        &["1:10 W4004", "3:8 W4004"],
    );
}

#[test]
fn a_line_that_cannot_work_is_an_error() {
    check(
        &route("match = \"/a;b\"\nservice = \"hello\"\n"),
        &["2:9 E2043"],
    );
    check(
        &route("match = \"/x\"\npath_regex = \"/y\"\nservice = \"hello\"\n"),
        &["3:14 E2043"],
    );
}

#[test]
fn unknown_words_keys_and_limits_are_reported() {
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nsemicolon = \"kep\"\n"),
        &["4:13 E1106"],
    );
    check(
        &route("match = \"/x\"\nservice = \"hello\"\nlimit = [\"1/s\", \"1/s per ip\"]\n"),
        &["4:11 E1115", "4:26 E1114"],
    );
    check(
        "[telemetry]\naccess_log = { to = \"stdot\" }\n",
        &["2:21 E1106"],
    );
}

#[test]
fn a_gateway_without_listener_or_route_is_reported() {
    let found = |text: &str| shorts(&Files::new(&[("shoal.toml", text)]).load("shoal.toml"));
    assert_eq!(found("[admin]\n"), ["shoal.toml:1:1 W4005"]);
    assert_eq!(
        found("[listen.x]\nbind = \"127.0.0.1:1\"\n"),
        ["shoal.toml:1:1 W4005"]
    );
}

#[test]
fn an_empty_file_is_no_configuration() {
    for text in [
        "",
        "\n\n",
        "\u{feff}",
        "# All is commented out.\n  # [listen.main]\r\n",
    ] {
        assert_eq!(
            shorts(&Files::new(&[("shoal.toml", text)]).load("shoal.toml")),
            ["shoal.toml:1:1 E1005"],
            "{text:?}"
        );
    }
}

#[test]
fn keys_of_other_gateways_are_translated() {
    let message = |text: &str| {
        let loaded = Files::new(&[("shoal.toml", &format!("{BASE}{text}"))]).load("shoal.toml");
        loaded
            .problems
            .iter()
            .map(|problem| problem.message.clone())
            .collect::<Vec<_>>()
            .join("\n")
    };

    for (text, ours) in [
        ("[[route]]\npath = \"/x\"\nservice = \"hello\"\n", "`match`"),
        (
            "[[route]]\nmatch = \"/x\"\nservice = \"hello\"\ntimeout = \"1s\"\n",
            "`deadlines.total`",
        ),
        ("[service.x]\nurl = \"http://x\"\n", "`endpoints`"),
        ("[listen.x]\nport = 80\n", "`bind`"),
    ] {
        let said = message(text);
        assert!(
            said.contains(&format!("its equivalent is {ours}")) && !said.contains("did you mean"),
            "{said}"
        );
    }

    // A key without an equivalent gets the most similar key as a suggestion.
    assert!(
        message("[[route]]\nmatch = \"/x\"\nsevrice = \"hello\"\n")
            .contains("did you mean `service`?")
    );
}

#[test]
fn a_path_regex_for_a_part_of_the_path_is_reported() {
    let route = |regex: &str| {
        format!("[[route]]\nmatch = \"/api/**\"\npath_regex = '{regex}'\nservice = \"hello\"\n")
    };
    check(&route("/api/v[0-9]+/.*"), &[]);
    check(&route("v[0-9]+/.*"), &["3:14 E2043"]);
    check(&route("/v[0-9]+/.*"), &["3:14 E2043"]);
    check(&route("^/api/v[0-9]+/"), &["3:14 E1212"]);
    check(&route("(?i)^/api/admin"), &["3:14 E1212"]);
    check(&route("^/api/admin|^/api/export$"), &["3:14 E1212"]);
    check(&route("^/api/v[0-9]+/$"), &[]);
}

#[test]
fn limits_that_exempt_clients_without_a_plan_are_reported() {
    let text = |provider: &str, limits: &str| {
        let gold = "[limit.gold]\nrate = \"100/s\"\nkey = \"client\"\nplan = \"gold\"\n";
        let route = format!(
            "[[route]]\nmatch = \"/x\"\nservice = \"hello\"\ncors = \"none\"\nlimit = [{limits}]\n"
        );
        format!(
            "[node]\nstate_dir = \"s\"\n[auth.partner]\ntype = \"api_key\"\n\
             {provider}{gold}{BASE}{route}"
        )
    };

    let found = |text: &str| shorts(&Files::new(&[("shoal.toml", text)]).load("shoal.toml"));
    assert_eq!(found(&text("", "\"gold\"")), ["shoal.toml:25:9 E2030"]);
    assert_eq!(found(&text("plan = \"gold\"\n", "\"gold\"")), [""; 0]);
    assert_eq!(found(&text("", "\"gold\", \"5/s per client_ip\"")), [""; 0]);
    assert_eq!(
        found(&text("plan = \"free\"\n", "\"gold\"")),
        ["shoal.toml:26:9 E2030"]
    );
}

#[test]
fn ten_mistakes_in_one_file_are_ten_problems() {
    let snippet = r#"[listen.a]
bind = "127.0.0.1"
[service.b]
endpoints = ["http://b:99999"]
[limit.c]
rate = "ten"
[[route]]
match = "GET /c/*/{id}"
service = "b"
[[route]]
match = "/d"
service = "bb"
limit = ["c", "d", "1/s per path:x"]
[[route]]
match = "/e"
timeout = "1s"
service = "b"
[[route]]
match = "/f"
service = "b
[[route]]
match = "/g"
max_body = 1
allow = ["10.0.0.0/8", "x"]
service = "b"
"#;

    check(
        snippet,
        &[
            "2:8 E1108",
            "4:24 E1109",
            "6:8 E1104",
            "8:17 E1205",
            "12:11 E2001",
            "13:15 E2002",
            "13:29 E1206",
            "16:1 E1103",
            "20:13 E1001",
            "23:12 E1101",
            "24:24 E1107",
        ],
    );
}

/// A file with every kind of table, in which the tests make errors.
const EVERYTHING: &str = r#"
version = 1
include = ["routes.d/*.toml"]
[node]
name = { env = "NAME", default = "n" }
drain = { wait = "1s" }
trusted_proxies = ["10.0.0.0/8"]
[listen.main]
bind = ["127.0.0.1:8080", "[::1]:8080"]
tls = { cert = "c", key = { file = "k" } }
bounds.head_size = "16KiB"
[service.a]
endpoints = ["https://ä.example", { url = "http://b:1", weight = 2, region = "r", priority = 1, drain = true }]
discovery = { ttl_max = "5s" }
locality.spill = 1.2
balance = { hash = "cookie:sid", bound = 1.5 }
[service.a.retry]
statuses = [502, 503]
[limit.l]
rate = "100/s"
key = ["client_ip", "path:id"]
[[route]]
match = "GET,PUT shop.example.com/v1/{id}/**" # comment
split = [{ service = "a", weight = 1 }]
headers = { x-a = "1", "x-b" = { regex = "a+" } }
limit = ["l", "1/min burst 3 per header:x-a,path:id"]
request = { set = { x-c = "ü" }, path = "/{id}" }
[[route]]
match = "/old"
redirect = { to = "https://x/y{z}", status = 302 }
[admin]
token = { file = "t" }
[telemetry]
access_log = { to = "off", success = "5%" }
"#;

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(input_size(100, 600)))]

    #[test]
    fn no_damage_to_a_file_is_too_much(
        damage in proptest::collection::vec(
            (
                0usize..2000,
                0usize..6,
                "[\\[\\]{}\"'=.,#/*a1 \n\t\u{e4}-]{0,3}",
            ),
            1..6,
        ),
    ) {
        let mut text: Vec<char> = EVERYTHING.chars().collect();
        for (at, cut, put) in damage {
            let at = at % text.len();
            let end = (at + cut).min(text.len());
            text.splice(at..end, put.chars());
        }

        let text: String = text.into_iter().collect();
        let lines: Vec<&str> = text.split('\n').collect();
        let loaded = Files::new(&[
            ("shoal.toml", &text),
            ("c", ""),
            ("k", ""),
            ("t", "0123456789abcdef"),
        ])
        .load("shoal.toml");

        for problem in &loaded.problems {
            let line = lines
                .get(problem.place.line as usize - 1)
                .map(|line| line.chars().count());
            proptest::prop_assert!(
                line.is_some_and(|line| problem.place.column as usize <= line + 1),
                "{}\n{}",
                problem.render(),
                text
            );

            problem.to_json();
            proptest::prop_assert!(config::explain_code(problem.code).is_some());
        }

        proptest::prop_assert_eq!(
            loaded.gateway.is_none(),
            loaded.problems.iter().any(|problem| problem.is_error())
        );
    }
}
