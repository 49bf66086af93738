//! Puts a configuration together from its sources: the node's own file, and documents.
//!
//! Every configuration is made here. The own file is read and checked first, because it says where the shared sections come from.

mod cache;

use crate::{
    ConfigProblem, ConfigSource, Document, GatewayConfig, LoadResult, MAIN_DOCUMENT, Revision, catch_panic,
    check::{self, NodeSections, Part, SharedTables},
    check_document_name,
    documents::{CarriedFiles, document_path},
    file::{ConfigReader, Root, permission::OwnResource},
    findings::Findings,
    loader::{FileLoader, LoadedFiles, WithoutExternalValues},
    problem::codes,
    recording_source::RecordingSource,
    sections::FileRole,
    source_text::Span,
};
use cache::{CheckedDocument, DocumentCache};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// Puts configurations together from documents, and keeps what it has checked for the next time. The results do not depend on what it keeps.
#[derive(Default)]
pub struct Assembler {
    for_node: DocumentCache,
    without_secrets: DocumentCache,
    for_any_node: DocumentCache,
}

impl Assembler {
    /// Returns what a node serves with its own file at `own` and these documents, which are sorted by name. If the own file has
    /// `source = "file"`, its shared sections are left out.
    pub fn assemble(&mut self, own: &Path, source: &dyn ConfigSource, documents: &[Document]) -> LoadResult {
        let cache = if source.has_external_values() { &mut self.for_node } else { &mut self.without_secrets };
        assemble(Sources { own: OwnFile::At(own), documents: Some(documents) }, source, cache)
    }

    /// Checks documents with the same result on every node: nothing of a node's own file, its files or its variables is looked at.
    pub fn check_documents(&mut self, documents: &[Document]) -> LoadResult {
        assemble(Sources { own: OwnFile::OfAnyNode, documents: Some(documents) }, &WithoutExternalValues(None), &mut self.for_any_node)
    }
}

/// Loads a configuration file with everything that it refers to.
pub fn load(path: &Path, source: &dyn ConfigSource) -> LoadResult {
    assemble(Sources { own: OwnFile::At(path), documents: None }, source, &mut DocumentCache::default())
}

/// Loads a text as if it were the content of the file `name`. Relative paths start at the folder of that file.
pub fn load_text(name: &Path, text: &str, source: &dyn ConfigSource) -> LoadResult {
    assemble(Sources { own: OwnFile::Text(name, text), documents: None }, source, &mut DocumentCache::default())
}

#[derive(Clone, Copy)]
struct Sources<'a> {
    own: OwnFile<'a>,
    /// `None` if only the own file is loaded.
    documents: Option<&'a [Document]>,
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

/// A panic becomes a problem. The result has the files that were read until then, so that a correction in any of them is noticed.
fn assemble(sources: Sources<'_>, source: &dyn ConfigSource, cache: &mut DocumentCache) -> LoadResult {
    let source = RecordingSource::new(source);
    let mut r = ConfigReader::new(&source);
    let built = catch_panic(|| {
        let gateway = build(sources, &source, cache, &mut r);
        (gateway, std::mem::take(&mut r.problems).into_problems(&r.texts))
    });
    let (gateway, problems) = built.unwrap_or_else(|why| {
        *cache = DocumentCache::default();
        (None, vec![ConfigProblem::reading_failed(sources.own.path(), &why)])
    });
    let mut files = r.referenced_files;
    files.sort();
    files.dedup();
    let gateway = gateway.map(|gateway| GatewayConfig { files: files.clone(), ..gateway });
    LoadResult { gateway, problems, files, folders: r.searched_folders.into_iter().collect() }
}

fn build(sources: Sources<'_>, source: &RecordingSource<'_>, cache: &mut DocumentCache, r: &mut ConfigReader<'_>) -> Option<GatewayConfig> {
    let role = if sources.documents.is_some() { FileRole::OwnBesideDocuments } else { FileRole::Own };
    let own = match sources.own {
        OwnFile::At(path) => FileLoader::new(r, role).load(path, source.read(path)),
        OwnFile::Text(path, text) => FileLoader::new(r, role).load(path, Ok(text.into())),
        OwnFile::OfAnyNode => no_own_file(r),
    };
    let own_texts: Vec<(PathBuf, Arc<str>)> = if r.is_for_any_node { Vec::new() } else { r.texts.sources() };
    let (mut node, own_tables) = NodeSections::new(own, role, r)?;
    let gateway = match own_tables {
        Some(tables) => {
            let mut part = Part::new(tables, None, r);
            let gateway = check::build_gateway(node, &mut [&mut part], r).filter(|_| r.problems.errors() == 0)?;
            GatewayConfig { revision: gateway.hash_shared_parts(), ..gateway }
        }
        None => {
            if !r.is_for_any_node {
                let served = if node.is_served_from_file() { named_by_own_file(sources, source) } else { Vec::new() };
                node.set_allowances(served, r);
            }
            // The allowances follow from these inputs, too.
            cache.begin(sources.own.path().to_path_buf(), source.take_inputs());
            build_from_documents(node, sources.documents.unwrap_or_default(), source, cache, r)?
        }
    };
    Some(GatewayConfig { sources: own_texts, ..gateway })
}

