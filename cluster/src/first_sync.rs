//! Decides what a node does that has never had the cluster's replicated records.
//!
//! It fetches them from a node that has them. It starts without them only if no node has any: every
//! node that its seeds name, and every node that their seeds name in turn, has said that it is new
//! too. A node that does not answer may be the one that has them, so time alone decides nothing.
//! Neither does a DNS name that lists no node, or only the one that asks.

use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// What a node says about its own records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordState {
    /// The node has the records of its cluster, even if there are none.
    Complete,
    /// The node is new, and has not reached all its seeds.
    Seeking,
    /// The node is new. Its seeds and its links lead to these nodes and to no others.
    New(BTreeSet<Arc<str>>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FirstSyncStep {
    /// These nodes have the records.
    Fetch(Vec<Arc<str>>),
    /// These nodes have not answered.
    Ask(Vec<Arc<str>>),
    /// This node, which may be the deciding one, has not reached all its seeds.
    WaitFor(Arc<str>),
    /// All nodes are new: this is a first installation.
    StartEmpty,
}

/// Decides from the states of this node and of those that have answered it.
pub fn next_step(states: &BTreeMap<Arc<str>, RecordState>) -> FirstSyncStep {
    let in_state = |wanted: RecordState| {
        states
            .iter()
            .filter(move |(_, state)| **state == wanted)
            .map(|(name, _)| Arc::clone(name))
    };

    let holders: Vec<_> = in_state(RecordState::Complete).collect();
    if !holders.is_empty() {
        return FirstSyncStep::Fetch(holders);
    }
    if let Some(seeking) = in_state(RecordState::Seeking).next() {
        return FirstSyncStep::WaitFor(seeking);
    }

    let mut unanswered = BTreeSet::new();
    for state in states.values() {
        if let RecordState::New(named) = state {
            unanswered.extend(
                named
                    .iter()
                    .filter(|name| !states.contains_key(*name))
                    .cloned(),
            );
        }
    }

    if unanswered.is_empty() {
        FirstSyncStep::StartEmpty
    } else {
        FirstSyncStep::Ask(unanswered.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{FirstSyncStep::*, RecordState::*, *};

    fn new(named: &str) -> RecordState {
        New(named.split_whitespace().map(Arc::from).collect())
    }

    /// The nodes are called `a`, `b` and `c`.
    fn step(states: &[RecordState]) -> FirstSyncStep {
        next_step(
            &["a", "b", "c"]
                .map(Arc::from)
                .into_iter()
                .zip(states.iter().cloned())
                .collect(),
        )
    }

    #[test]
    fn a_cluster_starts_empty_once_all_named_nodes_have_said_that_they_are_new() {
        assert_eq!(step(&[new("")]), StartEmpty);
        assert_eq!(step(&[new("a b"), new("c"), new("a")]), StartEmpty);
    }

    #[test]
    fn new_nodes_do_not_make_each_other_ready_while_another_is_silent() {
        assert_eq!(step(&[new("b c"), new("a")]), Ask(vec!["c".into()]));
        assert_eq!(step(&[new("b"), new("c")]), Ask(vec!["c".into()]));
        assert_eq!(step(&[new("b"), new("c"), Seeking]), WaitFor("c".into()));
    }

    #[test]
    fn one_node_with_the_records_is_enough() {
        assert_eq!(
            step(&[Seeking, new("d"), Complete]),
            Fetch(vec!["c".into()])
        );
    }
}
