//! Reads the API keys of Kong's key-auth plugin from responses of Kong's admin API, a decK dump, or
//! a declarative configuration.
//!
//! Kong's admin API lists keys (`/key-auths`), consumers (`/consumers`), the consumers' groups
//! (`/acls`) and plugins (`/plugins`) separately and in pages, so a file may have several
//! documents. decK nests the keys under their consumer. If the file has `acl` groups, they become
//! scopes. A plugin's restrictions are either carried over to the keys, or cause the keys to be
//! imported disabled.
//!
//! `config/translate/src/convert/kong` shares no reader with this module: it takes only declarative
//! files, and replaces their variables and fills in defaults, while keys must stay as they are
//! written and may come from pages of the admin API.

mod access;
mod plugins;

use self::{access::KongAccess, plugins::Restrictions};
use super::{
    client_names::SourceName,
    columns::Column,
    key_file::KeyFile,
    row::{Cell, KeyRow, RowProblem},
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The longest `ref` of a client, in characters.
const REFERENCE_MAX: usize = 255;

/// The largest `ttl` of a Kong API key that is read as its remaining lifetime in seconds. A larger
/// one is read as the expiry time in seconds since 1970, which is what `kong config db_export`
/// writes.
const LIFETIME_MAX: u64 = 1_000_000_000;

#[derive(Default)]
struct Export<'a> {
    consumers: Consumers<'a>,
    access: KongAccess<'a>,
    /// The `acl` groups of Kong consumers, by consumer id or name, that are not listed with the
    /// consumer itself.
    groups: BTreeMap<&'a str, BTreeSet<&'a str>>,
    has_groups: bool,
    /// Each API key of the Kong export, with its consumer if the key is nested in one.
    keys: Vec<(&'a Value, Option<&'a Value>)>,
}

/// The Kong consumers of an imported file, indexed by the ids and names with which other entries
/// refer to them.
#[derive(Default)]
struct Consumers<'a> {
    /// The Kong consumers of the imported file, by id and by `username`.
    named: BTreeMap<&'a str, &'a Value>,
    by_custom_id: BTreeMap<&'a str, &'a Value>,
}

