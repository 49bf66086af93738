//! Parses the path templates of `google.api.http` rules, such as
//! `/v1/{name=shelves/*}/books:search`.

use config::percent;

/// A parsed path template of a `google.api.http` rule, such as `/v1/{name=shelves/*}:search`.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct PathTemplate {
    pub(super) segments: Vec<TemplateSegment>,
    /// What follows the first colon of the last segment: `search` in `/v1/books:search`.
    pub(super) verb: Option<String>,
    pub(super) captures: Vec<TemplateCapture>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum TemplateSegment {
    Literal(String),
    /// `*`: one segment.
    Any,
    /// `**`: any number of segments, also none. A path has it at most once.
    Rest,
}

/// A variable of a path template, such as `{name=shelves/*}`: the range of path segments that
/// becomes the value of a protobuf field.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct TemplateCapture {
    /// The dotted path of the protobuf field that the variable sets, such as `book.name`.
    pub(super) field: String,
    first: SegmentPlace,
    end: SegmentPlace,
    /// Whether this variable of the path template matches only one segment. Such a value is decoded
    /// completely; in others `%2F` stays.
    pub(super) is_single: bool,
}

/// A position between the segments of a URL path, at which a variable of a path template begins or
/// ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SegmentPlace {
    /// After this many segments from the start of the URL path.
    After(usize),
    /// Before this many segments at the end of the URL path. What follows `**` is counted from the
    /// end.
    BeforeLast(usize),
}

impl PathTemplate {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let path = text
            .strip_prefix('/')
            .ok_or("the path must start with a slash")?;
        let mut template = Self {
            segments: Vec::new(),
            verb: None,
            captures: Vec::new(),
        };

        // A colon within braces belongs to no verb.
        let last = path.rfind(['/', '}']).unwrap_or_default();
        let (path, verb) = match path[last..].find(':') {
            Some(colon) => (&path[..last + colon], Some(&path[last + colon + 1..])),
            None => (path, None),
        };

        if verb == Some("") {
            return Err("missing verb after `:`");
        }

        template.verb = verb.map(str::to_string);
        if path.is_empty() {
            return Ok(template);
        }

        let mut rest = path;
        loop {
            rest = match rest.strip_prefix('{') {
                Some(variable) => {
                    let (variable, rest) =
                        variable.split_once('}').ok_or("missing closing brace")?;
                    template.add_variable(variable)?;
                    rest
                }
                None => {
                    let end = rest.find('/').unwrap_or(rest.len());
                    template.add_segment(&rest[..end])?;
                    &rest[end..]
                }
            };

            match rest.strip_prefix('/') {
                Some(next) => rest = next,
                None if rest.is_empty() => return Ok(template),
                None => return Err("a variable must span a whole path segment"),
            }
        }
    }

    fn add_variable(&mut self, variable: &str) -> Result<(), &'static str> {
        let (field, segments) = variable.split_once('=').unwrap_or((variable, "*"));
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };

        if !field.split('.').all(is_name) {
            return Err("a variable must be a valid field name");
        }

        let first = self.end();
        self.captures.push(TemplateCapture {
            field: field.to_string(),
            first,
            end: first,
            is_single: !segments.contains('/') && segments != "**",
        });

        segments
            .split('/')
            .try_for_each(|segment| self.add_segment(segment))?;
        let end = self.end();
        if let Some(capture) = self.captures.last_mut() {
            capture.end = end;
        }

        Ok(())
    }

    /// Returns the position after the template segments that have been parsed so far.
    fn end(&self) -> SegmentPlace {
        if self.segments.contains(&TemplateSegment::Rest) {
            SegmentPlace::BeforeLast(0)
        } else {
            SegmentPlace::After(self.segments.len())
        }
    }

    fn add_segment(&mut self, segment: &str) -> Result<(), &'static str> {
        if segment == "**" && self.segments.contains(&TemplateSegment::Rest) {
            return Err("`**` must not appear more than once");
        }

        for place in self
            .captures
            .iter_mut()
            .flat_map(|capture| [&mut capture.first, &mut capture.end])
        {
            if let SegmentPlace::BeforeLast(count) = place {
                *count += 1;
            }
        }

        self.segments.push(match segment {
            "" => return Err("the path contains an empty segment"),
            "*" => TemplateSegment::Any,
            "**" => TemplateSegment::Rest,
            literal if literal.contains(['*', '{', '}', '=']) => {
                return Err("a wildcard must span a whole path segment");
            }
            literal => TemplateSegment::Literal(literal.to_string()),
        });

        Ok(())
    }
}

