//! Tests that an Ingress is either served as ingress-nginx would serve it, or not served at all.

use super::{Host, Site, assert_has};
use crate::Files;
use serde_json::{Value, json};
use shoal_translate::objects::convert_objects;

/// Builds an Ingress. Each entry of `paths` has `host/path`, the path type and the Service. An
/// annotation name without a slash gets the ingress-nginx prefix.
pub(super) fn ingress(
    name: &str,
    annotations: &[(&str, &str)],
    paths: &[(&str, &str, &str)],
) -> Value {
    let (namespace, name) = name.split_once('/').expect("a namespace");
    let annotation = |(key, value): &(&str, &str)| {
        (
            if key.contains('/') {
                key.to_string()
            } else {
                format!("nginx.ingress.kubernetes.io/{key}")
            },
            json!(value),
        )
    };

    let rule = |(target, kind, service): &(&str, &str, &str)| {
        let (host, path) = target.split_at(target.find('/').expect("a path"));
        let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
        json!({
            "host": (!host.is_empty()).then_some(host),
            "http": { "paths": [{ "path": path, "pathType": kind, "backend": backend }] },
        })
    };

    json!({
        "kind": "Ingress",
        "metadata": {
            "namespace": namespace,
            "name": name,
            "annotations": annotations.iter().map(annotation).collect::<Value>(),
        },
        "spec": { "rules": paths.iter().map(rule).collect::<Value>() },
    })
}

fn with_open_shop() -> Site {
    let mut site = Site::new();
    site.put(ingress("shop/web", &[], &[("shop.test/", "Prefix", "web")]));
    site
}

#[test]
fn each_type_of_path_takes_the_requests_that_it_takes_in_nginx() {
    let mut site = Site::new();
    site.put(ingress("blog/any", &[], &[("/", "Prefix", "web")]));

    let paths = [
        ("/exact", "Exact"),
        ("/prefix", "Prefix"),
        ("/start", "ImplementationSpecific"),
        ("/folder/", "Prefix"),
    ];
    for (number, (path, kind)) in paths.into_iter().enumerate() {
        site.put(ingress(
            &format!("shop/i{number}"),
            &[],
            &[(&format!("shop.test{path}"), kind, "api")],
        ));
    }

    site.put(ingress(
        "shop/wild",
        &[],
        &[("*.wild.test/", "Prefix", "web")],
    ));
    site.check(&[
        ("http://shop.test/exact", "shop/api"),
        ("http://shop.test/exact/", "404"),
        ("http://shop.test/prefix/a", "shop/api"),
        ("http://shop.test/prefixed", "404"),
        ("http://shop.test/started", "shop/api"),
        ("http://shop.test/folder", "redirect"),
        ("http://other.test/", "blog/web"),
        ("http://a.wild.test/", "shop/web"),
        ("http://a.b.wild.test/", "blog/web"),
    ]);
}

#[test]
fn one_expression_makes_every_path_of_its_host_one_that_ignores_case() {
    let mut site = with_open_shop();
    site.put(ingress(
        "shop/admin",
        &[("whitelist-source-range", "10.0.0.0/8")],
        &[("shop.test/admin", "Exact", "api")],
    ));
    site.check(&[("http://shop.test/ADMINS", "shop/web")]);
    site.put(ingress(
        "blog/old",
        &[("rewrite-target", "/$2")],
        &[("shop.test/old(/|$)(.*)", "ImplementationSpecific", "web")],
    ));
    site.check(&[
        ("http://shop.test/ADMINS", "shop/api"),
        ("http://shop.test/OLD/a", "blog/web"),
        ("http://shop.test/older", "shop/web"),
    ]);
}

