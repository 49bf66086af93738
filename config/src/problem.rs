//! Configuration errors and warnings (problems), each with its location, a message, and a hint on
//! how to correct it.
//!
//! A problem contains the line that it refers to, so that it can be shown after the file has
//! changed: on a terminal ([`ConfigProblem::render`]) or in an editor ([`ConfigProblem::to_json`]).

pub mod codes;
mod invisible_characters;
mod url_passwords;

pub use codes::explain_code;

use crate::{
    SourceLocation,
    source_text::{SHOWN_LINE_MAX, SourceTexts, Span},
};
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fmt::{self, Write},
    ops::Range,
    path::Path,
    sync::Arc,
};

/// An error or warning about a configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigProblem {
    pub severity: Severity,
    /// The kind of problem. [`explain_code`] explains it.
    pub code: &'static str,
    pub place: SourceLocation,
    /// Number of characters of the line that the problem refers to; at least 1.
    pub length: u32,
    pub message: String,
    /// How to correct the problem.
    pub help: Option<String>,
    /// Other source locations involved in the configuration problem, such as the first of two
    /// definitions.
    pub also: Vec<SourceLocation>,
    /// The source line at `place`, with secrets masked. Empty if there is none, or it is too long.
    pub line: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The configuration cannot be used.
    Error,
    /// The configuration can be used, but probably does not do what is intended.
    Warning,
}

impl ConfigProblem {
    /// Creates the warning that a certificate configured at `place` expires soon.
    pub fn expiring_certificate(place: SourceLocation, message: String) -> Self {
        Self::warning(
            codes::CERTIFICATE_EXPIRES,
            place,
            message,
            "replace the certificate; no restart is needed",
        )
    }

    /// Creates a warning about `client_ca` or `client_crl` of the listener at `place`.
    pub fn client_trust(place: SourceLocation, message: String) -> Self {
        Self::warning(
            codes::CLIENT_TRUST,
            place,
            message,
            "make sure `client_crl` contains the current CRL of every CA in `client_ca`; no \
             restart is needed",
        )
    }

    /// Creates the warning that a node cannot start with the secret in `[cluster] authority`.
    pub fn region_secret(place: SourceLocation, message: String) -> Self {
        Self::warning(
            codes::REGION_SECRET,
            place,
            message,
            "a node will not start with this secret",
        )
    }

    /// Creates a warning about a line of a file in the format of `htpasswd`.
    pub fn password_file(place: SourceLocation, message: String, help: &str) -> Self {
        Self::warning(codes::PASSWORD_FILE, place, message, help)
    }

    /// Creates the warning that a key of the provider at `place` is too small or too large.
    pub fn key_size(place: SourceLocation, message: String) -> Self {
        Self::warning(
            codes::KEY_SIZE,
            place,
            message,
            "configure the issuer to sign with a key of a supported size",
        )
    }

    /// Creates the warning that a file of public keys has a private one.
    pub fn private_key(place: SourceLocation, message: String) -> Self {
        Self::warning(
            codes::INACTIVE_SETTING,
            place,
            message,
            "provide only the public key",
        )
    }

    /// Creates the warning that a path in the definitions of a gRPC service is not served.
    pub fn unmapped_path(place: SourceLocation, message: String, help: &str) -> Self {
        Self::warning(codes::UNMAPPED_PATH, place, message, help)
    }

    /// Creates the error for a panic while the configuration with the main file `path` was read.
    pub fn reading_failed(path: &Path, why: &str) -> Self {
        let place = SourceLocation {
            file: Arc::new(path.to_path_buf()),
            line: 1,
            column: 1,
        };
        let message = format!("internal error while reading the configuration: {why}");
        let help = "undo the last change, and report this as a bug";
        Self::error(codes::READING_FAILED, place, message, help)
    }

    /// Creates an error that a comparison of two configurations has found. It is reported at
    /// `place`, with `other` as a related location.
    pub fn error_beside(
        code: &'static str,
        place: SourceLocation,
        other: SourceLocation,
        message: String,
        help: &str,
    ) -> Self {
        Self {
            also: vec![other],
            ..Self::error(code, place, message, help)
        }
    }

