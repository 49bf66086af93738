//! Caches configuration documents that have been read and checked, and decides which of them can be
//! used again.
//!
//! Checks of proposed changes alternate with builds of the served configuration, so a few versions
//! of each document are kept.

use super::amendment::Latest;
use crate::{check::Part, findings::Findings};
use config::{
    Document, DocumentContent,
    recording_source::{ExternalInputs, RecordingSource},
    routing_table::SegmentHashBuilder,
    source_text::FileNumbers,
};
use std::{
    collections::{HashMap, HashSet},
    path::PathBuf,
    sync::Arc,
};

/// How many checked versions of one configuration document are cached: the served one, one on
/// trial, and a draft.
const VERSIONS_MAX: usize = 3;
/// A cached version of a configuration document is forgotten after this many full builds of the
/// configuration that did not use it.
const UNUSED_MAX: u64 = 16;

#[derive(Default)]
pub(super) struct DocumentCache {
    /// The path of the node's own configuration file and the external inputs read for it. The cache
    /// is cleared when these change, because any document may then be judged differently.
    own: (PathBuf, ExternalInputs),
    /// The checked versions of each configuration document, by its name. The version that was used
    /// last comes first.
    versions: HashMap<Arc<str>, Vec<CheckedDocument>, SegmentHashBuilder>,
    pub(super) file_numbers: FileNumbers,
    assemblies: u64,
    /// The last complete configuration, from which the next one may be built incrementally.
    pub(super) latest: Option<Box<Latest>>,
    /// How many times the whole cache of checked configuration documents has been cleared.
    pub(super) resets: u64,
}

/// A cached configuration document whose definitions have been checked: its content, the results,
/// and the inputs that they depend on in addition to the node's own file.
pub(super) struct CheckedDocument {
    pub(super) content: Arc<DocumentContent>,
    pub(super) inputs: ExternalInputs,
    /// Whether the configuration document `main` had `[redis]` when this document was checked.
    pub(super) has_redis: bool,
    pub(super) hash: u64,
    pub(super) findings: Findings,
    pub(super) part: Part,
    pub(super) used_at: u64,
}

impl DocumentCache {
    /// Begins a build of the configuration. Clears the cache of checked documents if the node's own
    /// file or its inputs have changed, or if the numbers that identify source files are running
    /// out.
    pub(super) fn begin(&mut self, own: PathBuf, inputs: ExternalInputs) {
        let own = (own, inputs);
        if self.own != own || self.file_numbers.is_running_out() {
            self.reset();
            self.own = own;
        }
    }

    pub(super) fn reset(&mut self) {
        *self = Self {
            resets: self.resets + 1,
            ..Self::default()
        };
    }

    /// Returns the most recently used version of a configuration document in the cache.
    pub(super) fn last_used(&self, name: &str) -> Option<&CheckedDocument> {
        self.versions.get(name)?.first()
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.versions.remove(name);
    }

    /// Takes a cached version of a configuration document out of the cache if reading and checking
    /// it again would give the same result. `has_redis` is `None` for the document `main`, which
    /// decides whether there is Redis.
    pub(super) fn take(
        &mut self,
        document: &Document,
        has_redis: Option<bool>,
        source: &RecordingSource<'_>,
    ) -> Option<CheckedDocument> {
        let versions = self.versions.get_mut(&document.name)?;
        let fits = |known: &CheckedDocument| {
            known.content == document.content
                && has_redis.is_none_or(|it| it == known.has_redis)
                && source.confirms(&known.inputs)
        };

        let known = versions.remove(versions.iter().position(fits)?);
        Some(CheckedDocument {
            content: Arc::clone(&document.content),
            ..known
        })
    }

    /// Returns the services, limits and other definitions of each cached version of the
    /// configuration document `name`.
    pub(super) fn parts(&self, name: &str) -> impl Iterator<Item = &Part> {
        self.versions
            .get(name)
            .into_iter()
            .flatten()
            .map(|known| &known.part)
    }

    /// Ends a build of the configuration, and caches the documents that it has used. Only a build
    /// from all documents (`is_of_all`) evicts unused versions.
    pub(super) fn end<'d>(
        &mut self,
        used: impl Iterator<Item = (&'d Document, CheckedDocument)>,
        is_of_all: bool,
    ) {
        self.assemblies += u64::from(is_of_all);
        for (document, checked) in used.filter(|(_, checked)| !checked.findings.has_errors()) {
            let versions = self
                .versions
                .entry(Arc::clone(&document.name))
                .or_insert_with(|| Vec::with_capacity(1));
            versions.truncate(VERSIONS_MAX - 1);
            versions.insert(
                0,
                CheckedDocument {
                    used_at: self.assemblies,
                    ..checked
                },
            );
        }

        if !is_of_all {
            return;
        }

        self.versions.retain(|_, versions| {
            versions.retain(|known| known.used_at + UNUSED_MAX > self.assemblies);
            !versions.is_empty()
        });

        if self.assemblies.is_multiple_of(UNUSED_MAX) {
            let files: HashSet<u32> = self
                .versions
                .values()
                .flatten()
                .flat_map(|known| known.findings.files())
                .collect();
            self.file_numbers.retain(|file| files.contains(&file));
        }
    }
}
