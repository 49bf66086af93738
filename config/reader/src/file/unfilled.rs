//! Reports placeholders in text that is used as it is written.
//!
//! The reader checks every key that is not in [`OWN_SYNTAX`], so a new key needs no call. Bodies
//! are full of braces, so only names that shoal or another gateway fills in elsewhere are reported.

use super::{ConfigReader, value_schema::ValueSchema};
use config::{PathPattern, pattern, problem::codes, source_text::Span};
use toml::de::DeValue;

/// Keys that fill placeholders and report the others themselves, or in which braces mean something
/// else.
#[rustfmt::skip]
const OWN_SYNTAX: [&str; 22] = [
    "add", "any", "body", "claims", "expand", "expr", "fields", "format", "is", "log_format",
    "login", "logout_parameters", "match", "path_regex", "purge", "regex", "require", "set",
    "span_attributes", "tags", "to", "when",
];

pub(crate) struct SentText<'t> {
    pub(crate) text: &'t str,
    pub(crate) at: Span,
    /// Whether the text is the content of a file. Scripts and OpenAPI documents have placeholders
    /// of their own, such as `{host}`.
    pub(crate) is_file: bool,
    /// The match whose captures the writer may expect to be filled in.
    pub(crate) path: Option<&'t PathPattern>,
}

impl SentText<'_> {
    /// Reports the first placeholder whose name is not among `filled`.
    pub(crate) fn report_placeholders(
        &self,
        filled: &[&str],
        help: &str,
        r: &mut ConfigReader<'_>,
    ) {
        if !self.text.contains(['{', '$', '%']) {
            return;
        }

        let all = pattern::lookalikes(self.text, |name| filled.contains(&name));
        let Some(range) = all
            .into_iter()
            .find(|range| self.is_placeholder(&self.text[range.clone()]))
        else {
            return;
        };

        let message = format!(
            "`{}` is not substituted here and will be used literally",
            &self.text[range.clone()]
        );

        let at = if self.is_file {
            self.at
        } else {
            r.texts.subspan(self.at, self.text, range)
        };

        // A page or a script may have such text for its own purposes.
        let is_mistake = !self.is_file && !r.texts.is_external(self.at);
        r.problems
            .ineffective(is_mistake, codes::UNKNOWN_NAME, at, message)
            .help(help);
    }

    fn is_placeholder(&self, found: &str) -> bool {
        let name = found
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'))
            .unwrap_or_default();
        let is_known = pattern::is_request_value(name);
        if self.is_file {
            return is_known && name.contains(['.', '_']);
        }

        is_known
            || pattern::meant_placeholder(found).is_some()
            || self
                .path
                .is_some_and(|path| path.capture_names().any(|own| own == name))
    }
}

/// Checks the strings that the key `key` of the table `table` has.
pub(super) fn check_key(
    (table, key): (&str, &str),
    value: &DeValue<'_>,
    at: Span,
    schema: fn() -> ValueSchema,
    r: &mut ConfigReader<'_>,
) {
    let is_of_lookup = r.current_keys().first().is_some_and(|it| it == "lookup");
    let is_filled = matches!((table, key), ("request" | "redirect", "path"))
        || (is_of_lookup && matches!(key, "path" | "query" | "headers"));
    if is_filled || OWN_SYNTAX.contains(&key) {
        return;
    }

    let items: Vec<_> = match value {
        DeValue::Array(items) => items
            .iter()
            .map(|item| (item.get_ref(), r.span(item.span())))
            .collect(),
        // The keys of other tables are checked when they are read.
        DeValue::Table(entries) if matches!(schema(), ValueSchema::Map(_)) => entries
            .iter()
            .map(|(_, item)| (item.get_ref(), r.span(item.span())))
            .collect(),
        _ => vec![(value, at)],
    };

    // A token exchange fills in the caller's tenant.
    let filled: &[&str] = if key == "token_url" {
        &["claim.tid"]
    } else {
        &[]
    };
    for (item, at) in items {
        if let DeValue::String(text) = item {
            let help = "placeholders are supported in `request.path`, in cache tags, and in the \
                        headers, query parameters and JSON fields that a route sets";
            SentText {
                text,
                at,
                is_file: false,
                path: None,
            }
            .report_placeholders(filled, help, r);
        }
    }
}

/// Whether a value, or an item of it, has a character with which a placeholder begins.
pub(super) fn may_have_any(value: &DeValue<'_>) -> bool {
    let has_mark = |item: &DeValue<'_>| {
        matches!(
            item,
            DeValue::String(text) if text.contains(['{', '$', '%'])
        )
    };

    match value {
        DeValue::Array(items) => items.iter().any(|item| has_mark(item.get_ref())),
        DeValue::Table(entries) => entries.iter().any(|(_, item)| has_mark(item.get_ref())),
        _ => has_mark(value),
    }
}