    pub fn error(code: &'static str, place: SourceLocation, message: String, help: &str) -> Self {
        Self {
            severity: Severity::Error,
            ..Self::warning(code, place, message, help)
        }
    }

    fn warning(code: &'static str, place: SourceLocation, message: String, help: &str) -> Self {
        Self {
            severity: Severity::Warning,
            code,
            place,
            length: 1,
            message,
            help: Some(help.to_string()),
            also: Vec::new(),
            line: String::new(),
        }
    }

    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// Summarizes errors in one line: the first error, and the number of the others.
    pub fn summary<'p>(errors: impl IntoIterator<Item = &'p Self>) -> String {
        let mut errors = errors.into_iter();
        let first = errors
            .next()
            .map(|problem| format!("{} {} {}", problem.place, problem.code, problem.message));
        let more = Some(errors.count())
            .filter(|more| *more > 0)
            .map(|more| format!(" (and {more} more)"));
        first.unwrap_or_default() + &more.unwrap_or_default()
    }

    /// Formats the problem for a terminal: place and message, the line with the part underlined,
    /// and the correction.
    pub fn render(&self) -> String {
        let mut text = format!("{}  {} {}\n", self.place, self.code, self.message);
        let also: Vec<String> = self
            .also
            .iter()
            .map(|place| format!("also {place}"))
            .collect();
        let also = also.join(", ");

        if self.line.is_empty() {
            if !also.is_empty() {
                text += &format!("   {also}\n");
            }
        } else {
            let number = self.place.line.to_string();
            let margin = " ".repeat(number.len());

            // Tabs are kept, so that the carets are aligned whatever the width of a tab.
            let indent: String = self
                .line
                .chars()
                .take(self.place.column as usize - 1)
                .map(|c| if c == '\t' { '\t' } else { ' ' })
                .collect();

            let carets = "^".repeat(self.length as usize);
            text += &format!(
                "   {number} | {}\n   {margin} | {indent}{carets}",
                self.line
            );
            text += if also.is_empty() { "" } else { " " };
            text += &also;
            text.push('\n');
        }

        let help = self
            .help
            .as_deref()
            .map(|help| format!("{help}.  "))
            .unwrap_or_default();

        // Writing to a string cannot fail.
        let _ = writeln!(text, "   help: {help}shoal error {}", self.code);
        text
    }

    /// Returns a diagnostic of the Language Server Protocol 3.17, with the path of the file as
    /// `uri`.
    pub fn to_json(&self) -> Value {
        let start = self.place.column as usize - 1;
        let wide = |characters: usize| {
            self.line
                .chars()
                .take(characters)
                .map(char::len_utf16)
                .sum::<usize>()
        };

        // A problem can lie after the end of the line, such as a missing bracket. There are no
        // characters to measure there.
        let beyond =
            (start + self.length as usize).saturating_sub(self.line.chars().count().max(start));
        let end = wide(start + self.length as usize).max(wide(start))
            + if self.line.is_empty() { 0 } else { beyond };
        let line = self.place.line - 1;

        let related: Vec<Value> = self
            .also
            .iter()
            .map(|place| {
                let at = json!({ "line": place.line - 1, "character": place.column - 1 });
                json!({
                    "location": {
                        "uri": place.file.display().to_string(),
                        "range": { "start": at, "end": at },
                    },
                    "message": "also here",
                })
            })
            .collect();

        json!({
            "uri": self.place.file.display().to_string(),
            "range": {
                "start": { "line": line, "character": wide(start) },
                "end": { "line": line, "character": end },
            },
            "severity": match self.severity { Severity::Error => 1, Severity::Warning => 2 },
            "code": self.code,
            "source": "shoal",
            "message": match &self.help {
                Some(help) => format!("{}; {help}", self.message),
                None => self.message.clone(),
            },
            "relatedInformation": related,
        })
    }
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render())
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.object() {
            Some(object) => f.write_str(&object),
            None => write!(f, "{}:{}:{}", self.file.display(), self.line, self.column),
        }
    }
}

