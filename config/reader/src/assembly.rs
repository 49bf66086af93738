//! Builds a configuration from its sources: the node's local file, and the configuration documents
//! stored in the cluster.
//!
//! Every configuration is built here. The local file is read and checked first, because it says
//! where the cluster-wide sections come from.

mod amendment;
mod cache;

use crate::{
    check::{self, NodeSections, Part, SharedTables},
    file::{ConfigReader, Root, permission::OwnResource},
    findings::Findings,
    loader::{FileLoader, LoadedFiles},
    sections::FileRole,
};
use amendment::Latest;
use cache::{CheckedDocument, DocumentCache};
use config::{
    ConfigProblem, ConfigSource, Document, DocumentInputs, Fallbacks, GatewayConfig, HeldDocuments,
    HeldState, MAIN_DOCUMENT, NewerProtection, Outline, Revision, catch_panic, check_document_name,
    documents::{CarriedFiles, document_path},
    is_among,
    problem::codes,
    recording_source::{RecordedInputs, RecordingSource},
    source::{Assumption, OnlyVariables, WithoutExternalValues, WithoutSecrets},
    source_text::Span,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The maximum number of times that documents are assembled again to find those that a node cannot
/// serve. The first attempt finds most errors.
const ROUNDS_MAX: usize = 16;

/// Builds gateway configurations from configuration documents, and caches the checked documents for
/// the next build. The results do not depend on the cache.
#[derive(Default)]
pub struct Assembler {
    for_node: DocumentCache,
    without_secrets: DocumentCache,
    for_any_node: DocumentCache,
    outlines: DocumentCache,
}

impl Assembler {
    /// Builds a node's configuration from its local file at `own` and these documents, which are
    /// sorted by name. If the local file has `source = "file"`, its cluster-wide sections, such as
    /// routes, are left out.
    pub fn assemble(
        &mut self,
        own: &Path,
        source: &dyn ConfigSource,
        documents: &[Document],
    ) -> LoadResult {
        let cache = if source.has_external_values() {
            &mut self.for_node
        } else {
            &mut self.without_secrets
        };

        assemble(
            Sources {
                documents: Some(documents),
                ..Sources::from_source(OwnFile::At(own))
            },
            source,
            cache,
        )
        .0
    }

    /// Builds a configuration as [`Assembler::assemble`] does, but a document with an error falls
    /// back to its served version or answers 503, so that the others are still served: see
    /// [`GatewayConfig::held`].
    pub fn assemble_each_alone(
        &mut self,
        own: &Path,
        source: &dyn ConfigSource,
        documents: &[Document],
        fallbacks: Fallbacks<'_>,
    ) -> LoadResult {
        let own = OwnFile::At(own);
        each_alone(own, source, documents, fallbacks, &mut self.for_node)
    }

    /// Checks documents with the same result on every node: nothing of a node's own file, its files
    /// or its variables is looked at.
    pub fn check_documents(&mut self, documents: &[Document]) -> LoadResult {
        self.check_change(documents, &[])
    }

    /// Checks documents as `check_documents` does, and also returns what they need of a node.
    pub fn check_alone(documents: &[Document]) -> (LoadResult, BTreeSet<Assumption>) {
        let sources = Sources {
            documents: Some(documents),
            ..Sources::from_source(OwnFile::OfAnyNode)
        };
        let source = WithoutSecrets::new(&WithoutExternalValues(None));
        let loaded = assemble(sources, &source, &mut DocumentCache::default()).0;
        (loaded, source.into_assumptions())
    }

    /// Checks documents as `check_documents` does, and reports a clash between two documents at the
    /// one in `changed`, which is sorted.
    pub fn check_change(&mut self, documents: &[Document], changed: &[Arc<str>]) -> LoadResult {
        let sources = Sources {
            documents: Some(documents),
            changed,
            ..Sources::from_source(OwnFile::OfAnyNode)
        };
        assemble(
            sources,
            &WithoutExternalValues(None),
            &mut self.for_any_node,
        )
        .0
    }

    /// Checks documents as `check_change` does, but closes those with errors, unless they are in
    /// `changed`: see [`GatewayConfig::held`].
    pub fn check_each_alone(&mut self, documents: &[Document], changed: &[Arc<str>]) -> LoadResult {
        let empty = Self::default().check_documents(&[]).gateway;
        let fallbacks = Fallbacks {
            served: &empty.expect("a configuration without documents has no error"),
            unprepared: &[],
            changed,
        };

        let (own, source) = (OwnFile::OfAnyNode, WithoutExternalValues(None));
        each_alone(own, &source, documents, fallbacks, &mut self.for_any_node)
    }

    /// Whether the routes of one of the `changed` documents take values from the node, such as from
    /// its environment variables. A diff or an impact report could reveal those.
    pub fn routes_take_node_values(
        &mut self,
        documents: &[Document],
        changed: &[Arc<str>],
    ) -> bool {
        let sources = Sources {
            documents: Some(documents),
            ..Sources::from_source(OwnFile::OfAnyNode)
        };

        assemble(
            sources,
            &WithoutExternalValues(None),
            &mut self.for_any_node,
        )
        .1
        .keys()
        .any(|document| is_among(changed, document))
    }

    /// Compares the served configuration with the `current` documents, to find the routes that an
    /// `outdated` document protects less than its current version does. `current` is `None` if the
    /// node cannot read them. No file of the node is read.
    pub fn newer_protection(
        &mut self,
        served: &GatewayConfig,
        outdated: BTreeSet<Arc<str>>,
        current: Option<&[Document]>,
        source: &dyn ConfigSource,
    ) -> NewerProtection {
        let mut outline = |documents: &[Document]| {
            let sources = Sources {
                documents: Some(documents),
                ..Sources::from_source(OwnFile::OfAnyNode)
            };
            let (loaded, with_node_values) =
                assemble(sources, &OnlyVariables(source), &mut self.outlines);
            let guessed = with_node_values
                .into_iter()
                .filter_map(|(document, is_lacking)| is_lacking.then_some(document))
                .collect();

            Some(Outline {
                gateway: loaded.gateway?,
                guessed,
            })
        };

        let outlines = current
            .and_then(|current| Some([outline(served.carried.documents())?, outline(current)?]));
        NewerProtection::new(outdated, outlines)
    }
}

/// Builds a configuration again and again, each time without the current versions of the documents
/// that have caused errors, until it has none.
fn each_alone(
    own: OwnFile<'_>,
    source: &dyn ConfigSource,
    documents: &[Document],
    fallbacks: Fallbacks<'_>,
    cache: &mut DocumentCache,
) -> LoadResult {
    let mut held = HeldDocuments::default();
    let mut failed = Vec::<LoadResult>::new();
    for (document, why) in fallbacks.unprepared {
        held.lower(document, why.clone(), fallbacks.served);
    }

    loop {
        let versions = held.versions(documents, fallbacks.served);
        let sources = Sources {
            documents: Some(&versions),
            changed: fallbacks.changed,
            held: (!held.is_empty()).then_some((&held, fallbacks.served)),
            ..Sources::from_source(own)
        };

        // What is built beside a closed document is right for no other configuration.
        let cache = if held.names(HeldState::Closed).is_empty() {
            &mut *cache
        } else {
            &mut DocumentCache::default()
        };

        let (mut loaded, _) = assemble(sources, source, cache);
        if let Some(gateway) = &mut loaded.gateway {
            // The files that the current versions name are watched, and kept from callers.
            gateway
                .files
                .extend(failed.into_iter().flat_map(|earlier| earlier.files));
            gateway.files.sort();
            gateway.files.dedup();
            return loaded;
        }

        if failed.len() == ROUNDS_MAX || !held.lower_causes(&loaded.problems, fallbacks) {
            // An operator is told of the document that is being changed, and otherwise of the
            // first cause.
            return if fallbacks.changed.is_empty() {
                failed.into_iter().next().unwrap_or(loaded)
            } else {
                loaded
            };
        }

        failed.push(loaded);
    }
}

/// Loads a configuration file with everything that it refers to.
pub fn load(path: &Path, source: &dyn ConfigSource) -> LoadResult {
    assemble(
        Sources::from_source(OwnFile::At(path)),
        source,
        &mut DocumentCache::default(),
    )
    .0
}

/// Loads a configuration file as [`load`] does, and also returns what the result depends on.
pub fn load_recorded(path: &Path, source: &dyn ConfigSource) -> (LoadResult, RecordedInputs) {
    let recording = RecordingSource::new(source);
    let loaded = load(path, &recording);
    (loaded, RecordedInputs(recording.take_inputs()))
}

/// Loads a string as if it were the content of the file `name`. Relative paths start at the
/// directory of that file.
pub fn load_text(name: &Path, text: &str, source: &dyn ConfigSource) -> LoadResult {
    assemble(
        Sources::from_source(OwnFile::Text(name, text)),
        source,
        &mut DocumentCache::default(),
    )
    .0
}

#[derive(Clone, Copy)]
struct Sources<'a> {
    own: OwnFile<'a>,
    /// The documents to assemble, sorted by name; `None` if only the node's own file is loaded.
    documents: Option<&'a [Document]>,
    /// Whether `documents` has only the changed configuration documents and those that have to be
    /// checked with them, for an incremental update of the last configuration.
    are_only_some: bool,
    /// The documents that are being changed, sorted by name.
    changed: &'a [Arc<str>],
    /// The documents that cannot be served in their current version, and the configuration that the
    /// node serves now.
    held: Option<(&'a HeldDocuments, &'a GatewayConfig)>,
}