/// The name that identifies a Kong consumer in every document of an imported file: its `username`
/// or its `custom_id`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ConsumerName<'a> {
    Username(&'a str),
    CustomId(&'a str),
}

/// Returns a field of a key or a consumer that Kong does not have. Lists are other entities.
fn unknown_field(entity: &Value) -> Option<&str> {
    const KNOWN: &str = "id key ttl consumer consumer_id username username_lower custom_id type \
                         ws_id created_at updated_at _comment";

    let is_known = |name: &str| name.starts_with("x-") || KNOWN.split(' ').any(|it| it == name);
    let mut fields = entity.as_object()?.iter();
    let found =
        fields.find(|(name, value)| !value.is_array() && !value.is_null() && !is_known(name));
    found.map(|(name, _)| name.as_str())
}

pub(super) fn is_kong(document: &Value) -> bool {
    ["_format_version", "consumers", "keyauth_credentials"]
        .iter()
        .any(|name| !document[*name].is_null())
        || document["data"].as_array().is_some_and(|list| {
            document.get("next").is_some() || list.iter().any(|item| item["consumer"].is_object())
        })
}

pub(super) fn read(documents: &[Value], written: Duration) -> Result<KeyFile, String> {
    let mut export = Export::default();

    // For each kind of list, whether its last page is there.
    let mut pages = BTreeMap::<&str, bool>::new();
    for document in documents {
        let Some(data) = document["data"].as_array() else {
            export.add_declared(document);
            continue;
        };

        for kind in data
            .iter()
            .filter_map(|item| export.add(item))
            .collect::<BTreeSet<_>>()
        {
            *pages.entry(kind).or_default() |= document["next"].is_null();
        }
    }

    if export.consumers.named.is_empty()
        && export.consumers.by_custom_id.is_empty()
        && !export.keys.is_empty()
    {
        return Err(
            "file contains keys but not their consumers; export keys, consumers and plugins to one \
             file: (curl $KONG/key-auths?size=1000; curl $KONG/consumers?size=1000; curl \
             $KONG/plugins?size=1000) > kong.json"
                .into(),
        );
    }

    let mut file = export.rows(written);
    let cut = pages.into_iter().find(|(_, is_whole)| !is_whole);
    file.cut_off = cut.map(|(kind, _)| {
        format!(
            "the list of {kind} has more pages; query Kong with `?size=1000` and follow `next` \
             until it is null"
        )
    });

    Ok(file)
}

impl<'a> Export<'a> {
    /// Adds an item from a response of Kong's admin API, and returns its kind, such as `keys`.
    fn add(&mut self, item: &'a Value) -> Option<&'static str> {
        if item["key"].is_string() {
            self.keys.push((item, None));
            return Some("keys");
        }

        if let Some(group) = item["group"].as_str() {
            self.has_groups = true;
            self.groups
                .entry(consumer_of(item)?)
                .or_default()
                .insert(group);
            return Some("groups");
        }

        if self.consumers.add(item) {
            Some("consumers")
        } else {
            self.access.add_item(item)
        }
    }

    /// Adds the API keys, consumers and plugins of a Kong decK dump or declarative configuration.
    fn add_declared(&mut self, document: &'a Value) {
        self.access.add_declared(document);
        for consumer in list(document, "consumers") {
            self.consumers.add(consumer);
            self.keys
                .extend(list(consumer, "keyauth_credentials").map(|key| (key, Some(consumer))));
            self.has_groups |= !consumer["acls"].is_null();
        }

        for item in list(document, "keyauth_credentials").chain(list(document, "acls")) {
            self.add(item);
        }
    }

    fn rows(&self, written: Duration) -> KeyFile {
        let mut file = KeyFile::default();
        let access = self.access.resolve(&self.consumers, &mut file);
        let (mut owners, mut warnings) = (BTreeMap::new(), BTreeSet::new());
        for (at, (key, owner)) in self.keys.iter().enumerate() {
            let place = format!("key {}", at + 1);
            let owner = owner.or_else(|| self.consumers.find(&key["consumer"]));
            let Some((owner, name)) =
                owner.and_then(|owner| Some((owner, ConsumerName::from_consumer(owner)?)))
            else {
                let why = "consumer not found in the file".into();
                file.problems.push(RowProblem {
                    place,
                    column: Some("consumer".into()),
                    why,
                });

                continue;
            };

            if let Some(field) = unknown_field(key).or(unknown_field(owner)) {
                file.problems.push(RowProblem {
                    place,
                    column: Some(field.into()),
                    why: "unknown field, which may restrict the key; remove it".into(),
                });
                continue;
            }

            let KeyOwner {
                name,
                reference,
                scopes,
                restrictions,
            } = owners.entry(std::ptr::from_ref(owner)).or_insert_with(|| {
                let groups = self.groups_of(owner);
                let restrictions = access.as_ref().map(|access| access.get(name, &groups));
                KeyOwner::new(
                    owner,
                    name,
                    self.has_groups.then_some(groups),
                    restrictions,
                    &mut warnings,
                )
            });

            let cell = |column, name, text: &str| Cell {
                column,
                name,
                text: text.into(),
            };

            let text = key["key"].as_str().unwrap_or_default().trim();
            let mut cells = vec![
                cell(Column::Key, "key", text),
                cell(Column::Client, "username", &name.written),
            ];
            cells.extend(reference.map(|id| cell(Column::ClientRef, "custom_id", id)));
            cells.extend(
                scopes
                    .as_ref()
                    .map(|scopes| cell(Column::Scopes, "acls", scopes)),
            );

            match KeyRow::read(place, &cells) {
                Ok(row) => file.rows.push(KeyRow {
                    client: name.preferred(),
                    name: name.clone(),
                    expires: expiry(key, written),
                    state: restrictions
                        .as_ref()
                        .map(|restrictions| restrictions.state.clone()),
                    networks: restrictions
                        .as_ref()
                        .map(|restrictions| restrictions.networks.clone().unwrap_or_default()),
                    ..row
                }),
                Err(problem) => file.problems.push(RowProblem {
                    place: format!("{} of `{}`", problem.place, name.written),
                    ..problem
                }),
            }
        }

        file.warnings.extend(warnings);
        file
    }

    /// The groups that a consumer has for the plugin `acl`.
    fn groups_of(&self, owner: &'a Value) -> BTreeSet<&'a str> {
        let listed = ["id", "username"]
            .iter()
            .filter_map(|name| self.groups.get(owner[*name].as_str()?))
            .flatten()
            .copied();
        listed
            .chain(list(owner, "acls").filter_map(|acl| acl["group"].as_str()))
            .collect()
    }
}

/// What all API keys of a Kong consumer have in common.
struct KeyOwner<'a> {
    name: SourceName,
    reference: Option<&'a str>,
    /// The consumer's `acl` groups as scopes, or `None` if the file has no groups. `restrictions`
    /// is `None` if the file has no plugins.
    scopes: Option<String>,
    restrictions: Option<Restrictions>,
}

impl<'a> KeyOwner<'a> {
    fn new(
        consumer: &'a Value,
        name: ConsumerName<'_>,
        groups: Option<BTreeSet<&str>>,
        restrictions: Option<Restrictions>,
        warnings: &mut BTreeSet<String>,
    ) -> Self {
        let name = match name {
            ConsumerName::Username(name) => SourceName::from_name(name),
            ConsumerName::CustomId(id) => SourceName::from_custom_id(id),
        };

        let mut reference = consumer["custom_id"].as_str().map(str::trim);
        if reference
            .take_if(|id| id.chars().count() > REFERENCE_MAX || id.contains(char::is_control))
            .is_some()
        {
            let name = &name.written;
            warnings.insert(format!(
                "ignoring the `custom_id` of `{name}`: a client ref must be a single line of at \
                 most {REFERENCE_MAX} characters"
            ));
        }

        let scopes = groups.map(|groups| {
            let (scopes, others): (Vec<&str>, Vec<&str>) =
                groups.into_iter().partition(|group| is_scope(group));
            warnings.extend(
                others
                    .iter()
                    .map(|group| format!("ignoring group `{group}`: not a valid scope name")),
            );
            scopes.join(" ")
        });

        Self {
            name,
            reference,
            scopes,
            restrictions,
        }
    }
}

impl<'a> Consumers<'a> {
    /// Adds an item of a Kong export if it is a consumer, and returns whether it is one.
    fn add(&mut self, item: &'a Value) -> bool {
        let is_consumer = !item["username"].is_null() || !item["custom_id"].is_null();
        if is_consumer {
            self.named.extend(
                ["id", "username"]
                    .iter()
                    .filter_map(|name| Some((item[*name].as_str()?, item))),
            );
            self.by_custom_id
                .extend(item["custom_id"].as_str().map(|id| (id, item)));
        }

        is_consumer
    }

    /// Finds the Kong consumer that an entry of the imported file refers to. Kong's admin API
    /// refers to a consumer by an object with its id, a declarative configuration by an id or a
    /// name.
    fn find(&self, reference: &Value) -> Option<&'a Value> {
        let mut names = [reference, &reference["id"], &reference["username"]]
            .into_iter()
            .filter_map(Value::as_str);
        let by_custom_id = || {
            self.by_custom_id
                .get(reference.as_str().or(reference["custom_id"].as_str())?)
        };

        names
            .find_map(|name| self.named.get(name))
            .or_else(by_custom_id)
            .copied()
    }
}

impl<'a> ConsumerName<'a> {
    /// Returns a consumer's `username`, or else its `custom_id`. Kong requires at least one of
    /// them.
    fn from_consumer(consumer: &'a Value) -> Option<Self> {
        let text = |name: &str| consumer[name].as_str().filter(|text| !text.is_empty());
        text("username")
            .map(Self::Username)
            .or_else(|| text("custom_id").map(Self::CustomId))
    }
}

/// Returns the id or name of the consumer that an `acl` group entry belongs to.
fn consumer_of(item: &Value) -> Option<&str> {
    let consumer = &item["consumer"];
    consumer.as_str().or_else(|| {
        ["id", "username"]
            .iter()
            .find_map(|name| consumer[*name].as_str())
    })
}

fn list<'a>(of: &'a Value, name: &str) -> std::slice::Iter<'a, Value> {
    of[name].as_array().map_or(&[][..], Vec::as_slice).iter()
}

