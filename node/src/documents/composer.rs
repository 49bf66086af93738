//! Merges the stored configuration changes into a list of configuration documents, and assembles
//! such a list into a gateway configuration. Every call may block.

use super::lock;
use cluster::documents::{
    BlobId, Change, Contents, DocumentList, Head, Heads, Library, Merged, ServedVersion,
};
use config::{
    Assembler, ConfigProblem, ConfigSource, Document, Fallbacks, GatewayConfig, LoadResult,
    NewerProtection, is_among,
};
use data_plane::live::snapshot::Confinements;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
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
pub(crate) type OwnSource =
    Box<dyn Fn(&GatewayConfig) -> Option<(PathBuf, Box<dyn ConfigSource>)> + Send + Sync>;

pub(crate) struct Composer {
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
    fitting: Mutex<Option<Addition>>,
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
pub(crate) struct Version {
    /// The hash of the list of documents that make up this version of the configuration.
    pub(crate) id: BlobId,
    pub(crate) merged: Merged,
    pub(crate) contents: Contents,
}

#[derive(Clone)]
pub(super) struct Assembled {
    pub(super) gateway: Arc<GatewayConfig>,
    pub(super) warnings: Vec<ConfigProblem>,
}

/// Why a set of documents cannot be assembled into a configuration.
#[derive(Clone, Debug)]
pub(crate) enum Unusable {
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
        let errors = || problems.iter().filter(|problem| problem.is_error());
        let mut places =
            errors().flat_map(|problem| [&problem.place].into_iter().chain(&problem.also));
        let are_all_unchanged =
            places.all(|at| at.document().is_some_and(|it| !is_among(changed, it)));

        if are_all_unchanged {
            errors().next()?.place.document()
        } else {
            None
        }
    }

    /// Summarises in one line why the configuration documents cannot be assembled, using the first
    /// error.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::Other(why) => why.clone(),
            Self::Problems(problems) => {
                ConfigProblem::summary(problems.iter().filter(|problem| problem.is_error()))
            }
        }
    }
}

impl Composer {
    pub(crate) fn new(library: Library, own_source: OwnSource) -> Self {
        Self {
            library: Arc::new(library),
            own_source,
            assembler: Mutex::default(),
            current: Mutex::default(),
            assembled: Mutex::default(),
            fitting: Mutex::default(),
            confinements: Mutex::default(),
        }
    }

    /// Returns the version of the configuration that results from the changes which this node has.
    pub(crate) fn current(&self, now: Instant) -> Arc<Version> {
        let mut current = lock(&self.current);
        let generation = self.library.generation();
        if let Some((_, version)) = current.as_ref().filter(|(of, _)| *of == generation) {
            return version.clone();
        }

        let version = self.merge(
            self.library.with_heads(Heads::clone),
            current.as_ref().map(|(_, before)| &**before),
            now,
        );
        current.insert((generation, version)).1.clone()
    }

    /// Returns the configuration version that would result if these proposed changes were stored,
    /// too. One that would displace a stored change is left out.
    pub(super) fn with_drafts(&self, drafts: &[Change], now: Instant) -> Arc<Version> {
        let current = self.current(now);
        let keeps_stored = |version: &Arc<Version>| {
            let stamp = |version: Option<&ServedVersion>| version.map(|served| served.stamp);
            current
                .merged
                .list
                .differing(&version.merged.list)
                .all(|(_, [stored, with_drafts])| stamp(with_drafts) >= stamp(stored))
        };

        let merged = |drafts: &[Change]| {
            let mut heads = current.merged.heads.clone();
            let added = drafts
                .iter()
                .flat_map(Change::heads)
                .filter(|head| heads.insert(Arc::clone(head)))
                .count();
            (added > 0)
                .then(|| self.merge(heads, Some(&current), now))
                .filter(keeps_stored)
        };

        let fitting = || {
            drafts
                .iter()
                .filter(|draft| merged(std::slice::from_ref(draft)).is_some())
                .cloned()
                .collect::<Vec<_>>()
        };

        merged(drafts)
            .or_else(|| merged(&fitting()))
            .unwrap_or_else(|| current.clone())
    }

    /// Merges configuration changes into one version of the cluster's configuration. A `similar`
    /// version makes this faster, and does not affect the result.
    fn merge(&self, heads: Heads, similar: Option<&Version>, now: Instant) -> Arc<Version> {
        let list = heads
            .latest()
            .and_then(|latest| self.library.list(latest.revision.list))
            .unwrap_or_default();
        let fits = |before: &Contents, after: &Contents, changes: &[Arc<Head>]| {
            self.fits(before, after, changes)
        };

        let merged = heads.merge(
            list,
            similar.map(|similar| &similar.merged),
            |set| self.library.set(set),
            fits,
        );

        Arc::new(self.version(merged, similar, now))
    }

    /// Returns the configuration version for a list of configuration documents that was served
    /// earlier.
    pub(super) fn earlier(&self, list: DocumentList, now: Instant) -> Arc<Version> {
        Arc::new(self.version(Merged::of_list(list), None, now))
    }

