//! The hosts of the nodes, as operators reach them: their files, their processes, and their admin
//! API.

use super::{
    NODES,
    endpoint::CARD,
    ledger::{SharedLedger, SpanKind},
    plan::Plan,
    promises::Promise,
    routes::{Document, TEAMS},
    texts::{self, ACCESS_LOG, ADMIN_PORT, FILE, FOLDER, SIGNING_FILE, secret, secret_file},
    tunnels,
};
use crate::{
    history::History,
    rng::SeededRng,
    scenarios::{
        client::{AdminClient, AdminError},
        cluster::{NODE_PORT, NodeHost, SEEDS, STATE, loopback, plan::ClusterPlan},
    },
    shim,
    world::{DiskFiles, HostNames},
};
use cluster::World as _;
use hyper::Method;
use serde_json::Value;
use std::{cell::RefCell, collections::BTreeSet, path::Path, rc::Rc, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The timeout for an admin API response, and for a node to become ready.
const PATIENCE: Duration = Duration::from_secs(40);

const LOOK: Duration = Duration::from_millis(20);

/// A request to start or kill a node's process, which only the simulation's main loop can carry
/// out.
#[derive(Clone, Copy)]
pub(super) enum ProcessOrder {
    Start(usize),
    Kill(usize),
}

pub(super) struct Machines {
    pub(super) plan: Rc<Plan>,
    pub(super) cluster_plan: Arc<ClusterPlan>,
    pub(super) hosts: Vec<NodeHost>,
    pub(super) orders: Rc<RefCell<Vec<ProcessOrder>>>,
    pub(super) history: History,
    pub(super) ledger: SharedLedger,
    /// The nodes that have ever been started, and those that run.
    pub(super) members: BTreeSet<usize>,
    pub(super) running: BTreeSet<usize>,
}

/// An admin API response. The status is 0 if no response arrived.
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) body: Value,
    pub(super) text: String,
}

impl Reply {
    pub(super) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    pub(super) fn has_code(&self, code: &str) -> bool {
        self.body["code"] == code
    }

    /// Whether the response lists `node` among the nodes that have not confirmed the command.
    pub(super) fn misses(&self, node: usize) -> bool {
        let lists = [
            &self.body["missing"],
            &self.body["held_by"]["missing"],
            &self.body["unconfirmed"],
        ];
        lists
            .into_iter()
            .filter_map(Value::as_array)
            .flatten()
            .any(|entry| entry == NODES[node] || entry["name"] == NODES[node])
    }

    pub(super) fn summary(&self) -> String {
        format!(
            "{} {}",
            self.status,
            self.text
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .chars()
                .take(400)
                .collect::<String>()
        )
    }
}

impl Machines {
    /// Asks the admin API with the token of this operator. No answer may have a secret.
    pub(super) async fn ask(
        &self,
        node: usize,
        operator: &str,
        method: Method,
        path: &str,
        body: Value,
    ) -> Reply {
        let token = secret(operator);
        let asking = async {
            let mut admin =
                AdminClient::connect((turmoil::lookup(NODES[node]), ADMIN_PORT).into(), &token)
                    .await?;
            admin
                .ask(
                    method.clone(),
                    path,
                    if body.is_null() {
                        String::new()
                    } else {
                        body.to_string()
                    },
                )
                .await
        };

        let (status, text) = match timeout(PATIENCE, asking)
            .await
            .unwrap_or_else(|_| Err(AdminError::from("no answer in time")))
        {
            Ok((status, bytes)) => (status, String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) => (0, error.to_string()),
        };

        let reply = Reply {
            status,
            body: serde_json::from_str(&text).unwrap_or_default(),
            text,
        };
        let mut ledger = self.ledger.lock();
        ledger.look_for_secrets(
            &format!("the answer to {method} {path} for `{operator}`"),
            &reply.text,
        );

        if method != Method::GET && reply.body["key"].is_null() {
            ledger.trace.line(
                "operator",
                format_args!(
                    "{operator} at {}: {method} {path}: {}",
                    NODES[node],
                    reply.summary()
                ),
            );
        }

        reply
    }

    pub(super) fn write(&self, node: usize, path: &str, text: &str) {
        self.hosts[node]
            .world
            .disk()
            .replace(Path::new(path), text.as_bytes())
            .expect("the disks of this scenario do not fail");
    }

    pub(super) fn remove(&self, node: usize, path: &str) {
        self.hosts[node]
            .world
            .disk()
            .remove(Path::new(path))
            .expect("the file was written");
    }

