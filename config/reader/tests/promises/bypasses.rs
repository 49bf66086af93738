//! A route is open only where the file says so: not as a way around another route, not at a listener
//! that it does not name, and not because a file has vanished.

use super::{Files, document, gateway};
use config_reader::{Assembler, LoadResult, silently_opened_routes};

const SERVICES: &str = r#"
[service.app]
endpoints = ["http://127.0.0.1:3000"]
[service.alias]
endpoints = ["http://localhost:3000"]
[service.other]
endpoints = ["http://127.0.0.1:3001"]
"#;
const MAIN: &str = "[listen.main]\nbind = \"127.0.0.1:8080\"\n";
const STAFF: &str = "[auth.staff]\ntype = \"jwt\"\nissuer = \"https://staff.test\"\naudiences = [\"shop\"]\n\
                     jwks = \"https://staff.test/keys\"\n";
const OFFICE: &str = "allow = [\"10.0.0.0/8\"]";
const NONE: &str = "auth = \"none\"";
const STRIP: &str = "request.strip_prefix = \"/shop\"";

fn route(matched: &str, service: &str, keys: &[&str]) -> String {
    format!(
        "[[route]]\nmatch = \"{matched}\"\nservice = \"{service}\"\n{}\n",
        keys.join("\n")
    )
}

fn load(text: &str) -> LoadResult {
    let mut files = Files::new(&[("shoal.toml", text), ("t.json.j2", "{{ lookup.card }}")]);
    files.without_secrets = true;
    files.load("shoal.toml")
}

/// Returns the errors of a file, each as its code and its help.
fn errors(loaded: &LoadResult) -> Vec<String> {
    let errors = loaded.problems.iter().filter(|problem| problem.is_error());
    errors
        .map(|it| format!("{} {}", it.code, it.help.as_deref().unwrap_or_default()))
        .collect()
}

/// Checks that the file is refused until its last table gets `line`, which the error shows.
#[track_caller]
fn needs(text: &str, code: &str, line: &str) {
    let found = errors(&load(text));
    assert!(
        found.len() == 1 && found[0].starts_with(code) && found[0].contains(&format!("`{line}`")),
        "{found:?} in\n{text}"
    );
    passes(&format!("{text}{line}\n"));
}

#[track_caller]
fn passes(text: &str) {
    assert_eq!(errors(&load(text)), [""; 0], "{text}");
}

fn beside_admin(more: &str) -> String {
    format!(
        "{MAIN}{SERVICES}{}{more}",
        route("/admin/**", "app", &[OFFICE, "listen = [\"main\"]"])
    )
}

#[test]
fn a_way_around_a_protected_route_has_to_say_that_it_is_open() {
    let second = "[listen.second]\nbind = \"127.0.0.1:8081\"\n";
    let ways = [
        route("/img/{rest=**}", "other", &["fallback = { service = \"app\", request.path = \"/{rest}\" }"]),
        route("/shop/**", "other", &[STRIP, "mirror = { service = \"app\", methods = [\"POST\"] }"]),
        "[api.shop.versions.v1]\nservice = \"app\"\nrequest.path = \"/{rest}\"\n\
         [[route]]\nmatch = \"/api/{version}/{rest=**}\"\napi = \"shop\"\n".into(),
        STAFF.to_string() + &route("shop.test/**", "app", &[]),
        route("shop.test/**", "app", &[]),
        route("shop.test/**", "alias", &[]),
        route("/shop/**", "app", &[STRIP]),
        route("/shop/{rest=**}", "app", &["request.path = \"/{rest}\""]),
        route("/users/{id}", "app", &["request.path = \"/admin/{id}\""]),
        second.to_string() + &route("/**", "app", &[]),
        format!(
            "{second}[service.raw]\nendpoints = [\"tcp://127.0.0.1:3000\"]\n\
             [[tunnel]]\nlisten = \"second\"\nservice = \"raw\"\n"
        ),
        "[lookup.card]\nservice = \"app\"\npath = \"/admin/{id}\"\n[[route]]\nmatch = \"/cards/{id}\"\n\
         lookup = \"card\"\nrespond.template = \"t.json.j2\"\n"
            .into(),
    ];

    for way in ways {
        needs(&beside_admin(&way), "E2044", "allow = []");
        passes(&beside_admin(&format!("{way}{OFFICE}\n")));
    }
}