#[test]
fn what_may_restrict_access_and_is_not_understood_closes_its_ingress_and_no_other() {
    for annotation in [
        (
            "configuration-snippet",
            "access_by_lua_block { ngx.exit(403) }",
        ),
        ("configuration-snippet", "auth_request /check;"),
        ("configuration-snippet", "more_set_headers 'a: b'; }"),
        ("allowlist-source-range", ""),
        ("auth-type", "digest"),
        ("auth-secret", "users"),
        ("auth-url", "http://$http_x_server/check"),
        ("enable-modsecurity", "true"),
        ("whitelist-source-range", "10.0.0.0/8, office"),
        ("whitelist-source-range", ","),
        ("limit-rps", "many"),
        ("backend-protocol", "HTTPS"),
        ("ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8"),
        ("shoal/settings", "missing"),
    ] {
        let mut site = with_open_shop();
        site.put(ingress(
            "shop/admin",
            &[annotation],
            &[("shop.test/admin", "Prefix", "api")],
        ));

        assert_eq!(
            [
                site.answer("http://shop.test/admin/1"),
                site.answer("http://shop.test/")
            ],
            ["503", "shop/web"],
            "{annotation:?}"
        );
        assert_has(&site.events("Ingress shop/admin"), "Closed: ");
    }
}

#[test]
fn a_snippet_for_the_whole_host_that_is_not_understood_closes_the_host() {
    let mut site = with_open_shop();
    site.put(ingress(
        "shop/guard",
        &[("server-snippet", "access_by_lua_file /etc/guard.lua;")],
        &[("shop.test/a", "Prefix", "api")],
    ));
    site.check(&[("http://shop.test/internal", "503")]);
    assert_has(&site.events("Ingress shop/web"), "Closed: ");
}

#[test]
fn an_expression_that_cannot_be_read_closes_its_literal_start() {
    let mut site = with_open_shop();
    site.put(ingress(
        "shop/admin",
        &[("use-regex", "true")],
        &[(
            "shop.test/admin/(?!public)",
            "ImplementationSpecific",
            "api",
        )],
    ));

    site.check(&[
        ("http://shop.test/admin/users", "503"),
        ("http://shop.test/", "shop/web"),
    ]);
}

#[test]
fn another_annotation_that_is_not_known_is_only_warned_of() {
    let mut site = Site::new();
    site.put(ingress(
        "shop/web",
        &[("proxy-cookie-path", "/ /a"), ("proxy-buffer-size", "16k")],
        &[("shop.test/", "Prefix", "web")],
    ));
    site.check(&[("http://shop.test/", "shop/web")]);
    assert_eq!(
        site.events("Ingress shop/web"),
        "NoEffect: annotation `nginx.ingress.kubernetes.io/proxy-cookie-path` has no effect\n"
    );
}

#[test]
fn annotations_are_values_and_reach_nothing_outside_their_ingress() {
    let mut site = with_open_shop();
    site.apply("{kind: Secret, metadata: {namespace: shop, name: users}, data: {auth: 'a:b'}}");
    let breakout = "x\"\n[[route]]\nmatch = \"shop.test/pay\"\nrespond.body = \"${TOKEN}";
    for (annotations, answer) in [
        (
            &[("auth-type", "basic"), ("auth-secret", "shop/users")][..],
            "503",
        ),
        (
            &[("auth-url", "http://api.shop.svc.cluster.local/check")],
            "503",
        ),
        (&[("upstream-vhost", breakout)], "blog/web"),
        (
            &[("enable-cors", "true"), ("cors-allow-origin", breakout)],
            "blog/web",
        ),
    ] {
        site.put(ingress(
            "blog/web",
            annotations,
            &[("blog.test/", "Prefix", "web")],
        ));
        site.check(&[
            ("http://blog.test/", answer),
            ("http://shop.test/pay", "shop/web"),
        ]);
    }
}

#[test]
fn a_challenge_of_cert_manager_needs_neither_tls_nor_the_certificate_nor_a_password() {
    let mut site = Site::new();
    site.apply("{kind: Secret, metadata: {namespace: shop, name: users}, data: {auth: 'a:b'}}");

    let paths = [
        ("shop.test/", "Prefix", "web"),
        ("shop.test/.well-known/acme-challenge/t", "Exact", "api"),
    ];
    let mut shop = ingress(
        "shop/web",
        &[("auth-type", "basic"), ("auth-secret", "users")],
        &paths,
    );

    shop["spec"]["tls"] = json!([{ "hosts": ["shop.test"], "secretName": "not-yet" }]);
    site.put(shop);
    site.check(&[
        ("http://shop.test/", "redirect"),
        ("https://shop.test/", "shop/web"),
    ]);
    site.check(&[("http://shop.test/.well-known/acme-challenge/t", "shop/api")]);

    let providers = |site: &mut Site, target| site.route(target).expect("a route").providers.len();
    assert_eq!(
        [
            providers(&mut site, "https://shop.test/"),
            providers(&mut site, "http://shop.test/.well-known/acme-challenge/t")
        ],
        [1, 0]
    );
    assert_has(
        &site.events("Ingress shop/web"),
        "NoCertificate: Secret shop/not-yet not found",
    );
}

