//! Gateways, routes and Ingresses in a real API server. Its definitions keep unknown fields and set
//! no defaults. Pods are origins on loopback.

mod tunnels;
mod upgrade;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use lifecycle::reload::{ConfigFiles, ReloadOutcome};
use serde_json::{Value, json};
use shoal_tests::{
    Caller, Origin, ask,
    certificates::{Authority, Files},
    cluster::{Cluster, Node, Seat, all_see_all},
    kubernetes::{KubernetesCluster, pod_network},
    ports::require_more_addresses,
    wait::{eventually, eventually_some, until},
    websocket::{echo, echoing, hello},
};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::sync::mpsc;

const GROUP: &str = "gateway.networking.k8s.io";
const ROUTES: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/shop/httproutes";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/shop/ingresses";
const SECRETS: &str = "/api/v1/namespaces/shop/secrets";

/// Installs a CRD that serves one version.
async fn define(api: &KubernetesCluster, kind: &str, plural: &str, version: &str) {
    let schema = json!({
        "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
    });
    let definition = json!({
        "metadata": {
            "name": format!("{plural}.{GROUP}"),
            "annotations": { "api-approved.kubernetes.io": "unapproved, for a test" },
        },
        "spec": {
            "group": GROUP,
            "names": { "kind": kind, "plural": plural },
            "scope": if kind == "GatewayClass" { "Cluster" } else { "Namespaced" },
            "versions": [
                {
                    "name": version,
                    "served": true,
                    "storage": true,
                    "schema": schema,
                    "subresources": { "status": {} },
                },
            ],
        },
    });

    api.send(
        "POST",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &definition,
    )
    .await;
}

/// A cluster with the rights that the chart gives, and with the namespace `shop`. The nodes' file
/// for it follows.
async fn shop() -> (KubernetesCluster, String) {
    let api = KubernetesCluster::start().await;
    for (kind, plural) in [
        ("GatewayClass", "gatewayclasses"),
        ("Gateway", "gateways"),
        ("HTTPRoute", "httproutes"),
    ] {
        define(&api, kind, plural, "v1").await;
    }

    for name in ["shop", "shoal"] {
        api.send(
            "POST",
            "/api/v1/namespaces",
            &json!({ "metadata": { "name": name } }),
        )
        .await;
    }

    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/shoal");
    let values =
        "region=eu,image.repository=shoal,gatewayApi.enabled=true,ingressController.enabled=true";
    api.run(
        "kubectl",
        &["wait", "--for=condition=Established", "crd", "--all"],
        "",
    )
    .await;

    shoal_tests::peers::printed(
        &api.run(
            "helm",
            &[
                "install",
                "shoal",
                chart,
                "--namespace=shoal",
                "--no-hooks",
                "--set",
                values,
            ],
            "",
        )
        .await,
    );

    let text = format!(
        "[listen.main]\nbind = \"127.0.0.1:0\"\n[listen.https]\nbind = \"127.0.0.1:0\"\n\
         tls = \"ingress\"\n\
         [kubernetes]\nserver = {:?}\ntoken = {:?}\nca = {:?}\n\
         ingress.listen = [\"main\", \"https\"]\n\
         gateway.service = {{ namespace = \"shoal\", selector.app = \"shoal\", type = \
         \"ClusterIP\" }}\n",
        api.url(),
        api.token_file("shoal", "shoal").await,
        api.ca(),
    );

    (api, text)
}

/// Each pod has an address of its own, as the ports for Gateways are the same on all.
fn pod(cluster: &Cluster, number: u8, text: &str, network: u16) -> Seat {
    let [high, low] = network.to_be_bytes();
    cluster
        .enrolled(&format!("pod{number}"), "eu")
        .with(&format!(
            "{text}gateway.bind = \"127.{high}.{low}.{number}:20000\"\n"
        ))
}

fn listener(node: &Node, start: &str) -> Option<SocketAddr> {
    node.running()
        .addresses()
        .iter()
        .find(|(name, _)| name.as_str().starts_with(start))
        .map(|(_, address)| *address)
}

async fn add_service(api: &KubernetesCluster, name: &str, origins: &[&Origin]) {
    let service = json!({ "metadata": { "name": name }, "spec": { "ports": [{ "port": 80 }] } });
    api.send("POST", "/api/v1/namespaces/shop/services", &service)
        .await;
    api.send("POST", SLICES, &slice(name, origins)).await;
}

