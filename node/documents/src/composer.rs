//! Merges the stored configuration changes into a list of configuration documents, and assembles
//! such a list into a gateway configuration. Every call may block.
//!
//! A head is the latest revision that one node has made of one document. `Contents` maps the name
//! of each document to the hash of its files. A document is held back if this node cannot serve it
//! as it is stored: the node then serves an earlier version of it, or answers 503 for its routes.

mod refused;

use crate::lock;
use cluster::documents::{
    BlobId, Change, ChangeRecord, ChangeSet, Contents, DocumentList, Head, Heads, Library, Merged,
};
use config::{
    ConfigProblem, ConfigSource, Document, DocumentContent, Fallbacks, GatewayConfig,
    NewerProtection, is_among,
};
use config_reader::{Assembler, LoadResult};
use live::snapshot::Confinements;
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::once,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// How long a configuration that was assembled for a change may be reused. The time is short
/// because its secrets may change.
pub(super) const ASSEMBLED_FRESH: Duration = Duration::from_secs(5);

/// How many assembled configurations are cached. Changes overlap: one is stored while the next is
/// evaluated, and a member in a canary trial serves both.
const ASSEMBLED_KEPT: usize = 3;

/// The prefix of the codes of configuration errors within one value or TOML table, which no other
/// configuration document can cause.
const WITHIN_A_DOCUMENT: &str = "E1";

/// A function that returns the path of the node's own configuration file, and a source with that
/// file as it was loaded and the node's secrets.
pub type OwnSource =
    Box<dyn Fn(&GatewayConfig) -> Option<(PathBuf, Box<dyn ConfigSource>)> + Send + Sync>;

pub struct Composer {
    pub(super) library: Arc<Library>,
    own_source: OwnSource,
    assembler: Mutex<DocumentAssembler>,
    /// The last merged version of the cluster's configuration, with the generation of the document
    /// store that it was made from. Locked during a merge.
    current: Mutex<Option<(u64, Arc<Version>)>>,
    /// A cache of recently assembled configurations, each with its documents' contents and its time
    /// of assembly, the latest first.
    assembled: Mutex<Vec<(Contents, Instant, Assembled)>>,
    /// The last input that passed validation when configuration changes were merged. It is cached
    /// because the changes in a canary trial are merged again at every refresh of the served
    /// configuration.
    last_valid_addition: Mutex<Option<Addition>>,
    /// For each configuration document written by a restricted operator, the name patterns of the
    /// documents that the operator may change. Cached with the configuration version that they were
    /// computed for.
    confinements: Mutex<(Merged, Arc<Confinements>)>,
}

/// Builds gateway configurations from configuration documents. It keeps its last input, because the
/// next one is nearly the same.
#[derive(Default)]
struct DocumentAssembler {
    assembler: Assembler,
    contents: Contents,
    /// The configuration documents from which the last configuration was built, sorted by name.
    documents: Vec<Document>,
}

/// The key of a cached validation: the contents of the configuration documents, and the ids of the
/// changes added to them.
#[derive(PartialEq, Eq)]
struct Addition {
    before: Contents,
    changes: Vec<BlobId>,
}

/// One version of the cluster's configuration: the documents that result from merging its changes,
/// with their contents.
#[derive(Debug)]
pub struct Version {
    /// The hash of the list of documents that make up this version of the configuration.
    pub id: BlobId,
    pub merged: Merged,
    pub contents: Contents,
}

impl Version {
    pub(super) fn has_changes(&self) -> bool {
        self.merged.heads.latest().is_some()
    }

    /// Whether this version has processed the change that a replicated record announces.
    pub(super) fn knows(&self, change: &ChangeRecord) -> bool {
        self.merged
            .list
            .knows(&change.document, &change.node, change.stamp)
    }

    /// Whether each document of `change` has the content here that the change gives it.
    pub(super) fn has_contents_of(&self, change: &Change) -> bool {
        change.heads().iter().all(|head| {
            let served = self.merged.list.version(&head.revision.document);
            served.is_some_and(|served| served.content == head.revision.content)
        })
    }
}

#[derive(Clone)]
pub(super) struct Assembled {
    pub(super) gateway: Arc<GatewayConfig>,
    pub(super) warnings: Vec<ConfigProblem>,
}

