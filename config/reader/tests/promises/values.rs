//! Tests how the values in a configuration file are parsed into the checked configuration.

use crate::{BASE, gateway};
use config::{
    AccessLogTarget, AddressFamily, BalancePolicy, ByteSize, Endpoint, EndpointProtocol,
    GatewayConfig, HostHeaderPolicy, HttpsRedirect, KeyPart, LimitMode, Locality, MissingKeyPolicy,
    QueryEncoding, RouteAction, ServiceConfig, UnderscoreRule, format_duration,
};
use config_reader::diff;
use std::time::Duration;

#[test]
fn the_smallest_configuration_is_complete() {
    let gateway = gateway(
        r#"
[listen.main]
bind = "0.0.0.0:8080"

[service.hello]
endpoints = ["http://127.0.0.1:3000"]

[[route]]
match   = "GET /hello/{name}"
service = "hello"
limit   = ["10/s per client_ip"]
"#,
    );

    let route = gateway
        .routes
        .get("get-hello-name")
        .expect("the route is named after its match");
    assert_eq!(
        (route.limits[0].name.as_str(), route.limits[0].burst),
        ("get-hello-name#1", 10)
    );
    assert_eq!(route.max_body, Some(ByteSize(1 << 20)));

    let listener = &gateway.listeners[0];
    assert!(listener.http1 && listener.http2 && listener.tls.is_none());
    assert_eq!(format_duration(gateway.services[0].deadlines.connect), "2s");
    assert_eq!(
        gateway.admin.bind.map(|bind| bind.to_string()).as_deref(),
        Some("127.0.0.1:9901")
    );
}

#[test]
fn all_service_settings_are_read() {
    let text = BASE.replace(
        "[limit.slow]",
        r#"balance = { hash = "header:x-user", bound = 2 }
host = "endpoint"
deadlines = { total = "5s", idle = "1m" }
retry = { max = 0, statuses = [503] }
pool = { max_connections = 8 }
tls = { server_name = "Hello.internal" }
[service.grpc]
endpoints = [{ url = "h2c://[::1]:50051", weight = 3 }, "h2c://b"]
[[route]]
match = "/grpc"
service = "grpc"
deadlines = { total = "none", connect = "2s" }
[limit.slow]"#,
    );

    let gateway = gateway(&text.replace("http://127.0.0.1:3000", "https://hello"));
    let hello = &gateway.services[0];
    assert!(matches!(
        &hello.balance,
        BalancePolicy::Hash { key: KeyPart::Header(name), bound }
            if name == "x-user" && *bound == 2.0
    ));

    assert_eq!(hello.host, HostHeaderPolicy::Endpoint);
    assert_eq!(hello.deadlines.total, Some(Duration::from_secs(5)));
    assert_eq!(
        (hello.retry.max, &hello.retry.statuses[..]),
        (0, &[503][..])
    );
    assert_eq!((hello.pool.max_connections, hello.pool.max_idle), (8, 8));
    assert_eq!(hello.endpoints[0].authority(), "hello:443");
    assert_eq!(hello.tls.server_name.as_deref(), Some("hello.internal"));

    let grpc = &gateway.services[1];
    assert_eq!(grpc.protocol, EndpointProtocol::H2);
    assert_eq!(grpc.endpoints[0].authority(), "[::1]:50051");
    assert_eq!((grpc.endpoints[0].weight, grpc.endpoints[1].weight), (3, 1));

    let deadlines = gateway
        .routes
        .get("grpc")
        .and_then(|route| route.deadlines.as_deref())
        .expect("the route has deadlines of its own");
    assert_eq!(
        (
            deadlines.total,
            format_duration(deadlines.connect),
            format_duration(deadlines.first_byte)
        ),
        (None, "2s".to_string(), "30s".to_string())
    );
}

