//! Finds errors in a body template at load time that MiniJinja would only report while rendering it
//! for a request.

use super::{BodyFormat, TemplateRole};
use crate::{
    Charset, PathPattern, RequestVariable, declared_encoding, problem::FileMistake,
    spelling::closest_match,
};
use minijinja::{Environment, context};
use regex::Regex;
use std::{
    collections::{BTreeSet, HashMap},
    sync::LazyLock,
};
use strum::VariantNames;

const VARIABLES: [&str; 6] = ["path", "query", "headers", "claim", "lookup", "method"];

/// Matches a template's comments, raw blocks and tags. Only tags that have code are captured.
static TAGS: LazyLock<Regex> = LazyLock::new(|| {
    let text = r#""(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'"#;
    let raw = r"\{%[-+]?\s*raw\s*[-+]?%\}.*?\{%[-+]?\s*endraw\s*[-+]?%\}";
    let nested = format!(r"\{{(?:{text}|[^{{}}]|\{{(?:{text}|[^{{}}])*\}})*\}}");
    Regex::new(&format!(
        r"(?s)\{{#.*?#\}}|{raw}|(\{{\{{(?:{text}|{nested}|.)*?\}}\}}|\{{%(?:{text}|.)*?%\}})"
    ))
    .expect("it is a pattern")
});

/// Matches string literals, in order to skip them, and captures the names of filters and of tests.
static FILTERS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?s)"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\|\s*(\w+)|\sis\s+(?:not\s+)?(\w+)"#)
        .expect("it is a pattern")
});

