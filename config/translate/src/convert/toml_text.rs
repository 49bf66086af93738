//! A TOML table of a converted configuration, and its formatting as text.

use super::comment::{Comment, closed_line};
use serde_json::{Value, json};

const LINE_MAX: usize = 150;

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
            write_comment(
                text,
                &closed_line(&format!(
                    "for {} more reasons, which the command has listed",
                    self.closed.len() - REASONS_MAX
                )),
            );
        }

        text.push_str(&self.header);
        text.push('\n');
        if self.closed.is_empty() {
            return write_keys(text, &self.keys, "");
        }

        let (matching, intended): (Keys, Keys) = self
            .keys
            .iter()
            .cloned()
            .partition(|(key, _)| MATCHING.contains(key));
        write_keys(text, &[matching, instead.clone()].concat(), "");
        write_keys(text, &intended, "# ");
    }
}

pub(crate) fn write_comment(text: &mut String, comment: &str) {
    text.push_str("# ");
    text.extend(
        comment
            .chars()
            .map(|it| if it.is_control() { ' ' } else { it }),
    );
    text.push('\n');
}

/// Converts a string in which `${NAME}` stands for an environment variable into a configuration
/// value.
pub(super) fn text(text: &str) -> Value {
    match text
        .strip_prefix("${")
        .and_then(|rest| rest.strip_suffix('}'))
        .filter(|name| !name.contains('}'))
    {
        Some(name) => json!({ "env": name }),
        None if text.contains("${") => json!({ "expand": text }),
        None => text.into(),
    }
}

/// Returns the only entry of `values` by itself, and any other number of entries as an array.
pub(crate) fn one_or_many(mut values: Vec<Value>) -> Value {
    if values.len() == 1 {
        values.remove(0)
    } else {
        values.into()
    }
}

fn write_keys(text: &mut String, keys: &Keys, margin: &str) {
    let mut lines: Vec<(String, String)> = Vec::new();
    for (key, value) in keys {
        let whole = written(value);
        let is_long = key.len() + whole.len() > LINE_MAX;
        match value {
            Value::Object(members) if is_long && members.len() > 1 => {
                lines.extend(
                    members.iter().map(|(name, value)| {
                        (format!("{key}.{}", written_key(name)), written(value))
                    }),
                );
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
        .filter(|length| *length <= 20)
        .max()
        .unwrap_or(0);

    for (key, value) in lines {
        text.push_str(&format!("{margin}{key:width$} = {value}\n"));
    }
}

pub(crate) fn written(value: &Value) -> String {
    match value {
        Value::String(it)
            if it.contains(['\\', '"'])
                && !it.contains(|it: char| it == '\'' || it.is_control()) =>
        {
            format!("'{it}'")
        }
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(written).collect::<Vec<_>>().join(", ")
        ),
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

/// Returns a string as a quoted TOML value.
pub(crate) fn quoted(text: &str) -> String {
    written(&text.into())
}

/// Returns strings as a TOML array.
pub(crate) fn quoted_list<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> String {
    written(
        &texts
            .into_iter()
            .map(|text| Value::from(text.as_ref()))
            .collect(),
    )
}

pub(crate) fn written_key(name: &str) -> String {
    let is_bare = !name.is_empty()
        && name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || matches!(it, '-' | '_'));
    if is_bare {
        name.into()
    } else {
        written(&name.into())
    }
}

pub(crate) fn duration(milliseconds: u64) -> Value {
    let units = [
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("m", 60_000),
        ("s", 1_000),
        ("ms", 1),
    ];
    let fits = |(_, unit): &(&str, u64)| {
        milliseconds.is_multiple_of(*unit) && milliseconds != *unit || *unit == 1
    };

    let (name, unit) = if milliseconds == 1_000 {
        ("s", 1_000)
    } else {
        units.into_iter().find(fits).unwrap_or(("ms", 1))
    };

    format!("{}{name}", milliseconds / unit).into()
}

/// Returns the `balance` value that hashes by `key`. nginx and Kong keep a key at its endpoint
/// however busy that is, so no endpoint may pass on its load.
pub(super) fn balance_by_hash(key: &str) -> Value {
    json!({ "hash": key, "bound": 100 })
}
