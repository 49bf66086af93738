//! Reads a ConfigMap with shoal settings, and decides which resources of the node and of the
//! ConfigMap's namespace they may refer to.
//!
//! The providers and limits that a ConfigMap defines apply to the routes that use it, and get names
//! that cannot collide with those of another ConfigMap.

use super::{
    ObjectKey, ObjectKind,
    context::Context,
    error::{DataError, EntryError, SettingsError, UrlError},
    items,
    part::PartDraft,
    problem::Reason,
    specs::Namespace,
    table::{Entry, Origin, Table, as_list},
    text, texts,
};
use config::{allowances::SharedKind, documents::ObjectFiles, names::is_valid_name, strip_bom};
use serde_json::Value;
use std::collections::BTreeMap;
use toml::de::{DeTable, DeValue};

/// The key of a settings ConfigMap that holds the TOML.
pub(super) const FILE: &str = "shoal.toml";
pub(super) const SIZE_MAX: usize = 64 << 10;
const KEYS_MAX: usize = 1_000;

/// The route keys that a settings ConfigMap may have: no match, no action, and nothing that reaches
/// beyond the route, as `purge`, `process` and `mirror` would.
#[rustfmt::skip]
const ROUTE_KEYS: &[&str] = &[
    "alpn", "starttls",
    "auth", "scopes", "roles", "claims", "require", "allow", "deny", "cors", "limit", "cost",
    "limit_headers", "importance", "request", "response", "validate", "openapi", "errors",
    "compress", "cache", "read_only_post", "max_body", "deadlines", "retry", "sticky",
    "encoded_slash", "semicolon", "double_slash", "double_escape", "above_root", "websocket",
    "access_log", "transparent", "buffer_uploads", "inherit",
];
/// The route keys whose defaults change if a route sets `transparent`.
const TRANSPARENT_KEYS: [&str; 6] = [
    "max_body",
    "deadlines",
    "encoded_slash",
    "semicolon",
    "double_slash",
    "double_escape",
];
/// The route keys that apply to a tunnel. `roles` and `claims` cannot work there, and are kept so
/// that the tunnel is refused instead of being served without them.
#[rustfmt::skip]
const TUNNEL_KEYS: [&str; 10] = [
    "auth", "scopes", "roles", "claims", "require", "allow", "deny", "limit", "access_log", "inherit",
];
/// The route keys that inspect requests. If they are locked, no tunnel may go around them.
const INSPECTING_KEYS: [&str; 2] = ["validate", "openapi"];
/// The keys that the settings ConfigMap of a Kubernetes Service may have.
const SERVICE_KEYS: &[&str] = &[
    "overload",
    "health",
    "balance",
    "outlier",
    "breaker",
    "retry",
    "deadlines",
    "slow_start",
    "panic_threshold",
    "locality",
];

/// The section (`auth` or `limit`) and the name of a provider or limit.
type DefinitionKey = (String, String);

/// The content of a settings ConfigMap.
#[derive(Clone, Default)]
pub(super) struct Settings {
    /// The keys for a route or a service.
    pub(super) keys: Table,
    /// In the settings of a Gateway: the route keys, such as `auth`, that the settings of its
    /// routes may not override.
    locked: Vec<String>,
    /// The providers and limits that the ConfigMap defines, by their unique names.
    definitions: BTreeMap<DefinitionKey, Table>,
    files: ObjectFiles,
}

/// What an entry of a settings ConfigMap is for.
enum EntryRole {
    /// It is part of a provider or limit, as in `limit.api.rate = "10/s"`.
    Definition {
        key: DefinitionKey,
        /// The entry's path within the definition, here `rate`.
        inner_path: Vec<String>,
    },
    /// It is any shorter key under `auth` or `limit`. Most name definitions, as `limit = "api"`
    /// does.
    Reference,
    /// It is the list `locked`.
    Locked,
    /// It is any other key of a route or service.
    Plain,
}

impl EntryRole {
    fn from_entry(entry: &Entry) -> Self {
        let is_auth_or_limit = matches!(entry.top_key(), "auth" | "limit");
        match &entry.path[..] {
            [kind, name, inner_path @ ..] if is_auth_or_limit && !inner_path.is_empty() => {
                Self::Definition {
                    key: (kind.clone(), name.clone()),
                    inner_path: inner_path.to_vec(),
                }
            }
            _ if is_auth_or_limit => Self::Reference,
            [key] if key == "locked" => Self::Locked,
            _ => Self::Plain,
        }
    }
}