    /// Writes the node's configuration file, which includes the teams' routes unless the cluster
    /// stores them as documents.
    pub(super) fn write_own_file(&self, node: usize, documents: &[Document]) {
        let mut own = texts::own_sections(
            &self.cluster_plan,
            node,
            self.plan.has_documents,
            self.plan.has_traces,
        );
        let tunnels = self.ledger.lock().current_tunnels();
        if tunnels.is_some() {
            own += &tunnels::listeners();
        }

        self.write(
            node,
            FILE,
            &if self.plan.has_documents {
                own
            } else {
                texts::whole_file(documents, tunnels.as_ref(), self.plan.defaults(), &own)
            },
        );
    }

    pub(super) fn add_to_own_file(&self, node: usize, text: &str) {
        let own = self.hosts[node]
            .world
            .disk()
            .read(Path::new(FILE))
            .expect("the file was written");
        self.write(
            node,
            FILE,
            &(String::from_utf8_lossy(&own).into_owned() + text),
        );
    }

    /// Writes the latest value of a team's secret into the file with this number.
    pub(super) fn write_secret(&self, node: usize, team: usize, number: u32) {
        let rotation = self.ledger.lock().rotations[team].len();
        self.write(
            node,
            &secret_file(team, number),
            &secret(&format!("{}-{rotation}", TEAMS[team])),
        );
    }

    /// Writes all that a deployment puts on a host.
    pub(super) fn deploy(&self, node: usize) {
        let documents = self.ledger.lock().current.clone();
        self.write_own_file(node, &documents);
        self.write(node, SIGNING_FILE, &secret("signing"));

        for (team, name) in TEAMS.iter().enumerate() {
            self.write(
                node,
                &format!("/srv/{name}/{name}/page-1"),
                &format!("a page with {CARD}"),
            );
            self.write(
                node,
                &format!("/srv/{name}/{name}/vault.html"),
                &secret("vault"),
            );

            for number in 0..=documents[team].secret {
                self.write_secret(node, team, number);
            }

            for (file, text) in texts::public_files(team) {
                self.write(node, &format!("{FOLDER}/{file}"), &text);
            }
        }
    }

    /// Overwrites a part of the last file with waiting messages of a queue, or empties or deletes
    /// it.
    pub(super) fn damage(&self, node: usize, queue: &str, rng: &mut SeededRng) {
        let world = &self.hosts[node].world;
        let stem = Path::new(STATE).join(format!("queues/{queue}.waiting"));
        let files = world
            .disk()
            .list(&Path::new(STATE).join("queues"))
            .unwrap_or_default();
        let Some(file) = files.iter().rfind(|file| file.with_extension("") == stem) else {
            return;
        };

        let mut content = world.disk().read(file).unwrap_or_default();
        let kind = rng.below(3);
        let from = rng.below(content.len().max(1));
        self.ledger.lock().trace.line(
            "operator",
            format_args!(
                "{} of {} is damaged: kind {kind}, from {from}",
                file.display(),
                NODES[node]
            ),
        );

        match kind {
            0 => return self.remove(node, &file.to_string_lossy()),
            1 => content.clear(),
            _ => content
                .iter_mut()
                .skip(from)
                .take(512)
                .for_each(|byte| *byte = 0),
        }

        world.overwrite(file, &content);
    }

    pub(super) fn copy_disk(&self, node: usize) -> DiskFiles {
        self.hosts[node].world.surviving_files(None)
    }

    /// Replaces a stopped node's state directory with that of `disk`, a copy taken at the time
    /// `copied`.
    pub(super) fn replace_disk(&self, node: usize, disk: DiskFiles, copied: Duration) {
        self.read_access_log(node);
        self.hosts[node]
            .world
            .restore_disk(disk.below(Path::new(STATE)));
        self.deploy(node);

        let mut ledger = self.ledger.lock();
        let span = ledger.begin(SpanKind::Unwritten { node });
        ledger.spans[span].from = copied;
        ledger.end(span);
    }

