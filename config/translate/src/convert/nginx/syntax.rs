//! Parses the text of an nginx configuration into directives, following nginx's syntax rules.

use crate::convert::{ConvertError, ledger::Origin};

/// The maximum nesting depth of blocks and includes.
pub(super) const DEPTH_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Directive {
    pub(super) origin: Origin,
    pub(super) args: Vec<String>,
    /// The directives in this directive's block. Empty if it has no block.
    pub(super) block: Vec<Directive>,
}

impl Directive {
    pub(super) fn name(&self) -> &str {
        &self.origin.name
    }

    /// Returns the argument at `index`, or an empty string if there is none.
    pub(super) fn arg(&self, index: usize) -> &str {
        self.args.get(index).map_or("", String::as_str)
    }

    pub(super) fn has_arg(&self, word: &str) -> bool {
        self.args.iter().any(|arg| arg == word)
    }

    /// The value of an argument such as `burst=5`.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.args
            .iter()
            .find_map(|arg| arg.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Parses the text of one file into directives. `serial` counts the directives of all files.
pub(super) fn parse(
    file: &str,
    text: &str,
    depth: usize,
    serial: &mut usize,
) -> Result<Vec<Directive>, ConvertError> {
    Parser {
        file,
        rest: config::strip_bom(text),
        line: 1,
        serial,
    }
    .block(depth, false)
}

struct Parser<'a> {
    file: &'a str,
    rest: &'a str,
    line: usize,
    serial: &'a mut usize,
}

impl Parser<'_> {
    fn block(&mut self, depth: usize, is_inner: bool) -> Result<Vec<Directive>, ConvertError> {
        if depth > DEPTH_MAX {
            let message = format!(
                "{}:{}: blocks and includes are nested more than {DEPTH_MAX} deep",
                self.file, self.line
            );
            return Err(ConvertError::too_large(
                message,
                "look for a file that includes itself",
            ));
        }

        let mut directives = Vec::new();
        let mut words = Vec::<String>::new();
        let mut first_line = self.line;
        loop {
            match self.rest.chars().next() {
                None if is_inner => return Err(self.error("the file ends before `}`")),
                None | Some('}') if !words.is_empty() => return Err(self.error("a `;` is missing")),
                None => return Ok(directives),
                Some('}') if !is_inner => return Err(self.error("this `}` closes no block")),
                Some('}') => {
                    self.advance(1);
                    return Ok(directives);
                }
                Some(' ' | '\t' | '\r' | '\n') => self.advance(1),
                Some('#') => self.advance(self.rest.find('\n').unwrap_or(self.rest.len())),
                Some(end @ (';' | '{')) if template_variable(self.rest).is_none() => {
                    if words.is_empty() {
                        return Err(
                            self.error(&format!("there is no directive before this `{end}`"))
                        );
                    }

                    self.advance(1);
                    *self.serial += 1;

                    let origin = Origin {
                        serial: *self.serial,
                        name: words.remove(0),
                        place: format!("{}:{first_line}", self.file),
                    };
                    let block = match end {
                        '{' if origin.name.ends_with("_by_lua_block") => self.skip_lua()?,
                        '{' => self.block(depth + 1, true)?,
                        _ => Vec::new(),
                    };

                    directives.push(Directive {
                        origin,
                        args: std::mem::take(&mut words),
                        block,
                    });
                }
                Some(_) => {
                    if words.is_empty() {
                        first_line = self.line;
                    }
                    words.push(self.word()?);
                }
            }
        }
    }

    /// Reads one word, quoted or not. Within a word, `#` and `}` are ordinary characters, and so is
    /// `{` after `$`.
    fn word(&mut self) -> Result<String, ConvertError> {
        let quote = self
            .rest
            .chars()
            .next()
            .filter(|first| matches!(first, '"' | '\''));
        self.advance(usize::from(quote.is_some()));

        let mut word = String::new();
        while let Some(next) = self.rest.chars().next() {
            if let Some((name, length)) = template_variable(self.rest) {
                word += &format!("${{{name}}}");
                self.advance(length);
                continue;
            }

            if quote.is_none()
                && (matches!(next, ' ' | '\t' | '\r' | '\n' | ';')
                    || next == '{' && !word.ends_with('$'))
            {
                break;
            }

            self.advance(next.len_utf8());
            if Some(next) == quote {
                let is_apart = self.rest.is_empty()
                    || self
                        .rest
                        .starts_with([' ', '\t', '\r', '\n', ';', '{', ')']);
                return if is_apart {
                    Ok(word)
                } else {
                    Err(self.error("a space or `;` has to follow the closing quote"))
                };
            }

            let escaped = if next == '\\' {
                self.rest.chars().next()
            } else {
                None
            };

            match escaped {
                Some(escaped) => {
                    self.advance(escaped.len_utf8());
                    match escaped {
                        '"' | '\'' | '\\' => word.push(escaped),
                        't' => word.push('\t'),
                        'r' => word.push('\r'),
                        'n' => word.push('\n'),
                        other => word.extend(['\\', other]),
                    }
                }
                None => word.push(next),
            }
        }

        if quote.is_some() {
            Err(self.error("the file ends within quotes"))
        } else {
            Ok(word)
        }
    }