impl Settings {
    /// Reads the settings ConfigMap `name`. `referrer` is the route, Ingress, Gateway or Service
    /// that names it.
    pub(super) fn read(
        referrer: &ObjectKey,
        name: &str,
        cx: &Context<'_>,
    ) -> Result<Self, SettingsError> {
        let map = ObjectKey::new(ObjectKind::ConfigMap, &referrer.namespace, name);
        let Some(content) = cx.data(&map)?.files.get(FILE) else {
            let key = FILE.into();
            return Err(DataError::MissingKey { owner: map, key }.into());
        };

        // References are set aside, because they can only be resolved when all definitions are
        // known.
        let mut settings = Self::default();
        let mut definitions = BTreeMap::<DefinitionKey, Table>::new();
        let mut references = Vec::new();
        for mut entry in entries(&map, content)? {
            check_key(entry.top_key(), referrer.kind).map_err(|why| entry_error(&entry, why))?;

            let role = EntryRole::from_entry(&entry);
            let is_definition = matches!(role, EntryRole::Definition { .. });
            settings
                .resolve_files(&mut entry.value, &map, is_definition, cx)
                .map_err(|why| entry_error(&entry, why))?;

            match role {
                EntryRole::Definition { key, inner_path } => {
                    entry.path = inner_path;
                    definitions.entry(key).or_default().put(entry);
                }
                EntryRole::Reference => references.push(entry),
                EntryRole::Locked => settings.locked = locked_keys(&entry)?,
                EntryRole::Plain => settings.keys.put(entry),
            }
        }

        let unique_names =
            settings.add_definitions(definitions, &references, &map, referrer, cx)?;

        for mut entry in references {
            // `auth.except` lists networks that need no credentials, and names no provider.
            if entry.path != ["auth", "except"] {
                resolve_names(
                    &mut entry.value,
                    &entry.path[0],
                    &unique_names,
                    referrer,
                    cx,
                )
                .map_err(|why| entry_error(&entry, why))?;
            }
            settings.keys.put(entry);
        }

        Ok(settings)
    }

    /// Checks the providers and limits that the ConfigMap `map` defines, and adds them under names
    /// that no other ConfigMap can have. Returns the unique name of each.
    fn add_definitions(
        &mut self,
        definitions: BTreeMap<DefinitionKey, Table>,
        references: &[Entry],
        map: &ObjectKey,
        referrer: &ObjectKey,
        cx: &Context<'_>,
    ) -> Result<BTreeMap<DefinitionKey, String>, SettingsError> {
        let mut unique_names = BTreeMap::new();
        for ((kind, name), table) in definitions {
            let first = &table.entries[0];
            check_definition(&kind, &name, &table, referrer, cx)
                .map_err(|why| entry_error(first, why))?;

            // Without a key such as `limit = "NAME"` that chooses among the definitions of this
            // kind, all of them apply.
            let unique_name = map.part_name(&name);
            if !references.iter().any(|entry| entry.top_key() == kind) {
                self.append_name(&kind, &unique_name, first.origin.clone());
            }

            self.definitions
                .insert((kind.clone(), unique_name.clone()), table);
            unique_names.insert((kind, name), unique_name);
        }

        Ok(unique_names)
    }

    /// Adds `name` to the list of names in the route key `key`.
    fn append_name(&mut self, key: &str, name: &str, origin: Option<Origin>) {
        let mut names = match self.keys.get(key) {
            Some(entry) => items(&entry.value).to_vec(),
            None => Vec::new(),
        };
        names.push(name.into());

        self.keys.put(Entry {
            path: vec![key.into()],
            value: names.into(),
            origin,
        });
    }

