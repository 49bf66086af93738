//! A configuration indexed by document, so that the services, limits and routes of a single
//! document can be replaced.

use super::Names;
use crate::{
    assembly::LoadResult,
    assembly::{DocumentCache, NodeValues, Outcome},
    check::Link,
};
use config::{
    CarriedFiles, ConfigProblem, Document, GatewayConfig, Revision, Route,
    routing_table::{NO_SLOT, assign_slots},
};
use std::{collections::HashMap, ops::Range, path::PathBuf, sync::Arc};

const SERVICES: usize = 0;
const LIMITS: usize = 1;
const ROUTES: usize = 2;

pub(super) struct Assembled {
    pub(super) gateway: GatewayConfig,
    pub(super) problems: Vec<ConfigProblem>,
    pub(super) directories: Vec<PathBuf>,
    pub(super) node_values: NodeValues,
    /// For each configuration document, in order: its dependencies, its hash, and where its
    /// services, limits and routes are in the configuration's lists.
    entries: Vec<Entry>,
    /// The hashes of all configuration documents, sorted.
    hashes: Vec<u64>,
}

#[derive(Clone)]
struct Entry {
    links: Vec<Link>,
    hash: u64,
    /// The indexes at which the document's services, limits and routes begin in the configuration's
    /// three lists, and (next field) how many it has of each.
    starts: [usize; 3],
    sizes: [usize; 3],
}

impl Assembled {
    /// Indexes a configuration by document. Must be called right after its assembly. Returns `None`
    /// if it has errors.
    pub(super) fn new(outcome: &Outcome, cache: &DocumentCache) -> Option<Self> {
        let LoadResult {
            gateway,
            problems,
            directories,
            ..
        } = &outcome.loaded;
        let gateway = gateway.clone()?;
        let entry = |document: &Document| {
            let checked = cache.last_used(&document.name)?;
            let part = checked.part.links(&gateway.listeners)?;
            Some(Entry {
                links: part.links,
                hash: checked.hash,
                starts: [0; 3],
                sizes: part.sizes,
            })
        };

        let mut entries = gateway
            .carried
            .documents()
            .iter()
            .map(entry)
            .collect::<Option<Vec<_>>>()?;
        set_starts(&mut entries);
        let mut hashes: Vec<u64> = entries.iter().map(|entry| entry.hash).collect();
        hashes.sort_unstable();

        Some(Self {
            gateway,
            problems: problems.clone(),
            directories: directories.clone(),
            node_values: outcome.with_node_values.clone(),
            entries,
            hashes,
        })
    }

    pub(super) fn result(&self) -> (LoadResult, NodeValues) {
        let files = self.gateway.files.clone();
        let loaded = LoadResult {
            gateway: Some(self.gateway.clone()),
            problems: self.problems.clone(),
            files,
            directories: self.directories.clone(),
        };
        (loaded, self.node_values.clone())
    }

    pub(super) fn documents(&self) -> &[Document] {
        self.gateway.carried.documents()
    }

    pub(super) fn links(&self, document: &str) -> &[Link] {
        self.entry(document).map_or(&[], |entry| &entry.links)
    }

    pub(super) fn routes_of(&self, document: &str) -> &[Arc<Route>] {
        &self.gateway.routes.as_slice()[self.range(document, ROUTES)]
    }

    /// Whether a configuration document's routes have the same ids and methods in `self` and
    /// `other`. These are the only properties of its routes that other documents can affect.
    pub(super) fn has_routes_of(&self, other: &Self, document: &str) -> bool {
        let [own, other] = [self, other].map(|it| {
            it.routes_of(document)
                .iter()
                .map(|route| (&route.id, &route.matcher.methods))
        });
        own.eq(other)
    }

    /// Whether the services and limits of a document are the same allocations in both
    /// configurations, so that routes of either can refer to them.
    pub(super) fn shares_definitions_of(&self, other: &Self, document: &str) -> bool {
        let services = [self, other].map(|it| &it.gateway.services[it.range(document, SERVICES)]);
        let limits = [self, other].map(|it| &it.gateway.limits[it.range(document, LIMITS)]);
        are_same(services[0].iter(), services[1].iter())
            && are_same(limits[0].iter(), limits[1].iter())
    }

