//! Checks changes to headers and query parameters.

use super::{conditions::RouteInputs, header_name, report_case_duplicates};
use crate::file::{
    AccessLogTable, ConfigReader, RouteTable,
    defaults::DefaultsTable,
    expression::{HeaderText, OrExpression, WrittenExpression, place_of_read, text_at},
    reference::refuse_default,
    value::{SpannedList, SpannedMap},
};
use config::{
    HeaderEditValue, HeaderEdits, PathPattern, RequestVariable, ValueTemplate, ValueTemplatePart,
    header_names::covers_header,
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

    HeaderEdits {
        remove: collect_exact(remove.iter().filter_map(|name| removable(name, r))),
        set: collect_exact(
            set.0
                .iter()
                .filter_map(|(name, value)| edit(name, value, path, r)),
        ),
        add: collect_exact(
            add.0
                .iter()
                .filter_map(|(name, value)| edit(name, value, path, r)),
        ),
    }
}

/// Returns where `[defaults]` has header values that do no harm on a route without their capture:
/// those of responses, those that are computed or else removed, and those that no endpoint gets.
pub(super) fn spare_values(
    defaults: Option<&DefaultsTable>,
    route: Option<&RouteTable>,
) -> Vec<Span> {
    let Some(DefaultsTable {
        request, response, ..
    }) = defaults
    else {
        return Vec::new();
    };
    let is_answered = route.is_none_or(|route| {
        route.service.is_none()
            && route.split.is_none()
            && route.api.is_none()
            && route.enqueue.is_none()
    });

    let of_requests = request
        .set
        .iter()
        .chain(&request.add)
        .flat_map(|edits| &edits.0);
    let of_responses = response
        .set
        .iter()
        .chain(&response.add)
        .flat_map(|edits| &edits.0);
    of_requests
        .filter(|(_, value)| is_answered || matches!(value.value, OrExpression::Computed(_)))
        .chain(of_responses)
        .map(|(_, value)| text_at(value))
        .collect()
}

/// Checks an entry of `remove`. A prefix keeps its `*`, which is a valid character of a header name.
fn removable(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    let pattern = editable(name, r)?;
    check_header_pattern(name, r);

    if let Some(header) = FORBIDDEN
        .iter()
        .find(|own| pattern != **own && covers_header(pattern.as_str(), own))
    {
        let message = format!("`{pattern}` includes header `{header}`, which cannot be modified");
        r.problems
            .error(codes::FORBIDDEN_HEADER, name.at, message)
            .help("use a longer prefix, or list the headers that may pass in `request.keep`");
    }

    Some(pattern)
}

fn check_header_pattern(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) {
    let start = name.strip_suffix('*').unwrap_or(name);
    if start.contains('*') || r.header_names.parse(start).is_err() {
        let message = format!("invalid header name or prefix `{}`", name.value);
        r.problems
            .error(codes::BAD_TEXT, name.at, message)
            .help("use a header name, or a prefix followed by `*`, for example \"x-shop-*\"");
    }
}

/// Checks the header names in `request.keep`, and returns them in lower case.
pub(super) fn kept_headers(
    names: &SpannedList<Arc<str>>,
    r: &mut ConfigReader<'_>,
) -> Vec<Arc<str>> {
    for name in names {
        check_header_pattern(name, r);
    }

    names
        .iter()
        .map(|name| name.to_ascii_lowercase().into())
        .collect()
}

/// Collects into a `Vec` without spare capacity, which would otherwise waste memory in every route.
fn collect_exact<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    items.collect::<Box<[T]>>().into_vec()
}