fn slice(service: &str, origins: &[&Origin]) -> Value {
    let pod = |origin: &&Origin| {
        json!({
            "addresses": [origin.address.ip().to_string().replace("127.0.0", "10.1.0")],
        })
    };

    json!({
        "metadata": { "name": service, "labels": { "kubernetes.io/service-name": service } },
        "addressType": "IPv4",
        "ports": [{ "port": origins[0].address.port() }],
        "endpoints": origins.iter().map(pod).collect::<Value>(),
    })
}

fn secret(files: &Files) -> Value {
    let encoded = |path| STANDARD.encode(std::fs::read(path).expect("a file"));
    json!({
        "metadata": { "name": "tls" },
        "data": { "tls.crt": encoded(&files.cert), "tls.key": encoded(&files.key) },
    })
}

fn route(name: &str, path: &str, service: &str) -> Value {
    let rule = json!({
        "matches": [{ "path": { "value": path } }],
        "backendRefs": [{ "name": service, "port": 80 }],
    });
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "HTTPRoute",
        "metadata": { "name": name },
        "spec": { "parentRefs": [{ "name": "main" }], "rules": [rule] },
    })
}

/// Waits until every route has a status for its generation.
async fn all_have_status(api: &KubernetesCluster) -> Value {
    let is_current = |route: &Value| {
        route["status"]["parents"][0]["conditions"][0]["observedGeneration"]
            == route["metadata"]["generation"]
    };

    eventually_some("the status of all routes", async || {
        let routes = api.send("GET", ROUTES, &Value::Null).await["items"].take();
        routes
            .as_array()
            .expect("a list")
            .iter()
            .all(is_current)
            .then_some(routes)
    })
    .await
}

/// Calls on a kept connection, and on a new one after every twenty requests. Returns their number.
async fn call_until(
    is_over: Arc<AtomicBool>,
    authority: Arc<Authority>,
    address: SocketAddr,
) -> usize {
    let mut count = 0;
    while !is_over.load(Relaxed) {
        let mut caller = authority.call(address, "shop.test").await;
        for _ in 0..20 {
            let answer = caller
                .ask("GET /cart HTTP/1.1\r\nhost: shop.test\r\n\r\n")
                .await;
            assert_eq!(answer.status, 200, "{}", answer.text());
            count += 1;
        }
    }

    count
}

