//! Reports each syntax error once, and keeps the rest of the file usable.
//!
//! After one missing bracket, a parser reports errors for everything that follows. So the text is
//! split into statements (headers, and keys with their values). The first error is attributed to
//! the statement that is not valid TOML by itself. That statement is replaced with spaces, and the
//! rest is parsed again.

use std::ops::Range;
use toml::de::DeTable;

/// The most syntax errors to report. Each costs a parse of the whole file.
const FAULTS_MAX: usize = 50;

/// A statement that is not valid TOML.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyntaxFault {
    pub at: Range<usize>,
    pub message: String,
    pub help: Option<String>,
    /// For a duplicate TOML key or table header: the byte range of its first occurrence.
    pub first_occurrence: Option<Range<usize>>,
    pub duplicate: bool,
}

/// A TOML file whose statements with syntax errors are blanked out, so that the rest can be parsed,
/// together with these errors.
#[derive(Debug)]
pub struct RecoveredToml {
    /// The file with every faulty statement replaced by spaces; valid TOML.
    pub text: String,
    pub faults: Vec<SyntaxFault>,
    /// The TOML sections that contain syntax errors, each from its table header to the next.
    pub damaged: Vec<Range<usize>>,
    /// Whether a TOML table header could not be parsed. Definitions may then seem to be missing.
    pub lost_header: bool,
}

impl RecoveredToml {
    pub fn new(text: &str) -> Self {
        let mut parsed = Self {
            text: text.to_string(),
            faults: Vec::new(),
            damaged: Vec::new(),
            lost_header: false,
        };
        while let Some(error) = first_error(&parsed.text) {
            if parsed.faults.len() == FAULTS_MAX {
                parsed.blank(0..text.len());
                parsed.lost_header = true;
                break;
            }
            parsed.record_fault(text, error);
        }

        parsed
    }

    /// Records an error for the statement that caused it, and blanks that statement.
    fn record_fault(&mut self, original: &str, error: TomlError) {
        let lines = lines(&self.text);
        let faulty_lines = faulty_lines(&self.text, &lines, &error);
        let statement = byte_range(&lines, &faulty_lines);
        let kind = kind(&self.text[lines[faulty_lines.start].clone()]);
        let separate_error = if error.is_duplicate() || statement.contains(&error.at.start) {
            None
        } else {
            // If the parser noticed the error after the statement, parsing the statement alone
            // gives the better message.
            first_error(&self.text[statement.clone()]).map(|inner| TomlError {
                at: inner.at.start + statement.start..inner.at.end + statement.start,
                ..inner
            })
        };

        let error = separate_error.unwrap_or(error);

        // Something missing at the end is reported directly after the last character of the
        // statement.
        let end = statement.start + self.text[statement.clone()].trim_end().len();
        let at = if error.at.start > end {
            end..end
        } else {
            error.at.start..error.at.end.clamp(error.at.start, end.max(error.at.start))
        };

        let section = section(&self.text, &lines, faulty_lines.start);
        let first_occurrence = if error.is_duplicate() {
            first_occurrence(original, &self.text, &lines, &faulty_lines, &section, kind)
        } else {
            None
        };

        let blanked = if kind == Some(StatementKind::Header) {
            byte_range(&lines, &section)
        } else {
            statement
        };

        self.lost_header |= kind == Some(StatementKind::Header) && !error.is_duplicate();
        self.faults
            .push(error.fault(at, &self.text, first_occurrence));
        self.damaged.push(byte_range(&lines, &section));
        self.blank(blanked);
    }

    fn blank(&mut self, range: Range<usize>) {
        let blank: String = self.text[range.clone()]
            .chars()
            .flat_map(|c| std::iter::repeat_n(if c == '\n' { '\n' } else { ' ' }, c.len_utf8()))
            .collect();
        self.text.replace_range(range, &blank);
    }
}

struct TomlError {
    at: Range<usize>,
    message: String,
}

impl TomlError {
    fn is_duplicate(&self) -> bool {
        self.message == "duplicate key"
    }

    fn fault(
        self,
        at: Range<usize>,
        text: &str,
        first_occurrence: Option<Range<usize>>,
    ) -> SyntaxFault {
        let word = text[at.clone()].trim();
        let (message, help) = if self.is_duplicate() {
            (
                format!("duplicate key `{word}`"),
                Some("remove or rename one of the duplicates".to_string()),
            )
        } else if word.starts_with(|c: char| c.is_alphabetic()) && !self.message.contains("key") {
            // The value may be a secret.
            ("invalid value; strings must be quoted".to_string(), None)
        } else if self.message.starts_with("string values must be quoted") && word.is_empty() {
            ("missing value".to_string(), None)
        } else {
            (self.message.clone(), None)
        };

        SyntaxFault {
            at,
            message,
            help,
            first_occurrence,
            duplicate: self.is_duplicate(),
        }
    }
}

