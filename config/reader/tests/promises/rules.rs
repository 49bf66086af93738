//! Conditions, locked defaults, processors, bans and mirrors.

use crate::{BASE, Files, gateway, shorts};

/// The problems of a route `/x/{id}` with these keys, which begin in line 4.
fn problems(keys: &str) -> Vec<String> {
    let text = format!("[[route]]\nmatch = \"/x/{{id}}\"\nservice = \"hello\"\n{keys}\n{BASE}");
    shorts(&Files::new(&[("s.toml", &text)]).load("s.toml"))
}

#[test]
fn a_mistake_in_a_condition_is_reported_at_its_place() {
    for (condition, expected) in [
        ("methd == 'GET'", "4:12 E1209"),
        ("method == GET", "4:22 E1209"),
        ("'üü' == path.di", "4:20 E1209"),
        ("claim.tenant == 'a'", "4:12 E1209"),
        ("method.startswith('G')", "E1209"),
        ("query.page < 10", "E1210"),
        ("query.page == 1", "E1210"),
        ("method", "4:12 E1210"),
        ("method == ", "E1208"),
        ("method.matches('(')", "4:27 E1113"),
    ] {
        let found = problems(&format!("require = \"{condition}\""));
        assert!(
            found.len() == 1 && found[0].ends_with(expected),
            "{condition}: {found:?}"
        );
    }
}

#[test]
fn an_expression_beyond_the_bounds_is_refused() {
    let nested = |open: &str, close: &str, times| {
        format!("{}true{}", open.repeat(times), close.repeat(times))
    };

    for condition in [
        nested("(", ")", 2000),
        nested("[", "]", 2000),
        nested("!(", ")", 40),
        nested("", " == true", 500),
        nested(" ", "", 5000),
    ] {
        let found = problems(&format!("require = \"{condition}\""));
        assert!(
            found.len() == 1 && found[0].ends_with("E1208"),
            "{:.30}: {found:?}",
            condition
        );
    }

    assert_eq!(
        problems(&format!(
            "require = \"{}\"",
            nested("", " || method == 'GET'", 150)
        )),
        [""; 0]
    );
}

#[test]
fn a_mistake_in_a_mirror_is_reported() {
    for (mirror, expected) in [
        ("'next'", None),
        (
            "[{ service = 'next', share = '0.5%', methods = 'POST', compare = true, \
             ignore = 'items[].id' }]",
            None,
        ),
        ("['next', 'nxet']", Some("E2001")),
        ("['next', 'hello']", Some("E2023")),
        ("['next', { service = 'next' }]", Some("E2011")),
        ("{ service = 'next', methods = ['get'] }", Some("E1120")),
        ("{ service = 'next', methods = [] }", Some("E1119")),
        ("{ service = 'next', ignore = 'id' }", Some("E2071")),
    ] {
        let found = problems(&format!(
            "mirror = {mirror}\n[service.next]\nendpoints = ['http://127.0.0.1:1']"
        ));
        let found: Vec<_> = found
            .iter()
            .filter_map(|problem| problem.split(' ').next_back())
            .collect();
        assert_eq!(found, Vec::from_iter(expected), "{mirror}");
    }
}

const LOCKING: &str = r#"include = ["team.toml"]
[node]
state_dir = "state"
[listen.inner]
bind = "127.0.0.1:8081"
[defaults]
limit  = ["slow"]
deny   = ["198.51.100.0/24"]
listen = ["main"]
locked = ["limit", "deny", "listen"]
queue_size_max = "100MiB"
[[route]]
match   = "/free"
service = "hello"
listen  = ["inner"]
limit   = []
"#;

#[test]
fn another_file_can_add_to_locked_defaults_and_cannot_turn_them_off() {
    let load = |keys: &str| {
        let team =
            format!("[[route]]\nid = \"team\"\nmatch = \"/team\"\nservice = \"hello\"\n{keys}\n");
        Files::new(&[
            ("s.toml", &format!("{LOCKING}{BASE}")),
            ("team.toml", &team),
        ])
        .load("s.toml")
    };

    for keys in [
        "limit = []",
        "limit = \"none\"",
        "deny = []",
        "listen = [\"inner\"]",
        "listen = []",
    ] {
        let found = shorts(&load(keys));
        assert!(
            found
                .iter()
                .any(|it| it.starts_with("team.toml:5:") && it.ends_with("E2063")),
            "{keys}: {found:?}"
        );
    }

    let queue = |name: &str| {
        format!("[queue.{name}]\nsize = \"64MiB\"\ndeliver = {{ service = \"hello\" }}\n")
    };
    assert!(
        shorts(&load(&(queue("a") + &queue("b"))))
            .iter()
            .any(|it| it.ends_with("E2063"))
    );

    let added = load("limit = [\"5/s per client_ip\"]\ndeny = [\"203.0.113.0/24\"]")
        .gateway
        .expect("it is valid");
    let route = added.routes.get("team").expect("it is a route");
    assert_eq!((route.limits.len(), route.networks.deny.len()), (2, 2));
}

#[test]
fn a_wrong_processor_or_ban_is_refused() {
    for (keys, code) in [
        ("process = [\"waf\"]", "E2008"),
        (
            "process = [\"p\"]\n[processor.p]\nservice = \"helo\"",
            "E2001",
        ),
        ("[ban.b]\ncount = [500]\nafter = \"5/min\"", "E1"),
        ("[ban.b]\ncount = [\"E4294\"]\nafter = \"5/min\"", "E1116"),
        ("[ban.b]\ncount = [\"401\"]\nafter = \"5/min\"", "E1116"),
        (
            "[ban.b]\ncount = 401\nafter = \"5/min\"\nkey = \"header:x\"",
            "E1",
        ),
        (
            "[ban.b]\ncount = 401\nafter = \"5/min\"\nfor = \"31d\"",
            "E1",
        ),
    ] {
        let found = problems(keys);
        assert!(
            found.len() == 1 && found[0].contains(code),
            "{keys}: {found:?}"
        );
    }
}

#[test]
fn conditions_processors_and_bans_are_part_of_the_revision() {
    let texts = [
        "",
        "require = \"method == 'GET'\"",
        "require = \"method == 'PUT'\"",
        "process = \"p\"\n[processor.p]\nservice = \"hello\"",
        "process = \"p\"\n[processor.p]\nservice = \"hello\"\nfailure = \"pass\"",
        "[ban.b]\ncount = 401\nafter = \"5/min\"",
        "[ban.b]\ncount = 401\nafter = \"6/min\"",
    ];
    let revisions: std::collections::BTreeSet<_> = texts
        .map(|keys| gateway(&format!("{BASE}{keys}")).revision.to_string())
        .into();
    assert_eq!(revisions.len(), texts.len());
}