#[tokio::test(flavor = "multi_thread")]
async fn three_pods_fail_no_request_during_many_changes_and_one_writes_in_place_of_another() {
    require_more_addresses();
    let changes: usize =
        std::env::var("SHOAL_CHANGES").map_or(100, |number| number.parse().expect("a number"));
    let (api, text) = shop().await;
    let authority = Arc::new(Authority::new());
    let cluster = Cluster::new();
    let origins = Origin::siblings::<3>().await;
    let chat = echoing().await;
    add_service(&api, "web", &[&origins[0]]).await;
    add_service(&api, "chat", &[&chat]).await;

    api.send(
        "POST",
        SECRETS,
        &secret(&authority.issue("shop", &["shop.test"])),
    )
    .await;

    let https = json!({
        "name": "https",
        "port": 443,
        "protocol": "HTTPS",
        "tls": { "certificateRefs": [{ "name": "tls" }] },
    });

    let gateway = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "metadata": { "name": "main" },
        "spec": { "gatewayClassName": "shoal", "listeners": [https] },
    });
    api.send(
        "POST",
        &format!("/apis/{GROUP}/v1/namespaces/shop/gateways"),
        &gateway,
    )
    .await;
    api.send("POST", ROUTES, &route("web", "/", "web")).await;
    api.send("POST", ROUTES, &route("chat", "/chat", "chat"))
        .await;

    let mut nodes = vec![
        pod(&cluster, 1, &text, api.address.port())
            .start_on(pod_network())
            .await,
    ];

    for number in [2, 3] {
        nodes.push(
            pod(&cluster, number, &text, api.address.port())
                .joins(&nodes[0])
                .start_on(pod_network())
                .await,
        );
    }

    all_see_all(&nodes.iter().collect::<Vec<_>>()).await;
    until("the Gateway's listener on all pods", || {
        nodes.iter().all(|node| listener(node, "k8s.").is_some())
    })
    .await;

    let addresses: Vec<SocketAddr> = nodes
        .iter()
        .filter_map(|node| listener(node, "k8s."))
        .collect();
    assert!(
        addresses
            .iter()
            .all(|address| address.port() == addresses[0].port()),
        "{addresses:?}"
    );

    let mut socket: Caller = authority.call(addresses[0], "shop.test").await;
    socket.send(hello("/chat")).await;
    assert_eq!(shoal_tests::caller::status(&socket.head().await), 101);

    let is_over = Arc::new(AtomicBool::new(false));
    let callers: Vec<_> = addresses
        .iter()
        .map(|address| tokio::spawn(call_until(is_over.clone(), authority.clone(), *address)))
        .collect();

    for change in 0..changes {
        let round = change / 5;
        let (method, path, object) = match change % 5 {
            0 => (
                "POST",
                ROUTES.into(),
                route(&format!("other{round}"), &format!("/other{round}"), "web"),
            ),
            1 => (
                "PATCH",
                format!("{SLICES}/web"),
                slice("web", &[&origins[round % 3]]),
            ),
            2 => (
                "PATCH",
                format!("{SECRETS}/tls"),
                secret(&authority.issue("shop", &["shop.test"])),
            ),
            3 if round % 2 == 0 => (
                "PATCH",
                format!("{ROUTES}/web"),
                route("web", if round % 4 == 0 { "/cart" } else { "/" }, "web"),
            ),
            3 => (
                "PATCH",
                format!("{ROUTES}/chat"),
                route("chat", &format!("/chat{round}"), "chat"),
            ),
            _ if round % 2 == 0 => ("DELETE", format!("{ROUTES}/other{round}"), Value::Null),
            _ => (
                "PATCH",
                format!("{SLICES}/web"),
                slice("web", &[&origins[round % 3], &origins[(round + 1) % 3]]),
            ),
        };

        api.send(method, &path, &object).await;
        echo(&mut socket, "still there").await;
    }

    all_have_status(&api).await;
    is_over.store(true, Relaxed);
    for caller in callers {
        let count = caller.await.expect("no request has failed");
        assert!(count > 0, "no request came during {changes} changes");
    }

    assert!(origins.iter().all(|origin| origin.count() > 0));

    // Each pod is the first writer of some of twenty routes.
    nodes.pop().expect("a node").kill().await;

    for number in 0..20 {
        api.send(
            "POST",
            ROUTES,
            &route(&format!("late{number}"), &format!("/late{number}"), "web"),
        )
        .await;
    }

    all_have_status(&api).await;
    echo(&mut socket, "still there").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ingress_is_served_named_and_kept_through_a_restart_without_the_api_server() {
    let (mut api, text) = shop().await;
    let authority = Authority::new();
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    add_service(&api, "web", &[&origin]).await;

    api.send(
        "POST",
        SECRETS,
        &secret(&authority.issue("shop", &["shop.test"])),
    )
    .await;

    let ingress = |name: &str, path: &str, (annotation, value): (&str, &str)| {
        let path = json!({
            "path": path,
            "pathType": "ImplementationSpecific",
            "backend": { "service": { "name": "web", "port": { "number": 80 } } },
        });

        json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": {
                "name": name,
                "namespace": "shop",
                "annotations": { format!("nginx.ingress.kubernetes.io/{annotation}"): value },
            },
            "spec": {
                "ingressClassName": "shoal",
                "tls": [{ "hosts": ["shop.test"], "secretName": "tls" }],
                "rules": [{ "host": "shop.test", "http": { "paths": [path] } }],
            },
        })
    };

    api.send(
        "POST",
        INGRESSES,
        &ingress("web", "/web(/|$)(.*)", ("rewrite-target", "/$2")),
    )
    .await;
    api.send(
        "POST",
        INGRESSES,
        &ingress(
            "admin",
            "/web/admin/secrets",
            (
                "configuration-snippet",
                "access_by_lua_file /etc/guard.lua;",
            ),
        ),
    )
    .await;

    let seat = pod(&cluster, 1, &text, api.address.port());
    let get = async |node: &Node, path: &str| {
        let mut caller = authority
            .call(listener(node, "https").expect("a listener"), "shop.test")
            .await;
        caller
            .ask(format!("GET {path} HTTP/1.1\r\nhost: shop.test\r\n\r\n"))
            .await
    };

    let node = seat.start_on(pod_network()).await;
    node.until_ready().await;
    assert_eq!(
        ask(
            listener(&node, "main").expect("a listener"),
            "GET /web HTTP/1.1\r\nhost: shop.test\r\n\r\n"
        )
        .await
        .status,
        308
    );
    assert_eq!(get(&node, "/WEB/cart?id=1").await.status, 200);
    assert_eq!(origin.request().target, "/cart?id=1");

    get(&node, "/web/admin/secrets").await.refuses(503, "E5310");
    eventually("an Event", async || {
        api.send("GET", "/api/v1/namespaces/shop/events", &Value::Null)
            .await
            .to_string()
            .contains("access_by_lua_file")
    })
    .await;

    assert!(
        node.get("/v1/routes")
            .await
            .text()
            .contains("Ingress shop/web")
    );

    let opened = json!({
        "objects": [ingress("admin", "/web/admin/secrets", ("proxy-body-size", "1m"))],
        "impact": true,
    });
    assert_eq!(
        node.post("/v1/objects/diff", opened).await.json()["same"],
        false
    );

    get(&node, "/web/admin/secrets").await.refuses(503, "E5310");

    // The node's own file has no route, and is reloaded all the same. One that has lost
    // `[kubernetes]` is incomplete.
    let path = seat.state_dir().join("shoal.toml");
    let whole = format!(
        "{}[defaults]\nresponse.set.x-reloaded = 'yes'\n",
        seat.text()
    );

    let environment = Arc::new(
        [(
            "TOKEN".to_owned(),
            node.running().admin_token().reveal().to_owned(),
        )]
        .into(),
    );

    let files = ConfigFiles { path, environment };
    let reload = async |text: &str| {
        std::fs::write(&files.path, text).expect("it can be written");
        let (report, mut outcomes) = mpsc::unbounded_channel();
        tokio::select! {
            () = files.watch(node.running(), mpsc::channel(1).1, |outcome| _ = report.send(outcome)) => {
                unreachable!("it watches on")
            }
            outcome = outcomes.recv() => outcome.expect("it reports"),
        }
    };

    let half = reload(whole.split("[listen.https]").next().expect("a first part")).await;
    assert!(matches!(
        half,
        ReloadOutcome::Rejected { error: Some(why), .. } if why.contains("has no routes")
    ));
    assert!(matches!(
        reload(&whole).await,
        ReloadOutcome::Applied { .. }
    ));
    assert_eq!(
        get(&node, "/web").await.fields.get("x-reloaded"),
        Some("yes")
    );

    until("the copy of the objects", || {
        seat.state_dir().join("kubernetes.json").exists()
    })
    .await;
    api.stop_api().await;
    node.until_metric("shoal_kubernetes_watch_failing", |value| value == 1.0)
        .await;
    assert_eq!(get(&node, "/web").await.status, 200);

    node.kill().await;
    let node = seat.start_on(pod_network()).await;
    node.until_ready().await;
    assert_eq!(get(&node, "/web").await.status, 200);
    get(&node, "/web/admin/secrets").await.refuses(503, "E5310");

    api.start_api().await;
    api.send("DELETE", &format!("{INGRESSES}/admin"), &Value::Null)
        .await;
    eventually("the deletion", async || {
        get(&node, "/web/admin/secrets").await.status == 200
    })
    .await;
}