fn first_error(text: &str) -> Option<TomlError> {
    let (_, errors) = DeTable::parse_recoverable(text);
    errors
        .into_iter()
        .map(|error| TomlError {
            at: error.span().unwrap_or_default(),
            message: error.message().to_string(),
        })
        .min_by_key(|error| error.at.start)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StatementKind {
    Header,
    Key,
}

/// Returns the kind of TOML statement that a line begins, judged without context. `None` if it
/// continues the statement above.
fn kind(line: &str) -> Option<StatementKind> {
    let line = line.trim();
    let mut inside = line.trim_start_matches('[').trim_start().chars();
    let name = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '"' | '\'');
    if line.starts_with('[') && !line.contains(',') && inside.next().is_some_and(name) {
        return Some(StatementKind::Header);
    }

    let (key, _) = line.split_once('=')?;
    let key = key.trim();
    (!key.is_empty() && key.chars().all(|c| name(c) || c == '.')).then_some(StatementKind::Key)
}

/// Returns the byte range of each line, including its line break.
fn lines(text: &str) -> Vec<Range<usize>> {
    let mut begin = 0;
    let mut lines: Vec<Range<usize>> = text
        .split_inclusive('\n')
        .map(|line| {
            begin += line.len();
            begin - line.len()..begin
        })
        .collect();
    if lines.is_empty() {
        lines.push(0..0);
    }

    lines
}

fn byte_range(lines: &[Range<usize>], range: &Range<usize>) -> Range<usize> {
    lines[range.start].start..lines[range.end - 1].end
}

/// Returns the lines of the statement that caused an error.
fn faulty_lines(text: &str, lines: &[Range<usize>], error: &TomlError) -> Range<usize> {
    let line = lines
        .partition_point(|line| line.start <= error.at.start)
        .max(1)
        - 1;
    let kind_of = |line: usize| kind(&text[lines[line].clone()]);
    let statement = |line: usize| {
        let Some(start) = (0..=line).rev().find(|line| kind_of(*line).is_some()) else {
            return line..line + 1;
        };
        let next = (start + 1..lines.len())
            .find(|line| kind_of(*line).is_some())
            .unwrap_or(lines.len());
        let end = start + statement_length(&text[byte_range(lines, &(start..next))]);

        // A line after the end of a statement that begins none is a statement of its own.
        if line < end {
            start..end
        } else {
            line..line + 1
        }
    };

    let has_error = |range: &Range<usize>| first_error(&text[byte_range(lines, range)]).is_some();

    let here = statement(line);
    if error.is_duplicate() {
        return here;
    }

    // An error at the start of a statement is usually caused by the one above, which does not end.
    let beginning = lines[here.start].start
        + text[lines[here.start].clone()]
            .find(['=', ']'])
            .unwrap_or(0);

    let above = (here.start > 0).then(|| statement(here.start - 1));
    if let Some(above) = above
        && error.at.start <= beginning
        && has_error(&above)
    {
        return above;
    }

    if has_error(&here) {
        return here;
    }

    let mut before = here.start;
    while before > 0 {
        let statement = statement(before - 1);
        if has_error(&statement) {
            return statement;
        }
        before = statement.start;
    }

    here
}

/// Returns the number of lines of the first statement in `text`: up to where its brackets and
/// quotes are closed.
fn statement_length(text: &str) -> usize {
    let mut depth = 0usize;
    let mut block: Option<&str> = None;
    for (index, line) in text.lines().enumerate() {
        let mut rest = line;
        while let Some(c) = rest.chars().next() {
            let mut step = c.len_utf8();
            if let Some(quotes) = block {
                if rest.starts_with(quotes) {
                    block = None;
                    step = quotes.len();
                }
            } else if let Some(quotes) = ["\"\"\"", "'''"]
                .into_iter()
                .find(|quotes| rest.starts_with(quotes))
            {
                block = Some(quotes);
                step = quotes.len();
            } else {
                match c {
                    '[' | '{' => depth += 1,
                    ']' | '}' => depth = depth.saturating_sub(1),
                    '#' => break,
                    '"' | '\'' => step += rest[1..].find(c).map_or(rest.len() - 1, |end| end + 1),
                    _ => {}
                }
            }

            rest = &rest[step..];
        }

        if depth == 0 && block.is_none() {
            return index + 1;
        }
    }

    text.lines().count()
}

/// Returns the lines of the TOML section that contains a line, from its table header to the next.
fn section(text: &str, lines: &[Range<usize>], line: usize) -> Range<usize> {
    let header = |line: &usize| kind(&text[lines[*line].clone()]) == Some(StatementKind::Header);
    let start = (0..=line).rev().find(header).unwrap_or(0);
    let end = (line + 1..lines.len()).find(header).unwrap_or(lines.len());
    start..end
}