    /// Replaces `secret:NAME/KEY` and `configmap:NAME/KEY` by the path of that key. A Secret can be
    /// used only within a definition (`is_definition`), as a provider needs it.
    fn resolve_files(
        &mut self,
        value: &mut Value,
        map: &ObjectKey,
        is_definition: bool,
        cx: &Context<'_>,
    ) -> Result<(), EntryError> {
        match value {
            Value::Array(all) => all
                .iter_mut()
                .try_for_each(|value| self.resolve_files(value, map, is_definition, cx)),
            Value::Object(all) => all
                .values_mut()
                .try_for_each(|value| self.resolve_files(value, map, is_definition, cx)),
            Value::String(written) => {
                let (kind, address) = match written.split_once(':') {
                    Some(("secret", address)) if is_definition => (ObjectKind::Secret, address),
                    Some(("configmap", address)) => (ObjectKind::ConfigMap, address),
                    _ => return Ok(()),
                };

                let Some((name, key)) = address.split_once('/') else {
                    let written = written.clone();
                    return Err(EntryError::FileWithoutKey { written });
                };

                let owner = ObjectKey::new(kind, &map.namespace, name);
                let path = cx.file(&owner, key, &mut self.files)?;
                *written = path.display().to_string();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns a route's `own` keys laid over these settings of its Gateway. Fails if the route
    /// would change a locked key.
    pub(super) fn as_defaults_for(&self, own: &Table) -> Result<Table, SettingsError> {
        if let Some(key) = self.locked.iter().find(|key| own.has(key)) {
            return Err(SettingsError::Locked { key: key.clone() });
        }

        if own.has("transparent")
            && let Some(key) = self
                .locked
                .iter()
                .find(|key| TRANSPARENT_KEYS.contains(&key.as_str()))
        {
            return Err(SettingsError::TransparentChangesLocked { key: key.clone() });
        }

        let mut keys = self.keys.clone();
        keys.overlay(own);
        if own.get("inherit").is_none_or(|entry| entry.value != false) {
            self.add_restrictions(own, &mut keys)?;
        }

        Ok(keys)
    }

    /// Puts the Gateway's `deny`, `scopes`, `roles` and `claims` back into `keys` where a route has
    /// its `own`. They add up as those of `[defaults]` do.
    fn add_restrictions(&self, own: &Table, keys: &mut Table) -> Result<(), SettingsError> {
        for key in ["deny", "scopes", "roles"] {
            let is_dropped = own
                .get(key)
                .is_some_and(|own| as_list(&own.value).is_empty());
            if !own.has(key) || !self.keys.has(key) || is_dropped {
                continue;
            }

            let (Some(outer), Some(own)) = (self.keys.get(key), own.get(key)) else {
                return Err(SettingsError::CannotAddUp { key });
            };
            keys.put(Entry {
                value: [as_list(&outer.value), as_list(&own.value)].concat().into(),
                ..own.clone()
            });
        }

        // `claims = {}` is an entry for the key itself, and drops the Gateway's.
        if own.has("claims") && own.get("claims").is_none() {
            let is_named = |outer: &Entry| {
                own.entries
                    .iter()
                    .any(|it| it.path.get(..2) == outer.path.get(..2))
            };
            let mut others = self.keys.only(&["claims"]).entries;
            others.retain(|outer| outer.path.len() > 1 && !is_named(outer));
            keys.entries.extend(others);
        }

        Ok(())
    }

    /// Removes the authentication keys from these settings, for a route that serves ACME
    /// challenges, whose requests have no credentials. The keys stay if the Gateway has locked
    /// `auth` against changes by routes.
    pub(super) fn without_login(mut self) -> Self {
        if !self.locked.iter().any(|key| key == "auth") {
            self.keys.take(&["auth", "scopes", "roles", "claims"]);
        }
        self
    }

    /// Removes the keys that only concern HTTP requests.
    pub(super) fn for_tunnel(mut self) -> Self {
        self.keys.entries.retain(|entry| {
            let key = entry.top_key();
            let is_locked = self.locked.iter().any(|locked| locked == key);
            TUNNEL_KEYS.contains(&key) || (is_locked && INSPECTING_KEYS.contains(&key))
        });
        self
    }

    /// Merges the settings of two ConfigMaps of one rule. A key in both is an error, because the
    /// overridden value might protect the route.
    pub(super) fn merge(&mut self, other: Self) -> Result<(), SettingsError> {
        for entry in &other.keys.entries {
            if self.keys.has(entry.top_key()) {
                let key = entry.top_key().into();
                return Err(entry_error(entry, EntryError::DuplicateKey { key }));
            }
        }

        self.keys.overlay(&other.keys);
        self.definitions.extend(other.definitions);
        self.files.extend(other.files);

        Ok(())
    }

    /// Adds the providers, limits and files of these settings to a fragment. Any key may refer to a
    /// shared definition, so a fragment with keys counts as using them.
    pub(super) fn define_in(&self, part: &mut PartDraft) {
        part.definitions.extend(self.definitions.clone());
        part.files.extend(self.files.clone());
        part.uses_shared |= !self.keys.entries.is_empty();
    }
}

fn locked_keys(entry: &Entry) -> Result<Vec<String>, SettingsError> {
    let are_route_keys = texts(&entry.value).all(|key| ROUTE_KEYS.contains(&key));
    if !entry.value.is_array() || !are_route_keys {
        return Err(entry_error(entry, EntryError::InvalidLocked));
    }

    Ok(texts(&entry.value).map(String::from).collect())
}

fn entry_error(entry: &Entry, error: EntryError) -> SettingsError {
    SettingsError::Entry {
        origin: entry.origin.clone(),
        source: Box::new(error),
    }
}

/// Parses the TOML of a settings ConfigMap into its values, each with its full key and its line.
fn entries(map: &ObjectKey, content: &[u8]) -> Result<Vec<Entry>, SettingsError> {
    if content.len() > SIZE_MAX {
        return Err(SettingsError::TooLarge { map: map.clone() });
    }

    let text = str::from_utf8(content).map_err(|source| SettingsError::NotUtf8 {
        map: map.clone(),
        source,
    })?;
    let text = strip_bom(text);
    let line_breaks: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();

    let parsed = DeTable::parse(text).map_err(|error| SettingsError::Syntax {
        map: map.clone(),
        line: line_of(error.span().map_or(0, |span| span.start), &line_breaks),
        source: Box::new(error),
    })?;

    let entries = flatten(parsed.get_ref(), map, &line_breaks);
    if entries.is_empty() || entries.len() > KEYS_MAX {
        return Err(SettingsError::KeyCount {
            map: map.clone(),
            count: entries.len(),
        });
    }

    Ok(entries)
}

/// Returns the values of `root` and of the tables within it, in the order of the text. An empty
/// table counts as a value.
fn flatten(root: &DeTable<'_>, map: &ObjectKey, line_breaks: &[usize]) -> Vec<Entry> {
    let mut found = Vec::new();
    let mut pending = vec![(Vec::new(), root)];
    while let Some((outer_path, table)) = pending.pop() {
        for (key, value) in table {
            let mut path = outer_path.clone();
            path.push(key.get_ref().to_string());
            if let DeValue::Table(inner) = value.get_ref()
                && !inner.is_empty()
            {
                pending.push((path, inner));
                continue;
            }

            let offset = key.span().start;
            let location = format!("{map}, line {}", line_of(offset, line_breaks));
            let entry = Entry {
                path,
                value: to_json(value.get_ref()),
                origin: Some(Origin::Settings(location.into())),
            };
            found.push((offset, entry));
        }
    }

    found.sort_by_key(|(offset, _)| *offset);
    found.into_iter().map(|(_, entry)| entry).collect()
}

/// Returns the number of the line, from 1, that has the byte at `offset`.
fn line_of(offset: usize, line_breaks: &[usize]) -> usize {
    line_breaks.partition_point(|line_break| *line_break < offset) + 1
}

/// Converts a TOML value. A number that JSON cannot hold becomes the largest that it can.
fn to_json(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .unwrap_or(i64::MAX)
            .into(),
        DeValue::Float(number) => match number.as_str().parse::<f64>() {
            Ok(number) if number.is_finite() => number.into(),
            _ => f64::MAX.into(),
        },
        DeValue::Boolean(value) => (*value).into(),
        DeValue::Datetime(moment) => moment.to_string().into(),
        DeValue::Array(all) => all.iter().map(|item| to_json(item.get_ref())).collect(),
        DeValue::Table(all) => all
            .iter()
            .map(|(key, value)| (key.get_ref().to_string(), to_json(value.get_ref())))
            .collect(),
    }
}

fn check_key(key: &str, referrer: ObjectKind) -> Result<(), EntryError> {
    let known = if referrer == ObjectKind::Service {
        SERVICE_KEYS
    } else {
        ROUTE_KEYS
    };

    if known.contains(&key) || (key == "locked" && referrer == ObjectKind::Gateway) {
        return Ok(());
    }

    Err(EntryError::UnknownKey {
        key: key.into(),
        referrer,
        known,
    })
}

/// Checks that a provider or limit uses nothing that is reserved for the node's own configuration,
/// and calls no forbidden address.
fn check_definition(
    kind: &str,
    name: &str,
    table: &Table,
    referrer: &ObjectKey,
    cx: &Context<'_>,
) -> Result<(), EntryError> {
    if !is_valid_name(name) {
        return Err(EntryError::InvalidName { name: name.into() });
    }

    if kind == "limit" {
        return if table.has("envoy") || table.has("backend") {
            Err(EntryError::NodeOnlyLimit)
        } else {
            Ok(())
        };
    }

    let issuer = text_at(table, "issuer");
    if text_at(table, "type") == "api_key" || issuer == "cluster" {
        return Err(EntryError::NodeOnlyProvider);
    }

    // A provider without keys of its own fetches them from its issuer.
    let mut urls = vec![text_at(table, "url"), text_at(table, "jwks")];
    let has_keys = table.has("jwks") || table.has("public_key") || table.has("secret");
    if !has_keys {
        urls.push(issuer);
    }
    for url in urls {
        if url.contains("://") {
            check_url(url, referrer, cx)?;
        }
    }

    Ok(())
}

/// Returns the string at `key`, or an empty one.
fn text_at<'t>(table: &'t Table, key: &str) -> &'t str {
    table.get(key).map_or("", |entry| text(&entry.value))
}

