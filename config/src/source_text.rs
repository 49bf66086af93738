//! The text of configuration files, and the conversion of byte offsets to lines and columns.
//!
//! A file with syntax errors is still read as far as possible: `RecoveredToml` lists each error
//! once and replaces the faulty statements with spaces, so that the rest can be checked and keeps
//! its offsets.

mod recovery;

pub use recovery::RecoveredToml;

use crate::documents::split_document_path;
use fnv::FnvBuildHasher;
use serde::Serialize;
use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The longest line that an error or a warning shows, in bytes. A generated file may be one line.
pub(crate) const SHOWN_LINE_MAX: usize = 1_000;

/// A byte range in a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Span {
    pub file: u32,
    pub start: u32,
    pub end: u32,
}

impl Span {
    pub fn new(file: u32, range: Range<usize>) -> Self {
        // The loader refuses files of 4 GiB and more, so offsets fit.
        Self {
            file,
            start: range.start as u32,
            end: range.end as u32,
        }
    }
}

/// A value with its place in a file.
#[derive(Clone, Copy, Debug)]
pub struct Spanned<T> {
    pub value: T,
    pub at: Span,
}

impl<T> std::ops::Deref for Spanned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

#[derive(Debug)]
pub struct SourceText {
    path: Arc<PathBuf>,
    text: Arc<str>,
    /// The byte offset of each line.
    lines: Vec<u32>,
}

/// The lowest file number for files of cluster-stored documents. The node's own files have lower
/// ones; its main file is 0.
const FIRST_IN_DOCUMENTS: u32 = 1 << 31;

/// The ids of the source files of cluster-stored configuration documents. A path keeps its id from
/// one build of the configuration to the next, so that spans stay valid.
#[derive(Debug, Default)]
pub struct FileNumbers {
    by_path: HashMap<PathBuf, u32>,
    given: u32,
}

impl FileNumbers {
    fn get(&mut self, path: &Path) -> u32 {
        *self.by_path.entry(path.to_path_buf()).or_insert_with(|| {
            self.given += 1;
            FIRST_IN_DOCUMENTS + self.given - 1
        })
    }

    pub fn retain(&mut self, is_used: impl Fn(u32) -> bool) {
        self.by_path.retain(|_, file| is_used(*file));
    }

    /// Whether the ids for configuration source files are running out. No id is used twice.
    pub fn is_running_out(&self) -> bool {
        self.given > FIRST_IN_DOCUMENTS / 2
    }
}

/// All files that were read.
#[derive(Debug, Default)]
pub struct SourceTexts {
    /// All configuration source files with their ids, in the order in which they were read.
    all: Vec<(u32, Arc<SourceText>)>,
    /// The index in `all` of each file of a cluster-stored configuration document, by file id.
    positions: HashMap<u32, usize, FnvBuildHasher>,
    /// Assigns ids to the files of cluster-stored configuration documents. `Some` while these are
    /// read.
    numbers: Option<FileNumbers>,
    /// The spans of secrets in the configuration files, in the order in which they were found.
    secrets: Vec<SecretPlace>,
    /// The spans of configuration values that come from an environment variable or a local file
    /// ([`SecretPlace::External`]).
    external: BTreeSet<Span>,
    /// TOML sections with syntax errors. Keys that seem to be missing there may only have been
    /// unreadable.
    damaged: Vec<Span>,
}

/// A span of a configuration file that contains or refers to a possible secret.
#[derive(Clone, Copy, Debug)]
pub enum SecretPlace {
    /// The secret is written literally in this span of a configuration file.
    Written(Span),
    /// The configuration value in this span comes from an environment variable or a local file.
    External(Span),
}

/// A checkpoint with the numbers of source files and secrets recorded so far, used to find those
/// added later.
#[derive(Clone, Copy)]
pub struct TextsMark {
    files: usize,
    secrets: usize,
}

impl SourceTexts {
    /// Adds a source file and returns its number.
    pub fn add(&mut self, path: &Path, text: Arc<str>) -> u32 {
        let lines = std::iter::once(0)
            .chain(
                text.bytes()
                    .enumerate()
                    .filter(|(_, b)| *b == b'\n')
                    .map(|(at, _)| at as u32 + 1),
            )
            .collect();

        let file = self
            .numbers
            .as_mut()
            .map_or(self.all.len() as u32, |numbers| numbers.get(path));
        self.insert(
            file,
            Arc::new(SourceText {
                path: Arc::new(path.to_path_buf()),
                text,
                lines,
            }),
        );

        file
    }

