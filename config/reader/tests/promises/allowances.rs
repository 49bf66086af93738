//! Tests that configuration documents can refer only to the files, variables and other resources
//! that the node's local file allows.

use crate::Files;
use config::{Document, OsSource, Severity};
use config_reader::{Assembler, LoadResult};
use std::path::Path;

pub(crate) const OWN: &str = r#"
[node]
name = "a"
state_dir = "/var/lib/shoal"
[listen.main]
bind = "127.0.0.1:8080"
[config]
source = "cluster"
"#;

pub(crate) fn document(name: &str, text: &str) -> Document {
    crate::document(name, &[("a.toml", text)])
}

pub(crate) fn errors(loaded: &LoadResult) -> Vec<&str> {
    loaded
        .problems
        .iter()
        .filter(|problem| problem.severity == Severity::Error)
        .map(|problem| problem.code)
        .collect()
}

fn node(own: &str) -> Files {
    let secret = "0123456789abcdef0123456789abcdef";
    let files = [
        "/run/shop/key",
        "/run/shop/admin",
        "/run/shop/join",
        "/run/shop/tls",
        "/run/shop/ca",
        "/run/shopping",
        "/etc/shoal/key",
    ];
    let mut files = files.map(|path| (path, secret)).to_vec();
    files.extend([
        ("/etc/shoal/shoal.toml", own),
        ("/etc/shoal/more.toml", "[drills]"),
    ]);

    Files::new(&files)
        .env("SHOP_KEY", secret)
        .env("SHOP_ADMIN", &secret[1..])
        .env("SHOP_HS", secret)
        .env("HOME", "/srv/a")
}

fn assembled(own: &str, name: &str, text: &str) -> LoadResult {
    Assembler::default().assemble(
        Path::new("/etc/shoal/shoal.toml"),
        &node(own),
        &[document(name, text)],
    )
}

/// Checks the errors of the document `main` at a node with this entry of `[[config.allow]]`.
#[track_caller]
fn check(allow: &str, text: &str, expected: &[&str]) {
    let loaded = assembled(
        &format!("include = [\"more.toml\"]\n{OWN}[[config.allow]]\n{allow}"),
        "main",
        text,
    );
    assert_eq!(
        errors(&loaded),
        expected,
        "{allow}\n{text}\n{:#?}",
        loaded.problems
    );
}

/// Returns the TOML of a route that exposes the value of `reference`, such as a file or a variable,
/// in a response header.
fn sending(reference: &str) -> String {
    format!("[[route]]\nmatch = \"/\"\nrespond = {{}}\nresponse.set = {{ x = {{ {reference} }} }}")
}

fn service(lines: &str) -> String {
    format!("[service.a]\n{lines}")
}

#[test]
fn a_document_names_only_the_files_that_are_allowed() {
    let file = |allow: &str, path: &str, expected| {
        check(allow, &sending(&format!("file = \"{path}\"")), expected)
    };

    file("", "/run/shop/key", &["E3021"]);
    file("files = \"/run/shop\"", "/run/shop/key", &[]);
    file("files = \"/run/shop/key\"", "/run/shop/key", &[]);
    file("files = \"/run/shop\"", "/run/shop/missing", &["E3001"]);
    file("files = \"/run/shop\"", "/run/shopping", &["E3021"]);
    file("files = \"/run/shop\"", "/run/shop/../shopping", &["E3021"]);
    file(
        "files = \"/run/shop\"",
        "/no/such/folder/../../../run/shop/key",
        &[],
    );
    file("files = \"/run/shop\"", "key", &["E3021"]);
    file("files = \"key\"", "key", &[]);
    file(
        "files = \"/run/shop\"\ndocuments = \"ma*\"",
        "/run/shop/key",
        &[],
    );
    file(
        "files = \"/run/shop\"\ndocuments = \"orders\"",
        "/run/shop/key",
        &["E3021"],
    );
}

