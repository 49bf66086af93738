//! Tests that a host with `ssl-passthrough` is relayed with its restrictions or closed, but never
//! terminated.

use super::{Site, assert_has, ingresses::ingress};
use serde_json::{Value, json};

const PASSES: (&str, &str) = ("ssl-passthrough", "true");
const VAULT: &str = "Ingress shop/vault";

fn site_with(tls: &str, own: &str) -> Site {
    let start = format!(
        "listen.main = {{ bind = '127.0.0.1:8080' }}\n\
         listen.https = {{ bind = '127.0.0.1:8443', tls = {tls} }}\n\
         [kubernetes.ingress]\nlisten = ['main', 'https']\nwithout_class = true\n"
    );
    Site::on(&start, own)
}

fn site(own: &str) -> Site {
    site_with("'ingress'", own)
}

fn vault(annotations: &[(&str, &str)]) -> Value {
    let all = [&[PASSES], annotations].concat();
    ingress("shop/vault", &all, &[("vault.test/", "Prefix", "api")])
}

#[test]
fn a_host_is_passed_through_with_its_networks_and_limits() {
    let mut site = site("");
    site.put(vault(&[
        ("allowlist-source-range", "10.0.0.0/8"),
        ("denylist-source-range", "10.9.0.0/16"),
        ("limit-connections", "5"),
    ]));

    let cases = [
        ("vault.test", "passes to shop/api"),
        ("a.test", "no tunnel"),
    ];
    site.check_connections("https", &cases);
    site.check_connections("main", &[("vault.test", "no tunnel")]);

    let tunnel = site.tunnel("https", "vault.test").expect("a tunnel");
    let route = site.route("http://vault.test/").expect("a route");
    assert!(tunnel.protection().has_guards());
    assert_eq!(
        (&tunnel.networks, tunnel.limits.len()),
        (&route.networks, 1)
    );
}

#[test]
fn a_wildcard_passes_one_label_through_and_leaves_named_hosts_alone() {
    let mut site = site("");
    site.put(ingress(
        "blog/www",
        &[],
        &[("www.apps.test/", "Prefix", "web")],
    ));
    site.put(ingress(
        "shop/apps",
        &[PASSES],
        &[("*.apps.test/", "Prefix", "api")],
    ));

    site.check_connections(
        "https",
        &[
            ("a.apps.test", "passes to shop/api"),
            ("a.b.apps.test", "no tunnel"),
            ("www.apps.test", "no tunnel"),
        ],
    );
}

#[test]
fn plain_http_is_forwarded_or_redirected_as_without_the_annotation() {
    let https = ("backend-protocol", "HTTPS");
    let forced = ("force-ssl-redirect", "true");
    for (annotations, has_tls, expected) in [
        (&[][..], false, "shop/api"),
        (&[], true, "redirect"),
        (&[("ssl-redirect", "false")], true, "shop/api"),
        (&[https], true, "redirect"),
        (&[https, forced], false, "redirect"),
        (&[https], false, "503"),
    ] {
        let mut site = site("");
        let mut vault = vault(annotations);
        if has_tls {
            vault["spec"]["tls"] = json!([{ "hosts": ["vault.test"] }]);
        }
        site.put(vault);

        site.check(&[("http://vault.test/a", expected)]);
        site.check_connections("https", &[("vault.test", "passes to shop/api")]);
        let events = site.events(VAULT);
        assert_eq!(events.is_empty(), expected != "503", "{events}");
    }
}

#[test]
fn a_restriction_that_needs_decryption_closes_the_host() {
    for annotation in [
        ("auth-url", "https://login.example.com/check"),
        ("auth-type", "basic"),
        ("auth-tls-secret", "shop/ca"),
        ("server-snippet", "deny all;"),
        ("configuration-snippet", "deny all;"),
        ("enable-modsecurity", "true"),
        ("allowlist-source-range", ""),
        ("allowlist-source-range", "office"),
        ("ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8"),
        ("shoal/settings", "missing"),
    ] {
        let mut site = site("");
        site.put(ingress(
            "blog/all",
            &[PASSES],
            &[("*.test/", "Prefix", "web")],
        ));
        site.put(vault(&[annotation]));

        assert_eq!(
            site.connection("https", "vault.test"),
            "closed",
            "{annotation:?}"
        );
        assert_has(
            &site.events(VAULT),
            "TLS connections for `vault.test` are closed",
        );
    }
}

