//! Translates a PCRE regular expression, which may match anywhere in a path, into a `path_regex`,
//! which has to match the whole percent-encoded path.

use super::paths::{ENCODED, Paths, encode, escape, is_plain};
use regex::Regex;
use std::collections::BTreeMap;

/// The maximum length in bytes of a regular expression that is translated.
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
pub(crate) fn from_nginx(pattern: &str, ignores_case: bool) -> PathExpression {
    let options = Options {
        ignores_case,
        end: ANY_END,
        is_decoded: true,
    };
    translate(pattern, options)
}

/// Returns the paths of an nginx regular expression that only lists literal strings, such as
/// `^/(a|b)/`.
pub(super) fn listed_paths(pattern: &str) -> Option<Vec<Paths>> {
    if pattern.len() > LENGTH_MAX || pattern.contains([BEGIN, END, ANY]) {
        return None;
    }

    let mut rest = pattern;
    let texts = listed_texts(&mut rest)?;
    if !rest.is_empty() {
        return None;
    }

    texts.iter().map(|text| paths_of_text(text)).collect()
}

/// Converts one string of an expanded regular expression: `^/a$` into an exact path, and `^/a` or
/// `^/a.*$` into a prefix.
fn paths_of_text(text: &str) -> Option<Paths> {
    let text = text.strip_prefix(BEGIN)?;
    let without_end = text.trim_end_matches(END);
    let (path, is_prefix) = match without_end.strip_suffix(ANY) {
        Some(prefix) => (prefix, true),
        None => (without_end, !text.ends_with(END)),
    };

    let encoded = encode(path);
    let has_inner_marker = path.contains([BEGIN, END, ANY]);
    if !encoded.starts_with('/') || !is_plain(&encoded) || has_inner_marker {
        None
    } else if is_prefix {
        Some(Paths::Prefix(encoded))
    } else {
        Some(Paths::Exact(encoded))
    }
}

/// Removes `start` from the front of `rest`, and returns whether it was there.
fn take(rest: &mut &str, start: &str) -> bool {
    let Some(after) = rest.strip_prefix(start) else {
        return false;
    };
    *rest = after;
    true
}

/// The marker for `^` when a regular expression is expanded into a list of strings.
const BEGIN: char = '\u{1}';
/// The marker for `$` when a regular expression is expanded into a list of strings.
const END: char = '\u{2}';
/// The marker for `.*` when a regular expression is expanded into a list of strings.
const ANY: char = '\u{3}';

/// The maximum number of strings into which a regular expression is expanded.
const LISTED_MAX: usize = 32;

/// Reads the alternatives of a regular expression up to the end of their group, and returns the
/// strings that they match: `/a(b|c)?` gives `/ab`, `/ac` and `/a`. Returns `None` if the
/// expression has other syntax, or matches too many strings.
fn listed_texts(rest: &mut &str) -> Option<Vec<String>> {
    let mut of_earlier_alternatives = Vec::new();
    let mut texts = vec![String::new()];
    while let Some(next) = rest.chars().next().filter(|next| *next != ')') {
        *rest = &rest[next.len_utf8()..];

        if next == '|' {
            of_earlier_alternatives.extend(texts);
            texts = vec![String::new()];
            continue;
        }

        let mut pieces = texts_of_element(next, rest)?;
        if take(rest, "?") {
            pieces.push(String::new());
        }

        texts = texts
            .iter()
            .flat_map(|text| pieces.iter().map(move |piece| format!("{text}{piece}")))
            .collect();

        if of_earlier_alternatives.len() + texts.len() > LISTED_MAX {
            return None;
        }
    }

    Some([of_earlier_alternatives, texts].concat())
}

/// Reads the rest of the group, escape or character that begins with `first`, and returns the
/// strings that it matches.
fn texts_of_element(first: char, rest: &mut &str) -> Option<Vec<String>> {
    let single = match first {
        '(' => {
            take(rest, "?:");
            let inner = listed_texts(rest)?;
            *rest = rest.strip_prefix(')')?;
            return Some(inner);
        }
        '\\' => {
            let escaped = rest.chars().next().filter(char::is_ascii_punctuation)?;
            *rest = &rest[1..];
            escaped
        }
        '^' => BEGIN,
        '$' => END,
        '.' if take(rest, "*") => ANY,
        '.' | '[' | '{' | '*' | '+' | '?' => return None,
        literal => literal,
    };

    Some(vec![single.into()])
}