/// Why a set of documents cannot be assembled into a configuration.
#[derive(Clone, Debug)]
pub enum Unusable {
    Problems(Vec<ConfigProblem>),
    Other(String),
}

impl Unusable {
    /// Returns the name of the configuration document with the first error, if no error lies in one
    /// of the `changed` documents.
    pub(super) fn other_document(&self, changed: &[Arc<str>]) -> Option<&str> {
        let Self::Problems(problems) = self else {
            return None;
        };
        let errors: Vec<_> = problems
            .iter()
            .filter(|problem| problem.is_error())
            .collect();

        for error in &errors {
            for place in once(&error.place).chain(&error.also) {
                if is_among(changed, place.document()?) {
                    return None;
                }
            }
        }

        errors.first()?.place.document()
    }

    /// Summarises in one line why the configuration documents cannot be assembled, using the first
    /// error.
    pub fn summary(&self) -> String {
        match self {
            Self::Other(why) => why.clone(),
            Self::Problems(problems) => {
                ConfigProblem::summary(problems.iter().filter(|problem| problem.is_error()))
            }
        }
    }
}

impl Composer {
    pub fn new(library: Library, own_source: OwnSource) -> Self {
        Self {
            library: Arc::new(library),
            own_source,
            assembler: Mutex::default(),
            current: Mutex::default(),
            assembled: Mutex::default(),
            last_valid_addition: Mutex::default(),
            confinements: Mutex::default(),
        }
    }

    /// Returns the version of the configuration that results from the changes which this node has.
    pub fn current(&self, now: Instant) -> Arc<Version> {
        let mut current = lock(&self.current);
        let generation = self.library.generation();
        if let Some((merged_from, version)) = &*current
            && *merged_from == generation
        {
            return version.clone();
        }

        let heads = self.library.with_heads(Heads::clone);
        let previous = current.as_ref().map(|(_, version)| &**version);
        let version = self.merge(heads, previous, now);
        *current = Some((generation, version.clone()));
        version
    }

    /// Returns the configuration version that would result if these proposed changes were stored,
    /// too. A draft is left out if merging it would set a document back to an older revision than
    /// the stored one.
    pub(super) fn with_drafts(&self, drafts: &[Change], now: Instant) -> Arc<Version> {
        let current = self.current(now);
        if let Some(version) = self.merge_drafts(&current, drafts, now) {
            return version;
        }

        // The drafts do not fit all together, so each is tested alone.
        let mut fitting = Vec::new();
        for draft in drafts {
            if self
                .merge_drafts(&current, std::slice::from_ref(draft), now)
                .is_some()
            {
                fitting.push(draft.clone());
            }
        }

        self.merge_drafts(&current, &fitting, now)
            .unwrap_or(current)
    }

    /// Returns `None` if the drafts add nothing to `current`, or would set a document back.
    fn merge_drafts(
        &self,
        current: &Version,
        drafts: &[Change],
        now: Instant,
    ) -> Option<Arc<Version>> {
        let mut heads = current.merged.heads.clone();
        let mut has_added = false;
        for head in drafts.iter().flat_map(Change::heads) {
            has_added |= heads.insert(Arc::clone(head));
        }
        if !has_added {
            return None;
        }

        let version = self.merge(heads, Some(current), now);
        for (_, [stored, with_drafts]) in current.merged.list.differing(&version.merged.list) {
            let is_set_back =
                with_drafts.map(|served| served.stamp) < stored.map(|served| served.stamp);
            if is_set_back {
                return None;
            }
        }

        Some(version)
    }

    /// Merges configuration changes into one version of the cluster's configuration. A `similar`
    /// version makes this faster, and does not affect the result.
    fn merge(&self, heads: Heads, similar: Option<&Version>, now: Instant) -> Arc<Version> {
        let list = heads
            .latest()
            .and_then(|latest| self.library.list(latest.revision.list))
            .unwrap_or_default();

        let merged = heads.merge(
            list,
            similar.map(|similar| &similar.merged),
            |set| self.library.set(set),
            |before, after, changes| self.fits(before, after, changes),
        );

        Arc::new(self.version(merged, similar, now))
    }

    /// Returns the configuration version for a list of configuration documents that was served
    /// earlier.
    pub(super) fn earlier(&self, list: DocumentList, now: Instant) -> Arc<Version> {
        Arc::new(self.version(Merged::for_list(list), None, now))
    }

