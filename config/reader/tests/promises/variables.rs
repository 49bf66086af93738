//! Tests that any scalar value can come from an environment variable, and that ordinary strings and
//! tables are not mistaken for references.

use crate::{
    Files,
    allowances::{OWN, document, errors},
    shorts,
};
use config_reader::{Assembler, LoadResult};
use serde_json::Value;
use std::path::Path;

const TEMPLATE: &str = r#"
[node]
trusted_proxies = { env = "PROXIES" }
workers = { env = "WORKERS", default = 2 }
[listen.main]
bind = { expand = "127.0.0.1:${PORT}" }
[listen.other]
bind = { env = "OTHER" }
[service.shop]
endpoints = [{ env = "SHOP" }, { expand = "http://${SHOP_HOST}:${SHOP_PORT:-3000}" }]
[auth.people]
type = "jwt"
issuer = { expand = "${ISSUER}/realms/shop" }
audiences = { env = "AUDIENCES" }
[limit.all]
rate = { expand = "${RATE}/s" }
burst = { env = "BURST" }
[[route]]
id = "a"
match = { expand = "GET ${HOST}/orders/{id}" }
service = "shop"
limit = ["all", { expand = "${RATE}/min per client_ip" }]
max_body = { env = "SIZE" }
compress = { env = "COMPRESS" }
cors = { origins = [{ env = "ORIGIN" }] }
[[route]]
id = "b"
match = { env = "MATCH" }
service = "shop"
limit = { env = "LIMIT" }
"#;

const WRITTEN: &str = r#"
[node]
trusted_proxies = ["10.0.0.0/8", "192.168.0.0/16"]
workers = 2
[listen.main]
bind = "127.0.0.1:8080"
[listen.other]
bind = "127.0.0.1:8081"
[service.shop]
endpoints = ["http://shop-1:3000", "http://shop-2:3000"]
[auth.people]
type = "jwt"
issuer = "https://login.example.com/realms/shop"
audiences = ["a", "b"]
[limit.all]
rate = "10/s"
burst = 20
[[route]]
id = "a"
match = "GET shop.example.com/orders/{id}"
service = "shop"
limit = ["all", "10/min per client_ip"]
max_body = "5MiB"
compress = true
cors = { origins = ["https://app.example.com"] }
[[route]]
id = "b"
match = "GET,POST /b"
service = "shop"
limit = "1/s per client_ip,route"
"#;

const VARIABLES: [(&str, &str); 17] = [
    ("PROXIES", "10.0.0.0/8 192.168.0.0/16"),
    ("WORKERS", ""),
    ("PORT", "8080\r"),
    ("OTHER", "127.0.0.1:8081"),
    ("SHOP", "http://shop-1:3000"),
    ("SHOP_HOST", "shop-2"),
    ("SHOP_PORT", ""),
    ("ISSUER", "https://login.example.com"),
    ("AUDIENCES", "a, b"),
    ("RATE", "10"),
    ("BURST", " 20 "),
    ("HOST", "shop.example.com"),
    ("SIZE", "5242880"),
    ("COMPRESS", "True"),
    ("ORIGIN", "https://app.example.com"),
    ("MATCH", "GET,POST /b"),
    ("LIMIT", "1/s per client_ip,route"),
];

fn load(text: &str, variables: &[(&str, &str)]) -> LoadResult {
    variables
        .iter()
        .fold(
            Files::new(&[("shoal.toml", text)]),
            |files, (name, value)| files.env(name, value),
        )
        .load("shoal.toml")
}

fn described(loaded: LoadResult) -> Value {
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
        .describe()
}

#[test]
fn a_template_with_its_variables_is_the_configuration_that_has_their_values() {
    assert_eq!(
        described(load(TEMPLATE, &VARIABLES)),
        described(load(WRITTEN, &[]))
    );
}

#[test]
fn a_template_passes_a_check_that_has_no_variables() {
    let loaded = Files {
        without_secrets: true,
        ..Files::new(&[("shoal.toml", TEMPLATE)])
    }
    .load("shoal.toml");
    assert!(errors(&loaded).is_empty(), "{:#?}", loaded.problems);
}

#[test]
fn texts_and_tables_of_names_keep_their_meaning() {
    let text = "[[route]]\nmatch = \"/\"\nheaders = { env = \"A\" }\n\
                respond = { body = \"${A}\" }\nresponse.set = { expand = \"x\" }";
    assert_eq!(
        described(load(text, &[("A", "b")])),
        described(load(text, &[]))
    );
}

#[test]
fn a_mistake_names_its_variable() {
    let text = "[[route]]\nmatch = { expand = \"${HOST}/${BASE}\" }\nrespond = {}\n\
                max_body = { env = \"SIZE\" }";
    let loaded = load(text, &[("HOST", "a.example.com"), ("SIZE", "5 parsecs")]);
    assert_eq!(shorts(&loaded)[0], "shoal.toml:2:29 E3002");
    assert!(
        loaded.problems[1].message.ends_with("(from `SIZE`)"),
        "{:#?}",
        loaded.problems
    );
}

