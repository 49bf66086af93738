//! Converts Kong's request and response transformer plugins.

use super::{Converter, entities::Entity};
use crate::convert::toml_text::{Keys, text};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The request and response edits of all plugins of a route, by route key.
#[derive(Default)]
pub(super) struct Edits(BTreeMap<&'static str, Value>);

impl Edits {
    pub(super) fn set(&mut self, key: &'static str, name: &str, value: Value) {
        self.0.entry(key).or_insert_with(|| json!({}))[name] = value;
    }

    /// Adds a name, such as a header's, to the removal list `key`, and drops any value that an
    /// earlier Kong plugin has set for it.
    pub(super) fn remove(&mut self, key: &'static str, name: &str) {
        if let Some(Value::Object(set)) = self.0.get_mut(&*key.replace("remove", "set")) {
            set.remove(name);
        }
        if let Value::Array(names) = self.0.entry(key).or_insert_with(|| json!([])) {
            names.extend((!names.contains(&name.into())).then(|| name.into()));
        }
    }

    pub(super) fn keys(self) -> Keys {
        self.0.into_iter().collect()
    }
}

const ACTIONS: [&str; 5] = ["remove", "rename", "replace", "add", "append"];

impl Converter<'_> {
    pub(super) fn request_transformer(&mut self, config: &Entity, edits: &mut Edits) -> Keys {
        config.classify(
            "remove rename replace add append http_method",
            "",
            &mut self.ledger,
        );

        let mut keys = Keys::from_iter(
            config
                .text("http_method")
                .map(|method| ("request.method", method.into())),
        );

        for action in ACTIONS {
            let part = config.part(action, format!("{action} of {}", config.place));
            part.classify("headers querystring uri", "", &mut self.ledger);
            self.edits(
                &part,
                action,
                "headers",
                ["request.remove", "request.set", "request.add"],
                edits,
            );

            self.edits(
                &part,
                action,
                "querystring",
                [
                    "request.query.remove",
                    "request.query.set",
                    "request.query.set",
                ],
                edits,
            );

            match part.text("uri") {
                Some(uri) if uri.contains("$(") => self
                    .ledger
                    .close(&part.origin("uri"), "write its template as `request.path`"),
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
            let only_adds = ["add", "append"].contains(&action);
            part.classify(
                if action == "rename" {
                    ""
                } else if only_adds {
                    "headers json"
                } else {
                    "headers"
                },
                "json_types",
                &mut self.ledger,
            );

            if only_adds && !part.texts("json").is_empty() {
                self.ledger.lost(
                    &part.origin("json"),
                    "write it as `response.json.set` if all responses are JSON",
                );
            }

            if action != "rename" {
                self.edits(
                    &part,
                    action,
                    "headers",
                    ["response.remove", "response.set", "response.add"],
                    edits,
                );
            }
        }
    }

    /// Converts one action of a Kong transformer plugin on one field, such as `headers`. `keys` are
    /// the route keys that remove, set and add.
    fn edits(
        &mut self,
        part: &Entity,
        action: &str,
        field: &str,
        keys: [&'static str; 3],
        edits: &mut Edits,
    ) {
        let origin = part.origin(field);
        let [remove, set, add] = keys;
        for entry in part.texts(field) {
            let (name, written) = entry
                .split_once(':')
                .map_or((&*entry, ""), |(name, value)| (name.trim(), value.trim()));
            let name = if field == "headers" {
                name.to_ascii_lowercase()
            } else {
                name.into()
            };

            if written.contains("$(") {
                self.ledger.close(
                    &origin,
                    "write its template as a placeholder or as `{ expr = … }`",
                );
                continue;
            }

            if action == "remove" || action == "rename" {
                edits.remove(remove, &name);
                if action == "rename" {
                    self.ledger.differs(
                        &origin,
                        "if the old name is missing, the new one is removed",
                    );

                    edits.set(
                        set,
                        written,
                        format!(
                            "{{{}.{name}}}",
                            if field == "headers" {
                                "header"
                            } else {
                                "query"
                            }
                        )
                        .into(),
                    );
                }

                continue;
            }

            let value = self.ledger.value(&origin, &name, written);
            if let Some(value) = value.as_str()
                && action == "add"
                && set == "request.set"
            {
                edits.set(
                    set,
                    &name,
                    json!({
                        "expr": format!("headers[?{}].orValue({})", json!(name), json!(value)),
                    }),
                );
                continue;
            }

            if action != "append" {
                self.ledger
                    .differs(&origin, "it is set whether or not there is one already");
            }

            edits.set(if action == "append" { add } else { set }, &name, value);
        }
    }
}
