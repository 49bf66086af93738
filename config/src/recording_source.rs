//! Records the files and environment variables that a configuration reads, so that what was built
//! from them can be reused while they stay the same.

use crate::ConfigSource;
use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The files and variables that were read from a configuration source, with their values. These may
/// be secrets, so there is no `Debug`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ExternalInputs(BTreeMap<Question, Answer>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    Read(PathBuf),
    List(PathBuf),
    RealPath(PathBuf),
    Env(String),
}

#[derive(Clone, PartialEq, Eq)]
enum Answer {
    Content(Arc<[u8]>),
    Paths(Vec<PathBuf>),
    Path(PathBuf),
    Value(Option<String>),
    Error(io::ErrorKind, String),
}

impl ExternalInputs {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn content(&self, path: &Path) -> Option<&[u8]> {
        match self.0.get(&Question::Read(path.to_path_buf()))? {
            Answer::Content(content) => Some(content),
            _ => None,
        }
    }
}

/// The files and environment variables that one configuration was loaded from, with their values.
pub struct RecordedInputs(pub ExternalInputs);

impl RecordedInputs {
    /// Whether `source` still has the same values, so that loading the configuration again would
    /// give the same result.
    pub fn are_current(&self, source: &dyn ConfigSource) -> bool {
        RecordingSource::new(source).confirms(&self.0)
    }
}

/// A source of files and environment variables for one build of the configuration. It reads each
/// once, so that all configuration documents that name a file see the same content.
pub struct RecordingSource<'s> {
    source: &'s dyn ConfigSource,
    answers: RefCell<ExternalInputs>,
    /// The files and environment variables that were read since the last
    /// [`take_inputs`](Self::take_inputs).
    asked: RefCell<ExternalInputs>,
}

impl<'s> RecordingSource<'s> {
    pub fn new(source: &'s dyn ConfigSource) -> Self {
        Self {
            source,
            answers: RefCell::default(),
            asked: RefCell::default(),
        }
    }

    /// Creates a configuration source that returns the file contents and environment variables
    /// recorded in `earlier`, even if they have changed since. Everything else is read from
    /// `source`.
    pub fn repeating(earlier: ExternalInputs, source: &'s dyn ConfigSource) -> Self {
        Self {
            answers: RefCell::new(earlier),
            ..Self::new(source)
        }
    }

    /// Returns the files and environment variables that were read since the last call.
    pub fn take_inputs(&self) -> ExternalInputs {
        self.asked.take()
    }

    /// Whether these recorded files and environment variables still have the same values.
    pub fn confirms(&self, inputs: &ExternalInputs) -> bool {
        inputs
            .0
            .iter()
            .all(|(question, answer)| self.answer(question) == *answer)
    }

    fn ask(&self, question: Question) -> Answer {
        let answer = self.answer(&question);
        self.asked.borrow_mut().0.insert(question, answer.clone());
        answer
    }

    fn answer(&self, question: &Question) -> Answer {
        let failed = |error: io::Error| Answer::Error(error.kind(), error.to_string());
        let ask = || match question {
            Question::Read(path) => self
                .source
                .read(path)
                .map_or_else(failed, |content| Answer::Content(content.into())),
            Question::List(directory) => {
                self.source
                    .list(directory)
                    .map_or_else(failed, |mut paths| {
                        paths.sort();
                        Answer::Paths(paths)
                    })
            }
            Question::RealPath(path) => self
                .source
                .real_path(path)
                .map_or_else(failed, Answer::Path),
            Question::Env(name) => Answer::Value(self.source.env(name)),
        };

        self.answers
            .borrow_mut()
            .0
            .entry(question.clone())
            .or_insert_with(ask)
            .clone()
    }
}

impl Answer {
    fn into_error(self) -> io::Error {
        match self {
            Self::Error(kind, text) => io::Error::new(kind, text),
            _ => unreachable!("an answer is of the kind of its question, or an error"),
        }
    }
}

// A method that is left to its default would not reach the source.
#[deny(clippy::missing_trait_methods)]
impl ConfigSource for RecordingSource<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self.ask(Question::Read(path.to_path_buf())) {
            Answer::Content(content) => Ok(content.to_vec()),
            other => Err(other.into_error()),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        match self.ask(Question::List(directory.to_path_buf())) {
            Answer::Paths(paths) => Ok(paths),
            other => Err(other.into_error()),
        }
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        match self.ask(Question::RealPath(path.to_path_buf())) {
            Answer::Path(path) => Ok(path),
            other => Err(other.into_error()),
        }
    }

    fn env(&self, name: &str) -> Option<String> {
        match self.ask(Question::Env(name.to_string())) {
            Answer::Value(value) => value,
            _ => None,
        }
    }

    fn has_external_values(&self) -> bool {
        self.source.has_external_values()
    }

    fn assume(&self, assumption: crate::Assumption) {
        self.source.assume(assumption);
    }
}