#[test]
fn a_canary_has_the_protection_of_its_main_ingress_and_only_its_own_namespace_can_add_one() {
    let mut site = Site::new();
    site.add_pod("blog/api");
    site.put(ingress(
        "shop/web",
        &[("limit-rps", "5")],
        &[("shop.test/", "Prefix", "web")],
    ));

    let canary = [("canary", "true"), ("canary-weight", "50")];
    site.put(ingress(
        "blog/next",
        &canary,
        &[("shop.test/", "Prefix", "api")],
    ));

    let services = |site: &mut Site| {
        site.served()
            .services
            .iter()
            .filter_map(|service| service.place.object())
            .collect::<Vec<_>>()
    };

    assert_eq!(services(&mut site), ["Service shop/web"]);
    site.put(ingress(
        "shop/next",
        &canary,
        &[("shop.test/", "Prefix", "api")],
    ));
    assert_eq!(
        services(&mut site),
        ["Service shop/web"],
        "a canary without pods is passed over"
    );

    site.add_pod("shop/api");
    assert_eq!(
        services(&mut site),
        ["Service shop/api", "Service shop/web"]
    );
    assert_eq!(
        site.route("http://shop.test/")
            .expect("a route")
            .limits
            .len(),
        1
    );
}

#[test]
fn an_ingress_of_another_class_is_left_alone() {
    let mut site = Site::new();
    site.put(ingress(
        "shop/web",
        &[
            ("kubernetes.io/ingress.class", "traefik"),
            ("ssl-passthrough", "true"),
        ],
        &[("shop.test/", "Prefix", "web")],
    ));

    site.check(&[("http://shop.test/", "404")]);
    assert_eq!(
        (
            site.status("Ingress shop/web"),
            site.events("Ingress shop/web")
        ),
        (Value::Null, String::new())
    );
}

#[test]
fn convert_says_of_a_list_which_will_not_work() {
    let items = [
        ingress(
            "shop/web",
            &[("proxy-body-size", "8m")],
            &[("shop.test/", "Prefix", "web")],
        ),
        ingress(
            "shop/vault",
            &[("enable-modsecurity", "true")],
            &[("vault.test/", "Prefix", "vault")],
        ),
    ];

    let report = convert_objects(
        &[json!({ "kind": "List", "items": items })],
        &Host(Files::default()),
        Site::new().now,
    )
    .expect("it is read");
    assert_eq!((report.all, report.working), (2, 1));
    assert_has(
        &report.lines.join("\n"),
        "Ingress shop/vault: does not work without changes\n  Closed: unsupported annotation",
    );
    assert_has(&report.text, "8MiB");
}

#[test]
fn a_host_gets_the_certificate_that_has_its_name_and_no_neighbours() {
    let mut site = Site::new();
    for (name, hosts) in [("shop", "shop.test"), ("apps", "*.apps.test")] {
        site.put(json!({
            "kind": "Secret",
            "metadata": { "namespace": "shop", "name": name },
            "data": { "tls.crt": hosts, "tls.key": "k" },
        }));
    }

    let paths =
        ["shop.test/", "a.apps.test/", "other.test/"].map(|target| (target, "Prefix", "web"));
    let mut shop = ingress("shop/web", &[], &paths);
    shop["spec"]["tls"] = json!([
        { "hosts": ["shop.test"], "secretName": "shop" },
        { "hosts": ["b.apps.test"], "secretName": "apps" },
    ]);

    site.put(shop);
    site.check(&[
        ("http://shop.test/", "redirect"),
        ("https://a.apps.test/", "shop/web"),
        ("https://other.test/", "shop/web"),
    ]);
    assert_eq!(site.events("Ingress shop/web"), "");
}

