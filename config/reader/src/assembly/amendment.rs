//! Updates the last configuration incrementally when a few documents change. The cost hardly
//! depends on the unchanged documents.
//!
//! The usual checks run on the changed documents and on related ones ([`Link`]): documents that
//! define a name which a changed one uses, use a name which it defines, have routes with the same
//! paths, or affect all documents. The checks run twice, before and after the change. If both runs
//! have the same findings, those of a full check would be unchanged too, so only the changed
//! documents' parts are replaced. In case of doubt, all documents are checked instead. A route
//! keeps its `index` while other routes are added and removed.

mod assembled;

use super::{DocumentCache, NodeValues, Outcome, Sources, read_and_check};
use crate::{assembly::LoadResult, check::Link};
use assembled::Assembled;
use config::{
    CarriedFiles, ConfigProblem, ConfigSource, Document, MAIN_DOCUMENT, Route, is_among,
    recording_source::RecordingSource,
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

/// The minimum number of documents for an incremental update. With fewer, checking all of them is
/// as fast.
pub(super) const DOCUMENTS_MIN: usize = 8;

/// The maximum number of validation passes in one incremental configuration update. Each pass may
/// find further documents that have to be checked with the changed ones.
const RUNS_MAX: usize = 4;

/// After this many incremental updates, all documents are checked again, which lets the cache
/// forget what is no longer used.
const AMENDMENTS_MAX: u32 = 1_000;

type Names = BTreeSet<Arc<str>>;

/// The last assembled configuration, with an index from each dependency (`Link`) to the documents
/// that have it.
pub(super) struct Latest {
    whole: Assembled,
    index: HashMap<Link, Names>,
    amendments: u32,
}

impl Latest {
    /// Keeps a configuration as the base of incremental updates, if it can be one. Must be called
    /// right after it was built from its documents.
    pub(super) fn new(outcome: &Outcome, cache: &DocumentCache) -> Option<Self> {
        let is_plain =
            !outcome.has_moved_problems && outcome.loaded.gateway.as_ref()?.objects.is_none();
        let whole = is_plain.then(|| Assembled::new(outcome, cache))??;
        let mut index = HashMap::<Link, Names>::new();
        for document in whole.documents() {
            for link in whole.links(&document.name) {
                index
                    .entry(link.clone())
                    .or_default()
                    .insert(Arc::clone(&document.name));
            }
        }

        Some(Self {
            whole,
            index,
            amendments: 0,
        })
    }

    /// Updates the last configuration incrementally to the documents in `sources`. Returns `None`,
    /// and leaves it unchanged, if all documents have to be checked.
    pub(super) fn amend(
        &mut self,
        sources: Sources<'_>,
        source: &dyn ConfigSource,
        cache: &mut DocumentCache,
    ) -> Option<(LoadResult, NodeValues)> {
        let documents = sources.documents?;
        let changed = differing(self.whole.documents(), documents)?;
        let inputs = RecordingSource::new(source);
        let is_possible = self.amendments < AMENDMENTS_MAX
            && !changed.contains(MAIN_DOCUMENT)
            && !self.index.contains_key(&Link::MayLoop)
            && !changed
                .iter()
                .any(|name| self.whole.links(name).contains(&Link::ConcernsAll))
            && !self
                .whole
                .problems
                .iter()
                .any(|problem| is_moved(problem, sources.changed))
            && self
                .whole
                .gateway
                .inputs
                .0
                .values()
                .all(|known| inputs.confirms(known));

        if !is_possible {
            return None;
        }

        let resets = cache.resets;
        let mut check = |all: &[Document], near: &Names| {
            let position =
                |name: &Arc<str>| all.binary_search_by(|other| other.name.cmp(name)).ok();
            let some: Vec<Document> = near
                .iter()
                .filter_map(position)
                .map(|at| all[at].clone())
                .collect();

            let outcome = read_and_check(
                Sources {
                    documents: Some(&some),
                    are_only_some: true,
                    changed: &[],
                    ..sources
                },
                source,
                cache,
            );

            match Assembled::new(&outcome, cache) {
                Some(assembled) if cache.resets == resets => Ok(assembled),
                _ => Err(outcome.unresolved),
            }
        };

        let mut near = self.always_near(&changed);
        let mut dependents = Names::new();
        self.add_neighbours(&self.whole, &changed, &mut near, &mut dependents)?;

        let mut after = None;
        for _ in 0..RUNS_MAX {
            self.add_what_they_use(&mut near);
            if 2 * near.len() > documents.len() {
                return None;
            }

            let count = near.len();
            after = match check(documents, &near) {
                Ok(found) => self
                    .add_neighbours(&found, &changed, &mut near, &mut dependents)
                    .map(|()| Some(found))?,
                Err(unresolved) => {
                    near.extend(
                        unresolved
                            .into_iter()
                            .flat_map(|name| self.with(&Link::Defines(name)).cloned()),
                    );
                    None
                }
            };

            if near.len() == count {
                break;
            }
            after = None;
        }

        let after = after?;
        let before = if changed.is_empty() {
            None
        } else {
            Some(check(self.whole.documents(), &near).ok()?)
        };

        let replaced: Names = changed.union(&dependents).cloned().collect();
        if !self.is_local(
            before.as_ref().unwrap_or(&after),
            &after,
            (&changed, &replaced),
        ) {
            return None;
        }

        for name in &replaced {
            self.relink(name, &after);
            if after.gateway.carried.content(name).is_none() {
                cache.forget(name);
            }
        }

        self.amendments += u32::from(!changed.is_empty());
        self.whole
            .replace(&replaced, after, CarriedFiles::new(documents));

        Some(self.whole.result())
    }

    fn with(&self, link: &Link) -> impl Iterator<Item = &Arc<str>> + use<'_> {
        self.index.get(link).into_iter().flatten()
    }

    /// Returns the configuration documents that every incremental update checks: the changed ones,
    /// `main`, and those that affect all others. It adds one unchanged document with a service of
    /// Kubernetes pods, because the checks only ask whether any exists.
    fn always_near(&self, changed: &Names) -> Names {
        let with_pods = self
            .with(&Link::HasPods)
            .find(|name| !changed.contains(*name));

        changed
            .iter()
            .chain(self.with(&Link::ConcernsAll))
            .chain(with_pods)
            .cloned()
            .chain([MAIN_DOCUMENT.into()])
            .collect()
    }

    /// Adds to `near` the configuration documents that share a service or limit name, a route
    /// path or a protected endpoint with the `changed` ones, as those are in `version`. Those that use their definitions
    /// are also added to `dependents`. Returns `None` if all documents have to be checked.
    fn add_neighbours(
        &self,
        version: &Assembled,
        changed: &Names,
        near: &mut Names,
        dependents: &mut Names,
    ) -> Option<()> {
        for name in changed {
            for link in version.links(name) {
                match link {
                    Link::Defines(defined) => {
                        near.extend(self.with(link).cloned());
                        dependents.extend(self.with(&Link::Uses(Arc::clone(defined))).cloned());
                    }
                    Link::ConcernsAll | Link::MayLoop => return None,
                    Link::Protects(_) | Link::Exposes(_) => {}
                    Link::Uses(_) | Link::Numbers(_) | Link::HasPods => {}
                }
            }

            for route in version.routes_of(name) {
                near.extend(
                    self.whole
                        .gateway
                        .routes
                        .with_shape_of(&route.matcher)?
                        .filter_map(|other| other.place.document())
                        .map(Arc::from),
                );

                if self.shares_id(route, changed) {
                    return None;
                }
            }
        }

        // A changed service also changes where the routes of its dependents lead.
        for link in changed
            .union(dependents)
            .flat_map(|name| version.links(name))
        {
            let counterpart = match link {
                Link::Protects(target) => Link::Exposes(*target),
                Link::Exposes(target) => Link::Protects(*target),
                Link::ConcernsAll => return None,
                _ => continue,
            };
            near.extend(self.with(&counterpart).cloned());
        }

        near.extend(dependents.iter().cloned());
        Some(())
    }

    /// Whether a configuration document that is not in `changed` has a route whose id may clash
    /// with that of `route`: the same id, or one made by appending a number to the same base, as in
    /// `base-2`.
    fn shares_id(&self, route: &Route, changed: &Names) -> bool {
        let id = route.id.as_str();
        let is_other = |document: &str| !changed.contains(document);
        let rows = [id]
            .into_iter()
            .chain(id.rsplit_once('-').map(|(base, _)| base));

        self.whole
            .gateway
            .routes
            .get(id)
            .is_some_and(|other| other.place.document().is_none_or(is_other))
            || rows
                .flat_map(|base| self.with(&Link::Numbers(base.into())))
                .any(|document| is_other(document))
    }

    fn add_what_they_use(&self, near: &mut Names) {
        let mut open: Vec<Arc<str>> = near.iter().cloned().collect();
        while let Some(name) = open.pop() {
            for link in self.whole.links(&name) {
                let Link::Uses(used) = link else { continue };
                open.extend(
                    self.with(&Link::Defines(Arc::clone(used)))
                        .filter(|other| near.insert(Arc::clone(other)))
                        .cloned(),
                );
            }
        }
    }

    /// Whether a change of some documents leaves the rest of the configuration as it is, so that an
    /// incremental update is safe. Compares what the checks of the related documents have found
    /// `before` and `after` the change.
    fn is_local(
        &self,
        before: &Assembled,
        after: &Assembled,
        (changed, replaced): (&Names, &Names),
    ) -> bool {
        let whole = &self.whole;
        let is_about_changed = |problem: &&ConfigProblem| {
            [&problem.place]
                .into_iter()
                .chain(&problem.also)
                .any(|place| place.document().is_some_and(|it| changed.contains(it)))
        };

        let pods = |it: &Assembled| {
            it.gateway
                .services
                .iter()
                .flat_map(|it| &it.pods)
                .map(|it| it.service.clone())
                .collect::<BTreeSet<_>>()
        };

        let mut unchanged = after
            .documents()
            .iter()
            .map(|document| &document.name)
            .filter(|name| !changed.contains(*name));

        let stays = |name: &Arc<str>| {
            before.has_routes_of(after, name)
                && before.node_values.get(name) == after.node_values.get(name)
                && after.shares_definitions_of(whole, name)
        };

        (&before.problems, &before.gateway.files, &before.directories)
            == (&after.problems, &after.gateway.files, &after.directories)
            && whole
                .problems
                .iter()
                .filter(is_about_changed)
                .all(|problem| before.problems.contains(problem))
            && pods(after).is_subset(&pods(before))
            && after.shares_providers_of(whole)
            && replaced
                .iter()
                .all(|name| before.has_routes_of(whole, name))
            && unchanged.all(stays)
    }

    fn relink(&mut self, name: &Arc<str>, after: &Assembled) {
        for link in self.whole.links(name) {
            if self
                .index
                .get_mut(link)
                .is_some_and(|names| names.remove(name) && names.is_empty())
            {
                self.index.remove(link);
            }
        }

        for link in after.links(name) {
            self.index
                .entry(link.clone())
                .or_default()
                .insert(Arc::clone(name));
        }
    }
}

