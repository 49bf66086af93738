//! The pods of a Service of Kubernetes as endpoints, with a real API server. Pods are origins on
//! loopback.

use serde_json::{Value, json};
use shoal_tests::{
    Caller, Gateway, Origin, ask, gateway, get, in_front_of,
    kubernetes::{KubernetesCluster, pod_network},
    ports::require_more_addresses,
    wait::{eventually, eventually_some, until, within},
};
use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::watch;

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices";

/// A Kubernetes cluster with the Service `orders` in the namespace `shop`, and a service account
/// `gateway` that may read the pods there, but not watch Services.
async fn shop() -> KubernetesCluster {
    let cluster = KubernetesCluster::start().await;
    let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop";
    let role = json!({
        "metadata": { "name": "gateway" },
        "rules": [
            {
                "apiGroups": ["discovery.k8s.io"],
                "resources": ["endpointslices"],
                "verbs": ["get", "list", "watch"],
            },
            { "apiGroups": [""], "resources": ["services"], "verbs": ["get"] },
        ],
    });

    let binding = json!({
        "metadata": { "name": "gateway" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "gateway" },
        "subjects": [{ "kind": "ServiceAccount", "name": "gateway", "namespace": "shop" }],
    });

    cluster
        .send(
            "POST",
            "/api/v1/namespaces",
            &json!({ "metadata": { "name": "shop" } }),
        )
        .await;

    for account in ["gateway", "stranger"] {
        cluster
            .send(
                "POST",
                "/api/v1/namespaces/shop/serviceaccounts",
                &json!({ "metadata": { "name": account } }),
            )
            .await;
    }

    cluster.send("POST", &format!("{roles}/roles"), &role).await;
    cluster
        .send("POST", &format!("{roles}/rolebindings"), &binding)
        .await;
    create_service(&cluster, "orders").await;

    cluster
}

async fn create_service(cluster: &KubernetesCluster, name: &str) {
    let service = json!({
        "metadata": { "name": name },
        "spec": { "ports": [{ "name": "http", "port": 80, "targetPort": 8080 }] },
    });
    cluster
        .send("POST", "/api/v1/namespaces/shop/services", &service)
        .await;
}

/// The slice `name` of a Service with these pods: the last number of the address, with `-` before
/// those that end.
fn slice(service: &str, name: &str, port: u16, pods: &[i16]) -> Value {
    let pod = |pod: &i16| {
        let conditions = json!({ "ready": *pod > 0, "serving": true, "terminating": *pod < 0 });
        json!({ "addresses": [format!("10.1.0.{}", pod.abs())], "conditions": conditions })
    };

    json!({
        "metadata": { "name": name, "labels": { "kubernetes.io/service-name": service } },
        "addressType": "IPv4",
        "ports": [{ "name": "http", "port": port }],
        "endpoints": pods.iter().map(pod).collect::<Vec<_>>(),
    })
}

async fn start(cluster: &KubernetesCluster, token: &Path, service: &str) -> Gateway {
    let gateway = gateway::read(&text(cluster, token, service))
        .unwrap_or_else(|problems| panic!("{problems}"));
    Gateway::from_node(
        node::start(pod_network(), gateway)
            .await
            .unwrap_or_else(|error| panic!("{error}")),
    )
}

fn text(cluster: &KubernetesCluster, token: &Path, service: &str) -> String {
    format!(
        "[kubernetes]\nserver = {:?}\ntoken = {token:?}\nca = {:?}\n[admin]\n\
         bind = \"127.0.0.1:0\"\ntoken = {{ env = \"TOKEN\" }}\n\
         [service.up]\nendpoints = [\"k8s://{service}.shop:80\"]\nbalance = \"round_robin\"\n\
         [[route]]\nid = \"all\"\nmatch = \"/**\"\nservice = \"up\"\n",
        cluster.url(),
        cluster.ca(),
    )
}

