//! A field that shoal does not understand closes the part of the object that it stands in.

use super::{Site, assert_has, http_route};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const FIELDS: &str = include_str!("../../gateway-api-fields.txt");
const NAMED: &str = "does not understand";

/// The fields of Gateway API that close their part. All others are understood, or harmless.
const REFUSED: [&str; 7] = [
    "addresses.0.routability",
    "defaultScope",
    "listeners.0.filters.",
    "listeners.0.tls.options",
    "options",
    "useDefaultGateways",
    ".externalAuth.",
];

/// One object of each kind. All are in use, and the first item of each list is.
fn objects() -> Vec<Value> {
    let parent = |name: &str| json!([{ "namespace": "edge", "name": "all", "sectionName": name }]);
    let rules = json!([{ "backendRefs": [{ "name": "api", "port": 80 }] }]);
    let listener = |name: &str, port: u16| {
        json!({
            "name": name,
            "port": port,
            "protocol": name.to_uppercase(),
            "tls": { "mode": if name == "tls" { "Passthrough" } else { "Terminate" } },
            "allowedRoutes": { "namespaces": { "from": "All" } },
        })
    };
    let object = |kind: &str, namespace: &str, spec: Value| json!({ "kind": kind, "metadata": { "namespace": namespace, "name": "all" }, "spec": spec });
    let matches = json!([{ "headers": [{ "name": "a", "value": "b" }] }]);
    let calls = json!([{ "matches": matches, "backendRefs": rules[0]["backendRefs"] }]);
    let across = json!({ "namespace": "blog", "name": "web", "port": 80 });

    vec![
        object(
            "GatewayClass",
            "",
            json!({ "controllerName": "shoal/shoal" }),
        ),
        object(
            "Gateway",
            "edge",
            json!({
                "gatewayClassName": "all",
                "allowedListeners": { "namespaces": { "from": "All" } },
                "listeners": [listener("http", 80), listener("tls", 443), listener("tcp", 5432)],
            }),
        ),
        object(
            "ListenerSet",
            "edge",
            json!({ "parentRef": { "name": "all" }, "listeners": [listener("http", 81)] }),
        ),
        object(
            "HTTPRoute",
            "shop",
            json!({ "parentRefs": parent("http"), "rules": [{ "matches": matches, "backendRefs": [across] }] }),
        ),
        object(
            "GRPCRoute",
            "shop",
            json!({ "parentRefs": parent("http"), "rules": calls }),
        ),
        object(
            "TLSRoute",
            "shop",
            json!({ "parentRefs": parent("tls"), "rules": rules }),
        ),
        object(
            "TCPRoute",
            "shop",
            json!({ "parentRefs": parent("tcp"), "rules": rules }),
        ),
        object(
            "ReferenceGrant",
            "blog",
            json!({
                "from": [{
                    "group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "shop",
                }],
                "to": [{ "group": "", "kind": "Service" }],
            }),
        ),
        object(
            "BackendTLSPolicy",
            "blog",
            json!({
                "targetRefs": [{ "group": "", "kind": "Service", "name": "web" }],
                "validation": { "hostname": "web.test", "wellKnownCACertificates": "System" },
            }),
        ),
    ]
}

/// Returns all Events after a field of the object of `kind` has got `value`, unless it has one.
fn events_with(site: &mut Site, kind: &str, path: &str, value: Value) -> String {
    let usual = objects().into_iter().find(|object| object["kind"] == kind);
    let usual = usual.expect("an object of each kind");

    let mut changed = usual.clone();
    let field = path
        .split('.')
        .fold(&mut changed["spec"], |outer, step| match step {
            "0" if outer.is_array() => &mut outer[0],
            "0" => {
                *outer = json!([null]);
                &mut outer[0]
            }
            key => &mut outer[key],
        });
    if field.is_null() {
        *field = value;
    }

    site.put(changed);
    site.served();
    let notes = site.translator.notes().into_iter();
    let events = notes.map(|note| note.message + "\n").collect();

    site.put(usual);
    events
}

fn site_with_all_kinds() -> Site {
    let mut site = Site::new();
    for object in objects() {
        site.put(object);
    }
    site
}

fn fields() -> impl Iterator<Item = (&'static str, &'static str, Value)> {
    let lines = FIELDS.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        let value = serde_json::from_str(words[2]).expect("JSON");
        (words[0], words[1], value)
    })
}