impl<'a> Sources<'a> {
    fn from_source(own: OwnFile<'a>) -> Self {
        Self {
            own,
            documents: None,
            are_only_some: false,
            changed: &[],
            held: None,
        }
    }

    fn named(self, state: HeldState) -> BTreeSet<Arc<str>> {
        self.held
            .map(|(held, _)| held.names(state))
            .unwrap_or_default()
    }
}

/// Where each configuration document reads files and environment variables: from the node, or, if
/// it has fallen back to its served version, from what that version read before.
struct DocumentSources<'s> {
    live: RecordingSource<'s>,
    kept: BTreeMap<Arc<str>, RecordingSource<'s>>,
}

impl<'s> DocumentSources<'s> {
    fn new(sources: Sources<'_>, source: &'s dyn ConfigSource) -> Self {
        let earlier = |name: &str| {
            sources
                .held
                .and_then(|(_, served)| served.inputs.0.get(name).cloned())
                .unwrap_or_default()
        };

        let kept = sources.named(HeldState::Kept).into_iter().map(|name| {
            (
                Arc::clone(&name),
                RecordingSource::repeating(earlier(&name), source),
            )
        });

        Self {
            live: RecordingSource::new(source),
            kept: kept.collect(),
        }
    }

    fn get(&self, document: &str) -> &RecordingSource<'s> {
        self.kept.get(document).unwrap_or(&self.live)
    }
}

