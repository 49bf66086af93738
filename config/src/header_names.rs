//! Parses the names of headers, and remembers them, so that a route knows which headers it may read or change.
//!
//! Every name of a file goes through [`HeaderNameLog::parse`]; a test checks that no other code of this crate makes one from a text. A new
//! key therefore needs no entry anywhere: its name counts for the table that has it, and for each route that refers to that table.

use crate::{pattern::PatternError, problem::codes};
use http::HeaderName;
use std::sync::Arc;

/// The header names that a part of the configuration has, each once.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NamedHeaders(Arc<[HeaderName]>);

impl NamedHeaders {
    pub(crate) fn contains(&self, name: &HeaderName) -> bool {
        self.0.contains(name)
    }
}

/// The header names in the order in which they were met. Those of one part lie between a [`mark`](Self::mark) and the part's end.
#[derive(Default)]
pub(crate) struct HeaderNameLog(Vec<HeaderName>);

#[derive(Clone, Copy)]
pub(crate) struct HeaderNameMark(usize);

impl HeaderNameLog {
    pub(crate) fn parse(&mut self, text: &str) -> Result<HeaderName, PatternError> {
        let all = 0..text.len();
        if text.contains('_') {
            let help = format!("write `{}`: many servers cannot tell the two apart", text.replace('_', "-"));
            return Err(PatternError::new(codes::BAD_HEADER, all, format!("the header's name `{text}` has an underscore"), help));
        }
        let name = HeaderName::from_bytes(text.as_bytes()).map_err(|_| {
            let help = "the name of a header consists of letters, digits and `-`";
            PatternError::new(codes::BAD_HEADER, all, format!("`{text}` is not the name of a header"), help)
        })?;
        Ok(self.implied(name))
    }

    /// Counts a name that a key stands for without spelling it, such as a default.
    pub(crate) fn implied(&mut self, name: HeaderName) -> HeaderName {
        self.0.push(name.clone());
        name
    }

    /// Counts the names of another part for the current one.
    pub(crate) fn include(&mut self, names: &NamedHeaders) {
        self.0.extend_from_slice(&names.0);
    }

    pub(crate) fn mark(&self) -> HeaderNameMark {
        HeaderNameMark(self.0.len())
    }

    pub(crate) fn since(&self, mark: HeaderNameMark) -> NamedHeaders {
        let mut names = self.0[mark.0..].to_vec();
        names.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        names.dedup();
        NamedHeaders(names.into())
    }
}
