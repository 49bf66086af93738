//! Reads a directory of documents, as `shoal config export` writes it.

use crate::pack::{PackedDocument, pack_document};
use config::{
    ConfigProblem, ConfigSource, Document, SourceLocation, check_document_name,
    documents::normalize, strip_bom,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The file that lists the documents of a directory.
pub const INDEX: &str = "documents.toml";

/// How deep the search for unlisted folders goes. Symbolic links may lead in a circle.
const DEPTH_MAX: usize = 8;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexEntry {
    /// The document's main file, relative to the directory.
    pub file: Option<PathBuf>,
    pub revision: Option<String>,
    /// Whether the change removes the document.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove: bool,
}

#[derive(Default)]
pub struct DocumentDirectory {
    pub index: BTreeMap<Arc<str>, IndexEntry>,
    /// The documents that are not to be removed, sorted by name.
    pub documents: Vec<Document>,
    /// The folder of each document's main file.
    pub folders: BTreeMap<Arc<str>, PathBuf>,
    /// The sections, such as `[listen]`, that were left out of documents.
    pub skipped_sections: BTreeSet<String>,
    /// The TOML files that lie beside those of documents, and belong to none.
    pub skipped_files: Vec<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("cannot read {}: {why}", file.display())]
    Index { file: PathBuf, why: String },
    #[error("{} has TOML files, and belongs to no document of {INDEX}", .0.display())]
    UnlistedFolder(PathBuf),
    #[error("{}", ConfigProblem::summary(.0))]
    Document(Vec<ConfigProblem>),
}

impl DocumentDirectory {
    pub fn read(path: &Path, source: &dyn ConfigSource) -> Result<Self, DirectoryError> {
        let invalid = |why: String| DirectoryError::Index {
            file: path.join(INDEX),
            why,
        };
        let bytes = source.read(&path.join(INDEX));
        let bytes = bytes.map_err(|error| invalid(error.to_string()))?;
        let index: BTreeMap<Arc<str>, IndexEntry> =
            toml::from_str(strip_bom(&String::from_utf8_lossy(&bytes)))
                .map_err(|error| invalid(error.to_string()))?;

        let mut directory = Self::default();
        let mut used = BTreeSet::from([path.join(INDEX)]);
        let mut mark_used = |file: &Path| {
            let file = path.join(file.to_str().and_then(normalize).unwrap_or_default());
            used.extend(file.ancestors().map(Path::to_path_buf));
        };

        for (name, entry) in &index {
            check_document_name(name).map_err(invalid)?;
            let main = match (&entry.file, entry.remove) {
                (Some(main), false) => main,
                (main, true) => {
                    main.as_deref().map(&mut mark_used);
                    continue;
                }
                (None, false) => {
                    let why = format!("`[{name}]` must set either `file` or `remove = true`");
                    return Err(invalid(why));
                }
            };

            let PackedDocument { content, skipped } =
                pack_document(&path.join(main), source).map_err(DirectoryError::Document)?;
            for file in content.files.keys() {
                mark_used(&main.with_file_name(&**file));
            }

            directory.skipped_sections.extend(skipped);
            let folder = path.join(main).with_file_name("");
            directory.folders.insert(name.clone(), folder);
            directory.documents.push(Document {
                name: name.clone(),
                content: Arc::new(content),
            });
        }

        for entry in visible_entries(path, source) {
            directory.note_unused(entry, &used, source)?;
        }
        Ok(Self { index, ..directory })
    }

    /// Notes the TOML files at or below `entry` that no document has. Refuses a whole folder of them,
    /// which is most likely a document that is missing from the index.
    fn note_unused(
        &mut self,
        entry: PathBuf,
        used: &BTreeSet<PathBuf>,
        source: &dyn ConfigSource,
    ) -> Result<(), DirectoryError> {
        if used.contains(&entry) {
            for inner in visible_entries(&entry, source) {
                self.note_unused(inner, used, source)?;
            }
        } else if has_toml_below(&entry, source, DEPTH_MAX) {
            return Err(DirectoryError::UnlistedFolder(entry));
        } else if is_toml(&entry) {
            self.skipped_files.push(entry);
        }

        Ok(())
    }

    /// Turns a place in a document into one in the file that it was read from, which an editor opens.
    pub fn move_to_disk(&self, place: &mut SourceLocation) {
        if let Some(folder) = place.document().and_then(|name| self.folders.get(name))
            && let Some(file) = place.file_in_document()
        {
            place.file = Arc::new(folder.join(file));
        }
    }
}

/// A file has no entries.
fn visible_entries(path: &Path, source: &dyn ConfigSource) -> Vec<PathBuf> {
    let mut entries = source.list(path).unwrap_or_default();
    entries.retain(|entry| {
        let name = entry.file_name().unwrap_or_default();
        !name.as_encoded_bytes().starts_with(b".")
    });
    entries.sort();
    entries
}

fn has_toml_below(path: &Path, source: &dyn ConfigSource, depth: usize) -> bool {
    depth > 0
        && visible_entries(path, source)
            .iter()
            .any(|entry| is_toml(entry) || has_toml_below(entry, source, depth - 1))
}

fn is_toml(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "toml")
}