/// Whether a problem with two source locations would be reported at the second, because only that
/// is in a configuration document that is being changed.
fn is_moved(problem: &ConfigProblem, changed: &[Arc<str>]) -> bool {
    let is_changed = |place: &config::SourceLocation| {
        place
            .document()
            .is_some_and(|document| is_among(changed, document))
    };
    problem.also.iter().any(is_changed) && !is_changed(&problem.place)
}

/// Returns the names of the documents that are added, removed or changed. `None` if `new` is not
/// sorted by name, as `old` is.
fn differing(mut old: &[Document], new: &[Document]) -> Option<Names> {
    let mut names = Names::new();
    for (at, document) in new.iter().enumerate() {
        if old.first().is_some_and(|known| {
            Arc::ptr_eq(&known.name, &document.name) && known.content == document.content
        }) {
            old = &old[1..];
            continue;
        }

        if new[at.saturating_sub(1)..new.len().min(at + 2)]
            .windows(2)
            .any(|pair| pair[0].name >= pair[1].name)
        {
            return None;
        }

        let gone = old.split_off(
            ..old
                .iter()
                .take_while(|known| known.name < document.name)
                .count(),
        )?;
        names.extend(gone.iter().map(|known| Arc::clone(&known.name)));

        let known = old.first().filter(|known| known.name == document.name);
        old = &old[usize::from(known.is_some())..];
        if known.is_none_or(|known| known.content != document.content) {
            names.insert(Arc::clone(&document.name));
        }
    }

    names.extend(old.iter().map(|known| Arc::clone(&known.name)));
    Some(names)
}
