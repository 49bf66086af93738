//! Converts Kong's request and response transformer plugins.

use super::{Converter, entities::Entity};
use crate::convert::toml_text::{Keys, text, without_placeholders};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The request and response edits of all plugins of a route, by route key.
#[derive(Default)]
pub(super) struct Edits(BTreeMap<&'static str, Value>);

impl Edits {
    /// Sets `name` to `value` in the table `key`, such as a header in `request.set`.
    pub(super) fn set(&mut self, key: &'static str, name: &str, value: Value) {
        self.0.entry(key).or_insert_with(|| json!({}))[name] = value;
    }

    /// Adds a name, such as a header's, to the removal list `key`, and drops any value that an
    /// earlier Kong plugin has set for it.
    pub(super) fn remove(&mut self, key: &'static str, name: &str) {
        let set_key = key.replace("remove", "set");
        if let Some(Value::Object(set)) = self.0.get_mut(set_key.as_str()) {
            set.remove(name);
        }

        if let Value::Array(names) = self.0.entry(key).or_insert_with(|| json!([]))
            && !names.contains(&name.into())
        {
            names.push(name.into());
        }
    }

    pub(super) fn keys(self) -> Keys {
        self.0.into_iter().collect()
    }
}

/// The fields of a transformer's `config` that list edits, in the order in which Kong applies them.
const ACTIONS: [&str; 5] = ["remove", "rename", "replace", "add", "append"];

/// A part of a request or response that a transformer edits, and the route keys that edit it.
struct Target {
    /// The field of an action that lists the edits.
    field: &'static str,
    /// The placeholder that reads such a value from the request.
    placeholder: &'static str,
    remove: &'static str,
    set: &'static str,
    add: &'static str,
}

const REQUEST_HEADERS: Target = Target {
    field: "headers",
    placeholder: "header",
    remove: "request.remove",
    set: "request.set",
    add: "request.add",
};

const REQUEST_QUERY: Target = Target {
    field: "querystring",
    placeholder: "query",
    remove: "request.query.remove",
    set: "request.query.set",
    add: "request.query.set",
};

const RESPONSE_HEADERS: Target = Target {
    field: "headers",
    placeholder: "header",
    remove: "response.remove",
    set: "response.set",
    add: "response.add",
};

impl Converter<'_> {
    pub(super) fn request_transformer(&mut self, config: &Entity, edits: &mut Edits) -> Keys {
        config.classify(
            "remove rename replace add append http_method",
            "",
            &mut self.ledger,
        );

        let mut keys = Keys::new();
        if let Some(method) = config.text("http_method") {
            keys.push(("request.method", method.into()));
        }

        for action in ACTIONS {
            let part = config.part(action, format!("{action} of {}", config.place));
            part.classify("headers querystring uri", "", &mut self.ledger);
            self.add_edits(&part, action, &REQUEST_HEADERS, edits);
            self.add_edits(&part, action, &REQUEST_QUERY, edits);

            match part.text("uri") {
                Some(uri) if has_template(&uri) => self.ledger.close(
                    &part.origin("uri"),
                    "cannot convert this template; set `request.path` manually",
                ),
                Some(uri) => keys.push(("request.path", text(&uri))),
                None => {}
            }
        }

        keys
    }

    pub(super) fn response_transformer(&mut self, config: &Entity, edits: &mut Edits) {
        config.classify("remove rename replace add append", "", &mut self.ledger);
        for action in ACTIONS {
            let part = config.part(action, format!("{action} of {}", config.place));
            match action {
                // None of its fields is converted.
                "rename" => part.classify("", "json_types", &mut self.ledger),
                "add" | "append" => {
                    part.classify("headers json", "json_types", &mut self.ledger);
                    if !part.texts("json").is_empty() {
                        self.ledger.lost(
                            &part.origin("json"),
                            "JSON edits are not converted; use `response.json.set` if all \
                             responses are JSON",
                        );
                    }
                    self.add_edits(&part, action, &RESPONSE_HEADERS, edits);
                }
                // `remove` and `replace`.
                _ => {
                    part.classify("headers", "json_types", &mut self.ledger);
                    self.add_edits(&part, action, &RESPONSE_HEADERS, edits);
                }
            }
        }
    }

    /// Converts the entries that one action of a transformer has for `target`. Each is `NAME`,
    /// `NAME:VALUE` or, for `rename`, `OLD:NEW`.
    fn add_edits(&mut self, part: &Entity, action: &str, target: &Target, edits: &mut Edits) {
        let origin = part.origin(target.field);
        for entry in part.texts(target.field) {
            let (name, written) = match entry.split_once(':') {
                Some((name, value)) => (name.trim(), value.trim()),
                None => (entry.as_str(), ""),
            };
            let name = if target.field == "headers" {
                name.to_ascii_lowercase()
            } else {
                name.into()
            };

            if has_template(written) {
                self.ledger.close(
                    &origin,
                    "cannot convert this template; use a placeholder or `{ expr = … }` instead",
                );
                continue;
            }

            match action {
                "remove" => edits.remove(target.remove, &name),
                "rename" => {
                    self.ledger.differs(
                        &origin,
                        "renaming always removes an existing header or parameter with the new \
                         name, even if there is nothing to rename",
                    );
                    let old_value = format!("{{{}.{name}}}", target.placeholder);
                    edits.remove(target.remove, &name);
                    edits.set(target.set, written, old_value.into());
                }
                "append" => {
                    let value = self.ledger.value(&origin, &name, written);
                    edits.set(target.add, &name, literal(value));
                }
                // `add` and `replace`.
                _ => {
                    let value = self.ledger.value(&origin, &name, written);
                    let adds_request_header = action == "add" && target.set == REQUEST_HEADERS.set;
                    if adds_request_header && value.is_string() {
                        edits.set(target.set, &name, header_or_default(&name, &value));
                    } else {
                        self.ledger.differs(
                            &origin,
                            "the value is always set, whether or not one is already present",
                        );
                        edits.set(target.set, &name, literal(value));
                    }
                }
            }
        }
    }
}

/// Returns an expression for the request's header `name`, or else `default`. Kong adds a header
/// only if the request lacks it.
fn header_or_default(name: &str, default: &Value) -> Value {
    let expression = format!("headers[?{}].orValue({default})", json!(name));
    json!({ "expr": expression })
}

/// Kong has no placeholders in braces.
fn literal(value: Value) -> Value {
    match value {
        Value::String(text) => without_placeholders(&text).into(),
        reference => reference,
    }
}

/// Whether a value has one of Kong's templates, such as `$(headers.host)`.
fn has_template(value: &str) -> bool {
    value.contains("$(")
}
