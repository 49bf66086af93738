//! Tests that a tunnel is protected like a route, and that what cannot work on one is refused.

use crate::{Files, declared_open, document, kubernetes::served};
use config::{GatewayConfig, ServiceName};
use config_reader::{Assembler, LoadResult, diff_of_change, ownership_violations};
use std::net::{IpAddr, SocketAddr};

const BASE: &str = "
[listen.main]
bind = '127.0.0.1:8080'
[listen.db]
bind = '127.0.0.1:5433'
[service.db]
endpoints = ['tcp://127.0.0.1:5432']
";
const OFFICE: &str = "allow = ['10.0.0.0/8']";
const FREE: &str = "[listen.free]\nbind = '127.0.0.1:8081'\n";

fn tunnel(listener: &str, keys: &str) -> String {
    format!("[[tunnel]]\nid = 't'\nlisten = '{listener}'\nservice = 'db'\n{keys}\n")
}

fn problems(loaded: &LoadResult) -> String {
    let texts = loaded.problems.iter().map(ToString::to_string);
    texts.collect::<Vec<_>>().join("\n")
}

fn load(text: &str) -> LoadResult {
    Files::new(&[("shoal.toml", &format!("{BASE}{text}"))]).load("shoal.toml")
}

fn for_documents(main: &str, team: &str) -> LoadResult {
    let named = |name, text| document(name, &[("a.toml", &format!("version = 1\n{text}"))]);
    Assembler::default().check_documents(&[named("main", main), named("team", team)])
}

fn route(id: &str, pattern: &str, service: &str, keys: &str) -> String {
    format!("[[route]]\nid = '{id}'\nmatch = '{pattern}'\nservice = '{service}'\n{keys}\n")
}

fn gateway(text: &str) -> GatewayConfig {
    crate::gateway(&declared_open(text))
}

fn opened(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|text| gateway(&format!("{BASE}{text}")));
    diff_of_change(&old, &new).opened.join(", ")
}

#[test]
fn what_needs_a_request_is_an_error_on_a_tunnel() {
    let plain = tunnel("db", "");
    assert_eq!(problems(&load(&plain)), "");

    for (text, said) in [
        (tunnel("db", "cache = true"), "unknown key `cache`"),
        (
            tunnel("db", "limit = '1/s per header:x-id'"),
            "cannot count connections",
        ),
        (
            tunnel("db", "require = \"method == 'GET'\""),
            "only HTTP requests have",
        ),
        (tunnel("db", "host = 'db.test'"), "`host` needs TLS"),
        (tunnel("db", "host = '10.0.0.1'"), "invalid server name"),
        (tunnel("db", "host = []"), "`host` must have"),
        (tunnel("none", ""), "`none`"),
        (
            format!("{plain}[auth.keys]\ntype = 'api_key'"),
            "cannot protect a tunnel",
        ),
        (
            format!("{plain}[auth.own]\ntype = 'mtls'"),
            "does not see on listener `db`",
        ),
        (
            format!("{plain}[defaults]\nrequire = \"url_path != '/'\""),
            "only HTTP requests have",
        ),
        (
            format!("pool.warm = 1\n{plain}"),
            "`pool.warm` of service `db`",
        ),
        (
            format!("balance.cookie = 'a'\n{plain}"),
            "`balance` of service `db`",
        ),
        (
            format!("protocol = 'h1'\n{plain}"),
            "cannot mix HTTP and TCP",
        ),
        (
            plain.clone() + &plain.replace("'t'", "'u'"),
            "take the same connections",
        ),
        (
            "[[route]]\nmatch = '/**'\nservice = 'db'".into(),
            "cannot take HTTP requests",
        ),
        (
            "[listen.own]\nbind = '127.0.0.1:5432'\n".to_string() + &tunnel("own", ""),
            "points back to listener `own`",
        ),
        (
            "[listen.own]\nbind = '127.0.0.1:1'\nserve = ['health']\n".to_string()
                + &tunnel("own", ""),
            "`serve` and `redirect` cannot work",
        ),
    ] {
        let loaded = load(&text);
        let found = problems(&loaded);
        assert!(
            loaded.gateway.is_none() && found.contains(said),
            "{text}\n{found}"
        );
    }
}