#[test]
fn no_problem_of_a_document_quotes_a_variable_or_a_file_of_the_node() {
    let own = format!("{OWN}[[config.allow]]\nenv = \"SHOP_*\"\nfiles = \"/run/shop\"");
    let route = |line: &str| {
        format!(
            "[service.a]\nendpoints = \"http://127.0.0.1:1\"\n[[route]]\nmatch = \"/\"\n\
             service = \"a\"\n{line}\n"
        )
    };

    let with_id = |path: &str| {
        format!("[[route]]\nid = {{ env = \"SHOP_KEY\" }}\nmatch = \"{path}\"\nrespond = {{}}\n")
    };

    for text in [
        route("max_body = { env = \"SHOP_KEY\" }"),
        route("limit = [{ expand = \"x${SHOP_KEY}\" }]"),
        route("auth = { env = \"SHOP_KEY\" }"),
        route("validate = \"/run/shop/key\""),
        route("validate = { env = \"SHOP_KEY\" }"),
        route("openapi = \"/run/shop/key\""),
        route("request.set = { x = { file = { env = \"SHOP_KEY\" } } }"),
        with_id("/a") + &with_id("/b"),
    ] {
        let loaded = assembled(&own, "main", &text);
        assert!(
            !errors(&loaded).is_empty() && !format!("{:?}", loaded.problems).contains("0123456789"),
            "{text}\n{:#?}",
            loaded.problems
        );
    }
}

#[test]
fn a_document_names_only_the_sockets_that_are_allowed() {
    let service = "[service.app]\nendpoints = ['unix:/run/shop/app.sock']\n[[route]]\n\
                   match = '/**'\nservice = 'app'";
    check("", service, &["E3021"]);
    check("files = \"/run/other\"", service, &["E3021"]);
    check("files = \"/run/shop\"", service, &[]);
}

#[test]
fn a_document_names_only_the_variables_that_are_allowed() {
    check("", &sending("env = \"SHOP_KEY\""), &["E3021"]);
    check("", &sending("env = \"UNSET\", default = \"x\""), &["E3021"]);
    check("env = \"SHOP_*\"", &sending("env = \"SHOP_KEY\""), &[]);
    check("env = \"SHOP_*\"", &sending("env = \"HOME\""), &["E3021"]);
}

#[test]
fn a_refusal_says_what_to_write_and_not_whether_the_file_exists() {
    let refusal = |path: &str| {
        let loaded = assembled(OWN, "orders", &sending(&format!("file = \"{path}\"")));
        assert!(!loaded.files.contains(&path.into()), "it is not watched");
        loaded.problems[0].render().replace(path, "PATH")
    };
    let shown = refusal("/run/shop/key");
    assert_eq!(shown, refusal("/run/shop/not"));

    let help = "add [[config.allow]] with documents = [\"orders\"] and files = [\"PATH\"] to \
                /etc/shoal/shoal.toml on every node";
    assert!(shown.contains(help), "{shown}");
}

#[test]
fn no_allowance_covers_the_nodes_own_secrets() {
    let allow = r#"files = "/"
env = "*"
[admin]
token = { file = "/run/shop/admin" }
tokens.ca = { token = { env = "SHOP_ADMIN" }, roles = "viewer" }
tls = { cert = "/run/shop/ca", key = "/run/shop/tls" }
operators = [{ auth = "staff", claims = { a = { is = "b" } }, roles = "admin" }]
[auth.staff]
type = "jwt"
secret = { env = "SHOP_HS" }
[cluster]
name = "shop"
bind = "127.0.0.1:7900"
token = { file = "/run/shop/join" }"#;

    for path in [
        "/var/lib/shoal/records",
        "shoal.toml",
        "/etc/shoal/more.toml",
        "/run/shop/admin",
        "/run/shop/tls",
        "/run/shop/join",
        "/proc/self/environ",
        "/srv/a/.local/state/shoal/admin-127.0.0.1-9901.token",
    ] {
        check(allow, &sending(&format!("file = \"{path}\"")), &["E3022"]);
        check(
            &allow.replace("files = \"/\"", ""),
            &sending(&format!("file = \"{path}\"")),
            &["E3022"],
        );
    }

    for name in ["SHOP_ADMIN", "SHOP_HS", "SHOAL_JOIN_TOKEN"] {
        check(allow, &sending(&format!("env = \"{name}\"")), &["E3022"]);
        check(
            &allow.replace("env = \"*\"", ""),
            &sending(&format!("env = \"{name}\"")),
            &["E3022"],
        );
    }

    check(allow, &sending("file = \"/run/shop/ca\""), &[]);
    check(allow, &sending("env = \"SHOP_KEY\""), &[]);
    check(
        allow,
        &service("endpoints = [\"http://localhost:7900\"]"),
        &["E3023"],
    );
}

