//! Imports, withdrawals and rotations of the pepper in a random order, while nodes are cut off,
//! killed and restored from backups. After each step, every node is shown every key.

use crate::{
    scenarios::{
        churn::{files::NODES, ledger::Answer, run::ChurnRun},
        client::listed,
        cluster::STATE,
    },
    shim,
};
use aws_lc_rs::digest::{SHA256, digest};
use cluster::{
    World as _,
    replica::RecordKind,
    store::{Backup, DOCUMENTS_FILE, NODE_FILE, RECORDS_FILE, RecordStore},
};
use futures_util::future::join_all;
use hyper::Method;
use serde_json::{Value, json};
use std::{collections::BTreeSet, path::Path, rc::Rc, time::Duration};
use turmoil::Result;

const KEYS: usize = 6;
const STEPS: usize = 24;
/// The names that files give to the client of a key, before its number.
const CLIENTS: [&str; 2] = ["client", "renamed"];
const ROTATE: &str = "/v1/cluster/rotate";

/// How long the nodes of a whole cluster get to agree, and the pause between two looks.
const AGREED_WITHIN: Duration = Duration::from_secs(45);
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Step {
    Import,
    Withdraw,
    Enable,
    Rotate,
    Cut,
    Restart,
    RestoreOne,
    RestoreAll,
    Settle,
}

/// What the nodes have confirmed to the operator about one key.
#[derive(Clone, Default)]
struct Key {
    id: Option<String>,
    /// The nodes that have stored it.
    known_at: BTreeSet<usize>,
    /// The nodes that have stored a revocation or restriction of it.
    withdrawn_at: BTreeSet<usize>,
    is_revoked: bool,
}

struct Keys<'a> {
    run: &'a mut ChurnRun,
    keys: Vec<Key>,
    /// Each key and running node at which a withdrawal was seen to have arrived.
    arrived: BTreeSet<(usize, usize)>,
    /// A backup of each node, and the keys at that time.
    backups: (Vec<Backup>, Vec<Key>),
}

pub(super) fn play(run: &mut ChurnRun) -> Result {
    use Step::*;

    let mut keys = Keys {
        run,
        keys: vec![Key::default(); KEYS],
        arrived: BTreeSet::new(),
        backups: Default::default(),
    };
    keys.import(0, &[0, 1])?;
    keys.back_up()?;

    for _ in 0..STEPS {
        let often = [Import, Withdraw, Import, Withdraw, Rotate, Cut];
        let seldom = [Enable, Restart, RestoreOne, RestoreAll, Settle];
        let step = *keys.run.rng.pick(&[&often[..], &often, &seldom].concat());
        keys.play(step)?;

        let answers = keys.show_all()?;
        keys.judge(answers);
    }

    keys.settle()?;
    if !keys.import(0, &Vec::from_iter(0..KEYS))? {
        return Err("a whole cluster has refused an import".into());
    }
    keys.settle()
}

fn text(key: usize) -> String {
    format!("weak-key-{key}")
}