#[derive(Clone, Copy)]
enum OwnFile<'a> {
    At(&'a Path),
    Text(&'a Path, &'a str),
    OfAnyNode,
}

impl<'a> OwnFile<'a> {
    fn path(self) -> &'a Path {
        match self {
            Self::At(path) | Self::Text(path, _) => path,
            Self::OfAnyNode => Path::new("documents"),
        }
    }
}

/// The configuration documents that take [values from the node](ConfigReader::node_values), such as
/// environment variables, each with whether one of these values is missing.
type NodeValues = BTreeMap<Arc<str>, bool>;

/// The result of reading and checking the node's file and the documents.
struct Outcome {
    loaded: LoadResult,
    with_node_values: NodeValues,
    /// The names, such as those of services, that are referred to but defined nowhere.
    unresolved: Vec<Arc<str>>,
    /// Whether any conflict between two documents was moved to its second location, so that it is
    /// reported in the document being changed.
    has_moved_problems: bool,
}

/// Builds a configuration: incrementally from the last result if that is possible, and otherwise by
/// checking all documents.
fn assemble(
    sources: Sources<'_>,
    source: &dyn ConfigSource,
    cache: &mut DocumentCache,
) -> (LoadResult, NodeValues) {
    let may_amend = sources.held.is_none()
        && sources
            .documents
            .is_some_and(|all| all.len() >= amendment::DOCUMENTS_MIN);

    if let Some(mut latest) = cache.latest.take()
        && may_amend
    {
        let resets = cache.resets;
        let amended = latest.amend(sources, source, cache);
        cache.latest = (cache.resets == resets).then_some(latest);
        if let Some(amended) = amended {
            return amended;
        }
    }

    let outcome = read_and_check(sources, source, cache);
    if may_amend && outcome.loaded.gateway.is_some() {
        cache.latest = Latest::new(&outcome, cache).map(Box::new);
    }

    (outcome.loaded, outcome.with_node_values)
}

