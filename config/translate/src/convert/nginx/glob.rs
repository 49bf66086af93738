//! Matches file names as glob(3) does, which nginx uses for `include`.

use regex::Regex;

pub(super) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// The pattern for one segment of a path.
pub(super) struct NamePattern {
    regex: Regex,
    takes_hidden: bool,
}

impl NamePattern {
    pub(super) fn new(pattern: &str) -> Option<Self> {
        let (mut regex, mut rest) = (String::new(), pattern.chars());
        while let Some(next) = rest.next() {
            match (
                next,
                if next == '[' {
                    class(rest.as_str())
                } else {
                    None
                },
            ) {
                (_, Some((class, after))) => {
                    regex += &class;
                    rest = after.chars();
                }
                ('*', _) => regex += ".*",
                ('?', _) => regex += ".",
                ('\\', _) => regex += &literal(rest.next()?),
                _ => regex += &literal(next),
            }
        }

        Some(Self {
            regex: Regex::new(&format!("^(?s:{regex})$")).ok()?,
            takes_hidden: pattern
                .strip_prefix('\\')
                .unwrap_or(pattern)
                .starts_with('.'),
        })
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        (self.takes_hidden || !name.starts_with('.')) && self.regex.is_match(name)
    }
}

/// Translates the class that begins after a `[`, and returns the text after it. `None` if it has no
/// end.
fn class(text: &str) -> Option<(String, &str)> {
    let members = text.strip_prefix(['!', '^']).unwrap_or(text);
    let (mut regex, mut rest) = (
        String::from(if members.len() < text.len() {
            "[^"
        } else {
            "["
        }),
        members.chars(),
    );

    loop {
        let is_first = rest.as_str().len() == members.len();
        match rest.next()? {
            ']' if !is_first => return Some((regex + "]", rest.as_str())),
            '-' if !is_first && !rest.as_str().starts_with(']') => regex += "-",
            '[' if rest.as_str().starts_with(':') => {
                let (name, after) = rest.as_str().split_once(']')?;
                regex += &format!("[{name}]");
                rest = after.chars();
            }
            // In the locale of nginx, `[=a=]` and `[.a.]` stand for `a`.
            '[' if matches!(
                rest.as_str().as_bytes(),
                [b'=', _, b'=', b']', ..] | [b'.', _, b'.', b']', ..]
            ) =>
            {
                regex += &literal(rest.nth(1)?);
                rest.nth(1);
            }
            '\\' => regex += &literal(rest.next()?),
            other => regex += &literal(other),
        }
    }
}

fn literal(character: char) -> String {
    regex::escape(&character.to_string())
}