#[test]
fn a_secret_has_no_default_in_a_document() {
    let text = "[auth.a]\ntype = \"jwt\"\nsecret = { env = \"SHOP_KEY\", default = \"hunter2\" }";
    check("env = \"SHOP_*\"", text, &["E3004"]);
    assert!(
        !assembled(OWN, "main", text).problems[0]
            .render()
            .contains("hunter2")
    );
}

#[test]
fn the_nodes_identities_have_to_be_allowed() {
    let credentials = |table: &str| {
        service(&format!(
            "endpoints = [\"http://a\"]\ncredentials = {{ {table} }}"
        ))
    };

    let managed = "type = \"azure_managed_identity\", resource = \"r\"";
    let workload =
        "type = \"azure_workload_identity\", tenant = \"t\", client_id = \"c\", scopes = \"s\"";
    for table in [managed, workload] {
        check(
            "identities = \"kubernetes\"",
            &credentials(table),
            &["E3021"],
        );
        check("identities = \"azure\"", &credentials(table), &[]);
    }

    let azure =
        |table: String, expected| check("identities = \"azure\"", &credentials(&table), expected);
    azure(
        format!("{workload}, token_file = \"/run/shop/key\""),
        &["E3021"],
    );

    azure(
        format!(
            "{managed}, endpoint = \"{}\"",
            config::AZURE_METADATA_SERVICE
        ),
        &[],
    );
    azure(
        format!("{managed}, endpoint = \"http://169.254.169.254/other\""),
        &["E3023"],
    );

    for pods in [
        "endpoints = [\"k8s://a.b:80\"]",
        "discovery = { kind = \"kubernetes\", name = \"a.b\", port = 80 }",
    ] {
        check("identities = \"azure\"", &service(pods), &["E3021"]);
        let loaded = assembled(
            &format!("{OWN}[[config.allow]]\nidentities = \"kubernetes\""),
            "a",
            &service(pods),
        );
        assert!(!errors(&loaded).contains(&"E3021"));
    }
}

#[test]
fn own_ports_and_metadata_services_have_to_be_allowed() {
    let endpoint = |allow, host: &str, expected| {
        check(
            allow,
            &service(&format!("endpoints = [\"http://{host}\"]")),
            expected,
        )
    };

    for host in [
        "127.0.0.1:9901",
        "localhost:9901",
        "0.0.0.0:9901",
        "[::ffff:7f00:1]:9901",
        "169.254.169.254",
        "metadata.google.internal",
    ] {
        endpoint("", host, &["E3023"]);
    }

    endpoint("", "127.0.0.1:3000", &[]);
    endpoint("", "10.0.0.1:9901", &[]);
    endpoint("addresses = \"127.0.0.1:9901\"", "localhost:9901", &[]);
    endpoint("addresses = \"169.254.20.0/24\"", "169.254.20.10", &[]);
    endpoint(
        "addresses = \"169.254.20.10:53\"",
        "169.254.20.10",
        &["E3023"],
    );
    endpoint("[admin]\nenabled = false", "127.0.0.1:9901", &[]);
}

