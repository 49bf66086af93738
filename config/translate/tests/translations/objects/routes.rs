//! Tests of translating Kubernetes Gateways and their routes.

use super::{Site, assert_has, http_route};
use crate::inputs::input_size;
use proptest::prelude::*;
use serde_json::json;
use shoal_translate::objects::{ObjectStore, Translator};
use std::sync::Arc;

const TO_WEB: &str = "[{backendRefs: [{name: web, port: 80}]}]";

/// HTTPRoute rules that send `/admin` to the Service `api`, with the settings ConfigMap `admin`,
/// and all other paths to `web`.
const WITH_SETTINGS: &str = "[{backendRefs: [{name: web, port: 80}]}, {matches: [{path: {value: \
                             /admin}}], backendRefs: [{name: api, port: 80}], filters: [{type: \
                             ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: \
                             admin}}]}]";

#[test]
fn a_bad_rule_costs_only_itself_and_keeps_its_place() {
    let mut site = Site::new();
    site.apply(&http_route(
        "shop/all",
        "shop.test",
        "[{backendRefs: [{name: web, port: 80}]},
          {matches: [{path: {value: /later}}], backendRefs: [{name: later, port: 80}]},
          {matches: [{path: {value: /odd}}], filters: [{type: ExternalAuth}], backendRefs: [{name: api, port: 80}]},
          {matches: [{path: {type: RegularExpression, value: '/(('}}], backendRefs: [{name: api, port: 80}]}]",
    ));

    site.check(&[
        ("shop.test/", "shop/web"),
        ("shop.test/later/1", "500"),
        ("shop.test/odd", "500"),
        ("other.test/", "404"),
    ]);
    assert_has(&site.condition("HTTPRoute shop/all", "Accepted"), "True");
    assert_has(
        &site.condition("HTTPRoute shop/all", "ResolvedRefs"),
        "False BackendNotFound: Service shop/later not found",
    );

    let partly = site.condition("HTTPRoute shop/all", "PartiallyInvalid");
    assert!(
        partly.contains("Rule 2: filter ExternalAuth") && partly.contains("Rule 3"),
        "{partly}"
    );

    site.apply(
        "{kind: Service, metadata: {namespace: shop, name: later}, spec: {ports: [{port: 80}]}}",
    );
    site.check(&[("shop.test/later/1", "shop/later")]);
    assert_has(
        &site.condition("HTTPRoute shop/all", "ResolvedRefs"),
        "True",
    );
}

#[test]
fn only_shoals_own_settings_are_refused_for_an_unknown_placeholder() {
    let mut site = Site::new();
    site.apply(&http_route(
        "shop/literal",
        "literal.test",
        "[{matches: [{path: {type: RegularExpression, value: '^/a'}}],
           filters: [{type: RequestHeaderModifier, requestHeaderModifier:
             {set: [{name: x-a, value: '{claims.sub}'}, {name: x-b, value: $remote_addr}]}}],
           backendRefs: [{name: web, port: 80}]}]",
    ));
    site.apply(&http_route("shop/all", "shop.test", WITH_SETTINGS));

    site.settings("shop/admin", "request.set.x-user = '{client_ip}'");
    site.check(&[
        ("literal.test/a", "shop/web"),
        ("shop.test/admin", "shop/api"),
    ]);

    site.settings("shop/admin", "request.set.x-user = '{claims.sub}'");
    site.check(&[("shop.test/admin", "500")]);
}

#[test]
fn another_namespace_is_reached_only_while_it_grants_that() {
    let mut site = Site::new();
    site.apply(&http_route(
        "shop/all",
        "shop.test",
        "[{backendRefs: [{namespace: blog, name: api, port: 80}]}]",
    ));

    let grant = |name: &str, from: &str, to: &str| {
        format!(
            "kind: ReferenceGrant\nmetadata: {{namespace: blog, name: {name}}}\n\
             spec: {{from: [{{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: \
             {from}}}], to: [{{group: '', kind: Service, name: {to}}}]}}"
        )
    };

    site.apply(&grant("other-service", "shop", "web"));
    site.apply(&grant("other-namespace", "edge", "api"));
    site.check(&[("shop.test/", "500")]);
    assert_has(
        &site.condition("HTTPRoute shop/all", "ResolvedRefs"),
        "False RefNotPermitted",
    );

    site.apply(&grant("right", "shop", "api"));
    site.check(&[("shop.test/", "blog/api")]);
    site.delete("ReferenceGrant blog/right");
    site.check(&[("shop.test/", "500")]);
}