/// A configuration error or warning whose locations are still byte ranges, as used while files are
/// being read.
#[derive(Clone, Debug)]
pub struct SpannedProblem {
    severity: Severity,
    code: &'static str,
    at: Span,
    message: String,
    help: Option<String>,
    also: Vec<Span>,
    /// The location and source line of the problem, if it is in another file that the configuration
    /// names at `at`.
    in_file: Option<Box<(SourceLocation, String)>>,
}

impl SpannedProblem {
    #[cold]
    pub fn help(&mut self, help: impl Into<String>) -> &mut Self {
        self.help = Some(help.into());
        self
    }

    pub fn help_if(&mut self, help: Option<String>) -> &mut Self {
        self.help = help;
        self
    }

    pub fn also(&mut self, at: Span) -> &mut Self {
        self.also.push(at);
        self
    }

    /// Reduces a configuration problem to its code and location if it is about a value from an
    /// environment variable or a local file. Otherwise a read-only operator could learn a secret by
    /// having a proposed configuration checked that refers to it at any key.
    fn withhold_external_value(&mut self, texts: &SourceTexts) {
        let mut places = [&self.at].into_iter().chain(&self.also);
        if !places.any(|at| texts.document_of(at.file).is_some() && texts.is_external(*at)) {
            return;
        }

        let message = if self.severity == Severity::Error {
            "a value from an environment variable or a file on the node is invalid"
        } else {
            "a value from an environment variable or a file on the node may not work as intended"
        };

        self.message = message.into();
        self.help = Some(
            "the value is hidden because it may be a secret; for details, run `shoal check FILE` \
             where the value is available"
                .into(),
        );

        if let Some(found) = &mut self.in_file {
            found.1.clear();
        }
    }
}

/// The problems found so far.
#[derive(Debug, Default)]
pub struct ProblemList {
    all: Vec<SpannedProblem>,
    errors: usize,
    /// The codes of errors that count only as warnings.
    pub tolerated: &'static [&'static str],
}

impl ProblemList {
    #[cold]
    pub fn error(
        &mut self,
        code: &'static str,
        at: Span,
        message: impl Into<String>,
    ) -> &mut SpannedProblem {
        if self.tolerated.contains(&code) {
            return self.warning(code, at, message);
        }

        self.errors += 1;
        self.push(Severity::Error, code, at, message.into())
    }

    /// Reports a setting that has no effect. That is an error with `code` if its line is wrong
    /// (`is_mistake`), and a warning if the line may be right for another node or route.
    #[cold]
    pub fn ineffective(
        &mut self,
        is_mistake: bool,
        code: &'static str,
        at: Span,
        message: impl Into<String>,
    ) -> &mut SpannedProblem {
        if is_mistake {
            self.error(code, at, message)
        } else {
            self.warning(codes::INACTIVE_SETTING, at, message)
        }
    }

    #[cold]
    pub fn warning(
        &mut self,
        code: &'static str,
        at: Span,
        message: impl Into<String>,
    ) -> &mut SpannedProblem {
        self.push(Severity::Warning, code, at, message.into())
    }

    /// Reports a mistake in `text`, the content of a file that the configuration refers to at the
    /// span `at`.
    pub fn error_in_file(
        &mut self,
        code: &'static str,
        at: Span,
        path: &Path,
        text: &str,
        mistake: FileMistake,
    ) {
        let line = crate::strip_bom(text)
            .lines()
            .nth(mistake.line - 1)
            .filter(|line| line.len() <= SHOWN_LINE_MAX)
            .unwrap_or_default();
        let place = SourceLocation {
            file: Arc::new(path.to_path_buf()),
            line: mistake.line as u32,
            column: mistake.column as u32,
        };

        let line = line.replace(|c: char| c.is_control() && c != '\t', " ");
        self.error(code, at, mistake.message)
            .help(mistake.help)
            .also(at)
            .in_file = Some(Box::new((place, line)));
    }

