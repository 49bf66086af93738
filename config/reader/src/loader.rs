//! Reads a configuration file and its includes into tables.

use crate::{
    file::{ConfigReader, Root},
    sections::{FileRole, SharedSection},
};
use config::{
    names::glob,
    problem::codes,
    source::io_error_text,
    source_text::{RecoveredToml, Span, Spanned},
    strip_bom,
};
use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};
use toml::de::{DeTable, DeValue};

/// The parsed TOML tables of a configuration file and of the files that it includes.
#[derive(Default)]
pub(crate) struct LoadedFiles {
    /// The top-level table of each file, the main file first. Empty if the main file cannot be
    /// read.
    pub(crate) roots: Vec<Root>,
    pub(crate) shared_sections: Vec<SharedSection>,
    /// The span from the start of the file that has `[defaults]` to the last value of that table.
    pub(crate) up_to_defaults: Option<Span>,
    /// Whether `[cluster]` has `tls`, also in a role that does not read its files.
    pub(crate) has_cluster_tls: bool,
    /// The same for `authority`.
    pub(crate) has_cluster_authority: bool,
}

/// Reads one main file: the node's own, or that of a document.
pub(crate) struct FileLoader<'r, 's> {
    reader: &'r mut ConfigReader<'s>,
    role: FileRole<'r>,
    loaded: LoadedFiles,
}

impl<'r, 's> FileLoader<'r, 's> {
    pub(crate) fn new(reader: &'r mut ConfigReader<'s>, role: FileRole<'r>) -> Self {
        Self {
            reader,
            role,
            loaded: LoadedFiles::default(),
        }
    }

    pub(crate) fn load(mut self, path: &Path, content: io::Result<Vec<u8>>) -> LoadedFiles {
        self.reader.refer_to(path);
        match content {
            Ok(content) => self.load_main(path, content),
            Err(error) => {
                let file = self.reader.texts.add(path, "".into());
                let message = format!(
                    "cannot read `{}`: {}",
                    path.display(),
                    io_error_text(&error)
                );
                self.reader
                    .problems
                    .error(codes::UNREADABLE_FILE, Span::new(file, 0..0), message);
            }
        }

        self.loaded
    }

    /// Reads files without following their includes.
    pub(crate) fn load_each(mut self, files: &[&(PathBuf, Arc<str>)]) -> LoadedFiles {
        for (path, text) in files {
            self.load_file(path, text.as_bytes().to_vec());
        }
        self.loaded
    }

    fn load_main(&mut self, path: &Path, content: Vec<u8>) {
        let file = self.load_file(path, content);
        if self.reader.texts.is_blank(file) {
            let problem = self.reader.problems.error(
                codes::EMPTY_FILE,
                Span::new(file, 0..0),
                "the configuration file is empty",
            );
            problem.help(match self.role {
                FileRole::Document(_) => {
                    "add a [service.NAME] or a [[route]]; to delete a document, run \
                     `shoal config remove NAME`"
                }
                _ => "add at least [listen.main] with bind = \"127.0.0.1:8080\", and a [[route]]",
            });
        }

        let includes = self
            .loaded
            .roots
            .first()
            .map(|root| root.include.value.clone())
            .unwrap_or_default();

        let mut included = BTreeSet::from([path.to_path_buf()]);
        for pattern in includes {
            for path in self.included_files(&pattern) {
                if !included.insert(path.clone()) {
                    continue;
                }
                if let Some(content) = self.reader.read_file(&path, pattern.at) {
                    self.load_file(&path, content);
                }
            }
        }

        for root in self.loaded.roots.iter().skip(1) {
            if let Some(at) = root.include.first().map(|_| root.include.at) {
                let problem = self.reader.problems.error(
                    codes::NESTED_INCLUDE,
                    at,
                    "an included file cannot include other files",
                );
                problem.help("move these entries to `include` in the main file");
            }
        }
    }

    /// Returns the files that match the pattern of an include, sorted by name.
    fn included_files(&mut self, pattern: &Spanned<Arc<str>>) -> Vec<PathBuf> {
        // The names from the first one with `*` on are searched for.
        let star = pattern.find('*');
        let searched = star.map_or(pattern.len(), |star| {
            pattern[..star].rfind('/').map_or(0, |slash| slash + 1)
        });
        let (start, searched) = pattern.split_at(searched);
        let has_empty_name = || searched.split('/').any(|it| matches!(it, "" | "." | ".."));
        if pattern.is_empty()
            || pattern.ends_with('/')
            || pattern.contains("**")
            || star.is_some() && has_empty_name()
        {
            let problem = self.reader.problems.error(
                codes::BAD_INCLUDE,
                pattern.at,
                format!("invalid include pattern `{}`", pattern.value),
            );
            problem.help("use `*` for a part of one name, for example \"teams/*/routes.toml\"");
            return Vec::new();
        }

        let start = if self.reader.is_in_document(pattern.at) {
            self.reader.resolve_in_document(start, pattern.at)
        } else {
            Some(self.reader.resolve_from(pattern.at.file, start))
        };
        let Some(start) = start else {
            return Vec::new();
        };
        if star.is_none() {
            return vec![start];
        }

        let mut found = vec![start.components().collect::<PathBuf>()];
        for name in searched.split('/') {
            let mut inner = Vec::new();
            for directory in &found {
                let Some(entries) = self.entries_named(directory, name, pattern.at) else {
                    return Vec::new();
                };
                inner.extend(entries);
            }
            found = inner;
        }

        // A stored document may have a folder that its pattern matches.
        let carried = &self.reader.carried;
        found.retain(|path| !carried.covers(path) || carried.get(path).is_some());
        found.sort();
        if found.is_empty() {
            self.reader.problems.warning(
                codes::EMPTY_INCLUDE,
                pattern.at,
                format!("`{}` does not match any files", pattern.value),
            );
        }

        found
    }

