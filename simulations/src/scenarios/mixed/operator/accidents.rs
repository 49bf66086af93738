//! Operator steps that disrupt nodes: adding, restarting, replacing, restoring or isolating them,
//! and destroying a secret or queue files.

use super::{
    super::{
        NODES,
        features::with_feature,
        ledger::SpanKind,
        routes::Document,
        texts::{self, secret_file},
    },
    Operator, PAUSE,
    changes::How,
};
use crate::{scenarios::cluster::SETTLED_WITHIN, shim, world::DiskFiles};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// The time after which the other nodes list an unreachable node as gone.
pub(super) const NOTICED: Duration = Duration::from_secs(7);

impl Operator {
    pub(super) fn running(&self) -> Vec<usize> {
        self.machines.running.iter().copied().collect()
    }

    /// Starts a node, and calls it the moment that it is ready.
    pub(super) async fn start(&mut self, node: usize) {
        self.machines.launch(node);
        self.call_when_ready(node).await;
    }

    async fn call_when_ready(&self, node: usize) {
        if self.machines.until_ready(node).await {
            self.probe(node).await;
        }
    }

    pub(super) async fn add_node(&mut self) {
        if let Some(node) = (0..NODES.len()).find(|node| !self.machines.members.contains(node)) {
            self.machines.deploy(node);
            self.start(node).await;
        }
    }

    /// Restarts one node while the others change a document and revoke a key, or all nodes in turn
    /// or at once.
    pub(super) async fn restart(&mut self, team: usize) {
        let nodes = self.running();
        let is_killed = self.rng.one_in(3);

        match self.rng.below(3) {
            0 if nodes.len() > 1 => {
                let node = *self.rng.pick(&nodes);
                self.machines.stop(node, is_killed).await;
                sleep(if is_killed { NOTICED } else { PAUSE }).await;
                let document = self.draw_next(team);
                self.change(document, How::Now).await;
                self.revoke().await;
                self.start(node).await;
            }
            1 => {
                for node in &nodes {
                    self.machines.stop(*node, is_killed).await;
                }

                for node in &nodes {
                    self.machines.launch(*node);
                }

                for node in nodes {
                    self.call_when_ready(node).await;
                }
            }
            _ => {
                for node in nodes {
                    self.machines.stop(node, is_killed).await;
                    self.start(node).await;
                }
            }
        }
    }

    /// Replaces each node by one with an empty disk, as soon as the one before it is ready. A node
    /// that is alone gets a peer first.
    pub(super) async fn replace_nodes(&mut self) {
        let nodes = self.running();
        if nodes.len() == 1 {
            self.add_node().await;
        }

        for node in nodes {
            if self.ledger.lock().ready_nodes().len() < self.machines.members.len() {
                return;
            }

            self.machines.stop(node, false).await;
            self.machines
                .replace_disk(node, DiskFiles::default(), Duration::ZERO);
            self.start(node).await;
        }
    }

    /// Copies the disk of a running node, and goes back to that copy after a change. A node that is
    /// alone forgets the change.
    pub(super) async fn restore(&mut self, team: usize) {
        let node = self.some_node();
        let copy = self.machines.copy_disk(node);
        let copied = shim::elapsed();
        let before = self.current(team);
        let document = self.draw_next(team);
        self.change(document, How::Now).await;
        sleep(PAUSE).await;
        self.machines.stop(node, true).await;

        if self.machines.running.is_empty() && self.machines.plan.has_documents {
            let mut ledger = self.ledger.lock();
            ledger.offer(&before);
            ledger.current[team] = before;
            ledger.settle(team, node);
        }

        self.machines.replace_disk(node, copy, copied);
        self.start(node).await;
    }

    /// Lets a backlog grow, and damages, empties or deletes a file of it while the node runs or is
    /// stopped.
    pub(super) async fn damage_queue(&mut self, team: usize) {
        let node = self.some_node();
        let queues = self
            .machines
            .ask(node, "viewer", Method::GET, "/v1/queues", Value::Null)
            .await
            .body["items"]
            .take();

        let names: Vec<_> = queues
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|report| report["queue"].as_str())
            .collect();
        let Some(queue) = names.get(team % names.len().max(1)) else {
            return;
        };

        self.machines
            .ask(
                node,
                "admin",
                Method::POST,
                &format!("/v1/queues/{queue}/pause"),
                json!({}),
            )
            .await;

