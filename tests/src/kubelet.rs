//! A mock kubelet for one machine. It runs the containers of all pods of a [`KubernetesCluster`] as
//! processes, and reports their status.
//!
//! bubblewrap gives each container its mounts on a read-only root, and drops its privileges.
//! Containers share the host's network, so each pod gets its own loopback address and listens there
//! instead of on all addresses. Kubernetes allows no loopback address in an EndpointSlice, so a pod
//! at 127.1.2.3 is reported as 10.1.2.3: see [`reached_at`].

mod container;
mod pod;
mod volumes;

use crate::{
    certificates::Authority,
    kubernetes::KubernetesCluster,
    origin::{Exchange, Origin},
    peers::{newest, run},
};
use pod::PodRunner;
use serde_json::{Value, json};
use std::{
    collections::HashMap,
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};

/// The interval at which the mock kubelet polls the API server. A real kubelet watches pods, and
/// checks ConfigMaps once a minute.
const LOOK: Duration = Duration::from_millis(150);

const NODE: &str = "machine";

/// A kubelet and what it runs. All of it ends when this is dropped.
pub struct Kubelet {
    cluster: Arc<KubernetesCluster>,
    folder: TempDir,
    looking: JoinHandle<()>,
    _logs: Origin,
}

/// What pods share.
struct Machine {
    cluster: Arc<KubernetesCluster>,
    folder: PathBuf,
    /// The program in the image.
    program: PathBuf,
}

