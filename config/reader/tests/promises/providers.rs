//! Tests how routes select their auth providers, and the check for URLs that do not fit the
//! protocol of an external auth service.

use crate::{BASE, Files, gateway};
use config_reader::{diff, opened_by_change};

const STAFF: &str =
    "[auth.staff]\ntype = \"jwt\"\nissuer = \"https://login.example\"\naudiences = \"shop\"\n";

fn service(protocol: &str, path: &str) -> String {
    format!(
        "[auth.policy]\ntype = \"external\"\nprotocol = \"{protocol}\"\n\
         url = \"http://127.0.0.1:8181{path}\"\n"
    )
}

/// Asserts the problem codes of the base configuration with these auth providers, and with the
/// lines `route` added to its route.
#[track_caller]
fn check(providers: &str, route: &str, expected: &[&str]) {
    let text = format!("{providers}{BASE}{route}\n");
    let loaded = Files::new(&[("shoal.toml", &text)]).load("shoal.toml");
    let codes: Vec<_> = loaded
        .problems
        .iter()
        .map(|problem| problem.code)
        .filter(|code| *code != "W4004")
        .collect();
    assert_eq!(codes, expected, "{text}");
}

#[test]
fn a_route_has_one_rule_for_its_providers() {
    let both = STAFF.to_string() + &service("opa", "/v1/data/shop/allow");
    check(
        &both,
        "auth = { all = [\"staff\", \"policy\"] }\nroles = \"clerk\"",
        &[],
    );
    check(&both, "auth = { optional = \"staff\" }", &[]);
    check(&both, "auth = { all = [] }", &["E1119"]);
    check(&both, "auth = { all = \"none\" }", &["E2023"]);
    check(
        &both,
        "auth = { all = \"staff\", optional = \"policy\" }",
        &["E1118"],
    );
    check(&both, "auth = { optional = \"policy\" }", &["E2023"]);
    check(
        &both,
        "auth = { optional = \"staff\" }\nscopes = \"read\"",
        &["E2023"],
    );
    check(STAFF, "claims = { team = { is = [] } }", &["E1119"]);
    check(
        STAFF,
        "claims = { client_id = { is = \"{client}\" } }",
        &["E1211"],
    );
}

#[test]
fn an_address_of_opa_needs_its_protocol() {
    for path in ["/v1/data/shop/allow", "/opa/v1/data"] {
        let written = service("http", path);
        check(&written, "", &[]);
        check(&written.replace("protocol = \"http\"", ""), "", &["E1102"]);
    }
    check(&service("opa", "/shop/allow"), "", &["E1123"]);
    check(&service("envoy_http", "/check?a=1"), "", &["E1123"]);
    check(
        &service("opa", "/v1/data/shop/allow").replace("//", "//ann:secret@"),
        "",
        &["E1123"],
    );
}

#[test]
fn a_change_names_the_routes_that_it_opens() {
    let others =
        "[[route]]\nid = \"rest\"\nmatch = \"/**\"\nservice = \"hello\"\nauth = \"none\"\n";
    let protected = format!("{STAFF}{others}{BASE}");
    let opened = |before: &str, after: &str| {
        diff(&gateway(before), &gateway(after))
            .opened
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };

    for open in [
        format!("{others}{BASE}"),
        format!("{protected}auth = \"none\"\n"),
        format!("{protected}auth = {{ optional = \"staff\" }}\n"),
        protected.replace("type =", "mode = \"shadow\"\ntype ="),
    ] {
        assert_eq!(opened(&protected, &open), ["base"], "{open}");
        assert_eq!(opened(&open, &protected), [""; 0]);
    }

    assert_eq!(
        opened(
            &protected,
            &protected.replace("id = \"base\"\nmatch = \"/base\"", "match = \"/other\"")
        ),
        ["base (by rest)"]
    );
    assert_eq!(
        opened(
            &protected,
            &protected.replace("id = \"base\"", "id = \"renamed\"")
        ),
        [""; 0]
    );
    assert_eq!(
        opened(&format!("{BASE}allow = [\"10.0.0.0/8\"]\n"), BASE),
        ["base"]
    );
}

/// Test routes, each as its id, `match`, service and additional TOML lines. A route requires a
/// token unless those lines turn that off.
type Routes<'a> = &'a [(&'a str, &'a str, &'a str, &'a str)];

const OPEN: &str = "auth = \"none\"";

