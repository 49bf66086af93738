//! Tests that TLSRoutes and TCPRoutes relay the connections of their listeners, and no others.

use super::{Host, Site, assert_has, http_route};
use crate::Files;
use config::EndpointProtocol;
use serde_json::{Value, json};
use shoal_translate::objects::{ObjectKind, convert_objects};

const GATEWAY: &str = "Gateway edge/main";

/// Returns a listener for all namespaces. `protocol` may also be `Passthrough`.
fn listener(name: &str, port: u16, protocol: &str, host: &str) -> Value {
    let tls = match protocol {
        "Passthrough" => json!({ "mode": protocol }),
        "HTTPS" | "TLS" => json!({ "certificateRefs": [{ "name": "tls" }] }),
        _ => Value::Null,
    };

    json!({
        "name": name,
        "port": port,
        "protocol": protocol.replace("Passthrough", "TLS"),
        "hostname": host,
        "tls": tls,
        "allowedRoutes": { "namespaces": { "from": "All" } },
    })
}

fn site_with(own: &str, mut spec: Value) -> Site {
    let mut site = Site::with(own);
    site.apply(
        "{kind: Secret, metadata: {namespace: edge, name: tls}, data: {tls.crt: a, tls.key: k, \
         ca.crt: c}}",
    );

    spec["gatewayClassName"] = "shoal".into();
    let metadata = json!({ "namespace": "edge", "name": "main" });
    site.put(json!({ "kind": "Gateway", "metadata": metadata, "spec": spec }));
    site
}

fn site(listeners: &[Value]) -> Site {
    site_with("", json!({ "listeners": listeners }))
}

/// Returns a route of `object`, written `KIND NAMESPACE/NAME`, to port 80 of `service`.
fn route(object: &str, hosts: &[&str], service: &str) -> Value {
    let key = super::key(object);
    json!({
        "kind": key.kind.name(),
        "metadata": { "namespace": key.namespace, "name": key.name },
        "spec": {
            "parentRefs": [{ "namespace": "edge", "name": "main" }],
            "hostnames": hosts,
            "rules": [{ "backendRefs": [{ "name": service, "port": 80 }] }],
        },
    })
}

/// Returns the kinds, the number of routes, and the reason of `Accepted` of each listener.
fn listener_statuses(site: &mut Site) -> Vec<String> {
    let describe = |listener: &Value| {
        let kind = &listener["supportedKinds"][0]["kind"];
        let reason = &listener["conditions"][0]["reason"];
        format!("{kind} {} {reason}", listener["attachedRoutes"]).replace('"', "")
    };

    let status = site.status(GATEWAY);
    let listeners = status["listeners"].as_array().expect("a list");
    listeners.iter().map(describe).collect()
}

#[test]
fn the_oldest_tcp_route_gets_the_listener_and_without_one_it_is_closed() {
    let mut site = site(&[listener("db", 5432, "TCP", "")]);
    site.check_connections("5432-tcp", &[("", "closed")]);

    site.put(route("TCPRoute shop/db", &[], "web"));
    site.put(route("TCPRoute blog/db", &[], "web"));
    site.check_connections("5432-tcp", &[("", "relays to shop/web")]);
    assert_eq!(listener_statuses(&mut site), ["TCPRoute 2 Accepted"]);
    assert_has(&site.condition("TCPRoute blog/db", "Accepted"), "True");
    assert_has(&site.events("TCPRoute blog/db"), "go to TCPRoute shop/db");
    assert_eq!(site.events("TCPRoute shop/db") + &site.events(GATEWAY), "");

    site.delete("Service shop/web");
    site.check_connections("5432-tcp", &[("", "closed")]);

    site.delete("TCPRoute shop/db");
    site.check_connections("5432-tcp", &[("", "relays to blog/web")]);
}

