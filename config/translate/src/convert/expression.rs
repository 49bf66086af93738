//! Translates a PCRE regular expression, which may match anywhere in a path, into a `path_regex`,
//! which has to match the whole percent-encoded path.

use super::paths::{ENCODED, Paths, encode, escape, is_plain};
use regex::Regex;
use std::collections::BTreeMap;

const LENGTH_MAX: usize = 2_000;

pub(crate) struct PathExpression {
    /// The paths that the regular expression matches. Its group 1 becomes the path capture `g1`,
    /// and so on.
    pub(crate) paths: Paths,
    /// The name of the path capture for each group of the original regular expression, by the
    /// group's number or name.
    pub(crate) captures: BTreeMap<String, String>,
    /// Whether `paths` matches exactly the paths that the original regular expression does. If not,
    /// it matches at least those.
    pub(crate) is_exact: bool,
}

/// The regular expression suffix that matches whatever follows the matched part of a path.
const ANY_END: &str = ".*";

/// Translates a regular expression of nginx, which searches the decoded path.
pub(crate) fn of_nginx(pattern: &str, ignores_case: bool) -> PathExpression {
    translate(pattern, ignores_case, ANY_END, true)
}

/// Returns the paths of an nginx regular expression that only lists literal strings, such as
/// `^/(a|b)/`.
pub(super) fn listed_paths(pattern: &str) -> Option<Vec<Paths>> {
    let mut rest =
        Some(pattern).filter(|it| it.len() <= LENGTH_MAX && !it.contains([BEGIN, END, ANY]))?;
    let texts = listed_texts(&mut rest)?;
    if !rest.is_empty() {
        return None;
    }

    let paths = |text: &String| {
        let text = text.strip_prefix(BEGIN)?;
        let open = text
            .trim_end_matches(END)
            .strip_suffix(ANY)
            .or(Some(text).filter(|text| !text.ends_with(END)));

        let path = open.unwrap_or(text.trim_end_matches(END));
        let encoded = Some(encode(path)).filter(|it| {
            it.starts_with('/') && is_plain(it) && !path.contains([BEGIN, END, ANY])
        })?;
        Some(if open.is_some() {
            Paths::Prefix(encoded)
        } else {
            Paths::Exact(encoded)
        })
    };

    texts.iter().map(paths).collect()
}

/// The marker for `^` when a regular expression is expanded into a list of strings.
const BEGIN: char = '\u{1}';
/// The marker for `$` when a regular expression is expanded into a list of strings.
const END: char = '\u{2}';
/// The marker for `.*` when a regular expression is expanded into a list of strings.
const ANY: char = '\u{3}';

const LISTED_MAX: usize = 32;

/// Reads the alternatives of a regular expression up to the end of their group, and returns the
/// strings that they match.
fn listed_texts(rest: &mut &str) -> Option<Vec<String>> {
    let mut all = Vec::new();
    let mut texts = vec![String::new()];
    while let Some(next) = rest.chars().next().filter(|next| *next != ')') {
        *rest = &rest[next.len_utf8()..];
        let mut take = |start: &str| {
            rest.strip_prefix(start)
                .map(|after| *rest = after)
                .is_some()
        };

        let mut pieces = match next {
            '|' => {
                all.extend(std::mem::replace(&mut texts, vec![String::new()]));
                continue;
            }
            '(' => {
                take("?:");
                let inner = listed_texts(rest)?;
                *rest = rest.strip_prefix(')')?;
                inner
            }
            '\\' => {
                let escaped = rest.chars().next().filter(char::is_ascii_punctuation)?;
                *rest = &rest[1..];
                vec![escaped.into()]
            }
            '^' => vec![BEGIN.into()],
            '$' => vec![END.into()],
            '.' if take("*") => vec![ANY.into()],
            '.' | '[' | '{' | '*' | '+' | '?' => return None,
            literal => vec![literal.into()],
        };

        if let Some(after) = rest.strip_prefix('?') {
            *rest = after;
            pieces.push(String::new());
        }

        texts = texts
            .iter()
            .flat_map(|text| pieces.iter().map(move |piece| format!("{text}{piece}")))
            .collect();

        if all.len() + texts.len() > LISTED_MAX {
            return None;
        }
    }

    Some([all, texts].concat())
}

/// Translates a regular expression of Kong, which matches the start of the encoded path. With
/// `strips`, the remainder of the path becomes the capture `rest`.
pub(super) fn of_kong(pattern: &str, strips: bool) -> PathExpression {
    translate(
        &format!("^{}", pattern.trim_start_matches('^')),
        false,
        if strips { "/?(?<rest>.*)" } else { ANY_END },
        false,
    )
}