#[test]
fn with_satisfy_any_a_listed_network_needs_no_password_and_others_may_show_one() {
    let mut site = Site::new();
    site.apply("{kind: Secret, metadata: {namespace: shop, name: users}, data: {auth: 'a:b'}}");

    let annotations = [
        ("auth-type", "basic"),
        ("auth-secret", "users"),
        ("whitelist-source-range", "10.0.0.0/8"),
        ("satisfy", "any"),
    ];
    site.put(ingress(
        "shop/web",
        &annotations,
        &[("shop.test/", "Prefix", "web")],
    ));

    let route = site.route("http://shop.test/").expect("a route").describe();
    assert_has(&route["auth_except"].to_string(), "10.0.0.0/8");
    assert!(!route["allow"].to_string().contains("10.0.0.0"), "{route}");
}

#[test]
fn a_wildcard_origin_has_one_label_and_an_alias_that_is_an_expression_is_reported() {
    let mut site = Site::new();
    let annotations = [
        ("enable-cors", "true"),
        ("cors-allow-origin", "https://*.a.test"),
        ("server-alias", "~^shop\\d+\\.test$"),
    ];
    site.put(ingress(
        "shop/web",
        &annotations,
        &[("shop.test/", "Prefix", "web")],
    ));

    let route = site.route("http://shop.test/").expect("a route");
    assert_eq!(
        ["https://x.a.test", "https://x.y.a.test"].map(|it| route
            .cors
            .as_ref()
            .expect("CORS")
            .allows(it)),
        [true, false]
    );
    assert!(route.request.headers.removes_original("proxy"));
    assert_has(
        &site.events("Ingress shop/web"),
        "has no effect; use a full host name",
    );
}

#[test]
fn a_challenge_is_not_redirected_and_a_password_has_its_realm() {
    let mut site = Site::new();
    site.apply("{kind: Secret, metadata: {namespace: shop, name: users}, data: {auth: 'a:b'}}");

    let paths = [
        ("shop.test/", "Prefix", "web"),
        ("shop.test/.well-known/acme-challenge/t", "Exact", "api"),
    ];
    site.put(ingress(
        "shop/old",
        &[("permanent-redirect", "https://new.test/")],
        &paths,
    ));
    site.check(&[
        ("http://shop.test/", "redirect"),
        ("http://shop.test/.well-known/acme-challenge/t", "shop/api"),
    ]);

    let annotations = [
        ("auth-type", "basic"),
        ("auth-secret", "users"),
        ("auth-realm", "Staff only"),
    ];
    site.put(ingress(
        "shop/web",
        &annotations,
        &[("staff.test/", "Prefix", "web")],
    ));

    assert_has(
        &format!(
            "{:?}",
            site.route("http://staff.test/").expect("a route").providers[0].method
        ),
        "Staff only",
    );
}

#[test]
fn an_alias_yields_to_a_host_and_www_is_redirected_unless_an_ingress_has_it() {
    let mut site = Site::new();
    site.put(ingress(
        "shop/web",
        &[
            ("server-alias", "blog.test"),
            ("from-to-www-redirect", "true"),
        ],
        &[("shop.test/", "Prefix", "web")],
    ));

    site.check(&[
        ("http://blog.test/", "shop/web"),
        ("http://www.shop.test/a", "redirect"),
    ]);
    site.put(ingress(
        "blog/web",
        &[],
        &[
            ("blog.test/posts", "Prefix", "web"),
            ("www.shop.test/", "Prefix", "api"),
        ],
    ));

    site.check(&[
        ("http://blog.test/", "404"),
        ("http://blog.test/posts", "blog/web"),
        ("http://www.shop.test/a", "blog/api"),
    ]);
}

#[test]
fn convert_makes_defaults_of_the_config_map_and_does_not_pass_over_what_restricts() {
    let convert = |data: Value| {
        let map = json!({
            "kind": "ConfigMap",
            "metadata": { "namespace": "ingress-nginx", "name": "ingress-nginx-controller" },
            "data": data,
        });
        let web = ingress("shop/web", &[], &[("shop.test/", "Prefix", "web")]);
        convert_objects(&[map, web], &Host(Files::default()), Site::new().now).expect("it is read")
    };

    assert_has(
        &convert(json!({ "whitelist-source-range": "10.0.0.0/8" })).text,
        "10.0.0.0/8",
    );
    assert!(convert(json!({ "worker-processes": "4" })).is_same);
    assert!(!convert(json!({ "enable-modsecurity": "true" })).is_same);
}