#[test]
fn a_name_goes_to_its_most_specific_listener_whatever_its_protocol_is() {
    let mut site = site(&[
        listener("any", 443, "Passthrough", "*.test"),
        listener("web", 443, "HTTPS", "*.shop.test"),
        listener("mqtt", 443, "TLS", "mqtt.shop.test"),
        listener("idle", 443, "Passthrough", "idle.shop.test"),
    ]);

    let mut wide = route("TLSRoute blog/wide", &["*.test", "a.shop.test"], "web");
    wide["spec"]["parentRefs"][0]["sectionName"] = "any".into();
    site.put(wide);
    site.put(route("TLSRoute shop/mqtt", &["mqtt.shop.test"], "api"));
    let rules = "[{backendRefs: [{name: web, port: 80}]}]";
    site.apply(&http_route("shop/web", "*.shop.test", rules));

    site.check_connections(
        "443-tls",
        &[
            ("a.b.test", "passes to blog/web"),
            ("mqtt.shop.test", "relays to shop/api"),
            ("idle.shop.test", "closed"),
            ("a.shop.test", "no tunnel"),
            ("other.example", "no tunnel"),
        ],
    );
    site.check(&[("a.shop.test/", "shop/web")]);
}

#[test]
fn a_route_without_hostnames_takes_no_name_of_an_https_listener() {
    let any = listener("any", 443, "Passthrough", "");
    let mut alone = site(std::slice::from_ref(&any));
    alone.put(route("TLSRoute blog/all", &[], "web"));
    alone.check_connections("443-tls", &[("shop.test", "passes to blog/web")]);

    let mut shared = site(&[any, listener("web", 443, "HTTPS", "shop.test")]);
    shared.put(route("TLSRoute blog/all", &[], "web"));
    shared.check_connections("443-tls", &[("shop.test", "no tunnel")]);
    let accepted = shared.condition("TLSRoute blog/all", "Accepted");
    assert_has(&accepted, "False NoMatchingListenerHostname");
}

#[test]
fn listeners_that_cannot_share_a_port_or_a_host_conflict() {
    let mut site = site(&[
        listener("web", 443, "HTTPS", "shop.test"),
        listener("same", 443, "Passthrough", "shop.test"),
        listener("raw", 443, "TCP", ""),
        listener("db", 5432, "TCP", ""),
        listener("again", 5432, "TCP", ""),
        listener("plain", 5432, "HTTP", ""),
    ]);

    let expected = [
        "HTTPRoute 0 Accepted",
        "TLSRoute 0 HostnameConflict",
        "TCPRoute 0 ProtocolConflict",
        "TCPRoute 0 Accepted",
        "TCPRoute 0 HostnameConflict",
        "HTTPRoute 0 ProtocolConflict",
    ];
    assert_eq!(listener_statuses(&mut site), expected);
}

#[test]
fn a_route_that_cannot_be_served_keeps_its_name_from_a_wildcard() {
    let backend = json!({ "name": "web", "port": 80 });
    let foreign = json!({ "name": "web", "namespace": "blog", "port": 80 });
    let twice = json!([{ "backendRefs": [backend] }, { "backendRefs": [backend] }]);
    let only = |backend: Value| json!([{ "backendRefs": [backend] }]);

    for (rules, condition, expected) in [
        (
            only(json!({ "name": "gone", "port": 80 })),
            "ResolvedRefs",
            "False BackendNotFound",
        ),
        (
            only(json!({ "kind": "Pod", "name": "web" })),
            "ResolvedRefs",
            "False InvalidKind",
        ),
        (only(foreign), "ResolvedRefs", "False RefNotPermitted"),
        (
            only(json!({ "name": "web", "port": 80, "weight": 0 })),
            "Accepted",
            "True",
        ),
        (json!([]), "Accepted", "True"),
        (twice, "Accepted", "False UnsupportedValue"),
    ] {
        let mut site = site(&[listener("any", 443, "Passthrough", "")]);
        site.put(route("TLSRoute blog/wide", &["*.test"], "web"));
        let mut broken = route("TLSRoute shop/db", &["db.test"], "web");
        broken["spec"]["rules"] = rules;
        site.put(broken);

        let cases = [("db.test", "closed"), ("a.test", "passes to blog/web")];
        site.check_connections("443-tls", &cases);
        assert_has(&site.condition("TLSRoute shop/db", condition), expected);
    }
}

