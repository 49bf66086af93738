//! The operator's commands to the admin API, and the records that nodes have confirmed.

use super::{
    files::{ADMIN_PORT, ADMIN_TOKEN, NODES, route},
    network::names,
    run::ChurnRun,
};
use crate::{
    scenarios::client::{AdminClient, listed},
    shim,
};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;
use turmoil::Result;

/// The timeout of a command, and of the wait for nodes to agree on the members.
const PATIENCE: Duration = Duration::from_secs(60);

/// The number of keys in one request of an import, and how many of them share one that is looked up
/// later.
const IMPORTED_AT_ONCE: usize = 400;
const IMPORTED_PER_SAMPLE: usize = 100;

/// Something that every node has to hold.
#[derive(Clone)]
pub(super) enum Record {
    Key(ApiKey),
    ImportedKey {
        id: String,
    },
    /// A document with a route of its own name.
    Document {
        name: String,
    },
}

#[derive(Clone)]
pub(super) struct ApiKey {
    client: String,
    id: String,
    pub(super) secret: String,
}

impl Record {
    pub(super) fn name(&self) -> String {
        match self {
            Self::Key(key) => format!("the key of {}", key.client),
            Self::ImportedKey { .. } => "an imported key".to_owned(),
            Self::Document { name } => name.clone(),
        }
    }
}

impl ChurnRun {
    /// Returns a request for the callers' host to send.
    pub(super) fn request(
        &self,
        node: usize,
        method: Method,
        path: &str,
        body: Value,
    ) -> impl Future<Output = Result<(u16, bytes::Bytes)>> + use<> {
        let (address, target) = (
            (self.sim.lookup(NODES[node]), ADMIN_PORT).into(),
            path.to_owned(),
        );
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };

        let asking = async move {
            AdminClient::connect(address, ADMIN_TOKEN)
                .await?
                .ask(method, &target, body)
                .await
        };

        async { timeout(PATIENCE, asking).await? }
    }

    pub(super) fn ask(
        &mut self,
        node: usize,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<(u16, Value)> {
        let answered = self.finish(self.request(node, method, path, body))?;
        let (status, body) = answered
            .map_err(|error| format!("{} has not answered {path}: {error}", NODES[node]))?;
        Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
    }

    /// Sends a command whose outcome the operator never sees.
    pub(super) fn send(&self, node: usize, path: &str, body: Value) {
        let request = self.request(node, Method::POST, path, body);
        self.spawn(async { drop(request.await) });
    }

    /// Sends a request that has to succeed.
    pub(super) fn command(
        &mut self,
        node: usize,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<Value> {
        match self.ask(node, method, path, body)? {
            (200..300, body) => Ok(body),
            (status, body) => Err(format!(
                "{} answered {path} at {:?} with {status}: {body}",
                NODES[node],
                shim::elapsed()
            )
            .into()),
        }
    }

    /// Waits until each running node takes exactly the running nodes for alive.
    pub(super) fn until_members_agree(&mut self) -> Result {
        let (deadline, expected) = (shim::elapsed() + PATIENCE, names(&self.running));
        for node in self.running.clone() {
            loop {
                let page = self.command(node, Method::GET, "/v1/members?limit=100", Value::Null)?;
                let alive: Vec<_> = listed(&page)?
                    .iter()
                    .filter(|it| it["seen"] == "alive")
                    .filter_map(|it| it["name"].as_str())
                    .collect();
                if alive.len() == expected.len() && expected.iter().all(|name| alive.contains(name))
                {
                    break;
                }

                if shim::elapsed() > deadline {
                    return Err(format!(
                        "at {deadline:?}, {} sees {alive:?} instead of {expected:?}",
                        NODES[node]
                    )
                    .into());
                }

                self.wait(Duration::from_millis(500))?;
            }
        }

        self.trace
            .line("operator", format_args!("all see {expected:?}"));

        Ok(())
    }

    /// Creates a key for a new client, without waiting for other nodes.
    pub(super) fn create_key(&mut self, node: usize) -> Result<ApiKey> {
        let client = format!("client-{}", self.records.len());
        let made = self.command(
            node,
            Method::POST,
            "/v1/apikeys",
            json!({ "client": client }),
        )?;

        self.trace.line(
            "operator",
            format_args!("{} has created the key of {client}", NODES[node]),
        );

        let text = |field: &str| {
            made[field]
                .as_str()
                .map(str::to_owned)
                .ok_or_else(|| format!("a new key has no `{field}`"))
        };

        let key = ApiKey {
            client,
            id: text("id")?,
            secret: text("key")?,
        };
        self.records.push(Record::Key(key.clone()));

        Ok(key)
    }

    pub(super) fn revoke_key(&mut self, node: usize, key: &ApiKey) -> Result {
        self.command(
            node,
            Method::DELETE,
            &format!("/v1/apikeys/{}", key.id),
            Value::Null,
        )?;

        self.trace.line(
            "operator",
            format_args!("{} has revoked the key of {}", NODES[node], key.client),
        );
        self.records
            .retain(|record| !matches!(record, Record::Key(valid) if valid.id == key.id));

        Ok(())
    }

    /// Returns 64 hexadecimal digits.
    pub(super) fn random_digits(&mut self) -> String {
        [(); 4]
            .map(|()| format!("{:016x}", self.rng.draw()))
            .concat()
    }

    pub(super) fn import_keys(&mut self, node: usize) -> Result {
        let keys: Vec<Value> = (0..IMPORTED_AT_ONCE)
            .map(|_| self.random_digits())
            .map(|it| json!({ "sha256": it, "client": it[..16] }))
            .collect();
        let report = self.command(
            node,
            Method::POST,
            "/v1/apikeys/import",
            json!({ "source": "old", "keys": keys }),
        )?;

        self.trace.line(
            "operator",
            format_args!("{} has imported {IMPORTED_AT_ONCE} keys", NODES[node]),
        );

        for key in listed(&report["keys"])?
            .iter()
            .rev()
            .step_by(IMPORTED_PER_SAMPLE)
        {
            let id = key["ids"][0]
                .as_str()
                .ok_or_else(|| format!("a key was not imported: {key}"))?;
            self.records.push(Record::ImportedKey { id: id.to_owned() });
        }

        Ok(())
    }

    pub(super) fn apply(&mut self, node: usize, name: &str, text: &str) -> Result {
        let body = json!({ "main": "a.toml", "files": { "a.toml": text } });
        self.command(
            node,
            Method::PUT,
            &format!("/v1/documents/{name}?now&allow_open"),
            body,
        )?;

        self.trace.line(
            "operator",
            format_args!(
                "{} has applied {name} with {} bytes",
                NODES[node],
                text.len()
            ),
        );

        Ok(())
    }

    /// Applies a new document of at least `size` bytes, if the cluster holds the configuration. The
    /// run goes on if it is refused.
    pub(super) fn add_document(&mut self, node: usize, size: usize) {
        if !self.plan.has_documents() {
            return;
        }

        let name = format!("document-{}", self.records.len());
        let mut text = route(&name, "auth = 'none'");
        while text.len() < size {
            text += &format!("# {}\n", self.random_digits());
        }

        match self.apply(node, &name, &text) {
            Ok(()) => self.records.push(Record::Document { name }),
            Err(error) => self.ledger().failures.push(error.to_string()),
        }
    }
}