#[test]
fn an_endpoint_without_a_place_is_in_the_zone_of_the_node() {
    let text = BASE.replace(
        "endpoints = [\"http://127.0.0.1:3000\"]",
        r#"endpoints = [
    "http://a",
    { url = "http://b", region = "west" },
    { url = "http://c", zone = "2" },
    { url = "http://d", region = "north", zone = "1", priority = 3, drain = true },
]"#,
    );

    let gateway = gateway(&format!("[node]\nregion = \"west\"\nzone = \"1\"\n{text}"));
    let endpoints = &gateway.services[0].endpoints;
    let localities: Vec<Locality> = endpoints
        .iter()
        .map(|endpoint| endpoint.locality(&gateway.node))
        .collect();

    assert_eq!(
        localities,
        [
            Locality::Zone,
            Locality::Zone,
            Locality::Region,
            Locality::Elsewhere
        ]
    );
    assert_eq!(
        (
            endpoints[3].priority,
            endpoints[3].drain,
            endpoints[0].priority,
            endpoints[0].drain
        ),
        (3, true, 0, false)
    );
    assert_eq!(
        endpoints[3].identity(),
        Endpoint::new(false, "d".into(), 80)
    );
}

#[test]
fn endpoints_can_come_from_dns() {
    let found = |discovery: &str| {
        let text = BASE.replace(
            "endpoints = [\"http://127.0.0.1:3000\"]",
            &format!("discovery = {{ {discovery} }}"),
        );
        gateway(&text).services[0].clone()
    };

    let dns = found(r#"name = "Orders.internal", port = 8080, ttl_max = "10s", family = "both""#);
    assert_eq!(
        dns.endpoints[..],
        [Endpoint::new(false, "orders.internal".into(), 8080)]
    );
    assert_eq!(
        (
            dns.discovery.family,
            format_duration(dns.discovery.ttl_max),
            &dns.discovery.srv
        ),
        (AddressFamily::Both, "10s".to_string(), &None)
    );

    let srv = found(r#"kind = "srv", name = "_h2._tcp.orders", scheme = "h2c""#);
    assert!(srv.endpoints.is_empty());
    assert_eq!(
        (
            srv.protocol,
            srv.discovery.srv.as_ref().map(|srv| &*srv.name)
        ),
        (EndpointProtocol::H2, Some("_h2._tcp.orders"))
    );

    let tls = found(r#"kind = "srv", name = "_https._tcp.orders", scheme = "https""#);
    assert!(tls.discovery.srv.as_ref().is_some_and(|srv| srv.tls));
}

#[test]
fn the_treatment_of_unusual_requests_can_be_set() {
    let text = BASE
        .replace(
            "\n[service.hello]",
            "redirect = { port = 8443 }\nunderscores_in_headers = \"keep\"\n[service.hello]",
        )
        .replace(
            "\n[limit.slow]",
            "query = \"raw\"\nvia = true\n[limit.slow]",
        )
        .replace(
            "limit = [\"slow\"]",
            "limit = [\"slow\"]\ndouble_slash = \"keep\"\ndouble_escape = \"keep\"\n\
             listen = [\"main\"]",
        );
    let (chosen, usual) = (gateway(&text), gateway(BASE));

    let of = |gateway: &GatewayConfig| {
        let (listener, service) = (gateway.listeners[0].clone(), gateway.services[0].clone());
        let route = gateway
            .routes
            .get("base")
            .expect("the route is there")
            .clone();

        (
            listener.redirect,
            listener.underscores_in_headers,
            service.query,
            service.via,
            route.double_slash,
            route.double_escape,
        )
    };

    let redirect = Some(HttpsRedirect {
        port: 8443,
        status: 308,
    });
    assert_eq!(
        of(&chosen),
        (
            redirect,
            UnderscoreRule::Keep,
            QueryEncoding::Raw,
            true,
            true,
            true
        )
    );
    assert_eq!(
        of(&usual),
        (
            None,
            UnderscoreRule::Drop,
            QueryEncoding::Escaped,
            false,
            false,
            false
        )
    );
    assert_eq!(
        diff(&usual, &chosen).to_string(),
        "listeners ~1, services ~1, routes ~1"
    );
}

#[test]
fn an_origin_with_the_default_port_equals_one_without() {
    let allows = |origins: &str, page: &str| {
        let text = BASE.replace(
            "limit = [",
            &format!("cors = {{ origins = \"{origins}\" }}\nlimit = ["),
        );
        gateway(&text)
            .routes
            .get("base")
            .and_then(|route| route.cors.as_ref())
            .is_some_and(|cors| cors.allows(page))
    };

    for (origins, page, expected) in [
        ("https://app.test:443", "https://app.test", true),
        ("http://app.test:80", "http://app.test", true),
        ("https://*.app.test:443", "https://a.app.test", true),
        ("http://[::1]:80", "http://[::1]", true),
        ("https://app.test:80", "https://app.test", false),
        ("http://app.test:8080", "http://app.test:8080", true),
        ("http://app.test:8080", "http://app.test", false),
    ] {
        assert_eq!(
            allows(origins, page),
            expected,
            "{page} where {origins} may call"
        );
    }
}

#[test]
fn balancing_and_discovery_have_the_documented_defaults() {
    let gateway = gateway(BASE);
    let service = &gateway.services[0];
    let ServiceConfig {
        spread,
        discovery,
        pool,
        ..
    } = &**service;

    assert_eq!(
        (
            spread.panic_threshold.0,
            spread.spill,
            format_duration(spread.hysteresis)
        ),
        (0.5, 1.4, "30s".to_string())
    );
    assert_eq!(
        (
            format_duration(spread.slow_start.window),
            spread.slow_start.weight_min.0
        ),
        ("30s".to_string(), 0.1)
    );

    let ttls = [discovery.ttl_min, discovery.ttl_max, discovery.stale].map(format_duration);
    assert_eq!(
        (discovery.family, ttls),
        (AddressFamily::Auto, ["1s", "1m", "5m"].map(String::from))
    );
    assert_eq!(
        (pool.warm, format_duration(pool.drain)),
        (0, "30s".to_string())
    );
    assert!(gateway.node.dns.is_empty() && !gateway.drills.allow);
}

#[test]
fn dns_servers_use_port_53_and_drills_need_permission() {
    let gateway = gateway(&format!(
        "[node]\ndns = [\"10.0.0.10\", \"[::1]:5353\"]\n[drills]\nallow = true\n{BASE}"
    ));
    assert_eq!(
        gateway
            .node
            .dns
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>(),
        ["10.0.0.10:53", "[::1]:5353"]
    );
    assert!(gateway.drills.allow);
    assert_eq!(gateway.describe()["drills"]["allow"], true);
}

#[test]
fn all_limit_settings_are_read() {
    let gateway = gateway(&BASE.replace(
        "rate = \"1/min\"",
        "rate = \"90/min\"\nkey = [\"client_ip\", \"cookie:sid\"]\nmode = \"shadow\"\n\
         missing = \"refuse\"",
    ));

    let limit = &gateway.limits[0];
    assert_eq!(
        (limit.burst, limit.mode, limit.missing),
        (90, LimitMode::Shadow, MissingKeyPolicy::Refuse)
    );
    assert_eq!(
        limit.key,
        [KeyPart::ClientIp, KeyPart::Cookie("sid".into())]
    );
}

#[test]
fn the_default_burst_depends_on_the_span_of_the_rate() {
    let burst = |rate: &str| gateway(&BASE.replace("1/min", rate)).limits[0].burst;
    for (rate, expected) in [
        ("100/min", 100),
        ("100/minute", 100),
        ("100/60s", 100),
        ("1000/h", 1000),
        ("5/d", 5),
        ("100/s", 100),
        ("100/10s", 10),
        ("1/10s", 1),
    ] {
        assert_eq!(burst(rate), expected, "{rate}");
    }

    let inline = gateway(&BASE.replace(
        "[\"slow\"]",
        "[\"slow\", \"5/min per client_ip\", \"5/min burst 1 per host\"]",
    ));
    let limits = &inline.routes.get("base").expect("a route").limits;
    assert_eq!([limits[1].burst, limits[2].burst], [5, 1]);
}

#[test]
fn redirects_and_fixed_responses_are_read() {
    let text = format!(
        r#"{BASE}
[[route]]
match = "/old/{{rest=**}}"
redirect = {{ to = "https://New.example:8443/new/{{rest}}", status = 301 }}
[[route]]
match = "/login"
redirect = {{ to = "/sign-in?from=old", query = "drop" }}
[[route]]
match = "http.example.com/**"
redirect = {{ scheme = "https" }}
[[route]]
match = "/teapot"
respond = {{ status = 418, body = "short and stout" }}
"#
    );

    let gateway = gateway(&text);
    let redirect = |id: &str| match &gateway.routes.get(id).expect("it is a route").action {
        RouteAction::Redirect(redirect) => {
            let path = redirect.path.as_ref().map(|path| path.to_string());
            format!(
                "{} {:?} {:?} {:?} {:?} {}",
                redirect.status,
                redirect.scheme,
                redirect.host,
                redirect.port,
                path,
                redirect.keep_query
            )
        }
        other => panic!("{other:?}"),
    };

    assert_eq!(
        redirect("old-rest-all"),
        r#"301 Some("https") Some("new.example") Some(8443) Some("/new/{rest}") true"#
    );
    assert_eq!(
        redirect("login"),
        r#"308 None None None Some("/sign-in?from=old") false"#
    );
    assert_eq!(
        redirect("http.example.com-all"),
        r#"308 Some("https") None None None true"#
    );

    match &gateway.routes.get("teapot").expect("it is a route").action {
        RouteAction::Respond(respond) => {
            assert_eq!((respond.status, &*respond.body), (418, "short and stout"))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn routes_without_ids_get_unique_ones() {
    let route = "[[route]]\nmatch = \"/base\"\nservice = \"hello\"\nheaders = { a = \"X\" }\n";
    let gateway = gateway(&format!(
        "{BASE}{}{}{}",
        route.replace('X', "1"),
        route.replace('X', "2"),
        route.replace('X', "3")
    ));
    let ids: Vec<&str> = gateway
        .routes
        .iter()
        .map(|route| route.id.as_str())
        .collect();
    assert_eq!(ids, ["base", "base-2", "base-3", "base-4"]);
}

#[test]
fn four_headers_are_always_masked() {
    let gateway = gateway(&format!(
        "[telemetry]\n\
         access_log = {{ to = {{ file = \"a.log\" }}, success = \"25%\", redact = [\"x-mine\"] }}\n\
         {BASE}"
    ));

    let redact: Vec<&str> = gateway
        .telemetry
        .access_log
        .redact
        .iter()
        .map(|name| name.as_str())
        .collect();
    assert_eq!(
        redact,
        [
            "x-mine",
            "authorization",
            "cookie",
            "set-cookie",
            "x-api-key"
        ]
    );
    assert_eq!(
        gateway.telemetry.access_log.to,
        AccessLogTarget::File("a.log".into())
    );
    assert_eq!(gateway.telemetry.access_log.success.0, 0.25);
}

#[test]
fn a_route_is_open_only_with_auth_none() {
    let routes = "[[route]]\nid = \"open\"\nmatch = \"/open\"\nservice = \"hello\"\n\
                  auth = \"none\"\n\
                  [[route]]\nid = \"one\"\nmatch = \"/one\"\nservice = \"hello\"\nauth = \"b\"\n\
                  scopes = [\"read\"]\n";
    let gateway = gateway(&format!(
        "{BASE}auth = [\"a\", \"b\"]\n{routes}[auth.a]\ntype = \"api_key\"\n[auth.b]\ntype = \"api_key\"\n\
         header = \"authorization\"\nstale_ok = \"5m\"\n"
    ));

    let asks = |id: &str| -> Vec<String> {
        let route = gateway.routes.get(id).expect("it is there");
        route
            .providers
            .iter()
            .map(|provider| provider.name.to_string())
            .collect()
    };

    assert_eq!(
        (asks("base"), asks("open"), asks("one")),
        (vec!["a".into(), "b".into()], vec![], vec!["b".into()])
    );

    let [a, b] = &gateway.providers[..] else {
        panic!("there are two")
    };
    assert_eq!(
        (a.header.as_str(), a.stale_ok, a.mode),
        ("x-api-key", None, LimitMode::Enforce)
    );
    assert_eq!(
        (b.header.as_str(), b.stale_ok),
        ("authorization", Some(Duration::from_secs(300)))
    );
}
