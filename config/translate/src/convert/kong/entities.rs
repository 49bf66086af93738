//! Collects the Kong entities of a decK file, at any nesting level, with their default values and
//! their parent entities.
//!
//! What cannot be converted closes the routes that it affects: they answer 503. The user can
//! overrule `Ledger::close` with `--ignore`, but not `Ledger::close_always`.
//!
//! Sets of field names are written as one string, with spaces between the names.

use crate::convert::ledger::{Ledger, Origin};
use regex::Regex;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, sync::LazyLock};

/// Descriptive fields that any Kong entity may have, and that do not affect requests.
const DESCRIBING: &str = "id name tags created_at updated_at ws_id instance_name _comment _ignore";

/// Top-level keys of a Kong decK file that need no conversion: `shoal keys import` reads them, or
/// they matter only to a plugin that is judged separately.
const OTHER_LISTS: &str = "_format_version _transform _info _plugin_configs _workspace _konnect \
                           consumer_groups acls keyauth_credentials basicauth_credentials \
                           hmacauth_credentials oauth2_credentials ca_certificates vaults";

/// The fields whose values are not text. One of another type would count as not set.
const NUMBERS: &str = "connect_timeout read_timeout retries priority regex_priority \
                       https_redirect_status_code status_code cache_ttl max_age interval \
                       maximum_expiration";
const BOOLEANS: &str = "enabled strip_path preserve_host tls_verify hide_credentials key_in_body \
                        key_in_header key_in_query credentials secret_is_base64 \
                        hide_client_headers require_content_length echo_downstream \
                        preflight_continue private_network request_buffering";
const LISTS_OF_TEXTS: &str = "paths hosts methods protocols";
const LISTS_OF_TABLES: &str = "sources destinations";

/// The kinds of entities that are read. The field that lists them has the plural as its name.
const KINDS: [&str; 9] = [
    "service",
    "route",
    "plugin",
    "upstream",
    "target",
    "consumer",
    "consumer_group",
    "jwt_secret",
    "acl",
];

/// An object of a Kong configuration, such as a route, or a table nested in one.
#[derive(Clone, Default)]
pub(super) struct Entity {
    /// How conversion messages name the Kong entity, such as "route orders".
    pub(super) place: String,
    pub(super) fields: Map<String, Value>,
    /// The name or id of each Kong entity that this one belongs to, by the owner's kind.
    pub(super) owners: BTreeMap<&'static str, String>,
    /// The number of the entity, counted from 1 in the order of reading.
    pub(super) serial: usize,
}

impl Entity {
    pub(super) fn get(&self, field: &str) -> &Value {
        self.fields.get(field).unwrap_or(&Value::Null)
    }

    /// Returns a field as a string, with variables as `${NAME}`. Numbers are converted, and an
    /// empty string counts as missing, as in Kong.
    pub(super) fn text(&self, field: &str) -> Option<String> {
        text_of(self.get(field)).filter(|text| !text.is_empty())
    }

    pub(super) fn texts(&self, field: &str) -> Vec<String> {
        texts_of(self.get(field))
    }

    pub(super) fn name(&self) -> String {
        ["name", "username", "custom_id", "id"]
            .iter()
            .find_map(|field| self.text(field))
            .unwrap_or_else(|| format!("#{}", self.serial))
    }

    /// Whether `reference`, by which another entity names its owner, means this entity.
    pub(super) fn is_called(&self, reference: &str) -> bool {
        self.name() == reference
            || ["id", "custom_id"]
                .iter()
                .any(|field| self.get(field) == reference)
    }

    pub(super) fn origin(&self, field: &str) -> Origin {
        Origin {
            serial: self.serial,
            name: field.into(),
            place: self.place.clone(),
        }
    }

    /// Records how each field of a Kong entity is handled. `converted` and `needless` are
    /// space-separated field names: the caller converts the former, and the latter need no
    /// conversion. Any other field that is set and not merely descriptive makes the route answer
    /// 503.
    pub(super) fn classify(&self, converted: &str, needless: &str, ledger: &mut Ledger) {
        for (field, value) in &self.fields {
            let origin = self.origin(field);
            if is_empty(value) || field.starts_with("x-") || has_word(DESCRIBING, field) {
                ledger.needless(&origin);
            } else if let Some(expected) = expected_type(field, value) {
                ledger.close(&origin, &format!("invalid value: expected {expected}"));
            } else if has_word(NUMBERS, field) && value.is_string() {
                ledger.differs(&origin, "Kong's default is used in place of this variable");
            } else if has_word(needless, field) {
                ledger.needless(&origin);
            } else if has_word(converted, field) {
                ledger.converted(&origin);
            } else {
                ledger.close(
                    &origin,
                    "this field cannot be converted and may affect security",
                );
            }
        }
    }

    /// Returns the nested object in `field` as a Kong entity of its own.
    pub(super) fn part(&self, field: &str, place: String) -> Self {
        Self {
            place,
            fields: self.get(field).as_object().cloned().unwrap_or_default(),
            owners: BTreeMap::new(),
            serial: self.serial,
        }
    }

