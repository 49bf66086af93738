//! Handles configuration documents that the node cannot serve as stored: finds those whose parts
//! cannot be prepared, denies access to anything that only their current versions protect, and
//! reports them. `config::HeldDocuments` decides what happens to each.

use super::Hold;
use crate::{Documents, composer::Version};
use cluster::log::LogLevel;
use config::{Fallbacks, GatewayConfig, HeldState};
use live::start_error::StartError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The most failures to prepare a service or provider of a configuration document that the node
/// works around by holding that document back. Each costs one more assembly of the configuration.
const UNPREPARED_MAX: usize = 64;

/// A document can fall back twice: to the version that is served, and then to answering 503.
const FALLBACKS_PER_DOCUMENT: usize = 2;

/// The configuration documents with a service or provider that could not be prepared, each with the
/// reason, such as a file without a key.
#[derive(Clone, Default)]
pub(crate) struct Unprepared(Vec<(Arc<str>, String)>);

impl Unprepared {
    /// Records a configuration document that could not be prepared. Returns whether another attempt
    /// to build the configuration can do without it. It cannot for one of the `changed` documents,
    /// which an operator is changing: their errors have to refuse the change.
    pub(crate) fn record(&mut self, error: &StartError, changed: &[Arc<str>]) -> bool {
        let StartError::InDocument { document, .. } = error else {
            return false;
        };
        self.0.push((document.clone(), error.to_string()));

        let failures = self.0.iter().filter(|(name, _)| name == document).count();
        failures <= FALLBACKS_PER_DOCUMENT
            && !config::is_among(changed, document)
            && self.0.len() <= UNPREPARED_MAX
    }

    /// Returns what the next attempt to build the configuration may fall back on.
    pub(crate) fn fallbacks<'a>(
        &'a self,
        served: &'a GatewayConfig,
        changed: &'a [Arc<str>],
    ) -> Fallbacks<'a> {
        Fallbacks {
            served,
            unprepared: &self.0,
            changed,
        }
    }
}

/// A configuration document that a member cannot serve as it is stored, with the reason, as
/// reported to other members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HeldNote {
    pub(crate) document: Arc<str>,
    /// Whether the document's routes answer 503. Otherwise an earlier version of it is served.
    pub(crate) closed: bool,
    pub(crate) why: String,
}

impl HeldNote {
    pub(crate) fn all(gateway: &GatewayConfig) -> Vec<Self> {
        gateway
            .held
            .documents
            .iter()
            .map(|(document, held)| Self {
                document: document.clone(),
                closed: held.state == HeldState::Closed,
                why: held.why.clone(),
            })
            .collect()
    }

    pub(crate) fn sentence(&self) -> String {
        held_sentence(&self.document, self.closed, &self.why)
    }
}

/// Describes what a member does with a document that it cannot serve, as the rest of a sentence
/// that begins with the member's name.
pub fn held_sentence(document: &str, is_closed: bool, why: &str) -> String {
    let what = if is_closed {
        "is responding with 503 for"
    } else {
        "is still serving an earlier version of"
    };
    format!("{what} document `{document}`: {why}")
}

impl Documents {
    /// If the node serves outdated configuration documents, refuses requests to what only their
    /// newer revisions restrict. Also logs the documents that it cannot serve. Call it whenever the
    /// served or `wanted` version may have changed.
    pub(super) async fn follow_held(self: &Arc<Self>, wanted: &Arc<Version>) {
        let snapshot = self.node.snapshot.load_full();
        let hold = self.serving.state().hold.clone();
        let is_behind = self.is_source() && (hold.is_some() || !snapshot.gateway.held.is_empty());

        // Comparing access restrictions parses the documents, so it is done once for each pair of a
        // served and a wanted version.
        let compared = is_behind.then(|| (snapshot.gateway.revision.clone(), wanted.id));
        if self.serving.state().compared != compared {
            let mut protection = None;
            if is_behind {
                let served = snapshot.gateway.without_objects().clone();
                let wanted = wanted.clone();
                let reads_current = hold.as_ref().is_none_or(Hold::reads_current);
                protection = self
                    .offload(move |documents| {
                        documents.composer.newer_protection(
                            &served,
                            &wanted.contents,
                            reads_current,
                        )
                    })
                    .await;
            }

            snapshot.closed.set_newer(protection);
            self.serving.state().compared = compared;
        }

        self.publish_readiness();
        self.log_held_documents(&snapshot.gateway);
    }

    /// Logs the documents that the node has begun or ceased to hold back since the last call.
    fn log_held_documents(&self, gateway: &GatewayConfig) {
        let node = &self.name;
        let held = HeldNote::all(gateway);
        let reported = std::mem::replace(&mut self.serving.state().reported, held.clone());

        for note in held.iter().filter(|note| !reported.contains(note)) {
            let text = format!("{node} {}", note.sentence());
            self.log(LogLevel::Warn, "held", &*note.document, text);
        }

        for HeldNote { document, .. } in reported {
            if !gateway.held.documents.contains_key(&document) {
                let text =
                    format!("{node} now serves the current version of document `{document}`");
                self.log(LogLevel::Info, "resumed", &*document, text);
            }
        }
    }
}