    /// Returns the entries of a directory whose names match `pattern`, or reports why it cannot be
    /// read.
    fn entries_named(&mut self, directory: &Path, pattern: &str, at: Span) -> Option<Vec<PathBuf>> {
        use io::ErrorKind::{NotADirectory, NotFound};

        let mut entries = match self.reader.list(directory) {
            Ok(entries) => entries,
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Vec::new(),
            Err(error) => {
                let why = io_error_text(&error);
                let message = format!("cannot read `{}`: {why}", directory.display());
                let problems = &mut self.reader.problems;
                problems.error(codes::UNREADABLE_FILE, at, message);
                return None;
            }
        };

        entries.retain(|path| {
            path.file_name()
                .and_then(|name| name.to_str())
                .is_some_and(|name| !name.starts_with('.') && glob(pattern, name))
        });
        Some(entries)
    }

    /// Loads one configuration file from its content, and returns the number by which spans refer
    /// to it.
    fn load_file(&mut self, path: &Path, content: Vec<u8>) -> u32 {
        let r = &mut *self.reader;
        let text: Arc<str> = match String::from_utf8(content) {
            Ok(text) if text.len() < u32::MAX as usize && !text.contains('\n') => {
                strip_bom(&text).replace('\r', "\n").into()
            }
            Ok(text) if text.len() < u32::MAX as usize => strip_bom(&text).into(),
            Ok(_) => {
                let file = r.texts.add(path, "".into());
                r.problems.error(
                    codes::UNREADABLE_FILE,
                    Span::new(file, 0..0),
                    "the configuration file is too large (4 GiB or more)",
                );
                return file;
            }
            Err(error) => {
                let at = error.utf8_error().valid_up_to();
                let text = String::from_utf8_lossy(error.as_bytes()).into_owned();
                let file = r.texts.add(path, text.into());
                r.lost_header = true;
                r.problems
                    .error(
                        codes::NOT_UTF8,
                        Span::new(file, at..at + 1),
                        "the file is not valid UTF-8",
                    )
                    .help("save the file as UTF-8");
                return file;
            }
        };

        let file = r.texts.add(path, Arc::clone(&text));
        if let Ok(table) = DeTable::parse(&text) {
            self.read_tables(file, table.into_inner());
            return file;
        }

        let recovered = RecoveredToml::new(&text);
        for fault in recovered.faults {
            if let Some(value) = value_on_line(&text, fault.at.start) {
                r.texts.mark_secret(Span::new(file, value));
            }

            let code = if fault.duplicate {
                codes::DUPLICATE_KEY
            } else {
                codes::SYNTAX
            };

            let at = Span::new(file, fault.at.clone());
            let problem = r
                .problems
                .error(code, at, fault.message)
                .help_if(fault.help);
            if let Some(first) = fault.first_occurrence {
                problem.also(Span::new(file, first));
            }
        }

        r.lost_header |= recovered.lost_header;
        r.texts.mark_damaged(file, recovered.damaged);
        let table = DeTable::parse(&recovered.text).expect("a text without its faults is TOML");
        self.read_tables(file, table.into_inner());

        file
    }

    fn read_tables(&mut self, file: u32, mut table: DeTable<'_>) {
        if let Some(cluster) = table.get("cluster") {
            self.loaded.has_cluster_tls |= cluster.get_ref().get("tls").is_some();
            self.loaded.has_cluster_authority |= cluster.get_ref().get("authority").is_some();
        }
        self.loaded
            .shared_sections
            .extend(self.role.select_sections(file, &mut table, self.reader));
        if let Some(defaults) = table.get("defaults") {
            self.loaded.up_to_defaults = Some(Span::new(file, 0..end_of(defaults)));
        }

        self.loaded
            .roots
            .extend(self.reader.file::<Root>(file, &DeValue::Table(table)));
    }
}

/// Returns the offset after the last part of a value. The span of a table with a header does not
/// cover its keys.
fn end_of(value: &toml::Spanned<DeValue<'_>>) -> usize {
    let inner = match value.get_ref() {
        DeValue::Table(table) => table.values().map(end_of).max(),
        DeValue::Array(entries) => entries.iter().map(end_of).max(),
        _ => None,
    };
    value.span().end.max(inner.unwrap_or(0))
}

/// Returns the range of the value on a line that cannot be parsed. It may be a secret.
fn value_on_line(text: &str, at: usize) -> Option<Range<usize>> {
    let begin = text[..at].rfind('\n').map_or(0, |at| at + 1);
    let end = text[at..].find('\n').map_or(text.len(), |end| at + end);
    Some(begin + text[begin..end].find('=')? + 1..end)
}