    /// Returns each object in the list `field` as a Kong entity of its own.
    pub(super) fn parts(&self, field: &str) -> Vec<Self> {
        let items = self.get(field).as_array().into_iter().flatten();
        items
            .filter_map(Value::as_object)
            .map(|fields| Self {
                place: format!("{field}, {}", self.place),
                fields: fields.clone(),
                owners: BTreeMap::new(),
                serial: self.serial,
            })
            .collect()
    }

    /// Returns the tables that `field` lists, and reports it if it has anything else.
    fn tables_in(&self, field: &str, ledger: &mut Ledger) -> Vec<&Map<String, Value>> {
        let list = self.get(field);
        let is_list_of_tables = list
            .as_array()
            .is_some_and(|items| items.iter().all(Value::is_object));
        if !is_empty(list) && !is_list_of_tables {
            ledger.close_always(
                &self.origin(field),
                "invalid value: expected a list of objects",
            );
        }

        let items = list.as_array().into_iter().flatten();
        items.filter_map(Value::as_object).collect()
    }

    /// Whether this entity is a `kind`. Its `place` begins with its kind, as in "route orders".
    fn is_of_kind(&self, kind: &str) -> bool {
        self.place
            .strip_prefix(kind)
            .is_some_and(|rest| rest.starts_with(' '))
    }

    /// Finds the owners of this entity. It can name them, as in `service: orders` or `service: {
    /// name: orders }`, or be nested in one. `outer` is the entity that has this one in its field
    /// `list`.
    fn read_owners(&mut self, outer: &Entity, list: &str, ledger: &mut Ledger) {
        for kind in ["service", "route", "upstream", "consumer", "consumer_group"] {
            let written = self.get(kind);
            let spellings = [
                written,
                &written["name"],
                &written["username"],
                &written["id"],
            ];
            let reference = spellings.into_iter().find_map(text_of);

            if let Some(reference) = reference {
                self.owners.insert(kind, reference);
            } else if outer.is_of_kind(kind) {
                self.owners.insert(kind, outer.name());
            } else if !written.is_null() {
                ledger.close_always(
                    &outer.origin(list),
                    &format!("invalid `{kind}` reference: expected a name or an ID"),
                );
            }
        }
    }

    /// Returns the `place` of a plugin, which messages name by its owners.
    fn place_of_plugin(&self) -> String {
        if self.owners.is_empty() {
            return "global".into();
        }

        let owners: Vec<String> = self
            .owners
            .iter()
            .map(|(kind, name)| format!("{kind} {name}"))
            .collect();
        owners.join(", ")
    }

    /// Completes a plugin's `config` from the entry of `_plugin_configs` that its `_config` names.
    fn complete_plugin_config(&mut self, document: &Value) {
        let shared_name = self.get("_config").as_str().unwrap_or_default();
        let mut config = self.get("config").as_object().cloned().unwrap_or_default();
        fill_missing(&mut config, &document["_plugin_configs"][shared_name]);
        parse_quoted_values(&mut config);
        self.fields.insert("config".into(), config.into());
    }
}

/// Whether the space-separated `list` contains `word`.
pub(super) fn has_word(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|listed| listed == word)
}

/// Returns what a field has to be, if `value` is something else.
fn expected_type(field: &str, value: &Value) -> Option<&'static str> {
    let is_variable = value.as_str().is_some_and(|text| text.contains('$'));
    let is_list_of_tables = || {
        let items = value.as_array();
        items.is_some_and(|items| items.iter().all(Value::is_object))
    };

    if has_word(BOOLEANS, field) && !value.is_boolean() {
        Some("`true` or `false`")
    } else if has_word(NUMBERS, field) && !value.is_number() && !is_variable {
        Some("a number")
    } else if has_word(LISTS_OF_TEXTS, field) && texts_of(value).is_empty() {
        Some("a list of strings")
    } else if has_word(LISTS_OF_TABLES, field) && !is_list_of_tables() {
        Some("a list of objects")
    } else {
        None
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
        value => value.is_null(),
    }
}

