//! The text of configuration files, and the conversion of byte offsets to lines and columns.
//!
//! A file with syntax errors is still read as far as possible: [`RecoveredToml`] lists each error once and replaces the faulty statements
//! with spaces, so that the rest can be checked and keeps its offsets.

mod recovery;

pub(crate) use recovery::RecoveredToml;

use crate::{SourceLocation, documents::split_document_path};
use std::{ops::Range, path::Path, path::PathBuf, sync::Arc};

/// A byte range in a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Span {
    pub(crate) file: u32,
    pub(crate) start: u32,
    pub(crate) end: u32,
}

impl Span {
    pub(crate) fn new(file: u32, range: Range<usize>) -> Self {
        // The loader refuses files of 4 GiB and more, so offsets fit.
        Self { file, start: range.start as u32, end: range.end as u32 }
    }
}

/// A value with its place in a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spanned<T> {
    pub(crate) value: T,
    pub(crate) at: Span,
}

impl<T> std::ops::Deref for Spanned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

#[derive(Debug)]
struct SourceText {
    path: Arc<PathBuf>,
    text: Arc<str>,
    /// Offset of each line.
    lines: Vec<u32>,
    /// Ranges that must be masked.
    secrets: Vec<Range<usize>>,
    /// Sections with syntax errors. Keys that seem to be missing there may only have been unreadable.
    damaged: Vec<Range<usize>>,
}

/// All files that were read. The first is the main file.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    all: Vec<SourceText>,
}

impl Documents {
    pub(crate) fn add(&mut self, path: &Path, text: Arc<str>) -> u32 {
        let lines = std::iter::once(0).chain(text.bytes().enumerate().filter(|(_, b)| *b == b'\n').map(|(at, _)| at as u32 + 1)).collect();
        self.all.push(SourceText { path: Arc::new(path.to_path_buf()), text, lines, secrets: Vec::new(), damaged: Vec::new() });
        self.all.len() as u32 - 1
    }

    pub(crate) fn path(&self, file: u32) -> &Path {
        &self.all[file as usize].path
    }

    /// Returns path and text of the main file and of its includes.
    pub(crate) fn sources(&self) -> Vec<(PathBuf, Arc<str>)> {
        self.all.iter().map(|document| ((*document.path).clone(), Arc::clone(&document.text))).collect()
    }

    /// Returns whether a file contains only whitespace and comments.
    pub(crate) fn is_blank(&self, file: u32) -> bool {
        self.all[file as usize].text.lines().all(|line| line.trim_start().is_empty() || line.trim_start().starts_with('#'))
    }

    /// Returns the name of the document that a file belongs to, or `None` for the node's own files.
    pub(crate) fn document_of(&self, file: u32) -> Option<&str> {
        split_document_path(self.path(file)).map(|(document, _)| document)
    }

    pub(crate) fn text(&self, at: Span) -> &str {
        self.all[at.file as usize].text.get(at.start as usize..at.end as usize).unwrap_or_default()
    }

    /// Masks a range wherever its line is shown.
    pub(crate) fn mark_secret(&mut self, at: Span) {
        self.all[at.file as usize].secrets.push(at.start as usize..at.end as usize);
    }

    pub(crate) fn mark_damaged(&mut self, file: u32, sections: Vec<Range<usize>>) {
        self.all[file as usize].damaged.extend(sections);
    }

    pub(crate) fn is_damaged(&self, at: Span) -> bool {
        self.all[at.file as usize].damaged.iter().any(|section| section.contains(&(at.start as usize)))
    }

    /// Returns the span of `range` within a string value, or that of the whole string if it contains escapes.
    pub(crate) fn subspan(&self, at: Span, value: &str, range: Range<usize>) -> Span {
        let written = self.text(at);
        let quoted = written.len() == value.len() + 2 && written.get(1..written.len() - 1) == Some(value);
        if !quoted || range.end > value.len() {
            return at;
        }
        Span { file: at.file, start: at.start + 1 + range.start as u32, end: at.start + 1 + range.end as u32 }
    }

    pub(crate) fn place(&self, at: Span) -> SourceLocation {
        let document = &self.all[at.file as usize];
        let (line, begin) = document.line_of(at.start as usize);
        let column = document.text[begin..].char_indices().take_while(|(offset, _)| begin + offset < at.start as usize).count();
        SourceLocation { file: Arc::clone(&document.path), line: line as u32 + 1, column: column as u32 + 1 }
    }

    /// Returns the number of characters that a span covers on its first line; at least 1.
    pub(crate) fn length(&self, at: Span) -> u32 {
        let document = &self.all[at.file as usize];
        let (line, _) = document.line_of(at.start as usize);
        let end = document.line_end(line).min(at.end as usize);
        document.text.get(at.start as usize..end).map_or(1, |text| text.chars().count().max(1) as u32)
    }

    /// Returns the line on which a span begins. Each character of a secret is masked.
    pub(crate) fn masked_line(&self, at: Span) -> String {
        let document = &self.all[at.file as usize];
        let (line, begin) = document.line_of(at.start as usize);
        let text = &document.text[begin..document.line_end(line)];
        let hidden = |at: usize| document.secrets.iter().any(|secret| secret.contains(&at));
        text.char_indices().map(|(offset, c)| if hidden(begin + offset) { '•' } else { c }).collect()
    }
}

impl SourceText {
    /// Returns the number of a line, from 0, and its offset.
    fn line_of(&self, at: usize) -> (usize, usize) {
        let line = self.lines.partition_point(|begin| *begin as usize <= at) - 1;
        (line, self.lines[line] as usize)
    }

    /// Returns the offset of the end of a line, without its line break.
    fn line_end(&self, line: usize) -> usize {
        let begin = self.lines[line] as usize;
        let next = self.lines.get(line + 1).map_or(self.text.len(), |next| *next as usize);
        begin + self.text[begin..next].trim_end_matches(['\n', '\r']).len()
    }
}
