//! The simulated operators. They set up the cluster, carry out the planned steps in order, and
//! fetch usage and queue counts at the end.
//!
//! This file has the code that the steps share. `changes`, `folders` and `refusals` change the
//! configuration, `accidents` disrupts nodes, `outages` endpoints, `bans` bans a caller, `logins`
//! signs browsers in and out, `tunnels` changes the tunnels, and `inspection` has the read-only
//! steps.

mod accidents;
mod bans;
mod certificates;
mod changes;
mod folders;
mod inspection;
mod logins;
mod outages;
mod partners;
mod problems;
mod refusals;
mod tunnels;

use super::{
    NODES,
    caller::send,
    calls::{Call, Place, Who},
    ledger::{ApiKey, NEVER, SharedLedger, SpanKind},
    machines::{Machines, Reply},
    plan::{Step, TAKE_OUT, VIEW},
    promises::Promise,
    routes::{Document, SLOTS, TEAMS},
    texts::QUOTA,
};
use crate::{rng::SeededRng, shim};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::{task::JoinSet, time::sleep};

/// The pause after each operator step, during which only callers use the cluster.
const PAUSE: Duration = Duration::from_secs(2);

pub(super) struct Operator {
    machines: Machines,
    ledger: SharedLedger,
    /// The random number generator of the current step.
    rng: SeededRng,
    /// The last version number that was given to a configuration document.
    stamps: u32,
    /// The node that is cut off from the others.
    cut_off: Option<usize>,
}

impl Operator {
    pub(super) fn new(machines: Machines, seed: u64) -> Self {
        Self {
            ledger: machines.ledger.clone(),
            machines,
            rng: SeededRng::named(seed, "operator"),
            stamps: TEAMS.len() as u32,
            cut_off: None,
        }
    }

    pub(super) async fn work(mut self) -> turmoil::Result {
        self.set_up().await?;
        let outage = (!self.routes_with_alternatives().is_empty()).then_some(Step {
            action: TAKE_OUT,
            seed: 0,
        });

        for (number, step) in outage
            .into_iter()
            .chain(self.machines.plan.steps.clone())
            .chain([Step {
                action: VIEW,
                seed: 0,
            }])
            .enumerate()
        {
            sleep(PAUSE).await;
            if self.ledger.lock().ready_nodes().len() < self.machines.members.len() {
                // A node has not come back, which is noted.
                return Ok(());
            }

            if step.action == VIEW {
                self.wind_down_tunnels().await;
            } else {
                self.change_tunnels_before(number).await;
            }
            self.take(step).await;
        }

        self.inspect_tunnels().await;
        self.close_books().await;
        self.expect_no_problem().await;
        self.fail_a_route().await;
        self.serve_own_paths().await;
        self.serve_partners().await;
        self.revoke_a_certificate()
            .await
            .map_err(|error| format!("client certificates: {error}"))?;

        Ok(())
    }

    async fn set_up(&mut self) -> Result<(), String> {
        let documents = self.ledger.lock().current.clone();
        for document in &documents {
            self.ledger.lock().offer(document);
        }

        self.machines.deploy(0);
        self.machines.launch(0);
        sleep(Duration::from_secs(1)).await;
        if self.machines.plan.has_documents {
            self.apply_first_documents(&documents).await?;
        }

        self.machines.until_ready(0).await;
        for (who, order) in [
            (Who::Acme, json!({ "client": "acme", "scopes": ["admin"] })),
            (
                Who::Globex,
                json!({ "client": "globex", "methods": ["GET"] }),
            ),
        ] {
            self.make_key(who, "/v1/apikeys", order).await?;
        }

        for node in 1..self.machines.plan.nodes {
            self.machines.deploy(node);
            self.machines.launch(node);
        }

        for node in 1..self.machines.plan.nodes {
            self.machines.until_ready(node).await;
        }

        sleep(PAUSE).await;
        self.sign_in().await?;
        self.ledger.lock().are_callers_active = true;
        self.ledger.lock().are_tunnels_used = self.machines.plan.tunnels.is_some();
        for _ in 0..=QUOTA {
            self.shop(0).await;
        }

        Ok(())
    }