/// Captures header names in `headers[…]` and the names of called methods, and skips other string
/// literals.
static LOOKUPS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?s)\bheaders\s*\[\s*["']([^"']*)["']|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\bloop\.\w+\(|\.(\w+)\("#)
        .expect("it is a pattern")
});

pub(super) fn from_syntax(error: &minijinja::Error, source: &str) -> FileMistake {
    let message = format!(
        "invalid template: {}",
        error.detail().unwrap_or("syntax error")
    );

    let line_start = || {
        source
            .split_inclusive('\n')
            .take(error.line().unwrap_or(1).saturating_sub(1))
            .map(str::len)
            .sum()
    };

    let help = "use {{ body.name }} to insert a value, and close {% for %} and {% if %} with {% \
                endfor %} and {% endif %}";
    FileMistake::at_offset(
        source,
        error.range().map_or_else(line_start, |range| range.start),
        message,
        help,
    )
}

/// Returns the tags of a template that contain code, such as `{{ … }}`, each with its byte offset.
fn tags(source: &str) -> impl Iterator<Item = (usize, &str)> {
    TAGS.captures_iter(source)
        .filter_map(|found| found.get(1))
        .map(|tag| (tag.start(), tag.as_str()))
}

/// Returns a mistake for each unknown variable or capture. `names` are the variables that the
/// template does not define itself, with their attributes.
pub(super) fn unknown_names(
    source: &str,
    names: &BTreeSet<String>,
    environment: &Environment<'_>,
    path: Option<&PathPattern>,
    role: TemplateRole,
) -> Vec<FileMistake> {
    let body = (role != TemplateRole::OwnResponse).then_some("body");
    let status = (role == TemplateRole::Response).then_some("status");
    let known = || {
        body.into_iter()
            .chain(VARIABLES)
            .chain(
                RequestVariable::VARIANTS
                    .iter()
                    .copied()
                    .filter(|name| !VARIABLES.contains(name)),
            )
            .chain(status)
    };

    let mut unknown = BTreeSet::new();
    for name in names {
        let mut parts = name.split('.');
        let (first, second) = (parts.next().unwrap_or_default(), parts.next());
        if !known().any(|known| known == first)
            && !environment.globals().any(|(global, _)| global == first)
        {
            let near = closest_match(first, known())
                .map(|near| format!("; did you mean `{near}`?"))
                .unwrap_or_default();
            let field = body
                .map(|body| format!("use {body}.{first} to access a body field; "))
                .unwrap_or_default();
            let help = format!(
                "{field}available variables: {}",
                known().collect::<Vec<_>>().join(", ")
            );

            unknown.insert((
                first.to_string(),
                format!("unknown template variable `{first}`{near}"),
                help,
            ));
        } else if let ("path", Some(capture), Some(path)) = (first, second, path)
            && !path.capture_names().any(|known| known == capture)
        {
            let help = format!("add {{{capture}}} as a path segment in `match`");
            unknown.insert((
                format!("path.{capture}"),
                format!("`match` does not define a capture named `{capture}`"),
                help,
            ));
        }
    }

    let place = |name: &str| {
        let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '.';
        let in_tag = |tag: &str| {
            tag.match_indices(name)
                .map(|(at, _)| at)
                .find(|at| !tag[..*at].ends_with(is_word))
        };

        tags(source)
            .find_map(|(start, tag)| Some(start + in_tag(tag)?))
            .unwrap_or_default()
    };

    unknown
        .into_iter()
        .map(|(name, message, help)| FileMistake::at_offset(source, place(&name), message, help))
        .collect()
}

pub(super) fn unknown_filters(source: &str, environment: &Environment<'_>) -> Vec<FileMistake> {
    let is_known = |kind: &str, name: &str| {
        let question = environment.compile_expression_owned(format!("name is {kind}"));
        question
            .and_then(|question| question.eval(context!(name => name)))
            .is_ok_and(|answer| answer.is_true())
    };

    let mut mistakes = Vec::new();
    for (start, found) in tags(source)
        .flat_map(|(start, tag)| FILTERS.captures_iter(tag).map(move |found| (start, found)))
    {
        let named = [("filter", found.get(1)), ("test", found.get(2))]
            .into_iter()
            .filter_map(|(kind, name)| Some((kind, name?)));
        for (kind, name) in named.filter(|(kind, name)| !is_known(kind, name.as_str())) {
            let help = match name.as_str() {
                "safe" => {
                    "remove `safe`; values are always escaped, and lists and objects are rendered \
                     as JSON"
                }
                _ => "use a MiniJinja built-in such as `default`, `upper`, `join` or `defined`",
            };

            mistakes.push(FileMistake::at_offset(
                source,
                start + name.start(),
                format!("unknown {kind} `{}`", name.as_str()),
                help,
            ));
        }
    }

    mistakes
}

pub(super) fn methods_and_header_names(source: &str) -> impl Iterator<Item = FileMistake> {
    tags(source)
        .flat_map(|(start, tag)| LOOKUPS.captures_iter(tag).map(move |found| (start, found)))
        .filter_map(|(start, found)| {
            let name = found
                .get(1)
                .filter(|name| name.as_str().contains(char::is_uppercase))
                .or(found.get(2))?;
            let (message, help) = match (found.get(1), name.as_str()) {
                (Some(_), name) => (
                    "header names in templates must be lowercase".to_string(),
                    format!("use `{}`", name.to_lowercase()),
                ),
                (None, name) => (
                    format!("method calls such as `{name}` are not supported in templates"),
                    "use a filter instead, for example `body | items`".to_string(),
                ),
            };

            Some(FileMistake::at_offset(
                source,
                start + name.start(),
                message,
                help,
            ))
        })
}

/// Returns a mistake if a template does not write valid JSON. Only a template without blocks is
/// checked, because only that writes the same output around its values every time.
pub(super) fn malformed_json(source: &str) -> Option<FileMistake> {
    if source.contains("{%") {
        return None;
    }

    // Spaces keep the columns. A number and a text each fit in most places, and only a text is a
    // name.
    let with_values = |value: &str| {
        let text = TAGS.replace_all(source, |found: &regex::Captures<'_>| {
            let is_name = source[found.get_match().end()..]
                .trim_start()
                .starts_with(':');
            let value = if found.get(1).is_none() {
                ""
            } else if is_name {
                value
            } else {
                "0"
            };

            format!("{value:<0$}", found[0].len())
        });
        serde_json::from_str::<serde::de::IgnoredAny>(&text).err()
    };

    let error = with_values("0")?;

    // Only a mistake that a number and a string both cause is one of the template.
    with_values("\"\"")?;

    Some(FileMistake::from_json(
        &error,
        "the template does not produce valid JSON",
        "fix the JSON syntax around the inserted values",
    ))
}