/// Reads and checks all sources. A panic becomes a problem. The result has the files that were read
/// until then, so that a correction in any of them is noticed.
fn read_and_check(
    sources: Sources<'_>,
    source: &dyn ConfigSource,
    cache: &mut DocumentCache,
) -> Outcome {
    let source = DocumentSources::new(sources, source);
    let mut r = ConfigReader::new(&source.live);
    r.kept = source
        .kept
        .iter()
        .map(|(name, source)| (Arc::clone(name), source as &dyn ConfigSource))
        .collect();
    r.closing.documents = sources.named(HeldState::Closed);
    r.has_only_some = sources.are_only_some;

    let mut has_moved_problems = false;
    let built = catch_panic(|| {
        let gateway = build(sources, &source, cache, &mut r);
        has_moved_problems = r.problems.prefer_places(|at| {
            r.texts
                .document_of(at.file)
                .is_some_and(|it| is_among(sources.changed, it))
        });

        (
            gateway,
            std::mem::take(&mut r.problems).into_problems(&r.texts),
        )
    });

    let mut with_node_values = NodeValues::new();
    for (document, is_lacking) in r
        .node_values
        .iter()
        .filter_map(|used| Some((r.texts.document_of(used.at.file)?, used.is_lacking)))
    {
        *with_node_values.entry(document.into()).or_default() |= is_lacking;
    }

    let (gateway, problems) = built.unwrap_or_else(|why| {
        cache.reset();
        (
            None,
            vec![ConfigProblem::reading_failed(sources.own.path(), &why)],
        )
    });
    let mut files = r.referenced_files;
    files.sort();
    files.dedup();

    let gateway = gateway.map(|gateway| GatewayConfig {
        files: files.clone(),
        ..gateway
    });
    let loaded = LoadResult {
        gateway,
        problems,
        files,
        directories: r.searched_directories.into_iter().collect(),
    };

    Outcome {
        loaded,
        with_node_values,
        unresolved: r.unresolved,
        has_moved_problems,
    }
}