/// Checks one header of `set` or `add`, and returns its name and value.
fn edit(
    name: &Spanned<Arc<str>>,
    value: &Spanned<HeaderText>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<(HeaderName, HeaderEditValue)> {
    let header = editable(name, r)?;
    let value = edit_value(&header, value, path, r)?;
    Some((header, value))
}

/// Checks the value of a header edit. Placeholders work only in values written in the file. Values
/// from the environment or other files may be secret and are used unchanged.
fn edit_value(
    header: &HeaderName,
    value: &Spanned<HeaderText>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<HeaderEditValue> {
    let is_credential = AccessLogTable::ALWAYS_REDACTED.contains(&header.as_str());
    let is_key = config::KEY_HEADERS.contains(&header.as_str());
    let written = match &value.value {
        OrExpression::Written(written) => written,
        OrExpression::Computed(expression) => {
            let is_written = !r.texts.is_external(expression.at);
            if is_key && is_written && expression.expression.may_be_literal() {
                refuse_literal_key(header, expression.at, r);
            }

            let sensitive = is_credential
                || r.texts.is_external(expression.at)
                || expression.expression.has_keys();
            let template = computed_value(expression, path, r);
            return Some(HeaderEditValue::Template {
                template,
                sensitive,
            });
        }
    };

    let sensitive = written.is_external || is_credential;
    // Messages about the file must not quote a credential that is written in it.
    if is_credential && !written.is_external {
        r.texts.mark_secret(value.at);
    }

    let Ok(mut fixed) = HeaderValue::from_bytes(written.text.as_bytes()) else {
        let message = format!("invalid value for header `{header}`");
        r.problems
            .error(codes::BAD_TEXT, value.at, message)
            .help("remove control characters and line breaks");
        return None;
    };

    let kind = if sensitive {
        ValueKind::Secret
    } else {
        ValueKind::Computable
    };
    if !written.is_external
        && let Some(template) = value_template(&written.text, value.at, kind, path, r)
    {
        return Some(HeaderEditValue::Template {
            template,
            sensitive,
        });
    }

    if is_key {
        refuse_default(written.default_at, r)?;
    }
    if is_key && !written.is_external && !fixed.is_empty() {
        refuse_literal_key(header, value.at, r);
    }

    fixed.set_sensitive(sensitive);
    Some(HeaderEditValue::Fixed(fixed))
}

fn refuse_literal_key(header: &HeaderName, at: Span, r: &mut ConfigReader<'_>) {
    if r.is_in_document(at) {
        r.texts.mark_secret(at);
        let message = format!("`{header}` is a secret that any viewer of the document could read");
        let help =
            format!("use `{header} = {{ env = \"NAME\" }}`, or `credentials` of the service");
        r.problems
            .error(codes::SECRET_IN_FILE, at, message)
            .help(help);
    }
}

/// Returns the template for a value that an expression computes. Reports an expression that reads a
/// path capture that the route does not have.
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
        let is_mistake = !r.spare_values.contains(&written.at);
        r.problems
            .ineffective(
                is_mistake,
                codes::UNKNOWN_NAME,
                place_of_read(written, read, r),
                message,
            )
            .help(help);
    }

    ValueTemplate(vec![ValueTemplatePart::Computed(Arc::clone(
        &written.expression,
    ))])
}

/// What a value with placeholders is, which decides how its literal text can be written and shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueKind {
    /// The value of a header or a parameter, which may also be `{ expr = … }`.
    Computable,
    /// The same, but no message may quote it.
    Secret,
    /// A JSON field or a cache tag.
    Other,
}

