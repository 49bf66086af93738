//! Checks `format` and `fields` of the access log.
//!
//! The node's `node/telemetry/src/access_log/format.rs` writes the lines.

use super::did_you_mean;
use crate::file::{AccessLogTable, ConfigReader, LogFieldsChoice};
use config::{
    AccessLogFormat, LogField, LogPart, LogTemplate, SentValue, ValueTemplatePart,
    pattern::lookalikes,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;
use strum::VariantNames;

/// The "combined" log format of Apache and nginx.
const COMBINED: &str = r#"{client_ip} - {client} [{time}] "{method} {target} {proto}" {status} {bytes_out} "{header.referer}" "{ua}""#;

/// Checks `format` and `fields` of the access log, and returns its format. Returns `None` for the
/// default line, and after an error.
pub(super) fn format(log: &AccessLogTable, r: &mut ConfigReader<'_>) -> Option<AccessLogFormat> {
    let Spanned { value: format, at } = &log.format;
    match (&**format, &log.fields) {
        ("json", None) => None,
        ("json", Some(written)) => {
            // After an error in `fields`, the list may only seem to be empty.
            let reports_empty = log.meta.has_valid(&["fields"]);
            Some(AccessLogFormat::Fields(fields(written, reports_empty, r)))
        }
        (_, Some(fields)) => {
            let problem = r.problems.error(
                codes::EXCLUSIVE_KEYS,
                fields.at,
                "`fields` can only be used with `format = \"json\"`",
            );
            problem.help("remove either `fields` or `format`").also(*at);
            None
        }
        ("combined", None) => Some(AccessLogFormat::Line(template(COMBINED, *at, r))),
        (text, None) => line(text, *at, r).map(AccessLogFormat::Line),
    }
}

/// Parses the template of a whole log line, such as `{client_ip} {status} {path}`.
pub(super) fn line(text: &str, at: Span, r: &mut ConfigReader<'_>) -> Option<LogTemplate> {
    let has_control_character = text.contains(|c: char| c.is_control() && c != '\t');
    let looks_like_json = text
        .strip_prefix('{')
        .is_some_and(|rest| rest.trim_start().starts_with('"'));

    let (message, help) = if has_control_character {
        (
            "`format` must not contain line breaks or other control characters",
            "use a single line; shoal appends the newline",
        )
    } else if looks_like_json {
        (
            "`format` looks like JSON, but its values will not be JSON-escaped",
            "use `fields` instead, for example `fields = { code = \"{status}\" }`",
        )
    } else if !text.contains('{') {
        (
            "`format` contains no placeholders",
            "use \"json\", \"combined\", or a template such as \"{client_ip} {status} {path}\"",
        )
    } else {
        return Some(template(text, at, r));
    };

    r.problems.error(codes::BAD_TEXT, at, message).help(help);
    None
}

/// Returns the name and the template of each field of a JSON log line. A name without a template
/// stands for the placeholder of that name: `status` for `{status}`.
pub(super) fn fields(
    written: &Spanned<LogFieldsChoice>,
    reports_empty: bool,
    r: &mut ConfigReader<'_>,
) -> Vec<(Arc<str>, LogTemplate)> {
    if written.0.is_empty() && reports_empty {
        r.problems
            .error(codes::EMPTY, written.at, "`fields` must not be empty")
            .help("list at least one field, or set `to = \"off\"` to disable the log");
    }

    let mut fields: Vec<(Arc<str>, LogTemplate)> = Vec::new();
    for (name, text) in &written.0 {
        if fields.iter().any(|(earlier, _)| *earlier == name.value) {
            r.problems
                .error(
                    codes::DUPLICATE_KEY,
                    name.at,
                    format!("duplicate log field `{}`", name.value),
                )
                .help("remove the duplicate");
        } else if let Some(text) = text {
            fields.push((name.value.clone(), template(text, text.at, r)));
        } else if let Some(part) = placeholder(name, r) {
            fields.push((
                name.value.clone(),
                LogTemplate {
                    text: format!("{{{}}}", name.value).into(),
                    parts: vec![part],
                },
            ));
        } else {
            report_unknown(name, name.at, r);
        }
    }

    fields
}

/// Parses the template of an access log line or field. Reports what looks like a placeholder but is
/// unknown, because every line would contain it.
fn template(text: &str, at: Span, r: &mut ConfigReader<'_>) -> LogTemplate {
    let mut parts = Vec::new();
    let mut known = Vec::new();
    let mut literal_start = 0;

    for (open, _) in text.match_indices('{') {
        let Some((name, _)) = text[open + 1..].split_once('}') else {
            continue;
        };
        let Some(part) = placeholder(name, r) else {
            continue;
        };

        if literal_start < open {
            parts.push(LogPart::Literal(text[literal_start..open].into()));
        }
        parts.push(part);
        known.push(name);
        literal_start = open + name.len() + "{}".len();
    }

    if literal_start < text.len() {
        parts.push(LogPart::Literal(text[literal_start..].into()));
    }

    for range in lookalikes(text, |name| known.contains(&name)) {
        report_unknown(&text[range.clone()], r.texts.subspan(at, text, range), r);
    }

    LogTemplate {
        text: text.into(),
        parts,
    }
}

fn placeholder(name: &str, r: &mut ConfigReader<'_>) -> Option<LogPart> {
    if let Ok(field) = name.parse() {
        return Some(LogPart::Field(field));
    }

    match ValueTemplatePart::from_prefixed_name(name)? {
        ValueTemplatePart::Sent(SentValue::Header(name)) => {
            r.header_names.parse(&name).ok().map(LogPart::Header)
        }
        ValueTemplatePart::Claim(name) => Some(LogPart::Claim(name)),
        ValueTemplatePart::Attribute(name) => Some(LogPart::Attribute(name)),
        ValueTemplatePart::Certificate(field) => Some(LogPart::Certificate(field)),
        _ => None,
    }
}

fn report_unknown(written: &str, at: Span, r: &mut ConfigReader<'_>) {
    let name = written.trim_matches(['{', '}', '$', ' ']);
    let suggestion = did_you_mean(name, LogField::VARIANTS.iter().copied());
    let help = if name.starts_with("cookie") {
        "cookies are never logged, because they often contain credentials".to_string()
    } else {
        format!(
            "valid fields are {}, header.NAME, claim.NAME, client.ATTRIBUTE and cert.FIELD",
            LogField::VARIANTS.join(", ")
        )
    };

    r.problems
        .error(
            codes::UNKNOWN_WORD,
            at,
            format!("unknown access log field `{written}`{suggestion}"),
        )
        .help(help);
}
