//! A TOML table of a converted configuration, and its formatting as text.

use super::comment::{Comment, closed_line};
use serde_json::{Value, json};

/// The length of a key and its value above which an array or table is written on several lines.
const LINE_MAX: usize = 150;

/// The length of the longest key to which the `=` of the other keys are aligned.
const ALIGNED_KEY_MAX: usize = 20;

/// The maximum number of reasons listed in the comments of a route that could not be converted and
/// answers 503. One mistake can affect many routes, and a file can have many mistakes.
const REASONS_MAX: usize = 8;

/// The route keys that say which requests a route matches. A route that cannot be converted safely,
/// and so answers 503, keeps them.
pub(super) const MATCHING: [&str; 7] = [
    "id",
    "match",
    "listen",
    "headers",
    "query",
    "path_regex",
    "priority",
];

pub(super) const TUNNEL_HEADER: &str = "[[tunnel]]";

/// The keys that say which connections a tunnel takes. A closed tunnel keeps them, or its server
/// names would go to another tunnel.
const TUNNEL_MATCHING: [&str; 4] = ["id", "listen", "host", "passthrough"];

/// The keys of a TOML table with their values, in the order in which they are written.
pub(crate) type Keys = Vec<(&'static str, Value)>;

#[derive(Clone, Default, Debug)]
pub(super) struct Table {
    /// The TOML header of the table, with its brackets.
    pub(super) header: String,
    pub(super) comments: Vec<Comment>,
    pub(super) keys: Keys,
    /// The reasons why the route could not be converted safely and answers 503 instead. Empty for a
    /// working route.
    pub(super) closed: Vec<String>,
}

impl Table {
    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.keys
            .iter()
            .find(|(own, _)| *own == key)
            .map(|(_, value)| value)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Appends the table to `text` as TOML, without its `comments`. For a route that could not be
    /// converted safely, the action and policies are written only as comments, and the keys in
    /// `instead` take their place.
    pub(super) fn write(&self, text: &mut String, instead: &Keys) {
        for reason in self.closed.iter().take(REASONS_MAX) {
            write_comment(text, &closed_line(reason));
        }

        if self.closed.len() > REASONS_MAX {
            let more = self.closed.len() - REASONS_MAX;
            let summary =
                format!("... and {more} more; see the output of `shoal convert` for the full list");
            write_comment(text, &closed_line(&summary));
        }

        text.push_str(&self.header);
        text.push('\n');
        if self.closed.is_empty() {
            return write_keys(text, &self.keys, "");
        }

        let kept: &[&str] = if self.header == TUNNEL_HEADER {
            &TUNNEL_MATCHING
        } else {
            &MATCHING
        };
        let (matching, intended): (Keys, Keys) = self
            .keys
            .iter()
            .cloned()
            .partition(|(key, _)| kept.contains(key));
        write_keys(text, &[matching, instead.clone()].concat(), "");
        write_keys(text, &intended, "# ");
    }
}

pub(crate) fn write_comment(text: &mut String, comment: &str) {
    text.push_str("# ");
    text.push_str(&comment.replace(char::is_control, " "));
    text.push('\n');
}

/// Converts a string in which `${NAME}` stands for an environment variable into a configuration
/// value.
pub(super) fn text(text: &str) -> Value {
    if let Some(rest) = text.strip_prefix("${")
        && let Some(name) = rest.strip_suffix('}')
        && !name.contains('}')
    {
        json!({ "env": name })
    } else if text.contains("${") {
        json!({ "expand": text })
    } else {
        text.into()
    }
}

/// Escapes what shoal would fill in and another gateway sends as it is, such as `{host}`. A text
/// with environment variables stays, because shoal fills in no placeholders there.
pub(super) fn without_placeholders(text: &str) -> String {
    let mut escaped = text.to_string();
    if text.contains("${") {
        return escaped;
    }

    for (open, _) in text.rmatch_indices('{') {
        if let Some((name, _)) = text[open + 1..].split_once('}')
            && config::pattern::is_request_value(name)
        {
            escaped.insert_str(open + 1, "{}");
        }
    }

    escaped
}

/// Returns the only entry of `values` by itself, and any other number of entries as an array.
pub(crate) fn one_or_many(mut values: Vec<Value>) -> Value {
    if values.len() == 1 {
        values.remove(0)
    } else {
        values.into()
    }
}

/// Appends `keys` with their `=` aligned, and with `margin` at the start of each line. A long table
/// becomes dotted keys, and a long array gets a line for each item.
fn write_keys(text: &mut String, keys: &Keys, margin: &str) {
    let mut lines: Vec<(String, String)> = Vec::new();
    for (key, value) in keys {
        let whole = written(value);
        let is_long = key.len() + whole.len() > LINE_MAX;
        match value {
            Value::Object(members) if is_long && members.len() > 1 => {
                for (name, member) in members {
                    lines.push((format!("{key}.{}", written_key(name)), written(member)));
                }
            }
            Value::Array(items) if is_long => {
                let items: String = items
                    .iter()
                    .map(|item| format!("{margin}  {},\n", written(item)))
                    .collect();
                lines.push((key.to_string(), format!("[\n{items}{margin}]")));
            }
            _ => lines.push((key.to_string(), whole)),
        }
    }

    let width = lines
        .iter()
        .map(|(key, _)| key.len())
        .filter(|length| *length <= ALIGNED_KEY_MAX)
        .max()
        .unwrap_or(0);

    for (key, value) in lines {
        text.push_str(&format!("{margin}{key:width$} = {value}\n"));
    }
}

/// Returns a value as TOML, on one line.
pub(crate) fn written(value: &Value) -> String {
    match value {
        Value::String(text) if suits_literal_string(text) => format!("'{text}'"),
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(written).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(members) if members.is_empty() => "{}".into(),
        Value::Object(members) => {
            let members: Vec<_> = members
                .iter()
                .map(|(name, value)| format!("{} = {}", written_key(name), written(value)))
                .collect();
            format!("{{ {} }}", members.join(", "))
        }
        // TOML has the escapes of JSON, and needs one more.
        value => value.to_string().replace('\x7f', "\\u007f"),
    }
}

/// Whether `text` would need escapes in double quotes, and can be written in single quotes.
fn suits_literal_string(text: &str) -> bool {
    text.contains(['\\', '"']) && !text.contains(|c: char| c == '\'' || c.is_control())
}

/// Returns a string as a quoted TOML value.
pub(crate) fn quoted(text: &str) -> String {
    written(&text.into())
}

/// Returns strings as a TOML array.
pub(crate) fn quoted_list<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> String {
    let array: Value = texts
        .into_iter()
        .map(|text| Value::from(text.as_ref()))
        .collect();
    written(&array)
}

pub(crate) fn written_key(name: &str) -> String {
    let is_bare = !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    if is_bare {
        name.into()
    } else {
        written(&name.into())
    }
}

/// Returns a duration in the largest unit that divides it. Exactly one day, hour or minute is
/// written in the next smaller unit, as in `60s`.
pub(crate) fn duration(milliseconds: u64) -> Value {
    for (name, unit) in [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000)] {
        if milliseconds.is_multiple_of(unit) && milliseconds != unit {
            return format!("{}{name}", milliseconds / unit).into();
        }
    }

    if milliseconds.is_multiple_of(1_000) {
        format!("{}s", milliseconds / 1_000).into()
    } else {
        format!("{milliseconds}ms").into()
    }
}

/// Returns the `balance` value that hashes by `key`. nginx and Kong keep a key at its endpoint
/// however busy that is. `bound` limits the load of an endpoint to a multiple of the average, so it
/// is set high.
pub(super) fn balance_by_hash(key: &str) -> Value {
    json!({ "hash": key, "bound": 100 })
}
