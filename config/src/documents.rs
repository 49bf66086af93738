//! Configuration documents: the named parts of a configuration that is stored in the cluster.
//!
//! Each file in a document has a virtual path, such as `document[orders]/routes.d/a.toml`. Source
//! locations and settings that contain such a path therefore show which document they come from. A
//! virtual path is never read from disk.

use crate::names::{glob, is_valid_name};
use fnv::FnvHasher;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The maximum size in bytes of all files of one document together.
pub const DOCUMENT_MAX: usize = 16 << 20;
/// The name of the only configuration document that may have `[defaults]`, `[auth]`, `[tokens]` and
/// `[redis]`.
pub const MAIN_DOCUMENT: &str = "main";

const FILES_MAX: usize = 1000;
const PATH_MAX: usize = 512;
const NAME_MAX: usize = 200;

/// The start of the virtual path of a file in a configuration document, as in
/// `document[orders]/a.toml`. `NAME_END` follows the document's name.
const PATH_START: &str = "document[";
const NAME_END: char = ']';

/// A named configuration document: a TOML file with the files that it refers to, stored in the
/// cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Document {
    pub name: Arc<str>,
    /// The files of the configuration document. If unchanged content keeps its `Arc`, it need not
    /// be compared file by file.
    pub content: Arc<DocumentContent>,
}

/// Returns `text` with each CRLF replaced by LF.
pub fn with_plain_line_ends(text: &[u8]) -> Vec<u8> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines
        .flat_map(|line| {
            line.strip_suffix(b"\r\n")
                .map_or([line, b""], |line| [line, b"\n"])
        })
        .flatten()
        .copied()
        .collect()
}

/// A TOML file with its includes and the public files that it names, by relative path with `/`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DocumentContent {
    pub main: Arc<str>,
    pub files: BTreeMap<Arc<str>, Arc<[u8]>>,
}

impl DocumentContent {
    /// Whether two documents are equal apart from the line endings that git changes on Windows. In
    /// a template, line endings count.
    pub fn differs_only_in_line_ends(&self, other: &Self) -> bool {
        const TEXTS: [&str; 8] = ["toml", "json", "yaml", "yml", "proto", "pem", "crt", "jwks"];

        let is_same = |path: &str, own: &[u8], other: &[u8]| {
            let is_text = path
                .rsplit_once('.')
                .is_some_and(|(_, ending)| TEXTS.iter().any(|it| it.eq_ignore_ascii_case(ending)));
            own == other || is_text && with_plain_line_ends(own) == with_plain_line_ends(other)
        };

        self.main == other.main
            && self.files.keys().eq(other.files.keys())
            && self
                .files
                .iter()
                .all(|(path, own)| is_same(path, own, &other.files[path]))
    }

    /// Checks that `main` is among the files, that paths are plain and relative, and that the
    /// document is within the size limits.
    pub fn validate(&self) -> Result<(), String> {
        if self.files.len() > FILES_MAX {
            return Err(format!(
                "the configuration document exceeds the limit of {FILES_MAX} files (it has {}); \
                 split it into several documents",
                self.files.len()
            ));
        }

        let size: usize = self.files.values().map(|content| content.len()).sum();
        if size > DOCUMENT_MAX {
            return Err(format!(
                "the configuration document exceeds the {} MiB limit ({size} bytes); split it into \
                 several documents",
                DOCUMENT_MAX >> 20
            ));
        }

        if let Some(path) = self.files.keys().find(|path| !is_plain_path(path)) {
            return Err(format!(
                "invalid document file path {path:?}; use a relative path of up to {PATH_MAX} \
                 bytes, separated by `/`, without `.` or `..` segments"
            ));
        }

        if !self.files.contains_key(&self.main) {
            return Err(format!(
                "the main file {:?} is missing from the uploaded configuration files",
                self.main
            ));
        }

        Ok(())
    }
}

/// Whether a path is relative, short enough, and has no `.`, `..`, backslash or control character.
pub fn is_plain_path(path: &str) -> bool {
    path.len() <= PATH_MAX
        && !path.contains(|c: char| c.is_control() || c == '\\')
        && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// Checks a name such as `orders` or `route/get-orders`.
pub fn check_document_name(name: &str) -> Result<(), String> {
    // The id of a route may be `..`, so the part after the last slash may be, too.
    let first_parts = name.rsplit_once('/').map_or(name, |(first, _)| first);
    if name.len() <= NAME_MAX && name.split('/').all(is_valid_name) && is_plain_path(first_parts) {
        return Ok(());
    }

    Err(format!(
        "invalid document name {name:?}; use up to 128 letters, digits, `-`, `_`, `.` and `~` (for \
         example `orders`), or several such parts joined by `/`, up to {NAME_MAX} characters in \
         total"
    ))
}

/// Returns whether the name of a document matches a pattern in which `*` stands for any characters,
/// also `/`.
pub fn matches_document(pattern: &str, name: &str) -> bool {
    glob(pattern, name)
}

/// Whether an operator who is confined to `patterns` may change a document. A single-part document
/// such as `route/orders` also matches by the part's name.
pub fn is_within_confinement(patterns: &[Arc<str>], document: &str) -> bool {
    let part = ["route/", "service/", "limit/"]
        .into_iter()
        .find_map(|kind| document.strip_prefix(kind));
    patterns.iter().any(|pattern| {
        [document]
            .into_iter()
            .chain(part)
            .any(|name| glob(pattern, name))
    })
}

/// Whether `document` is in `names`, which must be sorted.
pub fn is_among(names: &[Arc<str>], document: &str) -> bool {
    names
        .binary_search_by(|name| (**name).cmp(document))
        .is_ok()
}

impl Document {
    /// Returns a hash of the configuration document's name and of all its files.
    pub fn hash(&self) -> u64 {
        let mut hash = FnvHasher::default();
        let files = self
            .content
            .files
            .iter()
            .flat_map(|(path, content)| [path.as_bytes(), content]);

        for bytes in [self.name.as_bytes(), self.content.main.as_bytes()]
            .into_iter()
            .chain(files)
        {
            hash.write(&(bytes.len() as u64).to_be_bytes());
            hash.write(bytes);
        }

        hash.finish()
    }
}

/// Returns the virtual path that stands for a file or directory inside a configuration document.
pub fn document_path(document: &str, file: &str) -> PathBuf {
    let slash = if file.is_empty() { "" } else { "/" };
    format!("{PATH_START}{document}{NAME_END}{slash}{file}").into()
}

/// Splits a virtual path into the name of a configuration document and the file within it. Returns
/// `None` for a path on a disk.
pub fn split_document_path(path: &Path) -> Option<(&str, &str)> {
    let (document, rest) = path
        .to_str()?
        .strip_prefix(PATH_START)?
        .split_once(NAME_END)?;

    Some((
        document,
        if rest.is_empty() {
            rest
        } else {
            rest.strip_prefix('/')?
        },
    ))
}

/// Removes `.` and `..` from a relative path. Returns `None` if it leaves the folder at which it
/// starts.
pub fn normalize(path: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }

    (!path.starts_with('/')).then(|| parts.join("/"))
}

