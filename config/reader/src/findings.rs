//! Records the side effects of reading or checking a part of the configuration, such as reported
//! problems and referenced files. They are replayed into the reader when the cached result is
//! reused.

use crate::file::{ConfigReader, reader::NodeValueUse};
use config::{
    problem::SpannedProblem,
    source_text::{SecretPlace, SourceText},
};
use std::{path::PathBuf, sync::Arc};

pub(crate) struct Findings {
    problems: Vec<SpannedProblem>,
    secrets: Vec<SecretPlace>,
    texts: Vec<(u32, Arc<SourceText>)>,
    referenced_files: Vec<PathBuf>,
    node_values: Vec<NodeValueUse>,
    has_errors: bool,
}

impl Findings {
    /// Runs `work`, and returns its result with a copy of the problems, referenced files and other
    /// findings that it added to the configuration reader.
    pub(crate) fn capture<'s, T>(
        r: &mut ConfigReader<'s>,
        work: impl FnOnce(&mut ConfigReader<'s>) -> T,
    ) -> (T, Self) {
        let problems = r.problems.count();
        let errors = r.problems.errors();
        let mark = r.texts.mark();
        let files = r.referenced_files.len();
        let node_values = r.node_values.len();
        let result = work(r);
        let (texts, secrets) = r.texts.since(mark);
        let findings = Self {
            problems: r.problems.since(problems).to_vec(),
            secrets,
            texts,
            referenced_files: r.referenced_files[files..].to_vec(),
            node_values: r.node_values[node_values..].to_vec(),
            has_errors: r.problems.errors() > errors,
        };

        (result, findings)
    }

    /// Whether reading this part of the configuration reported an error. Its result is then not
    /// reused, because an error may depend on any other part, for example through the names that
    /// its message suggests.
    pub(crate) fn has_errors(&self) -> bool {
        self.has_errors
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = u32> {
        self.texts.iter().map(|(file, _)| *file)
    }

    pub(crate) fn add_to(&self, r: &mut ConfigReader<'_>) {
        for (file, text) in &self.texts {
            r.texts.insert(*file, Arc::clone(text));
        }

        for secret in &self.secrets {
            r.texts.add_secret(*secret);
        }

        r.problems.extend(&self.problems);
        r.referenced_files.extend_from_slice(&self.referenced_files);
        r.node_values.extend_from_slice(&self.node_values);
    }
}
