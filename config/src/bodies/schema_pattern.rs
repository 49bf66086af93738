//! Rewrites the JavaScript regex syntax in a JSON Schema `pattern` that the `regex` crate would
//! reject or interpret differently.

/// Rewrites a JavaScript regex for the `regex` crate. Escapes a brace that begins no repetition and
/// a hyphen beside a class such as `\w`, and removes the backslash from `\<` and `\>`.
pub(super) fn strict_pattern(pattern: &str) -> String {
    let is_class = |text: &str| {
        matches!(
            text.as_bytes(),
            [b'\\', b'w' | b'W' | b'd' | b'D' | b's' | b'S', ..]
        )
    };

    let (mut strict, mut is_in_brackets, mut rest, mut previous) =
        (String::new(), false, pattern, "");
    while let Some(first) = rest.chars().next() {
        let length = match rest.as_bytes() {
            [b'\\', b'p' | b'P' | b'u' | b'x', b'{', ..] => {
                rest.find('}').map_or(rest.len(), |end| end + 1)
            }
            [b'\\', ..] => 1 + rest[1..].chars().next().map_or(0, char::len_utf8),
            _ => first.len_utf8(),
        };

        let token = rest.split_at(length).0;
        rest = &rest[length..];
        match token {
            "[" | "]" => is_in_brackets = token == "[",
            "-" if is_in_brackets && (is_class(previous) || is_class(rest)) => strict.push('\\'),
            "{" if !rest.starts_with(|c: char| c.is_ascii_digit() || c == ',' || c == ' ') => {
                strict.push('\\')
            }
            _ => {}
        }

        strict.push_str(if matches!(token, "\\<" | "\\>") {
            &token[1..]
        } else {
            token
        });

        previous = token;
    }

    strict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_means_what_it_means_in_javascript() {
        for (written, fits, misfits) in [
            (r"^\<[a-z]+\>$", "<a>", "a"),
            (r"^[\w-.]+@[.-\d]$", "a-b@-", "a,b@-"),
            (r"^{[a-z]{1,2}}$", "{ab}", "{abc}"),
            (r"^\p{L}\\<\{$", r"ä\<{", "ä<{"),
        ] {
            let pattern = regex::Regex::new(&strict_pattern(written)).expect("it compiles");
            assert!(
                pattern.is_match(fits) && !pattern.is_match(misfits),
                "{written}"
            );
        }
    }
}
