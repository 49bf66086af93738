//! The Helm chart, installed by `helm` in a real API server. A stand-in for the kubelet runs the
//! pods.

mod rotation;
mod state;

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Caller, Origin, ask,
    kubelet::{Kubelet, reached_at},
    kubernetes::KubernetesCluster,
    peers::{printed, shoal_program},
    request,
    wait::until,
};
use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    path::Path,
    process::Output,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/shoal");

/// How long pods may take to come or go on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// How often a condition is looked at.
const LOOK: Duration = Duration::from_millis(50);

/// Short drains, so that tests are quick, and pods that keep to loopback.
const QUICK: &str = "drain.wait=1,drain.bound=5";

struct Place {
    cluster: Arc<KubernetesCluster>,
    kubelet: Kubelet,
    folder: TempDir,
}

impl Place {
    async fn new() -> Self {
        let program = shoal_program();
        let mut cluster = KubernetesCluster::start().await;
        cluster.start_controllers().await;

        let cluster = Arc::new(cluster);
        shoal_tests::ports::require_more_addresses();
        Self {
            kubelet: Kubelet::start(cluster.clone(), program).await,
            cluster,
            folder: TempDir::new().expect("a folder"),
        }
    }

    async fn helm(&self, line: &str) -> Output {
        let arguments: Vec<&str> = line
            .split_whitespace()
            .map(|word| if word == "CHART" { CHART } else { word })
            .collect();
        self.cluster.run("helm", &arguments, "").await
    }

    async fn kubectl(&self, line: &str, input: &str) -> String {
        let arguments: Vec<&str> = line.split_whitespace().collect();
        printed(&self.cluster.run("kubectl", &arguments, input).await)
    }

    /// A file with routes to this endpoint, as the value `config`.
    fn config(&self, origin: &Origin, routes: &[&str]) -> String {
        let file = self.folder.path().join("shop.toml");
        let routes = routes
            .iter()
            .map(|path| format!("[[route]]\nmatch = \"{path}\"\nservice = \"shop\"\n"));
        let text = format!(
            "[service.shop]\nendpoints = [\"{}\"]\n{}",
            origin.url(),
            routes.collect::<String>()
        );
        std::fs::write(&file, text).expect("a file");
        format!("--set-file config={}", file.display())
    }

    /// Waits until exactly so many pods are ready.
    async fn until_ready(&self, namespace: &str, count: usize) -> HashMap<String, IpAddr> {
        let looked = timeout(PATIENCE, async {
            loop {
                let ready = self.kubelet.ready(namespace).await;
                if ready.len() == count {
                    return ready;
                }
                sleep(LOOK).await;
            }
        });

        match looked.await {
            Ok(ready) => ready,
            Err(_elapsed) => panic!(
                "there are not {count} pods ready in {namespace}:\n{}",
                self.kubelet.logs()
            ),
        }
    }

    /// Waits until so many pods of a StatefulSet have started, ready or not.
    async fn until_started(&self, namespace: &str, count: usize) -> HashMap<String, IpAddr> {
        let started = |pod: &Value| {
            let name = pod["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"].as_str()?;
            Some((
                name.to_string(),
                reached_at(pod["status"]["podIP"].as_str()?),
            ))
        };

        let looked = timeout(PATIENCE, async {
            loop {
                let list = self
                    .cluster
                    .send(
                        "GET",
                        &format!("/api/v1/namespaces/{namespace}/pods"),
                        &Value::Null,
                    )
                    .await;

                let mut pods = HashMap::new();
                for (name, address) in list["items"]
                    .as_array()
                    .expect("a list")
                    .iter()
                    .filter_map(started)
                {
                    if Caller::try_connect(SocketAddr::new(address, 9901))
                        .await
                        .is_some()
                    {
                        pods.insert(name, address);
                    }
                }

                if pods.len() == count {
                    return pods;
                }
                sleep(LOOK).await;
            }
        });

        looked.await.unwrap_or_else(|_| {
            panic!(
                "{count} pods have not started in {namespace}:\n{}",
                self.kubelet.logs()
            )
        })
    }