#[test]
fn routes_that_lead_around_nothing_need_no_line() {
    let closed = "[[route]]\nmatch = \"/shop/admin/**\"\nrespond.status = 404\n";
    let harmless = [
        route("/**", "app", &[]),
        route("/admin/logo.png", "app", &[]),
        route("shop.test/admin/**", "app", &[]),
        route("shop.test/**", "other", &[]),
        route(
            "shop.test/**",
            "other",
            &["fallback = { service = \"app\", request.path = \"/sorry\" }"],
        ),
        route("shop.test/news/**", "app", &[]),
        route("/news/**", "app", &["deny = ['10.9.0.0/16']"])
            + &route("shop.test/news/**", "app", &[]),
        route("/shop/news/**", "app", &[STRIP]),
        route("/shop/**", "app", &[STRIP]) + &route("/shop/admin/**", "app", &[STRIP, OFFICE]),
        route("/shop/{rest=**}", "app", &["request.path = \"/{rest}\""]) + closed,
        route("shop.test/**", "app", &[]) + &route("shop.test/admin/**", "app", &[OFFICE]),
        route("/admin/logo.png", "app", &[])
            + &route("/logo", "app", &["request.path = \"/admin/logo.png\""]),
    ];

    for routes in harmless {
        passes(&beside_admin(&routes));
    }
}

#[test]
fn a_way_around_is_found_beside_many_tenants_that_have_none() {
    let tenant = |n: usize| {
        let strip = format!("request.strip_prefix = \"/t{n}\"");
        route(&format!("/t{n}/**"), "app", &[&strip])
            + &route(&format!("/t{n}/admin/**"), "app", &[&strip, OFFICE])
    };
    let tenants: String = (0..300).map(tenant).collect();

    passes(&format!("{MAIN}{SERVICES}{tenants}"));
    needs(
        &format!(
            "{MAIN}{SERVICES}{tenants}{}",
            route("/shop/**", "app", &[STRIP])
        ),
        "E2044",
        "allow = []",
    );
}

#[test]
fn a_route_for_the_same_path_takes_no_calls_from_a_stricter_tool() {
    let tools = route(
        "/mcp/**",
        "app",
        &[
            "mcp = true",
            "operations = { '*' = {}, delete.scopes = ['write'] }",
        ],
    );
    let with = |other: &str| {
        errors(&load(&format!(
            "{MAIN}{SERVICES}{STAFF}{tools}{}",
            route(other, "app", &[])
        )))
    };

    assert!(with("POST /mcp")[0].starts_with("E2045"));
    assert_eq!(with("GET /mcp"), [""; 0]);
}

#[test]
fn the_version_in_a_path_stands_for_no_other_segment() {
    let api = "[api.shop.versions.v1]\nservice = \"app\"\n[[route]]\nmatch = \"/{version}/stock\"\napi = \"shop\"\n";
    let with = |other: &str| {
        format!(
            "{MAIN}{SERVICES}{api}{OFFICE}\n{}",
            route(other, "app", &[])
        )
    };

    passes(&with("/docs/**"));
    needs(&with("/v1/**"), "E2044", "allow = []");
}

#[test]
fn a_route_is_unreachable_only_if_all_its_matches_are() {
    let keys = "path_regex = '/admin.*'\nrespond.status = 403\n";
    let with = |matches: &str| {
        errors(&load(&format!(
            "{MAIN}[[route]]\nmatch = {matches}\n{keys}"
        )))
    };

    assert_eq!(with("['/**', '/static/**']"), [""; 0]);
    assert!(with("['/img/**', '/static/**']")[0].starts_with("E2043"));
}

