//! Operators who create, change and revoke API keys, each at one node, while the cluster has
//! faults; and the invariants about these keys.

use super::super::client::{AdminClient, AdminError, listed};
use crate::{invariants::Violation, rng::SeededRng, shim};
use cluster::lock;
use hyper::Method;
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Mutex, time::Duration};

/// Most keys in one run, and the number of clients that they belong to.
const KEYS_MAX: usize = 40;
const CLIENTS: u64 = 3;

/// What nodes have confirmed, and what they store at the end.
#[derive(Default)]
pub(crate) struct KeyRegister {
    keys: BTreeMap<String, KnownKey>,
    /// For each node, its API keys by id.
    held: BTreeMap<usize, BTreeMap<String, Value>>,
    /// Evidence of a node that accepted a key after it had revoked it.
    accepted_revoked: Option<String>,
    /// Evidence of a node that refused a valid key that it had created.
    refused_own: Option<String>,
}

/// A key whose creation a node has confirmed.
#[derive(Clone)]
struct KnownKey {
    key: String,
    /// The node that created it.
    made_by: usize,
    /// Whether any node was asked to revoke it, whatever the response.
    revocation_requested: bool,
    /// The nodes that have confirmed its revocation.
    revoked: Vec<usize>,
}

/// The operator at one node, from a start of the node to its end.
pub(crate) struct KeyOperator<'a> {
    pub(super) node: usize,
    pub(super) name: &'a str,
    pub(super) rng: SeededRng,
    /// When changes stop.
    pub(super) until: Duration,
    /// Whether requests wait until other nodes have stored the change, because disks may lose
    /// synced data in this run.
    pub(super) waits_for_cluster: bool,
    pub(super) register: &'a Mutex<KeyRegister>,
}

impl KeyOperator<'_> {
    fn register(&self) -> std::sync::MutexGuard<'_, KeyRegister> {
        lock(self.register)
    }

    /// In one of three calls, sends a random request: creates, revokes, changes or verifies a key.
    pub(super) async fn send_random_request(
        &mut self,
        admin: &mut AdminClient<'_>,
    ) -> Result<(), AdminError> {
        if shim::elapsed() >= self.until || !self.rng.one_in(3) {
            return Ok(());
        }

        let known: Vec<(String, KnownKey)> = self
            .register()
            .keys
            .iter()
            .map(|(id, known)| (id.clone(), known.clone()))
            .collect();
        let some = known.get(self.rng.between(0..=known.len().max(1) as u64 - 1) as usize);
        let wait = if self.waits_for_cluster {
            "?wait=cluster"
        } else {
            ""
        };

        match (self.rng.between(0..=5), some) {
            (0 | 1, _) | (_, None) if known.len() < KEYS_MAX => {
                let order = json!({
                    "client": format!("client-{}", self.rng.between(1..=CLIENTS)),
                    "scopes": ["read"],
                });
                let (status, made) = self
                    .ask(admin, Method::POST, &format!("/v1/apikeys{wait}"), &order)
                    .await?;

                if let (201, Some(id), Some(key)) =
                    (status, made["id"].as_str(), made["key"].as_str())
                {
                    self.register().keys.insert(
                        id.to_owned(),
                        KnownKey {
                            key: key.to_owned(),
                            made_by: self.node,
                            revocation_requested: false,
                            revoked: Vec::new(),
                        },
                    );
                }
            }
            (2, Some((id, _))) => {
                self.register()
                    .keys
                    .entry(id.clone())
                    .and_modify(|known| known.revocation_requested = true);

                let (status, _) = self
                    .ask(
                        admin,
                        Method::DELETE,
                        &format!("/v1/apikeys/{id}{wait}"),
                        &Value::Null,
                    )
                    .await?;

                if status == 200 {
                    self.register()
                        .keys
                        .entry(id.clone())
                        .and_modify(|known| known.revoked.push(self.node));
                }
            }
            (3, Some((id, _))) => {
                let change = json!({ "name": format!("changed at {:?}", shim::elapsed()) });
                self.ask(admin, Method::PATCH, &format!("/v1/apikeys/{id}"), &change)
                    .await?;
            }
            (_, Some((id, known))) => {
                let (status, verdict) = self
                    .ask(
                        admin,
                        Method::POST,
                        "/v1/apikeys/verify",
                        &json!({ "key": known.key }),
                    )
                    .await?;

                // Another node may have revoked the key since, and an unreliable disk may have lost
                // it.
                let may_be_revoked = self
                    .register()
                    .keys
                    .get(id)
                    .is_none_or(|known| known.revocation_requested);

                if status == 200
                    && known.made_by == self.node
                    && !may_be_revoked
                    && !self.waits_for_cluster
                    && verdict["result"] != "granted"
                {
                    let evidence = format!(
                        "{} says {} of {id} at {:?}, which it has made",
                        self.name,
                        verdict["result"],
                        shim::elapsed()
                    );
                    self.register().refused_own.get_or_insert(evidence);
                }

                if known.revoked.contains(&self.node) && verdict["result"] == "granted" {
                    let evidence = format!(
                        "{} accepts {id} at {:?}, which it has revoked",
                        self.name,
                        shim::elapsed()
                    );
                    self.register().accepted_revoked.get_or_insert(evidence);
                }
            }
            _ => {}
        }

        Ok(())
    }

    async fn ask(
        &self,
        admin: &mut AdminClient<'_>,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<(u16, Value), AdminError> {
        let (status, body) = admin.ask(method, path, body.to_string()).await?;
        Ok((status, serde_json::from_slice(&body)?))
    }

    /// Records the keys that the node stores.
    pub(super) async fn poll(&self, admin: &mut AdminClient<'_>) -> Result<(), AdminError> {
        let page = admin.get("/v1/apikeys?limit=500").await?;
        let mut held = BTreeMap::new();
        for key in listed(&page)? {
            let mut key = key.clone();
            let id = key["id"].as_str().ok_or("a key has an id")?.to_owned();

            // Uses are no part of the record: each node knows its own at once, and those of others
            // a while later.
            key["last_used_here"].take();
            key["last_used"].take();

            if key["state"] == "revoked" {
                // Only the revocation is compared: some nodes may know of a later edit, and others
                // not.
                key = json!({
                    "state": "revoked",
                    "revoked": key["revoked"],
                    "changed": key["changed"],
                });
            }

            held.insert(id, key);
        }

        self.register().held.insert(self.node, held);
        Ok(())
    }
}

