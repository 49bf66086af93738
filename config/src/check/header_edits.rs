//! Checks changes to headers and query parameters.

use super::{conditions::RouteInputs, report_case_duplicates};
use crate::{
    HeaderEditValue, HeaderEdits, PathPattern, RequestVariable, ValueTemplate, ValueTemplatePart,
    file::{
        AccessLogTable, ConfigReader,
        expression::{HeaderText, OrExpression, WrittenExpression},
        value::{SpannedList, SpannedMap},
    },
    pattern,
    problem::codes,
    source_text::{Span, Spanned},
    spelling::closest_match,
};
use http::{HeaderName, HeaderValue};
use std::sync::Arc;
use strum::VariantNames;

/// Headers that control the connection or mark the end of a message (RFC 9110, 7.6.1; RFC 9112, 6).
/// Only shoal writes them.
const FORBIDDEN: [&str; 8] = [
    "connection",
    "content-length",
    "host",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub(super) fn header_edits(
    set: &SpannedMap<HeaderText>,
    add: &SpannedMap<HeaderText>,
    remove: &SpannedList<Arc<str>>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> HeaderEdits {
    report_case_duplicates(set, r);
    for name in remove.iter().filter(|name| name.contains('*')) {
        let message = format!(
            "`{}` removes only a header of exactly that name: `*` is not a wildcard here",
            name.value
        );
        r.problems
            .warning(codes::NO_EFFECT, name.at, message)
            .help("name each header");
    }

    HeaderEdits {
        remove: fitted(remove.iter().filter_map(|name| editable(name, r))),
        set: fitted(
            set.0
                .iter()
                .filter_map(|(name, value)| edit(name, value, path, r)),
        ),
        add: fitted(
            add.0
                .iter()
                .filter_map(|(name, value)| edit(name, value, path, r)),
        ),
    }
}

/// Checks the header names in `request.keep`, and returns them in lower case.
pub(super) fn kept_headers(
    names: &SpannedList<Arc<str>>,
    r: &mut ConfigReader<'_>,
) -> Vec<Arc<str>> {
    for name in names {
        let start = name.strip_suffix('*').unwrap_or(name);
        if start.contains('*') || r.header_names.parse(start).is_err() {
            let problem = r.problems.error(
                codes::BAD_TEXT,
                name.at,
                format!("`{}` names no header", name.value),
            );
            problem.help("write a name, or the start of names and `*`, as in \"x-shop-*\"");
        }
    }

    names
        .iter()
        .map(|name| name.to_ascii_lowercase().into())
        .collect()
}

/// Collects into a `Vec` without spare capacity, which would otherwise waste memory in every route.
fn fitted<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    items.collect::<Box<[T]>>().into_vec()
}

/// Checks one header of `set` or `add`, and returns its name and value. Placeholders work only in
/// values written in the file. Values from the environment or other files may be secret and are
/// used unchanged.
fn edit(
    name: &Spanned<Arc<str>>,
    value: &Spanned<HeaderText>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<(HeaderName, HeaderEditValue)> {
    let header = editable(name, r)?;
    let is_credential = AccessLogTable::ALWAYS_REDACTED.contains(&header.as_str());
    let value = match &value.value {
        OrExpression::Written(text) => Spanned {
            value: text,
            at: value.at,
        },
        OrExpression::Computed(written) => {
            let sensitive = is_credential || r.texts.is_external(written.at);
            return Some((
                header,
                HeaderEditValue::Template {
                    template: computed_value(written, path, r),
                    sensitive,
                },
            ));
        }
    };

    let sensitive = value.is_external || is_credential;
    if sensitive && !value.is_external {
        r.texts.mark_secret(value.at);
    }

    match HeaderValue::from_bytes(value.text.as_bytes()) {
        Ok(mut written) => {
            if !value.is_external
                && let Some(template) = value_template(&value.text, value.at, sensitive, path, r)
            {
                return Some((
                    header,
                    HeaderEditValue::Template {
                        template,
                        sensitive,
                    },
                ));
            }

            written.set_sensitive(sensitive);
            Some((header, HeaderEditValue::Fixed(written)))
        }
        Err(_) => {
            let message = format!("this cannot be the value of the header `{header}`");
            r.problems
                .error(codes::BAD_TEXT, value.at, message)
                .help("leave out control characters and line breaks");
            None
        }
    }
}

pub(super) fn computed_value(
    written: &Spanned<WrittenExpression<false>>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> ValueTemplate {
    let inputs = RouteInputs {
        path,
        providers: None,
        at: written.at,
    };
    if let Some((read, message, help)) = inputs.first_lacking(written.expression.unguarded_reads())
    {
        r.problems
            .warning(codes::UNKNOWN_NAME, written.place_of(read, r), message)
            .help(help);
    }

    ValueTemplate(vec![ValueTemplatePart::Computed(Arc::clone(
        &written.expression,
    ))])
}

/// Parses the value of a header or query edit, and returns its template if it has placeholders;
/// `None` for a fixed value. Warns of text that looks like a placeholder but is not one. The
/// warning does not quote a secret.
pub(super) fn value_template(
    text: &str,
    at: Span,
    is_secret: bool,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<ValueTemplate> {
    let path = path?;
    if !text.contains(['{', '$', '%']) {
        return None;
    }

    let names = || {
        path.capture_names()
            .chain(RequestVariable::VARIANTS.iter().copied())
    };

    for range in pattern::lookalikes(text, |name| pattern::placeholder(name, path).is_some()) {
        let found = &text[range.clone()];
        let similar = || {
            closest_match(found.trim_matches(['{', '}', '$', ' ']), names())
                .map(|near| format!("{{{near}}}"))
        };

        let near = pattern::meant_placeholder(found)
            .or_else(similar)
            .map(|near| format!("; did you mean {near}?"))
            .unwrap_or_default();
        let message = if is_secret {
            "a part of this value looks like a placeholder and is not replaced".to_string()
        } else {
            format!(
                "`{found}` is not replaced: it is neither a capture of the match nor another known \
                 name{near}"
            )
        };

        let known = names()
            .chain(ValueTemplate::PREFIXED_NAMES)
            .map(|name| format!("{{{name}}}"))
            .collect::<Vec<_>>()
            .join(", ");

        let outside = if found.starts_with('$') {
            "; a whole value from the environment is written { env = \"NAME\" }"
        } else {
            ""
        };

        r.problems
            .warning(
                codes::UNKNOWN_NAME,
                r.texts.subspan(at, text, range),
                message,
            )
            .help(format!("known are {known}{outside}"));
    }

    pattern::parse_value_template(text, path).inspect(|template| r.header_names.read_by(template))
}

/// Returns the name of a header that an operator may set, or reports why it is not one.
pub(super) fn editable(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    let header = match r.header_names.parse(name) {
        Ok(header) => header,
        Err(error) => return error.report(name.at, name, r),
    };

    // The routes of objects share a service, which therefore cannot have the host of each.
    let is_host_of_object = r.is_for_object && header == http::header::HOST;
    if FORBIDDEN.contains(&header.as_str()) && !is_host_of_object
        || header.as_str().starts_with("proxy-")
    {
        let help = match header.as_str() {
            "host" => "use `host` of the service",
            _ => "leave it out: shoal writes it itself",
        };

        r.problems
            .error(
                codes::FORBIDDEN_HEADER,
                name.at,
                format!("the header `{header}` cannot be changed"),
            )
            .help(help);
        return None;
    }

    Some(header)
}