    fn version(&self, merged: Merged, similar: Option<&Version>, now: Instant) -> Version {
        // Without room the list is served all the same, but the node cannot return to it.
        let id = self
            .library
            .add_list(&merged.list, now)
            .unwrap_or_else(|_| merged.list.encode().0);
        let contents = similar.map_or_else(
            || merged.list.contents(),
            |it| merged.list.contents_after(&it.merged.list, &it.contents),
        );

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
        if lock(&self.fitting).as_ref() != Some(&addition) {
            self.check_addition(before, after, changes)?;
            *lock(&self.fitting) = Some(addition);
        }

        Ok(())
    }

    fn check_addition(
        &self,
        before: &Contents,
        after: &Contents,
        changes: &[Arc<Head>],
    ) -> Result<(), String> {
        let after = match self.check(after, &[]) {
            Ok(after) => after.gateway,
            // A later release has written it. This node holds, rather than serve something else
            // than the others.
            Err(Unusable::Problems(problems))
                if problems
                    .iter()
                    .any(|it| it.is_error() && it.code.starts_with(WITHIN_A_DOCUMENT)) =>
            {
                return Ok(());
            }
            Err(unusable) => return Err(unusable.summary()),
        };

        let consented: BTreeSet<&Arc<str>> = changes
            .iter()
            .flat_map(|change| &change.revision.opened)
            .collect();

        let seen_protected = changes.iter().flat_map(|change| &change.revision.protected);
        let now_open = seen_protected
            .filter(|id| {
                after
                    .routes
                    .get(id)
                    .is_some_and(|route| !route.protection().is_protected())
            })
            .cloned();

        let before = self.check(before, &[]).ok();
        if let Some(taken) = before.as_ref().and_then(|before| {
            config::taken_ids(&before.gateway, &after)
                .into_iter()
                .next()
        }) {
            return Err(taken.message);
        }

        let opened = before
            .map(|before| config::opened_by_change(&before.gateway, &after))
            .unwrap_or_default();

        match now_open.chain(opened).find(|id| !consented.contains(id)) {
            Some(id) => Err(format!(
                "route `{id}` was protected, and would be open to every caller"
            )),
            None => Ok(()),
        }
    }

    /// Validates configuration documents against each other, without this node's local
    /// configuration file and secrets.
    pub(super) fn check(
        &self,
        contents: &Contents,
        changed: &[Arc<str>],
    ) -> Result<Assembled, Unusable> {
        assembled(self.with_documents(contents, |assembler, documents| {
            assembler.check_change(documents, changed)
        })?)
    }

    /// Combines the configuration documents with the node's local configuration file, from which
    /// `own` was read. Without `fallbacks`, each document has to be usable as it is.
    pub(super) fn assemble(
        &self,
        own: &GatewayConfig,
        contents: &Contents,
        fallbacks: Option<Fallbacks<'_>>,
    ) -> Result<Assembled, Unusable> {
        let (path, source) = (self.own_source)(own)
            .ok_or_else(|| Unusable::Other("this node was started without a file".into()))?;
        let Some(fallbacks) = fallbacks else {
            return assembled(self.with_documents(contents, |assembler, documents| {
                assembler.assemble(&path, &*source, documents)
            })?);
        };

        let each_alone = |unprepared: &[(Arc<str>, String)]| {
            let fallbacks = Fallbacks {
                unprepared,
                ..fallbacks
            };
            assembled(self.with_documents(contents, |assembler, documents| {
                assembler.assemble_each_alone(&path, &*source, documents, fallbacks)
            })?)
        };

        let first = each_alone(fallbacks.unprepared)?;
        match self.rest_of_held_sets(&first.gateway, contents, fallbacks) {
            rest if rest.is_empty() => Ok(first),
            rest => each_alone(&[fallbacks.unprepared, &rest].concat()),
        }
    }

    /// Returns the configuration documents that the node holds back because it cannot serve another
    /// document that was changed together with them, each with the reason.
    fn rest_of_held_sets(
        &self,
        gateway: &GatewayConfig,
        contents: &Contents,
        fallbacks: Fallbacks<'_>,
    ) -> Vec<(Arc<str>, String)> {
        let served = fallbacks.served;
        if gateway.held.is_empty() || served.carried.documents().is_empty() {
            return Vec::new();
        }

        let is_served = |name: &str, content: BlobId| {
            served.carried.content(name) == self.library.content(content).as_ref()
                && !served.held.documents.contains_key(name)
        };

        let mut sets = BTreeMap::new();
        for name in gateway.held.documents.keys() {
            let head = self.library.with_heads(|heads| {
                heads
                    .of(name)
                    .find(|head| head.revision.content.as_ref() == contents.get(name))
                    .cloned()
            });
            sets.extend(head.and_then(|head| Some((head.revision.set?, name))));
        }

        let mut rest = BTreeMap::new();
        for (id, set, held) in sets
            .into_iter()
            .filter_map(|(id, held)| Some((id, self.library.set(id)?, held)))
        {
            // A rollback brings the same content back as a change of its own.
            let is_stored_again = |name: &Arc<str>, content: BlobId| {
                let is_later =
                    |it: &Head| it.revision.stamp > set.stamp && it.revision.set != Some(id);
                self.library.with_heads(|heads| {
                    heads
                        .of(name)
                        .any(|head| head.revision.content == Some(content) && is_later(head))
                })
            };

            let waits = |name: &Arc<str>, content: BlobId| {
                contents.get(name) == Some(&content)
                    && !is_served(name, content)
                    && !is_stored_again(name, content)
                    && !gateway.held.documents.contains_key(name)
                    && !is_among(fallbacks.changed, name)
            };

            let waiting = set
                .documents
                .into_iter()
                .filter(|(name, content)| content.is_some_and(|content| waits(name, content)));
            rest.extend(waiting.map(|(name, _)| {
                (
                    name,
                    format!("it is one change with `{held}`, which this node cannot serve"),
                )
            }));
        }

        rest.into_iter().collect()
    }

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
        let patterns = |name: &Arc<str>| {
            let served = merged
                .list
                .version(name)
                .filter(|served| served.content.is_some())?;

            match merged
                .served_head(name)
                .cloned()
                .or_else(|| self.library.head(served.revision))
            {
                Some(head) => (!head.revision.confinement.is_empty())
                    .then(|| head.revision.confinement.as_slice().into()),
                None => Some([name.clone()].into()),
            }
        };

