//! Parses a string with variables in it: `http://${HOST}:${PORT:-8080}`.

use config::problem::{PatternError, codes};
use std::ops::Range;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Piece<'t> {
    Text(&'t str),
    /// A reference to an environment variable, `${NAME}` or `${NAME:-default}`. `at` is its
    /// position in the string.
    Variable {
        name: &'t str,
        default: Option<&'t str>,
        at: Range<usize>,
    },
}

const FORM: &str = "use ${NAME} or ${NAME:-default}, and $$ for a literal dollar sign";

/// Splits a string into literal text and `${NAME}` variables. A `$` that cannot begin a variable
/// stays as it is, as at the end of a regular expression.
pub(super) fn parse(text: &str) -> Result<Vec<Piece<'_>>, PatternError> {
    let wrong = |range: Range<usize>, message: &str| {
        PatternError::new(codes::BAD_TEXT, range, message, FORM)
    };

    let begins_name = |text: &str| text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let (mut pieces, mut next) = (Vec::new(), 0);
    while let Some(dollar) = text[next..].find('$').map(|found| next + found) {
        pieces.push(Piece::Text(&text[next..dollar]));
        let after = &text[dollar + 1..];
        let Some(inner) = after.strip_prefix('{') else {
            if begins_name(after) {
                return Err(wrong(
                    dollar..dollar + 2,
                    "variable names must be enclosed in braces",
                ));
            }
            pieces.push(Piece::Text("$"));
            next = dollar + 1 + usize::from(after.starts_with('$'));
            continue;
        };

        let inner = &inner[..closing_brace(inner).ok_or_else(|| {
            wrong(
                dollar..text.len(),
                "unterminated variable: missing closing brace",
            )
        })?];
        next = dollar + inner.len() + 3;

        let (name, default) = inner
            .split_once(":-")
            .map_or((inner, None), |(name, default)| (name, Some(default)));
        if !begins_name(name) || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
            return Err(wrong(
                dollar..next,
                "invalid variable name: only letters, digits and `_` are allowed",
            ));
        }

        if default.is_some_and(|default| default.contains("${")) {
            return Err(wrong(
                dollar..next,
                "a default value cannot contain another variable",
            ));
        }

        pieces.push(Piece::Variable {
            name,
            default,
            at: dollar..next,
        });
    }

    pieces.push(Piece::Text(&text[next..]));
    if !pieces
        .iter()
        .any(|piece| matches!(piece, Piece::Variable { .. }))
    {
        return Err(wrong(
            0..text.len(),
            "`expand` must reference at least one variable",
        ));
    }

    Ok(pieces)
}

/// Returns the position of the `}` that closes a `${…}` variable. Nested braces are skipped,
/// because a default may contain a capture.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    text.bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> Option<String> {
        let show = |piece| match piece {
            Piece::Text(text) => text.to_string(),
            Piece::Variable { name, default, .. } => {
                format!("<{name}|{}>", default.unwrap_or("none"))
            }
        };

        Some(parse(text).ok()?.into_iter().map(show).collect())
    }

    #[test]
    fn variables_are_written_as_in_a_shell() {
        for (text, expected) in [
            (
                "http://${HOST}:${PORT:-80}/{id}",
                "http://<HOST|none>:<PORT|80>/{id}",
            ),
            ("${URL:-http://a:80}${X:-}", "<URL|http://a:80><X|>"),
            ("${A:-/a/{id}/b}/c", "<A|/a/{id}/b>/c"),
            ("$${A} é$$${B} $1 ^a$", "${A} é$<B|none> $1 ^a$"),
        ] {
            assert_eq!(shown(text).as_deref(), Some(expected));
        }
    }

    #[test]
    fn the_forms_of_other_programs_are_refused_and_not_taken_for_text() {
        for text in [
            "$HOST",
            "${HOST",
            "${HOST:local}",
            "${HOST-local}",
            "${{HOST}}",
            "{$HOST}",
            "${A:-${B}}",
            "${}",
            "plain",
        ] {
            assert_eq!(shown(text), None, "{text}");
        }
    }
}