#[test]
fn an_entry_with_a_mistake_is_reported() {
    for (allow, code) in [
        ("files = \"/run/*\"", "E1120"),
        ("addresses = \"db.internal\"", "E1108"),
        ("documents = \"a b\"", "E1110"),
    ] {
        check(allow, "version = 1", &[code]);
    }
}

#[test]
fn a_draft_may_name_what_the_file_that_is_served_names() {
    let shared = format!(
        "{}\n{}",
        service("endpoints = [\"http://169.254.20.10\"]"),
        sending("file = \"/run/shop/key\"")
    );
    let own = format!(
        "[listen.main]\nbind = \"127.0.0.1:8080\"\n\
         tls = {{ cert = \"/run/shop/ca\", key = \"/run/shop/tls\" }}\n{shared}"
    );

    let served = node(&own).load("/etc/shoal/shoal.toml").gateway;
    let draft = assembled(&own, "main", &shared).gateway;
    assert!(!config_reader::diff(&served.expect("no error"), &draft.expect("no error")).config);
    assert_eq!(
        errors(&assembled(
            &own,
            "main",
            &sending("file = \"/run/shop/tls\"")
        )),
        ["E3021"]
    );

    assert_eq!(
        errors(&assembled(
            &own,
            "main",
            &service("endpoints = [\"http://169.254.20.11\"]")
        )),
        ["E3023"]
    );
}

#[test]
fn the_check_for_all_nodes_ignores_allowances() {
    let text = format!(
        "{}\n{}",
        service("endpoints = [\"http://169.254.20.10\", \"k8s://a.b\"]"),
        sending("file = \"/etc/shadow\"")
    );
    assert_eq!(
        errors(&Assembler::default().check_documents(&[document("a", &text)])),
        [""; 0]
    );
}