#[test]
fn a_route_whose_listener_a_tunnel_takes_gets_a_warning() {
    let route = "[[route]]\nmatch = '/**'\nrespond.body = ''\n";
    assert_eq!(problems(&load(&(tunnel("db", "") + route))), "");

    let found = problems(&load(&(tunnel("db", "") + route + "listen = ['db']")));
    assert!(
        found.contains("tunnel `t` takes its connections"),
        "{found}"
    );
}

#[test]
fn a_tunnel_takes_the_defaults_that_keep_callers_out_and_no_others() {
    let defaults = "[defaults]\nallow = ['10.0.0.0/8']\nlimit = '9/s per client_ip'\n\
                    cache = true\ndeadlines.total = '5s'\nresponse.set.x-a = 'b'\n";
    let gateway = crate::gateway(&format!("{BASE}{defaults}{}", tunnel("db", "")));
    let tunnel = gateway.routes.get("t").expect("it is listed");

    assert!(tunnel.protection().is_protected() && tunnel.limits.len() == 1);
    assert!(tunnel.cache.is_none() && tunnel.deadlines.is_none());
}

#[test]
fn locks_hold_for_the_tunnel_of_a_team() {
    let service = "[service.db]\nendpoints = ['tcp://127.0.0.1:5432']\n";
    let keys = "[auth.keys]\ntype = 'api_key'\n[defaults]\nauth = 'keys'\n";
    let office = "[defaults]\nallow = ['10.0.0.0/8']\nlocked = ['allow']\n";

    for (main, own, is_allowed) in [
        (keys.to_string(), "auth = 'none'", true),
        (format!("{keys}locked = ['auth']"), "auth = 'none'", false),
        (format!("{keys}locked = ['auth']"), "", false),
        (office.to_string(), "allow = ['10.1.0.0/16']", true),
        (office.to_string(), "allow = []", false),
    ] {
        let loaded = for_documents(&main, &(service.to_string() + &tunnel("db", own)));
        assert_eq!(
            loaded.gateway.is_some(),
            is_allowed,
            "{main} {own}: {}",
            problems(&loaded)
        );
    }
}

#[test]
fn the_tunnel_of_a_team_takes_no_host_and_no_listener_from_others() {
    let service = "[service.db]\nendpoints = ['tcp://127.0.0.1:5432']\n";
    let main = "[[route]]\nmatch = 'shop.test/a'\nlisten = ['main']\nrespond.body = ''\n";
    let with = |team: &str| {
        for_documents(main, &format!("{service}{team}"))
            .gateway
            .expect("valid")
    };

    for (team, is_refused) in [
        (tunnel("main", "host = 'shop.test'"), true),
        (tunnel("main", ""), true),
        (tunnel("main", "host = 'db.test'"), false),
        (tunnel("main", "host = '*.test'"), false),
        (tunnel("db", ""), false),
    ] {
        let found = ownership_violations(&with(""), &with(&team), &|name| name == "team");
        assert_eq!(!found.is_empty(), is_refused, "{team}: {found:?}");
    }
}

#[test]
fn the_route_of_a_team_takes_no_name_from_the_wildcard_of_a_tunnel() {
    let main = "[service.db]\nendpoints = ['tcp://127.0.0.1:5432']\n".to_string()
        + &tunnel("main", "host = '*.apps.test'\npassthrough = true");
    let with = |team: &str| for_documents(&main, team).gateway.expect("valid");

    for (host, is_refused) in [
        ("a.apps.test", true),
        ("*.a.apps.test", true),
        ("a.test", false),
    ] {
        let team = format!("[[route]]\nmatch = '{host}/a'\nrespond.body = ''");
        let found = ownership_violations(&with(""), &with(&team), &|name| name == "team");
        assert_eq!(!found.is_empty(), is_refused, "{host}: {found:?}");
    }
}