#[test]
fn the_open_side_writes_the_key_that_protects_the_other() {
    let with = |head: &str, admin: &[&str], shop: &[&str]| {
        let routes = route("/admin/**", "app", admin) + &route("shop.test/**", "app", shop);
        format!("{MAIN}{SERVICES}{head}{routes}")
    };
    let open_by_default = format!("{STAFF}[defaults]\nauth = \"none\"\n");
    let lookup = "[lookup.may]\nservice = \"other\"\npath = \"/may\"\npass_statuses = [403]\n";

    needs(
        &with(&open_by_default, &["auth = \"staff\""], &[]),
        "E2044",
        "auth = \"none\"",
    );
    needs(
        &with(&open_by_default, &[OFFICE], &["auth = \"none\""]),
        "E2044",
        "allow = []",
    );
    needs(
        &with("", &["require = \"has(query.x)\""], &[]),
        "E2044",
        "require = []",
    );
    needs(
        &with(lookup, &["lookup = \"may\""], &[]),
        "E2044",
        "require = []",
    );
}

#[test]
fn a_caller_with_a_credential_gets_around_no_further_rule() {
    let rules = [
        ("scopes = [\"admin\"]", "scopes = []"),
        ("roles = [\"admin\"]", "roles = []"),
        ("claims.team = \"admins\"", "claims = {}"),
        ("require = \"claim.team == 'admins'\"", "require = []"),
    ];

    for (rule, line) in rules {
        let admin = format!(
            "{MAIN}{SERVICES}{STAFF}{}",
            route("/admin/**", "app", &[rule])
        );
        for way in [
            route("shop.test/**", "app", &[]),
            route("/shop/**", "app", &[STRIP]),
        ] {
            needs(&format!("{admin}{way}"), "E2044", line);
            passes(&format!("{admin}{way}{rule}\n"));
        }
        passes(&format!("{admin}{}", route("/**", "app", &[])));
    }
}

#[test]
fn a_default_that_admits_other_callers_is_a_way_around() {
    let providers = format!(
        "{STAFF}clients = \"separate\"\n{}clients = \"separate\"\n",
        STAFF.replace("staff", "customers")
    );
    let with = |defaults: &str, admin: &str| {
        let routes = route("/admin/**", "app", &[admin]) + &route("/shop/**", "app", &[STRIP]);
        format!("{MAIN}{SERVICES}{providers}[defaults]\nauth = \"customers\"\n{defaults}\n{routes}")
    };

    needs(
        &with("", "auth = \"staff\""),
        "E2044",
        "auth = \"customers\"",
    );
    passes(&with("", "auth = \"customers\""));

    // `allow = []` would drop the default, and so open more.
    needs(&with(OFFICE, "allow = [\"10.1.0.0/16\"]"), "E2044", OFFICE);
    needs(
        &with("scopes = ['read']", "scopes = ['write']"),
        "E2044",
        "scopes = ['read']",
    );
    needs(
        &with("claims.hd = 'a.test'", "claims.team = 'it'"),
        "E2044",
        "claims = {\"hd\" = 'a.test'}",
    );
}

#[test]
fn a_fixed_refusal_protects_what_it_takes_from_a_wider_route() {
    let with = |keys: &str, way: &str| {
        let all = route("/**", "app", &[]);
        format!("{MAIN}{SERVICES}{all}[[route]]\nmatch = \"/admin/**\"\n{keys}\n{way}")
    };
    let (forbidden, shop) = ("respond.status = 403", route("/shop/**", "app", &[STRIP]));

    needs(&with(forbidden, &shop), "E2044", "allow = []");
    needs(
        &with(forbidden, &route("shop.test/**", "app", &[])),
        "E2044",
        "allow = []",
    );

    let closed = format!("[[route]]\nmatch = \"/shop/admin/**\"\n{forbidden}\n");
    passes(&with(forbidden, ""));
    passes(&with(forbidden, &format!("{shop}{closed}")));
    passes(&with(forbidden, &route("/shop/**", "other", &[STRIP])));
    passes(&with("respond.status = 404", &shop));

    // Another route takes some of the refused requests.
    let posts = route("POST /**", "other", &[]);
    needs(&with(forbidden, &(posts + &shop)), "E2044", "allow = []");

    // The refusal closes a way to a protected route, which is no way around the refusal.
    let admin = route("/admin/**", "app", &["scopes = ['admin']"]);
    passes(&format!("{MAIN}{SERVICES}{STAFF}{admin}{shop}{closed}"));
    passes(&with(&format!("{forbidden}\nheaders.x-bot = \"1\""), &shop));
}