/// The same for XML.
pub(super) fn malformed_xml(source: &str) -> Option<FileMistake> {
    // The parser recurses.
    const TAGS_MAX: usize = 400;
    if source.contains("{%") || source.contains("<!D") || source.matches('<').count() > TAGS_MAX {
        return None;
    }

    // Each expression gets a name of its own, because it may name an attribute or an element.
    let mut expressions = HashMap::new();
    let text = TAGS.replace_all(source, |found: &regex::Captures<'_>| {
        let count = expressions.len();
        let value = match found.get(1) {
            None => String::new(),
            Some(_)
                if source[..found.get_match().start()].ends_with(['#', 'x'])
                    && source[found.get_match().end()..].starts_with(';') =>
            {
                "65".into()
            }
            Some(expression) => {
                let written = expression
                    .as_str()
                    .replace(|c: char| c.is_whitespace() || c == '-', "");
                format!("a{}", expressions.entry(written).or_insert(count))
            }
        };
        value + &"\n".repeat(found[0].matches('\n').count())
    });
    let document = text.trim_start();
    if document.is_empty() {
        return None;
    }
    let error = roxmltree::Document::parse(document).err()?;

    let skipped = text[..text.len() - document.len()].matches('\n').count();
    Some(FileMistake {
        line: skipped + error.pos().row as usize,
        column: 1,
        message: format!("the template does not produce well-formed XML: {error}"),
        help: "write one root element, close each element, and declare each prefix".into(),
    })
}

/// Returns the encoding that a template's content type or XML declaration names, or else UTF-8.
pub(super) fn charset(
    source: &str,
    content_type: &str,
    format: BodyFormat,
) -> Result<Charset, FileMistake> {
    let mut parameters = content_type.split(';').filter_map(|it| it.split_once('='));
    let parameter = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("charset"));
    let at = match format {
        // One within CDATA belongs to an embedded document.
        BodyFormat::Xml => source
            .split("<![CDATA[")
            .next()
            .and_then(|start| start.find("<?xml")),
        _ => None,
    };
    let labels = [
        parameter.map(|(_, label)| label.trim().trim_matches('"')),
        at.and_then(|at| declared_encoding(&source.as_bytes()[at..])),
    ];

    let mistake = |at, message: String, help| FileMistake::at_offset(source, at, message, help);
    let mut found = None;
    for label in labels.into_iter().flatten() {
        let named = Charset::named(label).filter(|it| format != BodyFormat::Form || !it.is_utf16());
        let Some(named) = named else {
            let message = format!("cannot write the encoding `{label}`");
            return Err(mistake(
                0,
                message,
                "use a name such as `utf-8` or `windows-1252`",
            ));
        };
        if *found.get_or_insert(named) != named {
            let message = "the declaration and `content_type` name different encodings".into();
            return Err(mistake(
                at.unwrap_or(0),
                message,
                "name the same one in both",
            ));
        }
    }

    let charset = found.unwrap_or(Charset::UTF_8);
    let written = TAGS.replace_all(source, |tag: &regex::Captures<'_>| " ".repeat(tag[0].len()));
    match written.char_indices().find(|(_, sign)| !charset.has(*sign)) {
        Some((at, sign)) => Err(mistake(
            at,
            format!("the template's encoding has no `{sign}`"),
            "use `utf-8`, or in XML a reference such as `&#8364;`",
        )),
        None => Ok(charset),
    }
}
