//! Tests building a configuration from the node's local file and the configuration documents stored
//! in the cluster.

use super::{Files, document, shorts};
use config::{ConfigOrigin, Document, GatewayConfig, check_document_name, matches_document};
use config_reader::{Assembler, LoadResult};
use std::path::Path;

const OWN: &str = "[node]\nstate_dir = \"state\"\n[listen.main]\nbind = \"127.0.0.1:8080\"\n\
                   [config]\nsource = \"cluster\"\n";
const SERVICE: &str = "[service.orders]\nendpoints = [\"https://orders.example\"]\n";
const ROUTE: &str = "[[route]]\nmatch = \"/orders\"\nservice = \"orders\"\n";
const OPERATORS: &str = "[[admin.operators]]\nauth = \"staff\"\n\
                         claims = { groups = { is = \"ops\" } }\nroles = \"admin\"\n\
                         [auth.staff]\ntype = \"jwt\"\nissuer = \"https://staff.example\"\n\
                         audiences = [\"shoal\"]\n";

fn one(name: &str, text: &str) -> Document {
    document(name, &[("a.toml", text)])
}

fn assemble(own: &str, documents: &[Document]) -> LoadResult {
    let files = Files::new(&[
        ("/etc/shoal.toml", own),
        ("/etc/secret", "s3cret"),
        ("/etc/ca.pem", "of the node"),
    ]);
    Assembler::default().assemble(Path::new("/etc/shoal.toml"), &files, documents)
}

fn served(own: &str, documents: &[Document]) -> GatewayConfig {
    let loaded = assemble(own, documents);
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
}

fn load(own: &str) -> LoadResult {
    Files::new(&[("shoal.toml", own)]).load("shoal.toml")
}

#[test]
fn the_file_of_a_node_with_documents_has_no_routes_and_no_warning() {
    let loaded = load(&format!("{OWN}[kubernetes]\n"));
    assert_eq!(shorts(&loaded), [""; 0]);

    let gateway = loaded.gateway.expect("no error");
    assert!(gateway.routes.is_empty() && gateway.config.source == ConfigOrigin::Cluster);
    assert_eq!(
        gateway
            .config
            .trial
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>(),
        ["node 10s"]
    );
    assert_eq!(gateway.revision, served(OWN, &[]).revision);
}

#[test]
fn mistakes_in_the_table_config_are_reported() {
    for (text, expected) in [
        ("source = \"cluster\"", "shoal.toml:2:10 E1102"),
        ("source = \"etcd\"", "shoal.toml:2:10 E1106"),
        ("trial = [\"zone 10s\"]", "shoal.toml:2:10 E1120"),
        (
            "trial = [\"node 1m\", \"region 2h\"]",
            "shoal.toml:2:21 E1105",
        ),
    ] {
        assert_eq!(shorts(&load(&format!("[config]\n{text}"))), [expected]);
    }
}

#[test]
fn shared_sections_are_an_error_in_the_file_of_a_node_with_documents() {
    let own = format!("{OWN}{SERVICE}{ROUTE}[auth.keys]\ntype = \"api_key\"\n[defaults]\n");
    let expected = [
        "shoal.toml:7:2 E2061",
        "shoal.toml:9:3 E2061",
        "shoal.toml:12:7 E2061",
        "shoal.toml:14:2 E2061",
    ];
    assert_eq!(shorts(&load(&own)), expected);
    assert_eq!(
        shorts(&assemble(&own, &[])),
        expected.map(|short| format!("/etc/{short}"))
    );
}

#[test]
fn documents_take_the_place_of_the_shared_sections_of_a_node_with_files() {
    let own = format!(
        "{}{SERVICE}[[route]]\nmatch = \"/old\"\nservice = \"orders\"\n",
        OWN.replace("cluster", "file")
    );
    let gateway = served(&own, &[one("a", ROUTE), one("b", SERVICE)]);
    assert_eq!(
        gateway
            .routes
            .iter()
            .map(|route| route.id.as_str())
            .collect::<Vec<_>>(),
        ["orders"]
    );
    assert_eq!(gateway.services[0].place.document(), Some("b"));
}

#[test]
fn providers_of_operators_have_nothing_to_do_with_documents() {
    let own = format!("{OWN}{OPERATORS}");
    let documents = [one("a", &format!("{SERVICE}{ROUTE}"))];
    let gateway = served(&own, &documents);
    assert!(
        gateway
            .routes
            .iter()
            .all(|route| !route.protection().is_protected())
    );

    assert_eq!(gateway.revision, served(OWN, &documents).revision);
    assert_eq!(
        shorts(&assemble(
            &own,
            &[one("a", &format!("{SERVICE}{ROUTE}auth = \"staff\""))]
        )),
        ["document[a]/a.toml:6:8 E2004"]
    );

    let gateway = served(
        &own,
        &[one(
            "main",
            &format!("{SERVICE}{ROUTE}[auth.staff]\ntype = \"api_key\""),
        )],
    );

    let of_operators = gateway
        .providers
        .iter()
        .find(|provider| provider.name == gateway.admin.operators[0].auth)
        .expect("a provider");
    assert!(of_operators.is_only_for_operators() && of_operators.place.document().is_none());
    assert!(
        gateway
            .routes
            .iter()
            .all(|route| route.providers.len() == 1 && route.providers[0].method.is_api_key())
    );
}