#[test]
fn a_tunnel_to_the_endpoints_of_a_protected_route_opens_it() {
    let opened = |port: u16, keys: &str| {
        let old = format!(
            "{BASE}[service.web]\nendpoints = ['http://127.0.0.1:{port}']\n\
             [[route]]\nid = 'admin'\nmatch = '/admin/**'\nservice = 'web'\n{OFFICE}\n"
        );
        let new = gateway(&format!("{old}{}", tunnel("db", keys)));
        diff_of_change(&gateway(&old), &new).opened.join(", ")
    };

    assert_eq!(opened(5432, ""), "admin (by t)");
    assert_eq!([opened(5432, OFFICE), opened(3000, "")], ["", ""]);

    let [closed, open] = [OFFICE, ""].map(|keys| gateway(&format!("{BASE}{}", tunnel("db", keys))));
    assert_eq!(diff_of_change(&closed, &open).opened.join(", "), "t");
}

#[test]
fn another_way_to_what_is_protected_opens_it() {
    let srv = |scheme| {
        format!("discovery = {{ kind = 'srv', name = '_a._tcp.a.test', scheme = '{scheme}' }}")
    };
    let old = format!(
        "{BASE}[listen.free]\nbind = '127.0.0.1:8081'\n\
         [service.web]\nendpoints = ['http://127.0.0.1:3000']\n[service.found]\n{}\n\
         [[route]]\nid = 'admin'\nmatch = '/admin/**'\nservice = 'web'\n{OFFICE}\n\
         [[route]]\nid = 'found'\nmatch = '/found/**'\nservice = 'found'\n{OFFICE}\n{}",
        srv("http"),
        tunnel("db", OFFICE)
    );

    let route = "[[route]]\nmatch = '/users'";
    let tunnel = "[[tunnel]]\nlisten = 'free'";
    for (service, user, opened) in [
        (
            "endpoints = ['tcp://localhost:3000']",
            tunnel,
            "admin (by new)",
        ),
        (&srv("tcp"), tunnel, "found (by new)"),
        (
            "endpoints = ['http://127.0.0.1:3000']\nbase_path = '/admin'",
            route,
            "admin (by new)",
        ),
        ("endpoints = ['http://127.0.0.1:5432']", route, "t (by new)"),
        ("endpoints = ['http://127.0.0.1:3000']", route, ""),
    ] {
        let new = format!("{old}[service.new]\n{service}\n{user}\nid = 'new'\nservice = 'new'");
        let found = diff_of_change(&gateway(&old), &gateway(&new)).opened;
        assert_eq!(found.join(", "), opened, "{service}");
    }
}

#[test]
fn a_tunnel_to_the_node_itself_gets_past_no_rule_for_networks() {
    let back = |listener: &str, service: &str, rest: &str| {
        problems(&load(&format!(
            "[listen.inner]\nbind = '127.0.0.1:8081'\n{listener}\n\
             [service.back]\nendpoints = ['tcp://127.0.0.1:8081']\n{service}\n\
             [[tunnel]]\nlisten = 'db'\nservice = 'back'\n\
             [[tunnel]]\nlisten = 'main'\nservice = 'db'\n{rest}"
        )))
    };
    let local = "[[route]]\nmatch = '/**'\nrespond = {}\nallow = ['127.0.0.1']";
    let reads = "proxy_protocol = ['127.0.0.1']";

    assert!(back("", "", local).contains("would get past rules for networks"));
    assert!(back(reads, "", "").contains("would get past rules for networks"));
    assert!(!back("", "", &tunnel("inner", "")).contains("E2064"));
    for host in ["127.0.0.1", "0.0.0.0", "[::ffff:127.0.0.1]"] {
        let ring = format!(
            "[service.ring]\nendpoints = ['tcp://{host}:5433']\n\
             [[tunnel]]\nlisten = 'inner'\nservice = 'ring'"
        );
        assert!(
            back("", "", &ring).contains("may take the connection again"),
            "{host}"
        );
    }
    assert_eq!(back(reads, "proxy_protocol = 'v2'", local), "");
}