/// The annotations are those that the manuals of these projects give for ingress-nginx.
#[tokio::test(flavor = "multi_thread")]
async fn the_ingresses_of_authelia_authentik_nextcloud_rook_and_linkerd_work_unchanged() {
    require_more_addresses();
    let (api, text) = shop().await;
    let cluster = Cluster::new();
    let [origin] = Origin::siblings::<1>().await;
    let login = Origin::saying("401 Unauthorized", "").await;
    add_service(&api, "web", &[&origin]).await;

    let authority = Authority::new();
    let dashboard = Origin::start_tls(
        authority.acceptor(&authority.issue("other", &["other.test"]), &["http/1.1"]),
        |exchange| Box::pin(exchange.answer("200 OK", "", "")),
    )
    .await;
    add_service(&api, "dashboard", &[&dashboard]).await;

    let users = json!({
        "metadata": { "name": "users" },
        "stringData": { "auth": "admin:$apr1$n7Cu6gHl$E47ogf7CO8NRYjEjBOkWM.\n" },
    });
    api.send("POST", SECRETS, &users).await;

    let check = format!("{}/check", login.url());
    let nextcloud = "server_tokens off;\nproxy_hide_header X-Powered-By;\n\
                     rewrite ^/.well-known/webfinger /index.php/.well-known/webfinger last;\n\
                     location = /.well-known/caldav { return 301 $scheme://$host/remote.php/dav; \
                     }\n\
                     location = /robots.txt { allow all; log_not_found off; access_log off; }\n\
                     location ~ ^/(?:build|tests|config|lib|3rdparty|templates|data)/ { deny all; \
                     }\n";

    let all: [(&str, &[(&str, &str)]); 5] = [
        (
            "authelia",
            &[
                ("auth-method", "GET"),
                ("auth-url", &check),
                ("auth-signin", "https://auth.test?rm=$request_method"),
                (
                    "auth-response-headers",
                    "Remote-User,Remote-Name,Remote-Groups,Remote-Email",
                ),
            ],
        ),
        (
            "authentik",
            &[
                ("auth-url", &check),
                (
                    "auth-signin",
                    "https://authentik.test/outpost.goauthentik.io/start?rd=$scheme://$http_host$escaped_request_uri",
                ),
                (
                    "auth-response-headers",
                    "Set-Cookie,X-authentik-username,X-authentik-groups,X-authentik-email",
                ),
                (
                    "auth-snippet",
                    "proxy_set_header X-Forwarded-Host $http_host;\n",
                ),
            ],
        ),
        (
            "nextcloud",
            &[
                ("proxy-body-size", "4G"),
                ("enable-cors", "true"),
                ("affinity", "cookie"),
                ("server-snippet", nextcloud),
            ],
        ),
        (
            "rook",
            &[
                ("backend-protocol", "HTTPS"),
                ("server-snippet", "proxy_ssl_verify off;\n"),
            ],
        ),
        (
            "linkerd",
            &[
                (
                    "upstream-vhost",
                    "$service_name.$namespace.svc.cluster.local:8084",
                ),
                (
                    "configuration-snippet",
                    "proxy_set_header Origin \"\";\nproxy_hide_header l5d-remote-ip;\n\
                     proxy_hide_header l5d-server-id;\n",
                ),
                ("auth-type", "basic"),
                ("auth-secret", "users"),
                ("auth-realm", "Authentication Required"),
            ],
        ),
    ];

    for (name, annotations) in all {
        let annotations: Value = annotations
            .iter()
            .map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value))
            .collect();

        let service = json!({
            "name": if name == "rook" { "dashboard" } else { "web" },
            "port": { "number": 80 },
        });
        let path = json!({ "path": "/", "pathType": "Prefix", "backend": { "service": service } });
        let spec = json!({
            "ingressClassName": "shoal",
            "rules": [{ "host": format!("{name}.test"), "http": { "paths": [path] } }],
        });

        api.send(
            "POST",
            INGRESSES,
            &json!({ "metadata": { "name": name, "annotations": annotations }, "spec": spec }),
        )
        .await;
    }

    let text = format!(
        "[[config.allow]]\ndocuments = ['k8s/shop/*']\nhosts = ['127.0.0.1']\n\
         {text}ingress.unverified_tls = true\n"
    );
    let node = pod(&cluster, 1, &text, api.address.port())
        .start_on(pod_network())
        .await;
    node.until_ready().await;

    let address = listener(&node, "main").expect("a listener");
    let get = async |name: &str, path: &str, more: &str| {
        ask(
            address,
            format!("GET {path} HTTP/1.1\r\nhost: {name}.test\r\n{more}\r\n"),
        )
        .await
    };

    let location = async |name: &str, path: &str| {
        get(name, path, "")
            .await
            .fields
            .get("location")
            .map(String::from)
    };

    assert_eq!(
        location("authelia", "/a").await.as_deref(),
        Some("https://auth.test?rm=GET&rd=http%3A%2F%2Fauthelia.test%2Fa")
    );

    let start =
        "https://authentik.test/outpost.goauthentik.io/start?rd=http%3A%2F%2Fauthentik.test%2Fa";
    assert_eq!(location("authentik", "/a").await.as_deref(), Some(start));
    assert_eq!(
        location("nextcloud", "/.well-known/caldav")
            .await
            .as_deref(),
        Some("http://nextcloud.test/remote.php/dav")
    );
    assert_eq!(get("nextcloud", "/config/config.php", "").await.status, 403);
    assert_eq!(
        get("nextcloud", "/.well-known/webfinger?resource=a", "")
            .await
            .status,
        200
    );
    assert_eq!(
        origin.request().target,
        "/index.php/.well-known/webfinger?resource=a"
    );
    assert_eq!(get("linkerd", "/", "").await.status, 401);
    assert_eq!(
        get(
            "linkerd",
            "/",
            "authorization: Basic YWRtaW46YWRtaW4=\r\norigin: http://linkerd.test\r\n"
        )
        .await
        .status,
        200
    );

    let seen = origin.requests().pop().expect("a request");
    assert_eq!(
        (seen.fields.get("host"), seen.fields.get("origin")),
        (Some("web.shop.svc.cluster.local:8084"), None)
    );
    assert_eq!(get("rook", "/", "").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_stays_on_its_side_of_a_canary_and_errors_get_the_page_of_the_default_backend() {
    require_more_addresses();
    let (api, text) = shop().await;
    let cluster = Cluster::new();
    let sides = Origin::siblings::<2>().await;
    let missing = Origin::saying("404 Not Found", "plain").await;
    let pages = Origin::saying("404 Not Found", "page").await;
    for (name, origin) in [
        ("stable", &sides[0]),
        ("next", &sides[1]),
        ("missing", &missing),
        ("pages", &pages),
    ] {
        add_service(&api, name, &[origin]).await;
    }

    let all: [(_, _, &[_]); 3] = [
        ("stable", "shop.test", &[("affinity", "cookie")]),
        (
            "next",
            "shop.test",
            &[("canary", "true"), ("canary-weight", "50")],
        ),
        (
            "missing",
            "gone.test",
            &[("custom-http-errors", "404"), ("default-backend", "pages")],
        ),
    ];

    for (name, host, annotations) in all {
        let annotations: Value = annotations
            .iter()
            .map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value))
            .collect();

        let path = json!({
            "path": "/",
            "pathType": "Prefix",
            "backend": { "service": { "name": name, "port": { "number": 80 } } },
        });
        let spec = json!({
            "ingressClassName": "shoal",
            "rules": [{ "host": host, "http": { "paths": [path] } }],
        });

        api.send(
            "POST",
            INGRESSES,
            &json!({ "metadata": { "name": name, "annotations": annotations }, "spec": spec }),
        )
        .await;
    }

    let node = pod(&cluster, 1, &text, api.address.port())
        .start_on(pod_network())
        .await;
    node.until_ready().await;
    let address = listener(&node, "main").expect("a listener");

    for _ in 0..30 {
        let first = ask(address, "GET / HTTP/1.1\r\nhost: shop.test\r\n\r\n").await;
        let cookie = first
            .fields
            .get("set-cookie")
            .and_then(|cookie| cookie.split(';').next())
            .expect("a cookie");

        for _ in 0..4 {
            let again = ask(
                address,
                format!("GET / HTTP/1.1\r\nhost: shop.test\r\ncookie: {cookie}\r\n\r\n"),
            )
            .await;
            assert_eq!((again.status, again.fields.get("set-cookie")), (200, None));
        }
    }

    let counts = sides.each_ref().map(|side| side.requests().len());
    assert!(
        counts.iter().all(|count| *count > 0 && count % 5 == 0),
        "{counts:?}"
    );

    let answer = ask(
        address,
        "GET /a?b HTTP/1.1\r\nhost: gone.test\r\naccept: text/html\r\n\r\n",
    )
    .await;
    assert_eq!((answer.status, &*answer.text()), (404, "page"));

    let told = pages.request();
    let fields = ["x-code", "x-format", "x-original-uri", "x-service-name"]
        .map(|name| told.fields.get(name));
    assert_eq!(fields, ["404", "text/html", "/a?b", "missing"].map(Some));
}