#[test]
fn a_host_without_a_root_or_a_service_is_closed() {
    for path in [
        ("vault.test/ui", "Prefix", "api"),
        ("vault.test/", "Prefix", "gone"),
    ] {
        let mut site = site("");
        site.put(ingress("shop/vault", &[PASSES], &[path]));
        site.check_connections("https", &[("vault.test", "closed")]);
    }
}

#[test]
fn a_rule_without_a_host_takes_no_connection_and_is_not_served() {
    let mut site = site("");
    site.put(ingress("shop/vault", &[PASSES], &[("/", "Prefix", "api")]));

    site.check_connections("https", &[("a.test", "no tunnel")]);
    site.check(&[("https://a.test/", "503")]);
}

#[test]
fn a_tunnel_bypasses_no_ingress_of_its_namespace_and_no_other_can_close_it() {
    let guard = [("allowlist-source-range", "10.0.0.0/8")];
    let paths = [("vault.test/admin", "Prefix", "api")];
    let mut site = site("");
    site.put(vault(&[]));

    site.put(ingress("blog/admin", &guard, &paths));
    site.check_connections("https", &[("vault.test", "passes to shop/api")]);
    assert_has(
        &site.events("Ingress blog/admin"),
        "go to Ingress shop/vault",
    );

    site.put(ingress("shop/admin", &guard, &paths));
    site.check_connections("https", &[("vault.test", "closed")]);
    assert_has(&site.events(VAULT), "restrictions of Ingress shop/admin");
}

#[test]
fn a_tunnel_takes_no_host_of_another_namespace_or_of_the_node() {
    let own = "\n[[route]]\nmatch = ['own.test/a', '*.own.test/a']\nrespond.status = 204";
    let challenge = "/.well-known/acme-challenge/0123456789abcdefghijklmnopqrstuvwxyzABCDEFG";
    for (host, owner) in [
        ("blog.test", "namespace `blog`"),
        ("own.test", "shoal's own configuration"),
        ("a.own.test", "shoal's own configuration"),
    ] {
        for path in ["/", challenge] {
            let mut site = site(own);
            site.put(ingress("blog/web", &[], &[("blog.test/", "Prefix", "web")]));
            let target = format!("{host}{path}");
            site.put(ingress(
                "shop/vault",
                &[PASSES],
                &[(&target, "Prefix", "api")],
            ));

            site.check_connections("https", &[(host, "no tunnel")]);
            assert_has(&site.events(VAULT), owner);
        }
    }
}

#[test]
fn defaults_and_their_locks_hold_on_a_tunnel() {
    let basic =
        "\n[auth.staff]\ntype = 'basic'\nfile = '/etc/shoal/users'\n[defaults]\nauth = 'staff'";
    let locked = format!("{basic}\nlocked = ['auth']");
    let networks = "\n[defaults]\nallow = ['10.0.0.0/8']\nlocked = ['allow']";
    let opts_out = [("enable-global-auth", "false")];

    for (own, annotations, expected) in [
        (basic, &[][..], "closed"),
        (basic, &opts_out, "passes to shop/api"),
        (&locked, &opts_out, "closed"),
        (networks, &[], "passes to shop/api"),
        (
            networks,
            &[("allowlist-source-range", "0.0.0.0/0")],
            "closed",
        ),
    ] {
        let mut site = site(own);
        site.put(vault(annotations));
        site.check_connections("https", &[("vault.test", expected)]);
    }

    let mut site = site(networks);
    site.put(vault(&[]));
    let tunnel = site.tunnel("https", "vault.test").expect("a tunnel");
    assert!(tunnel.protection().has_guards());
}

#[test]
fn a_tunnel_bypasses_no_client_certificates() {
    let tls = |client_auth| {
        format!(
            "{{ cert = '/any.pem', key = '/any.pem', client_ca = '/any.pem', client_auth = \
             '{client_auth}' }}"
        )
    };
    let provider = "\n[auth.devices]\ntype = 'mtls'\n[defaults]\nauth = 'devices'";

    for (client_auth, own, said) in [
        (
            "required",
            "",
            "listener `https` requires client certificates",
        ),
        ("optional", provider, "which this tunnel does not see"),
    ] {
        let mut site = site_with(&tls(client_auth), own);
        site.put(vault(&[]));
        site.check_connections("https", &[("vault.test", "closed")]);
        assert_has(&site.events(VAULT), said);
    }
}