#[test]
fn an_open_route_beside_a_protected_one_under_the_same_base_path_opens_nothing() {
    let old = format!(
        "{BASE}[service.web]\nendpoints = ['http://127.0.0.1:3000']\nbase_path = '/app'\n\
         [[route]]\nmatch = '/admin/**'\nservice = 'web'\nallow = ['10.0.0.0/8']\n"
    );
    let new = format!("{old}[[route]]\nmatch = '/**'\nservice = 'web'");
    assert_eq!(
        diff_of_change(&gateway(&old), &gateway(&new))
            .opened
            .join(", "),
        ""
    );
}

#[test]
fn another_spelling_of_an_endpoint_is_the_same_server() {
    for (one, other, is_same) in [
        ("127.0.0.1:3000", "localhost:3000", true),
        ("LocalHost.:3000", "[::1]:3000", true),
        ("127.0.0.2:3000", "0.0.0.0:3000", true),
        ("10.0.0.1:3000", "[::ffff:10.0.0.1]:3000", true),
        ("[fd00::1]:3000", "[FD00:0::1]:3000", true),
        ("app.test:3000", "App.Test.:3000", true),
        ("app.test:3000", "app.test:3001", false),
        ("app.test:3000", "web.test:3000", false),
        ("localhost:3000", "10.0.0.1:3000", false),
    ] {
        let old = format!("[service.web]\nendpoints = ['http://{one}']\n")
            + &route("admin", "/admin/**", "web", OFFICE);

        for (scheme, user) in [
            ("http", route("new", "b.test/**", "new", "")),
            (
                "http",
                route("new", "/pub/**", "new", "request.strip_prefix = '/pub'"),
            ),
            (
                "tcp",
                "[[tunnel]]\nid = 'new'\nlisten = 'db'\nservice = 'new'".into(),
            ),
        ] {
            let new = format!("{old}[service.new]\nendpoints = ['{scheme}://{other}']\n{user}");
            let expected = if is_same { "admin (by new)" } else { "" };
            assert_eq!(opened(&old, &new), expected, "{one} {other} {user}");
        }
    }
}

#[test]
fn an_open_route_on_another_listener_opens_what_it_reaches() {
    for base_path in ["", "base_path = '/v1'"] {
        let on = |listeners: &str| format!("listen = [{listeners}]");
        let admin = |id, listener| route(id, "/admin/**", "web", &(on(listener) + "\n" + OFFICE));
        let open = |pattern, listeners| route("new", pattern, "web", &on(listeners));
        let old = format!(
            "{FREE}[service.web]\nendpoints = ['http://127.0.0.1:3000']\n{base_path}\n{}",
            admin("admin", "'main'")
        );

        let beside = open("/**", "'main'");
        for (before, after, expected) in [
            ("", open("/**", "'free'"), "admin (by new)"),
            ("", route("new", "/**", "web", ""), "admin (by new)"),
            (&beside, open("/**", "'main', 'free'"), "admin (by new)"),
            ("", beside.clone(), ""),
            ("", open("/users", "'free'"), ""),
            ("", open("/**", "'free'") + &admin("twin", "'free'"), ""),
        ] {
            let found = opened(&(old.clone() + before), &(old.clone() + &after));
            assert_eq!(found, expected, "{base_path}\n{before}\n{after}");
        }
    }
}

