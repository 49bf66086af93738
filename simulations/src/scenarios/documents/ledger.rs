//! The changes that operators make in a run, what becomes of them, and what the nodes serve.

use cluster::lock;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// Addresses of endpoints in documents. Nothing listens on the second.
pub(super) const LIVE_ENDPOINT: &str = "192.0.2.1:9000";
pub(super) const DEAD_ENDPOINT: &str = "192.0.2.1:9001";

/// The file that [`Content::Secret`] names.
pub(super) const SECRET: &str = "/run/secrets/key";

/// The index of a change. It is in the change's message, and in the ids of two routes of its
/// document.
pub(super) type Mark = usize;

/// What a document contains in addition to the two routes that identify its change. An additional
/// route has the document's name as its id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Content {
    Nothing,
    /// A provider, which protects all routes that do not say otherwise.
    Provider,
    /// The service `shop` with this endpoint, and an open route to it.
    Service(&'static str),
    /// A route with a fixed answer.
    Answer,
    /// A route to the service `shop`.
    Forward,
    /// A route that only one document can have.
    Contested,
    /// A route with `auth = "none"`.
    Open,
    /// A route that needs [`SECRET`].
    Secret,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Put(Content),
    Remove,
    /// Undoes the last change.
    Undo,
    /// Restores the document to one of its acknowledged changes, selected by this index modulo
    /// their number.
    Restore(usize),
}

#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) due: Duration,
    pub(super) node: usize,
    pub(super) document: &'static str,
    pub(super) action: Action,
    pub(super) with_trial: bool,
    pub(super) allow_open: bool,
    pub(super) skip: Vec<&'static str>,
    pub(super) sent: Option<Duration>,
    pub(super) answer: Option<Answer>,
}

#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) at: Duration,
    pub(super) status: u16,
    pub(super) body: Value,
}

/// What a node serves from a time on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Served {
    pub(super) at: Duration,
    pub(super) node: usize,
    /// For each document, the change indexes found in the ids of its routes.
    pub(super) marks: BTreeMap<String, Vec<Mark>>,
    /// Ids of the routes that every caller may use.
    pub(super) open: BTreeSet<String>,
}

/// What a node reports at the end.
#[derive(Clone, Debug, Default)]
pub(super) struct FinalReport {
    pub(super) served: Served,
    pub(super) revision: String,
    /// Why the node does not serve the current documents.
    pub(super) hold: Option<String>,
    pub(super) conflicts: Vec<Value>,
    pub(super) history: Vec<Value>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) changes: Vec<Change>,
    /// Ordered by time.
    pub(super) served: Vec<Served>,
    /// Whether the nodes are asked for their final reports.
    pub(super) is_closing: bool,
    pub(super) reports: BTreeMap<usize, FinalReport>,
}

#[derive(Clone, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.0)
    }
}

impl Ledger {
    pub(super) fn add(&mut self, change: Change) -> Mark {
        self.changes.push(change);
        self.changes.len() - 1
    }

    /// What a node has served last.
    pub(super) fn latest(&self, node: usize) -> Option<&Served> {
        self.served.iter().rfind(|served| served.node == node)
    }

    /// The entries of a change in the histories of all nodes.
    pub(super) fn history_of(&self, mark: Mark) -> impl Iterator<Item = &Value> {
        let message = format!("m{mark}");
        let has_mark = move |entry: &&Value| {
            entry["message"]
                .as_str()
                .and_then(|text| text.rsplit(' ').next())
                == Some(&message)
        };

        self.reports
            .values()
            .flat_map(|report| &report.history)
            .filter(has_mark)
    }
}

impl Served {
    pub(super) fn mark(&self, document: &str) -> Option<Mark> {
        self.marks.get(document)?.first().copied()
    }
}

impl Change {
    /// A change without a trial.
    pub(super) fn new(due: Duration, node: usize, document: &'static str, action: Action) -> Self {
        Self {
            due,
            node,
            document,
            action,
            with_trial: false,
            allow_open: false,
            skip: Vec::new(),
            sent: None,
            answer: None,
        }
    }

    /// The revision, if the node has acknowledged one.
    pub(super) fn revision(&self) -> Option<&str> {
        self.answer
            .as_ref()
            .filter(|answer| answer.status < 300 && answer.body["stored"] == true)?
            .body["revision"]
            .as_str()
    }

    pub(super) fn is_refused(&self) -> bool {
        self.answer
            .as_ref()
            .is_some_and(|answer| answer.status >= 400)
    }
}

impl Content {
    /// Builds the body of a PUT for the document. The two routes that identify the change are in
    /// separate files, to reveal a partial update.
    pub(super) fn body(self, document: &str, mark: Mark) -> Value {
        const ANSWER: &str = "respond = { body = \"hello\" }";
        const OPEN: &str = "auth = \"none\"";
        const FORWARD: &str = "service = \"shop\"";

        let route = |id: &str, path: &str, keys: &[&str]| {
            format!(
                "[[route]]\nid = \"{id}\"\nmatch = \"/{path}\"\n{}\n",
                keys.join("\n")
            )
        };

        let own = |keys: &[&str]| route(document, document, keys);
        let rest = match self {
            Self::Nothing => String::new(),
            Self::Provider => "[auth.keys]\ntype = \"api_key\"\n".to_owned(),
            Self::Service(endpoint) => format!(
                "[service.shop]\nendpoints = [\"http://{endpoint}\"]\n{}",
                own(&[FORWARD, OPEN])
            ),
            Self::Answer => own(&[ANSWER]),
            Self::Forward => own(&[FORWARD]),
            Self::Contested => route(document, "contested", &[ANSWER]),
            Self::Open => own(&[ANSWER, OPEN]),
            Self::Secret => own(&[
                ANSWER,
                &format!("response.set = {{ x-key = {{ file = \"{SECRET}\" }} }}"),
            ]),
        };

        let [first, second] = ["first", "second"].map(|which| {
            let id = format!("{document}-{which}-m{mark}");
            route(&id, &id, &[ANSWER, OPEN])
        });

        json!({
            "main": "a.toml",
            "files": {
                "a.toml": format!("include = [\"b.toml\"]\n{first}{rest}"),
                "b.toml": second,
            },
        })
    }
}

/// Extracts the index of a change from a route id.
pub(super) fn mark_of(route: &str) -> Option<Mark> {
    route.rsplit_once("-m")?.1.parse().ok()
}