    fn version(&self, merged: Merged, similar: Option<&Version>, now: Instant) -> Version {
        // If the library is full, the list is still served, but the node cannot return to it.
        let id = self
            .library
            .add_list(&merged.list, now)
            .unwrap_or_else(|_| merged.list.encode().0);
        let contents = match similar {
            Some(similar) => merged
                .list
                .contents_after(&similar.merged.list, &similar.contents),
            None => merged.list.contents(),
        };

        Version {
            id,
            contents,
            merged,
        }
    }

    /// Checks that changes are still valid together with configuration documents that their authors
    /// had not seen. The result does not depend on the node.
    fn fits(
        &self,
        before: &Contents,
        after: &Contents,
        changes: &[Arc<Head>],
    ) -> Result<(), String> {
        let addition = Addition {
            before: before.clone(),
            changes: changes.iter().map(|change| change.id).collect(),
        };
        if lock(&self.last_valid_addition).as_ref() != Some(&addition) {
            self.check_addition(before, after, changes)?;
            *lock(&self.last_valid_addition) = Some(addition);
        }

        Ok(())
    }

    /// Fails if `changes`, which turn the documents `before` into `after`, make the configuration
    /// invalid, take the id of another route, or open a route without consent.
    fn check_addition(
        &self,
        before: &Contents,
        after: &Contents,
        changes: &[Arc<Head>],
    ) -> Result<(), String> {
        let after = match self.check_beside_refused(before, after, &[]) {
            Ok(after) => after.gateway,
            // The document was valid for the node that stored it, so an error within it means that
            // a later release has written it. This node accepts the change, so that it merges like
            // the other nodes, although it then cannot serve the document.
            Err(Unusable::Problems(problems)) if problems.iter().any(is_error_within_document) => {
                return Ok(());
            }
            Err(unusable) => return Err(unusable.summary()),
        };

        let mut opened_by_addition = Vec::new();
        if let Ok(before) = self.check_each_alone(before, &[]) {
            if let Some(taken) = config_reader::taken_ids(&before.gateway, &after).first() {
                return Err(taken.message.clone());
            }
            opened_by_addition = config_reader::opened_by_change(&before.gateway, &after);
        }

        check_consent_to_open(changes, &after, &opened_by_addition)
    }

    /// Validates configuration documents against each other, without this node's local
    /// configuration file and secrets. `changed` names those that an operator is changing.
    pub(super) fn check(
        &self,
        contents: &Contents,
        changed: &[Arc<str>],
    ) -> Result<Assembled, Unusable> {
        let loaded = self.with_documents(contents, |assembler, documents| {
            assembler.check_change(documents, changed)
        })?;
        assembled(loaded)
    }

    /// Combines the configuration documents with the node's local configuration file, from which
    /// `own` was read. Without `fallbacks`, each document has to be usable as it is.
    pub(super) fn assemble(
        &self,
        own: &GatewayConfig,
        contents: &Contents,
        fallbacks: Option<Fallbacks<'_>>,
    ) -> Result<Assembled, Unusable> {
        let (path, source) = (self.own_source)(own).ok_or_else(|| {
            Unusable::Other("this node was started without a configuration file".into())
        })?;
        let Some(fallbacks) = fallbacks else {
            let loaded = self.with_documents(contents, |assembler, documents| {
                assembler.assemble(&path, &*source, documents)
            })?;
            return assembled(loaded);
        };

        // The first pass finds the documents that cannot be served. If others were changed together
        // with one of them, a second pass holds those back, too.
        let first_pass = self.assemble_each_alone(&path, &*source, contents, fallbacks)?;
        let also_held = self.held_with_their_change(&first_pass.gateway, contents, fallbacks);
        if also_held.is_empty() {
            return Ok(first_pass);
        }

        let unprepared = [fallbacks.unprepared, &also_held].concat();
        let fallbacks = Fallbacks {
            unprepared: &unprepared,
            ..fallbacks
        };
        self.assemble_each_alone(&path, &*source, contents, fallbacks)
    }

    /// Assembles the documents so that an error in one holds back only that document.
    fn assemble_each_alone(
        &self,
        own_path: &Path,
        source: &dyn ConfigSource,
        contents: &Contents,
        fallbacks: Fallbacks<'_>,
    ) -> Result<Assembled, Unusable> {
        let loaded = self.with_documents(contents, |assembler, documents| {
            assembler.assemble_each_alone(own_path, source, documents, fallbacks)
        })?;
        assembled(loaded)
    }