struct ApiKeyInvariant {
    number: u32,
    sentence: &'static str,
    check: fn(&KeyRegister, &[&str]) -> Result<(), String>,
}

const ALL: [ApiKeyInvariant; 4] = [
    ApiKeyInvariant {
        number: 44,
        sentence: "what a node has said to have written is held by all in the end",
        check: confirmed_keys_are_stored,
    },
    ApiKeyInvariant {
        number: 45,
        sentence: "a key that a node has revoked is never accepted there again",
        check: revoked_keys_stay_refused,
    },
    ApiKeyInvariant {
        number: 46,
        sentence: "when all has healed all nodes hold the same records",
        check: records_are_equal,
    },
    ApiKeyInvariant {
        number: 47,
        sentence: "a key that nobody has revoked is accepted where it was made",
        check: created_keys_are_accepted,
    },
];

impl KeyRegister {
    pub(crate) fn violations(&self, nodes: &[&str]) -> Vec<Violation> {
        let broken = ALL.iter().filter_map(|invariant| {
            let evidence = (invariant.check)(self, nodes).err()?;
            Some(Violation::new(
                invariant.number,
                invariant.sentence,
                evidence,
            ))
        });
        broken.collect()
    }
}

fn confirmed_keys_are_stored(register: &KeyRegister, nodes: &[&str]) -> Result<(), String> {
    for (id, known) in &register.keys {
        for (node, held) in &register.held {
            match held.get(id).map(|key| key["state"] == "revoked") {
                None => {
                    return Err(format!(
                        "{} does not know {id}, which was made",
                        nodes[*node]
                    ));
                }
                Some(false) if !known.revoked.is_empty() => {
                    return Err(format!(
                        "{} takes {id} for good, which {} has revoked",
                        nodes[*node], nodes[known.revoked[0]]
                    ));
                }
                Some(_) => {}
            }
        }
    }

    Ok(())
}

fn revoked_keys_stay_refused(register: &KeyRegister, _: &[&str]) -> Result<(), String> {
    register.accepted_revoked.clone().map_or(Ok(()), Err)
}

fn created_keys_are_accepted(register: &KeyRegister, _: &[&str]) -> Result<(), String> {
    register.refused_own.clone().map_or(Ok(()), Err)
}

fn records_are_equal(register: &KeyRegister, nodes: &[&str]) -> Result<(), String> {
    if register.held.len() != nodes.len() {
        return Err(format!(
            "{} of {} nodes have said what they hold",
            register.held.len(),
            nodes.len()
        ));
    }

    let mut all = register.held.iter();
    let Some((first, expected)) = all.next() else {
        return Ok(());
    };

    for (node, held) in all {
        if let Some((id, key)) = expected.iter().find(|(id, key)| held.get(*id) != Some(key)) {
            return Err(format!(
                "{id} is {key} at {} and {:?} at {}",
                nodes[*first],
                held.get(id),
                nodes[*node]
            ));
        }

        if held.len() != expected.len() {
            return Err(format!(
                "{} holds {} keys and {} {}",
                nodes[*first],
                expected.len(),
                nodes[*node],
                held.len()
            ));
        }
    }

    Ok(())
}