    async fn take(&mut self, step: Step) {
        self.rng = SeededRng::named(step.seed, "step");
        let team = self.rng.below(TEAMS.len());
        let span = {
            let mut ledger = self.ledger.lock();
            ledger.trace.line(
                "operator",
                format_args!("== {}, for {}", step.action, TEAMS[team]),
            );
            ledger.begin(SpanKind::Action(step.action))
        };

        match step.action {
            "add-node" => self.add_node().await,
            "apply" => self.apply_changes(team).await,
            "apply-broken" => self.apply_broken(team).await,
            "apply-folder" => self.apply_folder().await,
            "apply-refusing" => self.apply_refusing(team).await,
            "apply-invalid" => self.apply_invalid(team).await,
            "ban" => self.ban(team).await,
            "cut" => self.cut(team).await,
            "explain" => self.explain().await,
            "lose-secret" => self.lose_secret(team).await,
            "purge" => self.purge(team).await,
            "damage" => self.damage_queue(team).await,
            "reload" => self.reload().await,
            "rename" => self.rename(team).await,
            "replace" => self.replace_nodes().await,
            "restart" => self.restart(team).await,
            "restore" => self.restore(team).await,
            "revoke" => self.revoke().await,
            "roll-back" => self.roll_back(team).await,
            "rotate" => self.rotate(team).await,
            TAKE_OUT => self.take_out().await,
            VIEW => self.view().await,
            unknown => unreachable!("{unknown} is not an action"),
        }

        sleep(PAUSE / 2).await;
        let mut ledger = self.ledger.lock();
        ledger.end(span);
        for node in 0..NODES.len() {
            ledger.settle(0, node);
            ledger.settle(1, node);
        }
    }

    fn current(&self, team: usize) -> Document {
        self.ledger.lock().current[team].clone()
    }

    /// The node at which operators work: during a cut the one that is cut off, and otherwise any
    /// that runs.
    fn some_node(&mut self) -> usize {
        let running: Vec<usize> = self.machines.running.iter().copied().collect();
        self.cut_off.unwrap_or_else(|| *self.rng.pick(&running))
    }

    /// Returns the nodes on which an admin command must be in effect from now on: all but those
    /// that `reply` lists as missing. Nodes that are down are included, because they must catch up
    /// with their peers before they become ready.
    fn confirming(&self, reply: &Reply) -> Vec<usize> {
        (0..NODES.len())
            .filter(|node| !reply.misses(*node) || !self.machines.running.contains(node))
            .collect()
    }

    /// Returns whether an admin command has succeeded, and records a violation if it has not.
    fn expect_success(&self, promise: Promise, what: &str, reply: &Reply) -> bool {
        if !reply.is_success() {
            self.ledger.lock().note(
                promise,
                "order refused",
                format!("{what} is answered with {}", reply.summary()),
            );
        }

        reply.is_success()
    }

    /// Sends these calls at once, and waits for their answers.
    async fn send_all(&self, calls: impl IntoIterator<Item = Call>) {
        let mut sending = JoinSet::new();
        for call in calls {
            sending.spawn_local(send(self.ledger.clone(), call));
        }
        sending.join_all().await;
    }

    /// Sends each route one request that counts against the quotas.
    async fn shop(&self, node: usize) {
        let calls = (0..TEAMS.len())
            .flat_map(|team| (0..SLOTS.len()).map(move |slot| Call::aimed(node, team, slot)));
        self.send_all(calls.map(|call| Call {
            is_shopper: true,
            ..call
        }))
        .await;
    }

    /// Sends requests that show whether a node is up to date: for the versions of its configuration
    /// documents, with a key or session that may be revoked, without credentials, and in excess of
    /// the quotas.
    async fn probe(&self, node: usize) {
        let mut calls = Vec::new();
        for team in 0..TEAMS.len() {
            calls.push(Call::for_stamp(node, team));
            for aimed in (0..SLOTS.len()).map(|slot| Call::aimed(node, team, slot)) {
                calls.extend([Who::Nobody, Who::Globex].map(|who| Call {
                    who,
                    from: Place::Office,
                    ..aimed.clone()
                }));

                if self.has_sessions() {
                    calls.push(Call {
                        who: Who::Ole,
                        ..aimed.clone()
                    });
                }

                calls.push(Call {
                    is_shopper: true,
                    ..aimed
                });
            }
        }

        self.send_all(calls).await;
    }

