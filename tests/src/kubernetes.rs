//! A real Kubernetes API server on loopback, with its etcd. It has no nodes, so no pod runs, and
//! tests write the status that a kubelet would report.

use crate::{
    caller::{Answer, request},
    certificates::{Authority, Files},
    heavy::take_turn,
    peers::{Peer, missing, newest, start},
    ports::unused_address,
    real_world::pass_to_real,
    wait::{START_TIMEOUT, look_for, within},
};
use cluster::{BoxFuture, BoxStream, World};
use real_world::RealWorld;
use serde_json::Value;
use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    process::{Output, Stdio},
    sync::Arc,
    time::Duration,
};
use tokio::{io::AsyncWriteExt as _, process::Command};

/// The bearer token of the administrator. The API server takes none with spaces.
const ADMIN: &str = "the-administrator-of-the-tests";

/// How long a client such as `kubectl` may run.
const PATIENCE: Duration = Duration::from_secs(60);

pub struct KubernetesCluster {
    /// The address of the API server.
    pub address: SocketAddr,
    etcd: SocketAddr,
    certificate: Files,
    api: Option<Peer>,
    _processes: Vec<Peer>,
    /// The CA, whose temporary directory holds all files of the cluster. It is dropped last.
    authority: Authority,
}

impl KubernetesCluster {
    /// Starts etcd and the API server.
    pub async fn start() -> Self {
        take_turn().await;
        let authority = Authority::new();
        let certificate = authority.issue("kubernetes", &["127.0.0.1", "localhost"]);
        let address = unused_address();
        let etcd = unused_address();
        let peers = unused_address();
        let arguments = [
            &format!("--data-dir={}", authority.folder().join("etcd").display()),
            &format!("--listen-client-urls=http://{etcd}"),
            &format!("--advertise-client-urls=http://{etcd}"),
            &format!("--listen-peer-urls=http://{peers}"),
            &format!("--initial-advertise-peer-urls=http://{peers}"),
            &format!("--initial-cluster=default=http://{peers}"),
            "--unsafe-no-fsync",
        ];
        let processes = vec![start(&newest("etcd"), &arguments).await];

        fs::write(
            authority.folder().join("tokens.csv"),
            format!("{ADMIN},admin,admin,system:masters\n"),
        )
        .expect("a file");

        let mut cluster = Self {
            address,
            etcd,
            certificate,
            api: None,
            _processes: processes,
            authority,
        };
        fs::write(cluster.kubeconfig(), cluster.kubeconfig_text()).expect("a file");
        cluster.start_api().await;
        cluster
    }

    /// Starts the API server, also after [`Self::stop_api`], and waits until it is ready.
    pub async fn start_api(&mut self) {
        let arguments = [
            &format!("--etcd-servers=http://{}", self.etcd),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            &format!("--secure-port={}", self.address.port()),
            &format!("--tls-cert-file={}", self.certificate.cert.display()),
            &format!("--tls-private-key-file={}", self.certificate.key.display()),
            &format!(
                "--service-account-key-file={}",
                self.certificate.cert.display()
            ),
            &format!(
                "--service-account-signing-key-file={}",
                self.certificate.key.display()
            ),
            "--service-account-issuer=https://kubernetes.test",
            "--service-cluster-ip-range=10.96.0.0/16",
            &format!(
                "--token-auth-file={}",
                self.authority.folder().join("tokens.csv").display()
            ),
            "--authorization-mode=RBAC",
            // What waits for a controller would never be admitted.
            "--disable-admission-plugins=ServiceAccount",
            // So that a test can stop the server quickly and start it again.
            "--shutdown-delay-duration=0s",
        ];
        self.api = Some(start(&newest("kube-apiserver"), &arguments).await);

        let ready = look_for(START_TIMEOUT, async || {
            // A server that begins on a busy machine may take a connection and forget it.
            let answer =
                tokio::time::timeout(Duration::from_secs(3), self.try_send("GET", "/readyz", ""))
                    .await;
            answer.ok().flatten().filter(|answer| answer.status == 200)
        });
        ready.await.expect("the API server becomes ready");
    }

    /// Ends the API server at once. What it knows stays in etcd.
    pub async fn stop_api(&mut self) {
        self.api.take().expect("it runs").end().await;
    }

