//! Puts a configuration together from its sources: the node's own file, and documents.
//!
//! Every configuration is made here. The own file is read and checked first, because it says where the shared sections come from.

use crate::{
    ConfigProblem, ConfigSource, Document, GatewayConfig, LoadResult, Revision, catch_panic,
    check::{self, NodeSections, SharedTables},
    check_document_name,
    document::Span,
    documents::{CarriedFiles, document_path},
    file::{ConfigReader, Root, permission::OwnResource},
    loader::{FileLoader, LoadedFiles, WithoutExternalValues},
    problem::codes,
    sections::FileRole,
};
use std::{io, path::Path};

/// Puts configurations together from documents.
#[derive(Default)]
pub struct Assembler {}

impl Assembler {
    /// Returns what a node serves with its own file at `own` and these documents, which are sorted by name. If the own file has
    /// `source = "file"`, its shared sections are left out.
    pub fn assemble(&mut self, own: &Path, source: &dyn ConfigSource, documents: &[Document]) -> LoadResult {
        assemble(Sources { own: Some((own, &|| source.read(own))), documents: Some(documents) }, source)
    }

    /// Checks documents with the same result on every node: nothing of a node's own file, its files or its variables is looked at.
    pub fn check_documents(&mut self, documents: &[Document]) -> LoadResult {
        assemble(Sources { own: None, documents: Some(documents) }, &WithoutExternalValues(None))
    }
}

/// Loads a configuration file with everything that it refers to.
pub fn load(path: &Path, source: &dyn ConfigSource) -> LoadResult {
    assemble(Sources { own: Some((path, &|| source.read(path))), documents: None }, source)
}

/// Loads a text as if it were the content of the file `name`. Relative paths start at the folder of that file.
pub fn load_text(name: &Path, text: &str, source: &dyn ConfigSource) -> LoadResult {
    assemble(Sources { own: Some((name, &|| Ok(text.as_bytes().to_vec()))), documents: None }, source)
}

type ReadOwnFile<'a> = &'a dyn Fn() -> io::Result<Vec<u8>>;

#[derive(Clone, Copy)]
struct Sources<'a> {
    /// `None` if documents are checked for all nodes.
    own: Option<(&'a Path, ReadOwnFile<'a>)>,
    /// `None` if only the own file is loaded.
    documents: Option<&'a [Document]>,
}

/// A panic becomes a problem. The result has the files that were read until then, so that a correction in any of them is noticed.
fn assemble(sources: Sources<'_>, source: &dyn ConfigSource) -> LoadResult {
    let mut r = ConfigReader::new(source);
    let built = catch_panic(|| {
        let gateway = build(sources, &mut r);
        (gateway, std::mem::take(&mut r.problems).into_problems(&r.documents))
    });
    let path = sources.own.map_or(Path::new("documents"), |(path, _)| path);
    let (gateway, problems) = built.unwrap_or_else(|why| (None, vec![ConfigProblem::reading_failed(path, &why)]));
    LoadResult { gateway, problems, files: r.referenced_files.into_iter().collect(), folders: r.searched_folders.into_iter().collect() }
}

fn build(sources: Sources<'_>, r: &mut ConfigReader<'_>) -> Option<GatewayConfig> {
    let role = if sources.documents.is_some() { FileRole::OwnBesideDocuments } else { FileRole::Own };
    let own = match sources.own {
        Some((path, read)) => FileLoader::new(r, role).load(path, read()),
        None => no_own_file(r),
    };
    let own_texts = sources.own.map(|_| r.documents.sources()).unwrap_or_default();
    let (mut node, own_tables) = NodeSections::new(own, role, r)?;
    let documents = sources.documents.unwrap_or_default();
    let has_documents = own_tables.is_none();
    if has_documents && sources.own.is_some() {
        let served = if node.is_served_from_file() { named_by_own_file(sources, r.source()) } else { Vec::new() };
        node.set_allowances(served, r);
    }
    let shared = own_tables.unwrap_or_else(|| read_documents(documents, r));
    let mut gateway = check::build_gateway(node, shared, r).filter(|_| r.problems.errors() == 0)?;
    gateway.revision =
        if has_documents { Revision::from_hashes(documents.iter().map(Document::hash).collect()) } else { gateway.hash_shared_parts() };
    gateway.files = r.referenced_files.iter().cloned().collect();
    gateway.sources = own_texts;
    Some(gateway)
}

/// Returns what the own file names when it is served as a whole. A draft of the same may name that, too.
fn named_by_own_file(sources: Sources<'_>, source: &dyn ConfigSource) -> Vec<OwnResource> {
    let mut r = ConfigReader::new(source);
    build(Sources { documents: None, ..sources }, &mut r);
    r.permissions.own
}

/// Stands for the file of any node of a cluster.
fn no_own_file(r: &mut ConfigReader<'_>) -> LoadedFiles {
    r.is_for_any_node = true;
    let file = r.documents.add(Path::new(""), "".into());
    LoadedFiles { roots: vec![r.read_empty_table::<Root>(Span::new(file, 0..0))], shared_sections: Vec::new() }
}

fn read_documents(documents: &[Document], r: &mut ConfigReader<'_>) -> SharedTables {
    r.carried = CarriedFiles::new(documents);
    let mut shared = SharedTables::default();
    for (index, document) in documents.iter().enumerate() {
        let path = document_path(&document.name, &document.content.main);
        let is_sorted = index == 0 || documents[index - 1].name < document.name;
        let order = if is_sorted { Ok(()) } else { Err(format!("the document `{}` is given twice, or out of order", document.name)) };
        if let Err(why) = check_document_name(&document.name).and(document.content.validate()).and(order) {
            let file = r.documents.add(&path, "".into());
            r.problems.error(codes::BAD_DOCUMENT, Span::new(file, 0..0), why);
            r.lost_header = true;
            continue;
        }
        let content = r.read(&path);
        let loaded = FileLoader::new(r, FileRole::Document(&document.name)).load(&path, content);
        loaded.roots.into_iter().for_each(|mut root| shared.take_from(&mut root));
    }
    shared
}
