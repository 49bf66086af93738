//! TLSRoutes, TCPRoutes, `ssl-passthrough` and the chart's `tcpPorts` with a real API server. The
//! pods speak HTTP, so that a response tells which one was reached.

use super::{
    GROUP, INGRESSES, ROUTES, SECRETS, SLICES, add_service, all_have_status, define, listener, pod,
    route, secret, shop, slice,
};
use serde_json::{Value, json};
use shoal_tests::{
    Caller, Origin, ask,
    certificates::Authority,
    cluster::{Cluster, Node},
    kubernetes::{KubernetesCluster, pod_network},
    peers::printed,
    ports::require_more_addresses,
    wait::{eventually, until_some, within},
};
use std::{collections::BTreeSet, net::SocketAddr};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpListener,
};

const REQUEST: &str = "GET / HTTP/1.1\r\nhost: www.shop.test\r\n\r\n";

/// Starts a pod that presents its own certificate.
async fn secure_pod(authority: &Authority, names: &[&str], body: &'static str) -> Origin {
    let acceptor = authority.acceptor(&authority.issue(body, names), &["http/1.1"]);
    Origin::start_tls(acceptor, move |exchange| {
        Box::pin(exchange.answer("200 OK", "connection: close\r\n", body))
    })
    .await
}

/// Starts a pod that closes the connection after its response.
async fn plain_pod(body: &'static str) -> Origin {
    Origin::start(move |exchange| {
        Box::pin(exchange.answer("200 OK", "connection: close\r\n", body))
    })
    .await
}

/// Returns the body of the response to a request, up to its full stop, or `closed` without one.
async fn reached(mut caller: Caller) -> String {
    // A refused connection may be closed before the request is sent.
    let _ = caller.try_send(REQUEST).await;
    while !caller.wire.buffer.ends_with(b".") && matches!(caller.wire.fill().await, Ok(1..)) {}

    match String::from_utf8_lossy(&caller.wire.buffer).split_once("\r\n\r\n") {
        Some((_, body)) => body.into(),
        None => "closed".into(),
    }
}

async fn by_tcp(address: SocketAddr) -> String {
    within("a response", reached(Caller::connect(address).await)).await
}

async fn by_tls(trusted: &Authority, address: SocketAddr, name: &str) -> String {
    match trusted.try_call(address, name, None).await {
        Ok(caller) => within("a response", reached(caller)).await,
        Err(error) if error.to_string().contains("certificate") => "wrong certificate".into(),
        Err(_) => "closed".into(),
    }
}

async fn add_gateway(api: &KubernetesCluster, listeners: Value) {
    let gateway = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "metadata": { "name": "main" },
        "spec": { "gatewayClassName": "shoal", "listeners": listeners },
    });
    let path = format!("/apis/{GROUP}/v1/namespaces/shop/gateways");
    api.send("POST", &path, &gateway).await;
}

/// Adds a route to port 80 of each Service, and returns its path in the API.
async fn add_route(
    api: &KubernetesCluster,
    (kind, version): (&str, &str),
    hosts: &[&str],
    services: &[&str],
) -> String {
    let backend = |name: &&str| json!({ "name": name, "port": 80 });
    let rule = json!({ "backendRefs": services.iter().map(backend).collect::<Value>() });
    let route = json!({
        "apiVersion": format!("{GROUP}/{version}"),
        "kind": kind,
        "metadata": { "name": services[0] },
        "spec": { "parentRefs": [{ "name": "main" }], "hostnames": hosts, "rules": [rule] },
    });

    let plural = format!("{}s", kind.to_lowercase());
    let path = format!("/apis/{GROUP}/{version}/namespaces/shop/{plural}");
    api.send("POST", &path, &route).await;
    format!("{path}/{}", services[0])
}

async fn define_tunnel_routes(api: &KubernetesCluster, of_tls: &str, of_tcp: &str) {
    define(api, "TLSRoute", "tlsroutes", of_tls).await;
    define(api, "TCPRoute", "tcproutes", of_tcp).await;
    let wait = ["wait", "--for=condition=Established", "crd", "--all"];
    api.run("kubectl", &wait, "").await;
}

