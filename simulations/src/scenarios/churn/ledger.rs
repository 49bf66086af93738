//! What callers and operators have observed in a run, and which refusals its faults allow.
//! `promises` judges it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

/// The status of a request that got no response.
pub(super) const NO_RESPONSE: u16 = 0;

#[derive(Default)]
pub(super) struct Ledger {
    /// The responses to callers with valid, confirmed keys, who stay below their limits.
    pub(super) answers: Vec<Answer>,
    pub(super) allowances: Vec<Allowance>,
    /// The name of each confirmed record, with a node's last response to a request that needs it.
    pub(super) lookups: Vec<(String, Answer)>,
    pub(super) counts: Vec<QuotaCount>,
    /// The responses to a revoked key, each with the time from which the node has to refuse it.
    pub(super) revoked: Vec<(Duration, Answer)>,
    /// Each imported key with each id that an import has reported for it.
    pub(super) ids: BTreeSet<(String, String)>,
    pub(super) statuses: Vec<Status>,
    pub(super) starts: Vec<Start>,
    /// The commands that were refused, and what has ended the run early.
    pub(super) failures: Vec<String>,
}

#[derive(Clone, Copy)]
pub(super) struct Answer {
    pub(super) at: Duration,
    pub(super) node: &'static str,
    pub(super) status: u16,
}

/// A time in which a node may answer rightful callers with this status.
pub(super) struct Allowance {
    pub(super) node: &'static str,
    pub(super) status: u16,
    pub(super) during: Range<Duration>,
}

pub(super) struct QuotaCount {
    pub(super) tenant: usize,
    pub(super) node: &'static str,
    pub(super) used: u64,
    pub(super) counted: u64,
}

/// The cluster's problems as one node has listed them, without notes.
pub(super) struct Status {
    pub(super) at: Duration,
    pub(super) node: &'static str,
    pub(super) expected: Expected,
    pub(super) problems: Vec<Problem>,
}

#[derive(Debug)]
pub(super) enum Expected {
    /// One problem names this node and one of those.
    Between(&'static str, Vec<&'static str>),
    /// A problem of this kind names the node that was asked.
    Kind(&'static str),
    /// No problem is about links or records.
    Healed,
}

#[derive(Debug)]
pub(super) struct Problem {
    pub(super) kind: String,
    /// The subject, the cause and the nodes that report it.
    pub(super) text: String,
}

/// A wait for a node to become ready.
pub(super) struct Start {
    pub(super) node: &'static str,
    /// How long it was not ready although it could reach the others.
    pub(super) unready_for: Duration,
}

impl Ledger {
    pub(super) fn summary(&self) -> String {
        let mut counts: BTreeMap<u16, usize> = BTreeMap::new();
        for answer in &self.answers {
            *counts.entry(answer.status).or_default() += 1;
        }

        counts
            .iter()
            .map(|(status, count)| format!("{status}: {count}"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}