#[track_caller]
fn opens(before: Routes<'_>, after: Routes<'_>, expected: &[&str]) {
    let with = |routes: Routes<'_>| {
        let services = [("shop", 1), ("alias", 1), ("site", 2)];
        let services = services
            .map(|(name, port)| {
                format!("[service.{name}]\nendpoints = [\"http://127.0.0.1:{port}\"]\n")
            })
            .concat();

        let routes = routes.iter().map(|(id, path, to, more)| {
            format!("[[route]]\nid = {id:?}\nmatch = {path:?}\nservice = {to:?}\n{more}\n")
        });
        let text = format!("{STAFF}{services}{}", routes.collect::<String>());
        let loaded = Files::new(&[("shoal.toml", &text)]).load("shoal.toml");
        loaded
            .gateway
            .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
    };

    assert_eq!(
        opened_by_change(&with(before), &with(after))
            .iter()
            .map(|id| &**id)
            .collect::<Vec<_>>(),
        expected,
        "{after:?}"
    );
}

#[test]
fn a_protected_route_that_matches_less_is_opened_if_an_open_one_gets_the_rest() {
    let (adm, rest) = (
        ("adm", "/adm/**", "shop", ""),
        ("rest", "/**", "site", OPEN),
    );

    for (path, more) in [
        ("/adm", ""),
        ("/adm/{page}", ""),
        ("GET /adm/**", ""),
        ("a.test/adm/**", ""),
        ("/other/**", ""),
        ("/adm/**", "headers = { x-staff = \"1\" }"),
        ("/adm/**", "path_regex = \"/adm/[0-9]+\""),
    ] {
        let narrow = ("adm", path, "shop", more);
        opens(&[adm, rest], &[narrow, rest], &["adm (by rest)"]);
        opens(&[adm], &[narrow], &[]);
        opens(
            &[adm, rest],
            &[narrow, ("others", "/adm/**", "shop", ""), rest],
            &[],
        );
    }

    opens(
        &[("adm", "GET /adm/**", "shop", ""), rest],
        &[adm, rest],
        &[],
    );
    opens(
        &[adm, rest],
        &[("new", "GET /adm/**", "shop", ""), rest],
        &["adm (by rest)"],
    );

    let public = ("public", "/adm/logo", "shop", OPEN);
    opens(
        &[adm, public],
        &[("adm", "GET /adm/**", "shop", ""), public],
        &[],
    );
}

#[test]
fn a_new_open_route_opens_the_protected_ones_whose_endpoints_it_reaches() {
    let adm = ("adm", "/adm/**", "shop", "");
    opens(
        &[adm],
        &[adm, ("a", "a.test/**", "shop", OPEN)],
        &["adm (by a)"],
    );
    opens(
        &[adm],
        &[adm, ("a", "*.test/**", "alias", OPEN)],
        &["adm (by a)"],
    );
    opens(&[adm], &[adm, ("a", "a.test/**", "site", OPEN)], &[]);
    opens(&[adm], &[adm, ("a", "/**", "shop", OPEN)], &[]);
    opens(
        &[adm],
        &[
            adm,
            ("a", "a.test/**", "shop", OPEN),
            ("a-adm", "a.test/adm/**", "shop", ""),
        ],
        &[],
    );

    opens(
        &[adm],
        &[adm, ("a", "/adm/logo", "site", OPEN)],
        &["adm (by a)"],
    );
    opens(
        &[adm, ("a", "a.test/**", "shop", OPEN)],
        &[adm, ("renamed", "a.test/**", "shop", OPEN)],
        &[],
    );
}

#[test]
fn networks_that_add_up_to_the_internet_protect_nothing() {
    let allowing = |networks: &str| {
        format!(
            "{OPEN}\nallow = {:?}",
            networks.split(' ').collect::<Vec<_>>()
        )
    };

    for (networks, expected) in [
        ("0.0.0.0/0", &["a"][..]),
        ("0.0.0.0/1 128.0.0.0/1", &["a"]),
        ("10.0.0.0/8 ::/0", &["a"]),
        ("2000::/4 3000::/4", &["a"]),
        ("10.0.0.0/8 192.168.0.0/16 fc00::/7", &[]),
    ] {
        opens(
            &[("a", "/a", "shop", &allowing("10.0.0.0/8"))],
            &[("a", "/a", "shop", &allowing(networks))],
            expected,
        );
    }
}