/// Refuses an address that may be a Service of another namespace, or the node itself, unless the
/// node allows it.
pub(super) fn check_url(url: &str, referrer: &ObjectKey, cx: &Context<'_>) -> Result<(), UrlError> {
    let parsed = url
        .parse::<http::Uri>()
        .map_err(|source| UrlError::Syntax {
            url: url.into(),
            source,
        })?;
    let host = parsed
        .host()
        .ok_or_else(|| UrlError::NoHost { url: url.into() })?
        .trim_end_matches('.')
        .to_ascii_lowercase();

    if is_public_or_own(&host, &referrer.namespace, cx) {
        return Ok(());
    }

    let allowances = &cx.inputs.settings.allowances;
    let Err(refusal) = allowances.check_shared(&referrer.document(), SharedKind::Host, &host)
    else {
        return Ok(());
    };
    if !cx.inputs.is_report {
        return Err(UrlError::Forbidden(refusal));
    }

    // `shoal convert` goes on, and says which allowance a node would need.
    let message = format!(
        "add {{documents: [\"k8s/{}/*\"], hosts: [{host}]}} to `objects.allow` in the Helm chart",
        referrer.namespace
    );
    cx.note(Reason::Needs, message);
    Ok(())
}

/// Whether `host` is a Service in `own_namespace`, or a DNS name outside the Kubernetes cluster.
fn is_public_or_own(host: &str, own_namespace: &str, cx: &Context<'_>) -> bool {
    let labels: Vec<&str> = host.split('.').collect();
    match labels[..] {
        // `orders.shop.svc`, perhaps with the domain of the cluster.
        [_, namespace, "svc", ..] => namespace == own_namespace,
        // `orders.shop`, which looks like `example.com` unless `shop` is a namespace.
        [_, namespace] if is_namespace(namespace, cx) => namespace == own_namespace,
        [_, .., last] => {
            let is_ip_address =
                host.starts_with('[') || !last.starts_with(|c: char| c.is_ascii_alphabetic());
            let is_in_cluster = labels[1..]
                .iter()
                .any(|label| matches!(*label, "svc" | "pod"));
            !is_ip_address && !is_in_cluster && last != "localhost"
        }
        // A single label would be looked up in the namespace of shoal's pods.
        _ => false,
    }
}

