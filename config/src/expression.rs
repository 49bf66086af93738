//! Expressions in CEL, the Common Expression Language. No other module uses the `cel` crate.
//!
//! `compile` checks names and types, and replaces each access to a request value with a numbered
//! input. A compiled expression therefore lists exactly the values that it reads, and `evaluate`
//! fetches no others.

mod compile;
mod digests;
mod evaluate;
mod input;
mod library;
mod literal_result;
mod value_type;

pub use digests::{HmacKey, KeyReference};
pub use input::{Input, InputForm, InputRead, InputValue, JsonParts, RequestInputs};

use crate::SourceLocation;
use cel::IdedExpr;
use library::Pattern;
use std::{fmt, sync::Arc};

/// The longest expression, in bytes.
const LENGTH_MAX: usize = 4_096;
/// The maximum nesting depth of operations in a CEL expression.
const DEPTH_MAX: u16 = 32;
/// The maximum number of iterations of all loops in one evaluation together.
const TURNS_MAX: u64 = 2_000;
/// The maximum total size, in bytes, of the values that one evaluation of an expression may read
/// and create.
const WORK_MAX: usize = 256 << 10;

/// The type of result that an expression must have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    Condition,
    Text,
}

pub struct Expression {
    text: Arc<str>,
    /// Whether the expression's source text is hidden in output, because it has a value from an
    /// environment variable or a local file, which may be a secret.
    is_masked: bool,
    /// Whether its result is an optional, as that of `query.?page`.
    pub is_optional: bool,
    tree: IdedExpr,
    reads: Vec<InputRead>,
    patterns: Vec<Pattern>,
    pub key_references: Vec<KeyReference>,
    /// One key for each reference, which the reader of the configuration fills in.
    pub keys: Vec<HmacKey>,
    pub place: SourceLocation,
}

impl Expression {
    /// Returns the request inputs that the expression reads, in the order of its text.
    pub fn reads(&self) -> &[InputRead] {
        &self.reads
    }

    /// Whether the expression reads an input that is known only after a provider has accepted the
    /// caller.
    pub fn reads_identity(&self) -> bool {
        self.reads.iter().any(|read| read.input.needs_identity())
    }

    /// Whether the expression has to wait for the route's lookups.
    pub fn reads_lookups(&self) -> bool {
        self.lookups().next().is_some()
    }

    /// Returns the names of the lookups that the expression reads.
    pub fn lookups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.reads.iter().filter_map(|read| match &read.input {
            Input::Lookup(name) => Some(name),
            _ => None,
        })
    }

    /// Whether the result may be a signature, which must not be shown to operators.
    pub fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Whether some result consists of nothing but the expression's own text.
    pub fn may_be_literal(&self) -> bool {
        self.reads.is_empty() && !self.has_keys() || literal_result::may_be_literal(&self.tree)
    }

    /// Whether the CEL expression reads request values that are hidden from operators: token
    /// claims, client certificate fields, headers, cookies or query parameters.
    pub fn reads_hidden_values(&self) -> bool {
        self.reads.iter().any(|read| {
            matches!(
                read.input,
                Input::Claim(_) | Input::Certificate(_) | Input::Sent(_)
            )
        })
    }

    /// Whether a regular expression in this CEL expression contains a backspace character, which is
    /// what CEL and TOML strings make of `\b`.
    pub fn has_backspace_in_pattern(&self) -> bool {
        self.patterns
            .iter()
            .any(|pattern| pattern.0.as_str().contains('\u{8}'))
    }

    /// Returns the source text of the CEL expression, even if `Display` hides it because it may
    /// contain a secret.
    pub fn written(&self) -> &str {
        &self.text
    }

    /// Returns the string literals of the expression, without their quotes.
    fn literals(&self) -> impl Iterator<Item = &str> {
        self.text.split(['\'', '"']).skip(1).step_by(2)
    }

    /// Whether a path literal in the expression has a raw space or non-ASCII character, which a
    /// request path has percent-encoded.
    pub fn has_unescaped_text(&self) -> bool {
        self.literals().any(|text| {
            text.contains('/')
                && !text.contains('%')
                && !text.bytes().all(|byte| byte.is_ascii_graphic())
        })
    }

    /// Returns `path` with each word that also occurs in the expression's string literals changed
    /// to the letter case used there. The rest keeps its case, because a capture may be compared
    /// with a name.
    pub fn with_own_words(&self, path: &str) -> String {
        let lower = path.to_ascii_lowercase();
        let mut spelled = path.to_string();
        for word in self
            .literals()
            .flat_map(|text| text.split(|sign: char| !sign.is_ascii_alphabetic()))
            .filter(|word| word.len() > 1)
        {
            for (at, _) in lower.match_indices(&word.to_ascii_lowercase()) {
                spelled.replace_range(at..at + word.len(), word);
            }
        }

        spelled
    }

    /// Returns `path` with the letter case that this condition's source text uses, and in lower
    /// case elsewhere: `/ADMIN/X` is `/Admin/x` for `path.startsWith("/Admin")`. On a
    /// case-insensitive route, a caller could otherwise avoid the condition by changing the case.
    pub fn in_own_case(&self, path: &str) -> String {
        let lower = path.to_ascii_lowercase();
        let mut spelled = lower.clone();
        let words = self
            .text
            .split(|sign: char| !sign.is_ascii_alphabetic())
            .filter(|word| word.len() > 1);
        let mut words: Vec<&str> = words.collect();

        // Later ones win: the longer, and those that begin a segment.
        words.sort_by_key(|word| (word.len(), self.text.contains(&format!("/{word}"))));
        for word in words {
            for (at, _) in lower.match_indices(&word.to_ascii_lowercase()) {
                spelled.replace_range(at..at + word.len(), word);
            }
        }

        for (at, _) in lower.match_indices('%') {
            if let Some(escape) = spelled.get_mut(at..at + 3) {
                escape.make_ascii_uppercase();
            }
        }

        spelled
    }

    /// Returns the places where the CEL expression reads a request value without ever testing for
    /// its presence. These reads fail if a request lacks the value.
    pub fn unguarded_reads(&self) -> impl Iterator<Item = &InputRead> {
        let is_guarded = |input: &Input| {
            self.reads
                .iter()
                .any(|other| other.input == *input && other.form != InputForm::Value)
        };

        self.reads
            .iter()
            .filter(move |read| !is_guarded(&read.input))
    }
}

/// Compares expressions without regard to their source location.
impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        (&self.text, self.is_masked, &self.keys) == (&other.text, other.is_masked, &other.keys)
    }
}

impl Eq for Expression {}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_masked {
            "••••"
        } else {
            &self.text
        })
    }
}

impl fmt::Debug for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Expression({self})")
    }
}

impl serde::Serialize for Expression {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