    /// Adds a source file unless it was already added: a configuration document may be read a
    /// second time for its routes.
    pub fn insert(&mut self, file: u32, text: Arc<SourceText>) {
        if file < FIRST_IN_DOCUMENTS
            || *self.positions.entry(file).or_insert(self.all.len()) == self.all.len()
        {
            self.all.push((file, text));
        }
    }

    /// Returns a copy with the node's own source files and those whose number `is_wanted`, for
    /// reading one more configuration document. That document's files get numbers that no other
    /// has.
    pub fn only(&self, is_wanted: impl Fn(u32) -> bool) -> Self {
        let is_kept = |file: u32| file < FIRST_IN_DOCUMENTS || is_wanted(file);
        let mut kept = Self {
            numbers: Some(FileNumbers {
                given: FIRST_IN_DOCUMENTS / 4 * 3,
                ..FileNumbers::default()
            }),
            ..Self::default()
        };
        for (file, text) in self.all.iter().filter(|(file, _)| is_kept(*file)) {
            kept.insert(*file, Arc::clone(text));
        }

        for secret @ (SecretPlace::Written(at) | SecretPlace::External(at)) in &self.secrets {
            if is_kept(at.file) {
                kept.add_secret(*secret);
            }
        }

        kept
    }

    /// Makes the source files added from now on count as files of cluster-stored documents,
    /// numbered by `numbers`.
    pub fn begin_documents(&mut self, numbers: FileNumbers) {
        self.numbers = Some(numbers);
    }

    pub fn end_documents(&mut self) -> FileNumbers {
        self.numbers.take().unwrap_or_default()
    }

    pub fn mark(&self) -> TextsMark {
        TextsMark {
            files: self.all.len(),
            secrets: self.secrets.len(),
        }
    }

    /// Returns the configuration source files and the spans of secrets that were recorded since the
    /// checkpoint `mark`.
    pub fn since(&self, mark: TextsMark) -> (Vec<(u32, Arc<SourceText>)>, Vec<SecretPlace>) {
        (
            self.all[mark.files..].to_vec(),
            self.secrets[mark.secrets..].to_vec(),
        )
    }

    fn position(&self, file: u32) -> usize {
        if file < FIRST_IN_DOCUMENTS {
            file as usize
        } else {
            self.positions[&file]
        }
    }

    fn get(&self, file: u32) -> &SourceText {
        &self.all[self.position(file)].1
    }

    /// Returns the sort key of a source file: the node's local files first, then configuration
    /// documents by name, each with its files in the order in which they were read.
    pub(crate) fn order(&self, file: u32) -> (Option<&str>, usize) {
        (self.document_of(file), self.position(file))
    }

    pub fn path(&self, file: u32) -> &Path {
        &self.get(file).path
    }

    /// Returns path and text of the main file and of its includes.
    pub fn sources(&self) -> Vec<(PathBuf, Arc<str>)> {
        self.all
            .iter()
            .map(|(_, source)| ((*source.path).clone(), Arc::clone(&source.text)))
            .collect()
    }

    /// Returns whether a file contains only whitespace and comments.
    pub fn is_blank(&self, file: u32) -> bool {
        self.get(file)
            .text
            .lines()
            .all(|line| line.trim_start().is_empty() || line.trim_start().starts_with('#'))
    }

    /// Returns the name of the cluster-stored configuration document that a file belongs to, or
    /// `None` for the node's own files.
    pub fn document_of(&self, file: u32) -> Option<&str> {
        if file < FIRST_IN_DOCUMENTS {
            return None;
        }
        split_document_path(self.path(file)).map(|(document, _)| document)
    }

    pub fn text(&self, at: Span) -> &str {
        self.get(at.file)
            .text
            .get(at.start as usize..at.end as usize)
            .unwrap_or_default()
    }

    /// Marks a span of a configuration file as secret, so that it is masked wherever its line is
    /// shown.
    pub fn mark_secret(&mut self, at: Span) {
        self.add_secret(SecretPlace::Written(at));
    }

    /// Records that a value comes from an environment variable or a local file, so that no error or
    /// warning about a configuration document quotes it.
    pub fn mark_external(&mut self, at: Span) {
        self.add_secret(SecretPlace::External(at));
    }

    pub fn add_secret(&mut self, secret: SecretPlace) {
        self.secrets.push(secret);
        if let SecretPlace::External(at) = secret {
            self.external.insert(at);
        }
    }