#[test]
fn a_tenant_cannot_publish_a_port_that_shoal_binds_and_keeps_the_other_ports_of_that_address() {
    let mut site = Site::new();
    site.put(ingress("shop/web", &[], &[("shop.test/", "Prefix", "web")]));
    for (port, endpoints) in [(3000, 1), (8080, 0), (3001, 1)] {
        let metadata = json!({
            "namespace": "shop",
            "name": "web",
            "labels": { "kubernetes.io/service-name": "web" },
        });

        let pods = json!([{ "addresses": ["127.0.0.1"] }]);
        site.put(json!({
            "kind": "EndpointSlice",
            "metadata": metadata,
            "addressType": "IPv4",
            "ports": [{ "port": port }],
            "endpoints": pods,
        }));

        assert_eq!(
            site.served().services[0].endpoints.len(),
            endpoints,
            "port {port}"
        );
    }
}

#[test]
fn pods_are_balanced_and_uploads_buffered_as_in_ingress_nginx() {
    let mut site = with_open_shop();
    site.put(ingress(
        "shop/files",
        &[("proxy-request-buffering", "off")],
        &[("shop.test/files", "Prefix", "api")],
    ));

    let [web, files] = ["http://shop.test/", "http://shop.test/files"]
        .map(|target| site.route(target).expect("a route"));
    assert!(web.buffers_uploads && !files.buffers_uploads);

    let service = json!(web.services()[0]);
    assert_eq!(
        json!([
            service["balance"],
            service["outlier"],
            service["retry"]["max"]
        ]),
        json!(["round_robin", null, 2])
    );
}

#[test]
fn an_affinity_cookie_is_for_the_path_of_its_service() {
    for (path, more, expected) in [
        ("/api/", ("use-regex", "false"), "Path=/api; HttpOnly"),
        (
            "/api(/|$)(.*)",
            ("use-regex", "true"),
            "Path=/api; HttpOnly",
        ),
        ("/ap.*", ("use-regex", "true"), "Path=/; HttpOnly"),
        ("/api", ("session-cookie-path", "/"), "Path=/; HttpOnly"),
        (
            "/api",
            ("session-cookie-samesite", "None"),
            "Path=/api; HttpOnly; SameSite=None",
        ),
        (
            "/api",
            ("session-cookie-domain", "a; Path=/"),
            "Path=/api; HttpOnly",
        ),
    ] {
        let mut site = Site::new();
        site.put(ingress(
            "shop/api",
            &[("affinity", "cookie"), more],
            &[(&format!("shop.test{path}"), "ImplementationSpecific", "api")],
        ));

        let route = site.route("http://shop.test/api/1").expect("a route");
        assert_eq!(
            route
                .object_rules()
                .and_then(|rules| rules.cookie_attributes.as_deref()),
            Some(expected)
        );
    }
}

#[test]
fn redirects_of_pods_are_changed_by_a_prefix_or_an_expression() {
    for (from, to, expected) in [
        (
            "http://pod/",
            "$scheme://$host/app/",
            Some("{scheme}://{host}/app/login"),
        ),
        (
            "~*^HTTP://[^/]+/(.*)",
            "https://$host/$1x",
            Some("https://{host}/loginx"),
        ),
        ("http://other/", "/", None),
    ] {
        let mut site = Site::new();
        site.put(ingress(
            "shop/web",
            &[("proxy-redirect-from", from), ("proxy-redirect-to", to)],
            &[("shop.test/", "Prefix", "web")],
        ));

        let route = site.route("http://shop.test/").expect("a route");
        let edit = route
            .object_rules()
            .and_then(|rules| rules.redirect_edit.as_ref())
            .expect("an edit");
        assert_eq!(
            edit.apply("http://pod/login", |template| Some(template.to_string()))
                .as_deref(),
            expected
        );
    }
}

#[test]
fn a_host_without_paths_is_redirected() {
    let (mut site, mut old) = (
        Site::new(),
        ingress(
            "shop/old",
            &[("permanent-redirect", "https://shop.test/")],
            &[],
        ),
    );
    old["spec"]["rules"] = json!([{ "host": "old.test" }]);
    site.put(old);
    site.check(&[("http://old.test/a", "redirect")]);
}