    async fn probe_all(&self) {
        let ready = self.ledger.lock().ready_nodes();
        for node in ready {
            self.probe(node).await;
        }
    }

    /// Makes a key, and hands it to its caller once all nodes have it.
    async fn make_key(&mut self, who: Who, path: &str, order: Value) -> Result<(), String> {
        let node = self.some_node();
        let reply = self
            .machines
            .ask(
                node,
                "admin",
                Method::POST,
                &format!("{path}?wait=cluster"),
                order,
            )
            .await;

        let (Some(id), Some(value)) = (reply.body["id"].as_str(), reply.body["key"].as_str())
        else {
            return Err(format!("POST {path} is answered with {}", reply.summary()));
        };

        self.ledger.lock().keys.push(ApiKey {
            who,
            id: id.to_owned(),
            value: value.to_owned(),
            revoked: None,
        });

        Ok(())
    }

    /// Revokes a key and ends a session, whose callers go on using them.
    async fn revoke(&mut self) {
        let node = self.some_node();
        let (key, id) = {
            let ledger = self.ledger.lock();
            let key = ledger
                .key_of(Who::Globex)
                .expect("it was made at the start");
            (key, ledger.keys[key].id.clone())
        };

        let (asked, before) = self.ledger.lock().keys[key]
            .revoked
            .unwrap_or((shim::elapsed(), [NEVER; NODES.len()]));
        self.ledger.lock().keys[key].revoked = Some((asked, before));

        let reply = self
            .machines
            .ask(
                node,
                "admin",
                Method::DELETE,
                &format!("/v1/apikeys/{id}?wait=cluster&timeout=2s"),
                Value::Null,
            )
            .await;

        if self.expect_success(Promise::Truth, "a revocation", &reply) {
            let confirming = self.confirming(&reply);
            let due = std::array::from_fn(|node| {
                if confirming.contains(&node) {
                    before[node].min(shim::elapsed())
                } else {
                    before[node]
                }
            });
            self.ledger.lock().keys[key].revoked = Some((asked, due));
        }

        self.sign_out(node).await;
        self.probe_all().await;
    }

    /// Replaces an API key and the team's secret.
    async fn rotate(&mut self, team: usize) {
        let id = {
            let ledger = self.ledger.lock();
            ledger.keys[ledger.key_of(Who::Acme).expect("it was made at the start")]
                .id
                .clone()
        };

        if let Err(why) = self
            .make_key(
                Who::Acme,
                &format!("/v1/apikeys/{id}/rotate"),
                json!({ "overlap": "1h" }),
            )
            .await
        {
            self.ledger
                .lock()
                .note(Promise::Truth, "order refused", why);
        }

        self.rotate_secret(team);
        sleep(2 * PAUSE).await;
    }

    fn rotate_secret(&self, team: usize) {
        self.ledger.lock().rotations[team].push(shim::elapsed());
        for node in &self.machines.members {
            for number in 0..=self.current(team).secret {
                self.machines.write_secret(*node, team, number);
            }
        }
    }

    /// Changes the team's data behind the gateway, and purges it by URL, by tag or altogether.
    async fn purge(&mut self, team: usize) {
        let paths: Vec<String> = (0..SLOTS.len())
            .map(|slot| Call::aimed(0, team, slot).path)
            .collect();
        self.probe_all().await;
        let versions: Vec<usize> = paths
            .iter()
            .map(|path| self.ledger.lock().change(path, None))
            .collect();

        let urls: Vec<String> = paths
            .iter()
            .map(|path| format!("http://{}{path}", super::caller::HOST))
            .collect();
        let order = self
            .rng
            .pick(&[
                json!({ "urls": urls }),
                json!({ "tags": [TEAMS[team]] }),
                json!({ "all": true }),
            ])
            .clone();

        let node = self.some_node();
        let reply = self
            .machines
            .ask(node, "admin", Method::POST, "/v1/cache/purge", order)
            .await;

        if self.expect_success(Promise::Truth, "a purge", &reply) {
            for (path, version) in paths.iter().zip(versions) {
                let purged = Some((shim::elapsed(), self.confirming(&reply)));
                self.ledger
                    .lock()
                    .changes
                    .get_mut(path)
                    .expect("it was changed")[version - 1]
                    .purged = purged;
            }
        }

        self.probe_all().await;
    }
}