#[test]
fn a_refusal_within_a_rewritten_route_holds_for_the_callers_of_that_route() {
    let refusal = "[[route]]\nmatch = \"/app/admin/**\"\nrespond.status = 403\n";
    let shop = route("/shop/**", "app", &[STRIP]);

    for app in [
        route("/app/**", "app", &["request.strip_prefix = '/app'"]),
        route("/app/{rest=**}", "app", &["request.path = '/{rest}'"]),
    ] {
        let with = |way: &str| format!("{MAIN}{SERVICES}{app}{refusal}{way}");

        passes(&with(""));
        needs(&with(&shop), "E2044", "allow = []");
        passes(&with(&route("/admin/logo.png", "app", &[])));
        passes(&with(&(refusal.replace("/app/", "/shop/") + &shop)));
        passes(&with(&route("/shop/news/**", "app", &[STRIP])));
        passes(&with(&route("/admin/**", "app", &[OFFICE])));
    }

    let versioned = route("/app/{rest=**}", "app", &["request.path = '/v2/{rest}'"]);
    let with = |way: &str| {
        format!(
            "{MAIN}{SERVICES}{versioned}{refusal}{}",
            route(way, "app", &[STRIP])
        )
    };
    passes(&with("/shop/admin/**"));
    needs(&with("/shop/v2/**"), "E2044", "allow = []");

    let tenants = route("/{t}/{rest=**}", "app", &["request.path = '/t/{t}/{rest}'"]);
    passes(&format!("{MAIN}{SERVICES}{tenants}{refusal}"));
}

#[test]
fn a_closed_list_of_tools_is_a_refusal_of_the_others() {
    let with = |operations: &str, way: &str| {
        let tools = route("/mcp", "app", &["mcp = true", operations]);
        format!("{MAIN}{SERVICES}{tools}{way}")
    };
    let (closed, shop) = (
        "operations = { read = {} }",
        route("/shop/**", "app", &[STRIP]),
    );
    let refusal = "[[route]]\nmatch = \"/shop/mcp\"\nrespond.status = 403\n";

    needs(&with(closed, &shop), "E2044", "allow = []");
    passes(&with(closed, &format!("{shop}{refusal}")));
    passes(&with(closed, &route("/**", "app", &[])));
    passes(&with(closed, &route("GET /shop/**", "app", &[STRIP])));
    passes(&with("operations = { '*' = {} }", &shop));
}

#[test]
fn a_service_that_names_a_protected_site_is_a_way_around() {
    let with = |protected: &str, host: &str, matched: &str| {
        let named =
            format!("[service.named]\nendpoints = ['http://127.0.0.1:3000']\nhost = '{host}'\n");
        let routes = route(protected, "app", &[OFFICE]) + &route(matched, "named", &[]);
        format!("{MAIN}{SERVICES}{named}{routes}")
    };

    for site in ["admin.test/**", "*.test/admin/**"] {
        needs(
            &with(site, "Admin.test:80", "shop.example/**"),
            "E2044",
            "allow = []",
        );
        passes(&with(site, "shop.internal", "shop.example/**"));
    }
    passes(&with(
        "admin.test/admin/**",
        "admin.test",
        "shop.test/news/**",
    ));
    passes(&with("/admin/**", "admin.test", "shop.test/admin/**"));
    needs(
        &with("admin.test/**", "admin.test", "/**"),
        "E2044",
        "allow = []",
    );
    passes(&(with("*.test/**", "pub.test", "www.example/**") + &route("pub.test/**", "app", &[])));
}