/// Returns what the own file names when it is served as a whole. A draft of the same may name that, too.
fn named_by_own_file(sources: Sources<'_>, source: &RecordingSource<'_>) -> Vec<OwnResource> {
    let mut r = ConfigReader::new(source);
    build(Sources { documents: None, ..sources }, source, &mut DocumentCache::default(), &mut r);
    r.permissions.own
}

/// Stands for the file of any node of a cluster.
fn no_own_file(r: &mut ConfigReader<'_>) -> LoadedFiles {
    r.is_for_any_node = true;
    let file = r.texts.add(Path::new(""), "".into());
    LoadedFiles { roots: vec![r.read_empty_table::<Root>(Span::new(file, 0..0))], ..LoadedFiles::default() }
}

fn build_from_documents(
    node: NodeSections,
    documents: &[Document],
    source: &RecordingSource<'_>,
    cache: &mut DocumentCache,
    r: &mut ConfigReader<'_>,
) -> Option<GatewayConfig> {
    r.texts.begin_documents(std::mem::take(&mut cache.file_numbers));
    if let Some([_, document]) = documents.windows(2).find(|pair| pair[0].name >= pair[1].name) {
        report_malformed(document, format!("the document `{}` is given twice, or out of order", document.name), r);
        cache.file_numbers = r.texts.end_documents();
        return None;
    }
    r.carried = CarriedFiles::new(documents);
    let mut check = |document: &Document, r: &mut ConfigReader<'_>| {
        let has_redis = (&*document.name != MAIN_DOCUMENT).then_some(r.has_redis);
        let Some(known) = cache.take(document, has_redis, source) else { return check_document(document, source, cache, r) };
        known.findings.add_to(r);
        r.has_redis = known.has_redis;
        known
    };
    // The limits of the others need to know whether `main` has `[redis]`.
    let is_main = |document: &Document| &*document.name == MAIN_DOCUMENT;
    let mut main = documents.iter().find(|document| is_main(document)).map(|document| check(document, r));
    let mut checked: Vec<CheckedDocument> =
        documents.iter().map(|document| main.take_if(|_| is_main(document)).unwrap_or_else(|| check(document, r))).collect();

    let gateway = check::build_gateway(node, &mut checked.iter_mut().map(|checked| &mut checked.part).collect::<Vec<_>>(), r);
    let revision = Revision::from_hashes(checked.iter().map(|checked| checked.hash).collect());
    cache.file_numbers = r.texts.end_documents();
    cache.end(documents.iter().zip(checked));
    gateway.filter(|_| r.problems.errors() == 0).map(|gateway| GatewayConfig { revision, ..gateway })
}

/// Reads a document and checks its definitions. Its routes are checked when those of all documents are known.
fn check_document(document: &Document, source: &RecordingSource<'_>, cache: &DocumentCache, r: &mut ConfigReader<'_>) -> CheckedDocument {
    let (mut part, findings) = Findings::of(r, |r| {
        let tables = match check_document_name(&document.name).and(document.content.validate()) {
            Ok(()) => SharedTables::read(document, r),
            Err(why) => {
                report_malformed(document, why, r);
                SharedTables::default()
            }
        };
        Part::new(tables, Some(document), r)
    });
    let inputs = source.take_inputs();
    if !findings.has_errors() {
        part.identify_defaults(&inputs);
    }
    cache.parts(&document.name).for_each(|other| part.share_equal_definitions(other));
    let content = Arc::clone(&document.content);
    CheckedDocument { content, inputs, has_redis: r.has_redis, hash: document.hash(), findings, part, used_at: 0 }
}

fn report_malformed(document: &Document, why: String, r: &mut ConfigReader<'_>) {
    let file = r.texts.add(&document_path(&document.name, ""), "".into());
    r.problems.error(codes::BAD_DOCUMENT, Span::new(file, 0..0), why);
    r.lost_header = true;
}