#[test]
fn the_status_of_a_route_follows_a_change_of_its_gateway() {
    let mut site = Site::new();
    site.apply(&http_route("shop/all", "shop.test", TO_WEB));
    assert_eq!(
        site.status("Gateway edge/main")["listeners"][0]["attachedRoutes"],
        1
    );

    site.apply(
        "{kind: Gateway, metadata: {namespace: edge, name: main}, spec: {gatewayClassName: shoal, \
         listeners: [{name: http, port: 80, protocol: HTTP}]}}",
    );
    assert_has(
        &site.condition("HTTPRoute shop/all", "Accepted"),
        "False NotAllowedByListeners",
    );
    assert_eq!(
        site.status("Gateway edge/main")["listeners"][0]["attachedRoutes"],
        0
    );

    site.check(&[("shop.test/", "404")]);
}

#[test]
fn of_two_equal_rules_the_older_wins_and_both_namespaces_hear_of_it() {
    let mut site = Site::new();
    site.apply(&http_route("shop/all", "shop.test", TO_WEB));
    site.apply(&http_route("blog/all", "shop.test", TO_WEB));
    site.apply(&http_route(
        "blog/pay",
        "shop.test",
        "[{matches: [{path: {value: /pay}}], backendRefs: [{name: api, port: 80}]}]",
    ));

    site.check(&[("shop.test/", "shop/web"), ("shop.test/pay", "blog/api")]);
    assert_has(
        &site.events("HTTPRoute blog/all"),
        "NeverMatches: `shop.test/**` receives no requests: HTTPRoute shop/all",
    );
    assert_has(
        &site.events("HTTPRoute shop/all"),
        "RequestsTaken: `shop.test/pay/**` in HTTPRoute blog/pay",
    );
    assert_has(&site.events("HTTPRoute blog/pay"), "TakesRequests");
}

#[test]
fn a_host_that_is_not_shared_stays_with_its_first_namespace() {
    let mut site = Site::with("shared_hosts = false");
    site.apply(&http_route("shop/all", "*.shop.test", TO_WEB));
    site.apply(&http_route("blog/pay", "pay.shop.test", TO_WEB));
    site.check(&[("pay.shop.test/", "shop/web")]);
    assert_has(
        &site.condition("HTTPRoute blog/pay", "Accepted"),
        "False HostTaken",
    );

    site.delete("HTTPRoute shop/all");
    site.check(&[("pay.shop.test/", "blog/web")]);
}

#[test]
fn a_namespace_beyond_its_bound_loses_only_its_youngest_objects() {
    let mut site = Site::with("namespace_routes = 1");
    for (name, host) in [
        ("shop/old", "old.test"),
        ("shop/young", "young.test"),
        ("blog/all", "blog.test"),
    ] {
        site.apply(&http_route(name, host, TO_WEB));
    }

    site.check(&[
        ("old.test/", "shop/web"),
        ("young.test/", "404"),
        ("blog.test/", "blog/web"),
    ]);
    assert_has(
        &site.condition("HTTPRoute shop/young", "Accepted"),
        "False TooManyRoutes",
    );
}

#[test]
fn a_rule_is_closed_while_its_settings_are_missing_or_wrong_and_the_condition_has_the_line() {
    let mut site = Site::new();
    site.apply(&http_route("shop/all", "shop.test", WITH_SETTINGS));
    site.check(&[("shop.test/", "shop/web"), ("shop.test/admin", "500")]);
    assert_has(
        &site.condition("HTTPRoute shop/all", "ResolvedRefs"),
        "ConfigMap shop/admin not found",
    );

    site.settings("shop/admin", "cache = true\nallow = [\"10.0.0.0/88\"]");
    site.check(&[("shop.test/admin", "500")]);
    assert_has(
        &site.condition("HTTPRoute shop/all", "ResolvedRefs"),
        "False InvalidSettings: ConfigMap shop/admin, line 2",
    );

    site.settings(
        "shop/admin",
        "\u{feff}allow = [\"10.0.0.0/8\"]\r\nlimit = \"10/s per client_ip\"\r\n",
    );
    assert_eq!(
        site.route("shop.test/admin").expect("a route").limits.len(),
        1
    );

    site.check(&[("shop.test/admin", "shop/api")]);

    site.delete("ConfigMap shop/admin");
    site.check(&[("shop.test/admin", "500")]);
}