async fn port_of_gateway(node: &Node, port: u16) -> SocketAddr {
    let name = format!("k8s.shop.gateway.main_{port}");
    until_some("the Gateway's listener", || listener(node, &name)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_tcp_routes_are_relayed_beside_https() {
    check_routes_in_versions("v1", "v1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_of_older_crds_are_served_and_get_their_status() {
    check_routes_in_versions("v1alpha2", "v1alpha2").await;
}

async fn check_routes_in_versions(of_tls: &str, of_tcp: &str) {
    require_more_addresses();
    let (api, text) = shop().await;
    define_tunnel_routes(&api, of_tls, of_tcp).await;

    let (of_gateway, of_pods) = (Authority::new(), Authority::new());
    let vault = secure_pod(&of_pods, &["vault.shop.test"], "vault.").await;
    let (web, mqtt) = (plain_pod("web.").await, plain_pod("mqtt.").await);
    for (name, origin) in [("vault", &vault), ("web", &web), ("mqtt", &mqtt)] {
        add_service(&api, name, &[origin]).await;
    }
    let certificate = of_gateway.issue("shop", &["*.shop.test"]);
    api.send("POST", SECRETS, &secret(&certificate)).await;

    let ends = json!({ "certificateRefs": [{ "name": "tls" }] });
    let passes = json!({ "mode": "Passthrough" });
    let on_443 = |name: &str, protocol: &str, tls: &Value| {
        let host = format!("{name}.shop.test").replace("any.", "*.");
        json!({ "name": name, "port": 443, "protocol": protocol, "hostname": host, "tls": tls })
    };
    let listeners = json!([
        on_443("any", "HTTPS", &ends),
        on_443("mqtt", "TLS", &ends),
        on_443("vault", "TLS", &passes),
        on_443("idle", "TLS", &passes),
        { "name": "db", "port": 5432, "protocol": "TCP" },
    ]);
    add_gateway(&api, listeners).await;

    api.send("POST", ROUTES, &route("web", "/", "web")).await;
    let (tls, tcp) = (("TLSRoute", of_tls), ("TCPRoute", of_tcp));
    let paths = [
        add_route(&api, tls, &["vault.shop.test"], &["vault"]).await,
        add_route(&api, tls, &["mqtt.shop.test"], &["mqtt"]).await,
        add_route(&api, tcp, &[], &["mqtt", "missing"]).await,
    ];

    let cluster = Cluster::new();
    let seat = pod(&cluster, 1, &text, api.address.port());
    let node = seat.start_on(pod_network()).await;
    for path in &paths {
        eventually("an accepted route", async || {
            let route = api.send("GET", path, &Value::Null).await;
            route["status"]["parents"][0]["conditions"][0]["status"] == "True"
        })
        .await;
    }

    let https = port_of_gateway(&node, 443).await;
    assert_eq!(by_tls(&of_gateway, https, "www.shop.test").await, "web.");
    assert_eq!(by_tls(&of_gateway, https, "mqtt.shop.test").await, "mqtt.");
    assert_eq!(by_tls(&of_pods, https, "vault.shop.test").await, "vault.");
    assert_eq!(by_tls(&of_gateway, https, "idle.shop.test").await, "closed");

    // Half of the connections are for the missing Service.
    let db = port_of_gateway(&node, 5432).await;
    let mut ends = BTreeSet::new();
    for _ in 0..40 {
        ends.insert(by_tcp(db).await);
    }
    assert_eq!(Vec::from_iter(ends), ["closed", "mqtt."]);

    api.send("DELETE", &paths[0], &Value::Null).await;
    eventually("a closed name", async || {
        by_tls(&of_pods, https, "vault.shop.test").await == "closed"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_reaches_a_port_with_a_name_until_its_settings_refuse_the_caller() {
    require_more_addresses();
    let (api, text) = shop().await;
    define_tunnel_routes(&api, "v1", "v1").await;

    let (admin, data) = (plain_pod("admin.").await, plain_pod("data.").await);
    let ports = json!([
        { "name": "admin", "port": 81, "targetPort": "console" },
        { "name": "data", "port": 80, "targetPort": "sql" },
    ]);
    let service = json!({ "metadata": { "name": "db" }, "spec": { "ports": ports } });
    api.send("POST", "/api/v1/namespaces/shop/services", &service)
        .await;
    let mut pods = slice("db", &[&data]);
    pods["ports"] = json!([
        { "name": "admin", "port": admin.address.port() },
        { "name": "data", "port": data.address.port() },
    ]);
    api.send("POST", SLICES, &pods).await;

    let authority = Authority::new();
    let certificate = authority.issue("shop", &["db.shop.test"]);
    api.send("POST", SECRETS, &secret(&certificate)).await;
    let ends = json!({ "certificateRefs": [{ "name": "tls" }] });
    let listeners = json!([
        { "name": "tls", "port": 443, "protocol": "TLS", "tls": ends },
        { "name": "tcp", "port": 5432, "protocol": "TCP" },
    ]);
    add_gateway(&api, listeners).await;
    add_route(&api, ("TLSRoute", "v1"), &["db.shop.test"], &["db"]).await;
    add_route(&api, ("TCPRoute", "v1"), &[], &["db"]).await;

    let cluster = Cluster::new();
    let seat = pod(&cluster, 1, &text, api.address.port());
    let node = seat.start_on(pod_network()).await;
    let tls = port_of_gateway(&node, 443).await;
    let tcp = port_of_gateway(&node, 5432).await;
    let ends = async || {
        [
            by_tls(&authority, tls, "db.shop.test").await,
            by_tcp(tcp).await,
        ]
    };
    eventually("the port of the pods", async || {
        ends().await == ["data."; 2]
    })
    .await;

    let path = "/api/v1/namespaces/shop/configmaps";
    let settings =
        |keys: &str| json!({ "metadata": { "name": "own" }, "data": { "shoal.toml": keys } });
    api.send("POST", path, &settings("allow = ['192.0.2.0/24']"))
        .await;
    let annotate = [
        "annotate",
        "-n",
        "shop",
        "tlsroute/db",
        "tcproute/db",
        "shoal/settings=own",
    ];
    api.run("kubectl", &annotate, "").await;
    eventually("refused callers", async || ends().await == ["closed"; 2]).await;

    let wider = settings("allow = ['127.0.0.0/8']");
    api.send("PUT", &format!("{path}/own"), &wider).await;
    eventually("admitted callers", async || ends().await == ["data."; 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_whose_role_lacks_tls_and_tcp_routes_serves_the_rest_and_says_so() {
    require_more_addresses();
    let (api, text) = shop().await;
    define_tunnel_routes(&api, "v1", "v1").await;

    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles/shoal-shoal-objects";
    let role = api.send("GET", path, &Value::Null).await.to_string();
    let earlier = role
        .replace("tlsroutes", "others")
        .replace("tcproutes", "others");
    api.send("PUT", path, &serde_json::from_str(&earlier).expect("JSON"))
        .await;

    let web = plain_pod("web.").await;
    add_service(&api, "web", &[&web]).await;
    let listeners = json!([
        { "name": "http", "port": 80, "protocol": "HTTP" },
        { "name": "db", "port": 5432, "protocol": "TCP" },
    ]);
    add_gateway(&api, listeners).await;
    api.send("POST", ROUTES, &route("web", "/", "web")).await;
    add_route(&api, ("TCPRoute", "v1"), &[], &["web"]).await;

    let cluster = Cluster::new();
    let seat = pod(&cluster, 1, &text, api.address.port());
    let node = seat.start_on(pod_network()).await;
    node.until_ready().await;
    all_have_status(&api).await;

    assert_eq!(by_tcp(port_of_gateway(&node, 80).await).await, "web.");
    assert_eq!(by_tcp(port_of_gateway(&node, 5432).await).await, "closed");
    eventually("an Event", async || {
        let events = api.send("GET", "/api/v1/namespaces/shop/events", &Value::Null);
        events.await.to_string().contains("cannot list TCPRoutes")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ingress_is_passed_through_to_the_callers_that_its_annotations_admit() {
    let (api, text) = shop().await;
    let of_pods = Authority::new();
    let vault = secure_pod(&of_pods, &["*.shop.test"], "vault.").await;

    let all = [
        ("any", "backend-protocol", "HTTPS", "vault."),
        ("near", "allowlist-source-range", "127.0.0.0/8", "vault."),
        ("far", "allowlist-source-range", "10.0.0.0/8", "closed"),
        ("denied", "denylist-source-range", "127.0.0.0/8", "closed"),
        ("login", "auth-type", "basic", "closed"),
    ];
    for (name, annotation, value, _) in all {
        // With one Service, the wildcard would bypass the others, and so be closed.
        add_service(&api, name, &[&vault]).await;

        let host = format!("{name}.shop.test").replace("any.", "*.");
        let backend = json!({ "service": { "name": name, "port": { "number": 80 } } });
        let path = json!({ "path": "/", "pathType": "Prefix", "backend": backend });
        let annotations = json!({
            "nginx.ingress.kubernetes.io/ssl-passthrough": "true",
            format!("nginx.ingress.kubernetes.io/{annotation}"): value,
        });
        let spec = json!({
            "ingressClassName": "shoal",
            "tls": [{ "hosts": [host] }],
            "rules": [{ "host": host, "http": { "paths": [path] } }],
        });
        let metadata = json!({ "name": name, "annotations": annotations });
        api.send(
            "POST",
            INGRESSES,
            &json!({ "metadata": metadata, "spec": spec }),
        )
        .await;
    }

    let cluster = Cluster::new();
    let seat = pod(&cluster, 1, &text, api.address.port());
    let node = seat.start_on(pod_network()).await;
    node.until_ready().await;

    let https = listener(&node, "https").expect("a listener");
    for (name, _, _, expected) in all {
        let found = by_tls(&of_pods, https, &format!("{name}.shop.test")).await;
        assert_eq!(found, expected, "{name}");
    }
    assert_eq!(vault.connections(), 2);

    let routes = node.get("/v1/routes").await.text();
    assert!(routes.contains("k8s.shop.ingress.login_host0-tls"));

    let http = listener(&node, "main").expect("a listener");
    assert_eq!(ask(http, REQUEST).await.status, 308);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tcp_port_of_the_chart_leads_to_its_service_with_both_proxy_headers() {
    let (api, text) = shop().await;
    let db = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let service = json!({ "metadata": { "name": "db" }, "spec": { "ports": [{ "port": 5432 }] } });
    api.send("POST", "/api/v1/namespaces/shop/services", &service)
        .await;
    let slice = json!({
        "metadata": { "name": "db", "labels": { "kubernetes.io/service-name": "db" } },
        "addressType": "IPv4",
        "ports": [{ "port": db.local_addr().expect("an address").port() }],
        "endpoints": [{ "addresses": ["10.1.0.1"] }],
    });
    api.send("POST", SLICES, &slice).await;

    let values = "{endpointNamespaces: [shop], networkPolicy: {enabled: true}, tcpPorts: [{port: \
                  543, service: 'shop/db:5432', allow: [192.0.2.0/24], acceptProxyProtocol: \
                  [127.0.0.0/8], sendProxyProtocol: v1}]}";
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/shoal");
    let upgrade = [
        "upgrade",
        "shoal",
        chart,
        "--namespace=shoal",
        "--no-hooks",
        "--reuse-values",
        "--values=-",
    ];
    printed(&api.run("helm", &upgrade, values).await);

    let get = async |path: &str| api.send("GET", path, &Value::Null).await;
    let service = get("/api/v1/namespaces/shoal/services/shoal").await;
    let pods = get("/apis/apps/v1/namespaces/shoal/statefulsets/shoal").await;
    let of_pods = &pods["spec"]["template"]["spec"]["containers"][0]["ports"][2];
    assert_eq!(service["spec"]["ports"][2]["port"], 543);
    assert_eq!(service["spec"]["ports"][2]["targetPort"], of_pods["name"]);

    // The node gets the chart's tables for the port, on loopback.
    let map = get("/api/v1/namespaces/shoal/configmaps/shoal").await;
    let file = map["data"]["shoal.toml"].as_str().expect("the node's file");
    let start = file.find("[listen.tcp-543]").expect("a listener");
    let tables = &file[start..file.find("[kubernetes]").expect("a later table")];
    let bind = format!("0.0.0.0:{}", of_pods["containerPort"]);
    assert!(tables.contains(&bind), "{tables}");
    let text = tables.replace(&bind, "127.0.0.1:0") + &text;

    let cluster = Cluster::new();
    let seat = pod(&cluster, 1, &text, api.address.port());
    let node = seat.start_on(pod_network()).await;
    node.until_ready().await;
    let address = listener(&node, "tcp-543").expect("a listener");

    let mut stranger = Caller::connect(address).await;
    stranger
        .send("PROXY TCP4 198.51.100.7 192.0.2.1 4000 543\r\n")
        .await;
    assert_eq!(stranger.end().await, b"");

    let mut caller = Caller::connect(address).await;
    caller
        .send("PROXY TCP4 192.0.2.7 192.0.2.1 4000 543\r\n")
        .await;
    let (stream, _) = within("a connection", db.accept())
        .await
        .expect("it is accepted");
    let (mut stream, mut header) = (BufReader::new(stream), String::new());
    within("a header", stream.read_line(&mut header))
        .await
        .expect("it is read");
    assert_eq!(header, "PROXY TCP4 192.0.2.7 192.0.2.1 4000 543\r\n");
}