#[test]
fn a_grant_opens_a_service_only_to_the_kind_that_it_names() {
    let mut site = site(&[
        listener("db", 5432, "TCP", ""),
        listener("any", 443, "Passthrough", ""),
    ]);
    site.apply(
        "{kind: ReferenceGrant, metadata: {namespace: blog, name: db}, spec: {from: [{group: \
         gateway.networking.k8s.io, kind: TCPRoute, namespace: shop}], to: [{kind: Service}]}}",
    );

    for (object, hosts) in [
        ("TCPRoute shop/db", &[][..]),
        ("TLSRoute shop/db", &["db.test"]),
    ] {
        let mut route = route(object, hosts, "web");
        route["spec"]["rules"][0]["backendRefs"][0]["namespace"] = "blog".into();
        site.put(route);
    }

    site.check_connections("5432-tcp", &[("", "relays to blog/web")]);
    site.check_connections("443-tls", &[("db.test", "closed")]);
}

#[test]
fn passthrough_is_closed_on_a_port_that_requires_client_certificates() {
    let validation = json!({ "caCertificateRefs": [{ "kind": "Secret", "name": "tls" }] });
    let listeners = [
        listener("db", 443, "Passthrough", "db.test"),
        listener("web", 443, "HTTPS", "*.test"),
        listener("exempt", 8443, "Passthrough", "db.test"),
    ];
    let frontend =
        json!({ "default": { "validation": validation }, "perPort": [{ "port": 8443 }] });
    let mut site = site_with(
        "",
        json!({ "listeners": listeners, "tls": { "frontend": frontend } }),
    );
    site.put(route("TLSRoute shop/db", &["db.test"], "web"));

    site.check_connections(
        "443-mtls",
        &[("db.test", "closed"), ("a.test", "no tunnel")],
    );
    site.check_connections("8443-tls", &[("db.test", "passes to shop/web")]);
    assert_eq!(
        listener_statuses(&mut site)[0],
        "TLSRoute 1 UnsupportedValue"
    );
}

#[test]
fn the_settings_of_a_gateway_protect_its_tunnels_or_close_them() {
    let basic = "[auth.staff]\ntype = 'basic'\nfile = 'secret:tls/tls.key'";
    for (settings, expected) in [
        (
            "allow = ['10.0.0.0/8']\ncache = true\nmax_body = '1MiB'",
            "relays to shop/web",
        ),
        ("limit = '5/s per header:x-user'", "closed"),
        ("require = 'method == \"GET\"'", "closed"),
        (basic, "closed"),
    ] {
        let reference = json!({ "kind": "ConfigMap", "name": "all" });
        let spec = json!({
            "listeners": [listener("db", 5432, "TCP", "")],
            "infrastructure": { "parametersRef": reference },
        });
        let mut site = site_with("", spec);
        site.settings("edge/all", settings);
        site.put(route("TCPRoute shop/db", &[], "web"));

        assert_eq!(site.events(GATEWAY), "", "{settings}");
        site.check_connections("5432-tcp", &[("", expected)]);
        let tunnel = site.tunnel("5432-tcp", "").expect("a tunnel");
        assert!(expected == "closed" || tunnel.protection().has_guards());
    }
}

