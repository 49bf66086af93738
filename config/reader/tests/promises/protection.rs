//! Tests the comparison that decides whether a change opens or weakens a route: whether the new
//! access restrictions are at least as strict as the old ones.

use crate::{Files, declared_open, gateway};
use config::GatewayConfig;
use config_reader::diff_of_change;

const SERVICE: &str =
    "[listen.main]\nbind = '127.0.0.1:8080'\n[service.up]\nendpoints = ['http://127.0.0.1:3000']\n";
const OFFICE: &str = "require = \"client_ip == '10.0.0.9'\"";
const PAGING: &str = "require = '!has(query.page) || int(query.page) < 100'";

fn route(id: &str, pattern: &str, keys: &str) -> String {
    format!("[[route]]\nid = '{id}'\nmatch = '{pattern}'\nservice = 'up'\n{keys}\n")
}

/// Returns the routes that the change from `old` to `new` opens to every caller, and those whose
/// access checks it only weakens.
fn losses(old: &GatewayConfig, new: &GatewayConfig) -> [String; 2] {
    let diff = diff_of_change(old, new);
    [diff.opened.join(", "), diff.weakened.join(", ")]
}

fn from_texts(old: &str, new: &str) -> [String; 2] {
    losses(
        &gateway(&declared_open(&format!("{SERVICE}{old}"))),
        &gateway(&declared_open(&format!("{SERVICE}{new}"))),
    )
}

#[test]
fn one_condition_is_not_the_equal_of_another() {
    let admin = route("admin", "/admin/**", OFFICE);
    for (of_rest, opened) in [
        (PAGING, "admin (by rest)"),
        ("", "admin (by rest)"),
        (OFFICE, ""),
    ] {
        let rest = route("rest", "/**", of_rest);
        assert_eq!(
            from_texts(&format!("{rest}{admin}"), &rest),
            [opened, ""],
            "{of_rest}"
        );
    }

    assert_eq!(
        from_texts(&admin, &route("admin", "/admin/**", PAGING)),
        ["admin", ""]
    );
    assert_eq!(
        from_texts(&admin, &admin.replace("0.9", "0.8")),
        ["", "admin in `require`"]
    );
}

#[test]
fn a_narrower_route_needs_the_condition_of_an_operation() {
    let document = "openapi: 3.0.3\ninfo: { title: a, version: '1' }\n\
                    paths:\n  /api/users: { get: { operationId: users } }\n  /api/news: { get: \
                    {} }\n";
    let api = route(
        "api",
        "/api/**",
        &format!("openapi = 'api.yaml'\noperations.users.{OFFICE}"),
    );

    let load = |more: &str| {
        Files::new(&[
            ("shoal.toml", &format!("{SERVICE}{api}{more}")),
            ("api.yaml", document),
        ])
        .load("shoal.toml")
    };

    for keys in ["", PAGING] {
        let problems = load(&route("own", "/api/users", keys)).problems;
        assert!(
            problems.iter().any(|problem| problem.code == "E2045"),
            "{keys}"
        );
    }
    for harmless in [
        route("own", "/api/users", OFFICE),
        route("own", "/api/news", ""),
    ] {
        let [old, new] = ["", &harmless].map(|more| load(more).gateway.expect("it is valid"));
        assert_eq!(losses(&old, &new)[0], "");
    }
}

#[test]
fn a_change_that_needs_no_flag_and_admits_more_callers_names_the_key() {
    let known = "[auth.keys]\ntype = 'api_key'\n[processor.firewall]\nservice = 'up'\n";
    for (old, new, key) in [
        ("scopes = ['a', 'b']", "scopes = ['a']", "scopes"),
        ("allow = ['10.0.0.0/16']", "allow = ['10.0.0.0/8']", "allow"),
        ("deny = ['10.0.0.0/8']", "deny = ['10.0.0.0/16']", "deny"),
        (OFFICE, "", "require"),
        ("process = 'firewall'", "", "process"),
    ] {
        let [old, new] = [old, new].map(|keys| format!("{known}{}", route("a", "/**", keys)));
        assert_eq!(
            from_texts(&old, &new),
            [String::new(), format!("a in `{key}`")]
        );
        assert_eq!(from_texts(&new, &old), ["", ""], "{key}");
    }

    let guarded = format!("{known}{}", route("a", "/**", "process = 'firewall'"));
    assert_eq!(
        from_texts(
            &guarded,
            &guarded.replace("firewall]", "firewall]\nmode = 'shadow'")
        ),
        ["", "a in `process`"]
    );
}

