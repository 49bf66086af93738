//! Strings with a syntax of their own: regular expressions, matches, templates, locations.

use super::{
    endpoint::is_authority,
    reader::{ConfigReader, ConfigValue, TomlNode},
    section::section,
    value::{OneOrMany, unknown_word},
    value_schema::{TextSchema, ValueSchema},
};
use config::{
    PathTemplate,
    pattern::{self, ParsedMatch, ParsedPathTemplate},
    problem::codes,
    source_text::{Span, Spanned},
};
use http::HeaderValue;
use std::{ops::Range, sync::Arc};
use toml::de::DeValue;

/// A regular expression that must match a whole text.
#[derive(Clone, Debug)]
pub(crate) struct FullMatchRegex(pub(crate) regex::Regex);

/// Restricts classes such as `\w` to ASCII, as in nginx and Envoy. With all Unicode letters, `\w`
/// takes 50 KiB for each repetition.
fn with_ascii_classes(text: &str) -> String {
    let classes = [
        (r"\w", "[[:word:]]"),
        (r"\W", "[[:^word:]]"),
        (r"\d", "[[:digit:]]"),
        (r"\D", "[[:^digit:]]"),
    ];
    let replaced = |part: &str| {
        classes
            .iter()
            .fold(part.to_string(), |part, (class, ascii)| {
                part.replace(class, ascii)
            })
    };

    text.split(r"\\")
        .map(replaced)
        .collect::<Vec<_>>()
        .join(r"\\")
}

impl ConfigValue for FullMatchRegex {
    fn schema() -> ValueSchema {
        ValueSchema::text("a regular expression", "/v[0-9]+/.*")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;

        // Compiled without the anchors first: `a)(b` is invalid, but would be valid between `(?:`
        // and `)`.
        let compile = |text: &str| {
            regex::Regex::new(text).and_then(|_| {
                regex::RegexBuilder::new(&format!("^(?:{text})$"))
                    .size_limit(1 << 20)
                    .build()
            })
        };

        let compiled = match compile(text) {
            Err(regex::Error::CompiledTooBig(_)) => compile(&with_ascii_classes(text)),
            compiled => compiled,
        };

        match compiled {
            Ok(regex) => Some(Self(regex)),
            Err(error) => {
                let why = match &error {
                    regex::Error::CompiledTooBig(_) => {
                        "the compiled pattern exceeds 1 MiB".to_string()
                    }
                    error => error
                        .to_string()
                        .lines()
                        .last()
                        .unwrap_or_default()
                        .trim_start_matches("error: ")
                        .to_string(),
                };

                r.problems.error(
                    codes::BAD_REGEX,
                    node.at,
                    format!("invalid regular expression: {why}"),
                );
                None
            }
        }
    }
}

section! {
    /// A condition on a header or query parameter. Exactly one of the keys must be set.
    ConditionTable {
        /// Regular expression that the whole value of the header or query parameter must match.
        regex: FullMatchRegex,
        /// Whether the header or query parameter must be present (`true`) or absent (`false`).
        present: bool,
    }
}

/// The condition on a header or query parameter.
#[derive(Clone, Debug)]
pub(crate) struct ValueChoice(pub(crate) config::ValueMatch);