#[test]
fn a_provider_of_certificates_works_only_where_a_listener_asks_for_them() {
    let validation = json!({ "caCertificateRefs": [{ "kind": "Secret", "name": "tls" }] });
    let of_port = json!({ "port": 443, "tls": { "validation": validation } });
    let spec = json!({
        "listeners": [listener("asks", 443, "TLS", ""), listener("open", 8443, "TLS", "")],
        "tls": { "frontend": { "perPort": [of_port] } },
        "infrastructure": { "parametersRef": { "kind": "ConfigMap", "name": "all" } },
    });
    let mut site = site_with("", spec);
    site.settings("edge/all", "[auth.devices]\ntype = 'mtls'");
    site.put(route("TLSRoute shop/db", &["db.test"], "web"));

    site.check_connections("443-mtls", &[("db.test", "relays to shop/web")]);
    site.check_connections("8443-tls", &[("db.test", "closed")]);
}

#[test]
fn a_backend_tls_policy_encrypts_only_what_is_not_passed_through() {
    let mut site = site(&[
        listener("ends", 8883, "TLS", ""),
        listener("passes", 443, "Passthrough", ""),
    ]);
    site.add_pod("shop/web");
    site.apply(
        "{kind: BackendTLSPolicy, metadata: {namespace: shop, name: web}, spec: {targetRefs: \
         [{kind: Service, name: web}], validation: {hostname: web.test, wellKnownCACertificates: \
         System}}}",
    );
    site.put(route("TLSRoute shop/db", &["db.test"], "web"));

    let served = site.served();
    for (listener, has_tls) in [("8883-tls", true), ("443-tls", false)] {
        let tunnel = site.tunnel(listener, "db.test").expect("a tunnel");
        let name = &tunnel.sides().next().expect("a service").name;
        let service = served.services.iter().find(|it| it.name == *name);
        let service = service.expect("it is served");
        assert_eq!(service.protocol, EndpointProtocol::Tcp);
        assert_eq!(service.endpoints[0].tls, has_tls);
    }
}

#[test]
fn a_tls_route_takes_no_host_that_another_namespace_owns() {
    let listeners = [
        listener("web", 443, "HTTPS", ""),
        listener("any", 8443, "Passthrough", ""),
    ];
    let mut site = site_with("shared_hosts = false", json!({ "listeners": listeners }));
    site.apply(&http_route(
        "shop/web",
        "shop.test",
        "[{backendRefs: [{name: web, port: 80}]}]",
    ));
    site.put(route(
        "TLSRoute blog/db",
        &["shop.test", "blog.test"],
        "web",
    ));

    let cases = [("shop.test", "closed"), ("blog.test", "passes to blog/web")];
    site.check_connections("8443-tls", &cases);
    assert_has(
        &site.events("TLSRoute blog/db"),
        "belongs to namespace `shop`",
    );
}

#[test]
fn a_gateway_is_told_if_the_routes_for_its_listener_cannot_be_listed() {
    let mut site = site(&[listener("db", 5432, "TCP", "")]);
    site.store.set_unknown(ObjectKind::TlsRoute, "");
    assert_eq!(site.events(GATEWAY), "");

    site.store.set_unknown(ObjectKind::TcpRoute, "");
    assert_has(&site.events(GATEWAY), "cannot list TCPRoutes");
    site.check_connections("5432-tcp", &[("", "closed")]);
}

#[test]
fn convert_assumes_a_listener_of_the_right_protocol_for_each_route() {
    let mut routes = [
        route("TCPRoute shop/db", &[], "db"),
        route("TCPRoute shop/mqtt", &[], "mqtt"),
        route("TLSRoute shop/vault", &["vault.test"], "vault"),
    ];
    routes[1]["spec"]["parentRefs"][0]["sectionName"] = "mqtt".into();

    let report = convert_objects(&routes, &Host(Files::default()), Site::new().now);
    let report = report.expect("they are read");
    assert_eq!((report.all, report.working), (3, 3), "{}", report.text);
    assert_has(&report.text, "[[tunnel]]");
}

