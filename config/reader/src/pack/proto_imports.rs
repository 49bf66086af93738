//! Finds the imports of a `.proto` file without compiling it.

/// Returns the names of the imported files. Mistakes in the file are left to the compiler.
pub(super) fn imports(text: &str) -> Vec<String> {
    let mut found = Vec::new();

    // The name so far, while an import is read. Adjacent strings are joined.
    let mut import: Option<String> = None;
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => rest[2..].find("*/").map_or(rest.len(), |end| end + 4),
            '"' | '\'' => {
                let end = string_end(rest, first);
                if let Some(name) = &mut import {
                    name.push_str(&rest[1..end]);
                }
                (end + 1).min(rest.len())
            }
            _ if is_word(first) => {
                let word = &rest[..rest.find(|c| !is_word(c)).unwrap_or(rest.len())];
                match word {
                    "import" => import = Some(String::new()),
                    "public" | "weak" | "option" => {}
                    _ => import = None,
                }

                word.len()
            }
            _ => {
                found.extend(
                    import
                        .take()
                        .filter(|name| first == ';' && !name.is_empty()),
                );
                first.len_utf8()
            }
        };

        rest = rest[length..].trim_start();
    }

    found
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the offset of the quote that ends the string at the start of `text`, or the length of
/// the text.
fn string_end(text: &str, quote: char) -> usize {
    let mut is_escaped = false;
    let end = text.char_indices().skip(1).find(|(_, c)| {
        let is_end = *c == quote && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_are_found_outside_of_comments_and_strings() {
        for (text, expected) in [
            (
                "import \"a.proto\"; import public 'b/' \"c.proto\" ;",
                &["a.proto", "b/c.proto"][..],
            ),
            (
                "// import \"a\";\n/* import \"b\"; */ import /* ü */ weak\n\"c\";",
                &["c"],
            ),
            (
                "option x = \"\\\" import 'a';\"; string import = 1 [json_name = \"b\"];",
                &[],
            ),
            ("import \"a", &[]),
            ("/*/", &[]),
        ] {
            assert_eq!(imports(text), expected, "{text}");
        }
    }
}