#[test]
fn the_annotation_of_a_route_gives_its_settings_to_every_rule() {
    let mut site = Site::new();
    let route = http_route("shop/all", "shop.test", WITH_SETTINGS);
    site.apply(&route.replacen(
        "metadata: {",
        "metadata: {annotations: {shoal/settings: admin}, ",
        1,
    ));
    site.check(&[("shop.test/", "500"), ("shop.test/admin", "500")]);

    site.settings("shop/admin", "allow = [\"10.0.0.0/8\"]");
    for (request, service) in [("shop.test/", "shop/web"), ("shop.test/admin", "shop/api")] {
        site.check(&[(request, service)]);
        let route = site.route(request).expect("a route");
        assert!(route.protection().is_protected(), "{request}");
    }
}

#[test]
fn settings_reach_nothing_of_the_node_or_of_another_namespace() {
    let mut site = Site::with(
        "\n[auth.staff]\ntype = \"basic\"\nfile = \"/etc/shoal/users\"\n[limit.all]\n\
         rate = \"1/s\"",
    );
    site.apply(&http_route("shop/all", "shop.test", WITH_SETTINGS));
    site.apply("{kind: Secret, metadata: {namespace: blog, name: users}, data: {auth: 'a:b'}}");

    for text in [
        "auth = \"staff\"",
        "limit = \"all\"",
        "auth = \"k8s.blog.configmap.admin_own\"",
        "service = \"k8s.blog.service.web_80\"",
        "match = \"/**\"",
        "purge = \"all\"",
        "files.folder = \"/etc\"",
        "openapi = \"/etc/shoal/users\"",
        "request.set.x-token = \"${TOKEN}\"",
        "request.set.x-token = { env = \"TOKEN\" }",
        "[auth.own]\ntype = \"basic\"\nfile = \"/etc/shoal/users\"",
        "[auth.own]\ntype = \"basic\"\nfile = \"secret:../blog/users/auth\"",
        "[auth.own]\ntype = \"basic\"\nfile = \"/k8s/blog/secret/users/9/auth\"",
        "[auth.own]\ntype = \"api_key\"",
        "[auth.own]\ntype = \"external\"\nurl = \"http://api.blog.svc.cluster.local/\"",
        "[auth.own]\ntype = \"external\"\nurl = \"http://api.blog/\"",
        "[auth.own]\ntype = \"external\"\nurl = \"http://127.0.0.1:9901/\"",
    ] {
        site.settings("shop/admin", text);
        let route = site.route("shop.test/admin").expect("a route");
        assert!(!format!("{route:?}").contains("0123456789abcdef"), "{text}");
        assert!(
            site.answer("shop.test/admin") == "500" || text.contains("${"),
            "{text}"
        );
    }
}

#[test]
fn an_allowance_shares_a_provider_with_one_namespace() {
    let own = "\n[auth.staff]\ntype = \"basic\"\nfile = \"/etc/shoal/users\"\n\
               [[config.allow]]\ndocuments = [\"k8s/shop/*\"]\nproviders = [\"staff\"]";
    let mut site = Site::with(own);
    for namespace in ["shop", "blog"] {
        site.apply(&http_route(
            &format!("{namespace}/all"),
            &format!("{namespace}.test"),
            WITH_SETTINGS,
        ));
        site.settings(&format!("{namespace}/admin"), "auth = \"staff\"");
    }

    site.check(&[("shop.test/admin", "shop/api"), ("blog.test/admin", "500")]);
    assert_eq!(
        site.route("shop.test/admin").expect("a route").providers[0]
            .name
            .as_str(),
        "staff"
    );
    assert!(
        site.route("shop.test/")
            .expect("a route")
            .providers
            .is_empty(),
        "a provider counts only where it is named"
    );
}

#[test]
fn the_settings_of_a_gateway_are_defaults_that_it_can_lock() {
    let mut site = Site::new();
    site.apply(
        "kind: Gateway\nmetadata: {namespace: edge, name: main}\n\
         spec:\n  gatewayClassName: shoal\n  infrastructure: {parametersRef: {group: '', kind: \
         ConfigMap, name: all}}\n  listeners: [{name: http, port: 80, protocol: HTTP, \
         allowedRoutes: {namespaces: {from: All}}}]",
    );

    site.settings(
        "edge/all",
        "limit = \"5/s per client_ip\"\nlocked = [\"limit\"]",
    );
    site.settings("shop/admin", "limit = \"1000/s per client_ip\"");
    site.apply(&http_route("shop/all", "shop.test", WITH_SETTINGS));
    assert_eq!(site.route("shop.test/").expect("a route").limits.len(), 1);

    site.check(&[("shop.test/admin", "500")]);
    assert_has(
        &site.condition("HTTPRoute shop/all", "ResolvedRefs"),
        "`limit` is locked",
    );

    site.delete("ConfigMap edge/all");
    assert_ne!(
        site.answer("shop.test/"),
        "shop/web",
        "routes are not served without the defaults that protect them"
    );
}