#[test]
fn the_settings_of_a_route_protect_it_or_close_it() {
    let office = "allow = ['10.0.0.0/8']";
    let logs = "access_log = false";
    let locked = format!("{office}\nlocked = ['allow']");

    for (for_gateway, own, refusal) in [
        (logs, Some(office), None),
        (&*locked, Some("limit = '5/s per client_ip'"), None),
        (&locked, Some("allow = ['0.0.0.0/0']"), Some("`allow`")),
        (logs, Some("cache = true"), Some("`cache`")),
        (
            logs,
            Some("require = 'method == \"GET\"'"),
            Some("only HTTP requests"),
        ),
        (logs, None, Some("ConfigMap shop/own")),
    ] {
        for (object, hosts, socket) in [
            ("TCPRoute shop/db", &[][..], "5432-tcp"),
            ("TLSRoute shop/db", &["db.test"], "443-tls"),
        ] {
            let spec = json!({
                "listeners": [listener("db", 5432, "TCP", ""), listener("any", 443, "Passthrough", "")],
                "infrastructure": { "parametersRef": { "kind": "ConfigMap", "name": "all" } },
            });
            let mut site = site_with("", spec);
            site.settings("edge/all", for_gateway);
            if let Some(own) = own {
                site.settings("shop/own", own);
            }

            let mut route = route(object, hosts, "web");
            site.put(route.clone());
            assert_has(&site.connection(socket, "db.test"), "to shop/web");
            route["metadata"]["annotations"] = json!({ "shoal/settings": "own" });
            site.put(route);

            let resolved = site.condition(object, "ResolvedRefs");
            if let Some(refusal) = refusal {
                site.check_connections(socket, &[("db.test", "closed")]);
                assert_has(&resolved, "False InvalidSettings");
                assert_has(&site.events(object), refusal);
            } else {
                assert_has(&site.connection(socket, "db.test"), "to shop/web");
                let tunnel = site.tunnel(socket, "db.test").expect("a tunnel");
                assert!(tunnel.protection().is_protected(), "{own:?}");
            }
        }
    }
}

#[test]
fn an_open_route_to_the_port_of_a_protected_one_is_closed_unless_it_says_so() {
    let mut site = site(&[
        listener("db", 5432, "TCP", ""),
        listener("web", 80, "HTTP", ""),
    ]);
    site.settings("shop/office", "allow = [\"10.0.0.0/8\"]");
    site.settings("shop/open", "allow = []");
    let mut tunnel = route("TCPRoute shop/db", &[], "web");
    site.put(tunnel.clone());
    site.put(route("TCPRoute shop/younger", &[], "api"));

    let mut protected = route("HTTPRoute shop/admin", &["shop.test"], "web");
    protected["metadata"]["annotations"] = json!({ "shoal/settings": "office" });
    site.put(protected);
    site.check_connections("5432-tcp", &[("", "closed")]);
    assert_has(&site.condition("TCPRoute shop/db", "Accepted"), "False");
    assert_has(&site.events("TCPRoute shop/db"), "HTTPRoute shop/admin");

    tunnel["metadata"]["annotations"] = json!({ "shoal/settings": "open" });
    site.put(tunnel);
    site.check_connections("5432-tcp", &[("", "relays to shop/web")]);
}

#[test]
fn the_denied_networks_of_a_route_add_to_those_of_its_gateway() {
    for (own, count) in [
        ("deny = [\"10.0.0.2\"]", 2),
        ("deny = [\"10.0.0.2\"]\ninherit = false", 1),
        ("deny = []", 0),
    ] {
        let spec = json!({
            "listeners": [listener("db", 5432, "TCP", "")],
            "infrastructure": { "parametersRef": { "kind": "ConfigMap", "name": "all" } },
        });
        let mut site = site_with("", spec);
        site.settings("edge/all", "deny = [\"10.0.0.1\"]");
        site.settings("shop/own", own);
        let mut route = route("TCPRoute shop/db", &[], "web");
        route["metadata"]["annotations"] = json!({ "shoal/settings": "own" });
        site.put(route);

        assert_has(&site.connection("5432-tcp", ""), "to shop/web");
        assert_eq!(
            site.tunnel("5432-tcp", "").unwrap().networks.deny.len(),
            count,
            "{own}"
        );
    }
}