    /// Returns the configuration documents that the node holds back because it cannot serve another
    /// document that was changed together with them, each with the reason. For example, one change
    /// moves a route from document `a` to `b`: if `b` is held back, `a` must keep the route.
    fn held_with_their_change(
        &self,
        gateway: &GatewayConfig,
        contents: &Contents,
        fallbacks: Fallbacks<'_>,
    ) -> Vec<(Arc<str>, String)> {
        let served = fallbacks.served;
        if gateway.held.is_empty() || served.carried.documents().is_empty() {
            return Vec::new();
        }

        let mut also_held = BTreeMap::new();
        for (set_id, held) in self.sets_with_held_documents(gateway, contents) {
            let Some(set) = self.library.set(set_id) else {
                continue;
            };

            for (name, content) in &set.documents {
                let Some(content) = *content else { continue };

                // A document waits only if this change is what brings its current content, and the
                // node does not serve that content yet.
                let is_still_to_come = contents.get(name) == Some(&content)
                    && !self.is_served(served, name, content)
                    && !self.is_stored_again(name, content, set_id, &set);
                let is_held_already = gateway.held.documents.contains_key(name);
                let is_being_changed = is_among(fallbacks.changed, name);

                if is_still_to_come && !is_held_already && !is_being_changed {
                    let why = format!(
                        "this document was changed together with `{held}`, which this node cannot \
                         serve"
                    );
                    also_held.insert(name.clone(), why);
                }
            }
        }

        also_held.into_iter().collect()
    }