impl Keys<'_> {
    fn play(&mut self, step: Step) -> Result {
        let (node, key) = (self.run.any_node(), self.run.rng.below(KEYS));
        self.run.trace.line(
            "operator",
            format_args!("{step:?} at {}, key {key}", NODES[node]),
        );

        match step {
            Step::Import => self.import(node, &Vec::from_iter(0..=key)).map(drop),
            Step::Withdraw => self.withdraw(node, key),
            Step::Enable => self.enable(node, key),
            Step::Rotate => {
                // The next step may interrupt it.
                let body = json!({
                    "secret": "pepper",
                    "confirm": true,
                    "accept_missing": self.run.rng.one_in(2),
                });
                self.run.send(node, ROTATE, body);
                let pause = self.run.rng.millis(0..=2_500);
                self.run.wait(pause)
            }
            Step::Cut => {
                self.run.heal();
                self.run.cut(&[node], &self.run.running_except(&[node]));
                let pause = self.run.rng.millis(0..=4_000);
                self.run.wait(pause)
            }
            Step::Restart => self.restart(&[node], false),
            Step::RestoreOne => {
                // What only this node has would be lost.
                self.settle()?;
                if self.run.rng.one_in(2) {
                    self.run.cut(&[node], &self.run.running_except(&[node]));
                }
                self.restart(&[node], true)
            }
            Step::RestoreAll => {
                self.keys = self.backups.1.clone();
                self.restart(&self.run.running.clone(), true)
            }
            Step::Settle => self.back_up(),
        }
    }

    /// Imports a file that would lift every restriction. Returns whether the node has taken it.
    fn import(&mut self, node: usize, keys: &[usize]) -> Result<bool> {
        let scope = format!("scope-{}", self.run.rng.below(3));
        let client = self.run.rng.pick(&CLIENTS);
        let entry = |key: &usize| {
            json!({
                "sha256": hex::encode(digest(&SHA256, text(*key).as_bytes())),
                "client": format!("{client}-{key}"),
                "scopes": [scope],
                "networks": [],
                "expires": null,
                "disabled": false,
            })
        };
        let body = json!({ "source": "old", "keys": Vec::from_iter(keys.iter().map(entry)) });
        let Some(report) = self.try_command(node, Method::POST, "/v1/apikeys/import", body)? else {
            return Ok(false);
        };

        for (key, outcome) in keys.iter().zip(listed(&report["keys"])?) {
            for id in listed(&outcome["ids"])?.iter().filter_map(Value::as_str) {
                self.run.ledger().ids.insert((text(*key), id.into()));
                self.keys[*key].id = Some(id.into());
            }
            if outcome["outcome"] == "created" {
                self.keys[*key].known_at.insert(node);
            }
        }

        Ok(true)
    }

    fn withdraw(&mut self, node: usize, key: usize) -> Result {
        let Some(id) = &self.keys[key].id else {
            return Ok(());
        };

        let of_key = format!("/v1/apikeys/{id}");
        let Some(report) = self.try_command(node, Method::GET, &of_key, Value::Null)? else {
            return Ok(());
        };
        let client = report["client"].as_str().ok_or("a key has no client")?;
        let of_client = format!("/v1/clients/{client}");
        let (method, path, body) = match self.run.rng.below(6) {
            0 => (Method::DELETE, of_key, Value::Null),
            1 => (Method::DELETE, of_client, Value::Null),
            2 => (Method::PATCH, of_client, json!({ "disabled": true })),
            3 => (Method::PATCH, of_key, json!({ "disabled": true })),
            4 => (Method::PATCH, of_key, json!({ "methods": ["POST"] })),
            _ => (
                Method::PATCH,
                of_key,
                json!({ "networks": ["192.0.2.0/24"] }),
            ),
        };

        let is_revocation = method == Method::DELETE;
        if self.try_command(node, method, &path, body)?.is_some() {
            self.keys[key].withdrawn_at.insert(node);
            self.keys[key].is_revoked |= is_revocation;
        }
        Ok(())
    }

    /// Lifts the restrictions of a key, once all nodes have them.
    fn enable(&mut self, node: usize, key: usize) -> Result {
        let Key {
            id: Some(id),
            is_revoked: false,
            ..
        } = self.keys[key].clone()
        else {
            return Ok(());
        };

        self.settle()?;
        let lifted = json!({ "disabled": false, "methods": null, "networks": null });
        let enabled = json!({ "disabled": false });
        self.run
            .command(node, Method::PATCH, &format!("/v1/apikeys/{id}"), lifted)?;
        for client in CLIENTS {
            let path = format!("/v1/clients/{client}-{key}");
            self.try_command(node, Method::PATCH, &path, enabled.clone())?;
        }

        self.keys[key].withdrawn_at.clear();
        self.arrived.retain(|(other, _)| *other != key);
        self.back_up()
    }

    /// Returns the response, unless the node has refused the command.
    fn try_command(
        &mut self,
        node: usize,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<Option<Value>> {
        let (status, body) = self.run.ask(node, method.clone(), path, body)?;
        self.run
            .trace
            .line("operator", format_args!("{method} gets {status}"));
        Ok((200..300).contains(&status).then_some(body))
    }

    fn restart(&mut self, nodes: &[usize], restores: bool) -> Result {
        for node in nodes {
            self.run.switch_off(*node);
            self.arrived.retain(|(_, other)| other != node);
            if restores {
                self.restore(*node)?;
            }
        }

        nodes.iter().for_each(|node| self.run.switch_on(*node));
        self.run.wait(PAUSE)
    }

    fn restore(&mut self, node: usize) -> Result {
        let (world, state) = (&self.run.hosts[node].world, Path::new(STATE));
        for file in [NODE_FILE, RECORDS_FILE, DOCUMENTS_FILE] {
            world.disk().replace(&state.join(file), b"")?;
        }
        self.backups.0[node].restore(&world.disk(), state)?;

        for (key, then) in self.keys.iter_mut().zip(&self.backups.1) {
            if then.known_at.is_empty() {
                key.known_at.remove(&node);
            }
            if then.withdrawn_at.is_empty() {
                key.withdrawn_at.remove(&node);
            }
        }
        Ok(())
    }

    fn back_up(&mut self) -> Result {
        self.settle()?;
        let read = |node| Backup::read_from(self.run.disk_of(node), Path::new(STATE));
        let backups = (0..self.run.hosts.len()).map(read);
        self.backups = (
            backups.collect::<std::result::Result<_, _>>()?,
            self.keys.clone(),
        );
        Ok(())
    }

    /// Heals the network, finishes a rotation, and waits until all nodes have all changes.
    fn settle(&mut self) -> Result {
        self.run.heal();
        self.run.until_ready(&self.run.running.clone())?;
        self.run.until_members_agree()?;

        let deadline = shim::elapsed() + AGREED_WITHIN;
        while !(self.finish_rotation()? && self.have_same_records()?) {
            if shim::elapsed() > deadline {
                return Err(format!("at {deadline:?}, a rotation or a record is left").into());
            }
            self.run.wait(PAUSE)?;
        }

        // What has arrived is on the disks by then.
        self.run.wait(PAUSE)?;
        let sets = self.keys.iter_mut();
        for nodes in sets.flat_map(|key| [&mut key.known_at, &mut key.withdrawn_at]) {
            if !nodes.is_empty() {
                nodes.extend(&self.run.running);
            }
        }

        let answers = self.show_all()?;
        self.judge(answers);
        Ok(())
    }

    /// Returns whether no node has an old pepper.
    fn finish_rotation(&mut self) -> Result<bool> {
        for node in self.run.running.clone() {
            let state =
                self.try_command(node, Method::POST, ROTATE, json!({ "secret": "pepper" }))?;
            if state.is_none_or(|state| state["old"] != json!([])) {
                let body = json!({ "secret": "pepper", "confirm": true });
                self.try_command(node, Method::POST, ROTATE, body)?;
                return Ok(false);
            }
        }

        Ok(true)
    }

    fn have_same_records(&mut self) -> Result<bool> {
        let mut lists = BTreeSet::new();
        for node in self.run.running.clone() {
            let mut stored = Vec::new();
            RecordStore::read_shared(self.run.disk_of(node), Path::new(STATE), |record| {
                if [RecordKind::API_KEY, RecordKind::CLIENT].contains(&record.kind) {
                    // Of a revoked record, nodes agree only on its end.
                    let content = record.end.is_none().then(|| record.encode());
                    stored.push((record.id, record.end, content));
                }
            })?;
            lists.insert(stored);
        }

        Ok(lists.len() == 1)
    }

    /// Returns each key and node with the node's response to that key. It leaves out the 503 of a
    /// node that says it is not ready, which the balancer learns only with its next probe.
    fn show_all(&mut self) -> Result<Vec<(usize, usize, Answer)>> {
        let (balancer, nodes) = (Rc::clone(&self.run.balancer), self.run.running.clone());
        self.run.finish(async move {
            let show = async |(key, node)| {
                let shown = text(key);
                let response = balancer.get(node, "/key", Some(("x-api-key", &shown)));
                let answer = response.await.answer;
                let is_unready = answer.status == 503
                    && balancer.get(node, "/readyz", None).await.answer.status == 503;
                (!is_unready).then_some((key, node, answer))
            };
            let pairs = (0..KEYS).flat_map(|key| nodes.iter().map(move |node| (key, *node)));
            let answers = join_all(pairs.map(show)).await;
            answers.into_iter().flatten().collect()
        })
    }

    /// Writes the responses for which something is promised into the ledger.
    fn judge(&mut self, answers: Vec<(usize, usize, Answer)>) {
        let ready = self.run.balancer.ready();
        for (number, node, answer) in answers {
            let key = &self.keys[number];
            let is_known = key.known_at.contains(&node) && ready.contains(&node);

            if key.withdrawn_at.contains(&node) || self.arrived.contains(&(number, node)) {
                self.run.ledger().revoked.push((Duration::ZERO, answer));
            } else if is_known && key.withdrawn_at.is_empty() {
                self.run.ledger().answers.push(answer);
            } else if is_known && [401, 403].contains(&answer.status) {
                self.arrived.insert((number, node));
            }
        }
    }
}