fn build(
    sources: Sources<'_>,
    source: &DocumentSources<'_>,
    cache: &mut DocumentCache,
    r: &mut ConfigReader<'_>,
) -> Option<GatewayConfig> {
    let role = if sources.documents.is_some() {
        FileRole::OwnBesideDocuments
    } else {
        FileRole::Own
    };

    let own = match sources.own {
        OwnFile::At(path) => FileLoader::new(r, role).load(path, source.live.read(path)),
        OwnFile::Text(path, text) => FileLoader::new(r, role).load(path, Ok(text.into())),
        OwnFile::OfAnyNode => no_own_file(r),
    };

    let own_texts: Vec<(PathBuf, Arc<str>)> = if r.is_for_any_node {
        Vec::new()
    } else {
        r.texts.sources()
    };

    let (mut node, own_tables) = NodeSections::new(own, role, r)?;
    let gateway = match own_tables {
        Some(tables) => {
            let mut part = Part::new(tables, None, r);
            let gateway = check::build_gateway(node, &mut [&mut part], r)?;
            if r.problems.errors() > 0 {
                return None;
            }

            GatewayConfig {
                revision: gateway.hash_shared_parts(),
                ..gateway
            }
        }
        None => {
            if !r.is_for_any_node {
                let served = if node.is_served_from_file() {
                    named_by_own_file(sources, source)
                } else {
                    Vec::new()
                };
                node.set_allowances(served, r);
            }

            // The allowances follow from these inputs, too.
            cache.begin(sources.own.path().to_path_buf(), source.live.take_inputs());
            build_from_documents(node, sources, source, cache, r)?
        }
    };

    Some(GatewayConfig {
        sources: own_texts,
        ..gateway
    })
}

/// Returns the files, variables and other resources that the node's local file refers to when all
/// its sections are used, routes included. A proposed configuration document with the same content
/// may refer to them, too.
fn named_by_own_file(sources: Sources<'_>, source: &DocumentSources<'_>) -> Vec<OwnResource> {
    let mut r = ConfigReader::new(&source.live);
    build(
        Sources::from_source(sources.own),
        source,
        &mut DocumentCache::default(),
        &mut r,
    );
    r.permissions.own
}

/// Returns an empty stand-in for the node's own file, with which documents are checked for any node
/// of a cluster.
fn no_own_file(r: &mut ConfigReader<'_>) -> LoadedFiles {
    r.is_for_any_node = true;
    let file = r.texts.add(Path::new(""), "".into());
    LoadedFiles {
        roots: vec![r.read_empty_table::<Root>(Span::new(file, 0..0))],
        ..LoadedFiles::default()
    }
}

fn build_from_documents(
    node: NodeSections,
    sources: Sources<'_>,
    source: &DocumentSources<'_>,
    cache: &mut DocumentCache,
    r: &mut ConfigReader<'_>,
) -> Option<GatewayConfig> {
    let documents = sources.documents.unwrap_or_default();
    r.texts
        .begin_documents(std::mem::take(&mut cache.file_numbers));

    if let Some([_, document]) = documents
        .windows(2)
        .find(|pair| pair[0].name >= pair[1].name)
    {
        report_malformed(
            document,
            format!(
                "document `{}` is listed twice or out of order",
                document.name
            ),
            r,
        );

        cache.file_numbers = r.texts.end_documents();
        return None;
    }

    r.carried = CarriedFiles::new(documents);
    let mut check = |document: &Document, r: &mut ConfigReader<'_>| {
        let has_redis = (&*document.name != MAIN_DOCUMENT).then_some(r.has_redis);
        let source = source.get(&document.name);
        let Some(known) = cache.take(document, has_redis, source) else {
            return r.in_document(&document.name, |r| {
                check_document(document, source, cache, r)
            });
        };

        known.findings.add_to(r);
        r.has_redis = known.has_redis;
        known
    };

    // The limits of the others need to know whether `main` has `[redis]`.
    let is_main = |document: &Document| &*document.name == MAIN_DOCUMENT;
    let mut main = documents
        .iter()
        .find(|document| is_main(document))
        .map(|document| check(document, r));
    let mut checked: Vec<CheckedDocument> = documents
        .iter()
        .map(|document| {
            main.take_if(|_| is_main(document))
                .unwrap_or_else(|| check(document, r))
        })
        .collect();

    let gateway = check::build_gateway(
        node,
        &mut checked
            .iter_mut()
            .map(|checked| &mut checked.part)
            .collect::<Vec<_>>(),
        r,
    );

    let revision = Revision::from_hashes(checked.iter().map(|checked| checked.hash).collect());
    let with_inputs = documents
        .iter()
        .zip(&checked)
        .filter(|(_, checked)| !checked.inputs.is_empty());
    let inputs = DocumentInputs(
        with_inputs
            .map(|(document, checked)| (Arc::clone(&document.name), checked.inputs.clone()))
            .collect(),
    );

    let held = sources
        .held
        .map(|(held, served)| finish_closing(held, served, r))
        .unwrap_or_default();

    cache.file_numbers = r.texts.end_documents();
    cache.end(documents.iter().zip(checked), !sources.are_only_some);
    if r.problems.errors() > 0 {
        return None;
    }

    gateway.map(|gateway| GatewayConfig {
        revision,
        held,
        inputs,
        ..gateway
    })
}