    fn push(
        &mut self,
        severity: Severity,
        code: &'static str,
        at: Span,
        message: String,
    ) -> &mut SpannedProblem {
        self.all.push(SpannedProblem {
            severity,
            code,
            at,
            message,
            help: None,
            also: Vec::new(),
            in_file: None,
        });

        self.all.last_mut().expect("a problem was just pushed")
    }

    /// Number of errors. Comparing it before and after reading a value shows whether the value has
    /// errors.
    pub fn errors(&self) -> usize {
        self.errors
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Returns the configuration problems from index `from` on.
    pub fn since(&self, from: usize) -> &[SpannedProblem] {
        &self.all[from..]
    }

    /// Removes the configuration problems from index `from` on.
    pub fn truncate(&mut self, from: usize) {
        self.errors -= self
            .all
            .drain(from..)
            .filter(|problem| problem.severity == Severity::Error)
            .count();
    }

    /// Removes the configuration problems whose location and related locations meet `is_dropped`.
    pub fn drop_at(&mut self, is_dropped: impl Fn(Span, &[Span]) -> bool) {
        self.all
            .retain(|problem| !is_dropped(problem.at, &problem.also));
        self.errors = self
            .all
            .iter()
            .filter(|problem| problem.severity == Severity::Error)
            .count();
    }

    /// Swaps each configuration problem's main source location with a related one, if only the
    /// related one meets `is_preferred`. Returns whether any was swapped.
    pub fn prefer_places(&mut self, is_preferred: impl Fn(Span) -> bool) -> bool {
        let mut has_moved = false;
        for problem in self
            .all
            .iter_mut()
            .filter(|problem| !is_preferred(problem.at) && problem.in_file.is_none())
        {
            if let Some(other) = problem.also.iter_mut().find(|at| is_preferred(**at)) {
                std::mem::swap(other, &mut problem.at);
                has_moved = true;
            }
        }

        has_moved
    }

    /// Appends `text` to the messages of the configuration problems from index `from` on.
    pub fn add_to_messages(&mut self, from: usize, text: &str) {
        for problem in &mut self.all[from..] {
            problem.message += text;
        }
    }

    pub fn extend(&mut self, problems: &[SpannedProblem]) {
        self.errors += problems
            .iter()
            .filter(|problem| problem.severity == Severity::Error)
            .count();
        self.all.extend_from_slice(problems);
    }

    /// Among the configuration problems from index `from` on, removes the warnings whose location
    /// and code are in `earlier`, whatever their message. Adds the locations and codes of the
    /// remaining ones to `earlier`.
    pub fn drop_repeated_warnings(
        &mut self,
        from: usize,
        earlier: &mut BTreeSet<(Span, &'static str)>,
    ) {
        let mut new = self.all.split_off(from);
        new.retain(|problem| {
            problem.severity == Severity::Error || !earlier.contains(&(problem.at, problem.code))
        });
        earlier.extend(new.iter().map(|problem| (problem.at, problem.code)));
        self.all.append(&mut new);
    }

    /// Returns the problems in the order of files and places. Each is there once, although a
    /// mistake in `[defaults]` is found at each route.
    pub fn into_problems(mut self, texts: &SourceTexts) -> Vec<ConfigProblem> {
        self.all.sort_by_cached_key(|problem| {
            (texts.order(problem.at.file), problem.at, problem.severity)
        });
        for problem in &mut self.all {
            problem.withhold_external_value(texts);
        }

        let mut seen = BTreeSet::new();
        self.all
            .retain(|problem| seen.insert((problem.at, problem.code, problem.message.clone())));

        let convert = |problem: SpannedProblem| {
            let length = if problem.in_file.is_some() {
                1
            } else {
                texts.length(problem.at)
            };

            let (place, line) = problem.in_file.map_or_else(
                || (texts.place(problem.at), texts.masked_line(problem.at)),
                |found| *found,
            );
            let invisible = invisible_characters::describe(&line, place.column);
            let message = shown(&problem.message);
            ConfigProblem {
                severity: problem.severity,
                code: problem.code,
                place,
                length,
                message: match invisible {
                    Some(found) => format!("{message} ({found})"),
                    None => message,
                },
                help: problem.help.as_deref().map(shown),
                also: problem.also.into_iter().map(|at| texts.place(at)).collect(),
                line: url_passwords::mask(&line),
            }
        };

        self.all.into_iter().map(convert).collect()
    }
}

/// Returns a message without passwords, and without its middle if it quotes a long value.
fn shown(message: &str) -> String {
    const END_MAX: usize = 1_000;

    let masked = url_passwords::mask(message);
    if masked.len() <= 2 * END_MAX {
        return masked;
    }

    let start = &masked[..masked.floor_char_boundary(END_MAX)];
    let end = &masked[masked.ceil_char_boundary(masked.len() - END_MAX)..];
    format!("{start}…{end}")
}

/// A mistake in a file that is not TOML. Lines and columns count from 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileMistake {
    pub line: usize,
    pub column: usize,
    pub message: String,
    pub help: String,
}

impl FileMistake {
    pub(crate) fn at_offset(
        text: &str,
        offset: usize,
        message: String,
        help: impl Into<String>,
    ) -> Self {
        let before = text.get(..offset).unwrap_or(text);
        let column = before
            .rsplit('\n')
            .next()
            .unwrap_or_default()
            .chars()
            .count()
            + 1;

        Self {
            line: before.matches('\n').count() + 1,
            column,
            message,
            help: help.into(),
        }
    }