    /// Returns the ids of the change sets (changes of several documents) of which `gateway` holds a
    /// document back, each with the name of such a document.
    fn sets_with_held_documents<'g>(
        &self,
        gateway: &'g GatewayConfig,
        contents: &Contents,
    ) -> BTreeMap<BlobId, &'g Arc<str>> {
        let mut sets = BTreeMap::new();
        for name in gateway.held.documents.keys() {
            let content = contents.get(name);
            let set_id = self.library.with_heads(|heads| {
                let head = heads
                    .get(name)
                    .find(|head| head.revision.content.as_ref() == content)?;
                head.revision.set
            });
            if let Some(set_id) = set_id {
                sets.insert(set_id, name);
            }
        }

        sets
    }

    fn is_served(&self, served: &GatewayConfig, name: &str, content: BlobId) -> bool {
        served.carried.content(name) == self.library.content(content).as_ref()
            && !served.held.documents.contains_key(name)
    }

    /// Whether a change after `set` has given a document the same content, as a rollback does.
    fn is_stored_again(
        &self,
        name: &str,
        content: BlobId,
        set_id: BlobId,
        set: &ChangeSet,
    ) -> bool {
        self.library.with_heads(|heads| {
            heads.get(name).any(|head| {
                let revision = &head.revision;
                let is_later = revision.stamp > set.stamp && revision.set != Some(set_id);
                is_later && revision.content == Some(content)
            })
        })
    }

    /// Whether the routes of the `changed` documents take values from the node, such as from its
    /// environment variables.
    pub(super) fn routes_take_node_values(
        &self,
        contents: &Contents,
        changed: &[Arc<str>],
    ) -> bool {
        self.with_documents(contents, |assembler, documents| {
            assembler.routes_take_node_values(documents, changed)
        })
        .unwrap_or(false)
    }

    /// For each configuration document written by a restricted operator, returns the name patterns
    /// of the documents that the operator may change. A document whose revision has not arrived yet
    /// counts as restricted to itself.
    pub(super) fn confinements(&self, version: &Version) -> Arc<Confinements> {
        let merged = &version.merged;
        let (computed_for, confinements) = &mut *lock(&self.confinements);

        for name in merged.touched_since(computed_for) {
            let patterns = self.confinement_of(merged, name);
            if patterns.as_ref() == confinements.get(name) {
                continue;
            }

            let confinements = Arc::make_mut(confinements);
            match patterns {
                Some(patterns) => confinements.insert(name.clone(), patterns),
                None => confinements.remove(name),
            };
        }

        *computed_for = merged.clone();
        confinements.clone()
    }

    fn confinement_of(&self, merged: &Merged, name: &Arc<str>) -> Option<Arc<[Arc<str>]>> {
        let served = merged
            .list
            .version(name)
            .filter(|served| served.content.is_some())?;
        let head = merged
            .served_head(name)
            .cloned()
            .or_else(|| self.library.head(served.revision));

        match head {
            Some(head) if head.revision.confinement.is_empty() => None,
            Some(head) => Some(head.revision.confinement.as_slice().into()),
            None => Some([name.clone()].into()),
        }
    }

    /// If the node serves outdated configuration documents, returns the access restrictions that
    /// the `current` ones add. With `reads_current` false, it does not parse the current documents,
    /// because the node may crash on them.
    pub(super) fn newer_protection(
        &self,
        served: &GatewayConfig,
        current: &Contents,
        reads_current: bool,
    ) -> Option<Arc<NewerProtection>> {
        let outdated = self.outdated_documents(served, current);
        let (_, source) = (self.own_source)(served)?;
        if outdated.is_empty() || served.routes.is_empty() {
            return None;
        }

        if reads_current {
            let protection = self.with_documents(current, |assembler, documents| {
                assembler.newer_protection(served, outdated.clone(), Some(documents), &*source)
            });
            if let Ok(protection) = protection {
                return Some(Arc::new(protection));
            }
        }

        // The current documents must not be read, or cannot be.
        let protection = Assembler::default().newer_protection(served, outdated, None, &*source);
        Some(Arc::new(protection))
    }

    /// Returns the names of the documents that differ between `served` and `current`.
    fn outdated_documents(&self, served: &GatewayConfig, current: &Contents) -> BTreeSet<Arc<str>> {
        let served_names = served
            .carried
            .documents()
            .iter()
            .map(|document| &document.name);

        let mut outdated = BTreeSet::new();
        for name in current.names().into_iter().chain(served_names) {
            let content = current.get(name).and_then(|id| self.library.content(*id));
            if served.carried.content(name) != content.as_ref() {
                outdated.insert(name.clone());
            }
        }

        outdated
    }

    /// Builds a configuration like [`Composer::assemble`], with the node's local file as it is
    /// served, but reuses a recent result: a change is checked, prepared and served within moments.
    pub(super) fn assemble_once(
        &self,
        contents: &Contents,
        fallbacks: Fallbacks<'_>,
        now: Instant,
    ) -> Result<Assembled, Unusable> {
        let own = fallbacks.served;
        if fallbacks.unprepared.is_empty()
            && let Some(assembled) = self.recently_assembled(contents, own, now)
        {
            return Ok(assembled);
        }

        // A result with documents held back is not cached: it depends on what is served, and on
        // which document is being changed.
        let assembled = self.assemble(own, contents, Some(fallbacks))?;
        if assembled.gateway.held.is_empty() {
            self.remember_assembled(contents, &assembled, now);
        }

        Ok(assembled)
    }

    fn recently_assembled(
        &self,
        contents: &Contents,
        own: &GatewayConfig,
        now: Instant,
    ) -> Option<Assembled> {
        for (cached_contents, assembled_at, assembled) in lock(&self.assembled).iter() {
            if cached_contents == contents
                && is_fresh(*assembled_at, now)
                && assembled.gateway.sources == own.sources
            {
                return Some(assembled.clone());
            }
        }

        None
    }

    fn remember_assembled(&self, contents: &Contents, assembled: &Assembled, now: Instant) {
        let mut cache = lock(&self.assembled);
        cache.insert(0, (contents.clone(), now, assembled.clone()));

        if cache.len() > ASSEMBLED_KEPT {
            // Freeing a configuration takes long, so the lock is released first.
            let _oldest = cache.pop();
            drop(cache);
        }
    }

    /// Drops the cached configurations, which frees the memory of proposed ones and makes the next
    /// assembly read secrets again.
    pub(super) fn forget_assembled(&self) {
        // Taken out first, so that they are freed after the lock is released.
        let _earlier = std::mem::take(&mut *lock(&self.assembled));
    }

    /// Frees the cached configurations that are too old to be used again.
    pub(super) fn forget_stale(&self, now: Instant) {
        // Collected first, so that they are freed after the lock is released.
        let _stale: Vec<_> = lock(&self.assembled)
            .extract_if(.., |(_, assembled_at, _)| !is_fresh(*assembled_at, now))
            .collect();
    }

    /// Brings the assembler's documents up to `contents`, and runs `work` on them.
    fn with_documents<T>(
        &self,
        contents: &Contents,
        work: impl FnOnce(&mut Assembler, &[Document]) -> T,
    ) -> Result<T, Unusable> {
        let DocumentAssembler {
            assembler,
            contents: last,
            documents,
        } = &mut *lock(&self.assembler);

        // All contents are read first, so that an error leaves `documents` as they were.
        let mut changes = Vec::new();
        for (name, id) in contents.changes_since(last) {
            let content = match id {
                Some(id) => Some(self.read_content(name, id)?),
                None => None,
            };
            changes.push((name.clone(), content));
        }

        for (name, content) in changes {
            let position = documents.binary_search_by(|other| other.name.cmp(&name));
            match (position, content) {
                (Ok(at), Some(content)) => documents[at] = Document { name, content },
                (Err(at), Some(content)) => documents.insert(at, Document { name, content }),
                (Ok(at), None) => {
                    documents.remove(at);
                }
                (Err(_), None) => {}
            }
        }

        *last = contents.clone();
        Ok(work(assembler, documents))
    }

    fn read_content(&self, name: &str, id: BlobId) -> Result<Arc<DocumentContent>, Unusable> {
        self.library
            .content(id)
            .ok_or_else(|| Unusable::Other(format!("this release cannot read document `{name}`")))
    }
}