/// What `shoal upstreams` shows of the Service.
async fn state(gateway: &Gateway) -> Value {
    let address = gateway.admin();
    let token = gateway.admin_token();
    let request = format!(
        "GET /v1/upstreams HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    ask(address, request).await.json()[0]["names"][0].clone()
}

async fn becomes(gateway: &Gateway, wanted: &str) -> Value {
    eventually_some(wanted, async || {
        let state = state(gateway).await;
        (state["state"] == wanted).then_some(state)
    })
    .await
}

/// Waits until a request reaches the origin.
async fn takes_part(origin: &Origin) {
    let before = origin.count();
    until("a request at the pod", || origin.count() != before).await;
}

/// Waits until 50 requests in a row reach other origins.
async fn rests(gateway: SocketAddr, origin: &Origin) {
    let mut caller = Caller::connect(gateway).await;
    within("the pod to get no requests", async {
        loop {
            let before = origin.count();
            for _ in 0..50 {
                assert_eq!(caller.get("/").await.status, 200);
            }

            if origin.count() == before {
                return;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_pods_come_and_go_and_the_api_server_is_away() {
    require_more_addresses();
    let mut cluster = shop().await;
    let origins = Origin::siblings::<3>().await;
    let port = origins[0].address.port();
    let orders = |pods: &[i16]| slice("orders", "orders-1", port, pods);
    let path = format!("{SLICES}/orders-1");
    cluster.send("POST", SLICES, &orders(&[1, 2])).await;

    let gateway = start(
        &cluster,
        &cluster.token_file("shop", "gateway").await,
        "orders",
    )
    .await;

    let address = gateway.main();
    let ends = Arc::new(AtomicBool::new(false));
    let callers = [0; 4].map(|_| {
        let ends = ends.clone();
        tokio::spawn(async move {
            let mut caller = Caller::connect(address).await;
            while !ends.load(Relaxed) {
                let answer = caller.get("/").await;
                assert_eq!(answer.status, 200);

                if answer.fields.get("connection") == Some("close") {
                    caller = Caller::connect(address).await;
                }

                // Leaves time for the API server, which has to start meanwhile.
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        })
    });

    takes_part(&origins[0]).await;
    takes_part(&origins[1]).await;
    cluster.send("PUT", &path, &orders(&[1, 2, 3])).await;
    takes_part(&origins[2]).await;
    cluster.send("PUT", &path, &orders(&[-1, 2, 3])).await;
    rests(address, &origins[0]).await;
    cluster.send("PUT", &path, &orders(&[2, 3])).await;

    cluster.stop_api().await;
    let away = becomes(&gateway, "stale").await;
    assert!(
        away["why"].as_str().is_some_and(|why| !why.is_empty()),
        "{away}"
    );

    takes_part(&origins[1]).await;
    takes_part(&origins[2]).await;
    cluster.start_api().await;
    cluster.send("PUT", &path, &orders(&[1, 3])).await;
    takes_part(&origins[0]).await;
    rests(address, &origins[1]).await;
    assert_eq!(state(&gateway).await["state"], "fresh");

    ends.store(true, Relaxed);
    for caller in callers {
        caller.await.expect("every request was answered 200");
    }

    cluster.send("PUT", &path, &orders(&[])).await;
    assert_eq!(
        becomes(&gateway, "empty").await["why"],
        "the Service has no ready pods"
    );

    eventually("503", async || get(address, "/").await.status == 503).await;
    get(address, "/").await.refuses(503, "E5034");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_is_missing_or_forbidden_has_no_endpoints_and_says_why() {
    let cluster = shop().await;
    let origin = Origin::ok().await;
    let gateway = start(
        &cluster,
        &cluster.token_file("shop", "gateway").await,
        "users",
    )
    .await;
    get(gateway.main(), "/").await.refuses(503, "E5034");
    assert_eq!(
        becomes(&gateway, "empty").await["why"],
        "Kubernetes Service not found"
    );

    create_service(&cluster, "users").await;
    cluster
        .send(
            "POST",
            SLICES,
            &slice("users", "users-1", origin.address.port(), &[1]),
        )
        .await;

    eventually("the new Service", async || {
        get(gateway.main(), "/").await.status == 200
    })
    .await;

    let stranger = start(
        &cluster,
        &cluster.token_file("shop", "stranger").await,
        "orders",
    )
    .await;
    get(stranger.main(), "/").await.refuses(503, "E5034");

    let why = becomes(&stranger, "empty").await["why"].to_string();
    assert!(
        why.contains("403 Forbidden") && why.contains("system:serviceaccount:shop:stranger"),
        "{why}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_whose_port_changes_is_followed_with_or_without_the_right_to_watch_it() {
    let cluster = shop().await;
    let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop";
    let role = json!({
        "metadata": { "name": "watcher" },
        "rules": [
            {
                "apiGroups": ["discovery.k8s.io"],
                "resources": ["endpointslices"],
                "verbs": ["list", "watch"],
            },
            { "apiGroups": [""], "resources": ["services"], "verbs": ["get", "list", "watch"] },
        ],
    });

    let binding = json!({
        "metadata": { "name": "watcher" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "watcher" },
        "subjects": [{ "kind": "ServiceAccount", "name": "watcher", "namespace": "shop" }],
    });

    cluster
        .send(
            "POST",
            "/api/v1/namespaces/shop/serviceaccounts",
            &json!({ "metadata": { "name": "watcher" } }),
        )
        .await;
    cluster.send("POST", &format!("{roles}/roles"), &role).await;
    cluster
        .send("POST", &format!("{roles}/rolebindings"), &binding)
        .await;

    let origin = Origin::ok().await;
    cluster
        .send(
            "POST",
            SLICES,
            &slice("orders", "orders-1", origin.address.port(), &[1]),
        )
        .await;

    let set_port = async |port: u16| {
        let ports =
            json!({ "spec": { "ports": [{ "name": "http", "port": port, "targetPort": 8080 }] } });
        cluster
            .send("PATCH", "/api/v1/namespaces/shop/services/orders", &ports)
            .await;
    };

    let token = cluster.token_file("shop", "gateway").await;
    let reader = start(&cluster, &token, "orders").await;
    let watcher = start(
        &cluster,
        &cluster.token_file("shop", "watcher").await,
        "orders",
    )
    .await;

    let reload = async |port: u16| {
        reader
            .reload(&text(&cluster, &token, "orders").replace("shop:80", &format!("shop:{port}")))
            .await
            .expect("it is sound")
    };

    let serves = async |gateway: &Gateway| {
        eventually("200", async || get(gateway.main(), "/").await.status == 200).await
    };
    serves(&watcher).await;

    // The Service changes before the file.
    set_port(81).await;
    assert_eq!(
        becomes(&watcher, "empty").await["why"],
        "the Service has no port 80 (available ports: 81 (http))"
    );

    reload(81).await;
    serves(&reader).await;

    // The file changes before the Service.
    reload(80).await;
    becomes(&reader, "empty").await;
    set_port(80).await;
    serves(&watcher).await;
    serves(&reader).await;
}

/// An API server with one pod at the port in `pod`. Like one that was restored from a backup, it
/// accepts every watch and reports nothing. Its watches end when `pod` changes, in good order if
/// `is_orderly`.
async fn restored_api_server(pod: watch::Receiver<u16>, is_orderly: bool) -> Origin {
    Origin::start(move |exchange| {
        let mut pod = pod.clone();
        Box::pin(async move {
            let target = exchange.request.target.clone();
            let port = *pod.borrow_and_update();
            if target.contains("watch=1") {
                exchange
                    .say("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                    .await?;

                let _ = pod.changed().await;
                exchange.hang_up();
                return if is_orderly {
                    exchange.chunk("").await
                } else {
                    Ok(())
                };
            }

            let mut slice = slice("orders", "orders-1", port, &[1]);
            slice["endpoints"][0]["addresses"] = json!(["127.0.0.1"]);
            let list = json!({ "metadata": { "resourceVersion": "1000" }, "items": [slice] });
            let service = json!({ "spec": { "ports": [{ "name": "http", "port": 80 }] } });
            exchange
                .answer(
                    "200 OK",
                    "",
                    if target.contains("endpointslices") {
                        list
                    } else {
                        service
                    }
                    .to_string(),
                )
                .await
        })
    })
    .await
}

#[tokio::test]
async fn pods_are_listed_again_after_the_api_server_was_away() {
    let token = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&token, "a-token").expect("a file");
    for is_orderly in [false, true] {
        let old = Origin::ok().await;
        let new = Origin::ok().await;
        let (pod, port) = watch::channel(old.address.port());
        let api = restored_api_server(port, is_orderly).await;
        let table = format!(
            "[kubernetes]\nserver = {:?}\ntoken = {:?}\n",
            api.url(),
            token.path()
        );
        let gateway = Gateway::start(&(table + &in_front_of("k8s://orders.shop:80", ""))).await;
        assert_eq!(get(gateway.main(), "/").await.status, 200);

        until("the watch", || {
            api.requests()
                .iter()
                .any(|request| request.target.contains("resourceVersion=1000"))
        })
        .await;

        pod.send_replace(new.address.port());
        eventually("a request at the new pod", async || {
            assert_eq!(get(gateway.main(), "/").await.status, 200);
            new.count() != 0
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_api_server_comes_back_with_its_objects() {
    let mut cluster = KubernetesCluster::start().await;
    cluster
        .send(
            "POST",
            "/api/v1/namespaces",
            &json!({ "metadata": { "name": "shop" } }),
        )
        .await;
    cluster.stop_api().await;
    cluster.start_api().await;

    let listed = cluster
        .run(
            "kubectl",
            &["get", "namespace", "shop", "--output=name"],
            "",
        )
        .await;
    assert_eq!(shoal_tests::peers::printed(&listed), "namespace/shop\n");
}