#[test]
fn an_open_route_does_not_reach_a_protected_service_in_two_steps_without_a_word() {
    let known = format!(
        "[service.other]\nendpoints = ['http://127.0.0.1:4000']\n{}",
        route("adm", "/adm/**", "allow = ['10.0.0.0/8']")
    );
    let open = |pattern: &str, keys: &str| {
        format!("{known}[[route]]\nid = 'open'\nmatch = '{pattern}'\n{keys}\n")
    };

    assert_eq!(
        from_texts(
            &open("/adm/x", "respond.status = 404"),
            &open("/adm/x", "service = 'up'")
        )[0],
        "adm (by open)"
    );

    let elsewhere = open("a.test/**", "service = 'other'");
    assert_eq!(from_texts(&known, &elsewhere), ["", ""]);

    for keys in [
        "service = 'up'",
        "service = 'other'\nmirror = 'up'",
        "service = 'other'\nfallback = 'up'",
        "service = 'other'\noperations_by = 'body:a'\noperations.b.service = 'up'",
    ] {
        assert_eq!(
            from_texts(&known, &open("a.test/**", keys))[0],
            "adm (by open)",
            "{keys}"
        );
        assert_eq!(
            from_texts(&elsewhere, &open("a.test/**", keys)),
            ["", "adm (by open) in `allow`"],
            "{keys}"
        );
    }
}

#[test]
fn exempt_networks_open_a_route_as_an_allow_list_would() {
    let with = |auth: &str| {
        format!(
            "[auth.keys]\ntype = 'api_key'\n{}",
            route("admin", "/admin*", &format!("auth = {auth}"))
        )
    };

    let except = |networks: &str| with(&format!("{{ any = 'keys', except = [{networks}] }}"));
    assert_eq!(
        from_texts(&with("'keys'"), &except("'10.0.0.0/8'")),
        ["admin", ""]
    );
    assert_eq!(
        from_texts(&except("'10.0.0.0/8'"), &except("'10.1.0.0/16'")),
        ["", ""]
    );
    assert_eq!(
        from_texts(&except("'10.1.0.0/16'"), &except("'10.0.0.0/8'")),
        ["", "admin in `auth`"]
    );
    assert_eq!(
        from_texts(&except("'10.0.0.0/8'"), &except("'0.0.0.0/0'")),
        ["admin", ""]
    );
}

#[test]
fn a_route_that_takes_some_paths_or_hosts_of_a_guarded_one_opens_it() {
    for (guarded, other, is_opened) in [
        ("/admin*", "/admins*", true),
        ("/admin*", "/admin/**", true),
        ("/admin*", "/ad*", false),
        ("auth.*/**", "*.example.com/**", true),
    ] {
        let before = route("admin", guarded, OFFICE);
        assert_eq!(
            !from_texts(&before, &format!("{before}{}", route("other", other, "")))[0].is_empty(),
            is_opened,
            "{guarded} {other}"
        );
    }
}