/// Translates a PCRE pattern into one that matches a whole path. `end` is added unless the
/// expression reaches the end of the path itself.
fn translate(pattern: &str, ignores_case: bool, end: &str, is_decoded: bool) -> PathExpression {
    let mut reader = Reader {
        rest: pattern.strip_prefix('^').unwrap_or(pattern),
        is_decoded,
        is_exact: true,
        ..Reader::default()
    };
    let is_read = pattern.len() <= LENGTH_MAX && reader.read().is_some();
    let is_anchored = pattern.starts_with('^') && !reader.has_alternatives && is_read;
    let start = if is_anchored && !ignores_case && reader.start.starts_with('/') {
        reader.start
    } else {
        "/".into()
    };

    let mut regex = if ignores_case { "(?i)" } else { "" }.to_string();
    if !is_anchored {
        // Groups have to take the first place that fits.
        regex += if reader.groups > 0 { ".*?" } else { ".*" };
    }

    let text = reader.text;
    regex += &match text.strip_suffix('$') {
        _ if reader.has_alternatives => format!(
            "(?:{}{text}){end}",
            if pattern.starts_with('^') { "^" } else { "" }
        ),
        Some(text) if reader.ends_with_anchor && end == ANY_END => text.into(),
        _ if end == ANY_END && text.ends_with(">.*)") => text,
        _ => text + end,
    };

    if is_read && Regex::new(&regex).is_ok() {
        return PathExpression {
            paths: Paths::Regex { start, regex },
            captures: reader.captures,
            is_exact: reader.is_exact,
        };
    }

    PathExpression {
        paths: Paths::prefix(&start),
        captures: BTreeMap::new(),
        is_exact: false,
    }
}

#[derive(Default)]
struct Reader<'a> {
    rest: &'a str,
    is_decoded: bool,
    text: String,
    /// The literal prefix of the regular expression.
    start: String,
    /// Whether the parser is past the literal prefix of the regular expression.
    start_has_ended: bool,
    groups: usize,
    captures: BTreeMap<String, String>,
    /// For each open group of the regular expression: its offset in `text`, if it is a lookahead or
    /// lookbehind.
    open: Vec<Option<usize>>,
    /// Whether the expression has a `|` outside all groups.
    has_alternatives: bool,
    ends_with_anchor: bool,
    is_exact: bool,
}