/// Translates a regular expression of Kong, which matches the start of the encoded path. With
/// `strips`, the remainder of the path becomes the capture `rest`.
pub(super) fn from_kong(pattern: &str, strips: bool) -> PathExpression {
    let options = Options {
        ignores_case: false,
        end: if strips { "/?(?<rest>.*)" } else { ANY_END },
        is_decoded: false,
    };
    translate(&format!("^{}", pattern.trim_start_matches('^')), options)
}

#[derive(Clone, Copy)]
struct Options {
    ignores_case: bool,
    /// What is appended to the expression, unless it reaches the end of the path itself.
    end: &'static str,
    /// Whether the original expression is matched against the percent-decoded path.
    is_decoded: bool,
}

/// Translates a PCRE pattern into one that matches a whole path.
fn translate(pattern: &str, options: Options) -> PathExpression {
    let has_caret = pattern.starts_with('^');
    let mut reader = Reader {
        rest: pattern.strip_prefix('^').unwrap_or(pattern),
        is_decoded: options.is_decoded,
        is_exact: true,
        ..Reader::default()
    };
    if pattern.len() > LENGTH_MAX || reader.read().is_none() {
        return all_paths_with_prefix("/");
    }

    let is_anchored = has_caret && !reader.has_alternatives;
    let has_start = is_anchored && !options.ignores_case && reader.start.starts_with('/');
    let start = if has_start { &reader.start } else { "/" };

    let mut regex = String::new();
    if options.ignores_case {
        regex += "(?i)";
    }
    if !is_anchored {
        // PCRE finds the leftmost match. The wildcard is lazy so that groups capture the same text
        // here.
        regex += if reader.groups > 0 { ".*?" } else { ".*" };
    }
    regex += &reader.text_to_end_of_path(has_caret, options.end);

    if Regex::new(&regex).is_err() {
        return all_paths_with_prefix(start);
    }

    PathExpression {
        paths: Paths::Regex {
            start: start.into(),
            regex,
        },
        captures: reader.captures,
        is_exact: reader.is_exact,
    }
}

/// Returns the stand-in for a regular expression that cannot be translated.
fn all_paths_with_prefix(start: &str) -> PathExpression {
    PathExpression {
        paths: Paths::prefix(start),
        captures: BTreeMap::new(),
        is_exact: false,
    }
}

/// Reads a PCRE regular expression, and writes it in the syntax of the `regex` crate.
#[derive(Default)]
struct Reader<'a> {
    /// What has not been read yet.
    rest: &'a str,
    is_decoded: bool,
    /// The translation of what has been read.
    text: String,
    /// The literal prefix of the regular expression.
    start: String,
    /// Whether the parser is past the literal prefix of the regular expression.
    start_has_ended: bool,
    /// The number of capturing groups so far.
    groups: usize,
    captures: BTreeMap<String, String>,
    /// The groups whose `)` has not been read yet, the innermost last.
    open_groups: Vec<OpenGroup>,
    /// Whether the expression has a `|` outside all groups.
    has_alternatives: bool,
    /// Whether the last thing read is an unescaped `$`.
    ends_with_anchor: bool,
    is_exact: bool,
}

enum OpenGroup {
    Ordinary,
    /// A lookahead or lookbehind, which the `regex` crate does not have. Its translation begins at
    /// `offset` in the reader's `text`.
    Lookaround {
        offset: usize,
    },
}