#[test]
fn a_listener_that_begins_to_serve_an_open_route_opens_what_that_reaches() {
    let routes = [
        "[service.web]\nendpoints = ['http://127.0.0.1:3000']\n",
        &route(
            "admin",
            "/admin/**",
            "web",
            &format!("listen = ['main']\n{OFFICE}"),
        ),
        &route("rest", "/**", "web", ""),
    ]
    .concat();
    let old = routes.clone() + &tunnel("db", "");

    assert_eq!(opened(&old, &routes), "admin (by rest)");
    assert_eq!(opened(&old, &(old.clone() + FREE)), "admin (by rest)");
    assert_eq!(opened(&old, &old.replace("'t'", "'u'")), "");
}

#[test]
fn an_open_route_on_another_listener_opens_protected_files() {
    let files = |id, keys: &str| {
        format!("[[route]]\nid = '{id}'\nmatch = '/**'\nfiles.folder = '/www'\n{keys}\n")
    };
    let old = files("all", &format!("listen = ['main']\n{OFFICE}"));
    let new = old.clone() + &files("new", "listen = ['db']");
    assert_eq!(opened(&old, &new), "all (by new)");
}

#[test]
fn a_route_or_tunnel_that_keeps_its_id_opens_what_it_newly_reaches() {
    let start = format!("{FREE}[service.web]\nendpoints = ['http://127.0.0.1:5432']\n")
        + &route("admin", "/admin/**", "web", OFFICE);
    let beside = route("t", "/**", "web", "");
    let strips = route("t", "/pub/**", "web", "request.strip_prefix = '/pub'");

    for (old, new) in [
        (tunnel("db", ""), tunnel("free", "")),
        (beside.clone(), tunnel("free", "")),
        (beside, strips),
    ] {
        let found = opened(&(start.clone() + &old), &(start.clone() + &new));
        assert_eq!(found, "admin (by t)", "{old}{new}");
    }
}

#[test]
fn a_wildcard_that_is_passed_through_opens_the_routes_of_its_endpoints() {
    let old = "[service.web]\nendpoints = ['https://localhost:5432']\n".to_string()
        + &route("admin", "admin.apps.test/**", "web", OFFICE);
    let new = old.clone() + &tunnel("main", "host = '*.apps.test'\npassthrough = true");
    assert_eq!(opened(&old, &new), "admin (by t)");
}

#[test]
fn a_port_of_a_service_by_name_may_be_any_of_its_numbers() {
    let old = "[service.web]\nendpoints = ['k8s://web.shop:80']\n".to_string()
        + &route(
            "admin",
            "/**",
            "web",
            &format!("listen = ['main']\n{OFFICE}"),
        );

    for (port, expected) in [
        ("80", "admin (by new)"),
        ("http", "admin (by new)"),
        ("81", ""),
    ] {
        let new = format!(
            "{old}[service.new]\nendpoints = ['k8s://web.shop:{port}']\nprotocol = 'tcp'\n\
             [[tunnel]]\nid = 'new'\nlisten = 'db'\nservice = 'new'\nallow = []"
        );
        let [old, new] = [&old, &new].map(|text| {
            served(&format!(
                "{BASE}{FREE}{}{text}",
                tunnel("free", "allow = []")
            ))
        });
        let found = diff_of_change(&old, &new).opened;
        assert_eq!(found.join(", "), expected, "{port}");
    }
}

/// Returns a tunnel that relays the connections of the listener `from` to a port of this machine.
fn hop(from: &str, host_and_port: &str, service_keys: &str) -> String {
    format!(
        "[service.{from}_hop]\nendpoints = ['tcp://{host_and_port}']\n{service_keys}\n\
         [[tunnel]]\nlisten = '{from}'\nservice = '{from}_hop'\n"
    )
}