#[test]
fn a_namespace_beyond_its_limit_of_routes_keeps_its_tunnel() {
    let mut site = site("namespace_routes = 2");
    let paths = [("a.test/", "Prefix", "web"), ("b.test/", "Prefix", "web")];
    site.put(ingress("shop/web", &[], &paths));
    site.put(vault(&[]));

    site.check_connections("https", &[("vault.test", "passes to shop/api")]);
}

#[test]
fn a_tunnel_leads_to_no_service_that_another_ingress_protects() {
    let guard = ("allowlist-source-range", "10.0.0.0/8");
    let partners = ("allowlist-source-range", "192.0.2.0/24");

    for (host, own, other, (service, port), is_closed) in [
        ("*.apps.test", None, "admin.apps.test", ("api", 80), true),
        ("*.apps.test", None, "admin.apps.test", ("api", 81), true),
        (
            "*.apps.test",
            Some(partners),
            "admin.apps.test",
            ("api", 80),
            true,
        ),
        (
            "a.apps.test",
            Some(partners),
            "*.apps.test",
            ("api", 80),
            true,
        ),
        ("a.apps.test", None, "admin.test", ("api", 80), true),
        ("*.apps.test", None, "admin.apps.test", ("web", 80), false),
        ("a.apps.test", None, "admin.test", ("api", 81), false),
        (
            "a.apps.test",
            Some(partners),
            "admin.test",
            ("api", 80),
            false,
        ),
    ] {
        let mut site = site("");
        let annotations: Vec<_> = own.into_iter().chain([PASSES]).collect();
        let root = format!("{host}/");
        site.put(ingress(
            "shop/vault",
            &annotations,
            &[(&root, "Prefix", "api")],
        ));

        let root = format!("{other}/");
        let protected = |name| {
            let mut object = ingress(name, &[guard], &[(&root, "Prefix", service)]);
            let backend = &mut object["spec"]["rules"][0]["http"]["paths"][0]["backend"];
            backend["service"]["port"]["number"] = port.into();
            object
        };

        let passes = [("a.apps.test", "passes to shop/api")];
        site.put(protected("blog/admin"));
        site.check_connections("https", &passes);

        site.put(protected("shop/admin"));
        let found = site.connection("https", "a.apps.test");
        assert_eq!(
            found == "closed",
            is_closed,
            "{host} {own:?} {other} {port}"
        );
        let events = site.events(VAULT);
        assert_eq!(
            events.contains("of Ingress shop/admin"),
            is_closed,
            "{events}"
        );

        site.delete("Ingress shop/admin");
        site.check_connections("https", &passes);
    }
}

#[test]
fn an_ingress_takes_no_name_from_a_tunnel_of_the_node() {
    let own = "\n[service.own]\nendpoints = ['tcp://10.0.0.8:443']\n\
               [[tunnel]]\nid = 'own'\nlisten = 'https'\nhost = ['*.own.test', 'app.*']\n\
               passthrough = true\nservice = 'own'\n\
               [[route]]\nmatch = 'www.own.test/**'\nrespond.status = 204";
    let challenge =
        "a.own.test/.well-known/acme-challenge/0123456789abcdefghijklmnopqrstuvwxyzABCDEFG";

    for (target, annotations, name, is_told) in [
        ("a.own.test/", &[][..], "a.own.test", true),
        ("*.b.own.test/", &[], "a.b.own.test", true),
        (challenge, &[], "a.own.test", true),
        (
            "b.test/",
            &[("server-alias", "a.own.test")],
            "a.own.test",
            true,
        ),
        ("app.test/", &[], "app.test", true),
        ("*.test/", &[PASSES], "app.test", false),
    ] {
        let mut site = site(own);
        site.put(ingress(
            "blog/web",
            annotations,
            &[(target, "Prefix", "web")],
        ));

        let tunnel = site.tunnel("https", name).map(|it| it.id.to_string());
        assert_eq!(tunnel.as_deref(), Some("own"), "{target}");
        site.check_connections("https", &[("www.own.test", "no tunnel")]);

        let events = site.events("Ingress blog/web");
        assert_eq!(
            events.contains("only plain HTTP"),
            is_told,
            "{target}: {events}"
        );
    }
}