        sleep(3 * PAUSE).await;
        let is_stopped = self.rng.one_in(2);
        let is_killed = self.rng.one_in(2);
        if is_stopped {
            self.machines.stop(node, is_killed).await;
        }

        self.machines.damage(node, queue, &mut self.rng);
        if is_stopped {
            self.start(node).await;
        }

        sleep(PAUSE).await;
        for node in self.running() {
            self.machines
                .ask(
                    node,
                    "admin",
                    Method::POST,
                    &format!("/v1/queues/{queue}/resume"),
                    json!({}),
                )
                .await;
        }

        let counters = self
            .machines
            .ask(node, "viewer", Method::GET, "/v1/queues", Value::Null)
            .await
            .body["items"]
            .take();

        let lost = |reports: &Value| {
            reports
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|it| it["books"]["lost"].as_u64())
                .sum::<u64>()
        };

        if lost(&counters) > lost(&queues) {
            self.expect_problem(self.running()[0], &["queue_lost"])
                .await;
        }
    }

    /// Partitions a node from the others, possibly restarts it, and sends admin commands to it.
    pub(super) async fn cut(&mut self, team: usize) {
        if self.running().len() == 1 {
            self.add_node().await;
            sleep(PAUSE).await;
        }

        let node = self.some_node();
        let span = self.ledger.lock().begin(SpanKind::Cut);
        self.machines.set_cut(node, true);
        self.cut_off = Some(node);
        sleep(NOTICED).await;
        for side in self.running() {
            self.expect_problem(side, &["member_gone"]).await;
        }

        if self.rng.one_in(2) {
            self.machines.stop(node, false).await;
            self.start(node).await;
        }

        self.revoke().await;
        self.purge(team).await;
        let document = self.draw_next(team);
        self.change(document, How::Now).await;
        self.probe_all().await;
        self.machines.set_cut(node, false);
        self.cut_off = None;
        sleep(SETTLED_WITHIN).await;

        let mut ledger = self.ledger.lock();
        ledger.end(span);
        for (_, due) in ledger
            .keys
            .iter_mut()
            .filter_map(|key| key.revoked.as_mut())
        {
            *due = due.map(|due| due.min(shim::elapsed()));
        }
    }

    /// Removes a team's secret file for a while. If the cluster stores the configuration, the other
    /// team meanwhile keeps changing its document and rotating its secret.
    pub(super) async fn lose_secret(&mut self, team: usize) {
        let has_documents = self.machines.plan.has_documents;
        let nodes = self.running();
        let kind = self.rng.below(3);
        let error = self.ledger.lock().begin(SpanKind::TeamOutage { team });
        let lacking = if has_documents && kind == 0 && nodes.len() > 1 {
            vec![self.return_without_new_secret(team).await]
        } else {
            for node in &nodes {
                self.machines
                    .remove(*node, &secret_file(team, self.current(team).secret));
            }
            nodes
        };

        sleep(PAUSE).await;
        self.expect_problem(self.running()[0], &["reload_refused", "document_held"])
            .await;

        if has_documents {
            if kind == 1 {
                for node in &lacking {
                    self.machines.stop(*node, false).await;
                    self.start(*node).await;
                }
            }

            self.rotate_secret(1 - team);
            sleep(3 * PAUSE).await;
            self.probe_all().await;
            self.roll_back(1 - team).await;
        }

        for node in &lacking {
            self.machines
                .write_secret(*node, team, self.current(team).secret);
        }

        sleep(3 * PAUSE).await;
        self.ledger.lock().end(error);
        for node in lacking {
            if !self.ledger.lock().is_ready[node] {
                self.call_when_ready(node).await;
            }
        }
    }

    /// While a node is down, the team closes its routes and moves to a secret that this node does
    /// not get. Returns the node.
    async fn return_without_new_secret(&mut self, team: usize) -> usize {
        let node = self.some_node();
        self.machines.stop(node, false).await;
        let before = self.current(team);
        let mut closed = self.stamped(Document {
            secret: before.secret + 1,
            ..before
        });

        for (slot, route) in closed.routes.iter_mut().enumerate() {
            let Some(route) = route else {
                continue;
            };
            let features = with_feature(&route.features, "auth");
            if texts::check(slot, &features).is_ok() {
                route.features = features;
            }
        }
        texts::drop_refused_routes(&mut closed);

        for other in self.running() {
            self.machines.write_secret(other, team, closed.secret);
        }

        sleep(PAUSE).await;
        self.change(closed, How::Now).await;
        self.start(node).await;

        node
    }
}
