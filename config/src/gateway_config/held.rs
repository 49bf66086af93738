//! Tracks the configuration documents that a node serves in an older version or answers with 503,
//! and the local files and environment variables that each document has read.

use crate::{GatewayConfig, Route, RouteId, SourceLocation, recording_source::ExternalInputs};
use serde::Serialize;
use std::{
    collections::{BTreeMap, HashSet},
    fmt, io,
    path::Path,
    sync::Arc,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HeldState {
    Kept,
    Closed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeldDocument {
    pub state: HeldState,
    /// Why the configuration document's current version cannot be served.
    pub why: String,
}

/// The configuration documents that are not served in their current version: an older version is
/// served, or their routes answer 503.
#[derive(Clone, Default, Debug)]
pub struct HeldDocuments {
    pub documents: BTreeMap<Arc<str>, HeldDocument>,
    /// The routes that answer 503 because they belong to, or depend on, a configuration document
    /// that cannot be served.
    pub closed_routes: HashSet<RouteId>,
    /// Whether a configuration document that cannot be served has an access-restricted route whose
    /// `match` cannot be parsed. It is then unknown which requests were meant for that route, and
    /// any unrestricted route might get them.
    pub has_unplaced_route: bool,
}

/// The files and environment variables of the node that each configuration document has read, by
/// document name.
#[derive(Clone, Default)]
pub struct DocumentInputs(pub BTreeMap<Arc<str>, ExternalInputs>);

impl fmt::Debug for DocumentInputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl HeldDocuments {
    pub fn is_empty(&self) -> bool {
        self.documents.is_empty()
    }

    pub fn is(&self, document: &str, state: HeldState) -> bool {
        self.documents
            .get(document)
            .is_some_and(|held| held.state == state)
    }

    /// Whether a route answers 503 because of a configuration document that cannot be served.
    pub fn closes(&self, route: &Route) -> bool {
        self.closed_routes.contains(&route.id)
            || self.has_unplaced_route
                && !route.protection().keeps_strangers_out()
                && route.has_content()
    }
}

impl GatewayConfig {
    /// Returns the content that a local file had when it was last served, for a configuration
    /// document that is kept in an older version. `place` is the location of the setting that names
    /// the file.
    pub fn kept_file(&self, place: &SourceLocation, path: &Path) -> Option<io::Result<Vec<u8>>> {
        let document = place
            .document()
            .filter(|document| self.held.is(document, HeldState::Kept))?;
        self.inputs
            .0
            .get(document)?
            .content(path)
            .map(|content| Ok(content.to_vec()))
    }
}