    pub(super) fn shares_providers_of(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|it| {
            it.gateway
                .providers
                .iter()
                .filter(|provider| provider.place.document().is_some())
        });
        are_same(own, other)
    }

    /// Replaces the services, limits and routes of these documents by those in `from`, and also all
    /// settings that belong to no single document.
    pub(super) fn replace(&mut self, documents: &Names, from: Self, carried: CarriedFiles) {
        let table = Arc::clone(&self.gateway.routes);
        let (written, made) = table
            .as_slice()
            .split_at(self.end(self.entries.len(), ROUTES));

        // A route has the number of the one that it replaces.
        let replaced = documents
            .iter()
            .flat_map(|name| self.routes_of(name))
            .chain(made);
        let slots: HashMap<_, _> = replaced
            .map(|route| ((route.id.clone(), route.matcher.position()), route.index))
            .collect();

        let mut has_new_routes = false;
        let mut placed = |route: &Arc<Route>| {
            let index = slots
                .get(&(route.id.clone(), route.matcher.position()))
                .copied()
                .unwrap_or(NO_SLOT);
            has_new_routes |= index == NO_SLOT;

            if route.index == index {
                Arc::clone(route)
            } else {
                Arc::new(Route {
                    index,
                    ..Route::clone(route)
                })
            }
        };

        let mut routes = written.to_vec();

        // From the last to the first, so that the positions of those still to come stay valid.
        for name in documents.iter().rev() {
            let [services, limits, own_routes] =
                [SERVICES, LIMITS, ROUTES].map(|kind| self.range(name, kind));
            self.gateway.services.splice(
                services,
                from.gateway.services[from.range(name, SERVICES)]
                    .iter()
                    .cloned(),
            );

            self.gateway.limits.splice(
                limits,
                from.gateway.limits[from.range(name, LIMITS)]
                    .iter()
                    .cloned(),
            );
            routes.splice(own_routes, from.routes_of(name).iter().map(&mut placed));
        }

        routes.extend(
            from.gateway.routes.as_slice()[from.end(from.entries.len(), ROUTES)..]
                .iter()
                .map(&mut placed),
        );

        if has_new_routes {
            assign_slots(routes.iter_mut());
        }

        for name in documents.iter().rev() {
            self.replace_entry(name, &from);
        }
        set_starts(&mut self.entries);

        self.gateway = GatewayConfig {
            revision: Revision::from_sorted_hashes(&self.hashes),
            services: std::mem::take(&mut self.gateway.services),
            limits: std::mem::take(&mut self.gateway.limits),
            routes: Arc::new(from.gateway.routes.with_routes(routes, &table)),
            files: std::mem::take(&mut self.gateway.files),
            inputs: std::mem::take(&mut self.gateway.inputs),
            carried,
            ..from.gateway
        };
    }

    fn replace_entry(&mut self, name: &Arc<str>, from: &Self) {
        let entry = from.entry(name);
        let at = self
            .gateway
            .carried
            .position(name)
            .map_or_else(|at| at..at, |at| at..at + 1);
        for gone in self.entries.splice(at, entry.cloned()) {
            self.hashes
                .remove(self.hashes.partition_point(|hash| *hash < gone.hash));
        }

        if let Some(entry) = entry {
            self.hashes.insert(
                self.hashes.partition_point(|hash| *hash < entry.hash),
                entry.hash,
            );
        }

        self.gateway.inputs.0.remove(name);
        self.gateway.inputs.0.extend(
            from.gateway
                .inputs
                .0
                .get(name)
                .map(|inputs| (Arc::clone(name), inputs.clone())),
        );

        self.node_values.remove(name);
        self.node_values.extend(
            from.node_values
                .get(name)
                .map(|is_lacking| (Arc::clone(name), *is_lacking)),
        );
    }

    fn entry(&self, document: &str) -> Option<&Entry> {
        self.gateway
            .carried
            .position(document)
            .ok()
            .map(|at| &self.entries[at])
    }

    /// Returns the range that a document's services, limits or routes (`kind`) have, or would have,
    /// in the configuration's list.
    fn range(&self, document: &str, kind: usize) -> Range<usize> {
        match self.gateway.carried.position(document) {
            Ok(at) => self.entries[at].starts[kind]..self.end(at + 1, kind),
            Err(at) => self.end(at, kind)..self.end(at, kind),
        }
    }

    /// Returns the index at which the services, limits or routes (`kind`) of the first `count`
    /// documents end.
    fn end(&self, count: usize, kind: usize) -> usize {
        self.entries[..count]
            .last()
            .map_or(0, |entry| entry.starts[kind] + entry.sizes[kind])
    }
}

fn set_starts(entries: &mut [Entry]) {
    let mut next = [0; 3];
    for entry in entries {
        entry.starts = next;
        next = std::array::from_fn(|kind| next[kind] + entry.sizes[kind]);
    }
}

fn are_same<'a, T: 'a>(
    own: impl Iterator<Item = &'a Arc<T>>,
    other: impl Iterator<Item = &'a Arc<T>>,
) -> bool {
    own.map(Arc::as_ptr).eq(other.map(Arc::as_ptr))
}
