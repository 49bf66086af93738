//! Handles configuration documents that the node cannot serve as stored: finds those whose parts
//! cannot be prepared, denies access to anything that only their current versions protect, and
//! reports them. `config::HeldDocuments` decides what happens to each.

use super::Hold;
use crate::documents::{Documents, composer::Version};
use config::{Fallbacks, GatewayConfig, HeldDocument, HeldState};
use data_plane::live::start_error::StartError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The most failures to prepare a service or provider of a configuration document that the node
/// works around by holding that document back. Each costs one more assembly of the configuration.
const UNPREPARED_MAX: usize = 64;

/// The configuration documents with a service or provider that could not be prepared, each with the
/// reason, such as a file without a key.
#[derive(Clone, Default)]
pub(crate) struct Unprepared(Vec<(Arc<str>, String)>);

impl Unprepared {
    /// Records a configuration document that could not be prepared. Returns whether another attempt
    /// to build the configuration can do without it.
    pub(in crate::documents) fn note(&mut self, error: &StartError, changed: &[Arc<str>]) -> bool {
        let StartError::InDocument { document, .. } = error else {
            return false;
        };
        let is_open = self.0.iter().filter(|(name, _)| name == document).count() < 2;
        self.0.push((document.clone(), error.to_string()));
        is_open && !config::is_among(changed, document) && self.0.len() <= UNPREPARED_MAX
    }

    pub(in crate::documents) fn fallbacks<'a>(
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
pub(in crate::documents) struct HeldNote {
    pub(in crate::documents) document: Arc<str>,
    pub(in crate::documents) closed: bool,
    pub(in crate::documents) why: String,
}

impl HeldNote {
    pub(in crate::documents) fn all(gateway: &GatewayConfig) -> Vec<Self> {
        let note = |(document, held): (&Arc<str>, &HeldDocument)| Self {
            document: document.clone(),
            closed: held.state == HeldState::Closed,
            why: held.why.clone(),
        };
        gateway.held.documents.iter().map(note).collect()
    }

    pub(in crate::documents) fn sentence(&self) -> String {
        held_sentence(&self.document, self.closed, &self.why)
    }
}

/// Describes what a member does with a document that it cannot serve, as the rest of a sentence
/// that begins with the member's name.
pub(crate) fn held_sentence(document: &str, is_closed: bool, why: &str) -> String {
    let what = if is_closed {
        "answers 503 for"
    } else {
        "keeps its last version of"
    };
    format!("{what} the document `{document}`: {why}")
}

impl Documents {
    /// If the node serves outdated configuration documents, refuses requests to what only their
    /// newer revisions restrict. Also logs the documents that it cannot serve. Call it whenever the
    /// served or `wanted` version may have changed.
    pub(super) async fn follow_held(self: &Arc<Self>, wanted: &Arc<Version>) {
        let snapshot = self.node.snapshot.load_full();
        let hold = self.serving.state().hold.clone();
        let is_behind = self.is_source() && (hold.is_some() || !snapshot.gateway.held.is_empty());
        let compared = is_behind.then(|| (snapshot.gateway.revision.clone(), wanted.id));
        if self.serving.state().compared != compared {
            let gateway = snapshot.gateway.without_objects().clone();
            let wanted = wanted.clone();
            let reads_current = hold.as_ref().is_none_or(Hold::reads_current);
            let compare = move |it: &Self| {
                it.composer
                    .newer_protection(&gateway, &wanted.contents, reads_current)
            };

            snapshot.closed.set_newer(if is_behind {
                self.offload(compare).await
            } else {
                None
            });

            self.serving.state().compared = compared;
        }

        self.publish_readiness();
        let now = HeldNote::all(&snapshot.gateway);
        let before = std::mem::replace(&mut self.serving.state().reported, now.clone());
        for note in now.iter().filter(|note| !before.contains(note)) {
            self.log(
                "held",
                &*note.document,
                format!("{} {}", self.name, note.sentence()),
            );
        }

        for note in before
            .iter()
            .filter(|note| !snapshot.gateway.held.documents.contains_key(&note.document))
        {
            self.log(
                "resumed",
                &*note.document,
                format!(
                    "{} no longer holds the document `{}` back",
                    self.name, note.document
                ),
            );
        }
    }
}