/// Drops the errors and warnings of closed configuration documents, those that cannot be served in
/// any version. Returns a copy of `held` that also lists the routes which answer 503 because of
/// them.
fn finish_closing(
    held: &HeldDocuments,
    served: &GatewayConfig,
    r: &mut ConfigReader<'_>,
) -> HeldDocuments {
    r.drop_closed_problems();
    let closing = std::mem::take(&mut r.closing);

    // The requests of a document that is new to a running node go where they have always gone.
    let is_new = |name: &Arc<str>| {
        let was_unserved = served.carried.content(name).is_none()
            || served.held.is(name, HeldState::Closed) && !served.held.has_unplaced_route;
        was_unserved && !served.routes.is_empty()
    };

    let has_unplaced_route = !closing.unplaced.iter().all(is_new);
    HeldDocuments {
        documents: held.documents.clone(),
        closed_routes: closing.routes,
        has_unplaced_route,
    }
}

/// Reads a document and checks its definitions. Its routes are checked when those of all documents
/// are known.
fn check_document(
    document: &Document,
    source: &RecordingSource<'_>,
    cache: &DocumentCache,
    r: &mut ConfigReader<'_>,
) -> CheckedDocument {
    let (mut part, findings) = Findings::capture(r, |r| {
        let tables = match check_document_name(&document.name).and(document.content.validate()) {
            Ok(()) => SharedTables::read(document, r),
            Err(why) => {
                report_malformed(document, why, r);
                SharedTables::default()
            }
        };

        Part::new(tables, Some(document), r)
    });

    if r.closing.documents.contains(&document.name) {
        part.close();
    }

    let inputs = source.take_inputs();
    if !findings.has_errors() {
        part.identify_defaults(&inputs);
    }

    for other in cache.parts(&document.name) {
        part.share_equal_definitions(other);
    }

    let content = Arc::clone(&document.content);
    CheckedDocument {
        content,
        inputs,
        has_redis: r.has_redis,
        hash: document.hash(),
        findings,
        part,
        used_at: 0,
    }
}

fn report_malformed(document: &Document, why: String, r: &mut ConfigReader<'_>) {
    let file = r.texts.add(&document_path(&document.name, ""), "".into());
    r.problems
        .error(codes::BAD_DOCUMENT, Span::new(file, 0..0), why);
    r.lost_header = true;
}

/// The result of loading a configuration.
#[derive(Debug)]
pub struct LoadResult {
    /// The loaded configuration. `None` if there is an error.
    pub gateway: Option<GatewayConfig>,
    /// The errors and warnings, sorted by file and position.
    pub problems: Vec<ConfigProblem>,
    /// Every file that was read or named, even if it could not be read. Changes to them can change
    /// the result.
    pub files: Vec<PathBuf>,
    /// The directories that were searched for configuration files because an include has a `*`.
    pub directories: Vec<PathBuf>,
}