fn is_namespace(name: &str, cx: &Context<'_>) -> bool {
    let key = ObjectKey::new(ObjectKind::Namespace, "", name);
    cx.get::<Namespace>(&key).is_some()
}

/// Replaces references to the providers and limits that a settings ConfigMap defines with their
/// unique internal names from `own`, and checks that references to other definitions are allowed.
fn resolve_names(
    value: &mut Value,
    kind: &str,
    own: &BTreeMap<DefinitionKey, String>,
    referrer: &ObjectKey,
    cx: &Context<'_>,
) -> Result<(), EntryError> {
    match value {
        Value::Array(all) => all
            .iter_mut()
            .try_for_each(|value| resolve_names(value, kind, own, referrer, cx)),
        Value::String(name) => {
            if let Some(unique_name) = own.get(&(kind.to_string(), name.clone())) {
                name.clone_from(unique_name);
                return Ok(());
            }

            // Neither `none` nor an inline limit such as `100/s` refers to a definition.
            let is_inline_limit = kind == "limit" && name.contains('/');
            if name == "none" || is_inline_limit {
                return Ok(());
            }

            let shared = if kind == "auth" {
                SharedKind::Provider
            } else {
                SharedKind::Limit
            };

            cx.inputs
                .settings
                .allowances
                .check_shared(&referrer.document(), shared, name)
                .map_err(EntryError::NotShared)
        }
        _ => Err(EntryError::ExpectedNames { key: kind.into() }),
    }
}