#[test]
fn an_empty_variable_opens_no_route_unless_a_default_says_so() {
    let route = |lines: &str| {
        errors(&load(
            &format!("[[route]]\nrespond = {{}}\n{lines}"),
            &[("A", "")],
        ))
        .join(" ")
    };

    assert_eq!(route("match = { expand = \"${A}/**\" }"), "E3002");
    assert_eq!(route("match = \"/\"\nallow = { env = \"A\" }"), "E3002");
    assert_eq!(
        route("match = { expand = \"${A:-}/**\" }\nallow = { env = \"A\", default = \"\" }"),
        ""
    );
}

#[test]
fn a_key_whose_variable_may_be_empty_counts_as_not_written() {
    let text = |lines: &str| {
        format!(
            "[defaults]\nallow = [\"10.0.0.0/8\"]\n[[route]]\nmatch = \"/\"\nrespond = {{}}\n\
             {lines}"
        )
    };

    let empty = "allow = { env = \"A\", default = \"\" }\nid = { expand = \"${A:-}\" }\n\
                 deny = [{ expand = \"${A:-}\" }]";
    assert_eq!(
        described(load(&text(empty), &[])),
        described(load(&text(""), &[]))
    );
    assert_eq!(
        errors(&load("[listen.main]\nbind = { expand = \"${A:-}\" }", &[])),
        ["E3002"]
    );
}

#[test]
fn a_key_in_the_place_of_its_path_is_not_shown() {
    let text = "[listen.main]\nbind = \"127.0.0.1:1\"\n\
                tls = { cert = { env = \"A\" }, key = { env = \"A\" } }";
    let loaded = load(text, &[("A", "-----BEGIN PRIVATE KEY-----\nMIGHAgEA")]);
    assert!(
        loaded.gateway.is_none() && !format!("{loaded:?}").contains("MIGHAgEA"),
        "{loaded:?}"
    );
}

#[test]
fn the_value_of_a_variable_is_never_read_as_toml_or_expanded_again() {
    let value = "${OTHER}\"\n[admin]\n{ env = \"OTHER\" }";
    let loaded = load(
        "[[route]]\nmatch = \"/\"\nrespond.body = { expand = \"<${A}>\" }",
        &[("A", value), ("OTHER", "secret")],
    );
    let shown = described(loaded)["routes"].to_string();
    assert!(
        shown.contains("<${OTHER}") && !shown.contains("secret"),
        "{shown}"
    );
}

#[test]
fn a_document_gets_only_the_variables_and_secrets_that_the_node_allows() {
    let vault = "https://shop.vault.azure.net/secrets";
    let own = format!(
        "{OWN}[[config.allow]]\nenv = \"SHOP*\"\nkey_vault = \"{vault}/shop-*\"\nfiles = \".\"\n\
         [admin]\ntoken = {{ key_vault = \"{vault}/shop-admin\" }}"
    );

    let paths = ["shop-db", "shop-admin", "other"].map(|name| format!("{vault}/{name}"));
    let mut files = paths
        .iter()
        .map(|path| (path.as_str(), "0123456789abcdef0123456789abcdef"))
        .collect::<Vec<_>>();
    files.push(("shoal.toml", &own));

    let node = Files::new(&files)
        .env("SHOP", "http://shop:80")
        .env("SHOP_METADATA", "http://169.254.169.254")
        .env("OTHER", "http://a");

    let secret = |reference: String| {
        format!(
            "endpoints = [\"http://a\"]\n\
             credentials = {{ type = \"header\", name = \"x\", value = {reference} }}"
        )
    };

    for (lines, expected) in [
        ("endpoints = [{ env = \"SHOP\" }]".to_string(), None),
        (
            "endpoints = [{ env = \"OTHER\" }]".to_string(),
            Some("E3021"),
        ),
        (
            "endpoints = [{ expand = \"${OTHER:-http://a}\" }]".to_string(),
            Some("E3021"),
        ),
        (
            "endpoints = { env = \"SHOP_METADATA\" }".to_string(),
            Some("E3023"),
        ),
        (
            secret("{ expand = \"Bearer ${SHOP:-x}\" }".into()),
            Some("E3004"),
        ),
        (
            secret(format!("{{ key_vault = \"{vault}/Shop-DB\" }}")),
            None,
        ),
        (
            secret(format!("{{ key_vault = \"{vault}/other\" }}")),
            Some("E3021"),
        ),
        (
            secret(format!("{{ key_vault = \"{vault}/SHOP-admin/4387e9f3\" }}")),
            Some("E3022"),
        ),
        (
            secret(format!("{{ file = \"{vault}/other\" }}")),
            Some("E3001"),
        ),
    ] {
        let loaded = Assembler::default().assemble(
            Path::new("shoal.toml"),
            &node,
            &[document("main", &format!("[service.a]\n{lines}"))],
        );
        assert_eq!(
            errors(&loaded).first().copied(),
            expected,
            "{lines}\n{:#?}",
            loaded.problems
        );
    }
}