#[test]
fn an_unchanged_document_loses_an_allowance_that_is_taken_away() {
    let mut assembler = Assembler::default();
    let documents = [document("a", &sending("env = \"SHOP_KEY\""))];
    for (allow, is_served) in [("SHOP_*", true), ("OTHER", false), ("SHOP_KEY", true)] {
        let node = node(&format!("{OWN}[[config.allow]]\nenv = \"{allow}\""));
        assert_eq!(
            assembler
                .assemble(Path::new("/etc/shoal/shoal.toml"), &node, &documents)
                .gateway
                .is_some(),
            is_served,
            "{allow}"
        );
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test is about real links")]
fn a_link_counts_as_what_it_leads_to() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = |path: &str| folder.path().join(path);
    let link =
        |path: &str, target: &str| std::os::unix::fs::symlink(target, at(path)).expect("a link");
    std::fs::create_dir_all(at("mount/..2026")).expect("a folder");

    let own = format!(
        "{OWN}[[config.allow]]\nfiles = \"secrets\"\n[admin]\ntoken = {{ file = \"mount/admin\" }}"
    );
    for (path, text) in [
        ("shoal.toml", &*own),
        ("mount/..2026/key", "k"),
        ("mount/..2026/admin", &"a".repeat(32)),
        ("outside", "o"),
    ] {
        std::fs::write(at(path), text).expect("a file");
    }

    // As Kubernetes mounts a secret.
    for (path, target) in [
        ("secrets", "mount"),
        ("mount/..data", "..2026"),
        ("mount/key", "..data/key"),
        ("mount/admin", "..data/admin"),
    ] {
        link(path, target);
    }

    link("mount/out", "../outside");
    link("mount/nowhere", "../missing");
    link("mount/circle", "circle");

    let source = OsSource::default();
    let mut assembler = Assembler::default();
    let mut check = |document: &Document, expected: &[&str]| {
        let loaded = assembler.assemble(&at("shoal.toml"), &source, std::slice::from_ref(document));
        assert_eq!(errors(&loaded), expected, "{:#?}", loaded.problems);
    };

    let naming = |path: &str| document("a", &sending(&format!("file = \"{path}\"")));
    check(&naming("secrets/..data/admin"), &["E3022"]);
    for path in ["secrets/out", "secrets/nowhere", "secrets/circle"] {
        check(&naming(path), &["E3021"]);
    }

    let key = naming("secrets/key");
    check(&key, &[]);
    std::fs::remove_file(at("mount/key")).expect("a link");
    std::fs::write(at("outside"), "k").expect("a file");
    link("mount/key", "../outside");
    check(&key, &["E3021"]);
}

#[test]
fn a_team_needs_an_allowance_to_send_callers_tokens_to_another_host() {
    let provider =
        "[auth.staff]\ntype = 'jwt'\nissuer = 'https://login.test'\naudiences = 'shop'\n";
    let errors_with = |host: &str, allowed: &str| {
        let service = format!(
            "[service.a]\nendpoints = ['https://a.test']\n[service.a.credentials]\n\
             type = 'exchange'\nfrom = 'staff'\ntoken_url = 'https://{host}/token'\n\
             client_id = 'shop'\nclient_secret.env = 'SHOP_KEY'\n"
        );
        let own = format!("{OWN}[[config.allow]]\nenv = 'SHOP_*'\n{allowed}");
        let loaded = Assembler::default().assemble(
            Path::new("/etc/shoal/shoal.toml"),
            &node(&own),
            &[document("main", provider), document("shop", &service)],
        );
        errors(&loaded).concat()
    };

    assert_eq!(errors_with("other.test", ""), "E3021");
    assert_eq!(errors_with("other.test", "identities = 'tokens'"), "");
    assert_eq!(errors_with("login.test", ""), "");
}

#[test]
fn a_document_cannot_set_a_literal_credential() {
    for (edit, expected) in [
        ("authorization = 'Bearer hunter2'", "E3004"),
        ("X-Goog-Api-Key = 'hunter2'", "E3004"),
        (
            "authorization = { env = 'SHOP_KEY', default = 'hunter2' }",
            "E3004",
        ),
        (
            "authorization.expand = 'Bearer ${SHOP_KEY:-hunter2}'",
            "E3004",
        ),
        ("authorization.expr = \"'Bearer ' + 'hunter2'\"", "E3004"),
        (
            "authorization.expr = \"has(query.a) ? query.a : 'hunter2'\"",
            "E3004",
        ),
        (
            "authorization.expr = \"'Bearer ' + {'a': 'hunter2'}[query.a]\"",
            "E3004",
        ),
        (
            "authorization.expr = \"query.?a.orValue('hunter2')\"",
            "E3004",
        ),
        (
            "authorization.expr = \"'Bearer ' + query.?a.orValue('')\"",
            "",
        ),
        (
            "authorization.expr = \"query.a == 'b' ? query.c.split(' ')[1] : ''\"",
            "",
        ),
        ("authorization.expr = \"['hunter2'].map(x, x)[0]\"", "E3004"),
        ("authorization.expr = 'has(query.a) ? query.a : null'", ""),
        ("authorization.expr = \"['Bearer', query.a].join(' ')\"", ""),
        ("authorization = 'Bearer {header.x-token}'", ""),
        ("authorization.expr = \"'Bearer ' + query.token\"", ""),
        ("authorization.env = 'SHOP_KEY'", ""),
        ("x-stage = 'test'", ""),
    ] {
        let text = format!(
            "[service.a]\nendpoints = ['https://a.test']\n\
             [[route]]\nid = 'a'\nmatch = '/a'\nservice = 'a'\nrequest.set.{edit}\n"
        );
        let loaded = Assembler::default().assemble(
            Path::new("/etc/shoal/shoal.toml"),
            &node(&format!("{OWN}[[config.allow]]\nenv = 'SHOP_*'\n")),
            &[document("main", &text)],
        );

        assert_eq!(errors(&loaded).concat(), expected, "{edit}");
        assert!(!format!("{:?}", loaded.problems).contains("hunter2"));
    }
}
