//! Validates a form body against the schema of its OpenAPI operation. As with parameters, it passes
//! if any one interpretation is valid.

use crate::reading::{Reading, Typing, brackets};
use config::{ApiForm, BodySchema, SchemaViolation};
use memchr::memmem;

/// The most headers of one part of a multipart form.
const PART_HEADERS_MAX: usize = 8;

/// The fields of a form, as names and values.
pub(super) type FormFields = Vec<(String, String)>;

pub(super) fn from_urlencoded(body: &[u8]) -> FormFields {
    let text = String::from_utf8_lossy(body);
    let text = text.trim_end_matches(['\r', '\n']);
    form_urlencoded::parse(text.as_bytes())
        .into_owned()
        .collect()
}

/// One part of a multipart body.
pub(super) struct Part<'b> {
    headers: Vec<httparse::Header<'b>>,
    pub(super) content: &'b [u8],
}

impl<'b> Part<'b> {
    /// Returns a header's value, which is empty if there is none. `None` if there are several.
    pub(super) fn header(&self, name: &str) -> Option<&'b str> {
        let mut named = self
            .headers
            .iter()
            .filter(|it| it.name.eq_ignore_ascii_case(name));
        let value = named.next().map_or(&b""[..], |header| header.value);
        if named.next().is_some() {
            return None;
        }
        str::from_utf8(value).ok()
    }
}

/// Splits a multipart body (RFC 2046). `None` if it has a boundary within a part, which programs
/// could read in different ways.
pub(super) fn parts<'b>(body: &'b [u8], boundary: &str) -> Option<Vec<Part<'b>>> {
    let delimiter = format!("--{boundary}");
    let mut parts = Vec::new();
    let mut starts = memmem::find_iter(body, &delimiter);
    let mut at = starts.next()? + delimiter.len();
    for next in starts {
        let part = body[at..next]
            .strip_prefix(b"\r\n")?
            .strip_suffix(b"\r\n")?;
        let mut headers = [httparse::EMPTY_HEADER; PART_HEADERS_MAX];
        let httparse::Status::Complete((length, headers)) =
            httparse::parse_headers(part, &mut headers).ok()?
        else {
            return None;
        };

        parts.push(Part {
            headers: headers.to_vec(),
            content: &part[length..],
        });
        at = next + delimiter.len();
    }

    body[at..].starts_with(b"--").then_some(parts)
}

/// Parses a multipart form (RFC 7578). `None` also for a part with two names.
pub(super) fn from_multipart(body: &[u8], boundary: &str) -> Option<FormFields> {
    let field = |part: Part<'_>| {
        let name = parameter(part.header("content-disposition")?, "name")?;
        Some((name.into(), String::from_utf8_lossy(part.content).into()))
    };
    parts(body, boundary)?.into_iter().map(field).collect()
}

/// The value of a parameter of a header, without its quotes. `None` unless it is there once, and
/// has no escapes.
pub(super) fn parameter<'h>(header: &'h str, wanted: &str) -> Option<&'h str> {
    let all = header
        .split(';')
        .skip(1)
        .filter_map(|parameter| parameter.split_once('='));
    let mut named = all.filter(|(name, _)| {
        name.trim()
            .split('*')
            .next()
            .is_some_and(|name| name.eq_ignore_ascii_case(wanted))
    });

    let (_, value) = named
        .next()
        .filter(|(name, _)| !name.contains('*') && named.next().is_none())?;
    let value = value
        .trim()
        .strip_prefix('"')
        .map_or(Some(value.trim()), |quoted| quoted.strip_suffix('"'))?;

    Some(value).filter(|value| !value.is_empty() && !value.contains(['"', '\\']))
}

/// Validates a form against its schema in each way that its strings can be converted to JSON.
/// Returns no violations if one conversion fits, and otherwise up to `max` violations of the first.
pub(super) fn violations(
    fields: &FormFields,
    form: &ApiForm,
    schema: &BodySchema,
    max: usize,
) -> Vec<SchemaViolation> {
    // A page sends all its fields, and frameworks take an empty one for absent.
    let may_drop_empty = form.is_lenient && fields.iter().any(|(_, value)| value.is_empty());
    let mut first = None;
    for drops_empty in [true, false]
        .into_iter()
        .filter(|drops| may_drop_empty || !drops)
    {
        let kept = fields
            .iter()
            .filter(|(_, value)| !drops_empty || !value.is_empty());
        let reading = Reading::from_fields(kept.flat_map(|(name, value)| {
            let separator = form
                .separators
                .iter()
                .find(|(own, _)| own == name)
                .map(|(_, separator)| *separator);
            value
                .split(move |c| Some(c) == separator)
                .map(|value| (steps(name, form), value.to_string()))
        }));

        for is_typed in [true, false] {
            let json = reading.json(
                &form.shape,
                Typing {
                    is_typed,
                    is_lenient: form.is_lenient,
                    reads_json: true,
                },
            );

            let found = schema.violations(json.as_bytes(), if first.is_none() { max } else { 1 });
            if found.is_empty() {
                return found;
            }
            first.get_or_insert(found);
        }
    }

    first.unwrap_or_default()
}

/// Splits a form field's name into its nested names: `a[b][c]`, and also `a.b` if the form's schema
/// has an object `a`.
fn steps<'n>(name: &'n str, form: &ApiForm) -> Vec<&'n str> {
    let (start, rest) = name.split_at(name.find(['[', '.']).unwrap_or(name.len()));
    let inner = match rest.strip_prefix('.') {
        _ if form.shape.fields.contains_key(name) || start.is_empty() => None,
        Some(dotted) => form
            .shape
            .fields
            .get(start)
            .filter(|it| it.other_fields.is_some())
            .map(|_| dotted.splitn(8, '.').collect()),
        None => brackets(rest),
    };

    inner.map_or_else(|| vec![name], |inner| [vec![start], inner].concat())
}