fn expiry(key: &Value, written: Duration) -> Option<Option<u64>> {
    let seconds = key["ttl"].as_u64()?;

    // Written by hand, 0 means "never". In an export of stored keys, it is what a key has left.
    if seconds == 0 && key["created_at"].is_null() {
        return Some(None);
    }

    let at = if seconds > LIFETIME_MAX {
        seconds
    } else {
        written.as_secs() + seconds
    };
    Some(Some(at * 1_000))
}

fn is_scope(group: &str) -> bool {
    group.len() <= 64
        && group
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !br#""\,;|"#.contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Parses a Kong export, and formats each row's position, client, `ref`, scopes and expiry, and
    /// then the problems and why the file seems cut off.
    fn rows(documents: &[Value]) -> String {
        let file = match read(documents, Duration::from_secs(1_800_000_000)) {
            Ok(file) => file,
            Err(why) => return why,
        };

        let words = |row: &KeyRow| {
            let scopes = row
                .scopes
                .as_ref()
                .map_or("-".into(), |scopes| scopes.join("+"));
            format!(
                "{} {} {scopes} {}",
                row.client,
                row.client_ref.as_deref().unwrap_or("-"),
                row.expires.flatten().unwrap_or_default() / 1_000
            )
        };

        file.rows
            .iter()
            .map(words)
            .chain(file.problems.iter().map(ToString::to_string))
            .chain(file.cut_off)
            .collect::<Vec<_>>()
            .join("; ")
    }

    #[test]
    fn replies_of_the_admin_api_are_joined() {
        let keys = json!({
            "data": [
                {
                    "id": "k1",
                    "key": "kkkkkkkkkkkkkkkk1",
                    "consumer": { "id": "c1" },
                    "created_at": 1,
                    "ttl": null,
                    "tags": null,
                },
                {
                    "id": "k2",
                    "key": "kkkkkkkkkkkkkkkk2",
                    "consumer": { "id": "c2" },
                    "created_at": 1,
                    "ttl": 60,
                },
            ],
            "next": null,
        });

        let consumers = json!({
            "data": [
                { "id": "c1", "username": "acme", "custom_id": "42" },
                { "id": "c2", "username": null, "custom_id": "43" },
            ],
            "next": null,
        });

        let groups = json!({
            "data": [{ "id": "g1", "group": "read", "consumer": { "id": "c1" } }],
            "next": null,
        });
        assert_eq!(
            rows(&[keys.clone(), consumers.clone()]),
            "acme 42 - 0; 43 43 - 1800000060"
        );
        assert_eq!(
            rows(&[groups, consumers.clone(), keys.clone()]),
            "acme 42 read 0; 43 43  1800000060"
        );
        assert!(rows(std::slice::from_ref(&keys)).contains("curl $KONG/consumers"));

        let mut first = keys;
        first["next"] = json!("/key-auths?offset=abc");
        assert!(rows(&[first, consumers]).contains("the list of keys has more pages"));
    }

    #[test]
    fn dumps_are_read() {
        let deck = json!({
            "_format_version": "3.0",
            "consumers": [
                {
                    "username": "acme",
                    "custom_id": "42",
                    "acls": [{ "group": "read" }, { "group": "a b" }],
                    "keyauth_credentials": [
                        { "key": "kkkkkkkkkkkkkkkk1", "ttl": 60 },
                        { "key": "kkkkkkkkkkkkkkkk2" },
                    ],
                },
                { "username": "none" },
            ],
        });
        assert_eq!(rows(&[deck]), "acme 42 read 1800000060; acme 42 read 0");

        let flat = json!({
            "_format_version": "3.0",
            "consumers": [{ "id": "c1", "username": "acme" }],
            "keyauth_credentials": [
                { "key": "kkkkkkkkkkkkkkkk1", "consumer": "c1", "ttl": 1_900_000_000 },
                { "key": "kkkkkkkkkkkkkkkk2", "consumer": "acme" },
                { "key": "kkkkkkkkkkkkkkkk3", "consumer": "gone" },
            ],
        });

        assert_eq!(
            rows(&[flat]),
            "acme - - 1900000000; acme - - 0; key 3, column `consumer`: consumer not found in the \
             file"
        );
    }
}
