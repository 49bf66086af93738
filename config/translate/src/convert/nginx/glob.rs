//! Matches file names as glob(3) does, which nginx uses for `include`. The crate `glob` knows
//! neither escapes nor named classes, and a file that is missed may hold a `deny`.

use regex::Regex;

pub(super) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// The pattern for one segment of a path.
pub(super) struct NamePattern {
    regex: Regex,
    /// Whether names that begin with a dot can match. No wildcard matches that dot.
    takes_hidden: bool,
}

impl NamePattern {
    pub(super) fn new(pattern: &str) -> Option<Self> {
        let mut regex = String::new();
        let mut rest = pattern.chars();
        while let Some(next) = rest.next() {
            match next {
                '*' => regex += ".*",
                '?' => regex += ".",
                '\\' => regex += &literal(rest.next()?),
                '[' => match class(rest.as_str()) {
                    Some((class, after)) => {
                        regex += &class;
                        rest = after.chars();
                    }
                    None => regex += &literal('['),
                },
                _ => regex += &literal(next),
            }
        }

        Some(Self {
            regex: Regex::new(&format!("^(?s:{regex})$")).ok()?,
            takes_hidden: pattern.starts_with('.') || pattern.starts_with("\\."),
        })
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        (self.takes_hidden || !name.starts_with('.')) && self.regex.is_match(name)
    }
}

/// Translates a character class such as `[!a-z]` into a regular expression. `text` begins after the
/// `[`. Also returns the text after the class, or `None` if the class has no `]`.
fn class(text: &str) -> Option<(String, &str)> {
    let (mut regex, members) = match text.strip_prefix(['!', '^']) {
        Some(members) => (String::from("[^"), members),
        None => (String::from("["), text),
    };

    let mut rest = members.chars();
    loop {
        let is_first = rest.as_str().len() == members.len();
        match rest.next()? {
            // A `]` in the first place is a member, and so is a `-` in the first or last place.
            ']' if !is_first => return Some((regex + "]", rest.as_str())),
            '-' if !is_first && !rest.as_str().starts_with(']') => regex += "-",
            // A named class, such as `[:digit:]`, is the same in a regular expression.
            '[' if rest.as_str().starts_with(':') => {
                let (name, after) = rest.as_str().split_once(']')?;
                regex += &format!("[{name}]");
                rest = after.chars();
            }
            // In the locale of nginx, `[=a=]` and `[.a.]` stand for `a`.
            '[' if is_one_character_class(rest.as_str()) => {
                let after_opening = &rest.as_str()[1..];
                regex += &literal(after_opening.chars().next()?);
                rest = after_opening["a=]".len()..].chars();
            }
            '\\' => regex += &literal(rest.next()?),
            other => regex += &literal(other),
        }
    }
}

/// Whether the text after a `[` continues like `[=a=]` or `[.a.]`.
fn is_one_character_class(text: &str) -> bool {
    matches!(
        text.as_bytes(),
        [b'=', _, b'=', b']', ..] | [b'.', _, b'.', b']', ..]
    )
}

fn literal(character: char) -> String {
    regex::escape(&character.to_string())
}