#[test]
fn a_listener_that_requires_certificates_protects_its_routes() {
    let inner = "[listen.inner]\nbind = \"127.0.0.1:8443\"\n\
                 tls = { cert = \"c.pem\", key = \"k.pem\", client_ca = \"a.pem\" }\n";
    let with = |provider: &str, matched: &str| {
        let admin = route("/admin/**", "app", &[NONE, "listen = [\"inner\"]"]);
        let public = route(matched, "app", &["listen = [\"main\"]"]);
        format!("{MAIN}{inner}{SERVICES}{provider}{admin}{public}")
    };

    needs(&with("", "/**").replace(NONE, ""), "E2044", NONE);
    passes(&with("", "/news/**"));
    passes(&with(STAFF, "/**"));

    let auth = "auth = { any = ['staff'], except = ['10.0.0.0/8'] }";
    let exempting = with(&format!("{STAFF}[defaults]\n{auth}\n"), "/**");
    needs(&exempting.replace(NONE, ""), "E2044", auth);
}

#[test]
fn another_method_is_a_way_around() {
    let routes = route("DELETE /orders/**", "app", &[OFFICE])
        + &route("POST /orders/**", "app", &["request.method = \"DELETE\""]);
    needs(&format!("{MAIN}{SERVICES}{routes}"), "E2044", "allow = []");

    let fallback = "fallback = { service = 'app', request.method = 'DELETE' }";
    let routes = route("DELETE /orders/**", "app", &[OFFICE])
        + &route("POST /orders/**", "other", &[fallback]);
    needs(&format!("{MAIN}{SERVICES}{routes}"), "E2044", "allow = []");

    passes(&beside_admin(&route(
        "GET /admin/ping",
        "app",
        &["request.method = 'POST'"],
    )));
}

#[test]
fn two_routes_with_the_same_tools_lead_around_nothing() {
    let with = |second: &str| {
        let tools = |prefix: &str, operations: &str| {
            let keys = format!("request.strip_prefix = \"{prefix}\"\nmcp = true\n{operations}");
            route(&format!("{prefix}/mcp"), "app", &[&keys])
        };
        let first = "operations = { '*' = {}, delete.scopes = ['write'] }";
        let second = if second.is_empty() { first } else { second };
        format!(
            "{MAIN}{SERVICES}{STAFF}{}{}",
            tools("/a", first),
            tools("/b", second)
        )
    };

    passes(&with(""));
    passes(&with("operations = { read = {} }"));
    needs(&with("# no operations"), "E2044", "scopes = []");

    let more = "operations = { '*' = {}, delete.scopes = ['write'], drop.scopes = ['admin'] }";
    assert!(errors(&load(&with(more))).concat().starts_with("E2044"));
    needs(&with("operations = { '*' = {} }"), "E2044", "scopes = []");
}

#[test]
fn a_bypass_is_found_among_many_documents_that_have_not_changed() {
    let mut documents: Vec<_> = (0..20)
        .map(|n| {
            let service = format!(
                "[service.s{n}]\nendpoints = [\"http://127.0.0.1:{}\"]\n",
                4000 + n
            );
            let text = service + &route(&format!("/t{n}/**"), &format!("s{n}"), &[OFFICE]);
            document(&format!("t{n:02}"), &[("a.toml", &text)])
        })
        .collect();
    let mut assembler = Assembler::default();
    assert_eq!(errors(&assembler.check_documents(&documents)), [""; 0]);

    let service = "[service.z]\nendpoints = [\"http://127.0.0.1:4007\"]\n".to_string();
    documents.push(document(
        "z",
        &[("a.toml", &(service + &route("/shop/**", "z", &[STRIP])))],
    ));
    let found = errors(&assembler.check_documents(&documents));
    assert!(
        found.len() == 1 && found[0].starts_with("E2044"),
        "{found:?}"
    );
}

#[test]
fn listen_is_required_where_a_listener_admits_callers_that_another_refuses() {
    let with = |first: &str, second: &str| {
        let listener = |name: &str, port: u16, keys: &str| {
            format!("[listen.{name}]\nbind = \"127.0.0.1:{port}\"\n{keys}\n")
        };
        listener("main", 8443, first)
            + &listener("second", 8080, second)
            + SERVICES
            + &route("/**", "app", &[])
    };
    let tls = |keys: &str| format!("tls = {{ cert = \"c.pem\", key = \"k.pem\", {keys} }}");
    let required = tls("client_ca = \"a.pem\"");
    let optional = tls("client_ca = \"a.pem\", client_auth = \"optional\"");

    for second in ["", &optional, &tls("client_ca = \"b.pem\"")] {
        needs(&with(&required, second), "E2027", "listen = [\"main\"]");
        passes(&(with(&required, second) + "[defaults]\nlisten = []\n"));
    }

    passes(&with(&required, &required));
    passes(&with(&required, "redirect = \"https\""));
    passes(&with(&optional, ""));
}