fn text_of(value: &Value) -> Option<String> {
    static VARIABLE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\$([A-Z][A-Z0-9_]*)").expect("it is valid"));

    match value {
        // `$NAME` becomes `${NAME}`.
        Value::String(text) => Some(VARIABLE.replace_all(text, "$${$1}").into_owned()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Returns the strings of a list or of a single value. A list entry that is no string becomes an
/// empty string, which nothing accepts.
pub(super) fn texts_of(value: &Value) -> Vec<String> {
    match value {
        Value::Array(items) => items
            .iter()
            .map(|item| text_of(item).unwrap_or_default())
            .collect(),
        value => text_of(value).into_iter().collect(),
    }
}

#[derive(Default)]
pub(super) struct Entities {
    pub(super) services: Vec<Entity>,
    pub(super) routes: Vec<Entity>,
    /// The enabled plugins of the Kong configuration.
    pub(super) plugins: Vec<Entity>,
    pub(super) upstreams: Vec<Entity>,
    pub(super) targets: Vec<Entity>,
    pub(super) consumers: Vec<Entity>,
    pub(super) jwt_secrets: Vec<Entity>,
    pub(super) acls: Vec<Entity>,
    /// Whether the file is older than format 3.0, when regular expressions in paths had no `~`
    /// prefix.
    pub(super) has_unmarked_expressions: bool,
    /// The reasons why every route converted from this Kong file has to answer 503.
    pub(super) closed: Vec<String>,
    /// The number of entities read so far.
    count: usize,
}

impl Entities {
    pub(super) fn read(documents: &[Value], ledger: &mut Ledger) -> Self {
        let mut all = Self::default();
        for document in documents {
            let top = Entity {
                place: "the top level".into(),
                fields: document.as_object().cloned().unwrap_or_default(),
                ..Entity::default()
            };
            all.has_unmarked_expressions |= top
                .text("_format_version")
                .is_some_and(|version| version.starts_with(['1', '2']));

            top.classify(
                "services routes plugins upstreams targets consumers jwt_secrets certificates snis",
                OTHER_LISTS,
                ledger,
            );

            if top.fields.contains_key("certificates") {
                ledger.lost(
                    &top.origin("certificates"),
                    "save the certificates as files and reference them in a listener's `tls`",
                );
            }

            all.add_nested(&top, document, ledger);
        }

        all.check_plugin_owners(ledger);
        all.closed = ledger.take_reasons();
        all
    }

    pub(super) fn service_of(&self, route: &Entity) -> Option<&Entity> {
        let reference = route.owners.get("service")?;
        self.services
            .iter()
            .find(|service| service.is_called(reference))
    }

    /// Closes all routes if a plugin belongs to a service or route that is not in the file, because
    /// it is then unknown what the plugin protects.
    fn check_plugin_owners(&self, ledger: &mut Ledger) {
        for plugin in &self.plugins {
            for (kind, entities) in [("service", &self.services), ("route", &self.routes)] {
                if let Some(owner) = plugin.owners.get(kind)
                    && !entities.iter().any(|entity| entity.is_called(owner))
                {
                    ledger.close(
                        &plugin.origin(&plugin.name()),
                        &format!("the plugin's {kind} is not defined in this file"),
                    );
                }
            }
        }
    }

    /// Adds the entities that are nested in `outer`, at any depth.
    fn add_nested(&mut self, outer: &Entity, document: &Value, ledger: &mut Ledger) {
        for kind in KINDS {
            let list = format!("{kind}s");
            for fields in outer.tables_in(&list, ledger) {
                let mut entity = self.new_entity(kind, fields, document);
                entity.read_owners(outer, &list, ledger);

                if kind == "plugin" {
                    entity.place = entity.place_of_plugin();
                    entity.complete_plugin_config(document);
                } else {
                    entity.place = format!("{kind} {}", entity.name());
                    self.add_nested(&entity, document, ledger);
                }

                self.add(kind, entity, ledger);
            }
        }
    }

    /// Returns an entity with the next serial number, and with the document's defaults for `kind`.
    fn new_entity(&mut self, kind: &str, written: &Map<String, Value>, document: &Value) -> Entity {
        let mut fields = written.clone();
        fill_missing(&mut fields, &document["_info"]["defaults"][kind]);
        parse_quoted_values(&mut fields);

        self.count += 1;
        Entity {
            fields,
            serial: self.count,
            ..Entity::default()
        }
    }

    fn add(&mut self, kind: &str, entity: Entity, ledger: &mut Ledger) {
        match kind {
            "plugin" if entity.get("enabled") == false => {
                ledger.needless(&entity.origin(&entity.name()))
            }
            "plugin" => self.plugins.push(entity),
            "service" => self.services.push(entity),
            "route" => self.routes.push(entity),
            "upstream" => self.upstreams.push(entity),
            "target" => self.targets.push(entity),
            "consumer" => self.consumers.push(entity),
            "jwt_secret" => self.jwt_secrets.push(entity),
            "acl" => self.acls.push(entity),
            _ => {}
        }
    }
}

/// Returns the entities that belong to `owner`, which is of the given `kind`.
pub(super) fn owned<'e>(
    entities: &'e [Entity],
    kind: &'static str,
    owner: &'e Entity,
) -> impl Iterator<Item = &'e Entity> {
    entities.iter().filter(move |entity| {
        entity
            .owners
            .get(kind)
            .is_some_and(|reference| owner.is_called(reference))
    })
}

/// Parses the numbers and booleans that templates have left in quotes. They would otherwise count
/// as not set.
fn parse_quoted_values(fields: &mut Map<String, Value>) {
    for (name, value) in fields {
        match value {
            Value::Object(inner) if has_word("healthchecks active healthy", name) => {
                parse_quoted_values(inner)
            }
            Value::String(text) if has_word(NUMBERS, name) || has_word(BOOLEANS, name) => {
                if let Ok(typed @ (Value::Number(_) | Value::Bool(_))) = serde_json::from_str(text)
                {
                    *value = typed;
                }
            }
            _ => {}
        }
    }
}

fn fill_missing(fields: &mut Map<String, Value>, defaults: &Value) {
    for (name, value) in defaults.as_object().into_iter().flatten() {
        fields.entry(name).or_insert_with(|| value.clone());
    }
}