    /// The data of a Secret, in base64.
    async fn secret(&self, namespace: &str, name: &str) -> Value {
        self.cluster
            .send(
                "GET",
                &format!("/api/v1/namespaces/{namespace}/secrets/{name}"),
                &Value::Null,
            )
            .await["data"]
            .clone()
    }

    /// Asks the admin API of a pod.
    async fn order(&self, namespace: &str, pod: IpAddr, line: &str, body: &str) -> Value {
        let token = self
            .kubectl(
                &format!(
                    "get secret shoal-admin -n {namespace} --template \
                     {{{{.data.token|base64decode}}}}"
                ),
                "",
            )
            .await;

        let fields = format!(
            "host: {pod}:9901\r\nauthorization: Bearer {token}\r\ncontent-type: application/json"
        );
        let request = format!(
            "{line} HTTP/1.1\r\n{fields}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );

        ask(SocketAddr::new(pod, 9901), request).await.json()
    }

    /// The members that a pod lists, with how it sees them.
    async fn members(&self, namespace: &str, pod: IpAddr) -> BTreeMap<String, String> {
        let page = self.order(namespace, pod, "GET /v1/members", "").await;
        let items = page["items"]
            .as_array()
            .unwrap_or_else(|| panic!("no members: {page}"));

        items
            .iter()
            .map(|member| {
                (
                    member["name"].as_str().unwrap().into(),
                    member["seen"].as_str().unwrap().into(),
                )
            })
            .collect()
    }

    /// Waits until each of these pods sees all of them alive.
    async fn until_together(&self, pods: &[(&str, &HashMap<String, IpAddr>)]) {
        let all: Vec<&String> = pods.iter().flat_map(|(_, pods)| pods.keys()).collect();
        for (namespace, pods) in pods {
            for address in pods.values() {
                let mut seen = BTreeMap::new();
                let looked = timeout(PATIENCE, async {
                    while !all
                        .iter()
                        .all(|name| seen.get(*name).is_some_and(|seen| seen == "alive"))
                    {
                        sleep(LOOK).await;
                        seen = self.members(namespace, *address).await;
                    }
                });
                assert!(
                    looked.await.is_ok(),
                    "{address} sees {seen:?}, not all of {all:?}:\n{}",
                    self.kubelet.logs()
                );
            }
        }
    }

    /// Where the Service for callers leads.
    async fn endpoints(&self, namespace: &str) -> Vec<SocketAddr> {
        let path = format!(
            "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector=kubernetes.io%2Fservice-name%3Dshoal"
        );
        let slices = self.cluster.send("GET", &path, &Value::Null).await;
        let endpoints = slices["items"]
            .as_array()
            .expect("a list")
            .iter()
            .flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());

        let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true);
        ready
            .map(|endpoint| {
                SocketAddr::new(reached_at(endpoint["addresses"][0].as_str().unwrap()), 8080)
            })
            .collect()
    }

    async fn get(&self, namespace: &str, path: &str) -> Answer {
        let endpoints = self.endpoints(namespace).await;
        shoal_tests::get(*endpoints.first().expect("a pod is ready"), path).await
    }

    async fn until_answers(&self, namespace: &str, path: &str, status: u16) {
        let looked = timeout(PATIENCE, async {
            while self.get(namespace, path).await.status != status {
                sleep(LOOK).await;
            }
        });
        assert!(
            looked.await.is_ok(),
            "{path} is never answered {status}:\n{}",
            self.kubelet.logs()
        );
    }
}

/// Callers who go on calling, through whatever endpoints the Service has.
struct Callers {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    calling: tokio::task::JoinHandle<Vec<String>>,
}

impl Callers {
    fn start(place: Arc<Place>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicU64::new(0));
        let stopped = stop.clone();
        let count = answered.clone();
        let calling = tokio::spawn(async move {
            let mut failures = Vec::new();
            while !stopped.load(Relaxed) {
                // A load balancer, too, learns of changes a moment later.
                for address in place.endpoints("shop").await.into_iter().cycle().take(12) {
                    let called = async {
                        Some(
                            Caller::try_connect(address)
                                .await?
                                .ask(request("GET /hello", &[], ""))
                                .await
                                .status,
                        )
                    };

                    match timeout(Duration::from_secs(5), called).await {
                        Ok(Some(200)) => count.fetch_add(1, Relaxed),
                        other => {
                            failures.push(format!("{address}: {other:?}"));
                            0
                        }
                    };

                    sleep(Duration::from_millis(10)).await;
                }
            }

            failures
        });