    /// Starts the controllers: they make ReplicaSets and pods for Deployments, and fill
    /// EndpointSlices.
    pub async fn start_controllers(&mut self) {
        let arguments = [
            &format!("--kubeconfig={}", self.kubeconfig().display()),
            "--leader-elect=false",
            "--bind-address=127.0.0.1",
            &format!("--secure-port={}", unused_address().port()),
            &format!(
                "--cert-dir={}",
                self.authority.folder().join("controllers").display()
            ),
            &format!(
                "--service-account-private-key-file={}",
                self.certificate.key.display()
            ),
            &format!("--root-ca-file={}", self.ca().display()),
        ];
        self._processes
            .push(start(&newest("kube-controller-manager"), &arguments).await);
    }

    pub fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    /// PEM file with the API server's authority.
    pub fn ca(&self) -> PathBuf {
        self.authority.file()
    }

    /// The path of the administrator's kubeconfig, for kubectl and helm.
    pub fn kubeconfig(&self) -> PathBuf {
        self.authority.folder().join("kubeconfig")
    }

    fn kubeconfig_text(&self) -> String {
        let url = self.url();
        let ca = self.ca();
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
             clusters: [{{name: test, cluster: {{server: {url:?}, certificate-authority: \
             {ca:?}}}}}]\n\
             users: [{{name: admin, user: {{token: {ADMIN:?}}}}}]\n\
             contexts: [{{name: test, context: {{cluster: test, user: admin}}}}]\n"
        )
    }

    /// Runs a program such as `kubectl` or `helm` as the administrator, with this on its standard
    /// input.
    pub async fn run(&self, program: &str, arguments: &[&str], input: &str) -> Output {
        let mut command = Command::new(newest(program));
        command
            .args(arguments)
            .env("KUBECONFIG", self.kubeconfig())
            .env("HOME", self.authority.folder())
            .env("no_proxy", "*");
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);

        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => missing(program, &error),
        };

        // It may end without reading all of it.
        let _ = child
            .stdin
            .take()
            .expect("it is piped")
            .write_all(input.as_bytes())
            .await;

        let output = tokio::time::timeout(PATIENCE, child.wait_with_output()).await;
        output
            .unwrap_or_else(|_elapsed| panic!("{program} {arguments:?} does not end"))
            .expect("its output can be read")
    }

    /// Sends a request to the API server as the administrator. Panics if it is refused.
    pub async fn send(&self, method: &str, path: &str, object: &Value) -> Value {
        let body = if object.is_null() {
            String::new()
        } else {
            object.to_string()
        };

        let answer = self
            .try_send(method, path, &body)
            .await
            .expect("the API server runs");
        assert!(
            matches!(answer.status, 200..300),
            "{method} {path}: {}",
            answer.text()
        );

        answer.json()
    }

    /// A new token of this service account, which must exist, in a file as pods have it.
    pub async fn token_file(&self, namespace: &str, account: &str) -> PathBuf {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let answer = self
            .send(
                "POST",
                &path,
                &serde_json::json!({ "spec": { "expirationSeconds": 3600 } }),
            )
            .await;

        let file = self
            .authority
            .folder()
            .join(format!("{namespace}.{account}.token"));
        fs::write(&file, answer["status"]["token"].as_str().expect("a token")).expect("a file");

        file
    }

    /// As [`Self::send`], also for what may be refused. `None` if the API server does not answer.
    pub async fn try_send(&self, method: &str, path: &str, body: &str) -> Option<Answer> {
        let kind = if method == "PATCH" {
            "merge-patch+json"
        } else {
            "json"
        };

        let fields = [
            &format!("authorization: Bearer {ADMIN}"),
            &format!("content-type: application/{kind}"),
            "accept: application/json",
            &format!("content-length: {}", body.len()),
        ];
        let mut caller = self
            .authority
            .try_call(self.address, "127.0.0.1", None)
            .await
            .ok()?;

        Some(
            within(
                "the API server",
                caller.ask(request(&format!("{method} {path}"), &fields, body)),
            )
            .await,
        )
    }
}

/// The world of a node in a network where pods have the addresses 10.1.0.1, 10.1.0.2 and so on.
/// They lead to 127.0.0.1, 127.0.0.2 and so on, which the API server does not accept as addresses
/// of pods.
pub fn pod_network() -> Arc<dyn World> {
    Arc::new(PodNetwork {
        real: RealWorld::new(),
    })
}

struct PodNetwork {
    real: RealWorld,
}

impl World for PodNetwork {
    pass_to_real!(
        now,
        wall_time,
        random_u64,
        listen,
        lookup,
        offload,
        offload_in_order,
        disk,
        log
    );

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        match address.ip() {
            IpAddr::V4(ip) if ip.octets().starts_with(&[10, 1, 0]) => {
                let [.., host] = ip.octets();
                self.real
                    .connect(([127, 0, 0, host], address.port()).into())
            }
            _ => self.real.connect(address),
        }
    }
}