/// Objects of the API server, by kind and then by `namespace/name`.
#[derive(Default)]
struct Objects(HashMap<&'static str, HashMap<String, Value>>);

impl Kubelet {
    /// `program` is what the image of every container starts.
    pub async fn start(cluster: Arc<KubernetesCluster>, program: PathBuf) -> Self {
        run(&newest("bwrap"), &["--version"]).await;
        let folder = TempDir::new().expect("a folder");
        fs::write(folder.path().join("hosts"), "127.0.0.1 localhost\n").expect("a file");

        let logs = serve_logs(folder.path().to_path_buf()).await;
        let labels = json!({ "kubernetes.io/hostname": NODE, "kubernetes.io/os": "linux" });
        cluster
            .send(
                "POST",
                "/api/v1/nodes",
                &json!({ "metadata": { "name": NODE, "labels": labels } }),
            )
            .await;

        let machine = Arc::new(Machine {
            cluster: cluster.clone(),
            folder: folder.path().to_path_buf(),
            program,
        });
        let looking = tokio::spawn(look(machine, logs.address.port()));
        Self {
            cluster,
            folder,
            looking,
            _logs: logs,
        }
    }

    /// The pods of a namespace that are ready and not about to end, by name, with their addresses.
    pub async fn ready(&self, namespace: &str) -> HashMap<String, IpAddr> {
        let pods = self
            .cluster
            .send(
                "GET",
                &format!("/api/v1/namespaces/{namespace}/pods"),
                &Value::Null,
            )
            .await;
        let pods = pods["items"].as_array().expect("a list").iter();
        let ready =
            pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null() && is_ready(pod));

        ready
            .map(|pod| {
                (
                    text(&pod["metadata"]["name"]),
                    reached_at(&text(&pod["status"]["podIP"])),
                )
            })
            .collect()
    }

    /// What all containers have printed so far, without the probes.
    pub fn logs(&self) -> String {
        let files = fs::read_dir(self.folder.path())
            .expect("a folder")
            .flatten()
            .map(|entry| entry.path());
        let mut files: Vec<PathBuf> = files
            .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
            .collect();
        files.sort();

        let read = |path: &PathBuf| fs::read_to_string(path).unwrap_or_default();
        let lines = |text: String| {
            text.lines()
                .filter(|line| !line.contains(r#"z","status":"#))
                .map(|line| format!("{line}\n"))
                .collect::<String>()
        };

        files
            .iter()
            .map(|path| format!("== {}\n{}", path.display(), lines(read(path))))
            .collect()
    }
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        // This drops the sender that pods listen to, and they end.
        self.looking.abort();
    }
}

/// Converts a pod's address in Kubernetes to the loopback address at which the pod can be reached.
pub fn reached_at(address: &str) -> IpAddr {
    with_first(127, address.parse().expect("an address"))
}

fn with_first(first: u8, address: Ipv4Addr) -> IpAddr {
    let [_, second, third, fourth] = address.octets();
    Ipv4Addr::new(first, second, third, fourth).into()
}

/// The kubelet's main loop: assigns new pods to the machine, gives them addresses, starts them, and
/// passes the API objects to running pods.
async fn look(machine: Arc<Machine>, logs: u16) {
    let mut runners: HashMap<String, JoinHandle<()>> = HashMap::new();
    let (tell, told) = watch::channel(Arc::new(Objects::default()));
    let mut hosts = String::new();
    for beat in 0..u32::MAX {
        if beat.is_multiple_of(32) {
            machine.report_node(beat / 32, logs).await;
        }

        let Some(objects) = Objects::list(&machine.cluster).await else {
            tokio::time::sleep(LOOK).await;
            continue;
        };

        let names = objects.headless_names();
        if names != hosts {
            fs::write(
                machine.folder.join("hosts"),
                format!("127.0.0.1 localhost\n{names}"),
            )
            .expect("a file");
            hosts = names;
        }

        let objects = Arc::new(objects);
        tell.send_replace(objects.clone());
        runners.retain(|_, runner| !runner.is_finished());

        for pod in objects.0["pods"].values() {
            let id = text(&pod["metadata"]["uid"]);
            if pod["spec"]["nodeName"].is_null() {
                machine.bind(pod).await;
            } else if !runners.contains_key(&id) && !has_ended(pod) {
                let address = machine.address();
                runners.insert(
                    id,
                    tokio::spawn(PodRunner::new(machine.clone(), pod, address).run(told.clone())),
                );
            }
        }

        tokio::time::sleep(LOOK).await;
    }
}

impl Machine {
    async fn bind(&self, pod: &Value) {
        let (namespace, name) = (
            text(&pod["metadata"]["namespace"]),
            text(&pod["metadata"]["name"]),
        );
        let binding =
            json!({ "metadata": { "name": name }, "target": { "kind": "Node", "name": NODE } });

        // Refused if the pod has gone meanwhile.
        self.cluster
            .try_send(
                "POST",
                &format!("/api/v1/namespaces/{namespace}/pods/{name}/binding"),
                &binding.to_string(),
            )
            .await;
    }

    /// Allocates a pod address. Its first three octets depend on the API server's port, so
    /// concurrent test clusters never share them.
    fn address(&self) -> Ipv4Addr {
        use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
        static LAST: AtomicU8 = AtomicU8::new(0);
        let [high, low] = self.cluster.address.port().to_be_bytes();
        Ipv4Addr::new(127, high, low, LAST.fetch_add(1, Relaxed) % 250 + 1)
    }

    /// Reports the Kubernetes node as ready, so that its pods are not evicted. Only a change of the
    /// heartbeat time matters, not its value.
    async fn report_node(&self, beat: u32, logs: u16) {
        let heartbeat = format!(
            "2000-01-01T{:02}:{:02}:{:02}Z",
            beat / 3600,
            beat / 60 % 60,
            beat % 60
        );

        let status = json!({
            "status": {
                "conditions": [
                    {
                        "type": "Ready",
                        "status": "True",
                        "reason": "Tests",
                        "lastHeartbeatTime": heartbeat,
                    },
                ],
                "addresses": [{ "type": "InternalIP", "address": "127.0.0.1" }],
                "daemonEndpoints": { "kubeletEndpoint": { "Port": logs } },
            },
        });

        self.cluster
            .try_send(
                "PATCH",
                &format!("/api/v1/nodes/{NODE}/status"),
                &status.to_string(),
            )
            .await;
    }
}

impl Objects {
    /// Fetches all pods, ConfigMaps, Secrets and EndpointSlices. `None` if the API server does not
    /// answer.
    async fn list(cluster: &KubernetesCluster) -> Option<Self> {
        let mut all = HashMap::new();
        for (kind, group) in [
            ("pods", "api/v1"),
            ("configmaps", "api/v1"),
            ("secrets", "api/v1"),
            ("endpointslices", "apis/discovery.k8s.io/v1"),
        ] {
            let listed = cluster
                .try_send("GET", &format!("/{group}/{kind}"), "")
                .await
                .filter(|answer| answer.status == 200)?;
            let items = listed.json()["items"].as_array().expect("a list").clone();

            let key = |item: &Value| {
                format!(
                    "{}/{}",
                    text(&item["metadata"]["namespace"]),
                    text(&item["metadata"]["name"])
                )
            };

            all.insert(
                kind,
                items.into_iter().map(|item| (key(&item), item)).collect(),
            );
        }

        Some(Self(all))
    }

    fn get(&self, kind: &'static str, namespace: &str, name: &str) -> Option<&Value> {
        self.0.get(kind)?.get(&format!("{namespace}/{name}"))
    }

    /// Returns hosts file lines that resolve headless Services as the cluster's DNS would.
    fn headless_names(&self) -> String {
        let mut lines = Vec::new();
        for slice in self.0["endpointslices"].values() {
            let metadata = &slice["metadata"];
            if metadata["labels"]["service.kubernetes.io/headless"].is_null() {
                continue;
            }

            let name = format!(
                "{}.{}.svc",
                text(&metadata["labels"]["kubernetes.io/service-name"]),
                text(&metadata["namespace"])
            );

            let endpoints = slice["endpoints"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|endpoint| endpoint["conditions"]["ready"] != false);
            lines.extend(endpoints.map(|endpoint| {
                format!("{} {name}\n", reached_at(&text(&endpoint["addresses"][0])))
            }));
        }

        lines.sort();
        lines.concat()
    }
}

/// Answers `kubectl logs`, which the API server passes on.
async fn serve_logs(folder: PathBuf) -> Origin {
    let authority = Authority::new();
    let tls = authority.acceptor(&authority.issue("kubelet", &["127.0.0.1"]), &[]);
    let folder = Arc::new(folder);
    Origin::start_tls(tls, move |exchange: &mut Exchange| {
        let folder = folder.clone();
        Box::pin(async move {
            let path = exchange
                .request
                .target
                .split('?')
                .next()
                .unwrap_or_default();

            let file = path
                .strip_prefix("/containerLogs/")
                .ok_or_else(|| io::Error::other("only logs are there"))?
                .replace('/', ".");
            let printed = fs::read(folder.join(format!("{file}.log"))).unwrap_or_default();
            exchange
                .answer("200 OK", "content-type: text/plain\r\n", printed)
                .await
        })
    })
    .await
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// Whether all containers have ended for good.
fn has_ended(pod: &Value) -> bool {
    pod["status"]["phase"] == "Succeeded" || pod["status"]["phase"] == "Failed"
}

/// Returns the JSON string, or an empty string for any other value.
fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_string()
}