impl ConfigValue for ValueChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::text("a string", "exact"),
            ConditionTable::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        use config::ValueMatch::{Absent, Exact, Present, Regex};

        match node.value {
            DeValue::String(text) => Some(Self(Exact(Arc::from(&**text)))),
            DeValue::Table(_) => {
                let table = ConditionTable::read(node, r)?;
                match (table.regex, table.present) {
                    (Some(regex), None) => Some(Self(Regex(regex.value.0))),
                    (None, Some(present)) => {
                        Some(Self(if present.value { Present } else { Absent }))
                    }
                    _ if table.meta.is_valid() => {
                        let message = "a condition must set exactly one of `regex` and `present`";
                        r.problems
                            .error(codes::EXCLUSIVE_KEYS, node.at, message)
                            .help("use { regex = \"…\" } or { present = true }");
                        None
                    }
                    _ => None,
                }
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// The value of a route's `match` key, both as written and parsed.
#[derive(Clone, Debug)]
pub(crate) struct MatchText {
    pub(crate) text: Arc<str>,
    pub(crate) parsed: ParsedMatch,
    /// All matches of a route that has several. The other fields are then those of the first.
    pub(crate) list: Vec<Spanned<MatchText>>,
}

/// Each match takes as much memory as a route.
const MATCHES_MAX: usize = 256;

impl ConfigValue for MatchText {
    fn schema() -> ValueSchema {
        OneOrMany::<SingleMatch>::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let DeValue::Array(written) = node.value else {
            return SingleMatch::read(node, r).map(|only| only.0);
        };

        if !(1..=MATCHES_MAX).contains(&written.len()) {
            let message = format!(
                "`match` must have 1 to {MATCHES_MAX} entries, got {}",
                written.len()
            );
            r.problems
                .error(codes::OUT_OF_RANGE, node.at, message)
                .help("use, for example, match = [\"a.example.com/**\", \"b.example.com/**\"]");
            return None;
        }

        let list: Vec<_> = OneOrMany::<SingleMatch>::read(node, r)?
            .0
            .into_iter()
            .map(|one| Spanned {
                value: one.value.0,
                at: one.at,
            })
            .collect();

        for (index, one) in list.iter().enumerate() {
            if let Some(earlier) = list[..index]
                .iter()
                .find(|earlier| earlier.text == one.text)
            {
                r.problems
                    .error(codes::DUPLICATE_KEY, one.at, "duplicate entry in `match`")
                    .help("remove the duplicate")
                    .also(earlier.at);
            }
        }

        let first = list.first()?.value.clone();
        Some(if list.len() > 1 {
            Self { list, ..first }
        } else {
            first
        })
    }
}

struct SingleMatch(MatchText);

impl ConfigValue for SingleMatch {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a match",
            example: "GET shop.example.com/v1/orders/{id}",
            pattern: Some("^([A-Z,-]+ )?[^/ ]*/[^ ?#]*$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        match pattern::parse_match(text) {
            Ok(parsed) => Some(Self(MatchText {
                text: text.into(),
                parsed,
                list: Vec::new(),
            })),
            Err(error) => r.report(error, node.at, text),
        }
    }
}

/// The captures that a template uses, each with its location.
pub(crate) type CaptureUses = Vec<(Arc<str>, Span)>;

fn capture_uses(
    parsed: &ParsedPathTemplate,
    text: &str,
    offset: usize,
    at: Span,
    r: &ConfigReader<'_>,
) -> CaptureUses {
    let place = |range: &Range<usize>| {
        r.texts
            .subspan(at, text, range.start + offset..range.end + offset)
    };

    parsed
        .captures
        .iter()
        .map(|(name, range)| (Arc::clone(name), place(range)))
        .collect()
}

/// Reports the variables of other gateways in a path, such as `$1`. The parser has reported unknown
/// names in braces.
fn report_lookalikes(text: &str, at: Span, r: &mut ConfigReader<'_>) {
    for range in pattern::lookalikes(text, |_| true) {
        let found = &text[range.clone()];
        let message = format!("`{found}` is not a placeholder and will not be substituted");
        let help = "capture part of the path in `match` (/old/{rest=**}) or `path_regex` \
                    ((?<rest>.*)), then use {rest} here";

        // OData and FHIR have such segments, as in `/$metadata`, and a path has no escape for them.
        let is_word = found[1..].bytes().all(|byte| byte.is_ascii_alphabetic());
        let at = r.texts.subspan(at, text, range);
        r.problems
            .ineffective(!is_word, codes::UNKNOWN_NAME, at, message)
            .help(help);
    }
}

/// A path with captures.
#[derive(Clone, Debug)]
pub(crate) struct PathTemplateText {
    pub(crate) template: PathTemplate,
    pub(crate) uses: CaptureUses,
}

impl ConfigValue for PathTemplateText {
    fn schema() -> ValueSchema {
        ValueSchema::text("a URL path", "/v2/{name}")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        match pattern::parse_path_template(text, false) {
            Ok(written) => {
                report_lookalikes(text, node.at, r);
                Some(Self {
                    uses: capture_uses(&written, text, 0, node.at, r),
                    template: written.template,
                })
            }
            Err(error) => r.report(error, node.at, text),
        }
    }
}

/// The parsed target URL of a redirect. Its path may contain captures from the route's match.
#[derive(Clone, Debug)]
pub(crate) struct RedirectTarget {
    pub(crate) scheme: Option<Arc<str>>,
    pub(crate) host: Option<Arc<str>>,
    pub(crate) port: Option<u16>,
    pub(crate) path: Option<PathTemplate>,
    pub(crate) uses: CaptureUses,
    /// Whether the location contains a query.
    pub(crate) has_query: bool,
}

impl ConfigValue for RedirectTarget {
    fn schema() -> ValueSchema {
        ValueSchema::text("a URL or a path", "https://shop.example.com/v2/{name}")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let mut target = Self {
            scheme: None,
            host: None,
            port: None,
            path: None,
            uses: Vec::new(),
            has_query: text.contains('?'),
        };

        let mut path = text;
        if let Some((scheme, rest)) = text.split_once("://") {
            let slash = rest.find(['/', '?', '#']).unwrap_or(rest.len());
            let authority = &rest[..slash];
            if !matches!(scheme, "http" | "https") || !is_authority(authority) {
                let right = "use a URL such as https://host/path, or just a path";
                r.problems
                    .error(
                        codes::BAD_TEXT,
                        node.at,
                        format!("invalid redirect target `{text}`"),
                    )
                    .help(right);
                return None;
            }

            let (host, port) = match authority.rsplit_once(':') {
                Some((host, port)) if !authority.ends_with(']') => (host, port.parse().ok()),
                _ => (authority, None),
            };

            target.scheme = Some(scheme.into());
            target.host = Some(host.to_ascii_lowercase().into());
            target.port = port;
            path = &rest[slash..];
        }

        if path.is_empty() {
            return Some(target);
        }
        let offset = text.len() - path.len();

        match pattern::parse_path_template(path, true) {
            Ok(written) => {
                report_lookalikes(text, node.at, r);
                target.uses = capture_uses(&written, text, offset, node.at, r);
                target.path = Some(written.template);
                Some(target)
            }
            Err(mut error) => {
                error.range = error.range.start + offset..error.range.end + offset;
                r.report(error, node.at, text)
            }
        }
    }
}

/// Literal path segments, such as `/api/v1`.
#[derive(Clone, Debug)]
pub(crate) struct PathPrefix(pub(crate) Vec<Arc<str>>);

impl ConfigValue for PathPrefix {
    fn schema() -> ValueSchema {
        ValueSchema::text("a prefix", "/api")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        if !text.starts_with('/') || text.len() < 2 || text.ends_with('/') {
            let message = format!("invalid path prefix `{text}`");
            r.problems.error(codes::BAD_TEXT, node.at, message).help(
                "use a prefix with a leading slash and no trailing slash, for example \"/api\"",
            );
            return None;
        }

        match pattern::parse_path(text) {
            Ok(path) if path.catch_all.is_none() && path.capture_names().next().is_none() => {
                let literal = |segment| match segment {
                    config::PathSegment::Literal(literal) => literal,
                    config::PathSegment::Capture(name) => name,
                };
                Some(Self(path.segments.into_iter().map(literal).collect()))
            }
            Ok(_) => {
                r.problems
                    .error(
                        codes::BAD_TEXT,
                        node.at,
                        "a path prefix cannot contain captures",
                    )
                    .help("use `path` to replace the whole path");
                None
            }
            Err(error) => r.report(error, node.at, text),
        }
    }
}

/// Text that is valid as a header value.
#[derive(Clone, Debug)]
pub(crate) struct HeaderValueText(pub(crate) HeaderValue);

impl ConfigValue for HeaderValueText {
    fn schema() -> ValueSchema {
        ValueSchema::text("a header value", "text/html")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let value = config::header_text(text).ok();
        if value.is_none() {
            let key = r.current_key();
            r.problems
                .error(
                    codes::BAD_TEXT,
                    node.at,
                    format!("`{key}` is not a valid header value"),
                )
                .help("remove any control characters");
        }

        value.map(Self)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct RedirectScheme(pub(crate) Arc<str>);

impl ConfigValue for RedirectScheme {
    fn schema() -> ValueSchema {
        ValueSchema::Keywords(&["http", "https"])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match r.text(node, &Self::schema())? {
            scheme @ ("http" | "https") => Some(Self(scheme.into())),
            text => unknown_word(text, &["http", "https"], node.at, r),
        }
    }
}

fn status(
    node: TomlNode<'_>,
    r: &mut ConfigReader<'_>,
    schema: &ValueSchema,
    valid: fn(u16) -> bool,
    expected: &str,
) -> Option<u16> {
    let DeValue::Integer(number) = node.value else {
        return r.wrong_type(node, schema);
    };

    let status = u16::from_str_radix(number.as_str(), number.radix())
        .ok()
        .filter(|status| valid(*status));
    if status.is_none() {
        let key = r.current_key();
        r.problems.error(
            codes::BAD_STATUS,
            node.at,
            format!("`{key}` must be {expected}, not {number}"),
        );
    }

    status
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RedirectStatus(pub(crate) u16);

impl ConfigValue for RedirectStatus {
    fn schema() -> ValueSchema {
        ValueSchema::Whole { min: 301, max: 308 }
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let valid = |status| matches!(status, 301 | 302 | 303 | 307 | 308);
        status(node, r, &Self::schema(), valid, "301, 302, 303, 307 or 308").map(Self)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RespondStatus(pub(crate) u16);

impl ConfigValue for RespondStatus {
    fn schema() -> ValueSchema {
        ValueSchema::Whole { min: 200, max: 599 }
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        status(
            node,
            r,
            &Self::schema(),
            |status| (200..=599).contains(&status),
            "a status from 200 to 599",
        )
        .map(Self)
    }
}