#[test]
fn a_list_of_operations_and_what_chooses_among_them_protect_a_route() {
    let tools = |keys: &str| {
        format!(
            "[auth.keys]\ntype = 'api_key'\n{}",
            route("tools", "/mcp", &format!("scopes = ['use']\n{keys}"))
        )
    };

    let closed = tools("mcp = true\noperations.read = {}");
    for (keys, weakened) in [
        ("mcp = true\noperations.read.scopes = ['read']", ""),
        ("mcp = true", "tools in `operations`"),
        (
            "mcp = true\noperations = { read = {}, '*' = {} }",
            "tools in `operations`",
        ),
        (
            "operations_by = 'body:kind'\noperations.read = {}",
            "tools in `operations`",
        ),
    ] {
        assert_eq!(from_texts(&closed, &tools(keys)), ["", weakened], "{keys}");
    }

    let rest = route("rest", "/**", "");
    assert_eq!(
        from_texts(
            &(route("tools", "/mcp", "mcp = true\noperations.read = {}") + &rest),
            &rest
        ),
        ["", "tools (by rest) in `operations`"]
    );
}

#[test]
fn a_secret_or_an_operators_token_that_reaches_another_service_is_refused() {
    let others = "[node]\nstate_dir = 'state'\n[service.console]\n\
                  endpoints = ['http://127.0.0.1:9901']\n\
                  [service.other]\nendpoints = ['http://127.0.0.1:1']\n\
                  credentials = { type = 'header', name = 'api-key', value.env = 'KEY' }\n\
                  [auth.people]\ntype = 'oidc'\nissuer = 'https://id.test'\nclient_id = 'a'\n\
                  client_secret.env = 'KEY'\nforward = true\n\
                  [[route]]\nmatch = 'console.test/**'\nservice = 'console'\n";

    for (console, keys, code) in [
        ("", "auth = 'none'\nmirror = 'other'", ""),
        (
            "",
            "auth = 'none'\nmirror = 'other'\nrequest.set.api-key = 'a'",
            "E2072",
        ),
        (
            "",
            "auth = 'none'\nmirror = 'other'\nrequest.path.expand = '/${KEY}/a'",
            "E2072",
        ),
        ("", "auth = 'none'\nfallback = 'other'", ""),
        (
            "",
            "auth = 'none'\nfallback = { service = 'other', request.remove = ['authorization'] }",
            "",
        ),
        ("", "", "E2073"),
        (
            "request.remove = ['origin']\ncors.origins = 'https://shop.test'",
            "auth = 'none'",
            "E2073",
        ),
    ] {
        let text = format!("{SERVICE}{others}{console}\n{}", route("a", "/a", keys));
        let loaded = Files::new(&[("shoal.toml", &text)])
            .env("KEY", "0123456789abcdef")
            .load("shoal.toml");
        let codes = loaded
            .problems
            .iter()
            .map(|problem| problem.code.to_string());

        assert_eq!(
            String::from_iter(codes.filter(|code| code.starts_with('E'))),
            code,
            "{keys}"
        );
    }
}

#[test]
fn an_open_route_that_rewrites_to_a_protected_path_opens_it() {
    let old = route("admin", "/admin/**", OFFICE) + &route("logo", "/admin/logo.png", "");
    for (pattern, rewrite, opened) in [
        ("/pub/**", "strip_prefix = '/pub'", "admin (by new)"),
        ("/pub/{rest=**}", "path = '/{rest}'", "admin (by new)"),
        ("/pub/{name}", "path = '/{name}/list'", "admin (by new)"),
        ("/export", "path = '/admin/export'", "admin (by new)"),
        ("/pub/{rest=**}", "path = '/assets/{rest}'", ""),
        ("/pub/assets/**", "strip_prefix = '/pub'", ""),
        ("/logo", "path = '/admin/logo.png'", ""),
    ] {
        let new = old.clone() + &route("new", pattern, &format!("request.{rewrite}"));
        assert_eq!(from_texts(&old, &new), [opened, ""], "{rewrite}");
        assert_eq!(
            from_texts(&new, &format!("{new}max_body = '1KiB'")),
            ["", ""]
        );
    }
}

#[test]
fn a_protected_route_that_stops_ignoring_case_opens_the_other_spellings() {
    let rest = route("rest", "/**", "");
    let admin = route("admin", "/admin/**", OFFICE);
    assert_eq!(
        from_texts(
            &format!("{rest}{admin}path_case = 'ignore'"),
            &format!("{rest}{admin}")
        ),
        ["admin (by rest)", ""]
    );
}