    pub(super) fn access_log(&self, node: usize) -> String {
        let log = self.hosts[node]
            .world
            .disk()
            .read(Path::new(ACCESS_LOG))
            .unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    pub(super) fn read_access_log(&self, node: usize) {
        let log = self.access_log(node);
        self.ledger.lock().look_for_secrets("the access log", &log);
    }

    /// Starts the process, without waiting.
    pub(super) fn launch(&mut self, node: usize) {
        self.members.insert(node);
        self.running.insert(node);
        let now = shim::elapsed();
        self.ledger.lock().first_starts.entry(node).or_insert(now);

        let mut names = HostNames::from([(
            "store.internal".to_owned(),
            vec![super::endpoint::STORE.into()],
        )]);
        names.insert(
            SEEDS.to_owned(),
            self.members
                .iter()
                .map(|member| loopback(*member))
                .collect(),
        );

        for host in &self.hosts {
            host.world.rename(names.clone());
        }

        self.ledger
            .lock()
            .trace
            .line("operator", format_args!("{} starts", NODES[node]));
        self.orders.borrow_mut().push(ProcessOrder::Start(node));
    }

    /// Polls the node's readiness like a load balancer, and then lets callers use it. Returns false
    /// if it does not become ready.
    pub(super) async fn until_ready(&self, node: usize) -> bool {
        let is_ready = async || {
            let mut listener =
                AdminClient::connect((turmoil::lookup(NODES[node]), NODE_PORT).into(), "")
                    .await
                    .ok()?;
            listener
                .ask(Method::GET, "/readyz", String::new())
                .await
                .ok()
                .filter(|(status, _)| *status == 200)?;

            // A new node waits for the API keys because it has a join token. With `--insecure-dev`
            // it has none, so this waits in its place.
            let keys = self.ledger.lock().keys.len();
            if !self.plan.has_documents && keys > 0 {
                let listed = self
                    .ask(node, "admin", Method::GET, "/v1/apikeys", Value::Null)
                    .await;
                listed.body["items"]
                    .as_array()
                    .filter(|items| !items.is_empty())?;
            }

            Some(())
        };

        let until = shim::elapsed() + PATIENCE;
        while is_ready().await.is_none() {
            if shim::elapsed() > until {
                let mut ledger = self.ledger.lock();
                let promise = if ledger.had(until, until, |kind| {
                    matches!(kind, SpanKind::TeamOutage { .. })
                }) {
                    Promise::Teams
                } else {
                    Promise::Truth
                };

                ledger.note(
                    promise,
                    "never ready",
                    format!("{} is not ready after {PATIENCE:?}", NODES[node]),
                );
                return false;
            }

            sleep(LOOK).await;
        }

        let mut ledger = self.ledger.lock();
        ledger
            .trace
            .line("operator", format_args!("{} is ready", NODES[node]));
        ledger.is_ready[node] = true;

        if let Some(span) = ledger.spans.iter().rposition(
            |span| matches!(span.kind, SpanKind::Down { node: down, .. } if down == node),
        ) {
            ledger.spans[span].until = ledger.spans[span].until.min(shim::elapsed());
        }

        true
    }

    /// Stops a node's process: kills it, or shuts it down gracefully after the load balancer has
    /// taken the node out.
    ///
    /// A node is killed at most twice. After a third unclean end within ten minutes it rightly
    /// starts with an earlier configuration, which the scenario `crashing-change` checks.
    pub(super) async fn stop(&mut self, node: usize, is_killed: bool) {
        let kills = self
            .ledger
            .lock()
            .spans
            .iter()
            .filter(|span| {
                span.kind
                    == SpanKind::Down {
                        node,
                        is_killed: true,
                    }
            })
            .count();
        let is_killed = is_killed && kills < 2;
        self.running.remove(&node);

        {
            let mut ledger = self.ledger.lock();
            ledger.trace.line(
                "operator",
                format_args!(
                    "{} is {}",
                    NODES[node],
                    if is_killed { "killed" } else { "stopped" }
                ),
            );
            ledger.is_ready[node] = false;
            ledger.begin(SpanKind::Down { node, is_killed });
        }

        if !is_killed {
            sleep(5 * LOOK).await;
            let drained = self.history.record().left.len();
            let until = shim::elapsed() + PATIENCE;
            self.hosts[node].stop.notify_one();
            while self.history.record().left.len() == drained && shim::elapsed() < until {
                sleep(LOOK).await;
            }
        }

        self.orders.borrow_mut().push(ProcessOrder::Kill(node));
        sleep(LOOK).await;
    }

    /// Cuts a node off from the others, or ends that. Callers and endpoints still reach all.
    pub(super) fn set_cut(&self, node: usize, is_cut: bool) {
        self.ledger.lock().trace.line(
            "operator",
            format_args!(
                "the cut around {} {}",
                NODES[node],
                if is_cut { "begins" } else { "ends" }
            ),
        );

        for other in NODES.into_iter().filter(|other| *other != NODES[node]) {
            if is_cut {
                turmoil::partition(NODES[node], other)
            } else {
                turmoil::repair(NODES[node], other)
            }
        }
    }
}