fn is_fresh(assembled_at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(assembled_at) < ASSEMBLED_FRESH
}

fn is_error_within_document(problem: &ConfigProblem) -> bool {
    problem.is_error() && problem.code.starts_with(WITHIN_A_DOCUMENT)
}

/// Fails if a route is open in `gateway` that was protected, and no author of `changes` has agreed
/// to that. `opened` are the routes that were protected just before the changes were added.
fn check_consent_to_open(
    changes: &[Arc<Head>],
    gateway: &GatewayConfig,
    opened: &[Arc<str>],
) -> Result<(), String> {
    // Each change lists the routes that its author saw protected, and those that it opens with the
    // author's consent.
    let no_longer_protected = changes
        .iter()
        .flat_map(|change| &change.revision.protected)
        .filter(|id| is_open_route(gateway, id));
    let consented: BTreeSet<&Arc<str>> = changes
        .iter()
        .flat_map(|change| &change.revision.opened)
        .collect();

    for id in no_longer_protected.chain(opened) {
        if !consented.contains(id) {
            return Err(format!(
                "route `{id}` was protected and would become open to all callers"
            ));
        }
    }

    Ok(())
}

fn is_open_route(gateway: &GatewayConfig, id: &str) -> bool {
    gateway
        .routes
        .get(id)
        .is_some_and(|route| !route.protection().is_protected() && !gateway.held.closes(route))
}

fn assembled(loaded: LoadResult) -> Result<Assembled, Unusable> {
    match loaded.gateway {
        Some(gateway) => Ok(Assembled {
            gateway: Arc::new(gateway),
            warnings: loaded.problems,
        }),
        None => Err(Unusable::Problems(loaded.problems)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::{World as _, store::DocumentStore};
    use real_world::RealWorld;

    #[test]
    fn an_assembled_configuration_is_freed_once_it_is_too_old_to_be_used_again() {
        let world = RealWorld::new();
        let now = world.now();
        let composer = Composer::new(
            Library::open(DocumentStore::new(world.disk(), None), now),
            Box::new(|_| None),
        );

        let text = "[listen.main]\nbind = '127.0.0.1:8080'\n[[route]]\nmatch = '/'\n\
                    respond = { body = '' }\n";
        let configurations = [now, now + Duration::from_secs(1)].map(|at| {
            let loaded = assembled(config_reader::load_text(
                "a.toml".as_ref(),
                text,
                &config::OsSource::default(),
            ))
            .expect("a good file");
            lock(&composer.assembled).insert(0, (Contents::default(), at, loaded.clone()));
            Arc::downgrade(&loaded.gateway)
        });

        composer.forget_stale(now + ASSEMBLED_FRESH);
        assert_eq!(configurations.map(|it| it.strong_count()), [0, 1]);
    }
}