#[test]
fn a_change_of_pods_or_of_another_route_rebuilds_no_route() {
    let mut site = Site::new();
    site.apply(&http_route("shop/all", "shop.test", TO_WEB));
    let before = site.route("shop.test/").expect("a route");

    site.put(json!({
        "kind": "EndpointSlice",
        "metadata": {
            "namespace": "shop",
            "name": "web-1",
            "labels": { "kubernetes.io/service-name": "web" },
        },
        "endpoints": [{ "addresses": ["10.1.0.7"] }],
    }));

    site.apply(&http_route("blog/all", "blog.test", TO_WEB));
    assert!(Arc::ptr_eq(
        &before,
        &site.route("shop.test/").expect("a route")
    ));
    assert_eq!(
        site.served()
            .services
            .iter()
            .map(|service| service.endpoints.len())
            .collect::<Vec<_>>(),
        [1, 0]
    );
}

#[test]
fn a_copy_of_the_objects_serves_the_same() {
    let mut site = Site::new();
    site.apply(&http_route("shop/all", "shop.test", WITH_SETTINGS));
    site.settings("shop/admin", "limit = \"10/s per client_ip\"");
    site.served();

    let copy = site.store.copy()();
    (site.store, site.translator) = (
        ObjectStore::from_copy(&copy).expect("it is whole"),
        Translator::default(),
    );
    site.check(&[("shop.test/admin", "shop/api")]);
    assert!(ObjectStore::from_copy(&copy[..copy.len() - 1]).is_none());
}

const TARGETS: [&str; 6] = [
    "a.test/",
    "a.test/admin",
    "b.test/admin",
    "http://a.test/x",
    "http://a.test/X/y",
    "http://b.test/",
];

/// Creates, updates or deletes one of five Kubernetes objects whose translations depend on each
/// other. `what` selects the object.
fn change(site: &mut Site, (what, is_shop, is_a, is_present): (u8, bool, bool, bool)) {
    let namespace = if is_shop { "shop" } else { "blog" };
    let host = if is_a { "a.test" } else { "b.test" };
    let object = [
        "HTTPRoute NS/all",
        "ConfigMap NS/admin",
        "Service NS/api",
        "Ingress NS/plain",
        "Ingress NS/regex",
    ][usize::from(what)];
    let object = object.replace("NS", namespace);
    let name = object.split_once(' ').expect("a kind").1;

    match what {
        _ if !is_present => site.delete(&object),
        0 => site.apply(&http_route(name, host, WITH_SETTINGS)),
        1 => site.settings(
            name,
            if is_a {
                "limit = \"1/s per client_ip\""
            } else {
                "limt = 1"
            },
        ),
        2 => site.put(json!({
            "kind": "Service",
            "metadata": { "namespace": namespace, "name": "api" },
            "spec": { "ports": [{ "port": 80 }] },
        })),
        3 => site.put(super::ingresses::ingress(
            name,
            &[],
            &[(&format!("{host}/x"), "Prefix", "api")],
        )),
        _ => site.put(super::ingresses::ingress(
            name,
            &[("use-regex", "true")],
            &[(&format!("{host}/"), "Prefix", "web")],
        )),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(input_size(3, 12)))]

    #[test]
    fn a_node_that_has_followed_all_changes_serves_what_a_new_one_does(
        are_shared: bool,
        changes in prop::collection::vec(
            (
                0..5u8,
                any::<bool>(),
                any::<bool>(),
                prop::bool::weighted(0.75),
            ),
            20,
        ),
    ) {
        let mut site = Site::with(&format!("shared_hosts = {are_shared}"));
        for one in changes {
            change(&mut site, one);
            let result = |site: &mut Site| {
                (
                    TARGETS.map(|target| site.answer(target)),
                    site.translator.desired_states(&site.store, &site.host),
                )
            };

            let followed = result(&mut site);
            let kept = std::mem::take(&mut site.translator);
            prop_assert_eq!(followed, result(&mut site));
            site.translator = kept;
        }
    }
}