        let (before, all) = &mut *lock(&self.confinements);
        for name in merged.touched_since(before) {
            match patterns(name) {
                same if same.as_ref() == all.get(name) => {}
                Some(patterns) => _ = Arc::make_mut(all).insert(name.clone(), patterns),
                None => _ = Arc::make_mut(all).remove(name),
            }
        }

        *before = merged.clone();
        all.clone()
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
        let content = |name: &str| self.library.content(*current.get(name)?);
        let names = current
            .names()
            .into_iter()
            .chain(
                served
                    .carried
                    .documents()
                    .iter()
                    .map(|document| &document.name),
            )
            .cloned();

        let outdated: BTreeSet<Arc<str>> = names
            .filter(|name| served.carried.content(name) != content(name).as_ref())
            .collect();
        let (_, source) = (self.own_source)(served)?;
        if outdated.is_empty() || served.routes.is_empty() {
            return None;
        }

        let compare = |assembler: &mut Assembler, current: Option<&[Document]>| {
            assembler.newer_protection(served, outdated.clone(), current, &*source)
        };

        let read = reads_current.then(|| {
            self.with_documents(current, |assembler, documents| {
                compare(assembler, Some(documents))
            })
            .ok()
        });

        Some(Arc::new(
            read.flatten()
                .unwrap_or_else(|| compare(&mut Assembler::default(), None)),
        ))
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
        let is_same = |(of, at, it): &&(Contents, Instant, Assembled)| {
            of == contents
                && now.saturating_duration_since(*at) < ASSEMBLED_FRESH
                && it.gateway.sources == own.sources
        };

        if fallbacks.unprepared.is_empty()
            && let Some((_, _, assembled)) = lock(&self.assembled).iter().find(is_same)
        {
            return Ok(assembled.clone());
        }

        let assembled = self.assemble(own, contents, Some(fallbacks))?;
        if !assembled.gateway.held.is_empty() {
            // It depends on what is served, and on which document is being changed.
            return Ok(assembled);
        }

        // Freed without the lock.
        let _oldest = {
            let mut kept = lock(&self.assembled);
            kept.insert(0, (contents.clone(), now, assembled.clone()));
            if kept.len() > ASSEMBLED_KEPT {
                kept.pop()
            } else {
                None
            }
        };

        Ok(assembled)
    }

    /// Drops the cached configurations, which frees the memory of proposed ones and makes the next
    /// assembly read secrets again.
    pub(super) fn forget_assembled(&self) {
        let _earlier = std::mem::take(&mut *lock(&self.assembled));
    }

    /// Frees the cached configurations that are too old to be used again.
    pub(super) fn forget_stale(&self, now: Instant) {
        // Freed without the lock.
        let _stale: Vec<_> = lock(&self.assembled)
            .extract_if(.., |(_, at, _)| {
                now.saturating_duration_since(*at) >= ASSEMBLED_FRESH
            })
            .collect();
    }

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

        let read = |(name, id): (&Arc<str>, Option<BlobId>)| {
            let unreadable = || {
                Unusable::Other(format!(
                    "the document `{name}` cannot be read by this release"
                ))
            };

            Ok((
                name.clone(),
                id.map(|id| self.library.content(id).ok_or_else(unreadable))
                    .transpose()?,
            ))
        };

        for (name, content) in contents
            .changes_since(last)
            .into_iter()
            .map(read)
            .collect::<Result<Vec<_>, Unusable>>()?
        {
            let at = documents
                .binary_search_by(|other| other.name.cmp(&name))
                .map_or_else(|at| at..at, |at| at..at + 1);
            documents.splice(at, content.map(|content| Document { name, content }));
        }

        *last = contents.clone();
        Ok(work(assembler, documents))
    }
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
    use data_plane::world::RealWorld;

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
            let loaded = assembled(config::load_text(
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