#[test]
fn a_provider_is_implied_only_if_it_is_the_only_one() {
    let second = STAFF.replace("staff", "customers");
    let separate = "clients = \"separate\"\n";
    let payroll = route("/payroll", "app", &[]);

    passes(&format!("{MAIN}{SERVICES}{STAFF}{payroll}"));
    needs(
        &format!("{MAIN}{SERVICES}{STAFF}{separate}{second}{separate}{payroll}"),
        "E2025",
        "auth = \"staff\"",
    );

    for key in ["scopes = [\"a\"]", "roles = [\"a\"]", "claims.team = \"a\""] {
        let found = errors(&load(&format!("{MAIN}{SERVICES}{payroll}{key}\n")));
        assert!(
            found.len() == 1 && found[0].starts_with("E2023 add an [auth"),
            "{found:?}"
        );
    }
}

#[test]
fn a_change_opens_a_route_silently_unless_the_file_says_so() {
    let with = |provider: &str, keys: &[&str]| {
        gateway(&format!(
            "{MAIN}{SERVICES}{provider}{}",
            route("/orders", "app", keys)
        ))
    };
    let is_silent = |old, new| !silently_opened_routes(&old, &new).is_empty();

    assert!(is_silent(with(STAFF, &[]), with("", &[])));
    assert!(is_silent(with(STAFF, &[]), with("", &["allow = []"])));
    assert!(is_silent(with("", &[OFFICE]), with("", &[])));
    assert!(is_silent(
        with(STAFF, &[NONE, OFFICE]),
        with(STAFF, &[NONE])
    ));
    assert!(!is_silent(with("", &[OFFICE]), with("", &[NONE])));
    assert!(!is_silent(with(STAFF, &[]), with("", &[NONE])));
    assert!(!is_silent(with("", &[OFFICE]), with("", &["allow = []"])));

    let defaults = |keys: &str| with(&format!("[defaults]\n{keys}\n"), &[]);
    for (key, dropped) in [
        ("require = 'has(query.x)'", "require = []"),
        (OFFICE, "allow = []"),
    ] {
        assert!(is_silent(defaults(key), defaults("")));
        assert!(!is_silent(defaults(key), defaults(dropped)));
    }
}

#[test]
fn an_open_route_does_not_inherit_the_requests_of_a_vanished_file() {
    let main = format!(
        "include = ['*.d']\n{MAIN}{SERVICES}{STAFF}{}",
        route("/**", "app", &[NONE])
    );
    let admin = route("/admin/**", "app", &[]);
    let with = |more: &[(&str, &str)]| {
        let files = Files::new(&[&[("etc/shoal.toml", &*main)], more].concat());
        files.load("etc/shoal.toml").gateway.expect("it is valid")
    };

    let before = with(&[("etc/admin.d", &admin)]);
    assert_eq!(silently_opened_routes(&before, &with(&[])).len(), 1);
    for (rest, count) in [
        ("[defaults]".to_string(), 1),
        (route("/news", "app", &[]), 0),
    ] {
        let after = with(&[("etc/admin.d", &rest)]);
        assert_eq!(
            silently_opened_routes(&before, &after).len(),
            count,
            "{rest}"
        );
    }
}

#[test]
fn the_fixed_page_of_a_fallback_is_not_what_its_route_protects() {
    let sorry = "fallback = { service = \"other\", request.path = \"/sorry\" }";
    let routes = route("/admin/**", "app", &[OFFICE, sorry]) + &route("/**", "app", &[sorry]);
    passes(&format!("{MAIN}{SERVICES}{routes}"));
}
