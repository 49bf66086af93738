//! The record of a run of the `usage` scenario: the responses that callers received, and the nodes'
//! usage reports.

use super::run::NODES;
use cluster::lock;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

pub(super) const CLIENTS: [&str; 3] = ["acme", "bolt", "cora"];

/// The columns that are compared.
pub(super) const COLUMNS: [&str; 4] = ["requests", "refused", "errors", "cost"];
pub(super) type Counts = [u64; COLUMNS.len()];

/// Usage totals by client and route. The client is empty for anonymous callers, and in a report
/// that is grouped only by route.
pub(super) type Sums = BTreeMap<(String, String), Counts>;

/// A request that a node has answered.
#[derive(Clone, Debug)]
pub(super) struct Answered {
    pub(super) node: usize,
    pub(super) sent: Duration,
    pub(super) at: Duration,
    pub(super) client: &'static str,
    pub(super) route: &'static str,
    pub(super) counts: Counts,
}

#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) node: usize,
    /// The resolution of the usage files that the report is built from: `day`, `hour` or `minute`.
    pub(super) step: &'static str,
    pub(super) asked: Duration,
    pub(super) at: Duration,
    pub(super) sums: Sums,
    pub(super) has_silent: bool,
    /// The kind and the node of each entry of `missing`.
    pub(super) missing: Vec<(String, String)>,
    /// The event after which the report was fetched, if callers paused and all nodes could be
    /// reached.
    pub(super) after: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The API key of each client.
    pub(super) keys: Vec<String>,
    /// Whether a caller has found the node ready since its last start.
    pub(super) is_serving: [bool; NODES.len()],
    pub(super) is_paused: bool,
    /// Whether the node's operator has reports to fetch.
    pub(super) is_asked: [bool; NODES.len()],
    /// Whether the node's operator has to wait until its node sees this many members alive.
    pub(super) awaited_members: [Option<usize>; NODES.len()],
    /// What the wall clocks show at the beginning of the run, from the simulator's epoch.
    pub(super) clock_ahead: Duration,
    pub(super) answered: Vec<Answered>,
    pub(super) reports: Vec<Report>,
    pub(super) kill: Option<(usize, Duration)>,
}

#[derive(Clone, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.0)
    }
}

pub(super) fn add(sums: &mut Sums, client: &str, route: &str, counts: Counts) {
    let row = sums
        .entry((client.to_owned(), route.to_owned()))
        .or_default();
    row.iter_mut()
        .zip(counts)
        .for_each(|(sum, more)| *sum += more);
}