impl TemplateCapture {
    /// Returns the percent-decoded value of this template variable, from the segments of a
    /// request's path. `None` if it is not UTF-8.
    pub(super) fn value(&self, segments: &[&str]) -> Option<String> {
        let captured = segments.get(self.range(segments)?)?;
        percent_decoded(
            &captured.join("/"),
            if self.is_single {
                Escapes::All
            } else {
                Escapes::ButSlashes
            },
        )
    }

    /// Returns `path` with this capture's segments replaced by the escaped `value`. `segments` are
    /// those of `path` without its verb.
    pub(super) fn replaced(&self, path: &str, segments: &[&str], value: &str) -> Option<String> {
        let escaped = value
            .split('/')
            .map(percent::encode)
            .collect::<Vec<_>>()
            .join(if self.is_single { "%2F" } else { "/" });

        let range = self.range(segments)?;
        let verb = path.get(1 + segments.join("/").len()..)?;
        Some(format!(
            "/{}{verb}",
            [
                segments.get(..range.start)?,
                &[&escaped],
                segments.get(range.end..)?
            ]
            .concat()
            .join("/")
        ))
    }

    fn range(&self, segments: &[&str]) -> Option<std::ops::Range<usize>> {
        let index = |place| match place {
            SegmentPlace::After(count) => Some(count),
            SegmentPlace::BeforeLast(count) => segments.len().checked_sub(count),
        };
        Some(index(self.first)?..index(self.end)?)
    }
}

/// Which escapes are decoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Escapes {
    All,
    /// All percent escapes are decoded except `%2F`, because a slash divides the segments of the
    /// value.
    ButSlashes,
    /// All escapes are decoded and `+` is a space, as in a query.
    Form,
}

/// Decodes `%XX`. `None` if the text is not UTF-8 then.
pub(super) fn percent_decoded(text: &str, escapes: Escapes) -> Option<String> {
    let decoded = match escapes {
        Escapes::All => percent::decode(text.as_bytes()).into_owned(),
        // Escaped once more, so that they are left as they were written.
        Escapes::ButSlashes => percent::decode(
            text.replace("%2F", "%252F")
                .replace("%2f", "%252f")
                .as_bytes(),
        )
        .into_owned(),
        Escapes::Form => percent::decode_form(text).collect(),
    };

    String::from_utf8(decoded).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use SegmentPlace::{After, BeforeLast};
    use TemplateSegment::{Any, Literal, Rest};

    #[test]
    fn templates_are_read_as_their_grammar_says() {
        let literal = |text: &str| Literal(text.into());
        for (text, segments, verb, captures) in [
            (
                "/v1/books",
                vec![literal("v1"), literal("books")],
                None,
                vec![],
            ),
            (
                "/v1/{id}",
                vec![literal("v1"), Any],
                None,
                vec![("id", After(1), After(2))],
            ),
            (
                "/v1/{a.b=shelves/*/books/*}:read",
                vec![
                    literal("v1"),
                    literal("shelves"),
                    Any,
                    literal("books"),
                    Any,
                ],
                Some("read"),
                vec![("a.b", After(1), After(5))],
            ),
            (
                "/{name=files/**}",
                vec![literal("files"), Rest],
                None,
                vec![("name", After(0), BeforeLast(0))],
            ),
            (
                "/v1/*/{id}:x",
                vec![literal("v1"), Any, Any],
                Some("x"),
                vec![("id", After(2), After(3))],
            ),
            ("/**", vec![Rest], None, vec![]),
            (
                "/{a=**}/x/{b}:c:d",
                vec![Rest, literal("x"), Any],
                Some("c:d"),
                vec![
                    ("a", After(0), BeforeLast(2)),
                    ("b", BeforeLast(1), BeforeLast(0)),
                ],
            ),
        ] {
            let template = PathTemplate::parse(text).unwrap_or_else(|why| panic!("{text}: {why}"));
            assert_eq!(
                (&template.segments, template.verb.as_deref()),
                (&segments, verb),
                "{text}"
            );

            let found: Vec<_> = template
                .captures
                .iter()
                .map(|capture| (&*capture.field, capture.first, capture.end))
                .collect();
            assert_eq!(found, captures, "{text}");
        }
    }

    #[test]
    fn a_mistake_in_a_template_is_named() {
        for (text, why) in [
            ("v1/books", "the path must start with a slash"),
            ("/v1//books", "the path contains an empty segment"),
            ("/v1/", "the path contains an empty segment"),
            ("/v1/**/books/**", "`**` must not appear more than once"),
            ("/v1/{id", "missing closing brace"),
            ("/v1/{id}x", "a variable must span a whole path segment"),
            ("/v1/a*", "a wildcard must span a whole path segment"),
            ("/v1/{}", "a variable must be a valid field name"),
            ("/v1/books:", "missing verb after `:`"),
        ] {
            assert_eq!(PathTemplate::parse(text).expect_err(text), why, "{text}");
        }
    }
}