        Self {
            stop,
            answered,
            calling,
        }
    }

    /// Waits for so many more answers.
    async fn go_on(&self, more: u64) {
        let wanted = self.answered.load(Relaxed) + more;
        until("answers", || self.answered.load(Relaxed) >= wanted).await;
    }

    async fn end(self) -> Vec<String> {
        self.stop.store(true, Relaxed);
        self.calling.await.expect("every call is answered whole")
    }
}

fn refusal(output: &Output) -> String {
    assert!(
        !output.status.success(),
        "it was taken: {}",
        String::from_utf8_lossy(&output.stdout)
    );
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_is_a_region_whose_pods_come_and_go_unnoticed() {
    let place = Place::new().await;
    let place = Arc::new(place);
    let origin = Origin::ok().await;

    // One command makes a cluster that serves.
    let config = place.config(&origin, &["/hello"]);
    let install = format!(
        "install shoal CHART --namespace shop --create-namespace --set \
         region=eu,regions={{us}},persistence.enabled=false,{QUICK} {config}"
    );
    printed(&place.helm(&install).await);

    let first = place.until_ready("shop", 2).await;
    place.until_together(&[("shop", &first)]).await;
    place.until_answers("shop", "/hello", 200).await;
    let secrets = place.secret("shop", "shoal-region-eu").await;

    // Pods follow their routes without a restart.
    let upgrade = format!(
        "upgrade shoal CHART --namespace shop --reset-then-reuse-values {}",
        place.config(&origin, &["/hello", "/new"])
    );
    printed(&place.helm(&upgrade).await);
    place.until_answers("shop", "/new", 200).await;
    assert_eq!(place.kubelet.ready("shop").await, first);

    // A configuration with mistakes is refused before anything changes.
    let upgrade = format!(
        "upgrade shoal CHART --namespace shop --reset-then-reuse-values {}",
        place.config(&origin, &["/hello", "new"])
    );
    let said = refusal(&place.helm(&upgrade).await);
    assert!(
        said.contains("pre-upgrade") && said.contains("/etc/shoal/routes/routes.toml"),
        "{said}"
    );
    assert_eq!(place.get("shop", "/new").await.status, 200);

    // Nobody notices more pods, fewer pods, or all pods being replaced.
    let callers = Callers::start(place.clone());
    let config = place.config(&origin, &["/hello"]);
    for (change, count) in [
        ("replicas=3", 3),
        ("replicas=2", 2),
        ("settings.node=max_connections=40000", 2),
    ] {
        printed(
            &place
                .helm(&format!(
                    "upgrade shoal CHART --namespace shop --reset-then-reuse-values --set {change} \
                     {config} --wait"
                ))
                .await,
        );

        place.until_ready("shop", count).await;
        callers.go_on(50).await;
    }

    let second = place.until_ready("shop", 2).await;
    assert!(
        second.keys().all(|name| !first.contains_key(name)),
        "{second:?} are the old pods"
    );
    assert_eq!(callers.end().await, Vec::<String>::new());

    // A pod that is lost is replaced under another name.
    let lost = second.keys().next().expect("a pod");
    place
        .kubectl(
            &format!("delete pod {lost} --namespace shop --grace-period=0 --force"),
            "",
        )
        .await;

    let third = place.until_ready("shop", 2).await;
    assert!(!third.contains_key(lost));
    place.until_together(&[("shop", &third)]).await;

    // A release that was removed comes back as the same cluster.
    printed(&place.helm("uninstall shoal --namespace shop --wait").await);
    printed(&place.helm(&install.replace("--create-namespace", "")).await);
    let fourth = place.until_ready("shop", 2).await;
    assert_eq!(place.secret("shop", "shoal-region-eu").await, secrets);

    // Another region joins with a copied Secret and two values.
    let copied = json!({
        "metadata": { "name": "shoal-region-us" },
        "data": place.secret("shop", "shoal-region-us").await,
    });
    place.kubectl("create namespace us", "").await;
    place
        .cluster
        .send("POST", "/api/v1/namespaces/us/secrets", &copied)
        .await;

    let address = fourth.values().next().expect("a pod");
    printed(
        &place
            .helm(&format!(
                "install shoal CHART --namespace us --set region=us,join={{{address}:7900}},{QUICK}"
            ))
            .await,
    );

    let others = place.until_ready("us", 2).await;
    place
        .until_together(&[("shop", &fourth), ("us", &others)])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_with_documents_are_ready_after_the_first_apply_and_keep_it_on_their_volumes() {
    let place = Place::new().await;
    place.kubectl("create namespace shop", "").await;
    for name in ["orders", "other"] {
        place
            .kubectl(
                &format!(
                    "create secret generic {name} --namespace shop --from-literal=value={name}"
                ),
                "",
            )
            .await;
    }

    let documents = json!({
        "enabled": true,
        "trial": ["node 1s"],
        "allow": [{ "files": ["/run/secrets/orders"] }],
    });
    let values = json!({
        "region": "eu",
        "secrets": ["orders", "other"],
        "persistence": { "enabled": true },
        "documents": documents,
    });

    let file = place.folder.path().join("values.json");
    std::fs::write(&file, values.to_string()).expect("a file");

    let notes = printed(
        &place
            .helm(&format!(
                "install shoal CHART --namespace shop --set {QUICK} --values {}",
                file.display()
            ))
            .await,
    );
    assert!(
        notes.contains("shoal apply shop.toml --name main"),
        "{notes}"
    );

    // Pods find each other although none is ready.
    let pods = place.until_started("shop", 2).await;
    place.until_together(&[("shop", &pods)]).await;
    assert_eq!(
        shoal_tests::get(SocketAddr::new(pods["shoal-0"], 8081), "/readyz")
            .await
            .status,
        503
    );

    let apply = async |secret: &str| {
        let route = "[[route]]\nmatch = \"/hello\"\nrespond = { status = 204 }";
        let text = format!(
            "{route}\nresponse.set.x-secret = {{ file = \"/run/secrets/{secret}/value\" }}\n"
        );
        let body = json!({ "main": "shop.toml", "files": { "shop.toml": text } }).to_string();
        place
            .order("shop", pods["shoal-0"], "PUT /v1/documents/main", &body)
            .await
    };

    let refused = apply("other").await;
    assert!(refused.to_string().contains("E3021"), "{refused}");

    let applied = apply("orders").await;
    assert_eq!(
        applied["served_by"],
        json!(["shoal-0", "shoal-1"]),
        "{applied}"
    );
    assert_eq!(applied["trial"][0]["stage"], "node 1s", "{applied}");
    place.until_ready("shop", 2).await;

    place
        .kubectl("delete pod --all --namespace shop --wait=false", "")
        .await;
    let new = place.until_ready("shop", 2).await;
    assert!(
        new.iter().all(|(name, address)| pods[name] != *address),
        "{new:?} are the old pods"
    );

    for address in new.values() {
        assert_eq!(
            shoal_tests::get(SocketAddr::new(*address, 8080), "/hello")
                .await
                .fields
                .get("x-secret"),
            Some("orders")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_elsewhere_get_a_token_and_pods_may_read_the_endpoints_of_named_namespaces() {
    let place = Place::new().await;
    let values =
        format!("region=eu,replicas=1,joinToken.enabled=true,endpointNamespaces={{shop}},{QUICK}");
    printed(
        &place
            .helm(&format!(
                "install shoal CHART --namespace shop --create-namespace --set {values}"
            ))
            .await,
    );

    place.until_ready("shop", 1).await;
    place
        .kubectl(
            "create job once --from=cronjob/shoal-join-token --namespace shop",
            "",
        )
        .await;

    place
        .kubectl(
            "wait --for=condition=complete job/once --namespace shop --timeout=60s",
            "",
        )
        .await;
    assert!(place.secret("shop", "shoal-join").await["token"].is_string());

    for what in ["watch endpointslices.discovery.k8s.io", "get services"] {
        let may =
            format!("auth can-i {what} --as=system:serviceaccount:shop:shoal --namespace shop");
        assert_eq!(place.kubectl(&may, "").await.trim(), "yes", "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_of_any_name_is_in_the_folder_of_that_name() {
    let place = Place::new().await;
    place.kubectl("create namespace shop", "").await;

    let pair =
        rcgen::generate_simple_self_signed(["shop.example.com".to_owned()]).expect("a certificate");
    let certificate =
        json!({ "tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem() });
    let secrets = "/api/v1/namespaces/shop/secrets";
    place
        .cluster
        .send(
            "POST",
            secrets,
            &json!({ "metadata": { "name": "callers" }, "stringData": certificate }),
        )
        .await;

    let long = "long".repeat(20);
    let names = [
        "shop.example.com",
        "shop-example-com",
        "tls",
        "shoal",
        "1.0",
        &long,
    ];

    let origin = Origin::ok().await;
    let mut config = format!("[service.shop]\nendpoints = [\"{}\"]\n", origin.url());
    for name in names {
        place
            .cluster
            .send(
                "POST",
                secrets,
                &json!({ "metadata": { "name": name }, "stringData": { "value": name } }),
            )
            .await;

        config += &format!("[[route]]\nmatch = \"/{name}\"\nservice = \"shop\"\n");
        config += &format!("response.set.x-secret = {{ file = \"/run/secrets/{name}/value\" }}\n");
    }

    let twice = [names, names].concat();
    let values = json!({
        "region": "eu",
        "replicas": 1,
        "secrets": twice,
        "tls": { "secretName": "callers" },
        "config": config,
    });

    let file = place.folder.path().join("values.json");
    std::fs::write(&file, values.to_string()).expect("a file");
    printed(
        &place
            .helm(&format!(
                "install shoal CHART --namespace shop --set {QUICK} --values {}",
                file.display()
            ))
            .await,
    );

    // A pod is ready only if it has also found the chart's own certificate and authority.
    let pods = place.until_ready("shop", 1).await;
    let address = SocketAddr::new(*pods.values().next().expect("a pod"), 8080);
    for name in names {
        assert_eq!(
            shoal_tests::get(address, &format!("/{name}"))
                .await
                .fields
                .get("x-secret"),
            Some(name)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_from_outside_keep_their_addresses_or_are_not_bounded_by_a_shared_one() {
    let cluster = KubernetesCluster::start().await;
    for (values, policy, bounds) in [
        ("service.type=ClusterIP", None, &[][..]),
        ("service.type=LoadBalancer", Some("Local"), &[]),
        (
            "service.type=LoadBalancer,service.externalTrafficPolicy=Cluster",
            Some("Cluster"),
            &["1000000"],
        ),
        ("service.type=NodePort", Some("Cluster"), &["1000000"]),
        (
            "service.type=NodePort,settings.node=max_connections_per_address = 9",
            Some("Cluster"),
            &["9"],
        ),
        ("ingress.enabled=true", None, &["1000000"]),
        (
            r#"ingress.enabled=true,settings.node=trusted_proxies = ["10.0.0.0/8"]"#,
            None,
            &[],
        ),
    ] {
        let only = [
            "--show-only=templates/services.yaml",
            "--show-only=templates/configmaps.yaml",
        ];
        let render = [
            "template",
            "shoal",
            CHART,
            "--set=region=eu",
            "--set",
            values,
            only[0],
            only[1],
        ];
        let rendered = printed(&cluster.run("helm", &render, "").await);

        let apply = [
            "apply",
            "--server-side",
            "--dry-run=server",
            "--filename=-",
            "--output=json",
        ];
        let taken = printed(&cluster.run("kubectl", &apply, &rendered).await);
        let taken: Value = serde_json::from_str(&taken).expect("JSON");
        let object = |kind: &str| {
            let mut objects = taken["items"].as_array().expect("a list").iter();
            objects
                .find(|object| object["kind"] == kind && object["metadata"]["name"] == "shoal")
                .expect("the chart makes it")
        };

        assert_eq!(
            object("Service")["spec"]["externalTrafficPolicy"].as_str(),
            policy,
            "{values}"
        );

        let lines = object("ConfigMap")["data"]["shoal.toml"]
            .as_str()
            .expect("a file")
            .lines();
        assert_eq!(
            lines
                .filter_map(|line| line.strip_prefix("max_connections_per_address = "))
                .collect::<Vec<_>>(),
            bounds,
            "{values}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kubernetes_takes_what_the_chart_makes_of_every_setting() {
    let cluster = KubernetesCluster::start().await;
    cluster
        .send(
            "POST",
            "/api/v1/namespaces",
            &json!({ "metadata": { "name": "shop" } }),
        )
        .await;

    for (kind, plural) in [
        ("ServiceMonitor", "servicemonitors"),
        ("PrometheusRule", "prometheusrules"),
    ] {
        let schema = json!({
            "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
        });
        let definition = json!({
            "metadata": { "name": format!("{plural}.monitoring.coreos.com") },
            "spec": {
                "group": "monitoring.coreos.com",
                "names": { "kind": kind, "plural": plural },
                "scope": "Namespaced",
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            },
        });

        cluster
            .send(
                "POST",
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                &definition,
            )
            .await;
    }

    let established = ["wait", "--for=condition=Established", "crd", "--all"];
    printed(&cluster.run("kubectl", &established, "").await);
    let values = concat!(env!("CARGO_MANIFEST_DIR"), "/helm");
    for variant in ["small", "everything"] {
        let file = Path::new(values)
            .join(format!("{variant}.yaml"))
            .display()
            .to_string();
        let render = [
            "template",
            "shoal",
            CHART,
            "--namespace=shop",
            "--values",
            &file,
        ];
        let rendered = printed(&cluster.run("helm", &render, "").await);
        let apply = ["apply", "--server-side", "--dry-run=server", "--filename=-"];
        printed(&cluster.run("kubectl", &apply, &rendered).await);
    }

    for (mistake, said) in [
        ("replicas=2", "the region is missing"),
        ("region=eu,replica=3", "'replica' not allowed"),
        ("region=EU", "/region"),
        ("region=eu,service.type=Loadbalancer", "'LoadBalancer'"),
        ("region=eu,tls.redirect=true", "tls.secretName"),
        (
            "region=eu,documents.enabled=true,persistence.enabled=false",
            "persistence.enabled=true",
        ),
        (
            "region=eu,documents.allow[0].file={/run/secrets/shop}",
            "'file' not allowed",
        ),
        ("region=eu,documents.trial={10s}", "/documents/trial"),
        (
            "region=eu,tcpPorts[0].port=5432,tcpPorts[0].service=db/postgres:5432",
            "endpointNamespaces={db}",
        ),
        (
            "region=eu,tcpPorts[0].port=80,tcpPorts[0].service=db/postgres:5432",
            "already uses",
        ),
        (
            "region=eu,tcpPorts[0].port=5432,tcpPorts[0].service=db/postgres:5432:PROXY",
            "/tcpPorts/0/service",
        ),
        ("region=eu,restore.file=latest", "backup.claim"),
        ("region=eu,backup.claim=backups", "backup.passphraseSecret"),
        (
            "region=eu,config=k8s://orders.shop",
            "endpointNamespaces={shop}",
        ),
        (
            "region=eu,autoscaling.enabled=true,autoscaling.cpu=0",
            "at least one of cpu",
        ),
        (
            "region=eu,autoscaling.enabled=true,autoscaling.minReplicas=0",
            "/autoscaling/minReplicas",
        ),
    ] {
        let output = cluster
            .run("helm", &["template", "shoal", CHART, "--set", mistake], "")
            .await;
        let refusal = refusal(&output);
        assert!(refusal.contains(said), "{mistake}: {refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_on_disk_need_volumes_and_those_in_brokers_can_add_pods() {
    let cluster = KubernetesCluster::start().await;
    for (config, on_disk) in [
        (
            "[queue.a]\nsize = '1GiB'\n[queue.'a.b']\ntype = 'redis'\n[queue.c]\ntype = \"disk\"",
            Some("(a, c)"),
        ),
        (
            "[queue.\"a\".deliver] # type = 'redis'\nservice = 'shop'",
            Some("(a)"),
        ),
        (
            "[queue]\na = { deliver = { service = 'shop' }, type = 'amqp' }\n\
             b.deliver.service = 'shop'",
            Some("(b)"),
        ),
        (
            "[queue.a]\ntype = 'servicebus'\ncredentials = { type = 'oauth2' }\n[queue.a.deliver]\n\
             service = 'shop'",
            None,
        ),
        (
            "# [queue.a]\n[[route]]\nenqueue = { queue = 'a' }\nrespond.body = '''\n[queue.a]\n'''",
            None,
        ),
    ] {
        let config = format!("config={config}");
        let render = [
            "template",
            "shoal",
            CHART,
            "--set=region=eu,persistence.enabled=false",
            "--set-literal",
            &config,
        ];
        let output = cluster.run("helm", &render, "").await;
        if let Some(names) = on_disk {
            let said = refusal(&output);
            assert!(
                said.contains(names) && said.contains("persistence.enabled=true"),
                "{config}: {said}"
            );
        } else {
            printed(&output);
        }
    }

    let values = concat!("--values=", env!("CARGO_MANIFEST_DIR"), "/helm/queues.yaml");
    let rendered = printed(
        &cluster
            .run("helm", &["template", "shoal", CHART, values], "")
            .await,
    );

    for part in [
        "kind: ScaledObject",
        "minReplicaCount: 2",
        "type: cpu",
        r#""messageCount":"1000000""#,
        "{shoal}:queue:events",
    ] {
        assert!(rendered.contains(part), "{part} is not in {rendered}");
    }

    assert!(
        !rendered.contains("kind: HorizontalPodAutoscaler") && !rendered.contains("replicas:"),
        "KEDA is not alone: {rendered}"
    );

    for (mistake, said) in [
        ("autoscaling.requests=100", "neither autoscaling.requests"),
        (
            "autoscaling.queues[2].metadata.consumerGroup=shoal",
            "does not count",
        ),
        ("autoscaling.queues[0].type=disk", "'servicebus'"),
    ] {
        let render = ["template", "shoal", CHART, values, "--set", mistake];
        let refusal = refusal(&cluster.run("helm", &render, "").await);
        assert!(refusal.contains(said), "{mistake}: {refusal}");
    }
}

#[tokio::test]
async fn an_upgrade_moves_no_tcp_port_and_autoscaling_starts_from_the_running_pods() {
    let cluster = KubernetesCluster::start().await;
    let ports_and_replicas = async |values: &str| {
        let upgrade = [
            "upgrade",
            "--install",
            "shoal",
            CHART,
            "--no-hooks",
            "--values=-",
        ];
        let values = format!("{{region: eu, endpointNamespaces: [default], {values}}}");
        printed(&cluster.run("helm", &upgrade, &values).await);

        let path = "/apis/apps/v1/namespaces/default/statefulsets/shoal";
        let spec = &cluster.send("GET", path, &Value::Null).await["spec"];
        let ports = &spec["template"]["spec"]["containers"][0]["ports"];
        let port = |position: usize| &ports[position]["containerPort"];
        format!("{} {} {}", port(1), port(2), spec["replicas"])
    };

    // Releases of 0.6.0 have given the first entry this port.
    let old = "replicas: 6, tcpPorts: [{port: 5432, service: 'default/db:1', targetPort: 10000}]";
    assert_eq!(ports_and_replicas(old).await, "10000 8081 6");

    let new = "autoscaling: {enabled: true}, tcpPorts: [{port: 22, service: 'default/ssh:1'}, \
               {port: 5432, service: 'default/db:1'}]";
    assert_eq!(ports_and_replicas(new).await, "21022 10000 6");
}