/// Returns the files and folders directly in `directory`, given the paths of all files.
pub fn entries_of<'p>(directory: &Path, files: impl Iterator<Item = &'p Path>) -> Vec<PathBuf> {
    let names = files.filter_map(|file| file.strip_prefix(directory).ok()?.iter().next());
    let names: BTreeSet<_> = names.collect();
    names.into_iter().map(|name| directory.join(name)).collect()
}

/// Files that are held in memory. The content of a path never changes.
pub type ObjectFiles = BTreeMap<PathBuf, Arc<[u8]>>;

/// The files that a configuration holds in memory, by path: those of cluster-stored configuration
/// documents, and the entries of the Secrets and ConfigMaps that Kubernetes objects refer to.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CarriedFiles {
    /// The documents of the configuration, sorted by name.
    documents: Arc<[Document]>,
    pub of_objects: Arc<ObjectFiles>,
}

impl CarriedFiles {
    pub fn new(documents: &[Document]) -> Self {
        Self {
            documents: documents.into(),
            ..Self::default()
        }
    }

    /// Returns the content of a file of a document, or `None` if the path is not in a document and
    /// has to be read from the disk.
    pub fn read(&self, path: &Path) -> Option<io::Result<Vec<u8>>> {
        self.covers(path).then(|| {
            self.get(path)
                .map(<[u8]>::to_vec)
                .ok_or_else(|| io::ErrorKind::NotFound.into())
        })
    }

    /// Returns the content of the document with this name, as the configuration has it.
    pub fn content(&self, document: &str) -> Option<&Arc<DocumentContent>> {
        self.position(document)
            .ok()
            .map(|at| &self.documents[at].content)
    }

    /// Returns the index of a document in the sorted list, or as the error the index at which it
    /// would be inserted.
    pub fn position(&self, document: &str) -> Result<usize, usize> {
        self.documents
            .binary_search_by(|other| (*other.name).cmp(document))
    }

    /// Returns all documents, sorted by name.
    pub fn documents(&self) -> &[Document] {
        &self.documents
    }

    /// Whether `path` points into one of the configuration documents. The document need not have
    /// such a file.
    pub fn covers(&self, path: &Path) -> bool {
        split_document_path(path).is_some_and(|(document, _)| self.content(document).is_some())
            || self.of_objects.contains_key(path)
    }

    pub fn get(&self, path: &Path) -> Option<&[u8]> {
        let Some((document, file)) = split_document_path(path) else {
            return self.of_objects.get(path).map(|content| &**content);
        };
        self.content(document)?
            .files
            .get(file)
            .map(|content| &**content)
    }

    /// Lists the files and folders in a folder of a document.
    pub fn list(&self, directory: &Path) -> Option<Vec<PathBuf>> {
        let (document, directory) = split_document_path(directory)?;
        let files = self.content(document)?.files.keys();
        let entries = entries_of(Path::new(directory), files.map(|file| Path::new(&**file)));
        let paths = entries.iter().filter_map(|entry| entry.to_str());
        Some(paths.map(|entry| document_path(document, entry)).collect())
    }

    /// Returns a copy with only those files of configuration documents that `paths` names. Settings
    /// that hold such a copy compare as changed when one of these files changes.
    pub fn only<'p>(&self, paths: impl Iterator<Item = &'p PathBuf>) -> Self {
        let mut documents = BTreeMap::<Arc<str>, DocumentContent>::new();
        for (document, file) in paths.filter_map(|path| split_document_path(path)) {
            if let Some((file, content)) = self
                .content(document)
                .and_then(|content| content.files.get_key_value(file))
            {
                let empty = || DocumentContent {
                    main: "".into(),
                    files: BTreeMap::new(),
                };

                documents
                    .entry(document.into())
                    .or_insert_with(empty)
                    .files
                    .insert(Arc::clone(file), Arc::clone(content));
            }
        }

        Self {
            documents: documents
                .into_iter()
                .map(|(name, content)| Document {
                    name,
                    content: Arc::new(content),
                })
                .collect(),
            ..Self::default()
        }
    }
}

impl std::fmt::Debug for CarriedFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.documents.iter().map(|document| &document.name))
            .finish()
    }
}
