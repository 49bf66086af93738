//! Decides what a node falls back to when it cannot serve the current version of a configuration
//! document. Each document is handled separately.
//!
//! A document with an error on this node is first *kept*: the node goes on serving the previous
//! version, with the secrets that it had then. If there is no such version, or it fails too, the
//! document is *closed*: its routes still match their requests and answer 503
//! (`config/reader/src/check/closed.rs`). `node/live/src/snapshot/closed_routes.rs` refuses those
//! requests.

use crate::{
    ConfigProblem, Document, GatewayConfig, HeldDocument, HeldDocuments, HeldState, MAIN_DOCUMENT,
    SourceLocation, is_among,
};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// What a node may fall back on when a configuration document cannot be served in its current
/// version.
#[derive(Clone, Copy)]
pub struct Fallbacks<'a> {
    /// The configuration that the node serves now.
    pub served: &'a GatewayConfig,
    /// The configuration documents that passed the checks, but of which the node could not start
    /// some part, each with the error. A document that is listed twice has also failed in the
    /// previous version to which it fell back.
    pub unprepared: &'a [(Arc<str>, String)],
    /// The documents that are being changed, sorted by name. An error in one of them is an error of
    /// the whole configuration.
    pub changed: &'a [Arc<str>],
}

impl HeldDocuments {
    /// Makes a configuration document with an error fall back by one step: to the version that the
    /// node serves now, if there is one, and otherwise, or on a second call, to answering 503.
    pub fn lower(&mut self, document: &str, why: String, served: &GatewayConfig) {
        let can_be_kept = served.carried.content(document).is_some()
            && !served.held.is(document, HeldState::Closed);
        let first = HeldDocument {
            state: if can_be_kept {
                HeldState::Kept
            } else {
                HeldState::Closed
            },
            why,
        };
        self.documents
            .entry(document.into())
            .and_modify(|held| held.state = HeldState::Closed)
            .or_insert(first);
    }

    /// Makes each configuration document that has caused one of these errors fall back by one step:
    /// to its served version, or else to answering 503. Returns `false` if that cannot help.
    pub fn lower_causes(&mut self, problems: &[ConfigProblem], fallbacks: Fallbacks<'_>) -> bool {
        let mut causes: BTreeMap<&str, Vec<&ConfigProblem>> = BTreeMap::new();
        for error in problems.iter().filter(|problem| problem.is_error()) {
            let Some(cause) = self.cause(error, fallbacks.changed) else {
                return false;
            };
            causes.entry(cause).or_default().push(error);
        }

        // The errors of others may only follow from a provider or default that is missing.
        if causes.contains_key(MAIN_DOCUMENT) {
            causes.retain(|document, _| *document == MAIN_DOCUMENT);
        }

        if causes.is_empty()
            || causes.keys().any(|document| {
                is_among(fallbacks.changed, document) || self.is(document, HeldState::Closed)
            })
        {
            return false;
        }

        for (document, errors) in causes {
            self.lower(document, ConfigProblem::summary(errors), fallbacks.served);
        }

        true
    }

    /// Returns the configuration document that has to fall back because of an error. Of two that
    /// conflict, that is the one already kept in an older version, and otherwise the one that is
    /// being changed.
    fn cause<'p>(&self, error: &'p ConfigProblem, changed: &[Arc<str>]) -> Option<&'p str> {
        let involved = [&error.place]
            .into_iter()
            .chain(&error.also)
            .filter_map(SourceLocation::document);
        involved.min_by_key(|document| {
            (
                !self.is(document, HeldState::Kept),
                !is_among(changed, document),
            )
        })
    }

    /// Returns the configuration documents to build from: the served version of each that has
    /// fallen back to it, and the current version of all others.
    pub fn versions<'d>(
        &self,
        documents: &'d [Document],
        served: &GatewayConfig,
    ) -> Cow<'d, [Document]> {
        if self.is_empty() {
            return documents.into();
        }

        let kept = |name: &str| {
            if self.is(name, HeldState::Kept) {
                served.carried.content(name)
            } else {
                None
            }
        };

        documents
            .iter()
            .map(|it| Document {
                name: Arc::clone(&it.name),
                content: Arc::clone(kept(&it.name).unwrap_or(&it.content)),
            })
            .collect()
    }

    pub fn names(&self, state: HeldState) -> BTreeSet<Arc<str>> {
        self.documents
            .keys()
            .filter(|name| self.is(name, state))
            .cloned()
            .collect()
    }
}
