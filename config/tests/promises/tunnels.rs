//! Tests that a tunnel is protected like a route, and that what cannot work on one is refused.

use crate::{Files, document, gateway};
use shoal_config::{Assembler, LoadResult, diff_of_change, trespasses};

const BASE: &str = "
[listen.main]
bind = '127.0.0.1:8080'
[listen.db]
bind = '127.0.0.1:5433'
[service.db]
endpoints = ['tcp://127.0.0.1:5432']
";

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

fn of_documents(main: &str, team: &str) -> LoadResult {
    let named = |name, text| document(name, &[("a.toml", &format!("version = 1\n{text}"))]);
    Assembler::default().check_documents(&[named("main", main), named("team", team)])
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
    let gateway = gateway(&format!("{BASE}{defaults}{}", tunnel("db", "")));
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
        let loaded = of_documents(&main, &(service.to_string() + &tunnel("db", own)));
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
        of_documents(main, &format!("{service}{team}"))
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
        let found = trespasses(&with(""), &with(&team), &|name| name == "team");
        assert_eq!(!found.is_empty(), is_refused, "{team}: {found:?}");
    }
}

#[test]
fn a_tunnel_to_the_endpoints_of_a_protected_route_opens_it() {
    let office = "allow = ['10.0.0.0/8']";
    let opened = |port: u16, keys: &str| {
        let old = format!(
            "{BASE}[service.web]\nendpoints = ['http://127.0.0.1:{port}']\n\
             [[route]]\nid = 'admin'\nmatch = '/admin/**'\nservice = 'web'\n{office}\n"
        );
        let new = gateway(&format!("{old}{}", tunnel("db", keys)));
        diff_of_change(&gateway(&old), &new).opened.join(", ")
    };

    assert_eq!(opened(5432, ""), "admin (by t)");
    assert_eq!([opened(5432, office), opened(3000, "")], ["", ""]);

    let [closed, open] = [office, ""].map(|keys| gateway(&format!("{BASE}{}", tunnel("db", keys))));
    assert_eq!(diff_of_change(&closed, &open).opened.join(", "), "t");
}

#[test]
fn another_way_to_what_is_protected_opens_it() {
    let office = "allow = ['10.0.0.0/8']";
    let srv = |scheme| {
        format!("discovery = {{ kind = 'srv', name = '_a._tcp.a.test', scheme = '{scheme}' }}")
    };
    let old = format!(
        "{BASE}[listen.free]\nbind = '127.0.0.1:8081'\n\
         [service.web]\nendpoints = ['http://127.0.0.1:3000']\n[service.found]\n{}\n\
         [[route]]\nid = 'admin'\nmatch = '/admin/**'\nservice = 'web'\n{office}\n\
         [[route]]\nid = 'found'\nmatch = '/found/**'\nservice = 'found'\n{office}\n{}",
        srv("http"),
        tunnel("db", office)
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