/// Returns the first occurrence of a duplicate TOML table header, or of a duplicate key in the same
/// section.
fn first_occurrence(
    original: &str,
    text: &str,
    lines: &[Range<usize>],
    faulty_lines: &Range<usize>,
    section: &Range<usize>,
    kind_of: Option<StatementKind>,
) -> Option<Range<usize>> {
    let name = |line: &Range<usize>| -> String {
        let line = &text[line.clone()];
        let name = match kind_of {
            Some(StatementKind::Header) => line
                .split('#')
                .next()
                .unwrap_or_default()
                .trim()
                .trim_matches(['[', ']']),
            _ => line.split('=').next().unwrap_or_default(),
        };

        name.chars()
            .filter(|c| !c.is_whitespace() && !matches!(c, '"' | '\''))
            .collect()
    };

    let wanted = name(&lines[faulty_lines.start]);
    let from = if kind_of == Some(StatementKind::Header) {
        0
    } else {
        section.start
    };

    let line = (from..faulty_lines.start).find(|line| {
        kind(&text[lines[*line].clone()]) == kind_of && name(&lines[*line]) == wanted
    })?;
    let begin = lines[line].start;
    let written = &original[lines[line].clone()];
    let indent = written.len() - written.trim_start_matches([' ', '\t', '[']).len();
    let end = written
        .find(['=', ']'])
        .map_or(written.len(), |end| written[..end].trim_end().len());
    Some(begin + indent..begin + end.max(indent))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts the syntax errors in `text` (`faults`, each as `line:column message`) and the lines
    /// that are not blanked out (`left`).
    fn check(text: &str, faults: &[&str], left: &[&str]) {
        let parsed = RecoveredToml::new(text);
        let found: Vec<String> = parsed
            .faults
            .iter()
            .map(|fault| {
                let line = text[..fault.at.start].matches('\n').count() + 1;
                let column =
                    fault.at.start - text[..fault.at.start].rfind('\n').map_or(0, |at| at + 1) + 1;
                format!("{line}:{column} {}", fault.message)
            })
            .collect();
        assert_eq!(found, faults, "{text}");
        assert!(DeTable::parse(&parsed.text).is_ok(), "{text}");

        let remaining: Vec<&str> = parsed
            .text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();
        assert_eq!(remaining, left, "{text}");
        assert_eq!(parsed.text.len(), text.len());
    }

    #[test]
    fn a_valid_file_is_not_changed() {
        check(
            "a = 1\n[s]\nb = [\n 1,\n]\n",
            &[],
            &["a = 1", "[s]", "b = [", "1,", "]"],
        );
    }

    #[test]
    fn an_unclosed_value_is_reported_where_it_should_end() {
        check(
            "a = [\"x\"\nb = 1\n[s]\nd = 1\n",
            &["1:9 unclosed array, expected `]`"],
            &["b = 1", "[s]", "d = 1"],
        );
        check(
            "a = [1,\n 2\n\n[[s]]\nd = 1\n",
            &["2:3 unclosed array, expected `]`"],
            &["[[s]]", "d = 1"],
        );
        check(
            "a = { x = 1\n[t]\nc = 1\n",
            &["1:12 unclosed inline table, expected `}`"],
            &["[t]", "c = 1"],
        );
        check(
            "a = \"x\nb = 1\n",
            &["1:7 invalid basic string, expected `\"`"],
            &["b = 1"],
        );
        check(
            "a = 1\nb = \"\"\"x\nc = 1\n",
            &["2:9 invalid multi-line basic string, expected `\"`"],
            &["a = 1", "c = 1"],
        );
        check("a = [1,", &["1:8 unclosed array, expected `]`"], &[]);
    }

    #[test]
    fn every_error_is_reported_once() {
        check(
            "a =\nb\nc = nope\n= 3\nd = 1\n",
            &[
                "1:4 missing value",
                "2:2 key with no value, expected `=`",
                "3:5 invalid value; strings must be quoted",
                "4:1 unquoted keys cannot be empty, expected letters, numbers, `-`, `_`",
            ],
            &["d = 1"],
        );
    }

    #[test]
    fn a_section_with_an_invalid_header_is_removed() {
        let text = "[s\na = 1\n[t]\nb = 2\n";
        check(
            text,
            &["1:3 unclosed table, expected `]`"],
            &["[t]", "b = 2"],
        );
        assert!(RecoveredToml::new(text).lost_header);
    }

    #[test]
    fn a_duplicate_names_the_first_occurrence() {
        let text = "[ s ]\na = 1\na = 2\n[t]\n[\"s\"]\nb = 2\n";
        check(
            text,
            &["3:1 duplicate key `a`", "5:2 duplicate key `\"s\"`"],
            &["[ s ]", "a = 1", "[t]"],
        );

        let first_occurrence: Vec<_> = RecoveredToml::new(text)
            .faults
            .into_iter()
            .map(|fault| fault.first_occurrence.map(|at| &text[at]))
            .collect();
        assert_eq!(first_occurrence, [Some("a"), Some("s")]);
    }
}