impl Reader<'_> {
    /// Reads and translates the rest of the PCRE regular expression. Returns `None` if it is
    /// invalid.
    fn read(&mut self) -> Option<()> {
        while let Some(next) = self.next() {
            self.ends_with_anchor = next == '$';
            match next {
                '\\' => self.escape_sequence()?,
                '.' => self.class(".")?,
                '[' => {
                    let class = self.bracket_class()?;
                    self.class(&class)?;
                }
                '(' => self.open_group()?,
                ')' => match self.open_groups.pop()? {
                    // A lookaround is dropped, so that the expression matches more.
                    OpenGroup::Lookaround { offset } => self.text.truncate(offset),
                    OpenGroup::Ordinary => self.syntax(")"),
                },
                '|' => {
                    self.has_alternatives |= self.open_groups.is_empty();
                    self.syntax("|");
                }
                '{' if self.rest.starts_with(|c: char| c.is_ascii_digit()) => {
                    let (count, rest) = self.rest.split_once('}')?;
                    self.rest = rest;
                    self.repetition(&format!("{{{count}}}"));
                }
                '*' | '+' | '?' => self.repetition(&next.to_string()),
                '^' | '$' => self.syntax(&next.to_string()),
                literal => self.literal(literal),
            }
        }

        self.open_groups.is_empty().then_some(())
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn take(&mut self, start: &str) -> bool {
        take(&mut self.rest, start)
    }

    /// Returns the translation, followed by `end` unless it reaches the end of the path itself.
    fn text_to_end_of_path(&self, has_caret: bool, end: &str) -> String {
        let text = &self.text;
        if self.has_alternatives {
            // The `^` belongs only to the first alternative.
            let caret = if has_caret { "^" } else { "" };
            return format!("(?:{caret}{text}){end}");
        }

        if end == ANY_END {
            if self.ends_with_anchor
                && let Some(without_anchor) = text.strip_suffix('$')
            {
                return without_anchor.into();
            }

            // The translation ends in a group such as `(?<g1>.*)`.
            let last_group_takes_rest = text.ends_with(">.*)");
            if last_group_takes_rest {
                return text.clone();
            }
        }

        format!("{text}{end}")
    }

    /// Appends anything but a literal character, which ends the literal prefix.
    fn syntax(&mut self, text: &str) {
        self.start_has_ended = true;
        self.text += text;
    }

    /// Reads an escape sequence after its backslash.
    fn escape_sequence(&mut self) -> Option<()> {
        match self.next()? {
            class @ ('d' | 'D' | 'w' | 'W' | 's' | 'S') => self.class(&format!("\\{class}"))?,
            'b' => self.syntax("\\b"),
            'z' | 'Z' => self.syntax("$"),
            // What follows is quoted, and must not be read as syntax.
            'Q' => return None,
            unknown if unknown.is_ascii_alphanumeric() => {
                self.skip_argument(unknown)?;
                self.anything();
            }
            literal => self.literal(literal),
        }

        Some(())
    }

    /// Skips the argument of an escape, such as `2e` after `\x`. Read as literal text, it would
    /// make the translation miss the paths that the original matches.
    fn skip_argument(&mut self, escape: char) -> Option<()> {
        let rest = self.rest;
        let length = match (escape, rest.chars().next()) {
            ('x' | 'o' | 'p' | 'P' | 'g' | 'k' | 'N', Some('{')) => rest.find('}')? + 1,
            ('g' | 'k', Some('<')) => rest.find('>')? + 1,
            ('g' | 'k', Some('\'')) => rest[1..].find('\'')? + 2,
            ('c' | 'p' | 'P', Some(argument)) => argument.len_utf8(),
            ('x', _) => rest
                .bytes()
                .take(2)
                .take_while(u8::is_ascii_hexdigit)
                .count(),
            ('g' | '0'..='9', _) => {
                let number = rest.strip_prefix(['-', '+']).unwrap_or(rest);
                let after = number.trim_start_matches(|c: char| c.is_ascii_digit());
                rest.len() - after.len()
            }
            _ => 0,
        };

        self.rest = &rest[length..];
        Some(())
    }

    /// Appends a wildcard in place of an escape that has no translation.
    fn anything(&mut self) {
        self.is_exact = false;
        self.syntax("(?:.*)");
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

        // A quantifier has to repeat the whole escape, as in `(?:%20)+`.
        if is_repeated && encoded.len() > 1 {
            self.text += &format!("(?:{encoded})");
        } else {
            self.text += &escape(&encoded);
        }
    }

    fn repetition(&mut self, text: &str) {
        // A possessive quantifier, as in `a*+`, becomes an ordinary one, which matches more.
        if self.take("+") {
            self.is_exact = false;
        }
        self.syntax(text);
    }

    /// Reads the start of a group after its `(`. Returns `None` if the group has no translation.
    fn open_group(&mut self) -> Option<()> {
        let is_lookaround =
            self.take("?=") || self.take("?!") || self.take("?<=") || self.take("?<!");
        if is_lookaround {
            self.is_exact = false;
            self.start_has_ended = true;
            self.open_groups.push(OpenGroup::Lookaround {
                offset: self.text.len(),
            });
            return Some(());
        }

        if self.take("?i)") {
            self.syntax("(?i)");
            return Some(());
        }

        self.open_groups.push(OpenGroup::Ordinary);
        for non_capturing in ["?:", "?i:"] {
            if self.take(non_capturing) {
                self.syntax(&format!("({non_capturing}"));
                return Some(());
            }
        }

        self.groups += 1;
        let capture = format!("g{}", self.groups);
        if self.take("?<") || self.take("?P<") {
            let (name, rest) = self.rest.split_once('>')?;
            self.rest = rest;
            self.captures
                .insert(name.to_ascii_lowercase(), capture.clone());
        }

        self.syntax(&format!("(?<{capture}>"));
        self.captures.insert(self.groups.to_string(), capture);

        // Other kinds of groups, such as atomic ones, have no translation.
        (!self.rest.starts_with('?')).then_some(())
    }

    /// Reads a character class after its `[`, and escapes the characters that are special only to
    /// the `regex` crate.
    fn bracket_class(&mut self) -> Option<String> {
        let mut class = if self.take("^") { "[^" } else { "[" }.to_string();
        let empty_length = class.len();
        loop {
            match self.next()? {
                // A `]` that comes first, as in `[]a]`, is a member of the class.
                ']' if class.len() > empty_length => return Some(class + "]"),
                // A named class, such as `[:digit:]`.
                '[' if self.rest.starts_with(':') => {
                    let (name, rest) = self.rest.split_once(']')?;
                    self.rest = rest;
                    class += &format!("[{name}]");
                }
                '\\' => match self.next()? {
                    letter if letter.is_ascii_alphanumeric() => class.extend(['\\', letter]),
                    literal => class += &regex::escape(&literal.to_string()),
                },
                '-' if needs_escaped_hyphen(&class) => class += "\\-",
                special @ ('[' | ']' | '&' | '~') => class.extend(['\\', special]),
                other => class.push(other),
            }
        }
    }

    /// Translates a character class so that it also matches percent-encoded characters, which take
    /// three characters in the path: `[a ]` has to match `%20`. Returns `None` if the class is
    /// invalid.
    fn class(&mut self, class: &str) -> Option<()> {
        // As in PCRE, `\w` and the like are to match only ASCII. The `regex` crate refuses that
        // mode for classes such as `.`, which could then match a part of a character.
        let regex = Regex::new(&format!("(?-u){class}"))
            .or_else(|_| Regex::new(class))
            .ok()?;
        let escapes = encoded_members(&regex);

        // There is an escape for each character of `ENCODED`, and that for the bytes above 127.
        let matches_all_encoded = escapes.len() > ENCODED.len();

        // A repeated class that has `%` and all hex digits, such as `[^/]+`, matches an escape as
        // three characters.
        let spans_escapes = matches_all_encoded
            && self.rest.starts_with(['*', '+'])
            && "0123456789ABCDEF".chars().all(|c| matches_char(&regex, c));

        if !self.is_decoded || escapes.is_empty() || spans_escapes {
            self.syntax(class);
        } else if matches_all_encoded {
            self.syntax(&format!("(?:%..|{class})"));
        } else {
            // One of the escapes, or a character of the class that does not begin an escape.
            self.syntax(&format!("(?:{}|[{class}&&[^%]])", escapes.join("|")));
        }

        Some(())
    }
}