/// Parses the value of a header or query edit, and returns its template if it has placeholders;
/// `None` for a fixed value. Reports text that looks like a placeholder but is not one. The
/// message does not quote a secret.
pub(super) fn value_template(
    text: &str,
    at: Span,
    kind: ValueKind,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<ValueTemplate> {
    let path = path?;
    if !text.contains(['{', '$', '%']) {
        return None;
    }

    let knows_lookups = r.knows_lookups;
    let template = pattern::parse_value_template(text, path, knows_lookups);
    let is_replaced = |name: &str| pattern::value_placeholder(name, path, knows_lookups).is_some();
    for range in pattern::lookalikes(text, is_replaced) {
        let found = &text[range.clone()];
        let found_at = r.texts.subspan(at, text, range);
        let (message, mut help) =
            lookalike_texts(found, kind == ValueKind::Secret, path, knows_lookups);
        help += &match kind {
            ValueKind::Computable if template.is_none() => {
                format!("; to send this very text, write `{}`", as_expression(text))
            }
            ValueKind::Computable => format!(
                "; to send this very text, write the whole value as an expression, as in `{}`",
                as_expression(found)
            ),
            ValueKind::Other => format!(
                "; to keep this very text, write `{}`",
                pattern::escape_lookalikes(found, |_| false)
            ),
            ValueKind::Secret => String::new(),
        };

        let is_capture = pattern::is_capture_name(found.trim_matches(['{', '}']));
        let is_spare = is_capture && r.spare_values.contains(&at);
        // The text of a variable is not the file's, and may be a password with a `$`.
        let is_mistake = !is_spare && !r.texts.is_external(at);
        r.problems
            .ineffective(is_mistake, codes::UNKNOWN_NAME, found_at, message)
            .help(help);
    }

    let template = template?;
    r.header_names.read_by(&template);
    Some(template)
}

/// Returns the TOML of an expression whose result is `text`.
fn as_expression(text: &str) -> String {
    let literal = serde_json::Value::from(text).to_string();
    if literal.contains('\'') {
        format!("{{ expr = {} }}", serde_json::Value::from(literal))
    } else {
        format!("{{ expr = '{literal}' }}")
    }
}

/// Returns the message and the hint for a part of a value that only looks like a placeholder.
fn lookalike_texts(
    found: &str,
    is_secret: bool,
    path: &PathPattern,
    knows_lookups: bool,
) -> (String, String) {
    let message = if is_secret {
        "this value contains an unknown placeholder, which will not be substituted".to_string()
    } else {
        let suggestion = match suggested_placeholder(found, path) {
            Some(placeholder) => format!("; did you mean `{placeholder}`?"),
            None => String::new(),
        };
        format!(
            "`{found}` will not be substituted: it is not a path capture or a known \
             placeholder{suggestion}"
        )
    };

    let known: Vec<_> = placeholder_names(path)
        .chain(ValueTemplate::PREFIXED_NAMES)
        .map(|name| format!("{{{name}}}"))
        .collect();
    let mut help = format!("valid placeholders are {}", known.join(", "));
    if found.starts_with("{lookup.") && !knows_lookups {
        help = "define the lookup in `[lookup.NAME]`, and add it to the route's `lookup`".into();
    }
    if found.starts_with('$') {
        help += "; to read the whole value from an environment variable, use `{ env = \"NAME\" }`";
    }

    (message, help)
}

fn suggested_placeholder(found: &str, path: &PathPattern) -> Option<String> {
    if let Some(meant) = pattern::meant_placeholder(found) {
        return Some(meant);
    }

    let name = found.trim_matches(['{', '}', '$', ' ']);
    let similar = closest_match(name, placeholder_names(path))?;
    Some(format!("{{{similar}}}"))
}

fn placeholder_names(path: &PathPattern) -> impl Iterator<Item = &str> {
    path.capture_names()
        .chain(RequestVariable::VARIANTS.iter().copied())
}

/// Returns the name of a header that an operator may set, or reports why it is not one.
pub(super) fn editable(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    let header = header_name(name, r)?;

    // In a file, `Host` is set by the service. Routes made from Kubernetes objects share a service,
    // so each may set the header itself.
    let is_host_of_object = r.is_for_object && header == http::header::HOST;
    let is_reserved = FORBIDDEN.contains(&header.as_str()) || header.as_str().starts_with("proxy-");
    if is_reserved && !is_host_of_object {
        let help = match header.as_str() {
            "host" => "set `host` on the service instead",
            _ => "remove this entry; shoal manages this header",
        };

        r.problems
            .error(
                codes::FORBIDDEN_HEADER,
                name.at,
                format!("header `{header}` cannot be modified"),
            )
            .help(help);
        return None;
    }

    Some(header)
}