#[test]
fn a_document_has_only_the_sections_that_are_its_own() {
    let loaded = assemble(
        OWN,
        &[one(
            "a",
            &format!("{SERVICE}{ROUTE}[admin]\ntoken = {{ env = \"NONE\" }}\n[listen.x]\nbind = 1"),
        )],
    );
    assert_eq!(
        shorts(&loaded),
        [
            "document[a]/a.toml:6:2 W4024",
            "document[a]/a.toml:8:2 W4024"
        ]
    );
    assert!(
        loaded
            .gateway
            .is_some_and(|gateway| gateway.listeners.len() == 1 && gateway.admin.token.is_none())
    );

    for section in ["defaults", "auth.keys", "tokens", "redis"] {
        assert_eq!(
            shorts(&assemble(OWN, &[one("a", &format!("[{section}]"))])),
            ["document[a]/a.toml:1:2 E2062"]
        );
    }
}

#[test]
fn a_problem_names_document_file_and_line() {
    let shop = document(
        "team/shop",
        &[
            ("shop.toml", "include = [\"./routes.d/*.toml\"]"),
            ("routes.d/a.toml", ROUTE),
        ],
    );
    let loaded = assemble(OWN, &[one("a", &format!("{SERVICE}{ROUTE}")), shop]);
    let problem = &loaded.problems[0];
    assert_eq!(
        (problem.place.document(), problem.place.file_in_document()),
        (Some("team/shop"), Some("routes.d/a.toml"))
    );

    let rendered = problem.render();
    assert!(
        rendered.starts_with("document[team/shop]/routes.d/a.toml:2:9  E2041"),
        "{rendered}"
    );
    assert!(
        rendered.contains("2 | match = \"/orders\"")
            && rendered.contains("also document[a]/a.toml:4:9"),
        "{rendered}"
    );
}

#[test]
fn public_files_with_a_relative_path_are_in_the_document_and_all_others_on_the_node() {
    let own = format!("{OWN}[[config.allow]]\nfiles = [\"ca.pem\", \"secret\"]");
    let with = |tls: &str| {
        [document(
            "a",
            &[
                ("a.toml", &format!("{SERVICE}tls = {{ {tls} }}\n{ROUTE}")),
                ("ca.pem", "carried"),
            ],
        )]
    };

    let gateway = served(
        &own,
        &with("ca = \"sub/../ca.pem\", cert = \"ca.pem\", key = \"secret\""),
    );

    let tls = &gateway.services[0].tls;
    assert_eq!(
        tls.ca.as_ref().and_then(|ca| gateway.carried_file(ca)),
        Some(&b"carried"[..])
    );
    assert_eq!(
        gateway.files,
        ["/etc/ca.pem", "/etc/secret", "/etc/shoal.toml"].map(Path::new)
    );
    assert_eq!(gateway.sources.len(), 1);
    assert_eq!(
        served(&own, &with("ca = \"/etc/ca.pem\"")).services[0]
            .tls
            .ca
            .as_deref(),
        Some(Path::new("/etc/ca.pem"))
    );
    assert_eq!(
        shorts(&assemble(&own, &with("ca = \"secret\""))),
        ["document[a]/a.toml:3:14 E3001"]
    );
    assert_eq!(
        shorts(&assemble(&own, &with("ca = \"../secret\""))),
        ["document[a]/a.toml:3:14 E3007"]
    );
}

#[test]
fn a_document_includes_no_file_of_the_node() {
    for (include, code) in [
        ("/etc/secret", "E3007"),
        ("/etc/*", "E3007"),
        ("../etc/secret", "E3007"),
        ("secret", "E3001"),
    ] {
        let loaded = assemble(OWN, &[one("a", &format!("include = [\"{include}\"]"))]);
        assert_eq!(shorts(&loaded), [format!("document[a]/a.toml:1:12 {code}")]);
    }
}

#[test]
fn nodes_with_the_same_documents_have_the_same_revision() {
    let text = format!(
        "{SERVICE}tls = {{ ca = \"ca.pem\" }}\n{ROUTE}limit = [\"a\"]\n[limit.a]\nrate = \"1/s\""
    );
    let with = |ca| [document("a", &[("a.toml", &text), ("ca.pem", ca)])];
    let for_all = Assembler::default()
        .check_documents(&with("one"))
        .gateway
        .expect("no error");
    assert_eq!(served(OWN, &with("one")).revision, for_all.revision);
    assert_ne!(served(OWN, &with("other")).revision, for_all.revision);
}

#[test]
fn the_check_for_all_nodes_needs_no_listener_and_no_secret() {
    let route = format!(
        "{ROUTE}listen = [\"inner\"]\n\
         request.set = {{ x-a = {{ env = \"A\" }}, x-b = {{ file = \"/run/b\" }} }}"
    );

    let check = |documents: &[Document]| shorts(&Assembler::default().check_documents(documents));
    assert_eq!(check(&[one("a", &route), one("b", SERVICE)]), [""; 0]);
    assert_eq!(
        check(&[one("a", &route)]),
        ["document[a]/a.toml:3:11 E2001"]
    );
    assert_eq!(check(&[]), [""; 0]);
}

#[test]
fn malformed_documents_are_refused() {
    for documents in [
        vec![one("a]", ROUTE)],
        vec![document("a", &[("../a.toml", ROUTE)])],
        vec![one("a", SERVICE), one("a", ROUTE)],
    ] {
        assert_eq!(
            assemble(OWN, &documents)
                .problems
                .iter()
                .map(|problem| problem.code)
                .collect::<Vec<_>>(),
            ["E3009"]
        );
    }
}

#[test]
fn every_route_can_give_its_name_to_a_document() {
    for name in [
        "orders",
        "route/get-orders",
        "route/..",
        &format!("service/{}", "x".repeat(128)),
    ] {
        assert_eq!(check_document_name(name), Ok(()));
    }

    for name in ["", "..", "/a", "a/", "a/../b", "a b", "a*"] {
        assert!(check_document_name(name).is_err(), "{name}");
    }
    assert!(matches_document("ro*s", "route/orders") && !matches_document("orders", "orders2"));
}