impl Reader<'_> {
    /// Reads and translates the rest of the PCRE regular expression. Returns `None` if it is
    /// invalid.
    fn read(&mut self) -> Option<()> {
        while let Some(next) = self.next() {
            self.ends_with_anchor = next == '$';
            match next {
                '\\' => match self.next()? {
                    class @ ('d' | 'D' | 'w' | 'W' | 's' | 'S') => {
                        self.class(&format!("\\{class}"))?
                    }
                    'b' => self.other("\\b"),
                    'z' | 'Z' => self.other("$"),
                    unknown if unknown.is_ascii_alphanumeric() => self.anything(),
                    literal => self.literal(literal),
                },
                '.' => self.class(".")?,
                '[' => {
                    let class = self.bracket_class()?;
                    self.class(&class)?;
                }
                '(' => self.open_group()?,
                ')' => match self.open.pop()? {
                    // Without its condition, the expression matches more.
                    Some(begin) => self.text.truncate(begin),
                    None => self.other(")"),
                },
                '|' => {
                    self.has_alternatives |= self.open.is_empty();
                    self.other("|");
                }
                '{' if self.rest.starts_with(|it: char| it.is_ascii_digit()) => {
                    let (count, rest) = self.rest.split_once('}')?;
                    self.rest = rest;
                    self.repetition(&format!("{{{count}}}"));
                }
                '*' | '+' | '?' => self.repetition(&next.to_string()),
                '^' | '$' => self.other(&next.to_string()),
                literal => self.literal(literal),
            }
        }

        self.open.is_empty().then_some(())
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn take(&mut self, start: &str) -> bool {
        self.rest
            .strip_prefix(start)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn other(&mut self, text: &str) {
        self.start_has_ended = true;
        self.text += text;
    }

    fn anything(&mut self) {
        self.is_exact = false;
        self.other("(?:.*)");
    }

    fn literal(&mut self, literal: char) {
        let encoded = if self.is_decoded {
            encode(&literal.to_string())
        } else {
            literal.to_string()
        };

        let is_repeated = self.rest.starts_with(['*', '+', '?', '{']);
        self.start_has_ended |= is_repeated;
        if !self.start_has_ended {
            self.start += &encoded;
        }

        self.text += &if is_repeated && encoded.len() > 1 {
            format!("(?:{encoded})")
        } else {
            escape(&encoded)
        };
    }

    fn repetition(&mut self, text: &str) {
        // One that gives nothing back matches less.
        self.is_exact &= !self.take("+");
        self.other(text);
    }

    fn open_group(&mut self) -> Option<()> {
        if ["?=", "?!", "?<=", "?<!"]
            .iter()
            .any(|start| self.take(start))
        {
            self.is_exact = false;
            self.start_has_ended = true;
            self.open.push(Some(self.text.len()));
            return Some(());
        }

        if self.take("?i)") {
            self.other("(?i)");
            return Some(());
        }

        self.open.push(None);
        if let Some(start) = ["?:", "?i:"].iter().find(|start| self.take(start)) {
            self.other(&format!("({start}"));
            return Some(());
        }

        self.groups += 1;
        let capture = format!("g{}", self.groups);
        if self.take("?<") || self.take("?P<") {
            let (name, rest) = self.rest.split_once('>')?;
            self.rest = rest;
            self.captures
                .insert(name.to_ascii_lowercase(), capture.clone());
        }

        self.other(&format!("(?<{capture}>"));
        self.captures.insert(self.groups.to_string(), capture);

        (!self.rest.starts_with('?')).then_some(())
    }

    /// Reads a character class after its `[`, and escapes the characters that are special only to
    /// the `regex` crate.
    fn bracket_class(&mut self) -> Option<String> {
        let mut class = if self.take("^") { "[^" } else { "[" }.to_string();
        let empty = class.len();
        loop {
            match self.next()? {
                ']' if class.len() > empty => return Some(class + "]"),
                '[' if self.rest.starts_with(':') => {
                    let (name, rest) = self.rest.split_once(']')?;
                    self.rest = rest;
                    class += &format!("[{name}]");
                }
                '\\' => match self.next()? {
                    letter if letter.is_ascii_alphanumeric() => class.extend(['\\', letter]),
                    literal => class += &regex::escape(&literal.to_string()),
                },
                '-' if class.ends_with('-')
                    || ["\\w", "\\d", "\\s"].iter().any(|end| class.ends_with(end)) =>
                {
                    class += "\\-"
                }
                special @ ('[' | ']' | '&' | '~') => class.extend(['\\', special]),
                other => class.push(other),
            }
        }
    }

    /// Translates a character class so that it also matches percent-encoded characters, which take
    /// three characters in the path.
    fn class(&mut self, class: &str) -> Option<()> {
        let regex = Regex::new(&format!("(?-u){class}"))
            .or_else(|_| Regex::new(class))
            .ok()?;
        let takes = |it: char| regex.is_match(&it.to_string());
        let mut escapes: Vec<String> = ENCODED
            .chars()
            .filter(|it| takes(*it))
            .map(|it| encode(&it.to_string()))
            .collect();
        escapes.extend(takes('ä').then(|| "%[89A-F].".into()));

        let takes_all = escapes.len() > ENCODED.len();
        if !self.is_decoded
            || escapes.is_empty()
            || takes_all
                && self.rest.starts_with(['*', '+'])
                && "0123456789ABCDEF".chars().all(takes)
        {
            self.other(class);
        } else if takes_all {
            self.other(&format!("(?:%..|{class})"));
        } else {
            self.other(&format!("(?:{}|[{class}&&[^%]])", escapes.join("|")));
        }

        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_that_lists_texts_needs_no_path_regex() {
        for (pattern, expected) in [
            (
                "^(/_matrix|/_synapse/client)",
                "/_matrix{rest} /_synapse/client{rest}",
            ),
            (
                r"^/a(/|$)|^/b\.txt$|^/cs?/.*$",
                "/a/{rest} /a /b.txt /cs/{rest} /c/{rest}",
            ),
            ("^/a|/b", ""),
            ("^/a.b", ""),
            ("^/a/.*/b", ""),
            ("^/(?i)a", ""),
        ] {
            let found: Vec<String> = listed_paths(pattern)
                .unwrap_or_default()
                .iter()
                .map(Paths::template)
                .collect();
            assert_eq!(found.join(" "), expected, "{pattern}");
        }
    }

    #[test]
    fn an_expression_matches_the_whole_encoded_path_or_at_least_that() {
        for (pattern, expected) in [
            (r"\.php$", r"/ .*\.php"),
            (r"^/api/(.*)", "/api/ /api/(?<g1>.*)"),
            (r"^/apis?/(?P<id>[\w-.]+)$", r"/api /apis?/(?<g1>[\w\-.]+)"),
            (r"^/a|/b$", "/ .*(?:^/a|/b$).*"),
            (r"^/my file.txt\$", r"/my%20file /my%20file(?:%..|.)txt\$.*"),
            (r"/\.(?!well-known)", r"wider / .*/\..*"),
            (r"^/(a)\1$", "wider / /(?<g1>a)(?:.*)"),
            (r"^/x/[a\s]$", r"/x/ /x/(?:%20|[[a\s]&&[^%]])"),
            (r"^/a/(?>b)", "wider / /(?<rest>.*)"),
        ] {
            let PathExpression {
                paths, is_exact, ..
            } = of_nginx(pattern, false);
            assert_eq!(
                format!(
                    "{}{} {}",
                    if is_exact { "" } else { "wider " },
                    paths.start(),
                    paths.regex()
                ),
                expected
            );
        }
    }
}