#[test]
fn every_field_of_gateway_api_is_understood_or_refused() {
    let mut site = site_with_all_kinds();
    let mut wrong = Vec::new();
    for (kind, path, value) in fields() {
        let is_refused = REFUSED
            .iter()
            .any(|refused| match refused.starts_with('.') {
                true => path.contains(refused),
                false => path.starts_with(refused),
            });

        let events = events_with(&mut site, kind, path, value);
        if events.contains(NAMED) != is_refused || events.contains("cannot parse") {
            wrong.push(format!("{kind} {path}: {events}"));
        }
    }

    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_made_up_field_is_named_at_every_level() {
    let mut levels = BTreeSet::new();
    for (kind, path, _) in fields() {
        let starts = path.match_indices('.').map(|(dot, _)| &path[..=dot]);
        for level in starts.chain([""]) {
            // These two are named as a whole: as without effect, and as an invalid parameter.
            let is_named = level.contains("sessionPersistence")
                || (kind, level) == ("GatewayClass", "parametersRef.");
            if !is_named && !path[level.len()..].starts_with('0') {
                levels.insert((kind, level));
            }
        }
    }

    let mut site = site_with_all_kinds();
    levels.retain(|(kind, level)| {
        !events_with(&mut site, kind, &format!("{level}madeUp"), true.into()).contains(NAMED)
    });
    assert!(levels.is_empty(), "{levels:#?}");
}

fn two_rules(first: &str) -> String {
    let backend = "backendRefs: [{name: web, port: 80}]";
    let rules =
        format!("[{{matches: [{{path: {{value: /a}}}}], {backend}, {first}}}, {{{backend}}}]");
    http_route("shop/main", "shop.test", &rules)
}

#[test]
fn an_unknown_field_closes_only_its_rule_unless_it_is_empty_or_an_extension() {
    let mut site = Site::new();
    site.apply(&two_rules("guard: {kind: Login}"));
    site.check(&[("shop.test/a", "500"), ("shop.test/b", "shop/web")]);
    assert_has(
        &site.condition("HTTPRoute shop/main", "PartiallyInvalid"),
        "`spec.rules[0].guard`",
    );

    for harmless in ["guard: {}", "guard: {kinds: []}", "guard: ''", "x-guard: 1"] {
        site.apply(&two_rules(harmless));
        site.check(&[("shop.test/a", "shop/web")]);
    }
}

#[test]
fn the_default_of_the_installed_crd_is_harmless() {
    let mut site = Site::new();
    let rule = json!({ "properties": { "guard": { "default": "None" } } });
    let spec = json!({ "properties": { "rules": { "items": rule } } });
    let schema = json!({ "openAPIV3Schema": { "properties": { "spec": spec } } });
    site.store.put_draft(
        shoal_translate::objects::ObjectKind::CustomResourceDefinition,
        &json!({
            "metadata": { "name": "httproutes.gateway.networking.k8s.io" },
            "spec": { "versions": [{ "schema": schema }] },
        }),
    );

    site.apply(&two_rules("guard: None"));
    site.check(&[("shop.test/a", "shop/web")]);
    site.apply(&two_rules("guard: Login"));
    site.check(&[("shop.test/a", "500")]);
}

#[test]
fn a_listener_with_a_filter_keeps_its_host_from_a_wider_listener() {
    let mut site = Site::new();
    let all = "port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}";
    site.apply(&format!(
        "kind: Gateway\nmetadata: {{namespace: edge, name: main}}\n\
         spec: {{gatewayClassName: shoal, listeners: [{{name: any, {all}}}, \
         {{name: admin, hostname: admin.shop.test, filters: {{requests: [{{type: ExternalAuth}}]}}, \
         {all}}}]}}"
    ));
    let rules = "[{backendRefs: [{name: web, port: 80}]}]";
    site.apply(&http_route("shop/main", "*.shop.test", rules));

    site.check(&[("admin.shop.test/", "404"), ("www.shop.test/", "shop/web")]);
    let status = site.status("Gateway edge/main");
    assert_eq!(status["listeners"][0]["conditions"][0]["status"], "True");
    assert_eq!(status["listeners"][1]["conditions"][0]["status"], "False");
}

#[test]
fn an_unknown_field_closes_only_its_path_of_an_ingress() {
    let mut site = Site::new();
    let backend = "pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}";
    site.apply(&format!(
        "kind: Ingress\nmetadata: {{namespace: shop, name: main}}\n\
         spec: {{rules: [{{host: shop.test, http: {{paths: [{{path: /a, guard: 1, {backend}}}, \
         {{path: /, {backend}}}]}}}}]}}"
    ));

    site.check(&[
        ("http://shop.test/a", "503"),
        ("http://shop.test/b", "shop/web"),
    ]);
    assert_has(
        &site.events("Ingress shop/main"),
        "`spec.rules[0].http.paths[0].guard`",
    );
}

#[test]
fn a_rule_retries_its_codes_even_at_a_single_pod() {
    let mut site = Site::new();
    site.apply(&two_rules(
        "retry: {codes: [503], attempts: 3, backoff: 100ms}",
    ));

    let route = site.route("shop.test/a").expect("a route");
    let retry = route.retry_at(route.sides().next().expect("a service"));
    assert_eq!((retry.max, &retry.statuses[..]), (3, &[503][..]));
    assert_eq!(retry.backoff_min.as_millis(), 100);
    assert!(retry.same_endpoint);
}
