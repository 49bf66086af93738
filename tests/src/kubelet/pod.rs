//! Runs one pod from its start to its end.

use super::{
    Machine, Objects,
    container::Container,
    text,
    volumes::{Volumes, environment},
    with_first,
};
use crate::Caller;
use serde_json::{Value, json};
use std::{
    fs::{self, File},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

type Seen = watch::Receiver<Arc<Objects>>;

pub(super) struct PodRunner {
    machine: Arc<Machine>,
    key: String,
    id: String,
    address: IpAddr,
    /// The address that Kubernetes is told of.
    told: IpAddr,
    volumes: Volumes,
    /// The folder with the token of its service account.
    account: Option<PathBuf>,
    first: Vec<Container>,
    containers: Vec<Container>,
    /// What the API server was told last.
    status: Value,
}

impl PodRunner {
    pub(super) fn new(machine: Arc<Machine>, pod: &Value, address: Ipv4Addr) -> Self {
        let id = text(&pod["metadata"]["uid"]);
        let containers = |kind: &str| {
            pod["spec"][kind]
                .as_array()
                .into_iter()
                .flatten()
                .map(Container::new)
                .collect()
        };

        Self {
            key: format!(
                "{}/{}",
                text(&pod["metadata"]["namespace"]),
                text(&pod["metadata"]["name"])
            ),
            volumes: Volumes::new(machine.folder.join(&id)),
            account: None,
            first: containers("initContainers"),
            containers: containers("containers"),
            status: Value::Null,
            machine,
            id,
            address: address.into(),
            told: with_first(10, address),
        }
    }

    /// Runs the pod until it ends or the kubelet stops.
    pub(super) async fn run(mut self, mut seen: Seen) {
        self.prepare_account(&seen).await;
        while seen.changed().await.is_ok() {
            let objects = seen.borrow_and_update().clone();
            let Some(pod) = self.find(&objects) else {
                return;
            };

            if !pod["metadata"]["deletionTimestamp"].is_null() {
                let grace = pod["metadata"]["deletionGracePeriodSeconds"]
                    .as_u64()
                    .expect("a time");
                return self.end(Duration::from_secs(grace), seen).await;
            }

            let phase = self.advance(pod, &objects).await;
            self.report(phase).await;
            if phase == "Succeeded" || phase == "Failed" {
                return;
            }
        }
    }

    /// Finds this pod among the API objects. `None` if it was deleted without waiting for its
    /// termination.
    fn find<'o>(&self, objects: &'o Objects) -> Option<&'o Value> {
        objects
            .0
            .get("pods")?
            .get(&self.key)
            .filter(|pod| pod["metadata"]["uid"] == *self.id)
    }

    async fn prepare_account(&mut self, seen: &Seen) {
        let objects = seen.borrow().clone();
        let Some(pod) = self
            .find(&objects)
            .filter(|pod| pod["spec"]["automountServiceAccountToken"] != false)
        else {
            return;
        };

        let (namespace, account) = (
            text(&pod["metadata"]["namespace"]),
            text(&pod["spec"]["serviceAccountName"]),
        );
        let token = self.machine.cluster.token_file(&namespace, &account).await;
        let folder = self.machine.folder.join(format!("{}.account", self.id));
        fs::create_dir(&folder).expect("a folder");
        fs::copy(token, folder.join("token")).expect("a file");
        fs::copy(self.machine.cluster.ca(), folder.join("ca.crt")).expect("a file");
        fs::write(folder.join("namespace"), namespace).expect("a file");
        self.account = Some(folder);
    }

    /// Starts the containers that are due, and monitors the running ones. Returns the phase of the
    /// pod.
    async fn advance(&mut self, pod: &Value, objects: &Objects) -> &'static str {
        if self.volumes.update(pod, self.address, objects).is_err() {
            return "Pending";
        }

        let policy = text(&pod["spec"]["restartPolicy"]);
        for index in 0..self.first.len() {
            if self.first[index].is_running() {
                return "Pending";
            }

            match self.first[index].exit {
                Some(0) => {}
                Some(_) if policy == "Never" => return "Failed",
                _ => {
                    let mut container = self.first.remove(index);
                    self.start(&mut container, pod, objects);
                    self.first.insert(index, container);
                    return "Pending";
                }
            }
        }

        let mut containers = std::mem::take(&mut self.containers);
        for container in &mut containers {
            if container.is_running() {
                self.probe(container).await;
            } else if !container.has_begun()
                || policy == "Always"
                || (policy == "OnFailure" && container.exit != Some(0))
            {
                self.start(container, pod, objects);
            }
        }

        self.containers = containers;
        let exits: Option<Vec<i32>> = self
            .containers
            .iter()
            .map(|container| container.exit)
            .collect();

        match exits {
            Some(exits) if policy != "Always" => {
                if exits.iter().all(|exit| *exit == 0) {
                    "Succeeded"
                } else {
                    "Failed"
                }
            }
            _ => "Running",
        }
    }

    fn start(&self, container: &mut Container, pod: &Value, objects: &Objects) {
        // Otherwise something is missing, and it is tried again.
        if let Ok(variables) = environment(&container.spec, pod, self.address, objects) {
            let file = format!("{}.{}.log", self.key.replace('/', "."), container.name());
            let log = File::options()
                .create(true)
                .append(true)
                .open(self.machine.folder.join(file))
                .expect("a file");

            container.start(
                &self.machine,
                &self.volumes,
                variables,
                self.account.as_deref(),
                log,
            );
        }
    }

    async fn probe(&self, container: &mut Container) {
        if !container.started {
            container.started = self.passes(container, "startupProbe").await;
        }
        container.ready = container.started && self.passes(container, "readinessProbe").await;
    }

    /// Whether a probe passes now, or there is none.
    async fn passes(&self, container: &Container, probe: &str) -> bool {
        let Some(get) = container.spec[probe].get("httpGet") else {
            return true;
        };

        let ports = container.spec["ports"].as_array().into_iter().flatten();
        let named = || {
            ports
                .clone()
                .find(|port| port["name"] == get["port"])
                .expect("a port of the container")["containerPort"]
                .as_u64()
        };

        let port = get["port"].as_u64().or_else(named).expect("a number");
        let address = SocketAddr::new(self.address, port as u16);
        let asked = async {
            let request = format!(
                "GET {} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n",
                text(&get["path"])
            );
            Some(
                Caller::try_connect(address)
                    .await?
                    .ask(request)
                    .await
                    .status,
            )
        };

        timeout(Duration::from_secs(1), asked).await.ok().flatten() == Some(200)
    }

    /// Sends SIGTERM to the containers, waits up to the grace period for them to exit, and then
    /// deletes the pod.
    async fn end(mut self, grace: Duration, mut seen: Seen) {
        let deadline = Instant::now() + grace;
        self.containers.iter().for_each(Container::terminate);
        while self.containers.iter_mut().any(Container::is_running) && Instant::now() < deadline {
            if seen.changed().await.is_err()
                || self.find(&seen.borrow_and_update().clone()).is_none()
            {
                return;
            }
        }

        // This kills what still runs.
        self.containers.clear();
        let removal = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": self.id } });
        self.machine
            .cluster
            .try_send("DELETE", &self.path(""), &removal.to_string())
            .await;
    }

    async fn report(&mut self, phase: &str) {
        let initialized = self.first.iter().all(|container| container.exit == Some(0));
        let ready = phase == "Running" && self.containers.iter().all(|container| container.ready);
        let condition = |kind: &str, holds: bool| {
            json!({
                "type": kind,
                "status": if holds { "True" } else { "False" },
            })
        };

        let statuses =
            |containers: &[Container]| containers.iter().map(Container::status).collect::<Vec<_>>();
        let status = json!({
            "phase": phase,
            "hostIP": "127.0.0.1",
            "podIP": self.told,
            "podIPs": [{ "ip": self.told }],
            "conditions": [
                condition("Initialized", initialized),
                condition("ContainersReady", ready),
                condition("Ready", ready),
            ],
            "initContainerStatuses": statuses(&self.first),
            "containerStatuses": statuses(&self.containers),
        });

        if status != self.status {
            let answer = self
                .machine
                .cluster
                .try_send(
                    "PATCH",
                    &self.path("/status"),
                    &json!({ "status": status }).to_string(),
                )
                .await;
            if answer.is_some_and(|answer| answer.status == 200) {
                self.status = status;
            }
        }
    }

    fn path(&self, rest: &str) -> String {
        let (namespace, name) = self.key.split_once('/').expect("both");
        format!("/api/v1/namespaces/{namespace}/pods/{name}{rest}")
    }
}