    /// Skips a Lua block, ignoring the braces in its strings and comments.
    fn skip_lua(&mut self) -> Result<Vec<Directive>, ConvertError> {
        let mut depth = 1;
        while depth > 0 {
            let rest = self.rest;
            let until = |end: &str| {
                rest[2..]
                    .find(end)
                    .map_or(rest.len(), |at| 2 + at + end.len())
            };

            // `[[`, or `[==[` with any number of signs.
            let opened = rest.strip_prefix("--").unwrap_or(rest).strip_prefix('[');
            let signs = opened.and_then(|after| {
                after
                    .find(|it| it != '=')
                    .filter(|at| after[*at..].starts_with('['))
            });

            let length = match rest
                .chars()
                .next()
                .ok_or_else(|| self.error("the file ends within a script"))?
            {
                _ if signs.is_some() => until(&format!("]{}]", "=".repeat(signs.unwrap_or(0)))),
                _ if rest.starts_with("--") => until("\n"),
                quote @ ('"' | '\'') => {
                    let mut is_escaped = false;
                    let end = rest[1..].find(|it| {
                        let is_end = it == quote && !is_escaped;
                        is_escaped = it == '\\' && !is_escaped;
                        is_end
                    });
                    end.map_or(rest.len(), |at| at + 2)
                }
                other => {
                    depth += i32::from(other == '{') - i32::from(other == '}');
                    other.len_utf8()
                }
            };

            self.advance(length);
        }

        Ok(Vec::new())
    }

    fn advance(&mut self, length: usize) {
        let (read, rest) = self.rest.split_at(length);
        self.line += read.matches('\n').count();
        self.rest = rest;
    }

    fn error(&self, what: &str) -> ConvertError {
        let help = "this was read as an nginx configuration; `nginx -t` checks it, \
                    and `nginx -T` prints what a template has become";
        ConvertError::syntax(format!("{}:{}: {what}", self.file, self.line), help)
    }
}

/// Parses a leading `{{ name }}` of Jinja or Go. Returns the name as an environment variable, and
/// the number of bytes read.
fn template_variable(text: &str) -> Option<(String, usize)> {
    let inner = text.strip_prefix("{{")?;
    let end = inner
        .find(|it: char| !it.is_ascii_alphanumeric() && !" ._".contains(it))
        .filter(|end| inner[*end..].starts_with("}}"))?;
    let name = inner[..end].trim().trim_start_matches('.');
    (!name.is_empty() && !name.contains(' '))
        .then(|| (name.to_ascii_uppercase().replace('.', "_"), end + 4))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(directives: &[Directive]) -> String {
        directives
            .iter()
            .map(|it| format!("{}<{}>({})", it.name(), it.args.join("|"), shown(&it.block)))
            .collect()
    }

    #[test]
    fn a_text_is_split_as_by_nginx() {
        for (text, expected) in [
            ("a b;#deny all;\r\nc;", "a<b>()c<>()"),
            ("a b#c d};", "a<b#c|d}>()"),
            (r#"a "b;\"c" 'd\n' e\;f\.g;"#, "a<b;\"c|d\n|e\\;f\\.g>()"),
            ("a ${b}c{d;}", "a<${b}c>(d<>())"),
            ("if ($a = 'b'){c;}", "if<($a|=|b|)>(c<>())"),
            (
                "\u{feff}a http://{{ app.host }}:1 {{ .Port }};",
                "a<http://${APP_HOST}:1|${PORT}>()",
            ),
            (
                "x_by_lua_block { if a then b = {'}'} end -- }\n } c;",
                "x_by_lua_block<>()c<>()",
            ),
            (
                "x_by_lua_block $a{ b = [=[ ]] } ]=] --[[ it's\n } ]] } c;",
                "x_by_lua_block<$a>()c<>()",
            ),
            ("a\n{\nb }", "f:3: a `;` is missing"),
            (
                "a 'b'c;",
                "f:1: a space or `;` has to follow the closing quote",
            ),
            ("a {", "f:1: the file ends before `}`"),
            (
                &"a {".repeat(100),
                "f:1: blocks and includes are nested more than 32 deep",
            ),
        ] {
            assert_eq!(
                parse("f", text, 0, &mut 0).map_or_else(|error| error.message, |all| shown(&all)),
                expected,
                "{text}"
            );
        }
    }
}