    pub(crate) fn from_json(error: &serde_json::Error, what: &str, help: &str) -> Self {
        let text = error.to_string();
        let message = format!(
            "{what}: {}",
            text.split(" at line ").next().unwrap_or(&text)
        );
        Self {
            line: error.line().max(1),
            column: error.column().max(1),
            message,
            help: help.into(),
        }
    }
}

/// An error within a string: where it is, and what would be right.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PatternError {
    pub code: &'static str,
    pub range: Range<usize>,
    pub message: String,
    pub help: String,
}

impl PatternError {
    pub fn new(
        code: &'static str,
        range: Range<usize>,
        message: impl Into<String>,
        help: impl Into<String>,
    ) -> Self {
        Self {
            code,
            range,
            message: message.into(),
            help: help.into(),
        }
    }

    /// Shifts the error's range, for a string that is part of a longer one.
    pub(crate) fn shifted(mut self, by: usize) -> Self {
        self.range = self.range.start + by..self.range.end + by;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn ambiguous_routes() -> ConfigProblem {
        let file = Arc::new(PathBuf::from("shop.toml"));
        ConfigProblem {
            severity: Severity::Error,
            code: "E2041",
            place: SourceLocation {
                file: Arc::clone(&file),
                line: 41,
                column: 9,
            },
            length: 6,
            message: "two routes match the same requests".to_string(),
            help: Some("give one a method".to_string()),
            also: vec![SourceLocation {
                file,
                line: 87,
                column: 9,
            }],
            line: "\t𝛑 tch = \"/v1\"".to_string(),
        }
    }

    #[test]
    fn the_carets_are_below_the_part_that_is_wrong() {
        assert_eq!(
            ambiguous_routes().render(),
            "shop.toml:41:9  E2041 two routes match the same requests\n   41 | \t𝛑 tch = \
             \"/v1\"\n      | \t       ^^^^^^ also shop.toml:87:9\n   help: give one a method.  \
             shoal error E2041\n"
        );
    }

    #[test]
    fn editors_get_ranges_in_utf16_units_from_zero() {
        let diagnostic = ambiguous_routes().to_json();
        assert_eq!(
            diagnostic["range"],
            json!({
                "start": { "line": 40, "character": 9 },
                "end": { "line": 40, "character": 15 },
            })
        );
        assert_eq!(
            diagnostic["relatedInformation"][0]["location"]["range"]["start"],
            json!({ "line": 86, "character": 8 })
        );
        assert_eq!(
            (&diagnostic["severity"], &diagnostic["code"]),
            (&json!(1), &json!("E2041"))
        );
    }
}