/// Whether a `-` after the unfinished `class` has to be escaped. Unlike PCRE, the `regex` crate
/// would take `--` for a set difference, and refuse `\w-` as a range.
fn needs_escaped_hyphen(class: &str) -> bool {
    ["-", "\\w", "\\d", "\\s"]
        .iter()
        .any(|end| class.ends_with(end))
}

/// Returns a pattern for each percent-encoded character that `class` has: `%20` for `[a ]`.
fn encoded_members(class: &Regex) -> Vec<String> {
    let mut escapes: Vec<String> = ENCODED
        .chars()
        .filter(|c| matches_char(class, *c))
        .map(|c| encode(&c.to_string()))
        .collect();

    let matches_non_ascii = matches_char(class, 'ä');
    if matches_non_ascii {
        // The escape of any byte above 127.
        escapes.push("%[89A-F].".into());
    }

    escapes
}

fn matches_char(class: &Regex, c: char) -> bool {
    class.is_match(&c.to_string())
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
            (r"/\x2egit", "wider / .*/(?:.*)git.*"),
            (r"/\x{2e}git", "wider / .*/(?:.*)git.*"),
            (r"/\056git", "wider / .*/(?:.*)git.*"),
            (r"/\pPgit", "wider / .*/(?:.*)git.*"),
            (r"^/x/[a\s]$", r"/x/ /x/(?:%20|[[a\s]&&[^%]])"),
            (r"^/a/(?>b)", "wider / /(?<rest>.*)"),
        ] {
            let PathExpression {
                paths, is_exact, ..
            } = from_nginx(pattern, false);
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