#[test]
fn a_chain_of_tunnels_gets_past_allow_only_with_the_address_of_its_caller() {
    let (reads, sends) = ("proxy_protocol = ['127.0.0.1']", "proxy_protocol = 'v2'");
    let chain = |first: (&str, &str), second: (&str, &str)| {
        problems(&load(&format!(
            "{FREE}{}\n[listen.last]\nbind = '127.0.0.1:8082'\n{}\n{}{}{}",
            first.1,
            second.1,
            hop("db", "localhost.:8081", first.0),
            hop("free", "127.0.0.1:8082", second.0),
            tunnel("last", "allow = ['127.0.0.1']")
        )))
    };

    let (plain, proxied) = (("", ""), (sends, reads));
    for (first, second, refused) in [(plain, proxied, "free"), (proxied, plain, "last")] {
        let found = chain(first, second);
        let said = format!("`{refused}`, where all its callers have the node's own address and");
        assert!(found.contains("E2064") && found.contains(&said), "{found}");
    }
    assert_eq!(chain(proxied, proxied), "");
}

#[test]
fn each_side_of_a_split_is_checked_for_a_way_back() {
    let found = problems(&load(&format!(
        "{FREE}proxy_protocol = ['127.0.0.1']\n\
         [service.a]\nendpoints = ['tcp://127.0.0.1:8081']\nproxy_protocol = 'v2'\n\
         [service.b]\nendpoints = ['tcp://127.0.0.1:8081']\n\
         [[tunnel]]\nlisten = 'db'\nsplit = [{{ service = 'a', weight = 1 }}, \
         {{ service = 'b', weight = 1 }}]"
    )));
    assert!(found.contains("service `b` points back"), "{found}");
}

#[test]
fn a_tunnel_connects_to_no_address_of_the_machine_where_its_callers_would_gain() {
    let (reads, sends) = ("proxy_protocol = ['10.0.0.5']", "proxy_protocol = 'v2'");
    let is_of_machine = |address: SocketAddr| address.ip() == IpAddr::from([10, 0, 0, 5]);

    for (address, (listener, service), keys, is_allowed) in [
        ("10.0.0.5:9000", ("", ""), OFFICE, false),
        ("[::ffff:10.0.0.5]:9000", ("", ""), OFFICE, false),
        ("127.0.0.2:9000", ("", ""), OFFICE, false),
        ("127.0.0.1:8080", ("", ""), "", false),
        ("10.0.0.5:9000", ("", ""), "", true),
        ("10.0.0.5:9000", (reads, sends), OFFICE, true),
        ("10.0.0.5:9001", ("", ""), OFFICE, true),
        ("10.0.0.5:8080", ("", ""), OFFICE, true),
        ("10.0.0.6:9000", ("", ""), OFFICE, true),
        ("[::1]:9000", ("", ""), OFFICE, true),
    ] {
        let gateway = gateway(&format!(
            "{BASE}[listen.inner]\nbind = '0.0.0.0:9000'\n{listener}\n{}{}",
            hop("main", "node.test:9000", service),
            tunnel("inner", keys)
        ));

        let (service, to) = (ServiceName::new("main_hop"), address.parse());
        let checked =
            gateway.check_tunnel_address(&service, to.expect("an address"), &is_of_machine);
        assert_eq!(checked.is_ok(), is_allowed, "{address} {keys}: {checked:?}");
    }
}

#[test]
fn a_route_on_another_listener_opens_nothing_that_was_open_there() {
    let service = "[service.web]\nendpoints = ['http://127.0.0.1:3000']\n";
    let all = route("all", "/**", "web", &format!("listen = ['main']\n{OFFICE}"));
    let open = |id, pattern| route(id, pattern, "web", "listen = ['free']");
    let file = |routes: &str| format!("{FREE}{service}{all}{routes}");

    let docs = open("docs", "/docs/**");
    for (after, expected) in [
        (open("docs", "/docs/v1/**"), ""),
        (open("docs", "GET /docs/**"), ""),
        (open("renamed", "/docs/**"), ""),
        (docs.clone() + &open("images", "/docs/images/**"), ""),
        (docs.clone() + &open("users", "/users"), "all (by users)"),
    ] {
        assert_eq!(opened(&file(&docs), &file(&after)), expected, "{after}");
    }
}