    /// Whether a span is, or lies within, a configuration value that comes from an environment
    /// variable or a local file.
    pub fn is_external(&self, at: Span) -> bool {
        let nearest = self
            .external
            .range(
                ..=Span {
                    end: u32::MAX,
                    ..at
                },
            )
            .next_back();
        nearest.is_some_and(|value| value.file == at.file && value.end >= at.end)
    }

    pub fn mark_damaged(&mut self, file: u32, sections: Vec<Range<usize>>) {
        self.damaged
            .extend(sections.into_iter().map(|section| Span::new(file, section)));
    }

    pub fn is_damaged(&self, at: Span) -> bool {
        self.damaged.iter().any(|section| {
            section.file == at.file && (section.start..section.end).contains(&at.start)
        })
    }

    /// Returns the span of `range` within a string value, or that of the whole string if it
    /// contains escapes.
    pub fn subspan(&self, at: Span, value: &str, range: Range<usize>) -> Span {
        let written = self.text(at);
        let quoted =
            written.len() == value.len() + 2 && written.get(1..written.len() - 1) == Some(value);
        if !quoted || range.end > value.len() {
            return at;
        }

        Span {
            file: at.file,
            start: at.start + 1 + range.start as u32,
            end: at.start + 1 + range.end as u32,
        }
    }

    pub fn place(&self, at: Span) -> SourceLocation {
        let source = self.get(at.file);
        let (line, begin) = source.line_of(at.start as usize);
        let end = source.text.ceil_char_boundary(at.start as usize);
        let column = source.text[begin..end].chars().count();

        SourceLocation {
            file: Arc::clone(&source.path),
            line: line as u32 + 1,
            column: column as u32 + 1,
        }
    }

    /// Returns the number of characters that a span covers on its first line; at least 1.
    pub fn length(&self, at: Span) -> u32 {
        let source = self.get(at.file);
        let (line, _) = source.line_of(at.start as usize);
        let end = source.line_end(line).min(at.end as usize);
        source
            .text
            .get(at.start as usize..end)
            .map_or(1, |text| text.chars().count().max(1) as u32)
    }

    /// Returns the line on which a span begins, or nothing if it is too long to show. Each character
    /// of a secret is masked.
    pub(crate) fn masked_line(&self, at: Span) -> String {
        let source = self.get(at.file);
        let (line, begin) = source.line_of(at.start as usize);
        let text = &source.text[begin..source.line_end(line)];
        if text.len() > SHOWN_LINE_MAX {
            return String::new();
        }

        let written = self.secrets.iter().filter_map(|secret| {
            if let SecretPlace::Written(at) = secret {
                Some(at)
            } else {
                None
            }
        });

        let is_on_line = |secret: &&Span| {
            secret.file == at.file
                && secret.end as usize > begin
                && (secret.start as usize) < begin + text.len()
        };

        let secrets: Vec<&Span> = written.filter(is_on_line).collect();
        let hidden = |at: usize| {
            secrets
                .iter()
                .any(|secret| (secret.start..secret.end).contains(&(at as u32)))
        };

        text.char_indices()
            .map(|(offset, c)| if hidden(begin + offset) { '•' } else { c })
            .collect()
    }
}

impl SourceText {
    /// Returns the number of the line that contains the byte offset `at`, counted from 0, and the
    /// offset at which that line starts.
    fn line_of(&self, at: usize) -> (usize, usize) {
        let line = self.lines.partition_point(|begin| *begin as usize <= at) - 1;
        (line, self.lines[line] as usize)
    }

    /// Returns the offset of the end of a line, without its line break.
    fn line_end(&self, line: usize) -> usize {
        let begin = self.lines[line] as usize;
        let next = self
            .lines
            .get(line + 1)
            .map_or(self.text.len(), |next| *next as usize);
        begin + self.text[begin..next].trim_end_matches(['\n', '\r']).len()
    }
}

/// Removes the byte order mark that some editors write.
pub fn strip_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// A place in a file. Lines and columns count from 1; columns count characters. The default stands
/// for values that are in no file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize)]
pub struct SourceLocation {
    pub file: Arc<PathBuf>,
    pub line: u32,
    pub column: u32,
}

impl SourceLocation {
    /// Returns the name of the cluster-stored configuration document that contains this location.
    /// `None` for the node's own files.
    pub fn document(&self) -> Option<&str> {
        split_document_path(&self.file).map(|(document, _)| document)
    }

    /// Returns the path of the file within its cluster-stored configuration document. `None` for
    /// the node's own files.
    pub fn file_in_document(&self) -> Option<&str> {
        split_document_path(&self.file).map(|(_, file)| file)
    }
}
